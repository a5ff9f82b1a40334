/*
 * service/resp/pipelines.h: runs and commits the commands of all sessions of an event loop. A
 * pipeline is the commands of one session since its first uncommitted write. The pipelines are
 * executed one after the other in one transaction and committed together. So clients that change
 * the same key do not conflict with each other. A command that needs the disk or reads many keys is
 * handed to another thread, which also commits its writes. In a cluster only
 * pipelines that have lost a conflict are committed together. For the loop's thread only.
 */
#ifndef SERVICE_RESP_PIPELINES_H
#define SERVICE_RESP_PIPELINES_H

#include <stddef.h>

#include "service/resp/session.h"
#include "service/scheduler/scheduler.h"
#include "service/transaction/transaction.h"

#define COMMAND_PARTS_MAX 32u

/* Consecutive pipelines that are committed as one batch. */
struct command_part {
    struct scheduler scheduler; /* only commits; owns the batch of its `write`, which may be NULL */
    struct transaction_mark begin, end;
    struct session *first_member; /* the others follow it in the list of members */
    size_t member_count;
    unsigned conflicts; /* the most that one of its members has lost */
};

struct pipelines {
    struct event_loop *loop;        /* borrowed */
    struct session_list *ready;     /* borrowed: receives sessions that can continue */
    struct transaction transaction; /* shared by all pipelines */
    struct session_list members;    /* sessions whose pipelines are in `transaction` */
    struct session_list waiting;    /* sessions that cannot join `transaction` yet */
    struct command_part parts[COMMAND_PARTS_MAX];
    size_t part_count;
    size_t pending; /* number of parts whose commit is in flight */
    size_t alone;   /* number of upcoming transactions that are limited to one session each */
};

void pipelines_init(struct pipelines *pipelines, struct event_loop *loop,
                    struct session_list *ready);
void pipelines_deinit(struct pipelines *pipelines);

/* Returns the transaction for the session's next pipeline: the loop's, or in a cluster mostly the
 * session's own. NULL: it has to wait for the loop's. */
struct transaction *pipelines_transaction(struct pipelines *pipelines, struct session *session);
/* Takes a session that has begun a pipeline in that transaction. The next pipelines_commit includes
 * it, unless the transaction is its own, which is submitted at once. */
void pipelines_add(struct pipelines *pipelines, struct session *session,
                   struct transaction *transaction);
/* Puts the session on the wait list until it can join a transaction. */
void pipelines_wait(struct pipelines *pipelines, struct session *session);
/* Makes all sessions on the wait list ready. */
void pipelines_wake(struct pipelines *pipelines);

/*
 * Starts to commit the transaction, unless it has no pipelines or a commit is in flight. Call this
 * and mailbox_submit at the end of each event loop iteration. Returns the number of sessions whose
 * commit it has started.
 */
size_t pipelines_commit(struct pipelines *pipelines);
/* Handles the result of a part's commit, and ends all pipelines once every part has its result.
 * Passes any commit that would block on to a worker. Returns false, and does nothing, for any other
 * `write`. */
bool pipelines_on_delivered(struct pipelines *pipelines, struct varve_write_request *write);

/* Runs a step of an offloaded command, on a worker or scanner. If the command writes, it is a
 * pipeline of its own, and its last step plans the commit. */
scheduler_step_fn pipelines_run_step;
/* Takes back a session that has been handed over, and ends its pipeline if it has one. Returns
 * VARVE_OK, or the status for commands_resume. */
MUST_CHECK enum varve_status pipelines_take_back(struct pipelines *pipelines,
                                                 struct session *session);

#endif
