/*
 * varve/db.h: the store. It keeps ordered keys and values in a directory, and writes them through a
 * write-ahead log into a log-structured merge tree (O'Neil et al., 1996).
 * Its asynchronous writes, statistics and backups are in async.h, stats.h and backup.h.
 *
 * All functions are thread safe, except that varve_close must be the last call for a store.
 * varve/varve.h has the caveats, and varve/status.h says what a system error is.
 *
 * Each commit gets a revision, which is stored with the keys that it writes. Revisions increase
 * across the whole store and are never reused. A batch has one revision; 0 means no commit.
 * Revisions are below 2^53. A crash, and the first open of a copy, leave a gap in the revisions.
 */
#ifndef VARVE_DB_H
#define VARVE_DB_H

#include <stdbool.h>

#include <varve/batch.h>
#include <varve/options.h>
#include <varve/slice.h>
#include <varve/status.h>

#ifdef __cplusplus
extern "C" {
#endif

struct varve_db;
struct varve_snapshot;

/* Opens the store in the directory `path` and recovers it after a crash. `options` may be NULL
 * (defaults). An open store keeps using its directory even if that is renamed. On a full disk an
 * existing store opens in VARVE_STATE_NO_SPACE and accepts writes again once there is space.
 * `ret_error` (may be NULL) explains a failure. Caller frees with varve_close.
 * VARVE_LOCKED: the store is open already. If its last holder ran under another kernel and didn't
 *     close it, finding that out takes up to three seconds. Such a holder loses the store if it is
 *     frozen for that long: it becomes read-only, and new reads return VARVE_LOCKED.
 * VARVE_NOT_FOUND: there is no store, and create_if_missing is false. Or the parent of `path` does
 *     not exist.
 * VARVE_EXISTS: there is a store, and error_if_exists is set.
 * VARVE_UNSUPPORTED: the files have a format that this build does not read, or are another
 *     engine's.
 * VARVE_INVALID: an option is bad, or `path` is empty, too long or not a directory. Or it is a
 *     backup, which has to be restored or copied first, or the store of a cluster's node.
 * VARVE_CORRUPT: a file is damaged or missing (see enum varve_recovery_mode), or a restore was not
 *     finished.
 * VARVE_NO_SPACE: the disk is too full to create or recover the store.
 * VARVE_NO_THREADS: the process has reached a limit on threads or on address space.
 * It may also fail with a system error. */
VARVE_API VARVE_MUST_CHECK enum varve_status varve_open(const char *path,
                                                        const struct varve_options *options,
                                                        struct varve_db **ret_db,
                                                        struct varve_error *ret_error);

/* Commits queued writes, flushes, and frees `db`, which may be NULL. Free all its iterators,
 * snapshots and values first. A failure means that writes without sync may be lost; synced writes
 * are safe. `db` is freed in any case.
 *
 * Running compactions are usually cancelled. But if there have been writes, and compactions have
 * not caught up even once since the open, the call waits for them. That keeps the store small for
 * a program that only writes a little each time. The wait ends once they have read 16 times
 * `table_bytes`, plus 32 times what was flushed since the open. After varve_interrupt it lasts at
 * most 2 seconds. */
VARVE_API enum varve_status varve_close(struct varve_db *db);

/* Deletes the files of a closed store, and its directory if that is empty then. Nothing is deleted
 * after any of these:
 * VARVE_LOCKED: the store is open.
 * VARVE_NOT_FOUND: `path` does not exist, or has files but no store.
 * VARVE_UNSUPPORTED: it has another engine's files.
 * VARVE_INVALID: it is not a directory, or it is a backup (see varve_backup_remove).
 * VARVE_CORRUPT: it is an unfinished restore.
 * It may also fail with a system error. */
VARVE_API VARVE_MUST_CHECK enum varve_status varve_destroy(const char *path,
                                                           struct varve_error *ret_error);

enum varve_sync { VARVE_SYNC_DEFAULT, VARVE_SYNC_ON, VARVE_SYNC_OFF };

/* Put or delete one key. They return when the write is visible and, with sync, on stable storage.
 * `ret_revision` may be NULL.
 * VARVE_OUTCOME_UNKNOWN: writing or syncing the WAL has failed. The write is not visible now, but
 *     may be after a restart. After any other failure nothing was written.
 * VARVE_INVALID: the key is empty.
 * VARVE_TOO_LARGE: the key, the value or the batch exceeds its limit (varve/options.h).
 * VARVE_BUSY: the write queue is full, or a flush or compaction that writes wait for has failed;
 *     try again later.
 * VARVE_NO_SPACE: the disk is full. Deletes may still succeed, and puts do once there is space.
 * VARVE_READ_ONLY: a write or sync has failed, now or earlier; close the store and open it again.
 * VARVE_CANCELLED: the write was stalled, and varve_interrupt was called.
 * They may also fail with a system error. */
VARVE_API VARVE_MUST_CHECK enum varve_status varve_put(struct varve_db *db, struct varve_slice key,
                                                       struct varve_slice value,
                                                       enum varve_sync sync,
                                                       uint64_t *ret_revision);
VARVE_API VARVE_MUST_CHECK enum varve_status varve_delete(struct varve_db *db,
                                                          struct varve_slice key,
                                                          enum varve_sync sync,
                                                          uint64_t *ret_revision);

/* Commits the batch, which is borrowed until the call returns. A batch without operations only
 * checks its conditions, and `ret_revision` is the revision at which they were checked. Fails like
 * varve_put, and with:
 * VARVE_CONFLICT: a condition does not hold; see varve_batch_check_held.
 * VARVE_CORRUPT: the key of a condition is in a damaged part of a table.
 * VARVE_BUSY: the list of range tombstones is full; see varve_batch_delete_range. */
VARVE_API VARVE_MUST_CHECK enum varve_status varve_write(struct varve_db *db,
                                                         struct varve_batch *batch,
                                                         enum varve_sync sync,
                                                         uint64_t *ret_revision);

/* A zero-copy value. It pins the memtables or the block that contain it, so release it soon. */
struct varve_value {
    struct varve_slice data; /* borrowed until varve_value_release */
    size_t value_bytes;      /* data.size, but also set with VARVE_GET_NO_VALUE */
    uint64_t revision;
    struct varve_attributes attributes;
    /* To write this key again without changing its expiry, pass this as `expires_at_ms`. It is not
     * a Unix time, and stays correct if the wall clock is set meanwhile. 0: the key never
     * expires. */
    uint64_t same_expiry;
    /* The size of the blocks that were read from files and unpacked for this get. It may be large
     * even if the value is small, and is also set with VARVE_NOT_FOUND. */
    size_t read_bytes;
    void *reserved[3];
};

/* Reads the value of a key. `snapshot` may be NULL (the current state). The caller frees
 * `ret_value` with varve_value_release.
 * VARVE_NOT_FOUND: there is no such key. No other status means that.
 * VARVE_INVALID: the key is empty, or longer than VARVE_KEY_BYTES_MAX.
 * VARVE_CORRUPT: the key may be in a damaged part of a table; see varve_discard_damaged.
 * It may also fail with a system error. */
VARVE_API VARVE_MUST_CHECK enum varve_status varve_get(struct varve_db *db, struct varve_slice key,
                                                       const struct varve_snapshot *snapshot,
                                                       struct varve_value *ret_value);

enum varve_get_flag {
    /* Never waits for the disk. */
    VARVE_GET_CACHED = 1 << 0,
    /* Leaves `data` empty and pins nothing. Such a get costs the same for a value of any size, and
     * succeeds even if the block of a large value is damaged. */
    VARVE_GET_NO_VALUE = 1 << 1,
};

/* Like varve_get; `flags` is a set of varve_get_flag.
 * VARVE_WOULD_BLOCK: with VARVE_GET_CACHED, the get would have to wait for the disk, or a value
 *     above 256 KiB is not in the block cache.
 * VARVE_INVALID: a flag is unknown. */
VARVE_API VARVE_MUST_CHECK enum varve_status
varve_get_with(struct varve_db *db, struct varve_slice key, const struct varve_snapshot *snapshot,
               unsigned flags, struct varve_value *ret_value);

#define VARVE_PREFETCH_KEYS_MAX 128
/* Starts the disk reads that gets of these keys will need, so that the disk works on them at the
 * same time. It is a hint: it changes no result and reports no error, and it may itself wait for
 * the disk. `flags` is 0 or VARVE_GET_NO_VALUE, as the gets will have it.
 *
 * Returns how many of the first keys it has covered: at most VARVE_PREFETCH_KEYS_MAX, fewer once
 * they need some MiB, and at least one unless `count` is 0. Get those, and then call it again for
 * the rest. For keys that are in memory it only costs time, about as much as their gets. */
VARVE_API size_t varve_prefetch(struct varve_db *db, const struct varve_slice *keys, size_t count,
                                unsigned flags);

/* Releases what the value pins. Accepts a zeroed value. */
VARVE_API void varve_value_release(struct varve_value *value);

/* Returns how much memory the value pins: its block, or all memtables that existed when it was
 * read. If that is much more than the value's size and you need the value for long, copy and
 * release it. */
VARVE_API size_t varve_value_pinned_bytes(const struct varve_value *value);

/* Takes a snapshot of the current state. Compactions keep the entries that are visible to a
 * snapshot until it is released. Caller frees with varve_snapshot_release.
 * VARVE_NO_MEMORY: an allocation has failed. */
VARVE_API VARVE_MUST_CHECK enum varve_status
varve_snapshot_acquire(struct varve_db *db, const struct varve_snapshot **ret_snapshot);

/* Frees a snapshot. Free the iterators that use it first. */
VARVE_API void varve_snapshot_release(struct varve_db *db, const struct varve_snapshot *snapshot);

/* Returns the revision of the newest commit that the snapshot shows. */
VARVE_API uint64_t varve_snapshot_revision(const struct varve_snapshot *snapshot);

/* Starts to flush the memtable to a table; with `wait`, returns when that is done. Even without
 * `wait`, it waits like a write if max_memtables is reached. A failed flush loses nothing, because
 * its entries stay in the WAL.
 * VARVE_NO_SPACE: the disk has no room for the table, or for the next WAL segment.
 * VARVE_BUSY: max_memtables is reached, and an earlier flush has failed; try again later.
 * VARVE_READ_ONLY: a write or sync has failed, now or earlier; close the store and open it again.
 * VARVE_CANCELLED: varve_interrupt was called. A flush that has begun continues.
 * It may also fail with a system error. */
VARVE_API VARVE_MUST_CHECK enum varve_status varve_flush(struct varve_db *db, bool wait);

/* Flushes, and compacts the whole store into the last level; with `wait`, returns when that is
 * done. Completed work is kept after a failure. Fails like varve_flush, and with:
 * VARVE_BUSY: too many manual compactions are queued.
 * VARVE_NO_SPACE: the disk has no room for the new tables.
 * VARVE_CORRUPT: a table is damaged; see varve_discard_damaged. */
VARVE_API VARVE_MUST_CHECK enum varve_status varve_compact(struct varve_db *db, bool wait);

/* Like varve_compact, but only for the tables that overlap the keys from `start` (inclusive) to
 * `end` (exclusive). An empty slice means no bound.
 * VARVE_INVALID: `start` is not below `end`, or a bound is longer than VARVE_KEY_BYTES_MAX. */
VARVE_API VARVE_MUST_CHECK enum varve_status varve_compact_range(struct varve_db *db,
                                                                 struct varve_slice start,
                                                                 struct varve_slice end, bool wait);

/* Compacts the keys from `start` to `end` like varve_compact_range with `wait`, and erases what
 * that drops. When it succeeds, no file of the store holds a key or value in the range that was
 * deleted, overwritten, or expired before the call, and neither does a checkpoint or backup begun
 * afterward. The exceptions are the directory lost/, and the WAL that is kept for the change feed.
 * Freed disk blocks are not overwritten. The call holds a snapshot while it compacts. Fails like
 * varve_compact_range, and with:
 * VARVE_NOT_ERASED: the compaction has finished, but after five more seconds, an older snapshot or
 *     iterator or a running checkpoint or backup may still hold such data. Call again when that
 *     has ended. */
VARVE_API VARVE_MUST_CHECK enum varve_status
varve_erase(struct varve_db *db, struct varve_slice start, struct varve_slice end);

/* Discards the unreadable parts of the damaged tables (`tables_damaged` in the statistics), so that
 * all reads, scans and backups work again. A key whose newest entry may have been in a damaged part
 * is absent afterwards, also for snapshots: its older value is deleted, because it may have been
 * overwritten or deleted there. Everything else is kept. The damaged files, and reports that list
 * the deleted keys, go to lost/ in the store's directory.
 *
 * Without `accept_data_loss` nothing changes. `each`, unless it is NULL, is called for each part
 * that is or would be discarded, even if the call fails later. Fails like varve_compact.
 * VARVE_CORRUPT: there is damage that was not known before, or an I/O error that may be temporary;
 *     try again when the statistics show it. */
VARVE_API VARVE_MUST_CHECK enum varve_status varve_discard_damaged(struct varve_db *db,
                                                                   bool accept_data_loss,
                                                                   varve_loss_fn each,
                                                                   void *context);

/* Interrupts long calls before the store is closed. Calls that wait for a flush or compaction,
 * calls that copy the store, and stalled writes return VARVE_CANCELLED soon. This applies to both
 * running and future calls. Background work continues, and all other calls work as before. */
VARVE_API void varve_interrupt(struct varve_db *db);

/* The current time to compare `expires_at_ms` with, in Unix milliseconds. Reads may still find a
 * key for up to a second after its expiry, while a batch with a check on an expiring key commits.
 * That keeps a key from vanishing and coming back. */
VARVE_API uint64_t varve_store_time_ms(struct varve_db *db);

/* Returns an `expires_at_ms` for varve_batch_put_with that is exactly `ms` from now. It is not a
 * Unix time, and stays correct if the wall clock changes before the batch is written. You may add
 * milliseconds to it. */
VARVE_API uint64_t varve_expiry_after_ms(struct varve_db *db, uint64_t ms);

/* Converts an `expires_at_ms` for a write to the Unix time that a read of the key will return. */
VARVE_API uint64_t varve_expiry_unix_ms(struct varve_db *db, uint64_t expires_at_ms);

/* The version of the library ("1.2.3"), and of the newest format on disk that it supports. */
VARVE_API const char *varve_version(void);
VARVE_API unsigned varve_format_version(void);

#ifdef __cplusplus
}
#endif
#endif
