/*
 * Both the LOCK file and its directory are locked, because neither lock always suffices.
 *
 * The file lock is an open file description lock. Unlike a classic fcntl lock it also excludes a
 * second user in this process, and closing another descriptor of the same file does not release it.
 * But if somebody deletes a "stale" LOCK file, the next process can lock a new file of that name.
 * The directory lock prevents that, because a non-empty directory cannot be deleted. Where the file
 * system cannot lock directories, the file lock must suffice.
 *
 * A forked child inherits copies of the descriptors and thereby the lock, so it closes them at the
 * fork. Unlocking uses an explicit call instead of just closing, in case a copy remained.
 */
#include "os/env_posix.h"

#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <unistd.h>

#include "os/process.h"

#define FILE_TRIES 100 /* each retry means that the file was removed meanwhile */

struct env_lock {
    struct process_fd dir, file;
    bool dir_locked;
};

static int lock_call(int fd, int operation)
{
    int result = -1;
    do
        result = flock(fd, operation);
    while (result != 0 && errno == EINTR);
    return result;
}

/* Falls back to flock if the kernel lacks open file description locks (EINVAL). */
static int file_lock_call(int fd, short type)
{
    struct flock whole = {.l_type = type, .l_whence = SEEK_SET};
    int result = -1;
    do
        result = fcntl(fd, F_OFD_SETLK, &whole);
    while (result != 0 && errno == EINTR);
    if (result != 0 && errno == EINVAL)
        result = lock_call(fd, type == F_UNLCK ? LOCK_UN : LOCK_EX | LOCK_NB);
    return result;
}

static bool is_held_by_another(int error)
{
    return error == EWOULDBLOCK || error == EAGAIN || error == EACCES;
}

/* Locks the directory `at` if `is_dir`, otherwise the directory that contains `at`. */
static enum varve_status dir_lock(struct env_lock *lock, const struct posix_name *at, bool is_dir)
{
    char *dir = strdup(at->name);
    if (dir == NULL)
        return status_raise(VARVE_NO_MEMORY);
    char *slash = strrchr(dir, '/');
    if (slash != NULL && !is_dir)
        slash[slash == dir ? 1 : 0] = '\0';
    const struct posix_name dir_at = {.dir_fd = at->dir_fd,
                                      .name = slash != NULL || is_dir ? dir : "."};
    int fd = posix_open_at(&dir_at, O_RDONLY | O_DIRECTORY);
    int error = errno;
    free(dir);
    if (fd < 0)
        return posix_status(error);
    process_fd_init(&lock->dir, fd);
    lock->dir_locked = lock_call(fd, LOCK_EX | LOCK_NB) == 0;
    return lock->dir_locked || errno != EWOULDBLOCK ? VARVE_OK : status_raise(VARVE_LOCKED);
}

/* Opens or creates the file and locks it. Sets *ret_again if the file was removed or replaced
 * before it was locked. Such a lock excludes nobody, so the caller must retry. */
static enum varve_status file_lock(struct env_lock *lock, const struct posix_name *at,
                                   bool *ret_again)
{
    struct stat locked, named;
    int fd = posix_open_file(at, O_RDWR | O_CREAT);
    if (fd < 0)
        return posix_status(errno);
    process_fd_init(&lock->file, fd);
    bool locked_file = file_lock_call(fd, F_WRLCK) == 0;
    if (!locked_file && is_held_by_another(errno))
        return status_raise(VARVE_LOCKED);
    if (!locked_file && !lock->dir_locked) /* at least one lock is required */
        return posix_status(errno);
    if (fstat(fd, &locked) != 0)
        return posix_status(errno);
    *ret_again = fstatat(at->dir_fd, at->name, &named, AT_SYMLINK_NOFOLLOW) != 0 ||
                 named.st_ino != locked.st_ino || named.st_dev != locked.st_dev;
    return VARVE_OK;
}

enum varve_status posix_lock(struct env *env, const char *path, struct env_lock **ret_lock)
{
    const struct posix_name at = posix_name_of(env, path);
    struct stat st;
    bool is_dir = fstatat(at.dir_fd, at.name, &st, 0) == 0 && S_ISDIR(st.st_mode);
    struct env_lock *lock = calloc(1, sizeof *lock);
    if (lock == NULL)
        return status_raise(VARVE_NO_MEMORY);
    enum varve_status status = dir_lock(lock, &at, is_dir);
    if (status == VARVE_OK && is_dir && !lock->dir_locked)
        status = status_raise(VARVE_UNSUPPORTED);
    bool again = !is_dir;
    for (int tries = 0; again && status == VARVE_OK; tries++) {
        process_fd_close(&lock->file);
        status = tries < FILE_TRIES ? file_lock(lock, &at, &again) : status_raise(VARVE_LOCKED);
    }
    if (status != VARVE_OK) {
        posix_unlock(env, lock);
        return status;
    }
    *ret_lock = lock;
    return VARVE_OK;
}

void posix_unlock(struct env *env, struct env_lock *lock)
{
    (void)env;
    if (lock == NULL)
        return;
    if (lock->file.fd > 0)
        (void)file_lock_call(lock->file.fd, F_UNLCK);
    if (lock->dir.fd > 0)
        (void)lock_call(lock->dir.fd, LOCK_UN);
    process_fd_close(&lock->file);
    process_fd_close(&lock->dir);
    free(lock);
}
