/*
 * Conditional writes: which state their conditions are checked against, that nothing is written if
 * a check fails, and that check and commit are atomic, across flushes and between threads.
 * Conditions within one commit group are tested in test_commit.c.
 */
#include <pthread.h>
#include <stdatomic.h>
#include <stdlib.h>

#include <varve/varve.h>

#include "crash_env.h"
#include "engine/db.h"
#include "must.h"
#include "suite.h"
#include "tmpdir.h"

#define THREADS 6
#define COUNTERS 3
#define INCREMENTS 400

static struct crash_env *crash;
static struct varve_db *db;
static struct varve_batch *batch;

static void store_open(void)
{
    struct varve_options options;
    varve_options_init(&options);
    options.memtable_bytes = 64 << 10;
    crash = crash_env_new(1);
    crash_env_set_wall_ms(crash, 1000000);
    must_ok(db_open("/store", &options, crash_env_env(crash), true, &db, NULL));
    must_ok(varve_batch_new(&batch));
}

static void store_close(void)
{
    varve_batch_free(batch);
    must_ok(varve_close(db));
    crash_env_free(crash);
}

static void check_add(const char *key, enum varve_check_kind kind, uint64_t revision)
{
    ck_assert_int_eq(varve_batch_check(batch, &(struct varve_check){.key = varve_slice_str(key),
                                                                    .kind = kind,
                                                                    .revisions = &revision,
                                                                    .revision_count = 1}),
                     VARVE_OK);
}

static enum varve_status put_if(const char *key, enum varve_check_kind kind, uint64_t revision,
                                uint64_t *ret_revision)
{
    varve_batch_clear(batch);
    check_add(key, kind, revision);
    ck_assert_int_eq(varve_batch_put(batch, varve_slice_str(key), varve_slice_str("v")), VARVE_OK);
    return varve_write(db, batch, VARVE_SYNC_OFF, ret_revision);
}

static void ignore_delivery(struct varve_write_receiver *receiver, struct varve_write_request *list)
{
}

/* A put of "k" by a caller that found it with `revision` when the store was at `since` or later. */
static enum varve_status put_after_read(uint64_t revision, uint64_t since)
{
    struct varve_write_request request = {
        .batch = batch, .receiver = &(struct varve_write_receiver){ignore_delivery}};
    const struct varve_slice key = varve_slice_str("k");
    varve_batch_clear(batch);
    must_ok(varve_batch_check(
        batch, &(struct varve_check){
                   .key = key, .revisions = &revision, .revision_count = 1, .read_since = since}));
    must_ok(varve_batch_put(batch, key, key));
    varve_write_async_list(db, &request);
    return request.status;
}

/* Bit 0: the key is written after the read. Bit 1: a range hides it. Bit 2: a flush follows. */
TEST_LOOP(reads_of_the_caller_are_validated, 0, 8)
{
    const struct varve_slice key = varve_slice_str("k");
    uint64_t since = 0, revision = 0;
    must_ok(varve_put(db, varve_slice_str("other"), key, VARVE_SYNC_OFF, &since));
    must_ok(varve_put(db, key, key, VARVE_SYNC_OFF, &revision));
    if ((_i & 1) != 0)
        must_ok(varve_put(db, key, key, VARVE_SYNC_OFF, NULL));
    if ((_i & 2) != 0) {
        must_ok(varve_batch_delete_range(batch, key, varve_slice_str("l")));
        must_ok(varve_write(db, batch, VARVE_SYNC_OFF, NULL));
    }
    if ((_i & 4) != 0)
        must_ok(varve_flush(db, true));
    ck_assert_int_eq(put_after_read(revision, revision), _i % 4 == 0 ? VARVE_OK : VARVE_CONFLICT);
    ck_assert_int_eq(put_after_read(revision, since), VARVE_CONFLICT);
}

TEST(create_replace_and_delete)
{
    uint64_t first = 0, second = 0, current = 99;
    ck_assert_int_eq(put_if("k", VARVE_CHECK_IS, 0, &first), VARVE_OK);
    ck_assert_int_eq(put_if("k", VARVE_CHECK_IS, 0, NULL), VARVE_CONFLICT);
    ck_assert(!varve_batch_check_held(batch, 0, &current));
    ck_assert_uint_eq(current, first);
    ck_assert_int_eq(put_if("k", VARVE_CHECK_IS, first, &second), VARVE_OK);
    ck_assert_uint_gt(second, first);
    ck_assert_int_eq(put_if("k", VARVE_CHECK_IS, first, NULL), VARVE_CONFLICT);
    ck_assert_int_eq(put_if("k", VARVE_CHECK_IS_NOT, second, NULL), VARVE_CONFLICT);
    ck_assert_int_eq(put_if("k", VARVE_CHECK_IS_NOT, 0, NULL), VARVE_OK);
    ck_assert_int_eq(put_if("absent", VARVE_CHECK_IS_NOT, 0, NULL), VARVE_CONFLICT);
    ck_assert(!varve_batch_check_held(batch, 0, &current));
    ck_assert_uint_eq(current, 0);
    ck_assert_int_eq(varve_delete(db, varve_slice_str("k"), VARVE_SYNC_OFF, NULL), VARVE_OK);
    ck_assert_int_eq(put_if("k", VARVE_CHECK_IS, 0, NULL), VARVE_OK);
}

TEST(condition_with_a_list_of_revisions)
{
    uint64_t revision = 0;
    ck_assert_int_eq(put_if("k", VARVE_CHECK_IS, 0, &revision), VARVE_OK);
    const uint64_t list[] = {revision + 7, revision, 0};
    varve_batch_clear(batch);
    const struct varve_check check = {.key = varve_slice_str("k"),
                                      .kind = VARVE_CHECK_IS,
                                      .revisions = list,
                                      .revision_count = 3};
    ck_assert_int_eq(varve_batch_check(batch, &check), VARVE_OK);
    ck_assert_int_eq(varve_batch_delete(batch, varve_slice_str("k")), VARVE_OK);
    ck_assert_int_eq(varve_write(db, batch, VARVE_SYNC_OFF, NULL), VARVE_OK);
}

TEST(refused_batch_writes_nothing)
{
    struct varve_value value = {0};
    uint64_t revision = 0, after = 0;
    ck_assert_int_eq(put_if("k", VARVE_CHECK_IS, 0, &revision), VARVE_OK);
    varve_batch_clear(batch);
    check_add("k", VARVE_CHECK_IS, revision);
    check_add("other", VARVE_CHECK_IS, 5);
    ck_assert_int_eq(varve_batch_put(batch, varve_slice_str("x"), varve_slice_str("1")), VARVE_OK);
    ck_assert_int_eq(varve_batch_delete(batch, varve_slice_str("k")), VARVE_OK);
    ck_assert_int_eq(varve_write(db, batch, VARVE_SYNC_ON, NULL), VARVE_CONFLICT);
    ck_assert(varve_batch_check_held(batch, 0, &after));
    ck_assert(!varve_batch_check_held(batch, 1, &after));
    ck_assert_int_eq(varve_get(db, varve_slice_str("x"), NULL, &value), VARVE_NOT_FOUND);
    ck_assert_int_eq(varve_get(db, varve_slice_str("k"), NULL, &value), VARVE_OK);
    varve_value_release(&value);
    ck_assert_int_eq(
        varve_put(db, varve_slice_str("y"), varve_slice_str(""), VARVE_SYNC_OFF, &after), VARVE_OK);
    ck_assert_uint_eq(after, revision + 1); /* a refused batch uses up no sequence */
}

TEST(conditions_after_flush_compaction_and_reopen)
{
    struct varve_options options;
    uint64_t revision = 0;
    ck_assert_int_eq(put_if("k", VARVE_CHECK_IS, 0, &revision), VARVE_OK);
    ck_assert_int_eq(varve_flush(db, true), VARVE_OK);
    ck_assert_int_eq(put_if("k", VARVE_CHECK_IS, revision, &revision), VARVE_OK);
    ck_assert_int_eq(varve_compact(db, true), VARVE_OK);
    ck_assert_int_eq(put_if("k", VARVE_CHECK_IS, revision - 1, NULL), VARVE_CONFLICT);
    ck_assert_int_eq(varve_close(db), VARVE_OK);
    varve_options_init(&options);
    ck_assert_int_eq(db_open("/store", &options, crash_env_env(crash), true, &db, NULL), VARVE_OK);
    ck_assert_int_eq(put_if("k", VARVE_CHECK_IS, 0, NULL), VARVE_CONFLICT);
    ck_assert_int_eq(put_if("k", VARVE_CHECK_IS, revision, NULL), VARVE_OK);
}

TEST(expired_keys_are_absent_for_conditions)
{
    uint64_t revision = 0;
    ck_assert_int_eq(
        varve_batch_put_with(batch, varve_slice_str("k"), varve_slice_str("v"),
                             &(struct varve_attributes){.expires_at_ms = 1010 * 1000ull}),
        VARVE_OK);
    ck_assert_int_eq(varve_write(db, batch, VARVE_SYNC_OFF, &revision), VARVE_OK);
    ck_assert_int_eq(put_if("k", VARVE_CHECK_IS, 0, NULL), VARVE_CONFLICT);
    crash_env_set_wall_ms(crash, 1010000);
    ck_assert_int_eq(put_if("k", VARVE_CHECK_IS, revision, NULL), VARVE_CONFLICT);
    ck_assert_int_eq(put_if("k", VARVE_CHECK_IS, 0, NULL), VARVE_OK);
}

TEST(batch_with_only_conditions)
{
    uint64_t revision = 0, judged = 0;
    ck_assert_int_eq(put_if("k", VARVE_CHECK_IS, 0, &revision), VARVE_OK);
    varve_batch_clear(batch);
    check_add("k", VARVE_CHECK_IS, revision);
    ck_assert_int_eq(varve_write(db, batch, VARVE_SYNC_OFF, &judged), VARVE_OK);
    ck_assert_uint_eq(judged, revision);
    check_add("k", VARVE_CHECK_IS, revision + 1);
    ck_assert_int_eq(varve_write(db, batch, VARVE_SYNC_OFF, NULL), VARVE_CONFLICT);
}

static struct tmpdir dir;
static struct varve_db *fixture_db;

/* Replaces `db` with a store that uses threads and real files. real_close restores it. */
static void real_open(size_t memtable_entries)
{
    struct varve_options options;
    varve_options_init(&options);
    options.memtable_entries = memtable_entries;
    tmpdir_make(&dir);
    fixture_db = db;
    must_ok(varve_open(tmpdir_path(&dir, "store"), &options, &db, NULL));
}

static void real_close(void)
{
    must_ok(varve_close(db));
    db = fixture_db;
    tmpdir_remove(&dir);
}

static uint64_t counter_read(struct varve_slice key, uint64_t *ret_number)
{
    struct varve_value value = {0};
    enum varve_status status = varve_get(db, key, NULL, &value);
    *ret_number = 0;
    if (status == VARVE_NOT_FOUND)
        return 0;
    must_ok(status);
    memcpy(ret_number, value.data.data, sizeof *ret_number);
    uint64_t revision = value.revision;
    varve_value_release(&value);
    return revision;
}

static void *increment(void *context)
{
    const unsigned *seed = context;
    struct varve_batch *own = NULL;
    must_ok(varve_batch_new(&own));
    for (unsigned done = 0; done < INCREMENTS;) {
        char name = (char)('a' + (done + *seed) % COUNTERS);
        struct varve_slice key = varve_slice_of(&name, 1);
        uint64_t number = 0, revision = counter_read(key, &number);
        number++;
        varve_batch_clear(own);
        must_ok(varve_batch_check(own, &(struct varve_check){.key = key,
                                                             .kind = VARVE_CHECK_IS,
                                                             .revisions = &revision,
                                                             .revision_count = 1}));
        must_ok(varve_batch_put(own, key, varve_slice_of(&number, sizeof number)));
        enum varve_status status = varve_write(db, own, VARVE_SYNC_OFF, NULL);
        must(status == VARVE_OK || status == VARVE_CONFLICT);
        done += status == VARVE_OK;
    }
    varve_batch_free(own);
    return NULL;
}

static void *flush_often(void *context)
{
    const _Atomic bool *stop = context;
    while (!atomic_load(stop))
        must_ok(varve_flush(db, true));
    return NULL;
}

TEST(increments_by_compare_and_set_are_exact)
{
    pthread_t threads[THREADS], flusher;
    unsigned seeds[THREADS];
    _Atomic bool stop = false;
    uint64_t sum = 0;
    real_open(1000);
    must(pthread_create(&flusher, NULL, flush_often, &stop) == 0);
    for (unsigned i = 0; i < THREADS; i++) {
        seeds[i] = i;
        must(pthread_create(&threads[i], NULL, increment, &seeds[i]) == 0);
    }
    for (int i = 0; i < THREADS; i++)
        pthread_join(threads[i], NULL);
    atomic_store(&stop, true);
    pthread_join(flusher, NULL);
    for (char name = 'a'; name < 'a' + COUNTERS; name++) {
        uint64_t number = 0;
        (void)counter_read(varve_slice_of(&name, 1), &number);
        sum += number;
    }
    ck_assert_uint_eq(sum, (uint64_t)THREADS * INCREMENTS);
    real_close();
}

/* State of the check callback check_fn. `asked` counts its calls; the first `given` calls return
 * VARVE_OK. */
struct leave {
    unsigned asked, given;
    size_t bytes;
};

static enum varve_status check_fn(void *context, size_t bytes)
{
    struct leave *leave = context;
    leave->bytes = bytes;
    return leave->asked++ < leave->given ? VARVE_OK : VARVE_READS_TOO_LARGE;
}

/* A put with fifty conditions on "long" and fifty on "short". */
static enum varve_status put_under_many(struct leave *leave)
{
    varve_batch_clear(batch);
    for (int i = 0; i < 50; i++) {
        check_add("long", VARVE_CHECK_IS_NOT, 0);
        check_add("short", VARVE_CHECK_IS_NOT, 0);
    }
    varve_batch_set_check_fn(batch, check_fn, leave);
    ck_assert_int_eq(varve_batch_put(batch, varve_slice_str("new"), varve_slice_str("v")),
                     VARVE_OK);
    return varve_write(db, batch, VARVE_SYNC_OFF, NULL);
}

TEST(each_key_is_read_once_and_with_permission)
{
    static const uint8_t value[5000];
    struct varve_value found = {0};
    struct leave enough = {.given = 2}, less = {.given = 1};
    must_ok(varve_put(db, varve_slice_str("long"), varve_slice_of(value, sizeof value),
                      VARVE_SYNC_OFF, NULL));
    must_ok(varve_put(db, varve_slice_str("short"), varve_slice_str("v"), VARVE_SYNC_OFF, NULL));
    must_ok(varve_flush(db, true));
    ck_assert_int_eq(put_under_many(&less), VARVE_READS_TOO_LARGE);
    ck_assert_int_eq(varve_get(db, varve_slice_str("new"), NULL, &found), VARVE_NOT_FOUND);
    ck_assert_int_eq(put_under_many(&enough), VARVE_OK);
    ck_assert_uint_eq(enough.asked, 2);
    ck_assert_uint_eq(enough.bytes, PUT_FLAGS_BYTES + PUT_MODIFIED_BYTES + sizeof value);
}

int main(void)
{
    return suite_run(store_open, store_close);
}
