/*
 * shards/broadcast.h: sends an administrator's request to the other groups, with that
 * client's own token. The calls block. For one thread at a time. Failures set `ret_error`.
 */
#ifndef SHARDS_BROADCAST_H
#define SHARDS_BROADCAST_H

#include <jansson.h>

#include "cluster/cluster.h"
#include "json/slot_map.h"

struct broadcast {
    struct varve_client *client;
    const char *groups[SLOT_GROUPS_MAX]; /* the names of all but this node's */
    unsigned count;
};

/* Opens a client, and lists the other groups of the store in `groups`. `authorization` is the value
 * of the administrator's Authorization header. VARVE_UNREACHABLE, VARVE_NO_MEMORY. Call
 * broadcast_deinit in any case. */
MUST_CHECK enum varve_status broadcast_init(struct broadcast *broadcast, struct cluster *cluster,
                                            struct varve_slice authorization,
                                            struct varve_error *ret_error);
void broadcast_deinit(struct broadcast *broadcast);

/* A request must be safe to repeat, because it may go to several nodes of a group. */
struct broadcast_request {
    const char *method, *target;
    struct varve_slice text; /* the body; may be empty */
};

/* Sends the request to one of `groups`, and parses the JSON response. The caller releases
 * `*ret_response`, which is NULL after a failure. VARVE_NOT_FOUND: the group says so.
 * VARVE_CONFLICT: it refuses for another reason. VARVE_UNREACHABLE: it does not serve.
 * VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status broadcast_send(struct broadcast *broadcast, const char *group,
                                            const struct broadcast_request *what,
                                            json_t **ret_response, struct varve_error *ret_error);

#endif
