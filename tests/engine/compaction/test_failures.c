/*
 * Tests compactions that fail, that find damage, or that are requested while writes continue. Each
 * must end. A failed compaction reports the reason and is retried later.
 */
#include <stdio.h>
#include <string.h>

#include "fixture.h"
#include "must.h"
#include "os/clock.h"
#include "suite.h"

#define LETTERS 26
#define JOBS_MAX 50          /* far more than any test needs */
#define RETRY_POLLS_MAX 1000 /* 20 seconds; a retry is due after half a second */

static char logged_errors[1024]; /* concatenated error lines of the log */

static void keep_errors(void *context, enum varve_log_level level, const char *text)
{
    size_t used = strlen(logged_errors);
    if (level == VARVE_LOG_ERROR)
        snprintf(logged_errors + used, sizeof logged_errors - used, "%s\n", text);
}

static void open_without_automatic_compactions(struct fixture *f, enum varve_compaction style)
{
    logged_errors[0] = '\0';
    fixture_prepare(f);
    fixture_add_faults(f);
    f->options.compaction = style;
    f->options.level0_trigger = 60;
    f->options.level0_stop = 64;
    f->options.log = keep_errors;
    fixture_open(f);
}

/* Puts the keys "a" to "z" with the round as their value, and flushes them as one run. */
static void flush_all_letters(struct varve_db *db, unsigned round)
{
    char value[16];
    snprintf(value, sizeof value, "%u", round);
    for (char letter = 'a'; letter < 'a' + LETTERS; letter++) {
        char key[2] = {letter, 0};
        rig_put(db, key, value, VARVE_SYNC_OFF);
    }
    rig_flush(db);
}

static size_t level0_runs(struct varve_db *db)
{
    return rig_stats(db).levels[0].runs;
}

static bool has_manual_compaction(struct varve_db *db)
{
    return db->background.mu.manual != NULL;
}

/* A job that failed and queued itself again at once would never end. */
static void run_jobs_and_expect_them_to_end(struct varve_db *db)
{
    unsigned jobs = 0;
    while (jobs < JOBS_MAX && db_step(db))
        jobs++;
    ck_assert_uint_lt(jobs, JOBS_MAX);
}

/* Lets a little real time pass, and runs the retries that are due. */
static void poll_for_retries(struct varve_db *db)
{
    sleep_us(20000);
    db_idle(db);
    run_jobs_and_expect_them_to_end(db);
}

/* Opens a store with three runs in level 0 and a trigger of two, and fills the fixture's model. The
 * newest run overwrites all of the oldest. */
static void open_with_three_runs_due_for_compaction(struct fixture *f)
{
    open_without_automatic_compactions(f, VARVE_COMPACTION_TIERED);
    flush_all_letters(f->db, /* round */ 0);
    rig_put(f->db, "never overwritten", "v", VARVE_SYNC_OFF);
    flush_all_letters(f->db, /* round */ 1);
    flush_all_letters(f->db, /* round */ 2);
    ck_ok(rig_try_read(f->db, NULL, &f->model));
    fixture_close(f);
    f->options.level0_trigger = 2;
    fixture_open(f);
}

static const struct failure {
    const char *name;
    unsigned operations;
    enum varve_status status;
} failures[] = {
    {"no space for the output", FAULT_WRITE, VARVE_NO_SPACE},
    {"no file descriptor", FAULT_OPEN, VARVE_NO_FILES},
    {"the inputs seem damaged", FAULT_READ, VARVE_CORRUPT},
};

/* It would only fail again at once, and keep a processor busy. */
TEST_EACH(failed_compaction_loses_nothing_and_is_not_repeated_at_once, failure, failures)
{
    struct fixture f;
    open_with_three_runs_due_for_compaction(&f);
    const struct fault_rule rule = {.operations = failure->operations,
                                    .pattern = "*.sst",
                                    .nth_call = 1,
                                    .is_permanent = true,
                                    .status = failure->status};
    fault_env_set_rule(f.fault, &rule);

    run_jobs_and_expect_them_to_end(f.db);
    ck_assert_uint_gt(fault_env_selected_calls(f.fault), 0);
    /* All runs stay. Only on a full disk does a sweep remove the one that is all overwritten. */
    ck_assert_uint_eq(level0_runs(f.db), failure->status == VARVE_NO_SPACE ? 2 : 3);
    db_idle(f.db);
    run_jobs_and_expect_them_to_end(f.db);

    /* The log names a damaged table. After other failures, a retry soon compacts level 0. */
    fault_env_set_rule(f.fault, NULL);
    if (failure->status == VARVE_CORRUPT) {
        ck_assert_ptr_nonnull(strstr(logged_errors, ".sst"));
    } else {
        for (unsigned polls = 0; level0_runs(f.db) >= f.options.level0_trigger; polls++) {
            ck_assert_uint_lt(polls, RETRY_POLLS_MAX);
            poll_for_retries(f.db);
        }
    }
    rig_expect_model(f.db, &f.model);
    fixture_close_and_deinit(&f);
}

/* It covers what was written before the request. If it also took newer runs, it might never end. */
TEST_EACH(manual_compaction_ends_although_flushes_keep_adding_runs, style, compaction_styles)
{
    struct fixture f;
    unsigned round = 0;
    open_without_automatic_compactions(&f, style->compaction);
    flush_all_letters(f.db, round++);
    flush_all_letters(f.db, round++);
    ck_ok(varve_compact(f.db, /* wait */ false));

    for (unsigned turns = 1; has_manual_compaction(f.db); turns++) {
        ck_assert_uint_lt(turns, JOBS_MAX);
        flush_all_letters(f.db, round++);
        (void)db_step(f.db); /* the flush job looks for another memtable, and finds none */
        (void)db_step(f.db); /* one compaction job */
    }

    ck_assert_uint_gt(level0_runs(f.db), 0); /* it has left the newest runs alone */
    fixture_close_and_deinit(&f);
}

/* Nobody waits for this compaction, so nobody could be told that it has left the memtable out. */
TEST(queued_manual_compaction_waits_until_the_failed_flush_of_its_memtable_succeeds)
{
    const struct fault_rule no_space_for_tables = {.operations = FAULT_WRITE,
                                                   .pattern = "*.sst",
                                                   .nth_call = 1,
                                                   .is_permanent = true,
                                                   .status = VARVE_NO_SPACE};
    struct fixture f;
    open_without_automatic_compactions(&f, VARVE_COMPACTION_TIERED);
    rig_put(f.db, "m", "new", VARVE_SYNC_OFF);
    fault_env_set_rule(f.fault, &no_space_for_tables);
    ck_ok(varve_compact(f.db, /* wait */ false));
    run_jobs_and_expect_them_to_end(f.db);
    ck_assert(has_manual_compaction(f.db));

    fault_env_set_rule(f.fault, NULL);
    for (unsigned polls = 0; has_manual_compaction(f.db); polls++) {
        ck_assert_uint_lt(polls, RETRY_POLLS_MAX);
        poll_for_retries(f.db);
    }

    ck_assert_uint_eq(level0_runs(f.db), 0); /* the flushed run was compacted too */
    rig_expect_value(f.db, "m", "new");
    fixture_close_and_deinit(&f);
}

/* Otherwise the data in the deepest level would never meet its newer versions again. */
TEST(store_reopened_with_a_lower_max_levels_still_compacts_into_its_deepest_level)
{
    const size_t deepest = VARVE_LEVELS_MAX - 1;
    struct fixture f;
    open_without_automatic_compactions(&f, VARVE_COMPACTION_TIERED);
    flush_all_letters(f.db, /* round */ 0);
    rig_compact_fully(f.db);
    ck_assert_uint_gt(rig_stats(f.db).levels[deepest].tables, 0);
    fixture_close(&f);

    f.options.max_levels = deepest - 1;
    fixture_open(&f);
    flush_all_letters(f.db, /* round */ 1);
    rig_compact_fully(f.db);

    const struct varve_stats stats = rig_stats(f.db);
    ck_assert_uint_eq(stats.levels[deepest].entries, LETTERS); /* one version of each key */
    ck_assert_uint_eq(stats.tables, stats.levels[deepest].tables);
    fixture_close_and_deinit(&f);
}
