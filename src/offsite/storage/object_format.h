/*
 * offsite/storage/object_format.h: the names and the contents of the objects in a bucket. "A
 * bucket" in format/FORMAT.md specifies them. All input is untrusted. Thread safe.
 */
#ifndef OFFSITE_STORAGE_OBJECT_FORMAT_H
#define OFFSITE_STORAGE_OBJECT_FORMAT_H

#include <inttypes.h>

#include <varve/client.h>

#include "base/buf.h"
#include "client/items/item_reader.h"
#include "engine/core/clock_reading.h"
#include "format/backup_list.h"
#include "json/slot_map.h"

#define OBJECT_MARK_PREFIX "varve-bucket-"
#define OBJECT_MARK_NAME OBJECT_MARK_PREFIX "1" /* the number is the version of the layout */
#define OBJECT_MARK_ENCRYPTED OBJECT_MARK_PREFIX "1-encrypted-" /* the key's id follows */
/* A second mark, beside one of those: the bucket has labels, which version 1 would overlook. */
#define OBJECT_MARK_GROUPS OBJECT_MARK_PREFIX "2"
#define OBJECT_FILE_PREFIX "files/"
#define OBJECT_TEMPORARY_PREFIX "tmp/"
#define OBJECT_NAME_BYTES 96u /* with the NUL */
/* Of a base or of changes: zstd's frame takes 9 bytes, and the name has 8 random ones. */
#define OBJECT_BYTES_MIN 16u
/* Of a base or of changes, compressed or not. A single commit may have 1 GiB of lines. */
#define OBJECT_BYTES_MAX ((size_t)1280 << 20)

#define HISTORY_FORMAT "%016" PRIx64
#define DIGEST_DIGITS 64u /* SHA-256, in hexadecimal */

enum object_kind {
    OBJECT_MARK,      /* says which version and which key the bucket has */
    OBJECT_FILE,      /* a file of a store */
    OBJECT_TEMPORARY, /* an object of a folder that is not written completely */
    OBJECT_BASE,
    OBJECT_CHANGES,
    OBJECT_CLOCK, /* a reading of the server's clocks, after their offset changed */
    OBJECT_FORK,  /* a server was at this revision while the bucket had higher ones */
    OBJECT_IDLE,  /* the store stayed at this revision until this time */
    OBJECT_LABEL, /* the folder has all commits of this group of a sharded store */
};

struct object {
    char name[OBJECT_NAME_BYTES]; /* first, so that strcmp compares objects */
    enum object_kind kind;

    /* Changes have the commits after `since` up to `last`. Otherwise both are the revision. If
     * they are equal, the object marks the beginning of a recovery window, and may have the commit
     * `last`. */
    uint64_t history, since, last;
    uint64_t time_ms;           /* in Unix milliseconds; of changes, the latest of any commit */
    struct clock_reading clock; /* of OBJECT_CLOCK, whose `time_ms` only sorts it */

    uint64_t bytes, modified_ms; /* as the bucket lists it, but without what encryption adds */
    bool is_archived;
    bool is_damaged; /* true if catalog_get_changes or a restore has found it to be unusable */
};

/* Sets the name of an object of a history from the other members. */
void object_name_write(struct object *object);
/* Writes the name of the label that says that the folder `history` is of this group. */
void object_label_write(uint64_t history, const char *group, char ret_name[OBJECT_NAME_BYTES]);
/* Returns the group that a label names. It borrows from the object. */
const char *object_label_group(const struct object *label);
/* Fills `ret_object` from an object's name. Returns false for a name that is not varve's. */
bool object_name_parse(const char *name, struct object *ret_object);

/* Whether a bucket may have a folder of this name at its top: files, tmp, or the id of a history.
 */
bool object_folder_is_reserved(const char *name);

/* Writes the digest with a NUL. VARVE_UNSUPPORTED: the system's policy forbids SHA-256. */
MUST_CHECK enum varve_status object_digest(struct varve_slice bytes,
                                           char ret_digits[DIGEST_DIGITS + 1],
                                           struct varve_error *ret_error);

/* Replaces the content of `out` by `content`, compressed, with its name and a checksum.
 * VARVE_TOO_LARGE, VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status object_pack(const char *name, struct varve_slice content,
                                         struct buf *out);
/* Checks what object_pack has made, without keeping its content in memory: an object of a few
 * kilobytes can decompress to more than a gigabyte. VARVE_CORRUPT: the bytes are truncated or
 * altered, were packed under another name, or have a line of an impossible size.
 * VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status object_check(const char *name, struct varve_slice packed);
/* Returns the decompressed size of an object that has passed object_check. */
uint64_t object_unpacked_bytes(struct varve_slice packed);

/* The content of a base. A zeroed struct is empty. */
struct base {
    struct backup_list list;
    struct buf digests; /* for each file of the list, DIGEST_DIGITS digits and a line feed */
};
void base_deinit(struct base *base);

/* Appends the content to `out`. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status base_encode(const struct base *base, struct buf *out);
/* Decompresses and parses the base `name` into `base`, which must be empty. The caller frees it,
 * also after a failure. Fails like object_check and backup_list_decode. */
MUST_CHECK enum varve_status base_decode(const char *name, struct varve_slice packed,
                                         struct base *base);
/* Writes the name of the object that has the file with this index. Returns `ret_name`. */
const char *base_file_name(const struct base *base, size_t index, char ret_name[OBJECT_NAME_BYTES]);

/* Calls `each` for every put, delete, range deletion and handover in `object`, and returns the
 * first status that is not VARVE_OK. It holds one line in memory at a time, so `packed` must have
 * passed object_check, or `each` may get altered changes. VARVE_CORRUPT: a line is malformed, a
 * revision is out of order or outside the object's range, a time is later than the object's, or the
 * last commit is not whole. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status changes_decode(const struct object *object, struct varve_slice packed,
                                            varve_client_change_fn each, void *context);

/* Parses the map in a line of the kind CHANGE_HANDOVER. Fails like slot_map_parse. */
MUST_CHECK enum varve_status change_read_map(const struct varve_client_change *handover,
                                             struct slot_map *ret_map);
/* Copies the member "group" of a line, such as a handover. It is empty if there is no valid one. */
void change_read_group(const struct varve_client_change *change, char ret_group[SLOT_NAME_BYTES]);

/* Returns the clock reading in a line of the physical feed, or a zeroed one if it has none. */
struct clock_reading change_read_clock(const struct varve_client_change *change);

#endif
