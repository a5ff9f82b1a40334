/*
 * tests/engine/rig/recovery_rig.h: finds and damages the files of a fixture's store, and checks
 * that it is refused. Failures fail the test.
 */
#ifndef TESTS_ENGINE_RIG_RECOVERY_RIG_H
#define TESTS_ENGINE_RIG_RECOVERY_RIG_H

#include "base/buf.h"
#include "fixture.h"
#include "format/wal_reader.h"

#define ANY_OFFSET 0

/*
 * Checks that opening the store fails with `status`. The error must contain `name` in its path or
 * text, and must report `offset` unless that is ANY_OFFSET. A second attempt must fail in the
 * same way, which shows that the first one changed nothing that matters.
 */
void expect_open_fails(struct fixture *f, enum varve_status status, const char *name,
                       uint64_t offset);

/* Like fixture_open_new_store, then writes a=1, b=2 and c=3 to one live segment each. Returns the
 * id of the first. */
uint64_t fixture_open_with_three_segments(struct fixture *f);

/* Like fixture_open_new_store, but flushed segments stay on disk as spares, until they are
 * recycled.
 */
void fixture_open_with_spare_segments(struct fixture *f);

/* The id of the WAL segment that the store appends to. */
uint64_t active_wal_segment(struct fixture *f);
/* Returns the path in a static buffer, which the fourth call after this one overwrites. */
const char *wal_segment_path(uint64_t id);
/* The n-th frame of a segment, from 0, without its payload. */
struct wal_frame find_wal_frame(struct fixture *f, uint64_t segment, size_t n);
/* Damages the n-th frame of the segment, like a power cut that loses it. */
void damage_wal_frame(struct fixture *f, uint64_t segment, size_t n);

struct found_files {
    const char *prefix, *part;
    size_t count;
    char path[256];     /* of the first file */
    struct buf content; /* of the first file */
};
/*
 * Counts the files whose path begins with `prefix` and contains `part`. Stores the path and content
 * of the first one in `ret`. The caller frees the content with buf_deinit.
 */
size_t find_files(struct fixture *f, const char *prefix, const char *part, struct found_files *ret);
/* Like find_files, but only counts them. */
size_t count_files(struct fixture *f, const char *prefix, const char *part);

/* Creates or replaces a file, and syncs its content. */
void fixture_write_file(struct fixture *f, const char *path, const void *data, size_t size);

#endif
