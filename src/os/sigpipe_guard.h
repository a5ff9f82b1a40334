/*
 * os/sigpipe_guard.h: keeps a broken connection from ending the process by SIGPIPE, without
 * touching how the program handles that signal. It protects the calling thread from
 * pipe_guard_begin to pipe_guard_end.
 */
#ifndef OS_SIGPIPE_GUARD_H
#define OS_SIGPIPE_GUARD_H

#include <signal.h>

struct pipe_guard {
    sigset_t mask; /* the signal mask to restore */
    int was_pending;
};
void pipe_guard_begin(struct pipe_guard *ret_guard);
void pipe_guard_end(const struct pipe_guard *guard);

#endif
