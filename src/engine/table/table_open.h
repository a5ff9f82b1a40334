/*
 * engine/table/table_open.h: opens the file of a table that the manifest names, and checks it
 * against its record there. It can also verify every block of a table. It caches nothing. Thread
 * safe, except where noted.
 */
#ifndef ENGINE_TABLE_TABLE_OPEN_H
#define ENGINE_TABLE_TABLE_OPEN_H

#include "format/manifest_edit.h"
#include "format/sstable_reader.h"

/* Opens the table that `meta` describes. Returns the errors of sstable_reader_open, but
 * VARVE_CORRUPT for a missing file. An intact file that holds a different table is VARVE_CORRUPT
 * too: a file with the same number and size may come from another store, or from an older copy of
 * this one. */
MUST_CHECK enum varve_status table_open(struct env *env, const char *dir,
                                        const struct manifest_table *meta,
                                        struct sstable_reader **ret_reader,
                                        struct varve_error *ret_error);
/* Opens the table that `meta` describes, and fails like table_open. If its whole index and filter
 * might need more memory than `room_bytes`, the reader may be partitioned: it then loads them on
 * demand. See sstable_reader_open_within. */
MUST_CHECK enum varve_status table_open_within(struct env *env, const char *dir,
                                               const struct manifest_table *meta, size_t room_bytes,
                                               struct sstable_reader **ret_reader,
                                               struct varve_error *ret_error);

/* True if these are the properties of the table that `meta` describes. */
bool table_matches(const struct sstable_properties *found, const struct manifest_table *meta);

/* Builds a table's manifest record from the properties in its file. Borrows the keys. */
struct manifest_table table_describe(const struct sstable_properties *properties,
                                     uint64_t file_bytes);

/* A block fetcher that always reads from the file, bypassing the cache. Not thread safe. */
struct direct_fetcher {
    struct block_fetcher base;
    uint64_t blocks;
    uint64_t failed_offset; /* of the block that could not be read */
};
struct direct_fetcher direct_fetcher_make(void);

/* Reads a whole table to find damage. Checks the header and the checksum of each block; the order,
 * kinds and number of entries; that the filter has no false negatives; and the ranges of keys and
 * sequences. Adds the number of data and value blocks read to *ret_blocks. Fails with VARVE_CORRUPT
 * (the file is damaged or missing), VARVE_UNSUPPORTED, VARVE_IO, VARVE_NO_MEMORY or VARVE_NO_FILES;
 * `ret_error` says where. */
MUST_CHECK enum varve_status table_verify(struct env *env, const char *dir,
                                          const struct manifest_table *meta, uint64_t *ret_blocks,
                                          struct varve_error *ret_error);

#endif
