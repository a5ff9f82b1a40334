/*
 * engine/core/store_clock.h: store time, which determines when keys expire. It runs at the speed of
 * real time and never goes back, whatever happens to the wall clock. This file also has the clock
 * of a replica, and converts expiries. See "Store time" in README.md. Thread safe.
 */
#ifndef ENGINE_CORE_STORE_CLOCK_H
#define ENGINE_CORE_STORE_CLOCK_H

#include <stdatomic.h>

#include "engine/core/clock_reading.h"
#include "format/entry.h"
#include "os/env.h"
#include "os/log.h"
#include "os/mutex.h"

/* Reads may rely on a store time that is this far beyond the saved one (core_expiry_seen). */
#define STORE_CLOCK_LEASE_MS 1000u
/* A commit holds the read time back for at most this long. Otherwise a disk that hangs would keep
 * all keys alive. */
#define STORE_CLOCK_HOLD_MS 1000u
/* Sums of times below this do not overflow, not even in microseconds. */
#define STORE_CLOCK_MS_MAX ((int64_t)1 << 52)

struct store_clock {
    struct env *env;
    const struct log *log;
    _Atomic int64_t uptime_offset_us; /* store time minus uptime; only a replica's may decrease */
    _Atomic int64_t latest_ms;        /* the latest time that was returned */
    _Atomic int64_t clock_offset_ms;  /* store time minus the wall clock, 0 while they agree */
    _Atomic uint64_t read_time;       /* the latest read time times two, plus one if it is held */
    _Atomic uint64_t steps;           /* jumps of the wall clock since the store was opened */
    atomic_bool unsaved;              /* the manifest should get the time soon */
    bool downtime_is_unknown; /* the wall clock did not show how long the store was closed */
    bool is_detached;         /* true after store_clock_detach */
    struct mutex lock;        /* held while a jump is handled */
};
void store_clock_init(struct store_clock *clock, struct env *env, const struct log *log);
void store_clock_deinit(struct store_clock *clock);

/* Makes the clock ignore the wall clock, and starts it at 0. Call it before any other use. Downtime
 * then doesn't count, and only store_clock_resume and store_clock_adopt change the offset. */
void store_clock_detach(struct store_clock *clock);
/* Raises a detached clock to the time of `reading`, and gives it the offset of `reading`. */
void store_clock_adopt(struct store_clock *clock, struct clock_reading reading);

/* Returns the current store time, which decides expiry and never goes back. Sets *ret_stepped if
 * the wall clock has jumped; `unsaved` is then true. */
uint64_t store_clock_ms(struct store_clock *clock, bool *ret_stepped);

/* Restarts store time when a store is opened. `time_ms` is the store time that was saved last, and
 * `wall_ms` the wall clock at that moment. Adds the time that has passed since, as far as the wall
 * clock can be trusted. */
void store_clock_resume(struct store_clock *clock, uint64_t time_ms, uint64_t wall_ms);
/* Makes sure that store time is never below `time_ms` again. */
void store_clock_raise(struct store_clock *clock, uint64_t time_ms);

/* Advances store time by STORE_CLOCK_LEASE_MS after a crash, because reads may have seen a time
 * that far beyond the saved one. It does so only once, and only if the two calls above have found
 * that the wall clock does not show how much time has passed. */
void store_clock_pass_lease(struct store_clock *clock);

/* Store time minus the wall clock; 0 while they agree. */
int64_t store_clock_offset_ms(const struct store_clock *clock);

/*
 * The read time: the store time at which readers judge expiry. It never goes back. It stands still
 * while a commit is under way that has found a key alive, so that no reader sees that key expire
 * before the commit renews it. See "Read time" in README.md. `now_ms` is from store_clock_ms.
 */

uint64_t store_clock_read_time(struct store_clock *clock, uint64_t now_ms);
/* Returns the latest read time that any thread has got. */
uint64_t store_clock_latest_read_time(const struct store_clock *clock);
/* Stops the read time until store_clock_release, but for at most STORE_CLOCK_HOLD_MS, and returns
 * it. If it stands still already, that hold continues. Only for the commit leader. */
uint64_t store_clock_hold(struct store_clock *clock, uint64_t now_ms);
void store_clock_release(struct store_clock *clock);

/*
 * A replica's clock runs by uptime alone, and only these functions and store_clock_offset_ms are
 * used on it. See "Time" in engine/replica/README.md.
 */

/* Sets the clock and the clock offset to stored values. */
void replica_clock_start(struct store_clock *clock, uint64_t time_ms, int64_t clock_offset_ms);
/* Sets the clock, also back. */
void replica_clock_set(struct store_clock *clock, uint64_t time_ms);
uint64_t replica_clock_ms(struct store_clock *clock);
/* Raises the clock to the time of an entry of the replicated log. Also adopts the entry's clock
 * offset if it matches this machine's wall clock, and the current one is larger or no longer
 * matches. */
void replica_clock_follow(struct store_clock *clock, uint64_t time_ms, int64_t clock_offset_ms);
/* Returns `time_ms` plus what the wall clock says has passed since then. Changes nothing. */
uint64_t replica_clock_estimate_ms(struct store_clock *clock, uint64_t time_ms);
/* Returns the clock offset, after correcting it if it no longer matches the wall clock. */
int64_t replica_clock_measure(struct store_clock *clock);

/*
 * Expiries, in milliseconds. A caller gives one in Unix time or, if flagged by expiry_mark, in
 * store time. For a replica it may also be a duration, which counts from the log time of its entry.
 * Stored entries always contain store time, without a flag. 0 means never, and is not converted.
 */

uint64_t expiry_mark(uint64_t store_ms);
uint64_t expiry_mark_duration(uint64_t duration_ms);
bool expiry_is_duration(uint64_t given_ms);
/* The store time at which a duration ends, if it begins at `begin_ms`. */
uint64_t expiry_end_of_duration(uint64_t given_ms, uint64_t begin_ms);
/* Converts a given expiry to store time. Leaves a duration as it is. */
uint64_t expiry_to_store(uint64_t given_ms, int64_t clock_offset_ms);
uint64_t expiry_to_unix(uint64_t store_ms, int64_t clock_offset_ms);

/* Returns stored attributes as the public functions show them. */
static inline struct varve_attributes attributes_to_unix(struct varve_attributes stored,
                                                         int64_t clock_offset_ms)
{
    if (stored.expires_at_ms != 0)
        stored.expires_at_ms = expiry_to_unix(stored.expires_at_ms, clock_offset_ms);
    return stored;
}

/* The wall-clock time at this store time, limited to what a time of change can be. */
uint64_t wall_time_at(uint64_t store_ms, int64_t clock_offset_ms);

#endif
