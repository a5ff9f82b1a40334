/*
 * service/http/exchange.h: a request and its response: what a handler may read, set and wait for.
 * It knows neither the handlers nor libmicrohttpd's callbacks. For the event loop's thread only;
 * while a request waits, the worker or scanner that it waits for may use the exchange instead.
 */
#ifndef SERVICE_HTTP_EXCHANGE_H
#define SERVICE_HTTP_EXCHANGE_H

#include <stddef.h>
#include <stdint.h>

#include <varve/db.h>

#include "base/buf.h"
#include "base/status.h"
#include "os/thread_pool.h"
#include "service/body/body_memory.h"
#include "service/body/response_body_json.h"
#include "service/http/exchange_lifecycle.h"
#include "service/http/mhd.h"
#include "service/http/route.h"
#include "service/message/access_control.h"
#include "service/message/header_fields.h"
#include "service/message/header_values.h"
#include "service/message/problem.h"
#include "service/message/request_target.h"
#include "service/net/connection_state.h"
#include "service/scan/range_query.h"
#include "service/scan/scan.h"
#include "service/scheduler/scheduler.h"
#include "service/transaction/transaction.h"
#include "json/body_validator.h"

struct body_digest;
struct forward;

enum exchange_phase {
    EXCHANGE_NEW,        /* the request line has been received */
    EXCHANGE_BODY,       /* the header is checked, the body is being received */
    EXCHANGE_WAITING,    /* waiting for the store, a worker or a scanner */
    EXCHANGE_RESPONDING, /* the response is being sent */
};

/* HTTP status codes that handlers set. The codes of errors come from struct problem. */
enum {
    HTTP_OK = 200,
    HTTP_ACCEPTED = 202,
    HTTP_NO_CONTENT = 204,
    HTTP_PARTIAL_CONTENT = 206,
    HTTP_FOUND = 302,
    HTTP_NOT_MODIFIED = 304,
    HTTP_CONFLICT = 409,
    HTTP_LOCKED = 423,
    HTTP_SERVICE_UNAVAILABLE = 503,
};

#define RESPONSE_LENGTH_UNKNOWN SIZE_MAX

struct response_field {
    const char *name, *value;
};

/* A response. A zeroed one is empty. */
struct response {
    unsigned status;          /* 0: not set yet */
    const char *content_type; /* static; NULL: no body */
    struct buf body;
    struct varve_value pinned; /* owned: a pinned value, sent instead of `body` unless empty */
    struct byte_range range;   /* of a raw value: the part that is sent */
    bool is_length_only;       /* for HEAD: no body is made or sent, only its `length` */
    size_t length;             /* RESPONSE_LENGTH_UNKNOWN: close the connection after sending */
    bool has_revision;
    uint64_t revision;
    bool has_tag; /* send an ETag, built from tag_form and either revision or page_hash */
    enum entity_form tag_form;
    uint64_t page_hash;
    struct varve_attributes times; /* of the key that was read, or zero */
    bool is_stored;                /* the body is a value as it is, which no browser may run */
    bool streams;                  /* the body is produced while it is sent */
    bool is_live;                  /* a proxy must not hold it back */
    bool may_be_cached;            /* true if its ETag is a hash of its content */
    unsigned retry_after_s;        /* 0: none */
    const struct response_field *fields; /* static, up to one without a name; may be NULL */
    /* Borrowed: the fields of another node's response, as in struct peer_call. They replace those
     * that the members above would give. */
    struct varve_slice relayed_fields;
};

static inline struct varve_slice response_bytes(const struct response *response)
{
    return response->pinned.data.size > 0
               ? varve_slice_of(response->pinned.data.data + response->range.first,
                                response->range.size)
               : buf_slice(&response->body);
}

/* A response that is produced while it is sent (service/http/stream.h). A zeroed one has not begun
 * yet. */
struct stream {
    /* Fills an empty chunk, like scan_fill. Runs on a scanner. */
    enum varve_status (*fill)(struct exchange *exchange, struct buf *chunk);
    struct buf chunks[2];      /* owned; a scanner fills the one that is not being sent */
    unsigned sending;          /* index of the chunk that is being sent */
    size_t sent;               /* bytes of that chunk that have been sent */
    bool has_next;             /* the other chunk is ready to be sent */
    bool ended;                /* the scan has finished or failed; it fills no more chunks */
    bool lacks_memory;         /* once both chunks are sent, it has to wait for memory */
    uint64_t items;            /* items scanned so far, and already counted in the metrics */
    exchange_then_fn *produce; /* of stream_follow; NULL: `fill` is used */
};

/* The state of a request that may sleep (service/http/long_poll.h). */
struct long_poll {
    _Atomic int state;
    bool is_asleep; /* the request's next delivery ends a sleep */
    bool is_ended;  /* by http_end_waits */
    enum problem_code end_code;
    uint64_t until_ms;         /* the end of `wait`, by monotonic_ms; 0: it does not wait */
    uint64_t since_us;         /* when its last sleep began */
    struct varve_watch *watch; /* owned: of a waiting read */
    uint64_t expires_at_ms;    /* the earliest expiry that a waiting read has seen; 0: none */
};

/* A part of a handler that uses the store, or may run on another thread. After VARVE_PAUSED the
 * scheduler either calls it again, on a worker and with a new budget, or restarts the whole
 * request. */
typedef enum varve_status exchange_task_fn(struct exchange *exchange);

struct exchange {
    /*
     * The members before `loop` are buffers that the next request reuses. The other members are
     * cleared between requests.
     */
    struct buf raw_target;
    struct buf header_list; /* an array of struct header */
    struct buf header_text; /* what those point to, once a worker may outlive the connection */
    struct buf body;
    struct buf value;
    struct transaction transaction;

    struct event_loop *loop;
    struct connection *peer;          /* NULL after the connection has closed */
    int client_fd;                    /* `peer`'s socket, for other threads */
    union connection_address address; /* of `peer`, once that is NULL or a commit has begun */
    struct exchange *next_spare;      /* link in the loop's list of unused exchanges */
    enum exchange_phase phase;
    uint64_t started_us;

    /* the request; pointers into libmicrohttpd's memory are valid until the response has been
     * sent */
    const char *method_text;
    enum request_method method;
    const char *raw_target_at; /* address of the target in libmicrohttpd's memory */
    struct fields fields;      /* the fields in header_list */
    struct framing framing;
    struct request_id id;
    struct access access;
    struct target target;
    const struct route *route; /* NULL if no route matches */
    struct varve_db *db;       /* set if the route needs the store */
    bool logs_keys;            /* config_logs_keys at its start: `transaction` keeps valid keys */
    bool is_exempt;            /* an administrator's, not for keys: only its stream is limited */

    /* the request's body: service/http/request_receiver.h */
    size_t body_limit;  /* maximum size in bytes */
    uint64_t body_seen; /* bytes received so far */
    bool drops_body;
    uint8_t braces_seen;            /* how much of {} has arrived, for a route that takes no body */
    enum resource body_resource;    /* what a large one is charged to */
    struct body_digest *digest;     /* owned; NULL: the client sent none */
    struct body_counts body_counts; /* all zero unless the body is JSON */
    size_t parsed_bytes;            /* what `state` keeps of the parsed body; charged like that */

    /* set by handlers; what only one route needs belongs in its `state` */
    enum representation representation; /* format of a write's body or a read's response */
    enum value_encoding encoding;
    enum varve_sync sync;
    struct lifetime lifetime;
    void *state; /* owned: from exchange_new_state; may be NULL */
    void (*free_state)(void *state);
    enum range_form range_form;
    struct scan *scan;    /* owned; for GET /kv/range */
    struct stream stream; /* state of the response if it is a stream */

    /* waiting for the store, a worker or a scanner */
    struct request_wait wait;
    exchange_then_fn *then; /* called when the wait is over */
    exchange_task_fn *task; /* what runs before `then` */
    struct work work;
    struct scheduler scheduler;
    bool has_commit_status; /* of a rerun, so exchange_commit has only to report it */
    struct long_poll long_poll;
    struct forward *forward; /* owned by the proxy; NULL: the request has not been forwarded */
    bool is_proxied;         /* the present attempt was sent to other nodes */

    /* the response */
    uint64_t committed_revision; /* 0: it has committed nothing on this node */
    bool varies_by_accept;
    bool has_unknown_token; /* the problem is about that, although it says "not ready" */
    bool has_problem;       /* send the problem instead of `response` */
    struct problem problem;
    struct response response;
};

#define EXCHANGE_KEPT_BYTES offsetof(struct exchange, loop)

/* Whether the response is a stream with an end. The feed's is counted and logged when it begins. */
static inline bool exchange_streams_scan(const struct exchange *exchange)
{
    return exchange->response.streams && exchange->stream.produce == NULL;
}

/* Returns the revision of the commit that the exchange has waited for. */
static inline uint64_t exchange_revision(const struct exchange *exchange)
{
    return exchange->scheduler.request.write.revision;
}

/* Discards the transaction and the response, so that exchange_handle can begin again. The
 * request keeps its reservations. */
void exchange_forget_attempt(struct exchange *exchange);
/* Empties the request's transaction, and frees its buffers unless they are small. */
void exchange_clear_transaction(struct exchange *exchange);

/* Sets the response's status and type. Handlers append its body to response.body. */
enum exchange_outcome exchange_respond(struct exchange *exchange, unsigned status,
                                       const char *content_type);
/* Chooses the response's type by Accept, as accept_choose does, and adds Vary: Accept to the
 * response. On failure the problem is set. */
MUST_CHECK enum varve_status exchange_choose_type(struct exchange *exchange,
                                                  const char *const *offers, size_t offer_count,
                                                  size_t *ret_choice);
/* Sets the problem for a field whose value is not a list of entity tags, and returns its status. */
enum varve_status exchange_refuse_tags(struct exchange *exchange, const char *name,
                                       struct varve_slice value);
/* Collects the entity tags of all If-Match or all If-None-Match fields, as `field` selects. On
 * failure the problem is set. Call entity_tags_deinit for `tags` in any case. */
MUST_CHECK enum varve_status exchange_read_tags(struct exchange *exchange, enum field field,
                                                struct entity_tags *tags);
/* Checks whether the client has the response already, that is, whether If-None-Match lists the ETag
 * for `number` (a revision or page hash) and `form`. If the field is malformed, this fails and sets
 * the problem. */
MUST_CHECK enum varve_status exchange_check_known(struct exchange *exchange, uint64_t number,
                                                  enum entity_form form, bool *ret_is_known);
/* Reserves the memory for a response of `size` bytes before it is built, and fails like
 * work_reserve. For the thread that currently uses the exchange. */
MUST_CHECK static inline enum varve_status exchange_reserve_response(struct exchange *exchange,
                                                                     size_t size)
{
    if (exchange->is_exempt || size <= LIMIT_UNCHARGED_BYTES)
        return VARVE_OK;
    return work_reserve_response(&exchange->work, size);
}
/* Sets the problem that corresponds to `status`, and returns `status`. VARVE_MOVED is not for the
 * client, and sets no problem. */
enum varve_status exchange_set_status(struct exchange *exchange, enum varve_status status);
/* Sets the problem for a request that cannot have the resource, and returns its status. */
enum varve_status exchange_set_busy(struct exchange *exchange, enum resource resource);
/* Sends `exchange->problem` as the error response. The problem must have been set. */
enum exchange_outcome exchange_refuse(struct exchange *exchange);
/* Sends the error response that corresponds to `status`, an error from the store or of a wait.
 * For VARVE_MOVED it returns EXCHANGE_NOT_LOCAL instead. */
enum exchange_outcome exchange_fail(struct exchange *exchange, enum varve_status status);
/* Like exchange_fail, after a function that sets the problem itself and may return VARVE_MOVED. */
enum exchange_outcome exchange_refuse_or_proxy(struct exchange *exchange, enum varve_status status);

/* Calls transaction_admit before the request is executed. On failure the problem is set. */
MUST_CHECK enum varve_status exchange_admit(struct exchange *exchange, struct varve_slice start,
                                            const struct varve_slice *end);

/* Replaces `exchange->state` by `size` zeroed bytes, and returns them. `free_state` is called for
 * them when the request ends. NULL: there is no memory, and the problem is set. */
void *exchange_new_state(struct exchange *exchange, size_t size, void (*free_state)(void *state));

/* Frees `exchange->state`, if there is one. */
void exchange_end_state(struct exchange *exchange);

/* Returns the memory that the body and its parsed form take now. */
static inline size_t exchange_body_bytes(const struct exchange *exchange)
{
    return exchange->body.size + exchange->parsed_bytes;
}
/* Gives back the memory for bodies that the request holds beyond exchange_body_bytes. */
void exchange_reduce_body(struct exchange *exchange);

/* Creates the exchange's scan. On failure the problem is set. */
MUST_CHECK enum varve_status exchange_new_scan(struct exchange *exchange);
/* Frees the scan, if there is one. It must have no iterator. */
void exchange_end_scan(struct exchange *exchange);

/* Reads the query parameter `sync` of a write. On failure the problem is set. */
MUST_CHECK enum varve_status exchange_read_sync(struct exchange *exchange);

/* Returns the expiry time for `lifetime`. All times to live of a request begin at the same moment.
 * Call it from a task. */
uint64_t exchange_expiry(struct exchange *exchange, const struct lifetime *lifetime);
/* Like transaction_put, with exchange_expiry. */
MUST_CHECK enum varve_status exchange_put(struct exchange *exchange, struct varve_slice key,
                                          struct varve_slice value,
                                          const struct lifetime *lifetime);

/* Each function below that takes `then` makes the request wait, and later calls `then` with the
 * resulting status. After VARVE_MOVED the proxy gets the request instead. */

/* Runs `task` on the event loop. If it pauses, the scheduler decides how the request continues; it
 * may call the route's handler again. */
enum exchange_outcome exchange_execute(struct exchange *exchange, exchange_task_fn *task,
                                       exchange_then_fn *then);
/* Like exchange_execute, but begins on a worker. Pass THREAD_JOB_LOW for a task that may wait for a
 * very long time. */
enum exchange_outcome exchange_work(struct exchange *exchange, enum thread_job_priority priority,
                                    exchange_task_fn *task, exchange_then_fn *then);
/* The same on the threads that `destination` names. */
enum exchange_outcome exchange_start_task(struct exchange *exchange,
                                          enum scheduler_destination destination,
                                          exchange_task_fn *task, exchange_then_fn *then);
/* For a task that parses the body as JSON: begins on a worker if the body is long. */
enum exchange_outcome exchange_parse(struct exchange *exchange, exchange_task_fn *task,
                                     exchange_then_fn *then);
/* Like exchange_work, on a scanner. */
enum exchange_outcome exchange_scan(struct exchange *exchange, exchange_task_fn *task,
                                    exchange_then_fn *then);
/* Commits the sealed transaction. exchange_revision then returns its revision. Without calling
 * `then`, it may instead refuse the request because of a write stall, or restart it. */
enum exchange_outcome exchange_commit(struct exchange *exchange, exchange_then_fn *then);
/* After work_reserve has paused: waits in a queue, as scheduler_plan_enqueue says. */
enum exchange_outcome exchange_enqueue(struct exchange *exchange, uint64_t until_ms,
                                       exchange_then_fn *then);
/* Makes the request wait until somebody calls scheduler_deliver, and then calls `then`. */
void exchange_suspend(struct exchange *exchange, exchange_then_fn *then);
/* Does nothing. Pass it as `then` if the task itself sets the response or the problem. */
enum exchange_outcome exchange_is_done(struct exchange *exchange, enum varve_status status);

/* Restarts a request whose commit has failed because a key that it has read has changed, or refuses
 * it if a node has tried until request_timeout. On a single server, its task then runs on the
 * commit thread, and has to seal the transaction. */
enum exchange_outcome exchange_after_conflict(struct exchange *exchange);

/* Runs `task` on a scanner while the response is being sent. The request does not wait. */
void exchange_submit_scan(struct exchange *exchange, exchange_task_fn *task);

/* The functions below are not for handlers. */

/* Returns an empty exchange, from the loop's spares if it has one. Returns NULL if there is no
 * memory. */
struct exchange *exchange_take(struct event_loop *loop);
/* Frees what the exchange holds and keeps the exchange for the next request. Nothing may refer to
 * it any more (service/http/exchange_lifecycle.h). */
void exchange_put_back(struct exchange *exchange);
/* Frees all unused exchanges. */
void exchange_free_spares(struct event_loop *loop);

/* Begins an attempt of the request: checks that it is not cancelled, prepares its transaction and
 * routing, and calls the route's handler. It is called again whenever the request restarts. */
enum exchange_outcome exchange_handle(struct exchange *exchange);
/* Asks the scheduler what follows `status`, and does that. */
enum exchange_outcome exchange_ask_scheduler(struct exchange *exchange, enum varve_status status);
/* Does what the scheduler has decided: restarts the request, lets it wait, or moves it to another
 * thread. With SCHEDULER_FINISH the request fails with `status`. */
enum exchange_outcome exchange_dispatch(struct exchange *exchange, enum scheduler_action action,
                                        enum varve_status status);
/* Continues a request whose wait is over. */
enum exchange_outcome exchange_resume(struct exchange *exchange);
/*
 * Frees the scan's iterator after the connection has closed. Freeing it may block on disk, so a
 * scanner thread does the work.
 */
void exchange_close_scan(struct exchange *exchange);

#endif
