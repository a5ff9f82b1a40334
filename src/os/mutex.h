/*
 * os/mutex.h: mutex, condition variable and read-write lock. clang checks their use
 * (lock_annotations.h). A mutex also knows its owner, so that a function can assert that it is
 * held. The pthread calls fail only because of bugs, so these wrappers abort on a failure.
 */
#ifndef OS_MUTEX_H
#define OS_MUTEX_H

#include <pthread.h>
#include <stdint.h>

#include "base/status.h"
#include "os/lock_annotations.h"

struct LOCK_ATTRIBUTE(capability("mutex")) mutex {
    pthread_mutex_t lock;
    _Atomic uintptr_t holder; /* the owning thread; 0: unlocked */
};
void mutex_init(struct mutex *mutex);
void mutex_deinit(struct mutex *mutex);
void mutex_lock(struct mutex *mutex) ACQUIRES(mutex);
/* Returns false if any thread holds it. */
bool mutex_try_lock(struct mutex *mutex) TRIES_TO_ACQUIRE(mutex);
void mutex_unlock(struct mutex *mutex) RELEASES(mutex);
bool mutex_is_held(struct mutex *mutex); /* true if this thread holds it */

/* Uses the monotonic clock. */
struct cond {
    pthread_cond_t cond;
};
void cond_init(struct cond *cond);
void cond_init_untimed(struct cond *cond); /* cheaper, but not for cond_wait_for */
void cond_deinit(struct cond *cond);
void cond_wait(struct cond *cond, struct mutex *mutex) REQUIRES(mutex);
/* Both return false on timeout. */
bool cond_wait_for(struct cond *cond, struct mutex *mutex, uint64_t timeout_ms) REQUIRES(mutex);
bool cond_wait_for_us(struct cond *cond, struct mutex *mutex, uint64_t timeout_us) REQUIRES(mutex);
void cond_signal(struct cond *cond);
void cond_broadcast(struct cond *cond);

/* Many readers or one writer. Waiting writers go before new readers, so readers cannot starve them.
 * Not recursive in either mode. */
struct LOCK_ATTRIBUTE(capability("rwlock")) rwlock {
    pthread_rwlock_t lock;
#ifndef __GLIBC__
    struct mutex turnstile; /* held by the writer that waits for `lock` */
    _Atomic bool has_waiting_writer;
#endif
};
void rwlock_init(struct rwlock *lock);
void rwlock_deinit(struct rwlock *lock);
void rwlock_read_lock(struct rwlock *lock) ACQUIRES_SHARED(lock);
void rwlock_read_unlock(struct rwlock *lock) RELEASES_SHARED(lock);
void rwlock_write_lock(struct rwlock *lock) ACQUIRES(lock);
void rwlock_write_unlock(struct rwlock *lock) RELEASES(lock);

#endif
