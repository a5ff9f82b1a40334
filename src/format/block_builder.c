/* Encodes entries one after another. Only the last key is kept, to find the prefix that the next
 * one shares with it. */
#include <assert.h>

#include "base/minmax.h"
#include "format/block.h"

void block_builder_init(struct block_builder *builder, size_t restart_interval)
{
    assert(restart_interval >= 1);
    *builder = (struct block_builder){.restart_interval = restart_interval};
}

void block_builder_deinit(struct block_builder *builder)
{
    buf_deinit(&builder->data);
    buf_deinit(&builder->last_key);
    buf_deinit(&builder->restarts);
}

void block_builder_clear(struct block_builder *builder)
{
    buf_clear(&builder->data);
    buf_clear(&builder->last_key);
    buf_clear(&builder->restarts);
    builder->since_restart = 0;
    builder->entries = 0;
}

/* Returns the length of the prefix that `a` and `b` share. Compares eight bytes at a time. */
static size_t shared_prefix(struct varve_slice a, struct varve_slice b)
{
    const size_t shorter = min_u64(a.size, b.size);
    size_t i = 0;
    for (; i + sizeof(uint64_t) <= shorter; i += sizeof(uint64_t)) {
        uint64_t differ = fixed64_decode(a.data + i) ^ fixed64_decode(b.data + i);
        if (differ != 0)
            return i + (size_t)__builtin_ctzll(differ) / 8;
    }
    while (i < shorter && a.data[i] == b.data[i])
        i++;
    return i;
}

/* Stores `key` in `last_key`, which already holds its first `shared` bytes. */
static enum varve_status last_key_set(struct block_builder *builder, struct varve_slice key,
                                      size_t shared)
{
    builder->last_key.size = shared;
    return buf_append(&builder->last_key, key.data + shared, key.size - shared);
}

enum varve_status block_builder_add(struct block_builder *builder, struct varve_slice key,
                                    struct varve_slice value)
{
    return block_builder_add_parts(builder, key, varve_slice_of(NULL, 0), value);
}

enum varve_status block_builder_add_parts(struct block_builder *builder, struct varve_slice key,
                                          struct varve_slice header, struct varve_slice rest)
{
    const size_t value_bytes = header.size + rest.size;
    assert(key.size > ENTRY_TAG_BYTES && key.size <= ENTRY_KEY_BYTES_MAX);
    assert(builder->entries == 0 || entry_key_compare(buf_slice(&builder->last_key), key) < 0);

    /* Offsets in a block have 32 bits. The entry may also add the offset of a restart point. */
    const size_t entry_bytes_max = 3 * VARINT32_BYTES_MAX + key.size;
    const size_t grown_bytes = block_builder_bytes(builder) + sizeof(uint32_t) + entry_bytes_max;
    if (grown_bytes > UINT32_MAX || value_bytes > UINT32_MAX - grown_bytes)
        return status_raise(VARVE_TOO_LARGE);

    RETURN_UNLESS_OK(buf_reserve(&builder->data, entry_bytes_max + value_bytes));

    /* A key omits the prefix that it shares with the previous key, except at a restart point. */
    size_t shared = shared_prefix(buf_slice(&builder->last_key), key), shared_encoded = shared;
    if (builder->entries == 0 || builder->since_restart == builder->restart_interval) {
        RETURN_UNLESS_OK(buf_append_fixed32(&builder->restarts, (uint32_t)builder->data.size));
        shared_encoded = 0;
        builder->since_restart = 0;
    }
    RETURN_UNLESS_OK(last_key_set(builder, key, shared));

    /* The entry: three sizes, the rest of the key, and the value. */
    uint8_t *at = builder->data.data + builder->data.size;
    at = varint64_encode(at, shared_encoded);
    at = varint64_encode(at, key.size - shared_encoded);
    at = varint64_encode(at, value_bytes);
    memcpy(at, key.data + shared_encoded, key.size - shared_encoded);
    at += key.size - shared_encoded;
    builder->data.size = (size_t)(slice_copy(slice_copy(at, header), rest) - builder->data.data);
    builder->since_restart++;
    builder->entries++;
    return VARVE_OK;
}

size_t block_builder_bytes(const struct block_builder *builder)
{
    return builder->data.size + builder->restarts.size + sizeof(uint32_t);
}

enum varve_status block_builder_finish(struct block_builder *builder, struct varve_slice *ret_block)
{
    assert(builder->entries != 0);
    RETURN_UNLESS_OK(buf_reserve(&builder->data, builder->restarts.size + sizeof(uint32_t)));
    uint8_t *at = builder->data.data + builder->data.size;
    memcpy(at, builder->restarts.data, builder->restarts.size);
    fixed32_encode(at + builder->restarts.size,
                   (uint32_t)(builder->restarts.size / sizeof(uint32_t)));
    builder->data.size += builder->restarts.size + sizeof(uint32_t);
    *ret_block = buf_slice(&builder->data);
    return VARVE_OK;
}
