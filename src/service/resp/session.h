/*
 * service/resp/session.h: a client that sends commands: its connection, access rights, input and
 * replies. It implements no commands. A session is used by its loop's thread, or by the worker that
 * executes its command.
 *
 * A client's write commands that arrive together form a pipeline: they are committed together, and
 * their replies wait for the commit. If the commit fails, the pipeline is reset to its beginning
 * and executed again. If a retry would fail in the same way, the pipeline's writes are refused
 * instead.
 */
#ifndef SERVICE_RESP_SESSION_H
#define SERVICE_RESP_SESSION_H

#include <stdatomic.h>
#include <stddef.h>
#include <stdint.h>

#include <varve/iterator.h>

#include "base/buf.h"
#include "base/status.h"
#include "service/config/token_auth.h"
#include "service/log/logger.h"
#include "service/net/event_loop.h"
#include "service/net/transport.h"
#include "service/resp/command_input.h"
#include "service/resp/glob_pattern.h"
#include "service/resp/reply.h"
#include "service/scheduler/scheduler.h"
#include "service/transaction/transaction.h"

/* The commands queued between MULTI and EXEC. `bytes` stores each command as its argument count,
 * followed by the size and data of each argument. */
struct session_queue {
    bool is_open;
    bool has_errors; /* EXEC will be refused */
    bool has_exec;   /* EXEC has arrived, so the client is not to blame for any further time */
    bool writes;     /* one of the commands writes */
    size_t count;
    size_t reports;          /* commands with COMMAND_REPORTS */
    size_t charged_bytes;    /* its part of the session's memory for bodies */
    uint64_t since_ms;       /* when the loop first saw that it is large; 0: not yet */
    struct buf bytes;        /* owned */
    struct buf watched;      /* owned: an array of struct session_watch */
    struct buf watched_keys; /* owned */
    bool watches_absent_key;
    /* The session's name at MULTI. It is restored if EXEC fails or has to run again. */
    struct buf name; /* owned */
};
struct session_watch {
    size_t at, size; /* position of the key in watched_keys */
    enum {
        WATCH_PRESENT, /* the key must still have `revision` */
        WATCH_ABSENT,  /* the key must not have been written at `revision` or later */
        WATCH_WRITTEN, /* a queued command writes the key; see watch_written_keys */
    } kind;
    uint64_t revision;
};

/* How far a command has come. It is kept from one step of the command to the next, and cleared by
 * session_end_command. */
struct session_progress {
    bool is_paused;  /* between two steps: reply and transaction have the results so far */
    size_t reply_at; /* where the command's reply begins */
    size_t done;     /* for call_each_key */
    uint64_t count;  /* for the handler; 0 when it begins */

    struct { /* EXEC */
        bool has_begun;
        size_t watched;       /* watches that have been checked */
        size_t queue_at;      /* offset of the next command in the queue */
        struct buf arguments; /* owned: struct varve_slice of the current command; empty: none */
        size_t reply_at;      /* where the reply to that command begins */
        struct transaction_mark mark; /* the state before it */
    } exec;

    struct session_walk {                /* a command that reads many keys */
        struct varve_iterator *iterator; /* owned */
        struct buf found;                /* owned: the keys that it will return */
        struct buf bound;                /* owned: the key where it begins */
        struct pattern_match match;      /* of the key that the iterator is on */
    } walk;
};

struct command;

/* The lists of a command's arguments are charged above this size, and freed after their use. Those
 * of the served commands are freed too. */
#define SESSION_LIST_BYTES (LIMIT_UNCHARGED_BYTES / 4)

/* A served command that command_log_flush has not counted and logged yet. */
struct served_command {
    const struct command *command; /* NULL: it is unknown or malformed */
    size_t first_key, key_count;   /* its part of `served_keys` */
    size_t bytes_in;
    char error_code[REPLY_CODE_BYTES]; /* the first word of its error; empty: it has none */
    bool has_token;                    /* the client was authenticated */
    bool is_queued;                    /* it only waits for EXEC */
    bool is_in_commit;                 /* its writes are in the commit that it waits for */
};

struct session {
    struct connection peer; /* must be the first member: see session_of_connection */
    struct transport transport;
    struct event_loop *loop; /* borrowed; workers use only its `service` */
    uint64_t id;

    /* authentication */
    struct access access;      /* valid unless the peer is unauthenticated */
    bool is_revoked;           /* its token is no longer valid, so the connection is to be closed */
    struct buf name;           /* owned: set by CLIENT SETNAME */
    bool wants_other_database; /* the last SELECT was refused, and so are commands on data */
    bool is_readonly;          /* between READONLY and READWRITE: reads may be stale */

    /* input; unparsed commands begin at in_at */
    struct buf in;
    size_t in_at;
    struct command_input input;
    struct buf arguments; /* an array of struct varve_slice, for the command in `input` */
    bool is_readable;     /* the socket may have more data */
    bool has_hung_up;     /* the client has half-closed, but input may remain to be read */
    bool is_at_eof;       /* the end of the input has been read */

    /* output; unsent replies begin at out_at */
    struct reply reply;
    size_t out_at;
    bool lacks_reply_memory; /* the next command was denied what `work.waiter` names */
    bool is_writable;        /* session_send has stopped although the socket may take more */
    bool close_after_reply;  /* close the connection after its replies have been sent */
    bool close_when_idle;    /* the same, once all commands that have arrived are served */
    size_t served;           /* served commands not yet added to the metrics */

    /* for service/resp/command_log.h */
    struct served_command current; /* what is known of the command in `input` so far */
    struct buf served_commands;    /* owned: an array of struct served_command */
    struct buf served_keys; /* owned: an array of struct varve_slice, which point into `in` */
    bool logs_keys;         /* all keys of a command are kept there, not only the first */
    uint64_t started_us;    /* when the commands that are being served have arrived */

    /* the current pipeline */
    bool in_pipeline;      /* a pipeline is open; its writes are in a transaction */
    bool pipeline_is_exec; /* the pipeline is an EXEC */
    /* The number of its range deletions, and the name of the command that has made them. */
    size_t deleted_ranges;
    const char *deleting_command;
    /* Where it begins: offsets in `in` and `reply.out`, and `served` and `reply.errors` then. */
    size_t pipeline_in, pipeline_out;
    size_t pipeline_served, pipeline_errors;
    size_t pipeline_log; /* the size of `served_commands` then */
    /* If this is not VARVE_OK, write commands before input offset refused_until fail with it. */
    enum varve_status refusal;
    size_t refused_until;
    size_t lost_until;      /* the commands before this input offset have lost a conflict */
    uint64_t lost_key_hash; /* of the key on which a batch of its own has last lost one */

    struct work work; /* of this time slice, or of the command that another thread executes */
    struct session_queue queue;
    struct session_progress progress;
    struct transaction transaction; /* for a command that is not in the loop's transaction */

    struct scheduler scheduler;
    bool awaits_input_memory;     /* it was handed over to wait in a queue for that */
    bool awaits_memory_or_client; /* it is in a queue, but only while its client reads nothing */
    bool awaits_increment; /* the scheduler's write is the increment of the current command */
    bool is_offloaded;     /* the scheduler has handed the session over, and it is not back yet */
    /* The connection is broken or being closed. If a worker has the session, it is freed only after
     * the worker returns it. */
    bool is_gone;
    int outcome; /* of its last time slice: enum commands_outcome */

    struct session *next_ready, *next_waiting; /* links for the loop's lists */
    bool is_ready;
    bool is_waiting; /* waits for a pending commit before it begins a pipeline */
};

/* A linked list of sessions. A session can be in one ready list and one waiting list at once. */
struct session_list {
    struct session *first, **end;
};
void session_list_init(struct session_list *list);
/* Appends the session, unless it is in a ready list already. */
void session_list_add_ready(struct session_list *list, struct session *session);
/* Appends a session that is in no waiting list. */
void session_list_add_waiting(struct session_list *list, struct session *session);
/* Empties the list and returns its first session. */
struct session *session_list_take(struct session_list *list);

static inline struct session *session_of_connection(struct connection *connection)
{
    return (struct session *)(void *)connection;
}

/* Creates the session of a new connection. `step` runs its commands on other threads. Returns NULL
 * if there is no memory. Caller frees with session_free, which does not close `fd`. */
struct session *session_new(struct event_loop *loop, int fd, uint64_t id, scheduler_step_fn *step);
void session_free(struct session *session);

/* Discards the MULTI queue, the watched keys, the name and the authentication, as on a new
 * connection. Replies use RESP 2 again. */
void session_reset(struct session *session);
#define SESSION_ID_BYTES 32u
/* Begins the description of a command for the log. The result borrows all arguments, and `id`. */
struct logger_access session_describe(const struct session *session, const char *command,
                                      const char *token, char id[SESSION_ID_BYTES]);
/* Writes the audit line of a refused command (see audit_log_access). `token` is the name of the
 * token that was used, or "". Call it only on the event loop's thread. */
void session_audit(struct session *session, enum meter_denial denial, bool is_admin,
                   const char *command, const char *token);
/* Audits the range deletions of the pipeline, if it has any. Its commit has ended with `status`. */
void session_audit_deletion(struct session *session, enum varve_status status, uint64_t revision);

/* Notes that a command is refused because the server cannot serve it now. If that is a node which
 * is not ready, it closes the connection once it has replied to all commands that have arrived. */
void session_note_unavailable(struct session *session);

static inline struct varve_slice session_unread(const struct session *session)
{
    return varve_slice_of(session->in.data + session->in_at, session->in.size - session->in_at);
}

static inline size_t session_unsent_bytes(const struct session *session)
{
    return session->reply.out.size - session->out_at;
}

/* Reads once from the socket into the input, if there is anything to read. Sets `is_at_eof` if the
 * client has closed its sending side, and `is_gone` if the connection is broken. Returns
 * VARVE_PAUSED if the session has to wait for memory, or VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status session_receive(struct session *session);
/* Notes for how long the next commands have been held back behind those that were served.
 * `revision` is that of their commit, or 0 if they had none. */
void session_pass_on_hold(struct session *session, uint64_t revision);
/* Drops the input of the commands that have been served, and gives up its memory. No pipeline may
 * be open. */
void session_compact_input(struct session *session);
/* Buffers input while commands cannot be served, up to about max_body_bytes, because many clients
 * send a whole pipeline before they read a reply. Returns true if it should be called again. If
 * memory is lacking, work_is_denied says so. Must not be called while a pipeline is open. */
bool session_receive_ahead(struct session *session);

/* Sends the replies that do not wait for a commit, as far as one time slice allows. Returns false
 * if some of them are left. */
bool session_send(struct session *session);
/* Reserves memory for `size` more bytes of replies, and fails like work_reserve. */
MUST_CHECK enum varve_status session_reserve_reply(struct session *session, size_t size);
/* Returns whether the unsent replies leave room to serve another command. May reserve memory for
 * them, or for the next command. If that is lacking, work_is_denied says so. */
bool session_has_reply_room(struct session *session);

/* Begins a pipeline at the current command, unless one is open. */
void session_begin_pipeline(struct session *session);
/* Abandons the pipeline: drops its replies and rewinds the input, so that its commands run
 * again. */
void session_rewind_pipeline(struct session *session);
/* Ends the pipeline after its writes were committed at `revision`. */
void session_finish_pipeline(struct session *session, uint64_t revision);
/* Like session_rewind_pipeline, but the pipeline's write commands then fail with `status`. */
void session_refuse_pipeline(struct session *session, enum varve_status status);

/* Reserves memory for `size` more bytes of queued commands or watched keys. Fails like
 * work_reserve, and with VARVE_TOO_LARGE beyond max_body_bytes. */
MUST_CHECK enum varve_status session_queue_reserve(struct session *session, size_t size);
/* Forgets the commands after MULTI and the watched keys. */
void session_queue_clear(struct session *session);
void session_restore_name(struct session *session); /* to the one that it had at MULTI */

/* Reserves the memory that a command holds between two steps, and fails like work_reserve. */
MUST_CHECK enum varve_status session_reserve_paused(struct session *session);
/* Gives back the memory for bodies that the input and the queue do not need. */
void session_reduce_input(struct session *session);
/* Reserves the memory for listing all arguments of the command that is being parsed, and fails like
 * work_reserve. */
MUST_CHECK enum varve_status session_reserve_arguments(struct session *session);
/* Makes the parser begin a command at `in_at`, and frees long lists of arguments. */
void session_reset_parser(struct session *session);
/* Plans a wait for the memory that the input or its arguments have just been denied. The caller
 * then hands the session over. */
void session_plan_input_wait(struct session *session);
/* Clears `progress`. May wait for the disk if the command has an iterator. */
void session_end_command(struct session *session);

/* Frees the buffers that an idle session does not need, and its reference to the slot map. */
void session_trim(struct session *session);

#endif
