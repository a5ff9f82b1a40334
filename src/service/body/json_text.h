/*
 * service/body/json_text.h: checks JSON text against the limits of requests. It does not know what
 * the values mean. Thread safe.
 */
#ifndef SERVICE_BODY_JSON_TEXT_H
#define SERVICE_BODY_JSON_TEXT_H

#include <stdbool.h>
#include <stddef.h>

#include "json/json_cursor.h"

/* Flags for jansson: strict, except for errors that callers report better themselves. Integers are
 * decoded as reals, so that they may exceed 64 bits. */
#define JSON_TEXT_FLAGS                                                                            \
    (JSON_REJECT_DUPLICATES | JSON_ALLOW_NUL | JSON_DECODE_ANY | JSON_DECODE_INT_AS_REAL)

/* Returns whether the text is exactly one JSON value that, embedded in an item, stays within the
 * limits on nesting depth and number of values. */
bool json_text_is_document(struct varve_slice text);

/* Adds the number of opening brackets and commas outside strings to `count`, as an upper bound of
 * the number of values. `depth` is the number of levels that enclose the text. Returns false if the
 * total depth exceeds LIMIT_JSON_DEPTH. */
bool json_text_count(struct varve_slice text, size_t depth, size_t *count);

#endif
