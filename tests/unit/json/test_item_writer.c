/* The JSON writer compared with jansson, byte for byte. */
#include "json/item_writer.h"

#include <jansson.h>

#include "support.h"

/* Checks that `out` equals jansson's compact encoding of `value`. Takes ownership of `value`. */
static void expect_jansson_text(const struct buf *out, json_t *value)
{
    ck_assert_ptr_nonnull(value);
    char *expected = json_dumps(value, JSON_COMPACT | JSON_ENCODE_ANY);
    ck_assert_ptr_nonnull(expected);
    ck_text(buf_slice(out), expected);
    free(expected);
    json_decref(value);
}

TEST(every_ascii_character_is_written_as_jansson_writes_it)
{
    for (int c = 0; c < 128; c++) {
        char text[] = {'a', (char)c, 'z'};
        struct buf out = {0};
        struct item_writer w;
        writer_init(&w, &out);

        writer_string(&w, varve_slice_of(text, sizeof text));

        ck_ok(writer_status(&w));
        expect_jansson_text(&out, json_stringn(text, sizeof text));
        buf_deinit(&out);
    }
}

TEST(strings_are_written_as_jansson_writes_them)
{
    static const char *const values[] = {
        "",
        "a",
        "\"",
        "\\",
        "/",
        "\\\"\b\f\n\r\t",
        "\x1f\x20\x7f",
        "é",
        "日本",
        "😀",
        "\xc2\x84\xe2\x80\xa7\xe2\x81\xa8", /* similar to the line breaks that are escaped */
        "\xef\xbf\xbf",                     /* U+FFFF */
        "\x01\x02\x03long run without escapes and one at its end\n",
    };
    for (size_t i = 0; i < COUNT_OF(values); i++) {
        struct buf out = {0};
        struct item_writer w;
        writer_init(&w, &out);

        writer_text(&w, values[i]);

        ck_ok(writer_status(&w));
        expect_jansson_text(&out, json_string(values[i]));
        buf_deinit(&out);
    }
}

TEST(integers_are_written_as_jansson_writes_them)
{
    static const uint64_t values[] = {0, 1, 9, 10, 99, 100, (uint64_t)1 << 32, INT64_MAX};
    for (size_t i = 0; i < COUNT_OF(values); i++) {
        struct buf out = {0};
        struct item_writer w;
        writer_init(&w, &out);

        writer_uint(&w, values[i]);

        ck_ok(writer_status(&w));
        expect_jansson_text(&out, json_integer((json_int_t)values[i]));
        buf_deinit(&out);
    }
}

/* jansson cannot serve as the reference here, because its integers are signed. */
TEST(largest_unsigned_integer_is_written_exactly)
{
    struct buf out = {0};
    struct item_writer w;
    writer_init(&w, &out);

    writer_array_begin(&w);
    writer_uint(&w, UINT64_MAX);
    writer_array_end(&w);

    ck_ok(writer_status(&w));
    ck_text(buf_slice(&out), "[18446744073709551615]");
    buf_deinit(&out);
}

TEST(nested_objects_and_arrays_get_their_commas_in_the_right_places)
{
    struct buf out = {0};
    struct item_writer w;
    writer_init(&w, &out);

    writer_object_begin(&w);
    writer_name(&w, "empty");
    writer_object_begin(&w);
    writer_object_end(&w);
    writer_name(&w, "list");
    writer_array_begin(&w);
    writer_array_begin(&w);
    writer_array_end(&w);
    writer_bool(&w, true);
    writer_bool(&w, false);
    writer_raw(&w, L("null"));
    writer_object_begin(&w);
    writer_name(&w, "a");
    writer_uint(&w, 1);
    writer_name(&w, "b");
    writer_raw(&w, L("[1,2]"));
    writer_object_end(&w);
    writer_text(&w, "end");
    writer_array_end(&w);
    writer_name(&w, "last");
    writer_raw(&w, L("null"));
    writer_object_end(&w);

    const char *expected =
        "{\"empty\":{},\"list\":[[],true,false,null,{\"a\":1,\"b\":[1,2]},\"end\"],\"last\":null}";
    ck_ok(writer_status(&w));
    expect_jansson_text(&out, json_loads(expected, 0, NULL));
    buf_deinit(&out);
}

/* These bytes encode to the characters in which the two alphabets differ. */
TEST(bytes_are_written_as_padded_base64_or_unpadded_base64url)
{
    struct buf out = {0};
    struct item_writer w;
    writer_init(&w, &out);

    writer_array_begin(&w);
    writer_base64(&w, L("\xfb\xff\xbf\xfe"));
    writer_base64(&w, L(""));
    writer_base64url(&w, L("\xfb\xff\xbf\xfe"));
    writer_array_end(&w);

    ck_ok(writer_status(&w));
    ck_text(buf_slice(&out), "[\"+/+//g==\",\"\",\"-_-__g\"]");
    buf_deinit(&out);
}

TEST(lossy_string_replaces_invalid_bytes_and_escapes_invisible_characters)
{
    const struct varve_slice bytes = L("a\xff"          /* an invalid byte */
                                       "é\xe2\x82"      /* two bytes of a truncated character */
                                       "\n\0\""         /* what JSON always escapes */
                                       "\xc2\x9b"       /* U+009B, a terminal control */
                                       "\xe2\x80\xae"); /* U+202E, right-to-left override */
    struct buf out = {0};
    struct item_writer w;
    writer_init(&w, &out);

    writer_bytes_lossy(&w, bytes);

    /* Each invalid byte becomes U+FFFD, the replacement character. */
    ck_ok(writer_status(&w));
    ck_text(buf_slice(&out), "\"a\ufffdé\ufffd\ufffd\\n\\u0000\\\"\\u009b\\u202e\"");
    buf_deinit(&out);
}

TEST(resumed_writer_continues_an_array_with_a_comma)
{
    struct buf out = {0};
    struct item_writer w;
    ck_ok(buf_append_slice(&out, L("[1")));

    writer_resume(&w, &out, /* comma */ true);
    writer_uint(&w, 2);
    writer_array_end(&w);

    ck_ok(writer_status(&w));
    ck_text(buf_slice(&out), "[1,2]");
    buf_deinit(&out);
}
