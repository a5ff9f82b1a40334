/*
 * json/jansson_tree.h: parses, builds and writes jansson's trees. A tree is for one thread at a
 * time.
 *
 * While a tree is built, NULL stands for "out of memory". Each function here passes that on, as the
 * format "o" of json_pack does. So callers check only once, at the end:
 *
 *     json_t *health = json_pack("{s:s}", "status", "failed");
 *     tree_set(&health, "reason", tree_text(reason));
 *     return tree_write(health, &out);
 */
#ifndef JSON_JANSSON_TREE_H
#define JSON_JANSSON_TREE_H

#include <jansson.h>
#include <stdint.h>

#include "base/buf.h"
#include "base/slice.h"
#include "base/status.h"
#include "json/jansson_load.h"

/* Why a text is not JSON. */
struct syntax_error {
    const uint8_t *at; /* the offending byte in the text, or the end of the text */
    enum json_error_code code;
    char detail[JSON_ERROR_TEXT_LENGTH];
};

/*
 * Parses one value of any type, without duplicate names. `hole` is empty, or a part of `text` that
 * is skipped and read as null, such as a large value that the caller handles itself. The caller
 * frees `ret_tree` with json_decref.
 *
 * An integer beyond 64 bits becomes a real. So do the other integers of such a text, except for the
 * members of the outermost object. A text with more than LIMIT_TREE_VALUES outside the hole is
 * refused. VARVE_INVALID: `ret_error` is set. VARVE_NO_MEMORY.
 */
MUST_CHECK enum varve_status tree_parse(struct varve_slice text, struct varve_slice hole,
                                        json_t **ret_tree, struct syntax_error *ret_error);

/* Borrows the bytes of a string. For any other value, or NULL, the slice has no data. */
static inline struct varve_slice tree_slice(const json_t *string)
{
    return varve_slice_of(json_string_value(string), json_string_length(string));
}

static inline bool tree_is_text(const json_t *value, const char *text)
{
    return json_is_string(value) && slice_is(tree_slice(value), text);
}

/* Removes the member `name` if it is null. Serializers of typed languages write null for a member
 * that is not set, so a parser calls this for each member where that may mean "absent". `object`
 * may be any value, or NULL. */
static inline void tree_drop_null(json_t *object, const char *name)
{
    if (json_is_null(json_object_get(object, name)))
        json_object_del(object, name);
}

/* The next functions return a new value, or NULL. */

/* jansson's integers are signed, so a number above INT64_MAX becomes INT64_MAX. */
json_t *tree_uint(uint64_t number);
/* Sixteen hexadecimal digits, for an identifier that needs all 64 bits. */
json_t *tree_id(uint64_t id);
/* A whole number is written without a fraction, and one that is not finite as null. */
json_t *tree_real(double number);
/* Strings for people to read. Each byte that is not UTF-8 becomes U+FFFD. */
json_t *tree_bytes(struct varve_slice bytes);
json_t *tree_text(const char *text);
json_t *tree_base64url(struct varve_slice bytes);

/* Both take ownership of `value`. If they fail, they free the container and set it to NULL. */
void tree_set(json_t **object, const char *name, json_t *value);
void tree_append(json_t **array, json_t *value);

/* Appends the tree to `out` as one line, without a line feed, and frees the tree. Characters that
 * could mislead a terminal are escaped. VARVE_NO_MEMORY: `out` may have a part of the text. */
MUST_CHECK enum varve_status tree_write(json_t *tree, struct buf *out);

#endif
