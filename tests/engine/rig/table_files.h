/*
 * tests/engine/rig/table_files.h: table files for the tests of their readers. Failures abort the
 * program.
 */
#ifndef TESTS_ENGINE_RIG_TABLE_FILES_H
#define TESTS_ENGINE_RIG_TABLE_FILES_H

#include "array_iterator.h"
#include "engine/table/version.h"
#include "format/sstable_reader.h"
#include "tmpdir.h"

#define TABLE_FILES_BLOCK_BYTES 512u

/* Adds the entries k000000, k000001, ... with sequence 1 and values of `value_bytes`, and sorts
 * them. */
void table_files_fill(struct array *array, size_t count, size_t value_bytes);

/* Writes `count` entries of the sorted array, from index `first`, as a table. The caller releases
 * the table with table_unref. */
struct table *table_files_write(const struct tmpdir *dir, uint64_t file_id,
                                const struct array *array, size_t first, size_t count);

/* The handles of a table's data blocks. The caller frees them with free(). */
struct block_handle *table_files_blocks(struct sstable_reader *reader, size_t *ret_count);

#endif
