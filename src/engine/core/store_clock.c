/*
 * Store time is the uptime plus an offset. While the wall clock runs normally, store time is
 * derived from it, which needs only one clock reading. If the result is too far from the latest
 * time that was returned, the lock is taken, the uptime is read as well, and a possible jump is
 * handled. This slow path reads the wall clock first, so preemption between the two readings can
 * only make the wall clock seem behind. If it seemed ahead, store time would advance too far.
 */
#include "engine/core/store_clock.h"

#include <assert.h>
#include <inttypes.h>
#include <stdlib.h>

#include "base/minmax.h"

/* A larger forward jump of the wall clock counts as a clock adjustment, not as elapsed time. */
#define STEP_PASSED_MS_MAX ((int64_t)24 * 3600 * 1000)
/* Smaller differences between the clocks are ignored. */
#define STEP_MS_MIN 100
#define STEP_TOLD_MS_MIN 1000
/* The year 2020. A clock before that has not been set since the machine started. */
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
    return time_ms < (uint64_t)STORE_CLOCK_MS_MAX ? (int64_t)time_ms : STORE_CLOCK_MS_MAX;
}

static int64_t read_wall_ms(const struct store_clock *clock)
{
    return clamp_ms(env_wall_ms(clock->env));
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

void store_clock_init(struct store_clock *clock, struct env *env, const struct log *log)
{
    *clock = (struct store_clock){.env = env, .log = log};
    mutex_init(&clock->lock);
    int64_t wall_ms = read_wall_ms(clock);
    atomic_store(&clock->uptime_offset_us, wall_ms * 1000 - read_uptime_us(clock));
}

void store_clock_deinit(struct store_clock *clock)
{
    mutex_deinit(&clock->lock);
}

static void time_advance_locked(struct store_clock *clock, int64_t by_us)
{
    assert(mutex_is_held(&clock->lock));
    atomic_fetch_add_explicit(&clock->uptime_offset_us, by_us, memory_order_relaxed);
}

static void set_offset_locked(struct store_clock *clock, int64_t clock_offset_ms)
{
    assert(mutex_is_held(&clock->lock));
    if (llabs(clock_offset_ms) < STEP_MS_MIN)
        clock_offset_ms = 0;
    atomic_store_explicit(&clock->clock_offset_ms, clock_offset_ms, memory_order_relaxed);
    /* Once store time has caught up with the wall clock, drop the negative base offset. */
    if (clock_offset_ms >= 0)
        atomic_store_explicit(&clock->base_ms, 0, memory_order_relaxed);
}

/* The result of comparing both clocks; 0: no jump. */
struct clock_step {
    int64_t passed_ms; /* the wall clock jumped ahead, and store time followed */
    int64_t set_ms;    /* the wall clock was set (negative: back); store time did not follow */
};

static struct clock_step step_look_locked(struct store_clock *clock)
{
    struct clock_step step = {0};
    int64_t latest_ms = atomic_load_explicit(&clock->latest_ms, memory_order_relaxed);
    int64_t base_ms = atomic_load_explicit(&clock->base_ms, memory_order_relaxed);
    int64_t clock_offset_ms = atomic_load_explicit(&clock->clock_offset_ms, memory_order_relaxed);
    int64_t before_ms = read_wall_ms(clock);
    int64_t now_us = read_store_us(clock);
    int64_t after_ms = read_wall_ms(clock);

    if (now_us / 1000 < latest_ms) { /* the uptime went back: a virtual machine was migrated */
        time_advance_locked(clock, latest_ms * 1000 - now_us);
        now_us = latest_ms * 1000;
    }

    /* The wall clock has jumped ahead. Up to a day counts as time that has passed, as in a
     * suspended virtual machine. More does not, nor does a clock that is set for the first time. */
    int64_t ahead_us = (before_ms + base_ms) * 1000 - now_us;
    bool is_set_now = now_us / 1000 - clock_offset_ms < CLOCK_SET_MS && before_ms >= CLOCK_SET_MS;
    if (ahead_us > 0 && ahead_us <= STEP_PASSED_MS_MAX * 1000 && !is_set_now) {
        time_advance_locked(clock, ahead_us);
        now_us += ahead_us;
        step.passed_ms = ahead_us / 1000;
    } else if (ahead_us > 0) {
        atomic_store_explicit(&clock->base_ms, now_us / 1000 - before_ms, memory_order_relaxed);
    }

    /* When store time was read, the wall clock was between `before_ms` and `after_ms`. */
    int64_t min_ms = now_us / 1000 - after_ms, max_ms = now_us / 1000 - before_ms;
    if (clock_offset_ms < min_ms - STEP_MS_MIN || clock_offset_ms > max_ms + STEP_MS_MIN) {
        step.set_ms = clock_offset_ms - min_ms;
        set_offset_locked(clock, min_ms);
    }
    return step;
}

/* If the jump is large enough, logs and counts it, sets `unsaved`, and returns true. */
static bool step_tell(struct store_clock *clock, struct clock_step step)
{
    if (step.passed_ms < STEP_TOLD_MS_MIN && llabs(step.set_ms) < STEP_TOLD_MS_MIN)
        return false;
    atomic_fetch_add_explicit(&clock->steps, 1, memory_order_relaxed);
    atomic_store_explicit(&clock->unsaved, true, memory_order_relaxed);
    if (step.passed_ms >= STEP_TOLD_MS_MIN)
        log_write(clock->log, VARVE_LOG_WARNING,
                  "the wall clock jumped forward by %" PRId64 ".%03" PRId64
                  " s: keys due to expire in that interval have expired",
                  step.passed_ms / 1000, step.passed_ms % 1000);
    else
        log_write(
            clock->log, VARVE_LOG_WARNING,
            "the wall clock was set %s by %lld.%03lld s: keys keep their remaining time to live",
            step.set_ms < 0 ? "back" : "ahead", llabs(step.set_ms) / 1000,
            llabs(step.set_ms) % 1000);
    return true;
}

/* Raises `latest_ms` to at least `now_ms` and returns it, so that store time never goes back. */
static uint64_t time_give(struct store_clock *clock, int64_t now_ms)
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
    int64_t latest_ms = atomic_load_explicit(&clock->latest_ms, memory_order_relaxed);
    int64_t now_ms =
        read_wall_ms(clock) + atomic_load_explicit(&clock->clock_offset_ms, memory_order_relaxed);

    *ret_stepped = false;
    if (now_ms < latest_ms - STEP_MS_MIN || now_ms > latest_ms + STEP_TOLD_MS_MIN) {
        mutex_lock(&clock->lock);
        struct clock_step step = step_look_locked(clock);
        now_ms = read_store_us(clock) / 1000;
        mutex_unlock(&clock->lock);
        *ret_stepped = step_tell(clock, step);
    }
    return time_give(clock, now_ms);
}

void store_clock_raise(struct store_clock *clock, uint64_t time_ms)
{
    mutex_lock(&clock->lock);
    int64_t behind_us = clamp_ms(time_ms) * 1000 - read_store_us(clock);
    clock->was_behind = clock->was_behind || behind_us > STEP_MS_MIN * 1000;
    if (behind_us > 0) {
        time_advance_locked(clock, behind_us);
        set_offset_locked(clock, read_store_us(clock) / 1000 - read_wall_ms(clock));
    }
    mutex_unlock(&clock->lock);
    /* A clock offset below STEP_MS_MIN is ignored, so the wall clock may still be that far behind.
     */
    (void)time_give(clock, clamp_ms(time_ms));
}

/* Returns the time that passed between the wall clock readings `then_ms` and `wall_ms`, or 0 if the
 * clock seems to have been set in between. `clock_offset_ms` is how far store time was ahead of the
 * wall clock at `then_ms`. */
static int64_t passed_since(int64_t then_ms, int64_t clock_offset_ms, int64_t wall_ms)
{
    int64_t passed_ms = wall_ms - then_ms;
    if (passed_ms < 0 || (then_ms < CLOCK_SET_MS && wall_ms >= CLOCK_SET_MS))
        return 0;
    /* If the wall clock was behind store time, ignore a large jump: it may be a correction. */
    return clock_offset_ms > 0 && passed_ms > STEP_PASSED_MS_MAX ? 0 : passed_ms;
}

/* The store time at the wall clock reading `now_ms`, if it was `store_ms` at `then_ms`. */
static int64_t time_resumed(int64_t store_ms, int64_t then_ms, int64_t now_ms)
{
    const int64_t clock_offset_ms = store_ms - then_ms;
    store_ms += passed_since(then_ms, clock_offset_ms, now_ms);
    bool was_set = store_ms >= CLOCK_SET_MS || now_ms < CLOCK_SET_MS;
    return clock_offset_ms >= 0 && store_ms < now_ms && was_set ? now_ms : store_ms;
}

void store_clock_resume(struct store_clock *clock, uint64_t time_ms, uint64_t wall_ms)
{
    mutex_lock(&clock->lock);
    const int64_t now_ms = read_wall_ms(clock), then_ms = clamp_ms(wall_ms);
    const int64_t store_ms = time_resumed(clamp_ms(time_ms), then_ms, now_ms);
    int64_t clock_offset_ms = clamp_ms(time_ms) - then_ms;

    clock->was_behind =
        llabs(now_ms - then_ms - passed_since(then_ms, clock_offset_ms, now_ms)) > STEP_MS_MIN;
    atomic_store(&clock->uptime_offset_us, store_ms * 1000 - read_uptime_us(clock));
    atomic_store(&clock->base_ms, store_ms < now_ms ? store_ms - now_ms : 0);
    set_offset_locked(clock, store_ms - now_ms);
    clock_offset_ms = atomic_load(&clock->clock_offset_ms);
    mutex_unlock(&clock->lock);
    if (llabs(clock_offset_ms) >= STEP_TOLD_MS_MIN)
        log_write(clock->log, VARVE_LOG_WARNING,
                  "store time is %lld s %s the wall clock: keys keep their remaining time to live",
                  llabs(clock_offset_ms) / 1000, clock_offset_ms > 0 ? "ahead of" : "behind");
}

void store_clock_pass_lease(struct store_clock *clock)
{
    if (clock->was_behind)
        store_clock_raise(clock, (uint64_t)read_store_us(clock) / 1000 + STORE_CLOCK_LEASE_MS);
    clock->was_behind = false;
}

int64_t store_clock_offset_ms(const struct store_clock *clock)
{
    return atomic_load_explicit(&clock->clock_offset_ms, memory_order_relaxed);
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
    const uint64_t now_ms = time_give(clock, read_store_us(clock) / 1000);
    mutex_unlock(&clock->lock);
    return now_ms;
}

/* True if the clock is about `clock_offset_ms` ahead of the wall clock, however long reading them
 * takes. */
static bool offset_fits(const struct store_clock *clock, int64_t clock_offset_ms)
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

    const int64_t own_ms = store_clock_offset_ms(clock);
    if (clock_offset_ms != own_ms && offset_fits(clock, clock_offset_ms) &&
        (llabs(clock_offset_ms) < llabs(own_ms) || !offset_fits(clock, own_ms)))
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
    if (!offset_fits(clock, store_clock_offset_ms(clock))) {
        atomic_store(&clock->clock_offset_ms,
                     offset_fits(clock, 0) ? 0 : read_store_us(clock) / 1000 - read_wall_ms(clock));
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
        return time_ms > (uint64_t)-by_ms ? time_ms - (uint64_t)-by_ms : 1;
    return time_ms < UINT64_MAX - (uint64_t)by_ms ? time_ms + (uint64_t)by_ms : UINT64_MAX;
}

uint64_t expiry_to_store(uint64_t given_ms, int64_t clock_offset_ms)
{
    if (given_ms == 0 || expiry_is_duration(given_ms))
        return given_ms;
    if (given_ms >= EXPIRY_MARK && given_ms - EXPIRY_MARK < EXPIRY_MARKED_MAX)
        return max_u64(given_ms - EXPIRY_MARK, 1);
    return time_add(given_ms, clock_offset_ms);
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
