/*
 * tests/compat/golden.h: the golden stores in data/format-N, and what they contain. Each format has
 * a store that was `killed`, one that was `closed`, and a `backup`. Failures fail the test.
 */
#ifndef TESTS_COMPAT_GOLDEN_H
#define TESTS_COMPAT_GOLDEN_H

#include "base/buf.h"
#include "crash_env.h"
#include "store_rig.h"

#define GOLDEN_ROUNDS 5u /* each is one commit, so its number is its revision */

struct golden {
    const char *name; /* a directory below data/ */
    unsigned format;
};

/* Reads the file `name` of a golden store into the empty buffer `out`. */
void golden_read_file(const struct golden *golden, const char *name, struct buf *out);

/* Returns a simulated disk with a durable copy of the golden store in `dir`. Its wall clock is
 * later than that of any golden store, so expiries don't shift. */
struct crash_env *golden_load(const struct golden *golden, const char *dir);

/* Applies one batch of writes, as that format's golden stores have it, to the model, and also to
 * `db` unless `db` is NULL. Never change what this writes for an existing format. */
void golden_write_round(struct varve_db *db, struct model *model, unsigned round, unsigned format);

/* Checks all keys, values, revisions, and expiries, and the times of change that were specified. */
void golden_expect_content(struct varve_db *db, const struct golden *golden);

/* Verifies the closed store in RIG_STORE, opens it, and checks its content. */
void golden_expect_store(struct env *env, const struct golden *golden);

#endif
