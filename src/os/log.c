/* Formats the line on the stack. Parts of it may come from disk or network, so bytes that could
 * forge a second line are replaced. */
#include "os/log.h"

#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include "base/text/log_escape.h"

#define LOG_LINE_BYTES_MAX 1024

void log_write(const struct log *log, enum varve_log_level level, const char *format, ...)
{
    if (log == NULL || log->write == NULL)
        return;
    char line[LOG_LINE_BYTES_MAX + 1] = "";
    va_list args;
    va_start(args, format);
    vsnprintf(line, sizeof line, format, args);
    va_end(args);
    size_t size = strlen(line);
    for (size_t at = 0; at < size;) {
        size_t plain = escape_plain_size(varve_slice_of(line + at, size - at));
        if (plain == 0)
            line[at++] = '?';
        at += plain;
    }
    log->write(log->context, level, line);
}
