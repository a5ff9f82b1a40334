/*
 * service/message/entity_tag.h: ETag and the header fields that compare it (RFC 9110 sections 8.8.3
 * and 13). A tag consists of a key's revision and the form of the response: "42", "42-json",
 * "42-utf8", "42-document". The tag of a scan page has a hash in place of a revision. A content
 * coding that a proxy has added ("42-gzip") is ignored. This module does not access the store.
 * Thread safe.
 */
#ifndef SERVICE_MESSAGE_ENTITY_TAG_H
#define SERVICE_MESSAGE_ENTITY_TAG_H

#include <stdbool.h>
#include <stdint.h>

#include <varve/slice.h>

#include "base/buf.h"
#include "base/status.h"

enum entity_form { ENTITY_RAW, ENTITY_JSON, ENTITY_UTF8, ENTITY_DOCUMENT, ENTITY_PAGE };

#define ENTITY_TAG_BYTES 32u /* with quotes and NUL */

void entity_tag_format(uint64_t number, enum entity_form form, char ret_text[ENTITY_TAG_BYTES]);

/* Looks for `tag` in a field's value, which is a list or `*`. Uses the weak comparison, as
 * If-None-Match does for reads. Returns false if the list is malformed. */
bool entity_tag_is_listed(struct varve_slice list, const char *tag, bool *ret_listed);

/* The tags of If-Match or If-None-Match. Only their revisions are compared, whatever the form of
 * the response was; tags of other servers never match. Weak tags match in If-None-Match, but never
 * in If-Match, which requires the strong comparison. A zeroed struct is empty. */
struct entity_tags {
    bool given;
    bool any;             /* the field's value is `*` */
    bool has_weak;        /* If-Match contained a weak tag, which was ignored */
    struct buf revisions; /* owned: an array of uint64_t */
};
void entity_tags_deinit(struct entity_tags *tags);

/* Adds the tags of one field's value. `is_match` is true for If-Match. VARVE_INVALID: the list is
 * malformed, or contains `*` and something else. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status entity_tags_add(struct entity_tags *tags, struct varve_slice list,
                                             bool is_match);

/* Returns whether one of the tags matches an existing key with this revision. */
bool entity_tags_have(const struct entity_tags *tags, uint64_t revision);

#endif
