/*
 * os/process/sigpipe_guard.h: keeps a broken connection from ending the process by SIGPIPE, without
 * touching how the program handles that signal. It protects the calling thread from
 * sigpipe_guard_begin to sigpipe_guard_end.
 */
#ifndef OS_PROCESS_SIGPIPE_GUARD_H
#define OS_PROCESS_SIGPIPE_GUARD_H

#include <signal.h>

struct sigpipe_guard {
    sigset_t mask; /* the signal mask to restore */
    int was_pending;
};
void sigpipe_guard_begin(struct sigpipe_guard *ret_guard);
void sigpipe_guard_end(const struct sigpipe_guard *guard);

#endif
