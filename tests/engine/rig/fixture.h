/*
 * tests/engine/rig/fixture.h: a store on a simulated disk, with a model of its content. The store
 * has no threads: the test runs its jobs (store_rig.h). Failures fail the test.
 *
 *     struct fixture f;
 *     fixture_prepare(&f, 1);
 *     f.options.level0_trigger = 2;
 *     reopen(&f);
 *     rig_put(f.db, rig_key(7), "value", VARVE_SYNC_ON);
 *     power_cut(&f, CRASH_CUT_NONE);
 *     reopen(&f);
 *     rig_expect(f.db, rig_key(7), "value");
 *     fixture_finish(&f);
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

/* An empty disk and rig_options. The store is not open yet. */
void fixture_prepare(struct fixture *f, uint64_t seed);
/* Call these two before the store is opened. The first lets the test make file operations fail. The
 * second makes `clock_us` the monotonic clock, which stands at one second until the test moves it.
 */
void fixture_add_faults(struct fixture *f);
void fixture_add_clock(struct fixture *f);

/* Prepares the fixture, and opens a store without spare WAL segments. */
void fixture_init(struct fixture *f);
/* Abandons the store if it is open, checks that no file is left open, and frees everything. */
void fixture_deinit(struct fixture *f);
/* The same, but the store must close without an error. */
void fixture_finish(struct fixture *f);

/* Lets both clocks advance, with housekeeping and all jobs after each second. Needs
 * fixture_add_clock. */
void seconds_pass(struct fixture *f, unsigned seconds);

void reopen(struct fixture *f); /* opens the store, also for the first time */
void shut(struct fixture *f);   /* closes the store */
void die(struct fixture *f);    /* simulates the death of the process */

/* A second fixture, not open, with the options and with the files that a power cut would leave now.
 * CRASH_CUT_ALL keeps all unsynced data, as if the process were killed before its next job. */
struct fixture fixture_image(const struct fixture *f, enum crash_cut cut);
/* Replaces `f` with fixture_image(f, cut). */
void power_cut(struct fixture *f, enum crash_cut cut);

#endif
