/*
 * service/message/body_digest.h: compares a request body with the digest in Content-MD5,
 * Content-Digest, Repr-Digest (RFC 9530) or Digest (RFC 3230). It does not keep the body. Not
 * thread safe.
 */
#ifndef SERVICE_MESSAGE_BODY_DIGEST_H
#define SERVICE_MESSAGE_BODY_DIGEST_H

#include <stddef.h>

#include <varve/slice.h>

#include "base/status.h"
#include "service/message/header_fields.h"
#include "service/message/problem.h"

struct body_digest;

/*
 * Reads the expected digests from `fields` and prepares to hash the body. Sets `ret_digest` to NULL
 * if the request has no digest field. Only MD5, SHA-256 and SHA-512 digests are checked. On any
 * status other than VARVE_OK `ret_problem` is set. Caller frees with body_digest_free.
 */
MUST_CHECK enum varve_status body_digest_new(const struct fields *fields,
                                             struct body_digest **ret_digest,
                                             struct problem *ret_problem);
void body_digest_free(struct body_digest *digest); /* accepts NULL */

/* Adds the next part of the body. */
void body_digest_add(struct body_digest *digest, struct varve_slice part);

/* Compares the digests when the body is complete, and reports digest_mismatch if they differ. Call
 * it once. */
MUST_CHECK enum varve_status body_digest_check(struct body_digest *digest,
                                               struct problem *ret_problem);

#endif
