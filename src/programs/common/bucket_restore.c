/* Where a bucket leaves a choice, the user makes it. */
#include "programs/common/bucket_restore.h"

#include <errno.h>
#include <stdlib.h>

#include "base/flags.h"
#include "base/minmax.h"
#include "offsite/lines.h"
#include "offsite/spans.h"
#include "offsite/storage/utc.h"
#include "os/env.h"
#include "programs/common/print_line.h"
#include "programs/common/progress.h"
#include "json/digits.h"

#define PATIENCE_MS (UINT64_C(5) * 60 * 1000) /* with each request to the bucket */

static void log_line(void *context, enum varve_log_level level, const char *text)
{
    const struct bucket_restore *job = context;
    print_line(stderr, "%s: %s", job->program, text);
}

#define SAY(job, ...) log_write(&(job)->request.log, VARVE_LOG_WARNING, __VA_ARGS__)

static void progress_show(void *context, uint64_t done_bytes, uint64_t total_bytes)
{
    struct progress *progress = context;
    progress->total = total_bytes;
    progress_set(progress, done_bytes);
}

/* Sets the request's limit. Returns false if `text` is no revision, time ago or time. */
static bool until_parse(const char *text, struct restore_request *request)
{
    int64_t revision = 0;
    if (digits_read_signed(varve_slice_str(text), &revision)) {
        request->until_revision = (uint64_t)revision;
        return revision >= 0;
    }

    char reason[FLAG_TEXT_BYTES];
    uint64_t ago_ms = 0;
    if (!flag_read(&(struct flag){"until", FLAG_DURATION}, text, &ago_ms, reason))
        return utc_parse(varve_slice_str(text), &request->until_ms);
    request->until_ms = left_of(env_wall_ms(env_posix()), ago_ms);
    return true;
}

/* Lists what the bucket has, for a user who has to name a history. */
static enum varve_status histories_offer(const struct bucket_restore *job,
                                         const struct catalog *catalog,
                                         struct varve_error *ret_error)
{
    char line[SPAN_TEXT_BYTES];
    struct spans spans = {0};
    const enum varve_status status = spans_find(catalog, &job->request.log, &spans, ret_error);
    if (job->history != NULL)
        SAY(job, "%s has no history %s", job->address, job->history);
    else
        SAY(job,
            "%s has %zu stores; choose one with --history. The newest may be an "
            "empty one that has started in place of the lost one",
            job->address, catalog->history_count);

    print_line(stderr, "%s", SPAN_HEADER);
    for (size_t i = 0; i < spans.count; i++)
        print_line(stderr, "%s", span_format(&spans.at[i], line));
    free(spans.at);
    return status == VARVE_OK ? VARVE_END : status;
}

static enum varve_status history_restore(struct bucket_restore *job, struct catalog *catalog,
                                         const struct history *history, const char *store_path,
                                         struct varve_error *ret_error)
{
    char time[UTC_TEXT_BYTES];
    struct progress progress;
    struct restore_request request = job->request;
    request.catalog = catalog;
    request.history = history;
    request.progress = progress_show;
    request.context = &progress;

    progress_begin(&progress, "bytes", false, 0);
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
    if (job->result.is_at_end && request.until_ms != RESTORE_NO_LIMIT)
        SAY(job,
            "warning: the bucket has no commit after %s; if there were any before "
            "the time that you gave, they were not sent. A running backup sends them within "
            "its --interval, so then try again",
            utc_format(job->result.time_ms, time));
    return VARVE_OK;
}

/* Restores the history or the line (HISTORY.REVISION) that the user has named, or else the only
 * one. */
static enum varve_status catalog_restore(struct bucket_restore *job, struct catalog *catalog,
                                         const char *store_path, struct varve_error *ret_error)
{
    char *rest = "";
    const struct history *history = catalog->history_count == 1 ? &catalog->histories[0] : NULL;
    if (job->history != NULL)
        history = catalog_find_history(catalog, strtoull(job->history, &rest, 16));
    int64_t end = 0;
    const bool names_line = *rest == '.' && digits_read_signed(varve_slice_str(rest + 1), &end);
    if (history == NULL || (*rest != '\0' && !names_line))
        return histories_offer(job, catalog, ret_error);

    struct buf memory = {0};
    struct history line = *history;
    enum varve_status status =
        names_line ? lines_select(catalog, history, (uint64_t)end, &memory, &line, ret_error)
                   : lines_check(catalog, history, &job->request.log, ret_error);
    if (status == VARVE_OK) {
        status = history_restore(job, catalog, &line, store_path, ret_error);
    } else if (status == VARVE_CONFLICT && !names_line) {
        SAY(job,
            "a server and its clone have both written to %s; choose one of these lines with "
            "--history",
            job->address);
        status = VARVE_END;
    }
    buf_deinit(&memory);
    return status;
}

enum varve_status bucket_restore_run(struct bucket_restore *job, const char *store_path,
                                     struct varve_error *ret_error)
{
    job->request.log = (struct log){.write = log_line, .context = job};
    job->request.until_revision = job->request.until_ms = RESTORE_NO_LIMIT;
    if (job->until != NULL && !until_parse(job->until, &job->request)) {
        SAY(job, "--until takes a revision, a time ago such as 90m, or a time with its zone, such "
                 "as 2026-03-01T14:05:30Z or 2026-03-01T15:05+01:00");
        return VARVE_END;
    }

    struct bucket bucket;
    struct catalog catalog = {0};
    const struct bucket_options place = {
        .address = job->address,
        .key_file = job->key_file,
        .retry = {PATIENCE_MS, job->request.log, job->stop_requested}};
    enum varve_status status = bucket_open(&bucket, &place, ret_error);
    if (status == VARVE_OK)
        status = catalog_read(&catalog, &bucket, ret_error);
    if (status == VARVE_OK && catalog.history_count == 0)
        status = bucket_fail(&bucket, NULL, VARVE_NOT_FOUND, ret_error, "there is no backup here");
    if (status == VARVE_OK)
        status = catalog_restore(job, &catalog, store_path, ret_error);
    catalog_deinit(&catalog);
    bucket_close(&bucket);
    return status;
}

/* The default place is /var/tmp, because /tmp is often in memory. */
enum varve_status scratch_dir_make(const char *purpose, char ret_path[FILENAME_BYTES_MAX],
                                   struct varve_error *ret_error)
{
    const char *folder = getenv("TMPDIR");
    folder = folder != NULL && folder[0] != '\0' ? folder : "/var/tmp";
    snprintf(ret_path, FILENAME_BYTES_MAX, "%s/varve-%s-XXXXXX", folder, purpose);
    if (mkdtemp(ret_path) == NULL)
        return error_set(ret_error, VARVE_IO, NULL, STATUS_NO_OFFSET,
                         "cannot create a store in %s: %s", folder, strerror(errno));
    return VARVE_OK;
}
