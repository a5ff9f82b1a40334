/*
 * A segment may be dropped, and its file recycled, while it is read. No wrong commit results,
 * because each frame's checksum covers the segment's id and salt. The read fails instead, and the
 * list of segments then says why.
 */
#include "engine/changes/wal_chunk.h"

#include <inttypes.h>
#include <stdlib.h>

#include "engine/core/core.h"
#include "engine/wal/replay_reader.h"
#include "engine/wal/wal.h"

void wal_chunk_free(struct core *core, struct wal_chunk *chunk)
{
    memory_budget_charge(&core->memory, MEMORY_READS,
                         -(int64_t)(chunk->batches.capacity + chunk->index_bytes));
    free(atomic_load(&chunk->index));
    buf_deinit(&chunk->batches);
    free(chunk);
}

/* Returns the size that the frame's batches take in a chunk, where each has the time of its
 * commit. */
static size_t batches_bytes(const struct wal_frame *frame)
{
    return frame->payload.size + frame->batch_count * sizeof frame->time.wall_ms;
}

/* Appends the frame's batches to the chunk. A chunk keeps no frame headers, so each batch is
 * preceded by the wall-clock time of its commit, and then by its size. */
static enum varve_status batches_append(struct wal_chunk *chunk, const struct wal_frame *frame)
{
    struct buf *out = &chunk->batches;
    RETURN_UNLESS_OK(buf_reserve(out, batches_bytes(frame)));

    struct varve_slice rest = frame->payload, batch = {0};
    while (wal_frame_next_batch(&rest, &batch) == VARVE_OK) {
        uint8_t *at = out->data + out->size;
        fixed64_encode(at, frame->time.wall_ms);
        at += sizeof frame->time.wall_ms;
        fixed32_encode(at, (uint32_t)batch.size);
        out->size = (size_t)(slice_copy(at + WAL_BATCH_PREFIX_BYTES, batch) - out->data);
    }
    return VARVE_OK;
}

bool wal_chunk_take_batch(struct varve_slice *rest, struct batch_reader *ret_reader)
{
    uint64_t wall_ms = 0;
    struct varve_slice batch = {0};
    if (!slice_take_fixed64(rest, &wall_ms) || wal_frame_next_batch(rest, &batch) != VARVE_OK ||
        batch_reader_init(ret_reader, batch) != VARVE_OK)
        return false;

    ret_reader->commit_wall_ms = wall_ms;
    return true;
}

/* Moves the reader close to the frame with `revision`, but not beyond it. A valid frame can be
 * recognized at any offset, so this is a binary search in the file. */
static enum varve_status frame_bisect(struct wal_reader *reader, uint64_t revision)
{
    uint64_t low = WAL_HEADER_BLOCK_BYTES, high = reader->limit;

    while (low + CHUNK_BYTES < high) {
        const uint64_t middle = (low + high) / 2 / WAL_FRAME_ALIGN * WAL_FRAME_ALIGN;
        uint64_t first = 0;
        reader->offset = middle;

        /* Find the first frame from `middle` on. VARVE_END: there is none. */
        enum varve_status status = wal_reader_skip_damage(reader, &first);
        if (status != VARVE_OK && status != VARVE_END)
            return status;
        if (status == VARVE_OK && first <= revision)
            low = reader->offset;
        else
            high = middle;
    }
    reader->offset = low;
    return VARVE_OK;
}

/* Fills an empty chunk with consecutive frames from the reader's offset on, up to CHUNK_BYTES.
 * Begins with the frame that has the commit after `position`. VARVE_CORRUPT: a commit is
 * missing. */
static enum varve_status frames_read(struct wal_reader *reader, uint64_t position,
                                     struct wal_chunk *chunk)
{
    struct wal_frame frame = {0};
    enum varve_status status = VARVE_OK;

    while (chunk->batches.size < CHUNK_BYTES) {
        status = wal_reader_next(reader, &frame);
        if (status != VARVE_OK)
            break;

        const uint64_t last = frame.first_sequence + frame.batch_count - 1;
        const bool is_first = chunk->batches.size == 0;
        if (is_first && last <= position)
            continue;

        /* A gap in the sequences would make the subscriber miss commits. */
        if (is_first && frame.first_sequence > position + 1)
            return status_raise(VARVE_CORRUPT);
        if (!is_first && frame.first_sequence != chunk->end.revision + 1)
            return status_raise(VARVE_CORRUPT);

        /* Only a single frame may exceed the size of a chunk. */
        if (!is_first && chunk->batches.size + batches_bytes(&frame) > CHUNK_BYTES)
            break;

        RETURN_UNLESS_OK(wal_replay_check_frame(&frame));
        RETURN_UNLESS_OK(batches_append(chunk, &frame));
        if (is_first)
            chunk->before = frame.first_sequence - 1;
        chunk->end = (struct wal_place){last, reader->segment_id, frame.end_offset};
    }

    /* A failure after the first frame is left to the next read. */
    if (chunk->batches.size > 0)
        return VARVE_OK;
    if (status == VARVE_END) /* the segment is known to have a commit after `position` */
        return status_raise(VARVE_CORRUPT);
    return status;
}

static enum varve_status segment_open(struct core *core, const struct manifest_segment *segment,
                                      struct wal_reader *reader)
{
    char path[FILENAME_BYTES_MAX];

    if (reader->file != NULL && reader->segment_id == segment->id)
        return VARVE_OK;
    wal_reader_close(reader);
    RETURN_UNLESS_OK(filename_path(path, core->dir, FILE_WAL, segment->id));
    return wal_reader_open(reader, core->env, path, segment->id, segment->length, NULL);
}

/* Fills an empty chunk with the commits of the WAL segment that follow `from`. */
static enum varve_status segment_read(struct core *core, const struct manifest_segment *segment,
                                      struct wal_reader *reader, struct wal_place from,
                                      struct wal_chunk *chunk)
{
    RETURN_UNLESS_OK(segment_open(core, segment, reader));
    reader->limit = reader->file_bytes = segment->length; /* a writer may be busy beyond that */
    reader->readahead_bytes = CHUNK_BYTES;
    reader->next_sequence = 0; /* forget the frames of an earlier read */

    /* Continue at the known offset. Otherwise search, unless the segment's first frame is next. */
    const bool knows_offset = from.segment_id == segment->id;
    reader->offset = knows_offset ? from.offset : WAL_HEADER_BLOCK_BYTES;
    if (!knows_offset && from.revision > segment->before)
        RETURN_UNLESS_OK(frame_bisect(reader, from.revision + 1));
    return frames_read(reader, from.revision, chunk);
}

/* Returns the status for a subscriber after reading segment `id` has failed with `status`. That is
 * VARVE_HISTORY_GONE if the segment is no longer kept, whether it was dropped now or during the
 * read. */
static enum varve_status handle_read_failure(struct wal_set *wal, uint64_t id,
                                             enum varve_status status)
{
    /* A flushed segment is kept only for subscribers. If it is damaged or missing, drop it and all
     * before it, so that the history begins after it. */
    const bool is_damage = status == VARVE_CORRUPT || status == VARVE_NOT_FOUND;
    if (is_damage && id < atomic_load(&wal->core->gauges.first_live_segment)) {
        const struct wal_drop_rules rules = {.max_bytes = UINT64_MAX, .through_id = id};
        const uint64_t last_dropped = wal_drop_kept(wal, &rules);
        if (last_dropped >= id)
            log_write(&wal->core->log, VARVE_LOG_WARNING,
                      "%s: flushed WAL segment %" PRIu64 " is %s, so subscribers cannot resume "
                      "before its end; no data is lost",
                      wal->core->dir, id, status == VARVE_CORRUPT ? "damaged" : "missing");
    }

    if (wal_segments_bounds(&wal->segments).first.id > id)
        return status_raise(VARVE_HISTORY_GONE);
    return env_needed(status); /* a missing live segment is an I/O error */
}

enum varve_status wal_chunk_read(struct wal_set *wal, struct wal_reader *reader,
                                 struct wal_place from, struct wal_chunk **ret_chunk)
{
    struct manifest_segment segment = {0};

    RETURN_UNLESS_OK(wal_segments_after(&wal->segments, from.revision, &segment));
    if (from.revision >= segment.last)
        return VARVE_END;
    struct wal_chunk *chunk = calloc(1, sizeof *chunk);
    if (chunk == NULL)
        return status_raise(VARVE_NO_MEMORY);

    /* Revisions may jump between two segments, as after a crash. An empty chunk crosses the
     * jump. */
    enum varve_status status = VARVE_OK;
    if (from.revision < segment.before)
        chunk->before = chunk->end.revision = segment.before;
    else
        status = segment_read(wal->core, &segment, reader, from, chunk);
    memory_budget_charge(&wal->core->memory, MEMORY_READS, (int64_t)chunk->batches.capacity);
    if (status != VARVE_OK) {
        wal_chunk_free(wal->core, chunk);
        return handle_read_failure(wal, segment.id, status);
    }
    *ret_chunk = chunk;
    return VARVE_OK;
}
