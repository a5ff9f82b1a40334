/*
 * How a starting node learns the cluster's time, by which keys expire. Either another node still
 * knows it, or all nodes have been down, and resume it from estimates by their wall clocks. "Time"
 * in src/cluster/replication/README.md explains the design.
 */
#include "cluster/replication/node_clock.h"

#include "suite.h"

#define OUTAGE_BEGAN_MS 1000000u /* the cluster's time when all nodes went down */
#define HOUR_MS 3600000u
#define OWN_ESTIMATE_MS (OUTAGE_BEGAN_MS + HOUR_MS) /* the time by this node's wall clock */
#define NO_PROPOSAL 0u

static struct node_clock node;
static uint64_t now_ms, last_number;

/* Sends and applies an entry of this node. The first one is its claim of its name. */
static void commit_own_entry(void)
{
    node_clock_note_sent(&node, ++last_number, now_ms);
    const Record__Entry entry = {.number = last_number, .estimate_ms = 1 /* must be ignored */};
    node_clock_note_applied(&node, &entry, /* is_own */ true, OUTAGE_BEGAN_MS, now_ms);
}

/* Commits the claim and the marker, after which the node believes the entries of other nodes. */
static void catch_up(void)
{
    commit_own_entry();
    commit_own_entry();
}

static void apply_entry_of_other_node(Record__Entry entry)
{
    node_clock_note_applied(&node, &entry, /* is_own */ false, OUTAGE_BEGAN_MS, now_ms);
}

/* Applies an entry of another starting node, with the time by its wall clock. */
static void other_node_estimates(uint64_t estimate_ms)
{
    apply_entry_of_other_node((Record__Entry){.estimate_ms = estimate_ms});
}

/* Commits an entry so long after the marker that a node which knows the time would have sent it. */
static void find_that_no_node_knows_the_time(void)
{
    now_ms += NODE_CLOCK_PROBE_MS;
    commit_own_entry();
}

static const struct varve_time_estimates own_estimates = {.by_uptime_ms = OUTAGE_BEGAN_MS,
                                                          .by_wall_clock_ms = OWN_ESTIMATE_MS};

/* Both return the time from which the node proposes to resume, or NO_PROPOSAL. */
static uint64_t proposed_time_ms(void)
{
    return node_clock_resume_ms(&node, own_estimates, /* is_alone */ false, now_ms);
}

static uint64_t proposed_time_in_cluster_of_one_ms(void)
{
    return node_clock_resume_ms(&node, own_estimates, /* is_alone */ true, now_ms);
}

/* Entries that precede the node's own first one may be of any age, and so may their times. */
TEST(a_starting_node_believes_only_a_time_that_follows_its_own_first_entry)
{
    const Record__Entry entry_with_time = {.time_ms = 1};

    apply_entry_of_other_node(entry_with_time);
    catch_up();
    ck_assert(!node.knows_time);

    apply_entry_of_other_node(entry_with_time);
    ck_assert(node.knows_time);
}

/* A node sends entries while it fetches a store. By the time it applies them, the times between
 * them are old, and a time to live that counted from one of those would end early. */
TEST(time_that_waited_in_log_is_not_believed)
{
    const Record__Entry entry_with_time = {.time_ms = 1};
    const Record__Entry sent_while_fetching[] = {{.number = 1}, {.number = 2}};
    for (size_t i = 0; i < ARRAY_COUNT(sent_while_fetching); i++)
        node_clock_note_sent(&node, ++last_number, now_ms);

    for (size_t i = 0; i < ARRAY_COUNT(sent_while_fetching); i++) {
        node_clock_note_applied(&node, &sent_while_fetching[i], /* is_own */ true, OUTAGE_BEGAN_MS,
                                now_ms);
        apply_entry_of_other_node(entry_with_time);
    }
    ck_assert(!node.knows_time);

    commit_own_entry();
    apply_entry_of_other_node(entry_with_time);
    ck_assert(node.knows_time);
}

/* Even two wall clocks that agree are only a fallback for a cluster that has lost its time. */
TEST(wall_clocks_count_only_once_no_node_can_know_the_time)
{
    catch_up();
    other_node_estimates(OWN_ESTIMATE_MS);
    commit_own_entry(); /* too soon to show that no node knows the time */
    ck_assert_uint_eq(proposed_time_ms(), NO_PROPOSAL);

    find_that_no_node_knows_the_time();

    ck_assert_uint_eq(proposed_time_ms(), OWN_ESTIMATE_MS);
}

/* A wall clock that is ahead must not expire keys early. This node's says that an hour passed. */
TEST(time_resumes_from_the_smaller_of_two_estimates_but_never_goes_back)
{
    catch_up();
    find_that_no_node_knows_the_time();

    other_node_estimates(OUTAGE_BEGAN_MS + 24 * HOUR_MS);
    ck_assert_uint_eq(proposed_time_ms(), OWN_ESTIMATE_MS);

    /* The other node's estimate is advanced by the time since it arrived. */
    const uint64_t minute_ms = 60000, age_ms = 700;
    other_node_estimates(OUTAGE_BEGAN_MS + minute_ms);
    now_ms += age_ms;
    ck_assert_uint_eq(proposed_time_ms(), OUTAGE_BEGAN_MS + minute_ms + age_ms);

    other_node_estimates(1); /* long before the outage */
    ck_assert_uint_eq(proposed_time_ms(), OUTAGE_BEGAN_MS);
}

/* A node with peers waits for a second estimate. If none comes, it resumes as if no time had passed
 * during the outage. */
TEST(one_wall_clock_counts_only_in_a_cluster_of_one)
{
    other_node_estimates(OWN_ESTIMATE_MS); /* ignored, as it precedes the node's first entry */
    catch_up();
    find_that_no_node_knows_the_time();

    ck_assert_uint_eq(proposed_time_in_cluster_of_one_ms(), OWN_ESTIMATE_MS);
    ck_assert_uint_eq(proposed_time_ms(), NO_PROPOSAL);

    now_ms += NODE_CLOCK_ALONE_MS;
    ck_assert_uint_eq(proposed_time_ms(), OUTAGE_BEGAN_MS);
}

/* The other nodes of a new cluster have no store until the founder is ready. */
TEST(founder_does_not_wait_for_second_estimate)
{
    node.is_founding = true;

    catch_up();
    find_that_no_node_knows_the_time();

    ck_assert_uint_eq(proposed_time_ms(), OWN_ESTIMATE_MS);
}

/* A copy of the founder's original store replays the log from its start, but founds nothing. */
TEST(replayed_time_ends_founding)
{
    node.is_founding = true;

    apply_entry_of_other_node((Record__Entry){.time_ms = OUTAGE_BEGAN_MS});
    catch_up();
    find_that_no_node_knows_the_time();

    ck_assert_uint_eq(proposed_time_ms(), NO_PROPOSAL);
}

/* The first proposal moves the log's time, so later ones no longer resume from that time. */
TEST(only_the_first_proposal_to_resume_the_time_counts)
{
    const uint64_t log_time_ms = OUTAGE_BEGAN_MS, moved_log_time_ms = log_time_ms + 1500;
    const Record__Entry proposal = {.time_ms = OWN_ESTIMATE_MS, .resumes_from_ms = log_time_ms};
    const Record__Entry ordinary = {.time_ms = 7};

    ck_assert_uint_eq(node_clock_time_of_entry(&proposal, log_time_ms), proposal.time_ms);
    ck_assert_uint_eq(node_clock_time_of_entry(&proposal, moved_log_time_ms), 0); /* no time */
    ck_assert_uint_eq(node_clock_time_of_entry(&ordinary, log_time_ms), ordinary.time_ms);
}

/* Only a starting node sends an estimate. One that was merely cut off still knows the time. */
TEST(only_a_starting_node_sets_the_clocks_of_all_nodes)
{
    const uint64_t log_time_ms = OUTAGE_BEGAN_MS;
    const Record__Entry of_cut_off = {.time_ms = log_time_ms + 1, .resumes_from_ms = log_time_ms};
    Record__Entry of_starting = of_cut_off;
    of_starting.estimate_ms = OWN_ESTIMATE_MS;

    ck_assert(!node_clock_is_resumed_by(&of_cut_off, log_time_ms));
    ck_assert(node_clock_is_resumed_by(&of_starting, log_time_ms));
    ck_assert(
        !node_clock_is_resumed_by(&of_starting, log_time_ms + 1)); /* another node was first */
}

/* A node that is cut off takes requests for one timeout, and these wait for another. */
TEST(a_clock_is_doubted_two_timeouts_after_the_last_own_entry)
{
    const uint64_t sent_ms = 1000, timeout_ms = 5000;

    ck_assert(!node_clock_may_be_outdated(sent_ms, timeout_ms, sent_ms + 2 * timeout_ms));
    ck_assert(node_clock_may_be_outdated(sent_ms, timeout_ms, sent_ms + 2 * timeout_ms + 1));
}

/* An offset is how far the cluster's time is ahead of a node's wall clock. Only a node that has a
 * store, and so a version, knows one. */
TEST(a_node_without_a_store_takes_the_smallest_offset_of_those_with_one)
{
    const uint64_t wall_ms = 1000000;
    static struct replicated_log_nodes nodes = {
        .at = {{.listed.version = 0, .clock_offset_ms = -9000},
               {.listed.version = 1, .clock_offset_ms = HOUR_MS},
               {.listed.version = 1, .clock_offset_ms = -20}}};

    nodes.count = 1;
    ck_assert_uint_eq(node_clock_estimate_without_store(&nodes, wall_ms), 0); /* no estimate */

    nodes.count = 3;
    ck_assert_uint_eq(node_clock_estimate_without_store(&nodes, wall_ms), wall_ms - 20);
}

/* The only node with a store may have measured its offset while its wall clock was an hour behind.
 * Once that clock is right, both estimates would be an hour ahead, and keys would expire early. */
TEST(node_without_store_does_not_trust_single_offset)
{
    static const struct replicated_log_nodes nodes = {
        .count = 3, .at = {{.listed.version = 1, .clock_offset_ms = HOUR_MS}}};

    ck_assert_uint_eq(node_clock_estimate_without_store(&nodes, /* wall_ms */ 1000000), 0);
}

static void setup(void)
{
    node = (struct node_clock){0};
    now_ms = 1; /* to the clock, 0 means "not yet" */
    last_number = 0;
}

int main(void)
{
    return suite_run(setup, NULL);
}
