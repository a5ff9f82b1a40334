/* A slot's hash and deadline are not read atomically together. If they belong to different keys,
 * the result is a wrong hint, which is harmless. */
#include "service/transaction/hot_keys.h"

#include "base/hash.h"
#include "os/clock.h"

/* Longer than most syncs, so that a key stays hot from one turn to the next. */
#define HOT_MS 200u

void hot_keys_add(struct hot_keys *keys, struct varve_slice key)
{
    const uint64_t hash = hash_for_table(key);
    struct hot_key *slot = &keys->slots[hash % HOT_KEYS_MAX];
    atomic_store_explicit(&slot->hash, hash, memory_order_relaxed);
    atomic_store_explicit(&slot->until_ms, monotonic_ms() + HOT_MS, memory_order_relaxed);
}

bool hot_keys_have(struct hot_keys *keys, struct varve_slice key)
{
    const uint64_t hash = hash_for_table(key);
    struct hot_key *slot = &keys->slots[hash % HOT_KEYS_MAX];
    return atomic_load_explicit(&slot->hash, memory_order_relaxed) == hash &&
           monotonic_ms() < atomic_load_explicit(&slot->until_ms, memory_order_relaxed);
}
