/* varve backup to and key, and varve backup ls and rm for a bucket. The work is in src/offsite. */
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "offsite/base_backup.h"
#include "offsite/prune.h"
#include "offsite/recovery_window.h"
#include "offsite/store_sender.h"
#include "offsite/timeline.h"
#include "os/memory/heap.h"
#include "programs/cli/backup/subcommands.h"
#include "programs/cli/output.h"
#include "programs/common/print_line.h"
#include "programs/common/scratch_dir.h"

#define HOUR_MS (UINT64_C(3600) * 1000)

static atomic_bool stop_requested;

static void on_signal(int number)
{
    cli_interrupted = 1;
    atomic_store(&stop_requested, true);
}

const atomic_bool *cli_defer_stop(void)
{
    stop_signals_handle(on_signal);
    return &stop_requested;
}

static void log_line(void *context, enum varve_log_level level, const char *text)
{
    print_line(stderr, "varve: %s%s", level <= VARVE_LOG_WARNING ? "warning: " : "", text);
}

static const struct log stderr_log = {.write = log_line};

enum cli_exit cli_backup_key(void)
{
    char key[CIPHER_KEY_TEXT_BYTES];
    const enum varve_status status = cipher_key_generate(key);
    if (status != VARVE_OK)
        return cli_fail(CLI_OTHER, "cannot generate a key: %s", status_reason(status));
    return output_exit_status(output_format("%s\n", key));
}

/* Whether a valid duration has the unit m, as in 12m or 1h30m. Only ms could follow that. */
static bool has_minutes(const char *duration)
{
    const char *unit = strchr(duration, 'm');
    return unit != NULL && unit[1] != 's';
}

enum cli_exit cli_backup_to(struct cli *cli, const char *address)
{
    const struct job_options options = {.address = address,
                                        .key_file = TEXT_OF(cli, key_file),
                                        .group = TEXT_OF(cli, group),
                                        .interval_ms = NUMBER_OF(cli, interval),
                                        .every_ms = NUMBER_OF(cli, every),
                                        .keep_ms = NUMBER_OF(cli, keep),
                                        .log = stderr_log,
                                        .stop_requested = &stop_requested};
    struct varve_error error = {0};
    if (cli->store->client == NULL || cli->in_shell)
        return cli_fail(CLI_USAGE, "varve backup to needs a server, and does not run in the shell");

    /* Other backup tools take 6m for six months. */
    if (has_minutes(TEXT_OF(cli, keep)))
        return cli_fail(CLI_USAGE,
                        "--keep %s: m could mean minutes or months; use s, h, d or w, as in 180d",
                        TEXT_OF(cli, keep));
    if (options.keep_ms < options.every_ms && options.keep_ms < HOUR_MS)
        return cli_fail(CLI_USAGE,
                        "--keep %s is less than both --every and an hour, and would erase nearly "
                        "all backups",
                        TEXT_OF(cli, keep));

    /* The command runs for months, so give the buffers of large uploads back to the system. */
    heap_set_up(/* arenas */ 1, /* keep_large_buffers */ false);

    /* After the first signal, the last commits are still sent. A second one ends the process. */
    const struct sigaction action = {.sa_handler = on_signal,
                                     .sa_flags = SA_RESTART | (int)SA_RESETHAND};
    sigaction(SIGINT, &action, NULL);
    sigaction(SIGTERM, &action, NULL);

    if (store_sender_run(cli->store->client, &options, &error) != VARVE_OK)
        return cli_fail_error(&error);
    return CLI_OK;
}

static enum varve_status print_windows(const struct recovery_windows *windows)
{
    char line[RECOVERY_WINDOW_TEXT_BYTES];
    if (output_is_terminal())
        RETURN_UNLESS_OK(output_text(RECOVERY_WINDOW_HEADER "\n"));
    for (size_t i = 0; i < windows->count; i++)
        RETURN_UNLESS_OK(output_format("%s\n", recovery_window_format(&windows->at[i], line)));
    return VARVE_OK;
}

/* Prints the periods that the bucket can restore, as one line of JSON. */
static enum varve_status print_windows_json(const struct recovery_windows *windows)
{
    json_t *list = json_array();
    for (size_t i = 0; i < windows->count; i++) {
        const struct recovery_window *window = &windows->at[i];
        json_t *entry = json_pack("{s:o}", "history", tree_id(window->history));
        if (window->group != NULL)
            tree_set(&entry, "group", tree_text(window->group));
        tree_set(&entry, "first_revision", tree_uint(window->first_revision));
        tree_set(&entry, "first_time_ms", tree_uint(window->first_ms));
        tree_set(&entry, "last_revision", tree_uint(window->last_revision));
        tree_set(&entry, "last_time_ms", tree_uint(window->last_ms));
        tree_set(&entry, "bytes", tree_uint(window->bytes));
        tree_append(&list, entry);
    }
    return output_tree(json_pack("{s:o}", "spans", list));
}

/* Prints the periods that the bucket can restore. Returns a failure if there is none, if a full
 * backup in it is damaged, or if a restore would be ambiguous. */
static enum cli_exit report_windows(const struct cli *cli, const struct bucket *bucket,
                                    const struct catalog *catalog,
                                    const struct recovery_windows *windows)
{
    enum varve_status printed;
    if (GIVEN(cli, json))
        printed = print_windows_json(windows);
    else
        printed = print_windows(windows);

    enum cli_exit result = CLI_OK;
    if (printed != VARVE_OK ||
        windows->damaged_bases > 0) /* recovery_windows_find has named those */
        result = CLI_OTHER;
    else if (windows->count == 0)
        result = cli_fail(CLI_ABSENT, "%s has nothing that can be restored", bucket->address);

    /* If a server and its clone have both written to a history, a restore has to be told which of
     * the two to follow. The recovery windows do not show that. */
    struct varve_error error = {0};
    for (size_t i = 0; i < catalog->history_count; i++)
        if (timeline_check(catalog, &catalog->histories[i], &stderr_log, &error) != VARVE_OK)
            result = cli_fail(CLI_OTHER, "%s: %s", error.path, error.text);
    return result;
}

/* Checks that the running store, or each of its groups, has a later backup in the bucket. The
 * bucket alone can't tell an earlier timeline from that of an idle store. */
static enum cli_exit check_is_replaced(const struct cli *cli, const struct catalog *catalog,
                                       const struct history *history)
{
    struct server_position servers[SLOT_GROUPS_MAX];
    size_t count = 0;
    const enum varve_status status =
        server_ask_all(cli->store->client, (struct varve_slice){0}, servers, &count);
    if (status != VARVE_OK)
        return cli_fail_store(cli, status, NULL);

    for (size_t i = 0; i < count; i++)
        if (!prune_has_successor(catalog, history, &servers[i]))
            return cli_fail(
                CLI_REFUSED,
                "cannot remove timeline " HISTORY_FORMAT
                ": %s%s has no later base backup in another timeline; "
                "check that this is not its current timeline, or wait for the next base backup",
                history->id, servers[i].group[0] != '\0' ? "group " : "the server",
                servers[i].group);
    return CLI_OK;
}

/* Asks whether to remove the timeline, unless --yes has answered that. */
static enum cli_exit confirm_removal(const struct cli *cli, const struct history *history,
                                     const struct recovery_windows *windows)
{
    char line[RECOVERY_WINDOW_TEXT_BYTES];
    fputs("These times can no longer be restored afterward:\n" RECOVERY_WINDOW_HEADER "\n", stderr);
    for (size_t i = 0; i < windows->count; i++)
        if (windows->at[i].history == history->id)
            fprintf(stderr, "%s\n", recovery_window_format(&windows->at[i], line));

    if (GIVEN(cli, yes))
        return CLI_OK;
    if (isatty(STDIN_FILENO) != 1) /* nobody can be asked */
        return cli_fail(CLI_USAGE, "nothing was removed: add --yes to remove the timeline");
    return cli_confirm("Remove the timeline?") ? CLI_OK
                                               : cli_fail(CLI_USAGE, "nothing was removed");
}

static enum cli_exit remove_timeline(const struct cli *cli, const struct bucket *bucket,
                                     const struct catalog *catalog,
                                     const struct recovery_windows *windows)
{
    const char *id = VALUE_OF(cli, history)->texts[0];
    char *rest = NULL;
    const struct history *history = catalog_find_history(catalog, strtoull(id, &rest, 16));
    if (history == NULL || *rest != '\0')
        return cli_fail(CLI_ABSENT, "timeline %s not found in %s; see varve backup ls", id,
                        bucket->address);

    enum cli_exit result = check_is_replaced(cli, catalog, history);
    if (result == CLI_OK)
        result = confirm_removal(cli, history, windows);
    if (result != CLI_OK)
        return result;

    struct pruned removed;
    struct varve_error error = {0};
    if (prune_history(catalog, history, &removed, &error) != VARVE_OK)
        return cli_fail_error(&error);
    fprintf(stderr, "removed %zu objects, including %zu base backups\n", removed.objects,
            removed.bases);
    return CLI_OK;
}

/* Reads the bucket's objects and recovery windows, and passes them to `use`. */
static enum cli_exit with_bucket(const struct cli *cli, const char *address,
                                 enum cli_exit (*use)(const struct cli *cli,
                                                      const struct bucket *bucket,
                                                      const struct catalog *catalog,
                                                      const struct recovery_windows *windows))
{
    struct bucket bucket;
    struct catalog catalog = {0};
    struct recovery_windows windows = {0};
    struct varve_error error = {0};
    const struct bucket_options place = {.address = address, .key_file = TEXT_OF(cli, key_file)};
    enum varve_status status = bucket_open(&bucket, &place, &error);
    if (status == VARVE_OK)
        status = catalog_read(&catalog, &bucket, &error);
    if (status == VARVE_OK)
        status = recovery_windows_find(&catalog, &stderr_log, &windows, &error);

    enum cli_exit result;
    if (status == VARVE_OK)
        result = use(cli, &bucket, &catalog, &windows);
    else
        result = cli_fail_error(&error);

    free(windows.at);
    catalog_deinit(&catalog);
    bucket_close(&bucket);
    return result;
}

enum cli_exit cli_backup_list_bucket(struct cli *cli, const char *address)
{
    return with_bucket(cli, address, report_windows);
}

enum cli_exit cli_backup_remove_timeline(struct cli *cli, const char *address)
{
    if (cli->store->client == NULL)
        return cli_fail(CLI_USAGE, "varve backup rm needs a server, not a directory");
    if (NUMBER_OF(cli, history) > 1)
        return cli_fail(CLI_USAGE, "varve backup rm takes one --history at a time");
    return with_bucket(cli, address, remove_timeline);
}
