/*
 * Translates the commands of other small key-value stores to those of varve. (src/README.md lists
 * where varve implements their ideas.)
 *
 *     db set K V, db get K          one file of lines that is read from end to end
 *     lsm serve, lsm set, lsm get   a server with POST /set and GET /get?key=, on port 8080
 *     lsm-cli                       the shell on ./stress_storage
 *     olive-cli put, get, delete    the client
 */
#include "programs/cli/command.h"

#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/minmax.h"
#include "programs/cli/output.h"
#include "programs/common/line_log.h"

#define LOG_PATH "database"
#define LSM_URL "http://127.0.0.1:8080"
#define CLI_DIRECTORY "./stress_storage"
#define MEMTABLE_ENTRIES_MIN 1000ul
#define TEXT_BYTES 4096u

/* Runs the varve command `name` on `url`. VARVE_URL overrides `url`, and a NULL `url` selects the
 * default server. Values are printed with a line feed at the end. */
static enum cli_exit run_on(const char *url, const char *name, int count, char **arguments)
{
    struct cli cli = {.in_shell = true};
    if (getenv("VARVE_URL") == NULL && url != NULL)
        cli.options[OPTION_url] = (struct flag_value){.given = true, .text = url};
    enum cli_exit result = output_end(cli_run(&cli, command_find(name), count, arguments));
    enum cli_exit closed = cli_close(&cli);
    return result == CLI_OK ? closed : result;
}

static enum cli_exit log_fail(enum varve_status status, const char *key)
{
    return status == VARVE_NOT_FOUND ? cli_fail(CLI_ABSENT, "%s: there is no such key", key)
                                     : cli_fail(CLI_OTHER, LOG_PATH ": %s", status_reason(status));
}

static enum cli_exit run_db(int count, char **arguments)
{
    bool is_set = count == 4 && strcmp(arguments[1], "set") == 0;
    struct buf value = {0};
    int fd = -1;
    if (!is_set && (count != 3 || strcmp(arguments[1], "get") != 0))
        return cli_fail(CLI_USAGE, "usage: db set KEY VALUE, db get KEY");
    struct varve_slice key = varve_slice_str(arguments[2]);
    enum varve_status status = line_log_open(LOG_PATH, is_set, &fd);
    if (status != VARVE_OK)
        return log_fail(status, arguments[2]);
    if (is_set) {
        struct varve_slice given = varve_slice_str(arguments[3]);
        status = line_log_set(fd, key, &given, true);
    } else {
        status = line_log_get(fd, key, &value);
    }
    close(fd); /* releases the lock before the output, which may block */
    if (!is_set && status == VARVE_OK) {
        status = output_value(buf_slice(&value), false);
        if (status == VARVE_OK && !output_is_terminal())
            status = output_text("\n");
    }
    buf_deinit(&value);
    return status == VARVE_OK || output_has_failed() ? output_end(CLI_OK)
                                                     : log_fail(status, arguments[2]);
}

/* Runs varved for lsm serve. --max-memtable-size becomes --memtable-entries, --sstable-prefix
 * becomes --data-dir, and --port becomes --listen. */
static enum cli_exit run_lsm_serve(int count, char **arguments)
{
    enum { ENTRIES, DIRECTORY, PORT };
    static const struct flag flags[] = {
        {"max_memtable_size", FLAG_COUNT}, {"sstable_prefix", FLAG_TEXT}, {"port", FLAG_TEXT}};
    struct flag_value values[] = {
        {.number = MEMTABLE_ENTRIES_MIN}, {.text = "sstable"}, {.text = "8080"}};
    struct command_line line = {flags, ARRAY_COUNT(flags), values};
    char directory[TEXT_BYTES], entries[TEXT_BYTES], listen[TEXT_BYTES];
    if (flags_parse(&line, count - 1, arguments + 1, NULL) != VARVE_OK)
        return cli_fail(CLI_USAGE, "usage: lsm serve [--max-memtable-size=ENTRIES] "
                                   "[--sstable-prefix=DIRECTORY] [--port=PORT]");
    if (values[ENTRIES].number < MEMTABLE_ENTRIES_MIN)
        fprintf(stderr, "lsm: using the minimum memtable size of %lu entries\n",
                MEMTABLE_ENTRIES_MIN);
    snprintf(entries, sizeof entries, "--memtable-entries=%" PRIu64,
             max_u64(values[ENTRIES].number, MEMTABLE_ENTRIES_MIN));
    snprintf(directory, sizeof directory, "--data-dir=%s", values[DIRECTORY].text);
    snprintf(listen, sizeof listen, "--listen=127.0.0.1:%s", values[PORT].text);
    const bool has_port = values[PORT].given || getenv("VARVE_LISTEN") == NULL;
    char *own[] = {"serve", "--simple-paths", directory, entries, has_port ? listen : NULL, NULL};
    return command_serve.run(NULL, 5, own);
}

static enum cli_exit run_lsm(int count, char **arguments)
{
    static char url[] = LSM_URL, put[] = "put", get[] = "get";
    if (count >= 2 && strcmp(arguments[1], "serve") == 0)
        return run_lsm_serve(count, arguments);
    if (count == 4 && strcmp(arguments[1], "set") == 0) {
        arguments[1] = put;
        return run_on(url, put, count - 1, arguments + 1);
    }
    if (count == 3 && strcmp(arguments[1], "get") == 0)
        return run_on(url, get, count - 1, arguments + 1);
    return cli_fail(CLI_USAGE, "usage: lsm serve, lsm set KEY VALUE, lsm get KEY");
}

static enum cli_exit run_lsm_cli(int count, char **arguments)
{
    static char directory[] = CLI_DIRECTORY;
    return run_on(directory, "shell", count, arguments);
}

static enum cli_exit run_olive(int count, char **arguments)
{
    static const char *const words[][2] = {{"put", "put"}, {"get", "get"}, {"delete", "del"}};
    for (size_t i = 0; count >= 3 && i < ARRAY_COUNT(words); i++)
        if (strcmp(arguments[1], words[i][0]) == 0)
            return run_on(NULL, words[i][1], count - 1, arguments + 1);
    return cli_fail(CLI_USAGE, "usage: olive-cli put KEY VALUE, get KEY, delete KEY");
}

bool cli_run_alias(int count, char **arguments, enum cli_exit *ret_result)
{
    static const struct {
        const char *name;
        enum cli_exit (*run)(int count, char **arguments);
    } names[] = {
        {"db", run_db},
        {"lsm", run_lsm},
        {"lsm-cli", run_lsm_cli},
        {"olive-cli", run_olive},
    };
    const char *slash = count > 0 ? strrchr(arguments[0], '/') : NULL;
    const char *name = slash != NULL ? slash + 1 : count > 0 ? arguments[0] : "";
    for (size_t i = 0; i < ARRAY_COUNT(names); i++)
        if (strcmp(name, names[i].name) == 0) {
            *ret_result = names[i].run(count, arguments);
            return true;
        }
    return false;
}
