/*
 * tests/unit/format/small_files.h: creates one small file of each kind, using the main features of
 * its format. The files serve as fuzz seeds and for tests that corrupt every byte. Failures abort
 * the program.
 */
#ifndef TESTS_UNIT_FORMAT_SMALL_FILES_H
#define TESTS_UNIT_FORMAT_SMALL_FILES_H

#include <stdint.h>

#include "base/buf.h"
#include "format/compress.h"
#include "format/sstable.h"

#define SMALL_WAL_FRAMES 25u
#define SMALL_WAL_SEGMENT 7u
#define SMALL_WAL_BYTES 12288u

#define SMALL_TABLE_ENTRIES 60u
#define SMALL_TABLE_ID 42u

#define SMALL_MANIFEST_EDITS 10u
#define SMALL_MANIFEST_ID 12u

/* `offsets` holds the offset of each frame, followed by the end of the log. `synced` holds the
 * synced offset recorded in each frame. */
struct small_wal {
    uint64_t offsets[SMALL_WAL_FRAMES + 1];
    uint64_t synced[SMALL_WAL_FRAMES];
};

/* Writes a log segment whose frames hold 0 to 3 batches each, and syncs it before some of the
 * frames. Sequence numbers have no gaps. */
void small_wal_make(const char *path, struct small_wal *ret_wal);

/* Writes a table with several data blocks (most of them compressed, unless `compression` is NONE),
 * a value block, a filter, tombstones and two versions of each key. */
void small_table_make(const char *path, enum compression compression, uint64_t *ret_file_bytes);

/* Like small_table_make, but with just enough data blocks to get a partition map. */
void small_table_make_partitioned(const char *path, uint64_t *ret_file_bytes);

/* Given the bytes of a valid table, these return its footer and its partition map's location. */
struct sstable_footer small_table_footer(const struct buf *table);
struct block_handle small_table_map(const struct buf *table);
/* Recomputes the checksum of the table's properties block. */
void small_table_fix_properties_crc(struct buf *table);
/* Gives the partition map an unknown tag, so that readers see a table without a map. */
void small_table_hide_map(struct buf *table);

/* Writes a manifest whose edits set counters, add and remove tables, seal segments and record a
 * clean shutdown. `ret_offsets` receives the offset of each record, followed by the file size. */
void small_manifest_make(const char *path, uint64_t ret_offsets[SMALL_MANIFEST_EDITS + 1]);

/* Appends an encoded batch with every kind of operation. */
void small_batch_make(struct buf *out);

#endif
