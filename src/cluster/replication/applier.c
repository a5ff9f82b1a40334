/*
 * The thread that reads the log, and the store's only writer:
 * 1. It reads past revisions until it is near the head, beginning with the entry at its position.
 * 2. It starts a watch at the head, reads what lies before that, and follows the watch.
 * 3. If it falls behind, it ends the watch and begins again.
 * There is no queue between etcd and the store: the connection's flow control is one.
 *
 * A second thread, the syncer, makes durable what has been applied.
 */
#include <stdio.h>
#include <stdlib.h>

#include "base/hash.h"
#include "base/minmax.h"
#include "base/slice.h"
#include "cluster/replication/node.h"
#include "cluster/replication/threads.h"
#include "format/version.h"
#include "os/sync.h"

#define BEHIND_ENTRIES 500u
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
    uint64_t progress_ms;           /* when it last got on */
    uint64_t head;                  /* the newest revision that it knows of */
    struct buf batches;             /* an array of struct varve_applied, which own their batches */
    enum varve_status event_status; /* of the last entry that the watch has brought */
    struct arrival arrivals[ARRIVALS_MAX];
    uint64_t part_bytes; /* read since the last entry was published */
};

static struct varve_applied *batches_of(struct applier *applier, size_t *ret_count)
{
    *ret_count = applier->batches.size / sizeof(struct varve_applied);
    return (struct varve_applied *)(void *)applier->batches.data;
}

static bool may_pass(enum varve_status status)
{
    return status == VARVE_NO_SPACE || status == VARVE_NO_MEMORY || status == VARVE_NO_FILES ||
           status == VARVE_BUSY;
}

/* Handles an entry that the node cannot read. Another member may have an intact copy, so this fails
 * like link_end_if_confirmed. */
static enum varve_status reject_entry(struct applier *applier, const struct log_entry *entry,
                                      enum varve_status status, const char *what)
{
    return link_end_if_confirmed(
        &applier->link, status == VARVE_UNSUPPORTED ? status : VARVE_CORRUPT,
        "cannot %s entry %" PRIu64 " of the log: %s", what, entry->version, status_reason(status));
}

/* Large batches. Their parts are read as the entries beside them are applied, so that the last
 * entry does not hold up all nodes. That is only a cache: what an arrival lacks is read from etcd.
 */

static void free_arrival(struct arrival *arrival)
{
    buf_deinit(&arrival->bytes);
    *arrival = (struct arrival){0};
}

/* Frees those that were last used before `before_ms`. */
static void free_arrivals(struct applier *applier, uint64_t before_ms)
{
    for (size_t i = 0; i < ARRIVALS_MAX; i++) {
        if (applier->arrivals[i].used_ms != 0 && applier->arrivals[i].used_ms < before_ms)
            free_arrival(&applier->arrivals[i]);
    }
}

/* Finds the arrival of these parts, or begins it in the place that has been unused for longest. */
static struct arrival *arrival_of(struct applier *applier, uint64_t boot, uint64_t id)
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

/* Makes `out` these parts of the entry's node, as of `revision`. */
static enum varve_status read_parts(struct applier *applier, const struct log_entry *entry,
                                    const char *node, const Record__Parts *parts, uint64_t revision,
                                    struct buf *out)
{
    if (parts->part_bytes == 0 ||
        (uint64_t)parts->part_bytes * parts->count > LARGE_BATCH_BYTES_MAX)
        return reject_entry(applier, entry, VARVE_CORRUPT, "decode");
    const size_t before = out->size;
    const enum varve_status status =
        log_read_parts(&applier->link.channel, node, parts, revision, NODE_CALL_MS, out);
    applier->part_bytes += left_of(out->size, before);
    return status;
}

static enum varve_status read_ahead(struct applier *applier, const struct log_entry *entry,
                                    const Record__Entry *record)
{
    /* etcd's watch announces a revision before that can be read. So read as of the one before, and
     * leave out the last part, which this entry may have brought. */
    Record__Parts earlier = *record->parts;
    earlier.count = (uint32_t)left_of(earlier.count, 1);

    /* Entries of different proposal channels may pass each other, so an earlier one may have named
     * more. */
    struct buf *bytes = &arrival_of(applier, record->boot, earlier.id)->bytes;
    if ((uint64_t)earlier.part_bytes * earlier.count <= bytes->size)
        return VARVE_OK;
    return read_parts(applier, entry, record->node, &earlier, entry->revision - 1, bytes);
}

/* Makes `out` the whole batch. Its entry has deleted the parts, so they are read as of before. */
static enum varve_status assemble(struct applier *applier, const struct log_entry *entry,
                                  const char *node, const Record__Batch *batch, struct buf *out)
{
    const Record__Parts *parts = batch->parts;
    const enum varve_status status =
        read_parts(applier, entry, node, parts, entry->revision - 1, out);
    if (status != VARVE_OK)
        return status;

    uint64_t hash = 0;
    for (size_t at = 0; at < out->size; at += parts->part_bytes)
        hash = log_hash_part(hash, varve_slice_of(out->data + at, parts->part_bytes));
    if (hash != parts->hash)
        return reject_entry(applier, entry, VARVE_CORRUPT, "assemble");
    if (buf_append(out, batch->encoded.data, batch->encoded.len) != VARVE_OK)
        return grpc_no_memory(&applier->link.channel);
    return VARVE_OK;
}

/* Decoding */

static enum varve_status decode_batch(struct applier *applier, const struct log_entry *entry,
                                      size_t index, struct varve_slice bytes)
{
    size_t count = 0;
    batches_of(applier, &count);
    enum varve_status status =
        index < count ? VARVE_OK
                      : buf_append_zeros(&applier->batches, sizeof(struct varve_applied));
    struct varve_applied *batches = batches_of(applier, &count);
    if (status == VARVE_OK && batches[index].batch == NULL)
        status = varve_batch_new(&batches[index].batch);
    if (status == VARVE_OK)
        status = varve_batch_decode(batches[index].batch, bytes);
    if (status == VARVE_NO_MEMORY)
        return grpc_no_memory(&applier->link.channel);
    return status == VARVE_OK ? status : reject_entry(applier, entry, status, "decode");
}

static enum varve_status decode_large(struct applier *applier, const struct log_entry *entry,
                                      const Record__Entry *record, size_t index)
{
    const Record__Batch *batch = record->batches[index];
    struct arrival *arrival = arrival_of(applier, record->boot, batch->parts->id);
    enum varve_status status = assemble(applier, entry, record->node, batch, &arrival->bytes);
    if (status == VARVE_OK)
        status = decode_batch(applier, entry, index, buf_slice(&arrival->bytes));
    if (status == VARVE_OK)
        free_arrival(arrival);
    return status;
}

static enum varve_status decode_batches(struct applier *applier, const struct log_entry *entry,
                                        const Record__Entry *record)
{
    if (record == NULL || (format_version_is_known(record->format) &&
                           !log_name_is_valid(varve_slice_str(record->node))))
        return reject_entry(applier, entry, VARVE_CORRUPT, "decode");

    enum varve_status status = link_follow_format(&applier->link, record->format);
    for (size_t i = 0; status == VARVE_OK && i < record->n_batches; i++) {
        const Record__Batch *batch = record->batches[i];
        if (batch->parts != NULL)
            status = decode_large(applier, entry, record, i);
        else
            status = decode_batch(applier, entry, i,
                                  varve_slice_of(batch->encoded.data, batch->encoded.len));
    }

    if (status == VARVE_OK && record->parts != NULL)
        status = read_ahead(applier, entry, record);
    free_arrivals(applier, left_of(applier->progress_ms, ARRIVAL_IDLE_MS));
    return status;
}

/* Frees those of the first `count` batches that have at least `bytes`. */
static void free_batches(struct applier *applier, size_t count, size_t bytes)
{
    size_t all = 0;
    struct varve_applied *batches = batches_of(applier, &all);
    for (size_t i = 0; i < min_u64(count, all); i++) {
        if (batches[i].batch != NULL && varve_batch_bytes(batches[i].batch) >= bytes) {
            varve_batch_free(batches[i].batch);
            batches[i].batch = NULL;
        }
    }
}

/* Applying */

static void note_failure(struct cluster *cluster, enum varve_status status)
{
    mutex_lock(&cluster->mu.lock);
    cluster->mu.apply_failure = status;
    mutex_unlock(&cluster->mu.lock);
    if (status == VARVE_NO_SPACE && atomic_load(&cluster->out_of_space_ms) == 0)
        atomic_store(&cluster->out_of_space_ms, monotonic_ms());
}

/* A node is ready once it knows the time, and its newest entry has come back soon enough. */
static void note_own_entry_locked(struct applier *applier, const Record__Entry *record)
{
    struct cluster *cluster = applier->cluster;
    cluster->mu.applied_sent_ms = max_u64(cluster->mu.applied_sent_ms, record->sent_ms);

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
static void record_progress_locked(struct applier *applier, const struct log_entry *entry,
                                   const Record__Entry *record)
{
    struct cluster *cluster = applier->cluster;

    /* The maintenance thread compares these hashes with those of the other nodes. */
    if (cluster->mu.first_hashed == 0)
        cluster->mu.first_hashed = entry->version;
    cluster->mu.last_hashed = entry->version;
    cluster->mu.hashes[entry->version % NODE_HASHES] = applier->position.running_hash;

    /* An entry without a time is from a node that is starting. */
    if (record->time_ms != 0 && record->resumes_from_ms == 0)
        cluster->mu.time_applied_ms = applier->progress_ms;
    if (record->n_batches > 0 || record->time_ms == 0)
        cluster->mu.active_ms = applier->progress_ms;

    cluster->mu.stats.entries_applied++;
    cluster->mu.stats.batches_applied += record->n_batches;
    cluster->mu.stats.bytes_applied += entry->bytes.size + applier->part_bytes;
    applier->part_bytes = 0;
}

/* Tells the other threads and the waiting requests that an entry has been applied. */
static void publish(struct applier *applier, const struct log_entry *entry,
                    const Record__Entry *record, uint64_t time_before_ms)
{
    struct cluster *cluster = applier->cluster;
    struct requests finished = {0};
    size_t count = 0;
    const struct varve_applied *results = batches_of(applier, &count);
    const uint64_t written_bytes = sum_written_bytes(results, record->n_batches);
    const bool is_own =
        record->boot == cluster->boot && strcmp(record->node, cluster->options.node_name) == 0;

    /* Collect the requests that this entry completes. They are delivered after unlocking. */
    mutex_lock(&cluster->mu.lock);
    const bool knew_time = cluster->mu.clock.knows_time;
    queue_applied(&cluster->mu.queue, record, is_own ? entry->revision : 0, results,
                  applier->progress_ms, &finished);

    /* A node that has just started learns the cluster's time from the entries. */
    if (!knew_time)
        clock_note_applied(&cluster->mu.clock, record, is_own, time_before_ms,
                           applier->progress_ms);

    /* An entry of its own shows that the node keeps up. Any entry ends an earlier failure. */
    if (is_own)
        note_own_entry_locked(applier, record);
    cluster->mu.apply_failure = VARVE_OK;
    atomic_store_explicit(&cluster->out_of_space_ms, 0, memory_order_relaxed);

    /* Count the disk space that the entry has used, and admit the puts that still fit. */
    headroom_note_applied(&cluster->mu.headroom, entry->version, written_bytes);
    node_admit_locked(cluster);

    /* Wake a proposer: its entry may be done, or a contended write may have won. Channel 0 also
     * sends without requests, so it is told of its own entries and of the time. */
    node_wake_channel_locked(cluster);
    if (is_own || !knew_time)
        cond_signal(&cluster->mu.channels[0].wake);

    if (cluster->mu.queue.taken_reads.first != NULL)
        cond_signal(&cluster->mu.reader_wake);

    record_progress_locked(applier, entry, record);
    applier->head = max_u64(applier->head, cluster->mu.nodes.revision);
    mutex_unlock(&cluster->mu.lock);
    requests_deliver(&finished);
}

static enum varve_status apply(struct applier *applier, const struct log_entry *entry,
                               const Record__Entry *record)
{
    const uint64_t time_before_ms = applier->position.time_ms;

    /* This comes first, so that a proposal channel which sees the new position also sees the new
     * clock. */
    if (clock_is_resumed_by(record, time_before_ms))
        varve_replica_set_clock(applier->db, record->time_ms);

    for (;;) {
        size_t count = 0;
        struct varve_position position = {.version = entry->version,
                                          .log_revision = entry->revision,
                                          .time_ms = clock_time_of_entry(record, time_before_ms),
                                          .clock_offset_ms = record->clock_offset_ms,
                                          .entry_hash = hash_slice(entry->bytes)};
        enum varve_status status =
            varve_apply(applier->db, &position, batches_of(applier, &count), record->n_batches);
        if (status == VARVE_OK) {
            applier->position = position;
            applier->progress_ms = monotonic_ms();
            publish(applier, entry, record, time_before_ms);
            return VARVE_OK;
        }

        /* With a damaged table the node waits for the resync thread. */
        if (!may_pass(status) && status != VARVE_CORRUPT)
            return node_end(applier->cluster, status == VARVE_UNSUPPORTED ? status : VARVE_CORRUPT,
                            "cannot apply entry %" PRIu64 " of the log: %s", entry->version,
                            status_reason(status));
        note_failure(applier->cluster, status);
        node_warn(applier->cluster, "cannot apply entry %" PRIu64 " of the log yet: %s",
                  entry->version, status_reason(status));
        if (!node_sleep(applier->cluster, RETRY_MS))
            return VARVE_CANCELLED;
    }
}

/* Returns whether the entry can be of the log that has brought the store to `at`. */
static bool fits_position(const struct log_entry *entry, const struct varve_position *at)
{
    if (entry->version < at->version)
        return entry->revision < at->log_revision;
    if (entry->version == at->version)
        return entry->revision == at->log_revision && hash_slice(entry->bytes) == at->entry_hash;
    return entry->version == at->version + 1 && entry->revision > at->log_revision;
}

/* Applies the entry if it is the next one. Of an older one, checks that it fits the position. */
static enum varve_status on_entry(void *context, const struct log_entry *entry)
{
    struct applier *applier = context;
    const struct varve_position *at = &applier->position;
    if (!fits_position(entry, at))
        return link_end_if_confirmed(
            &applier->link, VARVE_CORRUPT,
            "the log in etcd is not the one that this store has applied: the store is "
            "at entry %" PRIu64 " (revision %" PRIu64 "), and etcd has another entry %" PRIu64
            " (revision %" PRIu64 ")",
            at->version, at->log_revision, entry->version, entry->revision);
    if (node_stop_requested(applier->cluster))
        return VARVE_CANCELLED;
    if (entry->version <= at->version)
        return VARVE_OK;

    Record__Entry *record = record__entry__unpack(NULL, entry->bytes.size, entry->bytes.data);
    enum varve_status status = decode_batches(applier, entry, record);
    if (status == VARVE_OK)
        status = apply(applier, entry, record);
    free_batches(applier, record != NULL ? record->n_batches : 0, KEPT_BATCH_BYTES);
    grpc_message_free(record);
    return status;
}

/* Following */

static uint64_t own_revision(const struct applier *applier)
{
    return applier->position.version > 0 ? applier->position.log_revision
                                         : applier->origin_revision;
}

static bool is_far_behind(const struct applier *applier)
{
    return applier->head > own_revision(applier) + BEHIND_ENTRIES;
}

/* VARVE_END: the watch has skipped an entry, or is too far behind. */
static enum varve_status on_event(void *context, const struct log_entry *entry)
{
    struct applier *applier = context;
    if (entry->version > applier->position.version + 1 || is_far_behind(applier))
        applier->event_status = VARVE_END;
    else
        applier->event_status = on_entry(applier, entry);
    return applier->event_status;
}

/* True if an entry of this node has been in the log for long, and the watch has not brought it. */
static bool is_watch_silent(struct applier *applier)
{
    struct cluster *cluster = applier->cluster;
    mutex_lock(&cluster->mu.lock);
    bool is_silent = cluster->mu.committed.revision > own_revision(applier) &&
                     monotonic_ms() > max_u64(cluster->mu.committed.at_ms, applier->progress_ms) +
                                          atomic_load(&cluster->wait_ms);
    mutex_unlock(&cluster->mu.lock);
    return is_silent;
}

static enum varve_status follow_watch(struct applier *applier, struct grpc_call *watch)
{
    struct grpc_channel *channel = &applier->link.channel;
    enum varve_status status = VARVE_OK;
    applier->progress_ms = monotonic_ms();
    while (status == VARVE_OK) {
        applier->event_status = VARVE_OK;
        status = log_next(channel, watch, monotonic_ms() + IDLE_MS, on_event, applier);
        if (status == VARVE_BUSY && applier->event_status == VARVE_OK)
            status = is_watch_silent(applier)
                         ? grpc_fail(channel, VARVE_BUSY, "its watch has stopped sending")
                         : VARVE_OK;
    }
    return status;
}

static enum varve_status read_to_head(struct applier *applier)
{
    return log_read(&applier->link.channel, own_revision(applier), applier->head, NODE_CALL_MS,
                    on_entry, applier);
}

/* Follows the log until that fails, or with VARVE_END until it has to begin again. */
static enum varve_status follow(struct applier *applier)
{
    struct grpc_channel *channel = &applier->link.channel;
    struct grpc_call *watch = NULL;
    enum varve_status status = link_connect(&applier->link, NODE_CALL_MS);
    if (status == VARVE_OK)
        status = log_head(channel, monotonic_ms() + NODE_CALL_MS, &applier->head);

    /* A node that is far behind first catches up by reading, and starts no watch yet. */
    if (status == VARVE_OK && is_far_behind(applier)) {
        RETURN_UNLESS_OK(read_to_head(applier));
        link_succeeded(&applier->link);
        return VARVE_END;
    }

    /* The watch begins at the head. What lies before is read, so that no entry is missed. */
    if (status == VARVE_OK)
        status = log_follow(channel, monotonic_ms() + NODE_CALL_MS, &watch, &applier->head);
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

void *applier_main(void *context)
{
    struct cluster *cluster = context;
    struct applier applier = {.cluster = cluster, .db = atomic_load(&cluster->db)};
    link_init(&applier.link, cluster);
    varve_replica_position(applier.db, &applier.position, NULL);
    mutex_lock(&cluster->mu.lock);
    while (cluster_state(cluster) == CLUSTER_JOINING && !node_stop_requested(cluster))
        cond_wait(&cluster->mu.changed, &cluster->mu.lock);
    applier.origin_revision = cluster->mu.origin_revision;
    mutex_unlock(&cluster->mu.lock);

    while (!node_stop_requested(cluster)) {
        enum varve_status status = follow(&applier);

        /* An operator may list too few members for a majority, and a resync loses nothing. */
        if (status == VARVE_HISTORY_GONE &&
            (!cluster->options.runs_etcd || link_objection_is_confirmed(&applier.link))) {
            note_failure(cluster, status); /* the resync thread takes over */
            break;
        }
        if (status != VARVE_END)
            link_failed(&applier.link, status);

        /* The parts that a damaged member has sent may be wrong too. */
        if (applier.link.objectors != 0)
            free_arrivals(&applier, UINT64_MAX);
    }
    grpc_close(&applier.link.channel);
    free_arrivals(&applier, UINT64_MAX);
    free_batches(&applier, SIZE_MAX, 0);
    buf_deinit(&applier.batches);
    return NULL;
}

void *syncer_main(void *context)
{
    struct cluster *cluster = context;
    struct varve_db *db = atomic_load(&cluster->db);
    uint64_t synced_ms = 0;
    while (node_sleep(cluster, SYNC_EVERY_MS)) {
        /* Heartbeats are small, so etcd can keep them for longer. */
        const uint64_t now_ms = monotonic_ms();
        mutex_lock(&cluster->mu.lock);
        const bool is_due =
            !node_is_idle_locked(cluster, now_ms) || now_ms >= synced_ms + IDLE_SYNC_EVERY_MS;
        mutex_unlock(&cluster->mu.lock);
        if (is_due)
            synced_ms = now_ms;

        struct varve_position applied = {0}, synced = {0};
        varve_replica_position(db, &applied, &synced);
        const enum varve_status status =
            is_due && synced.version < applied.version ? varve_replica_sync(db) : VARVE_OK;

        /* Until a failure passes, etcd keeps more of the log. */
        if (status != VARVE_OK && !may_pass(status))
            node_end(cluster, VARVE_CORRUPT, "cannot sync the store: %s", status_reason(status));

        /* This may wait for the disk too, so the maintenance thread leaves it to this thread. */
        const enum varve_status reclaimed =
            atomic_load(&cluster->reclaim_requested) ? varve_replica_reclaim(db) : VARVE_OK;
        if (reclaimed != VARVE_OK && !node_stop_requested(cluster))
            node_warn(cluster, "cannot remove garbage: %s", status_reason(reclaimed));
    }
    return NULL;
}
