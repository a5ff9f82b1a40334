/*
 * service/proxy/forward.h: sends a client's request on to other groups of a sharded store, and
 * passes a response back. "Forwarding" in cluster/shards/README.md has the argument. An attempt
 * has one *part* for each group that it asks:
 *
 *     the handler --> the parts are sent --+--> one response is relayed, or all are merged
 *          ^                               '--> forward_fail --+--> a refusal
 *          '------------------ forward_try_again <-------------'
 *
 * For the event loop's thread only.
 */
#ifndef SERVICE_PROXY_FORWARD_H
#define SERVICE_PROXY_FORWARD_H

#include "cluster/shards/peer_call.h"
#include "service/http/exchange.h"

struct forward_part {
    struct peer_call call;
    char group[SLOT_NAME_BYTES], url[SLOT_ADDRESS_BYTES];
    bool is_head;             /* so its response has no body, not even a problem */
    struct reservation place; /* of `forward->resource` */
};

struct forward {
    struct forward_part *parts; /* owned: of the present attempt */
    size_t count;

    /* private */
    bool writes;
    bool sleeps;            /* it follows changes, or has `wait` */
    enum resource resource; /* that each part takes one of */
    unsigned attempts;
    uint64_t until_ms;            /* no attempt begins later */
    uint64_t pause_until_ms;      /* when the next one begins */
    char hint[SLOT_NAME_BYTES];   /* the group that the last 421 has named; empty: none */
    exchange_then_fn *when_ready; /* of forward_to_each */
    exchange_then_fn *then;       /* of forward_wait */
    struct forward_part *relayed;
};

/* Frees `exchange->forward`, and cancels its parts. Call it before exchange_put_back. */
void forward_end(struct exchange *exchange);

/* Sends the request to the group that has its slot or that it names, and relays the response. */
enum exchange_outcome forward_to_owner(struct exchange *exchange);

/* Sends the request to each of these groups, with that group's name as `group` and without its
 * conditions. Calls `then` when each part has ended or has a long response, or a part of a read has
 * failed. */
enum exchange_outcome forward_to_each(struct exchange *exchange, const struct shard_names *groups,
                                      exchange_then_fn *then);

/* Waits until a part may have news. `then` gets VARVE_OK, or VARVE_CANCELLED if the request has to
 * end; forward_cancel then says why. */
enum exchange_outcome forward_wait(struct exchange *exchange, exchange_then_fn *then);
enum exchange_outcome forward_cancel(struct exchange *exchange);

/* Returns the first part that has failed, or whose status is no success; or NULL. */
struct forward_part *forward_find_failure(const struct forward *forward);
/* Returns whether the part is a write that may or may not have happened. */
bool forward_is_in_doubt(const struct forward *forward, const struct forward_part *part);

/* Ends an attempt in which no other part has written anything. Tries again if that may help, and
 * otherwise responds with this part's failure. */
enum exchange_outcome forward_fail(struct exchange *exchange, struct forward_part *part);
/* Restarts the request after a pause. If its time is up, sends the problem, which has to be set. */
enum exchange_outcome forward_try_again(struct exchange *exchange);

#endif
