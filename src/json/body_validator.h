/*
 * json/body_validator.h: the common part of the parsers for JSON bodies. It checks text against the
 * limits of requests, lets jansson parse it or explain its errors, checks the members and collects
 * all errors. A validator is for one thread.
 */
#ifndef JSON_BODY_VALIDATOR_H
#define JSON_BODY_VALIDATOR_H

#include <jansson.h>
#include <stddef.h>
#include <stdint.h>

#include <varve/slice.h>

#include "base/buf.h"
#include "base/status.h"
#include "json/scanner.h"
#include "json/value_encoding.h"
#include "json/value_envelope.h"

#define VALIDATION_DETAIL_BYTES 160u

/* What is wrong with one member or operation. */
struct validation_error {
    char pointer[96]; /* JSON pointer into the body; truncated if longer */
    char detail[VALIDATION_DETAIL_BYTES];
};

enum body_fault {
    BODY_FAULT_SYNTAX,          /* VARVE_INVALID: the body is not JSON of the expected shape */
    BODY_FAULT_CONTENT,         /* VARVE_INVALID: members are wrong, and `errors` lists them */
    BODY_FAULT_TOO_MANY,        /* VARVE_TOO_LARGE: too many JSON fields or operations */
    BODY_FAULT_VALUE_TOO_LARGE, /* VARVE_TOO_LARGE */
    BODY_FAULT_NO_MEMORY,       /* VARVE_NO_MEMORY */
};

/* Why a body is refused. A zeroed struct is empty. The texts may contain bytes of the body. */
struct body_refusal {
    enum body_fault fault;
    char detail[256];
    uint64_t limit, actual;          /* of a fault that is VARVE_TOO_LARGE */
    struct validation_error *errors; /* owned; at most LIMIT_PROBLEM_ERRORS */
    size_t error_count;
};
void body_refusal_deinit(struct body_refusal *refusal);

/* The state while one body is parsed. To initialize, zero it and set the first two members. */
struct validator {
    struct varve_slice body; /* borrowed */
    size_t value_bytes_max;
    size_t field_count;          /* fields of objects counted so far */
    const char *pointer;         /* borrowed: JSON pointer of the parsed text; NULL: none */
    enum varve_status status;    /* VARVE_OK, or the status that goes with `refusal` */
    bool full;                   /* no more errors can be added; until then, checks continue */
    struct body_refusal refusal; /* the validator's owner frees it */
};

/* Refuses a body that an editor or a shell has spoiled, and names the cause: a byte order mark,
 * UTF-16, or quotes that were removed. The body must not be empty. */
MUST_CHECK enum varve_status validator_check_beginning(struct validator *validator);

/* Checks the nesting depth and the number of fields against their limits, by counting brackets and
 * colons outside strings. */
MUST_CHECK enum varve_status validator_check_shape(struct validator *validator,
                                                   struct varve_slice text);

/* Parses any value into a tree; `text` is a part of the body. Caller frees with json_decref. */
MUST_CHECK enum varve_status validator_parse(struct validator *validator, struct varve_slice text,
                                             json_t **ret_value);

/* Refuses the body unless `status`, the result of parsing a part of it, is VARVE_OK. Returns
 * `status`. `error` is read only for VARVE_INVALID. */
enum varve_status validator_check_syntax(struct validator *validator, enum varve_status status,
                                         const struct syntax_error *error);

/* Refuses the body as invalid JSON. `at` points to the offending byte in the body. The error
 * includes the JSON pointer `validator->pointer`, if that is set. Returns `validator->status`. */
enum varve_status validator_refuse(struct validator *validator, const uint8_t *at,
                                   const char *detail);

/* Refuses the body with `fault` and a formatted detail, and stops all further checks. This replaces
 * the errors that were found so far. Returns the status that goes with `fault`. */
enum varve_status validator_stop(struct validator *validator, enum body_fault fault,
                                 const char *format, ...) PRINTF_LIKE(3, 4);
/* The same for BODY_FAULT_TOO_MANY: "`whole` has at most `limit` `parts`". */
enum varve_status validator_too_many(struct validator *validator, const char *whole, uint64_t limit,
                                     uint64_t actual, const char *parts);
/* The same for BODY_FAULT_NO_MEMORY. */
enum varve_status validator_out_of_memory(struct validator *validator);

/* Adds an error about the value at `parent`/`member` to the refusal; `member` may be NULL. Checks
 * continue until the list of errors is full. */
void validator_report(struct validator *validator, const char *parent, const char *member,
                      const char *format, ...) PRINTF_LIKE(4, 5);

/* Replaces a syntax error by a more useful one. If jansson's `error` lies in a member of `object`
 * that is unknown anyway, reports that member as unknown, and returns true: removing it is the fix.
 * An error in the member's value counts only with `includes_value`. */
bool validator_blame_unknown(struct validator *validator, const char *parent,
                             struct varve_slice object, const struct syntax_error *error,
                             bool (*is_known)(struct varve_slice name), bool includes_value);

/* Parses an object of the body that may have a "value". `is_known` says which members it may have,
 * but the caller still has to report the others. Like validator_check_syntax otherwise. */
enum varve_status validator_parse_envelope(struct validator *validator, const char *parent,
                                           struct varve_slice text,
                                           bool (*is_known)(struct varve_slice name),
                                           struct envelope *ret_envelope);

/* Adds the error that a member is unknown, followed by `hint`. */
void validator_report_unknown(struct validator *validator, const char *parent, const char *member,
                              const char *hint);

/* The value of an object's field, from jansson's tree or from the scanner. A zeroed struct stands
 * for an absent field. */
struct body_field {
    enum { IS_ABSENT, IS_NULL, IS_STRING, IS_INTEGER, IS_OTHER } type;
    int64_t integer;           /* 0 unless it is an integer of 64 bits */
    struct varve_slice string; /* borrowed, and unescaped; no data unless it is a string */
    struct varve_slice text;   /* borrowed: its JSON text; only "value" needs this */
};

/* Reads the field "encoding", unless it is absent. Returns false after an error. */
bool validator_read_encoding(struct validator *validator, const char *parent,
                             const struct body_field *encoding, enum value_encoding *ret_encoding);
/* Decodes the field "value" according to the field "encoding" and appends the result to `bytes`.
 * `ret_value` points to the appended bytes. Errors are recorded in `validator`. */
void validator_read_value(struct validator *validator, const char *parent,
                          const struct body_field *value, const struct body_field *encoding,
                          struct buf *bytes, struct varve_slice *ret_value);

/* Returns the field's number, from 1 to `max`. Returns 0 if it is absent, or after an error. */
uint64_t validator_read_time(struct validator *validator, const char *parent, const char *name,
                             const struct body_field *field, uint64_t max, const char *unit);

/* How long a client wants a value to live. At most one member is set; none means for ever. */
struct lifetime {
    uint64_t ttl_ms;
    uint64_t expires_at_ms; /* Unix time */
};
struct lifetime_fields {
    struct body_field ttl, ttl_ms, expires_at, expires_at_ms;
};
/* Reads the lifetime from the fields of the object at the JSON pointer `parent`. Errors, such as
 * fields that cannot be combined, are recorded in `validator`. */
struct lifetime validator_read_lifetime(struct validator *validator, const char *parent,
                                        const struct lifetime_fields *fields);

#endif
