/* Tests the rules for shares and wait queues. server/http/test_quotas.py tests each resource, on
 * both ports. */
#include "service/quota/resource_quota.h"

#include <stdio.h>

#include "service/counters/request_meter.h"
#include "service/transaction/work_context.h"
#include "support.h"

#define LIMIT 100u
#define NEVER UINT64_MAX
#define BODIES RESOURCE_BODIES

struct request {
    struct varve_write_request write;
    struct reservation held;
    struct quota_waiter waiter;
    _Atomic int cancel;
    bool is_waiting;
};

static struct quotas quotas;
static struct request requests[4 * LIMIT];
static size_t request_count;

static void on_delivered(struct varve_write_receiver *receiver, struct varve_write_request *write)
{
    struct request *request = container_of(write, struct request, write);
    ck_assert(request->is_waiting);
    request->is_waiting = false;
}

enum tokens { ONE_TOKEN, SEVERAL_TOKENS };

static void init_quota(enum tokens tokens, size_t limit)
{
    memset(&quotas, 0, sizeof quotas);
    memset(requests, 0, sizeof requests);
    request_count = 0;
    quotas_init(&quotas);
    quotas_set_limit(&quotas, BODIES, limit);
    quotas_set_shared(&quotas, tokens == SEVERAL_TOKENS);
}

/* Takes the amount, or joins the token's wait queue. */
static void grow_or_wait(struct request *request, const char *token, size_t amount,
                         uint64_t until_ms)
{
    static struct varve_write_receiver receiver = {.deliver = on_delivered};
    if (quota_take(&quotas, BODIES, token, &request->held, amount, &request->waiter))
        return;
    request->write.receiver = &receiver;
    request->waiter.request = &request->write;
    request->waiter.cancel = &request->cancel;
    request->waiter.until_ms = until_ms;
    request->is_waiting = true;
    quota_wait(&quotas, &request->waiter);
}

static struct request *take_or_wait(const char *token, size_t amount)
{
    struct request *request = &requests[request_count++];
    grow_or_wait(request, token, amount, NEVER);
    return request;
}

static void release(struct request *request)
{
    ck_assert(!request->is_waiting);
    quota_reduce(&quotas, BODIES, &request->held, 0);
}

/* Returns how much the token gets. Its last request stays in a wait queue. */
static size_t take_units_until_blocked(const char *token)
{
    size_t taken = 0;
    while (!take_or_wait(token, 1)->is_waiting)
        taken++;
    return taken;
}

TEST(the_only_token_gets_the_whole_resource)
{
    init_quota(ONE_TOKEN, LIMIT);
    ck_assert_uint_eq(take_units_until_blocked("a"), LIMIT);
}

TEST(each_greedy_token_gets_half_of_what_is_left)
{
    init_quota(SEVERAL_TOKENS, /* limit */ 100);

    ck_assert_uint_eq(take_units_until_blocked("a"), 100 / 2);
    ck_assert_uint_eq(take_units_until_blocked("b"), 50 / 2);
    ck_assert_uint_eq(take_units_until_blocked("c"), 13); /* half of 25, rounded up */

    /* A token's first request may take all that is left. */
    ck_assert(!take_or_wait("d", 12)->is_waiting);
    /* The first token now holds more than it could take. */
    ck_assert(quota_is_above_share(&quotas, BODIES, &requests[0].held));
}

TEST(a_request_of_any_size_needs_half_to_be_free)
{
    init_quota(SEVERAL_TOKENS, LIMIT);
    struct request *half = take_or_wait("a", LIMIT / 2), *one = take_or_wait("b", 1),
                   *huge = take_or_wait("c", 10 * LIMIT);
    ck_assert(huge->is_waiting); /* one unit less than half is free */

    release(one);

    ck_assert_uint_eq(huge->held.amount, 10 * LIMIT);
    ck_assert(!half->is_waiting);
}

TEST(a_huge_request_leaves_a_quarter_to_the_other_tokens)
{
    init_quota(SEVERAL_TOKENS, /* limit */ 100);
    ck_assert(!take_or_wait("a", 1000)->is_waiting);
    ck_assert(take_or_wait("a", 1)->is_waiting);

    /* Of the 25 that are left to the others, a greedy token gets half, rounded up. */
    ck_assert_uint_eq(take_units_until_blocked("b"), 13);
    ck_assert(!take_or_wait("c", 25 - 13)->is_waiting);
    ck_assert(take_or_wait("d", 1)->is_waiting);
}

TEST(small_requests_do_not_pass_a_large_one)
{
    init_quota(ONE_TOKEN, /* limit */ 100);
    struct request *first = take_or_wait("", 70), *large = take_or_wait("", 50),
                   *small = take_or_wait("", 1);

    /* The small request would fit into the 30 that are free, but it has come later. */
    ck_assert(large->is_waiting && small->is_waiting);

    release(first);
    ck_assert(!large->is_waiting && !small->is_waiting);
}

/* Each request needs the whole resource, so they are served one at a time. */
TEST(wait_queues_of_tokens_take_turns)
{
    init_quota(SEVERAL_TOKENS, LIMIT);
    struct request *running = take_or_wait("a", LIMIT), *a[3], *b[3];
    for (size_t i = 0; i < 3; i++)
        a[i] = take_or_wait("a", LIMIT);
    for (size_t i = 0; i < 3; i++)
        b[i] = take_or_wait("b", LIMIT);

    /* The second token has come last, and need not wait for all requests of the first. */
    release(running);
    const bool a_begins = b[0]->is_waiting; /* either queue may begin */
    struct request **first = a_begins ? a : b, **second = a_begins ? b : a;
    for (size_t i = 0; i < 3; i++) {
        ck_assert_uint_eq(first[i]->held.amount, LIMIT);
        release(first[i]);
        ck_assert_uint_eq(second[i]->held.amount, LIMIT);
        release(second[i]);
    }
}

/* Four bodies of unknown length hold a quarter each, and all need more. */
TEST(requests_that_all_have_to_grow_do_not_deadlock)
{
    init_quota(ONE_TOKEN, LIMIT);
    const size_t grown = LIMIT * 3 / 5;
    struct request *parts[4];
    for (size_t i = 0; i < ARRAY_COUNT(parts); i++)
        parts[i] = take_or_wait("", LIMIT / 4);

    for (size_t i = 0; i < ARRAY_COUNT(parts); i++)
        grow_or_wait(parts[i], "", grown, NEVER);

    /* Only one at a time may exceed the limit, and its end lets the next one continue. */
    ck_assert(!parts[0]->is_waiting && parts[1]->is_waiting && parts[2]->is_waiting);
    for (size_t ended = 0; ended < ARRAY_COUNT(parts); ended++) {
        size_t i = 0;
        while (i < ARRAY_COUNT(parts) && parts[i]->held.amount != grown)
            i++;
        ck_assert_uint_lt(i, ARRAY_COUNT(parts));
        ck_assert_uint_le(quotas.mu.pools[BODIES].used, LIMIT + grown);
        release(parts[i]);
    }
}

TEST(a_wait_ends_at_its_time_or_when_it_is_cancelled)
{
    init_quota(ONE_TOKEN, /* limit */ 100);
    const uint64_t deadline_ms = 1000;
    (void)take_or_wait("", 60); /* leaves too little for a request of 50 */
    struct request *late = &requests[request_count++];
    grow_or_wait(late, "", 50, deadline_ms);
    struct request *cancelled = take_or_wait("", 50), *small = take_or_wait("", 10);

    quotas_expire(&quotas, deadline_ms - 1);
    ck_assert(late->is_waiting);

    cancel_set(&cancelled->cancel, CANCEL_CLIENT_GONE);
    quotas_expire(&quotas, deadline_ms);

    ck_status(late->write.status, VARVE_BUSY);
    ck_status(cancelled->write.status, VARVE_CANCELLED);
    ck_assert_uint_eq(late->held.amount + cancelled->held.amount, 0);
    ck_assert_uint_eq(small->held.amount, 10); /* it had only waited for its turn */
}

/* If a resource is awaited, its holders must keep a higher minimum rate. A token that waits only
 * because of its own share must not impose that on others. */
TEST(a_token_at_its_share_makes_no_other_token_hurry)
{
    init_quota(SEVERAL_TOKENS, /* limit */ 100);
    struct request *other = take_or_wait("b", 1), *own = take_or_wait("a", 40);

    /* Another 40 would fit, but the token would hold 80, and only 59 are free. */
    ck_assert(take_or_wait("a", 40)->is_waiting);

    ck_assert(quota_is_awaited(&quotas, BODIES, &own->held));
    ck_assert(!quota_is_awaited(&quotas, BODIES, &other->held));
}

/* Reloads can bring more names than there are accounts, so unused accounts are recycled. */
TEST(account_in_use_is_kept_while_many_other_token_names_come_and_go)
{
    init_quota(SEVERAL_TOKENS, LIMIT);
    struct request *old = take_or_wait("old", LIMIT / 2), *request = &requests[request_count++];

    for (unsigned i = 0; i < 3 * QUOTA_TOKENS_MAX; i++) {
        char name[16];
        snprintf(name, sizeof name, "token%u", i);
        ck_assert(quota_take(&quotas, BODIES, name, &request->held, LIMIT / 2, NULL));
        release(request);
    }

    /* The old token is still charged with its half, which is its whole share. */
    ck_assert(take_or_wait("old", 1)->is_waiting && !old->is_waiting);
}

/* Long polls keep what they have while they wait. If one waited for the memory of small responses,
 * whose holders wait for the other memory once they outgrow it, none would ever continue. */
TEST(growing_response_waits_for_the_memory_that_it_holds_already)
{
    const struct access access = token_access(NULL);
    struct work poll = {.access = &access, .quotas = &quotas};
    struct reservation others = {0}, small_others = {0};
    init_quota(ONE_TOKEN, LIMIT);
    quotas_set_limit(&quotas, RESOURCE_RESPONSES, LIMIT);
    quotas_set_limit(&quotas, RESOURCE_SMALL_RESPONSES, LIMIT);
    ck_ok(work_reserve_response(&poll, 1));
    quota_set(&quotas, RESOURCE_RESPONSES, "", &others, LIMIT - 1);
    quota_set(&quotas, RESOURCE_SMALL_RESPONSES, "", &small_others, LIMIT);

    ck_status(work_reserve_response(&poll, 2), VARVE_PAUSED);

    ck_assert_int_eq(poll.waiter.resource, RESOURCE_RESPONSES);
}
