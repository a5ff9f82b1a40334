/*
 * store.h: the operations that the worker for C times. Each store_*.c implements them with one
 * library. After any failure they print the reason and exit.
 */
#ifndef TESTS_BENCH_BREADTH_STORE_H
#define TESTS_BENCH_BREADTH_STORE_H

#include <stddef.h>

#include <varve/slice.h>

#define BATCH_KEYS 100

/* Each operation returns the bytes of the values that it has read or written, or else the number of
 * keys or changes. It is NULL if the library doesn't have it. */
struct store {
    size_t (*get)(const char *key);
    size_t (*put)(const char *key, struct varve_slice value);
    size_t (*get_many)(const char *const keys[BATCH_KEYS]);
    size_t (*put_many)(const char *const keys[BATCH_KEYS], struct varve_slice value);
    size_t (*range)(const char *prefix);
    size_t (*keys)(const char *prefix);
    size_t (*watch)(const char *prefix, const char *position, size_t count);
    size_t (*echo)(const char *key, struct varve_slice value, size_t times);
};

/* Connects to the server. `ca_file` and `token` may be NULL. */
struct store store_open(const char *url, const char *ca_file, const char *token);

#endif
