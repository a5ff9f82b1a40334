/*
 * client/client_impl.h: the inside of a client. Only this directory may include it. Not thread
 * safe.
 */
#ifndef CLIENT_CLIENT_IMPL_H
#define CLIENT_CLIENT_IMPL_H

#include "client/client_setup.h"
#include "client/nodes.h"
#include "client/raw_request.h"

struct varve_client {
    struct http http;
    char *ca_file;         /* owned; http.options borrows it */
    struct nodes named;    /* the URLs that the user has named in the options */
    struct nodes *nodes;   /* where the next request goes: `named`, or the nodes of a group */
    struct groups *groups; /* NULL until the store proves to be sharded; see shard_groups.h */
    const char *group;     /* if not NULL, each request names this group */
    bool needs_forwarding; /* it cannot reach all groups, so `named` gets all requests */
    bool keeps_base64;     /* see client_set_keeps_base64 */
    bool retry;
    char *token_file; /* owned: it is read again after a 401; NULL: the token is fixed */
    enum secret_file_rule token_file_rule;
    const char *only_url; /* borrowed: its token may go nowhere else; or NULL */
    struct buf target;    /* the path and query of the request, with a NUL after them */
    struct buf body;      /* scratch space for the body of the request */
    struct buf bytes;     /* decoded values; results borrow from it */
    struct varve_client_failure failure;
};

/* Replaces the client's token by the first line of client->token_file. Returns VARVE_INVALID if
 * that line is not a token, or fails like secret_file_read. The client then keeps its token. */
MUST_CHECK enum varve_status client_read_token(struct varve_client *client,
                                               struct varve_error *ret_error);

/* Like request_send, for client->target. */
MUST_CHECK enum varve_status request_perform(struct varve_client *client,
                                             struct http_request *request);

/*
 * The functions below build the path and query of a request in client->target. A failure
 * (VARVE_NO_MEMORY) is stored in the client.
 */

/* Starts a new target with `path`, which may contain a query. */
MUST_CHECK enum varve_status target_begin(struct varve_client *client, const char *path);

/* Like target_begin, and adds the range's prefix or bounds, `group` and `stale` to the query.
 * VARVE_INVALID: the range has both a prefix and a bound, or an empty group name. */
MUST_CHECK enum varve_status target_begin_range(struct varve_client *client, const char *path,
                                                const struct varve_client_range *range);

/* These functions add a parameter to the query. They add nothing for empty `bytes` or for
 * VARVE_CLIENT_SYNC_DEFAULT. */
MUST_CHECK enum varve_status target_add_bytes(struct varve_client *client, const char *name,
                                              struct varve_slice bytes);
MUST_CHECK enum varve_status target_add_uint(struct varve_client *client, const char *name,
                                             uint64_t number);
MUST_CHECK enum varve_status target_add_sync(struct varve_client *client,
                                             enum varve_client_sync sync);

#endif
