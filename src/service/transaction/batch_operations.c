/* A batch's checks of revisions are the first conditions of its transaction, and the conditions of
 * its reads follow. So after a conflict, the n-th condition belongs to the n-th such check. */
#include "service/transaction/batch_operations.h"

#include "base/slice.h"
#include "base/text/decimal.h"
#include "service/transaction/counter.h"
#include "service/transaction/replica_rules.h"

#define COPY_SLACK_BYTES (1u << 20) /* for the bookkeeping of copies, and the sums of adds */

/* Returns whether the operation reads or writes the value of `key`. */
static bool uses_value(const struct varve_client_op *op, struct varve_slice key)
{
    if (op->kind == VARVE_CLIENT_DELETE_PREFIX)
        return slice_begins(key, op->key);
    if (op->kind == VARVE_CLIENT_DELETE_RANGE)
        return varve_slice_compare(op->key, key) <= 0 && varve_slice_compare(key, op->end) < 0;
    return op->kind != VARVE_CLIENT_CHECK && varve_slice_compare(op->key, key) == 0;
}

static bool is_only_use_of_key(const struct varve_client_op *ops, size_t count, size_t index)
{
    for (size_t i = 0; i < count; i++) {
        if (i != index && uses_value(&ops[i], ops[index].key))
            return false;
    }
    return true;
}

void operations_choose_increments(const struct transaction *transaction,
                                  const struct varve_client_op *ops, size_t count,
                                  struct batch_increments *ret_increments)
{
    /* The nodes write a sum regardless of max_value_bytes, so any sum with its sign must fit. */
    ret_increments->count = 0;
    if (!replica_rules_allow_increments(transaction->db, count) ||
        transaction->max_value_bytes < DIGITS_MAX)
        return;

    /* Counting first keeps the comparisons below linear in the size of the batch. */
    size_t adds = 0;
    for (size_t i = 0; i < count; i++)
        adds += ops[i].kind == VARVE_CLIENT_ADD;
    if (adds > VARVE_BATCH_INCREMENTS_MAX)
        return;

    for (size_t i = 0; i < count; i++) {
        if (ops[i].kind == VARVE_CLIENT_ADD && is_only_use_of_key(ops, count, i))
            ret_increments->ops[ret_increments->count++] = i;
    }
}

enum varve_status operations_begin(struct transaction *transaction, struct varve_client_op *ops,
                                   size_t count, struct batch_traits traits)
{
    struct routing *routing = &transaction->work->routing;
    transaction->will_write = traits.writes;

    /* In a sharded store, first check that all keys are in one slot. Otherwise the order of the
     * keys would decide whether the batch is refused for that, or for being at the wrong group. */
    for (size_t i = 0; routing->placement != NULL && i < count; i++) {
        if (!operation_has_range(operation_type_of(ops[i].kind)))
            RETURN_UNLESS_OK(routing_note_key(routing, ops[i].key));
    }

    if (traits.reads)
        RETURN_UNLESS_OK(transaction_snapshot(transaction));

    for (size_t i = 0; i < count; i++) {
        ops[i].failed = false;
        if (ops[i].kind == VARVE_CLIENT_CHECK)
            RETURN_UNLESS_OK(
                transaction_require_revision(transaction, ops[i].key, ops[i].revision));
    }
    return VARVE_OK;
}

const char *operation_refusal_of_add(enum varve_increment_outcome outcome)
{
    if (outcome == VARVE_INCREMENT_WRITTEN)
        return NULL;
    return outcome == VARVE_INCREMENT_OVERFLOWS ? "the sum would overflow"
                                                : "the key's value is not a decimal integer";
}

static enum varve_status execute_add(struct transaction *transaction,
                                     const struct varve_client_op *op, uint64_t if_absent_ms,
                                     struct operation_result *result)
{
    struct transaction_sum sum;
    enum varve_status status = transaction_add(transaction, op->key, op->by, if_absent_ms, &sum);
    result->refusal = operation_refusal_of_add(sum.outcome);
    result->value.data = sum.text;
    result->value.revision = TRANSACTION_OWN_REVISION;
    result->value.attributes.expires_at_ms = sum.expires_at_ms;
    return status;
}

/* Gives the key another expiry time, by writing its value again. VARVE_CONFLICT: the key is absent,
 * and `op` is marked as failed. */
static enum varve_status execute_touch(struct transaction *transaction, struct varve_client_op *op,
                                       uint64_t expires_at_ms, struct operation_result *result)
{
    struct varve_value old = {0};
    enum varve_status status = transaction_read(transaction, op->key, &old);
    if (status == VARVE_NOT_FOUND) {
        op->failed = true;
        op->revision = 0;
        return status_raise(VARVE_CONFLICT);
    }
    if (status != VARVE_OK)
        return status;

    /* A commit has room for the request's body and for one value of the largest size. */
    if (transaction->copied_bytes + old.data.size >
        transaction->max_value_bytes + COPY_SLACK_BYTES) {
        result->refusal = "the values that the batch touches exceed max_value_bytes plus 1 MiB";
        status = status_raise(VARVE_TOO_LARGE);
    }

    /* Copy the value, because the original would pin a memtable while the commit may be waiting for
     * its flush. */
    struct varve_slice copy = {0};
    struct varve_attributes attributes = old.attributes;
    attributes.expires_at_ms = expires_at_ms;
    if (status == VARVE_OK)
        status = transaction_copy(transaction, old.data, &copy);
    varve_value_release(&old);
    if (status != VARVE_OK)
        return status;
    return transaction_put(transaction, op->key, copy, attributes);
}

/* Checks that the key's committed value equals `op->value`. VARVE_CONFLICT: it does not, and `op`
 * is marked as failed. This check is a read. So if the key gets a new revision before the commit,
 * as a lock does by its renewal, the batch is executed again and compares again. */
static enum varve_status execute_check_value(struct transaction *transaction,
                                             struct varve_client_op *op)
{
    struct varve_value found = {0};
    const enum varve_status status = transaction_read_committed(transaction, op->key, &found);
    if (status != VARVE_OK && status != VARVE_NOT_FOUND)
        return status;

    op->failed = status == VARVE_NOT_FOUND || varve_slice_compare(found.data, op->value) != 0;
    op->revision = found.revision;
    varve_value_release(&found);
    if (op->failed)
        return status_raise(VARVE_CONFLICT);
    return VARVE_OK;
}

enum varve_status operation_execute(struct transaction *transaction, struct varve_client_op *op,
                                    uint64_t expires_at_ms, struct operation_result *ret_result)
{
    enum varve_status status = VARVE_OK;
    *ret_result = (struct operation_result){0};
    switch (op->kind) {
    case VARVE_CLIENT_PUT:
        return transaction_put(
            transaction, op->key, op->value,
            (struct varve_attributes){.expires_at_ms = expires_at_ms,
                                      .modified_at_ms = op->attributes.modified_at_ms});
    case VARVE_CLIENT_DELETE:
        return transaction_delete(transaction, op->key);
    case VARVE_CLIENT_GET:
        status = transaction_read(transaction, op->key, &ret_result->value);
        return status == VARVE_NOT_FOUND ? VARVE_OK : status; /* the result has revision 0 */
    case VARVE_CLIENT_CHECK:
        return VARVE_OK; /* operations_begin has made it a condition */
    case VARVE_CLIENT_CHECK_VALUE:
        return execute_check_value(transaction, op);
    /* The transaction takes an empty bound as open, but in a batch it is a mistake. */
    case VARVE_CLIENT_DELETE_RANGE:
        if (op->key.size == 0 || varve_slice_compare(op->key, op->end) >= 0)
            break;
        return transaction_delete_range(transaction, op->key, op->end);
    case VARVE_CLIENT_DELETE_PREFIX:
        if (op->key.size == 0)
            break;
        return transaction_delete_prefix(transaction, op->key);
    case VARVE_CLIENT_ADD:
        return execute_add(transaction, op, expires_at_ms, ret_result);
    case VARVE_CLIENT_TOUCH:
        if (op->attributes.expires_at_ms != 0) /* only a put takes a point in time */
            break;
        return execute_touch(transaction, op, expires_at_ms, ret_result);
    }
    return status_raise(VARVE_INVALID);
}

bool operations_mark_failed(const struct transaction *transaction, struct varve_client_op *ops,
                            size_t count)
{
    /* An operation that failed by itself has ended the attempt before any check was evaluated. */
    for (size_t i = 0; i < count; i++) {
        if (ops[i].failed)
            return true;
    }

    /* The checks are the first conditions of the transaction, in the same order. */
    bool has_failed = false;
    for (size_t i = 0, condition = 0; i < count; i++) {
        if (ops[i].kind != VARVE_CLIENT_CHECK)
            continue;
        uint64_t revision = 0;
        if (!transaction_condition_held(transaction, condition, &revision)) {
            ops[i].failed = has_failed = true;
            ops[i].revision = revision;
        }
        condition++;
    }
    return has_failed;
}
