/* The commands for keys: get, put and del. */
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/buf.h"
#include "base/escape.h"
#include "client/item.h"
#include "programs/cli/command.h"
#include "programs/cli/output.h"
#include "programs/common/key_range.h"

#define READ_BYTES ((size_t)1 << 16)
#define SHOWN_KEYS 5u

static enum varve_status take_first(void *context, const struct varve_client_item *item)
{
    return item_text_write(context, item);
}

/* Prints the item as a line of an export, for --json. */
static enum cli_exit get_json(struct cli *cli, struct varve_slice key)
{
    struct key_bound end;
    struct buf line = {0};
    key_bound_after(&end, key);
    const struct varve_client_range range = {
        .start = key, .end = key_bound_slice(&end), .limit = 1, .paged = true};
    enum varve_status status = STORE_CALL(cli->store, range, &range, take_first, &line, NULL);
    enum cli_exit result = CLI_OK;
    if (status != VARVE_OK)
        result = cli_fail_store(cli, status, &key);
    else if (line.size == 0)
        result = cli_fail_key(CLI_ABSENT, key, "there is no such key");
    else if (output_json(buf_slice(&line)) != VARVE_OK)
        result = CLI_OTHER;
    buf_deinit(&line);
    return result;
}

static enum cli_exit get(struct cli *cli, int count, char **operands)
{
    struct varve_slice key = {0}, value = {0};
    enum cli_exit result = cli_read_key(cli, operands[0], &key);
    if (result != CLI_OK || GIVEN(cli, json))
        return result != CLI_OK ? result : get_json(cli, key);
    enum varve_status status = STORE_CALL(cli->store, get, key, &value, NULL);
    if (status == VARVE_NOT_FOUND && cli->says_nil)
        return output_text("(nil)\n") == VARVE_OK ? CLI_ABSENT : CLI_OTHER;
    if (status != VARVE_OK)
        return cli_fail_store(cli, status, &key);
    status = output_value(value, GIVEN(cli, raw));
    if (status == VARVE_OK && cli->in_shell && !output_is_terminal())
        status = output_text("\n");
    return status == VARVE_OK ? CLI_OK : CLI_OTHER;
}

const struct command command_get = {
    .name = "get",
    .operands = "KEY",
    .summary = "print a value: its exact bytes, escaped on a terminal",
    .options = WITH(raw),
    .operands_min = 1,
    .operands_max = 1,
    .needs = NEEDS_STORE,
    .run = get,
};

/* Reads to the end of the file, unless no store would take so much. */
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
        else if (errno != EINTR || cli_interrupted)
            return cli_fail(CLI_USAGE, "%s: %s", name, strerror(errno));
    }
    return cli_fail(CLI_REFUSED, "the value is too large: no store takes more than %u MiB",
                    VARVE_VALUE_BYTES_MAX >> 20);
}

/* Reads the file, or standard input if `path` is NULL. */
static enum cli_exit read_value(const char *path, struct buf *value)
{
    if (path == NULL) {
        if (isatty(STDIN_FILENO) == 1)
            fprintf(stderr, "varve: the value is read from the terminal; Ctrl-D ends it\n");
        return read_to_end(STDIN_FILENO, "standard input", value);
    }

    const int fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd < 0)
        return cli_fail(CLI_USAGE, "%s: %s", path, strerror(errno));
    enum cli_exit result = read_to_end(fd, path, value);
    close(fd);
    return result;
}

static enum cli_exit put(struct cli *cli, int count, char **operands)
{
    struct varve_client_write how = {
        .ttl_ms = NUMBER_OF(cli, ttl),
        .if_absent = GIVEN(cli, if_absent),
        .if_revision = NUMBER_OF(cli, if_revision),
        .sync = cli_sync(cli),
    };
    struct varve_slice key = {0};
    struct buf bytes = {0};
    uint64_t revision = 0;
    if (count == 2 && GIVEN(cli, file))
        return cli_fail(CLI_USAGE, "use a value on the command line or --file, but not both");
    if (count == 1 && !GIVEN(cli, file) && cli->in_shell && isatty(STDIN_FILENO) != 1)
        /* Standard input carries the shell's commands, so it cannot supply the value. */
        return cli_fail(CLI_USAGE, "the value is missing");

    /* Revision 0 stands for an absent key. */
    if (GIVEN(cli, if_revision) && how.if_revision == 0)
        how.if_absent = true;

    enum cli_exit result = cli_read_key(cli, operands[0], &key);
    if (result == CLI_OK && count == 1)
        result = read_value(TEXT_OF(cli, file), &bytes);
    if (result == CLI_OK) {
        struct varve_slice value = count == 2 ? varve_slice_str(operands[1]) : buf_slice(&bytes);
        enum varve_status status = STORE_CALL(cli->store, put, key, value, &how, &revision);
        if (status != VARVE_OK)
            result = cli_fail_store(cli, status, &key);
        else if (GIVEN(cli, json))
            result = output_tree(json_pack("{s:o}", "revision", tree_uint(revision))) == VARVE_OK
                         ? CLI_OK
                         : CLI_OTHER;
    }
    buf_deinit(&bytes);
    return result;
}

const struct command command_put = {
    .name = "put",
    .operands = "KEY [VALUE]",
    .summary = "write a value; without VALUE, the bytes of --file or of standard input",
    .options = WITH(file) | WITH(ttl) | WITH(if_absent) | WITH(if_revision) | WITH(no_sync),
    .operands_min = 1,
    .operands_max = 2,
    .takes_value = true,
    .needs = NEEDS_WRITER,
    .run = put,
};

static enum varve_status show_key(void *context, const struct varve_client_item *item)
{
    char text[ESCAPE_SHORT_BYTES];
    (void)context;
    fprintf(stderr, "  %s\n", escape_short(item->key, text));
    return VARVE_OK;
}

/* Shows the first keys, and asks for confirmation. */
static enum cli_exit ask(struct cli *cli, struct varve_slice prefix, uint64_t count)
{
    const struct varve_client_range first = {
        .prefix = prefix, .keys_only = true, .paged = true, .limit = SHOWN_KEYS};
    char text[ESCAPE_SHORT_BYTES];
    fprintf(stderr, "%" PRIu64 " keys begin with \"%s\":\n", count, escape_short(prefix, text));
    enum varve_status status = STORE_CALL(cli->store, range, &first, show_key, NULL, NULL);
    if (status != VARVE_OK)
        return cli_fail_store(cli, status, NULL);
    if (count > SHOWN_KEYS)
        fprintf(stderr, "  ...\n");
    if (isatty(STDIN_FILENO) != 1)
        return cli_fail(CLI_USAGE, "nothing was deleted: add --yes to delete them");
    if (cli_confirm("Delete them?"))
        return CLI_OK;
    return cli_fail(CLI_USAGE, "nothing was deleted");
}

/* Unlike a batch, this reaches all groups of a sharded store. */
static enum varve_status delete_range(struct cli *cli, struct varve_client_op op)
{
    struct varve_client *client = cli->store->client;
    const struct varve_client_range range =
        op.kind == VARVE_CLIENT_DELETE_PREFIX
            ? (struct varve_client_range){.prefix = op.key}
            : (struct varve_client_range){.start = op.key, .end = op.end};
    return client != NULL ? varve_client_delete_range(client, &range, cli_sync(cli), NULL)
                          : STORE_CALL(cli->store, batch, &op, 1, cli_sync(cli), NULL);
}

/* No bound may be open, so all keys are those from the least to the greatest, and the greatest. */
static enum varve_status delete_all(struct cli *cli)
{
    uint8_t bytes[VARVE_KEY_BYTES_MAX];
    const struct varve_slice greatest =
        varve_slice_of(memset(bytes, 0xff, sizeof bytes), sizeof bytes);
    struct varve_client_op ops[] = {
        {.kind = VARVE_CLIENT_DELETE_RANGE, .key = varve_slice_of("", 1), .end = greatest},
        {.kind = VARVE_CLIENT_DELETE, .key = greatest},
    };
    enum varve_status status =
        STORE_CALL(cli->store, batch, ops, ARRAY_COUNT(ops), cli_sync(cli), NULL);

    /* A sharded store takes no batch that spans its groups. */
    const char *code = store_failure(cli->store)->code;
    if (status == VARVE_OK || (strcmp(code, "needs_group") != 0 && strcmp(code, "cross_slot") != 0))
        return status;
    status = delete_range(cli, ops[0]);
    return status == VARVE_OK ? STORE_CALL(cli->store, batch, &ops[1], 1, cli_sync(cli), NULL)
                              : status;
}

static enum cli_exit delete_prefix(struct cli *cli)
{
    struct varve_client_op op = {.kind = VARVE_CLIENT_DELETE_PREFIX};
    enum varve_status status = VARVE_OK;
    enum cli_exit result =
        GIVEN(cli, all) ? CLI_OK : cli_read_key(cli, TEXT_OF(cli, prefix), &op.key);
    if (op.key.size > VARVE_KEY_BYTES_MAX)
        return cli_fail(CLI_USAGE, "no key is longer than %u bytes", (unsigned)VARVE_KEY_BYTES_MAX);
    if (result == CLI_OK)
        cli_warn_of_pattern(cli, op.key);

    if (result == CLI_OK && !GIVEN(cli, yes)) {
        uint64_t count = 0;
        status =
            STORE_CALL(cli->store, count, &(struct varve_client_range){.prefix = op.key}, &count);
        if (status != VARVE_OK)
            return cli_fail_store(cli, status, NULL);
        if (count == 0)
            return cli_fail(CLI_OK, "there are no such keys");
        result = ask(cli, op.key, count);
    }
    if (result != CLI_OK)
        return result;
    status = GIVEN(cli, all) ? delete_all(cli) : delete_range(cli, op);
    return status == VARVE_OK ? CLI_OK : cli_fail_store(cli, status, NULL);
}

/* Deleting an absent key succeeds, but who names a folder or a pattern expects more. */
static void warn_of_folder(struct cli *cli, struct varve_slice key)
{
    cli_warn_of_pattern(cli, key);
    if (key.data[key.size - 1] == '/' && cli_first_key_size(cli, key) > (long)key.size)
        (void)cli_fail_key(
            CLI_OK, key, "there is no such key; del --prefix deletes the keys that begin with it");
}

static enum cli_exit del(struct cli *cli, int count, char **operands)
{
    const struct varve_client_write how = {.if_revision = NUMBER_OF(cli, if_revision),
                                           .sync = cli_sync(cli)};
    const bool has_prefix = GIVEN(cli, prefix) && TEXT_OF(cli, prefix)[0] != '\0';
    if (GIVEN(cli, prefix) && !has_prefix && !GIVEN(cli, all))
        return cli_fail(CLI_USAGE, "--prefix: it is empty; deleting all keys needs --all");
    if ((count > 0) + has_prefix + GIVEN(cli, all) != 1)
        return cli_fail(CLI_USAGE, "expected keys, or --prefix, or --all");
    if (GIVEN(cli, if_revision) && (count != 1 || how.if_revision == 0))
        return cli_fail(CLI_USAGE,
                        "--if-revision needs exactly one key and a revision of at least 1");

    if (count == 0)
        return delete_prefix(cli);
    enum cli_exit result = CLI_OK;
    for (int i = 0; result == CLI_OK && i < count; i++) {
        struct varve_slice key = {0};
        result = cli_read_key(cli, operands[i], &key);
        if (result != CLI_OK)
            break;
        warn_of_folder(cli, key);
        enum varve_status status = STORE_CALL(cli->store, delete, key, &how, NULL);
        if (status != VARVE_OK)
            result = cli_fail_store(cli, status, &key);
    }
    return result;
}

const struct command command_del = {
    .name = "del",
    .operands = "[KEY...]",
    .summary = "delete keys, or all keys with a prefix",
    .options = WITH(if_revision) | WITH(no_sync) | WITH(prefix) | WITH(all) | WITH(yes),
    .operands_max = OPERANDS_MANY,
    .needs = NEEDS_STORE,
    .run = del,
};
