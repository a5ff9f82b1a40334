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
#include "engine/compaction/others.h"
#include "engine/compaction/running.h"
#include "engine/plan/units.h"

/*
 * The iterators `table` and `newer` move forward together. `newer` catches up entry by entry, or
 * with a seek if it is far behind.
 */

/* A seek reads a block of every run, so it costs as much as many steps. */
#define STEPS_BEFORE_SEEK 32u

/* Looks up user keys in an iterator, which it owns. Ascending keys are cheap. */
struct key_probe {
    struct entry_iterator *iterator;
    struct buf target; /* the internal key that was looked up last */
    bool found;
};

struct sweep_iterator {
    struct entry_iterator base;
    struct entry_iterator *table;
    struct key_probe newer;
    uint64_t needed_sequence;
    struct snapshots_keep keep;
};

/* Sets `found` if the key has an entry at or below `sequence`, which is the same in all calls. */
static enum varve_status key_probe_find(struct key_probe *probe, struct varve_slice user_key,
                                        uint64_t sequence)
{
    struct entry_iterator *it = probe->iterator;
    const bool begun = probe->target.size > 0;
    const int order =
        begun ? user_key_compare(entry_user_key(buf_slice(&probe->target)), user_key) : -1;
    if (order == 0)
        return it->status;

    enum varve_status status = buf_assign(&probe->target, user_key);
    if (status == VARVE_OK)
        status = buf_append_fixed64(&probe->target, entry_tag(sequence, ENTRY_KIND_SEEK));
    if (status != VARVE_OK) {
        buf_clear(&probe->target);
        return status;
    }

    /* Keys usually ascend in small steps, and a few moves are cheaper than a seek. */
    const struct varve_slice target = buf_slice(&probe->target);
    if (!begun || order > 0)
        it->ops->seek(it, target);
    for (unsigned i = 0; it->valid && entry_key_compare(it->key, target) < 0; i++) {
        if (i < STEPS_BEFORE_SEEK)
            it->ops->next(it);
        else
            it->ops->seek(it, target);
    }
    probe->found = it->valid && user_key_compare(entry_user_key(it->key), user_key) == 0;
    return it->status;
}

static void key_probe_deinit(struct key_probe *probe)
{
    entry_iterator_free(probe->iterator);
    buf_deinit(&probe->target);
}

/* Advances `table` past hidden entries, if any, and makes its entry the current one. */
static void skip_hidden(struct sweep_iterator *it)
{
    struct entry_iterator *table = it->table;
    enum varve_status status = VARVE_OK;
    while (status == VARVE_OK && table->valid) {
        status = key_probe_find(&it->newer, entry_user_key(table->key), it->keep.sequence);
        if (status != VARVE_OK || !it->newer.found)
            break;
        it->needed_sequence = max_u64(it->needed_sequence,
                                      entry_tag_sequence(entry_key_tag(it->newer.iterator->key)));
        table->ops->next(table);
    }
    it->base.valid = status == VARVE_OK && table->valid;
    it->base.status = status != VARVE_OK ? status : table->status;
    it->base.key = table->key;
    it->base.value = table->value;
}

static void seek_first(struct entry_iterator *base)
{
    struct sweep_iterator *it = (struct sweep_iterator *)base;
    it->table->ops->seek_first(it->table);
    skip_hidden(it);
}

static void next(struct entry_iterator *base)
{
    struct sweep_iterator *it = (struct sweep_iterator *)base;
    assert(base->valid);
    it->table->ops->next(it->table);
    skip_hidden(it);
}

static enum varve_status read_value(struct entry_iterator *base, struct put *put)
{
    return entry_iterator_read_value(((struct sweep_iterator *)base)->table, put);
}

static void iterator_free(struct entry_iterator *base)
{
    struct sweep_iterator *it = (struct sweep_iterator *)base;
    entry_iterator_free(it->table);
    key_probe_deinit(&it->newer);
    free(it);
}

static const struct entry_iterator_ops sweep_ops = {
    .seek_first = seek_first, .next = next, .free = iterator_free, .read_value = read_value};

uint64_t sweep_iterator_needed_sequence(const struct entry_iterator *iterator)
{
    return iterator->ops == &sweep_ops ? ((const struct sweep_iterator *)iterator)->needed_sequence
                                       : 0;
}

enum varve_status sweep_iterator_new(struct entry_iterator *table, struct entry_iterator *newer,
                                     struct snapshots_keep keep,
                                     struct entry_iterator **ret_iterator)
{
    struct sweep_iterator *it = calloc(1, sizeof *it);
    if (it == NULL) {
        entry_iterator_free(table);
        entry_iterator_free(newer);
        return status_raise(VARVE_NO_MEMORY);
    }
    it->base.ops = &sweep_ops;
    it->table = table;
    it->newer.iterator = newer;
    it->keep = keep;
    *ret_iterator = &it->base;
    return VARVE_OK;
}

/*
 * The sweep.
 */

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
    struct buf range_begin; /* the internal key at which its range starts; see overlapping_open */
    struct key_probe older; /* its iterator is NULL if no older run has keys in the table's range */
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

/* True if `child` has keys in the table's range, or cannot tell. */
static bool child_overlaps(void *context, const struct run *run, struct entry_iterator *child)
{
    const struct sweep_job *job = context;
    const struct key_range *range = &job->plan.range;
    if (run != NULL && key_range_tables(range, run).count == 0)
        return false; /* known without reading the disk */

    child->ops->seek(child, buf_slice(&job->range_begin));
    if (child->status != VARVE_OK)
        return true; /* the merge reports the failure */
    return child->valid && varve_slice_compare(entry_user_key(child->key), range->largest) <= 0;
}

/* Creates an iterator over the runs that are `older` than the table, or else newer, and perhaps the
 * memtables. It is NULL if none of them has keys in the table's range. */
static enum varve_status overlapping_open(struct sweep_job *job, bool older, bool with_memtables,
                                          struct entry_iterator **ret_iterator)
{
    const struct others others = {.tables = job->sweep->compactions->tables,
                                  .read_state = job->read_state,
                                  .table = job->table,
                                  .older = older,
                                  .with_memtables = with_memtables,
                                  .prepare = child_overlaps,
                                  .context = job};
    enum varve_status status = buf_assign(&job->range_begin, job->plan.range.smallest);
    if (status == VARVE_OK)
        status =
            buf_append_fixed64(&job->range_begin, entry_tag(ENTRY_SEQUENCE_MAX, ENTRY_KIND_SEEK));
    if (status == VARVE_OK)
        status = others_open(&others, ret_iterator);
    buf_deinit(&job->range_begin);
    return status;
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
    struct entry_iterator *newer = NULL, *table = NULL;
    const bool has_dead = meta->tombstone_count > 0 ||
                          (meta->expiring_count > 0 && meta->expiry_min_ms <= job->keep.time_ms);
    /* Only what is durable may hide an entry. */
    const bool durable = wal_sync_all(job->sweep->wal) == VARVE_OK;
    job->sweep->last.incomplete |= !durable;
    job->logged_range = durable ? read_state_logged_range(job->read_state, job->keep.sequence) : 0;
    job->ranges = durable ? read_state_ranges(job->read_state, job->keep.sequence)
                          : range_view_of(&job->read_state->version->ranges, job->keep.sequence);

    /* Nothing can be dropped if nothing newer overlaps the table, and it has no garbage of its
     * own. */
    enum varve_status status = overlapping_open(job, false, durable, &newer);
    if (status != VARVE_OK || (newer == NULL && !has_dead && meta->superseded_count == 0 &&
                               !needs_ranges(job, job->ranges)))
        return status;

    /* A tombstone or an expired put must stay if an older run has its key. */
    if (has_dead)
        status = overlapping_open(job, true, false, &job->older.iterator);
    if (status == VARVE_OK)
        status = run_iterator_new(job->sweep->compactions->tables, &job->source.run, false, &table);
    if (status == VARVE_OK && newer != NULL)
        return sweep_iterator_new(table, newer, job->keep, ret_input);
    entry_iterator_free(newer);
    *ret_input = table;
    return status;
}

static bool cancelled(void *context)
{
    const struct sweep_job *job = context;
    return core_is_closing(job->sweep->core);
}

/* Looks the key up, because scattered tombstones lie in the range of older tables permanently. A
 * damaged table may have any key of its range. */
static bool older_may_hold(void *context, struct varve_slice user_key)
{
    struct sweep_job *job = context;
    if (job->read_state->version->quarantined_count > 0)
        return compaction_older_may_hold(job->read_state->version, &job->plan, user_key);
    return job->older.iterator != NULL &&
           (key_probe_find(&job->older, user_key, ENTRY_SEQUENCE_MAX) != VARVE_OK ||
            job->older.found);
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
    edit.needed_sequence = max_u64(sweep_iterator_needed_sequence(merge->input), job->logged_range);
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
        key_probe_deinit(&job.older);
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
    if (replaced) {
        atomic_store(&sweep->core->figures.garbage_changed, true);
        background_schedule_flush(sweep->background);
    }
    return replaced;
}
