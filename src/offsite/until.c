/* The name of changes has the latest time of their commits, so few objects need to be read. */
#include "offsite/until.h"

#include "base/minmax.h"

/* Whether `late_ms` came from a clock that was ahead, given that `after_ms` followed it. One of the
 * two clocks was wrong, and this trusts the one that is nearer to the limit. */
static bool was_ahead(const struct until *until, uint64_t late_ms, uint64_t after_ms)
{
    return after_ms <= until->time_ms &&
           late_ms - until->time_ms > max_u64(until->time_ms - after_ms, UNTIL_SKEW_MS);
}

/* Takes the time of a commit, or of a base. */
static void time_take(struct until *until, uint64_t revision, uint64_t time_ms)
{
    if (until->late == UNTIL_NONE && revision > until->corrected && time_ms > until->time_ms) {
        until->late = revision;
        until->late_ms = time_ms;
    } else if (revision >= until->late && was_ahead(until, until->late_ms, time_ms)) {
        until->corrected = revision;
        until->late = UNTIL_NONE;
    }
}

static enum varve_status commit_take(void *context, const struct varve_client_change *change)
{
    time_take(context, change->item.revision, change->time_ms);
    return VARVE_OK;
}

static enum varve_status changes_scan(const struct catalog *catalog, const struct history *history,
                                      struct until *until, struct varve_error *ret_error)
{
    uint64_t previous_ms = 0;
    for (size_t i = 0; i < history->changes_count; i++) {
        const struct object *changes = &history->changes[i];
        if (changes->since == changes->last || changes->last <= until->corrected)
            continue;

        /* Read the object that has the late commit, and the first one after a clock went back. */
        enum varve_status status = VARVE_OK;
        if (changes->time_ms <= until->time_ms)
            time_take(until, changes->last, changes->time_ms);
        else if (until->late == UNTIL_NONE || changes->time_ms + UNTIL_SKEW_MS < previous_ms)
            status = catalog_get_changes(catalog, changes, commit_take, until, ret_error);
        previous_ms = changes->time_ms;

        /* Any of its commits may be the late one. A restore that gets there reports the damage. */
        if (status == VARVE_CORRUPT)
            time_take(until, max_u64(changes->since, until->corrected) + 1, changes->time_ms);
        else if (status != VARVE_OK)
            return status;
    }
    return VARVE_OK;
}

enum varve_status until_find(const struct catalog *catalog, const struct history *history,
                             struct until *until, struct varve_error *ret_error)
{
    *until = (struct until){.time_ms = until->time_ms, .late = UNTIL_NONE};
    enum varve_status status = changes_scan(catalog, history, until, ret_error);

    /* If nobody has written after the clock was corrected, only a base shows that. */
    for (size_t i = 0; status == VARVE_OK && until->late != UNTIL_NONE && i < history->base_count;
         i++) {
        time_take(until, history->bases[i].last, history->bases[i].time_ms);
        if (until->late == UNTIL_NONE)
            status = changes_scan(catalog, history, until, ret_error);
    }
    return status;
}

size_t until_count_bases(const struct until *until, const struct history *history,
                         uint64_t revision)
{
    size_t count = 0;
    for (size_t i = 0; i < history->base_count; i++) {
        const struct object *base = &history->bases[i];
        if (base->last >= until->late || base->last > revision)
            break;

        /* A base that is later than the limit hides those behind it, unless its clock was ahead. */
        const bool is_within = count == i
                                   ? base->time_ms <= until->time_ms
                                   : was_ahead(until, history->bases[count].time_ms, base->time_ms);
        if (is_within || (until->corrected != 0 && base->last <= until->corrected))
            count = i + 1;
    }
    return count;
}

bool until_is_ambiguous(const struct until *until, const struct history *history)
{
    for (size_t i = 0; i < history->base_count + history->changes_count; i++) {
        const struct object *object = &history->bases[i]; /* the changes follow the bases */
        if (object->since >= until->late && object->time_ms <= until->time_ms)
            return true;
    }
    return false;
}
