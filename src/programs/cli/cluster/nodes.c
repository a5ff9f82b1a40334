/* varve cluster: the table of `status`, and init, remove-node and raise-format. */
#include "programs/cli/cluster/nodes.h"

#include <string.h>

#include "base/minmax.h"
#include "programs/common/print_line.h"

#define SILENT_MS 10000 /* a node renews its record each second */
#define NAME_CHARACTERS "abcdefghijklmnopqrstuvwxyz0123456789-"

static json_t *etcd_members(json_t *view)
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
    client_use_nodes(client, nodes);
    for (size_t i = 0; i < nodes->count && !view_is_ready(*ret_view); i++) {
        struct http_request request = {.method = "GET", .headers = {"Accept: application/json"}};
        if (i > 0)
            nodes_advance(nodes);
        status = request_send(client, &request, "/cluster");
        if (status != VARVE_OK)
            break;
        json_decref(*ret_view);
        *ret_view = request_parse_response(client, 0);
    }
    client_use_nodes(client, NULL);

    /* The view of an earlier node is good enough, even if the last request has failed. */
    if (json_is_array(json_object_get(*ret_view, "nodes")))
        return VARVE_OK;
    if (status != VARVE_OK)
        return status;
    return request_unexpected_response(client);
}

/* The status */

/* Returns the state to show for a node of the view. */
static const char *node_state(json_t *view, json_t *node)
{
    if (strcmp(member_text(node, "name"), member_text(view, "node")) == 0)
        return member_text(view, "state"); /* this node has sent the view */
    if (member_uint(node, "seen_ms") <= SILENT_MS)
        return member_text(node, "state");

    /* The record is old, and that of a dead node still says "ready". But if the sender of the view
     * is not ready itself, it may just not hear from the others. */
    return view_is_ready(view) ? "silent" : "unknown";
}

/* Whether the etcd member is the one of this node. They are matched by id, or by name if the node
 * has not learned that id yet. */
static bool is_member_of_node(json_t *member, json_t *node)
{
    if (member_text(node, "member_id")[0] != '\0')
        return strcmp(member_text(member, "id"), member_text(node, "member_id")) == 0;
    return strcmp(member_text(member, "name"), member_text(node, "name")) == 0;
}

static bool has_node(json_t *view, json_t *member)
{
    json_t *node = NULL;
    size_t i = 0;
    json_array_foreach(json_object_get(view, "nodes"), i, node)
    {
        if (is_member_of_node(member, node))
            return true;
    }
    return false;
}

enum cli_exit view_exit_status(json_t *view)
{
    json_t *entry = NULL;
    size_t i = 0;
    if (!view_is_ready(view) || json_object_get(view, "lost_map") != NULL ||
        json_object_get(json_object_get(view, "etcd"), "foreign_url") != NULL)
        return CLI_REFUSED;

    json_array_foreach(json_object_get(view, "nodes"), i, entry)
    {
        if (strcmp(node_state(view, entry), "ready") != 0)
            return CLI_CONDITION;
    }

    /* If each node runs its own etcd as a child process, a member without a node means that a node
     * is missing. An etcd that the operator runs may have members anywhere. */
    const bool is_child = json_is_true(json_object_get(json_object_get(view, "etcd"), "is_child"));
    json_array_foreach(etcd_members(view), i, entry)
    {
        const char *state = member_text(entry, "state");
        if (strcmp(state, "down") == 0 || strcmp(state, "no_leader") == 0 ||
            (is_child && !has_node(view, entry)))
            return CLI_CONDITION;
    }
    return CLI_OK;
}

/* Writes the state and the release of an etcd member, or a dash if `member` is NULL. Returns
 * `ret_text`. */
static const char *describe_member(json_t *member, char ret_text[64])
{
    snprintf(ret_text, 64, "%.16s %.24s", member != NULL ? member_text(member, "state") : "-",
             member_text(member, "release"));
    return ret_text;
}

/* Prints a row of the table for each node. Its column BEHIND counts the entries of the replicated
 * log by which the node trails the most advanced one. */
static void print_nodes(json_t *view, int width)
{
    json_t *nodes = json_object_get(view, "nodes"), *node = NULL, *member = NULL;
    uint64_t newest = 0;
    size_t i = 0, j = 0;
    for (i = 0; i < json_array_size(nodes); i++)
        newest = max_u64(newest, member_uint(json_array_get(nodes, i), "version"));

    json_array_foreach(nodes, i, node)
    {
        json_t *own = NULL; /* its member of etcd */
        char text[64];
        json_array_foreach(etcd_members(view), j, member)
        {
            if (is_member_of_node(member, node))
                own = member;
        }
        print_line(stdout, "  %-*s  %-11s %8" PRIu64 " %8.1f s  %-7s  %-16s  %s", width,
                   member_text(node, "name"), node_state(view, node),
                   newest - member_uint(node, "version"),
                   (double)member_uint(node, "seen_ms") / 1000, member_text(node, "release"),
                   describe_member(own, text), member_text(node, "url"));
    }
}

/* Prints a row for each member of etcd that has no node in the view. Such a node may be joining, or
 * the sender of the view has had no quorum since its start. */
static void print_members_without_node(json_t *view, int width)
{
    json_t *member = NULL;
    size_t i = 0;
    json_array_foreach(etcd_members(view), i, member)
    {
        char text[64];
        if (!has_node(view, member))
            print_line(stdout, "  %-*s  %-11s %8s %10s  %-7s  %-16s  %s", width,
                       member_text(member, "name"), "-", "-", "-", "-",
                       describe_member(member, text), member_text(member, "peer_url"));
    }
}

/* Warns of nodes whose settings or tokens differ from those of the node that has sent the view. */
static void print_differences(json_t *view)
{
    json_t *nodes = json_object_get(view, "nodes");
    for (size_t i = 0; i < json_array_size(nodes); i++) {
        json_t *node = json_array_get(nodes, i);
        char names[JOINED_BYTES];
        if (member_joined(node, "differs_in", ", ", names)[0] != '\0')
            print_line(stdout, "  Warning: nodes %s and %s differ in %s.",
                       member_text(view, "node"), member_text(node, "name"), names);
    }
}

/* Prints the lines below the table: how many machines may fail, any problems, and whether an
 * upgrade waits to be finished. */
static void print_diagnosis(json_t *view)
{
    json_t *etcd = json_object_get(view, "etcd"), *nodes = json_object_get(view, "nodes");
    const uint64_t can_lose = member_uint(view, "can_lose");
    if (view_is_ready(view))
        printf("  It can lose %" PRIu64 " machine%s.\n", can_lose, can_lose == 1 ? "" : "s");
    else if (json_array_size(etcd_members(view)) > 0 &&
             json_is_false(json_object_get(etcd, "has_quorum")))
        printf("  It has no quorum, as far as this node can see.\n");

    /* The problem of its etcd is the more precise one, unless the node itself has failed. */
    if (member_text(etcd, "problem")[0] != '\0' &&
        strcmp(member_text(view, "state"), "failed") != 0)
        print_line(stdout, "  Problem: %s", member_text(etcd, "problem"));
    else if (member_text(view, "reason")[0] != '\0')
        print_line(stdout, "  Problem: %s", member_text(view, "reason"));
    if (member_text(view, "lost_map")[0] != '\0')
        print_line(stdout, "  Problem: %s", member_text(view, "lost_map"));
    if (member_text(etcd, "alarm")[0] != '\0')
        print_line(stdout, "  etcd has raised the %s alarm.", member_text(etcd, "alarm"));
    if (member_text(etcd, "foreign_url")[0] != '\0')
        print_line(stdout,
                   "  %s belongs to another cluster of the same name; see cluster-recovery.md.",
                   member_text(etcd, "foreign_url"));

    /* After a rolling upgrade, all nodes can read a newer format than the cluster writes. */
    uint64_t format = json_array_size(nodes) > 0 ? UINT64_MAX : 0;
    for (size_t i = 0; i < json_array_size(nodes); i++)
        format = min_u64(format, member_uint(json_array_get(nodes, i), "newest_format"));
    if (view_is_ready(view) && format > member_uint(view, "format"))
        printf("  It writes format %" PRIu64 ", but all nodes can read format %" PRIu64
               "; see varve cluster raise-format.\n",
               member_uint(view, "format"), format);
}

void view_print(json_t *view, const char *kind)
{
    /* The first column is as wide as the longest name of a node or a member of etcd. */
    json_t *lists[] = {json_object_get(view, "nodes"), etcd_members(view)};
    size_t width = strlen("NODE");
    for (size_t list = 0; list < ARRAY_COUNT(lists); list++) {
        for (size_t i = 0; i < json_array_size(lists[list]); i++)
            width = max_u64(width, strlen(member_text(json_array_get(lists[list], i), "name")));
    }

    print_line(stdout, "%s %s at revision %" PRIu64 ", according to node %s, which is %s", kind,
               member_text(view, "cluster"), member_uint(view, "revision"),
               member_text(view, "node"), member_text(view, "state"));
    printf("  %-*s  %-11s %8s %10s  %-7s  %-16s  URL\n", (int)width, "NODE", "STATE", "BEHIND",
           "SEEN", "VARVE", "ETCD");
    print_nodes(view, (int)width);
    print_members_without_node(view, (int)width);
    print_diagnosis(view);
    print_differences(view);
}

/* Changes of the cluster */

/* Returns a request that changes the cluster. Each such change is idempotent, so the request is not
 * marked as a write, and the client may send it again. */
static struct http_request change_request(const char *method)
{
    return (struct http_request){.method = method, .headers = {"Accept: application/json"}};
}

enum varve_status cli_cluster_init(struct varve_client *client)
{
    struct http_request request = change_request("POST");
    RETURN_UNLESS_OK(request_send(client, &request, "/admin/cluster/init"));
    json_t *response = request_parse_response(client, 0);
    if (json_is_true(json_object_get(response, "created")))
        puts("created the cluster; its other hosts will now join it");
    else
        puts("this node is already in a cluster");
    json_decref(response);
    return VARVE_OK;
}

enum varve_status cli_cluster_raise_format(struct varve_client *client)
{
    struct http_request request = change_request("POST");
    RETURN_UNLESS_OK(request_send(client, &request, "/admin/cluster/format"));
    json_t *response = request_parse_response(client, 0);
    printf("the cluster writes format %" PRIu64 "\n", member_uint(response, "format"));
    json_decref(response);
    return VARVE_OK;
}

enum varve_status cli_cluster_remove_node(struct varve_client *client, const char *name)
{
    /* The name becomes a part of the URL, so check it here. */
    char path[128];
    const size_t size = (size_t)snprintf(path, sizeof path, "/admin/cluster/nodes/%s", name);
    if (name[strspn(name, NAME_CHARACTERS)] != '\0' || size >= sizeof path)
        return request_fail(client, VARVE_INVALID, "a node's name may only contain a-z, 0-9 and -");

    /* A node refuses to remove itself, with 409. Then ask the next node in --url. */
    struct http_request request = change_request("DELETE");
    enum varve_status status = request_send(client, &request, "%s", path);
    if (status != VARVE_OK && varve_client_failure(client)->http_status == 409 &&
        client_named_nodes(client)->count > 1) {
        nodes_advance(client_named_nodes(client));
        status = request_send(client, &request, "%s", path);
    }

    /* A removal can take effect without being confirmed, especially that of etcd's leader. */
    if (status == VARVE_NOT_FOUND && request.sent_count > 1) {
        print_line(stdout, "node %s is not in the cluster; an earlier attempt may have removed it",
                   name);
        return VARVE_OK;
    }
    if (status == VARVE_OK)
        print_line(stdout, "removed node %s", name);
    return status;
}
