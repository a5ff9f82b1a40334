/*
 * Index keys are not prefix-compressed, and a filter's lines are independent. So any range of
 * entries or lines is usable alone, and needs only a checksum of its own.
 *
 *   map:    number of index partitions (fixed32), probes (1 byte), a record per index partition,
 *           a masked crc per partition (fixed32), the last separator of each index partition
 *   record: where the partition ends (enum end_unit), fixed32 each: as an offset in the index
 *           block, as a count of data blocks, and as an offset in the map's separators
 */
#include "format/sstable_partition_map.h"

#include <assert.h>

#include "base/crc32c.h"
#include "base/minmax.h"
#include "format/block.h"
#include "format/bloom.h"

#define INDEX_BYTES_MIN THRESHOLD(4096u, 128)
#define INDEX_ENTRIES_MIN THRESHOLD(16u, 2) /* keeps the map small if keys are long */

enum end_unit { END_OFFSET, END_BLOCK, END_KEY, END_COUNT };
#define RECORD_BYTES (END_COUNT * sizeof(uint32_t))

/* Decodes the index entry at `at` and returns a pointer past it; NULL if the entry is malformed or
 * extends beyond `end`. */
static inline const uint8_t *index_entry_decode(const uint8_t *at, const uint8_t *end,
                                                struct index_entry *ret_entry)
{
    uint32_t shared = 0, key = 0, value = 0;
    at = block_entry_sizes(at, end, &shared, &key, &value);
    if (at == NULL || shared != 0 || key <= ENTRY_TAG_BYTES || key > ENTRY_KEY_BYTES_MAX)
        return NULL;
    *ret_entry = (struct index_entry){varve_slice_of(at, key), varve_slice_of(at + key, value)};
    return at + key + value;
}

static uint32_t crc_of(const uint8_t *data, size_t size)
{
    return crc32c_mask(crc32c_extend(0, data, size));
}

static size_t filter_partition_count(uint64_t filter_bytes)
{
    return (size_t)(filter_bytes - BLOOM_TRAILER_BYTES - 1) / PARTITION_FILTER_BYTES + 1;
}

static size_t filter_partition_bytes(uint64_t filter_bytes, size_t at)
{
    const uint64_t left = filter_bytes - BLOOM_TRAILER_BYTES - at * PARTITION_FILTER_BYTES;
    return min_u64(left, PARTITION_FILTER_BYTES);
}

/* The three arrays of a map while it is built. */
struct sections {
    struct buf records, crcs, keys;
};

/* Divides an index block into partitions of whole entries. Appends a record, a crc and the last key
 * of each partition to `sections`. VARVE_CORRUPT if the block is malformed. */
static enum varve_status index_divide(struct varve_slice index, struct sections *sections)
{
    /* The iterator only serves to find where the entries end. */
    struct block_iterator it = {0};
    RETURN_UNLESS_OK(block_iterator_init(&it, index));
    const uint8_t *at = index.data, *const end = at + it.restarts_offset;
    block_iterator_deinit(&it);

    for (uint32_t entries = 0; at != end;) {
        /* Take entries until the partition has enough of them, and enough bytes. */
        const uint8_t *const begin = at;
        const uint32_t entries_min = entries + INDEX_ENTRIES_MIN;
        struct index_entry last = {0};
        for (; at != end && (entries < entries_min || at - begin < INDEX_BYTES_MIN); entries++) {
            at = index_entry_decode(at, end, &last);
            if (at == NULL)
                return status_raise(VARVE_CORRUPT);
        }

        /* Its record says where it ends: in the block, among the entries, and among the keys. */
        RETURN_UNLESS_OK(buf_append_slice(&sections->keys, last.separator));
        const size_t ends[END_COUNT] = {(size_t)(at - index.data), entries, sections->keys.size};
        for (size_t i = 0; i < END_COUNT; i++)
            RETURN_UNLESS_OK(buf_append_fixed32(&sections->records, (uint32_t)ends[i]));
        RETURN_UNLESS_OK(buf_append_fixed32(&sections->crcs, crc_of(begin, (size_t)(at - begin))));
    }
    return VARVE_OK;
}

/* Divides a table's index and filter into partitions, and appends the map of these to `out`.
 * `sections` is empty scratch space, which the caller frees. */
static enum varve_status map_encode(struct varve_slice index, struct varve_slice filter,
                                    struct sections *sections, struct buf *out)
{
    RETURN_UNLESS_OK(index_divide(index, sections));

    /* Partitions of the filter have a fixed size, so they need only their crcs. */
    const bool has_filter = filter.size != 0;
    const size_t filter_count = has_filter ? filter_partition_count(filter.size) : 0;
    for (size_t i = 0; i < filter_count; i++) {
        const uint32_t crc = crc_of(filter.data + i * PARTITION_FILTER_BYTES,
                                    filter_partition_bytes(filter.size, i));
        RETURN_UNLESS_OK(buf_append_fixed32(&sections->crcs, crc));
    }

    RETURN_UNLESS_OK(buf_append_fixed32(out, (uint32_t)(sections->records.size / RECORD_BYTES)));
    RETURN_UNLESS_OK(buf_append_byte(out, has_filter ? bloom_probes(filter) : 0));
    RETURN_UNLESS_OK(buf_append_slice(out, buf_slice(&sections->records)));
    RETURN_UNLESS_OK(buf_append_slice(out, buf_slice(&sections->crcs)));
    return buf_append_slice(out, buf_slice(&sections->keys));
}

enum varve_status partition_map_build(struct varve_slice index, struct varve_slice filter,
                                      struct buf *out)
{
    struct sections sections = {0};
    const enum varve_status status = map_encode(index, filter, &sections, out);
    buf_deinit(&sections.records);
    buf_deinit(&sections.crcs);
    buf_deinit(&sections.keys);
    return status;
}

/* Returns where index partition `at` ends, measured in `unit`. */
static inline size_t end_of(const struct partition_map *map, size_t at, enum end_unit unit)
{
    return fixed32_decode(map->records + at * RECORD_BYTES + unit * sizeof(uint32_t));
}

static inline size_t begin_of(const struct partition_map *map, size_t at, enum end_unit unit)
{
    return at != 0 ? end_of(map, at - 1, unit) : 0;
}

/* The size of index partition `at` in `unit`. Wraps around to a huge value if a corrupt map makes
 * the partition end before it begins. */
static inline size_t size_of(const struct partition_map *map, size_t at, enum end_unit unit)
{
    return end_of(map, at, unit) - begin_of(map, at, unit);
}

static struct varve_slice separator_of(const struct partition_map *map, size_t at)
{
    return varve_slice_of(map->keys + begin_of(map, at, END_KEY), size_of(map, at, END_KEY));
}

/* Checks the records of a map that was read from disk: each index partition must have plausible
 * sizes, and together they must cover the whole table. `keys_bytes` is the size of the map's
 * keys. */
static bool records_are_valid(const struct partition_map *map, size_t keys_bytes,
                              const struct sstable_properties *properties)
{
    for (size_t at = 0; at < map->index_count; at++) {
        const size_t bytes = size_of(map, at, END_OFFSET), blocks = size_of(map, at, END_BLOCK),
                     key_bytes = size_of(map, at, END_KEY);
        /* The partition has one entry for each data block, and each entry has at least a tag. */
        if (bytes > map->index.size || blocks == 0 || blocks > bytes / ENTRY_TAG_BYTES ||
            key_bytes <= ENTRY_TAG_BYTES || key_bytes > ENTRY_KEY_BYTES_MAX)
            return false;
    }

    const size_t last = map->index_count - 1;
    return end_of(map, last, END_OFFSET) <= map->index.size &&
           end_of(map, last, END_BLOCK) == properties->data_block_count &&
           end_of(map, last, END_KEY) == keys_bytes &&
           entry_key_compare(separator_of(map, last), buf_slice(&properties->largest)) >= 0;
}

enum varve_status partition_map_init(struct partition_map *map,
                                     const struct sstable_properties *properties,
                                     struct block_handle index, struct block_handle filter)
{
    struct varve_slice bytes = buf_slice(&properties->partition_map), records = {0}, crcs = {0};
    uint32_t index_count = 0;
    uint8_t probes = 0;
    if (!slice_take_fixed32(&bytes, &index_count) || !slice_take_byte(&bytes, &probes) ||
        index_count == 0 || (probes != 0 && !bloom_shape_is_valid(filter.size, probes)))
        return status_raise(VARVE_CORRUPT);

    /* A record follows for each index partition, then a crc for each partition, then the keys.
     * Without probes, the filter has no partitions. */
    const size_t count = index_count + (probes != 0 ? filter_partition_count(filter.size) : 0);
    if (!slice_take_bytes(&bytes, index_count * RECORD_BYTES, &records) ||
        !slice_take_bytes(&bytes, count * sizeof(uint32_t), &crcs))
        return status_raise(VARVE_CORRUPT);
    const struct partition_map made = {.index_count = index_count,
                                       .count = count,
                                       .probes = probes,
                                       .index = index,
                                       .filter = filter,
                                       .records = records.data,
                                       .crcs = crcs.data,
                                       .keys = bytes.data};

    if (!records_are_valid(&made, bytes.size, properties))
        return status_raise(VARVE_CORRUPT);
    *map = made;
    return VARVE_OK;
}

struct block_handle partition_map_handle(const struct partition_map *map, size_t at)
{
    assert(at < map->count);
    if (at < map->index_count)
        return (struct block_handle){map->index.offset + begin_of(map, at, END_OFFSET),
                                     size_of(map, at, END_OFFSET)};
    at -= map->index_count;
    return (struct block_handle){map->filter.offset + at * PARTITION_FILTER_BYTES,
                                 filter_partition_bytes(map->filter.size, at)};
}

/* The first index partition that ends after `position`. */
static size_t find_position(const struct partition_map *map, enum end_unit unit, uint64_t position)
{
    size_t low = 0, high = map->index_count;
    while (low < high) {
        const size_t middle = low + (high - low) / 2;
        if (end_of(map, middle, unit) <= position)
            low = middle + 1;
        else
            high = middle;
    }
    return low;
}

size_t partition_map_at(const struct partition_map *map, struct block_handle handle)
{
    if (handle.offset >= map->index.offset)
        return find_position(map, END_OFFSET, handle.offset - map->index.offset);
    return map->index_count + (size_t)(handle.offset - map->filter.offset) / PARTITION_FILTER_BYTES;
}

size_t partition_map_find(const struct partition_map *map, struct varve_slice target)
{
    size_t low = 0, high = map->index_count;
    while (low < high) {
        const size_t middle = low + (high - low) / 2;
        if (entry_key_compare(separator_of(map, middle), target) < 0)
            low = middle + 1;
        else
            high = middle;
    }
    return low;
}

size_t partition_map_find_block(const struct partition_map *map, size_t block)
{
    return find_position(map, END_BLOCK, block);
}

size_t partition_map_first_block(const struct partition_map *map, size_t at)
{
    return begin_of(map, at, END_BLOCK);
}

size_t partition_bytes(const struct partition_map *map, size_t at)
{
    const size_t entries = at < map->index_count ? size_of(map, at, END_BLOCK) : 0;
    return (size_t)partition_map_handle(map, at).size + entries * sizeof(uint32_t);
}

enum varve_status partition_unpack(const struct partition_map *map, size_t at, uint8_t *data)
{
    const size_t size = (size_t)partition_map_handle(map, at).size;
    if (crc_of(data, size) != fixed32_decode(map->crcs + at * sizeof(uint32_t)))
        return status_raise(VARVE_CORRUPT);
    if (at >= map->index_count) /* a partition of the filter is used as it is */
        return VARVE_OK;

    /* Fill the room after the entries with their offsets. They are stored backwards from the
     * buffer's end, so that a lookup needs no count of entries. */
    const uint8_t *entry = data, *const end = data + size;
    struct index_entry last = {0};
    for (uint8_t *slot = data + partition_bytes(map, at); slot != end && entry != NULL;) {
        slot -= sizeof(uint32_t);
        fixed32_encode(slot, (uint32_t)(entry - data));
        entry = index_entry_decode(entry, end, &last);
    }

    /* The number of entries and the last key must be those that the map states. */
    if (entry != end || varve_slice_compare(last.separator, separator_of(map, at)) != 0)
        return status_raise(VARVE_CORRUPT);
    return VARVE_OK;
}

struct index_entry partition_entry(struct varve_slice partition, size_t entry)
{
    const uint8_t *const end = partition.data + partition.size;
    const size_t offset = fixed32_decode(end - (entry + 1) * sizeof(uint32_t));
    struct index_entry found = {0};
    /* This cannot fail: partition_unpack has validated the entries. */
    (void)index_entry_decode(partition.data + offset, end, &found);
    return found;
}
