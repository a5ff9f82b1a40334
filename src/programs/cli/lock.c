/* varve lock: runs a command while it holds a lock. */
#include "client/lock.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/utsname.h>
#include <unistd.h>

#include "base/minmax.h"
#include "os/sync.h"
#include "programs/cli/command.h"
#include "programs/cli/supervisor.h"

#define TTL_DEFAULT_MS 15000u
#define TTL_MIN_MS 1000u
#define GRACE_MAX_MS 10000u
#define RETRY_PAUSE_MS 100u

/* Until the command runs, a signal ends the wait, so that the ticket leaves the queue. */
static atomic_bool is_interrupted;
static volatile sig_atomic_t interruption;

static void interrupt(int number)
{
    interruption = number;
    atomic_store(&is_interrupted, true);
    (void)signal(number, SIG_DFL); /* a second one does not wait for the server */
}

static int export_variables(const struct lock *lock)
{
    char revision[32];
    snprintf(revision, sizeof revision, "%" PRIu64, lock->revision);
    if (setenv("VARVE_LOCK_REVISION", revision, 1) != 0)
        return -1;
    return setenv("VARVE_LOCK_ID", lock->id, 1);
}

/* Renews the lock until the command and its descendants are gone, or the lock is lost.
 * Returns the status of the last renewal. */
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

/* Returns the command's exit status, unless the lock was lost while it ran. */
static enum cli_exit supervise(struct cli *cli, struct lock *lock, char **command,
                               bool *ret_is_lost)
{
    struct supervisor supervisor;
    if (export_variables(lock) != 0)
        return cli_fail(CLI_OTHER, "out of memory");

    /* SIGTERM comes late enough for a second renewal after one that has timed out. */
    const uint64_t grace_ms = min_u64(lock->ttl_ms / 6, GRACE_MAX_MS);
    const int error = supervisor_start(&supervisor, command, lock_deadline_ms(lock), grace_ms);
    if (error == ESRCH)
        return cli_fail(CLI_OTHER, "/proc must be mounted, to find the command's processes");
    if (error != 0)
        return cli_fail(CLI_OTHER, "the command cannot be started: %s", strerror(error));

    int exit_status = 0;
    const enum varve_status renewal = keep_renewing(lock, &supervisor);
    *ret_is_lost = !supervisor_end(&supervisor, &exit_status) || renewal == VARVE_CONFLICT;
    if (*ret_is_lost && renewal != VARVE_OK && renewal != VARVE_CONFLICT)
        (void)cli_fail_store(cli, renewal, &lock->key);
    return (enum cli_exit)exit_status;
}

static enum cli_exit run_as_holder(struct cli *cli, struct lock *lock, char **command)
{
    bool is_lost = false;
    enum cli_exit result = CLI_INTERRUPTED;
    if (interruption == 0)
        result = supervise(cli, lock, command, &is_lost);
    else
        lock->at_least_ms = 0; /* the command has not run, so another machine may run it */

    const enum varve_status status = lock_release(lock);
    if (is_lost || status == VARVE_CONFLICT)
        return cli_fail_key(CLI_UNKNOWN, lock->key, "the lock was lost while the command ran");
    if (status != VARVE_OK)
        (void)cli_fail(CLI_OK, "the lock may stay until it expires: %s",
                       store_failure(cli->store)->text);
    return result;
}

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
    enum cli_exit result = cli_read_key(cli, operands[0], &lock.key);
    if (result != CLI_OK)
        return result;

    struct utsname system = {0};
    (void)uname(&system); /* it fails only for a bad pointer */
    snprintf(lock.owner, sizeof lock.owner, "%s:%d", system.nodename, (int)getpid());

    signal_catch(SIGHUP, interrupt);
    signal_catch(SIGINT, interrupt);
    signal_catch(SIGTERM, interrupt);
    const enum varve_status status =
        lock_acquire(&lock, GIVEN(cli, wait) ? NUMBER_OF(cli, wait) : LOCK_WAIT_FOREVER);

    if (status == VARVE_OK)
        result = run_as_holder(cli, &lock, operands + 1);
    else if (status == VARVE_CONFLICT)
        result = cli_fail_key(CLI_CONDITION, lock.key,
                              "somebody else has the lock, or is ahead in its queue");
    else if (interruption == 0)
        result = cli_fail_store(cli, status, &lock.key);

    if (interruption != 0) {
        (void)signal(interruption, SIG_DFL);
        (void)raise(interruption);
    }
    return result;
}

static void print_details(void)
{
    printf("The lock is renewed until COMMAND and all its descendants have exited, and\n"
           "expires --ttl (15s) after a crash. If it cannot be renewed, they get SIGTERM,\n"
           "and SIGKILL before it expires. COMMAND finds its fencing token in\n"
           "VARVE_LOCK_REVISION, and the lock's value in VARVE_LOCK_ID.\n"
           "The exit status is that of COMMAND, or 5 if --wait has passed, or 6 if the\n"
           "lock was lost.\n");
}

const struct command command_lock = {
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
