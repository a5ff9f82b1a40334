/* varve top: shows the activity of a server, updated every second. */
#include "os/env.h"
#include "os/sync.h"
#include "programs/cli/command.h"
#include "programs/cli/output.h"
#include "programs/cli/stats.h"
#include "programs/common/print_line.h"

#define ROUND_US 1000000u
#define CLEAR "\x1b[H\x1b[2J"
#define MIB 1048576.0

struct sample {
    json_t *stats;
    uint64_t at_ms;
};

/* Returns the increase per second of the statistic at `path`; 0 if there is no previous sample. */
static double rate_of(const struct sample *before, const struct sample *now, const char *path)
{
    if (before->stats == NULL || now->at_ms <= before->at_ms)
        return 0;
    return (stats_number(now->stats, path) - stats_number(before->stats, path)) * 1000 /
           (double)(now->at_ms - before->at_ms);
}

static void print_disk(const struct sample *before, const struct sample *now)
{
    double used =
        stats_number(now->stats, "disk.table_bytes") + stats_number(now->stats, "disk.wal_bytes");
    double free_bytes = stats_number(now->stats, "disk.free_bytes");
    double growth =
        rate_of(before, now, "disk.table_bytes") + rate_of(before, now, "disk.wal_bytes");
    printf("disk      %.1f MiB used, %.1f MiB free", used / MIB, free_bytes / MIB);
    if (growth > 0)
        printf(", full in %.1f hours at this rate", free_bytes / growth / 3600);
    printf("\n");
}

static void print_operations(const struct sample *before, const struct sample *now)
{
    static const char *const names[] = {"get", "put", "delete", "range", "batch"};
    printf("\n%-8s %12s %12s %10s %10s\n", "", "a second", "all", "p50 us", "p99 us");
    for (size_t i = 0; i < ARRAY_COUNT(names); i++) {
        char count[32], p50[32], p99[32];
        snprintf(count, sizeof count, "ops.%s.count", names[i]);
        snprintf(p50, sizeof p50, "ops.%s.p50_us", names[i]);
        snprintf(p99, sizeof p99, "ops.%s.p99_us", names[i]);
        printf("%-8s %12.0f %12.0f %10.0f %10.0f\n", names[i], rate_of(before, now, count),
               stats_number(now->stats, count), stats_number(now->stats, p50),
               stats_number(now->stats, p99));
    }
}

static void print_levels(json_t *levels)
{
    size_t i = 0;
    json_t *level = NULL;
    printf("\n%-8s %12s %12s %10s\n", "level", "runs", "tables", "MiB");
    json_array_foreach(levels, i, level)
    {
        if (stats_number(level, "tables") > 0)
            printf("%-8zu %12.0f %12.0f %10.1f\n", i, stats_number(level, "runs"),
                   stats_number(level, "tables"), stats_number(level, "bytes") / MIB);
    }
}

static void print_sample(const char *state, const char *reason, const struct sample *before,
                         const struct sample *now)
{
    const char *stall =
        json_string_value(json_object_get(json_object_get(now->stats, "stalls"), "state"));
    print_line(stdout, "state     %s%s%s, up for %.0f s", state, reason != NULL ? ": " : "",
               reason != NULL ? reason : "", stats_number(now->stats, "server.uptime_seconds"));
    print_disk(before, now);
    print_line(stdout, "stalls    %s, compaction debt %.0f %%, %.0f writes had to wait",
               stall != NULL ? stall : "unknown", stats_number(now->stats, "stalls.debt_percent"),
               stats_number(now->stats, "stalls.count"));
    printf("memory    %.1f of %.1f MiB\n", stats_number(now->stats, "memory.used_bytes") / MIB,
           stats_number(now->stats, "memory.budget_bytes") / MIB);
    print_operations(before, now);
    print_levels(json_object_get(now->stats, "levels"));
}

/* Reads health and statistics and prints them once. */
static enum cli_exit draw(struct cli *cli, struct sample *before)
{
    struct varve_slice text = {0};
    enum varve_status status = cli->store->ops->read(cli->store, VARVE_CLIENT_HEALTH, &text);
    if (status != VARVE_OK && status != VARVE_BUSY)
        return cli_fail_store(cli, status, NULL);
    json_t *health = json_loadb((const char *)text.data, text.size, 0, NULL);
    const char *state = json_string_value(json_object_get(health, "status"));
    const char *reason = json_string_value(json_object_get(health, "reason"));
    enum cli_exit result = CLI_OK;
    status = cli->store->ops->read(cli->store, VARVE_CLIENT_STATS, &text);
    if (status != VARVE_OK) {
        result = cli_fail_store(cli, status, NULL);
    } else if (GIVEN(cli, json)) {
        status = output_json(text);
        if (status == VARVE_OK)
            status = output_text("\n");
    } else {
        struct sample now = {json_loadb((const char *)text.data, text.size, 0, NULL),
                             env_mono_us(env_posix()) / 1000};
        if (output_is_terminal())
            printf(CLEAR);
        print_sample(state != NULL ? state : "unknown", reason, before, &now);
        json_decref(before->stats);
        *before = now;
    }
    json_decref(health);
    return result != CLI_OK ? result : output_end(CLI_OK);
}

static enum cli_exit top(struct cli *cli, int count, char **operands)
{
    struct sample before = {0};
    enum cli_exit result = CLI_OK;
    uint64_t rounds = GIVEN(cli, times) ? NUMBER_OF(cli, times) : output_is_terminal() ? 0 : 1;
    for (uint64_t i = 0; result == CLI_OK && (rounds == 0 || i < rounds); i++) {
        if (i > 0)
            sleep_us(ROUND_US);
        result = draw(cli, &before);
    }
    json_decref(before.stats);
    return result;
}

const struct command command_top = {
    .name = "top",
    .operands = "",
    .summary = "show the activity of the server, updated every second",
    .options = WITH(times),
    .needs = NEEDS_STORE,
    .run = top,
};
