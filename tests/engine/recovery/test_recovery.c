/*
 * Tests which WALs recovery accepts or rejects, and which files it leaves. There is one case for
 * each rule on segments, revisions and time under "Recovery" in engine/recovery/README.md.
 */
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/coding.h"
#include "base/crc32c.h"
#include "engine/core/core.h"
#include "fault_env.h"
#include "format/version.h"
#include "format/wal_writer.h"
#include "must.h"
#include "recovery_rig.h"
#include "suite.h"

TEST(torn_tail_is_saved_and_removed)
{
    struct fixture f;
    struct found_files lost = {0};
    fixture_open_new_store(&f);
    uint64_t id = active_wal_segment(&f);
    rig_put(f.db, "a", "1", VARVE_SYNC_ON);
    rig_put(f.db, "b", "2", VARVE_SYNC_OFF);
    rig_put(f.db, "c", "3", VARVE_SYNC_OFF);
    fixture_kill(&f);
    struct wal_frame frame = find_wal_frame(&f, id, 1), after = find_wal_frame(&f, id, 2);
    ck_assert(crash_env_flip_byte(f.crash, wal_segment_path(id), frame.offset + 50, 1));

    f.options.recovery_mode = VARVE_RECOVERY_STRICT;
    expect_open_fails(&f, VARVE_CORRUPT, wal_segment_path(id), frame.offset);
    ck_assert_uint_eq(count_files(&f, RIG_STORE "/lost/", ""), 0);

    f.options.recovery_mode = VARVE_RECOVERY_TAIL;
    fixture_open(&f);
    rig_expect_value(f.db, "a", "1");
    rig_expect_absent(f.db, "b");
    rig_expect_absent(f.db, "c");
    struct varve_stats stats = rig_stats(f.db);
    ck_assert_uint_eq(stats.recovery_truncated_frames, 1);
    ck_assert_uint_eq(stats.recovery_truncated_bytes, after.end_offset - frame.offset);
    ck_assert_uint_eq(find_files(&f, RIG_STORE "/lost/", ".wal-", &lost), 1);
    ck_assert_uint_eq(lost.content.size, after.end_offset - frame.offset);
    buf_deinit(&lost.content);
    fixture_deinit(&f);
}

TEST_LOOP(failed_copy_of_a_torn_tail_is_removed, 0, 3)
{
    static const unsigned operations[] = {FAULT_WRITE, FAULT_SYNC, FAULT_CLOSE};
    const struct fault_rule rule = {
        .operations = operations[_i], .pattern = "*.wal-*", .nth_call = 1, .status = VARVE_IO};
    struct fixture f;
    fixture_open_new_store(&f);
    uint64_t id = active_wal_segment(&f);
    rig_put(f.db, "a", "1", VARVE_SYNC_ON);
    rig_put(f.db, "b", "2", VARVE_SYNC_OFF);
    rig_put(f.db, "c", "3", VARVE_SYNC_OFF);
    fixture_kill(&f);
    damage_wal_frame(&f, id, 1);

    struct fault_env *fault = fault_env_new(f.env);
    fault_env_set_rule(fault, &rule);
    ck_assert_int_eq(rig_try_open(fault_env_env(fault), &f.options, &f.db, NULL), VARVE_IO);
    fault_env_free(fault);
    ck_assert_uint_eq(count_files(&f, RIG_STORE "/lost/", ".wal-"), 0);
    fixture_open(&f);
    ck_assert_uint_eq(count_files(&f, RIG_STORE "/lost/", ".wal-"), 1);
    fixture_deinit(&f);
}

TEST(damage_of_synced_frames_is_rejected)
{
    struct fixture f;
    fixture_open_new_store(&f);
    uint64_t id = active_wal_segment(&f);
    rig_put(f.db, "a", "1", VARVE_SYNC_ON);
    rig_put(f.db, "b", "2", VARVE_SYNC_ON);
    fixture_kill(&f);
    uint64_t offset = find_wal_frame(&f, id, 0).offset;
    ck_assert(crash_env_flip_byte(f.crash, wal_segment_path(id), offset + 50, 1));
    expect_open_fails(&f, VARVE_CORRUPT, wal_segment_path(id), offset);
    ck_assert(crash_env_flip_byte(f.crash, wal_segment_path(id), offset + 50, 1));
    fixture_open(&f);
    rig_expect_value(f.db, "a", "1");
    rig_expect_value(f.db, "b", "2");
    fixture_deinit(&f);
}

/* Damage to the last frame looks like a torn tail, unless a sync marker after it proves that the
 * frame was synced. */
TEST(sync_marker_proves_damage_at_the_end)
{
    for (int marked = 0; marked < 2; marked++) {
        struct fixture f;
        fixture_open_new_store(&f);
        uint64_t id = active_wal_segment(&f);
        rig_put(f.db, "a", "1", VARVE_SYNC_ON);
        rig_put(f.db, "b", "2", VARVE_SYNC_ON);
        if (marked) {
            db_idle(f.db);
            db_idle(f.db); /* writes no second marker */
            ck_assert_uint_eq(find_wal_frame(&f, id, 2).batch_count, 0);
        }
        fixture_kill(&f);
        struct wal_frame frame = find_wal_frame(&f, id, 1);
        ck_assert(crash_env_flip_byte(f.crash, wal_segment_path(id), frame.offset + 50, 1));
        if (marked) {
            expect_open_fails(&f, VARVE_CORRUPT, wal_segment_path(id), frame.offset);
        } else {
            fixture_open(&f);
            rig_expect_absent(f.db, "b");
        }
        fixture_deinit(&f);
    }
}

/*
 * A segment that is truncated at the end of a frame looks as if the log ended there. Recovery
 * detects the truncation because the file is shorter than any newly created segment.
 */
TEST(truncated_segment_is_rejected)
{
    struct fixture f;
    fixture_open_new_store(&f);
    uint64_t id = active_wal_segment(&f);
    rig_put(f.db, "a", "1", VARVE_SYNC_ON);
    rig_put(f.db, "b", "2", VARVE_SYNC_ON);
    fixture_kill(&f);
    uint64_t end = find_wal_frame(&f, id, 0).end_offset;
    ck_assert(crash_env_truncate_file(f.crash, wal_segment_path(id), end));
    expect_open_fails(&f, VARVE_CORRUPT, wal_segment_path(id), end);
    fixture_deinit(&f);
}

/* Recovery handles small and large values differently. The test writes enough of both that recovery
 * reads several segments and writes several tables. */
TEST(values_of_all_sizes_are_recovered)
{
    static char value[8000];
    struct fixture f;
    char key[16];
    fixture_open_new_store(&f);
    uint64_t first = active_wal_segment(&f);
    for (size_t i = 0; i < 60; i++) {
        snprintf(key, sizeof key, "key-%03zu", i * 7 % 60);
        memset(value, 'a' + (int)(i % 26), i * 120);
        value[i * 120] = '\0';
        rig_put(f.db, key, value, VARVE_SYNC_OFF);
    }
    ck_assert_uint_gt(active_wal_segment(&f), first);
    fixture_kill(&f);
    fixture_open(&f);
    for (size_t i = 0; i < 60; i++) {
        snprintf(key, sizeof key, "key-%03zu", i * 7 % 60);
        memset(value, 'a' + (int)(i % 26), i * 120);
        value[i * 120] = '\0';
        rig_expect_value(f.db, key, value);
    }
    struct varve_stats stats = rig_stats(f.db);
    ck_assert_uint_gt(stats.recovery_segments, 1);
    ck_assert_uint_gt(stats.levels[0].tables, 1);
    fixture_deinit(&f);
}

TEST(missing_segment_is_rejected)
{
    for (uint64_t i = 0; i < 3; i++) {
        struct fixture f;
        uint64_t first = fixture_open_with_three_segments(&f);
        /* A close would flush, so the test opens an image of the files while the segments are
         * live. */
        struct fixture g = fixture_copy_after_power_cut(&f, CRASH_KEEP_UNSYNCED);
        char text[32];
        must_ok(env_remove(g.env, wal_segment_path(first + i)));
        snprintf(text, sizeof text, "segment %" PRIu64, first + i);
        expect_open_fails(&g, VARVE_CORRUPT, text, ANY_OFFSET);
        fixture_deinit(&g);
        fixture_deinit(&f);
    }
}

TEST(sealed_segment_must_be_complete)
{
    for (int cut = 0; cut < 2; cut++) {
        struct fixture f;
        uint64_t first = fixture_open_with_three_segments(&f);
        struct fixture g = fixture_copy_after_power_cut(&f, CRASH_KEEP_UNSYNCED);
        struct wal_frame frame = find_wal_frame(&g, first + 1, 0);
        if (cut)
            ck_assert(
                crash_env_truncate_file(g.crash, wal_segment_path(first + 1), frame.offset + 8));
        else
            ck_assert(
                crash_env_flip_byte(g.crash, wal_segment_path(first + 1), frame.offset + 50, 1));
        expect_open_fails(&g, VARVE_CORRUPT, wal_segment_path(first + 1), ANY_OFFSET);
        fixture_deinit(&g);
        fixture_deinit(&f);
    }
}

TEST(segments_are_replayed_in_order)
{
    struct fixture f;
    fixture_open_with_three_segments(&f);
    struct fixture g = fixture_copy_after_power_cut(&f, CRASH_LOSE_UNSYNCED);
    fixture_open(&g);
    rig_expect_value(g.db, "a", "1");
    rig_expect_value(g.db, "b", "2");
    rig_expect_value(g.db, "c", "3");
    struct varve_stats stats = rig_stats(g.db);
    ck_assert_uint_eq(stats.recovery_segments, 3);
    ck_assert_uint_eq(stats.recovery_entries, 3);
    fixture_deinit(&g);
    fixture_deinit(&f);
}

TEST(segments_after_the_next_must_be_empty)
{
    struct fixture f;
    fixture_open_new_store(&f);
    uint64_t id = active_wal_segment(&f);
    rig_put(f.db, "a", "1", VARVE_SYNC_ON);
    fixture_kill(&f);
    struct wal_writer writer = {0};
    must_ok(
        wal_writer_open(&writer, f.env, wal_segment_path(id + 1), id + 1, 1, 8192, FORMAT_VERSION));
    wal_writer_close(&writer);
    fixture_open(&f); /* the next segment was created ahead and has no frame */
    rig_expect_value(f.db, "a", "1");
    id = active_wal_segment(&f);
    fixture_kill(&f);

    must_ok(
        wal_writer_open(&writer, f.env, wal_segment_path(id + 2), id + 2, 1, 8192, FORMAT_VERSION));
    must_ok(wal_writer_begin(&writer, 100, (struct commit_time){1, 1}));
    must_ok(wal_writer_commit(&writer));
    wal_writer_close(&writer);
    char text[32];
    snprintf(text, sizeof text, "segment %" PRIu64, id + 2);
    expect_open_fails(&f, VARVE_CORRUPT, text, ANY_OFFSET);

    /* Without a gap in the ids, only the frame shows that something is wrong. */
    must_ok(
        wal_writer_open(&writer, f.env, wal_segment_path(id + 1), id + 1, 1, 8192, FORMAT_VERSION));
    wal_writer_close(&writer);
    expect_open_fails(&f, VARVE_CORRUPT, text, ANY_OFFSET);
    fixture_deinit(&f);
}

TEST(store_time_does_not_go_back)
{
    for (int clean = 0; clean < 2; clean++) {
        struct crash_env *crash = crash_env_new(1);
        struct fault_env *fault = fault_env_new(crash_env_env(crash));
        struct env *env = fault_env_env(fault);
        struct varve_db *db = rig_open(env, NULL);
        fault_env_set_wall_offset_ms(fault, 3600000);
        uint64_t then = core_store_time_ms(&db->core);
        rig_put(db, "a", "1", VARVE_SYNC_ON);
        fault_env_set_wall_offset_ms(fault, -3600000);
        ck_assert_uint_ge(core_store_time_ms(&db->core), then);
        if (clean)
            ck_assert_int_eq(varve_close(db), VARVE_OK);
        else
            db_abandon(db);
        for (int i = 0; i < 2; i++) {
            db = rig_open(env, NULL);
            ck_assert_uint_ge(core_store_time_ms(&db->core), then);
            db_abandon(db);
        }
        fault_env_set_wall_offset_ms(fault, 7200000);
        db = rig_open(env, NULL);
        ck_assert_uint_gt(core_store_time_ms(&db->core), then);
        db_abandon(db);
        fault_env_free(fault);
        crash_env_free(crash);
    }
}

/* A checkpoint can have a hard link to the segment, so its content must not change. */
TEST(linked_segment_is_not_recycled)
{
    struct fixture f;
    struct found_files before = {0}, after = {0};
    fixture_open_new_store(&f);
    f.options.wal_segments_spare = 4;
    fixture_close(&f);
    fixture_open(&f);
    uint64_t id = active_wal_segment(&f);
    rig_put(f.db, "a", "precious", VARVE_SYNC_ON);
    must_ok(env_link(f.env, wal_segment_path(id), "/checkpoint.wal"));
    rig_flush(f.db); /* ends the appends to the segment */
    ck_assert_uint_eq(find_files(&f, "/checkpoint.wal", "", &before), 1);
    for (int i = 0; i < 6; i++) {
        rig_put(f.db, "b", "2", VARVE_SYNC_ON);
        rig_flush(f.db);
    }
    struct varve_stats stats = rig_stats(f.db);
    ck_assert_uint_gt(stats.wal_segments_recycled, 0);
    ck_assert_uint_eq(find_files(&f, "/checkpoint.wal", "", &after), 1);
    /* The segment that the checkpoint links still has its own frames. */
    struct wal_reader reader = {0};
    struct wal_frame frame = {0};
    ck_assert_int_eq(wal_reader_open(&reader, f.env, "/checkpoint.wal", id, 0, NULL), VARVE_OK);
    ck_assert_int_eq(wal_reader_next(&reader, &frame), VARVE_OK);
    wal_reader_close(&reader);
    ck_assert_uint_eq(after.content.size, before.content.size);
    ck_assert_mem_eq(after.content.data, before.content.data, before.content.size);
    ck_assert_int_eq(env_info(f.env, wal_segment_path(id), &(struct env_file_info){0}),
                     VARVE_NOT_FOUND);
    buf_deinit(&before.content);
    buf_deinit(&after.content);
    fixture_deinit(&f);
}

/* A value contains a complete frame copied from an earlier segment. The frame that holds this value
 * is torn, and recovery must not replay the embedded frame. */
TEST(forged_frame_in_a_value_is_not_replayed)
{
    struct fixture f;
    struct found_files segment = {0};
    fixture_open_new_store(&f);
    f.options.wal_segments_spare = 4;
    fixture_close(&f);
    fixture_open(&f);
    uint64_t id = active_wal_segment(&f);
    rig_put(f.db, "forged", "yes", VARVE_SYNC_ON);
    struct wal_frame old = find_wal_frame(&f, id, 0);
    ck_assert_uint_eq(find_files(&f, wal_segment_path(id), "", &segment), 1);
    ck_assert_int_eq(varve_delete(f.db, varve_slice_str("forged"), VARVE_SYNC_ON, NULL), VARVE_OK);
    rig_flush(f.db);

    uint64_t next = active_wal_segment(&f);
    /* A forged frame with the right segment id and a high sequence, but without the right salt. */
    uint8_t *frame = segment.content.data + old.offset;
    size_t size = (size_t)(old.end_offset - old.offset);
    fixed64_encode(frame + WAL_FRAME_SEGMENT, next);
    fixed64_encode(frame + WAL_FRAME_SEQUENCE, 1 << 30);
    struct buf value = {0};
    for (size_t shift = 0; shift < 8; shift++) {
        must_ok(buf_append_zeros(&value, 1));
        must_ok(buf_append_slice(&value, varve_slice_of(frame, size)));
    }
    ck_assert_int_eq(varve_put(f.db, varve_slice_str("v"), buf_slice(&value), VARVE_SYNC_OFF, NULL),
                     VARVE_OK);
    fixture_kill(&f);
    struct wal_frame outer = find_wal_frame(&f, next, 0);
    ck_assert(crash_env_flip_byte(f.crash, wal_segment_path(next), outer.offset + 1, 1));
    fixture_open(&f);
    rig_expect_absent(f.db, "forged");
    rig_expect_absent(f.db, "v");
    buf_deinit(&value);
    buf_deinit(&segment.content);
    fixture_deinit(&f);
}

/* Readers may have seen frames that a power cut lost. Their revisions are not used again. */
TEST(revisions_are_never_used_again)
{
    struct fixture f;
    uint64_t seen = 0, revision = 0;
    fixture_open_new_store(&f);
    rig_put(f.db, "a", "1", VARVE_SYNC_ON);
    for (int i = 0; i < 900; i++)
        ck_assert_int_eq(
            varve_put(f.db, varve_slice_str("b"), varve_slice_str("2"), VARVE_SYNC_OFF, &seen),
            VARVE_OK);
    for (int i = 0; i < 3; i++) {
        fixture_cut_power(&f, CRASH_LOSE_UNSYNCED);
        rig_options(&f.options);
        fixture_open(&f);
        if (i == 0)
            rig_expect_absent(f.db, "b");
        ck_assert_int_eq(
            varve_put(f.db, varve_slice_str("c"), varve_slice_str("3"), VARVE_SYNC_OFF, &revision),
            VARVE_OK);
        ck_assert_uint_gt(revision, seen);
        seen = revision;
    }
    fixture_deinit(&f);
}

/* After a clean close there is no gap in the revisions. */
TEST(revisions_are_contiguous_after_a_close)
{
    struct fixture f;
    uint64_t before = 0, after = 0;
    fixture_open_new_store(&f);
    for (int i = 0; i < 3; i++) {
        ck_assert_int_eq(
            varve_put(f.db, varve_slice_str("b"), varve_slice_str("2"), VARVE_SYNC_OFF, &before),
            VARVE_OK);
        fixture_close(&f);
        fixture_open(&f);
        ck_assert_int_eq(
            varve_put(f.db, varve_slice_str("b"), varve_slice_str("2"), VARVE_SYNC_OFF, &after),
            VARVE_OK);
        ck_assert_uint_eq(after, before + 1);
    }
    fixture_deinit(&f);
}
