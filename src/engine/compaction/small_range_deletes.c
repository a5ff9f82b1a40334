/*
 * The keys under each tombstone are collected from the input and then from the merged runs, and are
 * sorted once for each part of the flush. A key that is already deleted gets no second tombstone.
 * "Keys that are already deleted" in engine/range_del/README.md says why that is safe.
 */
#include "engine/compaction/small_range_deletes.h"

#include <stdlib.h>

#include "base/minmax.h"
#include "engine/compaction/neighbor_runs.h"
#include "engine/table/merge_iterator.h"
#include "format/range_tombstone.h"

/* A range is small if it deletes at most this many entries, and reading it takes at most this many
 * bytes. Nor may it delete more than a tenth of `memtable_entries`. */
#define SMALL_ENTRIES_MAX 10000u
#define SMALL_FRACTION THRESHOLD(10u, 1)
#define SMALL_BYTES_MAX THRESHOLD((size_t)16 << 20, 64 << 10)
/* A range that overlaps more others than this stays a range. So a flush reads no entry more than a
 * few times, however its ranges lie. */
#define SMALL_OVERLAPS_MAX THRESHOLD(8u, 3)
/* A flush reads at most this much for all its ranges. */
#define FLUSH_BYTES_MAX THRESHOLD((size_t)256 << 20, 128 << 10)
/* A part of a flush ends when its point tombstones take this fraction of `memtable_bytes`. */
#define PART_FRACTION THRESHOLD(4u, 1024)

struct point {
    union {
        size_t offset; /* in points.keys, while that grows */
        const uint8_t *data;
    };
    uint32_t size;   /* of the internal key */
    bool is_written; /* the tombstone's own batch wrote the key, so it gets no point tombstone */
};

struct points {
    struct entry_iterator base;
    struct buf keys, array; /* internal keys; a struct point for each */
    size_t count, at;
    size_t bytes_read;
};

static struct point *point_at(const struct points *points, size_t index)
{
    return (struct point *)(void *)points->array.data + index;
}

static struct varve_slice point_key(const struct point *point)
{
    return varve_slice_of(point->data, point->size);
}

static enum varve_status point_add(struct points *points, struct varve_slice user_key,
                                   uint64_t sequence, bool is_written)
{
    const struct point point = {.offset = points->keys.size,
                                .size = (uint32_t)(user_key.size + ENTRY_TAG_BYTES),
                                .is_written = is_written};
    RETURN_UNLESS_OK(buf_append_slice(&points->keys, user_key));
    RETURN_UNLESS_OK(buf_append_fixed64(&points->keys, entry_tag(sequence, ENTRY_DELETE)));
    RETURN_UNLESS_OK(buf_append(&points->array, &point, sizeof point));
    points->count++;
    return VARVE_OK;
}

/* What is left for one range. */
struct allowance {
    size_t entries, bytes;
};

/* Adds a point tombstone to `points` for each entry of `source` that the range tombstone deletes,
 * unless it is deleted already. Charges what it reads to `left`. VARVE_TOO_LARGE: that is used up,
 * so the range is not small. Returns VARVE_NOT_ERASED for an entry that `erased_by_ms` excludes. */
static enum varve_status source_collect(const struct small_range_deletes *job,
                                        const struct range_tombstone *tombstone,
                                        struct entry_iterator *source, struct allowance *left,
                                        struct points *points)
{
    const struct tombstone_view earlier = tombstone_view_of(&job->ranges, tombstone->sequence - 1);
    const struct tombstone_view flushed = tombstone_view_of(&job->flushed_ranges, UINT64_MAX);
    uint8_t target[ENTRY_KEY_BYTES_MAX], deleted_room[ENTRY_KEY_BYTES_MAX];
    struct varve_slice deleted_key = {0}; /* of the last point tombstone that the range covers */

    source->ops->seek(source, entry_seek_key(target, tombstone->start));
    for (; source->valid; source->ops->next(source)) {
        const struct varve_slice key = entry_user_key(source->key);
        const uint64_t tag = entry_key_tag(source->key), sequence = entry_tag_sequence(tag);
        const bool is_covered = sequence < tombstone->sequence;
        if (!range_ends_after(tombstone->end, key))
            break;

        const size_t bytes = source->key.size + source->value.size;
        points->bytes_read += bytes;
        if (bytes > left->bytes)
            return VARVE_TOO_LARGE;
        left->bytes -= bytes;

        /* Skip what is deleted already: a point tombstone, the older entries of its key, which
         * follow it, and what an earlier range hides. Otherwise a range that grows from a fixed
         * start would delete the same keys in each flush, and would soon not be small. */
        if (is_covered && entry_tag_kind(tag) == ENTRY_DELETE)
            deleted_key = entry_user_key(entry_seek_key(deleted_room, key));
        if (varve_slice_compare(key, deleted_key) == 0 ||
            tombstone_view_hides(flushed, key, sequence) ||
            tombstone_view_hides(earlier, key, sequence))
            continue;
        if (sequence > tombstone->sequence) /* a newer entry is not deleted */
            continue;

        /* A large value counts although it is not read, because a range tombstone frees its space
         * sooner. */
        struct put put;
        RETURN_UNLESS_OK(entry_decode(tag, source->value, &put));
        if (put.reference.value_bytes > left->bytes || (is_covered && left->entries == 0))
            return VARVE_TOO_LARGE;
        if (expiry_has_passed(put.attributes.expires_at_ms, job->erased_by_ms))
            return VARVE_NOT_ERASED;
        left->bytes -= put.reference.value_bytes;
        if (is_covered)
            left->entries--;

        /* An entry with the tombstone's own sequence follows it in the same batch, and must
         * stay. */
        RETURN_UNLESS_OK(point_add(points, key, tombstone->sequence, /* is_written */ !is_covered));
    }
    return source->status;
}

/* Makes a run's iterator seek past what earlier flushes have deleted, and selects the run. */
static bool run_prepare(void *context, const struct run *run, struct entry_iterator *child)
{
    struct small_range_deletes *job = context;
    /* A range over damage must stay a range, because that can remove the damaged table. So the
     * flush has to meet the damage, even if its keys are deleted. */
    if (run->totals.quarantined == 0)
        run_iterator_skip_ranges(child, tombstone_view_of(&job->flushed_ranges, UINT64_MAX));
    return true;
}

/* Calls source_collect for the merged runs of the version. */
static enum varve_status runs_collect(struct small_range_deletes *job,
                                      const struct range_tombstone *tombstone,
                                      struct allowance *left)
{
    uint8_t end[ENTRY_KEY_BYTES_MAX];
    struct entry_iterator *runs = NULL;
    struct neighbor_runs all = {
        .tables = job->tables, .version = job->version, .prepare = run_prepare, .context = job};
    if (tombstone->end.size > 0)
        all.end = entry_seek_key(end, tombstone->end);
    enum varve_status status = neighbor_runs_open(&all, &runs);
    if (runs != NULL)
        status = source_collect(job, tombstone, runs, left, job->points);
    entry_iterator_free(runs);
    return status;
}

static bool overlaps_many(const struct tombstone_list *list,
                          const struct range_tombstone *tombstone)
{
    size_t overlaps = 0;
    for (size_t i = 0; i < list->count && overlaps <= SMALL_OVERLAPS_MAX; i++) {
        const struct range_tombstone *other = &list->items[i].tombstone;
        if (!range_ends_after(tombstone->end, other->start))
            break; /* the list is sorted by start */
        if (other != tombstone && range_ends_after(other->end, tombstone->start))
            overlaps++;
    }
    return overlaps > SMALL_OVERLAPS_MAX;
}

/* Tries to convert a range tombstone into point tombstones, one for each key that it deletes, and
 * adds them to `points`. Returns false, and adds none, if it must remain a range: the work would
 * exceed a limit, a table cannot be read, or a key is being erased. */
static bool range_collect(struct small_range_deletes *job, const struct range_tombstone *tombstone)
{
    struct points *points = job->points;
    const size_t count = points->count, key_bytes = points->keys.size;
    struct allowance left = {
        min_u64(SMALL_ENTRIES_MAX, job->options->memtable_entries / SMALL_FRACTION),
        SMALL_BYTES_MAX};
    if (points->bytes_read > FLUSH_BYTES_MAX || overlaps_many(job->ranges, tombstone))
        return false;

    enum varve_status status = source_collect(job, tombstone, job->input, &left, points);
    if (status == VARVE_OK)
        status = runs_collect(job, tombstone, &left);
    if (status == VARVE_OK)
        return true;

    /* The range must remain a range. Take its points out again. */
    points->count = count;
    points->array.size = count * sizeof(struct point);
    points->keys.size = key_bytes;
    return false;
}

/* Orders points by internal key. Of equal keys, the written one comes first. */
static int point_compare(const void *a, const void *b)
{
    const struct point *x = a, *y = b;
    const int order = entry_key_compare(point_key(x), point_key(y));
    return order != 0 ? order : y->is_written - x->is_written;
}

/* Sorts the point tombstones and removes duplicates. Also removes those of a key that the range
 * deletion's own batch has written again (`is_written`). */
static void points_sort_unique(struct points *points)
{
    struct varve_slice last = {0};
    size_t kept = 0;

    /* The buffer of keys does not move any more, so offsets can become pointers. */
    for (size_t i = 0; i < points->count; i++)
        point_at(points, i)->data = points->keys.data + point_at(points, i)->offset;
    if (points->count > 0)
        qsort(points->array.data, points->count, sizeof(struct point), point_compare);

    /* A written key sorts before its equals, so they are all dropped as duplicates. */
    for (size_t i = 0; i < points->count; i++) {
        const struct point point = *point_at(points, i);
        if (!point.is_written && varve_slice_compare(point_key(&point), last) != 0)
            *point_at(points, kept++) = point;
        last = point_key(&point);
    }
    points->count = kept;
}

/* Removes the sorted points below `user_key`, and makes `points` ready to take more. What stays
 * comes from the few ranges that contain that key. */
static enum varve_status points_drop_below(struct points *points, struct varve_slice user_key)
{
    struct points old = *points;
    enum varve_status status = VARVE_OK;
    points->keys = points->array = (struct buf){0};
    points->count = 0;

    for (size_t i = 0; status == VARVE_OK && i < old.count; i++) {
        const struct varve_slice key = point_key(point_at(&old, i));
        if (varve_slice_compare(entry_user_key(key), user_key) >= 0)
            status = point_add(points, entry_user_key(key), entry_tag_sequence(entry_key_tag(key)),
                               /* is_written */ false);
    }
    buf_deinit(&old.keys);
    buf_deinit(&old.array);
    return status;
}

static void points_move_to(struct points *points, size_t at)
{
    points->at = at;
    points->base.valid = at < points->count;
    if (points->base.valid)
        points->base.key = point_key(point_at(points, at));
}

static void points_seek_first(struct entry_iterator *base)
{
    points_move_to(container_of(base, struct points, base), 0);
}

/* A flush seeks only the start of its current part, below which there is no point. */
static void points_seek(struct entry_iterator *base, struct varve_slice internal_key)
{
    points_seek_first(base);
}

static void points_next(struct entry_iterator *base)
{
    struct points *points = container_of(base, struct points, base);
    points_move_to(points, points->at + 1);
}

static void points_free(struct entry_iterator *base)
{
    struct points *points = container_of(base, struct points, base);
    buf_deinit(&points->keys);
    buf_deinit(&points->array);
    free(points);
}

static const struct entry_iterator_ops points_ops = {
    .seek_first = points_seek_first, .seek = points_seek, .next = points_next, .free = points_free};

enum varve_status small_range_deletes_attach(struct small_range_deletes *job,
                                             struct entry_iterator **input)
{
    job->points = calloc(1, sizeof *job->points);
    if (job->points == NULL)
        return status_raise(VARVE_NO_MEMORY);
    job->points->base.ops = &points_ops;
    job->input = *input;

    struct entry_iterator *children[] = {*input, &job->points->base};
    *input = NULL;
    return merge_iterator_new(children, ARRAY_COUNT(children), input);
}

enum varve_status small_range_deletes_convert_part(struct small_range_deletes *job,
                                                   struct varve_slice start, struct buf *rest,
                                                   struct varve_slice *ret_end)
{
    struct points *points = job->points;
    RETURN_UNLESS_OK(points_drop_below(points, start));

    /* The list is sorted by start, so the ranges that are left have no key in this part. */
    *ret_end = (struct varve_slice){0};
    for (; job->next < tombstone_list_count(job->ranges); job->next++) {
        const struct range_tombstone *tombstone = &job->ranges->items[job->next].tombstone;
        const bool is_full =
            points->keys.size + points->array.size >= job->options->memtable_bytes / PART_FRACTION;
        if (is_full && varve_slice_compare(tombstone->start, start) > 0) { /* no part is empty */
            *ret_end = tombstone->start;
            break;
        }
        const bool is_converted = range_collect(job, tombstone);
        if (!is_converted)
            RETURN_UNLESS_OK(range_tombstone_encode(tombstone, rest));
    }
    points_sort_unique(points);
    return VARVE_OK;
}
