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

/* Returns the closing quote of the string whose content begins at `at`; `end` if there is none. */
const uint8_t *json_string_end(const uint8_t *at, const uint8_t *end);

#endif
