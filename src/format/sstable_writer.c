/*
 * Writes an SSTable: a file of sorted entries with a sparse index and a Bloom filter. It is written
 * once from front to back, and is immutable afterwards. sstable.h has the layout.
 *
 * Blocks collect in an output buffer that is written to the file in large pieces. The index entry
 * of a finished block is added when the next block's first key is known: its key is the shortest
 * one that separates the two blocks. The hashes of all user keys are kept for the filter, which is
 * built last.
 *
 * A large value goes to the output at once, and its entry stays in the current data block with its
 * neighbors (as in Pebble's value blocks). So a read of keys does not touch large values.
 */
#include "format/sstable_writer.h"

#include <assert.h>
#include <stdlib.h>

#include "base/crc32c.h"
#include "base/hash.h"
#include "format/block.h"
#include "format/bloom.h"
#include "format/format_version.h"
#include "format/old_formats.h"
#include "format/sstable_partition_map.h"
#include "os/memory/heap.h"

#define WRITE_BYTES (512u << 10)
#define INDEX_RESTART_INTERVAL 1u /* all keys are restart points, for fast seeks */

/* A value as large as this many data blocks gets a value block. With tiny data blocks, the minimum
 * keeps prefix, trailer and reference a small part of the value. */
#define LARGE_VALUE_BLOCKS 4u
#define LARGE_VALUE_BYTES_MIN 512u

/* A data block ends when it refers to values of this size. That bounds what its loss takes along,
 * because a value block does not name its key. */
#define REFERRED_BYTES_MAX ((uint64_t)16 << 20)

struct sstable_writer {
    struct env_file *file;
    struct sstable_writer_options options;
    struct sstable_properties properties;
    struct buf out;      /* output that is not written yet */
    uint64_t out_offset; /* file offset at which `out` begins */
    struct compressor compressor;
    struct block_builder data, index;
    uint64_t referred_bytes; /* of the large values of the current data block */
    bool block_pending;      /* the last finished block has no index entry yet */
    struct block_handle pending;
    struct buf pending_key; /* the last key of that block */
    struct buf separator;
    struct buf hashes; /* uint64_t hashes of the user keys, for the filter */
    uint64_t last_hash;
    size_t metered_bytes;
};

/* Updates the memory meter to the size of the writer and its buffers, plus `more_bytes`. */
static void memory_meter_update(struct sstable_writer *writer, size_t more_bytes)
{
    size_t bytes = sizeof *writer + writer->out.capacity + writer->data.data.capacity +
                   writer->index.data.capacity + writer->index.restarts.capacity +
                   writer->hashes.capacity + more_bytes;
    memory_meter_charge(writer->options.memory, (int64_t)bytes - (int64_t)writer->metered_bytes);
    writer->metered_bytes = bytes;
}

static struct sstable_identity identity_of(const struct sstable_writer *writer)
{
    return (struct sstable_identity){writer->properties.file_id, writer->properties.salt};
}

static uint32_t format_of(const struct sstable_writer *writer)
{
    return writer->options.format != 0 ? writer->options.format : format_version_newest();
}

/* Draws the salt and appends the header to the output. */
static enum varve_status header_store(struct sstable_writer *writer, struct env *env)
{
    uint64_t *salt = &writer->properties.salt;
    RETURN_UNLESS_OK(env_random(env, salt, sizeof *salt));
    if (*salt == OLD_TABLE_SALT) /* reserved */
        (*salt)++;

    uint8_t header[SSTABLE_HEADER_BYTES];
    sstable_header_encode(header, identity_of(writer), format_of(writer));
    return buf_append(&writer->out, header, sizeof header);
}

enum varve_status sstable_writer_new(struct env *env, const char *path,
                                     const struct sstable_writer_options *options,
                                     struct sstable_writer **ret_writer)
{
    assert(options->time_min_ms <= options->time_max_ms);
    struct sstable_writer *writer = calloc(1, sizeof *writer);
    if (writer == NULL)
        return status_raise(VARVE_NO_MEMORY);
    writer->options = *options;
    writer->properties = (struct sstable_properties){
        .file_id = options->file_id,
        .sequence_min = ENTRY_SEQUENCE_MAX,
        .time_min_ms = options->time_min_ms,
        .time_max_ms = options->time_max_ms,
    };
    block_builder_init(&writer->data, options->restart_interval);
    block_builder_init(&writer->index, INDEX_RESTART_INTERVAL);

    const unsigned flags = ENV_OPEN_WRITE | ENV_OPEN_CREATE | ENV_OPEN_EXCLUSIVE;
    enum varve_status status = header_store(writer, env);
    if (status == VARVE_OK && path != NULL)
        status = env_open(env, path, flags, &writer->file);
    if (status != VARVE_OK) {
        sstable_writer_free(writer);
        return status;
    }
    *ret_writer = writer;
    return VARVE_OK;
}

void sstable_writer_free(struct sstable_writer *writer)
{
    if (writer == NULL)
        return;
    memory_meter_charge(writer->options.memory, -(int64_t)writer->metered_bytes);
    if (writer->file != NULL)
        (void)env_file_close(writer->file); /* the file is incomplete, so errors do not matter */
    sstable_properties_deinit(&writer->properties);
    heap_release_buf(&writer->out);
    compressor_deinit(&writer->compressor);
    block_builder_deinit(&writer->data);
    block_builder_deinit(&writer->index);
    buf_deinit(&writer->pending_key);
    buf_deinit(&writer->separator);
    buf_deinit(&writer->hashes);
    free(writer);
}

/* Writes the buffered output to the file. A writer without a file only counts the bytes. */
static enum varve_status out_write(struct sstable_writer *writer)
{
    if (writer->out.size == 0)
        return VARVE_OK;
    if (writer->file != NULL)
        RETURN_UNLESS_OK(
            env_file_write_paced(writer->file, writer->out_offset, buf_slice(&writer->out)));
    writer->out_offset += writer->out.size;
    buf_clear(&writer->out);
    return VARVE_OK;
}

static enum varve_status out_write_if_full(struct sstable_writer *writer)
{
    if (writer->out.size < WRITE_BYTES)
        return VARVE_OK;
    return out_write(writer);
}

/* Appends a block and its trailer to the output, compressed if that saves enough space. `flags` go
 * into the trailer. */
static enum varve_status block_append(struct sstable_writer *writer, struct varve_slice block,
                                      enum compression compression, unsigned flags,
                                      struct block_handle *ret_handle)
{
    struct buf *out = &writer->out;
    RETURN_UNLESS_OK(buf_reserve(out, block.size + SSTABLE_BLOCK_TRAILER_BYTES));
    uint64_t offset = writer->out_offset + out->size;
    uint8_t *at = out->data + out->size;
    size_t size = 0;
    RETURN_UNLESS_OK(compress_block(&writer->compressor, compression, block, at, &size));
    if (size == 0) { /* compression is off, or would save too little */
        compression = COMPRESSION_NONE;
        size = block.size;
        slice_copy(at, block);
    }

    /* The trailer: one byte for the compression and the flags, and a crc that covers it too. */
    at[size] = (uint8_t)(compression | flags);
    uint32_t crc = sstable_block_crc(identity_of(writer), offset, at, size + 1);
    fixed32_encode(at + size + 1, crc32c_mask(crc));
    out->size += size + SSTABLE_BLOCK_TRAILER_BYTES;
    *ret_handle = (struct block_handle){.offset = offset, .size = size};
    return VARVE_OK;
}

static enum varve_status block_store(struct sstable_writer *writer, struct varve_slice block,
                                     enum compression compression, struct block_handle *ret_handle)
{
    RETURN_UNLESS_OK(block_append(writer, block, compression, /* flags */ 0, ret_handle));
    return out_write_if_full(writer);
}

/* Appends a block for one large value to the output, and returns where it is. A short prefix
 * precedes the block. It is filled in last, because it has the size after compression. */
static enum varve_status value_block_store(struct sstable_writer *writer, struct varve_slice value,
                                           struct value_reference *ret_reference)
{
    const size_t prefix_at = writer->out.size;
    struct block_handle block = {0};
    RETURN_UNLESS_OK(buf_append_zeros(&writer->out, VALUE_PREFIX_STORED_BYTES));
    RETURN_UNLESS_OK(
        block_append(writer, value, writer->options.compression, SSTABLE_VALUE_BLOCK_FLAG, &block));
    value_prefix_encode(writer->out.data + prefix_at, identity_of(writer),
                        writer->out_offset + prefix_at, (uint32_t)block.size);

    *ret_reference = (struct value_reference){value.size, block.offset, block.size};
    writer->referred_bytes += value.size;
    writer->properties.value_block_count++;
    memory_meter_update(writer, 0);
    return out_write_if_full(writer);
}

/* Appends the current data block to the output and starts a new one. The block's index entry stays
 * pending until the first key of the next block is known. */
static enum varve_status data_block_finish(struct sstable_writer *writer)
{
    assert(!writer->block_pending);
    struct varve_slice block = {0};
    RETURN_UNLESS_OK(block_builder_finish(&writer->data, &block));
    RETURN_UNLESS_OK(block_store(writer, block, writer->options.compression, &writer->pending));

    /* Keep the block's last key for its index entry. The buffers are swapped to avoid a copy. */
    struct buf key = writer->pending_key;
    writer->pending_key = writer->data.last_key;
    writer->data.last_key = key;
    writer->block_pending = true;
    writer->referred_bytes = 0;
    writer->properties.data_block_count++;
    block_builder_clear(&writer->data);
    memory_meter_update(writer, 0);
    return VARVE_OK;
}

/* Finds the shortest key that sorts after the user key `last`, but before `next`. Returns its size,
 * or 0 if none is shorter than `last`. If *ret_increment is true, it is a prefix of `last` with its
 * final byte incremented. Otherwise it is a prefix of `next`. */
static size_t separator_size(struct varve_slice last, struct varve_slice next, bool *ret_increment)
{
    const size_t same = user_key_common(last, next);
    if (same + 1 >= last.size)
        return 0;

    /* End at the first byte that differs, if there is room between the two bytes or `next`
     * continues after it. */
    assert(same < next.size && last.data[same] < next.data[same]);
    *ret_increment = last.data[same] + 1 < next.data[same];
    if (*ret_increment || next.size > same + 1)
        return same + 1;

    /* No proper prefix of `next` separates the keys, so increment a later byte of `last`. */
    *ret_increment = true;
    for (size_t i = same + 1; i + 1 < last.size; i++) {
        if (last.data[i] != UINT8_MAX)
            return i + 1;
    }
    return 0;
}

/* Builds the key of an index entry in `out`: a short internal key s with last <= s < next. `last`
 * ends one data block and `next` begins the following one; it is empty after the last block. */
static enum varve_status separator_make(struct varve_slice last, struct varve_slice next,
                                        struct buf *out)
{
    bool increment = false;
    size_t size = 0;
    struct varve_slice last_user = entry_user_key(last), next_user = {0};
    if (next.size != 0) {
        next_user = entry_user_key(next);
        size = separator_size(last_user, next_user, &increment);
    }
    if (size == 0) /* nothing shorter separates them */
        return buf_assign(out, last);

    RETURN_UNLESS_OK(
        buf_assign(out, varve_slice_of(increment ? last_user.data : next_user.data, size)));
    if (increment)
        out->data[size - 1]++;
    /* The separator's user key is greater than that of `last`, so use the tag that sorts first. */
    return buf_append_fixed64(out, entry_tag(ENTRY_SEQUENCE_MAX, ENTRY_KIND_SEEK));
}

/* Adds the index entry of the last finished data block, unless it has one already. `next` is the
 * first key after that block, or empty at the end of the table. */
static enum varve_status index_add_pending(struct sstable_writer *writer, struct varve_slice next)
{
    if (!writer->block_pending)
        return VARVE_OK;
    struct varve_slice last = buf_slice(&writer->pending_key);
    assert(next.size == 0 || entry_key_compare(last, next) < 0);
    RETURN_UNLESS_OK(separator_make(last, next, &writer->separator));
    uint8_t handle[BLOCK_HANDLE_BYTES_MAX];
    size_t size = (size_t)(block_handle_encode(handle, writer->pending) - handle);
    RETURN_UNLESS_OK(block_builder_add(&writer->index, buf_slice(&writer->separator),
                                       varve_slice_of(handle, size)));
    writer->block_pending = false;
    return VARVE_OK;
}

/* Records the key's hash for the filter. Skips a hash that equals the previous one, because it
 * would set the same bits again. */
static enum varve_status filter_add_key(struct sstable_writer *writer, struct varve_slice user_key)
{
    if (writer->options.bloom_bits_per_key == 0)
        return VARVE_OK;
    uint64_t hash = hash_slice(user_key);
    if (writer->hashes.size != 0 && hash == writer->last_hash)
        return VARVE_OK;
    writer->last_hash = hash;
    return buf_append_fixed64(&writer->hashes, hash);
}

/* Counts an entry in the table's properties. */
static void properties_add_entry(struct sstable_properties *properties,
                                 struct varve_slice internal_key, const struct put *put)
{
    const uint64_t tag = entry_key_tag(internal_key), sequence = entry_tag_sequence(tag);
    const uint64_t expires_ms = put->attributes.expires_at_ms;

    properties->entry_count++;
    if (entry_tag_kind(tag) == ENTRY_DELETE)
        properties->tombstone_count++;

    if (expires_ms != 0) {
        if (properties->expiring_count == 0 || expires_ms < properties->expiry_min_ms)
            properties->expiry_min_ms = expires_ms;
        if (expires_ms > properties->expiry_max_ms)
            properties->expiry_max_ms = expires_ms;
        properties->expiring_count++;
    }

    properties->raw_key_bytes += internal_key.size;
    properties->raw_value_bytes += put->value.size;
    if (sequence < properties->sequence_min)
        properties->sequence_min = sequence;
    if (sequence > properties->sequence_max)
        properties->sequence_max = sequence;
}

static bool value_is_large(const struct sstable_writer *writer, struct varve_slice value)
{
    return value.size >= LARGE_VALUE_BYTES_MIN &&
           value.size / LARGE_VALUE_BLOCKS >= writer->options.block_bytes;
}

/* Stores the value in a block of its own, and appends an entry that refers to it. */
static enum varve_status large_entry_append(struct sstable_writer *writer,
                                            struct varve_slice internal_key, const struct put *put)
{
    struct value_reference reference;
    RETURN_UNLESS_OK(value_block_store(writer, put->value, &reference));

    uint8_t stored[PUT_REFERENCE_BYTES_MAX];
    const uint8_t *end = put_reference_encode(stored, &put->attributes, &reference);
    return block_builder_add(&writer->data, internal_key,
                             varve_slice_of(stored, (size_t)(end - stored)));
}

/* Appends the entry to the current data block. */
static enum varve_status entry_append(struct sstable_writer *writer,
                                      struct varve_slice internal_key, const struct put *put)
{
    if (entry_tag_kind(entry_key_tag(internal_key)) == ENTRY_DELETE)
        return block_builder_add(&writer->data, internal_key, varve_slice_of(NULL, 0));
    if (value_is_large(writer, put->value))
        return large_entry_append(writer, internal_key, put);

    uint8_t header[PUT_HEADER_BYTES_MAX];
    const size_t header_bytes = (size_t)(put_header_encode(header, &put->attributes) - header);
    return block_builder_add_parts(&writer->data, internal_key,
                                   varve_slice_of(header, header_bytes), put->value);
}

enum varve_status sstable_writer_add(struct sstable_writer *writer, struct varve_slice internal_key,
                                     const struct put *put)
{
    assert(entry_key_is_valid(internal_key));
    assert(put->value.size == put_value_bytes(put));

    /* If this key begins a data block, the previous block can now get its index entry. */
    RETURN_UNLESS_OK(index_add_pending(writer, internal_key));
    if (writer->properties.entry_count == 0)
        RETURN_UNLESS_OK(buf_assign(&writer->properties.smallest, internal_key));
    RETURN_UNLESS_OK(filter_add_key(writer, entry_user_key(internal_key)));
    RETURN_UNLESS_OK(entry_append(writer, internal_key, put));
    properties_add_entry(&writer->properties, internal_key, put);

    /* A block also ends if it refers to many large values, because they would all be lost with
     * it. */
    const bool is_full = block_builder_bytes(&writer->data) >= writer->options.block_bytes ||
                         writer->referred_bytes >= REFERRED_BYTES_MAX;
    if (is_full)
        return data_block_finish(writer);
    return VARVE_OK;
}

uint64_t sstable_writer_bytes(const struct sstable_writer *writer)
{
    uint64_t bytes = writer->out_offset + writer->out.size;
    if (writer->data.entries != 0)
        bytes += block_builder_bytes(&writer->data) + SSTABLE_BLOCK_TRAILER_BYTES;
    return bytes;
}

/* Builds the Bloom filter and appends it to the output; without a filter, the block is empty. For a
 * large table, also builds the partition map, which lets readers load the filter and `index` in
 * parts. */
static enum varve_status filter_store(struct sstable_writer *writer, struct varve_slice index,
                                      struct block_handle *ret_handle)
{
    struct buf filter = {0};
    enum varve_status status = VARVE_OK;
    if (writer->options.bloom_bits_per_key != 0)
        status = bloom_build((const uint64_t *)(const void *)writer->hashes.data,
                             writer->hashes.size / sizeof(uint64_t),
                             writer->options.bloom_bits_per_key, &filter);
    memory_meter_update(writer, filter.capacity);
    if (status == VARVE_OK)
        status = block_store(writer, buf_slice(&filter), COMPRESSION_NONE, ret_handle);
    if (status == VARVE_OK && partition_map_is_worthwhile(index.size, filter.size))
        status = partition_map_build(index, buf_slice(&filter), &writer->properties.partition_map);
    buf_deinit(&filter);
    return status;
}

static enum varve_status properties_store(struct sstable_writer *writer,
                                          struct block_handle *ret_handle)
{
    struct buf properties = {0};
    enum varve_status status = sstable_properties_encode(&writer->properties, &properties);
    if (status == VARVE_OK)
        status = block_store(writer, buf_slice(&properties), COMPRESSION_NONE, ret_handle);
    buf_deinit(&writer->properties.partition_map); /* only readers need it */
    buf_deinit(&properties);
    return status;
}

/* Writes the filter, index and properties blocks and the footer. */
static enum varve_status meta_blocks_store(struct sstable_writer *writer)
{
    struct sstable_footer footer = {.identity = identity_of(writer), .version = format_of(writer)};
    struct varve_slice index = {0};
    RETURN_UNLESS_OK(block_builder_finish(&writer->index, &index));
    RETURN_UNLESS_OK(filter_store(writer, index, &footer.filter));
    RETURN_UNLESS_OK(block_store(writer, index, COMPRESSION_NONE, &footer.index));
    RETURN_UNLESS_OK(properties_store(writer, &footer.properties));
    uint8_t bytes[SSTABLE_FOOTER_BYTES];
    sstable_footer_encode(bytes, &footer);
    return buf_append(&writer->out, bytes, sizeof bytes);
}

static enum varve_status file_finish(struct sstable_writer *writer)
{
    RETURN_UNLESS_OK(env_file_sync(writer->file));
    enum varve_status status = env_file_close(writer->file);
    writer->file = NULL;
    return status;
}

enum varve_status sstable_writer_finish(struct sstable_writer *writer,
                                        struct sstable_properties *ret_properties,
                                        uint64_t *ret_file_bytes)
{
    assert(writer->properties.entry_count != 0);
    if (writer->data.entries != 0)
        RETURN_UNLESS_OK(data_block_finish(writer));

    /* The last data block still lacks its index entry. Its last key is the table's largest. */
    RETURN_UNLESS_OK(buf_assign(&writer->properties.largest, buf_slice(&writer->pending_key)));
    RETURN_UNLESS_OK(index_add_pending(writer, /* next */ (struct varve_slice){0}));
    RETURN_UNLESS_OK(meta_blocks_store(writer));
    RETURN_UNLESS_OK(out_write(writer));
    if (writer->file != NULL) /* without one, the writer only computes the size */
        RETURN_UNLESS_OK(file_finish(writer));

    *ret_file_bytes = writer->out_offset;
    *ret_properties = writer->properties;
    writer->properties = (struct sstable_properties){0}; /* the caller owns them now */
    return VARVE_OK;
}
