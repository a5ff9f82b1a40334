/*
 * A batch is stricter than the client's reader, which tolerates whatever a server may send. So a
 * line counts as an ordinary item only if it passes the additional checks here.
 * tests/fuzz/fuzz_items.c compares the result with that of batch_parse.
 */
#include "programs/cli/import/export_line.h"

#include "base/slice.h"
#include "base/text/decimal.h"
#include "json/limits.h"
#include "json/value_envelope.h"

/* Returns whether each field of the loaded object is one of the `allowed`. */
static bool has_only(const struct item_reader *reader, const enum item_field *allowed, size_t count)
{
    size_t found = 0;
    for (size_t i = 0; i < count; i++)
        found += item_has(reader, allowed[i]);
    return found == reader->field_count;
}

/* Returns whether the field is absent, or an integer from 1 to `max`. */
static bool is_valid_time(const struct item_reader *reader, enum item_field field, uint64_t max)
{
    int64_t time = 0;
    return !item_has(reader, field) ||
           (digits_read_signed(reader->fields[field], &time) && time >= 1 && (uint64_t)time <= max);
}

/* Returns whether a string in the line may contain NUL, which a batch rejects in text. */
static bool may_have_nul(struct varve_slice line)
{
    static const char nul[] = "\\u0000";
    return memchr(line.data, '\\', line.size) != NULL &&
           memmem(line.data, line.size, nul, sizeof nul - 1) != NULL;
}

static bool has_valid_encoding(const struct item_reader *reader)
{
    if (item_field_is(reader, ITEM_FIELD_ENCODING, "json"))
        return document_check(reader->fields[ITEM_FIELD_VALUE]) == VARVE_OK;
    return !item_has(reader, ITEM_FIELD_ENCODING) ||
           scanner_string_content(reader->fields[ITEM_FIELD_ENCODING]).size > 0;
}

bool export_line_read_put(struct item_reader *reader, struct varve_slice line,
                          struct varve_client_op *ret_put)
{
    static const enum item_field allowed[] = {ITEM_FIELD_KEY,        ITEM_FIELD_KEY64,
                                              ITEM_FIELD_VALUE,      ITEM_FIELD_ENCODING,
                                              ITEM_FIELD_REVISION,   ITEM_FIELD_MODIFIED_AT_MS,
                                              ITEM_FIELD_EXPIRES_AT, ITEM_FIELD_EXPIRES_AT_MS};
    if (!item_reader_load(reader, line) || !has_only(reader, allowed, ARRAY_COUNT(allowed)) ||
        item_has(reader, ITEM_FIELD_KEY) == item_has(reader, ITEM_FIELD_KEY64) ||
        !item_has(reader, ITEM_FIELD_VALUE) || !has_valid_encoding(reader) || may_have_nul(line))
        return false;
    if (!is_valid_time(reader, ITEM_FIELD_MODIFIED_AT_MS, VARVE_MODIFIED_AT_MS_MAX) ||
        !is_valid_time(reader, ITEM_FIELD_EXPIRES_AT, LIMIT_EXPIRES_AT_S) ||
        !is_valid_time(reader, ITEM_FIELD_EXPIRES_AT_MS, LIMIT_EXPIRES_AT_S * 1000))
        return false;

    struct varve_client_item item;
    if (item_read(reader, &item) != VARVE_OK || item.value_size > VARVE_VALUE_BYTES_MAX)
        return false;
    *ret_put = (struct varve_client_op){VARVE_CLIENT_PUT, item.key, item.value,
                                        .attributes = item.attributes};
    return true;
}

bool export_line_read_end(struct item_reader *reader, struct varve_slice line,
                          struct item_end *ret_end)
{
    static const enum item_field allowed[] = {ITEM_FIELD_COUNT, ITEM_FIELD_REVISION,
                                              ITEM_FIELD_TRUNCATED, ITEM_FIELD_NEXT_CURSOR,
                                              ITEM_FIELD_DAMAGED};
    if (!item_reader_load(reader, line) || !item_read_end(reader, ret_end))
        return false;

    /* A filter such as jq adds fields to this line as to any other. It is then recognized by
     * "truncated". A page of /kv/range has that too, beside its items. */
    const bool may_be_edited =
        item_has(reader, ITEM_FIELD_TRUNCATED) && !item_has(reader, ITEM_FIELD_ITEMS);
    return may_be_edited || has_only(reader, allowed, ARRAY_COUNT(allowed));
}
