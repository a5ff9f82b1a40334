/*
 * tests/unit/format/support.h: shared by the tests of the file formats.
 */
#ifndef TESTS_UNIT_FORMAT_SUPPORT_H
#define TESTS_UNIT_FORMAT_SUPPORT_H

#include "base/buf.h"
#include "format/sstable_reader.h"
#include "os/pages.h"
#include "suite.h"
#include "tmpdir.h"

/* Read and write whole files. */
void support_file_read(const char *path, struct buf *ret);
void support_file_write(const char *path, struct varve_slice content);

/* Sets `ret` to the internal key for `user_key`, `sequence` and `kind`. */
void support_key(struct buf *ret, const char *user_key, uint64_t sequence, enum entry_kind kind);

/* A block fetcher that has no cache. It counts its fetches and the currently pinned blocks. */
struct support_fetcher {
    struct block_fetcher base;
    size_t pinned;
    size_t fetched;
    bool as_cached; /* report blocks as found in a cache */
};
void support_fetcher_init(struct support_fetcher *fetcher);

#endif
