/* The scanner checks a value. jansson unescapes strings, and explains errors. */
#include "json/value_envelope.h"

#include "base/text/utf8.h"
#include "json/limits.h"
#include "json/scanner.h"

/* The item around a document adds one nesting level and up to seven fields. The whole item must
 * stay within the request limits, so that it can be imported again. */
#define LEVELS_AROUND 1u
#define FIELDS_AROUND 7u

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

enum varve_status envelope_parse(struct envelope *envelope, struct varve_slice text,
                                 struct syntax_error *ret_error)
{
    envelope_deinit(envelope);
    const struct varve_slice value = scanner_find_member(text, "value");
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
