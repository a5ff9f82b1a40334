/*
 * offsite/storage/signature.h: signs requests to S3 with AWS Signature Version 4. Thread safe.
 */
#ifndef OFFSITE_STORAGE_SIGNATURE_H
#define OFFSITE_STORAGE_SIGNATURE_H

#include "offsite/storage/aws_credentials.h"
#include "transport/http.h"

/* Indexes into the `headers` of a request. A signature lists the fields by their lowercase names,
 * in this order. */
enum signed_header {
    SIGNED_CONTENT_MD5,
    SIGNED_CONTENT_TYPE,
    SIGNED_HOST,
    SIGNED_DIGEST,
    SIGNED_DATE,
    SIGNED_TOKEN,
    SIGNED_HEADER_COUNT,
};

/* Memory for the header lines that signature_add creates. */
struct signature {
    char host[512], date[64];
    char token[CREDENTIAL_BYTES + 64], authorization[CREDENTIAL_BYTES + 512];
};

/* Signs `request` for `target` at `endpoint`, with the current time. The request must have
 * its x-amz-content-sha256 line, and may have content-md5 and content-type, each in the form
 * "name: value". The lines that this adds point into `ret_signature`. `target` is signed
 * as written, so it must be percent-encoded, with a sorted query. Returns VARVE_UNSUPPORTED if the
 * system forbids SHA-256, or VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status signature_add(struct http_request *request, const struct url *endpoint,
                                           const char *target,
                                           const struct aws_credentials *credentials,
                                           const char *region, struct signature *ret_signature);

#endif
