/*
 * engine/backup/staged_dir.h: creates a directory atomically. Until it is complete, it is named
 * NAME.partial and locked. Not thread safe, but any number of directories may be created at the
 * same time, also with the same name.
 */
#ifndef ENGINE_BACKUP_STAGED_DIR_H
#define ENGINE_BACKUP_STAGED_DIR_H

#include "format/filename.h"
#include "os/env.h"

/* An empty marker file. An incomplete directory has it from the time it is locked until after
 * it is renamed. It distinguishes such a directory from a store that somebody named NAME.partial.
 */
#define STAGED_DIR_MARKER "STAGED"
/* A subdirectory that may have a store. It is removed together with an incomplete directory. */
#define STAGED_DIR_WORK "restoring"

struct staged_dir {
    struct env *outer; /* used for operations in the parent directory, such as the rename */
    struct env *env;   /* resolves `partial` to this directory, and follows no links */
    struct env_lock *lock;
    char path[FILENAME_BYTES_MAX];    /* the directory's final name */
    char partial[FILENAME_BYTES_MAX]; /* its name until staged_dir_commit */
    bool needs_cleanup;               /* begun but not committed: staged_dir_end removes it */
    bool in_place;                    /* an existing directory is filled; both names are the same */
};

/* Creates and locks `path`.partial, after removing the leftovers of a crashed attempt. Other users
 * may be able to write to the parent directory, so this follows no symbolic links and reuses no
 * existing directory. VARVE_EXISTS: `path` exists, or `path`.partial is no such leftover.
 * VARVE_LOCKED: somebody else is creating it. Call staged_dir_end after any status. */
MUST_CHECK enum varve_status staged_dir_begin(struct staged_dir *dir, struct env *env,
                                              const char *path, struct varve_error *ret_error);

/* Like staged_dir_begin, but if `path` is an existing empty directory (except for lost+found), it
 * is filled in place, because it may be a mount point. A placeholder CURRENT keeps it from being
 * opened as a store until the real CURRENT is written. If that never happens, the next call starts
 * again. */
MUST_CHECK enum varve_status staged_dir_begin_in(struct staged_dir *dir, struct env *env,
                                                 const char *path, struct varve_error *ret_error);

/* Completes the directory: renames it from NAME.partial to its final name, durably. Its content
 * must be durable already. An existing directory that was filled in place needs no rename.
 * VARVE_EXISTS if somebody else has used the name meanwhile. */
MUST_CHECK enum varve_status staged_dir_commit(struct staged_dir *dir,
                                               struct varve_error *ret_error);

/* Makes a closed store in the empty directory `path`, by any means. */
typedef enum varve_status (*staged_dir_build_fn)(void *context, const char *path,
                                                 struct varve_error *ret_error);

/* Creates the store `path`, for a caller that has to open it before it is complete. `build` works
 * in a subdirectory, and the files move to `path` only if it succeeds. Fails like
 * staged_dir_begin_in, and with the status of `build`. */
MUST_CHECK enum varve_status staged_dir_build_store(struct env *env, const char *path,
                                                    staged_dir_build_fn build, void *context,
                                                    struct varve_error *ret_error);

/* Removes the unfinished directories that crashes have left in `parent`: every NAME.partial that
 * contains the file STAGED_DIR_MARKER, is not locked, and has only files of a store. Returns how
 * many were removed. VARVE_NOT_FOUND: `parent` does not exist. */
MUST_CHECK enum varve_status staged_dir_sweep(struct env *env, const char *parent,
                                              uint64_t *ret_count);
/* Calls staged_dir_sweep on the parent directory of `path`, to remove the unfinished directories
 * there. Returns how many it removed, or 0 on failure. A later call tries again. */
uint64_t staged_dir_sweep_beside(struct env *env, const char *path);

/* Removes a complete directory. It is renamed to NAME.partial first, so that staged_dir_sweep can
 * finish the removal after a crash, or on NFS once its files are closed. VARVE_EXISTS: it contains
 * foreign files, which are kept. */
MUST_CHECK enum varve_status staged_dir_remove(struct env *env, const char *path);

/* Unlocks the directory. Unless it was committed, first removes the store files in it, and also the
 * directory itself if it was not filled in place. */
void staged_dir_end(struct staged_dir *dir);

#endif
