/*
 * Compression and filter size of tables by level, also of tables that could be moved to the last
 * level without a rewrite.
 */
#include <stdio.h>
#include <string.h>

#include "fixture.h"
#include "format/sstable.h"
#include "must.h"
#include "suite.h"

#define KEYS 400u
#define LAST (VARVE_LEVELS_MAX - 1)
#define IDLE_US 5000000u

static void set_up(struct fixture *f)
{
    fixture_prepare(f);
    fixture_add_clock(f);
    f->options.level0_trigger = 2;
    f->options.memtable_bytes = 1 << 20;
}

static double filter_bits(struct fixture *f, const struct manifest_table *meta)
{
    struct env *env = crash_env_env(f->crash);
    char path[FILENAME_BYTES_MAX];
    struct env_file *file = NULL;
    uint8_t bytes[SSTABLE_FOOTER_BYTES];
    struct sstable_footer footer = {0};
    size_t size = 0;
    must_ok(filename_path(path, RIG_STORE, FILE_TABLE, meta->file_id));
    must_ok(env_open(env, path, ENV_OPEN_READ, &file));
    must_ok(file->ops->read(file, meta->file_bytes - sizeof bytes, bytes, sizeof bytes, &size));
    must_ok(sstable_footer_decode(bytes, meta->file_bytes, &footer));
    must_ok(file->ops->close(file));
    return (double)footer.filter.size * 8 / (double)meta->entry_count;
}

/* Checks that all tables are in `level` and have this compression and filter size. */
static void expect_form(struct fixture *f, size_t level, enum compression compression, double bits)
{
    uint64_t sequence = 0, tables = 0;
    struct read_state *read_state = read_state_slot_acquire(&f->db->versions.read_state, &sequence);
    for (size_t l = 0; l < VARVE_LEVELS_MAX; l++)
        for (size_t r = 0; r < read_state->version->levels[l].run_count; r++)
            for (size_t t = 0; t < read_state->version->levels[l].runs[r].table_count; t++) {
                const struct manifest_table *meta =
                    &read_state->version->levels[l].runs[r].tables[t]->meta;
                bool shrunk = meta->file_bytes < meta->entry_count * 100;
                ck_assert_uint_eq(l, level);
                ck_assert_int_eq(meta->compression, compression);
                ck_assert_int_eq(shrunk, compression != COMPRESSION_NONE);
                ck_assert_double_eq_tol(filter_bits(f, meta), bits, 1.9);
                tables++;
            }
    read_state_unref(read_state);
    ck_assert_uint_gt(tables, 0);
}

static uint64_t compactions_of(struct fixture *f)
{
    return rig_stats(f->db).compactions;
}

TEST_LOOP(compression_and_filters_by_level, 0, 2)
{
    struct fixture f;
    set_up(&f);
    f.options.compression = _i == 0 ? VARVE_COMPRESSION_NONE : VARVE_COMPRESSION_LZ4;
    f.options.compression_bottom = _i == 0 ? VARVE_COMPRESSION_LZ4 : VARVE_COMPRESSION_ZSTD;
    fixture_open(&f);
    rig_put_and_flush(
        f.db, (struct rig_keys){.letter = 'a', .count = KEYS, .step = 1, .value_bytes = 200});
    expect_form(&f, 0, _i == 0 ? COMPRESSION_NONE : COMPRESSION_LZ4, 14);
    rig_put_and_flush(
        f.db, (struct rig_keys){.letter = 'a', .count = KEYS, .step = 1, .value_bytes = 200});
    rig_run_jobs(f.db);
    expect_form(&f, LAST, _i == 0 ? COMPRESSION_LZ4 : COMPRESSION_ZSTD, 10);
    ck_assert_int_eq(varve_close(f.db), VARVE_OK);
    fixture_open(&f);
    expect_form(&f, LAST, _i == 0 ? COMPRESSION_LZ4 : COMPRESSION_ZSTD, 10);
    fixture_close_and_deinit(&f);
}

/* The runs of an append-only log overlap nothing, and its store may never be idle. */
TEST(sorted_runs_get_the_compression_of_the_last_level)
{
    struct fixture f;
    set_up(&f);
    fixture_open(&f);
    rig_put_and_flush(
        f.db, (struct rig_keys){.letter = 'a', .count = KEYS, .step = 1, .value_bytes = 200});
    rig_put_and_flush(
        f.db, (struct rig_keys){.letter = 'b', .count = KEYS, .step = 1, .value_bytes = 200});
    rig_run_jobs(f.db);
    expect_form(&f, LAST, COMPRESSION_LZ4, 10);
    fixture_close_and_deinit(&f);
}

TEST(flushes_compress_by_default)
{
    struct fixture f;
    set_up(&f);
    varve_options_init(&f.options);
    fixture_open(&f);
    rig_put_and_flush(
        f.db, (struct rig_keys){.letter = 'a', .count = KEYS, .step = 1, .value_bytes = 200});
    expect_form(&f, 0, COMPRESSION_LZ4, 14);
    fixture_close_and_deinit(&f);
}

TEST(moved_tables_of_the_same_form_stay)
{
    struct fixture f;
    set_up(&f);
    f.options.compression_bottom = VARVE_COMPRESSION_NONE;
    fixture_open(&f);
    rig_put_and_flush(
        f.db, (struct rig_keys){.letter = 'a', .count = KEYS, .step = 1, .value_bytes = 200});
    rig_put_and_flush(
        f.db, (struct rig_keys){.letter = 'b', .count = KEYS, .step = 1, .value_bytes = 200});
    rig_run_jobs(f.db);
    clock_us += IDLE_US;
    rig_run_idle_work(f.db);
    rig_compact_fully(f.db);
    /* The tables keep level 0's larger filters: extra filter bits are no reason for a rewrite. */
    expect_form(&f, LAST, COMPRESSION_NONE, 14);
    ck_assert_uint_eq(compactions_of(&f), 0);
    fixture_close_and_deinit(&f);
}
