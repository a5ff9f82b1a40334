/*
 * A table in which a read has failed is only a suspect, until a job verifies it and puts it in
 * quarantine. A discard that comes before that job must not report success and leave the damage.
 */
#include "fixture.h"
#include "must.h"
#include "suite.h"

static void open_store(struct fixture *f)
{
    fixture_prepare(f);
    fixture_add_faults(f);
    f->options.level0_trigger = 3; /* so that no compaction finds the damage */
    fixture_open(f);
}

static void count_loss(void *count, const struct varve_loss *loss)
{
    ++*(unsigned *)count;
}

static enum varve_status look_up(struct fixture *f, const char *key)
{
    struct varve_value value = {0};
    return varve_get_with(f->db, varve_slice_str(key), NULL, VARVE_GET_NO_VALUE, &value);
}

static void put_into_new_damaged_table(struct fixture *f, const char *key)
{
    rig_put(f->db, key, "value", VARVE_SYNC_OFF);
    rig_flush(f->db);
    const struct table_list *tables = &f->db->versions.manifest.mu.state.version->by_id;
    char path[FILENAME_BYTES_MAX];
    must_ok(filename_path(path, RIG_STORE, FILE_TABLE,
                          tables->tables[tables->count - 1]->meta.file_id));
    ck_assert(crash_env_flip_byte(f->crash, path, SSTABLE_HEADER_BYTES + 1, /* mask */ 1));
}

TEST(discard_right_after_a_failed_read_removes_the_damage)
{
    struct fixture f;
    open_store(&f);
    put_into_new_damaged_table(&f, "key");
    ck_status(look_up(&f, "key"), VARVE_CORRUPT); /* no job has verified the table yet */

    ck_ok(varve_discard_damaged(f.db, /* accept_data_loss */ true, NULL, NULL));

    rig_expect_absent(f.db, "key");
    fixture_deinit(&f);
}

TEST(preview_right_after_a_failed_read_lists_the_damage)
{
    struct fixture f;
    open_store(&f);
    put_into_new_damaged_table(&f, "key");
    ck_status(look_up(&f, "key"), VARVE_CORRUPT); /* no job has verified the table yet */

    unsigned losses = 0;
    ck_ok(varve_discard_damaged(f.db, /* accept_data_loss */ false, count_loss, &losses));

    ck_assert_uint_eq(losses, 1);
    fixture_deinit(&f);
}

/* The store keeps only the latest suspect, so the first discard removes only the damage of "b". */
TEST(discard_after_failed_reads_of_two_tables_succeeds_only_when_both_are_discarded)
{
    struct fixture f;
    open_store(&f);
    put_into_new_damaged_table(&f, "a");
    put_into_new_damaged_table(&f, "b");
    ck_status(look_up(&f, "a"), VARVE_CORRUPT);
    ck_status(look_up(&f, "b"), VARVE_CORRUPT);

    ck_status(varve_discard_damaged(f.db, /* accept_data_loss */ true, NULL, NULL), VARVE_CORRUPT);
    ck_ok(varve_discard_damaged(f.db, /* accept_data_loss */ true, NULL, NULL));

    rig_expect_absent(f.db, "a");
    rig_expect_absent(f.db, "b");
    fixture_deinit(&f);
}

/* An I/O error counts as damage only once it has lasted, so nothing is discarded for it before. */
TEST(discard_fails_for_as_long_as_a_temporary_read_error_lasts)
{
    struct fixture f;
    open_store(&f);
    rig_put(f.db, "key", "value", VARVE_SYNC_OFF);
    rig_flush(f.db);
    fault_env_set_rule(f.fault, &(struct fault_rule){.operations = FAULT_READ,
                                                     .pattern = "*.sst",
                                                     .nth_call = 1,
                                                     .is_permanent = true,
                                                     .status = VARVE_IO});
    ck_status(look_up(&f, "key"), VARVE_IO);

    ck_status(varve_discard_damaged(f.db, /* accept_data_loss */ true, NULL, NULL), VARVE_CORRUPT);
    fault_env_set_rule(f.fault, NULL);
    unsigned losses = 0;
    ck_ok(varve_discard_damaged(f.db, /* accept_data_loss */ false, count_loss, &losses));
    ck_ok(varve_discard_damaged(f.db, /* accept_data_loss */ true, count_loss, &losses));

    ck_assert_uint_eq(losses, 0);
    rig_expect_value(f.db, "key", "value");
    fixture_deinit(&f);
}
