/*
 * tests/engine/rig/full_disk_rig.h: a store on a small disk that can be filled, with numbered keys
 * and values. Failures fail the test.
 */
#ifndef TESTS_ENGINE_RIG_FULL_DISK_RIG_H
#define TESTS_ENGINE_RIG_FULL_DISK_RIG_H

#include "fake_clock.h"
#include "model.h"
#include "recovery_rig.h"

#define VALUE_BYTES 1000u
#define DISK_BYTES ((uint64_t)768 << 10)

static const enum varve_compaction policies[] = {VARVE_COMPACTION_TIERED, VARVE_COMPACTION_LEVELED};
#define POLICY_COUNT (int)(sizeof policies / sizeof policies[0])

void key_make(char key[32], unsigned number);
void value_make(char value[VALUE_BYTES + 1], unsigned number);
enum varve_status number_put(struct fixture *f, unsigned number, enum varve_sync sync,
                             struct model *model);
/* Puts new keys until a put is refused for lack of space. Returns the next unused number. */
unsigned fill(struct fixture *f, unsigned number, enum varve_sync sync, struct model *model);

/* Installs a fake clock, so that tests can skip the delay before a background job is retried. */
void clock_take(struct env *env);

void disk_init(struct fixture *f, enum varve_compaction policy);

/*
 * Advances the fake clock by four seconds, and runs the background jobs and due retries after each
 * second. With `is_idle`, also runs the work that the store does when idle.
 */
void work(struct fixture *f, bool is_idle);
void settle(struct fixture *f); /* same as work(f, true) */

#endif
