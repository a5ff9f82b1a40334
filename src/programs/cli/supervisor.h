/*
 * programs/cli/supervisor.h: runs a command that must not outlive a deadline, whatever happens to
 * this process. The command has a process group of its own. A second process, the watchdog, kills
 * that group at the deadline, or as soon as this process dies. So kill -9 and Ctrl-Z are safe.
 *
 * The command gets this process's signals and its terminal, and the two stop and continue together.
 * Times are those of boottime_ms. For the main thread, once in a process.
 */
#ifndef PROGRAMS_CLI_SUPERVISOR_H
#define PROGRAMS_CLI_SUPERVISOR_H

#include <stdbool.h>
#include <stdint.h>
#include <sys/types.h>

struct supervisor {
    pid_t command; /* also its process group */
    pid_t watchdog;
    int pipe;     /* to the watchdog */
    int terminal; /* -1: there is none */
    uint64_t deadline_ms;
};

/* Starts `arguments`, which end with NULL, with a search in PATH. If that cannot be executed, the
 * command prints why, and exits with 126 or 127. Returns 0, or an errno if nothing was started. */
int supervisor_start(struct supervisor *ret_supervisor, char **arguments, uint64_t deadline_ms);

/* Moves the deadline, unless the watchdog has seen it pass. */
void supervisor_extend(struct supervisor *supervisor, uint64_t deadline_ms);

/* Waits until `until_ms`. Returns false as soon as the command or the watchdog has exited. */
bool supervisor_wait(struct supervisor *supervisor, uint64_t until_ms);

/* Kills what is left of the command's group, and takes the terminal back. `ret_status` is the exit
 * status as a shell gives it. Returns false if the deadline has passed, or the watchdog was killed.
 */
bool supervisor_end(struct supervisor *supervisor, int *ret_status);

/* Installs `handler`, unless the signal is ignored, as under nohup. */
void signal_catch(int number, void (*handler)(int number));

#endif
