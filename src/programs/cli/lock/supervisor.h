/*
 * programs/cli/lock/supervisor.h: runs a command that must not outlive a deadline, whatever happens
 * to this process. The same holds for all its descendants. They get SIGTERM shortly before the
 * deadline, or as soon as this process dies, and then SIGKILL. So kill -9 and Ctrl-Z are safe.
 *
 * The command gets this process's signals and its terminal, and the two stop and continue together.
 * Times are those of boottime_ms. For the main thread, once in a process.
 */
#ifndef PROGRAMS_CLI_LOCK_SUPERVISOR_H
#define PROGRAMS_CLI_LOCK_SUPERVISOR_H

#include <stdint.h>
#include <sys/types.h>

struct supervisor {
    pid_t reaper;
    int reports;  /* the pipe from the reaper */
    int terminal; /* -1: there is none */
    uint64_t deadline_ms;

    /* From the reports. */
    pid_t command;   /* also its process group; 0: it does not run */
    int exit_status; /* as a shell gives it */
};

/* Starts `arguments`, which end with NULL, with a search in PATH. If that cannot be executed, the
 * command prints why, and exits with 126 or 127. `grace_ms` is the time between SIGTERM and
 * SIGKILL. Returns 0, or an errno if nothing was started; ESRCH means that /proc is missing. */
int supervisor_start(struct supervisor *ret_supervisor, char **arguments, uint64_t deadline_ms,
                     uint64_t grace_ms);

/* Moves the deadline, unless SIGTERM has been sent already. */
void supervisor_extend(struct supervisor *supervisor, uint64_t deadline_ms);

/* Waits until `until_ms`. Returns false as soon as all descendants have exited, the reaper has
 * died, or the deadline has passed. */
bool supervisor_wait(struct supervisor *supervisor, uint64_t until_ms);

/* Terminates the descendants that are left, waits for them, and takes the terminal back. Returns
 * true if they had all exited by themselves; only then is `ret_status` the command's exit status.
 */
bool supervisor_end(struct supervisor *supervisor, int *ret_status);

/* Installs `handler`, unless the signal is ignored, as under nohup. */
void signal_catch(int number, void (*handler)(int number));

#endif
