/*
 * Data blocks follow each other in the order of the index, unless value blocks lie between them. So
 * one read covers many of them. A block is verified when it is taken, not when it is read: the scan
 * may stop before it.
 */
#include "format/block_readahead.h"

#include <assert.h>

#include "os/memory/pages.h"

static void unpacked_free(struct block_readahead *readahead)
{
    buffer_free(readahead->unpacked);
    readahead->unpacked = NULL;
}

enum varve_status block_readahead_read(struct block_readahead *readahead,
                                       struct sstable_reader *reader, uint64_t begin, size_t bytes)
{
    unpacked_free(readahead);
    readahead->begin = readahead->end = 0;
    if (bytes > readahead->capacity) {
        uint8_t *stored = buffer_alloc(bytes);
        if (stored == NULL)
            return status_raise(VARVE_NO_MEMORY);
        buffer_free(readahead->stored);
        readahead->stored = stored;
        readahead->capacity = bytes;
    }
    RETURN_UNLESS_OK(sstable_reader_read_stored(reader, begin, readahead->stored, bytes));
    readahead->begin = begin;
    readahead->end = begin + bytes;
    return VARVE_OK;
}

enum varve_status block_readahead_take(struct block_readahead *readahead,
                                       struct sstable_reader *reader, struct block_handle handle,
                                       struct varve_slice *ret_data)
{
    assert(block_readahead_holds(readahead, handle));
    unpacked_free(readahead);
    const uint8_t *stored = readahead->stored + (handle.offset - readahead->begin);
    return sstable_reader_unpack_block(reader, handle, stored, &readahead->unpacked, ret_data);
}

void block_readahead_deinit(struct block_readahead *readahead)
{
    unpacked_free(readahead);
    buffer_free(readahead->stored);
    *readahead = (struct block_readahead){0};
}
