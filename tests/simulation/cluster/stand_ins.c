/* Stands in for the two parts of a node that need real processes and sockets. */
#include <stdio.h>

#include "client/request.h"
#include "cluster/supervision/members.h"
#include "cluster/transfer/peer_checkpoints.h"
#include "must.h"
#include "nodes.h"

#define ROUTE "/admin/cluster/checkpoint/"
#define POLL_TIME (500 * MILLISECOND)

static int own_host(void)
{
    return host_in(machine_current()->name);
}

/*
 * HTTP between peers, for the transfer of a store. The linker redirects the client's requests here.
 */

struct peer_request {
    struct node *peer;
    const char *file; /* ID/NAME; NULL asks for a new checkpoint */
    struct buf body;
    enum varve_status status;
    bool is_done;
};

enum varve_status __wrap_served_files_open(const char *dir, struct varve_slice name, int *ret_fd)
{
    return VARVE_OK; /* the simulated disk has no descriptors, so read_file opens the file itself */
}

static enum varve_status read_file(struct checkpoints *checkpoints, const char *file,
                                   struct buf *body)
{
    char path[FILENAME_BYTES_MAX];
    uint64_t listed_bytes = 0;
    RETURN_UNLESS_OK(checkpoints_open_file(
        checkpoints, varve_slice_of(file, CHECKPOINT_ID_BYTES - 1),
        varve_slice_str(file + CHECKPOINT_ID_BYTES), &(int){0}, &listed_bytes));
    RETURN_UNLESS_OK(checkpoints_path(path, STORE_PATH, file));
    RETURN_UNLESS_OK(env_read_file(env_posix(), path, INT32_MAX, body));
    CHECK(body->size >= listed_bytes, "%s has shrunk", path);
    body->size = listed_bytes;
    return VARVE_OK;
}

static void *serve_peer_request(void *context)
{
    struct peer_request *request = context;
    struct node *node = request->peer;
    struct checkpoints *checkpoints = cluster_checkpoints(node->cluster);
    if (request->file != NULL) {
        request->status = read_file(checkpoints, request->file, &request->body);
    } else {
        struct varve_write_request barrier = {0};
        struct varve_error error;
        request->status = cluster_submit_and_wait(node->cluster, &barrier);
        if (request->status == VARVE_OK)
            request->status = checkpoints_create(checkpoints, node->db, &request->body, &error);
    }
    node->users--;
    request->is_done = true;
    sim_wake(request);
    return NULL;
}

static bool reaches_peer(const struct node *peer)
{
    return peer->is_serving && network_reaches(own_host(), peer->number);
}

enum varve_status __wrap_request_perform(struct varve_client *client, struct request *request)
{
    /* It is not on the stack, because the peer may outlive this process. */
    struct peer_request *sent = must_calloc(1, sizeof *sent);
    struct node *peer = sent->peer = &nodes[host_in(nodes_url(&client->named))];
    if (strcmp(request->method, "GET") == 0)
        sent->file = must_strdup(strstr((char *)client->target.data, ROUTE) + strlen(ROUTE));

    client->failure = (struct varve_client_failure){0};
    network_delay(own_host(), peer->number, 0);
    if (!reaches_peer(peer))
        return request_fail(client, VARVE_UNREACHABLE, "cannot connect");
    peer->users++;
    sim_spawn(&peer->machine, "http", serve_peer_request, sent);

    const uint64_t wait_ms = request->wait_ms != 0 ? request->wait_ms : client->timeout_ms;
    for (const uint64_t until = sim_now() + wait_ms * MILLISECOND; !sent->is_done;) {
        (void)sim_wait(sent, sim_now() + POLL_TIME);
        if (sim_now() > until || !reaches_peer(peer) || atomic_load(request->stop_requested))
            return request_fail(client, VARVE_UNREACHABLE, "no response");
    }
    network_delay(peer->number, own_host(), sent->body.size);
    if (one_in(8)) /* as for a large file, so that faults meet a transfer */
        sim_sleep(random_below(SECOND));

    if (sent->status == VARVE_OK)
        return request->part(request->context, buf_slice(&sent->body));
    (void)request_fail(client, sent->status, "%s", varve_status_text(sent->status));
    if (sent->status == VARVE_BUSY)
        snprintf(client->failure.code, sizeof client->failure.code, "busy");
    return sent->status;
}

/*
 * cluster/supervision/members.h: each host's member is a verified voter from the start.
 */

void members_read(struct members *members, struct members_view *ret_view)
{
    const int leader = etcd_leader_seen_by(own_host());
    *ret_view = (struct members_view){0};
    if (leader != NO_HOST)
        snprintf(ret_view->leader_url, sizeof ret_view->leader_url, "%s", etcd_urls[leader]);
}

size_t members_endpoints(struct members *members,
                         char ret_urls[CLUSTER_MEMBERS_MAX][CLUSTER_URL_BYTES])
{
    for (int i = 0; i < HOSTS; i++)
        snprintf(ret_urls[i], CLUSTER_URL_BYTES, "%s", etcd_urls[(own_host() + i) % HOSTS]);
    return HOSTS;
}

bool members_has_vote(const struct members *members)
{
    return !cluster_settings.runs_etcd || etcd_leader_seen_by(own_host()) != NO_HOST;
}

/* clang-format off */
bool members_allows_readiness(const struct members *members) { return members_has_vote(members); }
bool members_is_founder(struct members *members) { return own_host() == 0 && phase == FOUNDING; }
uint64_t members_own_id(struct members *members) { return (uint64_t)own_host() + 1; }
bool members_is_verified(struct members *members, const char *url) { return true; }
bool members_is_catching_up(const struct members *members) { return false; }
bool members_is_newcomer(const struct members *members) { return false; }
bool members_share_disk(const struct members *members) { return false; }
const char *members_why_waiting(struct members *members) { return NULL; }
size_t members_view_spare_votes(const struct members_view *view) { return HOSTS / 2; }
void members_set_store(struct members *members, enum members_store store, uint64_t history) {}
void members_set_fit(struct members *members, bool is_fit) {}
/* clang-format on */

enum varve_status members_check(const struct cluster_options *options,
                                struct varve_error *ret_error)
{
    return VARVE_OK;
}

enum varve_status members_remove(struct members *members, const char *name,
                                 struct grpc_channel *channel, uint64_t until_ms)
{
    sim_fail("the model of etcd cannot remove a member");
}
