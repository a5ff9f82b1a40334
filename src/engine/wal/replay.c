/* Sequences must have no gaps, except after a sealed segment, which is complete. A segment that the
 * manifest does not list yet was started before its predecessor was sealed. So it cannot have been
 * synced, and it is only replayed if it continues exactly where its predecessor ends. */
#include "engine/wal/replay.h"

#include "format/batch_codec.h"
#include "format/filename.h"

static bool is_behind_unsealed(const struct log_replay *replay, uint64_t id)
{
    return replay->found == NULL && id > replay->state->last_segment;
}

static enum varve_status batch_check(struct varve_slice batch)
{
    struct batch_reader reader = {0};
    struct batch_op op = {0};
    enum varve_status status = batch_reader_init(&reader, batch);
    while (status == VARVE_OK)
        status = batch_reader_next(&reader, &op);
    return status == VARVE_END ? VARVE_OK : status;
}

/* Passes the batches of a frame to `each`. If `each` is NULL, only validates them. */
static enum varve_status batches_pass(const struct log_replay *replay,
                                      const struct wal_frame *frame, log_batch_fn each,
                                      uint64_t *ret_next_sequence)
{
    struct varve_slice rest = frame->payload, batch = {0};
    uint64_t sequence = frame->first_sequence;

    for (;;) {
        enum varve_status status = wal_frame_next_batch(&rest, &batch);
        if (status == VARVE_END)
            break;
        if (status == VARVE_OK)
            status =
                each != NULL ? each(replay->context, frame, batch, sequence) : batch_check(batch);
        if (status != VARVE_OK)
            return status;
        sequence++;
    }
    *ret_next_sequence = sequence;
    return VARVE_OK;
}

enum varve_status log_frame_check(const struct wal_frame *frame)
{
    uint64_t next_sequence = 0;
    enum varve_status status = batches_pass(NULL, frame, NULL, &next_sequence);
    if (status == VARVE_OK && next_sequence != frame->first_sequence + frame->batch_count)
        return status_raise(VARVE_CORRUPT);
    return status;
}

static enum varve_status frame_replay(struct log_replay *replay, const struct wal_frame *frame,
                                      bool behind_unsealed)
{
    uint64_t next_sequence = frame->first_sequence + frame->batch_count;
    enum varve_status status = VARVE_OK;

    if (replay->found == NULL && !replay->has_gap && replay->next_sequence != 0 &&
        !wal_sequence_follows(frame, replay->next_sequence, behind_unsealed))
        return status_raise(VARVE_CORRUPT);
    /* If the replay skips damage, validate the whole frame first, so that no frame is partly
     * applied. */
    if (replay->damaged != NULL || replay->each == NULL)
        status = log_frame_check(frame);
    if (status == VARVE_OK && replay->found != NULL)
        status = replay->found(replay->context, frame);
    if (status == VARVE_OK && replay->each != NULL)
        status = batches_pass(replay, frame, replay->each, &next_sequence);
    if (status != VARVE_OK)
        return status;
    replay->next_sequence = next_sequence;
    replay->has_gap = false;
    if (replay->first_sequence == 0)
        replay->first_sequence = frame->first_sequence;
    if (replay->commit_time_ms < frame->time.store_ms)
        replay->commit_time_ms = frame->time.store_ms;
    if (frame->position.version != 0)
        replay->position = frame->position;
    replay->frames++;
    return VARVE_OK;
}

/* Replays the segment's remaining frames. If the manifest does not list the segment and it does not
 * begin where the previous one ended, sets *continues to false and reads the frames without
 * replaying them. */
static enum varve_status frames_replay(struct log_replay *replay, struct wal_reader *reader,
                                       bool *continues, struct varve_error *ret_error)
{
    bool behind_unsealed = is_behind_unsealed(replay, reader->segment_id);
    struct wal_frame frame = {0};
    enum varve_status status = VARVE_OK;

    if (behind_unsealed) /* the previous segment may have no frames, and begin after a skip */
        replay->next_sequence = log_replay_last_sequence(replay) + 1;

    for (;;) {
        status = wal_reader_next(reader, &frame);
        if (status != VARVE_OK)
            break;

        if (behind_unsealed && reader->frames == 1 && !replay->has_gap)
            *continues = frame.first_sequence == replay->next_sequence;
        if (*continues)
            status = frame_replay(replay, &frame, behind_unsealed);
        if (status == VARVE_CORRUPT)
            return error_set_at(ret_error, status, reader->path, frame.offset,
                                "the content of a frame is damaged");
        if (status == VARVE_UNSUPPORTED)
            return error_set_at(ret_error, status, reader->path, frame.offset,
                                "a frame has an operation of a newer version of varve");
        if (status != VARVE_OK)
            return status;
    }

    if (status == VARVE_END)
        return VARVE_OK;
    return error_set_at(ret_error, status, reader->path, reader->offset,
                        status == VARVE_CORRUPT ? "a frame is damaged"
                                                : "a frame cannot be read: %s",
                        status_reason(status));
}

/* Classifies the end of an unsealed segment as clean, torn or damaged. */
static enum varve_status end_classify(const struct log_replay *replay, struct wal_reader *reader,
                                      bool continues, struct log_end *ret_end,
                                      struct varve_error *ret_error)
{
    struct wal_tail tail = {0};

    /* Each segment has this size before the manifest names it. Without a manifest, a repair may
     * meet one whose creation a crash has interrupted. */
    if (reader->file_bytes < WAL_BYTES_MIN &&
        (replay->found == NULL || reader->segment_id <= replay->state->last_segment))
        return error_set_at(ret_error, VARVE_CORRUPT, reader->path, reader->file_bytes,
                            "the segment is truncated: it is shorter than when it was created");

    enum varve_status status = wal_reader_classify_tail(reader, &tail);
    if (status != VARVE_OK)
        return status;
    if (reader->unreadable_end > tail.offset)
        return error_set_at(ret_error, VARVE_CORRUPT, reader->path, tail.offset,
                            "sectors of the segment are unreadable");

    /* A segment is synced only after the seal of its predecessor, whose edit names it. */
    if (is_behind_unsealed(replay, reader->segment_id) &&
        tail.synced_offset > WAL_HEADER_BLOCK_BYTES)
        return error_set_at(ret_error, VARVE_CORRUPT, reader->path, tail.offset,
                            "the segment had been synced (up to offset %" PRIu64
                            "), but the manifest does "
                            "not name it: a record of the manifest is missing",
                            tail.synced_offset);

    if (tail.kind == WAL_TAIL_DAMAGED)
        return error_set_at(
            ret_error, VARVE_CORRUPT, reader->path, tail.offset,
            "a frame is damaged although the WAL had been synced (up to offset %" PRIu64 ")",
            tail.synced_offset);

    /* Recovery drops the valid frames after a torn one. A repair keeps them. */
    if (replay->found != NULL && tail.frames_dropped > 0)
        return error_set_at(ret_error, VARVE_CORRUPT, reader->path, tail.offset, "a frame is torn");

    /* See "A log that the tables need" in recovery/README.md. */
    if (reader->segment_id == replay->state->last_segment &&
        log_replay_last_sequence(replay) < replay->state->needed_sequence)
        return error_set_at(ret_error, VARVE_CORRUPT, reader->path, tail.offset,
                            "the WAL ends before revision %" PRIu64 ", which had been synced",
                            replay->state->needed_sequence);

    /* The end is clean, or torn as after any crash. */
    *ret_end = (struct log_end){.offset = tail.offset,
                                .end_offset = tail.end_offset,
                                .frames_dropped = tail.frames_dropped};
    if (tail.kind == WAL_TAIL_TORN)
        ret_end->torn = "the WAL ends in an unfinished frame";
    if (!continues) {
        ret_end->torn =
            "the end of the previous segment is missing, so the WAL has a gap before this segment";
        ret_end->offset = WAL_HEADER_BLOCK_BYTES;
        ret_end->frames_dropped += reader->frames;
    }
    return VARVE_OK;
}

static enum varve_status segment_read(struct log_replay *replay, struct wal_reader *reader,
                                      bool *continues, struct log_end *ret_end,
                                      struct varve_error *ret_error)
{
    enum varve_status status = frames_replay(replay, reader, continues, ret_error);
    *ret_end = (struct log_end){.offset = reader->offset, .end_offset = reader->offset};
    if (status == VARVE_OK && !reader->sealed)
        status = end_classify(replay, reader, *continues, ret_end, ret_error);
    return status;
}

/* Reports damage and moves to the next valid frame. Sets *ret_more if the replay continues
 * there. */
static enum varve_status damage_skip(struct log_replay *replay, struct wal_reader *reader,
                                     uint64_t id, const struct varve_error *what, bool *ret_more)
{
    struct log_damage damage = {.what = what,
                                .segment_id = id,
                                .offset = what->offset != STATUS_NO_OFFSET ? what->offset : 0,
                                .end_offset = reader->file_bytes};
    enum varve_status status = VARVE_END;
    *ret_more = false;
    replay->has_gap = true;
    if (replay->damaged == NULL)
        return VARVE_CORRUPT;

    /* If the file could not be opened, all of it is damaged. */
    if (reader->file != NULL) {
        if (damage.offset >= WAL_HEADER_BLOCK_BYTES)
            damage.end_offset = reader->sealed ? reader->limit : reader->offset;
        status = wal_reader_skip_damage(reader, &damage.next_sequence);
        if (status != VARVE_OK && status != VARVE_END)
            return status;
    }
    if (status == VARVE_OK)
        damage.end_offset = reader->offset;

    enum varve_status decision = replay->damaged(replay->context, &damage);
    *ret_more = status == VARVE_OK && decision == VARVE_OK;
    return decision;
}

enum varve_status log_replay_segment(struct log_replay *replay, uint64_t id,
                                     struct log_end *ret_end, struct varve_error *ret_error)
{
    char path[FILENAME_BYTES_MAX];
    struct wal_reader reader = {0};
    struct varve_error what = {0};
    bool continues = true, more = true;

    *ret_end = (struct log_end){0};
    replay->segments++;
    replay->first_sequence = 0;
    enum varve_status status = filename_path(path, replay->dir, FILE_WAL, id);
    if (status == VARVE_OK)
        status = (replay->found != NULL ? wal_reader_open_damaged : wal_reader_open)(
            &reader, replay->env, path, id, manifest_state_sealed_length(replay->state, id), &what);
    while (more) {
        if (status == VARVE_OK)
            status = segment_read(replay, &reader, &continues, ret_end, &what);
        more = status == VARVE_CORRUPT;
        if (more)
            status = damage_skip(replay, &reader, id, &what, &more);
    }
    wal_reader_close(&reader);
    if (ret_error != NULL && status != VARVE_OK && what.status == status)
        *ret_error = what;
    return status;
}

/* Replays segment `id` if it is part of the log. A missing or unexpected segment is reported as
 * damage. */
static enum varve_status segment_visit(struct log_replay *replay, const struct store_files *files,
                                       uint64_t id, struct log_end *ret_end,
                                       struct varve_error *ret_error)
{
    struct varve_error what = {0};
    bool in_log = id_list_has(&files->scan.segments, id);
    enum varve_status status = store_check_segment(files, replay->state, id, &in_log, &what);
    if (status == VARVE_CORRUPT && replay->damaged != NULL) {
        const struct log_damage damage = {.what = &what, .segment_id = id};
        replay->has_gap = true;
        status = replay->damaged(replay->context, &damage);
    } else if (status != VARVE_OK && ret_error != NULL) {
        *ret_error = what;
    }
    return status == VARVE_OK && in_log ? log_replay_segment(replay, id, ret_end, ret_error)
                                        : status;
}

enum varve_status log_replay_all(struct log_replay *replay, const struct store_files *files,
                                 void (*ended)(void *context, uint64_t id,
                                               const struct log_end *end),
                                 struct varve_error *ret_error)
{
    const struct id_list *segments = &files->scan.segments;
    const struct manifest_state *state = replay->state;
    uint64_t next = state->first_live_segment;
    enum varve_status status = VARVE_OK;

    for (size_t i = 0; status == VARVE_OK && i <= segments->count; i++) {
        struct log_end end = {0};
        uint64_t id = i < segments->count ? segments->ids[i] : UINT64_MAX;
        if (id < next)
            continue;
        if (id > next && next <= state->last_segment) /* report only the first id of a gap */
            status = segment_visit(replay, files, next, &end, ret_error);
        if (status != VARVE_OK || i == segments->count)
            break;
        status = segment_visit(replay, files, id, &end, ret_error);
        if (status == VARVE_OK && ended != NULL)
            ended(replay->context, id, &end);
        next = id + 1;
    }
    return status;
}
