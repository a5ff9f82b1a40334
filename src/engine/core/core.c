/* A store stays in state READ_ONLY until it is reopened. It leaves state NO_SPACE when all causes
 * of that state have been removed. */
#include "engine/core/core.h"

#include <stdio.h>

#include "base/minmax.h"
#include "engine/core/options.h"

#define DISK_SPACE_BYTES ((uint64_t)64 << 20) /* see core_disk_has_space */
#define PLENTY_BYTES ((uint64_t)1 << 60)      /* assumed if the free space is unknown */

/* A store is at rest once it has been quiet for this long. */
#define REST_US THRESHOLD((uint64_t)15000000, 150000)

/* A table ends at 1/64 of the usable space, which is a quarter of the reserve. With default
 * options, this shortens tables only if the usable space is below 4 GiB. */
#define TABLE_DISK_FRACTION 64u
#define TABLE_BYTES_MIN THRESHOLD((uint64_t)64 << 10, 2 << 10)

/* Outputs can be a little larger than their inputs, because each file takes whole blocks. */
#define OUTPUT_GROWTH_FRACTION 16u
/* Writes continue during a compaction, at about its speed. So a compaction leaves them as much
 * space as its input has, up to this limit. */
#define WRITES_BESIDE_BYTES_MAX ((uint64_t)1 << 30)

static void on_lock_lost(void *context)
{
    struct core *core = context;
    atomic_store(&core->is_taken_over, true);
    core_read_only(core, VARVE_LOCKED, "this process stalled and lost the store's lock");
}

enum varve_status core_init(struct core *core, const char *path,
                            const struct varve_options *options, struct env *env, bool stepped,
                            struct varve_error *ret_error)
{
    enum varve_status status =
        store_dir_open(&core->home, env, path, options->create_if_missing, ret_error);
    if (status != VARVE_OK) {
        store_dir_close(&core->home);
        return status;
    }
    core->env = core->home.env;
    core->dir = core->home.path;
    process_watch_forks();
    core->process = process_generation();
    core->options = *options;
    core->log = (struct log){.write = options->log, .context = options->log_context};
    core->stepped = stepped;

    /* The load before the open is unknown, so the store begins as one that was just busy. */
    core->gauges.last_busy_us = env_mono_us(core->env);

    store_clock_init(&core->clock, env, &core->log);
    if (options_has_detached_clock(options))
        store_clock_detach(&core->clock);
    mutex_init(&core->state_mu.lock);
    mutex_init(&core->positions.mu.lock);
    env_watch_lock(core->env, core->home.lock, on_lock_lost, core);
    return VARVE_OK;
}

void core_deinit(struct core *core)
{
    store_dir_close(&core->home); /* first, because on_lock_lost may be running */
    mutex_deinit(&core->positions.mu.lock);
    mutex_deinit(&core->state_mu.lock);
    store_clock_deinit(&core->clock);
}

void core_no_space(struct core *core, enum core_no_space_cause cause, const char *what)
{
    const char *reason = status_reason(VARVE_NO_SPACE);
    mutex_lock(&core->state_mu.lock);
    const bool is_new_cause = (core->state_mu.no_space_causes & cause) == 0;
    core->state_mu.no_space_causes |= cause;
    if (core_state(core) == VARVE_STATE_OK) { /* an earlier reason, or READ_ONLY, stays */
        atomic_store_explicit(&core->state, VARVE_STATE_NO_SPACE, memory_order_release);
        snprintf(core->state_mu.reason, sizeof core->state_mu.reason, "%s: %s", what, reason);
    }
    mutex_unlock(&core->state_mu.lock);
    if (is_new_cause) /* retries fail again and again, and must not fill the log */
        log_write(&core->log, VARVE_LOG_ERROR, "%s: %s; trying again", what, reason);
}

void core_space_back(struct core *core, enum core_no_space_cause cause)
{
    if (core_state(core) != VARVE_STATE_NO_SPACE)
        return;
    mutex_lock(&core->state_mu.lock);
    core->state_mu.no_space_causes &= ~(unsigned)cause;
    /* Check the state again under the lock: it may have changed to READ_ONLY, or to OK. */
    const bool recovers =
        core->state_mu.no_space_causes == 0 && core_state(core) == VARVE_STATE_NO_SPACE;
    if (recovers) {
        atomic_store_explicit(&core->state, VARVE_STATE_OK, memory_order_release);
        core->state_mu.reason[0] = '\0';
    }
    mutex_unlock(&core->state_mu.lock);
    if (recovers)
        log_write(&core->log, VARVE_LOG_WARNING, "there is free space again");
}

bool core_has_no_space(struct core *core, enum core_no_space_cause cause)
{
    if (core_state(core) != VARVE_STATE_NO_SPACE)
        return false;
    mutex_lock(&core->state_mu.lock);
    const bool is_cause = (core->state_mu.no_space_causes & cause) != 0;
    mutex_unlock(&core->state_mu.lock);
    return is_cause;
}

void core_read_only(struct core *core, enum varve_status cause, const char *what)
{
    mutex_lock(&core->state_mu.lock);
    bool first = core_state(core) != VARVE_STATE_READ_ONLY;
    if (first) {
        atomic_store_explicit(&core->state, VARVE_STATE_READ_ONLY, memory_order_release);
        snprintf(core->state_mu.reason, sizeof core->state_mu.reason, "%s: %s", what,
                 status_reason(cause));
    }
    mutex_unlock(&core->state_mu.lock);
    if (first)
        log_write(&core->log, VARVE_LOG_ERROR,
                  "%s: %s; the store is read-only until it is reopened", what,
                  status_reason(cause));
}

bool core_is_idle(const struct core *core)
{
    return env_mono_us(core->env) >= atomic_load(&core->gauges.last_commit_us) + CORE_IDLE_US;
}

bool core_is_quiet(const struct core *core)
{
    uint64_t written = atomic_load(&core->counters.user_write_bytes);
    uint64_t until = atomic_load(&core->gauges.trickle_until_bytes);
    return written < until || core_is_idle(core);
}

bool core_is_at_rest(const struct core *core)
{
    return core_is_quiet(core) &&
           env_mono_us(core->env) >= atomic_load(&core->gauges.last_busy_us) + REST_US;
}

uint64_t core_seeks(const struct core *core)
{
    uint64_t seeks = 0;
    for (size_t i = 0; i < PROCESSOR_STRIPES; i++)
        seeks += atomic_load_explicit(&core->counters.reads[i].seeks, memory_order_relaxed);
    return seeks;
}

uint64_t core_compaction_needs(uint64_t input_bytes)
{
    return input_bytes + input_bytes / OUTPUT_GROWTH_FRACTION +
           min_u64(input_bytes, WRITES_BESIDE_BYTES_MAX);
}

struct core_space core_space(const struct core *core)
{
    const struct gauges *gauges = &core->gauges;
    struct core_space space = {0};
    if (env_space(core->env, core->dir, &space.free_bytes, &space.total_bytes) != VARVE_OK)
        space.free_bytes = space.total_bytes = PLENTY_BYTES;
    space.store_bytes = atomic_load(&gauges->tables_bytes) + atomic_load(&gauges->sealed_bytes) +
                        atomic_load(&gauges->full_bytes) +
                        atomic_load(&gauges->active_allocated_bytes);
    space.usable_bytes = min_u64(space.free_bytes, PLENTY_BYTES) + space.store_bytes;
    space.max_table_bytes = max_u64(space.usable_bytes / TABLE_DISK_FRACTION, TABLE_BYTES_MIN);
    space.is_nearly_full = space.free_bytes < core_compaction_needs(space.store_bytes);
    return space;
}

bool core_disk_has_space(const struct core *core)
{
    uint64_t free_bytes = 0, total_bytes = 0;
    return env_space(core->env, core->dir, &free_bytes, &total_bytes) == VARVE_OK &&
           free_bytes >= DISK_SPACE_BYTES;
}

bool core_remove_file(struct core *core, enum file_kind kind, uint64_t id)
{
    char path[FILENAME_BYTES_MAX];
    enum varve_status status = filename_path(path, core->dir, kind, id);
    if (status == VARVE_OK)
        status = env_remove(core->env, path);
    if (status != VARVE_OK && status != VARVE_NOT_FOUND)
        log_write(&core->log, VARVE_LOG_WARNING, "cannot remove %s: %s", path,
                  status_reason(status));
    return status == VARVE_OK;
}

enum varve_status core_check_interrupted(struct core *core)
{
    if (atomic_load_explicit(&core->interrupted, memory_order_relaxed))
        return VARVE_CANCELLED;
    return VARVE_OK;
}

void core_replica_start(struct core *core, const struct varve_position *position)
{
    replica_clock_start(&core->clock, position->time_ms, position->clock_offset_ms);
    core_position_applied(core, position);
    core_position_synced(core, position);
    atomic_store_explicit(&core->positions.is_replica, true, memory_order_release);
}

struct varve_position core_position(struct core *core)
{
    if (!core_is_replica(core))
        return (struct varve_position){0};
    mutex_lock(&core->positions.mu.lock);
    struct varve_position position = core->positions.mu.applied;
    mutex_unlock(&core->positions.mu.lock);
    position.clock_offset_ms = store_clock_offset_ms(&core->clock);
    return position;
}

void core_position_applied(struct core *core, const struct varve_position *position)
{
    mutex_lock(&core->positions.mu.lock);
    core->positions.mu.applied = *position;
    atomic_store(&core->positions.applied_ms, position->time_ms);
    mutex_unlock(&core->positions.mu.lock);
}

void core_position_synced(struct core *core, const struct varve_position *position)
{
    mutex_lock(&core->positions.mu.lock);
    if (position->version >= core->positions.mu.synced.version) {
        core->positions.mu.synced = *position;
        atomic_store(&core->positions.synced_ms, position->time_ms);
    }
    mutex_unlock(&core->positions.mu.lock);
}

uint64_t core_durable_time_ms(struct core *core)
{
    if (core_is_replica(core))
        return atomic_load(&core->positions.synced_ms);
    return core_store_time_ms(core);
}

uint64_t core_store_time_ms(struct core *core)
{
    bool stepped = false;
    if (core_is_replica(core))
        return atomic_load(&core->positions.applied_ms);
    uint64_t time_ms = store_clock_ms(&core->clock, &stepped);
    if (stepped)
        core->wake(core); /* housekeeping saves the clock jump in the manifest */
    return time_ms;
}

uint64_t core_read_time_ms(struct core *core)
{
    const uint64_t now_ms = core_store_time_ms(core);
    return core_is_replica(core) ? now_ms : store_clock_read_time(&core->clock, now_ms);
}

uint64_t core_drop_time_ms(struct core *core)
{
    return core_is_replica(core) ? core_durable_time_ms(core) : core_read_time_ms(core);
}

enum varve_status core_expiry_seen(struct core *core, uint64_t expires_ms, bool may_wait)
{
    /* Nothing needs saving if the time in the manifest has passed the expiry. A full or failed disk
     * cannot save the time, and a replica takes its time from the replicated log. */
    const uint64_t saved_ms =
        atomic_load_explicit(&core->gauges.saved_time_ms, memory_order_relaxed);
    if (expires_ms <= saved_ms || core_state(core) != VARVE_STATE_OK || core_is_replica(core))
        return VARVE_OK;

    /* Recovery resumes at least STORE_CLOCK_LEASE_MS after the saved time if the wall clock is in
     * doubt. So the saved time is a lease that also covers expiries up to that much later. For a
     * later expiry, the read has to save the time itself. */
    if (expires_ms > saved_ms + STORE_CLOCK_LEASE_MS) {
        if (!may_wait)
            return VARVE_WOULD_BLOCK;
        core->save_time(core);
        return VARVE_OK;
    }

    /* Once half of the lease is over, request a renewal in the background, so that no read has to
     * wait. Only the first request wakes the commit thread. */
    if (core_store_time_ms(core) >= saved_ms + STORE_CLOCK_LEASE_MS / 2) {
        const bool was_requested =
            atomic_exchange_explicit(&core->clock.unsaved, true, memory_order_relaxed);
        if (!was_requested)
            core->wake(core);
    }
    return VARVE_OK;
}

int64_t core_clock_offset_ms(struct core *core)
{
    (void)core_store_time_ms(core); /* notices a jump of the clock */
    return store_clock_offset_ms(&core->clock);
}
