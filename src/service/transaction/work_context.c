/* This file explains why a request was refused, and keeps track of the resources that it has
 * reserved. quota/resource_quota.c decides whether a reservation is granted. */
#include "service/transaction/work_context.h"

#include <stdio.h>

#include "base/minmax.h"
#include "base/text/log_escape.h"

void work_explain(const struct work *work, enum varve_status status, char *text, size_t size)
{
    if (status == VARVE_DENIED && work->access != NULL && work->access->prefix.size > 0) {
        char prefix[ESCAPE_SHORT_BYTES];
        snprintf(text, size, "this token may use only the keys that begin with \"%s\"",
                 escape_short(access_prefix(work->access), prefix));
    } else if (status == VARVE_NO_SPACE && work->cache_waiter.outcome == CACHE_OVERDUE) {
        snprintf(text, size,
                 "the key belongs to a cache that is over its size limit (the cache setting), and "
                 "eviction is not keeping up; try again later");
    } else if (status == VARVE_BUSY && work->is_refused_by_stall) {
        snprintf(text, size, "writes are stalled, so nothing was written; try again later");
    }
}

enum varve_status work_reserve(struct work *work, enum resource resource, size_t amount)
{
    if (work->quotas == NULL)
        return VARVE_OK;
    if (quota_take(work->quotas, resource, work->access->name, &work->held[resource], amount,
                   &work->waiter))
        return VARVE_OK;
    return work_pause(work, RETRY_QUOTA);
}

/* Returns whether a response may use the memory that is kept for small ones. A value of
 * LIMIT_SMALL_RESPONSE_BYTES counts in base64 too. The margin is for what surrounds a value, and
 * for callers that reserve a little ahead. */
static bool is_small_response(size_t bytes)
{
    return bytes <= LIMIT_SMALL_RESPONSE_BYTES / 3 * 4 + 2 * LIMIT_UNCHARGED_BYTES;
}

/* Like work_reserve, but a denial changes nothing: the request may be pausing for something else,
 * which `work->waiter` names. */
static bool try_reserve(struct work *work, enum resource resource, size_t amount)
{
    struct quota_waiter unused;
    return quota_take(work->quotas, resource, work->access->name, &work->held[resource], amount,
                      &unused);
}

/* Reserves `bytes` of the resource `large`. If that isn't available immediately, a request that
 * `is_small` takes the resource `small` instead, or waits for that. */
static enum varve_status reserve_either(struct work *work, enum resource small, enum resource large,
                                        size_t bytes, bool is_small)
{
    enum resource resource = large;
    if (is_small && !try_reserve(work, large, bytes)) {
        /* A request that holds some of the later resource must not wait for the earlier one. Those
         * that outgrow the earlier one wait for the later, so they could deadlock. */
        if (work->held[large].amount == 0 || try_reserve(work, small, bytes))
            resource = small;
    }
    RETURN_UNLESS_OK(work_reserve(work, resource, bytes));

    /* A request that has grown may have begun in the other one. */
    work_release(work, resource == large ? small : large);
    return VARVE_OK;
}

enum varve_status work_reserve_body(struct work *work, size_t bytes, enum body_kind kind)
{
    const struct reservation *small = &work->held[RESOURCE_SMALL_BODIES];
    if (work->quotas == NULL || bytes <= max_u64(LIMIT_UNCHARGED_BYTES, small->amount))
        return VARVE_OK;

    const bool is_small = kind == BODY_SMALL_BATCH ||
                          (kind == BODY_GROWING_BATCH &&
                           quota_leaves_half(work->quotas, RESOURCE_SMALL_BODIES, small, bytes));
    return reserve_either(work, RESOURCE_SMALL_BODIES, RESOURCE_BODIES, bytes, is_small);
}

enum varve_status work_reserve_response(struct work *work, size_t bytes)
{
    if (work->quotas == NULL || bytes <= work_response_bytes(work))
        return VARVE_OK;
    return reserve_either(work, RESOURCE_SMALL_RESPONSES, RESOURCE_RESPONSES, bytes,
                          is_small_response(bytes));
}

void work_set_response_bytes(struct work *work, size_t bytes)
{
    if (bytes == work_response_bytes(work))
        return;

    /* A response that has outgrown the memory for small ones leaves that to others. */
    struct reservation *small = &work->held[RESOURCE_SMALL_RESPONSES];
    const size_t small_bytes = small->amount > 0 && is_small_response(bytes) ? bytes : 0;
    quota_set(work->quotas, RESOURCE_SMALL_RESPONSES, work->access->name, small, small_bytes);
    quota_set(work->quotas, RESOURCE_RESPONSES, work->access->name, &work->held[RESOURCE_RESPONSES],
              bytes - small_bytes);
}

void work_release_from(struct work *work, enum resource first)
{
    for (int resource = (int)first; resource < RESOURCE_COUNT; resource++)
        work_release(work, (enum resource)resource);
}

void work_end_commit(struct work *work, enum varve_status status, uint64_t revision)
{
    /* Committed range tombstones stay charged to the token. If the outcome of the commit is
     * unknown, so is its revision, and such tombstones count as nobody's. */
    struct reservation *ranges = &work->held[RESOURCE_RANGE_TOMBSTONES];
    if (status == VARVE_OK && ranges->amount > 0)
        tombstone_quota_add(work->tombstones, revision, ranges);
    work_release_from(work, RESOURCE_COMMITS);
}
