/*
 * Tests stores that share an environment. Its limits apply to all stores together, their data stays
 * separate, and no store blocks another. The stores run with the fewest workers allowed, on disks
 * in memory. If a test hangs, SIGALRM ends the program.
 */
#include <dirent.h>
#include <pthread.h>
#include <stdio.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

#include "crash_env.h"
#include "engine/shared.h"
#include "fault_env.h"
#include "must.h"
#include "store_rig.h"
#include "suite.h"

#define STORES 40u
#define LIMIT_BYTES ((size_t)1 << 20) /* the limit for memtables, and for the cache */
#define TABLES_MAX 16u
#define VALUE_BYTES 1000u
#define DEADLINE_S 120u

#define AWAIT(condition)                                                                           \
    while (!(condition))                                                                           \
    sleep_us(200)

static struct store {
    struct varve_write_receiver receiver; /* must be first */
    struct crash_env *disk;
    struct fault_env *fault;
    struct varve_db *db;
    unsigned keys;
    atomic_bool delivered;
} stores[STORES];
static struct varve_options options;
static atomic_bool disks_hang;

static void deliver(struct varve_write_receiver *receiver, struct varve_write_request *list)
{
    must_ok(list->status);
    ((struct store *)(void *)receiver)->delivered = true;
}

static void setup(void)
{
    const struct varve_shared_options least = {.workers = 2,
                                               .compaction_workers = 2,
                                               .memtable_bytes = LIMIT_BYTES,
                                               .block_cache_bytes = LIMIT_BYTES,
                                               .max_open_tables = TABLES_MAX};
    alarm(DEADLINE_S);
    varve_options_init(&options);
    options.max_memtables = 2;
    options.compaction_workers = 4;
    must_ok(varve_shared_new(&least, &options.shared, NULL));
    for (struct store *s = stores; s < stores + STORES; s++) {
        *s = (struct store){.receiver = {.deliver = deliver}, .disk = crash_env_new(1)};
        s->fault = fault_env_new(crash_env_env(s->disk));
    }
}

static void store_open(struct store *s)
{
    must_ok(db_open(RIG_STORE, &options, fault_env_env(s->fault), false, &s->db, NULL));
}

static void store_close(struct store *s)
{
    must_ok(varve_close(s->db));
    must(fault_env_handles(s->fault) == 0);
    s->db = NULL;
}

/* Releases the shared environment before closing the stores, to test that they keep it alive. */
static void teardown(void)
{
    varve_shared_release(options.shared);
    for (struct store *s = stores; s < stores + STORES; s++) {
        store_close(s);
        fault_env_free(s->fault);
        crash_env_free(s->disk);
    }
}

static struct varve_shared_stats usage(void)
{
    struct varve_shared_stats stats;
    varve_shared_stats_read(options.shared, &stats);
    return stats;
}

/* Puts `keys` more keys. All stores get the same keys, file ids and block offsets, but different
 * values. */
static void fill(struct store *s, unsigned keys, size_t value_bytes)
{
    char *value = memset(must_calloc(1, value_bytes), (int)(s - stores), value_bytes);
    for (; keys > 0; keys--, s->keys++)
        must_ok(varve_put(s->db, varve_slice_of(&s->keys, sizeof s->keys),
                          varve_slice_of(value, value_bytes), VARVE_SYNC_OFF, NULL));
    free(value);
}

static void verify(const struct store *s)
{
    for (unsigned key = 0; key < s->keys; key++) {
        struct varve_value value = {0};
        must_ok(varve_get(s->db, varve_slice_of(&key, sizeof key), NULL, &value));
        must(*(const char *)value.data.data == s - stores);
        varve_value_release(&value);
    }
}

static void async_begin(struct store *s, struct varve_write_request *request)
{
    *request = (struct varve_write_request){.receiver = &s->receiver, .sync = VARVE_SYNC_ON};
    s->delivered = false;
    must_ok(varve_batch_new(&request->batch));
    must_ok(varve_batch_put(request->batch, varve_slice_str("async"), varve_slice_str("value")));
    must_ok(varve_write_async(s->db, request));
}

static void async_end(struct store *s, struct varve_write_request *request)
{
    AWAIT(s->delivered);
    varve_batch_free(request->batch);
}

/* Runs a workload that uses every kind of background thread and exceeds the memory limit. */
static void *store_exercise(void *context)
{
    struct store *s = context;
    struct varve_write_request request;
    for (unsigned round = 0; round < 3; round++) {
        store_open(s);
        async_begin(s, &request);
        fill(s, 400, VALUE_BYTES);
        async_end(s, &request);
        must_ok(varve_compact(s->db, round == 1));
        verify(s);
        store_close(s);
    }
    return NULL;
}

static size_t thread_count(void)
{
    size_t count = 0;
    DIR *dir = opendir("/proc/self/task");
    must(dir != NULL);
    while (readdir(dir) != NULL)
        count++;
    closedir(dir);
    return count;
}

TEST(threads_tables_and_blocks_are_bounded)
{
    const size_t threads = thread_count();
    for (struct store *s = stores; s < stores + STORES; s++) {
        struct varve_write_request request;
        store_open(s);
        async_begin(s, &request);
        async_end(s, &request);
        fill(s, 100, VALUE_BYTES);
        must_ok(varve_compact(s->db, true));
    }
    ck_assert_uint_eq(usage().stores, STORES);
    ck_assert_uint_le(thread_count(), threads + 3); /* three threads start on demand */
    for (struct store *s = stores; s < stores + STORES; s++) {
        verify(s);
        ck_assert_uint_le(usage().tables_open, TABLES_MAX);
        ck_assert_uint_le(usage().block_cache_bytes, LIMIT_BYTES);
    }
    ck_assert_uint_gt(usage().block_cache_bytes, LIMIT_BYTES / 2);
    ck_assert_uint_gt(usage().tables_open, TABLES_MAX / 2);
}

static uint64_t memtable_bytes_sum(void)
{
    uint64_t sum = 0;
    for (struct store *s = stores; s < stores + STORES; s++)
        sum += rig_stats(s->db).memory_memtable_bytes - SHARED_CHUNK_BYTES;
    return sum;
}

/*
 * Writes to each store in turn, then leaves it idle. If `_i` is 0, a store gets many small values.
 * Otherwise it gets one large value, which goes into an empty memtable.
 */
TEST_LOOP(memtables_are_bounded, 0, 2)
{
    const size_t value_bytes = _i == 0 ? 100 : 100000;
    for (struct store *s = stores; s < stores + STORES; s++)
        store_open(s);
    ck_assert_uint_eq(usage().memtable_bytes, 0);
    for (struct store *s = stores; s < stores + STORES; s++) {
        fill(s, _i == 0 ? 1200 : 1, value_bytes);
        ck_assert_uint_le(usage().memtable_bytes,
                          LIMIT_BYTES + 3 * (value_bytes + SHARED_CHUNK_BYTES));
    }
    for (struct store *s = stores; s < stores + STORES; s++)
        verify(s);
    AWAIT(usage().memtable_bytes == memtable_bytes_sum());
}

TEST(the_largest_memtable_is_flushed_for_others)
{
    for (struct store *s = stores; s < stores + 10; s++) {
        store_open(s);
        fill(s, s == stores + 1 ? 220 : 70, VALUE_BYTES);
    }
    AWAIT(rig_stats(stores[1].db).flushes == 1);
    ck_assert_uint_eq(rig_stats(stores[1].db).early_flushes, 1);
}

static void disk_wait(void *context)
{
    (void)context;
    AWAIT(!disks_hang);
}

static void disk_hang(struct store *s, unsigned operations, const char *pattern)
{
    disks_hang = true;
    fault_env_set_rule(s->fault, &(struct fault_rule){.operations = operations,
                                                      .pattern = pattern,
                                                      .at = 1,
                                                      .for_good = true,
                                                      .hook = disk_wait});
}

static void compaction_hang(struct store *s)
{
    store_open(s);
    disk_hang(s, FAULT_READ, "*.sst");
    fill(s, 10, VALUE_BYTES);
    must_ok(varve_compact(s->db, false));
    AWAIT(fault_env_chosen(s->fault) > 0);
}

static void *store_close_main(void *context)
{
    store_close(context);
    return NULL;
}

/* One store hangs in a compaction, a WAL seal, a flush, a commit and finally in close. Another
 * store must keep working. */
TEST(a_hanging_store_stops_no_other)
{
    struct store *s = stores;
    struct varve_write_request request;
    pthread_t closer;
    compaction_hang(s);
    fill(s, 200, VALUE_BYTES);
    AWAIT(atomic_load(&s->db->core.figures.next_allocated_bytes) > 0); /* next segment is ready */
    disk_hang(s, FAULT_SYNC, "*.wal");
    must_ok(varve_flush(s->db, false));
    async_begin(s, &request);
    must(pthread_create(&closer, NULL, store_close_main, s) == 0);
    store_exercise(&stores[1]);
    ck_assert(!s->delivered);
    disks_hang = false;
    async_end(s, &request);
    must(pthread_join(closer, NULL) == 0);
    store_open(s);
    verify(s);
}

TEST(a_close_waits_for_no_compaction_of_others)
{
    compaction_hang(&stores[0]);
    compaction_hang(&stores[1]);
    store_open(&stores[2]);
    fill(&stores[2], 10, VALUE_BYTES);
    must_ok(varve_compact(stores[2].db, false));
    store_close(&stores[2]);
    ck_assert_uint_eq(usage().stores, 2);
    disks_hang = false;
}

/*
 * Stores that cannot flush hold all memtable memory. A healthy store still makes progress, with
 * small memtables.
 */
TEST_LOOP(failed_stores_stop_no_other, 0, 3)
{
    const enum varve_status failures[] = {VARVE_IO, VARVE_NO_SPACE, VARVE_NO_FILES};
    const struct fault_rule rule = {.operations = FAULT_OPEN,
                                    .pattern = "*.sst",
                                    .at = 1,
                                    .for_good = true,
                                    .status = failures[_i]};
    struct store *s = stores;
    for (; usage().memtable_bytes <= LIMIT_BYTES; s++) {
        store_open(s);
        fault_env_set_rule(s->fault, &rule);
        fill(s, 1, 200000);
        ck_assert_int_ne(varve_flush(s->db, true), VARVE_OK);
    }
    const uint64_t held = usage().memtable_bytes;
    store_open(s);
    fill(s, 200, VALUE_BYTES);
    ck_assert_uint_le(usage().memtable_bytes, held + 4 * SHARED_CHUNK_BYTES);
    store_close(s);
    store_exercise(s);
    for (struct store *failed = stores; failed < s; failed++) {
        verify(failed);
        fault_env_set_rule(failed->fault, NULL);
        /* Nothing writes to this store, so only housekeeping can retry the flush. */
        AWAIT(rule.status == VARVE_IO || rig_stats(failed->db).flushes == 1);
        db_abandon(failed->db);
        failed->db = NULL;
    }
    ck_assert_uint_eq(usage().memtable_bytes, 0);
}

TEST(stores_open_work_and_close_concurrently)
{
    pthread_t threads[8];
    options.table_bytes = 64 << 10;
    for (size_t i = 0; i < 8; i++)
        must(pthread_create(&threads[i], NULL, store_exercise, &stores[i]) == 0);
    for (size_t i = 0; i < 8; i++)
        must(pthread_join(threads[i], NULL) == 0);
    ck_assert_uint_eq(usage().stores + usage().tables_open + usage().memtable_bytes, 0);
}

TEST(a_forked_child_is_refused)
{
    struct varve_db *db = NULL;
    int result = -1;
    const pid_t child = fork();
    if (child == 0) {
        alarm(DEADLINE_S);
        enum varve_status status =
            db_open(RIG_STORE, &options, fault_env_env(stores->fault), false, &db, NULL);
        varve_shared_release(options.shared);
        _exit(status != VARVE_CLOSED);
    }
    ck_assert_int_eq(waitpid(child, &result, 0), child);
    ck_assert_int_eq(result, 0);
    store_exercise(stores);
}

/* Fails the first file open or sync, then the second, and so on, until the store opens. */
TEST(a_failed_open_leaves_nothing)
{
    struct fault_rule rule = {.operations = FAULT_OPEN | FAULT_SYNC, .status = VARVE_IO};
    do {
        ck_assert_uint_eq(usage().stores, 0);
        ck_assert_uint_eq(options.shared->references, 1);
        rule.at++;
        fault_env_set_rule(stores->fault, &rule);
    } while (db_open(RIG_STORE, &options, fault_env_env(stores->fault), false, &stores->db, NULL) !=
             VARVE_OK);
    fault_env_set_rule(stores->fault, NULL);
    ck_assert_uint_gt(rule.at, 3);
}

TEST(a_bad_option_is_named)
{
    struct varve_shared_options bad;
    struct varve_shared *shared = NULL;
    struct varve_error error;
    varve_shared_options_init(&bad);
    bad.compaction_workers = 1;
    ck_assert_int_eq(varve_shared_new(&bad, &shared, &error), VARVE_INVALID);
    ck_assert_ptr_nonnull(strstr(error.text, "compaction_workers"));
}

int main(void)
{
    return suite_run(setup, teardown);
}
