/*
 * tests/support/c/crash_fs.h: the file system inside a crash_env: its current state, its durable
 * state and the pending changes between the two. Locking and handles are in crash_env.c.
 */
#ifndef TESTS_SUPPORT_C_CRASH_FS_H
#define TESTS_SUPPORT_C_CRASH_FS_H

#include <stddef.h>
#include <stdint.h>

#include <varve/slice.h>

#include "base/buf.h"
#include "crash_env.h"
#include "prng.h"

struct crash_inode;

/* A directory entry. It holds a reference to its target inode. */
struct crash_entry {
    char *name;
    uint64_t name_hash; /* makes the search among thousands of tables fast */
    struct crash_inode *target;
};
struct crash_entries {
    struct crash_entry *at;
    size_t count, capacity;
};
struct crash_inode *crash_entries_find(const struct crash_entries *entries, const char *name);
/* A NULL `target` removes the name. */
void crash_entries_set(struct crash_entries *entries, const char *name, struct crash_inode *target);
void crash_entries_deinit(struct crash_entries *entries);

/* An unsynced change of a file: bytes within one sector, or a new size. The bytes are in the
 * inode's pending_bytes. */
struct crash_data_op {
    bool is_size;
    uint64_t offset; /* file offset of the write, or the new file size */
    size_t size;     /* length of the write */
    size_t bytes_at; /* offset of the data in pending_bytes */
};

/*
 * A file or directory. The durable content of a file is `synced` if `synced_apart`, else it equals
 * `now`. Applying all pending changes in order to the durable content always gives `now`.
 */
struct crash_inode {
    size_t refs;
    bool is_directory;
    bool is_locked;
    uint64_t link_count; /* hard links in the current state */
    uint64_t born_ns;    /* creation time; images and clones preserve it */

    size_t handles;                   /* how often a file is open or locked */
    struct crash_inode *removed_from; /* the directory of a removed file, while it has handles */
    size_t hidden_files;              /* how many such files a directory has */

    struct buf now, synced;
    bool synced_apart;
    struct crash_data_op *pending;
    size_t pending_count, pending_capacity;
    struct buf pending_bytes;

    struct crash_entries names_now, names_durable;
};

/* An unsynced change to one directory entry. A crash_name_op holds one such change (two for a
 * rename) and survives a power cut as a whole or not at all. */
struct crash_name_change {
    struct crash_inode *dir;
    char *name;
    struct crash_inode *target; /* NULL if the name is removed */
};
#define CRASH_NAME_CHANGES_MAX 2
struct crash_name_op {
    struct crash_name_change changes[CRASH_NAME_CHANGES_MAX];
    size_t count;
};

struct crash_fs {
    struct crash_inode *root;
    struct crash_name_op *pending; /* unsynced directory changes, oldest first */
    size_t pending_count, pending_capacity;
};

void crash_fs_init(struct crash_fs *fs);
void crash_fs_deinit(struct crash_fs *fs);

struct crash_inode *crash_inode_new(bool is_directory);
struct crash_inode *crash_inode_ref(struct crash_inode *inode);
void crash_inode_unref(struct crash_inode *inode); /* accepts NULL */

/* Writing and truncating a file add pending changes; syncing makes them durable. */
void crash_inode_write(struct crash_inode *inode, uint64_t offset, struct varve_slice data);
void crash_inode_resize(struct crash_inode *inode, uint64_t bytes);
void crash_inode_sync(struct crash_inode *inode);

/* Resolves a path. `ret_dir` is the parent directory and `ret_name` (a buffer of
 * CRASH_NAME_BYTES_MAX bytes) the last component. False if a directory on the way is missing, or
 * for "/". */
#define CRASH_NAME_BYTES_MAX 256
bool crash_fs_resolve(const struct crash_fs *fs, const char *path, struct crash_inode **ret_dir,
                      char *ret_name);
/* Returns the inode at `path`, or NULL. The pointer is valid until a name changes. */
struct crash_inode *crash_fs_find(const struct crash_fs *fs, const char *path);

/* These two functions change names in the current state and record the change as pending. */
void crash_fs_set_name(struct crash_fs *fs, struct crash_inode *dir, const char *name,
                       struct crash_inode *target);
void crash_fs_rename(struct crash_fs *fs, struct crash_inode *from_dir, const char *from,
                     struct crash_inode *to_dir, const char *to);

/* Makes the pending changes to `dir` durable, along with the earlier changes they depend on. */
void crash_fs_sync_dir(struct crash_fs *fs, struct crash_inode *dir);

/* crash_fs_walk passes the full path of every current file and directory to these callbacks, in
 * alphabetical order within a directory, each directory before its content. */
#define CRASH_PATH_BYTES_MAX 1024
struct crash_walk {
    crash_env_file_fn each_file;
    void (*each_dir)(void *context, const char *path); /* may be NULL */
    void *context;
};
void crash_fs_walk(const struct crash_fs *fs, const struct crash_walk *walk);

/* See crash_env_dump. */
void crash_fs_dump(const struct crash_fs *fs, const char *directory);

/* True if both change the same name in the same directory. */
bool crash_name_op_touches(const struct crash_name_op *op, const struct crash_name_op *other);

/* crash_fs_cut creates the state after a power cut, crash_fs_clone an exact copy. Both are in
 * crash_cut.c. `ret` need not be initialized. */
void crash_fs_cut(const struct crash_fs *fs, struct prng *prng, enum crash_loss mode,
                  struct crash_fs *ret);
void crash_fs_clone(const struct crash_fs *fs, struct crash_fs *ret);

#endif
