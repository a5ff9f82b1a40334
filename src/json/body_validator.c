/* The parsers are recursive, and the scanner takes memory for each field's name. So the nesting
 * depth and the number of fields are checked first. */
#include "json/body_validator.h"

#include <inttypes.h>
#include <jansson.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "json/base64.h"
#include "json/jansson_load.h"
#include "json/limits.h"

#define POINTER_BYTES sizeof(((struct validation_error *)0)->pointer)

void body_refusal_deinit(struct body_refusal *refusal)
{
    free(refusal->errors);
    *refusal = (struct body_refusal){0};
}

enum varve_status validator_stop(struct validator *validator, enum body_fault fault,
                                 const char *format, ...)
{
    static const enum varve_status statuses[] = {
        [BODY_FAULT_SYNTAX] = VARVE_INVALID,      [BODY_FAULT_CONTENT] = VARVE_INVALID,
        [BODY_FAULT_TOO_MANY] = VARVE_TOO_LARGE,  [BODY_FAULT_VALUE_TOO_LARGE] = VARVE_TOO_LARGE,
        [BODY_FAULT_NO_MEMORY] = VARVE_NO_MEMORY,
    };
    body_refusal_deinit(&validator->refusal);
    validator->refusal.fault = fault;

    va_list args;
    va_start(args, format);
    vsnprintf(validator->refusal.detail, sizeof validator->refusal.detail, format, args);
    va_end(args);

    validator->full = true;
    validator->status = status_raise(statuses[fault]);
    return validator->status;
}

enum varve_status validator_too_many(struct validator *validator, const char *whole, uint64_t limit,
                                     uint64_t actual, const char *parts)
{
    (void)validator_stop(validator, BODY_FAULT_TOO_MANY, "%s has at most %" PRIu64 " %s", whole,
                         limit, parts);
    validator->refusal.limit = limit;
    validator->refusal.actual = actual;
    return validator->status;
}

enum varve_status validator_out_of_memory(struct validator *validator)
{
    return validator_stop(validator, BODY_FAULT_NO_MEMORY, "out of memory");
}

enum varve_status validator_check_shape(struct validator *validator, struct varve_slice text)
{
    if (!scanner_count_fields(text, 0, &validator->field_count))
        return validator_stop(validator, BODY_FAULT_SYNTAX,
                              "the body has more than %u levels of nesting", LIMIT_JSON_DEPTH);
    if (validator->field_count > LIMIT_JSON_FIELDS)
        return validator_too_many(validator, "a body", LIMIT_JSON_FIELDS, validator->field_count,
                                  "JSON fields");
    return VARVE_OK;
}

/* Appends an error to the refusal's list. Returns false if no further one can be added. Without
 * memory this one is left out too; the refusal's detail still says what is wrong. */
static bool add_error(struct body_refusal *refusal, const char *pointer, const char *detail)
{
    if (refusal->errors == NULL)
        refusal->errors = calloc(LIMIT_PROBLEM_ERRORS, sizeof *refusal->errors);
    if (refusal->errors == NULL || refusal->error_count == LIMIT_PROBLEM_ERRORS)
        return false;

    struct validation_error *error = &refusal->errors[refusal->error_count++];
    snprintf(error->pointer, sizeof error->pointer, "%s", pointer);
    snprintf(error->detail, sizeof error->detail, "%s", detail);
    return refusal->error_count < LIMIT_PROBLEM_ERRORS;
}

/* Writes `parent`/`member` as a JSON pointer (RFC 6901), in which a member's ~ becomes ~0 and its /
 * becomes ~1. `member` may be NULL. Truncates a pointer that is too long. */
static void write_pointer(const char *parent, const char *member, char ret_pointer[POINTER_BYTES])
{
    snprintf(ret_pointer, POINTER_BYTES, "%s%s", parent, member != NULL ? "/" : "");
    size_t at = strlen(ret_pointer);
    for (; member != NULL && *member != '\0' && at + 2 < POINTER_BYTES; member++) {
        if (*member == '~' || *member == '/') {
            ret_pointer[at++] = '~';
            ret_pointer[at++] = *member == '~' ? '0' : '1';
        } else {
            ret_pointer[at++] = *member;
        }
    }
    ret_pointer[at] = '\0';
}

void validator_report(struct validator *validator, const char *parent, const char *member,
                      const char *format, ...)
{
    char pointer[POINTER_BYTES], detail[VALIDATION_DETAIL_BYTES];
    write_pointer(parent, member, pointer);

    va_list args;
    va_start(args, format);
    vsnprintf(detail, sizeof detail, format, args);
    va_end(args);

    /* The first error is also the detail of the whole refusal. */
    if (validator->status == VARVE_OK)
        (void)validator_stop(validator, BODY_FAULT_CONTENT, "%s: %s",
                             pointer[0] != '\0' ? pointer : "the body", detail);
    validator->full = !add_error(&validator->refusal, pointer, detail);
}

static void report_too_large(struct validator *validator, const char *parent, size_t actual)
{
    (void)validator_stop(validator, BODY_FAULT_VALUE_TOO_LARGE,
                         "%s/value: the value is larger than %zu bytes", parent,
                         validator->value_bytes_max);
    validator->refusal.limit = validator->value_bytes_max;
    validator->refusal.actual = actual;
}

/* Finds the line and column of `at` in the body. Both start at 1, and columns count bytes. */
static void find_place(const struct validator *validator, const uint8_t *at, size_t *ret_line,
                       size_t *ret_column)
{
    const uint8_t *line = validator->body.data;
    *ret_line = 1;
    for (const uint8_t *c = line; c < at; c++) {
        if (*c == '\n') {
            line = c + 1;
            ++*ret_line;
        }
    }
    *ret_column = (size_t)(at - line) + 1;
}

enum varve_status validator_refuse(struct validator *validator, const uint8_t *at,
                                   const char *detail)
{
    size_t line = 0, column = 0;
    find_place(validator, at, &line, &column);
    (void)validator_stop(validator, BODY_FAULT_SYNTAX, "line %zu, column %zu: %s", line, column,
                         detail);
    if (validator->pointer != NULL)
        (void)add_error(&validator->refusal, validator->pointer, detail);
    return validator->status;
}

enum varve_status validator_check_beginning(struct validator *validator)
{
    const struct varve_slice body = validator->body;
    if (slice_begins(body, varve_slice_str("\xef\xbb\xbf")) ||
        slice_begins(body, varve_slice_str("\xff\xfe{")))
        return validator_refuse(validator, body.data,
                                "JSON must be UTF-8 without a byte order mark");

    /* cmd.exe keeps the single quotes around an argument, and Windows shells drop double quotes. */
    const bool has_lost_quotes = body.data[0] == '{' && memchr(body.data, '"', body.size) == NULL &&
                                 memchr(body.data, ':', body.size) != NULL;
    if (has_lost_quotes || slice_begins(body, varve_slice_str("'{")))
        return validator_refuse(
            validator, body.data,
            "JSON needs double quotes; if your shell changes them, send the body from a file");
    return VARVE_OK;
}

enum varve_status validator_check_syntax(struct validator *validator, enum varve_status status,
                                         const struct syntax_error *error)
{
    if (status == VARVE_INVALID)
        return validator_refuse(validator, error->at, error->detail);
    if (status != VARVE_OK)
        return validator_out_of_memory(validator);
    return VARVE_OK;
}

enum varve_status validator_parse(struct validator *validator, struct varve_slice text,
                                  json_t **ret_value)
{
    struct syntax_error error;
    const enum varve_status status = tree_parse(text, (struct varve_slice){0}, ret_value, &error);
    return validator_check_syntax(validator, status, &error);
}

void validator_report_unknown(struct validator *validator, const char *parent, const char *member,
                              const char *hint)
{
    if (!validator->full)
        validator_report(validator, parent, member, "the field \"%.64s\" is unknown%s", member,
                         hint);
}

bool validator_blame_unknown(struct validator *validator, const char *parent,
                             struct varve_slice object, const struct syntax_error *error,
                             bool (*is_known)(struct varve_slice name), bool includes_value)
{
    struct scanner scanner = scanner_of(object);
    struct varve_slice quoted, value;
    if (error->code == json_error_premature_end_of_input) /* no member is to blame */
        return false;

    /* Find the member that contains the error. */
    do {
        if (!scanner_take_member(&scanner, &quoted, &value) || error->at < quoted.data)
            return false;
    } while (error->at >= (includes_value ? scanner.at : value.data));

    json_t *name = tree_load(quoted, JSON_DECODE_ANY | JSON_ALLOW_NUL, NULL);
    const bool is_unknown = json_is_string(name) && !is_known(tree_slice(name));
    if (is_unknown)
        validator_report_unknown(validator, parent, json_string_value(name), "");
    json_decref(name);
    return is_unknown;
}

enum varve_status validator_parse_envelope(struct validator *validator, const char *parent,
                                           struct varve_slice text,
                                           bool (*is_known)(struct varve_slice name),
                                           struct envelope *ret_envelope)
{
    struct syntax_error error;
    const enum varve_status status = envelope_parse(ret_envelope, text, &error);

    /* If an unknown member occurs twice, say that it is unknown, not that it is a duplicate. */
    if (status == VARVE_INVALID && error.code == json_error_duplicate_key &&
        validator_blame_unknown(validator, parent, text, &error, is_known,
                                /* includes_value */ false))
        return status;
    return validator_check_syntax(validator, status, &error);
}

bool validator_read_encoding(struct validator *validator, const char *parent,
                             const struct body_field *encoding, enum value_encoding *ret_encoding)
{
    if (encoding->type == IS_ABSENT || value_encoding_find(encoding->string, ret_encoding))
        return true;
    validator_report(validator, parent, "encoding", "\"encoding\" must be " VALUE_ENCODINGS);
    return false;
}

/* Decodes the field "value" according to `encoding`, and appends it to `bytes`. Returns false
 * after it has recorded an error in `validator`. */
static bool decode_value(struct validator *validator, const char *parent,
                         const struct body_field *value, enum value_encoding encoding,
                         struct buf *bytes)
{
    if (encoding != VALUE_JSON && value->type != IS_STRING) {
        validator_report(validator, parent, "value",
                         "\"value\" is not a string; for a JSON document add "
                         "\"encoding\":\"json\"");
        return false;
    }
    if (encoding == VALUE_UTF8 && text_has_nul(value->string)) {
        validator_report(validator, parent, "value",
                         "text must not contain NUL; send it as base64");
        return false;
    }

    const struct varve_slice text = encoding == VALUE_JSON ? value->text : value->string;
    enum varve_status status;
    if (encoding == VALUE_BASE64)
        status = base64_decode(text, bytes);
    else
        status = buf_append_slice(bytes, text);
    if (status == VARVE_INVALID)
        validator_report(
            validator, parent, "value",
            "not base64 (RFC 4648 section 4: padded, without line breaks); for text add "
            "\"encoding\":\"utf8\"");
    else if (status != VARVE_OK)
        (void)validator_out_of_memory(validator);
    return status == VARVE_OK;
}

void validator_read_value(struct validator *validator, const char *parent,
                          const struct body_field *value, const struct body_field *encoding,
                          struct buf *bytes, struct varve_slice *ret_value)
{
    enum value_encoding chosen = VALUE_BASE64;
    bool is_encoding_valid = validator_read_encoding(validator, parent, encoding, &chosen);
    size_t from = bytes->size;
    if (value->type == IS_ABSENT) {
        validator_report(validator, parent, NULL, "the field \"value\" is missing");
        return;
    }
    if (!is_encoding_valid || !decode_value(validator, parent, value, chosen, bytes))
        return;
    struct varve_slice decoded = varve_slice_of(bytes->data + from, bytes->size - from);
    if (decoded.size > validator->value_bytes_max)
        report_too_large(validator, parent, decoded.size);
    else
        *ret_value = decoded;
}

uint64_t validator_read_time(struct validator *validator, const char *parent, const char *name,
                             const struct body_field *field, uint64_t max, const char *unit)
{
    if (field->type == IS_ABSENT || validator->full)
        return 0;

    if (field->integer >= 1 && (uint64_t)field->integer <= max)
        return (uint64_t)field->integer;
    validator_report(validator, parent, name,
                     "\"%s\" must be an integer from 1 to %" PRIu64 ", in %s%s", name, max, unit,
                     field->type == IS_STRING ? ", not a string" : "");
    return 0;
}

struct lifetime validator_read_lifetime(struct validator *validator, const char *parent,
                                        const struct lifetime_fields *fields)
{
    const uint64_t ttl_s =
        validator_read_time(validator, parent, "ttl", &fields->ttl, LIMIT_TTL_S, "seconds");
    const uint64_t ttl_ms = validator_read_time(validator, parent, "ttl_ms", &fields->ttl_ms,
                                                LIMIT_TTL_MS, "milliseconds");
    const uint64_t at_s = validator_read_time(validator, parent, "expires_at", &fields->expires_at,
                                              LIMIT_EXPIRES_AT_S, "unix seconds");
    const uint64_t at_ms =
        validator_read_time(validator, parent, "expires_at_ms", &fields->expires_at_ms,
                            LIMIT_EXPIRES_AT_S * 1000, "unix milliseconds");

    /* An exported item may have both "expires_at", which is rounded, and the exact "expires_at_ms".
     * The exact one counts. */
    const struct lifetime lifetime = {.ttl_ms = ttl_ms > 0 ? ttl_ms : ttl_s * 1000,
                                      .expires_at_ms = at_ms > 0 ? at_ms : at_s * 1000};

    /* A time to live cannot be combined with an expiry time, nor with its other unit. */
    const char *first = ttl_s > 0 ? "ttl" : "ttl_ms", *second = NULL;
    if (lifetime.ttl_ms > 0 && lifetime.expires_at_ms > 0)
        second = at_ms > 0 ? "expires_at_ms" : "expires_at";
    else if (ttl_s > 0 && ttl_ms > 0)
        second = "ttl_ms";
    if (second != NULL && !validator->full)
        validator_report(validator, parent, second, "\"%s\" and \"%s\" cannot be combined", first,
                         second);
    return lifetime;
}
