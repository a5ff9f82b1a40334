/*
 * Exhaustively tests short sequences of steps on two keys.
 *
 * A step is a write, a flush, a snapshot, its release, a compaction, a reopen, the death of the
 * process, or the passing of time. Every sequence of up to N steps is executed on a store in
 * memory. After the last step both keys are read in every possible way, now and in every live
 * snapshot, and compared with a model.
 *
 * Two sequences that leave the store in the same structure behave the same from then on, so only
 * one of them is extended. Two structures are equal if their memtables and tables hold the same
 * entries, each snapshot sees the same entries, and all time differences are equal.
 *
 * With VARVE_BUDGET=long all sequences of seven steps are tested with this shortcut and all of five
 * steps without it, which takes about four minutes. VARVE_STEPS sets the length for the run with
 * the shortcut. Shorter runs test a random sample of the longest sequences, selected by VARVE_SEED.
 *
 * A failure prints its sequence. Set VARVE_ORDER to repeat only this one: "tiered pa f pa f m".
 */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/hash.h"
#include "budget.h"
#include "crash_env.h"
#include "must.h"
#include "store_rig.h"
#include "stored.h"
#include "suite.h"

#define STEPS_MAX 8
#define STEPS_LONG_UNMERGED 5
#define SNAPSHOTS_MAX 2
#define KEYS 2
#define START_MS 1700000000000u
#define TTL_S 5u
#define ADVANCE_MS 10000u /* more than TTL_S, so one step lets all keys with a TTL expire */

static const char *const key_names[KEYS] = {"a", "b"};

enum step_kind {
    STEP_PUT,
    STEP_PUT_TTL,
    STEP_DELETE,
    STEP_FLUSH,
    STEP_SNAPSHOT,     /* does nothing if SNAPSHOTS_MAX snapshots exist */
    STEP_RELEASE,      /* releases the oldest snapshot */
    STEP_COMPACT_ONCE, /* runs one compaction that is due */
    STEP_COMPACT,      /* compacts the whole store */
    STEP_REOPEN,       /* also releases all snapshots */
    STEP_KILL,
    STEP_ADVANCE,
};
struct step {
    enum step_kind kind;
    unsigned key;
    const char *name;
};
static const struct step steps[] = {
    {STEP_PUT, 0, "pa"},         {STEP_PUT, 1, "pb"},     {STEP_PUT_TTL, 0, "ta"},
    {STEP_PUT_TTL, 1, "tb"},     {STEP_DELETE, 0, "da"},  {STEP_DELETE, 1, "db"},
    {STEP_FLUSH, 0, "f"},        {STEP_SNAPSHOT, 0, "s"}, {STEP_RELEASE, 0, "r"},
    {STEP_COMPACT_ONCE, 0, "m"}, {STEP_COMPACT, 0, "c"},  {STEP_REOPEN, 0, "o"},
    {STEP_KILL, 0, "x"},         {STEP_ADVANCE, 0, "+"},
};
#define STEPS (sizeof steps / sizeof steps[0])

/* A sequence of steps. */
struct order {
    uint8_t steps[STEPS_MAX]; /* indices into `steps` */
    uint8_t count;
};

/* The expected state of a key in one snapshot. */
struct model_key {
    bool is_present;
    uint64_t number; /* number of the put, from which the value is derived */
    uint64_t revision, expires_at_ms;
};
/* What the store, or one of its snapshots, must show. */
struct expected_view {
    const struct varve_snapshot *snapshot; /* NULL: the current state */
    uint64_t time_ms;
    struct model_key keys[KEYS];
};

struct world {
    const struct compaction_style *style;
    const struct order *order;
    struct crash_env *crash;
    struct varve_db *db;
    struct varve_batch *batch;
    struct expected_view now;
    struct expected_view held[SNAPSHOTS_MAX]; /* oldest first */
    size_t held_count;
    uint64_t puts;
};

static void order_print(const struct compaction_style *style, const struct order *order,
                        char text[64])
{
    size_t size = (size_t)snprintf(text, 64, "%s", style->name);
    for (size_t i = 0; i < order->count; i++)
        size += (size_t)snprintf(text + size, 64 - size, " %s", steps[order->steps[i]].name);
}

#define EXPECT(world, condition) expect(world, condition, #condition, __LINE__)

static void expect(const struct world *world, bool condition, const char *what, int line)
{
    char text[64];
    if (condition)
        return;
    order_print(world->style, world->order, text);
    ck_abort_msg("VARVE_ORDER=\"%s\", line %d: %s", text, line, what);
}

static void world_open(struct world *world)
{
    struct varve_options options;
    rig_options(&options);
    options.compaction = world->style->compaction;
    options.max_levels = 3; /* so that a few steps reach the last level */
    options.level_multiplier = 2;
    options.compression_bottom = VARVE_COMPRESSION_NONE; /* so that tables can be moved there */
    options.level0_trigger = 2;
    options.wal_segments_spare = 0;
    world->db = rig_open(crash_env_env(world->crash), &options);
}

static struct varve_slice value_make(char value[16], uint64_t number)
{
    return varve_slice_of(value, (size_t)snprintf(value, 16, "value %02" PRIu64, number));
}

static void step_write(struct world *world, const struct step *step)
{
    char value[16];
    struct varve_slice key = varve_slice_str(key_names[step->key]);
    struct model_key *model = &world->now.keys[step->key];

    *model = (struct model_key){.is_present = step->kind != STEP_DELETE};
    varve_batch_clear(world->batch);
    if (model->is_present)
        model->number = ++world->puts;
    if (step->kind == STEP_PUT_TTL)
        model->expires_at_ms = world->now.time_ms + TTL_S * 1000;
    enum varve_status status =
        !model->is_present ? varve_batch_delete(world->batch, key)
                           : varve_batch_put_with(
                                 world->batch, key, value_make(value, model->number),
                                 &(struct varve_attributes){.expires_at_ms = model->expires_at_ms});
    EXPECT(world, status == VARVE_OK);
    EXPECT(world,
           varve_write(world->db, world->batch, VARVE_SYNC_OFF, &model->revision) == VARVE_OK);
}

static void step_snapshot(struct world *world)
{
    if (world->held_count == SNAPSHOTS_MAX)
        return;
    struct expected_view *view = &world->held[world->held_count++];
    *view = world->now;
    EXPECT(world, varve_snapshot_acquire(world->db, &view->snapshot) == VARVE_OK);
}

static void step_release(struct world *world)
{
    if (world->held_count == 0)
        return;
    varve_snapshot_release(world->db, world->held[0].snapshot);
    world->held_count--;
    for (size_t i = 0; i < world->held_count; i++)
        world->held[i] = world->held[i + 1];
}

/*
 * Runs jobs until one of them changes the tables. For the leveled style, temporarily shrinks the
 * target sizes so that all levels but the last exceed them, as if there were more data.
 */
static void step_compact_once(struct world *world)
{
    struct varve_db *db = world->db;
    const struct version *before = db->versions.read_state.rw.read_state->version;
    size_t memtable_bytes = db->core.options.memtable_bytes;
    if (world->style->compaction == VARVE_COMPACTION_LEVELED) {
        db->core.options.memtable_bytes = 1;
        background_schedule_compaction(&db->background);
    }
    while (db_step(db) && db->versions.read_state.rw.read_state->version == before)
        ;
    db->core.options.memtable_bytes = memtable_bytes;
}

static void world_close(struct world *world)
{
    while (world->held_count > 0)
        step_release(world);
    EXPECT(world, varve_close(world->db) == VARVE_OK);
    world->db = NULL;
}

static void world_abandon(struct world *world)
{
    while (world->held_count > 0)
        step_release(world);
    db_abandon(world->db);
    world->db = NULL;
}

static void step_do(struct world *world, const struct step *step)
{
    switch (step->kind) {
    case STEP_PUT:
    case STEP_PUT_TTL:
    case STEP_DELETE:
        step_write(world, step);
        break;
    case STEP_FLUSH:
        EXPECT(world, varve_flush(world->db, /* wait */ true) == VARVE_OK);
        break;
    case STEP_SNAPSHOT:
        step_snapshot(world);
        break;
    case STEP_RELEASE:
        step_release(world);
        break;
    case STEP_COMPACT_ONCE:
        step_compact_once(world);
        break;
    case STEP_COMPACT:
        EXPECT(world, varve_compact(world->db, /* wait */ true) == VARVE_OK);
        break;
    case STEP_REOPEN:
        world_close(world);
        world_open(world);
        break;
    case STEP_KILL:
        world_abandon(world);
        world_open(world);
        break;
    case STEP_ADVANCE:
        world->now.time_ms += ADVANCE_MS;
        crash_env_pass_ms(world->crash, ADVANCE_MS);
        break;
    }
}

static bool model_sees(const struct expected_view *view, unsigned key)
{
    const struct model_key *model = &view->keys[key];
    return model->is_present && (model->expires_at_ms == 0 || model->expires_at_ms > view->time_ms);
}

static void check_get(const struct world *world, const struct expected_view *view, unsigned key)
{
    char text[16];
    struct varve_value value = {0};
    const struct model_key *model = &view->keys[key];
    enum varve_status status =
        varve_get(world->db, varve_slice_str(key_names[key]), view->snapshot, &value);
    EXPECT(world, status == (model_sees(view, key) ? VARVE_OK : VARVE_NOT_FOUND));
    if (status != VARVE_OK)
        return;
    EXPECT(world, varve_slice_compare(value.data, value_make(text, model->number)) == 0);
    EXPECT(world, value.revision == model->revision);
    EXPECT(world, value.attributes.expires_at_ms == model->expires_at_ms);
    varve_value_release(&value);
}

static void check_iterator_at(const struct world *world, const struct expected_view *view,
                              unsigned key, const struct varve_iterator *it)
{
    char text[16];
    const struct model_key *model = &view->keys[key];
    EXPECT(world,
           varve_slice_compare(varve_iterator_key(it), varve_slice_str(key_names[key])) == 0);
    EXPECT(world,
           varve_slice_compare(varve_iterator_value(it), value_make(text, model->number)) == 0);
    EXPECT(world, varve_iterator_revision(it) == model->revision);
    EXPECT(world, varve_iterator_attributes(it).expires_at_ms == model->expires_at_ms);
}

static void check_scans(const struct world *world, const struct expected_view *view)
{
    const struct varve_iterator_options options = {.snapshot = view->snapshot};
    struct varve_iterator *it = NULL;
    EXPECT(world, varve_iterator_new(world->db, &options, &it) == VARVE_OK);
    enum varve_status status = varve_iterator_seek_first(it);
    for (unsigned key = 0; key < KEYS; key++)
        if (model_sees(view, key)) {
            EXPECT(world, status == VARVE_OK);
            check_iterator_at(world, view, key, it);
            status = varve_iterator_next(it);
        }
    EXPECT(world, status == VARVE_END);
    status = varve_iterator_seek_last(it);
    for (unsigned key = KEYS; key-- > 0;)
        if (model_sees(view, key)) {
            EXPECT(world, status == VARVE_OK);
            check_iterator_at(world, view, key, it);
            status = varve_iterator_prev(it);
        }
    EXPECT(world, status == VARVE_END);
    varve_iterator_free(it);
}

static void world_check(const struct world *world)
{
    for (size_t i = 0; i <= world->held_count; i++) {
        const struct expected_view *view = i < world->held_count ? &world->held[i] : &world->now;
        for (unsigned key = 0; key < KEYS; key++)
            check_get(world, view, key);
        check_scans(world, view);
    }
}

/* Appends a number to `shape`, the encoding of a store's structure. Instead of sequence numbers and
 * absolute times, a shape records which snapshots see each entry, and time differences. */
static void shape_number(struct buf *shape, uint64_t number)
{
    must_ok(buf_append(shape, &number, sizeof number));
}

static void shape_entries(const struct world *world, struct entry_iterator *it, struct buf *shape)
{
    for (it->ops->seek_first(it); it->valid; it->ops->next(it)) {
        uint64_t tag = entry_key_tag(it->key), seen = 0;
        for (size_t i = 0; i < world->held_count; i++)
            seen += entry_tag_sequence(tag) <= world->held[i].snapshot->sequence;
        const uint64_t expires_ms = stored_put_decode(it->key, it->value).attributes.expires_at_ms;
        must_ok(buf_append_slice(shape, entry_user_key(it->key)));
        shape_number(shape, entry_tag_kind(tag));
        shape_number(shape, seen);
        shape_number(shape, expires_ms != 0 ? expires_ms - world->now.time_ms + 1 : 0);
    }
    must_ok(it->status);
    shape_number(shape, UINT64_MAX);
    entry_iterator_free(it);
}

static uint64_t world_shape(const struct world *world, struct buf *shape)
{
    struct varve_db *db = world->db;
    const struct read_state *read_state = db->versions.read_state.rw.read_state;
    struct entry_iterator *it = NULL;

    buf_clear(shape);
    shape_number(shape, world->held_count);
    for (size_t i = 0; i < world->held_count; i++)
        shape_number(shape, world->now.time_ms - world->held[i].time_ms);
    bool compaction_is_scheduled = db->background.mu.compactions[0].state != COMPACTION_SLOT_IDLE;
    shape_number(shape, db->background.mu.flush.queued * 2u + compaction_is_scheduled);
    shape_number(shape, read_state->waiting_count);
    for (size_t i = 0; i <= read_state->waiting_count; i++) {
        must_ok(
            memtable_iterator_new(i == 0 ? read_state->active : read_state->waiting[i - 1], &it));
        shape_entries(world, it, shape);
    }
    for (size_t l = 0; l < VARVE_LEVELS_MAX; l++)
        for (size_t r = 0; r < read_state->version->levels[l].run_count; r++) {
            const struct run *run = &read_state->version->levels[l].runs[r];
            shape_number(shape, l);
            for (size_t t = 0; t < run->table_count; t++)
                shape_number(shape, run->tables[t]->meta.entry_count);
            must_ok(run_iterator_new(db->tables, run, /* fill */ false, &it));
            shape_entries(world, it, shape);
        }
    return hash_slice(buf_slice(shape));
}

/* Executes a sequence on an empty store, with checks after the last step or after each one. Returns
 * a hash of the resulting structure. */
static uint64_t run_and_check_sequence(const struct compaction_style *style,
                                       const struct order *order, bool check_all, struct buf *shape,
                                       struct varve_stats *stats)
{
    struct world world = {
        .style = style,
        .order = order,
        .crash = crash_env_new(/* seed */ 1),
        .now = {.time_ms = START_MS},
    };
    struct varve_stats some = {0};
    must_ok(varve_batch_new(&world.batch));
    crash_env_set_wall_ms(world.crash, START_MS);
    world_open(&world);
    for (size_t i = 0; i < order->count; i++) {
        step_do(&world, &steps[order->steps[i]]);
        if (check_all || i + 1 == order->count)
            world_check(&world);
    }
    uint64_t hash = world_shape(&world, shape);
    varve_stats_read(world.db, &some);
    stats->flushes += some.flushes;
    stats->compactions += some.compactions;
    stats->trivial_moves += some.trivial_moves;
    world_abandon(&world);
    EXPECT(&world, crash_env_open_handles(world.crash) == 0);
    crash_env_free(world.crash);
    varve_batch_free(world.batch);
    return hash;
}

/* The set of known structures. */
struct shape_set {
    uint64_t *hashes; /* 0: free slot */
    size_t count, capacity;
};

/* False if the hash was in the set already. */
static bool shape_set_add(struct shape_set *set, uint64_t hash)
{
    hash += hash == 0;
    if (2 * set->count >= set->capacity) {
        struct shape_set larger = {.capacity = set->capacity == 0 ? 1024 : 2 * set->capacity};
        larger.hashes = must_calloc(larger.capacity, sizeof *larger.hashes);
        for (size_t i = 0; i < set->capacity; i++)
            if (set->hashes[i] != 0)
                (void)shape_set_add(&larger, set->hashes[i]);
        free(set->hashes);
        *set = larger;
    }
    size_t at = hash % set->capacity;
    while (set->hashes[at] != 0) {
        if (set->hashes[at] == hash)
            return false;
        at = (at + 1) % set->capacity;
    }
    set->hashes[at] = hash;
    set->count++;
    return true;
}

struct order_list {
    struct order *orders;
    size_t count, capacity;
};

static void order_list_add(struct order_list *list, const struct order *order)
{
    if (list->count == list->capacity) {
        list->capacity = list->capacity == 0 ? 64 : 2 * list->capacity;
        list->orders = must_realloc(list->orders, list->capacity, sizeof *list->orders);
    }
    list->orders[list->count++] = *order;
}

/* Runs the sequences of up to `length` steps. With `merge_equal`, it extends only one of those that
 * lead to the same structure. */
static void run_and_check_all_sequences(const struct compaction_style *style, size_t length,
                                        bool merge_equal)
{
    struct shape_set seen = {0};
    struct order_list from = {0};
    struct buf shape = {0};
    struct varve_stats stats = {0};
    /* Of the longest sequences, only one in every `sampled` is executed. */
    uint64_t ran = 0, sampled = budget_choose(5, 3, 1);

    order_list_add(&from, &(struct order){0});
    for (size_t n = 1; n <= length; n++) {
        struct order_list to = {0};
        for (size_t i = 0; i < from.count; i++)
            for (uint8_t s = 0; s < STEPS; s++) {
                if (n == length && (i * STEPS + s) % sampled != budget_offset(sampled))
                    continue;
                struct order order = from.orders[i];
                order.steps[order.count++] = s;
                uint64_t hash =
                    run_and_check_sequence(style, &order, /* check_all */ false, &shape, &stats);
                ran++;
                if (n < length && (!merge_equal || shape_set_add(&seen, hash)))
                    order_list_add(&to, &order);
            }
        free(from.orders);
        from = to;
    }
    printf("%s: %" PRIu64 " sequences of up to %zu steps, %zu structures; %" PRIu64
           " flushes, %" PRIu64 " compactions, %" PRIu64 " moves\n",
           style->name, ran, length, seen.count, stats.flushes, stats.compactions,
           stats.trivial_moves);
    ck_assert_uint_gt(stats.flushes, 0);
    ck_assert_uint_gt(stats.compactions, 0);
    free(from.orders);
    free(seen.hashes);
    buf_deinit(&shape);
}

/* Parses `text`, the value of VARVE_ORDER. Returns false if it is NULL or blank. */
static bool order_parse(const char *text, const struct compaction_style **ret_style,
                        struct order *ret_order)
{
    char *copy = must_strdup(text != NULL ? text : "");
    char *rest = NULL;
    const char *word = strtok_r(copy, " ", &rest);
    *ret_style = NULL;
    for (size_t i = 0; word != NULL && i < COUNT_OF(compaction_styles); i++)
        if (strcmp(compaction_styles[i].name, word) == 0)
            *ret_style = &compaction_styles[i];
    ck_assert_msg(word == NULL || *ret_style != NULL, "VARVE_ORDER: no style %s", word);
    while (word != NULL && (word = strtok_r(NULL, " ", &rest)) != NULL) {
        uint8_t s = 0;
        while (s < STEPS && strcmp(steps[s].name, word) != 0)
            s++;
        ck_assert_msg(s < STEPS && ret_order->count < STEPS_MAX, "VARVE_ORDER: at %s", word);
        ret_order->steps[ret_order->count++] = s;
    }
    free(copy);
    return *ret_style != NULL;
}

/* If VARVE_ORDER is set, runs its sequence if that is for this style, and returns true. */
static bool replay_requested_sequence(const struct compaction_style *style)
{
    const struct compaction_style *requested_style = NULL;
    struct order order = {0};
    struct buf shape = {0};
    struct varve_stats stats = {0};
    if (!order_parse(getenv("VARVE_ORDER"), &requested_style, &order))
        return false;
    if (requested_style == style)
        (void)run_and_check_sequence(style, &order, /* check_all */ true, &shape, &stats);
    buf_deinit(&shape);
    return true;
}

/* A step is a write to one of two keys, a flush, a snapshot, a compaction, a restart or the passing
 * of time. After each sequence, gets and scans must agree with a model, also in every snapshot. A
 * failure prints the VARVE_ORDER that replays it. */
TEST_EACH(reads_match_the_model_after_every_short_sequence_of_steps, style, compaction_styles)
{
    const size_t length = number_from_environment("VARVE_STEPS", budget_choose(4, 5, 7));
    if (replay_requested_sequence(style))
        return;

    run_and_check_all_sequences(style, length, /* merge_equal */ true);
    if (budget_is_long())
        run_and_check_all_sequences(style, STEPS_LONG_UNMERGED, /* merge_equal */ false);
}
