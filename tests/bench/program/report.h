/*
 * report.h: prints the result of a workload, as text or JSON.
 */
#ifndef TESTS_BENCH_PROGRAM_REPORT_H
#define TESTS_BENCH_PROGRAM_REPORT_H

#include <stdint.h>
#include <stdio.h>

#include "base/histogram.h"

struct report {
    const char *engine, *workload;
    const char *stats; /* the store's statistics; NULL: not requested */
    uint64_t threads;
    uint64_t ops, user_bytes;
    double seconds;
    const struct histogram *times_ns;
    bool with_histogram;       /* print the latency distribution */
    uint64_t rate;             /* operations per second as requested; 0: unlimited */
    bool has_pauses;           /* whether the next two fields are valid */
    uint64_t longest_pause_ns; /* see pace.h */
    uint64_t silent_seconds;
    uint64_t puts, put_bytes;
    uint64_t table_bytes, all_bytes, device_bytes; /* bytes written during the workload */
    uint64_t device_read_bytes;
    uint64_t space_bytes, rss_bytes;
    uint64_t rss_max_bytes;                            /* peak RSS since the process started */
    uint64_t table_space_bytes, table_space_max_bytes; /* final size; peak size (--watch only) */
};

void report_print_head(FILE *out, bool json);
void report_print(FILE *out, bool json, const struct report *report);

#endif
