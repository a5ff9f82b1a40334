/* The model that other tests rely on, compared with plain arrays. */
#include <string.h>

#include "model.h"
#include "prng.h"
#include "suite.h"

#define KEYS 256

static struct varve_slice byte_slice(const uint8_t *byte)
{
    return varve_slice_of(byte, 1);
}

/* Makes the same random puts and deletes on the model and on an array with a slot for each
 * one-byte key. The number of the step is both the value and the revision. */
TEST(model_agrees_with_an_array)
{
    struct model model = {0}, copy = {0};
    struct prng prng = prng_make(7);
    uint64_t revisions[KEYS] = {0}; /* 0: absent */

    for (uint64_t step = 1; step < 5000; step++) {
        uint8_t key = (uint8_t)prng_next(&prng);
        if (prng_chance(&prng, 60)) {
            model_put(&model, byte_slice(&key), varve_slice_of(&step, sizeof step), step);
            revisions[key] = step;
        } else {
            ck_assert(model_delete(&model, byte_slice(&key)) == (revisions[key] != 0));
            revisions[key] = 0;
        }
    }

    size_t at = 0; /* the number of smaller keys, which is the position in the sorted model */
    for (unsigned i = 0; i < KEYS; i++) {
        uint8_t key = (uint8_t)i;
        const struct model_entry *entry = model_get(&model, byte_slice(&key));
        ck_assert((entry != NULL) == (revisions[i] != 0));
        ck_assert_uint_eq(model_seek(&model, byte_slice(&key)), at);
        if (entry == NULL)
            continue;
        ck_assert_ptr_eq(entry, model.entries[at++]);
        ck_assert_uint_eq(entry->revision, revisions[i]);
        ck_assert_uint_eq(entry->value.size, sizeof(uint64_t));
        ck_assert_mem_eq(entry->value.data, &revisions[i], sizeof(uint64_t));
    }
    ck_assert_uint_eq(at, model.count);

    model_clone(&model, &copy);
    ck_assert(model_equal(&model, &copy));
    model_deinit(&copy);
    model_deinit(&model);
}

TEST(models_differ_by_key_value_or_revision)
{
    struct model model = {0}, other = {0};
    struct varve_slice key = varve_slice_of("k", 1), value = varve_slice_of("v", 1);
    ck_assert(model_equal(&model, &other));

    /* Only one model has the key. */
    model_put(&model, key, value, /* revision */ 1);
    ck_assert(!model_equal(&model, &other));

    /* The revisions differ. */
    model_put(&other, key, value, /* revision */ 2);
    ck_assert(!model_equal(&model, &other));
    ck_assert(model_equal_ignoring_revisions(&model, &other));

    /* The values differ. */
    model_put(&other, key, varve_slice_of(NULL, 0), /* revision */ 1);
    ck_assert(!model_equal_ignoring_revisions(&model, &other));

    /* The keys differ. */
    ck_assert(model_delete(&other, key));
    model_put(&other, varve_slice_of("l", 1), value, /* revision */ 1);
    ck_assert(!model_equal_ignoring_revisions(&model, &other));
    model_deinit(&model);
    model_deinit(&other);
}

TEST(prng_repeats_for_the_same_seed_and_stays_in_range)
{
    struct prng prng = prng_make(3), same_seed = prng_make(3), other_seed = prng_make(4);
    bool differs = false;

    for (int i = 0; i < 1000; i++) {
        uint64_t number = prng_next(&prng);
        ck_assert_uint_eq(number, prng_next(&same_seed));
        differs |= number != prng_next(&other_seed);
        uint64_t between = prng_between(&prng, 5, 7);
        ck_assert(between >= 5 && between <= 7);
        prng_next(&same_seed); /* keeps up with the number that prng_between has drawn */
    }

    ck_assert(differs);
    ck_assert(!prng_chance(&prng, /* percent */ 0));
    ck_assert(prng_chance(&prng, /* percent */ 100));
}
