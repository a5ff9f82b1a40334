/*
 * varve/db.h: a store: ordered keys and values in a directory, written through a write-ahead log
 * into a log-structured merge tree (O'Neil et al., 1996).
 *
 * All functions are thread safe, except that varve_close must be the last call for a store.
 *
 * Each commit gets a revision, which is stored with the keys that it writes. Revisions increase
 * across the whole store and are never reused. A batch has one revision; 0 means no commit.
 * Revisions are below 2^53. A crash, and the first open of a copy, leave a gap in the revisions.
 *
 * A store belongs to the process that opened it. In a forked child all calls for this store,
 * including varve_close, return VARVE_CLOSED and free nothing. The parent is not affected, and the
 * child may open other stores.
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
 * VARVE_LOCKED: it is open already. VARVE_NOT_FOUND: no store, and create_if_missing is false.
 * VARVE_EXISTS: error_if_exists is set. VARVE_UNSUPPORTED: a newer format, or another engine's
 * files. VARVE_INVALID: a bad option, not a directory, or a backup (restore it, or copy it first).
 * VARVE_CORRUPT, VARVE_IO, VARVE_NO_SPACE, VARVE_NO_MEMORY, VARVE_NO_FILES. */
VARVE_API VARVE_MUST_CHECK enum varve_status varve_open(const char *path,
                                                        const struct varve_options *options,
                                                        struct varve_db **ret_db,
                                                        struct varve_error *ret_error);

/* Commits queued writes, flushes, and frees `db`, which may be NULL. Free all its iterators,
 * snapshots and values first. A failure means that writes without sync may be lost; synced writes
 * are safe. `db` is freed in any case. */
VARVE_API enum varve_status varve_close(struct varve_db *db);

/* Deletes the files of a closed store, and its directory if that is empty then. VARVE_LOCKED: it is
 * open. Nothing is deleted if `path` is not a store: VARVE_NOT_FOUND, VARVE_UNSUPPORTED (another
 * engine's files), VARVE_INVALID (a backup). */
VARVE_API VARVE_MUST_CHECK enum varve_status varve_destroy(const char *path,
                                                           struct varve_error *ret_error);

enum varve_sync { VARVE_SYNC_DEFAULT, VARVE_SYNC_ON, VARVE_SYNC_OFF };

/* Blocking writes. They return when the write is visible and, with sync, on stable storage.
 * `ret_revision` may be NULL.
 * VARVE_OUTCOME_UNKNOWN: the write is not visible now, but may be after a restart. After any other
 * failure nothing was written:
 * VARVE_CONFLICT: a condition of the batch does not hold (see varve_batch_check_held).
 * VARVE_IO, VARVE_CORRUPT: the key in a condition cannot be read. VARVE_BUSY: the write queue is
 * full, or a flush that writes wait for has failed. VARVE_INVALID, VARVE_TOO_LARGE, VARVE_NO_SPACE,
 * VARVE_READ_ONLY, VARVE_CLOSED, VARVE_NO_MEMORY, VARVE_NO_FILES. */
VARVE_API VARVE_MUST_CHECK enum varve_status varve_put(struct varve_db *db, struct varve_slice key,
                                                       struct varve_slice value,
                                                       enum varve_sync sync,
                                                       uint64_t *ret_revision);
VARVE_API VARVE_MUST_CHECK enum varve_status varve_delete(struct varve_db *db,
                                                          struct varve_slice key,
                                                          enum varve_sync sync,
                                                          uint64_t *ret_revision);
/* Commits the batch, which is borrowed until the call returns. A batch without operations only
 * checks its conditions, and `ret_revision` is the revision at which they were checked. */
VARVE_API VARVE_MUST_CHECK enum varve_status varve_write(struct varve_db *db,
                                                         struct varve_batch *batch,
                                                         enum varve_sync sync,
                                                         uint64_t *ret_revision);

/*
 * Asynchronous writes. The caller provides the memory of a request, and gets finished requests back
 * through a receiver. All requests of a commit group arrive in one call, so that an event loop is
 * woken up once for all of them.
 */
struct varve_write_request;

struct varve_write_receiver {
    /* Receives finished requests, linked by `next` in commit order. Called on a thread of the store
     * or on the thread of another writer. It must be quick, must not block and must not call the
     * store. */
    void (*deliver)(struct varve_write_receiver *receiver, struct varve_write_request *list);
};

struct varve_write_request {
    /* set by the caller */
    struct varve_batch *batch; /* borrowed until delivered */
    struct varve_write_receiver *receiver;
    enum varve_sync sync;
    /* set on delivery */
    enum varve_status status; /* as varve_write returns it */
    uint64_t revision;
    struct varve_write_request *next;
    /* private to the store until delivery */
    void *reserved[6];
};

/* VARVE_OK: the request is queued and belongs to the store until it is delivered, exactly once,
 * which may happen before this call returns. Otherwise it was not queued: VARVE_INVALID (also for a
 * batch without operations), VARVE_TOO_LARGE, VARVE_BUSY, VARVE_CLOSED, VARVE_NO_MEMORY. The keys
 * of conditions are read first, which may wait for the disk. */
VARVE_API VARVE_MUST_CHECK enum varve_status varve_write_async(struct varve_db *db,
                                                               struct varve_write_request *request);

/* Queues a list of requests, linked by `next`, in order. An event loop uses it to submit all writes
 * of one iteration. Never waits for the disk. Every request is delivered; one that
 * varve_write_async would have refused has that failure as its status. A request delivered with
 * VARVE_WOULD_BLOCK was not written, because the keys of its conditions must be read from disk;
 * pass it to varve_write_async on another thread. */
VARVE_API void varve_write_async_list(struct varve_db *db, struct varve_write_request *list);

/* A zero-copy value. It pins the memtables or the block that contain it, so release it soon. */
struct varve_value {
    struct varve_slice data; /* borrowed until varve_value_release */
    uint64_t revision;
    uint64_t expires_at; /* unix seconds; 0: never */
    void *reserved[3];
};

/* `snapshot` may be NULL (the current state). The caller frees `ret_value` with
 * varve_value_release. VARVE_NOT_FOUND: there is no such key; no other status means that.
 * VARVE_INVALID, VARVE_IO, VARVE_CORRUPT, VARVE_NO_MEMORY, VARVE_NO_FILES. */
VARVE_API VARVE_MUST_CHECK enum varve_status varve_get(struct varve_db *db, struct varve_slice key,
                                                       const struct varve_snapshot *snapshot,
                                                       struct varve_value *ret_value);
/* Like varve_get, but never waits for the disk: VARVE_WOULD_BLOCK if it would have to, or if a
 * value above 256 KiB is not in the block cache. */
VARVE_API VARVE_MUST_CHECK enum varve_status varve_get_cached(struct varve_db *db,
                                                              struct varve_slice key,
                                                              const struct varve_snapshot *snapshot,
                                                              struct varve_value *ret_value);
VARVE_API void varve_value_release(struct varve_value *value); /* accepts a zeroed one */
/* How much memory the value pins: its block, or all memtables that existed when it was read. If
 * that is much more than the value's size and you need the value for long, copy and release it. */
VARVE_API size_t varve_value_pinned_bytes(const struct varve_value *value);

/* Takes a snapshot of the current state. Compactions keep the entries that are visible to a
 * snapshot until it is released. Caller frees with varve_snapshot_release. VARVE_NO_MEMORY. */
VARVE_API VARVE_MUST_CHECK enum varve_status
varve_snapshot_acquire(struct varve_db *db, const struct varve_snapshot **ret_snapshot);
VARVE_API void varve_snapshot_release(struct varve_db *db, const struct varve_snapshot *snapshot);
VARVE_API uint64_t varve_snapshot_revision(const struct varve_snapshot *snapshot);

/* Starts to flush the memtable to a table; with `wait`, returns when that is done. */
VARVE_API VARVE_MUST_CHECK enum varve_status varve_flush(struct varve_db *db, bool wait);

/* Compacts the whole store into the last level; with `wait`, returns when that is done.
 * VARVE_CLOSED: another thread is closing the store; completed work is kept. VARVE_BUSY: too many
 * manual compactions are queued. VARVE_READ_ONLY, VARVE_NO_SPACE, VARVE_NO_MEMORY, VARVE_NO_FILES,
 * VARVE_IO, VARVE_CORRUPT. */
VARVE_API VARVE_MUST_CHECK enum varve_status varve_compact(struct varve_db *db, bool wait);
/* Like varve_compact, but only for the tables that overlap the keys from `start` (inclusive) to
 * `end` (exclusive). An empty slice means no bound. VARVE_INVALID: `start` is not below `end`, or a
 * bound is longer than VARVE_KEY_BYTES_MAX. */
VARVE_API VARVE_MUST_CHECK enum varve_status varve_compact_range(struct varve_db *db,
                                                                 struct varve_slice start,
                                                                 struct varve_slice end, bool wait);

/* Interrupts long calls before the store is closed. Calls that wait for a flush or compaction,
 * calls that copy the store, and stalled writes return VARVE_CLOSED soon. This applies to both
 * running and future calls. Background work continues, and all other calls work as before. */
VARVE_API void varve_interrupt(struct varve_db *db);

/* Which writes the store accepts now. */
enum varve_state {
    VARVE_STATE_OK,
    VARVE_STATE_NO_SPACE,  /* only deletes, until there is space again */
    VARVE_STATE_READ_ONLY, /* none, because a write or sync failed; reopen the store */
};

/* Write stalls: whether writes are slowed down or stopped now, and why. */
enum varve_stall {
    VARVE_STALL_NONE,
    VARVE_STALL_SLOWED,  /* in proportion to debt_percent */
    VARVE_STALL_STOPPED, /* writes wait */
};
enum varve_stall_cause {
    VARVE_STALL_BY_NOTHING,
    VARVE_STALL_BY_LEVEL0,    /* level 0 has too many runs */
    VARVE_STALL_BY_MEMTABLES, /* max_memtables is reached; writes wait for a flush */
    VARVE_STALL_BY_TIERS,     /* the tiers above the last level are too large */
    VARVE_STALL_BY_MEMORY,    /* the memory budget is used up until a memtable is flushed */
};

/* Size classes of commit groups: 1 batch, 2, 3 to 4, 5 to 8, …; the last class is open-ended. */
#define VARVE_GROUP_SIZES 12

struct varve_level_stats {
    uint64_t runs, tables, bytes, entries;
};

/* The number of reasons for a compaction. varve_compaction_reason_name takes an index below this
 * number and returns one of: "level0", "runs", "share", "size", "garbage", "idle", "manual". */
#define VARVE_COMPACTION_REASONS 7u
VARVE_API const char *varve_compaction_reason_name(size_t reason);

struct varve_compaction_stats {
    uint64_t count, bytes_read, bytes_written, us;
};

/* `space` is a current ratio; the others cover the time since open. 0 if the divisor is 0. */
struct varve_amplification {
    double write;           /* bytes written by flushes and compactions / user_write_bytes */
    double write_with_wal;  /* like `write`, but also counts wal_bytes as written */
    double runs_per_get;    /* sorted runs checked per get, not counting memtables */
    double blocks_per_get;  /* data blocks that a get searched, cached or not */
    double space;           /* table_bytes / live_bytes_estimate */
    double false_positives; /* false positive rate of the Bloom filters */
};

/* Fields marked "now" are current values, the others counters since open. They are read one by one,
 * not atomically. */
struct varve_stats {
    enum varve_state state;
    char state_reason[256]; /* empty when OK */
    /* Now: `writes_failure` is the status with which writes fail, or VARVE_OK. `writes_wait_ms` is
     * a lower bound on how long the oldest unfinished write has been waiting. */
    enum varve_status writes_failure;
    uint64_t writes_wait_ms;

    uint64_t revision; /* the newest visible revision */
    /* A random id of this store's revision history. Each new store gets its own. So does a copy
     * from a backup or checkpoint, because its revisions diverge from the original's. */
    uint64_t history;
    uint64_t puts, deletes, gets, gets_found, seeks, batches;
    uint64_t user_write_bytes; /* keys and values, uncompressed */

    uint64_t memtable_bytes, memtable_entries, memtables; /* now, immutable ones included */
    uint64_t expiring_entries; /* now: entries with an expiry, in memtables and tables */

    /* WAL bytes and commit groups written, syncs, and the id of the active segment. */
    uint64_t wal_bytes, wal_groups, wal_syncs, wal_segment;
    uint64_t wal_group_sizes[VARVE_GROUP_SIZES];
    uint64_t wal_live_bytes; /* now: size of the live WAL segments */
    /* Now: WAL space that is preallocated or kept for reuse. It is freed when the disk is full. */
    uint64_t wal_spare_bytes;
    uint64_t reserve_bytes; /* now: space reserved for deletes and compactions on a full disk */
    uint64_t wal_segments_recycled;

    struct varve_level_stats levels[VARVE_LEVELS_MAX]; /* now */
    uint64_t table_bytes, tables, tables_open;         /* now */
    uint64_t tables_damaged; /* now; reads of some keys return VARVE_CORRUPT */
    /* Now: the estimated size of live data. Counts the largest run, plus the tables of other runs
     * that lie outside its key range. Other tables are left out, because their entries probably
     * replace older ones. The estimate tends to be low. Deleted and expired entries do not
     * count. */
    uint64_t live_bytes_estimate;

    uint64_t flushes, flush_bytes;
    uint64_t compactions, compaction_bytes_read, compaction_bytes_written, compactions_running;
    uint64_t trivial_moves; /* compactions that only changed a table's level */
    /* By output level and reason, without trivial moves. */
    struct varve_compaction_stats compactions_by_level[VARVE_LEVELS_MAX][VARVE_COMPACTION_REASONS];

    uint64_t stalls, stall_us;       /* groups and rotations that waited for background jobs */
    uint64_t slowdowns, slowdown_us; /* commit groups delayed because of compaction debt */
    enum varve_stall stall;
    enum varve_stall_cause stall_cause;
    uint64_t debt_percent; /* compaction debt, now; at 100 writes wait */

    /* Memory, now: the budget, its use, and the use by kind. */
    uint64_t memory_budget_bytes, memory_used_bytes;
    uint64_t memory_memtable_bytes; /* in use, pinned by readers, or kept for reuse */
    uint64_t memory_cache_bytes;    /* cached blocks */
    uint64_t memory_table_bytes;    /* indexes and filters of open tables */
    uint64_t memory_read_bytes;     /* blocks in use that are not cached */
    uint64_t memory_writer_bytes;   /* tables being written */
    uint64_t memory_queue_bytes;    /* batches in the write queue */
    uint64_t early_flushes;         /* since open: flushes because memory was short */
    uint64_t memory_stalls;         /* since open: stalls because memory was short */

    uint64_t get_runs, get_blocks; /* see runs_per_get and blocks_per_get */
    uint64_t bloom_checks, bloom_useful, bloom_false_positives;
    uint64_t cache_lookups, cache_hits;
    uint64_t cache_bytes, cache_bytes_max; /* now: usage and limit, with indexes and filters */
    uint64_t block_reads, block_read_bytes;

    uint64_t snapshots, iterators; /* now */
    /* `copies` is the number of checkpoints and backups running now. `copied_bytes` shows their
     * progress: it counts the bytes copied or verified since open. */
    uint64_t copies, copied_bytes;

    /* Now: store time minus wall clock. Expiry follows store time, which is monotonic, so setting
     * the wall clock does not change how long keys live. A nonzero value is harmless. */
    int64_t clock_lead_ms;
    uint64_t clock_steps; /* times that the wall clock was set by a second or more */

    struct varve_amplification amplification;

    /* The duration of the last open: in total, replaying the WAL, and writing tables. */
    uint64_t recovery_us, recovery_replay_us, recovery_rewrite_us;
    uint64_t recovery_frames, recovery_entries, recovery_segments;
    uint64_t recovery_truncated_frames; /* valid frames after the damage in a truncated tail */
    uint64_t recovery_truncated_bytes;
    uint64_t recovery_damaged_places; /* damaged parts of the log that recovery skipped */
};
VARVE_API void varve_stats_read(struct varve_db *db, struct varve_stats *ret_stats);

/* The current time to compare `expires_at` with, in Unix milliseconds. */
VARVE_API uint64_t varve_store_time_ms(struct varve_db *db);

/* Returns an `expires_at` for varve_batch_put_expiring, at least `seconds` from now. It stays
 * correct if the wall clock changes before the batch is written. You may add seconds to it. */
VARVE_API uint64_t varve_expiry_after(struct varve_db *db, uint64_t seconds);
/* Converts a result of varve_expiry_after to Unix seconds. This is the expiry time that you get
 * when you read the key. */
VARVE_API uint64_t varve_expiry_unix_s(struct varve_db *db, uint64_t expires_at);

/* Latencies since open. */
enum varve_latency {
    VARVE_LATENCY_SYNC,
    VARVE_LATENCY_GROUP, /* a commit group, from append to visibility */
    VARVE_LATENCY_FLUSH,
    VARVE_LATENCY_COMPACTION,
    VARVE_LATENCY_COUNT
};
struct varve_latency_stats {
    uint64_t count, sum_us, p50_us, p95_us, p99_us, p999_us, max_us;
};
VARVE_API void varve_latency_read(struct varve_db *db, enum varve_latency which,
                                  struct varve_latency_stats *ret_stats);

/* For a Prometheus histogram: how many latencies are at most bounds_us[i], for each i. A latency up
 * to 3.2 % above a bound may count as within it. The counts of one call agree with each other, so
 * get the total from the same call, with the bound UINT64_MAX. */
VARVE_API void varve_latency_buckets(struct varve_db *db, enum varve_latency which,
                                     const uint64_t *bounds_us, size_t count,
                                     uint64_t *ret_cumulative);

/*
 * Copies of an open store. `path` is the directory to create; its parent must exist. The copy is
 * made in `path`.partial and renamed when it is complete. If a crash leaves a partial copy, the
 * next copy to the same parent directory deletes it. VARVE_EXISTS: `path` exists. VARVE_LOCKED:
 * another call is creating it. `ret_error` may be NULL.
 */

/* Creates a new store with the current state of `db`; `ret_revision` (may be NULL) receives the
 * revision of that state. Tables are hard-linked, or copied if `path` is on another file system.
 * Writers wait only while the log rotates to a new segment. Open the copy with varve_open; it then
 * has its own history and revisions. VARVE_EXISTS, VARVE_LOCKED, VARVE_NOT_FOUND (no parent),
 * VARVE_READ_ONLY, VARVE_NO_SPACE, VARVE_BUSY, VARVE_OUTCOME_UNKNOWN (the rotation failed),
 * VARVE_CLOSED (see varve_interrupt), VARVE_IO, VARVE_NO_FILES, VARVE_NO_MEMORY. */
VARVE_API VARVE_MUST_CHECK enum varve_status varve_checkpoint(struct varve_db *db, const char *path,
                                                              uint64_t *ret_revision);

struct varve_backup_info {
    uint64_t revision, store_time_ms; /* revision and store time of the backed-up state */
    uint64_t files, bytes;
    uint64_t tables_damaged; /* only set by varve_backup_salvage */
    /* The store's `history` (see varve_stats), or 0 if it had none. Only set by
     * varve_backup_create, varve_backup_salvage and varve_backup_read. */
    uint64_t history;
};

/* Creates a checkpoint, verifies each of its blocks, and adds a list of files with checksums. Fails
 * like varve_checkpoint, and with VARVE_CORRUPT if the store is damaged. */
VARVE_API VARVE_MUST_CHECK enum varve_status varve_backup_create(struct varve_db *db,
                                                                 const char *path,
                                                                 struct varve_backup_info *ret_info,
                                                                 struct varve_error *ret_error);

/* Like varve_backup_create, for a store with damaged tables (`tables_damaged` in its statistics):
 * copies those tables with zeros in place of unreadable parts, omits any whose file cannot be
 * opened, and verifies all other tables. A store restored from this backup is damaged to the same
 * extent. VARVE_CORRUPT: there is damage that was not known before; try again when the statistics
 * show it. */
VARVE_API VARVE_MUST_CHECK enum varve_status
varve_backup_salvage(struct varve_db *db, const char *path, struct varve_backup_info *ret_info,
                     struct varve_error *ret_error);

/* Compares all files with the backup's checksum list, then verifies the store like varve_verify.
 * Changes nothing. VARVE_CORRUPT: not a backup, or an incomplete or damaged one; `ret_error` names
 * the file. VARVE_NOT_FOUND: no such directory. VARVE_LOCKED: it is open as a store.
 * VARVE_UNSUPPORTED: a newer format. VARVE_IO, VARVE_NO_FILES, VARVE_NO_MEMORY. */
VARVE_API VARVE_MUST_CHECK enum varve_status varve_backup_verify(const char *path,
                                                                 struct varve_backup_info *ret_info,
                                                                 struct varve_error *ret_error);

/* Returns a backup's metadata, without reading its data files. Fails like varve_backup_verify. */
VARVE_API VARVE_MUST_CHECK enum varve_status varve_backup_read(const char *path,
                                                               struct varve_backup_info *ret_info,
                                                               struct varve_error *ret_error);

/* Removes a backup. If a crash interrupts this, the remaining files are never mistaken for a
 * backup. Fails like varve_backup_verify, and with VARVE_EXISTS if the directory has files that do
 * not belong to the backup. Those files are kept in `path`.partial. */
VARVE_API VARVE_MUST_CHECK enum varve_status varve_backup_remove(const char *path,
                                                                 struct varve_error *ret_error);

/* Copies a backup to a new store and compares each file with the backup's checksum list.
 * `store_path` must be either a new path or an empty directory, such as a mount point. An
 * interrupted restore leaves a directory that varve_open refuses; restore into it again. Fails like
 * varve_backup_verify, and with VARVE_EXISTS, VARVE_NO_SPACE or VARVE_LOCKED for `store_path`. */
VARVE_API VARVE_MUST_CHECK enum varve_status
varve_backup_restore(const char *backup_path, const char *store_path,
                     struct varve_backup_info *ret_info, struct varve_error *ret_error);

/* Deletes the leftovers of interrupted checkpoints, backups and restores from the directory `dir`.
 * Each checkpoint, backup and restore also does this in the parent directory of its destination.
 * VARVE_NOT_FOUND, VARVE_IO, VARVE_NO_FILES, VARVE_NO_MEMORY. */
VARVE_API VARVE_MUST_CHECK enum varve_status varve_backup_clear(const char *dir,
                                                                uint64_t *ret_count);

struct varve_verify_report {
    uint64_t revision; /* the newest commit */
    uint64_t tables, blocks, entries, table_bytes;
    uint64_t segments, frames;
    uint64_t problems;   /* number of damaged places found */
    uint64_t unfinished; /* torn tails of manifest and log, which the next open truncates */
};
/* Called for each finding, which is borrowed until the call returns. */
typedef void (*varve_verify_fn)(void *context, const struct varve_error *found, bool is_damage);

/* Reads every block and frame of a closed store and changes nothing. `each` may be NULL.
 * VARVE_CORRUPT: the store is damaged; `ret_error` has the first problem. VARVE_NOT_FOUND: no
 * store. VARVE_LOCKED: it is open. Any other failure ends the check without a result. */
VARVE_API VARVE_MUST_CHECK enum varve_status varve_verify(const char *path, varve_verify_fn each,
                                                          void *context,
                                                          struct varve_verify_report *ret_report,
                                                          struct varve_error *ret_error);

/* The version of the library ("1.2.3"), and of the newest format on disk that it supports. */
VARVE_API const char *varve_version(void);
VARVE_API unsigned varve_format_version(void);

#ifdef __cplusplus
}
#endif
#endif
