/*
 * A damaged value block costs that one value. Reads of other keys and of the key's metadata
 * succeed. Whatever gives the value up names its key, and no older value returns.
 */
#include <stdio.h>

#include "engine/recovery/verify.h"
#include "engine/repair/repair.h"
#include "format/sstable.h"
#include "must.h"
#include "recovery_rig.h"
#include "sizes.h"
#include "suite.h"

#define LARGE_BYTES 10000u
#define INSIDE_THE_VALUE 100 /* an offset */

/* Lines of the store's log, or of a report. */
static struct buf lines;

static void keep_warning(void *context, enum varve_log_level level, const char *line)
{
    if (level <= VARVE_LOG_WARNING)
        must_ok(buf_append_format(&lines, "%s\n", line));
}

static void keep_finding(void *context, const struct finding *finding, const char *line)
{
    if (finding->is_loss)
        must_ok(buf_append_format(&lines, "%s\n", line));
}

static void keep_loss(void *context, const struct varve_loss *loss)
{
    must_ok(buf_append_format(&lines, "from \"%.*s\" up to \"%.*s\"\n", (int)loss->first_key.size,
                              loss->first_key.data, (int)loss->last_key.size, loss->last_key.data));
}

/* Checks that a warning in the store's log, or a loss in a report, contains this text. */
static void expect_reported(const char *part)
{
    must_ok(buf_append_byte(&lines, '\0'));
    ck_assert_msg(strstr((const char *)lines.data, part) != NULL, "%s", (const char *)lines.data);
    buf_deinit(&lines);
}

/* The large value of a key repeats the key's letter. */
static const char *large_value(char letter)
{
    static char value[LARGE_BYTES + 1];
    memset(value, letter, LARGE_BYTES);
    return value;
}

/* Leaves a closed store. An older table has b="older", and a newer one has large values for a, b
 * and c. Returns the id of the newer table. */
static uint64_t create_store_with_large_a_b_c(struct fixture *f)
{
    fixture_open_new_store(f);
    fixture_close(f);
    f->options.compression = VARVE_COMPRESSION_NONE;
    f->options.log = keep_warning;
    fixture_open(f);
    atomic_store(&f->db->garbage.is_off, true); /* or the older table would go, as mere garbage */

    rig_put(f->db, "b", "older", VARVE_SYNC_ON);
    rig_compact_fully(f->db);
    rig_put(f->db, "a", large_value('a'), VARVE_SYNC_ON);
    rig_put(f->db, "b", large_value('b'), VARVE_SYNC_ON);
    rig_put(f->db, "c", large_value('c'), VARVE_SYNC_ON);
    rig_flush(f->db);

    const struct version *version = f->db->versions.manifest.mu.state.version;
    const uint64_t table_id = version->levels[0].runs[0].tables[0]->meta.file_id;
    fixture_close(f);
    ck_assert_uint_eq(count_files(f, RIG_STORE, ".sst"), 2); /* the older value still exists */
    return table_id;
}

/* Flips the byte that is `offset` bytes from the start of b's large value. */
static void damage_value_of_b(struct fixture *f, uint64_t table_id, int offset)
{
    char path[FILENAME_BYTES_MAX];
    struct buf table = {0};
    must_ok(filename_path(path, RIG_STORE, FILE_TABLE, table_id));
    must_ok(env_read_file(f->env, path, MIB(1), &table));

    size_t at = 0;
    while (memcmp(table.data + at, large_value('b'), LARGE_BYTES) != 0)
        must(++at + LARGE_BYTES <= table.size);
    must(crash_env_flip_byte(f->crash, path, at + (size_t)offset, 1));
    buf_deinit(&table);
}

static void expect_a_and_c_are_intact(struct varve_db *db)
{
    rig_expect_value(db, "a", large_value('a'));
    rig_expect_value(db, "c", large_value('c'));
}

static const struct direction {
    const char *name;
    bool is_backward;
} directions[] = {{"forward", .is_backward = false}, {"backward", .is_backward = true}};

struct scan {
    struct varve_iterator_options options;
    const char *shows; /* the keys, as one string */
    enum varve_status ends_with;
    uint64_t skips;
};

static void expect_scan(struct varve_db *db, const struct direction *direction, struct scan scan)
{
    struct varve_iterator *it = NULL;
    const char *keys = scan.shows;
    must_ok(varve_iterator_new(db, &scan.options, &it));
    enum varve_status status =
        direction->is_backward ? varve_iterator_seek_last(it) : varve_iterator_seek_first(it);
    for (; status == VARVE_OK; keys++) {
        ck_assert_int_eq(varve_iterator_key(it).data[0], *keys);
        ck_assert(scan.options.keys_only ||
                  varve_iterator_value(it).data[LARGE_BYTES - 1] == *keys);
        status = direction->is_backward ? varve_iterator_prev(it) : varve_iterator_next(it);
    }

    ck_status(status, scan.ends_with);
    ck_assert_str_eq(keys, "");
    ck_assert_uint_eq(varve_iterator_skipped(it), scan.skips);
    varve_iterator_free(it);
}

/* A large value has a block of its own, apart from its key and its metadata. */
TEST_EACH(only_reads_that_need_the_damaged_value_fail, direction, directions)
{
    struct fixture f;
    struct varve_value value = {0};
    const uint64_t table = create_store_with_large_a_b_c(&f);
    damage_value_of_b(&f, table, INSIDE_THE_VALUE);
    fixture_open(&f);

    ck_status(varve_get(f.db, varve_slice_str("b"), NULL, &value), VARVE_CORRUPT);
    ck_ok(varve_get_with(f.db, varve_slice_str("b"), NULL, VARVE_GET_NO_VALUE, &value));
    ck_assert_uint_eq(value.value_bytes, LARGE_BYTES);
    expect_a_and_c_are_intact(f.db);
    expect_scan(
        f.db, direction,
        (struct scan){.shows = direction->is_backward ? "c" : "a", .ends_with = VARVE_CORRUPT});
    expect_scan(f.db, direction,
                (struct scan){.options.keys_only = true,
                              .shows = direction->is_backward ? "cba" : "abc",
                              .ends_with = VARVE_END});

    /* The failed reads have scheduled a check of the table, which logs the key. */
    rig_run_jobs(f.db);
    ck_assert_uint_eq(rig_stats(f.db).tables_damaged, 1);
    expect_reported("the value of the key \"b\"");
    expect_a_and_c_are_intact(f.db);
    fixture_deinit(&f);
    buf_deinit(&lines);
}

TEST_EACH(salvage_scan_skips_the_damaged_value_and_logs_its_key, direction, directions)
{
    struct fixture f;
    const uint64_t table = create_store_with_large_a_b_c(&f);
    damage_value_of_b(&f, table, INSIDE_THE_VALUE);
    fixture_open(&f);

    expect_scan(f.db, direction,
                (struct scan){.options.skip_damaged = true,
                              .shows = direction->is_backward ? "ca" : "ac",
                              .ends_with = VARVE_END,
                              .skips = 1});

    fixture_deinit(&f);
    expect_reported("skipped key \"b\"");
}

TEST(verification_and_backup_fail_and_name_the_key_of_the_damaged_value)
{
    const unsigned no_flags = 0;
    struct fixture f;
    struct varve_verify_report report = {0};
    struct varve_error verify_error = {0}, backup_error = {0};
    const uint64_t table = create_store_with_large_a_b_c(&f);
    damage_value_of_b(&f, table, INSIDE_THE_VALUE);

    ck_status(store_verify(f.env, RIG_STORE, NULL, NULL, &report, &verify_error), VARVE_CORRUPT);
    fixture_open(&f);
    ck_status(varve_backup_create(f.db, "/backup", no_flags, NULL, &backup_error), VARVE_CORRUPT);

    ck_assert_ptr_nonnull(strstr(verify_error.text, "\"b\""));
    ck_assert_ptr_nonnull(strstr(backup_error.text, "\"b\""));
    fixture_deinit(&f);
    buf_deinit(&lines);
}

/* Returns the number of losses that the repair reports. */
static uint64_t repair_and_open(struct fixture *f)
{
    const struct repair_options options = {.mode = REPAIR_ACCEPT_LOSS, .found = keep_finding};
    struct repair_result result;
    ck_ok(store_repair(f->env, RIG_STORE, &options, &result, NULL));
    fixture_open(f);
    return result.losses;
}

static void give_up_by_repair(struct fixture *f)
{
    ck_assert_uint_eq(repair_and_open(f), 1);
}

static void give_up_by_discarding(struct fixture *f)
{
    const bool accept_data_loss = true;
    fixture_open(f);
    atomic_store(&f->db->garbage.is_off, true);           /* keeps the older value */
    ck_status(varve_compact(f->db, true), VARVE_CORRUPT); /* lets the store find the damage */
    buf_clear(&lines);
    ck_ok(varve_discard_damaged(f->db, accept_data_loss, keep_loss, NULL));
}

static const struct remedy {
    const char *name;
    void (*open_and_give_up_damage)(struct fixture *f);
} remedies[] = {{"discard", give_up_by_discarding}, {"repair", give_up_by_repair}};

/* An older table has another value of b, which must not come back. */
TEST_EACH(giving_up_a_damaged_value_deletes_and_reports_only_its_key, remedy, remedies)
{
    struct fixture f;
    const uint64_t table = create_store_with_large_a_b_c(&f);
    damage_value_of_b(&f, table, INSIDE_THE_VALUE);

    remedy->open_and_give_up_damage(&f); /* by varve_discard_damaged, or by a repair */

    expect_reported("from \"b\" up to \"b\"");
    for (int compactions = 0; compactions < 2; compactions++) {
        rig_expect_absent(f.db, "b");
        expect_a_and_c_are_intact(f.db);
        rig_compact_fully(f.db);
    }
    fixture_deinit(&f);
    buf_deinit(&lines);
}

/* A small prefix stands before each value block, and only says how long that is. The entry has the
 * same information, so a repair can show that no data was in the damaged bytes. */
TEST_LOOP(damage_to_any_byte_of_the_prefix_of_a_value_is_no_loss, 1, VALUE_PREFIX_STORED_BYTES + 1)
{
    const int bytes_before_the_value = _i;
    struct fixture f;
    struct varve_verify_report report = {0};
    const uint64_t table = create_store_with_large_a_b_c(&f);
    damage_value_of_b(&f, table, -bytes_before_the_value);
    ck_status(store_verify(f.env, RIG_STORE, NULL, NULL, &report, NULL), VARVE_CORRUPT);

    const uint64_t losses = repair_and_open(&f);

    ck_assert_uint_eq(losses, 0);
    rig_expect_value(f.db, "b", large_value('b'));
    expect_a_and_c_are_intact(f.db);
    fixture_deinit(&f);
    buf_deinit(&lines);
}
