/* varve watch: prints the changes of a server, or runs a command for each commit. */
#include <errno.h>
#include <spawn.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

#include "programs/cli/command.h"
#include "programs/cli/output.h"

#define POSITION_BYTES 64u

struct watch {
    struct cli *cli;
    /* The lines for the next run of --exec, or NULL. In a file, so the command need not read them.
     */
    FILE *input;
    char done[POSITION_BYTES]; /* all up to this position has been handled; empty: nothing */
    bool is_retrying;
    enum cli_exit result; /* of a failure that has been reported */
};

static enum varve_status fail_errno(struct watch *watch, const char *what, int error)
{
    watch->result = cli_fail(CLI_OTHER, "%s: %s", what, strerror(error));
    return VARVE_END;
}

static void drop_input(struct watch *watch)
{
    if (watch->input != NULL)
        (void)fclose(watch->input); /* its content is not needed any more */
    watch->input = NULL;
}

static enum varve_status run_command(struct watch *watch, const char *position)
{
    const char *arguments[] = {"sh",    "-c",     "--", TEXT_OF(watch->cli, exec),
                               "varve", position, NULL};
    posix_spawn_file_actions_t actions;
    pid_t pid = 0;
    int ending = 0;
    if (fflush(watch->input) != 0 || lseek(fileno(watch->input), 0, SEEK_SET) != 0)
        return fail_errno(watch, "temporary file", errno);

    int error = posix_spawn_file_actions_init(&actions);
    if (error != 0)
        return fail_errno(watch, "--exec", error);
    error = posix_spawn_file_actions_adddup2(&actions, fileno(watch->input), STDIN_FILENO);
    if (error == 0)
        error =
            posix_spawn(&pid, "/bin/sh", &actions, NULL, (char **)(uintptr_t)arguments, environ);
    posix_spawn_file_actions_destroy(&actions);

    while (error == 0 && waitpid(pid, &ending, 0) < 0)
        error = errno == EINTR ? 0 : errno;
    drop_input(watch);
    if (error != 0)
        return fail_errno(watch, "--exec", error);
    if (ending == 0)
        return VARVE_OK;
    watch->result = cli_fail(CLI_OTHER, "the command of --exec has failed; to try again, use %s%s",
                             watch->done[0] != '\0' ? "--since " : "--initial", watch->done);
    return VARVE_END;
}

static enum varve_status collect(struct watch *watch, const struct varve_client_change *change)
{
    if (change->kind == VARVE_CLIENT_CHANGE_START) {
        drop_input(watch);
        return VARVE_OK;
    }

    if (watch->input == NULL)
        watch->input = tmpfile();
    if (watch->input == NULL ||
        fwrite(change->json.data, change->json.size, 1, watch->input) != 1 ||
        fputc('\n', watch->input) == EOF)
        return fail_errno(watch, "temporary file", errno);
    return change->more ? VARVE_OK : run_command(watch, change->position);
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
    if (!is_retrying && change->kind != VARVE_CLIENT_CHANGE_PROGRESS)
        status = GIVEN(watch->cli, exec) ? collect(watch, change) : print(watch, change);
    snprintf(watch->done, sizeof watch->done, "%s", change->position);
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
        .heartbeat_s = cli->in_shell ? 1 : 0, /* the shell's Ctrl-C is noticed at the next line */
    };

    enum varve_status status = STORE_CALL(cli->store, follow, &follow, take_change, &watch);
    drop_input(&watch);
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
               WITH(group),
    .operands_max = 1,
    .needs = NEEDS_STORE,
    .run = run_watch,
};
