/*
 * tests/engine/rig/fixture.h: a store on a simulated disk, with a model of its content. The store
 * has no threads: the test runs its jobs (store_rig.h). Failures fail the test.
 *
 *     struct fixture f;
 *     fixture_prepare(&f);
 *     f.options.level0_trigger = 2;
 *     fixture_open(&f);
 *     rig_put(f.db, rig_key(7), "value", VARVE_SYNC_ON);
 *     fixture_cut_power(&f, CRASH_LOSE_UNSYNCED);
 *     fixture_open(&f);
 *     rig_expect_value(f.db, rig_key(7), "value");
 *     fixture_close_and_deinit(&f);
 */
#ifndef TESTS_ENGINE_RIG_FIXTURE_H
#define TESTS_ENGINE_RIG_FIXTURE_H

#include "crash_env.h"
#include "fake_clock.h"
#include "fault_env.h"
#include "store_rig.h"

struct fixture {
    struct crash_env *crash; /* the disk, and the wall clock */
    struct fault_env *fault; /* NULL until fixture_add_faults */
    struct env *env;         /* what the store uses: `fault` if there is one, else `crash` */
    struct env_ops *ops;     /* the disk's functions, after fixture_add_clock; may be changed */
    struct varve_options options;
    struct varve_db *db; /* NULL: not open */

    /* For tests that keep track of what they write. */
    struct model model;
    struct prng prng;
    uint64_t revision; /* of the last write */
};

/* Creates an empty disk, and sets `options` by rig_options. The store is not open yet. */
void fixture_prepare(struct fixture *f);
/* The same, with a seed for `prng` and for the disk's random source. The default is 1. */
void fixture_prepare_with_seed(struct fixture *f, uint64_t seed);

/* Lets the test make file operations fail, through `fault`. Call it before the store is opened. */
void fixture_add_faults(struct fixture *f);
/* Makes `clock_us` the monotonic clock, which stands at one second until the test moves it. Call it
 * before the store is opened. */
void fixture_add_clock(struct fixture *f);

/* Prepares the fixture, and opens an empty store without spare WAL segments. */
void fixture_open_new_store(struct fixture *f);

/* Opens the store with `options`, for the first time or again. That must succeed. */
void fixture_open(struct fixture *f);
/* Closes the store. That must succeed. */
void fixture_close(struct fixture *f);
/* Abandons the store as if its process were killed. The disk keeps all unsynced data. */
void fixture_kill(struct fixture *f);

/* Kills the store if it is open, checks that no file is left open, and frees everything. */
void fixture_deinit(struct fixture *f);
/* Closes the store, which must succeed, and then calls fixture_deinit. */
void fixture_close_and_deinit(struct fixture *f);

/* Advances both clocks, and runs the housekeeping and all jobs after each second. Needs
 * fixture_add_clock. */
void fixture_pass_seconds(struct fixture *f, unsigned seconds);

/* Returns a second fixture, not open, with the same options and with the files that a power cut
 * would leave now. It has no faults, no fake clock and an empty model. With CRASH_KEEP_UNSYNCED,
 * the files are as if the process were killed before its next job. */
struct fixture fixture_copy_after_power_cut(const struct fixture *f, enum crash_loss loss);
/* Frees `f`, and replaces it with such a copy. */
void fixture_cut_power(struct fixture *f, enum crash_loss loss);

#endif
