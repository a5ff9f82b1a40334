/*
 * cluster/replication/request.h: a write or a read barrier for the replicated log. It wraps the
 * store's write request and adds what the cluster needs to know about it.
 */
#ifndef CLUSTER_REPLICATION_REQUEST_H
#define CLUSTER_REPLICATION_REQUEST_H

#include <assert.h>
#include <stddef.h>

#include <varve/async.h>

#include "engine/replica/api.h"

struct cluster_request {
    /* The receiver gets this field. In a list, `write.next` points to the next request's. */
    struct varve_write_request write;

    /* Set by the caller: 0 for a batch without conditions, and otherwise 1 plus the number of
     * conflicts after which the caller has rebuilt it. The nodes use it to give priority to a batch
     * that keeps losing. */
    uint32_t tries;

    /* Private to the proposal queue until the request is delivered. */
    uint32_t compared_generation; /* the reservation for which `writes_reserved_key` is valid */
    bool writes_reserved_key;
    uint64_t until_ms;
    struct varve_proposal proposal;
};

/* Returns the request that contains `write`. */
static inline struct cluster_request *cluster_request_of(struct varve_write_request *write)
{
    static_assert(offsetof(struct cluster_request, write) == 0, "the cast below relies on this");
    return (struct cluster_request *)write;
}

#endif
