/*
 * One batch deletes keys on a full disk, and a flush or a sweep drops some of them. Then the batch
 * is damaged in the log. A repair that stops at the damage never shows half of it, and any other
 * repair says that it may.
 */
#include <string.h>

#include "engine/repair/repair.h"
#include "fault_env.h"
#include "full_disk_rig.h"
#include "must.h"
#include "suite.h"

struct deletion {
    size_t keys_before, keys_after;
    char segment[FILENAME_BYTES_MAX];
    uint64_t offset; /* of a byte in the batch's frame */
};

static const struct filling {
    const char *name;
    bool is_in_tables;
} fillings[] = {
    {"disk full of WAL", .is_in_tables = false},
    {"disk full of tables", .is_in_tables = true},
};

static struct deletion fill_disk_and_delete_most_keys_in_one_batch(struct fixture *f,
                                                                   const struct filling *filling)
{
    struct model model = {0};
    struct varve_batch *batch = NULL;
    fixture_open_on_small_disk(f, VARVE_COMPACTION_TIERED);
    fixture_kill(f);
    if (!filling->is_in_tables)
        f->options.memtable_bytes = DISK_BYTES / 3;
    fixture_open(f);
    (void)put_until_disk_is_full(f, 0, VARVE_SYNC_ON, &model);
    struct deletion deletion = {.keys_before = model.count};
    must_ok(varve_batch_new(&batch));
    for (size_t i = 0; i < model.count; i++)
        if (i % 8 != 0)
            must_ok(varve_batch_delete(batch, model.entries[i]->key));
    deletion.keys_after = model.count - varve_batch_count(batch);
    ck_ok(varve_write(f->db, batch, VARVE_SYNC_ON, NULL));
    strcpy(deletion.segment, wal_segment_path(active_wal_segment(f)));
    deletion.offset = f->db->wal.writer.offset - 20; /* shortly before the frame's end */
    varve_batch_free(batch);
    model_deinit(&model);
    return deletion;
}

static void note_warning_of_partial_batch(void *context, const struct finding *finding,
                                          const char *line)
{
    if (finding->is_loss && strstr(line, "partly visible") != NULL)
        *(bool *)context = true;
}

static void expect_other_repair_warns(struct fixture *image)
{
    bool is_told = false;
    struct repair_result result = {0};
    const struct repair_options options = {
        .mode = REPAIR_LOSSLESS, .found = note_warning_of_partial_batch, .context = &is_told};
    ck_status(store_repair(image->env, RIG_STORE, &options, &result, NULL), VARVE_CORRUPT);
    ck_assert(is_told);
}

struct watch {
    struct fixture *f;
    struct deletion deletion;
    unsigned refused;
};

/* Damages the batch in a copy of the files as they are now, and repairs that with --stop-at-damage.
 * The repair must show all of the batch or none of it, or else refuse. */
static void damage_batch_in_a_copy_and_repair(void *context)
{
    const struct repair_options stop = {.mode = REPAIR_ACCEPT_LOSS, .stop_at_damage = true};
    struct watch *watch = context;
    struct fixture image = fixture_copy_after_power_cut(watch->f, CRASH_KEEP_UNSYNCED);
    struct varve_error error = {0};
    struct model found = {0};

    (void)crash_env_flip_byte(image.crash, watch->deletion.segment, watch->deletion.offset, 1);
    crash_env_set_capacity(image.crash, 4 * DISK_BYTES); /* room for the repair */
    if (store_repair(image.env, RIG_STORE, &stop, &(struct repair_result){0}, &error) == VARVE_OK) {
        fixture_open(&image);
        ck_ok(rig_try_read(image.db, NULL, &found));
        ck_assert_msg(found.count == watch->deletion.keys_before ||
                          found.count == watch->deletion.keys_after,
                      "it shows %zu keys, not %zu or %zu", found.count, watch->deletion.keys_before,
                      watch->deletion.keys_after);
    } else {
        ck_assert_msg(strstr(error.text, "parts of lost batches") != NULL, "%s", error.text);
        expect_open_fails(&image, VARVE_CORRUPT, "varve-tool repair", ANY_OFFSET);
        expect_other_repair_warns(&image);
        watch->refused++;
    }
    model_deinit(&found);
    fixture_deinit(&image);
}

/* On a full disk, flushes and sweeps drop keys whose deletion is only in the WAL. If that batch is
 * damaged then, the tables show half of it. At each edit of the manifest, the hook checks that a
 * repair with --stop-at-damage shows all of the batch or none of it, or else refuses. */
TEST_EACH(repair_that_stops_at_the_damage_never_shows_half_a_batch, filling, fillings)
{
    struct fixture f;
    struct watch watch = {.f = &f,
                          .deletion = fill_disk_and_delete_most_keys_in_one_batch(&f, filling)};
    const struct fault_rule at_each_manifest_edit = {.operations = FAULT_SYNC,
                                                     .pattern = "manifest-*",
                                                     .nth_call = 1,
                                                     .is_permanent = true,
                                                     .hook = damage_batch_in_a_copy_and_repair,
                                                     .context = &watch};
    struct fault_env *fault = fault_env_new(f.env);
    fixture_kill(&f);

    fault_env_set_rule(fault, &at_each_manifest_edit);
    f.db = rig_open(fault_env_env(fault), &f.options);
    idle_for_four_seconds(&f); /* the store frees space */

    ck_assert_uint_gt(watch.refused, 0); /* so the tables did depend on the batch at some time */
    rig_flush(f.db);                     /* ends that dependence */
    ck_assert_uint_eq(f.db->versions.manifest.mu.state.needed_sequence, 0);
    fixture_kill(&f);
    fault_env_free(fault);
    fixture_deinit(&f);
}
