/*
 * The wall clock is changed while keys expire. Each key must live as long as requested, and a key
 * that was read as expired must not reappear. "Store time" in engine/core/README.md has the rules.
 */
#include <pthread.h>
#include <stdatomic.h>

#include "fixture.h"
#include "must.h"
#include "suite.h"

#define START_S 1800000000ull /* a Unix time in 2027 */
#define HOUR_S 3600ull
#define YEAR_S (365 * 24 * HOUR_S)

/* After a crash, a store that cannot tell how long it was down adds this much to its time. */
#define CRASH_MARGIN_S (STORE_CLOCK_LEASE_MS / 1000)

static uint64_t wall_now_s; /* what the wall clock shows */

/* Sets the wall clock, as an administrator would. No time passes. */
static void set_wall_clock(struct fixture *f, uint64_t wall_s)
{
    wall_now_s = wall_s;
    crash_env_set_wall_ms(f->crash, wall_s * 1000);
}

static void pass_seconds(struct fixture *f, uint64_t seconds)
{
    wall_now_s += seconds;
    crash_env_pass_ms(f->crash, seconds * 1000);
}

static void open_store_at(struct fixture *f, uint64_t wall_s)
{
    fixture_prepare(f);
    set_wall_clock(f, wall_s);
    fixture_open(f);
}

enum shutdown { POWER_CUT, CLEAN_SHUTDOWN };

/* Restarts the machine, whose wall clock then shows `wall_s`, and opens the store again. */
static void reboot_at(struct fixture *f, enum shutdown shutdown, uint64_t wall_s)
{
    if (shutdown == CLEAN_SHUTDOWN)
        fixture_close(f);
    fixture_cut_power(f, CRASH_LOSE_UNSYNCED);
    set_wall_clock(f, wall_s);
    fixture_open(f);
}

/* Computes the expiry from the wall clock, like a program that does not know store time. */
static void put_for_seconds(struct fixture *f, const char *key, uint64_t seconds)
{
    rig_put_expiring_at(f->db, key, "v", (wall_now_s + seconds) * 1000);
}

/* Checks that a get and an iterator both show an expiry in `seconds` by the wall clock. */
static void expect_seconds_left(struct fixture *f, const char *key, uint64_t seconds)
{
    const uint64_t expected_ms = (wall_now_s + seconds) * 1000;
    struct varve_value value = {0};
    ck_ok(varve_get(f->db, varve_slice_str(key), NULL, &value));
    ck_assert_uint_eq(value.attributes.expires_at_ms, expected_ms);
    varve_value_release(&value);

    struct varve_iterator *it = NULL;
    ck_ok(varve_iterator_new(f->db, NULL, &it));
    ck_ok(varve_iterator_seek(it, varve_slice_str(key)));
    ck_assert_uint_eq(varve_iterator_attributes(it).expires_at_ms, expected_ms);
    varve_iterator_free(it);
}

/* Checks that neither a get nor an iterator finds the key. */
static void expect_expired(struct fixture *f, const char *key)
{
    struct varve_value value = {0};
    ck_status(varve_get(f->db, varve_slice_str(key), NULL, &value), VARVE_NOT_FOUND);
    ck_assert_uint_eq(value.attributes.expires_at_ms, 0);

    struct varve_iterator *it = NULL;
    ck_ok(varve_iterator_new(f->db, NULL, &it));
    const enum varve_status status = varve_iterator_seek(it, varve_slice_str(key));
    ck_assert(status != VARVE_OK ||
              varve_slice_compare(varve_iterator_key(it), varve_slice_str(key)) != 0);
    varve_iterator_free(it);
}

/* Checks that new keys live exactly as long as requested, by Unix time and by duration. */
static void pass_2_seconds_and_expect_new_keys_to_expire(struct fixture *f)
{
    put_for_seconds(f, "new", 2);
    rig_put_expiring_at(f->db, "new by duration", "v", varve_expiry_after_ms(f->db, 2000));

    pass_seconds(f, 1);
    expect_seconds_left(f, "new", 1);
    expect_seconds_left(f, "new by duration", 1);

    pass_seconds(f, 1);
    expect_expired(f, "new");
    expect_expired(f, "new by duration");
}

static const struct clock_step {
    const char *name;
    int64_t by_s;
} clock_steps[] = {
    {"5 seconds ahead", 5},
    {"an hour ahead", HOUR_S},
    {"23 hours ahead", 23 * HOUR_S},
    {"10 years ahead", 10 * YEAR_S},
    {"5 seconds back", -5},
    {"an hour back", -(int64_t)HOUR_S},
    {"10 years back", -(int64_t)(10 * YEAR_S)},
};

TEST_EACH(clock_step_and_its_correction_change_no_lifetime, step, clock_steps)
{
    struct fixture f;
    open_store_at(&f, START_S);
    put_for_seconds(&f, "4 s", 4); /* less than any step */
    put_for_seconds(&f, "48 h", 48 * HOUR_S);

    /* The clock is wrong for one second, in which another key is put. */
    set_wall_clock(&f, START_S + (uint64_t)step->by_s);
    expect_seconds_left(&f, "4 s", 4);
    put_for_seconds(&f, "10 s", 10);
    pass_seconds(&f, 1);
    uint64_t elapsed_s = 1;
    expect_seconds_left(&f, "10 s", 10 - elapsed_s);

    /* The clock is corrected. */
    set_wall_clock(&f, START_S + elapsed_s);
    expect_seconds_left(&f, "4 s", 4 - elapsed_s);
    expect_seconds_left(&f, "48 h", 48 * HOUR_S - elapsed_s);
    expect_seconds_left(&f, "10 s", 10 - elapsed_s);
    ck_assert_int_eq(rig_stats(f.db).clock_offset_ms, 0);
    ck_assert_uint_eq(rig_stats(f.db).clock_steps, 2); /* the step and its correction */
    pass_2_seconds_and_expect_new_keys_to_expire(&f);
    elapsed_s += 2;

    /* Reboots of two seconds change nothing about that. */
    rig_run_idle_work(f.db);
    for (enum shutdown shutdown = POWER_CUT; shutdown <= CLEAN_SHUTDOWN; shutdown++) {
        reboot_at(&f, shutdown, wall_now_s + 2);
        elapsed_s += 2;
        expect_expired(&f, "4 s");
        expect_seconds_left(&f, "10 s", 10 - elapsed_s);
        expect_seconds_left(&f, "48 h", 48 * HOUR_S - elapsed_s);
        pass_2_seconds_and_expect_new_keys_to_expire(&f);
        elapsed_s += 2;
    }
    fixture_close_and_deinit(&f);
}

/* The put itself has to notice the step, before it converts the expiry to store time. */
TEST_EACH(put_that_is_the_first_call_after_a_clock_step_gets_its_full_lifetime, step, clock_steps)
{
    struct fixture f;
    open_store_at(&f, START_S);

    set_wall_clock(&f, START_S + (uint64_t)step->by_s);
    put_for_seconds(&f, "k", 5);
    expect_seconds_left(&f, "k", 5);

    set_wall_clock(&f, START_S); /* the correction is a step too */
    put_for_seconds(&f, "k", 5);
    expect_seconds_left(&f, "k", 5);
    fixture_close_and_deinit(&f);
}

static void kill_idle_store(struct fixture *f)
{
    rig_run_idle_work(f->db);
    fixture_kill(f);
}

static const struct ending {
    const char *name;
    void (*stop_store)(struct fixture *f);
} endings[] = {{"close", fixture_close}, {"kill after housekeeping", kill_idle_store}};

/* No request follows the step, so the store has to notice it by itself. */
TEST_EACH(restart_counts_downtime_but_not_an_earlier_clock_step, ending, endings)
{
    const uint64_t lifetime_s = 60, downtime_s = 10;
    struct fixture f;
    open_store_at(&f, START_S);
    put_for_seconds(&f, "k", lifetime_s);

    set_wall_clock(&f, START_S + 2 * HOUR_S);
    ending->stop_store(&f);
    pass_seconds(&f, downtime_s);
    fixture_open(&f);

    expect_seconds_left(&f, "k", lifetime_s - downtime_s);
    fixture_close_and_deinit(&f);
}

#define DAY_S (24 * HOUR_S)

static const struct outage {
    const char *name;
    uint64_t set_back_s; /* while the store is open */
    uint64_t advance_s;  /* of the wall clock, while the store is closed */
    uint64_t counted_s;
} outages[] = {
    {"23 hours, far below the offset", YEAR_S, 23 * HOUR_S, 23 * HOUR_S},
    {"a week, far below the offset", YEAR_S, 7 * DAY_S, 7 * DAY_S},
    {"an hour below the offset", 2 * DAY_S, 2 * DAY_S - HOUR_S, 2 * DAY_S - HOUR_S},
    {"under a day, above the offset", HOUR_S, 5 * HOUR_S, 5 * HOUR_S},
    {"a correction and an hour", YEAR_S, YEAR_S + HOUR_S, HOUR_S},
    {"a correction that falls a minute short", YEAR_S, YEAR_S - 60, 0},
};

TEST_EACH(downtime_counts_unless_the_wall_clock_is_back_at_store_time, outage, outages)
{
    const uint64_t lifetime_s = 2 * YEAR_S;
    struct fixture f;
    open_store_at(&f, START_S);
    set_wall_clock(&f, START_S - outage->set_back_s);
    put_for_seconds(&f, "k", lifetime_s);

    reboot_at(&f, CLEAN_SHUTDOWN, wall_now_s + outage->advance_s);

    expect_seconds_left(&f, "k", lifetime_s - outage->counted_s);
    fixture_close_and_deinit(&f);
}

/* Each step is too small to count as one, but together they exceed the key's lifetime. */
TEST(many_tiny_clock_steps_do_not_expire_a_key)
{
    const uint64_t step_ms = 50, steps = 100, lifetime_s = 1;
    struct fixture f;
    open_store_at(&f, START_S);
    put_for_seconds(&f, "k", lifetime_s);

    for (uint64_t i = 1; i <= steps; i++) {
        crash_env_set_wall_ms(f.crash, START_S * 1000 + i * step_ms);
        rig_expect_value(f.db, "k", "v");
    }
    fixture_close_and_deinit(&f);
}

TEST(clock_that_keeps_jumping_ahead_and_back_changes_no_lifetime)
{
    struct fixture f;
    open_store_at(&f, START_S);
    put_for_seconds(&f, "k", HOUR_S);

    for (unsigned i = 0; i < 100; i++) {
        set_wall_clock(&f, START_S + HOUR_S);
        expect_seconds_left(&f, "k", HOUR_S);
        set_wall_clock(&f, START_S);
        expect_seconds_left(&f, "k", HOUR_S);
    }

    pass_seconds(&f, HOUR_S - 1);
    expect_seconds_left(&f, "k", 1);
    pass_seconds(&f, 1);
    expect_expired(&f, "k");
    fixture_close_and_deinit(&f);
}

/* A device without a clock battery boots in 1970 each time, and learns the real time later. That
 * jump of decades must not expire its keys. */
TEST(keys_keep_their_lifetime_on_a_device_that_always_boots_in_1970)
{
    const uint64_t boot_in_1970_s = 100, lifetime_s = 2 * HOUR_S;
    struct fixture f;
    open_store_at(&f, boot_in_1970_s);
    put_for_seconds(&f, "from 1970", lifetime_s);
    pass_seconds(&f, 10);

    set_wall_clock(&f, START_S);
    expect_seconds_left(&f, "from 1970", lifetime_s - 10);
    pass_2_seconds_and_expect_new_keys_to_expire(&f);

    /* The device is off for a minute, twice. The store cannot know that, and does not count it. */
    put_for_seconds(&f, "from real time", lifetime_s);
    uint64_t counted_s = 0;
    for (enum shutdown shutdown = POWER_CUT; shutdown <= CLEAN_SHUTDOWN; shutdown++) {
        const uint64_t real_time_at_boot_s = wall_now_s + 60;
        reboot_at(&f, shutdown, boot_in_1970_s);
        counted_s += shutdown == POWER_CUT ? CRASH_MARGIN_S : 0;
        expect_seconds_left(&f, "from real time", lifetime_s - counted_s);

        put_for_seconds(&f, "30 s", 30);
        pass_seconds(&f, 20);
        set_wall_clock(&f, real_time_at_boot_s + 20);
        expect_seconds_left(&f, "30 s", 30 - 20);
        pass_2_seconds_and_expect_new_keys_to_expire(&f);
        counted_s += 20 + 2;
        expect_seconds_left(&f, "from real time", lifetime_s - counted_s);

        pass_seconds(&f, 2);
        counted_s += 2;
    }
    fixture_close_and_deinit(&f);
}

/* Writes a manifest in which both store time and the wall clock are at `time_s`. */
static void forge_saved_time(struct fixture *f, uint64_t time_s)
{
    mutex_lock(&f->db->versions.manifest.mu.lock);
    f->db->versions.manifest.mu.state.store_time_ms = time_s * 1000;
    f->db->versions.manifest.mu.state.wall_time_ms = time_s * 1000;
    must_ok(manifest_rotate_locked(&f->db->versions.manifest));
    mutex_unlock(&f->db->versions.manifest.mu.lock);
}

/* An older version trusted any wall clock, and recorded no offset from it. Store time must continue
 * from what it saved, and must not stand still until the wall clock has caught up. */
TEST(keys_expire_on_time_in_a_store_whose_saved_time_is_ten_years_ahead)
{
    struct fixture f;
    open_store_at(&f, START_S);
    put_for_seconds(&f, "k", 10 * YEAR_S + HOUR_S);
    forge_saved_time(&f, START_S + 10 * YEAR_S);

    reboot_at(&f, POWER_CUT, START_S);

    uint64_t left_s = HOUR_S - CRASH_MARGIN_S;
    expect_seconds_left(&f, "k", left_s);
    pass_2_seconds_and_expect_new_keys_to_expire(&f);
    left_s -= 2;

    /* Time also passes while the machine is off: here, all but the key's last second. */
    reboot_at(&f, CLEAN_SHUTDOWN, wall_now_s + left_s - 1);
    expect_seconds_left(&f, "k", 1);
    pass_2_seconds_and_expect_new_keys_to_expire(&f);
    expect_expired(&f, "k");
    fixture_close_and_deinit(&f);
}

/* A reader has acted on the key's absence, so the store must save its time although nobody writes.
 */
TEST(key_seen_as_expired_stays_absent_after_a_crash_and_a_clock_correction)
{
    struct fixture f;
    const struct varve_snapshot *before_expiry = NULL;
    open_store_at(&f, START_S);
    put_for_seconds(&f, "k", 60);
    ck_ok(varve_snapshot_acquire(f.db, &before_expiry));
    pass_seconds(&f, HOUR_S);
    expect_expired(&f, "k");
    struct varve_value value = {0};
    ck_ok(varve_get(f.db, varve_slice_str("k"), before_expiry, &value)); /* it keeps its own time */
    varve_value_release(&value);
    varve_snapshot_release(f.db, before_expiry);
    rig_run_idle_work(f.db);

    fixture_kill(&f);
    set_wall_clock(&f, START_S);
    fixture_open(&f);

    expect_expired(&f, "k");
    pass_2_seconds_and_expect_new_keys_to_expire(&f);
    rig_compact_fully(f.db);
    expect_expired(&f, "k");
    fixture_close_and_deinit(&f);
}

static void batch_put_for_seconds(struct varve_batch *batch, const char *key, uint64_t seconds)
{
    const struct varve_attributes attributes = {.expires_at_ms = (wall_now_s + seconds) * 1000};
    ck_ok(varve_batch_put_with(batch, varve_slice_str(key), varve_slice_str("v"), &attributes));
}

/* A write converts a batch's expiries to store time. Writing the batch again must not convert them
 * a second time, with the offset of another clock. */
TEST(expiries_prepared_before_a_clock_correction_keep_their_lifetime_after_it)
{
    const uint64_t lifetime_s = 5;
    struct fixture f;
    struct varve_batch *batch = NULL;
    open_store_at(&f, START_S);
    set_wall_clock(&f, START_S + 10 * YEAR_S);
    const uint64_t early_expiry = varve_expiry_after_ms(f.db, lifetime_s * 1000);
    ck_assert_uint_eq(varve_expiry_unix_ms(f.db, early_expiry), (wall_now_s + lifetime_s) * 1000);
    ck_ok(varve_batch_new(&batch));
    batch_put_for_seconds(batch, "written before and after", lifetime_s);
    ck_ok(varve_write(f.db, batch, VARVE_SYNC_ON, NULL));

    set_wall_clock(&f, START_S);
    rig_put_expiring_at(f.db, "computed before", "v", early_expiry);
    batch_put_for_seconds(batch, "added after", lifetime_s);
    ck_ok(varve_write(f.db, batch, VARVE_SYNC_ON, NULL));
    ck_ok(varve_write(f.db, batch, VARVE_SYNC_ON, NULL));

    const char *const keys[] = {"written before and after", "computed before", "added after"};
    pass_seconds(&f, lifetime_s - 1);
    for (size_t i = 0; i < COUNT_OF(keys); i++)
        expect_seconds_left(&f, keys[i], 1);
    pass_seconds(&f, 1);
    for (size_t i = 0; i < COUNT_OF(keys); i++)
        expect_expired(&f, keys[i]);
    varve_batch_free(batch);
    fixture_close_and_deinit(&f);
}

#define READERS 4u
#define READS 100000u

struct readers {
    struct store_clock clock;
    _Atomic uint64_t latest_ms; /* the highest time that any of them has got */
    _Atomic unsigned running;
};

static void *read_clock_and_expect_no_step_back(void *context)
{
    struct readers *readers = context;
    for (unsigned i = 0; i < READS; i++) {
        bool stepped = false;
        uint64_t before = atomic_load(&readers->latest_ms);
        uint64_t now = store_clock_ms(&readers->clock, &stepped);
        must(now >= before);
        while (before < now && !atomic_compare_exchange_weak(&readers->latest_ms, &before, now))
            ;
    }
    readers->running--;
    return NULL;
}

static const struct wall_clock {
    const char *name;
    bool keeps_stepping;
} wall_clocks[] = {
    {"the wall clock runs normally", .keeps_stepping = false},
    {"the wall clock keeps stepping", .keeps_stepping = true},
};

/* No thread may get a time below one that any thread has got. This test uses the real clocks. */
TEST_EACH(store_time_neither_goes_back_nor_runs_away_in_concurrent_readers, wall, wall_clocks)
{
    struct fault_env *fault = fault_env_new(env_posix());
    struct env *env = fault_env_env(fault);
    struct readers readers = {.running = READERS};
    const struct log no_log = {0};
    store_clock_init(&readers.clock, env, &no_log);

    pthread_t threads[READERS];
    for (unsigned i = 0; i < READERS; i++)
        must(pthread_create(&threads[i], NULL, read_clock_and_expect_no_step_back, &readers) == 0);
    for (unsigned i = 0; readers.running > 0; i++)
        if (wall->keeps_stepping)
            fault_env_set_wall_offset_ms(fault, clock_steps[i % COUNT_OF(clock_steps)].by_s * 1000);
    for (unsigned i = 0; i < READERS; i++)
        must(pthread_join(threads[i], NULL) == 0);
    fault_env_set_wall_offset_ms(fault, 0);

    const uint64_t rounding_ms = 1;
    ck_assert_uint_le(readers.latest_ms, env_wall_ms(env) + rounding_ms);
    store_clock_deinit(&readers.clock);
    fault_env_free(fault);
}
