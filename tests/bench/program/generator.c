/*
 * The permutation works on numbers with as many bits as num - 1 has. Each of its steps is
 * reversible within these bits: xor with a shift, multiplication by an odd number, addition. If the
 * result is too large, it is permuted again until it fits. Because every step is reversible, no two
 * inputs get the same result.
 */
#include "generator.h"

#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "value_json.h"

#define WORD_BITS 64u
#define MISSING_KEY_END '.'

#define POOL_BYTES ((size_t)1 << 20)
#define POOL_PIECE_BYTES 64u

struct permutation permutation_make(uint64_t num, uint64_t seed)
{
    unsigned bits = num > 2 ? WORD_BITS - (unsigned)__builtin_clzll(num - 1) : 1;
    struct random random = random_make(seed, num);
    struct permutation permutation = {
        .num = num,
        .mask = UINT64_MAX >> (WORD_BITS - bits),
        .shift = (bits + 1) / 2,
    };
    for (size_t i = 0; i < ARRAY_COUNT(permutation.steps); i++)
        permutation.steps[i] = random_next(&random);
    return permutation;
}

uint64_t permutation_at(const struct permutation *permutation, uint64_t place)
{
    uint64_t number = place;
    do {
        for (size_t i = 0; i < ARRAY_COUNT(permutation->steps); i++) {
            number = (number + permutation->steps[i]) & permutation->mask;
            number ^= number >> permutation->shift;
            number = number * (permutation->steps[i] | 1) & permutation->mask;
        }
    } while (number >= permutation->num);
    return number;
}

static size_t word_count(uint64_t num)
{
    return (size_t)((num + WORD_BITS - 1) / WORD_BITS);
}

enum varve_status key_set_init(struct key_set *set, uint64_t num)
{
    uint64_t *words = calloc(word_count(num), sizeof *words);
    if (words == NULL)
        return status_raise(VARVE_NO_MEMORY);
    *set = (struct key_set){.words = words, .num = num, .num_at_first = num};
    return VARVE_OK;
}

void key_set_deinit(struct key_set *set)
{
    free(set->words);
    *set = (struct key_set){0};
}

void key_set_clear(struct key_set *set)
{
    memset(set->words, 0, word_count(set->num) * sizeof *set->words);
    set->count = 0;
    set->num = set->num_at_first;
}

enum varve_status key_set_grow(struct key_set *set, uint64_t num)
{
    size_t before = word_count(set->num), after = word_count(num);
    uint64_t *words = realloc(set->words, after * sizeof *words);
    if (words == NULL)
        return status_raise(VARVE_NO_MEMORY);
    memset(words + before, 0, (after - before) * sizeof *words);
    set->words = words;
    set->num = num;
    return VARVE_OK;
}

void key_set_add(struct key_set *set, uint64_t number)
{
    uint64_t *word = &set->words[number / WORD_BITS];
    uint64_t bit = (uint64_t)1 << number % WORD_BITS;
    set->count += (*word & bit) == 0;
    *word |= bit;
}

void key_set_add_all(struct key_set *set)
{
    size_t count = word_count(set->num);
    memset(set->words, 0xff, count * sizeof *set->words);
    if (set->num % WORD_BITS != 0)
        set->words[count - 1] >>= WORD_BITS - set->num % WORD_BITS;
    set->count = set->num;
}

void key_set_remove_all(struct key_set *set, const struct key_set *others)
{
    for (size_t i = 0; i < word_count(set->num); i++) {
        set->count -= (uint64_t)__builtin_popcountll(set->words[i] & others->words[i]);
        set->words[i] &= ~others->words[i];
    }
}

uint64_t key_set_from(const struct key_set *set, uint64_t number)
{
    if (set->count == set->num)
        return number;
    size_t at = (size_t)(number / WORD_BITS);
    uint64_t word = set->words[at] & UINT64_MAX << number % WORD_BITS;
    while (word == 0) {
        at = at + 1 < word_count(set->num) ? at + 1 : 0;
        word = set->words[at];
    }
    return at * WORD_BITS + (unsigned)__builtin_ctzll(word);
}

bool key_set_before(const struct key_set *set, uint64_t number, uint64_t *ret_number)
{
    /* A full set doesn't need its bitmap, which spares a measured operation the cache miss. */
    if (set->count == set->num && number > 0) {
        *ret_number = number - 1;
        return true;
    }
    size_t at = (size_t)(number / WORD_BITS);
    uint64_t word = set->words[at] & (((uint64_t)1 << number % WORD_BITS) - 1);
    while (word == 0) {
        if (at == 0)
            return false;
        word = set->words[--at];
    }
    *ret_number = at * WORD_BITS + (WORD_BITS - 1 - (unsigned)__builtin_clzll(word));
    return true;
}

uint64_t key_set_draw(const struct key_set *set, struct random *random)
{
    return key_set_from(set, random_below(random, set->num));
}

static enum varve_status value_pool_init_binary(struct value_pool *pool, size_t value_bytes,
                                                uint64_t seed)
{
    size_t size = (POOL_BYTES + value_bytes) / POOL_PIECE_BYTES * POOL_PIECE_BYTES;
    uint8_t *data = malloc(size);
    if (data == NULL)
        return status_raise(VARVE_NO_MEMORY);
    struct random random = random_make(seed, size);
    for (size_t at = 0; at < size; at += POOL_PIECE_BYTES) {
        for (size_t i = 0; i < POOL_PIECE_BYTES / 2; i += sizeof(uint64_t)) {
            uint64_t number = random_next(&random);
            memcpy(data + at + i, &number, sizeof number);
        }
        memcpy(data + at + POOL_PIECE_BYTES / 2, data + at, POOL_PIECE_BYTES / 2);
    }
    *pool = (struct value_pool){
        .kind = VALUE_KIND_BINARY,
        .data = data,
        .offsets = size - value_bytes,
        .stride = 1,
    };
    return VARVE_OK;
}

static enum varve_status value_pool_init_json(struct value_pool *pool, size_t value_bytes,
                                              uint64_t seed)
{
    const size_t count = POOL_BYTES / value_bytes + 2; /* even the largest values have a choice */
    uint8_t *data = malloc(count * value_bytes);
    if (data == NULL)
        return status_raise(VARVE_NO_MEMORY);
    struct random random = random_make(seed, count * value_bytes);
    for (size_t i = 0; i < count; i++)
        value_json_generate(&random, value_bytes, data + i * value_bytes);
    *pool = (struct value_pool){
        .kind = VALUE_KIND_JSON,
        .data = data,
        .offsets = count,
        .stride = value_bytes,
    };
    return VARVE_OK;
}

enum varve_status value_pool_init(struct value_pool *pool, enum value_kind kind, size_t value_bytes,
                                  uint64_t seed)
{
    return kind == VALUE_KIND_JSON ? value_pool_init_json(pool, value_bytes, seed)
                                   : value_pool_init_binary(pool, value_bytes, seed);
}

void value_pool_deinit(struct value_pool *pool)
{
    free(pool->data);
    *pool = (struct value_pool){0};
}

enum varve_status generator_init(struct generator *generator, const struct value_pool *pool,
                                 const struct key_format *key_format, size_t value_bytes,
                                 struct random random)
{
    uint8_t *value = malloc(value_bytes != 0 ? value_bytes : 1);
    if (value == NULL)
        return status_raise(VARVE_NO_MEMORY);
    generator->pool = pool;
    generator->random = random;
    generator->key_format = *key_format;
    generator->value_bytes = value_bytes;
    generator->value = value;
    return VARVE_OK;
}

void generator_deinit(struct generator *generator)
{
    free(generator->value);
    generator->value = NULL;
}

struct varve_slice generator_key(struct generator *generator, uint64_t number)
{
    const size_t size = key_format_write(&generator->key_format, number, generator->key);
    return varve_slice_of(generator->key, size);
}

struct varve_slice generator_missing_key(struct generator *generator, uint64_t number)
{
    struct varve_slice key = generator_key(generator, number);
    generator->key[key.size] = MISSING_KEY_END;
    return varve_slice_of(key.data, key.size + 1);
}

/* How many bytes of the key's number a binary value contains. */
static size_t mark_bytes(const struct generator *generator)
{
    return generator->value_bytes < sizeof(uint64_t) ? generator->value_bytes : sizeof(uint64_t);
}

struct varve_slice generator_value(struct generator *generator, uint64_t number)
{
    const struct value_pool *pool = generator->pool;
    const size_t offset = (size_t)random_below(&generator->random, pool->offsets) * pool->stride;
    memcpy(generator->value, pool->data + offset, generator->value_bytes);
    if (pool->kind == VALUE_KIND_JSON)
        value_json_set_id(generator->value, number);
    else
        memcpy(generator->value, &number, mark_bytes(generator));
    return varve_slice_of(generator->value, generator->value_bytes);
}

bool generator_owns_value(const struct generator *generator, uint64_t number,
                          struct varve_slice value)
{
    if (value.size != generator->value_bytes)
        return false;
    if (generator->pool->kind == VALUE_KIND_JSON)
        return value_json_has_id(value.data, number);
    return value.size == 0 || memcmp(value.data, &number, mark_bytes(generator)) == 0;
}

/* zipfian_zeta adds up only the first ZETA_ADDED terms of its sum. The rest is approximated by its
 * integral with corrections at both ends (Euler-Maclaurin), which is more exact than the addition
 * would be. */

#define ZETA_ADDED 10000u
#define UNIT_BITS 53 /* bits of precision of a double between 0 and 1 */

/* Returns the sum of 1 / i ^ ZIPFIAN_SKEW for i from 1 to num. */
static double zipfian_zeta(uint64_t num)
{
    const double power = 1 - ZIPFIAN_SKEW;
    uint64_t added = num < ZETA_ADDED ? num : ZETA_ADDED;
    double sum = 0;
    for (uint64_t i = added; i > 0; i--)
        sum += pow((double)i, -ZIPFIAN_SKEW);
    if (added == num)
        return sum;
    double from = (double)added, to = (double)num;
    return sum + (pow(to, power) - pow(from, power)) / power +
           (pow(to, -ZIPFIAN_SKEW) - pow(from, -ZIPFIAN_SKEW)) / 2;
}

struct zipfian zipfian_make(uint64_t num)
{
    struct zipfian zipfian = {.num = num, .zeta = zipfian_zeta(num)};
    if (num > 2)
        zipfian.eta =
            (1 - pow(2 / (double)num, 1 - ZIPFIAN_SKEW)) / (1 - zipfian_zeta(2) / zipfian.zeta);
    return zipfian;
}

uint64_t zipfian_draw(const struct zipfian *zipfian, struct random *random)
{
    double unit = ldexp((double)(random_next(random) >> (64 - UNIT_BITS)), -UNIT_BITS);
    double place = unit * zipfian->zeta;
    if (place < 1 || zipfian->num == 1)
        return 0;
    if (place < 1 + pow(0.5, ZIPFIAN_SKEW) || zipfian->num == 2)
        return 1;
    double rank =
        (double)zipfian->num * pow(zipfian->eta * unit - zipfian->eta + 1, 1 / (1 - ZIPFIAN_SKEW));
    return rank < (double)zipfian->num ? (uint64_t)rank : zipfian->num - 1;
}
