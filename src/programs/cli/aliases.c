/*
 * Translates the commands of other small key-value stores to those of varve. (src/README.md lists
 * where varve implements their ideas.)
 */
#include "programs/cli/command.h"

#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "programs/cli/output.h"
#include "programs/common/line_log.h"

#define LOG_PATH "database"
#define LSM_URL "http://127.0.0.1:8080"
#define CLI_DIRECTORY "./stress_storage"
#define TEXT_BYTES 4096u

static const char db_help[] =
    "usage: db set KEY VALUE, db get KEY\n"
    "Appends a line to the file ./" LOG_PATH ", or reads all lines to find the newest value.\n";
static const char lsm_help[] =
    "usage: lsm serve [OPTION...], lsm set KEY VALUE, lsm get KEY\n"
    "Runs a server with POST /set and GET /get?key=, or asks that at " LSM_URL "\n"
    "or VARVE_URL. The options of serve:\n";
static const char lsm_cli_help[] =
    "usage: lsm-cli\n"
    "Reads commands for the store " CLI_DIRECTORY ", or for VARVE_URL: PUT KEY VALUE, GET KEY,\n"
    "DELETE KEY, STATS, FLUSH, COMPACT, QUIT, and all that varve help lists.\n";
static const char olive_help[] =
    "usage: olive-cli put KEY VALUE, olive-cli get KEY, olive-cli delete KEY\n"
    "Asks the server at http://127.0.0.1:7070, or at VARVE_URL.\n";

enum { ENTRIES, DIRECTORY, PORT };
static const struct flag serve_flags[] = {
    [ENTRIES] = {"max_memtable_size", FLAG_COUNT, "N",
                 "entries of a memtable; the next write flushes it", 1, 0, "1000"},
    [DIRECTORY] = {"sstable_prefix", FLAG_TEXT, "PATH", "directory of the store (default sstable)"},
    [PORT] = {"port", FLAG_COUNT, "N", "port on 127.0.0.1", 0, UINT16_MAX, "8080"},
};

/* Prints the first line of the help. */
static enum cli_exit fail_usage(const char *help)
{
    return cli_fail(CLI_USAGE, "%.*s", (int)strcspn(help, "\n"), help);
}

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
        return fail_usage(db_help);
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
    struct flag_value values[ARRAY_COUNT(serve_flags)] = {[DIRECTORY] = {.text = "sstable"}};
    struct command_line line = {serve_flags, ARRAY_COUNT(serve_flags), values};
    struct varve_error error = {0};
    char directory[TEXT_BYTES], entries[TEXT_BYTES], listen[TEXT_BYTES];
    if (flags_parse(&line, count - 1, arguments + 1, &error) != VARVE_OK)
        return cli_fail(CLI_USAGE, "%s", error.text);
    snprintf(entries, sizeof entries, "--memtable-entries=%" PRIu64, values[ENTRIES].number);
    snprintf(directory, sizeof directory, "--data-dir=%s", values[DIRECTORY].text);
    snprintf(listen, sizeof listen, "--listen=127.0.0.1:%" PRIu64, values[PORT].number);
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
    return fail_usage(lsm_help);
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
    return fail_usage(olive_help);
}

struct alias {
    const char *name, *help;
    enum cli_exit (*run)(int count, char **arguments);
};

static enum cli_exit print_help(const struct alias *alias)
{
    char line[FLAG_TEXT_BYTES];
    fputs(alias->help, stdout);
    for (size_t i = 0; alias->run == run_lsm && i < ARRAY_COUNT(serve_flags); i++)
        puts(flag_describe(&serve_flags[i], line));
    return output_end(CLI_OK);
}

bool cli_run_alias(int count, char **arguments, enum cli_exit *ret_result)
{
    static const struct alias aliases[] = {
        {"db", db_help, run_db},
        {"lsm", lsm_help, run_lsm},
        {"lsm-cli", lsm_cli_help, run_lsm_cli},
        {"olive-cli", olive_help, run_olive},
    };
    const char *name = count > 0 ? basename(arguments[0]) : "";
    for (size_t i = 0; i < ARRAY_COUNT(aliases); i++)
        if (strcmp(name, aliases[i].name) == 0) {
            /* The help stands in place of the action or of its key, but a value may be anything. */
            *ret_result = flags_ask_for_help(count < 3 ? count : 3, arguments)
                              ? print_help(&aliases[i])
                              : aliases[i].run(count, arguments);
            return true;
        }
    return false;
}
