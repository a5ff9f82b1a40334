/*
 * engine/replica/api.h: a store that follows a replicated log (state machine replication:
 * Schneider, 1990). Every replica applies the same entries in the same order, and so has the same
 * keys, values, revisions and expiries, whatever its disk, clock, settings and compactions do. The
 * log itself is the caller's; src/cluster/README.md describes varved's.
 *
 * A replica opens only after options_allow_replica, in the recovery mode tail or strict. It never
 * skips revisions by itself or changes its history, and refuses all writes but varve_apply with
 * VARVE_READ_ONLY. Reads and conditions go by the time of its position. The time of
 * varve_expiry_after_ms counts from when its batch is applied, and varve_expiry_unix_ms assumes
 * that this is now. Its checkpoints and backups are plain stores; varve_replica_copy makes a
 * replica. Thread safe, except where noted.
 *
 * This interface is internal: libvarve does not export it.
 */
#ifndef ENGINE_REPLICA_API_H
#define ENGINE_REPLICA_API_H

#include <varve/db.h>

#include "base/status.h"
#include "engine/write/increment_result.h"
#include "format/replica_state.h"

/* Turns a store that was opened after options_allow_replica into a replica, durably, with its data
 * and its history. Nobody may write meanwhile. Does nothing if it is one. VARVE_INVALID without
 * that option; otherwise fails like varve_flush. */
MUST_CHECK enum varve_status varve_replica_begin(struct varve_db *db);

/* Turns the closed replica in `path` into a plain store with a new history, whose revisions are far
 * above those of the log. Fails like varve_open, and with VARVE_INVALID if it is no replica. */
MUST_CHECK enum varve_status varve_replica_leave(const char *path, struct varve_error *ret_error);

/* Like varve_backup_create, but the copy is a replica too, with the same history, revisions and
 * position. `earlier_path` is NULL, or a copy that this `db` has made. The tables in that one are
 * not read again, unless it has been removed. VARVE_INVALID: the store is not a replica. */
MUST_CHECK enum varve_status varve_replica_copy(struct varve_db *db, const char *path,
                                                const char *earlier_path,
                                                struct varve_error *ret_error);

/* Returns the last applied position, and the last one that survives a power cut; either may be
 * NULL. False: the store is not a replica. Never waits for the disk. */
bool varve_replica_position(struct varve_db *db, struct varve_position *ret_applied,
                            struct varve_position *ret_synced);

/* Makes the applied position durable. The store still counts as idle. Entries can be applied
 * meanwhile. Fails like varve_apply. */
MUST_CHECK enum varve_status varve_replica_sync(struct varve_db *db);

/* The disk space that further entries may take. It includes what the store frees on demand, and
 * excludes what it needs to flush its memtables and to keep deletes possible. 0 while it refuses
 * puts. May wait for the disk. */
uint64_t varve_replica_headroom_bytes(struct varve_db *db);
/* How much of the flushed WAL the store may keep for subscribers at present: changes_keep_bytes, or
 * less on a disk with little room. May wait for the disk. */
uint64_t varve_replica_kept_bytes_max(struct varve_db *db);
/* Starts to remove garbage as on a full disk. Call it every second or so while there is too little
 * room. Fails like varve_flush. */
MUST_CHECK enum varve_status varve_replica_reclaim(struct varve_db *db);

/* Raises the store's format version permanently, like db_raise_format. A new replica starts with
 * the oldest version that this build writes, so that an older build can still open it and fetch its
 * checkpoints. Returns VARVE_UNSUPPORTED if this build does not know `format`. */
MUST_CHECK enum varve_status varve_replica_raise_format(struct varve_db *db, unsigned format);

/* The node's clock, for new entries: store time that runs by uptime alone from the stored log time,
 * and that varve_apply raises to each entry's time. Also compares it with the wall clock, so call
 * it only while the node knows the time. The new entry carries both the result and
 * `*ret_clock_offset_ms`. */
uint64_t varve_replica_clock_ms(struct varve_db *db, int64_t *ret_clock_offset_ms);
/* The expiry of a key that expires just now by that clock, for varve_expiry_unix_ms. */
uint64_t varve_replica_expiry_now(struct varve_db *db);
/* Sets that clock, also back: the log may have resumed at an earlier time than it shows. Log time
 * does not change. */
void varve_replica_set_clock(struct varve_db *db, uint64_t time_ms);

/* What the store time may be now, for a node that does not know it yet. */
struct varve_time_estimates {
    uint64_t by_uptime_ms;     /* if no time has passed while the store was closed */
    uint64_t by_wall_clock_ms; /* log time, plus what the wall clock says has passed since */
};
struct varve_time_estimates varve_replica_estimate_time(struct varve_db *db);

/*
 * The replica metadata: a few bytes that are replicated beside the keys, and say which keys belong
 * here. The store does not interpret them. Every batch names the revision of the replica metadata
 * for which it was made, and is applied only while the store has that replica metadata. Checkpoints
 * and backups keep it.
 */

/* The revision of the replica metadata; 0: there is none. If it is the same before and after a
 * read, the read has seen a state with that replica metadata. */
uint64_t varve_metadata_revision(struct varve_db *db);
/* NULL: there is none. Later reads see at least its revision. Never waits for the disk. The caller
 * frees it with varve_metadata_release, which accepts NULL. */
const struct varve_metadata *varve_metadata_acquire(struct varve_db *db);
void varve_metadata_release(const struct varve_metadata *metadata);

/* Durably replaces the replica metadata of a plain store that is being restored. Nobody may write
 * meanwhile, and the new one is read only after the store is opened again. Fails like varve_flush,
 * and with VARVE_INVALID for a replica or a size that varve_batch_set_metadata refuses. */
MUST_CHECK enum varve_status varve_metadata_restore(struct varve_db *db, struct varve_slice bytes);

/* Names the replica metadata for which the batch is made. An empty batch is for a store without
 * one. */
void varve_batch_require_metadata(struct varve_batch *batch, uint64_t revision);

struct varve_metadata_change {
    struct varve_slice bytes; /* copied; 1 to VARVE_METADATA_BYTES_MAX */
    uint64_t above;           /* the commit's revision exceeds this one; below 2^52 */
    /* Open subscribers, and positions before this commit, get VARVE_HISTORY_CHANGED. */
    bool begins_epoch;
};
/* Makes the batch replace the replica metadata. It must get neither operations nor checks. Its
 * commit is durable when it has been applied, and wakes all subscribers and watches. VARVE_INVALID,
 * VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status
varve_batch_set_metadata(struct varve_batch *batch,
                         const struct varve_metadata_change *metadata_change);

/*
 * Turns the batch's last operation, which must be a put, into an increment. When the batch is
 * applied, the put's value is replaced by the key's decimal value plus `amount`, and the key keeps
 * its expiry. An absent key counts as 0, and gets the put's expiry. If the addition is impossible,
 * the whole batch gets VARVE_CONFLICT. The increment ignores the batch's earlier writes of the
 * key, and no later operation may write it. Only a
 * replica takes such a batch.
 *
 * Returns VARVE_TOO_LARGE if the batch already has VARVE_BATCH_INCREMENTS_MAX increments, or
 * VARVE_NO_MEMORY.
 */
MUST_CHECK enum varve_status varve_batch_make_increment(struct varve_batch *batch, int64_t amount);

/* Returns whether a batch may have other operations or checks next to an increment. That takes a
 * call of varve_replica_raise_format with format 4 or later since the store was opened. */
bool varve_replica_can_mix_increments(struct varve_db *db);

/* Returns the result of increment number `index`, after the batch was applied with VARVE_OK or
 * rejected with VARVE_CONFLICT. All increments have a result, even if a condition failed. */
struct varve_increment_result varve_batch_increment_result(const struct varve_batch *batch,
                                                           size_t index);

/* A batch with its conditions, as it travels in an entry. */
struct varve_proposal {
    struct varve_slice bytes; /* borrowed until the batch changes or is freed */
    size_t unpacked_bytes;    /* their size before they were compressed */
    uint32_t shortest_ttl_ms; /* of its puts; UINT32_MAX if none expires sooner */
    bool has_puts, has_increments;
    bool ends_entry;   /* no batch may follow it in its entry */
    bool begins_entry; /* no batch may precede it there */
};

/* Checks the batch against this node's limits, converts its expiries, and encodes and compresses
 * it. Never waits for the disk. VARVE_INVALID (no operations, or an increment that is not a put or
 * that a later operation replaces), VARVE_UNSUPPORTED (see varve_replica_can_mix_increments),
 * VARVE_TOO_LARGE, VARVE_BUSY (the list of range tombstones is full), VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status varve_batch_encode(struct varve_db *db, struct varve_batch *batch,
                                                struct varve_proposal *ret_proposal);

/* Replaces the content of `batch` by a copy of `bytes`, which are not trusted. No setting affects
 * the result. VARVE_CORRUPT, VARVE_UNSUPPORTED, VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status varve_batch_decode(struct varve_batch *batch,
                                                struct varve_slice bytes);

/* Makes varve_batch_check_held and varve_batch_increment_result say of `batch` what they say of
 * `applied`, its decoded copy. */
void varve_batch_copy_results(struct varve_batch *batch, const struct varve_batch *applied);

struct varve_applied {
    struct varve_batch *batch; /* from varve_batch_decode; borrowed during the call */
    /* Result: VARVE_OK, VARVE_CONFLICT, or VARVE_MOVED for other replica metadata. */
    enum varve_status status;
    uint64_t revision; /* result: 0 unless it is accepted */
};

/*
 * Applies one entry: validates the conditions of its batches in order, and writes the accepted ones
 * as one frame, without a sync. Each gets the next revision. `count` may be 0. For one thread at a
 * time; it may wait for the disk and for write stalls.
 *
 * The caller fills `position` but for `running_hash`; its `time_ms` and `clock_offset_ms` are the
 * entry's, or 0 if that has none. Their difference is the wall-clock time of the entry's commits.
 * On success `position` is the store's new position.
 *
 * After a failure nothing is applied. VARVE_NO_SPACE, VARVE_NO_MEMORY, VARVE_NO_FILES and
 * VARVE_BUSY may pass: call it again with the same arguments. VARVE_CANCELLED: see varve_interrupt.
 * After any other failure the replica cannot follow; VARVE_INVALID: the version is not the next
 * one, or a batch is not at the beginning or end of the entry as its proposal says.
 */
MUST_CHECK enum varve_status varve_apply(struct varve_db *db, struct varve_position *position,
                                         struct varve_applied *batches, size_t count);

#endif
