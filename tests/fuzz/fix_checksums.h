/*
 * tests/fuzz/fix_checksums.h: recomputes the checksums of a mutated file, as far as its structure
 * can still be parsed. Without this the checksums would reject nearly every mutation. Files that
 * are too short for their header or footer stay unchanged.
 */
#ifndef TESTS_FUZZ_FIX_CHECKSUMS_H
#define TESTS_FUZZ_FIX_CHECKSUMS_H

#include <stdint.h>

#include "base/buf.h"

void fix_segment_checksums(struct buf *segment);
void fix_table_checksums(struct buf *table, uint64_t file_id);
void fix_manifest_checksums(struct buf *manifest);

#endif
