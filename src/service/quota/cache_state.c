/*
 * The times of reads are in a hash table without chains: a word has a part of the key's hash, and
 * the time. A read of another key may replace it. So the table forgets, but needs no lock and has a
 * fixed size.
 */
#include "service/quota/cache_state.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/hash.h"
#include "base/slice.h"
#include "os/env.h"
#include "service/counters/request_meter.h"

#define READ_WORDS (1u << 20)
#define TIME_MASK ((UINT64_C(1) << 44) - 1) /* milliseconds, until the year 2527 */

_Static_assert(CACHES_MAX <= 32, "`overfull` needs a bit for each cache");

void caches_init(struct caches *caches)
{
    rwlock_init(&caches->rw.lock);
    mutex_init(&caches->mu.lock);
}

void caches_deinit(struct caches *caches)
{
    free(caches->rw.reads);
    rwlock_deinit(&caches->rw.lock);
    mutex_deinit(&caches->mu.lock);
}

/* The rules */

enum varve_status caches_set_rules(struct caches *caches, const char *text)
{
    /* The table of read times is large, so it is allocated only when rules are first set. */
    _Atomic uint64_t *reads = caches->rw.reads;
    if (reads == NULL)
        reads = calloc(READ_WORDS, sizeof *reads);
    if (reads == NULL)
        return status_raise(VARVE_NO_MEMORY);

    /* A rule without a size has only a time to live, and needs no eviction. */
    rwlock_write_lock(&caches->rw.lock);
    caches->rw.reads = reads;
    caches->rw.count = 0;
    snprintf(caches->rw.text, sizeof caches->rw.text, "%s", text);
    struct varve_slice rest = varve_slice_str(caches->rw.text);
    for (struct cache_rule rule; cache_rules_take(&rest, &rule);) {
        if (rule.size_bytes != 0)
            caches->rw.rules[caches->rw.count++] = rule;
    }
    for (unsigned i = 0; i < caches->rw.count; i++)
        atomic_store(&caches->used_bytes[i], CACHE_UNMEASURED);
    atomic_store(&caches->are_set, caches->rw.count > 0);
    rwlock_write_unlock(&caches->rw.lock);
    return VARVE_OK;
}

void caches_report(struct caches *caches, struct cache_report *ret_report)
{
    rwlock_read_lock(&caches->rw.lock);
    memcpy(ret_report->text, caches->rw.text, sizeof ret_report->text);
    ret_report->count = 0;

    /* Parse the copy, since the original may change once the lock is released. */
    struct varve_slice rest = varve_slice_str(ret_report->text);
    unsigned index = 0;
    for (struct cache_rule rule; cache_rules_take(&rest, &rule);) {
        if (rule.size_bytes == 0)
            continue; /* it has only a time to live, and no entry in `used_bytes` */
        const uint64_t used_bytes = atomic_load(&caches->used_bytes[index++]);
        if (used_bytes != CACHE_UNMEASURED) {
            ret_report->rules[ret_report->count] = rule;
            ret_report->used_bytes[ret_report->count++] = used_bytes;
        }
    }
    rwlock_read_unlock(&caches->rw.lock);
}

/* Returns false if `key` is in no cache. */
static bool find_cache_locked(const struct caches *caches, struct varve_slice key,
                              unsigned *ret_index)
{
    for (*ret_index = 0; *ret_index < caches->rw.count; ++*ret_index) {
        if (slice_begins(key, caches->rw.rules[*ret_index].prefix))
            return true;
    }
    return false;
}

/* Reads */

void caches_note_read(struct caches *caches, struct varve_slice key)
{
    if (!atomic_load_explicit(&caches->are_set, memory_order_relaxed))
        return;

    unsigned index = 0;
    rwlock_read_lock(&caches->rw.lock);
    if (find_cache_locked(caches, key, &index)) {
        const uint64_t hash = hash_for_table(key);
        /* One word holds the upper bits of the hash, to recognize the key, and the time. */
        const uint64_t word = (hash & ~TIME_MASK) | (env_wall_ms(env_posix()) & TIME_MASK);
        atomic_store_explicit(&caches->rw.reads[hash % READ_WORDS], word, memory_order_relaxed);
    }
    rwlock_read_unlock(&caches->rw.lock);
}

uint64_t caches_last_read_ms(const struct caches *caches, struct varve_slice key)
{
    const uint64_t hash = hash_for_table(key);
    const uint64_t word =
        atomic_load_explicit(&caches->rw.reads[hash % READ_WORDS], memory_order_relaxed);
    return (word & ~TIME_MASK) == (hash & ~TIME_MASK) ? word & TIME_MASK : 0;
}

/* Puts */

enum varve_status caches_admit_put(struct caches *caches, struct varve_slice key,
                                   size_t value_bytes, struct cache_waiter *waiter)
{
    if (!atomic_load_explicit(&caches->are_set, memory_order_relaxed))
        return VARVE_OK;

    unsigned index = 0;
    rwlock_read_lock(&caches->rw.lock);
    const bool is_in_cache = find_cache_locked(caches, key, &index);
    rwlock_read_unlock(&caches->rw.lock);
    if (!is_in_cache)
        return VARVE_OK;

    /* A request that was admitted after a wait does not wait again, so that newer requests cannot
     * starve it. */
    const uint32_t overfull = atomic_load_explicit(&caches->overfull, memory_order_relaxed);
    const bool is_overfull = (overfull >> index & 1) != 0;
    if (is_overfull && waiter->outcome != CACHE_ADMITTED) {
        waiter->cache = index;
        if (waiter->outcome == CACHE_OVERDUE)
            return status_raise(VARVE_NO_SPACE);
        return VARVE_PAUSED;
    }

    atomic_fetch_add_explicit(&caches->put_bytes[index], key.size + value_bytes,
                              memory_order_relaxed);
    return VARVE_OK;
}

void caches_hold(struct caches *caches, struct cache_waiter *waiter)
{
    atomic_fetch_add_explicit(&caches->puts_held, 1, memory_order_relaxed);
    mutex_lock(&caches->mu.lock);
    waiter->next = caches->mu.waiters;
    caches->mu.waiters = waiter;
    mutex_unlock(&caches->mu.lock);
}

/* Unlinks the waiter at `link`, and sends its request back. The waiter then belongs to its event
 * loop, and must not be touched. */
static void release_waiter_locked(struct cache_waiter **link)
{
    struct varve_write_request *request = (*link)->request;
    *link = (*link)->next;
    request->status = VARVE_OK;
    request->next = NULL;
    request->receiver->deliver(request->receiver, request);
}

void caches_release_all(struct caches *caches)
{
    mutex_lock(&caches->mu.lock);
    while (caches->mu.waiters != NULL)
        release_waiter_locked(&caches->mu.waiters);
    mutex_unlock(&caches->mu.lock);
}

void caches_set_overfull(struct caches *caches, uint32_t overfull)
{
    const uint64_t now_ms = monotonic_ms();
    atomic_store_explicit(&caches->overfull, overfull, memory_order_relaxed);

    mutex_lock(&caches->mu.lock);
    for (struct cache_waiter **link = &caches->mu.waiters; *link != NULL;) {
        struct cache_waiter *waiter = *link;
        const bool has_room = (overfull >> waiter->cache & 1) == 0;
        if (!has_room && now_ms < waiter->until_ms && cancel_get(waiter->cancel) == CANCEL_NONE) {
            link = &waiter->next;
            continue;
        }
        waiter->outcome = has_room ? CACHE_ADMITTED : CACHE_OVERDUE;
        release_waiter_locked(link);
    }
    mutex_unlock(&caches->mu.lock);
}
