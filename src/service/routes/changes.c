/*
 * GET /changes. A subscriber that keeps up is served on the event loop, from the store's memory.
 * One that is behind, or meets a large commit, gets steps on a scanner, and comes back to the loop
 * after each. With nothing to send it sleeps. Only the loop decides how a response continues.
 *
 * A stream has one chunk, which is filled when the last one has been sent. So nothing is done or
 * queued for a client that does not read. A long poll is charged to the budget for responses.
 */
#include "service/routes/routes.h"

#include <stdlib.h>

#include "base/minmax.h"
#include "service/feed/subscriber.h"
#include "service/http/long_poll.h"
#include "service/http/stream.h"
#include "service/message/header_values.h"

/* A stream leaves a wait queue after this time, and joins it again. In between it sends its
 * heartbeat, and learns of a drain. */
#define STREAM_QUEUE_WAIT_MS 1000u
/* Heartbeats are sent at multiples of this time, so that idle subscribers wake the loop together.
 */
#define HEARTBEAT_STEP_MS 250u

static const char *const form_types[] = {
    [FEED_NDJSON] = "application/x-ndjson",
    [FEED_EVENTS] = "text/event-stream",
    [FEED_POLL] = "application/json",
};

struct following {
    struct feed_subscriber subscriber;
    uint64_t heartbeat_ms;  /* when a stream that has sent nothing else sends "progress" */
    uint64_t counted_lines; /* the subscriber's lines that are already in the metrics */
};

static struct feed_subscriber *subscriber_of(struct exchange *exchange)
{
    return &((struct following *)exchange->state)->subscriber;
}

static void following_free(void *state)
{
    struct following *following = state;
    subscriber_deinit(&following->subscriber);
    free(following);
}

static void count_lines(struct exchange *exchange)
{
    struct following *following = exchange->state;
    meter_add(&exchange->loop->meter.changes_sent,
              following->subscriber.lines - following->counted_lines);
    following->counted_lines = following->subscriber.lines;
}

/* Responds with the problem for the failure `status`, with details if it concerns the position. */
static enum exchange_outcome fail_feed(struct exchange *exchange, enum varve_status status)
{
    struct problem *problem = &exchange->problem;
    const enum exchange_outcome outcome = exchange_fail(exchange, status);

    /* In a sharded store, a position also becomes invalid when slots move. */
    if (status == VARVE_HISTORY_CHANGED && exchange->work.routing.placement != NULL)
        (void)problem_set(problem, PROBLEM_HISTORY_CHANGED,
                          "slots have moved since this position, or the group was restored; start "
                          "over with initial=true");

    /* Tell a client whose position is refused which positions the store still has. */
    if (status == VARVE_HISTORY_GONE || status == VARVE_HISTORY_CHANGED) {
        struct varve_history history;
        varve_history_read(exchange->db, &history);
        problem->history = history.id;
        problem->oldest_revision = subscriber_oldest_position(subscriber_of(exchange));
    }
    return outcome;
}

/* Streams */

static enum varve_status fill_chunk(struct exchange *exchange, enum work_place place)
{
    work_begin(&exchange->work, place);
    return subscriber_fill(subscriber_of(exchange), stream_chunk(exchange));
}

/* Fills the chunk on a scanner. Here and in run_collect, VARVE_PAUSED becomes VARVE_OK, so that the
 * request returns to the event loop after each step. */
static enum varve_status run_fill_chunk(struct exchange *exchange)
{
    enum varve_status status = fill_chunk(exchange, WORK_ON_WORKER);
    return status == VARVE_PAUSED ? VARVE_OK : status;
}

static void delay_heartbeat(struct exchange *exchange)
{
    struct following *following = exchange->state;
    const uint64_t at_ms = exchange->loop->now_ms + 1000 * following->subscriber.query.heartbeat_s;
    following->heartbeat_ms = at_ms - at_ms % HEARTBEAT_STEP_MS + HEARTBEAT_STEP_MS;
}

/* Ends the stream with a last line that has the error `code`, or else closes the connection. */
static enum exchange_outcome end_stream(struct exchange *exchange, enum problem_code code)
{
    struct feed_subscriber *subscriber = subscriber_of(exchange);
    if (code == PROBLEM_HISTORY_GONE)
        meter_add(&exchange->loop->meter.subscribers_lost, 1);
    exchange->stream.ended = true;
    if (subscriber->is_mid_line) /* the last line cannot follow half a line */
        return EXCHANGE_DROPS;
    if (subscriber_end_stream(subscriber, code, stream_chunk(exchange)) != VARVE_OK)
        return EXCHANGE_DROPS;
    return EXCHANGE_DONE;
}

static exchange_then_fn produce_chunk;

/* Tries again after a wait in a queue, however that has ended. */
static enum exchange_outcome produce_after_queue(struct exchange *exchange,
                                                 enum varve_status status)
{
    return produce_chunk(exchange, VARVE_OK);
}

/* Continues a stream that has nothing to send. `status` is that of the attempt to fill a chunk. */
static enum exchange_outcome wait_for_changes(struct exchange *exchange, enum varve_status status)
{
    const struct following *following = exchange->state;
    if (status != VARVE_END && status != VARVE_BUSY) /* there may be more, which needs a scanner */
        return exchange_scan(exchange, run_fill_chunk, produce_chunk);

    buf_deinit(stream_chunk(exchange)); /* a stream holds no memory while it waits */

    /* VARVE_BUSY: it needs the memory for the value of an initial key, or for a large commit. No
     * heartbeat is due among the initial keys, so there it need not leave the queue. */
    if (status == VARVE_BUSY && following->subscriber.scan != NULL)
        return exchange_enqueue(exchange, STREAM_WAITS_UNTIL_CANCELLED, produce_after_queue);
    if (status == VARVE_BUSY)
        return exchange_enqueue(exchange, exchange->loop->now_ms + STREAM_QUEUE_WAIT_MS,
                                produce_after_queue);

    /* VARVE_END: it has sent all changes, so it sleeps until the next commit or heartbeat. */
    return long_poll_until(exchange, following->heartbeat_ms, produce_chunk);
}

/* Makes the next chunk of a change stream, or else ends the stream or makes it wait. `status` is
 * that of the scanner's step that has just tried to fill the chunk, or else VARVE_OK. */
static enum exchange_outcome produce_chunk(struct exchange *exchange, enum varve_status status)
{
    struct following *following = exchange->state;
    struct feed_subscriber *subscriber = &following->subscriber;
    struct buf *chunk = stream_chunk(exchange);

    /* A drain or a revoked token ends the stream with a last line, which has this code. */
    enum problem_code end_code;
    const bool must_end = long_poll_is_interrupted(exchange, &end_code);
    if (!must_end && work_is_cancelled(&exchange->work))
        return EXCHANGE_DROPS;

    /* A stream that must end still completes its line, so that the last line can follow. */
    if (status == VARVE_OK && chunk->size == 0 && (!must_end || subscriber->is_mid_line))
        status = fill_chunk(exchange, WORK_ON_LOOP);
    count_lines(exchange);
    if (subscriber->scan == NULL) { /* the initial keys are sent: free their scan and permit */
        exchange_end_scan(exchange);
        work_release(&exchange->work, RESOURCE_STREAMS);
    }
    if (status_failed(status) || (must_end && !subscriber->is_mid_line))
        return end_stream(exchange, must_end ? end_code : problem_code_of(status));

    /* A silent stream shows its position now and then, so that nobody takes it for dead. */
    const bool needs_heartbeat = chunk->size == 0 &&
                                 exchange->loop->now_ms >= following->heartbeat_ms &&
                                 subscriber_is_at_position(subscriber);
    if (needs_heartbeat) {
        const enum varve_status written = subscriber_progress(subscriber, chunk);
        if (written != VARVE_OK)
            return end_stream(exchange, problem_code_of(written));
    }

    if (chunk->size == 0)
        return wait_for_changes(exchange, status);
    delay_heartbeat(exchange);
    return EXCHANGE_DONE;
}

/* Starts the response of a change stream, with its first line. `wait_status` is the result of a
 * wait in a queue, or else VARVE_OK. */
static enum exchange_outcome begin_stream(struct exchange *exchange, enum varve_status wait_status)
{
    struct feed_subscriber *subscriber = subscriber_of(exchange);
    if (wait_status != VARVE_OK)
        return fail_feed(exchange, wait_status);

    /* Sending the initial keys is like streaming a range, and needs the same permit. Without one,
     * the request waits in a queue, and then comes here again. */
    exchange->range_form = RANGE_STREAM;
    if (subscriber_needs_scan(subscriber)) {
        if (work_reserve(&exchange->work, RESOURCE_STREAMS, 1) != VARVE_OK)
            return exchange_enqueue(exchange, /* until_ms */ 0, begin_stream);
        if (exchange_new_scan(exchange) != VARVE_OK)
            return exchange_refuse(exchange);
    }

    enum varve_status status = subscriber_begin(subscriber, exchange->scan, stream_chunk(exchange));
    if (status != VARVE_OK)
        return fail_feed(exchange, status);
    delay_heartbeat(exchange);
    return stream_follow(exchange, form_types[subscriber->query.form], produce_chunk);
}

/* Long polls */

/* Adds changes to a long poll's response. VARVE_END: there are no more, or the response is full.
 * VARVE_PAUSED: it has to continue on a scanner. VARVE_BUSY: it has to wait in a queue, for the
 * memory of its response or of a large commit. */
static enum varve_status collect_changes(struct exchange *exchange, enum work_place place)
{
    struct buf *body = &exchange->response.body;
    enum varve_status status = VARVE_OK;
    work_begin(&exchange->work, place);
    while (status == VARVE_OK) {
        if (exchange_reserve_response(exchange, body->size) != VARVE_OK)
            return VARVE_BUSY;
        status = subscriber_fill(subscriber_of(exchange), body);
    }
    return status;
}

static enum varve_status run_collect(struct exchange *exchange)
{
    enum varve_status status = collect_changes(exchange, WORK_ON_WORKER);
    return status == VARVE_PAUSED ? VARVE_OK : status;
}

static enum exchange_outcome respond_poll(struct exchange *exchange)
{
    enum varve_status status =
        subscriber_end_poll(subscriber_of(exchange), &exchange->response.body);
    count_lines(exchange);
    if (status != VARVE_OK)
        return fail_feed(exchange, status);
    if (routing_is_of_move(&exchange->work.routing)) /* a slot move gets a binary page */
        return exchange_respond(exchange, HTTP_OK, representation_types[REPRESENTATION_RAW]);
    return exchange_respond(exchange, HTTP_OK, form_types[FEED_POLL]);
}

/* Collects more changes for a long poll, and then responds or makes it wait. `status` is that of a
 * scanner's step or of a wait in a queue, or else VARVE_OK. */
static enum exchange_outcome continue_poll(struct exchange *exchange, enum varve_status status)
{
    const struct feed_subscriber *subscriber = subscriber_of(exchange);
    const bool was_on_scanner = exchange->work.place == WORK_ON_WORKER;

    /* A drain only shortens the wait: the poll responds with what it has. Any other reason to stop
     * waiting, such as a revoked token, is an error. */
    enum problem_code end_code;
    const bool must_end = long_poll_is_interrupted(exchange, &end_code);
    if (must_end && end_code != PROBLEM_DRAINING)
        return long_poll_refuse(exchange, end_code);
    if (work_is_cancelled(&exchange->work))
        return EXCHANGE_DROPS;

    if (status == VARVE_OK)
        status = collect_changes(exchange, WORK_ON_LOOP);

    /* VARVE_PAUSED: reading on needs a scanner. During a drain the poll gets one step there, and
     * further ones only to reach the end of a commit, since a response must not end inside one. */
    const bool is_between_commits = subscriber_is_at_position(subscriber);
    const bool is_cut_short = must_end && was_on_scanner && is_between_commits;
    if (status == VARVE_PAUSED && !is_cut_short)
        return exchange_scan(exchange, run_collect, continue_poll);

    /* Whole commits are sent even if a failure has followed them. The next poll meets it again. Nor
     * do they wait for memory: polls that hold some while they wait for more could deadlock. */
    if (is_between_commits && subscriber->lines > 0)
        return respond_poll(exchange);

    /* VARVE_BUSY: it needs memory, and queues for that, unless such a wait has failed already. */
    if (status_failed(status) || (status == VARVE_BUSY && exchange->work.has_given_up))
        return fail_feed(exchange, status);
    if (status == VARVE_BUSY)
        return exchange_enqueue(exchange, /* until_ms */ 0, continue_poll);

    /* There are no changes yet. Respond with none if the time is up, or sleep until a commit. */
    if (long_poll_time_is_up(exchange))
        return respond_poll(exchange);
    if (long_poll_admit(exchange) != VARVE_OK)
        return exchange_refuse(exchange);
    if (must_end) /* it has waited since before the drain */
        return respond_poll(exchange);
    return long_poll_until(exchange, exchange->long_poll.until_ms, continue_poll);
}

/* The request */

/* Chooses the form of the response: a long poll if the request has "wait", and otherwise a stream
 * of NDJSON or of Server-Sent Events, by Accept. On failure the problem is set. */
static enum varve_status choose_form(struct exchange *exchange, enum feed_form *ret_form)
{
    size_t choice = 0;
    *ret_form = FEED_POLL;
    if (routing_is_of_move(&exchange->work.routing)) /* a slot move polls for binary pages */
        return VARVE_OK;
    if (query_find(&exchange->target.query, "wait") != NULL)
        return exchange_choose_type(exchange, &form_types[FEED_POLL], 1, &choice);

    const char *const stream_types[] = {form_types[FEED_NDJSON], form_types[FEED_EVENTS]};
    RETURN_UNLESS_OK(
        exchange_choose_type(exchange, stream_types, ARRAY_COUNT(stream_types), &choice));
    *ret_form = choice == 0 ? FEED_NDJSON : FEED_EVENTS;
    return VARVE_OK;
}

/* Creates the request's subscriber from the parameters, and checks that the token may read the keys
 * that it follows. On failure the problem is set. */
static enum varve_status prepare_changes(struct exchange *exchange)
{
    struct following *following = exchange_new_state(exchange, sizeof *following, following_free);
    if (following == NULL)
        return VARVE_NO_MEMORY;
    exchange->response.is_live = true;
    following->subscriber.reader =
        (struct transaction){.db = exchange->db, .work = &exchange->work};

    struct feed_query *feed = &following->subscriber.query;
    enum feed_form form;
    RETURN_UNLESS_OK(choose_form(exchange, &form));
    RETURN_UNLESS_OK(long_poll_parse_wait_param(exchange));
    RETURN_UNLESS_OK(feed_query_parse(feed, &exchange->target.query, &exchange->fields, form,
                                      &exchange->problem));

    /* A physical feed shows what a backup of the group would: also the keys of other groups. */
    exchange->work.routing.is_physical = feed->physical;
    if (feed->physical)
        RETURN_UNLESS_OK(
            access_require(&exchange->access, TOKEN_BACKUP | TOKEN_ADMIN, &exchange->problem));
    return exchange_admit(exchange, feed->range.start, feed->one_key ? NULL : &feed->range.end);
}

/* Sets the request's reservation for a large commit to `bytes`, and returns whether it has got that
 * much. The store calls this on the thread that has the request. */
static bool reserve_for_commit(void *context, size_t bytes)
{
    struct work *work = &((struct exchange *)context)->work;
    quota_reduce(work->quotas, RESOURCE_FEED, &work->held[RESOURCE_FEED], bytes);
    return work_reserve(work, RESOURCE_FEED, bytes) == VARVE_OK;
}

static enum varve_status open_subscriber(struct exchange *exchange)
{
    return subscriber_open(subscriber_of(exchange), long_poll_wake, reserve_for_commit, exchange);
}

/* Begins the stream or the long poll, after open_subscriber has returned `status`. */
static enum exchange_outcome begin_response(struct exchange *exchange, enum varve_status status)
{
    struct feed_subscriber *subscriber = subscriber_of(exchange);
    work_begin(&exchange->work, WORK_ON_LOOP);
    if (status != VARVE_OK)
        return fail_feed(exchange, status);
    if (subscriber->query.form != FEED_POLL)
        return begin_stream(exchange, VARVE_OK);

    status = subscriber_begin(subscriber, /* scan */ NULL, &exchange->response.body);
    if (status != VARVE_OK)
        return fail_feed(exchange, status);
    return continue_poll(exchange, VARVE_OK);
}

/* Handles GET /changes: subscribes to the feed, and begins the response. HEAD subscribes to
 * nothing. */
static enum exchange_outcome handle_changes(struct exchange *exchange)
{
    const enum feed_form form = subscriber_of(exchange)->query.form;
    if (exchange->method == METHOD_HEAD) {
        exchange->response.is_length_only = true;
        exchange->response.length = RESPONSE_LENGTH_UNKNOWN;
        return exchange_respond(exchange, HTTP_OK, form_types[form]);
    }

    /* A stream counts against the limit of subscribers at once, a long poll only if it sleeps. */
    if (form != FEED_POLL && long_poll_admit(exchange) != VARVE_OK)
        return exchange_refuse(exchange);
    return exchange_execute(exchange, open_subscriber, begin_response);
}

static const char *const changes_params[] = {
    "key",       "key64", "prefix", "prefix64", "start",     "start64",
    "end",       "end64", "since",  "initial",  "keys_only", "encoding",
    "heartbeat", "wait",  "limit",  "physical", NULL,
};
const struct route changes_route = {
    .meter = METER_CHANGES,
    .scopes = TOKEN_READ | TOKEN_BACKUP,
    .needs_store = true,
    .needs_barrier = true,
    .params = changes_params,
    .prepare = prepare_changes,
    .handle = handle_changes,
};
