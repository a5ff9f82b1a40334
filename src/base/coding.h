/*
 * base/coding.h: integers as bytes. Fixed ones are little-endian; varints are LEB128 of at most 5
 * or 10 bytes; overlong encodings are accepted. Decoders never read beyond the slice.
 */
#ifndef BASE_CODING_H
#define BASE_CODING_H

#include <stdint.h>
#include <string.h>

#include "base/buf.h"

#define VARINT_MORE 0x80u
#define VARINT_BITS 7
#define VARINT32_BYTES_MAX 5
#define VARINT64_BYTES_MAX 10

static inline void fixed32_encode(uint8_t *at, uint32_t v)
{
    memcpy(at, &v, sizeof v);
}
static inline void fixed64_encode(uint8_t *at, uint64_t v)
{
    memcpy(at, &v, sizeof v);
}
/* Writes the low 48 bits of `v`. */
#define FIXED48_BYTES 6u
static inline void fixed48_encode(uint8_t *at, uint64_t v)
{
    memcpy(at, &v, FIXED48_BYTES);
}
static inline uint32_t fixed32_decode(const uint8_t *at)
{
    uint32_t v;
    memcpy(&v, at, sizeof v);
    return v;
}
static inline uint64_t fixed64_decode(const uint8_t *at)
{
    uint64_t v;
    memcpy(&v, at, sizeof v);
    return v;
}
static_assert(__BYTE_ORDER__ == __ORDER_LITTLE_ENDIAN__, "varve's formats are little-endian");

/* Writes `v` at `at` and returns the position after it. The caller provides room for
 * VARINT64_BYTES_MAX bytes. */
static inline uint8_t *varint64_encode(uint8_t *at, uint64_t v)
{
    while (v >= VARINT_MORE) {
        *at++ = (uint8_t)(v | VARINT_MORE);
        v >>= VARINT_BITS;
    }
    *at++ = (uint8_t)v;
    return at;
}
static inline size_t varint64_size(uint64_t v)
{
    size_t bits = 64 - (size_t)__builtin_clzll(v | 1);
    return (bits + VARINT_BITS - 1) / VARINT_BITS;
}

MUST_CHECK enum varve_status buf_append_fixed32(struct buf *buf, uint32_t v);
MUST_CHECK static inline enum varve_status buf_append_fixed64(struct buf *buf, uint64_t v)
{
    return buf_append(buf, &v, sizeof v);
}
MUST_CHECK enum varve_status buf_append_varint(struct buf *buf, uint64_t v);
/* Appends the slice's length as a varint, then its bytes. */
MUST_CHECK enum varve_status buf_append_prefixed(struct buf *buf, struct varve_slice s);

/* Decodes a varint of at most 32 bits at `at`. Returns the position after it, or NULL if it is
 * malformed, too large or runs past `end`. */
const uint8_t *varint32_decode(const uint8_t *at, const uint8_t *end, uint32_t *ret_v);
/* Decodes a varint at `at`: seven bits per byte, lowest first, with VARINT_MORE set in all bytes
 * but the last. Returns the position after it, or NULL if it is too large or runs past `end`. */
static inline const uint8_t *varint64_decode(const uint8_t *at, const uint8_t *end, uint64_t *ret_v)
{
    uint64_t v = 0;
    for (unsigned shift = 0; shift < 64; shift += VARINT_BITS) {
        if (at >= end)
            return NULL;
        uint64_t byte = *at++;
        uint64_t bits = byte & (VARINT_MORE - 1);
        if ((bits << shift) >> shift != bits) /* the number has more than 64 bits */
            return NULL;
        v |= bits << shift;
        if (byte < VARINT_MORE) {
            *ret_v = v;
            return at;
        }
    }
    return NULL;
}

/* Decoders that take a slice: each consumes a value from the front of `*in`. They return false and
 * consume nothing when the input is malformed or too short. */
static inline bool slice_take_bytes(struct varve_slice *in, size_t size, struct varve_slice *ret)
{
    if (size > in->size)
        return false;
    *ret = varve_slice_of(in->data, size);
    if (size != 0)
        *in = varve_slice_of(in->data + size, in->size - size);
    return true;
}
static inline bool slice_take_fixed32(struct varve_slice *in, uint32_t *ret_v)
{
    struct varve_slice bytes = {0};
    if (!slice_take_bytes(in, sizeof *ret_v, &bytes))
        return false;
    *ret_v = fixed32_decode(bytes.data);
    return true;
}
static inline bool slice_take_fixed48(struct varve_slice *in, uint64_t *ret_v)
{
    struct varve_slice bytes = {0};
    if (!slice_take_bytes(in, FIXED48_BYTES, &bytes))
        return false;
    *ret_v =
        fixed32_decode(bytes.data) | (uint64_t)bytes.data[4] << 32 | (uint64_t)bytes.data[5] << 40;
    return true;
}
static inline bool slice_take_fixed64(struct varve_slice *in, uint64_t *ret_v)
{
    struct varve_slice bytes = {0};
    if (!slice_take_bytes(in, sizeof *ret_v, &bytes))
        return false;
    *ret_v = fixed64_decode(bytes.data);
    return true;
}
static inline bool slice_take_byte(struct varve_slice *in, uint8_t *ret_v)
{
    struct varve_slice bytes = {0};
    if (!slice_take_bytes(in, 1, &bytes))
        return false;
    *ret_v = bytes.data[0];
    return true;
}
static inline bool slice_take_varint(struct varve_slice *in, uint64_t *ret_v)
{
    if (in->size == 0)
        return false;
    const uint8_t *end = in->data + in->size;
    const uint8_t *at = varint64_decode(in->data, end, ret_v);
    if (at == NULL)
        return false;
    *in = varve_slice_of(at, (size_t)(end - at));
    return true;
}
static inline bool slice_take_prefixed(struct varve_slice *in, struct varve_slice *ret)
{
    struct varve_slice rest = *in;
    uint64_t size = 0;
    if (!slice_take_varint(&rest, &size) || size > rest.size)
        return false;
    *in = rest;
    return slice_take_bytes(in, (size_t)size, ret);
}

#endif
