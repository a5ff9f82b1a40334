/* Until the deadline, nothing here may block except poll, or SIGKILL could come too late. */
#include "programs/cli/lock/reaper.h"

#include <errno.h>
#include <poll.h>
#include <signal.h>
#include <sys/prctl.h>
#include <sys/signalfd.h>
#include <sys/timerfd.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/macros.h"
#include "base/minmax.h"
#include "os/clock.h"
#include "programs/cli/lock/descendants.h"

int reaper_init(struct reaper *reaper)
{
    /* With a process group and a name of its own, the reaper survives signals to the whole job,
     * and `killall varve`. */
    if (setpgid(0, 0) != 0 || prctl(PR_SET_NAME, "lock-reaper") != 0)
        return errno;

    /* A signalfd lets poll wait for children. */
    sigset_t child;
    sigemptyset(&child);
    sigaddset(&child, SIGCHLD);
    reaper->child_events = signalfd(-1, &child, SFD_CLOEXEC | SFD_NONBLOCK);
    if (reaper->child_events < 0)
        return errno;

    /* Unlike the timeout of poll, this timer continues while the machine is suspended. */
    reaper->timer = timerfd_create(CLOCK_BOOTTIME, TFD_CLOEXEC);
    if (reaper->timer < 0)
        return errno;
    return descendants_adopt();
}

/* Sends the signal to all descendants. Failures are ignored, because printing them could block.
 * descendants_kill reports those that matter. */
static void signal_all(const struct reaper *reaper, int number)
{
    (void)descendants_signal(reaper->command, number);

    /* A stopped process could not handle SIGTERM. */
    if (number == SIGTERM)
        (void)descendants_signal(reaper->command, SIGCONT);
}

/* Sends SIGTERM, once, and moves the deadline for SIGKILL to the end of the grace period at the
 * latest. */
static void begin_termination(struct reaper *reaper)
{
    if (reaper->is_terminating)
        return;
    reaper->is_terminating = true;
    reaper->deadline_ms = min_u64(reaper->deadline_ms, boottime_ms() + reaper->grace_ms);
    signal_all(reaper, SIGTERM);
}

/* Reaps the children that have exited, and tells the supervisor if the command has exited or
 * stopped. Returns whether any descendant is left. */
static bool reap_and_report(struct reaper *reaper)
{
    for (;;) {
        int status;
        const pid_t child = waitpid(-1, &status, WNOHANG | WUNTRACED);
        if (child <= 0)
            return child == 0;        /* 0: the others still run; -1: there is none */
        if (child != reaper->command) /* an orphan that this process has adopted */
            continue;

        if (!WIFSTOPPED(status))
            reaper->command = 0;
        const struct reaper_report report = {.command = child, .status = status};
        if (write(reaper->reports, &report, sizeof report) != sizeof report)
            begin_termination(reaper); /* the supervisor has died, or reads no more */
    }
}

/* Performs the supervisor's next request, if one has arrived. */
static void serve_request(struct reaper *reaper)
{
    struct reaper_request request;
    const ssize_t size = read(reaper->requests, &request, sizeof request);
    if (size < 0 && errno == EAGAIN)
        return;

    if (size != sizeof request) /* the supervisor has closed the pipe, or died */
        begin_termination(reaper);
    else if (request.signal != 0)
        signal_all(reaper, (int)request.signal);
    else
        reaper->deadline_ms = request.deadline_ms;
}

/* The time of the next signal: first SIGTERM, then SIGKILL. */
static uint64_t signal_due_ms(const struct reaper *reaper)
{
    return reaper->deadline_ms - (reaper->is_terminating ? 0 : reaper->grace_ms);
}

/* Waits until a child changes its state, a request arrives, or the next signal is due. Returns
 * false if a system call fails. */
static bool wait_for_event(const struct reaper *reaper)
{
    const uint64_t due_ms = signal_due_ms(reaper);
    const struct itimerspec due = {
        .it_value = {.tv_sec = (time_t)(due_ms / 1000), .tv_nsec = (long)(due_ms % 1000) * 1000000},
    };
    /* After SIGTERM requests no longer count. poll skips a descriptor of -1. */
    struct pollfd events[] = {
        {.fd = reaper->child_events, .events = POLLIN},
        {.fd = reaper->timer, .events = POLLIN},
        {.fd = reaper->is_terminating ? -1 : reaper->requests, .events = POLLIN},
    };
    if (timerfd_settime(reaper->timer, TFD_TIMER_ABSTIME, &due, NULL) != 0 ||
        poll(events, ARRAY_COUNT(events), -1) < 0)
        return false;

    /* Consume a pending SIGCHLD, or the next poll would return at once. */
    struct signalfd_siginfo unused;
    return events[0].revents == 0 || read(reaper->child_events, &unused, sizeof unused) > 0;
}

bool reaper_run(struct reaper *reaper, pid_t command)
{
    reaper->command = command;
    while (wait_for_event(reaper) && boottime_ms() < reaper->deadline_ms) {
        if (!reap_and_report(reaper)) /* no descendant is left */
            return !reaper->is_terminating;
        if (!reaper->is_terminating)
            serve_request(reaper);
        if (boottime_ms() >= signal_due_ms(reaper))
            begin_termination(reaper);
    }

    /* The deadline has come, or waiting has failed. */
    descendants_kill(reaper->command);
    return false;
}
