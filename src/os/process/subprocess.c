/* The program inherits the environment, and writes its output into a pipe. */
#include "os/process/subprocess.h"

#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <signal.h>
#include <spawn.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

/* Appends all that can be read from `fd`, and a NUL. VARVE_BUSY: a timeout. VARVE_NO_MEMORY. */
static enum varve_status read_to_end(int fd, int timeout_ms, struct buf *out)
{
    for (;;) {
        if (poll(&(struct pollfd){fd, POLLIN}, 1, timeout_ms) == 0)
            return VARVE_BUSY;
        char piece[4096];
        const ssize_t size = read(fd, piece, sizeof piece);
        if (size <= 0)
            return buf_append_byte(out, '\0');
        RETURN_UNLESS_OK(buf_append(out, piece, (size_t)size));
    }
}

enum varve_status subprocess_run(char *const *arguments, int timeout_ms, struct buf *out,
                                 struct varve_error *ret_error)
{
    int fds[2];
    if (pipe2(fds, O_CLOEXEC) != 0)
        return error_set_path(ret_error, status_of_errno(errno), arguments[0],
                              "cannot create a pipe: %s", strerror(errno));

    posix_spawn_file_actions_t actions;
    pid_t pid = 0;
    posix_spawn_file_actions_init(&actions);
    posix_spawn_file_actions_adddup2(&actions, fds[1], STDOUT_FILENO);
    const int error = posix_spawnp(&pid, arguments[0], &actions, NULL, arguments, environ);
    posix_spawn_file_actions_destroy(&actions);
    close(fds[1]);

    buf_clear(out);
    if (error != 0) {
        close(fds[0]);
        return error_set_path(ret_error, VARVE_INVALID, arguments[0], "cannot run it: %s",
                              strerror(error));
    }
    const enum varve_status status = read_to_end(fds[0], timeout_ms, out);
    close(fds[0]);
    if (status == VARVE_BUSY)
        kill(pid, SIGKILL);

    /* Wait for the program even if reading has failed, so that it leaves no zombie. */
    int result = 0;
    if (waitpid(pid, &result, 0) != pid || !WIFEXITED(result) || WEXITSTATUS(result) != 0 ||
        status == VARVE_BUSY)
        return error_set(ret_error, VARVE_IO, "%s %s has failed", arguments[0], arguments[1]);
    if (status != VARVE_OK)
        return error_no_memory(ret_error);

    /* Cut off the last line feed, which comes before the NUL. */
    if (out->size >= 2 && out->data[out->size - 2] == '\n')
        out->data[out->size - 2] = '\0';
    return VARVE_OK;
}
