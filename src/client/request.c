/*
 * A request is repeated only if nothing was done: at the next node immediately, and at the same
 * nodes if one of them says when to try again.
 */
#include <assert.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include "base/minmax.h"
#include "base/slice.h"
#include "client/client_impl.h"
#include "client/items/item_reader.h"
#include "os/clock.h"
#include "json/jansson_load.h"

enum varve_status request_fail(struct varve_client *client, enum varve_status status,
                               const char *format, ...)
{
    struct varve_client_failure *failure = &client->failure;
    va_list args;
    va_start(args, format);
    vsnprintf(failure->text, sizeof failure->text, format, args);
    va_end(args);
    failure->status = status;
    return status_raise(status);
}

enum varve_status request_no_memory(struct varve_client *client)
{
    return request_fail(client, VARVE_NO_MEMORY, "out of memory");
}

enum varve_status request_unexpected_response(struct varve_client *client)
{
    return request_fail(client, VARVE_CORRUPT, "unexpected response; is this server varved?");
}

const struct http_response *request_response(const struct varve_client *client)
{
    return &client->http.response;
}

json_t *request_parse_response(const struct varve_client *client, size_t flags)
{
    return tree_load(request_response_body(client), flags, NULL);
}

uint64_t request_header_revision(const struct varve_client *client)
{
    return http_header_number(request_response(client), "X-Varve-Revision");
}

enum varve_status request_read_revision(struct varve_client *client, uint64_t *ret_revision)
{
    if (ret_revision == NULL)
        return VARVE_OK;
    *ret_revision = request_header_revision(client);
    if (*ret_revision != 0)
        return VARVE_OK;

    struct item_reader reader = {0}; /* numbers take no memory, so there is nothing to free */
    if (item_reader_load(&reader, request_response_body(client)) &&
        item_has(&reader, ITEM_FIELD_REVISION) &&
        item_read_number(&reader, ITEM_FIELD_REVISION, ret_revision))
        return VARVE_OK;
    return request_fail(client, VARVE_OUTCOME_UNKNOWN,
                        "the write was acknowledged without a revision; check that no proxy "
                        "removes the X-Varve-Revision header");
}

/* Maps an error response to a status: by varved's error `code` if that has a status of its own, and
 * otherwise by the HTTP status. */
static enum varve_status status_of_response(int http_status, const char *code, bool has_retry_after)
{
    static const struct {
        const char *code;
        enum varve_status status;
    } by_code[] = {
        {"outcome_unknown", VARVE_OUTCOME_UNKNOWN},
        {"read_only", VARVE_READ_ONLY},
        {"corruption", VARVE_CORRUPT},
        {"not_found", VARVE_NOT_FOUND},
        {"conflict", VARVE_EXISTS},
        {"not_erased", VARVE_NOT_ERASED},
        {"history_gone", VARVE_HISTORY_GONE},
        {"history_changed", VARVE_HISTORY_CHANGED},
    };
    for (size_t i = 0; i < ARRAY_COUNT(by_code); i++)
        if (strcmp(code, by_code[i].code) == 0)
            return by_code[i].status;

    if (http_status == 412) /* Precondition Failed */
        return VARVE_CONFLICT;
    if (http_status == 413) /* Content Too Large */
        return VARVE_TOO_LARGE;
    if (http_status == 507) /* Insufficient Storage */
        return VARVE_NO_SPACE;
    if (http_status == 503 || has_retry_after) /* Service Unavailable */
        return VARVE_BUSY;
    return http_status >= 500 ? VARVE_IO : VARVE_INVALID;
}

/* Copies the code, message and revision from the JSON body of an error response (RFC 9457) into
 * client->failure. Changes nothing if the body is something else, such as a proxy's page. */
static void read_problem(struct varve_client *client)
{
    struct varve_client_failure *failure = &client->failure;
    const char *code = NULL, *title = NULL, *detail = NULL;
    json_int_t revision = 0;
    json_t *problem = request_parse_response(client, JSON_ALLOW_NUL);
    if (json_unpack(problem, "{s?s, s?s, s?s, s?I}", "code", &code, "title", &title, "detail",
                    &detail, "current_revision", &revision) == 0) {
        snprintf(failure->code, sizeof failure->code, "%s", code != NULL ? code : "");
        if (detail != NULL)
            snprintf(failure->text, sizeof failure->text, "%s", detail);
        else if (title != NULL)
            snprintf(failure->text, sizeof failure->text, "%s", title);
        failure->revision = revision > 0 ? (uint64_t)revision : 0;
    }
    json_decref(problem);
}

/* Whether a server error comes from a proxy, which may have passed the request on before it failed.
 * varved gives each of its errors a code, and never sends 502 or 504. */
static bool is_proxy_error(const struct varve_client_failure *failure)
{
    return failure->http_status == 502 || failure->http_status == 504 ||
           (failure->http_status >= 500 && failure->code[0] == '\0');
}

/* Returns whether the response's body may be incomplete, because a proxy has removed its length.
 * A JSON object shows where it ends, and so do varved's streams, but other text doesn't. */
static bool may_be_cut_off(const struct http_request *request, const struct http_response *response)
{
    if (http_is_framed(response) || (request->part != NULL && response->status == 200) ||
        item_reader_load(&(struct item_reader){0}, buf_slice(&response->body)))
        return false;

    /* Other bodies, such as a proxy's error page, aren't used. */
    const char *type = http_header(response, "Content-Type");
    return response->status == 200 || (type != NULL && strstr(type, "problem+json") != NULL);
}

/* Evaluates a response. Returns VARVE_OK for 2xx, and otherwise stores the failure in the
 * client. `*ret_wait_ms` then receives the server's Retry-After, or 0 if there is none. */
static enum varve_status read_response(struct varve_client *client,
                                       const struct http_request *request, uint64_t *ret_wait_ms)
{
    struct varve_client_failure *failure = &client->failure;
    const struct http_response *response = &client->http.response;
    const int http_status = failure->http_status = response->status;
    if (may_be_cut_off(request, response))
        return request_fail(client, request->writes ? VARVE_OUTCOME_UNKNOWN : VARVE_UNREACHABLE,
                            "%s: the response may have been cut off%s; check that no proxy removes "
                            "the Content-Length header",
                            nodes_url(client->nodes),
                            request->writes ? ", so the write may or may not have happened" : "");
    if (http_status >= 200 && http_status < 300)
        return VARVE_OK;

    /* This text stays only if the body has no better one. */
    snprintf(failure->text, sizeof failure->text, "the server responded with HTTP status %d",
             http_status);
    read_problem(client);
    if (request->writes && is_proxy_error(failure))
        return request_fail(client, VARVE_OUTCOME_UNKNOWN,
                            "%s: HTTP status %d did not come from varved, so the write may or may "
                            "not have happened",
                            nodes_url(client->nodes), http_status);

    const bool has_retry_after = http_header(response, "Retry-After") != NULL;
    *ret_wait_ms = min_u64(http_header_number(response, "Retry-After"), UINT32_MAX) * 1000;
    failure->status = status_of_response(failure->http_status, failure->code, has_retry_after);
    return status_raise(failure->status);
}

/* Stores in the client why there is no complete response, and returns `status`. */
static enum varve_status report_failed_transfer(struct varve_client *client,
                                                enum varve_status status)
{
    /* If varved had begun to respond, the caller needs its revision to continue a stream. */
    if (status == VARVE_UNREACHABLE)
        client->failure.revision = request_header_revision(client);
    if (!client->http.response.is_cut_off)
        return request_fail(client, status, "%s", client->http.response.failure);
    return request_fail(
        client, status,
        "%s: the response was cut off because its reader paused or was too slow, the token is no "
        "longer valid, or the server stopped or found damaged data; see /health and the server log",
        nodes_url(client->nodes));
}

/* Sends the request once, to the node in use, and evaluates the result. An error response sets
 * `*ret_wait_ms` to its Retry-After. */
static enum varve_status try_once(struct varve_client *client, struct http_request *request,
                                  uint64_t *ret_wait_ms)
{
    client->failure = (struct varve_client_failure){0};

    /* Keep a restricted token from any other URL, whether a map or an operand has named it. */
    if (client->only_url != NULL && strcmp(nodes_url(client->nodes), client->only_url) != 0) {
        buf_clear(&client->http.response.header_lines);
        buf_clear(&client->http.response.body);
        return request_fail(client, VARVE_UNREACHABLE,
                            "the token from this machine's secret is not sent to %s; pass a token "
                            "with --token-file or VARVE_CLIENT_TOKEN",
                            nodes_url(client->nodes));
    }

    const enum varve_status status = http_send(&client->http, nodes_current(client->nodes),
                                               (const char *)client->target.data, request);
    if (status != VARVE_OK)
        return report_failed_transfer(client, status);
    return read_response(client, request, ret_wait_ms);
}

/* Reads the token file again, after the server has refused the client's token. Returns true if it
 * has another token. Otherwise adds to the server's reason, in client->failure, why it has none. */
static bool renew_token(struct varve_client *client)
{
    struct varve_error error = {0};
    struct buf refused = {0};
    if (buf_assign(&refused, buf_slice(&client->http.authorization)) != VARVE_OK)
        return false;
    const enum varve_status status = client_read_token(client, &error);
    const bool is_new =
        varve_slice_compare(buf_slice(&refused), buf_slice(&client->http.authorization)) != 0;
    buf_deinit(&refused);
    if (is_new)
        return true;

    char *text = client->failure.text;
    const size_t used = strlen(text);
    snprintf(text + used, sizeof client->failure.text - used,
             "; the token file has no new token%s%.400s", status != VARVE_OK ? ": " : "",
             error.text);
    return false;
}

/* Sends the request to the node in use. After a 401, sends it once more if the token file has a new
 * token. That is safe for a write too, because the server has refused it. */
static enum varve_status try_node(struct varve_client *client, struct http_request *request,
                                  uint64_t *ret_wait_ms)
{
    const enum varve_status status = try_once(client, request, ret_wait_ms);
    if (client->failure.http_status != 401 || client->token_file == NULL || !renew_token(client))
        return status;
    return try_once(client, request, ret_wait_ms);
}

/* Returns whether the failure concerns only this node, so that another may succeed. That includes
 * "history_gone": a node that has fetched its store from a peer lacks older changes. */
static bool is_node_failure(const struct varve_client_failure *failure)
{
    static const char *const codes[] = {"recovering", "draining", "no_quorum", "history_gone"};
    for (size_t i = 0; i < ARRAY_COUNT(codes); i++)
        if (strcmp(failure->code, codes[i]) == 0)
            return true;
    return failure->status == VARVE_UNREACHABLE || failure->status == VARVE_OUTCOME_UNKNOWN;
}

/* Sends the request to one node after the other, each at most once, until it succeeds or fails in a
 * way that another node cannot help with. The nodes share `left_ms` for connecting. */
static enum varve_status try_nodes(struct varve_client *client, struct http_request *request,
                                   uint64_t left_ms, uint64_t *ret_wait_ms)
{
    struct varve_client_failure refusal = {0};
    const size_t count = client->nodes->count;
    assert(count > 0);
    request->connect_ms = (uint32_t)max_u64(left_ms / count, 1);
    for (size_t i = 0; i < count; i++) {
        const enum varve_status status = try_node(client, request, ret_wait_ms);
        if (status == VARVE_OK || request->part_status != VARVE_OK ||
            !is_node_failure(&client->failure))
            return status;

        /* Later requests avoid this node in any case. But this request must not be repeated if it
         * may have written, or if the caller has got a part of its response. */
        nodes_advance(client->nodes);
        if (status == VARVE_OUTCOME_UNKNOWN || request->has_part)
            return status;
        if (client->failure.http_status != 0)
            refusal = client->failure;
    }

    /* All nodes have failed. An error response says more than a failed connection. */
    if (refusal.http_status != 0)
        client->failure = refusal;
    return client->failure.status;
}

/* Tries the nodes, again and again while they send Retry-After and the timeout allows. */
static enum varve_status try_until_timeout(struct varve_client *client,
                                           struct http_request *request)
{
    const uint64_t end_ms = monotonic_ms() + client_timeout_ms(client);
    for (;;) {
        uint64_t wait_ms = 0;
        const enum varve_status status =
            try_nodes(client, request, left_of(end_ms, monotonic_ms()), &wait_ms);

        /* A repeat could write twice, or give the caller a part of the response twice. */
        if (status == VARVE_OK || status == VARVE_OUTCOME_UNKNOWN || request->has_part)
            return status;

        /* Retry only if a server has sent Retry-After, and that wait ends before the timeout. */
        if (wait_ms == 0 || !client->retry || monotonic_ms() + wait_ms >= end_ms)
            return status;
        sleep_us(wait_ms * 1000);
    }
}

enum varve_status request_perform(struct varve_client *client, struct http_request *request)
{
    /* The caller may send the same target to another group next, so the name is removed again. */
    const size_t size = client->target.size;
    if (client->group != NULL)
        RETURN_UNLESS_OK(target_add_bytes(client, "group", varve_slice_str(client->group)));
    const enum varve_status status = try_until_timeout(client, request);
    client->target.size = size;
    client->target.data[size] = '\0';
    return status;
}

enum varve_status request_send(struct varve_client *client, struct http_request *request,
                               const char *format, ...)
{
    va_list args;
    va_start(args, format);
    buf_clear(&client->target);
    const enum varve_status status = buf_append_vformat(&client->target, format, args);
    va_end(args);
    if (status != VARVE_OK)
        return request_no_memory(client);
    return request_perform(client, request);
}

enum varve_status request_send_round_robin(struct varve_client *client,
                                           struct http_request *request, const char *target)
{
    struct nodes one = {.urls = &client->named.urls[client->named.at], .count = 1};
    client->nodes = &one;
    const enum varve_status status = request_send(client, request, "%s", target);
    client->nodes = &client->named;
    nodes_advance(&client->named);
    return status;
}
