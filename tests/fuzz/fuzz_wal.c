/*
 * Fuzz target: replays a log segment and classifies its tail, once as an unsealed segment and once
 * as a sealed one. Checksums reject nearly every mutation, so each input is then tried again with
 * corrected checksums.
 */
#include "fix_checksums.h"
#include "format/batch_codec.h"
#include "format/wal_reader.h"
#include "fuzz.h"
#include "must.h"
#include "small_files.h"

#define NOT_SEALED 0u /* as the sealed length */

bool fuzz_seed(unsigned which, struct buf *out)
{
    struct small_wal wal;
    if (which != 0)
        return false;
    small_wal_make(fuzz_path(), &wal);
    fuzz_file_read(out);
    return true;
}

static void check_bounds_and_decode_batches(const struct wal_frame *frame, size_t file_bytes)
{
    must(frame->end_offset <= file_bytes && frame->payload.size <= file_bytes);
    struct varve_slice rest = frame->payload, bytes = {0};
    while (wal_frame_next_batch(&rest, &bytes) == VARVE_OK) {
        struct batch_reader batch = {0};
        struct batch_op op = {0};
        if (batch_reader_init(&batch, bytes) != VARVE_OK)
            continue;
        while (batch_reader_next(&batch, &op) == VARVE_OK)
            ;
    }
}

/* Sequences must not go back, and only a sealed segment may end with an error. */
static void replay(size_t size, uint64_t sealed)
{
    struct wal_reader reader;
    struct wal_frame frame = {0};
    struct wal_tail tail = {0};
    struct varve_error error = {0};
    if (wal_reader_open(&reader, env_posix(), fuzz_path(), SMALL_WAL_SEGMENT, sealed, &error) !=
        VARVE_OK)
        return;
    uint64_t next_sequence = 0;
    enum varve_status status;
    while ((status = wal_reader_next(&reader, &frame)) == VARVE_OK) {
        must(frame.first_sequence >= next_sequence);
        next_sequence = frame.first_sequence;
        check_bounds_and_decode_batches(&frame, size);
    }
    must(status == VARVE_END || (sealed != NOT_SEALED && status == VARVE_CORRUPT));
    must_ok(wal_reader_classify_tail(&reader, &tail));
    must(tail.end_offset >= tail.offset && tail.end_offset <= size);
    wal_reader_close(&reader);
}

static void try_segment(const uint8_t *data, size_t size)
{
    fuzz_file_write(data, size);
    replay(size, NOT_SEALED);
    replay(size, /* sealed */ size);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    try_segment(data, size);
    if (size >= WAL_HEADER_BLOCK_BYTES) {
        struct buf fixed = {0};
        must_ok(buf_append(&fixed, data, size));
        fix_segment_checksums(&fixed);
        try_segment(fixed.data, fixed.size);
        buf_deinit(&fixed);
    }
    return 0;
}
