/*
 * The thread that writes to the log:
 * 1. It checks that etcd holds this store's cluster, or creates that.
 * 2. It claims the node's name, which fences the previous process.
 * 3. It sends one entry at a time, to one member after the other, until that is in the log, and
 *    waits until the node has applied it.
 */
#include "base/minmax.h"
#include "cluster/node.h"
#include "os/env.h"
#include "os/sync.h"

#define HEARTBEAT_MS 1000u
#define STARTING_HEARTBEAT_MS 250u
#define TIMEOUTS_BEFORE_DOUBLING 8u
#define PROGRESS_MS 60000u /* a peer may take that long to make a checkpoint */
#define WAIT_MS_MAX 4000u
#define ORIGIN_POLL_MS 200u
#define NO_MEMORY_PAUSE_MS 100u

struct proposer {
    struct link link;
    struct cluster *cluster;
    uint64_t fence;                 /* the revision of this node's record */
    uint64_t number;                /* of the present entry */
    uint64_t sent_ms;               /* when that was first sent */
    unsigned timeouts;              /* since the last response */
    uint64_t progress, progress_ms; /* grows as the node fetches and applies; when it last has */
    struct payload payload;
    struct buf list, entry, record; /* for encoding */
    struct log_nodes nodes;
};

/* Joining */

static enum varve_status check_origin(struct proposer *proposer)
{
    struct cluster *cluster = proposer->cluster;
    struct varve_db *db = atomic_load(&cluster->db);
    struct varve_position position = {0};
    struct varve_stats stats = {0};
    if (db != NULL) {
        varve_replica_position(db, &position, NULL);
        varve_stats_read(db, &stats);
    }
    mutex_lock(&cluster->mu.lock);
    cluster->mu.history = position.version > 0 ? stats.history : 0;
    mutex_unlock(&cluster->mu.lock);

    /* Wait until etcd has an origin. A node that may create the cluster puts its own there. */
    bool creates = cluster->options.creates && position.version == 0;
    uint64_t history = 0, revision = 0;
    enum varve_status status = VARVE_OK;
    for (;;) {
        status =
            link_read_origin(&proposer->link, creates ? stats.history : 0, &history, &revision);
        if (status != VARVE_NOT_FOUND)
            break;
        if (position.version > 0)
            return node_end(cluster, cluster->options.creates ? VARVE_INVALID : VARVE_CORRUPT,
                            "this store follows a log, but etcd holds no cluster; to create a new "
                            "cluster from it, first run `varve-tool cluster leave`");
        node_warn(cluster, "etcd holds no cluster yet; one node must start with cluster_create");
        if (!node_sleep(cluster, ORIGIN_POLL_MS))
            return VARVE_CANCELLED;
    }
    if (status != VARVE_OK)
        return status;

    if (db != NULL && history != stats.history) {
        /* An empty store that has lost the race to create the cluster can be replaced. */
        status = stats.revision > 0 ? VARVE_INVALID : VARVE_HISTORY_GONE;
        return node_end(cluster, position.version > 0 ? VARVE_CORRUPT : status,
                        "the cluster in etcd was created from another store (history %016" PRIx64
                        ", not %016" PRIx64 ")",
                        history, stats.history);
    }

    mutex_lock(&cluster->mu.lock);
    cluster->mu.history = history;
    cluster->mu.origin_revision = revision;
    mutex_unlock(&cluster->mu.lock);
    return VARVE_OK;
}

/* Finds the fence for the claim, and makes sure that the list has room for this node. */
static enum varve_status find_fence(struct proposer *proposer)
{
    struct cluster *cluster = proposer->cluster;
    const struct log_nodes *nodes = &proposer->nodes;
    for (enum varve_status status = VARVE_BUSY; status != VARVE_OK;) {
        status = link_connect(&proposer->link, NODE_CALL_MS);
        uint64_t until_ms = monotonic_ms() + NODE_CALL_MS;
        if (status == VARVE_OK)
            status = log_read_nodes(&proposer->link.channel, until_ms, &proposer->nodes);
        if (status != VARVE_OK)
            link_failed(&proposer->link, status);
        if (node_stops(cluster))
            return VARVE_CANCELLED;
    }
    for (size_t i = 0; i < nodes->count; i++) {
        if (strcmp(nodes->at[i].listed.name, cluster->options.node_name) == 0)
            proposer->fence = nodes->at[i].revision;
    }
    if (proposer->fence == 0 && nodes->count == CLUSTER_NODES_MAX)
        return node_end(cluster, VARVE_INVALID, "the cluster has %u nodes already; forget one",
                        CLUSTER_NODES_MAX);
    return VARVE_OK;
}

/* Sending */

/* Gives the entry the time, or what a starting node can say about it ("Time" in README.md). */
static void set_time(struct cluster *cluster, const struct varve_position *applied,
                     Record__Entry *entry)
{
    struct varve_db *db = atomic_load(&cluster->db);
    mutex_lock(&cluster->mu.lock);
    const struct node_clock clock = cluster->mu.clock;
    const bool is_alone = cluster->mu.nodes.count == 1;
    if (db == NULL)
        entry->estimate_ms =
            clock_estimate_without_store(&cluster->mu.nodes, env_wall_ms(env_posix()));
    mutex_unlock(&cluster->mu.lock);

    if (clock.knows_time) {
        entry->time_ms = varve_replica_clock_ms(db, &entry->clock_offset_ms);
    } else if (db != NULL) {
        const struct varve_time_estimates own = varve_replica_estimate_time(db);
        entry->estimate_ms = own.by_wall_clock_ms;
        entry->time_ms = clock_resume_ms(&clock, own, is_alone, monotonic_ms());
        entry->resumes_from_ms = clock.resumes_from_ms;
        entry->clock_offset_ms = applied->clock_offset_ms;
    }
}

/* True while the node fetches or catches up, unless it has been stuck for long. */
static bool makes_progress(struct proposer *proposer, uint64_t version)
{
    const enum cluster_state state = cluster_state(proposer->cluster);
    const uint64_t progress = version + atomic_load(&proposer->cluster->fetched_bytes);
    if (progress != proposer->progress || proposer->progress_ms == 0) {
        proposer->progress = progress;
        proposer->progress_ms = monotonic_ms();
    }
    return (state == CLUSTER_FETCHING || state == CLUSTER_CATCHING_UP) &&
           monotonic_ms() < proposer->progress_ms + PROGRESS_MS;
}

static enum varve_status encode_record(struct proposer *proposer,
                                       const struct varve_position *applied,
                                       const struct varve_position *synced)
{
    struct cluster *cluster = proposer->cluster;
    Record__Node record = RECORD__NODE__INIT;
    record.format = LOG_FORMAT;
    record.boot = cluster->boot;
    record.number = proposer->number;
    record.url = (char *)cluster->options.peer_url;
    if (cluster->options.resp != NULL)
        record.resp = (char *)cluster->options.resp;
    record.state = cluster_state(cluster);
    record.makes_progress = makes_progress(proposer, applied->version);

    record.version = applied->version;
    record.running_hash = applied->running_hash;
    record.clock_offset_ms = applied->clock_offset_ms;
    record.synced_version = synced->version;
    record.needed_revision = synced->log_revision;

    mutex_lock(&cluster->mu.lock);
    if (synced->version == 0)
        record.needed_revision = max_u64(cluster->mu.origin_revision, cluster->mu.fetch_revision);
    record.room_bytes = cluster->mu.space.room_bytes;
    record.room_version = cluster->mu.space.room_version;
    record.refused_bytes = cluster->mu.space.refused_bytes;
    mutex_unlock(&cluster->mu.lock);

    buf_clear(&proposer->record);
    return grpc_message_append(&proposer->record, &record.base);
}

static enum varve_status encode_entry(struct proposer *proposer,
                                      const struct varve_position *applied)
{
    struct cluster *cluster = proposer->cluster;

    /* Batches for which nobody waits any more stay out of further copies of the entry. */
    mutex_lock(&cluster->mu.lock);
    size_t count = cluster->mu.queue.in_flight.write_count == 0
                       ? 0
                       : proposer->payload.batches.size / sizeof(Record__Batch);
    mutex_unlock(&cluster->mu.lock);

    buf_clear(&proposer->list);
    enum varve_status status = VARVE_OK;
    for (size_t i = 0; status == VARVE_OK && i < count; i++) {
        Record__Batch *batch = (Record__Batch *)(void *)proposer->payload.batches.data + i;
        status = buf_append(&proposer->list, &batch, sizeof batch);
    }

    Record__Entry entry = RECORD__ENTRY__INIT;
    entry.format = LOG_FORMAT;
    entry.boot = cluster->boot;
    entry.number = proposer->number;
    entry.node = (char *)cluster->options.node_name;
    entry.sent_ms = proposer->sent_ms;
    set_time(cluster, applied, &entry);
    entry.batches = (Record__Batch **)(void *)proposer->list.data;
    entry.n_batches = count;
    if (proposer->payload.part.size > 0)
        entry.parts_bytes =
            proposer->payload.part_index * LOG_ENTRY_BYTES + proposer->payload.part.size;

    buf_clear(&proposer->entry);
    return status == VARVE_OK ? grpc_message_append(&proposer->entry, &entry.base) : status;
}

/* Encodes the entry and the node's record, as of now. */
static enum varve_status encode(struct proposer *proposer)
{
    struct varve_db *db = atomic_load(&proposer->cluster->db);
    struct varve_position applied = {0}, synced = {0};
    if (db != NULL)
        varve_replica_position(db, &applied, &synced);
    if (encode_entry(proposer, &applied) != VARVE_OK ||
        encode_record(proposer, &applied, &synced) != VARVE_OK)
        return grpc_no_memory(&proposer->link.channel);
    return VARVE_OK;
}

/* If all members keep timing out, they are slow rather than gone, and get more time. */
static void attempt_failed(struct proposer *proposer, enum varve_status status)
{
    struct cluster *cluster = proposer->cluster;
    _Atomic uint64_t *wait_ms = &cluster->wait_ms;
    mutex_lock(&cluster->mu.lock);
    cluster->mu.is_resending = true;
    cluster->mu.is_etcd_full = log_is_over_quota(&proposer->link.channel);
    mutex_unlock(&cluster->mu.lock);

    link_failed(&proposer->link, status);
    if (status == VARVE_BUSY && ++proposer->timeouts >= TIMEOUTS_BEFORE_DOUBLING)
        atomic_store(wait_ms, min_u64(2 * atomic_load(wait_ms), WAIT_MS_MAX));
}

/* A failed attempt may have taken effect. It has if the node has applied the entry. */
static bool find_applied(struct proposer *proposer, struct log_fence *ret_fence)
{
    struct cluster *cluster = proposer->cluster;
    mutex_lock(&cluster->mu.lock);
    bool is_applied = cluster->mu.applied.number == proposer->number;
    *ret_fence = (struct log_fence){cluster->mu.applied.revision, .is_new = true};
    if (!is_applied)
        cluster->mu.stats.resends++;
    mutex_unlock(&cluster->mu.lock);
    return is_applied;
}

/* Sends the present entry until a member says what has become of it. False: the node stops. */
static bool send_entry(struct proposer *proposer, struct log_fence *ret_fence)
{
    struct cluster *cluster = proposer->cluster;
    struct link *link = &proposer->link;
    while (!node_stops(cluster)) {
        uint64_t wait_ms = atomic_load(&cluster->wait_ms), began_ms = monotonic_ms();
        enum varve_status status = link_connect(link, wait_ms);
        if (status == VARVE_OK)
            status = encode(proposer);
        const struct log_proposal proposal = {.node = cluster->options.node_name,
                                              .fence = proposer->fence,
                                              .entry = buf_slice(&proposer->entry),
                                              .record = buf_slice(&proposer->record),
                                              .part = buf_slice(&proposer->payload.part),
                                              .part_index = proposer->payload.part_index,
                                              .drops_parts = proposer->payload.drops_parts};
        if (status == VARVE_OK)
            status = log_propose(&link->channel, &proposal, monotonic_ms() + wait_ms, ret_fence);
        if (status == VARVE_OK) {
            link->failures = proposer->timeouts = 0;
            if (monotonic_ms() - began_ms < wait_ms / 4)
                atomic_store(&cluster->wait_ms, max_u64(wait_ms / 2, NODE_WAIT_MS_MIN));
            return true;
        }
        attempt_failed(proposer, status);
        if (find_applied(proposer, ret_fence))
            return true;
    }
    return false;
}

/* Starts the next entry with what waits for it. False: the node stops. */
static bool take_entry(struct proposer *proposer)
{
    struct cluster *cluster = proposer->cluster;
    for (;;) {
        /* Requests count as sent once they are taken, so they stay queued until a member is
         * reached: if none is, their clients learn that nothing was written. */
        enum varve_status status = link_connect(&proposer->link, atomic_load(&cluster->wait_ms));
        if (status == VARVE_OK) {
            mutex_lock(&cluster->mu.lock);
            proposer->sent_ms = monotonic_ms();
            status = queue_take(&cluster->mu.queue, proposer->number + 1, proposer->sent_ms,
                                &proposer->payload);
            if (status == VARVE_OK)
                clock_note_sent(&cluster->mu.clock, ++proposer->number, proposer->sent_ms);
            mutex_unlock(&cluster->mu.lock);
            if (status == VARVE_OK || !node_sleep(cluster, NO_MEMORY_PAUSE_MS))
                return status == VARVE_OK;
            continue;
        }
        attempt_failed(proposer, status);
        if (node_stops(cluster))
            return false;
    }
}

static bool has_taken_effect(const struct proposer *proposer, const struct log_fence *fence)
{
    return fence->is_new || (fence->revision != 0 && fence->boot == proposer->cluster->boot &&
                             fence->number == proposer->number);
}

static void note_committed(struct proposer *proposer, uint64_t revision)
{
    struct cluster *cluster = proposer->cluster;
    proposer->fence = revision;
    mutex_lock(&cluster->mu.lock);
    cluster->mu.committed.number = proposer->number;
    cluster->mu.committed.revision = revision;
    cluster->mu.committed.at_ms = monotonic_ms();
    cluster->mu.is_resending = cluster->mu.is_etcd_full = false;
    cluster->mu.stats.entries_proposed++;
    mutex_unlock(&cluster->mu.lock);
}

static bool claim(struct proposer *proposer)
{
    struct cluster *cluster = proposer->cluster;
    struct varve_db *db = atomic_load(&cluster->db);
    struct varve_position position = {0};
    struct log_fence fence = {.revision = proposer->fence};
    if (db != NULL)
        varve_replica_position(db, &position, NULL);
    do { /* an entry of the previous process may still arrive, and move the fence */
        proposer->fence = fence.revision;
        if (!take_entry(proposer))
            return false;
        proposer->payload.drops_parts = true;
        if (!send_entry(proposer, &fence))
            return false;
    } while (!has_taken_effect(proposer, &fence));
    if (fence.revision <= position.log_revision) {
        node_end(cluster, VARVE_CORRUPT,
                 "etcd is at revision %" PRIu64 ", but this store has applied revision %" PRIu64
                 "; was etcd restored from a snapshot?",
                 fence.revision, position.log_revision);
        return false;
    }
    note_committed(proposer, fence.revision);
    mutex_lock(&cluster->mu.lock);
    node_set_state_locked(cluster, db != NULL ? CLUSTER_CATCHING_UP : CLUSTER_FETCHING);
    mutex_unlock(&cluster->mu.lock);
    return true;
}

/* When the next entry is due. An entry that is not applied in time holds up only its requests, so
 * that the others still learn how this node is. */
static uint64_t due_ms_locked(struct proposer *proposer, uint64_t now_ms)
{
    struct cluster *cluster = proposer->cluster;
    uint64_t heartbeat_ms = min_u64(HEARTBEAT_MS, cluster->options.timeout_ms / 3);
    if (queue_entry_is_awaited(&cluster->mu.queue))
        return now_ms + heartbeat_ms; /* the applier or the timer wakes the proposer */
    if (cluster->mu.applied.number != proposer->number)
        return proposer->sent_ms + HEARTBEAT_MS;
    if (cluster_state(cluster) != CLUSTER_READY)
        return cluster->mu.clock.knows_time ? now_ms : proposer->sent_ms + STARTING_HEARTBEAT_MS;
    return min_u64(proposer->sent_ms + heartbeat_ms, queue_due_ms(&cluster->mu.queue, now_ms));
}

static bool wait_until_due(struct proposer *proposer)
{
    struct cluster *cluster = proposer->cluster;
    mutex_lock(&cluster->mu.lock);
    while (!node_stops(cluster)) {
        const uint64_t now_ms = monotonic_ms();
        const uint64_t due_ms = due_ms_locked(proposer, now_ms);
        if (due_ms <= now_ms)
            break;
        cond_wait_for(&cluster->mu.proposer_wake, &cluster->mu.lock, due_ms - now_ms);
    }
    mutex_unlock(&cluster->mu.lock);
    return !node_stops(cluster);
}

static void propose(struct proposer *proposer)
{
    struct cluster *cluster = proposer->cluster;
    const char *name = cluster->options.node_name;
    struct log_fence fence;
    while (wait_until_due(proposer) && take_entry(proposer) && send_entry(proposer, &fence)) {
        if (has_taken_effect(proposer, &fence) && fence.revision > proposer->fence)
            note_committed(proposer, fence.revision);
        else if (fence.revision == 0)
            node_end(cluster, VARVE_INVALID, "the cluster has forgotten the node %s", name);
        else if (!fence.is_new && fence.boot != cluster->boot && fence.revision > proposer->fence)
            node_end(cluster, VARVE_INVALID, "another process has claimed the node_name %s", name);
        else
            node_end(cluster, VARVE_CORRUPT, "etcd has lost entries that it had confirmed");
    }
}

void *proposer_main(void *cluster)
{
    struct proposer proposer = {.cluster = cluster};
    link_init(&proposer.link, cluster);
    if (check_origin(&proposer) == VARVE_OK && find_fence(&proposer) == VARVE_OK &&
        claim(&proposer))
        propose(&proposer);
    grpc_close(&proposer.link.channel);
    payload_deinit(&proposer.payload);
    buf_deinit(&proposer.list);
    buf_deinit(&proposer.entry);
    buf_deinit(&proposer.record);
    return NULL;
}
