/* One range deletion makes room on a full disk, and a power cut never undoes a part of it. */
#include <stdio.h>

#include "budget.h"
#include "fault_env.h"
#include "full_disk_rig.h"
#include "must.h"
#include "sizes.h"
#include "suite.h"

/* Simulated power cuts of a store in which one range has been deleted. */
struct power_cuts {
    const struct fixture *f;
    struct model before; /* without the deletion; `f` has the model with it */
    unsigned count, count_with_deletion;
};

/* Checks that a power cut at this moment would leave all keys of the range, or none. */
static void expect_power_cut_leaves_all_or_none(void *context)
{
    struct power_cuts *cuts = context;
    struct model found = {0};
    struct fixture image = fixture_copy_after_power_cut(
        cuts->f, cuts->count++ % 2 == 0 ? CRASH_LOSE_UNSYNCED : CRASH_LOSE_SOME_UNSYNCED);
    fixture_open(&image);
    ck_ok(rig_try_read(image.db, NULL, &found));
    const bool is_deleted = model_equal(&found, &cuts->f->model);
    ck_assert(is_deleted || model_equal(&found, &cuts->before));
    cuts->count_with_deletion += is_deleted;
    model_deinit(&found);
    fixture_deinit(&image);
}

/* Lets the store idle for twelve seconds, and checks power cuts at its syncs, removals and renames.
 */
static void idle_and_expect_atomic_power_cuts(struct fixture *f, struct power_cuts *cuts)
{
    const struct fault_rule rule = {.operations = FAULT_SYNC | FAULT_REMOVE | FAULT_RENAME,
                                    .nth_call = 1,
                                    .every = budget_choose(3, 1, 1),
                                    .status = VARVE_OK,
                                    .hook = expect_power_cut_leaves_all_or_none,
                                    .context = cuts};
    fault_env_set_rule(f->fault, &rule);
    for (int i = 0; i < 3; i++)
        idle_for_four_seconds(f);
    fault_env_set_rule(f->fault, NULL);
}

#define TIERED VARVE_COMPACTION_TIERED
#define LEVELED VARVE_COMPACTION_LEVELED

/* With small memtables the disk fills with tables. With one above its size, it fills with the WAL.
 */
#define SMALL_MEMTABLE_BYTES KIB(64)
#define HUGE_MEMTABLE_BYTES MIB(4)

enum extent { NINETY_KEYS, HALF_OF_THE_KEYS, ALL_KEYS };

static const struct full_disk_deletion {
    const char *name;
    enum varve_compaction style;
    size_t memtable_bytes;
    enum extent extent;
} deletions[] = {
    {"tiered, full of tables, 90 keys", TIERED, SMALL_MEMTABLE_BYTES, NINETY_KEYS},
    {"leveled, full of tables, 90 keys", LEVELED, SMALL_MEMTABLE_BYTES, NINETY_KEYS},
    {"tiered, full of WAL, 90 keys", TIERED, HUGE_MEMTABLE_BYTES, NINETY_KEYS},
    {"leveled, full of WAL, 90 keys", LEVELED, HUGE_MEMTABLE_BYTES, NINETY_KEYS},
    {"tiered, full of tables, half of the keys", TIERED, SMALL_MEMTABLE_BYTES, HALF_OF_THE_KEYS},
    {"leveled, full of tables, half of the keys", LEVELED, SMALL_MEMTABLE_BYTES, HALF_OF_THE_KEYS},
    {"tiered, full of WAL, half of the keys", TIERED, HUGE_MEMTABLE_BYTES, HALF_OF_THE_KEYS},
    {"leveled, full of WAL, half of the keys", LEVELED, HUGE_MEMTABLE_BYTES, HALF_OF_THE_KEYS},
    {"tiered, full of tables, all keys", TIERED, SMALL_MEMTABLE_BYTES, ALL_KEYS},
    {"leveled, full of tables, all keys", LEVELED, SMALL_MEMTABLE_BYTES, ALL_KEYS},
    {"tiered, full of WAL, all keys", TIERED, HUGE_MEMTABLE_BYTES, ALL_KEYS},
    {"leveled, full of WAL, all keys", LEVELED, HUGE_MEMTABLE_BYTES, ALL_KEYS},
};

/* Deletes that much of the first `keys` numbered keys, in the store and its model. Does not sync.
 */
static void delete_one_range(struct fixture *f, enum extent extent, unsigned keys)
{
    const unsigned first = 7; /* so that the range begins inside a table */
    char start[32] = "", end[32] = "";
    if (extent != ALL_KEYS) {
        numbered_key_make(start, first);
        numbered_key_make(end, extent == NINETY_KEYS ? first + 90 : keys / 2);
    }
    ck_ok(rig_delete_range(f->db, start, end, VARVE_SYNC_OFF, &f->model));
}

/* The deletion is not synced, yet the store drops its keys from the files to free space. A power
 * cut during that work must leave all keys of the range or none. */
TEST_EACH(range_deletion_makes_room_on_a_full_disk_and_stays_atomic, deletion, deletions)
{
    struct fixture f;
    struct power_cuts cuts = {.f = &f};
    fixture_open_on_small_disk(&f, deletion->style);
    fixture_kill(&f);
    f.options.memtable_bytes = deletion->memtable_bytes;
    fixture_add_faults(&f);
    fixture_open(&f);
    const unsigned next = put_until_disk_is_full(&f, 0, VARVE_SYNC_ON, &f.model);
    ck_assert_uint_gt(next, 200); /* so that half of the keys are more than 90 */
    model_clone(&f.model, &cuts.before);

    delete_one_range(&f, deletion->extent, next);
    idle_and_expect_atomic_power_cuts(&f, &cuts);

    ck_assert_uint_gt(cuts.count_with_deletion, 0); /* it became durable */
    rig_expect_model(f.db, &f.model);
    /* A new key needs space in the WAL and in a table, so fewer fit than were deleted. */
    const size_t deleted_keys = cuts.before.count - f.model.count;
    const unsigned new_keys = put_until_disk_is_full(&f, next, VARVE_SYNC_OFF, &f.model) - next;
    ck_assert_uint_gt(new_keys, deleted_keys / 3);
    rig_expect_model(f.db, &f.model);
    fixture_kill(&f);
    fixture_open(&f);
    rig_expect_model(f.db, &f.model);
    model_deinit(&cuts.before);
    fixture_deinit(&f);
}

#define TABLE_BYTES KIB(512)

/* Another program takes what is free, except for less than a table. Updates `capacity`. */
static void leave_less_space_than_a_table(struct fixture *f, uint64_t *capacity)
{
    const uint64_t left = KIB(320), free_bytes = crash_env_free_bytes(f->crash);
    if (free_bytes > left && rig_stats(f->db).state == VARVE_STATE_OK)
        *capacity -= free_bytes - left;
    crash_env_set_capacity(f->crash, *capacity);
}

/* Opens a store with 18 MiB in tables, on a disk so full that a rewrite of a table needs the
 * reserve. Returns the disk's capacity. */
static uint64_t open_store_with_less_free_space_than_a_table(struct fixture *f)
{
    uint64_t capacity = MIB(32);
    fixture_prepare(f);
    fixture_add_clock(f);
    fixture_add_faults(f);
    f->options.table_bytes = f->options.memtable_bytes = TABLE_BYTES;
    crash_env_set_capacity(f->crash, capacity);
    fixture_open(f);
    for (unsigned i = 0; i < MIB(18) / VALUE_BYTES; i++)
        must_ok(put_numbered_key(f, i, VARVE_SYNC_OFF, &f->model));
    rig_flush(f->db);
    for (int i = 0; i < 5; i++)
        idle_for_four_seconds(f);
    leave_less_space_than_a_table(f, &capacity);
    ck_assert_uint_gt(rig_stats(f->db).reserve_bytes, 2 * TABLE_BYTES);
    return capacity;
}

/* All ranges hide the same key, but none covers another. So the list of tombstones fills up, and
 * only a rewrite that frees next to nothing can shorten it. The store must do that even on a full
 * disk, or range deletions would be refused permanently. */
TEST(full_list_of_range_tombstones_drains_on_a_full_disk)
{
    const int retries_max = 10;
    struct fixture f;
    char start[32], end[32];
    uint64_t capacity = open_store_with_less_free_space_than_a_table(&f);

    for (unsigned i = 0; i < 3 * RANGE_TOMBSTONES_MAX; i++) {
        snprintf(start, sizeof start, "key-000004/%04u", i);
        snprintf(end, sizeof end, "key-000005/%04u", i);
        int retries = 0;
        while (rig_delete_range(f.db, start, end, VARVE_SYNC_OFF, &f.model) != VARVE_OK) {
            ck_assert_msg(retries++ < retries_max, "deletion %u stays refused", i);
            idle_for_four_seconds(&f);
        }
        if (i % 50 == 0) { /* another program takes what the store has freed */
            leave_less_space_than_a_table(&f, &capacity);
            rig_run_jobs(f.db);
        }
    }

    rig_expect_model(f.db, &f.model);
    fixture_deinit(&f);
}

/* There is no room for a rewrite, but the removal of a table needs none. */
TEST(tables_under_a_range_deletion_are_removed_unread_on_a_full_disk)
{
    const struct fault_rule count_table_reads = {.operations = FAULT_READ,
                                                 .pattern = "*.sst",
                                                 .nth_call = 1,
                                                 .every = 1,
                                                 .status = VARVE_OK};
    struct fixture f;
    (void)open_store_with_less_free_space_than_a_table(&f);
    f.db->core.options.memtable_entries = 1; /* so that no range becomes point tombstones */
    ck_ok(rig_delete_range(f.db, "", "", VARVE_SYNC_OFF, &f.model)); /* all keys */
    rig_flush(f.db);
    ck_assert_uint_gt(rig_stats(f.db).tables, 10); /* the flush has not removed them yet */

    fault_env_set_rule(f.fault, &count_table_reads);
    rig_run_jobs(f.db);

    ck_assert_uint_eq(rig_stats(f.db).tables, 0);
    ck_assert_uint_eq(fault_env_selected_calls(f.fault), 0);
    fixture_deinit(&f);
}
