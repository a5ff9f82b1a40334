/*
 * A sender begins each object of changes exactly where another has ended, so the objects form a
 * tree, whose branches are the timelines.
 */
#include "offsite/timeline.h"

#include <stdlib.h>

#include "base/minmax.h"
#include "offsite/resume_overlap.h"
#include "os/utc.h"

#define SERIAL_MASK UINT64_C(0xffff)

bool timeline_share_store(uint64_t a, uint64_t b)
{
    return (a & ~SERIAL_MASK) == (b & ~SERIAL_MASK);
}

bool timeline_has_sibling(const struct catalog *catalog, const struct history *timeline)
{
    for (size_t i = 0; i < catalog->history_count; i++)
        if (&catalog->histories[i] != timeline &&
            timeline_share_store(catalog->histories[i].id, timeline->id))
            return true;
    return false;
}

/* Returns the serial number of a folder of this store. The first one has the store's own id. */
static uint64_t serial_of(uint64_t id, uint64_t store)
{
    return id == store ? 0 : id & SERIAL_MASK;
}

const struct history *timeline_find_newest(const struct catalog *catalog, uint64_t store)
{
    const struct history *newest = NULL;
    for (size_t i = 0; i < catalog->history_count; i++) {
        const struct history *each = &catalog->histories[i];
        if (timeline_share_store(each->id, store) &&
            (newest == NULL || serial_of(each->id, store) > serial_of(newest->id, store)))
            newest = each;
    }
    return newest;
}

uint64_t timeline_next_id(uint64_t newest, uint64_t store)
{
    uint64_t serial = serial_of(newest, store) + 1;
    if (serial == (store & SERIAL_MASK)) /* that would be the id of the first folder */
        serial++;
    return serial <= SERIAL_MASK ? (store & ~SERIAL_MASK) | serial : 0;
}

/* The hash of the commits after `since`, up to `last`. */
struct range_hash {
    uint64_t since, last, hash;
};

static enum varve_status range_hash_add(void *context, const struct varve_client_change *change)
{
    struct range_hash *range = context;
    if (change->item.revision > range->since && change->item.revision <= range->last)
        range->hash = change_hash_add(range->hash, change);
    return VARVE_OK;
}

/* Checks that two objects of changes have the same commits where their revisions overlap.
 * VARVE_CONFLICT: they differ. A damaged object proves nothing, so it passes here, but the catalog
 * remembers it. */
static enum varve_status changes_compare(const struct catalog *catalog, const struct object *a,
                                         const struct object *b, struct varve_error *ret_error)
{
    struct range_hash of_a = {.since = max_u64(a->since, b->since),
                              .last = min_u64(a->last, b->last)};
    struct range_hash of_b = of_a;

    /* Download nothing if they do not overlap, or if they end with the same revision and time. The
     * latter is common when two backup commands follow one server. */
    if (of_a.since >= of_a.last || (a->last == b->last && a->time_ms == b->time_ms))
        return VARVE_OK;

    enum varve_status status = catalog_get_changes(catalog, a, range_hash_add, &of_a, ret_error);
    if (status == VARVE_OK)
        status = catalog_get_changes(catalog, b, range_hash_add, &of_b, ret_error);
    if (status == VARVE_OK && of_a.hash != of_b.hash)
        return bucket_fail(
            catalog->bucket, a->name, VARVE_CONFLICT, ret_error,
            "has commits that conflict with %s. Move the object you do not want out of the bucket",
            b->name);
    return status == VARVE_CORRUPT ? VARVE_OK : status;
}

/* Whether other changes begin where these end. */
static bool is_continued(const struct history *history, const struct object *changes)
{
    const struct object *end = history->changes + history->changes_count;
    for (const struct object *next = changes + 1; next < end && next->since <= changes->last;
         next++)
        if (next->since == changes->last && next->last > next->since)
            return true;
    return false;
}

static void timeline_end_log(const struct log *log, const struct object *end)
{
    char time[UTC_TEXT_BYTES];
    log_write(log, VARVE_LOG_WARNING, "the timeline " HISTORY_FORMAT ".%" PRIu64 " ends at %s",
              end->history, end->last, utc_format(end->time_ms, time));
}

/* Looks for a sign that two objects of changes were written by different servers, such as a machine
 * and its clone. `furthest` reaches the highest revision of all that begin before `next`, and
 * `shorter` is the one of the two that ends first. VARVE_CONFLICT: there is such a sign. */
static enum varve_status fork_check(const struct catalog *catalog, const struct history *history,
                                    const struct object *furthest, const struct object *next,
                                    const struct object *shorter, struct varve_error *ret_error)
{
    /* After a gap, the backup command first marks where it begins, with a time that is not
     * before that of the changes below the gap. If those are newer, another server has continued
     * them since. */
    const bool begins_after_gap = next->since > furthest->last && next->since == next->last;
    if (begins_after_gap && next->time_ms < furthest->time_ms)
        return VARVE_CONFLICT;

    /* Comparing commits needs a download. So do it only where one server's commits may end: if both
     * objects end at the same revision, or nothing continues the shorter one. */
    if (next->last != furthest->last && is_continued(history, shorter))
        return VARVE_OK;
    return changes_compare(catalog, furthest, next, ret_error);
}

enum varve_status timeline_check(const struct catalog *catalog, const struct history *history,
                                 const struct log *log, struct varve_error *ret_error)
{
    /* Compare each object with the one before it that reaches the highest revision. Where they
     * conflict, a timeline ends with the one that ends first. */
    const struct object *furthest = history->changes;
    bool has_conflict = false;
    for (size_t i = 1; i < history->changes_count; i++) {
        const struct object *next = &history->changes[i];
        const struct object *shorter = next->last > furthest->last ? furthest : next;
        const enum varve_status status =
            fork_check(catalog, history, furthest, next, shorter, ret_error);
        if (status == VARVE_CONFLICT) {
            timeline_end_log(log, shorter);
            has_conflict = true;
        } else if (status != VARVE_OK) {
            return status;
        }
        if (next->last > furthest->last)
            furthest = next;
    }

    /* The changes show no conflict if one of the servers has had no commit since they parted. Its
     * backup command then records the fork in an object of its own. */
    if (!has_conflict && (history->fork == NULL || history->changes_count == 0))
        return VARVE_OK;
    if (!has_conflict)
        timeline_end_log(log, history->fork);
    timeline_end_log(log, furthest);
    return bucket_fail(catalog->bucket, NULL, VARVE_CONFLICT, ret_error,
                       "has several timelines for one history: a clone of the server has also "
                       "written here. Stop the clone and back up to a different location");
}

/* For bsearch: whether a revision is before (-1), within (0) or after (1) an object of changes. */
static int revision_locate(const void *revision, const void *object)
{
    const struct object *changes = object;
    return (*(const uint64_t *)revision > changes->last) -
           (*(const uint64_t *)revision <= changes->since);
}

/* Runs changes_compare on `other` and the object of `timeline` that has `revision`, if there is
 * one. With `at_end`, only if that object ends at `revision`. */
static enum varve_status timeline_compare(const struct catalog *catalog,
                                          const struct history *timeline,
                                          const struct object *other, uint64_t revision,
                                          bool at_end, struct varve_error *ret_error)
{
    const struct object *own = bsearch(&revision, timeline->changes, timeline->changes_count,
                                       sizeof *own, revision_locate);
    if (own == NULL || (at_end && own->last != revision))
        return VARVE_OK;
    return changes_compare(catalog, own, other, ret_error);
}

/* Checks that all changes of `history` that include the revision of `base` agree with `timeline`.
 * VARVE_CONFLICT: another timeline has that revision too, and so may have made the base. */
static enum varve_status base_timeline_check(const struct catalog *catalog,
                                             const struct history *history,
                                             const struct history *timeline,
                                             const struct object *base,
                                             struct varve_error *ret_error)
{
    for (size_t i = 0; i < history->changes_count; i++) {
        const struct object *changes = &history->changes[i];
        if (revision_locate(&base->last, changes) == 0)
            RETURN_UNLESS_OK(timeline_compare(catalog, timeline, changes, base->last,
                                              /* at_end */ false, ret_error));
    }
    return VARVE_OK;
}

enum varve_status timeline_select(const struct catalog *catalog, const struct history *history,
                                  uint64_t end, struct buf *memory, struct history *ret_timeline,
                                  struct varve_error *ret_error)
{
    const size_t room = history->base_count + history->changes_count + 1;
    if (buf_reserve(memory, room * sizeof(struct object)) != VARVE_OK)
        return error_no_memory(ret_error);

    /* Collect the changes backwards from `end`: each must end where the one after it begins. The
     * array is filled from its end, so that it is sorted, with the bases before the changes. */
    struct object *first = (struct object *)(void *)memory->data + room;
    uint64_t begin = end;
    *ret_timeline = (struct history){.id = history->id, .group = history->group, .highest = end};
    for (size_t i = history->changes_count; i-- > 0;) {
        if (history->changes[i].last == begin && history->changes[i].since < begin) {
            *--first = history->changes[i];
            begin = first->since;
            ret_timeline->changes_count++;
        }
    }
    ret_timeline->changes = first;

    /* If several objects end at the same revision, the walk took any. They must agree. */
    for (size_t i = 0; i < history->changes_count; i++)
        RETURN_UNLESS_OK(timeline_compare(catalog, ret_timeline, &history->changes[i],
                                          history->changes[i].last, /* at_end */ true, ret_error));

    /* Add the bases (full backups) within these changes, unless the other server has had the same
     * revision, and so may have made them. */
    for (size_t i = history->base_count; i-- > 0;) {
        const struct object *base = &history->bases[i];
        if (base->last < begin || base->last > end)
            continue;
        const enum varve_status status =
            base_timeline_check(catalog, history, ret_timeline, base, ret_error);
        if (status == VARVE_CONFLICT) /* another timeline may have made it */
            continue;
        if (status != VARVE_OK)
            return status;
        *--first = *base;
        ret_timeline->base_count++;
    }
    ret_timeline->bases = first;
    return VARVE_OK;
}

uint64_t timeline_begin_time(const struct history *history, uint64_t now_ms)
{
    return history != NULL ? max_u64(now_ms, history_end_ms(history)) : now_ms;
}
