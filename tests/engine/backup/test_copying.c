/*
 * Slow and interrupted checkpoints and backups: writers do not wait for the target disk, and the
 * next copy removes what a crash left.
 */
#include <stdio.h>

#include "copy_rig.h"
#include "engine/backup/staged_dir.h"
#include "engine/recovery/verify.h"
#include "fixture.h"
#include "must.h"
#include "suite.h"

#define COPY "/copy"

/*
 * State for testing that writes, WAL rotations and flushes continue during the slow copy of a WAL
 * segment. The segment must keep its content even if the store no longer needs it.
 */
struct copying {
    struct fixture f;
    struct model then;
    uint64_t pinned;
};

static void write_while_copied(void *context)
{
    struct copying *copying = context;
    struct fixture *f = &copying->f;
    const struct wal_pin *pin = f->db->wal.pins.mu.first;
    if (pin == NULL) /* no segment is being copied yet */
        return;
    fault_env_set_rule(f->fault, NULL);
    ck_assert(!mutex_is_held(&f->db->versions.manifest.mu.lock) &&
              !mutex_is_held(&f->db->wal.lock));
    copying->pinned = pin->last;
    model_clone(&f->model, &copying->then);
    for (int i = 0; i < 8; i++) {
        fixture_write_random_keys(f, 40);
        rig_flush(f->db);
    }
    ck_assert_uint_gt(atomic_load(&f->db->core.figures.first_live_segment), copying->pinned);
}

/*
 * Writes keys after the checkpoint's flush, so that there is a WAL segment to copy. Then installs
 * write_while_copied as the next hook.
 */
static void write_before_the_cut(void *context)
{
    struct copying *copying = context;
    const struct fault_rule rule = {.operations = FAULT_OPEN,
                                    .pattern = "*.wal",
                                    .nth_call = 1,
                                    .is_permanent = true,
                                    .status = VARVE_OK,
                                    .hook = write_while_copied,
                                    .context = copying};
    fault_env_set_rule(copying->f.fault, NULL);
    fixture_write_random_keys(&copying->f, 20);
    fault_env_set_rule(copying->f.fault, &rule);
}

static void links_do_not_work(void *context)
{
    struct copying *copying = context;
    const struct fault_rule rule = {.operations = FAULT_CLOSE,
                                    .pattern = "*.sst",
                                    .nth_call = 1,
                                    .status = VARVE_OK,
                                    .hook = write_before_the_cut,
                                    .context = copying};
    fault_env_set_rule(copying->f.fault, &rule);
}

TEST(test_writes_continue_while_segments_are_copied)
{
    struct copying copying = {0};
    struct fixture *f = &copying.f;
    uint64_t revision = 0;
    const struct fault_rule rule = {.operations = FAULT_LINK,
                                    .nth_call = 1,
                                    .status = VARVE_UNSUPPORTED,
                                    .hook = links_do_not_work,
                                    .context = &copying};
    fixture_open_with_faults(f);
    fixture_write_random_keys(f, 50);
    fault_env_set_rule(f->fault, &rule);
    ck_assert_int_eq(varve_checkpoint(f->db, COPY, &revision), VARVE_OK);
    ck_assert_uint_ne(copying.pinned, 0);
    ck_assert_int_eq(store_verify(f->env, COPY, NULL, NULL, NULL, NULL), VARVE_OK);
    expect_usable_copy(f->env, COPY, &copying.then, revision);
    rig_expect_model(f->db, &f->model);

    /* The copied segment has been recycled or removed: only live segments and spares remain. */
    const struct wal_set *wal = &f->db->wal;
    ck_assert_ptr_null(wal->pins.mu.first);
    uint64_t live = wal->next.id - atomic_load(&f->db->core.figures.first_live_segment) +
                    (wal->next.writer.file != NULL);
    ck_assert_uint_eq(rig_count_files(f->env, RIG_STORE, ".wal"), live + wal->spares.mu.count);
    model_deinit(&copying.then);
    fixture_deinit(f);
}

static void make_file(struct env *env, const char *path)
{
    struct env_file *file = NULL;
    must_ok(env_open(env, path, ENV_OPEN_WRITE | ENV_OPEN_CREATE, &file));
    must_ok(env_file_close(file));
}

/*
 * The next copy removes all interrupted copies in its parent directory, whatever their names, and
 * nothing else.
 */
TEST(test_removes_interrupted_copies)
{
    struct fixture f;
    struct staged_dir other = {0};
    const char *const foreign[] = {"/letters.partial", "/store.partial", "/friday"};
    fixture_open_with_faults(&f);
    fixture_write_random_keys(&f, 10);
    /* An interrupted copy after a restart: nobody holds its lock. */
    must_ok(staged_dir_begin(&other, f.env, "/monday", NULL));
    make_file(f.env, "/monday.partial/000007.sst");
    env_unlock_file(f.env, other.lock);
    /* A copy that another process is creating now. */
    must_ok(staged_dir_begin(&other, f.env, "/tuesday", NULL));
    make_file(f.env, "/tuesday.partial/000007.sst");
    /*
     * These must stay: an interrupted copy that contains an unrelated file, a store whose name ends
     * in .partial, and a directory without that ending.
     */
    for (size_t i = 0; i < sizeof foreign / sizeof foreign[0]; i++)
        must_ok(env_make_dir(f.env, foreign[i]));
    make_file(f.env, "/letters.partial/" STAGED_DIR_MARKER);
    make_file(f.env, "/letters.partial/letter");
    make_file(f.env, "/store.partial/CURRENT");
    make_file(f.env, "/store.partial/LOCK");
    make_file(f.env, "/friday/" STAGED_DIR_MARKER);

    ck_assert_int_eq(varve_checkpoint(f.db, "/wednesday/", NULL), VARVE_OK);
    ck_assert(!rig_path_exists(f.env, "/monday.partial"));
    ck_assert(rig_path_exists(f.env, "/tuesday.partial/000007.sst"));
    ck_assert(rig_path_exists(f.env, "/letters.partial/letter"));
    ck_assert(rig_path_exists(f.env, "/store.partial/CURRENT"));
    ck_assert(rig_path_exists(f.env, "/friday/" STAGED_DIR_MARKER));
    ck_assert(!rig_path_exists(f.env, "/wednesday/" STAGED_DIR_MARKER));
    staged_dir_end(&other);
    ck_assert(!rig_path_exists(f.env, "/tuesday.partial"));
    fixture_deinit(&f);
}

/* A fault hook that interrupts the checkpoint while it is copying a table file. */
static void interrupt_copy(void *context)
{
    struct fixture *f = context;
    struct varve_stats stats = rig_stats(f->db);
    ck_assert_uint_eq(stats.copies, 1);
    varve_interrupt(f->db);
}

static void watch_copy(void *context)
{
    struct fixture *f = context;
    const struct fault_rule rule = {.operations = FAULT_WRITE,
                                    .pattern = "*.sst",
                                    .nth_call = 2,
                                    .status = VARVE_OK,
                                    .hook = interrupt_copy,
                                    .context = f};
    fault_env_set_rule(f->fault, &rule);
}

TEST(test_interrupt_within_a_file)
{
    static uint8_t value[5 << 20];
    struct fixture f;
    const struct fault_rule no_links = {.operations = FAULT_LINK,
                                        .nth_call = 1,
                                        .status = VARVE_UNSUPPORTED,
                                        .hook = watch_copy,
                                        .context = &f};
    fixture_open_with_faults(&f);
    db_abandon(f.db);
    f.options.max_value_bytes = sizeof value;
    f.db = rig_open(f.env, &f.options);
    ck_assert_int_eq(varve_put(f.db, varve_slice_str("key"), varve_slice_of(value, sizeof value),
                               VARVE_SYNC_OFF, NULL),
                     VARVE_OK);
    rig_flush(f.db);
    fault_env_set_rule(f.fault, &no_links);
    ck_assert_int_eq(varve_checkpoint(f.db, COPY, NULL), VARVE_CANCELLED);
    struct varve_stats stats = rig_stats(f.db);
    ck_assert_uint_eq(stats.copies, 0);
    ck_assert_uint_gt(stats.copied_bytes, 1 << 20);
    ck_assert_uint_lt(stats.copied_bytes, 3 << 20);
    ck_assert(!rig_path_exists(f.env, COPY ".partial"));
    fixture_deinit(&f);
}
