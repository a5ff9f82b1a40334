/*
 * The files of the console (src/console), and GET /token, which tells it what to offer. The console
 * is a client of the API like any other. Its files hold no data, so they need no token.
 */
#include "service/routes/routes.h"

#include "base/slice.h"
#include "service/config/current_settings.h"
#include "service/http/exchange.h"
#include "json/jansson_tree.h"

static const char *const no_params[] = {NULL};

/* Only these files run in the page, no string becomes markup, and no other page may frame it. */
static const struct response_field file_fields[] = {
    {"Content-Security-Policy",
     "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' blob:; "
     "connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
     "require-trusted-types-for 'script'; trusted-types 'none'"},
    {"Referrer-Policy", "no-referrer"},
    {"ETag", console_tag},
    {0},
};

/* Responds with a file of the web console. Those are built into the program. */
static enum exchange_outcome handle_file(struct exchange *exchange)
{
    const bool is_on = exchange->loop->settings->config.console;
    const struct console_file *file = console_files;
    while (file->path != NULL && !slice_is(exchange->target.path, file->path))
        file++;
    if (!is_on || file->path == NULL) {
        (void)problem_set(&exchange->problem, PROBLEM_NO_SUCH_PATH, "%s",
                          is_on ? "the console has no such file"
                                : "the console is disabled (console = false)");
        return exchange_refuse(exchange);
    }

    /* All files share one ETag. */
    bool is_not_modified = false;
    if (exchange_check_known(exchange, console_digest, ENTITY_RAW, &is_not_modified) != VARVE_OK)
        return exchange_refuse(exchange);

    /* The body is not sent with a 304. */
    const enum varve_status status = buf_append(&exchange->response.body, file->data, file->size);
    if (status != VARVE_OK)
        return exchange_fail(exchange, status);
    exchange->response.fields = file_fields;
    exchange->response.may_be_cached = true;
    if (is_not_modified)
        return exchange_respond(exchange, HTTP_NOT_MODIFIED, NULL);
    return exchange_respond(exchange, HTTP_OK, file->type);
}

const struct route console_page_route = {
    .meter = METER_CONSOLE,
    .is_open = true,
    .may_be_linked = true,
    .params = no_params,
    .handle = handle_file,
};

const struct route console_file_route = {
    .meter = METER_CONSOLE,
    .is_open = true,
    .params = no_params,
    .handle = handle_file,
};

/* Redirects a browser from / to the console. Other clients get the advice for an unknown path. */
static enum exchange_outcome handle_root(struct exchange *exchange)
{
    /* The address is relative, because a proxy may show the server under a path of its own. */
    static const struct response_field to_console[] = {{"Location", "ui"}, {0}};
    static const char *const types[] = {PROBLEM_CONTENT_TYPE, "text/html"};
    size_t choice = 0;
    const bool prefers_html =
        exchange_choose_type(exchange, types, ARRAY_COUNT(types), &choice) == VARVE_OK &&
        choice == 1;
    if (!prefers_html || !exchange->loop->settings->config.console) {
        (void)problem_set(&exchange->problem, PROBLEM_NO_SUCH_PATH, NO_SUCH_PATH_ADVICE);
        return exchange_refuse(exchange);
    }
    exchange->response.fields = to_console;
    return exchange_respond(exchange, HTTP_FOUND, NULL);
}

const struct route root_route = {
    .meter = METER_CONSOLE,
    .is_open = true,
    .may_be_linked = true,
    .handle = handle_root,
};

static enum exchange_outcome handle_token(struct exchange *exchange)
{
    json_t *body = route_describe_access(&exchange->access);
    return route_respond_json(exchange, tree_write(body, &exchange->response.body));
}

const struct route token_route = {
    .meter = METER_TOKEN,
    .scopes = TOKEN_SCOPES_ALL,
    .params = no_params,
    .handle = handle_token,
};
