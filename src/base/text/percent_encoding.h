/*
 * base/text/percent_encoding.h: percent-encoding (RFC 3986), for URLs, the labels of metrics and
 * the token file. Thread safe.
 */
#ifndef BASE_TEXT_PERCENT_ENCODING_H
#define BASE_TEXT_PERCENT_ENCODING_H

#include "base/buf.h"
#include "base/slice.h"
#include "base/text/hex.h"

/* Appends `bytes` to `out`, followed by a NUL that its size does not count. A byte is copied if
 * `is_plain` accepts it, and is otherwise written as %XX in upper case. `is_plain` must refuse '%'.
 * VARVE_NO_MEMORY leaves `out` unchanged. */
MUST_CHECK enum varve_status percent_encode(struct varve_slice bytes, bool (*is_plain)(uint8_t),
                                            struct buf *out);

/* Decodes one byte from the front of `text`, which must not be empty, and advances `text` past it.
 * Returns false if `text` begins with a '%' without two hexadecimal digits after it. */
static inline bool percent_take_byte(struct varve_slice *text, uint8_t *ret_byte)
{
    const size_t size = text->data[0] == '%' ? 3 : 1;
    if (size == 1)
        *ret_byte = text->data[0];
    else if (text->size < size || !hex_decode(varve_slice_of(text->data + 1, 2), ret_byte, 1))
        return false;
    *text = slice_skip(*text, size);
    return true;
}

#endif
