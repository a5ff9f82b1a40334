/*
 * service/message/header_values.h: interprets the header fields that
 * service/message/header_fields.h has found: framing, Accept, Content-Type, X-Request-Id, entity
 * tags and Range. On any status other than VARVE_OK `ret_problem` is set. Thread safe.
 */
#ifndef SERVICE_MESSAGE_HEADER_VALUES_H
#define SERVICE_MESSAGE_HEADER_VALUES_H

#include <stddef.h>
#include <stdint.h>

#include <varve/slice.h>

#include "base/buf.h"
#include "base/status.h"
#include "service/config/limits.h"
#include "service/message/header_fields.h"
#include "service/message/problem.h"

struct framing {
    bool chunked;
    bool has_length;
    uint64_t length;
};

/* Finds out how long the body is. Refuses with bad_framing: Transfer-Encoding together with
 * Content-Length, any transfer coding other than `chunked`, and a malformed Content-Length. */
MUST_CHECK enum varve_status framing_check(const struct fields *fields, struct framing *ret_framing,
                                           struct problem *ret_problem);

/* Chooses the media type in `offers` that best matches the ranges and q-values of all Accept
 * fields. The highest q wins, then a named type before one that a wildcard matches, then the
 * earlier offer. Without Accept, the first offer is chosen. If no offer is acceptable, sets a 406
 * problem that lists all offers. */
MUST_CHECK enum varve_status accept_choose(const struct fields *fields, const char *const *offers,
                                           size_t offer_count, size_t *ret_choice,
                                           struct problem *ret_problem);

/* The formats of request and response bodies. The first REPRESENTATION_KEY_COUNT are offered for
 * GET of a single key, in order of preference (see accept_choose). */
enum representation {
    REPRESENTATION_JSON,
    REPRESENTATION_RAW,
    REPRESENTATION_NDJSON,
    REPRESENTATION_COUNT
};
#define REPRESENTATION_KEY_COUNT 2
extern const char *const representation_types[REPRESENTATION_COUNT];

/* Chooses the format of the request body by Content-Type. The body is JSON if the type is missing,
 * application/json, or curl's default application/x-www-form-urlencoded. `other` is the second
 * format of a route under /kv, where text/plain is JSON too. Other routes pass REPRESENTATION_JSON.
 * Other types, and JSON in a charset other than UTF-8, are refused with 415 and a hint. Other
 * parameters are ignored. */
MUST_CHECK enum varve_status content_type_choose(const struct fields *fields,
                                                 enum representation other,
                                                 enum representation *ret_representation,
                                                 struct problem *ret_problem);

#define MERGE_PATCH_TYPE "application/merge-patch+json"

/* Rejects the body of a PATCH with 415 unless it is MERGE_PATCH_TYPE, or JSON by the rules of
 * content_type_choose for /kv. */
MUST_CHECK enum varve_status content_type_check_patch(const struct fields *fields,
                                                      struct problem *ret_problem);

/* Rejects a multipart/form-data body with 415, because its envelope would become the value. */
MUST_CHECK enum varve_status content_type_reject_form(const struct fields *fields,
                                                      struct problem *ret_problem);

struct request_id {
    char text[LIMIT_REQUEST_ID_BYTES + 1];
    size_t size;
};

/* Uses the client's X-Request-Id if it has 1 to LIMIT_REQUEST_ID_BYTES printable characters.
 * Otherwise makes one from `random` (per process) and `serial` (per request). */
void request_id_choose(struct request_id *ret_id, const struct fields *fields, uint64_t random,
                       uint64_t serial);

/*
 * ETag and the header fields that compare it (RFC 9110 sections 8.8.3 and 13). A tag consists of a
 * key's revision and the form of the response: "42", "42-json", "42-utf8", "42-document". The tag
 * of a scan page has a hash in place of a revision. A content coding that a proxy has added
 * ("42-gzip") is ignored.
 */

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

/* A part of a value (RFC 9110 section 14). */
struct byte_range {
    enum { BYTES_WHOLE, BYTES_PART, BYTES_OUTSIDE } kind;
    size_t first, size, total;
};

/* Returns what Range and If-Range select of a raw value of `total` bytes. That is the whole value
 * if Range is missing or malformed, if it has several ranges, or if If-Range is not its ETag. */
struct byte_range byte_range_choose(const struct fields *fields, uint64_t revision, size_t total);

#endif
