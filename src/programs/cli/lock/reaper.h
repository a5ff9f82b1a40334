/*
 * programs/cli/lock/reaper.h: the process between the supervisor and its command. It reaps the
 * command's descendants, and ends them in time even if the supervisor is killed or stopped.
 * The two talk through a pipe in each direction. Times are those of boottime_ms.
 */
#ifndef PROGRAMS_CLI_LOCK_REAPER_H
#define PROGRAMS_CLI_LOCK_REAPER_H

#include <stdint.h>
#include <sys/types.h>

/* A request from the supervisor, in which exactly one member is not 0. By closing the pipe, it asks
 * to terminate the descendants. Once that has begun, requests are ignored. */
struct reaper_request {
    uint64_t deadline_ms; /* a later deadline */
    int64_t signal;       /* for all descendants */
};

/* A report to the supervisor that the command has stopped or exited. The first report comes from
 * the command itself, and has the status REAPER_STARTED. */
#define REAPER_STARTED (-1)
struct reaper_report {
    pid_t command;
    int status; /* as from waitpid */
};

/* To initialize, zero the struct and set the first four members. */
struct reaper {
    int requests, reports; /* the pipes; they do not block */
    uint64_t deadline_ms;  /* the time of SIGKILL */
    uint64_t grace_ms;     /* SIGTERM comes this long before the deadline */

    int timer, child_events;
    pid_t command;       /* also its process group; 0 once it is reaped */
    bool is_terminating; /* SIGTERM has been sent */
};

/* Makes this process the reaper. All signals must be blocked. Returns 0 or an errno. */
int reaper_init(struct reaper *reaper);

/* Serves the supervisor's requests, and reaps descendants until none is left. Sends them SIGTERM
 * shortly before the deadline, and SIGKILL at it. Returns true if all have exited by themselves. */
bool reaper_run(struct reaper *reaper, pid_t command);

#endif
