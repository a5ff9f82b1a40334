/* The JSON writer compared with jansson, byte for byte. */
#include "json/item_writer.h"

#include <jansson.h>

#include "support.h"

/* Checks that `out` equals jansson's compact encoding of `value`. Takes ownership of `value`. */
static void ck_as_jansson(const struct buf *out, json_t *value)
{
    ck_assert_ptr_nonnull(value);
    char *expected = json_dumps(value, JSON_COMPACT | JSON_ENCODE_ANY);
    ck_assert_ptr_nonnull(expected);
    ck_text(buf_slice(out), expected);
    free(expected);
    json_decref(value);
}

TEST(every_byte_of_ascii)
{
    for (int c = 0; c < 128; c++) {
        char text[] = {'a', (char)c, 'z'};
        struct buf out = {0};
        struct item_writer w;
        writer_init(&w, &out);
        writer_string(&w, varve_slice_of(text, sizeof text));
        ck_ok(writer_status(&w));
        ck_as_jansson(&out, json_stringn(text, sizeof text));
        buf_deinit(&out);
    }
}

TEST(texts)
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
        "\xc2\x84\xe2\x80\xa7\xe2\x81\xa8",
        "\xef\xbf\xbf",
        "\x01\x02\x03long run without escapes and one at its end\n",
    };
    for (size_t i = 0; i < COUNT_OF(values); i++) {
        struct buf out = {0};
        struct item_writer w;
        writer_init(&w, &out);
        writer_text(&w, values[i]);
        ck_ok(writer_status(&w));
        ck_as_jansson(&out, json_string(values[i]));
        buf_deinit(&out);
    }
}

TEST(numbers)
{
    static const uint64_t values[] = {0, 1, 9, 10, 99, 100, 4294967296, INT64_MAX};
    for (size_t i = 0; i < COUNT_OF(values); i++) {
        struct buf out = {0};
        struct item_writer w;
        writer_init(&w, &out);
        writer_uint(&w, values[i]);
        ck_ok(writer_status(&w));
        ck_as_jansson(&out, json_integer((json_int_t)values[i]));
        buf_deinit(&out);
    }
}

TEST(values_beyond_jansson)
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

TEST(nested)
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
    ck_ok(writer_status(&w));
    ck_as_jansson(&out, json_pack("{s{}s[[]bbn{sis[ii]}s]sn}", "empty", "list", 1, 0, "a", 1, "b",
                                  1, 2, "end", "last"));
    buf_deinit(&out);
}

TEST(base64_values)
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

TEST(lossy_bytes)
{
    struct buf out = {0};
    struct item_writer w;
    writer_init(&w, &out);
    writer_bytes_lossy(&w, L("a\xff\xc3\xa9\xe2\x82\n\0\"\xc2\x9b\xe2\x80\xae"));
    ck_ok(writer_status(&w));
    ck_text(buf_slice(&out), "\"a\xef\xbf\xbd\xc3\xa9\xef\xbf\xbd\xef\xbf\xbd\\n\\u0000\\\""
                             "\\u009b\\u202e\"");
    buf_deinit(&out);
}

TEST(resumes)
{
    struct buf out = {0};
    struct item_writer w;
    ck_ok(buf_append(&out, "[1", 2));
    writer_resume(&w, &out, true);
    writer_uint(&w, 2);
    writer_array_end(&w);
    ck_ok(writer_status(&w));
    ck_text(buf_slice(&out), "[1,2]");
    buf_deinit(&out);
}
