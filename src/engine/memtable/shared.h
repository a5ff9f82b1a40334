/*
 * engine/memtable/shared.h: counts the memtable memory of many stores against one limit, and asks
 * the store with the largest memtable for a flush. Never waits; write/room.c does. See "Many
 * stores" in DESIGN.md. Thread safe except for init and deinit.
 */
#ifndef ENGINE_MEMTABLE_SHARED_H
#define ENGINE_MEMTABLE_SHARED_H

#include <stdatomic.h>
#include <stdbool.h>

#include "base/memory_meter.h"
#include "os/sync.h"

/* The size of a memtable's allocation chunks in stores that share memory. Even an empty memtable
 * has a chunk. So chunks are small, and one per store does not count against the limit. */
#define SHARED_CHUNK_BYTES ((size_t)32 << 10)

struct background;
struct memtable_pool;

struct shared_memtables {
    size_t limit_bytes;
    _Atomic int64_t bytes;
    struct {
        struct mutex lock;
        struct memtable_share *first;
        size_t count;
    } mu;
};
void shared_memtables_init(struct shared_memtables *all, size_t limit_bytes);
void shared_memtables_deinit(struct shared_memtables *all); /* asserts that nothing is charged */
size_t shared_memtables_bytes(const struct shared_memtables *all);
size_t shared_memtables_stores(struct shared_memtables *all);

/* True if `more_bytes` fit into the limit. Asks for a flush well before the limit is reached. The
 * caller may hold its wal.lock. */
bool shared_memtables_make_room(struct shared_memtables *all, size_t more_bytes);

/* One store's share of the memtable memory. Zeroed in a store that shares nothing. */
struct memtable_share {
    struct memory_meter meter; /* must be first */
    struct shared_memtables *all;
    struct memtable_pool *pool;
    struct background *background;
    struct memtable_share *next, **link; /* guarded by the lock of `all` */
    _Atomic int64_t bytes;
    atomic_bool flush_wanted; /* the store's next flush job rotates the memtable first */
    /* No flush requests until this monotonic time; set after a failed rotation. */
    _Atomic uint64_t ask_after_us;
};
/* Makes the memory of `pool` count against the limit of `all`. The pool must have no memtable yet.
 * All arguments are borrowed. */
void memtable_share_init(struct memtable_share *share, struct shared_memtables *all,
                         struct memtable_pool *pool, struct background *background);

/* From join until leave, other stores may schedule a flush of this store. Leaving does nothing if
 * the store has not joined. */
void memtable_share_join(struct memtable_share *share);
void memtable_share_leave(struct memtable_share *share);

/* Clears `flush_wanted`. If the rotation failed, flush requests go to other stores for a while. */
void memtable_share_rotated(struct memtable_share *share, bool failed);

#endif
