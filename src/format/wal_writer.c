/*
 * A frame is built in one buffer and written with one call. If the preallocated part of the file is
 * too short for it, zeros are appended first. A full disk is therefore noticed before any byte of
 * the frame is written. Readers take zeros for the end of the log, so a partial zero-fill does no
 * harm.
 */
#include "format/wal_writer.h"

#include <assert.h>
#include <string.h>

#include "base/coding.h"
#include "base/crc32c.h"
#include "base/minmax.h"
#include "format/entry.h"

#define ZERO_PIECE_BYTES 65536u
#define PADDING_BYTES_MAX (WAL_FRAME_ALIGN - 1) /* always reserved, so commit allocates nothing */
#define STORE_AFTER_FRAMES 64u                  /* frames without a sync before mmap is used */
#define FRAME_KEEP_BYTES_MAX (4u << 20)         /* a larger frame buffer is freed, not reused */

/* Preallocation for small frames that are synced one by one. See "Size of the log" in
 * engine/wal/README.md. */
#define SYNCED_FRAME_BYTES_MAX 512u
#define SYNCED_PIECE_BYTES 4096u
#define SYNCED_FILE_BYTES_MIN (256u << 10)

static const uint8_t zeros[ZERO_PIECE_BYTES];

static enum varve_status zero_fill(struct wal_writer *writer, uint64_t until, size_t piece_bytes)
{
    while (writer->written_until < until) {
        size_t piece = (size_t)min_u64(until - writer->written_until, piece_bytes);
        enum varve_status status =
            env_file_write(writer->file, writer->written_until, varve_slice_of(zeros, piece));
        if (status != VARVE_OK)
            return status;
        writer->written_until += piece;
    }
    return VARVE_OK;
}

void wal_writer_shrink(struct wal_writer *writer, uint64_t until)
{
    assert(until >= writer->offset);
    /* If truncation fails, the segment keeps the space for its next frames. */
    if (until < writer->written_until && env_file_truncate(writer->file, until) == VARVE_OK)
        writer->written_until = until;
}

void wal_writer_trim(struct wal_writer *writer)
{
    uint64_t used = (writer->offset + WAL_BYTES_MIN - 1) / WAL_BYTES_MIN * WAL_BYTES_MIN;
    if (writer->file != NULL && !writer->damaged)
        wal_writer_shrink(writer, used);
    writer->was_trimmed = true;
}

/* Preallocates up to `until`, and up to a full growth step if disk space allows. If the disk fills
 * before `until`, the file is truncated to its previous size. */
static enum varve_status make_room(struct wal_writer *writer, uint64_t until)
{
    if (until <= writer->written_until)
        return VARVE_OK;
    uint64_t before = writer->written_until, target = WAL_GROWTH_FACTOR * before;
    const bool syncs_often =
        writer->frames_since_sync == 0 && until - writer->offset <= SYNCED_FRAME_BYTES_MAX;
    if (syncs_often && !writer->was_trimmed)
        target = max_u64(target, SYNCED_FILE_BYTES_MIN);
    target = max_u64(min_u64(target, before + writer->zero_step_bytes), until);
    enum varve_status status =
        zero_fill(writer, target, syncs_often ? SYNCED_PIECE_BYTES : ZERO_PIECE_BYTES);
    if (status == VARVE_NO_SPACE && writer->written_until >= until)
        return VARVE_OK;
    if (status == VARVE_NO_SPACE)
        wal_writer_shrink(writer, before);
    return status;
}

enum varve_status wal_writer_extend(struct wal_writer *writer, uint64_t frame_bytes)
{
    return make_room(writer, writer->offset + frame_bytes);
}

static enum varve_status header_write(struct wal_writer *writer, uint64_t now_ms, uint32_t format)
{
    uint8_t block[WAL_HEADER_BLOCK_BYTES] = {0};
    memcpy(block, WAL_MAGIC, WAL_MAGIC_BYTES);
    fixed32_encode(block + WAL_HEADER_VERSION, format);
    fixed64_encode(block + WAL_HEADER_SEGMENT, writer->segment_id);
    fixed64_encode(block + WAL_HEADER_SALT, writer->salt);
    fixed64_encode(block + WAL_HEADER_TIME, now_ms);
    fixed32_encode(block + WAL_HEADER_CRC, crc32c_mask(crc32c_extend(0, block, WAL_HEADER_CRC)));
    return env_file_write(writer->file, 0, varve_slice_of(block, sizeof block));
}

enum varve_status wal_writer_open(struct wal_writer *writer, struct env *env, const char *path,
                                  uint64_t segment_id, uint64_t now_ms, uint64_t zero_step_bytes,
                                  uint32_t format)
{
    struct wal_writer w = {.env = env,
                           .segment_id = segment_id,
                           .offset = WAL_HEADER_BLOCK_BYTES,
                           .zero_step_bytes = zero_step_bytes};
    enum varve_status status = env_random(env, &w.salt, sizeof w.salt);
    if (status != VARVE_OK)
        return status;
    status = env_open(env, path, ENV_OPEN_WRITE | ENV_OPEN_CREATE, &w.file);
    if (status != VARVE_OK)
        return status;
    status = env_file_size(w.file, &w.written_until);
    if (status != VARVE_OK)
        goto out;
    status = header_write(&w, now_ms, format);
    if (status != VARVE_OK)
        goto out;
    if (w.written_until < WAL_HEADER_BLOCK_BYTES)
        w.written_until = WAL_HEADER_BLOCK_BYTES;
    status = zero_fill(&w, WAL_BYTES_MIN, ZERO_PIECE_BYTES);
    if (status != VARVE_OK)
        goto out;
    status = env_file_sync(w.file);
    if (status != VARVE_OK)
        goto out;
    w.synced_offset = w.offset;
    *writer = w;
    w.file = NULL;
out:
    wal_writer_close(&w);
    return status;
}

enum varve_status wal_writer_take_up(struct wal_writer *writer, struct env *env, const char *path,
                                     uint64_t segment_id, uint64_t offset)
{
    struct env_file *file = NULL;
    enum varve_status status = env_open(env, path, ENV_OPEN_WRITE, &file);
    if (status != VARVE_OK)
        return status;
    *writer = (struct wal_writer){.env = env,
                                  .file = file,
                                  .segment_id = segment_id,
                                  .offset = offset,
                                  .written_until = offset,
                                  .synced_offset = offset,
                                  .damaged = true};
    return VARVE_OK;
}

void wal_writer_close(struct wal_writer *writer)
{
    /* Everything that must be durable was synced before, so an error here is harmless. */
    if (writer->file != NULL)
        (void)env_file_close(writer->file);
    writer->file = NULL;
    buf_deinit(&writer->frame);
}

enum varve_status wal_writer_begin(struct wal_writer *writer, uint64_t first_sequence,
                                   struct commit_time time)
{
    assert(!writer->damaged);
    assert(first_sequence <= ENTRY_SEQUENCE_MAX && time.wall_ms <= VARVE_MODIFIED_AT_MS_MAX);
    if (writer->frame.capacity > FRAME_KEEP_BYTES_MAX) {
        buf_deinit(&writer->frame);
        writer->frame = (struct buf){0};
    }
    buf_clear(&writer->frame);
    writer->batch_count = 0;
    enum varve_status status =
        buf_reserve(&writer->frame, WAL_FRAME_HEADER_BYTES + PADDING_BYTES_MAX);
    if (status != VARVE_OK)
        return status;
    writer->frame.size = WAL_FRAME_HEADER_BYTES;
    fixed64_encode(writer->frame.data + WAL_FRAME_SEGMENT, writer->segment_id);
    fixed64_encode(writer->frame.data + WAL_FRAME_SEQUENCE, first_sequence);
    fixed64_encode(writer->frame.data + WAL_FRAME_STORE_TIME, time.store_ms);
    fixed64_encode(writer->frame.data + WAL_FRAME_WALL_TIME, time.wall_ms);
    return VARVE_OK;
}

enum varve_status wal_writer_add(struct wal_writer *writer, struct varve_slice batch)
{
    struct buf *frame = &writer->frame;
    assert(frame->size >= WAL_FRAME_HEADER_BYTES);
    const size_t frame_bytes_max = UINT32_MAX - WAL_FRAME_ALIGN;
    if (batch.size > frame_bytes_max - WAL_BATCH_PREFIX_BYTES ||
        frame->size > frame_bytes_max - WAL_BATCH_PREFIX_BYTES - batch.size)
        return status_raise(VARVE_TOO_LARGE);
    enum varve_status status =
        buf_reserve(frame, WAL_BATCH_PREFIX_BYTES + batch.size + PADDING_BYTES_MAX);
    if (status != VARVE_OK)
        return status;
    fixed32_encode(frame->data + frame->size, (uint32_t)batch.size);
    if (batch.size != 0)
        memcpy(frame->data + frame->size + WAL_BATCH_PREFIX_BYTES, batch.data, batch.size);
    frame->size += WAL_BATCH_PREFIX_BYTES + batch.size;
    writer->batch_count++;
    return VARVE_OK;
}

enum varve_status wal_writer_add_position(struct wal_writer *writer,
                                          const struct varve_position *position)
{
    const uint64_t numbers[] = {position->version,      position->log_revision,
                                position->time_ms,      position->entry_hash,
                                position->running_hash, (uint64_t)position->clock_offset_ms};
    struct buf *frame = &writer->frame;
    if (frame->size > UINT32_MAX - WAL_FRAME_ALIGN - WAL_POSITION_BYTES)
        return status_raise(VARVE_TOO_LARGE);
    enum varve_status status = buf_reserve(frame, WAL_POSITION_BYTES + PADDING_BYTES_MAX);
    if (status != VARVE_OK)
        return status;
    for (size_t i = 0; i < ARRAY_COUNT(numbers); i++, frame->size += sizeof numbers[0])
        fixed64_encode(frame->data + frame->size, numbers[i]);
    writer->batch_count |= WAL_FRAME_HAS_POSITION;
    return VARVE_OK;
}

/* Pads the frame and fills in the header fields that depend on the whole frame. */
static void frame_finish(struct wal_writer *writer)
{
    struct buf *frame = &writer->frame;
    size_t payload_bytes = frame->size - WAL_FRAME_HEADER_BYTES;
    size_t padding_bytes = (size_t)wal_frame_bytes(payload_bytes) - frame->size;
    assert(frame->capacity - frame->size >= padding_bytes);
    memset(frame->data + frame->size, 0, padding_bytes);
    frame->size += padding_bytes;

    uint8_t *at = frame->data;
    fixed32_encode(at + WAL_FRAME_PAYLOAD_BYTES, (uint32_t)payload_bytes);
    fixed64_encode(at + WAL_FRAME_SYNCED, writer->synced_offset);
    fixed32_encode(at + WAL_FRAME_BATCH_COUNT, writer->batch_count);

    uint8_t salt[8];
    fixed64_encode(salt, writer->salt);
    uint32_t crc = crc32c_extend(0, salt, sizeof salt);
    crc = crc32c_extend(crc, at + WAL_FRAME_PAYLOAD_BYTES,
                        WAL_FRAME_HEADER_CRC - WAL_FRAME_PAYLOAD_BYTES);
    fixed32_encode(at + WAL_FRAME_HEADER_CRC, crc32c_mask(crc));
    crc = crc32c_extend(crc, at + WAL_FRAME_HEADER_CRC, frame->size - WAL_FRAME_HEADER_CRC);
    fixed32_encode(at + WAL_FRAME_CRC, crc32c_mask(crc));
}

/* Writes the frame. Uses mmap only if frames are rarely synced, because mmap makes syncs slower. */
static enum varve_status frame_write(struct wal_writer *writer)
{
    struct varve_slice frame = buf_slice(&writer->frame);
    if (writer->frames_since_sync < STORE_AFTER_FRAMES)
        return env_file_write(writer->file, writer->offset, frame);
    return env_file_store(writer->file, writer->offset, frame);
}

enum varve_status wal_writer_commit(struct wal_writer *writer)
{
    assert(!writer->damaged);
    assert(writer->frame.size >= WAL_FRAME_HEADER_BYTES);
    frame_finish(writer);
    enum varve_status status = make_room(writer, writer->offset + writer->frame.size);
    if (status != VARVE_OK) {
        writer->damaged = status != VARVE_NO_SPACE;
        goto out;
    }
    status = frame_write(writer);
    if (status != VARVE_OK) {
        writer->damaged = true;
        goto out;
    }
    writer->offset += writer->frame.size;
    if (writer->frames_since_sync < STORE_AFTER_FRAMES)
        writer->frames_since_sync++;
out:
    buf_clear(&writer->frame);
    return status;
}

enum varve_status wal_writer_sync(struct wal_writer *writer)
{
    assert(!writer->sync_failed);
    enum varve_status status = env_file_sync(writer->file);
    if (status != VARVE_OK) {
        writer->damaged = writer->sync_failed = true;
        return status;
    }
    writer->synced_offset = writer->offset;
    writer->frames_since_sync = 0;
    return VARVE_OK;
}
