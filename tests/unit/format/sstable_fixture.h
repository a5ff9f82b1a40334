/*
 * tests/unit/format/sstable_fixture.h: a table in a temporary directory, together with its entries.
 */
#ifndef TESTS_UNIT_FORMAT_SSTABLE_FIXTURE_H
#define TESTS_UNIT_FORMAT_SSTABLE_FIXTURE_H

#include "fault_env.h"
#include "format/sstable_reader.h"
#include "format/sstable_writer.h"
#include "support.h"

#define FILE_ID 42u /* the table's file id */
#define ENTRIES_MAX 3000u

struct fixture {
    struct tmpdir dir;
    struct fault_env *fault;
    struct env *env;
    char path[TMPDIR_PATH_BYTES + 32];
    struct support_fetcher fetcher;
    struct buf *keys, *values; /* arrays of ENTRIES_MAX */
    size_t count;
    uint64_t file_bytes;
    struct sstable_properties written;
    struct sstable_reader *reader;
};

void fixture_init(struct fixture *f);
void fixture_deinit(struct fixture *f);

/* Adds random entries until the fixture has `count`. Each user key gets 1 to `versions_max`
 * versions, with gaps between their sequence numbers. */
void entries_make(struct fixture *f, size_t count, unsigned versions_max, uint64_t seed);
/* Returns the index of the first entry whose key is >= `target`, or `f->count` if there is none. */
size_t entries_lower_bound(const struct fixture *f, struct varve_slice target);

/* The first two functions write the entries to the fixture's `path`; table_open opens that file. */
enum varve_status table_write_compressed(struct fixture *f, size_t block_bytes, size_t bloom_bits,
                                         enum compression compression);
enum varve_status table_write(struct fixture *f, size_t block_bytes, size_t bloom_bits);
void table_open(struct fixture *f);

#endif
