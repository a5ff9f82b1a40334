/*
 * How a node adopts the list of managed tokens from etcd, and how it changes that list.
 * service/tokens/README.md explains the design.
 */
#include "cluster/replication/tokens.h"

#include "cluster/replication/etcd_link.h"
#include "cluster/replication/node_shared.h"
#include "os/clock.h"

#define POLL_MS 50u
#define CONFIRM_MS 6000u /* two idle heartbeats; a node that takes longer counts as unreachable */

/* Taking */

/* Makes the server use `list`, the access tokens as read from etcd, unless it has that list or a
 * newer one. Rejects the waiting requests into `finished`, since the old list has authorized
 * them. */
static enum varve_status adopt_list(struct cluster *cluster,
                                    const struct replicated_log_tokens *list,
                                    struct requests *finished) REQUIRES(cluster->tokens_lock)
{
    /* Another thread may have read the same list, or a newer one. The generation is the revision of
     * etcd as of which the present list was read; 0: there is none yet. */
    const uint64_t generation = cluster->mu.tokens.generation;
    if (generation != 0 &&
        (list->revision == cluster->mu.tokens.revision || list->read_revision <= generation))
        return VARVE_OK;

    /* The server gets the list first, so that the rejected requests meet it when they run again. */
    RETURN_UNLESS_OK(cluster->options.tokens.take(cluster->options.tokens.context,
                                                  buf_slice(&list->text), list->read_revision));

    mutex_lock(&cluster->mu.lock);
    cluster->mu.tokens.revision = list->revision;
    cluster->mu.tokens.generation = list->read_revision;
    proposals_reject_waiting(&cluster->mu.queue, finished);
    mutex_unlock(&cluster->mu.lock);
    return VARVE_OK;
}

enum varve_status link_refresh_tokens(struct link *link, uint64_t *ret_revision)
{
    struct cluster *cluster = link->cluster;
    struct replicated_log_tokens list = {0};
    struct requests finished = {0};
    enum varve_status status =
        replicated_log_read_tokens(&link->channel, monotonic_ms() + NODE_CALL_MS, &list);

    mutex_lock(&cluster->tokens_lock);
    if (status == VARVE_OK && adopt_list(cluster, &list, &finished) != VARVE_OK)
        status = grpc_no_memory(&link->channel); /* nothing else can fail there */
    mutex_unlock(&cluster->tokens_lock);

    requests_deliver(&finished);
    buf_deinit(&list.text);
    *ret_revision = list.revision;
    return status;
}

enum varve_status link_read_nodes_and_tokens(struct link *link,
                                             struct replicated_log_nodes *ret_nodes,
                                             uint64_t *ret_revision)
{
    enum varve_status status = link_connect(link, NODE_CALL_MS);
    if (status == VARVE_OK)
        status =
            replicated_log_read_nodes(&link->channel, monotonic_ms() + NODE_CALL_MS, ret_nodes);
    if (status == VARVE_OK)
        status = link_refresh_tokens(link, ret_revision);
    if (status != VARVE_OK)
        grpc_close(&link->channel);
    return status;
}

/* Changing */

struct change {
    struct link link;
    struct replicated_log_nodes nodes;
    struct buf text;
    uint64_t revision; /* of the list that was read, and at the end of the new one */
    bool is_dry_run;
};

/* Reads the list of tokens from etcd, lets `edit` change it, and writes it back by compare-and-set.
 * Repeats that after a conflict or a failure of etcd, until cluster_timeout has passed. Fails like
 * cluster_change_tokens. */
static enum varve_status edit_list(struct change *change, cluster_edit_fn *edit, void *context,
                                   struct varve_error *ret_error)
{
    struct cluster *cluster = change->link.cluster;
    struct grpc_channel *channel = &change->link.channel;
    const uint64_t until_ms = monotonic_ms() + cluster->options.timeout_ms;
    bool may_be_done = false;
    do {
        /* This also makes the server use the newest list, from which `edit` starts. */
        if (link_read_nodes_and_tokens(&change->link, &change->nodes, &change->revision) !=
            VARVE_OK)
            continue;

        RETURN_UNLESS_OK(edit(context, may_be_done, &change->text));
        if (change->is_dry_run)
            return VARVE_OK;
        const enum varve_status status = replicated_log_replace_tokens(
            channel, buf_slice(&change->text), monotonic_ms() + NODE_CALL_MS, &change->revision);
        if (status == VARVE_OK)
            return status;

        /* VARVE_CONFLICT: the list has changed since it was read. After any other failure the put
         * may have taken effect, which the next edit has to know. */
        if (status != VARVE_CONFLICT) {
            may_be_done = true;
            grpc_close(channel);
        }
    } while (monotonic_ms() < until_ms && node_sleep(cluster, POLL_MS));

    return error_set(ret_error, may_be_done ? VARVE_OUTCOME_UNKNOWN : VARVE_NO_QUORUM,
                     "etcd has not confirmed the change%s: %s",
                     may_be_done ? ", which may or may not have happened" : "", channel->error);
}

/* Writes the names of the nodes that may still use an older list into `names`, which has room for
 * all. etcd takes a record only from a node that has the present list, so a record that is newer
 * than the change confirms it. */
static void list_unconfirmed(const struct change *change, struct buf *names)
{
    const struct replicated_log_nodes *nodes = &change->nodes;
    buf_clear(names);
    for (const struct replicated_log_node *node = nodes->at; node < nodes->at + nodes->count;
         node++) {
        const size_t size = strlen(node->listed.name) + 1;
        if (node->revision > change->revision)
            continue;
        memcpy(names->data + names->size, node->listed.name, size);
        names->size += size;
    }
}

/* Waits up to CONFIRM_MS for all nodes to use the new list. Leaves the names of the others in
 * `unconfirmed`. */
static void wait_for_nodes(struct change *change, struct buf *unconfirmed)
{
    const uint64_t until_ms = monotonic_ms() + CONFIRM_MS;
    uint64_t newest = 0;
    list_unconfirmed(change, unconfirmed);
    while (unconfirmed->size > 0 && monotonic_ms() < until_ms &&
           node_sleep(change->link.cluster, POLL_MS)) {
        if (link_read_nodes_and_tokens(&change->link, &change->nodes, &newest) == VARVE_OK)
            list_unconfirmed(change, unconfirmed);
    }
}

enum varve_status cluster_change_tokens(struct cluster *cluster, cluster_edit_fn *edit,
                                        void *context, bool is_dry_run, struct buf *unconfirmed,
                                        struct varve_error *ret_error)
{
    /* Reserve room for all names now, so that nothing can fail after the change. */
    if (buf_reserve(unconfirmed, CLUSTER_NODES_MAX * CLUSTER_NAME_BYTES) != VARVE_OK)
        return error_no_memory(ret_error);

    struct change change = {.is_dry_run = is_dry_run};
    link_init(&change.link, cluster);
    const enum varve_status status = edit_list(&change, edit, context, ret_error);
    if (status == VARVE_OK && !is_dry_run)
        wait_for_nodes(&change, unconfirmed);
    grpc_close(&change.link.channel);
    buf_deinit(&change.text);
    return status;
}
