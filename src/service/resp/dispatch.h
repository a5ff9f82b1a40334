/*
 * service/resp/dispatch.h: executes the commands that a session has received. It does not manage
 * sockets or threads. When it cannot continue, it returns the reason.
 */
#ifndef SERVICE_RESP_DISPATCH_H
#define SERVICE_RESP_DISPATCH_H

#include <stdbool.h>

#include "service/core/transaction.h"
#include "service/resp/command.h"

/* Above this size, further commands wait for the next transaction. */
#define COMMANDS_TRANSACTION_BYTES (1u << 20)

/* A range deletion fills it too, because a batch can have only a few. */
static inline bool transaction_is_full(const struct transaction *transaction)
{
    return transaction->bytes + transaction->copied_bytes > COMMANDS_TRANSACTION_BYTES ||
           transaction_range_count(transaction) > 0;
}

enum commands_outcome {
    COMMANDS_SERVED,       /* one command was served, and there may be more */
    COMMANDS_NONE_LEFT,    /* the next command is not complete */
    COMMANDS_ENOUGH,       /* other clients should have their turn */
    COMMANDS_FULL,         /* too many replies are unsent: wait for the client to read */
    COMMANDS_WAIT,         /* the next command must wait for a commit to finish */
    COMMANDS_NEED_DISK,    /* the next command must run on a worker, or needs another slice */
    COMMANDS_NEED_WALK,    /* the next command must run on a scanner, or needs another slice */
    COMMANDS_NEED_BARRIER, /* in a cluster: the next command reads, and must wait for that */
    COMMANDS_NEED_SLOT,    /* the next command must wait, because its slot is being moved */
    COMMANDS_BROWSER,      /* the client is a web page: close the connection */
};

extern const struct command_table all_commands;

/*
 * Executes the session's commands, for one turn of a loop; on a worker or scanner, one slice of a
 * command that the loop has checked. Writes go to `transaction`: the one that all sessions of an
 * event loop share, or on a worker the session's own. If `transaction` is NULL, for example during
 * a commit, execution stops at the first command that needs it for a write.
 */
enum commands_outcome commands_serve(struct session *session, struct transaction *transaction,
                                     enum work_place place);

#endif
