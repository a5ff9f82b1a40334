/*
 * The store to be flushed is chosen by reading only atomic fields of the stores. The lock keeps the
 * stores from being freed meanwhile, and is never held during I/O.
 */
#include "engine/memtable/shared.h"

#include <assert.h>

#include "engine/core/background.h"
#include "engine/core/core.h"
#include "engine/memtable/memtable.h"

/* A flush begins when the flushable memtables exceed this multiple of the memory left. */
#define FREE_MULTIPLE 2u

#define ASK_AGAIN_US ((uint64_t)500000)

void shared_memtables_init(struct shared_memtables *all, size_t limit_bytes)
{
    *all = (struct shared_memtables){.limit_bytes = limit_bytes};
    mutex_init(&all->mu.lock);
}

void shared_memtables_deinit(struct shared_memtables *all)
{
    assert(all->mu.first == NULL && atomic_load(&all->bytes) == 0);
    mutex_deinit(&all->mu.lock);
}

static size_t positive(int64_t bytes)
{
    return bytes > 0 ? (size_t)bytes : 0;
}

size_t shared_memtables_bytes(const struct shared_memtables *all)
{
    return positive(atomic_load_explicit(&all->bytes, memory_order_relaxed));
}

size_t shared_memtables_stores(struct shared_memtables *all)
{
    mutex_lock(&all->mu.lock);
    const size_t count = all->mu.count;
    mutex_unlock(&all->mu.lock);
    return count;
}

/* Returns how many of a store's memtable `bytes` count against the limit. */
static int64_t counted(int64_t bytes)
{
    return (int64_t)positive(bytes - (int64_t)SHARED_CHUNK_BYTES);
}

/* Returns the bytes that flushing the active memtable would free, or 0 if the store is already
 * flushing or cannot flush. */
static size_t flushable_bytes(const struct memtable_share *share)
{
    const struct core *core = share->background->core;
    const uint64_t after_us = atomic_load(&share->ask_after_us);
    if (atomic_load(&share->flush_wanted) || atomic_load(&core->figures.waiting_memtables) > 0 ||
        core_state(core) != VARVE_STATE_OK || (after_us != 0 && env_mono_us(core->env) < after_us))
        return 0;
    return positive(counted(atomic_load(&share->bytes)) -
                    (int64_t)memtable_pool_pinned_bytes(share->pool));
}

/* Asks for a flush of the largest memtable, if the total flushable size exceeds `bytes_max`. */
static void largest_flush(struct shared_memtables *all, uint64_t bytes_max)
{
    struct memtable_share *largest = NULL;
    size_t largest_bytes = 0, sum = 0;
    mutex_lock(&all->mu.lock);
    for (struct memtable_share *share = all->mu.first; share != NULL; share = share->next) {
        const size_t bytes = flushable_bytes(share);
        sum += bytes;
        if (bytes > largest_bytes) {
            largest = share;
            largest_bytes = bytes;
        }
    }
    if (largest != NULL && sum > bytes_max) {
        atomic_store(&largest->flush_wanted, true);
        background_schedule_flush(largest->background);
    }
    mutex_unlock(&all->mu.lock);
}

bool shared_memtables_make_room(struct shared_memtables *all, size_t more_bytes)
{
    const size_t used = shared_memtables_bytes(all) + more_bytes;
    const uint64_t free_bytes = used < all->limit_bytes ? all->limit_bytes - used : 0;
    if (used > FREE_MULTIPLE * free_bytes)
        largest_flush(all, FREE_MULTIPLE * free_bytes);
    return used <= all->limit_bytes;
}

static void share_charge(struct memory_meter *meter, int64_t bytes)
{
    struct memtable_share *share = (struct memtable_share *)(void *)meter;
    const int64_t before = atomic_fetch_add_explicit(&share->bytes, bytes, memory_order_relaxed);
    atomic_fetch_add_explicit(&share->all->bytes, counted(before + bytes) - counted(before),
                              memory_order_relaxed);
}

void memtable_share_init(struct memtable_share *share, struct shared_memtables *all,
                         struct memtable_pool *pool, struct background *background)
{
    *share = (struct memtable_share){
        .meter = {.charge = share_charge}, .all = all, .pool = pool, .background = background};
    memtable_pool_share(pool, &share->meter);
}

void memtable_share_join(struct memtable_share *share)
{
    struct shared_memtables *all = share->all;
    mutex_lock(&all->mu.lock);
    share->next = all->mu.first;
    share->link = &all->mu.first;
    if (share->next != NULL)
        share->next->link = &share->next;
    all->mu.first = share;
    all->mu.count++;
    mutex_unlock(&all->mu.lock);
}

void memtable_share_leave(struct memtable_share *share)
{
    struct shared_memtables *all = share->all;
    if (all == NULL)
        return;
    mutex_lock(&all->mu.lock);
    if (share->link != NULL) {
        *share->link = share->next;
        if (share->next != NULL)
            share->next->link = share->link;
        all->mu.count--;
    }
    mutex_unlock(&all->mu.lock);
}

void memtable_share_rotated(struct memtable_share *share, bool failed)
{
    struct env *env = share->background->core->env;
    atomic_store(&share->ask_after_us, failed ? env_mono_us(env) + ASK_AGAIN_US : 0);
    atomic_store(&share->flush_wanted, false);
}
