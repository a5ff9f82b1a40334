/* Bytes and numbers as hexadecimal digits. */
#include "base/text/hex.h"

#include <stdio.h>

#include "suite.h"

TEST(bytes_are_encoded_in_order_in_lower_case_and_end_with_a_nul)
{
    char text[] = "xxxxxxx";

    hex_encode((const uint8_t[]){0x00, 0x9a, 0xff}, 3, text);
    ck_assert_str_eq(text, "009aff");

    hex_encode(NULL, 0, text);
    ck_assert_str_eq(text, "");
}

TEST(number_is_padded_to_sixteen_digits_and_gets_no_nul)
{
    char text[] = "xxxxxxxxxxxxxxxx!";

    hex_digits_write(UINT64_C(0x0123456789abcdef), text);

    ck_assert_str_eq(text, "0123456789abcdef!");
}

TEST(every_byte_is_decoded_from_upper_and_lower_case)
{
    for (unsigned byte = 0; byte <= UINT8_MAX; byte++) {
        char text[sizeof "ffFF"];
        uint8_t decoded[2] = {0};
        snprintf(text, sizeof text, "%02x%02X", byte, byte);

        ck_assert(hex_decode(varve_slice_str(text), decoded, sizeof decoded));

        ck_assert_uint_eq(decoded[0], byte);
        ck_assert_uint_eq(decoded[1], byte);
    }
}

TEST(text_of_another_length_or_with_other_characters_is_refused)
{
    /* The characters / : @ G ` g are the neighbours of the digits in ASCII. */
    static const char *const texts[] = {"",     "abc",  "abcde", "abcdef", "/000", "0:00", "00@0",
                                        "000G", "`000", "000g",  "0x00",   " 000", "-000"};
    uint8_t decoded[2];

    for (size_t i = 0; i < COUNT_OF(texts); i++)
        ck_assert_msg(!hex_decode(varve_slice_str(texts[i]), decoded, sizeof decoded), "%s",
                      texts[i]);
}
