/*
 * A segment may be dropped, and its file recycled, while it is read. No wrong commit results,
 * because each frame's checksum covers the segment's id and salt. The read fails instead, and the
 * list of segments then says why.
 */
#include "engine/changes/chunk.h"

#include <inttypes.h>
#include <stdlib.h>

#include "engine/core/core.h"
#include "engine/wal/replay.h"
#include "engine/wal/wal.h"

void chunk_free(struct core *core, struct chunk *chunk)
{
    memory_budget_charge(&core->memory, MEMORY_READS, -(int64_t)chunk->batches.capacity);
    buf_deinit(&chunk->batches);
    free(chunk);
}

/* A chunk forgets the frames, so each batch is preceded by the wall-clock time of its commit. */
static size_t batches_bytes(const struct wal_frame *frame)
{
    return frame->payload.size + frame->batch_count * sizeof frame->time.wall_ms;
}

static enum varve_status batches_append(struct chunk *chunk, const struct wal_frame *frame)
{
    struct buf *out = &chunk->batches;
    enum varve_status status = buf_reserve(out, batches_bytes(frame));
    if (status != VARVE_OK)
        return status;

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

bool chunk_take_batch(struct varve_slice *rest, struct batch_reader *ret_reader)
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

/* Appends frames from the reader's offset on, leaving out those that end at or before `position`.
 */
static enum varve_status frames_take(struct wal_reader *reader, uint64_t position,
                                     struct chunk *chunk)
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
        if (is_first ? frame.first_sequence > position + 1
                     : frame.first_sequence != chunk->end.revision + 1)
            return status_raise(VARVE_CORRUPT);

        /* Only a single frame may exceed the size of a chunk. */
        if (!is_first && chunk->batches.size + batches_bytes(&frame) > CHUNK_BYTES)
            break;

        status = log_frame_check(&frame);
        if (status == VARVE_OK)
            status = batches_append(chunk, &frame);
        if (status != VARVE_OK)
            return status;

        if (is_first)
            chunk->before = frame.first_sequence - 1;
        chunk->end = (struct log_place){last, reader->segment_id, frame.end_offset};
    }

    /* A failure after the first frame is left to the next read. */
    if (chunk->batches.size > 0)
        return VARVE_OK;
    return status == VARVE_END ? status_raise(VARVE_CORRUPT) : status;
}

static enum varve_status segment_open(struct core *core, const struct manifest_segment *segment,
                                      struct wal_reader *reader)
{
    char path[FILENAME_BYTES_MAX];

    if (reader->file != NULL && reader->segment_id == segment->id)
        return VARVE_OK;
    wal_reader_close(reader);
    enum varve_status status = filename_path(path, core->dir, FILE_WAL, segment->id);
    return status == VARVE_OK
               ? wal_reader_open(reader, core->env, path, segment->id, segment->length, NULL)
               : status;
}

static enum varve_status segment_read(struct core *core, const struct manifest_segment *segment,
                                      struct wal_reader *reader, struct log_place from,
                                      struct chunk *chunk)
{
    enum varve_status status = segment_open(core, segment, reader);
    if (status != VARVE_OK)
        return status;
    reader->limit = reader->file_bytes = segment->length; /* a writer may be busy behind that */
    reader->readahead_bytes = CHUNK_BYTES;
    reader->next_sequence = 0;
    reader->offset = from.segment_id == segment->id ? from.offset : WAL_HEADER_BLOCK_BYTES;
    if (from.segment_id != segment->id && from.revision > segment->before)
        status = frame_bisect(reader, from.revision + 1);
    return status == VARVE_OK ? frames_take(reader, from.revision, chunk) : status;
}

/* Ends the history after a kept segment that is damaged or missing. */
static enum varve_status failure_resolve(struct wal_set *wal, uint64_t id, enum varve_status status)
{
    const bool is_damage = status == VARVE_CORRUPT || status == VARVE_NOT_FOUND;

    if (is_damage && id < atomic_load(&wal->core->figures.first_live_segment) &&
        wal_drop_kept(wal, &(struct wal_drop_rules){.max_bytes = UINT64_MAX, .through_id = id}) >=
            id)
        log_write(&wal->core->log, VARVE_LOG_WARNING,
                  "%s: flushed WAL segment %" PRIu64
                  " is %s, so subscribers cannot resume before its "
                  "end; no data is lost",
                  wal->core->dir, id, status == VARVE_CORRUPT ? "damaged" : "missing");
    if (wal_segments_bounds(&wal->segments).first.id > id)
        return status_raise(VARVE_HISTORY_GONE);
    return env_needed(status);
}

enum varve_status chunk_read(struct wal_set *wal, struct wal_reader *reader, struct log_place from,
                             struct chunk **ret_chunk)
{
    struct manifest_segment segment = {0};

    enum varve_status status = wal_segments_after(&wal->segments, from.revision, &segment);
    if (status != VARVE_OK)
        return status;
    if (from.revision >= segment.last)
        return VARVE_END;
    struct chunk *chunk = calloc(1, sizeof *chunk);
    if (chunk == NULL)
        return status_raise(VARVE_NO_MEMORY);
    if (from.revision < segment.before)
        chunk->before = chunk->end.revision = segment.before;
    else
        status = segment_read(wal->core, &segment, reader, from, chunk);
    memory_budget_charge(&wal->core->memory, MEMORY_READS, (int64_t)chunk->batches.capacity);
    if (status != VARVE_OK) {
        chunk_free(wal->core, chunk);
        return failure_resolve(wal, segment.id, status);
    }
    *ret_chunk = chunk;
    return VARVE_OK;
}
