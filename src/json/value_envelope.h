/*
 * json/value_envelope.h: parses an object that may carry a stored value: the body of a PUT, or
 * an operation with a mistake. The member "value" stays text, because it must keep its exact bytes
 * and may be large. jansson parses the rest. An envelope is for one thread at a time.
 */
#ifndef JSON_VALUE_ENVELOPE_H
#define JSON_VALUE_ENVELOPE_H

#include "json/jansson_tree.h"

/* A zeroed struct is empty. */
struct envelope {
    json_t *tree;              /* owned; its member "value", if it has one, is null */
    struct varve_slice value;  /* borrowed: the JSON text of "value"; no data if it is absent */
    struct varve_slice string; /* "value" without quotes and escapes; no data if it is no string */
    json_t *parsed;            /* owned: "value", if jansson had to parse it */
};
void envelope_deinit(struct envelope *envelope);

/* Parses `text` into `envelope`, which drops its old content and borrows `text`. The member "value"
 * is checked, but stays out of the tree. The tree may be of any type. Fails like tree_parse. The
 * caller calls envelope_deinit in any case. */
MUST_CHECK enum varve_status envelope_parse(struct envelope *envelope, struct varve_slice text,
                                            struct syntax_error *ret_error);

/* Checks that the text is exactly one JSON value that, embedded in an item, stays within the limits
 * on nesting depth and number of values. Returns VARVE_INVALID if it isn't, or VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status document_check(struct varve_slice text);

#endif
