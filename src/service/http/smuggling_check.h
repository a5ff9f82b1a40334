/*
 * service/http/smuggling_check.h: checks that libmicrohttpd has interpreted a request header as it
 * was sent. Its parser accepts some malformed headers that a proxy could interpret as a different
 * request (request smuggling). This file does not depend on any handler. Thread safe.
 */
#ifndef SERVICE_HTTP_SMUGGLING_CHECK_H
#define SERVICE_HTTP_SMUGGLING_CHECK_H

#include <stddef.h>

#include <varve/slice.h>

#include "base/status.h"
#include "service/message/header_fields.h"
#include "service/message/problem.h"

/* Returns whether libmicrohttpd itself can refuse malformed headers in strict mode, as it can since
 * version 1.0. Older versions close the connection without a response in strict mode, so
 * smuggling_check refuses such headers instead. */
bool smuggling_library_is_strict(void);

/* A parsed request header. The strings point into libmicrohttpd's buffer, and smuggling_check
 * compares their addresses. The library modifies the target in place, so only the address
 * `target_at` is used, not the text there. */
struct raw_header {
    const char *method, *target_at, *version;
    struct varve_slice target; /* as sent */
    const struct fields *fields;
    size_t size; /* of the whole header, including the empty line */
};

/* Refuses a header that is malformed or too large. Fails with header_too_large if it exceeds
 * LIMIT_HEADER_BYTES, not counting the target. Fails with bad_framing for a method that is not a
 * token, a target with a space or CR, a missing Host (except in HTTP/1.0), Transfer-Encoding in
 * HTTP/1.0, and anything unexpected between the parts, such as NUL bytes, folded lines, line ends
 * without CR, and dropped lines. */
MUST_CHECK enum varve_status smuggling_check(const struct raw_header *raw,
                                             struct problem *ret_problem);

#endif
