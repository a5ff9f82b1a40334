/* A request's reservations. quota.c decides on them. */
#include "service/core/work.h"

enum varve_status work_reserve(struct work *work, enum resource resource, size_t amount)
{
    if (work->quotas == NULL || quota_take(work->quotas, resource, work->access->name,
                                           &work->held[resource], amount, &work->waiter))
        return VARVE_OK;
    return work_pause(work, RETRY_QUOTA);
}

void work_release_from(struct work *work, enum resource first)
{
    for (int resource = (int)first; resource < RESOURCE_COUNT; resource++)
        work_release(work, (enum resource)resource);
}

/* If the outcome is unknown, so is the revision. Such tombstones count as nobody's. */
void work_end_commit(struct work *work, enum varve_status status, uint64_t revision)
{
    struct reservation *ranges = &work->held[RESOURCE_RANGE_TOMBSTONES];
    if (status == VARVE_OK && ranges->amount > 0)
        tombstones_add(work->tombstones, revision, ranges);
    work_release_from(work, RESOURCE_COMMITS);
}
