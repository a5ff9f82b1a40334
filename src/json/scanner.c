/* A closing bracket ends a value here even if it does not match the opening one. jansson reports
 * that error. */
#include "json/scanner.h"

#include <string.h>

#include "base/slice.h"

const uint8_t *scanner_string_end(const uint8_t *at, const uint8_t *end)
{
    const uint8_t *from = at;
    while (at < end) {
        const uint8_t *quote = memchr(at, '"', (size_t)(end - at));
        if (quote == NULL)
            return end;
        const uint8_t *before = quote;
        while (before > from && before[-1] == '\\')
            before--;
        if ((quote - before) % 2 == 0)
            return quote;
        at = from = quote + 1;
    }
    return end;
}

/* Returns the end of a value that is neither a string nor an array or object. */
static const uint8_t *scalar_end(const uint8_t *at, const uint8_t *end)
{
    while (at < end && *at != 0 && strchr(" \t\r\n,]}", *at) == NULL)
        at++;
    return at;
}

static const uint8_t *brackets_end(const uint8_t *at, const uint8_t *end)
{
    size_t depth = 0;
    for (; at < end; at++) {
        if (*at == '"')
            at = scanner_string_end(at + 1, end);
        else if (*at == '{' || *at == '[')
            depth++;
        else if ((*at == '}' || *at == ']') && --depth == 0)
            return at + 1;
        if (at == end)
            break;
    }
    return NULL;
}

bool scanner_take_value(struct scanner *cursor, struct varve_slice *ret_text)
{
    scanner_skip_blanks(cursor);
    const uint8_t *from = cursor->at, *to = NULL;
    if (from == cursor->end)
        return false;
    if (*from == '"') {
        to = scanner_string_end(from + 1, cursor->end);
        to = to < cursor->end ? to + 1 : NULL;
    } else if (*from == '{' || *from == '[') {
        to = brackets_end(from, cursor->end);
    } else {
        to = scalar_end(from, cursor->end);
    }
    if (to == NULL || to == from)
        return false;
    cursor->at = to;
    *ret_text = varve_slice_of(from, (size_t)(to - from));
    return true;
}

struct varve_slice scanner_find_member(struct varve_slice object, const char *name)
{
    if (object.size == 0)
        return object;
    struct scanner cursor = scanner_of(object);
    for (struct varve_slice found, value; scanner_take_member(&cursor, &found, &value);) {
        if (slice_is(scanner_string_content(found), name))
            return value;
    }
    return (struct varve_slice){0};
}
