/*
 * ranges_bench.c: what range deletions cost, with the default options.
 *
 *   ranges_bench DIRECTORY [KEYS]
 *
 * Creates a store of KEYS keys (default: a million) in the new directory. It measures gets beside
 * an empty and a full list of tombstones, 1,000 small deletions a second, one deletion of nearly
 * all keys, a scan over the gap, and how long the space takes to come back.
 */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

#include <varve/varve.h>

#include "must.h"
#include "prng.h"

#define GETS 200000u
#define SMALL_DELETIONS 5000u

static struct varve_db *db;
static struct varve_batch *batch;

static double seconds_of(clockid_t clock)
{
    struct timespec now;
    clock_gettime(clock, &now);
    return (double)now.tv_sec + (double)now.tv_nsec / 1e9;
}

static struct varve_slice key_of(char key[24], unsigned number, const char *suffix)
{
    return varve_slice_of(key, (size_t)snprintf(key, 24, "key%09u%s", number, suffix));
}

static struct varve_stats stats_now(void)
{
    struct varve_stats stats;
    varve_stats_read(db, &stats);
    return stats;
}

static void fill(unsigned keys)
{
    struct prng prng = prng_make(1);
    uint8_t value[100];
    char key[24];
    for (unsigned i = 0; i < keys; i++) {
        prng_bytes(&prng, value, sizeof value);
        must_ok(varve_put(db, key_of(key, i, ""), varve_slice_of(value, sizeof value),
                          VARVE_SYNC_OFF, NULL));
    }
    must_ok(varve_compact(db, true));
}

/* Deletes the keys after `first` and before `end`. */
static enum varve_status range_delete(unsigned first, unsigned end, const char *end_suffix,
                                      enum varve_sync sync)
{
    char start_key[24], end_key[24];
    varve_batch_clear(batch);
    must_ok(varve_batch_delete_range(batch, key_of(start_key, first, "+"),
                                     key_of(end_key, end, end_suffix)));
    return varve_write(db, batch, sync, NULL);
}

/* The processor time of a get in nanoseconds, in the best of five rounds. */
static double get_ns(unsigned keys)
{
    double best = 1e9;
    for (unsigned round = 0; round < 5; round++) {
        struct prng prng = prng_make(2);
        const double began = seconds_of(CLOCK_THREAD_CPUTIME_ID);
        for (unsigned i = 0; i < GETS; i++) {
            struct varve_value value;
            char key[24];
            must_ok(
                varve_get(db, key_of(key, (unsigned)prng_below(&prng, keys), ""), NULL, &value));
            varve_value_release(&value);
        }
        const double took = seconds_of(CLOCK_THREAD_CPUTIME_ID) - began;
        best = took < best ? took : best;
    }
    return best * 1e9 / GETS;
}

/* The list is filled in the memtable, to just below its early flush. A search of all 1,024 takes
 * one comparison more. */
static void gets_measure(unsigned keys)
{
    const double empty_ns = get_ns(keys);
    for (unsigned i = 0; i < 511; i++)
        must_ok(range_delete(i * (keys / 511), i * (keys / 511), "-", VARVE_SYNC_OFF));
    const double full_ns = get_ns(keys);
    printf("get: %.0f ns without tombstones, %.0f ns with %" PRIu64 "\n", empty_ns, full_ns,
           stats_now().range_tombstones);
}

static void small_deletions_measure(unsigned keys)
{
    const double began = seconds_of(CLOCK_MONOTONIC);
    unsigned refused = 0;
    for (unsigned i = 0; i < SMALL_DELETIONS; i++) {
        const unsigned first = i * 7919u % (keys / 20) * 20;
        const double early = began + i / 1000.0 - seconds_of(CLOCK_MONOTONIC);
        if (early > 0)
            usleep((useconds_t)(early * 1e6));
        refused += range_delete(first, first + 11, "", VARVE_SYNC_OFF) != VARVE_OK;
    }
    printf("%u deletions of 10 keys in %.1f s: %u refused\n", SMALL_DELETIONS,
           seconds_of(CLOCK_MONOTONIC) - began, refused);
}

static double gap_scan_ms(void)
{
    struct varve_iterator *it = NULL;
    const double began = seconds_of(CLOCK_MONOTONIC);
    must_ok(varve_iterator_new(db, NULL, &it));
    must_ok(varve_iterator_seek_first(it));
    must_ok(varve_iterator_next(it));
    must(varve_iterator_next(it) == VARVE_END);
    varve_iterator_free(it);
    return (seconds_of(CLOCK_MONOTONIC) - began) * 1e3;
}

static void large_deletion_measure(unsigned keys)
{
    const uint64_t bytes = stats_now().table_bytes;
    const double began = seconds_of(CLOCK_MONOTONIC);
    must_ok(range_delete(0, keys - 1, "", VARVE_SYNC_ON));
    printf("%u keys deleted durably in %.2f ms\n", keys - 2,
           (seconds_of(CLOCK_MONOTONIC) - began) * 1e3);
    printf("scan over the gap: %.3f ms", gap_scan_ms());
    printf(", again %.3f ms\n", gap_scan_ms());
    while (stats_now().table_bytes > bytes / 100 && seconds_of(CLOCK_MONOTONIC) < began + 120)
        sleep(1);
    printf("tables: %" PRIu64 " of %" PRIu64 " bytes are left after %.0f s\n",
           stats_now().table_bytes, bytes, seconds_of(CLOCK_MONOTONIC) - began);
}

int main(int count, char **arguments)
{
    const unsigned keys = count > 2 ? (unsigned)strtoul(arguments[2], NULL, 10) : 1000000;
    struct varve_options options;
    if (count < 2 || count > 3 || keys < 10000) {
        fprintf(stderr, "usage: ranges_bench DIRECTORY [KEYS, at least 10000]\n");
        return EXIT_FAILURE;
    }
    varve_options_init(&options);
    options.error_if_exists = true;
    must_ok(varve_open(arguments[1], &options, &db, NULL));
    must_ok(varve_batch_new(&batch));
    fill(keys);
    gets_measure(keys);
    small_deletions_measure(keys);
    large_deletion_measure(keys);
    varve_batch_free(batch);
    must_ok(varve_close(db));
    return EXIT_SUCCESS;
}
