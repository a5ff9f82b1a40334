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

/* The keys have an expiry, but the clock stands still, so they never reach it. */
static void put_keys_and_delete_ranges(struct varve_db *db, struct prng *prng, struct model *model)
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

/* True if the first table file, which damage_first_file would choose, has point tombstones. */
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

/* Every second removal of a file fails, so obsolete tables with deleted keys stay on the disk.
 * Returns the number of range tombstones that the store has in the end. */
static uint64_t write_random_history_and_kill(struct fixture *f, struct prng *prng,
                                              struct model *model, bool *ret_has_points)
{
    struct fault_env *fault = fault_env_new(f->env);
    const struct fault_rule obsolete_files_stay = {
        .operations = FAULT_REMOVE, .pattern = "0*", .nth_call = 1, .every = 2, .status = VARVE_IO};
    fault_env_set_rule(fault, &obsolete_files_stay);
    struct varve_db *db = rig_open(fault_env_env(fault), &f->options);
    for (uint64_t rounds = prng_between(prng, 2, 8); rounds > 0; rounds--) {
        put_keys_and_delete_ranges(db, prng, model);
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

/* Flips a byte in the first half of the first file whose name has this part. So it never hits the
 * last record of a manifest, which would be a torn tail. Returns false if there is no such file. */
static bool damage_first_file(struct fixture *f, const char *part, struct prng *prng)
{
    struct found_files file = {0};
    if (find_files(f, RIG_STORE, part, &file) == 0)
        return false;
    must(crash_env_flip_byte(f->crash, file.path, prng_below(prng, file.content.size / 2), 1));
    buf_deinit(&file.content);
    return true;
}

static bool remove_manifest(struct fixture *f, struct prng *prng)
{
    struct found_files file = {0};
    ck_assert_uint_gt(find_files(f, RIG_STORE, "manifest", &file), 0);
    must_ok(env_remove(f->env, file.path));
    buf_deinit(&file.content);
    return true;
}

static bool damage_manifest(struct fixture *f, struct prng *prng)
{
    return damage_first_file(f, "manifest", prng);
}

static bool damage_first_table(struct fixture *f, struct prng *prng)
{
    return damage_first_file(f, ".sst", prng);
}

static const struct accident {
    const char *name;
    bool (*damage)(struct fixture *f, struct prng *prng); /* false: there is no such file */
    bool hits_table;
} accidents[] = {
    {"manifest lost", remove_manifest, .hits_table = false},
    {"manifest damaged", damage_manifest, .hits_table = false},
    {"table damaged", damage_first_table, .hits_table = true},
};

/* Range tombstones are in the manifest, not in tables, and obsolete tables with the deleted keys
 * are still on the disk. A repair may lose keys with a damaged table, but it may revive none. */
TEST_EACH(repair_revives_no_key_that_a_range_deletion_has_deleted, accident, accidents)
{
    const struct repair_options options = {.mode = REPAIR_ACCEPT_LOSS};
    uint64_t range_tombstones = 0;
    for (uint64_t seed = 0; seed < budget_choose(20, 60, 2000); seed++) {
        struct prng prng = prng_make(seed);
        struct fixture f;
        struct model living = {0}, found = {0};
        struct repair_result result;
        bool has_point_tombstones = false; /* in the first table */
        fixture_open_new_store(&f);
        fixture_kill(&f);
        range_tombstones +=
            write_random_history_and_kill(&f, &prng, &living, &has_point_tombstones);

        /* Small ranges have become point tombstones, which are lost with their block like any
         * delete. A repair reports that, but cannot prevent it. So such a table is left alone. */
        const bool is_spared = accident->hits_table && has_point_tombstones;
        if (!is_spared && accident->damage(&f, &prng))
            ck_ok(store_repair(f.env, RIG_STORE, &options, &result, NULL));

        fixture_open(&f);
        ck_ok(rig_try_read(f.db, NULL, &found));
        for (size_t i = 0; i < found.count; i++)
            ck_assert_msg(model_get(&living, found.entries[i]->key) != NULL, "seed %" PRIu64, seed);
        ck_assert_msg(accident->hits_table || model_equal(&found, &living), "seed %" PRIu64, seed);
        /* No tombstone hides a new write, here to the key in the middle. */
        rig_put(f.db, "0500", "new", VARVE_SYNC_OFF);
        rig_expect_value(f.db, "0500", "new");
        model_deinit(&living);
        model_deinit(&found);
        fixture_deinit(&f);
    }
    ck_assert_uint_gt(range_tombstones, 10); /* a loose bound, to show that the stores had some */
}

/* An unknown kind of operation is no damage, so neither recovery nor a repair may drop it. */
TEST(wal_with_an_operation_of_a_newer_version_is_unsupported)
{
    enum { UNKNOWN_KIND = ENTRY_DELETE_RANGE + 1, FIRST_FRAME_OFFSET = WAL_HEADER_BLOCK_BYTES };
    /* The count of operations (fixed32), then the kind, the key "k" and an empty value. */
    static const uint8_t batch[] = {1, 0, 0, 0, UNKNOWN_KIND, 1, 'k', 0};
    const struct repair_options options = {.mode = REPAIR_ACCEPT_LOSS};
    const uint64_t sequence = 1;
    struct repair_result result;
    struct fixture f;
    fixture_open_new_store(&f);

    struct wal_writer *writer = &f.db->wal.writer;
    ck_ok(wal_writer_begin(writer, sequence, (struct commit_time){.wall_ms = 1}));
    ck_ok(wal_writer_add(writer, varve_slice_of(batch, sizeof batch)));
    ck_ok(wal_writer_commit(writer));
    fixture_kill(&f);

    expect_open_fails(&f, VARVE_UNSUPPORTED, "newer version", FIRST_FRAME_OFFSET);
    ck_status(store_verify(f.env, RIG_STORE, NULL, NULL, NULL, NULL), VARVE_UNSUPPORTED);
    ck_assert(damage_manifest(&f, &f.prng)); /* gives the repair something to do */
    ck_status(store_repair(f.env, RIG_STORE, &options, &result, NULL), VARVE_UNSUPPORTED);
    fixture_deinit(&f);
}
