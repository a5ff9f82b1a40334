/* One range deletion makes room on a full disk, and a power cut never undoes a part of it. */
#include <stdio.h>

#include "budget.h"
#include "fault_env.h"
#include "full_disk_rig.h"
#include "must.h"
#include "suite.h"

struct cuts {
    struct fixture *f;
    struct model before, after;
    unsigned images, deleted;
};

/* An image has all keys of the range, or none. */
static void cut_check(void *context)
{
    struct cuts *cuts = context;
    struct model found = {0};
    struct fixture image = fixture_copy_after_power_cut(
        cuts->f, cuts->images++ % 2 == 0 ? CRASH_LOSE_UNSYNCED : CRASH_LOSE_SOME_UNSYNCED);
    fixture_open(&image);
    ck_ok(rig_try_read(image.db, NULL, &found));
    const bool is_deleted = model_equal(&found, &cuts->after);
    ck_assert(is_deleted || model_equal(&found, &cuts->before));
    cuts->deleted += is_deleted;
    model_deinit(&found);
    fixture_deinit(&image);
}

/* The disk is full of tables, or of log. The range has 90 keys, or half of all, or all. */
TEST_LOOP(a_range_deletion_makes_room, 0, 12)
{
    struct fixture f;
    struct cuts cuts = {.f = &f};
    char start[32], end[32];
    fixture_open_on_small_disk(&f, compaction_styles[_i % 2].compaction);
    fixture_kill(&f);
    if (_i / 2 % 2 == 1)
        f.options.memtable_bytes = 4 << 20;
    struct fault_env *fault = fault_env_new(f.env);
    f.db = rig_open(fault_env_env(fault), &f.options);
    const unsigned next = put_until_disk_is_full(&f, 0, VARVE_SYNC_ON, &cuts.before);
    ck_assert_uint_gt(next, 200);
    model_clone(&cuts.before, &cuts.after);

    numbered_key_make(start, 7);
    numbered_key_make(end, _i / 4 == 0 ? 97 : next / 2);
    ck_ok(rig_delete_range(f.db, _i / 4 == 2 ? "" : start, _i / 4 == 2 ? "" : end, VARVE_SYNC_OFF,
                           &cuts.after));
    const struct fault_rule rule = {.operations = FAULT_SYNC | FAULT_REMOVE | FAULT_RENAME,
                                    .nth_call = 1,
                                    .every = budget_choose(3, 1, 1),
                                    .status = VARVE_OK,
                                    .hook = cut_check,
                                    .context = &cuts};
    fault_env_set_rule(fault, &rule);
    for (int i = 0; i < 3; i++)
        idle_for_four_seconds(&f);
    fault_env_set_rule(fault, NULL);
    ck_assert_uint_gt(cuts.deleted, 0);
    rig_expect_model(f.db, &cuts.after);

    const size_t freed = cuts.before.count - cuts.after.count;
    ck_assert_uint_gt(put_until_disk_is_full(&f, next, VARVE_SYNC_OFF, &cuts.after) - next,
                      freed / 3);
    rig_expect_model(f.db, &cuts.after);
    fixture_kill(&f);
    fault_env_free(fault);
    fixture_open(&f);
    rig_expect_model(f.db, &cuts.after);
    model_deinit(&cuts.before);
    model_deinit(&cuts.after);
    fixture_deinit(&f);
}

/* Another program takes what is free, except for less than a table. */
static void disk_crowd(struct fixture *f, uint64_t *capacity)
{
    const uint64_t left = 320 << 10, free_bytes = crash_env_free_bytes(f->crash);
    if (free_bytes > left && rig_stats(f->db).state == VARVE_STATE_OK)
        *capacity -= free_bytes - left;
    crash_env_set_capacity(f->crash, *capacity);
}

/* A crowded disk with a complete reserve, on which no table can be rewritten without that. */
static void crowded_init(struct fixture *f, struct model *model, uint64_t *capacity)
{
    fixture_prepare(f);
    fixture_add_clock(f);
    fixture_add_faults(f);
    f->options.table_bytes = f->options.memtable_bytes = 512 << 10;
    *capacity = 32 << 20;
    crash_env_set_capacity(f->crash, *capacity);
    fixture_open(f);
    for (unsigned i = 0; i < (18u << 20) / VALUE_BYTES; i++)
        must_ok(put_numbered_key(f, i, VARVE_SYNC_OFF, model));
    rig_flush(f->db);
    for (int i = 0; i < 5; i++)
        idle_for_four_seconds(f);
    disk_crowd(f, capacity);
    ck_assert_uint_gt(rig_stats(f->db).reserve_bytes, 1 << 20);
}

/* All ranges hide the same key, but none covers another. So no rewrite frees space worth naming. */
TEST(a_full_list_drains_on_a_full_disk)
{
    struct fixture f;
    struct model model = {0};
    uint64_t capacity = 0;
    char start[32], end[32];
    crowded_init(&f, &model, &capacity);

    for (unsigned i = 0; i < 3 * RANGE_TOMBSTONES_MAX; i++) {
        snprintf(start, sizeof start, "key-000004/%04u", i);
        snprintf(end, sizeof end, "key-000005/%04u", i);
        for (int tries = 0; rig_delete_range(f.db, start, end, VARVE_SYNC_OFF, &model) != VARVE_OK;
             tries++) {
            ck_assert_msg(tries < 10, "deletion %u stays refused", i);
            idle_for_four_seconds(&f);
        }
        if (i % 50 == 0) {
            disk_crowd(&f, &capacity);
            rig_run_jobs(f.db);
        }
    }
    rig_expect_model(f.db, &model);
    model_deinit(&model);
    fixture_deinit(&f);
}

/* Removing tables needs no space, and no reading. */
TEST(hidden_tables_are_dropped_on_a_full_disk)
{
    struct fixture f;
    struct model model = {0};
    const struct fault_rule reads = {.operations = FAULT_READ,
                                     .pattern = "*.sst",
                                     .nth_call = 1,
                                     .every = 1,
                                     .status = VARVE_OK};
    uint64_t capacity = 0;
    crowded_init(&f, &model, &capacity);

    f.db->core.options.memtable_entries = 1; /* so that the range is not small */
    ck_ok(rig_delete_range(f.db, "", "", VARVE_SYNC_OFF, &model));
    rig_flush(f.db);
    must(rig_stats(f.db).tables > 10);
    fault_env_set_rule(f.fault, &reads);
    rig_run_jobs(f.db);
    ck_assert_uint_eq(rig_stats(f.db).tables, 0);
    ck_assert_uint_eq(fault_env_selected_calls(f.fault), 0);
    model_deinit(&model);
    fixture_deinit(&f);
}
