/*
 * Restored, copied and crashed stores never use a revision that another copy of the same store has
 * used or may use.
 */
#include "engine/core/lineage.h"

#include <stdio.h>
#include <string.h>

#include "crash_env.h"
#include "engine/backup/backup.h"
#include "engine/core/core.h"
#include "engine/db.h"
#include "must.h"
#include "store_rig.h"
#include "suite.h"

#define BACKUP "/backup"
#define COPIES 3u
#define WRITES 20u

static uint64_t put(struct varve_db *db, const char *value)
{
    uint64_t revision = 0;
    ck_assert_int_eq(
        varve_put(db, varve_slice_str("doc"), varve_slice_str(value), VARVE_SYNC_OFF, &revision),
        VARVE_OK);
    return revision;
}

static uint64_t history_of(struct varve_db *db)
{
    struct varve_stats stats = rig_stats(db);
    ck_assert_uint_ne(stats.history, 0);
    return stats.history;
}

static struct varve_db *store_open(struct env *env, const char *path)
{
    struct varve_options options;
    struct varve_error error = {0};
    struct varve_db *db = NULL;
    rig_options(&options);
    enum varve_status status = db_open(path, &options, env, true, &db, &error);
    ck_assert_msg(status == VARVE_OK, "%s: %s", path, error.text);
    return db;
}

/* Checks that a conditional write fails if it expects `revision`, which another copy assigned. */
static void expect_conflict(struct varve_db *db, uint64_t revision)
{
    struct varve_batch *batch = NULL;
    const struct varve_check check = {
        .key = varve_slice_str("doc"), .revisions = &revision, .revision_count = 1};
    ck_assert_int_eq(varve_batch_new(&batch), VARVE_OK);
    ck_assert_int_eq(varve_batch_check(batch, &check), VARVE_OK);
    ck_assert_int_eq(varve_batch_delete(batch, varve_slice_str("doc")), VARVE_OK);
    ck_assert_int_eq(varve_write(db, batch, VARVE_SYNC_ON, NULL), VARVE_CONFLICT);
    varve_batch_free(batch);
}

/* The test writes to a store and to three copies of it. The copies are restored backups if `_i` is
 * 0, and otherwise checkpoints that are opened directly. */
TEST_LOOP(copies_share_no_revision, 0, 2)
{
    static const char *const paths[COPIES] = {"/copy0", "/copy1", "/copy2"};
    struct crash_env *crash = crash_env_new(1);
    struct env *env = crash_env_env(crash);
    struct varve_db *origin = rig_open(env, NULL), *copies[COPIES];
    uint64_t revisions[COPIES + 1][WRITES], histories[COPIES + 1];

    put(origin, "in all of them"); /* stays in the WAL, which each copy replays */
    if (_i % 2 == 0)
        ck_assert_int_eq(varve_backup_create(origin, BACKUP, 0, NULL, NULL), VARVE_OK);
    for (unsigned c = 0; c < COPIES; c++) {
        if (_i % 2 == 0)
            ck_assert_int_eq(backup_restore(BACKUP, paths[c], env, NULL, NULL), VARVE_OK);
        else
            ck_assert_int_eq(varve_checkpoint(origin, paths[c], NULL), VARVE_OK);
        copies[c] = store_open(env, paths[c]);
        rig_expect_value(copies[c], "doc", "in all of them");
        histories[c] = history_of(copies[c]);
    }
    histories[COPIES] = history_of(origin);
    for (unsigned w = 0; w < WRITES; w++) {
        for (unsigned c = 0; c < COPIES; c++)
            revisions[c][w] = put(copies[c], "copy");
        revisions[COPIES][w] = put(origin, "origin");
    }
    for (unsigned a = 0; a <= COPIES; a++)
        for (unsigned b = 0; b < a; b++) {
            ck_assert_uint_ne(histories[a], histories[b]);
            ck_assert(revisions[a][0] > revisions[b][WRITES - 1] ||
                      revisions[b][0] > revisions[a][WRITES - 1]);
            expect_conflict(b < COPIES ? copies[b] : origin, revisions[a][WRITES - 1]);
        }
    for (unsigned c = 0; c < COPIES; c++) {
        /* A reopened copy continues its revisions without another gap. */
        ck_assert_int_eq(varve_close(copies[c]), VARVE_OK);
        copies[c] = store_open(env, paths[c]);
        ck_assert_uint_eq(history_of(copies[c]), histories[c]);
        ck_assert_uint_eq(put(copies[c], "again"), revisions[c][WRITES - 1] + 1);
        ck_assert_int_eq(varve_close(copies[c]), VARVE_OK);
    }
    ck_assert_int_eq(varve_close(origin), VARVE_OK);
    crash_env_free(crash);
}

static enum varve_status name_add(void *context, const char *name)
{
    return strcmp(name, "lost") == 0 ? VARVE_OK : buf_append(context, name, strlen(name) + 1);
}

/* Copies the files like cp. */
static void files_copy(struct env *env, const char *from, const char *to)
{
    struct buf names = {0}, content = {0};
    must_ok(env_make_dir(env, to));
    must_ok(env_list(env, from, name_add, &names));
    for (size_t at = 0; at < names.size; at += strlen((const char *)names.data + at) + 1) {
        char source[300], target[300];
        struct env_file *file = NULL;
        snprintf(source, sizeof source, "%s/%s", from, (const char *)names.data + at);
        snprintf(target, sizeof target, "%s/%s", to, (const char *)names.data + at);
        buf_clear(&content);
        must_ok(env_read_file(env, source, SIZE_MAX, &content));
        must_ok(env_open(env, target, ENV_OPEN_WRITE | ENV_OPEN_CREATE, &file));
        must_ok(env_file_write(file, 0, buf_slice(&content)));
        must_ok(env_file_close(file));
    }
    buf_deinit(&names);
    buf_deinit(&content);
}

/* Copies the files of an open store (even `_i`), or of a closed one. */
TEST_LOOP(files_copied_with_other_tools, 0, 2)
{
    struct crash_env *crash = crash_env_new(1);
    struct env *env = crash_env_env(crash);
    struct varve_db *origin = rig_open(env, NULL);
    put(origin, "in both");
    if (_i % 2 == 1)
        ck_assert_int_eq(varve_close(origin), VARVE_OK);
    files_copy(env, RIG_STORE, "/copy");
    if (_i % 2 == 1)
        origin = rig_open(env, NULL);
    struct varve_db *copy = store_open(env, "/copy");
    rig_expect_value(copy, "doc", "in both");
    ck_assert_uint_ne(history_of(copy), history_of(origin));
    uint64_t given = put(origin, "origin"), leap = (LINEAGE_REVISION_LIMIT >> 12) - WRITES;
    ck_assert_uint_lt(given, WRITES);
    ck_assert_uint_gt(put(copy, "copy"), leap);
    ck_assert_int_eq(varve_close(copy), VARVE_OK);
    ck_assert_int_eq(varve_close(origin), VARVE_OK);
    crash_env_free(crash);
}

/*
 * Cuts the power at every operation of a copy's first open and first write. If `_i` is 1, the disk
 * is full during the open, so the log is kept; space is freed before the write.
 */
TEST_LOOP(history_of_a_copy_survives_power_cuts, 0, 2)
{
    struct crash_env *base = crash_env_new(1);
    struct varve_db *origin = rig_open(crash_env_env(base), NULL);
    put(origin, "in both");
    ck_assert_int_eq(varve_checkpoint(origin, "/copy", NULL), VARVE_OK);
    uint64_t given = 0;
    for (unsigned i = 0; i < WRITES; i++)
        given = put(origin, "origin");
    ck_assert_int_eq(varve_close(origin), VARVE_OK);

    bool done = false;
    for (uint64_t k = 0; !done; k++) {
        struct varve_options options;
        struct varve_db *db = NULL;
        uint64_t revision = 0, history = 0;
        struct crash_env *crash = crash_env_clone(base);
        rig_options(&options);
        if (_i == 1)
            crash_env_set_capacity(crash, 1);
        crash_env_cut_power_after(crash, crash_env_operations(crash) + k);
        if (db_open("/copy", &options, crash_env_env(crash), true, &db, NULL) == VARVE_OK) {
            history = history_of(db);
            ck_assert_int_eq(core_state(&db->core),
                             _i == 1 ? VARVE_STATE_NO_SPACE : VARVE_STATE_OK);
            crash_env_set_capacity(crash, 0);
            enum varve_status status = varve_put(db, varve_slice_str("doc"),
                                                 varve_slice_str("copy"), VARVE_SYNC_ON, &revision);
            done = status == VARVE_OK && !crash_env_has_lost_power(crash);
            revision = status == VARVE_OK ? revision : 0;
            db_abandon(db);
        }
        for (int mode = CRASH_LOSE_UNSYNCED; mode <= CRASH_LOSE_SOME_UNSYNCED; mode++) {
            struct crash_env *image =
                crash_env_copy_after_power_cut(crash, k + 1, (enum crash_loss)mode);
            db = store_open(crash_env_env(image), "/copy");
            ck_assert_uint_gt(put(db, "later"), revision > given ? revision : given);
            if (revision != 0)
                ck_assert_uint_eq(history_of(db), history);
            db_abandon(db);
            crash_env_free(image);
        }
        crash_env_free(crash);
    }
    crash_env_free(base);
}

/*
 * Readers may have seen commits that a power cut loses, so their revisions are not reused. Two
 * images of the same open store must also continue with different revisions.
 */
TEST(a_copy_continues_above_a_given_revision)
{
    struct crash_env *crash = crash_env_new(1);
    struct env *env = crash_env_env(crash);
    struct varve_db *origin = rig_open(env, NULL), *copy = NULL;
    struct varve_options options;
    put(origin, "in both");
    ck_assert_int_eq(varve_checkpoint(origin, "/copy", NULL), VARVE_OK);
    ck_assert_int_eq(varve_close(origin), VARVE_OK);

    rig_options(&options);
    options.revisions_above = LINEAGE_REVISION_LIMIT / 4; /* more than any skip of a copy */
    ck_assert_int_eq(db_open("/copy", &options, env, true, &copy, NULL), VARVE_OK);
    rig_expect_value(copy, "doc", "in both");
    ck_assert_uint_gt(put(copy, "copy"), options.revisions_above + UINT32_MAX);

    /* A store that is no copy ignores the option. */
    ck_assert_int_eq(db_open(RIG_STORE, &options, env, true, &origin, NULL), VARVE_OK);
    ck_assert_uint_lt(put(origin, "origin"), WRITES);
    ck_assert_int_eq(varve_close(copy), VARVE_OK);
    ck_assert_int_eq(varve_close(origin), VARVE_OK);
    crash_env_free(crash);
}

TEST(revisions_of_lost_commits_are_not_reused)
{
    struct crash_env *crash = crash_env_new(1);
    struct varve_db *db = rig_open(crash_env_env(crash), NULL);
    uint64_t history = history_of(db), seen = 0, revisions[2] = {0};
    for (unsigned i = 0; i < WRITES; i++)
        seen = put(db, "not synced");
    for (uint64_t i = 0; i < 2; i++) {
        struct crash_env *image = crash_env_copy_after_power_cut(crash, 7 + i, CRASH_LOSE_UNSYNCED);
        struct varve_db *after = rig_open(crash_env_env(image), NULL);
        rig_expect_absent(after, "doc");
        revisions[i] = put(after, "new");
        ck_assert_uint_gt(revisions[i], seen + UINT32_MAX);
        expect_conflict(after, seen);
        ck_assert_uint_eq(history_of(after), history);
        ck_assert_int_eq(varve_close(after), VARVE_OK);
        crash_env_free(image);
    }
    ck_assert_uint_ne(revisions[0], revisions[1]);
    ck_assert_int_eq(varve_close(db), VARVE_OK);
    crash_env_free(crash);
}

/* However often a store is restored or crashes, it does not run out of revisions, and JavaScript
 * can represent all of them. */
TEST_LOOP(revisions_do_not_run_out, 0, 3)
{
    static const uint64_t randoms[] = {0, UINT64_MAX, 0x9e3779b97f4a7c15};
    uint64_t random = randoms[_i], last = 0;
    for (unsigned i = 0; i < 3000; i++) {
        uint64_t next = lineage_after_copy(last, random);
        ck_assert_uint_gt(next, last + 1000000);
        last = lineage_after_crash(next, random);
        ck_assert_uint_gt(last, next + 100);
        ck_assert_uint_lt(last, LINEAGE_REVISION_LIMIT);
    }
    /* Beyond LINEAGE_REVISION_LIMIT, revisions still grow, but not above the format's maximum. */
    last = LINEAGE_REVISION_LIMIT;
    for (unsigned i = 0; i < 3000; i++)
        last = lineage_after_crash(lineage_after_copy(last, random), random);
    ck_assert_uint_le(last, ENTRY_SEQUENCE_MAX);
    ck_assert_uint_eq(lineage_after_copy(ENTRY_SEQUENCE_MAX, random), ENTRY_SEQUENCE_MAX);
    ck_assert_uint_eq(lineage_after_crash(ENTRY_SEQUENCE_MAX, random), ENTRY_SEQUENCE_MAX);
}
