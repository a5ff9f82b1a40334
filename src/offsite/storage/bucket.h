/*
 * offsite/storage/bucket.h: a place for named objects, in S3 or in a folder. An object appears
 * whole or not at all, and is durable when it has been put. With a key, objects are encrypted on
 * their way, so no caller can forget that. It does not know what they contain. Not thread safe;
 * each thread opens its own.
 *
 * Every failure sets `ret_error`, whose path is the address of the object. The statuses are those
 * of offsite/storage/s3.h and os/env.h.
 */
#ifndef OFFSITE_STORAGE_BUCKET_H
#define OFFSITE_STORAGE_BUCKET_H

#include "offsite/storage/cipher.h"
#include "offsite/storage/s3.h"

#define BUCKET_ADDRESS_BYTES 400u

struct bucket_options {
    const char *address;  /* s3://BUCKET/PREFIX or a path */
    const char *key_file; /* NULL: the bucket is not encrypted */
    struct retry_policy retry;
};

struct bucket {
    char address[BUCKET_ADDRESS_BYTES]; /* without a slash at its end */
    struct s3 *s3;                      /* NULL: the address is a folder */
    struct retry_policy retry;
    char mark[OBJECT_NAME_BYTES]; /* the name of the mark that it must have */
    uint64_t disk; /* identifies the disk that a folder had at its last listing; or 0 */
    bool is_encrypted;
    struct cipher cipher;
};

/* Whether `address` is meant as a remote place, or is a folder that has the objects of a bucket. */
bool bucket_is_at(const char *address);

/* Sets up `bucket` for an address in S3 or a folder, and loads its encryption key. It does not
 * access the bucket; catalog_read checks that the key is the bucket's. Fails like cipher_load and
 * s3_open. Call bucket_close even after a failure. */
MUST_CHECK enum varve_status bucket_open(struct bucket *bucket,
                                         const struct bucket_options *options,
                                         struct varve_error *ret_error);
/* Sets up `ret_copy` as a second handle to an open bucket, with another policy, for another thread.
 * VARVE_NO_MEMORY. Call bucket_close even after a failure, and before that of the original. */
MUST_CHECK enum varve_status bucket_copy(const struct bucket *bucket,
                                         const struct retry_policy *policy, struct bucket *ret_copy,
                                         struct varve_error *ret_error);
void bucket_close(struct bucket *bucket);

/* Creates a folder if it is missing; its parent must exist. No other call does that, so a disk that
 * is unmounted later leads to errors, and not to a second copy on the wrong disk. VARVE_INVALID:
 * the place, in S3 too, is within a store, or within a folder that belongs to another bucket. */
MUST_CHECK enum varve_status bucket_create(struct bucket *bucket, struct varve_error *ret_error);

/* Writes the bucket's mark, an empty object whose name has the layout's version and the id of the
 * encryption key. It must come before all other objects. In a local folder, also records which disk
 * that is on. */
MUST_CHECK enum varve_status bucket_mark(struct bucket *bucket, struct varve_error *ret_error);

/* Checks that a folder is still the one that was last listed; bucket_put and bucket_remove do that
 * too. VARVE_IO: it has no mark. VARVE_CONFLICT: it is on another disk, so list it again. */
MUST_CHECK enum varve_status bucket_check_disk(const struct bucket *bucket,
                                               struct varve_error *ret_error);

/* Uploads the object `name`, encrypted if the bucket has a key. */
MUST_CHECK enum varve_status bucket_put(struct bucket *bucket, const char *name,
                                        struct varve_slice bytes, struct varve_error *ret_error);
/* Downloads and decrypts the object `name` into `out`, whose content it replaces. VARVE_CORRUPT: it
 * is missing or archived, has more than `max_bytes`, or cannot be decrypted. After any failure
 * `out` is empty. */
MUST_CHECK enum varve_status bucket_get(struct bucket *bucket, const char *name, size_t max_bytes,
                                        struct buf *out, struct varve_error *ret_error);
/* Returns true if the bucket confirms that it has no object `name`, and false after any failure. */
bool bucket_is_missing(struct bucket *bucket, const char *name);
/* Removes the object `name`. Succeeds also if there is none. */
MUST_CHECK enum varve_status bucket_remove(struct bucket *bucket, const char *name,
                                           struct varve_error *ret_error);
/* Calls `each` for every object. An object that is put or removed in the meantime, or that `skip`
 * does not need, may be left out, but a new base or new changes are listed only together with the
 * objects that they need. A missing bucket or folder is VARVE_IO, since VARVE_NOT_FOUND stands for
 * a missing object. In a folder, lost+found and names that begin with a dot are left out, and a
 * directory that lies deeper than objects do counts as an object. */
MUST_CHECK enum varve_status bucket_list(struct bucket *bucket, s3_entry_fn each, s3_skip_fn skip,
                                         void *context, struct varve_error *ret_error);

/* Like error_set, about the object `name`, or with NULL about the bucket. */
enum varve_status bucket_fail(const struct bucket *bucket, const char *name,
                              enum varve_status status, struct varve_error *ret_error,
                              const char *format, ...) PRINTF_LIKE(5, 6);

#endif
