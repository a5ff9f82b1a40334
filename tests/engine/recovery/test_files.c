/*
 * Tests which states of the manifest, CURRENT and tables recovery accepts or rejects. There is one
 * case for each rule on these files in engine/recovery and engine/manifest/store_check.h. Also
 * tests interrupted store creation.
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

/* Cuts a few bytes off the manifest, so that its last record is invalid. The caller frees the
 * content of `ret_manifest`. */
static void tear_last_manifest_record(struct fixture *f, struct found_files *ret_manifest)
{
    ck_assert_uint_eq(find_files(f, RIG_STORE "/manifest-", "", ret_manifest), 1);
    ck_assert(
        crash_env_truncate_file(f->crash, ret_manifest->path, ret_manifest->content.size - 3));
}

/* Without its last record, the compaction, the manifest names tables that were removed. */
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

    tear_last_manifest_record(&f, &manifest);

    expect_open_fails(&f, VARVE_CORRUPT, ".sst", ANY_OFFSET);
    buf_deinit(&manifest.content);
    fixture_deinit(&f);
}

/* The manifest loses the record of a flush. The flushed WAL segment still has the data, because it
 * was kept as a spare. No record names the new table any more. */
TEST(torn_record_of_a_flush_is_recovered_from_the_wal_and_its_table_moves_to_lost)
{
    struct fixture f;
    struct found_files manifest = {0}, table = {0}, lost = {0};
    fixture_open_with_spare_segments(&f);
    rig_put(f.db, "a", "1", VARVE_SYNC_ON);
    rig_flush(f.db);
    fixture_kill(&f);
    ck_assert_uint_eq(find_files(&f, RIG_STORE "/", ".sst", &table), 1);
    tear_last_manifest_record(&f, &manifest);

    f.options.recovery_mode = VARVE_RECOVERY_STRICT; /* accepts no torn tail */
    expect_open_fails(&f, VARVE_CORRUPT, manifest.path, ANY_OFFSET);
    f.options.recovery_mode = VARVE_RECOVERY_TAIL;
    fixture_open(&f);

    rig_expect_value(f.db, "a", "1");
    ck_assert_uint_eq(find_files(&f, RIG_STORE "/lost/", ".sst", &lost), 1);
    ck_slice_eq(buf_slice(&lost.content), buf_slice(&table.content));
    ck_assert_uint_eq(count_files(&f, RIG_STORE "/lost/", "manifest-"), 1); /* the torn tail */
    buf_deinit(&manifest.content);
    buf_deinit(&table.content);
    buf_deinit(&lost.content);
    fixture_deinit(&f);
}

static void leave_newer_table(struct fixture *f)
{
    rig_put(f->db, "a", "new", VARVE_SYNC_ON);
    rig_flush(f->db);
    fixture_close(f);
}

/* The compaction drops a tombstone, so it writes the file LIVE, and no table. */
static void leave_newer_live_file(struct fixture *f)
{
    must_ok(varve_delete(f->db, varve_slice_str("a"), VARVE_SYNC_ON, NULL));
    rig_flush(f->db);
    rig_compact_fully(f->db);
    fixture_close(f);
}

/* Two flushes leave a gap in the ids of the segments. Their tables are removed, so that only the
 * gap shows them. */
static void leave_newer_segment(struct fixture *f)
{
    for (int i = 0; i < 2; i++) {
        rig_put(f->db, "a", "new", VARVE_SYNC_ON);
        rig_flush(f->db);
    }
    fixture_close(f);
    while (count_files(f, RIG_STORE "/", ".sst") > 0) {
        struct found_files table = {0};
        find_files(f, RIG_STORE "/", ".sst", &table);
        must_ok(env_remove(f->env, table.path));
        buf_deinit(&table.content);
    }
}

static const struct newer_file {
    const char *name;
    void (*continue_and_close)(struct fixture *f);
    size_t zeros_after_manifest; /* they look like a torn tail */
} newer_files[] = {
    {"table", leave_newer_table, .zeros_after_manifest = 0},
    {"table, torn manifest", leave_newer_table, .zeros_after_manifest = 200},
    {"LIVE", leave_newer_live_file, .zeros_after_manifest = 0},
    {"LIVE, torn manifest", leave_newer_live_file, .zeros_after_manifest = 200},
    {"segment", leave_newer_segment, .zeros_after_manifest = 0},
    {"segment, torn manifest", leave_newer_segment, .zeros_after_manifest = 200},
};

/* An interrupted copy of a store can leave an old manifest and its WAL segment, which look intact.
 * Opening them would silently lose the later writes. A newer table, LIVE file or segment shows that
 * the store has continued. */
TEST_EACH(manifest_that_is_older_than_another_file_is_rejected, newer, newer_files)
{
    struct fixture f;
    struct found_files manifest = {0}, segment = {0};
    fixture_open_new_store(&f);
    rig_put(f.db, "a", "old", VARVE_SYNC_ON);
    ck_assert_uint_eq(find_files(&f, RIG_STORE "/manifest-", "", &manifest), 1);
    ck_assert_uint_eq(find_files(&f, wal_segment_path(active_wal_segment(&f)), "", &segment), 1);
    newer->continue_and_close(&f);

    /* Puts the old content of both files back. */
    must_ok(buf_append_zeros(&manifest.content, newer->zeros_after_manifest));
    must_ok(env_remove(f.env, manifest.path));
    fixture_write_file(&f, manifest.path, manifest.content.data, manifest.content.size);
    fixture_write_file(&f, segment.path, segment.content.data, segment.content.size);

    expect_open_fails(&f, VARVE_CORRUPT, "other files are newer", ANY_OFFSET);
    ck_status(store_verify(f.env, RIG_STORE, NULL, NULL, NULL, NULL), VARVE_CORRUPT);
    buf_deinit(&manifest.content);
    buf_deinit(&segment.content);
    fixture_deinit(&f);
}

/* A record begins with its checksum and the size of its payload; see format/manifest_log.h. */
static uint64_t offset_of_second_record(const struct buf *manifest)
{
    const uint8_t *first_size = manifest->data + MANIFEST_HEADER_BYTES + sizeof(uint32_t);
    return MANIFEST_HEADER_BYTES + MANIFEST_RECORD_HEADER_BYTES + fixed32_decode(first_size);
}

/* The second record is a WAL rotation. All files named before it still exist, so only the intact
 * record after it distinguishes the damage from a torn tail. */
TEST(manifest_that_is_damaged_in_the_middle_or_missing_is_rejected)
{
    struct fixture f;
    struct found_files manifest = {0};
    fixture_open_with_spare_segments(&f);
    rig_put(f.db, "a", "1", VARVE_SYNC_ON);
    rig_flush(f.db);
    fixture_kill(&f);
    ck_assert_uint_eq(find_files(&f, RIG_STORE "/manifest-", "", &manifest), 1);
    const uint64_t second_record = offset_of_second_record(&manifest.content);
    const uint64_t in_its_payload = second_record + MANIFEST_RECORD_HEADER_BYTES + 1;

    ck_assert(crash_env_flip_byte(f.crash, manifest.path, in_its_payload, 1));
    expect_open_fails(&f, VARVE_CORRUPT, manifest.path, second_record);

    must_ok(env_remove(f.env, manifest.path));
    expect_open_fails(&f, VARVE_CORRUPT, manifest.path, ANY_OFFSET);
    buf_deinit(&manifest.content);
    fixture_deinit(&f);
}

/* Creating a new store in this directory would destroy the data. */
TEST(missing_current_beside_data_is_rejected)
{
    struct fixture f;
    fixture_open_new_store(&f);
    rig_put(f.db, "a", "1", VARVE_SYNC_ON);
    fixture_kill(&f);

    must_ok(env_remove(f.env, RIG_STORE "/CURRENT"));

    expect_open_fails(&f, VARVE_CORRUPT, "CURRENT", ANY_OFFSET);
    fixture_deinit(&f);
}

TEST(current_that_has_only_the_name_of_the_manifest_is_rejected)
{
    const char *bare_name = "manifest-000001\n"; /* a valid CURRENT has a checksum too */
    struct fixture f;
    fixture_open_new_store(&f);
    rig_put(f.db, "a", "1", VARVE_SYNC_ON);
    fixture_kill(&f);

    fixture_write_file(&f, RIG_STORE "/CURRENT", bare_name, strlen(bare_name));

    expect_open_fails(&f, VARVE_CORRUPT, "CURRENT", ANY_OFFSET);
    fixture_deinit(&f);
}

static void expect_store_opens_and_keeps_a_write(struct crash_env *disk)
{
    struct varve_db *db = rig_open(crash_env_env(disk), NULL);
    rig_put(db, "a", "1", VARVE_SYNC_ON);
    ck_ok(varve_close(db));
    db = rig_open(crash_env_env(disk), NULL);
    rig_expect_value(db, "a", "1");
    db_abandon(db);
}

/* Opens the store on a disk that stops working after so many file operations. */
static void open_until_power_cut(struct crash_env *disk, uint64_t operations)
{
    struct varve_db *db = NULL;
    crash_env_cut_power_after(disk, operations);
    if (rig_try_open(crash_env_env(disk), NULL, &db, NULL) == VARVE_OK)
        db_abandon(db);
}

/* The power fails at each file operation in turn, and none, all or some unsynced data is lost. */
TEST(store_whose_creation_was_interrupted_is_created_by_the_next_open)
{
    uint64_t operations = 0;
    for (bool was_interrupted = true; was_interrupted; operations++) {
        const uint64_t seed = operations;
        struct crash_env *crash = crash_env_new(seed);
        open_until_power_cut(crash, operations);
        was_interrupted = crash_env_has_lost_power(crash);

        for (enum crash_loss loss = CRASH_LOSE_UNSYNCED; loss <= CRASH_LOSE_SOME_UNSYNCED; loss++) {
            struct crash_env *image = crash_env_copy_after_power_cut(crash, seed, loss);
            expect_store_opens_and_keeps_a_write(image);
            crash_env_free(image);
        }
        crash_env_free(crash);
    }

    ck_assert_uint_gt(operations, 8); /* a loose bound, to show that the cuts have happened */
}

/* The first process is killed at each file operation in turn, so CURRENT may be visible without
 * being durable. The power then fails at each operation of the next open, and loses some of the
 * unsynced changes of both. */
TEST(store_whose_creation_was_interrupted_twice_is_created_by_the_next_open)
{
    const uint64_t operations_max = 30; /* more than either open needs to write CURRENT */
    const uint64_t seed_count = 4;
    for (uint64_t first = 0; first < operations_max; first++) {
        for (uint64_t second = 0; second < operations_max; second++) {
            struct crash_env *killed = crash_env_new(/* seed */ 0);
            open_until_power_cut(killed, first);
            struct crash_env *restarted = crash_env_clone(killed); /* keeps the page cache */
            open_until_power_cut(restarted, second);

            for (uint64_t seed = second * seed_count; seed < (second + 1) * seed_count; seed++) {
                struct crash_env *image =
                    crash_env_copy_after_power_cut(restarted, seed, CRASH_LOSE_SOME_UNSYNCED);
                expect_store_opens_and_keeps_a_write(image);
                crash_env_free(image);
            }
            crash_env_free(restarted);
            crash_env_free(killed);
        }
    }
}

struct two_tables {
    struct found_files older, newer;
};

/* Leaves a closed store whose older table has a=1, and whose newer table has a=2. */
static void create_store_with_a_1_then_a_2(struct fixture *f, struct two_tables *ret)
{
    enum { FILE_ID_MAX = 20 };
    fixture_open_new_store(f);
    rig_put(f->db, "a", "1", VARVE_SYNC_ON);
    rig_flush(f->db);
    ck_assert_uint_eq(find_files(f, RIG_STORE "/", ".sst", &ret->older), 1);
    rig_put(f->db, "a", "2", VARVE_SYNC_ON);
    fixture_close(f);
    ck_assert_uint_eq(count_files(f, RIG_STORE "/", ".sst"), 2);

    /* Finds the newer table by trying file ids. */
    for (int id = 1; id < FILE_ID_MAX; id++) {
        char name[16];
        snprintf(name, sizeof name, "/%06d.sst", id);
        if (strstr(ret->older.path, name) == NULL &&
            find_files(f, RIG_STORE "/", name, &ret->newer) == 1)
            return;
    }
    ck_abort_msg("no second table");
}

static void remove_newer(struct fixture *f, const struct two_tables *tables)
{
    must_ok(env_remove(f->env, tables->newer.path));
}

static void copy_older_over_newer(struct fixture *f, const struct two_tables *tables)
{
    const struct buf *older = &tables->older.content;
    fixture_write_file(f, tables->newer.path, older->data, older->size);
}

static void truncate_newer(struct fixture *f, const struct two_tables *tables)
{
    ck_assert(
        crash_env_truncate_file(f->crash, tables->newer.path, tables->newer.content.size - 1));
}

static void append_zeros_to_newer(struct fixture *f, const struct two_tables *tables)
{
    struct buf longer = {0};
    must_ok(buf_assign(&longer, buf_slice(&tables->newer.content)));
    must_ok(buf_append_zeros(&longer, 8));
    fixture_write_file(f, tables->newer.path, longer.data, longer.size);
    buf_deinit(&longer);
}

static const struct table_mishap {
    const char *name;
    void (*damage_newer_table)(struct fixture *f, const struct two_tables *tables);
} table_mishaps[] = {
    {"removed", remove_newer},
    {"replaced by another table", copy_older_over_newer},
    {"truncated", truncate_newer},
    {"extended", append_zeros_to_newer},
};

static void expect_get_reports_damage(struct fixture *f, const char *key)
{
    struct varve_value value = {0};
    ck_status(varve_get(f->db, varve_slice_str(key), NULL, &value), VARVE_CORRUPT);
}

/* The newer table is removed, replaced, truncated or extended. The older value must not show. */
TEST_EACH(store_with_a_wrong_table_file_opens_only_on_request_and_heals, mishap, table_mishaps)
{
    struct fixture f;
    struct two_tables tables = {0};
    create_store_with_a_1_then_a_2(&f, &tables);
    mishap->damage_newer_table(&f, &tables);

    expect_open_fails(&f, VARVE_CORRUPT, tables.newer.path, ANY_OFFSET);
    f.options.recovery_mode = VARVE_RECOVERY_MISSING_TABLES;
    fixture_open(&f);
    ck_assert_uint_eq(count_files(&f, RIG_STORE "/lost/loss-", ".txt"), 1); /* a report */
    expect_get_reports_damage(&f, "a");
    rig_put(f.db, "b", "1", VARVE_SYNC_ON);
    fixture_close(&f);

    /* The store has recorded the loss, so the usual mode opens it from now on. */
    f.options.recovery_mode = VARVE_RECOVERY_TAIL;
    fixture_open(&f);
    expect_get_reports_damage(&f, "a");

    /* Once the right file is back, a compaction makes its key readable again. */
    fixture_write_file(&f, tables.newer.path, tables.newer.content.data, tables.newer.content.size);
    rig_compact_fully(f.db);
    rig_expect_value(f.db, "a", "2");
    rig_expect_value(f.db, "b", "1");
    buf_deinit(&tables.older.content);
    buf_deinit(&tables.newer.content);
    fixture_deinit(&f);
}
