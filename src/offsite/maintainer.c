/*
 * The maintainer remembers nothing about the bucket. Each round begins with a listing, so it also
 * sees what a second command, a lifecycle rule or a person has done there.
 */
#include "offsite/maintainer.h"

#include "base/minmax.h"
#include "offsite/base.h"
#include "offsite/prune.h"
#include "os/env.h"

#define HOUR_MS (UINT64_C(3600) * 1000)
#define BASE_PAUSE_MS_MIN 1000u

struct maintainer {
    struct job *job;
    struct varve_client *client;
    struct bucket *bucket;
    struct span_id span; /* of this round */
    uint64_t connection; /* the subscriber's, when this round began */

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
static enum varve_status newest_check(struct maintainer *maintainer, struct varve_error *ret_error)
{
    const struct history *history = maintainer->history;
    if (history == NULL || history->base_count == 0)
        return VARVE_CORRUPT;

    const struct object *base = &history->bases[history->base_count - 1];
    const enum varve_status status =
        catalog_get_complete_base(&maintainer->catalog, base, &maintainer->newest, ret_error);
    if (status != VARVE_OK)
        return status;

    const struct chain chain = chain_end(history, base);
    if (chain.revision < history->highest || base->last < maintainer->span.begin)
        return bucket_fail(maintainer->bucket, NULL, VARVE_CORRUPT, ret_error,
                           "the changes after its newest base have a gap");
    maintainer->due_in_ms = left_of(maintainer->job->options->every_ms,
                                    left_of(env_wall_ms(env_posix()), base->time_ms));
    return VARVE_OK;
}

/* Lists the bucket, and tells the job whether it can be restored. */
static enum varve_status inspect(struct maintainer *maintainer, struct varve_error *ret_error)
{
    base_deinit(&maintainer->newest);
    maintainer->due_in_ms = 0;
    enum varve_status status = catalog_read(&maintainer->catalog, maintainer->bucket, ret_error);
    if (status != VARVE_OK)
        return status;

    maintainer->history = catalog_find_history(&maintainer->catalog, maintainer->span.history);
    status = newest_check(maintainer, &maintainer->flaw);
    if (status != VARVE_OK && status != VARVE_CORRUPT) {
        *ret_error = maintainer->flaw;
        return status;
    }
    maintainer->is_restorable = status == VARVE_OK;
    job_set_restorable(maintainer->job, maintainer->span, maintainer->is_restorable);
    return VARVE_OK;
}

/* For each base, the server reads its whole store. So the first bases in a row follow each other at
 * once, but a cause that lasts gets only one an hour. */
static void base_pace(struct maintainer *maintainer)
{
    const uint64_t now_ms = monotonic_ms();
    const bool is_in_row = now_ms - maintainer->base_ended_ms < 2 * HOUR_MS;
    maintainer->base_pause_ms =
        max_u64(is_in_row ? 4 * maintainer->base_pause_ms : 0, BASE_PAUSE_MS_MIN);
    maintainer->base_pause_ms =
        min_u64(maintainer->base_pause_ms, min_u64(maintainer->job->options->every_ms, HOUR_MS));
    maintainer->base_ended_ms = now_ms;
}

static enum varve_status base_renew(struct maintainer *maintainer, struct varve_error *ret_error)
{
    const struct log *log = &maintainer->job->options->log;
    struct base_request request = {.client = maintainer->client,
                                   .catalog = &maintainer->catalog,
                                   .previous = &maintainer->newest,
                                   .history = maintainer->span.history,
                                   .job = maintainer->job,
                                   .connection = maintainer->connection,
                                   .log = log};
    if (maintainer->is_restorable)
        log_write(log, VARVE_LOG_INFO, "making a base, because it is due");
    else if (maintainer->history == NULL || maintainer->history->base_count == 0)
        log_write(log, VARVE_LOG_INFO, "making the first base");
    else
        job_warn(maintainer->job, "making a base", &maintainer->flaw);

    const enum varve_status status = base_send(&request, ret_error);
    if (request.is_made)
        base_pace(maintainer);
    return status == VARVE_OK ? inspect(maintainer, ret_error) : status;
}

/* A bucket that refuses removals is still a backup, so that is only logged. */
static enum varve_status prune_and_inspect(struct maintainer *maintainer,
                                           struct varve_error *ret_error)
{
    const struct job_options *options = maintainer->job->options;
    size_t removed = 0;
    if (prune(&maintainer->catalog, maintainer->history, options->keep_ms, &removed, ret_error) !=
        VARVE_OK)
        job_warn(maintainer->job, "pruning has stopped", ret_error);
    if (removed == 0)
        return VARVE_OK;

    /* A second command may have completed a base with one of these files meanwhile. */
    log_write(&options->log, VARVE_LOG_INFO, "pruned %zu objects", removed);
    return inspect(maintainer, ret_error);
}

/* A base waits on the server's disk until the changes before it are sent, and keeps old tables from
 * being deleted meanwhile. So none begins while the bucket refuses changes. */
static bool base_may_begin(struct maintainer *maintainer)
{
    return maintainer->due_in_ms == 0 && !job_read(maintainer->job).is_refused &&
           monotonic_ms() - maintainer->base_ended_ms >= maintainer->base_pause_ms;
}

static enum varve_status round_run(struct maintainer *maintainer, struct varve_error *ret_error)
{
    enum varve_status status = inspect(maintainer, ret_error);

    /* Pruning comes first, because a full bucket takes no base. */
    if (status == VARVE_OK && maintainer->is_restorable)
        status = prune_and_inspect(maintainer, ret_error);
    if (status != VARVE_OK || !base_may_begin(maintainer))
        return status;

    status = base_renew(maintainer, ret_error);
    if (status == VARVE_OK && maintainer->is_restorable)
        status = prune_and_inspect(maintainer, ret_error);
    return status;
}

void maintainer_run(struct job *job, struct varve_client *client, struct bucket *bucket)
{
    struct maintainer maintainer = {.job = job, .client = client, .bucket = bucket};
    uint64_t next_round_ms = 0, pause_ms = 0;
    while (job_wait(job, JOB_TICK_MS)) {
        /* A base is of use only if changes are sent from before it, so the subscriber comes first.
         */
        const struct job_state state = job_read(job);
        const bool is_known = state.connection == maintainer.connection;
        if (state.connection == 0 || (is_known && monotonic_ms() < next_round_ms))
            continue;
        maintainer.span = state.span;
        maintainer.connection = state.connection;

        struct varve_error error = {0};
        const enum varve_status status = round_run(&maintainer, &error);
        if (status != VARVE_OK)
            job_warn(job, "the bases are not up to date; trying again", &error);

        const bool is_done = status == VARVE_OK && maintainer.due_in_ms > 0;
        pause_ms = is_done ? 0 : job_next_pause_ms(pause_ms);
        next_round_ms =
            monotonic_ms() + (is_done ? min_u64(maintainer.due_in_ms, HOUR_MS) : pause_ms);
        catalog_deinit(&maintainer.catalog);
    }
    base_deinit(&maintainer.newest);
}
