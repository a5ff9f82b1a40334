/*
 * The list is short and changes once per memtable, so it is an array. Its lock is the only one that
 * writers share with subscribers, and nobody holds it for more than a search.
 */
#include "engine/wal/readable_segments.h"

#include <assert.h>
#include <string.h>

#include "base/minmax.h"
#include "base/status.h"
#include "format/wal.h"

static struct wal_segment *at_locked(const struct wal_segments *segments, size_t index)
    REQUIRES(segments->mu.lock)
{
    return (struct wal_segment *)(void *)segments->mu.all.data + index;
}

static size_t count_locked(const struct wal_segments *segments) REQUIRES(segments->mu.lock)
{
    return segments->mu.all.size / sizeof(struct wal_segment);
}

static struct manifest_segment *last_locked(const struct wal_segments *segments)
    REQUIRES(segments->mu.lock)
{
    return &at_locked(segments, count_locked(segments) - 1)->meta;
}

void wal_segments_init(struct wal_segments *segments)
{
    *segments = (struct wal_segments){.mu.dropped_last = UINT64_MAX};
    mutex_init(&segments->mu.lock);
}

void wal_segments_deinit(struct wal_segments *segments)
{
    buf_deinit(&segments->mu.all);
    mutex_deinit(&segments->mu.lock);
}

enum varve_status wal_segments_add(struct wal_segments *segments, const struct wal_segment *segment)
{
    mutex_lock(&segments->mu.lock);
    const enum varve_status status = buf_append(&segments->mu.all, segment, sizeof *segment);
    if (status == VARVE_OK && segment->file_bytes != 0) {
        segments->mu.kept_count++;
        segments->kept_bytes += segment->file_bytes;
    }
    mutex_unlock(&segments->mu.lock);
    return status;
}

void wal_segments_clear(struct wal_segments *segments)
{
    mutex_lock(&segments->mu.lock);
    buf_clear(&segments->mu.all);
    segments->mu.kept_count = 0;
    segments->kept_bytes = 0;
    mutex_unlock(&segments->mu.lock);
}

enum varve_status wal_segments_reserve(struct wal_segments *segments)
{
    mutex_lock(&segments->mu.lock);
    enum varve_status status = buf_reserve(&segments->mu.all, sizeof(struct wal_segment));
    mutex_unlock(&segments->mu.lock);
    return status;
}

void wal_segments_begin(struct wal_segments *segments, uint64_t id, uint64_t revision)
{
    mutex_lock(&segments->mu.lock);
    const size_t count = count_locked(segments);
    if (count == 0 || last_locked(segments)->id != id) {
        segments->mu.all.size += sizeof(struct wal_segment);
        assert(segments->mu.all.size <= segments->mu.all.capacity);
        *at_locked(segments, count) = (struct wal_segment){
            .meta = {
                .id = id, .length = WAL_HEADER_BLOCK_BYTES, .before = revision, .last = revision}};
    }
    mutex_unlock(&segments->mu.lock);
}

void wal_segments_publish(struct wal_segments *segments, uint64_t length, uint64_t revision,
                          _Atomic uint64_t *visible)
{
    mutex_lock(&segments->mu.lock);
    last_locked(segments)->length = length;
    last_locked(segments)->last = revision;
    atomic_store_explicit(visible, revision, memory_order_release);
    mutex_unlock(&segments->mu.lock);
    if (atomic_load_explicit(&segments->is_watched, memory_order_relaxed))
        segments->grew(segments);
}

void wal_segments_skip(struct wal_segments *segments, uint64_t revision, _Atomic uint64_t *visible)
{
    mutex_lock(&segments->mu.lock);
    assert(last_locked(segments)->length == WAL_HEADER_BLOCK_BYTES);
    last_locked(segments)->before = last_locked(segments)->last = revision;
    atomic_store_explicit(visible, revision, memory_order_release);
    mutex_unlock(&segments->mu.lock);
}

struct wal_bounds wal_segments_bounds(struct wal_segments *segments)
{
    mutex_lock(&segments->mu.lock);
    const struct wal_bounds bounds = {.first = at_locked(segments, 0)->meta,
                                      .last = *last_locked(segments)};
    mutex_unlock(&segments->mu.lock);
    return bounds;
}

/* The first segment whose last revision is at least `revision`, or else the last one. */
static const struct manifest_segment *find_locked(const struct wal_segments *segments,
                                                  uint64_t revision) REQUIRES(segments->mu.lock)
{
    assert(count_locked(segments) > 0);
    size_t low = 0, high = count_locked(segments) - 1;
    while (low < high) {
        const size_t middle = low + (high - low) / 2;
        if (at_locked(segments, middle)->meta.last < revision)
            low = middle + 1;
        else
            high = middle;
    }
    return &at_locked(segments, low)->meta;
}

/* True if commits after `position` are no longer in the list. */
static bool is_gone_locked(const struct wal_segments *segments, uint64_t position)
    REQUIRES(segments->mu.lock)
{
    return position < at_locked(segments, 0)->meta.before && position != segments->mu.dropped_last;
}

enum varve_status wal_segments_after(struct wal_segments *segments, uint64_t position,
                                     struct manifest_segment *ret_segment)
{
    mutex_lock(&segments->mu.lock);
    const bool is_gone = is_gone_locked(segments, position);
    *ret_segment = *find_locked(segments, position + 1);
    mutex_unlock(&segments->mu.lock);
    return is_gone ? status_raise(VARVE_HISTORY_GONE) : VARVE_OK;
}

enum varve_status wal_segments_check(struct wal_segments *segments, uint64_t position)
{
    mutex_lock(&segments->mu.lock);
    const bool is_gone = is_gone_locked(segments, position);
    const struct manifest_segment *segment = find_locked(segments, position);
    const bool is_inside = segment->before <= position && position <= segment->last;
    /* The last revision of a dropped segment is still valid: only skipped revisions follow it. */
    const bool ends_dropped = position < segment->before && position == segments->mu.dropped_last;
    mutex_unlock(&segments->mu.lock);
    if (is_inside || ends_dropped)
        return VARVE_OK;
    return status_raise(is_gone ? VARVE_HISTORY_GONE : VARVE_HISTORY_CHANGED);
}

enum varve_status wal_segments_to_edit(struct wal_segments *segments, uint64_t id, uint64_t now_ms,
                                       struct manifest_edit *edit)
{
    enum varve_status status = VARVE_OK;

    mutex_lock(&segments->mu.lock);
    const size_t count = count_locked(segments);
    edit->has_first_kept_segment = true;
    edit->first_kept_segment = count > 0 ? at_locked(segments, 0)->meta.id : id + 1;
    for (size_t i = segments->mu.kept_count; status == VARVE_OK && i < count; i++) {
        struct manifest_segment meta = at_locked(segments, i)->meta;
        meta.time_ms = now_ms;
        if (meta.id <= id)
            status = manifest_edit_add_kept(edit, &meta);
    }
    mutex_unlock(&segments->mu.lock);
    return status;
}

bool wal_segments_keep(struct wal_segments *segments, uint64_t id, uint64_t file_bytes,
                       uint64_t now_ms)
{
    mutex_lock(&segments->mu.lock);
    const bool is_listed = at_locked(segments, 0)->meta.id <= id;
    assert(last_locked(segments)->id > id);
    for (struct wal_segment *segment = at_locked(segments, segments->mu.kept_count);
         segment->meta.id <= id; segment++) {
        segment->meta.time_ms = now_ms;
        /* Where the size of the file is unknown, the length of the frames counts instead. */
        segment->file_bytes =
            max_u64(segment->meta.id == id ? file_bytes : 0, segment->meta.length);
        segments->kept_bytes += segment->file_bytes;
        segments->mu.kept_count++;
    }
    mutex_unlock(&segments->mu.lock);
    return is_listed;
}

/* True if one of the rules drops the first segment, which must be a kept one. */
static bool must_drop_first_locked(const struct wal_segments *segments,
                                   const struct wal_drop_rules *rules) REQUIRES(segments->mu.lock)
{
    const struct manifest_segment *first = &at_locked(segments, 0)->meta;
    if (segments->kept_bytes > rules->max_bytes || first->id <= rules->through_id)
        return true;
    /* An expired segment stays until the subscriber has reached the next one. */
    return first->time_ms < rules->expired_ms &&
           at_locked(segments, 1)->meta.before <= rules->position;
}

uint64_t wal_segments_drop(struct wal_segments *segments, const struct wal_drop_rules *rules)
{
    uint64_t id = 0;

    mutex_lock(&segments->mu.lock);
    struct wal_segment *first = at_locked(segments, 0);
    if (segments->mu.kept_count > 0 && must_drop_first_locked(segments, rules)) {
        id = first->meta.id;
        segments->mu.dropped_last = first->meta.last;
        segments->kept_bytes -= first->file_bytes;
        segments->mu.kept_count--;
        segments->mu.all.size -= sizeof *first;
        memmove(first, first + 1, segments->mu.all.size);
    }
    mutex_unlock(&segments->mu.lock);
    return id;
}
