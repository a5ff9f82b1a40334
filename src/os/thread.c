/* Every thread of varve is started here, so that each gets enough stack. */
#include "os/thread.h"

#include <sched.h>

#define STACK_BYTES_MIN ((size_t)1 << 20)

enum varve_status thread_start(pthread_t *ret_thread, void *(*run)(void *context), void *context)
{
    pthread_attr_t attributes;
    if (pthread_attr_init(&attributes) != 0)
        return status_raise(VARVE_NO_THREADS);

    /* musl's default of 128 KiB is little for threads that also run the application's callbacks. */
    size_t stack_bytes = 0;
    int error = pthread_attr_getstacksize(&attributes, &stack_bytes);
    if (error == 0 && stack_bytes < STACK_BYTES_MIN)
        error = pthread_attr_setstacksize(&attributes, STACK_BYTES_MIN);
    if (error == 0)
        error = pthread_create(ret_thread, &attributes, run, context);

    pthread_attr_destroy(&attributes);
    return error == 0 ? VARVE_OK : status_raise(VARVE_NO_THREADS);
}

unsigned processor_stripe(void)
{
    return (unsigned)sched_getcpu() % PROCESSOR_STRIPES;
}
