/* jansson checks the syntax. The nesting depth and the number of values are checked first, because
 * jansson allocates memory for every level and value. */
#include "service/body/json_text.h"

#include <string.h>

#include <jansson.h>

#include "service/config/limits.h"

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

/* The item around a document adds one nesting level and five values. The whole item must stay
 * within the request limits, so that it can be imported again. */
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
