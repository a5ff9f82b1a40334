/*
 * Memtables are flushed one at a time, in the order of their segments. So `first_live_segment` only
 * advances past segments that have been flushed.
 */
#include "engine/compaction/flush.h"

#include "base/minmax.h"
#include "engine/compaction/full_disk_sweep.h"
#include "engine/compaction/garbage_probe.h"
#include "engine/compaction/merge.h"
#include "engine/compaction/small_range_deletes.h"
#include "engine/compaction/warm_outputs.h"
#include "engine/manifest/version_set.h"
#include "engine/read/iterators.h"
#include "engine/table/merge_iterator.h"
#include "engine/wal/disk_reserve.h"

/* Flushes remember at most this many of their range tombstones, and then begin again. */
#define FLUSHED_RANGES_MAX THRESHOLD(4 * RANGE_TOMBSTONES_MAX, 6)

static struct merge_job job_make(struct version_set *versions, const struct flush_input *input)
{
    uint64_t now_ms = core_store_time_ms(versions->core);
    return (struct merge_job){
        .core = versions->core,
        .versions = versions,
        .input = input->entries,
        .keep = input->keep,
        .ranges = input->all_ranges,
        .table_bytes = UINT64_MAX,
        .time_min_ms = now_ms,
        .time_max_ms = now_ms,
    };
}

/* Runs the merge of a flush, or of one of its parts. `rest` has the encoded range tombstones that
 * remain ranges. */
static enum varve_status tables_write(struct merge_job job, const struct buf *rest,
                                      struct manifest_edit *edit)
{
    struct tombstone_list *ranges = NULL;
    RETURN_UNLESS_OK(tombstone_list_apply(NULL, buf_slice(rest), varve_slice_of(NULL, 0), &ranges));

    /* The merge drops the entries that job.ranges hide, so give it only the range tombstones that
     * remain ranges. A converted one is not kept, and only point tombstones will hide its keys. So
     * it must not make the merge drop any of those. */
    if (job.ranges.count == 0) /* there is no input->all_ranges */
        job.ranges = tombstone_view_of(&ranges, job.keep.sequence);
    const enum varve_status status = compaction_merge_run(&job, edit);
    tombstone_list_unref(ranges);
    return status;
}

/* Writes `input` as a new run, with point tombstones for those of `ranges` that are small. Encodes
 * the others into `rest`. On failure the tables of finished parts remain, and are in `edit`. */
static enum varve_status run_write(struct version_set *versions, struct flush_input *input,
                                   struct tombstone_list *ranges, struct buf *rest,
                                   struct manifest_edit *edit)
{
    struct merge_job job = job_make(versions, input);
    job.run_id = manifest_new_run_id(&versions->manifest);

    /* Without a version, the older keys in a range cannot be listed, so all ranges remain. */
    if (ranges == NULL || input->version == NULL) {
        RETURN_UNLESS_OK(tombstone_list_encode(ranges, rest));
        return tables_write(job, rest, edit);
    }

    struct small_range_deletes small = {.options = &versions->core->options,
                                        .tables = versions->tables,
                                        .version = input->version,
                                        .ranges = ranges,
                                        .flushed_ranges = input->flushed_ranges};
    if (atomic_load(&versions->core->gauges.erasures) > 0)
        small.erased_by_ms = core_store_time_ms(versions->core);
    RETURN_UNLESS_OK(small_range_deletes_attach(&small, &input->entries));
    job.input = input->entries;
    do {
        job.start = job.end;
        RETURN_UNLESS_OK(small_range_deletes_convert_part(&small, job.start, rest, &job.end));
        RETURN_UNLESS_OK(tables_write(job, rest, edit));
    } while (job.end.size > 0);
    return VARVE_OK;
}

enum varve_status flush_write_table(struct version_set *versions, struct flush_input *input,
                                    struct manifest_edit *edit)
{
    const size_t added_before = edit->added_count;
    struct tombstone_list *ranges = NULL;
    struct buf rest = {0};

    /* Leave out the range tombstones that a newer one covers. */
    RETURN_UNLESS_OK(tombstone_list_add_pruned(input->ranges, /* added */ varve_slice_of(NULL, 0),
                                               /* since */ 0, &input->keep, &ranges));
    enum varve_status status = run_write(versions, input, ranges, &rest, edit);
    if (status == VARVE_OK)
        status = buf_append_slice(&edit->ranges_added, buf_slice(&rest));
    if (status != VARVE_OK)
        version_set_remove_outputs(versions, edit, added_before);
    tombstone_list_unref(ranges);
    buf_deinit(&rest);
    return status;
}

/* Each flushed byte pays off this many bytes of merges for seeks. */
#define SEEK_BYTES_PER_FLUSHED_BYTE 10u

static void seek_debt_repay(struct core *core, uint64_t flushed_bytes)
{
    _Atomic uint64_t *debt = &core->gauges.seek_debt_bytes;
    /* Only flushes subtract, and they run one at a time, so the debt can't become negative. */
    atomic_fetch_sub(debt, min_u64(atomic_load(debt), SEEK_BYTES_PER_FLUSHED_BYTE * flushed_bytes));
}

static void flush_account(struct core *core, const struct manifest_edit *edit, uint64_t began_us)
{
    COUNT(core->counters.flushes, 1);
    for (size_t i = 0; i < edit->added_count; i++) {
        COUNT(core->counters.flush_bytes, edit->added[i].file_bytes);
        seek_debt_repay(core, edit->added[i].file_bytes);
    }
    histogram_record(&core->latencies[VARVE_LATENCY_FLUSH], env_mono_us(core->env) - began_us);
}

/* Returns the number of gets and seeks since the last call. */
static uint64_t reads_take(struct flush *flush)
{
    const uint64_t before = flush->reads_before;
    flush->reads_before = core_seeks(flush->core);
    for (size_t i = 0; i < PROCESSOR_STRIPES; i++)
        flush->reads_before += atomic_load(&flush->core->counters.reads[i].gets);
    return flush->reads_before - before;
}

/* Returns an iterator over all entries of the memtables newer than `memtable`. It has its own
 * references to them. */
static enum varve_status newer_memtables_open(const struct read_state *read_state,
                                              const struct memtable *memtable,
                                              struct entry_iterator **ret_newer)
{
    struct entry_iterator *children[1 + READ_STATE_WAITING_MAX];
    RETURN_UNLESS_OK(memtable_iterator_new(read_state->active, &children[0]));

    /* The waiting memtables are listed newest first, and `memtable` is among them. */
    enum varve_status status = VARVE_OK;
    size_t count = 1;
    for (size_t i = 0; status == VARVE_OK && read_state->waiting[i] != memtable; i++) {
        status = memtable_iterator_new(read_state->waiting[i], &children[count]);
        if (status == VARVE_OK)
            count++;
    }

    if (status == VARVE_OK)
        return merge_iterator_new(children, count, ret_newer); /* which owns the children */
    while (count > 0)
        entry_iterator_free(children[--count]);
    return status;
}

/* Replaces *input by an iterator without the entries that newer memtables hide, so that a flush on
 * a full disk writes less. Syncs the WAL of those memtables first. Otherwise a power failure could
 * lose both a delete and the entry that it hides. */
static enum varve_status input_skip_hidden(struct wal_set *wal, const struct memtable *memtable,
                                           struct snapshots_keep keep,
                                           struct entry_iterator **input)
{
    uint64_t sequence = 0;
    struct entry_iterator *newer = NULL;
    struct read_state *read_state = read_state_slot_acquire(&wal->versions->read_state, &sequence);
    enum varve_status status = newer_memtables_open(read_state, memtable, &newer);
    read_state_unref(read_state);
    if (status != VARVE_OK)
        return status;
    status = wal_sync_all(wal);
    if (status != VARVE_OK) {
        entry_iterator_free(newer);
        return status;
    }
    struct entry_iterator *all = *input;
    *input = NULL;
    return unhidden_iterator_new(all, newer, keep.sequence, input);
}

/* Makes room for the table of `input`. If it cannot fit, sets *ret_too_large and returns
 * VARVE_NO_SPACE. */
static enum varve_status table_room_make(const struct flush *flush, const struct flush_input *input,
                                         bool *ret_too_large)
{
    const struct merge_job job = job_make(flush->versions, input);
    struct merge_size size = {0};
    RETURN_UNLESS_OK(compaction_merge_measure(&job, &size));
    if (reserve_make_room(flush->reserve, size.disk_bytes))
        return VARVE_OK;
    *ret_too_large = true;
    return status_raise(VARVE_NO_SPACE);
}

/* Returns the remembered ranges, whose keys are deleted in `version`. If these cannot be used,
 * first replaces them by the version's own. The list is borrowed from `flush`. */
static struct tombstone_list *flushed_ranges_validate(struct flush *flush,
                                                      const struct version *version)
{
    /* On a full disk, a job may drop an entry because a memtable hides it. That can uncover a value
     * which an earlier range had deleted. Such a job sets `needed_sequence` in its edit, so this
     * sees it if `version` has that edit. */
    struct manifest *manifest = &flush->versions->manifest;
    mutex_lock(&manifest->mu.lock);
    const bool tables_rely_on_wal = manifest->mu.state.needed_sequence != 0;
    mutex_unlock(&manifest->mu.lock);

    const size_t count = tombstone_list_count(flush->flushed_ranges);
    if (tables_rely_on_wal || count == 0 || count > FLUSHED_RANGES_MAX) {
        tombstone_list_unref(flush->flushed_ranges);
        flush->flushed_ranges = tombstone_list_ref(version->ranges);
    }
    return flush->flushed_ranges;
}

/* Remembers the range tombstones of a memtable that has been flushed. Without memory, forgets all
 * instead, which only makes the next flush read more. */
static void flushed_ranges_add(struct flush *flush, const struct tombstone_list *ranges)
{
    struct tombstone_list *before = flush->flushed_ranges;
    struct buf added = {0};
    flush->flushed_ranges = NULL;

    /* No reader uses this list, so no snapshot needs a range that a newer one covers. */
    if (tombstone_list_encode(ranges, &added) == VARVE_OK)
        (void)!tombstone_list_add_pruned(before, buf_slice(&added),
                                         /* since */ before != NULL ? before->sequence_max : 0,
                                         &SNAPSHOTS_KEEP_NONE, &flush->flushed_ranges);
    tombstone_list_unref(before);
    buf_deinit(&added);
}

/* Writes the memtable to level 0, and installs the result. With `is_disk_full`, writes as little as
 * possible, and measures the table first. If it cannot fit, writes nothing, sets *ret_too_large and
 * returns VARVE_NO_SPACE. */
static enum varve_status flush_memtable(struct flush *flush, struct memtable *memtable,
                                        bool is_disk_full, bool *ret_too_large)
{
    struct wal_set *wal = flush->wal;
    struct version_set *versions = flush->versions;
    struct manifest_edit edit = {0};
    struct read_state *read_state = NULL;
    uint64_t sequence = 0;
    uint64_t began_us = env_mono_us(flush->core->env);
    uint64_t segment_id = memtable_segment_id(memtable);
    struct flush_input input = {.ranges = memtable_ranges(memtable)};

    /* Normally small range deletions become point tombstones, for which the version must list the
     * older keys. But point tombstones take space. So on a full disk nothing is converted, and all
     * range tombstones of the store serve to leave entries out. Read `keep` after the read state,
     * because its lists omit tombstones that only earlier snapshots could need. */
    if (input.ranges != NULL || is_disk_full)
        read_state = read_state_slot_acquire(&versions->read_state, &sequence);
    input.keep = version_set_keep(versions);
    if (is_disk_full) {
        input.all_ranges = read_state_ranges(read_state, input.keep.sequence);
    } else if (read_state != NULL) {
        input.version = read_state->version;
        input.flushed_ranges = flushed_ranges_validate(flush, input.version);
    }

    /* Seal the memtable's WAL segment first, because the manifest edit declares it obsolete. Also
     * resolve an earlier edit whose outcome is unknown. */
    enum varve_status status = wal_seal(wal);
    if (status == VARVE_OK)
        status = version_set_repair(versions);

    /* Write the table. On a full disk, first drop what newer memtables hide, and see whether the
     * rest fits. */
    if (status == VARVE_OK)
        status = memtable_iterator_new(memtable, &input.entries);
    if (status == VARVE_OK && is_disk_full)
        status = input_skip_hidden(wal, memtable, input.keep, &input.entries);
    if (status == VARVE_OK && is_disk_full)
        status = table_room_make(flush, &input, ret_too_large);
    if (status == VARVE_OK)
        status = flush_write_table(versions, &input, &edit);

    /* Entries may have been dropped because of writes that only the WAL has. Record the newest such
     * write, so that recovery does not accept a WAL that ends before it. */
    if (status == VARVE_OK && is_disk_full)
        edit.needed_sequence = max_u64(unhidden_iterator_needed_sequence(input.entries),
                                       read_state_logged_range(read_state, input.keep.sequence));
    read_state_unref(read_state);
    if (status != VARVE_OK)
        goto out;

    /* One edit adds the table and makes the segment obsolete. */
    edit.has_first_live_segment = true;
    edit.first_live_segment = segment_id + 1;
    /* Before the new run exists, or earlier seeks would pay for merging it. */
    atomic_store(&flush->core->gauges.seeks_discounted, core_seeks(flush->core));
    status = wal_to_keep(wal, segment_id, &edit);
    if (status == VARVE_OK)
        status = version_set_install(versions, &edit, memtable);
    if (status != VARVE_OK) {
        version_set_drop_outputs(versions, &edit, status);
        goto out;
    }

    if (input.ranges != NULL)
        flushed_ranges_add(flush, input.ranges);
    memtable_set_flushed(memtable);
    iterators_reclaim(flush->iterators, /* all */ false);
    flush_account(flush->core, &edit, began_us);
    wal_keep(wal, segment_id); /* keeps it for the change feed, or retires it */
    flush_warm_outputs(versions, reads_take(flush), &edit);
out:
    entry_iterator_free(input.entries);
    manifest_edit_deinit(&edit);
    return status;
}

/* Flushes the memtable. While the disk is too full for that, frees space and tries again. Returns
 * the last failure if nothing more can be freed. */
static enum varve_status flush_finding_space(struct flush *flush, struct memtable *memtable)
{
    bool too_large = false;

    /* Try an ordinary flush, unless the disk has less space than the memtable takes. That counts as
     * a failure for lack of space. */
    enum varve_status status = VARVE_NO_SPACE;
    if (core_space(flush->core).free_bytes >= memtable_used_bytes(memtable))
        status = flush_memtable(flush, memtable, /* is_disk_full */ false, &too_large);
    if (!core_lacks_space(flush->core, status))
        return status;

    /* From here on, write the smallest possible table. */
    for (unsigned attempts = 0;;) {
        too_large = false;
        status = flush_memtable(flush, memtable, /* is_disk_full */ true, &too_large);
        if (!core_lacks_space(flush->core, status))
            return status;

        /* Release the reserve, disk space that is set aside for this, unless the table is known to
         * be too large even with it. After that, only removing garbage from other tables (a sweep)
         * can help. */
        bool has_freed = false;
        if (!too_large)
            has_freed = reserve_free_for_retry(flush->reserve, &attempts);
        if (!has_freed)
            has_freed = sweep_free_space(flush->sweep);
        if (!has_freed)
            return status;
    }
}

enum varve_status flush_oldest(struct flush *flush, bool *ret_flushed)
{
    struct core *core = flush->core;
    uint64_t sequence = 0;
    struct memtable *oldest = NULL;
    enum varve_status status = VARVE_OK;
    bool flushed = false;

    /* Keep a reference to the oldest memtable only. Holding the read state during the flush would
     * keep the newer memtables in memory too. */
    struct read_state *read_state =
        read_state_slot_acquire(&flush->versions->read_state, &sequence);
    if (read_state->waiting_count > 0) {
        oldest = read_state->waiting[read_state->waiting_count - 1];
        memtable_ref(oldest);
    }
    read_state_unref(read_state);

    if (oldest != NULL && core_state(core) != VARVE_STATE_READ_ONLY) {
        reserve_job_begin(flush->reserve); /* keeps puts from taking the space that it needs */
        status = core_cause_of(core, flush_finding_space(flush, oldest));
        flushed = status == VARVE_OK;
        if (flushed)
            core_space_back(core, CORE_NO_SPACE_TABLES);
        reserve_job_end(flush->reserve);

        /* Only an I/O error is permanent. After any other, the flush is tried again. */
        if (status == VARVE_IO)
            core_read_only(core, status, "flushing a memtable");
        else if (status == VARVE_NO_SPACE)
            core_no_space(core, CORE_NO_SPACE_TABLES, "flushing a memtable");
        else if (status != VARVE_OK)
            log_write(&core->log, VARVE_LOG_WARNING, "flushing a memtable: %s",
                      status_reason(status));
    }

    memtable_unref(oldest);
    *ret_flushed = flushed;
    return status;
}
