/*
 * Varints store seven bits per byte, lowest first; the top bit is set on all bytes but the last.
 * Decoders reject input that ends early or that has more bits than the integer.
 */
#include "base/coding.h"

enum varve_status buf_append_fixed32(struct buf *buf, uint32_t v)
{
    return buf_append(buf, &v, sizeof v);
}

enum varve_status buf_append_varint(struct buf *buf, uint64_t v)
{
    uint8_t bytes[VARINT64_BYTES_MAX];
    return buf_append(buf, bytes, (size_t)(varint64_encode(bytes, v) - bytes));
}

/* Reserves room for the length and the bytes first, so that a failure leaves the buf unchanged. */
enum varve_status buf_append_prefixed(struct buf *buf, struct varve_slice s)
{
    if (s.size > SIZE_MAX - VARINT64_BYTES_MAX)
        return status_raise(VARVE_NO_MEMORY);
    RETURN_UNLESS_OK(buf_reserve(buf, VARINT64_BYTES_MAX + s.size));
    buf->size = (size_t)(varint64_encode(buf->data + buf->size, s.size) - buf->data);
    return buf_append_slice(buf, s);
}

const uint8_t *varint32_decode(const uint8_t *at, const uint8_t *end, uint32_t *ret_v)
{
    if (at < end && *at < VARINT_MORE) { /* the common case: a single byte */
        *ret_v = *at;
        return at + 1;
    }
    uint64_t v = 0;
    const uint8_t *limit = end - at > VARINT32_BYTES_MAX ? at + VARINT32_BYTES_MAX : end;
    const uint8_t *after = varint64_decode(at, limit, &v);
    if (after == NULL || v > UINT32_MAX)
        return NULL;
    *ret_v = (uint32_t)v;
    return after;
}
