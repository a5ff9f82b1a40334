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
#include "engine/core/server_hooks.h"
#include "engine/db.h"
#include "engine/db_impl.h"
#include "must.h"
#include "store_rig.h"
#include "suite.h"
#include "tmpdir.h"

#define THREADS 6
#define COUNTERS 3
#define INCREMENTS 400 /* of each thread */
#define ABSENT 0u      /* the revision of a key that does not exist */
#define START_MS 1000000u
#define TTL_MS 60000u

static struct crash_env *crash;
static struct varve_db *db;
static struct varve_batch *batch;

static void store_open(void)
{
    struct varve_options options;
    varve_options_init(&options);
    options.memtable_bytes = 64 << 10;
    crash = crash_env_new(1);
    crash_env_set_wall_ms(crash, START_MS);
    db = rig_open(crash_env_env(crash), &options);
    must_ok(varve_batch_new(&batch));
}

static void store_close(void)
{
    varve_batch_free(batch);
    must_ok(varve_close(db));
    crash_env_free(crash);
}

static void add_condition(const char *key, enum varve_check_kind kind, uint64_t revision)
{
    ck_assert_int_eq(varve_batch_check(batch, &(struct varve_check){.key = varve_slice_str(key),
                                                                    .kind = kind,
                                                                    .revisions = &revision,
                                                                    .revision_count = 1}),
                     VARVE_OK);
}

/* Puts the key on the one condition that its revision is, or is not, `revision`. */
static enum varve_status put_if(const char *key, enum varve_check_kind kind, uint64_t revision,
                                uint64_t *ret_revision)
{
    varve_batch_clear(batch);
    add_condition(key, kind, revision);
    ck_assert_int_eq(varve_batch_put(batch, varve_slice_str(key), varve_slice_str("v")), VARVE_OK);
    return varve_write(db, batch, VARVE_SYNC_OFF, ret_revision);
}

static void ignore_delivery(struct varve_write_receiver *receiver, struct varve_write_request *list)
{
}

/* A put of "k" on the condition that it has `revision`. The caller says that it has read this
 * revision itself, in `read`. */
static enum varve_status put_k_after_own_read(uint64_t revision, struct varve_earlier_read read)
{
    struct varve_write_request request = {
        .batch = batch, .receiver = &(struct varve_write_receiver){ignore_delivery}};
    const struct varve_slice key = varve_slice_str("k");
    varve_batch_clear(batch);
    const struct varve_check check = {.key = key, .revisions = &revision, .revision_count = 1};
    must_ok(varve_batch_check_since(batch, &check, read));
    must_ok(varve_batch_put(batch, key, key));
    varve_write_async_list(db, &request);
    return request.status;
}

static const struct meanwhile {
    const char *name;
    bool overwrites, deletes_range, flushes;
} meanwhiles[] = {
    {.name = "nothing"},
    {"put", .overwrites = true},
    {"range deletion", .deletes_range = true},
    {"put, range deletion", .overwrites = true, .deletes_range = true},
    {"flush", .flushes = true},
    {"put, flush", .overwrites = true, .flushes = true},
    {"range deletion, flush", .deletes_range = true, .flushes = true},
    {"put, range deletion, flush", .overwrites = true, .deletes_range = true, .flushes = true},
};

/* With `read.since`, the store trusts the caller's read instead of repeating it. It must still
 * notice whatever has happened to the key since, even if a flush has moved that to a table. */
TEST_EACH(condition_that_the_caller_has_read_fails_if_the_key_changed_since, meanwhile, meanwhiles)
{
    const struct varve_slice key = varve_slice_str("k");
    uint64_t before_k = 0, revision = 0;
    must_ok(varve_put(db, varve_slice_str("other"), key, VARVE_SYNC_OFF, &before_k));
    must_ok(varve_put(db, key, key, VARVE_SYNC_OFF, &revision));
    const uint64_t read_at = revision;

    if (meanwhile->overwrites)
        must_ok(varve_put(db, key, key, VARVE_SYNC_OFF, NULL));
    if (meanwhile->deletes_range)
        must_ok(rig_delete_range(db, "k", "l", VARVE_SYNC_OFF, NULL));
    if (meanwhile->flushes)
        rig_flush(db);

    const bool has_changed = meanwhile->overwrites || meanwhile->deletes_range;
    ck_status(put_k_after_own_read(revision, (struct varve_earlier_read){read_at}),
              has_changed ? VARVE_CONFLICT : VARVE_OK);
    /* By now the key has changed in every case, if only by the put above. */
    ck_status(put_k_after_own_read(revision, (struct varve_earlier_read){before_k}),
              VARVE_CONFLICT);
}

static const struct wait {
    const char *name;
    uint64_t ms;
    enum varve_status expected;
} waits[] = {
    {"before the expiry", TTL_MS - 1, VARVE_OK},
    {"at the expiry", TTL_MS, VARVE_CONFLICT},
};

/* No write announces an expiry, so the store can learn of it only from the caller's read. */
TEST_EACH(condition_that_the_caller_has_read_fails_once_the_key_expires, wait, waits)
{
    struct varve_value value = {0};
    rig_put_expiring_at(db, "k", "v", varve_expiry_after_ms(db, TTL_MS));
    must_ok(varve_get(db, varve_slice_str("k"), NULL, &value));
    const uint64_t revision = value.revision;
    const struct varve_earlier_read read = {.since = revision, .same_expiry = value.same_expiry};
    varve_value_release(&value);

    crash_env_pass_ms(crash, wait->ms);

    ck_status(put_k_after_own_read(revision, read), wait->expected);
}

static const struct absence {
    const char *name;
    const char *transient_key; /* is put and deleted again after the read */
    bool is_watched, flushes;
    enum varve_status expected;
} absences[] = {
    {"not watched", "k", .expected = VARVE_OK},
    {"not watched, flush", "k", .flushes = true, .expected = VARVE_OK},
    {"watched", "k", .is_watched = true, .expected = VARVE_CONFLICT},
    {"watched, flush", "k", .is_watched = true, .flushes = true, .expected = VARVE_CONFLICT},
    {"watched, other key", "other", .is_watched = true, .expected = VARVE_OK},
};

TEST_EACH(only_watched_condition_notices_transient_key, absence, absences)
{
    const struct varve_slice key = varve_slice_str("k");
    const struct varve_slice transient = varve_slice_str(absence->transient_key);
    const uint64_t revision = ABSENT;
    const struct varve_check check = {.key = key, .revisions = &revision, .revision_count = 1};
    uint64_t read_at = 0;
    must_ok(varve_put(db, varve_slice_str("first"), key, VARVE_SYNC_OFF, &read_at));
    varve_batch_clear(batch);
    must_ok(varve_batch_check_since(batch, &check, (struct varve_earlier_read){read_at}));
    if (absence->is_watched)
        varve_batch_watch_last_check(batch);
    must_ok(varve_batch_put(batch, key, key));

    must_ok(varve_put(db, transient, key, VARVE_SYNC_OFF, NULL));
    must_ok(varve_delete(db, transient, VARVE_SYNC_OFF, NULL));
    if (absence->flushes)
        rig_flush(db);

    ck_status(varve_write(db, batch, VARVE_SYNC_OFF, NULL), absence->expected);
}

TEST(put_if_absent_succeeds_only_while_the_key_is_absent)
{
    const size_t only_condition = 0;
    uint64_t created = 0, reported = UINT64_MAX;
    ck_ok(put_if("k", VARVE_CHECK_IS, ABSENT, &created));

    ck_status(put_if("k", VARVE_CHECK_IS, ABSENT, NULL), VARVE_CONFLICT);
    ck_assert(!varve_batch_check_held(batch, only_condition, &reported));
    ck_assert_uint_eq(reported, created);

    ck_ok(varve_delete(db, varve_slice_str("k"), VARVE_SYNC_OFF, NULL));
    ck_ok(put_if("k", VARVE_CHECK_IS, ABSENT, NULL));
}

TEST(condition_on_a_revision_compares_it_with_the_newest_of_the_key)
{
    uint64_t first = 0, second = 0;
    ck_ok(put_if("k", VARVE_CHECK_IS, ABSENT, &first));

    ck_ok(put_if("k", VARVE_CHECK_IS, first, &second));

    ck_assert_uint_gt(second, first);
    ck_status(put_if("k", VARVE_CHECK_IS, first, NULL), VARVE_CONFLICT);
    ck_status(put_if("k", VARVE_CHECK_IS_NOT, second, NULL), VARVE_CONFLICT);
}

TEST(put_if_present_succeeds_only_for_a_key_that_exists)
{
    const size_t only_condition = 0;
    uint64_t reported = UINT64_MAX;
    rig_put(db, "k", "v", VARVE_SYNC_OFF);

    ck_ok(put_if("k", VARVE_CHECK_IS_NOT, ABSENT, NULL));
    ck_status(put_if("missing", VARVE_CHECK_IS_NOT, ABSENT, NULL), VARVE_CONFLICT);

    ck_assert(!varve_batch_check_held(batch, only_condition, &reported));
    ck_assert_uint_eq(reported, ABSENT);
}

TEST(condition_holds_if_any_of_its_revisions_matches)
{
    uint64_t revision = 0;
    ck_ok(put_if("k", VARVE_CHECK_IS, ABSENT, &revision));
    const uint64_t some_other = revision + 7;
    const uint64_t revisions[] = {some_other, revision, ABSENT};
    const struct varve_check check = {.key = varve_slice_str("k"),
                                      .kind = VARVE_CHECK_IS,
                                      .revisions = revisions,
                                      .revision_count = COUNT_OF(revisions)};
    varve_batch_clear(batch);
    ck_ok(varve_batch_check(batch, &check));
    ck_ok(varve_batch_delete(batch, varve_slice_str("k")));

    ck_ok(varve_write(db, batch, VARVE_SYNC_OFF, NULL));

    rig_expect_absent(db, "k");
}

TEST(batch_with_one_failing_condition_writes_nothing_and_uses_no_revision)
{
    enum { CONDITION_ON_K, CONDITION_ON_MISSING };
    const uint64_t any_revision = 5;
    uint64_t revision_of_k = 0, reported = 0, next = 0;
    ck_ok(put_if("k", VARVE_CHECK_IS, ABSENT, &revision_of_k));
    varve_batch_clear(batch);
    add_condition("k", VARVE_CHECK_IS, revision_of_k);
    add_condition("missing", VARVE_CHECK_IS, any_revision);
    ck_ok(varve_batch_put(batch, varve_slice_str("x"), varve_slice_str("1")));
    ck_ok(varve_batch_delete(batch, varve_slice_str("k")));

    ck_status(varve_write(db, batch, VARVE_SYNC_ON, NULL), VARVE_CONFLICT);

    ck_assert(varve_batch_check_held(batch, CONDITION_ON_K, &reported));
    ck_assert(!varve_batch_check_held(batch, CONDITION_ON_MISSING, &reported));
    rig_expect_absent(db, "x");
    rig_expect_value(db, "k", "v");
    ck_ok(varve_put(db, varve_slice_str("y"), varve_slice_str(""), VARVE_SYNC_OFF, &next));
    ck_assert_uint_eq(next, revision_of_k + 1);
}

TEST(conditions_see_the_revision_of_a_key_after_flush_compaction_and_restart)
{
    struct varve_options options;
    uint64_t first = 0, second = 0;
    varve_options_init(&options);
    ck_ok(put_if("k", VARVE_CHECK_IS, ABSENT, &first));

    rig_flush(db);
    ck_ok(put_if("k", VARVE_CHECK_IS, first, &second));

    rig_compact_fully(db);
    ck_status(put_if("k", VARVE_CHECK_IS, first, NULL), VARVE_CONFLICT);

    ck_ok(varve_close(db));
    db = rig_open(crash_env_env(crash), &options);
    ck_status(put_if("k", VARVE_CHECK_IS, ABSENT, NULL), VARVE_CONFLICT);
    ck_ok(put_if("k", VARVE_CHECK_IS, second, NULL));
}

TEST(expired_key_is_absent_for_conditions)
{
    const struct varve_attributes expiring = {.expires_at_ms = START_MS + 10000};
    uint64_t revision = 0;
    ck_ok(varve_batch_put_with(batch, varve_slice_str("k"), varve_slice_str("v"), &expiring));
    ck_ok(varve_write(db, batch, VARVE_SYNC_OFF, &revision));
    ck_status(put_if("k", VARVE_CHECK_IS, ABSENT, NULL), VARVE_CONFLICT);

    crash_env_pass_ms(crash, expiring.expires_at_ms - START_MS);

    ck_status(put_if("k", VARVE_CHECK_IS, revision, NULL), VARVE_CONFLICT);
    ck_ok(put_if("k", VARVE_CHECK_IS, ABSENT, NULL));
}

TEST(batch_with_only_conditions_is_validated_and_uses_no_revision)
{
    uint64_t revision = 0, validated_at = 0;
    ck_ok(put_if("k", VARVE_CHECK_IS, ABSENT, &revision));
    varve_batch_clear(batch);

    add_condition("k", VARVE_CHECK_IS, revision);
    ck_ok(varve_write(db, batch, VARVE_SYNC_OFF, &validated_at));
    ck_assert_uint_eq(validated_at, revision); /* still the store's newest revision */

    add_condition("k", VARVE_CHECK_IS, revision + 1);
    ck_status(varve_write(db, batch, VARVE_SYNC_OFF, NULL), VARVE_CONFLICT);
}

static struct tmpdir dir;
static struct varve_db *fixture_db;

/* Replaces `db` with a store that uses threads and real files. switch_back restores it. */
static void switch_to_store_with_threads(void)
{
    struct varve_options options;
    varve_options_init(&options);
    options.memtable_entries = 1000;
    tmpdir_make(&dir);
    fixture_db = db;
    must_ok(varve_open(tmpdir_path(&dir, "store"), &options, &db, NULL));
}

static void switch_back(void)
{
    must_ok(varve_close(db));
    db = fixture_db;
    tmpdir_remove(&dir);
}

/* Returns the counter's revision. */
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

static void *increment_counters_in_turn(void *context)
{
    const unsigned *first_counter = context;
    struct varve_batch *own = NULL;
    must_ok(varve_batch_new(&own));
    for (unsigned done = 0; done < INCREMENTS;) {
        struct varve_slice key = rig_letter_key((done + *first_counter) % COUNTERS);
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

/* Each thread reads a counter and writes it back on the condition that it is unchanged, until it
 * has succeeded INCREMENTS times. If a check and its write were not atomic, an increment would be
 * lost. */
TEST(concurrent_compare_and_set_loses_no_increment_during_flushes)
{
    pthread_t threads[THREADS], flusher;
    unsigned first_counters[THREADS];
    _Atomic bool stop = false;
    switch_to_store_with_threads();
    must(pthread_create(&flusher, NULL, flush_often, &stop) == 0);

    for (unsigned i = 0; i < THREADS; i++) {
        first_counters[i] = i;
        must(pthread_create(&threads[i], NULL, increment_counters_in_turn, &first_counters[i]) ==
             0);
    }
    for (int i = 0; i < THREADS; i++)
        pthread_join(threads[i], NULL);
    atomic_store(&stop, true);
    pthread_join(flusher, NULL);

    uint64_t sum = 0;
    for (unsigned counter = 0; counter < COUNTERS; counter++) {
        uint64_t number = 0;
        (void)counter_read(rig_letter_key(counter), &number);
        sum += number;
    }
    ck_assert_uint_eq(sum, (uint64_t)THREADS * INCREMENTS);
    switch_back();
}

struct read_limit {
    unsigned allowed_reads;
    unsigned attempted_reads;
    size_t bytes_before_last_read;
};

static enum varve_status limit_reads(void *context, size_t bytes)
{
    struct read_limit *limit = context;
    limit->bytes_before_last_read = bytes;
    return limit->attempted_reads++ < limit->allowed_reads ? VARVE_OK : VARVE_READS_TOO_LARGE;
}

static enum varve_status put_new_with_50_conditions_each_on_long_and_short(struct read_limit *limit)
{
    varve_batch_clear(batch);
    for (int i = 0; i < 50; i++) {
        add_condition("long", VARVE_CHECK_IS_NOT, ABSENT);
        add_condition("short", VARVE_CHECK_IS_NOT, ABSENT);
    }
    varve_batch_set_check_fn(batch, limit_reads, limit);
    ck_ok(varve_batch_put(batch, varve_slice_str("new"), varve_slice_str("v")));
    return varve_write(db, batch, VARVE_SYNC_OFF, NULL);
}

#define NEIGHBOR_BYTES 2000u /* the value of "a", which shares its block with "b" */

/* Makes each read of the conditions stale, by a flush, until the store reads them under the WAL's
 * lock. Keeps what it is told then in `*context`. */
static enum varve_status flush_or_note_bytes_under_the_lock(void *context, size_t bytes)
{
    if (mutex_is_held(&db->wal.lock)) {
        *(size_t *)context = bytes;
        return VARVE_OK;
    }

    static const uint8_t neighbor[NEIGHBOR_BYTES];
    must_ok(varve_put(db, varve_slice_str("a"), varve_slice_of(neighbor, sizeof neighbor),
                      VARVE_SYNC_OFF, NULL));
    rig_put(db, "b", "v", VARVE_SYNC_OFF);
    return varve_flush(db, /* wait */ true);
}

/* All writes wait for such a read, so the caller must be able to limit what it really costs. */
TEST(conditions_that_are_read_under_the_lock_count_whole_blocks)
{
    size_t bytes_before_last_read = 0;
    add_condition("b", VARVE_CHECK_IS_NOT, ABSENT);
    add_condition("c", VARVE_CHECK_IS, ABSENT);
    varve_batch_set_check_fn(batch, flush_or_note_bytes_under_the_lock, &bytes_before_last_read);
    ck_ok(varve_batch_put(batch, varve_slice_str("new"), varve_slice_str("v")));
    rig_put(db, "b", "v", VARVE_SYNC_OFF);

    ck_ok(varve_write(db, batch, VARVE_SYNC_OFF, NULL));

    ck_assert_uint_gt(bytes_before_last_read, NEIGHBOR_BYTES);
}

/* The batch's callback (varve_batch_set_check_fn) is asked before each read of a key. Here it
 * refuses those beyond `allowed_reads`. */
TEST(conditions_read_each_key_only_once_and_the_caller_can_refuse_a_read)
{
    enum { DISTINCT_KEYS = 2 };
    static const uint8_t long_value[5000];
    struct read_limit enough = {.allowed_reads = DISTINCT_KEYS};
    struct read_limit too_few = {.allowed_reads = DISTINCT_KEYS - 1};
    must_ok(varve_put(db, varve_slice_str("long"), varve_slice_of(long_value, sizeof long_value),
                      VARVE_SYNC_OFF, NULL));
    rig_put(db, "short", "v", VARVE_SYNC_OFF);
    rig_flush(db);

    ck_status(put_new_with_50_conditions_each_on_long_and_short(&too_few), VARVE_READS_TOO_LARGE);
    rig_expect_absent(db, "new");

    ck_ok(put_new_with_50_conditions_each_on_long_and_short(&enough));
    ck_assert_uint_eq(enough.attempted_reads, DISTINCT_KEYS);
    /* The first read was of "long", as it is stored: flags, time of change and value. */
    ck_assert_uint_eq(enough.bytes_before_last_read,
                      PUT_FLAGS_BYTES + PUT_MODIFIED_BYTES + sizeof long_value);
}

int main(void)
{
    return suite_run(store_open, store_close);
}
