/*
 * The time of change: it is the wall-clock time of the commit unless the put gives one, and nothing
 * that happens to the store or to the clock changes it later. test_expiry.c covers the expiry.
 */
#include <varve/changes.h>

#include "fixture.h"
#include "must.h"
#include "suite.h"

#define START_MS UINT64_C(1700000000123)
#define HOUR_MS UINT64_C(3600000)

static void open_store_at(struct fixture *f, uint64_t wall_ms)
{
    fixture_prepare(f);
    crash_env_set_wall_ms(f->crash, wall_ms);
    fixture_open(f);
}

static void put_with_given_time(struct fixture *f, const char *key, struct varve_slice value,
                                uint64_t modified_at_ms)
{
    const struct varve_attributes attributes = {.modified_at_ms = modified_at_ms};
    struct varve_batch *batch = NULL;
    must_ok(varve_batch_new(&batch));
    ck_ok(varve_batch_put_with(batch, varve_slice_str(key), value, &attributes));
    ck_ok(varve_write(f->db, batch, VARVE_SYNC_ON, NULL));
    varve_batch_free(batch);
}

/* Reads the key by a get, and by an iterator in both directions. */
static void expect_modified_at(struct fixture *f, const char *key, uint64_t modified_at_ms)
{
    struct varve_value value = {0};
    ck_ok(varve_get(f->db, varve_slice_str(key), NULL, &value));
    ck_assert_uint_eq(value.attributes.modified_at_ms, modified_at_ms);
    varve_value_release(&value);

    struct varve_iterator *it = NULL;
    ck_ok(varve_iterator_new(f->db, NULL, &it));
    ck_ok(varve_iterator_seek(it, varve_slice_str(key)));
    ck_assert_uint_eq(varve_iterator_attributes(it).modified_at_ms, modified_at_ms);
    ck_ok(varve_iterator_seek_for_prev(it, varve_slice_str(key)));
    ck_assert_uint_eq(varve_iterator_attributes(it).modified_at_ms, modified_at_ms);
    varve_iterator_free(it);
}

static const struct aftermath {
    const char *name;
    bool compacts, crashes;
} aftermaths[] = {
    {.name = "in the memtable"},
    {"after a compaction", .compacts = true},
    {"after a recovery", .crashes = true},
};

/* The wall clock is set back between the commits and again after them, so a time that was computed
 * from store time afterwards would be wrong. */
TEST_EACH(time_of_change_survives_recovery_and_changes_of_the_clock, aftermath, aftermaths)
{
    static const uint8_t long_bytes[3000]; /* recovery reads such a value from the WAL again */
    const struct varve_slice long_value = varve_slice_of(long_bytes, sizeof long_bytes);
    struct fixture f;
    open_store_at(&f, START_MS);
    rig_put(f.db, "a", "1", VARVE_SYNC_ON);
    crash_env_set_wall_ms(f.crash, START_MS - HOUR_MS);
    ck_ok(varve_put(f.db, varve_slice_str("b"), long_value, VARVE_SYNC_ON, NULL));
    put_with_given_time(&f, "given", long_value, VARVE_MODIFIED_AT_MS_MAX);

    crash_env_set_wall_ms(f.crash, START_MS - 2 * HOUR_MS);
    if (aftermath->compacts)
        rig_compact_fully(f.db);
    if (aftermath->crashes) {
        fixture_kill(&f);
        fixture_open(&f);
    }

    expect_modified_at(&f, "a", START_MS);
    expect_modified_at(&f, "b", START_MS - HOUR_MS);
    expect_modified_at(&f, "given", VARVE_MODIFIED_AT_MS_MAX);
    fixture_close_and_deinit(&f);
}

TEST(batch_that_is_written_again_gets_the_new_time)
{
    const uint64_t pause_ms = 7;
    struct fixture f;
    struct varve_batch *batch = NULL;
    open_store_at(&f, START_MS);
    must_ok(varve_batch_new(&batch));
    ck_ok(varve_batch_put(batch, varve_slice_str("k"), varve_slice_str("v")));
    ck_ok(varve_write(f.db, batch, VARVE_SYNC_ON, NULL));

    crash_env_pass_ms(f.crash, pause_ms);
    ck_ok(varve_write(f.db, batch, VARVE_SYNC_ON, NULL));

    expect_modified_at(&f, "k", START_MS + pause_ms);
    varve_batch_free(batch);
    fixture_close_and_deinit(&f);
}

/* `time_ms` is the wall clock at the commit, even if the put gives another time of change, or the
 * clock is set afterwards. */
TEST(change_feed_has_the_wall_clock_time_of_each_commit)
{
    const uint64_t pause_ms = 5, given_ms = 42;
    struct fixture f;
    struct varve_changes *changes = NULL;
    struct varve_change change = {0};
    open_store_at(&f, START_MS);
    ck_ok(varve_changes_open(f.db, &(struct varve_changes_options){0}, &changes));

    rig_put(f.db, "a", "1", VARVE_SYNC_ON);
    crash_env_pass_ms(f.crash, pause_ms);
    put_with_given_time(&f, "b", varve_slice_str("2"), given_ms);
    crash_env_set_wall_ms(f.crash, START_MS - HOUR_MS);
    ck_ok(varve_delete(f.db, varve_slice_str("a"), VARVE_SYNC_ON, NULL));
    crash_env_set_wall_ms(f.crash, START_MS - 2 * HOUR_MS);

    ck_ok(varve_changes_next(changes, &change)); /* the put of a */
    ck_assert_uint_eq(change.time_ms, START_MS);
    ck_assert_uint_eq(change.attributes.modified_at_ms, START_MS);
    ck_ok(varve_changes_next(changes, &change)); /* the put of b */
    ck_assert_uint_eq(change.time_ms, START_MS + pause_ms);
    ck_assert_uint_eq(change.attributes.modified_at_ms, given_ms);
    ck_ok(varve_changes_next(changes, &change)); /* the delete, which has no attributes */
    ck_assert_uint_eq(change.time_ms, START_MS - HOUR_MS);
    ck_assert_uint_eq(change.attributes.modified_at_ms, 0);
    varve_changes_close(changes);
    fixture_close_and_deinit(&f);
}

static const struct unstorable {
    const char *name;
    struct varve_attributes attributes;
} unstorables[] = {
    {"time of change too late", {.modified_at_ms = VARVE_MODIFIED_AT_MS_MAX + 1}},
    {"first reserved member set", {.reserved = {1, 0}}},
    {"second reserved member set", {.reserved = {0, 1}}},
};

TEST_EACH(batch_refuses_attributes_that_cannot_be_stored, unstorable, unstorables)
{
    struct varve_batch *batch = NULL;
    must_ok(varve_batch_new(&batch));

    const enum varve_status status = varve_batch_put_with(
        batch, varve_slice_str("k"), varve_slice_str("v"), &unstorable->attributes);

    ck_status(status, VARVE_INVALID);
    ck_assert_uint_eq(varve_batch_count(batch), 0);
    varve_batch_free(batch);
}
