/* The format's own writers create these files, so they always have the current format. */
#include "small_files.h"

#include <stdio.h>

#include "base/crc32c.h"
#include "format/batch_codec.h"
#include "format/format_version.h"
#include "format/manifest_log.h"
#include "format/range_tombstone.h"
#include "format/sstable_writer.h"
#include "format/wal_writer.h"
#include "must.h"

void small_batch_make(struct buf *out)
{
    const struct batch_op ops[] = {
        {.kind = ENTRY_PUT, .key = varve_slice_str("fruit/apple"), .value = varve_slice_str("red")},
        {.kind = ENTRY_DELETE, .key = varve_slice_str("fruit/pear")},
        {ENTRY_PUT, varve_slice_str("session"), varve_slice_str("token"), {.expires_at_ms = 9000}},
        {ENTRY_PUT, varve_slice_str("l"), {0}, {.expires_at_ms = 1, .modified_at_ms = 7}},
        {.kind = ENTRY_DELETE_RANGE, .key = varve_slice_str("a"), .value = varve_slice_str("b")},
    };
    const uint32_t count = sizeof ops / sizeof ops[0];
    must_ok(buf_append_fixed32(out, count));
    for (uint32_t i = 0; i < count; i++)
        must_ok(batch_op_encode(out, &ops[i]));
}

void small_wal_make(const char *path, struct small_wal *ret_wal)
{
    struct wal_writer writer = {0};
    struct buf batch = {0};
    uint64_t sequence = 1;
    small_batch_make(&batch);
    must_ok(wal_writer_open(&writer, env_posix(), path, SMALL_WAL_SEGMENT, /* now_ms */ 1000,
                            SMALL_WAL_BYTES, FORMAT_VERSION));
    for (unsigned i = 0; i < SMALL_WAL_FRAMES; i++) {
        if (i % 7 == 3) /* before the frames 3, 10, 17 and 24 */
            must_ok(wal_writer_sync(&writer));
        ret_wal->offsets[i] = writer.offset;
        ret_wal->synced[i] = writer.synced_offset;
        must_ok(wal_writer_begin(&writer, sequence, (struct commit_time){1000 + i, 2000 + i}));
        for (unsigned k = 0; k < i % 4; k++) {
            must_ok(wal_writer_add(&writer, buf_slice(&batch)));
            sequence++;
        }
        must_ok(wal_writer_commit(&writer));
    }
    ret_wal->offsets[SMALL_WAL_FRAMES] = writer.offset;
    wal_writer_close(&writer);
    buf_deinit(&batch);
}

/* Entry i has the user key key/NNNN of i / 2, the sequence `entries` + 40 - i and the value
 * "value i". Every fifth is a tombstone. Some have attributes, and a few a value block. */
static void table_make(const char *path, enum compression compression, size_t block_bytes,
                       unsigned entries, uint64_t *ret_file_bytes)
{
    const struct sstable_writer_options options = {.file_id = SMALL_TABLE_ID,
                                                   .block_bytes = block_bytes,
                                                   .restart_interval = 4,
                                                   .bloom_bits_per_key = 10,
                                                   .compression = compression,
                                                   .time_min_ms = 10,
                                                   .time_max_ms = 20};
    struct sstable_writer *writer = NULL;
    struct sstable_properties properties = {0};
    struct buf key = {0};
    must_ok(sstable_writer_new(env_posix(), path, &options, &writer));
    for (unsigned i = 0; i < entries; i++) {
        enum entry_kind kind = i % 5 == 4 ? ENTRY_DELETE : ENTRY_PUT;
        buf_clear(&key);
        must_ok(buf_append_format(&key, "key/%04u", i / 2)); /* two versions of each key */
        must_ok(buf_append_fixed64(&key, entry_tag(entries + 40 - i, kind)));
        char value[1024] = "";
        snprintf(value, sizeof value, "value %u", i);
        struct put put = {0};
        if (kind == ENTRY_PUT) {
            put.attributes.expires_at_ms = i == 13 ? 9000 : 0;
            put.attributes.modified_at_ms = i % 2 * 500;
            put.value = varve_slice_of(value, i % 100 == 21 ? sizeof value : strlen(value));
        }
        must_ok(sstable_writer_add(writer, buf_slice(&key), &put));
    }
    must_ok(sstable_writer_finish(writer, &properties, ret_file_bytes));
    sstable_writer_free(writer);
    sstable_properties_deinit(&properties);
    buf_deinit(&key);
}

void small_table_make(const char *path, enum compression compression, uint64_t *ret_file_bytes)
{
    table_make(path, compression, /* block_bytes */ 256, SMALL_TABLE_ENTRIES, ret_file_bytes);
}

void small_table_make_partitioned(const char *path, uint64_t *ret_file_bytes)
{
    table_make(path, COMPRESSION_NONE, /* block_bytes */ 1, /* entries */ 320, ret_file_bytes);
}

struct sstable_footer small_table_footer(const struct buf *table)
{
    struct sstable_footer footer = {0};
    must_ok(sstable_footer_decode(table->data + table->size - SSTABLE_FOOTER_BYTES, table->size,
                                  &footer));
    return footer;
}

/* Finds the partition map in the properties block. Returns the file offset of its tag. */
static size_t map_find(const struct buf *table, struct varve_slice *ret_map)
{
    const struct block_handle block = small_table_footer(table).properties;
    struct varve_slice fields = varve_slice_of(table->data + block.offset, (size_t)block.size);
    for (;;) {
        const size_t offset = (size_t)(fields.data - table->data);
        uint64_t tag = 0;
        must(slice_take_varint(&fields, &tag) && slice_take_prefixed(&fields, ret_map));
        if (tag == SSTABLE_PROPERTY_PARTITION_MAP)
            return offset;
    }
}

struct block_handle small_table_map(const struct buf *table)
{
    struct varve_slice map = {0};
    (void)map_find(table, &map);
    return (struct block_handle){(uint64_t)(map.data - table->data), map.size};
}

void small_table_fix_properties_crc(struct buf *table)
{
    const struct sstable_footer footer = small_table_footer(table);
    uint8_t *block = table->data + footer.properties.offset;
    const size_t size = (size_t)footer.properties.size + 1; /* with the compression byte */
    const uint32_t crc = sstable_block_crc(footer.identity, footer.properties.offset, block, size);
    fixed32_encode(block + size, crc32c_mask(crc));
}

void small_table_hide_map(struct buf *table)
{
    struct varve_slice map = {0};
    const uint8_t unknown_tag = 127;
    table->data[map_find(table, &map)] = unknown_tag;
    small_table_fix_properties_crc(table);
}

static void table_add(struct manifest_edit *edit, uint64_t file_id)
{
    struct manifest_table table = {.level = (uint32_t)(file_id % 3),
                                   .run_id = file_id,
                                   .file_id = file_id,
                                   .salt = file_id * 0x9e3779b97f4a7c15,
                                   .file_bytes = 5000,
                                   .entry_count = 60,
                                   .tombstone_count = 12,
                                   .sequence_min = 41,
                                   .sequence_max = 100,
                                   .applied = file_id % 2 * 70,
                                   .time_min_ms = 10,
                                   .time_max_ms = 20};
    must_ok(buf_append_format(&table.smallest, "key/%u", (unsigned)file_id));
    must_ok(buf_append_fixed64(&table.smallest, entry_tag(100, ENTRY_PUT)));
    must_ok(buf_append_format(&table.largest, "key/%u/z", (unsigned)file_id));
    must_ok(buf_append_fixed64(&table.largest, entry_tag(41, ENTRY_DELETE)));
    must_ok(manifest_edit_add_table(edit, &table));
    manifest_table_deinit(&table);
}

/* The remainders vary which fields an edit has, so that each occurs in several combinations. */
void small_manifest_make(const char *path, uint64_t ret_offsets[SMALL_MANIFEST_EDITS + 1])
{
    struct manifest_writer writer = {0};
    must_ok(manifest_writer_create(&writer, env_posix(), path, SMALL_MANIFEST_ID, FORMAT_VERSION));
    for (unsigned i = 0; i < SMALL_MANIFEST_EDITS; i++) {
        struct manifest_edit edit = {
            .has_next_file_id = true,
            .has_next_run_id = i % 2 == 0,
            .has_last_sequence = true,
            .has_store_time = i % 3 == 0,
            .has_first_live_segment = i % 3 == 1,
            .has_last_segment = i % 3 == 1,
            .has_clean_shutdown = i + 1 == SMALL_MANIFEST_EDITS,
            .clean_shutdown = true,
            .next_file_id = 100 + i,
            .next_run_id = 200 + i,
            .last_sequence = 1000 + i,
            .store_time_ms = 5000 + i,
            .first_live_segment = i,
            .last_segment = i + 1,
        };
        for (unsigned k = 0; k < i % 3; k++)
            table_add(&edit, i * 10 + k);
        if (i % 4 == 3)
            must_ok(manifest_edit_remove_table(&edit, /* level */ 1, i));
        if (i % 3 == 1)
            must_ok(manifest_edit_add_sealed(&edit, i, 4096 + i * 8));
        const struct range_tombstone range = {varve_slice_str("key/"), varve_slice_str("key0"), 70};
        if (i % 3 != 0)
            must_ok(range_tombstone_encode(&range,
                                           i % 3 == 1 ? &edit.ranges_added : &edit.ranges_retired));
        ret_offsets[i] = writer.offset;
        must_ok(manifest_writer_append(&writer, &edit, /* sync */ false));
        manifest_edit_deinit(&edit);
    }
    ret_offsets[SMALL_MANIFEST_EDITS] = writer.offset;
    manifest_writer_close(&writer);
}
