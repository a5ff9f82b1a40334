/* Escaped text contains no line breaks or terminal controls, and cannot pass for other text. */
#include "base/escape.h"

#include <stdio.h>
#include <string.h>

#include "base/utf8.h"
#include "suite.h"

static void ck_escape(const char *text, enum escape_form form, const char *expected)
{
    char out[256];
    size_t size = escape_write(out, sizeof out, varve_slice_str(text), form);
    ck_assert_msg(size == strlen(expected) && memcmp(out, expected, size) == 0, "%.*s is not %s",
                  (int)size, out, expected);
}

TEST(forms)
{
    static const struct {
        const char *text, *as_text, *as_field, *as_json;
    } cases[] = {
        {"plain \xc3\xa9\xf0\x9f\x98\x80", "plain \xc3\xa9\xf0\x9f\x98\x80",
         "plain\\x20\xc3\xa9\xf0\x9f\x98\x80", "plain \xc3\xa9\xf0\x9f\x98\x80"},
        {"a\nb\x1b[2J\x7f", "a\\x0ab\\x1b[2J\\x7f", "a\\x0ab\\x1b[2J\\x7f",
         "a\\u000ab\\u001b[2J\\u007f"},
        {"\\\"", "\\x5c\"", "\\x5c\"", "\\u005c\\u0022"},
        {"\xff\x9b", "\\xff\\x9b", "\\xff\\x9b", "\\u00ff\\u009b"},
        {"\xc2\x9b\xc2\x85", "\\xc2\\x9b\\xc2\\x85", "\\xc2\\x9b\\xc2\\x85", "\\u009b\\u0085"},
        {"\xe2\x80\xae", "\\xe2\\x80\\xae", "\\xe2\\x80\\xae", "\\u202e"},
        {"\xf3\xa0\x80\x81", "\\xf3\\xa0\\x80\\x81", "\\xf3\\xa0\\x80\\x81", "\\udb40\\udc01"},
    };
    for (size_t i = 0; i < COUNT_OF(cases); i++) {
        ck_escape(cases[i].text, ESCAPE_TEXT, cases[i].as_text);
        ck_escape(cases[i].text, ESCAPE_FIELD, cases[i].as_field);
        ck_escape(cases[i].text, ESCAPE_JSON, cases[i].as_json);
    }
}

static size_t encode(uint32_t code, uint8_t *out)
{
    if (code < 0x80) {
        out[0] = (uint8_t)code;
        return 1;
    }
    size_t size = code < 0x800 ? 2 : code < 0x10000 ? 3 : 4;
    for (size_t i = size; i-- > 1; code >>= 6)
        out[i] = (uint8_t)(0x80 | (code & 0x3f));
    out[0] = (uint8_t)((0xf00 >> size) | code);
    return size;
}

TEST(hidden_characters)
{
    static const uint32_t hidden[][2] = {{0, 0x1f},        {0x7f, 0x9f},     {0x200e, 0x200f},
                                         {0x2028, 0x202e}, {0x2066, 0x2069}, {0xfeff, 0xfeff}};
    static const uint32_t shown[][2] = {{0x20, 0x7e},     {0xa0, 0xac},       {0xae, 0x17f},
                                        {0x4e00, 0x9fff}, {0x1f600, 0x1f64f}, {0xfffd, 0xfffd}};
    uint8_t bytes[4];
    for (size_t i = 0; i < COUNT_OF(hidden); i++) {
        for (uint32_t code = hidden[i][0]; code <= hidden[i][1]; code++) {
            struct varve_slice text = varve_slice_of(bytes, encode(code, bytes));
            ck_assert_uint_eq(utf8_char_size(text), text.size);
            ck_assert_msg(escape_plain_size(text) == 0, "U+%04X", code);
        }
    }
    for (size_t i = 0; i < COUNT_OF(shown); i++) {
        for (uint32_t code = shown[i][0]; code <= shown[i][1]; code++) {
            struct varve_slice text = varve_slice_of(bytes, encode(code, bytes));
            ck_assert_msg(escape_plain_size(text) == text.size, "U+%04X", code);
        }
    }
    ck_assert_uint_eq(escape_plain_size(varve_slice_of(NULL, 0)), 0);
}

/* The output ends before the first character whose escaped form does not fit completely. */
TEST(room)
{
    static const char text[] = "a\xe2\x80\xae\xc3\xa9";
    static const size_t fitting[] = {0, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 13, 13, 15, 15};
    char out[32];
    for (size_t size = 0; size < COUNT_OF(fitting); size++) {
        memset(out, 'x', sizeof out);
        ck_assert_uint_eq(escape_write(out, size, varve_slice_str(text), ESCAPE_TEXT),
                          fitting[size]);
        ck_assert_int_eq(out[size], 'x');
    }
}
