/*
 * format/manifest_log.h: the file of a store's edits. Not thread safe.
 *
 *   manifest: header, then records
 *   header:   magic "varvemfs" (8), format version (fixed32), reserved 0 (fixed32), manifest id
 *             (fixed64), masked crc32c of the bytes before (fixed32)
 *   record:   masked crc32c (fixed32), payload bytes (fixed32), record number (fixed64, from 1),
 *             payload: one edit (manifest_edit.h). The crc covers the manifest id (8 bytes,
 *             little-endian), then everything after the crc in the record.
 */
#ifndef FORMAT_MANIFEST_LOG_H
#define FORMAT_MANIFEST_LOG_H

#include "base/buf.h"
#include "format/manifest_edit.h"
#include "os/env.h"

#define MANIFEST_MAGIC "varvemfs"
#define MANIFEST_MAGIC_BYTES 8u
#define MANIFEST_HEADER_BYTES 28u
#define MANIFEST_RECORD_HEADER_BYTES 16u

struct manifest_writer {
    struct env_file *file;
    uint64_t manifest_id;
    uint32_t format;
    uint64_t offset;
    uint64_t record_number; /* of the next record */
    bool failed;            /* a write or sync failed: never append again */
    struct buf scratch;
};
/* Creates `path` (VARVE_EXISTS if it exists) and writes its header without syncing. On failure the
 * caller removes the file, if there is one. */
MUST_CHECK enum varve_status manifest_writer_create(struct manifest_writer *writer, struct env *env,
                                                    const char *path, uint64_t manifest_id,
                                                    uint32_t format);
void manifest_writer_close(struct manifest_writer *writer); /* a zeroed writer is allowed */
/* Appends one record and syncs it if `sync`. VARVE_NO_MEMORY and VARVE_TOO_LARGE (4 GiB) mean that
 * nothing was written; any other failure sets `failed`. */
MUST_CHECK enum varve_status manifest_writer_append(struct manifest_writer *writer,
                                                    const struct manifest_edit *edit, bool sync);

typedef enum varve_status (*manifest_edit_fn)(void *context, const struct manifest_edit *edit);
/* Reads a whole manifest into memory and calls `each` for every edit in order. The edit is valid
 * until `each` returns. If `each` does not return VARVE_OK, reading stops with that status.
 *
 * Reading also stops at a bad record (short, wrong crc or wrong number), but returns VARVE_OK.
 * *ret_bad_offset is that record's offset, or UINT64_MAX if no record is bad. *ret_valid_follows is
 * true if a valid record follows the bad one: the manifest is then damaged, not just torn at its
 * tail.
 *
 * VARVE_CORRUPT: a bad header, or a record with a valid crc but invalid content. VARVE_NOT_FOUND,
 * VARVE_UNSUPPORTED, VARVE_NO_MEMORY, VARVE_IO, ... */
MUST_CHECK enum varve_status manifest_read(struct env *env, const char *path, uint64_t manifest_id,
                                           manifest_edit_fn each, void *context,
                                           uint64_t *ret_bad_offset, bool *ret_valid_follows,
                                           struct varve_error *ret_error);

typedef void (*manifest_damage_fn)(void *context, uint64_t offset, uint64_t size);
/* Calls `each` for every edit like manifest_read, but skips bad records. Also skips a bad header if
 * the file has a valid record. Calls `damaged` with the offset and size of each skipped range. Use
 * it to examine a damaged manifest, never to open a store. */
MUST_CHECK enum varve_status manifest_read_around_damage(struct env *env, const char *path,
                                                         uint64_t manifest_id,
                                                         manifest_edit_fn each,
                                                         manifest_damage_fn damaged, void *context,
                                                         struct varve_error *ret_error);

#endif
