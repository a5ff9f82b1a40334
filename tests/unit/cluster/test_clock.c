/* How a starting node learns the time. */
#include "cluster/replication/clock.h"

#include "suite.h"

#define STORED_MS 1000000u /* the log time when all nodes went down */
#define HOUR_MS 3600000u

static struct node_clock node;
static uint64_t now_ms, number;

/* Sends and applies an entry of this node. The first one is its claim. */
static void own_entry(void)
{
    clock_note_sent(&node, ++number, now_ms);
    clock_note_applied(&node, &(Record__Entry){.number = number, .estimate_ms = 1}, true, STORED_MS,
                       now_ms);
}

static void other_estimates(uint64_t estimate_ms)
{
    clock_note_applied(&node, &(Record__Entry){.estimate_ms = estimate_ms}, false, STORED_MS,
                       now_ms);
}

static void probe(void)
{
    now_ms += CLOCK_PROBE_MS;
    own_entry();
}

/* This node's wall clock says that an hour has passed. */
static uint64_t resume_ms(bool is_alone)
{
    const struct varve_time_estimates own = {STORED_MS, STORED_MS + HOUR_MS};
    return clock_resume_ms(&node, own, is_alone, now_ms);
}

TEST(only_a_time_after_the_claim_is_believed)
{
    clock_note_applied(&node, &(Record__Entry){.time_ms = 1}, false, STORED_MS, now_ms);
    own_entry();
    ck_assert(!node.knows_time);
    clock_note_applied(&node, &(Record__Entry){.time_ms = 1}, false, STORED_MS, now_ms);
    ck_assert(node.knows_time);
}

TEST(wall_clocks_wait_for_a_node_that_knows_the_time)
{
    own_entry();
    other_estimates(STORED_MS + HOUR_MS);
    own_entry();
    ck_assert_uint_eq(resume_ms(false), 0);
    probe();
    ck_assert_uint_eq(resume_ms(false), STORED_MS + HOUR_MS);
}

TEST(the_smaller_of_two_estimates_counts)
{
    own_entry();
    probe();
    other_estimates(STORED_MS + 24 * HOUR_MS);
    ck_assert_uint_eq(resume_ms(false), STORED_MS + HOUR_MS);
    other_estimates(STORED_MS + 60000);
    now_ms += 700;
    ck_assert_uint_eq(resume_ms(false), STORED_MS + 60700);
    other_estimates(1);
    ck_assert_uint_eq(resume_ms(false), STORED_MS);
}

TEST(one_wall_clock_counts_only_in_a_cluster_of_one)
{
    other_estimates(STORED_MS + HOUR_MS); /* before the claim */
    own_entry();
    probe();
    ck_assert_uint_eq(resume_ms(true), STORED_MS + HOUR_MS);
    ck_assert_uint_eq(resume_ms(false), 0);
    now_ms += CLOCK_ALONE_MS;
    ck_assert_uint_eq(resume_ms(false), STORED_MS);
}

TEST(only_the_first_proposal_to_resume_counts)
{
    const Record__Entry resumes = {.time_ms = STORED_MS + HOUR_MS, .resumes_from_ms = STORED_MS};
    ck_assert_uint_eq(clock_time_of_entry(&resumes, STORED_MS), STORED_MS + HOUR_MS);
    ck_assert_uint_eq(clock_time_of_entry(&resumes, STORED_MS + 1500), 0);
    ck_assert_uint_eq(clock_time_of_entry(&(Record__Entry){.time_ms = 7}, STORED_MS), 7);
}

TEST(only_a_starting_node_sets_the_clocks)
{
    Record__Entry entry = {.time_ms = STORED_MS + 1, .resumes_from_ms = STORED_MS};
    ck_assert(!clock_is_resumed_by(&entry, STORED_MS)); /* its node was only cut off */
    entry.estimate_ms = STORED_MS + HOUR_MS;
    ck_assert(clock_is_resumed_by(&entry, STORED_MS));
    ck_assert(!clock_is_resumed_by(&entry, STORED_MS + 1)); /* another node was first */
}

TEST(a_clock_is_doubted_once_no_request_can_wait)
{
    ck_assert(!clock_may_be_outdated(1000, 5000, 11000));
    ck_assert(clock_may_be_outdated(1000, 5000, 11001));
}

TEST(a_node_without_a_store_takes_the_smallest_offset)
{
    static struct log_nodes nodes = {.at = {{.clock_offset_ms = -9000},
                                            {.listed.version = 1, .clock_offset_ms = HOUR_MS},
                                            {.listed.version = 1, .clock_offset_ms = -20}}};
    nodes.count = 1; /* that one has no store either */
    ck_assert_uint_eq(clock_estimate_without_store(&nodes, STORED_MS), 0);
    nodes.count = 3;
    ck_assert_uint_eq(clock_estimate_without_store(&nodes, STORED_MS), STORED_MS - 20);
}

static void setup(void)
{
    node = (struct node_clock){0};
    now_ms = 1;
    number = 0;
}

int main(void)
{
    return suite_run(setup, NULL);
}
