/*
 * varve-tool restore: creates a store from a backup or a bucket. varve-tool drill: tests whether
 * that works.
 */
#include <signal.h>
#include <stdio.h>
#include <unistd.h>

#include <varve/iterator.h>

#include "base/minmax.h"
#include "engine/core/store_dir.h"
#include "offsite/storage/utc.h"
#include "programs/common/bucket_restore.h"
#include "programs/common/print_line.h"
#include "programs/common/scratch.h"
#include "programs/tool/machine.h"
#include "programs/tool/tool.h"

/* Both commands begin with the same flags, which `cluster init` passes in this order. */
enum { UNTIL, HISTORY, ABOVE, KEY_FILE, SALVAGE, REPLACE, MAX_AGE = SALVAGE };
#define COMMON_FLAGS                                                                               \
    [UNTIL] = {"until", FLAG_TEXT, "WHEN",                                                         \
               "stop at a time (2026-03-01T14:05Z), a time ago (1h) or a revision"},               \
    [HISTORY] = {"history", FLAG_TEXT, "ID", "which store to restore, if the bucket has several"}, \
    [ABOVE] = {"above",    FLAG_COUNT,                                                             \
               "REVISION", "let new revisions continue far above this one",                        \
               0,          (UINT64_C(1) << 52) - 1},                                               \
    [KEY_FILE] = {"key_file", FLAG_TEXT, "FILE", "the key of an encrypted bucket"}

static const struct flag restore_flags[] = {
    COMMON_FLAGS,
    [SALVAGE] = {"salvage", FLAG_SWITCH, NULL, "restore all that is intact in a damaged bucket"},
    [REPLACE] = {"replace", FLAG_SWITCH, NULL, "put the present store aside, as STORE.old-N"},
};
static const struct flag drill_flags[] = {
    COMMON_FLAGS,
    [MAX_AGE] = {"max_age", FLAG_DURATION, "TIME", "fail if the restored state is older", 1},
};

struct restoration {
    const struct tool_command *command;
    const char *source, *store;
    const struct flag_value *values;
    bool salvage;
    uint64_t bytes_max; /* of the backup, or of a bucket's base; 0: no limit */

    /* Results */
    char summary[200]; /* such as "revision 42, 3 files, 4711 bytes" */
    bool has_damage;   /* which the restore has found a way around */
    bool has_loss;     /* only with `salvage` */
    uint64_t time_ms;  /* of the restored state */
};

static atomic_bool stop_requested;
static volatile sig_atomic_t stop_signal;

static void on_signal(int number)
{
    stop_signal = number;
    atomic_store(&stop_requested, true);
}

/* Lets a signal stop the work on a bucket only after the decrypted files are removed. */
static void signals_defer(const char *source)
{
    if (bucket_is_at(source))
        stop_signals_handle(on_signal);
}

/* Undoes signals_defer, and ends the process if a signal has come meanwhile. */
static void signals_deliver(void)
{
    stop_signals_handle(SIG_DFL);
    if (stop_signal != 0) {
        (void)fflush(stdout);
        (void)raise(stop_signal);
    }
}

static int refuse_size(const struct restoration *job)
{
    print_line(stderr,
               "varve-tool: the drill would fill the disk of %s, of which it may take %" PRIu64
               " MiB; set TMPDIR to another disk, or name a directory after the backup",
               job->store, job->bytes_max >> 20);
    return TOOL_CANNOT;
}

static int restore_backup(struct restoration *job)
{
    struct varve_error error = {0};
    struct varve_backup_info info = {0};
    const struct flag_value *above = &job->values[ABOVE];

    /* If the path is wrong, that is the more useful thing to say. */
    const bool needs_bucket = job->values[UNTIL].given || job->values[HISTORY].given ||
                              job->values[KEY_FILE].given || job->salvage;
    if (needs_bucket && access(job->source, F_OK) == 0)
        return tool_refuse(job->command,
                           "--until, --history, --key-file and --salvage need a bucket to which "
                           "varve backup to has sent its first base. If this used to be one, "
                           "somebody has replaced it, so do not trust it");

    /* If the backup cannot be read, the restore says why. */
    if (job->bytes_max != 0 && varve_backup_read(job->source, &info, NULL) == VARVE_OK &&
        info.bytes > job->bytes_max)
        return refuse_size(job);

    const enum varve_status status =
        above->given ? restore_above(job->source, job->store, above->number, &info, &error)
                     : varve_backup_restore(job->source, job->store, &info, &error);
    if (status != VARVE_OK)
        return tool_fail("the restore failed", status, &error);
    snprintf(job->summary, sizeof job->summary,
             "revision %" PRIu64 ", %" PRIu64 " files, %" PRIu64 " bytes", info.revision,
             info.files, info.bytes);
    job->time_ms = info.store_time_ms;
    return TOOL_OK;
}

/* Names each gap before the restored base. Usually the backup was only interrupted then. But a
 * server that was reset to a snapshot leaves the same trace, if it had nothing left to compare. */
static void gaps_name(const struct history *history, uint64_t base_revision)
{
    struct chain chain = chain_begin(history, &history->bases[0]);
    while (chain.revision < base_revision) {
        const struct chain before = chain;
        if (chain_next(&chain) != NULL)
            continue;
        if (!chain_skip_gap(&chain))
            return;

        char from[UTC_TEXT_BYTES], to[UTC_TEXT_BYTES];
        print_line(stderr,
                   "varve-tool: warning: the bucket has a gap from revision %" PRIu64
                   " (%s) to %" PRIu64 " (%s). If the server was reset to a snapshot then, "
                   "--until %" PRIu64 " gives the state that it has lost",
                   before.revision, utc_format(before.time_ms, from), chain.revision,
                   utc_format(chain.time_ms, to), before.revision);
    }
}

/* Tells the user what a restore that has succeeded may lack. */
static void doubts_name(const struct bucket_restore *restore)
{
    char time[UTC_TEXT_BYTES];
    gaps_name(restore->request.history, restore->result.base_revision);
    if (restore->result.is_at_end && restore->request.until_ms != RESTORE_NO_LIMIT)
        print_line(stderr,
                   "varve-tool: warning: the bucket has no commit after %s; if there were any "
                   "before the time that you gave, they were not sent. A running backup sends "
                   "them within its --interval, so then try again",
                   utc_format(restore->result.time_ms, time));
}

static int restore_bucket(struct restoration *job)
{
    char time[UTC_TEXT_BYTES];
    struct varve_error error = {0};
    struct bucket_restore restore = {.program = "varve-tool",
                                     .address = job->source,
                                     .key_file = job->values[KEY_FILE].text,
                                     .until = job->values[UNTIL].text,
                                     .until_option = "--until",
                                     .history = job->values[HISTORY].text,
                                     .stop_requested = &stop_requested,
                                     .request = {.above = job->values[ABOVE].number,
                                                 .base_bytes_max = job->bytes_max,
                                                 .salvage = job->salvage}};
    enum varve_status status = bucket_restore_open(&restore, &error);
    if (status == VARVE_OK)
        status = bucket_restore_run(&restore, job->store, &error);
    if (status == VARVE_OK)
        doubts_name(&restore);
    bucket_restore_close(&restore);

    if (status == VARVE_END)
        return TOOL_USAGE;
    if (status == VARVE_NO_SPACE && job->bytes_max != 0)
        return refuse_size(job);
    if (status == VARVE_CORRUPT && !job->salvage)
        print_line(stderr, "varve-tool: the bucket is incomplete or damaged; restore --salvage "
                           "gives all that is intact");
    if (status != VARVE_OK)
        return tool_fail("the restore failed", status, &error);

    job->has_damage = restore.result.damaged_bases > 0;
    job->has_loss = restore.result.has_loss;
    job->time_ms = restore.result.time_ms;
    snprintf(job->summary, sizeof job->summary, "revision %" PRIu64 " of %s",
             restore.result.revision, utc_format(job->time_ms, time));
    return TOOL_OK;
}

static int restore(struct restoration *job)
{
    return bucket_is_at(job->source) ? restore_bucket(job) : restore_backup(job);
}

/* Restores beside the store, and then gives the result the store's name. So the list of tokens,
 * which is found by that name, still applies. The caller has locked the store. */
static int restore_and_swap(struct restoration *job)
{
    char path[PATH_MAX], old[PATH_MAX];
    struct varve_error error = {0};
    const char *store = job->store;
    if (machine_make_store(store, path, &error) != VARVE_OK)
        return tool_fail("the restore failed", error.status, &error);

    job->store = path;
    const int result = restore(job);
    job->store = store;
    if (result != TOOL_OK) {
        (void)rmdir(path); /* a restore that fails leaves it empty */
        return result;
    }

    if (machine_replace_store(store, path, old, &error) != VARVE_OK)
        return tool_fail("the restore failed", error.status, &error);
    print_line(stdout, "The earlier store is now %s. Delete it when you no longer need it.", old);
    return TOOL_OK;
}

static int replace(struct restoration *job)
{
    struct folder etcd;
    folder_locate(&etcd, job->store);
    if (folder_has_data(&etcd))
        return tool_refuse(job->command, "this is the store of a cluster's node; restore that with "
                                         "`varve-tool cluster init --again --from`");

    struct env_lock *lock = NULL;
    const enum varve_status status = env_lock_file(env_posix(), job->store, &lock);
    if (status != VARVE_OK) {
        struct varve_error error = {0};
        (void)error_set_path(&error, status, job->store, "%s",
                             status == VARVE_LOCKED ? "it is open; stop varved first"
                                                    : status_reason(status));
        return tool_fail("cannot replace the store", status, &error);
    }
    const int result = restore_and_swap(job);
    env_unlock_file(env_posix(), lock);
    return result;
}

static int run_restore(char **operands, const struct flag_value *values)
{
    struct restoration job = {&tool_restore, operands[0], operands[1], values,
                              values[SALVAGE].given};
    signals_defer(job.source);

    /* If there is no store, there is nothing to put aside. */
    const bool replaces = values[REPLACE].given && access(job.store, F_OK) == 0;
    const int result = replaces ? replace(&job) : restore(&job);
    if (result == TOOL_OK)
        print_line(stdout, "restored %s to %s%s: %s", job.source, job.store,
                   job.has_loss ? ", WITH LOSS" : "", job.summary);
    signals_deliver();
    return job.has_loss ? TOOL_DAMAGED : result;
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
    for (*ret_keys = 0; status == VARVE_OK; ++*ret_keys)
        status = atomic_load(&stop_requested) ? VARVE_CANCELLED : varve_iterator_next(iterator);
    varve_iterator_free(iterator);

    const enum varve_status closed = varve_close(db);
    return status == VARVE_END ? closed : status;
}

/* A time far in the future fails too: it would pass for new long after the backups have stopped. */
static int age_check(uint64_t time_ms, const struct flag_value *max_age)
{
    char time[UTC_TEXT_BYTES];
    const uint64_t now_ms = env_wall_ms(env_posix());
    const bool is_past = time_ms <= now_ms;
    if (!max_age->given || (is_past ? now_ms - time_ms : time_ms - now_ms) <= max_age->number)
        return TOOL_OK;
    print_line(stderr, "varve-tool: the backup is of %s, more than %s %s",
               utc_format(time_ms, time), max_age->text,
               is_past ? "ago. Are backups still made?" : "ahead. Check the clocks");
    return TOOL_DAMAGED;
}

static int drill(const char *source, const char *store, const struct flag_value *values,
                 uint64_t bytes_max)
{
    struct restoration job = {&tool_drill, source, store, values, .bytes_max = bytes_max};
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
    return job.has_damage ? TOOL_DAMAGED : age_check(job.time_ms, &values[MAX_AGE]);
}

static int drill_in_scratch(const char *source, const struct flag_value *values)
{
    struct scratch scratch;
    struct varve_error error = {0};
    if (scratch_create(&scratch, "drill", &error) != VARVE_OK)
        return tool_fail("the drill failed", error.status, &error);

    /* The monthly drill often shares its disk with the server, whose puts must not fail. So it
     * leaves a tenth of the disk free, or half of the free space if that is less. */
    uint64_t free_bytes = 0, total_bytes = 0, bytes_max = 0;
    if (env_space(env_posix(), scratch.path, &free_bytes, &total_bytes) == VARVE_OK)
        bytes_max = free_bytes - min_u64(total_bytes / 10, free_bytes / 2);

    const int result = drill(source, scratch.path, values, bytes_max);
    if (scratch_remove(&scratch, &error) != VARVE_OK)
        return tool_fail("the drill failed", error.status, &error);
    return result;
}

static int run_drill(char **operands, const struct flag_value *values)
{
    signals_defer(operands[0]);
    const int result = operands[1] != NULL ? drill(operands[0], operands[1], values, 0)
                                           : drill_in_scratch(operands[0], values);
    signals_deliver();
    return result;
}

const struct tool_command tool_drill = {
    .name = "drill",
    .arguments = "BACKUP [STORE]",
    .summary = "test a backup: restore it to a temporary store, then verify and open it",
    .operand_count = 1,
    .optional_count = 1,
    .flags = drill_flags,
    .flag_count = ARRAY_COUNT(drill_flags),
    .run = run_drill,
};

const struct tool_command tool_restore = {
    .name = "restore",
    .arguments = "BACKUP STORE",
    .summary = "create a store from a backup or a bucket, and verify every file",
    .operand_count = 2,
    .flags = restore_flags,
    .flag_count = ARRAY_COUNT(restore_flags),
    .run = run_restore,
};
