/*
 * varve-tool restore: creates a store from a backup or a bucket. varve-tool drill: tests whether
 * that works.
 */
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include <varve/iterator.h>

#include "engine/core/store_dir.h"
#include "offsite/restore.h"
#include "offsite/spans.h"
#include "offsite/utc.h"
#include "programs/common/print_line.h"
#include "programs/common/progress.h"
#include "programs/tool/tool.h"
#include "json/digits.h"

enum { UNTIL, HISTORY, ABOVE, KEY_FILE }; /* `cluster init` passes its own in this order */
static const struct flag flags[] = {
    [UNTIL] = {"until", FLAG_TEXT, "WHEN",
               "stop at this time (2026-03-01T14:05Z) or revision of a bucket"},
    [HISTORY] = {"history", FLAG_TEXT, "ID", "which store to restore, if the bucket has several"},
    [ABOVE] = {"above", FLAG_COUNT, "REVISION", "let new revisions continue far above this one", 0,
               (UINT64_C(1) << 52) - 1},
    [KEY_FILE] = {"key_file", FLAG_TEXT, "FILE", "the key of an encrypted bucket"},
};

struct restoration {
    const struct tool_command *command;
    const char *source, *store;
    const struct flag_value *values;
    struct progress progress;

    /* Results */
    char summary[200]; /* such as "revision 42, 3 files, 4711 bytes" */
    bool has_damage;   /* which the restore has found a way around */
};

static int restore_backup(struct restoration *job)
{
    struct varve_error error = {0};
    struct varve_backup_info info = {0};
    const struct flag_value *above = &job->values[ABOVE];

    /* If the path is wrong, that is the more useful thing to say. */
    if ((job->values[UNTIL].given || job->values[HISTORY].given || job->values[KEY_FILE].given) &&
        access(job->source, F_OK) == 0)
        return tool_refuse(
            job->command,
            "--until, --history and --key-file need a bucket that varve backup to has written");

    const enum varve_status status =
        above->given ? restore_above(job->source, job->store, above->number, &info, &error)
                     : varve_backup_restore(job->source, job->store, &info, &error);
    if (status != VARVE_OK)
        return tool_fail("the restore failed", status, &error);
    snprintf(job->summary, sizeof job->summary,
             "revision %" PRIu64 ", %" PRIu64 " files, %" PRIu64 " bytes", info.revision,
             info.files, info.bytes);
    return TOOL_OK;
}

static void log_line(void *context, enum varve_log_level level, const char *text)
{
    print_line(stderr, "varve-tool: %s", text);
}

static void progress_show(void *context, uint64_t done_bytes, uint64_t total_bytes)
{
    struct progress *progress = context;
    progress->total = total_bytes;
    progress_set(progress, done_bytes);
}

/* Sets the request's limit. Returns false if `text` is neither a revision nor a time. */
static bool until_parse(const char *text, struct restore_request *request)
{
    int64_t revision = 0;
    if (!digits_read_signed(varve_slice_str(text), &revision))
        return utc_parse(varve_slice_str(text), &request->until_ms);
    request->until_revision = (uint64_t)revision;
    return revision >= 0;
}

/* Lists what the bucket has, for a user who has to name a history. */
static int histories_offer(const struct catalog *catalog, const char *wanted)
{
    char line[SPAN_TEXT_BYTES];
    struct spans spans = {0};
    struct varve_error error = {0};
    const enum varve_status status =
        spans_find(catalog, &(struct log){.write = log_line}, &spans, &error);
    if (wanted != NULL)
        print_line(stderr, "varve-tool: %s has no history %s", catalog->bucket->address, wanted);
    else
        print_line(stderr,
                   "varve-tool: %s has %zu stores; choose one with --history. The newest may be an "
                   "empty one that has started in place of the lost one",
                   catalog->bucket->address, catalog->history_count);

    print_line(stderr, "%s", SPAN_HEADER);
    for (size_t i = 0; i < spans.count; i++)
        print_line(stderr, "%s", span_format(&spans.at[i], line));
    free(spans.at);
    return status == VARVE_OK ? TOOL_USAGE : tool_fail("this list is incomplete", status, &error);
}

/* Returns the history that `wanted` names, or without that the only one. NULL: there is none. */
static const struct history *history_choose(const struct catalog *catalog, const char *wanted)
{
    if (wanted == NULL)
        return catalog->history_count == 1 ? &catalog->histories[0] : NULL;
    char *end = NULL;
    const uint64_t id = strtoull(wanted, &end, 16);
    return *end == '\0' ? catalog_find_history(catalog, id) : NULL;
}

static int restore_history(struct restoration *job, const struct restore_request *request)
{
    char time[UTC_TEXT_BYTES];
    struct restore_result result = {0};
    struct varve_error error = {0};
    progress_begin(&job->progress, "bytes", false, 0);
    const enum varve_status status = restore_from_bucket(request, job->store, &result, &error);
    progress_end(&job->progress);
    if (status != VARVE_OK)
        return tool_fail("the restore failed", status, &error);

    job->has_damage = result.damaged_bases > 0;
    snprintf(job->summary, sizeof job->summary, "revision %" PRIu64 " of %s", result.revision,
             utc_format(result.time_ms, time));
    if (result.is_ambiguous)
        print_line(stderr,
                   "varve-tool: warning: a clock was set back, so that time has occurred twice. "
                   "The restore stops at the first; for the second, give a revision");
    if (result.is_at_end && request->until_ms != RESTORE_NO_LIMIT)
        print_line(
            stderr,
            "varve-tool: warning: the bucket has no commit after %s; if there were any before "
            "the time that you gave, they were not sent",
            time);
    return TOOL_OK;
}

static int restore_bucket(struct restoration *job)
{
    struct bucket bucket;
    struct catalog catalog = {0};
    struct varve_error error = {0};
    struct restore_request request = {.catalog = &catalog,
                                      .until_revision = RESTORE_NO_LIMIT,
                                      .until_ms = RESTORE_NO_LIMIT,
                                      .above = job->values[ABOVE].number,
                                      .log = {.write = log_line},
                                      .progress = progress_show,
                                      .context = &job->progress};
    if (job->values[UNTIL].given && !until_parse(job->values[UNTIL].text, &request))
        return tool_refuse(job->command,
                           "--until takes a revision, or a time with its zone, such as "
                           "2026-03-01T14:05:30Z or 2026-03-01T15:05+01:00");

    enum varve_status status = bucket_open(
        &bucket, &(struct bucket_options){job->source, job->values[KEY_FILE].text}, &error);
    if (status == VARVE_OK)
        status = catalog_read(&catalog, &bucket, &error);
    if (status == VARVE_OK && catalog.history_count == 0)
        status = bucket_fail(&bucket, NULL, VARVE_NOT_FOUND, &error, "there is no backup here");
    request.history = history_choose(&catalog, job->values[HISTORY].text);

    int result = TOOL_OK;
    if (status != VARVE_OK)
        result = tool_fail("the restore failed", status, &error);
    else if (request.history == NULL)
        result = histories_offer(&catalog, job->values[HISTORY].text);
    else
        result = restore_history(job, &request);
    catalog_deinit(&catalog);
    bucket_close(&bucket);
    return result;
}

static int restore(struct restoration *job)
{
    return bucket_is_at(job->source) ? restore_bucket(job) : restore_backup(job);
}

static int run_restore(char **operands, const struct flag_value *values)
{
    struct restoration job = {&tool_restore, operands[0], operands[1], values};
    const int result = restore(&job);
    if (result == TOOL_OK)
        print_line(stdout, "restored %s to %s: %s", job.source, job.store, job.summary);
    return result;
}

/* Verifies the restored store, then opens it with the default options and closes it. */
static enum varve_status try_store(const char *path, uint64_t *ret_keys,
                                   struct varve_error *ret_error)
{
    struct varve_db *db = NULL;
    struct varve_verify_report report = {0};
    enum varve_status status = varve_verify(path, NULL, NULL, &report, ret_error);
    if (status == VARVE_OK)
        status = varve_open(path, NULL, &db, ret_error);
    if (status != VARVE_OK)
        return status;

    /* The number shows at a glance whether this is the store that was meant. */
    struct varve_iterator *iterator = NULL;
    status = varve_iterator_new(db, &(struct varve_iterator_options){.keys_only = true}, &iterator);
    if (status == VARVE_OK)
        status = varve_iterator_seek_first(iterator);
    for (*ret_keys = 0; status == VARVE_OK; status = varve_iterator_next(iterator))
        ++*ret_keys;
    varve_iterator_free(iterator);

    const enum varve_status closed = varve_close(db);
    return status == VARVE_END ? closed : status;
}

static int drill(const char *source, const char *store, const struct flag_value *values)
{
    struct restoration job = {&tool_drill, source, store, values};
    struct varve_error error = {0}, left = {0};
    uint64_t keys = 0;
    const bool existed = access(store, F_OK) == 0;

    const int result = restore(&job);
    if (result != TOOL_OK)
        return result;
    enum varve_status status = try_store(store, &keys, &error);
    enum varve_status removed = store_dir_destroy(store, env_posix(), existed, &left);
    if (status != VARVE_OK)
        return tool_fail("the restored store cannot be used", status, &error);
    if (removed != VARVE_OK)
        return tool_fail("the restored store cannot be removed", removed, &left);

    /* A drill is there to find damage while it is still harmless. */
    print_line(stdout, "%s can be restored%s: %s, %" PRIu64 " keys", source,
               job.has_damage ? ", but only from an older base" : "", job.summary, keys);
    return job.has_damage ? TOOL_DAMAGED : TOOL_OK;
}

/* The default place is /var/tmp, because /tmp is often in memory. */
static int run_drill(char **operands, const struct flag_value *values)
{
    char store[FILENAME_BYTES_MAX];
    const char *folder = getenv("TMPDIR");
    if (operands[1] != NULL)
        return drill(operands[0], operands[1], values);
    folder = folder != NULL && folder[0] != '\0' ? folder : "/var/tmp";
    snprintf(store, sizeof store, "%s/varve-drill-XXXXXX", folder);
    if (mkdtemp(store) == NULL) {
        print_line(stderr, "varve-tool: cannot create a store in %s: %s", folder, strerror(errno));
        return TOOL_CANNOT;
    }
    const int result = drill(operands[0], store, values);
    (void)rmdir(store); /* drill has reported it if files are left */
    return result;
}

const struct tool_command tool_drill = {
    .name = "drill",
    .arguments = "BACKUP [STORE]",
    .summary = "test a backup: restore it to a temporary store, then verify and open it",
    .operand_count = 1,
    .optional_count = 1,
    .flags = flags,
    .flag_count = ARRAY_COUNT(flags),
    .run = run_drill,
};

const struct tool_command tool_restore = {
    .name = "restore",
    .arguments = "BACKUP STORE",
    .summary = "create a store from a backup or a bucket, and verify every file",
    .operand_count = 2,
    .flags = flags,
    .flag_count = ARRAY_COUNT(flags),
    .run = run_restore,
};
