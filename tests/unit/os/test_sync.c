/* Mutexes know their owner, condition waits time out, and waiting writers have priority over new
 * readers. */
#include <errno.h>
#include <sched.h>
#include <stdatomic.h>

#include "os/env.h"
#include "os/process.h"
#include "os/sync.h"
#include "suite.h"

#define TIMEOUT_US (20u * 1000 * 1000) /* a longer wait counts as a failure */

static void *is_held_here(void *context)
{
    return mutex_is_held(context) ? context : NULL;
}

TEST(mutex_knows_its_owner)
{
    struct mutex mutex;
    mutex_init(&mutex);
    ck_assert(!mutex_is_held(&mutex));
    mutex_lock(&mutex);
    ck_assert(mutex_is_held(&mutex));
    pthread_t thread;
    void *held = &mutex;
    ck_assert_int_eq(pthread_create(&thread, NULL, is_held_here, &mutex), 0);
    ck_assert_int_eq(pthread_join(thread, &held), 0);
    ck_assert_ptr_null(held);
    mutex_unlock(&mutex);
    ck_assert(!mutex_is_held(&mutex));
    mutex_deinit(&mutex);
}

struct counter {
    struct mutex lock;
    unsigned n;
};

static void *count_many(void *context)
{
    struct counter *counter = context;
    for (int i = 0; i < 10000; i++) {
        mutex_lock(&counter->lock);
        counter->n++;
        mutex_unlock(&counter->lock);
    }
    return NULL;
}

TEST(mutex_excludes)
{
    struct counter counter = {.n = 0};
    mutex_init(&counter.lock);
    pthread_t threads[4];
    for (int i = 0; i < 4; i++)
        ck_assert_int_eq(pthread_create(&threads[i], NULL, count_many, &counter), 0);
    for (int i = 0; i < 4; i++)
        ck_assert_int_eq(pthread_join(threads[i], NULL), 0);
    ck_assert_uint_eq(counter.n, 40000);
    mutex_deinit(&counter.lock);
}

struct signalled {
    struct mutex lock;
    struct cond cond;
    bool done;
};

static void *do_signal(void *context)
{
    struct signalled *signalled = context;
    mutex_lock(&signalled->lock);
    signalled->done = true;
    cond_broadcast(&signalled->cond);
    mutex_unlock(&signalled->lock);
    return NULL;
}

TEST(cond_wakes_and_times_out)
{
    struct signalled signalled = {.done = false};
    mutex_init(&signalled.lock);
    cond_init(&signalled.cond);
    mutex_lock(&signalled.lock);
    uint64_t start_us = env_mono_us(env_posix());
    while (cond_wait_for(&signalled.cond, &signalled.lock, 3)) {
    }
    ck_assert_uint_ge(env_mono_us(env_posix()) - start_us, 3000);
    ck_assert(mutex_is_held(&signalled.lock));
    pthread_t thread;
    ck_assert_int_eq(pthread_create(&thread, NULL, do_signal, &signalled), 0);
    while (!signalled.done)
        ck_assert(cond_wait_for(&signalled.cond, &signalled.lock, UINT64_MAX));
    ck_assert(mutex_is_held(&signalled.lock));
    signalled.done = false;
    ck_assert_int_eq(pthread_join(thread, NULL), 0);
    ck_assert_int_eq(pthread_create(&thread, NULL, do_signal, &signalled), 0);
    while (!signalled.done)
        cond_wait(&signalled.cond, &signalled.lock);
    ck_assert(mutex_is_held(&signalled.lock));
    mutex_unlock(&signalled.lock);
    ck_assert_int_eq(pthread_join(thread, NULL), 0);
    cond_deinit(&signalled.cond);
    mutex_deinit(&signalled.lock);
}

static void *write_once(void *context)
{
    rwlock_write_lock(context);
    rwlock_write_unlock(context);
    return NULL;
}

/* While a writer waits for a reader, new readers are refused. Before that they are admitted. */
TEST(waiting_writer_has_priority_over_new_readers)
{
    struct rwlock lock;
    rwlock_init(&lock);
    rwlock_read_lock(&lock);
    ck_assert_int_eq(pthread_rwlock_tryrdlock(&lock.lock), 0);
    rwlock_read_unlock(&lock);
    pthread_t writer;
    ck_assert_int_eq(pthread_create(&writer, NULL, write_once, &lock), 0);
    uint64_t end_us = env_mono_us(env_posix()) + TIMEOUT_US;
    bool refused = false;
    while (!refused && env_mono_us(env_posix()) < end_us) {
        int error = pthread_rwlock_tryrdlock(&lock.lock);
        refused = error == EBUSY;
        if (error == 0)
            rwlock_read_unlock(&lock);
        sched_yield();
    }
    ck_assert(refused);
    rwlock_read_unlock(&lock);
    ck_assert_int_eq(pthread_join(writer, NULL), 0);
    rwlock_write_lock(&lock);
    ck_assert_int_eq(pthread_rwlock_tryrdlock(&lock.lock), EBUSY);
    rwlock_write_unlock(&lock);
    rwlock_deinit(&lock);
}

struct neighbors {
    struct process_fd fd;
    struct process_fd_cache cache;
    atomic_bool are_listed;
};

static void *list_neighbors(void *context)
{
    struct neighbors *neighbors = context;
    process_fd_init(&neighbors->fd, -1);
    process_fd_cache_add(&neighbors->cache);
    atomic_store_explicit(&neighbors->are_listed, true, memory_order_relaxed);
    return NULL;
}

/* Adding to a list changes the previous head. Only the lists' lock orders that before the head's
 * removal here, so ThreadSanitizer reports a removal that reads its link without the lock. */
TEST_LOOP(lists_of_the_process_are_read_under_their_lock, 0, 2)
{
    struct neighbors own = {0}, other = {0};
    pthread_t thread;
    list_neighbors(&own);
    ck_assert_int_eq(pthread_create(&thread, NULL, list_neighbors, &other), 0);
    while (!atomic_load_explicit(&other.are_listed, memory_order_relaxed))
        sched_yield();
    if (_i == 0)
        process_fd_close(&own.fd);
    process_fd_cache_remove(&own.cache);
    process_fd_close(&own.fd);
    ck_assert_int_eq(pthread_join(thread, NULL), 0);
    ck_assert(other.fd.next == NULL && other.cache.next == NULL);
    process_fd_close(&other.fd);
    process_fd_cache_remove(&other.cache);
}
