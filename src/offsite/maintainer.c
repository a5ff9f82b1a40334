/*
 * The maintainer does not rely on what it remembers of the bucket. Each round begins with a
 * listing, so it also sees what a second command, a lifecycle rule or a person has done there. That
 * listing usually leaves out the changes from before the newest base, which the present state does
 * not need.
 */
#include "offsite/maintainer.h"

#include <assert.h>

#include "base/minmax.h"
#include "offsite/base_backup.h"
#include "offsite/prune.h"
#include "offsite/timeline.h"
#include "os/clock.h"
#include "os/env.h"
#include "os/utc.h"

#define HOUR_MS (UINT64_C(3600) * 1000)
#define PAUSE_MS_MIN 1000u
#define WHOLE_LISTING_MS (HOUR_MS * 24 * 7)

struct maintainer {
    struct backup_job *job;
    struct varve_client *client;
    struct bucket *bucket;
    struct window_id window; /* of this round */
    uint64_t connection;     /* the subscriber's, when this round began */

    /* What the last inspection has found. */
    struct catalog catalog;
    const struct history *history; /* NULL: it has no objects */
    struct base newest;            /* empty if there is none, or it cannot be read */
    bool is_restorable;
    struct varve_error flaw;      /* why it is not, although it has a base */
    struct changes_filter needed; /* has all changes from that base on; zeroed: not known */

    /* The schedule is by monotonic_ms, so no wall clock can stop the bases, or multiply them. */
    struct object sent;                    /* the last base that this process has sent */
    uint64_t due_ms;                       /* of the next base; 0: not known yet */
    uint64_t base_ended_ms, base_pause_ms; /* see base_pause_update */
    uint64_t whole_listing_due_ms;         /* when to list all changes again */
    bool is_pruned;                        /* nothing is left to prune since the last base */
    uint64_t failure_pause_ms;             /* see round_pause_ms */
};

/* Returns the filter that has all changes which end at `base` or after it. */
static struct changes_filter window_after(const struct history *history, const struct object *base)
{
    struct changes_filter filter = {history->id, .low = base->last, .high = UINT64_MAX};
    for (size_t i = 0; i < history->changes_count; i++)
        if (history->changes[i].last >= base->last)
            filter.low = min_u64(filter.low, history->changes[i].since);
    return filter;
}

/* Checks that the bucket can be restored: its newest base (full backup) is complete, and changes
 * lead from it without a gap to the newest revision in the bucket, and to `sent_revision`, the last
 * one uploaded. Reads that base into maintainer->newest, and schedules the next if that has not
 * been done. VARVE_CORRUPT: a new base is needed. After other failures that is not known. */
static enum varve_status newest_base_check(struct maintainer *maintainer, uint64_t sent_revision,
                                           struct varve_error *ret_error)
{
    const struct history *history = maintainer->history;
    if (history == NULL || history->base_count == 0)
        return VARVE_CORRUPT;

    /* Of several bases at the same revision, prefer the one that this process has sent last. They
     * sort by time, so one from a clock that was ahead would otherwise count as the newest. */
    const struct object *base = &history->bases[history->base_count - 1];
    const struct object *own = catalog_find(&maintainer->catalog, maintainer->sent.name);
    if (own != NULL && own->history == history->id && own->last == base->last)
        base = own;

    RETURN_UNLESS_OK(
        catalog_get_complete_base(&maintainer->catalog, base, &maintainer->newest, ret_error));

    /* If the upload of changes had to begin anew after a gap, at window.begin, an older
     * base cannot lead to the present state either. */
    const struct chain chain = chain_end(history, base);
    if (chain.revision < max_u64(history->highest, sent_revision) ||
        base->last < maintainer->window.begin)
        return bucket_fail(
            maintainer->bucket, NULL, VARVE_CORRUPT, ret_error,
            "the changes after its newest base backup have a gap, or are archived or damaged");

    /* After a start, schedule the next base by the age of this one. If it lies in the future, its
     * age is not known, and the next one is due at once. */
    const uint64_t now_ms = env_wall_ms(env_posix());
    const uint64_t age_ms = base->time_ms <= now_ms ? now_ms - base->time_ms : UINT64_MAX;
    if (maintainer->due_ms == 0)
        maintainer->due_ms = monotonic_ms() + left_of(maintainer->job->options->every_ms, age_ms);
    maintainer->needed = window_after(history, base);
    return VARVE_OK;
}

/* Checks that the bucket has no revision that the server has not reached. VARVE_CONFLICT: it has,
 * so a clone of the server has written here too. That is then recorded in the bucket, as a fork. */
static enum varve_status bucket_ahead_check(struct maintainer *maintainer,
                                            struct varve_error *ret_error)
{
    const struct history *history = maintainer->history;
    if (history->highest <= backup_job_read(maintainer->job).sent_revision)
        return VARVE_OK;

    /* The later commits may still be this server's, uploaded by a second backup command. So ask
     * the server for its revision. */
    struct server_position server = {0};
    RETURN_UNLESS_OK(server_ask(maintainer->client, &server, ret_error));
    if (server.history !=
        maintainer->window.history) /* its revision says nothing about this store */
        return VARVE_OK;
    if (history->highest <= server.revision)
        return VARVE_OK;

    /* Record the fork, or a restore would take the clone's commits for this server's. But a server
     * that was rolled back is behind the bucket too, and is no fork. So first wait until the thread
     * that uploads changes confirms the server's revision on its present connection, which it does
     * not do after a rollback. */
    backup_job_set_restorable(maintainer->job, maintainer->window, false);
    if (backup_job_wait_sent(maintainer->job, maintainer->connection, server.revision)) {
        struct object fork = {.kind = OBJECT_FORK,
                              .history = history->id,
                              .last = backup_job_read(maintainer->job).sent_revision,
                              .time_ms = env_wall_ms(env_posix())};
        object_name_write(&fork);
        RETURN_UNLESS_OK(bucket_put(maintainer->bucket, fork.name, varve_slice_str(""), ret_error));
    }
    return bucket_fail(maintainer->bucket, NULL, VARVE_CONFLICT, ret_error,
                       "is at revision %" PRIu64
                       ", ahead of the server: a clone of the server has also written here. Stop "
                       "the clone and back up to a different location",
                       history->highest);
}

/* Lists the bucket into maintainer->catalog. Leaves out the changes that the last inspection has
 * found not to be needed. But once a week it lists all, since a clone may have written there. */
static enum varve_status catalog_renew(struct maintainer *maintainer, struct varve_error *ret_error)
{
    struct changes_filter filter = maintainer->needed;
    maintainer->needed = (struct changes_filter){0}; /* until this inspection has passed too */
    if (filter.history == 0 || monotonic_ms() >= maintainer->whole_listing_due_ms) {
        filter = (struct changes_filter){0};
        maintainer->whole_listing_due_ms = monotonic_ms() + WHOLE_LISTING_MS;
    }
    return catalog_read_filtered(&maintainer->catalog, maintainer->bucket, filter, ret_error);
}

/* Lists the bucket, checks whether it can be restored, and publishes that to the other threads.
 * Also succeeds if it cannot, as long as a new base (full backup) would fix that; maintainer->flaw
 * then has the reason. */
static enum varve_status bucket_inspect(struct maintainer *maintainer,
                                        struct varve_error *ret_error)
{
    /* Read this first: what was sent before the listing begins must be in it. */
    const uint64_t sent_revision = backup_job_read(maintainer->job).sent_revision;
    struct catalog *catalog = &maintainer->catalog;
    base_deinit(&maintainer->newest);
    enum varve_status status = catalog_renew(maintainer, ret_error);
    maintainer->history = catalog_find_history(catalog, maintainer->window.timeline);

    /* Check that no clone of the server writes to the same folder. */
    if (status == VARVE_OK && maintainer->history != NULL) {
        status =
            timeline_check(catalog, maintainer->history, &maintainer->job->options->log, ret_error);
        if (status == VARVE_OK)
            status = bucket_ahead_check(maintainer, ret_error);
    }

    bool needs_base = false;
    if (status == VARVE_OK) {
        status = newest_base_check(maintainer, sent_revision, ret_error);
        needs_base = status == VARVE_CORRUPT;
        maintainer->flaw = *ret_error;
    }

    /* A bucket that cannot be listed or read cannot be restored either. */
    maintainer->is_restorable = status == VARVE_OK;
    backup_job_set_restorable(maintainer->job, maintainer->window, maintainer->is_restorable);
    return needs_base ? VARVE_OK : status;
}

/* Returns the time until the next base; 0: one is needed now. */
static uint64_t due_in_ms(const struct maintainer *maintainer)
{
    return maintainer->is_restorable ? left_of(maintainer->due_ms, monotonic_ms()) : 0;
}

/* Sets the minimum pause before the next base (full backup), after one has ended. For each base the
 * server reads its whole store. So the pause begins at a second, and grows fourfold with each base
 * that follows soon after another. A lasting fault then causes only one base an hour, or one per
 * planned interval if that is shorter. */
static void base_pause_update(struct maintainer *maintainer)
{
    const uint64_t now_ms = monotonic_ms();
    const bool is_soon_after_last = now_ms - maintainer->base_ended_ms < 2 * HOUR_MS;
    maintainer->base_pause_ms =
        max_u64(is_soon_after_last ? 4 * maintainer->base_pause_ms : 0, PAUSE_MS_MIN);
    maintainer->base_pause_ms =
        min_u64(maintainer->base_pause_ms, min_u64(maintainer->job->options->every_ms, HOUR_MS));
    maintainer->base_ended_ms = now_ms;
}

/* Makes a new base (full backup): logs why, uploads it, schedules the next one, and inspects the
 * bucket again. */
static enum varve_status base_renew(struct maintainer *maintainer, struct varve_error *ret_error)
{
    const struct log *log = &maintainer->job->options->log;
    struct base_backup_request request = {.client = maintainer->client,
                                          .catalog = &maintainer->catalog,
                                          .previous = &maintainer->newest,
                                          .window = maintainer->window,
                                          .job = maintainer->job,
                                          .connection = maintainer->connection,
                                          .log = log};
    if (maintainer->is_restorable)
        log_write(log, VARVE_LOG_INFO, "creating a base backup because one is due");
    else if (maintainer->history == NULL || maintainer->history->base_count == 0)
        log_write(log, VARVE_LOG_INFO, "creating the first base backup");
    else
        backup_job_warn(maintainer->job, "creating a base backup", &maintainer->flaw);

    struct backup_job *job = maintainer->job;
    const uint64_t begun_ms = monotonic_ms();
    atomic_store(&job->base_begun_ms, begun_ms);
    const enum varve_status status = base_backup_send(&request, ret_error);
    atomic_store(&job->base_begun_ms, 0);
    atomic_store(&job->base_failures,
                 status == VARVE_OK ? 0 : atomic_load(&job->base_failures) + 1);
    if (request.has_cost_server) /* the server has done the work, even if the upload has failed */
        base_pause_update(maintainer);
    if (status != VARVE_OK)
        return status;

    maintainer->sent = request.sent;
    maintainer->due_ms = begun_ms + job->options->every_ms;
    maintainer->is_pruned = false;
    return bucket_inspect(maintainer, ret_error);
}

/* Prunes the bucket, and inspects it again if anything was removed. A failure to prune is only
 * logged and counted, because a bucket that refuses removals is still a backup. */
static enum varve_status prune_and_inspect(struct maintainer *maintainer,
                                           struct varve_error *ret_error)
{
    assert(maintainer->is_restorable);
    struct backup_job *job = maintainer->job;
    const struct job_options *options = job->options;

    const struct retention retention = {.keep_ms = options->keep_ms, .every_ms = options->every_ms};
    struct pruned removed;
    const enum varve_status status =
        prune(&maintainer->catalog, maintainer->history, retention, &removed, ret_error);
    maintainer->is_pruned = status == VARVE_OK;
    atomic_store(&job->prune_failures,
                 status == VARVE_OK ? 0 : atomic_load(&job->prune_failures) + 1);
    if (status != VARVE_OK)
        backup_job_warn(job, "pruning has stopped", ret_error);
    if (removed.objects == 0)
        return VARVE_OK;

    char time[UTC_TEXT_BYTES];
    log_write(&options->log, VARVE_LOG_INFO,
              "pruned %zu objects, including %zu base backups; the oldest restore point is now %s",
              removed.objects, removed.bases,
              utc_format(maintainer->history->bases[removed.bases].time_ms, time));

    /* A second command may have completed a base with one of these files meanwhile. */
    return bucket_inspect(maintainer, ret_error);
}

/* True if a base is due, the pause after the last one is over, and the bucket accepts changes. A
 * base waits on the server's disk until the changes before it are sent, and meanwhile keeps old
 * tables from being deleted. */
static bool base_may_begin(struct maintainer *maintainer)
{
    return due_in_ms(maintainer) == 0 && !backup_job_read(maintainer->job).is_upload_failing &&
           monotonic_ms() >= maintainer->base_ended_ms + maintainer->base_pause_ms;
}

/* Runs one round: inspects and prunes the bucket, and sends a base if one is due or needed. */
static enum varve_status round_run(struct maintainer *maintainer, struct varve_error *ret_error)
{
    RETURN_UNLESS_OK(bucket_inspect(maintainer, ret_error));

    /* Pruning comes first, because a full bucket takes no base. Between two bases there is nothing
     * new to prune. */
    if (maintainer->is_restorable && (!maintainer->is_pruned || due_in_ms(maintainer) == 0))
        RETURN_UNLESS_OK(prune_and_inspect(maintainer, ret_error));
    if (!base_may_begin(maintainer))
        return VARVE_OK;

    RETURN_UNLESS_OK(base_renew(maintainer, ret_error));
    if (!maintainer->is_restorable)
        return VARVE_OK;
    return prune_and_inspect(maintainer, ret_error);
}

/* Returns the time until the next round of inspecting the bucket, after one that has ended with
 * `status`. Each round costs a listing, so the pause grows fourfold with each failure in a row. A
 * round also counts as failed while changes cannot be uploaded. */
static uint64_t round_pause_ms(struct maintainer *maintainer, enum varve_status status)
{
    /* After a success, wait until the next base may begin, but inspect the bucket once an hour. */
    if (status == VARVE_OK && !backup_job_read(maintainer->job).is_upload_failing) {
        const uint64_t paced_ms =
            left_of(maintainer->base_ended_ms + maintainer->base_pause_ms, monotonic_ms());
        maintainer->failure_pause_ms = 0;
        const uint64_t pause_ms = min_u64(max_u64(due_in_ms(maintainer), paced_ms), HOUR_MS);

        /* If pruning has failed once, see at once whether it keeps failing. */
        return atomic_load(&maintainer->job->prune_failures) == 1 ? PAUSE_MS_MIN : pause_ms;
    }

    /* There is no hurry if the backup is current, or if only the operator can help, as when a clone
     * of the server writes to the bucket too (VARVE_CONFLICT). */
    const bool may_wait = maintainer->is_restorable || status == VARVE_CONFLICT;
    maintainer->failure_pause_ms = min_u64(max_u64(4 * maintainer->failure_pause_ms, PAUSE_MS_MIN),
                                           may_wait ? HOUR_MS : JOB_LISTING_PAUSE_MS_MAX);

    /* Two commands that make a base at the same time both fail, so they must not retry in step. */
    uint64_t random = 0;
    (void)!env_random(env_posix(), &random, sizeof random); /* without it, there is no jitter */
    return maintainer->failure_pause_ms - random % (maintainer->failure_pause_ms / 4);
}

void maintainer_run(struct backup_job *job, struct varve_client *client, struct bucket *bucket)
{
    struct maintainer maintainer = {.job = job, .client = client, .bucket = bucket};
    uint64_t next_round_ms = 0;
    bool was_upload_failing = false;
    while (backup_job_wait(job, JOB_TICK_MS)) {
        /* Run a round at once if the thread that uploads changes has a new connection to the
         * server, or if its uploads work again after failed rounds. Either may have ended the cause
         * of the failures. */
        const struct job_state state = backup_job_read(job);
        if (state.connection != maintainer.connection ||
            (was_upload_failing && !state.is_upload_failing && maintainer.failure_pause_ms > 0))
            next_round_ms = maintainer.failure_pause_ms = 0;
        was_upload_failing = state.is_upload_failing;

        /* A base needs the changes from before it, so wait while that thread has no connection
         * (0). */
        if (state.connection == 0 || monotonic_ms() < next_round_ms)
            continue;
        if (!window_id_equals(maintainer.window,
                              state.window)) /* it may be another folder or disk */
            maintainer.needed = (struct changes_filter){0};
        backup_job_update_client(job, client);
        if (maintainer.connection == 0) /* the first round: remove what an earlier run has left */
            (void)!base_backup_clear(client, bucket, NULL);
        maintainer.window = state.window;
        maintainer.connection = state.connection;

        struct varve_error error = {0};
        const enum varve_status status = round_run(&maintainer, &error);
        if (status != VARVE_OK)
            backup_job_warn(job,
                            maintainer.is_restorable
                                ? "the base backups are not up to date; trying again"
                                : "the backup is not current",
                            &error);
        const uint64_t pause_ms = round_pause_ms(&maintainer, status);
        next_round_ms = monotonic_ms() + pause_ms;
        catalog_deinit(&maintainer.catalog);
    }
    base_deinit(&maintainer.newest);
}
