/*
 * A repair revives no key that a range deletion has deleted: random stores with obsolete files lose
 * their manifest, or a part of it, or a block of a table.
 */
#include <stdio.h>
#include <string.h>

#include "budget.h"
#include "engine/recovery/verify.h"
#include "engine/repair/repair.h"
#include "fault_env.h"
#include "format/wal.h"
#include "must.h"
#include "recovery_rig.h"
#include "suite.h"

#define KEYS 1000u

static void round_write(struct varve_db *db, struct prng *prng, struct model *model)
{
    char key[16], end[16];
    struct varve_batch *batch = NULL;
    uint64_t revision = 0;
    must_ok(varve_batch_new(&batch));
    for (uint64_t i = prng_below(prng, 400); i > 0; i--) {
        snprintf(key, sizeof key, "%04u", (unsigned)prng_below(prng, KEYS));
        varve_batch_clear(batch);
        must_ok(varve_batch_put_with(
            batch, varve_slice_str(key), varve_slice_str(key),
            &(struct varve_attributes){.expires_at_ms = varve_expiry_after_ms(db, 1)}));
        must_ok(varve_write(db, batch, VARVE_SYNC_OFF, &revision));
        model_put(model, varve_slice_str(key), varve_slice_str(key), revision);
    }
    varve_batch_free(batch);
    for (uint64_t i = prng_below(prng, 3); i > 0; i--) {
        const unsigned first = (unsigned)prng_below(prng, KEYS);
        snprintf(key, sizeof key, "%04u", first);
        snprintf(end, sizeof end, "%04u", first + (prng_chance(prng, 30) ? 10 : KEYS / 2));
        must_ok(rig_delete_range(db, prng_chance(prng, 10) ? "" : key, end, VARVE_SYNC_ON, model));
    }
}

/* True if the table file that `harm` would choose has point tombstones. */
static bool first_table_has_points(struct fixture *f, const struct version *version)
{
    struct found_files file = {0};
    bool has_points = false;
    if (find_files(f, RIG_STORE, ".sst", &file) == 0)
        return false;
    for (size_t i = 0; i < version->by_id.count; i++) {
        const struct manifest_table *meta = &version->by_id.tables[i]->meta;
        char path[FILENAME_BYTES_MAX];
        must_ok(filename_path(path, RIG_STORE, FILE_TABLE, meta->file_id));
        if (strcmp(path, file.path) == 0)
            has_points = meta->tombstone_count > 0;
    }
    buf_deinit(&file.content);
    return has_points;
}

/* Returns the number of range tombstones that the store has in the end. */
static uint64_t store_write(struct fixture *f, struct prng *prng, struct model *model,
                            bool *ret_has_points)
{
    struct fault_env *fault = fault_env_new(f->env);
    const struct fault_rule obsolete_files_stay = {
        .operations = FAULT_REMOVE, .pattern = "0*", .nth_call = 1, .every = 2, .status = VARVE_IO};
    fault_env_set_rule(fault, &obsolete_files_stay);
    struct varve_db *db = rig_open(fault_env_env(fault), &f->options);
    for (uint64_t rounds = prng_between(prng, 2, 8); rounds > 0; rounds--) {
        round_write(db, prng, model);
        if (prng_chance(prng, 15)) {
            db_abandon(db);
            db = rig_open(fault_env_env(fault), &f->options);
        } else if (prng_chance(prng, 80)) {
            must_ok(prng_chance(prng, 20) ? varve_compact(db, true) : varve_flush(db, true));
        }
        if (prng_chance(prng, 50))
            rig_run_jobs(db);
    }
    const uint64_t count = rig_stats(db).range_tombstones;
    *ret_has_points = first_table_has_points(f, db->versions.manifest.mu.state.version);
    db_abandon(db);
    fault_env_free(fault);
    return count;
}

/* Harms the first file of a kind. Returns false if there is none. */
static bool harm(struct fixture *f, const char *part, bool removes, struct prng *prng)
{
    struct found_files file = {0};
    if (find_files(f, RIG_STORE, part, &file) == 0)
        return false;
    if (removes)
        must_ok(env_remove(f->env, file.path));
    else /* never the last record of a manifest, which would be a torn tail */
        must(crash_env_flip_byte(f->crash, file.path, prng_below(prng, file.content.size / 2), 1));
    buf_deinit(&file.content);
    return true;
}

enum { MANIFEST_LOST, MANIFEST_DAMAGED, TABLE_DAMAGED, HARMS };

TEST_LOOP(deleted_ranges_stay_deleted, 0, HARMS)
{
    const struct repair_options options = {.mode = REPAIR_ACCEPT_LOSS};
    uint64_t tombstones = 0;
    for (uint64_t seed = 0; seed < budget_choose(20, 60, 2000); seed++) {
        struct prng prng = prng_make(seed);
        struct fixture f;
        struct model model = {0}, found = {0};
        struct repair_result result;
        fixture_open_new_store(&f);
        fixture_kill(&f);
        bool has_points = false;
        tombstones += store_write(&f, &prng, &model, &has_points);

        /* Small ranges have become point tombstones, which are lost with their block like any
         * delete. A repair reports that, but cannot prevent it. */
        const bool is_spared = _i == TABLE_DAMAGED && has_points;
        if (!is_spared &&
            harm(&f, _i == TABLE_DAMAGED ? ".sst" : "manifest", _i == MANIFEST_LOST, &prng))
            ck_ok(store_repair(f.env, RIG_STORE, &options, &result, NULL));
        fixture_open(&f);
        ck_ok(rig_try_read(f.db, NULL, &found));
        for (size_t i = 0; i < found.count; i++)
            ck_assert_msg(model_get(&model, found.entries[i]->key) != NULL, "seed %" PRIu64, seed);
        ck_assert_msg(_i == TABLE_DAMAGED || model_equal(&found, &model), "seed %" PRIu64, seed);
        rig_put(f.db, "0500", "new", VARVE_SYNC_OFF); /* no tombstone is newer than a new write */
        rig_expect_value(f.db, "0500", "new");
        model_deinit(&model);
        model_deinit(&found);
        fixture_deinit(&f);
    }
    ck_assert_uint_gt(tombstones, 10);
}

/* It is no damage, so neither recovery nor a repair may drop it. */
TEST(an_operation_of_a_newer_version_is_unsupported)
{
    static const uint8_t batch[] = {1, 0, 0, 0, ENTRY_DELETE_RANGE + 1, 1, 'k', 0};
    const struct repair_options options = {.mode = REPAIR_ACCEPT_LOSS};
    struct repair_result result;
    struct prng prng = prng_make(1);
    struct fixture f;
    fixture_open_new_store(&f);
    struct wal_writer *writer = &f.db->wal.writer;
    ck_ok(wal_writer_begin(writer, 1, (struct commit_time){0, 1}));
    ck_ok(wal_writer_add(writer, varve_slice_of(batch, sizeof batch)));
    ck_ok(wal_writer_commit(writer));
    fixture_kill(&f);
    expect_open_fails(&f, VARVE_UNSUPPORTED, "newer version", WAL_HEADER_BLOCK_BYTES);
    ck_status(store_verify(f.env, RIG_STORE, NULL, NULL, NULL, NULL), VARVE_UNSUPPORTED);
    ck_assert(harm(&f, "manifest", false, &prng));
    ck_status(store_repair(f.env, RIG_STORE, &options, &result, NULL), VARVE_UNSUPPORTED);
    fixture_deinit(&f);
}
