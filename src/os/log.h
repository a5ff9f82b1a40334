/*
 * os/log.h: how library code reports events: through the callback that it was given, never by
 * printing.
 */
#ifndef OS_LOG_H
#define OS_LOG_H

#include <varve/options.h>

#include "base/status.h"

struct log {
    varve_log_fn write; /* may be NULL */
    void *context;
};

/* Reports one line. Truncates it to 1 KiB and writes '?' for each byte that base/text/log_escape.h
 * would escape. Thread safe. */
void log_write(const struct log *log, enum varve_log_level level, const char *format, ...)
    PRINTF_LIKE(3, 4);

#endif
