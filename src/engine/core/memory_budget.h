/*
 * engine/core/memory_budget.h: accounts for the memory of a store, by kind, against one limit. It
 * never blocks and refuses nothing. "Memory" in README.md says which parts free memory or wait.
 * Thread safe except for init, attach and deinit.
 */
#ifndef ENGINE_CORE_MEMORY_BUDGET_H
#define ENGINE_CORE_MEMORY_BUDGET_H

#include <stdatomic.h>
#include <stddef.h>

#include "base/cache_line.h"
#include "base/memory_meter.h"

enum memory_kind {
    MEMORY_MEMTABLES, /* chunks of active, immutable and pinned memtables, and pooled chunks */
    MEMORY_CACHE,     /* cached blocks, and the cache's hash tables */
    MEMORY_TABLES,    /* index and filter of open tables */
    MEMORY_READS,     /* blocks that are in use but not cached */
    MEMORY_WRITERS,   /* tables being written: output buffer, index, and filter data */
    MEMORY_QUEUE,     /* encoded batches that are queued or being committed */
    MEMORY_KIND_COUNT
};

struct memory_budget {
    size_t limit_bytes;
    struct memory_counter {
        struct memory_meter meter; /* must be first: a pointer to it is cast to memory_counter */
        _Atomic int64_t bytes;
        const _Atomic size_t *attached;
        char pad[CACHE_LINE_BYTES - sizeof(struct memory_meter) - sizeof(_Atomic int64_t) -
                 sizeof(void *)];
    } counters[MEMORY_KIND_COUNT]; /* each in a cache line of its own */
};
void memory_budget_init(struct memory_budget *budget, size_t limit_bytes);
/* Asserts that everything has been given back. A zeroed budget is allowed. */
void memory_budget_deinit(struct memory_budget *budget);

/* Includes the external counter `*bytes` in the usage of `kind`. The counter's owner keeps it up to
 * date. Each kind can have one such counter, which is borrowed until deinit. */
void memory_budget_attach(struct memory_budget *budget, enum memory_kind kind,
                          const _Atomic size_t *bytes);

/* Adds `bytes` of that kind; a negative number gives memory back. */
void memory_budget_charge(struct memory_budget *budget, enum memory_kind kind, int64_t bytes);
/* Returns a meter that charges `kind`, for code that does not know the budget. Valid until
 * deinit. */
struct memory_meter *memory_budget_meter(struct memory_budget *budget, enum memory_kind kind);

size_t memory_budget_used_by(const struct memory_budget *budget, enum memory_kind kind);
size_t memory_budget_used(const struct memory_budget *budget); /* of all kinds */

/* True if the current usage plus `more_bytes` exceeds 90 % of the limit. */
bool memory_budget_is_near(const struct memory_budget *budget, size_t more_bytes);
/* True if the current usage plus `more_bytes` exceeds the limit. */
bool memory_budget_is_over(const struct memory_budget *budget, size_t more_bytes);

/* How much cached blocks and open tables may use together, so that the total including `more_bytes`
 * is at most 90 % of the limit. */
size_t memory_budget_cache_room(const struct memory_budget *budget, size_t more_bytes);

#endif
