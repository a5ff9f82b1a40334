/*
 * service/resp/dispatch.h: executes the commands that a session has received. It does not manage
 * sockets or threads. When it cannot continue, it returns the reason.
 */
#ifndef SERVICE_RESP_DISPATCH_H
#define SERVICE_RESP_DISPATCH_H

#include "service/resp/command.h"
#include "service/transaction/transaction.h"

/* Above this size, further commands wait for the next transaction. */
#define COMMANDS_TRANSACTION_BYTES (1u << 20)

/* Returns whether further commands must wait for the next transaction. One range deletion is enough
 * for that, because a batch can have only a few. */
static inline bool transaction_is_full(const struct transaction *transaction)
{
    return transaction->bytes + transaction->copied_bytes > COMMANDS_TRANSACTION_BYTES ||
           transaction_range_count(transaction) > 0;
}

enum commands_outcome {
    COMMANDS_SERVED,       /* one command was served, and there may be more */
    COMMANDS_NEED_INPUT,   /* the next command is not complete */
    COMMANDS_YIELD,        /* other clients should have their time slice */
    COMMANDS_OUTPUT_FULL,  /* too many replies are unsent: wait for the client to read */
    COMMANDS_AWAIT_COMMIT, /* the next command must wait for a commit to finish */
    COMMANDS_SUSPEND,      /* the scheduler's action on the next command is SCHEDULER_WAIT */
    COMMANDS_OFFLOAD,      /* it is SCHEDULER_OFFLOAD */
    COMMANDS_BROWSER,      /* the client is a web page: close the connection */
};

extern const struct command_table all_commands;

/*
 * Executes the session's commands, for one time slice of its event loop. Writes go to
 * `transaction`, which all sessions of the loop share. If it is NULL, for example during a commit,
 * execution stops at the first command that writes.
 */
enum commands_outcome commands_serve(struct session *session, struct transaction *transaction);

/* Runs a step of the offloaded command, on a worker or scanner and in the session's own
 * transaction. VARVE_OK: it has replied, perhaps with an error. VARVE_PAUSED or VARVE_MOVED: it has
 * to run again. */
MUST_CHECK enum varve_status commands_run_step(struct session *session);

/* Serves the commands of a lost pipeline after its first one, on the commit thread and in the
 * session's own transaction. It stops after the work of one turn, and at a command that has to
 * wait. The event loop continues there after the commit. */
void commands_rerun_rest(struct session *session);

/* Replies with the error for a command whose wait for a shared resource has timed out. */
void commands_reply_busy(struct session *session);

/* Continues a command that has come back to the loop without a reply. `status` is that of
 * scheduler_take_back. */
enum commands_outcome commands_resume(struct session *session, enum varve_status status);

/* Replies to an INCR or the like that was committed as an increment (`awaits_increment`). Call it
 * when the result of that commit has arrived. */
void commands_end_increment(struct session *session);

#endif
