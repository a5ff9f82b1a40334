/*
 * Turns the model's key numbers into bytes, in the same order. The keys are meant to trip up code
 * that compares, shortens, or increments them: they share long prefixes, consist of bytes such as
 * 0x00 and 0xff, and are prefixes of one another.
 */
#include <stdlib.h>
#include <string.h>

#include "base/minmax.h"
#include "workload.h"

/* Keys of this size are on both sides of the 8 bytes that most comparisons look at first. */
#define SHORT_PART_BYTES 12
#define LONG_PART_BYTES 1000

static struct varve_slice keys[KEYS_MAX + 1]; /* the last one is only the end of a range */

static int compare_keys(const void *a, const void *b)
{
    return varve_slice_compare(*(const struct varve_slice *)a, *(const struct varve_slice *)b);
}

/* Returns one of the bytes at which incrementing or a signed comparison goes wrong, or one of their
 * neighbors. */
static uint8_t random_letter(void)
{
    static const uint8_t letters[] = {0x00, 0x00, 0x01, 0x7f, 0x80, 0xfe, 0xff, 0xff};
    return letters[random_below(ARRAY_COUNT(letters))];
}

/* Fills `bytes` with runs of equal letters. */
static void fill_with_letters(uint8_t *bytes, size_t size)
{
    for (size_t at = 0; at < size;) {
        const size_t run = one_in(2) ? 1 : random_magnitude(1, size - at);
        memset(&bytes[at], random_letter(), run);
        at += run;
    }
}

/* Builds a key in `bytes` from at least `shared_min` bytes of `parent` and up to `added_max` more.
 * The result may be equal to an existing key. */
static struct varve_slice derive_key(uint8_t bytes[VARVE_KEY_BYTES_MAX], struct varve_slice parent,
                                     size_t shared_min, size_t added_max)
{
    const size_t shared = one_in(3) ? parent.size : random_between(shared_min, parent.size);
    const size_t added = one_in(4) && shared > 0 ? 0 : random_magnitude(1, added_max);
    const size_t size = min_u64(shared + added, VARVE_KEY_BYTES_MAX);
    memcpy(bytes, parent.data, shared);
    fill_with_letters(&bytes[shared], size - shared);
    return varve_slice_of(bytes, size);
}

static bool is_among_first_keys(struct varve_slice key, size_t count)
{
    for (size_t i = 0; i < count; i++)
        if (varve_slice_compare(keys[i], key) == 0)
            return true;
    return false;
}

void choose_keys(void)
{
    static uint8_t prefix[LONG_PART_BYTES], bytes[ARRAY_COUNT(keys)][VARVE_KEY_BYTES_MAX];
    const size_t prefix_bytes = one_in(2) ? 0 : random_magnitude(1, LONG_PART_BYTES);
    fill_with_letters(prefix, prefix_bytes);

    /* In a few runs, some keys reach the maximum size. */
    size_t added_max = SHORT_PART_BYTES;
    if (one_in(2))
        added_max = one_in(16) ? VARVE_KEY_BYTES_MAX : random_magnitude(2, LONG_PART_BYTES);

    const size_t count = (size_t)workload.key_count + 1;
    for (size_t i = 0; i < count; i++) {
        do {
            const struct varve_slice parent =
                i == 0 ? varve_slice_of(prefix, prefix_bytes) : keys[random_below(i)];
            keys[i] = derive_key(bytes[i], parent, prefix_bytes, added_max);
        } while (is_among_first_keys(keys[i], i));
    }
    qsort(keys, count, sizeof keys[0], compare_keys);
}

int random_key(void)
{
    return (int)random_below((uint64_t)workload.key_count);
}

struct key_span random_range(void)
{
    const int start = one_in(4) ? 0 : random_key();
    const uint64_t most = (uint64_t)(workload.key_count - start);
    return (struct key_span){start, start + (int)(one_in(4) ? most : random_magnitude(1, most))};
}

struct varve_slice key_bytes(int key)
{
    return keys[key];
}

struct varve_slice bound_bytes(int key)
{
    const bool is_at_an_end = key == 0 || key == workload.key_count;
    return is_at_an_end && one_in(2) ? (struct varve_slice){0} : keys[key];
}

int key_number(struct varve_slice bytes)
{
    const struct varve_slice *found =
        bsearch(&bytes, keys, (size_t)workload.key_count + 1, sizeof keys[0], compare_keys);
    CHECK(found != NULL, "the store returns a key that nobody has written");
    return (int)(found - keys);
}
