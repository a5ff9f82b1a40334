/*
 * Idle compactions run while the store is quiet: it has had no commit for a while, or its write
 * rate is very low (a trickle). A trickle counts as quiet because it may never end. See "Garbage"
 * in README.md. Whatever may take long is left to a background job.
 */
#include "engine/jobs/housekeeping.h"

#include "engine/changes/feed.h"
#include "engine/compaction/manual.h"
#include "engine/core/background.h"
#include "engine/core/core.h"
#include "engine/manifest/version_set.h"
#include "engine/memtable/memtable.h"
#include "engine/plan/planners.h"
#include "engine/read/iterate.h"
#include "engine/wal/reserve.h"
#include "engine/wal/wal.h"
#include "engine/write/room.h"
#include "engine/write/stall.h"

/* A write rate up to this value, averaged over TRICKLE_WINDOW_US, is a trickle. */
#define TRICKLE_BYTES_PER_S ((uint64_t)16384)
#define TRICKLE_WINDOW_US CORE_IDLE_US

/* The interval between searches for idle compactions during a trickle. */
#define TRICKLE_COMPACTION_US ((uint64_t)10000000)

/* An iterator skips about this many entries per microsecond. */
#define ENTRIES_PER_US 10u
/* The cap on the measured duration of a read-triggered compaction. */
#define TOOK_US_MAX ((uint64_t)10000000)
/* Each byte that clients write pays for this many bytes of read-triggered compactions. */
#define REWRITE_BYTES_PER_BYTE 20u

/* If the memtable has deletions or the log is long, the memtable is flushed after the store has
 * been quiet for this long. */
#define MEMTABLE_FLUSH_US ((uint64_t)15000000)

/* While the store has many range tombstones, a memtable with this many is flushed. */
#define FLUSH_RANGES_MIN (RANGE_TOMBSTONES_MAX / 16)

/* The pause between garbage samples: this time plus a multiple of the last sample's duration. */
#define SAMPLE_PAUSE_US ((uint64_t)25000000)
#define SAMPLE_PAUSE_FACTOR 50u
/* Exponential backoff: each consecutive sample that finds garbage lengthens the pause.
 * This is the maximum exponent. */
#define SAMPLE_FINDS_MAX 8u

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
        own->busy_us = now_us;
        own->sample_finds = 0;
    }
    own->measured_us = now_us;
    own->measured_bytes = bytes;
}

/* Requests idle compactions: once when the store becomes idle, and regularly during a trickle.
 * Returns true if the request is postponed. */
static bool idle_compactions_request(struct housekeeping *own)
{
    if (!atomic_load(&own->core->figures.idle_compaction_pays))
        return false;
    uint64_t now_us = env_mono_us(own->core->env);
    uint64_t commit_us = atomic_load(&own->core->figures.last_commit_us);
    uint64_t flushes = atomic_load(&own->core->counters.flushes);
    if (atomic_exchange(&own->core->figures.garbage_changed, false))
        own->idle.requested = false;
    if (own->idle.requested && own->idle.commit_us == commit_us && own->idle.flushes == flushes)
        return false;
    if (!core_is_idle(own->core) &&
        !(core_is_quiet(own->core) && now_us >= own->idle.us + TRICKLE_COMPACTION_US))
        return true;
    own->idle.requested = true;
    own->idle.commit_us = commit_us;
    own->idle.flushes = flushes;
    own->idle.us = now_us;
    background_request_idle_compactions(own->background);
    return false;
}

/* Returns the active memtable's segment id if a flush is worthwhile, otherwise 0. It is worthwhile
 * if the log is long, or if the memtable has deletions. With `for_puts`, any entry is enough. */
static uint64_t segment_to_flush(struct housekeeping *own, bool for_puts)
{
    uint64_t sequence = 0;
    struct read_state *read_state = read_state_slot_acquire(&own->versions->read_state, &sequence);
    bool pays = memtable_deletes(read_state->active) > 0 ||
                (for_puts && memtable_entry_count(read_state->active) > 0) ||
                wal_is_long(own->wal, env_mono_us(own->core->env));
    uint64_t segment_id = pays ? memtable_segment_id(read_state->active) : 0;
    read_state_unref(read_state);
    return segment_id;
}

/* Starts a flush of the active memtable, if its WAL segment is still `segment_id` and no other
 * memtable is waiting to be flushed. */
static void memtable_flush(struct housekeeping *own, uint64_t segment_id)
{
    enum varve_status status = VARVE_OK;
    struct wal_set *wal = own->wal;
    mutex_lock(&wal->lock);
    if (wal->writer.segment_id == segment_id &&
        atomic_load(&own->core->figures.waiting_memtables) == 0)
        status = wal_rotate_locked(wal); /* also schedules the flush */
    mutex_unlock(&wal->lock);
    if (status != VARVE_OK)
        log_write(&own->core->log, VARVE_LOG_DEBUG, "memtable flush postponed: %s",
                  status_reason(status));
}

/* Flushes the active memtable of a quiet store if the memtable has deletions or the log is long.
 * Without this flush, the deleted entries and the log would occupy disk space until other writes
 * fill the memtable. Returns true while the flush is pending. */
static bool memtable_flush_when_quiet(struct housekeeping *own)
{
    uint64_t segment_id = segment_to_flush(own, false), now_us = env_mono_us(own->core->env);
    if (segment_id == 0 || core_state(own->core) != VARVE_STATE_OK)
        return false;
    if (own->deletes_segment != segment_id) {
        own->deletes_segment = segment_id;
        own->deletes_us = now_us;
    }
    uint64_t since_us = own->deletes_us > own->busy_us ? own->deletes_us : own->busy_us;
    if (!core_is_quiet(own->core) || now_us < since_us + MEMTABLE_FLUSH_US)
        return true;
    own->deletes_us = now_us; /* delays the retry if this attempt fails */
    if (!core_disk_has_space(own->core))
        return true; /* keep using the active segment; see "Disk space" in engine/wal/README.md */
    memtable_flush(own, segment_id);
    return true;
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
        memtable_flush(own, segment_id);
    if (compaction_pays && !background_is_compacting(own->background))
        background_schedule_compaction(own->background);
    return true;
}

/* Requests a compaction of the keys from `first` to `last` inclusive. Unless `segment_id` is 0,
 * first tries to start a flush of that segment's memtable. */
static void range_compact(struct housekeeping *own, uint64_t segment_id, struct varve_slice first,
                          struct buf *last)
{
    if (segment_id != 0)
        memtable_flush(own, segment_id);
    /* The end bound is exclusive, so use the first key after `last`. */
    enum varve_status status = buf_append_byte(last, 0);
    if (status == VARVE_OK)
        status = manual_compact_for_reads(own->manual, first, buf_slice(last), segment_id);
    if (status != VARVE_OK)
        log_write(&own->core->log, VARVE_LOG_DEBUG, "compaction for reads postponed: %s",
                  status_reason(status));
}

/* True if writes have paid for another read-triggered compaction. The budget also has the size of
 * the tables, for garbage from before the store was opened. */
static bool rewrite_is_paid_for(const struct core *core)
{
    uint64_t spent = 0;
    for (size_t l = 0; l < VARVE_LEVELS_MAX; l++)
        spent += atomic_load(&core->counters.compactions[l][COMPACTION_GARBAGE].bytes_written);

    return spent <= atomic_load(&core->figures.tables_bytes) +
                        REWRITE_BYTES_PER_BYTE * atomic_load(&core->counters.user_write_bytes);
}

/* Requests compactions, one at a time, of ranges in which iterators skip much garbage. The next one
 * starts when reads have spent as long skipping garbage as the previous compaction took, so its
 * cost stays in line with its benefit. Returns true if one is running or pending. */
static bool compact_for_reads(struct housekeeping *own)
{
    struct core *core = own->core;
    struct buf first = {0}, last = {0};
    uint64_t now_us = env_mono_us(core->env);
    if (own->for_reads_us != 0) {
        if (background_has_manual(own->background))
            return true;
        uint64_t took_us = now_us - own->for_reads_us; /* includes time in the queue */
        atomic_store(&own->iterators->garbage_tolerated,
                     (took_us < TOOK_US_MAX ? took_us : TOOK_US_MAX) * ENTRIES_PER_US);
        own->for_reads_us = 0;
    }
    if (atomic_load(&own->iterators->garbage) <= atomic_load(&own->iterators->garbage_tolerated) ||
        core_state(core) == VARVE_STATE_READ_ONLY || !rewrite_is_paid_for(core))
        return false;
    if (core_state(core) != VARVE_STATE_OK || !core_disk_has_space(core))
        return true;
    if (iterators_take_garbage(own->iterators, &first, &last)) {
        own->for_reads_us = now_us;
        range_compact(own, segment_to_flush(own, false), buf_slice(&first), &last);
    }
    buf_deinit(&first);
    buf_deinit(&last);
    return true;
}

static void sample_job_run(struct thread_job *job)
{
    struct housekeeping *own = container_of(job, struct housekeeping, sample.job);
    struct core *core = own->core;
    const uint64_t began_us = env_mono_us(core->env);
    enum varve_status status =
        garbage_sample_take(own->iterators->lookups, &own->sample.keep, &own->sample.result);
    if (status != VARVE_OK) {
        log_write(&core->log, VARVE_LOG_DEBUG, "cannot estimate the garbage in tables now: %s",
                  status_reason(status));
        garbage_sample_deinit(&own->sample.result);
        own->sample.keep.sequence = 0; /* so that the sample is repeated */
    }
    own->sample.next_us += SAMPLE_PAUSE_FACTOR * (env_mono_us(core->env) - began_us);
    atomic_store(&own->sample.is_running, false);
    core->wake(core);
}

static void sample_start(struct housekeeping *own)
{
    uint64_t sequence = 0;
    const struct snapshots_keep keep = version_set_keep(own->versions);
    struct read_state *read_state = read_state_slot_acquire(&own->versions->read_state, &sequence);
    const bool pays = garbage_sample_pays(read_state->version, &own->sample.keep, &keep);
    read_state_unref(read_state);
    if (!pays || core_state(own->core) != VARVE_STATE_OK || !core_disk_has_space(own->core))
        return;
    own->sample.keep = keep;
    own->sample.job = (struct thread_job){.run = sample_job_run, .priority = THREAD_JOB_LOW};
    atomic_store(&own->sample.is_running, true);
    thread_pool_submit(own->core->pool, &own->sample.job);
}

/* Samples the tables of a quiet store by size, and requests a compaction of the range in which the
 * sample found much garbage. The compaction planner only counts entries, so it overlooks a few
 * large garbage entries among many small live ones. */
static void sampled_garbage_compact(struct housekeeping *own)
{
    struct garbage_sample *sample = &own->sample.result;
    if (atomic_load(&own->sample.is_running))
        return;

    /* Act on the last sample. */
    if (sample->percent >= COMPACTION_IDLE_GARBAGE_PERCENT) {
        range_compact(own, segment_to_flush(own, true), buf_slice(&sample->first), &sample->last);
        own->sample.keep.sequence = 0; /* sample again, for garbage outside that range */
        if (own->sample_finds < SAMPLE_FINDS_MAX)
            own->sample_finds++;
    } else if (own->sample.keep.sequence != 0) {
        own->sample_finds = 0;
    }
    garbage_sample_deinit(sample);

    /* Take the next one after a pause, if the store has nothing else to do. */
    const uint64_t now_us = env_mono_us(own->core->env);
    const uint64_t backoff_us = SAMPLE_PAUSE_US * (((1u << own->sample_finds) - 1) / 2);
    if (now_us < own->sample.next_us + backoff_us || now_us < own->busy_us + SAMPLE_PAUSE_US ||
        !core_is_quiet(own->core) || background_is_compacting(own->background))
        return;
    own->sample.next_us = now_us + SAMPLE_PAUSE_US;
    sample_start(own);
}

void housekeeping_deinit(struct housekeeping *own)
{
    garbage_sample_deinit(&own->sample.result);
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

/* Schedules a compaction when enough entries of a table have expired. */
static void expired_collect(struct housekeeping *own)
{
    uint64_t due_ms = atomic_load(&own->core->figures.garbage_due_ms);
    uint64_t now_ms = core_durable_time_ms(own->core), sequence = 0;
    if (due_ms == 0 || now_ms < due_ms)
        return;
    if (version_set_keep(own->versions).time_ms < due_ms)
        return; /* a snapshot can still read them */
    struct read_state *read_state = read_state_slot_acquire(&own->versions->read_state, &sequence);
    uint64_t next_ms = compaction_garbage_due_ms(read_state->version, now_ms);
    read_state_unref(read_state);
    /* A new read state may have changed garbage_due_ms meanwhile. */
    if (!atomic_compare_exchange_strong(&own->core->figures.garbage_due_ms, &due_ms, next_ms))
        return;
    atomic_store(&own->core->figures.garbage_changed, true);
    background_schedule_compaction(own->background);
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
    expired_collect(own);
    sampled_garbage_compact(own);
    if ((atomic_load(&own->core->clock.unsaved) || feed_is_due(own->feed)) &&
        core_state(own->core) == VARVE_STATE_OK)
        background_schedule_log(own->background);

    /* Each of these says whether it wants to be called again soon. */
    bool later = memtable_flush_when_quiet(own);
    later = ranges_retire(own) || later;
    later = compact_for_reads(own) || later;
    later = idle_compactions_request(own) || later;
    later = memtables_trim(own) || later;
    later = log_trim(own) || later;
    later = stall_check_end(own->stall) || later;
    later = space_check(own) || later;
    return background_retry_due(own->background) || later;
}
