/* The commands for one key: get, ttl, put, and patch. */
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#include "base/buf.h"
#include "base/text/shell_quote.h"
#include "client/items/item_json.h"
#include "client/server_clock.h"
#include "programs/cli/command.h"
#include "programs/cli/import/input.h"
#include "programs/cli/output.h"
#include "programs/common/key_successor.h"
#include "json/body_validator.h"

#define READ_BYTES ((size_t)1 << 16)

static enum varve_status format_item(void *context, const struct varve_client_item *item)
{
    return item_text_write(context, item, VALUE_BASE64);
}

static enum varve_status format_encoded_item(void *context, const struct varve_client_item *item)
{
    return item_text_write_encoded(context, item);
}

/* Passes the key's item to `each`, if there is one. It reads a range that holds only this key,
 * because a get does not return the attributes. */
static enum varve_status read_item(struct cli *cli, struct varve_slice key, bool keys_only,
                                   varve_client_item_fn each, void *context)
{
    struct key_bound end;
    key_bound_after(&end, key);
    const struct varve_client_range range = {.start = key,
                                             .end = key_bound_slice(&end),
                                             .limit = 1,
                                             .keys_only = keys_only,
                                             .paged = true};
    return STORE_CALL(cli->store, range, &range, each, context, NULL);
}

/* Runs `varve get --json`: prints the key as a line of an export. */
static enum cli_exit get_json(struct cli *cli, struct varve_slice key)
{
    struct buf line = {0};
    store_set_keeps_base64(cli->store, true);
    const varve_client_item_fn format =
        store_keeps_base64(cli->store) ? format_encoded_item : format_item;
    const enum varve_status status = read_item(cli, key, /* keys_only */ false, format, &line);
    store_set_keeps_base64(cli->store, false);

    enum cli_exit result = CLI_OK;
    if (status != VARVE_OK)
        result = cli_fail_store(cli, status, &key);
    else if (line.size == 0)
        result = cli_fail_key(CLI_ABSENT, key, "there is no such key");
    else
        result = output_exit_status(output_json(buf_slice(&line)));
    buf_deinit(&line);
    return result;
}

/* Runs `varve get`: prints the value of one key. */
static enum cli_exit get(struct cli *cli, int count, char **operands)
{
    struct varve_slice key = {0}, value = {0};
    if (!cli_read_key(cli, operands[0], &key))
        return CLI_USAGE;
    if (GIVEN(cli, json))
        return get_json(cli, key);

    enum varve_status status = STORE_CALL(cli->store, get, key, &value, NULL);
    if (status == VARVE_NOT_FOUND && cli->is_upper_case) /* for the shell's GET, no failure */
        return output_exit_status(output_text("(nil)\n"));
    if (status != VARVE_OK)
        return cli_fail_store(cli, status, &key);

    /* In the shell each value ends with a line feed. On a terminal, output_value has added it. */
    status = output_value(value, GIVEN(cli, raw));
    if (status == VARVE_OK && cli->in_shell && !output_is_terminal())
        status = output_text("\n");
    return output_exit_status(status);
}

const struct cli_command command_get = {
    .name = "get",
    .operands = "KEY",
    .summary = "print a value: its exact bytes, escaped on a terminal",
    .options = WITH(raw),
    .operands_min = 1,
    .operands_max = 1,
    .needs = NEEDS_STORE,
    .run = get,
};

/* Copies an item. Only its numbers stay valid. */
static enum varve_status save_item(void *context, const struct varve_client_item *item)
{
    *(struct varve_client_item *)context = *item;
    return VARVE_OK;
}

/* Returns the Unix time of the store's last response. A server's own clock counts, because this
 * machine's may differ from it. */
static int64_t time_of_response(const struct store *store)
{
    const int64_t seconds = store->client != NULL ? server_clock_last_date_s(store->client) : -1;
    return seconds >= 0 ? seconds : time(NULL);
}

/* Runs `varve ttl`: prints the seconds until a key expires, or like Redis -1 if it never does. */
static enum cli_exit ttl(struct cli *cli, int count, char **operands)
{
    struct varve_slice key = {0};
    struct varve_client_item item = {0};
    if (!cli_read_key(cli, operands[0], &key))
        return CLI_USAGE;
    const enum varve_status status = read_item(cli, key, /* keys_only */ true, save_item, &item);
    if (status != VARVE_OK)
        return cli_fail_store(cli, status, &key);
    if (item.revision == 0)
        return cli_fail_key(CLI_ABSENT, key, "there is no such key");

    /* The number is JSON too, so --json changes nothing. */
    const uint64_t expires_at_ms = item.attributes.expires_at_ms;
    if (expires_at_ms == 0)
        return output_exit_status(output_text("-1\n"));
    const uint64_t left_s = left_of(expires_at_ms / 1000, (uint64_t)time_of_response(cli->store));
    return output_exit_status(output_format("%" PRIu64 "\n", left_s));
}

const struct cli_command command_ttl = {
    .name = "ttl",
    .operands = "KEY",
    .summary = "print the seconds until a key expires, or -1 if it never does",
    .operands_min = 1,
    .operands_max = 1,
    .needs = NEEDS_STORE,
    .run = ttl,
};

/* Appends the rest of the file to `value`. Fails as soon as that is larger than any store accepts.
 * `name` stands for the file in messages. */
static enum cli_exit read_to_end(int fd, const char *name, struct buf *value)
{
    while (value->size <= VARVE_VALUE_BYTES_MAX) {
        if (buf_reserve(value, READ_BYTES) != VARVE_OK)
            return cli_fail(CLI_OTHER, "%s: out of memory", name);

        const ssize_t size = read(fd, value->data + value->size, READ_BYTES);
        if (size == 0)
            return CLI_OK;
        if (size > 0)
            value->size += (size_t)size;
        else if (errno != EINTR || cli_interrupted) /* retry after a signal, except Ctrl-C */
            return cli_fail(CLI_USAGE, "%s: %s", name, strerror(errno));
    }
    return cli_fail(CLI_REFUSED, "the value is too large: no store accepts more than %u MiB",
                    VARVE_VALUE_BYTES_MAX >> 20);
}

/* Reads the file, or standard input if `path` is NULL. */
static enum cli_exit read_value(const char *path, struct buf *value)
{
    if (path == NULL) {
        if (isatty(STDIN_FILENO) == 1)
            fprintf(stderr, "varve: reading the value from the terminal; press Ctrl-D to finish\n");
        return read_to_end(STDIN_FILENO, "standard input", value);
    }

    const int fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd < 0)
        return cli_fail(CLI_USAGE, "%s: %s", path, strerror(errno));
    enum cli_exit result = read_to_end(fd, path, value);
    close(fd);
    return result;
}

static enum cli_exit report_write(struct cli *cli, enum varve_status status, struct varve_slice key,
                                  uint64_t revision)
{
    if (status != VARVE_OK)
        return cli_fail_store(cli, status, &key);
    if (!GIVEN(cli, json))
        return CLI_OK;
    return output_exit_status(output_tree(json_pack("{s:o}", "revision", tree_uint(revision))));
}

/* Checks that the value, which messages call `what`, has exactly one source. */
static enum cli_exit check_value_source(const struct cli *cli, int count, const char *what)
{
    if (count == 2 && GIVEN(cli, file))
        return cli_fail(CLI_USAGE, "use a %s on the command line or --file, but not both", what);
    /* Standard input carries the shell's script, so it cannot supply the value. */
    if (count == 1 && !GIVEN(cli, file) && cli->in_shell && isatty(STDIN_FILENO) != 1)
        return cli_fail(CLI_USAGE, "the %s is missing", what);
    return CLI_OK;
}

/* Puts the value with the time to live and the conditions that the options give. */
static enum cli_exit write_value(struct cli *cli, struct varve_slice key, struct varve_slice value)
{
    /* Revision 0 stands for an absent key. */
    const bool expects_absent = GIVEN(cli, if_revision) && NUMBER_OF(cli, if_revision) == 0;
    const struct varve_client_write how = {
        .ttl_ms = NUMBER_OF(cli, ttl),
        .if_absent = GIVEN(cli, if_absent) || expects_absent,
        .if_revision = NUMBER_OF(cli, if_revision),
        .sync = cli_sync(cli),
    };
    uint64_t revision = 0;
    const enum varve_status status = STORE_CALL(cli->store, put, key, value, &how, &revision);
    return report_write(cli, status, key, revision);
}

/* Puts a value from the command line. Other programs read standard input for -, and a file for
 * @FILE. Either could also be the value itself, so they are refused unless they follow --. */
static enum cli_exit put_operand(struct cli *cli, struct varve_slice key, const char *value)
{
    if (!cli->has_double_dash && strcmp(value, "-") == 0)
        return cli_fail(CLI_USAGE,
                        "to store standard input, omit the -; to store a dash, use: put KEY -- -");

    char file_word[SHELL_WORD_BYTES], value_word[SHELL_WORD_BYTES];
    if (!cli->has_double_dash && value[0] == '@' && access(value + 1, F_OK) == 0)
        return cli_fail(
            CLI_USAGE, "to store the file, use --file %s; to store this text, use: put KEY -- %s",
            shell_quote(value + 1, "FILE", file_word), shell_quote(value, "VALUE", value_word));
    return write_value(cli, key, varve_slice_str(value));
}

/* Runs `varve put`. The value is the second operand, or comes from --file or standard input. */
static enum cli_exit put(struct cli *cli, int count, char **operands)
{
    struct varve_slice key = {0};
    if (check_value_source(cli, count, "value") != CLI_OK || !cli_read_key(cli, operands[0], &key))
        return CLI_USAGE;
    if (count == 2)
        return put_operand(cli, key, operands[1]);

    struct buf value = {0};
    enum cli_exit result = read_value(TEXT_OF(cli, file), &value);
    const bool looks_like_assignment =
        value.size == 0 && !GIVEN(cli, file) && memchr(key.data, '=', key.size) != NULL;
    if (result == CLI_OK && looks_like_assignment)
        result = cli_fail_key(
            CLI_USAGE, key,
            "the value is missing: use put KEY VALUE, or put KEY \"\" for an empty one");
    if (result == CLI_OK)
        result = write_value(cli, key, buf_slice(&value));
    buf_deinit(&value);
    return result;
}

const struct cli_command command_put = {
    .name = "put",
    .operands = "KEY [VALUE]",
    .summary = "write a value; without VALUE, read it from --file or standard input",
    .options = WITH(file) | WITH(ttl) | WITH(if_absent) | WITH(if_revision) | WITH(no_sync),
    .operands_min = 1,
    .operands_max = 2,
    .takes_value = true,
    .destroys_data = true,
    .needs = NEEDS_WRITER,
    .run = put,
};

enum cli_exit cli_check_patch(struct varve_slice key, struct varve_slice json)
{
    struct scanner scanner = scanner_of(json);
    if (scanner_is_next(&scanner, '{'))
        return CLI_OK;
    return cli_fail_key(CLI_USAGE, key,
                        "the patch must be a JSON object; to replace the whole value, use put");
}

/* Prints why document_check has rejected the patch. */
static enum cli_exit fail_invalid_patch(struct varve_slice json, bool is_argument)
{
    struct validator validator = {.body = json};
    json_t *tree = NULL;
    const char *cause = validator.refusal.detail;
    if (text_is_blank(json))
        cause = "the input is empty";
    else if (text_has_nul(json))
        cause = "the input has NUL bytes, as UTF-16 does; convert it to UTF-8";
    else if (validator_parse(&validator, json, &tree) == VARVE_OK) /* jansson's limits are higher */
        cause = "the input is nested too deeply or has too many fields";

    cli_note("the patch is not valid JSON: %s%s", cause,
             is_argument ? "; quote it, as in '{\"age\":37}'" : "");
    json_decref(tree);
    body_refusal_deinit(&validator.refusal);
    return CLI_USAGE;
}

/* Runs `varve patch`. The patch is the second operand, or comes from --file or standard input. */
static enum cli_exit patch(struct cli *cli, int count, char **operands)
{
    const struct varve_client_write how = {.if_revision = NUMBER_OF(cli, if_revision),
                                           .sync = cli_sync(cli)};
    if (GIVEN(cli, if_revision) && how.if_revision == 0)
        return cli_fail(CLI_USAGE, "--if-revision needs a revision of at least 1");
    struct varve_slice key = {0};
    if (check_value_source(cli, count, "patch") != CLI_OK || !cli_read_key(cli, operands[0], &key))
        return CLI_USAGE;

    [[gnu::cleanup(buf_deinit)]] struct buf input = {0};
    const enum cli_exit result = count == 1 ? read_value(TEXT_OF(cli, file), &input) : CLI_OK;
    if (result != CLI_OK)
        return result;
    const struct varve_slice json =
        skip_byte_order_mark(count == 1 ? buf_slice(&input) : varve_slice_str(operands[1]));
    if (document_check(json) == VARVE_INVALID)
        return fail_invalid_patch(json, /* is_argument */ count == 2);
    if (cli_check_patch(key, json) != CLI_OK)
        return CLI_USAGE;

    uint64_t revision = 0;
    const enum varve_status status = STORE_CALL(cli->store, patch, key, json, &how, &revision);
    return report_write(cli, status, key, revision);
}

const struct cli_command command_patch = {
    .name = "patch",
    .operands = "KEY [JSON]",
    .summary = "change fields of a JSON value by a merge patch; null removes a field",
    .options = WITH(file) | WITH(if_revision) | WITH(no_sync),
    .operands_min = 1,
    .operands_max = 2,
    .destroys_data = true,
    .needs = NEEDS_STORE,
    .run = patch,
};
