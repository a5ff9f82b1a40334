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
    struct search manifest = {0};
    fixture_init(&f);
    for (int i = 0; i < 2; i++) {
        rig_put(f.db, "a", "1", VARVE_SYNC_ON);
        ck_assert_int_eq(varve_flush(f.db, true), VARVE_OK);
    }
    ck_assert_int_eq(varve_compact(f.db, true), VARVE_OK);
    die(&f);
    ck_assert_uint_eq(files_find(&f, RIG_STORE "/manifest-", "", &manifest), 1);
    ck_assert(crash_env_cut_file(f.crash, manifest.path, manifest.content.size - 3));
    expect_refused(&f, VARVE_CORRUPT, ".sst", 0);
    buf_deinit(&manifest.content);
    fixture_deinit(&f);
}

/* Truncation loses the manifest's last record, a flush. The WAL segment still has the data, and the
 * flushed table becomes an orphan. */
TEST(truncated_manifest_leaves_orphans)
{
    struct fixture f;
    struct search manifest = {0}, table = {0}, lost = {0};
    fixture_init(&f);
    f.options.wal_segments_spare = 4;
    shut(&f);
    reopen(&f); /* with spares, the flushed segment is not overwritten */
    rig_put(f.db, "a", "1", VARVE_SYNC_ON);
    ck_assert_int_eq(varve_flush(f.db, true), VARVE_OK);
    die(&f);
    ck_assert_uint_eq(files_find(&f, RIG_STORE "/", ".sst", &table), 1);
    ck_assert_uint_eq(files_find(&f, RIG_STORE "/manifest-", "", &manifest), 1);
    ck_assert(crash_env_cut_file(f.crash, manifest.path, manifest.content.size - 3));

    f.options.recovery_mode = VARVE_RECOVERY_STRICT;
    expect_refused(&f, VARVE_CORRUPT, manifest.path, 0);
    f.options.recovery_mode = VARVE_RECOVERY_TAIL;
    reopen(&f);
    rig_expect(f.db, "a", "1");
    ck_assert_uint_eq(files_find(&f, RIG_STORE "/lost/", ".sst", &lost), 1);
    ck_assert(varve_slice_compare(buf_slice(&lost.content), buf_slice(&table.content)) == 0);
    ck_assert_uint_eq(files_find(&f, RIG_STORE "/lost/", "manifest-", NULL), 1);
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
    struct search manifest = {0}, segment = {0};
    fixture_init(&f);
    rig_put(f.db, "a", "old", VARVE_SYNC_ON);
    ck_assert_uint_eq(files_find(&f, RIG_STORE "/manifest-", "", &manifest), 1);
    ck_assert_uint_eq(files_find(&f, segment_path(active_segment(&f)), "", &segment), 1);

    if (work == DELETE_AND_COMPACT) {
        must_ok(varve_delete(f.db, varve_slice_str("a"), VARVE_SYNC_ON, NULL));
        must_ok(varve_flush(f.db, true));
        must_ok(varve_compact(f.db, true));
    } else {
        for (int i = 0; i < (work == ONE_FLUSH ? 1 : 2); i++) {
            rig_put(f.db, "a", "new", VARVE_SYNC_ON);
            must_ok(varve_flush(f.db, true));
        }
    }
    shut(&f);

    while (work == FLUSHES_WITHOUT_TABLES && files_find(&f, RIG_STORE "/", ".sst", NULL) > 0) {
        struct search table = {0};
        files_find(&f, RIG_STORE "/", ".sst", &table);
        must_ok(env_remove(f.env, table.path));
        buf_deinit(&table.content);
    }
    must_ok(buf_append_zeros(&manifest.content, zeros));
    must_ok(env_remove(f.env, manifest.path));
    file_write(&f, manifest.path, manifest.content.data, manifest.content.size);
    file_write(&f, segment.path, segment.content.data, segment.content.size);

    expect_refused(&f, VARVE_CORRUPT, "other files are newer", 0);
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
    struct search manifest = {0};
    fixture_init(&f);
    f.options.wal_segments_spare = 4;
    shut(&f);
    reopen(&f);
    rig_put(f.db, "a", "1", VARVE_SYNC_ON);
    ck_assert_int_eq(varve_flush(f.db, true), VARVE_OK);
    die(&f);
    ck_assert_uint_eq(files_find(&f, RIG_STORE "/manifest-", "", &manifest), 1);
    uint64_t second = MANIFEST_HEADER_BYTES + MANIFEST_RECORD_HEADER_BYTES +
                      fixed32_decode(manifest.content.data + MANIFEST_HEADER_BYTES + 4);
    ck_assert(crash_env_flip_byte(f.crash, manifest.path, second + 17, 1));
    expect_refused(&f, VARVE_CORRUPT, manifest.path, second);
    must_ok(env_remove(f.env, manifest.path));
    expect_refused(&f, VARVE_CORRUPT, manifest.path, 0);
    buf_deinit(&manifest.content);
    fixture_deinit(&f);
}

TEST(missing_current_beside_data_is_rejected)
{
    struct fixture f;
    fixture_init(&f);
    rig_put(f.db, "a", "1", VARVE_SYNC_ON);
    die(&f);
    struct crash_env *whole = crash_env_clone(f.crash);
    must_ok(env_remove(f.env, RIG_STORE "/CURRENT"));
    expect_refused(&f, VARVE_CORRUPT, "CURRENT", 0);
    fixture_deinit(&f);

    f = (struct fixture){.crash = whole, .env = crash_env_env(whole), .options = f.options};
    file_write(&f, RIG_STORE "/CURRENT", "manifest-000001\n", 16);
    expect_refused(&f, VARVE_CORRUPT, "CURRENT", 0);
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
        crash_env_set_cut_after(crash, k);
        enum varve_status status = rig_try_open(crash_env_env(crash), NULL, &db, &error);
        bool done = !crash_env_is_cut(crash);
        if (status == VARVE_OK)
            db_abandon(db);
        for (int mode = CRASH_CUT_NONE; mode <= CRASH_CUT_RANDOM; mode++) {
            struct crash_env *image = crash_env_cut(crash, k, (enum crash_cut)mode);
            db = rig_open(crash_env_env(image), NULL);
            rig_put(db, "a", "1", VARVE_SYNC_ON);
            ck_assert_int_eq(varve_close(db), VARVE_OK);
            db = rig_open(crash_env_env(image), NULL);
            rig_expect(db, "a", "1");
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
static void two_tables(struct fixture *f, struct search tables[2])
{
    fixture_init(f);
    rig_put(f->db, "a", "1", VARVE_SYNC_ON);
    ck_assert_int_eq(varve_flush(f->db, true), VARVE_OK);
    ck_assert_uint_eq(files_find(f, RIG_STORE "/", ".sst", &tables[0]), 1);
    rig_put(f->db, "a", "2", VARVE_SYNC_ON);
    shut(f);
    ck_assert_uint_eq(files_find(f, RIG_STORE "/", ".sst", NULL), 2);
    /* Finds the newer table by trying file ids. */
    for (int id = 1; id < 20; id++) {
        char name[16];
        struct search found = {0};
        snprintf(name, sizeof name, "/%06d.sst", id);
        if (strstr(tables[0].path, name) == NULL &&
            files_find(f, RIG_STORE "/", name, &found) == 1) {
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
    reopen(f);
    ck_assert_uint_eq(files_find(f, RIG_STORE "/lost/loss-", ".txt", NULL), 1);
    expect_damaged(f, "a");
    rig_put(f->db, "b", "1", VARVE_SYNC_ON);
    shut(f);
    f->options.recovery_mode = VARVE_RECOVERY_TAIL; /* the store has recorded the loss */
    reopen(f);
    expect_damaged(f, "a");
    file_write(f, path, content.data, content.size);
    ck_assert_int_eq(varve_compact(f->db, true), VARVE_OK);
    rig_expect(f->db, "a", "2");
    rig_expect(f->db, "b", "1");
}

TEST(exchanged_tables_are_rejected)
{
    for (int what = 0; what < 4; what++) {
        struct fixture f;
        struct search tables[2] = {0};
        two_tables(&f, tables);
        switch (what) {
        case 0:
            must_ok(env_remove(f.env, tables[1].path));
            break;
        case 1: /* overwrites the newer table with the older one */
            file_write(&f, tables[1].path, tables[0].content.data, tables[0].content.size);
            break;
        case 2:
            ck_assert(crash_env_cut_file(f.crash, tables[1].path, tables[1].content.size - 1));
            break;
        default:
            must_ok(buf_append_zeros(&tables[1].content, 8));
            file_write(&f, tables[1].path, tables[1].content.data, tables[1].content.size);
            tables[1].content.size -= 8;
            break;
        }
        expect_refused(&f, VARVE_CORRUPT, tables[1].path, 0);
        open_without_table(&f, tables[1].path, buf_slice(&tables[1].content));
        buf_deinit(&tables[0].content);
        buf_deinit(&tables[1].content);
        fixture_deinit(&f);
    }
}
