/*
 * service/scheduler/mailbox.h: passes writes from an event loop to the store and back. The loop
 * collects the writes of an iteration and submits them in one step. The store, or a worker,
 * delivers each of them when it is done. A mailbox knows neither connections nor the content of
 * writes.
 *
 * A mailbox is for its loop's thread only, except for `receiver` and mailbox_signal.
 */
#ifndef SERVICE_SCHEDULER_MAILBOX_H
#define SERVICE_SCHEDULER_MAILBOX_H

#include <stdatomic.h>

#include <varve/async.h>

#include "base/status.h"

struct cluster_request;
struct service;

/* A request that its loop is to get back after a time. */
struct mailbox_timer {
    struct varve_write_request *request;
    uint64_t until_ms; /* of monotonic_ms */
    struct mailbox_timer *next;
};

struct mailbox {
    struct varve_write_receiver receiver; /* receives the loop's completed write requests */
    _Atomic(struct varve_write_request *) delivered;
    int wake_fd; /* an eventfd: written by mailbox_signal and by a delivery */
    /* writes of this iteration */
    struct varve_write_request *gathered, **gathered_end;
    uint64_t token_generation;    /* the lowest `token_generation` of these writes */
    struct mailbox_timer *timers; /* borrowed; the earliest comes first */
};

/* VARVE_NO_FILES, VARVE_NO_MEMORY. Call mailbox_deinit in any case. */
MUST_CHECK enum varve_status mailbox_init(struct mailbox *mailbox);
void mailbox_deinit(struct mailbox *mailbox);

/* Wakes the loop up. Any thread. */
void mailbox_signal(struct mailbox *mailbox);

/* Queues a write or a barrier for this iteration's mailbox_submit. `token_generation` is as for
 * cluster_submit. */
void mailbox_gather(struct mailbox *mailbox, struct cluster_request *request,
                    uint64_t token_generation);
void mailbox_submit(struct mailbox *mailbox, struct service *service);

/* Starts a timer, which is borrowed until its request is delivered. */
void mailbox_start_timer(struct mailbox *mailbox, struct mailbox_timer *timer);
/* Delivers the requests whose time has come, with VARVE_OK. Returns when the next one is due, or
 * UINT64_MAX. */
uint64_t mailbox_run_timers(struct mailbox *mailbox, uint64_t now_ms);

/* Makes `wake_fd` unreadable until the next signal. Returns false if a request has been delivered
 * already. Earlier signals are lost, so the loop must do an iteration before it sleeps for long. */
bool mailbox_clear_signal(struct mailbox *mailbox);

/* Calls `each` for every delivered request. `each` may free the request. */
void mailbox_take(struct mailbox *mailbox,
                  void (*each)(void *context, struct varve_write_request *request), void *context);

#endif
