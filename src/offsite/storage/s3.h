/*
 * offsite/storage/s3.h: the four requests to S3 that a bucket needs. The server is not trusted. Not
 * thread safe.
 *
 * Every request is repeated by the policy if the failure may pass. Then it fails with
 * VARVE_UNREACHABLE (no response), VARVE_INVALID (the server refuses), VARVE_IO (it fails),
 * VARVE_CANCELLED or VARVE_NO_MEMORY, and s3_reason says why.
 */
#ifndef OFFSITE_STORAGE_S3_H
#define OFFSITE_STORAGE_S3_H

#include "base/buf.h"
#include "offsite/storage/object_format.h"
#include "offsite/storage/retry.h"

#define S3_ENDPOINT_BYTES 512u /* enough for any place and region that s3_open accepts */

struct s3;

/* Writes the URL at which Amazon serves `place` (BUCKET or BUCKET/PREFIX) in `region`. Returns true
 * if its host names the bucket, or false if each request's path has to. */
bool s3_amazon_endpoint(const char *place, const char *region, char ret_url[S3_ENDPOINT_BYTES]);

/* Prepares requests to `place`, which is BUCKET or BUCKET/PREFIX, without a slash at its end. It
 * finds the credentials, the region and the endpoint as AWS's tools do, and sends nothing. `policy`
 * is copied. The caller frees the result with s3_close. VARVE_INVALID: `place` or a variable is
 * wrong. Also fails like aws_credentials_read. */
MUST_CHECK enum varve_status s3_open(const char *place, const struct retry_policy *policy,
                                     struct s3 **ret_s3, struct varve_error *ret_error);
/* Creates a handle with the same settings and credentials, and a connection of its own, for another
 * thread. They share each renewal of the credentials, so the caller frees the copy with s3_close
 * before the original. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status s3_copy(const struct s3 *s3, const struct retry_policy *policy,
                                     struct s3 **ret_copy);
void s3_close(struct s3 *s3); /* accepts NULL */

/* Why the last request has failed. It never contains a key. */
const char *s3_reason(const struct s3 *s3);
/* Whether the last request, which has failed, may succeed later without the operator's help. */
bool s3_has_outage(const struct s3 *s3);

/* Uploads `bytes` as the object `name`. */
MUST_CHECK enum varve_status s3_put(struct s3 *s3, const char *name, struct varve_slice bytes);
/* Replaces the content of `out`. VARVE_NOT_FOUND: S3 itself says so. VARVE_TOO_LARGE: it has more
 * than `max_bytes`. VARVE_CORRUPT: it is archived. */
MUST_CHECK enum varve_status s3_get(struct s3 *s3, const char *name, size_t max_bytes,
                                    struct buf *out);
/* May fail with VARVE_NOT_FOUND. */
MUST_CHECK enum varve_status s3_remove(struct s3 *s3, const char *name);

struct s3_entry {
    const char *name; /* after the prefix */
    uint64_t bytes;
    uint64_t modified_ms; /* in Unix milliseconds */
    bool is_archived;     /* its storage class serves no request until the object is retrieved */
};
/* Called for each object, which is borrowed. Any status but VARVE_OK ends the listing. */
typedef enum varve_status (*s3_entry_fn)(void *context, const struct s3_entry *entry);
/* Called with the last name of a page. It may replace that by a later name, to say that the objects
 * up to there are not needed. */
typedef void (*s3_skip_fn)(void *context, char name[OBJECT_NAME_BYTES]);
/* Calls `each` for every object under the prefix, page by page. Objects that `skip` does not need
 * may be left out; `skip` may be NULL. VARVE_IO also if a response is not a complete listing. */
MUST_CHECK enum varve_status s3_list(struct s3 *s3, s3_entry_fn each, s3_skip_fn skip,
                                     void *context);

/* Whether the bucket of S3 has a key that begins with `begin`, also outside the handle's prefix.
 * False also if the listing fails, as it does if the credentials allow only that prefix. */
bool s3_has_key(struct s3 *s3, const char *begin);

/* Parses one page of ListObjectsV2, and skips names without `prefix`. `ret_token` is replaced by
 * what asks for the next page; it is empty after the last. VARVE_CORRUPT, VARVE_NO_MEMORY: `each`
 * may have got some of the entries. */
MUST_CHECK enum varve_status s3_page_decode(struct varve_slice xml, const char *prefix,
                                            s3_entry_fn each, void *context, struct buf *ret_token);

#endif
