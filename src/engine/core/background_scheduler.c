/*
 * A job that is scheduled while it is running may have missed the triggering change, so it is
 * marked to run again. The mark is set under the lock that the job takes when it finishes, so no
 * request is lost.
 *
 * A compaction job plans one compaction and executes it. Any event that may make a compaction due
 * (a flush, a finished compaction, an API call) sets two requests: one for automatic compactions
 * and one for manual ones. Each request stays pending until a job of its own kind begins. While a
 * request is pending, some compaction slot is queued or busy, and a slot that finishes queues the
 * next job. After a failure, the next job for automatic compactions is delayed, because it would
 * fail again.
 */
#include "engine/core/background_scheduler.h"

#include <assert.h>
#include <stdlib.h>

#include "engine/core/core.h"

/* If work is found that no job is scheduled for, the jobs are started after this delay. It also
 * limits how often that is logged. */
#define STUCK_RETRY_US ((uint64_t)1000000)

void background_deinit(struct background *background)
{
    cond_deinit(&background->mu.progress);
    mutex_deinit(&background->mu.lock);
}

void background_signal_locked(struct background *background)
{
    assert(mutex_is_held(&background->mu.lock));
    background->mu.progress_count++;
    cond_broadcast(&background->mu.progress);
}

/* Submits the job to the worker pool. If it is queued or running already, marks it to run once more
 * instead. */
static void job_schedule(struct background *background, struct background_job_state *state,
                         struct thread_job *job)
{
    mutex_lock(&background->mu.lock);
    bool submit = !state->queued && !background->mu.closing;
    state->again = state->queued;
    if (submit)
        state->queued = true;
    mutex_unlock(&background->mu.lock);
    if (submit)
        thread_pool_submit(background->core->pool, job);
}

void background_schedule_flush(struct background *background)
{
    job_schedule(background, &background->mu.flush, &background->flush_job);
}

void background_schedule_log(struct background *background)
{
    job_schedule(background, &background->mu.log, &background->log_job);
}

void background_schedule_sweep(struct background *background)
{
    job_schedule(background, &background->mu.sweep, &background->sweep_job);
}

void background_schedule_sample(struct background *background)
{
    /* A running sample need not be repeated: the compaction job that follows it checks whether
     * another is due. */
    mutex_lock(&background->mu.lock);
    const bool submit = !background->mu.sample.queued && !background->mu.closing;
    background->mu.sample.queued |= submit;
    mutex_unlock(&background->mu.lock);
    if (submit)
        thread_pool_submit(background->core->pool, &background->sample_job);
}

bool background_has_manual(struct background *background)
{
    mutex_lock(&background->mu.lock);
    bool has = background->mu.manual != NULL;
    mutex_unlock(&background->mu.lock);
    return has;
}

bool background_manual_is_ready_locked(const struct background *background)
{
    const struct manual_compaction *first = background->mu.manual;
    return first != NULL && !first->is_ending &&
           atomic_load(&background->core->gauges.first_live_segment) > first->segment_id;
}

bool background_compaction_is_requested_locked(const struct background *background)
{
    bool manual = background->mu.manual_pending && background_manual_is_ready_locked(background);
    return !background->mu.closing && (background->mu.automatic_pending || manual);
}

struct compaction_slot *background_claim_slot_locked(struct background *background)
{
    assert(mutex_is_held(&background->mu.lock));
    if (!background_compaction_is_requested_locked(background))
        return NULL;

    struct compaction_slot *idle = NULL;
    for (size_t i = 0; i < background->slot_count; i++) {
        struct compaction_slot *slot = &background->mu.compactions[i];
        if (slot->state == COMPACTION_SLOT_QUEUED)
            return NULL; /* that job has not begun yet, so it will serve the request */
        if (slot->state == COMPACTION_SLOT_IDLE)
            idle = slot;
    }
    if (idle != NULL)
        idle->state = COMPACTION_SLOT_QUEUED;
    return idle;
}

struct compaction_slot *background_request_compaction_locked(struct background *background)
{
    background->mu.automatic_pending = background->mu.manual_pending = true;
    return background_claim_slot_locked(background);
}

void background_submit_slot(struct background *background, struct compaction_slot *slot)
{
    if (slot != NULL)
        thread_pool_submit(background->core->pool, &slot->job);
}

void background_schedule_compaction(struct background *background)
{
    mutex_lock(&background->mu.lock);
    struct compaction_slot *slot = background_request_compaction_locked(background);
    mutex_unlock(&background->mu.lock);
    background_submit_slot(background, slot);
}

void background_request_idle_compactions(struct background *background, uint64_t load_bytes)
{
    mutex_lock(&background->mu.lock);
    background->mu.idle_compactions = true;
    background->mu.load_bytes = load_bytes;
    struct compaction_slot *slot = background_request_compaction_locked(background);
    mutex_unlock(&background->mu.lock);
    background_submit_slot(background, slot);
}

bool background_is_compacting_locked(const struct background *background)
{
    for (size_t i = 0; i < background->slot_count; i++)
        if (background->mu.compactions[i].state != COMPACTION_SLOT_IDLE)
            return true;
    return false;
}

bool background_is_working_locked(const struct background *background)
{
    return background->mu.flush.queued || background->mu.log.queued ||
           background->mu.sweep.queued || background->mu.sample.queued ||
           background_is_compacting_locked(background);
}

/* True if memtables that wait for a flush need no further job: one is on its way, or the store is
 * closing or read-only. */
static bool flush_is_taken_care_of_locked(const struct background *background)
    REQUIRES(background->mu.lock)
{
    return background->mu.flush.queued || background->mu.retry_at_us != 0 ||
           background->mu.closing || core_state(background->core) == VARVE_STATE_READ_ONLY;
}

/* True if a full level 0 needs no further job. A flush or a sweep is enough, because each requests
 * a compaction when it ends. */
static bool level0_is_taken_care_of_locked(const struct background *background)
    REQUIRES(background->mu.lock)
{
    return background_is_compacting_locked(background) || background->mu.sweep.queued ||
           flush_is_taken_care_of_locked(background);
}

/* Looks for work that writers may wait for, but that no job will do: a full level 0 and, with
 * `with_memtables`, a memtable that waits for its flush. That would be a bug, but one that
 * endangers no data. So this function logs it and schedules a retry, which finds the work. */
static void retry_if_stuck(struct background *background, bool with_memtables)
{
    const struct core *core = background->core;
    const char *stuck = NULL;

    mutex_lock(&background->mu.lock);
    if (with_memtables && atomic_load(&core->gauges.waiting_memtables) > 0 &&
        !flush_is_taken_care_of_locked(background))
        stuck = "a memtable is waiting to be flushed";
    else if (atomic_load(&core->gauges.level0_runs) >= core->options.level0_stop &&
             !level0_is_taken_care_of_locked(background))
        stuck = "level 0 is full";
    if (stuck != NULL)
        background_retry_later_locked(background, STUCK_RETRY_US);
    mutex_unlock(&background->mu.lock);
    if (stuck == NULL)
        return;

    log_write(&core->log, VARVE_LOG_ERROR,
              "%s, but no job is scheduled; scheduling one now. Please report this bug", stuck);
    if (getenv(BACKGROUND_ABORT_VARIABLE) != NULL) /* tests set it */
        abort();
    background->core->wake(background->core); /* the commit thread starts the retry */
}

void background_check_level0(struct background *background)
{
    retry_if_stuck(background, /* with_memtables */ false);
}

void background_check_progress(struct background *background)
{
    retry_if_stuck(background, /* with_memtables */ true);
}

void background_retry_later_locked(struct background *background, uint64_t delay_us)
{
    assert(mutex_is_held(&background->mu.lock));
    uint64_t at_us = env_mono_us(background->core->env) + delay_us;
    if (background->mu.retry_at_us == 0 || at_us < background->mu.retry_at_us)
        background->mu.retry_at_us = at_us;
}

bool background_retry_due(struct background *background)
{
    mutex_lock(&background->mu.lock);
    const bool is_pending = background->mu.retry_at_us != 0;
    if (!is_pending || env_mono_us(background->core->env) < background->mu.retry_at_us) {
        mutex_unlock(&background->mu.lock);
        return is_pending;
    }

    /* Clear the retry time and queue the jobs under one lock: a stalled writer must always find
     * either a pending retry or a queued job. */
    background->mu.retry_at_us = 0;
    const bool needs_flush = background->mu.flush_failure != VARVE_OK ||
                             atomic_load(&background->core->gauges.waiting_memtables) > 0;
    const bool submit_flush =
        needs_flush && !background->mu.flush.queued && !background->mu.closing;
    background->mu.flush.queued |= submit_flush;
    struct compaction_slot *slot = background_request_compaction_locked(background);
    mutex_unlock(&background->mu.lock);

    if (submit_flush)
        thread_pool_submit(background->core->pool, &background->flush_job);
    background_submit_slot(background, slot);
    return false;
}

bool background_wait(struct background *background, uint64_t *seen, uint64_t timeout_ms)
{
    if (background->core->stepped)
        return thread_pool_step(background->core->pool);
    mutex_lock(&background->mu.lock);
    if (background->mu.progress_count == *seen)
        (void)cond_wait_for(&background->mu.progress, &background->mu.lock, timeout_ms);
    *seen = background->mu.progress_count;
    mutex_unlock(&background->mu.lock);
    return true;
}

enum varve_status background_failure(struct background *background, bool level0)
{
    mutex_lock(&background->mu.lock);
    enum varve_status status = background->mu.flush_failure;
    if (status == VARVE_OK && level0)
        status = background->mu.compaction_failure;
    mutex_unlock(&background->mu.lock);
    return status;
}

bool background_is_compacting(struct background *background)
{
    mutex_lock(&background->mu.lock);
    bool compacting = background_is_compacting_locked(background);
    mutex_unlock(&background->mu.lock);
    return compacting;
}

bool background_is_flushing(struct background *background)
{
    mutex_lock(&background->mu.lock);
    bool queued = background->mu.flush.queued;
    mutex_unlock(&background->mu.lock);
    return queued;
}

bool background_is_sweeping(struct background *background)
{
    mutex_lock(&background->mu.lock);
    bool queued = background->mu.sweep.queued;
    mutex_unlock(&background->mu.lock);
    return queued;
}

bool background_is_working(struct background *background)
{
    mutex_lock(&background->mu.lock);
    const bool is_working = background_is_working_locked(background);
    mutex_unlock(&background->mu.lock);
    return is_working;
}

void background_signal(struct background *background)
{
    mutex_lock(&background->mu.lock);
    background_signal_locked(background);
    mutex_unlock(&background->mu.lock);
}
