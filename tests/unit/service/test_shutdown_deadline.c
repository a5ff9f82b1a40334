/* A process whose disk hangs exits anyway, and logs the reason. */
#include "support.h"

#include <sys/wait.h>
#include <unistd.h>

#include "service/shutdown_deadline.h"

#define LATE_EXIT_CODE 7 /* the exit code that the stop limit is told to use */

/* Runs a child process that has `limit_ms` to exit. If `hangs` is true, only the stop limit can end
 * it. Returns the child's exit code and stores its log in `text`. */
static int run_child_under_stop_limit(uint64_t limit_ms, bool hangs, char text[1024])
{
    int fds[2], status = 0;
    ck_assert_int_eq(pipe(fds), 0);
    pid_t child = fork();
    ck_assert_int_ge(child, 0);
    if (child == 0) {
        struct logger logger = {fds[1], VARVE_LOG_ERROR, CONFIG_LOG_TEXT};
        struct shutdown_deadline *deadline =
            shutdown_deadline_begin(&logger, "closed", limit_ms, LATE_EXIT_CODE);
        while (hangs)
            pause();
        shutdown_deadline_end(deadline);
        _exit(deadline != NULL ? 0 : 1);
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

TEST(process_that_hangs_beyond_the_stop_limit_exits_and_logs_why)
{
    char log[1024];

    int exit_code = run_child_under_stop_limit(/* limit_ms */ 20, /* hangs */ true, log);

    ck_assert_int_eq(exit_code, LATE_EXIT_CODE);
    ck_assert_ptr_nonnull(strstr(log, "the store has not closed"));
}

TEST(process_that_stops_in_time_exits_normally_and_logs_nothing)
{
    char log[1024];
    const uint64_t hour_ms = 3600000;

    int exit_code = run_child_under_stop_limit(hour_ms, /* hangs */ false, log);

    ck_assert_int_eq(exit_code, 0);
    ck_assert_str_eq(log, "");
}
