/*
 * varve export and batch. An export is the stream of GET /kv/range: one item per line, and a last
 * line with the number of items.
 */
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "client/item.h"
#include "programs/cli/command.h"
#include "programs/cli/output.h"
#include "programs/common/key_range.h"
#include "json/digits.h"

#define OUTPUT_BYTES ((size_t)1 << 18)

struct export
{
    struct buf line;
    uint64_t count;
    struct key_bound next; /* the first key after those that are printed */
    bool is_mixed;         /* the keys come from several revisions */
    struct progress progress;
};

static enum varve_status export_item(void *context, const struct varve_client_item *item)
{
    struct export *export = context;
    enum varve_status status = item_text_write(&export->line, item);
    if (status == VARVE_OK)
        status = output_json(buf_slice(&export->line));
    key_bound_after(&export->next, item->key);
    progress_set(&export->progress, ++export->count);
    return status;
}

/* A server ends a stream whose reader pauses, because the snapshot keeps old data on its disk. So a
 * stream that brought keys is continued by another. If the cause was another, that one fails. */
static enum varve_status export_range(struct store *store, struct varve_client_range range,
                                      struct export *export, uint64_t *ret_revision)
{
    struct key_bound start, end;
    for (uint64_t before = 0, first_revision = 0;; before = export->count) {
        enum varve_status status =
            store->ops->range(store, &range, export_item, export, ret_revision);
        if (status == VARVE_OK)
            export->is_mixed = before > 0 && *ret_revision != first_revision;
        /* The amount of skipped damage stands only in a stream's last line. */
        if (status != VARVE_CLOSED || export->count == before || export->next.size == 0 ||
            range.ret_damaged != NULL || store->ops->failure(store)->revision == 0)
            return status;
        if (before == 0)
            first_revision = store->ops->failure(store)->revision;
        if (range.prefix.size > 0) {
            key_bound_after_prefix(&end, range.prefix);
            range = (struct varve_client_range){.end = key_bound_slice(&end)};
        }
        start = export->next;
        range.start = key_bound_slice(&start);
    }
}

static bool looks_like_a_file(const char *name)
{
    static const char *const endings[] = {".json", ".ndjson", ".jsonl", ".txt", ".csv",
                                          ".dump", ".bak",    ".out",   ".gz"};
    const char *ending = strrchr(name, '.');
    for (size_t i = 0; ending != NULL && i < ARRAY_COUNT(endings); i++)
        if (strcmp(ending, endings[i]) == 0)
            return true;
    return false;
}

static enum cli_exit run_export(struct cli *cli, int count, char **operands)
{
    struct export export = {0};
    struct varve_client_range range = {0};
    struct item_end end = {0};
    uint64_t total = 0;
    enum cli_exit result = cli_read_range(cli, count, operands, &range);
    enum varve_status status = VARVE_OK;
    if (GIVEN(cli, skip_damaged))
        range.ret_damaged = &end.damaged; /* no total: counting would fail at the damage */
    else if (result == CLI_OK && progress_is_wanted(true))
        status = cli->store->ops->count(cli->store, &range, &total);
    if (result != CLI_OK || status != VARVE_OK)
        return result != CLI_OK ? result : cli_fail_store(cli, status, NULL);
    setvbuf(stdout, NULL, _IOFBF, OUTPUT_BYTES);
    progress_begin(&export.progress, "keys", true, total);
    status = export_range(cli->store, range, &export, &end.revision);
    progress_end(&export.progress);
    if (status == VARVE_OK && count > 0 && export.count + end.damaged == 0) {
        if (!GIVEN(cli, key64) && looks_like_a_file(operands[0]))
            return cli_fail(CLI_USAGE, "no key begins with %s; for a file, use: varve export > %s",
                            operands[0], operands[0]);
        (void)cli_fail(CLI_OK, "the export is empty: no key begins with this prefix");
    }
    if (status == VARVE_OK) {
        struct json_writer writer;
        buf_clear(&export.line);
        json_writer_init(&writer, &export.line);
        end.count = export.count;
        item_write_end(&writer, &end);
        status = json_writer_status(&writer);
        if (status == VARVE_OK)
            status = output_json(buf_slice(&export.line));
        if (status == VARVE_OK)
            status = output_text("\n");
    }
    buf_deinit(&export.line);
    if (status == VARVE_OK && export.is_mixed)
        return cli_fail(CLI_OTHER,
                        "the export is complete, but not of one moment: its reader paused or was "
                        "too slow, and the store changed meanwhile; export to a file first");
    if (status == VARVE_OK && end.damaged > 0)
        (void)cli_fail(CLI_OK, "damaged keys, blocks and files left out: %" PRIu64, end.damaged);
    return status == VARVE_OK ? CLI_OK : cli_fail_store(cli, status, NULL);
}

const struct command command_export = {
    .name = "export",
    .operands = "[PREFIX]",
    .summary = "print keys and values in the format for import",
    .options = WITH(prefix) | WITH(start) | WITH(end) | WITH(skip_damaged),
    .operands_max = 1,
    .needs = NEEDS_STORE,
    .run = run_export,
};

/* varve batch: reads operations in the format of POST /kv/batch, one per line. */

#define OPS_MAX 10000u

struct batch {
    struct varve_client_op ops[OPS_MAX];
    json_t *lines[OPS_MAX];      /* parsed lines, which `ops` points into */
    struct buf decoded[OPS_MAX]; /* decoded keys and values, which `ops` points into */
    uint64_t expected[OPS_MAX];  /* revisions of checks; a conflict changes those in `ops` */
    size_t count;
};

static const char *const kinds[] = {"put",          "delete",       "get", "check",
                                    "delete_range", "delete_range", "add"};

/* Detects unknown members, so that a typo such as "tll" is not silently ignored. */
static bool has_other_members(json_t *line)
{
    static const char *const names[] = {"op",       "key",           "key64",    "value",
                                        "encoding", "ttl",           "revision", "expires_at",
                                        "ttl_ms",   "expires_at_ms", "by"};
    size_t known = 0;
    for (size_t i = 0; i < ARRAY_COUNT(names); i++)
        known += json_object_get(line, names[i]) != NULL;
    return known != json_object_size(line);
}

/* `line` has lost the last digits of a large number, so this parses its text again. */
static bool read_amount(struct varve_slice text, int64_t *ret_by)
{
    json_t *line = json_loadb((const char *)text.data, text.size, JSON_ALLOW_NUL, NULL);
    json_int_t by = 1;
    bool is_read = line != NULL && json_unpack(line, "{s?I}", "by", &by) == 0;
    json_decref(line);
    *ret_by = by;
    return is_read;
}

/* Like read_op. The line has a prefix or both bounds, and nothing else. */
static bool read_range_op(struct batch *batch, json_t *line)
{
    struct varve_client_op *op = &batch->ops[batch->count];
    const bool has_prefix = json_object_size(line) == 2;
    op->kind = has_prefix ? VARVE_CLIENT_DELETE_PREFIX : VARVE_CLIENT_DELETE_RANGE;
    if (json_object_size(line) > 3 ||
        item_read_bounds(line, has_prefix ? "prefix" : "start", &batch->decoded[batch->count],
                         &op->key, &op->end) != VARVE_OK ||
        op->key.size == 0 || (op->end.size == 0) != has_prefix)
        return false;
    batch->lines[batch->count++] = line;
    return true;
}

/* Adds the line's operation to the batch. Returns false if the line is not a valid operation. A
 * line without "op", such as an item of an export, is a put. */
static bool read_op(struct batch *batch, struct varve_slice text, json_t *line)
{
    struct varve_client_op *op = &batch->ops[batch->count];
    struct varve_client_item item = {0};
    const char *kind = json_string_value(json_object_get(line, "op"));
    bool has_ttl = json_object_get(line, "ttl") != NULL;
    bool has_ttl_ms = json_object_get(line, "ttl_ms") != NULL;
    uint64_t ttl_s = 0;
    size_t i = 0;
    while (kind != NULL && i < ARRAY_COUNT(kinds) && strcmp(kinds[i], kind) != 0)
        i++;
    op->kind = (enum varve_client_op_kind)i;
    if (op->kind == VARVE_CLIENT_DELETE_RANGE)
        return read_range_op(batch, line);
    const bool may_expire = op->kind == VARVE_CLIENT_PUT || op->kind == VARVE_CLIENT_ADD;
    if (op->kind == VARVE_CLIENT_ADD ? !read_amount(text, &op->by)
                                     : json_object_get(line, "by") != NULL)
        return false;
    if (i == ARRAY_COUNT(kinds) || has_other_members(line) ||
        (kind == NULL && json_object_get(line, "op") != NULL) ||
        item_read(text, line, &batch->decoded[batch->count], &item) != VARVE_OK ||
        (op->kind == VARVE_CLIENT_PUT) != (json_object_get(line, "value") != NULL) ||
        (op->kind == VARVE_CLIENT_CHECK && json_object_get(line, "revision") == NULL) ||
        !item_read_number(line, "ttl", &ttl_s) || !item_read_number(line, "ttl_ms", &op->ttl_ms) ||
        (has_ttl_ms && (!may_expire || has_ttl || op->ttl_ms < 1)) ||
        (has_ttl && (!may_expire || ttl_s < 1)))
        return false;
    op->key = item.key;
    op->value = item.value;
    batch->expected[batch->count] = op->revision =
        op->kind == VARVE_CLIENT_CHECK ? item.revision : 0;
    op->expires_at_ms = item.expires_at_ms;
    op->ttl_s = ttl_s;
    batch->lines[batch->count++] = line;
    return true;
}

static enum cli_exit read_ops(struct batch *batch, const char *path, FILE *file)
{
    char *text = NULL;
    size_t capacity = 0, counted = 0;
    ssize_t size = 0;
    enum cli_exit result = CLI_OK;
    while (result == CLI_OK && (size = getline(&text, &capacity, file)) > 0) {
        struct item_end end;
        json_t *line = json_loadb(text, (size_t)size, ITEM_JSON_FLAGS, NULL);
        if (line != NULL && batch->count > 0 && item_read_end(line, &end)) {
            json_decref(line); /* the last line of an export is not an operation */
            if (end.truncated || end.count != batch->count - counted)
                result = cli_fail(CLI_USAGE, "%s: the export is incomplete", path);
            counted = batch->count;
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
        item_write_expiry(writer, op->expires_at, op->expires_at_ms);
    }
    if (op->kind == VARVE_CLIENT_ADD) {
        json_member_bytes_lossy(writer, "value", op->value);
        json_member_text(writer, "encoding", "utf8");
        item_write_expiry(writer, op->expires_at, op->expires_at_ms);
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

static enum cli_exit fail_checks(const struct batch *batch)
{
    for (size_t i = 0; i < batch->count; i++) {
        const struct varve_client_op *op = &batch->ops[i];
        char text[160];
        if (op->kind != VARVE_CLIENT_CHECK || op->revision == batch->expected[i])
            continue;
        snprintf(text, sizeof text,
                 "operation %zu expects revision %" PRIu64 ", but it is %" PRIu64 "%s", i + 1,
                 batch->expected[i], op->revision, op->revision == 0 ? " (no such key)" : "");
        (void)cli_fail_key(CLI_CONDITION, op->key, text);
    }
    return cli_fail(CLI_CONDITION, "a check failed: nothing was written");
}

static enum cli_exit write_batch(struct cli *cli, struct batch *batch)
{
    uint64_t revision = 0;
    enum varve_status status =
        cli->store->ops->batch(cli->store, batch->ops, batch->count, cli_sync(cli), &revision);
    if (status == VARVE_CONFLICT)
        return fail_checks(batch);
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

/* varve incr: a batch of one add. */

static enum cli_exit incr(struct cli *cli, int count, char **operands)
{
    struct varve_client_op op = {.kind = VARVE_CLIENT_ADD, .ttl_ms = NUMBER_OF(cli, ttl), .by = 1};
    uint64_t revision = 0;
    if (GIVEN(cli, by) && !digits_read_signed(varve_slice_str(TEXT_OF(cli, by)), &op.by))
        return cli_fail(CLI_USAGE, "--by needs an integer, such as 5 or -1");
    enum cli_exit result = cli_read_key(cli, operands[0], &op.key);
    if (result != CLI_OK)
        return result;
    enum varve_status status = cli->store->ops->batch(cli->store, &op, 1, cli_sync(cli), &revision);
    if (status != VARVE_OK)
        return cli_fail_store(cli, status, &op.key);
    int64_t sum = 0;
    if (!digits_read_signed(op.value, &sum))
        return cli_fail(CLI_OTHER, "the server's sum is not a number");
    status =
        GIVEN(cli, json)
            ? output_format("{\"value\":\"%" PRId64 "\",\"revision\":%" PRIu64 "}\n", sum, revision)
            : output_format("%" PRId64 "\n", sum);
    return status == VARVE_OK ? CLI_OK : CLI_OTHER;
}

const struct command command_incr = {
    .name = "incr",
    .operands = "KEY",
    .summary = "add to a counter and print the sum; --ttl applies only to a new counter",
    .options = WITH(by) | WITH(ttl) | WITH(no_sync),
    .operands_min = 1,
    .operands_max = 1,
    .needs = NEEDS_WRITER,
    .run = incr,
};
