/*
 * bench.h: a run of varve-bench, and its options.
 */
#ifndef TESTS_BENCH_PROGRAM_BENCH_H
#define TESTS_BENCH_PROGRAM_BENCH_H

#include <stddef.h>
#include <stdint.h>
#include <stdio.h>

#include "base/buf.h"
#include "base/status.h"
#include "engine.h"
#include "key_format.h"
#include "workload.h"

#define OPTIONS_WORKLOADS_MAX 64
#define OPTIONS_THREADS_MAX 64

struct bench_options {
    bool help;
    const struct engine *engine;
    const struct workload *workloads[OPTIONS_WORKLOADS_MAX];
    size_t workload_count;
    uint64_t num, writes, reads, threads, key_bytes, families, value_bytes, cache_bytes, seed;
    uint64_t memtable_bytes, memory_budget_bytes;
    uint64_t scan_keys;   /* the length of a scan in scanrandom and scanreverse */
    uint64_t duration_ms; /* time limit of random workloads; 0: none */
    uint64_t rate;        /* operations per second of random workloads; 0: unlimited */
    bool sync, json, use_existing_db, software_crc, tune_for_gets, verify, watch, histogram;
    enum key_shape key_shape;
    enum value_kind value_kind;
    enum engine_compaction compaction;
    enum engine_compression compression;
    const char *db; /* borrowed from the arguments; NULL: a temporary directory */
};

/* Parses the arguments of the program. VARVE_INVALID, VARVE_NOT_FOUND
 * (unknown engine) or VARVE_UNSUPPORTED (engine not built in), with a text for the user in
 * `ret_error`. With --help the other arguments are ignored. */
MUST_CHECK enum varve_status bench_options_parse(int count, char *const *arguments,
                                                 struct bench_options *ret_options,
                                                 struct varve_error *ret_error);

/* Appends the text of --help. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status bench_options_help(struct buf *text);

/* Runs the workloads one after another and prints their results. Stops at the first failure. A
 * temporary store is removed even then, unless closing it fails. */
MUST_CHECK enum varve_status bench_run(const struct bench_options *options, FILE *out,
                                       struct varve_error *ret_error);

#endif
