/*
 * Commands on values. If the new value depends on the old one, reading the old value adds a
 * condition to the commit. If another client changes the key first, the commit fails and the
 * handler is called again.
 */
#include "service/resp/handlers.h"

#include <string.h>

#include "base/minmax.h"
#include "base/slice.h"
#include "service/transaction/counter.h"

static const struct command_expiry never = {0};

/* Replies with the value of the key at argument `at`, or with null if it is absent. */
static enum varve_status reply_value_of(struct call *call, size_t at)
{
    struct varve_value value = {0};
    enum varve_status status = transaction_read(call->transaction, call_argument(call, at), &value);
    if (status == VARVE_NOT_FOUND) {
        reply_null(call->reply);
        return VARVE_OK;
    }
    if (status == VARVE_OK)
        status = call_reply_value(call, value.data);
    varve_value_release(&value);
    return status;
}

enum varve_status string_get(struct call *call)
{
    return reply_value_of(call, 1);
}

/* SET */

struct set_options {
    bool if_absent, if_present, return_old_value, keeps_ttl, has_expiry;
    struct command_expiry expiry;
};

/* Returns whether argument `at` is EX, PX, EXAT or PXAT. If so, `ret_unit` is its time unit. */
static bool find_unit(const struct call *call, size_t at, enum command_time *ret_unit)
{
    static const char *const names[] = {[COMMAND_SECONDS] = "ex",
                                        [COMMAND_MILLISECONDS] = "px",
                                        [COMMAND_AT_S] = "exat",
                                        [COMMAND_AT_MS] = "pxat"};
    for (size_t i = 0; i < ARRAY_COUNT(names); i++) {
        *ret_unit = (enum command_time)i;
        if (call_is(call, at, names[i]))
            return true;
    }
    return false;
}

/* Parses argument `at` as a positive time in `unit`. `name` is the command, for the message.
 * Returns false if it has replied with an error. */
static bool read_expiry(struct call *call, size_t at, enum command_time unit, const char *name,
                        struct command_expiry *ret_expiry)
{
    int64_t number = 0;
    if (!call_integer(call, at, &number)) {
        (void)call_refuse_integer(call);
        return false;
    }
    if (number > 0 && call_expiry(call, unit, number, ret_expiry))
        return true;
    reply_error(call->reply, "ERR invalid expire time in '%s' command", name);
    return false;
}

/* Parses the options of SET: NX or XX, GET, and KEEPTTL or an expiry. Returns false if it has
 * replied with an error. */
static bool read_set_options(struct call *call, struct set_options *options)
{
    for (size_t at = 3; at < call->count; at++) {
        enum command_time unit = COMMAND_SECONDS;
        if (call_is(call, at, "nx"))
            options->if_absent = true;
        else if (call_is(call, at, "xx"))
            options->if_present = true;
        else if (call_is(call, at, "get"))
            options->return_old_value = true;
        else if (call_is(call, at, "keepttl"))
            options->keeps_ttl = true;
        else if (!options->has_expiry && at + 1 < call->count && find_unit(call, at, &unit)) {
            options->has_expiry = true;
            at++;
            if (!read_expiry(call, at, unit, "set", &options->expiry))
                return false;
        } else {
            (void)call_refuse_syntax(call);
            return false;
        }
    }
    if ((options->if_absent && options->if_present) ||
        (options->keeps_ttl && options->has_expiry)) {
        (void)call_refuse_syntax(call);
        return false;
    }
    return true;
}

/* Serves a SET that depends on the key's present state, because of NX, XX, GET or KEEPTTL. Replies
 * with null if NX or XX prevents the write. */
static enum varve_status set_after_read(struct call *call, struct set_options *options)
{
    struct varve_slice key = call_argument(call, 1);
    struct varve_value old = {0};
    enum varve_status status;
    if (options->return_old_value)
        status = transaction_read(call->transaction, key, &old);
    else
        status = transaction_read_metadata(call->transaction, key, &old);
    if (status != VARVE_OK && status != VARVE_NOT_FOUND)
        return status;
    bool is_present = status == VARVE_OK;
    bool writes = is_present ? !options->if_absent : !options->if_present;

    /* With GET the reply is the old value, whether or not the new one is written. */
    status = VARVE_OK;
    if (options->return_old_value && is_present)
        status = call_reply_value(call, old.data);
    else if (options->return_old_value || !writes)
        reply_null(call->reply);
    else
        reply_ok(call->reply);

    if (options->keeps_ttl)
        options->expiry.at = old.same_expiry;
    varve_value_release(&old);
    if (status != VARVE_OK || !writes)
        return status;
    return call_put(call, key, call_argument(call, 2), &options->expiry);
}

enum varve_status string_set(struct call *call)
{
    struct set_options options = {0};
    if (call->count > 3 && !read_set_options(call, &options))
        return VARVE_OK;
    if (options.if_absent || options.if_present || options.return_old_value || options.keeps_ttl)
        return set_after_read(call, &options);
    reply_ok(call->reply);
    return call_put(call, call_argument(call, 1), call_argument(call, 2), &options.expiry);
}

enum varve_status string_setnx(struct call *call)
{
    struct varve_slice key = call_argument(call, 1);
    struct varve_value old = {0};
    enum varve_status status = transaction_read_metadata(call->transaction, key, &old);
    if (status != VARVE_OK && status != VARVE_NOT_FOUND)
        return status;
    reply_integer(call->reply, status == VARVE_NOT_FOUND);
    if (status == VARVE_OK) /* the key exists */
        return VARVE_OK;
    return call_put(call, key, call_argument(call, 2), &never);
}

static enum varve_status set_expiring(struct call *call, enum command_time unit, const char *name)
{
    struct command_expiry expiry = {0};
    if (!read_expiry(call, 2, unit, name, &expiry))
        return VARVE_OK;
    reply_ok(call->reply);
    return call_put(call, call_argument(call, 1), call_argument(call, 3), &expiry);
}

enum varve_status string_setex(struct call *call)
{
    return set_expiring(call, COMMAND_SECONDS, "setex");
}

enum varve_status string_psetex(struct call *call)
{
    return set_expiring(call, COMMAND_MILLISECONDS, "psetex");
}

enum varve_status string_getset(struct call *call)
{
    struct set_options options = {.return_old_value = true};
    return set_after_read(call, &options);
}

/* GETDEL key: replies with its value, or null, and deletes it. */
enum varve_status string_getdel(struct call *call)
{
    struct varve_value old = {0};
    enum varve_status status = transaction_read(call->transaction, call_argument(call, 1), &old);
    if (status == VARVE_NOT_FOUND) {
        reply_null(call->reply);
        return VARVE_OK;
    }
    if (status != VARVE_OK)
        return status;

    status = call_reply_value(call, old.data);
    varve_value_release(&old);
    if (status != VARVE_OK)
        return status;
    return transaction_delete(call->transaction, call_argument(call, 1));
}

/* GETEX key [PERSIST | EX seconds | PX milliseconds | EXAT time | PXAT time]: replies with its
 * value, or null, and changes its expiry if an option says so. */
enum varve_status string_getex(struct call *call)
{
    struct command_expiry expiry = {0};
    enum command_time unit = COMMAND_SECONDS;
    struct varve_value value = {0};

    bool persists = call->count == 3 && call_is(call, 2, "persist");
    if (call->count > 4 || (call->count == 3 && !persists) ||
        (call->count == 4 && !find_unit(call, 2, &unit)))
        return call_refuse_syntax(call);
    if (call->count == 4 && !read_expiry(call, 3, unit, "getex", &expiry))
        return VARVE_OK;

    enum varve_status status = transaction_read(call->transaction, call_argument(call, 1), &value);
    if (status == VARVE_NOT_FOUND) {
        reply_null(call->reply);
        return VARVE_OK;
    }
    if (status != VARVE_OK)
        return status;

    /* The expiry is stored with the value, so a new one writes the value again. */
    bool writes = call->count > 2 && (!persists || value.attributes.expires_at_ms > 0);
    status = call_reply_value(call, value.data);
    if (writes && status == VARVE_OK)
        status = call_put_back(call, call_argument(call, 1), &value, &expiry);
    varve_value_release(&value);
    return status;
}

/* Commands with several keys. */

static enum varve_status reply_element(struct call *call, size_t at)
{
    if (at == 1)
        reply_array(call->reply, call->count - 1);
    return reply_value_of(call, at);
}

enum varve_status string_mget(struct call *call)
{
    return call_each_key(call, 1, reply_element);
}

static enum varve_status put_pair(struct call *call, size_t at)
{
    return call_put(call, call_argument(call, at), call_argument(call, at + 1), &never);
}

static enum varve_status refuse_odd(struct call *call, const char *name)
{
    reply_error(call->reply, "ERR wrong number of arguments for '%s' command", name);
    return VARVE_OK;
}

enum varve_status string_mset(struct call *call)
{
    if (call->count % 2 == 0)
        return refuse_odd(call, "mset");
    RETURN_UNLESS_OK(call_each_key(call, 2, put_pair));
    reply_ok(call->reply);
    return VARVE_OK;
}

/* Counts the key at argument `at` if it is absent. Otherwise returns VARVE_EXISTS. */
static enum varve_status expect_absent(struct call *call, size_t at)
{
    struct varve_value old = {0};
    enum varve_status status =
        transaction_read_metadata(call->transaction, call_argument(call, at), &old);
    if (status != VARVE_NOT_FOUND)
        return status == VARVE_OK ? VARVE_EXISTS : status;
    call->session->progress.count++;
    return VARVE_OK;
}

/* MSETNX key value...: sets all keys and replies with 1, or sets none and replies with 0 if one of
 * them exists. */
enum varve_status string_msetnx(struct call *call)
{
    if (call->count % 2 == 0)
        return refuse_odd(call, "msetnx");

    /* `progress.count` is the number of keys found absent. An earlier step may have checked all. */
    enum varve_status status = VARVE_OK;
    if (call->session->progress.count != call->count / 2)
        status = call_each_key(call, 2, expect_absent);
    if (status == VARVE_OK)
        status = call_each_key(call, 2, put_pair);
    if (status != VARVE_OK && status != VARVE_EXISTS)
        return status;
    reply_integer(call->reply, status == VARVE_OK);
    return VARVE_OK;
}

/* Commands that depend on the old value. */

/* Reads the command's key. If it is absent, `*value` stays zeroed, which is an empty value. */
static enum varve_status read_or_empty(struct call *call, struct varve_value *value)
{
    enum varve_status status = transaction_read(call->transaction, call_argument(call, 1), value);
    return status == VARVE_NOT_FOUND ? VARVE_OK : status;
}

enum varve_status string_strlen(struct call *call)
{
    struct varve_value value = {0};
    enum varve_status status =
        transaction_read_metadata(call->transaction, call_argument(call, 1), &value);
    if (status != VARVE_OK && status != VARVE_NOT_FOUND)
        return status;
    reply_integer(call->reply, (int64_t)value.value_bytes);
    return VARVE_OK;
}

/* Converts a position in a value of `size` bytes to an offset. Negative positions count from the
 * end. */
static size_t offset_of_position(int64_t position, size_t size)
{
    if (position < 0)
        position = position < -(int64_t)size ? 0 : position + (int64_t)size;
    return min_u64((uint64_t)position, size);
}

/* GETRANGE key first last: replies with that part of the value. Negative positions count from the
 * end, and an absent key counts as empty. */
enum varve_status string_getrange(struct call *call)
{
    int64_t first = 0, last = 0;
    struct varve_value value = {0};
    if (!call_integer(call, 2, &first) || !call_integer(call, 3, &last))
        return call_refuse_integer(call);
    RETURN_UNLESS_OK(read_or_empty(call, &value));

    const size_t size = value.data.size, begin = offset_of_position(first, size);
    /* The byte at `last` is included. If it lies before the value, the part is empty. */
    size_t end = last < -(int64_t)size ? 0 : min_u64(offset_of_position(last, size) + 1, size);

    struct varve_slice part = {0};
    if (begin < end)
        part = varve_slice_of(value.data.data + begin, end - begin);
    const enum varve_status status = call_reply_value(call, part);
    varve_value_release(&value);
    return status;
}

/* SETRANGE key offset part: overwrites the value from that offset on, and replies with its new
 * length. An absent key counts as empty. The key keeps its expiry. */
enum varve_status string_setrange(struct call *call)
{
    struct varve_slice part = call_argument(call, 3);
    int64_t at = 0;
    struct varve_value old = {0};
    if (!call_integer(call, 2, &at))
        return call_refuse_integer(call);
    if (at < 0)
        return call_refuse(call, "ERR offset is out of range");
    if (part.size > 0 && (uint64_t)at + part.size > call->transaction->max_value_bytes)
        return call_refuse(call, "ERR string exceeds maximum allowed size (max_value_bytes)");

    RETURN_UNLESS_OK(read_or_empty(call, &old));

    if (part.size == 0) { /* as in Redis, this changes nothing and creates no key */
        reply_integer(call->reply, (int64_t)old.data.size);
        varve_value_release(&old);
        return VARVE_OK;
    }

    /* A gap between the old value and the offset is filled with zeros. */
    const struct command_expiry expiry = {.at = old.same_expiry};
    const size_t size = max_u64(old.data.size, (size_t)at + part.size);
    uint8_t *text = NULL;
    const enum varve_status status = transaction_allocate(call->transaction, size, &text);
    if (status == VARVE_OK) {
        memset(text, 0, size);
        slice_copy(text, old.data);
        slice_copy(text + at, part);
    }
    reply_integer(call->reply, (int64_t)size);
    varve_value_release(&old);
    if (status != VARVE_OK)
        return status;
    return call_put(call, call_argument(call, 1), varve_slice_of(text, size), &expiry);
}

/* APPEND key text: appends to the value, and replies with its new length. An absent key counts as
 * empty. The key keeps its expiry. */
enum varve_status string_append(struct call *call)
{
    struct varve_slice more = call_argument(call, 2);
    struct varve_value old = {0};
    RETURN_UNLESS_OK(read_or_empty(call, &old));
    size_t size = old.data.size;

    /* Refuse before the copy is made. An EXEC continues after this error and frees the copy, so no
     * limit would keep it from copying the largest value again and again. */
    if (size + more.size > call->transaction->max_value_bytes) {
        varve_value_release(&old);
        return VARVE_TOO_LARGE;
    }

    struct command_expiry expiry = {.at = old.same_expiry};
    uint8_t *text = NULL;
    const enum varve_status status =
        transaction_allocate(call->transaction, size + more.size, &text);
    if (status == VARVE_OK) {
        slice_copy(text, old.data);
        slice_copy(text + size, more);
    }
    varve_value_release(&old);
    if (status != VARVE_OK)
        return status;
    reply_integer(call->reply, (int64_t)(size + more.size));
    return call_put(call, call_argument(call, 1), varve_slice_of(text, size + more.size), &expiry);
}

void string_reply_sum(struct call *call, enum varve_increment_outcome outcome, int64_t number)
{
    if (outcome == VARVE_INCREMENT_NOT_A_NUMBER)
        (void)call_refuse_integer(call);
    else if (outcome == VARVE_INCREMENT_OVERFLOWS)
        (void)call_refuse(call, "ERR increment or decrement would overflow");
    else
        reply_integer(call->reply, number);
}

/* Serves INCR and its variants: adds `amount` to the key, and replies with the sum. With
 * `seals_increment` it only prepares the write, and commands_end_increment replies. */
static enum varve_status add_to_counter(struct call *call, int64_t amount)
{
    const struct varve_slice key = call_argument(call, 1);
    if (call->seals_increment) {
        RETURN_UNLESS_OK(transaction_increment(call->transaction, key, amount, 0));
        return transaction_seal(call->transaction);
    }

    struct transaction_sum sum;
    const enum varve_status status = transaction_add(call->transaction, key, amount, 0, &sum);
    if (status != VARVE_OK && sum.outcome == VARVE_INCREMENT_WRITTEN) /* not the number's fault */
        return status;
    string_reply_sum(call, sum.outcome, sum.number);
    return VARVE_OK;
}

enum varve_status string_incr(struct call *call)
{
    return add_to_counter(call, 1);
}

enum varve_status string_decr(struct call *call)
{
    return add_to_counter(call, -1);
}

enum varve_status string_incrby(struct call *call)
{
    int64_t amount = 0;
    if (!call_integer(call, 2, &amount))
        return call_refuse_integer(call);
    return add_to_counter(call, amount);
}

enum varve_status string_decrby(struct call *call)
{
    int64_t amount = 0;
    if (!call_integer(call, 2, &amount))
        return call_refuse_integer(call);
    if (amount == INT64_MIN)
        return call_refuse(call, "ERR decrement would overflow");
    return add_to_counter(call, -amount);
}
