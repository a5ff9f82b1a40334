/*
 * All states that a WAL rotation can leave on disk, and how an open handles them; see "WAL
 * rotation" in engine/wal/README.md. store_verify must come to the same result as the open.
 */
#include <inttypes.h>
#include <stdio.h>

#include "engine/compaction/flush.h"
#include "engine/compaction/manual.h"
#include "engine/core/core.h"
#include "engine/recovery/verify.h"
#include "engine/repair/repair.h"
#include "fault_env.h"
#include "format/format_version.h"
#include "format/wal_writer.h"
#include "must.h"
#include "recovery_rig.h"
#include "suite.h"

/* Each put is one frame of its segment. */
enum { FIRST_FRAME, SECOND_FRAME };

/* Rotates the WAL as if the segment were full. No job runs, so the old segment stays unsealed: it
 * is not synced, and the manifest does not know the next one yet. */
static void rotate_wal_without_sealing(struct fixture *f)
{
    uint64_t full = 0, before = active_wal_segment(f);
    must_ok(manual_flush_begin(&f->db->manual, &full));
    ck_assert_uint_eq(full, before);
    ck_assert_uint_eq(active_wal_segment(f), before + 1);
}

/* The background job that seals the full segment, and creates the next one in advance. */
static void seal_and_prepare_next_segment(struct fixture *f)
{
    wal_maintain(&f->db->wal);
}

static void open_with_faults(struct fixture *f, enum varve_recovery_mode mode)
{
    fixture_prepare(f);
    fixture_add_faults(f);
    f->options.recovery_mode = mode;
    fixture_open(f);
}

struct findings {
    uint64_t damaged_places, torn_tails;
};

static void expect_verify_finds(struct fixture *f, struct findings expected)
{
    struct varve_verify_report report = {0};
    enum varve_status status = store_verify(f->env, RIG_STORE, NULL, NULL, &report, NULL);
    ck_status(status, expected.damaged_places == 0 ? VARVE_OK : VARVE_CORRUPT);
    ck_assert_uint_eq(report.problems, expected.damaged_places);
    ck_assert_uint_eq(report.unfinished, expected.torn_tails);
}

TEST(unsealed_segment_and_the_next_one_are_both_replayed)
{
    struct fixture f;
    fixture_open_new_store(&f);
    rig_put(f.db, "a", "1", VARVE_SYNC_ON);
    rig_put(f.db, "b", "2", VARVE_SYNC_OFF);
    rotate_wal_without_sealing(&f);
    rig_put(f.db, "c", "3", VARVE_SYNC_OFF);
    rig_put(f.db, "b", "4", VARVE_SYNC_OFF);

    fixture_cut_power(&f, CRASH_KEEP_UNSYNCED);
    expect_verify_finds(&f, (struct findings){.damaged_places = 0, .torn_tails = 0});
    f.options.recovery_mode = VARVE_RECOVERY_STRICT;
    fixture_open(&f);

    rig_expect_value(f.db, "a", "1");
    rig_expect_value(f.db, "b", "4");
    rig_expect_value(f.db, "c", "3");
    ck_assert_uint_eq(rig_stats(f.db).recovery_segments, 2);
    ck_assert_uint_eq(rig_stats(f.db).recovery_truncated_frames, 0);
    fixture_deinit(&f);
}

/* A failed open removes the segment after the last one with data, which it may have created. If the
 * one after that was prepared in advance, the ids then have a gap, as with an outdated manifest. */
TEST(store_with_two_empty_segments_opens_after_an_open_has_failed)
{
    struct fixture f;
    struct wal_writer prepared = {0};
    fixture_open_new_store(&f);
    rig_put(f.db, "a", "1", VARVE_SYNC_ON);
    rotate_wal_without_sealing(&f);
    must_ok(wal_create_segment(&f.db->wal, active_wal_segment(&f) + 1, &prepared));
    wal_writer_close(&prepared);
    fixture_cut_power(&f, CRASH_KEEP_UNSYNCED);

    fixture_add_faults(&f);
    fault_env_set_rule(f.fault, &(struct fault_rule){FAULT_OPEN, "*.sst", .nth_call = 1,
                                                     .status = VARVE_NO_FILES});
    ck_status(rig_try_open(f.env, &f.options, &f.db, NULL), VARVE_NO_FILES);

    fixture_open(&f);
    rig_expect_value(f.db, "a", "1");
    fixture_deinit(&f);
}

static const struct lost_end {
    const char *name;
    bool keeps_a;
} lost_ends[] = {{"both frames lost", .keeps_a = false}, {"last frame lost", .keeps_a = true}};

/* The old segment loses b, and perhaps a. The next segment is intact, but replaying its c and d
 * would leave a hole in the history. */
TEST_EACH(next_segment_is_dropped_if_the_unsealed_one_has_lost_its_end, end, lost_ends)
{
    struct fixture f;
    struct found_files saved = {0};
    char saved_name[32];
    fixture_open_new_store(&f);
    const uint64_t old = active_wal_segment(&f), next = old + 1;
    rig_put(f.db, "a", "1", end->keeps_a ? VARVE_SYNC_ON : VARVE_SYNC_OFF);
    rig_put(f.db, "b", "2", VARVE_SYNC_OFF);
    rotate_wal_without_sealing(&f);
    rig_put(f.db, "c", "3", VARVE_SYNC_OFF);
    rig_put(f.db, "d", "4", VARVE_SYNC_OFF);
    fixture_cut_power(&f, CRASH_KEEP_UNSYNCED);
    damage_wal_frame(&f, old, SECOND_FRAME);
    if (!end->keeps_a)
        damage_wal_frame(&f, old, FIRST_FRAME);
    const uint64_t bytes_of_c_and_d = find_wal_frame(&f, next, SECOND_FRAME).end_offset -
                                      find_wal_frame(&f, next, FIRST_FRAME).offset;

    expect_verify_finds(&f, (struct findings){.torn_tails = 2}); /* one in each segment */
    f.options.recovery_mode = VARVE_RECOVERY_STRICT;             /* accepts no torn tail */
    expect_open_fails(&f, VARVE_CORRUPT, wal_segment_path(old), ANY_OFFSET);
    f.options.recovery_mode = VARVE_RECOVERY_TAIL;
    fixture_open(&f);

    rig_expect_value(f.db, "a", end->keeps_a ? "1" : NULL);
    rig_expect_absent(f.db, "b");
    rig_expect_absent(f.db, "c");
    rig_expect_absent(f.db, "d");
    ck_assert_uint_eq(rig_stats(f.db).recovery_truncated_frames, 2);    /* the intact c and d */
    ck_assert_uint_eq(count_files(&f, RIG_STORE "/lost/", ".wal-"), 2); /* both tails are saved */
    snprintf(saved_name, sizeof saved_name, "%06" PRIu64 ".wal-", next);
    ck_assert_uint_eq(find_files(&f, RIG_STORE "/lost/", saved_name, &saved), 1);
    ck_assert_uint_eq(saved.content.size, bytes_of_c_and_d);
    buf_deinit(&saved.content);

    /* The recovered store accepts a new write, which survives another crash. */
    rig_put(f.db, "e", "5", VARVE_SYNC_ON);
    fixture_kill(&f);
    fixture_open(&f);
    rig_expect_value(f.db, "e", "5");
    fixture_deinit(&f);
}

TEST(next_segment_is_replayed_up_to_its_torn_tail)
{
    struct fixture f;
    fixture_open_new_store(&f);
    const uint64_t next = active_wal_segment(&f) + 1;
    rig_put(f.db, "a", "1", VARVE_SYNC_OFF);
    rotate_wal_without_sealing(&f);
    rig_put(f.db, "b", "2", VARVE_SYNC_OFF);
    rig_put(f.db, "c", "3", VARVE_SYNC_OFF);
    fixture_cut_power(&f, CRASH_KEEP_UNSYNCED);
    damage_wal_frame(&f, next, SECOND_FRAME); /* that of c */

    expect_verify_finds(&f, (struct findings){.torn_tails = 1});
    fixture_open(&f);

    rig_expect_value(f.db, "a", "1");
    rig_expect_value(f.db, "b", "2");
    rig_expect_absent(f.db, "c");
    fixture_deinit(&f);
}

/* Without its first frame, the segment must not pass for an empty one that was created ahead. */
TEST(next_segment_with_a_torn_first_frame_is_dropped_and_saved_in_lost)
{
    struct fixture f;
    fixture_open_new_store(&f);
    const uint64_t next = active_wal_segment(&f) + 1;
    rig_put(f.db, "a", "1", VARVE_SYNC_OFF);
    rotate_wal_without_sealing(&f);
    rig_put(f.db, "b", "2", VARVE_SYNC_OFF);
    rig_put(f.db, "c", "3", VARVE_SYNC_OFF);
    fixture_cut_power(&f, CRASH_KEEP_UNSYNCED);
    const uint64_t offset_of_b = find_wal_frame(&f, next, FIRST_FRAME).offset;
    damage_wal_frame(&f, next, FIRST_FRAME);

    expect_verify_finds(&f, (struct findings){.torn_tails = 1});
    f.options.recovery_mode = VARVE_RECOVERY_STRICT; /* accepts no torn tail */
    expect_open_fails(&f, VARVE_CORRUPT, wal_segment_path(next), offset_of_b);
    f.options.recovery_mode = VARVE_RECOVERY_TAIL;
    fixture_open(&f);

    rig_expect_value(f.db, "a", "1");
    rig_expect_absent(f.db, "b");
    rig_expect_absent(f.db, "c");
    ck_assert_uint_eq(rig_stats(f.db).recovery_truncated_frames, 1); /* counts intact ones: c */
    ck_assert_uint_eq(count_files(&f, RIG_STORE "/lost/", ".wal-"), 1);
    fixture_deinit(&f);
}

/* The next segment is synced only after the manifest has sealed the old one. So a sync marker in it
 * proves that a manifest without that seal has lost a record. */
TEST(synced_next_segment_without_a_seal_is_rejected)
{
    struct fixture f;
    struct found_files unsealed = {0};
    fixture_open_new_store(&f);
    const uint64_t next = active_wal_segment(&f) + 1;
    rig_put(f.db, "a", "1", VARVE_SYNC_OFF);
    rotate_wal_without_sealing(&f);
    ck_assert_uint_eq(find_files(&f, RIG_STORE, "manifest", &unsealed), 1);
    rig_put(f.db, "b", "2", VARVE_SYNC_ON); /* seals the old segment */
    db_idle(f.db);                          /* writes the sync marker */
    fixture_cut_power(&f, CRASH_KEEP_UNSYNCED);

    /* Puts back the manifest from before the seal. */
    fixture_write_file(&f, unsealed.path, unsealed.content.data, unsealed.content.size);

    expect_verify_finds(&f, (struct findings){.damaged_places = 1});
    expect_open_fails(&f, VARVE_CORRUPT, wal_segment_path(next), ANY_OFFSET);
    buf_deinit(&unsealed.content);
    fixture_deinit(&f);
}

static void create_segment_with_a_frame(struct fixture *f, uint64_t id, uint64_t sequence)
{
    const struct commit_time time = {.store_ms = 1, .wall_ms = 1};
    struct wal_writer writer = {0};
    must_ok(wal_writer_open(&writer, f->env, wal_segment_path(id), id, time.wall_ms, WAL_BYTES_MIN,
                            FORMAT_VERSION));
    must_ok(wal_writer_begin(&writer, sequence, time));
    must_ok(wal_writer_commit(&writer));
    wal_writer_close(&writer);
}

/* A close seals the last segment. A frame beyond it proves that the manifest has lost a record. */
TEST(frame_after_the_sealed_end_of_the_wal_is_rejected_until_a_repair)
{
    struct fixture f;
    fixture_open_new_store(&f);
    const uint64_t last = active_wal_segment(&f) + 1; /* the flush of the close rotates the WAL */
    rig_put(f.db, "a", "1", VARVE_SYNC_ON);
    const uint64_t some_later_sequence = atomic_load(&f.db->versions.read_state.visible) + 7;
    fixture_close(&f);

    create_segment_with_a_frame(&f, last + 1, some_later_sequence);

    expect_verify_finds(&f, (struct findings){.damaged_places = 1});
    expect_open_fails(&f, VARVE_CORRUPT, "a record of the manifest", ANY_OFFSET);
    ck_ok(store_repair(f.env, RIG_STORE, &(struct repair_options){.mode = REPAIR_ACCEPT_LOSS},
                       &(struct repair_result){0}, NULL));
    fixture_open(&f);
    rig_expect_value(f.db, "a", "1");
    fixture_deinit(&f);
}

TEST(synced_write_after_a_rotation_makes_the_old_segment_durable_too)
{
    struct fixture f;
    fixture_open_new_store(&f);
    rig_put(f.db, "a", "1", VARVE_SYNC_OFF);
    rotate_wal_without_sealing(&f);
    rig_put(f.db, "b", "2", VARVE_SYNC_OFF);

    rig_put(f.db, "c", "3", VARVE_SYNC_ON);
    fixture_cut_power(&f, CRASH_LOSE_UNSYNCED);
    fixture_open(&f);

    rig_expect_value(f.db, "a", "1");
    rig_expect_value(f.db, "b", "2");
    rig_expect_value(f.db, "c", "3");
    fixture_deinit(&f);
}

/* Writers must not wait for a new file when they rotate the WAL. */
TEST(segment_that_was_created_ahead_makes_a_rotation_free_of_disk_access)
{
    struct fixture f;
    fixture_open_new_store(&f);
    rig_put(f.db, "a", "1", VARVE_SYNC_OFF);
    rotate_wal_without_sealing(&f);
    const uint64_t ahead = active_wal_segment(&f) + 1;
    ck_assert_uint_eq(count_files(&f, wal_segment_path(ahead), ""), 0);
    seal_and_prepare_next_segment(&f);
    ck_assert_uint_eq(count_files(&f, wal_segment_path(ahead), ""), 1);

    const uint64_t operations_before = crash_env_operations(f.crash);
    rig_put(f.db, "b", "2", VARVE_SYNC_OFF);
    const uint64_t operations_per_put = crash_env_operations(f.crash) - operations_before;
    rotate_wal_without_sealing(&f);
    rig_put(f.db, "c", "3", VARVE_SYNC_OFF);

    ck_assert_uint_eq(crash_env_operations(f.crash) - operations_before, 2 * operations_per_put);

    /* Recovery accepts such an empty segment after a crash. */
    seal_and_prepare_next_segment(&f);
    fixture_cut_power(&f, CRASH_KEEP_UNSYNCED);
    expect_verify_finds(&f, (struct findings){.damaged_places = 0, .torn_tails = 0});
    fixture_open(&f);
    rig_expect_value(f.db, "a", "1");
    rig_expect_value(f.db, "b", "2");
    rig_expect_value(f.db, "c", "3");
    fixture_deinit(&f);
}

static enum varve_status try_put(struct fixture *f, const char *key, enum varve_sync sync)
{
    return varve_put(f->db, varve_slice_str(key), varve_slice_str("value"), sync, NULL);
}

/* After a failed sync, nobody knows what the disk has. So not even VARVE_NO_SPACE, which is usually
 * temporary, allows further writes. */
TEST(failed_sync_of_the_old_segment_makes_the_store_read_only)
{
    const struct fault_rule wal_sync_fails = {
        .operations = FAULT_SYNC, .pattern = "*.wal", .nth_call = 1, .status = VARVE_NO_SPACE};
    struct fixture f;
    open_with_faults(&f, VARVE_RECOVERY_TAIL);
    rig_put(f.db, "a", "value", VARVE_SYNC_OFF);
    rotate_wal_without_sealing(&f);
    rig_put(f.db, "b", "value", VARVE_SYNC_OFF);

    fault_env_set_rule(f.fault, &wal_sync_fails);
    ck_status(try_put(&f, "c", VARVE_SYNC_ON), VARVE_READ_ONLY); /* syncs the old segment first */

    ck_status(try_put(&f, "d", VARVE_SYNC_OFF), VARVE_READ_ONLY);
    ck_assert_int_eq(core_state(&f.db->core), VARVE_STATE_READ_ONLY);
    rig_expect_value(f.db, "b", "value");
    rig_expect_absent(f.db, "c");
    fixture_deinit(&f);
}

/* The WAL is to be synced, but the manifest has no space for the seal of the old segment. A later
 * frame must not claim a sync, because the next open would take the missing seal for damage. */
TEST(next_segment_is_not_synced_before_the_seal)
{
    const struct fault_rule seal_fails = {.operations = FAULT_WRITE,
                                          .pattern = "manifest-*",
                                          .nth_call = 1,
                                          .status = VARVE_NO_SPACE};
    struct fixture f;
    open_with_faults(&f, VARVE_RECOVERY_TAIL);
    rig_put(f.db, "a", "value", VARVE_SYNC_OFF);
    rotate_wal_without_sealing(&f);
    rig_put(f.db, "b", "value", VARVE_SYNC_OFF);

    fault_env_set_rule(f.fault, &seal_fails);
    ck_status(wal_sync_all(&f.db->wal), VARVE_NO_SPACE);
    must_ok(varve_delete(f.db, varve_slice_str("a"), VARVE_SYNC_OFF, NULL));

    fixture_cut_power(&f, CRASH_KEEP_UNSYNCED);
    fixture_open(&f);
    rig_expect_absent(f.db, "a");
    rig_expect_value(f.db, "b", "value");
    fixture_deinit(&f);
}

/* The disk fills up in the middle of a frame, and manifest writes fail too. Until a seal records
 * where that segment ends, recovery would drop any later frame as part of a torn tail. */
TEST(no_write_is_accepted_after_a_torn_frame_until_its_segment_is_sealed)
{
    const struct fault_rule disk_is_full = {.operations = FAULT_WRITE,
                                            .nth_call = 1,
                                            .is_permanent = true,
                                            .status = VARVE_NO_SPACE,
                                            .short_write = true};
    struct fixture f;
    open_with_faults(&f, VARVE_RECOVERY_STRICT); /* accepts no torn tail */
    rig_put(f.db, "a", "value", VARVE_SYNC_OFF);
    rotate_wal_without_sealing(&f);
    seal_and_prepare_next_segment(&f); /* so that another rotation needs no space */
    rig_put(f.db, "b", "value", VARVE_SYNC_OFF);

    fault_env_set_rule(f.fault, &disk_is_full);
    ck_status(try_put(&f, "torn", VARVE_SYNC_OFF), VARVE_OUTCOME_UNKNOWN);
    ck_status(try_put(&f, "refused", VARVE_SYNC_OFF), VARVE_NO_SPACE);
    fault_env_set_rule(f.fault, NULL);
    f.db->reserve.mu.retry_at_us = 0; /* skips the delay before the store looks for space again */
    rig_put(f.db, "later", "value", VARVE_SYNC_OFF);

    fixture_cut_power(&f, CRASH_KEEP_UNSYNCED);
    fixture_open(&f);
    rig_expect_value(f.db, "a", "value");
    rig_expect_value(f.db, "b", "value");
    rig_expect_absent(f.db, "torn");
    rig_expect_absent(f.db, "refused");
    rig_expect_value(f.db, "later", "value");
    fixture_deinit(&f);
}

static void rotate_wal_and_put_c(void *context)
{
    struct fixture *f = context;
    uint64_t full = 0;
    must_ok(manual_flush_begin(&f->db->manual, &full));
    rig_put(f->db, "c", "value", VARVE_SYNC_OFF);
}

/* The hook runs in the middle of the flush's sync. If the rotation needed a lock that the flush
 * holds, this test would hang. */
TEST(wal_can_be_rotated_while_a_flush_syncs_the_manifest)
{
    struct fixture f;
    const struct fault_rule during_manifest_sync = {.operations = FAULT_SYNC,
                                                    .pattern = "manifest-*",
                                                    .nth_call = 1,
                                                    .status = VARVE_OK,
                                                    .hook = rotate_wal_and_put_c,
                                                    .context = &f};
    bool has_flushed = false;
    open_with_faults(&f, VARVE_RECOVERY_TAIL);
    const uint64_t segment_of_a = active_wal_segment(&f);
    rig_put(f.db, "a", "value", VARVE_SYNC_OFF);
    rotate_wal_without_sealing(&f);
    seal_and_prepare_next_segment(&f);
    rig_put(f.db, "b", "value", VARVE_SYNC_OFF);

    fault_env_set_rule(f.fault, &during_manifest_sync);
    must_ok(flush_oldest(&f.db->flush, &has_flushed));
    ck_assert(has_flushed);
    ck_assert_uint_eq(fault_env_selected_calls(f.fault), 1); /* the hook has run */
    fault_env_set_rule(f.fault, NULL);

    /* Now a is in a table, b in a memtable that waits for its flush, and c in the third segment. */
    ck_assert_uint_eq(rig_stats(f.db).levels[0].runs, 1);
    ck_assert_uint_eq(atomic_load(&f.db->core.gauges.waiting_memtables), 1);
    ck_assert_uint_eq(active_wal_segment(&f), segment_of_a + 2);
    rig_expect_value(f.db, "a", "value");
    rig_expect_value(f.db, "b", "value");
    rig_expect_value(f.db, "c", "value");
    fixture_close_and_deinit(&f);
}
