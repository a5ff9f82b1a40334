/* The write-ahead log: replay, and the classification of a segment's tail. */
#include "format/wal_reader.h"
#include "format/wal_writer.h"

#include <stdio.h>

#include "base/crc32c.h"
#include "fault_env.h"
#include "format/entry.h"
#include "format/version.h"
#include "support.h"

#define STEP_BYTES 65536u
#define SEGMENT 7u

struct fixture {
    struct tmpdir dir;
    struct fault_env *fault;
    struct env *env;
    char path[TMPDIR_PATH_BYTES + 32];
    struct wal_writer writer;
};

static void fixture_open(struct fixture *f)
{
    memset(f, 0, sizeof *f);
    tmpdir_make(&f->dir);
    f->fault = fault_env_new(env_posix());
    f->env = fault_env_env(f->fault);
    snprintf(f->path, sizeof f->path, "%s", tmpdir_path(&f->dir, "000007.wal"));
    ck_ok(wal_writer_open(&f->writer, f->env, f->path, SEGMENT, 1000, STEP_BYTES, FORMAT_VERSION));
}

static void fixture_close(struct fixture *f)
{
    wal_writer_close(&f->writer);
    ck_assert_uint_eq(fault_env_open_handles(f->fault), 0);
    fault_env_free(f->fault);
    tmpdir_remove(&f->dir);
}

static enum varve_status frame_put(struct wal_writer *writer, uint64_t sequence, size_t batches,
                                   size_t batch_bytes)
{
    static const uint8_t fill[STEP_BYTES * 2] = {'b'};
    ck_ok(wal_writer_begin(writer, sequence, (struct commit_time){2000 + sequence, 1}));
    for (size_t i = 0; i < batches; i++)
        ck_ok(wal_writer_add(writer, varve_slice_of(fill, batch_bytes)));
    return wal_writer_commit(writer);
}

/* Replays the log and returns the number of frames. Stores the status that ended the replay in
 * `ret_end`, and the classified tail in `ret_tail` unless that is NULL. */
static size_t replay(struct fixture *f, uint64_t sealed, struct wal_tail *ret_tail,
                     enum varve_status *ret_end)
{
    struct wal_reader reader;
    struct wal_frame frame;
    struct varve_error error = {0};
    ck_ok(wal_reader_open(&reader, f->env, f->path, SEGMENT, sealed, &error));
    size_t frames = 0;
    enum varve_status status;
    while ((status = wal_reader_next(&reader, &frame)) == VARVE_OK)
        frames++;
    *ret_end = status;
    ck_assert_uint_eq(reader.frames, frames);
    if (ret_tail != NULL)
        ck_ok(wal_reader_classify_tail(&reader, ret_tail));
    wal_reader_close(&reader);
    return frames;
}

static void bytes_change(struct fixture *f, uint64_t offset, struct varve_slice bytes)
{
    struct env_file *file = NULL;
    ck_ok(env_open(f->env, f->path, ENV_OPEN_WRITE, &file));
    ck_ok(env_file_write(file, offset, bytes));
    ck_ok(env_file_close(file));
}

static void byte_flip(struct fixture *f, uint64_t offset)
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

TEST(round_trip)
{
    struct fixture f;
    fixture_open(&f);
    ck_ok(wal_writer_begin(&f.writer, 5, (struct commit_time){2005, 1}));
    ck_ok(wal_writer_add(&f.writer, varve_slice_str("first")));
    ck_ok(wal_writer_add(&f.writer, varve_slice_str("")));
    ck_ok(wal_writer_add(&f.writer, varve_slice_str("third")));
    ck_ok(wal_writer_commit(&f.writer));
    uint64_t end_of_first = f.writer.offset;
    ck_ok(wal_writer_sync(&f.writer));
    ck_ok(frame_put(&f.writer, 8, 0, 0));

    struct wal_reader reader;
    struct wal_frame frame = {0};
    struct varve_slice rest, batch;
    struct varve_error error = {0};
    ck_ok(wal_reader_open(&reader, f.env, f.path, SEGMENT, 0, &error));
    ck_ok(wal_reader_next(&reader, &frame));
    ck_assert_uint_eq(frame.offset, WAL_HEADER_BLOCK_BYTES);
    ck_assert_uint_eq(frame.end_offset, end_of_first);
    ck_assert_uint_eq(frame.first_sequence, 5);
    ck_assert_uint_eq(frame.time.store_ms, 2005);
    ck_assert_uint_eq(frame.synced_offset, WAL_HEADER_BLOCK_BYTES);
    ck_assert_uint_eq(frame.batch_count, 3);
    rest = frame.payload;
    ck_ok(wal_frame_next_batch(&rest, &batch));
    ck_slice_eq(batch, varve_slice_str("first"));
    ck_ok(wal_frame_next_batch(&rest, &batch));
    ck_slice_eq(batch, varve_slice_str(""));
    ck_ok(wal_frame_next_batch(&rest, &batch));
    ck_slice_eq(batch, varve_slice_str("third"));
    ck_status(wal_frame_next_batch(&rest, &batch), VARVE_END);
    ck_assert_uint_eq(reader.next_sequence, 8);
    ck_ok(wal_reader_next(&reader, &frame));
    ck_assert_uint_eq(frame.batch_count, 0);
    ck_assert_uint_eq(frame.synced_offset, end_of_first);
    ck_status(wal_reader_next(&reader, &frame), VARVE_END);
    struct wal_tail tail = {0};
    ck_ok(wal_reader_classify_tail(&reader, &tail));
    ck_assert_int_eq(tail.kind, WAL_TAIL_CLEAN);
    ck_assert_uint_eq(tail.offset, f.writer.offset);
    ck_assert_uint_eq(tail.end_offset, tail.offset);
    ck_assert_uint_eq(tail.synced_offset, end_of_first);
    wal_reader_close(&reader);
    fixture_close(&f);
}

TEST(batch_lengths_are_checked)
{
    static const uint8_t payload[] = {9, 0, 0, 0, 'a'};
    struct varve_slice rest = varve_slice_of(payload, sizeof payload), batch = {0};
    ck_status(wal_frame_next_batch(&rest, &batch), VARVE_CORRUPT);
    rest = varve_slice_of(payload, 3);
    ck_status(wal_frame_next_batch(&rest, &batch), VARVE_CORRUPT);
}

/* Writes small frames until the file grows, and returns its new size. */
static uint64_t size_after_growth(struct wal_writer *writer, bool sync)
{
    const uint64_t before = writer->written_until;
    while (writer->written_until == before) {
        ck_ok(frame_put(writer, writer->offset, 1, 400));
        if (sync)
            ck_ok(wal_writer_sync(writer));
    }
    return writer->written_until;
}

TEST(small_synced_frames_preallocate_more_until_a_trim)
{
    struct fixture f;
    fixture_open(&f);
    f.writer.zero_step_bytes = 1 << 20;
    ck_assert_uint_eq(size_after_growth(&f.writer, false), 32 << 10);
    ck_assert_uint_eq(size_after_growth(&f.writer, true), 256 << 10);
    wal_writer_trim(&f.writer);
    ck_assert_uint_eq(f.writer.written_until, 48 << 10);
    ck_assert_uint_eq(size_after_growth(&f.writer, true), 96 << 10);
    fixture_close(&f);
}

TEST(large_frames_and_zero_fill)
{
    struct fixture f;
    fixture_open(&f);
    ck_assert_uint_eq(f.writer.written_until, WAL_BYTES_MIN);
    ck_ok(frame_put(&f.writer, 1, 1, WAL_BYTES_MIN));
    ck_assert_uint_eq(f.writer.written_until, 2 * WAL_BYTES_MIN); /* the file size doubles */
    ck_ok(frame_put(&f.writer, 2, 1, WAL_BYTES_MIN));
    ck_assert_uint_eq(f.writer.written_until, 4 * WAL_BYTES_MIN);
    wal_writer_trim(&f.writer);
    ck_assert_uint_eq(f.writer.written_until, 3 * WAL_BYTES_MIN);
    ck_ok(frame_put(&f.writer, 3, 1, 2 * STEP_BYTES)); /* larger than a preallocation step */
    ck_assert_uint_eq(f.writer.written_until, f.writer.offset);
    uint64_t bytes = 0;
    ck_ok(env_file_size(f.writer.file, &bytes));
    ck_assert_uint_eq(bytes, f.writer.written_until);
    /* Most of these frames are larger than the reader's buffer. */
    for (uint64_t i = 4; i < 30; i++)
        ck_ok(frame_put(&f.writer, i * 100, i, STEP_BYTES * 2));
    struct wal_tail tail = {0};
    enum varve_status end = VARVE_OK;
    ck_assert_uint_eq(replay(&f, 0, &tail, &end), 29);
    ck_status(end, VARVE_END);
    ck_assert_int_eq(tail.kind, WAL_TAIL_CLEAN);
    /* The search for valid frames in the tail must read these large frames in several parts. */
    byte_flip(&f, WAL_HEADER_BLOCK_BYTES);
    ck_assert_uint_eq(replay(&f, 0, &tail, &end), 0);
    ck_assert_int_eq(tail.kind, WAL_TAIL_TORN);
    ck_assert_uint_eq(tail.frames_dropped, 28);
    ck_assert_uint_eq(tail.end_offset, f.writer.offset);
    fixture_close(&f);
}

TEST(recycled_segment)
{
    struct fixture f;
    fixture_open(&f);
    ck_ok(wal_writer_extend(&f.writer, STEP_BYTES - f.writer.offset));
    for (uint64_t i = 1; i <= 20; i++)
        ck_ok(frame_put(&f.writer, i, 1, 100));
    ck_ok(wal_writer_sync(&f.writer));
    wal_writer_close(&f.writer);
    /* Old frames in a reused file are invalid, even if they have the same segment id and their
     * sequence numbers continue those of the new frames. */
    ck_ok(wal_writer_open(&f.writer, f.env, f.path, SEGMENT, 3000, STEP_BYTES / 2, FORMAT_VERSION));
    ck_assert_uint_eq(f.writer.written_until, STEP_BYTES);
    ck_ok(frame_put(&f.writer, 1, 1, 100));
    struct wal_tail tail = {0};
    enum varve_status end = VARVE_OK;
    ck_assert_uint_eq(replay(&f, 0, &tail, &end), 1);
    ck_status(end, VARVE_END);
    ck_assert_uint_eq(tail.frames_dropped, 0);
    /* The tail counts as torn, because it begins with an old frame header with this segment id. */
    ck_assert_int_eq(tail.kind, WAL_TAIL_TORN);
    fixture_close(&f);
}

TEST(sealed)
{
    struct fixture f;
    fixture_open(&f);
    ck_ok(frame_put(&f.writer, 1, 1, 100));
    uint64_t middle = f.writer.offset;
    ck_ok(frame_put(&f.writer, 2, 1, 100));
    enum varve_status end = VARVE_OK;
    ck_assert_uint_eq(replay(&f, f.writer.offset, NULL, &end), 2);
    ck_status(end, VARVE_END);
    ck_assert_uint_eq(replay(&f, middle, NULL, &end), 1); /* frames after `middle` are ignored */
    ck_status(end, VARVE_END);
    ck_assert_uint_eq(replay(&f, middle + 8, NULL, &end), 1);
    ck_status(end, VARVE_CORRUPT);
    ck_assert_uint_eq(replay(&f, f.writer.offset + 8, NULL, &end), 2);
    ck_status(end, VARVE_CORRUPT);
    ck_assert_uint_eq(replay(&f, WAL_HEADER_BLOCK_BYTES, NULL, &end), 0);
    ck_status(end, VARVE_END);

    struct wal_reader reader;
    struct varve_error error = {0};
    ck_status(wal_reader_open(&reader, f.env, f.path, SEGMENT, STEP_BYTES + 8, &error),
              VARVE_CORRUPT);
    ck_assert_str_eq(error.path, f.path);
    ck_status(wal_reader_open(&reader, f.env, f.path, SEGMENT, middle + 1, &error), VARVE_CORRUPT);
    ck_status(wal_reader_open(&reader, f.env, f.path, SEGMENT, 8, &error), VARVE_CORRUPT);
    ck_status(wal_reader_open(&reader, f.env, f.path, SEGMENT + 1, 0, &error), VARVE_CORRUPT);
    ck_status(wal_reader_open(&reader, f.env, "/nonexistent/7.wal", SEGMENT, 0, &error),
              VARVE_NOT_FOUND);
    fixture_close(&f);
}

/* Writes four frames, with a sync before frame `synced_before` unless that is 0. Flips a byte of
 * the second frame and classifies the tail. */
static struct wal_tail tail_after_flip(unsigned synced_before, uint64_t flip_at)
{
    struct fixture f;
    fixture_open(&f);
    uint64_t second = 0;
    for (unsigned i = 1; i <= 4; i++) {
        if (i == 2)
            second = f.writer.offset;
        if (i == synced_before)
            ck_ok(wal_writer_sync(&f.writer));
        ck_ok(frame_put(&f.writer, i, 1, 50));
    }
    byte_flip(&f, second + flip_at);
    struct wal_tail tail = {0};
    enum varve_status end = VARVE_OK;
    ck_assert_uint_eq(replay(&f, 0, &tail, &end), 1);
    ck_status(end, VARVE_END);
    ck_assert_uint_eq(tail.offset, second);
    ck_assert_uint_eq(tail.end_offset, f.writer.offset);
    ck_assert_uint_eq(tail.frames_dropped, 2);
    fixture_close(&f);
    return tail;
}

TEST(tail_depends_on_what_was_synced)
{
    for (uint64_t at = 0; at < WAL_FRAME_HEADER_BYTES + 54; at++) {
        ck_assert_int_eq(tail_after_flip(0, at).kind, WAL_TAIL_TORN);
        ck_assert_int_eq(tail_after_flip(2, at).kind,
                         WAL_TAIL_TORN); /* only the first frame was synced */
        ck_assert_int_eq(tail_after_flip(3, at).kind, WAL_TAIL_DAMAGED);
        ck_assert_int_eq(tail_after_flip(4, at).kind, WAL_TAIL_DAMAGED);
    }
}

TEST(lone_bad_frame)
{
    struct fixture f;
    fixture_open(&f);
    struct wal_tail tail = {0};
    enum varve_status end = VARVE_OK;
    ck_ok(frame_put(&f.writer, 1, 1, 50));
    uint64_t last = f.writer.offset;
    ck_ok(frame_put(&f.writer, 2, 1, 50));
    byte_flip(&f, last + WAL_FRAME_HEADER_BYTES + 10); /* damages only the payload */
    ck_assert_uint_eq(replay(&f, 0, &tail, &end), 1);
    ck_assert_int_eq(tail.kind, WAL_TAIL_TORN);
    ck_assert_uint_eq(tail.end_offset, f.writer.offset);
    byte_flip(&f, last + WAL_FRAME_SEQUENCE); /* the header is damaged too */
    ck_assert_uint_eq(replay(&f, 0, &tail, &end), 1);
    ck_assert_int_eq(tail.kind, WAL_TAIL_TORN);
    ck_assert_uint_eq(tail.end_offset, last + WAL_FRAME_HEADER_BYTES);
    byte_flip(&f, last + WAL_FRAME_SEGMENT); /* a damaged segment id hides the frame */
    ck_assert_uint_eq(replay(&f, 0, &tail, &end), 1);
    ck_assert_int_eq(tail.kind, WAL_TAIL_CLEAN);
    ck_assert_uint_eq(tail.end_offset, last);
    fixture_close(&f);
}

/* A value contains a forged frame. The forger knows everything except the salt. */
TEST(value_cannot_forge_a_frame)
{
    struct fixture f;
    fixture_open(&f);
    ck_ok(frame_put(&f.writer, 1, 1, 40));
    uint64_t target = f.writer.offset;
    uint8_t forged[WAL_FRAME_HEADER_BYTES + 4] = {0};
    /* The batch's 4-byte length prefix and these 4 bytes of padding put the forged frame at a file
     * offset that is a multiple of 8. */
    uint8_t *frame = forged + 4;
    fixed64_encode(frame + WAL_FRAME_SEGMENT, SEGMENT);
    fixed64_encode(frame + WAL_FRAME_SEQUENCE, 50);
    fixed64_encode(frame + WAL_FRAME_SYNCED, target + 8);
    uint32_t crc = crc32c_extend(0, frame + 4, WAL_FRAME_HEADER_CRC - 4);
    fixed32_encode(frame + WAL_FRAME_HEADER_CRC, crc32c_mask(crc));
    crc = crc32c_extend(0, frame + 4, WAL_FRAME_HEADER_BYTES - 4);
    fixed32_encode(frame, crc32c_mask(crc));
    ck_ok(wal_writer_begin(&f.writer, 2, (struct commit_time){0, 1}));
    ck_ok(wal_writer_add(&f.writer, varve_slice_of(forged, sizeof forged)));
    ck_ok(wal_writer_commit(&f.writer));
    byte_flip(&f, target);
    struct wal_tail tail = {0};
    enum varve_status end = VARVE_OK;
    ck_assert_uint_eq(replay(&f, 0, &tail, &end), 1);
    ck_assert_int_eq(tail.kind, WAL_TAIL_TORN);
    ck_assert_uint_eq(tail.frames_dropped, 0);
    fixture_close(&f);
}

TEST(sequences_never_go_back)
{
    struct fixture f;
    fixture_open(&f);
    ck_ok(frame_put(&f.writer, 10, 2, 40));
    ck_ok(frame_put(&f.writer, 11, 1, 40)); /* invalid: the first frame used 10 and 11 */
    ck_ok(frame_put(&f.writer, 12, 1, 40));
    struct wal_tail tail = {0};
    enum varve_status end = VARVE_OK;
    ck_assert_uint_eq(replay(&f, 0, &tail, &end), 1);
    ck_status(end, VARVE_END);
    ck_assert_int_eq(tail.kind, WAL_TAIL_TORN);
    ck_assert_uint_eq(tail.frames_dropped, 1);
    fixture_close(&f);
}

TEST(frame_cannot_claim_to_be_synced)
{
    struct fixture f;
    fixture_open(&f);
    ck_ok(frame_put(&f.writer, 1, 1, 40));
    f.writer.synced_offset = f.writer.offset + WAL_FRAME_ALIGN;
    ck_ok(frame_put(&f.writer, 2, 1, 40));
    struct wal_tail tail = {0};
    enum varve_status end = VARVE_OK;
    ck_assert_uint_eq(replay(&f, 0, &tail, &end), 1);
    ck_assert_uint_eq(tail.frames_dropped, 0);
    fixture_close(&f);
}

TEST(newer_version)
{
    struct fixture f;
    fixture_open(&f);
    struct buf content = {0};
    support_file_read(f.path, &content);
    fixed32_encode(content.data + WAL_HEADER_VERSION, FORMAT_VERSION + 1);
    fixed32_encode(content.data + WAL_HEADER_CRC,
                   crc32c_mask(crc32c_extend(0, content.data, WAL_HEADER_CRC)));
    bytes_change(&f, 0, varve_slice_of(content.data, WAL_HEADER_BLOCK_BYTES));
    struct wal_reader reader;
    struct varve_error error = {0};
    ck_status(wal_reader_open(&reader, f.env, f.path, SEGMENT, 0, &error), VARVE_UNSUPPORTED);
    ck_assert_uint_eq(error.offset, WAL_HEADER_VERSION);
    buf_deinit(&content);
    fixture_close(&f);
}

TEST(preallocation_without_space)
{
    struct fixture f;
    fixture_open(&f);
    ck_ok(frame_put(&f.writer, 1, 1, STEP_BYTES - 8192));
    uint64_t before = f.writer.offset;
    struct fault_rule rule = {.operations = FAULT_WRITE,
                              .nth_call = 1,
                              .is_permanent = true,
                              .status = VARVE_NO_SPACE,
                              .short_write = true};
    fault_env_set_rule(f.fault, &rule);
    ck_status(frame_put(&f.writer, 2, 1, 8192), VARVE_NO_SPACE);
    ck_assert(!f.writer.damaged);
    ck_assert_uint_eq(f.writer.offset, before);
    fault_env_set_rule(f.fault, NULL);
    struct wal_tail tail = {0};
    enum varve_status end = VARVE_OK;
    ck_assert_uint_eq(replay(&f, 0, &tail, &end), 1);
    fixture_close(&f);
}

TEST(writes_continue_once_there_is_space)
{
    struct fixture f;
    fixture_open(&f);
    ck_ok(frame_put(&f.writer, 1, 1, STEP_BYTES - 8192));
    struct fault_rule rule = {
        .operations = FAULT_WRITE, .nth_call = 1, .status = VARVE_NO_SPACE, .short_write = true};
    fault_env_set_rule(f.fault, &rule);
    ck_status(frame_put(&f.writer, 2, 1, 8192), VARVE_NO_SPACE);
    ck_ok(frame_put(&f.writer, 2, 1, 8192));
    ck_ok(frame_put(&f.writer, 3, 1, 10));
    struct wal_tail tail = {0};
    enum varve_status end = VARVE_OK;
    ck_assert_uint_eq(replay(&f, 0, &tail, &end), 3);
    ck_assert_int_eq(tail.kind, WAL_TAIL_CLEAN);
    fixture_close(&f);
}

TEST(writer_refuses_writes_after_a_failure)
{
    static const struct {
        unsigned operations;
        enum varve_status status;
        size_t batch_bytes;
    } cases[] = {
        {FAULT_WRITE, VARVE_NO_SPACE, 100},  /* the frame write fails */
        {FAULT_WRITE, VARVE_IO, 100},        /* the frame write fails */
        {FAULT_WRITE, VARVE_IO, STEP_BYTES}, /* preallocation fails */
        {FAULT_SYNC, VARVE_IO, 100},
    };
    for (size_t i = 0; i < sizeof cases / sizeof cases[0]; i++) {
        struct fixture f;
        fixture_open(&f);
        struct fault_rule rule = {
            .operations = cases[i].operations, .nth_call = 1, .status = cases[i].status};
        fault_env_set_rule(f.fault, &rule);
        enum varve_status status = frame_put(&f.writer, 1, 1, cases[i].batch_bytes);
        if (status == VARVE_OK)
            status = wal_writer_sync(&f.writer);
        ck_status(status, cases[i].status);
        ck_assert(f.writer.damaged);
        ck_assert_uint_eq(f.writer.synced_offset, WAL_HEADER_BLOCK_BYTES);
        fixture_close(&f);
    }
}

/* Each I/O call in wal_writer_open fails in turn. The failure is reported and no file stays
 * open. */
TEST(open_fails_cleanly)
{
    struct fixture f;
    fixture_open(&f);
    for (uint64_t at = 1;; at++) {
        struct fault_rule rule = {
            .operations = FAULT_ANY & ~(unsigned)FAULT_CLOSE, .nth_call = at, .status = VARVE_IO};
        struct wal_writer writer = {0};
        char name[32];
        snprintf(name, sizeof name, "%06u.wal", (unsigned)(10 + at));
        fault_env_set_rule(f.fault, &rule);
        enum varve_status status = wal_writer_open(&writer, f.env, tmpdir_path(&f.dir, name),
                                                   10 + at, 0, STEP_BYTES * 3, FORMAT_VERSION);
        ck_assert_uint_eq(fault_env_selected_calls(f.fault), status == VARVE_OK ? 0 : 1);
        wal_writer_close(&writer);
        ck_assert_uint_eq(fault_env_open_handles(f.fault), 1);
        if (status == VARVE_OK)
            break;
        ck_status(status, VARVE_IO);
    }
    fault_env_set_rule(f.fault, NULL);
    fixture_close(&f);
}

TEST(read_failures_are_reported)
{
    struct fixture f;
    fixture_open(&f);
    for (uint64_t i = 1; i <= 3; i++)
        ck_ok(frame_put(&f.writer, i, 1, 50));
    for (uint64_t at = 1;; at++) {
        struct fault_rule rule = {.operations = FAULT_READ | FAULT_SIZE | FAULT_OPEN,
                                  .nth_call = at,
                                  .is_permanent = true,
                                  .status = VARVE_IO};
        fault_env_set_rule(f.fault, &rule);
        struct wal_reader reader;
        struct wal_frame frame;
        struct wal_tail tail = {0};
        enum varve_status status = wal_reader_open(&reader, f.env, f.path, SEGMENT, 0, NULL);
        while (status == VARVE_OK)
            status = wal_reader_next(&reader, &frame);
        if (status == VARVE_END)
            status = wal_reader_classify_tail(&reader, &tail);
        wal_reader_close(&reader);
        ck_assert_uint_eq(fault_env_open_handles(f.fault), 1);
        if (status == VARVE_OK)
            break;
        ck_status(status, VARVE_IO);
    }
    fault_env_set_rule(f.fault, NULL);
    fixture_close(&f);
}
