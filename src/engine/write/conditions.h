/*
 * engine/write/conditions.h: the conditions of a batch, validated atomically with its commit.
 *
 * Reading keys under wal.lock could block all writers on the disk. So a batch's keys are read
 * before it is queued, without a lock. Under the lock only later writes are checked, which are in
 * the memtables (optimistic concurrency control: Kung and Robinson, 1981).
 */
#ifndef ENGINE_WRITE_CONDITIONS_H
#define ENGINE_WRITE_CONDITIONS_H

#include <stddef.h>
#include <stdint.h>

#include <varve/slice.h>

#include "base/status.h"
#include "engine/manifest/read_state.h"
#include "engine/read/lookup.h"
#include "engine/write/batch.h"

/* The maximum number of attempts to read a batch's condition keys without the WAL's lock. If a
 * flush makes every attempt stale, the keys are read under the lock. */
#define CONDITION_READS_MAX THRESHOLD(4u, 2)

/* An index of keys with their revisions. A commit group uses one to track the keys that its earlier
 * members will write (the pending-write index). A zeroed struct is empty. Keys are borrowed. */
struct key_index {
    struct key_slot *slots;
    size_t slot_count; /* a power of two; 0: none yet */
    size_t used;
};
void key_index_deinit(struct key_index *index);

/* Records the state that each key of an encoded batch will have once the batch is committed with
 * `sequence`. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status key_index_set_batch(struct key_index *index, struct varve_slice batch,
                                                 uint64_t sequence);

/* False if the key is not in the index. `ret_value` may be NULL; it is borrowed from its batch. */
bool key_index_get(const struct key_index *index, struct varve_slice key,
                   struct key_state *ret_state, struct varve_slice *ret_value);

/*
 * Conditions.
 */

struct condition {
    /* Where the condition's data begins in the batch's conditions.bytes: revisions, then key. */
    size_t offset;
    uint32_t revision_count;
    uint32_t key_bytes;
    bool negated;
    bool held;
    bool is_watched;           /* see varve_batch_watch_last_check */
    uint64_t read_since;       /* see varve_batch_check_since */
    uint64_t read_expires_ms;  /* the expiry that this read found, in store time; or 0 */
    struct key_state observed; /* the key's state as of conditions.sequence */
    uint64_t current;          /* the key's revision at validation */
};

static inline struct condition *condition_at(const struct varve_batch *batch, size_t index)
{
    return (struct condition *)(void *)batch->conditions.checks.data + index;
}

static inline struct varve_slice condition_key(const struct varve_batch *batch,
                                               const struct condition *condition)
{
    return varve_slice_of(batch->conditions.bytes.data + condition->offset +
                              condition->revision_count * sizeof(uint64_t),
                          condition->key_bytes);
}

/* Appends the batch's conditions to `out`, as FORMAT.md says under "Batch". VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status conditions_encode(const struct varve_batch *batch, struct buf *out);
/* Takes conditions from the front of `in`, and adds them to the batch. VARVE_CORRUPT,
 * VARVE_UNSUPPORTED, VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status conditions_decode(struct varve_batch *batch, struct varve_slice *in);

/* Reads the keys of all conditions from one read state, and stores their states and its sequence in
 * the batch. Fails with VARVE_IO, VARVE_CORRUPT, VARVE_NO_MEMORY, VARVE_NO_FILES or a failure of
 * the batch's varve_check_fn. With `must_not_wait`, returns VARVE_WOULD_BLOCK if a read needs the
 * disk or there is too much data to decompress. */
MUST_CHECK enum varve_status conditions_observe(const struct lookup_env *env,
                                                struct varve_batch *batch, bool must_not_wait);

/* Saves the lookups of conditions_observe if the batch's author has just read all condition keys
 * itself. It says so by setting each condition's `read_since`, which asserts that the key had the
 * condition's first revision, and the expiry `read_expires_ms`, at that store revision or later.
 * This function records those as the keys' observed states.
 *
 * Returns false if a condition has no `read_since`. What was recorded is meaningless then, and the
 * caller must replace it by calling conditions_observe. */
bool conditions_adopt_reads(struct varve_batch *batch);

/* Validates the conditions at time `now_ms`, using only the states that conditions_observe read. */
bool conditions_hold_observed(struct varve_batch *batch, uint64_t now_ms);

/* True if the memtables of `read_state` contain every write since the batch's condition keys were
 * read, so that the conditions can be validated without reading a table. False if a flush has taken
 * some of those writes away. `last_sequence` is the store's newest sequence. */
bool conditions_are_covered(const struct varve_batch *batch, const struct read_state *read_state,
                            uint64_t last_sequence);

/* Sets *ret_hold to whether all conditions of the batch hold. conditions_are_covered must be true.
 * A key's state comes from `pending` (the writes of earlier batches in the commit group), else from
 * the memtables, else from conditions_observe. The caller holds the lock under which the batch will
 * be committed. */
MUST_CHECK enum varve_status conditions_validate(struct varve_batch *batch,
                                                 const struct read_state *read_state,
                                                 const struct key_index *pending, uint64_t now_ms,
                                                 bool *ret_hold);

#endif
