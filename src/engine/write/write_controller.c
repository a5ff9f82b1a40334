/*
 * Everything here happens before a commit group has written anything, so a group for which there is
 * no room fails without side effects. While a thread waits, it releases wal.lock, and others may
 * rotate or flush; so all conditions are rechecked after each wait.
 */
#include "engine/write/write_controller.h"

#include <assert.h>

#include "base/minmax.h"
#include "engine/core/background_scheduler.h"
#include "engine/core/core.h"
#include "engine/manifest/read_state.h"
#include "engine/read/iterators.h"
#include "engine/table/block_cache.h"
#include "engine/table/table_cache.h"
#include "engine/wal/disk_reserve.h"
#include "engine/wal/wal.h"
#include "engine/write/disk_admission.h"
#include "engine/write/slowdown.h"
#include "engine/write/stall.h"
#include "engine/write/write_request.h"

/* A full disk has room again once an ordinary write of this size fits. A put that succeeds doesn't
 * prove that, because a small one may fit into the blocks that the WAL already has. */
#define ORDINARY_BYTES ((uint64_t)1 << 20)
/* A write that was recently rejected may have been larger, so more has to be free for a while. */
#define LARGE_BYTES ((uint64_t)32 << 20)
#define RECENT_US ((uint64_t)2000000)
/* Neither size counts as more than this part of the disk. */
#define ROOM_DISK_FRACTION 16u
#define GROW_RETRY_US ((uint64_t)500000)
/* A range deletion that waits for room looks at the snapshots again at this interval. */
#define RANGES_CHECK_MS 100u

/* A memtable below an eighth of memtable_bytes is not flushed early to free memory. If readers hold
 * the memory, such flushes would free little and create many small tables. */
#define EARLY_FLUSH_FRACTION_MIN 8u

/* A memtable is rotated after this many range deletions. Its list drops covered tombstones, but the
 * WAL keeps them all, and a repair has to handle them. */
#define MEMTABLE_RANGE_DELETES_MAX THRESHOLD(2048u, 24)

/* True if the active memtable's range tombstones take half of the room that the flushed ones leave
 * below RANGE_TOMBSTONES_MAX. Their flush makes room. It is due only while no other memtable waits,
 * so that it stalls no write. */
static bool ranges_need_flush(const struct write_controller *controller)
    REQUIRES(controller->wal->lock)
{
    const struct gauges *gauges = &controller->core->gauges;
    const size_t count = tombstone_list_count(memtable_ranges(controller->wal->memtable));
    return count > 0 && atomic_load(&gauges->waiting_memtables) == 0 &&
           2 * count + atomic_load(&gauges->flushed_ranges) >= RANGE_TOMBSTONES_MAX;
}

/* True if the active memtable must be rotated before the next write. */
static bool memtable_is_full(const struct write_controller *controller)
    REQUIRES(controller->wal->lock)
{
    const struct wal_set *wal = controller->wal;
    const struct varve_options *options = &controller->core->options;
    const uint64_t last_us =
        atomic_load_explicit(&controller->core->gauges.last_commit_us, memory_order_relaxed);
    if (wal->must_rotate) /* the WAL segment is damaged, or cannot grow */
        return true;
    if (memtable_used_bytes(wal->memtable) >= options->memtable_bytes ||
        memtable_entry_count(wal->memtable) >= options->memtable_entries)
        return true;

    /* On a small or nearly full disk, flush early, while the memtable's table still fits. */
    if ((wal->must_flush || wal->writer.offset >= wal->max_bytes) &&
        memtable_entry_count(wal->memtable) > 0)
        return true;

    /* Also rotate to keep the WAL short in a store with few writes, and to limit the number of
     * range tombstones. */
    return wal_is_long(wal, last_us) || ranges_need_flush(controller) ||
           wal->range_deletes >= MEMTABLE_RANGE_DELETES_MAX;
}

/* True if the active memtable may be rotated before it is full, to free memory. It must be large
 * enough, and at least as large as each memtable that already awaits its flush. */
static bool early_flush_is_worthwhile(const struct write_controller *controller)
    REQUIRES(controller->wal->lock)
{
    const struct varve_options *options = &controller->core->options;
    const size_t bytes = memtable_used_bytes(controller->wal->memtable);
    return atomic_load(&controller->core->gauges.waiting_memtables) + 1 < options->max_memtables &&
           bytes >= options->memtable_bytes / EARLY_FLUSH_FRACTION_MIN &&
           bytes >= read_state_slot_largest_waiting_bytes(controller->read_state);
}

/* Trims the caches if `needed` more bytes would come near the memory budget. Returns true if those
 * bytes then stay well below it. See "Memory" in engine/core/README.md. */
static bool memory_make_room(struct write_controller *controller, size_t needed)
{
    struct memory_budget *memory = &controller->core->memory;
    if (needed == 0 || !memory_budget_is_near(memory, needed))
        return true;

    iterators_reclaim(controller->iterators, /* all */ true);
    memtable_pool_trim(controller->memtables);
    table_cache_trim(controller->tables, needed);
    block_cache_trim(controller->blocks, needed);
    return !memory_budget_is_near(memory, needed);
}

/* Rotates the memtable, or stalls the write, until the active memtable has room for it. This is the
 * policy for write stalls. wal.lock is released during a wait, so each round checks everything
 * again. */
static enum varve_status memtable_make_room_locked(struct write_controller *controller,
                                                   const struct write_size *size)
    REQUIRES(controller->wal->lock)
{
    struct core *core = controller->core;
    struct wal_set *wal = controller->wal;
    enum varve_status status = VARVE_OK;

    while (status == VARVE_OK) {
        const bool full =
            memtable_is_full(controller) || disk_admission_deletes_are_due(controller->space, size);
        const enum varve_stall_cause cause = stall_cause_now(controller->stall, full);
        const size_t needed =
            memtable_bytes_needed(wal->memtable, size->entries, size->entry_bytes);

        if (core_state(core) == VARVE_STATE_READ_ONLY) {
            /* A write to the WAL or the manifest has failed, perhaps while this thread waited. */
            return status_raise(VARVE_READ_ONLY);
        } else if (cause != VARVE_STALL_BY_NOTHING) {
            /* Level 0 has too many runs, or the memtable is full while too many others await their
             * flush. Wait for the compaction or the flush. */
            status = stall_wait_locked(controller->stall, &controller->wal->lock, cause);

            /* That job has no disk space. Only deletes and their flushes can free some, so a group
             * without puts may exceed both limits. */
            if (status == VARVE_NO_SPACE && !size->puts) {
                if (!full)
                    return VARVE_OK;
                status = wal_rotate_locked(wal);
            }
        } else if (full) {
            /* Start a new memtable and WAL segment, and schedule the flush of the old one. */
            status = wal_rotate_locked(wal);
        } else if (memory_make_room(controller, needed)) {
            /* The usual case: the memtable has room, or may grow. */
            return VARVE_OK;
        } else if (early_flush_is_worthwhile(controller)) {
            /* Memory is short, and this memtable holds much of it. Flush it before it is full. */
            status = wal_rotate_locked(wal);
            if (status == VARVE_OK)
                COUNT(core->counters.early_flushes, 1);
        } else if (atomic_load(&core->gauges.waiting_memtables) > 0 &&
                   memory_budget_is_over(&core->memory, needed)) {
            /* The write would exceed the budget, and a pending flush will free memory. */
            status =
                stall_wait_locked(controller->stall, &controller->wal->lock, VARVE_STALL_BY_MEMORY);
        } else {
            /* The write still fits. Or readers hold the memory, and waiting would not free it. */
            return VARVE_OK;
        }
    }
    return status;
}

/* Makes one attempt to find room for a group, in the memtable and in the WAL segment. */
static enum varve_status room_try_locked(struct write_controller *controller,
                                         const struct write_size *size)
    REQUIRES(controller->wal->lock)
{
    /* The store may have turned read-only while this thread waited for space. It then flushes no
     * more, so the caller must not wait again. */
    if (core_state(controller->core) == VARVE_STATE_READ_ONLY)
        return status_raise(VARVE_READ_ONLY);

    if (size->puts)
        RETURN_UNLESS_OK(disk_admission_admit_puts_locked(controller->space));
    RETURN_UNLESS_OK(memtable_make_room_locked(controller, size));

    /* A synced write makes all earlier ones durable, also those in the previous segment. */
    if (size->sync || controller->wal->must_seal)
        RETURN_UNLESS_OK(wal_seal_locked(controller->wal));
    return disk_admission_extend_segment_locked(controller->space, size);
}

/* Finds room for a commit group in the memtable and the WAL. While the disk is full, frees space
 * and tries again, until nothing is left that may help. */
static enum varve_status room_retry_locked(struct write_controller *controller,
                                           const struct write_size *size)
    REQUIRES(controller->wal->lock)
{
    unsigned waits = 0;
    if (!size->puts) /* for a group with puts, each attempt makes the corresponding check */
        RETURN_UNLESS_OK(disk_admission_admit_deletes_locked(controller->space, size));

    for (;;) {
        const bool had_to_rotate = controller->wal->must_rotate;
        const enum varve_status status = room_try_locked(controller, size);
        if (status != VARVE_NO_SPACE)
            return status;

        /* The attempt sets `must_rotate` if the WAL segment cannot grow although the disk has
         * space. The next attempt then starts a new segment. Otherwise space has to be freed
         * first. */
        const bool asks_for_rotation = !had_to_rotate && controller->wal->must_rotate;
        if (asks_for_rotation)
            continue;
        if (!disk_admission_free_locked(controller->space, size, &waits))
            return VARVE_NO_SPACE;
    }
}

/* Delays a commit group by the compaction debt, if the store has only one writer. The writes of
 * other stores have had their delays before they were queued. Releases wal.lock meanwhile, which
 * flushes and backups need. */
static void slow_down_only_writer_locked(struct write_controller *controller,
                                         const struct write_size *size)
    REQUIRES(controller->wal->lock)
{
    const struct core *core = controller->core;
    if (!stall_slows_writes(controller->stall) || !(core_is_replica(core) || core->stepped))
        return;
    mutex_unlock(&controller->wal->lock);
    slowdown_sleep(controller->stall, slowdown_bytes(size->bytes, size->entries));
    mutex_lock(&controller->wal->lock);
}

/* Returns `bytes`, or less on a small disk. */
static uint64_t room_bytes(const struct core_space *space, uint64_t bytes)
{
    return min_u64(bytes, space->total_bytes / ROOM_DISK_FRACTION);
}

/* Ends the state NO_SPACE for the WAL if it can take an ordinary write. Tests that by extending the
 * WAL, because the reported free space ignores quotas. After a failed test, does nothing for a
 * while. */
static void room_recheck_locked(struct write_controller *controller) REQUIRES(controller->wal->lock)
{
    struct core *core = controller->core;
    struct wal_writer *writer = &controller->wal->writer;
    const uint64_t now_us = env_mono_us(core->env);
    const struct core_space space = core_space(core);
    if (now_us < controller->grow_at_us || space.free_bytes < room_bytes(&space, ORDINARY_BYTES))
        return;

    /* Ask for at least one byte more than is allocated already. */
    const uint64_t bytes =
        max_u64(room_bytes(&space, ORDINARY_BYTES), writer->written_until - writer->offset + 1);
    if (controller->wal->must_rotate || wal_writer_extend(writer, bytes) == VARVE_OK)
        core_space_back(core, CORE_NO_SPACE_LOG);
    else
        controller->grow_at_us = now_us + GROW_RETRY_US;
}

enum varve_status write_controller_find_locked(struct write_controller *controller,
                                               const struct write_size *size)
{
    assert(mutex_is_held(&controller->wal->lock));
    slow_down_only_writer_locked(controller, size);
    controller->stall->causes = 0; /* this group has not stalled yet */

    /* The list of range tombstones is full, so the group's range deletions will be refused. But the
     * snapshot that kept the list long may be gone, and then a compaction makes room for the next
     * attempt. */
    if (size->ranges > 0 &&
        atomic_load(&controller->core->gauges.flushed_ranges) + size->ranges > RANGE_TOMBSTONES_MAX)
        background_schedule_compaction(controller->background);

    const enum varve_status status = room_retry_locked(controller, size);
    struct core *core = controller->core;
    if (status == VARVE_NO_SPACE) {
        controller->rejected_until_us = env_mono_us(core->env) + RECENT_US;
        core_no_space(core, CORE_NO_SPACE_LOG, "writing to the WAL");
    } else if (status == VARVE_OK && size->puts && core_has_no_space(core, CORE_NO_SPACE_LOG)) {
        room_recheck_locked(controller);
    }
    return status;
}

static bool memtables_have_ranges(const struct read_state *read_state)
{
    return read_state_range_count(read_state) > tombstone_list_count(read_state->version->ranges);
}

/* True if a job is queued or running that may shorten the list of range tombstones. */
static bool ranges_may_shrink(struct write_controller *controller,
                              const struct read_state *read_state, bool is_flushing,
                              bool is_compacting)
{
    /* Any flush counts while memtables have tombstones, also one of a memtable without any. The
     * active memtable is rotated for its tombstones only when no other one waits. */
    if (is_flushing && read_state->waiting_count > 0 && memtables_have_ranges(read_state))
        return true;

    const uint64_t horizon = snapshots_horizon(&controller->wal->versions->snapshots);
    return is_compacting && version_may_retire_ranges(read_state->version, horizon);
}

enum varve_status write_controller_await_ranges(struct write_controller *controller, size_t ranges)
{
    struct background *background = controller->background;
    uint64_t seen = 0;

    for (;;) {
        /* Check the jobs before the read state. A job that has ended by then has published its
         * result. */
        const bool is_flushing = background_is_flushing(background);
        const bool is_compacting =
            background_is_compacting(background) || background_is_sweeping(background);
        uint64_t sequence = 0;
        struct read_state *read_state = read_state_slot_acquire(controller->read_state, &sequence);
        const bool fits = read_state_range_count(read_state) + ranges <= RANGE_TOMBSTONES_MAX;
        const bool may_shrink =
            ranges_may_shrink(controller, read_state, is_flushing, is_compacting);

        /* Tombstones that only the active memtable has are not flushed by any job yet. Waiting does
         * not help then, but the caller's next attempt may rotate that memtable. */
        const bool may_rotate = read_state->waiting_count == 0 && memtables_have_ranges(read_state);
        read_state_unref(read_state);

        if (fits || (may_rotate && !may_shrink))
            return VARVE_OK;
        RETURN_UNLESS_OK(core_check_interrupted(controller->core));
        if (!may_shrink) /* no job is at work that could make room */
            return status_raise(VARVE_BUSY);
        if (!background_wait(background, &seen, RANGES_CHECK_MS))
            return status_raise(VARVE_BUSY); /* a store without threads has no job to run */
    }
}

/* Rotates the memtable if it is full or `force` is set. Stalls while too many memtables await a
 * flush. Does not stall on level 0, because a rotation adds no data. */
static enum varve_status rotate_locked(struct write_controller *controller, bool force)
    REQUIRES(controller->wal->lock)
{
    enum varve_status status = VARVE_OK;
    controller->stall->causes = 0; /* this rotation has not stalled yet */
    while (status == VARVE_OK) {
        if (core_state(controller->core) == VARVE_STATE_READ_ONLY)
            return status_raise(VARVE_READ_ONLY);
        if (!force && !memtable_is_full(controller))
            return VARVE_OK;
        enum varve_stall_cause cause =
            stall_cause_of_rotation(controller->stall, /* must_rotate */ true);
        if (cause == VARVE_STALL_BY_NOTHING)
            return wal_rotate_locked(controller->wal);
        status = stall_wait_locked(controller->stall, &controller->wal->lock, cause);
    }

    /* The wait has failed. On a full disk, rotate although that exceeds max_memtables, because the
     * flush may free space. */
    if (status == VARVE_NO_SPACE)
        return wal_rotate_locked(controller->wal);
    return status;
}

enum varve_status write_controller_rotate_locked(struct write_controller *controller)
{
    enum varve_status status = VARVE_OK;
    do
        status = rotate_locked(controller, /* force */ true);
    while (status == VARVE_NO_SPACE && reserve_free_space(controller->reserve));
    if (status == VARVE_NO_SPACE)
        core_no_space(controller->core, CORE_NO_SPACE_LOG, "starting a new WAL segment");
    reserve_check(controller->reserve);
    return status;
}

void write_controller_check_room(struct write_controller *controller)
{
    const struct core_space space = core_space(controller->core);
    if (space.free_bytes < room_bytes(&space, ORDINARY_BYTES))
        core_no_space(controller->core, CORE_NO_SPACE_LOG, "making room for writes");
}

void write_controller_recheck_room(struct write_controller *controller)
{
    if (!core_has_no_space(controller->core, CORE_NO_SPACE_LOG))
        return;

    /* Puts are also rejected while they would wait for a compaction that has no space. */
    struct stall *stall = controller->stall;
    const enum varve_stall_cause cause = stall_cause_now(stall, /* must_rotate */ false);
    if (cause != VARVE_STALL_BY_NOTHING && stall_failure(stall, cause) == VARVE_NO_SPACE)
        return;

    const uint64_t now_us = env_mono_us(controller->core->env);
    const struct core_space space = core_space(controller->core);
    mutex_lock(&controller->wal->lock);
    const uint64_t bytes = now_us < controller->rejected_until_us ? LARGE_BYTES : ORDINARY_BYTES;
    if (now_us >= controller->grow_at_us && space.free_bytes >= room_bytes(&space, bytes)) {
        /* Do what the next write would do: rotate if the memtable or its segment is full. */
        if (rotate_locked(controller, /* force */ false) == VARVE_OK)
            room_recheck_locked(controller);
        else
            controller->grow_at_us = now_us + GROW_RETRY_US;
    }
    mutex_unlock(&controller->wal->lock);
}
