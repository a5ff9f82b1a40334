/*
 * os/env_posix.h: shared by the files of the real environment. Internal to os/.
 */
#ifndef OS_ENV_POSIX_H
#define OS_ENV_POSIX_H

#include "os/env.h"

/* A path, split into the arguments of openat and its relatives. */
struct posix_name {
    int dir_fd; /* AT_FDCWD: `name` is a normal path */
    const char *name;
    bool no_links; /* see ENV_HOLD_NO_LINKS */
};
/* Makes `path` relative to the innermost directory of `env` that is held (env_hold_dir) and
 * contains it, if any. The result is valid as long as `env` and `path` are. */
struct posix_name posix_name_of(const struct env *env, const char *path);

MUST_CHECK enum varve_status posix_status(int error);

/* Both open `at`, and return a descriptor above 2 with O_CLOEXEC, or -1 with errno. */
int posix_open_at(const struct posix_name *at, int flags);
int posix_open_file(const struct posix_name *at, int flags);

/* Opens or creates `at`. Returns -1 with errno if that fails. */
typedef int (*posix_call_fn)(const struct posix_name *at, int flags);
/* Runs `call` for `at`, and returns its result. If this process is root, the call has only the
 * rights of the directory's owner, and follows no symbolic link of another user. So that user
 * cannot trick root into opening one of root's files. If root cannot take those rights, the call
 * does not run, and errno comes from status_errno_needs_user. */
int posix_call_as_owner(const struct posix_name *at, posix_call_fn call, int flags);
/* Returns an O_PATH descriptor, or -1 with errno. No other user's link misleads root. */
int posix_open_dir(const struct posix_name *at, bool no_links);
/* Like renameat, but no other user's link misleads root on the way to either name. */
int posix_rename_at(const struct posix_name *from, const struct posix_name *to);

#endif
