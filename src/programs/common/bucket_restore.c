/* Where a bucket leaves a choice, the user makes it. */
#include "programs/common/bucket_restore.h"

#include <stdlib.h>

#include "base/command_line_flags.h"
#include "base/minmax.h"
#include "base/text/decimal.h"
#include "offsite/recovery_target.h"
#include "offsite/recovery_window.h"
#include "offsite/timeline.h"
#include "os/env.h"
#include "os/utc.h"
#include "programs/common/print_line.h"
#include "programs/common/progress.h"

static void log_line(void *context, enum varve_log_level level, const char *text)
{
    const struct bucket_restore *job = context;
    progress_clear_line();
    print_line(stderr, "%s: %s", job->program, text);
}

#define SAY(job, ...) log_write(&(job)->request.log, VARVE_LOG_WARNING, __VA_ARGS__)

static void show_progress(void *context, const char *phase, uint64_t done_bytes,
                          uint64_t total_bytes)
{
    struct progress *progress = context;
    if (done_bytes == 0) { /* the base and the changes each get a line, since their speeds differ */
        progress_end(progress);
        progress_begin_bytes(progress, phase, total_bytes);
    }
    progress_set(progress, done_bytes);
}

/* Sets the point at which the restore stops. `text` is a revision, a duration before now, or a
 * time. Returns false if it is none of these. */
static bool parse_until(const char *text, struct restore_request *request)
{
    int64_t revision = 0;
    if (digits_read_signed(varve_slice_str(text), &revision)) {
        request->until_revision = (uint64_t)revision;
        return revision >= 0;
    }

    char reason[FLAG_TEXT_BYTES];
    uint64_t ago_ms = 0;
    if (flag_read(&(struct flag){"until", FLAG_DURATION}, text, &ago_ms, reason)) {
        request->until_ms = left_of(env_wall_ms(env_posix()), ago_ms);
        return true;
    }
    return utc_parse(varve_slice_str(text), &request->until_ms);
}

/* For each store that has several histories in the bucket, as after a rollback, prints where each
 * of these timelines ends. Returns whether there is such a store. */
static bool print_diverged_timelines(const struct bucket_restore *job)
{
    const struct catalog *catalog = &job->catalog;
    bool has_timelines = false;
    for (size_t i = 0; i < catalog->history_count; i++) {
        const struct history *timeline = &catalog->histories[i];
        if (!timeline_has_sibling(catalog, timeline))
            continue;

        char time[UTC_TEXT_BYTES];
        SAY(job, "the timeline " HISTORY_FORMAT " ends at %s, with revision %" PRIu64, timeline->id,
            utc_format(history_end_ms(timeline), time), timeline->highest);
        has_timelines = true;
    }
    return has_timelines;
}

/* Tells the user why no history (the id of a store) could be chosen, and lists the periods that the
 * bucket can restore. `matches` is the number of histories that may be meant. Returns VARVE_END,
 * which callers treat as wrong usage, unless the listing fails. */
static enum varve_status ask_for_history(const struct bucket_restore *job, size_t matches,
                                         struct varve_error *ret_error)
{
    if (job->history != NULL)
        SAY(job, "%s has no history %s", job->address, job->history);
    else if (matches == 0)
        SAY(job,
            "%s is not a backup of this server, whose history is " HISTORY_FORMAT
            ". If you do want the values of another store, name it with --history",
            job->address, job->store);
    else if (print_diverged_timelines(job))
        SAY(job,
            "the store was rolled back, or has lost writes; choose one of these timelines with "
            "--history. The newest may be an old snapshot of the machine");
    else
        SAY(job,
            "%s has %zu stores; choose one with --history. The newest may be an "
            "empty one that has started in place of the lost one",
            job->address, matches);

    char line[RECOVERY_WINDOW_TEXT_BYTES];
    struct recovery_windows windows = {0};
    const enum varve_status status =
        recovery_windows_find(&job->catalog, &job->request.log, &windows, ret_error);
    print_line(stderr, "%s", RECOVERY_WINDOW_HEADER);
    for (size_t i = 0; i < windows.count; i++)
        print_line(stderr, "%s", recovery_window_format(&windows.at[i], line));
    free(windows.at);
    return status == VARVE_OK ? VARVE_END : status;
}

/* Selects a whole history for the restore. If a server and its clone have both written to it, asks
 * the user to choose one of those timelines instead, and returns VARVE_END. */
static enum varve_status use_history(struct bucket_restore *job, const struct history *history,
                                     struct varve_error *ret_error)
{
    job->timeline = *history;
    const enum varve_status status =
        timeline_check(&job->catalog, history, &job->request.log, ret_error);
    if (status != VARVE_CONFLICT)
        return status;
    SAY(job,
        "a server and its clone have both written to %s; choose one of these timelines with "
        "--history",
        job->address);
    return VARVE_END;
}

/* Selects what the user has named with --history. That is a history's id in hexadecimal, or
 * ID.REVISION for the timeline within that history which ends at this revision. */
static enum varve_status choose_named_history(struct bucket_restore *job,
                                              struct varve_error *ret_error)
{
    char *rest = NULL;
    int64_t end = 0;
    const struct history *history =
        catalog_find_history(&job->catalog, strtoull(job->history, &rest, 16));
    if (history != NULL && *rest == '\0')
        return use_history(job, history, ret_error);
    if (history != NULL && *rest == '.' && digits_read_signed(varve_slice_str(rest + 1), &end))
        return timeline_select(&job->catalog, history, (uint64_t)end, &job->timeline_memory,
                               &job->timeline, ret_error);
    return ask_for_history(job, /* matches */ 0, ret_error);
}

/* Selects the history if the user has named none: the only one in the bucket, or the only one of
 * job->store if that is set. If there is not exactly one, asks the user and returns VARVE_END. */
static enum varve_status choose_only_history(struct bucket_restore *job,
                                             struct varve_error *ret_error)
{
    const struct history *match = NULL;
    size_t matches = 0;
    for (size_t i = 0; i < job->catalog.history_count; i++) {
        if (job->store == 0 || timeline_share_store(job->catalog.histories[i].id, job->store)) {
            match = &job->catalog.histories[i];
            matches++;
        }
    }
    if (matches != 1)
        return ask_for_history(job, matches, ret_error);
    return use_history(job, match, ret_error);
}

/* Whether the time lies in the future, both by this machine's clock and by all that the bucket has
 * of the history. A server's clock may have been ahead. */
static bool is_future(const struct history *history, uint64_t time_ms)
{
    uint64_t latest_ms = env_wall_ms(env_posix());
    for (size_t i = 0; i < history->base_count + history->changes_count; i++)
        latest_ms =
            max_u64(latest_ms, history->bases[i].time_ms); /* the changes follow the bases */
    return time_ms != RESTORE_NO_LIMIT && time_ms > latest_ms + RECOVERY_TARGET_SKEW_MS;
}

enum varve_status bucket_restore_open(struct bucket_restore *job, struct varve_error *ret_error)
{
    job->request.log = (struct log){.write = log_line, .context = job};
    job->request.catalog = &job->catalog;
    job->request.history = &job->timeline;
    job->request.until_revision = job->request.until_ms = RESTORE_NO_LIMIT;
    if (job->until != NULL && !parse_until(job->until, &job->request)) {
        SAY(job,
            "%s takes a revision, a time ago such as 90m, or a time with its zone, such "
            "as 2026-03-01T14:05:30Z or 2026-03-01T15:05+01:00",
            job->until_option);
        return VARVE_END;
    }

    const struct bucket_options place = {
        .address = job->address,
        .key_file = job->key_file,
        .retry = {RETRY_OUTAGE_MS, job->request.log, job->stop_requested}};
    RETURN_UNLESS_OK(bucket_open(&job->bucket, &place, ret_error));
    RETURN_UNLESS_OK(catalog_read(&job->catalog, &job->bucket, ret_error));
    if (job->catalog.history_count == 0)
        return bucket_fail(&job->bucket, NULL, VARVE_NOT_FOUND, ret_error,
                           "there is no backup here");
    if (job->history != NULL)
        RETURN_UNLESS_OK(choose_named_history(job, ret_error));
    else
        RETURN_UNLESS_OK(choose_only_history(job, ret_error));

    /* A local time with a Z would give the newest state, with the very mistake to be undone. */
    char now[UTC_TEXT_BYTES];
    if (!is_future(&job->timeline, job->request.until_ms))
        return VARVE_OK;
    SAY(job, "%s %s is in the future; it is now %s. Check the date and the time zone",
        job->until_option, job->until, utc_format(env_wall_ms(env_posix()), now));
    return VARVE_END;
}

void bucket_restore_close(struct bucket_restore *job)
{
    buf_deinit(&job->timeline_memory);
    catalog_deinit(&job->catalog);
    bucket_close(&job->bucket);
}

enum varve_status bucket_restore_run(struct bucket_restore *job, const char *store_path,
                                     struct varve_error *ret_error)
{
    struct progress progress = {0};
    struct restore_request request = job->request;
    request.progress = show_progress;
    request.context = &progress;

    const enum varve_status status =
        restore_from_bucket(&request, store_path, &job->result, ret_error);
    progress_end(&progress);
    if (status != VARVE_OK)
        return status;

    if (job->result.passed_future)
        SAY(job, "warning: a clock was ahead, and was set back before that time. The restore "
                 "includes the commits of that period; to stop before them, give a revision");
    if (job->result.is_ambiguous)
        SAY(job, "warning: a clock was set back, so that time has occurred twice. "
                 "The restore stops at the first; for the second, give a revision");
    return VARVE_OK;
}
