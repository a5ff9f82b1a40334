/*
 * Hazard pointers (Michael, 2004) in front of reference counts. A reader writes its slot and then
 * reads the object's hint; a recall clears the hint and then reads all slots. These four accesses
 * are sequentially consistent, so at least one of the two sees the other.
 */
#include "engine/table/hazard_pointers.h"

#include "os/thread.h"

void *hazards_pin(struct hazards *hazards, _Atomic(void *) *hint, bool counts)
{
    struct hazard_object *object = atomic_load_explicit(hint, memory_order_acquire);
    if (object == NULL)
        return NULL;
    /* No load of the object can begin before the atomic exchange below, but a prefetch can. */
    __builtin_prefetch(object);
    __builtin_prefetch((const char *)object + CACHE_LINE_BYTES);

    /* Announce the object in a free slot of this processor, where hazards_recall will see it. */
    struct hazard_stripe *stripe = &hazards->stripes[processor_stripe()];
    for (_Atomic uintptr_t *slot = stripe->slots; slot < stripe->slots + HAZARD_SLOTS; slot++) {
        uintptr_t held = atomic_load_explicit(slot, memory_order_relaxed);
        if (held != 0 || !atomic_compare_exchange_strong(slot, &held, (uintptr_t)object))
            continue;

        /* The pin is the slot's address, tagged to tell it from a pointer to an object. */
        void *pin = (void *)((uintptr_t)slot + HAZARD_BIT);

        /* The object may have been withdrawn or reused before the slot was written. It then no
         * longer records this hint. */
        if (atomic_load(&object->hint) != hint) {
            hazards_unpin(hazards, pin);
            return NULL;
        }
        if (counts)
            atomic_fetch_add_explicit(&stripe->counted, 1, memory_order_relaxed);
        return pin;
    }
    return NULL; /* all slots are in use */
}

uint64_t hazards_counted(const struct hazards *hazards)
{
    uint64_t sum = 0;
    for (size_t i = 0; i < PROCESSOR_STRIPES; i++)
        sum += atomic_load_explicit(&hazards->stripes[i].counted, memory_order_relaxed);
    return sum;
}

/* Gives a reference to the slot, if it still pins the object. The reference is added first, because
 * the reader may drop it as soon as the bit is set. */
static void slot_convert(_Atomic uintptr_t *slot, struct hazard_object *object)
{
    uintptr_t held = (uintptr_t)object;
    atomic_fetch_add(&object->references, 1);
    if (!atomic_compare_exchange_strong(slot, &held, held + HAZARD_BIT))
        atomic_fetch_sub(&object->references, 1);
}

bool hazards_recall(struct hazards *hazards, struct hazard_object *object)
{
    hazard_withdraw(object);
    for (size_t i = 0; object->was_offered && i < PROCESSOR_STRIPES; i++)
        for (size_t s = 0; s < HAZARD_SLOTS; s++)
            if (atomic_load(&hazards->stripes[i].slots[s]) == (uintptr_t)object)
                slot_convert(&hazards->stripes[i].slots[s], object);
    object->was_offered = false;
    return atomic_load_explicit(&object->references, memory_order_acquire) > 1;
}
