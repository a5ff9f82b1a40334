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
#include "suite.h"

#define LARGE_BYTES 10000u
#define QUOTED_KEY "\"b\""

/* Lines of the store's log, or of a report. */
static struct buf lines;

static void log_keep(void *context, enum varve_log_level level, const char *line)
{
    if (level <= VARVE_LOG_WARNING)
        must_ok(buf_append_format(&lines, "%s\n", line));
}

static void finding_keep(void *context, const struct finding *finding, const char *line)
{
    if (finding->is_loss)
        must_ok(buf_append_format(&lines, "%s\n", line));
}

static void loss_keep(void *context, const struct varve_loss *loss)
{
    must_ok(buf_append_format(&lines, "from \"%.*s\" up to \"%.*s\"\n", (int)loss->first_key.size,
                              loss->first_key.data, (int)loss->last_key.size, loss->last_key.data));
}

static void lines_expect(const char *part)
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

/* Flips the byte `offset` bytes from the start of b's value, in the only table that has it. */
static void value_damage(struct fixture *f, uint64_t table_id, int offset)
{
    char path[FILENAME_BYTES_MAX];
    struct buf table = {0};
    must_ok(filename_path(path, RIG_STORE, FILE_TABLE, table_id));
    must_ok(env_read_file(f->env, path, 1 << 20, &table));

    size_t at = 0;
    while (memcmp(table.data + at, large_value('b'), LARGE_BYTES) != 0)
        must(++at + LARGE_BYTES <= table.size);
    must(crash_env_flip_byte(f->crash, path, at + (size_t)offset, 1));
    buf_deinit(&table);
}

/* Leaves a closed store. An older table has b, and a newer one has large values for a, b and c. */
static void store_make(struct fixture *f, int damaged_offset)
{
    fixture_open_new_store(f);
    fixture_close(f);
    f->options.compression = VARVE_COMPRESSION_NONE;
    f->options.log = log_keep;
    fixture_open(f);

    rig_put(f->db, "b", "older", VARVE_SYNC_ON);
    rig_compact_fully(f->db);
    rig_put(f->db, "a", large_value('a'), VARVE_SYNC_ON);
    rig_put(f->db, "b", large_value('b'), VARVE_SYNC_ON);
    rig_put(f->db, "c", large_value('c'), VARVE_SYNC_ON);
    rig_flush(f->db);

    const struct version *version = f->db->versions.manifest.mu.state.version;
    const uint64_t table_id = version->levels[0].runs[0].tables[0]->meta.file_id;
    fixture_close(f);
    value_damage(f, table_id, damaged_offset);
}

static void neighbors_expect(struct varve_db *db)
{
    rig_expect_value(db, "a", large_value('a'));
    rig_expect_value(db, "c", large_value('c'));
}

/* Checks the keys that a scan shows, as one string, and how it ends. */
static void scan_expect(struct varve_db *db, struct varve_iterator_options options, bool backward,
                        const char *keys, enum varve_status end)
{
    struct varve_iterator *it = NULL;
    must_ok(varve_iterator_new(db, &options, &it));
    enum varve_status status =
        backward ? varve_iterator_seek_last(it) : varve_iterator_seek_first(it);
    for (; status == VARVE_OK; keys++) {
        ck_assert_int_eq(varve_iterator_key(it).data[0], *keys);
        ck_assert(options.keys_only || varve_iterator_value(it).data[LARGE_BYTES - 1] == *keys);
        status = backward ? varve_iterator_prev(it) : varve_iterator_next(it);
    }

    ck_assert_int_eq(status, end);
    ck_assert_str_eq(keys, "");
    ck_assert_uint_eq(varve_iterator_skipped(it), options.skip_damaged);
    varve_iterator_free(it);
}

TEST_LOOP(only_reads_of_that_value_fail, 0, 2)
{
    const bool backward = _i;
    struct fixture f;
    struct varve_value value = {0};
    store_make(&f, 100);
    fixture_open(&f);

    ck_status(varve_get(f.db, varve_slice_str("b"), NULL, &value), VARVE_CORRUPT);
    ck_ok(varve_get_with(f.db, varve_slice_str("b"), NULL, VARVE_GET_NO_VALUE, &value));
    ck_assert_uint_eq(value.value_bytes, LARGE_BYTES);
    neighbors_expect(f.db);
    scan_expect(f.db, (struct varve_iterator_options){0}, backward, backward ? "c" : "a",
                VARVE_CORRUPT);
    scan_expect(f.db, (struct varve_iterator_options){.keys_only = true}, backward,
                backward ? "cba" : "abc", VARVE_END);

    /* The failed reads have the table checked. */
    rig_run_jobs(f.db);
    ck_assert_uint_eq(rig_stats(f.db).tables_damaged, 1);
    lines_expect("the value of the key " QUOTED_KEY);
    neighbors_expect(f.db);
    fixture_deinit(&f);
    buf_deinit(&lines);
}

TEST_LOOP(a_salvage_scan_names_the_key, 0, 2)
{
    struct fixture f;
    store_make(&f, 100);
    fixture_open(&f);
    scan_expect(f.db, (struct varve_iterator_options){.skip_damaged = true}, _i, _i ? "ca" : "ac",
                VARVE_END);
    fixture_deinit(&f);
    lines_expect("skips the key " QUOTED_KEY);
}

TEST(a_verification_and_a_backup_name_the_key)
{
    struct fixture f;
    struct varve_verify_report report = {0};
    struct varve_error error = {0};
    store_make(&f, 100);
    ck_status(store_verify(f.env, RIG_STORE, NULL, NULL, &report, &error), VARVE_CORRUPT);
    ck_assert_ptr_nonnull(strstr(error.text, QUOTED_KEY));

    fixture_open(&f);
    error = (struct varve_error){0};
    ck_status(varve_backup_create(f.db, "/backup", 0, NULL, &error), VARVE_CORRUPT);
    ck_assert_ptr_nonnull(strstr(error.text, QUOTED_KEY));
    fixture_deinit(&f);
    buf_deinit(&lines);
}

static void discard(struct fixture *f)
{
    fixture_open(f);
    ck_status(varve_compact(f->db, true), VARVE_CORRUPT);
    buf_clear(&lines);
    ck_ok(varve_discard_damaged(f->db, true, loss_keep, NULL));
}

static uint64_t repair(struct fixture *f)
{
    const struct repair_options options = {.mode = REPAIR_ACCEPT_LOSS, .found = finding_keep};
    struct repair_result result;
    ck_ok(store_repair(f->env, RIG_STORE, &options, &result, NULL));
    fixture_open(f);
    return result.losses;
}

TEST_LOOP(giving_the_value_up_deletes_its_key, 0, 2)
{
    struct fixture f;
    store_make(&f, 100);
    if (_i == 0)
        discard(&f);
    else
        ck_assert_uint_eq(repair(&f), 1);
    lines_expect("from " QUOTED_KEY " up to " QUOTED_KEY);

    for (int compacted = 0; compacted < 2; compacted++) {
        rig_expect_absent(f.db, "b");
        neighbors_expect(f.db);
        rig_compact_fully(f.db);
    }
    fixture_deinit(&f);
    buf_deinit(&lines);
}

/* Each byte of the prefix in turn. The data block shows that no entry was in the damaged bytes. */
TEST_LOOP(a_damaged_prefix_is_no_loss, 0, VALUE_PREFIX_STORED_BYTES)
{
    struct fixture f;
    struct varve_verify_report report = {0};
    store_make(&f, -1 - _i);
    ck_status(store_verify(f.env, RIG_STORE, NULL, NULL, &report, NULL), VARVE_CORRUPT);

    ck_assert_uint_eq(repair(&f), 0);
    rig_expect_value(f.db, "b", large_value('b'));
    neighbors_expect(f.db);
    fixture_deinit(&f);
    buf_deinit(&lines);
}
