/*
 * cluster/supervision/child_process.h: runs etcd as a child process. The kernel kills it when the
 * thread that has started it exits, so it never outlives varved. Only that thread may use the
 * struct.
 */
#ifndef CLUSTER_SUPERVISION_CHILD_PROCESS_H
#define CLUSTER_SUPERVISION_CHILD_PROCESS_H

#include <limits.h>
#include <pthread.h>
#include <stdatomic.h>
#include <sys/types.h>

#include "cluster/supervision/hosts.h"
#include "secret/derived_credentials.h"

#define CHILD_WORDS_BYTES 320u

/* What etcd's first fatal line says. One that is killed or removed writes none. */
enum child_failure {
    CHILD_NO_FAILURE,
    CHILD_LACKS_SPACE,
    CHILD_TOO_OLD,
    CHILD_CANNOT_RUN,
    CHILD_DAMAGED
};

/* Zero it, and set `log`. */
struct child_process {
    const struct log *log; /* borrowed; gets etcd's warnings */
    pid_t pid;             /* 0: there is no process */

    /* A thread reads etcd's output. It owns the following members until it has been joined. */
    pthread_t reader;
    int output_fd;
    atomic_bool has_closed;             /* the output has ended, and so has etcd */
    char last_words[CHILD_WORDS_BYTES]; /* the line that most likely says why */
    enum child_failure failure;
    uint64_t minute_ms; /* when `lines` was last reset */
    unsigned lines;
};

struct child_options {
    const char *program, *data_path;
    const struct cluster_options *node;
    const struct host *own;
    const char *initial_cluster; /* NAME=URL of each member, with commas; used only without data */
    bool is_new;                 /* it begins a cluster */
};

/* How large etcd's database may get before it raises its alarm NOSPACE. */
uint64_t child_process_quota_bytes(const struct cluster_options *node);

/* Starts etcd. VARVE_NO_MEMORY, VARVE_NO_FILES, VARVE_NO_THREADS, VARVE_IO. If the program cannot
 * be executed, this succeeds, and the child exits at once. */
MUST_CHECK enum varve_status child_process_start(struct child_process *child,
                                                 const struct child_options *options,
                                                 struct varve_error *ret_error);

/* True if there is a process, and it has exited. Call child_process_stop then. */
bool child_process_has_exited(struct child_process *child);

/* Returns how many bytes the process has read so far, from the network and from files. Returns 0 if
 * the kernel does not say. */
uint64_t child_process_read_bytes(const struct child_process *child);

/* Asks etcd to stop, kills it after a few seconds, and waits for it. `last_words` and `failure` can
 * be read afterwards. Does nothing without a process. */
void child_process_stop(struct child_process *child);

#endif
