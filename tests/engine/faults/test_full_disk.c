/*
 * A full disk: the store opens, serves reads, reports why it refuses writes, and accepts them again
 * by itself. It runs on the crash environment, which can also simulate power cuts.
 */
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "budget.h"
#include "engine/compaction/manual.h"
#include "fault_env.h"
#include "full_disk_rig.h"
#include "must.h"
#include "suite.h"

static enum varve_state state_of(struct fixture *f)
{
    struct varve_stats stats = rig_stats(f->db);
    ck_assert_int_eq(stats.state == VARVE_STATE_OK, stats.state_reason[0] == '\0');
    return stats.state;
}

struct collector {
    struct varve_write_receiver receiver;
    size_t count;
};

static void collect(struct varve_write_receiver *receiver, struct varve_write_request *list)
{
    for (; list != NULL; list = list->next)
        ((struct collector *)receiver)->count++;
}

/* Shrinks the disk to one byte, so that even deleting files makes no space available. */
static void remove_all_space(struct fixture *f)
{
    crash_env_set_capacity(f->crash, 1);
}

/* Simulates another program taking all free space. The store can only use what it frees itself. */
static void remove_free_space(struct fixture *f, uint64_t capacity)
{
    crash_env_set_capacity(f->crash, capacity - crash_env_free_bytes(f->crash));
}

#define FREE_BYTES ((uint64_t)40 << 10) /* less than the reserve needs */
#define DELETES 100u

TEST_EACH(open_on_a_full_disk, style, compaction_styles)
{
    struct fixture f;
    struct model model = {0};
    fixture_open_on_small_disk(&f, style->compaction);
    unsigned next = put_until_disk_is_full(&f, 0, VARVE_SYNC_ON, &model);
    ck_assert_uint_gt(model.count, 100);
    ck_assert_int_eq(state_of(&f), VARVE_STATE_NO_SPACE);
    rig_expect_model(f.db, &model);

    for (int i = 0; i < 3; i++) {
        fixture_kill(&f);
        remove_all_space(&f);
        fixture_open(&f);
        ck_assert_int_eq(state_of(&f), VARVE_STATE_NO_SPACE);
        rig_expect_model(f.db, &model);
        ck_assert_int_eq(put_numbered_key(&f, next, VARVE_SYNC_ON, &model), VARVE_NO_SPACE);
        rig_expect_model(f.db, &model);
    }
    crash_env_set_capacity(f.crash, 16 * DISK_BYTES);
    idle_for_four_seconds(&f);
    ck_assert_int_eq(state_of(&f), VARVE_STATE_OK);
    for (unsigned i = 0; i < 100; i++)
        ck_assert_int_eq(put_numbered_key(&f, next + i, VARVE_SYNC_ON, &model), VARVE_OK);
    rig_expect_model(f.db, &model);
    fixture_kill(&f);
    fixture_open(&f);
    rig_expect_model(f.db, &model);
    fixture_deinit(&f);
    model_deinit(&model);
}

/* The disk becomes full after a clean close. */
TEST_EACH(open_on_a_full_disk_after_a_clean_close, style, compaction_styles)
{
    struct fixture f;
    struct model model = {0};
    fixture_open_on_small_disk(&f, style->compaction);
    for (unsigned i = 0; i < 20; i++)
        ck_assert_int_eq(put_numbered_key(&f, i, VARVE_SYNC_OFF, &model), VARVE_OK);
    fixture_close(&f);
    for (int i = 0; i < 3; i++) {
        remove_all_space(&f);
        fixture_open(&f);
        rig_expect_model(f.db, &model);
        crash_env_set_capacity(f.crash, DISK_BYTES);
        ck_assert_int_eq(put_numbered_key(&f, 100 + (unsigned)i, VARVE_SYNC_ON, &model), VARVE_OK);
        if (i == 0)
            fixture_kill(&f);
        else
            fixture_close(&f);
    }
    fixture_open(&f);
    rig_expect_model(f.db, &model);
    fixture_deinit(&f);
    model_deinit(&model);
}

/* The log ends with an incomplete frame. Recovery removes the torn tail only once there is space to
 * save a copy in lost/. */
TEST(torn_tail_is_saved_once_there_is_space)
{
    struct fixture f;
    fixture_open_new_store(&f);
    uint64_t id = active_wal_segment(&f);
    rig_put(f.db, "a", "1", VARVE_SYNC_ON);
    rig_put(f.db, "b", "2", VARVE_SYNC_OFF);
    fixture_kill(&f);
    struct wal_frame torn = find_wal_frame(&f, id, 1);
    ck_assert(crash_env_flip_byte(f.crash, wal_segment_path(id),
                                  torn.offset + WAL_FRAME_HEADER_BYTES + 2, 1));
    for (int i = 0; i < 2; i++) {
        remove_all_space(&f);
        fixture_open(&f);
        rig_expect_value(f.db, "a", "1");
        rig_expect_absent(f.db, "b");
        ck_assert_uint_eq(count_files(&f, RIG_STORE "/lost/", ".wal-"), 0);
        if (i == 0)
            fixture_kill(&f);
    }
    crash_env_set_capacity(f.crash, 0);
    idle_for_four_seconds(&f);
    rig_put(f.db, "c", "3", VARVE_SYNC_ON);
    struct found_files lost = {0};
    ck_assert_uint_eq(find_files(&f, RIG_STORE "/lost/", ".wal-", &lost), 1);
    ck_assert_uint_eq(lost.content.size, torn.end_offset - torn.offset);
    buf_deinit(&lost.content);
    fixture_kill(&f);
    fixture_open(&f);
    rig_expect_value(f.db, "a", "1");
    rig_expect_absent(f.db, "b");
    rig_expect_value(f.db, "c", "3");
    fixture_deinit(&f);
}

/*
 * The store crashes after a WAL rotation, before the old segment is sealed. It is then opened on a
 * full disk.
 */
TEST_LOOP(two_unsealed_segments, 0, 2)
{
    struct fixture f;
    uint64_t full = 0;
    fixture_open_new_store(&f);
    rig_put(f.db, "a", "1", VARVE_SYNC_ON);
    rig_put(f.db, "b", "2", VARVE_SYNC_OFF);
    must_ok(manual_flush_begin(&f.db->manual, &full));
    rig_put(f.db, "c", "3", VARVE_SYNC_OFF);
    fixture_cut_power(&f, CRASH_KEEP_UNSYNCED);
    /* Damages the end of the first segment, so that recovery drops the second segment too. */
    if (_i == 1)
        damage_wal_frame(&f, full, 1);
    for (int i = 0; i < 2; i++) {
        remove_all_space(&f);
        fixture_open(&f);
        rig_expect_value(f.db, "a", "1");
        rig_expect_value(f.db, "b", _i == 0 ? "2" : NULL);
        rig_expect_value(f.db, "c", _i == 0 ? "3" : NULL);
        if (i == 0)
            fixture_kill(&f);
    }
    crash_env_set_capacity(f.crash, 0);
    rig_put(f.db, "d", "4", VARVE_SYNC_ON);
    ck_assert_uint_eq(count_files(&f, RIG_STORE "/lost/", ".wal-"), _i == 0 ? 0 : 2);
    for (int i = 0; i < 2; i++) {
        rig_expect_value(f.db, "a", "1");
        rig_expect_value(f.db, "b", _i == 0 ? "2" : NULL);
        rig_expect_value(f.db, "c", _i == 0 ? "3" : NULL);
        rig_expect_value(f.db, "d", "4");
        fixture_kill(&f);
        fixture_open(&f);
    }
    fixture_deinit(&f);
}

/*
 * Cuts the power at each operation while a store opens on a full disk, and while it recovers after
 * space is freed.
 */
TEST_EACH(power_cuts_on_a_full_disk, style, compaction_styles)
{
    struct fixture f;
    struct model model = {0};
    fixture_open_on_small_disk(&f, style->compaction);
    unsigned next = put_until_disk_is_full(&f, 0, VARVE_SYNC_ON, &model);
    fixture_kill(&f);
    struct crash_env *base = f.crash;
    uint64_t images = 0, step = budget_choose(25, 5, 1);
    for (uint64_t k = 0;; k += step) {
        struct varve_db *db = NULL;
        struct model now = {0};
        model_clone(&model, &now);
        f.crash = crash_env_clone(base);
        f.env = crash_env_env(f.crash);
        install_ticking_clock(f.env);
        crash_env_set_capacity(f.crash, 1);
        crash_env_cut_power_after(f.crash, k);
        bool opened = rig_try_open(f.env, &f.options, &db, NULL) == VARVE_OK;
        unsigned tried = next;
        if (opened) {
            f.db = db;
            (void)put_numbered_key(&f, tried++, VARVE_SYNC_ON, &now);
            crash_env_set_capacity(f.crash, 0);
            idle_for_four_seconds(&f);
            for (unsigned i = 0; i < 3; i++)
                (void)put_numbered_key(&f, tried++, VARVE_SYNC_ON, &now);
            idle_for_four_seconds(&f);
            fixture_kill(&f);
        }
        bool whole = !crash_env_has_lost_power(f.crash);
        for (uint64_t seed = 0; seed < 2; seed++) {
            struct crash_env *image = crash_env_copy_after_power_cut(
                f.crash, k + seed, seed == 0 ? CRASH_LOSE_UNSYNCED : CRASH_LOSE_SOME_UNSYNCED);
            struct model found = {0};
            db = rig_open(crash_env_env(image), &f.options);
            ck_assert_int_eq(rig_try_read(db, NULL, &found), VARVE_OK);
            for (size_t i = 0; i < now.count; i++) {
                const struct model_entry *entry = model_get(&found, now.entries[i]->key);
                ck_assert_msg(
                    entry != NULL && varve_slice_compare(entry->value, now.entries[i]->value) == 0,
                    "a power cut after %" PRIu64 " operations loses %.*s", k,
                    (int)now.entries[i]->key.size, (const char *)now.entries[i]->key.data);
            }
            ck_assert_uint_le(found.count, now.count + 1); /* + 1: the write in progress */
            db_abandon(db);
            model_deinit(&found);
            crash_env_free(image);
            images++;
        }
        model_deinit(&now);
        crash_env_free(f.crash);
        if (whole)
            break;
    }
    ck_assert_uint_gt(images, 4);
    crash_env_free(base);
    model_deinit(&model);
}

/* Deletes succeed while puts are refused, and puts can use the space that the deletes free. */
TEST_EACH(deletes_succeed_on_a_full_disk, style, compaction_styles)
{
    struct fixture f;
    struct model model = {0};
    fixture_open_on_small_disk(&f, style->compaction);
    unsigned next = put_until_disk_is_full(&f, 0, VARVE_SYNC_ON, &model);
    idle_for_four_seconds(&f);
    while (put_numbered_key(&f, next, VARVE_SYNC_ON, &model) == VARVE_OK)
        next++;
    remove_free_space(&f, DISK_BYTES);
    uint64_t left = model.count / 10;
    while (model.count > left) {
        struct varve_slice key = model.entries[0]->key;
        ck_assert_int_eq(varve_delete(f.db, key, VARVE_SYNC_ON, NULL), VARVE_OK);
        ck_assert(model_delete(&model, key));
        /* Even a tiny put cannot use the space reserved for deletes. */
        if (varve_put(f.db, varve_slice_str("x"), varve_slice_str("x"), VARVE_SYNC_ON, NULL) ==
            VARVE_OK) {
            ck_assert(!atomic_load(&f.db->reserve.released));
            ck_assert_int_eq(varve_delete(f.db, varve_slice_str("x"), VARVE_SYNC_ON, NULL),
                             VARVE_OK);
        }
        if (model.count == left + 20) { /* deletes must succeed after a restart too */
            fixture_kill(&f);
            fixture_open(&f);
        }
    }
    rig_expect_model(f.db, &model);
    rig_compact_fully(f.db);
    struct varve_stats stats = rig_stats(f.db);
    ck_assert_uint_lt(stats.table_bytes, 2 * model.count * VALUE_BYTES);
    for (unsigned i = 0; i < 20; i++)
        ck_assert_int_eq(put_numbered_key(&f, next + i, VARVE_SYNC_ON, &model), VARVE_OK);
    stats = rig_stats(f.db);
    ck_assert_int_eq(stats.state, VARVE_STATE_OK);
    rig_expect_model(f.db, &model);
    fixture_kill(&f);
    fixture_open(&f);
    rig_expect_model(f.db, &model);
    fixture_deinit(&f);
    model_deinit(&model);
}

/*
 * The process was killed while its disk reserve was released, and other programs have taken that
 * space. The store must not spend the few free bytes on a flush for each delete.
 */
TEST_EACH(deletes_succeed_without_a_reserve, style, compaction_styles)
{
    struct fixture f;
    struct model model = {0};
    char path[FILENAME_BYTES_MAX];
    fixture_open_on_small_disk(&f, style->compaction);
    (void)put_until_disk_is_full(&f, 0, VARVE_SYNC_ON, &model);
    idle_for_four_seconds(&f);
    fixture_kill(&f);
    ck_assert_int_eq(filename_path(path, RIG_STORE, FILE_RESERVE, 0), VARVE_OK);
    enum varve_status removed = env_remove(f.env, path);
    ck_assert(removed == VARVE_OK || removed == VARVE_NOT_FOUND);
    f.options.memtable_bytes = (size_t)256 << 10;
    remove_free_space(&f, DISK_BYTES + FREE_BYTES);
    fixture_open(&f);
    for (unsigned i = 0; i < DELETES; i++)
        ck_assert_int_eq(varve_delete(f.db, model.entries[i]->key, VARVE_SYNC_ON, NULL), VARVE_OK);
    fixture_deinit(&f);
    model_deinit(&model);
}

/* To free space, the store drops deleted entries from tables while their tombstones are only in the
 * WAL. The test cuts the power during this work. */
TEST_EACH(power_cuts_while_deletes_free_space, style, compaction_styles)
{
    struct fixture f;
    struct model all = {0};
    fixture_open_on_small_disk(&f, style->compaction);
    (void)put_until_disk_is_full(&f, 0, VARVE_SYNC_ON, &all);
    idle_for_four_seconds(&f);
    fixture_kill(&f);
    struct crash_env *base = f.crash;
    uint64_t free_bytes = crash_env_free_bytes(base), step = budget_choose(101, 23, 1), images = 0;
    for (uint64_t k = 3;; k += step) {
        size_t deleted = 0;
        f.crash = crash_env_clone(base);
        f.env = crash_env_env(f.crash);
        install_ticking_clock(f.env);
        crash_env_set_capacity(f.crash, DISK_BYTES - free_bytes);
        crash_env_cut_power_after(f.crash, k);
        if (rig_try_open(f.env, &f.options, &f.db, NULL) == VARVE_OK) {
            /* Every second delete is not synced. Only the last deletes may be lost, and only
             * unsynced ones. */
            enum varve_status status = VARVE_OK;
            for (; status == VARVE_OK && deleted < all.count / 2; deleted++)
                status = varve_delete(f.db, all.entries[deleted]->key,
                                      deleted % 2 == 0 ? VARVE_SYNC_ON : VARVE_SYNC_OFF, NULL);
            ck_assert(status == VARVE_OK || crash_env_has_lost_power(f.crash));
            deleted -= status != VARVE_OK;
            fixture_kill(&f);
        }
        bool whole = !crash_env_has_lost_power(f.crash);
        struct crash_env *image =
            crash_env_copy_after_power_cut(f.crash, k, CRASH_LOSE_SOME_UNSYNCED);
        struct varve_db *db = rig_open(crash_env_env(image), &f.options);
        struct model found = {0};
        ck_assert_int_eq(rig_try_read(db, NULL, &found), VARVE_OK);
        size_t gone = all.count - found.count; /* keys were deleted in ascending order */
        ck_assert_msg(gone + 2 >= deleted && gone <= deleted + 1,
                      "a power cut after %" PRIu64 " operations: %zu deletes, %zu keys are missing",
                      k, deleted, gone);
        for (size_t i = 0; i < found.count; i++)
            ck_assert(varve_slice_compare(found.entries[i]->key, all.entries[gone + i]->key) == 0 &&
                      varve_slice_compare(found.entries[i]->value, all.entries[gone + i]->value) ==
                          0);
        model_deinit(&found);
        db_abandon(db);
        crash_env_free(image);
        crash_env_free(f.crash);
        images++;
        if (whole)
            break;
    }
    ck_assert_uint_gt(images, 4);
    crash_env_free(base);
    model_deinit(&all);
}

/* Disk images taken after a manifest record is written but before it is synced. */
struct moments {
    struct crash_env *crash, *at[16];
    size_t count;
};

static void moment_keep(void *context)
{
    struct moments *moments = context;
    must(moments->count < sizeof moments->at / sizeof moments->at[0]);
    moments->at[moments->count++] = crash_env_clone(moments->crash);
}

/*
 * The process dies before the manifest's last record is synced, the next open has no space, and
 * then the power fails. The manifest may lose that record, but all files that it then names must
 * exist.
 */
TEST_EACH(orphans_are_removed_after_the_manifest_is_durable, style, compaction_styles)
{
    struct fixture f;
    struct model model = {0};
    fixture_open_on_small_disk(&f, style->compaction);
    struct moments moments = {.crash = f.crash};
    const struct fault_rule rule = {.operations = FAULT_SYNC,
                                    .pattern = "manifest-*",
                                    .nth_call = 1,
                                    .is_permanent = true,
                                    .hook = moment_keep,
                                    .context = &moments};
    struct fault_env *fault = fault_env_new(f.env);
    fixture_kill(&f);
    f.db = rig_open(fault_env_env(fault), &f.options);
    for (unsigned i = 0; i < 60; i++)
        ck_assert_int_eq(put_numbered_key(&f, i % 40, VARVE_SYNC_ON, &model), VARVE_OK);
    rig_flush(f.db);
    for (unsigned i = 0; i < 20; i++)
        ck_assert_int_eq(put_numbered_key(&f, i, VARVE_SYNC_ON, &model), VARVE_OK);
    rig_flush(f.db);
    for (unsigned i = 0; i < 5; i++)
        ck_assert_int_eq(put_numbered_key(&f, i, VARVE_SYNC_ON, &model), VARVE_OK);
    fault_env_set_rule(fault, &rule);
    rig_compact_fully(f.db);
    fault_env_set_rule(fault, NULL);
    fixture_kill(&f);
    fault_env_free(fault);
    ck_assert_uint_ge(moments.count, 2);
    for (size_t i = 0; i < moments.count; i++) {
        crash_env_set_capacity(moments.at[i], 1);
        db_abandon(rig_open(crash_env_env(moments.at[i]), &f.options));
        for (uint64_t seed = 0; seed < 8; seed++) {
            struct crash_env *image =
                crash_env_copy_after_power_cut(moments.at[i], seed, CRASH_LOSE_SOME_UNSYNCED);
            struct varve_db *db = rig_open(crash_env_env(image), &f.options);
            rig_expect_model_ignoring_revisions(db, &model);
            db_abandon(db);
            crash_env_free(image);
        }
        crash_env_free(moments.at[i]);
    }
    fixture_deinit(&f);
    model_deinit(&model);
}

/* Puts and deletes of several callers form one commit group, and each gets its own result. */
TEST(puts_of_a_group_are_refused_individually)
{
    struct fixture f;
    struct model model = {0};
    fixture_open_on_small_disk(&f, VARVE_COMPACTION_TIERED);
    unsigned next = put_until_disk_is_full(&f, 0, VARVE_SYNC_ON, &model);
    remove_free_space(&f, DISK_BYTES);
    struct varve_batch *batches[3] = {0};
    struct varve_write_request requests[3] = {0};
    struct collector collector = {.receiver.deliver = collect};
    char key[32], value[VALUE_BYTES + 1];
    numbered_value_make(value, next);
    for (int i = 0; i < 3; i++) {
        must_ok(varve_batch_new(&batches[i]));
        if (i == 1)
            must_ok(varve_batch_put(batches[i], varve_slice_str("new"), varve_slice_str(value)));
        else
            must_ok(varve_batch_delete(batches[i], model.entries[i]->key));
        requests[i] = (struct varve_write_request){.batch = batches[i],
                                                   .receiver = &collector.receiver,
                                                   .sync = VARVE_SYNC_ON,
                                                   .next = i < 2 ? &requests[i + 1] : NULL};
    }
    varve_write_async_list(f.db, &requests[0]);
    ck_assert_uint_eq(collector.count, 3);
    ck_assert_int_eq(requests[0].status, VARVE_OK);
    ck_assert_int_eq(requests[1].status, VARVE_NO_SPACE);
    ck_assert_int_eq(requests[2].status, VARVE_OK);
    rig_expect_absent(f.db, "new");
    numbered_key_make(key, 0);
    rig_expect_absent(f.db, key);
    for (int i = 0; i < 3; i++)
        varve_batch_free(batches[i]);
    fixture_deinit(&f);
    model_deinit(&model);
}

/* One key is overwritten many times. Almost no data is live, so the disk never becomes full. */
TEST_EACH(overwrites_need_no_space, style, compaction_styles)
{
    struct fixture f;
    fixture_open_on_small_disk(&f, style->compaction);
    crash_env_set_capacity(f.crash, 3 * f.options.memtable_bytes);
    f.options.wal_segments_spare = 4;
    fixture_kill(&f);
    fixture_open(&f);
    char value[VALUE_BYTES + 1];
    for (unsigned i = 0; i < 2000; i++) {
        numbered_value_make(value, i);
        enum varve_status status = VARVE_BUSY;
        for (int tries = 0; tries < 3 && status == VARVE_BUSY; tries++) {
            if (tries > 0) /* simulates the caller's wait between attempts */
                idle_for_four_seconds(&f);
            status = varve_put(f.db, varve_slice_str("one"), varve_slice_str(value), VARVE_SYNC_ON,
                               NULL);
        }
        ck_assert_int_eq(status, VARVE_OK);
    }
    struct varve_stats stats = rig_stats(f.db);
    ck_assert_int_eq(stats.state, VARVE_STATE_OK);
    ck_assert_uint_gt(stats.reserve_bytes, 0);
    fixture_kill(&f);
    fixture_open(&f);
    rig_expect_value(f.db, "one", value);
    fixture_deinit(&f);
}

/*
 * The disk is too small for the log of a full memtable. The store must flush early, while there is
 * still space for the table.
 */
TEST_EACH(log_leaves_space_for_the_flush, style, compaction_styles)
{
    struct fixture f;
    struct model model = {0};
    fixture_open_on_small_disk(&f, style->compaction);
    fixture_kill(&f);
    f.options.memtable_bytes = 2 * DISK_BYTES;
    fixture_open(&f);
    for (unsigned i = 0; i < 3000; i++) {
        ck_assert_int_eq(put_numbered_key(&f, i, VARVE_SYNC_OFF, &model), VARVE_OK);
        if (model.count <= 20)
            continue;
        must_ok(varve_delete(f.db, model.entries[0]->key, VARVE_SYNC_OFF, NULL));
        ck_assert(model_delete(&model, model.entries[0]->key));
    }
    rig_expect_model(f.db, &model);
    fixture_deinit(&f);
    model_deinit(&model);
}

/*
 * With two levels and scattered keys, each compaction rewrites the whole store. Such a compaction
 * stops fitting long before the disk is full. Level 0 then grows, and must not stop the puts.
 */
TEST_EACH(puts_continue_when_compactions_stop_fitting, style, compaction_styles)
{
    const uint64_t disk_bytes = 8 * DISK_BYTES;
    struct fixture f;
    struct model model = {0};
    fixture_open_on_small_disk(&f, style->compaction);
    fixture_kill(&f);
    crash_env_set_capacity(f.crash, disk_bytes);
    f.options.max_levels = 2;
    f.options.level0_stop = f.options.level0_trigger + 1;
    fixture_open(&f);

    for (unsigned i = 0; i < disk_bytes / 2 / VALUE_BYTES; i++) {
        ck_assert_int_eq(put_numbered_key(&f, i * 7919 % 10007, VARVE_SYNC_OFF, &model), VARVE_OK);
        if (i % 20 == 0)
            idle_for_four_seconds(&f);
    }
    ck_assert_uint_gt(atomic_load(&f.db->core.figures.level0_runs), f.options.level0_stop);

    rig_expect_model(f.db, &model);
    fixture_deinit(&f);
    model_deinit(&model);
}

/* Whatever a put lacks, a block or many, it learns that before it has written. */
TEST(refused_puts_write_nothing)
{
    static const uint8_t value[128 << 10];
    struct fixture f;
    fixture_open_on_small_disk(&f, VARVE_COMPACTION_TIERED);

    /* The segment ends with a whole block, and 80 KiB are free. The puts become smaller. */
    crash_env_set_capacity(f.crash, DISK_BYTES - crash_env_free_bytes(f.crash) + (80 << 10));
    core_no_space(&f.db->core, CORE_NO_SPACE_LOG, "writing to the WAL");
    const uint64_t written = crash_env_written_bytes(f.crash);
    size_t size = sizeof value;
    for (; varve_put(f.db, varve_slice_str("large"), varve_slice_of(value, size), VARVE_SYNC_OFF,
                     NULL) == VARVE_NO_SPACE;
         size -= 512)
        ck_assert_uint_eq(crash_env_written_bytes(f.crash), written);
    ck_assert(size > (80 << 10) && size < sizeof value);
    fixture_deinit(&f);
}

/* If the disk has enough space, old WAL segments are kept for reuse and show in the statistics. */
TEST(spare_segments_are_kept_with_enough_space)
{
    struct fixture f;
    fixture_open_on_small_disk(&f, VARVE_COMPACTION_TIERED);
    crash_env_set_capacity(f.crash, (uint64_t)64 << 20);
    char value[VALUE_BYTES + 1];
    for (unsigned i = 0; i < 1000; i++) {
        numbered_value_make(value, i);
        rig_put(f.db, "one", value, VARVE_SYNC_OFF);
    }
    idle_for_four_seconds(&f);
    struct varve_stats stats = rig_stats(f.db);
    ck_assert_uint_gt(stats.wal_segments_recycled, 0);
    ck_assert_uint_ge(stats.wal_spare_bytes, f.options.memtable_bytes);
    fixture_deinit(&f);
}

/* The reported free space ignores quotas, so the write that grows the reserve can fail. */
TEST(reserve_keeps_its_size_if_it_cannot_grow)
{
    const struct fault_rule quota = {.operations = FAULT_WRITE,
                                     .pattern = "RESERVE",
                                     .nth_call = 1,
                                     .is_permanent = true,
                                     .status = VARVE_NO_SPACE,
                                     .short_write = true};
    struct fixture f;
    struct env_file_info info = {0};
    fixture_open_new_store(&f);
    uint64_t bytes = rig_stats(f.db).reserve_bytes;
    ck_assert_uint_gt(bytes, 0);
    fixture_kill(&f);
    struct fault_env *fault = fault_env_new(f.env);
    fault_env_set_rule(fault, &quota);
    f.options.memtable_bytes *= 4; /* asks for a larger reserve */
    f.db = rig_open(fault_env_env(fault), &f.options);
    rig_put(f.db, "a", "1", VARVE_SYNC_ON);
    rig_flush(f.db);
    ck_assert_uint_gt(fault_env_selected_calls(fault), 0);
    ck_assert_uint_eq(rig_stats(f.db).reserve_bytes, bytes);
    must_ok(env_info(f.env, RIG_STORE "/RESERVE", &info));
    ck_assert_uint_eq(info.size_bytes, bytes);

    fault_env_set_rule(fault, NULL);
    rig_put(f.db, "a", "2", VARVE_SYNC_ON);
    rig_flush(f.db);
    ck_assert_uint_gt(rig_stats(f.db).reserve_bytes, bytes);
    fixture_kill(&f);
    fault_env_free(fault);
    fixture_deinit(&f);
}
