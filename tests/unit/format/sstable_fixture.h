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
#define TABLE_TIME_MIN_MS 5u /* both are given to the writer */
#define TABLE_TIME_MAX_MS 6u
#define ONE_ENTRY_PER_BLOCK 1u /* as `block_bytes` */

/* The versions of a random key have these sequence numbers, from the newest down. */
#define NEWEST_SEQUENCE 10000u
#define SEQUENCE_STEP 10u

struct fixture {
    struct tmpdir dir;
    struct fault_env *fault;
    struct env *env;
    char path[TMPDIR_PATH_BYTES + 32];
    struct support_fetcher fetcher;
    struct buf *keys, *values; /* the entries, in order and as stored; arrays of ENTRIES_MAX */
    size_t count;
    uint64_t file_bytes;
    struct sstable_properties written;
    struct sstable_reader *reader;
};

void fixture_init(struct fixture *f);
void fixture_deinit(struct fixture *f);

struct random_entries {
    size_t count;
    unsigned versions_max; /* of a user key; 0 counts as 1 */
    uint64_t seed;
};
/* Fills the fixture with random puts and tombstones, whose keys begin with "user/". */
void add_random_entries(struct fixture *f, struct random_entries entries);
/* Adds a put whose stored form has `stored_bytes` zeros. Its key must follow all earlier ones. */
void add_put_of_zeros(struct fixture *f, const char *user_key, uint64_t sequence,
                      size_t stored_bytes);
/* Adds `count` such puts, with the keys k00000, k00001 and so on. */
void add_numbered_puts(struct fixture *f, size_t count, size_t stored_bytes);

/* Returns the index of the first entry whose key is >= `target`, or `f->count` if there is none. */
size_t entries_lower_bound(const struct fixture *f, struct varve_slice target);

struct layout {
    size_t block_bytes;
    size_t bloom_bits; /* per key; 0: no filter */
    enum compression compression;
};
/* Writes the entries as a table to the fixture's `path`. */
enum varve_status write_table(struct fixture *f, struct layout layout);

/* Opens that file as `f->reader`, with its index and filter in memory. */
void open_table(struct fixture *f);
/* Replaces `f->reader` by one that has `room_bytes` of memory for the index and the filter. */
enum varve_status reopen_table_within(struct fixture *f, size_t room_bytes);

/* Returns a new iterator over `f->reader`, which the caller frees with entry_iterator_free. */
struct entry_iterator *new_table_iterator(struct fixture *f);

#endif
