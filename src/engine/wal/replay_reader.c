/* Sequences must have no gaps, except after a sealed segment, which is complete. A segment that the
 * manifest does not list yet was started before its predecessor was sealed. So it cannot have been
 * synced, and it is only replayed if it continues exactly where its predecessor ends. */
#include "engine/wal/replay_reader.h"

#include "base/minmax.h"
#include "format/batch_codec.h"
#include "format/filename.h"

static bool is_repair(const struct wal_replay *replay)
{
    return replay->found != NULL;
}

/* True if the manifest does not list segment `id` yet, which means that the previous one was never
 * sealed. A repair does not rely on the manifest for this. */
static bool is_unlisted(const struct wal_replay *replay, uint64_t id)
{
    return !is_repair(replay) && id > replay->state->last_segment;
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

/* Passes the batches of a frame to `each`, and returns the sequence after the last one. If `each`
 * is NULL, only validates them. */
static enum varve_status batches_pass(const struct wal_replay *replay,
                                      const struct wal_frame *frame, log_batch_fn each,
                                      uint64_t *ret_next_sequence)
{
    struct varve_slice rest = frame->payload, batch = {0};
    uint64_t sequence = frame->first_sequence;

    for (;;) {
        enum varve_status status = wal_frame_next_batch(&rest, &batch);
        if (status == VARVE_END)
            break;
        RETURN_UNLESS_OK(status);
        if (each != NULL)
            RETURN_UNLESS_OK(each(replay->context, frame, batch, sequence));
        else
            RETURN_UNLESS_OK(batch_check(batch));
        sequence++;
    }
    *ret_next_sequence = sequence;
    return VARVE_OK;
}

enum varve_status wal_replay_check_frame(const struct wal_frame *frame)
{
    uint64_t next_sequence = 0;
    RETURN_UNLESS_OK(batches_pass(NULL, frame, /* each */ NULL, &next_sequence));
    if (next_sequence != frame->first_sequence + frame->batch_count)
        return status_raise(VARVE_CORRUPT);
    return VARVE_OK;
}

/* Passes a frame to the replay's callbacks, and advances the replay past it. VARVE_CORRUPT if its
 * batches are invalid, or if frames are missing before it. `unlisted` says that the manifest does
 * not list the frame's segment yet; sequences then must not jump even at its first frame. */
static enum varve_status frame_replay(struct wal_replay *replay, const struct wal_frame *frame,
                                      bool unlisted)
{
    uint64_t next_sequence = frame->first_sequence + frame->batch_count;

    /* Each frame must continue the sequence of the one before. Exceptions are the very first frame,
     * the first after reported damage, and all frames in a repair, which looks for gaps itself. */
    const bool must_follow = !is_repair(replay) && !replay->has_gap && replay->next_sequence != 0;
    if (must_follow && !wal_sequence_follows(frame, replay->next_sequence, unlisted))
        return status_raise(VARVE_CORRUPT);

    /* If the replay continues after damage, validate the whole frame first, so that no frame is
     * partly applied. Also do so if there is no callback for batches (`each`), because nothing else
     * would read them. */
    if (replay->damaged != NULL || replay->each == NULL)
        RETURN_UNLESS_OK(wal_replay_check_frame(frame));
    if (replay->found != NULL)
        RETURN_UNLESS_OK(replay->found(replay->context, frame));
    if (replay->each != NULL)
        RETURN_UNLESS_OK(batches_pass(replay, frame, replay->each, &next_sequence));

    replay->next_sequence = next_sequence;
    replay->has_gap = false;
    if (replay->first_sequence == 0) /* this is the segment's first frame */
        replay->first_sequence = frame->first_sequence;
    replay->commit_time_ms = max_u64(replay->commit_time_ms, frame->time.store_ms);
    if (frame->position.version != 0) /* only a replica's frames have a position */
        replay->position = frame->position;
    replay->frames++;
    return VARVE_OK;
}

/* Replays the segment's remaining frames. A crash during a WAL rotation leaves a segment that the
 * manifest does not list yet. Such a segment counts only if it begins exactly where the previous
 * one ends. If it does not, this sets *follows_previous to false, and reads its frames without
 * replaying them. */
static enum varve_status frames_replay(struct wal_replay *replay, struct wal_reader *reader,
                                       bool *follows_previous, struct varve_error *ret_error)
{
    bool unlisted = is_unlisted(replay, reader->segment_id);
    struct wal_frame frame = {0};
    enum varve_status status = VARVE_OK;

    /* An unlisted segment must continue the store's last sequence. That may come from the manifest
     * instead of a frame: revisions may have been skipped before a previous segment that has no
     * frames. */
    if (unlisted)
        replay->next_sequence = wal_replay_last_sequence(replay) + 1;

    for (;;) {
        status = wal_reader_next(reader, &frame);
        if (status != VARVE_OK)
            break;

        if (unlisted && reader->frames == 1 && !replay->has_gap)
            *follows_previous = frame.first_sequence == replay->next_sequence;
        if (*follows_previous)
            status = frame_replay(replay, &frame, unlisted);
        if (status == VARVE_CORRUPT)
            return error_set_at(ret_error, status, reader->path, frame.offset,
                                "the content of a frame is damaged");
        if (status == VARVE_UNSUPPORTED)
            return error_set_at(ret_error, status, reader->path, frame.offset,
                                "a frame has an operation of a newer version of varve");
        RETURN_UNLESS_OK(status);
    }

    if (status == VARVE_END)
        return VARVE_OK;
    if (status == VARVE_CORRUPT)
        return error_set_at(ret_error, status, reader->path, reader->offset, "a frame is damaged");
    return error_set_at(ret_error, status, reader->path, reader->offset,
                        "a frame cannot be read: %s", status_reason(status));
}

/* Examines what follows the last valid frame of an unsealed segment (one whose length the manifest
 * does not record). Damage returns VARVE_CORRUPT. A clean end, or a torn tail as any crash may
 * leave it, is described in *ret_end. `follows_previous` is false if frames are missing before this
 * segment; all of it is then a torn tail. */
static enum varve_status end_classify(const struct wal_replay *replay, struct wal_reader *reader,
                                      bool follows_previous, struct wal_replay_end *ret_end,
                                      struct varve_error *ret_error)
{
    struct wal_tail tail = {0};

    /* Each segment has this size before the manifest names it. Without a manifest, a repair may
     * meet one whose creation a crash has interrupted. */
    if (reader->file_bytes < WAL_BYTES_MIN &&
        (!is_repair(replay) || reader->segment_id <= replay->state->last_segment))
        return error_set_at(ret_error, VARVE_CORRUPT, reader->path, reader->file_bytes,
                            "the segment is truncated: it is shorter than when it was created");

    RETURN_UNLESS_OK(wal_reader_classify_tail(reader, &tail));
    if (reader->unreadable_end > tail.offset)
        return error_set_at(ret_error, VARVE_CORRUPT, reader->path, tail.offset,
                            "sectors of the segment are unreadable");

    /* A segment is synced only after a manifest edit has sealed its predecessor and named it. */
    if (is_unlisted(replay, reader->segment_id) && tail.synced_offset > WAL_HEADER_BLOCK_BYTES)
        return error_set_at(ret_error, VARVE_CORRUPT, reader->path, tail.offset,
                            "the segment had been synced (up to offset %" PRIu64
                            "), but the manifest does not name it: "
                            "a record of the manifest is missing",
                            tail.synced_offset);

    if (tail.kind == WAL_TAIL_DAMAGED)
        return error_set_at(
            ret_error, VARVE_CORRUPT, reader->path, tail.offset,
            "a frame is damaged although the WAL had been synced (up to offset %" PRIu64 ")",
            tail.synced_offset);

    /* Recovery drops the valid frames after a torn one. A repair keeps them, so it treats the torn
     * frame as damage to skip. */
    if (is_repair(replay) && tail.frames_dropped > 0)
        return error_set_at(ret_error, VARVE_CORRUPT, reader->path, tail.offset, "a frame is torn");

    /* On a full disk, tables may have dropped entries that later writes in the WAL replace or
     * delete. The manifest then records the newest such write (needed_sequence), and the WAL must
     * reach it. See "A WAL that the tables need" in recovery/README.md. */
    if (reader->segment_id == replay->state->last_segment &&
        wal_replay_last_sequence(replay) < replay->state->needed_sequence)
        return error_set_at(ret_error, VARVE_CORRUPT, reader->path, tail.offset,
                            "the WAL ends before revision %" PRIu64 ", which had been synced",
                            replay->state->needed_sequence);

    /* The end is clean, or torn as after any crash. */
    *ret_end = (struct wal_replay_end){.offset = tail.offset,
                                       .end_offset = tail.end_offset,
                                       .frames_dropped = tail.frames_dropped};
    if (tail.kind == WAL_TAIL_TORN)
        ret_end->torn = "the WAL ends in an unfinished frame";
    if (!follows_previous) {
        ret_end->torn =
            "the end of the previous segment is missing, so the WAL has a gap before this segment";
        ret_end->offset = WAL_HEADER_BLOCK_BYTES;
        ret_end->frames_dropped += reader->frames;
    }
    return VARVE_OK;
}

/* Replays the segment from the reader's offset on, and examines its end. VARVE_CORRUPT at the first
 * damage. */
static enum varve_status segment_read(struct wal_replay *replay, struct wal_reader *reader,
                                      bool *follows_previous, struct wal_replay_end *ret_end,
                                      struct varve_error *ret_error)
{
    enum varve_status status = frames_replay(replay, reader, follows_previous, ret_error);
    *ret_end = (struct wal_replay_end){.offset = reader->offset, .end_offset = reader->offset};
    if (status == VARVE_OK && !reader->sealed)
        status = end_classify(replay, reader, *follows_previous, ret_end, ret_error);
    return status;
}

/* Moves the reader past the damage that `what` describes, and reports the damage to
 * replay->damaged. Returns that callback's decision, or VARVE_CORRUPT if there is no callback. Sets
 * *ret_more if the replay continues at a later frame of this segment. */
static enum varve_status damage_skip(struct wal_replay *replay, struct wal_reader *reader,
                                     uint64_t id, const struct varve_error *what, bool *ret_more)
{
    struct wal_replay_damage damage = {.what = what,
                                       .segment_id = id,
                                       .offset =
                                           what->offset != STATUS_NO_OFFSET ? what->offset : 0,
                                       .end_offset = reader->file_bytes};
    bool has_next_frame = false;
    *ret_more = false;
    replay->has_gap = true;
    if (replay->damaged == NULL)
        return VARVE_CORRUPT;

    /* The damage ends at the next valid frame. If none follows, it reaches to the end of the file
     * when the header is damaged or the file could not be opened. When a frame is damaged, it
     * reaches to the segment's recorded length, or to where the reader has stopped if there is
     * none. */
    if (reader->file != NULL) {
        if (damage.offset >= WAL_HEADER_BLOCK_BYTES)
            damage.end_offset = reader->sealed ? reader->limit : reader->offset;
        const enum varve_status status = wal_reader_skip_damage(reader, &damage.next_sequence);
        if (status != VARVE_OK && status != VARVE_END)
            return status;
        has_next_frame = status == VARVE_OK;
    }
    if (has_next_frame)
        damage.end_offset = reader->offset;

    RETURN_UNLESS_OK(replay->damaged(replay->context, &damage));
    *ret_more = has_next_frame;
    return VARVE_OK;
}

static enum varve_status segment_open(const struct wal_replay *replay, uint64_t id,
                                      struct wal_reader *reader, struct varve_error *ret_error)
{
    char path[FILENAME_BYTES_MAX];
    RETURN_UNLESS_OK(filename_path(path, replay->dir, FILE_WAL, id));
    const uint64_t sealed_length = manifest_state_sealed_length(replay->state, id);
    if (is_repair(replay))
        return wal_reader_open_damaged(reader, replay->env, path, id, sealed_length, ret_error);
    return wal_reader_open(reader, replay->env, path, id, sealed_length, ret_error);
}

enum varve_status wal_replay_segment(struct wal_replay *replay, uint64_t id,
                                     struct wal_replay_end *ret_end, struct varve_error *ret_error)
{
    struct wal_reader reader = {0};
    struct varve_error what = {0};
    bool follows_previous = true; /* no frames are missing before this segment */

    *ret_end = (struct wal_replay_end){0};
    replay->segments++;
    replay->first_sequence = 0;
    enum varve_status status = segment_open(replay, id, &reader, &what);

    /* Each round reads up to the next damage, and skips it. The header may be damaged too. */
    for (bool has_more = true; has_more;) {
        if (status == VARVE_OK)
            status = segment_read(replay, &reader, &follows_previous, ret_end, &what);
        if (status != VARVE_CORRUPT)
            break;
        status = damage_skip(replay, &reader, id, &what, &has_more);
    }
    wal_reader_close(&reader);

    /* Pass on the description in `what` only if it is about this failure. It may be left from
     * earlier damage, while `status` comes from a callback. */
    if (ret_error != NULL && status != VARVE_OK && what.status == status)
        *ret_error = what;
    return status;
}

/* Replays segment `id` if it is part of the WAL, as opposed to a spare or preallocated file. A
 * missing or unexpected segment goes to replay->damaged, or returns VARVE_CORRUPT without that
 * callback. */
static enum varve_status segment_check_and_replay(struct wal_replay *replay,
                                                  const struct store_files *files, uint64_t id,
                                                  struct wal_replay_end *ret_end,
                                                  struct varve_error *ret_error)
{
    struct varve_error what = {0};
    bool in_log = id_list_has(&files->scan.segments, id);
    enum varve_status status = store_check_segment(files, replay->state, id, &in_log, &what);
    if (status == VARVE_CORRUPT && replay->damaged != NULL) {
        const struct wal_replay_damage damage = {.what = &what, .segment_id = id};
        replay->has_gap = true;
        status = replay->damaged(replay->context, &damage);
    } else if (status != VARVE_OK && ret_error != NULL) {
        *ret_error = what;
    }
    if (status != VARVE_OK || !in_log)
        return status;
    return wal_replay_segment(replay, id, ret_end, ret_error);
}

/* Calls wal_replay_segment for each file of the live WAL, and compares their ids with those that
 * the manifest expects. */
enum varve_status wal_replay_all(struct wal_replay *replay, const struct store_files *files,
                                 void (*ended)(void *context, uint64_t id,
                                               const struct wal_replay_end *end),
                                 struct varve_error *ret_error)
{
    const struct id_list *segments = &files->scan.segments;
    const struct manifest_state *state = replay->state;
    uint64_t expected = state->first_live_segment;

    /* An extra round after the last file, with the id UINT64_MAX, finds segments that are missing
     * at the end. */
    for (size_t i = 0; i <= segments->count; i++) {
        struct wal_replay_end end = {0};
        const uint64_t id = i < segments->count ? segments->ids[i] : UINT64_MAX;
        if (id < expected) /* flushed already */
            continue;
        /* Segments that the manifest names are missing before `id`. Report only the first one. */
        if (id > expected && expected <= state->last_segment)
            RETURN_UNLESS_OK(segment_check_and_replay(replay, files, expected, &end, ret_error));
        if (i == segments->count)
            break;

        RETURN_UNLESS_OK(segment_check_and_replay(replay, files, id, &end, ret_error));
        if (ended != NULL)
            ended(replay->context, id, &end);
        expected = id + 1;
    }
    return VARVE_OK;
}
