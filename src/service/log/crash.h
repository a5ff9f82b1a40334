/*
 * service/log/crash.h: saves the last log lines when the process crashes. A handler for fatal
 * signals waits briefly for the queued lines to be written. This module depends only on the logger.
 */
#ifndef SERVICE_LOG_CRASH_H
#define SERVICE_LOG_CRASH_H

#include "service/log/logger.h"

/* Installs a handler for fatal signals (such as SIGSEGV or SIGABRT). It waits briefly for the
 * queued log lines to be written, then ends the process. Signals that already have a handler keep
 * it. `logger` is borrowed and must keep its writer until crash_forget_log. For the main thread. */
void crash_save_log(const struct logger *logger);
void crash_forget_log(void);

#endif
