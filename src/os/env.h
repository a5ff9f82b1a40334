/*
 * os/env.h: everything that the engine needs from the operating system, as a table of functions.
 * Tests replace it to simulate power cuts, failures and clocks; env_posix is the real one.
 *
 * All functions are thread safe, with one exception: the caller must not write to or sync the same
 * file concurrently. Reads may run concurrently with everything. Statuses: VARVE_EXISTS,
 * VARVE_NO_SPACE, VARVE_NO_FILES, VARVE_NO_MEMORY, VARVE_LOCKED, VARVE_IO for everything else;
 * status_reason then has the system's error text.
 *
 * Only calls that look up a name return VARVE_NOT_FOUND: env_open without ENV_OPEN_CREATE,
 * env_list, env_make_dir (no parent), env_remove, env_remove_dir, env_info and env_hold_dir. In all
 * other calls a missing file or directory is VARVE_IO. So a store whose directory has vanished
 * never reports that a key does not exist.
 *
 * In a directory of another user, root opens files as that user and follows no symbolic link.
 *
 * Interrupted calls are repeated; short reads and writes are completed.
 */
#ifndef OS_ENV_H
#define OS_ENV_H

#include <errno.h>
#include <stddef.h>
#include <stdint.h>

#include <varve/slice.h>

#include "base/status.h"
#include "base/threshold.h"

struct env;
struct env_file;
struct env_lock;

enum env_open_flags {
    ENV_OPEN_READ = 0,
    ENV_OPEN_WRITE = 1 << 0,     /* read and write */
    ENV_OPEN_CREATE = 1 << 1,    /* create a missing file */
    ENV_OPEN_EXCLUSIVE = 1 << 2, /* with CREATE: VARVE_EXISTS if it exists */
    ENV_OPEN_TRUNCATE = 1 << 3,
    ENV_OPEN_RANDOM = 1 << 4, /* random access: the kernel must not read ahead */
};

struct env_file_info {
    uint64_t size_bytes;
    uint64_t allocated_bytes; /* disk space; less than the size if the file has holes */
    uint64_t link_count;
    uint64_t device, inode; /* identify the file, if the environment supports it */
    uint64_t born_ns;       /* creation time, different for each copy of a file; 0: unknown */
    bool is_directory;
};

/* Called for each directory entry except "." and "..", in any order; `name` has no directory part.
 * A status other than VARVE_OK stops the listing and is returned. */
typedef enum varve_status (*env_list_fn)(void *context, const char *name);

typedef void (*env_lock_lost_fn)(void *context);

struct env_file_ops {
    /* Reads `size` bytes, fewer only at the end of the file. */
    enum varve_status (*read)(struct env_file *file, uint64_t offset, void *data, size_t size,
                              size_t *ret_size);
    /* Like read, but non-blocking: returns VARVE_WOULD_BLOCK unless the data is in the page cache.
     * If NULL, read is used. */
    enum varve_status (*read_cached)(struct env_file *file, uint64_t offset, void *data,
                                     size_t size, size_t *ret_size);
    /* Starts to read a range into the page cache, without waiting for the data. May be NULL. */
    void (*will_read)(struct env_file *file, uint64_t offset, uint64_t size);
    /* Writes all data and extends the file if needed. After a failure any part may have been
     * written. */
    enum varve_status (*write)(struct env_file *file, uint64_t offset, struct varve_slice data);
    /* Like write, but only overwrites existing bytes, and may use mmap. It is cheaper than write
     * but slows the next sync, so it suits data that is not synced soon. If NULL, write is used. */
    enum varve_status (*store)(struct env_file *file, uint64_t offset, struct varve_slice data);
    /* Waits until few enough earlier pieces are in flight, and starts the writeback of this one.
     * Makes nothing durable. A failure counts as a failed sync. May be NULL. */
    enum varve_status (*write_back)(struct env_file *file, uint64_t offset, uint64_t size);
    /* Makes the data durable, along with the metadata needed to read it (fdatasync). Never retry a
     * failed sync. */
    enum varve_status (*sync)(struct env_file *file);
    enum varve_status (*size)(struct env_file *file, uint64_t *ret_bytes);
    enum varve_status (*truncate)(struct env_file *file, uint64_t bytes);
    /* Frees `file` even on failure. */
    enum varve_status (*close)(struct env_file *file);
};
struct env_file {
    const struct env_file_ops *ops;
};

struct env_ops {
    enum varve_status (*open)(struct env *env, const char *path, unsigned flags,
                              struct env_file **ret_file);
    enum varve_status (*list)(struct env *env, const char *path, env_list_fn each, void *context);
    enum varve_status (*make_dir)(struct env *env, const char *path);   /* VARVE_EXISTS */
    enum varve_status (*remove_dir)(struct env *env, const char *path); /* must be empty */
    enum varve_status (*sync_dir)(struct env *env, const char *path);
    /* Replaces `to` if it exists. */
    enum varve_status (*rename)(struct env *env, const char *from, const char *to);
    enum varve_status (*remove)(struct env *env, const char *path);
    enum varve_status (*link)(struct env *env, const char *from, const char *to);
    enum varve_status (*info)(struct env *env, const char *path, struct env_file_info *ret_info);
    enum varve_status (*space)(struct env *env, const char *path, uint64_t *ret_free_bytes,
                               uint64_t *ret_total_bytes);
    /* Locks `path`, creating the file if it is missing. VARVE_LOCKED while this process or another
     * holds a lock on any file in the same directory. `path` may also be a directory, where the
     * environment supports that; no file is created then.
     *
     * A process that is frozen may lose a file's lock to one that the kernel's locks don't reach
     * (lock_lease.h). If `env` holds a directory, all changes through `env` and its open files fail
     * with VARVE_LOCKED from then on. */
    enum varve_status (*lock)(struct env *env, const char *path, struct env_lock **ret_lock);
    /* Like lock, for a caller that changes nothing. It leaves the file as it is unless it has to
     * ask a holder, so it only keeps out processes that the kernel's locks reach. If NULL, lock is
     * used. */
    enum varve_status (*lock_to_read)(struct env *env, const char *path,
                                      struct env_lock **ret_lock);
    void (*unlock)(struct env *env, struct env_lock *lock); /* frees the lock */
    /* See env_watch_lock. May be NULL if no lock is ever lost. */
    void (*watch_lock)(struct env_lock *lock, env_lock_lost_fn on_lost, void *context);
    uint64_t (*wall_ms)(struct env *env);   /* since 1970, may jump */
    uint64_t (*mono_us)(struct env *env);   /* monotonic */
    uint64_t (*uptime_us)(struct env *env); /* monotonic, includes suspend */
    enum varve_status (*random)(struct env *env, void *data, size_t size);
    /* The bytes of memory that the process may use; UINT64_MAX: not known. May be NULL, as in a
     * simulation, which must not depend on the machine that runs it. */
    uint64_t (*memory_limit)(struct env *env);
    /* See env_hold_dir. May be NULL if a path always refers to the same file. */
    enum varve_status (*hold_dir)(struct env *env, const char *path, unsigned flags,
                                  struct env **ret_env);
    void (*release_dir)(struct env *env); /* NULL: nothing to release */
};
struct env {
    const struct env_ops *ops;
};

/* The real environment of the process. Static storage. */
struct env *env_posix(void);

/* For code that needs a real directory's descriptor. Returns a readable one, or -1 with errno.
 * ELOOP: the caller is root, and a user's link leads to a directory that is not that user's. */
int env_posix_open_dir(const char *path);

enum env_hold_flags {
    /* For directories that others may write to: rejects symbolic links in place of the directory or
     * of files in it. */
    ENV_HOLD_NO_LINKS = 1 << 0,
};

/* Returns an environment like `env` in which `path` and all names below it keep referring to the
 * directory that `path` names now, even if it is renamed or replaced or if the process changes its
 * working directory. Paths are compared as text. `env` and `path` must stay valid until
 * env_release_dir is called on the result. That call is also safe if the result is `env` itself.
 * VARVE_NOT_FOUND: there is no such directory. */
static inline MUST_CHECK enum varve_status env_hold_dir(struct env *env, const char *path,
                                                        unsigned flags, struct env **ret_env)
{
    if (env->ops->hold_dir != NULL)
        return env->ops->hold_dir(env, path, flags, ret_env);
    *ret_env = env;
    return VARVE_OK;
}
static inline void env_release_dir(struct env *env)
{
    if (env->ops->release_dir != NULL)
        env->ops->release_dir(env);
}

/* The number of files that the process may open (RLIMIT_NOFILE). */
size_t env_files_max(void);

/* Wrappers that call the functions of an environment. */
#define ENV_CALL static inline MUST_CHECK enum varve_status
/* Turns VARVE_NOT_FOUND into VARVE_IO, for calls in which a missing file is an I/O error. */
ENV_CALL env_needed(enum varve_status status)
{
    return status == VARVE_NOT_FOUND ? status_raise_errno(VARVE_IO, ENOENT) : status;
}
ENV_CALL env_open(struct env *env, const char *path, unsigned flags, struct env_file **ret_file)
{
    enum varve_status status = env->ops->open(env, path, flags, ret_file);
    if (status == VARVE_EXISTS && (flags & ENV_OPEN_EXCLUSIVE) == 0)
        return status_raise(VARVE_IO);
    return (flags & ENV_OPEN_CREATE) != 0 ? env_needed(status) : status;
}
ENV_CALL env_list(struct env *env, const char *path, env_list_fn each, void *context)
{
    return env->ops->list(env, path, each, context);
}
ENV_CALL env_make_dir(struct env *env, const char *path)
{
    return env->ops->make_dir(env, path);
}
ENV_CALL env_remove_dir(struct env *env, const char *path)
{
    return env->ops->remove_dir(env, path);
}
ENV_CALL env_sync_dir(struct env *env, const char *path)
{
    return env_needed(env->ops->sync_dir(env, path));
}
ENV_CALL env_rename(struct env *env, const char *from, const char *to)
{
    return env_needed(env->ops->rename(env, from, to));
}
ENV_CALL env_remove(struct env *env, const char *path)
{
    return env->ops->remove(env, path);
}
ENV_CALL env_link(struct env *env, const char *from, const char *to)
{
    return env_needed(env->ops->link(env, from, to));
}
ENV_CALL env_info(struct env *env, const char *path, struct env_file_info *ret_info)
{
    return env->ops->info(env, path, ret_info);
}
ENV_CALL env_space(struct env *env, const char *path, uint64_t *ret_free_bytes,
                   uint64_t *ret_total_bytes)
{
    return env_needed(env->ops->space(env, path, ret_free_bytes, ret_total_bytes));
}
ENV_CALL env_lock_file(struct env *env, const char *path, struct env_lock **ret_lock)
{
    return env_needed(env->ops->lock(env, path, ret_lock));
}
ENV_CALL env_lock_file_to_read(struct env *env, const char *path, struct env_lock **ret_lock)
{
    if (env->ops->lock_to_read == NULL)
        return env_lock_file(env, path, ret_lock);
    return env_needed(env->ops->lock_to_read(env, path, ret_lock));
}
static inline void env_unlock_file(struct env *env, struct env_lock *lock)
{
    env->ops->unlock(env, lock);
}
/* Arranges for one call of `on_lost` if the lock is lost. It runs on another thread, before
 * env_unlock_file returns. */
static inline void env_watch_lock(struct env *env, struct env_lock *lock, env_lock_lost_fn on_lost,
                                  void *context)
{
    if (env->ops->watch_lock != NULL)
        env->ops->watch_lock(lock, on_lost, context);
}
static inline uint64_t env_wall_ms(struct env *env)
{
    return env->ops->wall_ms(env);
}
static inline uint64_t env_mono_us(struct env *env)
{
    return env->ops->mono_us(env);
}
static inline uint64_t env_uptime_us(struct env *env)
{
    return env->ops->uptime_us(env);
}
static inline uint64_t env_memory_limit(struct env *env)
{
    return env->ops->memory_limit != NULL ? env->ops->memory_limit(env) : UINT64_MAX;
}
ENV_CALL env_random(struct env *env, void *data, size_t size)
{
    return env->ops->random(env, data, size);
}
ENV_CALL env_file_read(struct env_file *file, uint64_t offset, void *data, size_t size,
                       size_t *ret_size)
{
    return env_needed(file->ops->read(file, offset, data, size, ret_size));
}
ENV_CALL env_file_read_cached(struct env_file *file, uint64_t offset, void *data, size_t size,
                              size_t *ret_size)
{
    if (file->ops->read_cached == NULL)
        return env_needed(file->ops->read(file, offset, data, size, ret_size));
    return env_needed(file->ops->read_cached(file, offset, data, size, ret_size));
}
static inline void env_file_will_read(struct env_file *file, uint64_t offset, uint64_t size)
{
    if (file->ops->will_read != NULL)
        file->ops->will_read(file, offset, size);
}
ENV_CALL env_file_write(struct env_file *file, uint64_t offset, struct varve_slice data)
{
    return env_needed(file->ops->write(file, offset, data));
}
ENV_CALL env_file_store(struct env_file *file, uint64_t offset, struct varve_slice data)
{
    if (file->ops->store == NULL)
        return env_needed(file->ops->write(file, offset, data));
    return env_needed(file->ops->store(file, offset, data));
}
ENV_CALL env_file_write_back(struct env_file *file, uint64_t offset, uint64_t size)
{
    if (file->ops->write_back == NULL)
        return VARVE_OK;
    return env_needed(file->ops->write_back(file, offset, size));
}
ENV_CALL env_file_sync(struct env_file *file)
{
    return env_needed(file->ops->sync(file));
}
ENV_CALL env_file_size(struct env_file *file, uint64_t *ret_bytes)
{
    return env_needed(file->ops->size(file, ret_bytes));
}
ENV_CALL env_file_truncate(struct env_file *file, uint64_t bytes)
{
    return env_needed(file->ops->truncate(file, bytes));
}
static inline enum varve_status env_file_close(struct env_file *file)
{
    return env_needed(file->ops->close(file));
}
#undef ENV_CALL

/* Like env_file_write, for a large file that is written from front to back, in parts of any size.
 * Waits for the disk, so that only a few pieces of the file are ahead of a sync of the WAL. The
 * file still needs its sync. After a failure the caller must give the file up: earlier parts may be
 * lost, and no later write or sync would report that. */
MUST_CHECK enum varve_status env_file_write_paced(struct env_file *file, uint64_t offset,
                                                  struct varve_slice data);
/* A sync of the WAL may wait three times in the disk's queue: for its data, the file system's
 * journal, and the journal's commit. So the piece is small. With half its size, compactions became
 * slower. */
#define ENV_PACED_PIECE_BYTES THRESHOLD(256u << 10, 4096)
#define ENV_SECTOR_BYTES 4096u
#define ENV_PACED_PROBE_BYTES (2 * ENV_SECTOR_BYTES) /* a file's first sectors time the disk */

struct buf;
/* Reads a whole small file into `ret`. VARVE_TOO_LARGE if it is larger than `max_bytes`. */
MUST_CHECK enum varve_status env_read_file(struct env *env, const char *path, size_t max_bytes,
                                           struct buf *ret);
/* Creates a file with `content` of any size, and syncs it; the caller syncs the directory. A file
 * that is there is removed first, never written to. */
MUST_CHECK enum varve_status env_write_file(struct env *env, const char *path,
                                            struct varve_slice content);
/* Replaces a small file atomically: writes `content` to a temporary file, syncs that file, renames
 * it to `path`, and syncs the directory `dir`. */
MUST_CHECK enum varve_status env_replace_file(struct env *env, const char *dir, const char *path,
                                              struct varve_slice content);

/* Reads `size` bytes of a file that may have bad sectors. A failed read is retried in 4 KiB
 * sectors. Each sector that still fails with VARVE_IO reads as zeros, and *unreadable_end is raised
 * to its end. VARVE_IO if the file is too short. */
MUST_CHECK enum varve_status env_file_salvage(struct env_file *file, uint64_t offset, void *data,
                                              size_t size, uint64_t *unreadable_end);

#endif
