/*
 * The wait of a paced write (see src/os/README.md) may fail, or be refused. Linux reports a write
 * error only to the first call that waits, so a failed wait has to count as a failed sync.
 */
#include <errno.h>
#include <fcntl.h>

#include "engine/wal/disk_reserve.h"
#include "fixture.h"
#include "must.h"
#include "suite.h"
#include "tmpdir.h"

/* Its table has more pieces than the widest window, and so several waits. */
static uint8_t value[16 * ENV_PACED_PIECE_BYTES];

static void choose_options(struct varve_options *options)
{
    varve_options_init(options);
    options->create_if_missing = true;
}

static void put_large_value(struct varve_db *db)
{
    struct prng prng = prng_make(1);
    for (size_t i = 0; i < sizeof value; i++) /* random bytes cannot be compressed */
        value[i] = (uint8_t)prng_next(&prng);
    must_ok(varve_put(db, varve_slice_str("large"), varve_slice_of(value, sizeof value),
                      VARVE_SYNC_ON, NULL));
}

static void expect_large_value(struct varve_db *db)
{
    struct varve_value found = {0};
    ck_ok(varve_get(db, varve_slice_str("large"), /* snapshot */ NULL, &found));
    ck_slice_eq(found.data, varve_slice_of(value, sizeof value));
    varve_value_release(&found);
}

/* On a simulated disk, which aborts the test if a file is written or synced after a failed wait. */

static void open_with_large_value(struct fixture *f)
{
    fixture_prepare(f);
    choose_options(&f->options);
    fixture_add_faults(f);
    fixture_open(f);
    put_large_value(f->db);
}

static void fail_second_wait(struct fixture *f, const char *files, enum varve_status status)
{
    fault_env_set_rule(f->fault, &(struct fault_rule){.operations = FAULT_WRITE_BACK,
                                                      .pattern = files,
                                                      .nth_call = 2,
                                                      .status = status});
}

static const struct table_writer {
    const char *name;
    bool is_compaction;
} table_writers[] = {{"a flush", false}, {"a compaction", true}};

TEST_EACH(failed_wait_makes_the_store_read_only_and_loses_nothing, writer, table_writers)
{
    struct fixture f;
    open_with_large_value(&f);
    if (writer->is_compaction) { /* two tables with the same key have to be rewritten */
        rig_flush(f.db);
        put_large_value(f.db);
        rig_flush(f.db);
    }

    fail_second_wait(&f, "*.sst", VARVE_IO);
    const enum varve_status status =
        writer->is_compaction ? varve_compact(f.db, true) : varve_flush(f.db, true);

    ck_assert_int_ne(status, VARVE_OK);
    ck_assert_int_eq(rig_stats(f.db).state, VARVE_STATE_READ_ONLY);
    fixture_cut_power(&f, CRASH_LOSE_UNSYNCED);
    fixture_open(&f);
    expect_large_value(f.db);
    fixture_close_and_deinit(&f);
}

/* A thinly provisioned volume reports that it is full only when the data arrives. */
TEST(flush_writes_a_new_table_after_a_wait_has_found_no_space)
{
    struct fixture f;
    open_with_large_value(&f);

    fail_second_wait(&f, "*.sst", VARVE_NO_SPACE);
    rig_flush(f.db);

    ck_assert_uint_eq(fault_env_selected_calls(f.fault), 1);
    ck_assert_uint_eq(rig_count_files(f.env, RIG_STORE, ".sst"), 1);
    expect_large_value(f.db);
    fixture_close_and_deinit(&f);
}

TEST(disk_reserve_is_written_at_the_pace_of_the_disk)
{
    struct fixture f;
    open_with_large_value(&f);
    const struct fault_rule counts_waits = {
        .operations = FAULT_WRITE_BACK, .pattern = "RESERVE", .nth_call = UINT64_MAX};
    fault_env_set_rule(f.fault, &counts_waits);

    rig_flush(f.db); /* the reserve then grows to about the size of the table */

    struct env_file_info reserve;
    must_ok(env_info(f.env, RIG_STORE "/RESERVE", &reserve));
    ck_assert_uint_ge(reserve.size_bytes, 2 * ENV_PACED_PIECE_BYTES);
    ck_assert_uint_eq(fault_env_matched_calls(f.fault), reserve.size_bytes / ENV_PACED_PIECE_BYTES);
    fixture_close_and_deinit(&f);
}

static uint64_t reserve_bytes(struct fixture *f)
{
    return rig_stats(f->db).reserve_bytes;
}

/* All writes wait while a commit writes to the reserve, and that goes at the disk's pace. */
TEST(each_commit_enlarges_the_reserve_by_at_most_one_step)
{
    enum { VALUES = 8 }; /* 32 MiB, so the reserve of a nearly full disk has several steps */
    struct fixture f;
    open_with_large_value(&f);
    for (int i = 1; i < VALUES; i++)
        put_large_value(f.db);
    const uint64_t before = reserve_bytes(&f);

    /* The store no longer fits a second time, so the disk counts as nearly full. */
    crash_env_set_capacity(f.crash, 5 * VALUES * sizeof value / 2);
    put_large_value(f.db);
    ck_assert_uint_eq(reserve_bytes(&f), before + RESERVE_COMMIT_STEP_BYTES);

    put_large_value(f.db);
    ck_assert_uint_eq(reserve_bytes(&f), before + 2 * RESERVE_COMMIT_STEP_BYTES);
    fixture_close_and_deinit(&f);
}

/* On a real disk. The linker replaces two functions of the C library with those below. */

static int wait_error;   /* the errno of each call that waits; 0: they succeed */
static bool is_refusal;  /* they also fail before any writeback has been started */
static off_t good_bytes; /* otherwise, a wait for at most this many bytes succeeds */
static unsigned failed_waits;

int __real_sync_file_range(int fd, off_t offset, off_t size, unsigned flags);
int __wrap_sync_file_range(int fd, off_t offset, off_t size, unsigned flags);
int __wrap_sync_file_range(int fd, off_t offset, off_t size, unsigned flags)
{
    const bool awaits_data = size > good_bytes;
    if (wait_error != 0 && (flags & SYNC_FILE_RANGE_WAIT_BEFORE) != 0 &&
        (awaits_data || is_refusal)) {
        failed_waits++;
        errno = wait_error;
        return -1;
    }

    /* Only the test decides whether waits are refused, so hide that gVisor lacks them. */
    return __real_sync_file_range(fd, offset, size, flags) == 0 || errno == ENOSYS ? 0 : -1;
}

/* Makes backups copy their files, as they do between two mounts. */
int __wrap_linkat(int from_dir, const char *from, int to_dir, const char *to, int flags);
int __wrap_linkat(int from_dir, const char *from, int to_dir, const char *to, int flags)
{
    errno = EXDEV;
    return -1;
}

static const struct wait_result {
    const char *name;
    int error;
    enum varve_status status;
} write_errors[] = {
    {"a failing disk", EIO, VARVE_IO},
    {"a full volume", ENOSPC, VARVE_NO_SPACE},
    {"a lost right on a network file system", EACCES, VARVE_IO},
    {"a client that its file server has locked out", EPERM, VARVE_IO},
    {"a device that rejects a write", EINVAL, VARVE_IO},
};

static const struct wait_result refusals[] = {
    {"an emulated kernel", ENOSYS},
    {"a seccomp filter", EPERM},
    {"a file system without the call", EOPNOTSUPP},
    {"a file system without the flag", EINVAL},
};

/* Opens a store in a new `dir`, with the large value in a table. */
static struct varve_db *open_on_real_disk(struct tmpdir *dir)
{
    struct varve_options options;
    struct varve_db *db = NULL;
    choose_options(&options);
    tmpdir_make(dir);
    wait_error = 0;
    is_refusal = false;
    good_bytes = 1; /* the size of the trial wait, before any writeback */
    failed_waits = 0;
    must_ok(
        db_open(tmpdir_path(dir, "store"), &options, env_posix(), /* stepped */ true, &db, NULL));
    put_large_value(db);
    rig_flush(db);
    return db;
}

TEST_EACH(write_error_in_a_wait_fails_a_copied_backup, row, write_errors)
{
    struct tmpdir dir;
    struct varve_db *db = open_on_real_disk(&dir);

    wait_error = row->error;
    const enum varve_status status =
        varve_backup_create(db, tmpdir_path(&dir, "backup"), /* flags */ 0, NULL, NULL);

    ck_status(status, row->status);
    ck_assert_uint_eq(failed_waits, 1); /* it is not tried again */
    ck_assert(!rig_path_exists(env_posix(), tmpdir_path(&dir, "backup")));
    ck_ok(varve_close(db));
    tmpdir_remove(&dir);
}

/* The test above fails the wait that times the disk. Waits for room in the window come later. */
TEST(write_error_in_later_wait_fails_copied_backup)
{
    struct tmpdir dir;
    struct varve_db *db = open_on_real_disk(&dir);

    wait_error = EIO;
    good_bytes = ENV_PACED_PROBE_BYTES;
    const enum varve_status status =
        varve_backup_create(db, tmpdir_path(&dir, "backup"), /* flags */ 0, NULL, NULL);

    ck_status(status, VARVE_IO);
    ck_assert_uint_eq(failed_waits, 1);
    ck_ok(varve_close(db));
    tmpdir_remove(&dir);
}

TEST_EACH(refused_wait_does_not_fail_a_copied_backup, row, refusals)
{
    struct tmpdir dir;
    struct varve_db *db = open_on_real_disk(&dir);

    wait_error = row->error;
    is_refusal = true;
    ck_ok(varve_backup_create(db, tmpdir_path(&dir, "backup"), /* flags */ 0, NULL, NULL));

    ck_assert_uint_gt(failed_waits, 0);
    ck_ok(varve_backup_verify(tmpdir_path(&dir, "backup"), NULL, NULL));
    ck_ok(varve_close(db));
    tmpdir_remove(&dir);
}
