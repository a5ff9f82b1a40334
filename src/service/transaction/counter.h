/*
 * service/transaction/counter.h: adds to a counter in a transaction. A counter is a key whose value
 * is a decimal integer. For one thread at a time.
 */
#ifndef SERVICE_TRANSACTION_COUNTER_H
#define SERVICE_TRANSACTION_COUNTER_H

#include <stdint.h>

#include "service/transaction/transaction.h"

struct transaction_sum {
    enum varve_increment_outcome outcome;
    int64_t number;
    struct varve_slice text; /* the new value; valid until the transaction is cleared */
    uint64_t expires_at_ms;  /* as a read shows it */
};
/* Adds `amount` to the decimal value of `key`, which keeps its expiry. An absent key counts as 0,
 * and gets the expiry `if_absent_ms`. Fails like transaction_read. VARVE_INVALID: the value is not
 * a number, or the sum would overflow; `ret_sum->outcome` says which. */
MUST_CHECK enum varve_status transaction_add(struct transaction *transaction,
                                             struct varve_slice key, int64_t amount,
                                             uint64_t if_absent_ms,
                                             struct transaction_sum *ret_sum);

/* Finds out what an increment of the committed value of `key` would result in, without writing.
 * Fails like transaction_read_committed. */
MUST_CHECK enum varve_status transaction_try_increment(struct transaction *transaction,
                                                       struct varve_slice key, int64_t amount,
                                                       enum varve_increment_outcome *ret_outcome);

/* Returns whether one of the writes between two savepoints does more than add to a counter. Only
 * such a write can undo another one. */
bool transaction_replaces_values(const struct transaction *transaction,
                                 struct transaction_mark begin, struct transaction_mark end);

#endif
