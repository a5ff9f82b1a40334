/*
 * offsite/storage/aws_credentials.h: finds the keys for S3 where AWS's own tools look: in the
 * environment, then in a profile of the shared files, then from that profile's
 * `credential_process`. Thread safe.
 */
#ifndef OFFSITE_STORAGE_AWS_CREDENTIALS_H
#define OFFSITE_STORAGE_AWS_CREDENTIALS_H

#include "base/status.h"

#define CREDENTIAL_BYTES 8192u /* with the NUL; a session token has some thousands */

/* Each text is empty if it is not set, and has no control characters. */
struct aws_credentials {
    char key_id[CREDENTIAL_BYTES], secret[CREDENTIAL_BYTES], token[CREDENTIAL_BYTES];
    char region[CREDENTIAL_BYTES], endpoint[CREDENTIAL_BYTES]; /* of the profile */
    uint64_t expires_ms; /* in Unix milliseconds; 0: not known */
    bool is_renewable;   /* reading again may give other keys */
};

/* Finds the keys for S3: in the environment, or else in the profile of AWS's shared files, or from
 * its credential_process, for which it waits up to a minute. After a failure `credentials` is
 * unchanged. VARVE_INVALID: there are no keys, or they are malformed. VARVE_IO, VARVE_NO_MEMORY. No
 * error repeats a key. */
MUST_CHECK enum varve_status aws_credentials_read(struct aws_credentials *credentials,
                                                  struct varve_error *ret_error);

/* Returns the first of two variables that is set and not empty, or NULL. `other` may be NULL. */
const char *aws_variable(const char *name, const char *other);

#endif
