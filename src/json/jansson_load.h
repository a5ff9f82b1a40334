/*
 * json/jansson_load.h: the only way to jansson's parser. Thread safe.
 */
#ifndef JSON_JANSSON_LOAD_H
#define JSON_JANSSON_LOAD_H

#include <jansson.h>
#include <stddef.h>

#include <varve/slice.h>

/* Makes a parse fail if any of its allocations fails. Otherwise, jansson may drop a byte from a
 * string instead. This sets jansson's allocator for the whole process, so a program calls it before
 * it starts threads, and a library never does. */
void tree_guard_allocations(void);

/* Parses the concatenation of `parts` with jansson's `flags`. The caller frees the result with
 * json_decref. Returns NULL on failure, and sets `*ret_error` unless that is NULL. */
json_t *tree_load_parts(const struct varve_slice *parts, size_t count, size_t flags,
                        json_error_t *ret_error);

static inline json_t *tree_load(struct varve_slice text, size_t flags, json_error_t *ret_error)
{
    return tree_load_parts(&text, 1, flags, ret_error);
}

/* Returns whether a failed parse ran out of memory, in which case the text may be valid. */
static inline bool tree_ran_out_of_memory(const json_error_t *error)
{
    /* Most failed allocations leave the error without a text. */
    return error->text[0] == '\0' || json_error_code(error) == json_error_out_of_memory;
}

#endif
