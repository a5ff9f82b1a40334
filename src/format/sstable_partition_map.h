/*
 * format/sstable_partition_map.h: divides a table's index and filter blocks into partitions that
 * can be read and verified one by one. The map is about 1% of the size of those blocks, and is
 * computed from their bytes alone. It is searched in its encoded form (FORMAT.md). Immutable,
 * thread safe.
 *
 * Partitions have numbers: first those of the index, then those of the filter.
 */
#ifndef FORMAT_SSTABLE_PARTITION_MAP_H
#define FORMAT_SSTABLE_PARTITION_MAP_H

#include "format/sstable.h"

#define PARTITION_FILTER_BYTES THRESHOLD(2048u, 64)

/* True if index and filter together are large enough to be partitioned. If not, they are always
 * read as a whole, and the table has no map. */
static inline bool partition_map_is_worthwhile(uint64_t index_bytes, uint64_t filter_bytes)
{
    return index_bytes + filter_bytes > 8192;
}

/* Appends the map of these blocks to `out`. `filter` is valid (bloom.h) or empty. VARVE_CORRUPT: a
 * malformed index block. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status partition_map_build(struct varve_slice index,
                                                 struct varve_slice filter, struct buf *out);

struct partition_map {
    size_t index_count, count; /* number of index partitions; number of all partitions */
    unsigned probes;           /* filter probes per key; 0: the filter has no partitions */
    struct block_handle index, filter;
    const uint8_t *records, *crcs, *keys;
};

/* Initializes `map` to point into `properties->partition_map`, which must outlive it. Validates
 * sizes and offsets, but not the order of the keys. VARVE_CORRUPT. */
MUST_CHECK enum varve_status partition_map_init(struct partition_map *map,
                                                const struct sstable_properties *properties,
                                                struct block_handle index,
                                                struct block_handle filter);

/* The file location of partition `at` (< count). Partitions have no block trailer. */
struct block_handle partition_map_handle(const struct partition_map *map, size_t at);
/* Returns the partition number for a handle that partition_map_handle has returned. */
size_t partition_map_at(const struct partition_map *map, struct block_handle handle);

/* The first index partition whose last separator is >= the internal key `target`; index_count if
 * there is none. */
size_t partition_map_find(const struct partition_map *map, struct varve_slice target);
/* The index partition that has the entry of a data block. */
size_t partition_map_find_block(const struct partition_map *map, size_t block);
/* The number of data blocks that the index partitions before `at` cover. `at` may be up to and
 * including index_count. */
size_t partition_map_first_block(const struct partition_map *map, size_t at);

/* The size of a partition in memory. For an index partition it includes the offsets of its
 * entries. */
size_t partition_bytes(const struct partition_map *map, size_t at);
/* Verifies a partition that was read into `data`, a buffer of partition_bytes. For an index
 * partition, appends the offsets of its entries. VARVE_CORRUPT. */
MUST_CHECK enum varve_status partition_unpack(const struct partition_map *map, size_t at,
                                              uint8_t *data);

struct index_entry {
    struct varve_slice separator, handle; /* the handle is encoded and not validated */
};
/* An entry of an unpacked index partition. */
struct index_entry partition_entry(struct varve_slice partition, size_t entry);

#endif
