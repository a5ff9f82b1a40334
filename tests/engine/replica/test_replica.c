/* What a replica does apart from staying equal to its peers (model/test_replicas.c). */
#include <stdio.h>

#include "engine/backup/backup.h"
#include "engine/repair/repair.h"
#include "format/replica.h"
#include "full_disk_rig.h"
#include "suite.h"

#define WALL_MS ((uint64_t)1800000000000)

static struct fixture f;
static struct varve_batch *batch, *decoded;

static void setup(void)
{
    fixture_open_new_store(&f);
    fixture_close(&f);
    install_ticking_clock(f.env);
    crash_env_set_wall_ms(f.crash, WALL_MS);
    f.options.replica = true;
    f.options.compression_bottom = VARVE_COMPRESSION_NONE; /* so that tables can be moved there */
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

static struct varve_position position(void)
{
    struct varve_position applied = {0};
    ck_assert(varve_replica_position(f.db, &applied, NULL));
    return applied;
}

/* Applies an entry with the last batch that was proposed, or with none. */
static enum varve_status entry_apply(uint64_t time_ms, int64_t clock_offset_ms, size_t count)
{
    struct varve_position next = {position().version + 1, .time_ms = time_ms,
                                  .clock_offset_ms = clock_offset_ms};
    struct varve_applied applied = {decoded};
    enum varve_status status = varve_apply(f.db, &next, &applied, count);
    return status == VARVE_OK && count > 0 ? applied.status : status;
}

static enum varve_status propose(void)
{
    struct varve_proposal proposal = {0};
    enum varve_status status = varve_batch_encode(f.db, batch, &proposal);
    if (status == VARVE_OK)
        ck_ok(varve_batch_decode(decoded, proposal.bytes));
    varve_batch_clear(batch);
    return status == VARVE_OK ? entry_apply(0, 0, 1) : status;
}

static void put(const char *key, uint64_t ttl_ms)
{
    ck_ok(ttl_ms == 0
              ? varve_batch_put(batch, varve_slice_str(key), varve_slice_str("v"))
              : varve_batch_put_with(batch, varve_slice_str(key), varve_slice_str("v"),
                                     &(struct varve_attributes){
                                         .expires_at_ms = varve_expiry_after_ms(f.db, ttl_ms)}));
    ck_ok(propose());
}

static void second_pass(void)
{
    int64_t clock_offset_ms = 0;
    clock_us += 1000000;
    crash_env_pass_ms(f.crash, 1000);
    const uint64_t now_ms = varve_replica_clock_ms(f.db, &clock_offset_ms);
    ck_ok(entry_apply(now_ms, clock_offset_ms, 0));
    ck_ok(varve_replica_sync(f.db));
    rig_run_idle_work(f.db);
}

static void plain_expect(const char *path, struct varve_stats before)
{
    struct varve_db *db = NULL;
    ck_ok(db_open(path, &f.options, f.env, true, &db, NULL));
    ck_assert(!varve_replica_position(db, NULL, NULL));
    ck_assert_uint_ne(rig_stats(db).history, before.history);
    ck_assert_uint_gt(rig_stats(db).revision, before.revision + ((uint64_t)1 << 40));
    rig_expect_value(db, "a", "v");
    rig_put(db, "b", "v", VARVE_SYNC_ON);
    ck_ok(varve_close(db));
}

TEST(only_the_log_changes_a_replica)
{
    ck_status(varve_put(f.db, varve_slice_str("a"), varve_slice_str("v"), VARVE_SYNC_ON, NULL),
              VARVE_READ_ONLY);
    ck_status(varve_apply(f.db, &(struct varve_position){2}, NULL, 0), VARVE_INVALID);
    fixture_close(&f);
    f.options.recovery_mode = VARVE_RECOVERY_MISSING_TABLES;
    expect_open_fails(&f, VARVE_INVALID, "recovery_mode tail or strict", ANY_OFFSET);
    f.options.recovery_mode = VARVE_RECOVERY_TAIL;
    f.options.replica = false;
    expect_open_fails(&f, VARVE_INVALID, "varve-tool cluster leave", ANY_OFFSET);
}

TEST(a_batch_travels_compressed)
{
    static char value[5000];
    struct varve_proposal proposal = {0};
    memset(value, 'v', sizeof value - 1);
    ck_ok(varve_batch_put(batch, varve_slice_str("a"), varve_slice_str(value)));
    ck_ok(varve_batch_encode(f.db, batch, &proposal));
    ck_assert(proposal.bytes.size < 100 && proposal.unpacked_bytes > sizeof value);
    ck_ok(propose());
    rig_expect_value(f.db, "a", value);
}

TEST(copies_are_plain_stores)
{
    put("a", 0);
    ck_ok(varve_checkpoint(f.db, "/checkpoint", NULL));
    ck_ok(varve_backup_create(f.db, "/backup", 0, NULL, NULL));
    ck_ok(backup_restore("/backup", "/restored", f.env, NULL, NULL));
    plain_expect("/checkpoint", rig_stats(f.db));
    plain_expect("/restored", rig_stats(f.db));
}

TEST_LOOP(leaving_and_repairing_give_a_plain_store, 0, 2)
{
    struct repair_result result;
    put("a", 0);
    const struct varve_stats before = rig_stats(f.db);
    fixture_kill(&f);
    if (_i == 0) {
        ck_ok(db_replica_leave(RIG_STORE, f.env, NULL));
    } else {
        ck_ok(env_remove(f.env, RIG_STORE "/CURRENT"));
        ck_ok(store_repair(f.env, RIG_STORE, &(struct repair_options){REPAIR_LOSSLESS}, &result,
                           NULL));
    }
    fixture_cut_power(&f, CRASH_LOSE_UNSYNCED);
    plain_expect(RIG_STORE, before);
    ck_status(db_replica_leave(RIG_STORE, f.env, NULL), VARVE_INVALID);
}

TEST(a_replay_finds_what_expired_after_the_synced_position)
{
    put("a", 1000);
    rig_flush(f.db);
    ck_ok(entry_apply(WALL_MS + 5000, 0, 0));
    rig_expect_absent(f.db, "a");
    rig_compact_fully(f.db);
    fixture_cut_power(&f, CRASH_LOSE_UNSYNCED);
    crash_env_pass_ms(f.crash, 100000);
    fixture_open(&f);
    ck_assert_uint_eq(position().version, 1);
    rig_expect_value(f.db, "a", "v");
}

TEST(an_idle_replica_collects_expired_keys_and_keeps_its_log_short)
{
    char key[32];
    f.options.changes_keep_ms = 60000;
    fixture_close(&f);
    fixture_open(&f);
    for (unsigned i = 0; i < 3000; i++) {
        numbered_key_make(key, i);
        put(key, 2000);
    }
    rig_flush(f.db);
    for (unsigned i = 0; i < 5000; i++)
        second_pass();
    ck_assert(core_is_idle(&f.db->core));
    ck_assert_uint_eq(count_files(&f, RIG_STORE, ".sst"), 0);
    ck_assert_uint_le(count_files(&f, RIG_STORE, ".wal"), 3);
    ck_assert_uint_lt(f.db->wal.writer.offset, 200 * 1000);
}

static enum varve_status put_numbered(unsigned number)
{
    char key[32], value[VALUE_BYTES + 1];
    numbered_key_make(key, number);
    numbered_value_make(value, number);
    ck_ok(varve_batch_put(batch, varve_slice_str(key), varve_slice_str(value)));
    return propose();
}

TEST(deletes_pass_on_a_full_disk)
{
    char key[32];
    enum varve_status status = VARVE_OK;
    crash_env_set_capacity(f.crash, DISK_BYTES);
    for (unsigned i = 0; status == VARVE_OK; i++)
        status = put_numbered(i);
    ck_status(status, VARVE_NO_SPACE);
    numbered_key_make(key, 0);
    ck_ok(varve_batch_delete(batch, varve_slice_str(key)));
    ck_ok(propose());
    ck_ok(varve_replica_sync(f.db));
    rig_expect_absent(f.db, key);
}

TEST(puts_within_the_room_fit_and_reclaiming_brings_it_back)
{
    unsigned count = 0;
    crash_env_set_capacity(f.crash, DISK_BYTES);
    while (varve_replica_headroom_bytes(f.db) > DISK_BYTES / 20)
        ck_ok(put_numbered(count++));
    ck_assert_uint_gt((uint64_t)count * VALUE_BYTES, DISK_BYTES / 4);

    ck_ok(varve_batch_delete_range(batch, varve_slice_str(""), varve_slice_str("")));
    ck_ok(propose());
    for (unsigned i = 0; i < 20; i++) {
        ck_ok(varve_replica_reclaim(f.db));
        rig_run_jobs(f.db);
    }
    ck_assert_uint_gt(varve_replica_headroom_bytes(f.db), DISK_BYTES / 2);
}

TEST(an_admitted_put_may_use_the_reserve)
{
    unsigned count = 0;
    crash_env_set_capacity(f.crash, DISK_BYTES);
    while (rig_stats(f.db).state == VARVE_STATE_OK)
        ck_ok(put_numbered(count++));
    ck_assert_uint_eq(varve_replica_headroom_bytes(f.db), 0);
}

TEST(the_limit_on_range_tombstones_applies_before_proposing)
{
    const struct varve_snapshot *snapshot = NULL;
    char start[32], end[32];
    enum varve_status status = VARVE_OK;
    for (unsigned i = 0; i < 300; i++) {
        snprintf(start, sizeof start, "m%u", i);
        put(start, 0);
    }
    ck_ok(varve_snapshot_acquire(f.db, &snapshot));
    for (unsigned i = 0; status == VARVE_OK && i < 2000; i++) {
        snprintf(start, sizeof start, "a%u", i);
        snprintf(end, sizeof end, "z%u", i);
        ck_ok(varve_batch_delete_range(batch, varve_slice_str(start), varve_slice_str(end)));
        status = propose();
    }
    ck_status(status, VARVE_BUSY);
    ck_ok(entry_apply(0, 0, 1)); /* as if a peer had proposed it */
    ck_assert_uint_gt(rig_stats(f.db).range_tombstones, RANGE_TOMBSTONES_MAX);
    varve_snapshot_release(f.db, snapshot);
    fixture_cut_power(&f, CRASH_KEEP_UNSYNCED);
    fixture_open(&f);
    rig_expect_absent(f.db, "m0");
}

TEST(setting_the_wall_clock_expires_nothing_and_clock_offsets_converge)
{
    put("a", 10000);
    crash_env_set_wall_ms(f.crash, WALL_MS + 3600000);
    second_pass();
    rig_expect_value(f.db, "a", "v");
    ck_assert_int_eq(position().clock_offset_ms, -3600000);
    ck_ok(entry_apply(position().time_ms, -3599990, 0)); /* a peer with the same wall clock */
    ck_ok(entry_apply(position().time_ms, -3600020, 0));
    ck_ok(entry_apply(position().time_ms, 0, 0)); /* one with another */
    second_pass();
    ck_assert_int_eq(position().clock_offset_ms, -3599990);

    int64_t clock_offset_ms = 0;
    const uint64_t stored_ms = position().time_ms;
    fixture_cut_power(&f, CRASH_LOSE_UNSYNCED);
    crash_env_pass_ms(f.crash, 5000);
    fixture_open(&f);
    ck_assert_uint_eq(position().time_ms, stored_ms);
    const struct varve_time_estimates estimates = varve_replica_estimate_time(f.db);
    ck_assert_uint_eq(estimates.by_uptime_ms, stored_ms);
    ck_assert_uint_eq(estimates.by_wall_clock_ms, stored_ms + 5010);
    ck_ok(entry_apply(estimates.by_wall_clock_ms, 0, 0));
    ck_assert_uint_eq(varve_replica_clock_ms(f.db, &clock_offset_ms), stored_ms + 5010);
    ck_assert_int_eq(clock_offset_ms, -3599990);
}

static void expect_expiry_at(const char *key, uint64_t time_ms)
{
    ck_ok(entry_apply(time_ms - 1, 0, 0));
    rig_expect_value(f.db, key, "v");
    ck_ok(entry_apply(time_ms, 0, 0));
    rig_expect_absent(f.db, key);
}

TEST(a_time_to_live_counts_from_its_entry)
{
    const struct varve_attributes lock = {.expires_at_ms = varve_expiry_after_ms(f.db, 10000)};
    ck_ok(entry_apply(WALL_MS + 60000, 0, 0)); /* this machine's clock has stood still */
    ck_ok(varve_batch_put_with(batch, varve_slice_str("lock"), varve_slice_str("v"), &lock));
    ck_ok(propose());
    expect_expiry_at("lock", WALL_MS + 70000);
}

TEST(an_expiry_is_kept_while_the_wall_clock_is_set)
{
    struct varve_value old = {0};
    put("a", 10000);
    ck_ok(varve_get_with(f.db, varve_slice_str("a"), NULL, VARVE_GET_NO_VALUE, &old));
    crash_env_set_wall_ms(f.crash, WALL_MS + 3600000);
    ck_ok(varve_batch_put_with(batch, varve_slice_str("a"), varve_slice_str("v"),
                               &(struct varve_attributes){.expires_at_ms = old.same_expiry}));
    ck_ok(propose());
    expect_expiry_at("a", WALL_MS + 10000);
}

TEST(a_subscriber_resumes_after_a_power_cut)
{
    struct varve_changes *changes = NULL;
    struct varve_change change = {0};
    put("a", 0);
    rig_flush(f.db);
    second_pass();
    put("b", 0);
    fixture_cut_power(&f, CRASH_LOSE_UNSYNCED);
    fixture_open(&f);
    put("b", 0);
    second_pass();
    put("c", 0);
    for (uint64_t since = 0; since < 3; since++) {
        ck_ok(varve_changes_open(
            f.db, &(struct varve_changes_options){.has_since = true, .since = since}, &changes));
        ck_ok(varve_changes_next(changes, &change));
        ck_assert_uint_eq(change.revision, since + 1);
        ck_assert_int_eq(change.key.data[0], 'a' + (int)since);
        varve_changes_close(changes);
    }
}

int main(void)
{
    return suite_run(setup, teardown);
}
