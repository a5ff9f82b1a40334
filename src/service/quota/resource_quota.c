/*
 * One lock guards everything. It is taken for a new connection and for large requests, but not for
 * a small request. Whenever something is given back, serve_queues_locked passes it on.
 */
#include "service/quota/resource_quota.h"

#include <stdio.h>
#include <string.h>

#include "base/minmax.h"
#include "service/counters/request_meter.h"

static const struct {
    const char *name, *limit_text;
} resources[] = {
#define RESOURCE_ROW(name, label, text) [RESOURCE_##name] = {(label), (text)},
    RESOURCE_MAP(RESOURCE_ROW)
#undef RESOURCE_ROW
};

const char *resource_name(enum resource resource)
{
    return resources[resource].name;
}

const char *resource_limit_text(enum resource resource)
{
    return resources[resource].limit_text;
}

void quotas_init(struct quotas *quotas) LOCKS_UNCHECKED
{
    mutex_init(&quotas->mu.lock);
    for (int resource = 0; resource < RESOURCE_COUNT; resource++)
        quotas->mu.pools[resource].is_memory = strstr(resources[resource].name, "_bytes") != NULL;
}

void quotas_deinit(struct quotas *quotas)
{
    mutex_deinit(&quotas->mu.lock);
}

/* Accounts */

static bool token_is_idle_locked(const struct quotas *quotas, unsigned token)
    REQUIRES(quotas->mu.lock)
{
    for (int resource = 0; resource < RESOURCE_COUNT; resource++) {
        const struct quota_account *account = &quotas->mu.pools[resource].accounts[token];
        if (account->used > 0 || account->waiting > 0)
            return false;
    }
    return true;
}

/* Returns the index of an entry that a new token name can take over, when the table of names is
 * full. That is the least recently used entry that holds nothing, so most likely that of a revoked
 * token. If all hold something, the new name shares the last entry. */
static unsigned reuse_index_locked(struct quotas *quotas) REQUIRES(quotas->mu.lock)
{
    unsigned oldest = QUOTA_TOKENS_MAX - 1;
    uint64_t oldest_at = UINT64_MAX;
    for (unsigned token = 0; token < QUOTA_TOKENS_MAX; token++) {
        if (quotas->mu.looked_up_at[token] < oldest_at && token_is_idle_locked(quotas, token)) {
            oldest = token;
            oldest_at = quotas->mu.looked_up_at[token];
        }
    }
    quotas->requests[oldest] = 0;
    return oldest;
}

/* Returns the index of the token with this name, and gives an unknown name an entry. */
static unsigned find_or_add_token_locked(struct quotas *quotas, const char *name)
    REQUIRES(quotas->mu.lock)
{
    unsigned token = 0;
    while (token < quotas->mu.token_count && strcmp(quotas->mu.names[token], name) != 0)
        token++;
    if (token == quotas->mu.token_count) {
        if (token < QUOTA_TOKENS_MAX)
            quotas->mu.token_count++;
        else
            token = reuse_index_locked(quotas);
        snprintf(quotas->mu.names[token], TOKEN_NAME_BYTES, "%s", name);
    }
    quotas->mu.looked_up_at[token] = ++quotas->mu.lookup_count; /* for reuse_index_locked */
    return token;
}

void quotas_add_token(struct quotas *quotas, const char *name)
{
    mutex_lock(&quotas->mu.lock);
    (void)find_or_add_token_locked(quotas, name);
    mutex_unlock(&quotas->mu.lock);
}

/* Returns the account to which the reservation is charged. An empty reservation is assigned to
 * `token` first. One that holds something stays with its token, even if the client has shown
 * another. */
static struct quota_account *open_account_locked(struct quotas *quotas, enum resource resource,
                                                 const char *token, struct reservation *reservation)
    REQUIRES(quotas->mu.lock)
{
    if (reservation->amount == 0)
        reservation->token = find_or_add_token_locked(quotas, token);
    return &quotas->mu.pools[resource].accounts[reservation->token];
}

static void charge_locked(const struct quotas *quotas, struct quota_pool *pool,
                          struct reservation *reservation, size_t amount) REQUIRES(quotas->mu.lock)
{
    struct quota_account *account = &pool->accounts[reservation->token];
    account->used = account->used - reservation->amount + amount;
    pool->used = pool->used - reservation->amount + amount;
    reservation->amount = amount;
}

/* The rules. Both look at a request as if it held nothing yet, and asked for all at once. */

/* Returns how much of the resource is free for the reservation, if what it holds already counts as
 * free. */
static size_t free_for_locked(const struct quotas *quotas, const struct quota_pool *pool,
                              const struct reservation *reservation) REQUIRES(quotas->mu.lock)
{
    size_t used = pool->used - reservation->amount;

    /* One large request can give a token all of a memory limit. So that the others still get a
     * quarter, each other token counts with at most three quarters of the limit. */
    const size_t most = pool->limit - pool->limit / 4;
    for (unsigned token = 0; pool->is_memory && used > most && token < QUOTA_TOKENS_MAX; token++) {
        if (token != reservation->token)
            used -= left_of(pool->accounts[token].used, most);
    }
    return left_of(pool->limit, used);
}

/* Returns whether enough of the resource is free for `amount`. Half of the limit is always enough,
 * so that a request of any size can be served. */
static bool fits_locked(const struct quotas *quotas, const struct quota_pool *pool,
                        const struct reservation *reservation, size_t amount)
    REQUIRES(quotas->mu.lock)
{
    return min_u64(amount, pool->limit - pool->limit / 2) <=
           free_for_locked(quotas, pool, reservation);
}

/* Returns whether the token stays within its share if the reservation holds `amount`. A token may
 * hold as much as is free, or one request. So a greedy token gets half, a second one half of the
 * rest, and something is always left. (Choudhury and Hahne, "Dynamic Queue Length Thresholds for
 * Shared-Memory Packet Switches", 1998.) */
static bool is_within_share_locked(const struct quotas *quotas, const struct quota_pool *pool,
                                   const struct reservation *reservation, size_t amount)
    REQUIRES(quotas->mu.lock)
{
    const size_t others = pool->accounts[reservation->token].used - reservation->amount;

    /* A lone token needs no share. RESOURCE_FORWARDS always has shares, because its accounts are
     * not tokens, but the groups to which requests are forwarded. */
    const bool is_shared =
        quotas->mu.has_several_tokens || pool == &quotas->mu.pools[RESOURCE_FORWARDS];
    return !is_shared || others == 0 ||
           others + amount <= free_for_locked(quotas, pool, reservation);
}

/* Wait queues */

/* Removes the waiter that follows `before` (NULL: the first) from the wait queue, and sends its
 * request back to its event loop with `status`. The waiter then belongs to that loop. */
static void end_wait_locked(struct quotas *quotas, struct quota_account *account,
                            struct quota_waiter *before, enum varve_status status)
    REQUIRES(quotas->mu.lock)
{
    struct quota_waiter **link = before != NULL ? &before->next : &account->first;
    struct quota_waiter *waiter = *link;
    *link = waiter->next;
    if (account->last == waiter)
        account->last = before;
    account->waiting--;
    quotas->waiting[waiter->resource]--;

    struct varve_write_request *request = waiter->request;
    request->status = status;
    request->next = NULL;
    request->receiver->deliver(request->receiver, request);
}

/* Grants more to those waiting requests of one token that hold a part of the resource already, such
 * as a body of unknown length. They are at the front of the wait queue. If each waited until its
 * whole amount fits, they could deadlock. So one continues as soon as the others leave room for a
 * single unit, which is always so for the one that has grown last. */
static void serve_holders_locked(struct quotas *quotas, struct quota_pool *pool,
                                 struct quota_account *account) REQUIRES(quotas->mu.lock)
{
    struct quota_waiter *before = NULL, *waiter = account->first;
    while (waiter != NULL && waiter->reservation->amount > 0) {
        struct quota_waiter *next = waiter->next;
        if (fits_locked(quotas, pool, waiter->reservation, 1) &&
            is_within_share_locked(quotas, pool, waiter->reservation, 1)) {
            charge_locked(quotas, pool, waiter->reservation, waiter->amount);
            end_wait_locked(quotas, account, before, VARVE_OK);
        } else {
            before = waiter;
        }
        waiter = next;
    }
}

/* Returns the wait queue that has waited longest for its turn, or NULL. The wait queue of a token
 * that is at its share is passed over, so it holds up nobody else. */
static struct quota_account *next_queue_locked(const struct quotas *quotas, struct quota_pool *pool)
    REQUIRES(quotas->mu.lock)
{
    struct quota_account *next = NULL;
    for (unsigned token = 0; token < quotas->mu.token_count; token++) {
        struct quota_account *account = &pool->accounts[token];
        const struct quota_waiter *first = account->first;
        if (first != NULL && (next == NULL || account->served_at < next->served_at) &&
            is_within_share_locked(quotas, pool, first->reservation, first->amount))
            next = account;
    }
    return next;
}

/* Grants the resource to as many waiting requests as possible. The tokens' wait queues take turns,
 * one request at a time. Call it whenever something may have become free. */
static void serve_queues_locked(struct quotas *quotas, enum resource resource)
    REQUIRES(quotas->mu.lock)
{
    struct quota_pool *pool = &quotas->mu.pools[resource];
    pool->is_blocked = false;
    if (quotas->waiting[resource] == 0)
        return;

    /* Requests that hold a part already go first, because they free it only when they finish. */
    for (unsigned token = 0; token < quotas->mu.token_count; token++)
        serve_holders_locked(quotas, pool, &pool->accounts[token]);

    for (;;) {
        struct quota_account *account = next_queue_locked(quotas, pool);
        if (account == NULL)
            return;

        /* If the next request does not fit, nobody is served. If smaller requests could pass it, a
         * large one would wait for ever. */
        const struct quota_waiter *first = account->first;
        pool->is_blocked = !fits_locked(quotas, pool, first->reservation, first->amount);
        if (pool->is_blocked)
            return;

        account->served_at = ++pool->serve_count;
        charge_locked(quotas, pool, first->reservation, first->amount);
        end_wait_locked(quotas, account, NULL, VARVE_OK);
    }
}

void quota_wait(struct quotas *quotas, struct quota_waiter *waiter)
{
    const enum resource resource = waiter->resource;
    mutex_lock(&quotas->mu.lock);
    struct quota_account *account =
        open_account_locked(quotas, resource, waiter->token, waiter->reservation);

    /* A request that holds a part already goes to the front, because it frees that only when it
     * finishes. Others go to the end. */
    const bool goes_first = account->first == NULL || waiter->reservation->amount > 0;
    struct quota_waiter **link = goes_first ? &account->first : &account->last->next;
    waiter->next = *link;
    *link = waiter;
    if (waiter->next == NULL)
        account->last = waiter;
    account->waiting++;
    quotas->waiting[resource]++;

    serve_queues_locked(quotas, resource); /* something may have become free since quota_take */
    mutex_unlock(&quotas->mu.lock);
}

/* Ends the waits in one token's wait queue that are cancelled (with VARVE_CANCELLED) or have timed
 * out (with VARVE_BUSY). */
static void expire_queue_locked(struct quotas *quotas, struct quota_account *account,
                                uint64_t now_ms) REQUIRES(quotas->mu.lock)
{
    struct quota_waiter *before = NULL, *waiter = account->first;
    while (waiter != NULL) {
        struct quota_waiter *next = waiter->next;
        if (cancel_get(waiter->cancel) != CANCEL_NONE) {
            end_wait_locked(quotas, account, before, VARVE_CANCELLED);
        } else if (now_ms >= waiter->until_ms) {
            account->refused++;
            end_wait_locked(quotas, account, before, VARVE_BUSY);
        } else {
            before = waiter;
        }
        waiter = next;
    }
}

void quota_expire(struct quotas *quotas, enum resource resource, uint64_t now_ms)
{
    if (!quota_has_waiters(quotas, resource))
        return;
    mutex_lock(&quotas->mu.lock);
    for (unsigned token = 0; token < quotas->mu.token_count; token++)
        expire_queue_locked(quotas, &quotas->mu.pools[resource].accounts[token], now_ms);
    serve_queues_locked(quotas, resource);
    mutex_unlock(&quotas->mu.lock);
}

void quotas_expire(struct quotas *quotas, uint64_t now_ms)
{
    for (int resource = 0; resource < RESOURCE_COUNT; resource++)
        quota_expire(quotas, (enum resource)resource, now_ms);
}

/* Taking and giving back */

bool quota_take(struct quotas *quotas, enum resource resource, const char *token,
                struct reservation *reservation, size_t amount, struct quota_waiter *ret_waiter)
{
    struct quota_pool *pool = &quotas->mu.pools[resource];
    if (amount <= reservation->amount)
        return true;

    mutex_lock(&quotas->mu.lock);
    struct quota_account *account = open_account_locked(quotas, resource, token, reservation);

    /* A new request must not pass those that wait. One that holds a part already may, or it could
     * deadlock with them. */
    const bool is_next = reservation->amount > 0 || (account->first == NULL && !pool->is_blocked);
    const bool is_granted = is_next && fits_locked(quotas, pool, reservation, amount) &&
                            is_within_share_locked(quotas, pool, reservation, amount);
    if (is_granted)
        charge_locked(quotas, pool, reservation, amount);
    else if (ret_waiter == NULL)
        account->refused++;
    mutex_unlock(&quotas->mu.lock);

    if (!is_granted && ret_waiter != NULL)
        *ret_waiter = (struct quota_waiter){
            .resource = resource, .reservation = reservation, .token = token, .amount = amount};
    return is_granted;
}

void quota_set(struct quotas *quotas, enum resource resource, const char *token,
               struct reservation *reservation, size_t amount)
{
    if (amount == reservation->amount)
        return;
    mutex_lock(&quotas->mu.lock);
    (void)open_account_locked(quotas, resource, token, reservation);
    charge_locked(quotas, &quotas->mu.pools[resource], reservation, amount);
    serve_queues_locked(quotas, resource);
    mutex_unlock(&quotas->mu.lock);
}

/* Limits */

void quotas_set_limit(struct quotas *quotas, enum resource resource, size_t limit)
{
    mutex_lock(&quotas->mu.lock);
    quotas->mu.pools[resource].limit = limit;
    serve_queues_locked(quotas, resource);
    mutex_unlock(&quotas->mu.lock);
}

/* The next quotas_expire serves those who have waited only for their share. */
void quotas_set_shared(struct quotas *quotas, bool has_several_tokens)
{
    mutex_lock(&quotas->mu.lock);
    quotas->mu.has_several_tokens = has_several_tokens;
    mutex_unlock(&quotas->mu.lock);
}

size_t quotas_limit(struct quotas *quotas, enum resource resource)
{
    mutex_lock(&quotas->mu.lock);
    const size_t limit = quotas->mu.pools[resource].limit;
    mutex_unlock(&quotas->mu.lock);
    return limit;
}

/* Questions. The reservation may be another thread's, so it is read under the lock. */

bool quota_is_awaited(struct quotas *quotas, enum resource resource,
                      const struct reservation *reservation)
{
    const struct quota_pool *pool = &quotas->mu.pools[resource];
    if (reservation->amount == 0 || quotas->waiting[resource] == 0)
        return false;

    mutex_lock(&quotas->mu.lock);
    const bool is_awaited = pool->is_blocked || pool->accounts[reservation->token].first != NULL;
    mutex_unlock(&quotas->mu.lock);
    return is_awaited;
}

bool quota_response_is_awaited(struct quotas *quotas, const struct reservation *held)
{
    return quota_is_awaited(quotas, RESOURCE_SMALL_RESPONSES, &held[RESOURCE_SMALL_RESPONSES]) ||
           quota_is_awaited(quotas, RESOURCE_RESPONSES, &held[RESOURCE_RESPONSES]);
}

bool quota_leaves_half(struct quotas *quotas, enum resource resource,
                       const struct reservation *reservation, size_t amount)
{
    const struct quota_pool *pool = &quotas->mu.pools[resource];
    mutex_lock(&quotas->mu.lock);
    const bool leaves_half = pool->used - reservation->amount + amount <= pool->limit / 2;
    mutex_unlock(&quotas->mu.lock);
    return leaves_half;
}

bool quota_is_above_share(struct quotas *quotas, enum resource resource,
                          const struct reservation *reservation)
{
    mutex_lock(&quotas->mu.lock);
    const bool is_above =
        reservation->amount > 0 && !is_within_share_locked(quotas, &quotas->mu.pools[resource],
                                                           reservation, reservation->amount);
    mutex_unlock(&quotas->mu.lock);
    return is_above;
}

void quotas_report(struct quotas *quotas, struct quota_report *report)
{
    mutex_lock(&quotas->mu.lock);
    report->token_count = quotas->mu.token_count;
    memcpy(report->names, quotas->mu.names, sizeof report->names);
    for (unsigned token = 0; token < report->token_count; token++)
        report->requests[token] = quotas->requests[token];

    for (int resource = 0; resource < RESOURCE_COUNT; resource++) {
        const struct quota_pool *pool = &quotas->mu.pools[resource];
        struct quota_figures *total = &report->totals[resource];
        report->limits[resource] = pool->limit;
        total->used = pool->used;
        total->waiting = quotas->waiting[resource];
        for (unsigned token = 0; token < report->token_count; token++) {
            const struct quota_account *account = &pool->accounts[token];
            report->accounts[token][resource] =
                (struct quota_figures){account->used, account->waiting, account->refused};
            total->refused += account->refused;
        }
    }
    mutex_unlock(&quotas->mu.lock);
}
