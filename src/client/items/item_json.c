/* The server writes the same lines, so an export equals the stream of a range. */
#include "client/items/item_json.h"

#include <stdio.h>

#include "base/text/utf8.h"

#define NAME_BYTES 16u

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

/* Replaces the content of `line` with the fields of an item that precede its value. */
static void begin_line(struct item_writer *writer, struct buf *line, struct varve_slice key)
{
    buf_clear(line);
    writer_init(writer, line);
    writer_object_begin(writer);
    item_write_key(writer, "key", key);
}

static enum varve_status end_line(struct item_writer *writer, const struct varve_client_item *item)
{
    writer_member_uint(writer, "revision", item->revision);
    writer_attributes(writer, &item->attributes);
    writer_object_end(writer);
    RETURN_UNLESS_OK(writer_status(writer));
    return buf_append_byte(writer->out, '\n');
}

enum varve_status item_text_write(struct buf *line, const struct varve_client_item *item,
                                  enum value_encoding wanted)
{
    struct item_writer writer;
    begin_line(&writer, line, item->key);
    writer_member_value(&writer, item->value, wanted == VALUE_JSON ? VALUE_JSON_LINE : wanted);
    return end_line(&writer, item);
}

enum varve_status item_text_write_encoded(struct buf *line, const struct varve_client_item *item)
{
    struct item_writer writer;
    begin_line(&writer, line, item->key);
    writer_name(&writer, "value");
    writer_plain_string(&writer, item->value);
    writer_member_text(&writer, "encoding", value_encoding_name(VALUE_BASE64));
    return end_line(&writer, item);
}
