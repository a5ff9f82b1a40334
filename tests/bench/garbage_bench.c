/*
 * garbage_bench.c: how much disk space a store takes after most of its data became garbage, and how
 * long a seek across the garbage takes.
 *
 *   garbage_bench DIRECTORY ENGINE tiered|leveled SITUATION SECONDS KEYS
 *
 * The situations, each with KEYS values of 1,000 bytes that do not compress:
 *
 *   deleted    all keys but 1,000 are deleted; then nothing is written
 *   trickle    all keys but 1,000 are deleted; then one key is written each second
 *   snapshot   all keys are overwritten while an iterator is open; then nothing is written
 *   queue      KEYS values pass through a queue of 1,000; then nothing is written
 *
 * After SECONDS it prints one line: engine, style, situation, MB on disk, MB of live data, and the
 * microseconds of processor time for a seek to the first key.
 */
#include <dirent.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

#include "engine.h"
#include "prng.h"

#define VALUE_BYTES 1000u
#define KEYS_LEFT 1000u
#define MEGABYTE 1e6

struct bench {
    const struct engine *engine;
    const char *dir;
    void *store;
    struct prng prng;
    unsigned keys;
    struct varve_error error;
};

static void exit_unless_ok(struct bench *bench, enum varve_status status)
{
    if (status == VARVE_OK)
        return;
    fprintf(stderr, "%s: %s\n", bench->engine->name, bench->error.text);
    exit(1);
}

static struct varve_slice key_of(unsigned i)
{
    static char key[16];
    return varve_slice_of(key, (size_t)snprintf(key, sizeof key, "key%09u", i));
}

static void put(struct bench *bench, unsigned i)
{
    uint8_t value[VALUE_BYTES];
    for (size_t b = 0; b < sizeof value; b++)
        value[b] = (uint8_t)prng_next(&bench->prng);
    exit_unless_ok(bench,
                   bench->engine->put(bench->store, key_of(i), varve_slice_of(value, sizeof value),
                                      false, &bench->error));
}

/* Writes each key once, in a scattered order: 7919 is a prime. */
static void put_all(struct bench *bench)
{
    for (unsigned i = 0; i < bench->keys; i++)
        put(bench, (unsigned)(i * UINT64_C(7919) % bench->keys));
}

static void delete_all_but_last(struct bench *bench)
{
    for (unsigned i = 0; i + KEYS_LEFT < bench->keys; i++)
        exit_unless_ok(bench, bench->engine->remove(bench->store, key_of(i), false, &bench->error));
}

/* Returns the number of live keys. */
static unsigned make_garbage(struct bench *bench, const char *situation)
{
    void *iterator = NULL;
    struct engine_entry entry = {0};
    if (strcmp(situation, "queue") == 0) {
        for (unsigned i = 0; i < bench->keys; i++) {
            put(bench, i);
            if (i >= KEYS_LEFT)
                exit_unless_ok(bench, bench->engine->remove(bench->store, key_of(i - KEYS_LEFT),
                                                            false, &bench->error));
        }
        return KEYS_LEFT;
    }
    put_all(bench);
    if (strcmp(situation, "snapshot") != 0) {
        delete_all_but_last(bench);
        return KEYS_LEFT;
    }
    exit_unless_ok(bench, bench->engine->iterator_new(bench->store, &iterator, &bench->error));
    exit_unless_ok(
        bench, bench->engine->iterator_seek(iterator, varve_slice_str(""), &entry, &bench->error));
    put_all(bench);
    bench->engine->iterator_free(iterator);
    return bench->keys;
}

static double disk_mb(const char *path)
{
    double bytes = 0;
    DIR *dir = opendir(path);
    struct stat info;
    if (dir == NULL)
        return 0;
    for (struct dirent *entry = NULL; (entry = readdir(dir)) != NULL;)
        if (fstatat(dirfd(dir), entry->d_name, &info, AT_SYMLINK_NOFOLLOW) == 0)
            bytes += 512.0 * (double)info.st_blocks; /* the unit of st_blocks */
    closedir(dir);
    return bytes / MEGABYTE;
}

/* Processor time, because many of these programs end at once and would wait for each other. */
static double seek_us(struct bench *bench)
{
    void *iterator = NULL;
    struct engine_entry entry = {0};
    struct timespec from, to;
    exit_unless_ok(bench, bench->engine->iterator_new(bench->store, &iterator, &bench->error));
    clock_gettime(CLOCK_THREAD_CPUTIME_ID, &from);
    exit_unless_ok(
        bench, bench->engine->iterator_seek(iterator, varve_slice_str(""), &entry, &bench->error));
    clock_gettime(CLOCK_THREAD_CPUTIME_ID, &to);
    bench->engine->iterator_free(iterator);
    return (double)(to.tv_sec - from.tv_sec) * 1e6 + (double)(to.tv_nsec - from.tv_nsec) / 1e3;
}

int main(int argc, char **argv)
{
    if (argc != 7) {
        fprintf(stderr, "usage: %s DIRECTORY ENGINE tiered|leveled SITUATION SECONDS KEYS\n",
                argv[0]);
        return 2;
    }
    struct bench bench = {
        .dir = argv[1], .prng = prng_make(1), .keys = (unsigned)strtoul(argv[6], NULL, 10)};
    const struct engine_settings settings = {
        .path = argv[1],
        .create = true,
        .cache_bytes = (size_t)64 << 20,
        .memtable_bytes = (size_t)64 << 20,
        .compaction =
            strcmp(argv[3], "tiered") == 0 ? ENGINE_COMPACTION_TIERED : ENGINE_COMPACTION_LEVELED,
    };
    if (engine_find(argv[2], &bench.engine, &bench.error) != VARVE_OK) {
        fprintf(stderr, "%s\n", bench.error.text);
        return 77; /* by convention: skipped, because the engine is not built in */
    }
    exit_unless_ok(&bench, bench.engine->open(&settings, &bench.store, &bench.error));
    const unsigned live = make_garbage(&bench, argv[4]);
    for (unsigned long left = strtoul(argv[5], NULL, 10); left > 0; left--) {
        if (strcmp(argv[4], "trickle") == 0)
            put(&bench, bench.keys - 1);
        sleep(1);
    }
    printf("%-8s %-8s %-9s %7.1f MB on disk, %7.1f MB live, seek %9.0f us\n", argv[2], argv[3],
           argv[4], disk_mb(bench.dir), live * (double)VALUE_BYTES / MEGABYTE, seek_us(&bench));
    exit_unless_ok(&bench, bench.engine->close(bench.store, &bench.error));
    return 0;
}
