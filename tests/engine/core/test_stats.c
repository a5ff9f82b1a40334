/*
 * Statistics of small stores whose content is known exactly: the number and reason of compactions,
 * and amplification.
 */
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "budget.h"
#include "fixture.h"
#include "must.h"
#include "suite.h"

#define KEYS 200u
#define MISSING 1000u

/* Opens a store in which only manual compactions run. */
static void set_up(struct fixture *f, size_t bloom_bits)
{
    fixture_prepare(f);
    fixture_add_clock(f);
    f->options.level0_trigger = 60;
    f->options.level0_stop = 64;
    f->options.bloom_bits_per_key = bloom_bits;
    f->options.compression_bottom = VARVE_COMPRESSION_NONE;
    fixture_open(f);
}

/* Puts keys of 8 bytes with values of 100 bytes, and flushes them to one table. */
static void fill(struct fixture *f, char letter, unsigned count)
{
    rig_put_and_flush(
        f->db, (struct rig_keys){.letter = letter, .count = count, .step = 2, .value_bytes = 100});
}

static size_t reason_find(const char *name)
{
    for (size_t r = 0; r < VARVE_COMPACTION_REASONS; r++)
        if (strcmp(varve_compaction_reason_name(r), name) == 0)
            return r;
    ck_abort_msg("there is no reason %s", name);
}

static uint64_t compaction_count(const struct varve_stats *stats)
{
    uint64_t count = 0;
    for (size_t l = 0; l < VARVE_LEVELS_MAX; l++)
        for (size_t r = 0; r < VARVE_COMPACTION_REASONS; r++)
            count += stats->compactions_by_level[l][r].count;
    return count;
}

TEST(statistics_of_an_empty_store)
{
    struct fixture f;
    set_up(&f, 10);
    struct varve_stats stats = rig_stats(f.db);
    ck_assert_uint_eq(stats.live_bytes_estimate, 0);
    ck_assert_double_eq(stats.amplification.write, 0);
    ck_assert_double_eq(stats.amplification.write_with_wal, 0);
    ck_assert_double_eq(stats.amplification.runs_per_get, 0);
    ck_assert_double_eq(stats.amplification.blocks_per_get, 0);
    ck_assert_double_eq(stats.amplification.space, 0);
    ck_assert_double_eq(stats.amplification.false_positives, 0);
    fixture_close_and_deinit(&f);
}

TEST(sync_of_a_rotation_is_timed)
{
    struct fixture f;
    struct varve_latency_stats syncs;
    set_up(&f, 10);
    fill(&f, 'a', KEYS); /* no write asks for a sync */
    varve_latency_read(f.db, VARVE_LATENCY_SYNC, &syncs);
    ck_assert_uint_eq(rig_stats(f.db).wal_syncs, 1);
    ck_assert_uint_eq(syncs.count, 1);
    fixture_close_and_deinit(&f);
}

TEST(compactions_by_level_and_reason)
{
    struct fixture f;
    size_t manual = reason_find("manual");
    set_up(&f, 10);
    fill(&f, 'a', KEYS);
    fill(&f, 'a', KEYS);
    struct varve_stats before = rig_stats(f.db);
    ck_assert_uint_eq(before.flush_bytes, before.table_bytes);
    ck_assert_uint_eq(before.user_write_bytes, 2 * KEYS * 108);
    ck_assert_uint_eq(compaction_count(&before), 0);

    rig_compact_fully(f.db);
    struct varve_stats after = rig_stats(f.db);
    const struct varve_compaction_stats *compacted =
        &after.compactions_by_level[VARVE_LEVELS_MAX - 1][manual];
    ck_assert_uint_eq(compaction_count(&after), 1);
    ck_assert_uint_eq(compacted->count, 1);
    ck_assert_uint_eq(compacted->bytes_read, before.table_bytes);
    ck_assert_uint_eq(compacted->bytes_written, after.table_bytes);
    ck_assert_uint_eq(after.compactions, 1);
    ck_assert_uint_eq(after.compaction_tables_merged, before.tables);
    ck_assert_uint_eq(after.compaction_bytes_read, compacted->bytes_read);
    ck_assert_uint_eq(after.compaction_bytes_written, compacted->bytes_written);
    ck_assert_uint_eq(after.trivial_moves, 0);

    double in = (double)after.user_write_bytes;
    double written = (double)(after.flush_bytes + after.table_bytes);
    ck_assert_double_eq_tol(after.amplification.write, written / in, 1e-9);
    ck_assert_double_eq_tol(after.amplification.write_with_wal,
                            (written + (double)after.wal_bytes) / in, 1e-9);
    fixture_close_and_deinit(&f);
}

/* Runs all queued jobs. Returns the number of bytes that the largest compaction among them read. */
static uint64_t largest_compaction(const struct fixture *f)
{
    uint64_t largest = 0, read = rig_stats(f->db).compaction_bytes_read;
    while (db_step(f->db)) {
        uint64_t now = rig_stats(f->db).compaction_bytes_read;
        largest = now - read > largest ? now - read : largest;
        read = now;
    }
    return largest;
}

/* Even with random overwrites across all tables of the last level, no compaction may include the
 * whole store. Such a compaction would temporarily double the disk usage. */
TEST(no_compaction_includes_the_whole_store)
{
    enum { NUMBERS = 40000, EVERY = 100 };
    const unsigned writes = (unsigned)budget_choose(80000, 200000, 200000);
    struct fixture f;
    fixture_prepare(&f);
    fixture_open(&f);
    struct prng prng = prng_make(1);
    uint64_t largest = 0;
    for (unsigned i = 0; i < NUMBERS + writes; i++) {
        char key[16], value[100] = {0};
        snprintf(key, sizeof key, "%07u", i < NUMBERS ? i : (unsigned)prng_below(&prng, NUMBERS));
        ck_assert_int_eq(varve_put(f.db, varve_slice_str(key), varve_slice_of(value, sizeof value),
                                   VARVE_SYNC_OFF, NULL),
                         VARVE_OK);
        if (i % EVERY == 0) {
            uint64_t bytes = largest_compaction(&f);
            largest = bytes > largest ? bytes : largest;
        }
    }
    struct varve_stats stats = rig_stats(f.db);
    ck_assert_uint_gt(stats.compactions, writes / 222); /* 900 if writes == 200,000 */
    ck_assert_uint_gt(stats.levels[VARVE_LEVELS_MAX - 1].tables, 10);
    ck_assert_msg(largest < stats.table_bytes / 4 * 3,
                  "a compaction of %" PRIu64 " of %" PRIu64 " bytes", largest, stats.table_bytes);
    fixture_close_and_deinit(&f);
}

TEST(moves_do_not_count_as_compactions)
{
    struct fixture f;
    set_up(&f, 10);
    fill(&f, 'a', KEYS);
    fill(&f, 'b', KEYS);
    struct varve_stats before = rig_stats(f.db);
    ck_assert_double_eq_tol(before.amplification.space, 1, 1e-9); /* the ranges do not overlap */
    rig_compact_fully(f.db);
    struct varve_stats after = rig_stats(f.db);
    ck_assert_uint_eq(after.trivial_moves, 1);
    ck_assert_uint_eq(compaction_count(&after), 0);
    ck_assert_uint_eq(after.levels[0].tables, 0);
    ck_assert_double_eq(after.amplification.write, before.amplification.write);
    fixture_close_and_deinit(&f);
}

/* Takes a sample, and stops before the compactions that it may ask for. */
static double sampled_space_amplification(struct fixture *f)
{
    garbage_sample_and_act(&f->db->garbage);
    return rig_stats(f->db).amplification.space;
}

TEST(space_amplification)
{
    struct fixture f;
    set_up(&f, 10);
    fill(&f, 'a', KEYS);
    ck_assert_double_eq_tol(sampled_space_amplification(&f), 1, 1e-9);
    fill(&f, 'a', KEYS);
    fill(&f, 'a', KEYS);
    ck_assert_double_eq_tol(sampled_space_amplification(&f), 3, 0.05);
    rig_compact_fully(f.db);
    ck_assert_double_eq_tol(sampled_space_amplification(&f), 1, 1e-9);

    /* New keys count as live before the next sample. */
    fill(&f, 'b', KEYS);
    ck_assert_double_eq_tol(rig_stats(f.db).amplification.space, 1, 1e-9);

    /* A quarter of the data is deleted. The tombstones are small, and what they hide is not. */
    for (unsigned i = 0; i < KEYS / 2; i++) {
        char key[16];
        snprintf(key, sizeof key, "a%07u", 2 * i);
        ck_assert_int_eq(varve_delete(f.db, varve_slice_str(key), VARVE_SYNC_OFF, NULL), VARVE_OK);
    }
    rig_flush(f.db);
    ck_assert_double_eq_tol(sampled_space_amplification(&f), 1.38, 0.05);
    fixture_close_and_deinit(&f);
}

static void get_missing(struct fixture *f, unsigned count)
{
    for (unsigned i = 0; i < count; i++) {
        char key[24];
        struct varve_value value = {0};
        snprintf(key, sizeof key, "a%07u", 2 * (i % (KEYS - 1)) + 1);
        snprintf(key + 8, sizeof key - 8, "%u", i);
        ck_assert_int_eq(varve_get(f->db, varve_slice_str(key), NULL, &value), VARVE_NOT_FOUND);
    }
}

TEST(runs_and_blocks_of_a_get)
{
    struct fixture f;
    set_up(&f, 0); /* without filters each table is searched */
    fill(&f, 'a', KEYS);
    fill(&f, 'a', KEYS);
    fill(&f, 'a', KEYS);
    get_missing(&f, 50);
    struct varve_stats stats = rig_stats(f.db);
    ck_assert_uint_eq(stats.gets, 50);
    ck_assert_uint_eq(stats.get_runs, 150);
    ck_assert_uint_eq(stats.get_blocks, 150);
    ck_assert_double_eq_tol(stats.amplification.runs_per_get, 3, 1e-9);
    ck_assert_double_eq_tol(stats.amplification.blocks_per_get, 3, 1e-9);
    rig_expect_absent(f.db, "a"); /* outside the key ranges of all tables */
    ck_assert_uint_eq(rig_stats(f.db).get_runs, 150);
    struct varve_value value = {0};
    ck_assert_int_eq(varve_get(f.db, varve_slice_str("a0000000"), NULL, &value), VARVE_OK);
    varve_value_release(&value);
    ck_assert_uint_eq(rig_stats(f.db).get_runs, 151); /* the newest run contains the key */
    ck_assert_uint_eq(rig_stats(f.db).get_blocks, 151);
    fixture_close_and_deinit(&f);
}

TEST_LOOP(filters_avoid_block_reads, 0, 2)
{
    struct fixture f;
    size_t bits = _i == 0 ? 10 : 1;
    set_up(&f, bits);
    fill(&f, 'a', KEYS);
    rig_compact_fully(f.db);
    get_missing(&f, MISSING);
    struct varve_stats stats = rig_stats(f.db);
    ck_assert_uint_eq(stats.get_runs, MISSING);
    ck_assert_uint_eq(stats.bloom_checks, MISSING);
    ck_assert_uint_eq(stats.bloom_useful + stats.bloom_false_positives, MISSING);
    ck_assert_uint_eq(stats.get_blocks, stats.bloom_false_positives);
    ck_assert_double_eq_tol(stats.amplification.false_positives,
                            (double)stats.bloom_false_positives / MISSING, 1e-9);
    if (bits == 10)
        ck_assert_double_lt(stats.amplification.false_positives, 0.03);
    fixture_close_and_deinit(&f);
}

static char log_text[512]; /* concatenated log lines about stalls */

static void note_line(void *context, enum varve_log_level level, const char *text)
{
    size_t used = strlen(log_text);
    (void)level;
    if (strncmp(text, "writes are ", 11) == 0)
        snprintf(log_text + used, sizeof log_text - used, "%s\n", text + 11);
}

/* A store for the tests of write stalls. The test controls its clock. */
static void stall_fixture_init(struct fixture *f, size_t trigger, size_t stop)
{
    log_text[0] = '\0';
    fixture_prepare(f);
    fixture_add_clock(f);
    f->options.level0_trigger = trigger;
    f->options.level0_stop = stop;
    f->options.log = note_line;
    fixture_open(f);
}

static void expect_stall(struct fixture *f, enum varve_stall stall, enum varve_stall_cause cause,
                         unsigned debt_percent)
{
    struct varve_stats stats = rig_stats(f->db);
    ck_assert_int_eq(stats.stall, stall);
    ck_assert_int_eq(stats.stall_cause, cause);
    ck_assert_uint_eq(stats.debt_percent, debt_percent);
}

/* Adds a run to level 0. It stays there until the test lets a compaction run. */
static void run_add(struct fixture *f)
{
    rig_put(f->db, "key", "value", VARVE_SYNC_OFF);
    rig_flush(f->db);
}

TEST(level_0_slows_writes)
{
    struct fixture f;
    stall_fixture_init(&f, 4, 28); /* the slowdown grows from 8 runs to its maximum at 28 */
    for (unsigned i = 0; i < 8; i++)
        run_add(&f);
    expect_stall(&f, VARVE_STALL_NONE, VARVE_STALL_BY_NOTHING, 0);
    run_add(&f);
    expect_stall(&f, VARVE_STALL_SLOWED, VARVE_STALL_BY_LEVEL0, 5);
    ck_assert_str_eq(log_text, ""); /* a slowdown of 5 % is too small to be logged */
    run_add(&f);
    run_add(&f);
    expect_stall(&f, VARVE_STALL_SLOWED, VARVE_STALL_BY_LEVEL0, 15);
    ck_assert_str_eq(log_text, "slowed down: level 0 has too many runs\n"); /* reported only once */

    /* The stall ends, but starts again so soon that its end is not logged. */
    rig_compact_fully(f.db);
    expect_stall(&f, VARVE_STALL_NONE, VARVE_STALL_BY_NOTHING, 0);
    clock_us += 4999999;
    db_idle(f.db);
    for (unsigned i = 0; i < 10; i++)
        run_add(&f);
    expect_stall(&f, VARVE_STALL_SLOWED, VARVE_STALL_BY_LEVEL0, 10);
    clock_us += 60000000;
    db_idle(f.db);
    ck_assert_str_eq(log_text, "slowed down: level 0 has too many runs\n");

    rig_compact_fully(f.db);
    clock_us += 5000000;
    db_idle(f.db);
    ck_assert_str_eq(log_text,
                     "slowed down: level 0 has too many runs\n"
                     "no longer stalled: in a period of 64999 ms, they waited 0 ms in total\n");
    fixture_close_and_deinit(&f);
}

/* The fixture of the current test, for the callback note_waiting. note_waiting
 * checks its statistics while a stalled writer waits for a job. */
static enum varve_status (*disk_open)(struct env *, const char *, unsigned, struct env_file **);
static struct fixture *waiting;

static void note_waiting(void *context, enum varve_log_level level, const char *text)
{
    note_line(context, level, text);
    if (strncmp(text, "writes are waiting", 18) == 0)
        expect_stall(waiting, VARVE_STALL_STOPPED, VARVE_STALL_BY_MEMTABLES, 0);
}

TEST(memtables_stop_writes)
{
    struct fixture f;
    static char value[60 << 10];
    stall_fixture_init(&f, 60, 1000);
    ck_assert_int_eq(varve_close(f.db), VARVE_OK);
    f.options.max_memtables = 2;
    f.options.log = note_waiting;
    fixture_open(&f);
    waiting = &f;
    while (log_text[0] == '\0')
        ck_assert_int_eq(varve_put(f.db, varve_slice_str("key"),
                                   varve_slice_of(value, sizeof value), VARVE_SYNC_OFF, NULL),
                         VARVE_OK);
    ck_assert_str_eq(log_text, "waiting: memtables are waiting to be flushed\n");
    expect_stall(&f, VARVE_STALL_NONE, VARVE_STALL_BY_NOTHING, 0);
    ck_assert_uint_eq(rig_stats(f.db).stalls, 1);
    fixture_close_and_deinit(&f);
}

/* Selects the files for which open_or_fail fails or is slow, and records the write wait time that
 * the statistics show during a slow open. */
static struct {
    const char *suffix; /* NULL selects no file */
    unsigned flags;     /* ENV_OPEN_WRITE selects opens for writing, 0 all others */
    enum varve_status status;
    struct varve_db *looked_at;
    uint64_t seen_wait_ms, seen_stall_ms;
} opening;

static enum varve_status open_or_fail(struct env *env, const char *path, unsigned flags,
                                      struct env_file **ret_file)
{
    struct varve_stats stats = {0};
    const char *suffix = strrchr(path, '.');
    bool meant = opening.suffix != NULL && suffix != NULL && strcmp(suffix, opening.suffix) == 0 &&
                 (flags & ENV_OPEN_WRITE) == opening.flags;
    if (meant && opening.looked_at != NULL) {
        clock_us += 7000000;
        varve_stats_read(opening.looked_at, &stats);
        opening.seen_wait_ms = stats.writes_wait_ms;
        opening.seen_stall_ms = varve_stall_ms(opening.looked_at);
    }
    return meant && opening.status != VARVE_OK ? opening.status
                                               : disk_open(env, path, flags, ret_file);
}

static void expect_writes(struct fixture *f, enum varve_status put, enum varve_status failure)
{
    static char value[60 << 10];
    struct varve_slice bytes = varve_slice_of(value, sizeof value);
    if (put != VARVE_WOULD_BLOCK) /* VARVE_WOULD_BLOCK means: skip the put */
        ck_assert_int_eq(varve_put(f->db, varve_slice_str("key"), bytes, VARVE_SYNC_OFF, NULL),
                         put);
    struct varve_stats stats = rig_stats(f->db);
    ck_assert_int_eq(stats.writes_failure, failure);
    ck_assert_uint_eq(stats.writes_wait_ms, 0);
    ck_assert_uint_eq(varve_stall_ms(f->db), 0);
}

static void opening_fixture_init(struct fixture *f, size_t trigger, size_t stop)
{
    memset(&opening, 0, sizeof opening);
    stall_fixture_init(f, trigger, stop);
    disk_open = f->ops->open;
    f->ops->open = open_or_fail;
}

static void count_refusals(void *context, enum varve_log_level level, const char *text)
{
    (void)level;
    *(unsigned *)context += strstr(text, "writes are refused") != NULL;
}

TEST(refused_writes_are_reported)
{
    struct fixture f;
    unsigned logged = 0;
    opening_fixture_init(&f, 2, 4);
    /* No table is readable, so level 0 becomes full, and the statistics say why. */
    opening.suffix = ".sst";
    opening.status = VARVE_NO_MEMORY;
    expect_writes(&f, VARVE_OK, VARVE_OK);
    while (atomic_load(&f.db->core.figures.level0_runs) < 4) {
        struct varve_stats stats = {0};
        varve_stats_read(f.db, &stats);
        ck_assert_int_eq(stats.writes_failure, VARVE_OK);
        run_add(&f);
    }
    expect_writes(&f, VARVE_BUSY, VARVE_NO_MEMORY);
    clock_us += 60000000;
    expect_writes(&f, VARVE_WOULD_BLOCK, VARVE_NO_MEMORY);
    /* The reported failure clears as soon as the tables are readable, without a write. */
    opening.suffix = NULL;
    rig_run_idle_work(f.db);
    expect_writes(&f, VARVE_WOULD_BLOCK, VARVE_OK);
    expect_writes(&f, VARVE_OK, VARVE_OK);

    /* If only a write can detect the failure, the statistics keep reporting it for some time after
     * the last failed write. */
    opening.suffix = ".wal";
    opening.flags = ENV_OPEN_WRITE;
    opening.status = VARVE_NO_FILES;
    f.db->core.log.write = count_refusals;
    f.db->core.log.context = &logged;
    while (varve_put(f.db, varve_slice_str("key"), varve_slice_of(&f, sizeof f), VARVE_SYNC_OFF,
                     NULL) == VARVE_OK) {
    }
    expect_writes(&f, VARVE_NO_FILES, VARVE_NO_FILES);
    ck_assert_uint_eq(logged, 1);
    clock_us += 9999999;
    expect_writes(&f, VARVE_WOULD_BLOCK, VARVE_NO_FILES);
    clock_us += 1;
    expect_writes(&f, VARVE_WOULD_BLOCK, VARVE_OK);
    expect_writes(&f, VARVE_NO_FILES, VARVE_NO_FILES);
    opening.suffix = NULL;
    expect_writes(&f, VARVE_OK, VARVE_OK);
    fixture_close_and_deinit(&f);
}

TEST(waiting_writes_are_reported)
{
    struct fixture f;
    opening_fixture_init(&f, 60, 1000);
    opening.suffix = ".wal";
    opening.flags = ENV_OPEN_WRITE;
    opening.looked_at = f.db;
    while (opening.seen_wait_ms == 0)
        expect_writes(&f, VARVE_OK, VARVE_OK);
    ck_assert_uint_eq(opening.seen_wait_ms, 7000);
    opening.looked_at = NULL;
    fixture_close_and_deinit(&f);
}

static size_t delivered_count;
static void count_delivered(struct varve_write_receiver *receiver, struct varve_write_request *list)
{
    for (; list != NULL; list = list->next) {
        ck_assert_int_eq(list->status, VARVE_OK);
        delivered_count++;
    }
}

/* The reported wait includes the time in the write queue. Opening a log segment takes 7 s here, and
 * the last requests stay queued during several such opens. A stall ends with each commit. */
TEST(writes_waiting_in_the_queue_are_reported)
{
    enum { REQUESTS = 12 };
    struct fixture f;
    static char value[60 << 10];
    struct varve_write_receiver receiver = {.deliver = count_delivered};
    struct varve_write_request requests[REQUESTS] = {0};
    opening_fixture_init(&f, 60, 1000);
    ck_assert_int_eq(varve_close(f.db), VARVE_OK);
    f.options.group_bytes = 64 << 10;
    fixture_open(&f);
    for (size_t i = 0; i < REQUESTS; i++) {
        ck_assert_int_eq(varve_batch_new(&requests[i].batch), VARVE_OK);
        ck_assert_int_eq(varve_batch_put(requests[i].batch, varve_slice_str("key"),
                                         varve_slice_of(value, sizeof value)),
                         VARVE_OK);
        requests[i].receiver = &receiver;
        requests[i].next = i + 1 < REQUESTS ? &requests[i + 1] : NULL;
    }
    opening.suffix = ".wal";
    opening.flags = ENV_OPEN_WRITE;
    opening.looked_at = f.db;
    delivered_count = 0;
    varve_write_async_list(f.db, requests);
    ck_assert_uint_eq(delivered_count, REQUESTS);
    ck_assert_uint_ge(opening.seen_wait_ms, 14000);
    ck_assert_uint_eq(opening.seen_stall_ms, 7000);
    opening.looked_at = NULL;
    for (size_t i = 0; i < REQUESTS; i++)
        varve_batch_free(requests[i].batch);
    expect_writes(&f, VARVE_OK, VARVE_OK);
    fixture_close_and_deinit(&f);
}
