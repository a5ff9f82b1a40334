/*
 * A compaction needs space for the live data of all its inputs. A sweep replaces one table at a
 * time, so it needs space only for the live data of that table, which the reserve can hold. For
 * each table, the oldest first:
 *
 * 1. Leave out what newer tables and memtables hide, what has expired, and the tombstones whose key
 *    no older table has.
 * 2. Measure the rest, without writing it.
 * 3. If it is small enough to pay and to fit, write it and replace the table.
 */
#include "engine/compaction/sweep.h"

#include <stdlib.h>

#include "base/buf.h"
#include "base/minmax.h"
#include "engine/compaction/merge.h"
#include "engine/compaction/probe.h"
#include "engine/compaction/running.h"
#include "engine/plan/units.h"

/* A table is rewritten if that frees an eighth of it. In a thorough pass any gain is enough. */
#define SWEEP_GAIN_FRACTION 8u

/* A sweep ends when it has freed the space of this many tables, so that other jobs can run. */
#define SWEEP_GOAL_TABLES 8u
#define SWEEP_GOAL_BYTES_MAX ((uint64_t)512 << 20)

/* After a pass in vain, sweeps pause for as long as it took, and at least for one of these times.
 * The pause ends early when the GC horizon has passed as many writes as 1/64 of all entries. */
#define SWEEP_PAUSE_US ((uint64_t)1000000)
#define SWEEP_PAUSE_AFTER_FAILURE_US ((uint64_t)16000000)
#define SWEEP_WRITES_FRACTION 64u

struct sweep_job {
    struct sweep *sweep;
    struct read_state *read_state;
    struct snapshots_keep keep;
    struct range_view ranges; /* the durable range tombstones */
    uint64_t logged_range;    /* the newest of them that is not in the manifest */
    struct compaction_plan plan;
    struct compaction_source source;
    struct table *table;
    struct table_probes probes;
};

/* Finds the table in the current version; false if it no longer exists or is quarantined. */
static bool table_find(struct sweep_job *job, uint64_t file_id)
{
    const struct version *version = job->read_state->version;
    job->table = version_find(version, file_id);
    if (job->table == NULL || table_is_quarantined(job->table))
        return false;
    const struct manifest_table *meta = &job->table->meta;
    job->source = (struct compaction_source){.level = meta->level,
                                             .run = run_of(meta->run_id, &job->table, 1)};
    return true;
}

static void plan_fill(struct sweep_job *job)
{
    job->plan = (struct compaction_plan){
        .source_count = 1,
        .sources = &job->source,
        .range = {.smallest = entry_user_key(table_smallest(job->table)),
                  .largest = entry_user_key(table_largest(job->table))},
        .output_level = job->source.level,
        .output_run_id = job->source.run.id,
        .reason = COMPACTION_GARBAGE,
    };
}

/* True if the table needs a tombstone of the view. */
static bool needs_ranges(const struct sweep_job *job, struct range_view view)
{
    for (size_t l = 0; l < view.count; l++)
        for (size_t i = 0; i < view.lists[l]->count; i++) {
            const struct range_tombstone *tombstone = &view.lists[l]->items[i].tombstone;
            if (tombstone->sequence <= view.sequence && table_needs(job->table, tombstone) &&
                run_under(&job->source.run, tombstone).count > 0)
                return true;
        }
    return false;
}

/* Creates an iterator over the entries of the table that nothing newer hides. It is NULL if the
 * table cannot have garbage. */
static enum varve_status input_open(struct sweep_job *job, struct entry_iterator **ret_input)
{
    const struct manifest_table *meta = &job->table->meta;
    const bool has_dead = meta->tombstone_count > 0 ||
                          (meta->expiring_count > 0 && meta->expiry_min_ms <= job->keep.time_ms);
    /* Only what is durable may hide an entry. */
    const bool durable = wal_sync_all(job->sweep->wal) == VARVE_OK;
    job->sweep->last.incomplete |= !durable;
    job->logged_range = durable ? read_state_logged_range(job->read_state, job->keep.sequence) : 0;
    job->ranges = durable ? read_state_ranges(job->read_state, job->keep.sequence)
                          : range_view_of(&job->read_state->version->ranges, job->keep.sequence);

    struct table_cache *tables = job->sweep->compactions->tables;
    RETURN_UNLESS_OK(table_probes_open(&job->probes, tables, job->read_state->version,
                                       durable ? job->read_state : NULL,
                                       (struct table_list){&job->table, 1}));

    /* Nothing can be dropped if nothing newer overlaps the table, and it has no garbage of its
     * own. */
    if (job->probes.newer.iterator == NULL && !has_dead && meta->superseded_count == 0 &&
        !needs_ranges(job, job->ranges))
        return VARVE_OK;

    RETURN_UNLESS_OK(run_iterator_new(tables, &job->source.run, false, ret_input));
    return table_probes_skip_hidden(&job->probes, job->keep.sequence, ret_input);
}

static bool cancelled(void *context)
{
    const struct sweep_job *job = context;
    return core_is_closing(job->sweep->core);
}

/* Looks the key up, because scattered tombstones lie in the range of older tables permanently. */
static bool older_may_hold(void *context, struct varve_slice user_key)
{
    struct sweep_job *job = context;
    return table_probes_older_may_hold(&job->probes, user_key);
}

static enum varve_status table_replace(struct sweep_job *job, const struct merge_job *merge)
{
    struct core *core = job->sweep->core;
    struct version_set *versions = job->sweep->compactions->versions;
    struct manifest_edit edit = {0};
    const struct manifest_table *meta = &job->table->meta;
    enum varve_status status = version_set_repair(versions);
    if (status == VARVE_OK)
        status = merge_run(merge, &edit);
    if (status != VARVE_OK)
        goto out;
    edit.needed_sequence =
        max_u64(unhidden_iterator_needed_sequence(merge->input), job->logged_range);
    status = merge_outputs_verify(core, &edit);
    if (status == VARVE_OK)
        status = manifest_edit_remove_table(&edit, job->source.level, meta->file_id);
    if (status == VARVE_OK)
        status = version_set_install(versions, &edit, NULL);
    if (status != VARVE_OK)
        version_set_drop_outputs(versions, &edit, status);
out:
    manifest_edit_deinit(&edit);
    return status;
}

static bool rewrite_pays(const struct sweep_job *job, const struct merge_size *size)
{
    const struct manifest_table *meta = &job->table->meta;
    const bool thorough = job->sweep->last.thorough;
    struct range_list *const *ranges = &job->read_state->version->ranges;

    /* A full list would refuse the range deletions that can free the disk. So retiring tombstones
     * is worth a rewrite that frees nothing. */
    if (range_list_is_long(*ranges) && needs_ranges(job, range_view_of(ranges, job->keep.sequence)))
        return true;

    return size->file_bytes <= meta->file_bytes - meta->file_bytes / SWEEP_GAIN_FRACTION ||
           (thorough && size->entries < meta->entry_count);
}

/* Replaces the table by what is left of `input`, if that pays and fits. */
static enum varve_status table_rewrite(struct sweep_job *job, struct entry_iterator *input)
{
    struct sweep *sweep = job->sweep;
    struct sweep_pass *pass = &sweep->last;
    const struct manifest_table *meta = &job->table->meta;
    const struct merge_job merge = {
        .core = sweep->core,
        .versions = sweep->compactions->versions,
        .input = input,
        .keep = job->keep,
        .ranges = job->ranges,
        .level = job->source.level,
        .run_id = job->source.run.id,
        .table_bytes = UINT64_MAX,
        .time_min_ms = meta->time_min_ms,
        .time_max_ms = meta->time_max_ms,
        .older_may_hold = older_may_hold,
        .cancelled = cancelled,
        .context = job,
    };

    /* Measure the output without writing it. Skip the table if that frees too little, or is not
     * much smaller than an output that has already failed. */
    struct merge_size size = {0};
    enum varve_status status = merge_measure(&merge, &size);
    if (status != VARVE_OK || !rewrite_pays(job, &size) || size.disk_bytes > pass->failed_bytes / 2)
        return status;

    /* If the output does not fit, remember how much space would let a later pass succeed. */
    if (!reserve_make_room(sweep->reserve, size.disk_bytes)) {
        pass->needed_bytes = min_u64(pass->needed_bytes, size.disk_bytes);
        return VARVE_OK;
    }

    /* Write the table, and give up more of the reserve each time that the disk is full. */
    do
        status = table_replace(job, &merge);
    while (core_lacks_space(sweep->core, status) && reserve_free_space(sweep->reserve));
    if (status != VARVE_OK) {
        pass->failed_bytes = size.disk_bytes;
        return status;
    }

    pass->in_vain = false;
    pass->freed_bytes += meta->file_bytes - min_u64(meta->file_bytes, size.file_bytes);
    log_write(&sweep->core->log, VARVE_LOG_INFO,
              "disk space is short: removed garbage from table %" PRIu64
              ", which went from %" PRIu64 " to %" PRIu64 " bytes",
              meta->file_id, meta->file_bytes, size.file_bytes);
    return VARVE_OK;
}

/* Plans the sweep on the current version and registers it, unless a running compaction conflicts
 * with it. */
static bool sweep_register(struct sweep_job *job, uint64_t file_id)
{
    struct compactions *all = job->sweep->compactions;
    uint64_t sequence = 0;
    mutex_lock(&all->lock);
    job->read_state = read_state_slot_acquire(&all->versions->read_state, &sequence);
    job->keep = version_set_keep(all->versions);
    const bool found = table_find(job, file_id);
    bool enters = found;
    if (found)
        plan_fill(job);
    for (size_t i = 0; enters && i < all->running_count; i++)
        enters = compaction_plans_agree(&job->plan, all->running[i]);
    if (enters)
        all->running[all->running_count++] = &job->plan;
    mutex_unlock(&all->lock);
    job->sweep->last.incomplete |= found && !enters;
    return enters;
}

static void table_sweep(struct sweep *sweep, uint64_t file_id)
{
    struct sweep_job job = {.sweep = sweep};
    struct entry_iterator *input = NULL;
    if (sweep_register(&job, file_id)) {
        enum varve_status status = input_open(&job, &input);
        if (status == VARVE_OK && input != NULL)
            status = table_rewrite(&job, input);
        if (status != VARVE_OK && status != VARVE_CANCELLED)
            log_write(&sweep->core->log, VARVE_LOG_WARNING,
                      "cannot remove garbage from table %" PRIu64 ": %s", file_id,
                      status_reason(status));
        sweep->last.incomplete |= status != VARVE_OK && status != VARVE_CORRUPT;
        entry_iterator_free(input);
        table_probes_deinit(&job.probes);
        compactions_remove(sweep->compactions, &job.plan);
    }
    read_state_unref(job.read_state); /* usually the last reference to the old table */
    removal_finish(sweep->removal);
}

/* Lists the ids of all tables, the oldest run first. It has most of the garbage, and tombstones can
 * go only after the entries that they hide. */
static enum varve_status tables_list(struct sweep *sweep, struct buf *ids)
{
    uint64_t sequence = 0;
    enum varve_status status = VARVE_OK;
    struct read_state *read_state =
        read_state_slot_acquire(&sweep->compactions->versions->read_state, &sequence);
    for (size_t l = VARVE_LEVELS_MAX; l-- > 0;)
        for (size_t r = read_state->version->levels[l].run_count; r-- > 0;) {
            const struct run *run = &read_state->version->levels[l].runs[r];
            for (size_t t = 0; status == VARVE_OK && t < run->table_count; t++)
                status = buf_append_fixed64(ids, run->tables[t]->meta.file_id);
        }
    read_state_unref(read_state);
    return status;
}

/* Sweeps each table once, or until `goal_bytes` are freed, and describes that in `sweep->last`.
 * Returns true if it has ended because somebody else has made that much room. */
static bool pass_run(struct sweep *sweep, bool thorough, uint64_t goal_bytes)
{
    struct core *core = sweep->core;
    struct sweep_pass *pass = &sweep->last;
    struct buf ids = {0};
    const struct snapshots_keep keep = version_set_keep(sweep->compactions->versions);
    const uint64_t began_us = env_mono_us(core->env);
    *pass = (struct sweep_pass){.in_vain = true,
                                .thorough = thorough,
                                .sequence = keep.sequence,
                                .time_ms = keep.time_ms,
                                .needed_bytes = UINT64_MAX,
                                .failed_bytes = UINT64_MAX};

    pass->incomplete = tables_list(sweep, &ids) != VARVE_OK;
    const uint64_t available_bytes = reserve_available_bytes(sweep->reserve);
    bool has_room = false;
    for (size_t at = 0; at < ids.size && pass->freed_bytes < goal_bytes; at += sizeof(uint64_t)) {
        /* A pass may read the whole store, and takes the worker from compactions. Once the disk has
         * room again, writes would fill level 0 and then wait for the end of the pass. */
        has_room = left_of(reserve_available_bytes(sweep->reserve), available_bytes) >=
                   pass->freed_bytes + goal_bytes;
        if (has_room)
            break;
        if (!core_is_closing(core) && core_state(core) != VARVE_STATE_READ_ONLY)
            table_sweep(sweep, fixed64_decode(ids.data + at));
    }
    pass->incomplete |= has_room;
    log_write(&core->log, VARVE_LOG_DEBUG, "%s sweep of %zu tables freed %" PRIu64 " bytes",
              thorough ? "a thorough" : "a", ids.size / sizeof(uint64_t), pass->freed_bytes);
    buf_deinit(&ids);

    /* Pause for at least as long as the pass took, so that sweeps leave time for other work. */
    const uint64_t now_us = env_mono_us(core->env);
    const bool failed = pass->failed_bytes != UINT64_MAX;
    pass->pause_until_us =
        now_us + max_u64(now_us - began_us, failed ? SWEEP_PAUSE_AFTER_FAILURE_US : SWEEP_PAUSE_US);
    return has_room;
}

/* A pass reads all tables, so it is repeated only if its result may differ. */
static bool pass_is_due(struct sweep *sweep, bool thorough)
{
    const struct sweep_pass *last = &sweep->last;
    struct version_set *versions = sweep->compactions->versions;
    if (!last->in_vain || (thorough && !last->thorough))
        return true;

    const struct snapshots_keep keep = version_set_keep(versions);
    uint64_t sequence = 0, entries = 0;
    bool expired = false;
    struct read_state *read_state = read_state_slot_acquire(&versions->read_state, &sequence);
    for (size_t i = 0; i < read_state->version->by_id.count; i++) {
        const struct manifest_table *meta = &read_state->version->by_id.tables[i]->meta;
        entries += meta->entry_count;
        expired |= meta->expiry_min_ms <= keep.time_ms && meta->expiry_max_ms > last->time_ms;
    }
    read_state_unref(read_state);

    /* Deletes wait for a thorough pass. Without it they would conclude that nothing can be freed,
     * and use up the space that it needs. So it has no pause. */
    const bool has_writes = keep.sequence > last->sequence;
    const bool fits_now = reserve_available_bytes(sweep->reserve) >= last->needed_bytes;
    if (thorough && (has_writes || fits_now))
        return true;

    /* Enough writes justify a pass at once. Smaller changes do so after the pause. */
    if (keep.sequence > last->sequence + entries / SWEEP_WRITES_FRACTION)
        return true;
    return env_mono_us(sweep->core->env) >= last->pause_until_us &&
           (expired || last->incomplete || has_writes || fits_now);
}

/* Repeats passes, because a table that is too large at first may fit once others have shrunk. When
 * deletes are about to be refused and ordinary passes do not help, a thorough one follows. Returns
 * true if a table was replaced. */
static bool passes_run(struct sweep *sweep)
{
    const struct sweep_pass *last = &sweep->last;
    uint64_t goal_bytes =
        min_u64(SWEEP_GOAL_TABLES * core_space(sweep->core).max_table_bytes, SWEEP_GOAL_BYTES_MAX);
    bool replaced = false, thorough = false;
    for (;;) {
        const bool has_room = pass_run(sweep, thorough, goal_bytes);
        replaced |= !last->in_vain;
        if (has_room)
            return replaced;
        if (last->freed_bytes >= goal_bytes)
            return true;
        goal_bytes -= last->freed_bytes;
        if (last->in_vain && (thorough || !reserve_is_low(sweep->reserve)))
            return replaced;
        thorough = last->in_vain;
    }
}

bool sweep_free_space(struct sweep *sweep)
{
    bool replaced = false;
    if (atomic_exchange(&sweep->busy, true))
        return false;
    const bool due = pass_is_due(sweep, reserve_is_low(sweep->reserve));
    if (due) {
        reserve_job_begin(sweep->reserve);
        replaced = passes_run(sweep);
        reserve_job_end(sweep->reserve);
    }
    atomic_store(&sweep->busy, false);
    if (due) /* a compaction may have waited for the sweep */
        background_schedule_compaction(sweep->background);
    if (replaced)
        background_schedule_flush(sweep->background);
    return replaced;
}
