/*
 * tests/engine/rig/simulation.h: runs a store through a long life, and checks the bounds on space,
 * writes and shape that engine/DESIGN.md states. The engine is the real one, on a simulated disk
 * and clock, with memtables and tables of 64 KiB. Its jobs run only while time passes, or while a
 * call waits for them. "Live" is what a full compaction leaves of a copy of the store. Failures
 * fail the test, and name the seed.
 */
#ifndef TESTS_ENGINE_RIG_SIMULATION_H
#define TESTS_ENGINE_RIG_SIMULATION_H

#include <check.h>
#include <inttypes.h>

#include "fixture.h"
#include "workloads.h"

#define DAY_US (24 * 60 * MINUTE_US)
/* No key of a simulation that expires lives longer than this. */
#define LIFETIME_US_MAX (10 * MINUTE_US)

/* The most that simulations have used of each bound, as a fraction of what it allows. */
struct bounds_used {
    double space, space_at_rest, writes, writes_since_rest, runs, files;
};

struct simulation {
    uint64_t seed;
    const char *phase; /* for messages */
    struct fixture f;
    struct workload_client client;
    bool has_scans; /* set it if a workload scans past tombstones, which allows more writes */
    bool is_large;  /* so does a store with data in many levels */
    /* The size of new tables, from the next open on. It may be less than the options permit. */
    uint64_t table_bytes;
    uint64_t housekeeping_us; /* when housekeeping is due next */

    uint64_t restarts, compacted_bytes; /* over the store's life */
    uint64_t flushed_before;            /* bytes, before the last open */
    /* The tightest limit on written bytes that any moment at rest implies, less the allowance for
     * client bytes and freed bytes; see simulation_check_writes. */
    double rest_limit, rest_allowance;
    /* If the space is above its bound: since when, and what clients had written by then. */
    uint64_t excess_since_us, excess_since_bytes;
    struct bounds_used *used;
};

/* Fails the test unless `condition` holds, and prints the seed, the phase and the time. */
#define EXPECT(sim, condition, format, ...)                                                        \
    do {                                                                                           \
        if (!(condition))                                                                          \
            ck_abort_msg("seed %" PRIu64 ", %s, minute %" PRIu64 ": " format, (sim)->seed,         \
                         (sim)->phase, clock_us / MINUTE_US, __VA_ARGS__);                         \
    } while (0)

/* For each seed, opens an empty store, lets `life` use it, and closes it. Then prints how near the
 * stores came to the bounds. A seed chooses the options; even and odd ones differ in the style of
 * compaction. VARVE_SEED selects the first seed, and VARVE_SEEDS their number. */
void simulations_run(void (*life)(struct simulation *sim), uint64_t usual_seeds);

/* Lets time pass, with the store's housekeeping and all jobs that are due. */
void simulation_pass_time(struct simulation *sim, uint64_t us);

enum simulation_stop { STOP_BY_CLOSE, STOP_BY_KILL };
/* Stops the store and opens it again. Either way the WAL is flushed. */
void simulation_restart(struct simulation *sim, enum simulation_stop stop);

/* Checks the bound on writes: over the store's life, and from each earlier moment at rest. */
void simulation_check_writes(struct simulation *sim);
/* Checks the bound on the numbers of runs and files. Call it when no job is due. */
void simulation_check_shape(struct simulation *sim);
/* Returns the size of the tables, as a fraction of what the bound under load allows. Slow. */
double simulation_space_used(struct simulation *sim);
/* Checks the bound on space under load. New garbage is found by the next sample, so an excess may
 * last for half a minute, or until clients have written a memtable and an eighth of the tables'
 * size. Slow. */
void simulation_check_space(struct simulation *sim);

/* Lets the store rest until all keys with an expiry have expired. Then checks all three bounds, the
 * estimate of the live data, and that rewriting has ended, also after a restart. */
void simulation_rest_and_check(struct simulation *sim);

/* Removes all keys, and checks that no table is left a minute later. The seed chooses how: by one
 * range, key by key, or by expiry. */
void simulation_empty_and_check(struct simulation *sim);

#endif
