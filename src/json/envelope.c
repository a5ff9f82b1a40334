/* The scanner checks a value. jansson decides whatever the scanner does not vouch for. */
#include "json/envelope.h"

#include "json/limits.h"
#include "json/scanner.h"

/* The item around a document adds one nesting level and up to seven values. The whole item must
 * stay within the request limits, so that it can be imported again. */
#define LEVELS_AROUND 1u
#define VALUES_AROUND 7u

void envelope_deinit(struct envelope *envelope)
{
    json_decref(envelope->tree);
    json_decref(envelope->parsed);
    *envelope = (struct envelope){0};
}

enum varve_status envelope_parse(struct envelope *envelope, struct varve_slice text,
                                 struct syntax_error *ret_error)
{
    envelope_deinit(envelope);
    const struct varve_slice value = scanner_find_member(text, "value");
    enum varve_status status = tree_parse(text, value, &envelope->tree, ret_error);
    if (status != VARVE_OK)
        return status;

    /* The scanner misses a member only if there is no memory to unescape its name. */
    if (value.size == 0)
        return json_object_get(envelope->tree, "value") == NULL ? VARVE_OK
                                                                : status_raise(VARVE_NO_MEMORY);

    envelope->value = value;
    const bool is_string = value.data[0] == '"';
    const bool has_escapes = is_string && memchr(value.data, '\\', value.size) != NULL;
    if (has_escapes || !scanner_vouches_for(value, LEVELS_AROUND)) {
        status = tree_parse(value, (struct varve_slice){0}, &envelope->parsed, ret_error);
        envelope->string = tree_slice(envelope->parsed);
    } else if (is_string) {
        envelope->string = scanner_string_content(value);
    }
    return status;
}

static bool is_within_limits(struct varve_slice text)
{
    size_t count = VALUES_AROUND;
    return scanner_count_values(text, LEVELS_AROUND, &count) && count <= LIMIT_JSON_VALUES;
}

bool text_is_document(struct varve_slice text)
{
    if (text.size == 0)
        return false;
    /* A text cannot have more values than bytes, so only a long one has to be counted. */
    if (scanner_vouches_for(text, LEVELS_AROUND))
        return text.size + VALUES_AROUND <= LIMIT_JSON_VALUES || is_within_limits(text);

    /* The limits come first, because jansson allocates memory for every value. */
    json_t *tree = NULL;
    struct syntax_error error;
    const bool is_document = is_within_limits(text) &&
                             tree_parse(text, (struct varve_slice){0}, &tree, &error) == VARVE_OK;
    json_decref(tree);
    return is_document;
}
