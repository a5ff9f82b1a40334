/*
 * The watchdog is started first, and the command itself tells it the process group before exec.
 * Until then the command holds the pipe open. So there is no moment at which this process could die
 * and leave a command that the watchdog does not know.
 *
 * The command is reaped only after the watchdog, so that its process id cannot be reused earlier.
 */
#include "programs/cli/supervisor.h"

#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/timerfd.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#include "base/macros.h"
#include "base/minmax.h"
#include "os/sync.h"
#include "programs/common/print_line.h"

/* A message to the watchdog. */
struct deadline {
    int64_t group;
    uint64_t at_ms;
};

static const int forwarded[] = {SIGHUP,  SIGINT,  SIGQUIT, SIGTERM,
                                SIGUSR1, SIGUSR2, SIGTSTP, SIGWINCH};
static volatile sig_atomic_t command_group; /* 0: there is none any more */

static struct timespec timespec_of(uint64_t ms)
{
    return (struct timespec){.tv_sec = (time_t)(ms / 1000), .tv_nsec = (long)(ms % 1000) * 1000000};
}

/* The watchdog */

/* Exits with 0 when the pipe is closed, and with 1 at the deadline. */
static _Noreturn void run_watchdog(int pipe, int timer)
{
    struct pollfd events[] = {{.fd = pipe, .events = POLLIN}, {.fd = timer, .events = POLLIN}};
    struct deadline deadline = {0};
    bool is_closed = false;

    while (!is_closed && poll(events, ARRAY_COUNT(events), -1) > 0 && events[1].revents == 0) {
        is_closed = read(pipe, &deadline, sizeof deadline) != sizeof deadline;
        const struct itimerspec when = {.it_value = timespec_of(deadline.at_ms)};
        if (timerfd_settime(timer, TFD_TIMER_ABSTIME, &when, NULL) != 0)
            break;
    }

    if (deadline.group > 0)
        (void)kill(-(pid_t)deadline.group, SIGKILL);
    _exit(is_closed ? 0 : 1);
}

/* All signals must be blocked, and stay so in the watchdog. Returns 0 or an errno. */
static int start_watchdog(struct supervisor *supervisor)
{
    int ends[2];
    const int timer = timerfd_create(CLOCK_BOOTTIME, TFD_CLOEXEC);
    if (timer < 0 || pipe2(ends, O_CLOEXEC) != 0)
        return errno;

    supervisor->pipe = ends[1];
    supervisor->watchdog = fork();
    if (supervisor->watchdog == 0) {
        close(ends[1]);
        run_watchdog(ends[0], timer);
    }
    if (supervisor->watchdog < 0)
        return errno;

    /* In a group of its own, it is not stopped or killed together with this process's job. */
    close(timer);
    close(ends[0]);
    return setpgid(supervisor->watchdog, supervisor->watchdog) == 0 ? 0 : errno;
}

/* Fails if the watchdog has exited. */
static bool tell_watchdog(const struct supervisor *supervisor, pid_t group)
{
    const struct deadline deadline = {.group = group, .at_ms = supervisor->deadline_ms};
    return write(supervisor->pipe, &deadline, sizeof deadline) == sizeof deadline;
}

/* Signals and the terminal */

void signal_catch(int number, void (*handler)(int number))
{
    struct sigaction before;
    const struct sigaction action = {.sa_handler = handler, .sa_flags = SA_RESTART};
    if (sigaction(number, NULL, &before) == 0 && before.sa_handler != SIG_IGN)
        (void)sigaction(number, &action, NULL);
}

static void forward(int number)
{
    const int error = errno;
    if (command_group > 0)
        (void)kill(-command_group, number);
    errno = error;
}

/* Gives the terminal to the process group `to`, if `from` has it. Returns whether it did. */
static bool pass_terminal(const struct supervisor *supervisor, pid_t from, pid_t to)
{
    return supervisor->terminal >= 0 && tcgetpgrp(supervisor->terminal) == from &&
           tcsetpgrp(supervisor->terminal, to) == 0;
}

/* The command has been stopped by the signal `number`. A shell sees only this process, so that has
 * to stop too. */
static void follow_stop(struct supervisor *supervisor, int number)
{
    const pid_t own = getpgrp(), command = supervisor->command;
    if (number == SIGSTOP) /* whoever has sent it will continue the command */
        return;

    if (number == SIGTSTP) {
        /* If the command had the terminal, Ctrl-Z has not reached the rest of this job. */
        const bool had_terminal = pass_terminal(supervisor, command, own);
        signal_catch(SIGTSTP, SIG_DFL);
        (void)kill(had_terminal ? 0 : getpid(), SIGTSTP);
        signal_catch(SIGTSTP, forward);
        if (had_terminal)
            (void)pass_terminal(supervisor, own, command);
    } else if (!pass_terminal(supervisor, own, command)) {
        /* It needs the terminal, but this job is in the background. */
        (void)raise(SIGSTOP);
    }

    if (boottime_ms() < supervisor->deadline_ms)
        (void)kill(-command, SIGCONT);
}

/* The command */

static _Noreturn void run_command(const struct supervisor *supervisor, char **arguments,
                                  const sigset_t *mask)
{
    /* In a pipeline the terminal may be meant for another program. Then the command gets it only
     * when it is stopped for using it. */
    const pid_t job = getpgrp();
    if (setpgid(0, 0) != 0 || !tell_watchdog(supervisor, getpid()))
        _exit(126);
    if (isatty(STDIN_FILENO) && isatty(STDOUT_FILENO))
        (void)pass_terminal(supervisor, job, getpid());

    /* For the case that the watchdog is killed together with its parent. */
    (void)prctl(PR_SET_PDEATHSIG, SIGKILL);

    for (size_t i = 0; i < ARRAY_COUNT(forwarded); i++)
        signal_catch(forwarded[i], SIG_DFL);
    sigprocmask(SIG_SETMASK, mask, NULL);
    execvp(arguments[0], arguments);

    const int error = errno;
    print_line(stderr, "varve: %s: %s", arguments[0], strerror(error));
    _exit(error == ENOENT ? 127 : 126);
}

static int start_command(struct supervisor *supervisor, char **arguments, const sigset_t *mask)
{
    supervisor->command = fork();
    if (supervisor->command == 0)
        run_command(supervisor, arguments, mask);
    if (supervisor->command < 0)
        return errno;

    /* Both do this, so that the group exists whichever of them runs first. */
    (void)setpgid(supervisor->command, supervisor->command);
    command_group = supervisor->command;
    for (size_t i = 0; i < ARRAY_COUNT(forwarded); i++)
        signal_catch(forwarded[i], forward);
    return 0;
}

int supervisor_start(struct supervisor *ret_supervisor, char **arguments, uint64_t deadline_ms)
{
    *ret_supervisor = (struct supervisor){
        .terminal = open("/dev/tty", O_RDWR | O_CLOEXEC),
        .deadline_ms = deadline_ms,
    };
    sigset_t all, mask;
    sigfillset(&all);
    sigprocmask(SIG_SETMASK, &all, &mask);
    signal(SIGCHLD, SIG_DFL); /* if it were ignored, children would be reaped at once */

    int error = start_watchdog(ret_supervisor);
    if (error == 0)
        error = start_command(ret_supervisor, arguments, &mask);

    /* SIGCHLD is waited for. The others would come from the pipe, and from taking the terminal. */
    sigaddset(&mask, SIGCHLD);
    sigaddset(&mask, SIGPIPE);
    sigaddset(&mask, SIGTTOU);
    sigprocmask(SIG_SETMASK, &mask, NULL);
    return error;
}

void supervisor_extend(struct supervisor *supervisor, uint64_t deadline_ms)
{
    supervisor->deadline_ms = deadline_ms;
    (void)tell_watchdog(supervisor, supervisor->command); /* supervisor_wait sees a failure */
}

bool supervisor_wait(struct supervisor *supervisor, uint64_t until_ms)
{
    sigset_t child;
    sigemptyset(&child);
    sigaddset(&child, SIGCHLD);

    for (;;) {
        siginfo_t exited = {0}, stopped = {0};
        if (waitid(P_ALL, 0, &exited, WEXITED | WNOHANG | WNOWAIT) != 0)
            return false;
        if (exited.si_pid == supervisor->command || exited.si_pid == supervisor->watchdog)
            return false;
        if (exited.si_pid != 0) { /* an orphan: this is the first process of a container */
            (void)waitpid(exited.si_pid, NULL, 0);
            continue;
        }

        if (waitid(P_PID, (id_t)supervisor->command, &stopped, WSTOPPED | WNOHANG) == 0 &&
            stopped.si_pid != 0)
            follow_stop(supervisor, stopped.si_status);

        const uint64_t left_ms = left_of(until_ms, boottime_ms());
        if (left_ms == 0)
            return true;

        /* This timeout stands still while the machine is suspended, so it is kept short. */
        const struct timespec timeout = timespec_of(min_u64(left_ms, 1000));
        (void)sigtimedwait(&child, NULL, &timeout);
    }
}

bool supervisor_end(struct supervisor *supervisor, int *ret_status)
{
    int of_watchdog = -1, of_command = 0;
    command_group = 0;
    (void)kill(-supervisor->command, SIGKILL);
    (void)pass_terminal(supervisor, supervisor->command, getpgrp());
    close(supervisor->pipe);
    (void)waitpid(supervisor->watchdog, &of_watchdog, 0);
    (void)waitpid(supervisor->command, &of_command, 0);

    *ret_status = WIFSIGNALED(of_command) ? 128 + WTERMSIG(of_command) : WEXITSTATUS(of_command);
    return of_watchdog == 0;
}
