/*
 * If a bucket has several stores or timelines that could be meant, this file does not guess. It
 * lists them, and the user chooses with --history. The listing does not show which groups form a
 * sharded store, so that is found out while they are restored.
 */
#include "programs/common/bucket_restore.h"

#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/minmax.h"
#include "base/text/decimal.h"
#include "engine/core/store_dir.h"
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
static bool parse_until(const char *text, uint64_t now_ms, struct restore_request *request)
{
    int64_t revision = 0;
    if (digits_read_signed(varve_slice_str(text), &revision)) {
        request->until_revision = (uint64_t)revision;
        return revision >= 0;
    }

    char reason[FLAG_TEXT_BYTES];
    uint64_t ago_ms = 0;
    if (flag_read(&(struct flag){"until", FLAG_DURATION}, text, &ago_ms, reason)) {
        request->until_ms = left_of(now_ms, ago_ms);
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

enum varve_status bucket_restore_fail_usage(struct bucket_restore *job,
                                            struct varve_error *ret_error)
{
    job->is_usage_error = true;
    return error_set(ret_error, VARVE_INVALID, "an option is wrong or missing");
}

/* Lists the periods that the bucket can restore, after the user has been told to choose. Fails with
 * a usage error, unless the listing itself fails. */
static enum varve_status list_choices(struct bucket_restore *job, struct varve_error *ret_error)
{
    char line[RECOVERY_WINDOW_TEXT_BYTES];
    struct recovery_windows windows = {0};
    const enum varve_status status =
        recovery_windows_find(&job->catalog, &job->request.log, &windows, ret_error);
    print_line(stderr, "%s", RECOVERY_WINDOW_HEADER);
    for (size_t i = 0; i < windows.count; i++)
        print_line(stderr, "%s", recovery_window_format(&windows.at[i], line));
    free(windows.at);
    return status == VARVE_OK ? bucket_restore_fail_usage(job, ret_error) : status;
}

/* Asks the user to choose among `matches` histories of one store, or of `group` if that is not
 * NULL. */
static enum varve_status ask_for_history(struct bucket_restore *job, size_t matches,
                                         const char *group, struct varve_error *ret_error)
{
    if (print_diverged_timelines(job))
        SAY(job,
            "the store was rolled back, or has lost writes; choose one of these timelines with "
            "--history. The newest may be an old snapshot of the machine");
    else if (group != NULL)
        SAY(job,
            "%s has %zu stores that may be the group %s; choose one with --history, which you can "
            "repeat for other groups",
            job->address, matches, group);
    else
        SAY(job,
            "%s has %zu stores; choose one with --history. The newest may be an "
            "empty one that has started in place of the lost one",
            job->address, matches);
    return list_choices(job, ret_error);
}

/* Choosing folders */

/* Whether the two folders cannot both be restored: they are of the same group, or one is of a whole
 * store. */
static bool are_rivals(const struct history *a, const struct history *b)
{
    return a->group == NULL || b->group == NULL || strcmp(a->group, b->group) == 0;
}

static bool rival_is_named(const struct bucket_restore *job, const struct history *history)
{
    for (size_t i = 0; i < job->folder_count; i++) {
        if (job->folders[i].reason == FOLDER_NAMED &&
            are_rivals(&job->folders[i].timeline, history))
            return true;
    }
    return false;
}

/* Whether --group rules the folder out. One without a label may be that of the group: version 0.5.0
 * has written none, and a label can be lost. */
static bool is_of_other_group(const struct bucket_restore *job, const struct history *history)
{
    if (job->group == NULL)
        return false;
    if (history->group == NULL)
        return !job->may_be_unsharded && catalog_has_label(&job->catalog, job->group);
    return strcmp(history->group, job->group) != 0;
}

enum varve_status bucket_restore_check_choice(struct bucket_restore *job,
                                              const struct restored_folder *folder,
                                              struct varve_error *ret_error)
{
    size_t matches = 0; /* this one counts too */
    for (size_t i = 0; i < job->folder_count; i++)
        matches += are_rivals(&job->folders[i].timeline, &folder->timeline);
    if (matches > 1)
        return ask_for_history(job, matches, folder->timeline.group, ret_error);

    if (folder->memory.data != NULL) /* the user has selected one of its timelines */
        return VARVE_OK;
    const enum varve_status status =
        timeline_check(&job->catalog, &folder->timeline, &job->request.log, ret_error);
    if (status != VARVE_CONFLICT)
        return status;
    SAY(job,
        "a server and its clone have both written to %s; choose one of these timelines with "
        "--history",
        job->address);
    return bucket_restore_fail_usage(job, ret_error);
}

static struct restored_folder *add_folder(struct bucket_restore *job, const struct history *history,
                                          enum folder_reason reason)
{
    struct restored_folder *folder = &job->folders[job->folder_count++];
    folder->timeline = *history;
    folder->reason = reason;
    return folder;
}

/* Selects what the user has named with one --history. That is a history's id in hexadecimal, or
 * ID.REVISION for the timeline within that history which ends at this revision. */
static enum varve_status choose_named_history(struct bucket_restore *job, const char *name,
                                              struct varve_error *ret_error)
{
    char *rest = NULL;
    int64_t end = 0;
    const struct history *history = catalog_find_history(&job->catalog, strtoull(name, &rest, 16));
    const bool has_end = *rest == '.' && digits_read_signed(varve_slice_str(rest + 1), &end);
    if (history == NULL || (*rest != '\0' && !has_end)) {
        SAY(job, "%s has no history %s", job->address, name);
        return list_choices(job, ret_error);
    }

    /* The same options may serve to restore one group after the other. */
    if (history->group != NULL && is_of_other_group(job, history))
        return VARVE_OK;
    if (rival_is_named(job, history)) {
        SAY(job, "--history %s does not fit the other options: name at most one for each group",
            name);
        return list_choices(job, ret_error);
    }

    struct restored_folder *folder = add_folder(job, history, FOLDER_NAMED);
    if (!has_end)
        return VARVE_OK;
    return timeline_select(&job->catalog, history, (uint64_t)end, &folder->memory,
                           &folder->timeline, ret_error);
}

static const struct server_position *server_of(const struct bucket_restore *job,
                                               const struct history *history)
{
    return server_find(job->servers, job->server_count, history->id);
}

/* Whether the folder may be of a group that has left the store of the servers. No server can vouch
 * for it, so another labeled folder must be known to be meant. */
static bool is_of_former_group(const struct bucket_restore *job, const struct history *history)
{
    if (history->group == NULL)
        return false;
    for (size_t i = 0; i < job->server_count; i++) {
        if (strcmp(job->servers[i].group, history->group) == 0)
            return false;
    }
    for (size_t i = 0; i < job->catalog.history_count; i++) {
        if (job->catalog.histories[i].group != NULL &&
            server_of(job, &job->catalog.histories[i]) != NULL)
            return true;
    }
    return job->histories->given;
}

/* Adds each folder that the user has not named, but that may be meant. */
static void add_remaining_histories(struct bucket_restore *job)
{
    for (size_t i = 0; i < job->catalog.history_count; i++) {
        const struct history *history = &job->catalog.histories[i];
        if (is_of_other_group(job, history) || rival_is_named(job, history))
            continue;
        if (server_of(job, history) != NULL)
            add_folder(job, history, FOLDER_OF_SERVER);
        else if (job->server_count == 0 || is_of_former_group(job, history))
            add_folder(job, history, FOLDER_FOUND);
    }
}

/* Fills job->folders, or asks the user to choose and fails. */
static enum varve_status choose_folders(struct bucket_restore *job, struct varve_error *ret_error)
{
    job->folders = calloc(job->catalog.history_count, sizeof *job->folders);
    if (job->folders == NULL)
        return error_no_memory(ret_error);
    for (size_t i = 0; i < job->histories->number; i++)
        RETURN_UNLESS_OK(choose_named_history(job, job->histories->texts[i], ret_error));
    add_remaining_histories(job);
    if (job->folder_count > 0)
        return VARVE_OK;

    const bool has_labels = catalog_has_label(&job->catalog, NULL);
    if (job->server_count == 0 ||
        (job->group != NULL && has_labels && !catalog_has_label(&job->catalog, job->group)))
        SAY(job, "%s has no backup of the group %s", job->address, job->group);
    else
        SAY(job,
            "%s is not a backup of this server, whose history is " HISTORY_FORMAT
            ". If you do want the values of another store, name it with --history",
            job->address, job->servers[0].history);
    return list_choices(job, ret_error);
}

enum varve_status bucket_restore_open(struct bucket_restore *job, struct varve_error *ret_error)
{
    job->request.log = (struct log){.write = log_line, .context = job};
    job->request.catalog = &job->catalog;
    job->request.until_revision = job->request.until_ms = RESTORE_NO_LIMIT;
    const uint64_t now_ms = server_clock_earliest_ms(&job->clock);
    if (job->until != NULL && !parse_until(job->until, now_ms, &job->request)) {
        SAY(job,
            "%s takes a revision, a time ago such as 90m, or a time with its zone, such "
            "as 2026-03-01T14:05:30Z or 2026-03-01T15:05+01:00",
            job->until_option);
        return bucket_restore_fail_usage(job, ret_error);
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
    RETURN_UNLESS_OK(choose_folders(job, ret_error));

    const uint64_t end_ms = groups_sort(job->folders, job->folder_count);

    /* The other folders are checked only once they turn out to be needed. */
    RETURN_UNLESS_OK(bucket_restore_check_choice(job, job->folders, ret_error));
    job->joins_groups = job->folders[0].timeline.group != NULL && job->group == NULL;
    if (job->folder_count > 1 && job->request.until_revision != RESTORE_NO_LIMIT) {
        SAY(job, "each group has its own revisions, so pass a time to %s, or add --group",
            job->until_option);
        return bucket_restore_fail_usage(job, ret_error);
    }

    /* A local time with a Z would give the newest state, with the very mistake to be undone.
     * The bucket's own times count too, because a server's clock may have been ahead. */
    char now[UTC_TEXT_BYTES];
    const uint64_t latest_ms = max_u64(now_ms, end_ms) + RECOVERY_TARGET_SKEW_MS;
    if (job->request.until_ms == RESTORE_NO_LIMIT || job->request.until_ms <= latest_ms)
        return VARVE_OK;
    SAY(job, "%s %s is in the future; it is now %s. Check the date and the time zone",
        job->until_option, job->until, utc_format(now_ms, now));
    return bucket_restore_fail_usage(job, ret_error);
}

void bucket_restore_close(struct bucket_restore *job)
{
    for (size_t i = 0; i < job->folder_count; i++)
        buf_deinit(&job->folders[i].memory);
    free(job->folders);
    catalog_deinit(&job->catalog);
    bucket_close(&job->bucket);
}

/* Restoring */

/* Checks that a restored folder without a label is what the user has asked for: the whole store, or
 * the group in --group. Only its map can tell. If it is not, prints why and returns false. */
static bool check_unlabeled(const struct bucket_restore *job, const struct restored_folder *folder)
{
    /* An undo knows from the running store whose history this is, and checks that itself. */
    if (folder->timeline.group != NULL || job->server_count > 0)
        return true;

    const char *group = job->group;
    if (group == NULL && !group_is_whole_store(folder)) {
        SAY(job,
            "%s has only one group of a sharded store, without its label. If version 0.5.0 has not "
            "written it, objects have been deleted. To take only that group, add --group NAME",
            job->address);
        return false;
    }
    if (group == NULL || (job->may_be_unsharded && !folder->result.has_own_map))
        return true;
    if (!folder->result.has_own_map) {
        SAY(job, "the backup in %s does not specify a group; omit --group", job->address);
        return false;
    }

    /* A map lists its own group, and has handovers only with others. */
    if (slot_map_find(&folder->map, varve_slice_str(group)) < 0 ||
        slot_map_has_handover_with(&folder->map, group, NULL)) {
        SAY(job, "%s has no backup of the group %s", job->address, group);
        return false;
    }
    return true;
}

enum varve_status bucket_restore_folder(struct bucket_restore *job, struct restore_request request,
                                        struct restored_folder *folder, const char *store_path,
                                        struct varve_error *ret_error)
{
    struct progress progress = {0};
    request.history = &folder->timeline;
    request.map = &folder->map;
    request.progress = show_progress;
    request.context = &progress;
    const struct server_position *server = server_of(job, &folder->timeline);
    if (server != NULL)
        request.clock = server->clock;

    const enum varve_status status =
        restore_from_bucket(&request, store_path, &folder->result, ret_error);
    progress_end(&progress);
    if (status != VARVE_OK)
        return status;
    restore_find_slots(&folder->map, folder->timeline.group, &folder->slots);

    if (folder->result.passed_future)
        SAY(job, "warning: a clock was ahead, and was set back before that time. The restore "
                 "includes the commits of that period; to stop before them, specify a revision");
    if (folder->result.is_ambiguous)
        SAY(job, "warning: a clock was set back, so that time occurred twice. The restore stops at "
                 "the first; for the second, specify a revision");
    return VARVE_OK;
}

/* Restores the job's only folder like bucket_restore_folder. Leaves no store if that turns out not
 * to be what the user has asked for. */
static enum varve_status restore_only_folder(struct bucket_restore *job,
                                             struct restore_request request, const char *path,
                                             struct varve_error *ret_error)
{
    const bool keeps_dir = access(path, F_OK) == 0;
    RETURN_UNLESS_OK(bucket_restore_folder(job, request, job->folders, path, ret_error));
    if (check_unlabeled(job, job->folders))
        return VARVE_OK;
    RETURN_UNLESS_OK(store_dir_destroy(path, env_posix(), keeps_dir, ret_error));
    return bucket_restore_fail_usage(job, ret_error);
}

/* Leaves a folder's keys out of the store, and says why. Its damage then does not count either. */
static void leave_out(struct bucket_restore *job, struct restored_folder *folder, const char *why)
{
    SAY(job, "group %s is omitted: %s", folder->timeline.group, why);
    folder->is_left_out = true;
    folder->slots = (struct slot_set){0};
    folder->result = (struct restore_result){0};
}

static void forget_map(struct slot_map *map)
{
    map->group_count = map->handovers.count = 0;
}

/* Restores a group's folder like bucket_restore_folder, and says how far it has got. A sender may
 * have stopped long ago, and its folder would still fit the others. VARVE_OK also if the folder is
 * damaged or begins too late, since it may not be needed. `*ret_is_restored` is false then. */
static enum varve_status restore_group(struct bucket_restore *job, struct restore_request request,
                                       struct restored_folder *folder, const char *path,
                                       bool *ret_is_restored, struct varve_error *ret_error)
{
    if (folder != job->folders) /* bucket_restore_open has checked the first */
        RETURN_UNLESS_OK(bucket_restore_check_choice(job, folder, ret_error));
    const enum varve_status status = bucket_restore_folder(job, request, folder, path, ret_error);
    *ret_is_restored = status == VARVE_OK;

    char time[UTC_TEXT_BYTES];
    const char *group = folder->timeline.group;
    if (status == VARVE_OK) {
        SAY(job, "group %s has %u slots, at revision %" PRIu64 " of %s", group,
            slot_set_count(&folder->slots), folder->result.revision,
            utc_format(folder->result.time_ms, time));
        return VARVE_OK;
    }

    /* A group may have joined the store later. If it had slots, the coverage check misses them. */
    if (folder->result.lacks_base) {
        leave_out(job, folder, ret_error->text);
        return VARVE_OK;
    }

    SAY(job, "group %s cannot be restored", group);
    if (status != VARVE_CORRUPT)
        return status;
    folder->damage = *ret_error;
    forget_map(&folder->map); /* it may be half read */
    return VARVE_OK;
}

/* Sets folder->store_map to the last map that the folder can restore. It downloads the newest base
 * without its tables, and the changes up to any gap. If the folder is too damaged even for that,
 * that map has no groups. */
static enum varve_status read_last_map(struct bucket_restore *job, struct restored_folder *folder,
                                       struct varve_error *ret_error)
{
    const struct history *history = &folder->timeline;
    if (history->base_count == 0)
        return VARVE_OK;
    struct scratch scratch;
    RETURN_UNLESS_OK(scratch_create(&scratch, "map", ret_error));

    const struct restore_request request = {
        .catalog = &job->catalog,
        .history = history,
        .until_revision = chain_end(history, &history->bases[history->base_count - 1]).revision,
        .until_ms = RESTORE_NO_LIMIT,
        .start = varve_slice_str("\x01"), /* no key is wanted, and few tables have these */
        .end = varve_slice_str("\x02"),
        .env = &scratch.disk.env,
        .map = &folder->store_map};
    struct restore_result result;
    enum varve_status status = restore_from_bucket(&request, scratch.path, &result, ret_error);
    if (status == VARVE_CORRUPT) {
        forget_map(&folder->store_map);
        status = VARVE_OK;
    }
    const enum varve_status removed =
        scratch_remove(&scratch, status == VARVE_OK ? ret_error : NULL);
    return status != VARVE_OK ? status : removed;
}

/* Checks that the folder with this index is of the same store as those before it. If it is not, it
 * is left out, provided that they were chosen for a stronger reason. Otherwise nothing says which
 * store is meant, so this asks the user, and fails. */
static enum varve_status check_store(struct bucket_restore *job, size_t index, bool is_restored,
                                     struct varve_error *ret_error)
{
    struct restored_folder *folder = &job->folders[index];
    if (folder->map.group_count > 0)
        folder->store_map = folder->map;
    else if (job->folder_count > 1) /* it was not restored, or not sharded yet at that time */
        RETURN_UNLESS_OK(read_last_map(job, folder, ret_error));

    const bool is_unreadable = !is_restored && folder->store_map.group_count == 0;
    if (is_unreadable || groups_are_one_store(job->folders, index))
        return VARVE_OK;

    if (folder->reason < job->folders[0].reason) {
        leave_out(job, folder, "it belongs to another store");
        forget_map(&folder->map);
        forget_map(&folder->store_map);
        return VARVE_OK;
    }
    SAY(job,
        "%s has several stores: the groups %s and %s have no node in common in their maps. Choose "
        "one with --history, and name no group of another",
        job->address, job->folders[0].timeline.group, folder->timeline.group);
    return list_choices(job, ret_error);
}

/* What bucket_restore_each does with each folder. */
struct visitor {
    const char *path;
    bool keeps_dir; /* `path` has existed before */
    struct restore_request request;
    restored_folder_fn use;
    void *context;
};

/* Unless `status` is a failure or `is_used` is false, hands the restored store to the visitor. Then
 * removes that store in any case. */
static enum varve_status use_and_remove(const struct visitor *visitor,
                                        const struct restored_folder *folder, bool is_used,
                                        enum varve_status status, struct varve_error *ret_error)
{
    if (status == VARVE_OK && is_used)
        status = visitor->use(visitor->context, visitor->path, folder, ret_error);
    const enum varve_status removed = store_dir_destroy(
        visitor->path, env_posix(), visitor->keeps_dir, status == VARVE_OK ? ret_error : NULL);
    return status != VARVE_OK ? status : removed;
}

/* Restores the group's folder with this index if it is needed, and hands it to the visitor if it is
 * a part of the store. */
static enum varve_status visit_group(struct bucket_restore *job, const struct visitor *visitor,
                                     size_t index, struct varve_error *ret_error)
{
    struct restored_folder *folder = &job->folders[index];
    const bool is_needed = !groups_suffice(job->folders, index, folder);

    /* A folder that is not needed matters only if it may be the store that the user wants. */
    if (!is_needed && (folder->reason < job->folders[0].reason ||
                       groups_mention(job->folders, index, folder->timeline.group)))
        return VARVE_OK;

    bool is_restored = false;
    if (is_needed)
        RETURN_UNLESS_OK(
            restore_group(job, visitor->request, folder, visitor->path, &is_restored, ret_error));
    const enum varve_status status = check_store(job, index, is_restored, ret_error);
    if (!is_restored)
        return status;

    /* No sender follows a removed group, so its folder may keep its slots for ever. */
    if (status == VARVE_OK && groups_supersede(job->folders, index, folder))
        leave_out(job, folder, "other groups have since taken over all its slots");
    return use_and_remove(visitor, folder, slot_set_count(&folder->slots) > 0, status, ret_error);
}

enum varve_status bucket_restore_each(struct bucket_restore *job, const char *path, struct env *env,
                                      restored_folder_fn use, void *context,
                                      struct varve_error *ret_error)
{
    struct visitor visitor = {path, access(path, F_OK) == 0, job->request, use, context};
    visitor.request.env = env;
    if (!job->joins_groups) {
        RETURN_UNLESS_OK(restore_only_folder(job, visitor.request, path, ret_error));
        return use_and_remove(&visitor, job->folders, /* is_used */ true, VARVE_OK, ret_error);
    }

    for (size_t i = 0; i < job->folder_count; i++)
        RETURN_UNLESS_OK(visit_group(job, &visitor, i, ret_error));

    /* Only now is it known whether a damaged folder was needed. */
    for (size_t i = 0; i < job->folder_count; i++) {
        struct restored_folder *folder = &job->folders[i];
        if (folder->is_left_out || slot_set_count(&folder->slots) > 0)
            continue;
        if (groups_suffice(job->folders, job->folder_count, folder)) {
            leave_out(job, folder, "other groups own all slots");
        } else if (folder->damage.status != VARVE_OK) {
            *ret_error = folder->damage;
            return ret_error->status;
        }
    }
    return groups_check_coverage(job->folders, job->folder_count, &job->bucket, ret_error);
}

/* The plain store into which the groups are copied. */
struct joining {
    struct bucket_restore *job;
    struct scratch scratch; /* for one group at a time */
    struct varve_db *db;
    uint64_t wall_ms; /* the earliest in the clock readings of the copied groups */
};

static enum varve_status copy_group(void *context, const char *path,
                                    const struct restored_folder *folder,
                                    struct varve_error *ret_error)
{
    struct joining *joining = context;
    struct restore_request request = joining->job->request;
    request.history = &folder->timeline;
    request.env = &joining->scratch.disk.env;
    joining->wall_ms = min_u64(joining->wall_ms, folder->result.clock.wall_ms);
    return group_copy_keys(&request, path, &folder->slots, joining->db,
                           joining->job->stop_requested, ret_error);
}

/* The callback of staged_dir_build_store: leaves a store with the keys of all groups in `path`. */
static enum varve_status join_groups(void *context, const char *path, struct varve_error *ret_error)
{
    struct joining *joining = context;
    struct bucket_restore *job = joining->job;
    enum varve_status status =
        restore_open_store(&job->request, path, /* creates */ true, &joining->db, ret_error);
    if (status == VARVE_OK)
        status = bucket_restore_each(job, joining->scratch.path, &joining->scratch.disk.env,
                                     copy_group, joining, ret_error);

    /* Each group has its own store time, so the expiries were copied as Unix times. Starting at the
     * earliest wall clock keeps one that is ahead from expiring the keys of other groups. */
    if (status == VARVE_OK)
        varve_clock_adopt(joining->db, (struct clock_reading){joining->wall_ms, joining->wall_ms});
    return restore_close_store(path, joining->db, status, ret_error);
}

enum varve_status bucket_restore_run(struct bucket_restore *job, const char *store_path,
                                     struct varve_error *ret_error)
{
    if (!job->joins_groups)
        return restore_only_folder(job, job->request, store_path, ret_error);

    struct joining joining = {.job = job, .wall_ms = UINT64_MAX};
    RETURN_UNLESS_OK(scratch_create(&joining.scratch, "group", ret_error));
    const enum varve_status status =
        staged_dir_build_store(env_posix(), store_path, join_groups, &joining, ret_error);
    const enum varve_status removed =
        scratch_remove(&joining.scratch, status == VARVE_OK ? ret_error : NULL);
    return status != VARVE_OK ? status : removed;
}
