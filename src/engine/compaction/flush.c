/*
 * Memtables are flushed one at a time, in the order of their segments. So `first_live_segment` only
 * advances past segments that have been flushed.
 */
#include "engine/compaction/flush.h"

#include "base/minmax.h"
#include "engine/compaction/merge.h"
#include "engine/compaction/probe.h"
#include "engine/compaction/small_ranges.h"
#include "engine/compaction/sweep.h"
#include "engine/manifest/version_set.h"
#include "engine/read/iterate.h"
#include "engine/table/merge_iterator.h"
#include "engine/wal/reserve.h"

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

/* Adds the tombstones that remain ranges to `edit`, and returns their list. The others must hide
 * nothing during the merge, because they will not be there to hide older entries. */
static enum varve_status ranges_resolve(struct version_set *versions, struct flush_input *input,
                                        struct manifest_edit *edit, struct range_list **ret_rest)
{
    struct small_ranges job = {.tables = versions->tables,
                               .version = input->version,
                               .points_max = versions->core->options.memtable_entries};
    struct buf rest = {0};
    enum varve_status status =
        range_list_add_pruned(input->ranges, varve_slice_of(NULL, 0), 0, &input->keep, &job.ranges);
    if (status != VARVE_OK)
        return status;

    status = job.ranges != NULL && input->version != NULL
                 ? small_ranges_convert(&job, &input->entries, &rest)
                 : range_list_encode(job.ranges, &rest);
    range_list_unref(job.ranges);
    if (status == VARVE_OK)
        status = buf_append_slice(&edit->ranges_added, buf_slice(&rest));
    if (status == VARVE_OK)
        status = range_list_apply(NULL, buf_slice(&rest), varve_slice_of(NULL, 0), ret_rest);
    buf_deinit(&rest);
    return status;
}

enum varve_status flush_write_table(struct version_set *versions, struct flush_input *input,
                                    struct manifest_edit *edit)
{
    struct range_list *ranges = NULL;
    enum varve_status status = ranges_resolve(versions, input, edit, &ranges);
    if (status != VARVE_OK)
        return status;
    struct merge_job job = job_make(versions, input);
    job.run_id = manifest_new_run_id(&versions->manifest);
    if (job.ranges.count == 0)
        job.ranges = range_view_of(&ranges, input->keep.sequence);
    status = merge_run(&job, edit);
    range_list_unref(ranges);
    return status;
}

static void flush_account(struct core *core, const struct manifest_edit *edit, uint64_t began_us)
{
    COUNT(core->counters.flushes, 1);
    for (size_t i = 0; i < edit->added_count; i++)
        COUNT(core->counters.flush_bytes, edit->added[i].file_bytes);
    histogram_record(&core->latencies[VARVE_LATENCY_FLUSH], env_mono_us(core->env) - began_us);
}

/* Returns an iterator over all entries of the memtables newer than `memtable`. It has its own
 * references to them. */
static enum varve_status newer_open(const struct read_state *read_state,
                                    const struct memtable *memtable,
                                    struct entry_iterator **ret_newer)
{
    struct entry_iterator *children[1 + READ_STATE_WAITING_MAX];
    enum varve_status status = memtable_iterator_new(read_state->active, &children[0]);
    if (status != VARVE_OK)
        return status;

    size_t count = 1;
    for (size_t i = 0; status == VARVE_OK && read_state->waiting[i] != memtable; i++) {
        status = memtable_iterator_new(read_state->waiting[i], &children[count]);
        if (status == VARVE_OK)
            count++;
    }

    if (status == VARVE_OK) {
        status = merge_iterator_new(children, count, ret_newer);
        count = 0;
    }
    while (count > 0)
        entry_iterator_free(children[--count]);
    return status;
}

/* On a full disk, filters out the entries of `input` that newer memtables hide. The log of those
 * memtables is synced first. Otherwise a power failure could lose both a delete and the entry that
 * it hides. */
static enum varve_status hidden_leave_out(struct wal_set *wal, const struct memtable *memtable,
                                          struct snapshots_keep keep, struct entry_iterator **input)
{
    uint64_t sequence = 0;
    struct entry_iterator *newer = NULL;
    struct read_state *read_state = read_state_slot_acquire(&wal->versions->read_state, &sequence);
    enum varve_status status = newer_open(read_state, memtable, &newer);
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
    enum varve_status status = merge_measure(&job, &size);
    *ret_too_large = status == VARVE_OK && !reserve_make_room(flush->reserve, size.disk_bytes);
    return *ret_too_large ? status_raise(VARVE_NO_SPACE) : status;
}

/* With `lacks_space`, writes as little as possible, and nothing if the table is too large. */
static enum varve_status flush_memtable(const struct flush *flush, struct memtable *memtable,
                                        bool lacks_space, bool *ret_too_large)
{
    struct wal_set *wal = flush->wal;
    struct version_set *versions = flush->versions;
    struct manifest_edit edit = {0};
    struct read_state *read_state = NULL;
    uint64_t sequence = 0;
    uint64_t began_us = env_mono_us(flush->core->env);
    uint64_t segment_id = memtable_segment_id(memtable);
    struct flush_input input = {.ranges = memtable_ranges(memtable)};

    /* Normally small range deletions become point tombstones, which needs the version. Those would
     * take space, so on a full disk the ranges only serve to leave entries out. */
    if (input.ranges != NULL || lacks_space)
        read_state = read_state_slot_acquire(&versions->read_state, &sequence);
    input.keep = version_set_keep(versions); /* after the lists; see range/README.md */
    if (lacks_space)                         /* point tombstones would need space */
        input.all_ranges = read_state_ranges(read_state, input.keep.sequence);
    else if (read_state != NULL)
        input.version = read_state->version;

    /* Seal the memtable's segment first, because the manifest edit declares it obsolete. */
    enum varve_status status = wal_seal(wal);
    if (status == VARVE_OK)
        status = version_set_repair(versions);

    /* Write the table. On a full disk, first drop what newer memtables hide, and see whether the
     * rest fits. */
    if (status == VARVE_OK)
        status = memtable_iterator_new(memtable, &input.entries);
    if (status == VARVE_OK && lacks_space)
        status = hidden_leave_out(wal, memtable, input.keep, &input.entries);
    if (status == VARVE_OK && lacks_space)
        status = table_room_make(flush, &input, ret_too_large);
    if (status == VARVE_OK)
        status = flush_write_table(versions, &input, &edit);

    /* The table then depends on the newer log; see "A log that the tables need" in
     * recovery/README.md. */
    if (status == VARVE_OK && lacks_space)
        edit.needed_sequence = max_u64(unhidden_iterator_needed_sequence(input.entries),
                                       read_state_logged_range(read_state, input.keep.sequence));
    read_state_unref(read_state);
    if (status != VARVE_OK)
        goto out;

    /* One edit adds the table and makes the segment obsolete. */
    edit.has_first_live_segment = true;
    edit.first_live_segment = segment_id + 1;
    status = wal_to_keep(wal, segment_id, &edit);
    if (status == VARVE_OK)
        status = version_set_install(versions, &edit, memtable);
    if (status != VARVE_OK) {
        version_set_drop_outputs(versions, &edit, status);
        goto out;
    }

    memtable_set_flushed(memtable);
    iterators_reclaim(flush->iterators, false);
    flush_account(flush->core, &edit, began_us);
    wal_keep(wal, segment_id);
out:
    entry_iterator_free(input.entries);
    manifest_edit_deinit(&edit);
    return status;
}

/* Flushes the memtable. If the disk is full, uses the reserve and sweeps tables. */
static enum varve_status flush_finding_space(const struct flush *flush, struct memtable *memtable)
{
    bool too_large = false;
    enum varve_status status = VARVE_NO_SPACE;
    if (core_space(flush->core).free_bytes >= memtable_used_bytes(memtable))
        status = flush_memtable(flush, memtable, false, &too_large);
    for (bool again = core_lacks_space(flush->core, status); again;) {
        too_large = false;
        status = flush_memtable(flush, memtable, true, &too_large);
        again =
            core_lacks_space(flush->core, status) &&
            ((!too_large && reserve_free_space(flush->reserve)) || sweep_free_space(flush->sweep));
    }
    return status;
}

enum varve_status flush_oldest(const struct flush *flush, bool *ret_flushed)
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
        reserve_job_begin(flush->reserve);
        status = flush_finding_space(flush, oldest);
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
