/*
 * client/client_setup.h: the settings that varve's own programs need beyond varve_client_options.
 * Not thread safe.
 */
#ifndef CLIENT_CLIENT_SETUP_H
#define CLIENT_CLIENT_SETUP_H

#include <varve/client.h>

#include "os/secret_file.h"
#include "transport/http.h"

/* Returns the options of the client's transport, which the caller may change. */
struct http_options *client_http_options(struct varve_client *client);
static inline uint32_t client_timeout_ms(struct varve_client *client)
{
    return client_http_options(client)->timeout_ms;
}

/* Like varve_client_open, for a peer or the local server. The client ignores http_proxy and the
 * like. Setting `stop_requested`, which may be NULL, cancels its requests. */
MUST_CHECK enum varve_status client_open_direct(const struct varve_client_options *options,
                                                const atomic_bool *stop_requested,
                                                struct varve_client **ret_client,
                                                struct varve_error *ret_error);

/* Creates a client with the same options and its own connection, for another thread. It doesn't
 * inherit `stop_requested` or client_set_keeps_base64. Stores VARVE_NO_MEMORY in `client`. */
MUST_CHECK enum varve_status client_copy(struct varve_client *client,
                                         struct varve_client **ret_copy);

/* Sets whether the client obeys Retry-After, and returns the previous setting. */
bool client_set_retry(struct varve_client *client, bool retry);

/* If true, the values of a range's items and of a batch's operations are valid base64 text, as on
 * the wire. That saves a caller that only passes them on from decoding and encoding them. */
void client_set_keeps_base64(struct varve_client *client, bool keeps_base64);
bool client_keeps_base64(const struct varve_client *client);

/* Passes on the Authorization field of another client's request, for a client without a token. An
 * empty `value` omits the field. Fails only with VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status client_set_authorization(struct varve_client *client,
                                                      struct varve_slice value);

/* Sets the file from which the client takes a new token after a 401, without reading it. Fails only
 * with VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status client_set_token_file(struct varve_client *client, const char *path,
                                                   enum secret_file_rule rule,
                                                   struct varve_error *ret_error);

/* Keeps the token from any server but `url`, which is borrowed. That server forwards the requests
 * for other groups. */
void client_confine_token(struct varve_client *client, const char *url);

#endif
