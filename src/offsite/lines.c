/* A sender begins each object exactly where another has ended, so the changes form a tree. */
#include "offsite/lines.h"

#include <stdlib.h>

#include "base/minmax.h"
#include "offsite/overlap.h"
#include "offsite/storage/utc.h"

#define SERIAL_MASK UINT64_C(0xffff)

bool lines_share_store(uint64_t a, uint64_t b)
{
    return (a & ~SERIAL_MASK) == (b & ~SERIAL_MASK);
}

bool lines_has_sibling(const struct catalog *catalog, const struct history *line)
{
    for (size_t i = 0; i < catalog->history_count; i++)
        if (&catalog->histories[i] != line && lines_share_store(catalog->histories[i].id, line->id))
            return true;
    return false;
}

/* Returns the serial number of a folder of this store. The first one has the store's own id. */
static uint64_t serial_of(uint64_t id, uint64_t store)
{
    return id == store ? 0 : id & SERIAL_MASK;
}

const struct history *lines_find_newest(const struct catalog *catalog, uint64_t store)
{
    const struct history *newest = NULL;
    for (size_t i = 0; i < catalog->history_count; i++) {
        const struct history *each = &catalog->histories[i];
        if (lines_share_store(each->id, store) &&
            (newest == NULL || serial_of(each->id, store) > serial_of(newest->id, store)))
            newest = each;
    }
    return newest;
}

uint64_t lines_next_id(uint64_t newest, uint64_t store)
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

/* VARVE_CONFLICT: the two have different commits where they overlap. Damage proves nothing, and is
 * reported by the restore that needs the object. */
static enum varve_status changes_compare(const struct catalog *catalog, const struct object *a,
                                         const struct object *b, struct varve_error *ret_error)
{
    struct range_hash of_a = {max_u64(a->since, b->since), min_u64(a->last, b->last)}, of_b = of_a;

    /* Two commands for one server often end an object with the same commit. */
    if (of_a.since >= of_a.last || (a->last == b->last && a->time_ms == b->time_ms))
        return VARVE_OK;

    enum varve_status status = catalog_get_changes(catalog, a, range_hash_add, &of_a, ret_error);
    if (status == VARVE_OK)
        status = catalog_get_changes(catalog, b, range_hash_add, &of_b, ret_error);
    if (status == VARVE_OK && of_a.hash != of_b.hash)
        return bucket_fail(catalog->bucket, a->name, VARVE_CONFLICT, ret_error,
                           "has other commits than %s. Move the one that you do not want out of "
                           "the bucket",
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

static void end_log(const struct log *log, const struct object *end)
{
    char time[UTC_TEXT_BYTES];
    log_write(log, VARVE_LOG_WARNING, "the line " HISTORY_FORMAT ".%" PRIu64 " ends at %s",
              end->history, end->last, utc_format(end->time_ms, time));
}

enum varve_status lines_check(const struct catalog *catalog, const struct history *history,
                              const struct log *log, struct varve_error *ret_error)
{
    /* Of the changes so far, `top` reaches the highest revision. */
    const struct object *top = history->changes;
    bool is_forked = false;
    for (size_t i = 1; i < history->changes_count; i++) {
        const struct object *next = &history->changes[i];
        const struct object *lower = next->last > top->last ? top : next;
        enum varve_status status = VARVE_OK;

        /* A line below a gap has continued after the span above the gap began. Or a line ends
         * within another, and may have other commits. */
        if (next->since > top->last && next->since == next->last && next->time_ms < top->time_ms)
            status = VARVE_CONFLICT;
        else if (next->last == top->last || !is_continued(history, lower))
            status = changes_compare(catalog, top, next, ret_error);

        if (status == VARVE_CONFLICT) {
            end_log(log, lower);
            is_forked = true;
        } else if (status != VARVE_OK) {
            return status;
        }
        if (next->last > top->last)
            top = next;
    }

    if (!is_forked && (history->fork == NULL || history->changes_count == 0))
        return VARVE_OK;
    if (!is_forked) /* the lower line has had no commit since */
        end_log(log, history->fork);
    end_log(log, top);
    return bucket_fail(catalog->bucket, NULL, VARVE_CONFLICT, ret_error,
                       "has several lines of one history: a clone of the server has written here "
                       "too. Stop the clone, and back up to another place");
}

/* For bsearch: whether a revision is before (-1), within (0) or after (1) an object of changes. */
static int revision_locate(const void *revision, const void *object)
{
    const struct object *changes = object;
    return (*(const uint64_t *)revision > changes->last) -
           (*(const uint64_t *)revision <= changes->since);
}

/* Compares `other` with the changes of `line` that have `revision`, if there are any. With
 * `at_end`, only if they end there. */
static enum varve_status line_compare(const struct catalog *catalog, const struct history *line,
                                      const struct object *other, uint64_t revision, bool at_end,
                                      struct varve_error *ret_error)
{
    const struct object *own =
        bsearch(&revision, line->changes, line->changes_count, sizeof *own, revision_locate);
    if (own == NULL || (at_end && own->last != revision))
        return VARVE_OK;
    return changes_compare(catalog, own, other, ret_error);
}

/* VARVE_CONFLICT: another line also has the revision of this base, and so may have made it. */
static enum varve_status base_check(const struct catalog *catalog, const struct history *history,
                                    const struct history *line, const struct object *base,
                                    struct varve_error *ret_error)
{
    enum varve_status status = VARVE_OK;
    for (size_t i = 0; status == VARVE_OK && i < history->changes_count; i++)
        if (revision_locate(&base->last, &history->changes[i]) == 0)
            status =
                line_compare(catalog, line, &history->changes[i], base->last, false, ret_error);
    return status;
}

enum varve_status lines_select(const struct catalog *catalog, const struct history *history,
                               uint64_t end, struct buf *memory, struct history *ret_line,
                               struct varve_error *ret_error)
{
    const size_t room = history->base_count + history->changes_count + 1;
    if (buf_reserve(memory, room * sizeof(struct object)) != VARVE_OK)
        return error_no_memory(ret_error);

    /* Walk back from the end, and fill the array from its end. */
    struct object *first = (struct object *)(void *)memory->data + room;
    uint64_t begin = end;
    *ret_line = (struct history){.id = history->id, .highest = end};
    for (size_t i = history->changes_count; i-- > 0;) {
        if (history->changes[i].last == begin && history->changes[i].since < begin) {
            *--first = history->changes[i];
            begin = first->since;
            ret_line->changes_count++;
        }
    }
    ret_line->changes = first;

    /* Wherever the walk had a choice, the candidates must agree. */
    enum varve_status status = VARVE_OK;
    for (size_t i = 0; status == VARVE_OK && i < history->changes_count; i++)
        status = line_compare(catalog, ret_line, &history->changes[i], history->changes[i].last,
                              true, ret_error);

    /* Take only the bases that are certainly of this line. */
    for (size_t i = history->base_count; status == VARVE_OK && i-- > 0;) {
        const struct object *base = &history->bases[i];
        if (base->last < begin || base->last > end)
            continue;
        status = base_check(catalog, history, ret_line, base, ret_error);
        if (status == VARVE_OK) {
            *--first = *base;
            ret_line->base_count++;
        } else if (status == VARVE_CONFLICT) {
            status = VARVE_OK;
        }
    }
    ret_line->bases = first;
    return status;
}

uint64_t lines_begin_time(const struct history *history, uint64_t now_ms)
{
    return history != NULL ? max_u64(now_ms, history_end_ms(history)) : now_ms;
}
