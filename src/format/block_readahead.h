/*
 * format/block_readahead.h: a readahead buffer of consecutive data blocks, read in one call. A
 * table iterator uses it instead of its fetcher while it scans sequentially. Not thread safe. A
 * zeroed struct is an empty buffer.
 */
#ifndef FORMAT_BLOCK_READAHEAD_H
#define FORMAT_BLOCK_READAHEAD_H

#include "format/sstable_reader.h"

struct block_readahead {
    uint8_t *stored;
    size_t capacity;
    uint64_t begin, end; /* the file range that `stored` holds */
    uint8_t *unpacked;   /* the last block taken, decompressed; NULL if it was not compressed */
};

static inline bool block_readahead_holds(const struct block_readahead *readahead,
                                         struct block_handle handle)
{
    return block_handle_end(handle) <= readahead->end && handle.offset >= readahead->begin;
}

/* Refills the buffer with data blocks: reads `bytes` bytes at file offset `begin`. After a failure
 * the buffer is empty. VARVE_IO, VARVE_CORRUPT, VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status block_readahead_read(struct block_readahead *readahead,
                                                  struct sstable_reader *reader, uint64_t begin,
                                                  size_t bytes);

/* Verifies and uncompresses a block that the buffer holds. *ret_data is valid until the next call
 * of take or read. VARVE_CORRUPT, VARVE_UNSUPPORTED (compression), VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status block_readahead_take(struct block_readahead *readahead,
                                                  struct sstable_reader *reader,
                                                  struct block_handle handle,
                                                  struct varve_slice *ret_data);
void block_readahead_deinit(struct block_readahead *readahead);

#endif
