/*
 * engine/core/store_dir.h: the directory of an open store. It is accessed by descriptor, so
 * renaming it does no harm. It is locked, so that nobody else opens it. This file also lists the
 * files of a store, and removes a closed store.
 */
#ifndef ENGINE_CORE_STORE_DIR_H
#define ENGINE_CORE_STORE_DIR_H

#include <stddef.h>
#include <stdint.h>

#include "base/status.h"
#include "format/filename.h"
#include "os/env.h"

/* The ids of the files of one kind, such as all tables in the directory. */
struct id_list {
    uint64_t *ids; /* in ascending order */
    size_t count, capacity;
};
bool id_list_has(const struct id_list *list, uint64_t id);

struct store_scan {
    bool has_current, has_current_temporary, has_reserve;
    bool has_live; /* LIVE or LIVE.tmp exists */
    struct id_list manifests, segments, tables;
    uint64_t id_max; /* the highest manifest or table id */
};
/* Lists `dir`. The caller frees the result with store_scan_deinit. Ignores names that are not the
 * store's. */
MUST_CHECK enum varve_status store_scan_read(struct env *env, const char *dir,
                                             struct store_scan *ret_scan);
void store_scan_deinit(struct store_scan *scan);

/*
 * The locked directory.
 */

/* Zeroed: closed. Must not be moved in memory while it is open. */
struct store_dir {
    struct env *outer; /* resolves `path` on each use, so a rename affects it */
    struct env *env;   /* resolves `path` to this directory, even after a rename */
    struct env_lock *lock;
    char path[FILENAME_BYTES_MAX]; /* as given, without trailing slashes */
};

/* Opens and locks the directory; with `create`, creates it if needed. Refuses the directory of
 * another engine or of a backup, and changes nothing in it. Returns the same errors as varve_open.
 * Call store_dir_close even after a failure. */
MUST_CHECK enum varve_status store_dir_open(struct store_dir *dir, struct env *env,
                                            const char *path, bool create,
                                            struct varve_error *ret_error);
void store_dir_close(struct store_dir *dir);

/* Fails with VARVE_NOT_FOUND if the directory has no file of a store. Opening it would find that
 * too, but leave a file LOCK there. Other faults are left to the opening. Changes nothing. */
MUST_CHECK enum varve_status store_dir_require_files(struct env *env, const char *path,
                                                     struct varve_error *ret_error);

/* Whether the directory is certainly that of another engine, or a backup. Changes nothing. */
bool store_dir_is_foreign(struct env *env, const char *path);

/* Opens lost/, where recovery saves files, creating it if needed. In *ret_env, `ret_path` resolves
 * to that directory, never through a symbolic link. The caller releases *ret_env with
 * env_release_dir. */
MUST_CHECK enum varve_status store_dir_hold_lost(const struct store_dir *dir,
                                                 char ret_path[FILENAME_BYTES_MAX],
                                                 struct env **ret_env);

/* External changes to the directory of an open store. */
enum store_dir_change {
    STORE_DIR_MOVED = 1 << 0,    /* its path names another directory, or nothing */
    STORE_DIR_UNLOCKED = 1 << 1, /* LOCK was removed */
};
/* Checks whether somebody has moved the directory of the open store, or removed its file LOCK.
 * Returns a mask of enum store_dir_change. */
unsigned store_dir_changes(const struct store_dir *dir);

/* varve_destroy with an environment as an argument. */
MUST_CHECK enum varve_status db_destroy(const char *path, struct env *env,
                                        struct varve_error *ret_error);
/* Deletes the files of the closed store at `path`, like varve_destroy. Then removes the directory
 * if it is empty, unless `keeps_dir` is set. */
MUST_CHECK enum varve_status store_dir_destroy(const char *path, struct env *env, bool keeps_dir,
                                               struct varve_error *ret_error);

#endif
