/* Tests a store's limits, errors and options. Also tests that a running store recovers by itself
 * from a full disk, and that it works with few file descriptors. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#include "crash_env.h"
#include "fault_env.h"
#include "fixture.h"
#include "must.h"
#include "sizes.h"
#include "store_rig.h"
#include "suite.h"
#include "tmpdir.h"

static struct varve_slice bytes_make(void *memory, size_t size)
{
    memset(memory, 'x', size);
    return varve_slice_of(memory, size);
}

TEST(sizes_of_keys_and_values)
{
    struct crash_env *crash = crash_env_new(1);
    struct varve_options options;
    varve_options_init(&options);
    struct varve_db *db = rig_open(crash_env_env(crash), &options);
    uint8_t key[VARVE_KEY_BYTES_MAX + 1];
    uint8_t *large = must_calloc(1, (16u << 20) + 1);
    struct varve_value value = {0};
    struct varve_slice small = varve_slice_str("v"), empty = varve_slice_of(NULL, 0);
    uint64_t before = 0, after = 0;

    ck_assert_int_eq(varve_put(db, bytes_make(key, 1), small, VARVE_SYNC_OFF, &before), VARVE_OK);
    ck_assert_int_eq(varve_put(db, empty, small, VARVE_SYNC_OFF, NULL), VARVE_INVALID);
    ck_assert_int_eq(varve_delete(db, empty, VARVE_SYNC_OFF, NULL), VARVE_INVALID);
    ck_assert_int_eq(varve_get(db, empty, NULL, &value), VARVE_INVALID);
    ck_assert_int_eq(varve_put(db, bytes_make(key, 4097), small, VARVE_SYNC_OFF, NULL),
                     VARVE_TOO_LARGE);
    ck_assert_int_eq(varve_put(db, varve_slice_str("l"), bytes_make(large, (16u << 20) + 1),
                               VARVE_SYNC_OFF, NULL),
                     VARVE_TOO_LARGE);
    ck_assert_int_eq(varve_put(db, bytes_make(key, 4096), empty, VARVE_SYNC_OFF, &after), VARVE_OK);
    ck_assert_uint_eq(after, before + 1);
    ck_assert_int_eq(
        varve_put(db, varve_slice_str("l"), bytes_make(large, 16u << 20), VARVE_SYNC_OFF, NULL),
        VARVE_OK);
    for (int round = 0; round < 3; round++) { /* reads the memtable, a table, the reopened store */
        ck_assert_int_eq(varve_get(db, bytes_make(key, 4096), NULL, &value), VARVE_OK);
        ck_assert_uint_eq(value.data.size, 0);
        varve_value_release(&value);
        ck_assert_int_eq(varve_get(db, varve_slice_str("l"), NULL, &value), VARVE_OK);
        ck_assert(varve_slice_compare(value.data, varve_slice_of(large, 16u << 20)) == 0);
        varve_value_release(&value);
        if (round == 0)
            rig_flush(db);
        if (round == 1) {
            db_abandon(db);
            db = rig_open(crash_env_env(crash), &options);
        }
    }
    ck_assert_int_eq(varve_close(db), VARVE_OK);
    crash_env_free(crash);
    free(large);
}

static void ignore(struct varve_write_receiver *receiver, struct varve_write_request *list)
{
    (void)receiver;
    (void)list;
}

TEST(invalid_batches_are_rejected)
{
    struct crash_env *crash = crash_env_new(1);
    struct varve_options options;
    struct varve_batch *batch = NULL;
    struct varve_write_receiver receiver = {.deliver = ignore};
    uint64_t revision = 0;
    uint8_t large[40000];
    rig_options(&options);
    options.max_batch_bytes = 64 << 10;
    struct varve_db *db = rig_open(crash_env_env(crash), &options);
    ck_assert_int_eq(varve_batch_new(&batch), VARVE_OK);
    struct varve_write_request request = {.batch = batch, .receiver = &receiver};

    rig_put(db, "a", "1", VARVE_SYNC_OFF);
    ck_assert_int_eq(varve_write(db, batch, VARVE_SYNC_ON, &revision), VARVE_OK);
    ck_assert_uint_eq(revision, 1);
    ck_assert_int_eq(varve_write_async(db, &request), VARVE_INVALID);
    request.batch = NULL;
    ck_assert_int_eq(varve_write_async(db, &request), VARVE_INVALID);
    request.batch = batch;
    request.receiver = NULL;
    ck_assert_int_eq(varve_write_async(db, &request), VARVE_INVALID);
    request.receiver = &receiver;

    /* A refused operation does not change the batch. */
    ck_assert_int_eq(varve_batch_put(batch, varve_slice_str("b"), varve_slice_str("1")), VARVE_OK);
    ck_assert_int_eq(varve_batch_put(batch, varve_slice_of(NULL, 0), varve_slice_str("1")),
                     VARVE_INVALID);
    ck_assert_uint_eq(varve_batch_count(batch), 1);
    ck_assert_int_eq(varve_write(db, batch, VARVE_SYNC_OFF, &revision), VARVE_OK);
    ck_assert_uint_eq(revision, 2);

    ck_assert_int_eq(varve_batch_put(batch, varve_slice_str("c"), bytes_make(large, sizeof large)),
                     VARVE_OK);
    ck_assert_int_eq(varve_batch_put(batch, varve_slice_str("d"), bytes_make(large, sizeof large)),
                     VARVE_OK);
    ck_assert_int_eq(varve_write(db, batch, VARVE_SYNC_OFF, NULL), VARVE_TOO_LARGE);
    ck_assert_int_eq(varve_write_async(db, &request), VARVE_TOO_LARGE);
    rig_expect_absent(db, "c");
    varve_batch_free(batch);
    ck_assert_int_eq(varve_close(db), VARVE_OK);
    crash_env_free(crash);
}

TEST(closing_store_refuses_writes)
{
    struct crash_env *crash = crash_env_new(1);
    struct varve_db *db = rig_open(crash_env_env(crash), NULL);
    rig_put(db, "a", "1", VARVE_SYNC_OFF);
    commit_stop(&db->commit); /* the first step of closing */
    ck_assert_int_eq(
        varve_put(db, varve_slice_str("b"), varve_slice_str("2"), VARVE_SYNC_OFF, NULL),
        VARVE_CLOSED);
    rig_expect_value(db, "a", "1");
    ck_assert_int_eq(varve_close(db), VARVE_OK);
    ck_assert_int_eq(varve_close(NULL), VARVE_OK);
    db = rig_open(crash_env_env(crash), NULL);
    rig_expect_value(db, "a", "1");
    rig_expect_absent(db, "b");
    db_abandon(db);
    crash_env_free(crash);
}

static enum varve_status try_open(const char *path, const struct varve_options *options)
{
    struct varve_db *db = NULL;
    struct varve_error error = {0};
    enum varve_status status = varve_open(path, options, &db, &error);
    if (status == VARVE_OK)
        ck_assert_int_eq(varve_close(db), VARVE_OK);
    else
        ck_assert(error.status == status && error.text[0] != '\0');
    return status;
}

TEST(options_of_opening)
{
    struct tmpdir dir = {0};
    struct varve_options options;
    struct varve_error error = {0};
    struct varve_db *db = NULL;
    tmpdir_make(&dir);
    const char *path = tmpdir_path(&dir, "store");

    varve_options_init(&options);
    options.create_if_missing = false;
    ck_assert_int_eq(try_open(path, &options), VARVE_NOT_FOUND);
    ck_assert_int_ne(access(path, F_OK), 0);
    ck_assert_int_eq(try_open(tmpdir_path(&dir, "no/store"), NULL), VARVE_NOT_FOUND);
    ck_assert_int_eq(try_open("", NULL), VARVE_INVALID);
    FILE *file = fopen(tmpdir_path(&dir, "file"), "w");
    must(file != NULL && fclose(file) == 0);
    ck_assert_int_eq(try_open(tmpdir_path(&dir, "file"), NULL), VARVE_INVALID);

    ck_assert_int_eq(varve_open(path, NULL, &db, &error), VARVE_OK);
    ck_assert_int_eq(try_open(path, NULL), VARVE_LOCKED);
    ck_assert_int_eq(varve_destroy(path, &error), VARVE_LOCKED);
    pid_t child = fork();
    must(child >= 0);
    if (child == 0) {
        struct varve_db *other = NULL;
        _exit(varve_open(path, NULL, &other, NULL) == VARVE_LOCKED ? 0 : 1);
    }
    int how = -1;
    must(waitpid(child, &how, 0) == child);
    ck_assert(WIFEXITED(how) && WEXITSTATUS(how) == 0);
    rig_put(db, "a", "1", VARVE_SYNC_ON);
    ck_assert_int_eq(varve_close(db), VARVE_OK);

    options.create_if_missing = true;
    options.error_if_exists = true;
    ck_assert_int_eq(try_open(path, &options), VARVE_EXISTS);
    options.error_if_exists = false;
    options.create_if_missing = false;
    ck_assert_int_eq(try_open(path, &options), VARVE_OK);
    ck_assert_int_eq(varve_destroy(path, &error), VARVE_OK);
    ck_assert_int_ne(access(path, F_OK), 0);
    ck_assert_int_eq(varve_destroy(path, &error), VARVE_NOT_FOUND);
    tmpdir_remove(&dir);
}

/* Destroying a store does not remove unrelated files. */
TEST(destroy_keeps_unrelated_files)
{
    struct tmpdir dir = {0};
    tmpdir_make(&dir);
    const char *path = tmpdir_path(&dir, "store");
    ck_assert_int_eq(try_open(path, NULL), VARVE_OK);
    FILE *file = fopen(tmpdir_path(&dir, "store/notes.txt"), "w");
    must(file != NULL && fclose(file) == 0);
    ck_assert_int_eq(varve_destroy(path, NULL), VARVE_OK);
    ck_assert_int_eq(access(tmpdir_path(&dir, "store/notes.txt"), F_OK), 0);
    ck_assert_int_ne(access(tmpdir_path(&dir, "store/CURRENT"), F_OK), 0);
    ck_assert_int_eq(try_open(path, NULL), VARVE_OK);
    tmpdir_remove(&dir);
}

TEST(options_out_of_range_are_rejected)
{
    struct varve_options options;
    struct varve_error error = {0};
    varve_options_init(&options);
    ck_assert_int_eq(varve_options_check(&options, &error), VARVE_OK);
    options.max_memtables = 1;
    ck_assert_int_eq(varve_options_check(&options, &error), VARVE_INVALID);
    ck_assert_ptr_nonnull(strstr(error.text, "max_memtables"));
    varve_options_init(&options);
    options.level0_stop = options.level0_trigger;
    ck_assert_int_eq(varve_options_check(&options, &error), VARVE_INVALID);
    ck_assert_ptr_nonnull(strstr(error.text, "level0_stop"));
    varve_options_init(&options);
    options.recovery_mode = (enum varve_recovery_mode)77;
    ck_assert_int_eq(varve_options_check(&options, &error), VARVE_INVALID);
    varve_options_init(&options);
    options.compaction = (enum varve_compaction)77;
    ck_assert_int_eq(varve_options_check(&options, &error), VARVE_INVALID);
}

TEST(statistics_are_plausible)
{
    struct crash_env *crash = crash_env_new(1);
    struct varve_db *db = rig_open(crash_env_env(crash), NULL);
    struct varve_latency_stats latency = {0};
    rig_put(db, "a", "12345", VARVE_SYNC_ON);
    rig_put(db, "b", "1", VARVE_SYNC_OFF);
    ck_assert_int_eq(varve_delete(db, varve_slice_str("b"), VARVE_SYNC_OFF, NULL), VARVE_OK);
    rig_expect_value(db, "a", "12345");
    rig_expect_absent(db, "b");
    struct varve_stats stats = rig_stats(db);
    ck_assert_uint_eq(stats.revision, 3);
    ck_assert_uint_eq(stats.puts, 2);
    ck_assert_uint_eq(stats.deletes, 1);
    ck_assert_uint_eq(stats.gets, 2);
    ck_assert_uint_eq(stats.gets_found, 1);
    ck_assert_uint_eq(stats.user_write_bytes, 6 + 2 + 1);
    ck_assert_uint_eq(stats.memtable_entries, 3);
    ck_assert_uint_eq(stats.wal_groups, 3);
    ck_assert_uint_eq(stats.wal_syncs, 1);
    rig_flush(db);
    stats = rig_stats(db);
    ck_assert_uint_eq(stats.memtable_entries, 0);
    ck_assert_uint_eq(stats.flushes, 1);
    ck_assert_uint_eq(stats.tables, 1);
    ck_assert_uint_eq(stats.table_bytes, stats.flush_bytes);
    varve_latency_read(db, VARVE_LATENCY_SYNC, &latency);
    ck_assert_uint_ge(latency.count, 1);
    ck_assert_int_eq(varve_close(db), VARVE_OK);
    crash_env_free(crash);
}

/* The disk is full during flushes, and then has space again. The store notices that by itself. */
TEST_LOOP(store_with_threads_recovers_from_a_full_disk, 0, 3)
{
    struct crash_env *crash = crash_env_new(1);
    struct fault_env *fault = fault_env_new(crash_env_env(crash));
    struct varve_options options;
    struct varve_db *db = NULL;
    rig_options(&options);
    ck_assert_int_eq(db_open(RIG_STORE, &options, fault_env_env(fault), false, &db, NULL),
                     VARVE_OK);
    const struct fault_rule rule = {.operations = FAULT_WRITE,
                                    .pattern = _i == 0   ? "*.sst"
                                               : _i == 1 ? "*.wal"
                                                         : "man*",
                                    .nth_call = 1,
                                    .is_permanent = true,
                                    .status = VARVE_NO_SPACE};
    rig_put(db, "a", "1", VARVE_SYNC_ON);
    fault_env_set_rule(fault, &rule);
    enum varve_status status = varve_flush(db, true);
    if (_i == 1) /* creating a new segment fails */
        ck_assert_int_eq(status, VARVE_NO_SPACE);
    struct varve_stats stats = rig_stats(db);
    ck_assert_int_ne(status, VARVE_OK);
    ck_assert_int_eq(stats.state, VARVE_STATE_NO_SPACE);
    ck_assert_int_ne(stats.state_reason[0], '\0');
    rig_expect_value(db, "a", "1");
    fault_env_set_rule(fault, NULL);
    /* The store must recover without any write. If it does not, the test times out. */
    while (stats.state != VARVE_STATE_OK) {
        const struct timespec pause = {.tv_nsec = 10000000};
        nanosleep(&pause, NULL);
        stats = rig_stats(db);
    }
    rig_flush(db);
    rig_put(db, "b", "2", VARVE_SYNC_ON);
    ck_assert_int_eq(varve_close(db), VARVE_OK);
    db = rig_open(crash_env_env(crash), &options);
    rig_expect_value(db, "a", "1");
    rig_expect_value(db, "b", "2");
    ck_assert_int_eq(varve_close(db), VARVE_OK);
    fault_env_free(fault);
    crash_env_free(crash);
}

#define DESCRIPTORS 80u
#define TABLES_MIN DESCRIPTORS

/* Puts a value that nearly fills a table of the minimum size. */
static void put_table(struct varve_db *db, unsigned i)
{
    static const char value[60000];
    char key[16];
    snprintf(key, sizeof key, "k%04u", i);
    ck_assert_int_eq(varve_put(db, varve_slice_str(key), varve_slice_of(value, sizeof value),
                               VARVE_SYNC_OFF, NULL),
                     VARVE_OK);
}

static void get_table(struct varve_db *db, unsigned i)
{
    char key[16];
    struct varve_value value = {0};
    snprintf(key, sizeof key, "k%04u", i);
    ck_assert_int_eq(varve_get(db, varve_slice_str(key), NULL, &value), VARVE_OK);
    ck_assert_uint_eq(value.data.size, 60000);
    varve_value_release(&value);
}

/* There are more tables than file descriptors. The store leaves some descriptors to the rest of the
 * process. */
TEST(few_descriptors)
{
    struct tmpdir dir;
    struct rlimit before = {0};
    struct varve_options options;
    struct varve_db *db = NULL;
    tmpdir_make(&dir);
    must(getrlimit(RLIMIT_NOFILE, &before) == 0);
    const struct rlimit few = {.rlim_cur = DESCRIPTORS, .rlim_max = before.rlim_max};
    must(setrlimit(RLIMIT_NOFILE, &few) == 0);
    varve_options_init(&options);
    options.memtable_bytes = options.table_bytes = 64 << 10;
    options.compression = options.compression_bottom = VARVE_COMPRESSION_NONE;
    options.block_cache_bytes = 1 << 20;
    ck_assert_int_eq(varve_open(tmpdir_path(&dir, "store"), &options, &db, NULL), VARVE_OK);
    for (unsigned i = 0; i < 2 * TABLES_MIN; i++)
        put_table(db, i);
    rig_compact_fully(db);
    for (unsigned i = 0; i < 2 * TABLES_MIN; i++)
        get_table(db, i);
    struct varve_stats stats = rig_stats(db);
    ck_assert_uint_ge(stats.tables, TABLES_MIN);
    ck_assert_uint_le(stats.tables_open, DESCRIPTORS / 4 * 3);
    ck_assert_int_eq(varve_close(db), VARVE_OK);
    must(setrlimit(RLIMIT_NOFILE, &before) == 0);
    tmpdir_remove(&dir);
}

/* Memory limits */

static uint64_t limit_of_256_mib(struct env *env)
{
    return MIB(256);
}

/* Sizes in MiB. In `set`, 0 leaves the default: memtables of 64, a cache of 256, and no budget. */
static const struct fitting {
    struct store_sizes {
        size_t memtable, cache, budget;
    } set, expected;
} fittings[] = {
    /* The store gets half of the limit; a memtable an eighth of that, and the cache a quarter. */
    {{0, 0, 0}, {16, 32, 128}},
    /* A size that is set stays, although it is above its part. The other one still shrinks. */
    {{32, 0, 0}, {32, 32, 128}},
    {{0, 64, 0}, {16, 64, 128}},
    /* The budget grows to what such sizes need: the cache and two memtables. */
    {{0, 120, 0}, {16, 120, 120 + 2 * 16}},
    /* A budget, or a size above its default, leaves all sizes to the caller. */
    {{0, 0, 500}, {64, 256, 500}},
    {{128, 0, 0}, {128, 256, 0}},
};

TEST_LOOP(opening_shrinks_only_default_sizes_to_the_memory_limit, 0, ARRAY_COUNT(fittings))
{
    const struct store_sizes *set = &fittings[_i].set, *expected = &fittings[_i].expected;
    struct fixture f;
    fixture_prepare(&f);
    fixture_add_clock(&f);
    f.ops->memory_limit = limit_of_256_mib;
    varve_options_init(&f.options);
    if (set->memtable != 0)
        f.options.memtable_bytes = MIB(set->memtable);
    if (set->cache != 0)
        f.options.block_cache_bytes = MIB(set->cache);
    f.options.memory_budget_bytes = MIB(set->budget);

    fixture_open(&f);

    const struct varve_options *used = &f.db->core.options;
    ck_assert_uint_eq(used->memtable_bytes, MIB(expected->memtable));
    ck_assert_uint_eq(used->block_cache_bytes, MIB(expected->cache));
    ck_assert_uint_eq(used->memory_budget_bytes, MIB(expected->budget));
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
