/*
 * service/proxy/forward.h: the calls that send a client's request to other groups. An attempt has
 * one *part* for each group that it asks. Nothing here waits; proxy.c does. For the event loop's
 * thread only.
 */
#ifndef SERVICE_PROXY_FORWARD_H
#define SERVICE_PROXY_FORWARD_H

#include "service/http/exchange.h"
#include "service/proxy/peer_call.h"
#include "shards/shards.h"

#define FORWARD_SILENT_MS 1000u /* a part is never given up after a shorter silence */

/* `advance` in proxy.c says what happens in each state. */
enum forward_state {
    FORWARD_SENDING,
    FORWARD_AWAITING_HEADERS,
    FORWARD_RELAYING_STREAM,
    FORWARD_MERGING_STREAMS,
    FORWARD_CHOOSING_PAGES,
    FORWARD_RESERVING_MEMORY,
    FORWARD_AWAITING_BODIES,
    FORWARD_MERGED,
    FORWARD_BACKING_OFF,
};

/* The call to one group. */
struct forward_part {
    struct peer_call call;
    char group[SLOT_NAME_BYTES], url[SLOT_ADDRESS_BYTES];
    bool is_head;             /* so its response has no body, not even a problem */
    struct reservation quota; /* one unit of `forward->resource` */
};

struct forward {
    enum forward_state state;
    bool writes;            /* the method is neither GET nor HEAD */
    bool sleeps;            /* the request subscribes to changes, or has `wait` */
    enum resource resource; /* each part reserves one unit of it */

    /* the present attempt */
    enum route_combine combine;
    struct forward_part *parts; /* owned */
    size_t count;
    struct forward_part *relayed; /* the part whose response the client gets */
    struct response_merge *merge; /* owned (response_merge.h); NULL until a merge begins */

    /* further attempts; the times are by monotonic_ms */
    unsigned attempts;
    uint64_t until_ms;          /* no attempt begins later */
    uint64_t retry_at_ms;       /* when the next one begins */
    char hint[SLOT_NAME_BYTES]; /* the group that the last 421 has named; empty: none */
};

static inline bool forward_is_out_of_time(const struct exchange *exchange)
{
    return exchange->loop->now_ms >= exchange->forward->until_ms;
}

/* Prepares the request for being sent to other groups: discards this node's own attempt to serve
 * it, and creates `exchange->forward` if there is none. On failure the problem is set. */
MUST_CHECK enum varve_status forward_begin_attempt(struct exchange *exchange);
/* Cancels and frees the parts. */
void forward_end_attempt(struct exchange *exchange);

/* Finds the group to forward the request to: the one that the request names, or else the owner of
 * its slot. `forward->hint` counts for one attempt only. */
MUST_CHECK enum varve_status forward_find_owner(struct exchange *exchange, struct shard *ret_shard);
/* Starts an attempt with one part, a call to the group `shard`. On failure the problem is set; if
 * the caller ends the attempt at once, nothing is sent. */
MUST_CHECK enum varve_status forward_to_one(struct exchange *exchange, const struct shard *shard);
/* Like forward_to_one, with one part for each of `groups`. Each gets its own name as the parameter
 * `group`, and none of the request's conditions. */
MUST_CHECK enum varve_status forward_to_each(struct exchange *exchange,
                                             const struct shard_names *groups);

/* Fails the parts whose nodes have been silent for too long, and are unhealthy. */
void forward_check_silence(struct exchange *exchange);
/* Returns whether each part has ended or has a long response, or a part of a read has failed. */
bool forward_has_headers(const struct forward *forward);

/* Returns the first part that has failed, or whose status is no success; or NULL. */
struct forward_part *forward_find_failure(const struct forward *forward);
/* Returns whether the part is a write that may or may not have happened. */
bool forward_is_in_doubt(const struct forward *forward, const struct forward_part *part);

enum forward_action {
    FORWARD_RELAY,  /* the part's own response is the right one for the client */
    FORWARD_RETRY,  /* nothing was done; the problem is set, in case the time is up */
    FORWARD_REFUSE, /* the problem is set */
};
/* Decides what to do about a part, the call to one group, that has failed or got an error response:
 * relay that to the client, retry the request, or refuse it. For the last two it sets the problem,
 * which a retry sends only if its time is up. No other part may have written anything. */
enum forward_action forward_classify_failure(struct exchange *exchange,
                                             const struct forward_part *part);

/* Makes the header fields and body that another node has sent in `part` those of the response to
 * the client. Returns false if the body is still incomplete, and has to be streamed. */
bool forward_take_response(struct exchange *exchange, struct forward_part *part);
/* Moves what has arrived of the relayed response's body into the empty `chunk`. VARVE_END: that was
 * the rest. VARVE_OK: more follows, and `chunk` may be empty. VARVE_UNREACHABLE: the call has
 * failed. */
MUST_CHECK enum varve_status forward_take_chunk(struct forward *forward, struct buf *chunk);

#endif
