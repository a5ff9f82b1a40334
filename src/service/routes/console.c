/*
 * The files of the console (src/console), and GET /token, which tells it what to offer. The console
 * is a client of the API like any other. Its files hold no data, so they need no token.
 */
#include "service/routes/routes.h"

#include "base/slice.h"
#include "service/config/settings.h"
#include "service/http/exchange.h"
#include "json/tree.h"

static const char *const no_params[] = {NULL};

/* Only these files run in the page, no string becomes markup, and no other page may frame it. */
static const struct response_field file_fields[] = {
    {"Content-Security-Policy",
     "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' blob:; "
     "connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
     "require-trusted-types-for 'script'; trusted-types 'none'"},
    {"Referrer-Policy", "no-referrer"},
    {"Cache-Control", "no-cache"},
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
                          is_on ? "the console has no such file" : "the setting console is false");
        return exchange_refuse(exchange);
    }

    /* All files share one ETag. VARVE_CONFLICT: If-None-Match lists it. */
    enum varve_status status = exchange_check_known(exchange, console_digest, ENTITY_RAW);
    const bool is_not_modified = status == VARVE_CONFLICT;
    if (status != VARVE_OK && !is_not_modified)
        return exchange_refuse(exchange);

    /* A 304 needs the body too: it does not send it, but states its length. */
    status = buf_append(&exchange->response.body, file->data, file->size);
    if (status != VARVE_OK)
        return exchange_fail(exchange, status);
    exchange->response.fields = file_fields;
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
