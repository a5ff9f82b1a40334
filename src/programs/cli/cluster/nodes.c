/* varve cluster: the table of `status`, and init, remove-node and raise-format. */
#include "programs/cli/cluster/nodes.h"

#include <string.h>

#include "base/minmax.h"
#include "programs/common/print_line.h"

#define SILENT_MS 10000 /* a node renews its record each second */
#define NAME_CHARACTERS "abcdefghijklmnopqrstuvwxyz0123456789-"

static json_t *members_of(json_t *view)
{
    return json_object_get(json_object_get(view, "etcd"), "members");
}

bool view_is_ready(json_t *view)
{
    return strcmp(member_text(view, "state"), "ready") == 0;
}

enum varve_status view_read(struct varve_client *client, struct nodes *nodes, json_t **ret_view)
{
    enum varve_status status = VARVE_OK;
    *ret_view = NULL;
    client->nodes = nodes;

    /* Prefer the view of a node that is ready. If none is, the last one counts. */
    for (size_t i = 0; status == VARVE_OK && i < nodes->count &&
                       strcmp(member_text(*ret_view, "state"), "ready") != 0;
         i++) {
        struct request request = {.method = "GET", .headers = {"Accept: application/json"}};
        if (i > 0)
            nodes_advance(nodes);
        status = target_begin(client, "/cluster");
        if (status == VARVE_OK)
            status = request_perform(client, &request);
        if (status == VARVE_OK) {
            json_decref(*ret_view);
            *ret_view = api_parse(buf_slice(&client->response));
        }
    }
    client->nodes = &client->named;

    if (json_is_array(json_object_get(*ret_view, "nodes")))
        return VARVE_OK;
    return status != VARVE_OK
               ? status
               : request_fail(client, VARVE_CORRUPT, "unexpected response; is this server varved?");
}

/* The status */

/* The record of a node that has died still says that it is ready. And a node that is not ready
 * itself may not hear from the others. */
static const char *state_of(json_t *view, json_t *node)
{
    if (strcmp(member_text(node, "name"), member_text(view, "node")) == 0)
        return member_text(view, "state");
    if (member_uint(node, "seen_ms") <= SILENT_MS)
        return member_text(node, "state");
    return view_is_ready(view) ? "silent" : "unknown";
}

/* A node that has not heard from its member yet does not know its id. */
static bool belongs_to(json_t *member, json_t *node)
{
    const bool has_id = member_text(node, "member_id")[0] != '\0';
    return strcmp(member_text(member, has_id ? "id" : "name"),
                  member_text(node, has_id ? "member_id" : "name")) == 0;
}

static bool has_node(json_t *view, json_t *member)
{
    json_t *node = NULL;
    size_t i = 0;
    json_array_foreach(json_object_get(view, "nodes"), i, node)
    {
        if (belongs_to(member, node))
            return true;
    }
    return false;
}

enum cli_exit view_exit_status(json_t *view)
{
    json_t *one = NULL;
    size_t i = 0;
    if (!view_is_ready(view) ||
        json_object_get(json_object_get(view, "etcd"), "foreign_url") != NULL)
        return CLI_REFUSED;

    json_array_foreach(json_object_get(view, "nodes"), i, one)
    {
        if (strcmp(state_of(view, one), "ready") != 0)
            return CLI_CONDITION;
    }

    /* Only an etcd that the operator runs may have members on machines without a node. */
    const bool is_child = json_is_true(json_object_get(json_object_get(view, "etcd"), "is_child"));
    json_array_foreach(members_of(view), i, one)
    {
        const char *state = member_text(one, "state");
        if (strcmp(state, "down") == 0 || strcmp(state, "no_leader") == 0 ||
            (is_child && !has_node(view, one)))
            return CLI_CONDITION;
    }
    return CLI_OK;
}

/* `member` may be NULL. */
static const char *describe_member(json_t *member, char ret_text[64])
{
    snprintf(ret_text, 64, "%.16s %.24s", member != NULL ? member_text(member, "state") : "-",
             member_text(member, "release"));
    return ret_text;
}

static void print_nodes(json_t *view, int width)
{
    json_t *nodes = json_object_get(view, "nodes"), *node = NULL, *member = NULL;
    uint64_t newest = 0;
    size_t i = 0, j = 0;
    json_array_foreach(nodes, i, node) newest = max_u64(newest, member_uint(node, "version"));

    json_array_foreach(nodes, i, node)
    {
        json_t *own = NULL;
        char text[64];
        json_array_foreach(members_of(view), j, member)
        {
            if (belongs_to(member, node))
                own = member;
        }
        print_line(stdout, "  %-*s  %-11s %8" PRIu64 " %8.1f s  %-7s  %-16s  %s", width,
                   member_text(node, "name"), state_of(view, node),
                   newest - member_uint(node, "version"),
                   (double)member_uint(node, "seen_ms") / 1000, member_text(node, "release"),
                   describe_member(own, text), member_text(node, "url"));
    }
}

/* Such as one that is joining, or any if this node has had no quorum since its start. */
static void print_members_without_node(json_t *view, int width)
{
    json_t *member = NULL;
    size_t i = 0;
    json_array_foreach(members_of(view), i, member)
    {
        char text[64];
        if (!has_node(view, member))
            print_line(stdout, "  %-*s  %-11s %8s %10s  %-7s  %-16s  %s", width,
                       member_text(member, "name"), "-", "-", "-", "-",
                       describe_member(member, text), member_text(member, "peer_url"));
    }
}

static void print_differences(json_t *view)
{
    json_t *nodes = json_object_get(view, "nodes");
    for (size_t i = 0; i < json_array_size(nodes); i++) {
        json_t *node = json_array_get(nodes, i);
        char names[JOINED_BYTES];
        if (member_joined(node, "differs_in", ", ", names)[0] != '\0')
            print_line(stdout, "  Warning: the nodes %s and %s differ in %s.",
                       member_text(view, "node"), member_text(node, "name"), names);
        if (json_is_true(json_object_get(node, "lacks_managed_tokens")))
            print_line(stdout, "  Warning: the node %s runs 0.1.0, and refuses the managed tokens.",
                       member_text(node, "name"));
    }
}

static void print_conclusions(json_t *view)
{
    json_t *etcd = json_object_get(view, "etcd"), *nodes = json_object_get(view, "nodes");
    const uint64_t can_lose = member_uint(view, "can_lose");
    if (view_is_ready(view))
        printf("  It can lose %" PRIu64 " machine%s.\n", can_lose, can_lose == 1 ? "" : "s");
    else if (json_array_size(members_of(view)) > 0 &&
             json_is_false(json_object_get(etcd, "has_quorum")))
        printf("  It has no quorum, as far as this node can see.\n");

    if (member_text(etcd, "problem")[0] != '\0' &&
        strcmp(member_text(view, "state"), "failed") != 0)
        print_line(stdout, "  Problem: %s", member_text(etcd, "problem"));
    else if (member_text(view, "reason")[0] != '\0')
        print_line(stdout, "  Problem: %s", member_text(view, "reason"));
    if (member_text(etcd, "alarm")[0] != '\0')
        print_line(stdout, "  etcd has raised the alarm %s.", member_text(etcd, "alarm"));
    if (member_text(etcd, "foreign_url")[0] != '\0')
        print_line(stdout, "  %s belongs to another cluster of the same name; see cluster.md.",
                   member_text(etcd, "foreign_url"));

    uint64_t format = json_array_size(nodes) > 0 ? UINT64_MAX : 0;
    for (size_t i = 0; i < json_array_size(nodes); i++)
        format = min_u64(format, member_uint(json_array_get(nodes, i), "newest_format"));
    if (view_is_ready(view) && format > member_uint(view, "format"))
        printf("  It writes the format %" PRIu64 ", and all nodes read %" PRIu64
               "; see varve cluster raise-format.\n",
               member_uint(view, "format"), format);
}

void view_print(json_t *view, const char *kind)
{
    json_t *lists[] = {json_object_get(view, "nodes"), members_of(view)};
    size_t width = strlen("NODE");
    for (size_t list = 0; list < ARRAY_COUNT(lists); list++) {
        for (size_t i = 0; i < json_array_size(lists[list]); i++)
            width = max_u64(width, strlen(member_text(json_array_get(lists[list], i), "name")));
    }

    print_line(stdout, "%s %s at revision %" PRIu64 ", says node %s, which is %s", kind,
               member_text(view, "cluster"), member_uint(view, "revision"),
               member_text(view, "node"), member_text(view, "state"));
    printf("  %-*s  %-11s %8s %10s  %-7s  %-16s  URL\n", (int)width, "NODE", "STATE", "BEHIND",
           "SEEN", "VARVE", "ETCD");
    print_nodes(view, (int)width);
    print_members_without_node(view, (int)width);
    print_conclusions(view);
    print_differences(view);
}

/* The changes. Each can be repeated, so the client may send it again. */

/* `ret_response` may be NULL. Otherwise the caller releases it. */
static enum varve_status send_change(struct varve_client *client, const char *method,
                                     const char *path, json_t **ret_response)
{
    struct request request = {.method = method, .headers = {"Accept: application/json"}};
    enum varve_status status = target_begin(client, path);
    if (status == VARVE_OK)
        status = request_perform(client, &request);
    if (status == VARVE_OK && ret_response != NULL)
        *ret_response = api_parse(buf_slice(&client->response));
    return status;
}

enum varve_status cli_cluster_init(struct varve_client *client)
{
    json_t *response = NULL;
    const enum varve_status status = send_change(client, "POST", "/admin/cluster/init", &response);
    if (status == VARVE_OK)
        puts(json_is_true(json_object_get(response, "created"))
                 ? "created the cluster; its other hosts now join it"
                 : "this node is in a cluster already");
    json_decref(response);
    return status;
}

enum varve_status cli_cluster_raise_format(struct varve_client *client)
{
    json_t *response = NULL;
    const enum varve_status status =
        send_change(client, "POST", "/admin/cluster/format", &response);
    if (status == VARVE_OK)
        printf("the cluster writes the format %" PRIu64 "\n", member_uint(response, "format"));
    json_decref(response);
    return status;
}

enum varve_status cli_cluster_remove_node(struct varve_client *client, const char *name)
{
    char path[128];
    if (name[strspn(name, NAME_CHARACTERS)] != '\0' ||
        (size_t)snprintf(path, sizeof path, "/admin/cluster/nodes/%s", name) >= sizeof path)
        return request_fail(client, VARVE_INVALID, "a node's name consists of a-z, 0-9 and -");

    /* A node does not remove itself, so the next URL is tried after that refusal. */
    enum varve_status status = send_change(client, "DELETE", path, NULL);
    if (client->failure.http_status == 409 && status != VARVE_OK && client->named.count > 1) {
        nodes_advance(&client->named);
        status = send_change(client, "DELETE", path, NULL);
    }
    if (status == VARVE_OK)
        print_line(stdout, "removed the node %s", name);
    return status;
}
