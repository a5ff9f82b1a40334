/*
 * tests/engine/rig/copy_rig.h: shared by the tests of checkpoints and backups. Failures fail the
 * test.
 */
#ifndef TESTS_ENGINE_RIG_COPY_RIG_H
#define TESTS_ENGINE_RIG_COPY_RIG_H

#include "store_rig.h"

struct fixture; /* see fixture.h */

/* Prepares the fixture with fixture_add_faults, and opens a store with room for six memtables. */
void fixture_open_with_faults(struct fixture *f);
/* Puts and deletes random keys out of 400, and keeps the fixture's model and revision up to date.
 */
void fixture_write_random_keys(struct fixture *f, unsigned writes);

/* Checks that the directory contains a store that opens in strict mode and has exactly the content
 * and revisions of the model. `revision` is the revision of the copy's newest commit. Then writes
 * to the store, closes it, and opens it again. */
void expect_usable_copy(struct env *env, const char *path, const struct model *model,
                        uint64_t revision);

/*
 * Threads that write to a store as fast as they can. They log every write with its
 * revision, so that a model of the store can be built for any revision.
 */
#define WRITER_THREADS 3

struct writer_threads;

/* The caller stops the threads with writer_threads_stop. */
struct writer_threads *writer_threads_start(struct varve_db *db, uint64_t seed);
/* Waits until this many more writes have been done. */
void writer_threads_wait_for_writes(struct writer_threads *load, uint64_t writes);
/* Stops the threads. The log remains until writer_threads_free. */
void writer_threads_stop(struct writer_threads *load);
/* Fills an empty model with the store's content at `revision`. Call writer_threads_stop first. */
void writer_threads_model_at(const struct writer_threads *load, uint64_t revision,
                             struct model *model);
void writer_threads_free(struct writer_threads *load);

#endif
