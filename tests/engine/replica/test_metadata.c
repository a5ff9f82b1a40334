/* The replica metadata of a replica: its condition, its durability, and what it does to
 * subscribers. */
#include <stdio.h>

#include "base/slice.h"
#include "engine/backup/backup.h"
#include "engine/recovery/verify.h"
#include "engine/repair/repair.h"
#include "fault_env.h"
#include "format/replica.h"
#include "full_disk_rig.h"
#include "suite.h"

#define FAR ((uint64_t)1 << 32)

static struct fixture f;
static struct varve_batch *batch, *decoded;

static void setup(void)
{
    fixture_open_new_store(&f);
    fixture_close(&f);
    f.options.replica = true;
    fixture_open(&f);
    ck_ok(varve_replica_begin(f.db));
    ck_ok(varve_batch_new(&batch));
    ck_ok(varve_batch_new(&decoded));
}

static void teardown(void)
{
    varve_batch_free(batch);
    varve_batch_free(decoded);
    fixture_deinit(&f);
}

static uint64_t version(void)
{
    struct varve_position applied = {0};
    ck_assert(varve_replica_position(f.db, &applied, NULL));
    return applied.version;
}

/* Applies `batch` as an entry of its own. */
static enum varve_status propose(uint64_t metadata_revision)
{
    struct varve_proposal proposal = {0};
    struct varve_position next = {version() + 1};
    struct varve_applied applied = {decoded};
    varve_batch_require_metadata(batch, metadata_revision);
    ck_ok(varve_batch_encode(f.db, batch, &proposal));
    ck_ok(varve_batch_decode(decoded, proposal.bytes));
    varve_batch_clear(batch);
    enum varve_status status = varve_apply(f.db, &next, &applied, 1);
    return status == VARVE_OK ? applied.status : status;
}

static void put(const char *key)
{
    ck_ok(varve_batch_put(batch, varve_slice_str(key), varve_slice_str("v")));
    ck_ok(propose(varve_metadata_revision(f.db)));
}

static enum varve_status metadata_change(const char *text, uint64_t above, bool begins_epoch)
{
    ck_ok(varve_batch_set_metadata(
        batch, &(struct varve_metadata_change){varve_slice_str(text), above, begins_epoch}));
    return propose(varve_metadata_revision(f.db));
}

static void metadata_expect(struct varve_db *db, const char *text, uint64_t revision,
                            uint64_t epoch)
{
    const struct varve_metadata *metadata = varve_metadata_acquire(db);
    ck_assert_ptr_nonnull(metadata);
    ck_assert(slice_is(metadata->bytes, text));
    ck_assert_uint_eq(metadata->revision, revision);
    ck_assert_uint_eq(metadata->epoch, epoch);
    varve_metadata_release(metadata);
}

static enum varve_status follow(uint64_t since, struct varve_changes **ret_changes)
{
    return varve_changes_open(
        f.db, &(struct varve_changes_options){.has_since = true, .since = since}, ret_changes);
}

static void next_expect(struct varve_changes *changes, const char *key, uint64_t revision)
{
    struct varve_change change = {0};
    ck_ok(varve_changes_next(changes, &change));
    ck_assert(slice_is(change.key, key));
    ck_assert_uint_eq(change.revision, revision);
}

TEST(a_batch_is_applied_only_with_its_metadata)
{
    put("a");
    ck_assert_ptr_null(varve_metadata_acquire(f.db));
    ck_ok(metadata_change("one", 0, true));
    for (uint64_t other = 0; other < 4; other += 1 + (other == 1)) {
        ck_ok(varve_batch_put(batch, varve_slice_str("b"), varve_slice_str("v")));
        ck_status(propose(other), VARVE_MOVED);
        ck_ok(varve_batch_set_metadata(batch,
                                       &(struct varve_metadata_change){varve_slice_str("two")}));
        ck_status(propose(other), VARVE_MOVED);
    }
    rig_expect_absent(f.db, "b");
    metadata_expect(f.db, "one", 2, 2);
    put("b");
    ck_assert_uint_eq(rig_stats(f.db).revision, 3);
    ck_assert_uint_eq(version(), 9);
}

TEST(a_metadata_is_alone_in_its_batch_and_its_entry)
{
    struct varve_proposal proposal = {0};
    ck_status(varve_batch_set_metadata(batch, &(struct varve_metadata_change){0}), VARVE_INVALID);
    ck_status(varve_batch_set_metadata(
                  batch, &(struct varve_metadata_change){varve_slice_str("x"), (uint64_t)1 << 52}),
              VARVE_INVALID);
    ck_ok(varve_batch_set_metadata(batch, &(struct varve_metadata_change){varve_slice_str("one")}));
    ck_ok(varve_batch_encode(f.db, batch, &proposal));
    ck_assert(proposal.begins_entry && proposal.ends_entry && !proposal.has_puts);
    ck_ok(varve_batch_decode(decoded, proposal.bytes));
    struct varve_applied twice[] = {{decoded}, {decoded}};
    ck_status(varve_apply(f.db, &(struct varve_position){1}, twice, 2), VARVE_INVALID);
    ck_ok(varve_batch_put(batch, varve_slice_str("a"), varve_slice_str("v")));
    ck_status(varve_batch_encode(f.db, batch, &proposal), VARVE_INVALID);
}

TEST_LOOP(every_position_survives_a_restart, 0, 4)
{
    put("a");
    ck_ok(metadata_change("one", 0, false));
    ck_ok(metadata_change("two", FAR, false));
    ck_ok(metadata_change("three", FAR, false));
    if (_i == 3)
        rig_run_jobs(f.db);
    if (_i == 2)
        fixture_close(&f);
    else
        fixture_cut_power(&f, _i == 0 ? CRASH_LOSE_UNSYNCED : CRASH_KEEP_UNSYNCED);
    struct varve_verify_report report = {0};
    ck_ok(store_verify(f.env, RIG_STORE, NULL, NULL, &report, NULL));
    ck_assert_uint_eq(report.revision, FAR + 2);
    f.options.recovery_mode = VARVE_RECOVERY_STRICT;
    fixture_open(&f);
    metadata_expect(f.db, "three", FAR + 2, 0);
    ck_assert_uint_eq(version(), 4);
    put("b");
    const uint64_t positions[] = {1, 2, FAR + 1, FAR + 2};
    struct varve_changes *changes = NULL;
    for (size_t i = 0; i < ARRAY_COUNT(positions); i++) {
        ck_ok(follow(positions[i], &changes));
        next_expect(changes, "b", FAR + 3);
        varve_changes_close(changes);
    }
    ck_status(follow(3, &changes), VARVE_HISTORY_CHANGED);
}

TEST(a_rotation_after_a_skip_leaves_no_torn_tail)
{
    put("a");
    ck_ok(metadata_change("one", FAR, false));
    mutex_lock(&f.db->wal.lock);
    ck_ok(wal_rotate_locked(&f.db->wal));
    mutex_unlock(&f.db->wal.lock);
    put("b");
    fixture_cut_power(&f, CRASH_KEEP_UNSYNCED);
    f.options.recovery_mode = VARVE_RECOVERY_STRICT;
    fixture_open(&f);
    rig_expect_value(f.db, "b", "v");
}

/* Fails each call of the commit in turn. Then the store goes on, or loses power. */
TEST_LOOP(metadata_and_position_change_together, 0, 4)
{
    bool has_failed = true;
    for (uint64_t k = 1; has_failed; k++) {
        teardown();
        setup();
        fixture_close(&f);
        struct fault_env *fault = fault_env_new(f.env);
        f.db = rig_open(fault_env_env(fault), &f.options);
        ck_ok(metadata_change("one", 0, true));
        put("a");
        fault_env_set_rule(fault,
                           &(struct fault_rule){.operations = FAULT_ANY,
                                                .nth_call = k,
                                                .is_permanent = _i != 2,
                                                .status = _i < 2 ? VARVE_IO : VARVE_NO_SPACE});
        enum varve_status status = metadata_change("two", FAR, true);
        has_failed = fault_env_selected_calls(fault) > 0;
        if (status == VARVE_NO_SPACE && _i == 2) {
            metadata_expect(f.db, "one", 1, 1);
            ck_ok(status = metadata_change("two", FAR, true));
        }
        fixture_cut_power(&f, _i % 2 == 0 ? CRASH_LOSE_UNSYNCED : CRASH_KEEP_UNSYNCED);
        fault_env_free(fault);
        fixture_open(&f);
        ck_assert(status != VARVE_OK || version() == 3);
        if (version() == 1)
            put("a");
        if (version() == 2)
            ck_ok(metadata_change("two", FAR, true));
        metadata_expect(f.db, "two", FAR + 1, FAR + 1);
        ck_assert_uint_eq(rig_stats(f.db).revision, FAR + 1);
        rig_expect_value(f.db, "a", "v");
    }
}

TEST(copies_and_repairs_keep_the_metadata)
{
    struct repair_result result;
    put("a");
    ck_ok(metadata_change("one", FAR, true));
    put("b");
    ck_ok(varve_backup_create(f.db, "/backup", 0, NULL, NULL));
    ck_ok(backup_restore("/backup", "/restored", f.env, NULL, NULL));
    ck_ok(varve_replica_copy(f.db, "/fetched", NULL, NULL));
    ck_ok(env_remove(f.env, "/fetched/BACKUP"));
    fixture_kill(&f);
    ck_ok(env_remove(f.env, RIG_STORE "/CURRENT"));
    ck_ok(store_repair(f.env, RIG_STORE, &(struct repair_options){REPAIR_LOSSLESS}, &result, NULL));
    const char *const paths[] = {"/restored", "/fetched", RIG_STORE};
    for (size_t i = 0; i < ARRAY_COUNT(paths); i++) {
        struct varve_db *db = NULL;
        ck_ok(db_open(paths[i], &f.options, f.env, true, &db, NULL));
        metadata_expect(db, "one", FAR + 1, FAR + 1);
        rig_expect_value(db, "b", "v");
        ck_ok(varve_close(db));
    }
}

static void count_wake(void *context)
{
    ++*(unsigned *)context;
}

TEST(an_epoch_ends_subscribers_and_every_metadata_wakes_watches)
{
    unsigned wakes = 0;
    const struct varve_interest interest = {varve_slice_str("k"), .one_key = true, count_wake,
                                            &wakes};
    const struct varve_snapshot *snapshot = NULL;
    struct varve_watch *watch = NULL;
    struct varve_changes *changes = NULL, *other = NULL;
    struct varve_change change = {0};
    struct varve_history history;
    ck_ok(varve_watch_open(f.db, &interest, &watch));
    ck_ok(varve_changes_open(f.db, &(struct varve_changes_options){interest}, &changes));
    ck_status(varve_changes_next(changes, &change), VARVE_END);
    ck_ok(metadata_change("one", 0, false));
    ck_assert_uint_eq(wakes, 2);
    ck_status(varve_changes_next(changes, &change), VARVE_END);
    ck_assert_uint_eq(varve_changes_position(changes), 1);

    ck_ok(metadata_change("two", 0, true));
    ck_assert_uint_eq(wakes, 3);
    put("k");
    ck_status(varve_changes_next(changes, &change), VARVE_HISTORY_CHANGED);
    ck_assert_uint_lt(varve_changes_position(changes), 2);
    ck_status(varve_changes_snapshot(changes, &snapshot), VARVE_HISTORY_CHANGED);
    ck_status(follow(1, &other), VARVE_HISTORY_CHANGED);
    varve_history_read(f.db, &history);
    ck_assert_uint_eq(history.oldest_revision, 2);
    ck_ok(follow(2, &other));
    next_expect(other, "k", 3);
    varve_changes_close(other);
    varve_changes_close(changes);
    varve_watch_close(watch);
}

static bool is_not_c(void *selection, struct varve_slice key)
{
    return !slice_is(key, "c");
}

TEST(a_commit_ends_with_its_last_selected_change)
{
    struct varve_changes *changes = NULL;
    struct varve_change change = {0};
    ck_ok(varve_changes_open(f.db, &(struct varve_changes_options){.selects = is_not_c}, &changes));
    ck_ok(varve_batch_put(batch, varve_slice_str("b"), varve_slice_str("v")));
    put("c");
    ck_ok(varve_changes_next(changes, &change));
    ck_assert(slice_is(change.key, "b") && !change.more);
    ck_status(varve_changes_next(changes, &change), VARVE_END);
    varve_changes_close(changes);
}

int main(void)
{
    return suite_run(setup, teardown);
}
