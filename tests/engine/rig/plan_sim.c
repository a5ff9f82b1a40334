/*
 * A simulated compaction merges its entries when it starts, and installs the result in the version
 * when it ends.
 */
#include "plan_sim.h"

#include <check.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "engine/compaction/merge.h"
#include "engine/picker/pickers.h"
#include "engine/table/age_order_check.h"
#include "must.h"
#include "plan_text.h"

#define SIM_PLANS_MAX 2000u /* far more plans than any version here can need */

void sim_expect(const struct sim *sim, const struct compaction_plan *plan, bool condition,
                const char *what, int line)
{
    struct buf text = {0};
    if (condition)
        return;
    if (plan != NULL)
        plan_text_print(plan, &text);
    ck_abort_msg("VARVE_SEED=%" PRIu64 ", line %d: %s; %s", sim->seed, line, what,
                 text.data != NULL ? (const char *)text.data : "");
}

/* Each user key is one of these bytes. */
static const char sim_keys[] = "ABCDEFGHIJKLMNOPQRSTUVWXYZ[\\]^_`";

struct varve_slice sim_key(unsigned number)
{
    return varve_slice_of(&sim_keys[number], 1);
}

/* True if a read that finds this entry reports the key as absent. */
static bool sim_is_gone(const struct sim *sim, const struct sim_entry *entry)
{
    return entry->sequence == 0 || entry->kind == ENTRY_DELETE ||
           expiry_has_passed(entry->expires_ms, sim->policy.keep.time_ms);
}

static void count_entry(struct manifest_table *meta, const struct sim_entry *entry)
{
    meta->entry_count++;
    meta->file_bytes += SIM_ENTRY_BYTES;
    meta->tombstone_count += entry->kind == ENTRY_DELETE;
    if (meta->entry_count == 1 || meta->sequence_min > entry->sequence)
        meta->sequence_min = entry->sequence;
    if (meta->sequence_max < entry->sequence)
        meta->sequence_max = entry->sequence;
    if (entry->expires_ms == 0)
        return;
    if (meta->expiring_count == 0 || entry->expires_ms < meta->expiry_min_ms)
        meta->expiry_min_ms = entry->expires_ms;
    if (entry->expires_ms > meta->expiry_max_ms)
        meta->expiry_max_ms = entry->expires_ms;
    meta->expiring_count++;
}

/* Adds the entries `first` to `last` as a table; adds nothing if there are none. */
static void sim_add_table(struct sim *sim, struct manifest_edit *edit, uint32_t level,
                          uint64_t run_id, const struct sim_entry *entries, unsigned first,
                          unsigned last)
{
    struct manifest_table meta = {.level = level, .run_id = run_id};
    meta.compression =
        level + 1 >= sim->policy.max_levels ? sim->policy.compression_bottom : COMPRESSION_NONE;
    struct sim_table table = {0};
    for (unsigned k = first; k <= last && k < SIM_KEYS; k++) {
        if (entries[k].sequence == 0)
            continue;
        table.entries[k] = entries[k];
        count_entry(&meta, &entries[k]);
        if (meta.smallest.size == 0)
            plan_text_key(&meta.smallest, sim_keys[k]);
        buf_clear(&meta.largest);
        plan_text_key(&meta.largest, sim_keys[k]);
    }
    if (meta.entry_count > 0) {
        meta.file_id = ++sim->file_id;
        sim->tables = must_realloc(sim->tables, sim->file_id + 1, sizeof *sim->tables);
        sim->tables[sim->file_id] = table;
        must_ok(manifest_edit_add_table(edit, &meta));
    }
    manifest_table_deinit(&meta);
}

static void sim_apply(struct sim *sim, const struct manifest_edit *edit,
                      const struct compaction_plan *plan)
{
    struct version *version = NULL;
    SIM_EXPECT(sim, plan, version_apply(sim->version, edit, NULL, &version, NULL) == VARVE_OK);
    SIM_EXPECT(sim, plan, age_order_check(sim->version, edit, version, NULL) == VARVE_OK);
    version_unref(sim->version);
    sim->version = version;
}

/* Like the output of a flush, the run has the newest data. Below level 0 it may be split up. */
void sim_add_run(struct sim *sim, uint32_t level)
{
    struct sim_entry entries[SIM_KEYS] = {{0}};
    struct manifest_edit edit = {0};
    unsigned percent = (unsigned)prng_between(&sim->prng, 3, 60);
    unsigned from = (unsigned)prng_below(&sim->prng, SIM_KEYS), first = 0, end = SIM_KEYS;

    sim->run_id++;
    if (prng_chance(&sim->prng, 40)) { /* a small table, which can often be moved */
        end = from + 1 + (from + 1 < SIM_KEYS);
        percent = 100;
    } else if (prng_chance(&sim->prng, 50)) {
        from = 0;
    }
    for (unsigned k = from; k < end; k++) {
        if (!prng_chance(&sim->prng, percent))
            continue;
        entries[k] = (struct sim_entry){.sequence = ++sim->sequence, .kind = ENTRY_PUT};
        if (prng_chance(&sim->prng, 25))
            entries[k].kind = ENTRY_DELETE;
        else if (prng_chance(&sim->prng, 25))
            entries[k].expires_ms = sim->policy.keep.time_ms + 1 + prng_below(&sim->prng, 30000);
        sim->newest[k] = entries[k];
    }
    for (unsigned k = 0; k < SIM_KEYS; k++)
        if (k + 1 == SIM_KEYS || (level > 0 && prng_chance(&sim->prng, 15))) {
            sim_add_table(sim, &edit, level, sim->run_id, entries, first, k);
            first = k + 1;
        }
    sim_apply(sim, &edit, NULL);
    manifest_edit_deinit(&edit);
}

void sim_quarantine_random_table(struct sim *sim)
{
    struct manifest_edit edit = {0};
    uint32_t level = (uint32_t)prng_below(&sim->prng, VARVE_LEVELS_MAX);
    while (level > 0 && sim->version->levels[level].run_count == 0)
        level--;
    const struct level *from = &sim->version->levels[level];
    if (from->run_count == 0)
        return;
    const struct run *run = &from->runs[prng_below(&sim->prng, from->run_count)];
    struct manifest_table meta = run->tables[prng_below(&sim->prng, run->table_count)]->meta;
    meta.entry_count = meta.tombstone_count = meta.expiring_count = 0; /* marks the quarantine */
    meta.expiry_min_ms = meta.expiry_max_ms = 0;
    must_ok(manifest_edit_remove_table(&edit, level, meta.file_id));
    must_ok(manifest_edit_add_table(&edit, &meta)); /* copies the keys */
    sim_apply(sim, &edit, NULL);
    manifest_edit_deinit(&edit);
}

/* Like a Bloom filter: also true for a fifth of the keys that the table does not contain. */
static bool sim_may_hold(const struct sim *sim, const struct table *table, unsigned k)
{
    uint64_t file_id = table->meta.file_id;
    struct key_range range = {.smallest = sim_key(k), .largest = sim_key(k)};
    return key_range_overlaps(&range, table) &&
           (sim->tables[file_id].entries[k].sequence != 0 || (file_id + k) % 5 == 0);
}

/*
 * True if a quarantined table at or below the output level may contain the key. If `source` is not
 * NULL, a table counts only if the compaction would move that source's older entries above it.
 */
static bool sim_quarantine_may_hold(const struct sim *sim, const struct compaction_plan *plan,
                                    const struct compaction_source *source, unsigned k)
{
    for (uint32_t l = plan->output_level; l < VARVE_LEVELS_MAX; l++)
        for (size_t r = 0; r < sim->version->levels[l].run_count; r++) {
            const struct table *table = run_find(&sim->version->levels[l].runs[r], sim_key(k));
            if (table != NULL && table_is_quarantined(table) && sim_may_hold(sim, table, k) &&
                (source == NULL || compaction_lifts(plan, source, table)))
                return true;
        }
    return false;
}

static bool plan_has_input(const struct compaction_plan *plan, const struct table *table)
{
    for (size_t s = 0; s < plan->source_count; s++)
        for (size_t t = 0; t < plan->sources[s].run.table_count; t++)
            if (plan->sources[s].run.tables[t] == table)
                return true;
    return false;
}

/*
 * Checks that the plan keeps the versions of one key in order. Tables that stay above the output
 * must be newer than the inputs, and tables that stay below it must be older.
 */
static void check_age(const struct sim *sim, const struct compaction_plan *plan,
                      struct varve_slice key)
{
    bool merged = false, stayed_below = false;
    for (uint32_t l = 0; l < VARVE_LEVELS_MAX; l++)
        for (size_t r = 0; r < sim->version->levels[l].run_count; r++) {
            const struct run *run = &sim->version->levels[l].runs[r];
            const struct table *table = run_find(run, key);
            if (table == NULL)
                continue;
            if (table_is_quarantined(table) && l == plan->output_level && !plan->move)
                continue; /* sim_check_reads verifies that no older entry moves above this table */
            SIM_EXPECT(sim, plan,
                       plan->move || !table_is_quarantined(table) || !plan_has_input(plan, table));
            bool above =
                l < plan->output_level || (l == plan->output_level && plan->output_run_id != 0 &&
                                           run->id > plan->output_run_id);
            if (plan_has_input(plan, table)) {
                SIM_EXPECT(sim, plan, !stayed_below);
                merged = true;
            } else if (merged) {
                SIM_EXPECT(sim, plan, !above);
                stayed_below = true;
            } else {
                stayed_below = stayed_below || !above;
            }
        }
}

/* Checks that the plan's key range overlaps no table that stays in the output run. */
static void check_output_run(const struct sim *sim, const struct compaction_plan *plan)
{
    struct key_range range = plan_range(plan);
    const struct level *level = &sim->version->levels[plan->output_level];
    bool found = plan->output_run_id == 0 || sim->policy.running_count > 0;
    for (size_t r = 0; r < level->run_count; r++) {
        if (level->runs[r].id != plan->output_run_id)
            continue;
        found = true;
        for (size_t t = 0; !plan->move && t < level->runs[r].table_count; t++)
            SIM_EXPECT(sim, plan,
                       plan_has_input(plan, level->runs[r].tables[t]) ||
                           !key_range_overlaps(&range, level->runs[r].tables[t]));
    }
    SIM_EXPECT(sim, plan, found);
}

static void plan_check(const struct sim *sim, const struct compaction_plan *plan)
{
    for (unsigned k = 0; k < SIM_KEYS; k++)
        check_age(sim, plan, sim_key(k));
    check_output_run(sim, plan);
    for (size_t s = 0; plan->move && s < plan->source_count; s++)
        SIM_EXPECT(sim, plan, /* a move goes to a deeper level, or to an older run */
                   plan->sources[s].level < plan->output_level ||
                       (plan->sources[s].level == plan->output_level && plan->output_run_id != 0 &&
                        plan->output_run_id < plan->sources[s].run.id));
    for (size_t c = 1; c < plan->boundary_count; c++)
        SIM_EXPECT(sim, plan,
                   varve_slice_compare(plan->boundaries[c - 1], plan->boundaries[c]) < 0);
}

/*
 * Returns the compaction's output for key `k`: the newest input entry, as a tombstone if it has
 * expired. Returns a zeroed entry if there is none, or if the tombstone can be dropped.
 */
static struct sim_entry sim_merge_key(const struct sim *sim, const struct compaction_plan *plan,
                                      unsigned k)
{
    struct sim_entry entry = {0};
    for (size_t s = 0; s < plan->source_count; s++)
        for (size_t t = 0; t < plan->sources[s].run.table_count; t++) {
            if (sim_quarantine_may_hold(sim, plan, &plan->sources[s], k))
                continue;
            uint64_t file_id = plan->sources[s].run.tables[t]->meta.file_id;
            const struct sim_entry *other = &sim->tables[file_id].entries[k];
            SIM_EXPECT(sim, plan, entry.sequence == 0 || other->sequence < entry.sequence);
            if (entry.sequence == 0)
                entry = *other;
        }
    if (entry.sequence == 0 || !sim_is_gone(sim, &entry))
        return entry;
    entry.kind = ENTRY_DELETE;
    entry.expires_ms = 0;
    if (entry.sequence <= sim->policy.keep.sequence &&
        !compaction_older_readable_may_hold(sim->version, plan, sim_key(k)) &&
        !sim_quarantine_may_hold(sim, plan, NULL, k))
        entry = (struct sim_entry){0};
    return entry;
}

/* Adds the compaction's output to the edit, in tables that end where the plan says. */
static void sim_merge_entries(struct sim *sim, const struct compaction_plan *plan,
                              struct manifest_edit *edit, uint64_t run_id)
{
    struct sim_entry entries[SIM_KEYS];
    unsigned first = 0;
    size_t boundary = 0;
    uint64_t bytes = 0;
    for (unsigned k = 0; k < SIM_KEYS; k++) {
        bool passed_boundary = false, passed_shared_boundary = false;
        entries[k] = sim_merge_key(sim, plan, k);
        for (; boundary < plan->boundary_count &&
               varve_slice_compare(sim_key(k), plan->boundaries[boundary]) > 0;
             boundary++) {
            passed_boundary = true;
            passed_shared_boundary =
                passed_shared_boundary ||
                compaction_merge_shares_boundary(plan->boundaries[boundary], plan->boundary_mask);
        }
        if (bytes >= plan->output_bytes || (passed_boundary && bytes >= plan->boundary_bytes) ||
            (passed_shared_boundary && bytes > 0)) {
            if (k > 0)
                sim_add_table(sim, edit, plan->output_level, run_id, entries, first, k - 1);
            first = k;
            bytes = 0;
        }
        bytes += entries[k].sequence != 0 ? SIM_ENTRY_BYTES : 0;
    }
    sim_add_table(sim, edit, plan->output_level, run_id, entries, first, SIM_KEYS - 1);
}

/*
 * Keeps the entries that must not move above a quarantined table. They stay in their source run, in
 * one new table per input table.
 */
static void sim_keep_entries_below_quarantine(struct sim *sim, const struct compaction_plan *plan,
                                              struct manifest_edit *edit)
{
    for (size_t s = 0; s < plan->source_count; s++) {
        const struct compaction_source *source = &plan->sources[s];
        for (size_t t = 0; t < source->run.table_count; t++) {
            struct sim_table rest = sim->tables[source->run.tables[t]->meta.file_id];
            for (unsigned k = 0; k < SIM_KEYS; k++)
                if (!sim_quarantine_may_hold(sim, plan, source, k))
                    rest.entries[k] = (struct sim_entry){0};
            sim_add_table(sim, edit, source->level, source->run.id, rest.entries, 0, SIM_KEYS - 1);
        }
    }
}

/* The edit that a finished compaction applies. */
static void sim_edit_make(struct sim *sim, const struct compaction_plan *plan,
                          struct manifest_edit *edit)
{
    for (size_t s = 0; s < plan->source_count; s++)
        for (size_t t = 0; t < plan->sources[s].run.table_count; t++) {
            const struct table *table = plan->sources[s].run.tables[t];
            must_ok(manifest_edit_remove_table(edit, plan->sources[s].level, table->meta.file_id));
            if (!plan->move)
                continue;
            struct manifest_table meta = table->meta; /* borrowed: the edit copies the keys */
            meta.level = plan->output_level;
            meta.run_id = plan->output_run_id;
            must_ok(manifest_edit_add_table(edit, &meta));
        }
    if (plan->move)
        return;
    sim_merge_entries(sim, plan, edit, plan->output_run_id);
    sim_keep_entries_below_quarantine(sim, plan, edit);
}

/* Checks that every key has the expected value. */
static void sim_check_reads(const struct sim *sim)
{
    for (unsigned k = 0; k < SIM_KEYS; k++) {
        struct sim_entry found = {0};
        for (size_t l = 0; l < VARVE_LEVELS_MAX; l++)
            for (size_t r = 0; r < sim->version->levels[l].run_count; r++) {
                const struct table *table = run_find(&sim->version->levels[l].runs[r], sim_key(k));
                if (table != NULL && found.sequence == 0)
                    found = sim->tables[table->meta.file_id].entries[k];
            }
        SIM_EXPECT(sim, NULL, sim_is_gone(sim, &found) == sim_is_gone(sim, &sim->newest[k]));
        SIM_EXPECT(sim, NULL,
                   sim_is_gone(sim, &found) || found.sequence == sim->newest[k].sequence);
    }
}

/*
 * Checks that a manual compaction left the keys of its range in a single level: the last level
 * (tiered), or any level other than 0 (leveled).
 */
static void sim_check_manual(const struct sim *sim)
{
    size_t levels = 0;
    if (sim->version->quarantined_count > 0)
        return;
    for (size_t l = 0; l < sim->policy.max_levels; l++) {
        bool wanted = level_has_wanted(sim->version, &sim->policy, l);
        bool deep =
            sim->policy.style == VARVE_COMPACTION_LEVELED ? l > 0 : l + 1 == sim->policy.max_levels;
        SIM_EXPECT(sim, NULL, !wanted || deep);
        levels += wanted;
    }
    SIM_EXPECT(sim, NULL, levels <= 1);
}

/* Checks that each tier has fewer runs than the trigger. Call it when nothing is left to do. */
static void sim_check_runs(const struct sim *sim)
{
    const struct compaction_policy *policy = &sim->policy;
    if (policy->style != VARVE_COMPACTION_TIERED || policy->mode == COMPACTION_ON_REQUEST ||
        sim->version->quarantined_count > 0)
        return;
    for (size_t l = 1; l + 1 < policy->max_levels; l++)
        SIM_EXPECT(sim, NULL, sim->version->levels[l].run_count < policy->level0_trigger);
}

bool sim_compaction_begin(struct sim *sim, struct sim_compaction *merge)
{
    *merge = (struct sim_compaction){.version = sim->version};
    must_ok(compaction_plan_make(sim->version, &sim->policy, &merge->plan));
    if (merge->plan.source_count == 0) {
        /* Checks that no writer would wait for level 0 while no compaction is planned. */
        SIM_EXPECT(sim, NULL,
                   sim->policy.running_count > 0 || sim->policy.mode == COMPACTION_ON_REQUEST ||
                       compaction_level0_runs(sim->version) < sim->policy.level0_trigger);
        if (sim->policy.running_count == 0)
            sim_check_runs(sim);
        return false;
    }
    version_ref(merge->version);
    plan_check(sim, &merge->plan);
    if (merge->plan.output_run_id == 0)
        merge->plan.output_run_id = ++sim->run_id;
    sim_edit_make(sim, &merge->plan, &merge->edit);
    sim->moves += merge->plan.move;
    sim->plans++;
    return true;
}

void sim_compaction_end(struct sim *sim, struct sim_compaction *merge)
{
    sim_apply(sim, &merge->edit, &merge->plan);
    sim_check_reads(sim);
    manifest_edit_deinit(&merge->edit);
    compaction_plan_deinit(&merge->plan);
    version_unref(merge->version);
}

void sim_compact_all(struct sim *sim)
{
    struct sim_compaction merge;
    for (size_t i = 0; sim_compaction_begin(sim, &merge); i++) {
        SIM_EXPECT(sim, &merge.plan, i < SIM_PLANS_MAX);
        sim_compaction_end(sim, &merge);
    }
    if (sim->policy.mode == COMPACTION_ON_REQUEST)
        sim_check_manual(sim);
}

void sim_init(struct sim *sim, uint64_t seed)
{
    *sim = (struct sim){.seed = seed, .prng = prng_make(seed)};
    must_ok(version_new_empty(&sim->version));
    sim->policy.keep.time_ms = 100000; /* an arbitrary start */
}

void sim_deinit(struct sim *sim)
{
    version_unref(sim->version);
    free(sim->tables);
}
