/*
 * service/message/header_fields.h: finds the known header fields of a request, and refuses those
 * that would change its meaning in a way that varve does not support. The error then says what to
 * do instead. Fields that are not in FIELD_MAP are ignored, as RFC 9110 allows. On any status other
 * than VARVE_OK `ret_problem` is set. Thread safe.
 */
#ifndef SERVICE_MESSAGE_HEADER_FIELDS_H
#define SERVICE_MESSAGE_HEADER_FIELDS_H

#include <stddef.h>
#include <stdint.h>

#include <varve/slice.h>

#include "base/slice.h"
#include "base/status.h"
#include "service/message/problem.h"

/* A header field. In a request that is being served, a NUL follows both name and value. */
struct header {
    struct varve_slice name, value;
};

/* Returns whether `value` equals a word of the comma-separated `list`, ignoring case. */
bool header_value_is_among(struct varve_slice value, const char *list);
/* Returns whether `text` is a token in the sense of RFC 9110, as a field's name must be. */
bool header_is_token(struct varve_slice text);

/* Columns: enum suffix, field name, whether the field may occur only once. */
#define FIELD_MAP(X)                                                                               \
    X(HOST, "Host", true)                                                                          \
    X(CONTENT_LENGTH, "Content-Length", true)                                                      \
    X(TRANSFER_ENCODING, "Transfer-Encoding", true)                                                \
    X(AUTHORIZATION, "Authorization", true)                                                        \
    X(CONTENT_TYPE, "Content-Type", true)                                                          \
    X(ACCEPT, "Accept", false)                                                                     \
    X(X_REQUEST_ID, "X-Request-Id", false)                                                         \
    X(ORIGIN, "Origin", true)                                                                      \
    X(SEC_FETCH_SITE, "Sec-Fetch-Site", true)                                                      \
    X(SEC_FETCH_MODE, "Sec-Fetch-Mode", true)                                                      \
    X(SEC_FETCH_DEST, "Sec-Fetch-Dest", true)                                                      \
    X(REQUEST_METHOD, "Access-Control-Request-Method", true)                                       \
    X(REQUEST_HEADERS, "Access-Control-Request-Headers", true)                                     \
    X(REQUEST_PRIVATE_NETWORK, "Access-Control-Request-Private-Network", true)                     \
    X(IF_MATCH, "If-Match", false)                                                                 \
    X(IF_NONE_MATCH, "If-None-Match", false)                                                       \
    X(IF_UNMODIFIED_SINCE, "If-Unmodified-Since", false)                                           \
    X(IF, "If", false)                                                                             \
    X(RANGE, "Range", false)                                                                       \
    X(IF_RANGE, "If-Range", false)                                                                 \
    X(CONTENT_RANGE, "Content-Range", false)                                                       \
    X(CONTENT_ENCODING, "Content-Encoding", false)                                                 \
    X(UPLOAD_COMPLETE, "Upload-Complete", false)                                                   \
    X(UPLOAD_OFFSET, "Upload-Offset", false)                                                       \
    X(EXPECT, "Expect", false)                                                                     \
    X(METHOD_OVERRIDE, "X-HTTP-Method-Override", false)                                            \
    X(HTTP_METHOD, "X-HTTP-Method", false)                                                         \
    X(OLD_METHOD_OVERRIDE, "X-Method-Override", false)                                             \
    X(COPY_SOURCE, "X-Amz-Copy-Source", false)                                                     \
    X(CONTENT_MD5, "Content-MD5", true)                                                            \
    X(CONTENT_DIGEST, "Content-Digest", false)                                                     \
    X(REPR_DIGEST, "Repr-Digest", false)                                                           \
    X(DIGEST, "Digest", false)                                                                     \
    X(LAST_EVENT_ID, "Last-Event-ID", true)                                                        \
    X(FORWARD, "X-Varve-Forward", true)                                                            \
    X(GROUP, "X-Varve-Group", true)                                                                \
    X(PEER, "X-Varve-Peer", true)                                                                  \
    X(PEER_TOKEN, "X-Varve-Peer-Token", true)                                                      \
    X(CONNECTION, "Connection", false)                                                             \
    X(REFERER, "Referer", false)                                                                   \
    X(USER_AGENT, "User-Agent", false)

enum field {
#define FIELD_ENUM(name, text, once) FIELD_##name,
    FIELD_MAP(FIELD_ENUM)
#undef FIELD_ENUM
        FIELD_COUNT
};

/* A set of fields, one bit each. */
typedef uint64_t field_set;
#define FIELD_BIT(field) ((field_set)1 << (field))

static inline bool field_set_has(field_set set, enum field field)
{
    return (set & FIELD_BIT(field)) != 0;
}

/* The header fields of a request, and the positions of the known ones. A zeroed one is empty. */
struct fields {
    const struct header *list; /* borrowed: all fields, as they were sent */
    size_t count;
    field_set set;
    uint16_t first[FIELD_COUNT]; /* for each field in `set`, its first index in `list` */
};

/* Finds all known fields in one pass. Refuses with bad_framing: a name that is not a token, a value
 * with a carriage return, and duplicates of fields that may occur only once. */
MUST_CHECK enum varve_status fields_read(const struct header *list, size_t count,
                                         struct fields *ret_fields, struct problem *ret_problem);

/* Returns the first occurrence of `field`, or NULL. */
static inline const struct header *fields_find(const struct fields *fields, enum field field)
{
    return field_set_has(fields->set, field) ? &fields->list[fields->first[field]] : NULL;
}
/* Returns the next occurrence of `field` after `last`, or NULL. */
const struct header *fields_next(const struct fields *fields, enum field field,
                                 const struct header *last);

/* The kind of a request, which determines the header fields that are refused. */
enum field_use {
    FIELD_USE_GET = 1 << 0, /* reads a key */
    FIELD_USE_PUT = 1 << 1,
    FIELD_USE_DELETE = 1 << 2,
    FIELD_USE_READ = 1 << 3,  /* reads anything else */
    FIELD_USE_WRITE = 1 << 4, /* a batch, a range deletion, or maintenance */
};

/* Refuses the request if a header field asks for something unsupported for its kind (`use`). */
MUST_CHECK enum varve_status fields_check(const struct fields *fields, enum field_use use,
                                          const char *method, struct problem *ret_problem);

#endif
