/*
 * varve export, import and batch. The format is the stream of GET /kv/range: one item per line, and
 * a last line with the number of items. Import checks that number, so that it detects a truncated
 * file. The complete items of a truncated file are still written; importing them again does no
 * harm.
 */
#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>

#include "client/item.h"
#include "programs/cli/command.h"
#include "programs/cli/output.h"
#include "programs/common/key_range.h"

#define BATCH_OPS 5000u /* keys per batch; with --if-absent each key takes two operations */
#define BATCH_BYTES ((size_t)4 << 20)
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
    .options = WITH(start) | WITH(end) | WITH(skip_damaged),
    .operands_max = 1,
    .needs = NEEDS_STORE,
    .run = run_export,
};

struct import {
    struct cli *cli;
    const char *path; /* for messages */
    uint64_t line_number;
    struct varve_slice strip, add;
    struct buf decoded; /* decoded bytes of one line */
    struct buf bytes;   /* keys and values of `ops`, in the same order */
    struct varve_client_op *ops;
    size_t count;
    uint64_t items;
    struct cli_bulk bulk;
    bool has_end;
    struct progress progress;
};

static enum cli_exit write_ops(struct import *import)
{
    struct cli *cli = import->cli;
    const uint8_t *at = import->bytes.data;
    for (size_t i = 0; i < import->count; i++) { /* reset the pointers: `bytes` may have moved */
        struct varve_client_op *op = &import->ops[i];
        op->key.data = at;
        op->value.data = at + op->key.size;
        if (op->kind == VARVE_CLIENT_PUT)
            at += op->key.size + op->value.size;
    }
    enum cli_exit result = CLI_OK;
    if (GIVEN(cli, dry_run))
        import->bulk.written = import->items;
    else
        result = cli_write_bulk(&import->bulk, import->ops, import->count);
    import->count = 0;
    buf_clear(&import->bytes);
    return result;
}

static enum cli_exit fail_line(const struct import *import, const char *what)
{
    return cli_fail(CLI_USAGE, "%s: line %" PRIu64 ": %s", import->path, import->line_number, what);
}

static enum cli_exit add_item(struct import *import, const struct varve_client_item *item)
{
    struct varve_slice key = item->key, strip = import->strip;
    bool has_check = GIVEN(import->cli, if_absent);
    if (key.size < strip.size ||
        varve_slice_compare(varve_slice_of(key.data, strip.size), strip) != 0)
        return fail_line(import, "the key does not begin with the prefix of --strip");
    key = varve_slice_of(key.data + strip.size, key.size - strip.size);
    if (key.size + import->add.size == 0)
        return fail_line(import, "the key is empty after --strip removes its prefix");
    if (buf_append_slice(&import->bytes, import->add) != VARVE_OK ||
        buf_append_slice(&import->bytes, key) != VARVE_OK ||
        buf_append_slice(&import->bytes, item->value) != VARVE_OK)
        return fail_line(import, "out of memory");
    key.size += import->add.size;
    if (has_check)
        import->ops[import->count++] =
            (struct varve_client_op){.kind = VARVE_CLIENT_CHECK, .key = key};
    import->ops[import->count++] = (struct varve_client_op){.kind = VARVE_CLIENT_PUT,
                                                            .key = key,
                                                            .value = item->value,
                                                            .expires_at_ms = item->expires_at_ms};
    import->items++;
    bool is_full =
        import->count >= (has_check ? 2 : 1) * BATCH_OPS || import->bytes.size >= BATCH_BYTES;
    return is_full ? write_ops(import) : CLI_OK;
}

static enum cli_exit take_line(struct import *import, struct varve_slice line)
{
    struct varve_client_item item = {0};
    struct item_end end = {0};
    if (import->has_end)
        return fail_line(import, "there is text after the last line of the export");
    json_t *object = json_loadb((const char *)line.data, line.size, ITEM_JSON_FLAGS, NULL);
    if (object == NULL && line.data[line.size - 1] != '\n')
        return CLI_OK; /* truncated file; read_lines reports it */
    enum cli_exit result = CLI_OK;
    if (object != NULL && item_read_end(object, &end)) {
        import->has_end = true;
        if (end.truncated)
            result = fail_line(
                import, "the export is incomplete: it was cut short by pagination or a limit");
        else if (end.count != import->items)
            result = fail_line(
                import,
                "the export is incomplete: the count in its last line does not match its keys");
    } else if (json_object_get(object, "value") == NULL ||
               item_read(line, object, &import->decoded, &item) != VARVE_OK) {
        result = fail_line(import, "expected an export item, such as "
                                   "{\"key\":\"k\",\"value\":\"v\",\"encoding\":\"utf8\"}");
    } else {
        result = add_item(import, &item);
    }
    json_decref(object);
    return result;
}

static enum cli_exit read_lines(struct import *import, FILE *file)
{
    char *line = NULL;
    size_t capacity = 0;
    ssize_t size = 0;
    uint64_t bytes = 0;
    enum cli_exit result = CLI_OK;
    while (result == CLI_OK && (size = getline(&line, &capacity, file)) > 0) {
        import->line_number++;
        bytes += (uint64_t)size;
        result = take_line(import, varve_slice_of(line, (size_t)size));
        progress_set(&import->progress, bytes);
    }
    if (result == CLI_OK && ferror(file) != 0)
        result = cli_fail(CLI_OTHER, "%s: %s", import->path, strerror(errno));
    free(line);
    if (result == CLI_OK)
        result = write_ops(import);
    if (result == CLI_OK && !import->has_end)
        result = cli_fail(CLI_OTHER,
                          "%s: the export is incomplete: its last line, {\"count\":N}, is missing",
                          import->path);
    return result;
}

static enum cli_exit run_import(struct cli *cli, int count, char **operands)
{
    struct import import = {
        .cli = cli, .bulk.cli = cli, .path = count > 0 ? operands[0] : "standard input"};
    struct stat info = {0};
    FILE *file = count > 0 ? fopen(operands[0], "re") : stdin;
    if (file == NULL || fstat(fileno(file), &info) != 0)
        return cli_fail(CLI_USAGE, "%s: %s", import.path, strerror(errno));
    import.ops = calloc(2 * BATCH_OPS, sizeof *import.ops);
    enum cli_exit result = import.ops != NULL ? CLI_OK : cli_fail(CLI_OTHER, "out of memory");
    if (result == CLI_OK && GIVEN(cli, strip))
        result = cli_read_key(cli, TEXT_OF(cli, strip), &import.strip);
    if (result == CLI_OK && GIVEN(cli, add))
        result = cli_read_key(cli, TEXT_OF(cli, add), &import.add);
    progress_begin(&import.progress, "bytes", false,
                   S_ISREG(info.st_mode) ? (uint64_t)info.st_size : 0);
    if (result == CLI_OK)
        result = read_lines(&import, file);
    progress_end(&import.progress);
    fprintf(stderr, "%" PRIu64 " keys %s, %" PRIu64 " existing ones kept\n", import.bulk.written,
            GIVEN(cli, dry_run) ? "would be written" : "written", import.bulk.kept);
    if (file != stdin)
        (void)fclose(file); /* the file was only read */
    buf_deinit(&import.decoded);
    buf_deinit(&import.bytes);
    free(import.ops);
    return result;
}

const struct command command_import = {
    .name = "import",
    .operands = "[FILE]",
    .summary = "import exported keys from a file or standard input",
    .options = WITH(strip) | WITH(add) | WITH(if_absent) | WITH(dry_run) | WITH(no_sync),
    .operands_max = 1,
    .needs = NEEDS_WRITER,
    .run = run_import,
};

/* varve batch: reads operations in the format of POST /kv/batch, one per line. */

#define OPS_MAX 10000u

struct batch {
    struct varve_client_op ops[OPS_MAX];
    json_t *lines[OPS_MAX];      /* parsed lines, which `ops` points into */
    struct buf decoded[OPS_MAX]; /* decoded keys and values, which `ops` points into */
    size_t count;
};

static const char *const kinds[] = {"put",   "delete",       "get",
                                    "check", "delete_range", "delete_range"};

/* Detects unknown members, so that a typo such as "tll" is not silently ignored. */
static bool has_other_members(json_t *line)
{
    static const char *const names[] = {"op",  "key",      "key64",      "value",  "encoding",
                                        "ttl", "revision", "expires_at", "ttl_ms", "expires_at_ms"};
    size_t known = 0;
    for (size_t i = 0; i < ARRAY_COUNT(names); i++)
        known += json_object_get(line, names[i]) != NULL;
    return known != json_object_size(line);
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
    if (i == ARRAY_COUNT(kinds) || has_other_members(line) ||
        (kind == NULL && json_object_get(line, "op") != NULL) ||
        item_read(text, line, &batch->decoded[batch->count], &item) != VARVE_OK ||
        (op->kind == VARVE_CLIENT_PUT) != (json_object_get(line, "value") != NULL) ||
        (op->kind == VARVE_CLIENT_CHECK && json_object_get(line, "revision") == NULL) ||
        !item_read_number(line, "ttl", &ttl_s) || !item_read_number(line, "ttl_ms", &op->ttl_ms) ||
        (has_ttl_ms && (op->kind != VARVE_CLIENT_PUT || has_ttl || op->ttl_ms < 1)) ||
        (has_ttl && (op->kind != VARVE_CLIENT_PUT || ttl_s < 1)))
        return false;
    op->key = item.key;
    op->value = item.value;
    op->revision = op->kind == VARVE_CLIENT_CHECK ? item.revision : 0;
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
