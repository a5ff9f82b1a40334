/*
 * The write-ahead log: replay, preallocation, and the classification of a segment's tail. The tail
 * is what follows the last valid frame. It is clean, torn by a crash, or damaged.
 */
#include "format/wal_reader.h"
#include "format/wal_writer.h"

#include <stdio.h>

#include "base/crc32c.h"
#include "fault_env.h"
#include "format/entry.h"
#include "format/format_version.h"
#include "support.h"

#define STEP_BYTES KIB(64) /* the largest step by which the writer preallocates */
#define SEGMENT 7u
#define CREATED_MS 1000u

struct fixture {
    struct tmpdir dir;
    struct fault_env *fault;
    struct env *env;
    char path[TMPDIR_PATH_BYTES + 32];
    struct wal_writer writer;
};

/* Creates a segment without frames. */
static void fixture_open(struct fixture *f)
{
    memset(f, 0, sizeof *f);
    tmpdir_make(&f->dir);
    f->fault = fault_env_new(env_posix());
    f->env = fault_env_env(f->fault);
    snprintf(f->path, sizeof f->path, "%s", tmpdir_path(&f->dir, "000007.wal"));
    ck_ok(wal_writer_open(&f->writer, f->env, f->path, SEGMENT, CREATED_MS, STEP_BYTES,
                          FORMAT_VERSION));
}

static void fixture_close(struct fixture *f)
{
    wal_writer_close(&f->writer);
    ck_assert_uint_eq(fault_env_open_handles(f->fault), 0);
    fault_env_free(f->fault);
    tmpdir_remove(&f->dir);
}

struct frame {
    uint64_t sequence; /* of its first batch */
    size_t bytes;      /* of each batch */
    size_t batches;    /* 0 counts as 1 */
};

static enum varve_status write_frame(struct fixture *f, struct frame frame)
{
    static const uint8_t batch[2 * STEP_BYTES] = {'b'};
    const struct commit_time time = {.store_ms = 2000 + frame.sequence, .wall_ms = 1};
    const size_t batches = frame.batches != 0 ? frame.batches : 1;
    ck_ok(wal_writer_begin(&f->writer, frame.sequence, time));
    for (size_t i = 0; i < batches; i++)
        ck_ok(wal_writer_add(&f->writer, varve_slice_of(batch, frame.bytes)));
    return wal_writer_commit(&f->writer);
}

struct replay {
    size_t frames;
    enum varve_status end; /* what wal_reader_next returned after them */
    struct wal_tail tail;  /* only of a segment that is not sealed */
};

/* Replays the segment as one whose length the manifest has recorded. */
static struct replay replay_sealed_at(struct fixture *f, uint64_t sealed_length)
{
    struct replay result = {0};
    struct wal_reader reader;
    struct wal_frame frame;
    struct varve_error error = {0};
    ck_ok(wal_reader_open(&reader, f->env, f->path, SEGMENT, sealed_length, &error));
    while ((result.end = wal_reader_next(&reader, &frame)) == VARVE_OK)
        result.frames++;
    ck_assert_uint_eq(reader.frames, result.frames);
    if (sealed_length == NOT_SEALED)
        ck_ok(wal_reader_classify_tail(&reader, &result.tail));
    wal_reader_close(&reader);
    return result;
}

static struct replay replay(struct fixture *f)
{
    return replay_sealed_at(f, NOT_SEALED);
}

static void damage_byte(struct fixture *f, uint64_t offset)
{
    struct env_file *file = NULL;
    uint8_t byte = 0;
    size_t size = 0;
    ck_ok(env_open(f->env, f->path, ENV_OPEN_WRITE, &file));
    ck_ok(env_file_read(file, offset, &byte, 1, &size));
    byte ^= 0x40;
    ck_ok(env_file_write(file, offset, varve_slice_of(&byte, 1)));
    ck_ok(env_file_close(file));
}

/* Replay */

TEST(frame_and_sync_marker_are_replayed_as_they_were_written)
{
    static const char *const batches[] = {"first", "", "third"};
    const uint64_t sequence = 5, next_sequence = sequence + COUNT_OF(batches);
    const struct commit_time time = {.store_ms = 2005, .wall_ms = 1};
    struct fixture f;
    fixture_open(&f);
    ck_ok(wal_writer_begin(&f.writer, sequence, time));
    for (size_t i = 0; i < COUNT_OF(batches); i++)
        ck_ok(wal_writer_add(&f.writer, varve_slice_str(batches[i])));
    ck_ok(wal_writer_commit(&f.writer));
    const uint64_t frame_end = f.writer.offset;
    ck_ok(wal_writer_sync(&f.writer));
    ck_ok(wal_writer_begin(&f.writer, next_sequence, time)); /* without batches: a sync marker */
    ck_ok(wal_writer_commit(&f.writer));

    /* The frame follows the header, which was all that had been synced before it. */
    struct wal_reader reader;
    struct wal_frame frame = {0};
    ck_ok(wal_reader_open(&reader, f.env, f.path, SEGMENT, NOT_SEALED, NULL));
    ck_ok(wal_reader_next(&reader, &frame));
    ck_assert_uint_eq(frame.offset, WAL_HEADER_BLOCK_BYTES);
    ck_assert_uint_eq(frame.synced_offset, WAL_HEADER_BLOCK_BYTES);
    ck_assert_uint_eq(frame.end_offset, frame_end);
    ck_assert_uint_eq(frame.first_sequence, sequence);
    ck_assert_uint_eq(frame.time.store_ms, time.store_ms);
    ck_assert_uint_eq(frame.batch_count, COUNT_OF(batches));
    struct varve_slice rest = frame.payload, batch;
    for (size_t i = 0; i < COUNT_OF(batches); i++) {
        ck_ok(wal_frame_next_batch(&rest, &batch));
        ck_slice_eq(batch, varve_slice_str(batches[i]));
    }
    ck_status(wal_frame_next_batch(&rest, &batch), VARVE_END);
    ck_assert_uint_eq(reader.next_sequence, next_sequence);

    /* The sync marker records that the frame was synced. */
    ck_ok(wal_reader_next(&reader, &frame));
    ck_assert_uint_eq(frame.batch_count, 0);
    ck_assert_uint_eq(frame.synced_offset, frame_end);

    /* Nothing follows. */
    struct wal_tail tail = {0};
    ck_status(wal_reader_next(&reader, &frame), VARVE_END);
    ck_ok(wal_reader_classify_tail(&reader, &tail));
    ck_assert_int_eq(tail.kind, WAL_TAIL_CLEAN);
    ck_assert_uint_eq(tail.offset, f.writer.offset);
    ck_assert_uint_eq(tail.end_offset, tail.offset);
    ck_assert_uint_eq(tail.synced_offset, frame_end);
    wal_reader_close(&reader);
    fixture_close(&f);
}

TEST(batch_or_length_that_extends_beyond_the_payload_is_corrupt)
{
    static const uint8_t payload[] = {9, 0, 0, 0, 'a'}; /* claims 9 bytes, but has one */
    struct varve_slice short_batch = varve_slice_of(payload, sizeof payload);
    struct varve_slice short_length = varve_slice_of(payload, WAL_BATCH_PREFIX_BYTES - 1);
    struct varve_slice batch = {0};

    ck_status(wal_frame_next_batch(&short_batch, &batch), VARVE_CORRUPT);
    ck_status(wal_frame_next_batch(&short_length, &batch), VARVE_CORRUPT);
}

/* The reader's buffer has 1 MiB, and the frames grow from 128 KiB to more than 3 MiB. */
TEST(frames_larger_than_the_read_buffer_are_replayed_and_found_after_damage)
{
    const size_t frames = 29;
    struct fixture f;
    fixture_open(&f);
    for (size_t i = 1; i <= frames; i++)
        ck_ok(
            write_frame(&f, (struct frame){.sequence = i * 100, .bytes = KIB(128), .batches = i}));

    const struct replay intact = replay(&f);
    ck_assert_uint_eq(intact.frames, frames);
    ck_status(intact.end, VARVE_END);
    ck_assert_int_eq(intact.tail.kind, WAL_TAIL_CLEAN);

    /* The search for valid frames in the tail must read them in several parts, too. */
    damage_byte(&f, WAL_HEADER_BLOCK_BYTES); /* in the first frame */
    const struct replay damaged = replay(&f);
    ck_assert_uint_eq(damaged.frames, 0);
    ck_assert_int_eq(damaged.tail.kind, WAL_TAIL_TORN); /* nothing was synced */
    ck_assert_uint_eq(damaged.tail.frames_dropped, frames - 1);
    ck_assert_uint_eq(damaged.tail.end_offset, f.writer.offset);
    fixture_close(&f);
}

/* The file gets a new salt. So its old frames are invalid, even if they have the same segment id
 * and their sequence numbers continue those of the new frames. */
TEST(old_frames_of_a_recycled_segment_are_not_replayed)
{
    struct fixture f;
    fixture_open(&f);
    ck_ok(wal_writer_extend(&f.writer, STEP_BYTES - f.writer.offset));
    for (uint64_t sequence = 1; sequence <= 20; sequence++)
        ck_ok(write_frame(&f, (struct frame){.sequence = sequence, .bytes = 100}));
    ck_ok(wal_writer_sync(&f.writer));
    wal_writer_close(&f.writer);

    ck_ok(wal_writer_open(&f.writer, f.env, f.path, SEGMENT, CREATED_MS + 2000, STEP_BYTES / 2,
                          FORMAT_VERSION));
    ck_assert_uint_eq(f.writer.written_until, STEP_BYTES); /* the file keeps its size */
    ck_ok(write_frame(&f, (struct frame){.sequence = 1, .bytes = 100}));

    const struct replay result = replay(&f);
    ck_assert_uint_eq(result.frames, 1);
    ck_status(result.end, VARVE_END);
    ck_assert_uint_eq(result.tail.frames_dropped, 0);
    /* The tail counts as torn, because it begins with an old frame header with this segment id. */
    ck_assert_int_eq(result.tail.kind, WAL_TAIL_TORN);
    fixture_close(&f);
}

/* A segment is sealed when the manifest records its length. */
TEST(sealed_segment_must_have_valid_frames_up_to_exactly_its_length)
{
    struct fixture f;
    fixture_open(&f);
    ck_ok(write_frame(&f, (struct frame){.sequence = 1, .bytes = 100}));
    const uint64_t first_end = f.writer.offset;
    ck_ok(write_frame(&f, (struct frame){.sequence = 2, .bytes = 100}));
    const uint64_t second_end = f.writer.offset;
    const struct {
        const char *name;
        uint64_t length;
        struct replay expected;
    } seals[] = {
        {"before all frames", WAL_HEADER_BLOCK_BYTES, {.frames = 0, .end = VARVE_END}},
        {"between the frames", first_end, {.frames = 1, .end = VARVE_END}},
        {"within a frame", first_end + WAL_FRAME_ALIGN, {.frames = 1, .end = VARVE_CORRUPT}},
        {"at the end", second_end, {.frames = 2, .end = VARVE_END}},
        {"beyond the end", second_end + WAL_FRAME_ALIGN, {.frames = 2, .end = VARVE_CORRUPT}},
    };

    for (size_t i = 0; i < COUNT_OF(seals); i++) {
        const struct replay result = replay_sealed_at(&f, seals[i].length);

        ck_assert_msg(
            result.frames == seals[i].expected.frames && result.end == seals[i].expected.end,
            "%s: %zu frames, %s", seals[i].name, result.frames, varve_status_name(result.end));
    }
    fixture_close(&f);
}

TEST(segment_with_an_impossible_sealed_length_is_not_opened)
{
    struct fixture f;
    fixture_open(&f);
    ck_ok(write_frame(&f, (struct frame){.sequence = 1, .bytes = 100}));
    const uint64_t beyond_file = STEP_BYTES + WAL_FRAME_ALIGN, unaligned = f.writer.offset + 1;
    const uint64_t within_header = WAL_FRAME_ALIGN;
    struct wal_reader reader;
    struct varve_error error = {0};

    ck_status(wal_reader_open(&reader, f.env, f.path, SEGMENT, beyond_file, &error), VARVE_CORRUPT);
    ck_assert_str_eq(error.path, f.path);
    ck_status(wal_reader_open(&reader, f.env, f.path, SEGMENT, unaligned, &error), VARVE_CORRUPT);
    ck_status(wal_reader_open(&reader, f.env, f.path, SEGMENT, within_header, &error),
              VARVE_CORRUPT);
    fixture_close(&f);
}

TEST(segment_that_is_missing_or_has_another_id_is_not_opened)
{
    struct fixture f;
    struct wal_reader reader;
    struct varve_error error = {0};
    fixture_open(&f);

    ck_status(wal_reader_open(&reader, f.env, f.path, SEGMENT + 1, NOT_SEALED, &error),
              VARVE_CORRUPT);
    ck_status(wal_reader_open(&reader, f.env, "/nonexistent/7.wal", SEGMENT, NOT_SEALED, &error),
              VARVE_NOT_FOUND);
    fixture_close(&f);
}

TEST(segment_of_a_newer_format_version_is_unsupported)
{
    struct fixture f;
    struct buf content = {0};
    fixture_open(&f);
    support_file_read(f.path, &content);
    fixed32_encode(content.data + WAL_HEADER_VERSION, FORMAT_VERSION + 1);
    fix_crc_after(content.data, WAL_HEADER_CRC);
    support_file_write(f.path, buf_slice(&content));

    struct wal_reader reader;
    struct varve_error error = {0};
    ck_status(wal_reader_open(&reader, f.env, f.path, SEGMENT, NOT_SEALED, &error),
              VARVE_UNSUPPORTED);

    ck_assert_uint_eq(error.offset, WAL_HEADER_VERSION);
    buf_deinit(&content);
    fixture_close(&f);
}

/* The tail */

static const struct sync_point {
    const char *name;
    uint64_t synced_frames; /* 0: there is no sync */
    enum wal_tail_kind tail;
} sync_points[] = {
    {"nothing was synced", 0, WAL_TAIL_TORN},
    {"only the frame before it was synced", 1, WAL_TAIL_TORN},
    {"the next frame says that it was synced", 2, WAL_TAIL_DAMAGED},
    {"only the last frame says that it was synced", 3, WAL_TAIL_DAMAGED},
};

/* A crash can tear only what was not synced. Each byte of the second of four frames is damaged in
 * turn. */
TEST_EACH(bad_frame_is_damage_only_if_a_later_frame_shows_that_it_was_synced, sync, sync_points)
{
    enum { FRAMES = 4, BAD_FRAME = 2, BATCH_BYTES = 50 };
    struct fixture f;
    fixture_open(&f);
    uint64_t bad_offset = 0;
    for (uint64_t number = 1; number <= FRAMES; number++) {
        if (number == BAD_FRAME)
            bad_offset = f.writer.offset;
        ck_ok(write_frame(&f, (struct frame){.sequence = number, .bytes = BATCH_BYTES}));
        if (number == sync->synced_frames)
            ck_ok(wal_writer_sync(&f.writer));
    }

    for (uint64_t at = 0; at < WAL_FRAME_HEADER_BYTES + WAL_BATCH_PREFIX_BYTES + BATCH_BYTES;
         at++) {
        damage_byte(&f, bad_offset + at);
        const struct replay result = replay(&f);
        damage_byte(&f, bad_offset + at); /* flips the same bit back */

        ck_assert_int_eq(result.tail.kind, sync->tail);
        ck_assert_uint_eq(result.frames, BAD_FRAME - 1);
        ck_status(result.end, VARVE_END);
        ck_assert_uint_eq(result.tail.offset, bad_offset);
        ck_assert_uint_eq(result.tail.end_offset, f.writer.offset);
        ck_assert_uint_eq(result.tail.frames_dropped, FRAMES - BAD_FRAME);
    }
    fixture_close(&f);
}

TEST(tail_of_a_bad_last_frame_reaches_as_far_as_that_frame_can_be_recognized)
{
    struct fixture f;
    fixture_open(&f);
    ck_ok(write_frame(&f, (struct frame){.sequence = 1, .bytes = 50}));
    const uint64_t last_frame = f.writer.offset;
    ck_ok(write_frame(&f, (struct frame){.sequence = 2, .bytes = 50}));

    /* With only its payload damaged, the header still gives its length. */
    damage_byte(&f, last_frame + WAL_FRAME_HEADER_BYTES + 10);
    struct replay result = replay(&f);
    ck_assert_uint_eq(result.frames, 1);
    ck_assert_int_eq(result.tail.kind, WAL_TAIL_TORN);
    ck_assert_uint_eq(result.tail.end_offset, f.writer.offset);

    /* With its header damaged too, the segment id still shows that a frame began there. */
    damage_byte(&f, last_frame + WAL_FRAME_SEQUENCE);
    result = replay(&f);
    ck_assert_uint_eq(result.frames, 1);
    ck_assert_int_eq(result.tail.kind, WAL_TAIL_TORN);
    ck_assert_uint_eq(result.tail.end_offset, last_frame + WAL_FRAME_HEADER_BYTES);

    /* Without the segment id, no trace of it is left. */
    damage_byte(&f, last_frame + WAL_FRAME_SEGMENT);
    result = replay(&f);
    ck_assert_uint_eq(result.frames, 1);
    ck_assert_int_eq(result.tail.kind, WAL_TAIL_CLEAN);
    ck_assert_uint_eq(result.tail.end_offset, last_frame);
    fixture_close(&f);
}

/* Writes a sync marker into `frame` that is right in all but the salt of its checksums. */
static void forge_sync_marker(uint8_t frame[WAL_FRAME_HEADER_BYTES], uint64_t synced_offset)
{
    const size_t first = WAL_FRAME_PAYLOAD_BYTES; /* both checksums begin at this field */
    fixed64_encode(frame + WAL_FRAME_SEGMENT, SEGMENT);
    fixed64_encode(frame + WAL_FRAME_SEQUENCE, 50); /* after all true frames */
    fixed64_encode(frame + WAL_FRAME_SYNCED, synced_offset);
    fix_crc_after(frame + first, WAL_FRAME_HEADER_CRC - first);
    const uint32_t crc = crc32c_extend(0, frame + first, WAL_FRAME_HEADER_BYTES - first);
    fixed32_encode(frame + WAL_FRAME_CRC, crc32c_mask(crc));
}

/* A client stores a value that looks like a frame, and claims that the frame around it was synced.
 * If that were believed, a torn write would count as damage. The client does not know the salt. */
TEST(value_cannot_forge_a_frame)
{
    enum { PADDING = WAL_FRAME_ALIGN - WAL_BATCH_PREFIX_BYTES }; /* aligns the forged frame */
    struct fixture f;
    fixture_open(&f);
    ck_ok(write_frame(&f, (struct frame){.sequence = 1, .bytes = 40}));
    const uint64_t outer_frame = f.writer.offset;
    uint8_t value[PADDING + WAL_FRAME_HEADER_BYTES] = {0};
    forge_sync_marker(value + PADDING, /* synced_offset */ outer_frame + WAL_FRAME_ALIGN);
    ck_ok(wal_writer_begin(&f.writer, /* sequence */ 2, (struct commit_time){.wall_ms = 1}));
    ck_ok(wal_writer_add(&f.writer, varve_slice_of(value, sizeof value)));
    ck_ok(wal_writer_commit(&f.writer));

    damage_byte(&f, outer_frame);
    const struct replay result = replay(&f);

    ck_assert_uint_eq(result.frames, 1);
    ck_assert_int_eq(result.tail.kind, WAL_TAIL_TORN);
    ck_assert_uint_eq(result.tail.frames_dropped, 0);
    fixture_close(&f);
}

TEST(frame_that_reuses_a_sequence_number_ends_the_log)
{
    struct fixture f;
    fixture_open(&f);
    ck_ok(write_frame(&f, (struct frame){.sequence = 10, .bytes = 40, .batches = 2})); /* and 11 */
    ck_ok(write_frame(&f, (struct frame){.sequence = 11, .bytes = 40}));
    ck_ok(write_frame(&f, (struct frame){.sequence = 12, .bytes = 40}));

    const struct replay result = replay(&f);

    ck_assert_uint_eq(result.frames, 1);
    ck_status(result.end, VARVE_END);
    ck_assert_int_eq(result.tail.kind, WAL_TAIL_TORN);
    ck_assert_uint_eq(result.tail.frames_dropped, 1); /* the third, which is valid in itself */
    fixture_close(&f);
}

/* A frame records how far the file was synced before it was written. */
TEST(frame_that_claims_a_sync_beyond_its_own_start_is_invalid)
{
    struct fixture f;
    fixture_open(&f);
    ck_ok(write_frame(&f, (struct frame){.sequence = 1, .bytes = 40}));
    f.writer.synced_offset = f.writer.offset + WAL_FRAME_ALIGN;
    ck_ok(write_frame(&f, (struct frame){.sequence = 2, .bytes = 40}));

    const struct replay result = replay(&f);

    ck_assert_uint_eq(result.frames, 1);
    ck_assert_uint_eq(result.tail.frames_dropped, 0); /* it is not valid in the tail either */
    fixture_close(&f);
}

/* Preallocation */

enum syncing { NEVER_SYNCED, EACH_SYNCED };

/* Writes small frames until the file grows, and returns its new size. */
static uint64_t write_until_file_grows(struct fixture *f, enum syncing syncing)
{
    const uint64_t before = f->writer.written_until;
    while (f->writer.written_until == before) {
        ck_ok(write_frame(f, (struct frame){.sequence = f->writer.offset, .bytes = 400}));
        if (syncing == EACH_SYNCED)
            ck_ok(wal_writer_sync(&f->writer));
    }
    return f->writer.written_until;
}

/* Usually the file doubles. But growth makes the next sync write metadata too, so a writer that
 * syncs each small frame jumps to 256 KiB (SYNCED_FILE_BYTES_MIN in wal_writer.c). */
TEST(small_synced_frames_preallocate_more_until_a_trim)
{
    struct fixture f;
    fixture_open(&f);
    f.writer.zero_step_bytes = MIB(1); /* no limit at these sizes */
    ck_assert_uint_eq(write_until_file_grows(&f, NEVER_SYNCED), 2 * WAL_BYTES_MIN);

    ck_assert_uint_eq(write_until_file_grows(&f, EACH_SYNCED), KIB(256));

    /* The frames just exceed 2 * WAL_BYTES_MIN, and a trim rounds that up to the next multiple. */
    const uint64_t trimmed_bytes = 3 * WAL_BYTES_MIN;
    wal_writer_trim(&f.writer);
    ck_assert_uint_eq(f.writer.written_until, trimmed_bytes);
    ck_assert_uint_eq(write_until_file_grows(&f, EACH_SYNCED), 2 * trimmed_bytes);
    fixture_close(&f);
}

TEST(file_doubles_when_a_frame_does_not_fit_or_grows_to_the_end_of_a_larger_frame)
{
    struct fixture f;
    fixture_open(&f);
    ck_assert_uint_eq(f.writer.written_until, WAL_BYTES_MIN);

    /* Because of the headers, neither of these frames fits. */
    ck_ok(write_frame(&f, (struct frame){.sequence = 1, .bytes = WAL_BYTES_MIN}));
    ck_assert_uint_eq(f.writer.written_until, 2 * WAL_BYTES_MIN);
    ck_ok(write_frame(&f, (struct frame){.sequence = 2, .bytes = WAL_BYTES_MIN}));
    ck_assert_uint_eq(f.writer.written_until, 4 * WAL_BYTES_MIN);

    /* A trim rounds the end of the frames up to a multiple of WAL_BYTES_MIN. */
    wal_writer_trim(&f.writer);
    ck_assert_uint_eq(f.writer.written_until, 3 * WAL_BYTES_MIN);

    /* A frame that is larger than a step of preallocation gets just the space that it needs. */
    uint64_t file_bytes = 0;
    ck_ok(write_frame(&f, (struct frame){.sequence = 3, .bytes = 2 * STEP_BYTES}));
    ck_assert_uint_eq(f.writer.written_until, f.writer.offset);
    ck_ok(env_file_size(f.writer.file, &file_bytes));
    ck_assert_uint_eq(file_bytes, f.writer.written_until);
    ck_assert_uint_eq(replay(&f).frames, 3);
    fixture_close(&f);
}

/* Failures */

/* The first frame is so large that the file ends with it, so the second needs preallocation. */
TEST(full_disk_during_preallocation_fails_the_frame_but_leaves_the_log_intact)
{
    const size_t second_bytes = KIB(8);
    struct fixture f;
    fixture_open(&f);
    ck_ok(write_frame(&f, (struct frame){.sequence = 1, .bytes = STEP_BYTES - second_bytes}));
    const uint64_t end_before = f.writer.offset;
    const struct fault_rule disk_is_full = {.operations = FAULT_WRITE,
                                            .nth_call = 1,
                                            .is_permanent = true,
                                            .status = VARVE_NO_SPACE,
                                            .short_write = true};
    fault_env_set_rule(f.fault, &disk_is_full);

    ck_status(write_frame(&f, (struct frame){.sequence = 2, .bytes = second_bytes}),
              VARVE_NO_SPACE);

    ck_assert(!f.writer.damaged);
    ck_assert_uint_eq(f.writer.offset, end_before);
    fault_env_set_rule(f.fault, NULL);
    ck_assert_uint_eq(replay(&f).frames, 1);
    fixture_close(&f);
}

/* The first frame is so large that the file ends with it, so the second needs preallocation. */
TEST(frame_that_failed_for_lack_of_space_can_be_written_again)
{
    const struct frame second = {.sequence = 2, .bytes = KIB(8)};
    struct fixture f;
    fixture_open(&f);
    ck_ok(write_frame(&f, (struct frame){.sequence = 1, .bytes = STEP_BYTES - second.bytes}));
    const struct fault_rule disk_is_full_once = {
        .operations = FAULT_WRITE, .nth_call = 1, .status = VARVE_NO_SPACE, .short_write = true};
    fault_env_set_rule(f.fault, &disk_is_full_once);
    ck_status(write_frame(&f, second), VARVE_NO_SPACE);

    ck_ok(write_frame(&f, second));
    ck_ok(write_frame(&f, (struct frame){.sequence = 3, .bytes = 10}));

    const struct replay result = replay(&f);
    ck_assert_uint_eq(result.frames, 3);
    ck_assert_int_eq(result.tail.kind, WAL_TAIL_CLEAN);
    fixture_close(&f);
}

static const struct write_failure {
    const char *name;
    unsigned operation;
    enum varve_status status;
    size_t batch_bytes;
} write_failures[] = {
    {"no space for the frame", FAULT_WRITE, VARVE_NO_SPACE, 100},
    {"I/O error in the frame", FAULT_WRITE, VARVE_IO, 100},
    {"I/O error in preallocation", FAULT_WRITE, VARVE_IO, STEP_BYTES},
    {"I/O error in the sync", FAULT_SYNC, VARVE_IO, 100},
};

/* The content of the file is then unknown, so no frame may follow. */
TEST_EACH(failed_write_or_sync_marks_the_writer_as_damaged, failure, write_failures)
{
    struct fixture f;
    fixture_open(&f);
    const struct fault_rule rule = {
        .operations = failure->operation, .nth_call = 1, .status = failure->status};
    fault_env_set_rule(f.fault, &rule);

    enum varve_status status =
        write_frame(&f, (struct frame){.sequence = 1, .bytes = failure->batch_bytes});
    if (status == VARVE_OK)
        status = wal_writer_sync(&f.writer);

    ck_status(status, failure->status);
    ck_assert(f.writer.damaged);
    ck_assert_uint_eq(f.writer.synced_offset, WAL_HEADER_BLOCK_BYTES); /* still only the header */
    fixture_close(&f);
}

/* The first call fails, then the second, and so on, until the writer makes fewer calls. */
TEST(creating_a_segment_reports_any_failed_call_and_leaves_no_file_open)
{
    struct fixture f;
    fixture_open(&f);
    const size_t handles_of_fixture = 1;

    for (uint64_t call = 1;; call++) {
        const struct fault_rule rule = {
            .operations = FAULT_ANY & ~(unsigned)FAULT_CLOSE, .nth_call = call, .status = VARVE_IO};
        const uint64_t new_id = SEGMENT + call;
        char name[32];
        snprintf(name, sizeof name, "%06u.wal", (unsigned)new_id);
        struct wal_writer writer = {0};
        fault_env_set_rule(f.fault, &rule);
        const enum varve_status status =
            wal_writer_open(&writer, f.env, tmpdir_path(&f.dir, name), new_id, CREATED_MS,
                            3 * STEP_BYTES, FORMAT_VERSION);

        ck_assert_uint_eq(fault_env_selected_calls(f.fault), status == VARVE_OK ? 0 : 1);
        wal_writer_close(&writer);
        ck_assert_uint_eq(fault_env_open_handles(f.fault), handles_of_fixture);
        if (status == VARVE_OK)
            break;
        ck_status(status, VARVE_IO);
    }

    fault_env_set_rule(f.fault, NULL);
    fixture_close(&f);
}

/* All calls fail from the first on, then from the second, and so on, until the replay makes fewer.
 * An I/O error must never pass for the end of the log. */
TEST(replay_reports_any_failed_call_and_leaves_no_file_open)
{
    struct fixture f;
    fixture_open(&f);
    const size_t handles_of_fixture = 1;
    for (uint64_t sequence = 1; sequence <= 3; sequence++)
        ck_ok(write_frame(&f, (struct frame){.sequence = sequence, .bytes = 50}));

    for (uint64_t call = 1;; call++) {
        const struct fault_rule rule = {.operations = FAULT_READ | FAULT_SIZE | FAULT_OPEN,
                                        .nth_call = call,
                                        .is_permanent = true,
                                        .status = VARVE_IO};
        fault_env_set_rule(f.fault, &rule);
        struct wal_reader reader;
        struct wal_frame frame;
        struct wal_tail tail = {0};
        enum varve_status status =
            wal_reader_open(&reader, f.env, f.path, SEGMENT, NOT_SEALED, NULL);
        while (status == VARVE_OK)
            status = wal_reader_next(&reader, &frame);
        if (status == VARVE_END)
            status = wal_reader_classify_tail(&reader, &tail);
        wal_reader_close(&reader);

        ck_assert_uint_eq(fault_env_open_handles(f.fault), handles_of_fixture);
        ck_status(status, fault_env_selected_calls(f.fault) != 0 ? VARVE_IO : VARVE_OK);
        if (status == VARVE_OK)
            break;
    }

    fault_env_set_rule(f.fault, NULL);
    fixture_close(&f);
}
