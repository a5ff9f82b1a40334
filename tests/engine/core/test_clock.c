/*
 * The wall clock is changed while keys expire. Each key must live as long as requested, and a key
 * that was read as expired must not reappear.
 */
#include <pthread.h>
#include <stdatomic.h>

#include "fixture.h"
#include "must.h"
#include "suite.h"

#define START_S 1800000000ull
#define HOUR_S 3600ull
#define YEAR_S (365 * 24 * HOUR_S)

static uint64_t wall_now_s; /* what the wall clock shows */

static void wall_set(struct fixture *f, uint64_t wall_s)
{
    wall_now_s = wall_s;
    crash_env_set_wall_ms(f->crash, wall_s * 1000);
}

static void pass(struct fixture *f, uint64_t seconds)
{
    wall_now_s += seconds;
    crash_env_pass_ms(f->crash, seconds * 1000);
}

static void set_up(struct fixture *f, uint64_t wall_s)
{
    fixture_prepare(f);
    wall_set(f, wall_s);
    fixture_open(f);
}

/* Closes the store (if `clean`) or cuts the power, then reopens the store `seconds` later. */
static void machine_off(struct fixture *f, bool clean, uint64_t seconds)
{
    if (clean)
        fixture_close(f);
    fixture_cut_power(f, CRASH_LOSE_UNSYNCED);
    wall_set(f, wall_now_s + seconds);
    fixture_open(f);
}

/*
 * Puts a key that expires in `seconds`. Computes the expiry from the wall clock, like a program
 * that does not know store time.
 */
static void put_for(struct fixture *f, const char *key, uint64_t seconds)
{
    rig_put_expiring_at(f->db, key, "v", (wall_now_s + seconds) * 1000);
}

/* Checks that the key expires in `seconds` by the wall clock, or is absent if `seconds` is 0. */
static void expect_left(struct fixture *f, const char *key, uint64_t seconds)
{
    struct varve_value value = {0};
    struct varve_iterator *it = NULL;
    enum varve_status status = varve_get(f->db, varve_slice_str(key), NULL, &value);
    ck_assert_int_eq(status, seconds > 0 ? VARVE_OK : VARVE_NOT_FOUND);
    ck_assert_uint_eq(value.attributes.expires_at_ms,
                      seconds > 0 ? (wall_now_s + seconds) * 1000 : 0);
    varve_value_release(&value);
    ck_assert_int_eq(varve_iterator_new(f->db, NULL, &it), VARVE_OK);
    status = varve_iterator_seek(it, varve_slice_str(key));
    if (seconds > 0)
        ck_assert_uint_eq(varve_iterator_attributes(it).expires_at_ms,
                          (wall_now_s + seconds) * 1000);
    else
        ck_assert(status != VARVE_OK ||
                  varve_slice_compare(varve_iterator_key(it), varve_slice_str(key)) != 0);
    varve_iterator_free(it);
}

/* A new key lives exactly as long as requested. */
static void expect_times_hold(struct fixture *f)
{
    put_for(f, "new", 2);
    rig_put_expiring_at(f->db, "new by duration", "v", varve_expiry_after_ms(f->db, 2000));
    pass(f, 1);
    expect_left(f, "new", 1);
    expect_left(f, "new by duration", 1);
    pass(f, 1);
    expect_left(f, "new", 0);
    expect_left(f, "new by duration", 0);
}

static const struct {
    int64_t by_s;
    bool believed; /* the store accepts the step as time that passed */
} steps[] = {
    {5, true},
    {HOUR_S, true},
    {23 * HOUR_S, true},
    {10 * YEAR_S, false},
    {-5, false},
    {-(int64_t)HOUR_S, false},
    {-(int64_t)(10 * YEAR_S), false},
};

/* The clock is wrong for a second and then right again, while reads and writes continue. */
TEST_LOOP(clock_step_that_is_corrected, 0, COUNT_OF(steps))
{
    struct fixture f;
    int64_t by_s = steps[_i].by_s, lost_s = steps[_i].believed ? by_s : 0;
    set_up(&f, START_S);
    put_for(&f, "short", 4);
    put_for(&f, "long", 48 * HOUR_S);
    wall_set(&f, START_S + (uint64_t)by_s);
    expect_left(&f, "short", lost_s > 0 ? 0 : 4);
    put_for(&f, "meanwhile", 10);
    pass(&f, 1);
    expect_left(&f, "meanwhile", 9);
    wall_set(&f, START_S + 1);
    expect_left(&f, "short", lost_s > 0 ? 0 : 3);
    expect_left(&f, "long", 48 * HOUR_S - 1 - (uint64_t)lost_s);
    expect_left(&f, "meanwhile", 9);
    struct varve_stats stats = rig_stats(f.db);
    ck_assert_int_eq(stats.clock_offset_ms, lost_s * 1000);
    ck_assert_uint_eq(stats.clock_steps, 2);
    expect_times_hold(&f);
    rig_run_idle_work(f.db);
    for (int clean = 0; clean < 2; clean++) {
        machine_off(&f, clean, 2);
        expect_left(&f, "short", 0);
        expect_left(&f, "meanwhile", 9 - (clean ? 8 : 4));
        expect_left(&f, "long", 48 * HOUR_S - 1 - (uint64_t)lost_s - (clean ? 8 : 4));
        expect_times_hold(&f);
    }
    fixture_close_and_deinit(&f);
}

/* Expiry is correct even if the write is the first operation after a clock step. */
TEST_LOOP(first_write_after_a_clock_step, 0, COUNT_OF(steps))
{
    struct fixture f;
    set_up(&f, START_S);
    for (unsigned i = 0; i < 2; i++) {
        wall_set(&f, START_S + (i == 0 ? (uint64_t)steps[_i].by_s : 0));
        put_for(&f, "k", 5);
        expect_left(&f, "k", 5);
    }
    fixture_close_and_deinit(&f);
}

/* If the clock keeps jumping an hour forward and back, store time gains that hour only once. */
TEST(clock_that_jumps_back_and_forth)
{
    struct fixture f;
    set_up(&f, START_S);
    put_for(&f, "k", 2 * HOUR_S);
    for (unsigned i = 0; i < 100; i++) {
        wall_set(&f, START_S + HOUR_S);
        expect_left(&f, "k", HOUR_S);
        wall_set(&f, START_S);
        expect_left(&f, "k", HOUR_S);
    }
    pass(&f, HOUR_S - 1);
    expect_left(&f, "k", 1);
    pass(&f, 1);
    expect_left(&f, "k", 0);
    fixture_close_and_deinit(&f);
}

/* A device without a clock battery starts in 1970 each time and sets its clock later. */
TEST(device_without_a_clock_battery)
{
    struct fixture f;
    set_up(&f, 100);
    put_for(&f, "first", 2 * HOUR_S);
    pass(&f, 10);
    wall_set(&f, START_S);
    expect_left(&f, "first", 2 * HOUR_S - 10);
    expect_times_hold(&f);
    put_for(&f, "second", 2 * HOUR_S);
    for (int clean = 0; clean < 2; clean++) {
        uint64_t off_s = wall_now_s + 60;
        wall_now_s = 100;
        machine_off(&f, clean, 0); /* off for a minute, which the store cannot detect */
        expect_left(&f, "second", 2 * HOUR_S - (clean ? 25 : 1)); /* a crash costs a second */
        put_for(&f, "third", 30);
        pass(&f, 20);
        wall_set(&f, off_s + 20);
        expect_left(&f, "third", 10);
        expect_times_hold(&f);
        expect_left(&f, "second", 2 * HOUR_S - (clean ? 47 : 23));
        pass(&f, 2);
    }
    fixture_close_and_deinit(&f);
}

/*
 * Simulates a store written by an older version that trusted any wall clock. Its store time is ten
 * years ahead, and the manifest does not record that clock offset.
 */
TEST(old_store_with_time_far_ahead)
{
    struct fixture f;
    set_up(&f, START_S);
    put_for(&f, "k", 10 * YEAR_S + HOUR_S);
    mutex_lock(&f.db->versions.manifest.mu.lock);
    f.db->versions.manifest.mu.state.store_time_ms = (START_S + 10 * YEAR_S) * 1000;
    f.db->versions.manifest.mu.state.wall_time_ms = (START_S + 10 * YEAR_S) * 1000;
    must_ok(manifest_rotate_locked(&f.db->versions.manifest));
    mutex_unlock(&f.db->versions.manifest.mu.lock);
    machine_off(&f, false, 0);
    expect_left(&f, "k", HOUR_S - 1);
    expect_times_hold(&f);
    machine_off(&f, true, HOUR_S - 4);
    expect_left(&f, "k", 1);
    expect_times_hold(&f);
    expect_left(&f, "k", 0);
    fixture_close_and_deinit(&f);
}

/* A key that expired by a clock step and was read as absent stays absent, even if the process
 * dies without another write and the clock is corrected. */
TEST(keys_read_as_expired_stay_absent)
{
    struct fixture f;
    const struct varve_snapshot *snapshot = NULL;
    set_up(&f, START_S);
    put_for(&f, "k", 60);
    ck_assert_int_eq(varve_snapshot_acquire(f.db, &snapshot), VARVE_OK);
    wall_set(&f, START_S + HOUR_S);
    expect_left(&f, "k", 0);
    struct varve_value value = {0};
    ck_assert_int_eq(varve_get(f.db, varve_slice_str("k"), snapshot, &value), VARVE_OK);
    varve_value_release(&value);
    varve_snapshot_release(f.db, snapshot);
    rig_run_idle_work(f.db);
    db_abandon(f.db);
    wall_set(&f, START_S);
    fixture_open(&f);
    expect_left(&f, "k", 0);
    expect_times_hold(&f);
    rig_compact_fully(f.db);
    expect_left(&f, "k", 0);
    fixture_close_and_deinit(&f);
}

/* Expiry times stay correct across a clock correction, both in a batch that is written again and in
 * one whose expiry was computed before the correction. */
TEST(expiries_of_batches_in_flight)
{
    struct fixture f;
    struct varve_batch *batch = NULL;
    set_up(&f, START_S);
    wall_set(&f, START_S + 10 * YEAR_S);
    uint64_t expires_at = varve_expiry_after_ms(f.db, 5000);
    ck_assert_uint_eq(varve_expiry_unix_ms(f.db, expires_at), (wall_now_s + 5) * 1000);
    ck_assert_int_eq(varve_batch_new(&batch), VARVE_OK);
    ck_assert_int_eq(varve_batch_put_with(
                         batch, varve_slice_str("a"), varve_slice_str("v"),
                         &(struct varve_attributes){.expires_at_ms = (wall_now_s + 5) * 1000ull}),
                     VARVE_OK);
    ck_assert_int_eq(varve_write(f.db, batch, VARVE_SYNC_ON, NULL), VARVE_OK);
    wall_set(&f, START_S);
    rig_put_expiring_at(f.db, "b", "v", expires_at);
    ck_assert_int_eq(varve_batch_put_with(
                         batch, varve_slice_str("c"), varve_slice_str("v"),
                         &(struct varve_attributes){.expires_at_ms = (wall_now_s + 5) * 1000ull}),
                     VARVE_OK);
    ck_assert_int_eq(varve_write(f.db, batch, VARVE_SYNC_ON, NULL), VARVE_OK);
    ck_assert_int_eq(varve_write(f.db, batch, VARVE_SYNC_ON, NULL), VARVE_OK);
    varve_batch_free(batch);
    pass(&f, 4);
    for (const char *const *key = (const char *const[]){"a", "b", "c", NULL}; *key != NULL; key++)
        expect_left(&f, *key, 1);
    pass(&f, 1);
    for (const char *const *key = (const char *const[]){"a", "b", "c", NULL}; *key != NULL; key++)
        expect_left(&f, *key, 0);
    fixture_close_and_deinit(&f);
}

#define READERS 4u
#define READS 100000u

struct readers {
    struct store_clock clock;
    _Atomic uint64_t latest;
    _Atomic unsigned running;
};

static void *clock_reader(void *context)
{
    struct readers *readers = context;
    for (unsigned i = 0; i < READS; i++) {
        bool stepped = false;
        uint64_t before = atomic_load(&readers->latest);
        uint64_t now = store_clock_ms(&readers->clock, &stepped);
        must(now >= before);
        while (before < now && !atomic_compare_exchange_weak(&readers->latest, &before, now))
            ;
    }
    readers->running--;
    return NULL;
}

/*
 * Store time never goes back for any thread. The test uses the real clocks. If `_i` is 1, the main
 * thread also keeps stepping the wall clock.
 */
TEST_LOOP(store_time_is_monotonic_for_all_threads, 0, 2)
{
    struct fault_env *fault = fault_env_new(env_posix());
    struct env *env = fault_env_env(fault);
    struct readers readers = {.running = READERS};
    const struct log log = {0};
    pthread_t threads[READERS];
    store_clock_init(&readers.clock, env, &log);
    uint64_t began_ms = env_wall_ms(env);
    for (unsigned i = 0; i < READERS; i++)
        must(pthread_create(&threads[i], NULL, clock_reader, &readers) == 0);
    for (unsigned i = 0; readers.running > 0; i++)
        if (_i == 1)
            fault_env_set_wall_offset_ms(fault,
                                         steps[i % (sizeof steps / sizeof steps[0])].by_s * 1000);
    for (unsigned i = 0; i < READERS; i++)
        must(pthread_join(threads[i], NULL) == 0);
    fault_env_set_wall_offset_ms(fault, 0);
    /* Store time may run ahead by the largest accepted clock step (23 hours), but only once.
     * Without steps it must not run ahead at all. */
    uint64_t passed_ms = env_wall_ms(env) - began_ms;
    uint64_t max_ms = began_ms + passed_ms + (_i == 1 ? 23 * HOUR_S * 1000 + passed_ms : 0);
    ck_assert_uint_le(readers.latest, max_ms);
    store_clock_deinit(&readers.clock);
    fault_env_free(fault);
}
