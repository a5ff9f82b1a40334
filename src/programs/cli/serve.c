/* varve serve: replaces this process by varved, with the same arguments. */
#include <errno.h>
#include <limits.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "programs/cli/command.h"

#define PROGRAM "varved"

/* Prefers the varved in the directory of this program to one in PATH. */
static enum cli_exit serve(struct cli *cli, int count, char **arguments)
{
    char path[PATH_MAX];
    ssize_t size = readlink("/proc/self/exe", path, sizeof path - sizeof PROGRAM);
    char *slash = size > 0 ? memrchr(path, '/', (size_t)size) : NULL;
    arguments[0] = PROGRAM; /* replaces "serve" */
    (void)cli, (void)count;
    if (slash != NULL) {
        memcpy(slash + 1, PROGRAM, sizeof PROGRAM);
        execv(path, arguments);
    }
    execvp(PROGRAM, arguments);
    return cli_fail(CLI_OTHER, "cannot start " PROGRAM ": %s", strerror(errno));
}

const struct command command_serve = {
    .name = "serve",
    .operands = "[--SETTING=VALUE ...]",
    .summary = "run a server in this terminal, with the options of varved",
    .takes_all = true,
    .needs = NEEDS_NOTHING,
    .run = serve,
};
