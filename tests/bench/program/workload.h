/*
 * workload.h: the workloads, named like those of db_bench, and what one thread does
 * in each. The threads of a workload share its operations evenly.
 */
#ifndef TESTS_BENCH_PROGRAM_WORKLOAD_H
#define TESTS_BENCH_PROGRAM_WORKLOAD_H

#include <stdatomic.h>
#include <stdint.h>

#include "base/histogram.h"
#include "base/status.h"
#include "engine.h"
#include "generator.h"
#include "pace.h"
#include "value_sums.h"

/* The state of one thread in a run. */
struct task {
    /* Inputs, set by the runner. The pointers are borrowed until the run is over. */
    const struct workload *workload;
    const struct engine *engine;
    void *store;
    const struct key_set *keys; /* the keys in the store; unchanged during a run */
    struct value_sums *sums;
    const struct permutation *order;
    const struct zipfian *zipfian; /* draws key ranks; only for YCSB workloads */
    const char *path;              /* the store's directory */
    bool sync;
    bool verify;                      /* true if scans check every byte of each key */
    uint64_t scan_keys;               /* the length of a scan in scanrandom and scanreverse */
    uint64_t first;                   /* run-wide index of this thread's first operation */
    uint64_t index, threads;          /* index of this thread, number of measured threads */
    struct pace pace;                 /* when operations start and how many there are */
    struct flow *flow;                /* shared by all threads */
    struct random numbers;            /* selects the keys */
    struct generator generator;       /* private to the thread */
    const atomic_bool *measured_done; /* stops the background thread */

    /* results */
    struct histogram times_ns;
    uint64_t ops, user_bytes; /* finished operations; bytes of their keys and values */
    uint64_t puts, put_bytes; /* number of puts; bytes of puts and of deleted keys */
    uint64_t inserted;        /* number of inserted keys; see ycsb_inserted_number */
    struct varve_error error; /* why the task stopped */
};

typedef enum varve_status (*task_fn)(struct task *task);

/* Selects what determines a workload's number of operations. */
enum workload_extent {
    WORKLOAD_KEYS,   /* one per key */
    WORKLOAD_WRITES, /* --writes */
    WORKLOAD_READS,  /* --reads */
    WORKLOAD_ONE,    /* one, always on one thread */
};

struct ycsb_mix;

struct workload {
    const char *name, *text; /* the text is for --help */
    enum workload_extent extent;
    bool fresh;                 /* needs an empty store */
    bool reopens;               /* the store is closed and opened again before the run */
    bool needs_keys;            /* the store must not be empty */
    bool sync;                  /* every write is synced */
    bool removes;               /* deletes as many random keys as it has operations */
    bool silent;                /* no progress line, which would count as a write of the store */
    const struct ycsb_mix *mix; /* the shares of operations; NULL: not a YCSB workload */
    task_fn run;                /* each thread's function; NULL: only print statistics */
    task_fn run_beside;         /* runs on one unmeasured background thread; may be NULL */
    /* The number of the key that a fill task writes in its i-th operation. NULL: the workload adds
     * no keys. */
    uint64_t (*choose)(struct task *task, uint64_t i);
};

/* Returns the workload with this name, or NULL if there is none. */
const struct workload *workload_find(const char *name);
/* Returns the i-th workload in the order of --help, or NULL if `i` is past the last one. */
const struct workload *workload_at(size_t i);

/* True for random workloads: those whose operation count comes from --writes or --reads, and whose
 * rate can be set. */
bool workload_is_random(const struct workload *workload);

struct workload_counts {
    uint64_t keys, writes, reads;
};
uint64_t workload_ops(const struct workload *workload, const struct workload_counts *counts);

/*
 * The operations that workloads consist of.
 */

/* Records in the task's error that the store returned a wrong result. Returns VARVE_CORRUPT. */
enum varve_status task_wrong(struct task *task, const char *what, struct varve_slice key);

/* Starts the next operation, after waiting for its scheduled time. False if there is none. */
bool task_next(struct task *task);
/* Counts a successful operation and records its latency. */
void task_done(struct task *task);
/* For operations that are timed without `pace`: records the latency since *last_ns, then sets
 * *last_ns to the current time. */
void task_tick(struct task *task, uint64_t *last_ns);

MUST_CHECK enum varve_status task_put(struct task *task, uint64_t number);
/* Reads a key that must exist. */
MUST_CHECK enum varve_status task_get(struct task *task, uint64_t number);

/*
 * The core workloads of YCSB (Cooper, Silberstein, Tam, Ramakrishnan and
 * Sears, "Benchmarking cloud serving systems with YCSB", SoCC 2010): mixes of operations with a
 * skewed choice of keys.
 */

/* Percentages of operations. The rest are reads. */
struct ycsb_mix {
    unsigned updates, inserts, scans, modifies;
    bool latest; /* reads prefer the newest keys; else popular keys are scattered */
};

extern const struct ycsb_mix ycsb_a, ycsb_b, ycsb_c, ycsb_d, ycsb_e, ycsb_f;

/* Runs one thread of a YCSB workload. */
enum varve_status ycsb_run(struct task *task);

/* Returns the key number of the task's insert with index `inserted`. `first` is the first number
 * past the key set's range before the run. */
uint64_t ycsb_inserted_number(const struct task *task, uint64_t first, uint64_t inserted);

#endif
