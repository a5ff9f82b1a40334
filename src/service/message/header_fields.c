/*
 * All fields are looked up in one pass, using a one-byte hash of the name's length and first
 * letter. Later checks only test bits.
 *
 * A field is refused if ignoring it would do something that the client did not ask for: store a
 * part as the whole value, write without the condition, or store compressed bytes without their
 * content coding. The following fields are ignored, because that does not change what a request
 * does, or because RFC 9110 allows it:
 *
 *   If-Modified-Since                a date cannot tell two writes of one second apart
 *   If-Unmodified-Since              for reads, for the same reason
 *   Range, If-Range                  for reads, except under /raw/
 *   If-None-Match                    for reads whose response has no entity tag
 *   Accept-Encoding, -Language, -Charset, TE, Prefer       preferences, which are optional
 *   Upgrade, HTTP2-Settings          the response uses HTTP/1.1
 *   Cache-Control, Pragma, Via, Forwarded, Max-Forwards    for proxies and caches
 *   Trailer                          trailers of a chunked body are ignored
 *   Content-Language, -Location, -Disposition, Expires     are not stored with a value
 *   Cookie, Date, From               not used
 */
#include "service/message/header_fields.h"

#include <string.h>
#include <strings.h>

#define ALL_USES                                                                                   \
    (FIELD_USE_GET | FIELD_USE_PUT | FIELD_USE_DELETE | FIELD_USE_READ | FIELD_USE_WRITE)
#define WRITES (FIELD_USE_PUT | FIELD_USE_DELETE | FIELD_USE_WRITE)

static_assert(FIELD_COUNT <= 8 * sizeof(field_set), "field_set needs a bit for each field");

static const struct {
    const char *text;
    size_t size;
    bool once;
} names[FIELD_COUNT] = {
#define FIELD_NAME(name, text, once) {text, sizeof text - 1, once},
    FIELD_MAP(FIELD_NAME)
#undef FIELD_NAME
};

/* A one-byte hash of a name's length and its first letter, in lower case. */
#define NAME_HASH(size, first) ((uint8_t)(8 * (size) + ((first) | 0x20)))
static const uint8_t name_hashes[FIELD_COUNT] = {
#define FIELD_HASH(name, text, once) NAME_HASH(sizeof text - 1, text[0]),
    FIELD_MAP(FIELD_HASH)
#undef FIELD_HASH
};

/* As `harmless` in struct refused_field, this stands for the method of the request. */
static const char method_itself[] = "the request's own method";

struct refused_field {
    enum field field;
    unsigned uses;        /* kinds of requests for which the field is refused */
    const char *harmless; /* a list of the values that are still accepted; may be NULL */
    enum problem_code code;
    const char *advice;
};
static const struct refused_field refusals[] = {
    {FIELD_CONTENT_RANGE, WRITES, NULL, PROBLEM_UNSUPPORTED_HEADER,
     "partial writes are not supported; send the whole value without this field"},
    {FIELD_UPLOAD_COMPLETE, WRITES, "?1", PROBLEM_UNSUPPORTED_HEADER,
     "partial writes are not supported; send the whole value in one request"},
    {FIELD_UPLOAD_OFFSET, WRITES, "0", PROBLEM_UNSUPPORTED_HEADER,
     "partial writes are not supported; send the whole value in one request"},
    {FIELD_RANGE, WRITES, NULL, PROBLEM_UNSUPPORTED_HEADER,
     "partial writes and deletes are not supported"},
    /* Many programs take this field for the character set. */
    {FIELD_CONTENT_ENCODING, FIELD_USE_PUT | FIELD_USE_WRITE, "identity, none, utf-8, utf8",
     PROBLEM_UNSUPPORTED_ENCODING, "send the body without a content coding"},
    {FIELD_IF_MATCH, FIELD_USE_READ | FIELD_USE_WRITE, NULL, PROBLEM_UNSUPPORTED_HEADER,
     "only single keys have entity tags; in a batch, use a \"check\" operation"},
    {FIELD_IF_NONE_MATCH, FIELD_USE_WRITE, NULL, PROBLEM_UNSUPPORTED_HEADER,
     "only single keys have entity tags; in a batch, use a \"check\" operation"},
    {FIELD_IF_UNMODIFIED_SINCE, WRITES, NULL, PROBLEM_UNSUPPORTED_HEADER,
     "conditions compare revisions, not times; send If-Match with the key's ETag"},
    {FIELD_IF, WRITES, NULL, PROBLEM_UNSUPPORTED_HEADER, "send If-Match with the key's ETag"},
    {FIELD_COPY_SOURCE, WRITES, NULL, PROBLEM_UNSUPPORTED_HEADER,
     "values are not copied by the server; read the source and write the target"},
    {FIELD_METHOD_OVERRIDE, ALL_USES, method_itself, PROBLEM_UNSUPPORTED_HEADER,
     "send the request with the intended method"},
    {FIELD_HTTP_METHOD, ALL_USES, method_itself, PROBLEM_UNSUPPORTED_HEADER,
     "send the request with the intended method"},
    {FIELD_OLD_METHOD_OVERRIDE, ALL_USES, method_itself, PROBLEM_UNSUPPORTED_HEADER,
     "send the request with the intended method"},
    {FIELD_EXPECT, ALL_USES, "100-continue", PROBLEM_EXPECTATION_FAILED,
     "only 100-continue is supported"},
};
/* Common fields that are never refused. */
#define PLAIN_FIELDS                                                                               \
    (FIELD_BIT(FIELD_HOST) | FIELD_BIT(FIELD_CONTENT_LENGTH) | FIELD_BIT(FIELD_CONTENT_TYPE) |     \
     FIELD_BIT(FIELD_TRANSFER_ENCODING) | FIELD_BIT(FIELD_AUTHORIZATION) |                         \
     FIELD_BIT(FIELD_ACCEPT) | FIELD_BIT(FIELD_USER_AGENT) | FIELD_BIT(FIELD_X_REQUEST_ID) |       \
     FIELD_BIT(FIELD_CONNECTION))

/* Returns the known field with this name, or FIELD_COUNT if there is none. */
static enum field find_field(struct varve_slice name)
{
    if (name.size == 0)
        return FIELD_COUNT;

    /* For speed, memchr skips to the fields with the same hash, and only those are compared. */
    const uint8_t hash = NAME_HASH(name.size, name.data[0]);
    for (size_t field = 0; field < FIELD_COUNT; field++) {
        const uint8_t *next = memchr(name_hashes + field, hash, FIELD_COUNT - field);
        if (next == NULL)
            break;
        field = (size_t)(next - name_hashes);
        if (names[field].size == name.size &&
            strncasecmp(names[field].text, (const char *)name.data, name.size) == 0)
            return (enum field)field;
    }
    return FIELD_COUNT;
}

enum varve_status fields_read(const struct header *list, size_t count, struct fields *ret_fields,
                              struct problem *ret_problem)
{
    ret_fields->list = list;
    ret_fields->count = count;
    ret_fields->set = 0;
    if (count > UINT16_MAX) /* `first` has indexes of 16 bits */
        return problem_set(ret_problem, PROBLEM_BAD_FRAMING, "there are too many header fields");

    for (size_t i = 0; i < count; i++) {
        const struct header *header = &list[i];
        enum field field = find_field(header->name);
        if (field == FIELD_COUNT && !header_is_token(header->name))
            return problem_set(ret_problem, PROBLEM_BAD_FRAMING,
                               "a header field name is not a valid HTTP token");
        if (header->value.size > 0 && memchr(header->value.data, '\r', header->value.size) != NULL)
            return problem_set(ret_problem, PROBLEM_BAD_FRAMING,
                               "the value of a header field contains a carriage return");

        /* Record where a known field first occurs; fields_next finds its other occurrences. */
        if (field == FIELD_COUNT)
            continue;
        if (!field_set_has(ret_fields->set, field))
            ret_fields->first[field] = (uint16_t)i;
        else if (names[field].once)
            return problem_set(ret_problem, PROBLEM_BAD_FRAMING, "%s occurs twice",
                               names[field].text);
        ret_fields->set |= FIELD_BIT(field);
    }
    return VARVE_OK;
}

const struct header *fields_next(const struct fields *fields, enum field field,
                                 const struct header *last)
{
    const struct header *end = fields->list + fields->count;
    for (const struct header *header = last + 1; header < end; header++) {
        if (slice_is_any_case(header->name, names[field].text))
            return header;
    }
    return NULL;
}

/* Returns whether the request's values of `refusal->field` can all be ignored safely, because
 * `refusal->harmless` lists them. A method override is harmless if it repeats `method`. */
static bool is_harmless(const struct refused_field *refusal, const struct fields *fields,
                        const char *method)
{
    const char *harmless = refusal->harmless == method_itself ? method : refusal->harmless;
    if (harmless == NULL)
        return false;
    for (const struct header *header = fields_find(fields, refusal->field); header != NULL;
         header = fields_next(fields, refusal->field, header)) {
        struct varve_slice rest = header->value, part = {0};
        while (slice_take_part(&rest, ',', &part)) {
            if (part.size > 0 && !header_value_is_among(part, harmless))
                return false;
        }
    }
    return true;
}

enum varve_status fields_check(const struct fields *fields, enum field_use use, const char *method,
                               struct problem *ret_problem)
{
    if ((fields->set & ~PLAIN_FIELDS) == 0) /* fast path: only fields that are never refused */
        return VARVE_OK;
    for (size_t i = 0; i < ARRAY_COUNT(refusals); i++) {
        const struct refused_field *refusal = &refusals[i];
        if (field_set_has(fields->set, refusal->field) && (refusal->uses & use) != 0 &&
            !is_harmless(refusal, fields, method))
            return problem_set(ret_problem, refusal->code, "%s: %s", names[refusal->field].text,
                               refusal->advice);
    }
    return VARVE_OK;
}

/* Lists and white space follow RFC 9110 section 5.6; a name or value is ASCII text. */

bool header_value_is_among(struct varve_slice value, const char *list)
{
    struct varve_slice rest = varve_slice_str(list), word = {0};
    while (slice_take_part(&rest, ',', &word)) {
        if (word.size == value.size &&
            strncasecmp((const char *)value.data, (const char *)word.data, word.size) == 0)
            return true;
    }
    return false;
}

bool header_is_token(struct varve_slice s)
{
    static const bool in_token[256] = {
        ['!'] = true,         ['#' ... '\''] = true, ['*' ... '+'] = true,
        ['-' ... '.'] = true, ['0' ... '9'] = true,  ['A' ... 'Z'] = true,
        ['^' ... 'z'] = true, ['|'] = true,          ['~'] = true,
    };
    for (size_t i = 0; i < s.size; i++) {
        if (!in_token[s.data[i]])
            return false;
    }
    return s.size > 0;
}
