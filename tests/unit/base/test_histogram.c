/* Percentiles are accurate to one bucket at every magnitude. Concurrent recording loses nothing. */
#include <pthread.h>
#include <string.h>

#include "base/histogram.h"
#include "prng.h"
#include "suite.h"

static struct histogram h; /* empty at the start of each test */

static void clear_histogram(void)
{
    memset(&h, 0, sizeof h);
}

static uint64_t count_up_to(uint64_t bound)
{
    uint64_t count = 1; /* not 0, so that it shows if the result is only added to it */
    histogram_count_up_to(&h, &bound, 1, &count);
    return count;
}

TEST(empty_histogram_reports_zeros)
{
    ck_assert_uint_eq(histogram_percentile(&h, 50), 0);
    ck_assert_uint_eq(count_up_to(UINT64_MAX), 0);
}

/* Values below 32 have a bucket each. Each of the 20 values here makes up 5 % of all. */
TEST(percentiles_and_counts_of_small_values_are_exact)
{
    const uint64_t values = 20;

    for (uint64_t v = 1; v <= values; v++)
        histogram_record(&h, v);

    ck_assert_uint_eq(histogram_percentile(&h, 0), 1);
    ck_assert_uint_eq(histogram_percentile(&h, 5), 1);
    ck_assert_uint_eq(histogram_percentile(&h, 50), values / 2);
    ck_assert_uint_eq(histogram_percentile(&h, 51), values / 2 + 1); /* the rank is rounded up */
    ck_assert_uint_eq(histogram_percentile(&h, 100), values);
    for (uint64_t v = 0; v <= values; v++)
        ck_assert_uint_eq(count_up_to(v), v);
    ck_assert_uint_eq(h.count, values);
    ck_assert_uint_eq(h.sum, values * (values + 1) / 2);
}

TEST(percentiles_and_counts_are_too_high_by_at_most_one_bucket)
{
    static const double percents[] = {0.1, 1, 10, 25, 50, 75, 90, 95, 99, 99.9, 99.99, 100};
    const double bucket_factor = 1.032; /* there are 32 buckets for each power of two */
    const uint64_t values = 100000;

    for (uint64_t v = 1; v <= values; v++)
        histogram_record(&h, v);

    for (size_t i = 0; i < COUNT_OF(percents); i++) {
        const double exact = percents[i] * (double)(values / 100);
        const double reported = (double)histogram_percentile(&h, percents[i]);
        ck_assert_double_ge(reported, exact - 0.5); /* `exact` may have a rounding error */
        ck_assert_double_le(reported, exact * bucket_factor);
    }
    for (uint64_t bound = 1; bound <= values; bound += 777) { /* an arbitrary sample */
        const uint64_t reported = count_up_to(bound);
        ck_assert_uint_ge(reported, bound);
        ck_assert_uint_le((double)reported, (double)bound * bucket_factor);
    }
}

/* The width of the buckets changes at each power of two. A percentile never exceeds the largest
 * recorded value, so that of a single value is exact. */
TEST(single_value_around_any_power_of_two_is_counted_in_its_bucket)
{
    for (unsigned bit = 0; bit < 64; bit++) {
        const uint64_t power = (uint64_t)1 << bit;
        for (uint64_t v = power - 1; v <= power + 1; v++) {
            clear_histogram();

            histogram_record(&h, v);

            ck_assert_uint_eq(histogram_percentile(&h, 50), v);
            ck_assert_uint_eq(count_up_to(v), 1);
            ck_assert_uint_eq(count_up_to(UINT64_MAX), 1);
            ck_assert_uint_eq(count_up_to(v / 2), v == 0 ? 1 : 0);
        }
    }
}

TEST(largest_value_can_be_recorded)
{
    histogram_record(&h, UINT64_MAX);

    ck_assert_uint_eq(histogram_percentile(&h, 99), UINT64_MAX);
}

TEST(merge_adds_the_values_of_another_histogram)
{
    static struct histogram other;
    histogram_record(&h, 1);
    histogram_record(&h, 1000);
    histogram_record(&other, 2);
    histogram_record(&other, 70000);

    histogram_merge(&h, &other);

    ck_assert_uint_eq(h.count, 4);
    ck_assert_uint_eq(h.sum, 1 + 2 + 1000 + 70000);
    ck_assert_uint_eq(h.max, 70000);
    ck_assert_uint_eq(histogram_percentile(&h, 50), 2); /* the second of the four */
    ck_assert_uint_eq(histogram_percentile(&h, 100), 70000);
    ck_assert_uint_eq(other.count, 2); /* unchanged */
}

#define THREADS 4
#define RECORDS_PER_THREAD 20000
#define RANDOM_VALUE_BITS 24

static uint64_t random_value(struct prng *prng)
{
    return prng_next(prng) >> (64 - RANDOM_VALUE_BITS);
}

static void *record_random_values(void *seed)
{
    struct prng prng = prng_make((uint64_t)(uintptr_t)seed);
    for (unsigned i = 0; i < RECORDS_PER_THREAD; i++)
        histogram_record(&h, random_value(&prng));
    return NULL;
}

TEST(values_from_concurrent_threads_are_all_counted)
{
    /* Each thread's values follow from its seed, so the totals are known in advance. */
    uint64_t sum = 0, max = 0;
    for (uint64_t seed = 0; seed < THREADS; seed++) {
        struct prng prng = prng_make(seed);
        for (unsigned i = 0; i < RECORDS_PER_THREAD; i++) {
            const uint64_t v = random_value(&prng);
            sum += v;
            max = v > max ? v : max;
        }
    }

    pthread_t threads[THREADS];
    for (uintptr_t seed = 0; seed < THREADS; seed++)
        must(pthread_create(&threads[seed], NULL, record_random_values, (void *)seed) == 0);
    for (unsigned i = 0; i < THREADS; i++)
        must(pthread_join(threads[i], NULL) == 0);

    ck_assert_uint_eq(h.count, THREADS * RECORDS_PER_THREAD);
    ck_assert_uint_eq(h.sum, sum);
    ck_assert_uint_eq(h.max, max);
    ck_assert_uint_eq(count_up_to(UINT64_MAX), THREADS * RECORDS_PER_THREAD);
}

/* Exactly one value lies between the two bounds, and the thread records only values below both. So
 * the counts must differ by 1 at any time, which fails if a bucket is read once for each bound. */
TEST(counts_for_two_bounds_agree_while_values_are_recorded)
{
    enum { LOW, HIGH };
    static const uint64_t bounds[] = {[LOW] = (uint64_t)1 << 30, [HIGH] = UINT64_MAX};
    uint64_t counts[COUNT_OF(bounds)] = {0};
    histogram_record(&h, (uint64_t)1 << 40);

    pthread_t thread;
    must(pthread_create(&thread, NULL, record_random_values, NULL) == 0);
    do
        histogram_count_up_to(&h, bounds, COUNT_OF(bounds), counts);
    while (counts[HIGH] - counts[LOW] == 1 && counts[LOW] < RECORDS_PER_THREAD);
    must(pthread_join(thread, NULL) == 0);

    ck_assert_uint_eq(counts[HIGH] - counts[LOW], 1);
}

int main(void)
{
    return suite_run(clear_histogram, NULL);
}
