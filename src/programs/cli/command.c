/* Runs a command with its options and its store, and converts failures of the store to exit
 * codes. */
#include "programs/cli/command.h"

#include <stdlib.h>
#include <string.h>

#include "base/minmax.h"
#include "os/env.h"
#include "programs/cli/output.h"
#include "programs/common/local.h"
#include "programs/common/print_line.h"
#include "json/base64.h"

#define OP_SYNTAX_BYTES 48u /* about the JSON around a key and its value */

#define OPTION_ROW(name, kind, ...) {#name, FLAG_##kind, __VA_ARGS__},
const struct flag cli_flags[OPTION_COUNT] = {CLI_OPTION_MAP(OPTION_ROW)};

const struct command_synonym command_synonyms[] = {
    {"set", "put"}, {"rm", "del"},        {"delete", "del"}, {"list", "ls"},
    {"keys", "ls"}, {"status", "health"}, {"info", "stats"}, {NULL},
};

const struct command *command_find(const struct cli *cli, const char *name)
{
    for (size_t i = 0; command_synonyms[i].name != NULL; i++)
        if (strcmp(command_synonyms[i].name, name) == 0)
            name = command_synonyms[i].command;
    for (size_t i = 0; cli->commands[i] != NULL; i++)
        if (strcmp(cli->commands[i]->name, name) == 0)
            return cli->commands[i];
    return NULL;
}

void cli_print_options(uint64_t options)
{
    char line[FLAG_TEXT_BYTES];
    for (size_t i = 0; i < OPTION_COUNT; i++) {
        if ((options >> i & 1) != 0)
            puts(flag_describe(&cli_flags[i], line));
    }
}

void command_print_help(const struct command *command)
{
    printf("usage: varve %s%s%s\n%s\n", command->name, command->operands[0] != '\0' ? " " : "",
           command->operands, command->summary);
    if (command->print_details != NULL) {
        printf("\n");
        command->print_details();
    }
    if (command->options != 0)
        printf("\n");
    cli_print_options(command->options);
}

enum cli_exit cli_fail_command(const struct cli *cli, const char *name)
{
    static const char *const of_tool[] = {"restore", "drill", "verify", "check", "repair"};
    for (size_t i = 0; i < ARRAY_COUNT(of_tool); i++)
        if (strcmp(name, of_tool[i]) == 0)
            return cli_fail(CLI_USAGE, "this is a varve-tool command: run varve-tool %s", name);
    struct similar similar = {.typed = name};
    for (size_t i = 0; cli->commands[i] != NULL; i++)
        (void)similar_offer(&similar, cli->commands[i]->name);
    if (similar.nearest != NULL && command_find(cli, name) == NULL)
        return cli_fail(CLI_USAGE, "there is no command \"%s\"; did you mean %s?", name,
                        similar.nearest);
    return cli_fail(CLI_USAGE, "there is no command \"%s\"%s help lists them", name,
                    cli->in_shell ? " here;" : "; varve");
}

static enum cli_exit exit_of(enum varve_status status, int http_status)
{
    switch (status) {
    case VARVE_OK:
        return CLI_OK;
    case VARVE_NOT_FOUND:
        return CLI_ABSENT;
    case VARVE_UNREACHABLE:
    case VARVE_CANCELLED:
        return CLI_UNREACHABLE;
    case VARVE_CONFLICT:
        return CLI_CONDITION;
    case VARVE_OUTCOME_UNKNOWN:
        return CLI_UNKNOWN;
    case VARVE_BUSY:
    case VARVE_INVALID:
    case VARVE_TOO_LARGE:
    case VARVE_EXISTS:
    case VARVE_NO_SPACE:
    case VARVE_READ_ONLY:
    case VARVE_HISTORY_GONE:
    case VARVE_HISTORY_CHANGED:
        return CLI_REFUSED;
    default:
        return http_status == 403 ? CLI_REFUSED : CLI_OTHER;
    }
}

enum cli_exit cli_fail_store(const struct cli *cli, enum varve_status status,
                             const struct varve_slice *key)
{
    const struct varve_client_failure *failure = store_failure(cli->store);
    if (status == VARVE_IO && output_has_failed()) /* output_end reports the cause */
        return CLI_OTHER;
    enum cli_exit result = exit_of(status, failure->http_status);
    const char *hint =
        failure->http_status == 401 ? " (--token-file or VARVE_CLIENT_TOKEN gives a token)" : "";
    char text[PRINT_LINE_BYTES];
    if (key != NULL && status == VARVE_CONFLICT && failure->revision != 0)
        snprintf(text, sizeof text,
                 "nothing was written: the key exists, and its revision is %" PRIu64,
                 failure->revision);
    else if (key != NULL && status == VARVE_CONFLICT && NUMBER_OF(cli, if_revision) != 0)
        snprintf(text, sizeof text, "nothing was written: there is no such key");
    else if (key != NULL && status == VARVE_NOT_FOUND)
        snprintf(text, sizeof text, "there is no such key");
    else
        snprintf(text, sizeof text, "%s%s", failure->text, hint);
    return key != NULL ? cli_fail_key(result, *key, text) : cli_fail(result, "%s", text);
}

enum cli_exit cli_fail_error(const struct varve_error *error)
{
    return cli_fail(exit_of(error->status, 0), "%s%s%s", error->path,
                    error->path[0] != '\0' ? ": " : "", error->text);
}

/* Opens the store that the options name, unless it is already open. */
static enum cli_exit cli_open(struct cli *cli, enum cli_needs needs)
{
    struct varve_client_options options;
    struct varve_options engine;
    struct varve_error error = {0};
    const char *url = TEXT_OF(cli, url);
    if (cli->store != NULL)
        return CLI_OK;

    varve_client_options_init(&options);
    varve_options_init(&engine);
    enum varve_status status = store_read_variable("VARVE_URL", &url, &error);
    options.url = url != NULL ? url : options.url;
    options.token_file = TEXT_OF(cli, token_file);
    options.ca_file = TEXT_OF(cli, cacert);
    options.insecure = GIVEN(cli, insecure);
    if (GIVEN(cli, timeout))
        options.timeout_ms = (uint32_t)NUMBER_OF(cli, timeout);
    engine.create_if_missing = needs == NEEDS_WRITER;

    if (status == VARVE_OK)
        status = url != NULL ? store_open(&options, engine, &cli->store, &error)
                             : local_open(options, &cli->store, &error);
    const bool is_server = strstr(options.url, "://") != NULL;
    if (status == VARVE_OK || (status == VARVE_NOT_FOUND && needs == NEEDS_PLACE && !is_server))
        return CLI_OK;

    /* Opening a server only checks the options: the first request connects. */
    enum cli_exit result = CLI_OTHER;
    if (is_server || status == VARVE_INVALID)
        result = CLI_USAGE;
    else if (status == VARVE_NOT_FOUND || status == VARVE_LOCKED)
        result = CLI_UNREACHABLE;
    return cli_fail(result, "%s%s%s", error.path, error.path[0] != '\0' ? ": " : "", error.text);
}

enum cli_exit cli_close(struct cli *cli)
{
    if (cli->store == NULL)
        return CLI_OK;
    enum varve_status status = store_close(cli->store);
    cli->store = NULL;
    return status == VARVE_OK
               ? CLI_OK
               : cli_fail(CLI_UNKNOWN, "closing the store failed: %s", varve_status_text(status));
}

int cli_parse(struct cli *cli, uint64_t allowed, bool stops_at_operand, int count, char **arguments)
{
    struct command_line line = {cli_flags, OPTION_COUNT, cli->options, arguments, stops_at_operand};
    struct varve_error error = {0};
    char name[FLAG_TEXT_BYTES];
    if (flags_parse(&line, count, arguments, &error) != VARVE_OK) {
        cli_fail(CLI_USAGE, "%s", error.text);
        return -1;
    }
    for (size_t i = 0; i < OPTION_COUNT; i++) {
        if (cli->options[i].text != NULL && (allowed >> i & 1) == 0) {
            cli_fail(CLI_USAGE, "%s does not apply here; help COMMAND lists the options",
                     flag_spell(&cli_flags[i], name));
            return -1;
        }
    }
    return line.operand_count;
}

enum cli_exit cli_run(struct cli *cli, const struct command *command, int count, char **arguments)
{
    char *name = arguments[0];
    if (command->takes_all) /* an option before its name would be lost */
        return cli_parse(cli, 0, false, 1, (char *[]){name}) < 0
                   ? CLI_USAGE
                   : command->run(cli, count, arguments);

    /* In a shell, the connection is that of the shell. */
    const uint64_t allowed = cli->shell != NULL ? WITH_GLOBAL & ~WITH_CONNECTION : WITH_GLOBAL;
    count = cli_parse(cli, allowed | command->options, false, count, arguments);
    if (count < 0)
        return CLI_USAGE;
    if (GIVEN(cli, help)) {
        command_print_help(command);
        return CLI_OK;
    }

    if (count < command->operands_min || count > command->operands_max)
        return cli_fail(CLI_USAGE, "usage: varve %s%s%s", command->name,
                        command->operands[0] != '\0' ? " " : "", command->operands);
    for (int i = 0; i < count; i++) {
        /* An empty operand is usually a shell variable that is not set. */
        const bool may_be_empty =
            (i == 1 && command->takes_value) || (i > 1 && command->takes_command);
        if (arguments[i][0] == '\0' && !may_be_empty)
            return cli_fail(CLI_USAGE, "%s: an argument is empty", command->name);
    }

    /* A dry run must not create a store. */
    struct cli *opener = cli->shell != NULL ? cli->shell : cli;
    const bool needs_store =
        command->needs == NEEDS_SERVER || (command->needs != NEEDS_NOTHING && !GIVEN(cli, dry_run));
    enum cli_exit result = needs_store ? cli_open(opener, command->needs) : CLI_OK;
    cli->store = opener->store;
    return result == CLI_OK ? command->run(cli, count, arguments) : result;
}

enum cli_exit cli_read_key(const struct cli *cli, const char *text, struct varve_slice *ret_key)
{
    struct buf bytes = {0};
    *ret_key = varve_slice_str(text);
    if (!GIVEN(cli, key64))
        return CLI_OK;
    enum varve_status status = base64url_decode(*ret_key, &bytes);
    if (bytes.size == 0 && ret_key->size > 0) /* only padding */
        status = VARVE_INVALID;
    if (status == VARVE_OK) {
        char *argument = (char *)(uintptr_t)text; /* a program may change its arguments */
        for (size_t i = 0; i < bytes.size; i++)
            argument[i] = (char)bytes.data[i];
        *ret_key = varve_slice_of(text, bytes.size);
    }
    buf_deinit(&bytes);
    return status == VARVE_OK ? CLI_OK : cli_fail(CLI_USAGE, "%s: not base64url", text);
}

enum cli_exit cli_read_range(struct cli *cli, int count, char **operands,
                             struct varve_client_range *ret_range)
{
    enum cli_exit result = CLI_OK;
    const char *prefix = count > 0 ? operands[0] : TEXT_OF(cli, prefix);
    if (prefix != NULL && prefix[0] == '\0')
        return cli_fail(CLI_USAGE, "--prefix: it is empty");
    if ((count > 0) + GIVEN(cli, prefix) + (GIVEN(cli, start) || GIVEN(cli, end)) > 1)
        return cli_fail(CLI_USAGE, "use one prefix, or --start and --end, but not both");
    ret_range->group = TEXT_OF(cli, group);
    if (ret_range->group != NULL && cli->store->client == NULL)
        return cli_fail(CLI_USAGE, "--group: a directory has no groups");
    if (prefix != NULL)
        result = cli_read_key(cli, prefix, &ret_range->prefix);
    if (result == CLI_OK && GIVEN(cli, start))
        result = cli_read_key(cli, TEXT_OF(cli, start), &ret_range->start);
    if (result == CLI_OK && GIVEN(cli, end))
        result = cli_read_key(cli, TEXT_OF(cli, end), &ret_range->end);
    return result;
}

static enum varve_status take_key_size(void *context, const struct varve_client_item *item)
{
    *(long *)context = (long)item->key.size;
    return VARVE_OK;
}

long cli_first_key_size(struct cli *cli, struct varve_slice prefix)
{
    const struct varve_client_range first = {
        .prefix = prefix, .limit = 1, .keys_only = true, .paged = true};
    long size = 0;
    return STORE_CALL(cli->store, range, &first, take_key_size, &size, NULL) == VARVE_OK ? size
                                                                                         : -1;
}

void cli_warn_of_pattern(struct cli *cli, struct varve_slice prefix)
{
    if (!GIVEN(cli, key64) && prefix.size > 0 && memchr(prefix.data, '*', prefix.size) != NULL &&
        cli_first_key_size(cli, prefix) == 0)
        (void)cli_fail_key(CLI_OK, prefix,
                           "no key has this prefix; * is not a wildcard, so give ls or del "
                           "--prefix only the beginning of the keys");
}

bool cli_confirm(const char *question)
{
    char answer[16] = "";
    fprintf(stderr, "%s [y/N] ", question);
    if (fgets(answer, sizeof answer, stdin) == NULL)
        fputc('\n', stderr);
    return strcasecmp(answer, "y\n") == 0 || strcasecmp(answer, "yes\n") == 0;
}

enum varve_client_sync cli_sync(const struct cli *cli)
{
    return GIVEN(cli, no_sync) ? VARVE_CLIENT_SYNC_OFF : VARVE_CLIENT_SYNC_DEFAULT;
}

static size_t op_bytes(const struct varve_client_op *op)
{
    return op->key.size + op->value.size + OP_SYNTAX_BYTES;
}

/* Drops the check and the put of each key whose check has failed. Moves the
 * others to the end, and returns their number. */
static size_t drop_kept(struct varve_client_op *ops, size_t count)
{
    size_t left = 0;
    for (size_t i = count; i >= 2; i -= 2) {
        if (!ops[i - 2].failed) {
            left += 2;
            memmove(&ops[count - left], &ops[i - 2], 2 * sizeof *ops);
        }
    }
    return left;
}

/* Writes one key without the JSON around it, which makes a value a third larger. A PUT cannot give
 * a time of change, so the key gets a new one. `check` may be NULL. */
static enum varve_status write_alone(struct cli *cli, const struct varve_client_op *check,
                                     const struct varve_client_op *op)
{
    const uint64_t now_ms = env_wall_ms(env_posix());
    struct varve_client_write how = {
        .ttl_ms = op->ttl_ms,
        .if_absent = check != NULL && check->revision == 0,
        .if_revision = check != NULL ? check->revision : 0,
        .sync = cli_sync(cli),
    };
    if (op->attributes.expires_at_ms != 0)
        how.ttl_ms = max_u64(left_of(op->attributes.expires_at_ms, now_ms), 1);
    return STORE_CALL(cli->store, put, op->key, op->value, &how, NULL);
}

/* Returns how many operations go into the next batch: those of one key at least. Each key has
 * `step` operations, of which the last is its put. */
static size_t measure_batch(const struct cli_bulk *bulk, const struct varve_client_op *ops,
                            size_t count, size_t step, size_t *ret_bytes)
{
    size_t part = step;
    *ret_bytes = op_bytes(&ops[step - 1]);
    for (; part < count; part += step) {
        const size_t bytes = *ret_bytes + op_bytes(&ops[part + step - 1]);
        if (bulk->max_bytes != 0 && bytes > bulk->max_bytes)
            break;
        *ret_bytes = bytes;
    }
    return part;
}

enum cli_exit cli_write_bulk(struct cli_bulk *bulk, struct varve_client_op *ops, size_t count)
{
    struct cli *cli = bulk->cli;
    struct store *store = cli->store;
    const size_t step = count > 0 && ops[0].kind == VARVE_CLIENT_CHECK ? 2 : 1;
    while (count > 0 && !cli_interrupted) {
        /* In a sharded store, the batch shrinks to the keys of one group. */
        size_t bytes = 0, part = measure_batch(bulk, ops, count, step, &bytes);
        enum varve_status status =
            store->client != NULL
                ? varve_client_batch_some(store->client, ops, part, cli_sync(cli), &part)
                : directory_batch(store->directory, ops, part, cli_sync(cli), NULL);

        /* The server's limit is not known, so halve the batch until it fits. */
        if (status == VARVE_TOO_LARGE && part > step) {
            bulk->max_bytes = bytes / 2;
            continue;
        }
        if (status == VARVE_TOO_LARGE) {
            status = write_alone(cli, step == 2 ? &ops[0] : NULL, &ops[step - 1]);
            ops[0].failed = status == VARVE_CONFLICT;
        }

        /* A conflict writes nothing. Drop the keys whose check has failed, and resend the rest. */
        size_t done = 0;
        if (status == VARVE_OK) {
            done = part;
            bulk->written += done / step;
        } else if (status == VARVE_CONFLICT && step == 2) {
            done = part - drop_kept(ops, part);
            bulk->kept += done / step;
        }
        if (done == 0) /* not a conflict, or the server named no keys */
            return cli_fail_store(cli, status, part == step ? &ops[0].key : NULL);

        ops += done;
        count -= done;
    }
    return count == 0 ? CLI_OK : CLI_INTERRUPTED;
}
