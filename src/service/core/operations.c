/* The checks of a batch are the first conditions of its transaction, and the conditions of its
 * reads follow. So after a conflict, the n-th condition belongs to the n-th check. */
#include "service/core/operations.h"

enum varve_status operations_begin(struct transaction *transaction, struct varve_client_op *ops,
                                   size_t count, struct batch_traits traits)
{
    struct routing *routing = &transaction->work->routing;
    enum varve_status status = VARVE_OK;

    /* A sharded store sees all keys first, to tell a wrong group from keys of several slots. */
    for (size_t i = 0; status == VARVE_OK && routing->placement != NULL && i < count; i++) {
        if (operation_type_of(ops[i].kind)->members & MEMBER_KEY)
            status = routing_note_key(routing, ops[i].key);
    }

    if (status == VARVE_OK && traits.reads)
        status = transaction_snapshot(transaction);
    transaction->will_write = traits.writes;

    for (size_t i = 0; status == VARVE_OK && i < count; i++) {
        ops[i].failed = false;
        if (ops[i].kind == VARVE_CLIENT_CHECK)
            status = transaction_require_revision(transaction, ops[i].key, ops[i].revision);
    }
    return status;
}

static enum varve_status add(struct transaction *transaction, const struct varve_client_op *op,
                             uint64_t if_absent_ms, struct operation_result *result)
{
    struct transaction_sum sum;
    enum varve_status status = transaction_add(transaction, op->key, op->by, if_absent_ms, &sum);
    if (sum.refusal == SUM_OVERFLOWS)
        result->refusal = "the sum would overflow";
    else if (sum.refusal == SUM_NOT_A_NUMBER)
        result->refusal = "the key's value is not a decimal integer";

    result->value.data = sum.text;
    result->value.revision = TRANSACTION_OWN_REVISION;
    result->value.attributes.expires_at_ms = sum.expires_at_ms;
    return status;
}

enum varve_status operation_execute(struct transaction *transaction, struct varve_client_op *op,
                                    uint64_t expires_at_ms, struct operation_result *ret_result)
{
    enum varve_status status = VARVE_OK;
    *ret_result = (struct operation_result){0};
    switch (op->kind) {
    case VARVE_CLIENT_PUT:
        return transaction_put(transaction, op->key, op->value,
                               (struct varve_attributes){.expires_at_ms = expires_at_ms});
    case VARVE_CLIENT_DELETE:
        return transaction_delete(transaction, op->key);
    case VARVE_CLIENT_GET:
        status = transaction_read(transaction, op->key, &ret_result->value);
        return status == VARVE_NOT_FOUND ? VARVE_OK : status;
    case VARVE_CLIENT_CHECK:
        return VARVE_OK; /* operations_begin has made it a condition */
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
        return add(transaction, op, expires_at_ms, ret_result);
    }
    return status_raise(VARVE_INVALID);
}

bool operations_mark_failed(const struct transaction *transaction, struct varve_client_op *ops,
                            size_t count)
{
    bool has_failed = false;
    for (size_t i = 0, condition = 0; i < count; i++) {
        uint64_t revision = 0;
        if (ops[i].kind != VARVE_CLIENT_CHECK ||
            transaction_condition_held(transaction, condition++, &revision))
            continue;
        ops[i].failed = has_failed = true;
        ops[i].revision = revision;
    }
    return has_failed;
}
