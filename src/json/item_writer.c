/*
 * A name or value needs a comma before it if there is another one before it in the same array or
 * object. Names and opening brackets clear the flag `comma`, and everything that completes a value
 * sets it. So one flag is enough for all levels.
 */
#include "json/item_writer.h"

#include <string.h>

#include "base/slice.h"
#include "base/text/byte_search.h"
#include "base/text/decimal.h"
#include "base/text/hex.h"
#include "base/text/utf8.h"
#include "json/base64.h"
#include "json/jansson_tree.h"

void writer_init(struct item_writer *writer, struct buf *out)
{
    writer_resume(writer, out, /* comma */ false);
}

void writer_resume(struct item_writer *writer, struct buf *out, bool comma)
{
    writer->out = out;
    writer->status = VARVE_OK;
    writer->comma = comma;
}

enum varve_status writer_status(const struct item_writer *writer)
{
    return writer->status;
}

/* Appends bytes, unless the writer has failed. Has a fast path for the usual case that they fit. */
static inline void append(struct item_writer *writer, const void *data, size_t size)
{
    struct buf *out = writer->out;
    if (writer->status != VARVE_OK)
        return;
    if (size > 0 && size <= out->capacity - out->size) {
        memcpy(out->data + out->size, data, size);
        out->size += size;
        return;
    }
    writer->status = buf_append(out, data, size);
}

static inline void append_byte(struct item_writer *writer, char byte)
{
    append(writer, &byte, 1);
}

static void begin_value(struct item_writer *writer)
{
    if (writer->comma)
        append_byte(writer, ',');
    writer->comma = true;
}

static void begin_level(struct item_writer *writer, char bracket)
{
    begin_value(writer);
    append_byte(writer, bracket);
    writer->comma = false;
}

static void end_level(struct item_writer *writer, char bracket)
{
    append_byte(writer, bracket);
    writer->comma = true;
}

void writer_object_begin(struct item_writer *writer)
{
    begin_level(writer, '{');
}

void writer_object_end(struct item_writer *writer)
{
    end_level(writer, '}');
}

void writer_array_begin(struct item_writer *writer)
{
    begin_level(writer, '[');
}

void writer_array_end(struct item_writer *writer)
{
    end_level(writer, ']');
}

/* The bytes that need an escape, and the first bytes of Unicode's line breaks. */
static const bool may_need_escape[256] = {
    [0 ... 0x1f] = true, ['"'] = true, ['\\'] = true, [0xc2] = true, [0xe2] = true};

/* Returns the code of the character at the front of `text` if it is U+0085 (next line), U+2028
 * (line separator) or U+2029 (paragraph separator); else 0. */
static unsigned unicode_line_break(struct varve_slice text)
{
    const uint8_t *at = text.data;
    if (text.size >= 2 && at[0] == 0xc2 && at[1] == 0x85)
        return 0x85;
    if (text.size >= 3 && at[0] == 0xe2 && at[1] == 0x80 && (at[2] == 0xa8 || at[2] == 0xa9))
        return at[2] == 0xa8 ? 0x2028 : 0x2029;
    return 0;
}

bool text_is_one_line(struct varve_slice json)
{
    for (size_t at = 0; at < json.size; at++) {
        uint8_t byte = json.data[at];
        if (may_need_escape[byte] &&
            (byte == '\n' || byte == '\r' || unicode_line_break(slice_skip(json, at)) != 0))
            return false;
    }
    return true;
}

/* Appends the JSON escape of the character `code`: a short one such as \n, or else \uNNNN. */
static void append_escape(struct item_writer *writer, unsigned code)
{
    static const char short_forms[] = "\"\"\\\\\bb\ff\nn\rr\tt"; /* pairs: byte, escape letter */
    for (const char *form = short_forms; *form != '\0'; form += 2) {
        if ((uint8_t)form[0] == code) {
            append_byte(writer, '\\');
            append_byte(writer, form[1]);
            return;
        }
    }

    /* Format by hand: a large value may consist of such characters, and snprintf is too slow. */
    char text[] = "\\u0000";
    for (size_t at = sizeof text - 2; code != 0; at--, code >>= 4)
        text[at] = hex_digit_upper(code);
    append(writer, text, sizeof text - 1);
}

/* Escapes and appends the text, without enclosing quotes. Runs of characters that need no escape
 * are copied at once. */
static void append_escaped(struct item_writer *writer, struct varve_slice utf8)
{
    if (utf8.size == 0) /* it may have no memory */
        return;

    const struct plain_bytes ascii = {' ', 0x7f, {'"', '\\'}};
    const uint8_t *from = utf8.data, *end = from + utf8.size;
    for (const uint8_t *at = from; at < end; at++) {
        if (*at < 0x80)
            at = skip_plain_bytes(at, end, ascii);
        if (at == end)
            break;
        if (!may_need_escape[*at])
            continue;

        /* Beyond ASCII, only line breaks are escaped. */
        const struct varve_slice rest = varve_slice_of(at, (size_t)(end - at));
        const unsigned code = *at < 0x80 ? *at : unicode_line_break(rest);
        if (*at >= 0x80 && code == 0)
            continue;
        append(writer, from, (size_t)(at - from));
        append_escape(writer, code);
        from = at + utf8_char_size(rest);
    }
    append(writer, from, (size_t)(end - from));
}

void writer_string_begin(struct item_writer *writer)
{
    begin_value(writer);
    append_byte(writer, '"');
}

void writer_string_part(struct item_writer *writer, struct varve_slice utf8)
{
    append_escaped(writer, utf8);
}

void writer_base64_part(struct item_writer *writer, struct varve_slice bytes)
{
    if (writer->status == VARVE_OK)
        writer->status = base64_encode(bytes, writer->out);
}

void writer_string_end(struct item_writer *writer)
{
    append_byte(writer, '"');
}

void writer_string(struct item_writer *writer, struct varve_slice utf8)
{
    writer_string_begin(writer);
    writer_string_part(writer, utf8);
    writer_string_end(writer);
}

void writer_plain_string(struct item_writer *writer, struct varve_slice text)
{
    writer_string_begin(writer);
    append(writer, text.data, text.size);
    writer_string_end(writer);
}

void writer_escaped_name(struct item_writer *writer, struct varve_slice utf8)
{
    writer_string(writer, utf8);
    append_byte(writer, ':');
    writer->comma = false;
}

void writer_text(struct item_writer *writer, const char *utf8)
{
    writer_string(writer, varve_slice_str(utf8));
}

void writer_bytes_lossy(struct item_writer *writer, struct varve_slice bytes)
{
    begin_value(writer);
    if (writer->status == VARVE_OK)
        writer->status = tree_write(tree_bytes(bytes), writer->out);
}

void writer_base64(struct item_writer *writer, struct varve_slice bytes)
{
    writer_string_begin(writer);
    writer_base64_part(writer, bytes);
    writer_string_end(writer);
}

void writer_base64url(struct item_writer *writer, struct varve_slice bytes)
{
    writer_string_begin(writer);
    if (writer->status == VARVE_OK)
        writer->status = base64url_encode(bytes, writer->out);
    writer_string_end(writer);
}

void writer_uint(struct item_writer *writer, uint64_t number)
{
    char digits[DIGITS_MAX];
    size_t size = digits_write(number, digits);
    begin_value(writer);
    append(writer, digits, size);
}

void writer_bool(struct item_writer *writer, bool value)
{
    begin_value(writer);
    append(writer, value ? "true" : "false", value ? 4 : 5);
}

void writer_raw(struct item_writer *writer, struct varve_slice json)
{
    begin_value(writer);
    append(writer, json.data, json.size);
}
