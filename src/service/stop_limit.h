/*
 * service/stop_limit.h: ends the process if it does not stop in time because a disk does not
 * respond. That is as safe as a crash, because all acknowledged writes are in the write-ahead log.
 * This module depends only on the service's logger.
 */
#ifndef SERVICE_STOP_LIMIT_H
#define SERVICE_STOP_LIMIT_H

#include <stdint.h>

#include "service/logger.h"

/* Writes a log line and exits with `exit_code` after `limit_ms`, unless stop_limit_end is called
 * first. `what` is "closed" or "opened", for the log line. `logger` and `what` are borrowed until
 * then. If the thread cannot be created, logs a warning and returns NULL. */
struct stop_limit;
struct stop_limit *stop_limit_begin(const struct logger *logger, const char *what,
                                    uint64_t limit_ms, int exit_code);
void stop_limit_end(struct stop_limit *limit); /* accepts NULL */

#endif
