/*
 * format/filename.h: builds and parses the names of a store's files.
 *
 *   CURRENT            names the current manifest      LOCK     locked while the store is open
 *   manifest-000001    the log of version edits        lost/    files that recovery set aside
 *   000002.wal         a WAL segment                   000003.sst   a table
 *   CURRENT.tmp        the next CURRENT, being written
 *   RESERVE            disk space that is released when the disk is full
 *   LIVE, LIVE.tmp     tells a repair which files are obsolete; LIVE.tmp is the next LIVE
 *
 * Ids are decimal with at least six digits, zero-padded only up to six, from 1 to 2^63 - 1. WAL
 * segments are numbered from 1 without gaps; manifests and tables share one counter.
 */
#ifndef FORMAT_FILENAME_H
#define FORMAT_FILENAME_H

#include <stddef.h>
#include <stdint.h>

#include "base/status.h"

enum file_kind {
    FILE_CURRENT,
    FILE_LOCK,
    FILE_MANIFEST,
    FILE_WAL,
    FILE_TABLE,
    FILE_CURRENT_TEMPORARY,
    FILE_LOST_DIR,
    FILE_RESERVE,
    FILE_LIVE,
    FILE_LIVE_TEMPORARY
};

#define FILENAME_BYTES_MAX 4096 /* the longest path, including its NUL */

/* Writes "dir/name" into `ret_path`, which has FILENAME_BYTES_MAX bytes. `id` is ignored for kinds
 * without one. VARVE_TOO_LARGE. */
MUST_CHECK enum varve_status filename_path(char *ret_path, const char *dir, enum file_kind kind,
                                           uint64_t id);
/* The parent directory of `path`; "." for a bare name. `path` is shorter than FILENAME_BYTES_MAX
 * and does not end in a slash. */
void filename_parent(char *ret_parent, const char *path);
/* Returns the part of `path` after its last slash, like the GNU basename that musl doesn't have. */
const char *filename_base(const char *path);
/* Finds the kind and the id (0 if it has none) of a file from its name. Returns false for a name
 * that the store does not use. */
bool filename_parse(const char *name, enum file_kind *ret_kind, uint64_t *ret_id);

/* The content of CURRENT is one line, "varve 1 manifest-000001 crc32c=0a1b2c3d\n". The crc covers
 * the text before it. */
#define CURRENT_BYTES_MAX 128
/* The content of CURRENT while a restore is running, and after it was interrupted. */
#define CURRENT_UNFINISHED "unfinished restore of a varve backup\n"
/* The content of CURRENT while a repair replaces the files of a store. */
#define CURRENT_IN_REPAIR "unfinished repair of a varve store\n"
/* The content of CURRENT until a node of a cluster has fetched a store. */
#define CURRENT_IN_TRANSFER "varve replica, not fetched yet\n"
size_t current_encode(char ret_text[CURRENT_BYTES_MAX], uint64_t manifest_id);
/* Recognizes two special contents of CURRENT, and sets *ret_text to a message for each. Returns
 * VARVE_UNSUPPORTED for a LevelDB or RocksDB store, VARVE_CORRUPT for CURRENT_UNFINISHED, and
 * otherwise VARVE_OK. */
MUST_CHECK enum varve_status current_recognize(const void *data, size_t size,
                                               const char **ret_text);
/* Reads the id of the manifest from the content of CURRENT, such as "varve 1 manifest-000001
 * crc32c=0a1b2c3d\n". VARVE_CORRUPT; VARVE_UNSUPPORTED for an intact line of another version. */
MUST_CHECK enum varve_status current_decode(const void *data, size_t size,
                                            uint64_t *ret_manifest_id);

#endif
