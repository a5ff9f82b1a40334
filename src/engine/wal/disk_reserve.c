/*
 * The reserve is an ordinary file of random bytes, so that it occupies its full size on every file
 * system, also on those that compress or leave out zeros. It is not synced, because only its blocks
 * matter, not its content. After a crash it may be shorter.
 */
#include "engine/wal/disk_reserve.h"

#include <assert.h>
#include <stdlib.h>

#include "base/coding.h"
#include "base/minmax.h"
#include "engine/core/core.h"
#include "engine/wal/wal.h"

/* While the disk has room for a copy of the store, the reserve's size is (table bytes +
 * memtable_bytes) / 32, within the limits below. */
#define RESERVE_STORE_FRACTION 32u
#define RESERVE_DISK_FRACTION 16u
#define RESERVE_MEMTABLE_FRACTION 2u
#define RESERVE_BYTES_MAX ((uint64_t)32 << 20)
#define RESERVE_BYTES_MIN ((uint64_t)64 << 10)

/* On a nearly full disk it takes 1/16 of the usable space, but no more than four large tables. */
#define RESERVE_TABLES 4u
#define LARGE_TABLE_BYTES_MIN ((uint64_t)64 << 20)

/* The reserve grows when an eighth of it is missing. */
#define RESERVE_GROW_FRACTION 8u

/* Deletes leave half of the reserve to sweeps. */
#define RESERVE_FLOOR_FRACTION 2u

/* While the reserve is released, the memtable is flushed when its WAL reaches a quarter of the
 * reserve. The rest of the space is for the flush. */
#define RESERVE_LOG_FRACTION 4u

/* One attempt frees the kept and spare segments, and the next the reserve. Both may return once. */
#define ATTEMPTS_MAX 4u

#define CHUNK_BYTES ((size_t)64 << 10)
#define RESTORE_RETRY_US ((uint64_t)500000)

void reserve_init(struct reserve *reserve, struct core *core, struct wal_set *wal)
{
    *reserve = (struct reserve){.core = core, .wal = wal};
    mutex_init(&reserve->mu.lock);
}

void reserve_deinit(struct reserve *reserve)
{
    mutex_deinit(&reserve->mu.lock);
}

/* Returns the size that the reserve file should have now, in whole disk blocks. */
static uint64_t reserve_wanted_bytes(const struct reserve *reserve, const struct core_space *space)
{
    const struct varve_options *options = &reserve->core->options;
    const uint64_t tables_bytes = atomic_load(&reserve->core->gauges.tables_bytes);

    /* Normally it is a small fraction of the store. A tiny store, small memtables and a small disk
     * each cap it. */
    uint64_t bytes = (tables_bytes + options->memtable_bytes) / RESERVE_STORE_FRACTION;
    bytes = max_u64(min_u64(bytes, space->store_bytes), RESERVE_BYTES_MIN);
    bytes = min_u64(bytes, options->memtable_bytes / RESERVE_MEMTABLE_FRACTION);
    bytes = min_u64(bytes, space->total_bytes / RESERVE_DISK_FRACTION);
    bytes = min_u64(bytes, RESERVE_BYTES_MAX);

    /* A disk is nearly full if a compaction of the whole store no longer fits. Space is then freed
     * by rewriting one table at a time (a sweep), so the reserve must hold a few tables. */
    if (space->is_nearly_full) {
        const uint64_t table_bytes =
            max_u64(max_u64(options->memtable_bytes, options->table_bytes), LARGE_TABLE_BYTES_MIN);
        bytes = max_u64(bytes, min_u64(space->usable_bytes / RESERVE_DISK_FRACTION,
                                       RESERVE_TABLES * table_bytes));
    }
    return bytes / CORE_DISK_BLOCK_BYTES * CORE_DISK_BLOCK_BYTES;
}

/* Fills the range [from, until) of `file` with pseudo-random bytes, so that no file system can save
 * the space by compression. */
static enum varve_status reserve_fill(struct env_file *file, uint64_t from, uint64_t until)
{
    uint64_t state = from + 1;
    uint8_t *chunk = malloc(CHUNK_BYTES);
    if (chunk == NULL)
        return status_raise(VARVE_NO_MEMORY);
    enum varve_status status = VARVE_OK;
    while (status == VARVE_OK && from < until) {
        size_t size = (size_t)min_u64(until - from, CHUNK_BYTES);
        for (size_t at = 0; at < CHUNK_BYTES; at += sizeof state) { /* xorshift */
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            fixed64_encode(chunk + at, state);
        }
        status = env_file_write_paced(file, from, varve_slice_of(chunk, size));
        from += size;
    }
    free(chunk);
    return status;
}

/* Removes the reserve file. Returns true if that freed space. */
static bool reserve_remove_locked(struct reserve *reserve) REQUIRES(reserve->mu.lock)
{
    assert(mutex_is_held(&reserve->mu.lock));
    bool had = atomic_load(&reserve->bytes) > 0;
    bool removed = core_remove_file(reserve->core, FILE_RESERVE, 0);
    atomic_store(&reserve->bytes, 0);
    return had && removed;
}

/* Extends the reserve file to `bytes`, creating it if needed. After a failure it has its old size,
 * or is removed if it was new. */
static enum varve_status reserve_write_locked(struct reserve *reserve, uint64_t bytes)
    REQUIRES(reserve->mu.lock)
{
    assert(mutex_is_held(&reserve->mu.lock));
    char path[FILENAME_BYTES_MAX];
    struct env_file *file = NULL;
    const uint64_t old_bytes = atomic_load(&reserve->bytes);
    RETURN_UNLESS_OK(filename_path(path, reserve->core->dir, FILE_RESERVE, 0));
    RETURN_UNLESS_OK(env_open(reserve->core->env, path, ENV_OPEN_WRITE | ENV_OPEN_CREATE, &file));

    enum varve_status status = reserve_fill(file, old_bytes, bytes);
    if (status != VARVE_OK && old_bytes > 0) {
        enum varve_status truncated = env_file_truncate(file, old_bytes);
        if (truncated != VARVE_OK) /* the excess is freed when the reserve is released */
            status = truncated;
    }
    enum varve_status closed = env_file_close(file);
    if (status == VARVE_OK)
        status = closed;

    if (status == VARVE_OK)
        atomic_store(&reserve->bytes, bytes);
    else if (old_bytes == 0)
        (void)reserve_remove_locked(reserve);
    return status;
}

/* Divides `bytes` between deletes, their flushes and sweeps. */
static void parts_set(struct reserve *reserve, uint64_t bytes)
{
    atomic_store(&reserve->log_bytes, bytes / RESERVE_LOG_FRACTION);
    atomic_store(&reserve->floor_bytes, bytes / RESERVE_FLOOR_FRACTION);
}

/* Removes the reserve file, so that deletes and jobs can use its space. True if that freed any. */
static bool reserve_release(struct reserve *reserve)
{
    mutex_lock(&reserve->mu.lock);
    const uint64_t bytes = atomic_load(&reserve->bytes);
    const bool has_freed = reserve_remove_locked(reserve);
    if (has_freed) {
        const bool was_released = atomic_exchange(&reserve->released, true);
        if (!was_released)
            parts_set(reserve, bytes);
    }
    mutex_unlock(&reserve->mu.lock);
    return has_freed;
}

bool reserve_free_space(struct reserve *reserve)
{
    return wal_free_space(reserve->wal) || reserve_release(reserve);
}

bool reserve_free_for_retry(struct reserve *reserve, unsigned *attempts)
{
    *attempts += 1;
    return *attempts <= ATTEMPTS_MAX && reserve_free_space(reserve);
}

uint64_t reserve_available_bytes(struct reserve *reserve)
{
    return core_space(reserve->core).free_bytes + atomic_load(&reserve->bytes) +
           atomic_load(&reserve->wal->spares.bytes) +
           atomic_load(&reserve->wal->segments.kept_bytes);
}

uint64_t reserve_final_bytes(const struct reserve *reserve)
{
    struct core_space space = core_space(reserve->core);
    space.is_nearly_full = true;
    return max_u64(reserve_wanted_bytes(reserve, &space), atomic_load(&reserve->bytes));
}

bool reserve_make_room(struct reserve *reserve, uint64_t bytes)
{
    if (reserve_available_bytes(reserve) < bytes)
        return false;
    while (core_space(reserve->core).free_bytes < bytes)
        if (!reserve_free_space(reserve))
            return false;
    return true;
}

void reserve_job_begin(struct reserve *reserve)
{
    atomic_fetch_add(&reserve->jobs, 1);
}

void reserve_job_end(struct reserve *reserve)
{
    atomic_fetch_sub(&reserve->jobs, 1);
    reserve_check(reserve);
    reserve_grow(reserve, UINT64_MAX);
}

bool reserve_is_low(struct reserve *reserve)
{
    if (!atomic_load(&reserve->released))
        return false;
    const struct core_space space = core_space(reserve->core);
    const uint64_t available = reserve_available_bytes(reserve);
    /* If space has come back, a floor that was lowered rises again. */
    const uint64_t bytes = min_u64(available, reserve_wanted_bytes(reserve, &space));
    if (bytes / RESERVE_FLOOR_FRACTION > atomic_load(&reserve->floor_bytes))
        parts_set(reserve, bytes);
    return available < atomic_load(&reserve->floor_bytes);
}

bool reserve_can_spare(struct reserve *reserve, uint64_t bytes)
{
    uint64_t floor_bytes;
    if (atomic_load(&reserve->released))
        floor_bytes = atomic_load(&reserve->floor_bytes);
    else /* the floor that a release would set */
        floor_bytes = atomic_load(&reserve->bytes) / RESERVE_FLOOR_FRACTION;
    return reserve_available_bytes(reserve) >= floor_bytes + 2 * bytes;
}

void reserve_lower_floor(struct reserve *reserve)
{
    atomic_store(&reserve->floor_bytes, reserve_available_bytes(reserve) / 2);
}

void reserve_check(struct reserve *reserve)
{
    if (!reserve_restore(reserve))
        core_no_space(reserve->core, CORE_NO_SPACE_RESERVE,
                      "the disk space reserved for deletes and compactions is used up");
}

/* Writes the reserve (the file that holds disk space back for deletes and flushes) at its full size
 * again, after a full disk has released it. VARVE_NO_SPACE if that does not fit. */
static enum varve_status reserve_restore_locked(struct reserve *reserve) REQUIRES(reserve->mu.lock)
{
    const struct core_space space = core_space(reserve->core);
    const uint64_t had = atomic_load(&reserve->bytes);
    const uint64_t bytes = max_u64(reserve_wanted_bytes(reserve, &space), had);
    /* A running job may need the released space, so require twice the size then, and leave half to
     * the job. */
    const uint64_t needed = atomic_load(&reserve->jobs) > 0 ? 2 * bytes : bytes;
    if (space.free_bytes + had < needed)
        return VARVE_NO_SPACE;
    enum varve_status status = reserve_write_locked(reserve, bytes);
    /* The write can fail despite the check above, because the reported free space ignores quotas.
     * Delay the next attempt. */
    if (status == VARVE_NO_SPACE)
        reserve->mu.retry_at_us = env_mono_us(reserve->core->env) + RESTORE_RETRY_US;
    return status;
}

bool reserve_restore(struct reserve *reserve)
{
    if (!atomic_load_explicit(&reserve->released, memory_order_relaxed))
        return true;
    mutex_lock(&reserve->mu.lock);
    bool missing = atomic_load(&reserve->released); /* another thread may have restored it */
    if (missing && env_mono_us(reserve->core->env) >= reserve->mu.retry_at_us) {
        enum varve_status status = reserve_restore_locked(reserve);
        /* Only a lack of space keeps puts refused. After another failure, they continue without a
         * complete reserve. */
        missing = status == VARVE_NO_SPACE;
        atomic_store(&reserve->released, missing);
        if (!missing && status != VARVE_OK)
            log_write(&reserve->core->log, VARVE_LOG_WARNING,
                      "cannot reserve emergency disk space: %s", status_reason(status));
    }
    mutex_unlock(&reserve->mu.lock);
    if (!missing)
        core_space_back(reserve->core, CORE_NO_SPACE_RESERVE);
    return !missing;
}

/* True if more than an eighth of the `wanted` size is missing. */
static bool reserve_is_short(const struct reserve *reserve, uint64_t wanted)
{
    return atomic_load(&reserve->bytes) < wanted - wanted / RESERVE_GROW_FRACTION;
}

void reserve_grow(struct reserve *reserve, uint64_t step_bytes_max)
{
    const struct core_space space = core_space(reserve->core);
    const uint64_t wanted = reserve_wanted_bytes(reserve, &space);
    if (!reserve_is_short(reserve, wanted) || space.free_bytes < wanted)
        return;

    /* Commits call this too, and must not wait while another thread enlarges the reserve at the
     * disk's pace. A later call adds whatever is still missing. */
    if (!mutex_try_lock(&reserve->mu.lock))
        return;
    /* Check again under the lock: another thread may have enlarged or released it. */
    if (!atomic_load(&reserve->released) && reserve_is_short(reserve, wanted)) {
        const uint64_t had = atomic_load(&reserve->bytes);
        const enum varve_status status =
            reserve_write_locked(reserve, had + min_u64(wanted - had, step_bytes_max));
        if (status != VARVE_OK)
            log_write(&reserve->core->log, VARVE_LOG_WARNING,
                      "cannot reserve emergency disk space: %s", status_reason(status));
    }
    mutex_unlock(&reserve->mu.lock);
}

void reserve_open(struct reserve *reserve)
{
    char path[FILENAME_BYTES_MAX];
    struct env_file_info info = {0};
    if (core_state(reserve->core) == VARVE_STATE_READ_ONLY)
        return; /* nothing will be written, so no reserve is needed */

    enum varve_status status = filename_path(path, reserve->core->dir, FILE_RESERVE, 0);
    if (status == VARVE_OK)
        status = env_info(reserve->core->env, path, &info);
    /* Count only allocated bytes: in a copied store, the reserve file may be sparse. */
    if (status == VARVE_OK)
        atomic_store(&reserve->bytes, min_u64(info.size_bytes, info.allocated_bytes));

    /* A new store has no reserve, and after a crash it may be missing or short. If it is missing,
     * or short on a disk that is nearly full, treat it like one that a full disk has released.
     * reserve_check then writes it before the first put. Until that succeeds, deletes and
     * background jobs share the remaining free space. */
    const struct core_space space = core_space(reserve->core);
    const uint64_t wanted = reserve_wanted_bytes(reserve, &space);
    if (reserve_is_short(reserve, wanted) &&
        (space.is_nearly_full || atomic_load(&reserve->bytes) == 0)) {
        parts_set(reserve, min_u64(wanted, reserve_available_bytes(reserve)));
        atomic_store(&reserve->released, true);
    }
    reserve_check(reserve);
}
