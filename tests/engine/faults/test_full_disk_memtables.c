/*
 * The logs of unflushed memtables fill the disk, and then their keys are deleted. Flushes skip
 * these keys, and the store accepts writes again by itself.
 */
#include <stdlib.h>

#include "engine/core/core.h"
#include "engine/store.h"
#include "fault_env.h"
#include "full_disk_rig.h"
#include "must.h"
#include "prng.h"
#include "suite.h"

#define LARGE_DISK_BYTES ((uint64_t)2 << 20)

/* Fills the disk with the logs of memtables that cannot be flushed for lack of space. */
static unsigned memtables_fill(struct fixture *f, struct model *model, enum varve_compaction policy)
{
    fixture_open_on_small_disk(f, policy);
    fixture_kill(f);
    f->options.memtable_bytes = DISK_BYTES / 3;
    fixture_open(f);
    return put_until_disk_is_full(f, 0, VARVE_SYNC_ON, model);
}

/* A flush needs no disk space if all keys of its memtable have been deleted since. */
TEST_EACH(flush_of_deleted_keys_needs_no_space, style, compaction_styles)
{
    struct fixture f;
    struct model model = {0};
    unsigned next = memtables_fill(&f, &model, style->compaction);
    while (model.count > 0) {
        struct varve_slice key = model.entries[0]->key;
        ck_assert_int_eq(varve_delete(f.db, key, VARVE_SYNC_ON, NULL), VARVE_OK);
        ck_assert(model_delete(&model, key));
    }
    idle_for_four_seconds(&f);
    struct varve_stats stats = rig_stats(f.db);
    ck_assert_msg(stats.state == VARVE_STATE_OK, "%s", stats.state_reason);
    for (unsigned i = 0; i < 20; i++)
        ck_assert_int_eq(put_numbered_key(&f, next + i, VARVE_SYNC_ON, &model), VARVE_OK);
    rig_expect_model(f.db, &model);
    fixture_kill(&f);
    fixture_open(&f);
    rig_expect_model(f.db, &model);
    fixture_deinit(&f);
    model_deinit(&model);
}

/* A flush omits entries that a later, unsynced batch deletes. After a power cut, that batch must
 * still be atomic: either all of its keys are deleted or none. */
TEST_EACH(entries_omitted_by_a_flush_are_durably_deleted, style, compaction_styles)
{
    struct fixture f;
    struct model model = {0}, found = {0};
    unsigned deleted = memtables_fill(&f, &model, style->compaction) * 3 / 4;
    char key[32];
    struct varve_batch *batch = NULL;
    must_ok(varve_batch_new(&batch));
    for (unsigned i = 0; i < deleted; i++) {
        numbered_key_make(key, i);
        must_ok(varve_batch_delete(batch, varve_slice_str(key)));
    }
    ck_assert_int_eq(varve_write(f.db, batch, VARVE_SYNC_OFF, NULL), VARVE_OK);
    varve_batch_free(batch);
    retry_jobs_for_four_seconds(&f); /* no idle work, which would sync the deletes */
    fixture_kill(&f);
    fixture_cut_power(&f, CRASH_LOSE_UNSYNCED);
    install_ticking_clock(f.env);
    fixture_open(&f);
    ck_assert_int_eq(rig_try_read(f.db, NULL, &found), VARVE_OK);
    ck_assert_msg(found.count == model.count || found.count == model.count - deleted,
                  "%zu of %zu keys remain, %u were deleted by one batch", found.count, model.count,
                  deleted);
    model_deinit(&found);
    fixture_deinit(&f);
    model_deinit(&model);
}

/*
 * Puts values of size `bytes` until the disk is full, and deletes all of them. The log fills the
 * disk before there is any table.
 */
static void delete_large_values(enum varve_compaction policy, size_t bytes)
{
    struct fixture f;
    char key[32], *value = must_calloc(1, bytes);
    enum varve_status status = VARVE_OK;
    unsigned count = 0;
    fixture_open_on_small_disk(&f, policy);
    fixture_kill(&f);
    f.options.memtable_bytes = LARGE_DISK_BYTES / 2;
    crash_env_set_capacity(f.crash, LARGE_DISK_BYTES);
    fixture_open(&f);
    struct prng prng = prng_make(1);
    prng_bytes(&prng, value, bytes);
    for (; status == VARVE_OK; count++) {
        numbered_key_make(key, count);
        status = varve_put(f.db, varve_slice_str(key), varve_slice_of(value, bytes), VARVE_SYNC_OFF,
                           NULL);
    }
    ck_assert_int_eq(status, VARVE_NO_SPACE);
    for (unsigned i = 0; i < count; i++) {
        numbered_key_make(key, i);
        status = varve_delete(f.db, varve_slice_str(key), VARVE_SYNC_OFF, NULL);
        ck_assert_msg(status == VARVE_OK, "values of %zu bytes: delete %u of %u returns %s", bytes,
                      i, count, varve_status_name(status));
    }
    idle_for_four_seconds(&f);
    ck_assert_int_eq(core_state(&f.db->core), VARVE_STATE_OK);
    fixture_deinit(&f);
    free(value);
}

TEST_EACH(large_values_can_be_deleted, style, compaction_styles)
{
    for (size_t bytes = LARGE_DISK_BYTES / 16; bytes < LARGE_DISK_BYTES / 4; bytes += 14321)
        delete_large_values(style->compaction, bytes);
}

/* The memtable is so large that its log alone could fill the disk. */
TEST_EACH(small_values_can_be_deleted_from_a_small_disk, style, compaction_styles)
{
    struct fixture f;
    struct prng prng = prng_make(1);
    enum varve_status status = VARVE_OK;
    char key[32], value[300];
    unsigned count = 0;
    fixture_open_on_small_disk(&f, style->compaction);
    fixture_kill(&f);
    f.options.memtable_bytes = 32 * LARGE_DISK_BYTES;
    f.options.memtable_entries = 1000000;
    crash_env_set_capacity(f.crash, LARGE_DISK_BYTES);
    fixture_open(&f);
    for (; status == VARVE_OK; count++) {
        numbered_key_make(key, count);
        prng_bytes(&prng, value, sizeof value);
        status = varve_put(f.db, varve_slice_str(key), varve_slice_of(value, sizeof value),
                           VARVE_SYNC_OFF, NULL);
        rig_run_jobs(f.db);
    }
    ck_assert_int_eq(status, VARVE_NO_SPACE);
    for (unsigned i = 0; i < count; i++) {
        numbered_key_make(key, i);
        status = varve_delete(f.db, varve_slice_str(key), VARVE_SYNC_OFF, NULL);
        ck_assert_msg(status == VARVE_OK, "delete %u of %u returns %s", i, count,
                      varve_status_name(status));
        if (i % 100 == 0)
            retry_jobs_for_four_seconds(&f);
    }
    idle_for_four_seconds(&f);
    ck_assert_int_eq(core_state(&f.db->core), VARVE_STATE_OK);
    fixture_deinit(&f);
}

static void reserve_release(void *context)
{
    ck_assert(reserve_free_space(context));
}

/*
 * A refused put uses no disk space. A put must not use the reserve's space either, even if it was
 * admitted before a flush released the reserve.
 */
TEST(puts_do_not_use_the_reserve)
{
    struct crash_env *crash = crash_env_new(1);
    struct fault_env *fault = fault_env_new(crash_env_env(crash));
    struct varve_options options;
    rig_options(&options);
    options.memtable_bytes = LARGE_DISK_BYTES;
    crash_env_set_capacity(crash, LARGE_DISK_BYTES);
    struct varve_db *db = rig_open(fault_env_env(fault), &options);
    uint64_t reserve_bytes = atomic_load(&db->reserve.bytes);
    ck_assert_uint_gt(reserve_bytes, 0);

    const struct wal_writer *writer = &db->wal.writer;
    uint64_t free_bytes = crash_env_free_bytes(crash);
    size_t bytes =
        (size_t)(writer->written_until - writer->offset + free_bytes + reserve_bytes / 2);
    struct varve_slice value = varve_slice_of(must_calloc(1, bytes), bytes);
    ck_assert_int_eq(varve_put(db, varve_slice_str("large"), value, VARVE_SYNC_OFF, NULL),
                     VARVE_NO_SPACE);
    ck_assert_uint_eq(crash_env_free_bytes(crash), free_bytes);

    rig_put(db, "small", "value", VARVE_SYNC_OFF); /* ends the state NO_SPACE */
    const struct fault_rule rule = {.operations = FAULT_WRITE,
                                    .pattern = "*.wal",
                                    .nth_call = 1,
                                    .status = VARVE_OK,
                                    .hook = reserve_release,
                                    .context = &db->reserve};
    fault_env_set_rule(fault, &rule);
    ck_assert_int_eq(varve_put(db, varve_slice_str("large"), value, VARVE_SYNC_OFF, NULL),
                     VARVE_NO_SPACE);
    ck_assert_uint_eq(fault_env_selected_calls(fault), 1);
    fault_env_set_rule(fault, NULL);
    rig_put(db, "small", "value", VARVE_SYNC_OFF);
    ck_assert_uint_eq(atomic_load(&db->reserve.bytes), reserve_bytes);
    free((void *)value.data);
    db_abandon(db);
    fault_env_free(fault);
    crash_env_free(crash);
}
