/*
 * The life of a request that is not local. It enters at take_over, and from then on `advance` is
 * its only continuation: every wait ends there, and the request's state says what comes next.
 *
 * A request sleeps (service/http/long_poll.h) while its parts run. Their progress wakes it, and so
 * does the loop's tick. So each state that waits checks its condition again.
 *
 * An attempt that has done nothing is followed by a restart of the whole request. So the next one
 * goes by the newest map and hints, and is served here if the slot has arrived meanwhile.
 */
#include "service/proxy/proxy.h"

#include <assert.h>
#include <stdlib.h>

#include "base/minmax.h"
#include "service/http/long_poll.h"
#include "service/http/range_response.h"
#include "service/http/stream.h"
#include "service/proxy/forward.h"
#include "service/proxy/refusal.h"
#include "service/proxy/response_merge.h"
#include "shards/shards.h"

#define BACKOFF_STEP_MS 20u /* the pause between two attempts grows by this */
#define BACKOFF_MS_MAX 200u

static exchange_then_fn advance;

static enum exchange_outcome enter_state(struct exchange *exchange, enum forward_state state)
{
    exchange->forward->state = state;
    return advance(exchange, VARVE_OK);
}

/* Suspends the request until one of its calls makes progress, or the loop's tick wakes it. */
static enum exchange_outcome wait_for_parts(struct exchange *exchange)
{
    /* Only a request without an alarm has the usual time limit. A subscriber or a read with `wait`
     * must not have that, so it gets an alarm. */
    const uint64_t alarm_ms = exchange->loop->now_ms + FORWARD_SILENT_MS;
    return long_poll_until(exchange, exchange->forward->sleeps ? alarm_ms : 0, advance);
}

/* How an attempt ends */

static bool is_cancelled(struct exchange *exchange)
{
    enum problem_code code;
    return work_is_cancelled(&exchange->work) ||
           (exchange->forward->sleeps && long_poll_is_interrupted(exchange, &code));
}

/* Ends a cancelled request: with the problem that has ended its wait, or else by closing the
 * connection. */
static enum exchange_outcome end_cancelled(struct exchange *exchange)
{
    /* A write may have been applied, so no refusal would be true. A stream has sent its status. */
    enum problem_code code;
    if (exchange->forward->writes || exchange->response.streams ||
        !long_poll_is_interrupted(exchange, &code))
        return EXCHANGE_DROPS;
    return long_poll_refuse(exchange, code);
}

/* Ends the failed attempt, and restarts the request after a pause that grows with each attempt. If
 * the time for retries is up, sends the problem instead, which the caller must have set. */
static enum exchange_outcome retry_or_refuse(struct exchange *exchange)
{
    struct forward *forward = exchange->forward;
    if (forward_is_out_of_time(exchange))
        return exchange_refuse(exchange);

    response_merge_end(forward);
    forward_end_attempt(exchange);
    exchange_forget_attempt(exchange);
    scheduler_forget_waits(&exchange->scheduler);

    forward->retry_at_ms =
        exchange->loop->now_ms + min_u64(forward->attempts * BACKOFF_STEP_MS, BACKOFF_MS_MAX);
    forward->attempts++;
    forward->state = FORWARD_BACKING_OFF;
    return long_poll_until(exchange, forward->retry_at_ms, advance);
}

/* Responds with the part's response. If its body is incomplete, streams that as it arrives. */
static enum exchange_outcome relay(struct exchange *exchange, struct forward_part *part)
{
    if (!forward_take_response(exchange, part)) {
        exchange->forward->state = FORWARD_RELAYING_STREAM;
        (void)stream_follow(exchange, NULL, advance);
    }
    return exchange_respond(exchange, part->call.http_status, NULL);
}

static enum exchange_outcome handle_failure(struct exchange *exchange, struct forward_part *part)
{
    const enum forward_action action = forward_classify_failure(exchange, part);
    if (action == FORWARD_RELAY)
        return relay(exchange, part);
    if (action == FORWARD_RETRY)
        return retry_or_refuse(exchange);
    return exchange_refuse(exchange);
}

/* Sending */

/* Waits for the responses if all parts were started (`status`), and otherwise sends the problem.
 * Nothing leaves this node before the loop runs the calls, so a refusal is still true. */
static enum exchange_outcome finish_sending(struct exchange *exchange, enum varve_status status)
{
    if (status == VARVE_OK)
        return enter_state(exchange, FORWARD_AWAITING_HEADERS);
    forward_end_attempt(exchange);
    return exchange_refuse(exchange);
}

static enum exchange_outcome send_to_owner(struct exchange *exchange)
{
    struct shard owner;
    if (forward_find_owner(exchange, &owner) != VARVE_OK) {
        (void)problem_set(&exchange->problem, PROBLEM_GROUP_UNAVAILABLE,
                          "this node does not know of a group that serves the slot; see /health");
        return retry_or_refuse(exchange);
    }
    return finish_sending(exchange, forward_to_one(exchange, &owner));
}

/* Sends the request to every group that owns slots, including this node's own. */
static enum exchange_outcome send_to_all(struct exchange *exchange)
{
    struct shard_names owners;
    const enum varve_status status = shards_list_owners(exchange->loop->service->shards, &owners);
    if (status != VARVE_OK)
        return exchange_fail(exchange, status);

    /* Do not begin a range deletion while some group is known to be unable to do its part, or the
     * range would be deleted only in part. */
    const bool is_down = owners.down[0] != '\0', is_moving = owners.moving[0] != '\0';
    if (exchange->forward->combine == COMBINE_DELETE_EVERYWHERE && (is_down || is_moving)) {
        (void)problem_set(&exchange->problem, PROBLEM_GROUP_UNAVAILABLE,
                          "group %s %s, so nothing was deleted",
                          is_down ? owners.down : owners.moving,
                          is_down ? "is down" : "is involved in a slot move");
        return retry_or_refuse(exchange);
    }
    return finish_sending(exchange, forward_to_each(exchange, &owners));
}

/* Combining the responses */

/* Begins to merge the successful responses of all groups to a range request. A page or count is
 * merged in memory, and a stream while it is sent. */
static enum exchange_outcome begin_merge(struct exchange *exchange)
{
    /* If slots have moved between the groups' reads, keys could be missing or appear twice. */
    if (!response_merge_covers_all_slots(exchange->forward)) {
        (void)problem_set(&exchange->problem, PROBLEM_GROUP_UNAVAILABLE,
                          "some slots have two owners or none; see varve cluster status");
        return retry_or_refuse(exchange);
    }
    if (response_merge_begin(exchange) != VARVE_OK)
        return exchange_refuse(exchange);
    if (exchange->range_form != RANGE_STREAM)
        return enter_state(exchange, FORWARD_CHOOSING_PAGES);

    exchange->response.has_revision = true;
    exchange->response.revision = exchange->scan->revision;
    exchange->forward->state = FORWARD_MERGING_STREAMS;
    return stream_follow(exchange, representation_types[REPRESENTATION_NDJSON], advance);
}

/* Decides how to respond, once the response headers of the groups are there. `failed` is the first
 * part (the call to one group) that has failed, or NULL. */
static enum exchange_outcome combine_responses(struct exchange *exchange,
                                               struct forward_part *failed)
{
    struct forward *forward = exchange->forward;

    /* Never retry a range deletion that any group may have committed. A second one in that group
     * could delete keys that were written in between. */
    if (forward->combine == COMBINE_DELETE_EVERYWHERE &&
        (failed == NULL || response_merge_may_have_deleted(forward)))
        return response_merge_respond_deletion(exchange);

    if (failed != NULL)
        return handle_failure(exchange, failed);
    if (forward->combine != COMBINE_RELAY)
        return begin_merge(exchange);
    assert(forward->count == 1);
    return relay(exchange, &forward->parts[0]);
}

/* Has the stream's chunk sent, or waits if it is empty and more follows. `status` is the result of
 * filling it. A failure closes the connection, so the client sees that the end is missing. */
static enum exchange_outcome send_chunk(struct exchange *exchange, enum varve_status status)
{
    if (status != VARVE_OK && status != VARVE_END)
        return EXCHANGE_DROPS;
    exchange->stream.ended = status == VARVE_END;
    if (stream_chunk(exchange)->size == 0 && !exchange->stream.ended)
        return wait_for_parts(exchange);
    return EXCHANGE_DONE;
}

/* Waits until the bodies of all groups have arrived, and then merges them. Long bodies are merged
 * on a worker thread, so that they do not block the event loop. */
static enum exchange_outcome merge_when_complete(struct exchange *exchange)
{
    struct forward *forward = exchange->forward;
    for (size_t i = 0; i < forward->count; i++) {
        if (forward->parts[i].call.state == PEER_CALL_RUNS)
            return wait_for_parts(exchange);
    }

    /* All calls have ended, so the loop does not touch the parts while a worker reads them. */
    forward->state = FORWARD_MERGED;
    if (response_merge_is_long(forward->merge))
        return exchange_work(exchange, THREAD_JOB_HIGH, response_merge_bodies, advance);
    return advance(exchange, response_merge_bodies(exchange));
}

/* Runs the state machine of a request that is forwarded to other groups, until it has to wait or
 * has a response. Every wait continues here. `status` is the result of a wait for memory or of
 * response_merge_bodies, and otherwise VARVE_OK. A "part" is the call to one group. */
static enum exchange_outcome advance(struct exchange *exchange, enum varve_status status)
{
    struct forward *forward = exchange->forward;
    if (status == VARVE_OK && is_cancelled(exchange))
        return end_cancelled(exchange);
    forward_check_silence(exchange);
    struct forward_part *failed = forward_find_failure(forward);

    switch (forward->state) {
    /* Every attempt begins with these two states. A short response or a deletion ends there. */
    case FORWARD_SENDING:
        if (forward->combine == COMBINE_RELAY)
            return send_to_owner(exchange);
        return send_to_all(exchange);
    case FORWARD_AWAITING_HEADERS:
        if (!forward_has_headers(forward))
            return wait_for_parts(exchange);
        return combine_responses(exchange, failed);

    /* A stream comes here for each chunk. Its header is sent, so there is no further attempt. */
    case FORWARD_RELAYING_STREAM:
        return send_chunk(exchange, forward_take_chunk(forward, stream_chunk(exchange)));
    case FORWARD_MERGING_STREAMS:
        return send_chunk(exchange, response_merge_fill_chunk(exchange, stream_chunk(exchange)));

    /* A page or a count of all groups is merged in memory, in four steps. */
    case FORWARD_CHOOSING_PAGES:
        if (failed != NULL)
            return handle_failure(exchange, failed);
        status = response_merge_choose_pages(exchange);
        if (status == VARVE_OK)
            return enter_state(exchange, FORWARD_RESERVING_MEMORY);
        if (status == VARVE_PAUSED) /* the first keys have not all arrived */
            return wait_for_parts(exchange);
        break;
    case FORWARD_RESERVING_MEMORY:
        if (status == VARVE_OK) /* otherwise the wait for memory has failed */
            status = response_merge_reserve(exchange);
        if (status == VARVE_OK)
            return enter_state(exchange, FORWARD_AWAITING_BODIES);
        if (status == VARVE_PAUSED) /* the memory is not free yet */
            return exchange_enqueue(exchange, /* until_ms */ 0, advance);
        break;
    case FORWARD_AWAITING_BODIES:
        if (failed != NULL)
            return handle_failure(exchange, failed);
        return merge_when_complete(exchange);
    case FORWARD_MERGED:
        return range_respond(exchange, status);

    /* After a failed attempt the handler runs again, and may lead back to take_over. */
    case FORWARD_BACKING_OFF:
        if (exchange->loop->now_ms < forward->retry_at_ms) /* woken early */
            return long_poll_until(exchange, forward->retry_at_ms, advance);
        return exchange_handle(exchange);
    }
    return exchange_fail(exchange, status);
}

/* The hooks */

static enum exchange_outcome begin_attempt(struct exchange *exchange, enum route_combine how)
{
    if (forward_begin_attempt(exchange) != VARVE_OK)
        return exchange_refuse(exchange);
    exchange->forward->combine = how;
    return enter_state(exchange, FORWARD_SENDING);
}

/* Handles a request that this node's group cannot serve alone: forwards it to the group that owns
 * its keys, sends it to all groups, or refuses it. */
static enum exchange_outcome take_over(struct exchange *exchange)
{
    struct routing *routing = &exchange->work.routing;

    /* Ask the scheduler first: it may have the request wait for a newer slot map or for the end of
     * a move, after which it may be local. If VARVE_MOVED stands, it is not. */
    enum varve_status status = VARVE_MOVED;
    const enum scheduler_action action = scheduler_decide(&exchange->scheduler, &status);
    if (action != SCHEDULER_FINISH || status != VARVE_MOVED)
        return exchange_dispatch(exchange, action, status);

    if (routing_is_forwarded(routing)) /* one other group can serve it */
        return begin_attempt(exchange, COMBINE_RELAY);

    /* What is left can be served only if it is a range whose route can combine the responses of all
     * groups. It is not possible to wait for a change in all of them, so `wait` is refused. */
    const enum route_combine how = exchange->route->combine;
    const bool can_ask_all_groups =
        routing->refusal == REFUSAL_NEEDS_GROUP && routing->may_forward && how != COMBINE_RELAY;
    if (!can_ask_all_groups || exchange->long_poll.until_ms != 0)
        return refusal_respond(exchange);

    /* HEAD of a count or stream reads no keys, so it needs no other group. Without `has_range`, the
     * response does not claim to cover any slots. */
    if (exchange->method == METHOD_HEAD && exchange->range_form != RANGE_PAGE) {
        exchange_forget_attempt(exchange);
        routing->has_range = false;
        return range_respond_head(exchange);
    }
    return begin_attempt(exchange, how);
}

static void free_forward(struct exchange *exchange)
{
    response_merge_end(exchange->forward);
    forward_end_attempt(exchange);
    free(exchange->forward);
    exchange->forward = NULL;
}

static bool run_calls(struct event_loop *loop)
{
    struct peer_calls *calls = http_loop_of(loop)->peer_calls;
    return calls != NULL && peer_calls_run(calls);
}

static void close_calls(struct event_loop *loop)
{
    peer_calls_free(http_loop_of(loop)->peer_calls);
}

const struct proxy_hooks proxy_hooks = {
    .take_over = take_over,
    .release = free_forward,
    .run_calls = run_calls,
    .close_calls = close_calls,
};
