/*
 * client/target.h: builds the URL of a request in client->target. A failure (VARVE_NO_MEMORY) is
 * stored in the client. Not thread safe.
 */
#ifndef CLIENT_TARGET_H
#define CLIENT_TARGET_H

#include "client/request.h"

/* Starts a new URL: the server's address followed by `path`, which may contain a query. */
MUST_CHECK enum varve_status target_begin(struct varve_client *client, const char *path);

/* These functions add a parameter to the query. They add nothing for empty `bytes` or for
 * VARVE_CLIENT_SYNC_DEFAULT. */
MUST_CHECK enum varve_status target_add_bytes(struct varve_client *client, const char *name,
                                              struct varve_slice bytes);
MUST_CHECK enum varve_status target_add_uint(struct varve_client *client, const char *name,
                                             uint64_t number);
MUST_CHECK enum varve_status target_add_sync(struct varve_client *client,
                                             enum varve_client_sync sync);

#endif
