/* How far etcd's log may be trimmed. */
#include "cluster/replication/maintenance.h"
#include "suite.h"

enum log_size { SMALL_LOG, TOO_LARGE_LOG }; /* compared with etcd_keep_bytes */

/* A node that has synced its store up to `revision`, and needs the log from there. */
static struct replicated_log_node synced_to(uint64_t revision)
{
    return (struct replicated_log_node){.listed.synced_version = 1, .needed_revision = revision};
}

/* A node that has no store yet, and needs the log from `revision`. */
static struct replicated_log_node without_store(uint64_t revision)
{
    return (struct replicated_log_node){.needed_revision = revision};
}

/* Returns the revision up to which the log is trimmed. A decision depends on the one before, so it
 * decides twice, and checks that the second trims no less. */
static uint64_t trimmed_to(enum log_size size, const struct replicated_log_node *list, size_t count)
{
    static struct replicated_log_nodes nodes;
    uint64_t synced_by_two = 0;
    for (nodes.count = 0; nodes.count < count; nodes.count++)
        nodes.at[nodes.count] = list[nodes.count];
    const uint64_t first = maintenance_trim_revision(&nodes, size == TOO_LARGE_LOG, &synced_by_two);
    const uint64_t second =
        maintenance_trim_revision(&nodes, size == TOO_LARGE_LOG, &synced_by_two);
    ck_assert_uint_le(first, second);
    return second;
}
#define TRIMMED_TO(size, ...)                                                                      \
    trimmed_to(size, (const struct replicated_log_node[]){__VA_ARGS__},                            \
               COUNT_OF(((const struct replicated_log_node[]){__VA_ARGS__})))

TEST(a_small_log_is_kept_for_the_slowest_node)
{
    ck_assert_uint_eq(TRIMMED_TO(SMALL_LOG, synced_to(90), synced_to(10), synced_to(80)), 10);
    ck_assert_uint_eq(TRIMMED_TO(SMALL_LOG, synced_to(90), synced_to(80), without_store(2)), 2);
}

/* What is trimmed must be on two disks, so the second highest synced revision counts. */
TEST(a_large_log_is_trimmed_to_what_two_nodes_have_synced)
{
    ck_assert_uint_eq(TRIMMED_TO(TOO_LARGE_LOG, synced_to(90), synced_to(10), synced_to(80)), 80);
    ck_assert_uint_eq(TRIMMED_TO(TOO_LARGE_LOG, synced_to(10), synced_to(20), synced_to(90)), 20);
    ck_assert_uint_eq(TRIMMED_TO(TOO_LARGE_LOG, synced_to(90), synced_to(90), synced_to(10)), 90);
    ck_assert_uint_eq(TRIMMED_TO(TOO_LARGE_LOG, synced_to(90), synced_to(10), without_store(95)),
                      10);
}

TEST(with_a_single_store_the_log_is_trimmed_to_what_that_has_synced)
{
    ck_assert_uint_eq(TRIMMED_TO(SMALL_LOG, synced_to(90)), 90);
    ck_assert_uint_eq(TRIMMED_TO(TOO_LARGE_LOG, synced_to(90), without_store(2)), 90);
}

TEST(without_a_store_nothing_is_trimmed)
{
    ck_assert_uint_eq(trimmed_to(TOO_LARGE_LOG, NULL, 0), 0);
    ck_assert_uint_eq(TRIMMED_TO(TOO_LARGE_LOG, without_store(5), without_store(7)), 0);
}

/* A large log is trimmed to what two nodes had synced at the previous decision. A node that lags by
 * less than that interval keeps its part, and need not fetch a whole store. */
TEST(a_node_that_syncs_a_moment_later_than_the_others_is_not_left_out)
{
    const uint64_t revisions_per_decision = 1000, lag = revisions_per_decision / 2;
    static struct replicated_log_nodes nodes = {.count = 3};
    uint64_t synced_by_two = 0;

    for (uint64_t decision = 1; decision <= 4; decision++) {
        const uint64_t head = decision * revisions_per_decision;
        nodes.at[0] = synced_to(head - lag);
        nodes.at[1] = nodes.at[2] = synced_to(head);

        ck_assert_uint_eq(
            maintenance_trim_revision(&nodes, /* is_too_large */ true, &synced_by_two), head - lag);
    }
}

TEST(the_log_is_kept_for_a_node_that_catches_up_only_while_that_can_help)
{
    enum { STUCK, CATCHING_UP, NODES };
    const uint64_t needed = 20, nothing_kept = UINT64_MAX;
    const uint64_t keep_bytes = 1000, bytes_max = 3 * keep_bytes; /* LOG_CATCH_UP_FACTOR */
    static struct replicated_log_nodes nodes = {.count = NODES};
    nodes.at[STUCK] = (struct replicated_log_node){.needed_revision = 5};
    nodes.at[CATCHING_UP] =
        (struct replicated_log_node){.needed_revision = needed, .makes_progress = true};
    const uint64_t trimmed = needed;
    ck_assert_uint_eq(maintenance_plan_catch_up(&nodes, trimmed, bytes_max, keep_bytes).revision,
                      needed);

    /* The log grows so large that puts would soon be refused. */
    ck_assert_uint_eq(
        maintenance_plan_catch_up(&nodes, trimmed, bytes_max + 1, keep_bytes).revision,
        nothing_kept);

    /* What the node needs has already been trimmed. */
    const uint64_t log_bytes = bytes_max - keep_bytes;
    ck_assert_uint_eq(maintenance_plan_catch_up(&nodes, needed + 1, log_bytes, keep_bytes).revision,
                      nothing_kept);

    /* The node is down. */
    nodes.at[CATCHING_UP].is_silent = true;
    ck_assert_uint_eq(maintenance_plan_catch_up(&nodes, trimmed, log_bytes, keep_bytes).revision,
                      nothing_kept);
}

TEST(writes_are_slowed_for_a_node_that_fetches_but_not_for_one_that_is_cut_off)
{
    const uint64_t keep_bytes = 1000;
    static struct replicated_log_nodes nodes = {.count = 1, .at = {{.makes_progress = true}}};

    nodes.at[0].listed.state = CLUSTER_FETCHING;
    ck_assert(!maintenance_plan_catch_up(&nodes, 0, keep_bytes, keep_bytes).slows_writes);
    ck_assert(maintenance_plan_catch_up(&nodes, 0, keep_bytes + 1, keep_bytes).slows_writes);

    nodes.at[0].listed.state = CLUSTER_CUT_OFF;
    ck_assert(!maintenance_plan_catch_up(&nodes, 0, keep_bytes + 1, keep_bytes).slows_writes);
}
