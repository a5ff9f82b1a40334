/*
 * service/core/driver.h: decides whether, when and where a request runs again, and hands it to the
 * thread or the queue that it waits for. "One driver" in README.md has the argument. A protocol
 * uses it like this:
 *
 *     status = <the request's handler>;
 *     verdict = driver_decide(driver, &status);
 *     if (verdict == DRIVER_WAIT || verdict == DRIVER_OFFLOAD) {
 *         <suspend the connection>
 *         driver_hand_over(driver);
 *         <later, when driver->write arrives in the mailbox:>
 *         status = driver_take_back(driver);
 *         <ask driver_decide again>
 *     }
 *
 * For the thread that owns the request: its event loop, except where noted.
 */
#ifndef SERVICE_CORE_DRIVER_H
#define SERVICE_CORE_DRIVER_H

#include <stdbool.h>
#include <stdint.h>

#include <varve/async.h>

#include "os/thread_pool.h"
#include "service/core/mailbox.h"
#include "service/core/service.h"
#include "service/core/transaction.h"
#include "service/core/work.h"

/* What the protocol has to do with a request. */
enum driver_verdict {
    DRIVER_FINISH,  /* respond with the status */
    DRIVER_RESTART, /* discard what it has done, and run it from the beginning */
    DRIVER_WAIT,    /* discard what it has done, suspend it, and call driver_hand_over */
    DRIVER_OFFLOAD, /* suspend it, and call driver_hand_over: another thread continues it */
};

/* Who gets the request from driver_hand_over. */
enum driver_destination {
    DRIVER_TO_NOBODY, /* the protocol calls driver_deliver itself */
    DRIVER_TO_WORKER,
    DRIVER_TO_SLOW_WORKER, /* with low priority, for a step that may wait for a very long time */
    DRIVER_TO_SCANNER,
    DRIVER_TO_STORE,           /* a commit, with the other writes of the loop's iteration */
    DRIVER_TO_STORE_BY_WORKER, /* a commit whose submission is too slow for the loop */
    DRIVER_TO_CACHE,           /* until the cache of its put has room */
    DRIVER_TO_BARRIER,
    DRIVER_TO_SLOT,
    DRIVER_TO_LINE, /* its token's line for the resource in `work->waiter` */
};

struct driver;

/* Runs a step of the request on a worker or scanner, with a new budget. It is called again as long
 * as work_has_next_step. If it calls driver_plan_commit, the commit follows at once, and the loop
 * gets the commit's status instead of the step's. */
typedef enum varve_status driver_step_fn(struct driver *driver);

struct driver {
    struct service *service; /* borrowed */
    struct mailbox *mailbox; /* borrowed: that of the request's event loop */
    struct work *work;       /* borrowed */
    driver_step_fn *step;

    /* Set by the protocol: the request competes with other writers of its keys, as a counter does.
     * It then survives conflicts for longer. */
    bool takes_turns;

    enum retry_reason reason; /* of the last verdict */
    enum driver_destination destination;
    unsigned conflicts; /* in a row */
    uint64_t first_conflict_ms;

    /* The commit or the barrier. Whatever the request waits for, this arrives in the mailbox. */
    struct varve_write_request write;
    struct thread_job job;
};

/* For a zeroed struct. One that only commits needs neither `work` nor `step`. */
void driver_init(struct driver *driver, struct service *service, struct mailbox *mailbox,
                 struct work *work, driver_step_fn *step);

/* Deciding */

/* Decides what follows `*status` from a handler or from driver_take_back. Only VARVE_PAUSED,
 * VARVE_MOVED and VARVE_WOULD_BLOCK may let the request run again. With DRIVER_FINISH, VARVE_MOVED
 * is a refusal for the reason in `work->routing`, or is replaced by the failure of a barrier.
 * VARVE_BUSY then says that the request has not got the resource in `work->waiter`. */
MUST_CHECK enum driver_verdict driver_decide(struct driver *driver, enum varve_status *status);

/* Decides what follows a commit that has failed with `*status`: DRIVER_RESTART or DRIVER_FINISH.
 * Call it with VARVE_CONFLICT only if the conditions that have failed are those of reads, not the
 * client's own. If it gives up after conflicts, `*status` becomes VARVE_BUSY. `is_shared`: the
 * batch also had the writes of other clients. */
MUST_CHECK enum driver_verdict driver_decide_commit(struct driver *driver,
                                                    enum varve_status *status, bool is_shared);

/* For a driver that serves several requests, one after the other. Call the first after a commit
 * that is not repeated. Call the second when a request arrives, or reads again after a sleep: an
 * earlier barrier says nothing about the writes that it has to see. */
void driver_forget_conflicts(struct driver *driver);
void driver_forget_waits(struct driver *driver);

/* Handing over */

/* Sets the destination for work that the protocol begins by itself, such as a scan. */
static inline void driver_plan(struct driver *driver, enum driver_destination destination)
{
    driver->destination = destination;
}

/* Plans the commit of a sealed transaction, whose batch is borrowed until driver_take_back. */
void driver_plan_commit(struct driver *driver, const struct transaction *transaction,
                        enum varve_sync sync);

/* Plans a wait in line, for what work_reserve has denied, until `until_ms` of monotonic_ms, or for
 * request_timeout if that is 0. It is for a request that continues where it is. So
 * driver_take_back does not restart it, and returns a status of quota_wait. */
void driver_plan_wait_in_line(struct driver *driver, uint64_t until_ms);

/* Gives the request to its destination. It belongs to that from now on, until `write` arrives in
 * the mailbox, which happens exactly once. */
void driver_hand_over(struct driver *driver);

/* Sends a suspended request back to its loop, with `status`. For its owner, on any thread. */
void driver_deliver(struct driver *driver, enum varve_status status);

/* Call it when `write` has arrived. Returns the status of the last step or of the commit, and after
 * a wait VARVE_PAUSED. */
MUST_CHECK enum varve_status driver_take_back(struct driver *driver);

/* Returns whether a commit is planned, or is in flight and has not been taken back. */
static inline bool driver_is_committing(const struct driver *driver)
{
    return driver->destination == DRIVER_TO_STORE ||
           driver->destination == DRIVER_TO_STORE_BY_WORKER;
}

/* True for a commit or a barrier that no worker has to touch. */
static inline bool driver_submits_on_loop(const struct driver *driver)
{
    return driver->destination == DRIVER_TO_STORE || driver->destination == DRIVER_TO_BARRIER;
}

#endif
