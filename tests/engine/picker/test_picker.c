/*
 * Which compaction the picker selects.
 *
 * Each script has a version, a policy and the expected plan as text (plan_text.h).
 *
 * Simulated stores (plan_sim.h) are compacted until no compaction is due, also with several
 * compactions at a time that end in any order.
 */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "budget.h"
#include "engine/picker/pickers.h"
#include "must.h"
#include "plan_sim.h"
#include "plan_text.h"
#include "store_rig.h"
#include "suite.h"

/*
 * Unless a script's policy says otherwise, the style is tiered, four runs trigger a compaction,
 * level 6 is the last, and tables and memtables have 64 bytes. The sizes in a plan follow from
 * that:
 * - Output tables in a tier have up to 256 bytes (four tables), and end at a boundary from 8 bytes
 *   on (an eighth of a table).
 * - A unit that goes to the last level is divided evenly, plus one byte: inputs of 160 bytes need
 *   three tables, so the size is 160 / 3 + 1 = 54.
 */
struct script {
    const char *name, *version, *policy, *plan;
};

static void expect_plan_text(const struct script *script, const struct buf *text)
{
    ck_assert_msg(strcmp((const char *)text->data, script->plan) == 0,
                  "\"%s\" under \"%s\" gives\n  %s\nnot\n  %s", script->version, script->policy,
                  (const char *)text->data, script->plan);
}

static bool sim_is_all_in_one_run(const struct sim *sim)
{
    size_t runs = 0;
    for (size_t l = 0; l < VARVE_LEVELS_MAX; l++)
        runs += sim->version->levels[l].run_count;
    return runs <= 1;
}

/* Clears the policy's key range. For a manual compaction, may then set a random one. */
static void sim_pick_range(struct sim *sim)
{
    struct compaction_policy *policy = &sim->policy;
    policy->start = policy->end = (struct varve_slice){0};
    if (policy->mode == COMPACTION_ON_REQUEST && prng_chance(&sim->prng, 60)) {
        unsigned first = (unsigned)prng_below(&sim->prng, SIM_KEYS - 1);
        unsigned end = (unsigned)prng_between(&sim->prng, first + 1, SIM_KEYS - 1);
        if (prng_chance(&sim->prng, 80))
            policy->start = sim_key(first);
        if (prng_chance(&sim->prng, 80))
            policy->end = sim_key(end);
    }
}

static void sim_pick_policy(struct sim *sim)
{
    struct compaction_policy *policy = &sim->policy;
    policy->style =
        prng_chance(&sim->prng, 50) ? VARVE_COMPACTION_TIERED : VARVE_COMPACTION_LEVELED;
    policy->level0_trigger = prng_between(&sim->prng, 2, 5);
    policy->level0_stop = 6 * policy->level0_trigger; /* as by default */
    policy->max_levels = prng_between(&sim->prng, 2, VARVE_LEVELS_MAX);
    policy->level_multiplier = prng_between(&sim->prng, 2, 4);
    policy->memtable_bytes = SIM_ENTRY_BYTES * prng_between(&sim->prng, 1, 8);
    policy->table_bytes = SIM_ENTRY_BYTES * prng_between(&sim->prng, 1, 12);
    if (prng_chance(&sim->prng, 25)) /* then neighbors with up to seven entries in all are tiny */
        policy->memtable_bytes = policy->table_bytes = SIM_ENTRY_BYTES * 8 * 16;
    policy->mode = (enum compaction_mode)prng_below(&sim->prng, COMPACTION_ON_REQUEST + 1);
    policy->load_bytes = SIM_ENTRY_BYTES * prng_below(&sim->prng, SIM_KEYS);
    policy->keep.sequence =
        prng_chance(&sim->prng, 70) ? UINT64_MAX : prng_below(&sim->prng, sim->sequence + 1);
    policy->compression_bottom = prng_chance(&sim->prng, 50) ? COMPRESSION_LZ4 : COMPRESSION_NONE;
    sim_pick_range(sim);
}

static const struct store_history {
    const char *name;
    bool begins_with_any_shape; /* with random runs in all levels, instead of empty */
    bool has_damage;
} store_histories[] = {
    {"stores that begin empty", .begins_with_any_shape = false},
    {"stores of any shape", .begins_with_any_shape = true},
    {"stores of any shape with damaged tables", .begins_with_any_shape = true, .has_damage = true},
};

/* Flushes runs and compacts them, in several rounds. plan_sim.h checks each plan and its result.
 * Adds the numbers of plans and of trivial moves to the counters. */
static void simulate_store_and_check_plans(uint64_t seed, const struct store_history *history,
                                           uint64_t *plans, uint64_t *moves)
{
    const bool any_shape = history->begins_with_any_shape;
    struct sim sim;
    sim_init(&sim, seed);
    sim_pick_policy(&sim);
    for (uint32_t l = VARVE_LEVELS_MAX; any_shape && l-- > 0;)
        for (uint64_t runs = prng_below(&sim.prng, 4); runs > 0; runs--)
            sim_add_run(&sim, l);
    for (unsigned round = 0; round < 12; round++) {
        for (uint64_t runs = prng_below(&sim.prng, 6); runs > 0; runs--)
            sim_add_run(&sim, /* level */ 0);
        sim.policy.keep.time_ms += 1000 * prng_below(&sim.prng, 8);
        if (prng_chance(&sim.prng, 25))
            sim_pick_policy(&sim);
        if (history->has_damage && prng_chance(&sim.prng, 25))
            sim_quarantine_random_table(&sim);
        sim_compact_all(&sim);
        /* A manual compaction of all keys leaves one run, if the store had only level 0. */
        if (!any_shape && sim.policy.mode == COMPACTION_ON_REQUEST && round == 0 &&
            policy_wants_all(&sim.policy))
            SIM_EXPECT(&sim, NULL, sim_is_all_in_one_run(&sim));
    }
    *plans += sim.plans;
    *moves += sim.moves;
    sim_deinit(&sim);
}

/* Simulated stores with random policies are compacted until nothing is due. Each plan must keep the
 * entries of a key in order of age, and afterwards a read must find each key's newest entry. */
TEST_EACH(compactions_of_random_stores_end_and_keep_the_newest_entries, history, store_histories)
{
    const uint64_t first_seed = number_from_environment("VARVE_SEED", 20240229);
    const unsigned stores = (unsigned)budget_choose(30, 200, 20000);
    uint64_t plans = 0, moves = 0;

    for (unsigned i = 0; i < stores; i++)
        simulate_store_and_check_plans(first_seed + i, history, &plans, &moves);

    /* These loose minimums only show that the stores had work to do. */
    printf("%u stores from seed %" PRIu64 ", %" PRIu64 " plans, %" PRIu64 " moves\n", stores,
           first_seed, plans, moves);
    ck_assert_uint_gt(plans, 10 * stores);
    ck_assert_uint_gt(moves, 0);
}

/* The maximum number of simulated compactions that run at the same time. */
#define SIM_COMPACTIONS 3u

/* A simulated store in which flushes, and the starts and ends of compactions, come in any order. */
struct walk {
    struct sim sim;
    struct sim_compaction merges[SIM_COMPACTIONS];
    const struct compaction_plan *running[SIM_COMPACTIONS];
    /* Numbers of compactions that started while another was running: in total, and with overlapping
     * key ranges. */
    uint64_t beside, overlapping;
};

static void walk_begin_compaction(struct walk *walk)
{
    struct sim *sim = &walk->sim;
    size_t count = sim->policy.running_count;
    if (count == SIM_COMPACTIONS)
        return;
    uint64_t mode = prng_below(&sim->prng, 10);
    sim->policy.mode = mode < 7   ? COMPACTION_DUE
                       : mode < 9 ? COMPACTION_WHEN_IDLE
                                  : COMPACTION_ON_REQUEST;
    sim_pick_range(sim);
    if (!sim_compaction_begin(sim, &walk->merges[count]))
        return;
    const struct compaction_plan *plan = &walk->merges[count].plan;
    bool over = false;
    for (size_t i = 0; i < count; i++)
        over = over || !key_ranges_are_apart(&walk->merges[i].plan.range, &plan->range);
    walk->beside += count > 0;
    walk->overlapping += over;
    walk->running[count] = plan;
    sim->policy.running_count++;
}

static void walk_end_compaction(struct walk *walk)
{
    struct sim *sim = &walk->sim;
    size_t count = sim->policy.running_count;
    if (count == 0)
        return;
    size_t i = prng_below(&sim->prng, count);
    sim_compaction_end(sim, &walk->merges[i]);
    walk->merges[i] = walk->merges[count - 1];
    sim->policy.running_count--;
}

static const struct table_health {
    const char *name;
    bool has_damage;
} table_healths[] = {
    {"all tables are intact", false},
    {"some tables are quarantined", true},
};

/* Simulates one store, and adds its counts to `total`. plan_sim.h checks each plan and its result.
 */
static void walk_and_check_plans(uint64_t seed, const struct table_health *health,
                                 struct walk *total)
{
    struct walk walk = {0};
    struct sim *sim = &walk.sim;
    sim_init(sim, seed);
    sim_pick_policy(sim);
    for (unsigned step = 0; step < 150; step++) {
        sim->policy.running = walk.running;
        uint64_t roll = prng_below(&sim->prng, 100);
        if (health->has_damage && sim->policy.running_count == 0 && prng_chance(&sim->prng, 20))
            sim_quarantine_random_table(sim); /* no running compaction can use the damaged table */
        if (roll < 35)
            sim_add_run(sim, /* level */ 0);
        else if (roll < 75)
            walk_begin_compaction(&walk);
        else
            walk_end_compaction(&walk);
        sim->policy.keep.time_ms += 100 * prng_below(&sim->prng, 8);
        for (size_t l = 1; l < VARVE_LEVELS_MAX && !health->has_damage; l++) /* the hard limit */
            SIM_EXPECT(sim, NULL,
                       sim->version->levels[l].run_count <= 3 * sim->policy.level0_trigger);
    }
    while (sim->policy.running_count > 0)
        walk_end_compaction(&walk);
    sim_compact_all(sim);
    total->beside += walk.beside;
    total->overlapping += walk.overlapping;
    sim_deinit(sim);
}

/* Up to three simulated compactions run at a time, and end in random order. After each, a read must
 * find the newest entry of every key. */
TEST_EACH(concurrent_compactions_keep_the_newest_entries_whichever_ends_first, health,
          table_healths)
{
    const uint64_t first_seed = number_from_environment("VARVE_SEED", 20240301);
    const unsigned walks = (unsigned)budget_choose(60, 400, 20000);
    struct walk total = {0};

    for (unsigned i = 0; i < walks; i++)
        walk_and_check_plans(first_seed + i, health, &total);

    /* These loose minimums show that compactions did run together, also over the same keys. */
    printf("%u walks from seed %" PRIu64 ", %" PRIu64 " compactions started beside others, %" PRIu64
           " with overlapping key ranges\n",
           walks, first_seed, total.beside, total.overlapping);
    ck_assert_uint_gt(total.beside, walks);
    ck_assert_uint_gt(total.overlapping, walks / 10);
}

/* The id that the first compaction of a script gets for its output, if that is a new run. */
#define NEW_RUN_ID 100u

/* Each script expects two plans: the first compaction, and the one chosen while the first runs. */
static const struct script scripts_with_two_plans[] = {
    {"level 0 is compacted beside a unit below it",
     "L0 r9 a-f:64 | r8 a-f:64 | L1 r6 a-f:60 | L6 r1 a-f:100", "trigger=2",
     "share: L1 r6 a-f | L6 r1 a-f -> L6 r1 54; "
     "level0: L0 r9 a-f | L0 r8 a-f -> L1 new 256 boundaries f 8"},
    {"two separate units are compacted together", "L1 r5 a-b:30 e-f:30 | L6 r1 a-c:50 d-f:60", "",
     "share: L1 r5 a-b | L6 r1 a-c -> L6 r1 41; share: L1 r5 e-f | L6 r1 d-f -> L6 r1 46"},
    {"a busy unit is not planned again", "L1 r5 a-b:30 | L6 r1 a-c:50", "",
     "share: L1 r5 a-b | L6 r1 a-c -> L6 r1 41; nothing"},
    {"level 0 has only one compaction at a time", "L0 r4 a-b:64 | r3 e-f:64 | L6 r1 c-d:64",
     "trigger=2", "level0: L0 r4 a-b | L0 r3 e-f -> L1 new 256 boundaries d 8; nothing"},
    {"two tables with garbage are rewritten together", "L6 r1 a-c:64(g30) d-f:64(g30)", "",
     "garbage: L6 r1 a-c -> L6 r1; garbage: L6 r1 d-f -> L6 r1"},
    {"a tier whose only large unit is busy waits, and is not filled from above",
     "L1 r6 e-f:200 | L2 r5 a-b:50 e-f:1 | L6 r1 a-c:50 d-f:600", "",
     "share: L2 r5 a-b | L6 r1 a-c -> L6 r1 51; nothing"},
    {"the second compaction joins the run that the first creates", "L1 r5 a-b:30 e-f:30", "",
     "share move: L1 r5 a-b -> L6 new 31; share move: L1 r5 e-f -> L6 r100 31"},
    {"manual: no tier goes to the last level while level 0 is on its way",
     "L0 r9 a-f:9 | L2 r6 a-f:9 | L6 r1 a-f:100", "manual",
     "manual: L0 r9 a-f -> L1 new 256 boundaries f 8; nothing"},
    {"leveled manual: no level begins before the one above it is done",
     "L0 r9 a-f:9 | L2 r6 a-f:9 | L3 r1 a-f:100", "leveled manual",
     "manual move: L0 r9 a-f -> L1 new 64; nothing"},
    {"leveled: two separate tables are compacted together",
     "L1 r5 a-b:64 c-d:64 | L2 r4 a-b:64 c-d:64", "leveled trigger=2",
     "size: L1 r5 a-b | L2 r4 a-b -> L2 r4 64; size: L1 r5 c-d | L2 r4 c-d -> L2 r4 64"},
    {"leveled: two tables over the same table below are not", "L1 r5 a-b:64 c-e:64 | L2 r4 a-d:64",
     "leveled trigger=2", "size: L1 r5 a-b | L2 r4 a-d -> L2 r4 64; nothing"},
    {"leveled: two levels are compacted together",
     "L1 r5 a-b:260 | L2 r4 a-b:640 c-d:1920 | L3 r3 c-d:64", "leveled trigger=2",
     "size: L1 r5 a-b | L2 r4 a-b -> L2 r4 64; size: L2 r4 c-d | L3 r3 c-d -> L3 r3 64"},
};

/* Two compactions may run together only if they share no table, and either have disjoint keys or
 * work one above the other. Each row has a version and both plans, in the notation of plan_text.h.
 */
TEST_EACH(second_plan_does_not_conflict_with_the_running_compaction, script, scripts_with_two_plans)
{
    char *words = must_strdup(script->policy);
    struct compaction_policy policy = plan_text_policy(words);
    struct version *version = plan_text_version(script->version);
    struct compaction_plan first = {0}, second = {0};
    struct buf both_plans = {0};
    ck_ok(compaction_plan_make(version, &policy, &first));
    plan_text_print(&first, &both_plans);
    if (first.output_run_id == 0) /* a new run gets its id when the compaction starts */
        first.output_run_id = NEW_RUN_ID;
    policy.running = (const struct compaction_plan *[]){&first};
    policy.running_count = 1;

    ck_ok(compaction_plan_make(version, &policy, &second));

    must_ok(buf_append_format(&both_plans, "; "));
    plan_text_print(&second, &both_plans);
    expect_plan_text(script, &both_plans);
    buf_deinit(&both_plans);
    compaction_plan_deinit(&first);
    compaction_plan_deinit(&second);
    version_unref(version);
    free(words);
}

/* Level 1 has two tiny tables with the keys a and e. A newer table with the key c is on its way to
 * the last level. A merge of the tiny ones would span c, and so would lie first below that newer
 * table and then above it, which breaks the order of age. */
TEST(merge_in_place_waits_for_a_compaction_from_the_gap_between_its_tables)
{
    char words[] = "";
    struct compaction_policy policy = plan_text_policy(words);
    struct version *version = plan_text_version("L1 r6 c-c:64 | r5 a-a:1 e-e:1");
    const struct run *newer = &version->levels[1].runs[0];
    struct compaction_plan down = {.output_level = 6}, merge = {0};
    must_ok(plan_add_tables(&down, (struct table_list){newer->tables, newer->table_count}));
    plan_finish_or_clear(&policy, &down);
    policy.running = (const struct compaction_plan *[]){&down};
    policy.running_count = 1;

    must_ok(plan_merge_tiny_tables(version, &policy, &merge));

    ck_assert(plan_is_empty(&merge));
    compaction_plan_deinit(&down);
    version_unref(version);
}

#define SIX_RUNS "r7 a-f:9 | r6 a-f:9 | r5 a-f:9 | r4 a-f:9 | r3 a-f:9 | r2 a-f:9"
#define SIX_RUNS_DOWN                                                                              \
    ": L1 r7 a-f | L1 r6 a-f | L1 r5 a-f | L1 r4 a-f | L1 r3 a-f | L1 r2 a-f "                     \
    "-> L2 new 256 boundaries f 8"

static const struct script scripts[] = {
    {"an empty store", "", "", "nothing"},
    {"below the trigger", "L0 r3 a-f:64 | r2 a-f:64 | r1 a-f:64", "", "nothing"},
    {"level 0 is compacted into an empty last level",
     "L0 r4 a-f:64 | r3 c-d:64 | r2 a-f:64 | r1 a-b:64", "",
     "level0: L0 r4 a-f | L0 r3 c-d | L0 r2 a-f | L0 r1 a-b -> L6 new 64"},
    {"level 0 joins a last level without overlap", "L0 r4 e-f:64 | r3 e-e:64 | L6 r1 a-c:64",
     "trigger=2", "level0: L0 r4 e-f | L0 r3 e-e -> L6 r1 64"},
    {"disjoint runs of level 0 are only moved", "L0 r4 a-b:64 | r3 e-f:64 | L6 r1 g-h:64",
     "trigger=2", "level0 move: L0 r4 a-b | L0 r3 e-f -> L6 r1 64"},
    {"runs with tombstones are rewritten, not moved", "L0 r4 a-b:64(t1) | r3 e-f:64 | L6 r1 g-h:64",
     "trigger=2", "level0: L0 r4 a-b | L0 r3 e-f -> L6 r1 64"},
    {"runs around a table of the last level go to a tier",
     "L0 r4 a-b:64 | r3 e-f:64 | L6 r1 c-d:64", "trigger=2",
     "level0: L0 r4 a-b | L0 r3 e-f -> L1 new 256 boundaries d 8"},
    {"level 0 skips the tiers if the last level has at most twice its size there",
     "L0 r4 a-f:64 | r3 a-f:64 | L6 r1 a-d:256 g-h:640", "trigger=2",
     "level0: L0 r4 a-f | L0 r3 a-f | L6 r1 a-d -> L6 r1 64"},
    {"level 0 doesn't skip the tiers if the last level has more",
     "L0 r4 a-f:64 | r3 a-f:64 | L6 r1 a-d:257", "trigger=2",
     "level0: L0 r4 a-f | L0 r3 a-f -> L1 new 256 boundaries d 8"},
    {"level 0 counts all that skipping the tiers would rewrite",
     "L0 r4 a-b:64 | r3 a-b:64 | L6 r2 a-c:64 | r1 c-h:640", "trigger=2",
     "level0: L0 r4 a-b | L0 r3 a-b -> L1 new 256 boundaries c 8"},
    {"level 0 never skips a tier that has older entries of its keys",
     "L0 r4 a-f:64 | r3 a-f:64 | L1 r2 a-b:8 | L6 r1 a-d:64 g-h:640", "trigger=2",
     "level0: L0 r4 a-f | L0 r3 a-f -> L1 new 256 boundaries d 8"},
    {"level 0 into the first tier, with the boundaries of the last level",
     "L0 r4 a-f:64 | r3 a-f:64 | L6 r1 a-c:640 d-f:640", "trigger=2",
     "level0: L0 r4 a-f | L0 r3 a-f -> L1 new 256 boundaries cf 8"},
    {"the output joins the newest run of a tier if they do not overlap",
     "L0 r9 a-b:64 | r8 a-b:64 | L1 r5 e-f:64 | r4 a-e:64 | L6 r1 a-c:640 d-f:640", "trigger=2",
     "level0: L0 r9 a-b | L0 r8 a-b -> L1 r5 256 boundaries c 8"},
    {"the output is a new run if it overlaps the newest one",
     "L0 r9 a-e:64 | r8 a-b:64 | L1 r5 e-f:64 | L6 r1 a-c:640 d-f:640", "trigger=2",
     "level0: L0 r9 a-e | L0 r8 a-b -> L1 new 256 boundaries cf 8"},
    {"two levels only: level 0 is merged with the tables under it",
     "L0 r9 b-c:64 | r8 c-c:64 | L1 r5 a-b:64 d-f:64", "trigger=2 levels=2",
     "level0: L0 r9 b-c | L0 r8 c-c | L1 r5 a-b -> L1 r5 64"},
    {"two levels only, several runs in the last one",
     "L0 r9 b-b:64 | r8 b-b:64 | L1 r5 c-d:64 | r4 b-c:64", "trigger=2 levels=2",
     "level0: L0 r9 b-b | L0 r8 b-b | L1 r5 c-d | L1 r4 b-c -> L1 r5 64"},
    {"tiers below their share", "L1 r5 a-f:24 | L6 r1 a-f:100", "", "nothing"},
    {"tiers at their share", "L1 r5 a-f:25 | L6 r1 a-f:100", "",
     "share: L1 r5 a-f | L6 r1 a-f -> L6 r1 63"},
    {"the unit with the most new bytes first", "L1 r5 a-b:10 e-f:40 | L6 r1 a-c:100 d-f:30", "",
     "share: L1 r5 e-f | L6 r1 d-f -> L6 r1 36"},
    {"with equal new bytes, the unit with the least old bytes first",
     "L1 r5 a-b:30 e-f:30 | L6 r1 a-c:50 d-f:60", "", "share: L1 r5 a-b | L6 r1 a-c -> L6 r1 41"},
    {"a unit contains tables that overlap indirectly",
     "L1 r5 a-c:40 | r4 c-e:40 | L6 r1 a-b:20 d-f:20 g-h:50", "",
     "share: L1 r5 a-c | L1 r4 c-e | L6 r1 a-b d-f -> L6 r1 61"},
    {"a table over more than eight of the last level is split before its unit is compacted",
     "L1 r6 b-b:60 | r5 a-i:1 | L6 r1 a-a:9 b-b:9 c-c:9 d-d:9 e-e:9 f-f:9 g-g:9 h-h:9 i-i:9", "",
     "share: L1 r5 a-i -> L1 r5 boundaries abcdefghi 0"},
    {"the deepest tier first, because it is the oldest",
     "L1 r6 a-f:64 | L2 r5 a-f:64 | L6 r1 a-f:64", "", "share: L2 r5 a-f | L6 r1 a-f -> L6 r1 65"},
    {"a unit that overlaps nothing is moved", "L1 r6 a-b:64 | L6 r1 c-f:64", "",
     "share move: L1 r6 a-b -> L6 r1 65"},
    {"outputs of equal size", "L1 r6 a-f:40 | L6 r1 a-c:60 d-f:60", "",
     "share: L1 r6 a-f | L6 r1 a-c d-f -> L6 r1 54"},
    {"level 0 before the tiers", "L0 r8 a-f:64 | r7 a-f:64 | L1 r6 a-f:30 | L6 r1 a-f:100",
     "trigger=2", "level0: L0 r8 a-f | L0 r7 a-f -> L1 new 256 boundaries f 8"},
    {"the tiers first if they are far above their share",
     "L0 r8 a-f:64 | r7 a-f:64 | L1 r6 a-f:60 | L6 r1 a-f:100", "trigger=2",
     "share: L1 r6 a-f | L6 r1 a-f -> L6 r1 54"},
    {"level 0 first if it is far above its trigger too",
     "L0 r9 a-f:64 | r8 a-f:64 | r7 a-f:64 | r5 a-f:64 | L1 r6 a-f:60 | L6 r1 a-f:100", "trigger=2",
     "level0: L0 r9 a-f | L0 r8 a-f | L0 r7 a-f | L0 r5 a-f -> L1 new 256 boundaries f 8"},
    {"a tier with many runs is compacted into the next one",
     "L1 r8 a-c:10 | r7 a-b:10 e-f:10 | L6 r1 a-c:640 d-f:640", "trigger=2",
     "runs: L1 r8 a-c | L1 r7 a-b -> L2 new 256 boundaries c 8"},
    /* With a trigger of 2, the soft limit of a tier is 4 runs, and its hard limit 6. */
    {"runs at the soft limit are merged although the tiers exceed their share",
     "L1 r5 a-f:9 | r4 a-f:9 | r3 a-f:9 | r2 a-f:9 | L6 r1 a-f:100", "trigger=2",
     "runs: L1 r5 a-f | L1 r4 a-f | L1 r3 a-f | L1 r2 a-f -> L2 new 256 boundaries f 8"},
    {"a tier at the hard limit goes before level 0",
     "L0 r9 a-f:9 | r8 a-f:9 | L1 " SIX_RUNS " | L6 r1 a-f:640", "trigger=2", "runs" SIX_RUNS_DOWN},
    {"so it does in a manual compaction of other keys",
     "L0 r9 a-z:9 | L1 " SIX_RUNS " | L6 r1 a-f:640", "trigger=2 manual from=y",
     "manual" SIX_RUNS_DOWN},
    {"a tier that is already above the hard limit does not hold level 0 back",
     "L0 r10 a-f:9 | r9 a-f:9 | L1 r8 a-f:9 | " SIX_RUNS " | L6 r1 a-f:640", "trigger=2",
     "level0: L0 r10 a-f | L0 r9 a-f -> L1 new 256 boundaries f 8"},
    {"a unit of 16 tables' size with less under it skips the other tiers",
     "L1 r3 x-z:512 | r2 x-z:512 | L6 r1 a-f:9000 x-z:64", "trigger=2",
     "runs: L1 r3 x-z | L1 r2 x-z | L6 r1 x-z -> L6 r1 65"},
    {"runs that do not overlap become one without a rewrite",
     "L1 r8 a-b:10 | r7 c-d:10 | L6 r1 a-c:640 d-f:640", "trigger=2",
     "runs move: L1 r8 a-b -> L1 r7 0"},
    {"only the tables that overlap nothing move to the older run",
     "L1 r8 a-a:10 b-c:10 e-f:10 | r7 c-d:10 | L6 r1 a-f:640", "",
     "runs move: L1 r8 a-a e-f -> L1 r7 0"},
    {"a table does not move to a run of a deeper tier",
     "L1 r8 a-b:10 | L4 r7 c-d:10 | L6 r1 a-f:640", "", "nothing"},
    {"a table does not skip a run that it overlaps",
     "L1 r8 a-b:10 | r7 b-d:10 | r6 d-f:10 | L6 r1 a-f:640", "", "nothing"},
    {"a table does not join the run of a damaged one that it overlaps",
     "L1 r8 a-b:10 | r7 b-d:10(q) | L6 r1 a-f:640", "", "nothing"},
    {"idle: two runs are enough, and stay in their tier",
     "L1 r8 a-c:10 | r7 a-b:10 | L6 r1 a-c:640 d-f:640", "idle",
     "idle: L1 r8 a-c | L1 r7 a-b -> L1 r8 256 boundaries c 8"},
    {"idle: a load pays for merging twice its size", "L0 r8 a-c:10 | r7 a-b:10 | L6 r1 a-f:640",
     "idle load=10", "idle: L0 r8 a-c | L0 r7 a-b -> L0 r8 256 boundaries f 8"},
    {"idle: the levels above count against that",
     "L1 r9 a-f:2 | L5 r8 a-c:10 | r7 a-b:10 | L6 r1 a-f:640", "idle load=10", "nothing"},
    {"idle: a load below a quarter of the last level does not have that rewritten",
     "L1 r7 a-b:60 | L6 r1 a-f:600", "idle load=149", "nothing"},
    {"idle: runs are not merged past a damaged table",
     "L1 r8 a-c:10 | r7 a-c:10(q) | r6 a-c:10 | L6 r1 a-f:640", "idle", "nothing"},
    {"idle: two runs of level 0", "L0 r8 a-c:10 | r7 a-b:10 | L6 r1 a-f:640", "idle",
     "idle: L0 r8 a-c | L0 r7 a-b -> L1 new 256 boundaries f 8"},
    {"idle: a single run stays", "L0 r8 a-c:10 | L1 r7 a-b:10 | L6 r1 a-f:640(n110)", "idle",
     "nothing"},
    {"idle: a smaller share of the tiers is enough", "L1 r7 a-b:60 | L6 r1 a-f:600", "idle",
     "idle: L1 r7 a-b | L6 r1 a-f -> L6 r1 61"},
    {"idle: tiers below a tenth of the last level stay", "L1 r7 a-b:59 | L6 r1 a-f:600", "idle",
     "nothing"},
    /* A seek pays for 100 bytes in each run that a merge saves. */
    {"seeks: the small runs merge first", "L0 r8 a-c:50 | r7 a-b:50 | L6 r1 a-f:6400",
     "seeks=2 credit=9000", "runs: L0 r8 a-c | L0 r7 a-b -> L0 r8 256 boundaries f 8"},
    {"seeks: level 0 doesn't skip the tiers unless the last level is paid for",
     "L0 r8 a-b:60 | r7 e-f:60 | L6 r1 a-f:200", "seeks=2 credit=150",
     "runs: L0 r8 a-b | L0 r7 e-f -> L1 new 256 boundaries f 8"},
    {"seeks: too few", "L0 r8 a-c:60 | r7 a-b:60 | L6 r1 a-f:6400", "seeks=1 credit=9000",
     "nothing"},
    {"seeks: many pay for the last level", "L1 r7 a-b:100 | L6 r1 a-f:6400", "seeks=65 credit=9000",
     "runs: L1 r7 a-b | L6 r1 a-f -> L6 r1 64"},
    {"seeks: only overlapped tables must be paid for", "L1 r7 a-b:100 | L6 r1 a-c:100 d-f:6400",
     "seeks=2 credit=9000", "runs: L1 r7 a-b | L6 r1 a-c -> L6 r1 51"},
    {"seeks: not beyond the credit", "L1 r7 a-b:100 | L6 r1 a-f:6400", "seeks=65 credit=6499",
     "nothing"},
    {"seeks: runs are not merged past a damaged table",
     "L1 r8 a-c:10 | r7 a-c:10(q) | r6 a-c:10 | L6 r1 a-f:640", "seeks=99 credit=9000", "nothing"},
    {"a thin deepest tier does not have the last level rewritten: the tier above joins it",
     "L1 r8 a-f:200 | L4 r7 a-f:59 | L6 r1 a-f:600", "",
     "share move: L1 r8 a-f -> L4 new 256 boundaries f 8"},
    {"small runs of the deepest tier are merged in place",
     "L5 r8 a-f:10 | r7 a-f:10 | L6 r1 a-f:600", "trigger=2",
     "runs: L5 r8 a-f | L5 r7 a-f -> L5 r8 64"},
    {"larger runs of the deepest tier go to the last level",
     "L5 r8 a-f:30 | r7 a-f:30 | L6 r1 a-f:600", "trigger=2",
     "runs: L5 r8 a-f | L5 r7 a-f | L6 r1 a-f -> L6 r1 61"},
    {"two levels only: small runs of level 0 are merged in place",
     "L0 r8 a-f:10 | r7 a-f:10 | L1 r1 a-f:600", "trigger=2 levels=2",
     "level0: L0 r8 a-f | L0 r7 a-f -> L0 r8 64"},
    {"manual: level 0", "L0 r8 a-c:10 | L6 r1 a-f:640", "manual",
     "manual: L0 r8 a-c -> L1 new 256 boundaries f 8"},
    {"manual: a tier", "L1 r8 a-c:10 | L6 r1 a-f:640", "manual",
     "manual: L1 r8 a-c | L6 r1 a-f -> L6 r1 60"},
    {"manual: the tiers are gathered from the top, past empty ones",
     "L1 r9 a-c:10 | r8 a-c:10 | L4 r7 a-c:10 | L6 r1 a-f:640", "manual",
     "manual: L1 r9 a-c | L1 r8 a-c -> L4 new 256 boundaries f 8"},
    {"range: a wider table is split where the needed tables of the last level end",
     "L1 r8 a-h:10 | L6 r1 a-b:64 c-e:64 f-h:64", "manual from=d to=e",
     "manual: L1 r8 a-h -> L1 r8 boundaries be 0"},
    {"leveled range: a wider table is split too", "L1 r8 a-h:10 | L2 r1 a-b:64 c-e:64 f-h:64",
     "leveled manual from=d to=e", "manual: L1 r8 a-h -> L1 r8 boundaries be 0"},
    {"range, two levels only: so is a table of level 0",
     "L0 r8 a-h:10 | L1 r1 a-b:64 c-e:64 f-h:64", "levels=2 manual from=d to=e",
     "manual: L0 r8 a-h -> L0 r8 boundaries be 0"},
    {"leveled range, two levels only: the same", "L0 r8 a-h:10 | L1 r1 a-b:64 c-e:64 f-h:64",
     "leveled levels=2 manual from=d to=e", "manual: L0 r8 a-h -> L0 r8 boundaries be 0"},
    {"manual: nothing to do", "L6 r1 a-f:640", "manual", "nothing"},
    {"manual: a single tombstone", "L6 r1 a-c:64 d-f:64(t1)", "manual",
     "manual: L6 r1 d-f -> L6 r1 128"},
    {"range: only tables that overlap it",
     "L1 r8 a-b:10 c-d:10 e-f:10 | L6 r1 a-b:64 c-d:64 e-f:64", "manual from=c to=e",
     "manual: L1 r8 c-d | L6 r1 c-d -> L6 r1 38"},
    {"range: the end is exclusive", "L1 r8 a-b:10 e-f:10 | L6 r1 a-b:64 e-f:64",
     "manual from=c to=e", "nothing"},
    {"range: the start is inclusive", "L1 r8 a-c:10 e-f:10 | L6 r1 a-c:64 e-f:64",
     "manual from=c to=e", "manual: L1 r8 a-c | L6 r1 a-c -> L6 r1 38"},
    {"range without an end", "L1 r8 a-b:10 e-f:10 | L6 r1 a-b:64 e-f:64", "manual from=e",
     "manual: L1 r8 e-f | L6 r1 e-f -> L6 r1 38"},
    {"range without a start", "L1 r8 a-c:10 e-f:10 | L6 r1 a-b:64 e-f:64", "manual to=e",
     "manual: L1 r8 a-c | L6 r1 a-b -> L6 r1 38"},
    {"range: a table of level 0, and those that overlap it there",
     "L0 r9 d-f:64 | r8 c-d:64 | r7 a-b:64 | L6 r1 a-f:640", "manual from=c to=d",
     "manual: L0 r9 d-f | L0 r8 c-d -> L1 new 256 boundaries f 8"},
    {"range: a deeper tier first", "L1 r8 b-e:10 | L3 r5 d-e:10 | L6 r1 a-f:64",
     "manual from=b to=c", "manual: L3 r5 d-e | L6 r1 a-f -> L6 r1 38"},
    {"range: only the table in it is rewritten for its tombstones", "L6 r1 a-c:64(t4) d-f:64(t5)",
     "manual from=a to=b", "manual: L6 r1 a-c -> L6 r1 128"},
    {"leveled: only the table in the range goes down",
     "L1 r5 a-b:1 d-e:1 | L2 r4 a-e:1 | L3 r3 a-e:1", "leveled manual from=d to=e",
     "manual: L1 r5 d-e | L2 r4 a-e -> L2 r4 64"},
    {"leveled: range, nothing to do", "L1 r5 a-b:1 | L2 r4 a-c:1 | L3 r3 d-e:1",
     "leveled manual from=d to=e", "nothing"},
    {"a table is not moved to the last level with another compression",
     "L1 r6 a-b:64 | L6 r1 c-f:64(z)", "bottom=lz4", "share: L1 r6 a-b -> L6 r1 65"},
    {"a table is moved to the last level with the same compression",
     "L1 r6 a-b:64(z) | L6 r1 c-f:64(z)", "bottom=lz4", "share move: L1 r6 a-b -> L6 r1 65"},
    {"another compression than the last level's: manual", "L6 r1 a-c:64 d-f:64(z)",
     "manual bottom=lz4", "manual: L6 r1 a-c -> L6 r1 128"},
    {"another compression than the last level's: range", "L6 r1 a-c:64 d-f:64",
     "manual bottom=lz4 from=d", "manual: L6 r1 d-f -> L6 r1 128"},
    {"compression of an earlier setting: not when idle", "L6 r1 a-c:64(zs)", "idle bottom=lz4",
     "nothing"},
    {"compression of an earlier setting: manual", "L6 r1 a-c:64(zs)", "manual bottom=lz4",
     "manual: L6 r1 a-c -> L6 r1 128"},
    {"garbage: only what a sample has found", "L6 r1 a-c:64(t10) d-f:64(x10@10..20)", "idle",
     "nothing"},
    {"garbage: the greatest share first", "L6 r1 a-c:640(g300) d-f:64(g40)", "",
     "garbage: L6 r1 d-f -> L6 r1"},
    {"garbage: in any level, and alone", "L0 r3 a-f:10 | L1 r2 a-b:10(g9) | L6 r1 a-f:640", "",
     "garbage: L1 r2 a-b -> L1 r2"},
    {"garbage: after due compactions", "L0 r3 a-f:9 | r2 a-f:9 | L6 r1 a-f:640(g600)", "trigger=2",
     "level0: L0 r3 a-f | L0 r2 a-f -> L1 new 256 boundaries f 8"},
    /* Tables have 64 bytes here, so less than 4 is tiny. */
    {"tiny neighbors are merged while the result is tiny", "L6 r1 a-a:64 b-b:1 c-c:1 d-d:1 e-e:1",
     "", "garbage: L6 r1 b-b c-c d-d -> L6 r1"},
    {"tiny neighbors: not if they are large enough together", "L6 r1 a-b:2 c-d:2", "", "nothing"},
    {"tiny neighbors: not with a damaged one", "L6 r1 a-b:1(q) c-d:1", "", "nothing"},
    {"tiny neighbors: also in a tier", "L1 r2 a-a:1 c-c:1 | L6 r1 a-c:64 d-f:64", "",
     "garbage: L1 r2 a-a c-c -> L1 r2"},
    {"tiny neighbors: not across the end of a table of the last level",
     "L1 r2 a-a:1 d-d:1 | L6 r1 a-c:64 d-f:64", "", "nothing"},
    {"tiny neighbors: leveled", "L1 r2 a-a:1 d-d:1 | L2 r1 a-c:64 d-f:64", "leveled",
     "garbage: L1 r2 a-a d-d -> L1 r2"},
    {"manual: not tombstones that a snapshot needs", "L6 r1 d-f:64(t5,s70)", "keep=69 manual",
     "nothing"},
    {"manual: nothing has expired", "L6 r1 d-f:64(x5@10..20)", "now_ms=9 manual", "nothing"},
    {"manual: a single expired entry", "L6 r1 d-f:64(x5@10..1000000)", "now_ms=10 manual",
     "manual: L6 r1 d-f -> L6 r1 128"},
    {"manual: a single old version", "L6 r1 d-f:64(o5@60..1000)", "keep=60 manual",
     "manual: L6 r1 d-f -> L6 r1 128"},
    {"manual: only old versions that a snapshot needs", "L6 r1 d-f:64(o5@60..1000)",
     "keep=59 manual", "nothing"},

    {"leveled: below the trigger", "L0 r3 a-f:64 | r2 a-f:64 | r1 a-f:64", "leveled", "nothing"},
    {"leveled: level 0 with overlapping tables",
     "L0 r9 b-c:64 | r8 c-d:64 | L1 r5 a-b:10 d-e:10 f-g:10", "leveled trigger=2",
     "level0: L0 r9 b-c | L0 r8 c-d | L1 r5 a-b d-e -> L1 r5 64"},
    {"leveled: level 1 first if it exceeds its size by more",
     "L0 r9 a-b:64 | r8 a-b:64 | L1 r5 a-b:320 | L2 r4 a-b:1", "leveled trigger=2",
     "size: L1 r5 a-b | L2 r4 a-b -> L2 r4 64"},
    {"leveled: level 0 first if writes wait for it",
     "L0 r9 a-b:64 | r8 a-b:64 | L1 r5 a-b:250 | L2 r4 a-b:1", "leveled trigger=2 stop=2",
     "level0: L0 r9 a-b | L0 r8 a-b | L1 r5 a-b -> L1 r5 64"},
    {"leveled: not into a level 1 that is far too large",
     "L0 r9 a-b:64 | r8 a-b:64 | L1 r5 a-b:320 | L2 r4 a-b:1", "leveled trigger=2 stop=2",
     "size: L1 r5 a-b | L2 r4 a-b -> L2 r4 64"},
    {"leveled: level 0 is moved", "L0 r9 b-c:64 | r8 d-e:64 | L1 r5 f-g:64", "leveled trigger=2",
     "level0 move: L0 r9 b-c | L0 r8 d-e -> L1 r5 64"},
    {"leveled: level 1 within its size", "L1 r5 a-b:64 c-d:63 | L2 r4 a-d:64", "leveled trigger=2",
     "nothing"},
    {"leveled: level 1 at its size", "L1 r5 a-b:64 c-e:64 | L2 r4 a-d:64", "leveled trigger=2",
     "size: L1 r5 a-b | L2 r4 a-d -> L2 r4 64"},
    {"leveled: all tables over the same one below go together",
     "L1 r5 b-b:32 c-c:32 d-d:32 f-g:32 | L2 r4 a-f:640", "leveled trigger=2",
     "size: L1 r5 b-b c-c d-d | L2 r4 a-f -> L2 r4 64"},
    {"leveled: the table with the least overlap for its size",
     "L1 r5 a-b:20 c-d:100 e-f:20 | L2 r4 a-b:60 c-d:200 e-f:50", "leveled trigger=2",
     "size: L1 r5 c-d | L2 r4 c-d -> L2 r4 64"},
    {"leveled: small runs of level 0 are merged in place",
     "L0 r9 a-f:2 | r8 a-f:2 | r7 a-f:2 | r6 a-f:2 | L1 r5 a-f:200", "leveled",
     "level0: L0 r9 a-f | L0 r8 a-f | L0 r7 a-f | L0 r6 a-f -> L0 r9 64"},
    {"leveled: tiny runs do not have a larger one rewritten",
     "L0 r9 a-f:1 | r8 a-f:1 | r7 a-f:1 | r6 a-f:15 | L1 r5 a-f:200", "leveled",
     "level0: L0 r9 a-f | L0 r8 a-f | L0 r7 a-f -> L0 r9 64"},
    {"leveled: a table is moved", "L1 r5 a-b:64 c-d:64 | L2 r4 d-e:64", "leveled trigger=2",
     "size move: L1 r5 a-b -> L2 r4 64"},
    {"leveled: level 2 below its size", "L2 r4 a-e:1279", "leveled trigger=2", "nothing"},
    {"leveled: the most overfull level first", "L1 r5 a-b:130 | L2 r4 a-e:2560",
     "leveled trigger=2", "size move: L2 r4 a-e -> L3 new 64"},
    {"leveled: the last level has no size", "L2 r4 a-e:99999", "leveled trigger=2 levels=3",
     "nothing"},
    {"leveled: manual, from the top", "L0 r9 a-b:1 | L1 r5 a-b:1 | L2 r4 a-e:1", "leveled manual",
     "manual: L0 r9 a-b | L1 r5 a-b -> L1 r5 64"},
    {"leveled: manual, to the deepest level", "L1 r5 a-b:1 d-e:1 | L2 r4 a-e:1", "leveled manual",
     "manual: L1 r5 a-b d-e | L2 r4 a-e -> L2 r4 64"},
    {"leveled: manual, nothing to do", "L2 r4 a-e:1", "leveled manual", "nothing"},
    {"leveled: several runs of a tiered store",
     "L1 r5 a-b:64 | r4 b-c:64 | r3 e-f:64 | L2 r2 c-d:64 | r1 d-e:64", "leveled trigger=2",
     "size: L1 r5 a-b | L1 r4 b-c | L2 r2 c-d | L2 r1 d-e -> L2 r2 64"},
    {"damaged table in level 0: first older runs move down",
     "L0 r4 a-f:64 | r3 a-f:64(q) | r2 a-f:64 | L6 r1 a-f:640", "trigger=2",
     "runs: L0 r2 a-f -> L1 new 256 boundaries f 8"},
    {"damaged table in level 0: then the table itself",
     "L0 r5 a-f:64 | r4 a-f:64 | r3 a-f:64(q) | L1 r2 a-f:64 | L6 r1 a-f:640", "trigger=2",
     "runs move: L0 r3 a-f -> L1 new 64"},
    {"damaged table in level 1: level 0 is compacted",
     "L0 r5 a-f:64 | r4 a-f:64 | L1 r3 a-f:64(q) | r2 a-f:64 | L6 r1 a-f:640", "trigger=2",
     "level0: L0 r5 a-f | L0 r4 a-f -> L1 new 256 boundaries f 8"},
    {"damaged table without overlap: it is ignored",
     "L0 r4 a-b:64 | r3 e-f:64(q) | r2 a-b:64 | L6 r1 a-f:640", "trigger=2",
     "level0: L0 r4 a-b | L0 r2 a-b -> L1 new 256 boundaries f 8"},
    {"damaged table in the last level: outputs are above it",
     "L1 r9 a-f:64 | L6 r5 c-d:64(q) | r1 a-f:64", "", "share: L1 r9 a-f | L6 r1 a-f -> L6 new 65"},
    {"damaged table in the last level: outputs join the run above it",
     "L1 r9 a-f:64 | L6 r6 a-f:64 | r5 c-d:64(q)", "", "share: L1 r9 a-f | L6 r6 a-f -> L6 r6 65"},
    {"damaged table in the last level: older tables are merged, never moved above it",
     "L0 r9 a-a:64 | r8 p-p:64 | L6 r6 z-z:64 | r5 m-z:64(q) | r1 m-n:64", "trigger=2",
     "level0: L0 r9 a-a | L0 r8 p-p | L6 r1 m-n -> L6 r6 64"},
    {"leveled: outputs above a damaged table", "L0 r9 a-f:64 | r8 a-f:64 | L1 r5 a-c:64(q) d-f:64",
     "leveled trigger=2", "level0: L0 r9 a-f | L0 r8 a-f | L1 r5 d-f -> L1 new 64"},
    {"leveled: a table with garbage is rewritten in place", "L2 r1 a-c:64 d-f:64(g30)", "leveled",
     "garbage: L2 r1 d-f -> L2 r1"},
};

/* Each row of `scripts` names a rule of the picker, and has a version, a policy and the plan that
 * the rule demands for them. plan_text.h explains the notation. */
TEST_EACH(planner_makes_the_plan_that_the_named_rule_demands, script, scripts)
{
    char *words = must_strdup(script->policy);
    const struct compaction_policy policy = plan_text_policy(words);
    struct version *version = plan_text_version(script->version);
    struct compaction_plan plan = {0};
    struct buf text = {0};

    ck_ok(compaction_plan_make(version, &policy, &plan));

    plan_text_print(&plan, &text);
    expect_plan_text(script, &text);
    buf_deinit(&text);
    compaction_plan_deinit(&plan);
    version_unref(version);
    free(words);
}

/* There are 8 boundaries, and an output table should have at least 8 bytes. */
static const struct boundary_density {
    const char *name;
    unsigned level0_bytes, boundaries_per_shared_one;
} boundary_densities[] = {
    {"64 bytes fill 8 tables, so all boundaries are shared", 64, 1},
    {"62 bytes do not fill 8 tables, so every second is shared", 62, 2},
    {"32 bytes fill 4 tables, so every second is shared", 32, 2},
    {"16 bytes fill 2 tables, so every fourth is shared", 16, 4},
};

/* Every compaction ends its output tables at the shared boundaries. A unit can reach from one to
 * the next, and its compaction needs that much temporary space. So they must be as dense as the
 * least size of a table allows. */
TEST_EACH(compaction_has_a_shared_boundary_for_each_table_that_it_can_fill, density,
          boundary_densities)
{
    const unsigned last_level_tables = 8, run_bytes = density->level0_bytes / 2;
    char words[] = "trigger=2", text[256];
    const struct compaction_policy policy = plan_text_policy(words);
    snprintf(text, sizeof text,
             "L0 r3 a-p:%u | r2 a-p:%u | "
             "L6 r1 a-b:64 c-d:64 e-f:64 g-h:64 i-j:64 k-l:64 m-n:64 o-p:64",
             run_bytes, run_bytes);
    struct version *version = plan_text_version(text);
    struct compaction_plan plan = {0};

    must_ok(compaction_plan_make(version, &policy, &plan));

    ck_assert_uint_eq(plan.boundary_count, last_level_tables); /* one at the end of each */
    ck_assert_uint_eq(plan.boundary_mask + 1, density->boundaries_per_shared_one);
    compaction_plan_deinit(&plan);
    version_unref(version);
}
