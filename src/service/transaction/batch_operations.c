/* A batch's checks of revisions are the first conditions of its transaction, and the conditions of
 * its reads follow. So after a conflict, the n-th condition belongs to the n-th such check. */
#include "service/transaction/batch_operations.h"

#include "base/slice.h"
#include "base/text/decimal.h"
#include "service/transaction/counter.h"
#include "service/transaction/replica_rules.h"
#include "json/merge_patch.h"

#define COPY_SLACK_BYTES (1u << 20) /* for the bookkeeping of copies, and the sums of adds */
#define MERGE_COST_PER_BYTE 4u /* merging a byte of JSON takes about as long as copying this many */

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

const char *operation_refusal_text(enum operation_refusal refusal)
{
    static const char *const texts[] = {
        [OPERATION_NOT_A_NUMBER] = "the key's value is not a decimal integer",
        [OPERATION_OVERFLOWS] = "the sum would overflow",
        [OPERATION_NOT_JSON] = "the key's value is not JSON, has a duplicate field name, or is "
                               "nested too deeply",
        [OPERATION_VALUE_TOO_LARGE] = "the patched value would exceed max_value_bytes",
        [OPERATION_BATCH_TOO_LARGE] = "the values that the batch touches or patches exceed "
                                      "max_value_bytes plus 1 MiB",
    };
    return texts[refusal];
}

enum operation_refusal operation_refusal_of_add(enum varve_increment_outcome outcome)
{
    if (outcome == VARVE_INCREMENT_WRITTEN)
        return OPERATION_ALLOWED;
    return outcome == VARVE_INCREMENT_OVERFLOWS ? OPERATION_OVERFLOWS : OPERATION_NOT_A_NUMBER;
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

/* Reads the value that `op` is going to write again. If the key is absent, marks `op` as failed and
 * returns VARVE_CONFLICT. */
static enum varve_status read_existing(struct transaction *transaction, struct varve_client_op *op,
                                       struct varve_value *ret_value)
{
    const enum varve_status status = transaction_read(transaction, op->key, ret_value);
    if (status != VARVE_NOT_FOUND)
        return status;
    op->failed = true;
    op->revision = 0;
    return status_raise(VARVE_CONFLICT);
}

/* Puts a copy of `value`, which comes from the store and not from the request's body. */
static enum varve_status put_copy(struct transaction *transaction, struct varve_slice key,
                                  struct varve_slice value, struct varve_attributes attributes,
                                  struct operation_result *result)
{
    /* A commit has room for the request's body and for one value of the largest size. */
    if (transaction->copied_bytes + value.size > transaction->max_value_bytes + COPY_SLACK_BYTES) {
        result->refusal = OPERATION_BATCH_TOO_LARGE;
        return status_raise(VARVE_TOO_LARGE);
    }

    struct varve_slice copy = {0};
    RETURN_UNLESS_OK(transaction_copy(transaction, value, &copy));
    return transaction_put(transaction, key, copy, attributes);
}

/* Gives the key another expiry time, by writing its value again. Fails like read_existing. */
static enum varve_status execute_touch(struct transaction *transaction, struct varve_client_op *op,
                                       uint64_t expires_at_ms, struct operation_result *result)
{
    [[gnu::cleanup(varve_value_release)]] struct varve_value old = {0};
    RETURN_UNLESS_OK(read_existing(transaction, op, &old));

    /* Copy the value, because the original would pin a memtable while the commit may be waiting for
     * its flush. */
    struct varve_attributes attributes = old.attributes;
    attributes.expires_at_ms = expires_at_ms;
    return put_copy(transaction, op->key, old.data, attributes, result);
}

/* Charges the request for a merge. Returns VARVE_PAUSED if the merge is too long for an event loop,
 * or has to wait for its memory. */
static enum varve_status admit_merge(struct work *work, struct varve_slice target,
                                     struct varve_slice patch)
{
    const size_t bytes = target.size + patch.size;
    if (work->place == WORK_ON_LOOP && bytes > LIMIT_INLINE_JSON_BYTES)
        return work_pause(work, RETRY_LONG_WORK);
    work_charge(work, bytes * MERGE_COST_PER_BYTE);
    return work_reserve_bytes(work, RESOURCE_COMMITS, merge_patch_memory_bytes(target, patch));
}

/* Writes the key's value again with the patch applied, and with the same expiry. Fails like
 * read_existing. */
static enum varve_status execute_patch(struct transaction *transaction, struct varve_client_op *op,
                                       struct operation_result *result)
{
    [[gnu::cleanup(varve_value_release)]] struct varve_value old = {0};
    RETURN_UNLESS_OK(read_existing(transaction, op, &old));
    RETURN_UNLESS_OK(admit_merge(transaction->work, old.data, op->value));

    [[gnu::cleanup(buf_deinit)]] struct buf merged = {0};
    const enum varve_status status = merge_patch_apply(old.data, op->value, &merged);
    if (status == VARVE_INVALID)
        result->refusal = OPERATION_NOT_JSON;
    RETURN_UNLESS_OK(status);
    if (merged.size > transaction->max_value_bytes) {
        result->refusal = OPERATION_VALUE_TOO_LARGE;
        return status_raise(VARVE_TOO_LARGE);
    }

    const struct varve_attributes attributes = {.expires_at_ms = old.same_expiry};
    return put_copy(transaction, op->key, buf_slice(&merged), attributes, result);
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
    case VARVE_CLIENT_PATCH:
        return execute_patch(transaction, op, ret_result);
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
