/*
 * service/shutdown_deadline.h: ends the process if it does not stop in time because a disk does not
 * respond. That is as safe as a crash, because all acknowledged writes are in the write-ahead log.
 */
#ifndef SERVICE_SHUTDOWN_DEADLINE_H
#define SERVICE_SHUTDOWN_DEADLINE_H

#include <stdint.h>

#include "service/log/logger.h"

struct shutdown_deadline;

/* Starts a watchdog thread. Unless shutdown_deadline_end is called within `limit_ms`, the thread
 * logs "the store has not <what>" and ends the process with `exit_code`. `what` is "closed" or
 * "opened". `logger` and `what` are borrowed until shutdown_deadline_end. If the thread cannot be
 * created, logs a warning and returns NULL. */
struct shutdown_deadline *shutdown_deadline_begin(const struct logger *logger, const char *what,
                                                  uint64_t limit_ms, int exit_code);
void shutdown_deadline_end(struct shutdown_deadline *deadline); /* accepts NULL */

#endif
