/*
 * A compaction that merges tombstones with the entries they shadow needs space for the live data of
 * all its inputs. A sweep leaves the tombstones where they are and replaces a single table. So it
 * only needs space for the live data of that table, if there is any.
 */
#include "engine/compaction/sweep.h"

#include <stdlib.h>

#include "base/buf.h"
#include "engine/compaction/merge.h"
#include "engine/compaction/running.h"
#include "engine/table/merge_iterator.h"

/*
 * The iterators `table` and `newer` move forward together. `newer` catches up entry by entry, or
 * with a seek if it is far behind.
 */

#define STEPS_BEFORE_SEEK 4u

struct sweep_iterator {
    struct entry_iterator base;
    struct entry_iterator *table, *newer;
    struct snapshots_keep keep;
    struct buf target; /* seek key for `newer`: the user key last checked, at the GC horizon */
    bool hidden;       /* all entries of that key are hidden */
    uint64_t hidden_bytes;
    bool begun; /* `newer` has a position to continue from */
};

/* Checks whether `newer` has an entry of the key at or below the GC horizon. */
static enum varve_status check_if_hidden(struct sweep_iterator *it, struct varve_slice user_key)
{
    struct entry_iterator *newer = it->newer;
    enum varve_status status = buf_assign(&it->target, user_key);
    if (status == VARVE_OK)
        status = buf_append_fixed64(&it->target, entry_tag(it->keep.sequence, ENTRY_KIND_SEEK));
    if (status != VARVE_OK)
        return status;
    struct varve_slice target = buf_slice(&it->target);
    if (!it->begun)
        newer->ops->seek(newer, target);
    it->begun = true;
    for (unsigned i = 0; newer->valid && entry_key_compare(newer->key, target) < 0; i++) {
        if (i < STEPS_BEFORE_SEEK)
            newer->ops->next(newer);
        else
            newer->ops->seek(newer, target);
    }
    it->hidden = newer->valid && varve_slice_compare(entry_user_key(newer->key), user_key) == 0;
    return newer->status;
}

/* Advances `table` past hidden entries, if any, and makes its entry the current one. */
static void skip_hidden(struct sweep_iterator *it)
{
    struct entry_iterator *table = it->table;
    enum varve_status status = VARVE_OK;
    while (status == VARVE_OK && table->valid) {
        struct varve_slice user_key = entry_user_key(table->key);
        bool same = it->target.size > ENTRY_TAG_BYTES &&
                    varve_slice_compare(entry_user_key(buf_slice(&it->target)), user_key) == 0;
        if (!same)
            status = check_if_hidden(it, user_key);
        if (status != VARVE_OK || !it->hidden)
            break;
        it->hidden_bytes += table->key.size + table->value.size;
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
    buf_clear(&it->target);
    it->begun = false;
    it->hidden_bytes = 0;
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

static void iterator_free(struct entry_iterator *base)
{
    struct sweep_iterator *it = (struct sweep_iterator *)base;
    entry_iterator_free(it->table);
    entry_iterator_free(it->newer);
    buf_deinit(&it->target);
    free(it);
}

static const struct entry_iterator_ops sweep_ops = {
    .seek_first = seek_first, .next = next, .free = iterator_free};

/* The size of the keys and values left out since seek_first. */
static uint64_t sweep_iterator_hidden_bytes(const struct entry_iterator *iterator)
{
    return ((const struct sweep_iterator *)iterator)->hidden_bytes;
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
    it->newer = newer;
    it->keep = keep;
    *ret_iterator = &it->base;
    return VARVE_OK;
}

/*
 * The sweep.
 */

/* A table is rewritten if that drops at least an eighth of its entries' bytes. */
#define SWEEP_GAIN_FRACTION 8u

/* After a sweep that freed nothing, the next one is due when the number of new deletes exceeds 1/64
 * of all entries or reaches SWEEP_DELETES_MOST, or at the latest after SWEEP_RETRY_US. */
#define SWEEP_DELETES_FRACTION 64u
#define SWEEP_DELETES_MOST ((uint64_t)1000)
#define SWEEP_RETRY_US ((uint64_t)10000000)

struct sweep_job {
    struct sweep *sweep;
    struct read_state *read_state;
    struct snapshots_keep keep;
    /* The waiting memtables are durable (wal_seal), so the entries they hide may be dropped. */
    bool memtables;
    struct compaction_plan plan;
    struct compaction_source source;
    struct table *table;
};

/* Finds the table in the current version; false if it no longer exists or is quarantined. */
static bool table_find(struct sweep_job *job, uint64_t file_id, size_t *ret_run)
{
    const struct version *version = job->read_state->version;
    job->table = version_find(version, file_id);
    if (job->table == NULL || table_is_quarantined(job->table))
        return false;
    const struct manifest_table *meta = &job->table->meta;
    job->source = (struct compaction_source){.level = meta->level,
                                             .run = run_of(meta->run_id, &job->table, 1)};
    for (*ret_run = 0; version->levels[meta->level].runs[*ret_run].id != meta->run_id;)
        ++*ret_run;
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

/* Adds `it` to the children if it has keys in the table's range, and frees it otherwise. `begin` is
 * the internal key at which that range starts. */
static void newer_add(struct sweep_job *job, struct varve_slice begin, struct entry_iterator *it,
                      struct entry_iterator **children, size_t *count)
{
    it->ops->seek(it, begin);
    bool apart =
        it->status == VARVE_OK &&
        (!it->valid || varve_slice_compare(entry_user_key(it->key), job->plan.range.largest) > 0);
    if (apart)
        entry_iterator_free(it);
    else
        children[(*count)++] = it;
}

/* Creates an iterator over everything that is newer than run `run_at` of the table's level and
 * overlaps the table; NULL if there is nothing. */
static enum varve_status newer_open(struct sweep_job *job, size_t run_at,
                                    struct entry_iterator **ret_newer)
{
    const struct version *version = job->read_state->version;
    size_t most = job->read_state->waiting_count + run_at, count = 0;
    for (size_t l = 0; l < job->source.level; l++)
        most += version->levels[l].run_count;
    struct entry_iterator **children = calloc(most + 1, sizeof(struct entry_iterator *));
    struct entry_iterator *it = NULL;
    struct buf begin = {0};
    if (children == NULL)
        return status_raise(VARVE_NO_MEMORY);
    enum varve_status status = buf_assign(&begin, job->plan.range.smallest);
    if (status == VARVE_OK)
        status = buf_append_fixed64(&begin, entry_tag(ENTRY_SEQUENCE_MAX, ENTRY_KIND_SEEK));
    for (size_t i = 0; status == VARVE_OK && job->memtables && i < job->read_state->waiting_count;
         i++) {
        status = memtable_iterator_new(job->read_state->waiting[i], &it);
        if (status == VARVE_OK)
            newer_add(job, buf_slice(&begin), it, children, &count);
    }
    for (size_t l = 0; l <= job->source.level; l++) {
        size_t runs = l == job->source.level ? run_at : version->levels[l].run_count;
        for (size_t r = 0; status == VARVE_OK && r < runs; r++) {
            status = run_iterator_new(job->sweep->compactions->tables, &version->levels[l].runs[r],
                                      false, &it);
            if (status == VARVE_OK)
                newer_add(job, buf_slice(&begin), it, children, &count);
        }
    }
    if (status == VARVE_OK && count > 0) {
        status = merge_iterator_new(children, count, ret_newer);
        count = 0;
    }
    while (count > 0)
        entry_iterator_free(children[--count]);
    free(children);
    buf_deinit(&begin);
    return status;
}

static bool cancelled(void *context)
{
    const struct sweep_job *job = context;
    return core_is_closing(job->sweep->core);
}

static bool older_may_hold(void *context, struct varve_slice user_key)
{
    const struct sweep_job *job = context;
    return compaction_older_may_hold(job->read_state->version, &job->plan, user_key);
}

/* Decides whether rewriting the table frees enough space, and whether the remaining entries fit on
 * disk. Considers the size of the entries, not of the file, because a small file consists mostly of
 * metadata. */
static enum varve_status table_pays(struct sweep_job *job, struct entry_iterator *input,
                                    bool *ret_pays)
{
    uint64_t left = 0, free_bytes = 0, total_bytes = 0;
    enum varve_status status =
        env_space(job->sweep->core->env, job->sweep->core->dir, &free_bytes, &total_bytes);
    if (status != VARVE_OK)
        return status;
    input->ops->seek_first(input);
    while (input->valid && left <= free_bytes && !cancelled(job)) {
        left += input->key.size + input->value.size;
        input->ops->next(input);
    }
    uint64_t hidden = sweep_iterator_hidden_bytes(input);
    *ret_pays = !input->valid && left <= free_bytes && hidden > 0 &&
                hidden >= (left + hidden) / SWEEP_GAIN_FRACTION;
    return input->status;
}

static enum varve_status table_rewrite(struct sweep_job *job, struct entry_iterator *input)
{
    struct core *core = job->sweep->core;
    struct version_set *versions = job->sweep->compactions->versions;
    struct manifest_edit edit = {0};
    const struct manifest_table *meta = &job->table->meta;
    const struct merge_job merge = {
        .core = core,
        .versions = versions,
        .input = input,
        .keep = job->keep,
        .level = job->source.level,
        .run_id = job->source.run.id,
        .table_bytes = UINT64_MAX,
        .time_min_ms = meta->time_min_ms,
        .time_max_ms = meta->time_max_ms,
        .older_may_hold = older_may_hold,
        .cancelled = cancelled,
        .context = job,
    };
    enum varve_status status = merge_run(&merge, &edit);
    if (status != VARVE_OK)
        goto out;
    status = merge_outputs_verify(core, &edit);
    if (status == VARVE_OK)
        status = manifest_edit_remove_table(&edit, job->source.level, meta->file_id);
    if (status == VARVE_OK)
        status = version_set_install(versions, &edit, NULL);
    if (status != VARVE_OK) {
        version_set_drop_outputs(versions, &edit, status);
        goto out;
    }
    uint64_t bytes = edit.added_count > 0 ? edit.added[0].file_bytes : 0;
    log_write(&core->log, VARVE_LOG_INFO,
              "the disk is full: removed deleted data from table %" PRIu64
              ", which went from %" PRIu64 " to "
              "%" PRIu64 " bytes",
              meta->file_id, meta->file_bytes, bytes);
out:
    manifest_edit_deinit(&edit);
    return status;
}

/* Plans the sweep on the current version and registers it, unless a running compaction conflicts
 * with it. */
static bool sweep_register(struct sweep_job *job, uint64_t file_id, size_t *ret_run)
{
    struct compactions *all = job->sweep->compactions;
    uint64_t sequence = 0;
    mutex_lock(&all->lock);
    job->read_state = read_state_slot_acquire(&all->versions->read_state, &sequence);
    job->keep = version_set_keep(all->versions);
    bool enters = table_find(job, file_id, ret_run);
    if (enters)
        plan_fill(job);
    for (size_t i = 0; enters && i < all->running_count; i++)
        enters = compaction_plans_agree(&job->plan, all->running[i]);
    if (enters)
        all->running[all->running_count++] = &job->plan;
    mutex_unlock(&all->lock);
    return enters;
}

/* Sweeps one table. Returns true if it shrank or was removed. */
static bool table_sweep(struct sweep *sweep, uint64_t file_id)
{
    struct sweep_job job = {.sweep = sweep};
    struct entry_iterator *newer = NULL, *table = NULL, *input = NULL;
    size_t run_at = 0;
    bool pays = false, entered = sweep_register(&job, file_id, &run_at);
    enum varve_status status = VARVE_NOT_FOUND;
    if (entered) {
        job.memtables = wal_seal(sweep->wal) == VARVE_OK;
        status = newer_open(&job, run_at, &newer);
    }
    if (status == VARVE_OK && newer != NULL) {
        status = run_iterator_new(sweep->compactions->tables, &job.source.run, false, &table);
        if (status == VARVE_OK)
            status = sweep_iterator_new(table, newer, job.keep, &input);
        else
            entry_iterator_free(newer);
        if (status == VARVE_OK)
            status = table_pays(&job, input, &pays);
        if (status == VARVE_OK && pays)
            status = table_rewrite(&job, input);
        entry_iterator_free(input);
    }
    if (entered)
        compactions_remove(sweep->compactions, &job.plan);
    read_state_unref(job.read_state); /* usually the last reference to the old table */
    return status == VARVE_OK && pays;
}

/* Lists the ids of all tables. The deepest level comes first, because it has most of the garbage.
 */
static enum varve_status tables_list(struct sweep *sweep, struct buf *ids, uint64_t *ret_entries)
{
    uint64_t sequence = 0;
    *ret_entries = 0;
    enum varve_status status = VARVE_OK;
    struct read_state *read_state =
        read_state_slot_acquire(&sweep->compactions->versions->read_state, &sequence);
    for (size_t l = VARVE_LEVELS_MAX; l-- > 0;)
        for (size_t r = read_state->version->levels[l].run_count; r-- > 0;) {
            const struct run *run = &read_state->version->levels[l].runs[r];
            for (size_t t = 0; status == VARVE_OK && t < run->table_count; t++) {
                status = buf_append_fixed64(ids, run->tables[t]->meta.file_id);
                *ret_entries += run->tables[t]->meta.entry_count;
            }
        }
    read_state_unref(read_state);
    return status;
}

static bool enough_is_free(struct sweep *sweep, uint64_t wanted_bytes)
{
    uint64_t free_bytes = 0, total_bytes = 0;
    return env_space(sweep->core->env, sweep->core->dir, &free_bytes, &total_bytes) == VARVE_OK &&
           free_bytes >= wanted_bytes;
}

/* Sweeps each table once, stopping early when `wanted_bytes` are free. Returns true if it freed
 * space. A table too large to rewrite now may fit in a later pass. */
static bool sweep_pass(struct sweep *sweep, const struct buf *ids, uint64_t wanted_bytes)
{
    bool made = false;
    for (size_t at = 0; at < ids->size && !core_is_closing(sweep->core); at += sizeof(uint64_t)) {
        if (!table_sweep(sweep, fixed64_decode(ids->data + at)))
            continue;
        made = true;
        removal_finish(sweep->removal);
        if (enough_is_free(sweep, wanted_bytes))
            break;
    }
    return made;
}

bool sweep_free_space(struct sweep *sweep, uint64_t wanted_bytes)
{
    struct buf ids = {0};
    bool made = false, more = true;
    if (atomic_exchange(&sweep->busy, true))
        return false;
    uint64_t deletes = atomic_load_explicit(&sweep->core->counters.deletes, memory_order_relaxed);
    uint64_t now_us = env_mono_us(sweep->core->env), entries = 0;
    bool due = sweep->found_nothing_us == 0 ||
               deletes >= sweep->deletes_seen + sweep->deletes_wanted ||
               now_us >= sweep->found_nothing_us + SWEEP_RETRY_US;
    while (due && more) {
        buf_clear(&ids);
        more =
            tables_list(sweep, &ids, &entries) == VARVE_OK && sweep_pass(sweep, &ids, wanted_bytes);
        made = made || more;
        more = more && !enough_is_free(sweep, wanted_bytes);
    }
    if (due) {
        sweep->deletes_seen = deletes;
        sweep->deletes_wanted = 1 + entries / SWEEP_DELETES_FRACTION;
        if (sweep->deletes_wanted > SWEEP_DELETES_MOST)
            sweep->deletes_wanted = SWEEP_DELETES_MOST;
        sweep->found_nothing_us = made ? 0 : now_us;
    }
    buf_deinit(&ids);
    atomic_store(&sweep->busy, false);
    if (due)
        background_schedule_compaction(
            sweep->background); /* a compaction may have waited for the sweep */
    return made;
}
