/* How much a node may admit, and when it may give up its store. */
#include "cluster/replication/node.h"
#include "sizes.h"
#include "suite.h"

static struct headroom headroom;
static struct log_nodes nodes;

/* Three nodes, which have measured these MiB at entry 10. The first one is this node. */
static void measure(uint64_t own_mib, uint64_t second_mib, uint64_t third_mib)
{
    const uint64_t mib[] = {own_mib, second_mib, third_mib};
    nodes.count = COUNT_OF(mib);
    for (size_t i = 0; i < nodes.count; i++)
        nodes.at[i] = (struct log_node){.headroom_version = 10, .headroom_bytes = MIB(mib[i])};
    headroom_set_own(&headroom, 10, MIB(own_mib));
    headroom_set_nodes(&headroom, &nodes);
}

TEST(the_write_quota_is_a_share_of_what_this_node_and_a_majority_have)
{
    measure(600, 6000, 0);
    ck_assert_uint_eq(headroom_write_quota(&headroom), MIB(100));
    measure(6000, 60, 0);
    ck_assert_uint_eq(headroom_write_quota(&headroom), MIB(10));
    measure(6, 6000, 6000);
    ck_assert_uint_eq(headroom_write_quota(&headroom), MIB(1));
    measure(6000, 0, 0);
    ck_assert_uint_eq(headroom_write_quota(&headroom), 0);
    ck_assert_uint_eq(headroom_own_write_quota(&headroom), MIB(1000));
}

TEST(what_was_applied_after_a_measurement_is_subtracted)
{
    headroom_note_applied(&headroom, 10, MIB(500));
    headroom_note_applied(&headroom, 11, MIB(6));
    measure(6000, 60, 0);
    ck_assert_uint_eq(headroom_write_quota(&headroom), MIB(8));
    headroom_note_applied(&headroom, 12, MIB(24) - 100);
    ck_assert_uint_eq(headroom_write_quota(&headroom), 0);

    nodes.at[1].is_silent = true;
    headroom_set_nodes(&headroom, &nodes);
    ck_assert_uint_eq(headroom_write_quota(&headroom), MIB(10));
}

TEST(a_figure_older_than_the_memory_counts_from_its_beginning)
{
    for (uint64_t version = 5; version < 3 * HEADROOM_VERSIONS; version++)
        headroom_note_applied(&headroom, version, 3);
    measure(6, 6, 6);
    ck_assert_uint_eq(headroom_write_quota(&headroom), MIB(1) - HEADROOM_VERSIONS);
}

TEST(only_nodes_with_a_store_count)
{
    measure(600, 0, 0);
    nodes.at[1].headroom_version = nodes.at[2].headroom_version = 0;
    headroom_set_nodes(&headroom, &nodes);
    ck_assert_uint_eq(headroom_write_quota(&headroom), MIB(300));
}

TEST(resync_needs_two_others_that_have_synced_a_later_entry)
{
    nodes.count = 3;
    for (size_t i = 0; i < nodes.count; i++) {
        nodes.at[i] = (struct log_node){.listed = {.state = CLUSTER_READY, .synced_version = 1},
                                        .needed_revision = 70};
        nodes.at[i].listed.name[0] = (char)('a' + i);
    }
    ck_assert(resync_has_witnesses(&nodes, "a", 70));
    ck_assert(!resync_has_witnesses(&nodes, "a", 71)); /* all are ready, and stuck at one entry */
    ck_assert(!resync_has_witnesses(&nodes, "a", 0));

    nodes.at[2].is_silent = true;
    ck_assert(!resync_has_witnesses(&nodes, "a", 70));
    nodes.at[2].is_silent = false;
    nodes.at[2].listed.synced_version = 0; /* it fetches */
    ck_assert(!resync_has_witnesses(&nodes, "a", 70));
}

static void setup(void)
{
    memset(&headroom, 0, sizeof headroom);
}

int main(void)
{
    return suite_run(setup, NULL);
}
