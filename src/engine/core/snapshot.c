/*
 * Sequences and times of snapshots never decrease, so a list in order of creation is sorted by
 * both. The time is read before the lock is taken, so it may be stale and is raised to `latest_ms`.
 */
#include "engine/core/snapshot.h"

#include <assert.h>

void snapshots_init(struct snapshots *snapshots)
{
    *snapshots = (struct snapshots){0};
    mutex_init(&snapshots->mu.lock);
}

void snapshots_deinit(struct snapshots *snapshots)
{
    assert(snapshots->mu.oldest == NULL);
    mutex_deinit(&snapshots->mu.lock);
}

void snapshots_add(struct snapshots *snapshots, const _Atomic uint64_t *visible, uint64_t time_ms,
                   struct varve_snapshot *snapshot)
{
    *snapshot = (struct varve_snapshot){0};
    mutex_lock(&snapshots->mu.lock);
    if (snapshots->mu.latest_ms < time_ms)
        snapshots->mu.latest_ms = time_ms;
    snapshot->time_ms = snapshots->mu.latest_ms;
    snapshot->sequence = atomic_load_explicit(visible, memory_order_acquire);
    snapshot->older = snapshots->mu.newest;
    if (snapshots->mu.newest != NULL)
        snapshots->mu.newest->newer = snapshot;
    else
        snapshots->mu.oldest = snapshot;
    snapshots->mu.newest = snapshot;
    snapshot->horizon = snapshots->mu.oldest->sequence;
    mutex_unlock(&snapshots->mu.lock);
}

void snapshots_raise_time(struct snapshots *snapshots, uint64_t time_ms)
{
    mutex_lock(&snapshots->mu.lock);
    if (snapshots->mu.latest_ms < time_ms)
        snapshots->mu.latest_ms = time_ms;
    mutex_unlock(&snapshots->mu.lock);
}

bool snapshots_remove(struct snapshots *snapshots, const _Atomic uint64_t *visible,
                      const struct varve_snapshot *snapshot)
{
    mutex_lock(&snapshots->mu.lock);
    if (snapshot->older != NULL)
        snapshot->older->newer = snapshot->newer;
    else
        snapshots->mu.oldest = snapshot->newer;
    if (snapshot->newer != NULL)
        snapshot->newer->older = snapshot->older;
    else
        snapshots->mu.newest = snapshot->older;
    const struct varve_snapshot *oldest = snapshots->mu.oldest;
    uint64_t keep =
        oldest != NULL ? oldest->sequence : atomic_load_explicit(visible, memory_order_relaxed);
    bool held = snapshot->held_back && snapshot->older == NULL && snapshot->sequence < keep;
    mutex_unlock(&snapshots->mu.lock);
    return held;
}

struct snapshots_keep snapshots_keep(struct snapshots *snapshots, const _Atomic uint64_t *visible,
                                     uint64_t now_ms)
{
    struct snapshots_keep keep = {.time_ms = now_ms};
    mutex_lock(&snapshots->mu.lock);
    struct varve_snapshot *oldest = snapshots->mu.oldest;
    if (oldest != NULL)
        oldest->held_back = true;
    keep.visible = atomic_load_explicit(visible, memory_order_acquire);
    keep.sequence = oldest != NULL ? oldest->sequence : keep.visible;
    keep.newest = oldest != NULL ? snapshots->mu.newest->sequence : 0;
    for (const struct varve_snapshot *s = oldest; s != NULL && keep.count < SNAPSHOTS_KEPT_MAX;
         s = s->newer)
        if (keep.count == 0 || s->sequence > keep.sequences[keep.count - 1])
            keep.sequences[keep.count++] = s->sequence;
    if (oldest != NULL && oldest->time_ms < now_ms)
        keep.time_ms = oldest->time_ms;
    if (snapshots->mu.latest_ms < keep.time_ms)
        snapshots->mu.latest_ms = keep.time_ms;
    mutex_unlock(&snapshots->mu.lock);
    return keep;
}

bool snapshots_keep_needs(const struct snapshots_keep *keep, uint64_t sequence, uint64_t newer)
{
    if (newer > keep->visible)
        return true;
    for (size_t i = 0; i < keep->count; i++)
        if (keep->sequences[i] >= sequence)
            return keep->sequences[i] < newer;
    return sequence <= keep->newest;
}
