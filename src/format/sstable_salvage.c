/*
 * After a damaged range, the next block may begin at any offset. Trying the checksum for every
 * start and end would take quadratic time. But parsing a data block from its start reveals its end,
 * whether it is compressed or not, and parsing other bytes fails early. So few checksums are
 * computed.
 *
 * Value blocks are stepped over by their prefixes, unread. Whether entries are lost follows from
 * the data blocks alone: each one's value blocks must begin where the data block before it ends.
 */
#include "format/sstable_salvage.h"

#include "base/crc32c.h"
#include "base/minmax.h"
#include "format/block.h"
#include "format/compress.h"
#include "format/old_formats.h"
#include "os/memory/pages.h"

/* The largest offset at which an entry can begin in a block, for any setting of the block_bytes
 * option. */
#define ENTRY_OFFSET_MAX ((size_t)1 << 20)

bool sstable_search_identify(struct varve_slice file, struct sstable_identity *ret_identity)
{
    /* The header comes first: the end of a truncated file may be a value that imitates a footer. */
    if (sstable_header_decode(file, ret_identity))
        return true;

    struct sstable_footer footer = {0};
    if (file.size < SSTABLE_FOOTER_BYTES ||
        sstable_footer_decode(file.data + file.size - SSTABLE_FOOTER_BYTES, file.size, &footer) !=
            VARVE_OK)
        return false;
    *ret_identity = footer.identity;
    return true;
}

void sstable_search_deinit(struct sstable_search *search)
{
    buffer_free(search->unpacked);
    buffer_free(search->unpacked_value);
    buf_deinit(&search->last_key);
    buf_deinit(&search->translated);
}

static bool is_old(const struct sstable_search *search)
{
    return search->identity.salt == OLD_TABLE_SALT;
}

static bool key_follows(struct varve_slice key, const struct buf *last)
{
    return key.size > ENTRY_TAG_BYTES &&
           (last->size == 0 || entry_key_compare(buf_slice(last), key) < 0);
}

/* Parses the start of `bytes` as an uncompressed data block whose keys follow `last_key`, to find
 * where it ends. Returns its size, or 0 if the bytes cannot be such a block. */
static size_t uncompressed_block_size(struct varve_slice bytes, const struct buf *last_key)
{
    struct varve_slice rest = bytes, key = {0}, value = {0};
    uint64_t key_size = 0, shared = 0, unshared = 0, value_size = 0;
    uint32_t entries = 0, number = 0;

    /* Pass over the entries. They end at four zero bytes, which cannot begin an entry but are the
     * first restart offset. The bytes may be anything, so every size is checked. */
    for (; rest.size >= sizeof number && fixed32_decode(rest.data) != 0; entries++) {
        if (bytes.size - rest.size > ENTRY_OFFSET_MAX)
            return 0;
        if (!slice_take_varint(&rest, &shared) || shared > key_size ||
            !slice_take_varint(&rest, &unshared) || unshared > ENTRY_KEY_BYTES_MAX ||
            !slice_take_varint(&rest, &value_size) || value_size > rest.size)
            return 0;
        if (!slice_take_bytes(&rest, (size_t)unshared, &key) ||
            !slice_take_bytes(&rest, (size_t)value_size, &value))
            return 0;
        if (entries == 0 && !key_follows(key, last_key)) /* the first key is stored whole */
            return 0;
        key_size = shared + unshared;
    }

    /* The block ends with the restart offsets and their count. The count is the first number after
     * the leading 0 that equals its own index. No offset does, because entries are longer than one
     * byte. */
    for (uint32_t count = 0; count <= entries && slice_take_fixed32(&rest, &number); count++)
        if (count > 0 && number == count)
            return bytes.size - rest.size;
    return 0;
}

/* True for a tombstone without a value, and for a valid put. The entries of an index block are
 * neither: their values begin with an offset behind the header, which reads as unknown flags. */
static bool entry_is_data(const struct entry_iterator *entry, struct put *ret_put)
{
    static_assert(PUT_FLAGS_KNOWN < SSTABLE_HEADER_BYTES, "an index entry could pass for a put");
    const uint64_t tag = entry_key_tag(entry->key);
    return entry_decode(tag, entry->value, ret_put) == VARVE_OK &&
           (entry_tag_kind(tag) != ENTRY_DELETE || entry->value.size == 0);
}

/* Checks that search->block holds puts and tombstones whose keys ascend from search->last_key on;
 * VARVE_CORRUPT if not. Copies its last key to the empty buf `last`, and lowers
 * search->values_offset to where the block's first large value is stored. The caller frees `it` and
 * `last`. */
static enum varve_status entries_walk(struct sstable_search *search, struct block_iterator *it,
                                      struct buf *last)
{
    RETURN_UNLESS_OK(block_iterator_init(it, search->block));
    for (block_iterator_seek_first(it); it->base.valid; block_iterator_next(it)) {
        const struct buf *previous_key = last->size > 0 ? last : &search->last_key;
        struct put put;
        if (!entry_key_is_valid(it->base.key) || !key_follows(it->base.key, previous_key) ||
            !entry_is_data(&it->base, &put))
            return VARVE_CORRUPT;
        if (put_has_value_block(&put))
            search->values_offset = min_u64(search->values_offset,
                                            put.reference.block_offset - VALUE_PREFIX_STORED_BYTES);
        RETURN_UNLESS_OK(buf_assign(last, it->base.key));
    }
    if (last->size == 0) /* a data block has at least one entry */
        return VARVE_CORRUPT;
    return it->base.status;
}

/* Validates the entries of search->block and updates `last_key` and `values_offset`. VARVE_CORRUPT
 * unless it is a data block. */
static enum varve_status entries_check(struct sstable_search *search)
{
    struct block_iterator it = {0};
    struct buf last = {0};
    search->values_offset = search->offset;
    enum varve_status status = entries_walk(search, &it, &last);
    if (status == VARVE_OK)
        status = buf_assign(&search->last_key, buf_slice(&last));
    block_iterator_deinit(&it);
    buf_deinit(&last);
    return status;
}

static struct varve_slice file_from(const struct sstable_search *search, size_t offset)
{
    return varve_slice_of(search->file.data + offset, search->file.size - offset);
}

/* Replaces search->block, which belongs to an old table, with its translation. Returns
 * VARVE_CORRUPT unless it is a data block. */
static enum varve_status block_translate(struct sstable_search *search)
{
    /* Once a data block has been found, the order of keys rules out the index. */
    const bool follows_only_damage = search->offset > 0 && search->last_key.size == 0;
    if (follows_only_damage && old_block_may_be_index(search->block))
        return VARVE_CORRUPT;
    RETURN_UNLESS_OK(
        old_block_translate(search->block, search->old_modified_at_ms, &search->translated));
    search->block = buf_slice(&search->translated);
    return VARVE_OK;
}

/* Tries to read a data block with compression `kind` at search->offset, and makes it the result of
 * the search. VARVE_CORRUPT if there is none. */
static enum varve_status data_block_try(struct sstable_search *search, enum compression kind)
{
    /* Parsing shows where the block would end. Its trailer must be there, with this compression and
     * the right crc. The trailer of a value block has a flag, so it never equals `kind`. */
    const struct varve_slice rest = file_from(search, search->offset);
    const size_t size = kind == COMPRESSION_NONE ? uncompressed_block_size(rest, &search->last_key)
                                                 : compressed_bytes(kind, rest);
    if (size == 0 || rest.size - size < SSTABLE_BLOCK_TRAILER_BYTES || rest.data[size] != kind ||
        !sstable_block_is_intact(search->identity, (struct block_handle){search->offset, size},
                                 rest.data))
        return VARVE_CORRUPT;

    search->block = varve_slice_of(rest.data, size);
    if (kind != COMPRESSION_NONE) {
        buffer_free(search->unpacked);
        search->unpacked = NULL;
        const enum varve_status status =
            uncompress_block((uint8_t)kind, search->block, &search->unpacked, &search->block.size);
        search->block.data = search->unpacked;
        RETURN_UNLESS_OK(status);
    }
    if (is_old(search))
        RETURN_UNLESS_OK(block_translate(search));
    RETURN_UNLESS_OK(entries_check(search));
    search->end_offset = search->offset + size + SSTABLE_BLOCK_TRAILER_BYTES;
    return VARVE_OK;
}

/* True if an uncompressed block of any kind begins at `offset`. Tries every possible end, with a
 * running crc. */
static bool has_uncompressed_block(const struct sstable_search *search, size_t offset)
{
    const uint8_t *data = search->file.data;
    uint32_t crc = sstable_block_crc(search->identity, offset, NULL, 0);
    for (size_t at = offset; at + SSTABLE_BLOCK_TRAILER_BYTES <= search->file.size; at++) {
        crc = crc32c_extend(crc, data + at, 1);
        if (data[at] == COMPRESSION_NONE && crc == crc32c_unmask(fixed32_decode(data + at + 1)))
            return true;
    }
    return false;
}

/* Returns the end of the value block whose prefix is at `offset`, or 0 if there is no prefix. */
static size_t value_block_end(const struct sstable_search *search, size_t offset)
{
    struct block_handle block;
    if (offset == search->file.size ||
        !value_prefix_decode(file_from(search, offset), search->identity, offset, &block))
        return 0;
    return min_u64(block_handle_end(block), search->file.size);
}

/* Reads a data block with any compression at search->offset. VARVE_CORRUPT if there is none. */
static enum varve_status data_block_try_all(struct sstable_search *search)
{
    enum varve_status status = VARVE_CORRUPT;
    for (unsigned kind = COMPRESSION_NONE; status == VARVE_CORRUPT && kind <= COMPRESSION_ZSTD;
         kind++)
        status = data_block_try(search, (enum compression)kind);
    return status;
}

enum varve_status sstable_search_next(struct sstable_search *search)
{
    /* Continue after the previous data block, or at first after the table's header. */
    const size_t header_bytes = is_old(search) ? 0 : SSTABLE_HEADER_BYTES;
    const size_t from = max_u64(search->end_offset, min_u64(header_bytes, search->file.size));
    search->gap_offset = search->offset = from;

    while (search->offset < search->file.size) {
        const size_t value_end = value_block_end(search, search->offset);
        if (value_end != 0) { /* a block with one large value, which has no entries */
            search->offset = value_end;
            continue;
        }
        const enum varve_status status = data_block_try_all(search);
        if (status != VARVE_CORRUPT) {
            /* What lies before the block and its own value blocks is lost. */
            search->gap_bytes = left_of(search->values_offset, from);
            return status;
        }
        search->offset++; /* no block begins here, so try the next byte */
    }

    /* No data block is missing if the filter directly follows the last one that was found. A value
     * block there has lost its data block. */
    search->is_complete =
        value_block_end(search, from) == 0 && has_uncompressed_block(search, from);
    search->gap_bytes = search->is_complete ? 0 : search->offset - from;
    return VARVE_END;
}

enum varve_status sstable_search_read_value(struct sstable_search *search, struct put *put)
{
    if (!put_has_value_block(put))
        return VARVE_OK;

    /* A value block lies before the data block that refers to it. */
    const struct block_handle handle = value_block_handle(&put->reference);
    if (!block_handle_fits(handle, search->offset))
        return status_raise(VARVE_CORRUPT);
    const uint8_t *stored = search->file.data + handle.offset;
    if (!sstable_block_is_intact(search->identity, handle, stored))
        return status_raise(VARVE_CORRUPT);

    struct varve_slice value = varve_slice_of(stored, (size_t)handle.size);
    const uint8_t compression = stored_block_compression(stored, value.size);
    if (compression != COMPRESSION_NONE) {
        buffer_free(search->unpacked_value);
        search->unpacked_value = NULL;
        RETURN_UNLESS_OK(
            uncompress_block(compression, value, &search->unpacked_value, &value.size));
        value.data = search->unpacked_value;
    }

    if (value.size != put->reference.value_bytes)
        return status_raise(VARVE_CORRUPT);
    put->value = value;
    return VARVE_OK;
}
