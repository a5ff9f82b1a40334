/*
 * A version alone does not show the order of age: tables with overlapping keys may have overlapping
 * sequences too, for different keys. So the check is inductive. Removing a table cannot break the
 * order, and each added table is one of these:
 *
 * 1. Moved: the base version has it in another place, or in the same one.
 * 2. Merged from the removed tables that overlap it, its inputs.
 * 3. New: it has no input, or is newer than all of them, like the table of a flush.
 *
 * A new table must lie above every table that it overlaps, and have greater sequences. Otherwise,
 * for the keys that the table shares with an input, it must be on the same side of each other table
 * as that input was. The one exception is a merge within the level of a quarantined table, which
 * divides the entries by that table's filter (quarantine.h).
 *
 * The cost is a binary search in each run for each pair of an added table and an input, plus the
 * overlapping tables. A flush visits no table.
 */
#include "engine/table/age_order.h"

#include <inttypes.h>

struct order_check {
    const struct version *base, *next;
    const struct table *added;
    const struct table *passed; /* a table that is on the wrong side of `added` */
};

static struct varve_slice first_key(const struct table *table)
{
    return entry_user_key(table_smallest(table));
}

static struct varve_slice last_key(const struct table *table)
{
    return entry_user_key(table_largest(table));
}

static bool is_above(const struct table *a, const struct table *b)
{
    return a->meta.level != b->meta.level ? a->meta.level < b->meta.level
                                          : a->meta.run_id > b->meta.run_id;
}

/* The tables of `run` that overlap the keys that `a` and `b` share. */
static struct table_list run_overlap_both(const struct run *run, const struct table *a,
                                          const struct table *b)
{
    const bool a_begins_later = varve_slice_compare(first_key(a), first_key(b)) > 0;
    const bool a_ends_earlier = varve_slice_compare(last_key(a), last_key(b)) < 0;
    return run_overlap(run, first_key(a_begins_later ? a : b), last_key(a_ends_earlier ? a : b));
}

/* True if the added table can be what a merge left of one input, in that input's own run. */
static bool is_remainder(const struct order_check *check)
{
    const struct table *added = check->added;
    const struct level *level = &check->base->levels[added->meta.level];
    for (size_t r = 0; r < level->run_count; r++) {
        const struct table *input = run_find(&level->runs[r], first_key(added));
        if (input != NULL && input->meta.run_id == added->meta.run_id)
            return varve_slice_compare(last_key(added), last_key(input)) <= 0 &&
                   added->meta.sequence_max <= input->meta.sequence_max;
    }
    return false;
}

/* True if only entries whose keys are not in `table` change sides: older ones that are merged into
 * a run above it. The others remain below it, apart from the newer inputs. */
static bool is_divided_by_filter(const struct order_check *check, const struct table *table,
                                 const struct table *input)
{
    const struct table *added = check->added;
    return input->meta.file_id != added->meta.file_id && table_is_quarantined(table) &&
           table->meta.level == added->meta.level &&
           (is_above(added, table) || is_remainder(check));
}

/* Checks the entries that the added table has from `input`, a table of the base version. */
static bool input_keeps_order(struct order_check *check, const struct table *input)
{
    for (size_t l = 0; l < VARVE_LEVELS_MAX; l++)
        for (size_t r = 0; r < check->next->levels[l].run_count; r++) {
            const struct table_list others =
                run_overlap_both(&check->next->levels[l].runs[r], check->added, input);
            for (size_t t = 0; t < others.count; t++) {
                const struct table *table = others.tables[t];
                const struct table *was = version_find(check->base, table->meta.file_id);
                if (was == NULL || is_above(input, was) == is_above(check->added, table) ||
                    is_divided_by_filter(check, table, input))
                    continue;
                check->passed = table;
                return false;
            }
        }
    return true;
}

/* Checks all inputs of the added table. Returns false if it has none. */
static bool inputs_check(struct order_check *check)
{
    const struct table *added = check->added;
    bool has_input = false;
    for (size_t l = 0; l < VARVE_LEVELS_MAX; l++)
        for (size_t r = 0; r < check->base->levels[l].run_count; r++) {
            const struct table_list under =
                run_overlap(&check->base->levels[l].runs[r], first_key(added), last_key(added));
            for (size_t t = 0; t < under.count; t++) {
                const struct table *input = under.tables[t];
                if (version_find(check->next, input->meta.file_id) != NULL ||
                    input->meta.sequence_max < added->meta.sequence_min)
                    continue;
                has_input = true;
                if (!input_keeps_order(check, input))
                    return true;
            }
        }
    return has_input;
}

/* Checks a table whose sequences overlap those of no other, so that they show its place. Only the
 * same edit can add a table above it. */
static void new_table_check(struct order_check *check)
{
    const struct table *added = check->added;
    for (size_t l = 0; l < VARVE_LEVELS_MAX; l++)
        for (size_t r = 0; r < check->next->levels[l].run_count; r++) {
            const struct run *run = &check->next->levels[l].runs[r];
            const bool is_below = is_above(added, run->tables[0]);
            if (is_below && run->totals.sequence_max < added->meta.sequence_min)
                continue;
            const struct table_list others = run_overlap(run, first_key(added), last_key(added));
            for (size_t t = 0; t < others.count; t++) {
                const struct manifest_table *other = &others.tables[t]->meta;
                if (others.tables[t] != added &&
                    (is_below ? other->sequence_max >= added->meta.sequence_min
                              : other->sequence_min <= added->meta.sequence_max))
                    check->passed = others.tables[t];
            }
        }
}

enum varve_status age_order_check(const struct version *base, const struct manifest_edit *edit,
                                  const struct version *next, struct varve_error *ret_error)
{
    struct order_check check = {.base = base, .next = next};
    for (size_t i = 0; i < edit->added_count && check.passed == NULL; i++) {
        const struct table *moved = version_find(base, edit->added[i].file_id);
        check.added = version_find(next, edit->added[i].file_id);
        if (moved != NULL)
            (void)input_keeps_order(&check, moved);
        else if (edit->removed_count == 0 || !inputs_check(&check))
            new_table_check(&check);
    }
    if (check.passed == NULL)
        return VARVE_OK;
    return error_set(ret_error, VARVE_CORRUPT,
                     "table %" PRIu64 " would lie %s table %" PRIu64
                     ", although newer tables must lie above older ones",
                     check.added->meta.file_id,
                     is_above(check.added, check.passed) ? "above" : "below",
                     check.passed->meta.file_id);
}
