/*
 * Compression and filter size of tables by level, also of tables that could be moved to the last
 * level without a rewrite.
 */
#include <stdio.h>
#include <string.h>

#include "fixture.h"
#include "format/sstable.h"
#include "must.h"
#include "sizes.h"
#include "suite.h"

#define KEYS 400u
#define VALUE_BYTES 200u
#define LAST_LEVEL (VARVE_LEVELS_MAX - 1)

/* The last level gets bloom_bits_per_key, and the small levels above it get four bits more. */
#define LAST_LEVEL_FILTER_BITS 10
#define UPPER_LEVEL_FILTER_BITS 14
#define FILTER_ROUNDING_BITS 1.9 /* a filter is rounded up; this still tells 10 from 14 */

static void prepare_store_that_compacts_two_runs(struct fixture *f)
{
    fixture_prepare(f);
    fixture_add_clock(f);
    f->options.level0_trigger = 2;
    f->options.memtable_bytes = MIB(1);
}

static double filter_bits_per_key(struct fixture *f, const struct manifest_table *meta)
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

/* Flushes one table of keys that begin with this letter. Their values compress well. */
static void flush_keys(struct fixture *f, char letter)
{
    const struct rig_keys keys = {
        .letter = letter, .count = KEYS, .step = 1, .value_bytes = VALUE_BYTES};
    rig_put_and_flush(f->db, keys);
}

struct table_form {
    size_t level;
    enum compression compression;
    double filter_bits;
};

/* Checks what the manifest says about each table, and also what its file shows. */
static void expect_all_tables(struct fixture *f, struct table_form expected)
{
    uint64_t sequence = 0, tables = 0;
    struct read_state *read_state = read_state_slot_acquire(&f->db->versions.read_state, &sequence);
    for (size_t l = 0; l < VARVE_LEVELS_MAX; l++)
        for (size_t r = 0; r < read_state->version->levels[l].run_count; r++)
            for (size_t t = 0; t < read_state->version->levels[l].runs[r].table_count; t++) {
                const struct manifest_table *meta =
                    &read_state->version->levels[l].runs[r].tables[t]->meta;
                const bool has_shrunk = meta->file_bytes < meta->entry_count * VALUE_BYTES / 2;
                ck_assert_uint_eq(l, expected.level);
                ck_assert_int_eq(meta->compression, expected.compression);
                ck_assert_int_eq(has_shrunk, expected.compression != COMPRESSION_NONE);
                ck_assert_double_eq_tol(filter_bits_per_key(f, meta), expected.filter_bits,
                                        FILTER_ROUNDING_BITS);
                tables++;
            }
    read_state_unref(read_state);
    ck_assert_uint_gt(tables, 0);
}

static const struct setting {
    const char *name;
    enum varve_compression upper_option, last_option;
    enum compression upper_stored, last_stored;
} settings[] = {
    {"none above LZ4", VARVE_COMPRESSION_NONE, VARVE_COMPRESSION_LZ4, COMPRESSION_NONE,
     COMPRESSION_LZ4},
    {"LZ4 above zstd", VARVE_COMPRESSION_LZ4, VARVE_COMPRESSION_ZSTD, COMPRESSION_LZ4,
     COMPRESSION_ZSTD},
};

TEST_EACH(last_level_has_its_own_compression_and_smaller_filters, setting, settings)
{
    const struct table_form flushed = {
        .level = 0, .compression = setting->upper_stored, .filter_bits = UPPER_LEVEL_FILTER_BITS};
    const struct table_form compacted = {.level = LAST_LEVEL,
                                         .compression = setting->last_stored,
                                         .filter_bits = LAST_LEVEL_FILTER_BITS};
    struct fixture f;
    prepare_store_that_compacts_two_runs(&f);
    f.options.compression = setting->upper_option;
    f.options.compression_bottom = setting->last_option;
    fixture_open(&f);

    flush_keys(&f, 'a');
    expect_all_tables(&f, flushed);

    flush_keys(&f, 'a');
    rig_run_jobs(f.db);
    expect_all_tables(&f, compacted);

    fixture_close(&f); /* the manifest has recorded the compression */
    fixture_open(&f);
    expect_all_tables(&f, compacted);
    fixture_close_and_deinit(&f);
}

/* The runs of an append-only log overlap nothing, so they could just be moved to the last level.
 * But nothing might ever rewrite them there, and they would stay uncompressed. */
TEST(tables_that_overlap_nothing_still_get_the_compression_of_the_last_level)
{
    struct fixture f;
    prepare_store_that_compacts_two_runs(&f);
    f.options.compression = VARVE_COMPRESSION_NONE;
    f.options.compression_bottom = VARVE_COMPRESSION_LZ4;
    fixture_open(&f);

    flush_keys(&f, 'a');
    flush_keys(&f, 'b');
    rig_run_jobs(f.db);

    expect_all_tables(&f, (struct table_form){.level = LAST_LEVEL,
                                              .compression = COMPRESSION_LZ4,
                                              .filter_bits = LAST_LEVEL_FILTER_BITS});
    fixture_close_and_deinit(&f);
}

TEST(flush_compresses_with_lz4_by_default)
{
    struct fixture f;
    fixture_prepare(&f);
    varve_options_init(&f.options);
    fixture_open(&f);

    flush_keys(&f, 'a');

    expect_all_tables(&f, (struct table_form){.level = 0,
                                              .compression = COMPRESSION_LZ4,
                                              .filter_bits = UPPER_LEVEL_FILTER_BITS});
    fixture_close_and_deinit(&f);
}

/* The tables have the right compression, so they are only moved. Their filters are larger than
 * those of the last level, but that is no reason for any kind of compaction to rewrite them. */
TEST(tables_moved_to_the_last_level_are_not_rewritten_for_their_larger_filters)
{
    struct fixture f;
    prepare_store_that_compacts_two_runs(&f);
    f.options.compression = f.options.compression_bottom = VARVE_COMPRESSION_NONE;
    fixture_open(&f);
    flush_keys(&f, 'a');
    flush_keys(&f, 'b');

    rig_run_jobs(f.db);
    clock_us += CORE_IDLE_US;
    rig_run_idle_work(f.db);
    rig_compact_fully(f.db);

    expect_all_tables(&f, (struct table_form){.level = LAST_LEVEL,
                                              .compression = COMPRESSION_NONE,
                                              .filter_bits = UPPER_LEVEL_FILTER_BITS});
    ck_assert_uint_eq(rig_stats(f.db).compactions, 0); /* moves do not count */
    fixture_close_and_deinit(&f);
}
