/* How many bytes of puts a node may have in flight, by the free disk space (headroom) of all nodes,
 * and when it may give up its store. */
#include "cluster/replication/disk_headroom.h"
#include "cluster/replication/resync.h"
#include "sizes.h"
#include "suite.h"

#define NODES 3u
#define DISK_BYTES_PER_BYTE 2u /* a batch is written to the WAL, and then to a table */
#define MEASURED_AT_VERSION 10u

static struct headroom headroom;
static struct replicated_log_nodes nodes;

/* Three nodes report the free space that they had after the entry MEASURED_AT_VERSION. The first
 * one is this node. */
static void report_free_bytes(uint64_t own, uint64_t second, uint64_t third)
{
    const uint64_t free_bytes[NODES] = {own, second, third};
    nodes.count = NODES;
    for (size_t i = 0; i < nodes.count; i++)
        nodes.at[i] = (struct replicated_log_node){.headroom_version = MEASURED_AT_VERSION,
                                                   .headroom_bytes = free_bytes[i]};
    headroom_set_own(&headroom, MEASURED_AT_VERSION, own);
    headroom_set_nodes(&headroom, &nodes);
}

/* The first figure of each report is this node's own. */
TEST(the_write_quota_is_a_share_of_the_space_that_this_node_and_a_majority_have)
{
    const uint64_t divisor = DISK_BYTES_PER_BYTE * NODES; /* all nodes may write at once */

    /* This node has less than a majority. */
    report_free_bytes(MIB(600), MIB(6000), 0);
    ck_assert_uint_eq(headroom_write_quota(&headroom), MIB(600) / divisor);
    report_free_bytes(MIB(6), MIB(6000), MIB(6000));
    ck_assert_uint_eq(headroom_write_quota(&headroom), MIB(6) / divisor);

    /* A majority has less than this node. */
    report_free_bytes(MIB(6000), MIB(60), 0);
    ck_assert_uint_eq(headroom_write_quota(&headroom), MIB(60) / divisor);
    report_free_bytes(MIB(6000), 0, 0);
    ck_assert_uint_eq(headroom_write_quota(&headroom), 0);
    ck_assert_uint_eq(headroom_own_write_quota(&headroom), MIB(6000) / divisor);
}

/* A quota of 0 makes the node report a full disk. */
TEST(quota_too_small_for_ordinary_puts_counts_as_none)
{
    const uint64_t free_bytes = KIB(90) * DISK_BYTES_PER_BYTE * NODES;
    report_free_bytes(free_bytes, free_bytes, free_bytes);

    ck_assert_uint_eq(headroom_own_write_quota(&headroom), 0);
}

TEST(what_was_applied_after_a_measurement_is_subtracted_unless_that_node_is_down)
{
    /* The second node sets the limit, because a majority has at least as much space. */
    const uint64_t room = MIB(60) / DISK_BYTES_PER_BYTE;
    headroom_note_applied(&headroom, MEASURED_AT_VERSION, MIB(500)); /* already in the reports */
    headroom_note_applied(&headroom, MEASURED_AT_VERSION + 1, MIB(6));
    report_free_bytes(MIB(6000), MIB(60), 0);
    ck_assert_uint_eq(headroom_write_quota(&headroom), (room - MIB(6)) / NODES);

    /* 100 bytes are left, which is below WRITE_QUOTA_BYTES_MIN and counts as nothing. */
    headroom_note_applied(&headroom, MEASURED_AT_VERSION + 2, room - MIB(6) - 100);
    ck_assert_uint_eq(headroom_write_quota(&headroom), 0);

    /* A node that is down applies nothing, so its report still holds. */
    nodes.at[1].is_silent = true;
    headroom_set_nodes(&headroom, &nodes);
    ck_assert_uint_eq(headroom_write_quota(&headroom), room / NODES);
}

/* A node remembers the sizes of only the last HEADROOM_VERSIONS entries. */
TEST(a_very_old_measurement_is_reduced_by_the_entries_that_are_remembered)
{
    const uint64_t entry_bytes = 3, first_version = MEASURED_AT_VERSION / 2;
    for (uint64_t version = first_version; version < 3 * HEADROOM_VERSIONS; version++)
        headroom_note_applied(&headroom, version, entry_bytes);

    report_free_bytes(MIB(6), MIB(6), MIB(6)); /* as of MEASURED_AT_VERSION */

    const uint64_t room = MIB(6) / DISK_BYTES_PER_BYTE - HEADROOM_VERSIONS * entry_bytes;
    ck_assert_uint_eq(headroom_write_quota(&headroom), room / NODES);
}

TEST(nodes_without_a_store_neither_limit_nor_share_the_write_quota)
{
    const uint64_t no_store = 0;
    report_free_bytes(MIB(600), 0, 0);

    nodes.at[1].headroom_version = nodes.at[2].headroom_version = no_store;
    headroom_set_nodes(&headroom, &nodes);

    ck_assert_uint_eq(headroom_write_quota(&headroom), MIB(600) / DISK_BYTES_PER_BYTE);
}

/* Node a may discard its store, to fetch a new one, only if b and c both have the data. */
TEST(resync_needs_two_other_live_nodes_that_have_synced_the_revision)
{
    const uint64_t synced = 70, no_revision = 0;
    nodes.count = NODES;
    for (size_t i = 0; i < nodes.count; i++) {
        nodes.at[i] = (struct replicated_log_node){
            .listed = {.state = CLUSTER_READY, .synced_version = 1}, .needed_revision = synced};
        nodes.at[i].listed.name[0] = (char)('a' + i);
    }
    struct replicated_log_node *c = &nodes.at[2];

    ck_assert(resync_has_witnesses(&nodes, "a", synced));
    ck_assert(!resync_has_witnesses(&nodes, "a", synced + 1)); /* being ready is not enough */
    ck_assert(!resync_has_witnesses(&nodes, "a", no_revision));

    c->is_silent = true;
    ck_assert(!resync_has_witnesses(&nodes, "a", synced));

    c->is_silent = false;
    c->listed.synced_version = 0; /* it is fetching a store itself */
    ck_assert(!resync_has_witnesses(&nodes, "a", synced));
}

static void setup(void)
{
    memset(&headroom, 0, sizeof headroom);
}

int main(void)
{
    return suite_run(setup, NULL);
}
