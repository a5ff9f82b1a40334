/*
 * The times of reads are in a hash table without chains: a word has a part of the key's hash, and
 * the time. A read of another key may replace it. So the table forgets, but needs no lock and has a
 * fixed size.
 */
#include "service/quota/cache_state.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/hash.h"
#include "base/slice.h"
#include "os/clock.h"
#include "os/env.h"
#include "service/counters/request_meter.h"

#define READ_WORDS (1u << 20)
#define TIME_MASK ((UINT64_C(1) << 44) - 1) /* milliseconds, until the year 2527 */

static_assert(CACHES_MAX <= 32, "`overfull` needs a bit for each cache");

void caches_init(struct caches *caches)
{
    atomic_init(&caches->set, &caches->no_rules);
    mutex_init(&caches->mu.lock);
}

void caches_deinit(struct caches *caches)
{
    for (struct cache_rule_set *set = caches_rules(caches); set != &caches->no_rules;) {
        struct cache_rule_set *earlier = set->earlier;
        free(set);
        set = earlier;
    }
    free(caches->reads);
    mutex_deinit(&caches->mu.lock);
}

/* The rules */

enum varve_status caches_set_rules(struct caches *caches, const char *text)
{
    /* The table of read times is large, so it is allocated only when rules are first set. */
    if (caches->reads == NULL)
        caches->reads = calloc(READ_WORDS, sizeof *caches->reads);
    if (caches->reads == NULL)
        return status_raise(VARVE_NO_MEMORY);
    struct cache_rule_set *set = calloc(1, sizeof *set);
    if (set == NULL)
        return status_raise(VARVE_NO_MEMORY);

    snprintf(set->text, sizeof set->text, "%s", text);
    struct varve_slice rest = varve_slice_str(set->text);
    for (struct cache_rule rule; cache_rules_take(&rest, &rule);) {
        if (rule.size_bytes == 0)
            continue; /* it has only a time to live, and needs no eviction */
        atomic_init(&set->used_bytes[set->count], CACHE_UNMEASURED);
        set->rules[set->count++] = rule;
    }

    set->earlier = caches_rules(caches);
    atomic_store_explicit(&caches->set, set, memory_order_release);
    return VARVE_OK;
}

void caches_report(struct caches *caches, struct cache_report *ret_report)
{
    const struct cache_rule_set *set = caches_rules(caches);
    ret_report->count = 0;
    for (unsigned i = 0; i < set->count; i++) {
        const uint64_t used_bytes = atomic_load(&set->used_bytes[i]);
        if (used_bytes != CACHE_UNMEASURED) {
            ret_report->rules[ret_report->count] = set->rules[i];
            ret_report->used_bytes[ret_report->count++] = used_bytes;
        }
    }
}

/* Returns false if `key` is in no cache. */
static bool find_cache(struct caches *caches, struct varve_slice key, unsigned *ret_index)
{
    const struct cache_rule_set *set = caches_rules(caches);
    for (*ret_index = 0; *ret_index < set->count; ++*ret_index) {
        if (slice_begins(key, set->rules[*ret_index].prefix))
            return true;
    }
    return false;
}

/* Reads */

void caches_note_read(struct caches *caches, struct varve_slice key)
{
    unsigned index = 0;
    if (!find_cache(caches, key, &index))
        return;

    /* One word holds the upper bits of the hash, to recognize the key, and the time. */
    const uint64_t hash = hash_for_table(key);
    const uint64_t word = (hash & ~TIME_MASK) | (env_wall_ms(env_posix()) & TIME_MASK);
    atomic_store_explicit(&caches->reads[hash % READ_WORDS], word, memory_order_relaxed);
}

uint64_t caches_last_read_ms(const struct caches *caches, struct varve_slice key)
{
    const uint64_t hash = hash_for_table(key);
    const uint64_t word =
        atomic_load_explicit(&caches->reads[hash % READ_WORDS], memory_order_relaxed);
    return (word & ~TIME_MASK) == (hash & ~TIME_MASK) ? word & TIME_MASK : 0;
}

/* Puts */

enum varve_status caches_admit_put(struct caches *caches, struct varve_slice key,
                                   size_t value_bytes, struct cache_waiter *waiter)
{
    unsigned index = 0;
    if (!find_cache(caches, key, &index))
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
static void release_waiter_locked(struct caches *caches, struct cache_waiter **link)
    REQUIRES(caches->mu.lock)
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
        release_waiter_locked(caches, &caches->mu.waiters);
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
        release_waiter_locked(caches, link);
    }
    mutex_unlock(&caches->mu.lock);
}
