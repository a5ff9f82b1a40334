/*
 * engine/backup/checkpoint.h: copies a store's files as of one sequence to another directory, while
 * writes continue. A backup's file list is added by backup.h. Read "Checkpoints and backups" in
 * README.md first.
 */
#ifndef ENGINE_BACKUP_CHECKPOINT_H
#define ENGINE_BACKUP_CHECKPOINT_H

#include "engine/core/file_copy.h"
#include "engine/manifest/manifest.h"

struct core;
struct manual;
struct staged_dir;
struct table_cache;
struct wal_set;
struct write_controller;

/* The parts of the store that a checkpoint uses. */
struct checkpoint_source {
    struct core *core;
    struct manifest *manifest;
    struct table_cache *tables;
    struct wal_set *wal;
    struct write_controller *controller; /* rotates the memtable */
    const struct manual *manual;
};

/* Returns a progress callback for a checkpoint or backup. It counts the bytes processed, and
 * cancels the operation if the store is interrupted. */
struct file_watch checkpoint_watch(struct core *core);

/* The content of a checkpoint. Zeroed: empty. */
struct checkpoint {
    struct manifest_state state; /* all its segments are sealed */
    uint64_t manifest_id;
    bool must_copy;  /* hard links failed, so files are copied */
    bool links_only; /* fail instead of copying */
    bool salvage;    /* unreadable quarantined tables may be left out */
    bool is_replica; /* the copy of a replica remains one */
    struct env *env; /* the environment of the target directory */
};
/* Releases the checkpoint's manifest state. That may delete obsolete table files of the store, so
 * the caller must hold no lock. */
void checkpoint_deinit(struct checkpoint *checkpoint);

/* Removes unfinished checkpoints and backups from the parent directory of `path`, and logs how many
 * it removed. */
void checkpoint_remove_leftovers(struct core *core, const char *path);

/* Fills `staged`, which has no store files yet, with a complete copy of the current store. The copy
 * is durable, but the parent directory is not synced. The caller first sets `salvage`,
 * `is_replica` and `links_only` (the other fields are overwritten), holds no lock, and always calls
 * checkpoint_deinit afterwards. On failure the caller removes the files. Fails like
 * varve_checkpoint, and with VARVE_UNSUPPORTED because of `links_only`. */
MUST_CHECK enum varve_status checkpoint_fill(const struct checkpoint_source *source,
                                             const struct staged_dir *staged,
                                             struct checkpoint *checkpoint,
                                             struct varve_error *ret_error);

/* Makes a checkpoint (a directory that opens as a copy of the store) at `path`, atomically, and
 * returns its revision. Logs a failure. Implements varve_checkpoint. */
MUST_CHECK enum varve_status checkpoint_create(const struct checkpoint_source *source,
                                               const char *path, uint64_t *ret_revision);

#endif
