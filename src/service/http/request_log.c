/* A request whose client has gone is logged too. It may have written, and a client that gives up is
 * the usual end of a slow request. By then libmicrohttpd has freed its memory for the request. */
#include "service/http/request_log.h"

#include <string.h>

#define STATUS_CLIENT_GONE 499u /* as in the log of nginx */

/* Returns the key in the request's target, or else the beginning of its range, or NULL. */
static const struct varve_slice *find_key_in_target(const struct exchange *exchange)
{
    static const char *const names[] = {"key", "key64", "prefix", "prefix64", "start", "start64"};
    const struct target *target = &exchange->target;
    const enum meter_route route = exchange->route != NULL ? exchange->route->meter : METER_OTHER;

    /* In other paths, such as /kv/batch and /kv/range, the last part only looks like a key. */
    if (target->key.size > 0 && (route == METER_KEY || route == METER_RAW))
        return &target->key;
    for (size_t i = 0; i < ARRAY_COUNT(names); i++) {
        const struct query_param *param = query_find(&target->query, names[i]);
        if (param != NULL)
            return &param->value;
    }
    return NULL;
}

/* Returns the key without any token in it. A client that confuses & and ? has its token there. */
static struct varve_slice without_token(struct varve_slice key)
{
    static const char name[] = TARGET_TOKEN_PARAM "=";
    const uint8_t *at = key.size > 0 ? memmem(key.data, key.size, name, strlen(name)) : NULL;
    return at != NULL ? varve_slice_of(key.data, (size_t)(at - key.data) + strlen(name)) : key;
}

/* Returns the keys for the request's log line: that of its target, or those that a POST has
 * written. The result may borrow `room`. */
static struct logger_keys find_keys(const struct exchange *exchange, struct varve_slice *room)
{
    const struct varve_slice *in_target = find_key_in_target(exchange);
    if (in_target != NULL) {
        *room = without_token(*in_target);
        return (struct logger_keys){room, 1};
    }
    if (exchange->method != METHOD_POST || !exchange->logs_keys)
        return (struct logger_keys){0};

    /* A batch and POST /set have their keys in the body, so those that they write are named. */
    const struct transaction_write *writes = (const void *)exchange->transaction.writes.data;
    const size_t count = transaction_write_count(&exchange->transaction);
    return (struct logger_keys){count > 0 ? &writes->key : NULL, count, sizeof *writes};
}

/* Returns the target as it was sent, or without all that may be a key. */
static struct varve_slice describe_target(const struct exchange *exchange)
{
    const struct route *route = exchange->route;
    if (config_logs_keys(&exchange->loop->settings->config))
        return target_for_log(buf_slice(&exchange->raw_target));
    if (route != NULL && route->meter == METER_ADMIN)
        return exchange->target.path;
    return varve_slice_str(meter_route_path(route != NULL ? route->meter : METER_OTHER));
}

struct varve_slice request_log_split_target(const struct exchange *exchange,
                                            struct varve_slice *ret_key)
{
    const struct varve_slice *key = find_key_in_target(exchange);
    *ret_key = key != NULL ? without_token(*key) : (struct varve_slice){0};
    return describe_target(exchange);
}

/* Returns whether the request writes keys, or has tried to. */
static bool is_write(const struct exchange *exchange)
{
    if (exchange->route == NULL || !route_is_for_keys(exchange->route) ||
        exchange->method == METHOD_GET || exchange->method == METHOD_HEAD)
        return false;

    /* Of a batch that was refused or forwarded, it is not known whether it only reads. */
    return exchange->route->meter != METER_BATCH || exchange->has_problem || exchange->is_proxied ||
           transaction_write_count(&exchange->transaction) > 0;
}

/* Returns whether the client has asked to wait, for a change or for the end of a job. */
static bool waits_on_purpose(const struct exchange *exchange)
{
    return query_find(&exchange->target.query, "wait") != NULL ||
           (exchange->route != NULL && exchange->route->meter == METER_CHANGES);
}

void request_log_write(struct exchange *exchange, uint64_t duration_us, uint64_t bytes_out)
{
    struct event_loop *loop = exchange->loop;
    struct varve_slice key;
    struct logger_request line = {
        .access = {.id = varve_slice_of(exchange->id.text, exchange->id.size),
                   .target = describe_target(exchange),
                   .method = meter_method_name(exchange->method),
                   .token = exchange->access.name,
                   .outcome = "client_gone",
                   .status = STATUS_CLIENT_GONE,
                   .revision = exchange->committed_revision},
        .keys = find_keys(exchange, &key),
        .bytes_in = exchange->body_seen,
        .bytes_out = bytes_out,
        .duration_us = duration_us,
        .is_slow = event_loop_is_slow(loop, duration_us) && !waits_on_purpose(exchange),
    };
    const union connection_address *address = &exchange->address;
    if (exchange->peer != NULL) {
        address = &exchange->peer->address;
        line.access.method = exchange->method_text;
        line.access.outcome =
            exchange->has_problem ? problem_code_text(exchange->problem.code) : "ok";
        line.access.status = exchange->response.status;
    }
    event_loop_log_request(loop, address, is_write(exchange), line);
}
