/* Every URL that a client uses passes through nodes_add, whether a user or a server named it. */
#include "client/nodes.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "base/slice.h"
#include "client/client_impl.h"

void nodes_deinit(struct nodes *nodes)
{
    free(nodes->urls);
}

enum varve_status nodes_add(struct nodes *nodes, const struct varve_client *client,
                            const char *text, struct varve_error *ret_error)
{
    /* A password may contain a comma, so no part of such a list may be quoted in an error. */
    RETURN_UNLESS_OK(url_check_no_secret(varve_slice_str(text), ret_error));

    struct varve_slice rest = varve_slice_str(text), part = {0};
    while (slice_take_part(&rest, ',', &part)) {
        struct url *urls = reallocarray(nodes->urls, nodes->count + 1, sizeof *urls);
        if (urls == NULL)
            return error_no_memory(ret_error);
        nodes->urls = urls;

        struct url *url = &urls[nodes->count];
        RETURN_UNLESS_OK(url_parse(part, url, ret_error));
        if (!http_may_send_to(&client->http, url))
            return error_set_path(ret_error, VARVE_INVALID, url->text, HTTP_UNENCRYPTED_TOKEN);
        nodes->count++;
    }
    return VARVE_OK;
}

static bool have_same_urls(const struct nodes *one, const struct nodes *other)
{
    if (one->count != other->count)
        return false;
    for (size_t i = 0; i < one->count; i++)
        if (strcmp(one->urls[i].text, other->urls[i].text) != 0)
            return false;
    return true;
}

bool nodes_assign(struct nodes *to, const struct nodes *from)
{
    assert(from->count > 0);
    if (have_same_urls(to, from))
        return true;

    struct url *urls = reallocarray(to->urls, from->count, sizeof *urls);
    if (urls == NULL)
        return false;
    memcpy(urls, from->urls, from->count * sizeof *urls);
    *to = (struct nodes){.urls = urls, .count = from->count, .at = from->at};
    return true;
}

const struct url *nodes_current(const struct nodes *nodes)
{
    assert(nodes->at < nodes->count);
    return &nodes->urls[nodes->at];
}

void nodes_advance(struct nodes *nodes)
{
    assert(nodes->count > 0);
    nodes->at = (nodes->at + 1) % nodes->count;
}

struct nodes *client_named_nodes(struct varve_client *client)
{
    return &client->named;
}

void client_use_nodes(struct varve_client *client, struct nodes *nodes)
{
    client->nodes = nodes != NULL ? nodes : &client->named;
}
