/*
 * format/sstable_writer.h: writes one table from front to back. Not thread safe.
 */
#ifndef FORMAT_SSTABLE_WRITER_H
#define FORMAT_SSTABLE_WRITER_H

#include "base/memory_meter.h"
#include "format/compress.h"
#include "format/sstable.h"
#include "os/env.h"

struct sstable_writer;

struct sstable_writer_options {
    uint64_t file_id;
    uint32_t format; /* its version; 0: the newest */
    size_t block_bytes;
    size_t restart_interval;
    size_t bloom_bits_per_key;    /* 0: no filter */
    enum compression compression; /* used if it shrinks a data or value block by 1/8 or more */
    uint64_t time_min_ms, time_max_ms;
    struct memory_meter *memory; /* accounts for the writer's buffers; may be NULL */
};

/* Creates `path` (VARVE_EXISTS if it exists), and takes the table's salt from env_random. If `path`
 * is NULL, the writer only computes the table's size. The caller frees the writer with
 * sstable_writer_free. */
MUST_CHECK enum varve_status sstable_writer_new(struct env *env, const char *path,
                                                const struct sstable_writer_options *options,
                                                struct sstable_writer **ret_writer);
/* Closes the file and frees the writer. Unless sstable_writer_finish has succeeded, the caller
 * removes the incomplete file. */
void sstable_writer_free(struct sstable_writer *writer);

/* Adds an entry; for a tombstone, `put` is zeroed. The value must have been read; a large one gets
 * a value block. Internal keys must be in strictly ascending order (asserted). After a failure the
 * writer can only be freed. */
MUST_CHECK enum varve_status sstable_writer_add(struct sstable_writer *writer,
                                                struct varve_slice internal_key,
                                                const struct put *put);
/* Size of the file so far, including the current block. */
uint64_t sstable_writer_bytes(const struct sstable_writer *writer);

/* Writes the remaining blocks and the footer, syncs and closes the file. The caller syncs the
 * directory. The table needs at least one entry. The caller frees the properties with
 * sstable_properties_deinit. */
MUST_CHECK enum varve_status sstable_writer_finish(struct sstable_writer *writer,
                                                   struct sstable_properties *ret_properties,
                                                   uint64_t *ret_file_bytes);

#endif
