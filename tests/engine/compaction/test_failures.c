/*
 * Tests compactions that fail, that find damage, or that are requested while writes continue. Each
 * must end. A failed compaction reports the reason and is retried later.
 */
#include <stdio.h>
#include <string.h>

#include "crash_env.h"
#include "fault_env.h"
#include "must.h"
#include "os/sync.h"
#include "store_rig.h"
#include "suite.h"

#define LETTERS 26
#define STEPS_MAX 50 /* far more than the number of jobs */

struct world {
    struct crash_env *crash;
    struct fault_env *fault;
    struct varve_options options;
    struct varve_db *db;
    size_t max_levels;   /* 0: the default of rig_options */
    char log_text[1024]; /* concatenated error lines of the log */
};

static void keep_errors(void *context, enum varve_log_level level, const char *text)
{
    struct world *world = context;
    size_t used = strlen(world->log_text);
    if (level == VARVE_LOG_ERROR)
        snprintf(world->log_text + used, sizeof world->log_text - used, "%s\n", text);
}

static void world_open(struct world *world, enum varve_compaction style, size_t level0_trigger)
{
    rig_options(&world->options);
    world->options.compaction = style;
    world->options.level0_trigger = level0_trigger;
    world->options.level0_stop = 64;
    if (world->max_levels != 0)
        world->options.max_levels = world->max_levels;
    world->options.log = keep_errors;
    world->options.log_context = world;
    world->db = rig_open(fault_env_env(world->fault), &world->options);
}

static void world_init(struct world *world)
{
    *world = (struct world){.crash = crash_env_new(1)};
    world->fault = fault_env_new(crash_env_env(world->crash));
}

static void world_deinit(struct world *world)
{
    ck_assert_int_eq(varve_close(world->db), VARVE_OK);
    fault_env_free(world->fault);
    crash_env_free(world->crash);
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
    ck_assert_int_eq(varve_flush(db, true), VARVE_OK);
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
static void world_with_work(struct world *world, struct model *ret_model)
{
    world_init(world);
    world_open(world, VARVE_COMPACTION_TIERED, 60);
    letters_put(world->db, 0);
    rig_put(world->db, "never overwritten", "v", VARVE_SYNC_OFF);
    letters_put(world->db, 1);
    letters_put(world->db, 2);
    ck_assert_int_eq(rig_try_read(world->db, NULL, ret_model), VARVE_OK);
    ck_assert_int_eq(varve_close(world->db), VARVE_OK);
    world_open(world, VARVE_COMPACTION_TIERED, 2);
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
    struct world world;
    struct model model = {0};
    world_with_work(&world, &model);
    const struct fault_rule rule = {.operations = failures[_i].operations,
                                    .pattern = "*.sst",
                                    .at = 1,
                                    .for_good = true,
                                    .status = failures[_i].status};
    fault_env_set_rule(world.fault, &rule);
    expect_rest(world.db);
    ck_assert_uint_gt(fault_env_chosen(world.fault), 0);
    /* Even on a full disk the fully overwritten run is removed: that needs no new table. */
    ck_assert_uint_eq(level0_runs(world.db), failures[_i].status == VARVE_NO_SPACE ? 2 : 3);
    db_idle(world.db);
    expect_rest(world.db);
    if (failures[_i].status == VARVE_CORRUPT)
        ck_assert_ptr_nonnull(strstr(world.log_text, ".sst"));
    fault_env_set_rule(world.fault, NULL);

    for (unsigned tries = 0; failures[_i].is_retried && level0_runs(world.db) > 1; tries++) {
        ck_assert_uint_lt(tries, 1000);
        sleep_us(20000);
        db_idle(world.db);
        expect_rest(world.db);
    }
    rig_expect_model(world.db, NULL, &model, true);
    world_deinit(&world);
    model_deinit(&model);
}

/* A manual compaction ends, even if flushes keep adding runs to level 0 between its steps. */
TEST_LOOP(manual_compaction_ends_beside_writers, 0, 2)
{
    struct world world;
    world_init(&world);
    world_open(&world, _i == 0 ? VARVE_COMPACTION_TIERED : VARVE_COMPACTION_LEVELED, 60);
    letters_put(world.db, 0);
    letters_put(world.db, 1);
    ck_assert_int_eq(varve_compact(world.db, false), VARVE_OK);
    unsigned round = 0;
    while (round < STEPS_MAX && world.db->background.mu.manual != NULL) {
        letters_put(world.db, 2 + round++);
        (void)db_step(world.db); /* the flush checks for more work and finds none */
        (void)db_step(world.db); /* checks whether a compaction is due */
    }
    ck_assert_uint_lt(round, STEPS_MAX);
    ck_assert_uint_gt(level0_runs(world.db), 0);
    world_deinit(&world);
}

/* A manual compaction that nobody waits for includes the memtable, even if its flush fails at
 * first. */
TEST(manual_compaction_includes_the_memtable)
{
    const struct fault_rule rule = {.operations = FAULT_WRITE,
                                    .pattern = "*.sst",
                                    .at = 1,
                                    .for_good = true,
                                    .status = VARVE_NO_SPACE};
    struct world world;
    world_init(&world);
    world_open(&world, VARVE_COMPACTION_TIERED, 60);
    rig_put(world.db, "m", "new", VARVE_SYNC_OFF);
    fault_env_set_rule(world.fault, &rule);
    ck_assert_int_eq(varve_compact(world.db, false), VARVE_OK);
    expect_rest(world.db);
    ck_assert_ptr_nonnull(world.db->background.mu.manual);
    fault_env_set_rule(world.fault, NULL);
    for (unsigned tries = 0; world.db->background.mu.manual != NULL; tries++) {
        ck_assert_uint_lt(tries, 1000);
        sleep_us(20000);
        db_idle(world.db);
        expect_rest(world.db);
    }
    ck_assert_uint_eq(level0_runs(world.db), 0);
    rig_expect(world.db, "m", "new");
    world_deinit(&world);
}

/* A store that is reopened with a smaller max_levels still compacts into its deepest level. */
TEST(existing_levels_stay_in_use)
{
    struct world world;
    world_init(&world);
    world_open(&world, VARVE_COMPACTION_TIERED, 60);
    letters_put(world.db, 0);
    ck_assert_int_eq(varve_compact(world.db, true), VARVE_OK);
    struct varve_stats before = {0}, after = {0};
    varve_stats_read(world.db, &before);
    size_t deepest = VARVE_LEVELS_MAX - 1;
    while (before.levels[deepest].tables == 0)
        deepest--;
    ck_assert_uint_gt(deepest, 0);
    ck_assert_int_eq(varve_close(world.db), VARVE_OK);

    world.max_levels = deepest > 2 ? deepest - 1 : 2;
    world_open(&world, world.options.compaction, 60);
    letters_put(world.db, 1);
    ck_assert_int_eq(varve_compact(world.db, true), VARVE_OK);
    varve_stats_read(world.db, &after);
    ck_assert_uint_eq(after.levels[deepest].entries, LETTERS);
    ck_assert_uint_eq(after.tables, after.levels[deepest].tables);
    world_deinit(&world);
}
