/* Tests a store's limits, errors and options. Also tests that a running store recovers by itself
 * from a full disk, and that it works with few file descriptors. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#include "fixture.h"
#include "must.h"
#include "os/clock.h"
#include "sizes.h"
#include "suite.h"
#include "tmpdir.h"

/*
 * Limits of keys, values and batches.
 */

#define DEFAULT_VALUE_BYTES_MAX MIB(16)

/* Returns `size` times the letter x. The bytes stay valid, because later calls write the same. */
static struct varve_slice x_bytes(size_t size)
{
    static char bytes[DEFAULT_VALUE_BYTES_MAX + 1];
    must(size <= sizeof bytes);
    memset(bytes, 'x', size);
    return varve_slice_of(bytes, size);
}

static void open_with_default_options(struct fixture *f)
{
    fixture_prepare(f);
    varve_options_init(&f->options);
    fixture_open(f);
}

TEST(empty_key_and_oversized_key_or_value_are_refused_and_use_no_revision)
{
    const struct varve_slice empty = varve_slice_of(NULL, 0), one_byte = x_bytes(1);
    struct fixture f;
    struct varve_value value = {0};
    uint64_t revision_before = 0, revision_after = 0;
    open_with_default_options(&f);
    ck_ok(varve_put(f.db, one_byte, one_byte, VARVE_SYNC_OFF, &revision_before));

    ck_status(varve_put(f.db, empty, one_byte, VARVE_SYNC_OFF, NULL), VARVE_INVALID);
    ck_status(varve_delete(f.db, empty, VARVE_SYNC_OFF, NULL), VARVE_INVALID);
    ck_status(varve_get(f.db, empty, NULL, &value), VARVE_INVALID);
    ck_status(varve_put(f.db, x_bytes(VARVE_KEY_BYTES_MAX + 1), one_byte, VARVE_SYNC_OFF, NULL),
              VARVE_TOO_LARGE);
    ck_status(varve_put(f.db, one_byte, x_bytes(DEFAULT_VALUE_BYTES_MAX + 1), VARVE_SYNC_OFF, NULL),
              VARVE_TOO_LARGE);

    ck_ok(varve_put(f.db, one_byte, one_byte, VARVE_SYNC_OFF, &revision_after));
    ck_assert_uint_eq(revision_after, revision_before + 1);
    fixture_close_and_deinit(&f);
}

static void expect_get(struct varve_db *db, struct varve_slice key, struct varve_slice expected)
{
    struct varve_value value = {0};
    ck_ok(varve_get(db, key, NULL, &value));
    ck_slice_eq(value.data, expected);
    varve_value_release(&value);
}

TEST(largest_key_and_value_are_read_from_memtable_table_and_reopened_store)
{
    const struct varve_slice largest_key = x_bytes(VARVE_KEY_BYTES_MAX);
    const struct varve_slice largest_value = x_bytes(DEFAULT_VALUE_BYTES_MAX);
    const struct varve_slice short_key = varve_slice_str("l"), empty = varve_slice_of(NULL, 0);
    struct fixture f;
    open_with_default_options(&f);

    ck_ok(varve_put(f.db, largest_key, empty, VARVE_SYNC_OFF, NULL));
    ck_ok(varve_put(f.db, short_key, largest_value, VARVE_SYNC_OFF, NULL));
    expect_get(f.db, largest_key, empty);
    expect_get(f.db, short_key, largest_value);

    rig_flush(f.db);
    expect_get(f.db, largest_key, empty);
    expect_get(f.db, short_key, largest_value);

    fixture_kill(&f);
    fixture_open(&f);
    expect_get(f.db, largest_key, empty);
    expect_get(f.db, short_key, largest_value);
    fixture_close_and_deinit(&f);
}

static void ignore_results(struct varve_write_receiver *receiver, struct varve_write_request *list)
{
    (void)receiver;
    (void)list;
}

TEST(write_of_an_empty_batch_commits_nothing_and_returns_the_current_revision)
{
    struct fixture f;
    struct varve_batch *empty_batch = NULL;
    fixture_open_new_store(&f);
    rig_put(f.db, "a", "revision 1", VARVE_SYNC_OFF);
    ck_ok(varve_batch_new(&empty_batch));

    uint64_t revision = 0;
    ck_ok(varve_write(f.db, empty_batch, VARVE_SYNC_ON, &revision));

    ck_assert_uint_eq(revision, 1);
    varve_batch_free(empty_batch);
    fixture_close_and_deinit(&f);
}

TEST(asynchronous_write_needs_a_receiver_and_a_batch_that_is_not_empty)
{
    struct fixture f;
    struct varve_write_receiver receiver = {.deliver = ignore_results};
    struct varve_batch *batch = NULL;
    fixture_open_new_store(&f);
    ck_ok(varve_batch_new(&batch));
    struct varve_write_request with_empty_batch = {.batch = batch, .receiver = &receiver};
    struct varve_write_request without_batch = {.receiver = &receiver};
    struct varve_write_request without_receiver = {.batch = batch};

    ck_status(varve_write_async(f.db, &with_empty_batch), VARVE_INVALID);
    ck_status(varve_write_async(f.db, &without_batch), VARVE_INVALID);
    ck_ok(varve_batch_put(batch, varve_slice_str("a"), varve_slice_str("1")));
    ck_status(varve_write_async(f.db, &without_receiver), VARVE_INVALID);

    varve_batch_free(batch);
    fixture_close_and_deinit(&f);
}

TEST(batch_stays_unchanged_and_usable_after_it_has_refused_an_operation)
{
    struct fixture f;
    struct varve_batch *batch = NULL;
    fixture_open_new_store(&f);
    ck_ok(varve_batch_new(&batch));
    ck_ok(varve_batch_put(batch, varve_slice_str("b"), varve_slice_str("1")));

    const struct varve_slice empty_key = varve_slice_of(NULL, 0);
    ck_status(varve_batch_put(batch, empty_key, varve_slice_str("1")), VARVE_INVALID);

    uint64_t revision = 0;
    ck_assert_uint_eq(varve_batch_count(batch), 1);
    ck_ok(varve_write(f.db, batch, VARVE_SYNC_OFF, &revision));
    ck_assert_uint_eq(revision, 1); /* the store's first commit */
    rig_expect_value(f.db, "b", "1");
    varve_batch_free(batch);
    fixture_close_and_deinit(&f);
}

TEST(batch_above_max_batch_bytes_is_refused_as_a_whole)
{
    const struct varve_slice over_half_the_limit = x_bytes(40000);
    struct fixture f;
    struct varve_batch *batch = NULL;
    fixture_prepare(&f);
    f.options.max_batch_bytes = KIB(64);
    fixture_open(&f);
    ck_ok(varve_batch_new(&batch));
    ck_ok(varve_batch_put(batch, varve_slice_str("c"), over_half_the_limit));
    ck_ok(varve_batch_put(batch, varve_slice_str("d"), over_half_the_limit));

    struct varve_write_receiver receiver = {.deliver = ignore_results};
    struct varve_write_request request = {.batch = batch, .receiver = &receiver};
    ck_status(varve_write(f.db, batch, VARVE_SYNC_OFF, NULL), VARVE_TOO_LARGE);
    ck_status(varve_write_async(f.db, &request), VARVE_TOO_LARGE);

    rig_expect_absent(f.db, "c");
    varve_batch_free(batch);
    fixture_close_and_deinit(&f);
}

/*
 * Opening, closing and destroying.
 */

TEST(store_that_is_closing_refuses_writes_but_keeps_earlier_ones)
{
    struct fixture f;
    fixture_open_new_store(&f);
    rig_put(f.db, "earlier", "1", VARVE_SYNC_OFF);

    commit_stop(&f.db->commit); /* the first step of varve_close */
    ck_status(varve_put(f.db, varve_slice_str("late"), varve_slice_str("2"), VARVE_SYNC_OFF, NULL),
              VARVE_CLOSED);

    rig_expect_value(f.db, "earlier", "1");
    fixture_close(&f);
    fixture_open(&f);
    rig_expect_value(f.db, "earlier", "1");
    rig_expect_absent(f.db, "late");
    fixture_deinit(&f);
}

TEST(close_accepts_null)
{
    ck_ok(varve_close(NULL));
}

/* Returns the status of the open. Checks that a failure comes with an explanation. */
static enum varve_status try_open_and_close(const char *path, const struct varve_options *options)
{
    struct varve_db *db = NULL;
    struct varve_error error = {0};
    enum varve_status status = varve_open(path, options, &db, &error);
    if (status == VARVE_OK)
        ck_ok(varve_close(db));
    else
        ck_assert(error.status == status && error.text[0] != '\0');
    return status;
}

static void make_empty_file(const char *path)
{
    FILE *file = fopen(path, "w");
    must(file != NULL && fclose(file) == 0);
}

static bool exists(const char *path)
{
    return access(path, F_OK) == 0;
}

TEST(open_refuses_a_path_that_is_empty_is_a_file_or_has_no_parent)
{
    struct tmpdir dir = {0};
    tmpdir_make(&dir);
    make_empty_file(tmpdir_path(&dir, "file"));

    ck_status(try_open_and_close("", NULL), VARVE_INVALID);
    ck_status(try_open_and_close(tmpdir_path(&dir, "file"), NULL), VARVE_INVALID);
    ck_status(try_open_and_close(tmpdir_path(&dir, "missing/store"), NULL), VARVE_NOT_FOUND);

    tmpdir_remove(&dir);
}

TEST(create_if_missing_and_error_if_exists_decide_whether_a_store_opens)
{
    struct tmpdir dir = {0};
    struct varve_options must_exist, must_be_new;
    tmpdir_make(&dir);
    const char *path = tmpdir_path(&dir, "store");
    varve_options_init(&must_exist);
    must_exist.create_if_missing = false;
    varve_options_init(&must_be_new);
    must_be_new.error_if_exists = true;

    ck_status(try_open_and_close(path, &must_exist), VARVE_NOT_FOUND);
    ck_assert(!exists(path));

    ck_ok(try_open_and_close(path, NULL)); /* the default options create it */
    ck_status(try_open_and_close(path, &must_be_new), VARVE_EXISTS);
    ck_ok(try_open_and_close(path, &must_exist));
    tmpdir_remove(&dir);
}

static bool is_locked_for_another_process(const char *path)
{
    const pid_t child = fork();
    must(child >= 0);
    if (child == 0) {
        struct varve_db *db = NULL;
        _exit(varve_open(path, NULL, &db, NULL) == VARVE_LOCKED ? EXIT_SUCCESS : EXIT_FAILURE);
    }
    int how = -1;
    must(waitpid(child, &how, 0) == child);
    return WIFEXITED(how) && WEXITSTATUS(how) == EXIT_SUCCESS;
}

/* The attempts in this process come first, because a failed attempt must not release the lock. */
TEST(open_store_is_locked_against_this_and_other_processes)
{
    struct tmpdir dir = {0};
    struct varve_db *db = NULL;
    struct varve_error error = {0};
    tmpdir_make(&dir);
    const char *path = tmpdir_path(&dir, "store");
    ck_ok(varve_open(path, NULL, &db, &error));

    ck_status(try_open_and_close(path, NULL), VARVE_LOCKED);
    ck_status(varve_destroy(path, &error), VARVE_LOCKED);
    ck_assert(is_locked_for_another_process(path));

    rig_put(db, "still", "working", VARVE_SYNC_ON);
    ck_ok(varve_close(db));
    tmpdir_remove(&dir);
}

TEST(destroy_removes_the_directory_and_then_finds_no_store)
{
    struct tmpdir dir = {0};
    struct varve_db *db = NULL;
    struct varve_error error = {0};
    tmpdir_make(&dir);
    const char *path = tmpdir_path(&dir, "store");
    ck_ok(varve_open(path, NULL, &db, &error));
    rig_put(db, "a", "1", VARVE_SYNC_ON);
    ck_ok(varve_close(db));

    ck_ok(varve_destroy(path, &error));

    ck_assert(!exists(path));
    ck_status(varve_destroy(path, &error), VARVE_NOT_FOUND);
    tmpdir_remove(&dir);
}

TEST(destroy_keeps_a_users_file_in_the_stores_directory)
{
    struct tmpdir dir = {0};
    tmpdir_make(&dir);
    ck_ok(try_open_and_close(tmpdir_path(&dir, "store"), NULL));
    make_empty_file(tmpdir_path(&dir, "store/notes.txt"));

    ck_ok(varve_destroy(tmpdir_path(&dir, "store"), NULL));

    ck_assert(exists(tmpdir_path(&dir, "store/notes.txt")));
    ck_assert(!exists(tmpdir_path(&dir, "store/CURRENT")));
    ck_ok(try_open_and_close(tmpdir_path(&dir, "store"), NULL)); /* a new store may share it */
    tmpdir_remove(&dir);
}

static void expect_invalid_and_named(const struct varve_options *options, const char *name)
{
    struct varve_error error = {0};
    ck_status(varve_options_check(options, &error), VARVE_INVALID);
    ck_assert_msg(strstr(error.text, name) != NULL, "%s is not in: %s", name, error.text);
}

TEST(options_check_refuses_an_invalid_option_and_names_it)
{
    const int unknown_enum_value = 77;
    struct varve_options defaults;
    varve_options_init(&defaults);
    ck_ok(varve_options_check(&defaults, NULL));

    struct varve_options options = defaults;
    options.max_memtables = 1; /* the minimum is 2 */
    expect_invalid_and_named(&options, "max_memtables");

    options = defaults;
    options.level0_stop = options.level0_trigger; /* it must be greater */
    expect_invalid_and_named(&options, "level0_stop");

    options = defaults;
    options.recovery_mode = (enum varve_recovery_mode)unknown_enum_value;
    expect_invalid_and_named(&options, "recovery_mode");

    options = defaults;
    options.compaction = (enum varve_compaction)unknown_enum_value;
    expect_invalid_and_named(&options, "compaction");
}

/*
 * Scarce resources.
 */

static const struct full_file {
    const char *name;
    const char *pattern;
    bool fails_in_caller; /* a flush creates the next WAL segment before it starts a job */
} full_files[] = {
    {"no space for a table", "*.sst", .fails_in_caller = false},
    {"no space for a WAL segment", "*.wal", .fails_in_caller = true},
    {"no space for the manifest", "man*", .fails_in_caller = false},
};

/* This store has real threads. No write prompts the recovery: if the threads do not notice the free
 * space, the test hangs. */
TEST_EACH(store_notices_by_itself_that_a_full_disk_has_space_again, full, full_files)
{
    struct fixture f;
    fixture_prepare(&f);
    fixture_add_faults(&f);
    ck_ok(db_open(RIG_STORE, &f.options, f.env, /* stepped */ false, &f.db, NULL));
    rig_put(f.db, "before", "1", VARVE_SYNC_ON);
    const struct fault_rule no_space = {.operations = FAULT_WRITE,
                                        .pattern = full->pattern,
                                        .nth_call = 1,
                                        .is_permanent = true,
                                        .status = VARVE_NO_SPACE};
    fault_env_set_rule(f.fault, &no_space);
    const enum varve_status flush_status = varve_flush(f.db, /* wait */ true);
    const struct varve_stats while_full = rig_stats(f.db);
    ck_assert_int_ne(flush_status, VARVE_OK);
    if (full->fails_in_caller)
        ck_status(flush_status, VARVE_NO_SPACE);
    ck_assert_int_eq(while_full.state, VARVE_STATE_NO_SPACE);
    ck_assert_str_ne(while_full.state_reason, "");
    rig_expect_value(f.db, "before", "1");

    fault_env_set_rule(f.fault, NULL);
    while (rig_stats(f.db).state != VARVE_STATE_OK)
        sleep_us(10000);

    rig_flush(f.db);
    rig_put(f.db, "after", "2", VARVE_SYNC_ON);
    fixture_close(&f);
    fixture_open(&f);
    rig_expect_value(f.db, "before", "1");
    rig_expect_value(f.db, "after", "2");
    fixture_close_and_deinit(&f);
}

TEST(store_with_more_tables_than_descriptors_leaves_a_quarter_to_the_program)
{
    const unsigned descriptors = 80, keys = 2 * descriptors;
    const struct varve_slice nearly_a_table = x_bytes(60000);
    struct tmpdir dir;
    struct rlimit usual_limit = {0};
    tmpdir_make(&dir);
    must(getrlimit(RLIMIT_NOFILE, &usual_limit) == 0);
    const struct rlimit low_limit = {.rlim_cur = descriptors, .rlim_max = usual_limit.rlim_max};
    must(setrlimit(RLIMIT_NOFILE, &low_limit) == 0);
    struct varve_options options;
    varve_options_init(&options);
    options.memtable_bytes = options.table_bytes = KIB(64);
    options.compression = options.compression_bottom = VARVE_COMPRESSION_NONE;
    options.block_cache_bytes = MIB(1);
    struct varve_db *db = NULL;
    ck_ok(varve_open(tmpdir_path(&dir, "store"), &options, &db, NULL));

    for (unsigned i = 0; i < keys; i++)
        ck_ok(varve_put(db, rig_key_slice(i), nearly_a_table, VARVE_SYNC_OFF, NULL));
    rig_compact_fully(db);
    for (unsigned i = 0; i < keys; i++)
        expect_get(db, rig_key_slice(i), nearly_a_table);

    const struct varve_stats stats = rig_stats(db);
    ck_assert_uint_ge(stats.tables, descriptors);
    ck_assert_uint_le(stats.tables_open, descriptors / 4 * 3);
    ck_ok(varve_close(db));
    must(setrlimit(RLIMIT_NOFILE, &usual_limit) == 0);
    tmpdir_remove(&dir);
}

/*
 * Memory limits.
 */

static uint64_t limit_of_256_mib(struct env *env)
{
    return MIB(256);
}

/* Sizes in MiB. In `set`, 0 leaves the default: memtables of 64, a cache of 256, and no budget. */
static const struct fitting {
    const char *name;
    struct store_sizes {
        size_t memtable, cache, budget;
    } set, expected;
} fittings[] = {
    {"defaults shrink", {0}, {.memtable = 128 / 8, .cache = 128 / 4, .budget = 128}},
    {"a memtable that is set stays",
     {.memtable = 32},
     {.memtable = 32, .cache = 32, .budget = 128}},
    {"a cache that is set stays", {.cache = 64}, {.memtable = 16, .cache = 64, .budget = 128}},
    {"the budget grows to hold the cache and two memtables",
     {.cache = 120},
     {.memtable = 16, .cache = 120, .budget = 120 + 2 * 16}},
    {"a budget that is set stops all shrinking",
     {.budget = 500},
     {.memtable = 64, .cache = 256, .budget = 500}},
    {"a size above its default stops all shrinking",
     {.memtable = 128},
     {.memtable = 128, .cache = 256, .budget = 0}},
};

/* The default sizes would get a process killed in a small container. There the store's budget is
 * half of the limit. A memtable gets an eighth of that budget, and the cache a quarter. */
TEST_EACH(opening_shrinks_only_default_sizes_to_the_memory_limit, fitting, fittings)
{
    struct fixture f;
    fixture_prepare(&f);
    fixture_add_clock(&f); /* makes f.ops available */
    f.ops->memory_limit = limit_of_256_mib;
    varve_options_init(&f.options);
    if (fitting->set.memtable != 0)
        f.options.memtable_bytes = MIB(fitting->set.memtable);
    if (fitting->set.cache != 0)
        f.options.block_cache_bytes = MIB(fitting->set.cache);
    f.options.memory_budget_bytes = MIB(fitting->set.budget);

    fixture_open(&f);

    const struct varve_options *used = &f.db->core.options;
    ck_assert_uint_eq(used->memtable_bytes, MIB(fitting->expected.memtable));
    ck_assert_uint_eq(used->block_cache_bytes, MIB(fitting->expected.cache));
    ck_assert_uint_eq(used->memory_budget_bytes, MIB(fitting->expected.budget));
    fixture_close_and_deinit(&f);
}

/* A simulation has to run the same way on every machine. */
TEST(only_the_real_environment_has_a_memory_limit)
{
    struct fixture f;
    fixture_prepare(&f);

    const uint64_t simulated = env_memory_limit(f.env), real = env_memory_limit(env_posix());

    ck_assert(simulated == UINT64_MAX);
    ck_assert(real < UINT64_MAX); /* without a cgroup, it is the memory of the machine */
    fixture_deinit(&f);
}
