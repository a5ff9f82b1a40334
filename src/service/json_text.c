/* jansson checks the syntax. Levels and values are counted first, since it would allocate memory
 * for each. */
#include "service/json_text.h"

#include <string.h>

#include <jansson.h>

#include "service/limits.h"

bool json_text_count(struct varve_slice text, size_t depth, size_t *count)
{
    const uint8_t *end = text.data + text.size;
    for (const uint8_t *at = text.data; at < end; at++) {
        if (*at == '"') {
            at = json_string_end(at + 1, end);
        } else if (*at == '{' || *at == '[') {
            ++*count;
            if (++depth > LIMIT_JSON_DEPTH)
                return false;
        } else if (*at == '}' || *at == ']') {
            depth -= depth > 0;
        } else if (*at == ',') {
            ++*count;
        }
    }
    return true;
}

/* An item wraps a document in one level and five values. The document must leave room for them, so
 * that it can be imported again. */
#define LEVELS_AROUND 1u
#define VALUES_AROUND 5u

bool json_text_is_document(struct varve_slice text)
{
    size_t count = VALUES_AROUND;
    if (json_is_blank(text) || !json_text_count(text, LEVELS_AROUND, &count) ||
        count > LIMIT_JSON_VALUES || memchr(text.data, 0, text.size) != NULL)
        return false;
    json_t *value = json_loadb((const char *)text.data, text.size, JSON_TEXT_FLAGS, NULL);
    json_decref(value);
    return value != NULL;
}
