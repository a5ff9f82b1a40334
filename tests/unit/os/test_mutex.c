/* Mutexes know their owner, condition waits time out, and waiting writers have priority over new
 * readers. */
#include <errno.h>
#include <sched.h>
#include <stdatomic.h>

#include "os/env.h"
#include "os/mutex.h"
#include "os/process/fork_safety.h"
#include "suite.h"

#define TIMEOUT_US (20u * 1000 * 1000) /* a longer wait counts as a failure */

static void *is_held_here(void *context)
{
    return mutex_is_held(context) ? context : NULL;
}

TEST(mutex_counts_as_held_only_in_the_thread_that_locked_it)
{
    struct mutex mutex;
    mutex_init(&mutex);
    ck_assert(!mutex_is_held(&mutex));

    mutex_lock(&mutex);
    ck_assert(mutex_is_held(&mutex));

    /* The other thread returns NULL if mutex_is_held is false there. */
    pthread_t thread;
    void *held = &mutex;
    ck_assert_int_eq(pthread_create(&thread, NULL, is_held_here, &mutex), 0);
    ck_assert_int_eq(pthread_join(thread, &held), 0);
    ck_assert_ptr_null(held);

    mutex_unlock(&mutex);
    ck_assert(!mutex_is_held(&mutex));
    mutex_deinit(&mutex);
}

#define INCREMENTS_PER_THREAD 10000

struct counter {
    struct mutex lock;
    unsigned n;
};

static void *increment_under_lock(void *context)
{
    struct counter *counter = context;
    for (int i = 0; i < INCREMENTS_PER_THREAD; i++) {
        mutex_lock(&counter->lock);
        counter->n++;
        mutex_unlock(&counter->lock);
    }
    return NULL;
}

TEST(mutex_loses_no_increment_of_concurrent_threads)
{
    enum { THREADS = 4 };
    struct counter counter = {.n = 0};
    mutex_init(&counter.lock);

    pthread_t threads[THREADS];
    for (int i = 0; i < THREADS; i++)
        ck_assert_int_eq(pthread_create(&threads[i], NULL, increment_under_lock, &counter), 0);
    for (int i = 0; i < THREADS; i++)
        ck_assert_int_eq(pthread_join(threads[i], NULL), 0);

    ck_assert_uint_eq(counter.n, THREADS * INCREMENTS_PER_THREAD);
    mutex_deinit(&counter.lock);
}

struct signalled {
    struct mutex lock;
    struct cond cond;
    bool done;
};

static void *set_done_and_broadcast(void *context)
{
    struct signalled *signalled = context;
    mutex_lock(&signalled->lock);
    signalled->done = true;
    cond_broadcast(&signalled->cond);
    mutex_unlock(&signalled->lock);
    return NULL;
}

static void signalled_init_and_lock(struct signalled *signalled)
{
    *signalled = (struct signalled){.done = false};
    mutex_init(&signalled->lock);
    cond_init(&signalled->cond);
    mutex_lock(&signalled->lock);
}

static void signalled_unlock_and_deinit(struct signalled *signalled)
{
    mutex_unlock(&signalled->lock);
    cond_deinit(&signalled->cond);
    mutex_deinit(&signalled->lock);
}

TEST(timed_wait_returns_with_the_mutex_no_earlier_than_its_timeout)
{
    const uint64_t timeout_ms = 3;
    struct signalled signalled;
    signalled_init_and_lock(&signalled);
    uint64_t start_us = env_mono_us(env_posix());

    while (cond_wait_for(&signalled.cond, &signalled.lock, timeout_ms)) {
        /* Nobody signals, so this was a spurious wakeup. */
    }

    ck_assert_uint_ge(env_mono_us(env_posix()) - start_us, timeout_ms * 1000);
    ck_assert(mutex_is_held(&signalled.lock));
    signalled_unlock_and_deinit(&signalled);
}

/* If the deadline overflowed, the wait would time out at once. */
TEST(wait_with_the_largest_timeout_lasts_until_the_broadcast)
{
    pthread_t thread;
    struct signalled signalled;
    signalled_init_and_lock(&signalled);

    ck_assert_int_eq(pthread_create(&thread, NULL, set_done_and_broadcast, &signalled), 0);
    while (!signalled.done)
        ck_assert(cond_wait_for(&signalled.cond, &signalled.lock, UINT64_MAX));

    ck_assert(mutex_is_held(&signalled.lock));
    ck_assert_int_eq(pthread_join(thread, NULL), 0);
    signalled_unlock_and_deinit(&signalled);
}

TEST(wait_returns_with_the_mutex_after_a_broadcast)
{
    pthread_t thread;
    struct signalled signalled;
    signalled_init_and_lock(&signalled);

    ck_assert_int_eq(pthread_create(&thread, NULL, set_done_and_broadcast, &signalled), 0);
    while (!signalled.done)
        cond_wait(&signalled.cond, &signalled.lock);

    ck_assert(mutex_is_held(&signalled.lock));
    ck_assert_int_eq(pthread_join(thread, NULL), 0);
    signalled_unlock_and_deinit(&signalled);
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
    /* No writer waits yet, so a second reader is admitted. */
    ck_assert_int_eq(pthread_rwlock_tryrdlock(&lock.lock), 0);
    rwlock_read_unlock(&lock);

    /* The first reader stays. Try to read until the writer has begun to wait for it. */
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

    /* A writer that holds the lock excludes readers too. */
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

static void *add_to_process_lists(void *context)
{
    struct neighbors *neighbors = context;
    process_fd_init(&neighbors->fd, -1);
    process_fd_cache_add(&neighbors->cache);
    atomic_store_explicit(&neighbors->are_listed, true, memory_order_relaxed);
    return NULL;
}

/* Only the first removal can race, because its lock orders all that follows. */
static const struct first_removal {
    const char *name;
    bool is_descriptor;
} first_removals[] = {{"from the list of descriptors", true}, {"from the list of caches", false}};

/* Adding to a list changes the previous head. Only the lists' lock orders that before the head's
 * removal here, so ThreadSanitizer reports a removal that reads its link without the lock. */
TEST_EACH(lists_of_the_process_are_read_under_their_lock, first, first_removals)
{
    struct neighbors own = {0}, other = {0};
    pthread_t thread;
    add_to_process_lists(&own);
    ck_assert_int_eq(pthread_create(&thread, NULL, add_to_process_lists, &other), 0);
    while (!atomic_load_explicit(&other.are_listed, memory_order_relaxed))
        sched_yield();

    if (first->is_descriptor)
        process_fd_close(&own.fd);
    process_fd_cache_remove(&own.cache);
    process_fd_close(&own.fd);

    ck_assert_int_eq(pthread_join(thread, NULL), 0);
    ck_assert(other.fd.next == NULL && other.cache.next == NULL); /* ours are unlinked */
    process_fd_close(&other.fd);
    process_fd_cache_remove(&other.cache);
}
