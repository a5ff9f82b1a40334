/* Which state a machine's member of etcd is in, and when its child is started again. */
#include <stdio.h>

#include "cluster/supervision/join_state.h"
#include "suite.h"

#define OWN_ID 7u
#define CHILD_PID 1234
#define TIMEOUT_MS 5000u
#define STARTED_MS 100000u

static struct members members;
static struct member_list list; /* the fresh one; `members` has the saved one */

static struct cluster_member *add(uint64_t id, const char *name, const char *host, bool is_learner)
{
    struct cluster_member *member = &list.at[list.count++];
    *member = (struct cluster_member){.id = id, .is_learner = is_learner};
    snprintf(member->name, sizeof member->name, "%s", name);
    snprintf(member->peer_url, sizeof member->peer_url, "https://%s:7270", host);
    return member;
}

/* The machine "own" has no member, and its cluster has so many voters. */
static void begin_outside(unsigned voters)
{
    memset(&members, 0, sizeof members);
    members.options.node_name = "own";
    members.options.timeout_ms = TIMEOUT_MS;
    members.own = (struct host){"own.example", 7070};
    list = (struct member_list){.cluster_id = 1};
    for (unsigned i = 0; i < voters; i++)
        add(1 + i, "other", "other.example", false);
}

/* The same, but it has a member as the last of the list, and its child runs. */
static void begin_member(unsigned other_voters, bool is_learner)
{
    begin_outside(other_voters);
    add(OWN_ID, "own", "own.example", is_learner);
    members.membership = (struct membership){.own_id = OWN_ID, .list = list};
    members.child.pid = CHILD_PID;
    members.started_ms = STARTED_MS;
}

static void begin_voter(void)
{
    begin_member(2, /* is_learner */ false);
}

static void begin_learner(unsigned voters)
{
    begin_member(voters, /* is_learner */ true);
}

static enum join_state listed_state(void)
{
    return join_state_of_listed(&members, &list, JOIN_FROM_OTHER);
}

/* Without a child */

TEST(data_is_always_started_even_if_it_counts_as_damaged)
{
    begin_voter();
    members.admission = ADMITTED_AS_VOTER;
    members.damaged_exits = JOIN_DAMAGED_EXITS_MIN;
    members.membership.must_create = true;
    ck_assert_int_eq(join_state_without_child(&members, true), JOIN_STARTING);
}

TEST(only_a_running_node_keeps_the_id_of_a_voter_without_data)
{
    begin_voter();
    ck_assert_int_eq(join_state_without_child(&members, false), JOIN_WITHOUT_DATA);
    members.admission = ADMITTED_AS_VOTER;
    ck_assert_int_eq(join_state_without_child(&members, false), JOIN_DATA_LOST);
    members.membership.own_id = 0; /* the voter has been removed */
    ck_assert_int_eq(join_state_without_child(&members, false), JOIN_WITHOUT_DATA);

    begin_learner(1);
    members.admission = ADMITTED_AS_LEARNER;
    ck_assert_int_eq(join_state_without_child(&members, false), JOIN_WITHOUT_DATA);
}

TEST(a_member_counts_as_a_voter_unless_the_saved_list_says_otherwise)
{
    begin_learner(1);
    ck_assert(!join_was_voter(&members));
    members.membership.list.count = 0;
    ck_assert(join_was_voter(&members));
}

TEST(a_cluster_is_created_only_on_request)
{
    begin_outside(0);
    for (enum members_store store = STORE_UNKNOWN; store <= STORE_REPLICA; store++)
        ck_assert_int_eq(join_state_without_member(&members, store, false), JOIN_SEARCHING);
    ck_assert_int_eq(join_state_without_member(&members, STORE_EMPTY, true), JOIN_CREATING);
}

TEST(a_saved_request_creates_a_cluster_only_from_a_store_that_is_no_replica)
{
    begin_outside(0);
    members.membership.must_create = true;
    ck_assert_int_eq(join_state_without_member(&members, STORE_PLAIN, false), JOIN_CREATING);
    ck_assert_int_eq(join_state_without_member(&members, STORE_EMPTY, false), JOIN_CREATING);
    ck_assert_int_eq(join_state_without_member(&members, STORE_REPLICA, false), JOIN_SEARCHING);
    ck_assert_int_eq(join_state_without_member(&members, STORE_UNKNOWN, false), JOIN_SEARCHING);
}

TEST(a_candidate_deals_with_a_namesake_first_and_then_waits_for_a_learner)
{
    begin_outside(2);
    ck_assert_int_eq(join_state_of_candidate(&members, &list), JOIN_ADDING_SELF);
    add(5, "next", "next.example", true);
    ck_assert_int_eq(join_state_of_candidate(&members, &list), JOIN_OTHER_IS_JOINING);

    add(6, "own", "elsewhere.example", false);
    ck_assert_int_eq(join_state_of_candidate(&members, &list), JOIN_NAMESAKE_FOUND);
    list.count--;
    add(6, "renamed", "own.example", false);
    ck_assert_int_eq(join_state_of_candidate(&members, &list), JOIN_NAMESAKE_FOUND);
}

TEST(a_namesake_is_watched_for_two_timeouts_unless_it_is_the_own_earlier_learner)
{
    begin_outside(1);
    members.namesake.since_ms = 1000;
    const uint64_t end_ms = 1000 + 2 * TIMEOUT_MS;
    const struct cluster_member *voter = add(4, "own", "own.example", false);
    ck_assert(!join_namesake_watch_is_over(&members, voter, end_ms - 1));
    ck_assert(join_namesake_watch_is_over(&members, voter, end_ms));
    ck_assert(!join_namesake_watch_is_over(&members, add(5, "own", "far.example", true), 1000));
    ck_assert(join_namesake_watch_is_over(&members, add(6, "", "own.example", true), 1000));
}

/* With a list that lacks the member */

TEST(a_voter_keeps_its_data_whatever_a_list_says)
{
    begin_voter();
    list.count--;
    ck_assert_int_eq(join_state_of_unlisted(&members, &list), JOIN_UNLISTED);
    members.child.pid = 0;
    members.damaged_exits = JOIN_DAMAGED_EXITS_MIN;
    ck_assert_int_eq(join_state_of_unlisted(&members, &list), JOIN_REMOVED);
}

TEST_LOOP(a_learner_or_a_voter_that_asked_for_its_removal_rejoins_unless_it_has_a_successor, 0, 2)
{
    begin_member(2, /* is_learner */ _i == 0);
    members.membership.is_replacing = _i == 1;
    list.count--;
    ck_assert_int_eq(join_state_of_unlisted(&members, &list), JOIN_REJOINING);
    add(OWN_ID + 1, "own", "successor.example", true);
    ck_assert_int_eq(join_state_of_unlisted(&members, &list), JOIN_REMOVED);
}

/* With a list that has it */

TEST_LOOP(a_new_address_comes_before_all_else, 0, 2)
{
    begin_member(2, /* is_learner */ _i == 0);
    members.own.port++;
    members.child.pid = 0;
    members.has_exited = true;
    members.damaged_exits = JOIN_DAMAGED_EXITS_MIN;
    ck_assert_int_eq(listed_state(), JOIN_ADDRESS_CHANGED);
}

TEST_LOOP(the_second_and_the_fourth_vote_wait_for_the_store, 1, 5)
{
    begin_learner((unsigned)_i);
    ck_assert_int_eq(listed_state(), _i == 1 || _i == 3 ? JOIN_NEEDS_STORE : JOIN_PROMOTING);
    members.is_node_fit = true;
    ck_assert_int_eq(listed_state(), JOIN_PROMOTING);
}

TEST(a_learner_with_an_exit_or_a_namesake_gets_no_vote)
{
    begin_learner(2);
    members.is_node_fit = true;
    join_count_exit(&members, CHILD_NO_FAILURE, STARTED_MS);
    ck_assert_int_eq(listed_state(), JOIN_LEARNER_FAILED);
    add(OWN_ID + 1, "own", "twin.example", false);
    ck_assert_int_eq(listed_state(), JOIN_NAME_TAKEN);
}

TEST(a_voter_votes_only_if_its_verified_child_gives_the_list)
{
    begin_voter();
    ck_assert_int_eq(join_state_of_listed(&members, &list, JOIN_FROM_OTHER), JOIN_UNRESPONSIVE);
    ck_assert_int_eq(join_state_of_listed(&members, &list, JOIN_FROM_UNVERIFIED_CHILD),
                     JOIN_UNVERIFIED);
    ck_assert_int_eq(join_state_of_listed(&members, &list, JOIN_FROM_VERIFIED_CHILD), JOIN_VOTING);
}

TEST(a_voter_is_stopped_when_it_is_outvoted_twice_and_then_replaced)
{
    begin_voter();
    members.diverged_rounds = 1;
    ck_assert_int_eq(listed_state(), JOIN_UNRESPONSIVE);
    members.diverged_rounds = 2;
    ck_assert_int_eq(listed_state(), JOIN_DIVERGED);
    members.child.pid = 0;
    members.damaged_exits = JOIN_DAMAGED_EXITS_MIN;
    ck_assert_int_eq(listed_state(), JOIN_DAMAGED);
}

TEST(a_voter_is_replaced_after_three_damaged_exits_and_only_while_its_child_is_down)
{
    begin_voter();
    members.child.pid = 0;
    for (int i = 0; i < 3; i++) {
        ck_assert_int_eq(listed_state(), JOIN_UNRESPONSIVE);
        join_count_exit(&members, CHILD_DAMAGED, STARTED_MS + 1);
    }
    ck_assert_int_eq(listed_state(), JOIN_DAMAGED);
    members.child.pid = CHILD_PID;
    ck_assert_int_eq(listed_state(), JOIN_UNRESPONSIVE);
}

/* Exits and restarts */

TEST(another_cause_or_a_long_run_ends_a_series_of_damaged_exits)
{
    begin_voter();
    for (enum child_failure other = CHILD_NO_FAILURE; other < CHILD_DAMAGED; other++) {
        members.damaged_exits = 2;
        join_count_exit(&members, other, STARTED_MS + 1);
        ck_assert_uint_eq(members.damaged_exits, 0);
    }

    members.damaged_exits = 1;
    join_count_exit(&members, CHILD_DAMAGED, STARTED_MS + ROUND_STEADY_MS);
    ck_assert_uint_eq(members.damaged_exits, 2);
    join_count_exit(&members, CHILD_DAMAGED, STARTED_MS + ROUND_STEADY_MS + 1);
    ck_assert_uint_eq(members.damaged_exits, 1);

    begin_learner(1);
    join_count_exit(&members, CHILD_DAMAGED, STARTED_MS + 1);
    ck_assert_uint_eq(members.damaged_exits, 0);
}

TEST(pauses_between_starts_double_until_a_child_has_worked_for_long)
{
    static const uint64_t pauses_ms[] = {0, 250, 500, 1000, 2000, 4000, 8000, 10000, 10000};
    begin_voter();
    ck_assert(!join_start_is_due(&members, UINT64_MAX)); /* the child runs */

    members.child.pid = 0;
    for (size_t i = 0; i < COUNT_OF(pauses_ms); i++) {
        const uint64_t exit_ms = members.started_ms + 10;
        join_pause_starts(&members, exit_ms);
        members.started_ms = exit_ms + pauses_ms[i];
        ck_assert(!join_start_is_due(&members, members.started_ms - 1));
        ck_assert(join_start_is_due(&members, members.started_ms));
    }

    const uint64_t late_ms = members.started_ms + ROUND_STEADY_MS + 1;
    join_pause_starts(&members, late_ms);
    ck_assert(join_start_is_due(&members, late_ms));
}

TEST(a_restarted_child_counts_as_failing_for_one_timeout)
{
    begin_voter();
    ck_assert(!join_child_is_failing(&members, STARTED_MS));
    members.has_exited = true;
    ck_assert(join_child_is_failing(&members, STARTED_MS + TIMEOUT_MS - 1));
    ck_assert(!join_child_is_failing(&members, STARTED_MS + TIMEOUT_MS));
    members.child.pid = 0;
    ck_assert(join_child_is_failing(&members, STARTED_MS + TIMEOUT_MS));
}
