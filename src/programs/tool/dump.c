/*
 * varve-tool dump: prints the content of a table, a WAL segment or a manifest as text. Damage is
 * reported at its position, and the dump continues after it.
 */
#include <assert.h>
#include <fnmatch.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/buf.h"
#include "base/minmax.h"
#include "client/items/item_json.h"
#include "engine/table/table_open.h"
#include "format/batch_codec.h"
#include "format/filename.h"
#include "format/manifest_log.h"
#include "format/old_formats.h"
#include "format/range_tombstone.h"
#include "format/sstable_reader.h"
#include "format/sstable_salvage.h"
#include "format/wal_reader.h"
#include "os/memory/pages.h"
#include "programs/common/key_line.h"
#include "programs/common/print_line.h"
#include "programs/tool/tool.h"
#include "json/item_writer.h"

#define KEY_WIDTH 20
#define VALUE_CHARACTERS 40u /* a line of text shows this much of a value */
#define MANIFEST_ID_OFFSET (MANIFEST_MAGIC_BYTES + 8) /* after the version and a reserved field */

struct dump {
    const char *path;
    bool json, keys_only;
    bool is_key_list; /* true if a script may take each line of the output for a key */
    bool has_omitted; /* true if a key could not be printed as one line */
    /* A table is read by `reader` through `fetcher`, or by `search` if its index is lost. */
    struct sstable_reader *reader;
    struct direct_fetcher fetcher;
    struct sstable_search *search;
    struct varve_slice start, end; /* range of keys; empty: no bound */
    struct buf line;               /* the JSON that `writer` is building */
    struct item_writer writer;
    uint64_t problems;
    enum varve_status status; /* the error, if any, from writing the output */
};

static void print_bytes(struct dump *dump, const void *data, size_t size)
{
    if (dump->status != VARVE_OK || size == 0)
        return;
    if (fwrite(data, 1, size, stdout) != size)
        dump->status = VARVE_IO;
}

/* Begins the JSON object of a line. Returns the writer for its members. */
static struct item_writer *begin_json_line(struct dump *dump)
{
    buf_clear(&dump->line);
    writer_init(&dump->writer, &dump->line);
    writer_object_begin(&dump->writer);
    return &dump->writer;
}

/* Ends that object, and prints the line. */
static void print_json_line(struct dump *dump)
{
    writer_object_end(&dump->writer);
    if (writer_status(&dump->writer) != VARVE_OK)
        dump->status = VARVE_NO_MEMORY;
    if (dump->status == VARVE_OK && !print_json_text(stdout, buf_slice(&dump->line)))
        dump->status = VARVE_IO;
    print_bytes(dump, "\n", 1);
}

/* Counts and prints damage at this byte offset of the file. */
static void show_damage(struct dump *dump, uint64_t offset, const char *text)
{
    dump->problems++;
    if (!dump->json) {
        print_line(dump->is_key_list ? stderr : stdout, "*** damaged at byte %" PRIu64 ": %s",
                   offset, text);
        return;
    }
    struct item_writer *writer = begin_json_line(dump);
    writer_member_bytes_lossy(writer, "damaged", varve_slice_str(text));
    writer_member_uint(writer, "offset", offset);
    print_json_line(dump);
}

/* Reports `size` damaged bytes, in which the dump has found no `unit`, such as a block. */
static void show_gap(struct dump *dump, uint64_t offset, uint64_t size, const char *unit)
{
    char text[64];
    snprintf(text, sizeof text, "%" PRIu64 " bytes contain no intact %s", size, unit);
    show_damage(dump, offset, text);
}

static const char *kind_name(enum entry_kind kind)
{
    if (kind == ENTRY_DELETE)
        return "delete";
    return kind == ENTRY_DELETE_RANGE ? "delete_range" : "put";
}

/* Writes the members "start" and "end" of a range. An empty bound is open, and is left out. */
static void write_bounds(struct item_writer *writer, struct varve_slice start,
                         struct varve_slice end)
{
    if (start.size > 0)
        item_write_key(writer, "start", start);
    if (end.size > 0)
        item_write_key(writer, "end", end);
}

static void print_range(const char *what, const struct range_tombstone *range)
{
    print_line(stdout, "%s from \"%.*s\" to \"%.*s\" at revision %" PRIu64, what,
               (int)range->start.size, (const char *)range->start.data, (int)range->end.size,
               (const char *)range->end.data, range->sequence);
}

/* Prints an entry as a line of JSON. Only a put has a value, and --keys leaves that out. */
static void show_entry_json(struct dump *dump, const struct batch_op *entry, uint64_t revision)
{
    struct item_writer *writer = begin_json_line(dump);
    if (entry->kind == ENTRY_DELETE_RANGE) /* its key and its value are the bounds */
        write_bounds(writer, entry->key, entry->value);
    else
        item_write_key(writer, "key", entry->key);
    writer_member_uint(writer, "revision", revision);
    writer_member_text(writer, "kind", kind_name(entry->kind));
    writer_expiry(writer, entry->attributes.expires_at_ms);
    if (entry->attributes.modified_at_ms != 0)
        writer_member_uint(writer, "modified_at_ms", entry->attributes.modified_at_ms);
    if (entry->kind != ENTRY_DELETE && entry->kind != ENTRY_DELETE_RANGE && !dump->keys_only) {
        writer_name(writer, "value");
        writer_base64(writer, entry->value);
    }
    print_json_line(dump);
}

/* Prints the exact key as a line, or reports that it can't. */
static void list_key(struct dump *dump, struct varve_slice key)
{
    char name[ESCAPE_SHORT_BYTES];
    if (!key_fits_line(key)) {
        fprintf(stderr,
                "varve-tool: %s: not listed: the key contains a line break or a NUL byte; "
                "use --json\n",
                escape_short(key, name));
        dump->has_omitted = true;
        return;
    }
    print_bytes(dump, key.data, key.size);
    print_bytes(dump, "\n", 1);
}

/* Prints a put or a delete as one row under the column titles, or with --keys only its key. */
static void show_entry_text(struct dump *dump, const struct batch_op *entry, uint64_t revision)
{
    /* An escaped byte takes up to four characters. */
    char key[4 * VARVE_KEY_BYTES_MAX], value[4 * VALUE_CHARACTERS], expiry[32] = "-";
    const bool is_truncated = entry->value.size > VALUE_CHARACTERS;
    const struct varve_slice head = {entry->value.data,
                                     min_u64(entry->value.size, VALUE_CHARACTERS)};
    size_t key_size = escape_write(key, sizeof key, entry->key, ESCAPE_TEXT);
    size_t value_size = escape_write(value, sizeof value, head, ESCAPE_TEXT);
    if (dump->keys_only) {
        print_bytes(dump, key, key_size);
        print_bytes(dump, "\n", 1);
        return;
    }

    /* The expiry is shown in seconds, with a fraction only if there is one. 0 means never. */
    const uint64_t expires_ms = entry->attributes.expires_at_ms;
    if (expires_ms % 1000 != 0)
        snprintf(expiry, sizeof expiry, "%" PRIu64 ".%03" PRIu64, expires_ms / 1000,
                 expires_ms % 1000);
    else if (expires_ms != 0)
        snprintf(expiry, sizeof expiry, "%" PRIu64, expires_ms / 1000);
    if (printf("%-*.*s | %12" PRIu64 " | %-6s | %-10s | %.*s%s\n", KEY_WIDTH, (int)key_size, key,
               revision, kind_name(entry->kind), expiry, (int)value_size, value,
               is_truncated ? "..." : "") < 0)
        dump->status = VARVE_IO;
}

/* Prints an operation of a batch or an entry of a table, unless it lies outside the range from
 * --start to --end. */
static void show_entry(struct dump *dump, const struct batch_op *entry, uint64_t revision)
{
    /* A range delete has its start as its key, and its end as its value. */
    const bool is_range = entry->kind == ENTRY_DELETE_RANGE;
    const bool is_before_start = is_range ? !range_ends_after(entry->value, dump->start)
                                          : varve_slice_compare(entry->key, dump->start) < 0;
    const bool is_after_end = !range_ends_after(dump->end, entry->key);
    if (is_before_start || is_after_end)
        return;

    if (dump->json)
        show_entry_json(dump, entry, revision);
    else if (!is_range && dump->is_key_list)
        list_key(dump, entry->key);
    else if (!is_range)
        show_entry_text(dump, entry, revision);
    else if (!dump->keys_only)
        print_range("delete range", &(struct range_tombstone){entry->key, entry->value, revision});
}

static void show_column_titles(const struct dump *dump)
{
    if (!dump->json && !dump->keys_only)
        printf("%-*s | %12s | %-6s | %-10s | %s\n", KEY_WIDTH, "KEY", "REVISION", "KIND", "EXPIRES",
               "VALUE");
}

/* Reads `size` bytes of the file from `offset`, and also returns the file's size. A negative offset
 * counts from the end. VARVE_CORRUPT: the file is too short for that. */
static enum varve_status read_piece(const char *path, int64_t offset, void *data, size_t size,
                                    uint64_t *ret_file_bytes, struct varve_error *ret_error)
{
    struct env_file *file = NULL;
    size_t got = 0;
    enum varve_status status = env_open(env_posix(), path, ENV_OPEN_READ, &file);
    if (status == VARVE_OK)
        status = env_file_size(file, ret_file_bytes);
    const int64_t start = offset < 0 ? (int64_t)*ret_file_bytes + offset : offset;
    if (status == VARVE_OK && start >= 0 && (uint64_t)start + size <= *ret_file_bytes)
        status = env_file_read(file, (uint64_t)start, data, size, &got);
    if (file != NULL)
        (void)env_file_close(file); /* opened for reading only */

    if (status != VARVE_OK)
        return error_set_path(ret_error, status, path, "%s", status_reason(status));
    if (got != size)
        return error_set_at(ret_error, VARVE_CORRUPT, path, *ret_file_bytes,
                            "the file is too short to be a store file");
    return VARVE_OK;
}

/* Reads the whole file into the empty buffer `out`. */
static enum varve_status read_file(const char *path, struct buf *out, struct varve_error *ret_error)
{
    uint64_t file_bytes = 0;
    RETURN_UNLESS_OK(read_piece(path, 0, NULL, 0, &file_bytes, ret_error)); /* only its size */
    RETURN_UNLESS_OK(buf_reserve(out, file_bytes));
    out->size = file_bytes;
    return read_piece(path, 0, out->data, out->size, &file_bytes, ret_error);
}

/* Tables */

/* Sets put->value to a large value, which the table keeps in a block of its own. The caller
 * releases `pin`. */
static enum varve_status read_value_block(struct dump *dump, struct put *put, struct block_ref *pin)
{
    if (dump->search != NULL)
        return sstable_search_read_value(dump->search, put);

    assert(dump->reader != NULL);
    const enum varve_status status = sstable_reader_fetch_value(
        dump->reader, &dump->fetcher.base, &put->reference, /* fill */ false, pin);
    put->value = pin->data;
    return status;
}

static void show_damaged_value(struct dump *dump, struct varve_slice key, const struct put *put,
                               enum varve_status failure)
{
    char escaped[256], text[sizeof escaped + 128];
    const size_t size = escape_write(escaped, sizeof escaped, key, ESCAPE_TEXT);
    snprintf(text, sizeof text, "the value of the key \"%.*s\": %s", (int)size, escaped,
             status_reason(failure));
    show_damage(dump, put->reference.block_offset, text);
}

/* Decodes and prints the table's entry at the iterator `at`. If it is malformed, reports damage at
 * `offset`, the position of its block. */
static void dump_entry(struct dump *dump, uint64_t offset, const struct entry_iterator *at)
{
    if (!entry_key_is_valid(at->key)) {
        const bool is_newer = entry_key_is_newer(at->key);
        show_damage(dump, offset,
                    is_newer ? "an entry from a newer version of varve" : "an invalid key");
        return;
    }

    const uint64_t tag = entry_key_tag(at->key);
    struct put put;
    enum varve_status status = entry_decode(tag, at->value, &put);
    if (status != VARVE_OK) {
        const bool is_newer = status == VARVE_UNSUPPORTED;
        show_damage(dump, offset,
                    is_newer ? "an attribute from a newer version of varve" : "invalid attributes");
        return;
    }

    /* A large value lies in a block of its own, which is read only if it will be shown. */
    struct block_ref pin = {0};
    if (put_has_value_block(&put) && !dump->keys_only)
        status = read_value_block(dump, &put, &pin);
    const struct batch_op entry = {entry_tag_kind(tag), entry_user_key(at->key), put.value,
                                   put.attributes};
    if (status == VARVE_OK)
        show_entry(dump, &entry, entry_tag_sequence(tag));
    else
        show_damaged_value(dump, entry.key, &put, status);
    dump->fetcher.base.release(&dump->fetcher.base, &pin);
}

static enum varve_status dump_entries(struct dump *dump, uint64_t offset, struct varve_slice block)
{
    struct block_iterator it = {0};
    enum varve_status status = block_iterator_init(&it, block);
    if (status == VARVE_OK) {
        for (block_iterator_seek_first(&it); it.base.valid; block_iterator_next(&it))
            dump_entry(dump, offset, &it.base);
        status = it.base.status;
    }
    block_iterator_deinit(&it);
    return status;
}

/* Prints the entries of one data block of dump->reader, or reports the block as damaged. */
static void dump_block(struct dump *dump, struct block_handle handle)
{
    uint8_t *data = NULL;
    size_t size = 0;
    enum varve_status status = sstable_reader_read_block(dump->reader, handle, &data, &size);
    if (status == VARVE_OK)
        status = dump_entries(dump, handle.offset, varve_slice_of(data, size));
    if (status != VARVE_OK) {
        char text[128];
        snprintf(text, sizeof text, "a block of %" PRIu64 " bytes: %s", handle.size,
                 status_reason(status));
        show_damage(dump, handle.offset, text);
    }
    buffer_free(data);
}

/* Searches the bytes of a table for intact data blocks, and prints their entries. Reports the bytes
 * between them as damaged. */
static enum varve_status search_and_dump_blocks(struct dump *dump, struct sstable_identity identity,
                                                struct varve_slice file)
{
    struct sstable_search search = {.identity = identity, .file = file};
    dump->search = &search;
    enum varve_status status = VARVE_OK;
    while (status == VARVE_OK) {
        status = sstable_search_next(&search); /* VARVE_END: there is no further block */
        if (search.gap_bytes > 0)
            show_gap(dump, search.gap_offset, search.gap_bytes, "block");
        if (status == VARVE_OK)
            status = dump_entries(dump, search.offset, search.block);
    }
    dump->search = NULL;
    sstable_search_deinit(&search);
    return status == VARVE_END ? VARVE_OK : status;
}

/* Dumps a table whose index cannot be read, by searching the whole file for its data blocks. `why`
 * is the damage that hides the index, unless the table just has an old format. `footer` is zeroed
 * if that could not be decoded either. */
static enum varve_status dump_without_index(struct dump *dump, const struct sstable_footer *footer,
                                            const struct varve_error *why,
                                            struct varve_error *ret_error)
{
    struct buf data = {0};
    enum varve_status status = read_file(dump->path, &data, ret_error);

    /* Without the table's identity, from its header or its footer, no block can be recognized. */
    struct sstable_identity identity = {0};
    if (status == VARVE_OK && !sstable_search_identify(buf_slice(&data), &identity)) {
        *ret_error = *why;
        status = why->status;
    }

    if (status == VARVE_OK) {
        const bool has_footer = footer->identity.file_id != 0;
        if (has_footer)
            data.size = min_u64(data.size, footer->filter.offset); /* the end of the data blocks */
        if (!format_is_old(footer->version))
            show_damage(dump, why->offset != STATUS_NO_OFFSET ? why->offset : data.size, why->text);
        show_column_titles(dump);
        status = search_and_dump_blocks(dump, identity, buf_slice(&data));
    }
    buf_deinit(&data);
    return status;
}

/* Decodes the table's footer from `footer_bytes`, and opens dump->reader with the id that the
 * footer names. VARVE_CORRUPT: the header, the footer or the index is damaged. */
static enum varve_status open_table(struct dump *dump, const uint8_t *footer_bytes,
                                    uint64_t file_bytes, struct sstable_footer *ret_footer,
                                    struct varve_error *ret_error)
{
    struct sstable_footer footer = {0};
    const enum varve_status status = sstable_footer_decode(footer_bytes, file_bytes, &footer);
    if (status == VARVE_OK && format_is_old(footer.version)) /* it has no header to agree with */
        *ret_footer = footer;
    RETURN_UNLESS_OK(sstable_ends_check(env_posix(), dump->path, ret_error));
    *ret_footer = footer;
    if (status != VARVE_OK)
        return error_set_at(ret_error, status, dump->path, file_bytes - SSTABLE_FOOTER_BYTES,
                            "cannot decode the footer of the table: %s", varve_status_text(status));
    return sstable_reader_open(env_posix(), dump->path, ret_footer->identity.file_id, file_bytes,
                               &dump->reader, ret_error);
}

/* Prints the entries of the table dump->path, block by block. Damage is reported in the output; a
 * failure is returned only if the table cannot be dumped at all. */
static enum varve_status dump_table(struct dump *dump, struct varve_error *ret_error)
{
    uint8_t footer_bytes[SSTABLE_FOOTER_BYTES];
    uint64_t file_bytes = 0;
    RETURN_UNLESS_OK(read_piece(dump->path, -(int64_t)sizeof footer_bytes, footer_bytes,
                                sizeof footer_bytes, &file_bytes, ret_error));
    dump->fetcher = direct_fetcher_make();

    struct sstable_footer footer = {0};
    struct varve_error why = {0};
    const enum varve_status status = open_table(dump, footer_bytes, file_bytes, &footer, &why);
    if (status == VARVE_CORRUPT)
        return dump_without_index(dump, &footer, &why, ret_error);
    if (status != VARVE_OK) {
        *ret_error = why;
        return status;
    }

    const struct sstable_index *index = sstable_reader_index(dump->reader);
    show_column_titles(dump);
    for (size_t i = 0; dump->status == VARVE_OK && i < index->count; i++)
        dump_block(dump, sstable_index_handle(index, i));
    sstable_reader_free(dump->reader);
    return VARVE_OK;
}

/* WAL segments */

/* Prints the operations of one batch, which was committed at `wall_ms`. Fails if it is invalid. */
static enum varve_status dump_batch(struct dump *dump, struct varve_slice batch, uint64_t revision,
                                    uint64_t wall_ms)
{
    struct batch_reader reader = {0};
    struct batch_op op = {0};
    enum varve_status status = batch_reader_init(&reader, batch);
    reader.commit_wall_ms = wall_ms;
    while (status == VARVE_OK) {
        status = batch_reader_next(&reader, &op);
        if (status == VARVE_OK)
            show_entry(dump, &op, revision);
    }
    return status == VARVE_END ? VARVE_OK : status;
}

/* Prints the batches of a frame (one group commit), which have consecutive revisions. Stops at one
 * that cannot be decoded, and reports it as damage. */
static void dump_frame(struct dump *dump, const struct wal_frame *frame)
{
    struct varve_slice rest = frame->payload, batch = {0};
    enum varve_status status = VARVE_OK;
    for (uint64_t revision = frame->first_sequence; status == VARVE_OK; revision++) {
        status = wal_frame_next_batch(&rest, &batch); /* VARVE_END: that was all */
        if (status == VARVE_OK)
            status = dump_batch(dump, batch, revision, frame->time.wall_ms);
    }

    if (status == VARVE_UNSUPPORTED)
        show_damage(dump, frame->offset, "an operation from a newer version of varve");
    else if (status != VARVE_END)
        show_damage(dump, frame->offset, "a batch that cannot be decoded");
}

/* Finds the next valid frame after damage. VARVE_END: there is none. */
static enum varve_status find_frame(struct wal_reader *reader, struct wal_frame *ret_frame)
{
    enum varve_status status = VARVE_END;
    while (status == VARVE_END && reader->offset + WAL_FRAME_HEADER_BYTES < reader->file_bytes) {
        reader->offset += WAL_FRAME_ALIGN;
        status = wal_reader_next(reader, ret_frame);
    }
    return status;
}

/* Prints all intact frames of a WAL segment. Reports damage between them, and skips it. */
static enum varve_status dump_frames(struct dump *dump, struct wal_reader *reader)
{
    struct wal_frame frame = {0};
    enum varve_status status = VARVE_OK;
    while (status == VARVE_OK && dump->status == VARVE_OK) {
        const uint64_t offset = reader->offset;
        status = wal_reader_next(reader, &frame);

        /* There is no valid frame here: either the segment ends, or it is damaged. */
        if (status == VARVE_END) {
            struct wal_tail tail = {0};
            RETURN_UNLESS_OK(wal_reader_classify_tail(reader, &tail));
            if (tail.kind == WAL_TAIL_CLEAN)
                return VARVE_OK;
            status = find_frame(reader, &frame);
            const uint64_t gap_end = status == VARVE_OK ? frame.offset : tail.end_offset;
            show_gap(dump, offset, gap_end - offset, "frame");
        }
        if (status == VARVE_OK && frame.batch_count > 0) /* a sync marker has no batches */
            dump_frame(dump, &frame);
    }
    return status == VARVE_END ? VARVE_OK : status;
}

/* Prints the operations in the WAL segment dump->path. */
static enum varve_status dump_wal(struct dump *dump, struct varve_error *ret_error)
{
    struct wal_reader *reader = calloc(1, sizeof *reader);
    if (reader == NULL)
        return error_no_memory(ret_error);

    /* The reader needs the segment's id. Take that from the header, so that any file name works. */
    uint8_t id[8];
    uint64_t file_bytes = 0;
    enum varve_status status =
        read_piece(dump->path, WAL_HEADER_SEGMENT, id, sizeof id, &file_bytes, ret_error);
    if (status == VARVE_OK)
        status = wal_reader_open(reader, env_posix(), dump->path, fixed64_decode(id),
                                 /* sealed_length */ 0, ret_error);
    if (status == VARVE_OK) {
        show_column_titles(dump);
        status = dump_frames(dump, reader);
        if (status != VARVE_OK)
            (void)error_set_at(ret_error, status, dump->path, reader->offset, "%s",
                               status_reason(status));
        wal_reader_close(reader);
    }
    free(reader);
    return status;
}

/* Manifests. Each function prints text at once, or adds to the JSON line in dump->writer. */

static void show_number(struct dump *dump, const char *name, uint64_t number)
{
    if (dump->json)
        writer_member_uint(&dump->writer, name, number);
    else
        printf(" %s %" PRIu64, name, number);
}

static void show_number_if(struct dump *dump, bool is_present, const char *name, uint64_t number)
{
    if (is_present)
        show_number(dump, name, number);
}

/* Begins a JSON object, or a line of text that starts with `title`. */
static void begin_record(struct dump *dump, const char *title)
{
    if (dump->json)
        writer_object_begin(&dump->writer);
    else
        printf("%s", title);
}

static void end_record(struct dump *dump)
{
    if (dump->json)
        writer_object_end(&dump->writer);
    else
        printf("\n");
}

static void begin_list(struct dump *dump, const char *name)
{
    if (dump->json) {
        writer_name(&dump->writer, name);
        writer_array_begin(&dump->writer);
    }
}

static void end_list(struct dump *dump)
{
    if (dump->json)
        writer_array_end(&dump->writer);
}

/* Shows a table that a manifest edit adds. As text, its id and its range of keys get a line of
 * their own, above the numbers. In JSON they are members like the others. */
static void show_added_table(struct dump *dump, const struct manifest_table *table)
{
    const struct varve_slice smallest = entry_user_key(buf_slice(&table->smallest));
    const struct varve_slice largest = entry_user_key(buf_slice(&table->largest));
    if (!dump->json)
        print_line(stdout, "  + table %" PRIu64 ": \"%.*s\" to \"%.*s\"", table->file_id,
                   (int)smallest.size, (const char *)smallest.data, (int)largest.size,
                   (const char *)largest.data);

    begin_record(dump, "   ");
    show_number_if(dump, dump->json, "table", table->file_id);
    show_number(dump, "level", table->level);
    show_number(dump, "run", table->run_id);
    show_number(dump, "entries", table->entry_count);
    show_number(dump, "bytes", table->file_bytes);
    show_number(dump, "revision_min", table->sequence_min);
    show_number(dump, "revision_max", table->sequence_max);
    show_number_if(dump, table->applied != 0, "applied", table->applied);
    if (dump->json) {
        item_write_key(&dump->writer, "smallest", smallest);
        item_write_key(&dump->writer, "largest", largest);
    }
    end_record(dump);
}

/* Shows the tables that a manifest edit removes and adds. */
static void show_edit_tables(struct dump *dump, const struct manifest_edit *edit)
{
    begin_list(dump, "removed");
    for (size_t i = 0; i < edit->removed_count; i++) {
        if (dump->json)
            writer_uint(&dump->writer, edit->removed[i].file_id);
        else
            printf("  - table %" PRIu64 "\n", edit->removed[i].file_id);
    }
    end_list(dump);

    begin_list(dump, "added");
    for (size_t i = 0; i < edit->added_count; i++)
        show_added_table(dump, &edit->added[i]);
    end_list(dump);
}

/* Shows the range tombstones that are encoded in `ranges`: as the JSON array `name`, or as lines of
 * text that start with `title`. */
static void show_ranges(struct dump *dump, const char *name, const char *title,
                        struct varve_slice ranges)
{
    struct range_tombstone range;
    begin_list(dump, name);
    while (range_tombstone_take(&ranges, &range)) {
        if (!dump->json) {
            print_range(title, &range);
            continue;
        }
        writer_object_begin(&dump->writer);
        write_bounds(&dump->writer, range.start, range.end);
        writer_member_uint(&dump->writer, "revision", range.sequence);
        writer_object_end(&dump->writer);
    }
    end_list(dump);
}

/* Shows the WAL segments that a manifest edit seals, which records their final length, and those
 * that it keeps for subscribers of the change feed. */
static void show_edit_segments(struct dump *dump, const struct manifest_edit *edit)
{
    begin_list(dump, "sealed");
    for (size_t i = 0; i < edit->sealed_count; i++) {
        begin_record(dump, "  sealed");
        show_number(dump, "segment", edit->sealed[i].segment_id);
        show_number(dump, "length", edit->sealed[i].length);
        end_record(dump);
    }
    end_list(dump);

    begin_list(dump, "kept");
    for (size_t i = 0; i < edit->kept_count; i++) {
        begin_record(dump, "  kept");
        show_number(dump, "segment", edit->kept[i].id);
        show_number(dump, "length", edit->kept[i].length);
        show_number(dump, "after_revision", edit->kept[i].before);
        show_number(dump, "last_revision", edit->kept[i].last);
        show_number(dump, "store_time_ms", edit->kept[i].time_ms);
        end_record(dump);
    }
    end_list(dump);
}

/* Shows the single values that a manifest edit sets: its numbers, and the store's label. */
static void show_edit_values(struct dump *dump, const struct manifest_edit *edit)
{
    const struct varve_metadata label =
        edit->metadata != NULL ? edit->metadata->shown : (struct varve_metadata){0};
    const bool has_label = label.revision != 0;
    if (!dump->json)
        printf("edit");
    show_number_if(dump, edit->has_last_sequence, "last_revision", edit->last_sequence);
    show_number_if(dump, edit->has_needed_sequence, "needed_revision", edit->needed_sequence);
    show_number_if(dump, edit->has_store_time, "store_time_ms", edit->store_time_ms);
    show_number_if(dump, edit->has_first_live_segment, "first_segment", edit->first_live_segment);
    show_number_if(dump, edit->has_last_segment, "last_segment", edit->last_segment);
    show_number_if(dump, edit->has_next_file_id, "next_file", edit->next_file_id);
    show_number_if(dump, edit->has_clean_shutdown, "clean_shutdown", edit->clean_shutdown);
    show_number_if(dump, edit->has_feed_in_use, "feed_in_use", edit->feed_in_use);
    show_number_if(dump, edit->has_first_kept_segment, "first_kept_segment",
                   edit->first_kept_segment);
    show_number_if(dump, has_label, "label_revision", label.revision);
    show_number_if(dump, has_label, "label_epoch", label.epoch);
    if (!dump->json)
        printf("\n");

    if (has_label && dump->json)
        writer_member_bytes_lossy(&dump->writer, "label", label.bytes);
    else if (has_label)
        print_line(stdout, "  label %.*s", (int)label.bytes.size, (const char *)label.bytes.data);
}

/* Prints one edit of a manifest, as a line of JSON or as several lines of text. Returns VARVE_IO if
 * the output has failed, which ends the dump. */
static enum varve_status show_edit(void *context, const struct manifest_edit *edit)
{
    struct dump *dump = context;
    if (dump->json)
        begin_json_line(dump);
    show_edit_values(dump, edit);
    show_edit_segments(dump, edit);
    show_edit_tables(dump, edit);
    show_ranges(dump, "ranges_added", "  + range", buf_slice(&edit->ranges_added));
    show_ranges(dump, "ranges_retired", "  - range", buf_slice(&edit->ranges_retired));
    if (dump->json)
        print_json_line(dump);
    return ferror(stdout) != 0 ? VARVE_IO : VARVE_OK;
}

static void show_manifest_gap(void *context, uint64_t offset, uint64_t size)
{
    show_gap(context, offset, size, "record");
}

static enum varve_status dump_manifest(struct dump *dump, struct varve_error *ret_error)
{
    uint8_t id[8];
    uint64_t file_bytes = 0;
    RETURN_UNLESS_OK(
        read_piece(dump->path, MANIFEST_ID_OFFSET, id, sizeof id, &file_bytes, ret_error));
    return manifest_read_around_damage(env_posix(), dump->path, fixed64_decode(id), show_edit,
                                       show_manifest_gap, dump, ret_error);
}

/* The command */

static const struct dumper {
    const char *kind, *pattern; /* the pattern matches the names of such files */
    enum varve_status (*run)(struct dump *dump, struct varve_error *ret_error);
} dumpers[] = {
    {"sst", "*.sst*", dump_table},
    {"wal", "*.wal*", dump_wal},
    {"manifest", "manifest-*", dump_manifest},
};

/* Returns the dumper for `kind`, or for the file's name if `kind` is NULL. NULL: there is none. */
static const struct dumper *find_dumper(const char *kind, const char *path)
{
    for (size_t i = 0; i < ARRAY_COUNT(dumpers); i++) {
        if (kind != NULL && strcmp(kind, dumpers[i].kind) == 0)
            return &dumpers[i];
        if (kind == NULL && fnmatch(dumpers[i].pattern, filename_base(path), 0) == 0)
            return &dumpers[i];
    }
    return NULL;
}

enum { JSON, KEYS, START, END };
static const struct flag flags[] = {
    [JSON] = {"json", FLAG_SWITCH, NULL, "print a line of JSON for each entry"},
    [KEYS] = {"keys", FLAG_SWITCH, NULL, "print only keys"},
    [START] = {"start", FLAG_TEXT, "KEY", "start of the range, inclusive"},
    [END] = {"end", FLAG_TEXT, "KEY", "end of the range, exclusive"},
};

/* Prints a file of a store, and returns the exit code. The operands are FILE, or KIND and FILE. */
static int run_dump(char **operands, const struct flag_value *values)
{
    const bool has_kind = operands[1] != NULL;
    struct dump dump = {
        .path = has_kind ? operands[1] : operands[0],
        .json = values[JSON].given,
        .keys_only = values[KEYS].given,
        .is_key_list = values[KEYS].given && isatty(STDOUT_FILENO) != 1,
        .start = varve_slice_str(values[START].given ? values[START].text : ""),
        .end = varve_slice_str(values[END].given ? values[END].text : ""),
    };
    const struct dumper *dumper = find_dumper(has_kind ? operands[0] : NULL, dump.path);
    if (dumper == NULL)
        return tool_refuse(&tool_dump,
                           "unknown kind of file: write sst, wal or manifest before it");

    struct varve_error error = {0};
    const enum varve_status status = dumper->run(&dump, &error);
    buf_deinit(&dump.line);
    if (status != VARVE_OK && ferror(stdout) == 0) /* main reports a failure of stdout */
        return tool_fail("cannot continue the dump", status, &error);
    if (dump.status != VARVE_OK || dump.has_omitted) /* the output is incomplete */
        return TOOL_CANNOT;
    return dump.problems > 0 ? TOOL_DAMAGED : TOOL_OK;
}

const struct tool_command tool_dump = {
    .name = "dump",
    .arguments = "[sst|wal|manifest] FILE",
    .summary = "print the contents of a store file, skipping damaged parts",
    .operand_count = 1,
    .optional_count = 1,
    .flags = flags,
    .flag_count = ARRAY_COUNT(flags),
    .run = run_dump,
};
