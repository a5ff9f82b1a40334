/*
 * varve_erase leaves no deleted data in the store's files. tests/simulation/engine/erasure.c checks
 * that under concurrency and faults. These are the shapes of a store that it rarely reaches.
 */
#include <string.h>

#include "fixture.h"
#include "must.h"
#include "suite.h"

#define SECRET "secret"

static void note_secret(void *context, const char *path, struct varve_slice content)
{
    bool *is_found = context;
    *is_found |= content.size > 0 && memmem(content.data, content.size, SECRET, strlen(SECRET));
}

static bool disk_has_secret(const struct fixture *f)
{
    bool is_found = false;
    crash_env_each_file(f->crash, note_secret, &is_found);
    return is_found;
}

/* Without a difference in compression, nothing else makes a compaction rewrite a moved table. */
static void open_uncompressed(struct fixture *f, enum varve_compaction style)
{
    fixture_prepare(f);
    f->options.compaction = style;
    f->options.compression = f->options.compression_bottom = VARVE_COMPRESSION_NONE;
    fixture_open(f);
}

static enum varve_status erase(struct fixture *f, const char *start, const char *end)
{
    return varve_erase(f->db, varve_slice_str(start), varve_slice_str(end));
}

static void delete_key(struct fixture *f, const char *key)
{
    ck_ok(varve_delete(f->db, varve_slice_str(key), VARVE_SYNC_ON, NULL));
}

TEST_EACH(older_snapshot_keeps_its_value_and_fails_the_erasure, style, compaction_styles)
{
    struct fixture f;
    const struct varve_snapshot *snapshot = NULL;
    open_uncompressed(&f, style->compaction);
    rig_put(f.db, "key", SECRET, VARVE_SYNC_ON);
    ck_ok(rig_try_read(f.db, NULL, &f.model));
    ck_ok(varve_snapshot_acquire(f.db, &snapshot));
    delete_key(&f, "key");

    ck_status(erase(&f, "", ""), VARVE_NOT_ERASED);

    rig_expect_snapshot(f.db, snapshot, &f.model);
    ck_ok(varve_compact(f.db, /* wait */ true)); /* which doesn't mind the snapshot */
    varve_snapshot_release(f.db, snapshot);
    ck_ok(erase(&f, "", ""));
    ck_assert(!disk_has_secret(&f));
    fixture_close_and_deinit(&f);
}

/* The snapshot can't read the deleted key, but is older than another entry of the same table. */
TEST_EACH(moved_table_loses_tombstone_despite_snapshot, style, compaction_styles)
{
    struct fixture f;
    const struct varve_snapshot *snapshot = NULL;
    open_uncompressed(&f, style->compaction);
    delete_key(&f, SECRET);
    ck_ok(varve_snapshot_acquire(f.db, &snapshot));
    rig_put(f.db, "newer", "value", VARVE_SYNC_ON);

    ck_ok(erase(&f, "", ""));

    ck_assert(!disk_has_secret(&f));
    varve_snapshot_release(f.db, snapshot);
    fixture_close_and_deinit(&f);
}

TEST(tombstone_above_unrelated_deeper_level_is_erased)
{
    struct fixture f;
    open_uncompressed(&f, VARVE_COMPACTION_TIERED); /* which compacts into the last level */
    rig_put(f.db, "a", "value", VARVE_SYNC_ON);
    ck_ok(varve_compact(f.db, /* wait */ true));
    fixture_close(&f);
    f.options.compaction = VARVE_COMPACTION_LEVELED;
    fixture_open(&f);
    delete_key(&f, SECRET);

    ck_ok(erase(&f, "s", "t"));

    ck_assert(!disk_has_secret(&f));
    fixture_close_and_deinit(&f);
}

TEST_EACH(bound_of_range_deletion_that_reaches_further_is_erased, style, compaction_styles)
{
    struct fixture f;
    open_uncompressed(&f, style->compaction);
    f.options.memtable_entries = 4; /* so that no range is small enough for point tombstones */
    fixture_close(&f);
    fixture_open(&f);
    rig_put(f.db, "x", "deleted", VARVE_SYNC_ON);
    rig_put(f.db, "z", "kept", VARVE_SYNC_ON);
    ck_ok(varve_compact(f.db, /* wait */ true));
    ck_ok(rig_delete_range(f.db, SECRET, "y", VARVE_SYNC_ON, NULL));

    ck_ok(erase(&f, "s", "t"));

    ck_assert(!disk_has_secret(&f));
    rig_expect_absent(f.db, "x");
    rig_expect_value(f.db, "z", "kept");
    fixture_close_and_deinit(&f);
}

/* A range deletion that arrives during an erasure is newer than that, so its point tombstones would
 * stay. The test plays the erasure itself, because a store without threads runs one in a single
 * call. */
TEST(flush_during_erasure_writes_no_tombstone_for_expired_key)
{
    const uint64_t lifetime_ms = 1000;
    struct fixture f;
    open_uncompressed(&f, VARVE_COMPACTION_TIERED);
    rig_put_expiring_at(f.db, SECRET, "value", varve_expiry_after_ms(f.db, lifetime_ms));
    ck_ok(varve_flush(f.db, /* wait */ true));
    crash_env_pass_ms(f.crash, lifetime_ms);
    const struct varve_snapshot *snapshot = NULL;
    ck_ok(varve_snapshot_acquire(f.db, &snapshot));
    atomic_store(&f.db->core.gauges.erasures, 1);

    ck_ok(rig_delete_range(f.db, "s", "t", VARVE_SYNC_ON, NULL));
    ck_ok(varve_flush(f.db, /* wait */ true));

    ck_assert_uint_eq(rig_stats(f.db).range_tombstones, 1); /* it wasn't converted */
    varve_snapshot_release(f.db, snapshot);
    fixture_close_and_deinit(&f);
}
