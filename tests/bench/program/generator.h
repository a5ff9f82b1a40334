/*
 * generator.h: generates the keys and values of a benchmark. They depend on the seed
 * only, so all engines get the same bytes in the same order.
 *
 * Keys represent the numbers 0 to num - 1. A value includes the number of its key, so a reader
 * can check that it belongs to the key, whichever write was the last.
 */
#ifndef TESTS_BENCH_PROGRAM_GENERATOR_H
#define TESTS_BENCH_PROGRAM_GENERATOR_H

#include <stddef.h>
#include <stdint.h>

#include <varve/options.h>
#include <varve/slice.h>

#include "base/hash.h"
#include "base/status.h"
#include "key_format.h"

/* Leaves room for the byte that generator_missing_key appends. */
#define GENERATOR_KEY_BYTES_MAX (VARVE_KEY_BYTES_MAX - 1)

/* Pseudo-random numbers, the same on every machine. Not thread safe. */
struct random {
    uint64_t state;
};

/* Different streams of one seed give independent numbers. */
static inline struct random random_make(uint64_t seed, uint64_t stream)
{
    return (struct random){.state = hash_mix(hash_mix(seed + 1) + stream)};
}
static inline uint64_t random_next(struct random *random)
{
    random->state += 0x9e3779b97f4a7c15ull;
    return hash_mix(random->state);
}
/* A number from 0 to n - 1, n > 0. Uses the upper half of a product instead of a division. */
static inline uint64_t random_below(struct random *random, uint64_t n)
{
    return (uint64_t)(((unsigned __int128)random_next(random) * n) >> 64);
}

/* A permutation of the numbers 0 to num - 1 that needs no table. */
struct permutation {
    uint64_t num, mask;
    unsigned shift;
    uint64_t steps[4];
};
/* `num` > 0. */
struct permutation permutation_make(uint64_t num, uint64_t seed);
/* The number at index `place` of the permutation. Requires `place` < num. */
uint64_t permutation_at(const struct permutation *permutation, uint64_t place);

/* The set of numbers whose keys are in the store. Threads may read it concurrently, but a change
 * needs exclusive access. */
struct key_set {
    uint64_t *words;
    uint64_t num, count;
    uint64_t num_at_first; /* the value of `num` before any key_set_grow */
};
/* Creates an empty set. The caller frees it with key_set_deinit. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status key_set_init(struct key_set *set, uint64_t num);
void key_set_deinit(struct key_set *set); /* accepts a zeroed struct */
/* Empties the set and restores its initial range. */
void key_set_clear(struct key_set *set);
/* Extends the range to `num` numbers; the new ones are not members. On VARVE_NO_MEMORY the set is
 * unchanged. */
MUST_CHECK enum varve_status key_set_grow(struct key_set *set, uint64_t num);
void key_set_add(struct key_set *set, uint64_t number);
void key_set_add_all(struct key_set *set);
/* Removes from `set` every number that is in `others`. Both must have the same range. */
void key_set_remove_all(struct key_set *set, const struct key_set *others);
/* The first member >= `number`, wrapping around at the end. The set must not be empty. */
uint64_t key_set_from(const struct key_set *set, uint64_t number);
/* Finds the greatest member below `number`, which must be within the set's range. Returns false if
 * there is none. */
bool key_set_before(const struct key_set *set, uint64_t number, uint64_t *ret_number);
/* Returns the first member at or after a random number. The set must not be empty. */
uint64_t key_set_draw(const struct key_set *set, struct random *random);

/* In the order of the choices of --values. */
enum value_kind {
    VALUE_KIND_BINARY, /* random bytes, half of which repeat earlier ones */
    VALUE_KIND_JSON,   /* see value_json.h */
};

/* The bytes that values are copied from. */
struct value_pool {
    enum value_kind kind;
    uint8_t *data;
    size_t offsets; /* number of offsets at which a value may begin */
    size_t stride;  /* distance between those offsets */
};
/* Fills a pool. JSON values need at least VALUE_JSON_BYTES_MIN bytes. The caller frees the pool
 * with value_pool_deinit. Returns VARVE_NO_MEMORY if an allocation fails. */
MUST_CHECK enum varve_status value_pool_init(struct value_pool *pool, enum value_kind kind,
                                             size_t value_bytes, uint64_t seed);
void value_pool_deinit(struct value_pool *pool); /* accepts a zeroed struct */

/* Generates the keys and values of one thread. */
struct generator {
    const struct value_pool *pool; /* borrowed until generator_deinit */
    struct random random;
    struct key_format key_format;
    size_t value_bytes;
    uint8_t key[GENERATOR_KEY_BYTES_MAX + 1];
    uint8_t *value;
};
/* Initializes a generator for keys of at most GENERATOR_KEY_BYTES_MAX bytes. The caller frees it
 * with generator_deinit. Returns VARVE_NO_MEMORY if an allocation fails. */
MUST_CHECK enum varve_status generator_init(struct generator *generator,
                                            const struct value_pool *pool,
                                            const struct key_format *key_format, size_t value_bytes,
                                            struct random random);
void generator_deinit(struct generator *generator); /* accepts a zeroed struct */

/* Returns the key for `number`. It is valid until the next key is generated. */
struct varve_slice generator_key(struct generator *generator, uint64_t number);
/* A key that is never written and sorts directly after the key of `number`. Valid until the next
 * key is generated. */
struct varve_slice generator_missing_key(struct generator *generator, uint64_t number);
/* Generates a value for the key of `number`. It is valid until the next call. */
struct varve_slice generator_value(struct generator *generator, uint64_t number);
/* True if the value has the right size and includes `number`, the number of its key. */
bool generator_owns_value(const struct generator *generator, uint64_t number,
                          struct varve_slice value);

/*
 * Random ranks with a Zipfian distribution, after Gray, Sundaresan,
 * Englert, Baclawski and Weinberger, "Quickly generating billion-record synthetic databases",
 * SIGMOD 1994, with the skew of the YCSB core workloads.
 */

#define ZIPFIAN_SKEW 0.99

struct zipfian {
    uint64_t num;
    double zeta, eta;
};

/* Returns a distribution over `num` ranks. `num` must be at least 1. */
struct zipfian zipfian_make(uint64_t num);
/* A rank from 0 to num - 1; the probability of rank i is proportional to 1 / (i + 1) ^
 * ZIPFIAN_SKEW. */
uint64_t zipfian_draw(const struct zipfian *zipfian, struct random *random);

#endif
