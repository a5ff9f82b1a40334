/* varve batch: reads operations in the format of POST /kv/batch, one per line. */
#include <errno.h>
#include <string.h>

#include "programs/cli/command.h"
#include "programs/cli/item_text.h"
#include "programs/cli/output.h"

#include <stdlib.h>

#define OPS_MAX 10000u

struct batch {
    struct varve_client_op ops[OPS_MAX];
    json_t *lines[OPS_MAX];      /* parsed lines, which `ops` points into */
    struct buf decoded[OPS_MAX]; /* decoded keys and values, which `ops` points into */
    size_t count;
};

static const char *const kinds[] = {"put", "delete", "get", "check"};

/* Detects unknown members, so that a typo such as "tll" is not silently ignored. */
static bool has_other_members(json_t *line)
{
    static const char *const names[] = {"op",       "key", "key64",    "value",
                                        "encoding", "ttl", "revision", "expires_at"};
    size_t known = 0;
    for (size_t i = 0; i < ARRAY_COUNT(names); i++)
        known += json_object_get(line, names[i]) != NULL;
    return known != json_object_size(line);
}

/* Adds the line's operation to the batch. Returns false if the line is not a valid operation. A
 * line without "op", such as an item of an export, is a put. */
static bool read_op(struct batch *batch, struct varve_slice text, json_t *line)
{
    struct varve_client_op *op = &batch->ops[batch->count];
    struct varve_client_item item = {0};
    const char *kind = json_string_value(json_object_get(line, "op"));
    bool has_ttl = json_object_get(line, "ttl") != NULL;
    uint64_t ttl_s = 0;
    size_t i = 0;
    while (kind != NULL && i < ARRAY_COUNT(kinds) && strcmp(kinds[i], kind) != 0)
        i++;
    op->kind = (enum varve_client_op_kind)i;
    if (i == ARRAY_COUNT(kinds) || has_other_members(line) ||
        (kind == NULL && json_object_get(line, "op") != NULL) ||
        item_read(text, line, &batch->decoded[batch->count], &item) != VARVE_OK ||
        (op->kind == VARVE_CLIENT_PUT) != (json_object_get(line, "value") != NULL) ||
        (op->kind == VARVE_CLIENT_CHECK && json_object_get(line, "revision") == NULL) ||
        !item_read_number(line, "ttl", &ttl_s) ||
        (has_ttl && (op->kind != VARVE_CLIENT_PUT || ttl_s < 1)))
        return false;
    op->key = item.key;
    op->value = item.value;
    op->revision = op->kind == VARVE_CLIENT_CHECK ? item.revision : 0;
    op->expires_at = item.expires_at;
    op->ttl_s = ttl_s;
    batch->lines[batch->count++] = line;
    return true;
}

static enum cli_exit read_ops(struct batch *batch, const char *path, FILE *file)
{
    char *text = NULL;
    size_t capacity = 0;
    ssize_t size = 0;
    enum cli_exit result = CLI_OK;
    while (result == CLI_OK && (size = getline(&text, &capacity, file)) > 0) {
        struct item_end end;
        json_t *line = json_loadb(text, (size_t)size, ITEM_JSON_FLAGS, NULL);
        if (line != NULL && batch->count > 0 && item_read_end(line, &end)) {
            json_decref(line); /* the last line of an export is not an operation */
            continue;
        }
        if (batch->count == OPS_MAX)
            result = cli_fail(CLI_USAGE, "%s: a batch has at most %u operations", path, OPS_MAX);
        else if (line == NULL || !read_op(batch, varve_slice_of(text, (size_t)size), line))
            result =
                cli_fail(CLI_USAGE,
                         "%s: line %zu is not an operation, such as "
                         "{\"op\":\"put\",\"key\":\"k\",\"value\":\"v\",\"encoding\":\"utf8\"}",
                         path, batch->count + 1);
        if (result != CLI_OK)
            json_decref(line);
    }
    free(text);
    if (result == CLI_OK && ferror(file) != 0)
        result = cli_fail(CLI_OTHER, "%s: %s", path, strerror(errno));
    return result;
}

static void write_result(struct json_writer *writer, const struct varve_client_op *op)
{
    json_write_object_begin(writer);
    json_member_text(writer, "op", kinds[op->kind]);
    if (op->kind == VARVE_CLIENT_GET)
        json_member_bool(writer, "found", op->revision != 0);
    if (op->kind == VARVE_CLIENT_GET && op->revision != 0) {
        json_write_name(writer, "value");
        json_write_base64(writer, op->value);
        json_member_text(writer, "encoding", "base64");
        json_member_uint(writer, "revision", op->revision);
        if (op->expires_at != 0)
            json_member_uint(writer, "expires_at", op->expires_at);
    }
    json_write_object_end(writer);
}

static enum varve_status print_results(const struct batch *batch, uint64_t revision)
{
    struct json_writer writer;
    struct buf text = {0};
    json_writer_init(&writer, &text);
    json_write_object_begin(&writer);
    json_member_uint(&writer, "revision", revision);
    json_write_name(&writer, "results");
    json_write_array_begin(&writer);
    for (size_t i = 0; i < batch->count; i++)
        write_result(&writer, &batch->ops[i]);
    json_write_array_end(&writer);
    json_write_object_end(&writer);
    enum varve_status status = json_writer_status(&writer);
    if (status == VARVE_OK)
        status = output_json(buf_slice(&text));
    buf_deinit(&text);
    return status == VARVE_OK ? output_text("\n") : status;
}

static enum cli_exit write_batch(struct cli *cli, struct batch *batch)
{
    uint64_t revision = 0;
    enum varve_status status =
        cli->store->ops->batch(cli->store, batch->ops, batch->count, cli_sync(cli), &revision);
    if (status == VARVE_CONFLICT)
        return cli_fail(CLI_CONDITION, "a check failed: nothing was written");
    if (status != VARVE_OK)
        return cli_fail_store(cli, status, NULL);
    return print_results(batch, revision) == VARVE_OK ? CLI_OK : CLI_OTHER;
}

static enum cli_exit run_batch(struct cli *cli, int count, char **operands)
{
    const char *path = count > 0 ? operands[0] : "standard input";
    struct batch *batch = calloc(1, sizeof *batch);
    if (batch == NULL)
        return cli_fail(CLI_OTHER, "out of memory");
    FILE *file = count > 0 ? fopen(path, "re") : stdin;
    if (file == NULL) {
        free(batch);
        return cli_fail(CLI_USAGE, "%s: %s", path, strerror(errno));
    }
    enum cli_exit result = read_ops(batch, path, file);
    if (result == CLI_OK && batch->count == 0)
        result = cli_fail(CLI_USAGE, "%s: contains no operations", path);
    if (result == CLI_OK)
        result = write_batch(cli, batch);
    for (size_t i = 0; i < OPS_MAX; i++) {
        json_decref(batch->lines[i]);
        buf_deinit(&batch->decoded[i]);
    }
    free(batch);
    if (file != stdin)
        (void)fclose(file); /* the file was only read */
    return result;
}

const struct command command_batch = {
    .name = "batch",
    .operands = "[FILE]",
    .summary = "apply operations atomically, one JSON object per line",
    .options = WITH(no_sync),
    .operands_max = 1,
    .needs = NEEDS_WRITER,
    .run = run_batch,
};
