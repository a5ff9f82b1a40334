/*
 * Slow and interrupted checkpoints and backups: writers do not wait for the target disk, and the
 * next copy removes what a crash left.
 */
#include <stdio.h>

#include "copy_rig.h"
#include "engine/backup/staged_dir.h"
#include "engine/recovery/verify.h"
#include "must.h"
#include "recovery_rig.h"
#include "sizes.h"
#include "suite.h"

#define CHECKPOINT_DIR "/copy"

/* A checkpoint that has to copy files, and what its hooks have seen. A fault environment has one
 * rule at a time, so each hook installs the next. */
struct slow_copy {
    struct fixture f;
    struct model model_at_checkpoint;
    uint64_t copied_segment; /* 0 until a segment is being copied */
};

/* The third hook runs during the copy of a WAL segment. It writes and flushes until the store no
 * longer needs that segment. */
static void write_and_flush_during_the_copy(void *context)
{
    struct slow_copy *copy = context;
    struct fixture *f = &copy->f;
    const struct wal_pin *pin = f->db->wal.pins.mu.first;
    if (pin == NULL) /* no segment is being copied yet */
        return;
    fault_env_set_rule(f->fault, NULL);
    ck_assert(!mutex_is_held(&f->db->versions.manifest.mu.lock));
    ck_assert(!mutex_is_held(&f->db->wal.lock));
    copy->copied_segment = pin->last;
    model_clone(&f->model, &copy->model_at_checkpoint);

    for (int i = 0; i < 8; i++) {
        fixture_write_random_keys(f, 40);
        rig_flush(f->db);
    }
    ck_assert_uint_gt(atomic_load(&f->db->core.gauges.first_live_segment), copy->copied_segment);
}

/* The second hook runs at the end of the checkpoint's flush. It writes more keys, so that there is
 * a WAL segment to copy. */
static void write_after_the_flush(void *context)
{
    struct slow_copy *copy = context;
    const struct fault_rule at_each_segment = {.operations = FAULT_OPEN,
                                               .pattern = "*.wal",
                                               .nth_call = 1,
                                               .is_permanent = true,
                                               .hook = write_and_flush_during_the_copy,
                                               .context = copy};
    fault_env_set_rule(copy->f.fault, NULL);
    fixture_write_random_keys(&copy->f, 20);
    fault_env_set_rule(copy->f.fault, &at_each_segment);
}

/* The first hook runs when the checkpoint's trial link fails. */
static void arrange_writes_and_flushes_during_the_copy(void *context)
{
    struct slow_copy *copy = context;
    const struct fault_rule at_end_of_flush = {.operations = FAULT_CLOSE,
                                               .pattern = "*.sst",
                                               .nth_call = 1,
                                               .hook = write_after_the_flush,
                                               .context = copy};
    fault_env_set_rule(copy->f.fault, &at_end_of_flush);
}

/* Without hard links, a checkpoint copies WAL segments to a disk that may be slow. It must hold no
 * lock meanwhile, and the store must not recycle such a segment even when it has flushed it. */
TEST(writes_and_flushes_continue_while_a_checkpoint_copies_a_wal_segment)
{
    struct slow_copy copy = {0};
    struct fixture *f = &copy.f;
    fixture_open_with_faults(f);
    fixture_write_random_keys(f, 50);
    const struct fault_rule no_links = {.operations = FAULT_LINK,
                                        .nth_call = 1,
                                        .status = VARVE_UNSUPPORTED,
                                        .hook = arrange_writes_and_flushes_during_the_copy,
                                        .context = &copy};
    fault_env_set_rule(f->fault, &no_links);

    uint64_t revision = 0;
    ck_ok(varve_checkpoint(f->db, CHECKPOINT_DIR, &revision));

    ck_assert_uint_ne(copy.copied_segment, 0); /* the writes have taken place */
    ck_ok(store_verify(f->env, CHECKPOINT_DIR, NULL, NULL, NULL, NULL));
    expect_usable_copy(f->env, CHECKPOINT_DIR, &copy.model_at_checkpoint, revision);
    rig_expect_model(f->db, &f->model);

    /* Afterwards the copied segment is released: only the files that the WAL needs remain. */
    const struct wal_set *wal = &f->db->wal;
    const uint64_t live = wal->next.id - atomic_load(&f->db->core.gauges.first_live_segment);
    const uint64_t preallocated = wal->next.writer.file != NULL ? 1 : 0;
    ck_assert_ptr_null(wal->pins.mu.first);
    ck_assert_uint_eq(rig_count_files(f->env, RIG_STORE, ".wal"),
                      live + preallocated + wal->spares.mu.count);
    model_deinit(&copy.model_at_checkpoint);
    fixture_deinit(f);
}

static void make_empty_file(struct fixture *f, const char *path)
{
    fixture_write_file(f, path, "", 0);
}

/* An unfinished copy is a directory NAME.partial with a marker file. It is abandoned if nobody
 * holds its lock. Backups have names that change daily, so no retry would remove it. */
TEST(checkpoint_removes_abandoned_copies_beside_it_and_nothing_else)
{
    struct fixture f;
    struct staged_dir abandoned = {0}, in_progress = {0};
    fixture_open_with_faults(&f);
    fixture_write_random_keys(&f, 10);
    must_ok(staged_dir_begin(&abandoned, f.env, "/abandoned", NULL));
    make_empty_file(&f, "/abandoned.partial/000007.sst");
    env_unlock_file(f.env, abandoned.lock);
    must_ok(staged_dir_begin(&in_progress, f.env, "/in-progress", NULL));
    make_empty_file(&f, "/in-progress.partial/000007.sst");
    must_ok(env_make_dir(f.env, "/with-users-file.partial"));
    make_empty_file(&f, "/with-users-file.partial/" STAGED_DIR_MARKER);
    make_empty_file(&f, "/with-users-file.partial/letter");
    must_ok(env_make_dir(f.env, "/store-without-marker.partial"));
    make_empty_file(&f, "/store-without-marker.partial/CURRENT");
    make_empty_file(&f, "/store-without-marker.partial/LOCK");
    must_ok(env_make_dir(f.env, "/other-ending"));
    make_empty_file(&f, "/other-ending/" STAGED_DIR_MARKER);

    ck_ok(varve_checkpoint(f.db, "/new/", NULL));

    ck_assert(!rig_path_exists(f.env, "/abandoned.partial"));
    ck_assert(rig_path_exists(f.env, "/in-progress.partial/000007.sst"));
    ck_assert(rig_path_exists(f.env, "/with-users-file.partial/letter"));
    ck_assert(rig_path_exists(f.env, "/store-without-marker.partial/CURRENT"));
    ck_assert(rig_path_exists(f.env, "/other-ending/" STAGED_DIR_MARKER));
    ck_assert(!rig_path_exists(f.env, "/new/" STAGED_DIR_MARKER)); /* it is finished */
    staged_dir_end(&in_progress); /* its owner gives up, and removes it */
    ck_assert(!rig_path_exists(f.env, "/in-progress.partial"));
    fixture_deinit(&f);
}

static const struct failed_commit {
    const char *name;
    unsigned failing_call; /* the next call of this kind fails too, while the rename is undone */
} failed_commits[] = {
    {"the rename is undone", 0},
    {"the rename cannot be undone", FAULT_RENAME},
    {"undoing the rename cannot be synced", FAULT_SYNC_DIR},
};

struct second_failure {
    struct fault_env *fault;
    unsigned call;
};

static void arrange_second_failure(void *context)
{
    const struct second_failure *second = context;
    const struct fault_rule rule = {.operations = second->call, .nth_call = 1, .status = VARVE_IO};
    fault_env_set_rule(second->fault, &rule);
}

/* Removing the marker is the last step of a commit, so by then the final name is durable. A part of
 * a copy under that name would pass for a backup, or open as an empty store. */
TEST_EACH(failed_commit_never_leaves_partial_copy_under_final_name, failure, failed_commits)
{
    enum { POWER_CUTS = 32 }; /* each loses a random part of the unsynced changes */
    struct fixture f;
    struct staged_dir dir = {0};
    fixture_open_with_faults(&f);
    must_ok(staged_dir_begin(&dir, f.env, CHECKPOINT_DIR, NULL));
    make_empty_file(&f, CHECKPOINT_DIR ".partial/CURRENT");
    must_ok(env_sync_dir(f.env, CHECKPOINT_DIR ".partial"));
    struct second_failure second = {f.fault, failure->failing_call};
    const struct fault_rule marker_stays = {.operations = FAULT_REMOVE,
                                            .pattern = STAGED_DIR_MARKER,
                                            .nth_call = 1,
                                            .status = VARVE_IO,
                                            .hook = arrange_second_failure,
                                            .context = &second};
    fault_env_set_rule(f.fault, &marker_stays);

    ck_status(staged_dir_commit(&dir, NULL), VARVE_IO);
    staged_dir_end(&dir);
    (void)staged_dir_sweep_beside(f.env, CHECKPOINT_DIR); /* as the next copy would */

    ck_assert(!rig_path_exists(f.env, CHECKPOINT_DIR ".partial"));
    for (uint64_t seed = 0; seed < POWER_CUTS; seed++) {
        struct crash_env *disk =
            crash_env_copy_after_power_cut(f.crash, seed, CRASH_LOSE_SOME_UNSYNCED);
        ck_assert(!rig_path_exists(crash_env_env(disk), CHECKPOINT_DIR) ||
                  rig_path_exists(crash_env_env(disk), CHECKPOINT_DIR "/CURRENT"));
        crash_env_free(disk);
    }
    fixture_deinit(&f);
}

static void interrupt_the_running_copy(void *context)
{
    struct fixture *f = context;
    ck_assert_uint_eq(rig_stats(f->db).copies, 1);
    varve_interrupt(f->db);
}

static void arrange_interrupt_at_second_chunk_of_a_table(void *context)
{
    struct fixture *f = context;
    const struct fault_rule rule = {.operations = FAULT_WRITE,
                                    .pattern = "*.sst",
                                    .nth_call = 2,
                                    .hook = interrupt_the_running_copy,
                                    .context = f};
    fault_env_set_rule(f->fault, &rule);
}

/* A shutdown must not wait for the copy of a large file. */
TEST(interrupt_stops_a_checkpoint_in_the_middle_of_copying_a_table)
{
    const uint64_t chunk_bytes = MIB(1); /* the unit in which file_copy works */
    static uint8_t five_chunks[MIB(5)];
    struct fixture f;
    fixture_open_with_faults(&f);
    fixture_kill(&f);
    f.options.max_value_bytes = sizeof five_chunks;
    fixture_open(&f);
    ck_ok(varve_put(f.db, varve_slice_str("key"), varve_slice_of(five_chunks, sizeof five_chunks),
                    VARVE_SYNC_OFF, NULL));
    rig_flush(f.db);
    const struct fault_rule no_links = {.operations = FAULT_LINK,
                                        .nth_call = 1,
                                        .status = VARVE_UNSUPPORTED,
                                        .hook = arrange_interrupt_at_second_chunk_of_a_table,
                                        .context = &f};
    fault_env_set_rule(f.fault, &no_links);

    ck_status(varve_checkpoint(f.db, CHECKPOINT_DIR, NULL), VARVE_CANCELLED);

    const struct varve_stats stats = rig_stats(f.db);
    ck_assert_uint_eq(stats.copies, 0); /* none is running any more */
    ck_assert_uint_gt(stats.copied_bytes, 1 * chunk_bytes);
    ck_assert_uint_lt(stats.copied_bytes, 3 * chunk_bytes);
    ck_assert(!rig_path_exists(f.env, CHECKPOINT_DIR ".partial"));
    fixture_deinit(&f);
}
