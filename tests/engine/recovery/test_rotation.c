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
#include "format/version.h"
#include "format/wal_writer.h"
#include "must.h"
#include "recovery_rig.h"
#include "suite.h"

/* Rotates the WAL as if the segment were full. No job runs, so the old segment stays unsealed. */
static void fill_segment(struct fixture *f)
{
    uint64_t full = 0, before = active_wal_segment(f);
    must_ok(manual_flush_begin(&f->db->manual, &full));
    ck_assert_uint_eq(full, before);
    ck_assert_uint_eq(active_wal_segment(f), before + 1);
}

static void expect_verified(struct fixture *f, uint64_t problems, uint64_t unfinished)
{
    struct varve_verify_report report = {0};
    enum varve_status status = store_verify(f->env, RIG_STORE, NULL, NULL, &report, NULL);
    ck_assert_int_eq(status, problems == 0 ? VARVE_OK : VARVE_CORRUPT);
    ck_assert_uint_eq(report.problems, problems);
    ck_assert_uint_eq(report.unfinished, unfinished);
}

TEST(both_segments_are_replayed)
{
    struct fixture f;
    fixture_open_new_store(&f);
    rig_put(f.db, "a", "1", VARVE_SYNC_ON);
    rig_put(f.db, "b", "2", VARVE_SYNC_OFF);
    fill_segment(&f);
    rig_put(f.db, "c", "3", VARVE_SYNC_OFF);
    rig_put(f.db, "b", "4", VARVE_SYNC_OFF);
    fixture_cut_power(&f, CRASH_KEEP_UNSYNCED);
    expect_verified(&f, 0, 0);
    f.options.recovery_mode = VARVE_RECOVERY_STRICT;
    fixture_open(&f);
    rig_expect_value(f.db, "a", "1");
    rig_expect_value(f.db, "b", "4");
    rig_expect_value(f.db, "c", "3");
    struct varve_stats stats = rig_stats(f.db);
    ck_assert_uint_eq(stats.recovery_segments, 2);
    ck_assert_uint_eq(stats.recovery_truncated_frames, 0);
    fixture_deinit(&f);
}

/* The old segment loses all but its first `_i` frames, so recovery must drop the next segment
 * too. */
TEST_LOOP(frames_after_a_lost_end_are_dropped, 0, 2)
{
    struct fixture f;
    uint64_t n = (uint64_t)_i;
    fixture_open_new_store(&f);
    uint64_t id = active_wal_segment(&f);
    rig_put(f.db, "a", "1", n == 0 ? VARVE_SYNC_OFF : VARVE_SYNC_ON);
    rig_put(f.db, "b", "2", VARVE_SYNC_OFF);
    fill_segment(&f);
    rig_put(f.db, "c", "3", VARVE_SYNC_OFF);
    rig_put(f.db, "d", "4", VARVE_SYNC_OFF);
    fixture_cut_power(&f, CRASH_KEEP_UNSYNCED);
    for (uint64_t i = 2; i-- > n;)
        damage_wal_frame(&f, id, i);
    uint64_t cut = find_wal_frame(&f, id + 1, 1).end_offset - find_wal_frame(&f, id + 1, 0).offset;
    expect_verified(&f, 0, 2);

    f.options.recovery_mode = VARVE_RECOVERY_STRICT;
    expect_open_fails(&f, VARVE_CORRUPT, wal_segment_path(id), ANY_OFFSET);
    f.options.recovery_mode = VARVE_RECOVERY_TAIL;
    fixture_open(&f);
    rig_expect_value(f.db, "a", n == 0 ? NULL : "1");
    rig_expect_absent(f.db, "b");
    rig_expect_absent(f.db, "c");
    rig_expect_absent(f.db, "d");
    struct varve_stats stats = rig_stats(f.db);
    ck_assert_uint_eq(stats.recovery_truncated_frames, 2); /* damaged frames do not count */
    ck_assert_uint_eq(count_files(&f, RIG_STORE "/lost/", ".wal-"), 2);
    char part[32];
    snprintf(part, sizeof part, "%06" PRIu64 ".wal-", id + 1);
    struct found_files lost = {0};
    ck_assert_uint_eq(find_files(&f, RIG_STORE "/lost/", part, &lost), 1);
    ck_assert_uint_eq(lost.content.size, cut);
    buf_deinit(&lost.content);

    /* The recovered store accepts a new write, which survives another crash. */
    rig_put(f.db, "e", "5", VARVE_SYNC_ON);
    fixture_kill(&f);
    fixture_open(&f);
    rig_expect_value(f.db, "e", "5");
    fixture_deinit(&f);
}

TEST(torn_tail_of_the_next_segment_is_removed)
{
    struct fixture f;
    fixture_open_new_store(&f);
    uint64_t id = active_wal_segment(&f);
    rig_put(f.db, "a", "1", VARVE_SYNC_OFF);
    fill_segment(&f);
    rig_put(f.db, "b", "2", VARVE_SYNC_OFF);
    rig_put(f.db, "c", "3", VARVE_SYNC_OFF);
    fixture_cut_power(&f, CRASH_KEEP_UNSYNCED);
    damage_wal_frame(&f, id + 1, 1);
    expect_verified(&f, 0, 1);
    fixture_open(&f);
    rig_expect_value(f.db, "a", "1");
    rig_expect_value(f.db, "b", "2");
    rig_expect_absent(f.db, "c");
    fixture_deinit(&f);
}

/* The next segment's first frame is torn, so its later frames cannot be replayed. Recovery saves
 * them in lost/. */
TEST(next_segment_with_a_torn_start_is_removed)
{
    struct fixture f;
    fixture_open_new_store(&f);
    uint64_t id = active_wal_segment(&f);
    rig_put(f.db, "a", "1", VARVE_SYNC_OFF);
    fill_segment(&f);
    rig_put(f.db, "b", "2", VARVE_SYNC_OFF);
    rig_put(f.db, "c", "3", VARVE_SYNC_OFF);
    fixture_cut_power(&f, CRASH_KEEP_UNSYNCED);
    uint64_t offset = find_wal_frame(&f, id + 1, 0).offset;
    damage_wal_frame(&f, id + 1, 0);
    expect_verified(&f, 0, 1);
    f.options.recovery_mode = VARVE_RECOVERY_STRICT;
    expect_open_fails(&f, VARVE_CORRUPT, wal_segment_path(id + 1), offset);
    f.options.recovery_mode = VARVE_RECOVERY_TAIL;
    fixture_open(&f);
    rig_expect_value(f.db, "a", "1");
    rig_expect_absent(f.db, "b");
    rig_expect_absent(f.db, "c");
    struct varve_stats stats = rig_stats(f.db);
    ck_assert_uint_eq(stats.recovery_truncated_frames, 1);
    ck_assert_uint_eq(count_files(&f, RIG_STORE "/lost/", ".wal-"), 1);
    fixture_deinit(&f);
}

/*
 * The manifest lost the record that seals a segment. The next segment has a sync marker, which can
 * only be written after that seal. So the open reports damage.
 */
TEST(synced_next_segment_without_a_seal_is_rejected)
{
    struct fixture f;
    struct found_files manifest = {0};
    fixture_open_new_store(&f);
    uint64_t id = active_wal_segment(&f);
    rig_put(f.db, "a", "1", VARVE_SYNC_OFF);
    fill_segment(&f);
    ck_assert_uint_eq(find_files(&f, RIG_STORE, "manifest", &manifest), 1);
    rig_put(f.db, "b", "2", VARVE_SYNC_ON);
    db_idle(f.db); /* records that b was synced */
    fixture_cut_power(&f, CRASH_KEEP_UNSYNCED);
    fixture_write_file(&f, manifest.path, manifest.content.data, manifest.content.size);
    buf_deinit(&manifest.content);
    expect_verified(&f, 1, 0);
    expect_open_fails(&f, VARVE_CORRUPT, wal_segment_path(id + 1), ANY_OFFSET);
    fixture_deinit(&f);
}

TEST(frames_after_the_sealed_end_are_rejected)
{
    struct fixture f;
    struct wal_writer writer = {0};
    fixture_open_new_store(&f);
    uint64_t id = active_wal_segment(&f);
    rig_put(f.db, "a", "1", VARVE_SYNC_ON);
    uint64_t sequence = atomic_load(&f.db->versions.read_state.visible);
    fixture_close(&f);
    id = id + 1; /* closing flushed the memtable, which rotated the WAL */
    must_ok(wal_writer_open(&writer, f.env, wal_segment_path(id + 1), id + 1, 1, WAL_BYTES_MIN,
                            FORMAT_VERSION));
    must_ok(wal_writer_begin(&writer, sequence + 7, (struct commit_time){1, 1}));
    must_ok(wal_writer_commit(&writer));
    wal_writer_close(&writer);
    expect_verified(&f, 1, 0);
    expect_open_fails(&f, VARVE_CORRUPT, "a record of the manifest", ANY_OFFSET);
    ck_ok(store_repair(f.env, RIG_STORE, &(struct repair_options){.mode = REPAIR_ACCEPT_LOSS},
                       &(struct repair_result){0}, NULL));
    fixture_open(&f);
    rig_expect_value(f.db, "a", "1");
    fixture_deinit(&f);
}

/* A synced write after a WAL rotation also makes the unsynced writes in the old segment durable. */
TEST(synced_write_seals_the_full_segment_first)
{
    struct fixture f;
    fixture_open_new_store(&f);
    rig_put(f.db, "a", "1", VARVE_SYNC_OFF);
    fill_segment(&f);
    rig_put(f.db, "b", "2", VARVE_SYNC_OFF);
    rig_put(f.db, "c", "3", VARVE_SYNC_ON);
    struct crash_env *image = crash_env_copy_after_power_cut(f.crash, 1, CRASH_LOSE_UNSYNCED);
    struct varve_db *db = rig_open(crash_env_env(image), &f.options);
    rig_expect_value(db, "a", "1");
    rig_expect_value(db, "b", "2");
    rig_expect_value(db, "c", "3");
    db_abandon(db);
    crash_env_free(image);
    fixture_deinit(&f);
}

/* After a rotation, a background job creates the next segment in advance. Recovery accepts this
 * empty segment after a crash. */
TEST(next_segment_is_created_ahead)
{
    struct fixture f;
    fixture_open_new_store(&f);
    uint64_t id = active_wal_segment(&f);
    rig_put(f.db, "a", "1", VARVE_SYNC_OFF);
    fill_segment(&f);
    ck_assert_uint_eq(count_files(&f, wal_segment_path(id + 2), ""), 0);
    wal_maintain(&f.db->wal);
    ck_assert_uint_eq(count_files(&f, wal_segment_path(id + 2), ""), 1);
    uint64_t operations = crash_env_operations(f.crash);
    rig_put(f.db, "b", "2", VARVE_SYNC_OFF);
    uint64_t put = crash_env_operations(f.crash) - operations;
    fill_segment(&f);
    rig_put(f.db, "c", "3", VARVE_SYNC_OFF);
    /* The rotation itself did not access the disk. */
    ck_assert_uint_eq(crash_env_operations(f.crash) - operations, 2 * put);
    wal_maintain(&f.db->wal);
    fixture_cut_power(&f, CRASH_KEEP_UNSYNCED);
    expect_verified(&f, 0, 0);
    fixture_open(&f);
    rig_expect_value(f.db, "a", "1");
    rig_expect_value(f.db, "b", "2");
    rig_expect_value(f.db, "c", "3");
    fixture_deinit(&f);
}

static enum varve_status try_put(struct varve_db *db, const char *key)
{
    return varve_put(db, varve_slice_str(key), varve_slice_str("value"), VARVE_SYNC_OFF, NULL);
}

/* A failed sync of the old segment makes the store read-only, even if the error is only
 * VARVE_NO_SPACE. Writes then return VARVE_READ_ONLY. */
TEST(failed_sync_of_the_full_segment)
{
    struct crash_env *crash = crash_env_new(1);
    struct fault_env *fault = fault_env_new(crash_env_env(crash));
    struct varve_db *db = rig_open(fault_env_env(fault), NULL);
    uint64_t full = 0;
    must_ok(try_put(db, "a"));
    must_ok(manual_flush_begin(&db->manual, &full));
    must_ok(try_put(db, "b"));
    const struct fault_rule rule = {
        .operations = FAULT_SYNC, .pattern = "*.wal", .nth_call = 1, .status = VARVE_NO_SPACE};
    fault_env_set_rule(fault, &rule);
    ck_assert_int_eq(
        varve_put(db, varve_slice_str("c"), varve_slice_str("value"), VARVE_SYNC_ON, NULL),
        VARVE_READ_ONLY);
    ck_assert_int_eq(try_put(db, "d"), VARVE_READ_ONLY);
    ck_assert_int_eq(core_state(&db->core), VARVE_STATE_READ_ONLY);
    rig_expect_value(db, "b", "value");
    rig_expect_absent(db, "c");
    db_abandon(db);
    fault_env_free(fault);
    crash_env_free(crash);
}

/* A sweep syncs the log, but there is no space for the seal. A frame that is written afterwards
 * must not claim a sync, because the open would take the missing seal for damage. */
TEST(next_segment_is_not_synced_before_the_seal)
{
    struct crash_env *crash = crash_env_new(1);
    struct fault_env *fault = fault_env_new(crash_env_env(crash));
    struct varve_db *db = rig_open(fault_env_env(fault), NULL);
    uint64_t full = 0;
    must_ok(try_put(db, "a"));
    must_ok(manual_flush_begin(&db->manual, &full));
    must_ok(try_put(db, "b"));
    const struct fault_rule rule = {.operations = FAULT_WRITE,
                                    .pattern = "manifest-*",
                                    .nth_call = 1,
                                    .status = VARVE_NO_SPACE};
    fault_env_set_rule(fault, &rule);
    ck_assert_int_eq(wal_sync_all(&db->wal), VARVE_NO_SPACE);
    must_ok(varve_delete(db, varve_slice_str("a"), VARVE_SYNC_OFF, NULL));

    struct crash_env *image = crash_env_copy_after_power_cut(crash, 1, CRASH_KEEP_UNSYNCED);
    db_abandon(db);
    fault_env_free(fault);
    crash_env_free(crash);
    db = rig_open(crash_env_env(image), NULL);
    rig_expect_absent(db, "a");
    rig_expect_value(db, "b", "value");
    db_abandon(db);
    crash_env_free(image);
}

/*
 * The disk fills up in the middle of a frame, and manifest writes fail too. No further frame is
 * written until a seal records where the segment ends.
 */
TEST(no_frame_follows_a_torn_frame)
{
    struct crash_env *crash = crash_env_new(1);
    struct fault_env *fault = fault_env_new(crash_env_env(crash));
    struct varve_options options;
    uint64_t full = 0;
    rig_options(&options);
    options.recovery_mode = VARVE_RECOVERY_STRICT;
    struct varve_db *db = rig_open(fault_env_env(fault), &options);
    must_ok(try_put(db, "a"));
    must_ok(manual_flush_begin(&db->manual, &full));
    wal_maintain(&db->wal); /* creates the next segment, so a rotation needs no space */
    must_ok(try_put(db, "b"));

    const struct fault_rule rule = {.operations = FAULT_WRITE,
                                    .nth_call = 1,
                                    .is_permanent = true,
                                    .status = VARVE_NO_SPACE,
                                    .short_write = true};
    fault_env_set_rule(fault, &rule);
    ck_assert_int_eq(try_put(db, "c"), VARVE_OUTCOME_UNKNOWN);
    ck_assert_int_eq(try_put(db, "d"), VARVE_NO_SPACE);
    fault_env_set_rule(fault, NULL);
    /* Lets the store try to restore its disk space reserve at once, without the retry delay. */
    db->reserve.mu.retry_at_us = 0;
    must_ok(try_put(db, "e"));

    struct crash_env *image = crash_env_copy_after_power_cut(crash, 1, CRASH_KEEP_UNSYNCED);
    db_abandon(db);
    fault_env_free(fault);
    crash_env_free(crash);
    db = rig_open(crash_env_env(image), &options);
    rig_expect_value(db, "a", "value");
    rig_expect_value(db, "b", "value");
    rig_expect_absent(db, "c");
    rig_expect_absent(db, "d");
    rig_expect_value(db, "e", "value");
    db_abandon(db);
    crash_env_free(image);
}

static void fill_segment_meanwhile(void *context)
{
    struct varve_db *db = context;
    uint64_t full = 0;
    must_ok(manual_flush_begin(&db->manual, &full));
    must_ok(try_put(db, "c"));
}

/* While a flush syncs its manifest edit, writers can rotate the memtable and the WAL. Both the
 * flushed table and the new writes must be visible afterwards. */
TEST(rotation_does_not_wait_for_an_edit)
{
    struct crash_env *crash = crash_env_new(1);
    struct fault_env *fault = fault_env_new(crash_env_env(crash));
    struct varve_db *db = rig_open(fault_env_env(fault), NULL);
    uint64_t full = 0;
    bool flushed = false;
    must_ok(try_put(db, "a"));
    must_ok(manual_flush_begin(&db->manual, &full));
    wal_maintain(&db->wal);
    must_ok(try_put(db, "b"));
    const struct fault_rule rule = {.operations = FAULT_SYNC,
                                    .pattern = "manifest-*",
                                    .nth_call = 1,
                                    .status = VARVE_OK,
                                    .hook = fill_segment_meanwhile,
                                    .context = db};
    fault_env_set_rule(fault, &rule);
    must_ok(flush_oldest(&db->flush, &flushed));
    ck_assert(flushed);
    ck_assert_uint_eq(fault_env_selected_calls(fault), 1);
    fault_env_set_rule(fault, NULL);

    struct varve_stats stats = rig_stats(db);
    ck_assert_uint_eq(stats.wal_segment, full + 2);
    ck_assert_uint_eq(atomic_load(&db->core.figures.waiting_memtables), 1);
    ck_assert_uint_eq(stats.levels[0].runs, 1);
    for (const char *key = "abc"; *key != '\0'; key++)
        rig_expect_value(db, (const char[]){*key, '\0'}, "value");
    ck_assert_int_eq(varve_close(db), VARVE_OK);
    fault_env_free(fault);
    crash_env_free(crash);
}
