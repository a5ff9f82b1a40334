/*
 * An entry is a commit group that bypasses the write queue. Nobody else writes, so its conditions
 * are validated without a lock, and before room is made for the batches that remain.
 */
#include "engine/replica/replica.h"

#include <assert.h>
#include <stdlib.h>

#include "base/hash.h"
#include "base/minmax.h"
#include "base/slice.h"
#include "engine/changes/feed.h"
#include "engine/compaction/manual.h"
#include "engine/core/background_scheduler.h"
#include "engine/core/options.h"
#include "engine/manifest/version_set.h"
#include "engine/replica/counter_increment.h"
#include "engine/wal/disk_reserve.h"
#include "engine/wal/wal.h"
#include "engine/write/commit_write.h"
#include "engine/write/conditions.h"
#include "engine/write/stall.h"
#include "engine/write/write_controller.h"
#include "format/batch_codec.h"
#include "format/compress.h"
#include "os/memory/pages.h"

/* The largest encoding of a batch with its conditions. No setting allows as much. */
#define ENCODED_BYTES_MAX ((size_t)1 << 31)

#define COMPRESS_BYTES_MIN 1024u

/* Revisions stay below 2^53, and the store needs room for its own. */
#define METADATA_ABOVE_LIMIT ((uint64_t)1 << 52)

/* After this many sync markers the segment is rotated, so that an idle replica's log is short. */
#define SEGMENT_MARKERS_MAX 2048u

/*
 * Becoming a replica.
 */

/* Flushes all WAL segments, and waits for that. They may have positions in a replicated log that
 * the store has followed before. */
static enum varve_status wal_flush_all(const struct manual *manual)
{
    mutex_lock(&manual->wal->lock);
    const uint64_t segment_id = manual->wal->writer.segment_id;
    enum varve_status status = write_controller_rotate_locked(manual->controller);
    mutex_unlock(&manual->wal->lock);
    RETURN_UNLESS_OK(status);
    return manual_flush_wait(manual, segment_id);
}

enum varve_status replica_begin(struct replication *replica)
{
    struct core *core = replica->core;
    struct wal_set *wal = replica->write->wal;
    struct manifest_edit edit = {.has_replica = true, .replica = true, .has_position = true};

    if (!options_allows_replica(&core->options))
        return status_raise(VARVE_INVALID);
    if (core_is_replica(core))
        return VARVE_OK;
    RETURN_UNLESS_OK(wal_flush_all(replica->manual));

    mutex_lock(&wal->lock);
    enum varve_status status = wal_seal_locked(wal);
    if (status == VARVE_OK) {
        /* From now on only the replicated log advances the store's time. Stop the time before the
         * edit records it, so that no compaction drops expired entries by a later time. */
        edit.position.time_ms = core_store_time_ms(core);
        edit.position.clock_offset_ms = store_clock_offset_ms(&core->clock);
        core_replica_start(core, &edit.position);
        status = version_set_install(wal->versions, &edit, NULL);
    }
    if (status != VARVE_OK) { /* undo core_replica_start */
        atomic_store(&core->positions.is_replica, false);
        atomic_store(&core->positions.applied_ms, 0);
    }
    mutex_unlock(&wal->lock);
    RETURN_UNLESS_OK(status);

    feed_tend(replica->feed); /* a replica's change feed is always in use */
    core->wake(core);         /* the commit thread sleeps less from now on */
    return VARVE_OK;
}

/*
 * Batches in the log.
 */

void varve_batch_require_metadata(struct varve_batch *batch, uint64_t revision)
{
    batch->metadata.required = revision;
}

enum varve_status varve_batch_set_metadata(struct varve_batch *batch,
                                           const struct varve_metadata_change *metadata_change)
{
    if (metadata_change->bytes.size == 0 ||
        metadata_change->bytes.size > VARVE_METADATA_BYTES_MAX ||
        metadata_change->above >= METADATA_ABOVE_LIMIT)
        return status_raise(VARVE_INVALID);
    batch->metadata.above = metadata_change->above;
    batch->metadata.begins_epoch = metadata_change->begins_epoch;
    return buf_assign(&batch->metadata.bytes, metadata_change->bytes);
}

static bool sets_metadata(const struct varve_batch *batch)
{
    return batch->metadata.bytes.size > 0;
}

/* Starts the batch's encoding in its `scratch`, with the byte that names the compression, and the
 * conditions. */
static enum varve_status encoding_begin(struct varve_batch *batch)
{
    buf_clear(&batch->scratch);
    RETURN_UNLESS_OK(buf_append_byte(&batch->scratch, COMPRESSION_NONE));
    return conditions_encode(batch, &batch->scratch);
}

/* Encodes a batch that replaces the replica metadata into its `scratch`. VARVE_INVALID if it also
 * has operations or conditions. */
static enum varve_status metadata_change_encode(struct varve_batch *batch,
                                                struct varve_proposal *ret_proposal)
{
    struct buf *out = &batch->scratch;
    if (batch->count > 0 || batch->conditions.count > 0)
        return status_raise(VARVE_INVALID);

    /* Such a batch is alone in its entry. A count of 0 operations, which no other batch has, tells
     * it apart. */
    *ret_proposal = (struct varve_proposal){.ends_entry = true, .begins_entry = true};
    RETURN_UNLESS_OK(encoding_begin(batch));
    RETURN_UNLESS_OK(buf_append_zeros(out, BATCH_HEADER_BYTES));
    RETURN_UNLESS_OK(buf_append_byte(out, batch->metadata.begins_epoch));
    RETURN_UNLESS_OK(buf_append_varint(out, batch->metadata.above));
    return buf_append_slice(out, buf_slice(&batch->metadata.bytes));
}

static enum varve_status metadata_change_decode(struct varve_batch *batch, struct varve_slice in)
{
    struct varve_metadata_change metadata_change = {0};
    uint8_t begins_epoch = 0;
    if (batch->conditions.count > 0 || !slice_take_byte(&in, &begins_epoch) || begins_epoch > 1 ||
        !slice_take_varint(&in, &metadata_change.above))
        return status_raise(VARVE_CORRUPT);
    metadata_change.bytes = in;
    metadata_change.begins_epoch = begins_epoch;
    const enum varve_status status = varve_batch_set_metadata(batch, &metadata_change);
    return status == VARVE_INVALID ? status_raise(VARVE_CORRUPT) : status;
}

/* Returns VARVE_BUSY if the store has no room for `ranges` more range tombstones. */
static enum varve_status ranges_admit(const struct wal_set *wal, size_t ranges)
{
    uint64_t sequence = 0;
    struct read_state *read_state = read_state_slot_acquire(&wal->versions->read_state, &sequence);
    const bool fits = read_state_range_count(read_state) + ranges <= RANGE_TOMBSTONES_MAX;
    read_state_unref(read_state);
    if (fits)
        return VARVE_OK;
    background_schedule_compaction(wal->background); /* what kept the list long may be gone */
    return status_raise(VARVE_BUSY);
}

void replica_allow_format(struct replication *replica, uint32_t format)
{
    if (format >= MIXED_INCREMENTS_FORMAT)
        atomic_store(&replica->can_mix_increments, true);
}

/* Encodes an ordinary batch, with its conditions, into its `scratch`, and describes it in
 * *ret_proposal. */
static enum varve_status writes_encode(struct replication *replica, struct varve_batch *batch,
                                       struct varve_proposal *ret_proposal)
{
    /* Check the limits here, before the batch is proposed. Once it is in the log, every replica
     * must apply it, whatever its own limits are. */
    struct batch_sealed sealed = {0};
    RETURN_UNLESS_OK(batch_check_limits(batch, &replica->core->options));
    if (batch->has_given_expiries) /* convert them to store time, which all replicas share */
        batch_resolve_expiries(batch, replica_clock_measure(&replica->core->clock));
    RETURN_UNLESS_OK(batch_seal(batch, &sealed));
    if (!increments_are_valid(batch))
        return status_raise(VARVE_INVALID);
    if (increments_are_mixed(batch) && !atomic_load(&replica->can_mix_increments))
        return status_raise(VARVE_UNSUPPORTED); /* a peer may be unable to apply it */
    if (sealed.ranges > 0)
        RETURN_UNLESS_OK(ranges_admit(replica->write->wal, sealed.ranges));

    /* A range deletion ends its entry, because conditions of later batches would not see it. */
    *ret_proposal = (struct varve_proposal){.has_puts = sealed.puts,
                                            .has_increments = increment_count(batch) > 0,
                                            .ends_entry = sealed.ranges > 0};
    ret_proposal->shortest_ttl_ms = batch_shortest_ttl_ms(batch, core_store_time_ms(replica->core));
    RETURN_UNLESS_OK(encoding_begin(batch));
    if (batch->scratch.size + sealed.bytes.size > ENCODED_BYTES_MAX)
        return status_raise(VARVE_TOO_LARGE);
    return buf_append_slice(&batch->scratch, sealed.bytes);
}

/* Compresses an encoded batch in place, unless it is short or does not shrink. Its first byte names
 * the compression, and stays uncompressed. */
static enum varve_status encoding_compress(struct buf *encoded)
{
    const struct varve_slice raw = slice_skip(buf_slice(encoded), 1);
    if (raw.size < COMPRESS_BYTES_MIN)
        return VARVE_OK;
    uint8_t *block = malloc(raw.size);
    if (block == NULL)
        return status_raise(VARVE_NO_MEMORY);

    struct compressor compressor = {0};
    size_t size = 0;
    const enum varve_status status =
        compress_block(&compressor, COMPRESSION_LZ4, raw, block, &size);
    if (status == VARVE_OK && size > 0) { /* 0: it does not shrink */
        encoded->data[0] = COMPRESSION_LZ4;
        memcpy(encoded->data + 1, block, size);
        encoded->size = 1 + size;
    }
    compressor_deinit(&compressor);
    free(block);
    return status;
}

enum varve_status replica_encode(struct replication *replica, struct varve_batch *batch,
                                 struct varve_proposal *ret_proposal)
{
    if (sets_metadata(batch))
        RETURN_UNLESS_OK(metadata_change_encode(batch, ret_proposal));
    else
        RETURN_UNLESS_OK(writes_encode(replica, batch, ret_proposal));

    ret_proposal->unpacked_bytes = batch->scratch.size;
    const enum varve_status status = encoding_compress(&batch->scratch);
    ret_proposal->bytes = buf_slice(&batch->scratch);
    return status;
}

/* Fills the empty `batch` from its uncompressed encoding: the conditions, and then the operations
 * or new replica metadata. VARVE_CORRUPT if that is invalid. */
static enum varve_status unpacked_decode(struct varve_batch *batch, struct varve_slice bytes)
{
    if (bytes.size > ENCODED_BYTES_MAX)
        return status_raise(VARVE_CORRUPT);
    RETURN_UNLESS_OK(conditions_decode(batch, &bytes));

    /* A batch with a count of 0 operations carries new replica metadata. */
    if (bytes.size >= BATCH_HEADER_BYTES && fixed32_decode(bytes.data) == 0)
        RETURN_UNLESS_OK(metadata_change_decode(batch, slice_skip(bytes, BATCH_HEADER_BYTES)));
    else
        RETURN_UNLESS_OK(batch_assign(batch, bytes));
    if (!increments_are_valid(batch))
        return status_raise(VARVE_CORRUPT);
    return VARVE_OK;
}

enum varve_status varve_batch_decode(struct varve_batch *batch, struct varve_slice bytes)
{
    uint8_t compression = COMPRESSION_NONE, *unpacked = NULL;
    enum varve_status status = VARVE_OK;
    if (!slice_take_byte(&bytes, &compression)) {
        status = status_raise(VARVE_CORRUPT);
    } else if (compression != COMPRESSION_NONE) {
        size_t size = 0;
        status = uncompress_block(compression, bytes, &unpacked, &size);
        bytes = varve_slice_of(unpacked, size);
    }

    varve_batch_clear(batch);
    if (status == VARVE_OK)
        status = unpacked_decode(batch, bytes);
    if (status != VARVE_OK) /* leave no partly decoded batch */
        varve_batch_clear(batch);
    buffer_free(unpacked);
    return status;
}

void varve_batch_copy_results(struct varve_batch *batch, const struct varve_batch *applied)
{
    for (size_t i = 0; i < min_u64(increment_count(batch), increment_count(applied)); i++)
        increment_at(batch, i)->result = increment_at(applied, i)->result;
    for (size_t i = 0; i < min_u64(batch->conditions.count, applied->conditions.count); i++) {
        condition_at(batch, i)->held = condition_at(applied, i)->held;
        condition_at(batch, i)->current = condition_at(applied, i)->current;
    }
}

/*
 * Applying.
 */

/* An entry of the replicated log, while it is applied. */
struct entry {
    struct varve_applied *batches;
    size_t count;
    struct varve_position position;       /* after the entry */
    struct varve_write_request *requests; /* owned; one for each batch */
    struct commit_group group;            /* the accepted ones */
};

/* Mixes `number` into the running hash, by which replicas notice that their results differ. */
static void hash_add(struct entry *entry, uint64_t number)
{
    entry->position.running_hash = hash_mix(entry->position.running_hash + 1) ^ hash_mix(number);
}

/* True if the batch was made for the store's current replica metadata. Otherwise its keys may have
 * moved to another group. */
static bool metadata_matches(const struct commit_write *write, const struct varve_batch *batch)
{
    return batch->metadata.required == atomic_load(&write->wal->versions->metadata.revision);
}

/* Computes the batch's increments, and clears *accepted if one is impossible. */
static enum varve_status check_increments(const struct commit_write *write, struct entry *entry,
                                          struct varve_batch *batch,
                                          const struct key_index *pending, bool *accepted)
{
    RETURN_UNLESS_OK(increments_evaluate(write->lookups, batch, pending, entry->position.time_ms));
    for (size_t i = 0; i < increment_count(batch); i++) {
        const struct varve_increment_result *result = &increment_at(batch, i)->result;
        hash_add(entry, result->outcome);
        hash_add(entry, (uint64_t)result->number);
        if (result->outcome != VARVE_INCREMENT_WRITTEN)
            *accepted = false;
    }
    return VARVE_OK;
}

/* Evaluates the batch's conditions, and sets *ret_accepted to whether all of them hold. */
static enum varve_status check_conditions(const struct commit_write *write, struct entry *entry,
                                          struct varve_batch *batch,
                                          const struct key_index *pending, bool *ret_accepted)
{
    uint64_t sequence = 0;
    RETURN_UNLESS_OK(conditions_observe(write->lookups, batch, /* must_not_wait */ false));
    struct read_state *read_state = read_state_slot_acquire(write->env.read_state, &sequence);
    const enum varve_status status =
        conditions_validate(batch, read_state, pending, entry->position.time_ms, ret_accepted);
    read_state_unref(read_state);
    for (size_t i = 0; i < batch->conditions.count; i++)
        hash_add(entry, condition_at(batch, i)->current);
    return status;
}

/* Decides whether a batch is accepted: its conditions must hold, and its increments must be
 * possible. The writes in `pending`, of earlier batches of the entry, count as committed. Adds what
 * it has found to the running hash. */
static enum varve_status batch_validate(const struct commit_write *write, struct entry *entry,
                                        struct varve_batch *batch, const struct key_index *pending,
                                        bool *ret_accepted)
{
    *ret_accepted = true;
    if (batch->conditions.count > 0)
        RETURN_UNLESS_OK(check_conditions(write, entry, batch, pending, ret_accepted));

    /* Even after a failed condition, because the proposer reports an impossible increment first. */
    if (increment_count(batch) > 0)
        RETURN_UNLESS_OK(check_increments(write, entry, batch, pending, ret_accepted));
    return VARVE_OK;
}

/* Decides in order which batches of a log entry are accepted, and adds those to entry->group, to be
 * committed together. Sets the status and the revision of each batch, and mixes them into the
 * running hash, by which replicas compare their results. */
static enum varve_status entry_validate(const struct commit_write *write, struct entry *entry)
{
    struct key_index pending = {0};
    uint64_t revision = atomic_load(&write->env.read_state->visible);
    size_t last_conditional = 0; /* the last batch that reads keys */
    enum varve_status status = VARVE_OK;

    for (size_t i = 0; i < entry->count; i++) {
        const struct varve_batch *batch = entry->batches[i].batch;
        /* Refuse a batch that is empty or was not encoded for the log. A range deletion must be in
         * the last batch, because conditions do not see those of their own entry. */
        if (batch->count == 0 || batch->has_given_expiries ||
            (batch->ranges > 0 && i + 1 < entry->count))
            return status_raise(VARVE_INVALID);
        if (batch->conditions.count > 0 || increment_count(batch) > 0)
            last_conditional = i;
    }

    hash_add(entry, entry->position.entry_hash);
    hash_add(entry, revision);
    for (size_t i = 0; status == VARVE_OK && i < entry->count; i++) {
        struct varve_applied *applied = &entry->batches[i];
        struct varve_write_request *request = &entry->requests[i];
        bool is_accepted = false;
        request->batch = applied->batch;
        batch_resolve_durations(applied->batch, entry->position.time_ms);

        /* A batch that was made for other replica metadata may have keys that have moved away. */
        const bool is_current = metadata_matches(write, applied->batch);
        if (is_current)
            status = batch_validate(write, entry, applied->batch, &pending, &is_accepted);
        if (status == VARVE_OK)
            status = batch_seal(applied->batch, &pending_of(request)->sealed);

        if (is_accepted) {
            applied->status = VARVE_OK;
            applied->revision = ++revision;
        } else {
            applied->status = is_current ? VARVE_CONFLICT : VARVE_MOVED;
            applied->revision = 0;
        }
        hash_add(entry, applied->revision);
        if (status != VARVE_OK || !is_accepted)
            continue;

        request_take(request);
        request_list_push(&entry->group.requests, request);
        commit_group_count(&entry->group, request, /* sync_by_default */ false);
        /* The conditions and increments of later batches must see what this one writes. */
        if (i < last_conditional)
            status = key_index_set_batch(&pending, pending_of(request)->sealed.bytes, revision);
    }
    key_index_deinit(&pending);
    return status;
}

/* Turns VARVE_OUTCOME_UNKNOWN on a full disk into VARVE_NO_SPACE, so that the caller tries again.
 * The frame in doubt does no harm: if a recovery finds it, its position says so, and otherwise it
 * is sealed off before the next attempt. */
static enum varve_status retryable_if_disk_full(const struct core *core, enum varve_status status)
{
    return core_lacks_space(core, status) ? VARVE_NO_SPACE : status;
}

/* Makes room for an entry in the memtable and the WAL. A plain store refuses puts once it needs its
 * reserve of disk space. Here the deletes that would make room come behind them in the log, so the
 * puts are treated like deletes while the reserve can spare that. */
static enum varve_status entry_find_room_locked(struct commit_write *write, struct write_size size)
    REQUIRES(write->wal->lock)
{
    struct commit_env *env = &write->env;
    const enum varve_status status = env->find_room(env, &size);
    if (status != VARVE_NO_SPACE || !size.puts || !reserve_can_spare(write->reserve, size.bytes))
        return status;
    size.puts = false;
    return env->find_room(env, &size);
}

/* Shows readers that the store has reached `position`, and so its time. */
static void position_publish(struct commit_write *write, const struct varve_position *position)
{
    snapshots_raise_time(&write->wal->versions->snapshots, position->time_ms);
    core_position_applied(write->env.core, position);
}

/* Writes the accepted batches of a log entry and its position to the WAL as one frame, and
 * publishes both. If no batch was accepted, the position advances in memory only. */
static enum varve_status entry_commit_locked(struct commit_write *write, struct entry *entry)
    REQUIRES(write->wal->lock)
{
    struct commit_env *env = &write->env;
    struct commit_group *group = &entry->group;
    assert(mutex_is_held(env->lock));

    if (core_state(env->core) == VARVE_STATE_READ_ONLY)
        return status_raise(VARVE_READ_ONLY);
    if (group->size.count == 0) {
        position_publish(write, &entry->position);
        return VARVE_OK;
    }

    atomic_store(&env->core->gauges.last_commit_us, group->began_us);
    group->position = &entry->position;
    group->size.bytes += WAL_POSITION_BYTES;
    enum varve_status status = entry_find_room_locked(write, group->size);
    if (status == VARVE_OK)
        status = env->write(env, group);
    if (status == VARVE_OK) {
        /* The position comes first, so that no reader sees the writes at an earlier time than the
         * one at which they were accepted. */
        position_publish(write, &entry->position);
        env->publish(env, group);
    }
    commit_group_account(env, group, status);
    return retryable_if_disk_full(env->core, status);
}

/* Makes new replica metadata durable, by writing `edit` to the manifest. The change uses up a
 * revision but has no WAL frame, and revisions may jump only between two WAL segments. So this
 * first ends the active segment and starts a new one. */
static enum varve_status metadata_write_locked(struct commit_write *write,
                                               struct manifest_edit *edit)
    REQUIRES(write->wal->lock)
{
    struct wal_set *wal = write->wal;
    struct varve_position before = {0};
    assert(mutex_is_held(&wal->lock));

    /* End the active segment with a sync marker, so that recovery finds the revision at which it
     * stood. */
    RETURN_UNLESS_OK(commit_write_position_locked(write, &before));
    if (wal_sync_segment(wal->core, &wal->writer) != VARVE_OK)
        return status_raise(VARVE_OUTCOME_UNKNOWN);
    RETURN_UNLESS_OK(write_controller_rotate_locked(write->controller));
    RETURN_UNLESS_OK(wal_seal_locked(wal));
    return version_set_install(wal->versions, edit, NULL);
}

/* Makes the new replica metadata in `edit` durable, and then shows it to readers, together with the
 * revision and the position in the replicated log that `edit` records. */
static enum varve_status metadata_commit_locked(struct commit_write *write,
                                                struct manifest_edit *edit)
    REQUIRES(write->wal->lock)
{
    struct wal_set *wal = write->wal;
    struct version_set *versions = wal->versions;

    const enum varve_status status = metadata_write_locked(write, edit);
    if (status != VARVE_OK)
        return retryable_if_disk_full(wal->core, status);

    position_publish(write, &edit->position);
    core_position_synced(wal->core, &edit->position);
    wal->last_sequence = edit->last_sequence;

    /* Do both under one lock, so that whoever gets the metadata also sees its revision. */
    mutex_lock(&versions->metadata.mu.lock);
    metadata_slot_set_locked(&versions->metadata, edit->metadata);
    wal_segments_skip(&wal->segments, edit->last_sequence, &versions->read_state.visible);
    mutex_unlock(&versions->metadata.mu.lock);
    return VARVE_OK;
}

/* Applies a log entry whose only batch replaces the replica metadata (which says what keys belong
 * to this store). The batch is refused with VARVE_MOVED if that has changed since it was made; then
 * only the position advances. */
static enum varve_status entry_set_metadata(struct replication *replica, struct entry *entry)
{
    struct commit_write *write = replica->write;
    struct varve_applied *applied = entry->batches;
    const struct varve_batch *batch = applied->batch;
    const uint64_t last_revision = atomic_load(&write->env.read_state->visible);
    const bool is_accepted = metadata_matches(write, batch);

    /* The change gets the next revision, or a higher one if the batch names a revision that it must
     * exceed (`above`). The outcome goes into the running hash, by which replicas compare their
     * results. */
    applied->status = is_accepted ? VARVE_OK : VARVE_MOVED;
    applied->revision = is_accepted ? max_u64(last_revision, batch->metadata.above) + 1 : 0;
    hash_add(entry, entry->position.entry_hash);
    hash_add(entry, last_revision);
    hash_add(entry, applied->revision);

    /* Prepare the manifest edit. The epoch is the revision of the last change that makes
     * subscribers of the change feed start over. */
    struct manifest_edit edit = {.has_last_sequence = true,
                                 .last_sequence = applied->revision,
                                 .has_position = true,
                                 .position = entry->position};
    const uint64_t old_epoch = atomic_load(&write->wal->versions->metadata.epoch);
    const struct varve_metadata metadata = {
        .revision = applied->revision,
        .epoch = batch->metadata.begins_epoch ? applied->revision : old_epoch,
        .bytes = buf_slice(&batch->metadata.bytes)};
    enum varve_status status = VARVE_OK;
    if (is_accepted)
        status = manifest_metadata_new(&metadata, &edit.metadata);

    mutex_lock(&write->wal->lock);
    if (!is_accepted) /* the entry writes nothing, so this only advances the position */
        status = entry_commit_locked(write, entry);
    else if (status == VARVE_OK)
        status = metadata_commit_locked(write, &edit);
    mutex_unlock(&write->wal->lock);
    manifest_edit_deinit(&edit);

    if (status == VARVE_OK && is_accepted) /* no frame tells subscribers of this commit */
        feed_wake_all(replica->feed);
    return status;
}

static enum varve_status entry_write(struct commit_write *write, struct entry *entry)
{
    RETURN_UNLESS_OK(entry_validate(write, entry));
    mutex_lock(&write->wal->lock);
    const enum varve_status status = entry_commit_locked(write, entry);
    mutex_unlock(&write->wal->lock);
    return status;
}

enum varve_status replica_apply(struct replication *replica, struct varve_position *position,
                                struct varve_applied *batches, size_t count)
{
    struct core *core = replica->core;
    struct commit_env *env = &replica->write->env;
    const struct varve_position before = core_position(core);
    struct entry entry = {.batches = batches,
                          .count = count,
                          .position = *position,
                          .group.began_us = env_mono_us(core->env)};

    if (position->version != before.version + 1 || position->time_ms > STORE_CLOCK_MS_MAX)
        return status_raise(VARVE_INVALID);
    if (count > 0) {
        entry.requests = calloc(count, sizeof *entry.requests);
        if (entry.requests == NULL)
            return status_raise(VARVE_NO_MEMORY);
    }

    /* The replica's time never goes back, and stands still if the entry has no time (0). */
    entry.position.time_ms = max_u64(before.time_ms, position->time_ms);
    entry.position.running_hash = before.running_hash;

    /* Compute the wall-clock time that the entry's puts get as their modification time. It must be
     * equal on all replicas, so it comes from the entry and not from this machine's clock. An entry
     * with a time also advances the replica's clock. */
    if (position->time_ms != 0) {
        replica_clock_follow(&core->clock, position->time_ms, position->clock_offset_ms);
        entry.group.entry_wall_ms = wall_time_at(position->time_ms, position->clock_offset_ms);
    } else {
        entry.group.entry_wall_ms = wall_time_at(entry.position.time_ms, 0);
    }
    entry.position.clock_offset_ms = store_clock_offset_ms(&core->clock);

    /* Like a commit group, the entry shows in the stall statistics while it is in progress. */
    enum varve_status status;
    atomic_store(&env->stall->busy_since_us, entry.group.began_us);
    if (count == 1 && sets_metadata(batches->batch))
        status = entry_set_metadata(replica, &entry);
    else
        status = entry_write(replica->write, &entry);
    atomic_store(&env->stall->busy_since_us, 0);

    free(entry.requests);
    if (status == VARVE_OK)
        *position = entry.position;
    return status;
}

enum varve_status replica_sync(struct replication *replica)
{
    struct wal_set *wal = replica->write->wal;
    struct varve_position position = {0};

    /* The previous WAL segment must be sealed (synced, with its length in the manifest) before the
     * marker is written. Do that before taking the lock, so that entries are applied meanwhile. */
    enum varve_status status = wal_seal(wal);

    /* Markers never fill a memtable, so rotate after many of them. Otherwise the WAL of an idle
     * replica would grow forever. */
    mutex_lock(&wal->lock);
    if (status == VARVE_OK && replica->marked_segment == wal->writer.segment_id &&
        replica->markers >= SEGMENT_MARKERS_MAX)
        status = write_controller_rotate_locked(replica->write->controller);

    /* Append the marker, count it for its segment, and sync it. */
    if (status == VARVE_OK)
        status = commit_write_position_locked(replica->write, &position);
    if (status == VARVE_OK) {
        if (replica->marked_segment != wal->writer.segment_id) /* the segment's first marker */
            replica->markers = 0;
        replica->markers++;
        replica->marked_segment = wal->writer.segment_id;
        status = wal_sync_active_locked(wal);
    }
    mutex_unlock(&wal->lock);

    if (status == VARVE_OK)
        core_position_synced(replica->core, &position);
    return retryable_if_disk_full(replica->core, status);
}

enum varve_status replica_reclaim(struct replication *replica)
{
    struct core *core = replica->core;
    background_schedule_sweep(replica->write->wal->background);

    /* Only a flush frees the garbage in the WAL. It is worth one if it is as large as a table. */
    const bool is_long =
        atomic_load(&core->gauges.active_bytes) >= core_space(core).max_table_bytes;
    if (!is_long || atomic_load(&core->gauges.waiting_memtables) > 0)
        return VARVE_OK;
    return manual_flush(replica->manual, /* wait */ false);
}
