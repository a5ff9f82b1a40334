/*
 * varve import: passes the records of a file, or the files of a directory, to the loader. Functions
 * that return a status fail like loader_add, and run_pass prints the failure.
 */
#include <errno.h>
#include <fts.h>
#include <string.h>
#include <sys/stat.h>

#include "base/minmax.h"
#include "base/text/shell_quote.h"
#include "client/items/size_gauge.h"
#include "format/backup_list.h"
#include "format/filename.h"
#include "offsite/storage/object_format.h"
#include "programs/cli/api_request.h"
#include "programs/cli/import/export_line.h"
#include "programs/cli/import/field_mapping.h"
#include "programs/cli/import/report.h"
#include "programs/cli/store_limits.h"
#include "json/base64.h"
#include "json/batch.h"
#include "json/limits.h"
#include "json/scanner.h"

#define READ_BYTES ((size_t)1 << 16)
#define LINE_STEP_BYTES ((size_t)4 << 20) /* read between two checks of a long line */

static enum varve_status add_pair(struct import_pass *pass, struct varve_slice key,
                                  struct varve_slice value)
{
    RETURN_UNLESS_OK(input_check_value_size(&pass->input, value.size));
    return loader_add(
        pass->loader, &pass->input,
        (struct varve_client_op){.kind = VARVE_CLIENT_PUT, .key = key, .value = value});
}

/* Records */

/* Imports the next record by --key and --value. VARVE_END: there is none. */
static enum varve_status import_record(struct import_pass *pass)
{
    struct import *import = pass->import;
    struct varve_slice record;
    enum varve_status status = records_next(&pass->records, &record);
    if (report_wants_to_skip(pass, status) && pass->input.record.size == 0)
        RETURN_UNLESS_OK(records_skip_malformed(&pass->records));
    RETURN_UNLESS_OK(status);

    RETURN_UNLESS_OK(record_make_key(&pass->records, record, &import->key_template, &pass->key));
    if (import->value_field.name == NULL)
        return add_pair(pass, buf_slice(&pass->key), record);

    buf_clear(&pass->value);
    RETURN_UNLESS_OK(
        record_append_field(&pass->records, record, &import->value_field, &pass->value));
    return add_pair(pass, buf_slice(&pass->key), buf_slice(&pass->value));
}

static bool has_member(struct varve_slice object, const char *name)
{
    return scanner_find_member(object, name).size > 0;
}

/* Refuses a file that needs --key, and lists the fields of its header or its next record. */
static enum varve_status ask_for_key(struct import_pass *pass)
{
    struct varve_slice record = varve_slice_str("{}");
    if (pass->records.format != RECORDS_CSV) {
        const enum varve_status status = records_next(&pass->records, &record);
        if (status_failed(status))
            return status;
    }

    const char *advice = "this is not an export, so choose the key with --key FIELD";
    if (pass->records.table.header.count == 2)
        advice = "use --csv for rows of key and value, or choose the key with --key FIELD";
    /* --key would store the whole item of an export as the value. */
    if (has_member(record, "key") && has_member(record, "value") && has_member(record, "revision"))
        advice = "an export must have one valid item per line, as jq -c prints them; for other "
                 "records, use --key FIELD";
    /* These two write base64, which --key and --value would not decode. */
    if (has_member(record, "kvs") || has_member(record, "create_revision") ||
        (has_member(record, "key") && has_member(record, "flags")))
        advice = "for Consul or etcd data, see migration.md; otherwise use --key FIELD";
    if (pass->records.has_ids)
        advice = "choose the key with --key, in which {#id} is the record's ID";
    pass->input.record = (struct varve_slice){0}; /* this concerns all records */
    return record_fail_with_fields(&pass->records, record, advice);
}

/* CSV with two columns */

/* Imports the next row as a key and a value. VARVE_END: there is none. */
static enum varve_status import_pair(struct import_pass *pass)
{
    struct csv_table *table = &pass->records.table;
    const enum varve_status status = table_next_pair(table);
    if (status == VARVE_OK)
        return add_pair(pass, csv_cell(&table->row, 0), csv_cell(&table->row, 1));
    if (status != VARVE_INVALID || pass->input.record.size == 0 || table->rows_count != 1 ||
        table->header.count > 0 || table->row.count == 2)
        return status;

    /* The first row is probably the header of an ordinary table. */
    const struct csv_row unused = table->header;
    table->header = table->row;
    table->row = unused;
    pass->input.record = (struct varve_slice){0};
    return record_fail_with_fields(&pass->records, (struct varve_slice){0},
                                   "expected two columns; for other tables, use --key FIELD");
}

/* Exports */

static enum varve_status fail_cut_off(struct import_pass *pass)
{
    pass->is_cut_off = true;
    return input_fail(&pass->input,
                      "the export is incomplete: its last line is missing. If you wrote or "
                      "filtered it, end it with {\"count\":%" PRIu64 "}; values without "
                      "\"encoding\" are read as base64. For other JSON, use --key FIELD",
                      pass->items);
}

/* Fails unless the last line of an export shows that all of its items have been read. */
static enum varve_status check_last_line(struct import_pass *pass, const struct item_end *end)
{
    if (end->truncated)
        return input_fail(&pass->input,
                          "the export is incomplete: it was cut short by pagination or a limit");
    if (end->count != pass->items)
        return input_fail(&pass->input,
                          "the export is incomplete: this count does not match the number of keys. "
                          "If you filtered it, replace this line with {\"count\":%" PRIu64 "}",
                          pass->items);
    pass->has_count = true;
    pass->items = 0;
    return VARVE_OK;
}

/* Fails for a line that the export's count includes. */
static enum varve_status fail_item(struct import_pass *pass, const char *problem)
{
    pass->items++;
    return input_fail(&pass->input, "%s", problem);
}

/* Handles a line that does not parse as an operation. It is either the last line of an export, or a
 * mistake, which gets the most helpful message. `refusal` says why the parser has refused it. */
static enum varve_status import_other_line(struct import_pass *pass, struct varve_slice line,
                                           const struct body_refusal *refusal)
{
    struct item_end end = {0};
    if (export_line_read_end(&pass->reader, line, &end))
        return check_last_line(pass, &end);

    const enum varve_status status = scanner_check(line, /* depth */ 0, NULL);
    if (status == VARVE_NO_MEMORY)
        return status;
    const bool is_json = status == VARVE_OK;
    if (!is_json && line.data[line.size - 1] != '\n')
        return fail_cut_off(pass);

    const char *detail = refusal->error_count > 0 ? refusal->errors[0].detail : refusal->detail;
    /* The parser would advise to leave the count out, which only a batch allows. */
    if (refusal->error_count > 0 && strcmp(refusal->errors[0].pointer, "/ops/0/count") == 0)
        detail = "an item cannot have a \"count\" field; the last line looks like {\"count\":N}";
    if (!is_json)
        detail = "expected an export item, such as "
                 "{\"key\":\"k\",\"value\":\"v\",\"encoding\":\"utf8\"}";
    if (pass->items > 0 || pass->has_count)
        return fail_item(pass, detail);

    /* This is the first line, so the file may hold other records. If it could also be an export
     * with a mistake, report both. */
    if (has_member(line, "key") || has_member(line, "key64") || has_member(line, "count"))
        cli_note("%s: line %" PRIu64 ": %s", pass->name, pass->input.record_line, detail);
    return ask_for_key(pass);
}

/* Imports a put of an export, whose value is in the form that the store keeps. */
static enum varve_status add_item(struct import_pass *pass, struct varve_client_op put)
{
    pass->items++;
    return loader_add(pass->loader, &pass->input, put);
}

/* Imports a put that batch_parse has decoded. */
static enum varve_status add_decoded_item(struct import_pass *pass, struct varve_client_op put)
{
    if (pass->reader.keeps_base64) {
        buf_clear(&pass->value);
        RETURN_UNLESS_OK(base64_encode(put.value, &pass->value));
        put.value = buf_slice(&pass->value);
    }
    return add_item(pass, put);
}

/* Imports one line of an export, which means the same as in POST /kv/batch. Unless it is an
 * ordinary item, it is parsed as a batch of one operation, which also explains any mistake. */
static enum varve_status import_line(struct import_pass *pass, struct varve_slice line)
{
    struct varve_client_op put;
    line = skip_byte_order_mark(line); /* each of several exports may have one */
    if (text_is_blank(line))
        return VARVE_OK;
    if (export_line_read_put(&pass->reader, line, &put))
        return add_item(pass, put);

    struct batch_ops parsed = {0};
    [[gnu::cleanup(body_refusal_deinit)]] struct body_refusal refusal = {0};
    enum varve_status status =
        batch_parse(line, BATCH_LINES, VARVE_VALUE_BYTES_MAX, &parsed, &refusal);
    if (status == VARVE_NO_MEMORY) /* the line may be valid */
        return status;
    if (status != VARVE_OK || parsed.count == 0) {
        status = import_other_line(pass, line, &refusal);
    } else if (parsed.ops[0].kind == VARVE_CLIENT_PUT) {
        status = add_decoded_item(pass, parsed.ops[0]);
    } else {
        status = fail_item(pass, "import accepts only puts; for other operations, use varve batch");
    }
    batch_ops_deinit(&parsed);
    return status;
}

/* Adds advice to the failure of input_check_value_size: the line may be a whole file of records. */
static enum varve_status fail_long_line(struct import_pass *pass)
{
    return input_fail(&pass->input, VALUE_TOO_LARGE "; if this is not an export, use --key FIELD",
                      loader_read_value_limit(pass->loader));
}

/* Imports the next line of an export. VARVE_END: there is none, and the export was complete. */
static enum varve_status import_next_line(struct import_pass *pass)
{
    struct input *input = &pass->input;
    const enum varve_status status = input_find_record(input, JSON_BLANKS);
    if (status == VARVE_END && (pass->items > 0 || !pass->has_count))
        return fail_cut_off(pass);
    RETURN_UNLESS_OK(status);

    struct size_gauge gauge = {0};
    size_t size = 0;
    for (;;) {
        const struct varve_slice rest = slice_skip(input->unread, size);
        const uint8_t *feed = memchr(rest.data, '\n', rest.size);
        const size_t more = feed != NULL ? (size_t)(feed - rest.data) + 1 : rest.size;
        size_gauge_add(&gauge, varve_slice_of(rest.data, more));
        size += more;
        if (input_check_value_size(input, size_gauge_bytes(&gauge)) != VARVE_OK)
            return fail_long_line(pass);
        if (feed != NULL || input->has_ended)
            break;
        RETURN_UNLESS_OK(input_read_more(input, size + LINE_STEP_BYTES));
    }

    /* Only a failure of an item, which is counted, is confined to its line. */
    const uint64_t items = pass->items;
    const enum varve_status result = import_line(pass, varve_slice_of(input->unread.data, size));
    if (result == VARVE_OK || pass->items > items)
        input_end_record(input, size);
    return result;
}

/* Files */

/* Calls `import_next` until it fails or returns VARVE_END, and shows the progress. */
static enum varve_status import_all(struct import_pass *pass,
                                    enum varve_status (*import_next)(struct import_pass *pass))
{
    enum varve_status status = VARVE_OK;
    while (status == VARVE_OK) {
        status = import_next(pass);
        if (report_wants_to_skip(pass, status) && pass->input.record.size > 0)
            status = report_bad_record(pass, status);
        progress_set(&pass->progress, pass->input.consumed_bytes);
    }
    return status == VARVE_END ? VARVE_OK : status;
}

/* Imports a file or a pipe, in the format that the options and its first bytes show. */
static enum varve_status import_stream(struct import_pass *pass)
{
    struct import *import = pass->import;
    const struct cli *cli = import->cli;
    RETURN_UNLESS_OK(input_begin(&pass->input));
    pass->seems_binary = text_has_nul(pass->input.unread);
    const bool has_pairs = GIVEN(cli, csv) && !GIVEN(cli, key);
    const enum varve_status status =
        has_pairs ? table_begin_pairs(&pass->records.table) : records_begin(&pass->records);
    if (status == VARVE_END) { /* usually, the command that feeds the pipe has failed */
        pass->is_cut_off = true;
        return input_fail(&pass->input, "the input is empty");
    }
    RETURN_UNLESS_OK(status);

    if (has_pairs)
        return import_all(pass, import_pair);
    if (GIVEN(cli, key)) {
        RETURN_UNLESS_OK(
            records_check_header(&pass->records, &import->key_template, &import->value_field));
        if (pass->records.format == RECORDS_CSV && !import->is_checked)
            report_header(pass);
        return import_all(pass, import_record);
    }
    if (pass->records.format != RECORDS_JSON_LINES)
        return ask_for_key(pass);

    /* An export's values can go to a server as they are. run_pass resets this after the writes. */
    store_set_keeps_base64(cli->store, true);
    pass->reader.keeps_base64 = store_keeps_base64(cli->store);
    return import_all(pass, import_next_line);
}

/* Directories */

/* Imports the content of a file as the value of `key`. */
static enum varve_status import_file(struct import_pass *pass, const char *path, const char *key)
{
    struct input content = {.file = fopen(path, "re"), .read_bytes = READ_BYTES};
    if (content.file == NULL)
        return status_of_errno(errno);

    /* Stop reading as soon as the value is too large. The loader then refuses it. */
    const size_t bytes_max = pass->import->loading.value_bytes_max;
    enum varve_status status = VARVE_OK;
    while (status == VARVE_OK && !content.has_ended && content.unread.size <= bytes_max)
        status = input_read_more(&content, bytes_max);
    if (status == VARVE_OK)
        status = add_pair(pass, varve_slice_str(key), content.unread);

    progress_set(&pass->progress, pass->progress.done + content.unread.size);
    (void)fclose(content.file); /* the file was only read */
    input_deinit(&content);
    return status;
}

/* Fails if the directory with these entries is a store or a backup. Importing it would store its
 * files as values, and bring none of its keys. */
static enum varve_status refuse_store(struct import_pass *pass, const FTSENT *entries)
{
    bool has_current = false, has_manifest = false, has_backup_list = false, is_bucket = false;
    for (const FTSENT *entry = entries; entry != NULL; entry = entry->fts_link) {
        enum file_kind kind;
        uint64_t id;
        const bool is_of_store = filename_parse(entry->fts_name, &kind, &id);
        has_current |= is_of_store && kind == FILE_CURRENT;
        has_manifest |= is_of_store && kind == FILE_MANIFEST;
        has_backup_list |= strcmp(entry->fts_name, BACKUP_LIST_NAME) == 0;
        is_bucket |=
            slice_begins(varve_slice_str(entry->fts_name), varve_slice_str(OBJECT_MARK_PREFIX));
    }

    char word[SHELL_WORD_BYTES];
    const char *dir = shell_quote(pass->name, "DIR", word);
    if (is_bucket || (has_manifest && has_backup_list))
        return input_fail(&pass->input,
                          "this is a backup; to import its keys, run: varve-tool restore %s "
                          "./restored && varve --url ./restored export | varve import",
                          dir);
    if (has_manifest && has_current)
        return input_fail(
            &pass->input,
            "this is a store; to import its keys, run: varve --url %s export | varve import", dir);
    return VARVE_OK;
}

/* Imports the next entry of the walk if it is a regular file. VARVE_END: there is no entry. */
static enum varve_status import_entry(struct import_pass *pass, FTS *walk)
{
    const FTSENT *entry = fts_read(walk);
    if (entry == NULL) /* at the end of the walk, fts_read clears errno */
        return errno != 0 ? status_of_errno(errno) : VARVE_END;

    snprintf(pass->name, sizeof pass->name, "%s", entry->fts_path);
    const char *key = entry->fts_path + strlen(pass->import->path);
    if (entry->fts_info == FTS_F) {
        const enum varve_status status =
            import_file(pass, entry->fts_accpath, key + strspn(key, "/"));
        return report_wants_to_skip(pass, status) ? report_bad_record(pass, status) : status;
    }
    if (entry->fts_errno != 0)
        return status_of_errno(entry->fts_errno);
    if (entry->fts_info == FTS_D)
        return refuse_store(pass, fts_children(walk, 0));

    /* FTS_DP is the end of a directory. Report other entries in the first pass only. */
    if (entry->fts_info != FTS_DP && !pass->import->loading.writes)
        cli_note("%s: skipped: not a regular file", pass->name);
    return VARVE_OK;
}

/* Imports each regular file below the directory. Its key is its path within that directory. */
static enum varve_status import_directory(struct import_pass *pass)
{
    FTS *walk = fts_open((char *[]){pass->import->path, NULL},
                         FTS_PHYSICAL | FTS_COMFOLLOW | FTS_NOCHDIR, NULL);
    if (walk == NULL)
        return status_of_errno(errno);
    enum varve_status status = VARVE_OK;
    while (status == VARVE_OK)
        status = import_entry(pass, walk);
    (void)fts_close(walk);
    return status == VARVE_END ? VARVE_OK : status;
}

/* The command */

/* Reads the whole input, and checks or writes it as import->loading says. Prints the summary,
 * unless another pass will follow. */
static enum cli_exit run_pass(struct import *import)
{
    const struct cli *cli = import->cli;
    const bool writes = import->loading.writes;
    /* A check needs a document only to see whether it is too large. */
    const size_t checked_bytes = writes ? 0 : import->loading.value_bytes_max;
    struct import_pass pass = {
        .import = import,
        .input = {.file = import->file, .read_bytes = READ_BYTES},
        .records = {.input = &pass.input,
                    .table = {&pass.input, &import->key_template, import->dialect,
                              .allows_short_rows = GIVEN(cli, allow_short_rows)},
                    .is_table = GIVEN(cli, csv) || GIVEN(cli, delimiter),
                    .array_field = TEXT_OF(cli, records),
                    .value_column = import->value_column,
                    .has_ids = GIVEN(cli, by_id),
                    .unneeded_bytes = GIVEN(cli, value) ? SIZE_MAX : checked_bytes},
        .loader = loader_create(&import->loading),
    };
    if (pass.loader == NULL)
        return cli_fail(CLI_OTHER, "out of memory");
    pass.input.on_pause = import->may_pause ? loader_flush : NULL;
    pass.input.read_value_limit = loader_read_value_limit;
    pass.input.context = pass.loader;
    snprintf(pass.name, sizeof pass.name, "%s",
             import->path != NULL ? import->path : "standard input");

    progress_begin_bytes(&pass.progress, writes ? "importing" : "checking", import->file_bytes);
    const enum varve_status status =
        import->is_directory ? import_directory(&pass) : import_stream(&pass);
    enum cli_exit result = loader_finish(pass.loader, /* is_complete */ status == VARVE_OK);
    store_set_keeps_base64(import->cli->store, false);
    progress_end(&pass.progress);

    /* A failed batch takes precedence: its records came earlier, and its outcome may be unknown. */
    if (result == CLI_OK && status != VARVE_OK)
        result = report_failure(&pass, status);
    if (result != CLI_OK || writes || GIVEN(import->cli, dry_run))
        result = report_summary(&pass, result);
    import->is_checked = true;
    import->value_column = pass.records.value_column;

    loader_free(pass.loader);
    buf_deinit(&pass.key);
    buf_deinit(&pass.value);
    item_reader_deinit(&pass.reader);
    records_deinit(&pass.records);
    input_deinit(&pass.input);
    return result;
}

/* Appends the prefix of the client's token to `out`. Returns false if the server does not tell. */
static bool ask_for_token_prefix(struct varve_client *client, struct buf *out)
{
    if (request_send(client, &(struct http_request){.method = "GET"}, "/token") != VARVE_OK)
        return false;
    json_t *token = request_parse_response(client, 0);
    const bool is_known =
        token != NULL &&
        base64url_decode(varve_slice_str(member_text(token, "prefix64")), out) == VARVE_OK;
    json_decref(token);
    return is_known;
}

/* Checks the whole input without writing, also against the store's limit for values and the
 * token's prefix. */
static enum cli_exit check_input(struct import *import)
{
    const struct store *store = import->cli->store;
    const struct store_limits limits = store_limits_read(store);
    if (limits.is_known) { /* then there is no prefix, because such a token may not read them */
        import->loading.value_bytes_max = limits.value_bytes;
        return run_pass(import);
    }

    /* Go on without what cannot be learned: the server checks each write in any case. */
    const bool is_dry = GIVEN(import->cli, dry_run);
    if (is_dry)
        cli_note("value sizes are not checked, because the server's /stats cannot be read");
    if (ask_for_token_prefix(store->client, &import->token_prefix))
        import->loading.token_prefix = buf_slice(&import->token_prefix);
    else if (is_dry)
        cli_note("the token's prefix is not checked, because the server's /token cannot be read");
    return run_pass(import);
}

static enum duplicate_rule choose_duplicate_rule(const struct import *import)
{
    const struct cli *cli = import->cli;
    if (GIVEN(cli, key) || GIVEN(cli, csv))
        return GIVEN(cli, last_wins) ? DUPLICATES_COUNTED : DUPLICATES_FAIL;
    /* A directory has none. With --if-absent, the store decides which line of an export wins. */
    if (import->is_directory || (GIVEN(cli, if_absent) && !GIVEN(cli, dry_run)))
        return DUPLICATES_UNCHECKED;
    return DUPLICATES_COUNTED; /* a newer export may follow an older one */
}

/* Imports import->file. If that can be read twice, checks all of it first. */
static enum cli_exit check_and_import(struct import *import)
{
    struct stat info = {0};
    (void)fstat(fileno(import->file), &info); /* if this fails, so does reading */
    const bool is_regular = S_ISREG(info.st_mode);
    import->file_bytes = is_regular ? (uint64_t)info.st_size : 0;
    import->is_directory = import->path != NULL && S_ISDIR(info.st_mode);
    /* A shell reads its commands through stdio, which may hold the next bytes of standard input. */
    import->may_pause = !is_regular && !(import->cli->in_shell && import->path == NULL);
    import->loading.duplicates = choose_duplicate_rule(import);
    const struct cli *cli = import->cli;
    if (import->is_directory && (GIVEN(cli, key) || GIVEN(cli, records) || GIVEN(cli, by_id) ||
                                 GIVEN(cli, csv) || GIVEN(cli, delimiter) || GIVEN(cli, rejects)))
        return cli_fail(CLI_USAGE, "--key, --records, --by-id, --csv, --delimiter, and --rejects "
                                   "need a file, not a directory");
    if (GIVEN(cli, rejects) &&
        rejects_create(&import->rejects, TEXT_OF(cli, rejects), GIVEN(cli, dry_run)) != CLI_OK)
        return CLI_USAGE;
    if (GIVEN(cli, dry_run))
        return check_input(import);

    if (is_regular || import->is_directory) {
        const off_t start = ftello(import->file); /* standard input may be partly read */
        const enum cli_exit result = check_input(import);
        if (result != CLI_OK)
            return result;
        if (is_regular && fseeko(import->file, start, SEEK_SET) != 0)
            return cli_fail(CLI_OTHER, "cannot read the input again: %s", strerror(errno));
    }
    import->loading.writes = true;
    return run_pass(import);
}

/* Checks the options, and stores what they mean in `import`. */
static enum cli_exit read_options(struct cli *cli, struct import *import)
{
    if (!cli_read_key(cli, TEXT_OF(cli, strip), &import->loading.strip) ||
        !cli_read_key(cli, TEXT_OF(cli, add), &import->loading.add))
        return CLI_USAGE;
    if (GIVEN(cli, value) && !GIVEN(cli, key))
        return cli_fail(CLI_USAGE, "--value needs --key");
    if (GIVEN(cli, allow_short_rows) && !GIVEN(cli, key))
        return cli_fail(CLI_USAGE, "--allow-short-rows needs --key");
    if (GIVEN(cli, allow_separators) && !GIVEN(cli, key))
        return cli_fail(CLI_USAGE, "--allow-separators needs --key");
    if ((GIVEN(cli, records) || GIVEN(cli, by_id)) && (GIVEN(cli, csv) || GIVEN(cli, delimiter)))
        return cli_fail(
            CLI_USAGE, "--records and --by-id are for JSON, but --csv and --delimiter are for CSV");
    if (NUMBER_OF(cli, ttl) > LIMIT_TTL_MS)
        return cli_fail(CLI_USAGE, "--ttl: the limit is 100 years");
    /* Once the first record with a key is written, --if-absent would skip the last. */
    if (GIVEN(cli, last_wins) && GIVEN(cli, if_absent))
        return cli_fail(CLI_USAGE, "use --last-wins or --if-absent, but not both");

    if (GIVEN(cli, delimiter)) {
        const char *text =
            strcmp(TEXT_OF(cli, delimiter), "\\t") == 0 ? "\t" : TEXT_OF(cli, delimiter);
        if (strlen(text) != 1 || strchr("\"\r\n", text[0]) != NULL)
            return cli_fail(
                CLI_USAGE,
                "--delimiter needs one ASCII character other than a quote or a line break");
        import->dialect.delimiter = text[0];
    }
    if (GIVEN(cli, quoting)) /* the choices are csv and none */
        import->dialect.quoting = NUMBER_OF(cli, quoting) == 0 ? CSV_QUOTING_RFC : CSV_QUOTING_NONE;
    import->dialect.unescapes_formulas = GIVEN(cli, unescape);
    import->value_field.name = TEXT_OF(cli, value);

    if (!GIVEN(cli, key))
        return CLI_OK;
    const enum varve_status status =
        key_template_parse(TEXT_OF(cli, key), GIVEN(cli, by_id), &import->key_template);
    import->key_template.allows_separators = GIVEN(cli, allow_separators);
    if (status == VARVE_INVALID)
        return cli_fail(
            CLI_USAGE,
            "--key needs a field, or a template such as user/{id}; {{ and }} are literal braces");
    return status == VARVE_OK ? CLI_OK : cli_fail(CLI_OTHER, "out of memory");
}

static enum cli_exit open_and_import(struct import *import)
{
    import->file = import->path != NULL ? fopen(import->path, "re") : stdin;
    if (import->file == NULL)
        return cli_fail(CLI_USAGE, "%s: %s", import->path, strerror(errno));
    const enum cli_exit result = check_and_import(import);
    if (import->path != NULL)
        (void)fclose(import->file); /* the file was only read */
    return result;
}

static enum cli_exit run_import(struct cli *cli, int count, char **operands)
{
    struct import import = {
        .cli = cli,
        .path = count > 0 && strcmp(operands[0], "-") != 0 ? operands[0] : NULL,
        .loading = {.cli = cli, .value_bytes_max = VARVE_VALUE_BYTES_MAX},
    };
    enum cli_exit result = read_options(cli, &import);
    if (result == CLI_OK)
        result = open_and_import(&import);
    const enum cli_exit closed = rejects_close(&import.rejects);
    key_template_deinit(&import.key_template);
    buf_deinit(&import.token_prefix);
    return closed != CLI_OK && result != CLI_UNKNOWN ? closed : result;
}

static void print_formats(void)
{
    printf("With --key, each record is stored as a JSON document. The file may be CSV or TSV with\n"
           "a header, JSON Lines, or JSON arrays. In a template, {a.b} is a nested field, {id:05}\n"
           "pads a number with zeros, {#record} is the record's number, and with --by-id, {#id}\n"
           "is its ID. --dry-run shows sample keys, what would be replaced, and bad records.\n"
           "  varve import users.csv --key 'example/{country}/{id:05}' --dry-run\n"
           "  varve import places.geojson --records features --key 'example/{properties.name}'\n\n"
           "An export has one line of JSON for each key, and a last line with the number of keys.\n"
           "A value without \"encoding\" is read as base64. A key may have a time to live:\n"
           "\"ttl\" in seconds, or \"ttl_ms\".\n"
           "  {\"key\":\"user/1\",\"value\":\"Ada\",\"encoding\":\"utf8\"}\n"
           "  {\"count\":1}\n");
}

const struct cli_command command_import = {
    .name = "import",
    .operands = "[FILE | DIRECTORY]",
    .summary = "import CSV, JSON, an export, or the files in a directory",
    .options = WITH(key) | WITH(value) | WITH(delimiter) | WITH(quoting) | WITH(last_wins) |
               WITH(strip) | WITH(add) | WITH(if_absent) | WITH(csv) | WITH(dry_run) |
               WITH(no_sync) | WITH(records) | WITH(allow_short_rows) | WITH(by_id) |
               WITH(rejects) | WITH(unescape) | WITH(ttl) | WITH(allow_separators),
    .operands_max = 1,
    .destroys_data = true,
    .needs = NEEDS_WRITER,
    .run = run_import,
    .print_details = print_formats,
};
