/*
 * The text of a refused token is untrusted and may be a mistyped password, so the log line has the
 * client's address but no part of the token. Any client can cause refusals, so the rate of their
 * log lines is limited separately for each reason. Accepted /admin requests are always logged.
 */
#include "service/http/audit.h"

#include <netdb.h>
#include <netinet/in.h>
#include <stdio.h>
#include <sys/socket.h>

#include "service/http/exchange.h"
#include "service/http/route.h"
#include "service/log/logger.h"

#define PEER_BYTES 96u

static void describe_peer(const struct exchange *exchange, char ret_text[PEER_BYTES])
{
    const union MHD_ConnectionInfo *info =
        MHD_get_connection_info(exchange->wait.connection, MHD_CONNECTION_INFO_CLIENT_ADDRESS);
    const struct sockaddr *address = info != NULL ? info->client_addr : NULL;
    char host[PEER_BYTES - 16] = "";
    char port[8] = "";
    socklen_t size = address == NULL                  ? 0
                     : address->sa_family == AF_INET  ? sizeof(struct sockaddr_in)
                     : address->sa_family == AF_INET6 ? sizeof(struct sockaddr_in6)
                                                      : 0;
    if (size == 0 || getnameinfo(address, size, host, sizeof host, port, sizeof port,
                                 NI_NUMERICHOST | NI_NUMERICSERV) != 0)
        snprintf(ret_text, PEER_BYTES, "local");
    else
        snprintf(ret_text, PEER_BYTES, address->sa_family == AF_INET6 ? "[%s]:%s" : "%s:%s", host,
                 port);
}

/* Returns why access was denied, or METER_DENIAL_COUNT if it was not. */
static enum meter_denial find_denial(const struct exchange *exchange)
{
    if (!exchange->has_problem)
        return METER_DENIAL_COUNT;
    switch (exchange->problem.code) {
    case PROBLEM_UNAUTHORIZED:
        return METER_DENIAL_MISSING_TOKEN;
    case PROBLEM_INVALID_TOKEN:
        return METER_DENIAL_INVALID_TOKEN;
    case PROBLEM_INSUFFICIENT_SCOPE:
        return METER_DENIAL_INSUFFICIENT_SCOPE;
    case PROBLEM_FOREIGN_ORIGIN:
        return METER_DENIAL_FOREIGN_ORIGIN;
    case PROBLEM_UNKNOWN_HOST:
        return METER_DENIAL_UNKNOWN_HOST;
    default:
        return METER_DENIAL_COUNT;
    }
}

void audit_exchange(struct exchange *exchange)
{
    struct event_loop *loop = exchange->loop;
    enum meter_denial denial = find_denial(exchange);
    if (denial != METER_DENIAL_COUNT)
        meter_add(&loop->meter.denials[denial], 1);
    bool is_admin = exchange->route != NULL && exchange->route->meter == METER_ADMIN;
    bool is_stranger = denial != METER_DENIAL_COUNT && denial != METER_DENIAL_MISSING_TOKEN;
    if (!is_admin && !is_stranger)
        return;
    if (denial != METER_DENIAL_COUNT && !log_limit_passes(&loop->denials[denial], loop->now_ms))
        return;
    char peer[PEER_BYTES];
    describe_peer(exchange, peer);
    struct logger_audit line = {
        .id = varve_slice_of(exchange->id.text, exchange->id.size),
        .target = buf_slice(&exchange->raw_target),
        .method = exchange->method_text,
        .token = exchange->access.name[0] != '\0' ? exchange->access.name : "-",
        .peer = peer,
        .outcome = exchange->has_problem ? problem_code_text(exchange->problem.code) : "ok",
        .status = exchange->response.status,
        .is_refusal = denial != METER_DENIAL_COUNT,
    };
    logger_audit(loop->service->logger, &line);
}

void audit_left_out(struct event_loop *loop, uint64_t now_ms)
{
    for (int denial = 0; denial < METER_DENIAL_COUNT; denial++) {
        char text[128];
        uint64_t count = log_limit_take_left_out(&loop->denials[denial], now_ms);
        if (count == 0)
            continue;
        snprintf(text, sizeof text, "%" PRIu64 " more similar refusals were not logged: %s", count,
                 meter_denial_name((enum meter_denial)denial));
        logger_write(loop->service->logger, VARVE_LOG_WARNING, text);
    }
}
