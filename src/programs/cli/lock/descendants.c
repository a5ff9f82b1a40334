/* Finds the descendants from the parent of each process in /proc, because not every kernel lists
 * the children of a process there. */
#include "programs/cli/lock/descendants.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/buf.h"
#include "base/minmax.h"
#include "os/clock.h"
#include "programs/common/print_line.h"

#define KILL_PAUSE_US_MIN 1000u
#define KILL_PAUSE_US_MAX 1000000u

struct process_ids {
    pid_t pid, parent, group;
};

/* Reads the entry `name` of /proc. Returns false if that is no process, or no longer one. */
static bool read_process(const char *name, struct process_ids *ret_process)
{
    char path[64], text[256] = "";
    snprintf(path, sizeof path, "/proc/%.20s/stat", name);
    const int file = open(path, O_RDONLY | O_CLOEXEC);
    if (file < 0)
        return false;
    const ssize_t size = read(file, text, sizeof text - 1);
    close(file);

    /* The line begins with "PID (NAME) STATE PARENT GROUP". NAME may contain parentheses. */
    const char *rest = size > 0 ? strrchr(text, ')') : NULL;
    return rest != NULL && sscanf(text, "%d", &ret_process->pid) == 1 &&
           sscanf(rest, ") %*c %d %d", &ret_process->parent, &ret_process->group) == 2;
}

/* Appends a struct process_ids to `list` for each process of the machine. Returns 0 or an errno. */
static int list_processes(struct buf *list)
{
    DIR *directory = opendir("/proc");
    if (directory == NULL)
        return errno;

    int error = 0;
    for (const struct dirent *entry; error == 0 && (entry = readdir(directory)) != NULL;) {
        struct process_ids process;
        const bool is_number = entry->d_name[0] >= '1' && entry->d_name[0] <= '9';
        if (is_number && read_process(entry->d_name, &process) &&
            buf_append(list, &process, sizeof process) != VARVE_OK)
            error = ENOMEM;
    }
    closedir(directory);
    return error;
}

/* Moves this process's descendants to the front, parents first, and returns their number. */
static size_t select_descendants(struct process_ids *processes, size_t count)
{
    /* Search breadth first, with the front of the array as the queue: each round moves the children
     * of one process there. */
    size_t found = 0;
    pid_t parent = getpid();
    for (size_t visited = 0;; visited++) {
        for (size_t i = found; i < count; i++) {
            const struct process_ids process = processes[i];
            if (process.parent == parent) {
                processes[i] = processes[found];
                processes[found++] = process;
            }
        }
        if (visited == found)
            return found;
        parent = processes[visited].pid;
    }
}

int descendants_adopt(void)
{
    struct process_ids self;
    if (!read_process("self", &self) || self.pid != getpid())
        return ESRCH;
    return prctl(PR_SET_CHILD_SUBREAPER, 1) == 0 ? 0 : errno;
}

int descendants_signal(pid_t group, int number)
{
    /* List them before sending anything, so that a process which a signal handler starts in order
     * to clean up gets no signal. */
    struct buf list = {0};
    int error = list_processes(&list);
    struct process_ids *processes = (void *)list.data;
    const size_t count = select_descendants(processes, list.size / sizeof *processes);

    /* One call reaches the whole group, including members that were forked since. Then signal the
     * others one by one. ESRCH: that one has exited meanwhile. */
    if (group != 0)
        (void)kill(-group, number);
    for (size_t i = 0; i < count; i++) {
        const bool is_in_group = group != 0 && processes[i].group == group;
        if (!is_in_group && kill(processes[i].pid, number) != 0 && errno != ESRCH)
            error = errno;
    }
    buf_deinit(&list);
    return error;
}

/* Reaps the children that have exited. Returns whether any child is left. */
static bool reap_children(void)
{
    for (;;) {
        const pid_t child = waitpid(-1, NULL, WNOHANG);
        if (child <= 0)
            return child == 0;
    }
}

void descendants_kill(pid_t group)
{
    if (group != 0)
        (void)kill(-group, SIGKILL);

    /* Repeat until no child is left: each round kills those that were forked during the last. */
    bool has_warned = false;
    uint64_t pause_us = KILL_PAUSE_US_MIN;
    while (reap_children()) {
        const int error = descendants_signal(0, SIGKILL);
        if (error != 0 && !has_warned) {
            print_line(stderr, "varve: a process of the command cannot be killed: %s",
                       strerror(error));
            has_warned = true;
        }
        sleep_us(pause_us);
        pause_us = min_u64(2 * pause_us, KILL_PAUSE_US_MAX);
    }
}
