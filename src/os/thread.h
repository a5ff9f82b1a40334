/* os/thread.h: starts threads, and tells on which processor one runs. Thread safe. */
#ifndef OS_THREAD_H
#define OS_THREAD_H

#include <pthread.h>

#include "base/status.h"

/* Starts a joinable thread. VARVE_NO_THREADS: a limit on threads or on memory is reached. */
MUST_CHECK enum varve_status thread_start(pthread_t *ret_thread, void *(*run)(void *context),
                                          void *context);

/* What all readers would write to is kept in this many stripes, so that processors do not contend
 * for a cache line. */
#define PROCESSOR_STRIPES 16u
/* The stripe of the processor that runs this thread. Only a hint: it may change at any time, and is
 * arbitrary if the system does not report the processor. */
unsigned processor_stripe(void);

#endif
