/* Applying many edits number once gives the same result as applying them one by one, or the same
 * error. */
#include <stdio.h>
#include <stdlib.h>

#include "engine/manifest/replay.h"
#include "prng.h"
#include "suite.h"

#define TABLES 24
#define ABSENT (-1) /* in place of a level */

/* Two manifest states that get the same edits: `replayed` all number once, `applied` one by one. */
struct pair {
    struct manifest_state replayed, applied;
    struct manifest_replay replay;
};

static void pair_init(struct pair *pair)
{
    *pair = (struct pair){0};
    ck_ok(manifest_state_init(&pair->replayed));
    ck_ok(manifest_state_init(&pair->applied));
    pair->replay.state = &pair->replayed;
}

static void pair_deinit(struct pair *pair)
{
    manifest_replay_deinit(&pair->replay);
    manifest_state_deinit(&pair->replayed);
    manifest_state_deinit(&pair->applied);
}

/* Each number has its own key, so different tables fit into any run. The file id is number + 1. */
static void add_table(struct manifest_edit *edit, uint32_t level, size_t number)
{
    char key[8];
    struct manifest_table table = {.level = level,
                                   .run_id = 1 + number % 3,
                                   .file_id = number + 1,
                                   .file_bytes = 1000 + number,
                                   .entry_count = 1,
                                   .sequence_min = 1,
                                   .sequence_max = 9};
    snprintf(key, sizeof key, "k%03zu", number);
    ck_ok(buf_append_slice(&table.smallest, varve_slice_str(key)));
    ck_ok(buf_append_fixed64(&table.smallest, entry_tag(9, ENTRY_PUT)));
    ck_ok(buf_assign(&table.largest, buf_slice(&table.smallest)));
    ck_ok(manifest_edit_add_table(edit, &table));
    manifest_table_deinit(&table);
}

static void remove_table(struct manifest_edit *edit, uint32_t level, size_t number)
{
    ck_ok(manifest_edit_remove_table(edit, level, number + 1));
}

/* Gives the edit to both states, and empties it. */
static void replay_and_apply_edit(struct pair *pair, struct manifest_edit *edit)
{
    struct version *version = NULL;
    ck_ok(manifest_replay_edit(&pair->replay, edit));
    ck_ok(manifest_state_prepare(&pair->applied, edit, NULL, &version, NULL));
    manifest_state_apply(&pair->applied, edit, version);
    manifest_edit_deinit(edit);
    *edit = (struct manifest_edit){0};
}

static void expect_equal_states(const struct pair *pair)
{
    struct buf bytes[2] = {{0}, {0}};
    const struct manifest_state *states[2] = {&pair->replayed, &pair->applied};
    for (size_t i = 0; i < 2; i++) {
        struct manifest_edit edit = {0};
        ck_ok(manifest_state_to_edit(states[i], /* next_file_id */ 100, &edit));
        ck_ok(manifest_edit_encode(&edit, &bytes[i]));
        manifest_edit_deinit(&edit);
    }
    ck_assert_int_eq(varve_slice_compare(buf_slice(&bytes[0]), buf_slice(&bytes[1])), 0);
    buf_deinit(&bytes[0]);
    buf_deinit(&bytes[1]);
}

/* An open collects the table changes of all edits, and builds one version at the end. Building one
 * for each edit, as a running store does, would take quadratic time. */
TEST(replaying_random_edits_at_once_gives_the_same_state_as_applying_each)
{
    const unsigned edits = 400, levels = 4, changed_percent = 20, absent_percent = 40;
    struct prng prng = prng_make(/* seed */ 5);
    struct pair pair;
    pair_init(&pair);
    int level_of[TABLES];
    for (size_t table = 0; table < TABLES; table++)
        level_of[table] = ABSENT;

    size_t moves = 0; /* a table that one edit both removes and adds is the hard case */
    for (unsigned e = 1; e <= edits; e++) {
        struct manifest_edit edit = {.has_last_sequence = true,
                                     .last_sequence = e,
                                     .has_last_segment = true,
                                     .last_segment = e};
        for (size_t table = 0; table < TABLES; table++) {
            if (!prng_chance(&prng, changed_percent))
                continue;
            const int from = level_of[table];
            const int to =
                prng_chance(&prng, absent_percent) ? ABSENT : (int)prng_below(&prng, levels);
            if (from != ABSENT)
                remove_table(&edit, (uint32_t)from, table);
            if (to != ABSENT)
                add_table(&edit, (uint32_t)to, table);
            level_of[table] = to;
            moves += from != ABSENT && to != ABSENT;
        }
        replay_and_apply_edit(&pair, &edit);
    }
    ck_ok(manifest_replay_end(&pair.replay, NULL));

    expect_equal_states(&pair);
    ck_assert_uint_gt(moves, 100); /* the seed has produced plenty of them */
    pair_deinit(&pair);
}

/* The only table before each of these edits. */
#define EXISTING_TABLE 4u
#define ITS_LEVEL 1u

static void remove_another_table(struct manifest_edit *edit)
{
    remove_table(edit, ITS_LEVEL, EXISTING_TABLE + 1);
}

static void remove_from_another_level(struct manifest_edit *edit)
{
    remove_table(edit, ITS_LEVEL + 1, EXISTING_TABLE);
}

static void remove_twice(struct manifest_edit *edit)
{
    remove_table(edit, ITS_LEVEL, EXISTING_TABLE);
    remove_table(edit, ITS_LEVEL, EXISTING_TABLE);
}

static void add_again(struct manifest_edit *edit)
{
    add_table(edit, ITS_LEVEL + 1, EXISTING_TABLE);
}

static void add_another_file_with_the_same_keys(struct manifest_edit *edit)
{
    const uint64_t unused_file_id = 9;
    add_table(edit, ITS_LEVEL, EXISTING_TABLE);
    edit->added[0].file_id = unused_file_id;
}

static const struct invalid_edit {
    const char *name;
    void (*fill)(struct manifest_edit *edit);
} invalid_edits[] = {
    {"it removes a table that is not there", remove_another_table},
    {"it removes a table from the wrong level", remove_from_another_level},
    {"it removes a table twice", remove_twice},
    {"it adds a table that exists", add_again},
    {"it adds a table that overlaps another of its run", add_another_file_with_the_same_keys},
};

/* A replay only collects table changes, so it reports a contradiction among them at its end. */
TEST_EACH(replay_ends_as_corrupt_if_an_edit_contradicts_the_tables, invalid, invalid_edits)
{
    struct pair pair;
    struct manifest_edit edit = {0};
    pair_init(&pair);
    add_table(&edit, ITS_LEVEL, EXISTING_TABLE);
    replay_and_apply_edit(&pair, &edit);

    invalid->fill(&edit);
    ck_ok(manifest_replay_edit(&pair.replay, &edit));

    struct varve_error error = {0};
    ck_status(manifest_replay_end(&pair.replay, &error), VARVE_CORRUPT);
    ck_assert_str_ne(error.text, "");
    manifest_edit_deinit(&edit);
    pair_deinit(&pair);
}
