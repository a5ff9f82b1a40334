/*
 * os/process/fork_safety.h: handles forks and scarce file descriptors of the process that the
 * library runs in.
 *
 * A fork copies the memory of a store but not its threads, and the child's descriptors refer to the
 * same open files. So objects that belong to one process store the `process_generation` of their
 * creation. When it has changed, they are in a child process and refuse to work.
 *
 * Descriptors 0 to 2 belong to the program, open or not: something may print to them at any time.
 */
#ifndef OS_PROCESS_FORK_SAFETY_H
#define OS_PROCESS_FORK_SAFETY_H

/* Incremented in the child after each fork. Read it through process_generation. */
extern unsigned process_forks;

static inline unsigned process_generation(void)
{
    return process_forks;
}

/* Starts detecting forks. May be called repeatedly. */
void process_watch_forks(void);

/* Closes `fd`, and preserves errno. */
void close_keeping_errno(int fd);

/* Moves `fd` to a descriptor above 2 and returns it. `fd` may be -1 from a failed call. On failure
 * closes `fd` and returns -1 with errno. */
int process_move_fd(int fd);

/* A descriptor that holds a file lock. A forked child closes it automatically, so that the child
 * does not keep the lock. Close it with process_fd_close. A zeroed struct has no descriptor. */
struct process_fd {
    struct process_fd *next, **link;
    int fd;
};
void process_fd_init(struct process_fd *own, int fd);
void process_fd_close(struct process_fd *own);

/* A cache of open files that can close idle ones when descriptors run out. */
struct process_fd_cache {
    struct process_fd_cache *next, **link;
    /* Closes idle files; false if there are none. May be called with any lock held except those of
     * tables and similar leaf locks. Must not open files. */
    bool (*close_idle)(struct process_fd_cache *cache);
};
void process_fd_cache_add(struct process_fd_cache *cache);
void process_fd_cache_remove(struct process_fd_cache *cache); /* accepts a zeroed struct */
/* Makes all caches close idle files. False if none could. Preserves errno. */
bool process_close_idle_fds(void);

/* For programs, before they open any file: opens /dev/null for those of the descriptors 0 to 2 that
 * are closed. */
void process_open_stdio(void);

#endif
