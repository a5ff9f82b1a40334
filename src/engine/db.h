/*
 * engine/db.h: opens a store with another environment, or without threads. The public interface is
 * varve/db.h. db.c creates and connects the parts of a store, and leaves their work to them.
 */
#ifndef ENGINE_DB_H
#define ENGINE_DB_H

#include <varve/db.h>

#include "base/status.h"
#include "os/env.h"

/* Like varve_open, but uses `env` instead of the POSIX environment. With `stepped` the store has no
 * threads: a call that would wait for background jobs runs them itself, and db_step runs one job at
 * a time. If `env` is not the POSIX environment, the caches may be of any size. */
MUST_CHECK enum varve_status db_open(const char *path, const struct varve_options *options,
                                     struct env *env, bool stepped, struct varve_db **ret_db,
                                     struct varve_error *ret_error);

/* Runs one background job of a stepped store; false when there is none. */
bool db_step(struct varve_db *db);

/* For stepped stores: runs the commit thread's idle work (such as the sync marker) and
 * housekeeping. */
void db_idle(struct varve_db *db);

/* Frees a store without flushing or sealing anything, to simulate a process crash in tests. */
void db_abandon(struct varve_db *db);

/* Turns the closed replica at `path` into a plain store that belongs to no cluster. This is
 * varve_replica_leave with an environment as an argument. */
MUST_CHECK enum varve_status db_replica_leave(const char *path, struct env *env,
                                              struct varve_error *ret_error);

#endif
