/*
 * Each function walks a file like its reader does, but writes new checksums instead of verifying
 * them.
 */
#include "fix_checksums.h"

#include "base/coding.h"
#include "base/crc32c.h"
#include "format/block.h"
#include "format/manifest_log.h"
#include "format/old_formats.h"
#include "format/sstable.h"
#include "format/wal.h"

/* From src/format/FORMAT.md. */
#define FOOTER_CRC_OFFSET 84u
#define MANIFEST_ID_OFFSET 16u
#define MANIFEST_CRC_OFFSET 24u

void fix_segment_checksums(struct buf *segment)
{
    uint8_t *at = segment->data;
    if (segment->size < WAL_HEADER_BLOCK_BYTES)
        return;
    fixed32_encode(at + WAL_HEADER_CRC, crc32c_mask(crc32c_extend(0, at, WAL_HEADER_CRC)));
    const uint32_t salted = crc32c_extend(0, at + WAL_HEADER_SALT, sizeof(uint64_t));
    const bool is_old = format_is_old(fixed32_decode(at + WAL_HEADER_VERSION));
    const size_t shift = is_old ? OLD_FRAME_MISSING_BYTES : 0;
    const size_t header_crc = WAL_FRAME_HEADER_CRC - shift;
    size_t offset = WAL_HEADER_BLOCK_BYTES;
    while (segment->size - offset >= WAL_FRAME_HEADER_BYTES) {
        at = segment->data + offset;
        uint64_t bytes = wal_frame_bytes(fixed32_decode(at + WAL_FRAME_PAYLOAD_BYTES)) - shift;
        if (bytes > segment->size - offset)
            return;
        uint32_t crc = crc32c_extend(salted, at + sizeof(uint32_t), header_crc - sizeof(uint32_t));
        fixed32_encode(at + header_crc, crc32c_mask(crc));
        crc = crc32c_extend(crc, at + header_crc, (size_t)bytes - header_crc);
        fixed32_encode(at + WAL_FRAME_CRC, crc32c_mask(crc));
        offset += (size_t)bytes;
    }
}

static void fix_block_checksum(struct buf *table, struct sstable_identity id, uint64_t offset,
                               uint64_t size)
{
    if (offset > table->size || table->size - offset < SSTABLE_BLOCK_TRAILER_BYTES ||
        size > table->size - offset - SSTABLE_BLOCK_TRAILER_BYTES)
        return;

    /* The checksum also covers the byte after the block, which names its compression. */
    uint8_t *at = table->data + offset;
    uint32_t crc = sstable_block_crc(id, offset, at, (size_t)size + 1);
    fixed32_encode(at + size + 1, crc32c_mask(crc));
}

/* Finds value blocks by their prefixes, because the data blocks may be compressed. A prefix has the
 * mark "vblk" and the size of its value block. */
static void fix_value_checksums(struct buf *table, struct sstable_identity id)
{
    for (size_t at = 0; at + VALUE_PREFIX_STORED_BYTES <= table->size; at++) {
        if (memcmp(table->data + at, "vblk", strlen("vblk")) != 0)
            continue;
        fix_block_checksum(table, id, at, VALUE_PREFIX_BYTES);
        fix_block_checksum(table, id, at + VALUE_PREFIX_STORED_BYTES,
                           fixed32_decode(table->data + at + strlen("vblk")));
    }
}

void fix_table_checksums(struct buf *table, uint64_t file_id)
{
    if (table->size < SSTABLE_FOOTER_BYTES)
        return;
    uint8_t *footer = table->data + table->size - SSTABLE_FOOTER_BYTES;
    fixed32_encode(footer + FOOTER_CRC_OFFSET,
                   crc32c_mask(crc32c_extend(0, footer, FOOTER_CRC_OFFSET)));
    struct sstable_footer parts = {0};
    struct block_iterator it = {0};
    if (sstable_footer_decode(footer, table->size, &parts) != VARVE_OK)
        return;
    const struct sstable_identity id = {file_id, parts.identity.salt};
    fix_value_checksums(table, id);
    fix_block_checksum(table, id, parts.filter.offset, parts.filter.size);
    fix_block_checksum(table, id, parts.index.offset, parts.index.size);
    fix_block_checksum(table, id, parts.properties.offset, parts.properties.size);

    /* The index leads to the data blocks. */
    if (block_iterator_init(&it, varve_slice_of(table->data + parts.index.offset,
                                                (size_t)parts.index.size)) == VARVE_OK) {
        struct block_handle handle = {0};
        for (block_iterator_seek_first(&it); it.base.valid; block_iterator_next(&it)) {
            if (block_handle_decode(it.base.value, &handle))
                fix_block_checksum(table, id, handle.offset, handle.size);
        }
    }
    block_iterator_deinit(&it);
}

void fix_manifest_checksums(struct buf *manifest)
{
    uint8_t *at = manifest->data;
    if (manifest->size < MANIFEST_HEADER_BYTES)
        return;
    fixed32_encode(at + MANIFEST_CRC_OFFSET,
                   crc32c_mask(crc32c_extend(0, at, MANIFEST_CRC_OFFSET)));
    const uint32_t seeded = crc32c_extend(0, at + MANIFEST_ID_OFFSET, sizeof(uint64_t));
    size_t offset = MANIFEST_HEADER_BYTES;
    while (manifest->size - offset >= MANIFEST_RECORD_HEADER_BYTES) {
        at = manifest->data + offset;
        uint64_t bytes =
            MANIFEST_RECORD_HEADER_BYTES + (uint64_t)fixed32_decode(at + sizeof(uint32_t));
        if (bytes > manifest->size - offset)
            return;
        uint32_t crc =
            crc32c_extend(seeded, at + sizeof(uint32_t), (size_t)bytes - sizeof(uint32_t));
        fixed32_encode(at, crc32c_mask(crc));
        offset += (size_t)bytes;
    }
}
