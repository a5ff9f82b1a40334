/* Everything is decided before anything is removed. */
#include "offsite/prune.h"

#include <assert.h>
#include <stdlib.h>

#include "base/minmax.h"
#include "os/env.h"

struct pruner {
    const struct catalog *catalog;
    const struct history *history;
    uint64_t now_ms;
    uint64_t bucket_now_ms; /* for the times at which objects were modified */
    bool *is_named;         /* for each object of the catalog: a base that stays names this file */
    /* Files that were uploaded before this time stay, because a base that cannot be read may name
     * them. 0: all bases could be read. */
    uint64_t keep_files_before_ms;
    /* The base from which the oldest moment to keep is restored; NULL: all bases stay. */
    const struct object *anchor;
    size_t removed;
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

/* Finds the anchor, the oldest base that stays: it is the newest of the first `old_count` bases
 * that has all its files. Marks the files of that base and of all newer ones as needed. If there is
 * no anchor, all bases stay. */
static enum varve_status bases_keep(struct pruner *pruner, size_t old_count)
{
    const struct history *history = pruner->history;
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

/* Marks the files of all bases (full backups) of another history, that is of another store in the
 * same bucket, as needed. That history is never pruned, because it may be the only copy of a lost
 * store. */
static enum varve_status other_history_keep(struct pruner *pruner, const struct history *history)
{
    for (size_t i = 0; i < history->base_count; i++) {
        const struct object *base = &history->bases[i];
        bool is_complete = false;
        const enum varve_status status = base_keep(pruner, base, &is_complete);

        /* VARVE_CORRUPT: the base is archived or damaged, so its files are not known. It can name
         * only files that were uploaded before it, so keep all of those. Add a grace period,
         * because a store that was restored from it uploads the same files again soon afterwards,
         * which renews their times. */
        if (status == VARVE_CORRUPT)
            pruner->keep_files_before_ms =
                max_u64(pruner->keep_files_before_ms, base->modified_ms + PRUNE_GRACE_MS);
        else if (status != VARVE_OK)
            return status;
    }
    return VARVE_OK;
}

/* Whether a lifecycle rule archives files. Those that are in use are then sent again and again. */
static bool has_archived_file(const struct catalog *catalog)
{
    for (size_t i = 0; i < catalog->count; i++)
        if (catalog->objects[i].kind == OBJECT_FILE && catalog->objects[i].is_archived)
            return true;
    return false;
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
    case OBJECT_FILE:
        /* A base that cannot be read may name any file from before keep_files_before_ms. */
        return is_old && !pruner->is_named[object - pruner->catalog->objects] &&
               object->modified_ms >= pruner->keep_files_before_ms;
    case OBJECT_TEMPORARY:
        return is_old;
    case OBJECT_FORK:
    case OBJECT_MARK:
        break;
    }
    return false;
}

/* Removes the obsolete objects of one kind. */
static enum varve_status kind_remove(struct pruner *pruner, enum object_kind kind)
{
    const struct catalog *catalog = pruner->catalog;
    for (size_t i = 0; i < catalog->count; i++) {
        const struct object *object = &catalog->objects[i];
        if (object->kind != kind || !is_obsolete(pruner, object))
            continue;
        RETURN_UNLESS_OK(bucket_remove(catalog->bucket, object->name, pruner->error));
        pruner->removed++;
    }
    return VARVE_OK;
}

/* Decides which bases (full backups) and files stay in the bucket, and records that in the pruner.
 * Removes nothing. `keep_ms` is the retention period, and `every_ms` the planned time between two
 * bases. */
static enum varve_status needed_objects_find(struct pruner *pruner, uint64_t keep_ms,
                                             uint64_t every_ms)
{
    /* Measure the age of objects by the bucket's own clock, as its newest object shows it. If this
     * machine's clock were ahead, running uploads would look old. */
    const struct catalog *catalog = pruner->catalog;
    for (size_t i = 0; i < catalog->count; i++)
        pruner->bucket_now_ms = max_u64(pruner->bucket_now_ms, catalog->objects[i].modified_ms);
    pruner->bucket_now_ms = min_u64(pruner->bucket_now_ms, pruner->now_ms);

    /* Keep the bases that the retention period needs, and all bases of other stores (histories). */
    RETURN_UNLESS_OK(bases_keep(pruner, old_bases_count(pruner, keep_ms, every_ms)));
    for (size_t i = 0; i < catalog->history_count; i++)
        if (&catalog->histories[i] != pruner->history)
            RETURN_UNLESS_OK(other_history_keep(pruner, &catalog->histories[i]));

    /* If a base of another history cannot be read, its files are not known, so all that were
     * uploaded until shortly after it stay. But if a lifecycle rule archives files, those in use
     * are uploaded again, and get a newer time. Then no time is safe, and all files stay. */
    const bool has_unreadable_base = pruner->keep_files_before_ms != 0;
    if (has_unreadable_base && has_archived_file(catalog))
        pruner->keep_files_before_ms = UINT64_MAX;
    return VARVE_OK;
}

enum varve_status prune(const struct catalog *catalog, const struct history *history,
                        uint64_t keep_ms, uint64_t every_ms, size_t *ret_removed,
                        struct varve_error *ret_error)
{
    /* Bases go first, so that no base is ever left without its files or its changes. */
    static const enum object_kind order[] = {OBJECT_BASE, OBJECT_CHANGES, OBJECT_IDLE, OBJECT_FILE,
                                             OBJECT_TEMPORARY};
    struct pruner pruner = {.catalog = catalog,
                            .history = history,
                            .now_ms = env_wall_ms(env_posix()),
                            .is_named = calloc(catalog->count, sizeof(bool)),
                            .error = ret_error};
    *ret_removed = 0;
    if (pruner.is_named == NULL)
        return error_no_memory(ret_error);

    enum varve_status status = needed_objects_find(&pruner, keep_ms, every_ms);
    for (size_t i = 0; status == VARVE_OK && i < ARRAY_COUNT(order); i++)
        status = kind_remove(&pruner, order[i]);

    free(pruner.is_named);
    *ret_removed = pruner.removed;
    return status;
}
