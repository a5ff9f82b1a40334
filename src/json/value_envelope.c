/* The scanner checks a value. jansson unescapes strings, and explains errors. */
#include "json/value_envelope.h"

#include "base/text/utf8.h"
#include "json/limits.h"
#include "json/scanner.h"

/* The item around a document adds one nesting level and up to seven fields. The whole item must
 * stay within the request limits, so that it can be imported again. */
#define LEVELS_AROUND 1u
#define FIELDS_AROUND 7u
#define SHORT_OBJECT_BYTES 256u /* without its value */

void envelope_deinit(struct envelope *envelope)
{
    json_decref(envelope->tree);
    json_decref(envelope->parsed);
    *envelope = (struct envelope){0};
}

/* Returns whether the content of a JSON string is valid and needs no unescaping. This is the only
 * pass over a base64 value, so the loop has no branch, and the compiler can vectorize it. */
static bool is_literal_string(struct varve_slice content)
{
    uint8_t has_special = 0, all_bits = 0;
    for (size_t i = 0; i < content.size; i++) {
        has_special |= (content.data[i] < ' ') | (content.data[i] == '\\');
        all_bits |= content.data[i];
    }
    const bool is_ascii = all_bits < 0x80;
    return !has_special && (is_ascii || utf8_is_valid(content));
}

/* Parses an object that ends with `,"value":` and `value` as if it ended before that field, then
 * adds the field as null. jansson's time is proportional to its text, and in a typical put this
 * field is a third of that. Returns NULL if the object has another form, or if anything fails. */
static json_t *parse_without_last_field(struct varve_slice text, struct varve_slice value)
{
    static const char name[] = ",\"value\":";
    const size_t name_size = sizeof name - 1;
    char rest[SHORT_OBJECT_BYTES];
    if (value.size == 0)
        return NULL;
    const size_t value_at = (size_t)(value.data - text.data);
    if (value_at <= name_size || value_at > sizeof rest ||
        !slice_is(varve_slice_of(value.data - name_size, name_size), name) ||
        !slice_is(slice_skip(text, value_at + value.size), "}"))
        return NULL;

    const size_t kept = value_at - name_size;
    memcpy(rest, text.data, kept);
    rest[kept] = '}';
    json_t *tree = NULL;
    struct syntax_error error;
    if (tree_parse(varve_slice_of(rest, kept + 1), (struct varve_slice){0}, &tree, &error) !=
        VARVE_OK)
        return NULL;

    /* The comma is valid only after another field. */
    if (json_object_size(tree) > 0 && json_object_set_new_nocheck(tree, "value", json_null()) == 0)
        return tree;
    json_decref(tree);
    return NULL;
}

enum varve_status envelope_parse(struct envelope *envelope, struct varve_slice text,
                                 struct syntax_error *ret_error)
{
    envelope_deinit(envelope);
    const struct varve_slice value = scanner_find_member(text, "value");
    envelope->tree = parse_without_last_field(text, value);
    if (envelope->tree == NULL)
        RETURN_UNLESS_OK(tree_parse(text, value, &envelope->tree, ret_error));
    if (value.size == 0)
        return VARVE_OK;

    /* A string without escapes, or any other valid value, is used where it is in the text. */
    envelope->value = value;
    const bool is_string = value.data[0] == '"';
    if (is_string && is_literal_string(scanner_string_content(value))) {
        envelope->string = scanner_string_content(value);
        return VARVE_OK;
    }
    if (!is_string) {
        const enum varve_status checked = scanner_check(value, LEVELS_AROUND, NULL);
        if (checked != VARVE_INVALID)
            return checked;
    }

    /* jansson unescapes the string, or says what is wrong with the value. */
    const enum varve_status status =
        tree_parse(value, (struct varve_slice){0}, &envelope->parsed, ret_error);
    envelope->string = tree_slice(envelope->parsed);
    return status;
}

static bool is_within_limits(struct varve_slice text)
{
    size_t count = FIELDS_AROUND;
    return scanner_count_fields(text, LEVELS_AROUND, &count) && count <= LIMIT_JSON_FIELDS;
}

enum varve_status document_check(struct varve_slice text)
{
    /* A text cannot have more fields than bytes, so only a long one has to be counted. That comes
     * first, because the check of the syntax takes memory for each name. */
    const bool is_long = text.size + FIELDS_AROUND > LIMIT_JSON_FIELDS;
    if (text.size == 0 || (is_long && !is_within_limits(text)))
        return VARVE_INVALID;
    return scanner_check(text, LEVELS_AROUND, NULL);
}
