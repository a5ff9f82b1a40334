/* varve backup to and key, and varve backup ls for a bucket. The work is done in src/offsite. */
#include <stdlib.h>

#include "offsite/lines.h"
#include "offsite/sender.h"
#include "offsite/spans.h"
#include "programs/cli/backup/subcommands.h"
#include "programs/cli/output.h"
#include "programs/common/print_line.h"
#include "programs/common/scratch.h"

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

enum cli_exit cli_backup_key(void)
{
    char key[CIPHER_KEY_TEXT_BYTES];
    const enum varve_status status = cipher_key_generate(key);
    if (status != VARVE_OK)
        return cli_fail(CLI_OTHER, "cannot make a key: %s", status_reason(status));
    return output_format("%s\n", key) == VARVE_OK ? CLI_OK : CLI_OTHER;
}

enum cli_exit cli_backup_to(struct cli *cli, const char *address)
{
    const struct job_options options = {.address = address,
                                        .key_file = TEXT_OF(cli, key_file),
                                        .interval_ms = NUMBER_OF(cli, interval),
                                        .every_ms = NUMBER_OF(cli, every),
                                        .keep_ms = NUMBER_OF(cli, keep),
                                        .log = {.write = log_line},
                                        .stop_requested = &stop_requested};
    struct varve_error error = {0};
    if (cli->store->client == NULL || cli->in_shell)
        return cli_fail(CLI_USAGE, "varve backup to needs a server, and does not run in the shell");

    /* The first signal lets the last commits be sent, and a second one ends the process. */
    const struct sigaction action = {.sa_handler = on_signal,
                                     .sa_flags = SA_RESTART | (int)SA_RESETHAND};
    sigaction(SIGINT, &action, NULL);
    sigaction(SIGTERM, &action, NULL);

    const enum varve_status status = sender_run(cli->store->client, &options, &error);
    return status == VARVE_OK ? CLI_OK : cli_fail_error(&error);
}

static enum varve_status print_spans(const struct spans *spans)
{
    char line[SPAN_TEXT_BYTES];
    enum varve_status status = output_is_terminal() ? output_text(SPAN_HEADER "\n") : VARVE_OK;
    for (size_t i = 0; status == VARVE_OK && i < spans->count; i++)
        status = output_format("%s\n", span_format(&spans->at[i], line));
    return status;
}

static enum varve_status print_spans_json(const struct spans *spans)
{
    json_t *list = json_array();
    for (size_t i = 0; i < spans->count; i++) {
        const struct span *span = &spans->at[i];
        json_t *entry = json_pack("{s:o}", "history", tree_id(span->history));
        tree_set(&entry, "first_revision", tree_uint(span->first_revision));
        tree_set(&entry, "first_time_ms", tree_uint(span->first_ms));
        tree_set(&entry, "last_revision", tree_uint(span->last_revision));
        tree_set(&entry, "last_time_ms", tree_uint(span->last_ms));
        tree_set(&entry, "bytes", tree_uint(span->bytes));
        tree_append(&list, entry);
    }
    return output_tree(json_pack("{s:o}", "spans", list));
}

enum cli_exit cli_backup_list_bucket(struct cli *cli, const char *address)
{
    struct bucket bucket;
    struct catalog catalog = {0};
    struct spans spans = {0};
    struct varve_error error = {0};
    const struct bucket_options place = {.address = address, .key_file = TEXT_OF(cli, key_file)};
    enum varve_status status = bucket_open(&bucket, &place, &error);
    if (status == VARVE_OK)
        status = catalog_read(&catalog, &bucket, &error);
    if (status == VARVE_OK)
        status = spans_find(&catalog, &(struct log){.write = log_line}, &spans, &error);

    enum cli_exit result = CLI_OK;
    if (status != VARVE_OK)
        result = cli_fail_error(&error);
    else if ((GIVEN(cli, json) ? print_spans_json : print_spans)(&spans) != VARVE_OK ||
             spans.damaged_bases > 0)
        result = CLI_OTHER;
    else if (spans.count == 0)
        result = cli_fail(CLI_ABSENT, "%s has nothing that can be restored", bucket.address);

    /* The spans do not show that a restore would have to be told a line. */
    for (size_t i = 0; status == VARVE_OK && i < catalog.history_count; i++)
        if (lines_check(&catalog, &catalog.histories[i], &(struct log){.write = log_line},
                        &error) != VARVE_OK)
            result = cli_fail(CLI_OTHER, "%s: %s", error.path, error.text);

    free(spans.at);
    catalog_deinit(&catalog);
    bucket_close(&bucket);
    return result;
}
