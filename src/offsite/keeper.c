/*
 * The keeper remembers nothing about the bucket. Each round begins with a listing, so it also sees
 * what a second command, a lifecycle rule or a person has done there.
 */
#include "offsite/keeper.h"

#include "base/minmax.h"
#include "offsite/base.h"
#include "offsite/prune.h"
#include "os/env.h"

#define HOUR_MS (UINT64_C(3600) * 1000)
#define BASE_PAUSE_MS_MIN 1000u

struct keeper {
    struct job *job;
    struct varve_client *client;
    struct bucket *bucket;
    struct span_id span; /* of this round */

    /* What the last inspection has found. */
    struct catalog catalog;
    const struct history *history; /* NULL: it has no objects */
    struct base newest;            /* empty if there is none, or it cannot be read */
    bool is_restorable;
    struct varve_error flaw; /* why it is not, although it has a base */
    uint64_t due_in_ms;      /* until the next base; 0: one is needed now */

    uint64_t base_ended_ms, base_pause_ms; /* see base_pace; the first is of monotonic_ms */
};

/* Checks that the newest base is complete, and that changes lead from it to the end of the history.
 * VARVE_CORRUPT: that is not so. Other failures leave it open. */
static enum varve_status newest_check(struct keeper *keeper, struct varve_error *ret_error)
{
    const struct history *history = keeper->history;
    if (history == NULL || history->base_count == 0)
        return VARVE_CORRUPT;

    const struct object *base = &history->bases[history->base_count - 1];
    const enum varve_status status =
        catalog_get_complete_base(&keeper->catalog, base, &keeper->newest, ret_error);
    if (status != VARVE_OK)
        return status;

    const struct chain chain = chain_end(history, base);
    if (chain.revision < history->highest || base->last < keeper->span.begin)
        return bucket_fail(keeper->bucket, NULL, VARVE_CORRUPT, ret_error,
                           "the changes after its newest base have a gap");
    keeper->due_in_ms =
        left_of(keeper->job->options->every_ms, left_of(env_wall_ms(env_posix()), base->time_ms));
    return VARVE_OK;
}

/* Lists the bucket, and tells the job whether it can be restored. */
static enum varve_status inspect(struct keeper *keeper, struct varve_error *ret_error)
{
    base_deinit(&keeper->newest);
    keeper->due_in_ms = 0;
    enum varve_status status = catalog_read(&keeper->catalog, keeper->bucket, ret_error);
    if (status != VARVE_OK)
        return status;

    keeper->history = catalog_find_history(&keeper->catalog, keeper->span.history);
    status = newest_check(keeper, &keeper->flaw);
    if (status != VARVE_OK && status != VARVE_CORRUPT) {
        *ret_error = keeper->flaw;
        return status;
    }
    keeper->is_restorable = status == VARVE_OK;
    job_set_restorable(keeper->job, keeper->span, keeper->is_restorable);
    return VARVE_OK;
}

/* For each base, the server reads its whole store. So the first bases in a row follow each other at
 * once, but a cause that lasts gets only one an hour. */
static void base_pace(struct keeper *keeper)
{
    const uint64_t now_ms = monotonic_ms();
    const bool is_in_row = now_ms - keeper->base_ended_ms < 2 * HOUR_MS;
    keeper->base_pause_ms = max_u64(is_in_row ? 4 * keeper->base_pause_ms : 0, BASE_PAUSE_MS_MIN);
    keeper->base_pause_ms =
        min_u64(keeper->base_pause_ms, min_u64(keeper->job->options->every_ms, HOUR_MS));
    keeper->base_ended_ms = now_ms;
}

static enum varve_status base_renew(struct keeper *keeper, struct varve_error *ret_error)
{
    const struct log *log = &keeper->job->options->log;
    struct base_request request = {.client = keeper->client,
                                   .catalog = &keeper->catalog,
                                   .previous = &keeper->newest,
                                   .history = keeper->span.history,
                                   .log = log};
    if (keeper->is_restorable)
        log_write(log, VARVE_LOG_INFO, "making a base, because it is due");
    else if (keeper->history == NULL || keeper->history->base_count == 0)
        log_write(log, VARVE_LOG_INFO, "making the first base");
    else
        job_warn(keeper->job, "making a base", &keeper->flaw);

    const enum varve_status status = base_send(&request, ret_error);
    if (request.is_made)
        base_pace(keeper);
    return status == VARVE_OK ? inspect(keeper, ret_error) : status;
}

/* A bucket that refuses removals is still a backup, so that is only logged. */
static enum varve_status prune_and_inspect(struct keeper *keeper, struct varve_error *ret_error)
{
    const struct job_options *options = keeper->job->options;
    size_t removed = 0;
    if (prune(&keeper->catalog, keeper->history, options->keep_ms, &removed, ret_error) != VARVE_OK)
        job_warn(keeper->job, "pruning has stopped", ret_error);
    if (removed == 0)
        return VARVE_OK;

    /* A second command may have completed a base with one of these files meanwhile. */
    log_write(&options->log, VARVE_LOG_INFO, "pruned %zu objects", removed);
    return inspect(keeper, ret_error);
}

static enum varve_status round_run(struct keeper *keeper, struct varve_error *ret_error)
{
    enum varve_status status = inspect(keeper, ret_error);
    if (status == VARVE_OK && keeper->due_in_ms == 0 &&
        monotonic_ms() - keeper->base_ended_ms >= keeper->base_pause_ms)
        status = base_renew(keeper, ret_error);
    if (status == VARVE_OK && keeper->is_restorable)
        status = prune_and_inspect(keeper, ret_error);
    return status;
}

void keeper_run(struct job *job, struct varve_client *client, struct bucket *bucket)
{
    struct keeper keeper = {.job = job, .client = client, .bucket = bucket};
    uint64_t next_round_ms = 0, pause_ms = 0;
    while (job_wait(job, JOB_TICK_MS)) {
        /* A base is of use only if changes are sent from before it, so the follower comes first. */
        const struct span_id span = job_read(job).span;
        const bool is_known = span_id_equals(span, keeper.span);
        keeper.span = span;
        if (span.history == 0 || (is_known && monotonic_ms() < next_round_ms))
            continue;

        struct varve_error error = {0};
        const enum varve_status status = round_run(&keeper, &error);
        if (status != VARVE_OK)
            job_warn(job, "the bases are not up to date; trying again", &error);

        const bool is_done = status == VARVE_OK && keeper.due_in_ms > 0;
        pause_ms = is_done ? 0 : job_next_pause_ms(pause_ms);
        next_round_ms = monotonic_ms() + (is_done ? min_u64(keeper.due_in_ms, HOUR_MS) : pause_ms);
        catalog_deinit(&keeper.catalog);
    }
    base_deinit(&keeper.newest);
}
