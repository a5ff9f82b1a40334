/*
 * Tables that are partly or completely unreadable. Writes are never refused, the rest of the store
 * is compacted, and each read returns the correct value or reports the damage. A table that is
 * known to be damaged is "in quarantine": reads still try it, but compactions leave it alone.
 */
#include <inttypes.h>
#include <pthread.h>
#include <stdio.h>
#include <string.h>

#include "budget.h"
#include "engine/core/core.h"
#include "engine/picker/compaction_units.h"
#include "fixture.h"
#include "must.h"
#include "os/clock.h"
#include "sizes.h"
#include "suite.h"
#include "tmpdir.h"

#define KEYS 1500u
#define FLUSHES 40u

struct checked_store {
    struct fixture f;
    struct model model_of_snapshot;
    const struct varve_snapshot *snapshot;
    bool is_written_since_damage[KEYS];
    unsigned logged_damages;
    unsigned logged_read_failures; /* those that may still be temporary */
};

static void count_log_lines(void *context, enum varve_log_level level, const char *line)
{
    struct checked_store *s = context;
    (void)level;
    s->logged_damages += strstr(line, "reads of the affected keys fail") != NULL;
    s->logged_read_failures += strstr(line, "fail until") != NULL;
}

static void open_store(struct checked_store *s, uint64_t seed, enum varve_compaction style)
{
    *s = (struct checked_store){0};
    fixture_prepare_with_seed(&s->f, seed);
    fixture_add_faults(&s->f);
    s->f.options.compaction = style;
    s->f.options.level0_stop = 6;
    s->f.options.level_multiplier = 3;
    s->f.options.log = count_log_lines;
    s->f.options.log_context = s;
    fixture_open(&s->f);
}

static void free_store(struct checked_store *s)
{
    varve_snapshot_release(s->f.db, s->snapshot);
    model_deinit(&s->model_of_snapshot);
    fixture_deinit(&s->f);
}

static struct varve_slice key_of(unsigned number, char key[16])
{
    snprintf(key, 16, "key-%04u", number);
    return varve_slice_str(key);
}

/* Writes random keys and flushes. No write may be refused. */
static void write_random_keys_and_flush(struct checked_store *s, unsigned writes)
{
    uint8_t value[400];
    char text[16];
    uint64_t revision = 0;
    for (unsigned i = 0; i < writes; i++) {
        unsigned number = (unsigned)prng_below(&s->f.prng, KEYS);
        struct varve_slice key = key_of(number, text);
        s->is_written_since_damage[number] = true;
        if (prng_chance(&s->f.prng, 25)) {
            ck_ok(varve_delete(s->f.db, key, VARVE_SYNC_OFF, &revision));
            (void)model_delete(&s->f.model, key);
            continue;
        }
        prng_bytes(&s->f.prng, value, sizeof value);
        struct varve_slice bytes = varve_slice_of(value, prng_below(&s->f.prng, sizeof value));
        ck_ok(varve_put(s->f.db, key, bytes, VARVE_SYNC_OFF, &revision));
        model_put(&s->f.model, key, bytes, revision);
    }
    rig_flush(s->f.db);
}

/* Returns false if a get reports damage. Any other result must agree with the model. */
static bool key_is_readable_and_right(struct checked_store *s, unsigned number,
                                      const struct varve_snapshot *snapshot,
                                      const struct model *model)
{
    char text[16];
    struct varve_value value = {0};
    struct varve_slice key = key_of(number, text);
    const struct model_entry *entry = model_get(model, key);
    enum varve_status status = varve_get(s->f.db, key, snapshot, &value);
    if (status == VARVE_CORRUPT || status == VARVE_IO)
        return false;
    ck_assert_msg(status == (entry != NULL ? VARVE_OK : VARVE_NOT_FOUND), "%s gives %s", text,
                  varve_status_name(status));
    if (entry == NULL)
        return true;
    ck_assert_uint_eq(value.revision, entry->revision);
    ck_assert_int_eq(varve_slice_compare(value.data, entry->value), 0);
    varve_value_release(&value);
    return true;
}

/* A scan that skips damage must return exactly the keys that a get can read. */
static void expect_salvage_scan(struct checked_store *s, bool backward)
{
    const struct varve_iterator_options options = {.skip_damaged = true};
    struct varve_iterator *it = NULL;
    char text[16];
    unsigned lost = 0;
    must_ok(varve_iterator_new(s->f.db, &options, &it));
    enum varve_status status =
        backward ? varve_iterator_seek_last(it) : varve_iterator_seek_first(it);
    for (unsigned k = 0; k < KEYS; k++) {
        struct varve_value value = {0};
        struct varve_slice key = key_of(backward ? KEYS - 1 - k : k, text);
        enum varve_status got = varve_get(s->f.db, key, NULL, &value);
        lost += got != VARVE_OK && got != VARVE_NOT_FOUND;
        if (got != VARVE_OK)
            continue;
        ck_assert_msg(status == VARVE_OK, "%s is omitted: %s", text, varve_status_name(status));
        ck_assert_int_eq(varve_slice_compare(varve_iterator_key(it), key), 0);
        ck_assert_uint_eq(varve_iterator_revision(it), value.revision);
        varve_value_release(&value);
        status = backward ? varve_iterator_prev(it) : varve_iterator_next(it);
    }
    ck_assert_int_eq(status, VARVE_END);
    ck_assert(lost == 0 || varve_iterator_skipped(it) > 0);
    varve_iterator_free(it);
}

/*
 * Checks gets and scans against the model, and returns the number of unreadable keys. Keys written
 * since the damage must be readable.
 */
static unsigned check_reads_and_count_unreadable_keys(struct checked_store *s)
{
    unsigned failed = 0;
    for (unsigned k = 0; k < KEYS; k++) {
        bool read = key_is_readable_and_right(s, k, NULL, &s->f.model);
        ck_assert_msg(read || !s->is_written_since_damage[k], "key %u is unreadable", k);
        failed += !read;
        if (s->snapshot != NULL)
            (void)key_is_readable_and_right(s, k, s->snapshot, &s->model_of_snapshot);
    }
    struct model scanned = {0};
    enum varve_status status = rig_try_read(s->f.db, NULL, &scanned);
    ck_assert(status == VARVE_OK || status == VARVE_CORRUPT || status == VARVE_IO);
    ck_assert(status != VARVE_OK || model_equal(&scanned, &s->f.model));
    for (size_t i = 0; i < scanned.count; i++)
        ck_assert_int_eq(varve_slice_compare(scanned.entries[i]->key, s->f.model.entries[i]->key),
                         0);
    model_deinit(&scanned);
    expect_salvage_scan(s, /* backward */ false);
    expect_salvage_scan(s, /* backward */ true);
    return failed;
}

static size_t quarantined_tables(struct checked_store *s)
{
    return s->f.db->versions.manifest.mu.state.version->quarantined_count;
}

enum levels { OF_ANY_LEVEL, OF_LEVEL_0 };

static const struct table *random_table(struct checked_store *s, enum levels levels)
{
    const struct version *version = s->f.db->versions.manifest.mu.state.version;
    const struct table *picked = NULL;
    uint64_t seen = 0;
    for (size_t l = 0; l < (levels == OF_LEVEL_0 ? 1 : VARVE_LEVELS_MAX); l++)
        for (size_t r = 0; r < version->levels[l].run_count; r++)
            for (size_t t = 0; t < version->levels[l].runs[r].table_count; t++)
                if (prng_below(&s->f.prng, ++seen) == 0)
                    picked = version->levels[l].runs[r].tables[t];
    ck_assert_ptr_nonnull(picked);
    return picked;
}

/* Fills several levels. Level 0 ends with a small table that is newer than the snapshot. */
static void fill_and_take_snapshot(struct checked_store *s)
{
    uint64_t rounds = prng_between(&s->f.prng, 8, 25);
    for (uint64_t i = 0; i < rounds; i++)
        write_random_keys_and_flush(s, 150);
    must_ok(varve_snapshot_acquire(s->f.db, &s->snapshot));
    model_clone(&s->f.model, &s->model_of_snapshot);
    write_random_keys_and_flush(s, 20);
    memset(s->is_written_since_damage, 0, sizeof s->is_written_since_damage);
}

/* Flushes far more runs than level 0 can hold, and checks that compactions keep up. */
static void flush_often_and_expect_level0_to_keep_up(struct checked_store *s)
{
    for (unsigned i = 0; i < FLUSHES; i++)
        write_random_keys_and_flush(s, 30);
    rig_run_jobs(s->f.db);
    ck_assert_uint_le(atomic_load(&s->f.db->core.gauges.level0_runs),
                      s->f.options.level0_trigger + quarantined_tables(s));
}

/*
 * Abandons the store and opens it again. Returns false if the open fails, as it may if the footer
 * of a table is damaged.
 */
static bool kill_and_try_to_reopen(struct checked_store *s)
{
    varve_snapshot_release(s->f.db, s->snapshot);
    s->snapshot = NULL;
    db_abandon(s->f.db);
    s->f.db = NULL;
    return rig_try_open(s->f.env, &s->f.options, &s->f.db, NULL) == VARVE_OK;
}

static void compact_and_expect_corrupt_only_with_quarantine(struct checked_store *s)
{
    enum varve_status status = varve_compact(s->f.db, true);
    ck_assert_int_eq(status, quarantined_tables(s) > 0 ? VARVE_CORRUPT : VARVE_OK);
}

static void damage_or_remove_a_random_table(struct checked_store *s)
{
    char path[FILENAME_BYTES_MAX];
    const struct table *table =
        random_table(s, prng_chance(&s->f.prng, 50) ? OF_LEVEL_0 : OF_ANY_LEVEL);
    uint64_t offset = prng_below(&s->f.prng, table->meta.file_bytes);
    must_ok(filename_path(path, RIG_STORE, FILE_TABLE, table->meta.file_id));
    if (prng_chance(&s->f.prng, 10))
        (void)!env_remove(crash_env_env(s->f.crash), path); /* may be removed already */
    else
        (void)crash_env_flip_byte(s->f.crash, path, offset, /* mask */ 4);
}

static void table_path(char ret_path[FILENAME_BYTES_MAX], const struct table *table)
{
    must_ok(filename_path(ret_path, RIG_STORE, FILE_TABLE, table->meta.file_id));
}

static void flip_bit_in_table(struct checked_store *s, const struct table *table, uint64_t offset)
{
    char path[FILENAME_BYTES_MAX];
    table_path(path, table);
    ck_assert(crash_env_flip_byte(s->f.crash, path, offset, /* mask */ 1));
}

static void damage_first_block(struct checked_store *s, const struct table *table)
{
    flip_bit_in_table(s, table, SSTABLE_HEADER_BYTES + 10);
}

static void expect_all_keys_readable(struct checked_store *s)
{
    ck_assert_uint_eq(check_reads_and_count_unreadable_keys(s), 0);
}

/* Each read must be right, or report damage. */
static void expect_no_wrong_read(struct checked_store *s)
{
    (void)check_reads_and_count_unreadable_keys(s);
}

static void open_filled_store(struct checked_store *s, enum varve_compaction style)
{
    open_store(s, /* seed */ 1, style);
    fill_and_take_snapshot(s);
}

/*
 * Living with damage.
 */

SERIAL_TEST_EACH(store_with_random_damage_keeps_compacting_and_never_reads_a_wrong_value, style,
                 compaction_styles)
{
    const uint64_t first_seed = number_from_environment("VARVE_SEED", 5);
    const uint64_t stores = budget_choose(3, 12, 3000);
    unsigned stores_with_quarantine = 0;
    for (uint64_t seed = first_seed; seed < first_seed + stores; seed++) {
        struct checked_store s;
        open_store(&s, seed, style->compaction);
        fill_and_take_snapshot(&s);

        for (uint64_t count = prng_between(&s.f.prng, 1, 3); count > 0; count--)
            damage_or_remove_a_random_table(&s);

        flush_often_and_expect_level0_to_keep_up(&s);
        expect_no_wrong_read(&s);
        const bool had_quarantine = quarantined_tables(&s) > 0;
        stores_with_quarantine += had_quarantine;
        ck_assert_uint_eq(s.logged_damages, quarantined_tables(&s)); /* one line for each */
        if (prng_chance(&s.f.prng, 50))
            compact_and_expect_corrupt_only_with_quarantine(&s);

        /* The same holds after a crash, unless the open refuses a table that it cannot identify. */
        if (kill_and_try_to_reopen(&s)) {
            ck_assert(!had_quarantine || quarantined_tables(&s) > 0);
            flush_often_and_expect_level0_to_keep_up(&s);
            expect_no_wrong_read(&s);
            compact_and_expect_corrupt_only_with_quarantine(&s);
            expect_no_wrong_read(&s);
        }
        free_store(&s);
    }

    /* Some damage is harmless or is never met, but the test must reach a quarantine often. */
    printf("%u of %" PRIu64 " stores had damage that a compaction found\n", stores_with_quarantine,
           stores);
    ck_assert_uint_gt(stores_with_quarantine, stores / 4);
}

SERIAL_TEST_EACH(one_damaged_block_costs_only_its_own_keys, style, compaction_styles)
{
    const unsigned keys_per_block_max = 20; /* blocks have 1 KiB, and values about 200 bytes */
    struct checked_store s;
    open_filled_store(&s, style->compaction);

    damage_first_block(&s, random_table(&s, OF_LEVEL_0));
    flush_often_and_expect_level0_to_keep_up(&s); /* a compaction finds the damage */

    ck_assert_uint_eq(quarantined_tables(&s), 1);
    ck_assert_uint_lt(check_reads_and_count_unreadable_keys(&s), keys_per_block_max);
    free_store(&s);
}

/* Reads all keys, which opens all tables. Then removes up to five of their files. */
static void remove_files_of_open_tables(struct checked_store *s)
{
    char path[FILENAME_BYTES_MAX];
    expect_no_wrong_read(s);
    for (unsigned i = 0; i < 5; i++) {
        table_path(path, random_table(s, i == 0 ? OF_LEVEL_0 : OF_ANY_LEVEL));
        (void)!env_remove(crash_env_env(s->f.crash), path); /* may be removed already */
    }
}

/* A program that cleans up old files may remove tables. The store can still read those that it has
 * open, and must save their content before it closes them. */
SERIAL_TEST_EACH(removed_table_files_are_written_again_from_their_open_descriptors, style,
                 compaction_styles)
{
    struct checked_store s;
    open_filled_store(&s, style->compaction);

    /* Housekeeping writes them again. An open would refuse a store with a missing table. */
    remove_files_of_open_tables(&s);
    rig_run_idle_work(s.f.db);
    ck_assert_uint_eq(quarantined_tables(&s), 0);
    ck_assert(kill_and_try_to_reopen(&s));

    /* If the close comes first, it does so itself. */
    write_random_keys_and_flush(&s, 20);
    remove_files_of_open_tables(&s);
    fixture_close(&s.f);
    fixture_open(&s.f);
    expect_all_keys_readable(&s);
    free_store(&s);
}

static const struct reader {
    const char *name;
    enum varve_compaction style;
    bool only_scans;
} readers[] = {
    {"tiered, gets", VARVE_COMPACTION_TIERED, .only_scans = false},
    {"tiered, a scan", VARVE_COMPACTION_TIERED, .only_scans = true},
    {"leveled, gets", VARVE_COMPACTION_LEVELED, .only_scans = false},
    {"leveled, a scan", VARVE_COMPACTION_LEVELED, .only_scans = true},
};

/* The store is fully compacted, so no compaction would come across the damage. */
SERIAL_TEST_EACH(read_that_finds_damage_gets_the_table_quarantined_and_logged_once, reader, readers)
{
    struct checked_store s;
    struct model scanned = {0};
    open_filled_store(&s, reader->style);
    rig_compact_fully(s.f.db);
    rig_run_jobs(s.f.db);
    damage_first_block(&s, random_table(&s, OF_ANY_LEVEL));

    if (reader->only_scans)
        ck_status(rig_try_read(s.f.db, NULL, &scanned), VARVE_CORRUPT);
    else
        ck_assert_uint_gt(check_reads_and_count_unreadable_keys(&s), 0);
    rig_run_jobs(s.f.db);

    ck_assert_uint_eq(quarantined_tables(&s), 1);
    ck_assert_uint_eq(s.logged_damages, 1);
    expect_no_wrong_read(&s); /* these reads meet the same damage again */
    rig_run_jobs(s.f.db);
    ck_assert_uint_eq(s.logged_damages, 1);
    model_deinit(&scanned);
    free_store(&s);
}

static void damage_filter(struct checked_store *s, const struct table *table)
{
    char path[FILENAME_BYTES_MAX];
    struct sstable_footer footer = {0};
    struct env_file *file = NULL;
    table_path(path, table);
    must_ok(env_open(crash_env_env(s->f.crash), path, ENV_OPEN_READ, &file));
    must_ok(sstable_footer_read(file, path, table->meta.file_id, table->meta.file_bytes, &footer,
                                NULL));
    must_ok(env_file_close(file));
    flip_bit_in_table(s, table, footer.filter.offset + 3);
}

/* Reads work without a Bloom filter, and the next compaction writes a new one. */
SERIAL_TEST_EACH(damaged_filter_costs_no_key_and_causes_no_quarantine, style, compaction_styles)
{
    struct checked_store s;
    open_filled_store(&s, style->compaction);

    damage_filter(&s, random_table(&s, OF_LEVEL_0));

    expect_all_keys_readable(&s);
    rig_compact_fully(s.f.db);
    ck_assert_uint_eq(quarantined_tables(&s), 0);
    expect_all_keys_readable(&s);
    free_store(&s);
}

/*
 * Damage that goes away.
 */

/* Lets all reads of one table of level 0 fail with VARVE_IO, and returns that table. */
static struct table *fail_reads_of_a_level0_table(struct checked_store *s)
{
    static char name[32]; /* the rule keeps a pointer to it */
    struct table *table = s->f.db->versions.manifest.mu.state.version->levels[0].runs[0].tables[0];
    snprintf(name, sizeof name, "%06" PRIu64 ".sst", table->meta.file_id);
    const struct fault_rule rule = {.operations = FAULT_READ,
                                    .pattern = name,
                                    .nth_call = 1,
                                    .is_permanent = true,
                                    .status = VARVE_IO};
    fault_env_set_rule(s->f.fault, &rule);
    return table;
}

/* An I/O error counts as damage only once reads of the table have failed for ten seconds. */
SERIAL_TEST_EACH(brief_read_failure_fails_a_compaction_but_causes_no_quarantine, style,
                 compaction_styles)
{
    struct checked_store s;
    open_filled_store(&s, style->compaction);
    fail_reads_of_a_level0_table(&s);

    ck_status(varve_compact(s.f.db, /* wait */ true), VARVE_IO);

    ck_assert_uint_eq(s.logged_read_failures, 1);
    ck_assert_uint_eq(quarantined_tables(&s), 0);
    ck_assert_int_eq(core_state(&s.f.db->core), VARVE_STATE_OK);
    fault_env_set_rule(s.f.fault, NULL);
    rig_compact_fully(s.f.db);
    expect_all_keys_readable(&s);
    free_store(&s);
}

SERIAL_TEST_EACH(lasting_read_failure_quarantines_a_table_until_a_manual_compaction_reads_it, style,
                 compaction_styles)
{
    struct checked_store s;
    open_filled_store(&s, style->compaction);
    rig_compact_fully(s.f.db);
    write_random_keys_and_flush(&s, 30);

    /* Ten seconds of failures count as damage. The test backdates the first instead of waiting. */
    struct table *table = fail_reads_of_a_level0_table(&s);
    atomic_store(&table->unreadable_since_us, 1);
    ck_status(varve_compact(s.f.db, /* wait */ true), VARVE_CORRUPT);
    ck_assert_uint_eq(quarantined_tables(&s), 1);
    flush_often_and_expect_level0_to_keep_up(&s);
    ck_status(varve_compact(s.f.db, /* wait */ true), VARVE_CORRUPT);

    /* The failures end. Reads work again at once, but do not end the quarantine. */
    fault_env_set_rule(s.f.fault, NULL);
    expect_all_keys_readable(&s);
    ck_assert_uint_eq(quarantined_tables(&s), 1);

    /* A manual compaction verifies the table, and does end it. */
    rig_compact_fully(s.f.db);
    ck_assert_uint_eq(quarantined_tables(&s), 0);
    expect_all_keys_readable(&s);
    flush_often_and_expect_level0_to_keep_up(&s);
    expect_all_keys_readable(&s);
    free_store(&s);
}

static const struct replacement {
    const char *name;
    bool is_quarantined;
} replacements[] = {
    {"before the table is quarantined", .is_quarantined = false},
    {"after the table is quarantined", .is_quarantined = true},
};

/* An operator restores the file from a backup, by a rename. The store still has the damaged file
 * open, and must switch to the new one. */
SERIAL_TEST_EACH(intact_file_that_replaces_a_damaged_table_makes_all_keys_readable, when,
                 replacements)
{
    struct checked_store s;
    struct buf intact = {0};
    char path[FILENAME_BYTES_MAX];
    open_filled_store(&s, VARVE_COMPACTION_TIERED);
    rig_compact_fully(s.f.db);
    const struct table *table = random_table(&s, OF_ANY_LEVEL);
    table_path(path, table);
    must_ok(env_read_file(crash_env_env(s.f.crash), path, /* limit */ MIB(1), &intact));
    damage_first_block(&s, table);
    ck_assert_uint_gt(check_reads_and_count_unreadable_keys(&s), 0);
    if (when->is_quarantined)
        rig_run_jobs(s.f.db); /* the reads have queued a job that verifies the table */
    ck_assert_uint_eq(quarantined_tables(&s), when->is_quarantined ? 1 : 0);

    must_ok(env_replace_file(crash_env_env(s.f.crash), RIG_STORE, path, buf_slice(&intact)));
    if (when->is_quarantined)
        rig_compact_fully(s.f.db); /* only that ends a quarantine */
    rig_run_jobs(s.f.db);

    ck_assert_uint_eq(quarantined_tables(&s), 0);
    expect_all_keys_readable(&s);
    flush_often_and_expect_level0_to_keep_up(&s);
    rig_compact_fully(s.f.db);
    buf_deinit(&intact);
    free_store(&s);
}

/* Each open of an input or output table fails in turn, with each kind of shortage. */
SERIAL_TEST_EACH(compaction_that_cannot_open_a_table_loses_nothing_and_can_be_repeated, style,
                 compaction_styles)
{
    static const enum varve_status shortages[] = {VARVE_NO_SPACE, VARVE_NO_FILES, VARVE_NO_MEMORY};
    struct checked_store s;
    open_store(&s, /* seed */ 1, style->compaction);

    for (size_t i = 0; i < COUNT_OF(shortages); i++) {
        struct fault_rule rule = {
            .operations = FAULT_OPEN, .pattern = "*.sst", .status = shortages[i]};
        for (bool was_injected = true; was_injected;) {
            write_random_keys_and_flush(&s, 30);
            write_random_keys_and_flush(&s, 30);

            rule.nth_call++;
            fault_env_set_rule(s.f.fault, &rule);
            const enum varve_status status = varve_compact(s.f.db, /* wait */ true);
            was_injected = fault_env_selected_calls(s.f.fault) > 0;
            fault_env_set_rule(s.f.fault, NULL);

            ck_assert(status == VARVE_OK || was_injected);
            rig_compact_fully(s.f.db);
            expect_all_keys_readable(&s);
        }
        ck_assert_uint_gt(rule.nth_call, 2); /* at least the opens of the two new inputs failed */
    }
    free_store(&s);
}

/*
 * Discarding damage.
 */

struct losses {
    uint64_t parts, keys_deleted;
};

static void add_loss(void *context, const struct varve_loss *loss)
{
    struct losses *losses = context;
    losses->parts++;
    losses->keys_deleted += loss->keys_deleted;
}

#define REWRITTEN_KEYS 300u
#define NEW_VALUE "new value"

enum table_damage { BAD_BLOCK, BAD_FOOTER, FILE_REMOVED };

/* Makes a table with old values, and a newer one that overwrites half of those keys and deletes the
 * others. Damages the newer one, gets it quarantined, and returns its id. */
static uint64_t quarantine_table_that_hides_old_values(struct checked_store *s,
                                                       enum table_damage damage)
{
    char path[FILENAME_BYTES_MAX], text[16];
    for (unsigned k = 0; k < REWRITTEN_KEYS; k++)
        rig_put(s->f.db, (const char *)key_of(k, text).data, "old", VARVE_SYNC_OFF);
    rig_compact_fully(s->f.db);
    for (unsigned k = 0; k < REWRITTEN_KEYS; k++) {
        const struct varve_slice key = key_of(k, text), value = varve_slice_str(NEW_VALUE);
        if (k % 2 == 0) {
            ck_ok(varve_put(s->f.db, key, value, VARVE_SYNC_OFF, &s->f.revision));
            model_put(&s->f.model, key, value, s->f.revision);
        } else {
            ck_ok(varve_delete(s->f.db, key, VARVE_SYNC_OFF, NULL));
        }
    }
    rig_flush(s->f.db);

    const struct table *table = random_table(s, OF_LEVEL_0); /* there is only that one */
    const uint64_t id = table->meta.file_id;
    const uint64_t in_second_block = 1500, in_footer = table->meta.file_bytes - 30;
    table_path(path, table);
    if (damage == FILE_REMOVED)
        must_ok(env_remove(crash_env_env(s->f.crash), path));
    else
        flip_bit_in_table(s, table, damage == BAD_BLOCK ? in_second_block : in_footer);

    expect_no_wrong_read(s);
    rig_run_jobs(s->f.db);
    ck_assert_uint_eq(quarantined_tables(s), 1);
    return id;
}

static void report_path(char ret_path[FILENAME_BYTES_MAX], uint64_t table_id)
{
    snprintf(ret_path, FILENAME_BYTES_MAX, RIG_STORE "/lost/discarded-%06" PRIu64 ".txt", table_id);
}

struct lost_keys {
    bool is_lost[REWRITTEN_KEYS];
    uint64_t count;
};

static struct lost_keys find_unreadable_keys(struct checked_store *s)
{
    struct lost_keys keys = {0};
    for (unsigned k = 0; k < REWRITTEN_KEYS; k++) {
        keys.is_lost[k] = !key_is_readable_and_right(s, k, NULL, &s->f.model);
        keys.count += keys.is_lost[k];
    }
    return keys;
}

static void expect_report_lists_exactly(struct checked_store *s, uint64_t table_id,
                                        const struct lost_keys *keys)
{
    struct buf report = {0};
    char path[FILENAME_BYTES_MAX], line[64], text[16];
    report_path(path, table_id);
    if (keys->count > 0)
        must_ok(env_read_file(crash_env_env(s->f.crash), path, /* limit */ MIB(1), &report));
    must_ok(buf_append_byte(&report, 0));
    for (unsigned k = 0; k < REWRITTEN_KEYS; k++) {
        snprintf(line, sizeof line, "deleted: \"%s\"", (const char *)key_of(k, text).data);
        ck_assert((strstr((const char *)report.data, line) != NULL) == keys->is_lost[k]);
    }
    buf_deinit(&report);
}

static void delete_from_model(struct checked_store *s, const struct lost_keys *keys)
{
    char text[16];
    for (unsigned k = 0; k < REWRITTEN_KEYS; k++)
        if (keys->is_lost[k])
            (void)model_delete(&s->f.model, key_of(k, text));
}

static const struct discarded_table {
    const char *name;
    enum table_damage damage;
} discarded_tables[] = {
    {"a data block is damaged", BAD_BLOCK},
    {"the footer is damaged", BAD_FOOTER},
    {"the file is removed", FILE_REMOVED},
};

/* Just dropping the damaged part would uncover the old values below it, so those keys are deleted.
 * A damaged footer loses nothing, because discarding finds the blocks without it. */
SERIAL_TEST_EACH(discarding_deletes_and_reports_exactly_the_keys_that_are_lost, table,
                 discarded_tables)
{
    struct checked_store s;
    open_store(&s, /* seed */ 1, VARVE_COMPACTION_TIERED);
    const uint64_t table_id = quarantine_table_that_hides_old_values(&s, table->damage);
    const bool loses_data = table->damage != BAD_FOOTER;
    const struct lost_keys lost = loses_data ? find_unreadable_keys(&s) : (struct lost_keys){0};
    if (table->damage == BAD_BLOCK) /* one block has only a small part of the keys */
        ck_assert(lost.count > 0 && lost.count < REWRITTEN_KEYS / 2);

    /* A preview tells the loss, and changes nothing on the disk. */
    struct losses previewed = {0}, accepted = {0};
    const uint64_t disk_changes = crash_env_operations(s.f.crash);
    ck_ok(varve_discard_damaged(s.f.db, /* accept_data_loss */ false, add_loss, &previewed));
    ck_assert_uint_eq(previewed.keys_deleted, lost.count);
    ck_assert_uint_eq(crash_env_operations(s.f.crash), disk_changes);

    ck_ok(varve_discard_damaged(s.f.db, /* accept_data_loss */ true, add_loss, &accepted));
    ck_assert_uint_eq(accepted.parts, loses_data ? 1 : 0);
    ck_assert_uint_eq(accepted.keys_deleted, lost.count);
    expect_report_lists_exactly(&s, table_id, &lost);

    /* The store is healthy again, and lacks just those keys. */
    ck_assert_uint_eq(quarantined_tables(&s), 0);
    delete_from_model(&s, &lost);
    rig_expect_model(s.f.db, &s.f.model);
    ck_ok(varve_backup_create(s.f.db, "/backup", /* flags */ 0, NULL, NULL));
    ck_assert(kill_and_try_to_reopen(&s));
    rig_compact_fully(s.f.db);
    rig_expect_model(s.f.db, &s.f.model);
    free_store(&s);
}

/* The newest entry of the key is in the damaged block. An older one, which a snapshot has kept, is
 * intact in the next block of the same table, and must not take its place. */
SERIAL_TEST(discarding_the_newest_entry_of_a_key_does_not_uncover_one_in_the_next_block)
{
    char old_value[2000] = ""; /* each value fills a block of 1 KiB by itself */
    memset(old_value, 'v', sizeof old_value - 1);
    const char *new_value = old_value + 1;
    struct checked_store s;
    open_store(&s, /* seed */ 1, VARVE_COMPACTION_TIERED);
    rig_put(s.f.db, "key", old_value, VARVE_SYNC_OFF);
    must_ok(varve_snapshot_acquire(s.f.db, &s.snapshot));
    rig_put(s.f.db, "key", new_value, VARVE_SYNC_OFF);
    rig_put(s.f.db, "later", "value", VARVE_SYNC_OFF);
    rig_flush(s.f.db);
    damage_first_block(&s, random_table(&s, OF_LEVEL_0));
    ck_status(varve_get(s.f.db, varve_slice_str("key"), NULL, &(struct varve_value){0}),
              VARVE_CORRUPT);
    rig_run_jobs(s.f.db); /* quarantines the table */

    ck_ok(varve_discard_damaged(s.f.db, /* accept_data_loss */ true, NULL, NULL));

    rig_expect_absent(s.f.db, "key");
    rig_expect_value(s.f.db, "later", "value");
    free_store(&s);
}

static void expect_only_new_values(struct varve_db *db)
{
    struct model found = {0};
    ck_ok(rig_try_read(db, NULL, &found));
    for (size_t i = 0; i < found.count; i++)
        ck_slice_eq(found.entries[i]->value, varve_slice_str(NEW_VALUE));
    model_deinit(&found);
}

/* No data may be lost in silence. The power is cut at each file operation in turn, until the call
 * gets through. */
SERIAL_TEST(power_cut_while_discarding_leaves_the_table_in_quarantine_or_a_report)
{
    enum varve_status status = VARVE_IO;
    for (uint64_t cut = 0; status != VARVE_OK; cut++) {
        struct checked_store s;
        struct losses unused = {0};
        char report[FILENAME_BYTES_MAX];
        open_store(&s, /* seed */ cut, VARVE_COMPACTION_TIERED);
        report_path(report, quarantine_table_that_hides_old_values(&s, BAD_BLOCK));

        crash_env_cut_power_after(s.f.crash, crash_env_operations(s.f.crash) + cut);
        status = varve_discard_damaged(s.f.db, /* accept_data_loss */ true, add_loss, &unused);
        struct crash_env *image =
            crash_env_copy_after_power_cut(s.f.crash, /* seed */ cut, CRASH_LOSE_SOME_UNSYNCED);

        struct varve_db *reopened = rig_open(crash_env_env(image), &s.f.options);
        if (rig_stats(reopened).tables_damaged == 0)
            ck_assert(rig_path_exists(crash_env_env(image), report));
        else
            ck_assert_int_ne(status, VARVE_OK); /* a success must be durable */
        /* Either way, a second attempt succeeds, and no old value comes back. */
        ck_ok(varve_discard_damaged(reopened, /* accept_data_loss */ true, add_loss, &unused));
        expect_only_new_values(reopened);
        db_abandon(reopened);
        crash_env_free(image);
        free_store(&s);
    }
}

/*
 * On the real disk.
 */

/*
 * Makes a store with one table by putting "key" `commits` times and flushing. Writes the path of
 * the table to `ret_path`.
 */
static void make_store_with_one_table(const struct tmpdir *dir, const char *name, const char *value,
                                      unsigned commits, char ret_path[FILENAME_BYTES_MAX])
{
    struct varve_db *db = NULL;
    uint64_t sequence = 0;
    must_ok(varve_open(tmpdir_path(dir, name), NULL, &db, NULL));
    for (unsigned i = 0; i < commits; i++)
        rig_put(db, "key", value, VARVE_SYNC_OFF);
    rig_flush(db);
    struct read_state *read_state = read_state_slot_acquire(&db->versions.read_state, &sequence);
    const struct table *table = read_state->version->levels[0].runs[0].tables[0];
    must_ok(filename_path(ret_path, tmpdir_path(dir, name), FILE_TABLE, table->meta.file_id));
    read_state_unref(read_state);
    must_ok(varve_close(db));
}

/* The other store's file has the same name and size, and all its checksums are right. Only a
 * comparison of its properties with the manifest can tell that it does not belong here. */
SERIAL_TEST(table_file_from_another_store_is_reported_as_damage_by_verify_and_get)
{
    struct tmpdir dir;
    char our_table[FILENAME_BYTES_MAX], their_table[FILENAME_BYTES_MAX];
    tmpdir_make(&dir);
    make_store_with_one_table(&dir, "ours", "this", /* commits */ 1, our_table);
    make_store_with_one_table(&dir, "theirs", "that", /* commits */ 2, their_table);
    ck_assert_str_eq(strrchr(our_table, '/'), strrchr(their_table, '/'));

    must(rename(their_table, our_table) == 0);

    struct varve_verify_report report = {0};
    struct varve_error error = {0};
    ck_status(varve_verify(tmpdir_path(&dir, "ours"), NULL, NULL, &report, &error), VARVE_CORRUPT);
    ck_assert_ptr_nonnull(strstr(error.text, "another store"));
    struct varve_db *db = NULL;
    struct varve_value value = {0};
    must_ok(varve_open(tmpdir_path(&dir, "ours"), NULL, &db, NULL));
    ck_status(varve_get(db, varve_slice_str("key"), NULL, &value), VARVE_CORRUPT);
    (void)varve_close(db);
    tmpdir_remove(&dir);
}

/* Threads write their own keys while tables are damaged. */
#define WRITERS 3u
#define WRITER_KEYS 500u
#define WRITER_WRITES 6000u

struct writer {
    pthread_t thread;
    struct varve_db *db;
    unsigned number;
    uint64_t revisions[WRITER_KEYS];
};

static struct varve_slice writer_key(const struct writer *writer, unsigned key, char text[32])
{
    snprintf(text, 32, "%03u-of-%u", key, writer->number);
    return varve_slice_str(text);
}

static void *writer_run(void *context)
{
    struct writer *writer = context;
    struct prng prng = prng_make(writer->number + 1);
    char text[32], value[200] = "";
    for (unsigned i = 0; i < WRITER_WRITES; i++) {
        unsigned key = (unsigned)prng_below(&prng, WRITER_KEYS);
        must_ok(varve_put(writer->db, writer_key(writer, key, text),
                          varve_slice_of(value, sizeof value), VARVE_SYNC_OFF,
                          &writer->revisions[key]));
    }
    return NULL;
}

/* Overwrites a random byte of a table in the first or last level, unless that level is empty. */
static void damage_a_table_on_disk(struct varve_db *db, struct prng *prng)
{
    char path[FILENAME_BYTES_MAX];
    uint64_t sequence = 0;
    struct read_state *read_state = read_state_slot_acquire(&db->versions.read_state, &sequence);
    const struct level *level =
        &read_state->version->levels[prng_chance(prng, 50) ? 0 : VARVE_LEVELS_MAX - 1];
    if (level->run_count > 0) {
        const struct manifest_table *meta = &level->runs[0].tables[0]->meta;
        must_ok(filename_path(path, db->core.dir, FILE_TABLE, meta->file_id));
        FILE *file = fopen(path, "r+b");
        must(file != NULL);
        must(fseek(file, (long)prng_below(prng, meta->file_bytes / 2), SEEK_SET) == 0);
        must(fputc((int)prng_below(prng, 256), file) != EOF);
        must(fclose(file) == 0);
    }
    read_state_unref(read_state);
}

/* Each key must have its last revision, or be reported as damaged, or else be absent if that is
 * allowed. An older value is never right. */
static void expect_no_outdated_value(const struct writer *writer, bool may_be_lost)
{
    char text[32];
    for (unsigned key = 0; key < WRITER_KEYS; key++) {
        struct varve_value value = {0};
        enum varve_status status =
            varve_get(writer->db, writer_key(writer, key, text), NULL, &value);
        if (status == VARVE_CORRUPT || (status == VARVE_NOT_FOUND && may_be_lost))
            continue;
        ck_assert_int_eq(status, writer->revisions[key] != 0 ? VARVE_OK : VARVE_NOT_FOUND);
        ck_assert_uint_eq(value.revision, writer->revisions[key]);
        if (status == VARVE_OK)
            varve_value_release(&value);
    }
}

/* Returns the store's revision, once that is at least `revision`. */
static uint64_t wait_for_revision(struct varve_db *db, uint64_t revision)
{
    while (atomic_load(&db->versions.read_state.visible) < revision)
        sleep_us(100);
    return atomic_load(&db->versions.read_state.visible);
}

static const struct damage_under_load {
    const char *name;
    enum varve_compaction style;
    bool accepts_loss; /* otherwise discarding is only previewed */
    size_t workers;
} damages_under_load[] = {
    {"tiered, damage stays", VARVE_COMPACTION_TIERED, .accepts_loss = false, .workers = 1},
    {"leveled, damage stays", VARVE_COMPACTION_LEVELED, .accepts_loss = false, .workers = 1},
    {"tiered, damage is discarded", VARVE_COMPACTION_TIERED, .accepts_loss = true, .workers = 1},
    {"leveled, damage is discarded", VARVE_COMPACTION_LEVELED, .accepts_loss = true, .workers = 1},
    {"tiered, four workers discard", VARVE_COMPACTION_TIERED, .accepts_loss = true, .workers = 4},
    {"leveled, four workers discard", VARVE_COMPACTION_LEVELED, .accepts_loss = true, .workers = 4},
};

/* A writer thread aborts the test if one of its puts fails. */
TEST_EACH(damage_beside_concurrent_writers_refuses_no_write_and_uncovers_no_old_value, row,
          damages_under_load)
{
    if (!budget_includes_row(row, damages_under_load))
        return;
    struct tmpdir dir;
    struct varve_options options;
    struct varve_db *db = NULL;
    tmpdir_make(&dir);
    rig_options(&options);
    options.compaction = row->style;
    options.compaction_workers = row->workers;
    options.level0_stop = 8; /* so writes soon stall if compactions get stuck */
    must_ok(varve_open(tmpdir_path(&dir, "store"), &options, &db, NULL));
    struct writer writers[WRITERS];
    for (unsigned i = 0; i < WRITERS; i++) {
        writers[i] = (struct writer){.db = db, .number = i};
        must(pthread_create(&writers[i].thread, NULL, writer_run, &writers[i]) == 0);
    }

    /* During the first three quarters of the writes, a table is damaged after each twelfth. */
    const uint64_t all_writes = WRITERS * WRITER_WRITES;
    struct prng prng = prng_make(/* seed */ 3);
    for (uint64_t revision = 0; revision < all_writes * 3 / 4;) {
        revision = wait_for_revision(db, revision + all_writes / 12);
        const enum varve_status status = varve_discard_damaged(db, row->accepts_loss, NULL, NULL);
        ck_assert(status == VARVE_OK || status == VARVE_CORRUPT); /* it may find new damage */
        damage_a_table_on_disk(db, &prng);
    }
    for (unsigned i = 0; i < WRITERS; i++)
        must(pthread_join(writers[i].thread, NULL) == 0);

    for (unsigned i = 0; i < WRITERS; i++)
        expect_no_outdated_value(&writers[i], /* may_be_lost */ row->accepts_loss);
    ck_ok(varve_close(db));
    tmpdir_remove(&dir);
}
