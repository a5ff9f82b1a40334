/*
 * The escaped invisible characters are those of Unicode category Cf that change how their
 * neighbours are displayed, and the line and paragraph separators. In JSON an escape stands for the
 * character itself, so a JSON parser gets the text back unchanged. Only a byte that is not UTF-8
 * changes: it becomes the character with the same number.
 */
#include "base/text/log_escape.h"

#include <stdint.h>
#include <stdio.h>
#include <string.h>

#include "base/macros.h"
#include "base/minmax.h"
#include "base/text/byte_search.h"
#include "base/text/hex.h"
#include "base/text/utf8.h"

#define ESCAPED_BYTES_MAX 16u /* the longest escaped character: four times \xNN */
#define BEYOND_16_BITS 0x10000u

/* The code points above ASCII that are escaped, as inclusive ranges. */
static const struct {
    uint32_t first, last;
} invisible[] = {
    {0x80, 0x9f},       /* C1 controls */
    {0xad, 0xad},       /* soft hyphen */
    {0x61c, 0x61c},     /* Arabic letter mark */
    {0x180e, 0x180e},   /* Mongolian vowel separator */
    {0x200b, 0x200f},   /* zero width, left-to-right and right-to-left marks */
    {0x2028, 0x202e},   /* line and paragraph separators, embeddings and overrides */
    {0x2060, 0x206f},   /* word joiner, isolates */
    {0xfeff, 0xfeff},   /* byte order mark */
    {0xfff9, 0xfffb},   /* annotations */
    {0xe0000, 0xe0fff}, /* tags */
};

/* Decodes the first character of `text`. That character must be `size` bytes of valid UTF-8. */
static uint32_t code_point(struct varve_slice text, size_t size)
{
    static const uint8_t first_bits[] = {0, 0x7f, 0x1f, 0x0f, 0x07};
    uint32_t code = text.data[0] & first_bits[size];
    for (size_t i = 1; i < size; i++)
        code = code << 6 | (text.data[i] & 0x3f);
    return code;
}

size_t escape_plain_size(struct varve_slice text)
{
    size_t size = utf8_char_size(text);
    if (size == 0)
        return 0;
    if (size == 1)
        return text.data[0] >= 0x20 && text.data[0] != 0x7f ? 1 : 0; /* not an ASCII control */
    uint32_t code = code_point(text, size);
    for (size_t i = 0; i < ARRAY_COUNT(invisible); i++) {
        if (code >= invisible[i].first && code <= invisible[i].last)
            return 0;
    }
    return size;
}

/* Escapes the first `size` bytes of `text`, which are one character or one invalid byte. Returns
 * the length of the result in `ret_text`, which needs room for it and a NUL. In JSON, that is
 * ESCAPED_BYTES_MAX + 1. */
static size_t escape_one(char *ret_text, struct varve_slice text, size_t size,
                         enum escape_form form)
{
    size_t written = 0;
    if (form != ESCAPE_JSON) {
        for (size_t i = 0; i < size; i++, written += strlen("\\xNN")) {
            memcpy(ret_text + written, "\\x", 2);
            hex_encode(text.data + i, 1, ret_text + written + 2);
        }
        return written;
    }

    /* JSON cannot escape a single byte, so an invalid one becomes the character with its number. */
    uint32_t code = utf8_char_size(text) > 0 ? code_point(text, size) : text.data[0];
    if (code < BEYOND_16_BITS)
        return (size_t)snprintf(ret_text, ESCAPED_BYTES_MAX + 1, "\\u%04x", code);

    /* Larger code points are written as a UTF-16 surrogate pair. */
    code -= BEYOND_16_BITS;
    return (size_t)snprintf(ret_text, ESCAPED_BYTES_MAX + 1, "\\u%04x\\u%04x",
                            0xd800 + (code >> 10), 0xdc00 + (code & 0x3ff));
}

/* Returns whether the first byte is an ASCII control, or is beyond ASCII and isn't followed by a
 * continuation byte. Every form escapes such a byte by itself. */
static bool begins_with_stray_byte(struct varve_slice text)
{
    if (text.data[0] < 0x80)
        return text.data[0] < ' ';
    return text.size == 1 || (text.data[1] & 0xc0) != 0x80;
}

size_t escape_write(char *out, size_t size, struct varve_slice text, enum escape_form form)
{
    const struct plain_bytes ascii = {
        form == ESCAPE_FIELD ? '!' : ' ', '~', {'\\', form == ESCAPE_JSON ? '"' : '\\'}};
    size_t written = 0;
    while (text.size > 0) {
        /* Fast path for binary data. escape_one also writes a NUL. */
        if (form != ESCAPE_JSON && begins_with_stray_byte(text) &&
            size - written > strlen("\\xNN")) {
            written += escape_one(out + written, text, 1, form);
            text = varve_slice_of(text.data + 1, text.size - 1);
            continue;
        }

        /* Fast path for a run of ASCII characters that this form doesn't escape. */
        const uint8_t *end = text.data + min_u64(text.size, size - written);
        const size_t run_bytes = (size_t)(skip_plain_bytes(text.data, end, ascii) - text.data);
        if (run_bytes > 0) {
            memcpy(out + written, text.data, run_bytes);
            written += run_bytes;
            text = varve_slice_of(text.data + run_bytes, text.size - run_bytes);
            continue;
        }

        char escaped[ESCAPED_BYTES_MAX + 1];
        const char *output = (const char *)text.data;
        size_t input_bytes = escape_plain_size(text), output_bytes = input_bytes;

        /* Besides what cannot be shown, escape the characters that have a meaning in `form`. */
        const char c = (char)text.data[0];
        if (input_bytes == 0 || (c == '\\' && form != ESCAPE_DISPLAY) ||
            (c == ' ' && form == ESCAPE_FIELD) || (c == '"' && form == ESCAPE_JSON)) {
            input_bytes = utf8_char_size(text);
            if (input_bytes == 0) /* an invalid byte is escaped by itself */
                input_bytes = 1;
            output_bytes = escape_one(escaped, text, input_bytes, form);
            output = escaped;
        }

        if (output_bytes > size - written)
            break;
        memcpy(out + written, output, output_bytes);
        written += output_bytes;
        text = varve_slice_of(text.data + input_bytes, text.size - input_bytes);
    }
    return written;
}

const char *escape_short(struct varve_slice text, char ret[ESCAPE_SHORT_BYTES])
{
    ret[escape_write(ret, ESCAPE_SHORT_BYTES - 1, text, ESCAPE_TEXT)] = '\0';
    return ret;
}
