/* Compares the UTF-8 validation with a second implementation of RFC 3629, which decodes a character
 * and checks that its form is the shortest. */
#include "base/utf8.h"

#include <stdlib.h>
#include <string.h>

#include "suite.h"

/* A string literal as a slice; it may contain NULs. */
#define L(literal) varve_slice_of(literal, sizeof(literal) - 1)

/* Encodes `point` in `size` bytes, which may be an overlong form. */
static void encode(uint32_t point, size_t size, uint8_t *ret_bytes)
{
    static const uint8_t heads[] = {0, 0, 0xc0, 0xe0, 0xf0, 0xf8};
    for (size_t i = size - 1; i > 0; i--, point >>= 6)
        ret_bytes[i] = (uint8_t)(0x80 | (point & 0x3f));
    ret_bytes[0] = (uint8_t)(heads[size] | point);
}

static size_t shortest(uint32_t point)
{
    return point < 0x80 ? 1 : point < 0x800 ? 2 : point < 0x10000 ? 3 : 4;
}

TEST(every_code_point_in_every_length)
{
    for (uint32_t point = 0; point < 0x200000; point++) {
        for (size_t size = 1; size <= 4; size++) {
            static const uint32_t over[] = {0, 0x80, 0x800, 0x10000, 0x200000};
            if (point >= over[size])
                continue;
            uint8_t bytes[4];
            encode(point, size, bytes);
            bool surrogate = point >= 0xd800 && point <= 0xdfff;
            bool legal = size == shortest(point) && !surrogate && point <= 0x10ffff;
            bool valid = utf8_is_valid(varve_slice_of(bytes, size));
            if (valid != legal)
                ck_abort_msg("U+%04X in %zu bytes", point, size);
            if (legal && utf8_char_size(varve_slice_of(bytes, size)) != size)
                ck_abort_msg("length of U+%04X", point);
        }
    }
}

TEST(truncated_and_stray_bytes)
{
    static const uint8_t bad[][4] = {{0x80}, {0xbf}, {0xc0}, {0xc1}, {0xf5}, {0xff}};
    for (size_t i = 0; i < COUNT_OF(bad); i++)
        ck_assert(!utf8_is_valid(varve_slice_of(bad[i], 1)));
    static const char *const texts[] = {"\xc3\xa9", "\xe2\x82\xac", "\xf0\x9f\x98\x80"};
    for (size_t i = 0; i < COUNT_OF(texts); i++) {
        for (size_t size = 1; size < strlen(texts[i]); size++) {
            uint8_t *memory = malloc(size); /* so that a sanitizer sees a read beyond it */
            ck_assert_ptr_nonnull(memory);
            struct varve_slice cut = varve_slice_of(memcpy(memory, texts[i], size), size);
            ck_assert(!utf8_is_valid(cut));
            ck_assert_uint_eq(utf8_char_size(cut), 0);
            free(memory);
        }
        ck_assert(utf8_is_valid(varve_slice_str(texts[i])));
    }
    ck_assert(utf8_is_valid(L("")));
    ck_assert_uint_eq(utf8_char_size(L("")), 0);
}

/* Puts an invalid byte at every position, because the validator skips ASCII eight bytes at a
 * time. */
TEST(invalid_byte_at_every_position)
{
    for (size_t at = 0; at < 40; at++) {
        uint8_t text[40];
        memset(text, 'a', sizeof text);
        ck_assert(utf8_is_valid(varve_slice_of(text, sizeof text)));
        text[at] = 0xff;
        ck_assert(!utf8_is_valid(varve_slice_of(text, sizeof text)));
        text[at] = 0;
        ck_assert(utf8_is_valid(varve_slice_of(text, sizeof text)));
        ck_assert(!utf8_is_text(varve_slice_of(text, sizeof text)));
    }
}

TEST(text)
{
    ck_assert(utf8_is_text(L("")));
    ck_assert(utf8_is_text(L("a\x01\x7f\xc3\xa9")));
    ck_assert(!utf8_is_text(L("\0")));
    ck_assert(!utf8_is_text(L("a\0b")));
    ck_assert(!utf8_is_text(L("a\xff")));
}
