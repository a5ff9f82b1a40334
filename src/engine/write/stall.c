/*
 * Write stalls come and go with each flush and compaction. The log should report longer episodes,
 * not each single stall. So an episode begins when the debt exceeds a threshold, or when a writer
 * waits, and it ends after a period without any debt.
 */
#include "engine/write/stall.h"

#include "base/minmax.h"
#include "engine/core/background_scheduler.h"
#include "engine/core/core.h"

/* A stalled write checks for failures at this interval, even if nothing progresses. */
#define STALL_CHECK_MS 100u

/* An episode begins when the write slowdown reaches this percentage of its maximum. */
#define REPORTED_PERCENT 10u
/* An episode ends when nothing has stalled writes for this long. */
#define QUIET_US ((uint64_t)5000000)

void stall_init(struct stall *stall, struct core *core, struct background *background)
{
    *stall = (struct stall){.core = core, .background = background};
    mutex_init(&stall->mu.lock);
}

void stall_deinit(struct stall *stall)
{
    mutex_deinit(&stall->mu.lock);
}

/* stall_writes_failure reports a refused write for this long, or until a write succeeds. This
 * applies to refusals that neither the store's state nor a stall explains. */
#define REFUSAL_US ((uint64_t)10000000)

/* True if level 0 has so many runs that writes must wait. That limit does not apply while the disk
 * is too full for the compaction that would reduce them. Reads get slower then, but the free space
 * can be used, and sweeps remove the garbage. */
static bool level0_stops_writes(struct stall *stall)
{
    return atomic_load(&stall->core->gauges.level0_runs) >= stall->core->options.level0_stop &&
           !(stall_failure(stall, VARVE_STALL_BY_LEVEL0) == VARVE_NO_SPACE &&
             core_space(stall->core).is_nearly_full);
}

enum varve_stall_cause stall_cause_now(struct stall *stall, bool must_rotate)
{
    if (level0_stops_writes(stall))
        return VARVE_STALL_BY_LEVEL0;
    return stall_cause_of_rotation(stall, must_rotate);
}

enum varve_stall_cause stall_cause_of_rotation(struct stall *stall, bool must_rotate)
{
    bool is_at_limit = atomic_load(&stall->core->gauges.waiting_memtables) + 1 >=
                       stall->core->options.max_memtables;
    return must_rotate && is_at_limit ? VARVE_STALL_BY_MEMTABLES : VARVE_STALL_BY_NOTHING;
}

enum varve_status stall_failure(struct stall *stall, enum varve_stall_cause cause)
{
    return background_failure(stall->background, cause == VARVE_STALL_BY_LEVEL0);
}

/* Logs that writes are refused, unless the previous refusal was less than REFUSAL_US ago. Logs
 * nothing for VARVE_OK, which the caller passes if the cause was already logged elsewhere. */
static void refusal_log(struct stall *stall, enum varve_status status, uint64_t now_us)
{
    uint64_t last_us = atomic_load_explicit(&stall->refused_us, memory_order_relaxed);
    if (status != VARVE_OK && (last_us == 0 || now_us - last_us >= REFUSAL_US))
        log_write(&stall->core->log, VARVE_LOG_ERROR, "writes are rejected: %s",
                  status_reason(status));
}

void stall_account_group(struct stall *stall, enum varve_status status)
{
    if (status != VARVE_OK) {
        uint64_t now_us = env_mono_us(stall->core->env);
        enum varve_stall_cause cause = stall_cause_now(stall, atomic_load(&stall->must_rotate));
        if (core_state(stall->core) != VARVE_STATE_OK || cause != VARVE_STALL_BY_NOTHING)
            status = VARVE_OK; /* the store's state or the stall already reports this failure */
        refusal_log(stall, status, now_us);
        atomic_store_explicit(&stall->refused_us, now_us, memory_order_relaxed);
    }

    /* This runs for each group, so it stores only a change. */
    if (atomic_load_explicit(&stall->refusal, memory_order_relaxed) != (int)status)
        atomic_store_explicit(&stall->refusal, status, memory_order_release);
}

enum varve_status stall_writes_failure(struct stall *stall)
{
    enum varve_stall_cause cause = stall_cause_now(stall, atomic_load(&stall->must_rotate));
    if (core_state(stall->core) == VARVE_STATE_READ_ONLY)
        return VARVE_READ_ONLY;

    /* A stall refuses writes if the job that would end it has failed. */
    if (cause != VARVE_STALL_BY_NOTHING)
        RETURN_UNLESS_OK(stall_failure(stall, cause));

    /* Any other refusal of the last group is reported for a while. */
    const enum varve_status status = (enum varve_status)atomic_load(&stall->refusal);
    bool recent = env_mono_us(stall->core->env) < atomic_load(&stall->refused_us) + REFUSAL_US;
    return recent ? status : VARVE_OK;
}

/* Returns the milliseconds since `since_us`, or 0 if that is 0. */
static uint64_t elapsed_ms(struct stall *stall, uint64_t since_us)
{
    return since_us != 0 ? left_of(env_mono_us(stall->core->env), since_us) / 1000 : 0;
}

uint64_t stall_duration_ms(struct stall *stall)
{
    return elapsed_ms(stall, atomic_load(&stall->busy_since_us));
}

uint64_t stall_writes_wait_ms(struct stall *stall)
{
    return max_u64(stall_duration_ms(stall),
                   elapsed_ms(stall, atomic_load(&stall->queued_since_us)));
}

static const char *cause_text(enum varve_stall_cause cause)
{
    switch (cause) {
    case VARVE_STALL_BY_LEVEL0:
        return "level 0 has too many runs";
    case VARVE_STALL_BY_MEMTABLES:
        return "memtables are waiting to be flushed";
    case VARVE_STALL_BY_TIERS:
        return "the levels between 0 and the last are too large, or have too many runs";
    case VARVE_STALL_BY_MEMORY:
        return "memory is low";
    case VARVE_STALL_BY_NOTHING:
        break;
    }
    return "nothing";
}

static uint64_t stalled_us(struct counters *counters)
{
    return atomic_load_explicit(&counters->stall_us, memory_order_relaxed) +
           atomic_load_explicit(&counters->slowdown_us, memory_order_relaxed);
}

/* Logs that writes are `how` ("waiting", "slowed down"), unless this stall has been logged
 * already. */
static void stall_report(struct stall *stall, const char *how, enum varve_stall_cause cause)
{
    mutex_lock(&stall->mu.lock);
    bool first = !stall->mu.reported;
    stall->mu.quiet_us = 0; /* a quiet period, if there was one, is over */
    if (first) {
        stall->mu.reported = true;
        stall->mu.reported_us = env_mono_us(stall->core->env);
        stall->mu.stalled_us = stalled_us(&stall->core->counters);
    }
    mutex_unlock(&stall->mu.lock);
    if (first)
        log_write(&stall->core->log, VARVE_LOG_WARNING, "writes are %s: %s", how,
                  cause_text(cause));
}

/* Records that nothing stalls writes now. If that lasts, stall_check_end logs the stall's end. */
static void quiet_period_begin(struct stall *stall)
{
    mutex_lock(&stall->mu.lock);
    if (stall->mu.reported && stall->mu.quiet_us == 0)
        stall->mu.quiet_us = env_mono_us(stall->core->env);
    mutex_unlock(&stall->mu.lock);
}

static bool writers_are_waiting(struct stall *stall)
{
    return atomic_load_explicit(&stall->stop_cause, memory_order_relaxed) != VARVE_STALL_BY_NOTHING;
}

void stall_set_debt(struct stall *stall, struct compaction_debt debt)
{
    bool tiers = debt.tiers_percent > debt.level0_percent;
    unsigned percent = tiers ? debt.tiers_percent : debt.level0_percent;
    enum varve_stall_cause cause = VARVE_STALL_BY_NOTHING;
    if (tiers)
        cause = VARVE_STALL_BY_TIERS;
    else if (percent > 0)
        cause = VARVE_STALL_BY_LEVEL0;

    atomic_store(&stall->debt_cause, cause);
    atomic_store(&stall->debt_percent, percent);

    /* A small debt neither begins a logged stall nor ends one. */
    if (percent >= REPORTED_PERCENT)
        stall_report(stall, "slowed down", cause);
    else if (percent == 0 && !writers_are_waiting(stall))
        quiet_period_begin(stall);
}

bool stall_slows_writes(const struct stall *stall)
{
    /* In another state puts are refused. They must not hold up the deletes that free a full
     * disk. */
    return atomic_load_explicit(&stall->debt_percent, memory_order_relaxed) > 0 &&
           core_state(stall->core) == VARVE_STATE_OK && !atomic_load(&stall->core->interrupted);
}

static void wait_begin(struct stall *stall, enum varve_stall_cause cause)
{
    mutex_lock(&stall->mu.lock);
    stall->mu.stopped++;
    atomic_store(&stall->stop_cause, cause);
    mutex_unlock(&stall->mu.lock);
    stall_report(stall, "waiting", cause);
}

static void wait_end(struct stall *stall)
{
    mutex_lock(&stall->mu.lock);
    stall->mu.stopped--;
    if (stall->mu.stopped == 0)
        atomic_store(&stall->stop_cause, VARVE_STALL_BY_NOTHING);
    mutex_unlock(&stall->mu.lock);
    if (atomic_load(&stall->debt_percent) == 0)
        quiet_period_begin(stall);
}

/* Counts a stall once, although it may consist of many waits. */
static void stall_count_locked(struct stall *stall, struct mutex *wal_lock,
                               enum varve_stall_cause cause) REQUIRES(wal_lock)
{
    if (stall->causes == 0)
        COUNT(stall->core->counters.stalls, 1);
    if (cause == VARVE_STALL_BY_MEMORY && (stall->causes & 1u << cause) == 0)
        COUNT(stall->core->counters.memory_stalls, 1);
    stall->causes |= 1u << cause;
}

enum varve_status stall_wait_for_progress_locked(struct stall *stall, struct mutex *wal_lock,
                                                 enum varve_stall_cause cause)
{
    struct core *core = stall->core;
    RETURN_UNLESS_OK(core_check_interrupted(core));

    uint64_t began_us = env_mono_us(core->env), seen = stall->progress_seen;
    stall_count_locked(stall, wal_lock, cause);
    wait_begin(stall, cause);

    mutex_unlock(wal_lock);
    bool progress = background_wait(stall->background, &seen, STALL_CHECK_MS);
    /* The commit thread normally retries failed jobs, but it may be the thread waiting here. */
    (void)background_retry_due(stall->background);
    mutex_lock(wal_lock);

    stall->progress_seen = max_u64(stall->progress_seen, seen);
    wait_end(stall);
    COUNT(core->counters.stall_us, env_mono_us(core->env) - began_us);
    if (!progress) /* a store without threads has no job to run */
        return status_raise(VARVE_BUSY);
    return VARVE_OK;
}

enum varve_status stall_wait_locked(struct stall *stall, struct mutex *wal_lock,
                                    enum varve_stall_cause cause)
{
    enum varve_status status = stall_failure(stall, cause);
    atomic_store(&stall->must_rotate, cause == VARVE_STALL_BY_MEMTABLES);
    if (status != VARVE_OK)
        return status_raise(status == VARVE_NO_SPACE ? status : VARVE_BUSY);

    background_check_progress(stall->background);
    return stall_wait_for_progress_locked(stall, wal_lock, cause);
}

bool stall_check_end(struct stall *stall)
{
    mutex_lock(&stall->mu.lock);
    bool is_quiet = stall->mu.reported && stall->mu.quiet_us != 0;
    bool is_over = is_quiet && env_mono_us(stall->core->env) >= stall->mu.quiet_us + QUIET_US;
    uint64_t lasted_ms = (stall->mu.quiet_us - stall->mu.reported_us) / 1000;
    uint64_t waited_ms = (stalled_us(&stall->core->counters) - stall->mu.stalled_us) / 1000;
    if (is_over)
        stall->mu.reported = false;
    mutex_unlock(&stall->mu.lock);
    if (is_over)
        log_write(&stall->core->log, VARVE_LOG_WARNING,
                  "writes are no longer stalled: over a period of %" PRIu64
                  " ms, they waited %" PRIu64 " ms in total",
                  lasted_ms, waited_ms);
    return is_quiet && !is_over;
}
