/*
 * Simple members are parsed in place. Nearly all bodies that programs send contain only simple
 * strings and numbers, and building a tree would cost three times as much as everything else that a
 * PUT does here. jansson parses all other values, and explains what is wrong with invalid JSON. It
 * is recursive and allocates memory for every value, so the nesting depth and the number of values
 * are checked before it is called. tests/bench/codecs.sh compares the two parsers.
 */
#include "json/validator.h"

#include <inttypes.h>
#include <jansson.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/slice.h"
#include "json/base64.h"
#include "json/limits.h"

#define NUMBER_DIGITS_MAX 18u /* more digits could overflow */
#define POINTER_BYTES sizeof(((struct validation_error *)0)->pointer)

void body_refusal_deinit(struct body_refusal *refusal)
{
    free(refusal->complaints);
    *refusal = (struct body_refusal){0};
}

enum varve_status validator_stop(struct validator *reader, enum body_fault fault,
                                 const char *format, ...)
{
    static const enum varve_status statuses[] = {
        [BODY_FAULT_SYNTAX] = VARVE_INVALID,      [BODY_FAULT_CONTENT] = VARVE_INVALID,
        [BODY_FAULT_TOO_MANY] = VARVE_TOO_LARGE,  [BODY_FAULT_VALUE_TOO_LARGE] = VARVE_TOO_LARGE,
        [BODY_FAULT_NO_MEMORY] = VARVE_NO_MEMORY,
    };
    body_refusal_deinit(&reader->refusal);
    reader->refusal.fault = fault;

    va_list args;
    va_start(args, format);
    vsnprintf(reader->refusal.detail, sizeof reader->refusal.detail, format, args);
    va_end(args);

    reader->full = true;
    reader->status = status_raise(statuses[fault]);
    return reader->status;
}

enum varve_status validator_too_many(struct validator *reader, const char *whole, uint64_t limit,
                                     uint64_t actual, const char *parts)
{
    (void)validator_stop(reader, BODY_FAULT_TOO_MANY, "%s has at most %" PRIu64 " %s", whole, limit,
                         parts);
    reader->refusal.limit = limit;
    reader->refusal.actual = actual;
    return reader->status;
}

enum varve_status validator_out_of_memory(struct validator *reader)
{
    return validator_stop(reader, BODY_FAULT_NO_MEMORY, "out of memory");
}

enum varve_status validator_check_shape(struct validator *reader, struct varve_slice text)
{
    if (!json_text_count(text, 0, &reader->value_count))
        return validator_stop(reader, BODY_FAULT_SYNTAX,
                              "the body has more than %u levels of nesting", LIMIT_JSON_DEPTH);
    if (reader->value_count > LIMIT_JSON_VALUES)
        return validator_too_many(reader, "a body", LIMIT_JSON_VALUES, reader->value_count,
                                  "JSON values");
    return VARVE_OK;
}

/* Returns false if no further complaint can be added. Without memory this one is left out too;
 * the refusal's detail still says what is wrong. */
static bool add_complaint(struct body_refusal *refusal, const char *pointer, const char *detail)
{
    if (refusal->complaints == NULL)
        refusal->complaints = calloc(LIMIT_PROBLEM_ERRORS, sizeof *refusal->complaints);
    if (refusal->complaints == NULL || refusal->complaint_count == LIMIT_PROBLEM_ERRORS)
        return false;

    struct validation_error *complaint = &refusal->complaints[refusal->complaint_count++];
    snprintf(complaint->pointer, sizeof complaint->pointer, "%s", pointer);
    snprintf(complaint->detail, sizeof complaint->detail, "%s", detail);
    return refusal->complaint_count < LIMIT_PROBLEM_ERRORS;
}

/* Writes `parent`/`member` as a JSON pointer (RFC 6901). */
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

void validator_report(struct validator *reader, const char *parent, const char *member,
                      const char *format, ...)
{
    char pointer[POINTER_BYTES], detail[VALIDATION_DETAIL_BYTES];
    write_pointer(parent, member, pointer);

    va_list args;
    va_start(args, format);
    vsnprintf(detail, sizeof detail, format, args);
    va_end(args);

    /* The first complaint is also the detail of the whole refusal. */
    if (reader->status == VARVE_OK)
        (void)validator_stop(reader, BODY_FAULT_CONTENT, "%s: %s",
                             pointer[0] != '\0' ? pointer : "the body", detail);
    reader->full = !add_complaint(&reader->refusal, pointer, detail);
}

static void complain_too_large(struct validator *reader, const char *parent, size_t actual)
{
    (void)validator_stop(reader, BODY_FAULT_VALUE_TOO_LARGE,
                         "%s/value: the value is larger than %zu bytes", parent,
                         reader->value_bytes_max);
    reader->refusal.limit = reader->value_bytes_max;
    reader->refusal.actual = actual;
}

/* Finds the line and column of `at` in the body. Both start at 1, and columns count bytes. */
static void find_place(const struct validator *reader, const uint8_t *at, size_t *ret_line,
                       size_t *ret_column)
{
    const uint8_t *line = reader->body.data;
    *ret_line = 1;
    for (const uint8_t *c = line; c < at; c++) {
        if (*c == '\n') {
            line = c + 1;
            ++*ret_line;
        }
    }
    *ret_column = (size_t)(at - line) + 1;
}

enum varve_status validator_refuse(struct validator *reader, const uint8_t *at, const char *detail)
{
    size_t line = 0, column = 0;
    find_place(reader, at, &line, &column);
    (void)validator_stop(reader, BODY_FAULT_SYNTAX, "line %zu, column %zu: %s", line, column,
                         detail);
    if (reader->pointer != NULL)
        (void)add_complaint(&reader->refusal, reader->pointer, detail);
    return reader->status;
}

enum varve_status validator_parse(struct validator *reader, struct varve_slice text,
                                  json_t **ret_value)
{
    json_error_t error = {0};
    json_t *value = json_loadb((const char *)text.data, text.size, JSON_TEXT_FLAGS, &error);
    if (value == NULL && json_error_code(&error) == json_error_out_of_memory)
        return validator_out_of_memory(reader);
    if (value == NULL) {
        size_t at = error.position > 0 ? (size_t)error.position - 1 : 0;
        return validator_refuse(reader, text.data + (at < text.size ? at : text.size), error.text);
    }
    *ret_value = value;
    return VARVE_OK;
}

struct varve_slice tree_slice(const json_t *string)
{
    return varve_slice_of(json_string_value(string), json_string_length(string));
}

bool tree_is_text(const json_t *value, const char *text)
{
    return json_is_string(value) && slice_is(tree_slice(value), text);
}

bool text_has_nul(struct varve_slice text)
{
    return text.size > 0 && memchr(text.data, 0, text.size) != NULL;
}

bool json_member_is(const struct json_member *member, const char *text)
{
    return member->kind == JSON_MEMBER_STRING && slice_is(member->text, text);
}

#define MEMBER(name) #name, sizeof #name - 1, offsetof(struct json_members, name)
static const struct {
    const char *name;
    size_t size;
    size_t offset;
    bool in_put; /* also a member of a PUT body */
} known_members[] = {
    {MEMBER(value), true},          {MEMBER(op), false},         {MEMBER(key), false},
    {MEMBER(key64), false},         {MEMBER(ttl), true},         {MEMBER(encoding), true},
    {MEMBER(revision), false},      {MEMBER(expires_at), false}, {MEMBER(ttl_ms), true},
    {MEMBER(expires_at_ms), false}, {MEMBER(prefix), false},     {MEMBER(prefix64), false},
    {MEMBER(start), false},         {MEMBER(start64), false},    {MEMBER(end), false},
    {MEMBER(end64), false},         {MEMBER(by), false},         {MEMBER(modified_at_ms), false},
};
#undef MEMBER

static struct json_member *member_at(struct json_members *members, size_t index)
{
    return (struct json_member *)(void *)((char *)members + known_members[index].offset);
}

struct json_member *json_members_find(struct json_members *members, struct varve_slice name,
                                      bool is_operation)
{
    for (size_t i = 0; i < ARRAY_COUNT(known_members); i++) {
        if (name.size == known_members[i].size && (is_operation || known_members[i].in_put) &&
            memcmp(name.data, known_members[i].name, name.size) == 0)
            return member_at(members, i);
    }
    return NULL;
}

/* Returns whether the text is ASCII without escapes or bytes below 0x20. The loop has no branches,
 * so that compilers vectorise it. */
static bool is_plain(struct varve_slice text)
{
    uint8_t other = 0;
    for (size_t i = 0; i < text.size; i++) {
        uint8_t c = text.data[i];
        other |= (uint8_t)((c < 0x20) | (c >= 0x80) | (c == '\\'));
    }
    return other == 0;
}

/* Parses an ASCII string without escapes, or an integer with few digits. */
static bool read_plain(struct varve_slice text, struct json_member *ret_member)
{
    if (text.data[0] == '"') {
        ret_member->kind = JSON_MEMBER_STRING;
        ret_member->text = varve_slice_of(text.data + 1, text.size - 2);
        return is_plain(ret_member->text);
    }
    int64_t number = 0;
    if (text.size > NUMBER_DIGITS_MAX || (text.data[0] == '0' && text.size > 1))
        return false;
    for (size_t i = 0; i < text.size; i++) {
        if (text.data[i] < '0' || text.data[i] > '9')
            return false;
        number = number * 10 + (text.data[i] - '0');
    }
    ret_member->kind = JSON_MEMBER_INTEGER;
    ret_member->number = number;
    return true;
}

static json_t *load(struct varve_slice text)
{
    const char *data = (const char *)text.data;
    json_t *value = json_loadb(data, text.size, JSON_TEXT_FLAGS & ~JSON_DECODE_INT_AS_REAL, NULL);
    return value != NULL ? value : json_loadb(data, text.size, JSON_TEXT_FLAGS, NULL);
}

/* Parses any value; jansson parses those that are not simple. Returns false if the value is invalid
 * or if there is no memory. */
static bool read_member(struct varve_slice text, struct json_member *member)
{
    member->json = text;
    if (read_plain(text, member))
        return true;
    *member = (struct json_member){.kind = JSON_MEMBER_OTHER, .json = text};
    if (text_has_nul(text)) /* jansson would not report a NUL byte */
        return false;
    member->owned = load(text);
    if (json_is_string(member->owned)) {
        member->kind = JSON_MEMBER_STRING;
        member->text = tree_slice(member->owned);
    } else if (json_is_integer(member->owned)) {
        member->kind = JSON_MEMBER_INTEGER;
        member->number = json_integer_value(member->owned);
    }
    return member->owned != NULL;
}

/* Returns advice on an unknown member of a PUT body. It may be a member of an item that the client
 * has read. Otherwise the body is probably the client's own document. */
static const char *put_hint(struct varve_slice name)
{
    if (slice_is(name, "expires_at") || slice_is(name, "expires_at_ms"))
        return "; a PUT takes \"ttl\" or \"ttl_ms\"";
    if (slice_is(name, "modified_at_ms"))
        return "; only a put in a batch can give the time of change";
    if (slice_is(name, "revision"))
        return "; for a condition, send If-Match";
    if (slice_is(name, "key") || slice_is(name, "key64"))
        return "; the key belongs in the URL";
    return "; the data belongs in \"value\"";
}

static void complain_unknown(struct validator *reader, const char *parent, struct varve_slice name)
{
    char text[POINTER_BYTES];
    size_t size = name.size < sizeof text ? name.size : sizeof text - 1;
    memcpy(text, name.data, size);
    text[size] = '\0';
    validator_report(reader, parent, text, "the member \"%.64s\" is unknown%s", text,
                     parent[0] == '\0' ? put_hint(name) : "");
}

/* Parses a member whose name was not recognised, either because it is unknown or because it has
 * escapes. */
static bool take_other(struct validator *reader, struct scanner *cursor,
                       struct varve_slice name_text, const char *parent, bool is_operation,
                       struct json_members *members)
{
    struct varve_slice text = {0};
    struct json_member name = {0}, unknown = {0};
    bool is_taken = read_member(name_text, &name) && !text_has_nul(name.text) &&
                    scanner_take_value(cursor, &text);
    struct json_member *member =
        is_taken ? json_members_find(members, name.text, is_operation) : NULL;

    if (member != NULL) {
        is_taken = !json_member_is_given(member) && read_member(text, member);
    } else if (is_taken) { /* invalid JSON is the graver error, so the value is parsed first */
        is_taken = read_member(text, &unknown);
        if (is_taken)
            complain_unknown(reader, parent, name.text);
    }

    json_decref(name.owned);
    json_decref(unknown.owned);
    return is_taken;
}

static bool take_member(struct validator *reader, struct scanner *cursor, const char *parent,
                        bool is_operation, struct json_members *members)
{
    struct varve_slice name = {0}, text = {0};
    if (!scanner_is_next(cursor, '"') || !scanner_take_value(cursor, &name) ||
        !scanner_take(cursor, ':'))
        return false;
    struct varve_slice content = varve_slice_of(name.data + 1, name.size - 2);
    struct json_member *member = json_members_find(members, content, is_operation);
    if (member == NULL)
        return take_other(reader, cursor, name, parent, is_operation, members);
    return !json_member_is_given(member) && scanner_take_value(cursor, &text) &&
           read_member(text, member);
}

static bool take_object(struct validator *reader, struct varve_slice text, const char *parent,
                        bool is_operation, struct json_members *members)
{
    struct scanner cursor = scanner_of(text);
    if (!scanner_take(&cursor, '{'))
        return false;
    if (scanner_take(&cursor, '}'))
        return scanner_is_at_end(&cursor);
    do {
        if (!take_member(reader, &cursor, parent, is_operation, members))
            return false;
    } while (scanner_take(&cursor, ','));
    return scanner_take(&cursor, '}') && scanner_is_at_end(&cursor);
}

enum varve_status validator_read_members(struct validator *reader, struct varve_slice text,
                                         const char *parent, bool is_operation,
                                         struct json_members *ret_members)
{
    json_t *value = NULL;
    if (take_object(reader, text, parent, is_operation, ret_members))
        return VARVE_OK;
    /* Parse the text again with jansson, to find out what is wrong. */
    enum varve_status status = validator_parse(reader, text, &value);
    if (status != VARVE_OK)
        return status;
    bool is_object = json_is_object(value);
    json_decref(value);
    if (!is_object)
        return VARVE_END;
    const uint8_t *nul = memchr(text.data, 0, text.size);
    if (nul != NULL)
        return validator_refuse(reader, nul, "unexpected NUL character");
    /* The object is valid, so take_object must have run out of memory. */
    return validator_out_of_memory(reader);
}

void json_members_deinit(struct json_members *members)
{
    for (size_t i = 0; i < ARRAY_COUNT(known_members); i++)
        json_decref(member_at(members, i)->owned);
}

bool validator_read_encoding(struct validator *reader, const char *parent,
                             const struct json_member *encoding, enum value_encoding *ret_encoding)
{
    if (!json_member_is_given(encoding) ||
        (encoding->kind == JSON_MEMBER_STRING && value_encoding_find(encoding->text, ret_encoding)))
        return true;
    validator_report(reader, parent, "encoding", "\"encoding\" must be " VALUE_ENCODINGS);
    return false;
}

/* Appends the value's bytes to `bytes`. Returns false if there was an error. */
static bool decode_value(struct validator *reader, const char *parent,
                         const struct json_member *value, enum value_encoding encoding,
                         struct buf *bytes)
{
    if (encoding != VALUE_JSON && value->kind != JSON_MEMBER_STRING) {
        validator_report(reader, parent, "value",
                         "\"value\" is not a string; for a JSON document add "
                         "\"encoding\":\"json\"");
        return false;
    }
    if (encoding == VALUE_UTF8 && text_has_nul(value->text)) {
        validator_report(reader, parent, "value", "text must not contain NUL; send it as base64");
        return false;
    }

    enum varve_status status = VARVE_OK;
    if (encoding == VALUE_BASE64)
        status = base64_decode(value->text, bytes);
    else
        status = buf_append_slice(bytes, encoding == VALUE_JSON ? value->json : value->text);
    if (status == VARVE_INVALID)
        validator_report(
            reader, parent, "value",
            "not base64 (RFC 4648 section 4: padded, without line breaks); for text add "
            "\"encoding\":\"utf8\"");
    else if (status != VARVE_OK)
        (void)validator_out_of_memory(reader);
    return status == VARVE_OK;
}

void validator_read_value(struct validator *reader, const char *parent,
                          const struct json_members *members, struct buf *bytes,
                          struct varve_slice *ret_value)
{
    enum value_encoding encoding = VALUE_BASE64;
    bool is_known = validator_read_encoding(reader, parent, &members->encoding, &encoding);
    size_t from = bytes->size;
    if (!json_member_is_given(&members->value)) {
        validator_report(reader, parent, NULL, "the member \"value\" is missing");
        return;
    }
    if (!is_known || !decode_value(reader, parent, &members->value, encoding, bytes))
        return;
    struct varve_slice value = varve_slice_of(bytes->data + from, bytes->size - from);
    if (value.size > reader->value_bytes_max)
        complain_too_large(reader, parent, value.size);
    else
        *ret_value = value;
}

uint64_t validator_read_time(struct validator *reader, const char *parent, const char *name,
                             const struct json_member *member, uint64_t max, const char *unit)
{
    if (!json_member_is_given(member) || reader->full)
        return 0;
    if (member->number >= 1 && (uint64_t)member->number <= max) /* 0 if it is not an integer */
        return (uint64_t)member->number;
    validator_report(reader, parent, name, "\"%s\" must be an integer from 1 to %" PRIu64 ", in %s",
                     name, max, unit);
    return 0;
}

void validator_read_lifetime(struct validator *reader, const char *parent,
                             const struct json_members *members, struct lifetime *ret_lifetime)
{
    const uint64_t ttl_s =
        validator_read_time(reader, parent, "ttl", &members->ttl, LIMIT_TTL_S, "seconds");
    const uint64_t ttl_ms = validator_read_time(reader, parent, "ttl_ms", &members->ttl_ms,
                                                LIMIT_TTL_MS, "milliseconds");
    const uint64_t at_s = validator_read_time(reader, parent, "expires_at", &members->expires_at,
                                              LIMIT_EXPIRES_AT_S, "unix seconds");
    const uint64_t at_ms =
        validator_read_time(reader, parent, "expires_at_ms", &members->expires_at_ms,
                            LIMIT_EXPIRES_AT_S * 1000, "unix milliseconds");

    /* An item whose seconds are rounded has both forms of the time, and the exact one counts. */
    *ret_lifetime = (struct lifetime){.ttl_ms = ttl_ms > 0 ? ttl_ms : ttl_s * 1000,
                                      .expires_at_ms = at_ms > 0 ? at_ms : at_s * 1000};

    /* Any other combination is ambiguous. */
    const char *first = ttl_s > 0 ? "ttl" : "ttl_ms", *second = NULL;
    if (ret_lifetime->ttl_ms > 0 && ret_lifetime->expires_at_ms > 0)
        second = at_ms > 0 ? "expires_at_ms" : "expires_at";
    else if (ttl_s > 0 && ttl_ms > 0)
        second = "ttl_ms";
    if (second != NULL && !reader->full)
        validator_report(reader, parent, second, "\"%s\" and \"%s\" cannot be combined", first,
                         second);
}

/* jansson checks the syntax. The nesting depth and the number of values are checked first, because
 * jansson allocates memory for every level and value. */

bool json_text_count(struct varve_slice text, size_t depth, size_t *count)
{
    const uint8_t *end = text.data + text.size;
    for (const uint8_t *at = text.data; at < end; at++) {
        if (*at == '"') {
            at = scanner_string_end(at + 1, end);
        } else if (*at == '{' || *at == '[') {
            ++*count;
            if (++depth > LIMIT_JSON_DEPTH)
                return false;
        } else if ((*at == '}' || *at == ']') && depth > 0) {
            depth--;
        } else if (*at == ',') {
            ++*count;
        }
    }
    return true;
}

/* The item around a document adds one nesting level and up to seven values. The whole item must
 * stay within the request limits, so that it can be imported again. */
#define LEVELS_AROUND 1u
#define VALUES_AROUND 7u

bool text_is_document(struct varve_slice text)
{
    size_t count = VALUES_AROUND;
    if (text_is_blank(text) || !json_text_count(text, LEVELS_AROUND, &count) ||
        count > LIMIT_JSON_VALUES || memchr(text.data, 0, text.size) != NULL)
        return false;
    json_t *value = json_loadb((const char *)text.data, text.size, JSON_TEXT_FLAGS, NULL);
    json_decref(value);
    return value != NULL;
}
