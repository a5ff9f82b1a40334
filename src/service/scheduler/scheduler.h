/*
 * service/scheduler/scheduler.h: decides whether, when and where a request runs again, and hands it
 * to the thread or the queue that it waits for. "One scheduler" in README.md explains the design. A
 * protocol uses it like this:
 *
 *     status = <the request's handler>;
 *     action = scheduler_decide(scheduler, &status);
 *     if (action == SCHEDULER_WAIT || action == SCHEDULER_OFFLOAD) {
 *         <suspend the connection>
 *         scheduler_hand_over(scheduler);
 *         <later, when scheduler->request arrives in the mailbox:>
 *         status = scheduler_take_back(scheduler);
 *         <ask scheduler_decide again>
 *     }
 *
 * For the thread that owns the request: its event loop, except where noted.
 */
#ifndef SERVICE_SCHEDULER_SCHEDULER_H
#define SERVICE_SCHEDULER_SCHEDULER_H

#include <stdint.h>

#include <varve/async.h>

#include "cluster/replication/request.h"
#include "os/thread_pool.h"
#include "service/scheduler/hold.h"
#include "service/scheduler/mailbox.h"
#include "service/state/service.h"
#include "service/transaction/transaction.h"
#include "service/transaction/work_context.h"

/* What the protocol has to do with a request. */
enum scheduler_action {
    SCHEDULER_FINISH,  /* respond with the status */
    SCHEDULER_RESTART, /* discard what it has done, and run it from the beginning */
    SCHEDULER_WAIT,    /* discard what it has done, suspend it, and call scheduler_hand_over */
    SCHEDULER_OFFLOAD, /* suspend it, and call scheduler_hand_over: another thread continues it */
};

/* Who gets the request from scheduler_hand_over. */
enum scheduler_destination {
    SCHEDULER_TO_NOBODY, /* the protocol calls scheduler_deliver itself */
    SCHEDULER_TO_WORKER,
    SCHEDULER_TO_SLOW_WORKER, /* with low priority, for a step that may wait for a very long time */
    SCHEDULER_TO_SCANNER,
    SCHEDULER_TO_WRITER,          /* a step that writes to the disk, such as a change of tokens */
    SCHEDULER_TO_TOKENS_OF_ALL,   /* a change of tokens that waits for those in other groups */
    SCHEDULER_TO_STORE,           /* a commit, with the other writes of the loop's iteration */
    SCHEDULER_TO_STORE_BY_WORKER, /* a commit whose submission is too slow for the loop */
    SCHEDULER_TO_COMMIT_THREAD,   /* a rerun, and the commit that it plans */
    SCHEDULER_TO_TIMER,           /* until the end of its pause before a further attempt */
    SCHEDULER_TO_CACHE,           /* until the cache of its put has room */
    SCHEDULER_TO_BARRIER,         /* until this node has applied all acknowledged writes */
    SCHEDULER_TO_SLOT,            /* until its slot is no longer frozen, or has arrived */
    SCHEDULER_TO_WAIT_QUEUE,      /* its token's wait queue for the resource in `work->waiter` */
};

struct scheduler;

/* Runs a step of the request on a worker or scanner, with a new budget. It is called again as long
 * as work_has_next_step. A rerun on the commit thread is a single step. If it calls
 * scheduler_plan_commit, the commit follows at once, and the loop gets the commit's status instead
 * of the step's. */
typedef enum varve_status scheduler_step_fn(struct scheduler *scheduler);

struct scheduler {
    struct service *service; /* borrowed */
    struct mailbox *mailbox; /* borrowed: that of the request's event loop */
    struct work *work;       /* borrowed */
    scheduler_step_fn *step;

    /* Set by the protocol for each attempt: the generation of a list of tokens in which the
     * request's token is valid. */
    uint64_t token_generation;

    struct hold hold;

    enum retry_reason reason; /* of the last action */
    enum scheduler_destination destination;
    unsigned conflicts;           /* in a row */
    struct mailbox_timer backoff; /* `until_ms` is 0 unless its next attempt has to wait */
    /* On a single server. */
    bool has_used_worker; /* its first attempt has run on a worker */
    bool is_long;         /* that attempt did much work, so its rerun waits among the long ones */
    bool has_been_rerun;  /* since its conflict */
    /* In a cluster. */
    uint64_t first_conflict_ms; /* of monotonic_ms */
    unsigned priority_losses;   /* since its last pause, although its keys were reserved */

    /* The commit or the barrier. Whatever the request waits for, this arrives in the mailbox. */
    struct cluster_request request;
    struct thread_job job;
};

/* For a zeroed struct. One that only commits needs neither `work` nor `step`. */
void scheduler_init(struct scheduler *scheduler, struct service *service, struct mailbox *mailbox,
                    struct work *work, scheduler_step_fn *step);

/* Deciding */

/* Decides whether the request may wait for a commit. Call it before the commit is planned, and pass
 * a failure to scheduler_decide. VARVE_BUSY: writes have been stalled for long. VARVE_PAUSED: too
 * many connections wait for commits already. */
MUST_CHECK enum varve_status scheduler_admit_write(struct scheduler *scheduler);

/* Decides whether a request that may have lost a conflict can be executed here and now. Call it
 * before each attempt, and pass a failure to scheduler_decide. VARVE_PAUSED: it has to run inside
 * its commit, or to pause first. Otherwise fails like scheduler_admit_write. */
MUST_CHECK enum varve_status scheduler_admit_attempt(struct scheduler *scheduler);

/* Decides whether the request may go to its planned destination. The threads for administration and
 * the writers may wait for as long as the disk hangs, so their queues have a limit. VARVE_BUSY:
 * RESOURCE_JOBS is used up, and the plan is dropped. The protocol releases that resource. */
MUST_CHECK enum varve_status scheduler_admit_job(struct scheduler *scheduler);

/* Decides what follows `*status` from a handler or from scheduler_take_back. Only VARVE_PAUSED,
 * VARVE_MOVED and VARVE_WOULD_BLOCK may let the request run again. With SCHEDULER_FINISH,
 * VARVE_MOVED is a refusal for the reason in `work->routing`, or is replaced by the failure of a
 * barrier. VARVE_BUSY then says that writes are stalled (`work->is_refused_by_stall`), or that the
 * request has not got the resource in `work->waiter`. */
MUST_CHECK enum scheduler_action scheduler_decide(struct scheduler *scheduler,
                                                  enum varve_status *status);

/* Decides what follows a commit that has failed with `*status`: SCHEDULER_RESTART or
 * SCHEDULER_FINISH. Call it with VARVE_CONFLICT only if the conditions that have failed are those
 * of reads, not the client's own. With SCHEDULER_FINISH, that status means that a node has
 * given up after request_timeout. `is_shared`: the batch also had the writes of other clients. */
MUST_CHECK enum scheduler_action scheduler_decide_commit(struct scheduler *scheduler,
                                                         enum varve_status *status, bool is_shared);

/* Decides whether an attempt is bound to lose, because it has read a hot key after the savepoint
 * `since`. The protocol then does not commit it, and continues as after VARVE_CONFLICT. While
 * writes are slowed down, this also charges the attempt, and plans a pause before its rerun. */
bool scheduler_abandon_if_hot(struct scheduler *scheduler, const struct transaction *transaction,
                              struct transaction_mark since);

/* What a client is told when a node has given up. */
#define CONFLICTS_TEXT                                                                             \
    "the request could not commit within request_timeout because the keys it reads kept "          \
    "changing; nothing was applied"

/* For a scheduler that serves several requests, one after the other. Call the first after a commit
 * that is not repeated. Call the second when a request arrives, or reads again after a sleep: an
 * earlier barrier says nothing about the writes that it has to see. */
void scheduler_forget_conflicts(struct scheduler *scheduler);
void scheduler_forget_waits(struct scheduler *scheduler);

/* Handing over */

/* Sets the destination for work that the protocol begins by itself, such as a scan. */
static inline void scheduler_plan(struct scheduler *scheduler,
                                  enum scheduler_destination destination)
{
    scheduler->destination = destination;
}

/* Plans the commit of a sealed transaction, whose batch is borrowed until scheduler_take_back. In a
 * rerun it also evaluates the client's conditions, whose failure becomes the commit's status. */
void scheduler_plan_commit(struct scheduler *scheduler, struct transaction *transaction,
                           enum varve_sync sync);

/* Plans a wait in a queue, for what work_reserve has denied, until `until_ms` of monotonic_ms, or
 * for request_timeout if that is 0. It is for a request that continues where it is. So
 * scheduler_take_back does not restart it, and returns a status of quota_wait. */
void scheduler_plan_enqueue(struct scheduler *scheduler, uint64_t until_ms);

/* Passes the request to its planned destination: a thread pool, the store, or a wait queue. The
 * destination owns it until `request` arrives in the mailbox, which happens exactly once. */
void scheduler_hand_over(struct scheduler *scheduler);

/* Ends the wait that scheduler_plan_enqueue has planned now, unless it has just ended. The request
 * comes back through the mailbox as always, and its work is cancelled. For its event loop. */
void scheduler_leave_queue(struct scheduler *scheduler);

/* Sends a suspended request back to its loop, with `status`. For its owner, on any thread. */
void scheduler_deliver(struct scheduler *scheduler, enum varve_status status);

/* Takes a request back on its event loop, once `request` has arrived in the mailbox. Returns the
 * status of its last step or of its commit. After a wait it returns VARVE_PAUSED, so that
 * scheduler_decide restarts the request. */
MUST_CHECK enum varve_status scheduler_take_back(struct scheduler *scheduler);

/* Returns whether a commit is planned, or is in flight and has not been taken back. */
static inline bool scheduler_is_committing(const struct scheduler *scheduler)
{
    return scheduler->destination == SCHEDULER_TO_STORE ||
           scheduler->destination == SCHEDULER_TO_STORE_BY_WORKER;
}

/* Returns whether the request has come back from a rerun that has planned a commit, and has not
 * been taken back. Its `request` has the result of that commit. */
static inline bool scheduler_has_result_of_rerun(const struct scheduler *scheduler)
{
    return scheduler->destination == SCHEDULER_TO_COMMIT_THREAD &&
           scheduler->request.write.batch != NULL;
}

/* True for a commit or a barrier that no worker has to touch. */
static inline bool scheduler_submits_on_loop(const struct scheduler *scheduler)
{
    return scheduler->destination == SCHEDULER_TO_STORE ||
           scheduler->destination == SCHEDULER_TO_BARRIER;
}

#endif
