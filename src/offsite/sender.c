/*
 * The calling thread follows the change feed. It uploads from within the feed's callback, so while
 * the bucket is down it reads nothing, and holds one object. The maintainer and the reporter have a
 * thread each.
 */
#include "offsite/sender.h"

#include <stdio.h>
#include <string.h>

#include "base/minmax.h"
#include "base/slice.h"
#include "offsite/base.h"
#include "offsite/lines.h"
#include "offsite/maintainer.h"
#include "offsite/overlap.h"
#include "offsite/until.h"
#include "os/env.h"

#define CHANGES_BYTES ((size_t)16 << 20) /* an object ends with the commit that reaches this */
#define WORKING_MS 1000u                 /* a connection that has lasted so long was no failure */
#define REPORT_MS_MAX 10000u

/* The subscriber */

/* A position that the server could not continue. */
struct refusal {
    uint64_t line, revision;
    enum varve_status status; /* of the feed: VARVE_HISTORY_GONE or VARVE_HISTORY_CHANGED */
    bool has_other_commits;   /* the overlap check has failed */
};

struct subscriber {
    struct job *job;
    struct varve_client *client;
    struct bucket bucket;
    struct server_position server; /* before the present connection */
    bool has_listed_s3;            /* for the present connection, or the attempt at one */
    uint64_t connections;          /* to the feed, so far */
    struct overlap overlap;        /* of the present connection */
    struct refusal refusal;        /* the last one */
    uint64_t idle_until_ms;        /* of the present connection; see idle_record. 0: not known */

    /* The next object. It is empty while `last` equals `since`. */
    struct object next;
    struct buf lines;
    size_t whole_bytes; /* of `lines`, up to the end of the last commit */
    uint64_t begun_ms;  /* when it stopped being empty, by monotonic_ms */
    /* The store is known to have been at next.last then; like job_state.sent_ms. */
    uint64_t current_ms;
};

/* Puts the next object, and begins the one after it. */
static enum varve_status changes_put(struct subscriber *subscriber, struct varve_error *ret_error)
{
    struct object *next = &subscriber->next;
    object_name_write(next);
    const enum varve_status status =
        catalog_put(&subscriber->bucket, next,
                    varve_slice_of(subscriber->lines.data, subscriber->whole_bytes), ret_error);
    if (status != VARVE_OK)
        return status;

    next->since = next->last;
    subscriber->whole_bytes = 0;
    buf_deinit(&subscriber->lines);
    return VARVE_OK;
}

/* Sends what has been collected, however long that takes. Fails only if the job ends first, or with
 * VARVE_CONFLICT if the bucket is on another disk. */
static enum varve_status changes_flush(struct subscriber *subscriber, struct varve_error *ret_error)
{
    if (subscriber->next.last == subscriber->next.since)
        return VARVE_OK;

    for (uint64_t pause_ms = 0;;) {
        const enum varve_status status = changes_put(subscriber, ret_error);
        if (status == VARVE_OK)
            break;
        if (status == VARVE_CONFLICT)
            return status;
        job_set_refused(subscriber->job);
        job_warn(subscriber->job, "changes are waiting; trying again", ret_error);
        pause_ms = job_next_pause_ms(pause_ms, JOB_PAUSE_MS_MAX);
        if (!job_wait(subscriber->job, pause_ms))
            return status;
    }
    job_set_sent(subscriber->job, subscriber->next.last, subscriber->current_ms);
    return VARVE_OK;
}

/* Extends the next object to the position of a whole commit, or of a heartbeat. */
static void position_take(struct subscriber *subscriber, const struct varve_client_change *change)
{
    struct object *next = &subscriber->next;
    if (next->last == next->since)
        subscriber->begun_ms = monotonic_ms();
    next->last = max_u64(next->last, change->item.revision);

    /* A heartbeat says that there is nothing newer. A commit may come from a long backlog. */
    const uint64_t now_ms = env_wall_ms(env_posix());
    subscriber->current_ms = monotonic_ms();
    if (change->kind != VARVE_CLIENT_CHANGE_PROGRESS) {
        subscriber->current_ms -= left_of(now_ms, change->time_ms);
        next->time_ms = max_u64(subscriber->whole_bytes > 0 ? next->time_ms : 0, change->time_ms);
        subscriber->whole_bytes = subscriber->lines.size;
    } else if (subscriber->whole_bytes == 0) { /* there is no commit whose time it could have */
        next->time_ms = now_ms;
    }
}

/* Notes that the bucket is current while there is nothing to send, unless its disk has gone.
 * VARVE_CONFLICT: it is on another disk. */
static enum varve_status idle_confirm(struct subscriber *subscriber, struct varve_error *ret_error)
{
    const enum varve_status status = bucket_check_disk(&subscriber->bucket, ret_error);
    if (status == VARVE_OK) {
        job_set_sent(subscriber->job, subscriber->next.last, subscriber->current_ms);
    } else if (!job_read(subscriber->job).is_refused) {
        job_set_refused(subscriber->job);
        job_warn(subscriber->job, "the backup is not current", ret_error);
    }
    return status == VARVE_CONFLICT ? status : VARVE_OK;
}

static enum varve_status change_take(void *context, const struct varve_client_change *change)
{
    struct subscriber *subscriber = context;
    const struct job_options *options = subscriber->job->options;
    struct varve_error error = {0};
    enum varve_status status = VARVE_OK;

    if (change->kind == VARVE_CLIENT_CHANGE_START) {
        job_set_connection(subscriber->job, ++subscriber->connections);
        return VARVE_OK;
    }
    /* The client must not resume by itself: the server may come back with other commits. */
    if (change->kind == VARVE_CLIENT_CHANGE_RETRY) {
        (void)server_fail(subscriber->client, VARVE_UNREACHABLE, &error);
        job_warn(subscriber->job, "the feed is interrupted; trying again", &error);
        return VARVE_END;
    }

    /* A connection begins with a commit that the bucket has already. If the server's differs, the
     * store was rolled back. */
    struct overlap *overlap = &subscriber->overlap;
    if (overlap->state == OVERLAP_COMPARING)
        overlap_compare(overlap, change);
    if (overlap->state == OVERLAP_COMPARING)
        return VARVE_OK;
    if (overlap->state == OVERLAP_DIFFERS)
        return VARVE_HISTORY_CHANGED;

    /* Buffer the change. Without that comparison, it may not continue what the bucket has. */
    if (change->kind != VARVE_CLIENT_CHANGE_PROGRESS) {
        if (overlap->state == OVERLAP_NONE) {
            subscriber->idle_until_ms = left_of(change->time_ms, 1);
            return VARVE_HISTORY_GONE;
        }

        /* End the object if the clock was set back, so that the names in the bucket show that. */
        if (subscriber->whole_bytes > 0 &&
            change->time_ms + UNTIL_SKEW_MS < subscriber->next.time_ms)
            status = changes_flush(subscriber, &error);
        if (status == VARVE_OK)
            status = buf_append_slice(&subscriber->lines, change->json);
        if (status == VARVE_OK)
            status = buf_append_byte(&subscriber->lines, '\n');
        if (status != VARVE_OK || change->more)
            return status;
    }

    /* A commit is complete. Upload the buffer when it is large or old enough. */
    position_take(subscriber, change);
    if (subscriber->next.last == subscriber->next.since)
        status = idle_confirm(subscriber, &error);
    else if (subscriber->lines.size >= CHANGES_BYTES ||
             monotonic_ms() - subscriber->begun_ms >= options->interval_ms)
        status = changes_flush(subscriber, &error);
    return status;
}

/* Whether it is certain that the server lacks commits of `line`, as after a rollback. */
static bool server_lacks_commits(const struct subscriber *subscriber, const struct history *line)
{
    /* The server was asked after the listing, and a node of a cluster catches up before it
     * responds. So neither a second command nor a lagging node explains this. */
    const struct server_position *server = &subscriber->server;
    if (server->revision < line->highest)
        return true;

    const struct refusal *refusal = &subscriber->refusal;
    if (refusal->line != line->id)
        return false;

    /* A store refuses to continue from a revision that it has skipped, or has only just reached. A
     * group of a sharded store gives the same status after a move of slots, which loses nothing. */
    return refusal->has_other_commits || server->revision <= refusal->revision ||
           (refusal->status == VARVE_HISTORY_CHANGED && server->group[0] == '\0');
}

/* Continues the changes in the bucket from their end, once the overlap check has passed. */
static enum varve_status line_continue(struct subscriber *subscriber, const struct catalog *catalog,
                                       const struct history *line, struct varve_error *ret_error)
{
    struct object *next = &subscriber->next;
    next->history = line->id;
    next->since = next->last = line->highest;
    job_set_span(subscriber->job, (struct span_id){.history = subscriber->server.history,
                                                   .line = line->id,
                                                   .disk = subscriber->bucket.disk});
    return overlap_read(catalog, line, line->highest, &subscriber->overlap, ret_error);
}

/* Begins a span in the folder `id`, at the server's present position. An object without commits
 * shows that in the bucket at once. */
static enum varve_status line_begin_span(struct subscriber *subscriber,
                                         const struct catalog *catalog, uint64_t id,
                                         struct varve_error *ret_error)
{
    struct object *next = &subscriber->next;
    next->history = id;
    next->since = next->last = subscriber->server.revision;
    next->time_ms = lines_begin_time(catalog_find_history(catalog, id), env_wall_ms(env_posix()));
    subscriber->overlap = (struct overlap){.state = OVERLAP_PASSED}; /* nothing is continued */
    RETURN_UNLESS_OK(changes_put(subscriber, ret_error));

    subscriber->refusal = (struct refusal){0};
    job_set_span(subscriber->job, (struct span_id){.history = subscriber->server.history,
                                                   .line = id,
                                                   .begin = next->last,
                                                   .disk = subscriber->bucket.disk});
    return VARVE_OK;
}

/* Begins a new line, because the server lacks commits of `old`. That one stays as it is. */
static enum varve_status line_fork(struct subscriber *subscriber, const struct catalog *catalog,
                                   const struct history *old, struct varve_error *ret_error)
{
    const uint64_t store = subscriber->server.history;
    const uint64_t id = lines_next_id(lines_find_newest(catalog, store)->id, store);
    if (id == 0)
        return bucket_fail(&subscriber->bucket, NULL, VARVE_TOO_LARGE, ret_error,
                           "has too many lines of this store; back it up to another place");
    RETURN_UNLESS_OK(line_begin_span(subscriber, catalog, id, ret_error));

    log_write(&subscriber->job->options->log, VARVE_LOG_WARNING,
              "the server lacks commits of the line " HISTORY_FORMAT ": the store was rolled back, "
              "or has lost unsynced writes. The backup continues on the new line " HISTORY_FORMAT
              ", and restores and drills need --history",
              old->id, id);
    return VARVE_OK;
}

/* Sets `*line` to the line of this store that the server most certainly continues, if there is one.
 * Of equal ones it takes `newest`. */
static enum varve_status line_match(struct subscriber *subscriber, const struct catalog *catalog,
                                    const struct history *newest, const struct history **line,
                                    struct varve_error *ret_error)
{
    enum overlap_match best = MATCH_NONE;
    for (size_t i = 0; i < catalog->history_count; i++) {
        const struct history *each = &catalog->histories[i];
        enum overlap_match match = MATCH_NONE;
        if (lines_share_store(each->id, newest->id))
            RETURN_UNLESS_OK(overlap_probe(catalog, each, subscriber->client, &subscriber->server,
                                           &match, ret_error));
        if (match > best || (match == best && match != MATCH_NONE && each == newest)) {
            best = match;
            *line = each;
        }
    }
    return VARVE_OK;
}

/* Finds the line that the server belongs to, or else the one that it has left. NULL: the bucket has
 * none of this store. */
static enum varve_status line_find(struct subscriber *subscriber, const struct catalog *catalog,
                                   const struct history **ret_line, struct varve_error *ret_error)
{
    const uint64_t store = subscriber->server.history;
    const struct history *newest = lines_find_newest(catalog, store);
    const struct history *previous = catalog_find_history(catalog, subscriber->next.history);
    const bool has_previous = previous != NULL && lines_share_store(previous->id, store);
    *ret_line = has_previous ? previous : newest;
    if (newest == NULL || !lines_has_sibling(catalog, newest) ||
        (has_previous && !server_lacks_commits(subscriber, previous)))
        return VARVE_OK;

    /* The newest line may be that of a snapshot which was only booted for a test. */
    return line_match(subscriber, catalog, newest, ret_line, ret_error);
}

/* Chooses the line to write to, and the position to follow from. */
static enum varve_status position_choose(struct subscriber *subscriber,
                                         const struct catalog *catalog,
                                         struct varve_error *ret_error)
{
    const uint64_t store = subscriber->server.history;
    const struct history *line = NULL;
    RETURN_UNLESS_OK(line_find(subscriber, catalog, &line, ret_error));
    if (line == NULL && catalog->history_count > 0)
        log_write(&subscriber->job->options->log, VARVE_LOG_WARNING,
                  "the server has another store than the bucket, with the history " HISTORY_FORMAT
                  ". Unless you have restored or replaced it, it has lost its data",
                  store);
    if (line == NULL)
        return line_begin_span(subscriber, catalog, store, ret_error);
    if (server_lacks_commits(subscriber, line))
        return line_fork(subscriber, catalog, line, ret_error);

    /* A refused position means a gap, unless a second command has sent what follows it. */
    if (subscriber->refusal.line == line->id && line->highest <= subscriber->refusal.revision)
        return line_begin_span(subscriber, catalog, line->id, ret_error);
    return line_continue(subscriber, catalog, line, ret_error);
}

static enum varve_status span_begin(struct subscriber *subscriber, bool is_first,
                                    struct varve_error *ret_error)
{
    struct catalog catalog = {0};
    subscriber->whole_bytes = subscriber->lines.size = 0;
    subscriber->idle_until_ms = 0;

    /* A listing is expensive, so make none while the server is down. */
    enum varve_status status = server_ask(subscriber->client, &subscriber->server, ret_error);
    if (status == VARVE_OK)
        status = catalog_read(&catalog, &subscriber->bucket, ret_error);
    subscriber->has_listed_s3 = status == VARVE_OK && subscriber->bucket.s3 != NULL;

    /* Another command may have marked a folder during the listing, which then knows no disk. */
    const bool was_marked = catalog_find(&catalog, subscriber->bucket.mark) != NULL &&
                            (subscriber->bucket.s3 != NULL || subscriber->bucket.disk != 0);

    /* Only at the start: a folder that loses its mark later is no longer the same folder. */
    if (status == VARVE_OK && is_first && !was_marked)
        status = bucket_mark(&subscriber->bucket, ret_error);
    if (status == VARVE_OK)
        status = bucket_check_disk(&subscriber->bucket, ret_error);

    /* Ask again, because a second command may have sent later commits before the listing. */
    if (status == VARVE_OK)
        status = server_ask(subscriber->client, &subscriber->server, ret_error);
    if (status == VARVE_OK)
        status = position_choose(subscriber, &catalog, ret_error);
    catalog_deinit(&catalog);
    return status;
}

/* Follows one connection to its end. VARVE_END: it was interrupted. */
static enum varve_status connection_follow(struct subscriber *subscriber, uint64_t revision)
{
    const enum varve_status status =
        server_follow(subscriber->client, &subscriber->server, revision, change_take, subscriber);
    job_set_connection(subscriber->job, 0);
    return status;
}

static bool is_gap(enum varve_status status)
{
    return status == VARVE_HISTORY_GONE || status == VARVE_HISTORY_CHANGED;
}

/* Subscribes to the changes after those in the bucket, and returns when the connection ends. */
static enum varve_status span_resume(struct subscriber *subscriber)
{
    struct overlap *overlap = &subscriber->overlap;
    if (overlap->state != OVERLAP_COMPARING)
        return connection_follow(subscriber, subscriber->next.since);

    /* Begin early, to check that the server has the same last commit as the bucket. */
    const enum varve_status status = connection_follow(subscriber, overlap->since);
    if (!is_gap(status) || overlap->state != OVERLAP_COMPARING)
        return status;

    /* The server no longer keeps that commit. The span can still continue while the store is idle,
     * and change_take ends it at the next commit. */
    overlap->state = OVERLAP_NONE;
    return connection_follow(subscriber, subscriber->next.since);
}

/* Records until when the store stayed at the end of the span, if its next commit has shown that.
 * Otherwise a restore could not tell a quiet time from the gap that follows it. */
static enum varve_status idle_record(struct subscriber *subscriber, struct varve_error *ret_error)
{
    if (subscriber->idle_until_ms == 0)
        return VARVE_OK;
    RETURN_UNLESS_OK(changes_flush(subscriber, ret_error));

    struct object idle = {.kind = OBJECT_IDLE,
                          .history = subscriber->next.history,
                          .last = subscriber->next.last,
                          .time_ms = subscriber->idle_until_ms};
    object_name_write(&idle);
    return bucket_put(&subscriber->bucket, idle.name, varve_slice_str(""), ret_error);
}

/* Ends the span, because the server cannot continue it. The next span begins with a new base. */
static void span_end_at_gap(struct subscriber *subscriber, enum varve_status status,
                            struct varve_error *ret_error)
{
    /* After a failure, the next connection meets the same commit, and tries again. */
    if (idle_record(subscriber, ret_error) != VARVE_OK) {
        job_warn(subscriber->job, "changes are waiting; trying again", ret_error);
        return;
    }

    /* Replace the server's message, whose advice is meant for clients that keep a copy. */
    const struct object *next = &subscriber->next;
    const bool has_other_commits = subscriber->overlap.state == OVERLAP_DIFFERS;
    (void)error_set(ret_error, status, "%s " HISTORY_FORMAT ".%" PRIu64,
                    has_other_commits ? "the store was rolled back, and has other commits up to"
                                      : "it cannot continue after",
                    next->history, next->last);
    job_warn(subscriber->job, "changes were missed, so a new base is needed", ret_error);

    subscriber->refusal = (struct refusal){next->history, next->last, status, has_other_commits};
    job_set_span(subscriber->job, (struct span_id){0});
}

/* Sends changes until the connection or the job ends. Fails only if commits stay unsent. */
static enum varve_status span_follow(struct subscriber *subscriber, struct varve_error *ret_error)
{
    log_write(&subscriber->job->options->log, VARVE_LOG_INFO,
              "sending the changes after " HISTORY_FORMAT ".%" PRIu64 " to %s",
              subscriber->next.history, subscriber->next.since, subscriber->bucket.address);

    enum varve_status status = span_resume(subscriber);
    if (is_gap(status)) {
        span_end_at_gap(subscriber, status, ret_error);
    } else if (status != VARVE_END && status != VARVE_CONFLICT) {
        (void)server_fail(subscriber->client, status, ret_error);
        job_warn(subscriber->job, "the feed has failed", ret_error);
    }

    /* Upload the buffered commits now: if the server is lost, they exist only here. */
    status = changes_flush(subscriber, ret_error);
    if (status != VARVE_CONFLICT)
        return status;

    /* The next connection continues what the other disk has, and gets these commits again. */
    job_warn(subscriber->job, "the backup is not current", ret_error);
    return VARVE_OK;
}

static enum varve_status subscriber_run(struct subscriber *subscriber,
                                        struct varve_error *ret_error)
{
    enum varve_status status = span_begin(subscriber, true, ret_error);
    if (status != VARVE_OK)
        return status;

    for (uint64_t pause_ms = 0;;) {
        const uint64_t begun_ms = monotonic_ms();
        if (status == VARVE_OK) {
            status = span_follow(subscriber, ret_error);
            if (status != VARVE_OK)
                return status;
        } else {
            job_warn(subscriber->job, "no changes are sent; trying again", ret_error);
        }

        /* Failures count as a row only while nothing works in between. */
        pause_ms = job_next_pause_ms(monotonic_ms() - begun_ms > WORKING_MS ? 0 : pause_ms,
                                     subscriber->has_listed_s3 ? JOB_LISTING_PAUSE_MS_MAX
                                                               : JOB_PAUSE_MS_MAX);
        if (!job_wait(subscriber->job, pause_ms))
            return VARVE_OK;
        status = span_begin(subscriber, false, ret_error);
    }
}

/* The reporter. It tells every node, so that each one's console knows the age. */

/* Returns whether all nodes that are up have accepted the report. */
static bool report(struct varve_client *client, const struct job_state *state,
                   struct varve_error *ret_error)
{
    bool is_accepted = true;
    for (size_t i = 0; i < client->named.count; i++) {
        char target[96];
        const char *url = nodes_url(&client->named);
        snprintf(target, sizeof target, "/offsite?history=" HISTORY_FORMAT "&age_ms=%" PRIu64,
                 state->span.history, monotonic_ms() - state->sent_ms);
        enum varve_status status = target_begin(client, target);
        if (status == VARVE_OK)
            status = request_perform_in_turn(
                client,
                &(struct request){.method = "POST", .has_body = true, .headers = {"Accept: */*"}});

        if (status == VARVE_OK && !slice_is(buf_slice(&client->response), "{\"accepted\":true}"))
            status = request_fail(client, VARVE_INVALID,
                                  "it serves another store; run a separate backup for each store");
        if (status == VARVE_INVALID) {
            is_accepted = false;
            (void)error_set_path(ret_error, status, url, "%s", client->failure.text);
        }
    }
    return is_accepted;
}

/* A thread beside the subscriber. */
struct helper {
    struct job *job;
    struct varve_client *client;
    struct bucket bucket; /* only the maintainer opens it */
    pthread_t thread;
    bool is_started;
};

static void *reporter_main(void *context)
{
    struct helper *helper = context;
    struct job *job = helper->job;
    bool was_accepted = true;
    for (uint64_t wait_ms = 0; job_wait(job, wait_ms);) {
        const struct job_state state = job_read(job);
        wait_ms = JOB_TICK_MS;
        if (!state.is_restorable || state.sent_ms == 0)
            continue;

        struct varve_error error = {0};
        const bool is_accepted = report(helper->client, &state, &error);
        if (was_accepted && !is_accepted)
            job_warn(job, "cannot report the backup's age to a node, so its alert may fire",
                     &error);
        was_accepted = is_accepted;
        wait_ms = min_u64(job->options->interval_ms, REPORT_MS_MAX);
    }
    return NULL;
}

static void *maintainer_main(void *context)
{
    struct helper *helper = context;
    maintainer_run(helper->job, helper->client, &helper->bucket);
    return NULL;
}

/* Makes a client for one thread. Each thread has its own pauses, so the client needs none. */
static enum varve_status client_make(struct varve_client *model, const struct job_options *options,
                                     struct varve_client **ret_client,
                                     struct varve_error *ret_error)
{
    if (client_copy(model, ret_client) != VARVE_OK)
        return error_no_memory(ret_error);
    (*ret_client)->stop_requested = options->stop_requested;
    (*ret_client)->retry = false;
    return VARVE_OK;
}

static enum varve_status helper_start(struct helper *helper, void *(*run)(void *context),
                                      struct varve_error *ret_error)
{
    const enum varve_status status = thread_start(&helper->thread, run, helper);
    helper->is_started = status == VARVE_OK;
    if (status != VARVE_OK)
        return error_set(ret_error, status, "%s", status_reason(status));
    return VARVE_OK;
}

static void helper_end(struct helper *helper)
{
    if (helper->is_started)
        pthread_join(helper->thread, NULL);
    varve_client_close(helper->client);
    bucket_close(&helper->bucket);
}

enum varve_status sender_run(struct varve_client *client, const struct job_options *options,
                             struct varve_error *ret_error)
{
    struct job job = {.options = options};
    struct subscriber subscriber = {.job = &job, .next.kind = OBJECT_CHANGES};
    struct helper maintainer = {.job = &job}, reporter = {.job = &job};
    mutex_init(&job.mu.lock);

    /* The subscriber's bucket ignores `stop_requested`, because the last commits are sent after
     * that. */
    struct bucket_options place = {.address = options->address, .key_file = options->key_file};
    enum varve_status status = bucket_open(&subscriber.bucket, &place, ret_error);
    place.retry.stop_requested = options->stop_requested;
    if (status == VARVE_OK)
        status = bucket_open(&maintainer.bucket, &place, ret_error);
    if (status == VARVE_OK)
        status = client_make(client, options, &subscriber.client, ret_error);
    if (status == VARVE_OK)
        status = client_make(client, options, &maintainer.client, ret_error);
    if (status == VARVE_OK)
        status = client_make(client, options, &reporter.client, ret_error);

    if (status == VARVE_OK)
        status = base_clear(maintainer.client, &maintainer.bucket, ret_error);
    if (status == VARVE_OK)
        status = bucket_create(&subscriber.bucket, ret_error);
    if (status == VARVE_OK)
        status = helper_start(&maintainer, maintainer_main, ret_error);
    if (status == VARVE_OK)
        status = helper_start(&reporter, reporter_main, ret_error);
    if (status == VARVE_OK)
        status = subscriber_run(&subscriber, ret_error);

    atomic_store(options->stop_requested, true);
    helper_end(&maintainer);
    helper_end(&reporter);
    varve_client_close(subscriber.client);
    bucket_close(&subscriber.bucket);
    buf_deinit(&subscriber.lines);
    mutex_deinit(&job.mu.lock);
    return status == VARVE_CANCELLED ? VARVE_OK : status;
}
