/* Tests the rules for shares and lines. server/http/test_quotas.py has each resource, by both
 * ports.
 */
#include "service/core/quota.h"

#include <stdio.h>

#include "service/core/meter.h"
#include "support.h"

#define LIMIT 100u
#define NEVER UINT64_MAX
#define BODIES RESOURCE_BODIES

struct request {
    struct varve_write_request write;
    struct reservation held;
    struct quota_waiter waiter;
    _Atomic int cancel;
    bool is_in_line;
};

static struct quotas quotas;
static struct request requests[4 * LIMIT];
static size_t request_count;

static void on_delivered(struct varve_write_receiver *receiver, struct varve_write_request *write)
{
    struct request *request = container_of(write, struct request, write);
    ck_assert(request->is_in_line);
    request->is_in_line = false;
}

static void begin(bool has_several_tokens)
{
    memset(&quotas, 0, sizeof quotas);
    memset(requests, 0, sizeof requests);
    request_count = 0;
    quotas_init(&quotas);
    quotas_set_limit(&quotas, BODIES, LIMIT);
    quotas_set_shared(&quotas, has_several_tokens);
}

/* Takes the amount, or joins the line. */
static void grow(struct request *request, const char *token, size_t amount, uint64_t until_ms)
{
    static struct varve_write_receiver receiver = {.deliver = on_delivered};
    if (quota_take(&quotas, BODIES, token, &request->held, amount, &request->waiter))
        return;
    request->write.receiver = &receiver;
    request->waiter.request = &request->write;
    request->waiter.cancel = &request->cancel;
    request->waiter.until_ms = until_ms;
    request->is_in_line = true;
    quota_wait(&quotas, &request->waiter);
}

static struct request *ask(const char *token, size_t amount)
{
    struct request *request = &requests[request_count++];
    grow(request, token, amount, NEVER);
    return request;
}

static void end(struct request *request)
{
    ck_assert(!request->is_in_line);
    quota_reduce(&quotas, BODIES, &request->held, 0);
}

/* Returns how much the token gets. Its last request stays in a wait queue. */
static size_t take_all(const char *token)
{
    size_t taken = 0;
    while (!ask(token, 1)->is_in_line)
        taken++;
    return taken;
}

TEST(the_only_token_gets_all)
{
    begin(false);
    ck_assert_uint_eq(take_all("a"), LIMIT);
}

TEST(each_greedy_token_gets_half_of_what_is_left)
{
    begin(true);
    ck_assert_uint_eq(take_all("a"), 50);
    ck_assert_uint_eq(take_all("b"), 25);
    ck_assert_uint_eq(take_all("c"), 13);
    ck_assert(!ask("d", 12)->is_in_line);
    ck_assert(quota_is_above_share(&quotas, BODIES, &requests[0].held));
}

TEST(a_request_of_any_size_needs_half_to_be_free)
{
    begin(true);
    struct request *half = ask("a", 50), *one = ask("b", 1), *huge = ask("c", 10 * LIMIT);
    ck_assert(huge->is_in_line);
    end(one);
    ck_assert_uint_eq(huge->held.amount, 10 * LIMIT);
    ck_assert(!half->is_in_line);
}

TEST(a_huge_request_leaves_a_quarter_to_the_other_tokens)
{
    begin(true);
    ck_assert(!ask("a", 10 * LIMIT)->is_in_line);
    ck_assert(ask("a", 1)->is_in_line);
    ck_assert_uint_eq(take_all("b"), 13);
    ck_assert(!ask("c", 12)->is_in_line);
    ck_assert(ask("d", 1)->is_in_line);
}

TEST(small_requests_do_not_pass_a_large_one)
{
    begin(false);
    struct request *first = ask("", 70), *large = ask("", 50), *small = ask("", 1);
    ck_assert(large->is_in_line && small->is_in_line);
    end(first);
    ck_assert(!large->is_in_line && !small->is_in_line);
}

TEST(lines_take_turns)
{
    begin(true);
    struct request *running = ask("a", LIMIT), *a[3], *b[3];
    for (size_t i = 0; i < 3; i++)
        a[i] = ask("a", LIMIT);
    for (size_t i = 0; i < 3; i++)
        b[i] = ask("b", LIMIT);

    /* The second token has come last, and need not wait for all requests of the first. */
    struct request *order[] = {b[0], a[0], b[1], a[1], b[2], a[2]};
    end(running);
    const size_t swapped = b[0]->is_in_line; /* either line may begin */
    for (size_t i = 0; i < ARRAY_COUNT(order); i++) {
        ck_assert_uint_eq(order[i ^ swapped]->held.amount, LIMIT);
        end(order[i ^ swapped]);
    }
}

TEST(requests_that_all_have_to_grow_do_not_deadlock)
{
    begin(false);
    struct request *parts[4];
    for (size_t i = 0; i < ARRAY_COUNT(parts); i++)
        parts[i] = ask("", 25);
    for (size_t i = 0; i < ARRAY_COUNT(parts); i++)
        grow(parts[i], "", 60, NEVER);

    /* Only one at a time may exceed the limit, and its end lets the next one continue. */
    ck_assert(!parts[0]->is_in_line && parts[1]->is_in_line && parts[2]->is_in_line);
    for (size_t ended = 0; ended < ARRAY_COUNT(parts); ended++) {
        size_t i = 0;
        while (i < ARRAY_COUNT(parts) && parts[i]->held.amount != 60)
            i++;
        ck_assert_uint_lt(i, ARRAY_COUNT(parts));
        ck_assert_uint_le(quotas.mu.pools[BODIES].used, LIMIT + 60);
        end(parts[i]);
    }
}

TEST(a_wait_ends_at_its_time_or_when_it_is_cancelled)
{
    begin(false);
    (void)ask("", 60);
    struct request *late = &requests[request_count++];
    grow(late, "", 50, 1000);
    struct request *cancelled = ask("", 50), *small = ask("", 10);

    quotas_expire(&quotas, 999);
    ck_assert(late->is_in_line);
    cancel_set(&cancelled->cancel, CANCEL_CLIENT_GONE);
    quotas_expire(&quotas, 1000);
    ck_status(late->write.status, VARVE_BUSY);
    ck_status(cancelled->write.status, VARVE_CANCELLED);
    ck_assert_uint_eq(late->held.amount + cancelled->held.amount, 0);
    ck_assert_uint_eq(small->held.amount, 10);
}

TEST(a_token_at_its_share_makes_no_other_token_hurry)
{
    begin(true);
    struct request *other = ask("b", 1), *own = ask("a", 40);
    ck_assert(ask("a", 40)->is_in_line);
    ck_assert(quota_is_awaited(&quotas, BODIES, &own->held));
    ck_assert(!quota_is_awaited(&quotas, BODIES, &other->held));
}

TEST(names_of_many_reloads_keep_their_own_accounts)
{
    begin(true);
    struct request *old = ask("old", 50), *request = &requests[request_count++];
    for (unsigned i = 0; i < 3 * QUOTA_TOKENS_MAX; i++) {
        char name[16];
        snprintf(name, sizeof name, "token%u", i);
        ck_assert(quota_take(&quotas, BODIES, name, &request->held, 50, NULL));
        end(request);
    }
    ck_assert(ask("old", 1)->is_in_line && !old->is_in_line);
}
