/*
 * The commands for the whole store: health, stats, flush, compact, discard-damaged, version, top
 * and serve.
 */
#include <errno.h>
#include <jansson.h>
#include <limits.h>
#include <poll.h>
#include <stdio.h>
#include <string.h>
#include <termios.h>
#include <unistd.h>

#include <varve/db.h>

#include "base/text/log_escape.h"
#include "os/clock.h"
#include "os/system_info.h"
#include "programs/cli/api_request.h"
#include "programs/cli/command.h"
#include "programs/cli/output.h"
#include "programs/common/build_info.h"
#include "programs/common/print_line.h"

#define NAME_BYTES 256u

/* Runs `varve health`: prints the state of the store, and the reason if it is not ready. */
static enum cli_exit health(struct cli *cli, int count, char **operands)
{
    /* VARVE_BUSY means that the server is not ready. Its response then says why. */
    struct varve_slice text = {0};
    const enum varve_status status = STORE_CALL(cli->store, read, VARVE_CLIENT_HEALTH, &text);
    if (status != VARVE_OK && status != VARVE_BUSY)
        return cli_fail_store(cli, status, NULL);
    enum cli_exit result = status == VARVE_OK ? CLI_OK : CLI_REFUSED;
    if (GIVEN(cli, json)) {
        const enum varve_status printed = output_json_line(text);
        return printed == VARVE_OK ? result : CLI_OTHER;
    }

    /* A node is ready even if some slots are out of service, so say that too. */
    const char *state = "", *reason = "", *slots = "";
    json_t *document = api_parse(text);
    if (document == NULL || json_unpack(document, "{s:s, s?s, s?s}", "status", &state, "reason",
                                        &reason, "slots", &slots) != 0)
        result = cli_fail_store(cli, status, NULL); /* the response is no health report */
    else if (output_format("%s%s%s%s%s\n", state, reason[0] != '\0' ? ": " : "", reason,
                           slots[0] != '\0' ? ", but " : "", slots) != VARVE_OK)
        result = CLI_OTHER;
    json_decref(document);
    return result;
}

const struct cli_command command_health = {
    .name = "health",
    .operands = "",
    .summary = "print whether the store is ready, or why not",
    .needs = NEEDS_STORE,
    .run = health,
};

/* Prints one line for every scalar in the JSON `value`, with its path, such as disk.free_bytes.
 * `name` is the path of `value` itself. */
static enum varve_status print_flat(const char *name, json_t *value)
{
    /* Each of the two loops does nothing for a value of another type. */
    const char *member = NULL;
    json_t *inner = NULL;
    char path[NAME_BYTES];
    json_object_foreach(value, member, inner)
    {
        snprintf(path, sizeof path, "%s%s%s", name, name[0] != '\0' ? "." : "", member);
        RETURN_UNLESS_OK(print_flat(path, inner));
    }
    for (size_t i = 0; i < json_array_size(value); i++) {
        snprintf(path, sizeof path, "%s.%zu", name, i);
        RETURN_UNLESS_OK(print_flat(path, json_array_get(value, i)));
    }
    if (json_is_object(value) || json_is_array(value))
        return VARVE_OK;

    if (json_is_string(value))
        return output_format("%-40s %s\n", name, json_string_value(value));
    if (json_is_real(value))
        return output_format("%-40s %g\n", name, json_real_value(value));
    if (json_is_integer(value))
        return output_format("%-40s %lld\n", name, (long long)json_integer_value(value));
    return output_format("%-40s %s\n", name, json_is_true(value) ? "true" : "false");
}

/* Prints the few statistics of the shell's STATS, under the names that small stores give them. */
static enum varve_status print_summary(json_t *document)
{
    static const struct {
        const char *name, *path;
    } rows[] = {
        {"memtable_size", "memtable.bytes"},
        {"num_sstables", "disk.tables"},
        {"sstable_bytes", "disk.table_bytes"},
        {"wal_bytes", "disk.wal_bytes"},
        {"memory_bytes", "memory.used_bytes"},
        {"revision", "store.revision"},
        {"puts", "store.puts"},
        {"gets", "store.gets"},
        {"deletes", "store.deletes"},
        {"flushes", "compaction.flushes"},
        {"compactions", "compaction.compactions"},
        {"write_stalls", "stalls.count"},
    };
    for (size_t i = 0; i < ARRAY_COUNT(rows); i++)
        RETURN_UNLESS_OK(
            output_format("%-14s %.0f\n", rows[i].name, member_at_path(document, rows[i].path)));
    return VARVE_OK;
}

/* Runs `varve stats`: prints each statistic on a line, or with --json the whole document. */
static enum cli_exit stats(struct cli *cli, int count, char **operands)
{
    struct varve_slice text = {0};
    enum varve_status status = STORE_CALL(cli->store, read, VARVE_CLIENT_STATS, &text);
    if (status != VARVE_OK)
        return cli_fail_store(cli, status, NULL);
    if (GIVEN(cli, json))
        return output_exit_status(output_json_line(text));

    json_t *document = api_parse(text);
    if (document == NULL)
        return cli_fail(CLI_OTHER, "%s", varve_status_text(VARVE_CORRUPT));
    status = cli->is_upper_case ? print_summary(document) : print_flat("", document);
    json_decref(document);
    if (status != VARVE_OK)
        return cli_fail(CLI_OTHER, "%s", varve_status_text(status));
    return CLI_OK;
}

const struct cli_command command_stats = {
    .name = "stats",
    .operands = "",
    .summary = "print all statistics",
    .needs = NEEDS_STORE,
    .run = stats,
};

static enum cli_exit flush(struct cli *cli, int count, char **operands)
{
    return cli_report(cli, STORE_CALL(cli->store, flush));
}

const struct cli_command command_flush = {
    .name = "flush",
    .operands = "",
    .summary = "flush the memtable to a table file",
    .needs = NEEDS_STORE,
    .run = flush,
};

static enum cli_exit compact(struct cli *cli, int count, char **operands)
{
    struct varve_client_range range = {0};
    if (!cli_read_range(cli, 0, operands, &range))
        return CLI_USAGE;
    return cli_report(cli, STORE_CALL(cli->store, compact, range.start, range.end));
}

const struct cli_command command_compact = {
    .name = "compact",
    .operands = "",
    .summary = "compact the store or a range, and erase its deleted data",
    .options = WITH(start) | WITH(end),
    .needs = NEEDS_STORE,
    .run = compact,
};

struct losses {
    const char *verb; /* begins each line */
    uint64_t count;
    enum varve_status status; /* of printing */
};

static void print_loss(void *context, const struct varve_loss *loss)
{
    struct losses *losses = context;
    char first[4 * VARVE_KEY_BYTES_MAX], last[4 * VARVE_KEY_BYTES_MAX];
    const int first_size = (int)escape_write(first, sizeof first, loss->first_key, ESCAPE_TEXT);
    const int last_size = (int)escape_write(last, sizeof last, loss->last_key, ESCAPE_TEXT);
    losses->count++;
    if (losses->status == VARVE_OK)
        losses->status = output_format(
            "%s: table %" PRIu64 ", revisions from %" PRIu64 " to %" PRIu64
            ", keys from \"%.*s\" up to \"%.*s\"; also the older values of %" PRIu64 " keys\n",
            losses->verb, loss->table, loss->first_revision, loss->last_revision, first_size, first,
            last_size, last, loss->keys_deleted);
}

/* Runs `varve discard-damaged`: prints the ranges of keys that damaged tables have lost. It
 * discards them only with --accept-data-loss. */
static enum cli_exit discard(struct cli *cli, int count, char **operands)
{
    const bool accepts = GIVEN(cli, accept_data_loss);
    struct losses losses = {.verb = accepts ? "lost" : "would be lost"};
    if (GIVEN(cli, json))
        return cli_fail(
            CLI_USAGE,
            "discard-damaged does not support --json; for JSON, use POST /admin/discard-damaged");
    enum varve_status status =
        STORE_CALL(cli->store, discard_damaged, accepts, print_loss, &losses);
    if (status != VARVE_OK)
        return cli_fail_store(cli, status, NULL);
    if (losses.status != VARVE_OK) /* printing has failed; output_end reports why */
        return CLI_OTHER;

    if (losses.count == 0) {
        /* The store looks only at tables in which it has met damage, so this proves nothing. */
        cli_note("no table is known to be damaged in a way that loses data");
        cli_note("corruption is detected only when a read or varve backup create encounters it; to "
                 "check everything, run varve-tool verify on the closed store");
    } else {
        cli_note("keys written since the damaged table are kept, even if they lie in these ranges");
        if (accepts)
            cli_note("the deleted keys are listed in the store's lost/ directory");
    }
    if (!accepts)
        cli_note("nothing was changed; add --accept-data-loss to discard this data");
    return CLI_OK;
}

const struct cli_command command_discard = {
    .name = "discard-damaged",
    .operands = "",
    .summary = "discard the unreadable parts of damaged tables, and print what is lost",
    .options = WITH(accept_data_loss),
    .destroys_data = true,
    .needs = NEEDS_STORE,
    .run = discard,
};

static enum cli_exit version(struct cli *cli, int count, char **operands)
{
    return output_exit_status(output_format("varve %s (format %u, commit %s)\n", varve_version(),
                                            varve_format_version(), build_commit));
}

const struct cli_command command_version = {
    .name = "version",
    .operands = "",
    .summary = "print the version of this program",
    .needs = NEEDS_NOTHING,
    .run = version,
};

/* varve top: shows the activity of a server, updated every second. */

#define ROUND_US 1000000u
#define CLEAR_SCREEN "\x1b[H\x1b[2J"
#define MIB 1048576.0

struct sample {
    json_t *stats;
    uint64_t at_ms;
};

/* Returns the increase per second of the statistic at `path`; 0 if there is no previous sample. */
static double rate_per_second(const struct sample *before, const struct sample *now,
                              const char *path)
{
    if (before->stats == NULL || now->at_ms <= before->at_ms)
        return 0;
    return (member_at_path(now->stats, path) - member_at_path(before->stats, path)) * 1000 /
           (double)(now->at_ms - before->at_ms);
}

/* Prints the line about disk space. If the store grows, it estimates when the disk will be full. */
static void print_disk(const struct sample *before, const struct sample *now)
{
    double used = member_at_path(now->stats, "disk.table_bytes") +
                  member_at_path(now->stats, "disk.wal_bytes");
    double free_bytes = member_at_path(now->stats, "disk.free_bytes");
    double growth = rate_per_second(before, now, "disk.table_bytes") +
                    rate_per_second(before, now, "disk.wal_bytes");
    printf("disk      %.1f MiB used", used / MIB);

    /* Only a server measures its file system. */
    if (member_at_path(now->stats, "disk.size_bytes") > 0) {
        printf(", %.1f MiB free", free_bytes / MIB);
        if (growth > 0)
            printf(", full in %.1f hours at this rate", free_bytes / growth / 3600);
    }
    printf("\n");
}

static void print_operations(const struct sample *before, const struct sample *now)
{
    static const char *const names[] = {"get", "put", "delete", "range", "batch"};
    printf("\n%-8s %12s %12s %10s %10s\n", "", "per second", "total", "p50 us", "p99 us");
    for (size_t i = 0; i < ARRAY_COUNT(names); i++) {
        char count[32], p50[32], p99[32];
        snprintf(count, sizeof count, "ops.%s.count", names[i]);
        snprintf(p50, sizeof p50, "ops.%s.p50_us", names[i]);
        snprintf(p99, sizeof p99, "ops.%s.p99_us", names[i]);
        printf("%-8s %12.0f %12.0f %10.0f %10.0f\n", names[i], rate_per_second(before, now, count),
               member_at_path(now->stats, count), member_at_path(now->stats, p50),
               member_at_path(now->stats, p99));
    }
}

static void print_levels(json_t *levels)
{
    size_t i = 0;
    json_t *level = NULL;
    printf("\n%-8s %12s %12s %10s\n", "level", "runs", "tables", "MiB");
    json_array_foreach(levels, i, level)
    {
        if (member_at_path(level, "tables") > 0)
            printf("%-8zu %12.0f %12.0f %10.1f\n", i, member_at_path(level, "runs"),
                   member_at_path(level, "tables"), member_at_path(level, "bytes") / MIB);
    }
}

/* Prints one screen of `varve top`. Rates come from the difference between `before` and `now`. */
static void print_sample(json_t *health, const struct sample *before, const struct sample *now)
{
    const char *state = json_string_value(json_object_get(health, "status"));
    const char *reason = json_string_value(json_object_get(health, "reason"));
    const char *stall =
        json_string_value(json_object_get(json_object_get(now->stats, "stalls"), "state"));
    print_line(stdout, "state     %s%s%s, up for %.0f s", state != NULL ? state : "unknown",
               reason != NULL ? ": " : "", reason != NULL ? reason : "",
               member_at_path(now->stats, "server.uptime_seconds"));
    print_disk(before, now);
    print_line(stdout, "stalls    %s, compaction debt %.0f %%, %.0f writes had to wait",
               stall != NULL ? stall : "unknown", member_at_path(now->stats, "stalls.debt_percent"),
               member_at_path(now->stats, "stalls.count"));
    printf("memory    %.1f of %.1f MiB\n", member_at_path(now->stats, "memory.used_bytes") / MIB,
           member_at_path(now->stats, "memory.budget_bytes") / MIB);
    print_operations(before, now);
    print_levels(json_object_get(now->stats, "levels"));
}

/* Reads the health and the statistics of the store, and prints one round of `varve top`. Replaces
 * `before` by the new sample, for the rates of the next round. */
static enum cli_exit print_round(struct cli *cli, struct sample *before)
{
    /* VARVE_BUSY means that the server is not ready. Its response then says why. */
    struct varve_slice text = {0};
    enum varve_status status = STORE_CALL(cli->store, read, VARVE_CLIENT_HEALTH, &text);
    if (status != VARVE_OK && status != VARVE_BUSY)
        return cli_fail_store(cli, status, NULL);
    json_t *health = api_parse(text);

    status = STORE_CALL(cli->store, read, VARVE_CLIENT_STATS, &text);
    if (status == VARVE_OK && GIVEN(cli, json)) {
        (void)!output_json_line(text); /* output_end reports a failed write */
    } else if (status == VARVE_OK) {
        const struct sample now = {api_parse(text), monotonic_ms()};
        if (output_is_terminal())
            printf(CLEAR_SCREEN);
        print_sample(health, before, &now);
        json_decref(before->stats);
        *before = now;
    }
    json_decref(health);
    if (status != VARVE_OK)
        return cli_fail_store(cli, status, NULL);
    return output_end(CLI_OK);
}

/* Waits until the next round of `varve top` is due, or a key is pressed. Returns false if the user
 * quits with q. */
static bool wait_for_round(void)
{
    /* Only a job in the foreground of a terminal can read keys. */
    struct termios before;
    if (!output_is_terminal() || tcgetpgrp(STDIN_FILENO) != getpgrp() ||
        tcgetattr(STDIN_FILENO, &before) != 0) {
        sleep_us(ROUND_US);
        return true;
    }

    /* Read a single key, without echo. Ctrl-C and Ctrl-Z arrive as keys too, because their signals
     * would leave the terminal in this mode. */
    struct termios mode = before;
    struct pollfd input = {.fd = STDIN_FILENO, .events = POLLIN};
    cc_t key = ' ';
    mode.c_lflag &= ~(tcflag_t)(ICANON | ECHO | ISIG);
    mode.c_cc[VMIN] = 1;
    (void)tcsetattr(STDIN_FILENO, TCSANOW, &mode);
    if (poll(&input, 1, ROUND_US / 1000) == 1 && read(STDIN_FILENO, &key, 1) != 1)
        key = 'q'; /* the terminal is gone */
    (void)tcsetattr(STDIN_FILENO, TCSANOW, &before);

    /* Now that the mode is restored, send the signal that the terminal would have sent. */
    if (key == before.c_cc[VINTR] || key == before.c_cc[VSUSP])
        (void)kill(0, key == before.c_cc[VINTR] ? SIGINT : SIGTSTP);
    return key != 'q';
}

/* Runs `varve top`: prints the statistics each second, --times times. By default it continues until
 * interrupted on a terminal, and prints once anywhere else. */
static enum cli_exit top(struct cli *cli, int count, char **operands)
{
    struct sample before = {0};
    enum cli_exit result = CLI_OK;
    uint64_t rounds = output_is_terminal() ? 0 : 1; /* 0: until interrupted */
    if (GIVEN(cli, times))
        rounds = NUMBER_OF(cli, times);

    for (uint64_t i = 0; result == CLI_OK && !cli_interrupted && (rounds == 0 || i < rounds); i++) {
        if (i > 0 && !wait_for_round())
            break;
        result = print_round(cli, &before);
    }
    json_decref(before.stats);
    return result;
}

const struct cli_command command_top = {
    .name = "top",
    .operands = "",
    .summary = "show the activity of the server, updated every second; q quits",
    .options = WITH(times),
    .needs = NEEDS_STORE,
    .run = top,
};

/* varve serve: replaces this process by varved, with the same arguments. */

#define PROGRAM "varved"

/* Runs `varve serve`: replaces this process by varved. It prefers the one in the directory of this
 * program to one in PATH, and returns only if neither starts. */
static enum cli_exit serve(struct cli *cli, int count, char **arguments)
{
    char path[PATH_MAX];
    arguments[0] = PROGRAM; /* replaces "serve" */
    if (system_find_sibling(PROGRAM, path))
        execv(path, arguments);
    execvp(PROGRAM, arguments);
    return cli_fail(CLI_OTHER, "cannot start " PROGRAM ": %s", strerror(errno));
}

const struct cli_command command_serve = {
    .name = "serve",
    .operands = "[--SETTING=VALUE ...]",
    .summary = "run a server in this terminal, with the options of varved",
    .takes_all = true,
    .needs = NEEDS_NOTHING,
    .run = serve,
};
