/* Why a request was refused, and its reservations. quota.c decides on those. */
#include "service/core/work.h"

#include <stdio.h>

#include "base/escape.h"

void work_explain(const struct work *work, enum varve_status status, char *text, size_t size)
{
    if (status == VARVE_DENIED && work->access != NULL && work->access->prefix.size > 0) {
        char prefix[ESCAPE_SHORT_BYTES];
        snprintf(text, size, "this token may use only the keys that begin with \"%s\"",
                 escape_short(access_prefix(work->access), prefix));
    } else if (status == VARVE_NO_SPACE && work->cache_waiter.outcome == CACHE_OVERDUE) {
        snprintf(text, size,
                 "the key belongs to a cache that is above its size (setting cache), and eviction "
                 "does not keep up; try again later");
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
        tombstones_add(work->tombstones, revision, ranges);
    work_release_from(work, RESOURCE_COMMITS);
}
