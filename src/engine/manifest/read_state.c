/*
 * The read-write lock over the memtables is in struct read_state_slot. It guards which memtables
 * and tables are current: read_state_slot_acquire takes it shared, and read_state_slot_replace
 * exclusively. Both are near the end of this file. The lock has one stripe for each processor, so
 * that readers share no cache line: a reader takes its own stripe, and a writer takes all.
 *
 * "Read path" in engine/read/README.md explains why the visible sequence is read under
 * that lock too.
 */
#include "engine/manifest/read_state.h"

#include <assert.h>
#include <stdlib.h>

#include "os/thread.h"

enum varve_status read_state_new(struct read_state **ret_read_state)
{
    struct read_state *read_state = calloc(1, sizeof *read_state);
    if (read_state == NULL)
        return status_raise(VARVE_NO_MEMORY);
    atomic_init(&read_state->references, 1);
    *ret_read_state = read_state;
    return VARVE_OK;
}

/* Adds a full memtable to those that wait for their flush, and takes a reference to it. */
static void waiting_add(struct read_state *read_state, struct memtable *memtable)
{
    assert(read_state->waiting_count < READ_STATE_WAITING_MAX);
    memtable_ref(memtable);
    read_state->waiting[read_state->waiting_count++] = memtable;
}

/* Adds a list of range tombstones, unless it is NULL, and takes a reference to it. */
static void ranges_add(struct read_state *read_state, struct tombstone_list *list)
{
    if (list != NULL)
        read_state->tombstone_lists[read_state->tombstone_list_count++] = tombstone_list_ref(list);
}

void read_state_gather_ranges(struct read_state *read_state)
{
    ranges_add(read_state, memtable_ranges(read_state->active));
    for (size_t i = 0; i < read_state->waiting_count; i++)
        ranges_add(read_state, memtable_ranges(read_state->waiting[i]));
    ranges_add(read_state, read_state->version->ranges);
}

size_t read_state_range_count(const struct read_state *read_state)
{
    size_t count = 0;
    for (size_t i = 0; i < read_state->tombstone_list_count; i++)
        count += read_state->tombstone_lists[i]->count;
    return count;
}

uint64_t read_state_oldest_sequence(const struct read_state *read_state, uint64_t last_sequence)
{
    /* An empty memtable reports 0. */
    uint64_t oldest = last_sequence + 1, first = 0, last = 0;
    for (size_t i = 0; i < read_state->waiting_count; i++) {
        memtable_sequences(read_state->waiting[i], &first, &last);
        if (first != 0 && first < oldest)
            oldest = first;
    }
    memtable_sequences(read_state->active, &first, &last);
    if (first != 0 && first < oldest)
        oldest = first;
    return oldest;
}

uint64_t read_state_logged_range(const struct read_state *read_state, uint64_t sequence)
{
    struct tombstone_view view = read_state_ranges(read_state, sequence);
    if (read_state->version->ranges != NULL)
        view.count--; /* the version's list is the last */
    return tombstone_view_newest(view);
}

void read_state_follow(struct read_state *read_state, const struct read_state *before,
                       struct version *version, struct memtable *active,
                       const struct memtable *flushed)
{
    assert(before != NULL || active != NULL);
    if (before != NULL && active != NULL)
        waiting_add(read_state, before->active);
    for (size_t i = 0; before != NULL && i < before->waiting_count; i++)
        if (before->waiting[i] != flushed)
            waiting_add(read_state, before->waiting[i]);
    read_state->active = active != NULL ? active : before->active;
    memtable_ref(read_state->active);
    read_state->version = version;
    version_ref(version);
    read_state_gather_ranges(read_state);
}

void read_state_ref(struct read_state *read_state)
{
    atomic_fetch_add_explicit(&read_state->references, 1, memory_order_relaxed);
}

void read_state_unref(struct read_state *read_state)
{
    if (read_state == NULL ||
        atomic_fetch_sub_explicit(&read_state->references, 1, memory_order_acq_rel) != 1)
        return;
    memtable_unref(read_state->active);
    for (size_t i = 0; i < read_state->waiting_count; i++)
        memtable_unref(read_state->waiting[i]);
    version_unref(read_state->version);
    for (size_t i = 0; i < read_state->tombstone_list_count; i++)
        tombstone_list_unref(read_state->tombstone_lists[i]);
    free(read_state);
}

void read_state_stripe_unref(struct read_state_stripe *stripe)
{
    if (stripe != NULL &&
        atomic_fetch_sub_explicit(&stripe->references, 1, memory_order_acq_rel) == 1)
        read_state_unref(stripe->read_state);
}

void read_state_slot_init(struct read_state_slot *slot)
{
    *slot = (struct read_state_slot){0};
    mutex_init(&slot->change);
    for (size_t i = 0; i < PROCESSOR_STRIPES; i++)
        rwlock_init(&slot->rw.stripes[i].lock);
}

void read_state_slot_deinit(struct read_state_slot *slot)
{
    read_state_unref(read_state_slot_replace(slot, NULL));
    for (size_t i = 0; i < PROCESSOR_STRIPES; i++)
        rwlock_deinit(&slot->rw.stripes[i].lock);
    mutex_deinit(&slot->change);
}

struct read_state_stripe *read_state_slot_stripe(struct read_state_slot *slot,
                                                 uint64_t *ret_sequence)
{
    const unsigned own = processor_stripe();
    rwlock_read_lock(&slot->rw.stripes[own].lock);
    struct read_state_stripe *stripe = &slot->rw.read_state->stripes[own];
    atomic_fetch_add_explicit(&stripe->references, 1, memory_order_relaxed);
    *ret_sequence = atomic_load_explicit(&slot->visible, memory_order_acquire);
    rwlock_read_unlock(&slot->rw.stripes[own].lock);
    return stripe;
}

struct read_state *read_state_slot_acquire(struct read_state_slot *slot, uint64_t *ret_sequence)
{
    struct rwlock *lock = &slot->rw.stripes[processor_stripe()].lock;
    rwlock_read_lock(lock);
    struct read_state *read_state = slot->rw.read_state;
    read_state_ref(read_state);
    *ret_sequence = atomic_load_explicit(&slot->visible, memory_order_acquire);
    rwlock_read_unlock(lock);
    return read_state;
}

/* To avoid contention, readers count their references to a read state in one counter (stripe) per
 * processor. The slot itself holds one reference in each stripe. So a stripe's count reaches 0 only
 * once, after the next replacement, and the stripe then releases the read state. */
struct read_state *read_state_slot_replace(struct read_state_slot *slot,
                                           struct read_state *read_state) LOCKS_UNCHECKED
{
    /* Each stripe holds one reference to the read state. */
    for (size_t i = 0; read_state != NULL && i < PROCESSOR_STRIPES; i++) {
        read_state_ref(read_state);
        read_state->stripes[i].read_state = read_state;
        atomic_init(&read_state->stripes[i].references, 1);
    }

    /* A reader takes one of the locks, so the swap needs all. */
    for (size_t i = 0; i < PROCESSOR_STRIPES; i++)
        rwlock_write_lock(&slot->rw.stripes[i].lock);
    struct read_state *before = slot->rw.read_state;
    slot->rw.read_state = read_state;
    for (size_t i = 0; i < PROCESSOR_STRIPES; i++)
        rwlock_write_unlock(&slot->rw.stripes[i].lock);

    /* Drop the slot's references in the stripes of the previous read state. */
    for (size_t i = 0; before != NULL && i < PROCESSOR_STRIPES; i++)
        read_state_stripe_unref(&before->stripes[i]);
    return before;
}

size_t read_state_slot_largest_waiting_bytes(struct read_state_slot *slot)
{
    uint64_t sequence = 0;
    size_t largest = 0;
    struct read_state *read_state = read_state_slot_acquire(slot, &sequence);
    for (size_t i = 0; i < read_state->waiting_count; i++)
        if (memtable_used_bytes(read_state->waiting[i]) > largest)
            largest = memtable_used_bytes(read_state->waiting[i]);
    read_state_unref(read_state);
    return largest;
}
