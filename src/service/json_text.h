/*
 * service/json_text.h: checks JSON text against the limits of requests. It does not know what the
 * values mean. Thread safe.
 */
#ifndef SERVICE_JSON_TEXT_H
#define SERVICE_JSON_TEXT_H

#include <stdbool.h>
#include <stddef.h>

#include "json/json_cursor.h"

/* Flags for jansson: strict, except for errors that callers report better themselves. As reals,
 * integers may have any size. */
#define JSON_TEXT_FLAGS                                                                            \
    (JSON_REJECT_DUPLICATES | JSON_ALLOW_NUL | JSON_DECODE_ANY | JSON_DECODE_INT_AS_REAL)

/* Returns whether the text is exactly one JSON value that an item can contain within the limits of
 * levels and values. */
bool json_text_is_document(struct varve_slice text);

/* Adds the number of brackets and commas outside strings, which is an upper bound of the number of
 * values. Returns false if there are more than LIMIT_JSON_DEPTH levels, with `depth` around it. */
bool json_text_count(struct varve_slice text, size_t depth, size_t *count);

#endif
