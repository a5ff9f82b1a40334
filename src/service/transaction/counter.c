/* An add is a read and a put, so the transaction serializes it like any other. */
#include "service/transaction/counter.h"

#include "base/text/decimal.h"

static bool sum_overflows(int64_t number, int64_t amount)
{
    if (amount > 0)
        return number > INT64_MAX - amount;
    return number < INT64_MIN - amount;
}

/* Parses `text` into *ret_number, and returns whether `amount` can be added to it. */
static enum varve_increment_outcome parse_counter(struct varve_slice text, int64_t amount,
                                                  int64_t *ret_number)
{
    if (!digits_read_signed(text, ret_number))
        return VARVE_INCREMENT_NOT_A_NUMBER;
    return sum_overflows(*ret_number, amount) ? VARVE_INCREMENT_OVERFLOWS : VARVE_INCREMENT_WRITTEN;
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
        ret_sum->outcome = parse_counter(old.data, amount, &ret_sum->number);
        varve_value_release(&old);
    }
    if (ret_sum->outcome != VARVE_INCREMENT_WRITTEN)
        return VARVE_INVALID;

    ret_sum->number += amount;
    if (attributes.expires_at_ms != 0)
        ret_sum->expires_at_ms = varve_expiry_unix_ms(transaction->db, attributes.expires_at_ms);
    const size_t size = digits_write_signed(ret_sum->number, text);
    RETURN_UNLESS_OK(transaction_copy(transaction, varve_slice_of(text, size), &ret_sum->text));
    RETURN_UNLESS_OK(transaction_put(transaction, key, ret_sum->text, attributes));

    struct transaction_write *writes = (void *)transaction->writes.data;
    writes[transaction_write_count(transaction) - 1].is_sum = true;
    return VARVE_OK;
}

enum varve_status transaction_try_increment(struct transaction *transaction, struct varve_slice key,
                                            int64_t amount,
                                            enum varve_increment_outcome *ret_outcome)
{
    struct varve_value old = {0};
    int64_t number = 0;
    *ret_outcome = VARVE_INCREMENT_WRITTEN;

    const enum varve_status status = transaction_read_committed(transaction, key, &old);
    if (status != VARVE_OK)
        return status == VARVE_NOT_FOUND ? VARVE_OK : status;
    *ret_outcome = parse_counter(old.data, amount, &number);
    varve_value_release(&old);
    return VARVE_OK;
}

bool transaction_replaces_values(const struct transaction *transaction,
                                 struct transaction_mark begin, struct transaction_mark end)
{
    const struct transaction_write *writes = (const void *)transaction->writes.data;
    for (size_t i = begin.writes; i < end.writes; i++)
        if (!writes[i].is_sum && !writes[i].is_increment)
            return true;
    return false;
}
