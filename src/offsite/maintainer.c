/*
 * The maintainer trusts no memory of the bucket. Each round begins with a listing, so it also
 * sees what a second command, a lifecycle rule or a person has done there.
 */
#include "offsite/maintainer.h"

#include "base/minmax.h"
#include "offsite/base.h"
#include "offsite/lines.h"
#include "offsite/prune.h"
#include "os/env.h"

#define HOUR_MS (UINT64_C(3600) * 1000)
#define PAUSE_MS_MIN 1000u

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

    /* The schedule is by monotonic_ms, so no wall clock can stop the bases, or multiply them. */
    struct object sent;                    /* the last base that this process has sent */
    uint64_t due_ms;                       /* of the next base; 0: not known yet */
    uint64_t base_ended_ms, base_pause_ms; /* see base_pace */
    uint64_t failure_pause_ms;             /* see round_pause_ms */
};

/* Checks that the newest base is complete, and that changes lead from it to the end of the history,
 * and to `sent_revision`. VARVE_CORRUPT: that is not so. Other failures leave it open. */
static enum varve_status newest_check(struct maintainer *maintainer, uint64_t sent_revision,
                                      struct varve_error *ret_error)
{
    const struct history *history = maintainer->history;
    if (history == NULL || history->base_count == 0)
        return VARVE_CORRUPT;

    /* While nobody writes, a base from a clock that was ahead sorts behind newer ones. */
    const struct object *base = &history->bases[history->base_count - 1];
    const struct object *own = catalog_find(&maintainer->catalog, maintainer->sent.name);
    if (own != NULL && own->history == history->id && own->last == base->last)
        base = own;
    const enum varve_status status =
        catalog_get_complete_base(&maintainer->catalog, base, &maintainer->newest, ret_error);
    if (status != VARVE_OK)
        return status;

    const struct chain chain = chain_end(history, base);
    if (chain.revision < max_u64(history->highest, sent_revision) ||
        base->last < maintainer->span.begin)
        return bucket_fail(maintainer->bucket, NULL, VARVE_CORRUPT, ret_error,
                           "the changes after its newest base have a gap, or are archived");

    /* Continue the schedule of an earlier process. A base from the future has an unknown age. */
    const uint64_t now_ms = env_wall_ms(env_posix());
    const uint64_t age_ms = base->time_ms <= now_ms ? now_ms - base->time_ms : UINT64_MAX;
    if (maintainer->due_ms == 0)
        maintainer->due_ms = monotonic_ms() + left_of(maintainer->job->options->every_ms, age_ms);
    return VARVE_OK;
}

/* VARVE_CONFLICT: the listing has a revision that the server has not reached even now. */
static enum varve_status ahead_check(struct maintainer *maintainer, struct varve_error *ret_error)
{
    const struct history *history = maintainer->history;
    struct server_position server = {0};
    if (history->highest <= job_read(maintainer->job).sent_revision)
        return VARVE_OK;
    enum varve_status status = server_ask(maintainer->client, &server, ret_error);
    if (status != VARVE_OK || server.history != maintainer->span.history ||
        history->highest <= server.revision)
        return status;

    /* Tell restores, to which the other line looks like a continuation. A server that was rolled
     * back is behind too, but then the subscriber does not confirm its revision. */
    job_set_restorable(maintainer->job, maintainer->span, false);
    if (job_wait_sent(maintainer->job, maintainer->connection, server.revision)) {
        struct object fork = {.kind = OBJECT_FORK,
                              .history = history->id,
                              .last = job_read(maintainer->job).sent_revision,
                              .time_ms = env_wall_ms(env_posix())};
        object_name_write(&fork);
        status = bucket_put(maintainer->bucket, fork.name, varve_slice_str(""), ret_error);
    }
    if (status != VARVE_OK)
        return status;
    return bucket_fail(maintainer->bucket, NULL, VARVE_CONFLICT, ret_error,
                       "is at revision %" PRIu64 ", ahead of the server: a clone of it has written "
                       "here too. Stop the clone, and back up to another place",
                       history->highest);
}

/* Lists the bucket, and tells the job whether it can be restored. Succeeds also if it cannot, but a
 * base would fix that. */
static enum varve_status inspect(struct maintainer *maintainer, struct varve_error *ret_error)
{
    /* What was sent before the listing begins must be in it. */
    const uint64_t sent_revision = job_read(maintainer->job).sent_revision;
    struct catalog *catalog = &maintainer->catalog;
    base_deinit(&maintainer->newest);
    enum varve_status status = catalog_read(catalog, maintainer->bucket, ret_error);

    maintainer->history = catalog_find_history(catalog, maintainer->span.line);
    if (status == VARVE_OK && maintainer->history != NULL) {
        status =
            lines_check(catalog, maintainer->history, &maintainer->job->options->log, ret_error);
        if (status == VARVE_OK)
            status = ahead_check(maintainer, ret_error);
    }

    bool needs_base = false;
    if (status == VARVE_OK) {
        status = newest_check(maintainer, sent_revision, ret_error);
        needs_base = status == VARVE_CORRUPT;
        maintainer->flaw = *ret_error;
    }

    /* A bucket that cannot be listed or read cannot be restored either. */
    maintainer->is_restorable = status == VARVE_OK;
    job_set_restorable(maintainer->job, maintainer->span, maintainer->is_restorable);
    return needs_base ? VARVE_OK : status;
}

/* Returns the time until the next base; 0: one is needed now. */
static uint64_t due_in_ms(const struct maintainer *maintainer)
{
    return maintainer->is_restorable ? left_of(maintainer->due_ms, monotonic_ms()) : 0;
}

/* For each base, the server reads its whole store. So the first bases in a row follow each other at
 * once, but a cause that lasts gets only one an hour. */
static void base_pace(struct maintainer *maintainer)
{
    const uint64_t now_ms = monotonic_ms();
    const bool is_in_row = now_ms - maintainer->base_ended_ms < 2 * HOUR_MS;
    maintainer->base_pause_ms =
        max_u64(is_in_row ? 4 * maintainer->base_pause_ms : 0, PAUSE_MS_MIN);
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
                                   .span = maintainer->span,
                                   .job = maintainer->job,
                                   .connection = maintainer->connection,
                                   .log = log};
    if (maintainer->is_restorable)
        log_write(log, VARVE_LOG_INFO, "making a base, because it is due");
    else if (maintainer->history == NULL || maintainer->history->base_count == 0)
        log_write(log, VARVE_LOG_INFO, "making the first base");
    else
        job_warn(maintainer->job, "making a base", &maintainer->flaw);

    const uint64_t begun_ms = monotonic_ms();
    const enum varve_status status = base_send(&request, ret_error);
    if (request.is_made)
        base_pace(maintainer);
    if (status != VARVE_OK)
        return status;

    maintainer->sent = request.sent;
    maintainer->due_ms = begun_ms + maintainer->job->options->every_ms;
    return inspect(maintainer, ret_error);
}

/* A bucket that refuses removals is still a backup, so that is only logged. */
static enum varve_status prune_and_inspect(struct maintainer *maintainer,
                                           struct varve_error *ret_error)
{
    const struct job_options *options = maintainer->job->options;
    size_t removed = 0;
    if (prune(&maintainer->catalog, maintainer->history, options->keep_ms, options->every_ms,
              &removed, ret_error) != VARVE_OK)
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
    return due_in_ms(maintainer) == 0 && !job_read(maintainer->job).is_refused &&
           monotonic_ms() >= maintainer->base_ended_ms + maintainer->base_pause_ms;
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

/* Returns the time until the next round, after one that has ended with `status`. Each round costs a
 * listing, so failures in a row wait four times as long each. */
static uint64_t round_pause_ms(struct maintainer *maintainer, enum varve_status status)
{
    if (status == VARVE_OK && !job_read(maintainer->job).is_refused) {
        const uint64_t paced_ms =
            left_of(maintainer->base_ended_ms + maintainer->base_pause_ms, monotonic_ms());
        maintainer->failure_pause_ms = 0;
        return min_u64(max_u64(due_in_ms(maintainer), paced_ms), HOUR_MS);
    }

    /* There is no hurry if the backup is current, or if only the operator can help. */
    const bool may_wait = maintainer->is_restorable || status == VARVE_CONFLICT;
    maintainer->failure_pause_ms = min_u64(max_u64(4 * maintainer->failure_pause_ms, PAUSE_MS_MIN),
                                           may_wait ? HOUR_MS : JOB_LISTING_PAUSE_MS_MAX);

    /* Two commands that make a base at the same time both fail, so they must not retry in step. */
    uint64_t random = 0;
    (void)!env_random(env_posix(), &random, sizeof random); /* without it, there is no jitter */
    return maintainer->failure_pause_ms - random % (maintainer->failure_pause_ms / 4);
}

void maintainer_run(struct job *job, struct varve_client *client, struct bucket *bucket)
{
    struct maintainer maintainer = {.job = job, .client = client, .bucket = bucket};
    uint64_t next_round_ms = 0;
    bool was_refused = false;
    while (job_wait(job, JOB_TICK_MS)) {
        /* A new connection, or a bucket that takes changes again, may have ended the failures. */
        const struct job_state state = job_read(job);
        if (state.connection != maintainer.connection ||
            (was_refused && !state.is_refused && maintainer.failure_pause_ms > 0))
            next_round_ms = maintainer.failure_pause_ms = 0;
        was_refused = state.is_refused;

        /* A base needs the changes from before it, so the subscriber comes first. */
        if (state.connection == 0 || monotonic_ms() < next_round_ms)
            continue;
        maintainer.span = state.span;
        maintainer.connection = state.connection;

        struct varve_error error = {0};
        const enum varve_status status = round_run(&maintainer, &error);
        if (status != VARVE_OK)
            job_warn(job,
                     maintainer.is_restorable ? "the bases are not up to date; trying again"
                                              : "the backup is not current",
                     &error);
        const uint64_t pause_ms = round_pause_ms(&maintainer, status);
        next_round_ms = monotonic_ms() + pause_ms;
        catalog_deinit(&maintainer.catalog);
    }
    base_deinit(&maintainer.newest);
}
