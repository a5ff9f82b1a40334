/*
 * varve export, batch, incr and touch. An export is the stream of GET /kv/range: one item per line,
 * and a last line with the number of items.
 */
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "client/item.h"
#include "programs/cli/command.h"
#include "programs/cli/output.h"
#include "programs/common/key_range.h"
#include "json/batch.h"
#include "json/digits.h"

#define OUTPUT_BYTES ((size_t)1 << 18)
#define READ_BYTES ((size_t)1 << 16)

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
            STORE_CALL(store, range, &range, export_item, export, ret_revision);
        if (status == VARVE_OK)
            export->is_mixed = before > 0 && *ret_revision != first_revision;
        /* The amount of skipped damage stands only in a stream's last line. */
        if (status != VARVE_UNREACHABLE || export->count == before || export->next.size == 0 ||
            range.ret_damaged != NULL || store_failure(store)->revision == 0)
            return status;

        if (before == 0)
            first_revision = store_failure(store)->revision;
        if (range.prefix.size > 0) {
            key_bound_after_prefix(&end, range.prefix);
            range = (struct varve_client_range){.end = key_bound_slice(&end), .stale = range.stale};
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

static enum varve_status print_end(struct buf *line, const struct item_end *end)
{
    struct item_writer writer;
    buf_clear(line);
    writer_init(&writer, line);
    item_write_end(&writer, end);
    enum varve_status status = writer_status(&writer);
    if (status == VARVE_OK)
        status = output_json(buf_slice(line));
    return status == VARVE_OK ? output_text("\n") : status;
}

static enum cli_exit run_export(struct cli *cli, int count, char **operands)
{
    struct export export = {0};
    struct varve_client_range range = {.stale = GIVEN(cli, stale)};
    struct item_end end = {0};
    enum cli_exit result = cli_read_range(cli, count, operands, &range);
    if (result != CLI_OK)
        return result;

    /* The total serves only the progress bar. Counting would fail at damage. */
    uint64_t total = 0;
    enum varve_status status = VARVE_OK;
    if (GIVEN(cli, skip_damaged))
        range.ret_damaged = &end.damaged;
    else if (progress_is_wanted(true))
        status = STORE_CALL(cli->store, count, &range, &total);
    if (status != VARVE_OK)
        return cli_fail_store(cli, status, NULL);

    setvbuf(stdout, NULL, _IOFBF, OUTPUT_BYTES);
    progress_begin(&export.progress, "keys", true, total);
    status = export_range(cli->store, range, &export, &end.revision);
    progress_end(&export.progress);

    /* `varve export keys.json` must not look like a backup that has worked. */
    if (status == VARVE_OK && count > 0 && export.count + end.damaged == 0) {
        if (!GIVEN(cli, key64) && looks_like_a_file(operands[0]))
            return cli_fail(CLI_USAGE, "no key begins with %s; for a file, use: varve export > %s",
                            operands[0], operands[0]);
        (void)cli_fail(CLI_OK, "the export is empty: no key begins with this prefix");
    }

    /* Only a complete export gets the last line, by which an import knows that it is whole. */
    end.count = export.count;
    if (status == VARVE_OK)
        status = print_end(&export.line, &end);
    buf_deinit(&export.line);

    if (status == VARVE_OK && export.is_mixed)
        return cli_fail(CLI_OTHER,
                        "the export is complete, but not a consistent snapshot: its reader paused "
                        "or was too slow, and the store changed meanwhile; export to a file first");
    if (status == VARVE_OK && end.damaged > 0)
        (void)cli_fail(CLI_OK, "damaged keys, blocks and files left out: %" PRIu64, end.damaged);
    return status == VARVE_OK ? CLI_OK : cli_fail_store(cli, status, NULL);
}

const struct command command_export = {
    .name = "export",
    .operands = "[PREFIX]",
    .summary = "print keys and values in the format for import",
    .options =
        WITH(prefix) | WITH(start) | WITH(end) | WITH(skip_damaged) | WITH(stale) | WITH(group),
    .operands_max = 1,
    .needs = NEEDS_STORE,
    .run = run_export,
};

/* varve batch: reads operations in the format of POST /kv/batch, one per line. */

/* Reads the file, or standard input if `path` is NULL. */
static enum cli_exit read_input(const char *path, const char *name, struct buf *text)
{
    FILE *file = path != NULL ? fopen(path, "re") : stdin;
    if (file == NULL)
        return cli_fail(CLI_USAGE, "%s: %s", name, strerror(errno));

    while (feof(file) == 0 && ferror(file) == 0 && buf_reserve(text, READ_BYTES) == VARVE_OK)
        text->size += fread(text->data + text->size, 1, READ_BYTES, file);
    enum cli_exit result =
        feof(file) != 0 ? CLI_OK : cli_fail(CLI_OTHER, "%s: %s", name, strerror(errno));

    if (path != NULL)
        (void)fclose(file); /* the file was only read */
    return result;
}

/* Prints what the server would say, with line numbers in place of JSON pointers. */
static enum cli_exit fail_input(const char *name, const struct body_refusal *refusal)
{
    if (refusal->fault != BODY_FAULT_CONTENT || refusal->error_count == 0)
        return cli_fail(refusal->fault == BODY_FAULT_NO_MEMORY ? CLI_OTHER : CLI_USAGE, "%s: %s",
                        name, refusal->detail);

    for (size_t i = 0; i < refusal->error_count; i++) {
        const struct validation_error *error = &refusal->errors[i];
        const unsigned long index = strtoul(error->pointer + strlen("/ops/"), NULL, 10);
        (void)cli_fail(CLI_USAGE, "%s: line %lu: %s", name, index + 1, error->detail);
    }
    return CLI_USAGE;
}

static void write_result(struct item_writer *writer, const struct varve_client_op *op)
{
    const struct operation_type *type = operation_type_of(op->kind);
    writer_object_begin(writer);
    writer_member_text(writer, "op", type->name);

    if (type->result == RESULT_ITEM)
        writer_member_bool(writer, "found", op->revision != 0);
    if (type->result == RESULT_ITEM && op->revision != 0) {
        writer_name(writer, "value");
        writer_base64(writer, op->value);
        writer_member_text(writer, "encoding", "base64");
        writer_member_uint(writer, "revision", op->revision);
        writer_attributes(writer, &op->attributes);
    }

    if (type->result == RESULT_TEXT) {
        writer_member_bytes_lossy(writer, "value", op->value);
        writer_member_text(writer, "encoding", "utf8");
        writer_expiry(writer, op->attributes.expires_at_ms);
    }
    writer_object_end(writer);
}

static enum varve_status print_results(const struct batch_ops *batch, uint64_t revision)
{
    struct item_writer writer;
    struct buf text = {0};
    writer_init(&writer, &text);
    writer_object_begin(&writer);
    writer_member_uint(&writer, "revision", revision);
    writer_name(&writer, "results");
    writer_array_begin(&writer);
    for (size_t i = 0; i < batch->count; i++)
        write_result(&writer, &batch->ops[i]);
    writer_array_end(&writer);
    writer_object_end(&writer);
    enum varve_status status = writer_status(&writer);
    if (status == VARVE_OK)
        status = output_json(buf_slice(&text));
    buf_deinit(&text);
    return status == VARVE_OK ? output_text("\n") : status;
}

/* `expected` has the revisions of the operations before the failure replaced them. */
static enum cli_exit fail_checks(const struct batch_ops *batch, const uint64_t *expected)
{
    for (size_t i = 0; i < batch->count; i++) {
        const struct varve_client_op *op = &batch->ops[i];
        char text[160];
        if (!op->failed)
            continue;
        if (op->kind == VARVE_CLIENT_CHECK_VALUE && op->revision != 0)
            snprintf(text, sizeof text, "operation %zu finds another value", i + 1);
        else if (op->kind != VARVE_CLIENT_CHECK)
            snprintf(text, sizeof text, "operation %zu finds no such key", i + 1);
        else
            snprintf(text, sizeof text,
                     "operation %zu expects revision %" PRIu64 ", but it is %" PRIu64 "%s", i + 1,
                     expected[i], op->revision, op->revision == 0 ? " (no such key)" : "");
        (void)cli_fail_key(CLI_CONDITION, op->key, text);
    }
    return cli_fail(CLI_CONDITION, "a check failed: nothing was written");
}

static enum cli_exit write_batch(struct cli *cli, struct batch_ops *batch)
{
    uint64_t *expected = calloc(batch->count, sizeof *expected);
    if (expected == NULL)
        return cli_fail(CLI_OTHER, "out of memory");
    for (size_t i = 0; i < batch->count; i++)
        expected[i] = batch->ops[i].revision;

    uint64_t revision = 0;
    enum cli_exit result = CLI_OK;
    enum varve_status status =
        STORE_CALL(cli->store, batch, batch->ops, batch->count, cli_sync(cli), &revision);
    if (status == VARVE_CONFLICT)
        result = fail_checks(batch, expected);
    else if (status != VARVE_OK)
        result = cli_fail_store(cli, status, NULL);
    else if (print_results(batch, revision) != VARVE_OK)
        result = CLI_OTHER;

    free(expected);
    return result;
}

static enum cli_exit run_batch(struct cli *cli, int count, char **operands)
{
    const char *path = count > 0 ? operands[0] : NULL;
    const char *name = path != NULL ? path : "standard input";
    struct buf text = {0};
    struct batch_ops batch = {0};
    struct body_refusal refusal = {0};

    /* The store has its own limit for values, which may be lower. */
    enum cli_exit result = read_input(path, name, &text);
    if (result == CLI_OK && text.size > 0 &&
        batch_parse(buf_slice(&text), BATCH_LINES, VARVE_VALUE_BYTES_MAX, &batch, &refusal) !=
            VARVE_OK)
        result = fail_input(name, &refusal);
    body_refusal_deinit(&refusal);
    buf_deinit(&text);

    if (result == CLI_OK && batch.count == 0)
        result = cli_fail(CLI_USAGE, "%s: contains no operations", name);
    if (result == CLI_OK)
        result = write_batch(cli, &batch);
    batch_ops_deinit(&batch);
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
    enum varve_status status = STORE_CALL(cli->store, batch, &op, 1, cli_sync(cli), &revision);
    if (status != VARVE_OK)
        return cli_fail_store(cli, status, &op.key);
    int64_t sum = 0;
    if (!digits_read_signed(op.value, &sum))
        return cli_fail(CLI_OTHER, "the server's sum is not a number");
    status = GIVEN(cli, json)
                 ? output_tree(json_pack("{s:o, s:o}", "value", json_sprintf("%" PRId64, sum),
                                         "revision", tree_uint(revision)))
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

/* varve touch: a batch of one touch. */

static enum cli_exit touch(struct cli *cli, int count, char **operands)
{
    struct varve_client_op op = {.kind = VARVE_CLIENT_TOUCH, .ttl_ms = NUMBER_OF(cli, ttl)};
    enum cli_exit result = cli_read_key(cli, operands[0], &op.key);
    if (result != CLI_OK)
        return result;

    uint64_t revision = 0;
    enum varve_status status = STORE_CALL(cli->store, batch, &op, 1, cli_sync(cli), &revision);
    if (status == VARVE_CONFLICT)
        return cli_fail_key(CLI_CONDITION, op.key, "nothing was written: there is no such key");
    if (status != VARVE_OK)
        return cli_fail_store(cli, status, &op.key);

    if (GIVEN(cli, json))
        status = output_tree(json_pack("{s:o}", "revision", tree_uint(revision)));
    return status == VARVE_OK ? CLI_OK : CLI_OTHER;
}

const struct command command_touch = {
    .name = "touch",
    .operands = "KEY",
    .summary = "give a key a new --ttl, or none, and keep its value",
    .options = WITH(ttl) | WITH(no_sync),
    .operands_min = 1,
    .operands_max = 1,
    .needs = NEEDS_STORE,
    .run = touch,
};
