/*
 * Frames are read through a buffer (`window`) that holds the whole current frame. A frame's size is
 * used only after its header's crc matched, so a forged length cannot make the window grow. The
 * search for frames in the tail reads fixed-size chunks instead.
 *
 * The search can trust a frame that it finds after a bad one, because the header's crc covers the
 * segment's random salt. Clients do not know the salt, and it changes when a file is recycled.
 * Sequences must also keep increasing.
 */
#include "format/wal_reader.h"

#include <stdio.h>
#include <string.h>

#include "base/coding.h"
#include "base/crc32c.h"
#include "format/entry.h"
#include "format/version.h"

#define WINDOW_BYTES (1u << 20)

static const char zero_bytes[WAL_HEADER_BLOCK_BYTES];

static enum varve_status header_check(const struct wal_reader *reader, const uint8_t *block,
                                      struct varve_error *ret_error)
{
    const char *path = reader->path;
    if (memcmp(block, WAL_MAGIC, WAL_MAGIC_BYTES) != 0)
        return error_set_at(ret_error, VARVE_CORRUPT, path, 0,
                            "this is not a WAL segment (wrong magic number)");
    uint32_t crc = crc32c_unmask(fixed32_decode(block + WAL_HEADER_CRC));
    if (crc != crc32c_extend(0, block, WAL_HEADER_CRC))
        return error_set_at(ret_error, VARVE_CORRUPT, path, WAL_HEADER_CRC,
                            "the segment header is damaged (checksum mismatch)");
    const enum varve_status status = format_version_check(
        fixed32_decode(block + WAL_HEADER_VERSION), path, WAL_HEADER_VERSION, ret_error);
    if (status != VARVE_OK)
        return status;
    if (fixed32_decode(block + WAL_HEADER_RESERVED) != 0 ||
        memcmp(block + WAL_HEADER_END, zero_bytes, WAL_HEADER_BLOCK_BYTES - WAL_HEADER_END) != 0)
        return error_set_at(ret_error, VARVE_CORRUPT, path, WAL_HEADER_RESERVED,
                            "the segment header's reserved bytes are not zero");
    uint64_t id = fixed64_decode(block + WAL_HEADER_SEGMENT);
    if (id != reader->segment_id)
        return error_set_at(ret_error, VARVE_CORRUPT, path, WAL_HEADER_SEGMENT,
                            "the file contains segment %llu, but its name says %llu",
                            (unsigned long long)id, (unsigned long long)reader->segment_id);
    return VARVE_OK;
}

static enum varve_status header_read(struct wal_reader *reader, struct varve_error *ret_error)
{
    uint8_t block[WAL_HEADER_BLOCK_BYTES] = {0};
    size_t size = 0;
    enum varve_status status = env_file_read(reader->file, 0, block, sizeof block, &size);
    if (status != VARVE_OK)
        return error_set_at(ret_error, status, reader->path, 0,
                            "cannot read the segment header: %s", status_reason(status));
    if (size < sizeof block)
        return error_set_at(ret_error, VARVE_CORRUPT, reader->path, size,
                            "the segment is shorter than its header");
    reader->salt = fixed64_decode(block + WAL_HEADER_SALT);
    return header_check(reader, block, ret_error);
}

static enum varve_status limit_set(struct wal_reader *reader, uint64_t sealed_length,
                                   struct varve_error *ret_error)
{
    reader->sealed = sealed_length != 0;
    reader->limit = reader->sealed ? sealed_length : reader->file_bytes;
    if (!reader->sealed)
        return VARVE_OK;
    if (sealed_length > reader->file_bytes)
        return error_set_at(ret_error, VARVE_CORRUPT, reader->path, reader->file_bytes,
                            "the segment is shorter than its sealed length %llu",
                            (unsigned long long)sealed_length);
    if (sealed_length < WAL_HEADER_BLOCK_BYTES || sealed_length % WAL_FRAME_ALIGN != 0)
        return error_set_path(ret_error, VARVE_CORRUPT, reader->path,
                              "the manifest has an impossible length for this segment: %llu",
                              (unsigned long long)sealed_length);
    return VARVE_OK;
}

static enum varve_status file_open(struct wal_reader *reader, struct env *env, const char *path,
                                   uint64_t segment_id, struct varve_error *ret_error)
{
    *reader = (struct wal_reader){.segment_id = segment_id,
                                  .offset = WAL_HEADER_BLOCK_BYTES,
                                  .readahead_bytes = WINDOW_BYTES};
    if (strlen(path) >= sizeof reader->path)
        return error_set_path(ret_error, VARVE_TOO_LARGE, path, "the path is too long");
    memcpy(reader->path, path, strlen(path) + 1);

    enum varve_status status = env_open(env, path, ENV_OPEN_READ, &reader->file);
    if (status != VARVE_OK)
        return error_set_path(ret_error, status, path, "cannot open the segment: %s",
                              status_reason(status));
    status = env_file_size(reader->file, &reader->file_bytes);
    if (status != VARVE_OK)
        return error_set_path(ret_error, status, path, "cannot read the size of the segment: %s",
                              status_reason(status));
    return VARVE_OK;
}

enum varve_status wal_reader_open(struct wal_reader *reader, struct env *env, const char *path,
                                  uint64_t segment_id, uint64_t sealed_length,
                                  struct varve_error *ret_error)
{
    enum varve_status status = file_open(reader, env, path, segment_id, ret_error);
    if (status == VARVE_OK)
        status = header_read(reader, ret_error);
    if (status == VARVE_OK)
        status = limit_set(reader, sealed_length, ret_error);
    if (status != VARVE_OK)
        wal_reader_close(reader);
    return status;
}

void wal_reader_close(struct wal_reader *reader)
{
    if (reader->file != NULL)
        (void)env_file_close(reader->file); /* opened for reading only */
    reader->file = NULL;
    buf_deinit(&reader->window);
    reader->window = (struct buf){0};
}

/* Loads [offset, offset + size), which must be within the file, and reads ahead. */
static enum varve_status window_load(struct wal_reader *reader, uint64_t offset, size_t size)
{
    struct buf *window = &reader->window;
    if (offset >= reader->window_offset && offset - reader->window_offset <= window->size &&
        window->size - (size_t)(offset - reader->window_offset) >= size)
        return VARVE_OK;

    uint64_t left = reader->file_bytes - offset;
    size_t want = size > reader->readahead_bytes ? size : reader->readahead_bytes;
    if (want > left)
        want = (size_t)left;
    buf_clear(window);
    enum varve_status status = buf_reserve(window, want);
    if (status != VARVE_OK)
        return status;
    window->size = want;

    if (reader->salvage)
        status =
            env_file_salvage(reader->file, offset, window->data, want, &reader->unreadable_end);
    else
        status = env_file_read(reader->file, offset, window->data, want, &window->size);
    if (status != VARVE_OK) {
        buf_clear(window);
        return status;
    }

    reader->window_offset = offset;
    return window->size >= size ? VARVE_OK : status_raise(VARVE_IO); /* the file has shrunk */
}

static const uint8_t *window_at(const struct wal_reader *reader, uint64_t offset)
{
    return reader->window.data + (offset - reader->window_offset);
}

/* A frame header whose crc matched. */
struct frame_header {
    struct wal_frame frame; /* all fields but the payload */
    uint32_t payload_bytes; /* without the position */
    bool has_position;
    uint32_t crc_stored;
    uint32_t crc_so_far; /* over the salt and the header, up to the header's crc */
};

static uint32_t frame_header_crc(uint64_t salt, const uint8_t *at)
{
    uint8_t bytes[sizeof salt];
    fixed64_encode(bytes, salt);
    return crc32c_extend(crc32c_extend(0, bytes, sizeof bytes), at + WAL_FRAME_PAYLOAD_BYTES,
                         WAL_FRAME_HEADER_CRC - WAL_FRAME_PAYLOAD_BYTES);
}

/* Decodes the header at `at`, WAL_FRAME_HEADER_BYTES long. False when it is not valid. */
static bool frame_header_decode(const struct wal_reader *reader, const uint8_t *at, uint64_t offset,
                                uint64_t next_sequence, uint64_t limit, struct frame_header *ret)
{
    if (fixed64_decode(at + WAL_FRAME_SEGMENT) != reader->segment_id)
        return false;

    uint32_t payload_bytes = fixed32_decode(at + WAL_FRAME_PAYLOAD_BYTES);
    uint64_t frame_bytes = wal_frame_bytes(payload_bytes);
    const uint32_t count = fixed32_decode(at + WAL_FRAME_BATCH_COUNT);
    const uint32_t position_bytes = (count & WAL_FRAME_HAS_POSITION) != 0 ? WAL_POSITION_BYTES : 0;
    if (frame_bytes > limit - offset || payload_bytes < position_bytes)
        return false;

    struct wal_frame frame = {
        .offset = offset,
        .end_offset = offset + frame_bytes,
        .first_sequence = fixed64_decode(at + WAL_FRAME_SEQUENCE),
        .time = {.store_ms = fixed64_decode(at + WAL_FRAME_STORE_TIME),
                 .wall_ms = fixed64_decode(at + WAL_FRAME_WALL_TIME)},
        .synced_offset = fixed64_decode(at + WAL_FRAME_SYNCED),
        .batch_count = count & ~WAL_FRAME_HAS_POSITION,
    };
    if (frame.first_sequence < next_sequence || frame.first_sequence > ENTRY_SEQUENCE_MAX ||
        frame.batch_count > ENTRY_SEQUENCE_MAX + 1 - frame.first_sequence ||
        frame.synced_offset > offset || frame.time.wall_ms > VARVE_MODIFIED_AT_MS_MAX)
        return false;

    uint32_t crc = frame_header_crc(reader->salt, at);
    if (crc != crc32c_unmask(fixed32_decode(at + WAL_FRAME_HEADER_CRC)))
        return false;
    *ret = (struct frame_header){
        .frame = frame,
        .payload_bytes = payload_bytes - position_bytes,
        .has_position = position_bytes > 0,
        .crc_stored = crc32c_unmask(fixed32_decode(at + WAL_FRAME_CRC)),
        .crc_so_far = crc,
    };
    return true;
}

static struct varve_position position_decode(const uint8_t *at)
{
    uint64_t n[WAL_POSITION_BYTES / sizeof(uint64_t)];
    for (size_t i = 0; i < ARRAY_COUNT(n); i++)
        n[i] = fixed64_decode(at + i * sizeof n[0]);
    return (struct varve_position){n[0], n[1], n[2], n[3], n[4], (int64_t)n[5]};
}

/* Loads the frame at `offset` into the window. *ret_valid is false if no valid frame begins
 * there. */
static enum varve_status frame_load(struct wal_reader *reader, uint64_t offset, bool *ret_valid,
                                    struct wal_frame *ret_frame)
{
    *ret_valid = false;
    uint64_t limit = reader->limit < reader->file_bytes ? reader->limit : reader->file_bytes;
    if (limit < offset || limit - offset < WAL_FRAME_HEADER_BYTES)
        return VARVE_OK;
    enum varve_status status = window_load(reader, offset, WAL_FRAME_HEADER_BYTES);
    if (status != VARVE_OK)
        return status;
    struct frame_header header = {0};
    if (!frame_header_decode(reader, window_at(reader, offset), offset, reader->next_sequence,
                             limit, &header))
        return VARVE_OK;
    size_t frame_bytes = (size_t)(header.frame.end_offset - offset);
    status = window_load(reader, offset, frame_bytes);
    if (status != VARVE_OK)
        return status;
    const uint8_t *at = window_at(reader, offset);
    uint32_t crc = crc32c_extend(header.crc_so_far, at + WAL_FRAME_HEADER_CRC,
                                 frame_bytes - WAL_FRAME_HEADER_CRC);
    if (crc != header.crc_stored)
        return VARVE_OK;
    header.frame.payload = varve_slice_of(at + WAL_FRAME_HEADER_BYTES, header.payload_bytes);
    if (header.has_position)
        header.frame.position = position_decode(header.frame.payload.data + header.payload_bytes);
    *ret_frame = header.frame;
    *ret_valid = true;
    return VARVE_OK;
}

enum varve_status wal_reader_next(struct wal_reader *reader, struct wal_frame *ret_frame)
{
    if (reader->sealed && reader->offset == reader->limit)
        return VARVE_END;
    bool valid = false;
    struct wal_frame frame = {0};
    enum varve_status status = frame_load(reader, reader->offset, &valid, &frame);
    if (status != VARVE_OK)
        return status;
    if (!valid)
        return reader->sealed ? status_raise(VARVE_CORRUPT) : VARVE_END;
    reader->offset = frame.end_offset;
    reader->next_sequence = frame.first_sequence + frame.batch_count;
    if (frame.synced_offset > reader->synced_offset)
        reader->synced_offset = frame.synced_offset;
    reader->frames++;
    *ret_frame = frame;
    return VARVE_OK;
}

enum varve_status wal_frame_next_batch(struct varve_slice *payload_rest,
                                       struct varve_slice *ret_batch)
{
    if (payload_rest->size == 0)
        return VARVE_END;
    struct varve_slice rest = *payload_rest;
    uint32_t size = 0;
    if (!slice_take_fixed32(&rest, &size) || !slice_take_bytes(&rest, size, ret_batch))
        return status_raise(VARVE_CORRUPT);
    *payload_rest = rest;
    return VARVE_OK;
}

/* Checks the crc of a whole frame, piece by piece. The header must be valid. */
static enum varve_status frame_crc_stream(struct wal_reader *reader,
                                          const struct frame_header *header, bool *ret_valid)
{
    uint32_t crc = header->crc_so_far;
    uint64_t at = header->frame.offset + WAL_FRAME_HEADER_CRC;
    while (at < header->frame.end_offset) {
        uint64_t left = header->frame.end_offset - at;
        size_t piece = left < WINDOW_BYTES ? (size_t)left : WINDOW_BYTES;
        enum varve_status status = window_load(reader, at, piece);
        if (status != VARVE_OK)
            return status;
        crc = crc32c_extend(crc, window_at(reader, at), piece);
        at += piece;
    }
    *ret_valid = crc == header->crc_stored;
    return VARVE_OK;
}

/* Returns the file offset of the first valid frame header in the window at or after `from`, and
 * sets *ret_found. If there is none, returns the offset at which the search must continue. */
static uint64_t window_search(const struct wal_reader *reader, uint64_t from,
                              uint64_t next_sequence, bool *ret_found, struct frame_header *ret)
{
    const uint8_t *at = window_at(reader, from);
    size_t size = reader->window.size - (size_t)(from - reader->window_offset);
    size_t i = 0;
    for (; i + WAL_FRAME_HEADER_BYTES <= size; i += WAL_FRAME_ALIGN) {
        if (fixed64_decode(at + i + WAL_FRAME_SEGMENT) != reader->segment_id)
            continue;
        if (frame_header_decode(reader, at + i, from + i, next_sequence, reader->file_bytes, ret)) {
            *ret_found = true;
            break;
        }
    }
    return from + i;
}

/* Marks the tail as torn if a partial frame of this segment follows the last valid frame. */
static enum varve_status bad_place_look(struct wal_reader *reader, struct wal_tail *tail)
{
    uint64_t left = reader->file_bytes > tail->offset ? reader->file_bytes - tail->offset : 0;
    if (left < WAL_FRAME_SEGMENT + sizeof(uint64_t))
        return VARVE_OK;
    size_t size = left < WAL_FRAME_HEADER_BYTES ? (size_t)left : WAL_FRAME_HEADER_BYTES;
    enum varve_status status = window_load(reader, tail->offset, size);
    if (status != VARVE_OK)
        return status;
    const uint8_t *at = window_at(reader, tail->offset);
    if (fixed64_decode(at + WAL_FRAME_SEGMENT) != reader->segment_id)
        return VARVE_OK;
    struct frame_header header = {0};
    tail->kind = WAL_TAIL_TORN;
    tail->end_offset = tail->offset + size;
    if (size == WAL_FRAME_HEADER_BYTES &&
        frame_header_decode(reader, at, tail->offset, 0, reader->file_bytes, &header))
        tail->end_offset = header.frame.end_offset;
    return VARVE_OK;
}

/* Searches for a valid frame at or after *at, and sets *at to its offset. */
static enum varve_status frame_search(struct wal_reader *reader, uint64_t *at,
                                      uint64_t next_sequence, bool *ret_found,
                                      struct frame_header *ret)
{
    *ret_found = false;
    while (*at <= reader->file_bytes && reader->file_bytes - *at >= WAL_FRAME_HEADER_BYTES) {
        bool has_header = false;
        enum varve_status status = window_load(reader, *at, WAL_FRAME_HEADER_BYTES);
        if (status != VARVE_OK)
            return status;
        *at = window_search(reader, *at, next_sequence, &has_header, ret);
        if (!has_header)
            continue;
        status = frame_crc_stream(reader, ret, ret_found);
        if (status != VARVE_OK || *ret_found)
            return status;
        *at += WAL_FRAME_ALIGN;
    }
    return VARVE_OK;
}

enum varve_status wal_reader_classify_tail(struct wal_reader *reader, struct wal_tail *ret_tail)
{
    struct wal_tail tail = {.offset = reader->offset,
                            .end_offset = reader->offset,
                            .synced_offset = reader->synced_offset};
    struct frame_header header = {0};
    uint64_t next_sequence = reader->next_sequence, at = reader->offset;
    bool found = false;
    enum varve_status status = bad_place_look(reader, &tail);
    if (status == VARVE_OK)
        status = frame_search(reader, &at, next_sequence, &found, &header);
    while (status == VARVE_OK && found) {
        at = header.frame.end_offset;
        next_sequence = header.frame.first_sequence + header.frame.batch_count;
        tail.frames_dropped++;
        tail.end_offset = at > tail.end_offset ? at : tail.end_offset;
        if (header.frame.synced_offset > tail.synced_offset)
            tail.synced_offset = header.frame.synced_offset;
        status = frame_search(reader, &at, next_sequence, &found, &header);
    }
    if (status != VARVE_OK)
        return status;
    if (tail.frames_dropped != 0)
        tail.kind = tail.synced_offset > tail.offset ? WAL_TAIL_DAMAGED : WAL_TAIL_TORN;
    *ret_tail = tail;
    return VARVE_OK;
}

enum varve_status wal_reader_skip_damage(struct wal_reader *reader, uint64_t *ret_sequence)
{
    struct frame_header header = {0};
    uint64_t at = reader->offset;
    bool found = false;
    enum varve_status status = frame_search(reader, &at, reader->next_sequence, &found, &header);
    if (status != VARVE_OK)
        return status;
    found = found && header.frame.end_offset <= reader->limit;
    reader->offset = found ? at : reader->limit;
    *ret_sequence = found ? header.frame.first_sequence : 0;
    return found ? VARVE_OK : VARVE_END;
}

/* Recovers the salt of a damaged segment header. If no frame matches the stored salt, derives a
 * salt from the first frame's header, the only position that cannot hold user data. Even garbage
 * there yields a salt, so a second frame must confirm it. */
static enum varve_status salt_recover(struct wal_reader *reader)
{
    const size_t covered = sizeof reader->salt + WAL_FRAME_HEADER_CRC - WAL_FRAME_PAYLOAD_BYTES;
    struct frame_header header = {0};
    uint64_t at = reader->offset, stored = reader->salt;
    bool found = false;
    enum varve_status status = frame_search(reader, &at, 0, &found, &header);
    at = reader->offset + WAL_FRAME_HEADER_BYTES;
    if (status != VARVE_OK || found || reader->file_bytes < at)
        return status;
    status = window_load(reader, reader->offset, WAL_FRAME_HEADER_BYTES);
    if (status != VARVE_OK)
        return status;
    const uint8_t *first = window_at(reader, reader->offset);
    if (fixed64_decode(first + WAL_FRAME_SEGMENT) != reader->segment_id)
        return VARVE_OK;
    uint32_t crc = crc32c_unmask(fixed32_decode(first + WAL_FRAME_HEADER_CRC));
    reader->salt = crc32c_trace_back(crc ^ frame_header_crc(0, first), covered);
    status = frame_search(reader, &at, 0, &found, &header);
    if (!found)
        reader->salt = stored;
    return status;
}

enum varve_status wal_reader_open_damaged(struct wal_reader *reader, struct env *env,
                                          const char *path, uint64_t segment_id,
                                          uint64_t sealed_length, struct varve_error *ret_error)
{
    enum varve_status status = file_open(reader, env, path, segment_id, ret_error);
    reader->salvage = true;
    reader->sealed = sealed_length != 0;
    reader->limit = reader->sealed ? sealed_length : reader->file_bytes;
    if (status == VARVE_OK) {
        status = header_read(reader, ret_error);
        if (status == VARVE_IO)
            status =
                error_set_at(ret_error, VARVE_CORRUPT, path, 0, "the segment header is unreadable");
    }

    /* Replace a salt of all zeros or all ones by a random one. Such a salt can be guessed, so a
     * user's value may contain forged frames that match it. */
    enum varve_status recovered = VARVE_OK;
    if (status == VARVE_CORRUPT && (reader->salt == 0 || reader->salt == UINT64_MAX))
        recovered = env_random(env, &reader->salt, sizeof reader->salt);
    if (status == VARVE_CORRUPT && recovered == VARVE_OK)
        recovered = salt_recover(reader);

    status = recovered != VARVE_OK ? recovered : status;
    if (status != VARVE_OK && status != VARVE_CORRUPT)
        wal_reader_close(reader);
    return status;
}

enum varve_status wal_segment_has_frame(struct env *env, const char *path, uint64_t segment_id,
                                        bool thorough, bool *ret_has)
{
    struct wal_reader reader = {0};
    struct wal_frame frame = {0};
    struct wal_tail tail = {0};

    enum varve_status status = wal_reader_open(&reader, env, path, segment_id, 0, NULL);
    if (status == VARVE_CORRUPT && thorough) { /* any frame proves the header was written */
        uint64_t sequence = 0;
        status = wal_reader_open_damaged(&reader, env, path, segment_id, 0, NULL);
        if (status == VARVE_OK || status == VARVE_CORRUPT)
            status = wal_reader_skip_damage(&reader, &sequence);
        wal_reader_close(&reader);
        *ret_has = status == VARVE_OK;
        return status == VARVE_END ? VARVE_OK : status;
    }
    if (status == VARVE_CORRUPT || status == VARVE_NOT_FOUND) {
        *ret_has = false; /* no header of this segment: it was never initialized */
        return VARVE_OK;
    }
    if (status != VARVE_OK)
        return status;

    status = wal_reader_next(&reader, &frame);
    bool has = status == VARVE_OK;
    if (status == VARVE_END)
        status = thorough ? wal_reader_classify_tail(&reader, &tail) : VARVE_OK;
    wal_reader_close(&reader);
    if (status == VARVE_OK)
        *ret_has = has || tail.kind != WAL_TAIL_CLEAN;
    return status;
}
