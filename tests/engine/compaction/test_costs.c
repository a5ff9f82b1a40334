/*
 * What compactions and the search for garbage may cost. They rewrite nothing needlessly, leave few
 * files, back off when they fail, and keep a busy store within its disk.
 */
#include <stdio.h>

#include "base/hash.h"
#include "base/minmax.h"
#include "budget.h"
#include "engine/compaction/garbage_probe.h"
#include "garbage_rig.h"
#include "suite.h"
#include "workloads.h"

/*
 * No needless rewrites.
 */

static uint64_t run_count(struct fixture *f)
{
    const struct varve_stats stats = rig_stats(f->db);
    uint64_t runs = 0;
    for (size_t l = 0; l < VARVE_LEVELS_MAX; l++)
        runs += stats.levels[l].runs;
    return runs;
}

static const struct queue_store {
    const char *name;
    enum varve_compaction style;
    bool has_other_data;
} queue_stores[] = {
    {"tiered, beside other data", VARVE_COMPACTION_TIERED, .has_other_data = true},
    {"leveled, beside other data", VARVE_COMPACTION_LEVELED, .has_other_data = true},
    {"tiered, in an empty store", VARVE_COMPACTION_TIERED, .has_other_data = false},
    {"leveled, in an empty store", VARVE_COMPACTION_LEVELED, .has_other_data = false},
};

/* In a tiny store, each delete makes a large share of the tables garbage. Flushing for that would
 * write a file for every few jobs of the queue. */
TEST_EACH(queue_with_one_job_a_second_causes_no_flush_or_compaction, store, queue_stores)
{
    struct workload queue = {WORKLOAD_QUEUE, .prefix = 'j', .value_bytes = 100, .capacity = 3};
    struct fixture f;
    open_store(&f, store->style);
    reopen_with_large_memtables(&f);
    struct workload_client client = {.db = f.db, .prng = prng_make(1)};
    if (store->has_other_data)
        put_all_keys(&f);
    workload_step(&queue, &client);
    rig_compact_fully(f.db);
    const struct varve_stats before = rig_stats(f.db);

    for (unsigned second = 0; second < 200; second++) {
        workload_step(&queue, &client);
        fixture_pass_seconds(&f, 1);
    }

    ck_assert_uint_eq(rig_stats(f.db).flushes, before.flushes);
    ck_assert_uint_eq(rig_stats(f.db).compactions, before.compactions);
    fixture_close_and_deinit(&f);
}

static const struct shape {
    const char *name;
    enum varve_compaction style;
    size_t max_levels;
} shapes[] = {
    {"tiered", VARVE_COMPACTION_TIERED, VARVE_LEVELS_MAX},
    {"leveled", VARVE_COMPACTION_LEVELED, VARVE_LEVELS_MAX},
    {"tiered, without a tier below level 0", VARVE_COMPACTION_TIERED, .max_levels = 2},
};

/* Each restart flushes a tiny run whose two keys span the whole store. Compactions are triggered by
 * the number of runs, but must merge such runs only with each other. */
TEST_EACH(sixty_restarts_together_rewrite_less_than_the_store_once, shape, shapes)
{
    struct fixture f;
    open_store(&f, shape->style);
    f.options.max_levels = shape->max_levels;
    reopen_with_large_memtables(&f);
    put_all_keys(&f);
    rig_compact_fully(f.db);
    const uint64_t store_bytes = table_bytes(&f);

    uint64_t rewritten_bytes = 0;
    for (unsigned restart = 0; restart < 60; restart++) {
        put_key(&f, restart);
        put_key(&f, KEYS - 1 - restart);
        reopen_with_large_memtables(&f);
        fixture_pass_seconds(&f, 30);                                /* the store comes to rest */
        rewritten_bytes += rig_stats(f.db).compaction_bytes_written; /* since this open */
    }

    ck_assert_uint_lt(rewritten_bytes, store_bytes);
    fixture_close_and_deinit(&f);
}

/* In a block of equal values, any one of them compresses to nearly the size of the whole block. An
 * estimate that measured only the deleted ones would take 5 % of garbage for most of the table. */
TEST(few_deletes_among_equal_values_cause_no_rewrite)
{
    char value[400];
    for (size_t i = 0; i < sizeof value; i++)
        value[i] = (char)hash_mix(i);
    struct fixture f;
    open_store(&f, VARVE_COMPACTION_TIERED);
    f.options.block_bytes = 8192; /* about twenty values */
    reopen_with_large_memtables(&f);
    for (unsigned i = 0; i < KEYS; i++)
        must_ok(varve_put(f.db, rig_key_slice(i), varve_slice_of(value, sizeof value),
                          VARVE_SYNC_OFF, NULL));
    rig_compact_fully(f.db);

    for (unsigned i = 0; i < KEYS; i += 20)
        delete_key(&f, i);

    pass_seconds_and_expect_no_compaction(&f, TIME_TO_CLEAN_UP_S);
    fixture_close_and_deinit(&f);
}

/* Samples and rewrites look up the keys of tombstones, which may lie far apart. */
TEST(lookups_of_distant_keys_do_not_read_the_large_values_between_them)
{
    enum { COUNT = 1000, DISTANCE = 50 };
    static const uint8_t value[4000]; /* it fills a data block, but gets no value block */
    struct fixture f;
    struct key_probe probe = {0};
    fixture_prepare(&f);
    fixture_add_faults(&f);
    f.options.memtable_bytes = MIB(16);
    fixture_open(&f);
    for (unsigned i = 0; i < COUNT; i++)
        must_ok(varve_put(f.db, rig_key_slice(i), varve_slice_of(value, sizeof value),
                          VARVE_SYNC_OFF, NULL));
    rig_flush(f.db);
    const struct run *run = &f.db->versions.manifest.mu.state.version->levels[0].runs[0];
    must_ok(run_iterator_new(f.db->tables, run, /* fill */ false, &probe.iterator));
    const uint64_t read_before = fault_env_read_bytes(f.fault);

    for (unsigned i = 0; i < COUNT; i += DISTANCE) {
        must_ok(key_probe_find(&probe, rig_key_slice(i), ENTRY_SEQUENCE_MAX));
        ck_assert(probe.found);
    }

    /* A lookup steps over three values and then seeks, so it reads four or five of each fifty. A
     * fifth of all values leaves a margin of two. */
    ck_assert_uint_lt(fault_env_read_bytes(f.fault) - read_before, COUNT * sizeof value / 5);
    key_probe_deinit(&probe);
    fixture_close_and_deinit(&f);
}

/*
 * Few files, and small compactions.
 */

/* Backups or restarts of an append-only store flush tiny tables that overlap nothing. If those were
 * only moved down, each would stay a file forever. */
TEST_EACH(hundreds_of_tiny_flushes_of_ascending_keys_leave_few_files, style, compaction_styles)
{
    struct fixture f;
    open_store(&f, style->compaction);
    f.options.compression = f.options.compression_bottom; /* so that tables could be moved */
    f.options.table_bytes = ONE_TABLE_PER_RUN;
    reopen_with_large_memtables(&f);

    for (unsigned i = 0; i < 200; i++) {
        put_key(&f, i);
        rig_flush(f.db);
        rig_run_jobs(f.db);
    }

    /* Level 0 may have two runs below its trigger of three. Two more files are slack. */
    ck_assert_uint_lt(rig_stats(f.db).tables, 5);
    fixture_close_and_deinit(&f);
}

/* A log of eighty tables is deleted from its beginning, but one event in a hundred stays. Each
 * table is rewritten by itself, so its survivors would be left in a tiny file. */
TEST_EACH(few_survivors_of_many_tables_are_merged_into_fewer_files, style, compaction_styles)
{
    const unsigned events = 8 * KEYS, events_per_table = 300, survivors = events / 100;
    struct fixture f;
    open_store(&f, style->compaction);
    for (unsigned i = 0; i < events; i++)
        put_key(&f, i);
    rig_compact_fully(f.db);
    const uint64_t tables_before = rig_stats(f.db).tables;

    for (unsigned i = 0; i < events; i++) {
        if (i % 100 != 0)
            delete_key(&f, i);
        if ((i + 1) % events_per_table == 0)
            fixture_pass_seconds(&f, 30); /* the store comes to rest, and rewrites that table */
    }

    const unsigned slack_keys = 50; /* small files have much overhead */
    expect_little_more_space_than_for(&f, survivors + slack_keys);
    expect_rewriting_has_ended(&f);
    /* Two neighbors are merged below 4 KiB, so 52 KiB of survivors leave at most 26 files. */
    ck_assert_uint_lt(rig_stats(f.db).tables, tables_before / 3);
    fixture_close_and_deinit(&f);
}

/* Raises the `uint64_t` at `context` to the bytes that a compaction has read, by its log line. */
static void note_largest_compaction(void *context, enum varve_log_level level, const char *line)
{
    uint64_t *most_bytes = context;
    unsigned long long bytes = 0;
    if (sscanf(line, "compacted %*[^:]: %llu bytes read", &bytes) == 1)
        *most_bytes = max_u64(*most_bytes, bytes);
}

/* A compaction takes tables that overlap each other, and needs as much free space as it reads. A
 * table with the first and the last key overlaps all, so it has to be split first. */
TEST(tiny_table_that_spans_all_keys_causes_no_compaction_of_the_whole_store)
{
    const unsigned keys = 10 * KEYS; /* a hundred tables */
    struct fixture f;
    uint64_t largest_compaction_bytes = 0;
    open_store(&f, VARVE_COMPACTION_TIERED);
    for (unsigned i = 0; i < keys; i++)
        put_key(&f, i);
    rig_compact_fully(f.db);
    const uint64_t store_bytes = table_bytes(&f);
    f.options.log = note_largest_compaction;
    f.options.log_context = &largest_compaction_bytes;
    /* Three runs of a level become one of the next. So 27 tiny runs reach level 3, where the writes
     * below add too few runs to have them merged. */
    for (unsigned restart = 0; restart < 27; restart++) {
        put_key(&f, 0);
        put_key(&f, keys - 1);
        fixture_close(&f);
        fixture_open(&f);
    }

    for (unsigned i = 0; i < keys / 2; i++) { /* twice what the tiers may hold */
        put_key(&f, (unsigned)prng_below(&f.prng, keys));
        rig_run_jobs(f.db);
    }

    /* The tiers have been merged into the last level, but never all at once. */
    const struct varve_stats stats = rig_stats(f.db);
    ck_assert_uint_gt(stats.compactions_by_level[VARVE_LEVELS_MAX - 1][COMPACTION_SHARE].count, 0);
    ck_assert_uint_gt(largest_compaction_bytes, 0);
    ck_assert_uint_lt(largest_compaction_bytes, store_bytes / 2);
    fixture_close_and_deinit(&f);
}

/*
 * Manual compactions.
 */

#define LARGE_STORE_KEYS (10 * KEYS) /* a hundred tables */

/* Opens a large store in which `overwrites` random keys have newer entries above the deepest level.
 */
static void open_large_store(struct fixture *f, enum varve_compaction style, unsigned overwrites)
{
    open_store(f, style);
    for (unsigned i = 0; i < LARGE_STORE_KEYS; i++)
        put_key(f, i);
    rig_compact_fully(f->db);
    for (unsigned i = 0; i < overwrites; i++) {
        put_key(f, (unsigned)prng_below(&f->prng, LARGE_STORE_KEYS));
        rig_run_jobs(f->db);
    }
}

/* A seventh of the keys fills several tiers, but not their share of a quarter. If each tier went to
 * the last level by itself, that would be rewritten at least twice. */
TEST_EACH(full_compaction_rewrites_the_store_about_once, style, compaction_styles)
{
    struct fixture f;
    open_large_store(&f, style->compaction, /* overwrites */ LARGE_STORE_KEYS / 7);
    const struct varve_stats before = rig_stats(f.db);

    rig_compact_fully(f.db);

    const uint64_t written =
        rig_stats(f.db).compaction_bytes_written - before.compaction_bytes_written;
    ck_assert_uint_lt(written, before.table_bytes * 3 / 2);
    ck_assert_uint_eq(run_count(&f), 1);
    fixture_close_and_deinit(&f);
}

static const struct scattering {
    const char *name;
    enum varve_compaction style;
    unsigned overwrites;
} scatterings[] = {
    {"tiered, one table spans the store", VARVE_COMPACTION_TIERED, .overwrites = 100},
    {"leveled, one table spans the store", VARVE_COMPACTION_LEVELED, .overwrites = 100},
    {"tiered, several levels", VARVE_COMPACTION_TIERED, .overwrites = LARGE_STORE_KEYS / 7},
    {"leveled, several levels", VARVE_COMPACTION_LEVELED, .overwrites = LARGE_STORE_KEYS / 7},
};

/* The tables with these keys also have others, all over the store. They must not draw in the tables
 * under those. What remains is level 0, and a table or two of each run. */
TEST_EACH(compaction_of_ten_keys_rewrites_few_tables, scattering, scatterings)
{
    const unsigned first = LARGE_STORE_KEYS / 2, end = first + 10;
    struct fixture f;
    open_large_store(&f, scattering->style, scattering->overwrites);
    delete_keys(&f, first, end);
    const uint64_t before = rig_stats(f.db).compaction_bytes_written;

    ck_ok(varve_compact_range(f.db, rig_key_slice(first), rig_key_slice(end), /* wait */ true));

    ck_assert_uint_lt(rig_stats(f.db).compaction_bytes_written - before,
                      12 * f.options.table_bytes);
    rig_expect_absent(f.db, rig_key(first));
    fixture_close_and_deinit(&f);
}

/*
 * Failures.
 */

/* Puts thirty values of 200,000 bytes, and overwrites every second one with a small value. That
 * makes 45 % of the tables garbage, which no ordinary compaction removes. */
static void make_garbage_that_only_a_sample_finds(struct fixture *f)
{
    static uint8_t large[200000];
    put_all_keys(f);
    fill_randomly(f, large, sizeof large);
    for (unsigned i = 0; i < KEYS; i += 100)
        must_ok(varve_put(f->db, rig_key_slice(i), varve_slice_of(large, sizeof large),
                          VARVE_SYNC_OFF, NULL));
    rig_compact_fully(f->db);
    fixture_pass_seconds(f, TIME_TO_CLEAN_UP_S);

    for (unsigned i = 0; i < KEYS; i += 200)
        put_key(f, i);
    rig_flush(f->db);
}

/* The sample's twentieth read fails, when it has already met enough garbage. But a part of a sample
 * is no valid estimate. */
TEST_EACH(sample_that_fails_midway_starts_no_compaction_but_the_next_one_does, style,
          compaction_styles)
{
    const struct fault_rule twentieth_read_fails = {
        .operations = FAULT_READ, .pattern = "*.sst", .nth_call = 20, .status = VARVE_NO_MEMORY};
    struct fixture f;
    open_store(&f, style->compaction);
    f.options.table_bytes = ONE_TABLE_PER_RUN;
    f.options.block_cache_bytes = KIB(32); /* so that each point of the sample reads the file */
    fixture_add_faults(&f);                /* from the next open on */
    reopen_with_large_memtables(&f);
    make_garbage_that_only_a_sample_finds(&f);
    const uint64_t compactions_before = compaction_count(&f);

    fault_env_set_rule(f.fault, &twentieth_read_fails);
    for (unsigned second = 0; fault_env_selected_calls(f.fault) == 0; second++) {
        ck_assert_uint_lt(second, TIME_TO_CLEAN_UP_S);
        fixture_pass_seconds(&f, 1);
    }

    fixture_pass_seconds(&f, 3); /* well before the next sample, which waits for 10 seconds */
    ck_assert_uint_eq(compaction_count(&f), compactions_before);
    fixture_pass_seconds(&f, TIME_TO_CLEAN_UP_S);
    ck_assert_uint_gt(compaction_count(&f), compactions_before);
    fixture_close_and_deinit(&f);
}

static enum varve_status report_plenty_of_space(struct env *env, const char *path,
                                                uint64_t *ret_free, uint64_t *ret_total)
{
    *ret_free = *ret_total = MIB(1024 * 1024);
    return VARVE_OK;
}

/* Under a quota the disk seems to have space, so each attempt fills it before it fails. The pause
 * between attempts therefore doubles, from 10 seconds on. */
TEST_EACH(rewrites_that_fail_on_a_quota_become_rare_and_succeed_once_it_is_lifted, style,
          compaction_styles)
{
    const unsigned intervals = 40, interval_s = 25;
    struct fixture f;
    open_store(&f, style->compaction);
    f.options.table_bytes = ONE_TABLE_PER_RUN;
    reopen_with_large_memtables(&f);
    make_garbage_that_only_a_sample_finds(&f);
    const uint64_t bytes_before = table_bytes(&f);
    f.ops->space = report_plenty_of_space;
    crash_env_set_capacity(f.crash, bytes_before * 3 / 2); /* the rewrite needs 55 % more */

    unsigned intervals_with_attempt = 0;
    for (unsigned i = 0; i < intervals; i++) {
        const uint64_t block_lookups = rig_stats(f.db).cache_lookups;
        fixture_pass_seconds(&f, interval_s);
        intervals_with_attempt += rig_stats(f.db).cache_lookups != block_lookups;
    }

    /* Seven doublings cover these 1,000 seconds. Without them, all 40 intervals would count. */
    ck_assert_uint_le(intervals_with_attempt, 12);
    ck_assert_uint_gt(table_bytes(&f), bytes_before * 9 / 10); /* none has succeeded */

    crash_env_set_capacity(f.crash, /* unlimited */ 0);
    fixture_pass_seconds(&f, 2 * intervals * interval_s);      /* longer than the pause is by now */
    ck_assert_uint_lt(table_bytes(&f), bytes_before * 7 / 10); /* 55 % are live */
    fixture_close_and_deinit(&f);
}

/*
 * Busy stores.
 */

/* Two thirds of each table are deleted. That is less than the 80 % at which a table is always
 * rewritten, but more than the 40 % that a busy store may keep. */
TEST_EACH(busy_store_rewrites_tables_once_its_garbage_exceeds_the_limit, style, compaction_styles)
{
    struct fixture f;
    open_store(&f, style->compaction);
    f.options.level0_trigger = 20; /* so that no ordinary compaction reaches the old tables */
    fixture_close(&f);
    fixture_open(&f);
    put_all_keys(&f);
    rig_compact_fully(f.db);
    const uint64_t bytes_before = table_bytes(&f);

    for (unsigned i = 0; i < KEYS; i++)
        if (i % 3 != 0)
            delete_key(&f, i);
    const unsigned puts_per_second = 200, hot_keys = 10; /* 40 KiB a second is a load */
    for (unsigned i = 0; i < 30 * puts_per_second; i++) {
        put_key(&f, KEYS + i % hot_keys);
        if (i % puts_per_second == 0)
            fixture_pass_seconds(&f, 1);
    }

    ck_assert(!core_is_quiet(&f.db->core));
    /* The live third with 40 % of garbage is 56 % of what there was. */
    ck_assert_uint_lt(table_bytes(&f), bytes_before / 3 * 2);
    fixture_close_and_deinit(&f);
}

/* Eight busy caches keep 7 MiB of live data. On a large disk, their tables could reach twice that,
 * which a disk of 16 MiB has no room for beside the WAL and a compaction. */
TEST_EACH(busy_store_cleans_up_before_a_small_disk_is_full, style, compaction_styles)
{
    if (!budget_includes_row(style, compaction_styles))
        return;
    const uint64_t disk_bytes = MIB(16), client_bytes = MIB(60);
    struct workload caches[8];
    for (size_t i = 0; i < COUNT_OF(caches); i++)
        caches[i] = (struct workload){WORKLOAD_CACHE, .prefix = (char)('a' + i),
                                      .value_bytes = 4000, .capacity = 230};
    struct fixture f;
    open_store(&f, style->compaction);
    crash_env_set_capacity(f.crash, disk_bytes);
    reopen_with_large_memtables(&f);
    struct workload_client client = {.db = f.db, .prng = prng_make(1)};

    const unsigned requests_per_second = 50;
    uint64_t peak_table_bytes = 0;
    for (unsigned i = 0; client.bytes < client_bytes; i++) {
        workload_step(&caches[i % COUNT_OF(caches)], &client); /* fails if a write is refused */
        if (i % requests_per_second == 0)
            fixture_pass_seconds(&f, 1);
        peak_table_bytes = max_u64(peak_table_bytes, table_bytes(&f));
        ck_assert_int_eq(rig_stats(f.db).state, VARVE_STATE_OK);
    }

    ck_assert_uint_lt(peak_table_bytes, disk_bytes / 4 * 3);
    fixture_close_and_deinit(&f);
}

/* A busy store may keep 40 % of garbage, but no more than half of the free space. Here that half is
 * a fifth of the tables, so a deleted third is too much. */
TEST(nearly_full_disk_lowers_the_limit_on_the_garbage_of_a_busy_store)
{
    struct workload records = {WORKLOAD_UPDATES, .prefix = 'a', .value_bytes = 4000,
                               .capacity = 2500};
    struct workload hot_keys = {WORKLOAD_UPDATES, .prefix = 'z', .value_bytes = 4000,
                                .capacity = 2};
    struct fixture f;
    open_store(&f, VARVE_COMPACTION_TIERED);
    struct workload_client client = {.db = f.db, .prng = prng_make(1)};
    workload_load(&records, &client);
    rig_compact_fully(f.db);
    const uint64_t bytes_before = table_bytes(&f);
    crash_env_set_capacity(f.crash, bytes_before * 14 / 10);

    workload_purge(&records, &client, /* percent */ 33);
    const unsigned requests_per_second = 25;
    for (unsigned i = 0; i < 40 * requests_per_second; i++) {
        workload_step(&hot_keys, &client);
        if (i % requests_per_second == 0)
            fixture_pass_seconds(&f, 1);
    }

    ck_assert(!core_is_quiet(&f.db->core));
    /* Each rewrite also frees space and so raises the limit. Thus only some of the garbage goes. */
    ck_assert_uint_lt(table_bytes(&f), bytes_before * 95 / 100);
    fixture_close_and_deinit(&f);
}
