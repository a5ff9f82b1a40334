/*
 * varve-tool dump: prints the content of a table, a log segment or a manifest as text. Damage is
 * reported at its position, and the dump continues after it.
 */
#include <dirent.h>
#include <fnmatch.h>
#include <stdlib.h>
#include <string.h>

#include "base/buf.h"
#include "base/minmax.h"
#include "client/item.h"
#include "engine/table/open.h"
#include "format/batch_codec.h"
#include "format/filename.h"
#include "format/manifest_log.h"
#include "format/sstable_reader.h"
#include "format/sstable_search.h"
#include "format/wal_reader.h"
#include "os/pages.h"
#include "programs/common/print_line.h"
#include "programs/tool/tool.h"
#include "json/item_writer.h"

#define KEY_WIDTH 20
#define VALUE_CHARACTERS 40u

struct dump {
    const char *path;
    bool json, keys_only;
    /* A table is read by `reader` through `fetcher`, or by `search` if its index is lost. */
    struct sstable_reader *reader;
    struct direct_fetcher fetcher;
    struct sstable_search *search;
    struct varve_slice start, end; /* range of keys; empty: no bound */
    struct buf line;
    uint64_t problems;
    enum varve_status status; /* the error, if any, from writing the output */
};

static void put(struct dump *dump, const void *data, size_t size)
{
    if (dump->status == VARVE_OK && size > 0 && fwrite(data, 1, size, stdout) != size)
        dump->status = VARVE_IO;
}

/* Prints the line in the dump's buffer. */
static void put_json(struct dump *dump, const struct item_writer *writer)
{
    if (writer_status(writer) != VARVE_OK)
        dump->status = VARVE_NO_MEMORY;
    if (dump->status == VARVE_OK && !print_json_text(stdout, buf_slice(&dump->line)))
        dump->status = VARVE_IO;
    put(dump, "\n", 1);
}

static void begin_json(struct dump *dump, struct item_writer *writer)
{
    buf_clear(&dump->line);
    writer_init(writer, &dump->line);
    writer_object_begin(writer);
}

static void show_damage(struct dump *dump, uint64_t offset, const char *text)
{
    dump->problems++;
    if (!dump->json) {
        print_line(stdout, "*** damaged at byte %" PRIu64 ": %s", offset, text);
        return;
    }
    struct item_writer writer;
    begin_json(dump, &writer);
    writer_member_bytes_lossy(&writer, "damaged", varve_slice_str(text));
    writer_member_uint(&writer, "offset", offset);
    writer_object_end(&writer);
    put_json(dump, &writer);
}

static const char *kind_name(enum entry_kind kind)
{
    if (kind == ENTRY_DELETE)
        return "delete";
    return kind == ENTRY_DELETE_RANGE ? "delete_range" : "put";
}

/* An open bound is left out. */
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

static void show_entry_json(struct dump *dump, const struct batch_op *entry, uint64_t revision)
{
    struct item_writer writer;
    begin_json(dump, &writer);
    if (entry->kind == ENTRY_DELETE_RANGE)
        write_bounds(&writer, entry->key, entry->value);
    else
        item_write_key(&writer, "key", entry->key);
    writer_member_uint(&writer, "revision", revision);
    writer_member_text(&writer, "kind", kind_name(entry->kind));
    writer_expiry(&writer, entry->attributes.expires_at_ms);
    if (entry->attributes.modified_at_ms != 0)
        writer_member_uint(&writer, "modified_at_ms", entry->attributes.modified_at_ms);
    if (entry->kind != ENTRY_DELETE && entry->kind != ENTRY_DELETE_RANGE && !dump->keys_only) {
        writer_name(&writer, "value");
        writer_base64(&writer, entry->value);
    }
    writer_object_end(&writer);
    put_json(dump, &writer);
}

static void show_entry_text(struct dump *dump, const struct batch_op *entry, uint64_t revision)
{
    char key[4 * VARVE_KEY_BYTES_MAX], value[4 * VALUE_CHARACTERS], expiry[32] = "-";
    struct varve_slice head = entry->value;
    bool is_cut = head.size > VALUE_CHARACTERS;
    head.size = is_cut ? VALUE_CHARACTERS : head.size;
    size_t key_size = escape_write(key, sizeof key, entry->key, ESCAPE_TEXT);
    size_t value_size = escape_write(value, sizeof value, head, ESCAPE_TEXT);
    if (dump->keys_only) {
        put(dump, key, key_size);
        put(dump, "\n", 1);
        return;
    }

    const uint64_t expires_ms = entry->attributes.expires_at_ms;
    if (expires_ms % 1000 != 0)
        snprintf(expiry, sizeof expiry, "%" PRIu64 ".%03" PRIu64, expires_ms / 1000,
                 expires_ms % 1000);
    else if (expires_ms != 0)
        snprintf(expiry, sizeof expiry, "%" PRIu64, expires_ms / 1000);
    if (printf("%-*.*s | %12" PRIu64 " | %-6s | %-10s | %.*s%s\n", KEY_WIDTH, (int)key_size, key,
               revision, kind_name(entry->kind), expiry, (int)value_size, value,
               is_cut ? "..." : "") < 0)
        dump->status = VARVE_IO;
}

/* Shows an operation of a batch, or an entry of a table, if it concerns the dump's range of keys.
 */
static void show_entry(struct dump *dump, const struct batch_op *entry, uint64_t revision)
{
    const bool is_range = entry->kind == ENTRY_DELETE_RANGE;
    const bool is_before = is_range ? !range_ends_after(entry->value, dump->start)
                                    : varve_slice_compare(entry->key, dump->start) < 0;
    if (is_before || !range_ends_after(dump->end, entry->key))
        return;

    if (dump->json)
        show_entry_json(dump, entry, revision);
    else if (!is_range)
        show_entry_text(dump, entry, revision);
    else if (!dump->keys_only)
        print_range("delete range", &(struct range_tombstone){entry->key, entry->value, revision});
}

static void show_head(const struct dump *dump)
{
    if (!dump->json && !dump->keys_only)
        printf("%-*s | %12s | %-6s | %-10s | %s\n", KEY_WIDTH, "KEY", "REVISION", "KIND", "EXPIRES",
               "VALUE");
}

/* Reads `size` bytes of the file from `offset`. A negative offset counts from the end. */
static enum varve_status read_piece(const char *path, int64_t offset, void *data, size_t size,
                                    uint64_t *ret_file_bytes, struct varve_error *ret_error)
{
    struct env_file *file = NULL;
    size_t got = 0;
    enum varve_status status = env_open(env_posix(), path, ENV_OPEN_READ, &file);
    if (status == VARVE_OK)
        status = env_file_size(file, ret_file_bytes);
    uint64_t least = (uint64_t)(offset < 0 ? -offset : offset + (int64_t)size);
    if (status == VARVE_OK && *ret_file_bytes >= least)
        status = env_file_read(file, offset < 0 ? *ret_file_bytes - least : (uint64_t)offset, data,
                               size, &got);
    if (file != NULL)
        (void)env_file_close(file); /* opened for reading only */
    if (status != VARVE_OK)
        return error_set_path(ret_error, status, path, "%s", status_reason(status));
    return got == size ? VARVE_OK
                       : error_set_at(ret_error, VARVE_CORRUPT, path, *ret_file_bytes,
                                      "the file is too short to be a store file");
}

/* Reads the value block of an entry of the table that is being dumped. The caller releases `pin`.
 */
static enum varve_status value_read(struct dump *dump, struct put *put, struct block_ref *pin)
{
    if (dump->search != NULL)
        return sstable_search_read_value(dump->search, put);

    const enum varve_status status =
        sstable_reader_fetch_value(dump->reader, &dump->fetcher.base, &put->reference, false, pin);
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

/* Shows an entry of the block at `offset`. */
static void dump_entry(struct dump *dump, uint64_t offset, const struct entry_iterator *at)
{
    if (!entry_key_is_valid(at->key)) {
        show_damage(dump, offset,
                    entry_key_is_newer(at->key) ? "an entry of a newer version of varve"
                                                : "an invalid key");
        return;
    }

    const uint64_t tag = entry_key_tag(at->key);
    struct put put;
    enum varve_status status = entry_decode(tag, at->value, &put);
    if (status != VARVE_OK) {
        show_damage(dump, offset,
                    status == VARVE_UNSUPPORTED ? "an attribute of a newer version of varve"
                                                : "invalid attributes");
        return;
    }

    struct block_ref pin = {0};
    if (put_has_value_block(&put) && !dump->keys_only)
        status = value_read(dump, &put, &pin);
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

static void dump_block(struct dump *dump, struct sstable_reader *reader, struct block_handle handle)
{
    uint8_t *data = NULL;
    size_t size = 0;
    enum varve_status status = sstable_reader_read_block(reader, handle, &data, &size);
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

static enum varve_status dump_found(struct dump *dump, struct sstable_identity identity,
                                    struct varve_slice file)
{
    struct sstable_search search = {.identity = identity, .file = file};
    dump->search = &search;
    enum varve_status status = VARVE_OK;
    while (status == VARVE_OK) {
        char text[64];
        status = sstable_search_next(&search);
        snprintf(text, sizeof text, "%zu bytes contain no intact block", search.gap_bytes);
        if (search.gap_bytes > 0)
            show_damage(dump, search.gap_offset, text);
        if (status == VARVE_OK)
            status = dump_entries(dump, search.offset, search.block);
    }
    dump->search = NULL;
    sstable_search_deinit(&search);
    return status == VARVE_END ? VARVE_OK : status;
}

/* Dumps a table by searching for its data blocks. `why` is the error that prevents reading the
 * index. */
static enum varve_status dump_without_index(struct dump *dump, const struct sstable_footer *footer,
                                            const struct varve_error *why,
                                            struct varve_error *ret_error)
{
    uint64_t bytes = 0;
    struct buf data = {0};
    enum varve_status status = read_piece(dump->path, 0, NULL, 0, &bytes, ret_error);
    if (status == VARVE_OK)
        status = buf_reserve(&data, bytes);
    if (status == VARVE_OK) {
        data.size = bytes;
        status = read_piece(dump->path, 0, data.data, data.size, &bytes, ret_error);
    }

    struct sstable_identity identity = {0};
    if (status == VARVE_OK && !sstable_search_identify(buf_slice(&data), &identity)) {
        *ret_error = *why;
        status = why->status;
    }

    if (status == VARVE_OK) {
        if (footer->identity.file_id != 0)
            data.size = min_u64(data.size, footer->filter.offset); /* the end of the data blocks */
        show_damage(dump, why->offset != UINT64_MAX ? why->offset : data.size, why->text);
        show_head(dump);
        status = dump_found(dump, identity, buf_slice(&data));
    }
    buf_deinit(&data);
    return status;
}

static enum varve_status dump_table(struct dump *dump, struct varve_error *ret_error)
{
    uint8_t bytes[SSTABLE_FOOTER_BYTES];
    struct sstable_footer footer = {0};
    struct sstable_reader *reader = NULL;
    struct varve_error why = {0};
    uint64_t file_bytes = 0;
    enum varve_status status =
        read_piece(dump->path, -(int64_t)sizeof bytes, bytes, sizeof bytes, &file_bytes, ret_error);
    if (status != VARVE_OK)
        return status;
    dump->fetcher = direct_fetcher_make();

    status = sstable_ends_check(env_posix(), dump->path, &why);
    if (status == VARVE_OK) {
        status = sstable_footer_decode(bytes, file_bytes, &footer);
        if (status != VARVE_OK)
            status = error_set_at(&why, status, dump->path, file_bytes - sizeof bytes,
                                  "cannot decode the footer of the table: %s",
                                  varve_status_text(status));
    }
    if (status == VARVE_OK)
        status = sstable_reader_open(env_posix(), dump->path, footer.identity.file_id, file_bytes,
                                     &reader, &why);
    if (status == VARVE_CORRUPT)
        return dump_without_index(dump, &footer, &why, ret_error);
    if (status != VARVE_OK) {
        *ret_error = why;
        return status;
    }

    const struct sstable_index *index = sstable_reader_index(reader);
    dump->reader = reader;
    show_head(dump);
    for (size_t i = 0; dump->status == VARVE_OK && i < index->count; i++)
        dump_block(dump, reader, sstable_index_handle(index, i));
    sstable_reader_free(reader);
    return VARVE_OK;
}

static void dump_frame(struct dump *dump, const struct wal_frame *frame)
{
    struct varve_slice rest = frame->payload, batch = {0};
    enum varve_status status = VARVE_OK;
    for (uint64_t revision = frame->first_sequence;; revision++) {
        status = wal_frame_next_batch(&rest, &batch);
        if (status != VARVE_OK)
            break;

        struct batch_reader reader = {0};
        struct batch_op op = {0};
        status = batch_reader_init(&reader, batch);
        reader.commit_wall_ms = frame->time.wall_ms;
        while (status == VARVE_OK) {
            status = batch_reader_next(&reader, &op);
            if (status == VARVE_OK)
                show_entry(dump, &op, revision);
        }
        if (status != VARVE_END)
            break;
    }
    if (status != VARVE_END)
        show_damage(dump, frame->offset,
                    status == VARVE_UNSUPPORTED ? "an operation of a newer version of varve"
                                                : "a batch that cannot be decoded");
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

static enum varve_status dump_frames(struct dump *dump, struct wal_reader *reader)
{
    struct wal_frame frame = {0};
    enum varve_status status = VARVE_OK;
    while (status == VARVE_OK && dump->status == VARVE_OK) {
        uint64_t from = reader->offset;
        status = wal_reader_next(reader, &frame);
        if (status == VARVE_END) {
            char text[96];
            struct wal_tail tail = {0};
            status = wal_reader_classify_tail(reader, &tail);
            if (status != VARVE_OK || tail.kind == WAL_TAIL_CLEAN)
                return status;
            status = find_frame(reader, &frame);
            uint64_t to = status == VARVE_OK ? frame.offset : tail.end_offset;
            snprintf(text, sizeof text, "%" PRIu64 " bytes contain no intact frame", (to - from));
            show_damage(dump, from, text);
        }
        if (status == VARVE_OK && frame.batch_count > 0)
            dump_frame(dump, &frame);
    }
    return status == VARVE_END ? VARVE_OK : status;
}

static enum varve_status dump_log(struct dump *dump, struct varve_error *ret_error)
{
    uint8_t id[8];
    uint64_t file_bytes = 0;
    struct wal_reader *reader = calloc(1, sizeof *reader);
    if (reader == NULL)
        return error_no_memory(ret_error);
    enum varve_status status =
        read_piece(dump->path, WAL_HEADER_SEGMENT, id, sizeof id, &file_bytes, ret_error);
    if (status == VARVE_OK)
        status = wal_reader_open(reader, env_posix(), dump->path, fixed64_decode(id), 0, ret_error);
    if (status == VARVE_OK) {
        show_head(dump);
        status = dump_frames(dump, reader);
        if (status != VARVE_OK)
            (void)error_set_at(ret_error, status, dump->path, reader->offset, "%s",
                               status_reason(status));
        wal_reader_close(reader);
    }
    free(reader);
    return status;
}

static void show_number(struct dump *dump, struct item_writer *writer, bool has, const char *name,
                        uint64_t number)
{
    if (has && dump->json) {
        writer_member_uint(writer, name, number);
    } else if (has) {
        printf(" %s %" PRIu64, name, number);
    }
}

static void show_table(struct dump *dump, struct item_writer *writer,
                       const struct manifest_table *table)
{
    struct varve_slice smallest = entry_user_key(buf_slice(&table->smallest));
    struct varve_slice largest = entry_user_key(buf_slice(&table->largest));
    if (dump->json) {
        writer_object_begin(writer);
    } else {
        print_line(stdout, "  + table %" PRIu64 ": \"%.*s\" to \"%.*s\"", table->file_id,
                   (int)smallest.size, (const char *)smallest.data, (int)largest.size,
                   (const char *)largest.data);
        printf("   ");
    }
    show_number(dump, writer, dump->json, "table", table->file_id);
    show_number(dump, writer, true, "level", table->level);
    show_number(dump, writer, true, "run", table->run_id);
    show_number(dump, writer, true, "entries", table->entry_count);
    show_number(dump, writer, true, "bytes", table->file_bytes);
    show_number(dump, writer, true, "revision_min", table->sequence_min);
    show_number(dump, writer, true, "revision_max", table->sequence_max);
    show_number(dump, writer, table->applied != 0, "applied", table->applied);
    if (dump->json) {
        item_write_key(writer, "smallest", smallest);
        item_write_key(writer, "largest", largest);
        writer_object_end(writer);
    } else {
        printf("\n");
    }
}

static void begin_list(const struct dump *dump, struct item_writer *writer, const char *name)
{
    if (dump->json) {
        writer_name(writer, name);
        writer_array_begin(writer);
    }
}

static void end_list(const struct dump *dump, struct item_writer *writer)
{
    if (dump->json)
        writer_array_end(writer);
}

static void show_ranges(struct dump *dump, struct item_writer *writer, bool added,
                        struct varve_slice ranges)
{
    struct range_tombstone range;
    begin_list(dump, writer, added ? "ranges_added" : "ranges_retired");
    while (range_tombstone_take(&ranges, &range)) {
        if (!dump->json) {
            print_range(added ? "  + range" : "  - range", &range);
            continue;
        }
        writer_object_begin(writer);
        write_bounds(writer, range.start, range.end);
        writer_member_uint(writer, "revision", range.sequence);
        writer_object_end(writer);
    }
    end_list(dump, writer);
}

static void show_kept(struct dump *dump, struct item_writer *writer,
                      const struct manifest_segment *segment)
{
    if (dump->json)
        writer_object_begin(writer);
    else
        printf("  kept");
    show_number(dump, writer, true, "segment", segment->id);
    show_number(dump, writer, true, "length", segment->length);
    show_number(dump, writer, true, "after_revision", segment->before);
    show_number(dump, writer, true, "last_revision", segment->last);
    show_number(dump, writer, true, "store_time_ms", segment->time_ms);
    if (dump->json)
        writer_object_end(writer);
    else
        printf("\n");
}

static enum varve_status show_edit(void *context, const struct manifest_edit *edit)
{
    struct dump *dump = context;
    struct item_writer writer;
    begin_json(dump, &writer);
    if (!dump->json)
        printf("edit");
    show_number(dump, &writer, edit->has_last_sequence, "last_revision", edit->last_sequence);
    show_number(dump, &writer, edit->has_needed_sequence, "needed_revision", edit->needed_sequence);
    show_number(dump, &writer, edit->has_store_time, "store_time_ms", edit->store_time_ms);
    show_number(dump, &writer, edit->has_first_live_segment, "first_segment",
                edit->first_live_segment);
    show_number(dump, &writer, edit->has_last_segment, "last_segment", edit->last_segment);
    show_number(dump, &writer, edit->has_next_file_id, "next_file", edit->next_file_id);
    show_number(dump, &writer, edit->has_clean_shutdown, "clean_shutdown", edit->clean_shutdown);
    show_number(dump, &writer, edit->has_feed_in_use, "feed_in_use", edit->feed_in_use);
    show_number(dump, &writer, edit->has_first_kept_segment, "first_kept_segment",
                edit->first_kept_segment);
    const struct varve_metadata metadata =
        edit->metadata != NULL ? edit->metadata->shown : (struct varve_metadata){0};
    show_number(dump, &writer, metadata.revision != 0, "label_revision", metadata.revision);
    show_number(dump, &writer, metadata.revision != 0, "label_epoch", metadata.epoch);
    if (!dump->json)
        printf("\n");
    if (metadata.revision != 0 && dump->json)
        writer_member_bytes_lossy(&writer, "label", metadata.bytes);
    else if (metadata.revision != 0)
        print_line(stdout, "  label %.*s", (int)metadata.bytes.size,
                   (const char *)metadata.bytes.data);
    begin_list(dump, &writer, "sealed");
    for (size_t i = 0; i < edit->sealed_count; i++) {
        if (dump->json)
            writer_object_begin(&writer);
        else
            printf("  sealed");
        show_number(dump, &writer, true, "segment", edit->sealed[i].segment_id);
        show_number(dump, &writer, true, "length", edit->sealed[i].length);
        if (dump->json)
            writer_object_end(&writer);
        else
            printf("\n");
    }
    end_list(dump, &writer);
    begin_list(dump, &writer, "kept");
    for (size_t i = 0; i < edit->kept_count; i++)
        show_kept(dump, &writer, &edit->kept[i]);
    end_list(dump, &writer);
    begin_list(dump, &writer, "removed");
    for (size_t i = 0; i < edit->removed_count; i++) {
        if (dump->json)
            writer_uint(&writer, edit->removed[i].file_id);
        else
            printf("  - table %" PRIu64 "\n", edit->removed[i].file_id);
    }
    end_list(dump, &writer);
    begin_list(dump, &writer, "added");
    for (size_t i = 0; i < edit->added_count; i++)
        show_table(dump, &writer, &edit->added[i]);
    end_list(dump, &writer);
    show_ranges(dump, &writer, true, buf_slice(&edit->ranges_added));
    show_ranges(dump, &writer, false, buf_slice(&edit->ranges_retired));
    writer_object_end(&writer);
    if (dump->json)
        put_json(dump, &writer);
    return ferror(stdout) != 0 ? VARVE_IO : VARVE_OK;
}

static void show_gap(void *context, uint64_t offset, uint64_t size)
{
    char text[64];
    snprintf(text, sizeof text, "%" PRIu64 " bytes contain no intact record", size);
    show_damage(context, offset, text);
}

static enum varve_status dump_manifest(struct dump *dump, struct varve_error *ret_error)
{
    uint8_t id[8];
    uint64_t file_bytes = 0;
    enum varve_status status =
        read_piece(dump->path, MANIFEST_MAGIC_BYTES + 8, id, sizeof id, &file_bytes, ret_error);
    return status != VARVE_OK
               ? status
               : manifest_read_around_damage(env_posix(), dump->path, fixed64_decode(id), show_edit,
                                             show_gap, dump, ret_error);
}

static const struct {
    const char *kind, *pattern; /* the pattern matches the names of such files */
    enum varve_status (*run)(struct dump *dump, struct varve_error *ret_error);
} kinds[] = {
    {"sst", "*.sst*", dump_table},
    {"wal", "*.wal*", dump_log},
    {"manifest", "manifest-*", dump_manifest},
};

enum { JSON, KEYS, START, END };
static const struct flag flags[] = {
    [JSON] = {"json", FLAG_SWITCH, NULL, "print a line of JSON for each entry"},
    [KEYS] = {"keys", FLAG_SWITCH, NULL, "print only keys"},
    [START] = {"start", FLAG_TEXT, "KEY", "start of the range, inclusive"},
    [END] = {"end", FLAG_TEXT, "KEY", "end of the range, exclusive"},
};

static int run(char **operands, const struct flag_value *values)
{
    const char *kind = operands[1] != NULL ? operands[0] : NULL;
    struct dump dump = {
        .path = operands[operands[1] != NULL ? 1 : 0],
        .json = values[JSON].given,
        .keys_only = values[KEYS].given,
        .start = varve_slice_str(values[START].given ? values[START].text : ""),
        .end = varve_slice_str(values[END].given ? values[END].text : ""),
    };
    struct varve_error error = {0};
    for (size_t i = 0; i < ARRAY_COUNT(kinds); i++) {
        if ((kind != NULL ? strcmp(kind, kinds[i].kind)
                          : fnmatch(kinds[i].pattern, basename(dump.path), 0)) != 0)
            continue;
        enum varve_status status = kinds[i].run(&dump, &error);
        buf_deinit(&dump.line);
        if (status != VARVE_OK && ferror(stdout) == 0)
            return tool_fail("cannot continue the dump", status, &error);
        if (dump.status != VARVE_OK)
            return TOOL_CANNOT;
        return dump.problems > 0 ? TOOL_DAMAGED : TOOL_OK;
    }
    return tool_refuse(&tool_dump, "unknown kind of file: write sst, wal or manifest before it");
}

const struct tool_command tool_dump = {
    .name = "dump",
    .arguments = "[sst|wal|manifest] FILE",
    .summary = "print the contents of a store file, skipping damaged parts",
    .operand_count = 1,
    .optional_count = 1,
    .flags = flags,
    .flag_count = ARRAY_COUNT(flags),
    .run = run,
};
