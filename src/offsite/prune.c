/* Bases are removed first, so that no base is ever left without its files or its changes. */
#include "offsite/prune.h"

#include <assert.h>
#include <stdlib.h>

#include "base/minmax.h"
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

/* Removes the obsolete objects of one kind that `catalog` has. */
static enum varve_status kind_remove(struct pruner *pruner, const struct catalog *catalog,
                                     enum object_kind kind)
{
    for (size_t i = 0; i < catalog->count; i++) {
        const struct object *object = &catalog->objects[i];
        if (object->kind != kind || !is_obsolete(pruner, object))
            continue;
        RETURN_UNLESS_OK(bucket_remove(catalog->bucket, object->name, pruner->error));
        pruner->removed.objects++;
        pruner->removed.bases += kind == OBJECT_BASE;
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
