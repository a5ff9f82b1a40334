/*
 * programs/common/print_line.h: prints one line for people. Untrusted parts (file contents, names,
 * arguments) are escaped, so that they can neither add lines nor control the terminal.
 */
#ifndef PROGRAMS_COMMON_PRINT_LINE_H
#define PROGRAMS_COMMON_PRINT_LINE_H

#include <stdarg.h>
#include <stdio.h>

#include "base/status.h"
#include "base/text/log_escape.h"
#include "base/text/utf8.h"

#define PRINT_LINE_BYTES 8192 /* room for paths; longer lines are truncated */

/* The second half of print_line. Its buffer must stay out of that function's stack frame: with
 * -fstack-clash-protection, clang 19 loses the floating-point arguments of a variadic function
 * whose frame exceeds 32 KiB. */
[[gnu::noinline, maybe_unused]] static void print_escaped_line(FILE *file, const char *text)
{
    char line[4 * PRINT_LINE_BYTES];
    size_t size = escape_write(line, sizeof line - 1, varve_slice_str(text), ESCAPE_TEXT);
    line[size++] = '\n';
    fwrite(line, 1, size, file);
}

/* Prints the text escaped, and adds a line feed. The format must not contain one. */
static inline void print_line(FILE *file, const char *format, ...) PRINTF_LIKE(2, 3);
static inline void print_line(FILE *file, const char *format, ...)
{
    char text[PRINT_LINE_BYTES];
    va_list args;
    va_start(args, format);
    vsnprintf(text, sizeof text, format, args);
    va_end(args);
    print_escaped_line(file, text);
}

/* Prints JSON text so that it cannot control a terminal. JSON allows some control characters, such
 * as U+009B, in its strings; they are printed as \uNNNN. Returns false if writing fails. */
static inline bool print_json_text(FILE *file, struct varve_slice json)
{
    while (json.size > 0) {
        /* Pass over the characters that can be printed as they are, which includes line feeds. */
        struct varve_slice rest = json;
        while (rest.size > 0) {
            const size_t step = rest.data[0] == '\n' ? 1 : escape_plain_size(rest);
            if (step == 0)
                break;
            rest = varve_slice_of(rest.data + step, rest.size - step);
        }

        /* What follows is one character to escape, one invalid byte, or nothing. */
        size_t size = utf8_char_size(rest);
        if (size == 0 && rest.size > 0)
            size = 1;
        char escaped[16];
        const size_t escaped_size =
            escape_write(escaped, sizeof escaped, varve_slice_of(rest.data, size), ESCAPE_JSON);

        const size_t plain_size = json.size - rest.size;
        if (fwrite(json.data, 1, plain_size, file) != plain_size ||
            fwrite(escaped, 1, escaped_size, file) != escaped_size)
            return false;
        json = varve_slice_of(rest.data + size, rest.size - size);
    }
    return true;
}

#endif
