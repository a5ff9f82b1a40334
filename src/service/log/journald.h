/*
 * service/log/journald.h: detects whether systemd's journal reads a descriptor, and has the
 * prefixes that tell it the level of a line. It writes nothing. Thread safe.
 */
#ifndef SERVICE_LOG_JOURNALD_H
#define SERVICE_LOG_JOURNALD_H

#include <stdbool.h>

#include <varve/options.h>

/* Returns whether `fd` is the log stream that the variable JOURNAL_STREAM names. */
bool journald_reads(int fd);

/* Returns the prefix, such as "<4>", that marks a line's level. The journal strips the prefix. */
const char *journald_prefix(enum varve_log_level level);

#endif
