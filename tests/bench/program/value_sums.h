/*
 * value_sums.h: a model of the store for --verify: a checksum of the last value of
 * each key. Scans check each value against its checksum.
 *
 * Not thread safe: there is one writer and no concurrent reader. A zeroed struct is disabled: it
 * records nothing and accepts every value.
 */
#ifndef TESTS_BENCH_PROGRAM_VALUE_SUMS_H
#define TESTS_BENCH_PROGRAM_VALUE_SUMS_H

#include <stdint.h>

#include <varve/slice.h>

#include "base/status.h"

struct value_sums {
    uint64_t *sums; /* indexed by the key's number; 0: never written, or removed */
    uint64_t num;
};

/* Creates an empty model with room for the keys 0 to num - 1. The caller frees it with
 * value_sums_deinit. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status value_sums_init(struct value_sums *sums, uint64_t num);
void value_sums_deinit(struct value_sums *sums); /* accepts a zeroed struct */
void value_sums_clear(struct value_sums *sums);

/* Grows the array to include key `number`, if needed. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status value_sums_reserve(struct value_sums *sums, uint64_t number);
void value_sums_note(struct value_sums *sums, uint64_t number, struct varve_slice value);
/* Records that the key was removed. */
void value_sums_forget(struct value_sums *sums, uint64_t number);
/* True if `value` is the last one recorded for the key; false for a key without a value. */
bool value_sums_match(const struct value_sums *sums, uint64_t number, struct varve_slice value);

#endif
