/*
 * Compression and filter size of tables by level. Tables that were only moved to the last level are
 * rewritten in its format when the store is idle.
 */
#include <stdio.h>
#include <string.h>

#include "crash_env.h"
#include "fake_clock.h"
#include "format/sstable.h"
#include "must.h"
#include "store_rig.h"
#include "suite.h"

#define KEYS 400u
#define LAST (VARVE_LEVELS_MAX - 1)
#define IDLE_US 5000000u

struct fixture {
    struct crash_env *crash;
    struct varve_options options;
    struct varve_db *db;
};

static void fixture_init(struct fixture *f)
{
    *f = (struct fixture){.crash = crash_env_new(1)};
    struct env *env = crash_env_env(f->crash);
    fake_clock_install(env, 0);
    clock_us = 1000000;
    rig_options(&f->options);
    f->options.level0_trigger = 2;
    f->options.memtable_bytes = 1 << 20;
}

static void fixture_deinit(struct fixture *f)
{
    ck_assert_int_eq(varve_close(f->db), VARVE_OK);
    crash_env_free(f->crash);
}

/* Flushes one table of highly compressible values to level 0. */
static void fill(struct fixture *f, char letter)
{
    char key[16], value[200];
    memset(value, letter, sizeof value);
    for (unsigned i = 0; i < KEYS; i++) {
        snprintf(key, sizeof key, "%c%07u", letter, i);
        ck_assert_int_eq(varve_put(f->db, varve_slice_str(key), varve_slice_of(value, sizeof value),
                                   VARVE_SYNC_OFF, NULL),
                         VARVE_OK);
    }
    ck_assert_int_eq(varve_flush(f->db, true), VARVE_OK);
}

static void work(struct fixture *f)
{
    rig_run_jobs(f->db);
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
    fixture_init(&f);
    f.options.compression = _i == 0 ? VARVE_COMPRESSION_NONE : VARVE_COMPRESSION_LZ4;
    f.options.compression_bottom = _i == 0 ? VARVE_COMPRESSION_LZ4 : VARVE_COMPRESSION_ZSTD;
    f.db = rig_open(crash_env_env(f.crash), &f.options);
    fill(&f, 'a');
    expect_form(&f, 0, _i == 0 ? COMPRESSION_NONE : COMPRESSION_LZ4, 14);
    fill(&f, 'a');
    work(&f);
    expect_form(&f, LAST, _i == 0 ? COMPRESSION_LZ4 : COMPRESSION_ZSTD, 10);
    ck_assert_int_eq(varve_close(f.db), VARVE_OK);
    f.db = rig_open(crash_env_env(f.crash), &f.options);
    expect_form(&f, LAST, _i == 0 ? COMPRESSION_LZ4 : COMPRESSION_ZSTD, 10);
    fixture_deinit(&f);
}

TEST_LOOP(moved_tables_are_rewritten_when_idle, 0, 2)
{
    struct fixture f;
    fixture_init(&f);
    f.db = rig_open(crash_env_env(f.crash), &f.options);
    fill(&f, 'a');
    fill(&f, 'b');
    work(&f);
    expect_form(&f, LAST, COMPRESSION_NONE, 14);
    ck_assert_uint_eq(compactions_of(&f), 0);
    if (_i == 1) { /* the rewrite must also happen after a reopen */
        ck_assert_int_eq(varve_close(f.db), VARVE_OK);
        f.db = rig_open(crash_env_env(f.crash), &f.options);
    }
    clock_us += IDLE_US - 1;
    db_idle(f.db);
    work(&f);
    if (_i == 0)
        expect_form(&f, LAST, COMPRESSION_NONE, 14);
    clock_us += 1;
    db_idle(f.db);
    work(&f);
    expect_form(&f, LAST, COMPRESSION_LZ4, 10);
    uint64_t compactions = compactions_of(&f);
    clock_us += 2 * IDLE_US;
    db_idle(f.db);
    work(&f);
    ck_assert_uint_eq(compactions_of(&f), compactions);
    rig_expect(f.db, "a", NULL);
    fixture_deinit(&f);
}

TEST(moved_tables_of_the_same_form_stay)
{
    struct fixture f;
    fixture_init(&f);
    f.options.compression_bottom = VARVE_COMPRESSION_NONE;
    f.db = rig_open(crash_env_env(f.crash), &f.options);
    fill(&f, 'a');
    fill(&f, 'b');
    work(&f);
    clock_us += IDLE_US;
    db_idle(f.db);
    work(&f);
    ck_assert_int_eq(varve_compact(f.db, true), VARVE_OK);
    /* The tables keep level 0's larger filters: extra filter bits are no reason for a rewrite. */
    expect_form(&f, LAST, COMPRESSION_NONE, 14);
    ck_assert_uint_eq(compactions_of(&f), 0);
    fixture_deinit(&f);
}
