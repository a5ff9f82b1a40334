/*
 * json/json_cursor.h: finds where values begin and end in JSON text, without building a tree. It
 * does not check their content. The small functions are inline, because parsing a batch request
 * calls them dozens of times per operation. Thread safe.
 */
#ifndef JSON_JSON_CURSOR_H
#define JSON_JSON_CURSOR_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include <varve/slice.h>

/* The unread part of a borrowed text. */
struct json_cursor {
    const uint8_t *at, *end;
};

static inline struct json_cursor json_cursor_of(struct varve_slice text)
{
    return (struct json_cursor){text.data, text.data + text.size};
}

static inline void json_skip_blanks(struct json_cursor *cursor)
{
    while (cursor->at < cursor->end && (*cursor->at == ' ' || *cursor->at == '\t' ||
                                        *cursor->at == '\r' || *cursor->at == '\n'))
        cursor->at++;
}

/* Skips white space and returns whether the next character is `byte`. */
static inline bool json_is_next(struct json_cursor *cursor, uint8_t byte)
{
    json_skip_blanks(cursor);
    return cursor->at < cursor->end && *cursor->at == byte;
}

/* Skips white space, then `byte` if it comes next. Returns whether `byte` was skipped. */
static inline bool json_take(struct json_cursor *cursor, uint8_t byte)
{
    if (!json_is_next(cursor, byte))
        return false;
    cursor->at++;
    return true;
}

static inline bool json_is_at_end(struct json_cursor *cursor)
{
    json_skip_blanks(cursor);
    return cursor->at == cursor->end;
}

static inline bool json_is_blank(struct varve_slice text)
{
    struct json_cursor cursor = json_cursor_of(text);
    return json_is_at_end(&cursor);
}

/* Takes the text of the next value, of any type. Returns false if there is none or if it is
 * incomplete. */
bool json_take_value(struct json_cursor *cursor, struct varve_slice *ret_text);

/* Takes the next member of an object, with the brace or comma before it. The name has its quotes.
 * Returns false if there is none or if it is incomplete. */
static inline bool json_take_member(struct json_cursor *cursor, struct varve_slice *ret_name,
                                    struct varve_slice *ret_value)
{
    return (json_take(cursor, '{') || json_take(cursor, ',')) &&
           json_take_value(cursor, ret_name) && json_take(cursor, ':') &&
           json_take_value(cursor, ret_value);
}

/* Returns the text of the member `name` of an object, or an empty slice. */
struct varve_slice json_find_member(struct varve_slice object, const char *name);

/* Returns what is between the quotes of a string, with its escapes. Any other value is empty. */
static inline struct varve_slice json_string_content(struct varve_slice value)
{
    return value.size > 2 && value.data[0] == '"' ? varve_slice_of(value.data + 1, value.size - 2)
                                                  : varve_slice_str("");
}

/* Returns the closing quote of the string whose content begins at `at`; `end` if there is none. */
const uint8_t *json_string_end(const uint8_t *at, const uint8_t *end);

#endif
