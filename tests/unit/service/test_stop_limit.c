/* A process whose disk hangs exits anyway, and logs the reason. */
#include "support.h"

#include <sys/wait.h>
#include <unistd.h>

#include "service/stop_limit.h"

#define LATE_CODE 7

/* Runs a child process that has `limit_ms` to exit. If `hangs` is true, only the stop limit can end
 * it. Returns the child's exit code and stores its log in `text`. */
static int child_run(uint64_t limit_ms, bool hangs, char text[1024])
{
    int fds[2], status = 0;
    ck_assert_int_eq(pipe(fds), 0);
    pid_t child = fork();
    ck_assert_int_ge(child, 0);
    if (child == 0) {
        struct logger logger = {fds[1], VARVE_LOG_ERROR, CONFIG_LOG_TEXT};
        struct stop_limit *limit = stop_limit_begin(&logger, "closed", limit_ms, LATE_CODE);
        while (hangs)
            pause();
        stop_limit_end(limit);
        _exit(limit != NULL ? 0 : 1);
    }
    close(fds[1]);
    ck_assert_int_eq(waitpid(child, &status, 0), child);
    ssize_t size = read(fds[0], text, 1023);
    ck_assert_int_ge(size, 0);
    text[size] = '\0';
    close(fds[0]);
    ck_assert(WIFEXITED(status));
    return WEXITSTATUS(status);
}

TEST(test_hanging_process_exits)
{
    char text[1024];
    ck_assert_int_eq(child_run(20, true, text), LATE_CODE);
    ck_assert_ptr_nonnull(strstr(text, "the store has not closed"));
}

TEST(test_finished_process_exits_normally)
{
    char text[1024];
    ck_assert_int_eq(child_run(3600000, false, text), 0);
    ck_assert_str_eq(text, "");
}
