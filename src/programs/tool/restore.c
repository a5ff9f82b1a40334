/*
 * varve-tool restore: creates a store from a backup or a bucket. varve-tool drill: tests whether
 * that works.
 */
#include <libgen.h>
#include <signal.h>
#include <stdio.h>
#include <unistd.h>

#include <varve/iterator.h>

#include "base/minmax.h"
#include "engine/core/store_dir.h"
#include "engine/db.h"
#include "os/system_info.h"
#include "os/utc.h"
#include "programs/common/bucket_restore.h"
#include "programs/common/print_line.h"
#include "programs/common/scratch_dir.h"
#include "programs/tool/local_service.h"
#include "programs/tool/replace_check.h"
#include "programs/tool/tool.h"

/* Both commands begin with the same flags. `cluster init` passes the first four, in this order. */
enum { UNTIL, HISTORY, ABOVE, KEY_FILE, GROUP, SALVAGE, REPLACE, MAX_AGE = SALVAGE };
#define COMMON_FLAGS                                                                               \
    [UNTIL] = {"until", FLAG_TEXT, "WHEN",                                                         \
               "stop at a time (2026-03-01T14:05Z), an age (1h) or a revision"},                   \
    [HISTORY] = {"history", FLAG_TEXTS, "ID",                                                      \
                 "which store or group to restore, if there are several"},                         \
    [ABOVE] = {"above", FLAG_COUNT,       "REVISION", "start new revisions far above this one",    \
               0,       REPLACE_ABOVE_MAX},                                                        \
    [KEY_FILE] = {"key_file", FLAG_TEXT, "FILE", "the key of an encrypted bucket"},                \
    [GROUP] = {"group", FLAG_TEXT, "NAME",                                                         \
               "restore only this group of a sharded store, with its map"}

static const struct flag restore_flags[] = {
    COMMON_FLAGS,
    [SALVAGE] = {"salvage", FLAG_SWITCH, NULL,
                 "restore everything that is intact in a damaged bucket"},
    [REPLACE] = {"replace", FLAG_SWITCH, NULL, "replace an existing store; keep it as STORE.old-N"},
};
static const struct flag drill_flags[] = {
    COMMON_FLAGS,
    /* Our units and containers pass a default, which DRILL_OPTIONS may override. */
    [MAX_AGE] = {"max_age", FLAG_DURATION, "TIME", "maximum age of the restored state", 1,
                 .is_overridable = true},
};

struct restoration {
    const struct tool_command *command;
    const char *source, *store;
    const struct flag_value *values;
    const char *cluster; /* for `cluster init`: the name of the cluster that gets the store */
    bool salvage;
    uint64_t above;          /* new revisions continue far above this one */
    struct env *scratch;     /* of a drill, which must leave room on its disk; otherwise NULL */
    const char *scratch_dir; /* an existing directory on that disk */

    /* Results */
    char summary[200]; /* such as "revision 42, 3 files, 4711 bytes" */
    bool has_damage;   /* a base was damaged, so the restore has used an older one */
    bool has_loss;     /* only with `salvage` */
    uint64_t time_ms;  /* of the restored state; in a sharded store, of the oldest group's */
    uint64_t keys;     /* that a drill has counted */
    bool is_unusable;  /* a drill has restored a store that fails its checks */
};

static atomic_bool stop_requested;
static volatile sig_atomic_t stop_signal;

static void on_signal(int number)
{
    stop_signal = number;
    atomic_store(&stop_requested, true);
}

/* If `source` is a bucket, makes a signal such as SIGINT only request a stop, so that the decrypted
 * files are removed before the process exits. */
static void defer_signals(const char *source)
{
    if (bucket_is_at(source))
        stop_signals_handle(on_signal);
}

/* Undoes defer_signals, and raises the signal again if one has arrived meanwhile. */
static void deliver_signals(void)
{
    stop_signals_handle(SIG_DFL);
    if (stop_signal != 0) {
        (void)fflush(stdout);
        (void)raise(stop_signal);
    }
}

/* Prints why a restore or a drill has failed, and returns the exit code. After a signal, the error
 * only names what was being read, which would look like damage. */
static int report_failure(const char *what, enum varve_status status,
                          const struct varve_error *error)
{
    if (!atomic_load(&stop_requested))
        return tool_fail(what, status, error);
    print_line(stderr, "varve-tool: interrupted; nothing was changed");
    return TOOL_CANNOT;
}

/* Restores the backup directory job->source to job->store, and sets the results in `job`. Prints
 * any failure, and returns the exit code. */
static int restore_backup(struct restoration *job)
{
    struct varve_error error = {0};
    struct varve_backup_info info = {0};

    /* Some options work only on a bucket. If the source is missing, the restore below says that. */
    const bool needs_bucket = job->values[UNTIL].given || job->values[HISTORY].given ||
                              job->values[KEY_FILE].given || job->values[GROUP].given ||
                              job->salvage;
    if (needs_bucket && access(job->source, F_OK) == 0)
        return tool_refuse(
            job->command,
            "--until, --history, --group, --key-file and --salvage need a bucket to which `varve "
            "backup to` has sent its first base, not a one-off backup. If this used to be a "
            "bucket, somebody has replaced it, so do not trust it");

    /* Check the size first. If the backup cannot be read, the restore below says why. */
    const bool is_readable = varve_backup_read(job->source, &info, NULL) == VARVE_OK;
    if (job->scratch != NULL && is_readable &&
        restore_check_room(job->scratch, job->scratch_dir, info.bytes, &error) != VARVE_OK)
        return tool_fail("the restore failed", error.status, &error);

    enum varve_status status;
    if (job->above != 0)
        status = restore_above(job->source, job->store, job->above, &info, &error);
    else
        status = varve_backup_restore(job->source, job->store, &info, &error);
    if (status != VARVE_OK)
        return tool_fail("the restore failed", status, &error);
    snprintf(job->summary, sizeof job->summary,
             "revision %" PRIu64 ", %" PRIu64 " files, %" PRIu64 " bytes", info.revision,
             info.files, info.bytes);
    job->time_ms = info.store_time_ms;
    return TOOL_OK;
}

/* Prints a warning for each gap in the bucket's changes before the restored base (the full backup
 * at `base_revision`). Usually a gap only means that the backup was interrupted. But a server that
 * was reset to a snapshot of its machine can leave the same trace, and has lost writes.
 * `where` names the folder. */
static void warn_of_gaps(const struct history *history, uint64_t base_revision, const char *where)
{
    /* Follow the changes from the oldest base on. */
    struct chain chain = chain_begin(history, &history->bases[0]);
    while (chain.revision < base_revision) {
        const struct chain before = chain;
        if (chain_next(&chain) != NULL)
            continue; /* the changes continue without a gap */
        if (!chain_skip_gap(&chain))
            return; /* the history ends here */

        char from[UTC_TEXT_BYTES], to[UTC_TEXT_BYTES];
        print_line(stderr,
                   "varve-tool: warning: %s has a gap from revision %" PRIu64 " (%s) to %" PRIu64
                   " (%s). If the server was reset to a snapshot then, --until %" PRIu64
                   " restores the state that it lost",
                   where, before.revision, utc_format(before.time_ms, from), chain.revision,
                   utc_format(chain.time_ms, to), before.revision);
    }
}

/* After a successful restore of a folder, prints warnings about commits that it may lack. */
static void warn_of_missing_commits(const struct bucket_restore *restore,
                                    const struct restored_folder *folder)
{
    char time[UTC_TEXT_BYTES], where[32 + SLOT_NAME_BYTES] = "the bucket";
    if (folder->timeline.group != NULL)
        snprintf(where, sizeof where, "the backup of group %s", folder->timeline.group);
    warn_of_gaps(&folder->timeline, folder->result.base_revision, where);
    if (folder->result.is_at_end && restore->request.until_ms != RESTORE_NO_LIMIT)
        print_line(stderr,
                   "varve-tool: warning: %s has no commit after %s; if there were any before the "
                   "requested time, they were not sent. A running backup sends them within its "
                   "--interval; try again after that",
                   where, utc_format(folder->result.time_ms, time));
}

/* Writes job->summary for a successful restore from a bucket. */
static void summarize(struct restoration *job, const struct bucket_restore *restore)
{
    char time[UTC_TEXT_BYTES], part[64 + SLOT_NAME_BYTES] = "";
    const struct restored_folder *folder = restore->folders;
    (void)utc_format(job->time_ms, time);
    if (restore->joins_groups) {
        snprintf(job->summary, sizeof job->summary, "all groups, the oldest as of %s", time);
        return;
    }

    /* Version 0.5.0 has kept each group in a bucket of its own, without a label. */
    if (folder->timeline.group != NULL)
        snprintf(part, sizeof part, "only the group %s, with %u slots, at ", folder->timeline.group,
                 slot_set_count(&folder->slots));
    else if (!group_is_whole_store(folder))
        snprintf(part, sizeof part, "only one group of a sharded store, at ");
    snprintf(job->summary, sizeof job->summary, "%srevision %" PRIu64 " of %s", part,
             folder->result.revision, time);
}

/* Sets the results in `job` from those of the restored folders, and prints their warnings. */
static void collect_results(struct restoration *job, const struct bucket_restore *restore)
{
    job->time_ms = UINT64_MAX;
    for (size_t i = 0; i < restore->folder_count; i++) {
        const struct restored_folder *folder = &restore->folders[i];
        job->has_damage |= folder->result.damaged_bases > 0;
        job->has_loss |= folder->result.has_loss;

        /* A group without slots adds nothing to the store. It may have been removed long ago. */
        if (restore->joins_groups && slot_set_count(&folder->slots) == 0)
            continue;
        job->time_ms = min_u64(job->time_ms, folder->result.time_ms);
        warn_of_missing_commits(restore, folder);
    }
    summarize(job, restore);
}

/* Verifies the restored store, opens it with the default options, and adds its keys to `*keys`. The
 * count shows the user whether this is the store that was meant. VARVE_CANCELLED: a signal has
 * arrived. */
static enum varve_status verify_and_count_keys(const char *path, struct env *env, uint64_t *keys,
                                               struct varve_error *ret_error)
{
    struct varve_db *db = NULL;
    struct varve_verify_report report = {0};
    RETURN_UNLESS_OK(varve_verify(path, NULL, NULL, &report, ret_error));
    RETURN_UNLESS_OK(db_open(path, NULL, env, /* stepped */ false, &db, ret_error));

    const struct varve_iterator_options options = {.keys_only = true};
    struct varve_iterator *iterator = NULL;
    enum varve_status status = varve_iterator_new(db, &options, &iterator);
    if (status == VARVE_OK)
        status = varve_iterator_seek_first(iterator);
    for (; status == VARVE_OK; ++*keys) {
        if (atomic_load(&stop_requested))
            status = VARVE_CANCELLED;
        else
            status = varve_iterator_next(iterator);
    }
    varve_iterator_free(iterator);

    const enum varve_status closed = varve_close(db);
    return status == VARVE_END ? closed : status; /* VARVE_END: all keys are counted */
}

/* The callback of a drill for each restored folder. */
static enum varve_status drill_folder(void *context, const char *path,
                                      const struct restored_folder *folder,
                                      struct varve_error *ret_error)
{
    struct restoration *job = context;
    const enum varve_status status =
        verify_and_count_keys(path, job->scratch, &job->keys, ret_error);
    job->is_unusable = status != VARVE_OK;
    return status;
}

/* Restores from the bucket job->source to job->store, and sets the results in `job`. A drill also
 * verifies and removes what it has restored. Prints any failure, and returns the exit code. */
static int restore_bucket(struct restoration *job)
{
    struct varve_error error = {0};
    struct bucket_restore restore = {.program = "varve-tool",
                                     .address = job->source,
                                     .key_file = job->values[KEY_FILE].text,
                                     .until = job->values[UNTIL].text,
                                     .until_option = "--until",
                                     .histories = &job->values[HISTORY],
                                     .group = job->cluster != NULL ? job->cluster
                                                                   : job->values[GROUP].text,
                                     .may_be_unsharded = job->cluster != NULL,
                                     .stop_requested = &stop_requested,
                                     .request = {.above = job->above, .salvage = job->salvage}};
    enum varve_status status = bucket_restore_open(&restore, &error);
    if (status == VARVE_OK && job->command == &tool_drill)
        status = bucket_restore_each(&restore, job->store, job->scratch, drill_folder, job, &error);
    else if (status == VARVE_OK)
        status = bucket_restore_run(&restore, job->store, &error);
    if (status == VARVE_OK)
        collect_results(job, &restore);
    bucket_restore_close(&restore);

    if (restore.is_usage_error)
        return TOOL_USAGE;
    if (job->is_unusable)
        return report_failure("the restored store cannot be used", status, &error);
    if (status == VARVE_CORRUPT && !job->salvage)
        print_line(stderr, "varve-tool: the bucket is incomplete or damaged; restore --salvage "
                           "recovers everything that is intact");
    if (status != VARVE_OK)
        return report_failure("the restore failed", status, &error);
    return TOOL_OK;
}

static int restore(struct restoration *job)
{
    if (bucket_is_at(job->source))
        return restore_bucket(job);
    return restore_backup(job);
}

/* Restores into a new folder beside the store, puts the store aside, and gives the new folder its
 * name. So the list of tokens, which is found by that name, still applies. The caller has locked
 * the store. Returns the exit code. */
static int restore_and_swap(struct restoration *job, struct held_store *held)
{
    char mount_advice[200];
    struct varve_error error = {0};
    const char *store = job->store;
    snprintf(mount_advice, sizeof mount_advice,
             "move its files elsewhere, and restore without --replace. Add --above %" PRIu64
             ", so that revisions keep growing",
             job->above);
    if (held_store_make_new(held, mount_advice, &error) != VARVE_OK)
        return tool_fail("the restore failed", error.status, &error);

    job->store = held->new_path;
    const int result = restore(job);
    job->store = store;
    if (result != TOOL_OK)
        return result;

    if (held_store_replace(held, &error) != VARVE_OK)
        return tool_fail("the restore failed", error.status, &error);
    return TOOL_OK;
}

/* Takes the store's lock file, which also keeps out a varved in another sandbox. If the store is
 * too damaged for that, locks its directory. */
static enum varve_status lock_store(struct env *env, const char *store, struct env_lock **ret_lock)
{
    char path[FILENAME_BYTES_MAX];
    struct env_file_info info = {0};
    if (filename_path(path, store, FILE_LOCK, 0) == VARVE_OK &&
        env_info(env, path, &info) == VARVE_OK && !info.is_directory) {
        const enum varve_status status = env_lock_file(env, path, ret_lock);
        if (status == VARVE_OK || status == VARVE_LOCKED)
            return status;
    }
    return env_lock_file(env, store, ret_lock);
}

/* For --replace: restores in place of the existing store, and holds that store's lock meanwhile, so
 * that no varved opens it. Opens `held`, which the caller closes. Returns the exit code. */
static int replace_store(struct restoration *job, struct held_store *held)
{
    /* Beside a node's store lies the data of its etcd, which would not fit the restored store. */
    struct etcd_dir etcd;
    etcd_dir_locate(&etcd, job->store);
    if (etcd_dir_has_data(&etcd))
        return tool_refuse(job->command, "this store belongs to a cluster node; restore it with "
                                         "`varve-tool cluster init --again --from`");

    struct varve_error error = {0};
    if (held_store_open(held, job->store, &error) != VARVE_OK ||
        replace_check_folder(held->env, job->store, &error) != VARVE_OK)
        return tool_fail("cannot replace the store", error.status, &error);

    struct env_lock *lock = NULL;
    const enum varve_status status = lock_store(held->env, job->store, &lock);
    if (status != VARVE_OK) {
        const char *reason =
            status == VARVE_LOCKED ? "it is open; stop varved first" : status_reason(status);
        (void)error_set_path(&error, status, job->store, "%s", reason);
        return tool_fail("cannot replace the store", status, &error);
    }
    job->above = replace_choose_above(held->env, job->store, job->above);
    const int result = restore_and_swap(job, held);
    env_unlock_file(held->env, lock);
    return result;
}

/* For --replace as root, if there is no store whose owner the new one could get: restores as the
 * owner of the parent folder, such as a container's volume. Root writes into the folder of another
 * user as that user, so no file changes its owner afterwards. Returns the exit code. */
static int restore_as_parent_owner(struct restoration *job)
{
    struct varve_error error = {0};
    if (local_service_ensure_folder(job->store, &error) != VARVE_OK)
        return tool_fail("the restore failed", error.status, &error);
    const int result = restore(job);
    if (result != TOOL_OK)
        (void)rmdir(job->store); /* a restore that fails leaves it empty */
    return result;
}

/* Whether the folder has the file CURRENT of a store, without the list that makes it a backup. */
static bool is_store(const char *dir)
{
    char current[PATH_MAX], list[PATH_MAX];
    snprintf(current, sizeof current, "%s/CURRENT", dir);
    snprintf(list, sizeof list, "%s/" BACKUP_LIST_NAME, dir);
    return access(current, F_OK) == 0 && access(list, F_OK) != 0 && !bucket_is_at(dir);
}

/* Refuses a store as the source of a restore, and says what to do instead. That is the obvious way
 * to take back a --replace. Returns the exit code. */
static int refuse_store_as_source(const struct restoration *job)
{
    print_line(stderr,
               "varve-tool: %s is a store, not a backup: it has no file " BACKUP_LIST_NAME
               ". `varve-tool backup` makes a backup of it, which you can then restore",
               job->source);
    if (job->values[REPLACE].given)
        print_line(stderr,
                   "varve-tool: to go back to it without a copy, stop varved, move %s away, and "
                   "rename %s to take its place. Unlike a restore, this lowers the revisions, and "
                   "with them any fencing tokens",
                   job->store, job->source);
    return TOOL_CANNOT;
}

int tool_restore_for_cluster(char **operands, const struct flag_value *values, const char *cluster)
{
    struct restoration job = {&tool_restore,
                              operands[0],
                              operands[1],
                              values,
                              .cluster = cluster,
                              .salvage = values[SALVAGE].given,
                              .above = values[ABOVE].number};
    if (is_store(job.source))
        return refuse_store_as_source(&job);
    if (system_is_inside(job.store, job.source))
        return tool_fail_inside("cannot restore", job.store, job.source);
    defer_signals(job.source);

    /* If there is no store, there is nothing to put aside. */
    struct held_store held = {0};
    int result;
    if (values[REPLACE].given && access(job.store, F_OK) == 0)
        result = replace_store(&job, &held);
    else if (values[REPLACE].given && geteuid() == 0)
        result = restore_as_parent_owner(&job);
    else
        result = restore(&job);
    held_store_close(&held);
    if (result == TOOL_OK)
        print_line(stdout, "restored %s to %s%s: %s", job.source, job.store,
                   job.has_loss ? ", WITH LOSS" : "", job.summary);
    deliver_signals();
    if (result == TOOL_OK && job.has_loss)
        return TOOL_DAMAGED;
    return result;
}

/* Restores the backup or bucket operands[0] to the store operands[1]. Returns the exit code. */
static int run_restore(char **operands, const struct flag_value *values)
{
    return tool_restore_for_cluster(operands, values, NULL);
}

/* Checks the time of the restored state against --max-age, and returns the exit code. A time far in
 * the future fails too: it would pass for new long after the backups have stopped. */
static int check_age(uint64_t time_ms, const struct flag_value *max_age)
{
    char time[UTC_TEXT_BYTES];
    const uint64_t now_ms = env_wall_ms(env_posix());
    const bool is_past = time_ms <= now_ms;
    const uint64_t distance_ms = is_past ? now_ms - time_ms : time_ms - now_ms;
    if (!max_age->given || distance_ms <= max_age->number)
        return TOOL_OK;
    print_line(stderr, "varve-tool: the backup is from %s, more than %s %s",
               utc_format(time_ms, time), max_age->text,
               is_past ? "ago. Are backups still being made?" : "ahead. Check the clocks");
    return TOOL_DAMAGED;
}

/* Restores the single backup job->source, verifies the store, and removes it again. `keeps_dir`:
 * its folder was there before. Prints any failure, and returns the exit code. */
static int drill_backup(struct restoration *job, bool keeps_dir)
{
    struct varve_error error = {0}, remove_error = {0};
    const int result = restore_backup(job);
    if (result != TOOL_OK)
        return result;
    const enum varve_status status =
        verify_and_count_keys(job->store, job->scratch, &job->keys, &error);
    const enum varve_status removed =
        store_dir_destroy(job->store, env_posix(), keeps_dir, &remove_error);
    if (status != VARVE_OK)
        return report_failure("the restored store cannot be used", status, &error);
    if (removed != VARVE_OK)
        return tool_fail("the restored store cannot be removed", removed, &remove_error);
    return TOOL_OK;
}

/* Tests a backup or bucket: restores it to `store`, verifies and opens that, and removes it again.
 * Returns the exit code. */
static int drill(const char *source, const char *store, const struct flag_value *values)
{
    const bool keeps_dir = access(store, F_OK) == 0; /* the drill has not created it */
    char path[FILENAME_BYTES_MAX];
    struct scratch_env disk;
    snprintf(path, sizeof path, "%s", store);
    const char *dir = keeps_dir ? store : dirname(path);
    scratch_env_init(&disk, dir);
    struct restoration job = {&tool_drill,
                              source,
                              store,
                              values,
                              .above = values[ABOVE].number,
                              .scratch = &disk.env,
                              .scratch_dir = dir};

    const int result = bucket_is_at(source) ? restore_bucket(&job) : drill_backup(&job, keeps_dir);
    if (result != TOOL_OK)
        return result;

    /* Even damage that the restore has worked around fails the drill, so that it gets fixed. */
    print_line(stdout, "%s can be restored%s: %s, %" PRIu64 " keys", source,
               job.has_damage ? ", but only from an older base" : "", job.summary, job.keys);
    if (job.has_damage)
        return TOOL_DAMAGED;
    return check_age(job.time_ms, &values[MAX_AGE]);
}

/* Runs a drill in a temporary directory. Returns the exit code. */
static int drill_in_scratch(const char *source, const struct flag_value *values)
{
    struct scratch scratch;
    struct varve_error error = {0};
    if (scratch_create(&scratch, "drill", &error) != VARVE_OK)
        return tool_fail("the drill failed", error.status, &error);

    const int result = drill(source, scratch.path, values);
    if (scratch_remove(&scratch, &error) != VARVE_OK)
        return tool_fail("the drill failed", error.status, &error);
    return result;
}

static int run_drill(char **operands, const struct flag_value *values)
{
    if (operands[1] != NULL && system_is_inside(operands[1], operands[0]))
        return tool_fail_inside("cannot run the drill", operands[1], operands[0]);
    struct varve_error error = {0};
    if (operands[1] == NULL && scratch_check_outside(operands[0], &error) != VARVE_OK)
        return tool_fail("cannot run the drill", error.status, &error);

    defer_signals(operands[0]);
    int result;
    if (operands[1] != NULL)
        result = drill(operands[0], operands[1], values);
    else
        result = drill_in_scratch(operands[0], values);
    deliver_signals();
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
