/*
 * Tests which WALs recovery accepts or rejects, and which files it leaves. There is one case for
 * each rule on segments, revisions and time in engine/recovery and engine/manifest/store_check.h.
 */
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/coding.h"
#include "base/crc32c.h"
#include "engine/core/core.h"
#include "fault_env.h"
#include "format/format_version.h"
#include "format/wal_writer.h"
#include "must.h"
#include "recovery_rig.h"
#include "suite.h"

#define HOUR_MS INT64_C(3600000)

/* The tests put a, b and c in this order, and each put is one frame of the WAL. */
enum { FRAME_OF_A, FRAME_OF_B, FRAME_OF_C };

/* Like damage_wal_frame, for a frame that is known already. A second call undoes the damage. */
static void flip_bit_in_header(struct fixture *f, uint64_t segment, struct wal_frame frame)
{
    const uint64_t offset = frame.offset + WAL_FRAME_BATCH_COUNT + 2;
    ck_assert(crash_env_flip_byte(f->crash, wal_segment_path(segment), offset, 1));
}

/* No frame says that b was synced, so its damage is what a power cut may leave. The intact c cannot
 * be replayed without b. */
TEST(torn_tail_is_dropped_from_the_store_and_saved_in_lost)
{
    struct fixture f;
    struct found_files lost = {0};
    fixture_open_new_store(&f);
    const uint64_t segment = active_wal_segment(&f);
    rig_put(f.db, "a", "1", VARVE_SYNC_ON);
    rig_put(f.db, "b", "2", VARVE_SYNC_OFF);
    rig_put(f.db, "c", "3", VARVE_SYNC_OFF);
    fixture_kill(&f);
    const uint64_t tail_offset = find_wal_frame(&f, segment, FRAME_OF_B).offset;
    const uint64_t tail_bytes = find_wal_frame(&f, segment, FRAME_OF_C).end_offset - tail_offset;
    damage_wal_frame(&f, segment, FRAME_OF_B);

    f.options.recovery_mode = VARVE_RECOVERY_STRICT; /* accepts no torn tail */
    expect_open_fails(&f, VARVE_CORRUPT, wal_segment_path(segment), tail_offset);
    ck_assert_uint_eq(count_files(&f, RIG_STORE "/lost/", ""), 0);
    f.options.recovery_mode = VARVE_RECOVERY_TAIL;
    fixture_open(&f);

    rig_expect_value(f.db, "a", "1");
    rig_expect_absent(f.db, "b");
    rig_expect_absent(f.db, "c");
    ck_assert_uint_eq(rig_stats(f.db).recovery_truncated_frames, 1); /* counts intact ones: c */
    ck_assert_uint_eq(rig_stats(f.db).recovery_truncated_bytes, tail_bytes);
    ck_assert_uint_eq(find_files(&f, RIG_STORE "/lost/", ".wal-", &lost), 1);
    ck_assert_uint_eq(lost.content.size, tail_bytes);
    buf_deinit(&lost.content);
    fixture_deinit(&f);
}

static const struct failing_call {
    const char *name;
    enum fault_operation operation;
} failing_calls[] = {{"write", FAULT_WRITE}, {"sync", FAULT_SYNC}, {"close", FAULT_CLOSE}};

/* Recovery saves a torn tail as lost/N.wal-*. An incomplete copy must not pass for that tail. */
TEST_EACH(open_that_fails_to_save_a_torn_tail_leaves_no_partial_copy, call, failing_calls)
{
    const struct fault_rule copy_fails = {
        .operations = call->operation, .pattern = "*.wal-*", .nth_call = 1, .status = VARVE_IO};
    struct fixture f;
    fixture_open_new_store(&f);
    const uint64_t segment = active_wal_segment(&f);
    rig_put(f.db, "a", "1", VARVE_SYNC_ON);
    rig_put(f.db, "b", "2", VARVE_SYNC_OFF);
    rig_put(f.db, "c", "3", VARVE_SYNC_OFF);
    fixture_kill(&f);
    damage_wal_frame(&f, segment, FRAME_OF_B);

    struct fault_env *fault = fault_env_new(f.env);
    fault_env_set_rule(fault, &copy_fails);
    ck_status(rig_try_open(fault_env_env(fault), &f.options, &f.db, NULL), VARVE_IO);
    fault_env_free(fault);

    ck_assert_uint_eq(count_files(&f, RIG_STORE "/lost/", ".wal-"), 0);
    fixture_open(&f); /* the next open saves the tail */
    ck_assert_uint_eq(count_files(&f, RIG_STORE "/lost/", ".wal-"), 1);
    fixture_deinit(&f);
}

/* The frame of b says that a was synced, so the damage cannot be a torn tail. */
TEST(damage_to_a_synced_frame_is_rejected_without_changing_the_wal)
{
    struct fixture f;
    fixture_open_new_store(&f);
    const uint64_t segment = active_wal_segment(&f);
    rig_put(f.db, "a", "1", VARVE_SYNC_ON);
    rig_put(f.db, "b", "2", VARVE_SYNC_ON);
    fixture_kill(&f);
    const struct wal_frame frame = find_wal_frame(&f, segment, FRAME_OF_A);

    flip_bit_in_header(&f, segment, frame);
    expect_open_fails(&f, VARVE_CORRUPT, wal_segment_path(segment), frame.offset);

    flip_bit_in_header(&f, segment, frame); /* undoes the damage */
    fixture_open(&f);
    rig_expect_value(f.db, "a", "1");
    rig_expect_value(f.db, "b", "2");
    fixture_deinit(&f);
}

/* The frame was synced, but nothing after it says so. */
TEST(damaged_last_frame_without_a_sync_marker_passes_for_a_torn_tail)
{
    struct fixture f;
    fixture_open_new_store(&f);
    const uint64_t segment = active_wal_segment(&f);
    rig_put(f.db, "a", "1", VARVE_SYNC_ON);
    rig_put(f.db, "b", "2", VARVE_SYNC_ON);
    fixture_kill(&f);

    damage_wal_frame(&f, segment, FRAME_OF_B);
    fixture_open(&f);

    rig_expect_absent(f.db, "b");
    fixture_deinit(&f);
}

/* An idle store appends a sync marker: an empty frame that says that the last one was synced. */
TEST(damaged_last_frame_before_a_sync_marker_is_rejected)
{
    struct fixture f;
    fixture_open_new_store(&f);
    const uint64_t segment = active_wal_segment(&f);
    rig_put(f.db, "a", "1", VARVE_SYNC_ON);
    rig_put(f.db, "b", "2", VARVE_SYNC_ON);
    db_idle(f.db);
    const uint64_t end_of_marker = f.db->wal.writer.offset;
    db_idle(f.db);
    ck_assert_uint_eq(f.db->wal.writer.offset, end_of_marker); /* there is no second marker */
    ck_assert_uint_eq(find_wal_frame(&f, segment, FRAME_OF_B + 1).batch_count, 0);
    fixture_kill(&f);
    const uint64_t offset = find_wal_frame(&f, segment, FRAME_OF_B).offset;

    damage_wal_frame(&f, segment, FRAME_OF_B);

    expect_open_fails(&f, VARVE_CORRUPT, wal_segment_path(segment), offset);
    fixture_deinit(&f);
}

/*
 * A segment that is truncated at the end of a frame looks as if the log ended there. Recovery
 * detects the truncation because the file is shorter than any newly created segment.
 */
TEST(segment_that_is_truncated_at_the_end_of_a_frame_is_rejected)
{
    struct fixture f;
    fixture_open_new_store(&f);
    const uint64_t segment = active_wal_segment(&f);
    rig_put(f.db, "a", "1", VARVE_SYNC_ON);
    rig_put(f.db, "b", "2", VARVE_SYNC_ON);
    fixture_kill(&f);

    const uint64_t end_of_a = find_wal_frame(&f, segment, FRAME_OF_A).end_offset;
    ck_assert(crash_env_truncate_file(f.crash, wal_segment_path(segment), end_of_a));

    expect_open_fails(&f, VARVE_CORRUPT, wal_segment_path(segment), end_of_a);
    fixture_deinit(&f);
}

/* Returns one letter, repeated `bytes` times, in a static buffer. The letter depends on `number`.
 */
static const char *letters(unsigned number, size_t bytes)
{
    static char value[8000];
    must(bytes < sizeof value);
    memset(value, 'a' + (int)(number % 26), bytes);
    value[bytes] = '\0';
    return value;
}

/* Recovery copies small values, and reads large ones from their segment again. The values here grow
 * from 0 to about 7,000 bytes, and together fill several memtables. */
TEST(values_of_all_sizes_are_recovered_from_several_segments)
{
    enum { KEYS = 60, GROWTH_BYTES = 120, SHUFFLE = 7 /* so that the keys are not in order */ };
    struct fixture f;
    fixture_open_new_store(&f);
    const uint64_t first_segment = active_wal_segment(&f);
    for (unsigned i = 0; i < KEYS; i++)
        rig_put(f.db, rig_key(i * SHUFFLE % KEYS), letters(i, i * GROWTH_BYTES), VARVE_SYNC_OFF);
    ck_assert_uint_gt(active_wal_segment(&f), first_segment);

    fixture_kill(&f);
    fixture_open(&f);

    for (unsigned i = 0; i < KEYS; i++)
        rig_expect_value(f.db, rig_key(i * SHUFFLE % KEYS), letters(i, i * GROWTH_BYTES));
    ck_assert_uint_gt(rig_stats(f.db).recovery_segments, 1);
    ck_assert_uint_gt(rig_stats(f.db).levels[0].tables, 1);
    fixture_deinit(&f);
}

static void expect_open_fails_and_names_segment(struct fixture *f, uint64_t segment)
{
    char text[32];
    snprintf(text, sizeof text, "segment %" PRIu64, segment);
    expect_open_fails(f, VARVE_CORRUPT, text, ANY_OFFSET);
}

static const struct live_segment {
    const char *name;
    uint64_t position;
} live_segments[] = {{"first", 0}, {"middle", 1}, {"last", 2}};

TEST_EACH(store_that_lacks_any_of_its_live_segments_is_rejected, missing, live_segments)
{
    struct fixture f;
    const uint64_t segment = fixture_open_with_three_segments(&f) + missing->position;
    fixture_cut_power(&f, CRASH_KEEP_UNSYNCED); /* a close would flush the segments */

    must_ok(env_remove(f.env, wal_segment_path(segment)));

    expect_open_fails_and_names_segment(&f, segment);
    fixture_deinit(&f);
}

static const struct segment_damage {
    const char *name;
    bool truncates;
} segment_damages[] = {{"frame damaged", .truncates = false}, {"truncated", .truncates = true}};

/* A segment is sealed once the next one is in use: it is synced, and the manifest has its length.
 * So it cannot have a torn tail. */
TEST_EACH(sealed_segment_that_lacks_its_last_frame_is_rejected, damage, segment_damages)
{
    const size_t only_frame = 0;
    struct fixture f;
    const uint64_t middle = fixture_open_with_three_segments(&f) + 1;
    fixture_cut_power(&f, CRASH_KEEP_UNSYNCED);
    const uint64_t in_its_header = find_wal_frame(&f, middle, only_frame).offset + 8;

    if (damage->truncates)
        ck_assert(crash_env_truncate_file(f.crash, wal_segment_path(middle), in_its_header));
    else
        damage_wal_frame(&f, middle, only_frame);

    expect_open_fails(&f, VARVE_CORRUPT, wal_segment_path(middle), ANY_OFFSET);
    fixture_deinit(&f);
}

TEST(all_live_segments_are_replayed_after_a_power_cut)
{
    struct fixture f;
    fixture_open_with_three_segments(&f); /* they have a=1, b=2 and c=3; only c asked for a sync */

    fixture_cut_power(&f, CRASH_LOSE_UNSYNCED);
    fixture_open(&f);

    rig_expect_value(f.db, "a", "1");
    rig_expect_value(f.db, "b", "2");
    rig_expect_value(f.db, "c", "3");
    ck_assert_uint_eq(rig_stats(f.db).recovery_segments, 3);
    ck_assert_uint_eq(rig_stats(f.db).recovery_entries, 3);
    fixture_deinit(&f);
}

static struct wal_writer open_segment_writer(struct fixture *f, uint64_t id)
{
    const uint64_t now_ms = 1, preallocation_step_bytes = 8192;
    struct wal_writer writer = {0};
    must_ok(wal_writer_open(&writer, f->env, wal_segment_path(id), id, now_ms,
                            preallocation_step_bytes, FORMAT_VERSION));
    return writer;
}

static void create_empty_segment(struct fixture *f, uint64_t id)
{
    struct wal_writer writer = open_segment_writer(f, id);
    wal_writer_close(&writer);
}

static void create_segment_with_a_frame(struct fixture *f, uint64_t id)
{
    const uint64_t any_sequence = 100;
    struct wal_writer writer = open_segment_writer(f, id);
    must_ok(wal_writer_begin(&writer, any_sequence, (struct commit_time){1, 1}));
    must_ok(wal_writer_commit(&writer));
    wal_writer_close(&writer);
}

/* A store creates its next segment in advance, before the manifest names it. */
TEST(empty_segment_after_the_last_one_is_accepted)
{
    struct fixture f;
    fixture_open_new_store(&f);
    const uint64_t last = active_wal_segment(&f);
    rig_put(f.db, "a", "1", VARVE_SYNC_ON);
    fixture_kill(&f);

    create_empty_segment(&f, last + 1);
    fixture_open(&f);

    rig_expect_value(f.db, "a", "1");
    fixture_deinit(&f);
}

/* Writes can be at most one segment ahead of the manifest. A frame further on proves that the
 * manifest has lost a record. */
TEST(frame_two_segments_after_the_last_one_is_rejected)
{
    struct fixture f;
    fixture_open_new_store(&f);
    rig_put(f.db, "a", "1", VARVE_SYNC_ON);
    fixture_kill(&f);
    fixture_open(&f);
    const uint64_t last = active_wal_segment(&f);
    fixture_kill(&f);

    create_segment_with_a_frame(&f, last + 2);
    expect_open_fails_and_names_segment(&f, last + 2);

    /* Without a gap in the ids, only the frame shows that something is wrong. */
    create_empty_segment(&f, last + 1);
    expect_open_fails_and_names_segment(&f, last + 2);
    fixture_deinit(&f);
}

static const struct ending {
    const char *name;
    void (*stop_store)(struct fixture *f);
} endings[] = {{"kill", fixture_kill}, {"close", fixture_close}};

/* Store time decides which keys have expired. If it went back, they would be alive again. */
TEST_EACH(store_time_does_not_go_back_with_the_wall_clock_across_restarts, ending, endings)
{
    struct fixture f;
    fixture_prepare(&f);
    fixture_add_faults(&f);
    fault_env_set_wall_offset_ms(f.fault, HOUR_MS);
    fixture_open(&f);
    const uint64_t time_of_put = core_store_time_ms(&f.db->core);
    rig_put(f.db, "a", "1", VARVE_SYNC_ON);

    fault_env_set_wall_offset_ms(f.fault, -HOUR_MS);
    ck_assert_uint_ge(core_store_time_ms(&f.db->core), time_of_put);
    ending->stop_store(&f);
    for (int restarts = 0; restarts < 2; restarts++) {
        fixture_open(&f);
        ck_assert_uint_ge(core_store_time_ms(&f.db->core), time_of_put);
        fixture_kill(&f);
    }

    /* When the wall clock is ahead again, store time advances. */
    fault_env_set_wall_offset_ms(f.fault, 2 * HOUR_MS);
    fixture_open(&f);
    ck_assert_uint_gt(core_store_time_ms(&f.db->core), time_of_put);
    fixture_deinit(&f);
}

/* A checkpoint can have a hard link to a segment. Recycling overwrites the file, so the store must
 * remove its own name for it instead. */
TEST(segment_with_a_second_hard_link_is_not_recycled)
{
    struct fixture f;
    struct found_files before = {0}, after = {0};
    fixture_open_with_spare_segments(&f);
    const uint64_t linked = active_wal_segment(&f);
    rig_put(f.db, "a", "precious", VARVE_SYNC_ON);
    must_ok(env_link(f.env, wal_segment_path(linked), "/checkpoint.wal"));
    rig_flush(f.db); /* ends the appends to the segment */
    ck_assert_uint_eq(find_files(&f, "/checkpoint.wal", "", &before), 1);

    for (size_t i = 0; i < f.options.wal_segments_spare + 2;
         i++) { /* enough to reuse every spare */
        rig_put(f.db, "b", "2", VARVE_SYNC_ON);
        rig_flush(f.db);
    }
    ck_assert_uint_gt(rig_stats(f.db).wal_segments_recycled, 0);

    struct wal_reader reader = {0};
    struct wal_frame frame = {0};
    ck_ok(wal_reader_open(&reader, f.env, "/checkpoint.wal", linked, 0, NULL));
    ck_ok(wal_reader_next(&reader, &frame));
    wal_reader_close(&reader);
    ck_assert_uint_eq(find_files(&f, "/checkpoint.wal", "", &after), 1);
    ck_slice_eq(buf_slice(&after.content), buf_slice(&before.content));
    ck_status(env_info(f.env, wal_segment_path(linked), &(struct env_file_info){0}),
              VARVE_NOT_FOUND);
    buf_deinit(&before.content);
    buf_deinit(&after.content);
    fixture_deinit(&f);
}

/* Recovery searches the bytes after a torn frame for valid frames. A client may store a value that
 * looks like one, but it cannot know the segment's salt, on which the checksums depend. */
TEST(forged_frame_in_a_value_is_not_replayed)
{
    const uint64_t high_sequence = 1 << 30;
    const size_t first_frame = 0;
    struct fixture f;
    struct found_files old_file = {0};
    struct buf value = {0};
    fixture_open_with_spare_segments(&f);
    const uint64_t old_segment = active_wal_segment(&f);
    rig_put(f.db, "forged", "yes", VARVE_SYNC_ON);
    const struct wal_frame genuine = find_wal_frame(&f, old_segment, first_frame);
    ck_assert_uint_eq(find_files(&f, wal_segment_path(old_segment), "", &old_file), 1);
    ck_ok(varve_delete(f.db, varve_slice_str("forged"), VARVE_SYNC_ON, NULL));
    rig_flush(f.db);

    /* The value has copies of that put's frame, adapted to the new segment, at every alignment. */
    const uint64_t segment = active_wal_segment(&f);
    uint8_t *forgery = old_file.content.data + genuine.offset;
    fixed64_encode(forgery + WAL_FRAME_SEGMENT, segment);
    fixed64_encode(forgery + WAL_FRAME_SEQUENCE, high_sequence);
    for (size_t shift = 0; shift < WAL_FRAME_ALIGN; shift++) {
        must_ok(buf_append_zeros(&value, 1));
        must_ok(
            buf_append_slice(&value, varve_slice_of(forgery, genuine.end_offset - genuine.offset)));
    }
    ck_ok(varve_put(f.db, varve_slice_str("v"), buf_slice(&value), VARVE_SYNC_OFF, NULL));
    fixture_kill(&f);

    /* Tears the real frame around the value. */
    const uint64_t its_checksum = find_wal_frame(&f, segment, first_frame).offset + WAL_FRAME_CRC;
    ck_assert(crash_env_flip_byte(f.crash, wal_segment_path(segment), its_checksum + 1, 1));
    fixture_open(&f);

    rig_expect_absent(f.db, "forged");
    rig_expect_absent(f.db, "v");
    buf_deinit(&value);
    buf_deinit(&old_file.content);
    fixture_deinit(&f);
}

static uint64_t put_unsynced_and_get_revision(struct fixture *f, const char *key)
{
    uint64_t revision = 0;
    ck_ok(varve_put(f->db, varve_slice_str(key), varve_slice_str("2"), VARVE_SYNC_OFF, &revision));
    return revision;
}

/* Readers may have seen the revisions of unsynced writes, and use them in conditions later. */
TEST(revisions_that_a_power_cut_has_lost_are_never_used_again)
{
    enum { LOST_WRITES = 900 /* they fit into one segment, so none is synced */, POWER_CUTS = 3 };
    struct fixture f;
    uint64_t last_seen = 0;
    fixture_open_new_store(&f);
    rig_put(f.db, "a", "1", VARVE_SYNC_ON);
    for (int i = 0; i < LOST_WRITES; i++)
        last_seen = put_unsynced_and_get_revision(&f, "b");

    for (int i = 0; i < POWER_CUTS; i++) {
        fixture_cut_power(&f, CRASH_LOSE_UNSYNCED);
        rig_options(&f.options);
        fixture_open(&f);
        rig_expect_absent(f.db, "b");

        const uint64_t revision = put_unsynced_and_get_revision(&f, "c");
        ck_assert_uint_gt(revision, last_seen);
        last_seen = revision;
    }
    fixture_deinit(&f);
}

/* Only an unclean end makes the store skip revisions. */
TEST(revisions_are_contiguous_after_a_close)
{
    struct fixture f;
    fixture_open_new_store(&f);
    for (int restarts = 0; restarts < 3; restarts++) {
        const uint64_t before = put_unsynced_and_get_revision(&f, "b");

        fixture_close(&f);
        fixture_open(&f);

        ck_assert_uint_eq(put_unsynced_and_get_revision(&f, "b"), before + 1);
    }
    fixture_deinit(&f);
}
