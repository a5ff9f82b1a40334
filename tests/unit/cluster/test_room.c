/* How much a node may admit, and when it may give up its store. */
#include "cluster/node.h"
#include "suite.h"

#define MIB ((uint64_t)1 << 20)

static struct room room;
static struct log_nodes nodes;

/* Three nodes, which have measured these MiB at entry 10. The first one is this node. */
static void measure(uint64_t own_mib, uint64_t second_mib, uint64_t third_mib)
{
    const uint64_t mib[] = {own_mib, second_mib, third_mib};
    nodes.count = COUNT_OF(mib);
    for (size_t i = 0; i < nodes.count; i++)
        nodes.at[i] = (struct log_node){.room_version = 10, .room_bytes = mib[i] * MIB};
    room_set_own(&room, 10, own_mib * MIB);
    room_set_nodes(&room, &nodes);
}

TEST(the_allowance_is_a_share_of_what_this_node_and_a_majority_have)
{
    measure(600, 6000, 0);
    ck_assert_uint_eq(room_allowance(&room), 100 * MIB);
    measure(6000, 60, 0);
    ck_assert_uint_eq(room_allowance(&room), 10 * MIB);
    measure(6, 6000, 6000);
    ck_assert_uint_eq(room_allowance(&room), MIB);
    measure(6000, 0, 0);
    ck_assert_uint_eq(room_allowance(&room), 0);
    ck_assert_uint_eq(room_own_allowance(&room), 1000 * MIB);
}

TEST(what_was_applied_after_a_measurement_is_subtracted)
{
    room_note_applied(&room, 10, 500 * MIB);
    room_note_applied(&room, 11, 6 * MIB);
    measure(6000, 60, 0);
    ck_assert_uint_eq(room_allowance(&room), 8 * MIB);
    room_note_applied(&room, 12, 24 * MIB - 100);
    ck_assert_uint_eq(room_allowance(&room), 0);

    nodes.at[1].is_silent = true;
    room_set_nodes(&room, &nodes);
    ck_assert_uint_eq(room_allowance(&room), 10 * MIB);
}

TEST(a_figure_older_than_the_memory_counts_from_its_beginning)
{
    for (uint64_t version = 5; version < 3 * ROOM_VERSIONS; version++)
        room_note_applied(&room, version, 3);
    measure(6, 6, 6);
    ck_assert_uint_eq(room_allowance(&room), MIB - ROOM_VERSIONS);
}

TEST(only_nodes_with_a_store_count)
{
    measure(600, 0, 0);
    nodes.at[1].room_version = nodes.at[2].room_version = 0;
    room_set_nodes(&room, &nodes);
    ck_assert_uint_eq(room_allowance(&room), 300 * MIB);
}

TEST(healing_needs_two_others_that_have_synced_a_later_entry)
{
    nodes.count = 3;
    for (size_t i = 0; i < nodes.count; i++) {
        nodes.at[i] = (struct log_node){.listed = {.state = CLUSTER_READY, .synced_version = 1},
                                        .needed_revision = 70};
        nodes.at[i].listed.name[0] = (char)('a' + i);
    }
    ck_assert(healer_has_witnesses(&nodes, "a", 70));
    ck_assert(!healer_has_witnesses(&nodes, "a", 71)); /* all are ready, and stuck at one entry */
    ck_assert(!healer_has_witnesses(&nodes, "a", 0));

    nodes.at[2].is_silent = true;
    ck_assert(!healer_has_witnesses(&nodes, "a", 70));
    nodes.at[2].is_silent = false;
    nodes.at[2].listed.synced_version = 0; /* it fetches */
    ck_assert(!healer_has_witnesses(&nodes, "a", 70));
}

static void setup(void)
{
    memset(&room, 0, sizeof room);
}

int main(void)
{
    return suite_run(setup, NULL);
}
