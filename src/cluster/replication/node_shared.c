/* The state of a node: how it changes, how the node stops, and how it limits its warnings. */
#include "cluster/replication/node_shared.h"

#include <stdarg.h>
#include <stdio.h>

#include "base/minmax.h"
#include "cluster/supervision/members.h"
#include "os/clock.h"
#include "os/mutex.h"

#define WARN_EVERY_MS 5000u

const char *cluster_state_name(enum cluster_state state)
{
    static const char *const names[CLUSTER_STATES] = {"joining", "fetching", "catching_up", "ready",
                                                      "cut_off"};
    return names[state];
}

enum cluster_state cluster_state(struct cluster *cluster)
{
    return (enum cluster_state)atomic_load(&cluster->state);
}

size_t cluster_nodes(struct cluster *cluster, struct cluster_node ret_nodes[CLUSTER_NODES_MAX])
{
    mutex_lock(&cluster->mu.lock);
    size_t count = cluster->mu.peers.nodes.count;
    for (size_t i = 0; i < count; i++) {
        ret_nodes[i] = cluster->mu.peers.nodes.at[i].listed;
        ret_nodes[i].seen_ms = monotonic_ms() - cluster->mu.peers.seen_at_ms[i];
        /* This node's own record lags behind its state. */
        if (strcmp(ret_nodes[i].name, cluster->options.node_name) == 0)
            ret_nodes[i].state = cluster_state(cluster);
    }
    mutex_unlock(&cluster->mu.lock);
    return count;
}

/* Tells all threads and the server that the node's state has changed, or that it stops. */
static void wake_all_locked(struct cluster *cluster) REQUIRES(cluster->mu.lock)
{
    cond_broadcast(&cluster->mu.changed);
    cond_signal(&cluster->mu.barrier_wake);
    for (size_t i = 0; i < REPLICATED_LOG_PROPOSAL_CHANNELS; i++)
        cond_signal(&cluster->mu.channels[i].wake);
    if (cluster->options.changed != NULL)
        cluster->options.changed(cluster->options.context);
}

void node_set_state_locked(struct cluster *cluster, enum cluster_state state)
{
    if (state == cluster_state(cluster) || node_stop_requested(cluster))
        return;
    atomic_store(&cluster->state, state);
    log_write(&cluster->options.log, state == CLUSTER_CUT_OFF ? VARVE_LOG_WARNING : VARVE_LOG_INFO,
              "node %s of cluster %s: %s", cluster->options.node_name, cluster->options.name,
              cluster_state_name(state));
    wake_all_locked(cluster);
}

void node_wake_channel_locked(struct cluster *cluster)
{
    const size_t channel = proposals_next_channel(&cluster->mu.queue);
    if (channel < REPLICATED_LOG_PROPOSAL_CHANNELS &&
        proposals_due_ms(&cluster->mu.queue, monotonic_ms()) <
            cluster->mu.channels[channel].wakes_ms)
        cond_signal(&cluster->mu.channels[channel].wake);
}

bool node_sleep(struct cluster *cluster, uint64_t ms)
{
    uint64_t until_ms = monotonic_ms() + ms;
    mutex_lock(&cluster->mu.lock);
    while (!node_stop_requested(cluster) && ms > 0) {
        cond_wait_for(&cluster->mu.changed, &cluster->mu.lock, ms);
        ms = left_of(until_ms, monotonic_ms());
    }
    mutex_unlock(&cluster->mu.lock);
    return !node_stop_requested(cluster);
}

void node_stop(struct cluster *cluster, const struct varve_error *reason)
{
    struct requests finished = {0};
    mutex_lock(&cluster->mu.lock);
    if (!node_stop_requested(cluster) && reason != NULL)
        cluster->mu.end = *reason;
    atomic_store(&cluster->stop_requested, true);
    proposals_expire(&cluster->mu.queue, UINT64_MAX, VARVE_CANCELLED, &finished);
    wake_all_locked(cluster);
    mutex_unlock(&cluster->mu.lock);
    requests_deliver(&finished);
}

enum varve_status node_end(struct cluster *cluster, enum varve_status status, const char *format,
                           ...)
{
    struct varve_error reason = {.status = status_raise(status), .offset = STATUS_NO_OFFSET};
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(reason.text, sizeof reason.text, format, arguments);
    va_end(arguments);
    node_stop(cluster, &reason);
    return VARVE_CANCELLED;
}

void node_warn(struct cluster *cluster, const char *format, ...)
{
    char text[1024];
    uint64_t now_ms = monotonic_ms();
    mutex_lock(&cluster->mu.lock);
    bool is_due = cluster->mu.warned_ms == 0 || now_ms >= cluster->mu.warned_ms + WARN_EVERY_MS;
    if (is_due)
        cluster->mu.warned_ms = now_ms;
    mutex_unlock(&cluster->mu.lock);

    va_list arguments;
    va_start(arguments, format);
    vsnprintf(text, sizeof text, format, arguments);
    va_end(arguments);
    log_write(&cluster->options.log, is_due ? VARVE_LOG_WARNING : VARVE_LOG_DEBUG, "%s", text);
}

bool node_may_create(struct cluster *cluster)
{
    const struct cluster_options *options = &cluster->options;
    return options->runs_etcd ? members_is_founder(options->members) : options->may_create;
}

enum varve_status node_raise_format(struct cluster *cluster, uint32_t format)
{
    /* An atomic maximum: other threads may raise the format at the same time. */
    uint32_t before = atomic_load(&cluster->format);
    while (before < format && !atomic_compare_exchange_weak(&cluster->format, &before, format))
        continue;

    /* The store comes second, because it then encodes batches that need this format, and the entry
     * that carries them must say so. The applier calls this function itself before each entry. */
    struct varve_db *db = atomic_load(&cluster->db);
    const enum varve_status status = db != NULL ? varve_replica_raise_format(db, format) : VARVE_OK;
    if (status != VARVE_OK)
        return node_end(cluster, status, "cannot raise the format: %s", status_reason(status));
    return VARVE_OK;
}
