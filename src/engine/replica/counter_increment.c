/* An increment reads its key like a condition, and then rewrites its own put. */
#include "engine/replica/counter_increment.h"

#include "base/hash.h"
#include "base/text/decimal.h"
#include "engine/core/store_clock.h"
#include "engine/replica/api.h"
#include "engine/table/block_cache.h"
#include "format/batch_codec.h"

void varve_batch_make_increment(struct varve_batch *batch, int64_t amount)
{
    batch->increment.is_set = true;
    batch->increment.amount = amount;
    batch->increment.result = (struct varve_increment_result){0};
}

struct varve_increment_result varve_batch_increment_result(const struct varve_batch *batch)
{
    return batch->increment.result;
}

bool increment_is_valid(const struct varve_batch *batch)
{
    /* The first byte of an operation is its kind. */
    return !batch->increment.is_set || (batch->count == 1 && batch->conditions.count == 0 &&
                                        batch->bytes.data[BATCH_HEADER_BYTES] == ENTRY_PUT);
}

/* A key before the increment, even if it has expired. */
struct counter {
    struct key_state state;
    bool is_number;
    int64_t number;
};

/* Reads the newest entry of `key`, even an expired one, into `counter`, which must be zeroed. It
 * stays zeroed if the key is absent or deleted. */
static enum varve_status counter_read(const struct lookup_env *env, struct varve_slice key,
                                      struct counter *counter)
{
    uint8_t target[ENTRY_KEY_BYTES_MAX];
    uint64_t sequence = 0;
    struct put put;
    struct lookup lookup = {.env = env, .user_key = key, .hash = hash_slice(key)};
    lookup.read_state = read_state_slot_acquire(env->read_state, &sequence);
    lookup.target = lookup_target(target, key, sequence);

    enum varve_status status = lookup_find(&lookup);
    if (status == VARVE_OK && entry_tag_kind(lookup.tag) == ENTRY_DELETE)
        status = VARVE_NOT_FOUND;
    if (status == VARVE_OK)
        status = put_decode(lookup.value, &put);

    /* A value with a block of its own is far too long to be a number, so it is not read. */
    if (status == VARVE_OK) {
        counter->state = (struct key_state){.revision = entry_tag_sequence(lookup.tag),
                                            .expires_ms = put.attributes.expires_at_ms};
        counter->is_number =
            !put_has_value_block(&put) && digits_read_signed(put.value, &counter->number);
    }

    struct block_fetcher *fetcher = block_cache_fetcher(env->blocks);
    fetcher->release(fetcher, &lookup.ref);
    read_state_unref(lookup.read_state);
    return status == VARVE_NOT_FOUND ? VARVE_OK : status;
}

/* Replaces the batch's only operation by `op`, whose key points into it. */
static enum varve_status op_replace(struct varve_batch *batch, const struct batch_op *op)
{
    buf_clear(&batch->scratch);
    RETURN_UNLESS_OK(buf_append(&batch->scratch, batch->bytes.data, BATCH_HEADER_BYTES));
    RETURN_UNLESS_OK(batch_op_encode(&batch->scratch, op));

    const struct buf old = batch->bytes;
    batch->bytes = batch->scratch;
    batch->scratch = old;
    return VARVE_OK;
}

enum varve_status increment_evaluate(const struct lookup_env *env, struct varve_batch *batch,
                                     const struct key_index *pending, uint64_t now_ms)
{
    struct batch_reader reader = {0};
    struct batch_op op = {0};
    RETURN_UNLESS_OK(batch_reader_init(&reader, buf_slice(&batch->bytes)));
    RETURN_UNLESS_OK(batch_reader_next(&reader, &op));

    /* Read the old value. If an earlier batch of the same entry has written the key, take that. */
    struct counter old = {0};
    struct varve_slice written = {0};
    if (key_index_get(pending, op.key, &old.state, &written))
        old.is_number = digits_read_signed(written, &old.number);
    else
        RETURN_UNLESS_OK(counter_read(env, op.key, &old));

    /* An absent or expired key counts as 0. */
    const bool exists = old.state.revision != 0 && !expiry_has_passed(old.state.expires_ms, now_ms);
    int64_t number = 0;
    struct varve_increment_result *result = &batch->increment.result;
    *result = (struct varve_increment_result){0};
    if (exists && !old.is_number)
        result->outcome = VARVE_INCREMENT_NOT_A_NUMBER;
    else if (__builtin_add_overflow(exists ? old.number : 0, batch->increment.amount, &number))
        result->outcome = VARVE_INCREMENT_OVERFLOWS;
    if (result->outcome != VARVE_INCREMENT_WRITTEN)
        return VARVE_OK;

    /* Rewrite the put. An existing key keeps its expiry, and a new one gets that of the put. */
    char text[DIGITS_MAX + 1];
    op.value = varve_slice_of(text, digits_write_signed(number, text));
    if (exists)
        op.attributes.expires_at_ms = old.state.expires_ms;
    result->number = number;
    if (op.attributes.expires_at_ms != 0)
        result->same_expiry = expiry_mark(op.attributes.expires_at_ms);
    return op_replace(batch, &op);
}
