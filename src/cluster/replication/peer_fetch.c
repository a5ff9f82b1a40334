/* Chooses the peers to ask, and reports the outcome. transfer/snapshot_transfer.c downloads. */
#include "cluster/replication/peer_fetch.h"

#include "base/hash.h"
#include "cluster/replication/etcd_link.h"
#include "cluster/replication/node_shared.h"
#include "cluster/transfer/snapshot_transfer.h"
#include "os/clock.h"

#define RETRY_PAUSE_MS 200u
#define QUIET_MS 5000u /* how long a download may fail before the node warns */

/* Records the revision of the log that the requested checkpoint will at least have. The peer makes
 * it after a read barrier, so it has every entry that is committed by now. */
static void note_checkpoint_asked(void *context)
{
    struct cluster *cluster = context;
    mutex_lock(&cluster->mu.lock);
    cluster->mu.transfer.revision = cluster->mu.proposed.committed.revision;
    mutex_unlock(&cluster->mu.lock);
}

static enum varve_status ignore_entry(void *context, const struct replicated_log_entry *entry)
{
    return VARVE_OK;
}

/* Returns whether etcd has trimmed the entries that follow the downloaded checkpoint, so that the
 * node could not catch up from it. If etcd does not respond, returns false; the applier finds out
 * later. */
static bool is_checkpoint_too_old(void *context)
{
    struct cluster *cluster = context;
    mutex_lock(&cluster->mu.lock);
    const uint64_t revision = cluster->mu.transfer.revision;
    mutex_unlock(&cluster->mu.lock);

    /* Reading that revision fails with VARVE_HISTORY_GONE if it has been trimmed. */
    struct link link;
    link_init(&link, cluster);
    enum varve_status status = link_connect(&link, NODE_CALL_MS);
    if (status == VARVE_OK)
        status = replicated_log_read(&link.channel, revision, revision, NODE_CALL_MS, ignore_entry,
                                     NULL);
    grpc_close(&link.channel);
    if (status != VARVE_HISTORY_GONE)
        return false;

    log_write(&cluster->options.log, VARVE_LOG_INFO,
              "the replicated log was trimmed during the fetch; fetching the latest changes");
    return true;
}

/* Describes a download into this node's directory. The caller sets the peer's URL. */
static struct snapshot_transfer describe_transfer(struct cluster *cluster, uint32_t wait_ms)
{
    const struct cluster_options *options = &cluster->options;
    mutex_lock(&cluster->mu.lock);
    const uint64_t history = cluster->mu.history;
    mutex_unlock(&cluster->mu.lock);

    return (struct snapshot_transfer){.ca_file = options->peer_ca_file,
                                      .token_file = options->peer_token_file,
                                      .insecure = options->insecure,
                                      .data_dir = options->data_dir,
                                      .history = history,
                                      .stop_requested = &cluster->stop_requested,
                                      .bytes = &cluster->transferred_bytes,
                                      .wait_ms = wait_ms,
                                      .before_request = note_checkpoint_asked,
                                      .is_too_old = is_checkpoint_too_old,
                                      .context = cluster,
                                      .log = &options->log};
}

/* Copies the other nodes that are ready into `ret_peers`, in the order in which to ask them for
 * their store. Returns their number. */
static size_t list_ready_peers(struct cluster *cluster, struct cluster_node *ret_peers)
{
    const char *own_name = cluster->options.node_name;
    struct cluster_node nodes[CLUSTER_NODES_MAX];
    const size_t count = cluster_nodes(cluster, nodes);

    /* The node's name chooses the first peer. So different nodes begin with different peers, and
     * each with the same one every time: the files that it has downloaded before match only that
     * peer's. */
    const uint64_t first = hash_slice(varve_slice_str(own_name));
    size_t ready = 0;
    for (size_t i = 0; i < count; i++) {
        const struct cluster_node *peer = &nodes[(first % count + i) % count];
        if (peer->state == CLUSTER_READY && !node_is_silent(cluster, peer->seen_ms) &&
            strcmp(peer->name, own_name) != 0)
            ret_peers[ready++] = *peer;
    }
    return ready;
}

/* Reports the outcome of asking `peer` for its store, to /health and to the log. Stops the node if
 * no peer could succeed. */
static void report_peer_result(struct cluster *cluster, const struct cluster_node *peer,
                               enum varve_status status, const struct varve_error *error)
{
    mutex_lock(&cluster->mu.lock);
    cluster->mu.transfer.lacks_space = status == VARVE_NO_SPACE;
    mutex_unlock(&cluster->mu.lock);

    /* These two errors concern this node's directory, so another peer would not help. */
    if (status == VARVE_LOCKED || status == VARVE_INVALID)
        (void)node_end(cluster, status, "cannot fetch into %s: %s", cluster->options.data_dir,
                       error->text);
    else if (status != VARVE_OK && !node_stop_requested(cluster))
        node_warn(cluster, "cannot fetch from %s at %s: %s", peer->name, peer->url, error->text);
}

typedef enum varve_status (*transfer_fn)(struct snapshot_transfer *transfer,
                                         struct varve_error *ret_error);

/* Calls `attempt` with one ready peer after the other, until it succeeds. Returns whether it
 * has. */
static bool try_peers(struct cluster *cluster, struct snapshot_transfer *transfer,
                      transfer_fn attempt)
{
    struct cluster_node peers[CLUSTER_NODES_MAX];
    const size_t count = list_ready_peers(cluster, peers);

    enum varve_status status = VARVE_UNREACHABLE;
    for (size_t i = 0; i < count && status != VARVE_OK && !node_stop_requested(cluster); i++) {
        struct varve_error error = {0};
        transfer->url = peers[i].url;
        status = attempt(transfer, &error);
        report_peer_result(cluster, &peers[i], status, &error);
    }
    transfer->url = NULL;
    return status == VARVE_OK;
}

bool peer_fetch_probe(struct cluster *cluster, uint32_t *wait_ms, uint64_t *ret_bytes)
{
    struct snapshot_transfer transfer = describe_transfer(cluster, *wait_ms);
    const bool has_checkpoint = try_peers(cluster, &transfer, snapshot_transfer_probe);
    *wait_ms = transfer.wait_ms;
    *ret_bytes = transfer.checkpoint_bytes;
    return has_checkpoint;
}

enum varve_status peer_fetch_download(struct cluster *cluster)
{
    /* Each attempt builds on what the earlier ones have recorded in `transfer`. */
    struct snapshot_transfer transfer = describe_transfer(cluster, /* wait_ms */ 0);
    const uint64_t began_ms = monotonic_ms();
    while (!node_stop_requested(cluster) && !try_peers(cluster, &transfer, snapshot_transfer_run)) {
        if (node_sleep(cluster, RETRY_PAUSE_MS) && monotonic_ms() > began_ms + QUIET_MS)
            node_warn(cluster, "waiting for a ready node to fetch the store from");
    }
    return node_stop_requested(cluster) ? VARVE_CANCELLED : VARVE_OK;
}
