/* tests/fuzz/fuzz_items.c checks this reader against jansson. */
#include "client/items/item_reader.h"

#include <jansson.h>

#include <varve/options.h>

#include "base/slice.h"
#include "base/text/decimal.h"
#include "json/base64.h"
#include "json/jansson_load.h"

#define NUMBER_END (INT64_C(1) << 53) /* revisions stay below it */
#define NAME(text) {(const uint8_t *)(text), sizeof(text) - 1}

static const struct varve_slice names[ITEM_FIELDS_MAX] = {
    [ITEM_FIELD_KEY] = NAME("key"),
    [ITEM_FIELD_VALUE] = NAME("value"),
    [ITEM_FIELD_ENCODING] = NAME("encoding"),
    [ITEM_FIELD_REVISION] = NAME("revision"),
    [ITEM_FIELD_MODIFIED_AT_MS] = NAME("modified_at_ms"),
    [ITEM_FIELD_SIZE] = NAME("size"),
    [ITEM_FIELD_EXPIRES_AT] = NAME("expires_at"),
    [ITEM_FIELD_EXPIRES_AT_MS] = NAME("expires_at_ms"),
    [ITEM_FIELD_KEY64] = NAME("key64"),
    [ITEM_FIELD_OP] = NAME("op"),
    [ITEM_FIELD_TIME_MS] = NAME("time_ms"),
    [ITEM_FIELD_MORE] = NAME("more"),
    [ITEM_FIELD_START] = NAME("start"),
    [ITEM_FIELD_START64] = NAME("start64"),
    [ITEM_FIELD_END] = NAME("end"),
    [ITEM_FIELD_END64] = NAME("end64"),
    [ITEM_FIELD_HISTORY] = NAME("history"),
    [ITEM_FIELD_CODE] = NAME("code"),
    [ITEM_FIELD_ITEMS] = NAME("items"),
    [ITEM_FIELD_COUNT] = NAME("count"),
    [ITEM_FIELD_TRUNCATED] = NAME("truncated"),
    [ITEM_FIELD_NEXT_CURSOR] = NAME("next_cursor"),
    [ITEM_FIELD_DAMAGED] = NAME("damaged"),
    [ITEM_FIELD_RESULTS] = NAME("results"),
    [ITEM_FIELD_FOUND] = NAME("found"),
    [ITEM_FIELD_FAILED_OPS] = NAME("failed_ops"),
    [ITEM_FIELD_INDEX] = NAME("index"),
    [ITEM_FIELD_CURRENT_REVISION] = NAME("current_revision"),
};

void item_reader_deinit(struct item_reader *reader)
{
    buf_deinit(&reader->key);
    buf_deinit(&reader->value);
    buf_deinit(&reader->unescaped);
}

bool item_reader_take(struct item_reader *reader, struct scanner *scanner)
{
    return scanner_take_object(scanner, (struct scanner_names){names, ITEM_FIELDS_MAX},
                               /* hashes */ NULL, reader->fields, &reader->field_count);
}

bool item_reader_load(struct item_reader *reader, struct varve_slice text)
{
    if (text.size > 0) { /* an empty text may have no memory */
        struct scanner scanner = scanner_of(text);
        if (item_reader_take(reader, &scanner) && scanner_is_at_end(&scanner))
            return true;
    }
    memset(reader->fields, 0, sizeof reader->fields);
    return false;
}

bool item_read_array(const struct item_reader *reader, enum item_field field,
                     struct scanner *ret_elements)
{
    if (!item_has(reader, field) || reader->fields[field].data[0] != '[')
        return false;
    *ret_elements = scanner_of(reader->fields[field]);
    return true;
}

enum varve_status item_read_text(struct item_reader *reader, enum item_field field,
                                 struct varve_slice *ret_text)
{
    return scanner_unquote(reader->fields[field], &reader->unescaped, ret_text);
}

/* Returns the value of a whole number in another notation, such as 1e3 or 7.0, which a proxy may
 * have chosen. Returns -1 if `text` is anything else. */
static int64_t parse_real(struct varve_slice text)
{
    if (text.data[0] > '9' || text.data[0] == '"') /* don't build the tree of another type */
        return -1;
    json_t *real = tree_load(text, JSON_DECODE_ANY | JSON_DECODE_INT_AS_REAL, NULL);
    const double number = real != NULL ? json_real_value(real) : -1;
    json_decref(real);
    const bool is_in_range = number >= 0 && number < (double)NUMBER_END;
    return is_in_range && (double)(int64_t)number == number ? (int64_t)number : -1;
}

bool item_read_number(const struct item_reader *reader, enum item_field field, uint64_t *ret_number)
{
    int64_t number = 0;
    if (!item_has(reader, field))
        return true;
    if (!digits_read_signed(reader->fields[field], &number))
        number = parse_real(reader->fields[field]);
    if (number < 0 || number >= NUMBER_END)
        return false;
    *ret_number = (uint64_t)number;
    return true;
}

bool item_read_attributes(const struct item_reader *reader, struct varve_attributes *ret_attributes)
{
    uint64_t expires_at_s = 0;
    *ret_attributes = (struct varve_attributes){0};
    if (!item_read_number(reader, ITEM_FIELD_MODIFIED_AT_MS, &ret_attributes->modified_at_ms) ||
        !item_read_number(reader, ITEM_FIELD_EXPIRES_AT, &expires_at_s) ||
        !item_read_number(reader, ITEM_FIELD_EXPIRES_AT_MS, &ret_attributes->expires_at_ms))
        return false;

    /* An item has "expires_at_ms" only if its "expires_at" is rounded. */
    if (ret_attributes->expires_at_ms == 0)
        ret_attributes->expires_at_ms = expires_at_s * 1000;
    return true;
}

bool item_read_end(const struct item_reader *reader, struct item_end *ret_end)
{
    struct item_end end = {0};
    if (!item_has(reader, ITEM_FIELD_COUNT) ||
        !item_read_number(reader, ITEM_FIELD_COUNT, &end.count) ||
        !item_read_number(reader, ITEM_FIELD_DAMAGED, &end.damaged) ||
        !item_read_number(reader, ITEM_FIELD_REVISION, &end.revision))
        return false;
    end.truncated = slice_is(reader->fields[ITEM_FIELD_TRUNCATED], "true");
    *ret_end = end;
    return true;
}

/* Reads a key or bound from the field `plain`, or from `encoded` in base64url, by way of `memory`.
 * The result is empty if the object has neither. Having both is an error. */
static enum varve_status read_key(struct item_reader *reader, enum item_field plain,
                                  enum item_field encoded, struct buf *memory,
                                  struct varve_slice *ret_key)
{
    struct varve_slice text64 = {0};
    RETURN_UNLESS_OK(scanner_unquote(reader->fields[plain], memory, ret_key));
    if (item_has(reader, encoded))
        RETURN_UNLESS_OK(item_read_text(reader, encoded, &text64));
    if (text64.size > 0) {
        if (ret_key->size > 0)
            return status_raise(VARVE_INVALID);
        buf_clear(memory);
        RETURN_UNLESS_OK(base64url_decode(text64, memory));
        *ret_key = buf_slice(memory);
    }

    /* Reject oversized keys, because callers rely on the size limit. */
    return ret_key->size <= VARVE_KEY_BYTES_MAX ? VARVE_OK : status_raise(VARVE_INVALID);
}

/* Reads the encoding of the value. Without one, it is base64. */
static enum varve_status read_encoding(struct item_reader *reader,
                                       enum value_encoding *ret_encoding)
{
    struct varve_slice name = {0};
    RETURN_UNLESS_OK(item_read_text(reader, ITEM_FIELD_ENCODING, &name));
    if (name.size == 0 || slice_is(name, "base64"))
        *ret_encoding = VALUE_BASE64;
    else if (slice_is(name, "utf8"))
        *ret_encoding = VALUE_UTF8;
    else if (slice_is(name, "json"))
        *ret_encoding = VALUE_JSON;
    else
        return status_raise(VARVE_INVALID);
    return VARVE_OK;
}

/* Sets the value of `item` and its size. Converts the value only if it isn't in the wanted form. */
static enum varve_status read_value(struct item_reader *reader, enum value_encoding encoding,
                                    struct varve_client_item *item)
{
    /* A JSON document is taken as its text. In the other encodings, the value is a string. */
    item->value = reader->fields[ITEM_FIELD_VALUE];
    if (encoding != VALUE_JSON && item->value.data[0] != '"')
        return status_raise(VARVE_INVALID);
    if (encoding != VALUE_JSON)
        RETURN_UNLESS_OK(item_read_text(reader, ITEM_FIELD_VALUE, &item->value));
    item->value_size = item->value.size;

    const bool is_base64 = encoding == VALUE_BASE64;
    if (is_base64 && reader->keeps_base64) {
        if (!base64_is_valid(item->value))
            return status_raise(VARVE_INVALID);
        item->value_size = base64_decoded_size(item->value);
        return VARVE_OK;
    }
    if (item->value.size == 0 || (!is_base64 && !reader->keeps_base64))
        return VARVE_OK;

    buf_clear(&reader->value);
    if (is_base64) {
        RETURN_UNLESS_OK(base64_decode(item->value, &reader->value));
        item->value_size = reader->value.size;
    } else {
        RETURN_UNLESS_OK(base64_encode(item->value, &reader->value));
    }
    item->value = buf_slice(&reader->value);
    return VARVE_OK;
}

enum varve_status item_read(struct item_reader *reader, struct varve_client_item *ret_item)
{
    enum value_encoding encoding = VALUE_BASE64;
    *ret_item = (struct varve_client_item){0};
    RETURN_UNLESS_OK(
        read_key(reader, ITEM_FIELD_KEY, ITEM_FIELD_KEY64, &reader->key, &ret_item->key));
    RETURN_UNLESS_OK(read_encoding(reader, &encoding));
    if (ret_item->key.size == 0 ||
        !item_read_number(reader, ITEM_FIELD_REVISION, &ret_item->revision) ||
        !item_read_attributes(reader, &ret_item->attributes) ||
        !item_read_number(reader, ITEM_FIELD_SIZE, &ret_item->value_size))
        return status_raise(VARVE_INVALID);

    /* Without a value, the item has only a "size", and its `value` has no data. */
    return item_has(reader, ITEM_FIELD_VALUE) ? read_value(reader, encoding, ret_item) : VARVE_OK;
}

enum varve_status item_read_change(struct item_reader *reader, struct varve_slice line,
                                   struct varve_client_change *ret_change)
{
    static const char *const ops[] = {[VARVE_CLIENT_CHANGE_START] = "start",
                                      [VARVE_CLIENT_CHANGE_PUT] = "put",
                                      [VARVE_CLIENT_CHANGE_DELETE] = "delete",
                                      [VARVE_CLIENT_CHANGE_DELETE_RANGE] = "delete_range",
                                      [VARVE_CLIENT_CHANGE_SYNCED] = "synced",
                                      [VARVE_CLIENT_CHANGE_PROGRESS] = "progress",
                                      [CHANGE_HANDOVER] = "handover"};
    if (!item_reader_load(reader, line))
        return status_raise(VARVE_INVALID);
    struct varve_client_change change = {.json = line,
                                         .more = slice_is(reader->fields[ITEM_FIELD_MORE], "true")};
    while (change.kind < ARRAY_COUNT(ops) &&
           (ops[change.kind] == NULL || !item_field_is(reader, ITEM_FIELD_OP, ops[change.kind])))
        change.kind++;

    /* A line without "more" is a position to resume from, so it must have a revision. */
    if (change.kind == ARRAY_COUNT(ops) ||
        !item_read_number(reader, ITEM_FIELD_REVISION, &change.item.revision) ||
        !item_read_number(reader, ITEM_FIELD_TIME_MS, &change.time_ms) ||
        (!change.more && !item_has(reader, ITEM_FIELD_REVISION)))
        return status_raise(VARVE_INVALID);

    if (change.kind == VARVE_CLIENT_CHANGE_PUT || change.kind == VARVE_CLIENT_CHANGE_DELETE)
        RETURN_UNLESS_OK(item_read(reader, &change.item));
    if (change.kind == VARVE_CLIENT_CHANGE_DELETE_RANGE) {
        RETURN_UNLESS_OK(
            read_key(reader, ITEM_FIELD_START, ITEM_FIELD_START64, &reader->key, &change.item.key));
        RETURN_UNLESS_OK(
            read_key(reader, ITEM_FIELD_END, ITEM_FIELD_END64, &reader->value, &change.end));
    }
    *ret_change = change;
    return VARVE_OK;
}
