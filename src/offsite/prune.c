/* Everything is decided before anything is removed. */
#include "offsite/prune.h"

#include <stdlib.h>

#include "base/minmax.h"
#include "os/env.h"

struct pruner {
    const struct catalog *catalog;
    const struct history *history;
    uint64_t now_ms;
    uint64_t bucket_now_ms; /* for the times at which objects were modified */
    bool *is_named;         /* for each object of the catalog: a base that stays names this file */
    /* Files from before this time stay, because a base that cannot be read may name them. */
    uint64_t protected_until_ms;
    /* The base from which the oldest moment to keep is restored; NULL: all bases stay. */
    const struct object *anchor;
    size_t removed;
    struct varve_error *error;
};

/* Reads a base that stays, and marks its files. */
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

/* Returns how many bases, from the oldest on, are from before the retention period. A clock can
 * jump, so the age of a base is the sum of the steps from it to the newest one. No step counts for
 * more than `every_ms`, and the longest, which may be a jump, does not count at all. */
static size_t old_bases_count(const struct pruner *pruner, uint64_t keep_ms, uint64_t every_ms)
{
    const struct object *bases = pruner->history->bases;
    uint64_t sum_ms = 0, longest_ms = 0;
    for (size_t count = pruner->history->base_count - 1; count > 0; count--) {
        const uint64_t time_ms = bases[count - 1].time_ms;
        const uint64_t step_ms = min_u64(left_of(bases[count].time_ms, time_ms), every_ms);
        sum_ms += step_ms;
        longest_ms = max_u64(longest_ms, step_ms);

        /* This machine's clock can still keep a base, but not one from its future. */
        const bool is_recent = time_ms <= pruner->now_ms && pruner->now_ms - time_ms < keep_ms;
        if (sum_ms - longest_ms >= keep_ms && !is_recent)
            return count;
    }
    return 0;
}

/* Keeps the bases of the pruned history from the newest back to the anchor. The first `old_count`
 * may be the anchor, but only with all their files. */
static enum varve_status bases_keep(struct pruner *pruner, size_t old_count)
{
    const struct history *history = pruner->history;
    for (size_t i = history->base_count; i-- > 0;) {
        bool is_complete = false;
        const enum varve_status status = base_keep(pruner, &history->bases[i], &is_complete);
        if (status != VARVE_OK)
            return status;
        if (i < old_count && is_complete) {
            pruner->anchor = &history->bases[i];
            break;
        }
    }
    return VARVE_OK;
}

/* Keeps all bases of another history: it may be the only copy of a lost store. */
static enum varve_status other_history_keep(struct pruner *pruner, const struct history *history)
{
    for (size_t i = 0; i < history->base_count; i++) {
        const struct object *base = &history->bases[i];
        bool is_complete = false;
        const enum varve_status status = base_keep(pruner, base, &is_complete);

        /* An archived base can name only files that were sent before it. A store that was restored
         * from it has sent those again soon afterwards, so allow some time for that. */
        if (status == VARVE_CORRUPT)
            pruner->protected_until_ms =
                max_u64(pruner->protected_until_ms, base->modified_ms + PRUNE_GRACE_MS);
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

static bool is_obsolete(const struct pruner *pruner, const struct object *object)
{
    const bool may_go = pruner->anchor != NULL && object->history == pruner->history->id;
    const bool is_old = left_of(pruner->bucket_now_ms, object->modified_ms) > PRUNE_GRACE_MS;
    switch (object->kind) {
    case OBJECT_BASE:
        return may_go && object < pruner->anchor;
    case OBJECT_CHANGES: /* those that end at the anchor tell a sender where to continue */
    case OBJECT_IDLE:
        return may_go && object->last < pruner->anchor->last;
    case OBJECT_FILE:
        return is_old && !pruner->is_named[object - pruner->catalog->objects] &&
               object->modified_ms >= pruner->protected_until_ms;
    case OBJECT_TEMPORARY:
        return is_old;
    case OBJECT_FORK:
    case OBJECT_MARK:
        break;
    }
    return false;
}

static enum varve_status kind_remove(struct pruner *pruner, enum object_kind kind)
{
    const struct catalog *catalog = pruner->catalog;
    for (size_t i = 0; i < catalog->count; i++) {
        const struct object *object = &catalog->objects[i];
        if (object->kind != kind || !is_obsolete(pruner, object))
            continue;
        const enum varve_status status =
            bucket_remove(catalog->bucket, object->name, pruner->error);
        if (status != VARVE_OK)
            return status;
        pruner->removed++;
    }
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
    enum varve_status status = pruner.is_named != NULL ? VARVE_OK : error_no_memory(ret_error);

    /* The bucket has a clock of its own. If this machine's is ahead, running uploads look old. */
    for (size_t i = 0; i < catalog->count; i++)
        pruner.bucket_now_ms = max_u64(pruner.bucket_now_ms, catalog->objects[i].modified_ms);
    pruner.bucket_now_ms = min_u64(pruner.bucket_now_ms, pruner.now_ms);

    if (status == VARVE_OK)
        status = bases_keep(&pruner, old_bases_count(&pruner, keep_ms, every_ms));
    for (size_t i = 0; status == VARVE_OK && i < catalog->history_count; i++)
        if (&catalog->histories[i] != history)
            status = other_history_keep(&pruner, &catalog->histories[i]);

    /* The time of a file that was sent again does not show which bases may name it. */
    if (pruner.protected_until_ms != 0 && has_archived_file(catalog))
        pruner.protected_until_ms = UINT64_MAX;

    for (size_t i = 0; status == VARVE_OK && i < ARRAY_COUNT(order); i++)
        status = kind_remove(&pruner, order[i]);

    free(pruner.is_named);
    *ret_removed = pruner.removed;
    return status;
}
