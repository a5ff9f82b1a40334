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
#include "engine/compaction/full_disk_sweep.h"

#include <stdlib.h>

#include "base/buf.h"
#include "base/minmax.h"
#include "engine/compaction/garbage_probe.h"
#include "engine/compaction/merge.h"
#include "engine/compaction/running_compactions.h"
#include "engine/picker/compaction_units.h"
#include "format/range_tombstone.h"

/* A table is rewritten if that frees an eighth of it. In a thorough pass any gain is enough. */
#define SWEEP_GAIN_FRACTION 8u

/* A sweep ends when it has freed the space of this many tables, so that other jobs can run. */
#define SWEEP_GOAL_TABLES 8u
#define SWEEP_GOAL_BYTES_MAX ((uint64_t)512 << 20)

/* After a pass that replaced nothing, sweeps pause for as long as it took, and at least for one of
 * these times. The pause ends early when the GC horizon has passed as many writes as 1/64 of all
 * entries. */
#define SWEEP_PAUSE_US ((uint64_t)1000000)
#define SWEEP_PAUSE_AFTER_FAILURE_US ((uint64_t)16000000)
#define SWEEP_WRITES_FRACTION 64u

/* A job that waits for another's sweep checks at least at this interval. */
#define WAIT_CHECK_MS 100u

struct sweep_job {
    struct sweep *sweep;
    struct read_state *read_state;
    struct snapshots_keep keep;
    struct tombstone_view ranges; /* the durable range tombstones */
    uint64_t wal_range_sequence;  /* of the newest of them that only the WAL has; 0: none */
    struct compaction_plan plan;
    struct compaction_source source;
    struct table *table;
    struct table_probes probes;
};

/* Makes the table with this id the job's input. False if it no longer exists or is quarantined. */
static bool select_table(struct sweep_job *job, uint64_t file_id)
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

/* True if a range tombstone of the view may hide entries of the job's table. */
static bool is_under_range_tombstone(const struct sweep_job *job, struct tombstone_view view)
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

/* Creates an iterator over the entries of the job's table that nothing newer hides, and sets
 * job->ranges to the range tombstones that the rewrite may apply. Leaves *ret_input NULL if the
 * table cannot have any garbage. */
static enum varve_status input_open(struct sweep_job *job, struct entry_iterator **ret_input)
{
    const struct manifest_table *meta = &job->table->meta;
    const bool has_dead_entries =
        meta->tombstone_count > 0 ||
        (meta->expiring_count > 0 && meta->expiry_min_ms <= job->keep.time_ms);

    /* An entry may be dropped only if the write that hides it survives a power failure. So the
     * memtables and their range tombstones count only if the WAL can be synced. */
    const bool durable = wal_sync_all(job->sweep->wal) == VARVE_OK;
    if (durable) {
        job->wal_range_sequence = read_state_logged_range(job->read_state, job->keep.sequence);
        job->ranges = read_state_ranges(job->read_state, job->keep.sequence);
    } else {
        job->ranges = tombstone_view_of(&job->read_state->version->ranges, job->keep.sequence);
        job->sweep->last.incomplete = true; /* a later pass may drop more */
    }

    struct table_cache *tables = job->sweep->compactions->tables;
    RETURN_UNLESS_OK(table_probes_open(&job->probes, tables, job->read_state->version,
                                       durable ? job->read_state : NULL,
                                       (struct table_list){&job->table, 1}));

    /* Nothing can be dropped if nothing newer overlaps the table, and it has no garbage of its own:
     * no tombstones, expired entries or overwritten versions. */
    if (job->probes.newer.iterator == NULL && !has_dead_entries && meta->superseded_count == 0 &&
        !is_under_range_tombstone(job, job->ranges))
        return VARVE_OK;

    RETURN_UNLESS_OK(run_iterator_new(tables, &job->source.run, /* fill */ false, ret_input));
    return table_probes_skip_hidden(&job->probes, job->keep.sequence, ret_input);
}

static bool cancelled(void *context)
{
    const struct sweep_job *job = context;
    return core_is_closing(job->sweep->core);
}

/* True if an older run may have the key, so that its tombstone must stay. Looks the key up, because
 * by key ranges alone, scattered tombstones could never be dropped. */
static bool older_may_hold(void *context, struct varve_slice user_key)
{
    struct sweep_job *job = context;
    return table_probes_older_may_hold(&job->probes, user_key);
}

/* Writes the output of `merge`, verifies it, and installs it in place of the job's table. On
 * failure the old table stays. */
static enum varve_status table_replace(struct sweep_job *job, const struct merge_job *merge)
{
    struct core *core = job->sweep->core;
    struct version_set *versions = job->sweep->compactions->versions;
    struct manifest_edit edit = {0};
    const struct manifest_table *meta = &job->table->meta;
    enum varve_status status = version_set_repair(versions);
    if (status == VARVE_OK)
        status = compaction_merge_run(merge, &edit);
    if (status != VARVE_OK)
        goto out;

    /* Entries may have been dropped because of writes that only the WAL has. Record the newest such
     * write, so that recovery does not accept a WAL that ends before it. */
    edit.needed_sequence =
        max_u64(unhidden_iterator_needed_sequence(merge->input), job->wal_range_sequence);
    status = compaction_merge_verify_outputs(core, &edit);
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

/* True if the job's table should be replaced by an output of this measured size. */
static bool rewrite_is_worthwhile(const struct sweep_job *job, const struct merge_size *size)
{
    const struct manifest_table *meta = &job->table->meta;
    const bool thorough = job->sweep->last.thorough;
    struct tombstone_list *const *ranges = &job->read_state->version->ranges;

    /* The list of range tombstones is limited, and a full one refuses the range deletions that
     * could free the disk. A tombstone leaves the list when all tables under it are rewritten. So
     * that is worth a rewrite that frees nothing. */
    if (tombstone_list_is_long(*ranges) &&
        is_under_range_tombstone(job, tombstone_view_of(ranges, job->keep.sequence)))
        return true;

    /* An ordinary pass wants a real gain. A thorough one is content with a single dropped entry. */
    return size->file_bytes <= meta->file_bytes - meta->file_bytes / SWEEP_GAIN_FRACTION ||
           (thorough && size->entries < meta->entry_count);
}

/* Replaces the job's table by the live entries of `input`, if that is worthwhile and fits on the
 * disk. Also returns VARVE_OK if it leaves the table alone. Records the outcome in
 * `sweep->last`. */
static enum varve_status table_rewrite(struct sweep_job *job, struct entry_iterator *input)
{
    struct sweep *sweep = job->sweep;
    struct sweep_pass *pass = &sweep->last;
    const struct manifest_table *meta = &job->table->meta;

    /* A flush may be turning a memtable's range into point tombstones, and leaves out the keys that
     * have one. So such a range is no reason to drop a point tombstone. */
    const struct tombstone_view ranges_of_version =
        tombstone_view_of(&job->read_state->version->ranges, job->keep.sequence);
    const struct merge_job merge = {
        .core = sweep->core,
        .versions = sweep->compactions->versions,
        .input = input,
        .keep = job->keep,
        .ranges = job->ranges,
        .ranges_over_deletes = &ranges_of_version,
        .level = job->source.level,
        .run_id = job->source.run.id,
        .table_bytes = UINT64_MAX,
        .time_min_ms = meta->time_min_ms,
        .time_max_ms = meta->time_max_ms,
        .older_may_hold = older_may_hold,
        .cancelled = cancelled,
        .context = job,
    };

    /* Measure the output without writing it, and skip the table if that frees too little. */
    struct merge_size size = {0};
    RETURN_UNLESS_OK(compaction_merge_measure(&merge, &size));
    if (!rewrite_is_worthwhile(job, &size))
        return VARVE_OK;

    /* After a write has failed in this pass, try only outputs of at most half its size. */
    if (size.disk_bytes > pass->failed_bytes / 2)
        return VARVE_OK;

    /* If the output does not fit even with the reserve (disk space that is set aside for this),
     * remember how much space would let a later pass succeed. */
    if (!reserve_make_room(sweep->reserve, size.disk_bytes)) {
        pass->needed_bytes = min_u64(pass->needed_bytes, size.disk_bytes);
        return VARVE_OK;
    }

    /* Write the table. Each time that the disk is full, release more of the space set aside. */
    enum varve_status status = VARVE_OK;
    unsigned attempts = 0;
    do
        status = table_replace(job, &merge);
    while (core_lacks_space(sweep->core, status) &&
           reserve_free_for_retry(sweep->reserve, &attempts));
    if (status != VARVE_OK) {
        pass->failed_bytes = size.disk_bytes;
        return status;
    }

    pass->replaced_nothing = false;
    pass->freed_bytes += meta->file_bytes - min_u64(meta->file_bytes, size.file_bytes);
    log_write(&sweep->core->log, VARVE_LOG_INFO,
              "disk space is short: removed garbage from table %" PRIu64
              ", which went from %" PRIu64 " to %" PRIu64 " bytes",
              meta->file_id, meta->file_bytes, size.file_bytes);
    return VARVE_OK;
}

/* Plans the rewrite of one table, and adds it to the running compactions. Returns false if the
 * table is gone or quarantined, or if a running compaction conflicts with the plan. The caller
 * releases job->read_state in either case. */
static bool sweep_register(struct sweep_job *job, uint64_t file_id)
{
    struct running_compactions *all = job->sweep->compactions;
    uint64_t sequence = 0;
    mutex_lock(&all->lock);
    job->read_state = read_state_slot_acquire(&all->versions->read_state, &sequence);
    job->keep = version_set_keep(all->versions);
    const bool found = select_table(job, file_id);
    bool may_run = found;
    if (found)
        plan_fill(job);
    for (size_t i = 0; may_run && i < all->running_count; i++)
        may_run = compaction_plans_agree(&job->plan, all->running[i]);
    if (may_run)
        all->running[all->running_count++] = &job->plan;
    mutex_unlock(&all->lock);

    if (found && !may_run) /* the table is busy, so a later pass should try it again */
        job->sweep->last.incomplete = true;
    return may_run;
}

/* Rewrites one table without its garbage, if that is possible and worthwhile. A failure is only
 * logged, and the pass continues with the next table. */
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

        /* A later pass may succeed, unless the table is corrupt. */
        if (status != VARVE_OK && status != VARVE_CORRUPT)
            sweep->last.incomplete = true;
        entry_iterator_free(input);
        table_probes_deinit(&job.probes);
        running_compactions_remove(sweep->compactions, &job.plan);
    }
    read_state_unref(job.read_state);     /* usually the last reference to the old table */
    table_removal_finish(sweep->removal); /* so that its space is free for the next one */
}

/* Appends the ids of all tables to `ids`, the oldest run first. That run has most of the garbage,
 * and a tombstone can be dropped only after the older entries that it hides. */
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

/* True if writes wait for a compaction of level 0 that would fit on the disk. That happens if a
 * sweep begins just after the space has come back. */
static bool writes_need_the_worker(struct sweep *sweep)
{
    const struct core *core = sweep->core;
    return atomic_load(&core->gauges.level0_runs) >= core->options.level0_stop &&
           !atomic_load(&sweep->is_over_quota) && !core_space(core).is_nearly_full;
}

/* Makes one pass over all tables, and rewrites those that have enough garbage, until `goal_bytes`
 * are freed. A `thorough` pass rewrites a table for any gain. Records the outcome in `sweep->last`.
 * Returns true if it has ended early because the disk has room again. */
static bool pass_run(struct sweep *sweep, bool thorough, uint64_t goal_bytes)
{
    struct core *core = sweep->core;
    struct sweep_pass *pass = &sweep->last;
    struct buf ids = {0};
    const struct snapshots_keep keep = version_set_keep(sweep->compactions->versions);
    const uint64_t began_us = env_mono_us(core->env);
    *pass = (struct sweep_pass){.replaced_nothing = true,
                                .thorough = thorough,
                                .sequence = keep.sequence,
                                .time_ms = keep.time_ms,
                                .needed_bytes = UINT64_MAX,
                                .failed_bytes = UINT64_MAX};

    pass->incomplete = tables_list(sweep, &ids) != VARVE_OK;
    const uint64_t bytes_at_start = reserve_available_bytes(sweep->reserve);
    bool others_freed_enough = false;
    for (size_t at = 0; at < ids.size && pass->freed_bytes < goal_bytes; at += sizeof(uint64_t)) {
        /* Stop if the available space has grown by `goal_bytes` beyond what this pass has freed. A
         * pass may read the whole store on a worker that compactions need, so new writes would fill
         * level 0 and stall. */
        others_freed_enough = left_of(reserve_available_bytes(sweep->reserve), bytes_at_start) >=
                              pass->freed_bytes + goal_bytes;
        others_freed_enough |= writes_need_the_worker(sweep);
        if (others_freed_enough)
            break;
        if (!core_is_closing(core) && core_state(core) != VARVE_STATE_READ_ONLY)
            table_sweep(sweep, fixed64_decode(ids.data + at));
    }
    pass->incomplete |= others_freed_enough;
    log_write(&core->log, VARVE_LOG_DEBUG, "%s sweep of %zu tables freed %" PRIu64 " bytes",
              thorough ? "a thorough" : "a", ids.size / sizeof(uint64_t), pass->freed_bytes);
    buf_deinit(&ids);

    /* Pause for at least as long as the pass took, so that sweeps leave time for other work. */
    const uint64_t now_us = env_mono_us(core->env);
    const bool failed = pass->failed_bytes != UINT64_MAX;
    pass->pause_until_us =
        now_us + max_u64(now_us - began_us, failed ? SWEEP_PAUSE_AFTER_FAILURE_US : SWEEP_PAUSE_US);
    return others_freed_enough;
}

/* True if another pass over the tables, to remove their garbage, may free disk space. A pass reads
 * all tables, so after one that replaced nothing, the next waits until something has changed.
 * `thorough` is set if the disk is so full that any gain is worth a rewrite, which an ordinary pass
 * has not tried. */
static bool pass_is_due(struct sweep *sweep, bool thorough)
{
    const struct sweep_pass *last = &sweep->last;
    struct version_set *versions = sweep->compactions->versions;
    if (!last->replaced_nothing || (thorough && !last->thorough))
        return true;

    /* Count all entries, and find out whether some may have expired since the last pass. */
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

    /* Clients' deletes wait for a thorough pass, so it runs after any change, without the pause.
     * Otherwise those deletes would conclude that nothing can be freed, and use up the space that
     * the pass needs. `fits_now`: a table that was too large to rewrite has space now. */
    const bool has_writes = keep.sequence > last->sequence;
    const bool fits_now = reserve_available_bytes(sweep->reserve) >= last->needed_bytes;
    if (thorough && (has_writes || fits_now))
        return true;

    /* Many writes justify a pass at once. Smaller changes do so after the pause. */
    if (keep.sequence > last->sequence + entries / SWEEP_WRITES_FRACTION)
        return true;
    return env_mono_us(sweep->core->env) >= last->pause_until_us &&
           (expired || last->incomplete || has_writes || fits_now);
}

/* Runs passes over all tables until enough space is free, or no table is worth a rewrite. One pass
 * is not enough: a table that is too large at first may fit once others have shrunk. Returns true
 * if a table was replaced. */
static bool passes_run(struct sweep *sweep)
{
    const struct sweep_pass *last = &sweep->last;
    uint64_t goal_bytes =
        min_u64(SWEEP_GOAL_TABLES * core_space(sweep->core).max_table_bytes, SWEEP_GOAL_BYTES_MAX);
    bool replaced = false, thorough = false;
    for (;;) {
        const bool others_freed_enough = pass_run(sweep, thorough, goal_bytes);
        replaced |= !last->replaced_nothing;
        if (others_freed_enough)
            return replaced;
        if (last->freed_bytes >= goal_bytes)
            return true;
        goal_bytes -= last->freed_bytes;

        /* After a pass that replaced nothing, only a thorough one can help, which rewrites a table
         * for any gain. That is costly, so it runs only if the space that is set aside for a full
         * disk (the reserve) is nearly used up, and deletes are about to be refused. */
        if (last->replaced_nothing && (thorough || !reserve_is_low(sweep->reserve)))
            return replaced;
        thorough = last->replaced_nothing;
    }
}

bool sweep_free_space(struct sweep *sweep)
{
    bool replaced = false;
    if (atomic_exchange(&sweep->busy, true))
        return false;
    const bool due = pass_is_due(sweep, /* thorough */ reserve_is_low(sweep->reserve));
    if (due) {
        reserve_job_begin(sweep->reserve); /* keeps puts from taking the space that it needs */
        replaced = passes_run(sweep);
        reserve_job_end(sweep->reserve);
    }
    if (replaced)
        atomic_fetch_add(&sweep->successes, 1);
    atomic_store(&sweep->busy, false);

    if (due) /* a compaction may have waited for the sweep */
        background_schedule_compaction(sweep->background);
    if (replaced) /* a flush that lacked space may fit now */
        background_schedule_flush(sweep->background);
    return replaced;
}

bool sweep_await_or_free_space(struct sweep *sweep)
{
    const uint64_t successes = atomic_load(&sweep->successes);
    for (uint64_t seen = 0; atomic_load(&sweep->busy);)
        if (!background_wait(sweep->background, &seen, WAIT_CHECK_MS))
            break; /* a store without threads has no job to run */
    return atomic_load(&sweep->successes) != successes || sweep_free_space(sweep);
}
