/*
 * Which positions can be followed from: what is kept and for how long, across restarts, crashes,
 * copies, damage and full disks. Each rule in engine/changes/README.md has a test. A "replica" here
 * is a client's copy that a subscriber keeps in step (rig/replica.h).
 */
#include <stdio.h>
#include <string.h>

#include "engine/recovery/verify.h"
#include "engine/repair/repair.h"
#include "full_disk_rig.h"
#include "must.h"
#include "replica.h"
#include "sizes.h"
#include "suite.h"

#define KEEP_MS 300000u /* the default of changes_keep_ms */
#define COMMITS_PER_SEGMENT 10u
#define ANY_HISTORY 0
#define CRASH_SKIP_MIN ((uint64_t)1 << 32) /* the revisions that an open skips after a crash */
#define UNLIMITED_CAPACITY 0

/* Returns the status with which a subscriber opens at the position `since`. */
static enum varve_status try_to_resume(struct varve_db *db, uint64_t history, uint64_t since)
{
    struct varve_changes *changes = NULL;
    const struct varve_changes_options options = {
        .has_since = true, .since = since, .history = history};
    enum varve_status status = varve_changes_open(db, &options, &changes);
    varve_changes_close(changes);
    return status;
}

static void write_and_flush_segments(struct fixture *f, unsigned segments)
{
    const unsigned keys = 25;
    struct model unused = {0};
    for (unsigned s = 0; s < segments; s++) {
        for (unsigned i = 0; i < COMMITS_PER_SEGMENT; i++) {
            const unsigned number = (unsigned)rig_stats(f->db).revision % keys;
            must_ok(put_numbered_key(f, number, VARVE_SYNC_OFF, &unused));
        }
        rig_flush(f->db);
    }
    model_deinit(&unused);
}

static void idle_for_ms(struct fixture *f, uint64_t ms)
{
    crash_env_pass_ms(f->crash, ms);
    rig_run_idle_work(f->db);
}

/* Returns the earliest position, and checks that varve_history_read agrees with the statistics. */
static uint64_t oldest_position(struct fixture *f)
{
    struct varve_history history = {0};
    varve_history_read(f->db, &history);
    const struct varve_stats stats = rig_stats(f->db);
    ck_assert_uint_eq(history.oldest_revision, stats.changes_oldest_revision);
    ck_assert_uint_eq(history.revision, stats.revision);
    ck_assert_uint_eq(history.id, stats.history);
    return history.oldest_revision;
}

static bool has_segment(struct fixture *f, uint64_t id)
{
    return rig_path_exists(f->env, wal_segment_path(id));
}

/* Opens a store that keeps the flushed segments 1 to 3 for a detached replica at position 0. */
static void open_with_three_kept_segments(struct fixture *f, struct replica *ret_at_start)
{
    fixture_open_new_store(f);
    *ret_at_start = (struct replica){0};
    ck_ok(replica_attach(ret_at_start, f->db));
    replica_detach(ret_at_start);
    write_and_flush_segments(f, 3);
}

/* Shrinks the disk to what is in use, as if another program had taken the rest. */
static void take_all_free_space(struct fixture *f)
{
    const uint64_t capacity = MIB(64);
    crash_env_set_capacity(f->crash, capacity);
    crash_env_set_capacity(f->crash, capacity - crash_env_free_bytes(f->crash));
}

/*
 * What is kept.
 */

TEST(store_without_subscribers_keeps_no_flushed_segments)
{
    const uint64_t last_flushed = 3 * COMMITS_PER_SEGMENT;
    struct fixture f;
    fixture_open_new_store(&f);

    write_and_flush_segments(&f, 3);
    rig_put(f.db, "a", "not flushed", VARVE_SYNC_OFF);

    ck_assert(!has_segment(&f, 1));
    ck_assert(!has_segment(&f, 3));
    ck_assert_uint_eq(oldest_position(&f), last_flushed);
    const uint64_t history = rig_stats(f.db).history;
    ck_status(try_to_resume(f.db, history, last_flushed - 1), VARVE_HISTORY_GONE);
    ck_ok(try_to_resume(f.db, history, last_flushed));
    fixture_deinit(&f);
}

/* Such a subscriber has seen commits that this store does not have. */
TEST(position_of_another_history_or_beyond_the_newest_commit_is_history_changed)
{
    const uint64_t last_flushed = 3 * COMMITS_PER_SEGMENT, newest = last_flushed + 1;
    struct fixture f;
    fixture_open_new_store(&f);
    write_and_flush_segments(&f, 3);
    rig_put(f.db, "a", "not flushed", VARVE_SYNC_OFF);
    const uint64_t other_history = rig_stats(f.db).history ^ 2;

    /* The history decides, whether or not the position is still kept. */
    ck_status(try_to_resume(f.db, other_history, last_flushed - 1), VARVE_HISTORY_CHANGED);
    ck_status(try_to_resume(f.db, other_history, last_flushed), VARVE_HISTORY_CHANGED);

    ck_ok(try_to_resume(f.db, ANY_HISTORY, newest));
    ck_status(try_to_resume(f.db, ANY_HISTORY, newest + 1), VARVE_HISTORY_CHANGED);
    ck_status(try_to_resume(f.db, ANY_HISTORY, UINT64_MAX), VARVE_HISTORY_CHANGED);
    fixture_deinit(&f);
}

/* KEEP_MS is the option changes_keep_ms. The oldest position is the end of the segment that was
 * dropped last. */
TEST(segment_is_dropped_once_it_is_old_and_no_subscriber_needs_it)
{
    struct fixture f;
    struct replica replica;
    open_with_three_kept_segments(&f, &replica);

    /* Young segments stay without a subscriber, and old ones stay for one that needs them. */
    idle_for_ms(&f, KEEP_MS - 1000);
    ck_ok(replica_attach(&replica, f.db));
    idle_for_ms(&f, 2 * KEEP_MS);
    ck_assert_uint_eq(oldest_position(&f), 0);

    /* The subscriber reads into segment 2, so only segment 1 goes. */
    write_and_flush_segments(&f, 1);
    ck_ok(replica_follow(&replica, COMMITS_PER_SEGMENT + 1));
    idle_for_ms(&f, 1000);
    ck_assert_uint_eq(oldest_position(&f), 1 * COMMITS_PER_SEGMENT);
    ck_assert(!has_segment(&f, 1));
    ck_assert(has_segment(&f, 2));

    /* It reads everything. Segment 4 still stays until it is old too. */
    replica_catch_up_and_expect_equal(&replica);
    idle_for_ms(&f, 1000);
    ck_assert_uint_eq(oldest_position(&f), 3 * COMMITS_PER_SEGMENT);
    idle_for_ms(&f, KEEP_MS);
    ck_assert_uint_eq(oldest_position(&f), 4 * COMMITS_PER_SEGMENT);
    ck_assert_uint_eq(rig_stats(f.db).changes_kept_bytes, 0);
    ck_assert_uint_eq(replica.resets, 0);
    replica_deinit(&replica);
    fixture_deinit(&f);
}

/* A subscriber may come back, so segments are kept for changes_keep_ms (KEEP_MS) after the last one
 * has left. Each open of the store within that time starts it anew. */
TEST(store_keeps_segments_for_a_while_after_its_last_subscriber_and_then_stops)
{
    struct fixture f;
    struct replica replica = {0};
    fixture_open_new_store(&f);
    ck_ok(replica_attach(&replica, f.db));
    idle_for_ms(&f, 2 * KEEP_MS);
    replica_deinit(&replica);

    /* The store restarts a second before the time is up, and then nearly all of it passes again. */
    idle_for_ms(&f, KEEP_MS - 1000);
    fixture_close(&f);
    fixture_open(&f);
    idle_for_ms(&f, KEEP_MS - 1000);
    write_and_flush_segments(&f, 1);
    ck_assert_uint_eq(oldest_position(&f), 0);

    /* When the time is up, even that young segment goes. */
    idle_for_ms(&f, 2000);
    ck_assert_uint_eq(oldest_position(&f), COMMITS_PER_SEGMENT);
    ck_assert_uint_eq(rig_stats(f.db).changes_kept_bytes, 0);

    /* The store remembers across a power cut that nobody follows it. */
    fixture_cut_power(&f, CRASH_LOSE_UNSYNCED);
    fixture_open(&f);
    write_and_flush_segments(&f, 1);
    ck_assert_uint_eq(rig_stats(f.db).changes_kept_bytes, 0);
    fixture_deinit(&f);
}

#define KEPT_BYTES_MAX KIB(200)

static const struct space_limit {
    const char *name;
    uint64_t keep_bytes, disk_bytes;
} space_limits[] = {
    {"by changes_keep_bytes", .keep_bytes = KEPT_BYTES_MAX, .disk_bytes = UNLIMITED_CAPACITY},
    {"by a small disk", .keep_bytes = MIB(256), .disk_bytes = 9 * KEPT_BYTES_MAX},
};

/* Kept segments may take changes_keep_bytes, and an eighth of the space that would be free without
 * them. That is a seventh of what is free beside them. */
TEST_EACH(space_limit_drops_the_oldest_segments_even_if_a_subscriber_needs_them, limit,
          space_limits)
{
    const unsigned segments = 30;
    struct fixture f;
    struct replica never_reads = {0};
    fixture_open_new_store(&f);
    fixture_close(&f);
    f.options.changes_keep_bytes = limit->keep_bytes;
    crash_env_set_capacity(f.crash, limit->disk_bytes);
    fixture_open(&f);
    ck_ok(replica_attach(&never_reads, f.db));

    for (unsigned i = 0; i < segments; i++) {
        write_and_flush_segments(&f, 1);
        const uint64_t kept_bytes = rig_stats(f.db).changes_kept_bytes;
        ck_assert_uint_gt(kept_bytes, 0);
        ck_assert_uint_le(kept_bytes, KEPT_BYTES_MAX);
        ck_assert_uint_le(kept_bytes, crash_env_free_bytes(f.crash) / 7);
    }

    /* The first segment is gone, and more than the last one is still there. */
    ck_assert_uint_gt(oldest_position(&f), 0);
    ck_assert_uint_lt(oldest_position(&f), (segments - 1) * COMMITS_PER_SEGMENT);
    ck_status(replica_follow(&never_reads, /* commits */ 1), VARVE_HISTORY_GONE);
    replica_deinit(&never_reads);
    fixture_deinit(&f);
}

/* A flush on request ends a segment early, and so does each change of a group's map of slots. If
 * its file was recycled from a full segment, that old size must not count against the limit. */
TEST(short_segments_in_large_recycled_files_do_not_displace_the_history)
{
    static char large_value[MIB(2)];
    const unsigned segments = 8; /* of that size, four fit within the limit */
    struct fixture f;
    struct replica never_reads = {0};
    fixture_open_new_store(&f);
    fixture_close(&f);
    f.options.wal_segments_spare = 4;
    f.options.changes_keep_bytes = MIB(9);
    fixture_open(&f);
    ck_ok(replica_attach(&never_reads, f.db));

    memset(large_value, 'v', sizeof large_value - 1);
    for (unsigned i = 0; i < segments; i++) {
        rig_put(f.db, "large", large_value, VARVE_SYNC_OFF);
        rig_flush(f.db);
    }
    const struct varve_stats before = rig_stats(f.db);
    write_and_flush_segments(&f, segments);

    ck_assert_uint_gt(rig_stats(f.db).wal_segments_recycled, before.wal_segments_recycled);
    ck_ok(try_to_resume(f.db, before.history, before.revision));
    replica_deinit(&never_reads);
    fixture_deinit(&f);
}

/*
 * Restarts and copies.
 */

/* Every kind of restart follows a write, and also follows none, which leaves an empty segment. */
static const struct restart {
    bool writes_first, is_clean;
} twelve_restarts[] = {
    {.is_clean = true},  {.is_clean = false},
    {.is_clean = false}, {.is_clean = true, .writes_first = true},
    {.is_clean = false}, {.is_clean = false},
    {.is_clean = true},  {.is_clean = false, .writes_first = true},
    {.is_clean = false}, {.is_clean = true},
    {.is_clean = false}, {.is_clean = false, .writes_first = true},
};

TEST(every_position_stays_valid_across_restarts_and_power_cuts)
{
    struct fixture f;
    struct replica at_start;
    uint64_t positions[COUNT_OF(twelve_restarts)];
    open_with_three_kept_segments(&f, &at_start);
    uint64_t commits = 3 * COMMITS_PER_SEGMENT;

    for (size_t i = 0; i < COUNT_OF(twelve_restarts); i++) {
        const struct restart *restart = &twelve_restarts[i];
        if (restart->writes_first) {
            rig_put(f.db, "a", "1", VARVE_SYNC_ON);
            commits++;
        }
        positions[i] = rig_stats(f.db).revision;
        if (restart->is_clean)
            fixture_close(&f);
        else
            fixture_cut_power(&f, CRASH_LOSE_UNSYNCED);
        fixture_open(&f);

        for (size_t earlier = 0; earlier <= i; earlier++)
            ck_ok(try_to_resume(f.db, at_start.history, positions[earlier]));
        /* After a power cut, the store skips revisions. Those are no positions. */
        if (!restart->is_clean) {
            const uint64_t first_skipped = positions[i] + 1;
            const uint64_t last_skipped = rig_stats(f.db).revision - 1;
            ck_status(try_to_resume(f.db, ANY_HISTORY, first_skipped), VARVE_HISTORY_CHANGED);
            ck_status(try_to_resume(f.db, ANY_HISTORY, last_skipped), VARVE_HISTORY_CHANGED);
        }
    }

    ck_ok(replica_attach(&at_start, f.db));
    replica_catch_up_and_expect_equal(&at_start);
    ck_assert_uint_eq(at_start.commits, commits);
    ck_assert_uint_eq(at_start.resets, 0);
    replica_deinit(&at_start);
    fixture_deinit(&f);
}

/* Nothing is flushed here, so the other subscriber can resume only if opening it has durably
 * recorded that the feed is in use. */
TEST(only_the_subscriber_that_saw_a_lost_commit_must_start_again)
{
    struct fixture f;
    struct replica saw_nothing = {0}, saw_lost_commit = {0};
    fixture_open_new_store(&f);
    ck_ok(replica_attach(&saw_nothing, f.db));
    ck_ok(replica_attach(&saw_lost_commit, f.db));
    rig_put(f.db, "a", "durable", VARVE_SYNC_ON);
    rig_put(f.db, "a", "lost", VARVE_SYNC_OFF);
    replica_catch_up_and_expect_equal(&saw_lost_commit);
    replica_detach(&saw_nothing);
    replica_detach(&saw_lost_commit);

    fixture_cut_power(&f, CRASH_LOSE_UNSYNCED);
    fixture_open(&f);
    rig_put(f.db, "b", "later", VARVE_SYNC_OFF);

    ck_status(replica_attach(&saw_lost_commit, f.db), VARVE_HISTORY_CHANGED);
    ck_ok(replica_attach(&saw_nothing, f.db));
    replica_catch_up_and_expect_equal(&saw_nothing);
    replica_deinit(&saw_nothing);
    replica_deinit(&saw_lost_commit);
    fixture_deinit(&f);
}

/* A copy begins a new history, so the original's kept segments would be useless there. */
TEST(checkpoints_and_backups_omit_the_segments_that_are_kept_for_subscribers)
{
    const uint64_t originals_revision = 3 * COMMITS_PER_SEGMENT;
    struct fixture f;
    struct replica replica;
    open_with_three_kept_segments(&f, &replica);

    ck_ok(varve_checkpoint(f.db, "/copy", NULL));
    ck_ok(varve_backup_create(f.db, "/backup", /* flags */ 0, NULL, NULL));

    ck_assert(!rig_path_exists(f.env, "/copy/000003.wal"));
    ck_assert(!rig_path_exists(f.env, "/backup/000003.wal"));
    struct varve_db *copy = NULL;
    ck_ok(db_open("/copy", &f.options, f.env, /* stepped */ true, &copy, NULL));
    ck_assert_uint_eq(rig_stats(copy).changes_kept_bytes, 0);
    ck_status(try_to_resume(copy, ANY_HISTORY, originals_revision), VARVE_HISTORY_GONE);
    ck_status(replica_attach(&replica, copy), VARVE_HISTORY_CHANGED);
    replica_deinit(&replica);
    ck_ok(varve_close(copy));
    ck_assert_uint_eq(oldest_position(&f), 0); /* the original still keeps all three */
    fixture_deinit(&f);
}

/*
 * Damage.
 */

#define FRAMES_BEFORE_DAMAGE 5u /* each has one commit */

static const struct segment_damage {
    const char *name;
    enum { REMOVED, BAD_HEADER, BAD_FRAME, TRUNCATED } kind;
    bool while_closed;
} segment_damages[] = {
    {"removed while the store is open", REMOVED, .while_closed = false},
    {"bad header while the store is open", BAD_HEADER, .while_closed = false},
    {"bad frame while the store is open", BAD_FRAME, .while_closed = false},
    {"truncated while the store is open", TRUNCATED, .while_closed = false},
    {"removed while the store is closed", REMOVED, .while_closed = true},
    {"bad header while the store is closed", BAD_HEADER, .while_closed = true},
    {"bad frame while the store is closed", BAD_FRAME, .while_closed = true},
    {"truncated while the store is closed", TRUNCATED, .while_closed = true},
};

static void damage_segment_2(struct fixture *f, const struct segment_damage *damage)
{
    const uint64_t frame = find_wal_frame(f, 2, FRAMES_BEFORE_DAMAGE).offset;
    const uint64_t in_segment_id = WAL_HEADER_SEGMENT + 4, in_payload = frame + 100;
    const char *path = wal_segment_path(2);
    switch (damage->kind) {
    case REMOVED:
        must_ok(env_remove(f->env, path));
        break;
    case BAD_HEADER:
        must(crash_env_flip_byte(f->crash, path, in_segment_id, /* mask */ 1));
        break;
    case BAD_FRAME:
        must(crash_env_flip_byte(f->crash, path, in_payload, /* mask */ 1));
        break;
    case TRUNCATED:
        must(crash_env_truncate_file(f->crash, path, frame));
        break;
    }
}

static void count_note_on_segment_2(void *notes, const struct varve_error *found, bool is_damage)
{
    ck_assert(!is_damage);
    ck_status(found->status, VARVE_CORRUPT);
    ck_assert_str_eq(found->path, wal_segment_path(2));
    ++*(unsigned *)notes;
}

/* Verifying reports a bad segment 2 in a note, and counts 1 and 3 as intact. If segment 2 is
 * missing, the kept segments begin after that gap, so it finds only segment 3. */
static void expect_verify_finds_no_lost_data(struct fixture *f, const struct segment_damage *damage)
{
    struct varve_verify_report report = {0};
    unsigned notes = 0;
    ck_ok(store_verify(f->env, RIG_STORE, count_note_on_segment_2, &notes, &report, NULL));
    ck_assert_uint_eq(notes, damage->kind == REMOVED ? 0 : 1);
    ck_assert_uint_eq(report.kept_segments, damage->kind == REMOVED ? 1 : 2);
    ck_assert_uint_eq(report.unfinished, 0);
}

/* A kept segment is flushed, so its data is safe in tables. Subscribers must never get a gap, so
 * the history then begins after the damaged segment. */
TEST_EACH(damaged_kept_segment_shortens_the_history_but_does_not_harm_the_store, damage,
          segment_damages)
{
    const uint64_t end_of_segment_2 = 2 * COMMITS_PER_SEGMENT;
    struct fixture f;
    struct replica at_start;
    open_with_three_kept_segments(&f, &at_start);

    if (damage->while_closed)
        fixture_close(&f);
    damage_segment_2(&f, damage);
    if (damage->while_closed) {
        expect_verify_finds_no_lost_data(&f, damage);
        f.options.recovery_mode = VARVE_RECOVERY_STRICT;
        fixture_open(&f);
    }

    /* The subscriber is refused at once, or at the damage. It then starts again from a snapshot. */
    if (replica_attach(&at_start, f.db) == VARVE_OK)
        ck_status(replica_follow(&at_start, /* commits */ UINT64_MAX), VARVE_HISTORY_GONE);
    ck_assert_uint_le(at_start.commits, COMMITS_PER_SEGMENT + FRAMES_BEFORE_DAMAGE);
    ck_assert_uint_eq(at_start.resets, 1);
    replica_deinit(&at_start);

    ck_assert_uint_eq(oldest_position(&f), end_of_segment_2);
    ck_assert(!has_segment(&f, 1));
    ck_assert(!has_segment(&f, 2));
    ck_assert_int_eq(rig_stats(f.db).state, VARVE_STATE_OK);
    fixture_close(&f);
    fixture_open(&f);
    ck_assert_uint_eq(oldest_position(&f), end_of_segment_2);
    fixture_deinit(&f);
}

static const struct lossy_repair {
    const char *name;
    bool stop_at_damage;
} lossy_repairs[] = {
    {"it keeps the writes after the damage", .stop_at_damage = false},
    {"it drops the writes after the damage", .stop_at_damage = true},
};

/* A subscriber may have seen the commit that the repair gives up, so no position may survive. */
TEST_EACH(repair_that_loses_a_commit_begins_a_new_history, repair, lossy_repairs)
{
    const uint64_t live_segment = 4, last_intact_revision = 3 * COMMITS_PER_SEGMENT + 1;
    struct fixture f;
    struct replica replica;
    open_with_three_kept_segments(&f, &replica);
    for (int i = 0; i < 3; i++)
        rig_put(f.db, "a", "1", VARVE_SYNC_ON);
    fixture_kill(&f);
    damage_wal_frame(&f, live_segment, /* frame */ 1); /* the second of those three puts */

    const struct repair_options options = {.mode = REPAIR_ACCEPT_LOSS,
                                           .stop_at_damage = repair->stop_at_damage};
    struct repair_result result = {0};
    ck_ok(store_repair(f.env, RIG_STORE, &options, &result, NULL));
    fixture_open(&f);

    ck_assert(!has_segment(&f, 3));
    ck_status(try_to_resume(f.db, ANY_HISTORY, last_intact_revision), VARVE_HISTORY_GONE);
    ck_status(replica_attach(&replica, f.db), VARVE_HISTORY_CHANGED);
    replica_deinit(&replica);
    fixture_deinit(&f);
}

/*
 * Full disks.
 */

static const struct filling {
    const char *name;
    bool is_store_down;
} fillings[] = {
    {"the disk fills while the store is open", .is_store_down = false},
    {"the disk fills while the store is down", .is_store_down = true},
};

TEST_EACH(full_disk_drops_kept_segments_instead_of_refusing_writes, filling, fillings)
{
    const unsigned more_segments = 40;
    struct fixture f;
    struct replica at_start;
    open_with_three_kept_segments(&f, &at_start);
    crash_env_set_capacity(f.crash, MIB(64));
    write_and_flush_segments(&f, more_segments);
    rig_put(f.db, "a", "1", VARVE_SYNC_ON);

    if (filling->is_store_down)
        fixture_kill(&f);
    take_all_free_space(&f);
    if (filling->is_store_down) {
        fixture_open(&f);
        idle_for_ms(&f, 1000);
    }

    struct model unused = {0};
    for (unsigned i = 0; i < 100; i++)
        ck_ok(put_numbered_key(&f, i, VARVE_SYNC_ON, &unused));
    /* At least 40 of the 43 kept segments have made room for those writes. */
    ck_assert_uint_ge(oldest_position(&f), more_segments * COMMITS_PER_SEGMENT);
    ck_status(replica_attach(&at_start, f.db), VARVE_HISTORY_GONE);
    model_deinit(&unused);
    replica_deinit(&at_start);
    fixture_deinit(&f);
}

/* Opens the store on a disk without a free byte or a reserve. */
static void open_on_full_disk(struct fixture *f)
{
    const enum varve_status removed = env_remove(f->env, RIG_STORE "/RESERVE");
    must(removed == VARVE_OK || removed == VARVE_NOT_FOUND);
    take_all_free_space(f);
    fixture_open(f);
    ck_assert_int_eq(rig_stats(f->db).state, VARVE_STATE_NO_SPACE);
}

/* Frees the disk, and lets the store notice that. It rotates the WAL then, but runs no job. */
static void give_space_back(struct fixture *f)
{
    crash_env_set_capacity(f->crash, UNLIMITED_CAPACITY);
    clock_us += MINUTE_US;
    db_idle(f->db);
    ck_assert_int_eq(rig_stats(f->db).state, VARVE_STATE_OK);
}

/* How far the store gets after an open on a full disk, and how that run ends. */
static const struct second_run {
    const char *name;
    enum { IS_CLOSED, LOSES_POWER } end;
    bool gets_space;
    unsigned jobs;
    bool writes;
} second_runs[] = {
    {"closed without space", IS_CLOSED, .gets_space = false},
    {"power cut without space", LOSES_POWER, .gets_space = false},
    {"closed before any job", IS_CLOSED, .gets_space = true},
    {"power cut before any job", LOSES_POWER, .gets_space = true},
    {"closed after 1 job", IS_CLOSED, .gets_space = true, .jobs = 1},
    {"power cut after 1 job", LOSES_POWER, .gets_space = true, .jobs = 1},
    {"closed after 2 jobs", IS_CLOSED, .gets_space = true, .jobs = 2},
    {"power cut after 2 jobs", LOSES_POWER, .gets_space = true, .jobs = 2},
    {"closed after 3 jobs", IS_CLOSED, .gets_space = true, .jobs = 3},
    {"power cut after 3 jobs", LOSES_POWER, .gets_space = true, .jobs = 3},
    {"closed after 4 jobs", IS_CLOSED, .gets_space = true, .jobs = 4},
    {"power cut after 4 jobs", LOSES_POWER, .gets_space = true, .jobs = 4},
    {"closed after 5 jobs", IS_CLOSED, .gets_space = true, .jobs = 5},
    {"power cut after 5 jobs", LOSES_POWER, .gets_space = true, .jobs = 5},
    {"closed after a write", IS_CLOSED, .gets_space = true, .jobs = 5, .writes = true},
    {"power cut after a write", LOSES_POWER, .gets_space = true, .jobs = 5, .writes = true},
};

/* After a crash, an open skips a random number of revisions, but on a full disk it cannot record
 * that. If it showed the new revision too early, the next open might choose a lower one. */
TEST_EACH(position_from_an_open_on_a_full_disk_is_still_valid_at_the_next_open, run, second_runs)
{
    struct fixture f;
    struct replica replica = {0};
    fixture_open_new_store(&f);
    ck_ok(replica_attach(&replica, f.db));
    rig_put(f.db, "a", "durable", VARVE_SYNC_ON);
    rig_put(f.db, "a", "lost", VARVE_SYNC_OFF);
    const uint64_t lost_revision = rig_stats(f.db).revision;
    replica_detach(&replica);
    fixture_cut_power(&f, CRASH_LOSE_UNSYNCED);

    /* The second run begins on a full disk, and a subscriber follows it as far as it gets. */
    fixture_add_clock(&f);
    open_on_full_disk(&f);
    ck_status(try_to_resume(f.db, ANY_HISTORY, lost_revision), VARVE_HISTORY_CHANGED);
    ck_ok(replica_attach(&replica, f.db));
    replica_catch_up_and_expect_equal(&replica);
    if (run->gets_space)
        give_space_back(&f);
    for (unsigned i = 0; i < run->jobs; i++)
        (void)db_step(f.db);
    if (run->writes) {
        rig_put(f.db, "b", "first", VARVE_SYNC_ON);
        ck_assert_uint_gt(rig_stats(f.db).revision, CRASH_SKIP_MIN);
    }
    replica_catch_up_and_expect_equal(&replica);
    replica_detach(&replica);
    const uint64_t shown_revision = rig_stats(f.db).revision;
    if (run->end == IS_CLOSED)
        fixture_close(&f);
    else
        fixture_cut_power(&f, CRASH_LOSE_UNSYNCED);

    /* The third run accepts the position that was shown, and never that of the lost commit. */
    crash_env_set_capacity(f.crash, UNLIMITED_CAPACITY);
    fixture_open(&f);
    ck_assert_uint_ge(rig_stats(f.db).revision, shown_revision);
    rig_put(f.db, "c", "next", VARVE_SYNC_ON);
    ck_assert_uint_gt(rig_stats(f.db).revision, CRASH_SKIP_MIN);
    ck_ok(try_to_resume(f.db, replica.history, shown_revision));
    ck_assert_int_ne(try_to_resume(f.db, ANY_HISTORY, lost_revision), VARVE_OK);
    replica_deinit(&replica);
    fixture_deinit(&f);
}

/* After a crash the store skips revisions, but on a full disk only once it has space again. So a
 * subscriber can be at revision 1, before the skip, when the segment with that commit is dropped.
 * It has missed no commit, so it must not be sent back to a snapshot. */
TEST(subscriber_just_before_skipped_revisions_resumes_although_its_segment_is_gone)
{
    struct fixture f;
    struct replica replica = {0};
    fixture_open_new_store(&f);
    rig_put(f.db, "a", "revision 1", VARVE_SYNC_ON);
    fixture_kill(&f);
    f.options.changes_keep_bytes = 1; /* no flushed segment is kept */
    open_on_full_disk(&f);
    ck_ok(replica_attach(&replica, f.db));
    replica_catch_up_and_expect_equal(&replica);
    replica_detach(&replica);

    crash_env_set_capacity(f.crash, UNLIMITED_CAPACITY);
    rig_put(f.db, "b", "after the skip", VARVE_SYNC_ON);
    rig_run_jobs(f.db);
    ck_assert(!has_segment(&f, 1));

    ck_ok(replica_attach(&replica, f.db));
    replica_catch_up_and_expect_equal(&replica);
    const uint64_t first_skipped_revision = 2;
    ck_status(try_to_resume(f.db, ANY_HISTORY, first_skipped_revision), VARVE_HISTORY_GONE);
    replica_deinit(&replica);
    fixture_deinit(&f);
}

/* A full disk drops all kept segments. A subscriber that lags then has to start again from a
 * snapshot, which is a "reset". One that reads after every commit must never have to. */
TEST(subscriber_that_keeps_up_needs_no_snapshot_across_full_disks_and_crashes)
{
    struct fixture f;
    struct replica keeps_up = {0}, lags = {0};
    struct model model = {0};
    unsigned puts = 0, opens_without_space = 0;
    fixture_open_on_small_disk(&f, VARVE_COMPACTION_TIERED);
    ck_ok(replica_attach(&lags, f.db));

    for (int round = 0; round < 4; round++) {
        /* Fill the disk. */
        (void)replica_attach(&keeps_up, f.db);
        enum varve_status status = VARVE_OK;
        while (status == VARVE_OK) {
            status = put_numbered_key(&f, puts++, VARVE_SYNC_ON, &model);
            replica_catch_up_and_expect_equal(&keeps_up);
        }
        ck_status(status, VARVE_NO_SPACE);
        ck_assert_uint_eq(rig_stats(f.db).changes_kept_bytes, 0);

        /* Crash, and open without a free byte. Both subscribers catch up. */
        replica_detach(&keeps_up);
        replica_detach(&lags);
        fixture_kill(&f);
        take_all_free_space(&f);
        fixture_open(&f);
        opens_without_space += rig_stats(f.db).state == VARVE_STATE_NO_SPACE;
        ck_ok(replica_attach(&keeps_up, f.db));
        replica_catch_up_and_expect_equal(&keeps_up);
        (void)replica_attach(&lags, f.db);
        replica_catch_up_and_expect_equal(&lags);

        /* Delete all keys, and give the store time to free their space. */
        crash_env_set_capacity(f.crash, DISK_BYTES);
        ck_ok(rig_delete_range(f.db, "", "", VARVE_SYNC_ON, &model));
        replica_catch_up_and_expect_equal(&keeps_up);
        for (int i = 0; i < 10; i++)
            idle_for_four_seconds(&f);
        replica_detach(&keeps_up);
    }

    ck_assert_uint_eq(keeps_up.resets, 0);
    ck_assert_uint_gt(lags.resets, 0);
    ck_assert_uint_gt(opens_without_space, 0);
    ck_assert_uint_gt(puts, 1000); /* more than the disk holds at once, so space was reused */
    model_deinit(&model);
    replica_deinit(&keeps_up);
    replica_deinit(&lags);
    fixture_deinit(&f);
}
