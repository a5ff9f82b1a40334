/*
 * Implements batches and range deletions. Operations are sent one per line, so that the server can
 * parse them one by one. A put with an absolute expiry time is sent in the format of an exported
 * item, without "op".
 */
#include <stdlib.h>
#include <string.h>

#include "base/text/decimal.h"
#include "client/item_json.h"
#include "client/shard_groups.h"
#include "os/clock.h"
#include "json/base64.h"
#include "json/batch_operation.h"

/* Appends an operation to `body` as one line of JSON, with the members that its type has. */
static enum varve_status write_op(struct buf *body, const struct varve_client_op *op)
{
    const struct operation_type *type = operation_type_of(op->kind);
    /* Only the format of an exported item, which has no "op", can give an absolute expiry time. */
    const bool is_item = (type->members & MEMBER_EXPIRY) && op->attributes.expires_at_ms != 0;
    struct item_writer writer;
    writer_init(&writer, body);
    writer_object_begin(&writer);
    if (!is_item)
        writer_member_text(&writer, "op", type->name);

    if (type->members & MEMBER_KEY)
        item_write_key(&writer, "key", op->key);
    if (type->members & MEMBER_PREFIX)
        item_write_key(&writer, "prefix", op->key);
    if (type->members & MEMBER_BOUNDS) {
        item_write_key(&writer, "start", op->key);
        item_write_key(&writer, "end", op->end);
    }

    if (type->members & MEMBER_VALUE) {
        writer_name(&writer, "value");
        writer_base64(&writer, op->value);
    }
    if (type->members & MEMBER_BY) {
        char by[DIGITS_MAX + 1];
        writer_name(&writer, "by");
        writer_raw(&writer, varve_slice_of(by, digits_write_signed(op->by, by)));
    }
    if (type->members & MEMBER_REVISION)
        writer_member_uint(&writer, "revision", op->revision);

    if ((type->members & MEMBER_MODIFIED) && op->attributes.modified_at_ms != 0)
        writer_member_uint(&writer, "modified_at_ms", op->attributes.modified_at_ms);
    if (is_item)
        writer_expiry(&writer, op->attributes.expires_at_ms);
    else if ((type->members & MEMBER_TTL) && op->ttl_ms != 0)
        writer_member_uint(&writer, "ttl_ms", op->ttl_ms);

    writer_object_end(&writer);
    RETURN_UNLESS_OK(writer_status(&writer));
    return buf_append_byte(body, '\n');
}

/* Copies the value, revision and attributes from each of the `results` to its operation, if that is
 * a get or an add. The values are decoded into `bytes`. VARVE_INVALID: a result is malformed. */
static enum varve_status read_values(struct buf *bytes, json_t *results,
                                     struct varve_client_op *ops, size_t count)
{
    /* Reserve room for all values first, so that earlier ones do not move. */
    size_t size = 0;
    for (size_t i = 0; i < count; i++)
        size += json_string_length(json_object_get(json_array_get(results, i), "value"));
    buf_clear(bytes);
    RETURN_UNLESS_OK(buf_reserve(bytes, size + BASE64_DECODE_SLACK));

    for (size_t i = 0; i < count; i++) {
        const enum operation_result_form form = operation_type_of(ops[i].kind)->result;
        if (form == RESULT_NOTHING)
            continue;
        json_t *result = json_array_get(results, i), *value = json_object_get(result, "value");
        const size_t from = bytes->size;
        if (value != NULL && form == RESULT_TEXT)
            RETURN_UNLESS_OK(buf_append_slice(bytes, tree_slice(value)));
        else if (value != NULL)
            RETURN_UNLESS_OK(base64_decode(tree_slice(value), bytes));
        ops[i].value = varve_slice_of(bytes->data + from, bytes->size - from);
        ops[i].revision = (uint64_t)json_integer_value(json_object_get(result, "revision"));
        if (!item_read_attributes(result, &ops[i].attributes))
            return status_raise(VARVE_INVALID);
    }
    return VARVE_OK;
}

/* Parses the response to a successful batch, and stores the results in `ops`. VARVE_CORRUPT: the
 * response is malformed. */
static enum varve_status read_results(struct varve_client *client, struct varve_client_op *ops,
                                      size_t count)
{
    json_t *response = request_parse_response(client, 0);
    json_t *results = json_object_get(response, "results");
    enum varve_status status = VARVE_CORRUPT;
    if (json_is_array(results) && json_array_size(results) == count)
        status = read_values(&client->bytes, results, ops, count);
    json_decref(response);
    if (status == VARVE_OK)
        return VARVE_OK;
    return request_fail(client, status == VARVE_INVALID ? VARVE_CORRUPT : status,
                        "cannot parse the server's response: %s", varve_status_text(status));
}

/* Copies the current revision of each failed check from the response to `ops`. */
static void read_failed_checks(struct varve_client *client, struct varve_client_op *ops,
                               size_t count)
{
    size_t at = 0;
    json_t *failed = NULL;
    json_t *response = request_parse_response(client, 0);
    json_array_foreach(json_object_get(response, "failed_ops"), at, failed)
    {
        json_int_t index = json_integer_value(json_object_get(failed, "index"));
        json_int_t revision = json_integer_value(json_object_get(failed, "current_revision"));
        if (index < 0 || (size_t)index >= count)
            continue;
        ops[index].failed = true;
        ops[index].revision = (uint64_t)revision;
        client->failure.revision = (uint64_t)revision;
    }
    json_decref(response);
}

enum varve_status varve_client_batch(struct varve_client *client, struct varve_client_op *ops,
                                     size_t count, enum varve_client_sync sync,
                                     uint64_t *ret_revision)
{
    struct request request = {
        .method = "POST",
        .has_body = true,
        .headers = {"Content-Type: application/x-ndjson"},
    };
    buf_clear(&client->body);
    RETURN_UNLESS_OK(target_begin(client, "/kv/batch"));
    for (size_t i = 0; i < count; i++) {
        const struct operation_type *type = operation_type_of(ops[i].kind);
        if (type == NULL)
            return request_fail(client, VARVE_INVALID, "operation %zu has an unknown kind", i);
        /* Without this, the time would be left out, and the touch would remove the expiry. */
        if (ops[i].kind == VARVE_CLIENT_TOUCH && ops[i].attributes.expires_at_ms != 0)
            return request_fail(client, VARVE_INVALID,
                                "operation %zu: a touch takes ttl_ms, not expires_at_ms", i);
        request.writes |= type->writes;
        ops[i].failed = false;
        if (write_op(&client->body, &ops[i]) != VARVE_OK)
            return request_no_memory(client);
    }
    RETURN_UNLESS_OK(target_add_sync(client, sync));

    const enum varve_status status = request_perform(client, &request);
    if (status == VARVE_CONFLICT)
        read_failed_checks(client, ops, count);
    if (status != VARVE_OK)
        return status;
    RETURN_UNLESS_OK(read_results(client, ops, count));
    if (ret_revision != NULL)
        *ret_revision = request.revision;
    return VARVE_OK;
}

/* Moves the operations that belong to the same group as the first one to the front, in their order,
 * and returns their number. `owners` has the group of each slot. `others` is scratch memory for
 * `count` operations. */
static size_t gather_first_group(const uint8_t *owners, struct varve_client_op *ops, size_t count,
                                 struct varve_client_op *others)
{
    const uint8_t owner = owners[slot_of_key(ops[0].key)];
    size_t gathered = 0, other_count = 0;
    for (size_t i = 0; i < count; i++) {
        if (owners[slot_of_key(ops[i].key)] == owner)
            ops[gathered++] = ops[i];
        else
            others[other_count++] = ops[i];
    }
    memcpy(ops + gathered, others, other_count * sizeof *others);
    return gathered;
}

/* Sends the operations that belong to the same group as the first one to that group, as one batch.
 * They move to the front of `ops`, and `*ret_count` receives their number. If the client's map
 * proves to be outdated, divides the operations anew and tries again. `others` is scratch
 * memory. */
static enum varve_status send_first_group(struct varve_client *client, struct varve_client_op *ops,
                                          size_t count, struct varve_client_op *others,
                                          enum varve_client_sync sync, size_t *ret_count)
{
    const uint64_t end_ms = monotonic_ms() + client->timeout_ms;
    for (unsigned hops = 0;; hops++) {
        struct group *group = NULL;
        RETURN_UNLESS_OK(groups_find_owner(client, ops[0].key, &group));

        *ret_count = gather_first_group(client->groups->owners, ops, count, others);
        groups_enter(client, group);
        enum varve_status status = varve_client_batch(client, ops, *ret_count, sync, NULL);
        groups_enter(client, NULL);
        if (!groups_may_try_again(client, &status, group, hops, end_ms))
            return status;
    }
}

enum varve_status varve_client_batch_some(struct varve_client *client, struct varve_client_op *ops,
                                          size_t count, enum varve_client_sync sync,
                                          size_t *ret_count)
{
    *ret_count = count;
    for (size_t i = 0; i < count; i++) {
        const struct operation_type *type = operation_type_of(ops[i].kind);
        if (type != NULL && operation_has_range(type))
            return request_fail(client, VARVE_INVALID,
                                "a range deletion in a batch cannot be sent to a single group");
    }

    /* Send everything as it is, unless the store is known to be sharded and there is something to
     * divide. The error "cross_slot" then reveals a sharded store. */
    if (client->groups == NULL || count < 2) {
        enum varve_status status = varve_client_batch(client, ops, count, sync, NULL);
        if (status == VARVE_OK || !request_failed_with(client, "cross_slot"))
            return status;
    }
    struct varve_client_op *others = calloc(count, sizeof *ops);
    if (others == NULL)
        return request_no_memory(client);
    const enum varve_status status = send_first_group(client, ops, count, others, sync, ret_count);
    free(others);
    return status;
}

enum varve_status varve_client_delete_range(struct varve_client *client,
                                            const struct varve_client_range *range,
                                            enum varve_client_sync sync, uint64_t *ret_revision)
{
    const struct varve_client_range bounds = {range->prefix, range->start, range->end};
    struct request request = {.method = "DELETE", .writes = true, .headers = {"Accept: */*"}};
    if (bounds.prefix.size == 0 && (bounds.start.size == 0 || bounds.end.size == 0))
        return request_fail(client, VARVE_INVALID, "a deletion needs a prefix, or both bounds");

    RETURN_UNLESS_OK(target_begin_range(client, "/kv", &bounds));
    RETURN_UNLESS_OK(target_add_sync(client, sync));
    RETURN_UNLESS_OK(request_perform(client, &request));
    if (ret_revision != NULL)
        *ret_revision = request.revision;
    return VARVE_OK;
}
