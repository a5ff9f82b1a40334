/*
 * Operations are encoded as they are added, so that a commit only copies bytes.
 */
#include "engine/write/batch.h"

#include <stdlib.h>

#include "base/slice.h"
#include "format/batch_codec.h"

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
    buf_deinit(&batch->bytes);
    buf_deinit(&batch->scratch);
    buf_deinit(&batch->conditions.bytes);
    buf_deinit(&batch->conditions.checks);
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
    batch->value_bytes_max = 0;
    batch->user_bytes = 0;
    batch->distinct = true;
    batch->puts = false;
    batch->has_given_expiries = false;
    batch->given_offset = 0;
    buf_clear(&batch->conditions.bytes);
    buf_clear(&batch->conditions.checks);
    batch->conditions.count = 0;
    batch->conditions.may_go_on = NULL;
}

size_t varve_batch_count(const struct varve_batch *batch)
{
    return batch->count;
}

size_t varve_batch_bytes(const struct varve_batch *batch)
{
    return batch->bytes.size;
}

/* `expires_at` is used only for ENTRY_PUT_EXPIRING, and is stored in front of the value. */
static enum varve_status batch_add(struct varve_batch *batch, enum entry_kind kind,
                                   struct varve_slice key, struct varve_slice value,
                                   uint64_t expires_at)
{
    enum varve_status status = VARVE_OK;
    const size_t expiry_bytes = kind == ENTRY_PUT_EXPIRING ? ENTRY_EXPIRY_BYTES : 0;
    const struct batch_op op = {.kind = kind, .key = key, .value.size = expiry_bytes + value.size};
    uint8_t *at = NULL;

    if (key.size == 0)
        return status_raise(VARVE_INVALID);
    if (key.size > VARVE_KEY_BYTES_MAX || value.size > VARVE_VALUE_BYTES_MAX ||
        batch->count == UINT32_MAX)
        return status_raise(VARVE_TOO_LARGE);
    if (batch->count == 0) {
        buf_clear(&batch->bytes);
        /* Reserve header and operation together, so a batch of one operation allocates once. */
        status = buf_reserve(&batch->bytes, BATCH_HEADER_BYTES + batch_op_encoded_size(&op));
        if (status == VARVE_OK)
            status = buf_append_zeros(&batch->bytes, BATCH_HEADER_BYTES);
        if (status != VARVE_OK)
            return status;
    }
    status = batch_op_begin(&batch->bytes, &op, &at);
    if (status != VARVE_OK)
        return status;
    if (kind == ENTRY_PUT_EXPIRING) {
        fixed64_encode(at, expires_at);
        batch->has_given_expiries = true;
    }
    slice_copy(at + expiry_bytes, value);
    batch->count++;
    batch->distinct = batch->count == 1;
    batch->puts = batch->puts || kind != ENTRY_DELETE;
    batch->user_bytes += key.size + value.size;
    if (value.size > batch->value_bytes_max)
        batch->value_bytes_max = value.size;
    return VARVE_OK;
}

enum varve_status varve_batch_put(struct varve_batch *batch, struct varve_slice key,
                                  struct varve_slice value)
{
    return batch_add(batch, ENTRY_PUT, key, value, 0);
}

enum varve_status varve_batch_put_expiring(struct varve_batch *batch, struct varve_slice key,
                                           struct varve_slice value, uint64_t expires_at)
{
    return batch_add(batch, ENTRY_PUT_EXPIRING, key, value, expires_at);
}

enum varve_status varve_batch_delete(struct varve_batch *batch, struct varve_slice key)
{
    return batch_add(batch, ENTRY_DELETE, key, varve_slice_of(NULL, 0), 0);
}
