/*
 * format/backup_list.h: the file BACKUP, which lists the files of a backup. It exists only once the
 * backup is complete. Not thread safe.
 *
 *   varve-backup 1 revision=42 time_ms=1767225600000 files=3
 *   000003.sst 4711 0a1b2c3d
 *   manifest-000007 212 1b2c3d4e
 *   CURRENT 41 2c3d4e5f
 *   crc32c=3d4e5f60
 *
 * One line per file: name, size in bytes, plain crc32c of these bytes as 8 hexadecimal digits.
 * Tables come first, in order of their ids, then WAL segments (up to their sealed lengths), the
 * manifest and CURRENT. A restore copies in this order, so the copy is not a store until CURRENT
 * exists. The last line is the crc of all lines before it. Every line ends with a line feed. A list
 * has exactly one encoding; anything else is rejected.
 */
#ifndef FORMAT_BACKUP_LIST_H
#define FORMAT_BACKUP_LIST_H

#include "base/buf.h"
#include "format/filename.h"

#define BACKUP_LIST_NAME "BACKUP"
#define BACKUP_LIST_VERSION "1"
#define BACKUP_LIST_BYTES_MAX ((size_t)256 << 20)

struct backup_file {
    enum file_kind kind; /* TABLE, WAL, MANIFEST or CURRENT */
    uint64_t id;         /* 0 for CURRENT */
    uint64_t bytes;
    uint32_t crc;
};

/* A zeroed struct is an empty list. */
struct backup_list {
    uint64_t revision;
    uint64_t store_time_ms;
    struct backup_file *files;
    size_t count, capacity;
};
void backup_list_deinit(struct backup_list *list);

/* Appends a copy of `file` to the list. Fails with VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status backup_list_add(struct backup_list *list,
                                             const struct backup_file *file);

/* Returns the manifest of a complete list. It precedes CURRENT, which is the last file. */
static inline const struct backup_file *backup_list_manifest(const struct backup_list *list)
{
    return &list->files[list->count - 2];
}

/* Returns the size of all files. */
static inline uint64_t backup_list_bytes(const struct backup_list *list)
{
    uint64_t bytes = 0;
    for (size_t i = 0; i < list->count; i++)
        bytes += list->files[i].bytes;
    return bytes;
}

/* Returns the table with this id, or NULL. The files must be in the order above. */
const struct backup_file *backup_list_find_table(const struct backup_list *list, uint64_t id);

/* Appends the encoding to `out`. The files must be in the order above (asserted).
 * VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status backup_list_encode(const struct backup_list *list, struct buf *out);

/* Verifies and parses the content of the file BACKUP. VARVE_CORRUPT: the checksum does not match,
 * or the text differs from what backup_list_encode writes. VARVE_UNSUPPORTED: a valid checksum, but
 * another version. VARVE_NO_MEMORY. The caller frees the list with backup_list_deinit. */
MUST_CHECK enum varve_status backup_list_decode(struct varve_slice text,
                                                struct backup_list *ret_list);

#endif
