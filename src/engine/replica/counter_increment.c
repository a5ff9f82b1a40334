/* An increment reads its key like a condition, and then rewrites its own put. */
#include "engine/replica/counter_increment.h"

#include <assert.h>
#include <stdckdint.h>

#include "base/hash.h"
#include "base/text/decimal.h"
#include "engine/core/store_clock.h"
#include "engine/replica/api.h"
#include "engine/table/block_cache.h"
#include "format/batch_codec.h"

/* Room for what a sum adds to its put: the digits, and an expiry. */
#define SUM_BYTES_MAX 64u

enum varve_status varve_batch_make_increment(struct varve_batch *batch, int64_t amount)
{
    assert(batch->count > 0);
    if (increment_count(batch) == VARVE_BATCH_INCREMENTS_MAX)
        return status_raise(VARVE_TOO_LARGE);
    const struct increment increment = {.position = batch->count - 1, .amount = amount};
    return buf_append(&batch->increments, &increment, sizeof increment);
}

struct varve_increment_result varve_batch_increment_result(const struct varve_batch *batch,
                                                           size_t index)
{
    assert(index < increment_count(batch));
    return increment_at(batch, index)->result;
}

bool increments_are_valid(const struct varve_batch *batch)
{
    struct batch_reader reader = {0};
    struct batch_op op = {0};
    if (increment_count(batch) == 0)
        return true;
    if (batch->count == 0 || batch_reader_init(&reader, buf_slice(&batch->bytes)) != VARVE_OK)
        return false;

    for (size_t at = 0, found = 0; found < increment_count(batch); at++) {
        if (batch_reader_next(&reader, &op) != VARVE_OK)
            return false;
        if (increment_at(batch, found)->position == at && op.kind == ENTRY_PUT)
            found++;
    }
    return true;
}

bool increments_are_mixed(const struct varve_batch *batch)
{
    return increment_count(batch) > 0 && (batch->count > 1 || batch->conditions.count > 0);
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

/* Sets the result of the increment whose put is `op`. Appends that put to `out`, with the sum as
 * its value if the addition is possible. */
static enum varve_status increment_evaluate(const struct lookup_env *env,
                                            struct increment *increment, struct batch_op op,
                                            const struct key_index *pending, uint64_t now_ms,
                                            struct buf *out)
{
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
    struct varve_increment_result *result = &increment->result;
    *result = (struct varve_increment_result){0};
    if (exists && !old.is_number)
        result->outcome = VARVE_INCREMENT_NOT_A_NUMBER;
    else if (ckd_add(&number, exists ? old.number : 0, increment->amount))
        result->outcome = VARVE_INCREMENT_OVERFLOWS;
    if (result->outcome != VARVE_INCREMENT_WRITTEN)
        return batch_op_encode(out, &op);

    /* Rewrite the put. An existing key keeps its expiry, and a new one gets that of the put. */
    char text[DIGITS_MAX + 1];
    op.value = varve_slice_of(text, digits_write_signed(number, text));
    if (exists)
        op.attributes.expires_at_ms = old.state.expires_ms;
    result->number = number;
    if (op.attributes.expires_at_ms != 0)
        result->same_expiry = expiry_mark(op.attributes.expires_at_ms);
    return batch_op_encode(out, &op);
}

enum varve_status increments_evaluate(const struct lookup_env *env, struct varve_batch *batch,
                                      const struct key_index *pending, uint64_t now_ms)
{
    /* The sums change the sizes of their puts, so the operations are copied to `scratch`, which
     * then changes places with `bytes`. */
    struct batch_reader reader = {0};
    struct buf *out = &batch->scratch;
    buf_clear(out);
    RETURN_UNLESS_OK(batch_reader_init(&reader, buf_slice(&batch->bytes)));
    RETURN_UNLESS_OK(buf_reserve(out, batch->bytes.size + increment_count(batch) * SUM_BYTES_MAX));
    RETURN_UNLESS_OK(buf_append(out, batch->bytes.data, BATCH_HEADER_BYTES));

    for (size_t at = 0, done = 0; done < increment_count(batch); at++) {
        struct increment *next = increment_at(batch, done);
        struct batch_op op = {0};
        RETURN_UNLESS_OK(batch_reader_next(&reader, &op));
        if (next->position == at) {
            RETURN_UNLESS_OK(increment_evaluate(env, next, op, pending, now_ms, out));
            done++;
        } else {
            RETURN_UNLESS_OK(batch_op_encode(out, &op));
        }
    }
    RETURN_UNLESS_OK(buf_append_slice(out, reader.rest));

    const struct buf old = batch->bytes;
    batch->bytes = *out;
    *out = old;
    return VARVE_OK;
}
