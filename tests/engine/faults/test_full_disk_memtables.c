/*
 * The WALs of unflushed memtables fill the disk, and then their keys are deleted. Flushes skip
 * these keys, and the store accepts writes again by itself.
 */
#include <stdlib.h>

#include "engine/core/core.h"
#include "engine/db_impl.h"
#include "fault_env.h"
#include "full_disk_rig.h"
#include "must.h"
#include "prng.h"
#include "sizes.h"
#include "suite.h"

#define LARGE_DISK_BYTES MIB(2)

/* Opens a store, and puts numbered keys until the WALs of its memtables fill the disk. These cannot
 * be flushed for lack of space. Returns the number of puts, with the refused one. */
static unsigned fill_disk_with_unflushed_memtables(struct fixture *f, struct model *model,
                                                   enum varve_compaction style)
{
    fixture_open_on_small_disk(f, style);
    fixture_kill(f);
    f->options.memtable_bytes = DISK_BYTES / 3;
    fixture_open(f);
    return put_until_disk_is_full(f, 0, VARVE_SYNC_ON, model);
}

/* There is no space for a table, so the flush has to omit the keys that were deleted meanwhile. */
TEST_EACH(store_recovers_from_a_full_disk_once_its_unflushed_keys_are_deleted, style,
          compaction_styles)
{
    struct fixture f;
    struct model model = {0};
    const unsigned next = fill_disk_with_unflushed_memtables(&f, &model, style->compaction);

    while (model.count > 0) {
        const struct varve_slice key = model.entries[0]->key;
        ck_ok(varve_delete(f.db, key, VARVE_SYNC_ON, NULL));
        ck_assert(model_delete(&model, key));
    }
    idle_for_four_seconds(&f);

    const struct varve_stats stats = rig_stats(f.db);
    ck_assert_msg(stats.state == VARVE_STATE_OK, "%s", stats.state_reason);
    for (unsigned i = 0; i < 20; i++)
        ck_ok(put_numbered_key(&f, next + i, VARVE_SYNC_ON, &model));
    rig_expect_model(f.db, &model);
    fixture_kill(&f);
    fixture_open(&f);
    rig_expect_model(f.db, &model);
    fixture_deinit(&f);
    model_deinit(&model);
}

/* Deletes the first `count` numbered keys with one batch, which is not synced. */
static void delete_in_one_unsynced_batch(struct fixture *f, unsigned count)
{
    char key[32];
    struct varve_batch *batch = NULL;
    must_ok(varve_batch_new(&batch));
    for (unsigned i = 0; i < count; i++) {
        numbered_key_make(key, i);
        must_ok(varve_batch_delete(batch, varve_slice_str(key)));
    }
    ck_ok(varve_write(f->db, batch, VARVE_SYNC_OFF, NULL));
    varve_batch_free(batch);
}

/* On a full disk, a flush omits entries that a later, unsynced batch deletes. If a power cut then
 * lost that batch, only the omitted part of its keys would be gone. */
TEST_EACH(batch_stays_atomic_if_a_flush_omits_the_keys_that_it_deletes, style, compaction_styles)
{
    struct fixture f;
    struct model model = {0}, found = {0};
    const unsigned puts = fill_disk_with_unflushed_memtables(&f, &model, style->compaction);
    const unsigned deleted = puts * 3 / 4; /* keys of more than one memtable */

    delete_in_one_unsynced_batch(&f, deleted);
    retry_jobs_for_four_seconds(&f); /* no idle work, which would sync the deletes */
    fixture_kill(&f);
    fixture_cut_power(&f, CRASH_LOSE_UNSYNCED);
    install_ticking_clock(f.env);
    fixture_open(&f);

    ck_ok(rig_try_read(f.db, NULL, &found));
    ck_assert_msg(found.count == model.count || found.count == model.count - deleted,
                  "%zu of %zu keys remain, %u were deleted by one batch", found.count, model.count,
                  deleted);
    model_deinit(&found);
    fixture_deinit(&f);
    model_deinit(&model);
}

/* Puts one incompressible value of this size under numbered keys, until the disk is full. Returns
 * the number of puts, with the refused one. */
static unsigned put_large_values_until_disk_is_full(struct fixture *f, size_t bytes)
{
    char key[32], *value = must_calloc(1, bytes);
    struct prng prng = prng_make(1);
    enum varve_status status = VARVE_OK;
    unsigned count = 0;
    prng_bytes(&prng, value, bytes);
    for (; status == VARVE_OK; count++) {
        numbered_key_make(key, count);
        status = varve_put(f->db, varve_slice_str(key), varve_slice_of(value, bytes),
                           VARVE_SYNC_OFF, NULL);
    }
    ck_status(status, VARVE_NO_SPACE);
    free(value);
    return count;
}

static enum varve_status delete_numbered_key(struct fixture *f, unsigned number)
{
    char key[32];
    numbered_key_make(key, number);
    return varve_delete(f->db, varve_slice_str(key), VARVE_SYNC_OFF, NULL);
}

/* A few large values fill the disk with their WAL before there is any table. Their size decides how
 * much space the last one leaves, so the test tries many sizes. */
TEST_EACH(large_values_that_fill_the_disk_can_all_be_deleted, style, compaction_styles)
{
    const size_t size_step = 14321; /* odd, so that the values end at different places in a block */
    for (size_t bytes = LARGE_DISK_BYTES / 16; bytes < LARGE_DISK_BYTES / 4; bytes += size_step) {
        struct fixture f;
        fixture_open_on_small_disk(&f, style->compaction);
        fixture_kill(&f);
        f.options.memtable_bytes = LARGE_DISK_BYTES / 2;
        crash_env_set_capacity(f.crash, LARGE_DISK_BYTES);
        fixture_open(&f);
        const unsigned count = put_large_values_until_disk_is_full(&f, bytes);

        for (unsigned i = 0; i < count; i++) {
            const enum varve_status status = delete_numbered_key(&f, i);
            ck_assert_msg(status == VARVE_OK, "values of %zu bytes: delete %u of %u returns %s",
                          bytes, i, count, varve_status_name(status));
        }
        idle_for_four_seconds(&f);

        ck_assert_int_eq(core_state(&f.db->core), VARVE_STATE_OK);
        fixture_deinit(&f);
    }
}

/* Puts small random values under numbered keys until the disk is full, and runs all jobs after
 * each. Returns the number of puts, with the refused one. */
static unsigned put_small_values_until_disk_is_full(struct fixture *f)
{
    char key[32], value[300];
    struct prng prng = prng_make(1);
    enum varve_status status = VARVE_OK;
    unsigned count = 0;
    for (; status == VARVE_OK; count++) {
        numbered_key_make(key, count);
        prng_bytes(&prng, value, sizeof value);
        status = varve_put(f->db, varve_slice_str(key), varve_slice_of(value, sizeof value),
                           VARVE_SYNC_OFF, NULL);
        rig_run_jobs(f->db);
    }
    ck_status(status, VARVE_NO_SPACE);
    return count;
}

/* The memtable's limits are far above the size of the disk, so they never trigger a flush. The WAL
 * of the puts and of the deletes must not use up the disk even so. */
TEST_EACH(small_values_that_fill_the_disk_can_all_be_deleted, style, compaction_styles)
{
    struct fixture f;
    fixture_open_on_small_disk(&f, style->compaction);
    fixture_kill(&f);
    f.options.memtable_bytes = 32 * LARGE_DISK_BYTES;
    f.options.memtable_entries = 1000000;
    crash_env_set_capacity(f.crash, LARGE_DISK_BYTES);
    fixture_open(&f);
    const unsigned count = put_small_values_until_disk_is_full(&f);

    for (unsigned i = 0; i < count; i++) {
        const enum varve_status status = delete_numbered_key(&f, i);
        ck_assert_msg(status == VARVE_OK, "delete %u of %u returns %s", i, count,
                      varve_status_name(status));
        if (i % 100 == 0) /* the workers run now and then */
            retry_jobs_for_four_seconds(&f);
    }
    idle_for_four_seconds(&f);

    ck_assert_int_eq(core_state(&f.db->core), VARVE_STATE_OK);
    fixture_deinit(&f);
}

/* Opens an empty store with a reserve, whose memtable could take the whole disk. */
static void open_store_with_a_reserve(struct fixture *f)
{
    fixture_prepare(f);
    fixture_add_faults(f);
    f->options.memtable_bytes = LARGE_DISK_BYTES;
    crash_env_set_capacity(f->crash, LARGE_DISK_BYTES);
    fixture_open(f);
    ck_assert_uint_gt(atomic_load(&f->db->reserve.bytes), 0);
}

/* Tries to put a value that needs the rest of the WAL segment, all free space, and half of the
 * reserve. */
static enum varve_status put_value_that_needs_half_of_the_reserve(struct fixture *f)
{
    const struct wal_writer *writer = &f->db->wal.writer;
    const size_t bytes =
        (size_t)(writer->written_until - writer->offset + crash_env_free_bytes(f->crash) +
                 atomic_load(&f->db->reserve.bytes) / 2);
    void *value = must_calloc(1, bytes);
    const enum varve_status status = varve_put(f->db, varve_slice_str("large"),
                                               varve_slice_of(value, bytes), VARVE_SYNC_OFF, NULL);
    free(value);
    return status;
}

/* The reserve is a file that holds disk space back for deletes and for the jobs that free space. */
TEST(put_that_would_need_the_reserve_is_refused_and_uses_no_space)
{
    struct fixture f;
    open_store_with_a_reserve(&f);
    const uint64_t free_bytes = crash_env_free_bytes(f.crash);

    ck_status(put_value_that_needs_half_of_the_reserve(&f), VARVE_NO_SPACE);

    ck_assert_uint_eq(crash_env_free_bytes(f.crash), free_bytes);
    rig_put(f.db, "small", "value", VARVE_SYNC_OFF); /* a put that fits still succeeds */
    fixture_deinit(&f);
}

static void release_reserve(void *reserve)
{
    ck_assert(reserve_free_space(reserve));
}

/* A flush may release the reserve just after a put was admitted. The put would then fit, but that
 * space is held back for deletes and for the jobs that free space. */
TEST(put_does_not_use_a_reserve_that_is_released_while_it_writes)
{
    struct fixture f;
    open_store_with_a_reserve(&f);
    const uint64_t reserve_bytes = atomic_load(&f.db->reserve.bytes);
    rig_put(f.db, "small", "value", VARVE_SYNC_OFF);
    const struct fault_rule release_at_first_write = {.operations = FAULT_WRITE,
                                                      .pattern = "*.wal",
                                                      .nth_call = 1,
                                                      .status = VARVE_OK,
                                                      .hook = release_reserve,
                                                      .context = &f.db->reserve};

    fault_env_set_rule(f.fault, &release_at_first_write);
    const enum varve_status status = put_value_that_needs_half_of_the_reserve(&f);

    ck_status(status, VARVE_NO_SPACE);
    ck_assert_uint_eq(fault_env_selected_calls(f.fault), 1); /* the reserve was released */
    fault_env_set_rule(f.fault, NULL);
    rig_put(f.db, "small", "value", VARVE_SYNC_OFF); /* restores it */
    ck_assert_uint_eq(atomic_load(&f.db->reserve.bytes), reserve_bytes);
    fixture_deinit(&f);
}
