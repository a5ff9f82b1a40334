/*
 * The threads that write to the log, one for each proposal channel. Channel 0 starts first:
 * 1. It checks that etcd holds this store's cluster, or creates that.
 * 2. It reads the list of tokens, and claims the node's name, which fences the previous process.
 * Then each channel sends one entry at a time, to one member after the other, until that is in the
 * log. The queue says which channel sends next. Channel 0 also sends the heartbeats, and the
 * node's record.
 */
#include "base/hash.h"
#include "base/minmax.h"
#include "cluster/etcd/admin.h"
#include "cluster/replication/etcd_link.h"
#include "cluster/replication/node_shared.h"
#include "cluster/replication/thread_entry_points.h"
#include "cluster/replication/tokens.h"
#include "cluster/supervision/members.h"
#include "format/format_version.h"
#include "os/clock.h"
#include "os/env.h"
#include "os/mutex.h"

#define HEARTBEAT_MS 1000u
#define IDLE_HEARTBEAT_MS 3000u
#define HEAD_START_DIVISOR 20u
/* At most the head start of one turn, so that the nodes keep their order. */
#define JITTER_MS (HEARTBEAT_MS / HEAD_START_DIVISOR)
#define STARTING_HEARTBEAT_MS 250u
#define PROGRESS_MS 60000u /* a peer may take that long to make a checkpoint */
#define IDLE_MS 60000u /* after this, etcd or a router may have dropped a channel's connection */
#define ORIGIN_POLL_MS 200u
#define NO_MEMORY_PAUSE_MS 100u

struct proposer {
    struct link link;
    struct cluster *cluster;
    size_t channel;
    bool is_claim;            /* the present entry claims the node's name */
    uint64_t fence;           /* the revision of the channel's record; the next entry requires it */
    uint64_t number;          /* of the present entry */
    uint64_t sent_ms;         /* when that was first sent */
    uint64_t proposed_ms;     /* when a member was last given that entry; 0: none has it yet */
    uint64_t used_ms;         /* when the channel last needed its connection */
    uint64_t tokens_revision; /* of the list that has admitted the entry's requests */
    /* A number that grows as the node fetches and applies, and when it last grew. */
    uint64_t progress, progress_ms;
    struct payload payload;
    struct buf list, entry, record; /* for encoding */
    struct replicated_log_nodes nodes;
};

/* Joining */

/* Waits until etcd has an origin, the record that creates a cluster, and returns its history (the
 * id of the cluster's first store) and its revision. A node that may create the cluster writes that
 * record, with its store's `own_history`. `has_applied`: the store has applied entries of a log.
 * VARVE_CANCELLED: the node stops. */
static enum varve_status await_origin(struct proposer *proposer, uint64_t own_history,
                                      bool has_applied, uint64_t *ret_history,
                                      uint64_t *ret_revision)
{
    struct cluster *cluster = proposer->cluster;
    if (!node_wait_for_members(cluster))
        return VARVE_CANCELLED;
    const bool may_create = node_may_create(cluster) && !has_applied;
    do {
        const enum varve_status status = link_read_origin(
            &proposer->link, may_create ? own_history : 0, ret_history, ret_revision);
        if (status != VARVE_NOT_FOUND)
            return status;

        /* There is no origin. With cluster_create that is the operator's mistake; otherwise etcd
         * has lost the log that the store has followed. */
        if (has_applied)
            return node_end(cluster, cluster->options.may_create ? VARVE_INVALID : VARVE_CORRUPT,
                            "this store belongs to a cluster, but etcd holds no cluster; to create "
                            "a new cluster from the store, first run `varve-tool cluster leave`");
        node_warn(cluster, "etcd holds no cluster yet; %s",
                  cluster->options.runs_etcd ? "the first node has to finish creating it"
                                             : "one node must start with cluster_create");
    } while (node_sleep(cluster, ORIGIN_POLL_MS));
    return VARVE_CANCELLED;
}

/* Checks that the cluster in etcd has the same history (the id of a store) as this node's store, if
 * it has one yet. Waits for that cluster or creates it, and publishes its history. Stops the node
 * if the two differ. VARVE_CANCELLED: the node stops. */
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
    const bool has_applied = position.version > 0;

    /* Once the store has applied an entry, connect only to members that have its history. */
    mutex_lock(&cluster->mu.lock);
    cluster->mu.history = has_applied ? stats.history : 0;
    mutex_unlock(&cluster->mu.lock);

    uint64_t history = 0, revision = 0;
    RETURN_UNLESS_OK(await_origin(proposer, stats.history, has_applied, &history, &revision));
    if (db != NULL && history != stats.history) {
        /* A store that has followed another log counts as corrupt, and one with data of its own as
         * a mistake in the setup; both need the operator. An empty store has only lost the race to
         * create the cluster, so VARVE_HISTORY_GONE makes the server replace it by a peer's. */
        const enum varve_status status = stats.revision > 0 ? VARVE_INVALID : VARVE_HISTORY_GONE;
        return node_end(
            cluster, has_applied ? VARVE_CORRUPT : status,
            "the cluster in etcd was created from a different store (history %016" PRIx64
            ", not %016" PRIx64 ")",
            history, stats.history);
    }

    /* If this node has just created the cluster, its store was reported as a standalone one at the
     * start. Report it as a replica now, since a machine with a standalone store may not join etcd
     * again. */
    if (db != NULL)
        members_set_store(cluster->options.members, STORE_REPLICA, history);

    mutex_lock(&cluster->mu.lock);
    cluster->mu.history = history;
    cluster->mu.origin_revision = revision;
    cluster->mu.clock.is_founding = db != NULL && !has_applied;
    mutex_unlock(&cluster->mu.lock);
    return VARVE_OK;
}

/* Reads the revision of this node's record in etcd into `proposer->fence`; that stays 0 for a new
 * node. The node's first entry, which claims its name, is a compare-and-set on that revision. Tries
 * one member after the other. Stops the node if it is new and the cluster is full. VARVE_CANCELLED:
 * the node stops. */
static enum varve_status find_fence(struct proposer *proposer)
{
    struct cluster *cluster = proposer->cluster;
    struct link *link = &proposer->link;
    const struct replicated_log_nodes *nodes = &proposer->nodes;
    enum varve_status status;
    do {
        /* The claim also needs the cluster's present list of tokens, and its format. */
        status = link_read_nodes_and_tokens(link, &proposer->nodes, &proposer->tokens_revision);
        if (status == VARVE_OK)
            status = link_follow_nodes_format(link, nodes);
        if (status != VARVE_OK)
            link_fail_over(link, status);
        if (node_stop_requested(cluster))
            return VARVE_CANCELLED;
    } while (status != VARVE_OK);

    for (size_t i = 0; i < nodes->count; i++) {
        if (strcmp(nodes->at[i].listed.name, cluster->options.node_name) == 0)
            proposer->fence = nodes->at[i].revision;
    }
    if (proposer->fence == 0 && nodes->count == CLUSTER_NODES_MAX)
        return node_end(cluster, VARVE_INVALID, "the cluster already has %u nodes; remove one",
                        CLUSTER_NODES_MAX);
    return VARVE_OK;
}

/* Sending */

/* Fills in the entry's time, which advances the cluster's time, by which keys expire on all nodes.
 * A node that has just started does not know that time yet, and sends an estimate by its wall clock
 * instead. After an outage of all nodes, two such estimates decide where the time resumes.
 * `applied` is the store's position in the log. */
static void set_entry_time(struct cluster *cluster, const struct varve_position *applied,
                           Record__Entry *entry)
{
    struct varve_db *db = atomic_load(&cluster->db);

    /* A node that is alone resumes the time without a second estimate. The only voter of etcd
     * counts as alone, even if a failed join has left the record of another node. */
    const bool is_only_voter = cluster->options.runs_etcd && cluster->member_count == 1 &&
                               members_has_vote(cluster->options.members);
    mutex_lock(&cluster->mu.lock);
    const struct node_clock clock = cluster->mu.clock;
    const bool is_alone = cluster->mu.peers.nodes.count == 1 || is_only_voter;
    const bool may_be_outdated = node_clock_may_be_outdated(
        cluster->mu.applied.own_sent_ms, cluster->options.timeout_ms, monotonic_ms());
    if (db == NULL)
        entry->estimate_ms =
            node_clock_estimate_without_store(&cluster->mu.peers.nodes, env_wall_ms(env_posix()));
    mutex_unlock(&cluster->mu.lock);

    if (clock.knows_time) {
        entry->time_ms = varve_replica_clock_ms(db, &entry->clock_offset_ms);

        /* While this node was cut off, the others may have restarted, and resumed at an earlier
         * time. `resumes_from_ms` makes this entry's time count only if the cluster's time is still
         * the last one that this node has seen. */
        if (may_be_outdated)
            entry->resumes_from_ms = applied->time_ms;
    } else if (db != NULL) {
        /* `time_ms` stays 0, unless no node knows the time and this one proposes where to
         * resume. */
        const struct varve_time_estimates own = varve_replica_estimate_time(db);
        entry->estimate_ms = own.by_wall_clock_ms;
        entry->time_ms = node_clock_resume_ms(&clock, own, is_alone, monotonic_ms());
        entry->resumes_from_ms = clock.resumes_from_ms;
        entry->clock_offset_ms = applied->clock_offset_ms;
    }
}

/* Notes whether the node has applied or downloaded anything since the last call, or waits for its
 * own etcd to do so. Returns true while it fetches or catches up, unless it has been stuck for
 * PROGRESS_MS. A node that returns from a partition stays cut off while it catches up. */
static bool track_progress(struct proposer *proposer, uint64_t version)
{
    const enum cluster_state state = cluster_state(proposer->cluster);
    const uint64_t progress = version + atomic_load(&proposer->cluster->transferred_bytes);
    if (progress != proposer->progress || proposer->progress_ms == 0 ||
        members_is_catching_up(proposer->cluster->options.members)) {
        proposer->progress = progress;
        proposer->progress_ms = monotonic_ms();
    }
    return state != CLUSTER_JOINING && state != CLUSTER_READY &&
           monotonic_ms() < proposer->progress_ms + PROGRESS_MS;
}

/* Encodes the record of a proposal channel into `proposer->record`. That is a key in etcd which is
 * written together with each entry of the channel, and tells which process and entry wrote last.
 * `applied` and `synced` are the store's present and durable positions in the log. */
static enum varve_status encode_record(struct proposer *proposer,
                                       const struct varve_position *applied,
                                       const struct varve_position *synced)
{
    struct cluster *cluster = proposer->cluster;
    Record__Node record = RECORD__NODE__INIT;
    record.format = format_version_newest();
    record.boot = cluster->boot;
    record.number = proposer->number;
    buf_clear(&proposer->record);

    /* Only the record of channel 0 also describes the node to its peers. */
    if (proposer->channel > 0)
        return grpc_message_append(&proposer->record, &record.base);

    record.url = (char *)cluster->options.peer_url;
    if (cluster->options.resp != NULL)
        record.resp = (char *)cluster->options.resp;
    record.release = (char *)varve_version();
    record.format_in_use = atomic_load(&cluster->format);
    record.member_id = members_own_id(cluster->options.members);
    record.entry_bytes = (uint32_t)cluster->options.entry_bytes;
    record.state = cluster_state(cluster);
    record.makes_progress = track_progress(proposer, applied->version);

    record.version = applied->version;
    record.running_hash = applied->running_hash;
    record.clock_offset_ms = applied->clock_offset_ms;
    record.synced_version = synced->version;
    record.needed_revision = synced->log_revision;

    /* A node that has synced nothing yet needs the log from where its snapshot transfer began. */
    mutex_lock(&cluster->mu.lock);
    if (synced->version == 0)
        record.needed_revision =
            max_u64(cluster->mu.origin_revision, cluster->mu.transfer.revision);
    record.headroom_bytes = cluster->mu.space.headroom_bytes;
    record.headroom_version = cluster->mu.space.headroom_version;
    record.refused_bytes = cluster->mu.space.refused_bytes;
    struct cluster_settings settings = cluster->mu.settings;
    mutex_unlock(&cluster->mu.lock);

    record.setting_digests = settings.digests;
    record.n_setting_digests = settings.count;
    record.file_tokens = settings.file_tokens;
    record.n_file_tokens = settings.file_token_count;
    record.cache = (ProtobufCBinaryData){strlen(settings.cache), (uint8_t *)settings.cache};

    /* Until its member of etcd first votes, a joining node reports that it has no store (both
     * versions are 0), and is not ready. If the join failed, its last numbers would otherwise keep
     * the others from trimming the log, and from admitting puts. */
    if (members_is_newcomer(cluster->options.members)) {
        record.synced_version = record.headroom_version = 0;
        record.state = (uint32_t)min_u64(record.state, CLUSTER_CATCHING_UP);
    }

    return grpc_message_append(&proposer->record, &record.base);
}

/* Encodes the channel's present entry into `proposer->entry`. VARVE_NO_MEMORY. */
static enum varve_status encode_entry(struct proposer *proposer,
                                      const struct varve_position *applied)
{
    struct cluster *cluster = proposer->cluster;
    struct payload *payload = &proposer->payload;

    /* Once none of its writes is awaited any more, the entry is sent without its batches. */
    mutex_lock(&cluster->mu.lock);
    const bool has_writes = cluster->mu.queue.channels[proposer->channel].write_count > 0;
    mutex_unlock(&cluster->mu.lock);

    Record__Entry entry = RECORD__ENTRY__INIT;
    entry.format = atomic_load(&cluster->format);
    entry.boot = cluster->boot;
    entry.number = proposer->number;
    entry.node = (char *)cluster->options.node_name;
    entry.sent_ms = proposer->sent_ms;
    set_entry_time(cluster, applied, &entry);
    if (payload->part.size > 0) /* a part of a large batch is put beside the entry */
        entry.parts = &payload->parts;

    /* protobuf-c takes an array of pointers to the batches. */
    entry.n_batches = has_writes ? payload->batches.size / sizeof(Record__Batch) : 0;
    buf_clear(&proposer->list);
    for (size_t i = 0; i < entry.n_batches; i++) {
        Record__Batch *batch = (Record__Batch *)(void *)payload->batches.data + i;
        RETURN_UNLESS_OK(buf_append(&proposer->list, &batch, sizeof batch));
    }
    entry.batches = (Record__Batch **)(void *)proposer->list.data;

    buf_clear(&proposer->entry);
    return grpc_message_append(&proposer->entry, &entry.base);
}

/* Encodes the entry and the channel's record, as of now. */
static enum varve_status encode_proposal(struct proposer *proposer)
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

/* Handles an attempt to reach etcd that has failed with `status`: records that for /health, allows
 * only one entry in flight from now on, and moves to the next member. `wait_ms` was the attempt's
 * timeout. */
static void handle_failed_attempt(struct proposer *proposer, enum varve_status status,
                                  uint64_t wait_ms)
{
    struct cluster *cluster = proposer->cluster;
    mutex_lock(&cluster->mu.lock);
    proposals_failed(&cluster->mu.queue);
    cluster->mu.proposed.is_resending = true;
    if (status != VARVE_CANCELLED) /* an interrupted call says nothing about etcd */
        cluster->mu.proposed.is_etcd_full = replicated_log_is_over_quota(&proposer->link.channel);

    /* VARVE_BUSY is a timeout, after which the next attempts may get more time. If several threads
     * time out at the same member, only the first counts. The index is stored plus 1, so that 0
     * means none. */
    const bool is_first = proposer->link.member_index + 1 != cluster->mu.proposed.counted_timeout;
    if (status == VARVE_BUSY && is_first) {
        cluster->mu.proposed.counted_timeout = proposer->link.member_index + 1;
        atomic_store(&cluster->wait_ms, proposals_wait_after_timeout(&cluster->mu.queue, wait_ms));
    }
    mutex_unlock(&cluster->mu.lock);
    link_fail_over(&proposer->link, status);
}

/* Adapts the number of open channels and the timeout to how long the present entry has taken. */
static void adapt_to_response(struct proposer *proposer, uint64_t wait_ms)
{
    struct cluster *cluster = proposer->cluster;
    const uint64_t took_ms = monotonic_ms() - proposer->proposed_ms;
    mutex_lock(&cluster->mu.lock);
    proposals_responded(&cluster->mu.queue, proposer->channel, took_ms, wait_ms);
    atomic_store(&cluster->wait_ms, proposals_wait_after_response(
                                        &cluster->mu.queue, proposer->channel, took_ms, wait_ms));
    mutex_unlock(&cluster->mu.lock);
}

/* Finds out whether a failed attempt has taken effect after all, which it has if this node has
 * applied the entry. If so, returns true with the entry's revision in `ret_fence`. */
static bool resolve_failed_attempt(struct proposer *proposer,
                                   struct replicated_log_fence *ret_fence)
{
    struct cluster *cluster = proposer->cluster;
    mutex_lock(&cluster->mu.lock);
    const uint64_t revision = cluster->mu.queue.channels[proposer->channel].applied_revision;
    mutex_unlock(&cluster->mu.lock);
    *ret_fence = (struct replicated_log_fence){revision, .is_new = true};
    return revision != 0;
}

/* Returns the arguments of replicated_log_propose for the encoded entry. They borrow from
 * `proposer`. */
static struct replicated_log_proposal proposal_of(const struct proposer *proposer)
{
    const struct payload *payload = &proposer->payload;
    return (struct replicated_log_proposal){.node = proposer->cluster->options.node_name,
                                            .channel_index = proposer->channel,
                                            .fence = proposer->fence,
                                            .tokens_revision = proposer->tokens_revision,
                                            .entry = buf_slice(&proposer->entry),
                                            .record = buf_slice(&proposer->record),
                                            .is_claim = proposer->is_claim,
                                            .part = payload->part,
                                            .part_id = payload->parts.id,
                                            .part_index = payload->part_index,
                                            .dropped_id = payload->dropped_id};
}

/* Rejects the requests of an entry that etcd has refused because the list of tokens has changed.
 * Adopts the new list first, so that the requests are checked against it when they run again. */
static enum varve_status reject_for_new_tokens(struct proposer *proposer)
{
    struct cluster *cluster = proposer->cluster;
    struct requests finished = {0};
    uint64_t revision = 0;
    RETURN_UNLESS_OK(link_refresh_tokens(&proposer->link, &revision));

    mutex_lock(&cluster->mu.lock);
    proposals_reject_taken(&cluster->mu.queue, proposer->channel, &finished);
    mutex_unlock(&cluster->mu.lock);
    requests_deliver(&finished);
    proposer->tokens_revision = revision;
    return VARVE_OK;
}

/* Makes one attempt to get the present entry into the log, through the member in use. Fails like
 * replicated_log_propose. */
static enum varve_status try_to_send(struct proposer *proposer, uint64_t wait_ms,
                                     struct replicated_log_fence *ret_fence)
{
    struct cluster *cluster = proposer->cluster;
    struct grpc_channel *channel = &proposer->link.channel;
    RETURN_UNLESS_OK(link_connect(&proposer->link, wait_ms));

    /* An earlier copy may only be slow. Each further one would cross the same slow link, so send
     * one only if the earlier one is lost (VARVE_NOT_FOUND). */
    if (proposer->proposed_ms != 0) {
        const struct replicated_log_proposal earlier = proposal_of(proposer);
        const enum varve_status status =
            replicated_log_await_proposal(channel, &earlier, monotonic_ms() + wait_ms, ret_fence);
        if (status != VARVE_NOT_FOUND)
            return status;

        mutex_lock(&cluster->mu.lock);
        cluster->mu.stats.resends++;
        mutex_unlock(&cluster->mu.lock);
    }

    RETURN_UNLESS_OK(encode_proposal(proposer));
    const struct replicated_log_proposal proposal = proposal_of(proposer);
    proposer->proposed_ms = monotonic_ms();
    return replicated_log_propose(channel, &proposal, proposer->proposed_ms + wait_ms, ret_fence);
}

/* Sends the present entry to one member after the other, until it is known whether etcd has
 * accepted it. `ret_fence` then shows who has written the channel's record last. Returns false if
 * the node stops first. */
static bool send_entry(struct proposer *proposer, struct replicated_log_fence *ret_fence)
{
    struct cluster *cluster = proposer->cluster;
    proposer->proposed_ms = 0;
    while (!node_stop_requested(cluster)) {
        const uint64_t wait_ms = atomic_load(&cluster->wait_ms);
        enum varve_status status = try_to_send(proposer, wait_ms, ret_fence);
        if (status == VARVE_OK) {
            adapt_to_response(proposer, wait_ms);
            return true;
        }

        /* VARVE_MOVED: the list of access tokens has changed, so the entry's requests are rejected,
         * and have to be authorized again. The entry is sent again without them, since it may also
         * be a heartbeat, or the claim of the node's name. */
        if (status == VARVE_MOVED) {
            status = reject_for_new_tokens(proposer);
            if (status == VARVE_OK)
                continue;
        }

        handle_failed_attempt(proposer, status, wait_ms);
        if (resolve_failed_attempt(proposer, ret_fence)) /* only the response was lost */
            return true;
    }
    return false;
}

/* Returns when this node sends its next heartbeat in an idle cluster. The cluster needs one entry a
 * second to advance its time, but not one from each node. So a heartbeat is due a second after any
 * node's last one, less a head start that grows with the time since this node's own. The nodes
 * thereby take turns. */
static uint64_t idle_heartbeat_due_ms_locked(const struct proposer *proposer)
    REQUIRES(proposer->cluster->mu.lock)
{
    const struct cluster *cluster = proposer->cluster;
    const uint64_t last_ms = max_u64(cluster->mu.applied.timed_ms, proposer->sent_ms);

    /* Without jitter, nodes that have once sent at the same time would do so for ever. */
    const uint64_t jitter_ms = hash_mix(cluster->boot + proposer->number) % JITTER_MS;
    const uint64_t head_start_ms = (last_ms - proposer->sent_ms) / HEAD_START_DIVISOR + jitter_ms;

    /* The node stays ready only while entries of its own come back, so it must not skip too many
     * turns. */
    const uint64_t silence_ms_max = min_u64(IDLE_HEARTBEAT_MS, cluster->options.timeout_ms / 3);
    return min_u64(last_ms + HEARTBEAT_MS - head_start_ms, proposer->sent_ms + silence_ms_max);
}

/* Returns when the next heartbeat is due: an entry that the first proposal channel sends even
 * without requests, to advance the cluster's time and to renew the node's record. */
static uint64_t heartbeat_due_ms_locked(const struct proposer *proposer, uint64_t now_ms)
    REQUIRES(proposer->cluster->mu.lock)
{
    struct cluster *cluster = proposer->cluster;
    const struct proposal_channel *channel = &cluster->mu.queue.channels[0];
    const uint64_t heartbeat_ms = min_u64(HEARTBEAT_MS, cluster->options.timeout_ms / 3);

    /* Requests still wait for the channel's last entry, so it cannot begin another. Look again
     * later. */
    if (channel_is_awaited(channel))
        return now_ms + heartbeat_ms;

    /* The last entry has not been applied. Send anyway, so that the peers learn how this node
     * is. */
    if (channel->applied_revision == 0)
        return proposer->sent_ms + HEARTBEAT_MS;

    /* A node becomes ready when it knows the time and an entry of its own comes back promptly. So
     * it sends often, and immediately if only that entry or its clock's marker is missing. */
    const struct node_clock *clock = &cluster->mu.clock;
    const bool is_entry_needed = clock->knows_time || clock->marker_number == 0;
    if (cluster_state(cluster) != CLUSTER_READY)
        return is_entry_needed ? now_ms : proposer->sent_ms + STARTING_HEARTBEAT_MS;
    if (node_is_idle_locked(cluster, now_ms))
        return idle_heartbeat_due_ms_locked(proposer);
    return proposer->sent_ms + heartbeat_ms;
}

/* Returns when the channel sends its next entry, or has to look again. */
static uint64_t due_ms_locked(const struct proposer *proposer, uint64_t now_ms)
    REQUIRES(proposer->cluster->mu.lock)
{
    const struct proposal_queue *queue = &proposer->cluster->mu.queue;
    if (proposer->is_claim)
        return now_ms;
    const uint64_t due_ms =
        proposer->channel == 0 ? heartbeat_due_ms_locked(proposer, now_ms) : now_ms + IDLE_MS;
    if (proposals_next_channel(queue) !=
        proposer->channel) /* it is not its turn to take requests */
        return due_ms;
    return min_u64(due_ms, proposals_due_ms(queue, now_ms));
}

/* Sleeps until the channel has an entry to send. Returns false if the node stops. */
static bool wait_until_due(struct proposer *proposer)
{
    struct cluster *cluster = proposer->cluster;
    mutex_lock(&cluster->mu.lock);
    while (!node_stop_requested(cluster)) {
        const uint64_t now_ms = monotonic_ms();
        const uint64_t due_ms = due_ms_locked(proposer, now_ms);
        if (due_ms <= now_ms)
            break;

        /* Publish the time, so that other threads signal this one only for work that is due
         * sooner. */
        cluster->mu.channels[proposer->channel].wakes_ms = due_ms;
        cond_wait_for(&cluster->mu.channels[proposer->channel].wake, &cluster->mu.lock,
                      due_ms - now_ms);
    }
    cluster->mu.channels[proposer->channel].wakes_ms = 0;
    mutex_unlock(&cluster->mu.lock);
    return !node_stop_requested(cluster);
}

/* Moves the waiting requests into a new entry of this thread's proposal channel, if one is still
 * due. Returns false if another channel has taken the requests in the meantime, or after a pause if
 * memory is short. */
static bool take_requests_if_due(struct proposer *proposer)
{
    struct cluster *cluster = proposer->cluster;
    struct proposal_queue *queue = &cluster->mu.queue;
    mutex_lock(&cluster->mu.lock);
    const uint64_t now_ms = monotonic_ms();
    const bool is_due = due_ms_locked(proposer, now_ms) <= now_ms;
    const bool is_taken =
        is_due && proposals_take(queue, proposer->channel, now_ms, &proposer->payload) == VARVE_OK;
    if (is_taken) {
        proposer->number = queue->last_number;
        proposer->sent_ms = now_ms;
        proposer->tokens_revision = cluster->mu.tokens.revision;

        /* The entry is a compare-and-set on the channel's record, at the revision `fence`. For a
         * channel's first entry, that record was last written when the node claimed its name. */
        proposer->fence = max_u64(proposer->fence, cluster->mu.proposed.claim_revision);
        node_clock_note_sent(&cluster->mu.clock, proposer->number, now_ms);
        node_wake_channel_locked(cluster); /* another channel sends next */
    }
    mutex_unlock(&cluster->mu.lock);
    if (is_due && !is_taken)
        node_sleep(cluster, NO_MEMORY_PAUSE_MS);
    return is_taken;
}

/* Waits until the channel has something to send, connects to etcd, and fills the channel's next
 * entry. Returns false if the node stops. */
static bool begin_entry(struct proposer *proposer)
{
    struct cluster *cluster = proposer->cluster;
    while (wait_until_due(proposer)) {
        /* etcd or a router may have dropped a connection that has long been unused. */
        const uint64_t now_ms = monotonic_ms();
        if (now_ms > proposer->used_ms + IDLE_MS)
            grpc_close(&proposer->link.channel);
        proposer->used_ms = now_ms;

        /* Connect first, because requests count as sent once they are taken. If no member can be
         * reached, they time out in the queue, and their clients learn that nothing was written. */
        const uint64_t wait_ms = atomic_load(&cluster->wait_ms);
        enum varve_status status = link_connect(&proposer->link, wait_ms);
        if (status != VARVE_OK) {
            handle_failed_attempt(proposer, status, wait_ms);
            continue;
        }

        if (take_requests_if_due(proposer))
            return true;
    }
    return false;
}

/* Returns whether the present entry is in the log: the last attempt or an earlier one has written
 * the channel's record. */
static bool has_taken_effect(const struct proposer *proposer,
                             const struct replicated_log_fence *fence)
{
    return fence->is_new || (fence->revision != 0 && fence->boot == proposer->cluster->boot &&
                             fence->number == proposer->number);
}

/* Records the outcome of the entry that this thread's proposal channel has in flight, so that the
 * channel can send another. `revision` is the entry's revision in etcd, or 0 if it can never get
 * into the log. */
static void release_channel(struct proposer *proposer, uint64_t revision)
{
    struct cluster *cluster = proposer->cluster;
    link_succeeded(&proposer->link);
    mutex_lock(&cluster->mu.lock);

    /* Channels finish in any order, and `committed` is the newest entry of all of them. */
    if (revision > cluster->mu.proposed.committed.revision) {
        cluster->mu.proposed.committed.number = proposer->number;
        cluster->mu.proposed.committed.revision = revision;
        cluster->mu.proposed.committed.at_ms = monotonic_ms();
    }
    if (revision != 0)
        cluster->mu.stats.entries_proposed++;
    cluster->mu.proposed.is_resending = cluster->mu.proposed.is_etcd_full = false;

    proposals_measure_link(&cluster->mu.queue, proposer->payload.bytes.size,
                           monotonic_ms() - proposer->sent_ms);
    proposals_mark_resolved(&cluster->mu.queue, proposer->channel);
    node_wake_channel_locked(cluster);
    mutex_unlock(&cluster->mu.lock);
}

/* Waits until etcd lists this machine's member. Returns false if the node stops.
 *
 * This keeps a machine that has been replaced from taking its name back. Its successor first
 * removes that member, and then claims the name by rewriting the node's record. So if the member is
 * still listed, the revision of the record that the caller has read before is older than any
 * successor's claim, and a compare-and-set on it cannot undo that claim. */
static bool await_membership(struct proposer *proposer)
{
    struct cluster *cluster = proposer->cluster;
    if (!cluster->options.runs_etcd) /* the node has no member of its own */
        return true;

    do {
        struct member_list list;
        enum varve_status status = link_connect(&proposer->link, NODE_CALL_MS);
        if (status == VARVE_OK)
            status = admin_list(&proposer->link.channel, monotonic_ms() + NODE_CALL_MS, &list);
        if (status != VARVE_OK)
            link_fail_over(&proposer->link, status);
        else if (member_list_find(&list, members_own_id(cluster->options.members)) != NULL)
            return true;
        else
            node_warn(cluster, "this node cannot claim its name until etcd lists it as a member");
    } while (node_sleep(cluster, ORIGIN_POLL_MS));
    return false;
}

/* Claims the node's name with a first entry. That rewrites the node's records in etcd, so that no
 * entry of an earlier process with this name can follow. Then lets the node catch up, or fetch a
 * store. Returns false if the node stops. */
static bool claim_name(struct proposer *proposer)
{
    struct cluster *cluster = proposer->cluster;
    struct varve_db *db = atomic_load(&cluster->db);
    struct varve_position position = {0};
    if (db != NULL)
        varve_replica_position(db, &position, NULL);

    /* The claim requires the record to be at the revision `fence`. A late entry of the previous
     * process may change that; then try again with the new revision. */
    proposer->is_claim = true;
    while (proposer->is_claim) {
        struct replicated_log_fence fence;
        if (!await_membership(proposer) || !begin_entry(proposer) || !send_entry(proposer, &fence))
            return false;
        proposer->fence = fence.revision;
        proposer->is_claim = !has_taken_effect(proposer, &fence);
        release_channel(proposer, proposer->is_claim ? 0 : fence.revision);
    }

    /* The claim is the newest entry, so it must come after all that the store has applied. */
    if (proposer->fence <= position.log_revision) {
        (void)node_end(cluster, VARVE_CORRUPT,
                       "etcd is at revision %" PRIu64
                       ", but this store has applied revision %" PRIu64
                       "; was etcd restored from a snapshot?",
                       proposer->fence, position.log_revision);
        return false;
    }

    mutex_lock(&cluster->mu.lock);
    cluster->mu.proposed.claim_revision = proposer->fence;
    node_set_state_locked(cluster, db != NULL ? CLUSTER_CATCHING_UP : CLUSTER_FETCHING);
    mutex_unlock(&cluster->mu.lock);
    return true;
}

/* True if the node has never voted, and has no store but the one that it has just fetched. */
static bool may_join_anew(struct cluster *cluster)
{
    return members_is_newcomer(cluster->options.members) &&
           (atomic_load(&cluster->db) == NULL || atomic_load(&cluster->transferred_bytes) > 0);
}

/* Handles a member of etcd that has refused the entry, because the proposal channel's record is not
 * as this process has left it. `fence` describes the record that the member has, from which the
 * likely cause follows. Stops the node with that cause if most members have refused, and otherwise
 * moves to the next member. Returns the failure of link_end_if_confirmed. */
static enum varve_status handle_refusal(struct proposer *proposer,
                                        const struct replicated_log_fence *fence)
{
    struct cluster *cluster = proposer->cluster;
    struct link *link = &proposer->link;
    const char *name = cluster->options.node_name;

    /* The record has been deleted. A node that was only joining can begin again: VARVE_HISTORY_GONE
     * makes the server discard its store and restart it. */
    if (fence->revision == 0 && may_join_anew(cluster))
        return link_end_if_confirmed(link, VARVE_HISTORY_GONE,
                                     "the other nodes abandoned this node's attempt to join");
    if (fence->revision == 0)
        return link_end_if_confirmed(link, VARVE_INVALID,
                                     "node %s has been removed from the cluster", name);

    /* Another process has written the record since this one did. */
    if (!fence->is_new && fence->boot != cluster->boot && fence->revision > proposer->fence)
        return link_end_if_confirmed(link, VARVE_INVALID,
                                     "another process has claimed node_name %s", name);

    /* Otherwise the record has gone back to an earlier state. */
    return link_end_if_confirmed(link, VARVE_CORRUPT,
                                 "etcd has lost entries that it had confirmed");
}

/* Sends the present entry until it is in the log. Returns false if the node stops. */
static bool commit_entry(struct proposer *proposer)
{
    struct replicated_log_fence fence;
    while (send_entry(proposer, &fence)) {
        /* The entry must be in the log, at a later revision than the channel's previous one
         * (`proposer->fence`). Otherwise the member has lost entries, or has refused this one. */
        if (has_taken_effect(proposer, &fence) && fence.revision > proposer->fence) {
            proposer->fence = fence.revision;
            release_channel(proposer, fence.revision);
            return true;
        }

        /* That stops the node only if most members agree. Otherwise try the next member, since this
         * one may be damaged. */
        const enum varve_status status = handle_refusal(proposer, &fence);
        handle_failed_attempt(proposer, status, atomic_load(&proposer->cluster->wait_ms));
    }
    return false;
}

/* Makes the node a part of its cluster. Returns false if the node stops. */
static bool enter_cluster(struct proposer *proposer)
{
    if (check_origin(proposer) != VARVE_OK || find_fence(proposer) != VARVE_OK)
        return false;
    return claim_name(proposer);
}

/* Runs one proposal channel: sends its entries to etcd, one at a time, until the node stops. */
static void run_channel(struct cluster *cluster, size_t channel)
{
    struct proposer proposer = {.cluster = cluster, .channel = channel};
    link_init(&proposer.link, cluster);

    /* Channel 0 first claims the node's name. The others need not wait for that: they send only
     * requests, and the node takes none before its claim. */
    bool is_running = true;
    if (channel == 0)
        is_running = enter_cluster(&proposer);
    while (is_running && begin_entry(&proposer))
        is_running = commit_entry(&proposer);

    grpc_close(&proposer.link.channel);
    payload_deinit(&proposer.payload);
    buf_deinit(&proposer.list);
    buf_deinit(&proposer.entry);
    buf_deinit(&proposer.record);
}

void *proposer_main(void *cluster)
{
    run_channel(cluster, 0);
    return NULL;
}

void *channel_main(void *context)
{
    struct cluster *cluster = context;
    run_channel(cluster, atomic_fetch_add(&cluster->started_channels, 1) + 1);
    return NULL;
}
