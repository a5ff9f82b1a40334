/*
 * engine/table/verify.h: reads a whole table and compares it with its record in the manifest. It
 * uses no cache. Thread safe.
 */
#ifndef ENGINE_TABLE_VERIFY_H
#define ENGINE_TABLE_VERIFY_H

#include "format/manifest_edit.h"
#include "format/sstable_reader.h"

/* A block fetcher that always reads from the file, bypassing the cache. Not thread safe. */
struct direct_fetcher {
    struct block_fetcher base;
    uint64_t blocks;
    uint64_t failed_offset; /* of the block that could not be read */
};
struct direct_fetcher direct_fetcher_make(void);

/* Checks the checksum of each block; the order, kinds and number of entries; that the filter has no
 * false negatives; and the ranges of keys and sequences. Adds the number of data blocks read to
 * *ret_blocks. Fails with VARVE_CORRUPT (the file is damaged or missing), VARVE_UNSUPPORTED,
 * VARVE_IO, VARVE_NO_MEMORY or VARVE_NO_FILES; `ret_error` says where. */
MUST_CHECK enum varve_status table_verify(struct env *env, const char *dir,
                                          const struct manifest_table *meta, uint64_t *ret_blocks,
                                          struct varve_error *ret_error);

#endif
