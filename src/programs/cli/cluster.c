/* varve cluster: shows the nodes of a cluster. */
#include <jansson.h>
#include <string.h>

#include "base/minmax.h"
#include "client/request.h"
#include "programs/cli/command.h"
#include "programs/cli/output.h"
#include "programs/common/print_line.h"

#define SILENT_MS 10000 /* a node renews its record each second */

static const char *text_of(json_t *object, const char *name)
{
    const char *text = json_string_value(json_object_get(object, name));
    return text != NULL ? text : "";
}

static uint64_t number_of(json_t *object, const char *name)
{
    return (uint64_t)json_integer_value(json_object_get(object, name));
}

static bool is_ready(json_t *node)
{
    return strcmp(text_of(node, "state"), "ready") == 0;
}

/* Reads GET /cluster from a node that is ready, if there is one: the others know only the past.
 * The caller releases `*ret_view`. */
static enum varve_status read_view(struct varve_client *client, json_t **ret_view)
{
    *ret_view = NULL;
    for (size_t i = 0; i < client->nodes->count && !is_ready(*ret_view); i++) {
        struct request request = {.method = "GET", .headers = {"Accept: application/json"}};
        if (i > 0)
            nodes_advance(client->nodes);
        enum varve_status status = target_begin(client, "/cluster");
        if (status == VARVE_OK)
            status = request_perform(client, &request);
        if (status != VARVE_OK)
            return *ret_view != NULL ? VARVE_OK : status;
        json_decref(*ret_view);
        *ret_view = json_loadb((const char *)client->response.data, client->response.size, 0, NULL);
    }
    if (json_is_array(json_object_get(*ret_view, "nodes")))
        return VARVE_OK;
    return request_fail(client, VARVE_CORRUPT, "unexpected response; is this server varved?");
}

/* The record of a node that has died still says that it is ready. */
static const char *state_of(json_t *node)
{
    return number_of(node, "seen_ms") > SILENT_MS ? "silent" : text_of(node, "state");
}

static enum cli_exit health_of(json_t *view)
{
    json_t *nodes = json_object_get(view, "nodes");
    for (size_t i = 0; is_ready(view) && i < json_array_size(nodes); i++)
        if (strcmp(state_of(json_array_get(nodes, i)), "ready") != 0)
            return CLI_CONDITION;
    return is_ready(view) ? CLI_OK : CLI_REFUSED;
}

static void print_view(json_t *view)
{
    json_t *nodes = json_object_get(view, "nodes"), *node = NULL;
    uint64_t newest = 0;
    size_t i = 0, width = strlen("NODE");
    json_array_foreach(nodes, i, node)
    {
        newest = max_u64(newest, number_of(node, "version"));
        width = max_u64(width, strlen(text_of(node, "name")));
    }
    print_line(stdout, "cluster %s at revision %" PRIu64 ", says node %s, which is %s",
               text_of(view, "cluster"), number_of(view, "revision"), text_of(view, "node"),
               text_of(view, "state"));
    printf("  %-*s  %-11s %8s %10s  URL\n", (int)width, "NODE", "STATE", "BEHIND", "SEEN");
    json_array_foreach(nodes, i, node)
    {
        print_line(stdout, "  %-*s  %-11s %8" PRIu64 " %8.1f s  %s", (int)width,
                   text_of(node, "name"), state_of(node), newest - number_of(node, "version"),
                   (double)number_of(node, "seen_ms") / 1000, text_of(node, "url"));
    }
}

static enum varve_status print_document(json_t *document)
{
    char *text = json_dumps(document, JSON_COMPACT);
    enum varve_status status = text != NULL ? output_json(varve_slice_str(text)) : VARVE_NO_MEMORY;
    free(text);
    return status == VARVE_OK ? output_text("\n") : status;
}

static enum cli_exit run_status(struct cli *cli, struct varve_client *client)
{
    json_t *view = NULL;
    enum varve_status status = read_view(client, &view);
    enum cli_exit result = status == VARVE_OK ? health_of(view) : cli_fail_store(cli, status, NULL);
    if (status == VARVE_OK && !GIVEN(cli, json))
        print_view(view);
    else if (status == VARVE_OK && print_document(view) != VARVE_OK)
        result = CLI_OTHER;
    json_decref(view);
    return result;
}

static enum cli_exit run_cluster(struct cli *cli, int count, char **operands)
{
    struct varve_client *client = store_client(cli->store);
    if (client == NULL)
        return cli_fail(CLI_USAGE, "a directory belongs to no cluster; give the URL of a node");
    if (strcmp(operands[0], "status") != 0)
        return cli_fail(CLI_USAGE, "usage: varve cluster status");
    return run_status(cli, client);
}

const struct command command_cluster = {
    .name = "cluster",
    .operands = "status",
    .summary = "print the nodes of a cluster",
    .operands_min = 1,
    .operands_max = 1,
    .needs = NEEDS_STORE,
    .run = run_cluster,
};
