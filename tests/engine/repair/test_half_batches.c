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

/* Fills the disk, with tables or with the logs of memtables, and deletes most keys in one batch. */
static struct deletion deletion_write(struct fixture *f, bool in_tables)
{
    struct model model = {0};
    struct varve_batch *batch = NULL;
    fixture_open_on_small_disk(f, VARVE_COMPACTION_TIERED);
    fixture_kill(f);
    if (!in_tables)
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
    deletion.offset = f->db->wal.writer.offset - 20;
    varve_batch_free(batch);
    model_deinit(&model);
    return deletion;
}

static void note_find(void *context, const struct finding *finding, const char *line)
{
    if (finding->is_loss && strstr(line, "partly visible") != NULL)
        *(bool *)context = true;
}

static void repair_check(struct fixture *image)
{
    bool is_told = false;
    struct repair_result result = {0};
    const struct repair_options options = {
        .mode = REPAIR_LOSSLESS, .found = note_find, .context = &is_told};
    ck_status(store_repair(image->env, RIG_STORE, &options, &result, NULL), VARVE_CORRUPT);
    ck_assert(is_told);
}

struct watch {
    struct fixture *f;
    struct deletion deletion;
    unsigned refused;
};

/* Damages the batch in a copy of the files as they are now, and repairs that. */
static void images_check(void *context)
{
    const struct repair_options stop = {.mode = REPAIR_ACCEPT_LOSS, .stop_at_damage = true};
    struct watch *watch = context;
    struct fixture image = fixture_copy_after_power_cut(watch->f, CRASH_KEEP_UNSYNCED);
    struct varve_error error = {0};
    struct model found = {0};

    (void)crash_env_flip_byte(image.crash, watch->deletion.segment, watch->deletion.offset, 1);
    crash_env_set_capacity(image.crash, 4 * DISK_BYTES);
    if (store_repair(image.env, RIG_STORE, &stop, &(struct repair_result){0}, &error) == VARVE_OK) {
        fixture_open(&image);
        ck_ok(rig_try_read(image.db, NULL, &found));
        ck_assert_msg(found.count == watch->deletion.keys_before ||
                          found.count == watch->deletion.keys_after,
                      "it shows %zu keys, not %zu or %zu", found.count, watch->deletion.keys_before,
                      watch->deletion.keys_after);
    } else {
        ck_assert_msg(strstr(error.text, "a part of lost batches") != NULL, "%s", error.text);
        expect_open_fails(&image, VARVE_CORRUPT, "varve-tool repair", ANY_OFFSET);
        repair_check(&image);
        watch->refused++;
    }
    model_deinit(&found);
    fixture_deinit(&image);
}

/* Looks at the files after each edit of the manifest. */
TEST_LOOP(a_damaged_batch_never_shows_in_part, 0, 2)
{
    struct fixture f;
    struct watch watch = {.f = &f, .deletion = deletion_write(&f, _i == 1)};
    struct fault_env *fault = fault_env_new(f.env);
    const struct fault_rule rule = {.operations = FAULT_SYNC,
                                    .pattern = "manifest-*",
                                    .nth_call = 1,
                                    .is_permanent = true,
                                    .hook = images_check,
                                    .context = &watch};
    fixture_kill(&f);
    fault_env_set_rule(fault, &rule);
    f.db = rig_open(fault_env_env(fault), &f.options);
    idle_for_four_seconds(&f);
    ck_assert_uint_gt(watch.refused, 0);

    /* Once the batch is flushed, the tables need no log. */
    rig_flush(f.db);
    ck_assert_uint_eq(f.db->versions.manifest.mu.state.needed_sequence, 0);
    fixture_kill(&f);
    fault_env_free(fault);
    fixture_deinit(&f);
}
