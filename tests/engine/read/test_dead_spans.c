/*
 * Scans seek past spans of keys that earlier scans found deleted or expired. These tests check that
 * this saves steps and never hides a key.
 */
#include <pthread.h>
#include <stdio.h>

#include "budget.h"
#include "fixture.h"
#include "must.h"
#include "sizes.h"
#include "suite.h"

enum { KEYS = 2000, NO_KEY = -1 };
/* A scan steps over 32 dead keys before each seek, and the last few aren't in a span yet. */
enum { FEW_STEPS = 200 };

static const struct direction {
    const char *name;
    enum varve_status (*seek)(struct varve_iterator *it);
    enum varve_status (*step)(struct varve_iterator *it);
    int first, stride; /* the number of the key that comes first, and the way to the next */
} directions[] = {
    {"forward", varve_iterator_seek_first, varve_iterator_next, 0, 1},
    {"backward", varve_iterator_seek_last, varve_iterator_prev, KEYS - 1, -1},
};

static void put_key(struct varve_db *db, int number)
{
    must_ok(varve_put(db, rig_key_slice((unsigned)number), varve_slice_str("job"), VARVE_SYNC_OFF,
                      NULL));
}

static void delete_key(struct varve_db *db, int number)
{
    must_ok(varve_delete(db, rig_key_slice((unsigned)number), VARVE_SYNC_OFF, NULL));
}

/* Opens a store with KEYS keys. Returns a snapshot that keeps compactions from dropping them. */
static const struct varve_snapshot *open_full_store(struct fixture *f)
{
    const struct varve_snapshot *snapshot = NULL;
    fixture_prepare(f);
    fixture_add_clock(f);
    varve_options_init(&f->options);
    fixture_open(f);
    for (int i = 0; i < KEYS; i++)
        put_key(f->db, i);
    must_ok(varve_snapshot_acquire(f->db, &snapshot));
    return snapshot;
}

static void delete_all_keys(struct fixture *f)
{
    for (int i = 0; i < KEYS; i++)
        delete_key(f->db, i);
}

static void release_and_close(struct fixture *f, const struct varve_snapshot *snapshot)
{
    varve_snapshot_release(f->db, snapshot);
    fixture_close_and_deinit(f);
}

/* Checks that a scan finds key number `expected` first, and returns how many hidden keys it stepped
 * over. `snapshot` may be NULL. */
static unsigned expect_first_key(struct fixture *f, const struct direction *way,
                                 const struct varve_snapshot *snapshot, int expected)
{
    const struct varve_iterator_options options = {.snapshot = snapshot, .max_hidden = 1};
    struct varve_iterator *it = NULL;
    unsigned steps = 0;
    must_ok(varve_iterator_new(f->db, &options, &it));
    enum varve_status status = way->seek(it);
    for (; status == VARVE_BUSY; steps++)
        status = varve_iterator_resume(it);

    ck_status(status, expected == NO_KEY ? VARVE_END : VARVE_OK);
    if (expected != NO_KEY)
        ck_slice_eq(varve_iterator_key(it), rig_key_slice((unsigned)expected));
    varve_iterator_free(it);
    return steps;
}

TEST_EACH(queue_takes_few_steps_per_job_while_snapshot_is_open, way, directions)
{
    struct fixture f;
    const struct varve_snapshot *export = open_full_store(&f);

    for (int taken = 0; taken < KEYS; taken++) {
        const int job = way->first + taken * way->stride;
        ck_assert_uint_lt(expect_first_key(&f, way, NULL, job), FEW_STEPS);
        delete_key(f.db, job);
        if (taken % 500 == 0)
            rig_flush(f.db);
    }

    expect_first_key(&f, way, export, way->first);
    release_and_close(&f, export);
}

/* A failed job returns to the queue under its old key. */
TEST_EACH(put_into_dead_span_is_seen_and_keeps_the_rest, way, directions)
{
    struct fixture f;
    const struct varve_snapshot *export = open_full_store(&f);
    delete_all_keys(&f);
    ck_assert_uint_ge(expect_first_key(&f, way, NULL, NO_KEY), KEYS - 1);

    for (int job = 0; job < KEYS; job += 7) {
        put_key(f.db, job);
        ck_assert_uint_lt(expect_first_key(&f, way, NULL, job), FEW_STEPS);
        delete_key(f.db, job);
        ck_assert_uint_lt(expect_first_key(&f, way, NULL, NO_KEY), FEW_STEPS);
    }

    release_and_close(&f, export);
}

TEST_EACH(put_that_a_scan_cannot_see_survives_its_report, way, directions)
{
    struct fixture f;
    const struct varve_snapshot *export = open_full_store(&f), *before_put = NULL;
    delete_all_keys(&f);
    ck_ok(varve_snapshot_acquire(f.db, &before_put));
    put_key(f.db, KEYS / 2);

    expect_first_key(&f, way, before_put, NO_KEY);
    expect_first_key(&f, way, before_put, NO_KEY);

    expect_first_key(&f, way, NULL, KEYS / 2);
    varve_snapshot_release(f.db, before_put);
    release_and_close(&f, export);
}

TEST_EACH(older_snapshot_sees_its_key_inside_dead_span, way, directions)
{
    struct fixture f;
    const struct varve_snapshot *export = open_full_store(&f), *before_delete = NULL;
    delete_all_keys(&f);
    put_key(f.db, KEYS / 2);
    ck_ok(varve_snapshot_acquire(f.db, &before_delete));
    delete_key(f.db, KEYS / 2);

    expect_first_key(&f, way, NULL, NO_KEY);

    ck_assert_uint_lt(expect_first_key(&f, way, NULL, NO_KEY), FEW_STEPS);
    expect_first_key(&f, way, before_delete, KEYS / 2);
    varve_snapshot_release(f.db, before_delete);
    release_and_close(&f, export);
}

/* Both scans have the same sequence, so only their times differ. */
TEST_EACH(earlier_snapshot_sees_key_that_expired_inside_dead_span, way, directions)
{
    struct fixture f;
    const struct varve_snapshot *export = open_full_store(&f), *before_expiry = NULL;
    delete_all_keys(&f);
    rig_put_expiring_at(f.db, rig_key(KEYS / 2), "job", varve_expiry_after_ms(f.db, 1000));
    ck_ok(varve_snapshot_acquire(f.db, &before_expiry));
    fixture_pass_seconds(&f, 3);

    expect_first_key(&f, way, NULL, NO_KEY);

    ck_assert_uint_lt(expect_first_key(&f, way, NULL, NO_KEY), FEW_STEPS);
    expect_first_key(&f, way, before_expiry, KEYS / 2);
    varve_snapshot_release(f.db, before_expiry);
    release_and_close(&f, export);
}

/* A backward move can land on entries that were inserted after its seek, beyond its bounds. A span
 * that started there would cover keys that the scan never looked at. */
TEST_EACH(keys_newer_than_the_scan_start_no_span, way, directions)
{
    struct fixture f;
    const struct varve_snapshot *before_puts = NULL;
    fixture_open_new_store(&f);
    ck_ok(varve_snapshot_acquire(f.db, &before_puts));
    for (int i = 0; i < KEYS; i++)
        put_key(f.db, i);

    expect_first_key(&f, way, before_puts, NO_KEY);

    ck_assert(!f.db->versions.dead_spans.has_spans);
    release_and_close(&f, before_puts);
}

TEST(unused_spans_are_forgotten_so_puts_stop_checking_them)
{
    struct fixture f;
    const struct varve_snapshot *export = open_full_store(&f);
    delete_all_keys(&f);
    expect_first_key(&f, &directions[0], NULL, NO_KEY);
    ck_assert(f.db->versions.dead_spans.has_spans);

    for (int i = 0; i <= KEYS; i++) /* one more put than the scan took steps */
        put_key(f.db, KEYS);

    ck_assert(!f.db->versions.dead_spans.has_spans);
    release_and_close(&f, export);
}

TEST(spans_are_forgotten_when_they_exceed_their_memory)
{
    const struct scan_moment moment = {0};
    struct dead_spans dead;
    struct buf bound = {0};
    dead_spans_init(&dead);
    const unsigned spans = KIB(256) / 16; /* each takes more than 16 bytes */

    for (unsigned i = 0; i < spans; i++)
        dead_spans_report(&dead, moment, rig_key_slice(i), rig_key_slice(i), 1);

    ck_assert(!dead_spans_find(&dead, moment, rig_key_slice(0), false, &bound));
    ck_assert(dead_spans_find(&dead, moment, rig_key_slice(spans - 1), false, &bound));
    buf_deinit(&bound);
    dead_spans_deinit(&dead);
}

struct worker {
    pthread_t thread;
    struct varve_db *db;
    unsigned number;
};

/* Checks that a scan shows the same keys as one with `skip_damaged`, which ignores dead spans. */
static void compare_with_full_walk(struct varve_db *db, const struct direction *way)
{
    struct varve_iterator_options options = {0};
    struct varve_iterator *seeking = NULL, *walking = NULL;
    must_ok(varve_snapshot_acquire(db, &options.snapshot));
    must_ok(varve_iterator_new(db, &options, &seeking));
    options.skip_damaged = true;
    must_ok(varve_iterator_new(db, &options, &walking));

    enum varve_status status = way->seek(walking);
    must(way->seek(seeking) == status);
    while (status == VARVE_OK) {
        must(varve_iterator_revision(seeking) == varve_iterator_revision(walking));
        status = way->step(walking);
        must(way->step(seeking) == status);
    }
    must(status == VARVE_END);
    varve_iterator_free(seeking);
    varve_iterator_free(walking);
    varve_snapshot_release(db, options.snapshot);
}

/* Moves one live key to random places among the dead ones, and scans after every few moves. */
static void *worker_main(void *context)
{
    const struct worker *worker = context;
    struct prng prng = prng_make(worker->number);
    int live = 0;
    for (uint64_t round = 0; round < budget_choose(400, 2000, 100000); round++) {
        for (uint64_t moves = prng_below(&prng, 4); moves > 0; moves--) {
            delete_key(worker->db, live);
            live = (int)prng_below(&prng, KEYS / 4);
            put_key(worker->db, live);
        }
        compare_with_full_walk(worker->db, &directions[prng_below(&prng, COUNT_OF(directions))]);
    }
    return NULL;
}

TEST(scans_miss_no_key_beside_concurrent_writers)
{
    struct fixture f;
    struct worker workers[4];
    const struct varve_snapshot *export = NULL;
    fixture_prepare(&f);
    ck_ok(db_open(RIG_STORE, &f.options, f.env, /* stepped */ false, &f.db, NULL));
    ck_ok(varve_snapshot_acquire(f.db, &export));
    for (int i = 0; i < KEYS / 4; i++)
        delete_key(f.db, i);

    for (unsigned i = 0; i < COUNT_OF(workers); i++) {
        workers[i] = (struct worker){.db = f.db, .number = i};
        must(pthread_create(&workers[i].thread, NULL, worker_main, &workers[i]) == 0);
    }
    for (unsigned i = 0; i < COUNT_OF(workers); i++)
        must(pthread_join(workers[i].thread, NULL) == 0);

    ck_assert_uint_gt(f.db->versions.dead_spans.mu.reports, 0);
    release_and_close(&f, export);
}
