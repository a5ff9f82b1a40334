/*
 * The real environment. All calls except `store` and `write_back` go directly to the kernel and
 * keep no state here, so the kernel provides the thread safety.
 *
 * env_hold_dir returns a "held directory": an environment that wraps another one. Paths that begin
 * with the held directory are resolved relative to its descriptor, by openat and its relatives;
 * with several held directories, the innermost one is used. All other paths are resolved as
 * usual.
 */
#include "os/env_posix.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/random.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

#include "os/file/mmap_window.h"
#include "os/file/writeback.h"
#include "os/libc_compat.h"
#include "os/lock_lease.h"
#include "os/process/fork_safety.h"
#include "os/system_info.h"

/* The process's umask applies to these modes. */
#define FILE_MODE 0640
#define DIRECTORY_MODE 0750
#define OPEN_TRIES 100 /* retry limit: another thread may take a descriptor just freed */

struct posix_file {
    struct env_file base;
    int fd;
    atomic_bool lacks_nowait;  /* its file system or the kernel has no non-blocking reads */
    struct mmap_window window; /* used by `store` */
    struct lock_lease *lease;  /* guards changes of the file; may be NULL */
    struct writeback writeback;
};

struct posix_env {
    struct env env;
    struct env *outer; /* NULL: the base environment, which holds no directory */
    const char *path;
    size_t path_size;
    int dir_fd;
    bool no_links;
    struct lock_lease *lease; /* of the last file locked through this environment, or NULL */
};

static struct posix_env process_env;

/* Returns `env` as a held directory, or NULL if it is not one. Tests copy this file's functions
 * into their own env_ops tables, so the check compares the table's address. */
static const struct posix_env *held_env(const struct env *env)
{
    return env->ops == process_env.env.ops && env != &process_env.env
               ? (const struct posix_env *)env
               : NULL;
}

struct posix_name posix_name_of(const struct env *env, const char *path)
{
    for (const struct posix_env *held = held_env(env); held != NULL; held = held_env(held->outer)) {
        const char *rest = path + held->path_size;
        if (strncmp(path, held->path, held->path_size) != 0 || (*rest != '/' && *rest != '\0'))
            continue;
        rest += strspn(rest, "/");
        return (struct posix_name){held->dir_fd, *rest != '\0' ? rest : ".", held->no_links};
    }
    return (struct posix_name){.dir_fd = AT_FDCWD, .name = path};
}

/* Returns the lease that guards changes through `env`, or NULL if there is none. */
static struct lock_lease *lease_of(const struct env *env)
{
    for (const struct posix_env *held = held_env(env); held != NULL; held = held_env(held->outer))
        if (held->lease != NULL)
            return held->lease;
    return NULL;
}

/* Maps an errno value to a status. EINTR needs no case, because interrupted calls are repeated. */
enum varve_status posix_status(int error)
{
    switch (error) {
    case ENOENT:
        return VARVE_NOT_FOUND;
    case EEXIST:
    case ENOTEMPTY:
        return VARVE_EXISTS;
    default:
        return status_of_errno(error);
    }
}

static enum varve_status status_of_result(int result)
{
    return result == 0 ? VARVE_OK : posix_status(errno);
}

/* Calls openat, and repeats that if it is interrupted. If no descriptor is free, closes cached idle
 * files and tries again. */
int posix_open_at(const struct posix_name *at, int flags)
{
    for (int tries = 0;;) {
        const int fd = openat(at->dir_fd, at->name, flags | O_CLOEXEC, FILE_MODE);
        if (fd >= 0)
            return process_move_fd(fd);
        if (errno == EINTR)
            continue;
        const bool may_retry = (errno == EMFILE || errno == ENFILE) && tries < OPEN_TRIES;
        if (!may_retry || !process_close_idle_fds())
            return -1;
        tries++;
    }
}

/* Keeps a new file in a held directory accessible to everybody who may write to the directory: if
 * the group may write to the directory and read the file, it may also write to the file. Some
 * container platforms start a service as another user each time, and only the group stays.
 *
 * Only files that are empty and have no other name are changed: O_CREAT may have opened a file that
 * somebody else linked here. Failures are ignored, as some file systems have no permissions. */
static void inherit_access(const struct posix_name *at, int fd)
{
    struct stat dir, file;
    if (at->dir_fd == AT_FDCWD || fstat(at->dir_fd, &dir) != 0 || fstat(fd, &file) != 0)
        return;
    if (!S_ISDIR(file.st_mode) && (file.st_size != 0 || file.st_nlink != 1))
        return;
    if ((dir.st_mode & S_IWGRP) != 0 && file.st_gid == dir.st_gid &&
        (file.st_mode & (S_IRGRP | S_IWGRP)) == S_IRGRP)
        (void)fchmod(fd, (file.st_mode & 07777) | S_IWGRP);
}

/* Opens a file with precautions against what others may have put in its place: it never blocks on a
 * pipe, and never follows a symbolic link to create a file. In a directory that is held
 * (env_hold_dir), it refuses anything but a regular file. Returns the descriptor, or -1 with
 * errno. */
int posix_open_file(const struct posix_name *at, int flags)
{
    struct stat st;
    if (at->no_links || (flags & O_CREAT) != 0)
        flags |= O_NOFOLLOW;
    int fd = posix_call_as_owner(at, posix_open_at, flags | O_NONBLOCK);
    if (fd < 0)
        return fd;
    (void)fcntl(fd, F_SETFL, 0); /* some file systems apply O_NONBLOCK to reads, too */
    if ((flags & O_CREAT) != 0)
        inherit_access(at, fd);
    if (at->dir_fd == AT_FDCWD) /* not in a held directory */
        return fd;

    if (fstat(fd, &st) == 0) {
        if (S_ISREG(st.st_mode))
            return fd;
        errno = S_ISDIR(st.st_mode) ? EISDIR : ENXIO; /* "No such device or address" */
    }
    close_keeping_errno(fd);
    return -1;
}

static struct posix_file *posix_file(struct env_file *file)
{
    return (struct posix_file *)file;
}

/* Reads `size` bytes at `offset`, and fewer only at the end of the file. */
static enum varve_status file_read(struct env_file *file, uint64_t offset, void *data, size_t size,
                                   size_t *ret_size)
{
    size_t done = 0;
    while (done < size) {
        ssize_t n = pread(posix_file(file)->fd, (uint8_t *)data + done, size - done,
                          (off_t)(offset + done));
        if (n < 0 && errno == EINTR)
            continue;
        if (n < 0)
            return posix_status(errno);
        if (n == 0)
            break;
        done += (size_t)n;
    }
    *ret_size = done;
    return VARVE_OK;
}

/* Returns VARVE_WOULD_BLOCK for every error and every short read. Systems that lack non-blocking
 * reads fail with various errors, and a short read may have stopped at an uncached page or at the
 * end of the file. In all these cases the caller repeats the read in blocking mode, which also
 * reports real errors. */
static enum varve_status file_read_cached(struct env_file *file, uint64_t offset, void *data,
                                          size_t size, size_t *ret_size)
{
    struct posix_file *posix = posix_file(file);
    if (atomic_load_explicit(&posix->lacks_nowait, memory_order_relaxed))
        return VARVE_WOULD_BLOCK;

    const struct iovec piece = {.iov_base = data, .iov_len = size};
    ssize_t n = preadv2(posix->fd, &piece, 1, (off_t)offset, RWF_NOWAIT);
    if (n < 0 && (errno == EOPNOTSUPP || errno == ENOSYS || errno == EINVAL || errno == EPERM))
        atomic_store_explicit(&posix->lacks_nowait, true, memory_order_relaxed);
    if (n < 0 || (size_t)n < size)
        return VARVE_WOULD_BLOCK;
    *ret_size = size;
    return VARVE_OK;
}

/* The kernel prefetches in the background, even if the file has POSIX_FADV_RANDOM. */
static void file_will_read(struct env_file *file, uint64_t offset, uint64_t size)
{
    posix_fadvise(posix_file(file)->fd, (off_t)offset, (off_t)size, POSIX_FADV_WILLNEED);
}

/* Writes all of `data` at `offset`, continuing after short and interrupted writes. Like a sync, it
 * checks the lease again at the end: only then is it certain that a successor will see the data. */
static enum varve_status file_write(struct env_file *file, uint64_t offset, struct varve_slice data)
{
    RETURN_UNLESS_OK(lock_lease_check(posix_file(file)->lease));
    size_t done = 0;
    while (done < data.size) {
        ssize_t n = pwrite(posix_file(file)->fd, data.data + done, data.size - done,
                           (off_t)(offset + done));
        if (n < 0 && errno == EINTR)
            continue;
        if (n < 0)
            return posix_status(errno);
        if (n == 0)
            return status_raise(VARVE_IO);
        done += (size_t)n;
    }
    return lock_lease_check(posix_file(file)->lease);
}

static enum varve_status file_store(struct env_file *file, uint64_t offset, struct varve_slice data)
{
    struct posix_file *posix = posix_file(file);
    RETURN_UNLESS_OK(lock_lease_check(posix->lease));
    enum varve_status status = mmap_window_write(&posix->window, posix->fd, offset, data);
    if (status == VARVE_UNSUPPORTED)
        return file_write(file, offset, data);
    return status == VARVE_OK ? lock_lease_check(posix->lease) : status;
}

static enum varve_status file_write_back(struct env_file *file, uint64_t offset, uint64_t size)
{
    struct posix_file *posix = posix_file(file);
    return writeback_start(&posix->writeback, posix->fd, offset, size);
}

/* Never repeat a failed fdatasync: the second call may report success for pages that the kernel has
 * dropped. EINTR (possible on network file systems) is not a writeback failure, so that case is
 * retried. The mmap append window is closed first, because a sync write-protects mapped pages one
 * by one. */
static enum varve_status file_sync(struct env_file *file)
{
    mmap_window_close(&posix_file(file)->window);
    int result = -1;
    do
        result = fdatasync(posix_file(file)->fd);
    while (result != 0 && errno == EINTR);
    return result == 0 ? lock_lease_check(posix_file(file)->lease) : posix_status(errno);
}

static enum varve_status file_size(struct env_file *file, uint64_t *ret_bytes)
{
    struct stat st;
    if (fstat(posix_file(file)->fd, &st) != 0)
        return posix_status(errno);
    *ret_bytes = (uint64_t)st.st_size;
    return VARVE_OK;
}

static enum varve_status file_truncate(struct env_file *file, uint64_t bytes)
{
    RETURN_UNLESS_OK(lock_lease_renew(posix_file(file)->lease));
    int result = -1;
    mmap_window_close(&posix_file(file)->window); /* truncation may remove mapped pages */
    do
        result = ftruncate(posix_file(file)->fd, (off_t)bytes);
    while (result != 0 && errno == EINTR);
    return status_of_result(result);
}

/* Treats EINTR as success: Linux releases the descriptor even if close is interrupted. */
static enum varve_status file_close(struct env_file *file)
{
    mmap_window_close(&posix_file(file)->window);
    int result = close(posix_file(file)->fd);
    enum varve_status status = result != 0 && errno != EINTR ? posix_status(errno) : VARVE_OK;
    lock_lease_unref(posix_file(file)->lease);
    free(file);
    return status;
}

static const struct env_file_ops posix_file_ops = {
    .read = file_read,
    .read_cached = file_read_cached,
    .will_read = file_will_read,
    .write = file_write,
    .store = file_store,
    .write_back = file_write_back,
    .sync = file_sync,
    .size = file_size,
    .truncate = file_truncate,
    .close = file_close,
};

static enum varve_status posix_open(struct env *env, const char *path, unsigned flags,
                                    struct env_file **ret_file)
{
    int open_flags = (flags & ENV_OPEN_WRITE) != 0 ? O_RDWR : O_RDONLY;
    if ((flags & ENV_OPEN_CREATE) != 0)
        open_flags |= O_CREAT;
    if ((flags & ENV_OPEN_EXCLUSIVE) != 0)
        open_flags |= O_EXCL;
    if ((flags & ENV_OPEN_TRUNCATE) != 0)
        open_flags |= O_TRUNC;
    struct lock_lease *lease = open_flags != O_RDONLY ? lease_of(env) : NULL;
    RETURN_UNLESS_OK(lock_lease_renew(lease));
    struct posix_file *file = calloc(1, sizeof *file);
    if (file == NULL)
        return status_raise(VARVE_NO_MEMORY);
    file->base.ops = &posix_file_ops;
    const struct posix_name at = posix_name_of(env, path);
    file->fd = posix_open_file(&at, open_flags);
    if (file->fd < 0) {
        int error = errno;
        free(file);
        return posix_status(error);
    }
    if ((flags & ENV_OPEN_RANDOM) != 0)
        posix_fadvise(file->fd, 0, 0, POSIX_FADV_RANDOM); /* only a hint, may fail */
    file->lease = lock_lease_ref(lease);
    *ret_file = &file->base;
    return VARVE_OK;
}

/* Calls `each` for the entries of a directory except "." and "..", until it returns a failure. */
static enum varve_status posix_list(struct env *env, const char *path, env_list_fn each,
                                    void *context)
{
    const struct posix_name at = posix_name_of(env, path);
    int fd = posix_open_at(&at, O_RDONLY | O_DIRECTORY);
    if (fd < 0)
        return posix_status(errno);
    DIR *dir = fdopendir(fd);
    if (dir == NULL) {
        close_keeping_errno(fd);
        return posix_status(errno);
    }
    enum varve_status status = VARVE_OK;
    while (status == VARVE_OK) {
        errno = 0;
        struct dirent *entry = readdir(dir);
        if (entry == NULL && errno == 0) /* the end of the directory */
            break;
        if (entry == NULL)
            status = posix_status(errno);
        else if (strcmp(entry->d_name, ".") != 0 && strcmp(entry->d_name, "..") != 0)
            status = each(context, entry->d_name);
    }
    closedir(dir);
    return status;
}

static int make_dir_at(const struct posix_name *at, int flags)
{
    return mkdirat(at->dir_fd, at->name, DIRECTORY_MODE);
}

/* Creates a directory. Inside a held directory (env_hold_dir), such as a store, it gets that
 * directory's owner and group access. Elsewhere, what root creates stays root's: it may be a backup
 * of root's data. */
static enum varve_status posix_make_dir(struct env *env, const char *path)
{
    RETURN_UNLESS_OK(lock_lease_renew(lease_of(env)));
    const struct posix_name at = posix_name_of(env, path);
    if (at.dir_fd == AT_FDCWD)
        return status_of_result(make_dir_at(&at, 0));

    RETURN_UNLESS_OK(status_of_result(posix_call_as_owner(&at, make_dir_at, 0)));
    int fd = posix_open_at(&at, O_RDONLY | O_DIRECTORY | O_NOFOLLOW);
    if (fd >= 0) {
        inherit_access(&at, fd);
        close(fd);
    }
    return VARVE_OK;
}

static enum varve_status posix_remove_dir(struct env *env, const char *path)
{
    RETURN_UNLESS_OK(lock_lease_renew(lease_of(env)));
    const struct posix_name at = posix_name_of(env, path);
    return status_of_result(unlinkat(at.dir_fd, at.name, AT_REMOVEDIR));
}

static enum varve_status posix_sync_dir(struct env *env, const char *path)
{
    const struct posix_name at = posix_name_of(env, path);
    int fd = posix_open_at(&at, O_RDONLY | O_DIRECTORY);
    if (fd < 0)
        return posix_status(errno);
    int result = -1;
    do
        result = fsync(fd);
    while (result != 0 && errno == EINTR);
    close_keeping_errno(fd);
    /* Ignore EINVAL: file systems such as CIFS do not need or support syncing directories. */
    return result == 0 || errno == EINVAL ? VARVE_OK : posix_status(errno);
}

static enum varve_status posix_rename(struct env *env, const char *from, const char *to)
{
    RETURN_UNLESS_OK(lock_lease_renew(lease_of(env)));
    const struct posix_name a = posix_name_of(env, from), b = posix_name_of(env, to);
    return status_of_result(posix_rename_at(&a, &b));
}

static enum varve_status posix_remove(struct env *env, const char *path)
{
    RETURN_UNLESS_OK(lock_lease_renew(lease_of(env)));
    const struct posix_name at = posix_name_of(env, path);
    return status_of_result(unlinkat(at.dir_fd, at.name, 0));
}

static enum varve_status posix_link(struct env *env, const char *from, const char *to)
{
    RETURN_UNLESS_OK(lock_lease_renew(lease_of(env)));
    const struct posix_name a = posix_name_of(env, from), b = posix_name_of(env, to);
    return status_of_result(linkat(a.dir_fd, a.name, b.dir_fd, b.name, 0));
}

/* Returns the file's creation time, or 0 if the kernel or file system does not report it. */
static uint64_t born_ns_of(const struct posix_name *at)
{
    struct statx info = {0};
    int flags = at->no_links ? AT_SYMLINK_NOFOLLOW : 0;
    if (statx(at->dir_fd, at->name, flags, STATX_BTIME, &info) != 0 ||
        (info.stx_mask & STATX_BTIME) == 0)
        return 0;
    return (uint64_t)info.stx_btime.tv_sec * 1000000000 + info.stx_btime.tv_nsec;
}

static enum varve_status posix_info(struct env *env, const char *path,
                                    struct env_file_info *ret_info)
{
    struct stat st;
    const struct posix_name at = posix_name_of(env, path);
    if (fstatat(at.dir_fd, at.name, &st, at.no_links ? AT_SYMLINK_NOFOLLOW : 0) != 0)
        return posix_status(errno);
    *ret_info = (struct env_file_info){
        .size_bytes = (uint64_t)st.st_size,
        .allocated_bytes = (uint64_t)st.st_blocks * 512, /* the unit of st_blocks */
        .link_count = (uint64_t)st.st_nlink,
        .device = (uint64_t)st.st_dev,
        .inode = (uint64_t)st.st_ino,
        .born_ns = born_ns_of(&at),
        .is_directory = S_ISDIR(st.st_mode),
    };
    return VARVE_OK;
}

/* Reports the size of the file system that contains `path`, and the space that an unprivileged user
 * may still take. It opens the path, because statvfs has no variant like openat. */
static enum varve_status posix_space(struct env *env, const char *path, uint64_t *ret_free_bytes,
                                     uint64_t *ret_total_bytes)
{
    struct statvfs fs;
    const struct posix_name at = posix_name_of(env, path);
    int fd = posix_open_at(&at, O_PATH);
    if (fd < 0)
        return posix_status(errno);
    int result = -1;
    do
        result = fstatvfs(fd, &fs);
    while (result != 0 && errno == EINTR);
    close_keeping_errno(fd);
    if (result != 0)
        return posix_status(errno);
    *ret_free_bytes = (uint64_t)fs.f_bavail * fs.f_frsize;
    *ret_total_bytes = (uint64_t)fs.f_blocks * fs.f_frsize;
    return VARVE_OK;
}

static uint64_t posix_wall_ms(struct env *env)
{
    struct timespec now = {0};
    clock_gettime(CLOCK_REALTIME, &now);
    return (uint64_t)now.tv_sec * 1000 + (uint64_t)now.tv_nsec / 1000000;
}

static uint64_t clock_us(clockid_t id)
{
    struct timespec now = {0};
    clock_gettime(id, &now);
    return (uint64_t)now.tv_sec * 1000000 + (uint64_t)now.tv_nsec / 1000;
}

static uint64_t posix_mono_us(struct env *env)
{
    return clock_us(CLOCK_MONOTONIC);
}

static uint64_t posix_uptime_us(struct env *env)
{
    uint64_t uptime_us = clock_us(CLOCK_BOOTTIME);
    return uptime_us != 0 ? uptime_us : clock_us(CLOCK_MONOTONIC); /* fallback for sandboxes */
}

static enum varve_status posix_random(struct env *env, void *data, size_t size)
{
    size_t done = 0;
    while (done < size) {
        ssize_t n = getrandom((uint8_t *)data + done, size - done, 0);
        if (n < 0 && errno == EINTR)
            continue;
        if (n < 0)
            return posix_status(errno);
        done += (size_t)n;
    }
    return VARVE_OK;
}

static void posix_release_dir(struct env *env)
{
    struct posix_env *held = (struct posix_env *)held_env(env);
    if (held == NULL)
        return;
    close(held->dir_fd);
    lock_lease_unref(held->lease);
    free(held);
}

/* Opens the directory `path`, and returns a new environment around `env` that resolves the paths
 * below it through that descriptor. So they stay valid if the directory is renamed. */
static enum varve_status posix_hold_dir(struct env *env, const char *path, unsigned flags,
                                        struct env **ret_env)
{
    const struct posix_name at = posix_name_of(env, path);
    bool no_links = (flags & ENV_HOLD_NO_LINKS) != 0;
    struct posix_env *held = calloc(1, sizeof *held);
    if (held == NULL)
        return status_raise(VARVE_NO_MEMORY);
    *held = (struct posix_env){
        .env = process_env.env,
        .outer = env,
        .path = path,
        .path_size = strlen(path),
        .dir_fd = posix_open_dir(&at, no_links),
        .no_links = no_links,
    };
    if (held->dir_fd < 0) {
        int error = errno;
        free(held);
        return posix_status(error);
    }
    *ret_env = &held->env;
    return VARVE_OK;
}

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

#define FILE_TRIES 100 /* each retry means that the file was removed meanwhile */

struct env_lock {
    struct process_fd dir, file;
    bool dir_locked;
    struct lock_lease *lease; /* NULL for a directory or a reader */
};

static int flock_retrying(int fd, int operation)
{
    int result = -1;
    do
        result = flock(fd, operation);
    while (result != 0 && errno == EINTR);
    return result;
}

/* Locks (F_WRLCK) or unlocks (F_UNLCK) a lock file without waiting. Returns 0, or -1 with errno.
 * Falls back to flock if the kernel lacks open file description locks (EINVAL). */
static int set_file_lock(int fd, short type)
{
    struct flock rest = {.l_type = type, .l_whence = SEEK_SET, .l_start = LOCK_LEASE_KERNEL_OFFSET};
    int result = -1;
    do
        result = fcntl(fd, F_OFD_SETLK, &rest);
    while (result != 0 && errno == EINTR);
    if (result != 0 && errno == EINVAL)
        result = flock_retrying(fd, type == F_UNLCK ? LOCK_UN : LOCK_EX | LOCK_NB);
    return result;
}

static bool is_held_by_another(int error)
{
    return error == EWOULDBLOCK || error == EAGAIN || error == EACCES;
}

/* Locks the directory `at` if `is_dir`, otherwise the directory that contains `at`. VARVE_LOCKED:
 * somebody else has that lock. If the file system cannot lock directories, returns VARVE_OK and
 * leaves lock->dir_locked false. */
static enum varve_status lock_directory(struct env_lock *lock, const struct posix_name *at,
                                        bool is_dir)
{
    char *dir = strdup(at->name);
    if (dir == NULL)
        return status_raise(VARVE_NO_MEMORY);

    /* Cut off a file's name: "a/LOCK" is in "a", "/LOCK" in "/", and "LOCK" in ".". */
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
    lock->dir_locked = flock_retrying(fd, LOCK_EX | LOCK_NB) == 0;
    if (!lock->dir_locked && errno == EWOULDBLOCK)
        return status_raise(VARVE_LOCKED);
    return VARVE_OK;
}

/* Opens or creates the file and locks it. Sets *ret_was_replaced if the file was removed or
 * replaced before it was locked. Such a lock excludes nobody, so the caller must retry. */
static enum varve_status lock_file(struct env_lock *lock, const struct posix_name *at,
                                   bool *ret_was_replaced)
{
    struct stat locked, named;
    int fd = posix_open_file(at, O_RDWR | O_CREAT);
    if (fd < 0)
        return posix_status(errno);
    process_fd_init(&lock->file, fd);
    bool locked_file = set_file_lock(fd, F_WRLCK) == 0;
    if (!locked_file && is_held_by_another(errno))
        return status_raise(VARVE_LOCKED);
    if (!locked_file && !lock->dir_locked) /* at least one lock is required */
        return posix_status(errno);
    if (fstat(fd, &locked) != 0)
        return posix_status(errno);
    *ret_was_replaced = fstatat(at->dir_fd, at->name, &named, AT_SYMLINK_NOFOLLOW) != 0 ||
                        named.st_ino != locked.st_ino || named.st_dev != locked.st_dev;
    return VARVE_OK;
}

/* Takes the locks for `at`: that of its directory, and that of the file unless `at` is itself a
 * directory. The caller releases `lock` after a failure. */
static enum varve_status take_locks(struct env_lock *lock, const struct posix_name *at, bool is_dir)
{
    RETURN_UNLESS_OK(lock_directory(lock, at, is_dir));
    if (is_dir) /* there is no file lock that could stand in for the directory's */
        return lock->dir_locked ? VARVE_OK : status_raise(VARVE_UNSUPPORTED);

    for (int tries = 0; tries < FILE_TRIES; tries++) {
        bool was_replaced = false;
        RETURN_UNLESS_OK(lock_file(lock, at, &was_replaced));
        if (!was_replaced)
            return VARVE_OK;
        process_fd_close(&lock->file); /* a lock on a removed file excludes nobody */
    }
    return status_raise(VARVE_LOCKED);
}

/* Deals with a holder of the locked file `at` that the kernel's locks don't reach. */
static enum varve_status take_lease(struct env_lock *lock, const struct posix_name *at,
                                    bool only_reads)
{
    const char *slash = strrchr(at->name, '/');
    const char *name = slash != NULL ? slash + 1 : at->name;
    if (only_reads)
        return lock_lease_probe(lock->dir.fd, name, lock->file.fd);
    return lock_lease_begin(lock->dir.fd, name, lock->file.fd, &lock->lease);
}

static void posix_unlock(struct env *env, struct env_lock *lock)
{
    (void)env;
    if (lock == NULL)
        return;
    if (lock->lease != NULL)
        lock_lease_end(lock->lease);

    /* Unlock explicitly: closing is not enough if a forked child has kept a copy. */
    if (lock->file.fd > 0)
        (void)set_file_lock(lock->file.fd, F_UNLCK);
    if (lock->dir.fd > 0)
        (void)flock_retrying(lock->dir.fd, LOCK_UN);
    process_fd_close(&lock->file);
    process_fd_close(&lock->dir);
    free(lock);
}

/* Locks the file or directory `path` without waiting for its holder to finish. Returns VARVE_LOCKED
 * if somebody else has the lock. */
static enum varve_status lock_path(struct env *env, const char *path, bool only_reads,
                                   struct env_lock **ret_lock)
{
    const struct posix_name at = posix_name_of(env, path);
    struct stat st;
    bool is_dir = fstatat(at.dir_fd, at.name, &st, 0) == 0 && S_ISDIR(st.st_mode);
    struct env_lock *lock = calloc(1, sizeof *lock);
    if (lock == NULL)
        return status_raise(VARVE_NO_MEMORY);
    enum varve_status status = take_locks(lock, &at, is_dir);
    if (status == VARVE_OK && !is_dir)
        status = take_lease(lock, &at, only_reads);
    if (status != VARVE_OK) {
        posix_unlock(env, lock);
        return status;
    }

    struct posix_env *held = (struct posix_env *)held_env(env);
    if (held != NULL && lock->lease != NULL) {
        lock_lease_unref(held->lease);
        held->lease = lock_lease_ref(lock->lease);
    }
    *ret_lock = lock;
    return VARVE_OK;
}

static enum varve_status posix_lock(struct env *env, const char *path, struct env_lock **ret_lock)
{
    return lock_path(env, path, /* only_reads */ false, ret_lock);
}

static enum varve_status posix_lock_to_read(struct env *env, const char *path,
                                            struct env_lock **ret_lock)
{
    return lock_path(env, path, /* only_reads */ true, ret_lock);
}

static void posix_watch_lock(struct env_lock *lock, env_lock_lost_fn on_lost, void *context)
{
    if (lock->lease != NULL)
        lock_lease_watch(lock->lease, on_lost, context);
}

static uint64_t posix_memory_limit(struct env *env)
{
    return memory_limit_of_process();
}

static const struct env_ops posix_ops = {
    .open = posix_open,
    .list = posix_list,
    .make_dir = posix_make_dir,
    .remove_dir = posix_remove_dir,
    .sync_dir = posix_sync_dir,
    .rename = posix_rename,
    .remove = posix_remove,
    .link = posix_link,
    .info = posix_info,
    .space = posix_space,
    .lock = posix_lock,
    .lock_to_read = posix_lock_to_read,
    .unlock = posix_unlock,
    .watch_lock = posix_watch_lock,
    .wall_ms = posix_wall_ms,
    .mono_us = posix_mono_us,
    .uptime_us = posix_uptime_us,
    .random = posix_random,
    .memory_limit = posix_memory_limit,
    .hold_dir = posix_hold_dir,
    .release_dir = posix_release_dir,
};
static struct posix_env process_env = {.env = {.ops = &posix_ops}};

struct env *env_posix(void)
{
    return &process_env.env;
}

size_t env_files_max(void)
{
    struct rlimit limit = {0};
    if (getrlimit(RLIMIT_NOFILE, &limit) != 0 || limit.rlim_cur == RLIM_INFINITY)
        return SIZE_MAX;
    return (size_t)limit.rlim_cur;
}
