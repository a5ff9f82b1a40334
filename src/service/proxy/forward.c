/* A part's call wakes the request (service/http/long_poll.h) whenever it has made progress. */
#include "service/proxy/forward.h"

#include <assert.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/minmax.h"
#include "cluster/cluster.h"
#include "os/clock.h"
#include "os/env.h"
#include "service/config/current_settings.h"
#include "service/http/long_poll.h"
#include "json/scanner.h"

/* Idle connections to other nodes are limited to one in this many of the allowed connections. */
#define IDLE_CONNECTIONS_FRACTION 8u
#define PEER_TOKEN_BYTES_MAX 4096u /* of its file */

static struct shards *shards_of(const struct exchange *exchange)
{
    return exchange->loop->service->shards;
}

static uint64_t timeout_ms_of(const struct exchange *exchange)
{
    return exchange->loop->service->config->cluster_timeout_ms;
}

void forward_end_attempt(struct exchange *exchange)
{
    struct forward *forward = exchange->forward;
    for (size_t i = 0; i < forward->count; i++) {
        peer_call_deinit(&forward->parts[i].call);
        quota_reduce(exchange->work.quotas, forward->resource, &forward->parts[i].quota, 0);
    }
    work_release(&exchange->work, RESOURCE_CONNECTIONS);
    free(forward->parts);
    forward->parts = NULL;
    forward->count = 0;
    exchange->is_proxied = false;
}

/* What has become of a part */

static bool has_failed(const struct forward_part *part)
{
    return part->call.state == PEER_CALL_FAILED || part->call.http_status >= 400;
}

/* Returns whether the proxy can act on the part: its call has ended, or the header of a long
 * response has arrived. A short response is awaited to its end, so that it can still be dropped for
 * another attempt. */
static bool has_outcome(const struct forward_part *part)
{
    return part->call.state != PEER_CALL_RUNS ||
           (part->call.http_status != 0 && part->call.length > LIMIT_UNCHARGED_BYTES);
}

struct forward_part *forward_find_failure(const struct forward *forward)
{
    for (size_t i = 0; i < forward->count; i++) {
        if (has_outcome(&forward->parts[i]) && has_failed(&forward->parts[i]))
            return &forward->parts[i];
    }
    return NULL;
}

/* Returns a string member of the problem document in the part's response, or an empty slice. */
static struct varve_slice problem_member(const struct forward_part *part, const char *name)
{
    if (part->call.state != PEER_CALL_DONE || part->call.http_status < 400)
        return (struct varve_slice){0};
    return scanner_string_content(scanner_find_member(buf_slice(&part->call.body), name));
}

/* Returns whether the part's response is the problem `code`. A response to HEAD has no body, so it
 * matches every code with its HTTP status. */
static bool has_problem_code(const struct forward_part *part, enum problem_code code)
{
    /* Compare the status too: a lock's 423 or 409 has a stored value as its body, which may look
     * like any problem. */
    const struct problem wanted = {.code = code};
    return (int)part->call.http_status == problem_http_status(&wanted) &&
           (part->is_head || slice_is(problem_member(part, "code"), problem_code_text(code)));
}

bool forward_is_in_doubt(const struct forward *forward, const struct forward_part *part)
{
    if (part->call.state != PEER_CALL_DONE)
        return forward->writes && part->call.is_sent;
    return forward->writes && has_problem_code(part, PROBLEM_OUTCOME_UNKNOWN);
}

/* Returns whether the node has done nothing, and another node or a later attempt may do better. */
static bool is_refused_for_now(const struct forward_part *part)
{
    static const enum problem_code codes[] = {
        PROBLEM_SLOT_MOVING, PROBLEM_RECOVERING,           PROBLEM_NO_QUORUM,
        PROBLEM_DRAINING,    PROBLEM_TOO_MANY_CONNECTIONS, PROBLEM_GROUP_UNAVAILABLE,
    };
    for (size_t i = 0; i < ARRAY_COUNT(codes); i++) {
        if (has_problem_code(part, codes[i]))
            return true;
    }
    return false;
}

/* Waiting */

static bool is_healthy(const struct shard *shard, const char *url)
{
    for (unsigned i = 0; i < shard->healthy_count; i++) {
        if (strcmp(shard->group.nodes[i].url, url) == 0)
            return true;
    }
    return false;
}

/* Returns whether another group has claimed the request's slot since the part was sent. */
static bool has_new_owner(struct exchange *exchange, const struct forward_part *part)
{
    const struct routing *routing = &exchange->work.routing;
    struct shard owner;
    return routing->refusal == REFUSAL_WRONG_GROUP &&
           shards_locate(shards_of(exchange), routing->slot, &owner) == VARVE_OK &&
           strcmp(owner.group.name, part->group) != 0;
}

/* Fails the part's call if its node has sent nothing for too long. A count or a waiting read may
 * rightly be silent for long, so a node is awaited for as long as it passes its health checks. */
static void give_up_if_silent(struct exchange *exchange, struct forward_part *part)
{
    struct forward *forward = exchange->forward;
    const struct peer_call *call = &part->call;
    const uint64_t silent_ms = left_of(exchange->loop->now_ms, call->heard_ms);
    if (call->state != PEER_CALL_RUNS || call->is_paused || silent_ms < FORWARD_SILENT_MS)
        return;

    struct shard shard = {0};
    if (shards_find(shards_of(exchange), varve_slice_str(part->group), &shard) != VARVE_OK)
        shard.healthy_count = 0;
    if (is_healthy(&shard, part->url)) {
        /* A request that waits for changes may outlast the deadline for retries. Move that along,
         * so that there is still time to retry if the node fails later. */
        if (forward->sleeps)
            forward->until_ms = exchange->loop->now_ms + timeout_ms_of(exchange);
        return;
    }

    /* The node is unhealthy. Give up at the timeout, or earlier if another node can safely serve
     * the request, or if other requests wait for the memory that this one holds. A large body may
     * have used up the request's time on a slow link, so only silence counts for that. */
    const bool has_no_response = call->http_status == 0;
    const bool is_timed_out =
        silent_ms >= timeout_ms_of(exchange) ||
        (has_no_response && !call->has_large_body && forward_is_out_of_time(exchange));
    const bool can_go_elsewhere = has_no_response && !forward_is_in_doubt(forward, part) &&
                                  (shard.healthy_count > 0 || has_new_owner(exchange, part));
    if (is_timed_out || can_go_elsewhere ||
        quota_is_awaited(exchange->work.quotas, RESOURCE_FORWARDED,
                         &exchange->work.held[RESOURCE_FORWARDED]))
        peer_call_give_up(&part->call,
                          "the node is not responding and is failing its health checks");
}

void forward_check_silence(struct exchange *exchange)
{
    for (size_t i = 0; i < exchange->forward->count; i++)
        give_up_if_silent(exchange, &exchange->forward->parts[i]);
}

bool forward_has_headers(const struct forward *forward)
{
    /* One failure decides a read. A write waits for all parts, because the client has to learn what
     * each group has done. */
    if (!forward->writes && forward_find_failure(forward) != NULL)
        return true;
    for (size_t i = 0; i < forward->count; i++) {
        if (!has_outcome(&forward->parts[i]))
            return false;
    }
    return true;
}

/* Relaying */

enum varve_status forward_take_chunk(struct forward *forward, struct buf *chunk)
{
    assert(chunk->size == 0);
    struct peer_call *call = &forward->relayed->call;
    const bool is_last = call->state == PEER_CALL_DONE;

    /* Swap the buffers instead of copying. That makes room, so a paused transfer can resume. */
    const struct buf empty = *chunk;
    *chunk = call->body;
    call->body = empty;
    peer_call_consume(call, 0);

    if (chunk->size == 0 && call->state == PEER_CALL_FAILED)
        return status_raise(VARVE_UNREACHABLE);
    return is_last ? VARVE_END : VARVE_OK;
}

bool forward_take_response(struct exchange *exchange, struct forward_part *part)
{
    struct response *response = &exchange->response;
    struct peer_call *call = &part->call;
    exchange->forward->relayed = part;
    response->relayed_fields = buf_slice(&call->fields);

    /* A 204 has neither a length nor a body. */
    const size_t length = call->http_status == HTTP_NO_CONTENT ? 0 : call->length;
    response->length = length != PEER_CALL_LENGTH_UNKNOWN ? length : RESPONSE_LENGTH_UNKNOWN;

    bool is_complete = true;
    if (exchange->method == METHOD_HEAD || call->http_status == HTTP_NOT_MODIFIED) {
        response->is_length_only = true;
    } else if (call->body.size == length) { /* the whole body is here, so move it over */
        buf_deinit(&response->body);
        response->body = call->body;
        call->body = (struct buf){0};
    } else {
        is_complete = false;
    }

    /* Once the call has ended, libcurl no longer reads the request's body, so free it early. A
     * request whose response is relayed is never restarted. */
    if (call->state == PEER_CALL_DONE) {
        buf_deinit(&exchange->body);
        exchange_reduce_body(exchange);
    }
    return is_complete;
}

/* Failures */

enum forward_action forward_classify_failure(struct exchange *exchange,
                                             const struct forward_part *part)
{
    struct forward *forward = exchange->forward;
    struct routing *routing = &exchange->work.routing;
    const bool is_lost = part->call.state == PEER_CALL_FAILED; /* no complete response */

    /* The node may have applied the write, so it must not be sent again. */
    if (is_lost && forward_is_in_doubt(forward, part)) {
        (void)problem_set(&exchange->problem, PROBLEM_OUTCOME_UNKNOWN,
                          "the write was sent to group %s, but there was no response: %s",
                          part->group, part->call.failure);
        return FORWARD_REFUSE;
    }

    /* The group does not own the slot. Retry with the group that its response names, after checking
     * this node's own map, which may be outdated too. But if the client has chosen the group
     * itself, it gets the 421. */
    if (has_problem_code(part, PROBLEM_WRONG_GROUP) && routing->group.data == NULL) {
        const struct varve_slice hint = problem_member(part, "group");
        snprintf(forward->hint, sizeof forward->hint, "%.*s", (int)hint.size, hint.data);
        routing->doubts_hints = true;
        (void)problem_set(&exchange->problem, PROBLEM_GROUP_UNAVAILABLE,
                          "no group serves the key's slot; see varve cluster status");
        return FORWARD_RETRY;
    }

    /* The client gets a permanent error as it is, and also slot_moving once the time is up. */
    if (!is_lost && !is_refused_for_now(part))
        return FORWARD_RELAY;
    if (!is_lost && forward_is_out_of_time(exchange) && has_problem_code(part, PROBLEM_SLOT_MOVING))
        return FORWARD_RELAY;

    /* The failure is temporary. Name the group in the problem, or an error such as no_quorum would
     * seem to be about this node. */
    const struct varve_slice reason =
        is_lost ? varve_slice_str(part->call.failure) : problem_member(part, "detail");
    (void)problem_set(&exchange->problem, PROBLEM_GROUP_UNAVAILABLE, "group %s: %.*s", part->group,
                      (int)reason.size, reason.size > 0 ? (const char *)reason.data : "");
    return FORWARD_RETRY;
}

/* Sending */

static enum varve_status add_field(struct buf *out, const char *name, struct varve_slice value)
{
    if (value.size > 0)
        RETURN_UNLESS_OK(buf_append_format(out, "%s: %.*s", name, (int)value.size, value.data));
    else /* libcurl leaves out a field without a value, unless it ends with a semicolon */
        RETURN_UNLESS_OK(buf_append_format(out, "%s;", name));
    return buf_append_byte(out, '\0');
}

/* Appends the field with this node's own token, for a stream that it merges with others. The owner
 * then lets that stream wait for its turn. The token grants the request nothing. */
static enum varve_status add_peer_token(const struct exchange *exchange, struct buf *out)
{
    /* A file that cannot be read is left to the monitors, which read it too, and log that. */
    const char *path = cluster_get_options(exchange->loop->service->cluster)->peer_token_file;
    struct buf text = {0};
    size_t size = 0; /* of the token, which ends before the first blank or control character */
    if (path[0] != '\0' &&
        env_read_file(env_posix(), path, PEER_TOKEN_BYTES_MAX, &text) == VARVE_OK) {
        while (size < text.size && text.data[size] > ' ')
            size++;
    }

    const enum varve_status status =
        add_field(out, "X-Varve-Peer-Token", varve_slice_of(text.data, size));
    buf_deinit(&text);
    return status;
}

/* Appends the header fields for a request to `group`, each ended by a NUL. Only those of the
 * client's fields that affect the response are passed on, as this node has checked origin, framing
 * and digests. The client's own token is among them, so forwarding grants nothing.
 * `is_one_of_many`: the response will be merged with those of other groups. */
static enum varve_status write_fields(const struct exchange *exchange, const char *group,
                                      bool is_one_of_many, struct buf *out)
{
    static const struct {
        const char *name;
        enum field field;
        bool is_for_whole; /* it applies to the merged response, not to one group's */
    } passed[] = {
        {"Authorization", FIELD_AUTHORIZATION}, {"Accept", FIELD_ACCEPT},
        {"Content-Type", FIELD_CONTENT_TYPE},   {"Last-Event-ID", FIELD_LAST_EVENT_ID},
        {"If-Match", FIELD_IF_MATCH, true},     {"If-None-Match", FIELD_IF_NONE_MATCH, true},
        {"Range", FIELD_RANGE, true},           {"If-Range", FIELD_IF_RANGE, true},
    };
    /* The other node must not forward the request again. A name with only a colon keeps libcurl
     * from adding a field of its own. */
    static const char always[] = "X-Varve-Forward: no\0Expect:";
    static const char no_type[] = "Content-Type:";
    const struct fields *fields = &exchange->fields;

    RETURN_UNLESS_OK(buf_append(out, always, sizeof always));
    if (fields_find(fields, FIELD_CONTENT_TYPE) == NULL)
        RETURN_UNLESS_OK(buf_append(out, no_type, sizeof no_type));
    RETURN_UNLESS_OK(add_field(out, "X-Varve-Group", varve_slice_str(group)));
    RETURN_UNLESS_OK(add_field(out, "X-Request-Id", varve_slice_str(exchange->id.text)));
    if (is_one_of_many && !exchange->forward->writes && exchange->range_form == RANGE_STREAM)
        RETURN_UNLESS_OK(add_peer_token(exchange, out));

    for (size_t i = 0; i < ARRAY_COUNT(passed); i++) {
        if (is_one_of_many && passed[i].is_for_whole)
            continue;
        for (const struct header *header = fields_find(fields, passed[i].field); header != NULL;
             header = fields_next(fields, passed[i].field, header))
            RETURN_UNLESS_OK(add_field(out, passed[i].name, slice_trim(header->value)));
    }
    return VARVE_OK;
}

/* Appends the client's `query`, which begins with its question mark. Replaces `wait` by the
 * seconds that are left of it, rounded up, because the request may have waited already, here or in
 * an earlier attempt. */
static enum varve_status write_query(struct exchange *exchange, struct varve_slice query,
                                     struct buf *out)
{
    const uint64_t until_ms =
        exchange->long_poll.until_ms; /* the end of `wait`; 0: there is none */
    const uint64_t left_s = (left_of(until_ms, monotonic_ms() + 1) + 999) / 1000;
    while (query.size > 0) {
        /* `param` includes the '?' or '&' before it. */
        const uint8_t *next = memchr(query.data + 1, '&', query.size - 1);
        const struct varve_slice param =
            varve_slice_of(query.data, next != NULL ? (size_t)(next - query.data) : query.size);
        const struct varve_slice text = slice_skip(param, 1);

        if (until_ms != 0 && slice_begins(text, varve_slice_str("wait=")))
            RETURN_UNLESS_OK(buf_append_format(out, "%cwait=%" PRIu64, param.data[0], left_s));
        else
            RETURN_UNLESS_OK(buf_append_slice(out, param));
        query = slice_skip(query, param.size);
    }
    return VARVE_OK;
}

/* Appends the client's request target without scheme and host. Adds `added_group` as the parameter
 * `group`, unless it is NULL. */
static enum varve_status write_target(struct exchange *exchange, const char *added_group,
                                      struct buf *out)
{
    const struct varve_slice raw = buf_slice(&exchange->raw_target), path = exchange->target.path;
    const struct varve_slice target = slice_skip(raw, (size_t)(path.data - raw.data));
    RETURN_UNLESS_OK(buf_append_slice(out, path));
    RETURN_UNLESS_OK(write_query(exchange, slice_skip(target, path.size), out));
    if (added_group == NULL)
        return VARVE_OK;
    return buf_append_format(out, "%cgroup=%s", target.size > path.size ? '&' : '?', added_group);
}

/* Returns the URL of the group's node for this attempt. First attempts all go to the same healthy
 * node, so that few connections are needed. Further attempts go to the other healthy nodes, and
 * then to the rest. */
static const char *choose_node(const struct exchange *exchange, const struct shard *shard)
{
    uint64_t index = exchange->forward->attempts % shard->group.node_count;
    if (index < shard->healthy_count)
        index = (index + exchange->loop->service->random % SLOT_NODES_MAX) % shard->healthy_count;
    return shard->group.nodes[index].url;
}

/* Reserves one unit of `forward->resource` for the part, and returns false if none is left. It is
 * charged to the part's group, or if that has used up its share, to the client's token. So a group
 * that hangs cannot block requests to other groups, and a greedy token cannot block other
 * tokens. */
static bool take_part_quota(struct exchange *exchange, struct forward_part *part)
{
    struct quotas *quotas = exchange->work.quotas;
    const enum resource resource = exchange->forward->resource;
    const char *token = exchange->access.name;
    if (exchange->forward->sleeps) /* a subscriber or waiting read is charged to its token */
        return quota_take(quotas, resource, token, &part->quota, 1, NULL);

    char group[TOKEN_NAME_BYTES];
    snprintf(group, sizeof group, "group:%s", part->group);
    if (token[0] == '\0') /* the server has no tokens */
        return quota_take(quotas, resource, group, &part->quota, 1, NULL);

    /* With a waiter instead of NULL, a failure of the first try is not counted as a refusal. */
    struct quota_waiter unused;
    return quota_take(quotas, resource, group, &part->quota, 1, &unused) ||
           quota_take(quotas, resource, token, &part->quota, 1, NULL);
}

/* Reserves what a part needs: its unit of `forward->resource`, and one of its token's connections.
 * Fails at once if either is used up, because waiting would tie up the client's connection. On
 * failure the problem is set. */
static enum varve_status admit_part(struct exchange *exchange, struct forward_part *part)
{
    struct work *work = &exchange->work;
    const struct forward *forward = exchange->forward;
    if (!take_part_quota(exchange, part))
        return exchange_set_busy(exchange, forward->resource);
    if (!quota_take(work->quotas, RESOURCE_CONNECTIONS, exchange->access.name,
                    &work->held[RESOURCE_CONNECTIONS], forward->count, NULL))
        return exchange_set_busy(exchange, RESOURCE_CONNECTIONS);
    return VARVE_OK;
}

/* Adds a part to the attempt, and starts its call to a node of the group `shard`. `is_one_of_many`:
 * the response will be merged with those of other groups. On failure the problem is set. */
static enum varve_status start_part(struct exchange *exchange, const struct shard *shard,
                                    bool is_one_of_many)
{
    struct forward *forward = exchange->forward;
    struct forward_part *part = &forward->parts[forward->count++];
    snprintf(part->group, sizeof part->group, "%s", shard->group.name);
    snprintf(part->url, sizeof part->url, "%s", choose_node(exchange, shard));
    part->call = (struct peer_call){
        .wake = long_poll_wake, .context = exchange, .body_limit = LIMIT_UNCHARGED_BYTES};
    RETURN_UNLESS_OK(admit_part(exchange, part));

    struct buf target = {0}, fields = {0};
    enum varve_status status = write_target(exchange, is_one_of_many ? part->group : NULL, &target);
    if (status == VARVE_OK)
        status = write_fields(exchange, part->group, is_one_of_many, &fields);

    /* A merge needs the bodies of its parts, even if the client has sent HEAD. */
    struct peer_request request = {
        .method = is_one_of_many && !forward->writes ? "GET" : exchange->method_text,
        .url = part->url,
        .target = buf_slice(&target),
        .fields = buf_slice(&fields),
        .writes = forward->writes,
    };
    part->is_head = strcmp(request.method, "HEAD") == 0;
    if (exchange->route->takes_body) /* an empty body needs data too, as NULL means "no body" */
        request.body = exchange->body.size > 0 ? buf_slice(&exchange->body) : varve_slice_str("");
    if (status == VARVE_OK)
        peer_call_start(http_loop_of(exchange->loop)->peer_calls, &request, &part->call);

    buf_deinit(&target);
    buf_deinit(&fields);
    if (status != VARVE_OK)
        return exchange_set_status(exchange, status);
    return VARVE_OK;
}

/* Creates the event loop's HTTP client for calls to other nodes, unless it exists already. */
static enum varve_status open_peer_calls(struct event_loop *loop)
{
    struct http_loop *http = http_loop_of(loop);
    const struct service *service = loop->service;
    if (http->peer_calls != NULL)
        return VARVE_OK;

    /* An idle connection is reused only for half of the idle timeout. Otherwise the other node
     * might just be closing it, and a write on it would have an unknown outcome. */
    const struct peer_calls_options options = {
        .ca_file = settings_of_cluster(service->config, loop->settings->credentials).peer_ca_file,
        .own_url = service->config->peer_url,
        .insecure = service->config->insecure,
        .idle_max = loop->settings->config.max_connections / IDLE_CONNECTIONS_FRACTION /
                        service->loop_count +
                    1,
        .idle_ms = loop->settings->config.idle_timeout_ms / 2,
    };
    RETURN_UNLESS_OK(peer_calls_new(&options, &http->peer_calls));
    loop->peer_fd = peer_calls_fd(http->peer_calls);
    return VARVE_OK;
}

static struct forward *forward_new(struct exchange *exchange)
{
    struct forward *forward = calloc(1, sizeof *forward);
    if (forward == NULL)
        return NULL;
    forward->writes = exchange->method != METHOD_GET && exchange->method != METHOD_HEAD;
    forward->sleeps = exchange->long_poll.until_ms != 0 || exchange->route->meter == METER_CHANGES;
    forward->resource = forward->sleeps ? RESOURCE_SUBSCRIBERS : RESOURCE_FORWARDS;
    forward->until_ms = exchange->loop->now_ms + timeout_ms_of(exchange);
    shards_count_forward(shards_of(exchange));
    return forward;
}

enum varve_status forward_begin_attempt(struct exchange *exchange)
{
    struct work *work = &exchange->work;
    enum varve_status status = open_peer_calls(exchange->loop);
    if (exchange->forward == NULL)
        exchange->forward = forward_new(exchange);
    struct forward *forward = exchange->forward;
    if (forward == NULL)
        return exchange_set_status(exchange, status_raise(VARVE_NO_MEMORY));
    if (status != VARVE_OK)
        return exchange_set_status(exchange, status);

    /* Release the resources of the local attempt. Requests from other nodes may wait for them, and
     * two nodes could then deadlock. So a large body is charged to RESOURCE_FORWARDED instead; it
     * usually is already, unless the slot has moved while it was received. */
    const size_t size = exchange_body_bytes(exchange);
    exchange_forget_attempt(exchange);
    quota_set(work->quotas, RESOURCE_FORWARDED, exchange->access.name,
              &work->held[RESOURCE_FORWARDED], size > LIMIT_UNCHARGED_BYTES ? size : 0);
    work_release_from(work, RESOURCE_SMALL_BODIES);

    if (forward->sleeps) /* it counts against the limit of subscribers and waiting reads */
        return long_poll_admit(exchange);
    return VARVE_OK;
}

enum varve_status forward_find_owner(struct exchange *exchange, struct shard *ret_shard)
{
    const struct routing *routing = &exchange->work.routing;
    char *hint = exchange->forward->hint;
    if (routing->refusal == REFUSAL_OTHER_GROUP) /* the client has named the group */
        return shards_find(shards_of(exchange), routing->group, ret_shard);

    /* Prefer the group that the last 421 has named, unless it is unknown or this node's own. */
    const bool has_hint =
        strcmp(hint, exchange->loop->service->config->cluster) != 0 &&
        shards_find(shards_of(exchange), varve_slice_str(hint), ret_shard) == VARVE_OK;
    hint[0] = '\0';
    if (has_hint)
        return VARVE_OK;
    return shards_locate(shards_of(exchange), routing->slot, ret_shard);
}

/* Makes room for the `count` parts of a new attempt. On failure the problem is set. */
static enum varve_status allocate_parts(struct exchange *exchange, size_t count)
{
    assert(exchange->forward->count == 0); /* forward_end_attempt has ended the last attempt */
    exchange->forward->parts = calloc(max_u64(count, 1), sizeof(struct forward_part));
    if (exchange->forward->parts == NULL)
        return exchange_set_status(exchange, status_raise(VARVE_NO_MEMORY));
    exchange->is_proxied = true;
    return VARVE_OK;
}

enum varve_status forward_to_one(struct exchange *exchange, const struct shard *shard)
{
    RETURN_UNLESS_OK(allocate_parts(exchange, 1));
    return start_part(exchange, shard, /* is_one_of_many */ false);
}

enum varve_status forward_to_each(struct exchange *exchange, const struct shard_names *groups)
{
    RETURN_UNLESS_OK(allocate_parts(exchange, groups->count));
    for (unsigned i = 0; i < groups->count; i++) {
        struct shard shard;
        if (shards_find(shards_of(exchange), varve_slice_str(groups->names[i]), &shard) != VARVE_OK)
            return exchange_set_status(exchange, VARVE_BUSY); /* the map has just changed */
        RETURN_UNLESS_OK(start_part(exchange, &shard, /* is_one_of_many */ true));
    }
    return VARVE_OK;
}
