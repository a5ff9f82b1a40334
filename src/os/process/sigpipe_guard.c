/* SIGPIPE goes to the thread that writes. The guard blocks it in that thread, and consumes it if it
 * was raised. */
#include "os/process/sigpipe_guard.h"

#include <time.h>

static sigset_t pipe_set(void)
{
    sigset_t set;
    sigemptyset(&set);
    sigaddset(&set, SIGPIPE);
    return set;
}

static int is_pending(void)
{
    sigset_t pending;
    sigemptyset(&pending);
    sigpending(&pending);
    return sigismember(&pending, SIGPIPE);
}

void sigpipe_guard_begin(struct sigpipe_guard *ret_guard)
{
    sigset_t set = pipe_set();
    ret_guard->was_pending = is_pending();
    pthread_sigmask(SIG_BLOCK, &set, &ret_guard->mask);
}

void sigpipe_guard_end(const struct sigpipe_guard *guard)
{
    static const struct timespec at_once;
    sigset_t set = pipe_set();
    if (!guard->was_pending && is_pending())
        (void)sigtimedwait(&set, NULL, &at_once);
    pthread_sigmask(SIG_SETMASK, &guard->mask, NULL);
}
