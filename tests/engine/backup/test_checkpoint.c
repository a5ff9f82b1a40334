/*
 * A checkpoint contains exactly the store at the revision that it reports, whatever happens
 * meanwhile. Failures and power cuts during a checkpoint do no harm.
 */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "budget.h"
#include "copy_rig.h"
#include "engine/backup/staged_dir.h"
#include "engine/compaction/flush.h"
#include "engine/core/core.h"
#include "engine/recovery/verify.h"
#include "must.h"
#include "recovery_rig.h"
#include "suite.h"
#include "tmpdir.h"

#define CHECKPOINT_DIR "/copy"
#define PARTIAL_DIR CHECKPOINT_DIR ".partial" /* its name until it is complete */
#define FAULT_ANY_CHANGE                                                                           \
    (FAULT_OPEN | FAULT_WRITE | FAULT_SYNC | FAULT_TRUNCATE | FAULT_MAKE_DIR | FAULT_REMOVE_DIR |  \
     FAULT_SYNC_DIR | FAULT_RENAME | FAULT_REMOVE | FAULT_LINK | FAULT_LOCK)

/* Rotates the WAL and makes the active memtable immutable, but does not flush it yet. */
static void rotate_without_flush(struct fixture *f)
{
    mutex_lock(&f->db->wal.lock);
    ck_assert_int_eq(write_controller_rotate_locked(&f->db->controller), VARVE_OK);
    mutex_unlock(&f->db->wal.lock);
}

/* Puts data in tables on two levels, in two immutable memtables and in the active memtable. */
static void fill_tables_and_three_memtables(struct fixture *f)
{
    fixture_write_random_keys(f, 600);
    rig_compact_fully(f->db);
    fixture_write_random_keys(f, 100);
    rig_flush(f->db);
    fixture_write_random_keys(f, 50);
    rotate_without_flush(f);
    fixture_write_random_keys(f, 40);
    rotate_without_flush(f);
    fixture_write_random_keys(f, 30);
    ck_assert_uint_eq(atomic_load(&f->db->core.gauges.waiting_memtables), 2);
}

TEST(checkpoint_keeps_the_content_of_its_revision_while_the_store_moves_on)
{
    struct fixture f;
    struct model model_at_checkpoint = {0};
    fixture_open_with_faults(&f);
    fill_tables_and_three_memtables(&f);
    model_clone(&f.model, &model_at_checkpoint);

    uint64_t revision = 0;
    ck_ok(varve_checkpoint(f.db, CHECKPOINT_DIR, &revision));
    ck_assert_uint_eq(revision, f.revision);
    fixture_write_random_keys(&f, 300);
    rig_compact_fully(f.db);

    ck_assert(!rig_path_exists(f.env, PARTIAL_DIR));
    ck_assert_uint_eq(rig_count_files(f.env, CHECKPOINT_DIR, ".wal"), 3); /* one per memtable */
    ck_assert_uint_gt(rig_count_files(f.env, CHECKPOINT_DIR, ".sst"), 1); /* of two levels */
    ck_ok(store_verify(f.env, CHECKPOINT_DIR, NULL, NULL, NULL, NULL));
    expect_usable_copy(f.env, CHECKPOINT_DIR, &model_at_checkpoint, revision);
    rig_expect_model(f.db, &f.model);
    model_deinit(&model_at_checkpoint);
    fixture_deinit(&f);
}

TEST(checkpoint_of_an_empty_store_is_an_empty_store_at_revision_0)
{
    struct fixture f;
    fixture_open_with_faults(&f);

    uint64_t revision = UINT64_MAX;
    ck_ok(varve_checkpoint(f.db, CHECKPOINT_DIR "/", &revision)); /* a trailing slash is allowed */

    ck_assert_uint_eq(revision, 0);
    expect_usable_copy(f.env, CHECKPOINT_DIR, &f.model, revision);
    fixture_deinit(&f);
}

static void flush_all_immutable_memtables(void *context)
{
    struct fixture *f = context;
    bool flushed = true;
    while (flushed)
        ck_assert_int_eq(flush_oldest(&f->db->flush, &flushed), VARVE_OK);
}

/* A flush may finish between the checkpoint's rotation of the WAL and its choice of files. */
TEST(checkpoint_is_complete_even_if_all_its_wal_segments_were_just_flushed)
{
    struct fixture f;
    fixture_open_with_faults(&f);
    fixture_write_random_keys(&f, 50);
    rotate_without_flush(&f);
    fixture_write_random_keys(&f, 20);
    /* The checkpoint seals and closes two segments: that of the rotation above, and that of its own
     * rotation. It chooses its files after the second close. */
    const struct fault_rule flush_at_second_close = {.operations = FAULT_CLOSE,
                                                     .pattern = "*.wal",
                                                     .nth_call = 2,
                                                     .hook = flush_all_immutable_memtables,
                                                     .context = &f};

    uint64_t revision = 0;
    fault_env_set_rule(f.fault, &flush_at_second_close);
    ck_ok(varve_checkpoint(f.db, CHECKPOINT_DIR, &revision));
    fault_env_set_rule(f.fault, NULL);

    ck_assert_uint_eq(rig_count_files(f.env, CHECKPOINT_DIR, ".wal"), 0);
    ck_ok(store_verify(f.env, CHECKPOINT_DIR, NULL, NULL, NULL, NULL));
    expect_usable_copy(f.env, CHECKPOINT_DIR, &f.model, revision);
    fixture_deinit(&f);
}

/* Writes, flushes and compacts until the version contains none of the previous tables. */
static void replace_all_tables(void *context)
{
    struct fixture *f = context;
    fixture_write_random_keys(f, 200);
    rig_compact_fully(f->db);
}

/* A checkpoint links tables without a lock, so a compaction may replace them meanwhile. */
TEST(replaced_tables_are_removed_only_after_the_checkpoint_has_linked_them)
{
    struct fixture f;
    struct model model_at_checkpoint = {0};
    fixture_open_with_faults(&f);
    fill_tables_and_three_memtables(&f);
    model_clone(&f.model, &model_at_checkpoint);
    const unsigned tables_at_checkpoint = rig_count_files(f.env, RIG_STORE, ".sst");
    const struct fault_rule compact_before_first_link = {.operations = FAULT_LINK,
                                                         .pattern = "*.sst",
                                                         .nth_call = 1,
                                                         .hook = replace_all_tables,
                                                         .context = &f};

    uint64_t revision = 0;
    fault_env_set_rule(f.fault, &compact_before_first_link);
    ck_ok(varve_checkpoint(f.db, CHECKPOINT_DIR, &revision));
    ck_assert_uint_eq(fault_env_selected_calls(f.fault), 1); /* the hook has run */
    fault_env_set_rule(f.fault, NULL);

    /* The checkpoint has all the old tables, and none of the hook's writes. */
    ck_assert_uint_eq(rig_count_files(f.env, CHECKPOINT_DIR, ".sst"), tables_at_checkpoint);
    ck_assert_uint_lt(revision, f.revision);
    expect_usable_copy(f.env, CHECKPOINT_DIR, &model_at_checkpoint, revision);

    /* The store has only the files of its new tables. */
    ck_assert_uint_eq(rig_count_files(f.env, RIG_STORE, ".sst"), rig_stats(f.db).tables);
    rig_expect_model(f.db, &f.model);
    model_deinit(&model_at_checkpoint);
    fixture_deinit(&f);
}

static const struct afterwards {
    const char *name;
    bool restarts;
} afterwards[] = {{"in the same process", false}, {"after a restart", true}};

/* The store overwrites flushed WAL segments to reuse their files. A checkpoint has hard links to
 * some of those files, and would lose their content. The file system does not show the links. */
TEST_EACH(store_does_not_recycle_wal_segments_that_a_checkpoint_has_linked, when, afterwards)
{
    enum { FLUSHES = 12 };
    struct fixture f;
    struct model model_at_checkpoint = {0};
    uint64_t revision = 0;
    fixture_open_with_faults(&f);
    fill_tables_and_three_memtables(&f);
    ck_ok(varve_checkpoint(f.db, CHECKPOINT_DIR, &revision));
    model_clone(&f.model, &model_at_checkpoint);
    const uint64_t segment_at_checkpoint = active_wal_segment(&f);
    crash_env_hide_links(f.crash);
    if (when->restarts) {
        fixture_kill(&f);
        fixture_open(&f);
    }

    for (int i = 0; i < FLUSHES; i++) {
        fixture_write_random_keys(&f, 40);
        rig_flush(f.db);
    }
    /* Most of those flushes have retired a segment and recycled a file. */
    ck_assert_uint_gt(rig_stats(f.db).wal_segments_recycled, FLUSHES / 2);
    ck_assert_uint_gt(f.db->versions.manifest.mu.state.first_live_segment,
                      segment_at_checkpoint + FLUSHES / 2);

    ck_ok(store_verify(f.env, CHECKPOINT_DIR, NULL, NULL, NULL, NULL));
    expect_usable_copy(f.env, CHECKPOINT_DIR, &model_at_checkpoint, revision);
    rig_expect_model(f.db, &f.model);
    model_deinit(&model_at_checkpoint);
    fixture_deinit(&f);
}

TEST(checkpoint_copies_the_files_where_hard_links_do_not_work)
{
    struct fixture f;
    struct model model_at_checkpoint = {0};
    fixture_open_with_faults(&f);
    fill_tables_and_three_memtables(&f);
    model_clone(&f.model, &model_at_checkpoint);
    const struct fault_rule no_links = {
        .operations = FAULT_LINK, .nth_call = 1, .is_permanent = true, .status = VARVE_UNSUPPORTED};

    uint64_t revision = 0;
    fault_env_set_rule(f.fault, &no_links);
    ck_ok(varve_checkpoint(f.db, CHECKPOINT_DIR, &revision));
    fault_env_set_rule(f.fault, NULL);

    /* A table that both have is a file of its own in the checkpoint. */
    const struct level *level0 = &f.db->versions.manifest.mu.state.version->levels[0];
    ck_assert_uint_gt(level0->run_count, 0);
    char path[FILENAME_BYTES_MAX];
    struct env_file_info table = {0};
    must_ok(
        filename_path(path, CHECKPOINT_DIR, FILE_TABLE, level0->runs[0].tables[0]->meta.file_id));
    must_ok(env_info(f.env, path, &table));
    ck_assert_uint_eq(table.link_count, 1);

    /* The checkpoint is complete, and stays so while the store moves on. */
    fixture_write_random_keys(&f, 200);
    rig_compact_fully(f.db);
    ck_ok(store_verify(f.env, CHECKPOINT_DIR, NULL, NULL, NULL, NULL));
    expect_usable_copy(f.env, CHECKPOINT_DIR, &model_at_checkpoint, revision);
    model_deinit(&model_at_checkpoint);
    fixture_deinit(&f);
}

/*
 * Verifying a store after a crash.
 */

/* The WAL that kill_store_with_three_live_segments leaves. */
struct live_wal {
    uint64_t oldest_segment, newest_segment;
    uint64_t newest_end; /* the offset after the last frame */
};

/* Kills a filled store. Its last commit, f->revision, is the only one in the newest segment. */
static struct live_wal kill_store_with_three_live_segments(struct fixture *f)
{
    fixture_open_with_faults(f);
    fill_tables_and_three_memtables(f);
    rotate_without_flush(f);
    rig_put(f->db, "last", "write", VARVE_SYNC_OFF);
    f->revision++;

    const struct live_wal wal = {.oldest_segment = active_wal_segment(f) - 2,
                                 .newest_segment = active_wal_segment(f),
                                 .newest_end = f->db->wal.writer.offset};
    fixture_kill(f); /* the queued job still flushes the first of the four memtables */
    return wal;
}

static void flip_bit_in_segment(struct fixture *f, uint64_t segment, uint64_t offset)
{
    ck_assert(crash_env_flip_byte(f->crash, wal_segment_path(segment), offset, /* mask */ 1));
}

/* A torn last write is the normal trace of a crash, and the next open removes it. */
TEST(verify_reports_a_torn_last_write_as_unfinished_and_not_as_damage)
{
    struct fixture f;
    struct varve_verify_report report = {0};
    const struct live_wal wal = kill_store_with_three_live_segments(&f);
    ck_ok(store_verify(f.env, RIG_STORE, NULL, NULL, &report, NULL));
    ck_assert_uint_eq(report.revision, f.revision);
    ck_assert_uint_eq(report.segments, 3);
    ck_assert_uint_eq(report.unfinished, 0);

    flip_bit_in_segment(&f, wal.newest_segment, wal.newest_end - WAL_FRAME_ALIGN);

    ck_ok(store_verify(f.env, RIG_STORE, NULL, NULL, &report, NULL));
    ck_assert_uint_eq(report.revision, f.revision - 1);
    ck_assert_uint_eq(report.unfinished, 1);
    fixture_deinit(&f);
}

/* A sealed segment was synced, so a crash cannot explain a change in it. */
TEST(verify_counts_each_damaged_or_missing_sealed_segment_as_a_problem)
{
    struct fixture f;
    struct varve_verify_report report = {0};
    struct varve_error error = {0};
    const struct live_wal wal = kill_store_with_three_live_segments(&f);
    /* The torn last write does not count. */
    flip_bit_in_segment(&f, wal.newest_segment, wal.newest_end - WAL_FRAME_ALIGN);

    const uint64_t among_the_frames = 5000; /* they begin after a header of 4,096 bytes */
    flip_bit_in_segment(&f, wal.oldest_segment, among_the_frames);
    ck_status(store_verify(f.env, RIG_STORE, NULL, NULL, &report, &error), VARVE_CORRUPT);
    ck_assert_str_eq(error.path, wal_segment_path(wal.oldest_segment));
    ck_assert_uint_eq(report.problems, 1);

    must_ok(env_remove(f.env, wal_segment_path(wal.oldest_segment + 1)));
    ck_status(store_verify(f.env, RIG_STORE, NULL, NULL, &report, NULL), VARVE_CORRUPT);
    ck_assert_uint_eq(report.problems, 2);
    fixture_deinit(&f);
}

TEST(verify_tells_a_store_that_has_lost_current_from_an_empty_directory)
{
    struct fixture f;
    struct varve_verify_report report = {0};
    kill_store_with_three_live_segments(&f);

    must_ok(env_remove(f.env, RIG_STORE "/CURRENT"));
    must_ok(env_make_dir(f.env, "/empty"));

    ck_status(store_verify(f.env, RIG_STORE, NULL, NULL, &report, NULL), VARVE_CORRUPT);
    ck_status(store_verify(f.env, "/empty", NULL, NULL, NULL, NULL), VARVE_NOT_FOUND);
    fixture_deinit(&f);
}

/*
 * Paths that cannot be used.
 */

/* Also checks that the failed call does not write to its result. */
static void expect_checkpoint_fails(struct fixture *f, const char *path, enum varve_status expected)
{
    const uint64_t untouched = 77;
    uint64_t revision = untouched;
    ck_status(varve_checkpoint(f->db, path, &revision), expected);
    ck_assert_uint_eq(revision, untouched);
}

TEST(checkpoint_refuses_a_path_that_exists_is_empty_or_has_no_parent)
{
    struct fixture f;
    fixture_open_with_faults(&f);
    fixture_write_random_keys(&f, 10);
    ck_ok(varve_checkpoint(f.db, CHECKPOINT_DIR, NULL));

    expect_checkpoint_fails(&f, CHECKPOINT_DIR, VARVE_EXISTS);
    expect_checkpoint_fails(&f, RIG_STORE, VARVE_EXISTS);
    expect_checkpoint_fails(&f, "", VARVE_INVALID);
    expect_checkpoint_fails(&f, "/nowhere/copy", VARVE_NOT_FOUND);
    fixture_deinit(&f);
}

/* A checkpoint is built in PATH.partial, which its creator keeps locked. */
TEST(checkpoint_refuses_a_path_that_another_process_is_creating)
{
    struct fixture f;
    struct env_lock *other_process = NULL;
    fixture_open_with_faults(&f);
    fixture_write_random_keys(&f, 10);
    must_ok(env_make_dir(f.env, "/other.partial"));
    must_ok(env_lock_file(f.env, "/other.partial/LOCK", &other_process));

    expect_checkpoint_fails(&f, "/other", VARVE_LOCKED);

    ck_assert(rig_path_exists(f.env, "/other.partial/LOCK"));
    env_unlock_file(f.env, other_process);
    fixture_deinit(&f);
}

/* A checkpoint is built in PATH.partial, and marks that folder as its own at once. */
TEST(checkpoint_spares_a_partial_folder_without_the_marker_because_it_may_be_a_store)
{
    struct fixture f;
    fixture_open_with_faults(&f);
    must_ok(env_make_dir(f.env, "/other.partial"));
    fixture_write_file(&f, "/other.partial/LOCK", "", 0);
    fixture_write_file(&f, "/other.partial/000007.sst", "", 0);

    expect_checkpoint_fails(&f, "/other", VARVE_EXISTS);

    ck_assert(rig_path_exists(f.env, "/other.partial/000007.sst"));
    fixture_deinit(&f);
}

/* A checkpoint is built in PATH.partial, where a crashed attempt may have left files. */
TEST(checkpoint_removes_leftovers_of_a_crash_but_never_a_users_file)
{
    struct fixture f;
    fixture_open_with_faults(&f);
    fixture_write_random_keys(&f, 10);
    must_ok(env_make_dir(f.env, "/other.partial"));
    fixture_write_file(&f, "/other.partial/LOCK", "", 0);
    fixture_write_file(&f, "/other.partial/000007.sst", "", 0);
    fixture_write_file(&f, "/other.partial/" STAGED_DIR_MARKER, "", 0);
    fixture_write_file(&f, "/other.partial/letter", "", 0); /* the user's file */

    expect_checkpoint_fails(&f, "/other", VARVE_EXISTS);
    ck_assert(rig_path_exists(f.env, "/other.partial/letter"));

    must_ok(env_remove(f.env, "/other.partial/letter"));
    ck_ok(varve_checkpoint(f.db, "/other", NULL));
    ck_assert(!rig_path_exists(f.env, "/other/000007.sst"));
    expect_usable_copy(f.env, "/other", &f.model, f.revision);
    fixture_deinit(&f);
}

/*
 * Failures and power cuts.
 */

static const struct disk_failure {
    const char *name;
    enum varve_status status;
} disk_failures[] = {{"an I/O error", VARVE_IO}, {"a full disk", VARVE_NO_SPACE}};

/* Each file operation of a checkpoint fails in turn, in a new store. The small budget takes every
 * sixth one. */
SERIAL_TEST_EACH(failed_checkpoint_leaves_no_files_and_an_intact_store, failure, disk_failures)
{
    const uint64_t stride = budget_choose(6, 1, 1);
    for (uint64_t nth_call = 1 + budget_offset(stride);; nth_call += stride) {
        struct fixture f;
        fixture_open_with_faults(&f);
        fill_tables_and_three_memtables(&f);

        const struct fault_rule rule = {
            .operations = FAULT_ANY_CHANGE, .nth_call = nth_call, .status = failure->status};
        fault_env_set_rule(f.fault, &rule);
        const enum varve_status status = varve_checkpoint(f.db, CHECKPOINT_DIR, NULL);
        const bool is_past_last_call = fault_env_selected_calls(f.fault) == 0;
        fault_env_set_rule(f.fault, NULL);

        if (status == VARVE_OK) {
            expect_usable_copy(f.env, CHECKPOINT_DIR, &f.model, f.revision);
        } else {
            ck_assert_msg(!rig_path_exists(f.env, CHECKPOINT_DIR) &&
                              !rig_path_exists(f.env, PARTIAL_DIR),
                          "call %" PRIu64 ": parts of the checkpoint remain", nth_call);
            /* A retry succeeds, unless the failure has hit one of the store's own files. */
            if (core_state(&f.db->core) == VARVE_STATE_OK)
                ck_ok(varve_checkpoint(f.db, CHECKPOINT_DIR, NULL));
        }
        rig_expect_model(f.db, &f.model);
        fixture_kill(&f);
        fixture_open(&f);
        rig_expect_model(f.db, &f.model);
        fixture_deinit(&f);

        if (is_past_last_call) {
            ck_assert_uint_gt(nth_call, 20); /* with fewer, the rule has missed operations */
            return;
        }
    }
}

/* The power cuts that are simulated during one checkpoint of the fixture's store. */
struct power_cuts {
    struct fixture *f;
    struct prng prng;
    uint64_t count, that_left_the_checkpoint;
};

static void expect_store_intact(struct fixture *f, struct env *env)
{
    struct varve_db *db = rig_open(env, &f->options);
    rig_expect_model(db, &f->model);
    db_abandon(db);
}

static void expect_partial_dir_complete_if_it_opens(struct fixture *f, struct env *env)
{
    struct varve_options options = f->options;
    struct varve_db *db = NULL;
    options.create_if_missing = false;
    if (db_open(PARTIAL_DIR, &options, env, /* stepped */ true, &db, NULL) != VARVE_OK)
        return;
    rig_expect_model(db, &f->model);
    db_abandon(db);
}

static void expect_second_attempt_succeeds(struct fixture *f, struct env *env)
{
    struct varve_db *db = rig_open(env, &f->options);
    ck_ok(varve_checkpoint(db, CHECKPOINT_DIR, NULL));
    db_abandon(db);
    ck_assert(!rig_path_exists(env, PARTIAL_DIR));
    ck_ok(store_verify(env, CHECKPOINT_DIR, NULL, NULL, NULL, NULL));
}

/* Checks what a power cut would leave now: an intact store, and a complete checkpoint or none.
 * Returns whether the checkpoint is there. */
static bool checkpoint_survives_power_cut(struct power_cuts *cuts, enum crash_loss loss)
{
    struct fixture *f = cuts->f;
    struct crash_env *image =
        crash_env_copy_after_power_cut(f->crash, prng_next(&cuts->prng), loss);
    struct env *env = crash_env_env(image);
    cuts->count++;

    const bool survives = rig_path_exists(env, CHECKPOINT_DIR);
    if (survives) {
        cuts->that_left_the_checkpoint++;
        ck_ok(store_verify(env, CHECKPOINT_DIR, NULL, NULL, NULL, NULL));
        expect_usable_copy(env, CHECKPOINT_DIR, &f->model, f->revision);
    }
    expect_store_intact(f, env);

    /* Each of these two checks changes the leftovers that the other needs, so they take turns. */
    if (cuts->count % 2 == 0)
        expect_partial_dir_complete_if_it_opens(f, env);
    else if (!survives)
        expect_second_attempt_succeeds(f, env);
    crash_env_free(image);
    return survives;
}

static void expect_complete_checkpoint_or_none_after_power_cuts(void *context)
{
    struct power_cuts *cuts = context;
    (void)checkpoint_survives_power_cut(cuts, CRASH_LOSE_UNSYNCED);
    (void)checkpoint_survives_power_cut(cuts, CRASH_KEEP_UNSYNCED);
    for (uint64_t i = budget_choose(2, 3, 3); i > 0; i--)
        (void)checkpoint_survives_power_cut(cuts, CRASH_LOSE_SOME_UNSYNCED);
}

SERIAL_TEST(power_cut_during_a_checkpoint_leaves_a_complete_checkpoint_or_none)
{
    struct fixture f;
    fixture_open_with_faults(&f);
    fill_tables_and_three_memtables(&f);
    rig_put(f.db, "last", "durable", VARVE_SYNC_ON); /* so no cut may lose any of the store */
    model_put(&f.model, varve_slice_str("last"), varve_slice_str("durable"), ++f.revision);
    struct power_cuts cuts = {.f = &f, .prng = prng_make(5)};
    const struct fault_rule before_every_change = {
        .operations = FAULT_ANY_CHANGE,
        .nth_call = 1,
        .is_permanent = true,
        .hook = expect_complete_checkpoint_or_none_after_power_cuts,
        .context = &cuts};

    fault_env_set_rule(f.fault, &before_every_change);
    ck_ok(varve_checkpoint(f.db, CHECKPOINT_DIR, NULL));
    fault_env_set_rule(f.fault, NULL);

    /* Once the call has returned, the checkpoint is durable. */
    ck_assert(checkpoint_survives_power_cut(&cuts, CRASH_LOSE_UNSYNCED));
    ck_assert(checkpoint_survives_power_cut(&cuts, CRASH_LOSE_SOME_UNSYNCED));
    /* The hook has cut the power often, and has found a checkpoint besides those two. */
    ck_assert_uint_gt(cuts.count, 100);
    ck_assert_uint_gt(cuts.that_left_the_checkpoint, 2);
    fixture_deinit(&f);
}

/* This test has real threads and a real disk. The writers log each write with its revision, so the
 * content at any revision is known afterwards. */
TEST(checkpoints_taken_during_concurrent_writes_have_exactly_their_revisions)
{
    enum { CHECKPOINTS = 10, WRITES_BEFORE_EACH = 700, WRITES_AFTERWARDS = 3000 };
    struct tmpdir dir;
    struct varve_options options;
    struct varve_db *db = NULL;
    tmpdir_make(&dir);
    rig_options(&options);
    must_ok(varve_open(tmpdir_path(&dir, "store"), &options, &db, NULL));
    struct writer_threads *writers = writer_threads_start(db, /* seed */ 11);

    uint64_t revisions[CHECKPOINTS] = {0};
    char paths[CHECKPOINTS][TMPDIR_PATH_BYTES + 16];
    for (int i = 0; i < CHECKPOINTS; i++) {
        snprintf(paths[i], sizeof paths[i], "%s/copy-%d", dir.path, i);
        writer_threads_wait_for_writes(writers, WRITES_BEFORE_EACH);
        ck_ok(varve_checkpoint(db, paths[i], &revisions[i]));
    }
    writer_threads_wait_for_writes(writers, WRITES_AFTERWARDS);
    writer_threads_stop(writers);
    ck_assert_uint_gt(rig_stats(db).flushes, CHECKPOINTS); /* flushes ran beside the checkpoints */

    for (int i = 0; i < CHECKPOINTS; i++) {
        struct model expected = {0};
        ck_assert(i == 0 || revisions[i] > revisions[i - 1]);
        writer_threads_model_at(writers, revisions[i], &expected);
        ck_ok(varve_verify(paths[i], NULL, NULL, NULL, NULL));
        expect_usable_copy(env_posix(), paths[i], &expected, revisions[i]);
        model_deinit(&expected);
    }
    writer_threads_free(writers);
    ck_ok(varve_close(db));
    tmpdir_remove(&dir);
}
