/*
 * Thin wrappers of the pthread calls, which fail only when misused, hence the aborts. The owner of
 * a mutex is stored after locking and cleared before unlocking. A thread only compares the owner
 * with its own id, so a relaxed load is sufficient.
 */
#include "os/mutex.h"

#include <assert.h>
#include <errno.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <time.h>

#include "base/minmax.h"

#define US_PER_MS 1000u
#define US_PER_S 1000000u
#define NS_PER_US 1000
#define NS_PER_S 1000000000
#define WAIT_S_MAX (365u * 24 * 3600) /* keeps the deadline within time_t */

static void must(int error)
{
    if (error != 0)
        abort();
}

/* Identifies the calling thread; never 0. Reading the thread pointer register saves a call to
 * pthread_self in each lock operation. */
static uintptr_t this_thread(void)
{
#if defined(__x86_64__) || defined(__aarch64__)
    return (uintptr_t)__builtin_thread_pointer();
#else
    return (uintptr_t)pthread_self();
#endif
}

static void set_holder(struct mutex *mutex, uintptr_t holder)
{
    atomic_store_explicit(&mutex->holder, holder, memory_order_relaxed);
}

void mutex_init(struct mutex *mutex)
{
    must(pthread_mutex_init(&mutex->lock, NULL));
    set_holder(mutex, 0);
}

void mutex_deinit(struct mutex *mutex)
{
    if (mutex != NULL)
        must(pthread_mutex_destroy(&mutex->lock));
}

void mutex_lock(struct mutex *mutex) LOCKS_UNCHECKED
{
    assert(!mutex_is_held(mutex));
    must(pthread_mutex_lock(&mutex->lock));
    set_holder(mutex, this_thread());
}

bool mutex_try_lock(struct mutex *mutex)
{
    int error = pthread_mutex_trylock(&mutex->lock);
    if (error == EBUSY)
        return false;
    must(error);
    set_holder(mutex, this_thread());
    return true;
}

void mutex_unlock(struct mutex *mutex) LOCKS_UNCHECKED
{
    assert(mutex_is_held(mutex));
    set_holder(mutex, 0);
    must(pthread_mutex_unlock(&mutex->lock));
}

bool mutex_is_held(struct mutex *mutex)
{
    return atomic_load_explicit(&mutex->holder, memory_order_relaxed) == this_thread();
}

void cond_init(struct cond *cond)
{
    pthread_condattr_t attributes;
    must(pthread_condattr_init(&attributes));
    must(pthread_condattr_setclock(&attributes, CLOCK_MONOTONIC));
    must(pthread_cond_init(&cond->cond, &attributes));
    must(pthread_condattr_destroy(&attributes));
}

void cond_init_untimed(struct cond *cond)
{
    must(pthread_cond_init(&cond->cond, NULL));
}

void cond_deinit(struct cond *cond)
{
    if (cond != NULL)
        must(pthread_cond_destroy(&cond->cond));
}

void cond_wait(struct cond *cond, struct mutex *mutex)
{
    assert(mutex_is_held(mutex));
    set_holder(mutex, 0);
    must(pthread_cond_wait(&cond->cond, &mutex->lock));
    set_holder(mutex, this_thread());
}

static struct timespec deadline_after(uint64_t timeout_us)
{
    struct timespec at = {0};
    must(clock_gettime(CLOCK_MONOTONIC, &at));
    at.tv_sec += (time_t)min_u64(timeout_us / US_PER_S, WAIT_S_MAX);
    at.tv_nsec += (long)(timeout_us % US_PER_S) * NS_PER_US;
    if (at.tv_nsec >= NS_PER_S) {
        at.tv_nsec -= NS_PER_S;
        at.tv_sec++;
    }
    return at;
}

bool cond_wait_for_us(struct cond *cond, struct mutex *mutex, uint64_t timeout_us)
{
    assert(mutex_is_held(mutex));
    struct timespec deadline = deadline_after(timeout_us);
    set_holder(mutex, 0);
    int error = pthread_cond_timedwait(&cond->cond, &mutex->lock, &deadline);
    set_holder(mutex, this_thread());
    if (error == ETIMEDOUT)
        return false;
    must(error);
    return true;
}

bool cond_wait_for(struct cond *cond, struct mutex *mutex, uint64_t timeout_ms)
{
    return cond_wait_for_us(cond, mutex, min_u64(timeout_ms, UINT64_MAX / US_PER_MS) * US_PER_MS);
}

void cond_signal(struct cond *cond)
{
    must(pthread_cond_signal(&cond->cond));
}

void cond_broadcast(struct cond *cond)
{
    must(pthread_cond_broadcast(&cond->cond));
}

#ifdef __GLIBC__
void rwlock_init(struct rwlock *lock)
{
    pthread_rwlockattr_t attributes;
    must(pthread_rwlockattr_init(&attributes));
    must(pthread_rwlockattr_setkind_np(&attributes, PTHREAD_RWLOCK_PREFER_WRITER_NONRECURSIVE_NP));
    must(pthread_rwlock_init(&lock->lock, &attributes));
    must(pthread_rwlockattr_destroy(&attributes));
}

void rwlock_deinit(struct rwlock *lock)
{
    if (lock != NULL)
        must(pthread_rwlock_destroy(&lock->lock));
}

void rwlock_read_lock(struct rwlock *lock) LOCKS_UNCHECKED
{
    must(pthread_rwlock_rdlock(&lock->lock));
}

void rwlock_write_lock(struct rwlock *lock) LOCKS_UNCHECKED
{
    must(pthread_rwlock_wrlock(&lock->lock));
}
#else
/*
 * Only glibc can be told to prefer writers. With musl, overlapping readers would starve them, so
 * new readers queue at a turnstile while a writer waits. The flag affects only fairness, never
 * exclusion: a reader that just misses it delays the writer by that one read.
 */
void rwlock_init(struct rwlock *lock)
{
    must(pthread_rwlock_init(&lock->lock, NULL));
    mutex_init(&lock->turnstile);
    atomic_init(&lock->has_waiting_writer, false);
}

void rwlock_deinit(struct rwlock *lock)
{
    if (lock == NULL)
        return;
    mutex_deinit(&lock->turnstile);
    must(pthread_rwlock_destroy(&lock->lock));
}

void rwlock_read_lock(struct rwlock *lock) LOCKS_UNCHECKED
{
    if (atomic_load(&lock->has_waiting_writer)) {
        mutex_lock(&lock->turnstile);
        mutex_unlock(&lock->turnstile);
    }
    must(pthread_rwlock_rdlock(&lock->lock));
}

void rwlock_write_lock(struct rwlock *lock) LOCKS_UNCHECKED
{
    mutex_lock(&lock->turnstile);
    atomic_store(&lock->has_waiting_writer, true);
    must(pthread_rwlock_wrlock(&lock->lock));
    atomic_store(&lock->has_waiting_writer, false);
    mutex_unlock(&lock->turnstile);
}
#endif

void rwlock_read_unlock(struct rwlock *lock) LOCKS_UNCHECKED
{
    must(pthread_rwlock_unlock(&lock->lock));
}

void rwlock_write_unlock(struct rwlock *lock) LOCKS_UNCHECKED
{
    must(pthread_rwlock_unlock(&lock->lock));
}
