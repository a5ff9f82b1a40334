/*
 * tests/engine/rig/store_rig.h: shared by the tests of whole stores: small options, opening a
 * store, and reading it into a model in every possible way. Failures fail the test.
 */
#ifndef TESTS_ENGINE_RIG_STORE_RIG_H
#define TESTS_ENGINE_RIG_STORE_RIG_H

#include <stdbool.h>
#include <stdint.h>

#include <varve/varve.h>

#include "engine/db.h"
#include "model.h"
#include "prng.h"

#define RIG_STORE "/store"

/* Options with small limits, so that a small amount of data creates many files. Only the last level
 * is compressed, so tables reach it by a trivial move only if a test changes that. */
void rig_options(struct varve_options *options);
/* Leaves room for one or two blocks in each shard of the cache, and for two open tables. Only for
 * simulated environments. */
void rig_options_cramp(struct varve_options *options);

/*
 * Opens RIG_STORE without background threads: the test runs the jobs step by step. Fails the test
 * if the store does not open. If `options` is NULL, uses rig_options.
 */
struct varve_db *rig_open(struct env *env, const struct varve_options *options);

/* Like rig_open, but returns the status. `ret_error` may be NULL. */
enum varve_status rig_try_open(struct env *env, const struct varve_options *options,
                               struct varve_db **ret_db, struct varve_error *ret_error);

/* The key `k` with six digits, so that keys sort by number. It is valid until this thread's fourth
 * call after this one. */
const char *rig_key(unsigned number);
struct varve_slice rig_key_slice(unsigned number);
/* One of the 26 keys `a` to `z`. */
struct varve_slice rig_letter_key(uint64_t number);

/* Puts `count` keys of 8 bytes: `letter` and the numbers 0, `step`, 2 * `step` and so on. Each
 * value repeats the letter. Then flushes them. */
void rig_flush_letter(struct varve_db *db, char letter, unsigned count, unsigned step,
                      size_t value_bytes);

void rig_put(struct varve_db *db, const char *key, const char *value, enum varve_sync sync);
/* Commits one range deletion, and applies it to `model` if that succeeds and `model` is not NULL.
 */
enum varve_status rig_delete_range(struct varve_db *db, const char *start, const char *end,
                                   enum varve_sync sync, struct model *model);

/* Checks that the key has this value, or that it is absent if `value` is NULL. */
void rig_expect(struct varve_db *db, const char *key, const char *value);

struct varve_stats rig_stats(struct varve_db *db);
/* Opens and closes a subscriber, so that flushed segments are kept from now on. */
void rig_use_feed(struct varve_db *db);

/* Marks about half of the tables for a rewrite, as if a sample had found garbage in them, and
 * schedules that. `salt` selects the tables. Thread safe. */
void rig_mark_garbage(struct varve_db *db, uint64_t salt);

/* Runs background jobs until none is left. */
void rig_run_jobs(struct varve_db *db);

/*
 * Scans the whole store forwards into an empty model, and checks each key with a get. If a read
 * fails, returns its status; the model then contains what was read so far. Wrong results fail the
 * test.
 */
enum varve_status rig_try_read(struct varve_db *db, const struct varve_snapshot *snapshot,
                               struct model *model);

/* Checks that a forward scan, a backward scan and gets all succeed and match `model`. */
void rig_expect_model(struct varve_db *db, const struct varve_snapshot *snapshot,
                      const struct model *model, bool revisions);

#endif
