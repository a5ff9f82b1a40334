/* Edits that would put an older entry above a newer one are refused, whoever made them. */
#include <string.h>

#include "crash_env.h"
#include "engine/table/age_order_check.h"
#include "must.h"
#include "plan_text.h"
#include "store_rig.h"
#include "suite.h"

/* Versions are in the notation of plan_text.h. A table's size is its file id, so a table with the
 * same size in both versions is the same table. Its sequences are the ten up to the greatest. */
static const struct change {
    const char *name, *base, *next;
    bool is_allowed;
} changes[] = {
    {"a flush", "L0 r1 a-f:1(s10)", "L0 r2 a-f:2(s20) | r1 a-f:1(s10)", true},
    {"two flushes", "", "L0 r2 a-f:2(s20) | r1 a-f:1(s10)", true},
    {"two flushes, exchanged", "", "L0 r2 a-f:1(s10) | r1 a-f:2(s20)", false},
    {"a flush of older entries", "L0 r1 a-f:1(s20)", "L0 r2 f-g:2(s10) | r1 a-f:1(s20)", false},
    {"a flush into an old run", "L0 r2 a-f:1(s10)", "L0 r2 a-f:1(s10) | r1 a-f:2(s20)", false},
    {"a flush that also removes a table", "L1 r2 a-f:2(s20) | r1 a-f:1(s10)",
     "L0 r3 a-f:3(s30) | L1 r2 a-f:2(s20)", true},
    {"a move beside a table", "L0 r3 a-c:2(s20) | L1 r2 d-f:1(s10)",
     "L1 r2 d-f:1(s10) | L6 r1 a-c:2(s20)", true},
    {"a move below an older table", "L0 r3 a-d:2(s20) | L1 r2 d-f:1(s10)",
     "L1 r2 d-f:1(s10) | L6 r1 a-d:2(s20)", false},
    {"a move below a quarantined table", "L6 r3 a-d:2(s20) | r2 d-f:1(s10,q)",
     "L6 r2 d-f:1(s10,q) | r1 a-d:2(s20)", false},
    {"a move above a quarantined table", "L6 r2 a-z:2(s20,q) | r1 m-n:1(s10)",
     "L6 r3 m-n:1(s10) | r2 a-z:2(s20,q)", false},
    {"two moves that cross", "L1 r2 a-f:2(s20) | L2 r1 a-f:1(s10)",
     "L0 r1 a-f:1(s10) | L6 r2 a-f:2(s20)", false},
    {"a merge", "L0 r3 a-f:3(s30) | L1 r2 a-f:2(s20) | L6 r1 a-f:1(s10)",
     "L1 r2 a-c:4(s25) d-f:5(s25) | L6 r1 a-f:1(s10)", true},
    {"a merge that leaves out a table", "L0 r3 a-f:3(s30) | L1 r2 f-g:2(s20) | L6 r1 a-f:1(s10)",
     "L1 r2 f-g:2(s20) | L6 r1 a-c:4(s30) d-f:5(s30)", false},
    {"a merge around a table", "L0 r3 a-b:3(s30) e-f:2(s30) | L1 r2 c-d:1(s20,q)",
     "L1 r2 c-d:1(s20,q) | L6 r1 a-f:4(s30)", true},
    {"a merge that lifts entries above a table", "L6 r2 a-f:2(s20) | r1 a-f:1(s10)",
     "L6 r3 a-f:3(s10) | r2 a-f:2(s20)", false},
    {"a merge that a filter divides", "L1 r3 a-f:3(s30) | L6 r2 a-f:2(s20,q) | r1 a-f:1(s10)",
     "L6 r4 a-f:4(s30) | r2 a-f:2(s20,q) | r1 b-e:5(s10)", true},
    {"a merge below a quarantined table", "L1 r3 a-f:3(s30) | L6 r2 a-f:2(s20,q) | r1 a-f:1(s10)",
     "L6 r2 a-f:2(s20,q) | r1 a-f:4(s30)", false},
    {"a merge from below into a level above a quarantined table",
     "L2 r2 a-f:2(s20,q) | L6 r1 a-f:1(s10)", "L1 r3 a-f:3(s10) | L2 r2 a-f:2(s20,q)", false},
};

/* Makes `edit` replace all tables of `base` by those of `text`, and returns the result. */
static struct version *replace_all_tables(const struct version *base, const char *text,
                                          struct manifest_edit *edit)
{
    struct version *parsed = plan_text_version(text), *next = NULL;
    for (size_t i = 0; i < base->by_id.count; i++) {
        const struct manifest_table *meta = &base->by_id.tables[i]->meta;
        must_ok(manifest_edit_remove_table(edit, meta->level, meta->file_id));
    }
    for (size_t i = 0; i < parsed->by_id.count; i++) {
        struct manifest_table meta = parsed->by_id.tables[i]->meta;
        meta.file_id = meta.file_bytes;
        meta.sequence_min = meta.sequence_max - 9;
        must_ok(manifest_edit_add_table(edit, &meta));
    }
    must_ok(version_apply(base, edit, NULL, &next, NULL));
    version_unref(parsed);
    return next;
}

/* A read stops at the first entry that it finds, so it would return an old value otherwise. Each
 * row has the tables before and after a flush, a move or a merge. */
TEST_EACH(edit_is_refused_if_it_may_put_an_older_entry_above_a_newer_one, change, changes)
{
    struct manifest_edit first = {0}, edit = {0};
    struct version *empty = plan_text_version("");
    struct version *base = replace_all_tables(empty, change->base, &first);
    struct version *next = replace_all_tables(base, change->next, &edit);

    const enum varve_status status = age_order_check(base, &edit, next, NULL);

    ck_status(status, change->is_allowed ? VARVE_OK : VARVE_CORRUPT);
    version_unref(next);
    version_unref(base);
    version_unref(empty);
    manifest_edit_deinit(&first);
    manifest_edit_deinit(&edit);
}

/* Such an edit is a defect of the picker, which would only make it again. So the store keeps its
 * tables as they are, says why, and writes nothing more. */
TEST(edit_that_moves_a_newer_table_below_an_older_one_makes_the_store_read_only)
{
    struct crash_env *crash = crash_env_new(1);
    struct varve_db *db = rig_open(crash_env_env(crash), NULL);
    struct manifest_edit move_down = {0};
    rig_put(db, "key", "old", VARVE_SYNC_OFF);
    rig_put(db, "other", "keeps the older table from being garbage", VARVE_SYNC_OFF);
    rig_flush(db);
    rig_put(db, "key", "new", VARVE_SYNC_OFF);
    rig_flush(db);
    struct manifest_table newer =
        db->versions.manifest.mu.state.version->levels[0].runs[0].tables[0]->meta;
    must_ok(manifest_edit_remove_table(&move_down, newer.level, newer.file_id));
    newer.level = 1; /* the older table stays in level 0 */
    must_ok(manifest_edit_add_table(&move_down, &newer));
    rig_run_jobs(db);
    const uint64_t writes_before = crash_env_operations(crash);

    ck_status(version_set_install(&db->versions, &move_down, NULL), VARVE_CORRUPT);

    ck_assert_int_eq(rig_stats(db).state, VARVE_STATE_READ_ONLY);
    ck_assert_ptr_nonnull(strstr(rig_stats(db).state_reason, "must lie above older ones"));
    ck_status(varve_compact(db, true), VARVE_READ_ONLY);
    background_request_idle_compactions(&db->background, /* load_bytes */ UINT64_MAX);
    rig_run_jobs(db);
    ck_assert_uint_eq(crash_env_operations(crash), writes_before);
    rig_expect_value(db, "key", "new");

    /* The edit has not reached the manifest either. */
    db_abandon(db);
    db = rig_open(crash_env_env(crash), NULL);
    rig_expect_value(db, "key", "new");
    must_ok(varve_close(db));
    manifest_edit_deinit(&move_down);
    crash_env_free(crash);
}
