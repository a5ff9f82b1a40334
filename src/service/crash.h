/*
 * service/crash.h: saves the last log lines when the process crashes: fatal signals wait until the
 * queued lines are written. It depends only on the logger.
 */
#ifndef SERVICE_CRASH_H
#define SERVICE_CRASH_H

#include "service/logger.h"

/* From now on a fatal signal (such as SIGSEGV or SIGABRT) waits briefly for the queued log lines
 * before it ends the process. Signals that already have a handler keep it. `logger` is borrowed
 * and must keep its writer until crash_forget_log. For the main thread. */
void crash_save_log(const struct logger *logger);
void crash_forget_log(void);

#endif
