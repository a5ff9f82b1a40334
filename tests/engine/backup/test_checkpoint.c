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
#include "fixture.h"
#include "must.h"
#include "suite.h"
#include "tmpdir.h"

#define COPY "/copy"
#define PARTIAL "/copy.partial"
#define CHANGES                                                                                    \
    (FAULT_OPEN | FAULT_WRITE | FAULT_SYNC | FAULT_TRUNCATE | FAULT_MAKE_DIR | FAULT_REMOVE_DIR |  \
     FAULT_SYNC_DIR | FAULT_RENAME | FAULT_REMOVE | FAULT_LINK | FAULT_LOCK)

/* Rotates the WAL and makes the active memtable immutable, but does not flush it yet. */
static void rotate_without_flush(struct fixture *f)
{
    mutex_lock(&f->db->wal.lock);
    ck_assert_int_eq(write_room_rotate_locked(&f->db->room), VARVE_OK);
    mutex_unlock(&f->db->wal.lock);
}

/* Puts data in tables on two levels, in two immutable memtables and in the active memtable. */
static void fill_everywhere(struct fixture *f)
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
    ck_assert_uint_eq(atomic_load(&f->db->core.figures.waiting_memtables), 2);
}

TEST(test_equals_the_store)
{
    struct fixture f;
    struct model then = {0};
    uint64_t revision = 0;
    fixture_open_with_faults(&f);
    fill_everywhere(&f);
    ck_assert_int_eq(varve_checkpoint(f.db, COPY, &revision), VARVE_OK);
    ck_assert_uint_eq(revision, f.revision);
    ck_assert(!rig_path_exists(f.env, PARTIAL));
    ck_assert_uint_eq(rig_count_files(f.env, COPY, ".wal"), 3);
    ck_assert_uint_gt(rig_count_files(f.env, COPY, ".sst"), 1);
    model_clone(&f.model, &then);

    fixture_write_random_keys(&f, 300);
    rig_compact_fully(f.db);
    ck_assert_int_eq(store_verify(f.env, COPY, NULL, NULL, NULL, NULL), VARVE_OK);
    expect_usable_copy(f.env, COPY, &then, revision);
    rig_expect_model(f.db, &f.model);
    model_deinit(&then);
    fixture_deinit(&f);
}

TEST(test_of_an_empty_store)
{
    struct fixture f;
    uint64_t revision = 1;
    fixture_open_with_faults(&f);
    ck_assert_int_eq(varve_checkpoint(f.db, COPY "/", &revision), VARVE_OK);
    ck_assert_uint_eq(revision, 0);
    expect_usable_copy(f.env, COPY, &f.model, 0);
    fixture_deinit(&f);
}

/* Hook that flushes all immutable memtables before the checkpoint selects its files. */
static void flush_now(void *context)
{
    struct fixture *f = context;
    bool flushed = true;
    while (flushed)
        ck_assert_int_eq(flush_oldest(&f->db->flush, &flushed), VARVE_OK);
}

TEST(test_without_a_live_segment)
{
    struct fixture f;
    uint64_t revision = 0;
    fixture_open_with_faults(&f);
    fixture_write_random_keys(&f, 50);
    rotate_without_flush(&f);
    fixture_write_random_keys(&f, 20);
    /*
     * The hook runs when the second segment is closed. Each close follows the edit that seals the
     * segment: first for the rotation above, then for the checkpoint's own rotation.
     */
    const struct fault_rule rule = {.operations = FAULT_CLOSE,
                                    .pattern = "*.wal",
                                    .nth_call = 2,
                                    .status = VARVE_OK,
                                    .hook = flush_now,
                                    .context = &f};
    fault_env_set_rule(f.fault, &rule);
    ck_assert_int_eq(varve_checkpoint(f.db, COPY, &revision), VARVE_OK);
    fault_env_set_rule(f.fault, NULL);
    ck_assert_uint_eq(rig_count_files(f.env, COPY, ".wal"), 0);
    ck_assert_int_eq(store_verify(f.env, COPY, NULL, NULL, NULL, NULL), VARVE_OK);
    expect_usable_copy(f.env, COPY, &f.model, revision);
    fixture_deinit(&f);
}

/* Writes, flushes and compacts until the version contains none of the previous tables. */
static void replace_all_tables(void *context)
{
    struct fixture *f = context;
    fixture_write_random_keys(f, 200);
    rig_compact_fully(f->db);
}

TEST(test_tables_stay_until_they_are_linked)
{
    struct fixture f;
    struct model then = {0};
    uint64_t revision = 0;
    fixture_open_with_faults(&f);
    fill_everywhere(&f);
    model_clone(&f.model, &then);
    unsigned before = rig_count_files(f.env, RIG_STORE, ".sst");
    const struct fault_rule rule = {.operations = FAULT_LINK,
                                    .pattern = "*.sst",
                                    .nth_call = 1,
                                    .status = VARVE_OK,
                                    .hook = replace_all_tables,
                                    .context = &f};
    fault_env_set_rule(f.fault, &rule);
    ck_assert_int_eq(varve_checkpoint(f.db, COPY, &revision), VARVE_OK);
    ck_assert_uint_eq(fault_env_selected_calls(f.fault), 1);
    fault_env_set_rule(f.fault, NULL);
    ck_assert_uint_eq(rig_count_files(f.env, COPY, ".sst"), before);
    ck_assert_uint_lt(revision, f.revision);
    expect_usable_copy(f.env, COPY, &then, revision);
    /* Now that the checkpoint has linked the replaced tables, the store has removed them. */
    struct varve_stats stats = rig_stats(f.db);
    ck_assert_uint_eq(rig_count_files(f.env, RIG_STORE, ".sst"), stats.tables);
    rig_expect_model(f.db, &f.model);
    model_deinit(&then);
    fixture_deinit(&f);
}

TEST(test_is_independent_of_recycled_segments)
{
    struct fixture f;
    struct model then = {0};
    uint64_t revision = 0;
    fixture_open_with_faults(&f);
    fill_everywhere(&f);
    ck_assert_int_eq(varve_checkpoint(f.db, COPY, &revision), VARVE_OK);
    model_clone(&f.model, &then);
    uint64_t last_segment = f.db->wal.writer.segment_id;

    for (int i = 0; i < 12; i++) {
        fixture_write_random_keys(&f, 40);
        rig_flush(f.db);
    }
    struct varve_stats stats = rig_stats(f.db);
    ck_assert_uint_gt(stats.wal_segments_recycled, 6);
    ck_assert_uint_gt(f.db->versions.manifest.mu.state.first_live_segment, last_segment + 6);
    ck_assert_int_eq(store_verify(f.env, COPY, NULL, NULL, NULL, NULL), VARVE_OK);
    expect_usable_copy(f.env, COPY, &then, revision);
    rig_expect_model(f.db, &f.model);
    model_deinit(&then);
    fixture_deinit(&f);
}

/* store_verify distinguishes damage from the traces of a crash, which the next open repairs. */
TEST(test_verify_distinguishes_a_crash_from_damage)
{
    struct fixture f;
    struct varve_verify_report report = {0};
    struct varve_error error = {0};
    char path[FILENAME_BYTES_MAX];
    fixture_open_with_faults(&f);
    fill_everywhere(&f);
    rotate_without_flush(&f);
    rig_put(f.db, "last", "write", VARVE_SYNC_OFF);
    uint64_t segment = f.db->wal.writer.segment_id, end = f.db->wal.writer.offset;
    db_abandon(f.db); /* simulates a crash, but the queued job still flushes one memtable */
    f.db = NULL;
    uint64_t first = segment - 2;
    struct env *env = crash_env_env(f.crash);
    ck_assert_int_eq(store_verify(env, RIG_STORE, NULL, NULL, &report, NULL), VARVE_OK);
    ck_assert_uint_eq(report.revision, f.revision + 1);
    ck_assert_uint_eq(report.segments, 3);
    ck_assert_uint_eq(report.unfinished, 0);

    must_ok(filename_path(path, RIG_STORE, FILE_WAL, segment));
    ck_assert(crash_env_flip_byte(f.crash, path, end - 8, 1));
    ck_assert_int_eq(store_verify(env, RIG_STORE, NULL, NULL, &report, NULL), VARVE_OK);
    ck_assert_uint_eq(report.revision, f.revision);
    ck_assert_uint_eq(report.unfinished, 1);

    /* A flipped bit in a sealed segment is damage, and so is a missing segment. Both count. */
    must_ok(filename_path(path, RIG_STORE, FILE_WAL, first));
    ck_assert(crash_env_flip_byte(f.crash, path, 5000, 1));
    ck_assert_int_eq(store_verify(env, RIG_STORE, NULL, NULL, &report, &error), VARVE_CORRUPT);
    ck_assert_str_eq(error.path, path);
    ck_assert_uint_eq(report.problems, 1);
    must_ok(filename_path(path, RIG_STORE, FILE_WAL, first + 1));
    must_ok(env_remove(env, path));
    ck_assert_int_eq(store_verify(env, RIG_STORE, NULL, NULL, &report, NULL), VARVE_CORRUPT);
    ck_assert_uint_eq(report.problems, 2);

    must_ok(env_remove(env, RIG_STORE "/CURRENT"));
    ck_assert_int_eq(store_verify(env, RIG_STORE, NULL, NULL, &report, NULL), VARVE_CORRUPT);
    must_ok(env_make_dir(env, "/empty"));
    ck_assert_int_eq(store_verify(env, "/empty", NULL, NULL, NULL, NULL), VARVE_NOT_FOUND);
    fixture_deinit(&f);
}

static void checkpoint_refused(struct fixture *f, const char *path, enum varve_status expected)
{
    uint64_t revision = 77;
    ck_assert_int_eq(varve_checkpoint(f->db, path, &revision), expected);
    ck_assert_uint_eq(revision, 77);
}

TEST(test_rejects_an_existing_name)
{
    struct fixture f;
    struct env_lock *lock = NULL;
    struct env_file *file = NULL;
    fixture_open_with_faults(&f);
    fixture_write_random_keys(&f, 10);
    ck_assert_int_eq(varve_checkpoint(f.db, COPY, NULL), VARVE_OK);
    checkpoint_refused(&f, COPY, VARVE_EXISTS);
    checkpoint_refused(&f, RIG_STORE, VARVE_EXISTS);
    checkpoint_refused(&f, "", VARVE_INVALID);
    checkpoint_refused(&f, "/nowhere/copy", VARVE_NOT_FOUND);

    /* Another process is creating this checkpoint. */
    must_ok(env_make_dir(f.env, "/other.partial"));
    must_ok(env_lock_file(f.env, "/other.partial/LOCK", &lock));
    checkpoint_refused(&f, "/other", VARVE_LOCKED);
    ck_assert(rig_path_exists(f.env, "/other.partial/LOCK"));
    env_unlock_file(f.env, lock);

    /* The next checkpoint removes the remains of a crashed checkpoint, but no unrelated files. */
    must_ok(env_open(f.env, "/other.partial/000007.sst", ENV_OPEN_WRITE | ENV_OPEN_CREATE, &file));
    must_ok(env_file_close(file));
    checkpoint_refused(&f, "/other", VARVE_EXISTS); /* without the marker, it may be a store */
    ck_assert(copy_exists(f.env, "/other.partial/000007.sst"));
    must_ok(env_write_file(f.env, "/other.partial/" STAGED_DIR_MARKER, varve_slice_str("")));
    must_ok(env_open(f.env, "/other.partial/letter", ENV_OPEN_WRITE | ENV_OPEN_CREATE, &file));
    must_ok(env_file_close(file));
    checkpoint_refused(&f, "/other", VARVE_EXISTS);
    ck_assert(rig_path_exists(f.env, "/other.partial/letter"));
    must_ok(env_remove(f.env, "/other.partial/letter"));
    ck_assert_int_eq(varve_checkpoint(f.db, "/other", NULL), VARVE_OK);
    ck_assert(!rig_path_exists(f.env, "/other/000007.sst"));
    expect_usable_copy(f.env, "/other", &f.model, f.revision);
    fixture_deinit(&f);
}

TEST(test_copies_where_it_cannot_link)
{
    struct fixture f;
    struct model then = {0};
    struct env_file_info info = {0};
    uint64_t revision = 0;
    const struct fault_rule rule = {
        .operations = FAULT_LINK, .nth_call = 1, .is_permanent = true, .status = VARVE_UNSUPPORTED};
    fixture_open_with_faults(&f);
    fill_everywhere(&f);
    fault_env_set_rule(f.fault, &rule);
    ck_assert_int_eq(varve_checkpoint(f.db, COPY, &revision), VARVE_OK);
    fault_env_set_rule(f.fault, NULL);
    model_clone(&f.model, &then);
    char path[FILENAME_BYTES_MAX];
    const struct level *level = &f.db->versions.manifest.mu.state.version->levels[0];
    ck_assert_uint_gt(level->run_count, 0);
    must_ok(filename_path(path, COPY, FILE_TABLE, level->runs[0].tables[0]->meta.file_id));
    must_ok(env_info(f.env, path, &info));
    ck_assert_uint_eq(info.link_count, 1);

    fixture_write_random_keys(&f, 200);
    rig_compact_fully(f.db);
    ck_assert_int_eq(store_verify(f.env, COPY, NULL, NULL, NULL, NULL), VARVE_OK);
    expect_usable_copy(f.env, COPY, &then, revision);
    model_deinit(&then);
    fixture_deinit(&f);
}

/*
 * Fails file operation number `at` of a checkpoint. A failed checkpoint must leave no files. The
 * store continues, or becomes read-only if its own log failed.
 */
static bool fail_call(uint64_t at, enum varve_status failure)
{
    struct fixture f;
    const struct fault_rule rule = {.operations = CHANGES, .nth_call = at, .status = failure};
    fixture_open_with_faults(&f);
    fill_everywhere(&f);
    fault_env_set_rule(f.fault, &rule);
    enum varve_status status = varve_checkpoint(f.db, COPY, NULL);
    bool reached = fault_env_selected_calls(f.fault) > 0;
    fault_env_set_rule(f.fault, NULL);

    if (status == VARVE_OK) {
        expect_usable_copy(f.env, COPY, &f.model, f.revision);
    } else {
        ck_assert_msg(!rig_path_exists(f.env, COPY) && !rig_path_exists(f.env, PARTIAL),
                      "call %" PRIu64 ": parts of the checkpoint remain", at);
        if (core_state(&f.db->core) == VARVE_STATE_OK)
            ck_assert_int_eq(varve_checkpoint(f.db, COPY, NULL), VARVE_OK);
    }
    rig_expect_model(f.db, &f.model);
    db_abandon(f.db);
    f.db = rig_open(f.env, &f.options);
    rig_expect_model(f.db, &f.model);
    fixture_deinit(&f);
    return reached;
}

SERIAL_TEST_LOOP(test_failure_leaves_no_files, 0, 2)
{
    const enum varve_status failures[] = {VARVE_IO, VARVE_NO_SPACE};
    const uint64_t stride = budget_choose(6, 1, 1);
    uint64_t at = 1 + budget_offset(stride);
    while (fail_call(at, failures[_i]))
        at += stride;
    ck_assert_uint_gt(at, 20);
}

/* Context of the checks after a power cut. */
struct cut_check {
    struct fixture *f;
    struct prng prng;
    uint64_t revision, images, found;
};

static void image_store_expect(struct fixture *f, struct env *env)
{
    struct varve_db *db = rig_open(env, &f->options);
    rig_expect_model(db, &f->model);
    db_abandon(db);
}

/* If the .partial directory opens as a store, its content must be complete. */
static void image_partial_expect(struct cut_check *check, struct env *env)
{
    struct varve_options options = check->f->options;
    struct varve_db *db = NULL;
    options.create_if_missing = false;
    if (db_open(PARTIAL, &options, env, true, &db, NULL) != VARVE_OK)
        return;
    rig_expect_model(db, &check->f->model);
    db_abandon(db);
}

static void image_check(struct cut_check *check, enum crash_loss mode, bool must_be_there)
{
    struct fixture *f = check->f;
    struct crash_env *image =
        crash_env_copy_after_power_cut(f->crash, prng_next(&check->prng), mode);
    struct env *env = crash_env_env(image);
    check->images++;
    bool there = rig_path_exists(env, COPY);
    ck_assert(there || !must_be_there);
    if (there) {
        check->found++;
        ck_assert_int_eq(store_verify(env, COPY, NULL, NULL, NULL, NULL), VARVE_OK);
        expect_usable_copy(env, COPY, &f->model, check->revision);
    }
    image_store_expect(f, env);
    if (check->images % 2 == 0) {
        image_partial_expect(check, env);
    } else if (!there) {
        struct varve_db *db = rig_open(env, &f->options);
        ck_assert_int_eq(varve_checkpoint(db, COPY, NULL), VARVE_OK);
        db_abandon(db);
        ck_assert(!rig_path_exists(env, PARTIAL));
        ck_assert_int_eq(store_verify(env, COPY, NULL, NULL, NULL, NULL), VARVE_OK);
    }
    crash_env_free(image);
}

static void cut_hook(void *context)
{
    struct cut_check *check = context;
    image_check(check, CRASH_LOSE_UNSYNCED, false);
    image_check(check, CRASH_KEEP_UNSYNCED, false);
    for (uint64_t i = budget_choose(2, 3, 3); i > 0; i--)
        image_check(check, CRASH_LOSE_SOME_UNSYNCED, false);
}

SERIAL_TEST(test_power_cuts)
{
    struct fixture f;
    fixture_open_with_faults(&f);
    fill_everywhere(&f);
    rig_put(f.db, "last", "durable", VARVE_SYNC_ON);
    model_put(&f.model, varve_slice_str("last"), varve_slice_str("durable"), ++f.revision);
    struct cut_check check = {.f = &f, .prng = prng_make(5), .revision = f.revision};
    const struct fault_rule rule = {.operations = CHANGES,
                                    .nth_call = 1,
                                    .is_permanent = true,
                                    .status = VARVE_OK,
                                    .hook = cut_hook,
                                    .context = &check};
    fault_env_set_rule(f.fault, &rule);
    ck_assert_int_eq(varve_checkpoint(f.db, COPY, NULL), VARVE_OK);
    fault_env_set_rule(f.fault, NULL);
    image_check(&check, CRASH_LOSE_UNSYNCED, true);
    image_check(&check, CRASH_LOSE_SOME_UNSYNCED, true);
    ck_assert_uint_gt(check.images, 100);
    ck_assert_uint_gt(check.found, 2);
    fixture_deinit(&f);
}

#define LOAD_CHECKPOINTS 10

TEST(test_under_load)
{
    struct tmpdir dir;
    struct varve_options options;
    struct varve_db *db = NULL;
    uint64_t revisions[LOAD_CHECKPOINTS] = {0};
    char path[LOAD_CHECKPOINTS][TMPDIR_PATH_BYTES + 16];

    tmpdir_make(&dir);
    rig_options(&options);
    must_ok(varve_open(tmpdir_path(&dir, "store"), &options, &db, NULL));
    struct writer_threads *load = writer_threads_start(db, 11);
    for (int i = 0; i < LOAD_CHECKPOINTS; i++) {
        snprintf(path[i], sizeof path[i], "%s/copy-%d", dir.path, i);
        writer_threads_wait_for_writes(load, 700);
        ck_assert_int_eq(varve_checkpoint(db, path[i], &revisions[i]), VARVE_OK);
    }
    writer_threads_wait_for_writes(load, 3000);
    writer_threads_stop(load);
    struct varve_stats stats = rig_stats(db);
    ck_assert_uint_gt(stats.flushes, 10);
    for (int i = 0; i < LOAD_CHECKPOINTS; i++) {
        struct model model = {0};
        ck_assert(i == 0 || revisions[i] > revisions[i - 1]);
        writer_threads_model_at(load, revisions[i], &model);
        ck_assert_int_eq(varve_verify(path[i], NULL, NULL, NULL, NULL), VARVE_OK);
        expect_usable_copy(env_posix(), path[i], &model, revisions[i]);
        model_deinit(&model);
    }
    writer_threads_free(load);
    ck_assert_int_eq(varve_close(db), VARVE_OK);
    tmpdir_remove(&dir);
}
