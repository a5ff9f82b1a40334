/* Files are removed without the lock: nobody else uses a segment that was taken from the list. */
#include "engine/wal/spares.h"

#include "engine/core/core.h"

/* Spare segments may total at most an eighth of the free disk space. */
#define SPARES_FREE_FRACTION 8u

void wal_spares_init(struct wal_spares *spares, struct core *core)
{
    *spares = (struct wal_spares){.core = core};
    mutex_init(&spares->mu.lock);
}

void wal_spares_deinit(struct wal_spares *spares)
{
    mutex_deinit(&spares->mu.lock);
}

/* If the free space is unknown, assumes that there is plenty. */
static uint64_t free_bytes(const struct core *core)
{
    uint64_t free_bytes = 0, total_bytes = 0;
    enum varve_status status = env_space(core->env, core->dir, &free_bytes, &total_bytes);
    return status == VARVE_OK ? free_bytes : UINT64_MAX;
}

bool wal_spares_keep(struct wal_spares *spares, uint64_t id, uint64_t bytes)
{
    struct core *core = spares->core;
    if (!atomic_load(&spares->wanted) || core_state(core) != VARVE_STATE_OK)
        return false;
    uint64_t most = free_bytes(core) / SPARES_FREE_FRACTION;
    mutex_lock(&spares->mu.lock);
    bool keep = spares->mu.count < core->options.wal_segments_spare &&
                atomic_load_explicit(&spares->bytes, memory_order_relaxed) + bytes <= most;
    if (keep) {
        spares->mu.ids[spares->mu.count] = id;
        spares->mu.segment_bytes[spares->mu.count++] = bytes;
        atomic_fetch_add_explicit(&spares->bytes, bytes, memory_order_relaxed);
    }
    mutex_unlock(&spares->mu.lock);
    return keep;
}

uint64_t wal_spares_take(struct wal_spares *spares)
{
    uint64_t id = 0;
    mutex_lock(&spares->mu.lock);
    if (spares->mu.count > 0) {
        id = spares->mu.ids[--spares->mu.count];
        atomic_fetch_sub_explicit(&spares->bytes, spares->mu.segment_bytes[spares->mu.count],
                                  memory_order_relaxed);
    }
    mutex_unlock(&spares->mu.lock);
    return id;
}

bool wal_spares_drop(struct wal_spares *spares)
{
    bool dropped = false;
    for (uint64_t id = 0; (id = wal_spares_take(spares)) != 0;)
        dropped |= core_remove_file(spares->core, FILE_WAL, id);
    return dropped;
}
