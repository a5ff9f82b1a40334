/*
 * Random operations on a store and on a simple model. One run executes thousands of operations: all
 * kinds of writes and reads, snapshots and iterators that must not change, flushes, compactions,
 * and reopenings after a close or a crash, each time with other options. Revisions are compared
 * too. Replicas follow the store at their own pace, and must end up equal to it. In memory the
 * clock moves only by the walk, and keys expire. A failure prints the seed; set VARVE_SEED to
 * repeat the run.
 */
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "budget.h"
#include "crash_env.h"
#include "must.h"
#include "replica.h"
#include "sizes.h"
#include "store_rig.h"
#include "suite.h"
#include "tmpdir.h"

#define KEYS_FEW 700u
#define KEYS_MANY 4000u
#define SNAPSHOTS 4
#define CURSORS 4
#define REPLICAS 3
#define VALUE_BYTES_MAX 70000u
#define BATCH_OPS_MAX 12u
/* What indexes and filters may use on top of the block cache; see engine/core/options.c. */
#define TABLES_BEYOND_BYTES MIB(64)

struct held_snapshot {
    const struct varve_snapshot *snapshot;
    struct model model;
};
/* An iterator, with a model of what it must show and of where it must be. */
struct cursor {
    bool keys_only;
    struct varve_iterator *it;
    struct model model;
    uint8_t bounds[2][VARVE_KEY_BYTES_MAX];
    struct varve_slice start, end;
    size_t low, high; /* the model's entries [low, high) are within the iterator's bounds */
    size_t at;
    bool has_position;
    bool is_paused; /* paused on the entry `at` */
};

struct walk {
    uint64_t seed;
    struct prng prng;
    struct crash_env *crash; /* NULL on a real file system */
    struct env *env;
    const char *path;
    bool stepped;
    uint64_t keys;
    struct varve_db *db;
    struct varve_batch *batch;
    struct model model;
    uint64_t revision;      /* of the last write */
    bool revision_may_skip; /* revisions may have a gap before the next write */
    unsigned opens;
    struct held_snapshot snapshots[SNAPSHOTS];
    struct cursor cursors[CURSORS];
    struct replica replicas[REPLICAS];
    uint8_t *value;
    struct varve_stats stats; /* totals across all reopenings */
};

#define WALK_ASSERT(walk, condition)                                                               \
    ck_assert_msg(condition, "seed %" PRIu64 ": %s", (walk)->seed, #condition)
#define WALK_STATUS(walk, expression, expected)                                                    \
    walk_status(walk, expression, expected, #expression, __LINE__)

static void walk_status(const struct walk *walk, enum varve_status got, enum varve_status expected,
                        const char *what, int line)
{
    ck_assert_msg(got == expected, "seed %" PRIu64 ", line %d: %s returns %s", walk->seed, line,
                  what, varve_status_name(got));
}

/*
 * Builds the key for `number`. Some keys are prefixes of others, some contain zero or 0xff bytes,
 * and some have the maximum length.
 */
static struct varve_slice key_make(uint8_t key[VARVE_KEY_BYTES_MAX], uint64_t number)
{
    size_t size = (size_t)snprintf((char *)key, 32, "%c%" PRIu64, (int)('a' + number % 7), number);
    switch (number % 11) {
    case 0:
        key[size++] = 0;
        break;
    case 1:
        memset(key, 0xff, size = number % 29 + 1);
        break;
    case 2:
        size = 1 + number % 3;
        break;
    case 3:
        memset(key + size, 'k', 200);
        size += 200;
        break;
    case 4:
        if (number % 100 == 4) {
            memset(key + size, 'z', VARVE_KEY_BYTES_MAX - size);
            size = VARVE_KEY_BYTES_MAX;
        }
        break;
    default:
        break;
    }
    return varve_slice_of(key, size);
}

static struct varve_slice key_pick(struct walk *walk, uint8_t key[VARVE_KEY_BYTES_MAX])
{
    return key_make(key, prng_below(&walk->prng, walk->keys));
}

static struct varve_slice value_pick(struct walk *walk)
{
    size_t size = prng_below(&walk->prng, 120);
    if (prng_chance(&walk->prng, 3))
        size = prng_below(&walk->prng, 3000);
    if (prng_below(&walk->prng, 500) == 0)
        size = prng_below(&walk->prng, VALUE_BYTES_MAX);
    uint64_t bytes = prng_next(&walk->prng);
    for (size_t i = 0; i < size; i++)
        walk->value[i] = (uint8_t)(bytes >> (i % 8 * 8)) ^ (uint8_t)(i >> 3);
    return varve_slice_of(walk->value, size);
}

/* The attributes that an ordinary put gets now. With a real clock its time is not known, and 0. */
static struct varve_attributes plain_attributes(const struct walk *walk)
{
    return (struct varve_attributes){.modified_at_ms =
                                         walk->crash != NULL ? env_wall_ms(walk->env) : 0};
}

static void attributes_compare(const struct walk *walk, struct varve_attributes found,
                               const struct model_entry *entry)
{
    const struct varve_attributes *expected = &entry->attributes;
    WALK_ASSERT(walk, found.expires_at_ms == expected->expires_at_ms);
    WALK_ASSERT(walk, found.modified_at_ms != 0);
    WALK_ASSERT(walk,
                expected->modified_at_ms == 0 || found.modified_at_ms == expected->modified_at_ms);
}

static enum varve_sync sync_pick(struct walk *walk)
{
    return prng_chance(&walk->prng, 20) ? VARVE_SYNC_ON : VARVE_SYNC_OFF;
}

static void options_pick(struct walk *walk, struct varve_options *options)
{
    struct prng *prng = &walk->prng;
    varve_options_init(options);
    options->memtable_bytes = prng_between(prng, KIB(64), KIB(200));
    options->memtable_entries = prng_between(prng, 1000, 3000);
    options->max_memtables = prng_between(prng, 2, 4);
    options->group_bytes = prng_between(prng, KIB(4), KIB(64));
    options->wal_segments_spare = prng_below(prng, 4);
    if (prng_chance(prng, 30))
        options->changes_keep_bytes = prng_below(prng, MIB(1));
    options->block_bytes = 1024u << prng_below(prng, 4);
    options->block_restart_interval = prng_between(prng, 1, 32);
    options->bloom_bits_per_key = prng_below(prng, 13);
    options->compression = (enum varve_compression)prng_below(prng, VARVE_COMPRESSION_ZSTD + 1);
    options->compression_bottom =
        (enum varve_compression)prng_below(prng, VARVE_COMPRESSION_ZSTD + 1);
    options->table_bytes = prng_between(prng, KIB(64), KIB(128));
    options->block_cache_bytes = MIB(1);
    options->max_open_tables = 16;
    if (walk->crash != NULL && prng_chance(prng, 50))
        rig_options_shrink_caches(options);
    options->level0_trigger = prng_between(prng, 2, 6);
    options->level0_stop = options->level0_trigger + prng_between(prng, 1, 5);
    options->compaction =
        prng_chance(prng, 50) ? VARVE_COMPACTION_TIERED : VARVE_COMPACTION_LEVELED;
    options->max_levels = prng_between(prng, 2, VARVE_LEVELS_MAX);
    options->level_multiplier = prng_between(prng, 2, 4);
}

static void walk_open(struct walk *walk)
{
    struct varve_options options;
    struct varve_error error = {0};
    options_pick(walk, &options);
    options.compaction_workers = walk->opens++ % 2 == 0 ? 4 : 1; /* both, in each walk */
    enum varve_status status =
        db_open(walk->path, &options, walk->env, walk->stepped, &walk->db, &error);
    ck_assert_msg(status == VARVE_OK, "seed %" PRIu64 ": %s: %s (%s)", walk->seed,
                  varve_status_name(status), error.text, error.path);
}

static void check_next_revision(struct walk *walk, uint64_t revision)
{
    if (walk->revision_may_skip)
        WALK_ASSERT(walk, revision > walk->revision);
    else
        WALK_ASSERT(walk, revision == walk->revision + 1);
    walk->revision = revision;
    walk->revision_may_skip = false;
}

static void do_put(struct walk *walk)
{
    uint8_t bytes[VARVE_KEY_BYTES_MAX];
    struct varve_slice key = key_pick(walk, bytes), value = value_pick(walk);
    uint64_t revision = 0;
    WALK_STATUS(walk, varve_put(walk->db, key, value, sync_pick(walk), &revision), VARVE_OK);
    check_next_revision(walk, revision);
    model_put_with(&walk->model, key, value, revision, plain_attributes(walk));
}

static void do_delete(struct walk *walk)
{
    uint8_t bytes[VARVE_KEY_BYTES_MAX];
    struct varve_slice key = key_pick(walk, bytes);
    uint64_t revision = 0;
    WALK_STATUS(walk, varve_delete(walk->db, key, sync_pick(walk), &revision), VARVE_OK);
    check_next_revision(walk, revision);
    (void)model_delete(&walk->model, key);
}

/* The bounds of a range deletion, in the arrays. */
struct bounds {
    uint8_t bytes[2][VARVE_KEY_BYTES_MAX];
    struct varve_slice start, end;
};

/* Most ranges have a few keys, from `key` on. Some are wide, and some of these are open. */
static void bounds_pick(struct walk *walk, struct varve_slice key, struct bounds *b)
{
    const size_t after = model_seek(&walk->model, key) + 1 + prng_below(&walk->prng, 8);
    const bool is_wide = prng_chance(&walk->prng, 6);
    struct varve_slice other = key_pick(walk, b->bytes[1]);
    if (!is_wide && after < walk->model.count)
        other = walk->model.entries[after]->key;
    memmove(b->bytes[1], other.data, other.size);
    memcpy(b->bytes[0], key.data, key.size);
    const int order = varve_slice_compare(key, other);
    b->start = varve_slice_of(b->bytes[order > 0], order > 0 ? other.size : key.size);
    b->end = varve_slice_of(b->bytes[order <= 0], order > 0 ? key.size : other.size);
    if (order == 0 || (is_wide && prng_chance(&walk->prng, 10)))
        b->end.size = 0;
    if (is_wide && prng_chance(&walk->prng, 10))
        b->start.size = 0;
}

/* Adds a put with random attributes to the batch and to the model. */
static void put_add(struct walk *walk, struct varve_slice key, struct varve_slice value)
{
    struct varve_attributes given = {0}, expected = plain_attributes(walk);
    if (walk->crash != NULL && prng_chance(&walk->prng, 33)) {
        const uint64_t ms = prng_between(&walk->prng, 1, 3000);
        given.expires_at_ms = varve_expiry_after_ms(walk->db, ms);
        expected.expires_at_ms = varve_store_time_ms(walk->db) + ms;
    }
    if (prng_chance(&walk->prng, 25)) {
        given.modified_at_ms = prng_between(&walk->prng, 1, VARVE_MODIFIED_AT_MS_MAX);
        expected.modified_at_ms = given.modified_at_ms;
    }
    WALK_STATUS(walk, varve_batch_put_with(walk->batch, key, value, &given), VARVE_OK);
    model_put_with(&walk->model, key, value, 0, expected);
}

/* Adds an operation on or from `key` to the batch and to the model. A put has revision 0 there. */
static void operation_add(struct walk *walk, struct varve_slice key)
{
    const uint64_t roll = prng_below(&walk->prng, 100);
    const struct varve_slice value = value_pick(walk);
    if (roll < 4) {
        struct bounds b;
        bounds_pick(walk, key, &b);
        WALK_STATUS(walk, varve_batch_delete_range(walk->batch, b.start, b.end), VARVE_OK);
        model_delete_range(&walk->model, b.start, b.end);
    } else if (roll < 25) {
        WALK_STATUS(walk, varve_batch_delete(walk->batch, key), VARVE_OK);
        (void)model_delete(&walk->model, key);
    } else {
        put_add(walk, key, value);
    }
}

/* Writes a random batch, on the condition that a key has the revision that it has in the model. Its
 * keys come from a small set, so that some occur twice. */
static void do_batch(struct walk *walk)
{
    uint8_t bytes[VARVE_KEY_BYTES_MAX];
    const size_t count = prng_below(&walk->prng, BATCH_OPS_MAX + 1);
    const uint64_t base = prng_below(&walk->prng, walk->keys);
    const struct varve_slice checked = key_pick(walk, bytes);
    const struct model_entry *entry = model_get(&walk->model, checked);
    uint64_t revision = entry != NULL ? entry->revision : 0;
    const struct varve_check check = {
        .key = checked, .kind = VARVE_CHECK_IS, .revisions = &revision, .revision_count = 1};
    varve_batch_clear(walk->batch);
    WALK_STATUS(walk, varve_batch_check(walk->batch, &check), VARVE_OK);
    for (size_t i = 0; i < count; i++)
        operation_add(walk, key_make(bytes, (base + prng_below(&walk->prng, 9)) % walk->keys));
    WALK_ASSERT(walk, varve_batch_count(walk->batch) == count);
    WALK_STATUS(walk, varve_write(walk->db, walk->batch, sync_pick(walk), &revision), VARVE_OK);
    if (count == 0) {
        WALK_ASSERT(walk, walk->revision_may_skip || revision == walk->revision);
        return;
    }
    check_next_revision(walk, revision);
    for (size_t i = 0; i < walk->model.count; i++)
        if (walk->model.entries[i]->revision == 0)
            walk->model.entries[i]->revision = revision;
}

static void do_pass_time(struct walk *walk)
{
    if (walk->crash == NULL)
        return;
    crash_env_pass_ms(walk->crash, prng_below(&walk->prng, 40));
    model_expire(&walk->model, varve_store_time_ms(walk->db));
}

static void get_compare(struct walk *walk, const struct model *model,
                        const struct varve_snapshot *snapshot)
{
    uint8_t bytes[VARVE_KEY_BYTES_MAX];
    struct varve_slice key = key_pick(walk, bytes);
    struct varve_value value = {0};
    const struct model_entry *entry = model_get(model, key);
    WALK_STATUS(walk, varve_get(walk->db, key, snapshot, &value),
                entry != NULL ? VARVE_OK : VARVE_NOT_FOUND);
    if (entry == NULL)
        return;
    WALK_ASSERT(walk, varve_slice_compare(value.data, entry->value) == 0);
    WALK_ASSERT(walk, value.revision == entry->revision);
    attributes_compare(walk, value.attributes, entry);
    varve_value_release(&value);
}

static void snapshot_drop(struct walk *walk, struct held_snapshot *held)
{
    varve_snapshot_release(walk->db, held->snapshot);
    model_deinit(&held->model);
    *held = (struct held_snapshot){0};
}

static void do_snapshot(struct walk *walk)
{
    struct held_snapshot *held = &walk->snapshots[prng_below(&walk->prng, SNAPSHOTS)];
    if (held->snapshot != NULL) {
        rig_expect_snapshot(walk->db, held->snapshot, &held->model);
        snapshot_drop(walk, held);
        return;
    }
    WALK_STATUS(walk, varve_snapshot_acquire(walk->db, &held->snapshot), VARVE_OK);
    if (!walk->revision_may_skip)
        WALK_ASSERT(walk, varve_snapshot_revision(held->snapshot) == walk->revision);
    model_clone(&walk->model, &held->model);
}

static void cursor_drop(struct cursor *cursor)
{
    varve_iterator_free(cursor->it);
    model_deinit(&cursor->model);
    *cursor = (struct cursor){0};
}

static void cursor_copy_model(struct walk *walk, struct cursor *cursor)
{
    model_clone(&walk->model, &cursor->model);
    cursor->low = model_seek(&cursor->model, cursor->start);
    cursor->high =
        cursor->end.size > 0 ? model_seek(&cursor->model, cursor->end) : cursor->model.count;
    cursor->has_position = cursor->is_paused = false;
}

static void cursor_renew(struct walk *walk, struct cursor *cursor)
{
    WALK_STATUS(walk, varve_iterator_renew(cursor->it), VARVE_OK);
    model_deinit(&cursor->model);
    cursor_copy_model(walk, cursor);
}

static void cursor_open(struct walk *walk, struct cursor *cursor)
{
    struct varve_iterator_options options = {
        .fill_cache = prng_chance(&walk->prng, 50),
        .max_hidden = prng_chance(&walk->prng, 50) ? prng_between(&walk->prng, 1, 50) : 0,
        .skip_damaged = prng_chance(&walk->prng, 20),
        .keys_only = prng_chance(&walk->prng, 20),
    };
    cursor->keys_only = options.keys_only;
    if (prng_chance(&walk->prng, 50))
        options.start = key_pick(walk, cursor->bounds[0]);
    if (prng_chance(&walk->prng, 50))
        options.end = key_pick(walk, cursor->bounds[1]);
    WALK_STATUS(walk, varve_iterator_new(walk->db, &options, &cursor->it), VARVE_OK);
    cursor->start = options.start;
    cursor->end = options.end;
    cursor_copy_model(walk, cursor);
}

/*
 * Sets the expected position to model entry `at`, and returns the expected status: VARVE_END if
 * `there` is false or `at` is out of bounds.
 */
static enum varve_status cursor_place(struct cursor *cursor, size_t at, bool there)
{
    cursor->has_position = there && at >= cursor->low && at < cursor->high;
    cursor->at = at;
    return cursor->has_position ? VARVE_OK : VARVE_END;
}

static enum varve_status cursor_seek_model(struct cursor *cursor, struct varve_slice target,
                                           bool backwards)
{
    size_t at = model_seek(&cursor->model, target);
    if (!backwards)
        return cursor_place(cursor, at < cursor->low ? cursor->low : at, /* there */ true);
    bool exact = at < cursor->model.count &&
                 varve_slice_compare(cursor->model.entries[at]->key, target) == 0;
    size_t after = exact ? at + 1 : at; /* one past the last entry <= target */
    if (after > cursor->high)
        after = cursor->high;
    return cursor_place(cursor, after - 1, after > 0);
}

/*
 * Resumes a paused move until it completes. During each pause the store may free the iterator's
 * memtables and tables.
 */
static enum varve_status cursor_end_move(const struct cursor *cursor, enum varve_status status)
{
    while (status == VARVE_BUSY) {
        varve_iterator_pause(cursor->it);
        status = varve_iterator_resume(cursor->it);
    }
    return status;
}

static void cursor_compare(struct walk *walk, const struct cursor *cursor)
{
    const struct model_entry *entry = cursor->model.entries[cursor->at];
    WALK_ASSERT(walk, varve_slice_compare(varve_iterator_key(cursor->it), entry->key) == 0);
    const struct varve_slice value = cursor->keys_only ? varve_slice_str("") : entry->value;
    WALK_ASSERT(walk, varve_slice_compare(varve_iterator_value(cursor->it), value) == 0);
    WALK_ASSERT(walk, varve_iterator_value_bytes(cursor->it) == entry->value.size);
    if (prng_chance(&walk->prng, 50)) {
        struct varve_slice read = {0};
        WALK_STATUS(walk, varve_iterator_read_value(cursor->it, &read), VARVE_OK);
        WALK_ASSERT(walk, varve_slice_compare(read, entry->value) == 0);
    }
    WALK_ASSERT(walk, varve_iterator_revision(cursor->it) == entry->revision);
    attributes_compare(walk, varve_iterator_attributes(cursor->it), entry);
}

/*
 * Resumes the paused iterator in 80 % of calls. An iterator that is not resumed has no position
 * until the next seek.
 */
static void cursor_resume(struct walk *walk, struct cursor *cursor)
{
    cursor->is_paused = false;
    cursor->has_position = prng_chance(&walk->prng, 80);
    if (!cursor->has_position)
        return;
    WALK_STATUS(walk, varve_iterator_resume(cursor->it), VARVE_OK);
    cursor_compare(walk, cursor);
}

static void cursor_move(struct walk *walk, struct cursor *cursor)
{
    if (cursor->is_paused)
        cursor_resume(walk, cursor);
    uint8_t bytes[VARVE_KEY_BYTES_MAX];
    struct varve_slice target = key_pick(walk, bytes);
    enum varve_status expected = VARVE_INVALID;
    bool had_position = cursor->has_position;

    switch (prng_below(&walk->prng, 12)) {
    case 0:
        expected = cursor_place(cursor, cursor->low, /* there */ true);
        WALK_STATUS(walk, cursor_end_move(cursor, varve_iterator_seek_first(cursor->it)), expected);
        break;
    case 1:
        expected = cursor_place(cursor, cursor->high - 1, cursor->high > 0);
        WALK_STATUS(walk, cursor_end_move(cursor, varve_iterator_seek_last(cursor->it)), expected);
        break;
    case 2:
    case 3:
        expected = cursor_seek_model(cursor, target, /* backwards */ false);
        WALK_STATUS(walk, cursor_end_move(cursor, varve_iterator_seek(cursor->it, target)),
                    expected);
        break;
    case 4:
    case 5:
        expected = cursor_seek_model(cursor, target, /* backwards */ true);
        WALK_STATUS(walk, cursor_end_move(cursor, varve_iterator_seek_for_prev(cursor->it, target)),
                    expected);
        break;
    case 6:
    case 7:
    case 8:
        if (had_position)
            expected = cursor_place(cursor, cursor->at + 1, /* there */ true);
        WALK_STATUS(walk, cursor_end_move(cursor, varve_iterator_next(cursor->it)), expected);
        break;
    default:
        if (had_position)
            expected = cursor_place(cursor, cursor->at - 1, cursor->at > 0);
        WALK_STATUS(walk, cursor_end_move(cursor, varve_iterator_prev(cursor->it)), expected);
        break;
    }
    if (!cursor->has_position)
        return;
    cursor_compare(walk, cursor);
    cursor->is_paused = prng_chance(&walk->prng, 20);
    if (cursor->is_paused)
        varve_iterator_pause(cursor->it);
}

static void do_cursor(struct walk *walk)
{
    struct cursor *cursor = &walk->cursors[prng_below(&walk->prng, CURSORS)];
    if (cursor->it == NULL)
        cursor_open(walk, cursor);
    else if (prng_chance(&walk->prng, 5))
        cursor_renew(walk, cursor);
    else if (prng_chance(&walk->prng, 2))
        cursor_drop(cursor);
    else
        cursor_move(walk, cursor);
}

/* The first replica is quick, and the last one slow. */
static void do_follow(struct walk *walk)
{
    const size_t index = prng_below(&walk->prng, prng_between(&walk->prng, 1, REPLICAS));
    struct replica *replica = &walk->replicas[index];
    if (replica->db == NULL) {
        /* No commit is lost here, so a position may be gone, but never wrong. */
        WALK_ASSERT(walk, replica_attach(replica, walk->db) != VARVE_HISTORY_CHANGED);
    } else if (prng_chance(&walk->prng, 2)) {
        replica_detach(replica);
    } else if (replica->is_armed && !replica->is_woken && walk->stepped &&
               prng_chance(&walk->prng, 20)) {
        /* A replica that waits for changes must be woken if there are any. */
        const uint64_t commits = replica->commits;
        rig_run_jobs(walk->db);
        const bool is_woken = replica->is_woken;
        replica_catch_up_and_expect_equal(replica);
        WALK_ASSERT(walk, is_woken || replica->commits == commits);
    } else {
        (void)replica_follow(replica, prng_below(&walk->prng, 200 >> 2 * index));
    }
}

static void expect_replicas_catch_up(struct walk *walk)
{
    for (struct replica *replica = walk->replicas; replica < walk->replicas + REPLICAS; replica++) {
        if (replica->db == NULL)
            (void)replica_attach(replica, walk->db);
        replica_catch_up_and_expect_equal(replica);
        WALK_ASSERT(walk, replica->commits > 0 || replica->resets > 0);
        replica_deinit(replica);
    }
}

static void walk_release(struct walk *walk)
{
    for (size_t i = 0; i < REPLICAS; i++)
        replica_detach(&walk->replicas[i]);
    for (size_t i = 0; i < CURSORS; i++)
        cursor_drop(&walk->cursors[i]);
    for (size_t i = 0; i < SNAPSHOTS; i++)
        snapshot_drop(walk, &walk->snapshots[i]);
}

static void check_and_add_stats(struct walk *walk)
{
    struct varve_stats now = {0};
    varve_stats_read(walk->db, &now);
    WALK_ASSERT(walk, now.snapshots == 0 && now.iterators == 0);
    WALK_ASSERT(walk, now.state == VARVE_STATE_OK);
    WALK_ASSERT(walk, now.cache_bytes_max ==
                          walk->db->core.options.block_cache_bytes + TABLES_BEYOND_BYTES);
    walk->stats.flushes += now.flushes;
    walk->stats.compactions += now.compactions;
    walk->stats.trivial_moves += now.trivial_moves;
    walk->stats.wal_segments_recycled += now.wal_segments_recycled;
    walk->stats.bloom_useful += now.bloom_useful;
    walk->stats.stalls += now.stalls;
    walk->stats.range_deletes += now.range_deletes;
    walk->stats.recovery_frames += now.recovery_frames;
}

static void do_reopen(struct walk *walk)
{
    walk_release(walk);
    rig_expect_model(walk->db, &walk->model);
    check_and_add_stats(walk);
    bool clean = prng_chance(&walk->prng, 50);
    if (clean)
        WALK_STATUS(walk, varve_close(walk->db), VARVE_OK);
    else
        db_abandon(walk->db);
    walk->revision_may_skip = walk->revision_may_skip || !clean;
    walk_open(walk);
    check_and_add_stats(walk);
    rig_expect_model(walk->db, &walk->model);
}

static void do_rare_operation(struct walk *walk)
{
    switch (prng_below(&walk->prng, 40)) {
    case 0:
        do_reopen(walk);
        break;
    case 1:
        WALK_STATUS(walk, varve_compact(walk->db, prng_chance(&walk->prng, 50)), VARVE_OK);
        break;
    case 2:
    case 3:
        WALK_STATUS(walk, varve_flush(walk->db, prng_chance(&walk->prng, 50)), VARVE_OK);
        break;
    case 4:
    case 5:
    case 6:
        if (walk->stepped)
            db_idle(walk->db);
        break;
    case 7:
        rig_expect_model(walk->db, &walk->model);
        break;
    case 8:
    case 9:
        rig_mark_garbage(walk->db, prng_next(&walk->prng));
        break;
    default:
        if (walk->stepped)
            (void)db_step(walk->db);
        break;
    }
}

static void walk_step(struct walk *walk)
{
    uint64_t roll = prng_below(&walk->prng, 1000);
    if (roll < 330)
        do_put(walk);
    else if (roll < 430)
        do_delete(walk);
    else if (roll < 490)
        do_batch(walk);
    else if (roll < 510)
        do_pass_time(walk);
    else if (roll < 690)
        get_compare(walk, &walk->model, NULL);
    else if (roll < 692)
        do_snapshot(walk);
    else if (roll < 750) {
        const struct held_snapshot *held = &walk->snapshots[prng_below(&walk->prng, SNAPSHOTS)];
        if (held->snapshot != NULL)
            get_compare(walk, &held->model, held->snapshot);
    } else if (roll < 770)
        do_follow(walk);
    else if (roll < 980)
        do_cursor(walk);
    else
        do_rare_operation(walk);
}

/* Runs random operations on a new store at `path`, and compares each result with the model. `crash`
 * is NULL for the real file system. A `stepped` store has no threads. */
static void walk_and_compare_with_model(uint64_t seed, struct crash_env *crash, const char *path,
                                        bool stepped, size_t operations)
{
    struct walk walk = {.seed = seed,
                        .prng = prng_make(seed),
                        .crash = crash,
                        .env = crash != NULL ? crash_env_env(crash) : env_posix(),
                        .path = path,
                        .stepped = stepped};
    walk.keys = seed % 2 == 0 ? KEYS_FEW : KEYS_MANY;
    walk.value = must_calloc(1, VALUE_BYTES_MAX);
    walk.replicas[1].start = varve_slice_str("c5");
    walk.replicas[1].end = varve_slice_str("e");
    walk.replicas[2].start = varve_slice_str("b");
    ck_assert_int_eq(varve_batch_new(&walk.batch), VARVE_OK);
    walk_open(&walk);
    for (size_t i = 0; i < operations; i++)
        walk_step(&walk);
    expect_replicas_catch_up(&walk);
    walk_release(&walk);
    rig_expect_model(walk.db, &walk.model);
    check_and_add_stats(&walk);
    WALK_STATUS(&walk, varve_close(walk.db), VARVE_OK);
    printf("seed %" PRIu64 ": %zu operations, %" PRIu64 " flushes, %" PRIu64
           " compactions, %" PRIu64 " moves, %" PRIu64 " recycled segments, %" PRIu64
           " replayed frames, %" PRIu64 " waits\n",
           seed, operations, walk.stats.flushes, walk.stats.compactions, walk.stats.trivial_moves,
           walk.stats.wal_segments_recycled, walk.stats.recovery_frames, walk.stats.stalls);
    /* These loose minimums show that a long walk has made the store do each kind of work. */
    WALK_ASSERT(&walk, operations < 10000 ||
                           (walk.stats.flushes > 3 && walk.stats.compactions > 1 &&
                            walk.stats.bloom_useful > 0 && walk.stats.range_deletes > 50));
    varve_batch_free(walk.batch);
    model_deinit(&walk.model);
    free(walk.value);
}

static void walk_in_memory_and_compare_with_model(uint64_t seed, bool stepped, size_t operations)
{
    struct crash_env *crash = crash_env_new(seed);
    crash_env_set_wall_ms(crash, 1700000000123); /* any time that is not a whole second */
    walk_and_compare_with_model(seed, crash, RIG_STORE, stepped, operations);
    ck_assert_uint_eq(crash_env_open_handles(crash), 0);
    crash_env_free(crash);
}

static uint64_t first_seed(void)
{
    return number_from_environment("VARVE_SEED", 20240701);
}

/* The tests add these to the seed, so that each makes other walks. */
#define SEED_OFFSET_WITH_THREADS 1000u
#define SEED_OFFSET_ON_REAL_FILES 2000u

/* Writes, reads, iterators, snapshots, compactions and restarts are mixed at random, and each
 * result is compared with a sorted map. The walk runs the jobs itself, so its seed replays it
 * exactly. */
SERIAL_TEST(random_operations_match_the_model_without_threads)
{
    const uint64_t walks = budget_choose(1, 2, 60), operations = budget_choose(10000, 20000, 30000);
    for (uint64_t i = 0; i < walks; i++)
        walk_in_memory_and_compare_with_model(first_seed() + i, /* stepped */ true, operations);
}

/* Each result of random operations is compared with a sorted map, while the store's own threads
 * flush and compact. */
TEST(random_operations_match_the_model_with_background_threads)
{
    const uint64_t walks = budget_choose(1, 2, 30), operations = budget_choose(10000, 10000, 15000);
    for (uint64_t i = 0; i < walks; i++)
        walk_in_memory_and_compare_with_model(first_seed() + SEED_OFFSET_WITH_THREADS + i,
                                              /* stepped */ false, operations);
}

/* Each result of random operations is compared with a sorted map. Unlike the simulated disk, a real
 * one also exercises the store's system calls. */
TEST(random_operations_match_the_model_on_a_real_file_system)
{
    const uint64_t operations = budget_choose(2000, 4000, 50000);
    struct tmpdir dir = {0};
    tmpdir_make(&dir);

    walk_and_compare_with_model(first_seed() + SEED_OFFSET_ON_REAL_FILES, /* crash */ NULL,
                                tmpdir_path(&dir, "store"), /* stepped */ false, operations);

    tmpdir_remove(&dir);
}
