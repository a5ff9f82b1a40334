/*
 * client/nodes.h: lists of servers that have the same data, and which list a client uses. Not
 * thread safe.
 */
#ifndef CLIENT_NODES_H
#define CLIENT_NODES_H

#include <varve/client.h>

#include "transport/url.h"

/* A zeroed struct is an empty list. */
struct nodes {
    struct url *urls; /* owned */
    size_t count;
    size_t at; /* the index of the node in use */
};
void nodes_deinit(struct nodes *nodes);

/* Appends the comma-separated URLs in `text`. Returns VARVE_INVALID if one is malformed or must not
 * get the token of `client`, or VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status nodes_add(struct nodes *nodes, const struct varve_client *client,
                                       const char *text, struct varve_error *ret_error);

/* Makes `to` a copy of `from`, which is not empty. If it already has the same URLs, it stays with
 * the node in use. Returns false, and changes nothing, if there is no memory. */
MUST_CHECK bool nodes_assign(struct nodes *to, const struct nodes *from);

/* These return the node in use. */
const struct url *nodes_current(const struct nodes *nodes);
static inline const char *nodes_url(const struct nodes *nodes)
{
    return nodes_current(nodes)->text;
}

/* Turns to the next node, and after the last to the first. */
void nodes_advance(struct nodes *nodes);

/* Returns the nodes that the user has named. The caller may change them. */
struct nodes *client_named_nodes(struct varve_client *client);

/* Sends further requests to `nodes`, which is borrowed, or with NULL to the named nodes again. */
void client_use_nodes(struct varve_client *client, struct nodes *nodes);

#endif
