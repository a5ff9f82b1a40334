/*
 * Commands that concern the connection, and those that client libraries send when they connect.
 * They report Redis version 7.0.0, whose behaviour varve's commands follow.
 */
#include <varve/stats.h>

#include "service/resp/handlers.h"

#include <stdio.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#define FOLLOWED_VERSION "7.0.0"

enum varve_status client_ping(struct call *call)
{
    if (call->count > 2)
        return call_refuse(call, "ERR wrong number of arguments for 'ping' command");
    if (call->count == 2)
        return client_echo(call);
    reply_simple(call->reply, "PONG");
    return VARVE_OK;
}

enum varve_status client_echo(struct call *call)
{
    return call_reply_value(call, call_argument(call, 1));
}

enum varve_status client_quit(struct call *call)
{
    reply_ok(call->reply);
    call->session->closes = true;
    return VARVE_OK;
}

enum varve_status client_reset(struct call *call)
{
    session_reset(call->session);
    reply_simple(call->reply, "RESET");
    return VARVE_OK;
}

enum varve_status client_select(struct call *call)
{
    int64_t number = 0;
    if (!call_integer(call, 1, &number))
        return call_refuse_integer(call);
    if (number != 0)
        return call_refuse(call, "ERR DB index is out of range");
    reply_ok(call->reply);
    return VARVE_OK;
}

enum varve_status client_time(struct call *call)
{
    struct timespec now = {0};
    char text[24];
    clock_gettime(CLOCK_REALTIME, &now);
    reply_array(call->reply, 2);
    snprintf(text, sizeof text, "%lld", (long long)now.tv_sec);
    reply_text(call->reply, text);
    snprintf(text, sizeof text, "%ld", now.tv_nsec / 1000);
    reply_text(call->reply, text);
    return VARVE_OK;
}

/* Authentication. */

static bool identify(struct call *call, struct varve_slice user, struct varve_slice token)
{
    struct event_loop *loop = call->session->loop;
    if (loop->settings->tokens == NULL) {
        (void)call_refuse(call, "ERR AUTH <password> called without any password configured: "
                                "varved has no token_file");
        return false;
    }
    if (session_identify(call->session, user, token))
        return true;
    meter_add(&loop->meter.denials[METER_DENIAL_INVALID_TOKEN], 1);
    if (log_limit_passes(&loop->denials[METER_DENIAL_INVALID_TOKEN], loop->now_ms))
        logger_write(loop->service->logger, VARVE_LOG_WARNING,
                     "resp_listen: a client used an unknown token");
    (void)call_refuse(call, "WRONGPASS the token is unknown");
    return false;
}

enum varve_status client_auth(struct call *call)
{
    if (call->count > 3)
        return call_refuse_syntax(call);
    struct varve_slice user =
        call->count == 3 ? call_argument(call, 1) : varve_slice_str("default");
    if (identify(call, user, call_argument(call, call->count - 1)))
        reply_ok(call->reply);
    return VARVE_OK;
}

/* Returns false if it has replied with an error. */
static bool check_name(struct call *call, struct varve_slice name)
{
    bool is_valid = name.size < sizeof call->session->name;
    for (size_t i = 0; i < name.size; i++)
        is_valid = is_valid && name.data[i] > ' ' && name.data[i] < 0x7f;
    if (!is_valid)
        (void)call_refuse(call, "ERR a client's name can have up to 63 characters, without blanks");
    return is_valid;
}

/* Returns false if it has replied with an error. */
static bool set_name(struct call *call, struct varve_slice name)
{
    if (!check_name(call, name))
        return false;
    memcpy(call->session->name, name.data, name.size);
    call->session->name[name.size] = '\0';
    return true;
}

static void reply_hello(struct call *call)
{
    struct reply *reply = call->reply;
    reply_map(reply, 7);
    reply_text(reply, "server");
    reply_text(reply, "varve");
    reply_text(reply, "version");
    reply_text(reply, FOLLOWED_VERSION);
    reply_text(reply, "proto");
    reply_integer(reply, reply->form == REPLY_RESP3 ? 3 : 2);
    reply_text(reply, "id");
    reply_integer(reply, (int64_t)call->session->id);
    reply_text(reply, "mode");
    reply_text(reply, "standalone");
    reply_text(reply, "role");
    reply_text(reply, "master");
    reply_text(reply, "modules");
    reply_array(reply, 0);
}

enum varve_status client_hello(struct call *call)
{
    int64_t version = call->reply->form == REPLY_RESP3 ? 3 : 2;
    struct varve_slice name = {0};
    bool has_name = false;
    size_t auth_at = 0;
    if (call->count > 1 && (!call_integer(call, 1, &version) || version < 2 || version > 3))
        return call_refuse(call, "NOPROTO unsupported protocol version");
    for (size_t at = 2; at < call->count; at++) {
        if (at + 2 < call->count && call_is(call, at, "auth")) {
            auth_at = at;
            at += 2;
        } else if (at + 1 < call->count && call_is(call, at, "setname")) {
            has_name = true;
            name = call_argument(call, ++at);
        } else {
            return call_refuse_syntax(call);
        }
    }
    /* Validate first, so that a refused HELLO changes nothing. */
    if (has_name && !check_name(call, name))
        return VARVE_OK;
    if (auth_at > 0 &&
        !identify(call, call_argument(call, auth_at + 1), call_argument(call, auth_at + 2)))
        return VARVE_OK;
    if (!session_is_known(call->session))
        return call_refuse(call, "NOAUTH HELLO must be called with the client already "
                                 "authenticated, or with AUTH <user> <token>");
    if (has_name && !set_name(call, name))
        return VARVE_OK;
    call->reply->form = version == 3 ? REPLY_RESP3 : REPLY_RESP2;
    reply_hello(call);
    return VARVE_OK;
}

enum varve_status client_client(struct call *call)
{
    struct session *session = call->session;
    if (call->count == 2 && call_is(call, 1, "id")) {
        reply_integer(call->reply, (int64_t)session->id);
    } else if (call->count == 2 && call_is(call, 1, "getname")) {
        if (session->name[0] != '\0')
            reply_text(call->reply, session->name);
        else
            reply_null(call->reply);
    } else if (call->count == 3 && call_is(call, 1, "setname")) {
        if (set_name(call, call_argument(call, 2)))
            reply_ok(call->reply);
    } else if ((call->count == 4 && call_is(call, 1, "setinfo")) ||
               (call->count == 3 &&
                (call_is(call, 1, "no-evict") || call_is(call, 1, "no-touch")))) {
        reply_ok(call->reply);
    } else {
        return call_refuse(call, "ERR unknown subcommand or wrong number of arguments for CLIENT");
    }
    return VARVE_OK;
}

/* Information about the server. */

static const struct {
    const char *name, *value;
} settings[] = {
    {"save", ""},
    {"appendonly", "yes"},
    {"maxmemory", "0"},
    {"databases", "1"},
};
#define SETTINGS ARRAY_COUNT(settings)

enum varve_status client_config(struct call *call)
{
    bool is_wanted[SETTINGS] = {0};
    size_t count = 0;
    if (call->count < 3 || !call_is(call, 1, "get"))
        return call_refuse(call, "ERR only CONFIG GET is supported: varved has its own settings");
    for (size_t i = 0; i < SETTINGS; i++) {
        for (size_t at = 2; at < call->count; at++)
            is_wanted[i] |=
                command_matches(call_argument(call, at), varve_slice_str(settings[i].name));
        count += is_wanted[i];
    }
    reply_map(call->reply, count);
    for (size_t i = 0; i < SETTINGS; i++) {
        if (is_wanted[i]) {
            reply_text(call->reply, settings[i].name);
            reply_text(call->reply, settings[i].value);
        }
    }
    return VARVE_OK;
}

/* An upper bound of the number of keys: it includes old versions and tombstones. */
static uint64_t count_entries(const struct varve_stats *stats)
{
    uint64_t entries = stats->memtable_entries;
    for (size_t i = 0; i < VARVE_LEVELS_MAX; i++)
        entries += stats->levels[i].entries;
    return entries;
}

enum varve_status client_info(struct call *call)
{
    struct service *service = call->session->loop->service;
    struct varve_db *db = service_db(service);
    struct varve_stats stats = {0};
    struct buf text = {0};
    if (db != NULL)
        varve_stats_read(db, &stats);
    uint64_t accepted = 0, commands = 0;
    for (size_t i = service->loop_count; i < service->meter_count; i++) {
        const struct meter *meter = service->meters[i];
        accepted += atomic_load_explicit(&meter->connections_accepted, memory_order_relaxed);
        commands += atomic_load_explicit(&meter->commands, memory_order_relaxed);
    }
    enum varve_status status = buf_append_format(
        &text,
        "# Server\r\nredis_version:" FOLLOWED_VERSION "\r\nredis_mode:standalone\r\n"
        "varve_version:%s\r\nprocess_id:%ld\r\nuptime_in_seconds:%lld\r\n"
        "\r\n# Clients\r\nconnected_clients:%zu\r\nblocked_clients:0\r\n"
        "\r\n# Memory\r\nused_memory:%" PRIu64 "\r\nmaxmemory:%" PRIu64 "\r\n"
        "\r\n# Persistence\r\nloading:%d\r\naof_enabled:1\r\n"
        "\r\n# Stats\r\ntotal_connections_received:%" PRIu64 "\r\ntotal_commands_processed:%" PRIu64
        "\r\n"
        "\r\n# Replication\r\nrole:master\r\nconnected_slaves:0\r\n"
        "\r\n# Keyspace\r\ndb0:keys=%" PRIu64 ",expires=%" PRIu64 ",avg_ttl=0\r\n",
        varve_version(), (long)getpid(), (long long)(time(NULL) - service->started_at),
        atomic_load_explicit(&service->connections, memory_order_relaxed), stats.memory_used_bytes,
        stats.memory_budget_bytes, db == NULL, accepted, commands, count_entries(&stats),
        stats.expiring_entries);
    if (status == VARVE_OK)
        status = call_reply_value(call, buf_slice(&text));
    buf_deinit(&text);
    return status;
}
