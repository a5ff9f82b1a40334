/* Base64: encoding, decoding, and rejected input. */
#include "json/base64.h"

#include <b64/cencode.h>

#include "base/slice.h"
#include "sizes.h"
#include "support.h"

typedef enum varve_status decoder(struct varve_slice text, struct buf *out);

/* Returns the status of decoding `text`, and discards the bytes. */
static enum varve_status try_decode(decoder *decode, struct varve_slice text)
{
    struct buf out = {0};
    const enum varve_status status = decode(text, &out);
    buf_deinit(&out);
    return status;
}

static const struct vector {
    const char *name, *bytes, *standard, *url;
} vectors[] = {
    {"empty", "", "", ""},
    {"1 byte", "f", "Zg==", "Zg"},
    {"2 bytes", "fo", "Zm8=", "Zm8"},
    {"3 bytes", "foo", "Zm9v", "Zm9v"},
    {"4 bytes", "foob", "Zm9vYg==", "Zm9vYg"},
    {"5 bytes", "fooba", "Zm9vYmE=", "Zm9vYmE"},
    {"6 bytes", "foobar", "Zm9vYmFy", "Zm9vYmFy"},
    {"the characters in which the alphabets differ", "\xfb\xff\xbf\xfe", "+/+//g==", "-_-__g"},
};

/* All vectors but the last are those of RFC 4648, section 10. */
TEST_EACH(bytes_encode_to_their_known_text_in_both_alphabets, vector, vectors)
{
    struct buf standard = {0}, url = {0};

    ck_ok(base64_encode(varve_slice_str(vector->bytes), &standard));
    ck_ok(base64url_encode(varve_slice_str(vector->bytes), &url));

    ck_text(buf_slice(&standard), vector->standard);
    ck_assert_uint_eq(standard.size, base64_encoded_size(strlen(vector->bytes)));
    ck_text(buf_slice(&url), vector->url);
    buf_deinit(&standard);
    buf_deinit(&url);
}

TEST_EACH(known_text_decodes_to_its_bytes_in_both_alphabets, vector, vectors)
{
    struct buf from_standard = {0}, from_url = {0};

    ck_ok(base64_decode(varve_slice_str(vector->standard), &from_standard));
    ck_ok(base64url_decode(varve_slice_str(vector->url), &from_url));

    ck_text(buf_slice(&from_standard), vector->bytes);
    ck_text(buf_slice(&from_url), vector->bytes);
    buf_deinit(&from_standard);
    buf_deinit(&from_url);
}

TEST(padding_is_optional_in_base64url)
{
    static const struct {
        const char *text, *bytes;
    } cases[] = {{"Zg", "f"},    {"Zg==", "f"},   {"Zm8", "fo"},
                 {"Zm8=", "fo"}, {"Zm9v", "foo"}, {"", ""}};
    for (size_t i = 0; i < COUNT_OF(cases); i++) {
        struct buf out = {0};

        ck_ok(base64url_decode(varve_slice_str(cases[i].text), &out));

        ck_text(buf_slice(&out), cases[i].bytes);
        buf_deinit(&out);
    }
}

TEST(padding_is_required_in_standard_base64)
{
    ck_status(try_decode(base64_decode, L("Zg")), VARVE_INVALID);
    ck_status(try_decode(base64_decode, L("Zm8")), VARVE_INVALID);
}

static void encode_by_libb64(struct varve_slice bytes, struct buf *out)
{
    base64_encodestate state;
    base64_init_encodestate(&state);
    ck_ok(buf_reserve(out, 2 * base64_encoded_size(bytes.size) + 1));
    char *at = (char *)out->data;
    at += base64_encode_block((const char *)bytes.data, (int)bytes.size, at, &state);
    at += base64_encode_blockend(at, &state);

    /* Version 1.2 breaks lines, and 2.0 does not. */
    for (const char *from = (char *)out->data; from < at; from++) {
        if (*from != '\n')
            out->data[out->size++] = (uint8_t)*from;
    }
}

/* The encoder works in chunks of 51 bytes. Every size is tried for the first few chunks, and then a
 * sample. The input is varied enough to produce every character of the alphabet. */
TEST(encoding_equals_that_of_libb64_without_line_breaks)
{
    uint8_t bytes[256 * 5];
    for (size_t i = 0; i < sizeof bytes; i++)
        bytes[i] = (uint8_t)(i * 151 + i / 256 * 89); /* each 256 bytes have all values */

    for (size_t size = 0; size <= sizeof bytes; size += size < 300 ? 1 : 49) {
        const struct varve_slice input = varve_slice_of(bytes + sizeof bytes - size, size);
        struct buf text = {0}, expected = {0};
        encode_by_libb64(input, &expected);

        ck_ok(base64_encode(input, &text));

        ck_bytes(buf_slice(&text), buf_slice(&expected));
        buf_deinit(&text);
        buf_deinit(&expected);
    }
}

/* Every size is tried up to 400 bytes, and then a sample. */
TEST(bytes_of_any_length_round_trip_in_both_alphabets)
{
    uint8_t bytes[7000];
    for (size_t i = 0; i < sizeof bytes; i++)
        bytes[i] = (uint8_t)(i * 131 + (i >> 8)); /* an arbitrary pattern */

    for (size_t size = 0; size <= sizeof bytes; size += size < 400 ? 1 : 371) {
        struct buf text = {0}, decoded = {0};
        struct varve_slice input = {0};
        uint8_t *memory = exact_copy(varve_slice_of(bytes, size), &input);

        /* The standard text is one line, and is decoded behind what the buffer already has. */
        ck_ok(base64_encode(input, &text));
        ck_assert_uint_eq(text.size, base64_encoded_size(size));
        ck_assert(text.size == 0 || memchr(text.data, '\n', text.size) == NULL);
        ck_ok(buf_append_slice(&decoded, L("head")));
        ck_ok(base64_decode(buf_slice(&text), &decoded));
        ck_bytes(slice_skip(buf_slice(&decoded), strlen("head")), input);

        buf_clear(&text);
        buf_clear(&decoded);
        ck_ok(base64url_encode(input, &text));
        ck_ok(base64url_decode(buf_slice(&text), &decoded));
        ck_bytes(buf_slice(&decoded), input);

        free(memory);
        buf_deinit(&text);
        buf_deinit(&decoded);
    }
}

TEST(large_value_round_trips_without_line_breaks)
{
    const size_t size = MIB(12) + 1; /* no multiple of 3, so the text ends in padding */
    struct buf bytes = {0}, text = {0}, decoded = {0};
    ck_ok(buf_append_zeros(&bytes, size));
    for (size_t i = 0; i < size; i++)
        bytes.data[i] = (uint8_t)(i % 251); /* an arbitrary pattern */

    ck_ok(base64_encode(buf_slice(&bytes), &text));
    ck_ok(base64_decode(buf_slice(&text), &decoded));

    ck_assert_ptr_null(memchr(text.data, '\n', text.size));
    ck_slice_eq(buf_slice(&decoded), buf_slice(&bytes));
    buf_deinit(&bytes);
    buf_deinit(&text);
    buf_deinit(&decoded);
}

static const struct invalid_kind {
    const char *name;
    const char *texts[12]; /* up to the first NULL */
} invalid_kinds[] = {
    {"a last group of one character", {"A", "A=", "A==", "A===", "AAAAA"}},
    {"too much padding", {"=", "==", "===", "====", "AAA==", "AAAA=", "AAAA==", "AAAA===="}},
    {"padding before the end", {"AA=A", "A=AA", "=AAA", "AA==AA", "AAA=AAA="}},
    {"white space", {"AA= =", "AAAA\n", "AA\nA", " AAA", "AAA ", "AA==\n"}},
    {"a character of neither alphabet", {"AAAA*AAA", "AAA\x80", "AA%3D%3D"}},
    {"bits set after the last byte", {"AR==", "AAB=", "A/=="}},
};

TEST_EACH(invalid_text_is_rejected_and_leaves_the_output_unchanged, kind, invalid_kinds)
{
    for (const char *const *text = kind->texts; *text != NULL; text++) {
        struct buf out = {0};
        ck_ok(buf_append_slice(&out, L("head")));

        ck_assert_msg(base64_decode(varve_slice_str(*text), &out) == VARVE_INVALID, "%s", *text);
        ck_assert_msg(base64url_decode(varve_slice_str(*text), &out) == VARVE_INVALID, "%s", *text);

        ck_text(buf_slice(&out), "head");
        buf_deinit(&out);
    }
}

/* The standard alphabet has + and /, where that for URLs has - and _. */
TEST(alphabets_cannot_be_mixed)
{
    ck_ok(try_decode(base64_decode, L("+/+/")));
    ck_status(try_decode(base64_decode, L("-_-_")), VARVE_INVALID);

    ck_ok(try_decode(base64url_decode, L("-_-_")));
    ck_status(try_decode(base64url_decode, L("+/+/")), VARVE_INVALID);
    ck_status(try_decode(base64url_decode, L("-_+/")), VARVE_INVALID);
}

TEST(each_decoder_accepts_exactly_the_characters_of_its_alphabet)
{
    static const char common[] = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789";
    for (int c = 0; c <= UINT8_MAX; c++) {
        const uint8_t group[] = {'A', (uint8_t)c, 'A', 'A'};
        const struct varve_slice text = varve_slice_of(group, sizeof group);

        const bool standard_accepts = try_decode(base64_decode, text) == VARVE_OK;
        const bool url_accepts = try_decode(base64url_decode, text) == VARVE_OK;

        const bool is_common = c != '\0' && strchr(common, c) != NULL;
        ck_assert_int_eq(standard_accepts, is_common || c == '+' || c == '/');
        ck_assert_int_eq(url_accepts, is_common || c == '-' || c == '_');
    }
}

/* A character carries 6 bits. Of the last one, the lowest 4 are unused before "==", and the lowest
 * 2 before "=". If they could be set, the same bytes would have several texts. */
TEST(unused_bits_of_the_last_character_must_be_zero)
{
    static const char alphabet[] =
        "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    for (int bits = 0; bits < 64; bits++) {
        const char one_byte[] = {'Q', alphabet[bits], '=', '=', '\0'};
        const char two_bytes[] = {'Q', 'Q', alphabet[bits], '=', '\0'};

        ck_assert_int_eq(try_decode(base64_decode, varve_slice_str(one_byte)) == VARVE_OK,
                         (bits & 0xf) == 0);
        ck_assert_int_eq(try_decode(base64_decode, varve_slice_str(two_bytes)) == VARVE_OK,
                         (bits & 0x3) == 0);
    }
}
