/* varve lock: runs a command while it holds a lock. */
#include "client/lock.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/utsname.h>
#include <unistd.h>

#include "base/minmax.h"
#include "os/clock.h"
#include "programs/cli/command.h"
#include "programs/cli/lock/supervisor.h"

#define TTL_DEFAULT_MS 15000u
#define TTL_MIN_MS 1000u
#define GRACE_MAX_MS 10000u
#define RETRY_PAUSE_MS 100u

/* Before the command runs, a signal only ends the wait, so that this process can leave the queue of
 * the lock before it exits. */
static atomic_bool is_interrupted;
static volatile sig_atomic_t caught_signal;

static void on_signal(int number)
{
    caught_signal = number;
    atomic_store(&is_interrupted, true);
    (void)signal(number, SIG_DFL); /* a second signal ends the process at once */
}

/* Sets the environment variables that tell the command about its lock. Returns 0, or -1 if memory
 * runs out. */
static int export_variables(const struct lock *lock)
{
    char revision[32];
    snprintf(revision, sizeof revision, "%" PRIu64, lock->revision);
    if (setenv("VARVE_LOCK_REVISION", revision, 1) != 0)
        return -1;
    return setenv("VARVE_LOCK_ID", lock->id, 1);
}

/* Renews the lock until the command and its descendants are gone, or the lock is lost. Returns the
 * status of the last renewal. VARVE_CONFLICT: this process no longer holds the lock. Other failures
 * are retried until the lock expires. */
static enum varve_status keep_renewing(struct lock *lock, struct supervisor *supervisor)
{
    enum varve_status status = VARVE_OK;
    uint64_t due_ms = lock_renewal_due_ms(lock);
    while (status != VARVE_CONFLICT && supervisor_wait(supervisor, due_ms)) {
        status = lock_renew(lock);
        if (status == VARVE_OK)
            supervisor_extend(supervisor, lock_deadline_ms(lock));
        due_ms = max_u64(lock_renewal_due_ms(lock), boottime_ms() + RETRY_PAUSE_MS);
    }
    return status;
}

/* Runs the command, and renews the lock until it has exited. Returns the command's exit status.
 * Sets `ret_is_lost` if the lock was lost meanwhile; the exit status then means nothing. */
static enum cli_exit run_while_renewing(struct cli *cli, struct lock *lock, char **command,
                                        bool *ret_is_lost)
{
    struct supervisor supervisor;
    if (export_variables(lock) != 0)
        return cli_fail(CLI_OTHER, "out of memory");

    /* The command gets SIGTERM this long before the lock expires. That leaves time to retry a
     * renewal that has timed out. */
    const uint64_t grace_ms = min_u64(lock->ttl_ms / 6, GRACE_MAX_MS);
    const int error = supervisor_start(&supervisor, command, lock_deadline_ms(lock), grace_ms);
    if (error == ESRCH)
        return cli_fail(CLI_OTHER, "/proc must be mounted, to find the command's processes");
    if (error != 0)
        return cli_fail(CLI_OTHER, "the command cannot be started: %s", strerror(error));

    int exit_status = 0;
    const enum varve_status renewal = keep_renewing(lock, &supervisor);
    const bool has_exited_by_itself = supervisor_end(&supervisor, &exit_status);
    *ret_is_lost = !has_exited_by_itself || renewal == VARVE_CONFLICT;

    /* If the lock has expired because renewals failed, say why they did. */
    if (*ret_is_lost && renewal != VARVE_OK && renewal != VARVE_CONFLICT)
        (void)cli_fail_store(cli, renewal, &lock->key);
    return (enum cli_exit)exit_status;
}

/* Runs the command under the lock that was just acquired, unless a signal has arrived. Then
 * releases the lock. Returns the exit status of `varve lock`. */
static enum cli_exit run_and_release(struct cli *cli, struct lock *lock, char **command)
{
    bool is_lost = false;
    enum cli_exit result = CLI_INTERRUPTED;
    if (caught_signal == 0)
        result = run_while_renewing(cli, lock, command, &is_lost);
    else
        lock->at_least_ms = 0; /* the command has not run, so let another machine run it at once */

    /* VARVE_CONFLICT: the lock was no longer ours to release. */
    const enum varve_status status = lock_release(lock);
    if (is_lost || status == VARVE_CONFLICT)
        return cli_fail_key(CLI_UNKNOWN, lock->key, "the lock was lost while the command ran");
    if (status != VARVE_OK)
        cli_note("the lock could not be released, and may stay until it expires: %s",
                 store_failure(cli->store)->text);
    return result;
}

/* Runs `varve lock`: waits for the lock that the first operand names, and runs the other operands
 * as a command while it holds that lock. */
static enum cli_exit run_lock(struct cli *cli, int count, char **operands)
{
    struct lock lock = {
        .client = cli->store->client,
        .ttl_ms = GIVEN(cli, ttl) ? NUMBER_OF(cli, ttl) : TTL_DEFAULT_MS,
        .at_least_ms = GIVEN(cli, at_least) ? NUMBER_OF(cli, at_least) : 0,
        .stop_requested = &is_interrupted,
    };
    if (lock.client == NULL)
        return cli_fail(CLI_USAGE, "a lock needs a server, not a directory");
    if (lock.ttl_ms < TTL_MIN_MS)
        return cli_fail(CLI_USAGE, "--ttl: a lock needs at least 1s");
    if (!cli_read_key(cli, operands[0], &lock.key))
        return CLI_USAGE;

    /* Others see the host name and the process id as the owner of the lock. */
    struct utsname system = {0};
    (void)uname(&system); /* it fails only for a bad pointer */
    snprintf(lock.owner, sizeof lock.owner, "%s:%d", system.nodename, (int)getpid());

    signal_catch(SIGHUP, on_signal);
    signal_catch(SIGINT, on_signal);
    signal_catch(SIGTERM, on_signal);
    const enum varve_status status =
        lock_acquire(&lock, GIVEN(cli, wait) ? NUMBER_OF(cli, wait) : LOCK_WAIT_FOREVER);

    enum cli_exit result = CLI_OK;
    if (status == VARVE_OK)
        result = run_and_release(cli, &lock, operands + 1);
    else if (status == VARVE_CONFLICT) /* the time of --wait has passed */
        result = cli_fail_key(CLI_CONDITION, lock.key,
                              "somebody else has the lock, or is ahead in its queue");
    else if (caught_signal == 0)
        result = cli_fail_store(cli, status, &lock.key);

    /* Now that the lock and its queue are left, let the signal end this process. */
    if (caught_signal != 0) {
        (void)signal(caught_signal, SIG_DFL);
        (void)raise(caught_signal);
    }
    return result;
}

static void print_details(void)
{
    printf("The lock is renewed until COMMAND and all its descendants have exited. If varve\n"
           "crashes, the lock expires after --ttl (default 15s). If it cannot be renewed,\n"
           "those processes get SIGTERM, and then SIGKILL before the lock expires.\n"
           "COMMAND finds its fencing token in VARVE_LOCK_REVISION, and the lock's value in\n"
           "VARVE_LOCK_ID. The exit status is that of COMMAND; or 5 if the lock was still\n"
           "taken after --wait; or 6 if it was lost while COMMAND ran.\n");
}

const struct cli_command command_lock = {
    .name = "lock",
    .operands = "KEY -- COMMAND...",
    .summary = "run a command while holding a lock",
    .options = WITH(ttl) | WITH(wait) | WITH(at_least),
    .operands_min = 2,
    .operands_max = OPERANDS_MANY,
    .takes_command = true,
    .needs = NEEDS_STORE,
    .run = run_lock,
    .print_details = print_details,
};
