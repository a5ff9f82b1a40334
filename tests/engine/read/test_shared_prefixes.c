/* Searches among keys that share prefixes at several levels, as in "tenants/12/users/345/orders/6",
 * give the same results as a search in a sorted array. Such keys tie in the abbreviated forms that
 * the memtable, a table's index, and a cached block's marks use. */
#include <inttypes.h>
#include <stdlib.h>

#include "budget.h"
#include "fixture.h"
#include "must.h"
#include "sizes.h"
#include "suite.h"

#define KEYS_MAX 3000u
#define LEVELS_MAX 4u
#define LABEL_BYTES_MAX 150u /* a shared prefix of 128 bytes or more takes a longer varint */
#define ABSENT 0u            /* in place of a version */

static uint64_t seed;

/* Cheaper than ck_assert, which records each call. */
#define expect(condition)                                                                          \
    do {                                                                                           \
        if (!(condition))                                                                          \
            ck_abort_msg("VARVE_SEED=%" PRIu64 ": %s", seed, #condition);                          \
    } while (false)

/* The keys of one seed, sorted, and what a reader should see. */
struct keys {
    struct buf keys[KEYS_MAX];
    unsigned versions[KEYS_MAX];
    size_t count;

    /* A key consists of up to `levels` parts. Each is its level's label and then a number. */
    size_t levels;
    struct buf labels[LEVELS_MAX];
    uint64_t fanouts[LEVELS_MAX];
    bool is_padded;
};

static void key_draw(const struct keys *keys, struct prng *prng, struct buf *ret_key)
{
    buf_clear(ret_key);
    for (size_t level = 0; level < keys->levels; level++) {
        must_ok(buf_append_slice(ret_key, buf_slice(&keys->labels[level])));
        must_ok(buf_append_format(ret_key, "%0*u", keys->is_padded ? 6 : 1,
                                  (unsigned)prng_below(prng, keys->fanouts[level])));
        if (prng_chance(prng, 3)) /* this key is a prefix of others */
            return;
    }
}

static int key_order(const void *a, const void *b)
{
    return varve_slice_compare(buf_slice(a), buf_slice(b));
}

static struct keys *keys_new(struct prng *prng)
{
    static const uint8_t letters[] = {0x00, 0x01, '/', 'a', 0xff};
    struct keys *keys = calloc(1, sizeof *keys);
    must(keys != NULL);
    keys->levels = 2 + prng_below(prng, LEVELS_MAX - 1);
    keys->is_padded = prng_chance(prng, 50);
    for (size_t level = 0; level < keys->levels; level++) {
        keys->fanouts[level] = 2 + prng_below(prng, level + 2 == keys->levels ? 500 : 25);
        for (uint64_t left = prng_below(prng, prng_chance(prng, 20) ? LABEL_BYTES_MAX : 20);
             left > 0; left--)
            must_ok(
                buf_append_byte(&keys->labels[level], letters[prng_below(prng, sizeof letters)]));
    }

    for (size_t i = 0; i < KEYS_MAX; i++)
        key_draw(keys, prng, &keys->keys[i]);
    qsort(keys->keys, KEYS_MAX, sizeof keys->keys[0], key_order);
    for (size_t i = 0; i < KEYS_MAX; i++)
        if (keys->count == 0 || key_order(&keys->keys[keys->count - 1], &keys->keys[i]) != 0)
            must_ok(buf_assign(&keys->keys[keys->count++], buf_slice(&keys->keys[i])));
    return keys;
}

static void keys_free(struct keys *keys)
{
    for (size_t i = 0; i < KEYS_MAX; i++)
        buf_deinit(&keys->keys[i]);
    for (size_t level = 0; level < LEVELS_MAX; level++)
        buf_deinit(&keys->labels[level]);
    free(keys);
}

/* Overwrites or deletes `count` random keys. A key's value is its version. */
static void write_some(struct fixture *f, struct keys *keys, size_t count)
{
    for (; count > 0; count--) {
        const size_t at = prng_below(&f->prng, keys->count);
        const struct varve_slice key = buf_slice(&keys->keys[at]);
        unsigned *version = &keys->versions[at];
        *version = prng_chance(&f->prng, 10) ? ABSENT : (unsigned)++f->revision;
        if (*version == ABSENT)
            must_ok(varve_delete(f->db, key, VARVE_SYNC_OFF, NULL));
        else
            must_ok(varve_put(f->db, key, varve_slice_of(version, sizeof *version), VARVE_SYNC_OFF,
                              NULL));
    }
}

/* Draws a key that may exist, and often cuts it short or changes one byte anywhere in it. */
static void target_draw(const struct keys *keys, struct prng *prng, struct buf *ret_target)
{
    key_draw(keys, prng, ret_target);
    const size_t at = prng_below(prng, ret_target->size);
    if (prng_chance(prng, 20))
        ret_target->size = at + 1;
    if (prng_chance(prng, 20))
        ret_target->data[at] += prng_chance(prng, 50) ? 1 : UINT8_MAX;
}

/* The plain search: returns the number of keys before `target`. */
static size_t keys_before(const struct keys *keys, struct varve_slice target)
{
    size_t low = 0, high = keys->count;
    while (low < high) {
        const size_t middle = (low + high) / 2;
        if (varve_slice_compare(buf_slice(&keys->keys[middle]), target) < 0)
            low = middle + 1;
        else
            high = middle;
    }
    return low;
}

static bool is_key_at(const struct keys *keys, size_t at, struct varve_slice target)
{
    return at < keys->count && varve_slice_compare(buf_slice(&keys->keys[at]), target) == 0;
}

static void expect_get_matches(struct fixture *f, const struct keys *keys,
                               struct varve_slice target)
{
    const size_t at = keys_before(keys, target);
    const unsigned version = is_key_at(keys, at, target) ? keys->versions[at] : ABSENT;
    struct varve_value value;
    const enum varve_status status = varve_get(f->db, target, NULL, &value);
    expect(status == (version == ABSENT ? VARVE_NOT_FOUND : VARVE_OK));
    if (status == VARVE_OK) {
        expect(varve_slice_compare(value.data, varve_slice_of(&version, sizeof version)) == 0);
        varve_value_release(&value);
    }
}

/* Seeks `target` within the bounds, which may be empty, and then walks in both directions. */
static void expect_walk_matches(struct fixture *f, const struct keys *keys,
                                const struct varve_iterator_options *bounds,
                                struct varve_slice target)
{
    const ssize_t first = (ssize_t)keys_before(keys, bounds->start);
    const ssize_t end =
        (ssize_t)(bounds->end.size > 0 ? keys_before(keys, bounds->end) : keys->count);
    struct varve_iterator *it = NULL;
    must_ok(varve_iterator_new(f->db, bounds, &it));

    ssize_t at = (ssize_t)keys_before(keys, target), step = prng_chance(&f->prng, 50) ? 1 : -1;
    enum varve_status status;
    if (step > 0) {
        status = varve_iterator_seek(it, target);
        at = at > first ? at : first;
    } else {
        status = varve_iterator_seek_for_prev(it, target);
        at -= !is_key_at(keys, (size_t)at, target);
        at = at < end ? at : end - 1;
    }

    for (uint64_t left = prng_below(&f->prng, 60); left > 0; left--) {
        while (at >= first && at < end && keys->versions[at] == ABSENT)
            at += step;
        const bool is_in_bounds = at >= first && at < end;
        expect(status == (is_in_bounds ? VARVE_OK : VARVE_END));
        if (!is_in_bounds)
            break;
        expect(is_key_at(keys, (size_t)at, varve_iterator_key(it)));
        expect(varve_slice_compare(varve_iterator_value(it),
                                   varve_slice_of(&keys->versions[at], sizeof(unsigned))) == 0);

        if (prng_chance(&f->prng, 5))
            step = -step;
        at += step;
        status = step > 0 ? varve_iterator_next(it) : varve_iterator_prev(it);
    }
    varve_iterator_free(it);
}

static void expect_searches_match(struct fixture *f, const struct keys *keys, unsigned searches)
{
    struct buf target = {0}, start = {0}, end = {0};
    for (; searches > 0; searches--) {
        struct varve_iterator_options bounds = {.fill_cache = true};
        target_draw(keys, &f->prng, &target);
        target_draw(keys, &f->prng, &start);
        target_draw(keys, &f->prng, &end);
        if (prng_chance(&f->prng, 50) && key_order(&start, &end) < 0) {
            bounds.start = buf_slice(&start);
            bounds.end = buf_slice(&end);
        }
        expect_get_matches(f, keys, buf_slice(&target));
        expect_walk_matches(f, keys, &bounds, buf_slice(&target));
    }
    buf_deinit(&target);
    buf_deinit(&start);
    buf_deinit(&end);
}

static void run_seed(void)
{
    struct fixture f;
    fixture_prepare_with_seed(&f, seed);
    struct keys *keys = keys_new(&f.prng);
    /* Small blocks give the index many groups, and large ones give a block many marks. The memtable
     * is large enough for a tree with three levels. */
    f.options.block_bytes = prng_chance(&f.prng, 50) ? KIB(1) : KIB(2);
    f.options.memtable_bytes = f.options.table_bytes = MIB(4);
    f.options.memtable_entries = UINT64_C(10) * KEYS_MAX;
    f.options.block_cache_bytes = MIB(8);
    f.options.level0_trigger = 4;
    fixture_open(&f);

    /* The snapshot makes flushes keep every version of a key. */
    const struct varve_snapshot *snapshot = NULL;
    must_ok(varve_snapshot_acquire(f.db, &snapshot));
    for (size_t writes = 2 * keys->count, runs = 0; runs < 3; runs++, writes /= 4) {
        write_some(&f, keys, writes);
        expect_searches_match(&f, keys, 100);
        rig_flush(f.db);
        expect_searches_match(&f, keys, 400);
    }

    varve_snapshot_release(f.db, snapshot);
    keys_free(keys);
    fixture_close_and_deinit(&f);
}

TEST(searches_match_a_sorted_array)
{
    const uint64_t first = number_from_environment("VARVE_SEED", 0);
    for (seed = first; seed - first < budget_choose(4, 100, 20000); seed++)
        run_seed();
}
