/*
 * Compares the store's iterator with a simple model, using random entries, snapshots, bounds and
 * moves. Also tests failures, and that skipping many hidden entries needs only a few seeks.
 */
#include <stdio.h>
#include <stdlib.h>

#include "array_iterator.h"
#include "budget.h"
#include "engine/memtable/memtable.h"
#include "engine/read/db_iterator.h"
#include "engine/table/merge_iterator.h"
#include "inserting_iterator.h"
#include "prng.h"
#include "stored.h"
#include "suite.h"

#define CHILDREN_MAX 4u
#define NOW_MS 1000000u
#define KEY_BYTES_MAX 4u
#define NOT_ON_KEY SIZE_MAX

/* A visible key with its value. */
struct shown {
    const struct array_entry *entry;
    struct varve_slice key, value;
    uint64_t revision;
};

/* Simulates how a store replaces memtables and tables: entries that the iterator can see stay,
 * others may disappear. */
struct source {
    struct entry_source base;
    struct fixture *fixture;
    _Atomic bool outdated;
    bool may_free; /* a pause frees the entries, as another thread could in a real store */
    bool lacks_memory;
    int renewed, freed;
    uint64_t garbage_count;
    struct buf garbage_first, garbage_last;
};

struct fixture {
    struct prng prng;
    struct source source;
    size_t count;
    struct array parts[CHILDREN_MAX];
    struct array all;
    uint64_t moves, fail_after;
    bool is_disturbed; /* call disturb after each move */
    bool unsteady;     /* the first child is a memtable that changes between moves */
    struct memtable_pool *pool;
    struct buf start, end;
    uint64_t sequence, horizon;
    uint64_t max_hidden;
    uint64_t pauses;
    struct shown *shown; /* visible keys within the bounds, in order */
    size_t shown_count;
    struct varve_iterator *it;
};

static struct varve_slice random_key(struct prng *prng, uint8_t at[KEY_BYTES_MAX])
{
    size_t size = prng_between(prng, 1, KEY_BYTES_MAX);
    for (size_t i = 0; i < size; i++)
        at[i] = (uint8_t)prng_below(prng, 2) * 'k';
    return varve_slice_of(at, size);
}

static void add_entry(struct fixture *f, struct varve_slice key, uint64_t sequence,
                      enum entry_kind kind, bool may_expire)
{
    uint8_t value[16] = {0};
    struct varve_attributes attributes = {.modified_at_ms = sequence};
    struct buf stored = {0};
    prng_bytes(&f->prng, value, sizeof value);
    if (may_expire)
        attributes.expires_at_ms = prng_between(&f->prng, NOW_MS - 2, NOW_MS + 3);
    if (kind == ENTRY_PUT)
        stored_put_make(&stored, attributes, varve_slice_of(value, 8 + prng_below(&f->prng, 8)));

    uint64_t tag = entry_tag(sequence, kind);
    array_add(&f->parts[prng_below(&f->prng, f->count)], key, tag, buf_slice(&stored));
    array_add(&f->all, key, tag, buf_slice(&stored));
    buf_deinit(&stored);
}

static void add(struct fixture *f, struct varve_slice key, uint64_t sequence, enum entry_kind kind)
{
    add_entry(f, key, sequence, kind, false);
}

/* True for a tombstone, and for a put that has expired. */
static bool is_dead(const struct array_entry *entry)
{
    const struct put put = stored_put_decode(buf_slice(&entry->key), buf_slice(&entry->value));
    return entry_tag_kind(entry_key_tag(buf_slice(&entry->key))) == ENTRY_DELETE ||
           expiry_has_passed(put.attributes.expires_at_ms, NOW_MS);
}

static bool within_bounds(const struct fixture *f, struct varve_slice key)
{
    return (f->start.size == 0 || varve_slice_compare(key, buf_slice(&f->start)) >= 0) &&
           (f->end.size == 0 || varve_slice_compare(key, buf_slice(&f->end)) < 0);
}

static void build_model(struct fixture *f)
{
    array_sort(&f->all);
    f->shown = calloc(f->all.count + 1, sizeof *f->shown);
    ck_assert_ptr_nonnull(f->shown);
    const struct array_entry *seen = NULL; /* the newest visible entry of the previous key */
    for (size_t i = 0; i < f->all.count; i++) {
        const struct array_entry *entry = &f->all.entries[i];
        struct varve_slice key = entry_user_key(buf_slice(&entry->key));
        uint64_t tag = entry_key_tag(buf_slice(&entry->key));
        if (entry_tag_sequence(tag) > f->sequence)
            continue;
        if (seen != NULL && varve_slice_compare(key, entry_user_key(buf_slice(&seen->key))) == 0)
            continue;
        seen = entry;
        if (is_dead(entry) || !within_bounds(f, key))
            continue;
        struct varve_slice value =
            stored_put_decode(buf_slice(&entry->key), buf_slice(&entry->value)).value;
        f->shown[f->shown_count++] = (struct shown){entry, key, value, entry_tag_sequence(tag)};
    }
}

static struct entry_iterator *merge_parts(struct fixture *f, bool may_fail)
{
    struct entry_iterator *children[CHILDREN_MAX], *merged = NULL;
    for (size_t i = 0; i < f->count; i++) {
        array_sort(&f->parts[i]);
        if (f->unsteady && i == 0)
            children[i] = inserting_iterator_new(f->pool, &f->parts[i], &f->prng, f->sequence);
        else
            children[i] =
                array_iterator_new(&f->parts[i], &f->moves, may_fail ? &f->fail_after : NULL);
    }
    ck_assert_int_eq(merge_iterator_new(children, f->count, &merged), VARVE_OK);
    return merged;
}

/*
 * Redistributes the entries among the children. Randomly drops entries that a compaction could
 * drop: those hidden by a newer visible entry, and visible entries that are tombstones or expired.
 */
static void collect_garbage(struct fixture *f)
{
    bool drops = false, is_covered = false;
    for (size_t i = 0; i < f->count; i++) {
        array_deinit(&f->parts[i]);
        f->parts[i] = (struct array){0};
    }
    for (size_t i = 0; i < f->all.count; i++) {
        const struct array_entry *entry = &f->all.entries[i];
        struct varve_slice key = entry_user_key(buf_slice(&entry->key));
        uint64_t tag = entry_key_tag(buf_slice(&entry->key));
        if (i == 0 || varve_slice_compare(key, entry_user_key(buf_slice(&entry[-1].key))) != 0) {
            drops = prng_chance(&f->prng, 50);
            is_covered = false;
        }
        if (entry_tag_sequence(tag) <= f->sequence) {
            bool is_garbage = is_covered || is_dead(entry);
            is_covered = true;
            if (drops && is_garbage)
                continue;
        }
        array_add(&f->parts[prng_below(&f->prng, f->count)], key, tag, buf_slice(&entry->value));
    }
}

static enum varve_status source_renew(struct entry_source *base)
{
    struct source *source = (struct source *)base;
    if (source->lacks_memory)
        return VARVE_NO_MEMORY;
    entry_iterator_free(base->merged);
    collect_garbage(source->fixture);
    base->merged = merge_parts(source->fixture, false);
    atomic_store(&source->outdated, false);
    source->renewed++;
    return VARVE_OK;
}

static void source_pause(struct entry_source *base)
{
    struct source *source = (struct source *)base;
    if (source->may_free) {
        entry_iterator_free(base->merged);
        base->merged = NULL;
    }
}

static void source_resume(struct entry_source *base)
{
}

static void source_free(struct entry_source *base)
{
    entry_iterator_free(base->merged);
    ((struct source *)base)->freed++;
}

static void source_found_garbage(struct entry_source *base, struct varve_slice first,
                                 struct varve_slice last, uint64_t count)
{
    struct source *source = (struct source *)base;
    ck_assert_uint_gt(source->fixture->horizon, 0);
    ck_assert_int_eq(buf_assign(&source->garbage_first, first), VARVE_OK);
    ck_assert_int_eq(buf_assign(&source->garbage_last, last), VARVE_OK);
    source->garbage_count += count;
}

static void source_found_expired(struct entry_source *base, uint64_t expires_s)
{
}

static uint64_t source_horizon(struct entry_source *base)
{
    return ((struct source *)base)->fixture->horizon;
}

static const struct entry_source_ops source_ops = {
    .horizon = source_horizon,
    .renew = source_renew,
    .pause = source_pause,
    .resume = source_resume,
    .free = source_free,
    .found_expired = source_found_expired,
    .found_garbage = source_found_garbage,
};

static void make_iterator(struct fixture *f, bool may_fail)
{
    f->source.base = (struct entry_source){
        .merged = merge_parts(f, may_fail), .outdated = &f->source.outdated, .ops = &source_ops};
    f->source.fixture = f;
    struct db_iterator_source source = {.entries = &f->source.base,
                                        .view = {f->sequence, NOW_MS},
                                        .start = buf_slice(&f->start),
                                        .end = buf_slice(&f->end),
                                        .max_hidden = f->max_hidden};
    ck_assert_int_eq(db_iterator_new(&source, &f->it), VARVE_OK);
    ck_assert_uint_eq(varve_iterator_view_revision(f->it), f->sequence);
    build_model(f);
}

static void set_up(struct fixture *f, uint64_t seed)
{
    *f = (struct fixture){.prng = prng_make(seed), .fail_after = UINT64_MAX};
    f->count = prng_between(&f->prng, 1, CHILDREN_MAX);
}

/* Creates random entries, a random snapshot and random bounds. */
static void fill_random(struct fixture *f)
{
    size_t entries = prng_below(&f->prng, 200);
    bool many_of_one = prng_chance(&f->prng, 30);
    uint8_t bytes[KEY_BYTES_MAX];
    struct varve_slice key = {0};
    for (uint64_t sequence = 1; sequence <= entries; sequence++) {
        if (sequence == 1 || !many_of_one || prng_chance(&f->prng, 5))
            key = random_key(&f->prng, bytes);
        const uint64_t roll = prng_below(&f->prng, 3);
        add_entry(f, key, sequence, roll == 0 ? ENTRY_DELETE : ENTRY_PUT, roll == 2);
    }
    f->sequence = prng_chance(&f->prng, 50) ? entries : prng_below(&f->prng, entries + 1);
    if (prng_chance(&f->prng, 40))
        ck_assert_int_eq(buf_assign(&f->start, random_key(&f->prng, bytes)), VARVE_OK);
    if (prng_chance(&f->prng, 40))
        ck_assert_int_eq(buf_assign(&f->end, random_key(&f->prng, bytes)), VARVE_OK);
}

static void set_up_random(struct fixture *f, uint64_t seed, bool may_fail)
{
    set_up(f, seed);
    fill_random(f);
    make_iterator(f, may_fail);
}

static void tear_down(struct fixture *f)
{
    varve_iterator_free(f->it);
    ck_assert_int_eq(f->source.freed, 1);
    for (size_t i = 0; i < f->count; i++)
        array_deinit(&f->parts[i]);
    array_deinit(&f->all);
    buf_deinit(&f->start);
    buf_deinit(&f->end);
    buf_deinit(&f->source.garbage_first);
    buf_deinit(&f->source.garbage_last);
    free(f->shown);
}

static void assert_slices(struct varve_slice a, struct varve_slice b)
{
    ck_assert_int_eq(varve_slice_compare(a, b), 0);
}

/* Counts the visible keys that are < `key`, or <= `key` if `or_equal` is set. */
static size_t rank(const struct fixture *f, struct varve_slice key, bool or_equal)
{
    size_t count = 0;
    while (count < f->shown_count) {
        int order = varve_slice_compare(f->shown[count].key, key);
        if (order > 0 || (order == 0 && !or_equal))
            break;
        count++;
    }
    return count;
}

/* Makes one random move and updates `*at` to the expected position, an index into `shown`. An index
 * out of range means that the iterator is at the end. */
static enum varve_status move(struct fixture *f, size_t *at)
{
    uint64_t which = prng_below(&f->prng, 24);
    if (which >= 8) {
        bool forward = which >= 16;
        if (*at < f->shown_count)
            *at = forward ? *at + 1 : *at - 1;
        return forward ? varve_iterator_next(f->it) : varve_iterator_prev(f->it);
    }
    uint8_t bytes[KEY_BYTES_MAX];
    struct varve_slice target = random_key(&f->prng, bytes);
    if (which == 7)
        target.size = 0;
    else if (which == 6 && *at < f->shown_count)
        target = varve_iterator_key(f->it); /* borrowed from the iterator itself */
    switch (which % 4) {
    case 0:
        *at = 0;
        return varve_iterator_seek_first(f->it);
    case 1:
        *at = f->shown_count - 1;
        return varve_iterator_seek_last(f->it);
    case 2:
        *at = rank(f, target, false);
        return varve_iterator_seek(f->it, target);
    default:
        *at = rank(f, target, true) - 1;
        return varve_iterator_seek_for_prev(f->it, target);
    }
}

static void assert_position(const struct fixture *f, enum varve_status status, size_t at,
                            bool was_on)
{
    if (at >= f->shown_count) {
        ck_assert_int_eq(status, was_on ? VARVE_END : VARVE_INVALID);
        return;
    }
    ck_assert_int_eq(status, VARVE_OK);
    assert_slices(varve_iterator_key(f->it), f->shown[at].key);
    assert_slices(varve_iterator_value(f->it), f->shown[at].value);
    ck_assert_uint_eq(varve_iterator_revision(f->it), f->shown[at].revision);
}

/*
 * Resumes a paused move until it is done, and checks that next and prev return VARVE_INVALID during
 * each pause. Uses a single assertion, because the Check library's assertions are slow.
 */
static enum varve_status resume(struct fixture *f, enum varve_status status)
{
    bool astray = false;
    if (f->max_hidden == 0)
        return status;
    for (; status == VARVE_BUSY; f->pauses++) {
        if (f->source.may_free)
            varve_iterator_pause(f->it);
        astray |= varve_iterator_next(f->it) != VARVE_INVALID;
        astray |= varve_iterator_prev(f->it) != VARVE_INVALID;
        status = varve_iterator_resume(f->it);
    }
    astray |= varve_iterator_resume(f->it) != VARVE_INVALID;
    ck_assert(!astray);
    return status;
}

/* Sometimes pauses the iterator and replaces its entries. The iterator must return to its
 * position. */
static void disturb(struct fixture *f, size_t at)
{
    f->source.may_free = prng_chance(&f->prng, 70);
    atomic_store(&f->source.outdated, prng_chance(&f->prng, 30));
    if (at >= f->shown_count || !prng_chance(&f->prng, 40))
        return;
    varve_iterator_pause(f->it);
    ck_assert_int_eq(varve_iterator_next(f->it), VARVE_INVALID);
    if (f->source.may_free) {
        f->source.lacks_memory = true;
        ck_assert_int_eq(varve_iterator_resume(f->it), VARVE_NO_MEMORY);
        varve_iterator_pause(f->it);
        f->source.lacks_memory = false;
    }
    assert_position(f, varve_iterator_resume(f->it), at, true);
}

static void move_randomly(struct fixture *f, int moves)
{
    size_t at = NOT_ON_KEY;
    for (int i = 0; i < moves; i++) {
        size_t before = at;
        struct prng peek = f->prng;
        bool seeks = prng_below(&peek, 24) < 8;
        enum varve_status status = resume(f, move(f, &at));
        assert_position(f, status, at, seeks || before < f->shown_count);
        if (f->is_disturbed)
            disturb(f, at);
    }
}

TEST(random_moves)
{
    const uint64_t stride = budget_choose(20, 6, 1);
    for (uint64_t seed = 1 + budget_offset(stride); seed <= 2000; seed += stride) {
        struct fixture f;
        set_up_random(&f, seed, false);
        move_randomly(&f, 80);
        tear_down(&f);
    }
}

/* Pausing does not change the result of a move, even if another thread frees the entries
 * meanwhile. */
TEST(random_moves_with_pauses)
{
    uint64_t pauses = 0, renewed = 0;
    for (uint64_t seed = 1; seed <= 600; seed++) {
        struct fixture f;
        set_up(&f, seed);
        fill_random(&f);
        f.max_hidden = prng_between(&f.prng, 1, 12);
        f.is_disturbed = seed % 2 == 0;
        make_iterator(&f, false);
        move_randomly(&f, 80);
        pauses += f.pauses;
        renewed += (uint64_t)f.source.renewed;
        tear_down(&f);
    }
    ck_assert_uint_gt(pauses, 1500);
    ck_assert_uint_gt(renewed, 5000);
}

/* The result stays the same if entries are written between any two steps of a move. */
TEST(random_moves_while_written_to)
{
    struct memtable_pool *pool = NULL;
    struct memory_budget memory;
    memory_budget_init(&memory, SIZE_MAX);
    ck_assert_int_eq(memtable_pool_new(64u << 10, 1u << 20, 4096, &memory, &pool), VARVE_OK);
    const uint64_t stride = budget_choose(5, 1, 1);
    for (uint64_t seed = 1 + budget_offset(stride); seed <= 500; seed += stride) {
        struct fixture f;
        set_up(&f, seed);
        fill_random(&f);
        f.sequence = 200; /* the iterator sees all entries so far, but no later ones */
        f.unsteady = true;
        f.pool = pool;
        f.max_hidden = seed % 3;
        make_iterator(&f, false);
        move_randomly(&f, 60);
        tear_down(&f);
    }
    memtable_pool_free(pool);
    memory_budget_deinit(&memory);
}

/* The move that fails and all later ones return the failure, until a seek. */
TEST(failure_persists_until_a_seek)
{
    size_t failures = 0;
    const uint64_t stride = budget_choose(5, 1, 1);
    for (uint64_t seed = 1 + budget_offset(stride); seed <= 1000; seed += stride) {
        struct fixture f;
        set_up_random(&f, seed, true);
        f.fail_after = prng_below(&f.prng, 60);
        size_t at = NOT_ON_KEY;
        for (int i = 0; i < 60; i++) {
            size_t before = at;
            struct prng peek = f.prng;
            bool seeks = prng_below(&peek, 24) < 8;
            enum varve_status status = move(&f, &at);
            if (status == VARVE_IO) {
                failures++;
                f.fail_after = UINT64_MAX;
                ck_assert_int_eq(varve_iterator_next(f.it), VARVE_IO);
                ck_assert_int_eq(varve_iterator_prev(f.it), VARVE_IO);
                status = varve_iterator_seek_first(f.it);
                at = 0;
                seeks = true;
            }
            assert_position(&f, status, at, seeks || before < f.shown_count);
        }
        tear_down(&f);
    }
    ck_assert_uint_gt(failures, 500 / stride);
}

TEST(initially_invalid)
{
    struct fixture f;
    set_up(&f, 1);
    add(&f, varve_slice_str("k"), 1, ENTRY_PUT);
    f.sequence = 1;
    make_iterator(&f, false);
    ck_assert_int_eq(varve_iterator_next(f.it), VARVE_INVALID);
    ck_assert_int_eq(varve_iterator_prev(f.it), VARVE_INVALID);
    ck_assert_int_eq(varve_iterator_seek_first(f.it), VARVE_OK);
    ck_assert_int_eq(varve_iterator_next(f.it), VARVE_END);
    ck_assert_int_eq(varve_iterator_next(f.it), VARVE_INVALID);
    ck_assert_int_eq(varve_iterator_prev(f.it), VARVE_INVALID);
    tear_down(&f);
}

/* An expiring value that is too short to hold its expiry time is damage, not an absent key. */
TEST(short_expiring_value)
{
    struct fixture f;
    set_up(&f, 1);
    uint64_t tag = entry_tag(1, ENTRY_PUT);
    array_add(&f.parts[0], varve_slice_str("k"), tag, varve_slice_of("\1seven b", 8));
    f.sequence = 1;
    make_iterator(&f, false);
    ck_assert_int_eq(varve_iterator_seek_first(f.it), VARVE_CORRUPT);
    ck_assert_int_eq(varve_iterator_next(f.it), VARVE_CORRUPT);
    ck_assert_int_eq(varve_iterator_seek_last(f.it), VARVE_CORRUPT);
    tear_down(&f);
}

enum { VERSIONS = 20000 };

/* Adds "a", many versions of "m", and "z", and creates an iterator at `sequence`. */
static void set_up_versions(struct fixture *f, uint64_t sequence)
{
    set_up(f, 5);
    add(f, varve_slice_str("a"), 1, ENTRY_PUT);
    add(f, varve_slice_str("z"), 2, ENTRY_PUT);
    for (uint64_t i = 0; i < VERSIONS; i++)
        add(f, varve_slice_str("m"), 3 + i, ENTRY_PUT);
    f->sequence = sequence;
    make_iterator(f, false);
    f->moves = 0;
}

TEST(many_versions_are_skipped_by_seeks)
{
    static const uint64_t sequences[] = {2, 3, 100, VERSIONS / 2, VERSIONS, VERSIONS + 2};
    const uint64_t moves_max = 1000; /* moves of the children; far below VERSIONS */
    for (size_t i = 0; i < sizeof sequences / sizeof *sequences; i++) {
        struct fixture f;
        set_up_versions(&f, sequences[i]);
        ck_assert_int_eq(varve_iterator_seek_first(f.it), VARVE_OK);
        for (size_t k = 1; k < f.shown_count; k++)
            assert_position(&f, varve_iterator_next(f.it), k, true);
        ck_assert_int_eq(varve_iterator_next(f.it), VARVE_END);
        ck_assert_int_eq(varve_iterator_seek_last(f.it), VARVE_OK);
        for (size_t k = f.shown_count - 1; k-- > 0;)
            assert_position(&f, varve_iterator_prev(f.it), k, true);
        ck_assert_int_eq(varve_iterator_prev(f.it), VARVE_END);
        ck_assert_int_eq(varve_iterator_seek(f.it, varve_slice_str("b")), VARVE_OK);
        assert_position(&f, varve_iterator_prev(f.it), 0, true);
        ck_assert_uint_lt(f.moves, moves_max);
        tear_down(&f);
    }
}

/* A scan passes each deleted key only once. It stops at the upper bound even while it is skipping
 * keys that are newer than the snapshot. */
TEST(hidden_keys_are_skipped_once)
{
    enum { KEYS = 3000 };
    for (int newer = 0; newer < 2; newer++) {
        struct fixture f;
        set_up(&f, 9);
        uint64_t sequence = newer ? 1 : 2;
        for (unsigned i = 0; i < KEYS; i++) {
            char key[8];
            snprintf(key, sizeof key, "k%05u", i);
            add(&f, varve_slice_of(key, 6), 2, ENTRY_DELETE);
        }
        add(&f, varve_slice_str("z"), 1, ENTRY_PUT);
        f.sequence = sequence;
        ck_assert_int_eq(buf_assign(&f.end, varve_slice_str(newer ? "k00010" : "zz")), VARVE_OK);
        make_iterator(&f, false);
        f.moves = 0;
        ck_assert_int_eq(varve_iterator_seek_first(f.it), newer ? VARVE_END : VARVE_OK);
        if (newer)
            ck_assert_uint_lt(f.moves, 100);
        else
            ck_assert_uint_lt(f.moves, 2 * KEYS);
        tear_down(&f);
    }
}

/*
 * Many hidden keys (deleted, or newer than the snapshot) lie between two visible keys. A move in
 * either direction pauses each time it has skipped a limited number of them. A seek cancels a
 * paused move.
 */
TEST(hidden_keys_are_skipped_in_steps)
{
    enum { KEYS = 2000, HIDDEN_MAX = 50, MOVES_MAX = 4 * HIDDEN_MAX };
    struct fixture f;
    set_up(&f, 9);
    for (unsigned i = 0; i < KEYS; i++) {
        char key[8];
        snprintf(key, sizeof key, "k%05u", i);
        add(&f, varve_slice_of(key, 6), i < KEYS / 2 ? 2 : 3, ENTRY_DELETE);
    }
    add(&f, varve_slice_str("a"), 1, ENTRY_PUT);
    add(&f, varve_slice_str("z"), 1, ENTRY_PUT);
    f.sequence = f.horizon = 2;
    f.max_hidden = HIDDEN_MAX;
    make_iterator(&f, false);
    for (int forward = 0; forward < 2; forward++) {
        unsigned pauses = 0;
        assert_position(&f,
                        forward ? varve_iterator_seek_first(f.it) : varve_iterator_seek_last(f.it),
                        forward ? 0 : 1, true);
        f.moves = 0;
        enum varve_status status = forward ? varve_iterator_next(f.it) : varve_iterator_prev(f.it);
        for (; status == VARVE_BUSY; pauses++) {
            ck_assert_uint_le(f.moves, MOVES_MAX);
            f.moves = 0;
            status = varve_iterator_resume(f.it);
        }
        assert_position(&f, status, forward ? 1 : 0, true);
        /* Only keys that are deleted for every snapshot count as garbage. */
        ck_assert_uint_eq(f.source.garbage_count, (forward + 1) * KEYS / 2);
        struct varve_slice first = buf_slice(&f.source.garbage_first);
        struct varve_slice last = buf_slice(&f.source.garbage_last);
        ck_assert_int_le(varve_slice_compare(first, varve_slice_str("k00000")), 0);
        ck_assert_int_ge(varve_slice_compare(last, varve_slice_str("k00999")), 0);
        ck_assert_uint_ge(pauses, KEYS / HIDDEN_MAX - 1);
        ck_assert_uint_le(pauses, KEYS / HIDDEN_MAX + 1);
    }
    ck_assert_int_eq(varve_iterator_seek(f.it, varve_slice_str("b")), VARVE_BUSY);
    assert_position(&f, varve_iterator_seek(f.it, varve_slice_str("a")), 0, true);
    ck_assert_int_eq(varve_iterator_resume(f.it), VARVE_INVALID);
    tear_down(&f);
}
