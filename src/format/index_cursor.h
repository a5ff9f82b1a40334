/*
 * format/index_cursor.h: finds the data blocks of a table, whether its index is resident or read in
 * partitions. Keeps at most one partition pinned. Errors are those of the fetcher, and
 * VARVE_CORRUPT. Not thread safe.
 */
#ifndef FORMAT_INDEX_CURSOR_H
#define FORMAT_INDEX_CURSOR_H

#include "format/sstable_reader.h"

struct index_cursor {
    struct sstable_reader *reader;
    struct block_fetcher *fetcher;
    bool fill;
    const struct sstable_index *resident; /* NULL: the index is read in partitions */
    size_t count;                         /* number of data blocks in the table */
    struct block_ref partition;
    size_t first, end; /* the pinned partition covers data blocks [first, end) */
};

/* `cursor` must be zeroed. The reader and the fetcher must outlive it. `fill`: cache the
 * partitions. */
static inline void index_cursor_init(struct index_cursor *cursor, struct sstable_reader *reader,
                                     struct block_fetcher *fetcher, bool fill)
{
    cursor->reader = reader;
    cursor->fetcher = fetcher;
    cursor->fill = fill;
    cursor->resident = sstable_reader_index(reader);
    if (cursor->resident != NULL)
        cursor->count = cursor->resident->count;
    else
        cursor->count = (size_t)sstable_reader_properties(reader)->data_block_count;
}

/* Unpins the partition. The cursor stays usable. */
static inline void index_cursor_release(struct index_cursor *cursor)
{
    if (cursor->end == 0)
        return;
    cursor->fetcher->release(cursor->fetcher, &cursor->partition);
    cursor->first = cursor->end = 0;
}

/* The slow path of index_cursor_find, for an index that is read in partitions. Sets *ret_at to the
 * first data block whose separator is >= `target`, or to `count` if there is none. */
MUST_CHECK enum varve_status index_cursor_find_partitioned(struct index_cursor *cursor,
                                                           struct varve_slice target,
                                                           size_t *ret_at);
/* The slow path of index_cursor_handle, for an index that is read in partitions. */
MUST_CHECK enum varve_status index_cursor_handle_partitioned(struct index_cursor *cursor, size_t at,
                                                             struct block_handle *ret_handle);

/* The first block whose separator is >= the internal key `target`; `count` if there is none. After
 * a failure *ret_at is the last block that could contain the target. */
MUST_CHECK static inline enum varve_status
index_cursor_find(struct index_cursor *cursor, struct varve_slice target, size_t *ret_at)
{
    if (cursor->resident == NULL)
        return index_cursor_find_partitioned(cursor, target, ret_at);
    *ret_at = sstable_index_find(cursor->resident, target);
    return VARVE_OK;
}

/* Returns the handle of block `at` (< count). The handle is guaranteed to lie within the table's
 * data blocks. */
MUST_CHECK static inline enum varve_status
index_cursor_handle(struct index_cursor *cursor, size_t at, struct block_handle *ret_handle)
{
    if (cursor->resident == NULL)
        return index_cursor_handle_partitioned(cursor, at, ret_handle);
    *ret_handle = sstable_index_handle(cursor->resident, at);
    return VARVE_OK;
}

/* The separator of a block of the pinned partition; valid while it is pinned. */
struct varve_slice index_cursor_separator(const struct index_cursor *cursor, size_t at);

/* Returns the number of consecutive blocks, starting at block `at`, that fit into `bytes_max`. The
 * first block always counts. Counting stops at a value block, and at the end of the loaded
 * partition. *ret_bytes is their total size, including trailers. `handle` must be the handle of
 * block `at`, from the latest call to index_cursor_handle. */
size_t index_cursor_extent(const struct index_cursor *cursor, size_t at, struct block_handle handle,
                           uint64_t bytes_max, uint64_t *ret_bytes);

#endif
