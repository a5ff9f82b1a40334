/*
 * The name of an object of changes has the latest time of its commits, so few objects need to be
 * downloaded.
 */
#include "offsite/recovery_target.h"

#include "base/minmax.h"

/* True if `late_ms`, which is past the limit, came from a clock that was ahead, given that
 * `after_ms` followed it and is within the limit. One of the two clocks was wrong, and this trusts
 * the one that is nearer to the limit. */
static bool was_clock_ahead(const struct recovery_target *target, uint64_t late_ms,
                            uint64_t after_ms)
{
    return after_ms <= target->time_ms &&
           late_ms - target->time_ms > max_u64(target->time_ms - after_ms, RECOVERY_TARGET_SKEW_MS);
}

/* Updates `target` with the time of a commit or a base. The first time past the limit becomes the
 * late commit. That is withdrawn if a following time shows that its clock was ahead. */
static void time_observe(struct recovery_target *target, uint64_t revision, uint64_t time_ms)
{
    if (target->late_revision == RECOVERY_TARGET_NONE && revision > target->corrected_revision &&
        time_ms > target->time_ms) {
        target->late_revision = revision;
        target->late_ms = time_ms;
    } else if (revision >= target->late_revision &&
               was_clock_ahead(target, target->late_ms, time_ms)) {
        target->corrected_revision = revision;
        target->late_revision = RECOVERY_TARGET_NONE;
    }
}

static enum varve_status on_change(void *context, const struct varve_client_change *change)
{
    time_observe(context, change->item.revision, change->time_ms);
    return VARVE_OK;
}

/* Finds the first commit whose time is past the restore's limit (the "late" commit), and records it
 * in `target`. Ignores the commits up to `corrected_revision`, whose clock was ahead. An object's
 * name has the latest time of its commits, so only a few objects are downloaded. */
static enum varve_status changes_scan(const struct catalog *catalog, const struct history *history,
                                      struct recovery_target *target, struct varve_error *ret_error)
{
    uint64_t previous_ms = 0;
    for (size_t i = 0; i < history->changes_count; i++) {
        const struct object *changes = &history->changes[i];
        if (changes->since == changes->last || changes->last <= target->corrected_revision)
            continue; /* it only begins a recovery window, or its times do not count */

        /* If all its commits are within the limit, the name is enough. Otherwise read the object if
         * it has the first late commit, or if a clock has gone back since the object before it. */
        enum varve_status status = VARVE_OK;
        if (changes->time_ms <= target->time_ms)
            time_observe(target, changes->last, changes->time_ms);
        else if (target->late_revision == RECOVERY_TARGET_NONE ||
                 changes->time_ms + RECOVERY_TARGET_SKEW_MS < previous_ms)
            status = catalog_get_changes(catalog, changes, on_change, target, ret_error);
        previous_ms = changes->time_ms;

        /* Any commit of a damaged object may be the late one, so assume the first. A restore that
         * gets there reports the damage. */
        if (status == VARVE_CORRUPT)
            time_observe(target, max_u64(changes->since, target->corrected_revision) + 1,
                         changes->time_ms);
        else if (status != VARVE_OK)
            return status;
    }
    return VARVE_OK;
}

enum varve_status recovery_target_find(const struct catalog *catalog, const struct history *history,
                                       struct recovery_target *target,
                                       struct varve_error *ret_error)
{
    *target =
        (struct recovery_target){.time_ms = target->time_ms, .late_revision = RECOVERY_TARGET_NONE};
    RETURN_UNLESS_OK(changes_scan(catalog, history, target, ret_error));

    /* If nobody has written after the clock was corrected, only the time of a base shows that. The
     * late commit is then withdrawn, and the search continues after that base. */
    for (size_t i = 0; target->late_revision != RECOVERY_TARGET_NONE && i < history->base_count;
         i++) {
        time_observe(target, history->bases[i].last, history->bases[i].time_ms);
        if (target->late_revision == RECOVERY_TARGET_NONE)
            RETURN_UNLESS_OK(changes_scan(catalog, history, target, ret_error));
    }
    return VARVE_OK;
}

size_t recovery_target_count_bases(const struct recovery_target *target,
                                   const struct history *history, uint64_t revision)
{
    size_t count = 0;
    for (size_t i = 0; i < history->base_count; i++) {
        const struct object *base = &history->bases[i];
        if (base->last >= target->late_revision || base->last > revision)
            break;

        /* If count < i, an earlier base, bases[count], was left out because its time is past the
         * limit. That rules out the bases after it too, unless this one's time shows that the
         * earlier one came from a clock that was ahead. */
        bool is_within = base->time_ms <= target->time_ms;
        if (count < i)
            is_within = was_clock_ahead(target, history->bases[count].time_ms, base->time_ms);

        /* Up to the revision at which a clock that was ahead was corrected, times are not trusted,
         * so any base counts. */
        if (is_within ||
            (target->corrected_revision != 0 && base->last <= target->corrected_revision))
            count = i + 1;
    }
    return count;
}

bool recovery_target_is_ambiguous(const struct recovery_target *target,
                                  const struct history *history)
{
    for (size_t i = 0; i < history->base_count + history->changes_count; i++) {
        const struct object *object = &history->bases[i]; /* the changes follow the bases */
        if (object->since >= target->late_revision && object->time_ms <= target->time_ms)
            return true;
    }
    return false;
}
