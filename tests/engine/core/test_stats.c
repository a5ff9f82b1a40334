/*
 * Statistics of small stores whose content is known exactly: operations, compactions,
 * amplification, and writes that are slowed down, waiting or refused.
 */
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/minmax.h"
#include "budget.h"
#include "engine/core/server_hooks.h"
#include "fixture.h"
#include "must.h"
#include "sizes.h"
#include "suite.h"

#define KEYS 200u
#define KEY_BYTES 8u
#define VALUE_BYTES 100u
#define ROUNDING 1e-9 /* the tolerance for a ratio that is known exactly */

static void prepare_without_automatic_compactions(struct fixture *f)
{
    fixture_prepare(f);
    fixture_add_clock(f);
    f->options.level0_trigger = 60;
    f->options.level0_stop = 64;
    f->options.compression_bottom = VARVE_COMPRESSION_NONE;
}

static void open_without_automatic_compactions(struct fixture *f)
{
    prepare_without_automatic_compactions(f);
    fixture_open(f);
}

/* Puts KEYS keys, which are the letter and the even numbers from 0 on, and flushes them. */
static void flush_table_of_keys(struct fixture *f, char letter)
{
    const struct rig_keys keys = {
        .letter = letter, .count = KEYS, .step = 2, .value_bytes = VALUE_BYTES};
    rig_put_and_flush(f->db, keys);
}

/*
 * Operations and flushes.
 */

/* Each ratio has a divisor of 0 here, which must not give NaN or infinity. */
TEST(empty_store_reports_zeros)
{
    struct fixture f;
    open_without_automatic_compactions(&f);

    const struct varve_stats stats = rig_stats(f.db);

    ck_assert_uint_eq(stats.live_bytes_estimate, 0);
    ck_assert_double_eq(stats.amplification.write, 0);
    ck_assert_double_eq(stats.amplification.write_with_wal, 0);
    ck_assert_double_eq(stats.amplification.runs_per_get, 0);
    ck_assert_double_eq(stats.amplification.blocks_per_get, 0);
    ck_assert_double_eq(stats.amplification.space, 0);
    ck_assert_double_eq(stats.amplification.false_positives, 0);
    fixture_close_and_deinit(&f);
}

TEST(each_put_delete_get_and_sync_is_counted_once)
{
    struct fixture f;
    fixture_open_new_store(&f);

    rig_put(f.db, "a", "12345", VARVE_SYNC_ON);
    rig_put(f.db, "b", "1", VARVE_SYNC_OFF);
    ck_ok(varve_delete(f.db, varve_slice_str("b"), VARVE_SYNC_OFF, NULL));
    rig_expect_value(f.db, "a", "12345"); /* a get that finds its key */
    rig_expect_absent(f.db, "b");         /* and one that does not */

    const uint64_t writes = 3;
    const struct varve_stats stats = rig_stats(f.db);
    ck_assert_uint_eq(stats.puts, 2);
    ck_assert_uint_eq(stats.deletes, 1);
    ck_assert_uint_eq(stats.gets, 2);
    ck_assert_uint_eq(stats.gets_found, 1);
    ck_assert_uint_eq(stats.user_write_bytes, strlen("a12345") + strlen("b1") + strlen("b"));
    ck_assert_uint_eq(stats.revision, writes);
    ck_assert_uint_eq(stats.memtable_entries, writes);
    ck_assert_uint_eq(stats.wal_groups, writes);
    ck_assert_uint_eq(stats.wal_syncs, 1);
    struct varve_latency_stats syncs = {0};
    varve_latency_read(f.db, VARVE_LATENCY_SYNC, &syncs);
    ck_assert_uint_ge(syncs.count, 1);
    fixture_close_and_deinit(&f);
}

TEST(flush_is_counted_with_the_table_that_it_writes)
{
    struct fixture f;
    fixture_open_new_store(&f);
    rig_put(f.db, "a", "12345", VARVE_SYNC_ON);

    rig_flush(f.db);

    const struct varve_stats stats = rig_stats(f.db);
    ck_assert_uint_eq(stats.memtable_entries, 0);
    ck_assert_uint_eq(stats.flushes, 1);
    ck_assert_uint_eq(stats.tables, 1);
    ck_assert_uint_eq(stats.table_bytes, stats.flush_bytes);
    fixture_close_and_deinit(&f);
}

/* No write asks for a sync here. The only one is that of the WAL segment that the flush seals. */
TEST(sync_of_a_wal_rotation_is_counted_and_timed)
{
    struct fixture f;
    open_without_automatic_compactions(&f);

    flush_table_of_keys(&f, 'a');

    struct varve_latency_stats syncs;
    varve_latency_read(f.db, VARVE_LATENCY_SYNC, &syncs);
    ck_assert_uint_eq(rig_stats(f.db).wal_syncs, 1);
    ck_assert_uint_eq(syncs.count, 1);
    fixture_close_and_deinit(&f);
}

/*
 * Compactions.
 */

static size_t reason_index(const char *name)
{
    for (size_t r = 0; r < VARVE_COMPACTION_REASONS; r++)
        if (strcmp(varve_compaction_reason_name(r), name) == 0)
            return r;
    ck_abort_msg("there is no reason %s", name);
}

static uint64_t compactions_of_all_levels_and_reasons(const struct varve_stats *stats)
{
    uint64_t count = 0;
    for (size_t l = 0; l < VARVE_LEVELS_MAX; l++)
        for (size_t r = 0; r < VARVE_COMPACTION_REASONS; r++)
            count += stats->compactions_by_level[l][r].count;
    return count;
}

TEST(full_compaction_is_counted_once_under_the_last_level_and_the_reason_manual)
{
    struct fixture f;
    open_without_automatic_compactions(&f);
    flush_table_of_keys(&f, 'a');
    flush_table_of_keys(&f, 'a'); /* the same keys, so the two tables have to be merged */
    const struct varve_stats before = rig_stats(f.db);
    ck_assert_uint_eq(compactions_of_all_levels_and_reasons(&before), 0);

    rig_compact_fully(f.db);

    const struct varve_stats after = rig_stats(f.db);
    const struct varve_compaction_stats *manual =
        &after.compactions_by_level[VARVE_LEVELS_MAX - 1][reason_index("manual")];
    ck_assert_uint_eq(compactions_of_all_levels_and_reasons(&after), 1);
    ck_assert_uint_eq(manual->count, 1);
    ck_assert_uint_eq(manual->bytes_read, before.table_bytes);
    ck_assert_uint_eq(manual->bytes_written, after.table_bytes);

    /* The totals have just that compaction. */
    ck_assert_uint_eq(after.compactions, 1);
    ck_assert_uint_eq(after.compaction_tables_merged, before.tables);
    ck_assert_uint_eq(after.compaction_bytes_read, manual->bytes_read);
    ck_assert_uint_eq(after.compaction_bytes_written, manual->bytes_written);
    ck_assert_uint_eq(after.trivial_moves, 0);
    fixture_close_and_deinit(&f);
}

TEST(write_amplification_is_flushed_and_compacted_bytes_per_byte_of_the_user)
{
    const uint64_t user_bytes = 2 * KEYS * (KEY_BYTES + VALUE_BYTES);
    struct fixture f;
    open_without_automatic_compactions(&f);
    flush_table_of_keys(&f, 'a');
    flush_table_of_keys(&f, 'a');
    const uint64_t flushed_bytes = rig_stats(f.db).table_bytes;

    rig_compact_fully(f.db);

    const struct varve_stats stats = rig_stats(f.db);
    const uint64_t written_bytes = flushed_bytes + stats.table_bytes; /* all tables are new */
    ck_assert_uint_eq(stats.user_write_bytes, user_bytes);
    ck_assert_uint_eq(stats.flush_bytes, flushed_bytes);
    ck_assert_double_eq_tol(stats.amplification.write, (double)written_bytes / (double)user_bytes,
                            ROUNDING);
    ck_assert_double_eq_tol(stats.amplification.write_with_wal,
                            (double)(written_bytes + stats.wal_bytes) / (double)user_bytes,
                            ROUNDING);
    fixture_close_and_deinit(&f);
}

/* Runs all queued jobs. Returns the number of bytes that the largest compaction among them read. */
static uint64_t run_jobs_and_measure_largest(const struct fixture *f)
{
    uint64_t largest = 0, read = rig_stats(f->db).compaction_bytes_read;
    while (db_step(f->db)) {
        uint64_t now = rig_stats(f->db).compaction_bytes_read;
        largest = max_u64(largest, now - read);
        read = now;
    }
    return largest;
}

/* Random overwrites touch all tables of the last level. A compaction that included all of them at
 * once would temporarily double the disk usage. */
TEST(no_compaction_reads_three_quarters_of_the_store_under_random_overwrites)
{
    const unsigned keys = 40000, overwrites = (unsigned)budget_choose(80000, 200000, 200000);
    struct fixture f;
    fixture_prepare(&f);
    fixture_open(&f);

    uint64_t largest_bytes = 0;
    for (unsigned i = 0; i < keys + overwrites; i++) {
        char key[16], value[VALUE_BYTES] = {0};
        const unsigned number = i < keys ? i : (unsigned)prng_below(&f.prng, keys);
        snprintf(key, sizeof key, "%07u", number);
        ck_ok(varve_put(f.db, varve_slice_str(key), varve_slice_of(value, sizeof value),
                        VARVE_SYNC_OFF, NULL));
        if (i % 100 == 0)
            largest_bytes = max_u64(largest_bytes, run_jobs_and_measure_largest(&f));
    }

    const struct varve_stats stats = rig_stats(f.db);
    ck_assert_uint_lt(largest_bytes, stats.table_bytes / 4 * 3);
    /* That means something only with many compactions, and many tables to choose from. Both bounds
     * are below what was measured; the first is 900 with the standard budget. */
    ck_assert_uint_gt(stats.compactions, overwrites / 222);
    ck_assert_uint_gt(stats.levels[VARVE_LEVELS_MAX - 1].tables, 10);
    fixture_close_and_deinit(&f);
}

/* Tables whose keys do not overlap only change their level, all in one move. Nothing is written. */
TEST(trivial_move_counts_neither_as_a_compaction_nor_as_write_amplification)
{
    struct fixture f;
    open_without_automatic_compactions(&f);
    flush_table_of_keys(&f, 'a');
    flush_table_of_keys(&f, 'b');
    const struct varve_stats before = rig_stats(f.db);
    ck_assert_double_eq_tol(before.amplification.space, 1, ROUNDING); /* nothing is overwritten */

    rig_compact_fully(f.db);

    const struct varve_stats after = rig_stats(f.db);
    ck_assert_uint_eq(after.levels[0].tables, 0);
    ck_assert_uint_eq(after.trivial_moves, 1);
    ck_assert_uint_eq(compactions_of_all_levels_and_reasons(&after), 0);
    ck_assert_double_eq(after.amplification.write, before.amplification.write);
    fixture_close_and_deinit(&f);
}

/*
 * Space amplification: the size of the tables divided by an estimate of their live data.
 */

#define SAMPLING_ERROR 0.05

/* Takes a sample, and stops before the compactions that it may ask for. */
static double sample_space_amplification(struct fixture *f)
{
    garbage_sample_and_act(&f->db->garbage);
    return rig_stats(f->db).amplification.space;
}

TEST(space_amplification_is_the_number_of_copies_of_each_key_in_the_tables)
{
    struct fixture f;
    open_without_automatic_compactions(&f);

    flush_table_of_keys(&f, 'a');
    ck_assert_double_eq_tol(sample_space_amplification(&f), 1, ROUNDING);

    flush_table_of_keys(&f, 'a');
    flush_table_of_keys(&f, 'a');
    ck_assert_double_eq_tol(sample_space_amplification(&f), 3, SAMPLING_ERROR);

    rig_compact_fully(f.db);
    ck_assert_double_eq_tol(sample_space_amplification(&f), 1, ROUNDING);
    fixture_close_and_deinit(&f);
}

/* Otherwise a store that grows would seem to be full of garbage between two samples. */
TEST(tables_written_since_the_last_sample_count_as_live_data)
{
    struct fixture f;
    open_without_automatic_compactions(&f);
    flush_table_of_keys(&f, 'a');
    rig_compact_fully(f.db);
    ck_assert_double_eq_tol(sample_space_amplification(&f), 1, ROUNDING);

    flush_table_of_keys(&f, 'b');

    ck_assert_double_eq_tol(rig_stats(f.db).amplification.space, 1, ROUNDING);
    fixture_close_and_deinit(&f);
}

TEST(space_amplification_counts_the_values_that_tombstones_hide)
{
    struct fixture f;
    open_without_automatic_compactions(&f);
    flush_table_of_keys(&f, 'a');
    rig_compact_fully(f.db);
    flush_table_of_keys(&f, 'b');

    for (unsigned i = 0; i < KEYS / 2; i++) { /* half of one table, so a quarter of the store */
        char key[16];
        snprintf(key, sizeof key, "a%07u", 2 * i);
        ck_ok(varve_delete(f.db, varve_slice_str(key), VARVE_SYNC_OFF, NULL));
    }
    rig_flush(f.db);

    /* Three quarters are live, which gives 1.33. The table of tombstones adds the rest. */
    ck_assert_double_eq_tol(sample_space_amplification(&f), 1.38, SAMPLING_ERROR);
    fixture_close_and_deinit(&f);
}

/*
 * Read amplification.
 */

/* Gets different keys that lie between those of the tables with the letter a. */
static void get_missing_keys_within_the_tables(struct fixture *f, unsigned gets)
{
    for (unsigned i = 0; i < gets; i++) {
        char key[24];
        const unsigned odd_number = 2 * (i % (KEYS - 1)) + 1;
        snprintf(key, sizeof key, "a%07u%u", odd_number, i);
        rig_expect_absent(f->db, key);
    }
}

TEST(get_counts_only_the_runs_and_blocks_that_it_has_to_search)
{
    const unsigned runs = 3, gets = 50;
    struct fixture f;
    prepare_without_automatic_compactions(&f);
    f.options.bloom_bits_per_key = 0; /* no filter spares a block */
    fixture_open(&f);
    for (unsigned i = 0; i < runs; i++)
        flush_table_of_keys(&f, 'a');

    /* A missing key is searched in one block of every run. */
    get_missing_keys_within_the_tables(&f, gets);
    const struct varve_stats stats = rig_stats(f.db);
    ck_assert_uint_eq(stats.gets, gets);
    ck_assert_uint_eq(stats.get_runs, gets * runs);
    ck_assert_uint_eq(stats.get_blocks, gets * runs);
    ck_assert_double_eq_tol(stats.amplification.runs_per_get, runs, ROUNDING);
    ck_assert_double_eq_tol(stats.amplification.blocks_per_get, runs, ROUNDING);

    /* A key before the first one of all tables is searched in none. */
    rig_expect_absent(f.db, "a");
    ck_assert_uint_eq(rig_stats(f.db).get_runs, stats.get_runs);

    /* A key that the newest run has is searched only there. */
    struct varve_value value = {0};
    ck_ok(varve_get(f.db, varve_slice_str("a0000000"), NULL, &value));
    varve_value_release(&value);
    ck_assert_uint_eq(rig_stats(f.db).get_runs, stats.get_runs + 1);
    ck_assert_uint_eq(rig_stats(f.db).get_blocks, stats.get_blocks + 1);
    fixture_close_and_deinit(&f);
}

static const struct filter {
    const char *name;
    size_t bits_per_key;
    double false_positive_limit; /* 0: none */
} filters[] = {
    {"10 bits per key", 10, .false_positive_limit = 0.03}, /* about 1 % in theory */
    {"1 bit per key", 1, .false_positive_limit = 0},
};

TEST_EACH(get_of_a_missing_key_reads_a_block_only_after_a_false_positive, filter, filters)
{
    const unsigned gets = 1000;
    struct fixture f;
    prepare_without_automatic_compactions(&f);
    f.options.bloom_bits_per_key = filter->bits_per_key;
    fixture_open(&f);
    flush_table_of_keys(&f, 'a');
    rig_compact_fully(f.db);

    get_missing_keys_within_the_tables(&f, gets);

    const struct varve_stats stats = rig_stats(f.db);
    ck_assert_uint_eq(stats.get_runs, gets); /* there is one run, with one filter */
    ck_assert_uint_eq(stats.bloom_checks, gets);
    ck_assert_uint_eq(stats.bloom_useful + stats.bloom_false_positives, gets);
    ck_assert_uint_eq(stats.get_blocks, stats.bloom_false_positives);
    ck_assert_double_eq_tol(stats.amplification.false_positives,
                            (double)stats.bloom_false_positives / gets, ROUNDING);
    if (filter->false_positive_limit > 0)
        ck_assert_double_lt(stats.amplification.false_positives, filter->false_positive_limit);
    fixture_close_and_deinit(&f);
}

/*
 * Write stalls.
 */

static char stall_log[512]; /* the log's lines that begin with "writes are " */

static void collect_stall_lines(void *context, enum varve_log_level level, const char *text)
{
    const size_t used = strlen(stall_log);
    (void)level;
    if (strstr(text, "writes are ") == text)
        snprintf(stall_log + used, sizeof stall_log - used, "%s\n", text);
}

struct level0_limits {
    size_t trigger, stop;
};
static const struct level0_limits level0_never_stalls = {.trigger = 60, .stop = 1000};

/* Prepares a store that fills `stall_log`, and whose clock the test moves. */
static void prepare_for_stalls(struct fixture *f, struct level0_limits limits)
{
    stall_log[0] = '\0';
    fixture_prepare(f);
    fixture_add_clock(f);
    f->options.level0_trigger = limits.trigger;
    f->options.level0_stop = limits.stop;
    f->options.log = collect_stall_lines;
}

static void expect_stall(struct fixture *f, enum varve_stall stall, enum varve_stall_cause cause,
                         unsigned debt_percent)
{
    struct varve_stats stats = rig_stats(f->db);
    ck_assert_int_eq(stats.stall, stall);
    ck_assert_int_eq(stats.stall_cause, cause);
    ck_assert_uint_eq(stats.debt_percent, debt_percent);
}

static void expect_no_stall(struct fixture *f)
{
    expect_stall(f, VARVE_STALL_NONE, VARVE_STALL_BY_NOTHING, /* debt_percent */ 0);
}

/* The runs stay in level 0 until the test lets a compaction run. */
static void add_level0_runs(struct fixture *f, unsigned runs)
{
    for (unsigned i = 0; i < runs; i++) {
        rig_put(f->db, "key", "value", VARVE_SYNC_OFF);
        rig_flush(f->db);
    }
}

/* The debt grows from 0 at twice the trigger, 8 runs, to 100 % at the stop, 28 runs. That is 5 %
 * for each run. */
TEST(runs_in_level_0_slow_writes_down_which_is_logged_once_from_10_percent_on)
{
    struct fixture f;
    prepare_for_stalls(&f, (struct level0_limits){.trigger = 4, .stop = 28});
    fixture_open(&f);
    add_level0_runs(&f, 8);
    expect_no_stall(&f);

    add_level0_runs(&f, 1);
    expect_stall(&f, VARVE_STALL_SLOWED, VARVE_STALL_BY_LEVEL0, /* debt_percent */ 5);
    ck_assert_str_eq(stall_log, "");

    add_level0_runs(&f, 2);
    expect_stall(&f, VARVE_STALL_SLOWED, VARVE_STALL_BY_LEVEL0, /* debt_percent */ 15);
    ck_assert_str_eq(stall_log, "writes are slowed down: level 0 has too many runs\n");
    fixture_close_and_deinit(&f);
}

/* Stalls come and go with each compaction, so the log reports whole episodes. */
TEST(end_of_a_stall_is_logged_only_after_5_seconds_without_another)
{
    const unsigned runs_for_10_percent = 10; /* from 8 runs on, each adds 5 % of debt */
    struct fixture f;
    prepare_for_stalls(&f, (struct level0_limits){.trigger = 4, .stop = 28});
    fixture_open(&f);
    add_level0_runs(&f, runs_for_10_percent);

    /* The stall ends, but another begins just within 5 seconds, and lasts for a minute. */
    rig_compact_fully(f.db);
    expect_no_stall(&f);
    clock_us += 5 * SECOND_US - 1;
    db_idle(f.db);
    add_level0_runs(&f, runs_for_10_percent);
    expect_stall(&f, VARVE_STALL_SLOWED, VARVE_STALL_BY_LEVEL0, /* debt_percent */ 10);
    clock_us += MINUTE_US;
    db_idle(f.db);
    ck_assert_str_eq(stall_log, "writes are slowed down: level 0 has too many runs\n");

    /* The episode has lasted 4,999 + 60,000 ms. The clock stood still during all writes. */
    rig_compact_fully(f.db);
    clock_us += 5 * SECOND_US;
    db_idle(f.db);
    ck_assert_str_eq(
        stall_log,
        "writes are slowed down: level 0 has too many runs\n"
        "writes are no longer stalled: over a period of 64999 ms, they waited 0 ms in total\n");
    fixture_close_and_deinit(&f);
}

/* Puts a value that nearly fills a memtable, so that the next such put rotates the WAL. */
static enum varve_status put_memtable_sized_value(struct fixture *f)
{
    static char value[KIB(60)];
    return varve_put(f->db, varve_slice_str("key"), varve_slice_of(value, sizeof value),
                     VARVE_SYNC_OFF, NULL);
}

/* A log function, which the store calls while the writer is stopped. */
static void expect_stop_by_memtables_when_logged(void *fixture, enum varve_log_level level,
                                                 const char *text)
{
    collect_stall_lines(NULL, level, text);
    if (strstr(text, "writes are waiting") == text)
        expect_stall(fixture, VARVE_STALL_STOPPED, VARVE_STALL_BY_MEMTABLES, /* debt_percent */ 0);
}

/* The store has no threads, so no flush runs until the stopped writer runs it itself. */
TEST(write_that_waits_for_a_flush_is_logged_and_counted_as_one_stall)
{
    struct fixture f;
    prepare_for_stalls(&f, level0_never_stalls);
    f.options.max_memtables = 2;
    f.options.log = expect_stop_by_memtables_when_logged;
    f.options.log_context = &f;
    fixture_open(&f);

    while (stall_log[0] == '\0')
        ck_ok(put_memtable_sized_value(&f));

    ck_assert_str_eq(stall_log, "writes are waiting: memtables are waiting to be flushed\n");
    ck_assert_uint_eq(rig_stats(f.db).stalls, 1);
    expect_no_stall(&f); /* it has ended with that put */
    fixture_close_and_deinit(&f);
}

/*
 * Writes that are refused or wait for the disk.
 */

#define SLOW_OPEN_MS 7000u

/* Which opens of files fail or are slow, and what the statistics showed in the last slow one. */
static struct bad_opens {
    const char *suffix; /* NULL selects no file */
    bool for_writing;   /* otherwise for reading */
    enum varve_status failure;
    struct varve_db *slow_in; /* if not NULL, each such open takes SLOW_OPEN_MS */
    uint64_t seen_wait_ms, seen_stall_ms;
} bad_opens;

static enum varve_status (*disk_open)(struct env *, const char *, unsigned, struct env_file **);

static enum varve_status open_badly(struct env *env, const char *path, unsigned flags,
                                    struct env_file **ret_file)
{
    const char *suffix = strrchr(path, '.');
    const bool is_selected = bad_opens.suffix != NULL && suffix != NULL &&
                             strcmp(suffix, bad_opens.suffix) == 0 &&
                             ((flags & ENV_OPEN_WRITE) != 0) == bad_opens.for_writing;
    if (is_selected && bad_opens.slow_in != NULL) {
        clock_us += SLOW_OPEN_MS * 1000;
        bad_opens.seen_wait_ms = rig_stats(bad_opens.slow_in).writes_wait_ms;
        bad_opens.seen_stall_ms = varve_stall_ms(bad_opens.slow_in);
    }
    if (is_selected && bad_opens.failure != VARVE_OK)
        return bad_opens.failure;
    return disk_open(env, path, flags, ret_file);
}

/* Opens the prepared store on a disk that obeys `bad_opens`. No open is bad yet. */
static void open_on_disk_with_bad_opens(struct fixture *f)
{
    bad_opens = (struct bad_opens){0};
    disk_open = f->ops->open;
    f->ops->open = open_badly;
    fixture_open(f);
}

/* Checks `writes_failure`, and that no write is reported as waiting. */
static void expect_reported_write_failure(struct fixture *f, enum varve_status expected)
{
    const struct varve_stats stats = rig_stats(f->db);
    ck_status(stats.writes_failure, expected);
    ck_assert_uint_eq(stats.writes_wait_ms, 0);
    ck_assert_uint_eq(varve_stall_ms(f->db), 0);
}

/* Compactions fail, so level 0 fills up. Writes only get VARVE_BUSY then, so an operator needs the
 * statistics to learn the cause. */
TEST(failure_of_compactions_is_reported_for_as_long_as_it_stops_writes)
{
    const struct level0_limits limits = {.trigger = 2, .stop = 4};
    struct fixture f;
    prepare_for_stalls(&f, limits);
    open_on_disk_with_bad_opens(&f);
    bad_opens = (struct bad_opens){.suffix = ".sst", .failure = VARVE_NO_MEMORY};
    ck_ok(put_memtable_sized_value(&f));
    while (atomic_load(&f.db->core.gauges.level0_runs) < limits.stop) {
        expect_reported_write_failure(&f, VARVE_OK);
        add_level0_runs(&f, 1);
    }

    ck_status(put_memtable_sized_value(&f), VARVE_BUSY);
    expect_reported_write_failure(&f, VARVE_NO_MEMORY);
    clock_us += MINUTE_US;
    expect_reported_write_failure(&f, VARVE_NO_MEMORY);

    /* The report clears as soon as a compaction succeeds, without a write. */
    bad_opens.suffix = NULL;
    rig_run_idle_work(f.db);
    expect_reported_write_failure(&f, VARVE_OK);
    ck_ok(put_memtable_sized_value(&f));
    expect_reported_write_failure(&f, VARVE_OK);
    fixture_close_and_deinit(&f);
}

/* Only a write can find out whether a new WAL segment can be created. So the store reports that
 * failure for 10 seconds after the last refused write, or until one succeeds. */
TEST(refused_write_is_logged_once_and_reported_for_10_seconds)
{
    struct fixture f;
    prepare_for_stalls(&f, level0_never_stalls);
    open_on_disk_with_bad_opens(&f);
    bad_opens =
        (struct bad_opens){.suffix = ".wal", .for_writing = true, .failure = VARVE_NO_FILES};

    while (put_memtable_sized_value(&f) == VARVE_OK)
        continue; /* until the WAL needs a new segment */
    ck_status(put_memtable_sized_value(&f), VARVE_NO_FILES);

    const char *refusal = strstr(stall_log, "writes are rejected");
    ck_assert_ptr_nonnull(refusal);
    ck_assert_ptr_null(strstr(refusal + 1, "writes are rejected"));
    expect_reported_write_failure(&f, VARVE_NO_FILES);
    clock_us += 10 * SECOND_US - 1;
    expect_reported_write_failure(&f, VARVE_NO_FILES);
    clock_us += 1;
    expect_reported_write_failure(&f, VARVE_OK);

    /* The next refusal is reported again, until a write succeeds. */
    ck_status(put_memtable_sized_value(&f), VARVE_NO_FILES);
    expect_reported_write_failure(&f, VARVE_NO_FILES);
    bad_opens.suffix = NULL;
    ck_ok(put_memtable_sized_value(&f));
    expect_reported_write_failure(&f, VARVE_OK);
    fixture_close_and_deinit(&f);
}

/* Creating a WAL segment takes SLOW_OPEN_MS here. The disk reads the statistics at the end of that
 * time, while the write is still waiting. */
TEST(write_that_waits_for_the_disk_is_reported_while_it_waits)
{
    struct fixture f;
    prepare_for_stalls(&f, level0_never_stalls);
    open_on_disk_with_bad_opens(&f);
    bad_opens = (struct bad_opens){.suffix = ".wal", .for_writing = true, .slow_in = f.db};

    while (bad_opens.seen_wait_ms == 0) {
        ck_ok(put_memtable_sized_value(&f));
        expect_reported_write_failure(&f, VARVE_OK); /* nothing waits between the puts */
    }

    ck_assert_uint_eq(bad_opens.seen_wait_ms, SLOW_OPEN_MS);
    bad_opens.slow_in = NULL;
    fixture_close_and_deinit(&f);
}

static size_t successful_writes;
static void count_successful_writes(struct varve_write_receiver *receiver,
                                    struct varve_write_request *list)
{
    for (; list != NULL; list = list->next) {
        ck_ok(list->status);
        successful_writes++;
    }
}

/* Each request nearly fills a memtable, and creating a WAL segment takes SLOW_OPEN_MS. So the last
 * requests stay queued during several slow opens, while those before them are committed. */
TEST(reported_wait_includes_the_queue_but_the_stall_restarts_with_each_commit)
{
    enum { REQUESTS = 12 };
    static char value[KIB(60)];
    struct fixture f;
    prepare_for_stalls(&f, level0_never_stalls);
    f.options.group_bytes = KIB(64); /* one request in each group */
    open_on_disk_with_bad_opens(&f);
    struct varve_write_receiver receiver = {.deliver = count_successful_writes};
    struct varve_write_request requests[REQUESTS] = {0};
    for (size_t i = 0; i < REQUESTS; i++) {
        ck_ok(varve_batch_new(&requests[i].batch));
        ck_ok(varve_batch_put(requests[i].batch, varve_slice_str("key"),
                              varve_slice_of(value, sizeof value)));
        requests[i].receiver = &receiver;
        requests[i].next = i + 1 < REQUESTS ? &requests[i + 1] : NULL;
    }
    bad_opens = (struct bad_opens){.suffix = ".wal", .for_writing = true, .slow_in = f.db};

    successful_writes = 0;
    varve_write_async_list(f.db, requests);

    /* These are writes_wait_ms and varve_stall_ms, as read during the last slow open. */
    ck_assert_uint_ge(bad_opens.seen_wait_ms, 2 * SLOW_OPEN_MS);
    ck_assert_uint_eq(bad_opens.seen_stall_ms, SLOW_OPEN_MS);
    ck_assert_uint_eq(successful_writes, REQUESTS);

    bad_opens.slow_in = NULL;
    ck_ok(put_memtable_sized_value(&f));
    expect_reported_write_failure(&f, VARVE_OK);
    for (size_t i = 0; i < REQUESTS; i++)
        varve_batch_free(requests[i].batch);
    fixture_close_and_deinit(&f);
}
