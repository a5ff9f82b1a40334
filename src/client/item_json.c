/*
 * An item's encoded fields are decoded into one buffer. Its memory is reserved first, so it never
 * moves.
 */
#include "client/item_json.h"

#include <stdio.h>

#include <varve/options.h>

#include "base/slice.h"
#include "base/text/utf8.h"
#include "json/base64.h"

#define NAME_BYTES 16u
#define NUMBER_END 9007199254740992.0 /* 2^53; revisions stay below it */

static struct varve_slice text_of(json_t *object, const char *name)
{
    return tree_slice(json_object_get(object, name));
}

bool item_read_number(json_t *object, const char *name, uint64_t *ret_number)
{
    json_t *member = json_object_get(object, name);
    double number = json_number_value(member);
    if (member == NULL)
        return true;
    if (!json_is_number(member) || !(number >= 0 && number < NUMBER_END) ||
        (double)(uint64_t)number != number)
        return false;
    *ret_number = (uint64_t)number;
    return true;
}

bool item_read_attributes(json_t *object, struct varve_attributes *ret_attributes)
{
    uint64_t expires_at_s = 0;
    *ret_attributes = (struct varve_attributes){0};
    if (!item_read_number(object, "modified_at_ms", &ret_attributes->modified_at_ms) ||
        !item_read_number(object, "expires_at", &expires_at_s) ||
        !item_read_number(object, "expires_at_ms", &ret_attributes->expires_at_ms))
        return false;

    /* An item has "expires_at_ms" only if its "expires_at" is rounded. */
    if (ret_attributes->expires_at_ms == 0)
        ret_attributes->expires_at_ms = expires_at_s * 1000;
    return true;
}

/* The members of an item, before key and value are decoded. */
struct item_members {
    struct varve_client_item item;
    struct varve_slice key64, encoding;
};

/* Decodes the key and the value of an item into `bytes`, which it clears first. VARVE_INVALID: one
 * of them is malformed. VARVE_NO_MEMORY. */
static enum varve_status decode_item(const struct item_members *members, struct buf *bytes,
                                     struct varve_client_item *ret_item)
{
    struct varve_client_item item = members->item;
    const struct varve_slice key64 = members->key64, value = item.value;
    const struct varve_slice encoding = members->encoding;
    const bool is_document = slice_is(encoding, "json"), is_text = slice_is(encoding, "utf8");

    /* An item has exactly one form of its key. Without an encoding, its value is base64. */
    if ((item.key.size == 0) == (key64.size == 0))
        return status_raise(VARVE_INVALID);
    if (!is_text && !is_document && encoding.size > 0 && !slice_is(encoding, "base64"))
        return status_raise(VARVE_INVALID);

    /* Reserve first, so that decoding the value does not move the key. Text stays where it is. */
    buf_clear(bytes);
    RETURN_UNLESS_OK(buf_reserve(bytes, key64.size + value.size + 2 * BASE64_DECODE_SLACK));
    if (key64.size > 0) {
        RETURN_UNLESS_OK(base64url_decode(key64, bytes));
        item.key = buf_slice(bytes);
    }
    if (value.size > 0 && !is_text) {
        const size_t from = bytes->size;
        if (is_document)
            RETURN_UNLESS_OK(buf_append_slice(bytes, value));
        else
            RETURN_UNLESS_OK(base64_decode(value, bytes));
        item.value = varve_slice_of(bytes->data + from, bytes->size - from);
    }
    if (value.data != NULL) /* otherwise the item has only a "size" */
        item.value_size = item.value.size;

    /* Reject oversized keys, because callers rely on the size limit. */
    if (item.key.size > VARVE_KEY_BYTES_MAX)
        return status_raise(VARVE_INVALID);
    *ret_item = item;
    return VARVE_OK;
}

enum varve_status item_read(const struct envelope *envelope, struct buf *bytes,
                            struct varve_client_item *ret_item)
{
    json_t *object = envelope->tree;
    struct item_members members = {.item.key = text_of(object, "key"),
                                   .key64 = text_of(object, "key64"),
                                   .encoding = text_of(object, "encoding")};
    struct varve_client_item *item = &members.item;

    /* A JSON document is taken as its text. In other encodings "value" must be a string: if it is
     * something else, item->value has no data although the member is there. */
    item->value = slice_is(members.encoding, "json") ? envelope->value : envelope->string;
    if (!item_read_number(object, "revision", &item->revision) ||
        !item_read_attributes(object, &item->attributes) ||
        !item_read_number(object, "size", &item->value_size) ||
        (json_object_get(object, "value") != NULL) != (item->value.data != NULL))
        return status_raise(VARVE_INVALID);
    return decode_item(&members, bytes, ret_item);
}

/* Reads a bound from the member `name`, or decodes it from NAME64 into `bytes`. The caller has
 * reserved room there, so that an earlier bound does not move. VARVE_INVALID: the object has both
 * forms, or the bound is malformed or too long. */
static enum varve_status read_bound(json_t *object, const char *name, struct buf *bytes,
                                    struct varve_slice *ret_bound)
{
    char name64[NAME_BYTES];
    snprintf(name64, sizeof name64, "%s64", name);
    const struct varve_slice text = text_of(object, name), text64 = text_of(object, name64);
    const size_t from = bytes->size;
    if ((text.size > 0 && text64.size > 0) || text.size > VARVE_KEY_BYTES_MAX ||
        text64.size > 2 * VARVE_KEY_BYTES_MAX)
        return status_raise(VARVE_INVALID);
    if (text64.size > 0)
        RETURN_UNLESS_OK(base64url_decode(text64, bytes));
    *ret_bound = text64.size > 0 ? varve_slice_of(bytes->data + from, bytes->size - from) : text;
    return VARVE_OK;
}

/* Reads the members "start" and "end", or their forms in base64url. One that is absent is empty. */
static enum varve_status read_bounds(json_t *object, struct buf *bytes,
                                     struct varve_slice *ret_start, struct varve_slice *ret_end)
{
    buf_clear(bytes);
    RETURN_UNLESS_OK(buf_reserve(bytes, 4 * VARVE_KEY_BYTES_MAX));
    RETURN_UNLESS_OK(read_bound(object, "start", bytes, ret_start));
    return read_bound(object, "end", bytes, ret_end);
}

/* Converts `envelope`, the parsed `line` of the change feed, into a change. Decoded keys and values
 * go to `bytes`. VARVE_INVALID: its "op" is unknown, or a member is malformed. */
static enum varve_status read_change(struct varve_slice line, const struct envelope *envelope,
                                     struct buf *bytes, struct varve_client_change *ret_change)
{
    json_t *object = envelope->tree;
    static const char *const ops[] = {[VARVE_CLIENT_CHANGE_START] = "start",
                                      [VARVE_CLIENT_CHANGE_PUT] = "put",
                                      [VARVE_CLIENT_CHANGE_DELETE] = "delete",
                                      [VARVE_CLIENT_CHANGE_DELETE_RANGE] = "delete_range",
                                      [VARVE_CLIENT_CHANGE_SYNCED] = "synced",
                                      [VARVE_CLIENT_CHANGE_PROGRESS] = "progress",
                                      [CHANGE_HANDOVER] = "handover"};
    struct varve_client_change change = {.json = line,
                                         .more = json_is_true(json_object_get(object, "more"))};
    while (change.kind < ARRAY_COUNT(ops) &&
           (ops[change.kind] == NULL || !slice_is(text_of(object, "op"), ops[change.kind])))
        change.kind++;

    /* A line without "more" is a position to resume from, so it must have a revision. */
    if (change.kind == ARRAY_COUNT(ops) ||
        !item_read_number(object, "revision", &change.item.revision) ||
        !item_read_number(object, "time_ms", &change.time_ms) ||
        (!change.more && json_object_get(object, "revision") == NULL))
        return status_raise(VARVE_INVALID);

    enum varve_status status = VARVE_OK;
    if (change.kind == VARVE_CLIENT_CHANGE_PUT || change.kind == VARVE_CLIENT_CHANGE_DELETE)
        status = item_read(envelope, bytes, &change.item);
    if (change.kind == VARVE_CLIENT_CHANGE_DELETE_RANGE)
        status = read_bounds(object, bytes, &change.item.key, &change.end);
    *ret_change = change;
    return status;
}

enum varve_status item_read_change(struct varve_slice line, struct change_memory *memory,
                                   struct varve_client_change *ret_change)
{
    struct syntax_error error;
    RETURN_UNLESS_OK(envelope_parse(&memory->envelope, line, &error));
    return read_change(line, &memory->envelope, &memory->bytes, ret_change);
}

void change_memory_deinit(struct change_memory *memory)
{
    envelope_deinit(&memory->envelope);
    buf_deinit(&memory->bytes);
    *memory = (struct change_memory){0};
}

bool item_read_end(json_t *object, struct item_end *ret_end)
{
    struct item_end end = {.truncated = json_is_true(json_object_get(object, "truncated"))};
    if (json_object_get(object, "count") == NULL ||
        !item_read_number(object, "count", &end.count) ||
        !item_read_number(object, "damaged", &end.damaged) ||
        !item_read_number(object, "revision", &end.revision))
        return false;
    *ret_end = end;
    return true;
}

void item_write_key(struct item_writer *writer, const char *name, struct varve_slice key)
{
    char name64[NAME_BYTES];
    if (utf8_is_text(key)) {
        writer_name(writer, name);
        writer_string(writer, key);
    } else {
        snprintf(name64, sizeof name64, "%s64", name);
        writer_name(writer, name64);
        writer_base64url(writer, key);
    }
}

void item_write_end(struct item_writer *writer, const struct item_end *end)
{
    writer_object_begin(writer);
    writer_member_uint(writer, "count", end->count);
    writer_member_uint(writer, "revision", end->revision);
    writer_member_bool(writer, "truncated", end->truncated);
    if (end->damaged > 0)
        writer_member_uint(writer, "damaged", end->damaged);
    writer_object_end(writer);
}

enum varve_status item_text_write(struct buf *line, const struct varve_client_item *item,
                                  enum value_encoding wanted)
{
    struct item_writer writer;
    buf_clear(line);
    writer_init(&writer, line);
    writer_object_begin(&writer);
    item_write_key(&writer, "key", item->key);
    writer_member_value(&writer, item->value, wanted == VALUE_JSON ? VALUE_JSON_LINE : wanted);
    writer_member_uint(&writer, "revision", item->revision);
    writer_attributes(&writer, &item->attributes);
    writer_object_end(&writer);
    RETURN_UNLESS_OK(writer_status(&writer));
    return buf_append_byte(line, '\n');
}
