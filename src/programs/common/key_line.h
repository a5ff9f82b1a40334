/*
 * programs/common/key_line.h: decides whether a listing in a file or pipe can print a key as a
 * line. If it can't, the listing must omit the key and report it. Escaping the key is no way out:
 * the escaped text is the name of another key, which a cleanup loop would delete.
 */
#ifndef PROGRAMS_COMMON_KEY_LINE_H
#define PROGRAMS_COMMON_KEY_LINE_H

#include <string.h>

#include "base/slice.h"

static inline bool has_byte(struct varve_slice text, char byte)
{
    return text.size > 0 && memchr(text.data, byte, text.size) != NULL;
}

/* Returns whether a script would read `key` back unchanged from a line. The shell's `read` drops a
 * NUL byte, and Python's splitlines ends a line at each of these characters. */
static inline bool key_fits_line(struct varve_slice key)
{
    static const char *const long_breaks[] = {"\xc2\x85", "\u2028", "\u2029"};
    for (; key.size > 0; key = slice_skip(key, 1)) {
        const uint8_t byte = key.data[0];
        if (byte < ' ' && (byte == '\0' || strchr("\n\v\f\r\x1c\x1d\x1e", byte) != NULL))
            return false;
        for (size_t i = 0; byte >= 0xc2 && i < ARRAY_COUNT(long_breaks); i++) {
            if (slice_begins(key, varve_slice_str(long_breaks[i])))
                return false;
        }
    }
    return true;
}

#endif
