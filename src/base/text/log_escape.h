/*
 * base/text/log_escape.h: escapes untrusted text (requests, files, arguments, file names) for logs
 * and terminals. It escapes what could end a line, control a terminal or make one text look like
 * another: bytes that are not UTF-8, control characters (C0, DEL and C1), directional marks, line
 * and paragraph separators and invisible characters. Thread safe.
 */
#ifndef BASE_TEXT_LOG_ESCAPE_H
#define BASE_TEXT_LOG_ESCAPE_H

#include <stddef.h>

#include <varve/slice.h>

enum escape_form {
    ESCAPE_TEXT,  /* \xNN for each escaped byte; the backslash is escaped too */
    ESCAPE_FIELD, /* like ESCAPE_TEXT, but also escapes spaces, which separate log fields */
    ESCAPE_JSON,  /* the inside of a JSON string: \uNNNN, also for the quote and the backslash */
    /* Like ESCAPE_TEXT, but keeps the backslash. Easier to read, but it cannot be undone. */
    ESCAPE_DISPLAY,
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

#endif
