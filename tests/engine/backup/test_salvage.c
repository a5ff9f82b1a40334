/* A salvage backup keeps the readable parts of a table whose file has a bad sector. */
#include <string.h>

#include "copy_rig.h"
#include "engine/backup/backup.h"
#include "fixture.h"
#include "must.h"
#include "suite.h"

/* Returns how many of the model's keys can be read. */
static size_t count_readable_keys(struct varve_db *db, const struct model *model)
{
    size_t count = 0;
    for (size_t i = 0; i < model->count; i++) {
        struct varve_value value = {0};
        count += varve_get(db, model->entries[i]->key, NULL, &value) == VARVE_OK;
        varve_value_release(&value);
    }
    return count;
}

/* A table with a sector that cannot be read. */
struct bad_table {
    const struct manifest_table *meta;
    char path[FILENAME_BYTES_MAX];
    const char *file_name;
    struct fault_rule bad_sector; /* lets reads of that sector fail */
    size_t readable_keys;         /* of the whole store */
};

/* Opens a fully compacted store, in which reads of the first block of the first table fail. Reads
 * all keys, so that the store notices that and quarantines the table. */
static void open_store_with_a_bad_sector(struct fixture *f, struct bad_table *ret)
{
    fixture_open_with_faults(f);
    fixture_write_random_keys(f, 2000);
    rig_compact_fully(f->db);
    const struct version *version = f->db->versions.manifest.mu.state.version;
    struct table *table = version->levels[VARVE_LEVELS_MAX - 1].runs[0].tables[0];
    ret->meta = &table->meta;
    must_ok(filename_path(ret->path, RIG_STORE, FILE_TABLE, table->meta.file_id));
    ret->file_name = strrchr(ret->path, '/') + 1;

    ret->bad_sector = (struct fault_rule){.operations = FAULT_READ,
                                          .pattern = ret->file_name,
                                          .nth_call = 1,
                                          .is_permanent = true,
                                          .status = VARVE_IO,
                                          .offset = SSTABLE_HEADER_BYTES,
                                          .end_offset = SSTABLE_HEADER_BYTES + 1};
    fault_env_set_rule(f->fault, &ret->bad_sector);
    atomic_store(&table->unreadable_since_us, 1); /* only a lasting failure counts as damage */
    ret->readable_keys = count_readable_keys(f->db, &f->model);
    rig_run_jobs(f->db);
    ck_assert_uint_eq(rig_stats(f->db).tables_damaged, 1);
}

struct rule_countdown {
    struct fault_env *fault;
    unsigned calls_left;
};

static void remove_rule_after_countdown(void *context)
{
    struct rule_countdown *countdown = context;
    if (--countdown->calls_left == 0)
        fault_env_set_rule(countdown->fault, NULL);
}

TEST(salvage_backup_keeps_the_readable_keys_of_a_table_with_a_bad_sector)
{
    struct fixture f;
    struct bad_table table;
    open_store_with_a_bad_sector(&f, &table);
    const size_t keys_in_other_tables = f.model.count - table.meta->entry_count;
    /* The rule matches by file name, but the table's copy must have no bad sector. So the rule ends
     * after two reads of the original: one finds that it cannot be linked, and one copies it. */
    struct rule_countdown countdown = {.fault = f.fault, .calls_left = 2};
    table.bad_sector.hook = remove_rule_after_countdown;
    table.bad_sector.context = &countdown;
    fault_env_set_rule(f.fault, &table.bad_sector);

    struct varve_db *restored = NULL;
    ck_ok(varve_backup_create(f.db, "/backup", VARVE_BACKUP_SALVAGE, NULL, NULL));
    ck_ok(backup_restore("/backup", "/restored", f.env, NULL, NULL));
    ck_ok(db_open("/restored", &f.options, f.env, /* stepped */ true, &restored, NULL));

    /* Some keys of the bad table are saved, but no more than the original store can read. */
    ck_assert_uint_gt(count_readable_keys(restored, &f.model), keys_in_other_tables);
    ck_assert_uint_le(count_readable_keys(restored, &f.model), table.readable_keys);
    ck_ok(varve_close(restored));
    fixture_deinit(&f);
}

/* A salvage backup ignores failures to read the store, but must not ignore those of its target. */
TEST(salvage_backup_fails_if_the_copy_of_a_damaged_table_cannot_be_written)
{
    struct fixture f;
    struct bad_table table;
    open_store_with_a_bad_sector(&f, &table);
    /* A truncated table is copied instead of being linked. */
    ck_assert(crash_env_truncate_file(f.crash, table.path, table.meta->file_bytes / 2));

    const struct fault_rule copy_fails = {
        .operations = FAULT_WRITE, .pattern = table.file_name, .nth_call = 1, .status = VARVE_IO};
    fault_env_set_rule(f.fault, &copy_fails);

    ck_status(varve_backup_create(f.db, "/backup", VARVE_BACKUP_SALVAGE, NULL, NULL), VARVE_IO);
    fixture_deinit(&f);
}
