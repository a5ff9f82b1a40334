/*
 * service/transaction/transaction.h: a request's reads and writes, which commit atomically. Every
 * protocol reaches the store through a transaction; README.md explains the design. Writes are kept
 * in memory until the commit, and reads see them. In a transaction that writes, every read becomes
 * a condition of the commit (optimistic concurrency control): after VARVE_CONFLICT it can be
 * cleared and executed again. For one thread at a time.
 *
 * Functions that take a key or a range begin with transaction_admit, and fail like it. They also
 * return VARVE_READS_TOO_LARGE beyond WORK_READ_BYTES, and in a sharded store VARVE_MOVED. After
 * that status and after VARVE_PAUSED, the scheduler (scheduler/scheduler.h) says how the request
 * continues.
 */
#ifndef SERVICE_TRANSACTION_TRANSACTION_H
#define SERVICE_TRANSACTION_TRANSACTION_H

#include <stddef.h>
#include <stdint.h>

#include <varve/async.h>
#include <varve/changes.h>
#include <varve/iterator.h>

#include "base/buf.h"
#include "base/status.h"
#include "engine/replica/api.h"
#include "engine/write/commit_turn.h"
#include "service/transaction/hot_keys.h"
#include "service/transaction/read_barrier.h"
#include "service/transaction/transaction_index.h"
#include "service/transaction/upcoming_keys.h"
#include "service/transaction/work_context.h"

/* What the audit log shows of range deletions: a prefix that all deleted keys have, or its first
 * bytes. The bounds themselves stay out of the log, because a key may be a secret, such as the id
 * of a session, and the end of a range is often a key that remains. */
struct deleted_prefix {
    size_t size;
    uint8_t data[64];
};

/* To initialize, zero the struct and set the first four members. */
struct transaction {
    struct varve_db *db;
    struct work *work; /* borrowed: the request that is being executed */
    size_t max_value_bytes;
    bool will_write; /* reads become conditions */

    /* Beyond this much memory, including its commit's, further keys fail with VARVE_NO_MEMORY. It
     * is 0 if there is no limit. */
    size_t memory_bytes_max;

    const struct varve_snapshot *snapshot; /* owned; NULL: reads see the latest state */
    uint64_t revision;                     /* of the last snapshot */
    uint64_t map_revision; /* of the slot map that admitted its first key; 0: none */
    uint64_t read_since;   /* the store's revision before the first read of a writer; or 0 */
    uint64_t instant;      /* its one time (engine/core/fixed_time.h); 0 until that is needed */
    struct buf writes;     /* owned: an array of struct transaction_write */
    struct buf ranges;     /* owned: the index in `writes` of each range deletion, as size_t */
    struct buf conditions; /* owned: an array of struct transaction_condition */
    struct deleted_prefix deleted_prefix; /* of all `ranges`; outlives the borrowed bounds */
    struct transaction_index write_index, condition_index;
    size_t validated;                /* conditions that transaction_seal has evaluated so far */
    bool is_validated;               /* the transaction, not the store, has evaluated them all */
    size_t bytes;                    /* size of all written keys and values */
    size_t increments;               /* number of `writes` that are increments */
    struct transaction_copy *copies; /* owned */
    size_t copied_bytes;             /* total size of `copies` */
    size_t depends_on; /* lowest index in `writes` that a read has used; the caller resets it */
    struct upcoming_keys *upcoming; /* borrowed: set during a loop that reads many keys; or NULL */
    struct varve_batch *batch;      /* owned: filled by transaction_seal */
};

/* A put, a delete, or the deletion of the range from `key` to `value`. */
struct transaction_write {
    struct varve_slice key, value;
    struct varve_attributes attributes; /* of a put, as for varve_batch_put_with */
    bool is_delete, is_range;           /* a range deletion has both */
    bool is_increment;                  /* see transaction_increment */
    bool is_sum;                        /* true if transaction_add computed the value */
    uint32_t batch_number; /* only in a turn's `earlier`: its batch in the turn, from 1 */
    int64_t amount;        /* what an increment adds */
};

/* What the requests share that the commit thread runs again in one turn. Their transactions read
 * the turn's snapshot, and above it the writes of the requests before them. To initialize, zero the
 * struct and set the first two members. transaction_deinit of `earlier` frees it. */
struct transaction_turn {
    struct commit_turn *commit; /* borrowed */
    struct hot_keys *hot_keys;  /* borrowed */
    struct transaction earlier; /* has copies of those writes, and nothing else */
    uint32_t batch_count;       /* of the requests that have written */
    size_t spent;               /* the work of the requests that have ended */
    bool is_full;               /* no further request may run, since `earlier` lacks writes */
};

static inline size_t transaction_write_count(const struct transaction *transaction)
{
    return transaction->writes.size / sizeof(struct transaction_write);
}

static inline size_t transaction_range_count(const struct transaction *transaction)
{
    return transaction->ranges.size / sizeof(size_t);
}

/* Returns the memory that the transaction takes for its writes, conditions, and copies. */
static inline size_t transaction_memory_bytes(const struct transaction *transaction)
{
    return transaction->writes.size + transaction->conditions.size + transaction->copied_bytes;
}

/* Undoes everything, and releases the snapshot. The memory is kept for reuse if it is at most about
 * `kept_bytes`. */
void transaction_clear(struct transaction *transaction, size_t kept_bytes);
void transaction_deinit(struct transaction *transaction);

/* Decides whether the request may touch the keys from `start` to `*end`, or only the key `start` if
 * `end` is NULL, and charges its work. Empty bounds are open. Call it yourself to refuse early, and
 * before you follow keys. VARVE_DENIED: some are outside the token's prefix. VARVE_CANCELLED: the
 * work has been cancelled. */
MUST_CHECK enum varve_status transaction_admit(struct work *work, struct varve_slice start,
                                               const struct varve_slice *end);

/* Time. It stands still in a transaction, from the first call that needs it. */

/* Returns the `expires_at_ms` of a put that is to live for `ttl_ms`. */
uint64_t transaction_expiry_after(struct transaction *transaction, uint64_t ttl_ms);
/* Returns the Unix time with which to compare expiries, in milliseconds. */
uint64_t transaction_time_ms(struct transaction *transaction);
/* Lets the time advance. Call it between two commands that share a transaction. */
static inline void transaction_forget_time(struct transaction *transaction)
{
    transaction->instant = 0;
}

/* Reading */

/* Makes all further reads see the present state, unless there is a snapshot already.
 * VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status transaction_snapshot(struct transaction *transaction);

/* The revision of a value that the transaction itself has written. */
#define TRANSACTION_OWN_REVISION UINT64_MAX

/* Reads `key` like varve_get, but also sees the transaction's own writes. Borrows `key` until the
 * transaction is sealed. VARVE_PAUSED: a barrier is needed; on an event loop also the disk, or a
 * new budget. Caller frees with varve_value_release. */
MUST_CHECK enum varve_status transaction_read(struct transaction *transaction,
                                              struct varve_slice key,
                                              struct varve_value *ret_value);

/* The same with VARVE_GET_NO_VALUE: for a caller that needs only the revision, the attributes or
 * the size. The result needs no release. */
MUST_CHECK enum varve_status transaction_read_metadata(struct transaction *transaction,
                                                       struct varve_slice key,
                                                       struct varve_value *ret_value);

/* Returns VARVE_CONFLICT if the key, which the transaction has just read as absent, may have been
 * written at `revision` or later. On a single server, the read's condition continues that check
 * until the commit. */
MUST_CHECK enum varve_status transaction_check_unwritten(struct transaction *transaction,
                                                         struct varve_slice key, uint64_t revision);

/* Like transaction_read, but does not see the transaction's own writes. */
MUST_CHECK enum varve_status transaction_read_committed(struct transaction *transaction,
                                                        struct varve_slice key,
                                                        struct varve_value *ret_value);

/* Checks that the request may read the range, and creates an iterator over it. Fails like
 * varve_iterator_new, but with VARVE_NO_MEMORY in place of VARVE_BUSY. The iterator does not see
 * the transaction's writes, and may outlive it. Not for an event loop. */
MUST_CHECK enum varve_status transaction_iterate(struct transaction *transaction,
                                                 const struct varve_iterator_options *options,
                                                 struct varve_iterator **ret_iterator);

/* Completes a seek, next or prev of such an iterator, which has returned `status`: in a sharded
 * store, skips the keys of slots that the request does not cover. Returns the iterator's new
 * status. VARVE_BUSY: skipping has used up the budget, and the iterator is paused. VARVE_PAUSED:
 * the key is due to expire, so the request has to begin again after a barrier. */
MUST_CHECK enum varve_status transaction_finish_move(struct varve_db *db, struct work *work,
                                                     struct varve_iterator *iterator, bool reverse,
                                                     enum varve_status status);

/* Admission, for transaction_follow.c. */

/* Checks that the request may read the keys of `interest`. Fails like transaction_admit, and with
 * VARVE_MOVED if the slot map gives them to another group. */
MUST_CHECK enum varve_status transaction_admit_interest(struct transaction *transaction,
                                                        const struct varve_interest *interest);

/* Checks after a read that the slot map has not changed since the keys were admitted. Returns
 * VARVE_MOVED if it has, because the keys may now belong to another group. */
MUST_CHECK enum varve_status transaction_confirm_map(struct transaction *transaction);

/* Writing. Keys and values are borrowed until the transaction is sealed. VARVE_NO_MEMORY.
 * VARVE_DENIED also if the token lacks the scope write. */

/* Adds a put. `attributes` are as for varve_batch_put_with. VARVE_TOO_LARGE. VARVE_PAUSED: the
 * value is too large for an event loop, or the key's cache is overfull. VARVE_NO_SPACE: it still is
 * after the wait. */
MUST_CHECK enum varve_status transaction_put(struct transaction *transaction,
                                             struct varve_slice key, struct varve_slice value,
                                             struct varve_attributes attributes);
MUST_CHECK enum varve_status transaction_delete(struct transaction *transaction,
                                                struct varve_slice key);

/* Adds an increment: a put whose value each node of a cluster computes when it applies the commit,
 * as varve_batch_make_increment describes. It reads nothing here, so it cannot conflict. The
 * transaction must not read or write `key` otherwise. An absent key gets the expiry `if_absent_ms`.
 * Fails like transaction_put. */
MUST_CHECK enum varve_status transaction_increment(struct transaction *transaction,
                                                   struct varve_slice key, int64_t amount,
                                                   uint64_t if_absent_ms);

/* Adds the deletion of the keys from `start` to `end` (exclusive). An empty bound is open;
 * otherwise `start` must be less than `end`. VARVE_TOO_LARGE: the transaction has
 * VARVE_BATCH_RANGES_MAX ranges already. */
MUST_CHECK enum varve_status transaction_delete_range(struct transaction *transaction,
                                                      struct varve_slice start,
                                                      struct varve_slice end);
MUST_CHECK enum varve_status transaction_delete_prefix(struct transaction *transaction,
                                                       struct varve_slice prefix);

/* Adds a condition on the state before the transaction, as varve_batch_check does. */
MUST_CHECK enum varve_status transaction_require(struct transaction *transaction,
                                                 const struct varve_check *check);
/* Requires that `key` has `revision`; 0 stands for an absent key. */
MUST_CHECK enum varve_status transaction_require_revision(struct transaction *transaction,
                                                          struct varve_slice key,
                                                          uint64_t revision);
/* Returns whether one of the conditions stands for a read. */
bool transaction_has_read(const struct transaction *transaction);
/* Returns whether the store found, at a commit that ended with VARVE_CONFLICT, that a key has
 * changed since the transaction read it. */
bool transaction_has_stale_read(const struct transaction *transaction);
/* Returns whether the condition `index` held, and the revision that its key had. Call it after
 * VARVE_CONFLICT. Conditions are numbered in the order in which they were added, including those of
 * reads. */
bool transaction_condition_held(const struct transaction *transaction, size_t index,
                                uint64_t *ret_revision);

/* Allocates memory that lives until the transaction is cleared. VARVE_NO_MEMORY, also if the
 * transaction's total would exceed max_value_bytes plus 32 MiB. VARVE_PAUSED: it is too much to
 * fill on an event loop. */
MUST_CHECK enum varve_status transaction_allocate(struct transaction *transaction, size_t size,
                                                  uint8_t **ret_memory);
/* Copies `bytes` into memory from transaction_allocate, and fails like that. */
MUST_CHECK enum varve_status transaction_copy(struct transaction *transaction,
                                              struct varve_slice bytes,
                                              struct varve_slice *ret_copy);

/* A savepoint. */
struct transaction_mark {
    size_t writes, conditions, increments; /* counts */
    size_t bytes, copied_bytes;
};
struct transaction_mark transaction_mark(const struct transaction *transaction);
/* Rolls back to a savepoint: undoes the reads, writes and allocations that came after `mark`. */
void transaction_go_back(struct transaction *transaction, struct transaction_mark mark);

/* Committing */

/* Reserves the shared resources that the commit will take: memory, and range tombstones. Fails like
 * work_reserve. transaction_seal does this too; it is public for a caller that can no longer pause
 * by then. */
MUST_CHECK enum varve_status transaction_reserve(struct transaction *transaction);

/*
 * Ends the execution, and releases the snapshot. If there are writes, fills `batch` for
 * transaction_submit, and fails like transaction_reserve or varve_batch_put. Otherwise there is
 * nothing to commit, so it evaluates the conditions on one snapshot: VARVE_CONFLICT, or a failure
 * of transaction_read. After VARVE_PAUSED, call it again in a new step.
 */
MUST_CHECK enum varve_status transaction_seal(struct transaction *transaction);

/* Ends a rerun that has written and is sealed. Evaluates its client's conditions, which its batch
 * does not have, and shows its writes to the later requests of the turn. After a failure, the batch
 * must not be committed: VARVE_CONFLICT, or a failure of transaction_read. */
MUST_CHECK enum varve_status transaction_join_turn(struct transaction *transaction);

/* Returns whether one of the reads since a savepoint has been of a hot key. */
bool transaction_has_read_hot_key(const struct transaction *transaction, struct hot_keys *hot_keys,
                                  struct transaction_mark since);

/* Checks that all reads of a transaction without writes saw one state of the store. It is for a
 * transaction that several requests have shared on an event loop. VARVE_CONFLICT: they did not, or
 * only a read from the disk could tell. */
MUST_CHECK enum varve_status transaction_validate_reads(struct transaction *transaction);

/* Puts the conditions and writes between two savepoints into `*batch`, which is emptied first, or
 * created if it is NULL. With it, a transaction can be committed in parts. */
MUST_CHECK enum varve_status transaction_fill(const struct transaction *transaction,
                                              struct transaction_mark begin,
                                              struct transaction_mark end,
                                              struct varve_batch **batch);

/*
 * Submits writes to a store that is no replica: a list on an event loop, one write elsewhere. Each
 * is delivered to its receiver exactly once; a write without a receiver is finished when the call
 * returns. On an event loop a write may come back with VARVE_WOULD_BLOCK, because its conditions
 * need the disk. The scheduler then has a worker submit it again.
 */
void transaction_submit(struct varve_db *db, struct varve_write_request *list,
                        enum work_place place);

/* Seals the transaction, submits it and waits for the result. Not for an event loop. `ret_revision`
 * may be NULL. */
MUST_CHECK enum varve_status transaction_commit(struct transaction *transaction,
                                                enum varve_sync sync, uint64_t *ret_revision);

#endif
