/*
 * varve-tool repair: rebuilds a consistent store from the readable parts of a damaged one.
 */
#include <stdio.h>

#include "engine/core/store_dir.h"
#include "engine/repair/repair.h"
#include "programs/common/print_line.h"
#include "programs/tool/tool.h"

static void print_finding(void *context, const struct finding *finding, const char *line)
{
    puts(line); /* keys in the line are already escaped */
}

static const char *no_loss_text(const struct repair_result *result)
{
    return result->is_uncertain
               ? "no usable manifest found: data may be lost and deleted keys may reappear"
               : "no loss found";
}

/* Prints what to do about a store that is still damaged. Returns the exit code. */
static int report_unrepaired(const char *path, const struct repair_result *result)
{
    if (result->was_resumed)
        print_line(stdout,
                   "%s: a repair was interrupted; run repair without --dry-run to finish it", path);
    else if (result->losses == 0)
        print_line(stdout, "%s: DAMAGED, %s; run it again without --dry-run", path,
                   no_loss_text(result));
    else
        print_line(stdout, "%s: DAMAGED, with loss; restore a backup, or use --accept-data-loss",
                   path);
    return TOOL_DAMAGED;
}

/* Prints how the store was repaired, and what that may have lost. Returns the exit code. */
static int report_repaired(const char *path, const struct repair_options *options,
                           const struct repair_result *result)
{
    const char *how = "with loss: a key whose value was damaged is absent; where blocks or frames "
                      "are lost, keys may be missing, have an older value, or reappear after being "
                      "deleted";
    if (result->was_resumed)
        how = "by finishing an interrupted repair; report.txt says what is or may be lost";
    else if (result->losses == 0)
        how = no_loss_text(result);
    else if (options->stop_at_damage)
        how = "with loss: the store is as it was before the first lost write";

    print_line(stdout, "the replaced files and report.txt are in %s", result->aside);
    const bool may_lose_more = result->losses > 0 && result->is_uncertain;
    print_line(stdout, "%s: repaired, %s%s", path, how,
               may_lose_more ? "; without a usable manifest, other keys may be affected too" : "");
    return TOOL_OK;
}

enum { DRY_RUN, ACCEPT_DATA_LOSS, STOP_AT_DAMAGE };
static const struct flag flags[] = {
    [DRY_RUN] = {"dry_run", FLAG_SWITCH, NULL, "print what is damaged and lost; change nothing"},
    [ACCEPT_DATA_LOSS] = {"accept_data_loss", FLAG_SWITCH, NULL, "repair even if data is lost"},
    [STOP_AT_DAMAGE] = {"stop_at_damage", FLAG_SWITCH, NULL,
                        "also drop all writes after the first lost one"},
};

/* Repairs the store operands[0], or with --dry-run only reports its damage. Returns the exit
 * code. */
static int run_repair(char **operands, const struct flag_value *values)
{
    const char *path = operands[0];
    const bool is_dry_run = values[DRY_RUN].given, accepts_loss = values[ACCEPT_DATA_LOSS].given;
    if (is_dry_run && accepts_loss)
        return tool_refuse(&tool_repair, "use --dry-run or --accept-data-loss, but not both");

    struct repair_options options = {.mode = REPAIR_DRY_RUN,
                                     .stop_at_damage = values[STOP_AT_DAMAGE].given,
                                     .found = print_finding};
    if (!is_dry_run)
        options.mode = accepts_loss ? REPAIR_ACCEPT_LOSS : REPAIR_LOSSLESS;
    struct repair_result result = {0};
    struct varve_error error = {0};
    enum varve_status status = store_dir_require_files(env_posix(), path, &error);
    if (status == VARVE_OK)
        status = store_repair(env_posix(), path, &options, &result, &error);

    /* The repair has refused to run, because it would lose data. */
    if (status == VARVE_CORRUPT && result.losses > 0 && !accepts_loss)
        return report_unrepaired(path, &result);
    if (status != VARVE_OK)
        return tool_fail("cannot repair the store", status, &error);
    if (result.was_damaged && is_dry_run)
        return report_unrepaired(path, &result);
    if (result.was_damaged)
        return report_repaired(path, &options, &result);

    const char *remark = "; varve-tool verify shows a torn tail, which the next open truncates";
    print_line(stdout, "%s: intact, nothing to repair%s", path, result.has_torn_tail ? remark : "");
    return TOOL_OK;
}

const struct tool_command tool_repair = {
    .name = "repair",
    .arguments = "[--dry-run] STORE",
    .summary = "rebuild a damaged store; needs --accept-data-loss if data would be lost",
    .operand_count = 1,
    .flags = flags,
    .flag_count = ARRAY_COUNT(flags),
    .run = run_repair,
};
