/*
 * A compaction drops dead entries from the current tables. Their bytes can survive it in four
 * places, which an erasure clears in this order:
 *
 * 1. The WAL. A recycled segment keeps old frames behind its own, so the erasure ends the active
 *    segment and continues in a new file. No existing file is recycled after that.
 * 2. The new tables, if an older snapshot can still read the entries. The erasure then waits for
 *    that snapshot and compacts again.
 * 3. The manifest, whose earlier records contain the bounds of range tombstones and of replaced
 *    tables. The erasure starts a new one.
 * 4. Replaced files, which stay until their last reader, backup, or job has ended. The erasure
 *    waits until the directory has none of them.
 *
 * The compaction takes only the tables that contain writes from before the erasure. So the erasure
 * holds a snapshot until the tables are clear. Otherwise another job could drop such a write in
 * favor of a later one, and the entries that it hides would stay in a deeper table.
 */
#include "engine/compaction/erase.h"

#include <stdio.h>

#include "base/minmax.h"
#include "engine/core/core.h"
#include "engine/core/server_hooks.h"
#include "engine/manifest/table_removal.h"
#include "engine/manifest/version_set.h"
#include "engine/picker/pickers.h"
#include "engine/read/iterators.h"
#include "engine/wal/disk_reserve.h"
#include "engine/wal/wal.h"
#include "engine/write/write_controller.h"
#include "format/range_tombstone.h"

#define WAIT_CHECK_MS 20u

/* One call's progress. */
struct erasure {
    const struct manual *manual;
    uint64_t sequence, time_ms; /* whatever was dead at this point must go */
    uint64_t flush_segment_id;  /* the WAL segment that ends there */
    uint64_t segment_id;        /* the one that was active when the call began */
    struct buf start, end;      /* the keys to compact */
};

static struct read_state *read_state_acquire(const struct manual *manual)
{
    uint64_t visible = 0;
    return read_state_slot_acquire(&manual->versions->read_state, &visible);
}

/* Sleeps briefly. Returns VARVE_CANCELLED if the store is interrupted or closing, and
 * VARVE_NOT_ERASED if it has no threads and no job, so that nothing can change. */
static enum varve_status pause_briefly(const struct manual *manual, uint64_t *seen)
{
    RETURN_UNLESS_OK(core_check_interrupted(manual->core));
    if (core_is_closing(manual->core))
        return VARVE_CANCELLED;
    return background_wait(manual->background, seen, WAIT_CHECK_MS) ? VARVE_OK : VARVE_NOT_ERASED;
}

/*
 * The WAL.
 */

/* Rotates the WAL into a new file, even if the active segment is empty, and takes a snapshot at the
 * rotation. No memtable then has writes from both sides of the snapshot, so a flush cannot turn a
 * later range deletion into a tombstone for a key that was deleted before. */
static enum varve_status wal_cut(const struct eraser *eraser, struct erasure *erasure,
                                 const struct varve_snapshot **ret_snapshot)
{
    const struct manual *manual = eraser->manual;
    if (core_state(manual->core) == VARVE_STATE_READ_ONLY) /* another process may own the files */
        return status_raise(VARVE_READ_ONLY);

    mutex_lock(&manual->wal->lock);
    erasure->segment_id = manual->wal->writer.segment_id;
    enum varve_status status = wal_forget_files_locked(manual->wal);
    if (status == VARVE_OK) /* during a write stall, others may rotate first */
        status = write_controller_rotate_locked(manual->controller);
    if (status == VARVE_OK)
        status = iterators_snapshot(eraser->iterators, ret_snapshot);
    erasure->flush_segment_id = manual->wal->writer.segment_id - 1;
    mutex_unlock(&manual->wal->lock);
    return status;
}

/*
 * The tables.
 */

static bool range_has_bound(struct varve_slice start, struct varve_slice end,
                            struct varve_slice bound)
{
    return bound.size > 0 && varve_slice_compare(start, bound) <= 0 && range_ends_after(end, bound);
}

/* Sets the keys to compact: [start, end), and all of each range tombstone with a bound in there.
 * Such a bound may be a deleted key, and stays in the manifest until every table under the
 * tombstone has been rewritten. */
static enum varve_status range_choose(struct erasure *erasure, struct varve_slice start,
                                      struct varve_slice end)
{
    struct read_state *read_state = read_state_acquire(erasure->manual);
    const struct tombstone_list *ranges = read_state->version->ranges;
    struct varve_slice wide_start = start, wide_end = end;
    for (size_t i = 0; i < tombstone_list_count(ranges); i++) {
        const struct range_tombstone *range = &ranges->items[i].tombstone;
        if (!range_has_bound(start, end, range->start) && !range_has_bound(start, end, range->end))
            continue;
        if (varve_slice_compare(range->start, wide_start) < 0)
            wide_start = range->start;
        if (range_end_reaches(range->end, wide_end))
            wide_end = range->end;
    }

    enum varve_status status = buf_assign(&erasure->start, wide_start);
    if (status == VARVE_OK)
        status = buf_assign(&erasure->end, wide_end);
    read_state_unref(read_state);
    return status;
}

static enum varve_status compact(const struct erasure *erasure)
{
    return manual_compact_flushed(erasure->manual, buf_slice(&erasure->start),
                                  buf_slice(&erasure->end), erasure->sequence);
}

static bool has_older_snapshot(const struct erasure *erasure)
{
    const struct snapshots_keep keep = version_set_keep(erasure->manual->versions);
    return keep.sequence < erasure->sequence || keep.time_ms < erasure->time_ms;
}

/* Sets *ret_has_work if the compaction would have more to do without the older snapshots. */
static enum varve_status work_find(const struct erasure *erasure, bool *ret_has_work)
{
    struct compaction_policy policy;
    struct compaction_plan plan = {0};
    compaction_policy_fill(&erasure->manual->core->options, COMPACTION_ON_REQUEST, &policy);
    policy.start = buf_slice(&erasure->start);
    policy.end = buf_slice(&erasure->end);
    policy.manual_sequence = erasure->sequence;
    policy.keep =
        (struct snapshots_keep){.sequence = erasure->sequence, .time_ms = erasure->time_ms};

    struct read_state *read_state = read_state_acquire(erasure->manual);
    const enum varve_status status = compaction_plan_make(read_state->version, &policy, &plan);
    *ret_has_work = plan.source_count > 0;
    compaction_plan_deinit(&plan);
    read_state_unref(read_state);
    return status;
}

/* Compacts until the current tables contain nothing that must go. The first compaction doesn't wait
 * for older snapshots, because most of them hold no such data, and the caller may need the disk
 * space in any case. */
static enum varve_status tables_clear(const struct erasure *erasure)
{
    const struct manual *manual = erasure->manual;
    const bool had_older_snapshot = has_older_snapshot(erasure);
    RETURN_UNLESS_OK(compact(erasure));

    bool has_work = false;
    if (had_older_snapshot)
        RETURN_UNLESS_OK(work_find(erasure, &has_work));
    if (!has_work)
        return VARVE_OK;

    const uint64_t until_us = env_mono_us(manual->core->env) + ERASE_WAIT_US;
    for (uint64_t seen = 0; has_older_snapshot(erasure);) {
        if (env_mono_us(manual->core->env) >= until_us)
            return VARVE_NOT_ERASED;
        RETURN_UNLESS_OK(pause_briefly(manual, &seen));
    }
    return compact(erasure);
}

/* Fixes the point up to which dead data must go, and removes that data from the current tables. */
static enum varve_status flush_and_compact(const struct eraser *eraser, struct erasure *erasure,
                                           struct varve_slice start, struct varve_slice end)
{
    const struct varve_snapshot *snapshot = NULL;
    RETURN_UNLESS_OK(wal_cut(eraser, erasure, &snapshot));
    erasure->sequence = snapshot->sequence;
    erasure->time_ms = snapshot->time_ms;

    enum varve_status status = manual_flush_wait(eraser->manual, erasure->flush_segment_id);
    if (status == VARVE_OK)
        status = range_choose(erasure, start, end);
    if (status == VARVE_OK)
        status = tables_clear(erasure);
    iterators_snapshot_release(eraser->iterators, snapshot);
    return status;
}

/*
 * The manifest.
 */

static enum varve_status manifest_clear(const struct eraser *eraser, uint64_t *ret_manifest_id)
{
    if (core_state(eraser->manual->core) == VARVE_STATE_READ_ONLY)
        return status_raise(VARVE_READ_ONLY);

    enum varve_status status = VARVE_OK;
    unsigned attempts = 0;
    reserve_job_begin(eraser->reserve);
    do
        status = version_set_rewrite(eraser->manual->versions, ret_manifest_id);
    while (status == VARVE_NO_SPACE && reserve_free_for_retry(eraser->reserve, &attempts));
    reserve_job_end(eraser->reserve);
    return status;
}

/*
 * Replaced files.
 */

/* A search for the files that may contain erased data. File IDs only rise, so those are the tables
 * below `manifest_id` that are in neither version, the earlier manifests, and the WAL segments
 * below `segment_id`. */
struct leftovers {
    struct core *core;
    uint64_t manifest_id, segment_id;
    struct version *cleared; /* from the end of the compaction; its tables may be replaced since */
    const struct version *current;
    char found[32]; /* the name of one, or empty */
};

static enum varve_status leftover_check(void *context, const char *name)
{
    struct leftovers *left = context;
    enum file_kind kind = FILE_LOCK;
    uint64_t id = 0;
    if (!filename_parse(name, &kind, &id))
        return VARVE_OK;

    bool is_leftover = false;
    if (kind == FILE_TABLE)
        is_leftover = id < left->manifest_id && version_find(left->cleared, id) == NULL &&
                      version_find(left->current, id) == NULL;
    else if (kind == FILE_WAL)
        is_leftover = id < left->segment_id;
    else if (kind == FILE_MANIFEST && id < left->manifest_id) /* left by a failed rotation */
        is_leftover = !core_remove_file(left->core, kind, id);
    if (is_leftover)
        snprintf(left->found, sizeof left->found, "%s", name);
    return VARVE_OK;
}

/* Removes the replaced files that nothing needs, and sets left->found to one that remains. */
static enum varve_status leftovers_find(const struct eraser *eraser, const struct erasure *erasure,
                                        struct leftovers *left)
{
    const struct manual *manual = eraser->manual;
    iterators_reclaim(eraser->iterators, /* all */ true);
    table_removal_finish(eraser->removal);

    /* The segments that are kept for subscribers stay, or those would lose their place. */
    left->segment_id = erasure->segment_id + 1;
    if (manual->core->gauges.feed_in_use)
        left->segment_id =
            min_u64(left->segment_id, wal_segments_bounds(&manual->wal->segments).first.id);

    struct read_state *read_state = read_state_acquire(manual);
    left->current = read_state->version;
    left->found[0] = '\0';
    const enum varve_status status =
        env_list(manual->core->env, manual->core->dir, leftover_check, left);
    read_state_unref(read_state);
    return status;
}

/* True if only the store's own jobs can still be using the replaced files, because no backup is
 * running and no snapshot is as old as `sequence`. Jobs end by themselves, so they are awaited for
 * as long as they take. */
static bool only_jobs_remain(const struct manual *manual, uint64_t sequence)
{
    return atomic_load(&manual->core->counters.copies) == 0 &&
           snapshots_horizon(&manual->versions->snapshots) > sequence &&
           background_is_working(manual->background);
}

/* Waits until the replaced files are gone, and makes their removal durable. */
static enum varve_status leftovers_await(const struct eraser *eraser, const struct erasure *erasure,
                                         struct leftovers *left)
{
    const struct manual *manual = eraser->manual;
    struct core *core = manual->core;
    const uint64_t sequence = atomic_load(&manual->versions->read_state.visible);
    uint64_t until_us = env_mono_us(core->env) + ERASE_WAIT_US;

    for (uint64_t seen = 0;;) {
        const uint64_t now_us = env_mono_us(core->env);
        if (now_us >= until_us && only_jobs_remain(manual, sequence))
            until_us = now_us + ERASE_WAIT_US;

        RETURN_UNLESS_OK(leftovers_find(eraser, erasure, left));
        if (left->found[0] == '\0')
            return env_sync_dir(core->env, core->dir);
        if (now_us >= until_us) {
            log_write(&core->log, VARVE_LOG_WARNING,
                      "cannot erase deleted data: %s is still in use, or could not be removed",
                      left->found);
            return VARVE_NOT_ERASED;
        }
        RETURN_UNLESS_OK(pause_briefly(manual, &seen));
    }
}

static enum varve_status erasure_run(const struct eraser *eraser, struct erasure *erasure,
                                     struct varve_slice start, struct varve_slice end)
{
    struct core *core = eraser->manual->core;
    atomic_fetch_add(&core->gauges.erasures, 1);
    enum varve_status status = flush_and_compact(eraser, erasure, start, end);
    atomic_fetch_sub(&core->gauges.erasures, 1);
    RETURN_UNLESS_OK(status);

    struct read_state *read_state = read_state_acquire(eraser->manual);
    struct leftovers left = {.core = core, .cleared = read_state->version};
    version_ref(left.cleared);
    read_state_unref(read_state);

    status = manifest_clear(eraser, &left.manifest_id);
    if (status == VARVE_OK)
        status = leftovers_await(eraser, erasure, &left);
    version_unref(left.cleared);
    return status;
}

enum varve_status erase_run(const struct eraser *eraser, struct varve_slice start,
                            struct varve_slice end)
{
    RETURN_UNLESS_OK(manual_enter(eraser->manual));
    struct erasure erasure = {.manual = eraser->manual};
    const enum varve_status status = erasure_run(eraser, &erasure, start, end);
    buf_deinit(&erasure.start);
    buf_deinit(&erasure.end);
    manual_leave(eraser->manual);
    return status;
}
