/*
 * service/core/transaction.h: reads and writes that take effect atomically (optimistic concurrency
 * control). Writes are kept in memory until the commit, and reads see them. Every read becomes a
 * condition of the commit. If the commit fails with VARVE_CONFLICT, the transaction can be executed
 * again. This file does not commit anything itself. For one thread at a time.
 */
#ifndef SERVICE_CORE_TRANSACTION_H
#define SERVICE_CORE_TRANSACTION_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include <varve/db.h>

#include "base/buf.h"
#include "base/status.h"

struct transaction {
    struct varve_db *db;
    size_t value_bytes_max;
    bool may_block; /* reads may wait for the disk */
    bool is_own;    /* if true, reads see pending writes and become commit conditions */
    /* The snapshot to read from; NULL: the latest state. Set only while is_own is false. */
    const struct varve_snapshot *snapshot;

    struct buf writes;               /* owned: an array of struct transaction_write, in order */
    struct buf conditions;           /* owned: an array of struct transaction_condition */
    size_t bytes;                    /* size of all written keys and values */
    struct transaction_copy *copies; /* owned */
    size_t copied_bytes;             /* total size of `copies` */
    size_t depends_on; /* lowest index in `writes` that a read has used; the caller resets it */
    struct {
        uint32_t *entries;  /* owned: hash table of 1-based positions in `writes`; 0: empty */
        size_t size, count; /* number of hash slots; number of indexed writes */
    } index;
};

/* A put or a delete. Slices are borrowed until the transaction is cleared. */
struct transaction_write {
    struct varve_slice key, value;
    uint64_t expires_at; /* for varve_batch_put_expiring; 0: never */
    bool is_delete;
};

static inline size_t transaction_write_count(const struct transaction *transaction)
{
    return transaction->writes.size / sizeof(struct transaction_write);
}

/* Above this size, further commands wait for the next transaction. */
#define TRANSACTION_BYTES (1u << 20)

static inline bool transaction_is_full(const struct transaction *transaction)
{
    return transaction->bytes + transaction->copied_bytes > TRANSACTION_BYTES;
}

void transaction_deinit(struct transaction *transaction);
void transaction_clear(struct transaction *transaction);

/* Like varve_get. A value that the transaction itself has written has the revision UINT64_MAX,
 * because it is not committed yet. VARVE_WOULD_BLOCK: the disk is needed and `may_block` is false.
 * Caller frees with varve_value_release. */
MUST_CHECK enum varve_status transaction_read(struct transaction *transaction,
                                              struct varve_slice key,
                                              struct varve_value *ret_value);

/* Reads `key` with transaction_read. Returns VARVE_CONFLICT if its revision is not `revision`. An
 * absent key has revision 0. */
MUST_CHECK enum varve_status transaction_expect(struct transaction *transaction,
                                                struct varve_slice key, uint64_t revision);

/* These functions borrow key and value until the transaction is cleared. `expires_at`: 0 for never.
 * VARVE_TOO_LARGE, VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status transaction_put(struct transaction *transaction,
                                             struct varve_slice key, struct varve_slice value,
                                             uint64_t expires_at);
MUST_CHECK enum varve_status transaction_delete(struct transaction *transaction,
                                                struct varve_slice key);

/* Allocates memory that stays valid until the transaction is cleared. Returns NULL if allocation
 * fails, or if the transaction's total would exceed value_bytes_max plus 32 MiB. */
uint8_t *transaction_allocate(struct transaction *transaction, size_t size);
/* Copies `bytes` into memory from transaction_allocate. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status transaction_copy(struct transaction *transaction,
                                              struct varve_slice bytes,
                                              struct varve_slice *ret_copy);

/* A savepoint: transaction_go_back undoes the reads, writes and allocations after it. */
struct transaction_mark {
    size_t writes, conditions; /* counts */
    size_t bytes, copied_bytes;
};
struct transaction_mark transaction_mark(const struct transaction *transaction);
void transaction_go_back(struct transaction *transaction, struct transaction_mark mark);

/* A read-only transaction calls this instead of committing. Checks that all its reads saw the same
 * state of the store. On VARVE_CONFLICT the transaction must be executed again. Other errors are
 * those of varve_get. */
MUST_CHECK enum varve_status transaction_validate(const struct transaction *transaction);

/* Adds the conditions and writes between two savepoints to an empty batch. Fails like
 * varve_batch_put. */
MUST_CHECK enum varve_status transaction_fill(const struct transaction *transaction,
                                              struct transaction_mark begin,
                                              struct transaction_mark end,
                                              struct varve_batch *batch);

#endif
