/*
 * Store time is the uptime plus an offset. While a store is open, the wall clock only determines
 * the clock offset. Each reading compares the two clocks without a lock, and takes the lock only if
 * they disagree.
 */
#include "engine/core/store_clock.h"

#include <assert.h>
#include <inttypes.h>
#include <stdlib.h>

#include "base/minmax.h"

/* A wall clock that was behind store time counts as corrected while the store was closed if it has
 * advanced by more than CORRECTION_MS_MIN, and is now at most CORRECTION_ERROR_MS behind. */
#define CORRECTION_MS_MIN ((int64_t)24 * 3600 * 1000)
#define CORRECTION_ERROR_MS ((int64_t)600 * 1000)
/* The wall clock is read in whole milliseconds, so store time can start this far behind it. */
#define ROUNDING_MS 1
/* Limits the attempts to read both clocks within the same millisecond. */
#define READ_ATTEMPTS_MAX 8
/* Smaller differences between the clocks are ignored. */
#define STEP_MS_MIN 100
/* Smaller jumps of the wall clock are neither logged nor counted. */
#define STEP_REPORTED_MS_MIN 1000
/* The year 2020. A clock before that has not been set since the machine started, as on a board
 * without a battery. */
#define CLOCK_SET_MS ((int64_t)1577836800000)
/* A replica's clock offset may be off by this much: entries bring the time with a delay. */
#define REPLICA_SKEW_MS 500

/* A given expiry is a store time from EXPIRY_MARK on, and a duration from DURATION_MARK on. Each
 * range is EXPIRY_MARKED_MAX long, and all other values are Unix times. */
#define EXPIRY_MARKED_MAX ((uint64_t)1 << 61)
#define EXPIRY_MARK ((uint64_t)1 << 63)
#define DURATION_MARK (EXPIRY_MARK + EXPIRY_MARKED_MAX)

static int64_t clamp_ms(uint64_t time_ms)
{
    return (int64_t)min_u64(time_ms, STORE_CLOCK_MS_MAX);
}

static int64_t read_uptime_us(const struct store_clock *clock)
{
    return (int64_t)env_uptime_us(clock->env);
}

static int64_t read_store_us(const struct store_clock *clock)
{
    return read_uptime_us(clock) +
           atomic_load_explicit(&clock->uptime_offset_us, memory_order_relaxed);
}

static int64_t read_wall_ms(const struct store_clock *clock)
{
    if (clock->is_detached)
        return read_store_us(clock) / 1000 - store_clock_offset_ms(clock);
    return clamp_ms(env_wall_ms(clock->env));
}

struct clock_readings {
    int64_t wall_ms, uptime_us;
};

/* Reads both clocks at the same moment. A preemption between the two readings would otherwise
 * separate store time from the wall clock for as long as the store is open. */
static struct clock_readings read_both_clocks(const struct store_clock *clock)
{
    struct clock_readings readings = {0};
    for (unsigned attempt = 0; attempt < READ_ATTEMPTS_MAX; attempt++) {
        readings.wall_ms = read_wall_ms(clock);
        readings.uptime_us = read_uptime_us(clock);
        if (read_wall_ms(clock) == readings.wall_ms)
            break;
    }
    return readings;
}

void store_clock_init(struct store_clock *clock, struct env *env, const struct log *log)
{
    *clock = (struct store_clock){.env = env, .log = log};
    mutex_init(&clock->lock);
    const struct clock_readings now = read_both_clocks(clock);
    atomic_store(&clock->uptime_offset_us, now.wall_ms * 1000 - now.uptime_us);
}

void store_clock_detach(struct store_clock *clock)
{
    clock->is_detached = true;
    atomic_store(&clock->uptime_offset_us, -read_uptime_us(clock));
}

void store_clock_deinit(struct store_clock *clock)
{
    mutex_deinit(&clock->lock);
}

static void time_advance_locked(struct store_clock *clock, int64_t by_us) REQUIRES(clock->lock)
{
    assert(mutex_is_held(&clock->lock));
    atomic_fetch_add_explicit(&clock->uptime_offset_us, by_us, memory_order_relaxed);
}

static void set_offset_locked(struct store_clock *clock, int64_t clock_offset_ms)
    REQUIRES(clock->lock)
{
    assert(mutex_is_held(&clock->lock));
    if (llabs(clock_offset_ms) < STEP_MS_MIN)
        clock_offset_ms = 0;
    atomic_store_explicit(&clock->clock_offset_ms, clock_offset_ms, memory_order_relaxed);
}

/* Compares store time with the wall clock, and updates the clock offset if the wall clock was set.
 * Returns the size of that step, which is negative for a step back, or 0 if there was none. */
static int64_t step_measure_locked(struct store_clock *clock) REQUIRES(clock->lock)
{
    const int64_t latest_ms = atomic_load_explicit(&clock->latest_ms, memory_order_relaxed);
    const int64_t clock_offset_ms = store_clock_offset_ms(clock);

    /* The thread may be preempted between two readings, so the wall clock is read twice. */
    const int64_t before_ms = read_wall_ms(clock);
    int64_t now_us = read_store_us(clock);
    const int64_t after_ms = read_wall_ms(clock);

    /* The uptime has gone back, as when a virtual machine is migrated. Store time must not. */
    if (now_us / 1000 + ROUNDING_MS < latest_ms) {
        time_advance_locked(clock, latest_ms * 1000 - now_us);
        now_us = latest_ms * 1000;
    }

    /* The two readings give bounds for the true clock offset. If the recorded one is clearly
     * outside them, the wall clock was set, so record the new one. */
    const int64_t min_ms = now_us / 1000 - after_ms, max_ms = now_us / 1000 - before_ms;
    if (clock_offset_ms >= min_ms - STEP_MS_MIN && clock_offset_ms <= max_ms + STEP_MS_MIN)
        return 0;
    set_offset_locked(clock, min_ms);

    /* Until the manifest has the new offset, a restart would take the step for downtime. */
    atomic_store_explicit(&clock->unsaved, true, memory_order_relaxed);
    return clock_offset_ms - min_ms;
}

/* Logs and counts a step of the wall clock, unless it is too small for that. */
static void step_report(struct store_clock *clock, int64_t step_ms)
{
    if (llabs(step_ms) < STEP_REPORTED_MS_MIN)
        return;
    atomic_fetch_add_explicit(&clock->steps, 1, memory_order_relaxed);
    log_write(clock->log, VARVE_LOG_WARNING,
              "the wall clock was set %s by %lld.%03lld s: keys keep their remaining time to live",
              step_ms < 0 ? "back" : "ahead", llabs(step_ms) / 1000, llabs(step_ms) % 1000);
}

/* Raises `latest_ms` to at least `now_ms` and returns it, so that store time never goes back. */
static uint64_t latest_time_raise(struct store_clock *clock, int64_t now_ms)
{
    int64_t latest_ms = atomic_load_explicit(&clock->latest_ms, memory_order_relaxed);
    while (latest_ms < now_ms &&
           !atomic_compare_exchange_weak_explicit(&clock->latest_ms, &latest_ms, now_ms,
                                                  memory_order_relaxed, memory_order_relaxed))
        ;
    return (uint64_t)(latest_ms > now_ms ? latest_ms : now_ms);
}

uint64_t store_clock_ms(struct store_clock *clock, bool *ret_stepped)
{
    const int64_t latest_ms = atomic_load_explicit(&clock->latest_ms, memory_order_relaxed);
    int64_t now_ms = read_store_us(clock) / 1000;
    const int64_t wall_lead_ms = read_wall_ms(clock) + store_clock_offset_ms(clock) - now_ms;

    *ret_stepped = false;
    if (llabs(wall_lead_ms) > STEP_MS_MIN || now_ms < latest_ms - STEP_MS_MIN) {
        mutex_lock(&clock->lock);
        const int64_t step_ms = step_measure_locked(clock);
        now_ms = read_store_us(clock) / 1000;
        mutex_unlock(&clock->lock);
        step_report(clock, step_ms);
        *ret_stepped = step_ms != 0;
    } else if (wall_lead_ms > 0) {
        /* Otherwise a commit could get a time from before its request was sent. */
        now_ms += ROUNDING_MS;
    }
    return latest_time_raise(clock, now_ms);
}

void store_clock_raise(struct store_clock *clock, uint64_t time_ms)
{
    mutex_lock(&clock->lock);
    int64_t behind_us = clamp_ms(time_ms) * 1000 - read_store_us(clock);
    /* If the clock is clearly behind a time that was saved earlier, it does not show how long the
     * store was closed. store_clock_pass_lease then adds a margin after a crash. */
    clock->downtime_is_unknown = clock->downtime_is_unknown || behind_us > STEP_MS_MIN * 1000;
    if (behind_us > 0) {
        time_advance_locked(clock, behind_us);
        if (!clock->is_detached)
            set_offset_locked(clock, read_store_us(clock) / 1000 - read_wall_ms(clock));
    }
    mutex_unlock(&clock->lock);
}

void store_clock_adopt(struct store_clock *clock, struct clock_reading reading)
{
    assert(clock->is_detached);
    store_clock_raise(clock, reading.store_ms);
    mutex_lock(&clock->lock);
    set_offset_locked(clock, clamp_ms(reading.store_ms) - clamp_ms(reading.wall_ms));
    mutex_unlock(&clock->lock);
}

/* Returns the store time at the wall clock reading `now_ms`, if it was `store_ms` at `then_ms`. */
static int64_t time_resumed(int64_t store_ms, int64_t then_ms, int64_t now_ms)
{
    const bool is_first_setting = then_ms < CLOCK_SET_MS && now_ms >= CLOCK_SET_MS;
    if (now_ms < then_ms || (is_first_setting && store_ms < CLOCK_SET_MS))
        return store_ms;

    /* A correction brings the wall clock back to store time, so only the excess is downtime. If the
     * wall clock stays far behind, the offset is permanent, and the whole difference counts. */
    const bool is_correction = store_ms > then_ms && now_ms - then_ms > CORRECTION_MS_MIN &&
                               now_ms > store_ms - CORRECTION_ERROR_MS;
    if (is_first_setting || is_correction)
        return now_ms > store_ms ? now_ms : store_ms;
    return store_ms + (now_ms - then_ms);
}

void store_clock_resume(struct store_clock *clock, uint64_t time_ms, uint64_t wall_ms)
{
    mutex_lock(&clock->lock);
    const struct clock_readings now = read_both_clocks(clock);
    const int64_t then_ms = clamp_ms(wall_ms), now_ms = clock->is_detached ? then_ms : now.wall_ms;
    const int64_t store_ms = time_resumed(clamp_ms(time_ms), then_ms, now_ms);

    /* If the wall clock seems to have been set while the store was closed, it does not show how
     * much time has passed. store_clock_pass_lease then adds a margin after a crash. */
    clock->downtime_is_unknown =
        llabs((now_ms - then_ms) - (store_ms - clamp_ms(time_ms))) > STEP_MS_MIN;

    atomic_store(&clock->uptime_offset_us, store_ms * 1000 - now.uptime_us);
    set_offset_locked(clock, store_ms - now_ms);
    const int64_t clock_offset_ms = atomic_load(&clock->clock_offset_ms);
    mutex_unlock(&clock->lock);

    if (llabs(clock_offset_ms) >= STEP_REPORTED_MS_MIN)
        log_write(clock->log, VARVE_LOG_WARNING,
                  "store time is %lld s %s the wall clock: keys keep their remaining time to live",
                  llabs(clock_offset_ms) / 1000, clock_offset_ms > 0 ? "ahead of" : "behind");
}

void store_clock_pass_lease(struct store_clock *clock)
{
    if (clock->downtime_is_unknown)
        store_clock_raise(clock, (uint64_t)read_store_us(clock) / 1000 + STORE_CLOCK_LEASE_MS);
    clock->downtime_is_unknown = false;
}

int64_t store_clock_offset_ms(const struct store_clock *clock)
{
    return atomic_load_explicit(&clock->clock_offset_ms, memory_order_relaxed);
}

/* The lowest bit of `read_time`. Time and flag share a word, so that a hold cannot begin at a time
 * which a reader has passed already. */
#define READ_TIME_IS_HELD 1u

/* Advances the read time to `now_ms` unless it is held, and returns it. `hold` is
 * READ_TIME_IS_HELD to hold it from then on, or 0. */
static uint64_t read_time_advance(struct store_clock *clock, uint64_t now_ms, uint64_t hold)
{
    uint64_t word = atomic_load(&clock->read_time);
    for (;;) {
        const uint64_t time_ms = word / 2;
        if ((word & READ_TIME_IS_HELD) != 0 && now_ms < time_ms + STORE_CLOCK_HOLD_MS)
            return time_ms;

        /* Readers change the word only once in a millisecond, so they seldom contend for it. */
        const uint64_t next = max_u64(time_ms, now_ms) * 2 + hold;
        if (next == word || atomic_compare_exchange_weak(&clock->read_time, &word, next))
            return next / 2;
    }
}

uint64_t store_clock_read_time(struct store_clock *clock, uint64_t now_ms)
{
    return read_time_advance(clock, now_ms, 0);
}

uint64_t store_clock_latest_read_time(const struct store_clock *clock)
{
    return atomic_load(&clock->read_time) / 2;
}

uint64_t store_clock_hold(struct store_clock *clock, uint64_t now_ms)
{
    return read_time_advance(clock, now_ms, READ_TIME_IS_HELD);
}

void store_clock_release(struct store_clock *clock)
{
    atomic_fetch_and(&clock->read_time, ~(uint64_t)READ_TIME_IS_HELD);
}

void replica_clock_start(struct store_clock *clock, uint64_t time_ms, int64_t clock_offset_ms)
{
    const bool is_sane =
        clock_offset_ms > -STORE_CLOCK_MS_MAX && clock_offset_ms < STORE_CLOCK_MS_MAX;
    replica_clock_set(clock, time_ms);
    atomic_store(&clock->clock_offset_ms, is_sane ? clock_offset_ms : 0);
}

void replica_clock_set(struct store_clock *clock, uint64_t time_ms)
{
    mutex_lock(&clock->lock);
    atomic_store(&clock->uptime_offset_us, clamp_ms(time_ms) * 1000 - read_uptime_us(clock));
    atomic_store(&clock->latest_ms, clamp_ms(time_ms));
    mutex_unlock(&clock->lock);
}

uint64_t replica_clock_ms(struct store_clock *clock)
{
    /* Without the lock, this could raise `latest_ms` again just after replica_clock_set. */
    mutex_lock(&clock->lock);
    const uint64_t now_ms = latest_time_raise(clock, read_store_us(clock) / 1000);
    mutex_unlock(&clock->lock);
    return now_ms;
}

/* True if the clock is about `clock_offset_ms` ahead of the wall clock, however long reading them
 * takes. */
static bool offset_matches_clocks(const struct store_clock *clock, int64_t clock_offset_ms)
{
    const int64_t before_ms = read_wall_ms(clock), now_ms = read_store_us(clock) / 1000;
    return clock_offset_ms <= now_ms - before_ms + REPLICA_SKEW_MS &&
           clock_offset_ms >= now_ms - read_wall_ms(clock) - REPLICA_SKEW_MS;
}

void replica_clock_follow(struct store_clock *clock, uint64_t time_ms, int64_t clock_offset_ms)
{
    mutex_lock(&clock->lock);
    const int64_t behind_us = clamp_ms(time_ms) * 1000 - read_store_us(clock);
    if (behind_us > 0)
        time_advance_locked(clock, behind_us);

    /* Prefer the offset that is nearer to 0, so that replicas whose wall clocks agree end up with
     * the same one. */
    const int64_t own_ms = store_clock_offset_ms(clock);
    if (clock_offset_ms != own_ms && offset_matches_clocks(clock, clock_offset_ms) &&
        (llabs(clock_offset_ms) < llabs(own_ms) || !offset_matches_clocks(clock, own_ms)))
        atomic_store(&clock->clock_offset_ms, clock_offset_ms);
    mutex_unlock(&clock->lock);
}

uint64_t replica_clock_estimate_ms(struct store_clock *clock, uint64_t time_ms)
{
    const int64_t store_ms = clamp_ms(time_ms), then_ms = store_ms - store_clock_offset_ms(clock);
    return (uint64_t)clamp_ms((uint64_t)time_resumed(store_ms, then_ms, read_wall_ms(clock)));
}

int64_t replica_clock_measure(struct store_clock *clock)
{
    mutex_lock(&clock->lock);
    if (!offset_matches_clocks(clock, store_clock_offset_ms(clock))) {
        int64_t measured_ms = 0;
        if (!offset_matches_clocks(clock, 0))
            measured_ms = read_store_us(clock) / 1000 - read_wall_ms(clock);
        atomic_store(&clock->clock_offset_ms, measured_ms);
        atomic_fetch_add_explicit(&clock->steps, 1, memory_order_relaxed);
    }
    mutex_unlock(&clock->lock);
    return store_clock_offset_ms(clock);
}

uint64_t expiry_mark(uint64_t store_ms)
{
    return EXPIRY_MARK | min_u64(store_ms, EXPIRY_MARKED_MAX - 1);
}

uint64_t expiry_mark_duration(uint64_t duration_ms)
{
    return DURATION_MARK + min_u64(duration_ms, EXPIRY_MARKED_MAX - 1);
}

bool expiry_is_duration(uint64_t given_ms)
{
    return given_ms >= DURATION_MARK && given_ms - DURATION_MARK < EXPIRY_MARKED_MAX;
}

uint64_t expiry_end_of_duration(uint64_t given_ms, uint64_t begin_ms)
{
    assert(expiry_is_duration(given_ms));
    return max_u64(begin_ms + (given_ms - DURATION_MARK), 1);
}

/* Saturating addition. The lower limit is 1, because a time of 0 means that there is none. */
static uint64_t time_add(uint64_t time_ms, int64_t by_ms)
{
    if (by_ms < 0)
        return max_u64(left_of(time_ms, (uint64_t)-by_ms), 1);
    return time_ms + min_u64((uint64_t)by_ms, UINT64_MAX - time_ms);
}

uint64_t expiry_to_store(uint64_t given_ms, int64_t clock_offset_ms)
{
    if (given_ms == 0 || expiry_is_duration(given_ms))
        return given_ms;
    if (given_ms >= EXPIRY_MARK && given_ms - EXPIRY_MARK < EXPIRY_MARKED_MAX)
        return max_u64(given_ms - EXPIRY_MARK, 1);
    return time_add(given_ms, clock_offset_ms);
}

uint64_t clock_reading_expiry(struct clock_reading reading, uint64_t unix_ms)
{
    if (reading.store_ms == 0)
        return unix_ms;
    return expiry_mark(expiry_to_store(unix_ms, clock_reading_offset_ms(reading)));
}

uint64_t expiry_to_unix(uint64_t store_ms, int64_t clock_offset_ms)
{
    return store_ms != 0 ? time_add(store_ms, -clock_offset_ms) : 0;
}

uint64_t wall_time_at(uint64_t store_ms, int64_t clock_offset_ms)
{
    /* The offset may come from a replicated entry, so any number is possible. */
    if (clock_offset_ms <= -STORE_CLOCK_MS_MAX)
        return VARVE_MODIFIED_AT_MS_MAX;
    return min_u64(max_u64(time_add(store_ms, -clock_offset_ms), 1), VARVE_MODIFIED_AT_MS_MAX);
}
