/* A salvage backup keeps the readable parts of a table whose file has a bad sector. */
#include <string.h>

#include "copy_rig.h"
#include "engine/backup/backup.h"
#include "fixture.h"
#include "must.h"
#include "suite.h"

#define RESTORED "/restored"

/* Returns how many of the model's keys can be read. */
static size_t readable_keys(struct varve_db *db, const struct model *model)
{
    size_t count = 0;
    for (size_t i = 0; i < model->count; i++) {
        struct varve_value value = {0};
        count += varve_get(db, model->entries[i]->key, NULL, &value) == VARVE_OK;
        varve_value_release(&value);
    }
    return count;
}

struct rule_end {
    struct fault_env *fault;
    unsigned calls;
};

static void rule_count_down(void *context)
{
    struct rule_end *end = context;
    if (--end->calls == 0)
        fault_env_set_rule(end->fault, NULL);
}

TEST(salvage_loses_only_the_bad_sector)
{
    struct fixture f;
    struct varve_db *restored = NULL;
    char path[FILENAME_BYTES_MAX];
    fixture_open_with_faults(&f);
    fixture_write_random_keys(&f, 2000);
    rig_compact_fully(f.db);
    const struct version *version = f.db->versions.manifest.mu.state.version;
    struct table *table = version->levels[VARVE_LEVELS_MAX - 1].runs[0].tables[0];
    const size_t in_other_tables = f.model.count - table->meta.entry_count;
    must_ok(filename_path(path, RIG_STORE, FILE_TABLE, table->meta.file_id));
    struct fault_rule rule = {.operations = FAULT_READ,
                              .pattern = strrchr(path, '/') + 1,
                              .nth_call = 1,
                              .is_permanent = true,
                              .status = VARVE_IO,
                              .offset = SSTABLE_HEADER_BYTES,
                              .end_offset = SSTABLE_HEADER_BYTES + 1};
    fault_env_set_rule(f.fault, &rule);
    atomic_store(&table->unreadable_since_us, 1); /* a lasting failure counts as damage */
    const size_t readable = readable_keys(f.db, &f.model);
    rig_run_jobs(f.db);
    ck_assert_uint_eq(rig_stats(f.db).tables_damaged, 1);

    /* The copy has the same name but no bad sector, so the rule ends after two reads. */
    struct rule_end end = {.fault = f.fault, .calls = 2};
    rule.hook = rule_count_down;
    rule.context = &end;
    fault_env_set_rule(f.fault, &rule);
    must_ok(varve_backup_create(f.db, "/second", VARVE_BACKUP_SALVAGE, NULL, NULL));
    must_ok(backup_restore("/second", RESTORED, f.env, NULL, NULL));
    must_ok(db_open(RESTORED, &f.options, f.env, true, &restored, NULL));
    ck_assert_uint_gt(readable_keys(restored, &f.model), in_other_tables);
    ck_assert_uint_le(readable_keys(restored, &f.model), readable);
    must_ok(varve_close(restored));

    /* A failure of the backup's disk fails the backup. The truncated table has to be copied. */
    ck_assert(crash_env_truncate_file(f.crash, path, table->meta.file_bytes / 2));
    rule = (struct fault_rule){
        .operations = FAULT_WRITE, .pattern = rule.pattern, .nth_call = 1, .status = VARVE_IO};
    fault_env_set_rule(f.fault, &rule);
    ck_assert_int_eq(varve_backup_create(f.db, "/third", VARVE_BACKUP_SALVAGE, NULL, NULL),
                     VARVE_IO);
    fixture_deinit(&f);
}
