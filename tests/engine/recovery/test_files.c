/*
 * Tests which states of the manifest, CURRENT and tables recovery accepts or rejects. There is one
 * case for each rule on these files under "Recovery" in engine/recovery/README.md. Also tests
 * interrupted store creation.
 */
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/coding.h"
#include "engine/recovery/verify.h"
#include "format/manifest_log.h"
#include "must.h"
#include "recovery_rig.h"
#include "suite.h"

/* Truncation loses the manifest's last record, a compaction. The manifest then names tables that
 * were removed. */
TEST(truncated_manifest_with_missing_files_is_rejected)
{
    struct fixture f;
    struct found_files manifest = {0};
    fixture_open_new_store(&f);
    for (int i = 0; i < 2; i++) {
        rig_put(f.db, "a", "1", VARVE_SYNC_ON);
        rig_flush(f.db);
    }
    rig_compact_fully(f.db);
    fixture_kill(&f);
    ck_assert_uint_eq(find_files(&f, RIG_STORE "/manifest-", "", &manifest), 1);
    ck_assert(crash_env_truncate_file(f.crash, manifest.path, manifest.content.size - 3));
    expect_open_fails(&f, VARVE_CORRUPT, ".sst", ANY_OFFSET);
    buf_deinit(&manifest.content);
    fixture_deinit(&f);
}

/* Truncation loses the manifest's last record, a flush. The WAL segment still has the data, and the
 * flushed table becomes an orphan. */
TEST(truncated_manifest_leaves_orphans)
{
    struct fixture f;
    struct found_files manifest = {0}, table = {0}, lost = {0};
    fixture_open_new_store(&f);
    f.options.wal_segments_spare = 4;
    fixture_close(&f);
    fixture_open(&f); /* with spares, the flushed segment is not overwritten */
    rig_put(f.db, "a", "1", VARVE_SYNC_ON);
    rig_flush(f.db);
    fixture_kill(&f);
    ck_assert_uint_eq(find_files(&f, RIG_STORE "/", ".sst", &table), 1);
    ck_assert_uint_eq(find_files(&f, RIG_STORE "/manifest-", "", &manifest), 1);
    ck_assert(crash_env_truncate_file(f.crash, manifest.path, manifest.content.size - 3));

    f.options.recovery_mode = VARVE_RECOVERY_STRICT;
    expect_open_fails(&f, VARVE_CORRUPT, manifest.path, ANY_OFFSET);
    f.options.recovery_mode = VARVE_RECOVERY_TAIL;
    fixture_open(&f);
    rig_expect_value(f.db, "a", "1");
    ck_assert_uint_eq(find_files(&f, RIG_STORE "/lost/", ".sst", &lost), 1);
    ck_assert(varve_slice_compare(buf_slice(&lost.content), buf_slice(&table.content)) == 0);
    ck_assert_uint_eq(count_files(&f, RIG_STORE "/lost/", "manifest-"), 1);
    buf_deinit(&manifest.content);
    buf_deinit(&table.content);
    buf_deinit(&lost.content);
    fixture_deinit(&f);
}

enum later_work { ONE_FLUSH, DELETE_AND_COMPACT, FLUSHES_WITHOUT_TABLES };

/* Puts an earlier manifest and its segment back after `work`, as an interrupted second pass of a
 * copy leaves them. The manifest is followed by `zeros` zero bytes. */
static void expect_outdated(enum later_work work, size_t zeros)
{
    struct fixture f;
    struct found_files manifest = {0}, segment = {0};
    fixture_open_new_store(&f);
    rig_put(f.db, "a", "old", VARVE_SYNC_ON);
    ck_assert_uint_eq(find_files(&f, RIG_STORE "/manifest-", "", &manifest), 1);
    ck_assert_uint_eq(find_files(&f, wal_segment_path(active_wal_segment(&f)), "", &segment), 1);

    if (work == DELETE_AND_COMPACT) {
        must_ok(varve_delete(f.db, varve_slice_str("a"), VARVE_SYNC_ON, NULL));
        rig_flush(f.db);
        rig_compact_fully(f.db);
    } else {
        for (int i = 0; i < (work == ONE_FLUSH ? 1 : 2); i++) {
            rig_put(f.db, "a", "new", VARVE_SYNC_ON);
            rig_flush(f.db);
        }
    }
    fixture_close(&f);

    while (work == FLUSHES_WITHOUT_TABLES && count_files(&f, RIG_STORE "/", ".sst") > 0) {
        struct found_files table = {0};
        find_files(&f, RIG_STORE "/", ".sst", &table);
        must_ok(env_remove(f.env, table.path));
        buf_deinit(&table.content);
    }
    must_ok(buf_append_zeros(&manifest.content, zeros));
    must_ok(env_remove(f.env, manifest.path));
    fixture_write_file(&f, manifest.path, manifest.content.data, manifest.content.size);
    fixture_write_file(&f, segment.path, segment.content.data, segment.content.size);

    expect_open_fails(&f, VARVE_CORRUPT, "other files are newer", ANY_OFFSET);
    ck_assert_int_eq(store_verify(f.env, RIG_STORE, NULL, NULL, NULL, NULL), VARVE_CORRUPT);
    buf_deinit(&manifest.content);
    buf_deinit(&segment.content);
    fixture_deinit(&f);
}

TEST(manifest_older_than_a_table_is_rejected)
{
    expect_outdated(ONE_FLUSH, 0);
    expect_outdated(ONE_FLUSH, 200);
}

TEST(manifest_older_than_live_is_rejected)
{
    expect_outdated(DELETE_AND_COMPACT, 0);
    expect_outdated(DELETE_AND_COMPACT, 200);
}

TEST(manifest_older_than_a_segment_is_rejected)
{
    expect_outdated(FLUSHES_WITHOUT_TABLES, 0);
    expect_outdated(FLUSHES_WITHOUT_TABLES, 200);
}

/* Damages the manifest's second record, a WAL rotation. All files named before that record still
 * exist, so only the intact record after it distinguishes the damage from a torn tail. */
TEST(manifest_damaged_in_the_middle_is_rejected)
{
    struct fixture f;
    struct found_files manifest = {0};
    fixture_open_new_store(&f);
    f.options.wal_segments_spare = 4;
    fixture_close(&f);
    fixture_open(&f);
    rig_put(f.db, "a", "1", VARVE_SYNC_ON);
    rig_flush(f.db);
    fixture_kill(&f);
    ck_assert_uint_eq(find_files(&f, RIG_STORE "/manifest-", "", &manifest), 1);
    uint64_t second = MANIFEST_HEADER_BYTES + MANIFEST_RECORD_HEADER_BYTES +
                      fixed32_decode(manifest.content.data + MANIFEST_HEADER_BYTES + 4);
    ck_assert(crash_env_flip_byte(f.crash, manifest.path, second + 17, 1));
    expect_open_fails(&f, VARVE_CORRUPT, manifest.path, second);
    must_ok(env_remove(f.env, manifest.path));
    expect_open_fails(&f, VARVE_CORRUPT, manifest.path, ANY_OFFSET);
    buf_deinit(&manifest.content);
    fixture_deinit(&f);
}

TEST(missing_current_beside_data_is_rejected)
{
    struct fixture f;
    fixture_open_new_store(&f);
    rig_put(f.db, "a", "1", VARVE_SYNC_ON);
    fixture_kill(&f);
    struct crash_env *whole = crash_env_clone(f.crash);
    must_ok(env_remove(f.env, RIG_STORE "/CURRENT"));
    expect_open_fails(&f, VARVE_CORRUPT, "CURRENT", ANY_OFFSET);
    fixture_deinit(&f);

    f = (struct fixture){.crash = whole, .env = crash_env_env(whole), .options = f.options};
    fixture_write_file(&f, RIG_STORE "/CURRENT", "manifest-000001\n", 16);
    expect_open_fails(&f, VARVE_CORRUPT, "CURRENT", ANY_OFFSET);
    fixture_deinit(&f);
}

/* Cuts the power at each operation of a store's creation. The next open creates the store again. */
TEST(interrupted_creation_is_repeated)
{
    uint64_t cuts = 0;
    for (uint64_t k = 0;; k++) {
        struct crash_env *crash = crash_env_new(k);
        struct varve_db *db = NULL;
        struct varve_error error = {0};
        crash_env_cut_power_after(crash, k);
        enum varve_status status = rig_try_open(crash_env_env(crash), NULL, &db, &error);
        bool done = !crash_env_has_lost_power(crash);
        if (status == VARVE_OK)
            db_abandon(db);
        for (int mode = CRASH_LOSE_UNSYNCED; mode <= CRASH_LOSE_SOME_UNSYNCED; mode++) {
            struct crash_env *image =
                crash_env_copy_after_power_cut(crash, k, (enum crash_loss)mode);
            db = rig_open(crash_env_env(image), NULL);
            rig_put(db, "a", "1", VARVE_SYNC_ON);
            ck_assert_int_eq(varve_close(db), VARVE_OK);
            db = rig_open(crash_env_env(image), NULL);
            rig_expect_value(db, "a", "1");
            db_abandon(db);
            crash_env_free(image);
            cuts++;
        }
        crash_env_free(crash);
        if (done)
            break;
    }
    ck_assert_uint_gt(cuts, 24);
}

/* Creates two tables with the same keys and different values. */
static void two_tables(struct fixture *f, struct found_files tables[2])
{
    fixture_open_new_store(f);
    rig_put(f->db, "a", "1", VARVE_SYNC_ON);
    rig_flush(f->db);
    ck_assert_uint_eq(find_files(f, RIG_STORE "/", ".sst", &tables[0]), 1);
    rig_put(f->db, "a", "2", VARVE_SYNC_ON);
    fixture_close(f);
    ck_assert_uint_eq(count_files(f, RIG_STORE "/", ".sst"), 2);
    /* Finds the newer table by trying file ids. */
    for (int id = 1; id < 20; id++) {
        char name[16];
        struct found_files found = {0};
        snprintf(name, sizeof name, "/%06d.sst", id);
        if (strstr(tables[0].path, name) == NULL &&
            find_files(f, RIG_STORE "/", name, &found) == 1) {
            tables[1] = found;
            return;
        }
        buf_deinit(&found.content);
    }
    ck_abort_msg("no second table");
}

static void expect_damaged(struct fixture *f, const char *key)
{
    struct varve_value value = {0};
    ck_assert_int_eq(varve_get(f->db, varve_slice_str(key), NULL, &value), VARVE_CORRUPT);
}

/*
 * Opens a store whose newer table is damaged or missing. Then restores `content` to that table's
 * file, and checks that a compaction makes its key readable again.
 */
static void open_without_table(struct fixture *f, const char *path, struct varve_slice content)
{
    f->options.recovery_mode = VARVE_RECOVERY_MISSING_TABLES;
    fixture_open(f);
    ck_assert_uint_eq(count_files(f, RIG_STORE "/lost/loss-", ".txt"), 1);
    expect_damaged(f, "a");
    rig_put(f->db, "b", "1", VARVE_SYNC_ON);
    fixture_close(f);
    f->options.recovery_mode = VARVE_RECOVERY_TAIL; /* the store has recorded the loss */
    fixture_open(f);
    expect_damaged(f, "a");
    fixture_write_file(f, path, content.data, content.size);
    rig_compact_fully(f->db);
    rig_expect_value(f->db, "a", "2");
    rig_expect_value(f->db, "b", "1");
}

TEST(exchanged_tables_are_rejected)
{
    for (int what = 0; what < 4; what++) {
        struct fixture f;
        struct found_files tables[2] = {0};
        two_tables(&f, tables);
        switch (what) {
        case 0:
            must_ok(env_remove(f.env, tables[1].path));
            break;
        case 1: /* overwrites the newer table with the older one */
            fixture_write_file(&f, tables[1].path, tables[0].content.data, tables[0].content.size);
            break;
        case 2:
            ck_assert(crash_env_truncate_file(f.crash, tables[1].path, tables[1].content.size - 1));
            break;
        default:
            must_ok(buf_append_zeros(&tables[1].content, 8));
            fixture_write_file(&f, tables[1].path, tables[1].content.data, tables[1].content.size);
            tables[1].content.size -= 8;
            break;
        }
        expect_open_fails(&f, VARVE_CORRUPT, tables[1].path, ANY_OFFSET);
        open_without_table(&f, tables[1].path, buf_slice(&tables[1].content));
        buf_deinit(&tables[0].content);
        buf_deinit(&tables[1].content);
        fixture_deinit(&f);
    }
}
