/*
 * base/text/log_escape.h: escapes untrusted text (requests, files, arguments, file names) for logs
 * and terminals. It escapes what could end a line, control a terminal or make one text look like
 * another: bytes that are not UTF-8, control characters (C0, DEL and C1), directional marks, line
 * and paragraph separators and invisible characters. It also has percent-encoding (RFC 3986), for
 * URLs, labels and the token file. Thread safe.
 */
#ifndef BASE_TEXT_LOG_ESCAPE_H
#define BASE_TEXT_LOG_ESCAPE_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include <varve/slice.h>

#include "base/buf.h"
#include "base/slice.h"
#include "base/text/hex.h"

enum escape_form {
    ESCAPE_TEXT,  /* \xNN for each escaped byte; the backslash is escaped too */
    ESCAPE_FIELD, /* like ESCAPE_TEXT, but also escapes spaces, which separate log fields */
    ESCAPE_JSON,  /* the inside of a JSON string: \uNNNN, also for the quote and the backslash */
};

/* The length of the character at the front of `text` if it can be shown unescaped; else 0, also for
 * empty text. */
size_t escape_plain_size(struct varve_slice text);

/* Escapes `text` into `out`, and returns the number of bytes written. Stops before the first
 * character whose output does not fit into the `size` bytes. Adds no terminating NUL. */
size_t escape_write(char *out, size_t size, struct varve_slice text, enum escape_form form);

#define ESCAPE_SHORT_BYTES 61u
/* Shortens and escapes a key for a message. Returns `ret`. */
const char *escape_short(struct varve_slice text, char ret[ESCAPE_SHORT_BYTES]);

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
