/* The merged iterator returns entries in internal-key order: the newest entry of a user key first.
 * Entries above the visible sequence may be among them, because the memtable continues to grow, or
 * because a snapshot is older.
 *
 * Moving forward, the merged iterator stays on the entry that is shown, and key and value are
 * borrowed from it. Moving backward, a key's oldest entry comes first, and the newest visible one
 * is only known after stepping past it. So key and value are copied, and the merged iterator is
 * positioned before all entries of the key. A change of direction seeks.
 *
 * A value that has a block of its own is read only when its key is about to be shown. Moving
 * backward, the merged iterator must return to the entry for that.
 *
 * A key may have any number of hidden entries. After HIDDEN_STEPS_MAX steps over them, a seek skips
 * the rest. So a move costs a few seeks at most for each key that it passes.
 *
 * There may also be any number of hidden keys. If `max_hidden` is set, a move pauses after skipping
 * that many entries. It pauses only before a new key, or before an entry above the visible
 * sequence. The position of the merged iterator is all that is needed to continue. The count starts
 * again after each pause, so each move makes progress.
 *
 * Hidden entries that no snapshot needs are garbage. `garbage` grows with each of them and shrinks
 * with each key that is shown. So it becomes large in a range that is mostly garbage, and the store
 * is told to compact that range.
 *
 * The merged iterator may be replaced between two moves, or freed during a pause. The new one has
 * all visible entries, but may lack hidden ones and have newer ones. So the position is saved as an
 * internal key: a forward scan resumes at the first entry at or after it, a backward scan at the
 * last entry before it. */
#include "engine/read/db_iterator.h"

#include <assert.h>
#include <stdlib.h>

#include "engine/core/store_clock.h"
#include "format/block.h"
#include "os/heap.h"
#include "os/process.h"

#define HIDDEN_STEPS_MAX 8u

/* Skipping this many entries takes about 0.1 ms. */
#define GARBAGE_MIN 1000u
#define HORIZON_UNKNOWN UINT64_MAX

/* Tags for seek targets that sort before, or after, all entries with the same user key. */
#define TAG_BEFORE_ALL UINT64_MAX
#define TAG_BEHIND_ALL UINT64_C(0)

struct varve_iterator {
    struct entry_source *entries;
    struct entry_iterator *merged; /* entries->merged; do not use it while parked */
    struct iterator_view view;
    uint64_t horizon;    /* HORIZON_UNKNOWN until garbage is met */
    uint64_t max_hidden; /* 0: no limit */
    struct buf start, end;
    unsigned process; /* the creating process; see core_is_forked */
    bool skips_damage, keys_only;

    bool on_key;
    bool paused;
    bool parked;              /* the source is paused; `target` holds the position */
    bool is_copied;           /* paused moving backward; key in `current`, value in `candidate` */
    bool backward;            /* direction of the last move */
    uint64_t hidden;          /* hidden entries passed since the last pause */
    uint64_t hidden_bytes;    /* of their values, which had to be read and unpacked */
    uint64_t garbage;         /* see the comment at the top of this file */
    struct buf garbage_first; /* the key at which `garbage` began to grow */
    enum varve_status status; /* a failure remains until the next seek */
    struct varve_slice key, value;
    struct varve_slice stored; /* the put that `value` comes from, with its attributes */
    size_t unread_bytes;       /* the size of the value while its block is not read; otherwise 0 */
    uint64_t revision;

    struct buf current;     /* the user key whose entries are being read */
    struct buf candidate;   /* backward: the stored value of `current` */
    struct buf large_value; /* backward: the value, if `candidate` only refers to it */
    struct buf target;      /* an internal key to seek */
};

enum varve_status db_iterator_new(const struct db_iterator_source *source,
                                  struct varve_iterator **ret_iterator)
{
    enum varve_status status = VARVE_OK;
    struct varve_iterator *it = heap_zalloc(sizeof *it);
    if (it == NULL) {
        source->entries->ops->free(source->entries);
        return status_raise(VARVE_NO_MEMORY);
    }
    it->entries = source->entries;
    it->merged = source->entries->merged;
    it->view = source->view;
    it->horizon = HORIZON_UNKNOWN;
    it->max_hidden = source->max_hidden;
    it->skips_damage = source->skips_damage;
    it->keys_only = source->keys_only;
    it->process = process_generation();
    status = buf_append_slice(&it->start, source->start);
    if (status == VARVE_OK)
        status = buf_append_slice(&it->end, source->end);
    if (status != VARVE_OK) {
        varve_iterator_free(it);
        return status;
    }
    *ret_iterator = it;
    return VARVE_OK;
}

void varve_iterator_free(struct varve_iterator *it)
{
    if (it == NULL || it->process != process_generation())
        return;
    if (it->parked)
        it->entries->ops->resume(it->entries);
    it->entries->ops->free(it->entries);
    buf_deinit(&it->start);
    buf_deinit(&it->end);
    buf_deinit(&it->garbage_first);
    buf_deinit(&it->current);
    buf_deinit(&it->candidate);
    buf_deinit(&it->large_value);
    buf_deinit(&it->target);
    free(it);
}

/* The current user key of the merged iterator, which must be valid. */
static inline struct varve_slice merged_user_key(const struct varve_iterator *it)
{
    return entry_user_key(it->merged->key);
}
static inline bool merged_is_at_current(const struct varve_iterator *it)
{
    return it->merged->valid && user_key_compare(merged_user_key(it), buf_slice(&it->current)) == 0;
}

static inline bool merged_is_newer(const struct varve_iterator *it)
{
    return it->merged->valid &&
           entry_tag_sequence(entry_key_tag(it->merged->key)) > it->view.sequence;
}
static inline bool merged_is_beyond_end(const struct varve_iterator *it)
{
    return it->end.size > 0 && user_key_compare(merged_user_key(it), buf_slice(&it->end)) >= 0;
}

static inline void set_direction(struct varve_iterator *it, bool backward)
{
    if (it->backward != backward)
        it->garbage = 0;
    it->backward = backward;
}

/* Adds `count` skipped entries of the current user key to `garbage`, unless a snapshot may need
 * them. `sequence` belongs to that key's newest visible entry. */
static inline void garbage_add(struct varve_iterator *it, uint64_t sequence, uint64_t count)
{
    if (count > 0 && it->horizon == HORIZON_UNKNOWN)
        it->horizon = it->entries->ops->horizon(it->entries);
    if (count == 0 || sequence > it->horizon)
        return;
    if (it->garbage == 0 && buf_assign(&it->garbage_first, buf_slice(&it->current)) != VARVE_OK)
        return; /* a later scan will find this garbage again */
    it->garbage += count;
}

/* At the end of a move, reports the scanned range if it has enough garbage. The range extends to
 * `current`: the last key that was skipped or, when moving backward, shown. */
static inline void garbage_report(struct varve_iterator *it)
{
    if (it->garbage < GARBAGE_MIN)
        return;
    struct varve_slice first = buf_slice(&it->garbage_first), last = buf_slice(&it->current);
    it->entries->ops->found_garbage(it->entries, it->backward ? last : first,
                                    it->backward ? first : last, it->garbage);
    it->garbage = 0;
}

/* Positions the iterator on a key whose newest visible entry has this tag. The caller has set
 * it->stored and it->value. */
static inline enum varve_status show(struct varve_iterator *it, struct varve_slice key,
                                     uint64_t tag)
{
    garbage_report(it);
    if (it->garbage > 0)
        it->garbage--;
    it->on_key = true;
    it->key = key;
    it->revision = entry_tag_sequence(tag);
    return VARVE_OK;
}

static enum varve_status fail(struct varve_iterator *it, enum varve_status status)
{
    it->on_key = false;
    it->status = status;
    return status;
}

/* Ends a move that found no key. Returns the merged iterator's error, or else VARVE_END. */
static enum varve_status finish(struct varve_iterator *it)
{
    if (!it->merged->valid && it->merged->status != VARVE_OK)
        return fail(it, it->merged->status);
    it->on_key = false;
    garbage_report(it);
    return VARVE_END;
}

static inline bool is_spent(const struct varve_iterator *it)
{
    return it->max_hidden > 0 && it->hidden + it->hidden_bytes / 1024 >= it->max_hidden;
}

static enum varve_status pause_search(struct varve_iterator *it)
{
    it->on_key = false;
    it->paused = true;
    it->hidden = it->hidden_bytes = 0;
    return VARVE_BUSY;
}

static enum varve_status renew(struct varve_iterator *it)
{
    enum varve_status status = it->entries->ops->renew(it->entries);
    it->merged = it->entries->merged;
    return status;
}

static inline bool is_outdated(const struct varve_iterator *it)
{
    return atomic_load_explicit(it->entries->outdated, memory_order_acquire);
}

/* Switches to a newer read state. Call it before a seek, because the position is lost. If memory is
 * short, the old state stays in use. */
static inline void renew_if_outdated(struct varve_iterator *it)
{
    if (is_outdated(it))
        (void)renew(it);
}

static enum varve_status target_set(struct varve_iterator *it, struct varve_slice user_key,
                                    uint64_t tag)
{
    buf_clear(&it->target);
    enum varve_status status = buf_append_slice(&it->target, user_key);
    return status == VARVE_OK ? buf_append_fixed64(&it->target, tag) : status;
}

/* Seeks the merged iterator. May switch to a newer read state, which invalidates slices into the
 * old one. `user_key` may be such a slice, because it is copied first. */
static enum varve_status merged_seek(struct varve_iterator *it, struct varve_slice user_key,
                                     uint64_t tag)
{
    enum varve_status status = target_set(it, user_key, tag);
    if (status != VARVE_OK)
        return status;
    renew_if_outdated(it);
    it->merged->ops->seek(it->merged, buf_slice(&it->target));
    return VARVE_OK;
}

/* Moves from the first entry at or after `target` to the last one before it. That takes several
 * steps if the seek has skipped a damaged block that is readable on the way back. */
static void merged_step_before(struct varve_iterator *it)
{
    if (it->merged->valid)
        it->merged->ops->prev(it->merged);
    else if (it->merged->status == VARVE_OK)
        it->merged->ops->seek_last(it->merged);
    while (it->skips_damage && it->merged->valid &&
           entry_key_compare(it->merged->key, buf_slice(&it->target)) >= 0)
        it->merged->ops->prev(it->merged);
}

/* Seeks the last entry before (user_key, tag). The caller checks the merged iterator's status. */
static enum varve_status merged_seek_before(struct varve_iterator *it, struct varve_slice user_key,
                                            uint64_t tag)
{
    enum varve_status status = merged_seek(it, user_key, tag);
    if (status == VARVE_OK)
        merged_step_before(it);
    return status;
}

/* Resumes the source. Sets *ret_renewed if the merged iterator is new and needs a seek. */
static enum varve_status entries_resume(struct varve_iterator *it, bool *ret_renewed)
{
    if (it->parked)
        it->entries->ops->resume(it->entries);
    it->parked = false;
    it->merged = it->entries->merged;
    *ret_renewed = it->merged == NULL;
    return it->merged == NULL ? renew(it) : VARVE_OK;
}

/* Checks by a point lookup that the entry with `tag` is the key's newest, because an older one must
 * not be shown. That the lookup succeeds is not enough: it may read a block that the scan has
 * skipped, from the cache or at the second try. Otherwise counts the key as skipped and returns
 * VARVE_NOT_FOUND. */
static enum varve_status newest_check(struct varve_iterator *it, struct varve_slice user_key,
                                      uint64_t tag)
{
    uint64_t revision = 0;
    enum varve_status status =
        it->entries->ops->check(it->entries, user_key, it->view.sequence, &revision);
    if (status == VARVE_OK ? revision == entry_tag_sequence(tag) : !status_is_damage(status))
        return status;
    it->entries->skipped++;
    return VARVE_NOT_FOUND;
}

/* The entry must come from the present merged iterator: a newer read state may lack both the entry
 * and its range tombstone. */
static inline bool is_in_deleted_range(const struct varve_iterator *it, struct varve_slice user_key,
                                       uint64_t tag)
{
    return range_view_hides(it->entries->ranges, user_key, entry_tag_sequence(tag));
}

/* Decodes the entry. VARVE_NOT_FOUND if it is a tombstone or has expired, or if a newer one was
 * skipped as damaged. Otherwise sets it->stored. */
static inline enum varve_status entry_resolve(struct varve_iterator *it,
                                              struct varve_slice user_key, uint64_t tag,
                                              struct varve_slice stored, struct put *ret_put)
{
    if (entry_tag_kind(tag) == ENTRY_DELETE)
        return VARVE_NOT_FOUND;
    if (entry_tag_kind(tag) != ENTRY_PUT)
        return status_raise(VARVE_CORRUPT);

    *ret_put = (struct put){0};
    const bool is_plain = put_take_plain_value(stored, &ret_put->value);
    if (!is_plain)
        RETURN_UNLESS_OK(put_decode(stored, ret_put));
    if (expiry_has_passed(ret_put->attributes.expires_at_ms, it->view.now_ms)) {
        it->entries->ops->found_expired(it->entries, ret_put->attributes.expires_at_ms);
        return VARVE_NOT_FOUND;
    }

    it->stored = stored;
    it->value = ret_put->value;
    it->unread_bytes = (size_t)ret_put->reference.value_bytes;
    return it->skips_damage ? newest_check(it, user_key, tag) : VARVE_OK;
}

static inline bool needs_value_block(const struct varve_iterator *it, const struct put *put)
{
    return put_has_value_block(put) && !it->keys_only;
}

/* Reads the value of the merged iterator's entry into it->value. VARVE_NOT_FOUND: it is damaged,
 * and the key is skipped. */
static enum varve_status value_read(struct varve_iterator *it, struct put *put)
{
    const enum varve_status status = entry_iterator_read_value(it->merged, put);
    if (status == VARVE_OK) {
        it->value = put->value;
        it->unread_bytes = 0;
    }
    if (!it->skips_damage || !status_is_damage(status))
        return status;

    it->entries->ops->found_damaged_value(it->entries, merged_user_key(it), status);
    it->entries->skipped++;
    it->hidden_bytes += put_value_bytes(put);
    return VARVE_NOT_FOUND;
}

/* Moves forward past all entries of `current`. The merged iterator must be at one of them; that
 * entry is not added to `hidden` here. */
static inline enum varve_status leave_forward(struct varve_iterator *it)
{
    it->merged->ops->next(it->merged);
    for (size_t steps = 1; merged_is_at_current(it); steps++) {
        it->hidden++;
        it->hidden_bytes += it->merged->value.size;
        if (steps == HIDDEN_STEPS_MAX)
            return merged_seek(it, buf_slice(&it->current), TAG_BEHIND_ALL);
        it->merged->ops->next(it->merged);
    }
    return VARVE_OK;
}

/* Moves backward past the remaining entries of `current`, if any. The entry at which the merged
 * iterator starts is not added to `hidden` here. */
static enum varve_status leave_backward(struct varve_iterator *it)
{
    for (size_t steps = 0; merged_is_at_current(it); steps++) {
        if (steps > 0) {
            it->hidden++;
            it->hidden_bytes += it->merged->value.size;
        }

        /* The key has many versions, so one seek is cheaper than more steps. */
        if (steps == HIDDEN_STEPS_MAX)
            return merged_seek_before(it, buf_slice(&it->current), TAG_BEFORE_ALL);
        it->merged->ops->prev(it->merged);
    }
    return VARVE_OK;
}

/* Skips entries that are newer than the iterator's sequence, with a seek if one key has many. Stops
 * at the end bound, or once the move has skipped `max_hidden` entries. */
static enum varve_status skip_newer_forward(struct varve_iterator *it)
{
    for (size_t steps = 0; merged_is_newer(it) && !merged_is_beyond_end(it) && !is_spent(it);
         steps++) {
        it->hidden++;
        it->hidden_bytes += it->merged->value.size;
        if (steps == HIDDEN_STEPS_MAX) {
            enum varve_status status = buf_assign(&it->current, merged_user_key(it));
            if (status != VARVE_OK)
                return status;
        }
        it->merged->ops->next(it->merged);
        if (steps == HIDDEN_STEPS_MAX) {
            steps = 0;
            if (merged_is_at_current(it))
                return merged_seek(it, buf_slice(&it->current),
                                   entry_tag(it->view.sequence, ENTRY_KIND_SEEK));
        }
    }
    return VARVE_OK;
}

/* Moves to the first visible key at or after the merged iterator's position. The merged iterator
 * must be at the newest entry of a key. */
static enum varve_status find_forward(struct varve_iterator *it)
{
    set_direction(it, false);
    for (;;) {
        enum varve_status status = skip_newer_forward(it);
        if (status != VARVE_OK)
            return fail(it, status);
        struct entry_iterator *merged = it->merged;
        if (!merged->valid || merged_is_beyond_end(it))
            return finish(it);
        if (is_spent(it))
            return pause_search(it);
        if (merged_is_newer(it))
            continue;

        struct varve_slice user_key = merged_user_key(it);
        uint64_t tag = entry_key_tag(merged->key);
        struct put put;
        status = is_in_deleted_range(it, user_key, tag)
                     ? VARVE_NOT_FOUND
                     : entry_resolve(it, user_key, tag, merged->value, &put);
        if (status == VARVE_OK && needs_value_block(it, &put))
            status = value_read(it, &put);
        if (status == VARVE_OK)
            return show(it, user_key, tag);

        /* The key is deleted or has expired. Skip its older entries too. */
        const uint64_t hidden = it->hidden++;
        it->hidden_bytes += merged->value.size;
        if (status == VARVE_NOT_FOUND)
            status = buf_assign(&it->current, user_key);
        if (status == VARVE_OK)
            status = leave_forward(it);
        if (status != VARVE_OK)
            return fail(it, status);
        garbage_add(it, entry_tag_sequence(tag), it->hidden - hidden);
    }
}

/* The merged iterator is at the oldest entry of `current`, or at an entry too new to be visible.
 * Finds the newest visible entry, copies its value to `candidate`, and moves before the key.
 * VARVE_NOT_FOUND: no entry is visible, or a range tombstone hides it. */
static enum varve_status take_newest_backward(struct varve_iterator *it, uint64_t *ret_tag)
{
    struct entry_iterator *merged = it->merged;
    enum varve_status status = VARVE_OK, result = VARVE_NOT_FOUND;
    bool newest = false;

    /* Going backward, a key's entries come oldest first. So each one replaces the candidate. */
    for (size_t steps = 0; !newest && merged_is_at_current(it) && !merged_is_newer(it); steps++) {
        /* The key has many versions. Seek its newest visible one instead of passing the rest. */
        if (steps == HIDDEN_STEPS_MAX) {
            newest = true;
            /* Avoid merged_seek: a newer read state may lack the key if it is deleted. */
            status = target_set(it, buf_slice(&it->current),
                                entry_tag(it->view.sequence, ENTRY_KIND_SEEK));
            if (status != VARVE_OK)
                return status;
            merged->ops->seek(merged, buf_slice(&it->target));
            if (!merged_is_at_current(it) && it->skips_damage) { /* no longer readable */
                status = merged_seek_before(it, buf_slice(&it->current), TAG_BEFORE_ALL);
                return status != VARVE_OK ? status : VARVE_NOT_FOUND;
            }
            if (!merged_is_at_current(it))
                return merged->status != VARVE_OK ? merged->status : status_raise(VARVE_CORRUPT);
        }

        if (steps > 0) {
            it->hidden++;
            it->hidden_bytes += it->candidate.size;
        }
        status = buf_assign(&it->candidate, merged->value);
        if (status != VARVE_OK)
            return status;
        *ret_tag = entry_key_tag(merged->key);
        result = VARVE_OK;
        if (!newest)
            merged->ops->prev(merged);
    }

    if (result == VARVE_OK && is_in_deleted_range(it, buf_slice(&it->current), *ret_tag))
        result = VARVE_NOT_FOUND;
    status = leave_backward(it);
    return status != VARVE_OK ? status : result;
}

/* Moves the merged iterator to the entry of `current` with this tag, and decodes it again: it may
 * be in another table by now. VARVE_NOT_FOUND: it has become unreadable, and the key is skipped. */
static enum varve_status entry_revisit(struct varve_iterator *it, uint64_t tag, struct put *ret_put)
{
    const enum varve_status status = merged_seek(it, buf_slice(&it->current), tag);
    if (status != VARVE_OK)
        return status;
    if (merged_is_at_current(it) && entry_key_tag(it->merged->key) == tag)
        return put_decode(it->merged->value, ret_put);

    if (it->merged->status != VARVE_OK)
        return it->merged->status;
    it->entries->skipped += it->skips_damage;
    return it->skips_damage ? VARVE_NOT_FOUND : status_raise(VARVE_CORRUPT);
}

/* Like value_read, for the entry of `current` that the merged iterator has passed moving backward.
 * Copies the value, and moves before the key again. */
static enum varve_status value_read_backward(struct varve_iterator *it, uint64_t tag)
{
    struct put put;
    enum varve_status result = entry_revisit(it, tag, &put);
    if (result == VARVE_OK)
        result = value_read(it, &put);
    if (result == VARVE_OK)
        result = buf_assign(&it->large_value, it->value);
    if (result != VARVE_OK && result != VARVE_NOT_FOUND)
        return result;

    if (result == VARVE_OK)
        it->value = buf_slice(&it->large_value);
    const enum varve_status status =
        merged_seek_before(it, buf_slice(&it->current), TAG_BEFORE_ALL);
    if (status != VARVE_OK)
        return status;
    return !it->merged->valid && it->merged->status != VARVE_OK ? it->merged->status : result;
}

/* Moves to the last visible key at or before the merged iterator's position. The merged iterator
 * must be at the oldest entry of a key. */
static enum varve_status find_backward(struct varve_iterator *it)
{
    set_direction(it, true);
    while (it->merged->valid) {
        struct varve_slice user_key = merged_user_key(it);
        if (it->start.size > 0 && varve_slice_compare(user_key, buf_slice(&it->start)) < 0)
            break;
        if (is_spent(it))
            return pause_search(it);

        uint64_t tag = TAG_BEFORE_ALL; /* of the newest visible entry, if there is one */
        const uint64_t hidden = it->hidden;
        enum varve_status status = buf_assign(&it->current, user_key);
        if (status == VARVE_OK)
            status = take_newest_backward(it, &tag);
        if (!it->merged->valid && it->merged->status != VARVE_OK)
            break;

        struct put put;
        if (status == VARVE_OK)
            status =
                entry_resolve(it, buf_slice(&it->current), tag, buf_slice(&it->candidate), &put);
        if (status == VARVE_OK && needs_value_block(it, &put))
            status = value_read_backward(it, tag);
        if (status != VARVE_OK && status != VARVE_NOT_FOUND)
            return fail(it, status);

        /* Count the hidden entries that were passed, so that much garbage leads to a compaction. */
        if (status == VARVE_NOT_FOUND)
            it->hidden++;
        if (status == VARVE_NOT_FOUND && tag != TAG_BEFORE_ALL)
            it->hidden_bytes += it->candidate.size;
        garbage_add(it, entry_tag_sequence(tag), it->hidden - hidden);
        if (status == VARVE_OK)
            return show(it, buf_slice(&it->current), tag);
    }
    return finish(it);
}

/* Prepares for a seek: clears any failure and ends a pause. */
static enum varve_status begin(struct varve_iterator *it)
{
    bool renewed = false;
    it->on_key = it->paused = it->is_copied = false;
    it->garbage = 0;
    it->status = it->process == process_generation() ? entries_resume(it, &renewed)
                                                     : status_raise(VARVE_CLOSED);
    return it->status;
}

enum varve_status varve_iterator_renew(struct varve_iterator *it)
{
    if (it->process != process_generation())
        return status_raise(VARVE_CLOSED);
    if (it->parked)
        it->entries->ops->resume(it->entries);
    it->on_key = it->paused = it->parked = false;
    it->horizon = HORIZON_UNKNOWN;
    it->hidden = it->hidden_bytes = 0;
    it->status = it->entries->ops->advance(it->entries, &it->view);
    it->merged = it->entries->merged;
    return it->status;
}

enum varve_status varve_iterator_seek_first(struct varve_iterator *it)
{
    if (it->start.size > 0)
        return varve_iterator_seek(it, buf_slice(&it->start));
    if (begin(it) != VARVE_OK)
        return it->status;
    renew_if_outdated(it);
    it->merged->ops->seek_first(it->merged);
    return find_forward(it);
}

enum varve_status varve_iterator_seek_last(struct varve_iterator *it)
{
    if (begin(it) != VARVE_OK)
        return it->status;
    if (it->end.size == 0) {
        renew_if_outdated(it);
        it->merged->ops->seek_last(it->merged);
        return find_backward(it);
    }
    enum varve_status status = merged_seek_before(it, buf_slice(&it->end), TAG_BEFORE_ALL);
    return status == VARVE_OK ? find_backward(it) : fail(it, status);
}

enum varve_status varve_iterator_seek(struct varve_iterator *it, struct varve_slice target)
{
    if (begin(it) != VARVE_OK)
        return it->status;
    if (varve_slice_compare(target, buf_slice(&it->start)) < 0)
        target = buf_slice(&it->start);
    enum varve_status status =
        merged_seek(it, target, entry_tag(it->view.sequence, ENTRY_KIND_SEEK));
    return status == VARVE_OK ? find_forward(it) : fail(it, status);
}

enum varve_status varve_iterator_seek_for_prev(struct varve_iterator *it, struct varve_slice target)
{
    if (it->end.size > 0 && varve_slice_compare(target, buf_slice(&it->end)) >= 0)
        return varve_iterator_seek_last(it);
    if (begin(it) != VARVE_OK)
        return it->status;
    enum varve_status status = merged_seek_before(it, target, TAG_BEHIND_ALL);
    return status == VARVE_OK ? find_backward(it) : fail(it, status);
}

/* Returns VARVE_OK if next and prev are allowed at this position. */
static enum varve_status check_on_key(const struct varve_iterator *it)
{
    if (it->process != process_generation())
        return status_raise(VARVE_CLOSED);
    if (it->on_key)
        return VARVE_OK;
    return it->status != VARVE_OK ? it->status : status_raise(VARVE_INVALID);
}

__attribute__((noinline)) static enum varve_status next_in_any_state(struct varve_iterator *it)
{
    enum varve_status status = check_on_key(it);
    if (status != VARVE_OK)
        return status;

    /* Leave the current key. After a change of direction or of the read state, that takes a
     * seek. */
    if (!it->backward)
        status = buf_assign(&it->current, it->key);
    const uint64_t hidden = it->hidden;
    if (status == VARVE_OK)
        status = it->backward || is_outdated(it)
                     ? merged_seek(it, buf_slice(&it->current), TAG_BEHIND_ALL)
                     : leave_forward(it);
    if (status != VARVE_OK)
        return fail(it, status);

    garbage_add(it, it->revision, it->hidden - hidden);
    return find_forward(it);
}

/* Most steps go from a key to a plain put of the next key. Whatever may hide an entry or end the
 * scan is left to find_forward. */
enum varve_status varve_iterator_next(struct varve_iterator *it)
{
    struct entry_iterator *merged = it->merged;
    if (!it->on_key || it->backward || it->garbage != 0 || it->process != process_generation() ||
        is_outdated(it) || !entry_iterator_step(merged))
        return next_in_any_state(it);

    /* In the block, the tag precedes the value. Its copy in the key may still be on its way. */
    const uint64_t tag = fixed64_decode(merged->value.data - ENTRY_TAG_BYTES);
    if (entry_tag_kind(tag) != ENTRY_PUT || entry_tag_sequence(tag) > it->view.sequence ||
        it->entries->ranges.count > 0 || it->skips_damage || merged_is_beyond_end(it) ||
        !put_take_plain_value(merged->value, &it->value))
        return find_forward(it);
    it->stored = merged->value;
    it->unread_bytes = 0;
    return show(it, merged_user_key(it), tag);
}

enum varve_status varve_iterator_prev(struct varve_iterator *it)
{
    enum varve_status status = check_on_key(it);
    if (status != VARVE_OK)
        return status;
    if (!it->backward)
        status = buf_assign(&it->current, it->key);
    if (status == VARVE_OK && is_outdated(it))
        status = merged_seek_before(it, buf_slice(&it->current), TAG_BEFORE_ALL);
    else if (status == VARVE_OK && !it->backward)
        status = leave_backward(it);
    return status == VARVE_OK ? find_backward(it) : fail(it, status);
}

/* Writes the position to `target`, where merged_return finds it. */
static enum varve_status position_save(struct varve_iterator *it)
{
    if (it->is_copied) /* the merged iterator has passed the key */
        return target_set(it, buf_slice(&it->current), TAG_BEFORE_ALL);
    const uint64_t tag = entry_key_tag(it->merged->key);
    return target_set(it, merged_user_key(it), it->backward ? tag - 1 : tag);
}

static void merged_return(struct varve_iterator *it)
{
    it->merged->ops->seek(it->merged, buf_slice(&it->target));
    if (it->backward)
        merged_step_before(it);
}

void varve_iterator_pause(struct varve_iterator *it)
{
    const bool is_held = !it->parked && it->merged != NULL; /* NULL after a failed resume */
    if (it->process != process_generation() || !is_held || !(it->on_key || it->paused))
        return;
    it->is_copied = it->backward && (it->on_key || it->is_copied);
    it->on_key = false;
    it->paused = true;
    if (position_save(it) != VARVE_OK)
        return; /* keep the merged iterator, which still has the position */
    it->parked = true;
    it->entries->ops->pause(it->entries);
}

enum varve_status varve_iterator_resume(struct varve_iterator *it)
{
    bool renewed = false;
    if (it->process != process_generation())
        return status_raise(VARVE_CLOSED);
    if (!it->paused)
        return it->status != VARVE_OK ? it->status : status_raise(VARVE_INVALID);
    enum varve_status status = entries_resume(it, &renewed);
    if (status != VARVE_OK)
        return status;
    if (renewed)
        merged_return(it);
    it->paused = false;
    if (it->is_copied) {
        it->is_copied = false;
        it->on_key = true;
        return VARVE_OK;
    }
    return it->backward ? find_backward(it) : find_forward(it);
}

struct varve_slice varve_iterator_key(const struct varve_iterator *it)
{
    assert(it->on_key);
    return it->key;
}

struct varve_slice varve_iterator_value(const struct varve_iterator *it)
{
    assert(it->on_key);
    return it->keys_only ? varve_slice_of(NULL, 0) : it->value;
}

uint64_t varve_iterator_revision(const struct varve_iterator *it)
{
    assert(it->on_key);
    return it->revision;
}

/* Most moves do not decode the whole put, so that is left to the callers that need it. */
static struct put current_put(const struct varve_iterator *it)
{
    assert(it->on_key);
    struct put put = {0};
    (void)!put_decode(it->stored, &put); /* the move has checked its flags and its size */
    return put;
}

size_t varve_iterator_value_bytes(const struct varve_iterator *it)
{
    assert(it->on_key);
    return it->value.size + it->unread_bytes;
}

enum varve_status varve_iterator_read_value(struct varve_iterator *it,
                                            struct varve_slice *ret_value)
{
    enum varve_status status = check_on_key(it);
    if (status != VARVE_OK)
        return status;

    if (it->unread_bytes > 0 && it->backward) {
        status = value_read_backward(it, entry_tag(it->revision, ENTRY_PUT));
    } else if (it->unread_bytes > 0) {
        struct put put = current_put(it);
        status = value_read(it, &put);
    }

    if (status == VARVE_OK)
        *ret_value = it->value;
    return status == VARVE_OK || status == VARVE_NOT_FOUND ? status : fail(it, status);
}

struct varve_attributes varve_iterator_attributes(const struct varve_iterator *it)
{
    return attributes_to_unix(current_put(it).attributes, it->view.clock_offset_ms);
}

uint64_t varve_iterator_view_revision(const struct varve_iterator *it)
{
    return it->view.sequence;
}

uint64_t varve_iterator_skipped(const struct varve_iterator *it)
{
    return it->entries->skipped;
}
