/*
 * The rules follow RFC 9110 (fields, Accept, Content-Type) and RFC 9112 section 6 (framing). A
 * message that a proxy could interpret differently is refused.
 */
#include "service/message/headers.h"

#include <stdio.h>
#include <string.h>
#include <strings.h>

#include "base/minmax.h"
#include "base/slice.h"
#include "json/digits.h"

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
        overflows |= __builtin_mul_overflow(length, 10, &length);
        overflows |= __builtin_add_overflow(length, (uint64_t)(text.data[i] - '0'), &length);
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
    if (encoding != NULL && (!header_value_is(slice_trim(encoding->value), "chunked") ||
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
    if (!slice_take_part(&part, '=', &found) || !header_value_is(found, name))
        return false;
    part = slice_trim(part);
    bool is_quoted = part.size >= 2 && (part.data[0] == '"' || part.data[0] == '\'') &&
                     part.data[part.size - 1] == part.data[0];
    *ret_value = is_quoted ? varve_slice_of(part.data + 1, part.size - 2) : part;
    return true;
}

/* Parses a q-value into thousandths. Any decimal number will do, because clients are not exact:
 * Java 8 sends ".2", and others print a float. Only zero means "not acceptable". */
static bool parse_quality(struct varve_slice text, int *ret_quality)
{
    int quality = 0, unit = QUALITY_MAX;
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
        unit /= has_point ? 10 : 1;
        quality = quality * (has_point ? 1 : 10) + digit * unit;
        quality = quality < QUALITY_MAX ? quality : QUALITY_MAX;
    }
    *ret_quality = quality == 0 && !is_zero ? 1 : quality;
    return text.size > (has_point ? 1u : 0u);
}

enum { FIT_NONE, FIT_ANY, FIT_FAMILY, FIT_EXACT };

/* Returns how specifically a media range matches `type`. Java sends a lone star for any type. */
static int range_fit(struct varve_slice range, const char *type)
{
    if (header_value_is(range, type))
        return FIT_EXACT;
    if (header_value_is(range, "*/*") || header_value_is(range, "*"))
        return FIT_ANY;
    size_t family = (size_t)(strchr(type, '/') - type) + 1;
    if (range.size == family + 1 && range.data[family] == '*' &&
        strncasecmp((const char *)range.data, type, family) == 0)
        return FIT_FAMILY;
    return FIT_NONE;
}

/* Parses one element of Accept. Returns false if its q is malformed; the element is then
 * ignored. */
static bool parse_range(struct varve_slice element, struct varve_slice *ret_range, int *ret_quality)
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

/* Returns how much the client wants `type`; 0 if it does not. The q of the most specific range that
 * matches decides, and then how specific that range is. Sets `ret_elements` to the number of
 * elements in all Accept fields. */
static int accept_rank(const struct fields *fields, const char *type, size_t *ret_elements)
{
    int best_fit = 0, best_quality = 0;
    *ret_elements = 0;
    for (const struct header *field = fields_find(fields, FIELD_ACCEPT); field != NULL;
         field = fields_next(fields, FIELD_ACCEPT, field)) {
        struct varve_slice rest = field->value, element = {0}, range = {0};
        while (slice_take_part(&rest, ',', &element)) {
            int quality = 0;
            if (element.size == 0)
                continue;
            ++*ret_elements;
            if (!parse_range(element, &range, &quality))
                continue;
            int fit = range_fit(range, type);
            if (fit > best_fit || (fit > 0 && fit == best_fit && quality > best_quality)) {
                best_fit = fit;
                best_quality = quality;
            }
        }
    }
    return best_quality > 0 ? best_quality * (FIT_EXACT + 1) + best_fit : 0;
}

/* Returns whether Accept is missing or is just the full wildcard, which most clients send. */
static bool accepts_anything(const struct fields *fields)
{
    const struct header *first = fields_find(fields, FIELD_ACCEPT);
    return first == NULL || (header_value_is(first->value, "*/*") &&
                             fields_next(fields, FIELD_ACCEPT, first) == NULL);
}

enum varve_status accept_choose(const struct fields *fields, const char *const *offers,
                                size_t offer_count, size_t *ret_choice, struct problem *ret_problem)
{
    size_t choice = 0, elements = 0;
    int best = 0;
    if (accepts_anything(fields)) {
        *ret_choice = 0;
        return VARVE_OK;
    }
    for (size_t i = 0; i < offer_count; i++) {
        int rank = accept_rank(fields, offers[i], &elements);
        if (rank > best) {
            best = rank;
            choice = i;
        }
    }
    if (elements > 0 && best == 0) {
        char list[160] = "";
        for (size_t i = 0, at = 0; i < offer_count && at < sizeof list; i++)
            at +=
                (size_t)snprintf(list + at, sizeof list - at, "%s%s", i > 0 ? ", " : "", offers[i]);
        return problem_set(ret_problem, PROBLEM_NOT_ACCEPTABLE,
                           "this response is only available as %s", list);
    }
    *ret_choice = choice;
    return VARVE_OK;
}

/* JSON must be UTF-8 (RFC 8259 section 8.1), so another `charset` is refused. */
static enum varve_status check_charset(struct varve_slice parameters, struct problem *ret_problem)
{
    struct varve_slice part = {0}, charset = {0};
    while (slice_take_part(&parameters, ';', &part)) {
        if (parameter_is(part, "charset", &charset) &&
            !header_value_is_among(charset, "utf-8, utf8, us-ascii, ascii"))
            return problem_set(ret_problem, PROBLEM_UNSUPPORTED_MEDIA_TYPE,
                               "application/json must be in UTF-8");
    }
    return VARVE_OK;
}

enum varve_status content_type_choose(const struct fields *fields, enum representation other,
                                      enum representation *ret_representation,
                                      struct problem *ret_problem)
{
    const struct header *field = fields_find(fields, FIELD_CONTENT_TYPE);
    struct varve_slice rest = field != NULL ? field->value : (struct varve_slice){0}, type = {0};

    /* curl -d calls any body a form, so that type counts as JSON. */
    if (!slice_take_part(&rest, ';', &type) || type.size == 0 ||
        header_value_is(type, "application/json") ||
        header_value_is(type, "application/x-www-form-urlencoded")) {
        *ret_representation = REPRESENTATION_JSON;
        return check_charset(rest, ret_problem);
    }

    bool is_text = other == REPRESENTATION_RAW && header_value_is(type, "text/plain");
    if (is_text || header_value_is(type, representation_types[other])) {
        *ret_representation = other;
        return other == REPRESENTATION_RAW ? VARVE_OK : check_charset(rest, ret_problem);
    }

    static const char *const hints[REPRESENTATION_COUNT] = {
        [REPRESENTATION_JSON] = "",
        [REPRESENTATION_RAW] = ", or application/octet-stream or text/plain for the value's bytes",
        [REPRESENTATION_NDJSON] = ", or application/x-ndjson with one operation per line",
    };
    int shown = type.size < VALUE_SHOWN_BYTES ? (int)type.size : VALUE_SHOWN_BYTES;
    return problem_set(ret_problem, PROBLEM_UNSUPPORTED_MEDIA_TYPE,
                       "\"%.*s\" is not supported; send application/json%s", shown,
                       (const char *)type.data, hints[other]);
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

/* Lists are parsed from the front, element by element. Empty elements are ignored. */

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

static void take(struct varve_slice *in, size_t size)
{
    in->data += size;
    in->size -= size;
}

static void skip(struct varve_slice *in, const char *bytes)
{
    while (in->size > 0 && in->data[0] != '\0' && strchr(bytes, in->data[0]) != NULL)
        take(in, 1);
}

/* Consumes a tag, [W/]"…", from the front of `in`. `ret_tag` includes the quotes but not the W/.
 * Returns false if the tag is malformed. */
static bool take_tag(struct varve_slice *in, struct varve_slice *ret_tag, bool *ret_weak)
{
    *ret_weak = in->size >= 2 && in->data[0] == 'W' && in->data[1] == '/';
    if (*ret_weak)
        take(in, 2);
    if (in->size < 2 || in->data[0] != '"')
        return false;
    size_t size = 1;
    while (size < in->size && in->data[size] > 0x20 && in->data[size] != 0x7f &&
           in->data[size] != '"')
        size++;
    if (size == in->size || in->data[size] != '"')
        return false;
    *ret_tag = varve_slice_of(in->data, size + 1);
    take(in, size + 1);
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

static bool tag_is(struct varve_slice tag, const char *text)
{
    size_t size = strlen(text) - 1;
    return tag.size > size && memcmp(tag.data, text, size) == 0 &&
           is_end_of_tag(varve_slice_of(tag.data + size, tag.size - size));
}

enum list_element { LIST_TAG, LIST_ANY, LIST_END, LIST_MALFORMED };

/*
 * Consumes the next tag of a list, or a lone `*`. The caller sets `*first` to true before the first
 * call, and this function clears it. Libraries that quote every tag also quote the star; taken for
 * an unknown tag, it would let a write that is meant to create a key overwrite it.
 */
static enum list_element take_element(struct varve_slice *list, bool *first,
                                      struct varve_slice *ret_tag, bool *ret_weak)
{
    bool begins = *first;
    *first = false;
    skip(list, " \t");
    if (begins && slice_is(slice_trim(*list), "\"*\""))
        return LIST_ANY;
    if (begins && list->size > 0 && list->data[0] == '*') {
        take(list, 1);
        skip(list, " \t");
        return list->size == 0 ? LIST_ANY : LIST_MALFORMED;
    }
    if (!begins && list->size > 0 && list->data[0] != ',')
        return LIST_MALFORMED;
    skip(list, " \t,");
    if (list->size == 0)
        return begins ? LIST_MALFORMED : LIST_END;
    return take_tag(list, ret_tag, ret_weak) ? LIST_TAG : LIST_MALFORMED;
}

bool entity_tag_is_listed(struct varve_slice list, const char *tag, bool *ret_listed)
{
    struct varve_slice element = {0};
    bool first = true, weak = false, listed = false;
    enum list_element kind = take_element(&list, &first, &element, &weak);
    for (; kind == LIST_TAG; kind = take_element(&list, &first, &element, &weak))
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
        if (__builtin_mul_overflow(revision, 10, &revision) ||
            __builtin_add_overflow(revision, (uint64_t)(tag.data[i] - '0'), &revision))
            return 0;
    }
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
    bool first = true, weak = false;
    if (tags->any)
        return status_raise(VARVE_INVALID);

    enum list_element kind = take_element(&list, &first, &element, &weak);
    for (; kind == LIST_TAG; kind = take_element(&list, &first, &element, &weak)) {
        uint64_t revision = weak && is_match ? 0 : revision_of(element);
        tags->has_weak = tags->has_weak || (weak && is_match);
        enum varve_status status =
            revision > 0 ? buf_append(&tags->revisions, &revision, sizeof revision) : VARVE_OK;
        if (status != VARVE_OK)
            return status;
    }

    if (kind == LIST_MALFORMED || (kind == LIST_ANY && tags->given))
        return status_raise(VARVE_INVALID);
    tags->any = kind == LIST_ANY;
    tags->given = true;
    return VARVE_OK;
}

bool entity_tags_have(const struct entity_tags *tags, uint64_t revision)
{
    bool has = tags->any;
    for (size_t at = 0; !has && at < tags->revisions.size; at += sizeof revision)
        has = memcmp(tags->revisions.data + at, &revision, sizeof revision) == 0;
    return has;
}

/* Consumes digits, if there are any. A number that is too large lies beyond every value. */
static bool take_position(struct varve_slice *in, size_t *ret_position)
{
    const size_t before = in->size;
    size_t position = 0;
    for (; in->size > 0 && in->data[0] >= '0' && in->data[0] <= '9'; take(in, 1))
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

    /* A server may ignore Range, so whatever is not one valid range of bytes gets the whole value.
     */
    const struct header *range = fields_find(fields, FIELD_RANGE);
    if (range == NULL || fields_next(fields, FIELD_RANGE, range) != NULL ||
        range->value.size < strlen(unit) ||
        !header_value_is(varve_slice_of(range->value.data, strlen(unit)), unit) ||
        !if_range_holds(fields, revision))
        return whole;

    /* The forms are "first-last", "first-", and "-count" for the last bytes. An empty value has no
     * last bytes that Content-Range could name. */
    struct varve_slice in = slice_trim(slice_skip(range->value, strlen(unit)));
    size_t first = 0, last = SIZE_MAX;
    const bool has_first = take_position(&in, &first);
    if (in.size == 0 || in.data[0] != '-')
        return whole;
    take(&in, 1);
    const bool has_last = take_position(&in, &last);
    if (in.size > 0 || last < first || (!has_first && (!has_last || (total == 0 && last > 0))))
        return whole;

    if (!has_first)
        first = total - min_u64(last, total);
    if (first >= total)
        return (struct byte_range){.kind = BYTES_OUTSIDE, .total = total};
    const size_t end = has_first && last < total ? last + 1 : total;
    return (struct byte_range){
        .kind = BYTES_PART, .first = first, .size = end - first, .total = total};
}
