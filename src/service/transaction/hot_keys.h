/*
 * service/transaction/hot_keys.h: remembers for a moment the keys that several requests have read
 * and written in one turn of the commit thread. A commit with a condition on such a key would
 * nearly always lose. It is only a hint: a key may be forgotten early. Thread safe.
 */
#ifndef SERVICE_TRANSACTION_HOT_KEYS_H
#define SERVICE_TRANSACTION_HOT_KEYS_H

#include <stdatomic.h>
#include <stdint.h>

#include <varve/slice.h>

#define HOT_KEYS_MAX 256u

/* A hash table in which a key replaces any other in its slot. A zeroed one is empty. */
struct hot_keys {
    struct hot_key {
        _Atomic uint64_t hash;
        _Atomic uint64_t until_ms; /* of monotonic_ms */
    } slots[HOT_KEYS_MAX];
};

void hot_keys_add(struct hot_keys *keys, struct varve_slice key);
bool hot_keys_have(struct hot_keys *keys, struct varve_slice key);

#endif
