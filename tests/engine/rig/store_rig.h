/*
 * tests/engine/rig/store_rig.h: shared by the tests of whole stores: small options, opening a
 * store, and reading it into a model in every possible way. Failures fail the test.
 */
#ifndef TESTS_ENGINE_RIG_STORE_RIG_H
#define TESTS_ENGINE_RIG_STORE_RIG_H

#include <check.h>
#include <stdint.h>

#include <varve/varve.h>

#include "engine/db.h"
#include "engine/db_impl.h"
#include "model.h"
#include "prng.h"

#define RIG_STORE "/store"

/* The rows of a TEST_EACH that runs once with each style of compaction. */
static const struct compaction_style {
    const char *name;
    enum varve_compaction compaction;
} compaction_styles[] = {
    {"tiered", VARVE_COMPACTION_TIERED},
    {"leveled", VARVE_COMPACTION_LEVELED},
};

/* Options with small limits, so that a small amount of data creates many files. Only the last level
 * is compressed, so tables reach it by a trivial move only if a test changes that. */
void rig_options(struct varve_options *options);
/* Leaves room for one or two blocks in each shard of the cache, and for two open tables. Only for
 * simulated environments. */
void rig_options_shrink_caches(struct varve_options *options);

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

/* Flush the memtable, or compact the whole store into the last level. Both wait until that is done,
 * and expect success. They are macros, so that a failure names the line of the test. */
#define rig_flush(db) ck_assert_int_eq(varve_flush(db, true), VARVE_OK)
#define rig_compact_fully(db) ck_assert_int_eq(varve_compact(db, true), VARVE_OK)

/* `count` keys of 8 bytes: `letter` and the numbers 0, `step`, 2 * `step` and so on. Each value
 * repeats the letter, and has fewer than 1,000 bytes. */
struct rig_keys {
    char letter;
    unsigned count, step;
    size_t value_bytes;
};
/* Puts these keys, and flushes them. */
void rig_put_and_flush(struct varve_db *db, struct rig_keys keys);

/* Puts one key, and expects success. */
void rig_put(struct varve_db *db, const char *key, const char *value, enum varve_sync sync);
/* Like rig_put with a sync, for a key that expires at this Unix time. */
void rig_put_expiring_at(struct varve_db *db, const char *key, const char *value,
                         uint64_t expires_at_ms);
/* Commits one range deletion, and applies it to `model` if that succeeds and `model` is not NULL.
 */
enum varve_status rig_delete_range(struct varve_db *db, const char *start, const char *end,
                                   enum varve_sync sync, struct model *model);

/* Checks that the key has this value, or that it is absent if `value` is NULL. */
void rig_expect_value(struct varve_db *db, const char *key, const char *value);
/* Checks that a get of the key returns VARVE_NOT_FOUND. */
void rig_expect_absent(struct varve_db *db, const char *key);

/* Returns the store's current statistics. */
struct varve_stats rig_stats(struct varve_db *db);
/* The number of entries in all tables, including tombstones and overwritten values. */
uint64_t rig_table_entries(struct varve_db *db);

/* Whether there is a file or a directory at `path`. */
bool rig_path_exists(struct env *env, const char *path);
/* The number of files in `dir` whose names have this ending. */
unsigned rig_count_files(struct env *env, const char *dir, const char *ending);

/* Opens and closes a subscriber, so that flushed segments are kept from now on. */
void rig_enable_change_feed(struct varve_db *db);

/* Marks about half of the tables for a rewrite, as if a sample had found garbage in them, and
 * schedules that. `salt` selects the tables. Thread safe. */
void rig_mark_garbage(struct varve_db *db, uint64_t salt);

/* Runs background jobs until none is left. */
void rig_run_jobs(struct varve_db *db);
/* Runs the periodic housekeeping once, and then all background jobs. No clock advances. */
void rig_run_idle_work(struct varve_db *db);

/*
 * Scans the whole store forwards into an empty model, and checks each key with a get. If a read
 * fails, returns its status; the model then contains what was read so far. Wrong results fail the
 * test.
 */
enum varve_status rig_try_read(struct varve_db *db, const struct varve_snapshot *snapshot,
                               struct model *model);

/* Checks that a forward scan, a backward scan and gets all succeed, and find exactly the keys,
 * values and revisions of `model`. */
void rig_expect_model(struct varve_db *db, const struct model *model);
/* The same for a model that does not know the revisions. */
void rig_expect_model_ignoring_revisions(struct varve_db *db, const struct model *model);
/* Like rig_expect_model, but reads from the snapshot. */
void rig_expect_snapshot(struct varve_db *db, const struct varve_snapshot *snapshot,
                         const struct model *model);

#endif
