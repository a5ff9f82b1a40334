/*
 * The store is quiet when it has had no commit for a while, or its write rate is very low (a
 * trickle). A trickle counts as quiet because it may never end. Whatever may take long is left to a
 * background job.
 */
#include "engine/jobs/housekeeping.h"

#include "base/minmax.h"
#include "engine/changes/feed.h"
#include "engine/compaction/manual.h"
#include "engine/core/background.h"
#include "engine/core/core.h"
#include "engine/jobs/garbage.h"
#include "engine/manifest/version_set.h"
#include "engine/memtable/memtable.h"
#include "engine/read/iterate.h"
#include "engine/wal/reserve.h"
#include "engine/wal/wal.h"
#include "engine/write/room.h"
#include "engine/write/stall.h"

/* A write rate up to this value, averaged over TRICKLE_WINDOW_US, is a trickle. */
#define TRICKLE_BYTES_PER_S ((uint64_t)16384)
#define TRICKLE_WINDOW_US CORE_IDLE_US

/* An iterator skips about this many entries per microsecond. */
#define ENTRIES_PER_US 10u
/* The cap on the measured duration of a read-triggered compaction. */
#define TOOK_US_MAX ((uint64_t)10000000)
/* Each byte that clients write pays for this many bytes of read-triggered compactions. */
#define REWRITE_BYTES_PER_BYTE 20u

/* While the store has many range tombstones, a memtable with this many is flushed. */
#define FLUSH_RANGES_MIN (RANGE_TOMBSTONES_MAX / 16)

/* The free space needed to end CORE_NO_SPACE_LOG: this many bytes or 1/16 of the disk, whichever is
 * less. */
#define SPACE_BACK_BYTES ((uint64_t)32 << 20)
#define SPACE_BACK_FRACTION 16u

/* Measures whether the write rate is low (a trickle). The result holds until the next measurement,
 * or until commits exceed the byte limit of a trickle, so a new load is noticed at once. */
static void trickle_measure(struct housekeeping *own)
{
    uint64_t now_us = env_mono_us(own->core->env), passed_us = now_us - own->measured_us;
    if (passed_us < TRICKLE_WINDOW_US)
        return;
    uint64_t bytes = atomic_load(&own->core->counters.user_write_bytes);
    uint64_t most = passed_us / 1000000 * TRICKLE_BYTES_PER_S;
    bool trickles = own->measured_us != 0 && bytes - own->measured_bytes <= most;
    uint64_t until = trickles ? bytes + 2 * TRICKLE_WINDOW_US / 1000000 * TRICKLE_BYTES_PER_S : 0;
    atomic_store(&own->core->figures.trickle_until_bytes, until);
    if (!trickles) {
        atomic_store(&own->core->figures.last_busy_us, now_us);
        own->was_busy = own->was_busy || bytes - own->measured_bytes > most;
    }
    own->measured_us = now_us;
    own->measured_bytes = bytes;
}

/* Requests idle compactions once, when a period of load has ended. A store that was quiet all along
 * keeps its runs, so neither a trickle nor a restart causes these compactions. */
static void idle_compactions_request(struct housekeeping *own)
{
    if (!own->was_busy || !core_is_quiet(own->core))
        return;
    own->was_busy = false;
    background_request_idle_compactions(own->background);
}

/* Flushes the memtable of a store at rest if its WAL is long. Otherwise the WAL would occupy its
 * disk space until other writes fill the memtable. */
static void long_wal_flush(struct housekeeping *own)
{
    const uint64_t segment_id = atomic_load(&own->core->figures.active_segment);
    if (wal_is_long_at_rest(own->wal) && core_state(own->core) == VARVE_STATE_OK &&
        core_disk_has_space(own->core))
        wal_flush_early(own->wal, segment_id);
}

/* Has range tombstones flushed and retired while there are many. No commit may come to cause that:
 * a client that waits for room sends none, and the release of a snapshot schedules nothing. Returns
 * true while there are many. */
static bool ranges_retire(struct housekeeping *own)
{
    uint64_t sequence = 0;
    struct read_state *read_state = read_state_slot_acquire(&own->versions->read_state, &sequence);
    const bool are_many = read_state_range_count(read_state) >= RANGE_TOMBSTONES_MANY;

    /* A commit may replace and free the memtable's list at any time, but not under this lock. */
    mutex_lock(&own->versions->read_state.change);
    const bool flush_pays =
        range_list_count(memtable_ranges(read_state->active)) >= FLUSH_RANGES_MIN;
    mutex_unlock(&own->versions->read_state.change);

    const bool compaction_pays =
        range_list_is_long(read_state->version->ranges) &&
        version_may_retire_ranges(read_state->version,
                                  snapshots_horizon(&own->versions->snapshots));
    const uint64_t segment_id = memtable_segment_id(read_state->active);
    read_state_unref(read_state);

    /* On a full disk the sweeps do this work. */
    if (!are_many || core_state(own->core) != VARVE_STATE_OK)
        return are_many;
    if (flush_pays && core_disk_has_space(own->core))
        wal_flush_early(own->wal, segment_id);
    if (compaction_pays && !background_is_compacting(own->background))
        background_schedule_compaction(own->background);
    return true;
}

/* Requests a compaction of the keys from `first` to `last` inclusive, where iterators skip garbage.
 * If the active memtable has deletions, it is flushed first. */
static void range_compact(struct housekeeping *own, struct varve_slice first, struct buf *last)
{
    uint64_t sequence = 0, segment_id = 0;
    struct read_state *read_state = read_state_slot_acquire(&own->versions->read_state, &sequence);
    if (memtable_deletes(read_state->active) > 0)
        segment_id = memtable_segment_id(read_state->active);
    read_state_unref(read_state);
    if (segment_id != 0)
        wal_flush_early(own->wal, segment_id);

    /* The end bound is exclusive, so use the first key after `last`. */
    enum varve_status status = buf_append_byte(last, 0);
    if (status == VARVE_OK)
        status = manual_compact_for_reads(own->manual, first, buf_slice(last), segment_id);
    if (status != VARVE_OK)
        log_write(&own->core->log, VARVE_LOG_DEBUG, "compaction for reads postponed: %s",
                  status_reason(status));
}

/* Credits the latest client writes to the read-triggered compactions. Returns true if the credit
 * is worth another attempt. */
static bool read_compactions_credit(struct housekeeping *own)
{
    struct figures *figures = &own->core->figures;
    const uint64_t client_bytes = atomic_load(&own->core->counters.user_write_bytes);
    const uint64_t spent = atomic_load(&own->core->counters.compacted_for_reads_bytes);
    const uint64_t payment = REWRITE_BYTES_PER_BYTE * (client_bytes - own->for_reads.client_bytes);
    own->for_reads.client_bytes = client_bytes;

    /* The credit never exceeds one rewrite of the store, with a few steps for what is still in the
     * WAL. Otherwise a large load would let reads rewrite the store again and again for months. */
    const uint64_t credit_max =
        atomic_load(&figures->tables_bytes) + 4 * atomic_load(&figures->active_bytes);
    const uint64_t limit =
        min_u64(atomic_load(&figures->for_reads_limit_bytes) + payment, spent + credit_max);
    atomic_store(&figures->for_reads_limit_bytes, limit);

    /* After a refusal, save up for twice as much, because smaller steps come before that one. */
    const uint64_t needed = min_u64(2 * atomic_load(&figures->for_reads_refused_bytes), credit_max);
    return limit >= spent + needed;
}

/* Requests compactions, one at a time, of ranges in which iterators skip much garbage. The next one
 * starts when reads have spent as long skipping garbage as the previous compaction took, so its
 * cost stays in line with its benefit. Returns true if one is running or pending. */
static bool compact_for_reads(struct housekeeping *own)
{
    struct core *core = own->core;
    struct buf first = {0}, last = {0};
    uint64_t now_us = env_mono_us(core->env);
    const bool has_credit = read_compactions_credit(own);
    if (own->for_reads.began_us != 0) {
        if (background_has_manual(own->background))
            return true;
        uint64_t took_us = now_us - own->for_reads.began_us; /* includes time in the queue */
        atomic_store(&own->iterators->garbage_tolerated,
                     (took_us < TOOK_US_MAX ? took_us : TOOK_US_MAX) * ENTRIES_PER_US);
        own->for_reads.began_us = 0;
    }
    if (atomic_load(&own->iterators->garbage) <= atomic_load(&own->iterators->garbage_tolerated) ||
        core_state(core) == VARVE_STATE_READ_ONLY || !has_credit)
        return false;
    if (core_state(core) != VARVE_STATE_OK || !core_disk_has_space(core))
        return true;
    if (iterators_take_garbage(own->iterators, &first, &last)) {
        own->for_reads.began_us = now_us;
        atomic_store(&core->figures.for_reads_refused_bytes, 0);
        range_compact(own, buf_slice(&first), &last);
    }
    buf_deinit(&first);
    buf_deinit(&last);
    return true;
}

/* When the store is idle, returns unused memtable memory to the system, except for one memtable's
 * worth. Returns true if the trim is postponed. */
static bool memtables_trim(struct housekeeping *own)
{
    if (memtable_pool_is_trimmed(own->memtables))
        return false;
    if (!core_is_idle(own->core))
        return true;
    memtable_pool_trim_to(own->memtables, own->core->options.memtable_bytes);
    return false;
}

/* Frees the disk space that the log keeps for later writes. Returns true if the trim is
 * postponed. */
static bool log_trim(struct housekeeping *own)
{
    if (!wal_can_trim(own->wal))
        return false;
    if (!core_is_quiet(own->core))
        return true;
    wal_trim(own->wal);
    return false;
}

/* Has a full disk swept, and ends CORE_NO_SPACE_LOG when there is space again, so that an idle
 * store recovers by itself. True if the store is still short of space. */
static bool space_check(struct housekeeping *own)
{
    uint64_t free_bytes = 0, total_bytes = 0;
    if (core_state(own->core) != VARVE_STATE_NO_SPACE)
        return false;
    background_schedule_sweep(own->background);
    if (!reserve_restore(own->reserve))
        return true;
    enum varve_status status = env_space(own->core->env, own->core->dir, &free_bytes, &total_bytes);
    uint64_t enough = total_bytes / SPACE_BACK_FRACTION;
    if (enough > SPACE_BACK_BYTES)
        enough = SPACE_BACK_BYTES;
    if (status == VARVE_OK && free_bytes > 0 && free_bytes >= enough &&
        write_room_log_grows(own->room))
        core_space_back(own->core, CORE_NO_SPACE_LOG);
    return core_state(own->core) == VARVE_STATE_NO_SPACE;
}

bool housekeeping_run(struct housekeeping *own)
{
    dir_watch_check(&own->dir_watch);
    trickle_measure(own);
    idle_compactions_request(own);
    long_wal_flush(own);
    garbage_check_after_pause(own->garbage);
    if ((atomic_load(&own->core->clock.unsaved) || feed_is_due(own->feed)) &&
        core_state(own->core) == VARVE_STATE_OK)
        background_schedule_log(own->background);

    /* Each of these says whether it wants to be called again soon. */
    bool later = ranges_retire(own);
    later = compact_for_reads(own) || later;
    later = memtables_trim(own) || later;
    later = log_trim(own) || later;
    later = stall_check_end(own->stall) || later;
    later = space_check(own) || later;
    return background_retry_due(own->background) || later;
}
