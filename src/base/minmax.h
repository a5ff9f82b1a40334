/*
 * base/minmax.h: the smaller and the larger of two numbers, and saturating subtraction.
 */
#ifndef BASE_MINMAX_H
#define BASE_MINMAX_H

#include <stdint.h>

static inline uint64_t min_u64(uint64_t a, uint64_t b)
{
    return a < b ? a : b;
}

static inline uint64_t max_u64(uint64_t a, uint64_t b)
{
    return a > b ? a : b;
}

/* Unlike fmin and fmax, these need no libm, which programs that link libvarve.a do not name. */
static inline double min_double(double a, double b)
{
    return a < b ? a : b;
}

static inline double max_double(double a, double b)
{
    return a > b ? a : b;
}

/* Saturating subtraction: 0 if `taken` exceeds `whole`. */
static inline uint64_t left_of(uint64_t whole, uint64_t taken)
{
    return whole > taken ? whole - taken : 0;
}

#endif
