/*
 * conditions_observe reads the state of each key as of `sequence`. A memtable contains all writes
 * of a contiguous range of sequences. So if the oldest memtable in the read state begins at or
 * before sequence + 1, every later write of the key is in a memtable, and the newest write gives
 * the key's state. If there is no such write, the key has not changed.
 */
#include "engine/write/conditions.h"

#include <assert.h>
#include <stdlib.h>

#include "base/hash.h"
#include "base/minmax.h"
#include "engine/core/store_clock.h"
#include "engine/read/prefetch.h"
#include "format/batch_codec.h"
#include "format/entry.h"

/*
 * A hash table with open addressing, at most half full.
 */

#define SLOTS_MIN 64u

struct key_slot {
    struct varve_slice key; /* key.data is NULL in a free slot */
    struct key_state state;
    struct varve_slice value; /* only from key_index_set_batch */
};

void key_index_deinit(struct key_index *index)
{
    free(index->slots);
    *index = (struct key_index){0};
}

/* Returns the key's slot, or the free slot where it would be inserted. */
static struct key_slot *slot_find(const struct key_index *index, struct varve_slice key)
{
    size_t at = hash_for_table(key) & (index->slot_count - 1);
    while (index->slots[at].key.data != NULL && varve_slice_compare(index->slots[at].key, key) != 0)
        at = (at + 1) & (index->slot_count - 1);
    return &index->slots[at];
}

/* Reserves room for `more` new keys, so that key_index_set cannot fail. VARVE_NO_MEMORY. */
static enum varve_status key_index_reserve(struct key_index *index, size_t more)
{
    struct key_index grown = {.slot_count = max_u64(index->slot_count, SLOTS_MIN)};
    while ((index->used + more) * 2 > grown.slot_count) /* keep the table at most half full */
        grown.slot_count *= 2;
    if (grown.slot_count == index->slot_count)
        return VARVE_OK;
    grown.slots = calloc(grown.slot_count, sizeof *grown.slots);
    if (grown.slots == NULL)
        return status_raise(VARVE_NO_MEMORY);
    for (size_t i = 0; i < index->slot_count; i++)
        if (index->slots[i].key.data != NULL)
            *slot_find(&grown, index->slots[i].key) = index->slots[i];
    grown.used = index->used;
    free(index->slots);
    *index = grown;
    return VARVE_OK;
}

static void key_index_set(struct key_index *index, struct key_slot content)
{
    struct key_slot *slot = slot_find(index, content.key);
    if (slot->key.data == NULL)
        index->used++;
    *slot = content;
}

enum varve_status key_index_set_batch(struct key_index *index, struct varve_slice batch,
                                      uint64_t sequence)
{
    struct batch_reader reader = {0};
    struct batch_op op = {0};

    RETURN_UNLESS_OK(batch_reader_init(&reader, batch));
    RETURN_UNLESS_OK(key_index_reserve(index, reader.count));
    for (;;) {
        const enum varve_status status = batch_reader_next(&reader, &op);
        if (status != VARVE_OK)
            return status == VARVE_END ? VARVE_OK : status;

        /* Revision 0 stands for an absent key. A range deletion names no single key. */
        const struct key_state state = {.revision = op.kind == ENTRY_DELETE ? 0 : sequence,
                                        .expires_ms = op.attributes.expires_at_ms};
        if (op.kind != ENTRY_DELETE_RANGE)
            key_index_set(index, (struct key_slot){op.key, state, op.value});
    }
}

bool key_index_get(const struct key_index *index, struct varve_slice key,
                   struct key_state *ret_state, struct varve_slice *ret_value)
{
    if (index->slot_count == 0)
        return false;
    const struct key_slot *slot = slot_find(index, key);
    if (slot->key.data == NULL)
        return false;
    *ret_state = slot->state;
    if (ret_value != NULL)
        *ret_value = slot->value;
    return true;
}

/*
 * Conditions.
 */

/* A thread that must not block reads no further condition keys once their values exceed this size,
 * because decompressing more takes too long. */
#define NON_BLOCKING_BYTES_MAX THRESHOLD(1u << 20, 8 << 10)

/* The first byte of an encoded condition. Only a replica's batches have the last three kinds. */
#define KIND_IS 0u           /* the key has one of the revisions */
#define KIND_IS_NOT 1u       /* it has none of them */
#define KIND_METADATA 2u     /* the store's replica metadata has this revision */
#define KIND_INCREMENT 3u    /* no condition: the first operation is an increment by this amount */
#define KIND_INCREMENT_AT 4u /* the same for the operation at this position; needs format 4 */

enum varve_status varve_batch_check_since(struct varve_batch *batch,
                                          const struct varve_check *check,
                                          struct varve_earlier_read read)
{
    if (check->key.size == 0 || check->revision_count == 0)
        return status_raise(VARVE_INVALID);
    if (check->key.size > VARVE_KEY_BYTES_MAX || check->revision_count > UINT32_MAX)
        return status_raise(VARVE_TOO_LARGE);
    const struct condition condition = {
        .offset = batch->conditions.bytes.size,
        .revision_count = (uint32_t)check->revision_count,
        .key_bytes = (uint32_t)check->key.size,
        .negated = check->kind == VARVE_CHECK_IS_NOT,
        .read_since = read.since,
        /* `same_expiry` is in store time, so the clock's offset doesn't matter. */
        .read_expires_ms = expiry_to_store(read.same_expiry, /* clock_offset_ms */ 0),
    };
    struct buf *bytes = &batch->conditions.bytes;
    enum varve_status status =
        buf_append(bytes, check->revisions, check->revision_count * sizeof(uint64_t));
    if (status == VARVE_OK)
        status = buf_append_slice(bytes, check->key);
    if (status == VARVE_OK)
        status = buf_append(&batch->conditions.checks, &condition, sizeof condition);
    if (status != VARVE_OK) {
        bytes->size = condition.offset; /* leave the batch as it was */
        return status;
    }
    batch->conditions.count++;
    return VARVE_OK;
}

void varve_batch_watch_last_check(struct varve_batch *batch)
{
    condition_at(batch, batch->conditions.count - 1)->is_watched = true;
}

enum varve_status varve_batch_check(struct varve_batch *batch, const struct varve_check *check)
{
    return varve_batch_check_since(batch, check, (struct varve_earlier_read){0});
}

static enum varve_status increment_encode(const struct increment *increment, struct buf *out)
{
    if (increment->position == 0) {
        RETURN_UNLESS_OK(buf_append_byte(out, KIND_INCREMENT));
    } else {
        RETURN_UNLESS_OK(buf_append_byte(out, KIND_INCREMENT_AT));
        RETURN_UNLESS_OK(buf_append_varint(out, increment->position));
    }
    return buf_append_fixed64(out, (uint64_t)increment->amount);
}

enum varve_status conditions_encode(const struct varve_batch *batch, struct buf *out)
{
    const bool has_metadata = batch->metadata.required != 0;
    RETURN_UNLESS_OK(
        buf_append_varint(out, batch->conditions.count + has_metadata + increment_count(batch)));

    /* The increments and the required revision of the replica metadata have no key. */
    for (size_t i = 0; i < increment_count(batch); i++)
        RETURN_UNLESS_OK(increment_encode(increment_at(batch, i), out));
    if (has_metadata) {
        RETURN_UNLESS_OK(buf_append_byte(out, KIND_METADATA));
        RETURN_UNLESS_OK(buf_append_varint(out, batch->metadata.required));
    }

    for (size_t i = 0; i < batch->conditions.count; i++) {
        const struct condition *condition = condition_at(batch, i);
        const uint8_t *revisions = batch->conditions.bytes.data + condition->offset;
        RETURN_UNLESS_OK(buf_append_byte(out, condition->negated ? KIND_IS_NOT : KIND_IS));
        RETURN_UNLESS_OK(buf_append_prefixed(out, condition_key(batch, condition)));
        RETURN_UNLESS_OK(buf_append_varint(out, condition->revision_count));
        for (size_t r = 0; r < condition->revision_count; r++)
            RETURN_UNLESS_OK(
                buf_append_varint(out, fixed64_decode(revisions + r * sizeof(uint64_t))));
    }
    return VARVE_OK;
}

/* Takes an increment from `in`. Its position must be above those of the earlier ones. */
static enum varve_status increment_decode(struct varve_batch *batch, uint8_t kind,
                                          struct varve_slice *in)
{
    const size_t count = increment_count(batch);
    uint64_t position = 0, amount = 0;
    if (kind == KIND_INCREMENT_AT && (!slice_take_varint(in, &position) || position == 0))
        return status_raise(VARVE_CORRUPT);
    if (!slice_take_fixed64(in, &amount) || count == VARVE_BATCH_INCREMENTS_MAX)
        return status_raise(VARVE_CORRUPT);
    if (count > 0 && position <= increment_at(batch, count - 1)->position)
        return status_raise(VARVE_CORRUPT);

    const struct increment increment = {.position = position, .amount = (int64_t)amount};
    return buf_append(&batch->increments, &increment, sizeof increment);
}

/* Takes the required revision of the replica metadata from `in`. A batch has at most one, and it is
 * not 0. */
static enum varve_status metadata_revision_decode(struct varve_batch *batch, struct varve_slice *in)
{
    if (batch->metadata.required != 0 || !slice_take_varint(in, &batch->metadata.required))
        return status_raise(VARVE_CORRUPT);
    if (batch->metadata.required == 0)
        return status_raise(VARVE_CORRUPT);
    return VARVE_OK;
}

/* Takes one encoded condition from the front of `in`, and adds it to the batch. VARVE_UNSUPPORTED:
 * its kind is unknown. VARVE_CORRUPT, VARVE_NO_MEMORY. */
static enum varve_status condition_decode(struct varve_batch *batch, struct varve_slice *in)
{
    uint8_t kind = 0;
    if (!slice_take_byte(in, &kind))
        return status_raise(VARVE_CORRUPT);
    if (kind == KIND_INCREMENT || kind == KIND_INCREMENT_AT)
        return increment_decode(batch, kind, in);
    if (kind == KIND_METADATA)
        return metadata_revision_decode(batch, in);
    if (kind != KIND_IS && kind != KIND_IS_NOT)
        return status_raise(VARVE_UNSUPPORTED);

    /* The other kinds have a key and a list of revisions. */
    struct varve_check check = {.kind = kind == KIND_IS_NOT ? VARVE_CHECK_IS_NOT : VARVE_CHECK_IS};
    uint64_t count = 0, revision = 0;
    if (!slice_take_prefixed(in, &check.key) || !slice_take_varint(in, &count))
        return status_raise(VARVE_CORRUPT);
    buf_clear(&batch->scratch);
    for (; check.revision_count < count; check.revision_count++) {
        if (!slice_take_varint(in, &revision))
            return status_raise(VARVE_CORRUPT);
        RETURN_UNLESS_OK(buf_append(&batch->scratch, &revision, sizeof revision));
    }
    check.revisions = (const uint64_t *)(void *)batch->scratch.data;

    /* A condition that the public function refuses cannot have been encoded from a batch. */
    const enum varve_status status = varve_batch_check(batch, &check);
    if (status != VARVE_OK && status != VARVE_NO_MEMORY)
        return status_raise(VARVE_CORRUPT);
    return status;
}

enum varve_status conditions_decode(struct varve_batch *batch, struct varve_slice *in)
{
    uint64_t count = 0;
    if (!slice_take_varint(in, &count))
        return status_raise(VARVE_CORRUPT);
    for (uint64_t i = 0; i < count; i++)
        RETURN_UNLESS_OK(condition_decode(batch, in));
    return VARVE_OK;
}

void varve_batch_set_check_fn(struct varve_batch *batch, varve_check_fn check_fn, void *context)
{
    batch->conditions.check_fn = check_fn;
    batch->conditions.context = context;
}

bool varve_batch_check_held(const struct varve_batch *batch, size_t index, uint64_t *ret_revision)
{
    assert(index < batch->conditions.count);
    const struct condition *condition = condition_at(batch, index);
    *ret_revision = condition->current;
    return condition->held;
}

static uint64_t state_revision(struct key_state state, uint64_t now_ms)
{
    return expiry_has_passed(state.expires_ms, now_ms) ? 0 : state.revision;
}

/* Returns whether the condition holds for a key in this state, and records that in the
 * condition. */
static bool condition_validate(struct varve_batch *batch, struct condition *condition,
                               struct key_state state, uint64_t now_ms)
{
    const uint8_t *revisions = batch->conditions.bytes.data + condition->offset;
    bool listed = false;

    condition->current = state_revision(state, now_ms);
    if (condition->current != 0 &&
        expiry_has_passed(state.expires_ms, now_ms + STORE_CLOCK_HOLD_MS))
        batch->conditions.needs_time_held = true;
    for (uint32_t i = 0; i < condition->revision_count && !listed; i++)
        listed = fixed64_decode(revisions + i * sizeof(uint64_t)) == condition->current;
    condition->held = listed != condition->negated;
    return condition->held;
}

/* Decides whether another key may be read. `bytes` is the work of the reads so far. */
static enum varve_status check_may_read_more(const struct varve_batch *batch, size_t bytes,
                                             bool must_not_wait)
{
    if (must_not_wait && bytes > NON_BLOCKING_BYTES_MAX)
        return VARVE_WOULD_BLOCK;
    if (batch->conditions.check_fn == NULL)
        return VARVE_OK;
    return batch->conditions.check_fn(batch->conditions.context, bytes);
}

/* Starts the disk reads for the keys of some conditions, from number `first` on. Returns the number
 * of the first one that it has not covered. */
static size_t prefetch_from(const struct lookup_env *env, struct varve_batch *batch,
                            struct read_state *read_state, size_t first)
{
    struct varve_slice keys[VARVE_PREFETCH_KEYS_MAX];
    const size_t count = min_u64(batch->conditions.count - first, VARVE_PREFETCH_KEYS_MAX);
    for (size_t i = 0; i < count; i++)
        keys[i] = condition_key(batch, condition_at(batch, first + i));
    return first + prefetch_keys(env, read_state, batch->conditions.sequence, keys, count,
                                 /* wants_values */ false);
}

/* Reads the state of each condition's key into its `observed`. If `seen` has slots, it caches the
 * states, so that each key is read once. */
static enum varve_status observe_all(const struct lookup_env *env, struct varve_batch *batch,
                                     struct read_state *read_state, bool must_not_wait,
                                     struct key_index *seen)
{
    const uint64_t sequence = batch->conditions.sequence;
    const size_t count = batch->conditions.count;
    size_t bytes = 0, prefetched = 0;

    /* On an event loop and under the WAL's lock, others wait for these reads. So all that they
     * unpack counts against the limit, and not only the values. */
    const bool is_under_lock = batch->conditions.reads >= CONDITION_READS_MAX;
    const unsigned counting = must_not_wait || is_under_lock ? LOOKUP_COUNTS_BLOCKS : 0;

    for (size_t i = 0; i < count; i++) {
        struct condition *condition = condition_at(batch, i);
        struct varve_slice key = condition_key(batch, condition);
        if (key_index_get(seen, key, &condition->observed, NULL))
            continue;
        RETURN_UNLESS_OK(check_may_read_more(batch, bytes, must_not_wait));

        /* A key that needs the disk starts the reads of the next ones together with its own. An
         * event loop starts none, because even that may wait. */
        const bool may_prefetch = !must_not_wait && i >= prefetched && i + 1 < count;
        const unsigned flags =
            counting | (must_not_wait || may_prefetch ? LOOKUP_MUST_NOT_WAIT : 0);
        enum varve_status status =
            lookup_key_state(env, read_state, sequence, key, flags, &condition->observed, &bytes);
        if (status == VARVE_WOULD_BLOCK && may_prefetch) {
            prefetched = prefetch_from(env, batch, read_state, i);
            status = lookup_key_state(env, read_state, sequence, key, counting,
                                      &condition->observed, &bytes);
        }
        RETURN_UNLESS_OK(status);
        if (seen->slot_count > 0)
            key_index_set(seen, (struct key_slot){.key = key, .state = condition->observed});
    }
    return VARVE_OK;
}

enum varve_status conditions_observe(const struct lookup_env *env, struct varve_batch *batch,
                                     bool must_not_wait)
{
    struct key_index seen = {0};
    enum varve_status status = VARVE_OK;
    if (batch->conditions.count > 1) /* a key may occur in several conditions */
        status = key_index_reserve(&seen, batch->conditions.count);
    struct read_state *read_state =
        read_state_slot_acquire(env->read_state, &batch->conditions.sequence);
    if (status == VARVE_OK)
        status = observe_all(env, batch, read_state, must_not_wait, &seen);
    read_state_unref(read_state);
    key_index_deinit(&seen);
    batch->conditions.reads++;
    return status;
}

bool conditions_adopt_reads(struct varve_batch *batch)
{
    uint64_t oldest_read = UINT64_MAX;
    for (size_t i = 0; i < batch->conditions.count; i++) {
        struct condition *condition = condition_at(batch, i);
        condition->observed = (struct key_state){
            .revision = fixed64_decode(batch->conditions.bytes.data + condition->offset),
            .expires_ms = condition->read_expires_ms};
        oldest_read = min_u64(oldest_read, condition->read_since);
    }

    /* The batch has one sequence for all its reads, so take the oldest. That is safe for keys that
     * were read later, because validation looks up all later writes in the memtables, and prefers
     * those to the observed state. */
    batch->conditions.sequence = oldest_read;
    return oldest_read != 0; /* `read_since` is 0 for a key that was not read */
}

bool conditions_hold_observed(struct varve_batch *batch, uint64_t now_ms)
{
    bool hold = true;
    for (size_t i = 0; i < batch->conditions.count; i++) {
        struct condition *condition = condition_at(batch, i);
        if (!condition_validate(batch, condition, condition->observed, now_ms))
            hold = false;
    }
    return hold;
}

bool conditions_are_covered(const struct varve_batch *batch, const struct read_state *read_state,
                            uint64_t last_sequence)
{
    return batch->conditions.sequence + 1 >= read_state_oldest_sequence(read_state, last_sequence);
}

/* Finds the state that the condition's key has just before its batch is committed. Reads only
 * memory. `pending` has the writes of the commit group's earlier members. */
static enum varve_status key_state_find(const struct varve_batch *batch,
                                        const struct condition *condition,
                                        const struct read_state *read_state,
                                        const struct key_index *pending,
                                        struct key_state *ret_state)
{
    /* An earlier member of the same commit group has the newest write. */
    struct varve_slice key = condition_key(batch, condition);
    if (key_index_get(pending, key, ret_state, NULL))
        return VARVE_OK;

    /* Otherwise start from what was read before the batch was queued, and look for later writes. */
    uint64_t first = 0, last = 0;
    *ret_state = condition->observed;
    memtable_sequences(read_state->active, &first, &last);
    if (first != 0 && last <= batch->conditions.sequence) /* nothing was written since */
        return VARVE_OK;

    /* VARVE_NOT_FOUND: the key has no later write. A range deletion may still have deleted it. */
    enum varve_status status =
        lookup_memtables_state(read_state, key, batch->conditions.sequence, ret_state);
    if (tombstone_view_hides(read_state_ranges(read_state, UINT64_MAX), key, ret_state->revision))
        *ret_state = (struct key_state){0};
    return status == VARVE_NOT_FOUND ? VARVE_OK : status;
}

enum varve_status conditions_validate(struct varve_batch *batch,
                                      const struct read_state *read_state,
                                      const struct key_index *pending, uint64_t now_ms,
                                      bool *ret_hold)
{
    bool hold = true;
    batch->conditions.needs_time_held = false;
    for (size_t i = 0; i < batch->conditions.count; i++) {
        struct condition *condition = condition_at(batch, i);
        struct key_state state = {0};
        RETURN_UNLESS_OK(key_state_find(batch, condition, read_state, pending, &state));
        if (!condition_validate(batch, condition, state, now_ms))
            hold = false; /* continue, because the caller can ask for each condition's result */
    }
    *ret_hold = hold;
    return VARVE_OK;
}
