/*
 * A compaction reads a pinned version and writes new files, which one manifest edit installs at the
 * end. The edit does not affect tables that flushes or other compactions add meanwhile. See
 * "Concurrent compactions" in engine/plan/README.md.
 */
#include "engine/compaction/run.h"

#include <assert.h>
#include <stdlib.h>

#include "base/minmax.h"
#include "engine/compaction/damage.h"
#include "engine/compaction/discard.h"
#include "engine/compaction/merge.h"
#include "engine/compaction/probe.h"
#include "engine/plan/planners.h"
#include "engine/plan/units.h"
#include "engine/table/merge_iterator.h"

struct compaction {
    struct compactions *all;
    struct version *version; /* pinned */
    struct compaction_plan plan;
    struct snapshots_keep keep;
    struct quarantine quarantine;
    struct table_probes probes; /* open during the merge, if probes_other_runs */
    bool for_reads;             /* as in the task */
    bool unreadable;            /* an input table could not be read */
    bool unverified;            /* an output table could not be read back */
    uint64_t max_table_bytes;
    struct buf *losses; /* as in the task */
    uint64_t bytes_read;
    struct manifest_edit edit;
};

/* True if the compaction finds its garbage by looking up keys in the runs that it leaves out. */
static bool probes_other_runs(const struct compaction_plan *plan)
{
    return plan->garbage_bytes > 0;
}

static bool older_may_hold(void *context, struct varve_slice user_key)
{
    struct compaction *compaction = context;
    if (probes_other_runs(&compaction->plan))
        return table_probes_older_may_hold(&compaction->probes, user_key);
    return compaction_older_readable_may_hold(compaction->version, &compaction->plan, user_key) ||
           quarantine_may_hold(&compaction->quarantine, user_key);
}

static bool cancelled(void *context)
{
    const struct compaction *compaction = context;
    return core_is_closing(compaction->all->core);
}

/* Opens an iterator over the source's entries. Omits those that must stay in their run because a
 * quarantined table may have newer entries of the same keys. */
static enum varve_status source_open(const struct compaction *compaction,
                                     const struct compaction_source *source,
                                     struct entry_iterator **ret_iterator)
{
    if (quarantine_splits(&compaction->quarantine, source))
        return quarantine_iterator_new(&compaction->quarantine, source, false, ret_iterator);
    return run_iterator_new(compaction->all->tables, &source->run, false, ret_iterator);
}

static enum varve_status input_open(struct compaction *compaction,
                                    struct entry_iterator **ret_input)
{
    size_t count = compaction->plan.source_count;
    struct entry_iterator **children = calloc(count, sizeof(struct entry_iterator *));
    if (children == NULL)
        return status_raise(VARVE_NO_MEMORY);
    enum varve_status status = VARVE_OK;
    size_t opened = 0;
    while (status == VARVE_OK && opened < count) {
        status = source_open(compaction, &compaction->plan.sources[opened], &children[opened]);
        if (status == VARVE_OK)
            opened++;
    }
    if (status == VARVE_OK)
        status = merge_iterator_new(children, count, ret_input);
    else
        while (opened > 0)
            entry_iterator_free(children[--opened]);
    free(children);
    return status;
}

/* Opens the input of a rewrite for garbage: tables of one run, without what newer runs hide. The
 * memtables hide nothing here, because a power failure may still undo their writes. */
static enum varve_status unhidden_input_open(struct compaction *compaction,
                                             struct entry_iterator **ret_input)
{
    struct table_cache *tables = compaction->all->tables;
    const struct run *run = &compaction->plan.sources[0].run;
    RETURN_UNLESS_OK(table_probes_open(&compaction->probes, tables, compaction->version, NULL,
                                       (struct table_list){run->tables, run->table_count}));
    RETURN_UNLESS_OK(run_iterator_new(tables, run, false, ret_input));
    return table_probes_skip_hidden(&compaction->probes, compaction->keep.sequence, ret_input);
}

static void times_gather(const struct compaction_plan *plan, struct merge_job *job)
{
    job->time_min_ms = UINT64_MAX;
    for (size_t s = 0; s < plan->source_count; s++) {
        for (size_t t = 0; t < plan->sources[s].run.table_count; t++) {
            const struct manifest_table *meta = &plan->sources[s].run.tables[t]->meta;
            if (meta->time_min_ms < job->time_min_ms)
                job->time_min_ms = meta->time_min_ms;
            if (meta->time_max_ms > job->time_max_ms)
                job->time_max_ms = meta->time_max_ms;
        }
    }
}

/* Merges `job->input` and frees it. Records whether reading it failed. */
static enum varve_status input_merge(struct compaction *compaction, const struct merge_job *job)
{
    enum varve_status status = merge_run(job, &compaction->edit);
    bool damaged = status == VARVE_CORRUPT; /* corruption can only come from the inputs */
    compaction->unreadable = damaged || (status != VARVE_OK && status == job->input->status &&
                                         (status == VARVE_IO || status == VARVE_UNSUPPORTED));
    entry_iterator_free(job->input);
    return status;
}

static int boundary_compare(const void *a, const void *b)
{
    return varve_slice_compare(*(const struct varve_slice *)a, *(const struct varve_slice *)b);
}

/* Returns the largest key of each table of `source`, sorted. If `source` is NULL, uses all sources
 * that must leave entries below a quarantined table. Outputs end at these keys; otherwise an output
 * could overlap several of these input tables and join their compaction units into one. The caller
 * frees the array. */
static enum varve_status boundaries_gather(const struct compaction *compaction,
                                           const struct compaction_source *source,
                                           struct varve_slice **ret_boundaries, size_t *ret_count)
{
    const struct compaction_plan *plan = &compaction->plan;
    size_t count = 0, filled = 0;
    for (size_t s = 0; s < plan->source_count; s++)
        count += plan->sources[s].run.table_count;
    struct varve_slice *boundaries = calloc(count, sizeof *boundaries);
    if (boundaries == NULL)
        return status_raise(VARVE_NO_MEMORY);
    for (size_t s = 0; s < plan->source_count; s++) {
        const struct run *run = &plan->sources[s].run;
        bool taken = source != NULL ? source == &plan->sources[s]
                                    : quarantine_splits(&compaction->quarantine, &plan->sources[s]);
        for (size_t t = 0; taken && t < run->table_count; t++)
            boundaries[filled++] = entry_user_key(table_largest(run->tables[t]));
    }
    qsort(boundaries, filled, sizeof *boundaries, boundary_compare);
    *ret_boundaries = boundaries;
    *ret_count = filled;
    return VARVE_OK;
}

/* Merges the input, and ends an output table at each key from boundaries_gather. */
static enum varve_status input_merge_bounded(struct compaction *compaction, struct merge_job *job,
                                             const struct compaction_source *source)
{
    struct varve_slice *boundaries = NULL;
    enum varve_status status =
        boundaries_gather(compaction, source, &boundaries, &job->boundary_count);
    if (status != VARVE_OK) {
        entry_iterator_free(job->input);
        return status;
    }
    job->boundaries = boundaries;
    job->boundary_bytes = job->boundary_mask = 0;
    status = input_merge(compaction, job);
    free(boundaries);
    return status;
}

static bool any_source_splits(const struct compaction *compaction)
{
    bool any = false;
    for (size_t s = 0; s < compaction->plan.source_count; s++)
        any = any || quarantine_splits(&compaction->quarantine, &compaction->plan.sources[s]);
    return any;
}

/* Writes the entries that must stay below a quarantined table back to the source's own run. Each
 * input table gets a separate output, because other outputs may lie between them. */
static enum varve_status source_keep_rest(struct compaction *compaction, struct merge_job *job,
                                          const struct compaction_source *source)
{
    job->run_id = source->run.id;
    job->older_may_hold = NULL;
    enum varve_status status =
        quarantine_iterator_new(&compaction->quarantine, source, true, &job->input);
    return status == VARVE_OK ? input_merge_bounded(compaction, job, source) : status;
}

static enum varve_status sources_keep_rest(struct compaction *compaction, struct merge_job *job)
{
    const struct compaction_plan *plan = &compaction->plan;
    enum varve_status status = VARVE_OK;
    for (size_t s = 0; status == VARVE_OK && s < plan->source_count; s++)
        if (quarantine_splits(&compaction->quarantine, &plan->sources[s]))
            status = source_keep_rest(compaction, job, &plan->sources[s]);
    if (status != VARVE_OK)
        version_set_remove_outputs(compaction->all->versions, &compaction->edit, 0);
    return status;
}

static enum varve_status compaction_merge(struct compaction *compaction)
{
    struct merge_job job = {
        .core = compaction->all->core,
        .versions = compaction->all->versions,
        .keep = compaction->keep,
        .ranges = range_view_of(&compaction->version->ranges, compaction->keep.sequence),
        .level = compaction->plan.output_level,
        .run_id = compaction->plan.output_run_id,
        .table_bytes = compaction->plan.output_bytes,
        .boundaries = compaction->plan.boundaries,
        .boundary_count = compaction->plan.boundary_count,
        .boundary_bytes = compaction->plan.boundary_bytes,
        .boundary_mask = compaction->plan.boundary_mask,
        .older_may_hold = older_may_hold,
        .cancelled = cancelled,
        .context = compaction,
    };

    times_gather(&compaction->plan, &job);
    enum varve_status status = quarantine_open(&compaction->quarantine, compaction->all->tables,
                                               compaction->version, &compaction->plan);
    if (status == VARVE_OK && probes_other_runs(&compaction->plan))
        status = unhidden_input_open(compaction, &job.input);
    else if (status == VARVE_OK)
        status = input_open(compaction, &job.input);
    if (status == VARVE_OK)
        status = any_source_splits(compaction) ? input_merge_bounded(compaction, &job, NULL)
                                               : input_merge(compaction, &job);
    if (status == VARVE_OK)
        status = sources_keep_rest(compaction, &job);
    quarantine_close(&compaction->quarantine);
    table_probes_deinit(&compaction->probes);
    return status;
}

static enum varve_status edit_remove_inputs(struct compaction *compaction)
{
    for (size_t s = 0; s < compaction->plan.source_count; s++) {
        const struct compaction_source *source = &compaction->plan.sources[s];
        for (size_t t = 0; t < source->run.table_count; t++) {
            enum varve_status status = manifest_edit_remove_table(
                &compaction->edit, source->level, source->run.tables[t]->meta.file_id);
            if (status != VARVE_OK)
                return status;
            if (!compaction->plan.drop)
                compaction->bytes_read += source->run.tables[t]->meta.file_bytes;
        }
    }
    return VARVE_OK;
}

static enum varve_status edit_move_inputs(struct compaction *compaction)
{
    for (size_t s = 0; s < compaction->plan.source_count; s++) {
        const struct compaction_source *source = &compaction->plan.sources[s];
        for (size_t t = 0; t < source->run.table_count; t++) {
            struct manifest_table table = source->run.tables[t]->meta;
            table.level = compaction->plan.output_level;
            table.run_id = compaction->plan.output_run_id;
            enum varve_status status = manifest_edit_add_table(&compaction->edit, &table);
            if (status != VARVE_OK)
                return status;
        }
    }
    return VARVE_OK;
}

static void compaction_account(const struct compaction *compaction, uint64_t began_us)
{
    struct core *core = compaction->all->core;
    uint64_t now_us = env_mono_us(core->env);
    uint64_t written = 0;

    if (compaction->plan.move) {
        COUNT(core->counters.trivial_moves, 1);
        return;
    }
    for (size_t i = 0; i < compaction->edit.added_count; i++)
        written += compaction->edit.added[i].file_bytes;
    struct compaction_counters *counters =
        &core->counters.compactions[compaction->plan.output_level][compaction->plan.reason];
    COUNT(counters->count, 1);
    COUNT(counters->bytes_read, compaction->bytes_read);
    COUNT(counters->bytes_written, written);
    COUNT(counters->us, now_us - began_us);
    if (compaction->for_reads)
        COUNT(core->counters.compacted_for_reads_bytes, written);
    histogram_record(&core->latencies[VARVE_LATENCY_COMPACTION], now_us - began_us);
    log_write(
        &core->log, VARVE_LOG_INFO,
        "compacted %zu tables from %zu runs into %zu tables at level %u: %" PRIu64 " bytes read, "
        "%" PRIu64 " written, %" PRIu64 " ms",
        compaction->edit.removed_count, compaction->plan.source_count, compaction->edit.added_count,
        compaction->plan.output_level, compaction->bytes_read, written, (now_us - began_us) / 1000);
}

/* Replaces the inputs with the outputs in one manifest edit. No other function installs a
 * compaction's edit, so a failure can never leave both inputs and outputs in the version. */
static enum varve_status compaction_install(struct compaction *compaction)
{
    enum varve_status status = edit_remove_inputs(compaction);
    if (status == VARVE_OK)
        status = version_set_install(compaction->all->versions, &compaction->edit, NULL);
    return status;
}

/* Writes the outputs, verifies them by reading their indexes and filters back, and then installs
 * them in place of the inputs. */
static enum varve_status outputs_write(struct compaction *compaction)
{
    enum varve_status status = compaction_merge(compaction);
    if (status != VARVE_OK)
        return status;
    status = merge_outputs_verify(compaction->all->core, &compaction->edit);
    compaction->unverified = status != VARVE_OK;
    if (status == VARVE_OK)
        status = compaction_install(compaction);
    if (status != VARVE_OK)
        version_set_drop_outputs(compaction->all->versions, &compaction->edit, status);
    return status;
}

enum varve_status compaction_execute(struct compaction *compaction)
{
    uint64_t began_us = env_mono_us(compaction->all->core->env);
    const struct compaction_plan *plan = &compaction->plan;

    manifest_edit_deinit(&compaction->edit);
    compaction->edit = (struct manifest_edit){0};
    compaction->bytes_read = 0;
    enum varve_status status = version_set_repair(compaction->all->versions);
    if (status != VARVE_OK)
        return status;

    /* Quarantined tables are read again. Those that are still damaged are given up, if that was
     * requested. */
    if (plan->recheck) {
        status = compaction_damage_recheck(compaction->all, plan);
        return status == VARVE_CORRUPT && compaction->losses != NULL
                   ? discard_table(compaction->all, plan->sources[0].run.tables[0],
                                   compaction->losses)
                   : status;
    }

    /* A table that a read suspects is only verified, which compaction_finish does. */
    compaction->unreadable = plan->inspect;
    if (plan->inspect)
        return VARVE_OK;

    /* A drop or a move only edits the manifest. */
    if (plan->drop) {
        status = compaction_install(compaction);
    } else if (plan->move) {
        status = edit_move_inputs(compaction);
        if (status == VARVE_OK)
            status = compaction_install(compaction);
    } else {
        status = outputs_write(compaction);
    }
    if (status == VARVE_OK)
        compaction_account(compaction, began_us);
    return status;
}

/* An I/O error in a write makes the store read-only. A read error (`was_read`) is only logged,
 * because no written data is in doubt: the inputs stay, and the outputs are removed. A full disk
 * is reported by the job, which knows whether it is news. */
static void failure_report(struct core *core, enum varve_status status, bool was_read)
{
    if (status == VARVE_IO && !was_read)
        core_read_only(core, status, "compacting tables");
    else if (status != VARVE_CANCELLED && status != VARVE_NO_SPACE)
        log_write(&core->log, VARVE_LOG_WARNING, "compacting tables: %s; the inputs are kept",
                  status_reason(status));
}

/* Plans to verify the table in which a read found damage, if there is one. If a running compaction
 * holds the table, the check is postponed rather than dropped, because that compaction may move the
 * table without reading it. */
static enum varve_status plan_suspected(struct compaction *compaction,
                                        const struct compaction_policy *policy)
{
    struct table_cache *tables = compaction->all->tables;
    struct compaction_policy inspect = *policy;
    uint64_t file_id = table_cache_suspected(tables, false);
    bool blocked = false;
    if (file_id == 0)
        return VARVE_OK;
    inspect.blocked = &blocked;
    enum varve_status status =
        compaction_plan_inspect(compaction->version, &inspect, file_id, &compaction->plan);
    if (!blocked)
        (void)table_cache_suspected(tables, true);
    return status;
}

static void policy_fill(const struct compaction *compaction, const struct compaction_task *task,
                        struct compaction_policy *policy)
{
    const struct compactions *all = compaction->all;
    compaction_policy_fill(&all->core->options, task->mode, policy);
    /* Plan with the sizes that files have on a small disk; see "Disk space" in
     * engine/wal/README.md. */
    policy->table_bytes = min_u64(policy->table_bytes, compaction->max_table_bytes);
    policy->memtable_bytes = min_u64(policy->memtable_bytes, compaction->max_table_bytes);
    policy->start = task->start;
    policy->end = task->end;
    policy->manual_sequence = task->manual_sequence;
    policy->manual_time_ms = task->manual_time_ms;
    policy->keep = compaction->keep;
    policy->running = all->running;
    policy->running_count = all->running_count;
}

/* NULL if no table is in quarantine. */
static const struct table *oldest_quarantined(const struct version *version)
{
    const struct table *oldest = NULL;
    for (size_t i = 0; i < version->by_id.count; i++) {
        const struct table *table = version->by_id.tables[i];
        if (table_is_quarantined(table) &&
            (oldest == NULL || run_is_older(table->meta.level, table->meta.run_id, oldest)))
            oldest = table;
    }
    return oldest;
}

/* Empties the plan of a compaction for reads if client writes have not paid for its output; see
 * "Garbage" in engine/jobs/README.md. The request then ends, as if nothing were left to do. */
static void refuse_unless_paid_for(struct core *core, struct compaction_plan *plan)
{
    const uint64_t bytes = plan->move || plan->drop || plan->recheck ? 0 : plan_bytes(plan);
    if (atomic_load(&core->counters.compacted_for_reads_bytes) + bytes <=
        atomic_load(&core->figures.for_reads_limit_bytes))
        return;
    atomic_store(&core->figures.for_reads_refused_bytes, bytes);
    compaction_plan_deinit(plan);
}

static enum varve_status compaction_plan_locked(struct compaction *compaction,
                                                const struct compaction_task *task, bool *ret_alone)
{
    struct compactions *all = compaction->all;
    struct compaction_plan *plan = &compaction->plan;
    struct compaction_policy policy;
    bool blocked = false, manual = task->mode == COMPACTION_ON_REQUEST;
    enum varve_status status = VARVE_OK;

    assert(mutex_is_held(&all->lock));
    policy_fill(compaction, task, &policy);
    policy.blocked = &blocked;
    compaction->losses = task->losses;

    /* Damage is discarded table by table, the oldest first, so that all below it can be read. */
    if (task->losses != NULL) {
        policy.only = oldest_quarantined(compaction->version);
        if (policy.only == NULL) {
            *ret_alone = true;
            return VARVE_OK;
        }
    }

    /* A table in which a read has met damage comes before ordinary compactions. */
    if (!manual)
        status = plan_suspected(compaction, &policy);
    if (status == VARVE_OK && plan->source_count == 0 && task->losses == NULL)
        status = compaction_plan_make(compaction->version, &policy, plan);

    /* When a manual compaction has nothing else left, it checks whether quarantined tables can be
     * read again. */
    if (status == VARVE_OK && plan->source_count == 0 && !blocked && manual &&
        !compaction_runs_wanted(&policy))
        status = compaction_plan_recheck(compaction->version, &policy, plan);

    if (status == VARVE_OK && task->for_reads)
        refuse_unless_paid_for(all->core, plan);

    *ret_alone = !blocked && !compaction_runs_wanted(&policy);
    if (status != VARVE_OK || plan->source_count == 0)
        return status;

    /* A rewrite for garbage is tried once. If it fails, a later sample asks for it again. */
    for (size_t t = 0; plan->garbage_bytes > 0 && t < plan->sources[0].run.table_count; t++)
        atomic_store(&plan->sources[0].run.tables[t]->garbage_bytes, 0);

    /* Register the plan, so that later ones keep clear of it. */
    compaction->for_reads = task->for_reads;
    if (task->for_reads)
        plan->reason = COMPACTION_GARBAGE;
    if (plan->output_run_id == 0)
        plan->output_run_id = manifest_new_run_id(&all->versions->manifest);
    assert(all->running_count <= VARVE_COMPACTION_WORKERS_MAX);
    all->running[all->running_count++] = plan;
    return VARVE_OK;
}

bool compaction_fits(const struct compaction *compaction)
{
    const struct compaction_plan *plan = &compaction->plan;
    if (plan->move || plan->drop || plan->recheck || plan->inspect)
        return true;
    return core_compaction_needs(plan_bytes(plan) - plan->garbage_bytes) <=
           core_space(compaction->all->core).free_bytes;
}

static void compaction_free(struct compaction *compaction)
{
    manifest_edit_deinit(&compaction->edit);
    compaction_plan_deinit(&compaction->plan);
    version_unref(compaction->version);
    free(compaction);
}

enum varve_status compaction_begin(struct compactions *compactions,
                                   const struct compaction_task *task,
                                   struct compaction **ret_compaction, bool *ret_alone)
{
    enum varve_status status = VARVE_OK;
    uint64_t sequence = 0;
    struct compaction *compaction = calloc(1, sizeof *compaction);
    if (compaction == NULL)
        return status_raise(VARVE_NO_MEMORY);
    compaction->all = compactions;
    compaction->max_table_bytes = core_space(compactions->core).max_table_bytes;
    mutex_lock(&compactions->lock);
    *ret_alone = compactions->running_count == 0;
    struct read_state *read_state =
        read_state_slot_acquire(&compactions->versions->read_state, &sequence);
    compaction->version = read_state->version;
    version_ref(compaction->version);
    compaction->keep = version_set_keep(compactions->versions);
    if (core_state(compactions->core) != VARVE_STATE_READ_ONLY)
        status = compaction_plan_locked(compaction, task, ret_alone);
    mutex_unlock(&compactions->lock);
    /* Keep only the version, because the read state would also pin the memtables. */
    read_state_unref(read_state);
    if (status != VARVE_OK)
        failure_report(compactions->core, status, false);
    bool planned = status == VARVE_OK && compaction->plan.source_count > 0;
    if (!planned)
        compaction_free(compaction);
    *ret_compaction = planned ? compaction : NULL;
    return status;
}

bool compaction_takes_level0(const struct compaction *compaction)
{
    return compaction->plan.sources[0].level == 0;
}

enum varve_status compaction_finish(struct compaction *compaction, enum varve_status status)
{
    struct compactions *all = compaction->all;
    const struct compaction_plan *plan = &compaction->plan;
    if (compaction->unreadable)
        status = compaction_damage_find(all, plan, status);

    compactions_remove(all, plan);
    /* Do not report damage that a recheck confirms: it has already been logged. */
    if (status != VARVE_OK && !(plan->recheck && status == VARVE_CORRUPT))
        failure_report(all->core, status,
                       compaction->unreadable || compaction->unverified || plan->recheck);
    compaction_free(compaction);
    return status;
}
