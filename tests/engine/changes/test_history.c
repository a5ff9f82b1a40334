/*
 * Which positions can be followed from: what is kept and for how long, across restarts, crashes,
 * copies, damage and full disks. One case for each rule in engine/changes/README.md.
 */
#include <stdio.h>

#include "engine/recovery/verify.h"
#include "engine/repair/repair.h"
#include "full_disk_rig.h"
#include "must.h"
#include "replica.h"
#include "suite.h"

#define KEEP_MS 300000u

static enum varve_status try_since(struct varve_db *db, uint64_t history, uint64_t since)
{
    struct varve_changes *changes = NULL;
    const struct varve_changes_options options = {
        .has_since = true, .since = since, .history = history};
    enum varve_status status = varve_changes_open(db, &options, &changes);
    varve_changes_close(changes);
    return status;
}

/* Writes `count` segments of ten commits each, and flushes them. */
static void segments_write(struct fixture *f, unsigned count)
{
    struct model model = {0};
    for (unsigned i = 0; i < 10 * count; i++) {
        must_ok(
            put_numbered_key(f, (unsigned)rig_stats(f->db).revision % 25, VARVE_SYNC_OFF, &model));
        if (i % 10 == 9)
            rig_flush(f->db);
    }
    model_deinit(&model);
}

static void time_pass(struct fixture *f, uint64_t ms)
{
    crash_env_pass_ms(f->crash, ms);
    rig_run_idle_work(f->db);
}

static uint64_t oldest(struct fixture *f)
{
    struct varve_history history = {0};
    varve_history_read(f->db, &history);
    ck_assert_uint_eq(history.oldest_revision, rig_stats(f->db).changes_oldest_revision);
    ck_assert(history.revision == rig_stats(f->db).revision &&
              history.id == rig_stats(f->db).history);
    return history.oldest_revision;
}

static bool has_segment(struct fixture *f, uint64_t id)
{
    return count_files(f, wal_segment_path(id), "") > 0;
}

/* A store with three kept segments, and a replica that has followed nothing. */
static void kept_init(struct fixture *f, struct replica *replica)
{
    fixture_open_new_store(f);
    *replica = (struct replica){0};
    ck_ok(replica_attach(replica, f->db));
    replica_detach(replica);
    segments_write(f, 3);
}

TEST(a_store_that_nobody_follows_keeps_nothing)
{
    struct fixture f;
    fixture_open_new_store(&f);
    segments_write(&f, 3);
    rig_put(f.db, "a", "1", VARVE_SYNC_OFF);
    ck_assert(oldest(&f) == 30 && !has_segment(&f, 1) && !has_segment(&f, 3));
    const uint64_t history = rig_stats(f.db).history;
    ck_status(try_since(f.db, history, 29), VARVE_HISTORY_GONE);
    ck_status(try_since(f.db, history ^ 2, 29), VARVE_HISTORY_CHANGED);
    ck_status(try_since(f.db, history ^ 2, 30), VARVE_HISTORY_CHANGED);
    ck_ok(try_since(f.db, history, 30));
    ck_ok(try_since(f.db, 0, 31));
    ck_status(try_since(f.db, 0, 32), VARVE_HISTORY_CHANGED);
    ck_status(try_since(f.db, 0, UINT64_MAX), VARVE_HISTORY_CHANGED);
    fixture_deinit(&f);
}

TEST(segments_are_kept_for_a_time_and_while_they_are_needed)
{
    struct fixture f;
    struct replica replica;
    kept_init(&f, &replica);
    time_pass(&f, KEEP_MS - 1000);
    ck_ok(replica_attach(&replica, f.db));
    time_pass(&f, 2 * KEEP_MS);
    ck_assert_uint_eq(oldest(&f), 0);
    segments_write(&f, 1);
    ck_ok(replica_follow(&replica, 11));
    time_pass(&f, 1000);
    ck_assert(oldest(&f) == 10 && !has_segment(&f, 1) && has_segment(&f, 2));
    replica_catch_up_and_expect_equal(&replica);
    time_pass(&f, 1000);
    ck_assert_uint_eq(oldest(&f), 30); /* the last one is young */
    time_pass(&f, KEEP_MS);
    ck_assert(oldest(&f) == 40 && rig_stats(f.db).changes_kept_bytes == 0);

    /* The feed stays in use after the last subscriber, and after an open in that time. */
    replica_detach(&replica);
    time_pass(&f, KEEP_MS - 1000);
    fixture_close(&f);
    fixture_open(&f);
    time_pass(&f, KEEP_MS - 1000);
    segments_write(&f, 1);
    ck_assert_uint_eq(oldest(&f), 40);
    time_pass(&f, 2000);
    ck_assert(oldest(&f) == 50 && rig_stats(f.db).changes_kept_bytes == 0);
    fixture_cut_power(&f, CRASH_LOSE_UNSYNCED);
    fixture_open(&f);
    segments_write(&f, 1);
    ck_assert(rig_stats(f.db).changes_kept_bytes == 0 && replica.resets == 0);
    replica_deinit(&replica);
    fixture_deinit(&f);
}

TEST_LOOP(the_oldest_go_first_when_space_is_limited, 0, 2)
{
    struct fixture f;
    struct replica replica = {0};
    const uint64_t limit = 200 << 10;

    fixture_open_new_store(&f);
    fixture_close(&f);
    if (_i == 0)
        f.options.changes_keep_bytes = limit;
    else
        crash_env_set_capacity(f.crash, 9 * limit);
    fixture_open(&f);
    ck_ok(replica_attach(&replica, f.db));
    for (int i = 0; i < 30; i++) {
        segments_write(&f, 1);
        const uint64_t kept = rig_stats(f.db).changes_kept_bytes;
        ck_assert(kept > 0 && kept <= limit && kept <= crash_env_free_bytes(f.crash) / 7);
    }
    ck_assert(oldest(&f) > 0 && oldest(&f) < 290);
    ck_status(replica_follow(&replica, 1), VARVE_HISTORY_GONE);
    replica_deinit(&replica);
    fixture_deinit(&f);
}

TEST(positions_survive_restarts_and_crashes)
{
    struct fixture f;
    struct replica replica;
    uint64_t positions[12];

    kept_init(&f, &replica);
    for (size_t i = 0; i < COUNT_OF(positions); i++) {
        if (i % 4 == 3) /* the others leave segments without commits */
            rig_put(f.db, "a", "1", VARVE_SYNC_ON);
        positions[i] = rig_stats(f.db).revision;
        if (i % 3 == 0)
            fixture_close(&f);
        else
            fixture_cut_power(&f, CRASH_LOSE_UNSYNCED);
        fixture_open(&f);
        for (size_t j = 0; j <= i; j++)
            ck_ok(try_since(f.db, replica.history, positions[j]));
        if (i % 3 != 0) {
            ck_status(try_since(f.db, 0, positions[i] + 1), VARVE_HISTORY_CHANGED);
            ck_status(try_since(f.db, 0, rig_stats(f.db).revision - 1), VARVE_HISTORY_CHANGED);
        }
    }
    ck_ok(replica_attach(&replica, f.db));
    replica_catch_up_and_expect_equal(&replica);
    ck_assert(replica.commits == 33 && replica.resets == 0);
    replica_deinit(&replica);
    fixture_deinit(&f);
}

/* The first subscriber makes the feed's use durable, with no flush or later write to help. */
TEST(a_lost_commit_that_was_seen_changes_the_history)
{
    struct fixture f;
    struct replica behind = {0}, ahead = {0};

    fixture_open_new_store(&f);
    ck_ok(replica_attach(&behind, f.db));
    ck_ok(replica_attach(&ahead, f.db));
    rig_put(f.db, "a", "durable", VARVE_SYNC_ON);
    rig_put(f.db, "a", "lost", VARVE_SYNC_OFF);
    replica_catch_up_and_expect_equal(&ahead);
    replica_detach(&behind);
    replica_detach(&ahead);
    fixture_cut_power(&f, CRASH_LOSE_UNSYNCED);
    fixture_open(&f);
    rig_put(f.db, "b", "later", VARVE_SYNC_OFF);
    ck_status(replica_attach(&ahead, f.db), VARVE_HISTORY_CHANGED);
    ck_ok(replica_attach(&behind, f.db));
    replica_catch_up_and_expect_equal(&behind);
    replica_deinit(&behind);
    replica_deinit(&ahead);
    fixture_deinit(&f);
}

TEST(copies_omit_kept_segments)
{
    struct fixture f;
    struct replica replica;
    struct varve_db *copy = NULL;

    kept_init(&f, &replica);
    ck_ok(varve_checkpoint(f.db, "/copy", NULL));
    ck_ok(varve_backup_create(f.db, "/backup", 0, NULL, NULL));
    ck_assert(count_files(&f, "/copy/000003.wal", "") + count_files(&f, "/backup/000003.wal", "") ==
              0);
    ck_ok(db_open("/copy", &f.options, f.env, true, &copy, NULL));
    ck_assert_uint_eq(rig_stats(copy).changes_kept_bytes, 0);
    ck_status(try_since(copy, 0, 30), VARVE_HISTORY_GONE);
    ck_status(replica_attach(&replica, copy), VARVE_HISTORY_CHANGED);
    replica_deinit(&replica);
    ck_ok(varve_close(copy));
    ck_assert_uint_eq(oldest(&f), 0);
    fixture_deinit(&f);
}

static void note_count(void *context, const struct varve_error *found, bool is_damage)
{
    ck_assert(!is_damage && found->status == VARVE_CORRUPT);
    ck_assert_str_eq(found->path, wal_segment_path(2));
    ++*(unsigned *)context;
}

enum harm { HARM_REMOVED, HARM_HEADER, HARM_FRAME, HARM_CUT, HARMS };

static void segment_harm(struct fixture *f, enum harm harm)
{
    if (harm == HARM_REMOVED)
        must_ok(env_remove(f->env, wal_segment_path(2)));
    else if (harm == HARM_CUT)
        must(
            crash_env_truncate_file(f->crash, wal_segment_path(2), find_wal_frame(f, 2, 5).offset));
    else
        must(crash_env_flip_byte(f->crash, wal_segment_path(2),
                                 harm == HARM_HEADER ? 20 : find_wal_frame(f, 2, 5).offset + 100,
                                 1));
}

/* The second half of the cases does the harm while the store is closed. */
TEST_LOOP(a_damaged_kept_segment_ends_the_history, 0, 2 * HARMS)
{
    struct fixture f;
    struct replica replica;
    struct varve_verify_report report = {0};
    unsigned notes = 0;

    kept_init(&f, &replica);
    if (_i >= HARMS)
        fixture_close(&f);
    segment_harm(&f, _i % HARMS);
    if (_i >= HARMS) {
        ck_ok(store_verify(f.env, RIG_STORE, note_count, &notes, &report, NULL));
        ck_assert(notes == (_i % HARMS != HARM_REMOVED) && report.kept_segments == 1 + notes &&
                  report.unfinished == 0);
        f.options.recovery_mode = VARVE_RECOVERY_STRICT;
        fixture_open(&f);
    }
    if (replica_attach(&replica, f.db) == VARVE_OK)
        ck_status(replica_follow(&replica, UINT64_MAX), VARVE_HISTORY_GONE);
    ck_assert(replica.commits <= 15 && replica.resets == 1);
    ck_assert(oldest(&f) == 20 && !has_segment(&f, 1) && !has_segment(&f, 2));
    ck_assert_int_eq(rig_stats(f.db).state, VARVE_STATE_OK);
    replica_deinit(&replica);
    fixture_close(&f);
    fixture_open(&f);
    ck_assert_uint_eq(oldest(&f), 20);
    fixture_deinit(&f);
}

/* By a repair that keeps the writes after the damage, and by one that does not. */
TEST_LOOP(a_loss_of_data_begins_a_new_history, 0, 2)
{
    struct fixture f;
    struct replica replica;
    struct repair_result result = {0};

    kept_init(&f, &replica);
    for (int i = 0; i < 3; i++)
        rig_put(f.db, "a", "1", VARVE_SYNC_ON);
    fixture_kill(&f);
    damage_wal_frame(&f, 4, 1);
    const struct repair_options options = {.mode = REPAIR_ACCEPT_LOSS, .stop_at_damage = _i == 1};
    ck_ok(store_repair(f.env, RIG_STORE, &options, &result, NULL));
    fixture_open(&f);
    ck_assert(!has_segment(&f, 3));
    ck_status(try_since(f.db, 0, 31), VARVE_HISTORY_GONE);
    ck_status(replica_attach(&replica, f.db), VARVE_HISTORY_CHANGED);
    replica_deinit(&replica);
    fixture_deinit(&f);
}

/* Another program takes all free space, while the store is open or closed. */
TEST_LOOP(kept_segments_go_before_a_write_is_refused, 0, 2)
{
    const uint64_t capacity = 64 << 20;
    struct fixture f;
    struct replica replica;
    struct model model = {0};

    kept_init(&f, &replica);
    crash_env_set_capacity(f.crash, capacity);
    segments_write(&f, 40);
    rig_put(f.db, "a", "1", VARVE_SYNC_ON);
    if (_i == 1)
        fixture_kill(&f);
    crash_env_set_capacity(f.crash, capacity - crash_env_free_bytes(f.crash));
    if (_i == 1) {
        fixture_open(&f);
        time_pass(&f, 1000);
    }
    for (unsigned i = 0; i < 100; i++)
        ck_ok(put_numbered_key(&f, i, VARVE_SYNC_ON, &model));
    ck_assert_uint_ge(oldest(&f), 400);
    ck_status(replica_attach(&replica, f.db), VARVE_HISTORY_GONE);
    model_deinit(&model);
    replica_deinit(&replica);
    fixture_deinit(&f);
}

/* Opens the store on a disk without a free byte or a reserve. */
static void reopen_without_space(struct fixture *f)
{
    const uint64_t capacity = 64 << 20;
    const enum varve_status removed = env_remove(f->env, RIG_STORE "/RESERVE");
    must(removed == VARVE_OK || removed == VARVE_NOT_FOUND);
    crash_env_set_capacity(f->crash, capacity);
    crash_env_set_capacity(f->crash, capacity - crash_env_free_bytes(f->crash));
    fixture_open(f);
    ck_assert_int_eq(rig_stats(f->db).state, VARVE_STATE_NO_SPACE);
}

/*
 * An open on a full disk cannot record a skip of revisions. Then the disk gets space, and after
 * `_i` / 2 steps of work the store is closed or loses power. The subscriber always resumes.
 */
TEST_LOOP(an_open_on_a_full_disk_shows_only_what_the_next_one_keeps, 0, 16)
{
    struct fixture f;
    struct replica replica = {0};

    fixture_open_new_store(&f);
    ck_ok(replica_attach(&replica, f.db));
    rig_put(f.db, "a", "durable", VARVE_SYNC_ON);
    rig_put(f.db, "a", "lost", VARVE_SYNC_OFF);
    const uint64_t lost = rig_stats(f.db).revision;
    replica_detach(&replica);
    fixture_cut_power(&f, CRASH_LOSE_UNSYNCED);

    fixture_add_clock(&f);
    reopen_without_space(&f);
    ck_status(try_since(f.db, 0, lost), VARVE_HISTORY_CHANGED);
    ck_ok(replica_attach(&replica, f.db));
    replica_catch_up_and_expect_equal(&replica);
    if (_i / 2 > 0) {
        crash_env_set_capacity(f.crash, 0);
        clock_us += 60000000;
        db_idle(f.db); /* finds the space, and rotates the WAL */
        ck_assert_int_eq(rig_stats(f.db).state, VARVE_STATE_OK);
    }
    for (int step = 1; step < _i / 2 && step < 6; step++)
        (void)db_step(f.db);
    if (_i / 2 == 7) {
        rig_put(f.db, "b", "first", VARVE_SYNC_ON);
        ck_assert_uint_gt(rig_stats(f.db).revision, (uint64_t)1 << 32);
    }
    replica_catch_up_and_expect_equal(&replica);
    replica_detach(&replica);

    const uint64_t shown = rig_stats(f.db).revision;
    if (_i % 2 == 0)
        fixture_close(&f);
    else
        fixture_cut_power(&f, CRASH_LOSE_UNSYNCED);
    crash_env_set_capacity(f.crash, 0);
    fixture_open(&f);
    ck_assert_uint_ge(rig_stats(f.db).revision, shown);
    rig_put(f.db, "c", "next", VARVE_SYNC_ON);
    ck_assert_uint_gt(rig_stats(f.db).revision, (uint64_t)1 << 32);
    ck_ok(try_since(f.db, replica.history, shown));
    ck_assert(try_since(f.db, 0, lost) != VARVE_OK);
    replica_deinit(&replica);
    fixture_deinit(&f);
}

/* The subscriber has seen every commit, but not the skip, when the last segment before it goes. */
TEST(a_position_just_before_a_skip_needs_no_segment)
{
    struct fixture f;
    struct replica replica = {0};

    fixture_open_new_store(&f);
    rig_put(f.db, "a", "1", VARVE_SYNC_ON);
    fixture_kill(&f);
    f.options.changes_keep_bytes = 1;
    reopen_without_space(&f);
    ck_ok(replica_attach(&replica, f.db));
    replica_catch_up_and_expect_equal(&replica);
    replica_detach(&replica);

    crash_env_set_capacity(f.crash, 0);
    rig_put(f.db, "b", "2", VARVE_SYNC_ON);
    rig_run_jobs(f.db);
    ck_assert(!has_segment(&f, 1));
    ck_ok(replica_attach(&replica, f.db));
    replica_catch_up_and_expect_equal(&replica);
    ck_status(try_since(f.db, 0, 2), VARVE_HISTORY_GONE);
    replica_deinit(&replica);
    fixture_deinit(&f);
}

/* The disk fills and empties, and the store is killed and opened on it. A replica that keeps up
 * stays equal and never has to begin again; one that lags is told. */
TEST(a_replica_stays_in_step_on_a_full_disk)
{
    struct fixture f;
    struct replica quick = {0}, slow = {0};
    struct model model = {0};
    unsigned number = 0, full_opens = 0;

    fixture_open_on_small_disk(&f, VARVE_COMPACTION_TIERED);
    ck_ok(replica_attach(&slow, f.db));
    for (int round = 0; round < 4; round++) {
        (void)replica_attach(&quick, f.db);
        enum varve_status status = VARVE_OK;
        for (; status == VARVE_OK; replica_catch_up_and_expect_equal(&quick))
            status = put_numbered_key(&f, number++, VARVE_SYNC_ON, &model);
        ck_status(status, VARVE_NO_SPACE);
        ck_assert_uint_eq(rig_stats(f.db).changes_kept_bytes, 0);
        replica_detach(&quick);
        replica_detach(&slow);
        fixture_kill(&f);
        crash_env_set_capacity(f.crash, DISK_BYTES - crash_env_free_bytes(f.crash));
        fixture_open(&f);
        full_opens += rig_stats(f.db).state == VARVE_STATE_NO_SPACE;
        ck_ok(replica_attach(&quick, f.db));
        replica_catch_up_and_expect_equal(&quick);
        (void)replica_attach(&slow, f.db);
        replica_catch_up_and_expect_equal(&slow);
        crash_env_set_capacity(f.crash, DISK_BYTES);
        ck_ok(rig_delete_range(f.db, "", "", VARVE_SYNC_ON, &model));
        replica_catch_up_and_expect_equal(&quick);
        for (int i = 0; i < 10; i++)
            idle_for_four_seconds(&f);
        replica_detach(&quick);
    }
    ck_assert(quick.resets == 0 && slow.resets > 0 && full_opens > 0 && number > 1000);
    model_deinit(&model);
    replica_deinit(&quick);
    replica_deinit(&slow);
    fixture_deinit(&f);
}
