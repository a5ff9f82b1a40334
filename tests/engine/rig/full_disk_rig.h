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

/* Writes the key `key-` with the number in six digits. */
void numbered_key_make(char key[32], unsigned number);
/* Writes VALUE_BYTES random letters, which depend only on the number. */
void numbered_value_make(char value[VALUE_BYTES + 1], unsigned number);
/* Puts the key and the value with this number, and adds them to `model` if that succeeds. */
enum varve_status put_numbered_key(struct fixture *f, unsigned number, enum varve_sync sync,
                                   struct model *model);
/* Puts keys from `number` on, until a put is refused for lack of space. Returns the number after
 * that of the refused key. */
unsigned put_until_disk_is_full(struct fixture *f, unsigned number, enum varve_sync sync,
                                struct model *model);

/* Installs a fake clock that advances by 10 microseconds with each reading. With it, a test can
 * skip the delay before a background job is retried. */
void install_ticking_clock(struct env *env);

/* Prepares the fixture, and opens an empty store on a disk of DISK_BYTES, with the ticking clock.
 */
void fixture_open_on_small_disk(struct fixture *f, enum varve_compaction policy);

/* Advances the fake clock, and runs the housekeeping and all jobs after each second. */
void idle_for_four_seconds(struct fixture *f);
/* The same without the housekeeping: only the background jobs and their due retries run. */
void retry_jobs_for_four_seconds(struct fixture *f);

#endif
