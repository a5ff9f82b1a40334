/*
 * varve import: reads exports, CSV or a directory of files, and writes their keys in batches. One
 * batch is filled while a thread sends the one before, so batches commit in the order of the input.
 * The last line of an export has the number of its items, which shows whether the file is whole.
 * The complete items of a truncated file are still written; importing them again does no harm.
 */
#include <assert.h>
#include <errno.h>
#include <fts.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>

#include "base/slice.h"
#include "client/item.h"
#include "os/env.h"
#include "os/sync.h"
#include "programs/cli/command.h"
#include "programs/cli/output.h"
#include "json/batch.h"
#include "json/scanner.h"

#define BATCH_KEYS 5000u /* with --if-absent each key takes two operations */
#define BATCH_BYTES ((size_t)4 << 20)
#define READ_BYTES ((size_t)1 << 16)
#define BYTE_ORDER_MARK "\xef\xbb\xbf"

struct batch {
    struct buf bytes; /* keys and values of `ops`, in the same order */
    struct varve_client_op ops[2 * BATCH_KEYS];
    size_t count;
};

/* The thread that writes one batch. While `is_running`, it owns the other members and the store. */
struct sender {
    pthread_t thread;
    bool is_running;
    struct batch *batch;
    struct cli_bulk bulk;
    enum cli_exit result;
};

struct import {
    struct cli *cli;
    const char *path;     /* for messages */
    uint64_t line_number; /* 0 for the files of a directory */
    struct varve_slice strip, add;
    struct buf decoded; /* key and value of one item */
    struct batch batches[2], *batch;
    struct sender sender;
    uint64_t items;   /* read since the previous line with a count; exports may be concatenated */
    bool is_complete; /* the input may end here: it is no export, or such a line came last */
    uint64_t expired; /* keys that were left out */
    struct progress progress;
};

static void *send_batch(void *context)
{
    struct sender *sender = context;
    struct batch *batch = sender->batch;
    sender->result = cli_write_bulk(&sender->bulk, batch->ops, batch->count);
    return NULL;
}

/* Waits until the sender has written its batch, if it has one, and returns the result of that. */
static enum cli_exit sender_wait(struct sender *sender)
{
    if (sender->is_running)
        pthread_join(sender->thread, NULL);
    sender->is_running = false;
    return sender->result;
}

/* With --if-absent, a check that the key is absent precedes each put. */
static size_t ops_per_key(const struct import *import)
{
    return GIVEN(import->cli, if_absent) ? 2 : 1;
}

/* Hands the current batch to the sender thread, as soon as that has written the previous one. Then
 * switches to the other batch, and empties it. Fails if the previous batch has failed. */
static enum cli_exit submit_batch(struct import *import)
{
    struct sender *sender = &import->sender;
    struct batch *batch = import->batch;

    /* Point the operations into `bytes` only now, because it moves while it grows. A check shares
     * its key with the put that follows it. */
    const uint8_t *at = batch->bytes.data;
    for (size_t i = 0; i < batch->count; i++) {
        struct varve_client_op *op = &batch->ops[i];
        op->key.data = at;
        op->value.data = at + op->key.size;
        if (op->kind == VARVE_CLIENT_PUT)
            at += op->key.size + op->value.size;
    }

    if (sender_wait(sender) != CLI_OK)
        return sender->result;
    sender->batch = batch;
    if (GIVEN(import->cli, dry_run))
        sender->bulk.written += batch->count / ops_per_key(import);
    else if (thread_start(&sender->thread, send_batch, sender) == VARVE_OK)
        sender->is_running = true;
    else
        send_batch(sender); /* without a thread, write it here */

    import->batch = batch == &import->batches[0] ? &import->batches[1] : &import->batches[0];
    import->batch->count = 0;
    buf_clear(&import->batch->bytes);
    return CLI_OK;
}

static enum cli_exit fail_input(const struct import *import, const char *what)
{
    if (import->line_number == 0)
        return cli_fail(CLI_USAGE, "%s: %s", import->path, what);
    return cli_fail(CLI_USAGE, "%s: line %" PRIu64 ": %s", import->path, import->line_number, what);
}

/* Applies --strip and --add to the key of `put`, and copies it with its value into the current
 * batch. Submits the batch when it is full. */
static enum cli_exit add_put(struct import *import, struct varve_client_op put)
{
    struct batch *batch = import->batch;
    struct varve_slice key = put.key;
    if (!slice_begins(key, import->strip))
        return fail_input(import, "the key does not begin with the prefix of --strip");
    key = slice_skip(key, import->strip.size);
    if (key.size + import->add.size == 0)
        return fail_input(import, "the key is empty after --strip removes its prefix");
    import->items++;
    import->is_complete = false;

    /* Leave out a key that has expired: writing it would delete a live key of the same name. */
    if (put.attributes.expires_at_ms != 0 &&
        put.attributes.expires_at_ms <= env_wall_ms(env_posix())) {
        import->expired++;
        return CLI_OK;
    }

    if (buf_append_slice(&batch->bytes, import->add) != VARVE_OK ||
        buf_append_slice(&batch->bytes, key) != VARVE_OK ||
        buf_append_slice(&batch->bytes, put.value) != VARVE_OK)
        return fail_input(import, "out of memory");
    key.size += import->add.size; /* submit_batch sets the pointers */
    if (GIVEN(import->cli, if_absent))
        batch->ops[batch->count++] =
            (struct varve_client_op){.kind = VARVE_CLIENT_CHECK, .key = key};
    put.key = key;
    batch->ops[batch->count++] = put;

    if (batch->count >= ops_per_key(import) * BATCH_KEYS || batch->bytes.size >= BATCH_BYTES)
        return submit_batch(import);
    return CLI_OK;
}

static enum cli_exit add_item(struct import *import, const struct varve_client_item *item)
{
    return add_put(import, (struct varve_client_op){.kind = VARVE_CLIENT_PUT,
                                                    .key = item->key,
                                                    .value = item->value,
                                                    .attributes = item->attributes});
}

static struct varve_slice skip_byte_order_mark(struct varve_slice text)
{
    const struct varve_slice mark = varve_slice_str(BYTE_ORDER_MARK);
    return slice_begins(text, mark) ? slice_skip(text, mark.size) : text;
}

/* Exports */

/* Guesses the format of an input whose first line is no item, and returns advice on how to import
 * it. Returns NULL if it has no guess. */
static const char *hint_for_other_format(struct varve_slice line)
{
    static const char *const beginnings[][2] = {
        {"\x1f\x8b", "this is compressed: use gzip -dc FILE | varve import"},
        {"\x28\xb5\x2f\xfd", "this is compressed: use zstd -dc FILE | varve import"},
        {"\xff\xfe", "this is UTF-16: use iconv -f utf-16 -t utf-8 FILE | varve import"},
        {"\xfe\xff", "this is UTF-16: use iconv -f utf-16 -t utf-8 FILE | varve import"},
        {"{\n", "an item must be on one line: use jq -c . FILE | varve import"},
        {"{\r\n", "an item must be on one line: use jq -c . FILE | varve import"},
        {"[",
         "this is a JSON array; varve help import shows the format. For an export of Consul, use "
         "jq -c '(.[] | {key, value}), {count: length}' FILE | varve import (see migration.md)"},
    };
    for (size_t i = 0; i < ARRAY_COUNT(beginnings); i++)
        if (slice_begins(line, varve_slice_str(beginnings[i][0])))
            return beginnings[i][1];

    /* The whole output of `etcdctl get -w json`, or one of its keys. */
    static const char etcd_member[] = "\"create_revision\":";
    if (slice_begins(line, varve_slice_str("{\"header\":")) ||
        memmem(line.data, line.size, etcd_member, strlen(etcd_member)) != NULL)
        return "this is JSON of etcd; the guide \"Moving in\" (migration.md) shows how to convert "
               "it";
    if (line.data[0] != '{' && memchr(line.data, ',', line.size) != NULL)
        return "this is not JSON; for lines of key,value use --csv";
    return NULL;
}

/* Fails unless the last line of an export shows that all of its items have been read. */
static enum cli_exit check_last_line(struct import *import, const struct item_end *end)
{
    if (end->truncated)
        return fail_input(import,
                          "the export is incomplete: it was cut short by pagination or a limit");
    if (end->count != import->items)
        return fail_input(
            import, "the export is incomplete: the count in its last line does not match its keys");
    import->is_complete = true;
    import->items = 0;
    return CLI_OK;
}

/* Returns whether `object` is the last line of an export, and has no other members. */
static bool parse_last_line(json_t *object, struct item_end *ret_end)
{
    for (void *at = json_object_iter(object); at != NULL; at = json_object_iter_next(object, at)) {
        if (!batch_is_trailer_member(json_object_iter_key(at)))
            return false;
    }
    return item_read_end(object, ret_end);
}

/* Handles a line that does not parse as an operation. It is either the last line of an export, or a
 * mistake, which gets the most helpful message. `refusal` says why the parser has refused it. */
static enum cli_exit import_other_line(struct import *import, struct varve_slice line,
                                       const struct body_refusal *refusal)
{
    assert(line.size > 0); /* blank lines are skipped */
    struct item_end end = {0};
    json_t *object = json_loadb((const char *)line.data, line.size, ITEM_JSON_FLAGS, NULL);
    const bool is_json = object != NULL, is_end = is_json && parse_last_line(object, &end);
    json_decref(object);
    if (is_end)
        return check_last_line(import, &end);

    /* If no item came before, the whole file probably has another format. */
    const char *hint = import->items == 0 ? hint_for_other_format(line) : NULL;
    if (hint != NULL)
        return fail_input(import, hint);

    /* The file was truncated in this line. That is reported after the earlier items are written. */
    if (!is_json && line.data[line.size - 1] != '\n') {
        import->is_complete = false;
        return CLI_OK;
    }
    if (!is_json)
        return fail_input(import, "expected an export item, such as "
                                  "{\"key\":\"k\",\"value\":\"v\",\"encoding\":\"utf8\"}");
    return fail_input(import,
                      refusal->error_count > 0 ? refusal->errors[0].detail : refusal->detail);
}

/* Imports one line of an export. It is parsed as a batch of one operation, so that it means the
 * same as in POST /kv/batch. */
static enum cli_exit import_json_line(struct import *import, struct varve_slice line)
{
    line = skip_byte_order_mark(line);
    if (text_is_blank(line))
        return CLI_OK;

    struct batch_ops parsed = {0};
    struct body_refusal refusal = {0};
    enum cli_exit result;
    if (batch_parse(line, BATCH_LINES, VARVE_VALUE_BYTES_MAX, &parsed, &refusal) != VARVE_OK ||
        parsed.count == 0)
        result = import_other_line(import, line, &refusal);
    else if (parsed.ops[0].kind == VARVE_CLIENT_PUT)
        result = add_put(import, parsed.ops[0]);
    else
        result = fail_input(import, "import takes only puts; for other operations use varve batch");
    body_refusal_deinit(&refusal);
    batch_ops_deinit(&parsed);
    return result;
}

/* CSV, as in RFC 4180 */

/* Appends the first field of `*record` to `out`, without its quotes, and advances `*record` past
 * it. Returns false if memory runs out. */
static bool read_csv_field(struct varve_slice *record, struct buf *out)
{
    const bool is_quoted = record->size > 0 && record->data[0] == '"';
    size_t at = is_quoted ? 1 : 0;
    for (; at < record->size; at++) {
        const uint8_t byte = record->data[at];
        if (!is_quoted && (byte == ',' || byte == '"'))
            break;
        if (byte == '"') { /* two quotes stand for one, and one alone closes the field */
            at++;
            if (at == record->size || record->data[at] != '"')
                break;
        }
        if (buf_append_byte(out, byte) != VARVE_OK)
            return false;
    }
    *record = slice_skip(*record, at);
    return true;
}

/* Appends the key and then the value to `fields`. Returns false unless the record has exactly these
 * two columns, and the key is not empty. */
static bool split_csv_record(struct varve_slice record, struct buf *fields, size_t *ret_key_size)
{
    if (!read_csv_field(&record, fields) || fields->size == 0)
        return false;
    *ret_key_size = fields->size;
    if (!slice_begins(record, varve_slice_str(",")))
        return false;
    record = slice_skip(record, 1);
    return read_csv_field(&record, fields) && record.size == 0;
}

/* Imports one record of CSV. Skips empty lines, and a first line that reads key,value. */
static enum cli_exit import_csv_record(struct import *import, struct varve_slice record)
{
    struct buf *fields = &import->decoded;
    if (import->line_number == 1)
        record = skip_byte_order_mark(record);
    if (record.size > 0 && record.data[record.size - 1] == '\n')
        record.size--;
    if (record.size > 0 && record.data[record.size - 1] == '\r')
        record.size--;
    if (record.size == 0)
        return CLI_OK;

    buf_clear(fields);
    size_t key_size = 0;
    if (!split_csv_record(record, fields, &key_size))
        return fail_input(import, "expected two columns, a key and a value");

    const struct varve_client_item item = {.key = varve_slice_of(fields->data, key_size),
                                           .value = slice_skip(buf_slice(fields), key_size)};
    const bool is_heading =
        import->line_number == 1 && slice_is(item.key, "key") && slice_is(item.value, "value");
    if (is_heading)
        return CLI_OK;
    return add_item(import, &item);
}

/* Appends the line to `record`, and imports that once it is complete. A record continues on the
 * next line while a quoted field is open. */
static enum cli_exit import_csv_line(struct import *import, struct buf *record,
                                     struct varve_slice line)
{
    /* Each quote opens or closes a field; an escaped one does both. Earlier lines are kept only
     * while a quote is open. */
    bool is_open = record->size > 0;
    for (size_t i = 0; i < line.size; i++)
        is_open ^= line.data[i] == '"';
    if (buf_append_slice(record, line) != VARVE_OK)
        return fail_input(import, "out of memory");
    if (is_open)
        return CLI_OK;
    enum cli_exit result = import_csv_record(import, buf_slice(record));
    buf_clear(record);
    return result;
}

/* Imports the file line by line, as an export or with --csv as CSV. */
static enum cli_exit import_lines(struct import *import, FILE *file)
{
    const bool is_csv = GIVEN(import->cli, csv);
    struct buf record = {0};
    char *text = NULL;
    size_t capacity = 0;
    enum cli_exit result = CLI_OK;
    while (result == CLI_OK) {
        const ssize_t size = getline(&text, &capacity, file);
        if (size <= 0)
            break;
        const struct varve_slice line = varve_slice_of(text, (size_t)size);
        import->line_number++;
        if (is_csv)
            result = import_csv_line(import, &record, line);
        else
            result = import_json_line(import, line);
        progress_set(&import->progress, import->progress.done + line.size);
    }

    if (result == CLI_OK && feof(file) == 0)
        result = cli_fail(CLI_OTHER, "%s: %s", import->path, strerror(errno));
    if (result == CLI_OK && record.size > 0)
        result = fail_input(import, "a quote is not closed");
    import->is_complete |= is_csv; /* CSV has no last line with a count */
    free(text);
    buf_deinit(&record);
    return result;
}

/* Directories */

/* Imports the content of a file as the value of `key`. */
static enum cli_exit import_file(struct import *import, const FTSENT *entry, const char *key)
{
    struct buf *value = &import->decoded;
    FILE *file = fopen(entry->fts_accpath, "re");
    if (file == NULL)
        return cli_fail(CLI_OTHER, "%s: %s", import->path, strerror(errno));
    buf_clear(value);
    while (feof(file) == 0 && ferror(file) == 0 && value->size <= VARVE_VALUE_BYTES_MAX &&
           buf_reserve(value, READ_BYTES) == VARVE_OK)
        value->size += fread(value->data + value->size, 1, READ_BYTES, file);

    int error = 0;
    if (feof(file) == 0)
        error = value->size > VARVE_VALUE_BYTES_MAX ? EFBIG : errno;
    (void)fclose(file); /* the file was only read */
    if (error != 0)
        return cli_fail(CLI_OTHER, "%s: %s", import->path, strerror(error));

    progress_set(&import->progress, import->progress.done + value->size);
    return add_item(import, &(struct varve_client_item){.key = varve_slice_str(key),
                                                        .value = buf_slice(value)});
}

/* Imports each regular file below the directory `path`. Its key is its path within that
 * directory. */
static enum cli_exit import_directory(struct import *import, char *path)
{
    FTS *walk = fts_open((char *[]){path, NULL}, FTS_PHYSICAL | FTS_COMFOLLOW | FTS_NOCHDIR, NULL);
    enum cli_exit result = CLI_OK;
    while (walk != NULL && result == CLI_OK) {
        const FTSENT *entry = fts_read(walk);
        if (entry == NULL)
            break;
        const char *key = entry->fts_path + strlen(path);
        import->path = entry->fts_path;
        if (entry->fts_info == FTS_F)
            result = import_file(import, entry, key + strspn(key, "/"));
        else if (entry->fts_errno != 0)
            result = cli_fail(CLI_OTHER, "%s: %s", import->path, strerror(entry->fts_errno));
        else if (entry->fts_info != FTS_D && entry->fts_info != FTS_DP) /* not a directory */
            cli_note("%s: left out: not a regular file", import->path);
    }

    /* At the end of the walk fts_read clears errno. So if it is set, fts_open or fts_read failed.
     */
    if (result == CLI_OK && errno != 0)
        result = cli_fail(CLI_OTHER, "%s: %s", path, strerror(errno));
    if (walk != NULL)
        (void)fts_close(walk);
    import->path = path;
    import->is_complete = true; /* a directory has no last line with a count */
    return result;
}

/* The command */

/* Prints how many keys were written or skipped, also after a failure. `result` is the exit status
 * of the import. Returns that, or CLI_OTHER if only the printing has failed. */
static enum cli_exit print_summary(const struct import *import, enum cli_exit result)
{
    const struct cli_bulk *bulk = &import->sender.bulk;
    const bool is_dry = GIVEN(import->cli, dry_run);
    if (GIVEN(import->cli, json)) {
        enum varve_status status = output_tree(
            json_pack("{s:o, s:o, s:o, s:b, s:b}", "written", tree_uint(bulk->written), "kept",
                      tree_uint(bulk->kept), "expired", tree_uint(import->expired), "complete",
                      result == CLI_OK, "dry_run", is_dry));
        return result != CLI_OK ? result : output_exit_status(status);
    }

    fprintf(stderr, "%" PRIu64 " key%s %s", bulk->written, bulk->written == 1 ? "" : "s",
            is_dry ? "would be written" : "written");
    if (GIVEN(import->cli, if_absent))
        fprintf(stderr, ", %" PRIu64 " existing one%s kept", bulk->kept,
                bulk->kept == 1 ? "" : "s");
    if (import->expired > 0)
        fprintf(stderr, ", %" PRIu64 " expired ones left out", import->expired);
    fputc('\n', stderr);
    return result;
}

/* Imports the file or directory `path`, or standard input if that is NULL. Waits until all keys are
 * written, and prints the summary. */
static enum cli_exit import_from(struct import *import, char *path)
{
    struct stat info = {0};
    FILE *file = path != NULL ? fopen(path, "re") : stdin;
    if (file == NULL)
        return cli_fail(CLI_USAGE, "%s: %s", path, strerror(errno));
    (void)fstat(fileno(file), &info); /* if this fails, so does reading */
    progress_begin_bytes(&import->progress, "importing",
                         S_ISREG(info.st_mode) ? (uint64_t)info.st_size : 0);

    enum cli_exit result;
    if (path != NULL && S_ISDIR(info.st_mode) && !GIVEN(import->cli, csv))
        result = import_directory(import, path);
    else
        result = import_lines(import, file);
    if (result == CLI_OK)
        result = submit_batch(import); /* the last one, which is not full */
    if (sender_wait(&import->sender) != CLI_OK)
        result = import->sender.result;
    progress_end(&import->progress);

    if (result == CLI_OK && !import->is_complete)
        result = cli_fail(CLI_OTHER,
                          "%s: the export is incomplete: its last line, {\"count\":N}, is missing",
                          import->path);
    if (path != NULL)
        (void)fclose(file); /* the file was only read */
    return print_summary(import, result);
}

/* Runs `varve import`: sets up its state from the options, imports the input, and frees the
 * state. */
static enum cli_exit run_import(struct cli *cli, int count, char **operands)
{
    struct varve_slice strip = {0}, add = {0};
    if (GIVEN(cli, strip) && !cli_read_key(cli, TEXT_OF(cli, strip), &strip))
        return CLI_USAGE;
    if (GIVEN(cli, add) && !cli_read_key(cli, TEXT_OF(cli, add), &add))
        return CLI_USAGE;

    char *path = count > 0 && strcmp(operands[0], "-") != 0 ? operands[0] : NULL;
    struct import *import = calloc(1, sizeof *import);
    if (import == NULL)
        return cli_fail(CLI_OTHER, "out of memory");
    import->cli = import->sender.bulk.cli = cli;
    import->path = path != NULL ? path : "standard input";
    import->batch = &import->batches[0];
    import->strip = strip;
    import->add = add;
    const enum cli_exit result = import_from(import, path);

    buf_deinit(&import->decoded);
    buf_deinit(&import->batches[0].bytes);
    buf_deinit(&import->batches[1].bytes);
    free(import);
    return result;
}

static void print_format(void)
{
    printf("An export has one line of JSON for each key, and a last line with the number of keys.\n"
           "A value without \"encoding\" is read as base64. A key may have a time to live:\n"
           "\"ttl\" in seconds, or \"ttl_ms\".\n"
           "  {\"key\":\"user/1\",\"value\":\"Ada\",\"encoding\":\"utf8\"}\n"
           "  {\"count\":1}\n");
}

const struct command command_import = {
    .name = "import",
    .operands = "[FILE | DIRECTORY]",
    .summary = "import exported keys, CSV, or the files of a directory",
    .options =
        WITH(strip) | WITH(add) | WITH(if_absent) | WITH(csv) | WITH(dry_run) | WITH(no_sync),
    .operands_max = 1,
    .destroys_data = true,
    .needs = NEEDS_WRITER,
    .run = run_import,
    .print_details = print_format,
};
