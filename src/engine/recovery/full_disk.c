/*
 * Rebuilds the in-memory state that a running store would have: a memtable for each live segment,
 * and an active segment that has to be rotated before the next write. The normal flush jobs later
 * flush the memtables in order.
 */
#include "engine/recovery/full_disk.h"

#include <stdlib.h>

#include "engine/manifest/version_set.h"
#include "engine/recovery/replay.h"

/* One memtable for each live segment, in order. The last one is the active memtable. */
struct kept_memtables {
    struct memtable *at[READ_STATE_WAITING_MAX + 1];
    size_t count;
};

static void kept_deinit(struct kept_memtables *kept)
{
    for (size_t i = 0; i < kept->count; i++)
        memtable_unref(kept->at[i]);
}

/* Appends a memtable for segment `id` to `kept`, unless the segment shares one. A read state holds
 * a limited number of memtables, so with too many segments the oldest share the first memtable.
 * That memtable gets the highest of their ids, because its flush makes all segments up to that id
 * obsolete. */
static enum varve_status memtable_for(struct wal_set *wal, uint64_t id, uint64_t last,
                                      struct kept_memtables *kept)
{
    uint64_t shared = last > READ_STATE_WAITING_MAX ? last - READ_STATE_WAITING_MAX : 0;
    if (kept->count > 0 && id <= shared)
        return VARVE_OK;
    struct varve_slice expected = kept->count > 0
                                      ? memtable_expected(kept->at[kept->count - 1])
                                      : version_expected(wal->versions->manifest.mu.state.version);
    enum varve_status status =
        memtable_new(wal->pool, id > shared ? id : shared, expected, &kept->at[kept->count]);
    kept->count += status == VARVE_OK;
    return status;
}

static enum varve_status segment_take_up(struct wal_set *wal, uint64_t id, uint64_t end_offset,
                                         struct wal_writer *ret_writer)
{
    char path[FILENAME_BYTES_MAX];
    enum varve_status status = filename_path(path, wal->core->dir, FILE_WAL, id);
    return status == VARVE_OK ? wal_writer_take_up(ret_writer, wal->core->env, path, id, end_offset)
                              : status;
}

/* Replays segment `id`. A segment that the manifest does not list yet is left out if it adds no
 * entries. Its file name is reused once its content has been saved. */
static enum varve_status segment_keep(struct wal_set *wal, struct recovery_replay *replay,
                                      uint64_t id, uint64_t last, struct kept_memtables *kept)
{
    const struct manifest_state *state = &wal->versions->manifest.mu.state;
    uint64_t end_before = replay->end.offset;
    uint64_t sequence_before = log_replay_last_sequence(&replay->log);

    enum varve_status status = memtable_for(wal, id, last, kept);
    if (status != VARVE_OK)
        return status;
    replay->memtable = kept->at[kept->count - 1];
    status = recovery_replay_segment(replay, id);
    if (status != VARVE_OK)
        return status;
    if (replay->end.torn != NULL)
        wal->full.tails[wal->full.tail_count++] = (struct lost_tail){
            .segment_id = id, .offset = replay->end.offset, .end_offset = replay->end.end_offset};
    if (id <= state->last_segment)
        return VARVE_OK;
    if (memtable_entry_count(replay->memtable) == 0) {
        memtable_unref(kept->at[--kept->count]);
        replay->end.offset = end_before;
        return VARVE_OK;
    }
    wal->full.last_sequence = sequence_before;
    return segment_take_up(wal, state->last_segment, end_before, &wal->full.writer);
}

static void read_state_fill(struct read_state *read_state, struct version *version,
                            const struct kept_memtables *kept)
{
    read_state->version = version;
    version_ref(version);
    read_state->active = kept->at[kept->count - 1];
    memtable_ref(read_state->active);
    for (size_t i = kept->count - 1; i-- > 0;) {
        memtable_ref(kept->at[i]);
        read_state->waiting[read_state->waiting_count++] = kept->at[i];
    }
}

static void log_drop(struct wal_set *wal)
{
    wal_writer_close(&wal->writer);
    wal_writer_close(&wal->full.writer);
    wal->writer = wal->full.writer = (struct wal_writer){0};
    wal->full.tail_count = 0;
}

enum varve_status recovery_keep(struct wal_set *wal, uint64_t first, uint64_t last,
                                uint64_t sequence_gap, struct read_state **ret_read_state,
                                struct varve_error *ret_error)
{
    const struct manifest_state *state = &wal->versions->manifest.mu.state;
    struct recovery_replay replay;
    struct kept_memtables kept = {0};
    struct read_state *read_state = NULL;

    recovery_replay_init(&replay, wal, NULL, ret_error);
    enum varve_status status = read_state_new(&read_state);
    for (uint64_t id = first; status == VARVE_OK && id <= last; id++)
        status = segment_keep(wal, &replay, id, last, &kept);
    if (status == VARVE_OK) {
        uint64_t active = wal->full.writer.file != NULL ? last : state->last_segment;
        status = segment_take_up(wal, active, replay.end.offset, &wal->writer);
    }
    if (status != VARVE_OK) {
        log_drop(wal);
        kept_deinit(&kept);
        free(read_state);
        if (ret_error != NULL && ret_error->status == status)
            return status; /* the error has been described already */
        return error_set(ret_error, status, wal->core->dir, STATUS_NO_OFFSET,
                         "reading the log back into memory failed: %s", status_reason(status));
    }
    read_state_fill(read_state, state->version, &kept);
    wal->memtable = read_state->active;
    wal->must_rotate = true;
    atomic_store(&wal->core->figures.full_bytes, wal->full.writer.offset);
    wal->last_sequence = log_replay_last_sequence(&replay.log) + sequence_gap;
    if (manifest_state_sealed_length(state, wal->writer.segment_id) != 0)
        wal->sealed_id = wal->writer.segment_id;
    kept_deinit(&kept);
    *ret_read_state = read_state;
    return VARVE_OK;
}
