/* varve watch: prints the changes of a server, or runs a command for each commit. */
#include <errno.h>
#include <spawn.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

#include "client/expirations.h"
#include "client/item.h"
#include "programs/cli/command.h"
#include "programs/cli/output.h"
#include "json/attributes.h"

#define POSITION_BYTES 64u

struct watch {
    struct cli *cli;
    /* The lines for the next run of --exec, or NULL. In a file, so the command need not read them.
     */
    FILE *input;
    char done[POSITION_BYTES]; /* all up to this position has been handled; empty: nothing */
    bool is_retrying;
    struct expirations expirations;
    struct store *probe_store; /* the second connection of --expirations, or NULL */
    enum cli_exit result;      /* of a failure that has been reported */
};

static enum varve_status fail_errno(struct watch *watch, const char *what, int error)
{
    watch->result = cli_fail(CLI_OTHER, "%s: %s", what, strerror(error));
    return VARVE_END;
}

static void drop_input(FILE **input)
{
    if (*input != NULL)
        (void)fclose(*input); /* its content is not needed any more */
    *input = NULL;
}

/* Runs the command of --exec with `*input` as its standard input, and closes that file. */
static enum varve_status run_command(struct watch *watch, FILE **input, const char *position)
{
    const char *arguments[] = {"sh",    "-c",     "--", TEXT_OF(watch->cli, exec),
                               "varve", position, NULL};
    posix_spawn_file_actions_t actions;
    pid_t pid = 0;
    int ending = 0;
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

    while (error == 0 && waitpid(pid, &ending, 0) < 0)
        error = errno == EINTR ? 0 : errno;
    drop_input(input);
    if (error != 0)
        return fail_errno(watch, "--exec", error);
    if (ending == 0)
        return VARVE_OK;
    watch->result = cli_fail(CLI_OTHER, "the command of --exec has failed; to try again, use %s%s",
                             watch->done[0] != '\0' ? "--since " : "--initial", watch->done);
    return VARVE_END;
}

/* Adds the line to `*input`, which it creates if needed. Runs the command after the last line. */
static enum varve_status collect(struct watch *watch, FILE **input,
                                 const struct varve_client_change *change)
{
    if (change->kind == VARVE_CLIENT_CHANGE_START) {
        drop_input(input);
        return VARVE_OK;
    }

    if (*input == NULL)
        *input = tmpfile();
    if (*input == NULL || fwrite(change->json.data, change->json.size, 1, *input) != 1 ||
        fputc('\n', *input) == EOF)
        return fail_errno(watch, "temporary file", errno);
    return change->more ? VARVE_OK : run_command(watch, input, change->position);
}

static enum varve_status print(struct watch *watch, const struct varve_client_change *change)
{
    enum varve_status status = output_json(change->json);
    if (status == VARVE_OK)
        status = output_text("\n");
    if (status != VARVE_OK || change->more)
        return status;

    /* A reader of a pipe gets each commit at once. */
    watch->result = output_end(CLI_OK);
    return watch->result == CLI_OK ? VARVE_OK : VARVE_END;
}

/* Prints the line of an expired key, or runs the command for it. The line has no "revision",
 * because that would make it a position. */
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

    /* It has a file of its own, because that of the watch may hold the first lines of a commit. */
    FILE *input = NULL;
    const struct varve_client_change change = {
        .kind = VARVE_CLIENT_CHANGE_DELETE, .position = watch->done, .json = buf_slice(&line)};
    enum varve_status status = writer_status(&writer);
    if (status != VARVE_OK)
        status = fail_errno(watch, "--expirations", ENOMEM);
    else
        status = GIVEN(watch->cli, exec) ? collect(watch, &input, &change) : print(watch, &change);
    if (status != VARVE_OK && GIVEN(watch->cli, exec))
        (void)cli_fail_key(CLI_OTHER, key, "has expired, which a new watch may not report again");
    drop_input(&input);
    buf_deinit(&line);
    return status;
}

/* Takes the status of a function of expirations.h, and reports a failure of its requests. */
static enum varve_status check_tracker(struct watch *watch, enum varve_status status)
{
    if (status == VARVE_OK || watch->result != CLI_OK || output_has_failed())
        return status;
    struct cli probe_cli = *watch->cli;
    probe_cli.store = watch->probe_store;
    watch->result = cli_fail_store(&probe_cli, status, NULL);
    return VARVE_END;
}

static enum varve_status take_change(void *context, const struct varve_client_change *change)
{
    struct watch *watch = context;
    struct store *store = watch->cli->store;
    const bool is_retrying = change->kind == VARVE_CLIENT_CHANGE_RETRY;
    enum varve_status status = VARVE_OK;
    if (cli_interrupted) {
        watch->result = CLI_INTERRUPTED;
        return VARVE_END;
    }

    if (is_retrying && !watch->is_retrying)
        (void)cli_fail(CLI_OK, "%s; trying again", store_failure(store)->text);
    watch->is_retrying = is_retrying;
    if (is_retrying)
        return VARVE_OK;

    /* A key that expired before this change is reported before it. */
    if (GIVEN(watch->cli, expirations))
        status = check_tracker(watch, expirations_take(&watch->expirations, change));
    if (status == VARVE_OK && change->kind != VARVE_CLIENT_CHANGE_PROGRESS)
        status =
            GIVEN(watch->cli, exec) ? collect(watch, &watch->input, change) : print(watch, change);
    snprintf(watch->done, sizeof watch->done, "%s", change->position);

    if (status == VARVE_OK && GIVEN(watch->cli, expirations) && !change->more)
        status =
            check_tracker(watch, expirations_check(&watch->expirations, change->item.revision));
    return status;
}

static enum cli_exit run_watch(struct cli *cli, int count, char **operands)
{
    struct varve_client_range range = {0};
    struct watch watch = {.cli = cli};
    if (GIVEN(cli, since) && GIVEN(cli, initial))
        return cli_fail(CLI_USAGE, "use --since or --initial, but not both");
    enum cli_exit result = cli_read_range(cli, count, operands, &range);
    if (result != CLI_OK)
        return result;
    const struct varve_client_follow follow = {
        .prefix = range.prefix,
        .start = range.start,
        .end = range.end,
        .group = range.group,
        .since = TEXT_OF(cli, since),
        .initial = GIVEN(cli, initial),
        /* The shell's Ctrl-C and expired keys are both noticed at the next line. */
        .heartbeat_s = cli->in_shell || GIVEN(cli, expirations) ? 1 : 0,
    };
    if (GIVEN(cli, expirations)) {
        if (store_share(cli->store, &watch.probe_store) != VARVE_OK)
            return cli_fail(CLI_OTHER, "out of memory");
        watch.expirations = (struct expirations){.client = watch.probe_store->client,
                                                 .follow = &follow,
                                                 .each = report_expiry,
                                                 .context = &watch};
    }

    enum varve_status status = STORE_CALL(cli->store, follow, &follow, take_change, &watch);
    drop_input(&watch.input);
    expirations_deinit(&watch.expirations);
    if (watch.probe_store != NULL)
        (void)store_close(watch.probe_store); /* it has written nothing */
    if (status != VARVE_OK && strcmp(store_failure(cli->store)->code, "needs_group") == 0)
        return cli_fail(CLI_REFUSED, "each group has changes of its own; choose one with --group, "
                                     "or give a prefix with a whole tag, such as {user1}/");
    result = watch.result != CLI_OK ? watch.result : cli_fail_store(cli, status, NULL);
    if (status == VARVE_HISTORY_GONE || status == VARVE_HISTORY_CHANGED)
        (void)cli_fail(result, "changes were missed; --initial starts over with the current keys");
    return result;
}

const struct command command_watch = {
    .name = "watch",
    .operands = "[PREFIX]",
    .summary = "print changes as they happen, or run a command for each commit",
    .options = WITH(prefix) | WITH(start) | WITH(end) | WITH(since) | WITH(initial) | WITH(exec) |
               WITH(expirations) | WITH(group),
    .operands_max = 1,
    .needs = NEEDS_STORE,
    .run = run_watch,
};
