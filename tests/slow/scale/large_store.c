/*
 * Takes a store with default options through four steps: it is loaded, read, loses its older half
 * key by key, and has a fifth of the rest overwritten. After each step the store comes to rest, and
 * must then keep the three bounds of engine/DESIGN.md.
 *
 *     large_store sorted|random DIRECTORY DATA_GB DISK_GB
 *
 * With `random`, the keys are loaded in a random order, and only the first two steps are taken. The
 * client never waits for compactions, and the limit on runs must hold after each of its writes.
 *
 * The store's files may never take more than DISK_GB. Prints a row of figures for each step. Exits
 * 0 on success.
 */
#include <dirent.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

#include <varve/varve.h>

#include "base/minmax.h"
#include "must.h"
#include "prng.h"

#define KEY_BYTES 16u
#define VALUE_BYTES 984u
#define RECORD_BYTES (KEY_BYTES + VALUE_BYTES)
#define BATCH_KEYS 1000u
#define RANDOM_READS 100000u
#define OVERWRITTEN_ONE_IN 5u
#define GB 1e9

/* The store is taken to be at rest when no job has ended for this long. It must be quiet for 15
 * seconds, and the next sample of garbage then follows after 10 seconds or more. */
#define REST_S 60

/* The bounds of engine/DESIGN.md, for the default options. */
#define SPACE_AT_REST_MAX 1.3
#define WRITTEN_PER_CLIENT_BYTE 57u
#define WRITTEN_PER_FREED_BYTE 7u
#define OPERATION_OVERHEAD_BYTES 32u
#define RUNS_MAX 19u
#define TIER_RUNS_MAX 12u /* at any time */
#define WRITE_S_MAX 5     /* varved would refuse writes after that */
/* The design allows each run a file for every 2 MiB of all tables. Here the runs share that. */
#define BYTES_PER_FILE_MIN (2u << 20)

/* The estimate of the live data may be off by this share of the tables: three standard errors. */
#define ESTIMATE_ERROR_MAX 0.09

/* The keys from `first_key` up to `end_key` exist. */
struct store {
    const char *path;
    struct varve_db *db;
    struct varve_batch *batch;
    unsigned batch_keys;
    uint64_t first_key, end_key;
    bool is_overwritten;
    uint64_t disk_peak_bytes, tier_peak_runs;
    double longest_write_s;
    time_t step_began;
};

static void expect(bool holds, const char *what, double seen)
{
    if (holds)
        return;
    fprintf(stderr, "large_store: %s: %.0f\n", what, seen);
    exit(1);
}

static struct varve_slice key_of(uint64_t number, char key[KEY_BYTES + 1])
{
    snprintf(key, KEY_BYTES + 1, "%016" PRIx64, number);
    return varve_slice_of(key, KEY_BYTES);
}

/* The current value of a key. It does not compress. */
static struct varve_slice value_of(const struct store *store, uint64_t number,
                                   uint64_t words[VALUE_BYTES / 8])
{
    const bool is_new = store->is_overwritten && number % OVERWRITTEN_ONE_IN == 0;
    struct prng prng = prng_make(2 * number + is_new);
    for (size_t i = 0; i < VALUE_BYTES / 8; i++)
        words[i] = prng_next(&prng);
    return varve_slice_of(words, VALUE_BYTES);
}

/* Raises disk_peak_bytes to what the store's files take now. */
static void disk_peak_note(struct store *store)
{
    uint64_t bytes = 0;
    DIR *dir = opendir(store->path);
    must(dir != NULL);
    for (const struct dirent *entry; (entry = readdir(dir)) != NULL;) {
        struct stat file;
        if (fstatat(dirfd(dir), entry->d_name, &file, 0) == 0) /* else it has just been removed */
            bytes += (uint64_t)file.st_blocks * 512;
    }
    closedir(dir);
    if (bytes > store->disk_peak_bytes)
        store->disk_peak_bytes = bytes;
}

static void tier_runs_check(struct store *store)
{
    struct varve_stats stats;
    varve_stats_read(store->db, &stats);
    for (size_t l = 1; l < VARVE_LEVELS_MAX; l++)
        store->tier_peak_runs = max_u64(store->tier_peak_runs, stats.levels[l].runs);
    expect(store->tier_peak_runs <= TIER_RUNS_MAX, "shape: runs of a tier",
           (double)store->tier_peak_runs);
}

static double now_s(void)
{
    struct timespec now;
    must(clock_gettime(CLOCK_MONOTONIC, &now) == 0);
    return (double)now.tv_sec + (double)now.tv_nsec / 1e9;
}

static void batch_commit(struct store *store)
{
    uint64_t revision = 0;
    const double began_s = now_s();
    const enum varve_status status =
        varve_write(store->db, store->batch, VARVE_SYNC_OFF, &revision);
    expect(status == VARVE_OK, varve_status_text(status), (double)status);
    store->longest_write_s = max_double(store->longest_write_s, now_s() - began_s);
    tier_runs_check(store);
    varve_batch_clear(store->batch);
    store->batch_keys = 0;
    if (revision % 64 == 0) /* about once for each memtable */
        disk_peak_note(store);
}

static void key_put(struct store *store, uint64_t number)
{
    char key[KEY_BYTES + 1];
    uint64_t value[VALUE_BYTES / 8];
    if (store->batch_keys == BATCH_KEYS)
        batch_commit(store);
    must_ok(varve_batch_put(store->batch, key_of(number, key), value_of(store, number, value)));
    store->batch_keys++;
}

static void key_delete(struct store *store, uint64_t number)
{
    char key[KEY_BYTES + 1];
    if (store->batch_keys == BATCH_KEYS)
        batch_commit(store);
    must_ok(varve_batch_delete(store->batch, key_of(number, key)));
    store->batch_keys++;
}

/* Gets random keys, also deleted ones, and checks each result. */
static void random_keys_check(struct store *store)
{
    struct prng prng = prng_make(store->first_key);
    for (unsigned i = 0; i < RANDOM_READS; i++) {
        char key[KEY_BYTES + 1];
        uint64_t expected[VALUE_BYTES / 8];
        struct varve_value value = {0};
        const uint64_t number = prng_below(&prng, store->end_key);
        const enum varve_status status = varve_get(store->db, key_of(number, key), NULL, &value);
        if (number < store->first_key) {
            expect(status == VARVE_NOT_FOUND, "a deleted key is not absent", (double)number);
            continue;
        }
        expect(status == VARVE_OK &&
                   varve_slice_compare(value.data, value_of(store, number, expected)) == 0,
               "a get is wrong for key", (double)number);
        varve_value_release(&value);
    }
}

/* Scans the store, and checks that it has exactly the keys and values that it should. */
static void all_keys_check(struct store *store)
{
    struct varve_iterator *it = NULL;
    must_ok(varve_iterator_new(store->db, &(struct varve_iterator_options){0}, &it));
    uint64_t number = store->first_key;
    enum varve_status status = varve_iterator_seek_first(it);
    for (; status == VARVE_OK; status = varve_iterator_next(it), number++) {
        char key[KEY_BYTES + 1];
        uint64_t value[VALUE_BYTES / 8];
        expect(varve_slice_compare(varve_iterator_key(it), key_of(number, key)) == 0 &&
                   varve_slice_compare(varve_iterator_value(it), value_of(store, number, value)) ==
                       0,
               "the scan is wrong at key", (double)number);
    }
    expect(status == VARVE_END && number == store->end_key, "the scan ends at key", (double)number);
    varve_iterator_free(it);
}

/* Waits until the store is at rest. Returns the time at which its last job ended. */
static time_t rest_wait(struct store *store, struct varve_stats *ret_stats)
{
    time_t worked = time(NULL);
    uint64_t jobs = 0;
    while (time(NULL) < worked + REST_S) {
        sleep(1);
        disk_peak_note(store);
        varve_stats_read(store->db, ret_stats);
        const uint64_t now = ret_stats->flushes + ret_stats->compactions + ret_stats->trivial_moves;
        if (now != jobs || ret_stats->compactions_running > 0)
            worked = time(NULL);
        jobs = now;
    }
    return worked;
}

/* Ends a step: lets the store come to rest, prints its figures, and checks the bounds. */
static void step_end(struct store *store, const char *name)
{
    struct varve_stats stats;
    struct rusage usage;
    const time_t ended = time(NULL), rested = rest_wait(store, &stats);
    must(getrusage(RUSAGE_SELF, &usage) == 0);

    /* A full compaction would leave about 2 % more than the keys and values. */
    const double live = (double)((store->end_key - store->first_key) * RECORD_BYTES);
    const double tables = (double)stats.table_bytes, estimate = (double)stats.live_bytes_estimate;
    const uint64_t written = stats.flush_bytes + stats.compaction_bytes_written;
    const uint64_t client_bytes =
        stats.user_write_bytes + (stats.puts + stats.deletes) * OPERATION_OVERHEAD_BYTES;
    const uint64_t freed =
        stats.flush_bytes > stats.table_bytes ? stats.flush_bytes - stats.table_bytes : 0;
    uint64_t runs = 0;
    for (size_t l = 0; l < VARVE_LEVELS_MAX; l++)
        runs += stats.levels[l].runs;

    printf("| %s | %ld | %ld | %.1f | %.1f | %.1f | %.2f | %" PRIu64 " | %" PRIu64
           " | %.1f | %ld |\n",
           name, (long)(ended - store->step_began), (long)(rested - ended), live / GB, tables / GB,
           estimate / GB, (double)written / (double)stats.user_write_bytes, runs, stats.tables,
           (double)store->disk_peak_bytes / GB, usage.ru_maxrss >> 10);
    fflush(stdout);

    expect(tables <= SPACE_AT_REST_MAX * live, "space: bytes of tables", tables);
    expect(estimate >= live - ESTIMATE_ERROR_MAX * tables &&
               estimate <= live + ESTIMATE_ERROR_MAX * tables,
           "the estimate of live bytes", estimate);
    expect(written <= WRITTEN_PER_CLIENT_BYTE * client_bytes + WRITTEN_PER_FREED_BYTE * freed,
           "writes: bytes", (double)written);
    expect(runs <= RUNS_MAX, "shape: runs", (double)runs);
    expect(stats.tables <= stats.table_bytes / BYTES_PER_FILE_MIN + 2 * RUNS_MAX, "shape: files",
           (double)stats.tables);
    store->step_began = time(NULL);
}

/* Overwrites every fifth key, in a scattered order. */
static void fifth_overwrite(struct store *store)
{
    /* A prime has no factor in common with the count, so its multiples visit each place once. */
    const uint64_t prime = 2147483647;
    const uint64_t count = (store->end_key - store->first_key) / OVERWRITTEN_ONE_IN;
    store->is_overwritten = true;
    for (uint64_t i = 0; i < count; i++)
        key_put(store, store->first_key + i * prime % count * OVERWRITTEN_ONE_IN);
    batch_commit(store);
}

static void random_load_run(struct store *store, uint64_t keys)
{
    /* Shuffle the numbers, by the method of Fisher and Yates. */
    struct prng prng = prng_make(keys);
    uint32_t *order = must_calloc(keys, sizeof *order);
    for (uint64_t i = 0; i < keys; i++) {
        const uint64_t other = prng_below(&prng, i + 1);
        order[i] = order[other];
        order[other] = (uint32_t)i;
    }

    while (store->end_key < keys)
        key_put(store, order[store->end_key++]);
    batch_commit(store);
    free(order);
    step_end(store, "load in a random order");

    random_keys_check(store);
    all_keys_check(store);
    step_end(store, "read");

    printf("\nA tier has had at most %" PRIu64 " runs, and the longest write took %.2f s.\n",
           store->tier_peak_runs, store->longest_write_s);
    expect(store->longest_write_s < WRITE_S_MAX, "seconds of a write", store->longest_write_s);
}

static void sorted_life_run(struct store *store, uint64_t keys)
{
    while (store->end_key < keys)
        key_put(store, store->end_key++);
    batch_commit(store);
    step_end(store, "load");

    random_keys_check(store);
    all_keys_check(store);
    step_end(store, "read");

    while (store->first_key < keys / 2)
        key_delete(store, store->first_key++);
    batch_commit(store);
    step_end(store, "delete the older half");

    fifth_overwrite(store);
    step_end(store, "overwrite a fifth");

    random_keys_check(store);
    all_keys_check(store);
    step_end(store, "read again");
}

int main(int argc, char **argv)
{
    const bool is_sorted = argc == 5 && strcmp(argv[1], "sorted") == 0;
    const bool is_random = argc == 5 && strcmp(argv[1], "random") == 0;
    if ((!is_sorted && !is_random) || atoi(argv[3]) <= 0) {
        fprintf(stderr, "usage: large_store sorted|random DIRECTORY DATA_GB DISK_GB\n");
        return 2;
    }
    const uint64_t keys = (uint64_t)(atoi(argv[3]) * GB) / RECORD_BYTES;
    struct store store = {.path = argv[2], .step_began = time(NULL)};
    struct varve_error error = {0};
    if (varve_open(store.path, NULL, &store.db, &error) != VARVE_OK) {
        fprintf(stderr, "large_store: %s: %s\n", error.path, error.text);
        return 1;
    }
    must_ok(varve_batch_new(&store.batch));
    printf("| step | seconds | then compacting | live GB | tables GB | estimate GB "
           "| written per byte | runs | files | peak of disk GB | peak of memory MiB |\n"
           "|---|---|---|---|---|---|---|---|---|---|---|\n");

    if (is_random)
        random_load_run(&store, keys);
    else
        sorted_life_run(&store, keys);

    expect((double)store.disk_peak_bytes <= atoi(argv[4]) * GB, "the peak of bytes on disk",
           (double)store.disk_peak_bytes);
    varve_batch_free(store.batch);
    must_ok(varve_close(store.db));
    return 0;
}
