/*
 * service/transaction/batch_operations.h: executes the operations of a batch
 * (json/batch_operation.h) in a transaction. The HTTP port uses it, and so does varve when it opens
 * a directory. For one thread at a time.
 */
#ifndef SERVICE_TRANSACTION_BATCH_OPERATIONS_H
#define SERVICE_TRANSACTION_BATCH_OPERATIONS_H

#include <stddef.h>

#include "service/transaction/transaction.h"
#include "json/batch_operation.h"

/* The adds of a batch that are executed with transaction_increment. */
struct batch_increments {
    size_t count;
    size_t ops[VARVE_BATCH_INCREMENTS_MAX]; /* their indexes among the operations, in order */
};

/* Chooses the adds whose sums can be left to the nodes of a cluster: those whose key no other
 * operation reads or writes. A check of a revision is not a read. Chooses none on a single server,
 * if the cluster's format doesn't allow it, or if the batch has more than
 * VARVE_BATCH_INCREMENTS_MAX adds. */
void operations_choose_increments(const struct transaction *transaction,
                                  const struct varve_client_op *ops, size_t count,
                                  struct batch_increments *ret_increments);

/* Begins an attempt in an empty transaction: takes the snapshot if the batch reads, and makes its
 * checks the first conditions. Fails like transaction_snapshot and transaction_require. */
MUST_CHECK enum varve_status operations_begin(struct transaction *transaction,
                                              struct varve_client_op *ops, size_t count,
                                              struct batch_traits traits);

/* Why the stored value doesn't allow an operation. */
enum operation_refusal {
    OPERATION_ALLOWED,
    /* The status of these is VARVE_INVALID. */
    OPERATION_NOT_A_NUMBER,
    OPERATION_OVERFLOWS,
    OPERATION_NOT_JSON,
    /* The status of these is VARVE_TOO_LARGE. */
    OPERATION_VALUE_TOO_LARGE,
    OPERATION_BATCH_TOO_LARGE,
};

/* Returns a static message for the client, or NULL for OPERATION_ALLOWED. */
const char *operation_refusal_text(enum operation_refusal refusal);

struct operation_result {
    /* If the operation's type has a result. Its revision is 0 if the key is absent, and
     * TRANSACTION_OWN_REVISION if the batch has written it. The caller releases it in any case. */
    struct varve_value value;
    enum operation_refusal refusal;
};

/* The `refusal` of an add with this outcome. */
enum operation_refusal operation_refusal_of_add(enum varve_increment_outcome outcome);

/* Executes one operation of a batch in the transaction. `expires_at_ms` is the expiry that results
 * from the operation's time to live or expiry time. The value of a patch must have passed
 * document_check. VARVE_INVALID: the operation is malformed, or see `refusal`. Otherwise fails like
 * the functions of the transaction. */
MUST_CHECK enum varve_status operation_execute(struct transaction *transaction,
                                               struct varve_client_op *op, uint64_t expires_at_ms,
                                               struct operation_result *ret_result);

/* Finds the cause of a VARVE_CONFLICT: sets `failed` and the key's current revision in each
 * operation whose condition does not hold. Returns false if there is none. Then another commit has
 * changed a key that the batch has read, and the batch can be executed again. */
bool operations_mark_failed(const struct transaction *transaction, struct varve_client_op *ops,
                            size_t count);

#endif
