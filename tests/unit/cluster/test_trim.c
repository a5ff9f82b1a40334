/* How far the log may be trimmed. */
#include "cluster/replication/node.h"
#include "suite.h"

#define NO_STORE(revision) (-(revision))

/* Trims twice with the same nodes, of which each needs the log from its revision. */
static uint64_t trim(bool is_too_large, size_t count, const int *revisions)
{
    static struct log_nodes nodes;
    uint64_t majority = 0;
    nodes.count = count;
    for (size_t i = 0; i < count; i++)
        nodes.at[i] = (struct log_node){.listed.synced_version = revisions[i] > 0,
                                        .needed_revision = (uint64_t)abs(revisions[i])};
    uint64_t first = maintenance_trim_revision(&nodes, is_too_large, &majority);
    uint64_t second = maintenance_trim_revision(&nodes, is_too_large, &majority);
    ck_assert_uint_le(first, second);
    return second;
}
#define TRIM(is_too_large, ...)                                                                    \
    trim(is_too_large, COUNT_OF(((const int[]){__VA_ARGS__})), (const int[]){__VA_ARGS__})

TEST(a_small_log_is_kept_for_every_node)
{
    ck_assert_uint_eq(TRIM(false, 90, 10, 80), 10);
    ck_assert_uint_eq(TRIM(false, 90, 80, NO_STORE(2)), 2);
}

TEST(a_large_log_is_trimmed_to_what_two_nodes_have)
{
    ck_assert_uint_eq(TRIM(true, 90, 10, 80), 80);
    ck_assert_uint_eq(TRIM(true, 10, 20, 90), 20);
    ck_assert_uint_eq(TRIM(true, 90, 90, 10), 90);
    ck_assert_uint_eq(TRIM(true, 90, 10, NO_STORE(95)), 10);
}

TEST(a_single_store_trims_alone)
{
    ck_assert_uint_eq(TRIM(false, 90), 90);
    ck_assert_uint_eq(TRIM(true, 90, NO_STORE(2)), 90);
}

TEST(without_a_store_nothing_is_trimmed)
{
    ck_assert_uint_eq(trim(true, 0, NULL), 0);
    ck_assert_uint_eq(TRIM(true, NO_STORE(5), NO_STORE(7)), 0);
}

TEST(a_node_that_syncs_a_moment_later_is_not_left_out)
{
    static struct log_nodes nodes = {.count = 3};
    uint64_t majority = 0;
    for (uint64_t head = 1000; head < 5000; head += 1000) {
        for (size_t i = 0; i < nodes.count; i++)
            nodes.at[i] = (struct log_node){.listed.synced_version = 1,
                                            .needed_revision = i == 0 ? head - 500 : head};
        ck_assert_uint_eq(maintenance_trim_revision(&nodes, true, &majority), head - 500);
    }
}

TEST(the_log_is_kept_for_a_fetch_until_puts_would_be_refused)
{
    static struct log_nodes nodes = {
        .at = {{.needed_revision = 5}, {.needed_revision = 20, .makes_progress = true}},
        .count = 2};
    ck_assert_uint_eq(maintenance_catch_up_revision(&nodes, 20, 3000, 1000), 20);
    ck_assert_uint_eq(maintenance_catch_up_revision(&nodes, 20, 3001, 1000), UINT64_MAX);
    ck_assert_uint_eq(maintenance_catch_up_revision(&nodes, 21, 2000, 1000), UINT64_MAX);
    nodes.at[1].is_silent = true;
    ck_assert_uint_eq(maintenance_catch_up_revision(&nodes, 20, 2000, 1000), UINT64_MAX);
}
