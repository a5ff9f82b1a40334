/* /version and /openapi.json, which describe this build of the server. */
#include "service/routes/routes.h"

#include <microhttpd.h>

#include <varve/varve.h>

#include "json/jansson_tree.h"

static const char *const no_params[] = {NULL};

static enum exchange_outcome handle_version(struct exchange *exchange)
{
    json_t *build = json_pack("{s:s, s:s, s:s}", "compiler", __VERSION__, "libmicrohttpd",
                              MHD_get_version(), "jansson", jansson_version_str());
    json_t *body = json_pack("{s:s, s:s, s:o, s:o}", "name", "varve", "version", varve_version(),
                             "format_version", tree_uint(varve_format_version()), "build", build);
    return route_respond_json(exchange, tree_write(body, &exchange->response.body));
}

const struct route version_route = {
    .meter = METER_VERSION,
    .scopes = TOKEN_SCOPES_ALL,
    .params = no_params,
    .handle = handle_version,
};

static enum exchange_outcome handle_openapi(struct exchange *exchange)
{
    return route_respond_json(
        exchange, buf_append(&exchange->response.body, openapi_json, openapi_json_size));
}

const struct route openapi_route = {
    .meter = METER_OPENAPI,
    .scopes = TOKEN_SCOPES_ALL,
    .params = no_params,
    .handle = handle_openapi,
};
