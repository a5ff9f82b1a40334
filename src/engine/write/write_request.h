/*
 * engine/write/write_request.h: write requests inside the engine. The caller allocates each
 * request. A request has one link, `next`, so it can be in one list only, and only its current
 * owner may return it to the caller. Only the functions below change lists, and each of them
 * asserts that the request has the expected request_place.
 */
#ifndef ENGINE_WRITE_WRITE_REQUEST_H
#define ENGINE_WRITE_WRITE_REQUEST_H

#include <varve/async.h>

#include "engine/write/batch.h"
#include "os/mutex.h"

/* The wait state of a blocking caller, on that caller's stack. */
enum commit_waiter_state { COMMIT_WAITER_WAITS, COMMIT_WAITER_LEADS, COMMIT_WAITER_DONE };
struct commit_waiter {
    struct mutex lock;
    struct cond wake;
    enum commit_waiter_state state GUARDED;
};
void commit_waiter_init(struct commit_waiter *waiter);
void commit_waiter_deinit(struct commit_waiter *waiter);
/* A waiter that is woken with COMMIT_WAITER_DONE may be destroyed before this call returns. */
void commit_waiter_wake(struct commit_waiter *waiter, enum commit_waiter_state state);
/* Blocks until the waiter is woken, and returns the new state. */
enum commit_waiter_state commit_waiter_wait(struct commit_waiter *waiter);

/* What happens to a member of a commit group. */
enum commit_decision {
    COMMIT_ACCEPTED,
    COMMIT_CONFLICT, /* a condition does not hold, so the batch is not written to the WAL */
    COMMIT_REFUSED,  /* its conditions could not be validated; see the request's status */
    COMMIT_NO_BATCH, /* its turn has left it nothing to write; see the request's status */
    COMMIT_AGAIN,    /* its condition reads are stale: repeat them and requeue the request */
};

enum request_place {
    REQUEST_HELD = 1, /* in no list: owned by the function that took it from its caller or a list */
    REQUEST_LISTED,   /* in one request_list, such as the queue, a group, or completed requests */
    REQUEST_RETURNED, /* owned by its caller again: the engine must not touch it */
};

/* The engine's data in the reserved words of a request. */
struct pending {
    struct batch_sealed sealed;
    struct commit_waiter *waiter; /* NULL: asynchronous */
    enum commit_decision decision : 8;
    enum request_place place : 8;
    bool was_delayed;
    uint32_t due_us; /* the low bits of the monotonic time at which its delay ends (slowdown.h) */
};
static_assert(sizeof(struct pending) <= sizeof(((struct varve_write_request *)0)->reserved),
              "struct pending must fit into a request's reserved words");
static inline struct pending *pending_of(struct varve_write_request *request)
{
    return (struct pending *)(void *)request->reserved;
}

/* What a group of requests writes. */
struct write_size {
    size_t count, bytes; /* number and encoded size of the batches */
    size_t entries, entry_bytes;
    size_t ranges; /* range deletions, which also count as entries */
    bool sync;     /* the group must be synced */
    bool puts;     /* the group contains a put, not only deletes */
};

/* A zeroed list is empty. Iterate from `first` along `next`. */
struct request_list {
    struct varve_write_request *first, *last;
};

/* Takes over a request from its caller. The request is then REQUEST_HELD, and its `next` is
 * NULL. */
void request_take(struct varve_write_request *request);

/* Appends a held request. */
void request_list_push(struct request_list *list, struct varve_write_request *request);

/* Prepends a held request. */
void request_list_push_first(struct request_list *list, struct varve_write_request *request);

/* Moves all requests of `front` to the front of `list`. */
void request_list_prepend(struct request_list *list, struct request_list *front);

/* Detaches the first request, which is then held; NULL if the list is empty. */
struct varve_write_request *request_list_pop(struct request_list *list);

/* Returns all requests in the list to their callers and empties the list. Blocking callers are
 * woken; asynchronous requests are delivered in order, in one list per receiver. This is the only
 * way to return a request after request_take. Hold no lock. The requests may be freed before this
 * call ends. */
void request_list_return(struct request_list *list);

/* Fails `requests`, which are linked by `next`, with `status` and returns them to their callers.
 * They must not have been passed to request_take. */
void requests_refuse(struct varve_write_request *requests, enum varve_status status);

static inline bool request_syncs(const struct varve_write_request *request, bool sync_by_default)
{
    return request->sync == VARVE_SYNC_ON ||
           (request->sync == VARVE_SYNC_DEFAULT && sync_by_default);
}

#endif
