/*
 * Replaces os/mutex.c. Each operation is a scheduling point. The state of a lock lies in the
 * caller's own struct, so that AddressSanitizer sees it if a lock is used after it was freed.
 */
#include "base/minmax.h"
#include "machine.h"
#include "os/mutex.h"
#include "scheduler.h"

#define SPURIOUS_WAKE_UP_ONE_IN 200
#define STALLING_LOCK_ONE_IN 24
#define STALL_ONE_IN 8
#define TIMEOUT_MAX (UINT64_C(1) << 50) /* 35 years; longer ones would overflow */

/* Takes the place of the pthread object at the start of a mutex, condition variable or rwlock. */
struct lock_state {
    struct sim_thread *owner; /* of a mutex, or the writer of an rwlock */
    unsigned readers, waiting_writers;
    unsigned sleepers; /* saves the search for a thread to wake */
    bool is_untimed;
    bool stalls_threads;
};
static_assert(sizeof(struct lock_state) <= sizeof(struct mutex), "it is the smallest of them");

static struct lock_state *state_of(void *lock)
{
    return lock;
}

/* Some locks often stall a thread that has released them. That widens each race in which the thread
 * acts on what it has seen under the lock, which a stall at a random point would rarely hit. */
static void init_lock(struct lock_state *state)
{
    *state = (struct lock_state){.stalls_threads = one_in(STALLING_LOCK_ONE_IN)};
}

static void preempt_after_release(const struct lock_state *state)
{
    if (state->stalls_threads && one_in(STALL_ONE_IN))
        scheduler_stall();
    else
        scheduler_preempt();
}

static void sleep_until_released(struct lock_state *state)
{
    state->sleepers++;
    (void)sim_wait(state, NEVER);
    state->sleepers--;
}

static void wake_sleepers(struct lock_state *state)
{
    if (state->sleepers > 0)
        sim_wake(state);
}

static void acquire(struct lock_state *state)
{
    if (state->owner == scheduler_current())
        scheduler_fail_hang("deadlock: a thread takes a lock that it holds");
    state->waiting_writers++;
    while (state->owner != NULL || state->readers > 0)
        sleep_until_released(state);
    state->waiting_writers--;
    state->owner = scheduler_current();
}

static void release(struct lock_state *state)
{
    CHECK(state->owner == scheduler_current(), "a thread releases a lock that it does not hold");
    state->owner = NULL;
    wake_sleepers(state);
}

static void check_unused(const struct lock_state *state)
{
    CHECK(state == NULL ||
              (state->owner == NULL && state->readers == 0 && !scheduler_wake_one(state)),
          "a lock or condition variable is destroyed while it is in use");
}

/*
 * Mutexes.
 */

void mutex_init(struct mutex *mutex)
{
    init_lock(state_of(mutex));
}

void mutex_deinit(struct mutex *mutex)
{
    check_unused(state_of(mutex));
}

void mutex_lock(struct mutex *mutex)
{
    scheduler_preempt();
    acquire(state_of(mutex));
}

bool mutex_try_lock(struct mutex *mutex)
{
    scheduler_preempt();
    if (state_of(mutex)->owner != NULL)
        return false;
    acquire(state_of(mutex));
    return true;
}

void mutex_unlock(struct mutex *mutex)
{
    release(state_of(mutex));
    preempt_after_release(state_of(mutex));
}

bool mutex_is_held(struct mutex *mutex)
{
    return state_of(mutex)->owner == scheduler_current();
}

/*
 * Condition variables.
 */

void cond_init(struct cond *cond)
{
    *state_of(cond) = (struct lock_state){0};
}

void cond_init_untimed(struct cond *cond)
{
    *state_of(cond) = (struct lock_state){.is_untimed = true};
}

void cond_deinit(struct cond *cond)
{
    check_unused(state_of(cond));
}

static bool cond_wait_until(struct cond *cond, struct mutex *mutex, uint64_t until)
{
    CHECK(until == NEVER || !state_of(cond)->is_untimed, "a timed wait on an untimed condition");
    scheduler_preempt();

    /* Only a broadcast resets the count. A woken thread must not touch the condition variable,
     * because it may have been destroyed by then. */
    state_of(cond)->sleepers++;
    release(state_of(mutex));
    const bool was_woken = one_in(SPURIOUS_WAKE_UP_ONE_IN) || sim_wait(cond, until);
    acquire(state_of(mutex));
    return was_woken;
}

void cond_wait(struct cond *cond, struct mutex *mutex)
{
    (void)cond_wait_until(cond, mutex, NEVER);
}

bool cond_wait_for_us(struct cond *cond, struct mutex *mutex, uint64_t timeout_us)
{
    return cond_wait_until(cond, mutex, sim_now() + min_u64(timeout_us, TIMEOUT_MAX));
}

bool cond_wait_for(struct cond *cond, struct mutex *mutex, uint64_t timeout_ms)
{
    if (machine_current()->never_polls)
        return cond_wait_until(cond, mutex, NEVER);
    return cond_wait_for_us(cond, mutex, min_u64(timeout_ms, TIMEOUT_MAX) * MILLISECOND);
}

void cond_signal(struct cond *cond)
{
    scheduler_preempt();
    if (state_of(cond)->sleepers > 0)
        (void)scheduler_wake_one(cond);
}

void cond_broadcast(struct cond *cond)
{
    scheduler_preempt();
    wake_sleepers(state_of(cond));
    state_of(cond)->sleepers = 0;
}

/*
 * Read-write locks.
 */

void rwlock_init(struct rwlock *lock)
{
    init_lock(state_of(lock));
}

void rwlock_deinit(struct rwlock *lock)
{
    check_unused(state_of(lock));
}

void rwlock_read_lock(struct rwlock *lock)
{
    struct lock_state *state = state_of(lock);
    scheduler_preempt();
    while (state->owner != NULL || state->waiting_writers > 0) /* as os/mutex.h promises */
        sleep_until_released(state);
    state->readers++;
}

void rwlock_read_unlock(struct rwlock *lock)
{
    state_of(lock)->readers--;
    wake_sleepers(state_of(lock));
    preempt_after_release(state_of(lock));
}

void rwlock_write_lock(struct rwlock *lock)
{
    scheduler_preempt();
    acquire(state_of(lock));
}

void rwlock_write_unlock(struct rwlock *lock)
{
    release(state_of(lock));
    preempt_after_release(state_of(lock));
}
