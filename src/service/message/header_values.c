/*
 * The rules follow RFC 9110 (fields, Accept, Content-Type) and RFC 9112 section 6 (framing). A
 * message that a proxy could interpret differently is refused.
 */
#include "service/message/header_values.h"

#include <stdckdint.h>
#include <stdio.h>
#include <string.h>
#include <strings.h>

#include "base/minmax.h"
#include "base/slice.h"
#include "base/text/decimal.h"
#include "base/text/hex.h"

#define VALUE_SHOWN_BYTES 64 /* error messages quote at most this much of a field's value */
#define QUALITY_MAX 1000     /* q=1, in thousandths */

const char *const representation_types[REPRESENTATION_COUNT] = {
    [REPRESENTATION_JSON] = "application/json",
    [REPRESENTATION_RAW] = "application/octet-stream",
    [REPRESENTATION_NDJSON] = "application/x-ndjson",
};

static bool ends_in_space(struct varve_slice s)
{
    return s.size > 0 && (s.data[s.size - 1] == ' ' || s.data[s.size - 1] == '\t');
}

/* Parses Content-Length. A number above 64 bits becomes UINT64_MAX, which exceeds every limit. */
static bool parse_length(struct varve_slice text, uint64_t *ret_length)
{
    uint64_t length = 0;
    bool overflows = false;
    for (size_t i = 0; i < text.size; i++) {
        if (text.data[i] < '0' || text.data[i] > '9')
            return false;
        overflows |= ckd_mul(&length, length, 10);
        overflows |= ckd_add(&length, length, (uint64_t)(text.data[i] - '0'));
    }
    *ret_length = overflows ? UINT64_MAX : length;
    return text.size > 0;
}

enum varve_status framing_check(const struct fields *fields, struct framing *ret_framing,
                                struct problem *ret_problem)
{
    struct framing framing = {0};
    const struct header *encoding = fields_find(fields, FIELD_TRANSFER_ENCODING);
    const struct header *length = fields_find(fields, FIELD_CONTENT_LENGTH);
    if (encoding != NULL && length != NULL)
        return problem_set(ret_problem, PROBLEM_BAD_FRAMING,
                           "Transfer-Encoding and Content-Length cannot be combined");

    /* Also refuse "chunked" with trailing white space: libmicrohttpd does not recognise it. */
    if (encoding != NULL && (!slice_is_any_case(slice_trim(encoding->value), "chunked") ||
                             ends_in_space(encoding->value)))
        return problem_set(ret_problem, PROBLEM_BAD_FRAMING,
                           "the only supported Transfer-Encoding is \"chunked\"");
    if (length != NULL && !parse_length(slice_trim(length->value), &framing.length))
        return problem_set(ret_problem, PROBLEM_BAD_FRAMING, "Content-Length is not a number");
    framing.chunked = encoding != NULL;
    framing.has_length = length != NULL;
    *ret_framing = framing;
    return VARVE_OK;
}

/* Returns whether the parameter `part` has that name, and sets its value without quotes. */
static bool parameter_is(struct varve_slice part, const char *name, struct varve_slice *ret_value)
{
    struct varve_slice found = {0};
    if (!slice_take_part(&part, '=', &found) || !slice_is_any_case(found, name))
        return false;
    part = slice_trim(part);
    bool is_quoted = part.size >= 2 && (part.data[0] == '"' || part.data[0] == '\'') &&
                     part.data[part.size - 1] == part.data[0];
    *ret_value = is_quoted ? varve_slice_of(part.data + 1, part.size - 2) : part;
    return true;
}

/* Parses a q-value into thousandths, and caps it at QUALITY_MAX. Returns false if it is not a
 * decimal number. Any such number is accepted, because clients are not exact: Java 8 sends ".2",
 * and others print a float. */
static bool parse_quality(struct varve_slice text, int *ret_quality)
{
    int quality = 0, place_value = QUALITY_MAX;
    bool has_point = false, is_zero = true;
    for (size_t i = 0; i < text.size; i++) {
        int digit = text.data[i] - '0';
        if (text.data[i] == '.' && !has_point) {
            has_point = true;
            continue;
        }
        if (digit < 0 || digit > 9)
            return false;
        is_zero = is_zero && digit == 0;

        /* Before the point, any digit but 0 reaches the cap. After it, only three digits count. */
        if (has_point)
            place_value /= 10;
        quality = (int)min_u64((uint64_t)(quality + digit * place_value), QUALITY_MAX);
    }

    /* Only zero means "not acceptable", so a value such as 0.0001 is rounded up. */
    *ret_quality = quality == 0 && !is_zero ? 1 : quality;
    return text.size > (has_point ? 1u : 0u); /* there is at least one digit */
}

/* How a media range of Accept matches a type, from least to most specific. */
enum { MATCH_NONE, MATCH_ANY_TYPE, MATCH_ANY_SUBTYPE, MATCH_EXACT };

/* Returns how specifically a media range matches `type`. Java sends a lone star for any type. */
static int match_media_range(struct varve_slice range, const char *type)
{
    if (slice_is_any_case(range, type))
        return MATCH_EXACT;
    if (slice_is_any_case(range, "*/*") || slice_is_any_case(range, "*"))
        return MATCH_ANY_TYPE;
    size_t subtype_at = (size_t)(strchr(type, '/') - type) + 1;
    if (range.size == subtype_at + 1 && range.data[subtype_at] == '*' &&
        strncasecmp((const char *)range.data, type, subtype_at) == 0)
        return MATCH_ANY_SUBTYPE;
    return MATCH_NONE;
}

/* Splits one element of Accept, such as "text/plain;q=0.5", into its media range and its q-value.
 * Returns false if the q-value is malformed. */
static bool parse_accept_element(struct varve_slice element, struct varve_slice *ret_range,
                                 int *ret_quality)
{
    struct varve_slice part = {0}, text = {0};
    *ret_quality = QUALITY_MAX;
    if (!slice_take_part(&element, ';', ret_range))
        return false;
    while (slice_take_part(&element, ';', &part)) {
        if (parameter_is(part, "q", &text) && !parse_quality(text, ret_quality))
            return false;
    }
    return true;
}

/* Returns a rank for how much the client wants the media type `type`: higher is better, and 0 is
 * not acceptable. The q-value of the most specific media range that matches counts. Sets
 * `ret_elements` to the number of elements in all Accept fields. */
static int accept_rank(const struct fields *fields, const char *type, size_t *ret_elements)
{
    int best_match = MATCH_NONE, best_quality = 0;
    *ret_elements = 0;
    for (const struct header *field = fields_find(fields, FIELD_ACCEPT); field != NULL;
         field = fields_next(fields, FIELD_ACCEPT, field)) {
        struct varve_slice rest = field->value, element = {0}, range = {0};
        while (slice_take_part(&rest, ',', &element)) {
            int quality = 0;
            if (element.size == 0)
                continue;
            ++*ret_elements;
            if (!parse_accept_element(element, &range, &quality))
                continue; /* a malformed element is ignored */
            int match = match_media_range(range, type);
            if (match > best_match ||
                (match != MATCH_NONE && match == best_match && quality > best_quality)) {
                best_match = match;
                best_quality = quality;
            }
        }
    }

    /* Order by q-value first, and by how specific the match is second. */
    return best_quality > 0 ? best_quality * (MATCH_EXACT + 1) + best_match : 0;
}

/* Returns whether Accept is missing or is just the full wildcard, which most clients send. */
static bool accepts_anything(const struct fields *fields)
{
    const struct header *first = fields_find(fields, FIELD_ACCEPT);
    return first == NULL || (slice_is_any_case(first->value, "*/*") &&
                             fields_next(fields, FIELD_ACCEPT, first) == NULL);
}

enum varve_status accept_choose(const struct fields *fields, const char *const *offers,
                                size_t offer_count, size_t *ret_choice, struct problem *ret_problem)
{
    if (accepts_anything(fields)) {
        *ret_choice = 0;
        return VARVE_OK;
    }

    size_t choice = 0, elements = 0;
    int best_rank = 0;
    for (size_t i = 0; i < offer_count; i++) {
        int rank = accept_rank(fields, offers[i], &elements);
        if (rank > best_rank) {
            best_rank = rank;
            choice = i;
        }
    }

    /* An Accept field without elements counts as missing, and gets the first offer. */
    if (elements > 0 && best_rank == 0) {
        char list[160] = "";
        for (size_t i = 0, at = 0; i < offer_count && at < sizeof list; i++) {
            const char *comma = i > 0 ? ", " : "";
            at += (size_t)snprintf(list + at, sizeof list - at, "%s%s", comma, offers[i]);
        }
        return problem_set(ret_problem, PROBLEM_NOT_ACCEPTABLE,
                           "this response is only available as %s", list);
    }
    *ret_choice = choice;
    return VARVE_OK;
}

/* Refuses a `charset` parameter other than UTF-8 or ASCII, as JSON must be UTF-8 (RFC 8259). */
static enum varve_status check_charset(struct varve_slice parameters, struct problem *ret_problem)
{
    struct varve_slice part = {0}, charset = {0};
    while (slice_take_part(&parameters, ';', &part)) {
        if (parameter_is(part, "charset", &charset) &&
            !header_value_is_among(charset, "utf-8, utf8, us-ascii, ascii"))
            return problem_set(ret_problem, PROBLEM_UNSUPPORTED_MEDIA_TYPE,
                               "this body is read as application/json, which must be in UTF-8");
    }
    return VARVE_OK;
}

/* Returns the media type in Content-Type, which is empty if there is none. */
static struct varve_slice split_content_type(const struct fields *fields,
                                             struct varve_slice *ret_parameters)
{
    const struct header *field = fields_find(fields, FIELD_CONTENT_TYPE);
    struct varve_slice type = {0};
    *ret_parameters = field != NULL ? field->value : (struct varve_slice){0};
    (void)slice_take_part(ret_parameters, ';', &type);
    return type;
}

/* If nobody chooses a type, curl -d labels the body as a form, and fetch and Postman label it as
 * text. So these count as JSON, but text only under /kv. */
static bool counts_as_json(struct varve_slice type, bool is_under_kv)
{
    return type.size == 0 || slice_is_any_case(type, "application/json") ||
           slice_is_any_case(type, "application/x-www-form-urlencoded") ||
           (is_under_kv && slice_is_any_case(type, "text/plain"));
}

enum varve_status content_type_choose(const struct fields *fields, enum representation other,
                                      enum representation *ret_representation,
                                      struct problem *ret_problem)
{
    struct varve_slice rest;
    const struct varve_slice type = split_content_type(fields, &rest);
    if (counts_as_json(type, /* is_under_kv */ other != REPRESENTATION_JSON)) {
        *ret_representation = REPRESENTATION_JSON;
        return check_charset(rest, ret_problem);
    }

    if (slice_is_any_case(type, representation_types[other])) {
        *ret_representation = other;
        if (other == REPRESENTATION_RAW) /* the bytes are stored as they are, in any charset */
            return VARVE_OK;
        return check_charset(rest, ret_problem);
    }

    static const char *const hints[REPRESENTATION_COUNT] = {
        [REPRESENTATION_JSON] = "",
        [REPRESENTATION_RAW] = ", or application/octet-stream for the value's bytes",
        [REPRESENTATION_NDJSON] = ", or application/x-ndjson with one operation per line",
    };
    int shown = (int)min_u64(type.size, VALUE_SHOWN_BYTES);
    return problem_set(ret_problem, PROBLEM_UNSUPPORTED_MEDIA_TYPE,
                       "\"%.*s\" is not supported; send application/json%s", shown,
                       (const char *)type.data, hints[other]);
}

enum varve_status content_type_check_patch(const struct fields *fields, struct problem *ret_problem)
{
    struct varve_slice rest;
    const struct varve_slice type = split_content_type(fields, &rest);
    if (slice_is_any_case(type, MERGE_PATCH_TYPE) || counts_as_json(type, /* is_under_kv */ true))
        return check_charset(rest, ret_problem);
    return problem_set(ret_problem, PROBLEM_UNSUPPORTED_MEDIA_TYPE,
                       "\"%.*s\" is not supported; send " MERGE_PATCH_TYPE,
                       (int)min_u64(type.size, VALUE_SHOWN_BYTES), (const char *)type.data);
}

enum varve_status content_type_reject_form(const struct fields *fields, struct problem *ret_problem)
{
    struct varve_slice rest;
    if (!slice_is_any_case(split_content_type(fields, &rest), "multipart/form-data"))
        return VARVE_OK;
    return problem_set(ret_problem, PROBLEM_UNSUPPORTED_MEDIA_TYPE,
                       "\"multipart/form-data\" is not supported; send the value itself as the "
                       "body, as with curl -T FILE");
}

static bool is_printable(struct varve_slice s)
{
    for (size_t i = 0; i < s.size; i++) {
        if (s.data[i] < 0x20 || s.data[i] > 0x7e)
            return false;
    }
    return true;
}

void request_id_choose(struct request_id *ret_id, const struct fields *fields, uint64_t random,
                       uint64_t serial)
{
    const struct header *field = fields_find(fields, FIELD_X_REQUEST_ID);
    if (field != NULL && field->value.size > 0 && field->value.size <= LIMIT_REQUEST_ID_BYTES &&
        is_printable(field->value)) {
        memcpy(ret_id->text, field->value.data, field->value.size);
        ret_id->size = field->value.size;
    } else {
        hex_digits_write(random, ret_id->text);
        hex_digits_write(serial, ret_id->text + HEX_DIGITS_ALL);
        ret_id->size = 2 * (size_t)HEX_DIGITS_ALL;
    }
    ret_id->text[ret_id->size] = '\0';
}

/* Entity tags */

void entity_tag_format(uint64_t number, enum entity_form form, char ret_text[ENTITY_TAG_BYTES])
{
    static const char *const ends[] = {[ENTITY_RAW] = "\"",
                                       [ENTITY_JSON] = "-json\"",
                                       [ENTITY_UTF8] = "-utf8\"",
                                       [ENTITY_DOCUMENT] = "-document\"",
                                       [ENTITY_PAGE] = "-page\""};
    ret_text[0] = '"';
    size_t size = 1 + digits_write(number, ret_text + 1);
    memcpy(ret_text + size, ends[form], strlen(ends[form]) + 1);
}

static void skip_bytes(struct varve_slice *in, size_t size)
{
    *in = slice_skip(*in, size);
}

static void skip_any_of(struct varve_slice *in, const char *bytes)
{
    while (in->size > 0 && in->data[0] != '\0' && strchr(bytes, in->data[0]) != NULL)
        skip_bytes(in, 1);
}

/* Consumes a tag, [W/]"…", from the front of `in`. `ret_tag` includes the quotes but not the W/.
 * Returns false if the tag is malformed. */
static bool take_tag(struct varve_slice *in, struct varve_slice *ret_tag, bool *ret_weak)
{
    *ret_weak = in->size >= 2 && in->data[0] == 'W' && in->data[1] == '/';
    if (*ret_weak)
        skip_bytes(in, 2);
    if (in->size < 2 || in->data[0] != '"')
        return false;

    /* Find the closing quote. No space or control character may come before it. */
    size_t size = 1;
    while (size < in->size && in->data[size] > 0x20 && in->data[size] != 0x7f &&
           in->data[size] != '"')
        size++;
    if (size == in->size || in->data[size] != '"')
        return false;
    *ret_tag = varve_slice_of(in->data, size + 1);
    skip_bytes(in, size + 1);
    return true;
}

/* Returns whether `end` is a tag's closing quote, optionally preceded by a content coding. Proxies
 * that compress a response add the coding: Apache and Caddy change "42" to "42-gzip". */
static bool is_end_of_tag(struct varve_slice end)
{
    static const char *const ends[] = {"\"", "-gzip\"", "-br\"", "-zstd\"", "-deflate\""};
    for (size_t i = 0; i < ARRAY_COUNT(ends); i++)
        if (slice_is(end, ends[i]))
            return true;
    return false;
}

/* Returns whether `tag` equals the quoted tag `text`, apart from a proxy's content coding. */
static bool tag_is(struct varve_slice tag, const char *text)
{
    size_t size = strlen(text) - 1;
    return tag.size > size && memcmp(tag.data, text, size) == 0 &&
           is_end_of_tag(varve_slice_of(tag.data + size, tag.size - size));
}

enum list_element { LIST_TAG, LIST_ANY, LIST_END, LIST_MALFORMED };

/* Consumes the next element of an If-Match or If-None-Match list, and returns its kind. LIST_ANY is
 * a `*`, which has to be the whole list. For LIST_TAG, sets `ret_tag` and `ret_weak`. */
static enum list_element take_element(struct varve_slice *list, bool is_first,
                                      struct varve_slice *ret_tag, bool *ret_weak)
{
    skip_any_of(list, " \t");

    /* Libraries that quote every tag also quote the star. If that counted as an unknown tag, a
     * write that is meant only to create a key would overwrite it. */
    if (is_first && slice_is(slice_trim(*list), "\"*\""))
        return LIST_ANY;
    if (is_first && list->size > 0 && list->data[0] == '*')
        return slice_trim(*list).size == 1 ? LIST_ANY : LIST_MALFORMED;

    /* A comma must separate tags. Empty elements are ignored, but the list needs one tag. */
    if (!is_first && list->size > 0 && list->data[0] != ',')
        return LIST_MALFORMED;
    skip_any_of(list, " \t,");
    if (list->size == 0)
        return is_first ? LIST_MALFORMED : LIST_END;
    if (!take_tag(list, ret_tag, ret_weak))
        return LIST_MALFORMED;
    return LIST_TAG;
}

bool entity_tag_is_listed(struct varve_slice list, const char *tag, bool *ret_listed)
{
    struct varve_slice element = {0};
    bool weak = false, listed = false;
    enum list_element kind = take_element(&list, /* is_first */ true, &element, &weak);
    for (; kind == LIST_TAG; kind = take_element(&list, /* is_first */ false, &element, &weak))
        listed = listed || tag_is(element, tag);
    if (kind == LIST_MALFORMED)
        return false;
    *ret_listed = listed || kind == LIST_ANY;
    return true;
}

void entity_tags_deinit(struct entity_tags *tags)
{
    buf_deinit(&tags->revisions);
    *tags = (struct entity_tags){0};
}

/* Returns the revision in a quoted tag, or 0 if the tag is not in varve's format. */
static uint64_t revision_of(struct varve_slice tag)
{
    char text[ENTITY_TAG_BYTES];
    uint64_t revision = 0;
    for (size_t i = 1; i < tag.size && tag.data[i] >= '0' && tag.data[i] <= '9'; i++) {
        if (ckd_mul(&revision, revision, 10) ||
            ckd_add(&revision, revision, (uint64_t)(tag.data[i] - '0')))
            return 0;
    }

    /* The tag is ours only if one of the forms of a key gives exactly this text. */
    for (enum entity_form form = ENTITY_RAW; form <= ENTITY_DOCUMENT; form++) {
        entity_tag_format(revision, form, text);
        if (tag_is(tag, text))
            return revision;
    }
    return 0;
}

enum varve_status entity_tags_add(struct entity_tags *tags, struct varve_slice list, bool is_match)
{
    struct varve_slice element = {0};
    bool weak = false;
    if (tags->any) /* an earlier field was `*`, which must stand alone */
        return status_raise(VARVE_INVALID);

    enum list_element kind = take_element(&list, /* is_first */ true, &element, &weak);
    for (; kind == LIST_TAG; kind = take_element(&list, /* is_first */ false, &element, &weak)) {
        if (weak && is_match) { /* a weak tag never matches in If-Match */
            tags->has_weak = true;
            continue;
        }
        const uint64_t revision = revision_of(element);
        if (revision > 0) /* 0: a tag of another server, which never matches */
            RETURN_UNLESS_OK(buf_append(&tags->revisions, &revision, sizeof revision));
    }

    if (kind == LIST_MALFORMED || (kind == LIST_ANY && tags->given))
        return status_raise(VARVE_INVALID);
    tags->any = kind == LIST_ANY;
    tags->given = true;
    return VARVE_OK;
}

bool entity_tags_have(const struct entity_tags *tags, uint64_t revision)
{
    for (size_t at = 0; at < tags->revisions.size; at += sizeof revision)
        if (memcmp(tags->revisions.data + at, &revision, sizeof revision) == 0)
            return true;
    return tags->any;
}

/* Consumes a decimal byte position, which saturates at SIZE_MAX. Returns false, and leaves
 * `ret_position` unchanged, if `in` does not begin with a digit. */
static bool take_position(struct varve_slice *in, size_t *ret_position)
{
    const size_t before = in->size;
    size_t position = 0;
    for (; in->size > 0 && in->data[0] >= '0' && in->data[0] <= '9'; skip_bytes(in, 1))
        position = position >= SIZE_MAX / 10 ? SIZE_MAX : position * 10 + (in->data[0] - '0');
    if (in->size < before)
        *ret_position = position;
    return in->size < before;
}

static bool if_range_holds(const struct fields *fields, uint64_t revision)
{
    const struct header *condition = fields_find(fields, FIELD_IF_RANGE);
    char tag[ENTITY_TAG_BYTES];
    entity_tag_format(revision, ENTITY_RAW, tag);
    return condition == NULL || slice_is(slice_trim(condition->value), tag);
}

struct byte_range byte_range_choose(const struct fields *fields, uint64_t revision, size_t total)
{
    static const char unit[] = "bytes=";
    const struct byte_range whole = {.kind = BYTES_WHOLE, .size = total, .total = total};

    /* A server may ignore Range, so anything but one valid byte range gets the whole value. */
    const struct header *range = fields_find(fields, FIELD_RANGE);
    if (range == NULL || fields_next(fields, FIELD_RANGE, range) != NULL ||
        range->value.size < strlen(unit) ||
        !slice_is_any_case(varve_slice_of(range->value.data, strlen(unit)), unit) ||
        !if_range_holds(fields, revision))
        return whole;

    /* Parse "first-last", "first-", or "-count". */
    struct varve_slice in = slice_trim(slice_skip(range->value, strlen(unit)));
    size_t first = 0, last = SIZE_MAX;
    const bool has_first = take_position(&in, &first);
    if (in.size == 0 || in.data[0] != '-')
        return whole;
    skip_bytes(&in, 1);
    const bool has_last = take_position(&in, &last);
    if (in.size > 0 || last < first || (!has_first && !has_last))
        return whole;

    if (!has_first) {
        /* "-count" asks for the last bytes. An empty value has none for Content-Range to name. */
        const size_t count = last;
        if (total == 0 && count > 0)
            return whole;
        first = total - min_u64(count, total);
    }
    if (first >= total)
        return (struct byte_range){.kind = BYTES_OUTSIDE, .total = total};
    const size_t end = has_first && last < total ? last + 1 : total;
    return (struct byte_range){
        .kind = BYTES_PART, .first = first, .size = end - first, .total = total};
}
