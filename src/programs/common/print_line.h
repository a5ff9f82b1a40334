/*
 * programs/common/print_line.h: prints one line for people. Untrusted parts (file contents, names,
 * arguments) are escaped, so that they can neither add lines nor control the terminal.
 */
#ifndef PROGRAMS_COMMON_PRINT_LINE_H
#define PROGRAMS_COMMON_PRINT_LINE_H

#include <stdarg.h>
#include <stdio.h>

#include "base/escape.h"
#include "base/status.h"

#define PRINT_LINE_BYTES 8192 /* room for paths; longer lines are truncated */

/* Adds the line feed; the format must not contain one. */
static inline void print_line(FILE *file, const char *format, ...) PRINTF_LIKE(2, 3);
static inline void print_line(FILE *file, const char *format, ...)
{
    char text[PRINT_LINE_BYTES], line[4 * PRINT_LINE_BYTES];
    va_list args;
    va_start(args, format);
    vsnprintf(text, sizeof text, format, args);
    va_end(args);
    size_t size = escape_write(line, sizeof line - 1, varve_slice_str(text), ESCAPE_TEXT);
    line[size++] = '\n';
    fwrite(line, 1, size, file);
}

#endif
