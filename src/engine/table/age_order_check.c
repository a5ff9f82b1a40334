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
 * divides the entries by that table's filter (engine/compaction/quarantine.h).
 *
 * The cost is a binary search in each run for each pair of an added table and an input, plus the
 * overlapping tables. A flush visits no table.
 */
#include "engine/table/age_order_check.h"

#include <inttypes.h>

struct order_check {
    const struct version *base, *next;
    const struct table *added;
    const struct table *misordered; /* a table that is on the wrong side of `added`, or NULL */
};

static bool is_above(const struct table *a, const struct table *b)
{
    return a->meta.level != b->meta.level ? a->meta.level < b->meta.level
                                          : a->meta.run_id > b->meta.run_id;
}

/* The tables of `run` that overlap the keys that `a` and `b` share. */
static struct table_list run_overlap_both(const struct run *run, const struct table *a,
                                          const struct table *b)
{
    const bool a_begins_later = varve_slice_compare(table_first_key(a), table_first_key(b)) > 0;
    const bool a_ends_earlier = varve_slice_compare(table_last_key(a), table_last_key(b)) < 0;
    return run_overlap(run, table_first_key(a_begins_later ? a : b),
                       table_last_key(a_ends_earlier ? a : b));
}

/* True if the added table can be the part of one merged table that stayed behind in its own run: it
 * lies within that table's keys, and has no newer entries. */
static bool is_remainder(const struct order_check *check)
{
    const struct table *added = check->added;
    const struct level *level = &check->base->levels[added->meta.level];
    for (size_t r = 0; r < level->run_count; r++) {
        const struct table *input = run_find(&level->runs[r], table_first_key(added));
        if (input != NULL && input->meta.run_id == added->meta.run_id)
            return varve_slice_compare(table_last_key(added), table_last_key(input)) <= 0 &&
                   added->meta.sequence_max <= input->meta.sequence_max;
    }
    return false;
}

/* True if entries of `input` may change sides with `table`, because that is quarantined and a merge
 * within its level has divided them by its Bloom filter. Older entries whose keys `table` lacks are
 * merged into a run above it. The others remain below it. */
static bool is_divided_by_filter(const struct order_check *check, const struct table *table,
                                 const struct table *input)
{
    const struct table *added = check->added;
    return input->meta.file_id != added->meta.file_id && table_is_quarantined(table) &&
           table->meta.level == added->meta.level &&
           (is_above(added, table) || is_remainder(check));
}

/* Checks that an edit keeps newer entries above older ones. The edit has moved entries from the
 * table `input` to the table check->added. Any other table that overlaps both must be above
 * check->added exactly if it was above `input`. Sets check->misordered to one that is not. */
static void input_check(struct order_check *check, const struct table *input)
{
    for (size_t l = 0; l < VARVE_LEVELS_MAX; l++)
        for (size_t r = 0; r < check->next->levels[l].run_count; r++) {
            const struct table_list others =
                run_overlap_both(&check->next->levels[l].runs[r], check->added, input);
            for (size_t t = 0; t < others.count; t++) {
                const struct table *table = others.tables[t];
                const struct table *before = version_find(check->base, table->meta.file_id);
                if (before == NULL) /* this edit adds it too, so it has no earlier place */
                    continue;

                /* Entries may move past a quarantined (damaged) table, if its Bloom filter has
                 * shown that it does not have their keys. */
                const bool changes_sides = is_above(input, before) != is_above(check->added, table);
                if (changes_sides && !is_divided_by_filter(check, table, input)) {
                    check->misordered = table;
                    return;
                }
            }
        }
}

/* Runs input_check for each table that the added one may have been merged from, until one sets
 * check->misordered. Returns whether there is such an input, not whether the order is right. */
static bool find_and_check_inputs(struct order_check *check)
{
    const struct table *added = check->added;
    bool has_input = false;
    for (size_t l = 0; l < VARVE_LEVELS_MAX; l++)
        for (size_t r = 0; r < check->base->levels[l].run_count; r++) {
            const struct table_list overlapping = run_overlap(
                &check->base->levels[l].runs[r], table_first_key(added), table_last_key(added));
            for (size_t t = 0; t < overlapping.count && check->misordered == NULL; t++) {
                /* An input is removed by the edit, and is not older than all added entries. */
                const struct table *input = overlapping.tables[t];
                if (version_find(check->next, input->meta.file_id) != NULL ||
                    input->meta.sequence_max < added->meta.sequence_min)
                    continue;
                has_input = true;
                input_check(check, input);
            }
        }
    return has_input;
}

/* Checks an added table that has only new entries, such as that of a flush. Each table that
 * overlaps its keys must be entirely older if it lies below, and entirely newer if it lies above.
 * Sets check->misordered to one that is not. */
static void new_table_check(struct order_check *check)
{
    const struct table *added = check->added;
    for (size_t l = 0; l < VARVE_LEVELS_MAX; l++)
        for (size_t r = 0; r < check->next->levels[l].run_count; r++) {
            const struct run *run = &check->next->levels[l].runs[r];
            const bool is_below = is_above(added, run->tables[0]);
            if (is_below && run->totals.sequence_max < added->meta.sequence_min)
                continue; /* the whole run is older, which is the usual case */

            const struct table_list others =
                run_overlap(run, table_first_key(added), table_last_key(added));
            for (size_t t = 0; t < others.count; t++) {
                const struct table *other = others.tables[t];
                const bool is_older = other->meta.sequence_max < added->meta.sequence_min;
                const bool is_newer = other->meta.sequence_min > added->meta.sequence_max;
                if (other != added && (is_below ? !is_older : !is_newer))
                    check->misordered = other;
            }
        }
}

enum varve_status age_order_check(const struct version *base, const struct manifest_edit *edit,
                                  const struct version *next, struct varve_error *ret_error)
{
    struct order_check check = {.base = base, .next = next};
    for (size_t i = 0; i < edit->added_count && check.misordered == NULL; i++) {
        const struct table *moved = version_find(base, edit->added[i].file_id);
        check.added = version_find(next, edit->added[i].file_id);
        if (moved != NULL) { /* it is its own input */
            input_check(&check, moved);
            continue;
        }

        /* Otherwise it was merged from removed tables, or else has only new entries. */
        const bool was_merged = edit->removed_count > 0 && find_and_check_inputs(&check);
        if (!was_merged)
            new_table_check(&check);
    }
    if (check.misordered == NULL)
        return VARVE_OK;
    return error_set(ret_error, VARVE_CORRUPT,
                     "table %" PRIu64 " would lie %s table %" PRIu64
                     ", although newer tables must lie above older ones",
                     check.added->meta.file_id,
                     is_above(check.added, check.misordered) ? "above" : "below",
                     check.misordered->meta.file_id);
}
