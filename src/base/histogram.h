/*
 * base/histogram.h: a histogram with log-linear buckets, like Gil Tene's HdrHistogram: 32 per power
 * of two, so values are exact to 3.2 %. Recording is lock-free with relaxed atomics, from any
 * thread; readers may miss values that are being recorded.
 */
#ifndef BASE_HISTOGRAM_H
#define BASE_HISTOGRAM_H

#include <stdatomic.h>
#include <stddef.h>
#include <stdint.h>

#define HISTOGRAM_SUB_BITS 5
#define HISTOGRAM_BUCKETS ((64 - HISTOGRAM_SUB_BITS + 1) << HISTOGRAM_SUB_BITS)

/* A zeroed struct is an empty histogram. */
struct histogram {
    _Atomic uint64_t count, sum, max;
    _Atomic uint64_t buckets[HISTOGRAM_BUCKETS];
};

void histogram_record(struct histogram *h, uint64_t value);
void histogram_merge(struct histogram *into, const struct histogram *from);

/* The value at this percentile (0 to 100), rounded up to the limit of its bucket; 0 when empty. */
uint64_t histogram_percentile(const struct histogram *h, double percent);

/* histogram_bucket_count returns the number of values recorded in a bucket. histogram_bucket_top
 * returns the bucket's inclusive upper limit. */
uint64_t histogram_bucket_count(const struct histogram *h, size_t bucket);
uint64_t histogram_bucket_top(size_t bucket);

/* Sets ret_counts[i] to the number of values <= bounds[i], accurate to the width of a bucket. Each
 * bucket is read once, so the counts agree with each other even while values are being recorded. */
void histogram_count_up_to(const struct histogram *h, const uint64_t *bounds, size_t count,
                           uint64_t *ret_counts);

#endif
