/*
 * Tests compactions that fail, that find damage, or that are requested while writes continue. Each
 * must end. A failed compaction reports the reason and is retried later.
 */
#include <stdio.h>
#include <string.h>

#include "fixture.h"
#include "must.h"
#include "os/sync.h"
#include "suite.h"

#define LETTERS 26
#define STEPS_MAX 50 /* far more than the number of jobs */

static char log_text[1024]; /* concatenated error lines of the log */

static void keep_errors(void *context, enum varve_log_level level, const char *text)
{
    size_t used = strlen(log_text);
    if (level == VARVE_LOG_ERROR)
        snprintf(log_text + used, sizeof log_text - used, "%s\n", text);
}

static void set_up(struct fixture *f, enum varve_compaction style, size_t level0_trigger)
{
    log_text[0] = '\0';
    fixture_prepare(f);
    fixture_add_faults(f);
    f->options.compaction = style;
    f->options.level0_trigger = level0_trigger;
    f->options.level0_stop = 64;
    f->options.log = keep_errors;
    fixture_open(f);
}

/* Puts the keys "a" to "z" and flushes. */
static void letters_put(struct varve_db *db, unsigned round)
{
    char value[600];
    memset(value, 'v', sizeof value - 1);
    value[sizeof value - 1] = 0;
    for (char letter = 'a'; letter < 'a' + LETTERS; letter++) {
        char key[2] = {letter, 0};
        snprintf(value, 16, "%u", round);
        rig_put(db, key, value, VARVE_SYNC_OFF);
    }
    rig_flush(db);
}

static size_t level0_runs(struct varve_db *db)
{
    struct varve_stats stats = rig_stats(db);
    return stats.levels[0].runs;
}

static void expect_rest(struct varve_db *db)
{
    unsigned steps = 0;
    while (steps < STEPS_MAX && db_step(db))
        steps++;
    ck_assert_uint_lt(steps, STEPS_MAX);
}

/* Creates three runs in level 0, then reopens the store with a compaction trigger of two. */
static void set_up_with_work(struct fixture *f, struct model *ret_model)
{
    set_up(f, VARVE_COMPACTION_TIERED, 60);
    letters_put(f->db, 0);
    rig_put(f->db, "never overwritten", "v", VARVE_SYNC_OFF);
    letters_put(f->db, 1);
    letters_put(f->db, 2);
    ck_assert_int_eq(rig_try_read(f->db, NULL, ret_model), VARVE_OK);
    ck_assert_int_eq(varve_close(f->db), VARVE_OK);
    f->options.level0_trigger = 2;
    fixture_open(f);
}

static const struct {
    unsigned operations;
    enum varve_status status;
    bool is_retried; /* the compaction is retried after only a short delay */
} failures[] = {
    {FAULT_WRITE, VARVE_NO_SPACE, true},
    {FAULT_OPEN, VARVE_NO_FILES, true},
    {FAULT_READ, VARVE_CORRUPT, false},
};

/* A failed compaction would fail again at once, so it is retried after a delay. */
TEST_LOOP(failed_compactions_are_retried_later, 0, COUNT_OF(failures))
{
    struct fixture f;
    struct model model = {0};
    set_up_with_work(&f, &model);
    const struct fault_rule rule = {.operations = failures[_i].operations,
                                    .pattern = "*.sst",
                                    .nth_call = 1,
                                    .is_permanent = true,
                                    .status = failures[_i].status};
    fault_env_set_rule(f.fault, &rule);
    expect_rest(f.db);
    ck_assert_uint_gt(fault_env_selected_calls(f.fault), 0);
    /* Even on a full disk the fully overwritten run is removed: that needs no new table. */
    ck_assert_uint_eq(level0_runs(f.db), failures[_i].status == VARVE_NO_SPACE ? 2 : 3);
    db_idle(f.db);
    expect_rest(f.db);
    if (failures[_i].status == VARVE_CORRUPT)
        ck_assert_ptr_nonnull(strstr(log_text, ".sst"));
    fault_env_set_rule(f.fault, NULL);

    for (unsigned tries = 0; failures[_i].is_retried && level0_runs(f.db) > 1; tries++) {
        ck_assert_uint_lt(tries, 1000);
        sleep_us(20000);
        db_idle(f.db);
        expect_rest(f.db);
    }
    rig_expect_model(f.db, &model);
    fixture_close_and_deinit(&f);
    model_deinit(&model);
}

/* A manual compaction ends, even if flushes keep adding runs to level 0 between its steps. */
TEST_LOOP(manual_compaction_ends_beside_writers, 0, 2)
{
    struct fixture f;
    set_up(&f, _i == 0 ? VARVE_COMPACTION_TIERED : VARVE_COMPACTION_LEVELED, 60);
    letters_put(f.db, 0);
    letters_put(f.db, 1);
    ck_assert_int_eq(varve_compact(f.db, false), VARVE_OK);
    unsigned round = 0;
    while (round < STEPS_MAX && f.db->background.mu.manual != NULL) {
        letters_put(f.db, 2 + round++);
        (void)db_step(f.db); /* the flush checks for more work and finds none */
        (void)db_step(f.db); /* checks whether a compaction is due */
    }
    ck_assert_uint_lt(round, STEPS_MAX);
    ck_assert_uint_gt(level0_runs(f.db), 0);
    fixture_close_and_deinit(&f);
}

/* A manual compaction that nobody waits for includes the memtable, even if its flush fails at
 * first. */
TEST(manual_compaction_includes_the_memtable)
{
    const struct fault_rule rule = {.operations = FAULT_WRITE,
                                    .pattern = "*.sst",
                                    .nth_call = 1,
                                    .is_permanent = true,
                                    .status = VARVE_NO_SPACE};
    struct fixture f;
    set_up(&f, VARVE_COMPACTION_TIERED, 60);
    rig_put(f.db, "m", "new", VARVE_SYNC_OFF);
    fault_env_set_rule(f.fault, &rule);
    ck_assert_int_eq(varve_compact(f.db, false), VARVE_OK);
    expect_rest(f.db);
    ck_assert_ptr_nonnull(f.db->background.mu.manual);
    fault_env_set_rule(f.fault, NULL);
    for (unsigned tries = 0; f.db->background.mu.manual != NULL; tries++) {
        ck_assert_uint_lt(tries, 1000);
        sleep_us(20000);
        db_idle(f.db);
        expect_rest(f.db);
    }
    ck_assert_uint_eq(level0_runs(f.db), 0);
    rig_expect_value(f.db, "m", "new");
    fixture_close_and_deinit(&f);
}

/* A store that is reopened with a smaller max_levels still compacts into its deepest level. */
TEST(existing_levels_stay_in_use)
{
    struct fixture f;
    set_up(&f, VARVE_COMPACTION_TIERED, 60);
    letters_put(f.db, 0);
    rig_compact_fully(f.db);
    struct varve_stats before = {0}, after = {0};
    varve_stats_read(f.db, &before);
    size_t deepest = VARVE_LEVELS_MAX - 1;
    while (before.levels[deepest].tables == 0)
        deepest--;
    ck_assert_uint_gt(deepest, 0);
    ck_assert_int_eq(varve_close(f.db), VARVE_OK);

    f.options.max_levels = deepest > 2 ? deepest - 1 : 2;
    fixture_open(&f);
    letters_put(f.db, 1);
    rig_compact_fully(f.db);
    varve_stats_read(f.db, &after);
    ck_assert_uint_eq(after.levels[deepest].entries, LETTERS);
    ck_assert_uint_eq(after.tables, after.levels[deepest].tables);
    fixture_close_and_deinit(&f);
}
