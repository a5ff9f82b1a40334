/*
 * Operations are encoded as they are added, so that a commit only copies bytes.
 */
#include "engine/write/batch.h"

#include <assert.h>
#include <stdlib.h>

#include "base/hash.h"
#include "base/minmax.h"
#include "base/slice.h"
#include "engine/core/store_clock.h"
#include "format/batch_codec.h"
#include "format/range_tombstone.h"
#include "os/memory/heap.h"

enum varve_status varve_batch_new(struct varve_batch **ret_batch)
{
    struct varve_batch *batch = calloc(1, sizeof *batch);
    if (batch == NULL)
        return status_raise(VARVE_NO_MEMORY);
    *ret_batch = batch;
    return VARVE_OK;
}

void batch_deinit(struct varve_batch *batch)
{
    heap_release_buf(&batch->bytes);
    heap_release_buf(&batch->scratch);
    buf_deinit(&batch->conditions.bytes);
    buf_deinit(&batch->conditions.checks);
    buf_deinit(&batch->metadata.bytes);
    buf_deinit(&batch->increments);
    *batch = (struct varve_batch){0};
}

void varve_batch_free(struct varve_batch *batch)
{
    if (batch == NULL)
        return;
    batch_deinit(batch);
    free(batch);
}

void varve_batch_clear(struct varve_batch *batch)
{
    buf_clear(&batch->bytes);
    batch->count = 0;
    batch->ranges = 0;
    batch->value_bytes_max = 0;
    batch->distinct = true;
    batch->puts = false;
    batch->has_given_expiries = false;
    batch->given_offset = 0;
    batch->has_durations = false;
    buf_clear(&batch->conditions.bytes);
    buf_clear(&batch->conditions.checks);
    batch->conditions.count = 0;
    batch->conditions.check_fn = NULL;
    batch->metadata.required = 0;
    buf_clear(&batch->metadata.bytes);
    buf_clear(&batch->increments);
    batch->sender = NULL;
}

void varve_batch_set_sender(struct varve_batch *batch, struct varve_sender *sender)
{
    batch->sender = sender;
}

size_t varve_batch_count(const struct varve_batch *batch)
{
    return batch->count;
}

size_t varve_batch_bytes(const struct varve_batch *batch)
{
    return batch->bytes.size;
}

/* Checks an operation against the fixed limits, and appends its encoding to the batch. */
static enum varve_status batch_add(struct varve_batch *batch, const struct batch_op *op)
{
    if (op->key.size == 0 && op->kind != ENTRY_DELETE_RANGE) /* a range may have no start */
        return status_raise(VARVE_INVALID);
    if (op->key.size > VARVE_KEY_BYTES_MAX || op->value.size > VARVE_VALUE_BYTES_MAX ||
        batch->count == UINT32_MAX)
        return status_raise(VARVE_TOO_LARGE);

    if (batch->count == 0) {
        buf_clear(&batch->bytes);
        /* Reserve header and operation together, so a batch of one operation allocates once. */
        RETURN_UNLESS_OK(
            buf_reserve(&batch->bytes, BATCH_HEADER_BYTES + batch_op_encoded_size(op)));
        RETURN_UNLESS_OK(buf_append_zeros(&batch->bytes, BATCH_HEADER_BYTES));
    }
    RETURN_UNLESS_OK(batch_op_encode(&batch->bytes, op));

    /* Note what the commit has to check or convert, so that it need not decode the batch. */
    batch->count++;
    batch->distinct = batch->count == 1; /* a further operation may repeat a key */
    if (op->kind == ENTRY_DELETE_RANGE)
        batch->ranges++;
    if (op->kind == ENTRY_PUT) {
        batch->puts = true;
        batch->value_bytes_max = max_u64(batch->value_bytes_max, op->value.size);
    }
    if (op->attributes.expires_at_ms != 0)
        batch->has_given_expiries = true;
    return VARVE_OK;
}

enum varve_status varve_batch_put(struct varve_batch *batch, struct varve_slice key,
                                  struct varve_slice value)
{
    return batch_add(batch, &(struct batch_op){.kind = ENTRY_PUT, .key = key, .value = value});
}

enum varve_status varve_batch_put_with(struct varve_batch *batch, struct varve_slice key,
                                       struct varve_slice value,
                                       const struct varve_attributes *attributes)
{
    /* A program that was built for a later version must not lose an attribute in silence. */
    if (attributes->reserved[0] != 0 || attributes->reserved[1] != 0)
        return status_raise(VARVE_INVALID);
    if (attributes->modified_at_ms > VARVE_MODIFIED_AT_MS_MAX)
        return status_raise(VARVE_INVALID);

    return batch_add(batch, &(struct batch_op){ENTRY_PUT, key, value, *attributes});
}

enum varve_status varve_batch_delete_range(struct varve_batch *batch, struct varve_slice start,
                                           struct varve_slice end)
{
    if (start.size > VARVE_KEY_BYTES_MAX || end.size > VARVE_KEY_BYTES_MAX ||
        batch->ranges == VARVE_BATCH_RANGES_MAX)
        return status_raise(VARVE_TOO_LARGE);
    if (!range_is_valid(start, end))
        return status_raise(VARVE_INVALID);
    return batch_add(batch,
                     &(struct batch_op){.kind = ENTRY_DELETE_RANGE, .key = start, .value = end});
}

enum varve_status varve_batch_delete(struct varve_batch *batch, struct varve_slice key)
{
    return batch_add(batch, &(struct batch_op){.kind = ENTRY_DELETE, .key = key});
}

/*
 * Sealing, which prepares a batch for its commit by removing duplicate keys. If a
 * batch has several operations, their keys go into an open-addressing hash table. When a key
 * repeats, its earlier operation is marked as dropped. The remaining operations are then moved to
 * close the gaps.
 */

/* An operation in the search for repeated keys. */
struct sealed_op {
    struct varve_slice key;
    uint32_t offset, end; /* in the batch's bytes */
    bool is_range, dropped;
};

/* Marks as dropped the operations that a later range deletion of the batch covers, and returns
 * their number. They must go, because all operations of a batch share a sequence, so the range
 * tombstone would not hide them. Sets batch->ranges to the range deletions that remain. */
static size_t mark_range_deleted(struct varve_batch *batch, struct sealed_op *ops)
{
    struct range_tombstone later[VARVE_BATCH_RANGES_MAX];
    size_t later_count = 0, dropped = 0;

    /* Go backwards, so that each operation is compared with the range deletions after it. */
    for (size_t i = batch->count; i-- > 0;) {
        struct sealed_op *op = &ops[i];
        struct varve_slice end = {0};
        if (op->is_range) { /* in the encoding, the range's end follows its start */
            struct varve_slice rest =
                varve_slice_of(op->key.data + op->key.size,
                               (size_t)(batch->bytes.data + op->end - op->key.data) - op->key.size);
            (void)slice_take_prefixed(&rest, &end);
        }

        for (size_t r = 0; r < later_count && !op->dropped; r++) {
            if (user_key_compare(later[r].start, op->key) > 0)
                continue;
            if (op->is_range)
                op->dropped = range_end_reaches(later[r].end, end);
            else
                op->dropped = range_ends_after(later[r].end, op->key);
        }
        if (op->dropped)
            dropped++;
        else if (op->is_range)
            later[later_count++] = (struct range_tombstone){.start = op->key, .end = end};
    }

    batch->ranges = (uint8_t)later_count;
    return dropped;
}

/* Marks all but the last operation on each key as dropped, and returns their number. `table` is an
 * empty hash table with linear probing, whose size is a power of two. A slot holds 1 + the index of
 * the latest operation on a key. */
static size_t mark_overwritten(struct sealed_op *ops, size_t count, uint32_t *table,
                               size_t table_size)
{
    size_t dropped = 0;

    for (size_t i = 0; i < count; i++) {
        if (ops[i].is_range || ops[i].dropped)
            continue;
        size_t slot = hash_for_table(ops[i].key) & (table_size - 1);
        while (table[slot] != 0 && varve_slice_compare(ops[table[slot] - 1].key, ops[i].key) != 0)
            slot = (slot + 1) & (table_size - 1);
        if (table[slot] != 0) {
            ops[table[slot] - 1].dropped = true;
            dropped++;
        }
        table[slot] = (uint32_t)i + 1;
    }
    return dropped;
}

static void remove_marked(struct varve_batch *batch, const struct sealed_op *ops, size_t count)
{
    uint8_t *data = batch->bytes.data;
    size_t at = BATCH_HEADER_BYTES;

    for (size_t i = 0; i < count; i++) {
        if (ops[i].dropped)
            continue;
        memmove(data + at, data + ops[i].offset, ops[i].end - ops[i].offset);
        at += ops[i].end - ops[i].offset;
    }
    batch->bytes.size = at;
}

/* Updates the positions of the increments for the removal of the dropped operations. */
static void renumber_increments(struct varve_batch *batch, const struct sealed_op *ops)
{
    size_t next = 0, kept = 0;

    for (size_t i = 0; i < batch->count && next < increment_count(batch); i++) {
        if (increment_at(batch, next)->position == i)
            increment_at(batch, next++)->position = ops[i].dropped ? INCREMENT_REPLACED : kept;
        if (!ops[i].dropped)
            kept++;
    }
}

/* Removes the operations of the batch that a later one replaces, so that each key occurs once. */
static enum varve_status remove_replaced_ops(struct varve_batch *batch)
{
    /* The scratch buffer holds a list of the operations, and a hash table that is at most half
     * full. */
    size_t table_size = 16;
    while (table_size < batch->count * 2)
        table_size *= 2;
    size_t ops_bytes = batch->count * sizeof(struct sealed_op);
    buf_clear(&batch->scratch);
    RETURN_UNLESS_OK(buf_append_zeros(&batch->scratch, ops_bytes + table_size * sizeof(uint32_t)));
    struct sealed_op *ops = (struct sealed_op *)(void *)batch->scratch.data;
    uint32_t *table = (uint32_t *)(void *)(batch->scratch.data + ops_bytes);

    /* Find the key and the bounds of each operation. */
    fixed32_encode(batch->bytes.data, (uint32_t)batch->count);
    struct batch_reader reader = {0};
    RETURN_UNLESS_OK(batch_reader_init(&reader, buf_slice(&batch->bytes)));
    for (size_t i = 0; i < batch->count; i++) {
        struct batch_op op = {0};
        ops[i].offset = (uint32_t)(reader.rest.data - batch->bytes.data);
        RETURN_UNLESS_OK(batch_reader_next(&reader, &op));
        ops[i].key = op.key;
        ops[i].is_range = op.kind == ENTRY_DELETE_RANGE;
        ops[i].end = (uint32_t)(reader.rest.data - batch->bytes.data);
    }

    /* Remove the operations that a later range deletion, or a later write of their key,
     * replaces. */
    size_t dropped = 0;
    if (batch->ranges > 0)
        dropped += mark_range_deleted(batch, ops);
    dropped += mark_overwritten(ops, batch->count, table, table_size);
    if (dropped > 0) {
        renumber_increments(batch, ops);
        remove_marked(batch, ops, batch->count);
        batch->count -= dropped;
    }
    batch->distinct = true;
    return VARVE_OK;
}

enum varve_status batch_check_limits(const struct varve_batch *batch,
                                     const struct varve_options *options)
{
    if (batch == NULL || batch->count == 0)
        return status_raise(VARVE_INVALID);
    if (batch->bytes.size > options->max_batch_bytes ||
        batch->value_bytes_max > options->max_value_bytes)
        return status_raise(VARVE_TOO_LARGE);
    return VARVE_OK;
}

/* Replaces the expiry of a put that has one. `op` has been read from the batch. */
static void expiry_replace(struct varve_batch *batch, const struct batch_op *op,
                           uint64_t expires_ms)
{
    const size_t value_offset = (size_t)(op->value.data - batch->bytes.data);
    put_set_expiry(batch->bytes.data + value_offset - put_header_size(&op->attributes), expires_ms);
}

/* Returns a reader that begins at `offset`. The header's count may not be written yet, so the
 * caller stops at the end of the bytes. */
static struct batch_reader reader_from(const struct varve_batch *batch, size_t offset)
{
    return (struct batch_reader){.rest = slice_skip(buf_slice(&batch->bytes), offset),
                                 .count = UINT32_MAX};
}

void batch_resolve_expiries(struct varve_batch *batch, int64_t clock_offset_ms)
{
    /* The expiries before `given_offset` have been converted by an earlier call. */
    struct batch_reader reader =
        reader_from(batch, max_u64(batch->given_offset, BATCH_HEADER_BYTES));
    struct batch_op op = {0};

    while (reader.rest.size > 0 && batch_reader_next(&reader, &op) == VARVE_OK) {
        if (op.attributes.expires_at_ms != 0)
            expiry_replace(batch, &op,
                           expiry_to_store(op.attributes.expires_at_ms, clock_offset_ms));
    }
    batch->has_given_expiries = false;
    batch->given_offset = batch->bytes.size;
}

void batch_resolve_durations(struct varve_batch *batch, uint64_t begin_ms)
{
    if (!batch->has_durations)
        return;
    struct batch_reader reader = reader_from(batch, BATCH_HEADER_BYTES);
    struct batch_op op = {0};

    while (reader.rest.size > 0 && batch_reader_next(&reader, &op) == VARVE_OK) {
        if (expiry_is_duration(op.attributes.expires_at_ms))
            expiry_replace(batch, &op,
                           expiry_end_of_duration(op.attributes.expires_at_ms, begin_ms));
    }
    batch->has_durations = false;
}

uint32_t batch_shortest_ttl_ms(const struct varve_batch *batch, uint64_t now_ms)
{
    struct batch_reader reader = reader_from(batch, BATCH_HEADER_BYTES);
    struct batch_op op = {0};
    uint64_t ttl_ms = UINT32_MAX;

    while (reader.rest.size > 0 && batch_reader_next(&reader, &op) == VARVE_OK) {
        const uint64_t expiry = op.attributes.expires_at_ms;
        if (expiry_is_duration(expiry))
            ttl_ms = min_u64(ttl_ms, expiry_end_of_duration(expiry, /* begin_ms */ 0));
        else if (expiry != 0)
            ttl_ms = min_u64(ttl_ms, left_of(expiry, now_ms));
    }
    return (uint32_t)ttl_ms;
}

enum varve_status batch_seal(struct varve_batch *batch, struct batch_sealed *ret_sealed)
{
    assert(!batch->has_given_expiries);
    if (batch->count > 1 && !batch->distinct)
        RETURN_UNLESS_OK(remove_replaced_ops(batch));
    batch->given_offset = batch->bytes.size; /* all expiries so far are in store time */
    fixed32_encode(batch->bytes.data, (uint32_t)batch->count);
    *ret_sealed = (struct batch_sealed){
        .bytes = buf_slice(&batch->bytes),
        .op_count = (uint32_t)batch->count,
        .ranges = batch->ranges,
        .puts = batch->puts,
        .entry_bytes = batch_entry_bytes(batch->bytes.size, batch->count),
    };
    return VARVE_OK;
}

enum varve_status batch_assign(struct varve_batch *batch, struct varve_slice encoded)
{
    struct batch_reader reader = {0};
    struct batch_op op = {0};
    struct batch_sealed sealed = {0};

    /* Validate each operation, and note what kinds the batch has. */
    RETURN_UNLESS_OK(batch_reader_init(&reader, encoded));
    for (;;) {
        const enum varve_status status = batch_reader_next(&reader, &op);
        if (status == VARVE_END)
            break;
        RETURN_UNLESS_OK(status);
        if (op.kind == ENTRY_DELETE_RANGE)
            batch->ranges++;
        if (batch->ranges > VARVE_BATCH_RANGES_MAX)
            return status_raise(VARVE_CORRUPT);
        batch->puts = batch->puts || (op.kind != ENTRY_DELETE && op.kind != ENTRY_DELETE_RANGE);
        if (expiry_is_duration(op.attributes.expires_at_ms))
            batch->has_durations = true;
    }

    RETURN_UNLESS_OK(buf_assign(&batch->bytes, encoded));
    batch->count = reader.count;
    batch->distinct = false; /* makes batch_seal look for repeated keys */
    return batch_seal(batch, &sealed);
}
