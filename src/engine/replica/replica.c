/*
 * An entry is a commit group that bypasses the write queue. Nobody else writes, so its conditions
 * are validated without a lock, and before room is made for the batches that remain.
 */
#include "engine/replica/replica.h"

#include <stdlib.h>

#include "base/hash.h"
#include "base/minmax.h"
#include "base/slice.h"
#include "engine/changes/feed.h"
#include "engine/compaction/manual.h"
#include "engine/core/background.h"
#include "engine/manifest/version_set.h"
#include "engine/replica/sum.h"
#include "engine/wal/reserve.h"
#include "engine/wal/wal.h"
#include "engine/write/commit_write.h"
#include "engine/write/conditions.h"
#include "engine/write/room.h"
#include "engine/write/stall.h"
#include "format/batch_codec.h"
#include "format/compress.h"
#include "os/pages.h"

/* Of a batch with its conditions. No setting allows as much. */
#define ENCODED_BYTES_MAX ((size_t)1 << 31)

#define COMPRESSED_FROM_BYTES 1024u

/* Revisions stay below 2^53, and the store needs room for its own. */
#define ABOVE_END ((uint64_t)1 << 52)

/* After this many sync markers the segment is rotated, so that an idle replica's log is short. */
#define SEGMENT_MARKERS_MAX 2048u

/*
 * Becoming a replica.
 */

/* Flushes all segments. They may have positions in a log that the store has followed before. */
static enum varve_status log_empty(const struct manual *manual)
{
    mutex_lock(&manual->wal->lock);
    const uint64_t segment_id = manual->wal->writer.segment_id;
    enum varve_status status = write_room_rotate_locked(manual->room);
    mutex_unlock(&manual->wal->lock);
    return status == VARVE_OK ? manual_flush_wait(manual, segment_id) : status;
}

enum varve_status replica_begin(struct replication *replica)
{
    struct core *core = replica->core;
    struct wal_set *wal = replica->write->wal;
    struct manifest_edit edit = {.has_replica = true, .replica = true, .has_position = true};

    if (!core->options.replica)
        return status_raise(VARVE_INVALID);
    if (core_is_replica(core))
        return VARVE_OK;
    enum varve_status status = log_empty(replica->manual);
    if (status != VARVE_OK)
        return status;
    mutex_lock(&wal->lock);
    status = wal_seal_locked(wal);
    if (status == VARVE_OK) {
        /* Time stops before the edit, so that no compaction goes by a later one. */
        edit.position.time_ms = core_store_time_ms(core);
        edit.position.clock_offset_ms = store_clock_offset_ms(&core->clock);
        core_replica_start(core, &edit.position);
        status = version_set_install(wal->versions, &edit, NULL);
    }
    if (status != VARVE_OK) {
        atomic_store(&core->positions.is_replica, false);
        atomic_store(&core->positions.applied_ms, 0);
    }
    mutex_unlock(&wal->lock);
    if (status != VARVE_OK)
        return status;
    feed_tend(replica->feed);
    core->wake(core); /* the commit thread sleeps less from now on */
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
        metadata_change->above >= ABOVE_END)
        return status_raise(VARVE_INVALID);
    batch->metadata.above = metadata_change->above;
    batch->metadata.begins_epoch = metadata_change->begins_epoch;
    return buf_assign(&batch->metadata.bytes, metadata_change->bytes);
}

static bool sets_metadata(const struct varve_batch *batch)
{
    return batch->metadata.bytes.size > 0;
}

/* Writes what precedes the operations into the batch's `scratch`. */
static enum varve_status encoding_begin(struct varve_batch *batch)
{
    buf_clear(&batch->scratch);
    const enum varve_status status = buf_append_byte(&batch->scratch, COMPRESSION_NONE);
    return status == VARVE_OK ? conditions_encode(batch, &batch->scratch) : status;
}

/* What stands in place of the operations begins with a count of 0, which no batch has. */
static enum varve_status metadata_change_encode(struct varve_batch *batch,
                                                struct varve_proposal *ret_proposal)
{
    struct buf *out = &batch->scratch;
    if (batch->count > 0 || batch->conditions.count > 0)
        return status_raise(VARVE_INVALID);
    enum varve_status status = encoding_begin(batch);
    if (status == VARVE_OK)
        status = buf_append_zeros(out, BATCH_HEADER_BYTES);
    if (status == VARVE_OK)
        status = buf_append_byte(out, batch->metadata.begins_epoch);
    if (status == VARVE_OK)
        status = buf_append_varint(out, batch->metadata.above);
    if (status == VARVE_OK)
        status = buf_append_slice(out, buf_slice(&batch->metadata.bytes));
    *ret_proposal = (struct varve_proposal){.ends_entry = true, .begins_entry = true};
    return status;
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

static enum varve_status writes_encode(struct replication *replica, struct varve_batch *batch,
                                       struct varve_proposal *ret_proposal)
{
    /* Check the limits here, before the batch is proposed. Once it is in the log, every replica
     * must apply it, whatever its own limits are. */
    struct batch_sealed sealed = {0};
    enum varve_status status = batch_check_limits(batch, &replica->core->options);
    if (status == VARVE_OK && batch->has_given_expiries)
        batch_resolve_expiries(batch, replica_clock_measure(&replica->core->clock));
    if (status == VARVE_OK)
        status = batch_seal(batch, &sealed);
    if (status == VARVE_OK && sealed.ranges > 0)
        status = ranges_admit(replica->write->wal, sealed.ranges);
    if (status != VARVE_OK)
        return status;

    status = encoding_begin(batch);
    if (status == VARVE_OK && batch->scratch.size + sealed.bytes.size > ENCODED_BYTES_MAX)
        status = status_raise(VARVE_TOO_LARGE);
    if (status == VARVE_OK)
        status = buf_append_slice(&batch->scratch, sealed.bytes);
    *ret_proposal = (struct varve_proposal){
        .has_puts = sealed.puts, .is_sum = batch->sum.is_set, .ends_entry = sealed.ranges > 0};
    return status;
}

/* Compresses what follows the first byte in place, if that pays. */
static enum varve_status encoding_compress(struct buf *encoded)
{
    const struct varve_slice raw = slice_skip(buf_slice(encoded), 1);
    if (raw.size < COMPRESSED_FROM_BYTES)
        return VARVE_OK;
    uint8_t *block = malloc(raw.size);
    if (block == NULL)
        return status_raise(VARVE_NO_MEMORY);

    struct compressor compressor = {0};
    size_t size = 0;
    const enum varve_status status =
        compress_block(&compressor, COMPRESSION_LZ4, raw, block, &size);
    if (status == VARVE_OK && size > 0) {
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
    if (!sum_is_valid(batch))
        return status_raise(VARVE_INVALID);
    enum varve_status status = sets_metadata(batch) ? metadata_change_encode(batch, ret_proposal)
                                                    : writes_encode(replica, batch, ret_proposal);
    if (status != VARVE_OK)
        return status;

    ret_proposal->unpacked_bytes = batch->scratch.size;
    status = encoding_compress(&batch->scratch);
    ret_proposal->bytes = buf_slice(&batch->scratch);
    return status;
}

static enum varve_status unpacked_decode(struct varve_batch *batch, struct varve_slice bytes)
{
    enum varve_status status = bytes.size <= ENCODED_BYTES_MAX ? conditions_decode(batch, &bytes)
                                                               : status_raise(VARVE_CORRUPT);
    /* A batch without operations carries new replica metadata. */
    if (status == VARVE_OK)
        status = bytes.size >= BATCH_HEADER_BYTES && fixed32_decode(bytes.data) == 0
                     ? metadata_change_decode(batch, slice_skip(bytes, BATCH_HEADER_BYTES))
                     : batch_assign(batch, bytes);
    if (status == VARVE_OK && !sum_is_valid(batch))
        status = status_raise(VARVE_CORRUPT);
    return status;
}

enum varve_status varve_batch_decode(struct varve_batch *batch, struct varve_slice bytes)
{
    uint8_t compression = COMPRESSION_NONE, *unpacked = NULL;
    enum varve_status status =
        slice_take_byte(&bytes, &compression) ? VARVE_OK : status_raise(VARVE_CORRUPT);
    if (status == VARVE_OK && compression != COMPRESSION_NONE) {
        size_t size = 0;
        status = uncompress_block(compression, bytes, &unpacked, &size);
        bytes = varve_slice_of(unpacked, size);
    }

    varve_batch_clear(batch);
    if (status == VARVE_OK)
        status = unpacked_decode(batch, bytes);
    if (status != VARVE_OK)
        varve_batch_clear(batch);
    buffer_free(unpacked);
    return status;
}

void varve_batch_copy_results(struct varve_batch *batch, const struct varve_batch *applied)
{
    batch->sum.result = applied->sum.result;
    for (size_t i = 0; i < min_u64(batch->conditions.count, applied->conditions.count); i++) {
        condition_at(batch, i)->held = condition_at(applied, i)->held;
        condition_at(batch, i)->current = condition_at(applied, i)->current;
    }
}

/*
 * Applying.
 */

struct entry {
    struct varve_applied *batches;
    size_t count;
    struct varve_position position;       /* after the entry */
    struct varve_write_request *requests; /* owned; one for each batch */
    struct commit_group group;            /* the accepted ones */
};

static void hash_add(struct entry *entry, uint64_t number)
{
    entry->position.running_hash = hash_mix(entry->position.running_hash + 1) ^ hash_mix(number);
}

static bool has_metadata(const struct commit_write *write, const struct varve_batch *batch)
{
    return batch->metadata.required == atomic_load(&write->wal->versions->metadata.revision);
}

static enum varve_status sum_validate(const struct commit_write *write, struct entry *entry,
                                      struct varve_batch *batch, const struct key_index *pending,
                                      bool *ret_hold)
{
    const enum varve_status status =
        sum_evaluate(write->lookups, batch, pending, entry->position.time_ms);
    hash_add(entry, batch->sum.result.outcome);
    hash_add(entry, (uint64_t)batch->sum.result.number);
    *ret_hold = batch->sum.result.outcome == VARVE_SUM_WRITTEN;
    return status;
}

/* Validates a batch as if those in `pending` were committed. */
static enum varve_status batch_validate(const struct commit_write *write, struct entry *entry,
                                        struct varve_batch *batch, const struct key_index *pending,
                                        bool *ret_hold)
{
    uint64_t sequence = 0;
    *ret_hold = true;
    if (batch->sum.is_set)
        return sum_validate(write, entry, batch, pending, ret_hold);
    if (batch->conditions.count == 0)
        return VARVE_OK;
    enum varve_status status = conditions_observe(write->lookups, batch, false);
    if (status != VARVE_OK)
        return status;
    struct read_state *read_state = read_state_slot_acquire(write->env.read_state, &sequence);
    status = conditions_validate(batch, read_state, pending, entry->position.time_ms, ret_hold);
    read_state_unref(read_state);
    for (size_t i = 0; i < batch->conditions.count; i++)
        hash_add(entry, condition_at(batch, i)->current);
    return status;
}

/* Sets the results and the running hash, and gathers the accepted batches. */
static enum varve_status entry_validate(const struct commit_write *write, struct entry *entry)
{
    struct key_index pending = {0};
    uint64_t revision = atomic_load(&write->env.read_state->visible);
    size_t last_conditional = 0;
    enum varve_status status = VARVE_OK;

    for (size_t i = 0; i < entry->count; i++) {
        const struct varve_batch *batch = entry->batches[i].batch;
        /* Conditions do not see the range deletions of their own group. */
        if (batch->count == 0 || batch->has_given_expiries ||
            (batch->ranges > 0 && i + 1 < entry->count))
            return status_raise(VARVE_INVALID);
        if (batch->conditions.count > 0 || batch->sum.is_set)
            last_conditional = i;
    }

    hash_add(entry, entry->position.entry_hash);
    hash_add(entry, revision);
    for (size_t i = 0; status == VARVE_OK && i < entry->count; i++) {
        struct varve_applied *applied = &entry->batches[i];
        struct varve_write_request *request = &entry->requests[i];
        bool holds = false;
        request->batch = applied->batch;
        batch_resolve_durations(applied->batch, entry->position.time_ms);

        /* A batch that was prepared for other replica metadata may have keys that have moved away.
         */
        const bool belongs = has_metadata(write, applied->batch);
        if (belongs)
            status = batch_validate(write, entry, applied->batch, &pending, &holds);
        if (status == VARVE_OK)
            status = batch_seal(applied->batch, &pending_of(request)->sealed);

        if (holds)
            applied->status = VARVE_OK;
        else
            applied->status = belongs ? VARVE_CONFLICT : VARVE_MOVED;
        applied->revision = holds ? ++revision : 0;
        hash_add(entry, applied->revision);
        if (status != VARVE_OK || !holds)
            continue;

        request_take(request);
        request_list_push(&entry->group.requests, request);
        commit_group_count(&entry->group, request, false);
        /* The conditions and sums of later batches must see what this one writes. */
        if (i < last_conditional)
            status = key_index_set_batch(&pending, pending_of(request)->sealed.bytes, revision);
    }
    key_index_deinit(&pending);
    return status;
}

/* A frame of unknown fate does no harm: if a recovery finds it, its position says so, and otherwise
 * it is sealed off before the next attempt. */
static enum varve_status failure_resolve(const struct core *core, enum varve_status status)
{
    return core_lacks_space(core, status) ? VARVE_NO_SPACE : status;
}

/* A plain store refuses puts once it needs its reserve. Here the deletes that would make room come
 * behind them in the log, so the puts are treated like deletes while the reserve can spare that. */
static enum varve_status entry_find_room_locked(struct commit_write *write, struct write_size size)
{
    struct commit_env *env = &write->env;
    const enum varve_status status = env->find_room(env, &size);
    if (status != VARVE_NO_SPACE || !size.puts || !reserve_can_spare(write->reserve, size.bytes))
        return status;
    size.puts = false;
    return env->find_room(env, &size);
}

static enum varve_status entry_commit_locked(struct commit_write *write, struct entry *entry)
{
    struct commit_env *env = &write->env;
    struct commit_group *group = &entry->group;
    const bool writes = group->size.count > 0;
    enum varve_status status = VARVE_OK;

    if (core_state(env->core) == VARVE_STATE_READ_ONLY)
        return status_raise(VARVE_READ_ONLY);
    if (writes) {
        atomic_store(&env->core->figures.last_commit_us, group->began_us);
        group->position = &entry->position;
        group->size.bytes += WAL_POSITION_BYTES;
        status = entry_find_room_locked(write, group->size);
    }
    if (writes && status == VARVE_OK)
        status = env->write(env, group);
    if (status == VARVE_OK) { /* the time first: the writes were accepted at that time */
        snapshots_raise_time(&write->wal->versions->snapshots, entry->position.time_ms);
        core_position_applied(env->core, &entry->position);
    }
    if (writes && status == VARVE_OK)
        env->publish(env, group);
    if (writes)
        commit_group_account(env, group, status);
    return failure_resolve(env->core, status);
}

/* Commits replica metadata by an edit of the manifest; README.md has the steps. */
static enum varve_status metadata_commit_locked(struct commit_write *write,
                                                struct manifest_edit *edit)
{
    struct core *core = write->env.core;
    struct wal_set *wal = write->wal;
    struct version_set *versions = wal->versions;
    struct varve_position before = {0};

    enum varve_status status = commit_write_position_locked(write, &before);
    if (status == VARVE_OK && wal_sync_segment(core, &wal->writer) != VARVE_OK)
        status = status_raise(VARVE_OUTCOME_UNKNOWN);
    if (status == VARVE_OK)
        status = write_room_rotate_locked(write->room);
    if (status == VARVE_OK)
        status = wal_seal_locked(wal);
    if (status == VARVE_OK)
        status = version_set_install(versions, edit, NULL);
    if (status != VARVE_OK)
        return failure_resolve(core, status);
    snapshots_raise_time(&versions->snapshots, edit->position.time_ms);
    core_position_applied(core, &edit->position);
    core_position_synced(core, &edit->position);
    wal->last_sequence = edit->last_sequence;
    mutex_lock(&versions->metadata.mu.lock);
    metadata_slot_set_locked(&versions->metadata, edit->metadata);
    wal_segments_skip(&wal->segments, edit->last_sequence, &versions->read_state.visible);
    mutex_unlock(&versions->metadata.mu.lock);
    return VARVE_OK;
}

static enum varve_status entry_set_metadata(struct replication *replica, struct entry *entry)
{
    struct commit_write *write = replica->write;
    struct varve_applied *applied = entry->batches;
    const struct varve_batch *batch = applied->batch;
    const uint64_t before = atomic_load(&write->env.read_state->visible);
    const bool holds = has_metadata(write, batch);

    applied->status = holds ? VARVE_OK : VARVE_MOVED;
    applied->revision = holds ? max_u64(before, batch->metadata.above) + 1 : 0;
    hash_add(entry, entry->position.entry_hash);
    hash_add(entry, before);
    hash_add(entry, applied->revision);
    struct manifest_edit edit = {.has_last_sequence = true,
                                 .last_sequence = applied->revision,
                                 .has_position = true,
                                 .position = entry->position};
    const struct varve_metadata metadata = {
        .revision = applied->revision,
        .epoch = batch->metadata.begins_epoch ? applied->revision
                                              : atomic_load(&write->wal->versions->metadata.epoch),
        .bytes = buf_slice(&batch->metadata.bytes)};
    enum varve_status status = holds ? manifest_metadata_new(&metadata, &edit.metadata) : VARVE_OK;
    mutex_lock(write->env.lock);
    if (status == VARVE_OK)
        status = holds ? metadata_commit_locked(write, &edit) : entry_commit_locked(write, entry);
    mutex_unlock(write->env.lock);
    manifest_edit_deinit(&edit);
    if (status == VARVE_OK && holds)
        feed_wake_all(replica->feed);
    return status;
}

static enum varve_status entry_write(struct commit_write *write, struct entry *entry)
{
    enum varve_status status = entry_validate(write, entry);
    if (status != VARVE_OK)
        return status;
    mutex_lock(write->env.lock);
    status = entry_commit_locked(write, entry);
    mutex_unlock(write->env.lock);
    return status;
}

enum varve_status replica_apply(struct replication *replica, struct varve_position *position,
                                struct varve_applied *batches, size_t count)
{
    struct core *core = replica->core;
    struct commit_env *env = &replica->write->env;
    const struct varve_position before = core_position(core);
    struct entry entry = {batches, count, *position, .group.began_us = env_mono_us(core->env)};

    if (position->version != before.version + 1 || position->time_ms > STORE_CLOCK_MS_MAX)
        return status_raise(VARVE_INVALID);
    entry.requests = count > 0 ? calloc(count, sizeof *entry.requests) : NULL;
    if (count > 0 && entry.requests == NULL)
        return status_raise(VARVE_NO_MEMORY);

    if (position->time_ms != 0)
        replica_clock_follow(&core->clock, position->time_ms, position->clock_offset_ms);
    entry.position.time_ms = max_u64(before.time_ms, position->time_ms);
    entry.position.running_hash = before.running_hash;
    /* Only numbers from the log may decide the time of change. An entry without a time of its own
     * gets the log time. */
    entry.group.entry_wall_ms = position->time_ms != 0
                                    ? wall_time_at(position->time_ms, position->clock_offset_ms)
                                    : wall_time_at(entry.position.time_ms, 0);
    entry.position.clock_offset_ms = store_clock_offset_ms(&core->clock);

    atomic_store(&env->stall->busy_since_us, entry.group.began_us);
    const enum varve_status status = count == 1 && sets_metadata(batches->batch)
                                         ? entry_set_metadata(replica, &entry)
                                         : entry_write(replica->write, &entry);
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

    /* The marker needs this seal, and would otherwise wait for it under the lock. */
    enum varve_status status = wal_seal(wal);

    mutex_lock(&wal->lock);
    if (status == VARVE_OK && replica->marked_segment == wal->writer.segment_id &&
        replica->markers >= SEGMENT_MARKERS_MAX)
        status = write_room_rotate_locked(replica->write->room);
    if (status == VARVE_OK)
        status = commit_write_position_locked(replica->write, &position);
    if (status == VARVE_OK) {
        replica->markers =
            replica->marked_segment == wal->writer.segment_id ? replica->markers + 1 : 1;
        replica->marked_segment = wal->writer.segment_id;
        status = wal_sync_unlocking(wal);
    }
    mutex_unlock(&wal->lock);

    if (status == VARVE_OK)
        core_position_synced(replica->core, &position);
    return failure_resolve(replica->core, status);
}

enum varve_status replica_reclaim(struct replication *replica)
{
    struct core *core = replica->core;
    background_schedule_sweep(replica->write->wal->background);

    /* Only a flush frees the garbage in the WAL. It is worth one if it is as large as a table. */
    const bool is_long =
        atomic_load(&core->figures.active_bytes) >= core_space(core).max_table_bytes;
    return is_long && atomic_load(&core->figures.waiting_memtables) == 0
               ? manual_flush(replica->manual, false)
               : VARVE_OK;
}
