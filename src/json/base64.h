/*
 * json/base64.h: strict base64 (RFC 4648). The standard alphabet (section 4) always has padding.
 * The URL alphabet (section 5) is written without padding and read with or without it. White space,
 * line breaks and nonzero bits after the last byte are errors. Thread safe.
 */
#ifndef JSON_BASE64_H
#define JSON_BASE64_H

#include <stddef.h>

#include <varve/slice.h>

#include "base/buf.h"
#include "base/status.h"

/* Returns the length of the encoded text. */
static inline size_t base64_encoded_size(size_t size)
{
    return (size + 2) / 3 * 4;
}

/* Both functions append the encoded text to `out`. VARVE_NO_MEMORY: `out` is unchanged. */
MUST_CHECK enum varve_status base64_encode(struct varve_slice bytes, struct buf *out);
MUST_CHECK enum varve_status base64url_encode(struct varve_slice bytes, struct buf *out);

/* Returns whether base64_decode would accept `text`. */
bool base64_is_valid(struct varve_slice text);

/* Returns the number of bytes that valid text in the standard alphabet stands for. */
static inline size_t base64_decoded_size(struct varve_slice text)
{
    if (text.size == 0)
        return 0;
    const uint8_t *end = text.data + text.size;
    return text.size / 4 * 3 - (end[-1] == '=') - (end[-2] == '=');
}

/* The decoders reserve this many bytes more than they append. */
#define BASE64_DECODE_SLACK 4
/* Both functions append the decoded bytes to `out`. VARVE_INVALID, VARVE_NO_MEMORY: `out` is
 * unchanged. */
MUST_CHECK enum varve_status base64_decode(struct varve_slice text, struct buf *out);
MUST_CHECK enum varve_status base64url_decode(struct varve_slice text, struct buf *out);

#endif
