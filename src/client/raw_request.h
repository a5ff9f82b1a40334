/*
 * client/raw_request.h: sends requests to the routes of varved that varve/client.h has no function
 * for, with the client's token, failover, and retries. Not thread safe.
 */
#ifndef CLIENT_RAW_REQUEST_H
#define CLIENT_RAW_REQUEST_H

#include <jansson.h>
#include <string.h>

#include <varve/client.h>

#include "transport/http.h"

/* Sends the request for the target that `format` describes, a percent-encoded path with an optional
 * query. If a node fails without having done anything, tries the next one. After a 401, tries any
 * new token in the token file. If the client retries, also obeys Retry-After until its timeout.
 * Returns VARVE_OK if the HTTP status is 2xx. Failures are stored in the client. */
MUST_CHECK enum varve_status request_send(struct varve_client *client, struct http_request *request,
                                          const char *format, ...) PRINTF_LIKE(3, 4);

/* Like request_send, but tries only the named node in use, and then turns to the next. Calling it
 * once for each named node therefore reaches them all. */
MUST_CHECK enum varve_status request_send_round_robin(struct varve_client *client,
                                                      struct http_request *request,
                                                      const char *target);

/* The last response. The results are valid until the client's next request. */
const struct http_response *request_response(const struct varve_client *client);
static inline struct varve_slice request_response_body(const struct varve_client *client)
{
    return buf_slice(&request_response(client)->body);
}
static inline const char *request_header(const struct varve_client *client, const char *name)
{
    return http_header(request_response(client), name);
}
/* Returns the revision in the last response's header, or 0 if there is none. */
uint64_t request_header_revision(const struct varve_client *client);
/* Sets `*ret_revision`, unless that is NULL, to the revision of the last write or batch. If a proxy
 * has removed it from the header, takes it from the body. Fails with VARVE_OUTCOME_UNKNOWN if the
 * body doesn't include it either, as after a delete. */
MUST_CHECK enum varve_status request_read_revision(struct varve_client *client,
                                                   uint64_t *ret_revision);

/* Parses the body of the last response with jansson's `flags`. Returns NULL if that fails, which
 * jansson's getters accept. The caller frees the tree with json_decref. */
json_t *request_parse_response(const struct varve_client *client, size_t flags);

/* Returns whether the last failure is an outage, of the server or behind a proxy. */
static inline bool request_failure_is_transient(const struct varve_client *client)
{
    const struct varve_client_failure *failure = varve_client_failure(client);
    return failure->status == VARVE_UNREACHABLE || failure->status == VARVE_BUSY ||
           failure->http_status == 502 || failure->http_status == 504;
}
static inline bool request_failed_with(const struct varve_client *client, const char *code)
{
    return strcmp(varve_client_failure(client)->code, code) == 0;
}

/* Stores the failure in the client and returns `status`. */
enum varve_status request_fail(struct varve_client *client, enum varve_status status,
                               const char *format, ...) PRINTF_LIKE(3, 4);
/* The same with VARVE_NO_MEMORY. */
enum varve_status request_no_memory(struct varve_client *client);
/* The same with VARVE_CORRUPT, for a response that varved would not send. */
enum varve_status request_unexpected_response(struct varve_client *client);

#endif
