/*
 * varve-tool cluster leave: turns the store of a stopped node into a store of its own.
 */
#include <stdio.h>
#include <string.h>

#include <varve/replica.h>

#include "cluster/checkpoints.h"
#include "programs/common/print_line.h"
#include "programs/tool/tool.h"

static int run(char **operands, const struct flag_value *values)
{
    struct varve_error error = {0};
    const char *path = operands[1];

    if (strcmp(operands[0], "leave") != 0)
        return tool_refuse(&tool_cluster, "the only action is leave");
    enum varve_status status = varve_replica_leave(path, &error);
    if (status != VARVE_OK)
        return tool_fail("cannot leave the cluster", status, &error);
    print_line(stdout, "%s has left its cluster, and begins a new history when it is opened", path);
    status = checkpoints_clear(path);
    if (status == VARVE_OK)
        return TOOL_OK;
    (void)error_set(&error, status, path, STATUS_NO_OFFSET, "%s", status_reason(status));
    return tool_fail("cannot remove its folder of checkpoints", status, &error);
}

const struct tool_command tool_cluster = {
    .name = "cluster",
    .arguments = "leave STORE",
    .summary = "make the store of a stopped node a store of its own, with a new history",
    .operand_count = 2,
    .run = run,
};
