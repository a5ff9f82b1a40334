/*
 * json/validator.h: the common part of the parsers for JSON bodies. It checks JSON text
 * against the limits of requests, parses the members of an object, checks each one and collects all
 * errors. A reader is for one thread.
 */
#ifndef JSON_VALIDATOR_H
#define JSON_VALIDATOR_H

#include <jansson.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include <varve/slice.h>

#include "base/buf.h"
#include "base/status.h"
#include "json/encoding.h"
#include "json/scanner.h"

/* Flags for jansson: strict, except for errors that callers report better themselves. Integers are
 * decoded as reals, so that they may exceed 64 bits. */
#define JSON_TEXT_FLAGS                                                                            \
    (JSON_REJECT_DUPLICATES | JSON_ALLOW_NUL | JSON_DECODE_ANY | JSON_DECODE_INT_AS_REAL)

/* Returns whether the text is exactly one JSON value that, embedded in an item, stays within the
 * limits on nesting depth and number of values. */
bool text_is_document(struct varve_slice text);

/* Adds the number of opening brackets and commas outside strings to `count`, as an upper bound of
 * the number of values. `depth` is the number of levels that enclose the text. Returns false if the
 * total depth exceeds LIMIT_JSON_DEPTH. */
bool json_text_count(struct varve_slice text, size_t depth, size_t *count);

#define VALIDATION_DETAIL_BYTES 160u

/* What is wrong with one member or operation. */
struct validation_error {
    char pointer[96]; /* JSON pointer into the body; truncated if longer */
    char detail[VALIDATION_DETAIL_BYTES];
};

enum body_fault {
    BODY_FAULT_SYNTAX,          /* VARVE_INVALID: the body is not JSON of the expected shape */
    BODY_FAULT_CONTENT,         /* VARVE_INVALID: members are wrong, and `complaints` lists them */
    BODY_FAULT_TOO_MANY,        /* VARVE_TOO_LARGE: too many JSON values or operations */
    BODY_FAULT_VALUE_TOO_LARGE, /* VARVE_TOO_LARGE */
    BODY_FAULT_NO_MEMORY,       /* VARVE_NO_MEMORY */
};

/* Why a body is refused. A zeroed struct is empty. The texts may contain bytes of the body. */
struct body_refusal {
    enum body_fault fault;
    char detail[256];
    uint64_t limit, actual;              /* of a fault that is VARVE_TOO_LARGE */
    struct validation_error *complaints; /* owned; at most LIMIT_PROBLEM_ERRORS */
    size_t complaint_count;
};
void body_refusal_deinit(struct body_refusal *refusal);

/* The state while one body is parsed. To initialize, zero it and set the first two members. */
struct validator {
    struct varve_slice body; /* borrowed */
    size_t value_bytes_max;
    size_t value_count;          /* opening brackets and commas counted so far */
    const char *pointer;         /* borrowed: JSON pointer of the parsed text; NULL: none */
    enum varve_status status;    /* VARVE_OK, or the status that goes with `refusal` */
    bool full;                   /* no more errors can be added; until then, checks continue */
    struct body_refusal refusal; /* the reader's owner frees it */
};

/* Checks the nesting depth and the number of values against their limits, by counting brackets and
 * commas outside strings. */
MUST_CHECK enum varve_status validator_check_shape(struct validator *reader,
                                                   struct varve_slice text);

/* Parses any value into a tree; `text` is a part of the body. Caller frees with json_decref. */
MUST_CHECK enum varve_status validator_parse(struct validator *reader, struct varve_slice text,
                                             json_t **ret_value);

/* Refuses the body as invalid JSON. `at` points to the offending byte in the body. The error
 * includes the JSON pointer `reader->pointer`, if that is set. Returns `reader->status`. */
enum varve_status validator_refuse(struct validator *reader, const uint8_t *at, const char *detail);

/* Stops the checks, and replaces the errors that were found so far. Returns `reader->status`. */
enum varve_status validator_stop(struct validator *reader, enum body_fault fault,
                                 const char *format, ...) PRINTF_LIKE(3, 4);
/* The same for BODY_FAULT_TOO_MANY: "`whole` has at most `limit` `parts`". */
enum varve_status validator_too_many(struct validator *reader, const char *whole, uint64_t limit,
                                     uint64_t actual, const char *parts);
/* The same for BODY_FAULT_NO_MEMORY. */
enum varve_status validator_out_of_memory(struct validator *reader);

/* Adds an error about the value at `parent`/`member`; `member` may be NULL. */
void validator_report(struct validator *reader, const char *parent, const char *member,
                      const char *format, ...) PRINTF_LIKE(4, 5);

struct varve_slice tree_slice(const json_t *string);
bool tree_is_text(const json_t *value, const char *text);
bool text_has_nul(struct varve_slice text);

enum json_member_kind {
    JSON_MEMBER_ABSENT,
    JSON_MEMBER_STRING,
    JSON_MEMBER_INTEGER,
    JSON_MEMBER_OTHER, /* any other type */
};
/* A zeroed struct stands for an absent member. */
struct json_member {
    enum json_member_kind kind;
    struct varve_slice json; /* borrowed: the value's raw JSON text */
    struct varve_slice text; /* the decoded string; borrowed */
    int64_t number;          /* value of an integer */
    json_t *owned;           /* jansson value that backs `text`; NULL if `text` is in the body */
};
static inline bool json_member_is_given(const struct json_member *member)
{
    return member->kind != JSON_MEMBER_ABSENT;
}
bool json_member_is(const struct json_member *member, const char *text);

/* The members of an operation, or of a PUT body. */
struct json_members {
    struct json_member op, key, key64, value, encoding, ttl, ttl_ms, revision, by, expires_at,
        expires_at_ms, modified_at_ms;
    struct json_member prefix, prefix64, start, start64, end, end64;
};
/* Returns the member with that name, or NULL if the name is unknown. `is_operation` selects the
 * names of a batch operation instead of those of a PUT body. */
struct json_member *json_members_find(struct json_members *members, struct varve_slice name,
                                      bool is_operation);
void json_members_deinit(struct json_members *members); /* accepts a zeroed struct */

/* Parses an object and reports unknown members. The members borrow `text`. VARVE_END: the text is
 * valid JSON but not an object. Any other failure means invalid JSON or no memory. `ret_members`
 * must be zeroed; deinit it in any case. */
MUST_CHECK enum varve_status validator_read_members(struct validator *reader,
                                                    struct varve_slice text, const char *parent,
                                                    bool is_operation,
                                                    struct json_members *ret_members);

bool validator_read_encoding(struct validator *reader, const char *parent,
                             const struct json_member *encoding, enum value_encoding *ret_encoding);
/* Decodes the member "value" according to the member "encoding" and appends the result to `bytes`.
 * `ret_value` points to the appended bytes. Errors are recorded in `reader`. */
void validator_read_value(struct validator *reader, const char *parent,
                          const struct json_members *members, struct buf *bytes,
                          struct varve_slice *ret_value);

/* Returns the member's number, from 1 to `max`. Returns 0 if it is absent, or after an error. */
uint64_t validator_read_time(struct validator *reader, const char *parent, const char *name,
                             const struct json_member *member, uint64_t max, const char *unit);

/* How long a client wants a value to live. At most one member is set; none means for ever. */
struct lifetime {
    uint64_t ttl_ms;
    uint64_t expires_at_ms; /* Unix time */
};
/* Reads "ttl", "ttl_ms", "expires_at" and "expires_at_ms". Errors are recorded in `reader`. */
void validator_read_lifetime(struct validator *reader, const char *parent,
                             const struct json_members *members, struct lifetime *ret_lifetime);

#endif
