/*
 * An index partition is often read for just one lookup. So the cursor searches it in its stored
 * form, and decodes and validates only the handles that it uses.
 */
#include "format/index_cursor.h"

#include <assert.h>

/* Fetches and pins partition `at` of the index, in place of the one that the cursor holds. */
static enum varve_status partition_pin(struct index_cursor *cursor, const struct partition_map *map,
                                       size_t at)
{
    const size_t end = partition_map_first_block(map, at + 1);
    if (end == cursor->end) /* it is pinned already */
        return VARVE_OK;
    index_cursor_release(cursor);
    RETURN_UNLESS_OK(sstable_reader_fetch_partition(cursor->reader, cursor->fetcher, at,
                                                    cursor->fill, &cursor->partition));
    cursor->first = partition_map_first_block(map, at);
    cursor->end = end;
    return VARVE_OK;
}

static struct index_entry entry_of(const struct index_cursor *cursor, size_t at)
{
    assert(at >= cursor->first && at < cursor->end);
    return partition_entry(cursor->partition.data, at - cursor->first);
}

struct varve_slice index_cursor_separator(const struct index_cursor *cursor, size_t at)
{
    return entry_of(cursor, at).separator;
}

enum varve_status index_cursor_find_partitioned(struct index_cursor *cursor,
                                                struct varve_slice target, size_t *ret_at)
{
    assert(cursor->resident == NULL);
    const struct partition_map *map = sstable_reader_partitions(cursor->reader);
    const size_t partition = partition_map_find(map, target);
    *ret_at = cursor->count;
    if (partition == map->index_count) /* the target is after all separators */
        return VARVE_OK;

    /* The partition's last block is the result if the partition cannot be read. */
    size_t high = partition_map_first_block(map, partition + 1) - 1;
    *ret_at = high;
    RETURN_UNLESS_OK(partition_pin(cursor, map, partition));
    for (size_t low = cursor->first; low < high;) {
        const size_t middle = low + (high - low) / 2;
        if (entry_key_compare(entry_of(cursor, middle).separator, target) < 0)
            low = middle + 1;
        else
            high = middle;
    }
    *ret_at = high;
    return VARVE_OK;
}

/* Decodes the handle of block `at`. False if the handle is malformed, has size 0, or reaches beyond
 * the data blocks, which end where the filter begins. */
static bool handle_decode(const struct index_cursor *cursor, size_t at,
                          struct block_handle *ret_handle)
{
    return block_handle_decode(entry_of(cursor, at).handle, ret_handle) && ret_handle->size != 0 &&
           block_handle_fits(*ret_handle, sstable_reader_partitions(cursor->reader)->filter.offset);
}

enum varve_status index_cursor_handle_partitioned(struct index_cursor *cursor, size_t at,
                                                  struct block_handle *ret_handle)
{
    if (at < cursor->first || at >= cursor->end) {
        const struct partition_map *map = sstable_reader_partitions(cursor->reader);
        RETURN_UNLESS_OK(partition_pin(cursor, map, partition_map_find_block(map, at)));
    }
    if (!handle_decode(cursor, at, ret_handle))
        return status_raise(VARVE_CORRUPT);
    return VARVE_OK;
}

/* Like index_cursor_handle, but reads nothing. Returns false if the block is beyond the table or
 * the pinned partition, or its handle is invalid. */
static bool handle_peek(const struct index_cursor *cursor, size_t at,
                        struct block_handle *ret_handle)
{
    if (cursor->resident == NULL)
        return at < cursor->end && handle_decode(cursor, at, ret_handle);
    if (at < cursor->count)
        *ret_handle = sstable_index_handle(cursor->resident, at);
    return at < cursor->count;
}

size_t index_cursor_extent(const struct index_cursor *cursor, size_t at, struct block_handle handle,
                           uint64_t bytes_max, uint64_t *ret_bytes)
{
    size_t blocks = 1;
    uint64_t end = block_handle_end(handle);
    struct block_handle next = {0};
    while (handle_peek(cursor, at + blocks, &next) && next.offset == end &&
           block_handle_end(next) - handle.offset <= bytes_max) {
        end = block_handle_end(next);
        blocks++;
    }

    *ret_bytes = end - handle.offset;
    return blocks;
}
