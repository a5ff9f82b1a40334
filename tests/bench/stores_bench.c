/*
 * stores_bench DIR STORES KEYS: opens STORES stores in one small shared environment. Writes KEYS
 * values of 100 bytes to each store, round-robin, and reads them back. Prints the peak resource
 * usage of all stores together, and fails if it exceeds the environment's limits.
 */
#include <dirent.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/resource.h>

#include <varve/varve.h>

#include "must.h"

#define MIB ((size_t)1 << 20)
#define TURN_KEYS 100u

static struct {
    size_t threads, descriptors, memtables, cache, tables;
} peak;

static size_t entry_count(const char *path)
{
    size_t count = 0;
    DIR *dir = opendir(path);
    must(dir != NULL);
    for (struct dirent *entry = NULL; (entry = readdir(dir)) != NULL;)
        count += entry->d_name[0] != '.';
    closedir(dir);
    return count;
}

static void raise_to(size_t *most, uint64_t value)
{
    if (value > *most)
        *most = (size_t)value;
}

static void turn(struct varve_db *db, unsigned store, unsigned first, bool writes)
{
    for (unsigned i = first; i < first + TURN_KEYS; i++) {
        const unsigned words[25] = {i, store};
        const struct varve_slice key = varve_slice_of(&i, sizeof i);
        const struct varve_slice data = varve_slice_of(words, sizeof words);
        struct varve_value value = {0};
        must_ok(writes ? varve_put(db, key, data, VARVE_SYNC_OFF, NULL)
                       : varve_get(db, key, NULL, &value));
        must(writes || varve_slice_compare(value.data, data) == 0);
        varve_value_release(&value);
    }
}

static void pass(struct varve_shared *shared, struct varve_db **dbs, unsigned keys, bool writes)
{
    for (unsigned first = 0; first < keys; first += TURN_KEYS) {
        for (unsigned s = 0; dbs[s] != NULL; s++) {
            struct varve_shared_stats stats;
            turn(dbs[s], s, first, writes);
            varve_shared_stats_read(shared, &stats);
            raise_to(&peak.memtables, stats.memtable_bytes);
            raise_to(&peak.cache, stats.block_cache_bytes);
            raise_to(&peak.tables, stats.tables_open);
        }
        raise_to(&peak.threads, entry_count("/proc/self/task") - 1);
        raise_to(&peak.descriptors, entry_count("/proc/self/fd"));
    }
}

int main(int argc, char **argv)
{
    const struct varve_shared_options limits = {.workers = 4,
                                                .compaction_workers = 2,
                                                .memtable_bytes = 32 * MIB,
                                                .block_cache_bytes = 16 * MIB,
                                                .max_open_tables = 100};
    struct varve_options options;
    struct rlimit files;
    struct rusage usage;
    must(argc == 4 && getrlimit(RLIMIT_NOFILE, &files) == 0);
    files.rlim_cur = files.rlim_max;
    must(setrlimit(RLIMIT_NOFILE, &files) == 0);
    const unsigned stores = (unsigned)atoi(argv[2]), keys = (unsigned)atoi(argv[3]);
    struct varve_db **dbs = must_calloc(stores + 1, sizeof *dbs);
    varve_options_init(&options);
    must_ok(varve_shared_new(&limits, &options.shared, NULL));
    for (unsigned s = 0; s < stores; s++) {
        char path[4096];
        snprintf(path, sizeof path, "%s/%u", argv[1], s);
        must_ok(varve_open(path, &options, &dbs[s], NULL));
    }
    pass(options.shared, dbs, keys, true);
    pass(options.shared, dbs, keys, false);
    must(getrusage(RUSAGE_SELF, &usage) == 0);
    printf("%u stores of %u keys: %zu threads, %zu descriptors, %zu open tables, "
           "memtables %zu KiB, cache %zu KiB, resident %ld KiB\n",
           stores, keys, peak.threads, peak.descriptors, peak.tables, peak.memtables >> 10,
           peak.cache >> 10, usage.ru_maxrss);
    for (unsigned s = 0; s < stores; s++)
        must_ok(varve_close(dbs[s]));
    varve_shared_release(options.shared);
    free(dbs);
    /*
     * The limits get some slack: each thread opens a table before it closes another, and a memtable
     * rotation needs a new chunk.
     */
    return peak.threads > 10 || peak.tables > limits.max_open_tables + peak.threads ||
           peak.memtables > limits.memtable_bytes + MIB ||
           peak.cache > limits.block_cache_bytes + MIB;
}
