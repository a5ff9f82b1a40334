/*
 * Sequences and times of snapshots never decrease, so a list in order of creation is sorted by
 * both. The time is read before the lock is taken, so it may be stale and is raised to `latest_ms`.
 */
#include "engine/core/snapshot.h"

#include <assert.h>

#include "base/minmax.h"
#include "os/thread.h"

void snapshots_init(struct snapshots *snapshots)
{
    for (size_t i = 0; i < PROCESSOR_STRIPES; i++) {
        snapshots->lists[i] = (struct snapshot_list){.horizon = UINT64_MAX};
        mutex_init(&snapshots->lists[i].lock);
    }
}

void snapshots_deinit(struct snapshots *snapshots) LOCKS_UNCHECKED
{
    for (size_t i = 0; i < PROCESSOR_STRIPES; i++) {
        assert(snapshots->lists[i].oldest == NULL);
        mutex_deinit(&snapshots->lists[i].lock);
    }
}

static void oldest_set_locked(struct snapshot_list *list, struct varve_snapshot *oldest)
    REQUIRES(list->lock)
{
    list->oldest = oldest;
    atomic_store_explicit(&list->horizon, oldest != NULL ? oldest->sequence : UINT64_MAX,
                          memory_order_relaxed);
}

void snapshots_add(struct snapshots *snapshots, const _Atomic uint64_t *visible, uint64_t time_ms,
                   struct varve_snapshot *snapshot)
{
    *snapshot = (struct varve_snapshot){.stripe = processor_stripe()};
    struct snapshot_list *list = &snapshots->lists[snapshot->stripe]; /* one for each processor */
    mutex_lock(&list->lock);
    snapshot->time_ms = list->latest_ms = max_u64(list->latest_ms, time_ms);
    snapshot->sequence = atomic_load_explicit(visible, memory_order_acquire);

    /* Sequences and times never decrease, so appending keeps the list sorted by both. */
    snapshot->older = list->newest;
    if (list->newest != NULL)
        list->newest->newer = snapshot;
    else
        oldest_set_locked(list, snapshot);
    list->newest = snapshot;
    mutex_unlock(&list->lock);
}

/* Takes the locks of all lists. clang cannot follow locks through a loop, so the first one stands
 * for all. */
static void all_lock(struct snapshots *snapshots) ACQUIRES(snapshots->lists[0].lock) LOCKS_UNCHECKED
{
    for (size_t i = 0; i < PROCESSOR_STRIPES; i++)
        mutex_lock(&snapshots->lists[i].lock);
}

static void all_raise_and_unlock(struct snapshots *snapshots, uint64_t time_ms)
    RELEASES(snapshots->lists[0].lock) LOCKS_UNCHECKED
{
    for (size_t i = 0; i < PROCESSOR_STRIPES; i++) {
        snapshots->lists[i].latest_ms = max_u64(snapshots->lists[i].latest_ms, time_ms);
        mutex_unlock(&snapshots->lists[i].lock);
    }
}

void snapshots_raise_time(struct snapshots *snapshots, uint64_t time_ms)
{
    all_lock(snapshots);
    all_raise_and_unlock(snapshots, time_ms);
}

void snapshots_remove(struct snapshots *snapshots, const struct varve_snapshot *snapshot)
{
    struct snapshot_list *list = &snapshots->lists[snapshot->stripe];
    mutex_lock(&list->lock);
    if (snapshot->older != NULL)
        snapshot->older->newer = snapshot->newer;
    else
        oldest_set_locked(list, snapshot->newer);
    if (snapshot->newer != NULL)
        snapshot->newer->older = snapshot->older;
    else
        list->newest = snapshot->older;
    mutex_unlock(&list->lock);
}

uint64_t snapshots_horizon(const struct snapshots *snapshots)
{
    uint64_t horizon = UINT64_MAX;
    for (size_t i = 0; i < PROCESSOR_STRIPES; i++)
        horizon = min_u64(horizon,
                          atomic_load_explicit(&snapshots->lists[i].horizon, memory_order_relaxed));
    return horizon;
}

/* Does one step of a merge of the sorted lists: returns the snapshot with the lowest sequence among
 * `fronts`, and advances that front. Returns NULL at the end of all lists. */
static struct varve_snapshot *oldest_take(struct varve_snapshot *fronts[PROCESSOR_STRIPES])
{
    struct varve_snapshot *oldest = NULL;
    for (size_t i = 0; i < PROCESSOR_STRIPES; i++)
        if (fronts[i] != NULL && (oldest == NULL || fronts[i]->sequence < oldest->sequence))
            oldest = fronts[i];
    if (oldest != NULL)
        fronts[oldest->stripe] = oldest->newer;
    return oldest;
}

struct snapshots_keep snapshots_keep(struct snapshots *snapshots, const _Atomic uint64_t *visible,
                                     uint64_t now_ms)
{
    struct snapshots_keep keep = {.time_ms = now_ms};
    struct varve_snapshot *fronts[PROCESSOR_STRIPES];

    /* Each processor has a list of snapshots, sorted by sequence and by time. */
    all_lock(snapshots);
    for (size_t i = 0; i < PROCESSOR_STRIPES; i++) {
        fronts[i] = snapshots->lists[i].oldest;
        if (fronts[i] == NULL)
            continue;
        keep.time_ms = min_u64(keep.time_ms, fronts[i]->time_ms);
        keep.newest = max_u64(keep.newest, snapshots->lists[i].newest->sequence);
    }

    struct varve_snapshot *const oldest = oldest_take(fronts);
    keep.visible = atomic_load_explicit(visible, memory_order_acquire);
    keep.sequence = oldest != NULL ? oldest->sequence : keep.visible;

    /* Merge the lists to collect the lowest sequences, each once. */
    for (const struct varve_snapshot *s = oldest; s != NULL && keep.count < SNAPSHOTS_KEPT_MAX;
         s = oldest_take(fronts))
        if (keep.count == 0 || s->sequence > keep.sequences[keep.count - 1])
            keep.sequences[keep.count++] = s->sequence;

    /* The caller may drop what has expired by this time, so no later snapshot gets an earlier
     * one. */
    all_raise_and_unlock(snapshots, keep.time_ms);
    return keep;
}

bool snapshots_keep_needs(const struct snapshots_keep *keep, uint64_t sequence, uint64_t newer)
{
    if (newer > keep->visible) /* a future snapshot may be older than the newer entry */
        return true;

    /* The entry is needed if the first snapshot that sees it does not see the newer one. */
    for (size_t i = 0; i < keep->count; i++)
        if (keep->sequences[i] >= sequence)
            return keep->sequences[i] < newer;
    return sequence <= keep->newest; /* a snapshot that did not fit into the array may see it */
}
