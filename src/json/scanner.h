/*
 * json/scanner.h: finds where values begin and end in JSON text, without building a tree. It
 * does not check their content. The small functions are inline, because parsing a batch request
 * calls them dozens of times per operation. Thread safe.
 */
#ifndef JSON_SCANNER_H
#define JSON_SCANNER_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include <varve/slice.h>

/* The unread part of a borrowed text. */
struct scanner {
    const uint8_t *at, *end;
};

static inline struct scanner scanner_of(struct varve_slice text)
{
    return (struct scanner){text.data, text.data + text.size};
}

static inline void scanner_skip_blanks(struct scanner *cursor)
{
    while (cursor->at < cursor->end && (*cursor->at == ' ' || *cursor->at == '\t' ||
                                        *cursor->at == '\r' || *cursor->at == '\n'))
        cursor->at++;
}

/* Skips white space and returns whether the next character is `byte`. */
static inline bool scanner_is_next(struct scanner *cursor, uint8_t byte)
{
    scanner_skip_blanks(cursor);
    return cursor->at < cursor->end && *cursor->at == byte;
}

/* Skips white space, then `byte` if it comes next. Returns whether `byte` was skipped. */
static inline bool scanner_take(struct scanner *cursor, uint8_t byte)
{
    if (!scanner_is_next(cursor, byte))
        return false;
    cursor->at++;
    return true;
}

static inline bool scanner_is_at_end(struct scanner *cursor)
{
    scanner_skip_blanks(cursor);
    return cursor->at == cursor->end;
}

static inline bool text_is_blank(struct varve_slice text)
{
    struct scanner cursor = scanner_of(text);
    return scanner_is_at_end(&cursor);
}

/* Takes the text of the next value, of any type. Returns false if there is none or if it is
 * incomplete. */
bool scanner_take_value(struct scanner *cursor, struct varve_slice *ret_text);

/* Takes the next member of an object, with the brace or comma before it. The name has its quotes.
 * Returns false if there is none or if it is incomplete. */
static inline bool scanner_take_member(struct scanner *cursor, struct varve_slice *ret_name,
                                       struct varve_slice *ret_value)
{
    return (scanner_take(cursor, '{') || scanner_take(cursor, ',')) &&
           scanner_take_value(cursor, ret_name) && scanner_take(cursor, ':') &&
           scanner_take_value(cursor, ret_value);
}

/* Returns the text of the member `name` of an object, or an empty slice. */
struct varve_slice scanner_find_member(struct varve_slice object, const char *name);

/* Returns what is between the quotes of a string, with its escapes. Any other value is empty. */
static inline struct varve_slice scanner_string_content(struct varve_slice value)
{
    return value.size > 2 && value.data[0] == '"' ? varve_slice_of(value.data + 1, value.size - 2)
                                                  : varve_slice_str("");
}

/* Returns the closing quote of the string whose content begins at `at`; `end` if there is none. */
const uint8_t *scanner_string_end(const uint8_t *at, const uint8_t *end);

#endif
