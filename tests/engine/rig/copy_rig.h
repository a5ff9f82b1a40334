/*
 * tests/engine/rig/copy_rig.h: shared by the tests of checkpoints and backups. Failures fail the
 * test.
 */
#ifndef TESTS_ENGINE_RIG_COPY_RIG_H
#define TESTS_ENGINE_RIG_COPY_RIG_H

#include "store_rig.h"

struct fixture; /* see fixture.h */

/* Opens a store with faults, and with room for six memtables. */
void copy_fixture_init(struct fixture *f);
/* Writes and deletes random keys. */
void copy_fixture_fill(struct fixture *f, unsigned writes);

/* Checks that the directory contains a store that opens in strict mode and has exactly the content
 * and revisions of the model. `revision` is the revision of the copy's newest commit. Then writes
 * to the store, closes it, and opens it again. */
void copy_expect(struct env *env, const char *path, const struct model *model, uint64_t revision);

bool copy_exists(struct env *env, const char *path);

/* Number of files in a directory whose names have this ending. */
unsigned copy_count_files(struct env *env, const char *dir, const char *ending);

/*
 * A load: threads that write to a store as fast as they can. They log every write with its
 * revision, so that a model of the store can be built for any revision.
 */
#define COPY_LOAD_THREADS 3

struct copy_load;

/* The caller stops the load with copy_load_stop. */
struct copy_load *copy_load_start(struct varve_db *db, uint64_t seed);
/* Waits until this many more writes have been done. */
void copy_load_advance(struct copy_load *load, uint64_t writes);
/* Stops the threads. The log remains until copy_load_free. */
void copy_load_stop(struct copy_load *load);
/* Fills an empty model with the store's content at `revision`. Call copy_load_stop first. */
void copy_load_model(const struct copy_load *load, uint64_t revision, struct model *model);
void copy_load_free(struct copy_load *load);

#endif
