/*
 * process.h: starts the daemon as a child process, waits until it is ready, ends it.
 *
 * Not thread safe. The daemon listens on a free port of 127.0.0.1 and writes its log to a file.
 * It gets `settings` as VARVE_ environment variables, and inherits no other VARVE_ variables.
 */
#ifndef TESTS_CRASH_KILL_PROCESS_H
#define TESTS_CRASH_KILL_PROCESS_H

#include <stdbool.h>
#include <sys/types.h>

#define SETTINGS_MAX 16u

struct process {
    const char *program;
    const char *data_dir;
    const char *log_path;
    const char *settings[SETTINGS_MAX]; /* "name=value", passed as the variable VARVE_NAME */
    unsigned settings_count;
    char address[32];
    pid_t pid;
};

/* Starts the daemon without waiting for it. Returns 0, or -1 if fork fails. */
int process_start(struct process *process);

/* Waits until /health/ready reports success. False if the daemon exited or a timeout expired. */
bool process_wait_ready(struct process *process);

/* Sends SIGKILL and waits for the end of the process. */
void process_kill(struct process *process);

/* Sends SIGTERM. True if the process then exits with status 0. */
bool process_stop(struct process *process);

#endif
