/* JSON responses, compared byte for byte. */
#include "service/body/response_body.h"

#include <jansson.h>

#include "service/config/limits.h"
#include "support.h"

#define AT(number) ((struct item_stamp){.revision = (number)})

TEST(items)
{
    static const struct {
        struct varve_slice key, value;
        enum value_encoding encoding;
        const char *json;
    } cases[] = {
        {{(const uint8_t *)"user/1", 6},
         {(const uint8_t *)"hi", 2},
         VALUE_BASE64,
         "{\"key\":\"user/1\",\"value\":\"aGk=\",\"encoding\":\"base64\",\"revision\":42}"},
        {{(const uint8_t *)"k", 1},
         {(const uint8_t *)"hi\"", 3},
         VALUE_UTF8,
         "{\"key\":\"k\",\"value\":\"hi\\\"\",\"encoding\":\"utf8\",\"revision\":42}"},
        {{(const uint8_t *)"k", 1},
         {(const uint8_t *)"\xff", 1},
         VALUE_UTF8,
         "{\"key\":\"k\",\"value\":\"/w==\",\"encoding\":\"base64\",\"revision\":42}"},
        {{(const uint8_t *)"k", 1},
         {(const uint8_t *)"a\0", 2},
         VALUE_UTF8,
         "{\"key\":\"k\",\"value\":\"YQA=\",\"encoding\":\"base64\",\"revision\":42}"},
        {{(const uint8_t *)"\0\xff", 2},
         {NULL, 0},
         VALUE_BASE64,
         "{\"key64\":\"AP8\",\"value\":\"\",\"encoding\":\"base64\",\"revision\":42}"},
        {{(const uint8_t *)"k", 1},
         {NULL, 0},
         VALUE_UTF8,
         "{\"key\":\"k\",\"value\":\"\",\"encoding\":\"utf8\",\"revision\":42}"},
    };
    for (size_t i = 0; i < COUNT_OF(cases); i++) {
        struct buf out = {0};
        ck_ok(response_body_item(&out, cases[i].key, cases[i].value, cases[i].encoding, AT(42)));
        ck_text(buf_slice(&out), cases[i].json);
        buf_deinit(&out);
    }
}

/* Tries every one-byte key. Only ASCII characters other than NUL are encoded as text. */
TEST(every_byte_as_key)
{
    for (int c = 0; c < 256; c++) {
        uint8_t key[1] = {(uint8_t)c};
        struct buf out = {0};
        ck_ok(response_body_written(&out, varve_slice_of(key, 1), 7));
        json_t *root = json_loadb((const char *)out.data, out.size, JSON_REJECT_DUPLICATES, NULL);
        ck_assert_ptr_nonnull(root);
        ck_assert_uint_eq(json_object_size(root), 2);
        ck_assert_int_eq(json_integer_value(json_object_get(root, "revision")), 7);
        const json_t *text = json_object_get(root, "key"), *bytes = json_object_get(root, "key64");
        if (c != 0 && c < 128) {
            ck_assert_uint_eq(json_string_length(text), 1);
            ck_assert_int_eq(json_string_value(text)[0], c);
        } else {
            ck_assert_uint_eq(json_string_length(bytes), 2);
        }
        json_decref(root);
        buf_deinit(&out);
    }
}

TEST(pages)
{
    struct buf out = {0};
    struct item_page page;
    ck_ok(item_page_begin(&page, &out));
    ck_ok(item_page_end(&page, L(""), 9));
    ck_text(buf_slice(&out), "{\"items\":[],\"count\":0,\"truncated\":false,\"revision\":9}");
    buf_clear(&out);
    ck_ok(item_page_begin(&page, &out));
    ck_ok(item_page_add(&page, L("a"), L("1"), VALUE_BASE64, AT(3)));
    ck_ok(item_page_add_key(&page, L("b"), 12, AT(4)));
    ck_ok(item_page_end(&page, L("CURSOR"), 9));
    ck_text(buf_slice(&out),
            "{\"items\":[{\"key\":\"a\",\"value\":\"MQ==\",\"encoding\":\"base64\",\"revision\":3},"
            "{\"key\":\"b\",\"size\":12,\"revision\":4}],\"count\":2,\"truncated\":true,"
            "\"next_cursor\":\"CURSOR\",\"revision\":9}");
    buf_deinit(&out);
}

TEST(page_ends_at_its_bytes)
{
    struct buf out = {0}, big = {0};
    struct item_page page;
    ck_ok(buf_append_zeros(&big, LIMIT_RANGE_PAGE_BYTES + 1));
    ck_ok(item_page_begin(&page, &out));
    ck_ok(item_page_add(&page, L("a"), buf_slice(&big), VALUE_BASE64,
                        AT(3))); /* the first item is accepted at any size */
    size_t size = out.size;
    ck_status(item_page_add(&page, L("b"), L(""), VALUE_BASE64, AT(3)), VARVE_END);
    ck_status(item_page_add_key(&page, L("b"), 0, AT(3)), VARVE_END);
    ck_status(item_page_add(&page, L("b"), buf_slice(&big), VALUE_BASE64, AT(3)), VARVE_END);
    ck_assert_uint_eq(out.size, size);
    ck_assert_uint_eq(page.count, 1);

    /* A 1 MiB value is 1.4 MB in base64. A page has room for two and a small one, but not three. */
    buf_clear(&out);
    ck_ok(item_page_begin(&page, &out));
    struct varve_slice mib = varve_slice_of(big.data, 1 << 20);
    ck_ok(item_page_add(&page, L("a"), mib, VALUE_BASE64, AT(3)));
    ck_ok(item_page_add(&page, L("b"), mib, VALUE_BASE64, AT(3)));
    ck_status(item_page_add(&page, L("c"), mib, VALUE_BASE64, AT(3)), VARVE_END);
    ck_ok(item_page_add(&page, L("d"), L("x"), VALUE_BASE64, AT(3)));
    ck_ok(item_page_end(&page, L(""), 9));
    json_t *root = json_loadb((const char *)out.data, out.size, 0, NULL);
    ck_assert_uint_eq(json_array_size(json_object_get(root, "items")), 3);
    json_decref(root);
    buf_deinit(&out);
    buf_deinit(&big);
}

TEST(batch_results)
{
    struct batch_results results = {0};
    struct buf out = {0};
    ck_ok(batch_results_finish(&results, 60, &out));
    ck_text(buf_slice(&out), "{\"revision\":60,\"results\":[]}");
    buf_clear(&out);
    ck_ok(batch_results_add(&results, "put"));
    ck_ok(batch_results_add_item(&results, "get", L("hi"), VALUE_UTF8, AT(REVISION_OF_BATCH)));
    ck_ok(batch_results_add_missing(&results, "get"));
    ck_ok(batch_results_add_item(&results, "get", L("hi"), VALUE_BASE64, AT(12)));
    ck_ok(batch_results_add(&results, "delete"));
    ck_ok(batch_results_add_item(&results, "get", L(""), VALUE_BASE64, AT(REVISION_OF_BATCH)));
    ck_ok(batch_results_finish(&results, UINT64_MAX, &out));
    ck_text(buf_slice(&out),
            "{\"revision\":18446744073709551615,\"results\":[{\"op\":\"put\"},"
            "{\"op\":\"get\",\"found\":true,\"value\":\"hi\",\"encoding\":\"utf8\","
            "\"revision\":18446744073709551615},{\"op\":\"get\",\"found\":false},"
            "{\"op\":\"get\",\"found\":true,\"value\":\"aGk=\",\"encoding\":\"base64\","
            "\"revision\":12},{\"op\":\"delete\"},{\"op\":\"get\",\"found\":true,\"value\":\"\","
            "\"encoding\":\"base64\",\"revision\":18446744073709551615}]}");
    batch_results_deinit(&results);
    buf_deinit(&out);
}

TEST(longest_change_is_within_its_bound)
{
    const struct varve_change change = {.kind = VARVE_CHANGE_PUT,
                                        .revision = UINT64_MAX,
                                        .more = true,
                                        .key = L("\xff"),
                                        .value = L("\xff"),
                                        .attributes = {.expires_at_ms = 253402300798999,
                                                       .modified_at_ms = VARVE_MODIFIED_AT_MS_MAX},
                                        .time_ms = VARVE_MODIFIED_AT_MS_MAX};
    struct item_parts parts;
    struct buf out = {0};
    item_parts_init_change(&parts, &change, VALUE_BASE64);
    ck_ok(item_parts_write(&parts, &out, ITEM_PART_BYTES_MIN));
    ck_assert(parts.complete);
    ck_assert_uint_lt(out.size,
                      response_body_item_bytes_max(change.key, change.value.size, VALUE_BASE64));
    buf_deinit(&out);
}

TEST(expiring_values)
{
    const struct item_stamp stamp = {.revision = 3, .attributes.expires_at_ms = 1900000000000};
    struct batch_results results = {0};
    struct item_page page;
    struct buf out = {0};
    ck_ok(response_body_item(&out, L("a"), L(""), VALUE_UTF8, stamp));
    ck_text(buf_slice(&out), "{\"key\":\"a\",\"value\":\"\",\"encoding\":\"utf8\",\"revision\":3,"
                             "\"expires_at\":1900000000}");
    buf_clear(&out);
    ck_ok(item_page_begin(&page, &out));
    ck_ok(item_page_add_key(&page, L("a"), 0, stamp));
    ck_ok(item_page_end(&page, L(""), 9));
    ck_text(buf_slice(&out),
            "{\"items\":[{\"key\":\"a\",\"size\":0,\"revision\":3,\"expires_at\":1900000000}],"
            "\"count\":1,\"truncated\":false,\"revision\":9}");
    buf_clear(&out);
    ck_ok(batch_results_add(&results, "check"));
    ck_ok(batch_results_add_item(&results, "get", L(""), VALUE_UTF8, stamp));
    ck_ok(batch_results_add_item(&results, "get", L(""), VALUE_UTF8,
                                 (struct item_stamp){.revision = REVISION_OF_BATCH,
                                                     .attributes.expires_at_ms = 1900000001000}));
    ck_ok(batch_results_finish(&results, 60, &out));
    ck_assert_uint_le(out.size, batch_results_bytes_max(&results));
    ck_text(buf_slice(&out),
            "{\"revision\":60,\"results\":[{\"op\":\"check\"},"
            "{\"op\":\"get\",\"found\":true,\"value\":\"\",\"encoding\":\"utf8\",\"revision\":3,"
            "\"expires_at\":1900000000},"
            "{\"op\":\"get\",\"found\":true,\"value\":\"\",\"encoding\":\"utf8\",\"revision\":60,"
            "\"expires_at\":1900000001}]}");
    batch_results_deinit(&results);
    buf_deinit(&out);
}

TEST(batch_response_has_a_limit)
{
    struct batch_results results = {0};
    struct buf value = {0}, out = {0};
    ck_ok(buf_append_zeros(&value, 1 << 20));
    enum varve_status status = VARVE_OK;
    size_t count = 0;
    for (; status == VARVE_OK; count++) {
        buf_clear(&out);
        ck_ok(batch_results_finish(&results, UINT64_MAX, &out));
        ck_assert_uint_le(out.size, LIMIT_BATCH_RESPONSE_BYTES);
        status = batch_results_add_item(&results, "get", buf_slice(&value), VALUE_BASE64,
                                        AT(REVISION_OF_BATCH));
    }
    ck_status(status, VARVE_TOO_LARGE);
    ck_assert_uint_eq(count, 24); /* 23 values of 1.4 MB fit into 32 MiB; the 24th fails */
    ck_ok(buf_append_zeros(&value, LIMIT_BATCH_RESPONSE_BYTES));
    ck_status(batch_results_add_item(&results, "get", buf_slice(&value), VALUE_BASE64, AT(1)),
              VARVE_TOO_LARGE);
    batch_results_deinit(&results);
    buf_deinit(&value);
    buf_deinit(&out);
}
