/*
 * Tables that are partly or completely unreadable. Writes are never refused, the rest of the store
 * is compacted, and each read returns the correct value or reports the damage.
 */
#include <inttypes.h>
#include <pthread.h>
#include <stdio.h>
#include <string.h>

#include "budget.h"
#include "engine/core/core.h"
#include "engine/plan/units.h"
#include "fixture.h"
#include "must.h"
#include "suite.h"
#include "tmpdir.h"

#define KEYS 1500u
#define FLUSHES 40u

struct world {
    struct fixture store;
    struct model then;
    const struct varve_snapshot *snapshot; /* its expected content is `then` */
    bool fresh[KEYS];                      /* keys written since the damage */
    unsigned logged;                       /* number of log lines that report found damage */
    unsigned unreadable; /* number of log lines that report a temporary read failure */
};

static void log_count(void *context, enum varve_log_level level, const char *line)
{
    struct world *f = context;
    (void)level;
    f->logged += strstr(line, "reads of the affected keys fail") != NULL;
    f->unreadable += strstr(line, "fail until") != NULL;
}

static void world_init(struct world *f, uint64_t seed, enum varve_compaction style)
{
    *f = (struct world){0};
    fixture_prepare_with_seed(&f->store, seed);
    fixture_add_faults(&f->store);
    f->store.options.compaction = style;
    f->store.options.level0_stop = 6;
    f->store.options.level_multiplier = 3;
    f->store.options.log = log_count;
    f->store.options.log_context = f;
    fixture_open(&f->store);
}

static void world_deinit(struct world *f)
{
    varve_snapshot_release(f->store.db, f->snapshot);
    model_deinit(&f->then);
    fixture_deinit(&f->store);
}

static struct varve_slice key_of(unsigned number, char key[16])
{
    snprintf(key, 16, "key-%04u", number);
    return varve_slice_str(key);
}

/* Writes random keys and flushes. No write may be refused. */
static void write_and_flush(struct world *f, unsigned writes)
{
    uint8_t value[400];
    char text[16];
    uint64_t revision = 0;
    for (unsigned i = 0; i < writes; i++) {
        unsigned number = (unsigned)prng_below(&f->store.prng, KEYS);
        struct varve_slice key = key_of(number, text);
        f->fresh[number] = true;
        if (prng_chance(&f->store.prng, 25)) {
            ck_assert_int_eq(varve_delete(f->store.db, key, VARVE_SYNC_OFF, &revision), VARVE_OK);
            (void)model_delete(&f->store.model, key);
            continue;
        }
        prng_bytes(&f->store.prng, value, sizeof value);
        struct varve_slice bytes = varve_slice_of(value, prng_below(&f->store.prng, sizeof value));
        ck_assert_int_eq(varve_put(f->store.db, key, bytes, VARVE_SYNC_OFF, &revision), VARVE_OK);
        model_put(&f->store.model, key, bytes, revision);
    }
    rig_flush(f->store.db);
}

/* Checks the value of a key. Returns false if the key is damaged. */
static bool key_is_read(struct world *f, unsigned number, const struct varve_snapshot *snapshot,
                        const struct model *model)
{
    char text[16];
    struct varve_value value = {0};
    struct varve_slice key = key_of(number, text);
    const struct model_entry *entry = model_get(model, key);
    enum varve_status status = varve_get(f->store.db, key, snapshot, &value);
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
static void expect_salvage(struct world *f, bool backward)
{
    const struct varve_iterator_options options = {.skip_damaged = true};
    struct varve_iterator *it = NULL;
    char text[16];
    unsigned lost = 0;
    must_ok(varve_iterator_new(f->store.db, &options, &it));
    enum varve_status status =
        backward ? varve_iterator_seek_last(it) : varve_iterator_seek_first(it);
    for (unsigned k = 0; k < KEYS; k++) {
        struct varve_value value = {0};
        struct varve_slice key = key_of(backward ? KEYS - 1 - k : k, text);
        enum varve_status got = varve_get(f->store.db, key, NULL, &value);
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
static unsigned expect_reads(struct world *f)
{
    unsigned failed = 0;
    for (unsigned k = 0; k < KEYS; k++) {
        bool read = key_is_read(f, k, NULL, &f->store.model);
        ck_assert_msg(read || !f->fresh[k], "key %u is unreadable", k);
        failed += !read;
        if (f->snapshot != NULL)
            (void)key_is_read(f, k, f->snapshot, &f->then);
    }
    struct model scanned = {0};
    enum varve_status status = rig_try_read(f->store.db, NULL, &scanned);
    ck_assert(status == VARVE_OK || status == VARVE_CORRUPT || status == VARVE_IO);
    ck_assert(status != VARVE_OK || model_equal(&scanned, &f->store.model));
    for (size_t i = 0; i < scanned.count; i++)
        ck_assert_int_eq(
            varve_slice_compare(scanned.entries[i]->key, f->store.model.entries[i]->key), 0);
    model_deinit(&scanned);
    expect_salvage(f, false);
    expect_salvage(f, true);
    return failed;
}

static size_t quarantined_count(struct world *f)
{
    return f->store.db->versions.manifest.mu.state.version->quarantined_count;
}

/* A random table of the current version, of any level or only of level 0. */
static const struct table *pick_table(struct world *f, bool level0)
{
    const struct version *version = f->store.db->versions.manifest.mu.state.version;
    const struct table *picked = NULL;
    uint64_t seen = 0;
    for (size_t l = 0; l < (level0 ? 1 : VARVE_LEVELS_MAX); l++)
        for (size_t r = 0; r < version->levels[l].run_count; r++)
            for (size_t t = 0; t < version->levels[l].runs[r].table_count; t++)
                if (prng_below(&f->store.prng, ++seen) == 0)
                    picked = version->levels[l].runs[r].tables[t];
    ck_assert_ptr_nonnull(picked);
    return picked;
}

static void fill(struct world *f)
{
    uint64_t rounds = prng_between(&f->store.prng, 8, 25);
    for (uint64_t i = 0; i < rounds; i++)
        write_and_flush(f, 150);
    must_ok(varve_snapshot_acquire(f->store.db, &f->snapshot));
    model_clone(&f->store.model, &f->then);
    write_and_flush(f, 20);
    memset(f->fresh, 0, sizeof f->fresh);
}

/* Flushes far more runs than level 0 can hold, and checks that compactions keep up. */
static void flush_many_times(struct world *f)
{
    for (unsigned i = 0; i < FLUSHES; i++)
        write_and_flush(f, 30);
    rig_run_jobs(f->store.db);
    ck_assert_uint_le(atomic_load(&f->store.db->core.figures.level0_runs),
                      f->store.options.level0_trigger + quarantined_count(f));
}

/*
 * Abandons the store and opens it again. Returns false if the open fails, as it may if the footer
 * of a table is damaged.
 */
static bool try_reopen(struct world *f)
{
    varve_snapshot_release(f->store.db, f->snapshot);
    f->snapshot = NULL;
    db_abandon(f->store.db);
    f->store.db = NULL;
    return rig_try_open(f->store.env, &f->store.options, &f->store.db, NULL) == VARVE_OK;
}

static void expect_manual_compaction(struct world *f)
{
    enum varve_status status = varve_compact(f->store.db, true);
    ck_assert_int_eq(status, quarantined_count(f) > 0 ? VARVE_CORRUPT : VARVE_OK);
}

/* Changes a byte of a table or removes its file. */
static void damage(struct world *f)
{
    char path[FILENAME_BYTES_MAX];
    const struct table *table = pick_table(f, prng_chance(&f->store.prng, 50));
    uint64_t offset = prng_below(&f->store.prng, table->meta.file_bytes);
    must_ok(filename_path(path, RIG_STORE, FILE_TABLE, table->meta.file_id));
    if (prng_chance(&f->store.prng, 10))
        (void)!env_remove(crash_env_env(f->store.crash), path); /* may be removed already */
    else
        (void)crash_env_flip_byte(f->store.crash, path, offset, 4);
}

/*
 * Damages some tables, then continues to write, read, compact and reopen. Returns true if a table
 * was quarantined during the first series of flushes and reads.
 */
static bool live_with_damage(uint64_t seed, enum varve_compaction style)
{
    struct world f;
    world_init(&f, seed, style);
    fill(&f);
    for (uint64_t count = prng_between(&f.store.prng, 1, 3); count > 0; count--)
        damage(&f);
    flush_many_times(&f);
    (void)expect_reads(&f);
    bool found = quarantined_count(&f) > 0;
    ck_assert_uint_eq(f.logged, quarantined_count(&f));
    if (prng_chance(&f.store.prng, 50))
        expect_manual_compaction(&f);
    if (try_reopen(&f)) {
        ck_assert(!found || quarantined_count(&f) > 0);
        flush_many_times(&f);
        (void)expect_reads(&f);
        expect_manual_compaction(&f);
        (void)expect_reads(&f);
    }
    world_deinit(&f);
    return found;
}

SERIAL_TEST_EACH(test_any_damage, style, compaction_styles)
{
    uint64_t seed = number_from_environment("VARVE_SEED", 5), count = budget_choose(3, 12, 3000);
    unsigned found = 0;
    for (uint64_t i = 0; i < count; i++)
        found += live_with_damage(seed + i, style->compaction);
    printf("%u of %" PRIu64 " stores had damage that a compaction found\n", found, count);
    ck_assert_uint_gt(found, count / 4);
}

/* One block is damaged: its keys cannot be read, all others can. */
SERIAL_TEST_EACH(test_one_block, style, compaction_styles)
{
    struct world f;
    char path[FILENAME_BYTES_MAX];
    world_init(&f, 1, style->compaction);
    fill(&f);
    const struct table *table = pick_table(&f, true);
    must_ok(filename_path(path, RIG_STORE, FILE_TABLE, table->meta.file_id));
    ck_assert(crash_env_flip_byte(f.store.crash, path, SSTABLE_HEADER_BYTES + 10, 1));
    flush_many_times(&f);
    ck_assert_uint_eq(quarantined_count(&f), 1);
    ck_assert_uint_lt(expect_reads(&f), 20);
    world_deinit(&f);
}

static void remove_tables(struct world *f)
{
    char path[FILENAME_BYTES_MAX];
    (void)expect_reads(f); /* opens all tables */
    for (unsigned i = 0; i < 5; i++) {
        must_ok(filename_path(path, RIG_STORE, FILE_TABLE, pick_table(f, i == 0)->meta.file_id));
        (void)!env_remove(crash_env_env(f->store.crash), path); /* may be removed already */
    }
}

/*
 * Table files are deleted from under an open store. The store rewrites them from its open
 * descriptors, at the latest when it closes.
 */
SERIAL_TEST_EACH(test_removed_tables, style, compaction_styles)
{
    struct world f;
    world_init(&f, 1, style->compaction);
    fill(&f);
    remove_tables(&f);
    rig_run_idle_work(f.store.db);
    ck_assert_uint_eq(quarantined_count(&f), 0);
    ck_assert(try_reopen(&f));
    write_and_flush(&f, 20);
    remove_tables(&f);
    ck_assert_int_eq(varve_close(f.store.db), VARVE_OK);
    f.store.db = rig_open(f.store.env, &f.store.options);
    ck_assert_uint_eq(expect_reads(&f), 0);
    world_deinit(&f);
}

/* Reads find damage that no compaction would read. The table is quarantined soon after. */
static void find_by_reading(enum varve_compaction style, bool scans)
{
    struct world f;
    char path[FILENAME_BYTES_MAX];
    struct model scanned = {0};
    world_init(&f, 1, style);
    fill(&f);
    rig_compact_fully(f.store.db);
    rig_run_jobs(f.store.db);
    const struct table *table = pick_table(&f, false);
    must_ok(filename_path(path, RIG_STORE, FILE_TABLE, table->meta.file_id));
    ck_assert(crash_env_flip_byte(f.store.crash, path, SSTABLE_HEADER_BYTES + 10, 1));
    if (scans)
        ck_assert_int_eq(rig_try_read(f.store.db, NULL, &scanned), VARVE_CORRUPT);
    else
        ck_assert_uint_gt(expect_reads(&f), 0);
    rig_run_jobs(f.store.db);
    ck_assert_uint_eq(quarantined_count(&f), 1);
    ck_assert_uint_eq(f.logged, 1);
    (void)expect_reads(&f); /* known damage is not reported again */
    rig_run_jobs(f.store.db);
    ck_assert_uint_eq(f.logged, 1);
    model_deinit(&scanned);
    world_deinit(&f);
}

SERIAL_TEST_EACH(test_found_by_reads, style, compaction_styles)
{
    find_by_reading(style->compaction, false);
    find_by_reading(style->compaction, true);
}

/* The filter is damaged: nothing is lost, and the next compaction makes a new one. */
SERIAL_TEST_EACH(test_filter, style, compaction_styles)
{
    struct world f;
    char path[FILENAME_BYTES_MAX];
    struct sstable_footer footer = {0};
    struct env_file *file = NULL;
    world_init(&f, 1, style->compaction);
    fill(&f);
    const struct table *table = pick_table(&f, true);
    must_ok(filename_path(path, RIG_STORE, FILE_TABLE, table->meta.file_id));
    must_ok(env_open(crash_env_env(f.store.crash), path, ENV_OPEN_READ, &file));
    must_ok(sstable_footer_read(file, path, table->meta.file_id, table->meta.file_bytes, &footer,
                                NULL));
    must_ok(env_file_close(file));
    ck_assert(crash_env_flip_byte(f.store.crash, path, footer.filter.offset + 3, 1));
    ck_assert_uint_eq(expect_reads(&f), 0);
    rig_compact_fully(f.store.db);
    ck_assert_uint_eq(quarantined_count(&f), 0);
    ck_assert_uint_eq(expect_reads(&f), 0);
    world_deinit(&f);
}

/* Reads of a table fail for a while, and then succeed again. */
SERIAL_TEST_EACH(test_reads_that_fail_for_a_while, style, compaction_styles)
{
    struct world f;
    char name[32];
    world_init(&f, 1, style->compaction);
    fill(&f);
    struct table *table =
        f.store.db->versions.manifest.mu.state.version->levels[0].runs[0].tables[0];
    snprintf(name, sizeof name, "%06" PRIu64 ".sst", table->meta.file_id);
    const struct fault_rule rule = {.operations = FAULT_READ,
                                    .pattern = name,
                                    .nth_call = 1,
                                    .is_permanent = true,
                                    .status = VARVE_IO};
    fault_env_set_rule(f.store.fault, &rule);
    ck_assert_int_eq(varve_compact(f.store.db, true), VARVE_IO);
    ck_assert_uint_eq(f.unreadable, 1);
    ck_assert_uint_eq(quarantined_count(&f), 0);
    ck_assert_int_eq(core_state(&f.store.db->core), VARVE_STATE_OK);
    fault_env_set_rule(f.store.fault, NULL);
    rig_compact_fully(f.store.db);
    ck_assert_uint_eq(expect_reads(&f), 0);

    /*
     * Read failures that last more than ten seconds count as damage. The test backdates the first
     * failure instead of waiting.
     */
    write_and_flush(&f, 30);
    table = f.store.db->versions.manifest.mu.state.version->levels[0].runs[0].tables[0];
    snprintf(name, sizeof name, "%06" PRIu64 ".sst", table->meta.file_id);
    fault_env_set_rule(f.store.fault, &rule);
    atomic_store(&table->unreadable_since_us, 1);
    ck_assert_int_eq(varve_compact(f.store.db, true), VARVE_CORRUPT);
    ck_assert_uint_eq(quarantined_count(&f), 1);
    flush_many_times(&f);
    ck_assert_int_eq(varve_compact(f.store.db, true), VARVE_CORRUPT);
    fault_env_set_rule(f.store.fault, NULL);
    ck_assert_uint_eq(expect_reads(&f), 0);
    ck_assert_uint_eq(quarantined_count(&f), 1);

    /* Now the table is readable again, and a manual compaction detects that. */
    rig_compact_fully(f.store.db);
    ck_assert_uint_eq(quarantined_count(&f), 0);
    ck_assert_uint_eq(expect_reads(&f), 0);
    flush_many_times(&f);
    ck_assert_uint_eq(expect_reads(&f), 0);
    world_deinit(&f);
}

/* A good file replaces the damaged one by a rename, before or after the quarantine. The cache still
 * has the damaged file open. */
SERIAL_TEST_LOOP(test_file_put_back_by_rename, 0, 2)
{
    const bool is_quarantined = _i == 1;
    struct world f;
    struct buf good = {0};
    char path[FILENAME_BYTES_MAX];
    world_init(&f, 1, VARVE_COMPACTION_TIERED);
    fill(&f);
    rig_compact_fully(f.store.db);
    must_ok(filename_path(path, RIG_STORE, FILE_TABLE, pick_table(&f, false)->meta.file_id));
    must_ok(env_read_file(crash_env_env(f.store.crash), path, 1 << 20, &good));
    ck_assert(crash_env_flip_byte(f.store.crash, path, SSTABLE_HEADER_BYTES + 10, 1));
    ck_assert_uint_gt(expect_reads(&f), 0);
    if (is_quarantined)
        rig_run_jobs(f.store.db);
    ck_assert_uint_eq(quarantined_count(&f), is_quarantined);

    must_ok(env_replace_file(crash_env_env(f.store.crash), RIG_STORE, path, buf_slice(&good)));
    if (is_quarantined)
        rig_compact_fully(f.store.db);
    rig_run_jobs(f.store.db);
    ck_assert_uint_eq(quarantined_count(&f), 0);
    ck_assert_uint_eq(expect_reads(&f), 0);
    flush_many_times(&f);
    rig_compact_fully(f.store.db);
    buf_deinit(&good);
    world_deinit(&f);
}

static void loss_sum(void *context, const struct varve_loss *loss)
{
    struct varve_loss *sum = context;
    sum->table++;
    sum->keys_deleted += loss->keys_deleted;
}

enum harm { HARM_BLOCK, HARM_INDEX, HARM_FILE, HARMS };

/* Damages a table that overwrites or deletes all keys of an older one, and quarantines it. */
static uint64_t newer_table_damage(struct world *f, enum harm harm)
{
    char path[FILENAME_BYTES_MAX], text[16];
    for (unsigned k = 0; k < 300; k++)
        rig_put(f->store.db, (const char *)key_of(k, text).data, "old", VARVE_SYNC_OFF);
    rig_compact_fully(f->store.db);
    for (unsigned k = 0; k < 300; k++) {
        uint64_t revision = 0;
        const struct varve_slice key = key_of(k, text), value = varve_slice_str("new value");
        ck_ok(k % 2 == 0 ? varve_put(f->store.db, key, value, VARVE_SYNC_OFF, &revision)
                         : varve_delete(f->store.db, key, VARVE_SYNC_OFF, NULL));
        if (k % 2 == 0)
            model_put(&f->store.model, key, value, revision);
    }
    rig_flush(f->store.db);
    const struct table *table = pick_table(f, true);
    const uint64_t id = table->meta.file_id;
    must_ok(filename_path(path, RIG_STORE, FILE_TABLE, id));
    if (harm == HARM_FILE)
        must_ok(env_remove(crash_env_env(f->store.crash), path));
    else
        ck_assert(crash_env_flip_byte(f->store.crash, path,
                                      harm == HARM_BLOCK ? 1500 : table->meta.file_bytes - 30, 1));
    (void)expect_reads(f);
    rig_run_jobs(f->store.db);
    ck_assert_uint_eq(quarantined_count(f), 1);
    return id;
}

/* Exactly the keys that could not be read are absent, and the report lists them. */
SERIAL_TEST_LOOP(test_discarding, 0, HARMS)
{
    struct world f;
    struct varve_loss preview = {0}, lost = {0};
    struct buf report = {0};
    char path[FILENAME_BYTES_MAX], text[16];
    world_init(&f, 1, VARVE_COMPACTION_TIERED);
    const uint64_t id = newer_table_damage(&f, (enum harm)_i);
    bool is_lost[300] = {false};
    uint64_t lost_count = 0;
    for (unsigned k = 0; k < 300 && _i != HARM_INDEX; k++) {
        is_lost[k] = !key_is_read(&f, k, NULL, &f.store.model);
        lost_count += is_lost[k];
    }
    ck_assert(_i != HARM_BLOCK || (lost_count > 0 && lost_count < 150));

    const uint64_t operations = crash_env_operations(f.store.crash);
    ck_ok(varve_discard_damaged(f.store.db, false, loss_sum, &preview));
    ck_assert_uint_eq(crash_env_operations(f.store.crash), operations);
    ck_ok(varve_discard_damaged(f.store.db, true, loss_sum, &lost));
    ck_assert_uint_eq(lost.table, _i != HARM_INDEX);
    ck_assert_uint_eq(lost.keys_deleted, lost_count);
    ck_assert_uint_eq(preview.keys_deleted, lost_count);
    ck_assert_uint_eq(quarantined_count(&f), 0);

    snprintf(path, sizeof path, RIG_STORE "/lost/discarded-%06" PRIu64 ".txt", id);
    if (lost_count > 0)
        must_ok(env_read_file(crash_env_env(f.store.crash), path, 1 << 20, &report));
    must_ok(buf_append_byte(&report, 0));
    for (unsigned k = 0; k < 300; k++) {
        snprintf(path, sizeof path, "deleted: \"%s\"", (const char *)key_of(k, text).data);
        ck_assert((strstr((const char *)report.data, path) != NULL) == is_lost[k]);
        if (is_lost[k])
            (void)model_delete(&f.store.model, key_of(k, text));
    }
    rig_expect_model(f.store.db, &f.store.model);
    ck_ok(varve_backup_create(f.store.db, "/backup", 0, NULL, NULL));
    ck_assert(try_reopen(&f));
    rig_compact_fully(f.store.db);
    rig_expect_model(f.store.db, &f.store.model);
    buf_deinit(&report);
    world_deinit(&f);
}

/* The newest entry of a key is in the damaged block, and an older one, which a snapshot has kept,
 * in the next block. */
SERIAL_TEST(test_discarding_a_key_that_spans_blocks)
{
    struct world f;
    char path[FILENAME_BYTES_MAX], value[2000] = "";
    world_init(&f, 1, VARVE_COMPACTION_TIERED);
    memset(value, 'v', sizeof value - 1);
    rig_put(f.store.db, "key", value, VARVE_SYNC_OFF);
    must_ok(varve_snapshot_acquire(f.store.db, &f.snapshot));
    rig_put(f.store.db, "key", value + 1, VARVE_SYNC_OFF);
    rig_put(f.store.db, "later", "value", VARVE_SYNC_OFF);
    rig_flush(f.store.db);
    must_ok(filename_path(path, RIG_STORE, FILE_TABLE, pick_table(&f, true)->meta.file_id));
    ck_assert(crash_env_flip_byte(f.store.crash, path, SSTABLE_HEADER_BYTES + 10, 1));
    ck_status(varve_get(f.store.db, varve_slice_str("key"), NULL, &(struct varve_value){0}),
              VARVE_CORRUPT);
    rig_run_jobs(f.store.db);
    ck_ok(varve_discard_damaged(f.store.db, true, NULL, NULL));
    rig_expect_absent(f.store.db, "key");
    rig_expect_value(f.store.db, "later", "value");
    world_deinit(&f);
}

/* After a power cut at any step, the table is still in quarantine, or gone with a report. */
SERIAL_TEST(test_power_cut_while_discarding)
{
    enum varve_status status = VARVE_IO;
    for (uint64_t k = 0; status != VARVE_OK; k++) {
        struct world f;
        struct varve_loss lost = {0};
        struct env_file_info info = {0};
        char path[FILENAME_BYTES_MAX];
        world_init(&f, k, VARVE_COMPACTION_TIERED);
        const uint64_t id = newer_table_damage(&f, HARM_BLOCK);
        crash_env_cut_power_after(f.store.crash, crash_env_operations(f.store.crash) + k);
        status = varve_discard_damaged(f.store.db, true, loss_sum, &lost);
        struct crash_env *image =
            crash_env_copy_after_power_cut(f.store.crash, k, CRASH_LOSE_SOME_UNSYNCED);
        struct varve_db *db = rig_open(crash_env_env(image), &f.store.options);
        snprintf(path, sizeof path, RIG_STORE "/lost/discarded-%06" PRIu64 ".txt", id);
        ck_assert(rig_stats(db).tables_damaged == 0 || status != VARVE_OK);
        if (rig_stats(db).tables_damaged == 0)
            ck_ok(env_info(crash_env_env(image), path, &info));
        ck_ok(varve_discard_damaged(db, true, loss_sum, &lost));
        struct model found = {0};
        ck_ok(rig_try_read(db, NULL, &found));
        for (size_t i = 0; i < found.count; i++)
            ck_assert_int_eq(found.entries[i]->value.data[0], 'n');
        model_deinit(&found);
        db_abandon(db);
        crash_env_free(image);
        world_deinit(&f);
    }
}

/*
 * Fails each open of an input or output table during a compaction, one at a time. The inputs are
 * kept, and the next compaction succeeds without duplicate entries.
 */
SERIAL_TEST_EACH(test_opens_that_fail, style, compaction_styles)
{
    static const enum varve_status failures[] = {VARVE_NO_SPACE, VARVE_NO_FILES, VARVE_NO_MEMORY};
    struct world f;
    struct fault_rule rule = {.operations = FAULT_OPEN, .pattern = "*.sst", .nth_call = 1};
    world_init(&f, 1, style->compaction);
    for (size_t i = 0; i < sizeof failures / sizeof failures[0]; i++) {
        rule.status = failures[i];
        rule.nth_call = 1;
        for (bool failed = true; failed; rule.nth_call++) {
            write_and_flush(&f, 30);
            write_and_flush(&f, 30);
            fault_env_set_rule(f.store.fault, &rule);
            enum varve_status status = varve_compact(f.store.db, true);
            failed = fault_env_selected_calls(f.store.fault) > 0;
            ck_assert(status == VARVE_OK || failed);
            fault_env_set_rule(f.store.fault, NULL);
            rig_compact_fully(f.store.db);
            ck_assert_uint_eq(expect_reads(&f), 0);
        }
        ck_assert_uint_gt(rule.nth_call, 3);
    }
    world_deinit(&f);
}

/*
 * Makes a store with one table by putting "key" `commits` times and flushing. Writes the path of
 * the table to `ret_path`.
 */
static void make_small_store(const struct tmpdir *dir, const char *name, const char *value,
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

/*
 * A table file is replaced by one from another store, with the same file number and size. Both
 * varve_verify and a get must report damage.
 */
SERIAL_TEST(test_table_of_another_store)
{
    struct tmpdir dir;
    char ours[FILENAME_BYTES_MAX], theirs[FILENAME_BYTES_MAX];
    struct varve_db *db = NULL;
    struct varve_value value = {0};
    struct varve_verify_report report = {0};
    struct varve_error error = {0};
    tmpdir_make(&dir);
    make_small_store(&dir, "ours", "this", 1, ours);
    make_small_store(&dir, "theirs", "that", 2, theirs);
    ck_assert_str_eq(strrchr(ours, '/'), strrchr(theirs, '/'));
    ck_assert_int_eq(rename(theirs, ours), 0);
    ck_assert_int_eq(varve_verify(tmpdir_path(&dir, "ours"), NULL, NULL, &report, &error),
                     VARVE_CORRUPT);
    ck_assert_ptr_nonnull(strstr(error.text, "another store"));
    must_ok(varve_open(tmpdir_path(&dir, "ours"), NULL, &db, NULL));
    ck_assert_int_eq(varve_get(db, varve_slice_str("key"), NULL, &value), VARVE_CORRUPT);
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

/*
 * Overwrites a random byte of a table in level 0 or 6. Does nothing if the chosen level is empty.
 */
static void damage_file(struct varve_db *db, struct prng *prng)
{
    char path[FILENAME_BYTES_MAX];
    uint64_t sequence = 0;
    struct read_state *read_state = read_state_slot_acquire(&db->versions.read_state, &sequence);
    const struct level *level = &read_state->version->levels[prng_chance(prng, 50) ? 0 : 6];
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

static void expect_writer(const struct writer *writer, bool may_be_lost)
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

TEST_LOOP(test_damage_under_load, 0, 4)
{
    if (!budget_includes(_i))
        return;
    const bool discard_damaged = _i >= 2;
    struct tmpdir dir;
    struct varve_options options;
    struct writer writers[WRITERS] = {0};
    struct prng prng = prng_make(3);
    struct varve_db *db = NULL;
    tmpdir_make(&dir);
    rig_options(&options);
    options.compaction = compaction_styles[_i % 2].compaction;
    options.level0_stop = 8;
    must_ok(varve_open(tmpdir_path(&dir, "store"), &options, &db, NULL));
    for (unsigned i = 0; i < WRITERS; i++) {
        writers[i].db = db;
        writers[i].number = i;
        must(pthread_create(&writers[i].thread, NULL, writer_run, &writers[i]) == 0);
    }
    for (uint64_t done = 0; done < WRITERS * WRITER_WRITES * 3 / 4;) {
        uint64_t before = done;
        for (; done < before + WRITER_WRITES / 4;
             done = atomic_load(&db->versions.read_state.visible))
            sleep_us(100);
        const enum varve_status status = varve_discard_damaged(db, discard_damaged, NULL, NULL);
        ck_assert(status == VARVE_OK || status == VARVE_CORRUPT);
        damage_file(db, &prng);
    }
    for (unsigned i = 0; i < WRITERS; i++)
        must(pthread_join(writers[i].thread, NULL) == 0);
    for (unsigned i = 0; i < WRITERS; i++)
        expect_writer(&writers[i], discard_damaged);
    ck_assert_int_eq(varve_close(db), VARVE_OK);
    tmpdir_remove(&dir);
}
