/* The name of changes has the latest time of their commits, so few objects need to be read. */
#include "offsite/recovery_target.h"

#include "base/minmax.h"

/* True if `late_ms`, which is past the limit, came from a clock that was ahead, given that
 * `after_ms` followed it and is within the limit. One of the two clocks was wrong, and this trusts
 * the one that is nearer to the limit. */
static bool was_clock_ahead(const struct until *until, uint64_t late_ms, uint64_t after_ms)
{
    return after_ms <= until->time_ms &&
           late_ms - until->time_ms > max_u64(until->time_ms - after_ms, UNTIL_SKEW_MS);
}

/* Updates `until` with the time of a commit or a base. The first time past the limit becomes the
 * late commit. That is withdrawn if a following time shows that its clock was ahead. */
static void time_observe(struct until *until, uint64_t revision, uint64_t time_ms)
{
    if (until->late_revision == UNTIL_NONE && revision > until->corrected_revision &&
        time_ms > until->time_ms) {
        until->late_revision = revision;
        until->late_ms = time_ms;
    } else if (revision >= until->late_revision &&
               was_clock_ahead(until, until->late_ms, time_ms)) {
        until->corrected_revision = revision;
        until->late_revision = UNTIL_NONE;
    }
}

static enum varve_status on_change(void *context, const struct varve_client_change *change)
{
    time_observe(context, change->item.revision, change->time_ms);
    return VARVE_OK;
}

/* Finds the first commit whose time is past the restore's limit (the "late" commit), and records it
 * in `until`. Ignores the commits up to `corrected_revision`, whose clock was ahead. An object's
 * name has the latest time of its commits, so only a few objects are downloaded. */
static enum varve_status changes_scan(const struct catalog *catalog, const struct history *history,
                                      struct until *until, struct varve_error *ret_error)
{
    uint64_t previous_ms = 0;
    for (size_t i = 0; i < history->changes_count; i++) {
        const struct object *changes = &history->changes[i];
        if (changes->since == changes->last || changes->last <= until->corrected_revision)
            continue; /* it only begins a span, or its times do not count */

        /* If all its commits are within the limit, the name is enough. Otherwise read the object if
         * it has the first late commit, or if a clock has gone back since the object before it. */
        enum varve_status status = VARVE_OK;
        if (changes->time_ms <= until->time_ms)
            time_observe(until, changes->last, changes->time_ms);
        else if (until->late_revision == UNTIL_NONE ||
                 changes->time_ms + UNTIL_SKEW_MS < previous_ms)
            status = catalog_get_changes(catalog, changes, on_change, until, ret_error);
        previous_ms = changes->time_ms;

        /* Any commit of a damaged object may be the late one, so assume the first. A restore that
         * gets there reports the damage. */
        if (status == VARVE_CORRUPT)
            time_observe(until, max_u64(changes->since, until->corrected_revision) + 1,
                         changes->time_ms);
        else if (status != VARVE_OK)
            return status;
    }
    return VARVE_OK;
}

enum varve_status until_find(const struct catalog *catalog, const struct history *history,
                             struct until *until, struct varve_error *ret_error)
{
    *until = (struct until){.time_ms = until->time_ms, .late_revision = UNTIL_NONE};
    RETURN_UNLESS_OK(changes_scan(catalog, history, until, ret_error));

    /* If nobody has written after the clock was corrected, only the time of a base shows that. The
     * late commit is then withdrawn, and the search continues after that base. */
    for (size_t i = 0; until->late_revision != UNTIL_NONE && i < history->base_count; i++) {
        time_observe(until, history->bases[i].last, history->bases[i].time_ms);
        if (until->late_revision == UNTIL_NONE)
            RETURN_UNLESS_OK(changes_scan(catalog, history, until, ret_error));
    }
    return VARVE_OK;
}

size_t until_count_bases(const struct until *until, const struct history *history,
                         uint64_t revision)
{
    size_t count = 0;
    for (size_t i = 0; i < history->base_count; i++) {
        const struct object *base = &history->bases[i];
        if (base->last >= until->late_revision || base->last > revision)
            break;

        /* If count < i, an earlier base, bases[count], was left out because its time is past the
         * limit. That rules out the bases after it too, unless this one's time shows that the
         * earlier one came from a clock that was ahead. */
        bool is_within = base->time_ms <= until->time_ms;
        if (count < i)
            is_within = was_clock_ahead(until, history->bases[count].time_ms, base->time_ms);

        /* Up to the revision at which a clock that was ahead was corrected, times are not trusted,
         * so any base counts. */
        if (is_within ||
            (until->corrected_revision != 0 && base->last <= until->corrected_revision))
            count = i + 1;
    }
    return count;
}

bool until_is_ambiguous(const struct until *until, const struct history *history)
{
    for (size_t i = 0; i < history->base_count + history->changes_count; i++) {
        const struct object *object = &history->bases[i]; /* the changes follow the bases */
        if (object->since >= until->late_revision && object->time_ms <= until->time_ms)
            return true;
    }
    return false;
}
