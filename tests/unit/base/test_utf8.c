/* UTF-8 validation accepts exactly what RFC 3629 allows. */
#include "base/text/utf8.h"

#include <stdlib.h>
#include <string.h>

#include "suite.h"
#include "utf8_encode.h"

/* A string literal as a slice; it may contain NULs. */
#define L(literal) varve_slice_of(literal, sizeof(literal) - 1)

/* Tries every number that four bytes can encode, in its shortest form and in all overlong ones. */
TEST(only_the_shortest_form_of_a_unicode_scalar_value_is_valid)
{
    const uint32_t four_bytes_max = 0x1fffff, unicode_max = 0x10ffff;
    for (uint32_t point = 0; point <= four_bytes_max; point++) {
        const bool is_surrogate = point >= 0xd800 && point <= 0xdfff;
        const size_t shortest = utf8_shortest_size(point);
        for (size_t size = shortest; size <= 4; size++) {
            uint8_t bytes[4];
            utf8_encode(point, size, bytes);

            const bool is_valid = utf8_is_valid(varve_slice_of(bytes, size));

            const bool is_legal = size == shortest && !is_surrogate && point <= unicode_max;
            if (is_valid != is_legal)
                ck_abort_msg("U+%04X in %zu bytes", point, size);
            if (is_legal && utf8_char_size(varve_slice_of(bytes, size)) != size)
                ck_abort_msg("length of U+%04X", point);
        }
    }
}

TEST(stray_byte_is_invalid)
{
    const uint8_t strays[] = {
        0x80, 0xbf, /* continuation bytes */
        0xc0, 0xc1, /* these begin only overlong forms */
        0xf5, 0xff, /* these begin nothing up to U+10FFFF */
    };

    for (size_t i = 0; i < COUNT_OF(strays); i++)
        ck_assert_msg(!utf8_is_valid(varve_slice_of(&strays[i], 1)), "0x%02x", strays[i]);
}

TEST(truncated_character_is_invalid)
{
    static const char *const characters[] = {"é", "€", "😀"}; /* of 2, 3 and 4 bytes */
    for (size_t i = 0; i < COUNT_OF(characters); i++) {
        ck_assert(utf8_is_valid(varve_slice_str(characters[i])));

        for (size_t size = 1; size < strlen(characters[i]); size++) {
            uint8_t *memory = must_calloc(size, 1); /* so that a sanitizer sees a read beyond it */
            const struct varve_slice truncated =
                varve_slice_of(memcpy(memory, characters[i], size), size);

            ck_assert(!utf8_is_valid(truncated));
            ck_assert_uint_eq(utf8_char_size(truncated), 0);
            free(memory);
        }
    }
}

TEST(empty_input_is_valid_but_has_no_character)
{
    ck_assert(utf8_is_valid(L("")));
    ck_assert_uint_eq(utf8_char_size(L("")), 0);
}

/* The validator skips ASCII eight bytes at a time, and must miss nothing within such a word. */
TEST(invalid_byte_or_nul_is_found_at_every_position)
{
    uint8_t bytes[5 * 8] = {0};
    const struct varve_slice text = varve_slice_of(bytes, sizeof bytes);
    for (size_t at = 0; at < sizeof bytes; at++) {
        memset(bytes, 'a', sizeof bytes);
        ck_assert(utf8_is_valid(text));

        bytes[at] = 0xff;
        ck_assert(!utf8_is_valid(text));

        bytes[at] = '\0'; /* valid UTF-8, but not allowed in text */
        ck_assert(utf8_is_valid(text));
        ck_assert(!utf8_is_text(text));
    }
}

TEST(text_is_any_valid_utf8_without_nul)
{
    ck_assert(utf8_is_text(L("")));
    ck_assert(utf8_is_text(L("a\x01\x7f\xc3\xa9")));

    ck_assert(!utf8_is_text(L("\0")));
    ck_assert(!utf8_is_text(L("a\0b")));
    ck_assert(!utf8_is_text(L("a\xff")));
}
