/*
 * The reserve is an ordinary file of random bytes, so that it occupies its full size on every file
 * system, also on those that compress or leave out zeros. It is not synced, because only its blocks
 * matter, not its content. After a crash it may be shorter.
 */
#include "engine/wal/reserve.h"

#include <stdlib.h>

#include "base/coding.h"
#include "base/minmax.h"
#include "engine/core/core.h"
#include "engine/wal/wal.h"

/* The reserve's size is (table bytes + memtable_bytes) / 32, within the limits below. */
#define RESERVE_STORE_FRACTION 32u
#define RESERVE_DISK_FRACTION 16u
#define RESERVE_MEMTABLE_FRACTION 2u
#define RESERVE_BYTES_MAX ((uint64_t)32 << 20)
#define RESERVE_BYTES_MIN ((uint64_t)64 << 10)

/* The reserve only grows if the free space is at least this multiple of its new size. */
#define RESERVE_GROW_FREE_FACTOR 4u

/* While the reserve is released, the memtable is flushed when its WAL reaches a quarter of the
 * reserve. The rest of the space is for the flush. */
#define RESERVE_LOG_FRACTION 4u

#define CHUNK_BYTES ((size_t)64 << 10)
#define RESTORE_RETRY_US ((uint64_t)500000)
/* If a job failed even with the reserve, jobs of its kind must wait this long to use it again. */
#define JOB_RETRY_US ((uint64_t)10000000)

void reserve_init(struct reserve *reserve, struct core *core, struct wal_spares *spares)
{
    *reserve = (struct reserve){.core = core, .spares = spares};
    mutex_init(&reserve->mu.lock);
}

void reserve_deinit(struct reserve *reserve)
{
    mutex_deinit(&reserve->mu.lock);
}

static uint64_t reserve_wanted(struct reserve *reserve, uint64_t total_bytes)
{
    const struct figures *figures = &reserve->core->figures;
    uint64_t tables_bytes = atomic_load(&figures->tables_bytes);
    uint64_t log_bytes = atomic_load(&figures->sealed_bytes) + atomic_load(&figures->full_bytes) +
                         atomic_load(&figures->active_allocated_bytes);
    uint64_t bytes =
        (tables_bytes + reserve->core->options.memtable_bytes) / RESERVE_STORE_FRACTION;
    bytes = min_u64(bytes, tables_bytes + log_bytes);
    if (bytes < RESERVE_BYTES_MIN)
        bytes = RESERVE_BYTES_MIN;
    bytes = min_u64(bytes, reserve->core->options.memtable_bytes / RESERVE_MEMTABLE_FRACTION);
    bytes = min_u64(bytes, total_bytes / RESERVE_DISK_FRACTION);
    return min_u64(bytes, RESERVE_BYTES_MAX) / 4096 * 4096;
}

/* Fills the range [from, until) of `file` with random bytes. */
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
        status = env_file_write(file, from, varve_slice_of(chunk, size));
        from += size;
    }
    free(chunk);
    return status;
}

/* Removes the reserve file. Returns true if that freed space. */
static bool reserve_remove_locked(struct reserve *reserve)
{
    bool had = atomic_load(&reserve->bytes) > 0;
    bool removed = core_remove_file(reserve->core, FILE_RESERVE, 0);
    atomic_store(&reserve->bytes, 0);
    return had && removed;
}

/* Extends the reserve to `bytes`. If that fails, the reserve keeps its old size. */
static enum varve_status reserve_write_locked(struct reserve *reserve, uint64_t bytes)
{
    char path[FILENAME_BYTES_MAX];
    struct env_file *file = NULL;
    uint64_t before = atomic_load(&reserve->bytes);
    enum varve_status status = filename_path(path, reserve->core->dir, FILE_RESERVE, 0);
    if (status == VARVE_OK)
        status = env_open(reserve->core->env, path, ENV_OPEN_WRITE | ENV_OPEN_CREATE, &file);
    if (status != VARVE_OK)
        return status;
    status = reserve_fill(file, before, bytes);
    if (status != VARVE_OK && before > 0) {
        enum varve_status truncated = env_file_truncate(file, before);
        if (truncated != VARVE_OK) /* the excess is freed when the reserve is released */
            status = truncated;
    }
    enum varve_status closed = env_file_close(file);
    if (status == VARVE_OK)
        status = closed;
    if (status == VARVE_OK)
        atomic_store(&reserve->bytes, bytes);
    else if (before == 0)
        (void)reserve_remove_locked(reserve);
    return status;
}

/* Removes the reserve so that its space can be used by `job`, or by writes if `job` is
 * RESERVE_JOBS. */
static bool reserve_release(struct reserve *reserve, enum reserve_job job)
{
    uint64_t now_us = env_mono_us(reserve->core->env);
    mutex_lock(&reserve->mu.lock);
    uint64_t bytes = atomic_load(&reserve->bytes);
    bool release = (job == RESERVE_JOBS || now_us >= reserve->mu.job_at_us[job]) &&
                   reserve_remove_locked(reserve);
    if (release) {
        atomic_store(&reserve->log_bytes, bytes / RESERVE_LOG_FRACTION);
        atomic_store(&reserve->released, true);
    }
    if (release && job != RESERVE_JOBS)
        reserve->mu.job_at_us[job] = now_us + JOB_RETRY_US;
    mutex_unlock(&reserve->mu.lock);
    return release;
}

bool reserve_free_space(struct reserve *reserve)
{
    return wal_spares_drop(reserve->spares) || reserve_release(reserve, RESERVE_JOBS);
}

bool reserve_free_space_for(struct reserve *reserve, enum reserve_job job)
{
    return wal_spares_drop(reserve->spares) || reserve_release(reserve, job);
}

void reserve_check(struct reserve *reserve)
{
    if (!reserve_restore(reserve))
        core_no_space(reserve->core, CORE_NO_SPACE_RESERVE,
                      "the disk space reserved for deletes and compactions is used up");
}

static enum varve_status reserve_restore_locked(struct reserve *reserve)
{
    uint64_t free_bytes = 0, total_bytes = 0;
    enum varve_status status =
        env_space(reserve->core->env, reserve->core->dir, &free_bytes, &total_bytes);
    if (status != VARVE_OK)
        return status;
    uint64_t bytes = reserve_wanted(reserve, total_bytes);
    if (free_bytes < bytes)
        return VARVE_NO_SPACE;
    status = reserve_write_locked(reserve, bytes);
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
    bool missing = atomic_load(&reserve->released);
    if (missing && env_mono_us(reserve->core->env) >= reserve->mu.retry_at_us) {
        enum varve_status status = reserve_restore_locked(reserve);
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

void reserve_adapt(struct reserve *reserve)
{
    (void)reserve_restore(reserve);
    mutex_lock(&reserve->mu.lock);
    reserve->mu.job_at_us[RESERVE_FOR_FLUSH] = reserve->mu.job_at_us[RESERVE_FOR_COMPACTION] = 0;
    mutex_unlock(&reserve->mu.lock);
    reserve_grow(reserve);
}

void reserve_grow(struct reserve *reserve)
{
    uint64_t free_bytes = 0, total_bytes = 0;
    if (env_space(reserve->core->env, reserve->core->dir, &free_bytes, &total_bytes) != VARVE_OK)
        return;
    uint64_t wanted = reserve_wanted(reserve, total_bytes);
    if (wanted == 0 || wanted < 2 * atomic_load(&reserve->bytes) ||
        free_bytes < RESERVE_GROW_FREE_FACTOR * wanted)
        return;
    mutex_lock(&reserve->mu.lock);
    if (!atomic_load(&reserve->released)) {
        enum varve_status status = reserve_write_locked(reserve, wanted);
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
    uint64_t free_bytes = 0, total_bytes = 0;
    if (core_state(reserve->core) == VARVE_STATE_READ_ONLY)
        return; /* recovery opened the store read-only because its WAL is damaged */
    enum varve_status status = filename_path(path, reserve->core->dir, FILE_RESERVE, 0);
    if (status == VARVE_OK)
        status = env_info(reserve->core->env, path, &info);
    /* Count only allocated bytes: in a copied store, the reserve file may be sparse. */
    if (status == VARVE_OK)
        atomic_store(&reserve->bytes, min_u64(info.size_bytes, info.allocated_bytes));
    if (env_space(reserve->core->env, reserve->core->dir, &free_bytes, &total_bytes) != VARVE_OK)
        return;
    /* A new store needs the reserve before its first write, because the WAL alone can fill the
     * disk. The reserve may also be missing after a crash. Until it can be created, deletes use the
     * remaining free space. */
    uint64_t wanted = reserve_wanted(reserve, total_bytes);
    if (atomic_load(&reserve->bytes) == 0 && wanted > 0) {
        atomic_store(&reserve->log_bytes, min_u64(wanted, free_bytes) / RESERVE_LOG_FRACTION);
        atomic_store(&reserve->released, true);
    }
    reserve_check(reserve);
}
