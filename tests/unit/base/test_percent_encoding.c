/* Percent-encoding and its decoding. */
#include "base/text/percent_encoding.h"

#include <string.h>

#include "suite.h"

static bool is_small_letter(uint8_t byte)
{
    return byte >= 'a' && byte <= 'z';
}

TEST(bytes_that_are_not_plain_are_appended_as_escapes_in_upper_case)
{
    static const char bytes[] = "a/\0%\xffz";
    struct buf out = {0};
    must_ok(buf_append_slice(&out, varve_slice_str("key=")));

    must_ok(percent_encode(varve_slice_of(bytes, sizeof bytes - 1), is_small_letter, &out));

    ck_assert_str_eq((const char *)out.data, "key=a%2F%00%25%FFz");
    ck_assert_uint_eq(out.size, strlen((const char *)out.data));
    buf_deinit(&out);
}

TEST(no_bytes_are_encoded_as_an_empty_string)
{
    struct buf out = {0};

    must_ok(percent_encode((struct varve_slice){0}, is_small_letter, &out));

    ck_assert_str_eq((const char *)out.data, "");
    buf_deinit(&out);
}

TEST(escapes_in_either_case_are_decoded_once_and_other_bytes_stay)
{
    struct varve_slice text = varve_slice_str("a+%2f%2541%2F");

    for (const char *expected = "a+/%41/"; *expected != '\0'; expected++) {
        uint8_t byte = 0;
        ck_assert(percent_take_byte(&text, &byte));
        ck_assert_int_eq(byte, *expected);
    }
    ck_assert_uint_eq(text.size, 0);
}

TEST(percent_sign_without_two_digits_is_refused)
{
    /* The first two are cut short: the digits beyond their ends must not be read. */
    struct varve_slice texts[] = {varve_slice_of("%41", 1), varve_slice_of("%41", 2),
                                  varve_slice_str("%4G"), varve_slice_str("%%41")};
    uint8_t byte = 0;

    for (size_t i = 0; i < COUNT_OF(texts); i++)
        ck_assert_msg(!percent_take_byte(&texts[i], &byte), "text %zu", i);
}
