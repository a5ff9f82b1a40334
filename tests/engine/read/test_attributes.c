/*
 * The time of change: it is the wall-clock time of the commit unless the put gives one, and nothing
 * that happens to the store or to the clock changes it later. test_expiry.c covers the expiry.
 */
#include <varve/changes.h>

#include "crash_env.h"
#include "must.h"
#include "store_rig.h"
#include "suite.h"

#define START_MS UINT64_C(1700000000123)
#define HOUR_MS UINT64_C(3600000)

static struct crash_env *crash;
static struct varve_options options;
static struct varve_db *db;
static struct varve_batch *batch;

static void set_up(void)
{
    crash = crash_env_new(1);
    crash_env_set_wall_ms(crash, START_MS);
    rig_options(&options);
    db = rig_open(crash_env_env(crash), &options);
    must_ok(varve_batch_new(&batch));
}

static void tear_down(void)
{
    varve_batch_free(batch);
    must_ok(varve_close(db));
    crash_env_free(crash);
}

static void put(const char *key, struct varve_slice value, uint64_t modified_at_ms)
{
    const struct varve_attributes attributes = {.modified_at_ms = modified_at_ms};
    varve_batch_clear(batch);
    ck_ok(varve_batch_put_with(batch, varve_slice_str(key), value, &attributes));
    ck_ok(varve_write(db, batch, VARVE_SYNC_ON, NULL));
}

/* Reads the key by a get, and by an iterator in both directions. */
static void expect_time(const char *key, uint64_t modified_at_ms)
{
    struct varve_value value = {0};
    ck_ok(varve_get(db, varve_slice_str(key), NULL, &value));
    ck_assert_uint_eq(value.attributes.modified_at_ms, modified_at_ms);
    varve_value_release(&value);

    struct varve_iterator *it = NULL;
    ck_ok(varve_iterator_new(db, NULL, &it));
    ck_ok(varve_iterator_seek(it, varve_slice_str(key)));
    ck_assert_uint_eq(varve_iterator_attributes(it).modified_at_ms, modified_at_ms);
    ck_ok(varve_iterator_seek_for_prev(it, varve_slice_str(key)));
    ck_assert_uint_eq(varve_iterator_attributes(it).modified_at_ms, modified_at_ms);
    varve_iterator_free(it);
}

/* The clock offset differs between the commits and again at the recovery, so a time that was
 * computed from store time afterwards would be wrong. */
TEST_LOOP(times_survive_recovery_and_changes_of_the_clock, 0, 3)
{
    static const uint8_t long_value[3000]; /* recovery leaves such a value in the log */
    set_up();
    put("a", varve_slice_str("1"), 0);
    crash_env_set_wall_ms(crash, START_MS - HOUR_MS);
    put("b", varve_slice_of(long_value, sizeof long_value), 0);
    put("given", varve_slice_of(long_value, sizeof long_value), VARVE_MODIFIED_AT_MS_MAX);
    crash_env_set_wall_ms(crash, START_MS - 2 * HOUR_MS);

    if (_i == 1)
        rig_compact_fully(db);
    if (_i == 2) {
        db_abandon(db);
        db = rig_open(crash_env_env(crash), &options);
    }

    expect_time("a", START_MS);
    expect_time("b", START_MS - HOUR_MS);
    expect_time("given", VARVE_MODIFIED_AT_MS_MAX);
    tear_down();
}

TEST(a_batch_that_is_written_again_gets_the_new_time)
{
    set_up();
    put("k", varve_slice_str("v"), 0);
    crash_env_pass_ms(crash, 7);
    ck_ok(varve_write(db, batch, VARVE_SYNC_ON, NULL));
    expect_time("k", START_MS + 7);
    tear_down();
}

static void expect_change(struct varve_changes *changes, uint64_t time_ms, uint64_t modified_at_ms)
{
    struct varve_change change = {0};
    ck_ok(varve_changes_next(changes, &change));
    ck_assert_uint_eq(change.time_ms, time_ms);
    ck_assert_uint_eq(change.attributes.modified_at_ms, modified_at_ms);
}

TEST(the_feed_has_the_time_of_each_commit)
{
    struct varve_changes *changes = NULL;
    set_up();
    ck_ok(varve_changes_open(db, &(struct varve_changes_options){0}, &changes));
    put("a", varve_slice_str("1"), 0);
    crash_env_pass_ms(crash, 5);
    put("b", varve_slice_str("2"), 42);
    crash_env_set_wall_ms(crash, START_MS - HOUR_MS);
    ck_ok(varve_delete(db, varve_slice_str("a"), VARVE_SYNC_ON, NULL));
    crash_env_set_wall_ms(crash, START_MS - 2 * HOUR_MS);

    expect_change(changes, START_MS, START_MS);
    expect_change(changes, START_MS + 5, 42);
    expect_change(changes, START_MS - HOUR_MS, 0);
    varve_changes_close(changes);
    tear_down();
}

TEST(attributes_that_cannot_be_stored_are_refused)
{
    const struct varve_attributes refused[] = {{.modified_at_ms = VARVE_MODIFIED_AT_MS_MAX + 1},
                                               {.reserved = {1, 0}},
                                               {.reserved = {0, 1}}};
    set_up();
    for (size_t i = 0; i < ARRAY_COUNT(refused); i++)
        ck_status(
            varve_batch_put_with(batch, varve_slice_str("k"), varve_slice_str("v"), &refused[i]),
            VARVE_INVALID);
    ck_assert_uint_eq(varve_batch_count(batch), 0);
    tear_down();
}
