/* Pruning removes bases first, so that no base is ever left without its files or its changes. */
#include "offsite/prune.h"

#include <assert.h>
#include <stdlib.h>

#include "base/minmax.h"
#include "offsite/base_backup.h"
#include "offsite/timeline.h"
#include "os/env.h"
#include "os/utc.h"

struct pruner {
    const struct catalog *catalog;
    const struct history *history;
    uint64_t now_ms;
    uint64_t bucket_now_ms; /* for the times at which objects were modified */
    bool *is_named;         /* for each object of the catalog: a base that stays names this file */
    /* The base from which the oldest moment to keep is restored; NULL: all bases stay. */
    const struct object *anchor;
    struct pruned removed;
    struct varve_error *error;
};

/* Reads a base that stays, and marks the files that it names, so that they stay too. Sets
 * `*ret_is_complete` if the bucket has all of them. */
static enum varve_status base_keep(struct pruner *pruner, const struct object *object,
                                   bool *ret_is_complete)
{
    const struct catalog *catalog = pruner->catalog;
    struct base base = {0};
    const enum varve_status status = catalog_get_base(catalog, object, &base, pruner->error);
    for (size_t i = 0; i < base.list.count; i++) {
        char name[OBJECT_NAME_BYTES];
        const struct object *file = catalog_find(catalog, base_file_name(&base, i, name));
        if (file != NULL)
            pruner->is_named[file - catalog->objects] = true;
    }
    *ret_is_complete = status == VARVE_OK && catalog_check_base(catalog, &base, NULL) == VARVE_OK;
    base_deinit(&base);
    return status;
}

/* Returns how many bases, from the oldest on, are older than the retention period `keep_ms`. Clocks
 * can jump, so the age of a base is not read from a clock. It is the sum of the time steps between
 * the bases from it to the newest one. No step counts for more than `every_ms`, the planned time
 * between two bases, and the longest, which may be a jump, does not count at all. */
static size_t old_bases_count(const struct pruner *pruner, uint64_t keep_ms, uint64_t every_ms)
{
    assert(pruner->history->base_count > 0);
    const struct object *bases = pruner->history->bases;
    uint64_t sum_ms = 0, longest_ms = 0;
    for (size_t count = pruner->history->base_count - 1; count > 0; count--) {
        const uint64_t time_ms = bases[count - 1].time_ms;
        const uint64_t step_ms = min_u64(left_of(bases[count].time_ms, time_ms), every_ms);
        sum_ms += step_ms;
        longest_ms = max_u64(longest_ms, step_ms);

        /* Also keep a base that is recent by this machine's clock, unless it lies in the future. */
        const bool is_recent = time_ms <= pruner->now_ms && pruner->now_ms - time_ms < keep_ms;
        if (sum_ms - longest_ms >= keep_ms && !is_recent)
            return count;
    }
    return 0;
}

/* Finds the anchor, the oldest base that stays, and marks the files of that base and of all newer
 * ones as needed. The retention period needs the newest base from before it that has all its files.
 * If there is no anchor, all bases stay. */
static enum varve_status bases_keep(struct pruner *pruner, struct retention retention)
{
    const struct history *history = pruner->history;
    const size_t old_count = old_bases_count(pruner, retention.keep_ms, retention.every_ms);
    for (size_t i = history->base_count; i-- > 0;) {
        bool is_complete = false;
        RETURN_UNLESS_OK(base_keep(pruner, &history->bases[i], &is_complete));
        if (i < old_count && is_complete) {
            pruner->anchor = &history->bases[i];
            break;
        }
    }
    return VARVE_OK;
}

/* Marks the files of all bases (full backups) of the other histories, that is of other stores in
 * the same bucket, as needed. Those are never pruned, because each may be the only copy of a lost
 * store. Fails if such a base cannot be read, since it may then need any file. */
static enum varve_status other_histories_keep(struct pruner *pruner)
{
    const struct catalog *catalog = pruner->catalog;
    for (size_t i = 0; i < catalog->count; i++) {
        const struct object *object = &catalog->objects[i];
        bool is_complete = false;
        if (object->kind == OBJECT_BASE && object->history != pruner->history->id)
            RETURN_UNLESS_OK(base_keep(pruner, object, &is_complete));
    }
    return VARVE_OK;
}

/* True if the object can be removed. Bases and changes of the pruned history can if they are before
 * the anchor, the oldest base that stays. A file can if no base that stays names it, and it is too
 * old to belong to an upload that is still running. */
static bool is_obsolete(const struct pruner *pruner, const struct object *object)
{
    const bool is_prunable = pruner->anchor != NULL && object->history == pruner->history->id;
    const bool is_old = left_of(pruner->bucket_now_ms, object->modified_ms) > PRUNE_GRACE_MS;
    switch (object->kind) {
    case OBJECT_BASE:
        return is_prunable && object < pruner->anchor;
    case OBJECT_CHANGES: /* those that end at the anchor tell a sender where to continue */
    case OBJECT_IDLE:
        return is_prunable && object->last < pruner->anchor->last;
    case OBJECT_CLOCK:
        return is_prunable && object != pruner->history->clock;
    case OBJECT_FILE:
        return is_old && !pruner->is_named[object - pruner->catalog->objects];
    case OBJECT_TEMPORARY:
        return is_old;
    case OBJECT_FORK:
    case OBJECT_LABEL:
    case OBJECT_MARK:
        break;
    }
    return false;
}

static enum varve_status object_remove(struct pruner *pruner, const struct object *object)
{
    RETURN_UNLESS_OK(bucket_remove(pruner->catalog->bucket, object->name, pruner->error));
    pruner->removed.objects++;
    pruner->removed.bases += object->kind == OBJECT_BASE;
    return VARVE_OK;
}

/* Removes the obsolete objects of one kind that `catalog` has. */
static enum varve_status kind_remove(struct pruner *pruner, const struct catalog *catalog,
                                     enum object_kind kind)
{
    for (size_t i = 0; i < catalog->count; i++) {
        const struct object *object = &catalog->objects[i];
        if (object->kind == kind && is_obsolete(pruner, object))
            RETURN_UNLESS_OK(object_remove(pruner, object));
    }
    return VARVE_OK;
}

/* Lists the changes from before the anchor, and removes them. */
static enum varve_status changes_remove(struct pruner *pruner)
{
    if (pruner->anchor == NULL)
        return VARVE_OK;
    struct bucket *bucket = pruner->catalog->bucket;
    struct catalog old = {0};
    const struct changes_filter filter = {pruner->history->id, .high = pruner->anchor->last};
    const uint64_t disk = bucket->disk;
    enum varve_status status = catalog_read_filtered(&old, bucket, filter, pruner->error);

    /* A listing accepts a swapped disk. But all was decided for the first one, so removals from any
     * other must fail. */
    bucket->disk = disk;
    if (status == VARVE_OK)
        status = kind_remove(pruner, &old, OBJECT_CHANGES);
    catalog_deinit(&old);
    return status;
}

/* Does the work of prune. */
static enum varve_status pruner_run(struct pruner *pruner, struct retention retention)
{
    /* Measure the age of objects by the bucket's own clock, as its newest object shows it. If this
     * machine's clock were ahead, running uploads would look old. */
    const struct catalog *catalog = pruner->catalog;
    for (size_t i = 0; i < catalog->count; i++)
        pruner->bucket_now_ms = max_u64(pruner->bucket_now_ms, catalog->objects[i].modified_ms);
    pruner->bucket_now_ms = min_u64(pruner->bucket_now_ms, pruner->now_ms);

    RETURN_UNLESS_OK(bases_keep(pruner, retention));
    RETURN_UNLESS_OK(kind_remove(pruner, catalog, OBJECT_BASE));
    RETURN_UNLESS_OK(changes_remove(pruner));
    RETURN_UNLESS_OK(kind_remove(pruner, catalog, OBJECT_CLOCK));
    RETURN_UNLESS_OK(kind_remove(pruner, catalog, OBJECT_IDLE));
    RETURN_UNLESS_OK(kind_remove(pruner, catalog, OBJECT_TEMPORARY));

    /* All histories share the files. */
    RETURN_UNLESS_OK(other_histories_keep(pruner));
    return kind_remove(pruner, catalog, OBJECT_FILE);
}

enum varve_status prune(const struct catalog *catalog, const struct history *history,
                        struct retention retention, struct pruned *ret_removed,
                        struct varve_error *ret_error)
{
    struct pruner pruner = {.catalog = catalog,
                            .history = history,
                            .now_ms = env_wall_ms(env_posix()),
                            .is_named = calloc(catalog->count, sizeof(bool)),
                            .error = ret_error};
    *ret_removed = (struct pruned){0};
    if (pruner.is_named == NULL)
        return error_no_memory(ret_error);

    const enum varve_status status = pruner_run(&pruner, retention);
    free(pruner.is_named);
    *ret_removed = pruner.removed;
    return status;
}

/*
 * Removing a whole history.
 */

static bool has_complete_base_after(const struct catalog *catalog, const struct history *history,
                                    uint64_t after_ms)
{
    bool has_base = false;
    for (size_t i = history->base_count; !has_base && i-- > 0;) {
        struct base base = {0};
        has_base = history->bases[i].time_ms > after_ms &&
                   catalog_get_complete_base(catalog, &history->bases[i], &base, NULL) == VARVE_OK;
        base_deinit(&base);
    }
    return has_base;
}

bool prune_has_successor(const struct catalog *catalog, const struct history *history,
                         const struct server_position *server)
{
    uint64_t end_ms = history_end_ms(history);
    for (size_t i = 0; i < history->base_count; i++)
        end_ms = max_u64(end_ms, history->bases[i].time_ms);

    for (size_t i = 0; i < catalog->history_count; i++) {
        const struct history *other = &catalog->histories[i];
        if (timeline_share_store(other->id, server->history) &&
            other->highest <= server->revision && has_complete_base_after(catalog, other, end_ms))
            return true;
    }
    return false;
}

/* Removes the files that the base lists, except for those that are marked as needed. */
static enum varve_status base_files_remove(struct pruner *pruner, const struct object *object)
{
    const struct catalog *catalog = pruner->catalog;
    struct base base = {0};
    enum varve_status status = catalog_get_base(catalog, object, &base, pruner->error);
    if (status == VARVE_CORRUPT) /* once no base lists its files, ordinary pruning removes them */
        return VARVE_OK;

    for (size_t i = 0; status == VARVE_OK && i < base.list.count; i++) {
        char name[OBJECT_NAME_BYTES];
        const struct object *file = catalog_find(catalog, base_file_name(&base, i, name));
        if (file == NULL || pruner->is_named[file - catalog->objects])
            continue;
        pruner->is_named[file - catalog->objects] = true; /* so that it is removed only once */
        status = object_remove(pruner, file);
    }
    base_deinit(&base);
    return status;
}

/* Does the work of prune_history. */
static enum varve_status history_remove(struct pruner *pruner)
{
    const struct catalog *catalog = pruner->catalog;
    const struct history *history = pruner->history;
    RETURN_UNLESS_OK(other_histories_keep(pruner));
    for (size_t i = 0; i < history->base_count; i++)
        RETURN_UNLESS_OK(base_files_remove(pruner, &history->bases[i]));

    /* The catalog is sorted by name, so the bases go before the changes and the label. */
    for (size_t i = 0; i < catalog->count; i++)
        if (catalog->objects[i].history == history->id)
            RETURN_UNLESS_OK(object_remove(pruner, &catalog->objects[i]));
    return VARVE_OK;
}

enum varve_status prune_history(const struct catalog *catalog, const struct history *history,
                                struct pruned *ret_removed, struct varve_error *ret_error)
{
    struct pruner pruner = {.catalog = catalog,
                            .history = history,
                            .is_named = calloc(catalog->count, sizeof(bool)),
                            .error = ret_error};
    const enum varve_status status =
        pruner.is_named != NULL ? history_remove(&pruner) : error_no_memory(ret_error);
    free(pruner.is_named);
    *ret_removed = pruner.removed;
    return status;
}
