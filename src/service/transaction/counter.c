/* An add is a read and a put, so the transaction serializes it like any other. */
#include "service/transaction/counter.h"

#include "base/text/decimal.h"

static bool sum_overflows(int64_t number, int64_t amount)
{
    if (amount > 0)
        return number > INT64_MAX - amount;
    return number < INT64_MIN - amount;
}

enum varve_status transaction_add(struct transaction *transaction, struct varve_slice key,
                                  int64_t amount, uint64_t if_absent_ms,
                                  struct transaction_sum *ret_sum)
{
    struct varve_attributes attributes = {.expires_at_ms = if_absent_ms};
    struct varve_value old = {0};
    char text[DIGITS_MAX + 1];
    *ret_sum = (struct transaction_sum){.outcome = VARVE_INCREMENT_WRITTEN};

    const enum varve_status status = transaction_read(transaction, key, &old);
    if (status != VARVE_OK && status != VARVE_NOT_FOUND)
        return status;
    if (status == VARVE_OK) {
        attributes.expires_at_ms = old.same_expiry;
        if (!digits_read_signed(old.data, &ret_sum->number))
            ret_sum->outcome = VARVE_INCREMENT_NOT_A_NUMBER;
        else if (sum_overflows(ret_sum->number, amount))
            ret_sum->outcome = VARVE_INCREMENT_OVERFLOWS;
        varve_value_release(&old);
    }
    if (ret_sum->outcome != VARVE_INCREMENT_WRITTEN)
        return VARVE_INVALID;

    ret_sum->number += amount;
    if (attributes.expires_at_ms != 0)
        ret_sum->expires_at_ms = varve_expiry_unix_ms(transaction->db, attributes.expires_at_ms);
    const size_t size = digits_write_signed(ret_sum->number, text);
    RETURN_UNLESS_OK(transaction_copy(transaction, varve_slice_of(text, size), &ret_sum->text));
    return transaction_put(transaction, key, ret_sum->text, attributes);
}

enum varve_status transaction_seal_increment(struct transaction *transaction,
                                             struct varve_slice key, int64_t amount,
                                             uint64_t if_absent_ms)
{
    /* Seal a put without a value, and turn that into an increment. The nodes read no more for an
     * increment than for one condition, which is too little to be charged. */
    const struct varve_attributes attributes = {.expires_at_ms = if_absent_ms};
    RETURN_UNLESS_OK(transaction_put(transaction, key, (struct varve_slice){0}, attributes));
    RETURN_UNLESS_OK(transaction_seal(transaction));
    varve_batch_make_increment(transaction->batch, amount);
    return VARVE_OK;
}
