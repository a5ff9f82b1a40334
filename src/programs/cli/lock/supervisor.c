/*
 * This process starts the reaper, and the reaper starts the command. Each has its own process
 * group. Both are subreapers, so whichever of the two is killed, the other still finds all of the
 * command's descendants. Only the reaper signals them while it lives: as it reaps the command, it
 * alone knows for how long the id of that group is valid.
 */
#include "programs/cli/lock/supervisor.h"

#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/macros.h"
#include "base/minmax.h"
#include "os/clock.h"
#include "programs/cli/lock/descendants.h"
#include "programs/cli/lock/reaper.h"
#include "programs/common/print_line.h"

/* As in a shell. */
#define EXIT_CANNOT_RUN 126
#define EXIT_NOT_FOUND 127
#define EXIT_SIGNAL_BASE 128 /* plus the number of the signal that has killed the command */

static const int forwarded_signals[] = {SIGHUP,  SIGINT,  SIGQUIT, SIGTERM,
                                        SIGUSR1, SIGUSR2, SIGTSTP, SIGWINCH};
static volatile sig_atomic_t request_pipe = -1; /* to the reaper; signal handlers use it too */

/* Sends a request to the reaper. A failure needs no handling: supervisor_wait notices a reaper
 * that has exited, and a reaper that misses a new deadline keeps the earlier one. */
static void send_to_reaper(struct reaper_request request)
{
    const ssize_t written = write(request_pipe, &request, sizeof request);
    (void)written;
}

/* Signals and the terminal */

void signal_catch(int number, void (*handler)(int number))
{
    struct sigaction before;
    const struct sigaction action = {.sa_handler = handler, .sa_flags = SA_RESTART};
    if (sigaction(number, NULL, &before) == 0 && before.sa_handler != SIG_IGN)
        (void)sigaction(number, &action, NULL);
}

static void forward_signal(int number)
{
    const int error = errno;
    send_to_reaper((struct reaper_request){.signal = number});
    errno = error;
}

/* Gives the terminal to the process group `to`, if `from` has it. Returns whether it did. */
static bool pass_terminal(const struct supervisor *supervisor, pid_t from, pid_t to)
{
    return supervisor->terminal >= 0 && tcgetpgrp(supervisor->terminal) == from &&
           tcsetpgrp(supervisor->terminal, to) == 0;
}

/* Does job control after the signal `number` has stopped the command. The user's shell sees only
 * this process, so that stops too, and continues the command when it is continued itself. */
static void stop_with_command(struct supervisor *supervisor, int number)
{
    const pid_t own = getpgrp(), command = supervisor->command;
    if (number == SIGSTOP) /* whoever has sent it will continue the command */
        return;

    if (number == SIGTSTP) {
        /* Ctrl-Z. If the command had the terminal, the signal has reached only its process group,
         * so stop all of ours. kill returns when this process is continued. */
        const bool had_terminal = pass_terminal(supervisor, command, own);
        signal_catch(SIGTSTP, SIG_DFL);
        (void)kill(had_terminal ? 0 : getpid(), SIGTSTP);
        signal_catch(SIGTSTP, forward_signal);
        if (had_terminal)
            (void)pass_terminal(supervisor, own, command);
    } else if (!pass_terminal(supervisor, own, command)) {
        /* SIGTTIN or SIGTTOU: the command needs the terminal, but this job is in the background. */
        (void)raise(SIGSTOP);
    }

    forward_signal(SIGCONT);
}

/* Takes the terminal back after the command has exited. Ctrl-C and Ctrl-Z must reach this process
 * from now on, because the command's process group may be empty. */
static void take_terminal_back(struct supervisor *supervisor)
{
    if (supervisor->command != 0)
        (void)pass_terminal(supervisor, supervisor->command, getpgrp());
    supervisor->command = 0;
    signal_catch(SIGTSTP, SIG_DFL);
}

/* The child processes */

/* What the command inherits from this process. */
struct launch {
    char **arguments;
    sigset_t mask;
    pid_t job; /* this process's group */
};

/* Executes the command in the newly forked child of the reaper, in a process group of its own.
 * `reports` is the pipe to the supervisor. */
[[noreturn]] static void exec_command(const struct supervisor *supervisor,
                                      const struct launch *launch, int reports)
{
    /* Report before taking the terminal, so that the supervisor can always take it back. */
    const struct reaper_report report = {.command = getpid(), .status = REAPER_STARTED};
    if (setpgid(0, 0) != 0 || write(reports, &report, sizeof report) != sizeof report)
        _exit(EXIT_CANNOT_RUN);

    /* In a pipeline the terminal may be meant for another program. Then the command gets it only
     * when it is stopped for using it. */
    if (isatty(STDIN_FILENO) && isatty(STDOUT_FILENO))
        (void)pass_terminal(supervisor, launch->job, getpid());

    /* If the reaper and the supervisor are both killed, the kernel still kills the command. */
    if (prctl(PR_SET_PDEATHSIG, SIGKILL) != 0) {
        print_line(stderr,
                   "varve: cannot arrange for the command to be killed when varve exits: %s",
                   strerror(errno));
        _exit(EXIT_CANNOT_RUN);
    }

    /* Give the command the signal handling that varve was started with. */
    for (size_t i = 0; i < ARRAY_COUNT(forwarded_signals); i++)
        signal_catch(forwarded_signals[i], SIG_DFL);
    sigprocmask(SIG_SETMASK, &launch->mask, NULL);
    execvp(launch->arguments[0], launch->arguments);

    const int error = errno;
    print_line(stderr, "varve: %s: %s", launch->arguments[0], strerror(error));
    _exit(error == ENOENT ? EXIT_NOT_FOUND : EXIT_CANNOT_RUN);
}

/* Is the main function of the reaper process: forks the command, and watches it until no
 * descendant is left. Exits with 1 if the command had to be terminated or its deadline had already
 * passed, and otherwise with 0. */
[[noreturn]] static void run_reaper(const struct supervisor *supervisor,
                                    const struct launch *launch, struct reaper *reaper)
{
    const int error = reaper_init(reaper);
    if (boottime_ms() >= reaper->deadline_ms)
        _exit(1);

    pid_t command = -1;
    if (error == 0)
        command = fork();
    if (command == 0)
        exec_command(supervisor, launch, reaper->reports);
    if (command < 0) {
        print_line(stderr, "varve: the command cannot be started: %s",
                   strerror(error != 0 ? error : errno));
        _exit(0); /* the supervisor gets no report, and so returns EXIT_CANNOT_RUN */
    }

    /* The command does this too, so that its group exists whichever process runs first. */
    (void)setpgid(command, command);
    _exit(reaper_run(reaper, command) ? 0 : 1);
}

/* Forks the reaper, with a pipe in each direction. Returns 0 or an errno. The caller has blocked
 * all signals, and they stay blocked in the reaper. */
static int start_reaper(struct supervisor *supervisor, const struct launch *launch,
                        uint64_t grace_ms)
{
    int requests[2], reports[2];
    if (pipe2(requests, O_CLOEXEC | O_NONBLOCK) != 0 || pipe2(reports, O_CLOEXEC | O_NONBLOCK) != 0)
        return errno;

    supervisor->reaper = fork();
    if (supervisor->reaper < 0)
        return errno;
    if (supervisor->reaper == 0) {
        struct reaper reaper = {
            .requests = requests[0],
            .reports = reports[1],
            .deadline_ms = supervisor->deadline_ms,
            .grace_ms = grace_ms,
        };
        close(requests[1]);
        close(reports[0]);
        run_reaper(supervisor, launch, &reaper);
    }

    close(requests[0]);
    close(reports[1]);
    request_pipe = requests[1];
    supervisor->reports = reports[0];
    return 0;
}

/* The supervisor */

int supervisor_start(struct supervisor *ret_supervisor, char **arguments, uint64_t deadline_ms,
                     uint64_t grace_ms)
{
    *ret_supervisor = (struct supervisor){
        .terminal = open("/dev/tty", O_RDWR | O_CLOEXEC),
        .deadline_ms = deadline_ms,
        .exit_status = EXIT_CANNOT_RUN,
    };
    struct launch launch = {.arguments = arguments, .job = getpgrp()};

    /* Block all signals until their handlers are installed. The reaper inherits this mask. */
    sigset_t all;
    sigfillset(&all);
    sigprocmask(SIG_SETMASK, &all, &launch.mask);
    signal(SIGCHLD, SIG_DFL); /* if it were ignored, children would be reaped at once */

    int error = descendants_adopt();
    if (error == 0)
        error = start_reaper(ret_supervisor, &launch, grace_ms);
    for (size_t i = 0; error == 0 && i < ARRAY_COUNT(forwarded_signals); i++)
        signal_catch(forwarded_signals[i], forward_signal);

    /* Restore the mask, but keep two signals blocked: SIGPIPE would come from writing to a dead
     * reaper, and SIGTTOU from taking the terminal back. */
    sigaddset(&launch.mask, SIGPIPE);
    sigaddset(&launch.mask, SIGTTOU);
    sigprocmask(SIG_SETMASK, &launch.mask, NULL);
    return error;
}

void supervisor_extend(struct supervisor *supervisor, uint64_t deadline_ms)
{
    supervisor->deadline_ms = deadline_ms;
    send_to_reaper((struct reaper_request){.deadline_ms = deadline_ms});
}

/* Handles the reaper's reports that the command has started, exited or stopped. Does not wait for
 * more. Returns false if the reaper has exited. */
static bool read_reports(struct supervisor *supervisor)
{
    struct reaper_report report;
    ssize_t size;
    while ((size = read(supervisor->reports, &report, sizeof report)) == sizeof report) {
        const int status = report.status;
        if (status == REAPER_STARTED) {
            supervisor->command = report.command;
        } else if (!WIFSTOPPED(status)) {
            supervisor->exit_status =
                WIFSIGNALED(status) ? EXIT_SIGNAL_BASE + WTERMSIG(status) : WEXITSTATUS(status);
            take_terminal_back(supervisor);
        } else if (request_pipe >= 0) { /* after supervisor_end, a stop is out of date */
            stop_with_command(supervisor, WSTOPSIG(status));
        }
    }
    return size < 0 && errno == EAGAIN;
}

bool supervisor_wait(struct supervisor *supervisor, uint64_t until_ms)
{
    while (read_reports(supervisor) && boottime_ms() < supervisor->deadline_ms) {
        const uint64_t left_ms = left_of(until_ms, boottime_ms());
        if (left_ms == 0)
            return true;

        /* This timeout stands still while the machine is suspended, so it is kept short. */
        struct pollfd event = {.fd = supervisor->reports, .events = POLLIN};
        (void)poll(&event, 1, (int)min_u64(left_ms, 1000));
    }
    return false;
}

bool supervisor_end(struct supervisor *supervisor, int *ret_status)
{
    /* Closing the pipe tells the reaper to terminate all descendants. Signal handlers must stop
     * using it first. */
    const int requests = request_pipe;
    request_pipe = -1;
    close(requests);

    /* If somebody has killed or stopped the reaper, this process kills the descendants itself. */
    int status = -1;
    (void)waitpid(supervisor->reaper, &status, WUNTRACED);
    if (!WIFEXITED(status))
        descendants_kill(0);

    (void)read_reports(supervisor); /* for the exit status of the command */
    take_terminal_back(supervisor);
    *ret_status = supervisor->exit_status;
    return status == 0; /* the reaper exits with 1 if it had to terminate them */
}
