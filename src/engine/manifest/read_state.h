/*
 * engine/manifest/read_state.h: the read state references everything that a read needs: the active
 * memtable, the memtables waiting for a flush, and the version. A read state is immutable except
 * for its reference count; each change publishes a new one.
 */
#ifndef ENGINE_MANIFEST_READ_STATE_H
#define ENGINE_MANIFEST_READ_STATE_H

#include <stdatomic.h>

#include "base/cache_line.h"
#include "engine/memtable/memtable.h"
#include "engine/table/version.h"
#include "os/mutex.h"
#include "os/thread.h"

/* Far more than the option max_memtables allows, because a memtable is rotated early when a frame
 * cannot be written completely on a full disk. */
#define READ_STATE_WAITING_MAX 128

struct read_state {
    _Atomic uint32_t references;
    /* Reads count their references by processor. A stripe that has any holds one of those above. */
    struct read_state_stripe {
        struct cache_line_pad pad;
        _Atomic uint32_t references;
        struct read_state *read_state;
    } stripes[PROCESSOR_STRIPES];
    struct cache_line_pad pad;
    struct memtable *active;
    struct version *version;
    size_t waiting_count, tombstone_list_count;
    struct memtable *waiting[READ_STATE_WAITING_MAX]; /* newest first */
    /* The lists of range tombstones of the version and the memtables, without the empty ones. */
    struct tombstone_list *tombstone_lists[READ_STATE_WAITING_MAX + 2];
};

/* Returns an empty read state, to be filled by read_state_follow. The caller owns its one
 * reference. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status read_state_new(struct read_state **ret_read_state);

/* Fills `read_state` as the successor of `before` (NULL for the first), taking its own references.
 * If `active` is set, it becomes the active memtable, and the previous one joins the waiting list,
 * which must have room. If `flushed` is set, it is left out of that list. Cannot fail. */
void read_state_follow(struct read_state *read_state, const struct read_state *before,
                       struct version *version, struct memtable *active,
                       const struct memtable *flushed);
/* Takes the range tombstones from the version and the memtables. Part of read_state_follow. */
void read_state_gather_ranges(struct read_state *read_state);

/* What a reader at `sequence` sees of the range tombstones. Borrowed from the read state. */
static inline struct tombstone_view read_state_ranges(const struct read_state *read_state,
                                                      uint64_t sequence)
{
    return (struct tombstone_view){read_state->tombstone_lists, read_state->tombstone_list_count,
                                   sequence};
}

size_t read_state_range_count(const struct read_state *read_state);
/* Returns the sequence from which on the memtables have all writes. `last_sequence` is the store's
 * newest. */
uint64_t read_state_oldest_sequence(const struct read_state *read_state, uint64_t last_sequence);
/* Returns the newest sequence, up to `sequence`, of a range tombstone that has not been flushed; 0:
 * none. */
uint64_t read_state_logged_range(const struct read_state *read_state, uint64_t sequence);
void read_state_ref(struct read_state *read_state);
/* Drops a reference; accepts NULL. It may remove files, so the caller must hold no lock. The one
 * exception is that it may hold the WAL's locks during a commit, a WAL rotation, or a seal. */
void read_state_unref(struct read_state *read_state);

/* Holds the current read state and the visible sequence. The read-write lock has a stripe for each
 * processor: a reader takes one in shared mode, a writer takes all. */
struct read_state_slot {
    struct mutex change; /* held while the next read state is made and published */
    struct {
        struct {
            struct cache_line_pad pad;
            struct rwlock lock;
        } stripes[PROCESSOR_STRIPES];
        struct cache_line_pad pad;
        struct read_state *read_state GUARDED;
    } rw;
    _Atomic uint64_t visible; /* the newest published sequence */
};
void read_state_slot_init(struct read_state_slot *slot);
void read_state_slot_deinit(struct read_state_slot *slot); /* drops the read state */

/* Returns the current read state, referenced, and the newest sequence visible in it. Both are read
 * under one lock, so they are consistent. */
struct read_state *read_state_slot_acquire(struct read_state_slot *slot, uint64_t *ret_sequence);

/* Like read_state_slot_acquire, for gets and iterators. The reference is counted in this
 * processor's stripe, so that readers do not contend for one counter. */
struct read_state_stripe *read_state_slot_stripe(struct read_state_slot *slot,
                                                 uint64_t *ret_sequence);
void read_state_stripe_unref(struct read_state_stripe *stripe); /* like read_state_unref */

/* Publishes `read_state` and takes over its reference. `change` must be held. Returns the previous
 * read state (NULL on the first call); the caller must unref it after releasing all locks. */
struct read_state *read_state_slot_replace(struct read_state_slot *slot,
                                           struct read_state *read_state);

/* The size of the largest memtable that waits for its flush; 0 if there is none. */
size_t read_state_slot_largest_waiting_bytes(struct read_state_slot *slot);

#endif
