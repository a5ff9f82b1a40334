/*
 * cluster/bare_request.h: lets src/shards pass a single bare varve_write_request to cluster_submit
 * and cluster_submit_and_wait, by copying it into a cluster_request. Only cluster.h includes this
 * file. Delete it once src/shards uses struct cluster_request.
 */
#ifndef CLUSTER_BARE_REQUEST_H
#define CLUSTER_BARE_REQUEST_H

#include <stdlib.h>

struct bare_copy {
    struct cluster_request request; /* must be first */
    struct varve_write_receiver receiver;
    struct varve_write_request *original;
};

static inline void bare_deliver(struct varve_write_receiver *receiver,
                                struct varve_write_request *write)
{
    struct bare_copy *copy = (struct bare_copy *)write;
    struct varve_write_request *original = copy->original;
    original->status = write->status;
    original->revision = write->revision;
    free(copy);
    original->receiver->deliver(original->receiver, original);
}

static inline void bare_submit(struct cluster *cluster, struct varve_write_request *write,
                               uint64_t token_generation)
{
    struct bare_copy *copy = malloc(sizeof *copy);
    if (copy == NULL) {
        write->status = status_raise(VARVE_NO_MEMORY);
        write->receiver->deliver(write->receiver, write);
        return;
    }
    *copy = (struct bare_copy){
        .request.write = *write, .receiver.deliver = bare_deliver, .original = write};
    copy->request.write.receiver = &copy->receiver;
    cluster_submit(cluster, &copy->request, token_generation);
}

static inline enum varve_status bare_submit_and_wait(struct cluster *cluster,
                                                     struct varve_write_request *write)
{
    struct cluster_request request = {.write = *write};
    const enum varve_status status = cluster_submit_and_wait(cluster, &request);
    *write = request.write;
    return status;
}

#define BARE_OR(request, bare, wrapped)                                                            \
    _Generic((request), struct varve_write_request *: (bare), default: (wrapped))
#define cluster_submit(cluster, request, token_generation)                                         \
    BARE_OR(request, bare_submit, cluster_submit)(cluster, request, token_generation)
#define cluster_submit_and_wait(cluster, request)                                                  \
    BARE_OR(request, bare_submit_and_wait, cluster_submit_and_wait)(cluster, request)

#endif
