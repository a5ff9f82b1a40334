/* Commands on keys and their expiry times. */
#include "service/resp/handlers.h"

#include <string.h>

#include "base/minmax.h"

/* Finds out whether the key at argument `at` exists. */
static enum varve_status look_up(struct call *call, size_t at, bool *ret_found)
{
    struct varve_value value = {0};
    enum varve_status status =
        transaction_read_metadata(call->transaction, call_argument(call, at), &value);
    *ret_found = status == VARVE_OK;
    return status == VARVE_NOT_FOUND ? VARVE_OK : status;
}

/* Calls `each` for all keys, and replies with the number that it has counted. */
static enum varve_status count_keys(struct call *call, call_key_fn *each)
{
    RETURN_UNLESS_OK(call_each_key(call, 1, each));
    reply_integer(call->reply, (int64_t)call->session->progress.count);
    return VARVE_OK;
}

static enum varve_status delete_present(struct call *call, size_t at)
{
    bool found = false;
    RETURN_UNLESS_OK(look_up(call, at, &found));
    if (!found)
        return VARVE_OK;
    call->session->progress.count++;
    return transaction_delete(call->transaction, call_argument(call, at));
}

enum varve_status key_del(struct call *call)
{
    return count_keys(call, delete_present);
}

/* DELETE of the line protocol, which succeeds even if the key does not exist. */
enum varve_status key_delete(struct call *call)
{
    reply_ok(call->reply);
    return transaction_delete(call->transaction, call_argument(call, 1));
}

static enum varve_status count_present(struct call *call, size_t at)
{
    bool found = false;
    enum varve_status status = look_up(call, at, &found);
    call->session->progress.count += found;
    return status;
}

enum varve_status key_exists(struct call *call)
{
    return count_keys(call, count_present);
}

enum varve_status key_type(struct call *call)
{
    bool found = false;
    RETURN_UNLESS_OK(look_up(call, 1, &found));
    reply_simple(call->reply, found ? "string" : "none");
    return VARVE_OK;
}

/* FLUSHDB and FLUSHALL: deletes the keys that the client can see. Those are the keys with its
 * token's prefix, or all keys if it has none. */
enum varve_status key_flushdb(struct call *call)
{
    if (call->count > 2 ||
        (call->count == 2 && !call_is(call, 1, "sync") && !call_is(call, 1, "async")))
        return call_refuse_syntax(call);
    reply_ok(call->reply);
    return transaction_delete_prefix(call->transaction, access_prefix(&call->session->access));
}

/* Expiry times. */

/* Serves TTL, PTTL, EXPIRETIME and PEXPIRETIME: replies with the key's remaining time or its time
 * of expiry, as `unit` says. Seconds are rounded to the nearest. */
static enum varve_status reply_ttl(struct call *call, enum command_time unit)
{
    const uint64_t now_ms = transaction_time_ms(call->transaction);
    struct varve_value value = {0};
    const enum varve_status status =
        transaction_read_metadata(call->transaction, call_argument(call, 1), &value);
    if (status != VARVE_OK && status != VARVE_NOT_FOUND)
        return status;

    uint64_t ms = min_u64(value.attributes.expires_at_ms, INT64_MAX);
    if (unit == COMMAND_SECONDS || unit == COMMAND_MILLISECONDS)
        ms = left_of(ms, now_ms);
    const uint64_t time = unit == COMMAND_SECONDS || unit == COMMAND_AT_S ? (ms + 500) / 1000 : ms;

    /* As in Redis, -2 stands for an absent key, and -1 for one that never expires. */
    if (status == VARVE_NOT_FOUND)
        reply_integer(call->reply, -2);
    else
        reply_integer(call->reply, value.attributes.expires_at_ms == 0 ? -1 : (int64_t)time);
    return VARVE_OK;
}

enum varve_status key_ttl(struct call *call)
{
    return reply_ttl(call, COMMAND_SECONDS);
}

enum varve_status key_pttl(struct call *call)
{
    return reply_ttl(call, COMMAND_MILLISECONDS);
}

enum varve_status key_expiretime(struct call *call)
{
    return reply_ttl(call, COMMAND_AT_S);
}

enum varve_status key_pexpiretime(struct call *call)
{
    return reply_ttl(call, COMMAND_AT_MS);
}

/*
 * Rewrites the key with a new expiry time, or deletes it if that time has passed. Replies with the
 * integer 1 and releases `value`.
 */
static enum varve_status rewrite_expiry(struct call *call, struct varve_value *value,
                                        const struct command_expiry *expiry)
{
    enum varve_status status = call_put_back(call, call_argument(call, 1), value, expiry);
    varve_value_release(value);
    reply_integer(call->reply, 1);
    return status;
}

enum expire_condition { EXPIRE_NX = 1, EXPIRE_XX = 2, EXPIRE_GT = 4, EXPIRE_LT = 8 };

/* Parses the options NX, XX, GT and LT of EXPIRE into a mask of enum expire_condition. Returns
 * false if it has replied with an error. */
static bool read_conditions(struct call *call, unsigned *ret_conditions)
{
    static const char *const names[] = {"nx", "xx", "gt", "lt"}; /* bit 0 to bit 3 */
    for (size_t at = 3; at < call->count; at++) {
        size_t i = 0;
        while (i < ARRAY_COUNT(names) && !call_is(call, at, names[i]))
            i++;
        if (i == ARRAY_COUNT(names)) {
            struct varve_slice word = call_argument(call, at);
            reply_error(call->reply, "ERR Unsupported option %.*s", (int)min_u64(word.size, 64),
                        (const char *)word.data);
            return false;
        }
        *ret_conditions |= 1u << i;
    }

    const char *conflict = NULL;
    if ((*ret_conditions & EXPIRE_NX) != 0 && *ret_conditions != EXPIRE_NX)
        conflict = "ERR NX and XX, GT or LT options at the same time are not compatible";
    else if ((*ret_conditions & EXPIRE_GT) != 0 && (*ret_conditions & EXPIRE_LT) != 0)
        conflict = "ERR GT and LT options at the same time are not compatible";
    if (conflict != NULL)
        (void)call_refuse(call, conflict);
    return conflict == NULL;
}

/* Returns whether the options of EXPIRE allow changing the expiry from `old_ms` to `new_ms`. An
 * `old_ms` of 0 means none, which for GT and LT is later than any time. */
static bool conditions_hold(unsigned conditions, uint64_t old_ms, uint64_t new_ms)
{
    return ((conditions & EXPIRE_NX) == 0 || old_ms == 0) &&
           ((conditions & EXPIRE_XX) == 0 || old_ms != 0) &&
           ((conditions & EXPIRE_GT) == 0 || (old_ms != 0 && new_ms > old_ms)) &&
           ((conditions & EXPIRE_LT) == 0 || old_ms == 0 || new_ms < old_ms);
}

/* Serves EXPIRE and its variants: `name` key time [NX | XX | GT | LT]. Replies with 1 if it has set
 * the expiry, and with 0 if the key is absent or an option forbids it. */
static enum varve_status expire(struct call *call, enum command_time unit, const char *name)
{
    int64_t number = 0;
    struct command_expiry expiry = {0};
    unsigned conditions = 0;
    struct varve_value value = {0};
    if (!call_integer(call, 2, &number))
        return call_refuse_integer(call);
    if (!read_conditions(call, &conditions))
        return VARVE_OK;
    if (!call_expiry(call, unit, number, &expiry)) {
        reply_error(call->reply, "ERR invalid expire time in '%s' command", name);
        return VARVE_OK;
    }

    /* The expiry is stored with the value, so the value has to be read and written again. */
    enum varve_status status = transaction_read(call->transaction, call_argument(call, 1), &value);
    if (status != VARVE_OK && status != VARVE_NOT_FOUND)
        return status;
    uint64_t new_ms = expiry.is_past ? 0 : varve_expiry_unix_ms(call->db, expiry.at);
    if (status == VARVE_OK && conditions_hold(conditions, value.attributes.expires_at_ms, new_ms))
        return rewrite_expiry(call, &value, &expiry);
    varve_value_release(&value);
    reply_integer(call->reply, 0);
    return VARVE_OK;
}

enum varve_status key_expire(struct call *call)
{
    return expire(call, COMMAND_SECONDS, "expire");
}

enum varve_status key_pexpire(struct call *call)
{
    return expire(call, COMMAND_MILLISECONDS, "pexpire");
}

enum varve_status key_expireat(struct call *call)
{
    return expire(call, COMMAND_AT_S, "expireat");
}

enum varve_status key_pexpireat(struct call *call)
{
    return expire(call, COMMAND_AT_MS, "pexpireat");
}

/* PERSIST key: removes its expiry. Replies with 1 if it had one, and otherwise with 0. */
enum varve_status key_persist(struct call *call)
{
    static const struct command_expiry never = {0};
    struct varve_value value = {0};
    enum varve_status status = transaction_read(call->transaction, call_argument(call, 1), &value);
    if (status == VARVE_OK && value.attributes.expires_at_ms > 0)
        return rewrite_expiry(call, &value, &never);
    varve_value_release(&value);
    if (status != VARVE_OK && status != VARVE_NOT_FOUND)
        return status;
    reply_integer(call->reply, 0);
    return VARVE_OK;
}
