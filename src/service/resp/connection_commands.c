/* Commands that concern the connection. Client libraries send most of them when they connect. */
#include "service/resp/handlers.h"

#include <inttypes.h>
#include <stdio.h>
#include <time.h>

#include "base/slice.h"
#include "service/state/node.h"

#define NAME_BYTES_MAX 4096u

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
    call->session->close_after_reply = true;
    return VARVE_OK;
}

enum varve_status client_reset(struct call *call)
{
    session_reset(call->session);
    reply_simple(call->reply, "RESET");
    return VARVE_OK;
}

/* SELECT 0. Any other database has been refused before the handler is called. */
enum varve_status client_select(struct call *call)
{
    call->session->wants_other_database = false;
    reply_ok(call->reply);
    return VARVE_OK;
}

enum varve_status client_readonly(struct call *call)
{
    call->session->is_readonly = true;
    reply_ok(call->reply);
    return VARVE_OK;
}

enum varve_status client_readwrite(struct call *call)
{
    call->session->is_readonly = false;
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

/* Checks the user and the token (`text`) of AUTH or HELLO, and gives the session that token's
 * rights. The user must be "default" or the token's name. Returns false if it has replied with an
 * error. */
static bool authenticate(struct call *call, struct varve_slice user, struct varve_slice text)
{
    struct session *session = call->session;
    const struct token_list *tokens = session->loop->settings->tokens;
    const struct token *token = tokens != NULL ? token_list_find(tokens, text) : NULL;
    /* Without tokens, any password lets the default user in, as in Redis. */
    const bool is_accepted = slice_is(user, "default")
                                 ? tokens == NULL || token != NULL
                                 : token != NULL && slice_is(user, token->name);
    const bool has_expired = token != NULL && token_expiry_has_passed(token->expires_at_ms);
    if (!is_accepted || has_expired) {
        if (!session->peer.is_unauthenticated) /* otherwise each command costs a try anyway */
            session->peer.tries++;
        session_audit(session, METER_DENIAL_INVALID_TOKEN, /* is_admin */ false, "auth",
                      has_expired ? token->name : "");

        /* A node that is not ready may not know a new token yet. It says LOADING then, because no
         * client tries again after WRONGPASS. */
        const bool may_be_valid =
            tokens != NULL && token == NULL &&
            service_may_lack_tokens(session->loop->service, session->loop->settings);
        if (may_be_valid)
            call_refuse_loading(call, "this node is not ready and does not recognize the token");
        else if (has_expired)
            reply_error(call->reply, "WRONGPASS the token has expired");
        else
            reply_error(call->reply, "WRONGPASS the token is unknown");
        return false;
    }

    /* The token may already have all the connections that it can have. */
    if (!event_loop_identify(session->loop, &session->peer, token, /* is_exempt */ false)) {
        session->close_after_reply = true;
        (void)call_refuse(call, "ERR max number of clients reached");
        return false;
    }
    session->access = token_access(token);
    return true;
}

/* AUTH [user] token: authenticates the connection. */
enum varve_status client_auth(struct call *call)
{
    if (call->count > 3)
        return call_refuse_syntax(call);
    /* Clients recognise this error by its words, and continue. */
    if (call->count == 2 && call->session->loop->settings->tokens == NULL)
        return call_refuse(call, "ERR AUTH <password> called without any password configured for "
                                 "the default user: varved has no token_file");
    struct varve_slice user =
        call->count == 3 ? call_argument(call, 1) : varve_slice_str("default");
    if (authenticate(call, user, call_argument(call, call->count - 1)))
        reply_ok(call->reply);
    return VARVE_OK;
}

/* Checks a client's name. Returns false if it has replied with an error. */
static bool check_name(struct call *call, struct varve_slice name)
{
    bool is_valid = name.size <= NAME_BYTES_MAX;
    for (size_t i = 0; i < name.size; i++)
        is_valid = is_valid && name.data[i] > ' ' && name.data[i] < 0x7f;
    if (!is_valid)
        reply_error(call->reply, "ERR a client name can have up to %u characters and no spaces",
                    NAME_BYTES_MAX);
    return is_valid;
}

/* Checks and sets the client's name. Returns false if it has replied with an error. */
static bool set_name(struct call *call, struct varve_slice name)
{
    if (!check_name(call, name))
        return false;
    enum varve_status status = buf_assign(&call->session->name, name);
    if (status != VARVE_OK)
        reply_status(call->reply, status);
    return status == VARVE_OK;
}

/* Writes the reply to HELLO: a map that describes the server and the connection, as in Redis. */
static void reply_hello(struct call *call)
{
    struct reply *reply = call->reply;
    reply_map(reply, 7);
    reply_text_pair(reply, "server", "varve");
    reply_text_pair(reply, "version", RESP_FOLLOWED_VERSION);
    reply_integer_pair(reply, "proto", reply->form == REPLY_RESP3 ? 3 : 2);
    reply_integer_pair(reply, "id", (int64_t)call->session->id);
    reply_text_pair(reply, "mode", slots_are_enabled(call) ? "cluster" : "standalone");
    reply_text_pair(reply, "role", "master");
    reply_text(reply, "modules");
    reply_array(reply, 0);
}

/* HELLO [version [AUTH user token] [SETNAME name]]: chooses RESP 2 or 3, may authenticate and name
 * the client, and describes the server. A refusal is an error reply, so the status is always
 * VARVE_OK. */
enum varve_status client_hello(struct call *call)
{
    int64_t version = call->reply->form == REPLY_RESP3 ? 3 : 2;
    struct varve_slice name = {0};
    bool has_name = false;
    size_t auth_at = 0;

    if (call->count > 1 && !call_integer(call, 1, &version))
        return call_refuse_integer(call);
    if (version < 2 || version > 3)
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
        !authenticate(call, call_argument(call, auth_at + 1), call_argument(call, auth_at + 2)))
        return VARVE_OK;
    if (call->session->peer.is_unauthenticated)
        return call_refuse(call, "NOAUTH HELLO must be called with the client already "
                                 "authenticated, or with AUTH <user> <token>");

    if (has_name && !set_name(call, name))
        return VARVE_OK;

    /* The reply to HELLO already uses the new version of the protocol. */
    call->reply->form = version == 3 ? REPLY_RESP3 : REPLY_RESP2;
    reply_hello(call);
    return VARVE_OK;
}

/* Replies to CLIENT INFO, with one line of Redis's fields for this connection. */
static enum varve_status reply_client_info(struct call *call)
{
    const struct session *session = call->session;
    const char *name = session->name.size > 0 ? (const char *)session->name.data : "";
    struct buf text = {0};
    enum varve_status status = buf_append_format(
        &text, "id=%" PRIu64 " fd=%d name=%.*s flags=N db=0 sub=0 psub=0 user=%s resp=%d\n",
        session->id, session->peer.fd, (int)session->name.size, name,
        session->access.name[0] != '\0' ? session->access.name : "default",
        call->reply->form == REPLY_RESP3 ? 3 : 2);
    if (status == VARVE_OK)
        status = call_reply_value(call, buf_slice(&text));
    buf_deinit(&text);
    return status;
}

/* Returns whether the subcommand has no effect here, or asks for what always holds. */
static bool changes_nothing(const struct call *call)
{
    if (call->count == 4)
        return call_is(call, 1, "setinfo");
    return call->count == 3 && (call_is(call, 1, "no-evict") || call_is(call, 1, "no-touch") ||
                                (call_is(call, 1, "reply") && call_is(call, 2, "on")) ||
                                (call_is(call, 1, "tracking") && call_is(call, 2, "off")));
}

/* CLIENT: serves the subcommands that client libraries send about their own connection. */
enum varve_status client_client(struct call *call)
{
    struct session *session = call->session;
    if (call->count == 2 && call_is(call, 1, "id")) {
        reply_integer(call->reply, (int64_t)session->id);
    } else if (call->count == 2 && call_is(call, 1, "info")) {
        return reply_client_info(call);
    } else if (call->count == 2 && call_is(call, 1, "getname")) {
        if (session->name.size > 0)
            return call_reply_value(call, buf_slice(&session->name));
        reply_null(call->reply);
    } else if (call->count == 3 && call_is(call, 1, "setname")) {
        if (set_name(call, call_argument(call, 2)))
            reply_ok(call->reply);
    } else if (changes_nothing(call)) {
        reply_ok(call->reply);
    } else {
        return call_refuse(call, "ERR unknown subcommand or wrong number of arguments for CLIENT");
    }
    return VARVE_OK;
}
