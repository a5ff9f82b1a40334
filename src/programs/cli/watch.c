/* varve watch: prints the changes of a server, or runs a command for each commit. */
#include <errno.h>
#include <spawn.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

#include "client/expiration_tracker.h"
#include "client/items/item_json.h"
#include "programs/cli/command.h"
#include "programs/cli/output.h"
#include "json/item_attributes.h"

#define POSITION_BYTES 64u

/* A function in this file that fails prints the reason, sets `result`, and cancels the feed.
 * Only `result` tells whether a failure has been printed. */
struct watch {
    struct cli *cli;
    /* The lines for the next run of --exec, or NULL. A file instead of a pipe, so that nothing
     * blocks if the command does not read them. */
    FILE *input;
    char done[POSITION_BYTES]; /* the last position that was handled; empty: none yet */
    /* Why the feed is interrupted, as the user was last told. Its text is empty while it works. */
    struct varve_client_failure outage;
    struct expirations expirations;
    struct store *probe_store; /* the second connection of --expirations, or NULL */
    enum cli_exit result;      /* CLI_OK, or the exit status of a failure that has been printed */
};

static enum varve_status fail_errno(struct watch *watch, const char *what, int error)
{
    watch->result = cli_fail(CLI_OTHER, "%s: %s", what, strerror(error));
    return VARVE_CANCELLED;
}

static void close_input(FILE **input)
{
    if (*input != NULL)
        (void)fclose(*input); /* its content is not needed any more */
    *input = NULL;
}

/* Runs the command of --exec with `*input` as its standard input and `position` as its $1, waits
 * for it, and closes that file. If it fails, prints that and cancels the watch. */
static enum varve_status run_command(struct watch *watch, FILE **input, const char *position)
{
    const char *arguments[] = {"sh",    "-c",     "--", TEXT_OF(watch->cli, exec),
                               "varve", position, NULL};
    posix_spawn_file_actions_t actions;
    pid_t pid = 0;
    int wait_status = 0;
    if (fflush(*input) != 0 || lseek(fileno(*input), 0, SEEK_SET) != 0)
        return fail_errno(watch, "temporary file", errno);

    int error = posix_spawn_file_actions_init(&actions);
    if (error != 0)
        return fail_errno(watch, "--exec", error);
    error = posix_spawn_file_actions_adddup2(&actions, fileno(*input), STDIN_FILENO);
    if (error == 0)
        error =
            posix_spawn(&pid, "/bin/sh", &actions, NULL, (char **)(uintptr_t)arguments, environ);
    posix_spawn_file_actions_destroy(&actions);

    while (error == 0 && waitpid(pid, &wait_status, 0) < 0) {
        if (errno != EINTR)
            error = errno;
    }
    close_input(input);
    if (error != 0)
        return fail_errno(watch, "--exec", error);
    if (wait_status == 0)
        return VARVE_OK;

    /* Tell the user how to get this commit again. Without a position, it was the initial keys. */
    watch->result = cli_fail(CLI_OTHER, "the --exec command failed; to try again, use %s%s",
                             watch->done[0] != '\0' ? "--since " : "--initial", watch->done);
    return VARVE_CANCELLED;
}

/* Appends the change to the temporary file `*input`, which it creates if needed. After the last
 * change of a commit, runs the command of --exec on that file. */
static enum varve_status feed_command(struct watch *watch, FILE **input,
                                      const struct varve_client_change *change)
{
    /* The feed begins, or begins again: lines that were collected before will come again. */
    if (change->kind == VARVE_CLIENT_CHANGE_START) {
        close_input(input);
        return VARVE_OK;
    }

    if (*input == NULL)
        *input = tmpfile();
    if (*input == NULL || fwrite(change->json.data, change->json.size, 1, *input) != 1 ||
        fputc('\n', *input) == EOF)
        return fail_errno(watch, "temporary file", errno);
    if (change->more) /* the commit has further changes */
        return VARVE_OK;
    return run_command(watch, input, change->position);
}

/* Hands the change to the user: to the command of --exec, through `input`, or else to standard
 * output. */
static enum varve_status deliver_change(struct watch *watch, FILE **input,
                                        const struct varve_client_change *change)
{
    if (GIVEN(watch->cli, exec))
        return feed_command(watch, input, change);
    RETURN_UNLESS_OK(output_json_line(change->json));
    if (change->more)
        return VARVE_OK;

    /* Flush after each commit, so that the reader of a pipe gets it at once. */
    watch->result = output_end(CLI_OK);
    return watch->result == CLI_OK ? VARVE_OK : VARVE_CANCELLED;
}

/* Reports a key that has expired, like a change of the feed. Its line has no "revision", because
 * readers would take that for a position to resume from. */
static enum varve_status report_expiry(void *context, struct varve_slice key,
                                       uint64_t expires_at_ms)
{
    struct watch *watch = context;
    struct buf line = {0};
    struct item_writer writer;
    writer_init(&writer, &line);
    writer_object_begin(&writer);
    writer_member_text(&writer, "op", "expire");
    item_write_key(&writer, "key", key);
    writer_expiry(&writer, expires_at_ms);
    writer_object_end(&writer);

    /* Use a separate file for --exec: watch->input may hold the first lines of a commit. */
    FILE *input = NULL;
    const struct varve_client_change change = {
        .kind = VARVE_CLIENT_CHANGE_DELETE, .position = watch->done, .json = buf_slice(&line)};
    enum varve_status status = writer_status(&writer);
    if (status != VARVE_OK)
        status = fail_errno(watch, "--expirations", ENOMEM);
    else
        status = deliver_change(watch, &input, &change);
    if (status != VARVE_OK && GIVEN(watch->cli, exec))
        cli_note_key(key, "this key has expired, and a new watch may not report that again");
    close_input(&input);
    buf_deinit(&line);
    return status;
}

/* Takes the status of a call to the tracker of expirations. If one of its requests has failed,
 * prints that and cancels the watch. Failures of its callback are reported elsewhere, and pass
 * through. */
static enum varve_status report_tracker_failure(struct watch *watch, enum varve_status status)
{
    if (status == VARVE_OK || watch->result != CLI_OK || output_has_failed())
        return status;
    struct cli probe_cli = *watch->cli;
    probe_cli.store = watch->probe_store;
    watch->result = cli_fail_store(&probe_cli, status, NULL);
    return VARVE_CANCELLED;
}

/* Handles the next event of the change feed: delivers it, and reports the keys that have expired
 * meanwhile. Any status but VARVE_OK ends the watch. */
static enum varve_status handle_change(void *context, const struct varve_client_change *change)
{
    struct watch *watch = context;
    if (cli_interrupted) {
        watch->result = CLI_INTERRUPTED;
        return VARVE_CANCELLED;
    }

    /* The client reconnects by itself. Say so once for each reason, since a server that was only
     * down at first may come back with a certificate that is not trusted. */
    if (change->kind == VARVE_CLIENT_CHANGE_RETRY) {
        const struct varve_client_failure *failure = store_failure(watch->cli->store);
        if (strcmp(failure->text, watch->outage.text) != 0)
            cli_note("%s; trying again", failure->text);
        watch->outage = *failure;
        return VARVE_OK;
    }
    watch->outage.text[0] = '\0';

    /* If the change replaces a key that had expired, the expiry is reported first. */
    const bool tracks_expiry = GIVEN(watch->cli, expirations);
    if (tracks_expiry)
        RETURN_UNLESS_OK(
            report_tracker_failure(watch, expirations_take(&watch->expirations, change)));
    if (change->kind != VARVE_CLIENT_CHANGE_PROGRESS) /* that is only a heartbeat */
        RETURN_UNLESS_OK(deliver_change(watch, &watch->input, change));
    snprintf(watch->done, sizeof watch->done, "%s", change->position);

    /* Between commits, ask the server for other keys that have expired. */
    if (!tracks_expiry || change->more)
        return VARVE_OK;
    return report_tracker_failure(watch,
                                  expirations_check(&watch->expirations, change->item.revision));
}

/* Runs `varve watch`: follows the changes of a range. It returns only after a failure or an
 * interruption. */
static enum cli_exit run_watch(struct cli *cli, int count, char **operands)
{
    struct varve_client_range range = {0};
    struct watch watch = {.cli = cli};
    if (GIVEN(cli, since) && GIVEN(cli, initial))
        return cli_fail(CLI_USAGE, "use --since or --initial, but not both");
    if (!cli_read_range(cli, count, operands, &range))
        return CLI_USAGE;
    const struct varve_client_follow follow = {
        .prefix = range.prefix,
        .start = range.start,
        .end = range.end,
        .group = range.group,
        .since = TEXT_OF(cli, since),
        .initial = GIVEN(cli, initial),
        /* Ctrl-C in the shell and expired keys are noticed only when a line arrives. */
        .heartbeat_s = cli->in_shell || GIVEN(cli, expirations) ? 1 : 0,
    };

    /* The tracker of expirations needs a second connection, because the feed occupies the first. */
    if (GIVEN(cli, expirations)) {
        if (store_share(cli->store, &watch.probe_store) != VARVE_OK)
            return cli_fail(CLI_OTHER, "out of memory");
        watch.expirations = (struct expirations){.client = watch.probe_store->client,
                                                 .follow = &follow,
                                                 .each = report_expiry,
                                                 .context = &watch};
    }

    enum varve_status status = STORE_CALL(cli->store, follow, &follow, handle_change, &watch);
    close_input(&watch.input);
    expirations_deinit(&watch.expirations);
    if (watch.probe_store != NULL)
        (void)store_close(watch.probe_store); /* it has written nothing */

    if (status != VARVE_OK && strcmp(store_failure(cli->store)->code, "needs_group") == 0)
        return cli_fail(CLI_REFUSED, "each group has its own change feed; choose one with --group, "
                                     "or specify a prefix with a complete tag, such as {user1}/");
    enum cli_exit result = watch.result;
    if (result == CLI_OK) /* the feed itself has failed, so nothing has been printed yet */
        result = cli_fail_store(cli, status, NULL);
    if (status == VARVE_HISTORY_GONE || status == VARVE_HISTORY_CHANGED)
        cli_note("changes were missed; --initial starts over with the current keys");
    return result;
}

const struct cli_command command_watch = {
    .name = "watch",
    .operands = "[PREFIX]",
    .summary = "print changes as they happen, or run a command for each commit",
    .options = WITH(prefix) | WITH(start) | WITH(end) | WITH(since) | WITH(initial) | WITH(exec) |
               WITH(expirations) | WITH(group),
    .operands_max = 1,
    .needs = NEEDS_STORE,
    .run = run_watch,
};
