/*
 * The thread that reads the log, and the store's only writer:
 * 1. It reads past revisions until it is near the head, beginning with the entry at its position.
 * 2. It starts a watch at the head, reads what lies before that, and follows the watch.
 * 3. If it falls behind, it ends the watch and begins again.
 * While the node is not ready, it takes what it has missed from its own etcd if it can, because
 * that has to fetch the same entries anyway. Only the applier waits for that member. The node sends
 * its own entries through any member, so that the other nodes keep hearing from it. There is no
 * queue between etcd and the store: the connection's flow control bounds what waits in memory.
 *
 * A second thread, the syncer, makes durable what has been applied.
 */
#include <stdio.h>
#include <stdlib.h>

#include "base/hash.h"
#include "base/minmax.h"
#include "base/slice.h"
#include "cluster/replication/etcd_link.h"
#include "cluster/replication/node_shared.h"
#include "cluster/replication/thread_entry_points.h"
#include "cluster/supervision/members.h"
#include "format/format_version.h"
#include "os/clock.h"
#include "os/mutex.h"

#define BEHIND_ENTRIES 500u /* revisions of etcd; further behind, it ends its watch and reads */
#define IDLE_MS 50u
#define SYNC_EVERY_MS 1000u
#define IDLE_SYNC_EVERY_MS 5000u
#define RETRY_MS 100u
#define KEPT_BATCH_BYTES 4096u /* larger decoded batches are freed after use */
#define LARGE_BATCH_BYTES_MAX ((uint64_t)1 << 32)
#define ARRIVALS_MAX 64u
#define ARRIVAL_IDLE_MS 60000u /* then it is probably abandoned */

/* What has arrived of a large batch. */
struct arrival {
    uint64_t boot, id; /* of its sender, and of its parts */
    struct buf bytes;
    uint64_t used_ms; /* 0: this place is free */
};

struct applier {
    struct link link;
    struct cluster *cluster;
    struct varve_db *db;
    struct varve_position position;
    uint64_t origin_revision;
    uint64_t progress_ms;           /* when it last applied an entry, or began a watch */
    uint64_t heard_ms;              /* when the watch last brought a part of an entry */
    bool is_reading_past;           /* in read_to_head */
    bool has_tried_own_etcd;        /* since that could serve again, or the node was last ready */
    uint64_t head;                  /* the newest revision that it knows of */
    struct buf batches;             /* an array of struct varve_applied, which own their batches */
    enum varve_status event_status; /* of the last entry that the watch has brought */
    bool must_leave_watch;          /* true if the log has to be read instead; see on_event */
    struct arrival arrivals[ARRIVALS_MAX];
    uint64_t part_bytes; /* read since the last entry was published */
};

/* Returns the slots for the decoded batches of an entry, and for their results. */
static struct varve_applied *batches_of(struct applier *applier)
{
    return (struct varve_applied *)(void *)applier->batches.data;
}

static size_t batch_slots(const struct applier *applier)
{
    return applier->batches.size / sizeof(struct varve_applied);
}

static bool is_transient(enum varve_status status)
{
    return status == VARVE_NO_SPACE || status == VARVE_NO_MEMORY || status == VARVE_NO_FILES ||
           status == VARVE_BUSY;
}

/* Handles an entry that the node cannot read. Another member may have an intact copy, so this fails
 * like link_end_if_confirmed. */
static enum varve_status reject_entry(struct applier *applier,
                                      const struct replicated_log_entry *entry,
                                      enum varve_status status, const char *what)
{
    return link_end_if_confirmed(
        &applier->link, status == VARVE_UNSUPPORTED ? status : VARVE_CORRUPT,
        "cannot %s entry %" PRIu64 " of the log: %s", what, entry->version, status_reason(status));
}

/* Large batches. A batch that exceeds an entry travels in parts, each beside an entry, and a last
 * entry completes it. The parts are prefetched into an "arrival", so that the last entry does not
 * delay all nodes. That is only a cache: what an arrival lacks is read from etcd. */

static void free_arrival(struct arrival *arrival)
{
    buf_deinit(&arrival->bytes);
    *arrival = (struct arrival){0};
}

/* Frees the arrivals that were last used before `before_ms`. */
static void free_arrivals(struct applier *applier, uint64_t before_ms)
{
    for (size_t i = 0; i < ARRIVALS_MAX; i++) {
        if (applier->arrivals[i].used_ms != 0 && applier->arrivals[i].used_ms < before_ms)
            free_arrival(&applier->arrivals[i]);
    }
}

/* Returns the cache slot (an "arrival") with the parts that have been read so far of the large
 * batch `id` of the process `boot`, and marks it as used. If there is none, evicts the least
 * recently used slot, and returns that empty. */
static struct arrival *find_or_add_arrival(struct applier *applier, uint64_t boot, uint64_t id)
{
    struct arrival *found = NULL, *oldest = applier->arrivals;
    for (struct arrival *one = applier->arrivals; one < applier->arrivals + ARRIVALS_MAX; one++) {
        if (one->boot == boot && one->id == id)
            found = one;
        if (one->used_ms < oldest->used_ms)
            oldest = one;
    }
    if (found == NULL) {
        found = oldest;
        free_arrival(found);
    }
    *found = (struct arrival){boot, id, found->bytes, monotonic_ms()};
    return found;
}

/* Reads the `parts` of a large batch of `node` from etcd into `out`, as of `revision`. Skips those
 * that `out` has already. `entry` names them, and is rejected if their size is absurd. */
static enum varve_status read_parts(struct applier *applier,
                                    const struct replicated_log_entry *entry, const char *node,
                                    const Record__Parts *parts, uint64_t revision, struct buf *out)
{
    if (parts->part_bytes == 0 ||
        (uint64_t)parts->part_bytes * parts->count > LARGE_BATCH_BYTES_MAX)
        return reject_entry(applier, entry, VARVE_CORRUPT, "decode");
    const size_t before = out->size;
    const enum varve_status status =
        replicated_log_read_parts(&applier->link.channel, node, parts, revision, NODE_CALL_MS, out);
    applier->part_bytes += left_of(out->size, before);
    return status;
}

/* Prefetches the parts of a large batch that the entry announces from etcd, into a cache. Such a
 * batch exceeds an entry, so it is uploaded in parts before a last entry commits it. Prefetching
 * leaves little to read when that entry comes. */
static enum varve_status prefetch_parts(struct applier *applier,
                                        const struct replicated_log_entry *entry,
                                        const Record__Entry *record)
{
    /* etcd's watch announces a revision before that can be read. So read as of the one before, and
     * leave out the last part, which this entry may have brought. */
    Record__Parts earlier = *record->parts;
    earlier.count = (uint32_t)left_of(earlier.count, 1);

    /* The cache may have them already: entries of different proposal channels can overtake each
     * other, so an earlier entry may have announced more parts. */
    struct buf *bytes = &find_or_add_arrival(applier, record->boot, earlier.id)->bytes;
    if ((uint64_t)earlier.part_bytes * earlier.count <= bytes->size)
        return VARVE_OK;
    return read_parts(applier, entry, record->node, &earlier, entry->revision - 1, bytes);
}

/* Puts a batch that exceeds an entry together in `out`: the parts that were uploaded to etcd
 * before, which must match their hash, and then the rest, which is in the entry. */
static enum varve_status assemble_batch(struct applier *applier,
                                        const struct replicated_log_entry *entry, const char *node,
                                        const Record__Batch *batch, struct buf *out)
{
    const Record__Parts *parts = batch->parts;

    /* The entry's transaction has deleted the parts, so read them as of the revision before. */
    RETURN_UNLESS_OK(read_parts(applier, entry, node, parts, entry->revision - 1, out));

    uint64_t hash = 0;
    for (size_t at = 0; at < out->size; at += parts->part_bytes)
        hash = replicated_log_hash_part(hash, varve_slice_of(out->data + at, parts->part_bytes));
    if (hash != parts->hash)
        return reject_entry(applier, entry, VARVE_CORRUPT, "assemble");
    if (buf_append(out, batch->encoded.data, batch->encoded.len) != VARVE_OK)
        return grpc_no_memory(&applier->link.channel);
    return VARVE_OK;
}

/* Decoding */

/* Decodes `bytes` into the batch in slot `index`. Creates the slot and its batch if needed. */
static enum varve_status fill_slot(struct applier *applier, size_t index, struct varve_slice bytes)
{
    if (index >= batch_slots(applier))
        RETURN_UNLESS_OK(buf_append_zeros(&applier->batches, sizeof(struct varve_applied)));
    struct varve_applied *slot = &batches_of(applier)[index];
    if (slot->batch == NULL)
        RETURN_UNLESS_OK(varve_batch_new(&slot->batch));
    return varve_batch_decode(slot->batch, bytes);
}

/* Like fill_slot, but rejects the entry if the bytes are invalid. */
static enum varve_status decode_batch(struct applier *applier,
                                      const struct replicated_log_entry *entry, size_t index,
                                      struct varve_slice bytes)
{
    const enum varve_status status = fill_slot(applier, index, bytes);
    if (status == VARVE_NO_MEMORY)
        return grpc_no_memory(&applier->link.channel);
    if (status != VARVE_OK)
        return reject_entry(applier, entry, status, "decode");
    return VARVE_OK;
}

static enum varve_status decode_large_batch(struct applier *applier,
                                            const struct replicated_log_entry *entry,
                                            const Record__Entry *record, size_t index)
{
    const Record__Batch *batch = record->batches[index];
    struct arrival *arrival = find_or_add_arrival(applier, record->boot, batch->parts->id);
    RETURN_UNLESS_OK(assemble_batch(applier, entry, record->node, batch, &arrival->bytes));
    RETURN_UNLESS_OK(decode_batch(applier, entry, index, buf_slice(&arrival->bytes)));
    free_arrival(arrival);
    return VARVE_OK;
}

/* Checks an entry, adopts its format, and decodes its batches into the applier's slots. `record` is
 * the unpacked entry, or NULL if that has failed. */
static enum varve_status decode_batches(struct applier *applier,
                                        const struct replicated_log_entry *entry,
                                        const Record__Entry *record)
{
    /* An entry in an unknown format is not damaged; link_follow_format reports it. */
    if (record == NULL || (format_version_is_known(record->format) &&
                           !replicated_log_name_is_valid(varve_slice_str(record->node))))
        return reject_entry(applier, entry, VARVE_CORRUPT, "decode");

    enum varve_status status = link_follow_format(&applier->link, record->format);
    for (size_t i = 0; status == VARVE_OK && i < record->n_batches; i++) {
        const Record__Batch *batch = record->batches[i];
        if (batch->parts != NULL) /* most of this batch has been sent ahead, in parts */
            status = decode_large_batch(applier, entry, record, i);
        else
            status = decode_batch(applier, entry, i,
                                  varve_slice_of(batch->encoded.data, batch->encoded.len));
    }

    /* Prefetch the parts of a large batch that is still on its way, and drop abandoned ones. */
    if (status == VARVE_OK && record->parts != NULL)
        status = prefetch_parts(applier, entry, record);
    free_arrivals(applier, left_of(applier->progress_ms, ARRIVAL_IDLE_MS));
    return status;
}

/* Frees the batches in the first `count` slots that are at least `bytes` large. */
static void free_batches(struct applier *applier, size_t count, size_t bytes)
{
    struct varve_applied *batches = batches_of(applier);
    for (size_t i = 0; i < min_u64(count, batch_slots(applier)); i++) {
        if (batches[i].batch != NULL && varve_batch_bytes(batches[i].batch) >= bytes) {
            varve_batch_free(batches[i].batch);
            batches[i].batch = NULL;
        }
    }
}

/* Applying */

/* Shows the other threads why the applier is stuck. */
static void publish_failure(struct cluster *cluster, enum varve_status status)
{
    mutex_lock(&cluster->mu.lock);
    cluster->mu.applied.failure = status;
    mutex_unlock(&cluster->mu.lock);
    if (status == VARVE_NO_SPACE && atomic_load(&cluster->out_of_space_ms) == 0)
        atomic_store(&cluster->out_of_space_ms, monotonic_ms());
}

/* Handles an applied entry that this process has sent, and makes the node ready if that shows it to
 * keep up with the log. For that it must be the node's newest entry, it must have come back within
 * half the timeout, and the node must know the cluster's time. */
static void update_readiness_locked(struct applier *applier, const Record__Entry *record)
    REQUIRES(applier->cluster->mu.lock)
{
    struct cluster *cluster = applier->cluster;
    cluster->mu.applied.own_sent_ms = max_u64(cluster->mu.applied.own_sent_ms, record->sent_ms);

    const bool is_prompt =
        applier->progress_ms <= record->sent_ms + cluster->options.timeout_ms / 2;
    if (cluster->mu.clock.knows_time && is_prompt &&
        record->number == cluster->mu.queue.last_number)
        node_set_state_locked(cluster, CLUSTER_READY);
}

static uint64_t sum_written_bytes(const struct varve_applied *results, size_t count)
{
    uint64_t bytes = 0;
    for (size_t i = 0; i < count; i++) {
        if (results[i].status == VARVE_OK)
            bytes += varve_batch_bytes(results[i].batch);
    }
    return bytes;
}

/* Records the hash and the statistics of an applied entry. */
static void record_progress_locked(struct applier *applier,
                                   const struct replicated_log_entry *entry,
                                   const Record__Entry *record) REQUIRES(applier->cluster->mu.lock)
{
    struct cluster *cluster = applier->cluster;

    /* The maintenance thread compares these hashes with those of the other nodes. */
    if (cluster->mu.applied.first_version == 0)
        cluster->mu.applied.first_version = entry->version;
    cluster->mu.applied.last_version = entry->version;
    cluster->mu.applied.hashes[entry->version % NODE_HASHES] = applier->position.running_hash;

    /* Heartbeats are entries that advance the cluster's time, by which keys expire. Any entry with
     * a time delays the next one, unless it only proposes to resume the time after an outage. */
    if (record->time_ms != 0 && record->resumes_from_ms == 0)
        cluster->mu.applied.timed_ms = applier->progress_ms;

    /* An idle cluster needs fewer heartbeats. It is not idle while it has writes, or while a node
     * is starting, which shows in entries without a time. */
    if (record->n_batches > 0 || record->time_ms == 0)
        cluster->mu.applied.active_ms = applier->progress_ms;

    cluster->mu.stats.entries_applied++;
    cluster->mu.stats.batches_applied += record->n_batches;
    cluster->mu.stats.bytes_applied += entry->bytes.size + applier->part_bytes;
    applier->part_bytes = 0;
}

/* Tells the other threads and the waiting requests that an entry has been applied. `time_before_ms`
 * is the cluster's time before that entry. */
static void publish_applied(struct applier *applier, const struct replicated_log_entry *entry,
                            const Record__Entry *record, uint64_t time_before_ms)
{
    struct cluster *cluster = applier->cluster;
    struct requests finished = {0};
    const struct varve_applied *results = batches_of(applier);
    const uint64_t written_bytes = sum_written_bytes(results, record->n_batches);
    const struct key_claim claim = proposals_find_claim(record, results);
    const bool is_own =
        record->boot == cluster->boot && strcmp(record->node, cluster->options.node_name) == 0;

    /* Collect the requests that this entry completes. They are delivered after unlocking. */
    mutex_lock(&cluster->mu.lock);
    const bool knew_time = cluster->mu.clock.knows_time;
    proposals_applied(&cluster->mu.queue, record, is_own ? entry->revision : 0, results, claim,
                      applier->progress_ms, &finished);

    /* A node that has just started learns the cluster's time from the entries. */
    if (!knew_time)
        node_clock_note_applied(&cluster->mu.clock, record, is_own, time_before_ms,
                                applier->progress_ms);

    /* An entry of its own shows that the node keeps up. Any entry ends an earlier failure. */
    if (is_own)
        update_readiness_locked(applier, record);
    cluster->mu.applied.failure = VARVE_OK;
    atomic_store_explicit(&cluster->out_of_space_ms, 0, memory_order_relaxed);

    /* Count the disk space that the entry has used, and admit the puts that still fit. */
    headroom_note_applied(&cluster->mu.headroom, entry->version, written_bytes);
    node_update_quota_locked(cluster);

    /* Wake a thread that sends entries, because its channel may be free now, or writes that were
     * held back may go. That of channel 0 also sends heartbeats, whose timing depends on the node's
     * own entries and on whether it knows the time. */
    node_wake_channel_locked(cluster);
    if (is_own || !knew_time)
        cond_signal(&cluster->mu.channels[0].wake);

    /* Read barriers may be waiting for this entry to be applied. */
    if (cluster->mu.queue.taken_reads.first != NULL)
        cond_signal(&cluster->mu.barrier_wake);

    record_progress_locked(applier, entry, record);
    /* The maintenance thread may have seen a newer revision, which shows how far behind the applier
     * is. */
    applier->head = max_u64(applier->head, cluster->mu.peers.nodes.revision);
    mutex_unlock(&cluster->mu.lock);
    requests_deliver(&finished);
}

/* Applies the decoded entry to the store, and publishes the results. Retries while the failure is
 * one that can be resolved, and stops the node after any other. VARVE_CANCELLED: the node stops. */
static enum varve_status apply_entry(struct applier *applier,
                                     const struct replicated_log_entry *entry,
                                     const Record__Entry *record)
{
    const uint64_t time_before_ms = applier->position.time_ms;

    /* After an outage of all nodes, one entry resumes the cluster's time, and every node sets its
     * clock to that. This comes first, so that a proposer which sees the new position also sees the
     * new clock. */
    if (node_clock_is_resumed_by(record, time_before_ms))
        varve_replica_set_clock(applier->db, record->time_ms);

    for (;;) {
        struct varve_position position = {.version = entry->version,
                                          .log_revision = entry->revision,
                                          .time_ms =
                                              node_clock_time_of_entry(record, time_before_ms),
                                          .clock_offset_ms = record->clock_offset_ms,
                                          .entry_hash = hash_slice(entry->bytes)};
        enum varve_status status =
            varve_apply(applier->db, &position, batches_of(applier), record->n_batches);
        if (status == VARVE_OK) {
            applier->position = position;
            applier->progress_ms = monotonic_ms();
            publish_applied(applier, entry, record, time_before_ms);
            return VARVE_OK;
        }

        /* VARVE_CORRUPT is a damaged table. That is retried too, until the resync thread has the
         * store replaced by a peer's. Other lasting failures stop the node. All but
         * VARVE_UNSUPPORTED become VARVE_CORRUPT, because its data may now differ from its
         * peers'. */
        if (!is_transient(status) && status != VARVE_CORRUPT)
            return node_end(applier->cluster, status == VARVE_UNSUPPORTED ? status : VARVE_CORRUPT,
                            "cannot apply entry %" PRIu64 " of the log: %s", entry->version,
                            status_reason(status));
        publish_failure(applier->cluster, status);
        node_warn(applier->cluster, "cannot apply entry %" PRIu64 " of the log yet: %s",
                  entry->version, status_reason(status));
        if (!node_sleep(applier->cluster, RETRY_MS))
            return VARVE_CANCELLED;
    }
}

/* Returns whether the entry can belong to the log that has brought the store to the position `at`:
 * it is an older entry, the last applied one, or the next one. */
static bool is_consistent_with(const struct replicated_log_entry *entry,
                               const struct varve_position *at)
{
    if (entry->version < at->version)
        return entry->revision < at->log_revision;
    if (entry->version == at->version)
        return entry->revision == at->log_revision && hash_slice(entry->bytes) == at->entry_hash;
    return entry->version == at->version + 1 && entry->revision > at->log_revision;
}

/* Handles an entry that was read from etcd: applies it if it is the next one, and skips it if it
 * has been applied. Fails if it contradicts the store's position. */
static enum varve_status on_entry(void *context, const struct replicated_log_entry *entry)
{
    struct applier *applier = context;
    const struct varve_position *at = &applier->position;
    if (!is_consistent_with(entry, at))
        return link_end_if_confirmed(
            &applier->link, VARVE_CORRUPT,
            "etcd's log is not the one this store applied: the store is at entry %" PRIu64
            " (revision %" PRIu64 "), but etcd has a conflicting entry %" PRIu64
            " (revision %" PRIu64 ")",
            at->version, at->log_revision, entry->version, entry->revision);
    if (node_stop_requested(applier->cluster))
        return VARVE_CANCELLED;
    if (entry->version <= at->version)
        return VARVE_OK;

    Record__Entry *record = record__entry__unpack(NULL, entry->bytes.size, entry->bytes.data);
    enum varve_status status = decode_batches(applier, entry, record);
    if (status == VARVE_OK)
        status = apply_entry(applier, entry, record);
    free_batches(applier, record != NULL ? record->n_batches : 0, KEPT_BATCH_BYTES);
    grpc_message_free(record);
    return status;
}

/* Choosing the member */

/* Returns whether the applier has to wait for its own etcd, or turn to it, before it reads on. A
 * node that is ready lacks next to nothing, so it keeps to the member in use. */
static bool needs_own_etcd(const struct applier *applier)
{
    struct cluster *cluster = applier->cluster;
    if (!cluster->options.runs_etcd || cluster_state(cluster) == CLUSTER_READY)
        return false;
    return members_is_catching_up(cluster->options.members) ||
           (members_has_vote(cluster->options.members) && !applier->has_tried_own_etcd);
}

/* Takes the place of link_is_interrupted for the applier's link. */
static bool applier_is_interrupted(void *link)
{
    struct applier *applier = container_of(link, struct applier, link);
    struct cluster *cluster = applier->cluster;
    if (needs_own_etcd(applier))
        return true;

    /* Reading the past fills a slow link, so the calls of other threads time out, and move the node
     * to the next member. To follow them would throw away all responses that are under way. */
    if (applier->is_reading_past)
        return node_stop_requested(cluster) ||
               !members_is_verified(cluster->options.members, applier->link.url);
    return link_is_interrupted(link);
}

/* Waits while the node's own etcd catches up, and then moves the node to it. That happens once, so
 * that the node can still leave an etcd that fails. Returns at once unless needs_own_etcd.
 *
 * etcd itself adds a fixed cost: its leader repeats the first megabyte with each heartbeat until
 * that is confirmed. At 20 Mbit/s, that is 5 to 25 MB. At 4 Mbit/s it can be over 100 MB, which
 * takes minutes. */
static enum varve_status move_to_own_etcd(struct applier *applier)
{
    struct cluster *cluster = applier->cluster;
    const struct members *members = cluster->options.members;
    while (needs_own_etcd(applier)) {
        applier->has_tried_own_etcd = !members_is_catching_up(members) && members_has_vote(members);
        if (applier->has_tried_own_etcd)
            node_move_to_nearest(cluster, atomic_load(&cluster->member_index));
        else if (!node_sleep(cluster, IDLE_MS))
            return VARVE_CANCELLED;
    }
    return VARVE_OK;
}

/* Following */

/* Returns the revision of etcd up to which the store has applied the log. */
static uint64_t applied_revision(const struct applier *applier)
{
    return applier->position.version > 0 ? applier->position.log_revision
                                         : applier->origin_revision;
}

static bool is_far_behind(const struct applier *applier)
{
    return applier->head > applied_revision(applier) + BEHIND_ENTRIES;
}

/* Applies an entry that the watch has brought. If the watch has skipped an entry, or is too far
 * behind, sets `must_leave_watch` instead, and ignores the rest of the watch's response. */
static enum varve_status on_event(void *context, const struct replicated_log_entry *entry)
{
    struct applier *applier = context;
    if (entry->version > applier->position.version + 1 || is_far_behind(applier))
        applier->must_leave_watch = true;
    if (!applier->must_leave_watch)
        applier->event_status = on_entry(applier, entry);
    return applier->event_status;
}

/* True if an entry of this node has been in the log for long, and the watch has brought nothing. */
static bool is_watch_silent(struct applier *applier)
{
    struct cluster *cluster = applier->cluster;
    const uint64_t active_ms = max_u64(applier->progress_ms, applier->heard_ms);
    mutex_lock(&cluster->mu.lock);
    bool is_silent = cluster->mu.proposed.committed.revision > applied_revision(applier) &&
                     monotonic_ms() > max_u64(cluster->mu.proposed.committed.at_ms, active_ms) +
                                          atomic_load(&cluster->wait_ms);
    mutex_unlock(&cluster->mu.lock);
    return is_silent;
}

/* Applies the entries of the watch as they come, until a failure or `must_leave_watch`. */
static enum varve_status follow_watch(struct applier *applier, struct grpc_call *watch)
{
    struct grpc_channel *channel = &applier->link.channel;
    applier->progress_ms = monotonic_ms();
    applier->must_leave_watch = false;
    while (!applier->must_leave_watch) {
        if (cluster_state(applier->cluster) == CLUSTER_READY)
            applier->has_tried_own_etcd = false;

        const uint64_t before_bytes = channel->received_bytes;
        applier->event_status = VARVE_OK;
        const enum varve_status status =
            replicated_log_next(channel, watch, monotonic_ms() + IDLE_MS, on_event, applier);

        /* VARVE_BUSY is a timeout. If it is not from on_event, no entry has come. That is normal,
         * unless the node knows that one is due. */
        const bool is_idle = status == VARVE_BUSY && applier->event_status == VARVE_OK;
        if (!is_idle)
            RETURN_UNLESS_OK(status);
        else if (channel->received_bytes > before_bytes) /* a large entry is on its way */
            applier->heard_ms = monotonic_ms();
        else if (is_watch_silent(applier))
            return grpc_fail(channel, VARVE_BUSY, "the etcd watch has stopped sending updates");
    }
    return VARVE_OK;
}

static enum varve_status read_to_head(struct applier *applier)
{
    applier->is_reading_past = true;
    const enum varve_status status =
        replicated_log_read(&applier->link.channel, applied_revision(applier), applier->head,
                            NODE_CALL_MS, on_entry, applier);
    applier->is_reading_past = false;
    return status;
}

/* Connects to etcd, and applies its log from the store's position on. Without a failure, it returns
 * only to change between reading the log and watching it, for which the caller calls it again. */
static enum varve_status follow_log(struct applier *applier)
{
    struct grpc_channel *channel = &applier->link.channel;
    RETURN_UNLESS_OK(move_to_own_etcd(applier));
    RETURN_UNLESS_OK(link_connect(&applier->link, NODE_CALL_MS));
    RETURN_UNLESS_OK(replicated_log_head(channel, monotonic_ms() + NODE_CALL_MS, &applier->head));

    /* A node that is far behind first catches up by reading, and starts no watch yet. */
    if (is_far_behind(applier)) {
        RETURN_UNLESS_OK(read_to_head(applier));
        link_succeeded(&applier->link);
        return VARVE_OK;
    }

    /* The watch begins at the head. What lies before is read, so that no entry is missed. */
    struct grpc_call *watch = NULL;
    enum varve_status status =
        replicated_log_follow(channel, monotonic_ms() + NODE_CALL_MS, &watch, &applier->head);
    if (status == VARVE_OK)
        status = read_to_head(applier);
    if (status == VARVE_OK) {
        link_succeeded(&applier->link);
        status = follow_watch(applier, watch);
    }
    if (watch != NULL)
        grpc_end(channel, watch);
    return status;
}

/* The applier thread: applies etcd's log to the store until the node stops, or cannot follow any
 * more. */
void *applier_main(void *context)
{
    struct cluster *cluster = context;
    struct applier applier = {.cluster = cluster, .db = atomic_load(&cluster->db)};
    link_init(&applier.link, cluster);
    applier.link.channel.is_interrupted = applier_is_interrupted;
    varve_replica_position(applier.db, &applier.position, NULL);

    /* Wait until the proposer has checked the cluster in etcd, and claimed the node's name. */
    mutex_lock(&cluster->mu.lock);
    while (cluster_state(cluster) == CLUSTER_JOINING && !node_stop_requested(cluster))
        cond_wait(&cluster->mu.changed, &cluster->mu.lock);
    applier.origin_revision = cluster->mu.origin_revision;
    mutex_unlock(&cluster->mu.lock);

    while (!node_stop_requested(cluster)) {
        enum varve_status status = follow_log(&applier);

        /* VARVE_HISTORY_GONE: etcd has trimmed the entries that the store needs. One member may be
         * damaged, so most have to say that. With the operator's etcd one is enough: the operator
         * may list too few for a majority, and replacing the store loses nothing. */
        bool is_trimmed = status == VARVE_HISTORY_GONE;
        if (is_trimmed && cluster->options.runs_etcd)
            is_trimmed = link_confirm_objection(&applier.link);
        if (is_trimmed) {
            publish_failure(cluster, status); /* the resync thread takes over */
            break;
        }
        if (status != VARVE_OK)
            link_fail_over(&applier.link, status);

        /* If a member of etcd has shown bad data, drop the cached parts of large batches, which may
         * have come from it. */
        if (applier.link.objectors != 0)
            free_arrivals(&applier, UINT64_MAX);
    }
    grpc_close(&applier.link.channel);
    free_arrivals(&applier, UINT64_MAX);
    free_batches(&applier, SIZE_MAX, 0);
    buf_deinit(&applier.batches);
    return NULL;
}

/* The syncer thread: makes the applied entries durable, so that etcd may trim them. */
void *syncer_main(void *context)
{
    struct cluster *cluster = context;
    struct varve_db *db = atomic_load(&cluster->db);
    uint64_t synced_ms = 0;
    while (node_sleep(cluster, SYNC_EVERY_MS)) {
        /* An idle node syncs less often: it has only heartbeats, which etcd can keep for longer. */
        const uint64_t now_ms = monotonic_ms();
        mutex_lock(&cluster->mu.lock);
        const bool is_due =
            !node_is_idle_locked(cluster, now_ms) || now_ms >= synced_ms + IDLE_SYNC_EVERY_MS;
        mutex_unlock(&cluster->mu.lock);
        if (is_due)
            synced_ms = now_ms;

        struct varve_position applied = {0}, synced = {0};
        varve_replica_position(db, &applied, &synced);
        if (is_due && synced.version < applied.version) {
            /* A transient failure only makes etcd keep more of the log, until a later sync. */
            const enum varve_status status = varve_replica_sync(db);
            if (status != VARVE_OK && !is_transient(status))
                (void)node_end(cluster, VARVE_CORRUPT, "cannot sync the store: %s",
                               status_reason(status));
        }

        /* Remove garbage from the store if the maintenance thread has found disk space to be short.
         * That may wait for the disk, so it runs here. */
        if (atomic_load(&cluster->reclaim_requested)) {
            const enum varve_status status = varve_replica_reclaim(db);
            if (status != VARVE_OK && !node_stop_requested(cluster))
                node_warn(cluster, "cannot remove garbage: %s", status_reason(status));
        }
    }
    return NULL;
}
