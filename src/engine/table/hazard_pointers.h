/*
 * engine/table/hazard_pointers.h: pins cached objects without a lock, and without writing to a
 * cache line that other processors use. "Pins" in README.md explains the design. Thread safe.
 */
#ifndef ENGINE_TABLE_HAZARD_POINTERS_H
#define ENGINE_TABLE_HAZARD_POINTERS_H

#include <stdatomic.h>
#include <stdint.h>

#include "base/cache_line.h"
#include "os/thread.h"

#define HAZARD_SLOTS 16u /* for each processor */

/* The first member of an object that can be pinned. Once it was offered, its memory must remain
 * such an object for as long as the hazards exist, because a stale hint may point to it. */
struct hazard_object {
    _Atomic(const void *) hint; /* the only hint through which it may be pinned; NULL: none */
    _Atomic uint32_t references;
    bool was_offered; /* since the last recall; guarded by the cache's lock */
};

/* Zero it, and set `free`. */
struct hazards {
    /* Called when a pin drops the last reference. */
    void (*free)(struct hazards *hazards, struct hazard_object *object);
    struct hazard_stripe {
        struct cache_line_pad pad;
        _Atomic uint64_t counted;
        _Atomic uintptr_t slots[HAZARD_SLOTS]; /* 0, or an object, perhaps with HAZARD_BIT */
    } stripes[PROCESSOR_STRIPES];
    struct cache_line_pad pad;
};

/* A pin is a pointer to an object that holds a reference, or to a slot, with this bit set. In a
 * slot, the bit says that a recall has added a reference for it. */
#define HAZARD_BIT ((uintptr_t)1)

static inline _Atomic uintptr_t *pin_slot(const void *pin)
{
    return ((uintptr_t)pin & HAZARD_BIT) != 0 ? (_Atomic uintptr_t *)((uintptr_t)pin - HAZARD_BIT)
                                              : NULL;
}

static inline void *pin_object(const void *pin)
{
    _Atomic uintptr_t *slot = pin_slot(pin);
    return (void *)(slot != NULL ? atomic_load_explicit(slot, memory_order_relaxed) & ~HAZARD_BIT
                                 : (uintptr_t)pin);
}

/* Releases a pin of either kind, on any thread. */
static inline void hazards_unpin(struct hazards *hazards, void *pin)
{
    struct hazard_object *object = pin;
    if (pin_slot(pin) != NULL) {
        const uintptr_t held = atomic_exchange(pin_slot(pin), 0);
        if ((held & HAZARD_BIT) == 0)
            return;
        object = (struct hazard_object *)(held - HAZARD_BIT);
    }
    if (atomic_fetch_sub_explicit(&object->references, 1, memory_order_acq_rel) == 1)
        hazards->free(hazards, object);
}

/* Pins the cached object that `hint` points to, without a lock, by a hazard pointer. Returns the
 * pin for hazards_unpin. Returns NULL if no object is offered through the hint, or if the processor
 * has no free slot; the caller then asks the cache. A hint begins as NULL and serves one key of one
 * cache. With `counts`, hazards_counted includes this pin. */
void *hazards_pin(struct hazards *hazards, _Atomic(void *) *hint, bool counts);
uint64_t hazards_counted(const struct hazards *hazards);

/* The next three functions need the lock under which the cache adds references to the object, and
 * the cache must hold a reference of its own. */

/* Lets readers pin the object through `hint`. */
static inline void hazard_offer(struct hazard_object *object, _Atomic(void *) *hint)
{
    object->was_offered = true;
    atomic_store(&object->hint, hint);
    atomic_store_explicit(hint, object, memory_order_release);
}

/* Sends later readers to the cache. Existing pins stay as they are. */
static inline void hazard_withdraw(struct hazard_object *object)
{
    if (object->was_offered)
        atomic_store(&object->hint, NULL);
}

/* Withdraws the object, and adds a reference for each slot that pins it. Returns true if there are
 * references besides the cache's. */
bool hazards_recall(struct hazards *hazards, struct hazard_object *object);

#endif
