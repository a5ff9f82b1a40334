/* JSON responses, compared byte for byte. */
#include "service/body/response_body_json.h"

#include <jansson.h>

#include "service/config/limits.h"
#include "sizes.h"
#include "support.h"

#define AT_REVISION(number) ((struct item_stamp){.revision = (number)})

TEST(item_falls_back_to_base64_for_keys_and_values_that_are_not_text)
{
    const struct {
        struct varve_slice key, value;
        enum value_encoding encoding; /* that the client asks for */
        const char *json;
    } cases[] = {
        {L("user/1"), L("hi"), VALUE_BASE64,
         "{\"key\":\"user/1\",\"value\":\"aGk=\",\"encoding\":\"base64\",\"revision\":42}"},
        {L("k"), L("hi\""), VALUE_UTF8,
         "{\"key\":\"k\",\"value\":\"hi\\\"\",\"encoding\":\"utf8\",\"revision\":42}"},
        {L("k"), L("\xff"), VALUE_UTF8,
         "{\"key\":\"k\",\"value\":\"/w==\",\"encoding\":\"base64\",\"revision\":42}"},
        {L("k"), L("a\0"), VALUE_UTF8,
         "{\"key\":\"k\",\"value\":\"YQA=\",\"encoding\":\"base64\",\"revision\":42}"},
        {L("\0\xff"),
         {NULL, 0},
         VALUE_BASE64,
         "{\"key64\":\"AP8\",\"value\":\"\",\"encoding\":\"base64\",\"revision\":42}"},
        {L("k"),
         {NULL, 0},
         VALUE_UTF8,
         "{\"key\":\"k\",\"value\":\"\",\"encoding\":\"utf8\",\"revision\":42}"},
    };

    for (size_t i = 0; i < COUNT_OF(cases); i++) {
        struct buf out = {0};
        ck_ok(response_body_item(&out, cases[i].key, cases[i].value, cases[i].encoding,
                                 AT_REVISION(42)));
        ck_text(buf_slice(&out), cases[i].json);
        buf_deinit(&out);
    }
}

/* Tries every one-byte key. Only ASCII characters other than NUL are encoded as text. */
TEST(one_byte_key_is_text_only_if_it_is_ascii_and_not_nul)
{
    for (int c = 0; c < 256; c++) {
        uint8_t key[1] = {(uint8_t)c};
        struct buf out = {0};

        ck_ok(response_body_written(&out, varve_slice_of(key, 1), /* revision */ 7));

        json_t *root = json_loadb((const char *)out.data, out.size, JSON_REJECT_DUPLICATES, NULL);
        ck_assert_ptr_nonnull(root);
        ck_assert_uint_eq(json_object_size(root), 2); /* the revision, and "key" or "key64" */
        ck_assert_int_eq(json_integer_value(json_object_get(root, "revision")), 7);
        const json_t *text = json_object_get(root, "key"), *bytes = json_object_get(root, "key64");
        if (c != 0 && c < 128) {
            ck_assert_uint_eq(json_string_length(text), 1);
            ck_assert_int_eq(json_string_value(text)[0], c);
        } else {
            ck_assert_uint_eq(json_string_length(bytes), 2); /* one byte in unpadded base64 */
        }
        json_decref(root);
        buf_deinit(&out);
    }
}

TEST(empty_page_has_no_items_and_no_cursor)
{
    struct buf out = {0};
    struct item_page page;

    ck_ok(item_page_begin(&page, &out));
    ck_ok(item_page_end(&page, /* cursor */ L(""), /* revision */ 9));

    ck_text(buf_slice(&out), "{\"items\":[],\"count\":0,\"truncated\":false,\"revision\":9}");
    buf_deinit(&out);
}

TEST(page_with_a_cursor_lists_its_items_and_is_marked_as_truncated)
{
    struct buf out = {0};
    struct item_page page;

    ck_ok(item_page_begin(&page, &out));
    ck_ok(item_page_add(&page, L("a"), L("1"), VALUE_BASE64, AT_REVISION(3)));
    ck_ok(item_page_add_key(&page, L("b"), /* size */ 12, AT_REVISION(4)));
    ck_ok(item_page_end(&page, /* cursor */ L("CURSOR"), /* revision */ 9));

    ck_text(buf_slice(&out),
            "{\"items\":[{\"key\":\"a\",\"value\":\"MQ==\",\"encoding\":\"base64\",\"revision\":3},"
            "{\"key\":\"b\",\"size\":12,\"revision\":4}],\"count\":2,\"truncated\":true,"
            "\"next_cursor\":\"CURSOR\",\"revision\":9}");
    buf_deinit(&out);
}

TEST(page_takes_a_first_item_of_any_size_but_then_no_more)
{
    struct buf out = {0}, big = {0};
    struct item_page page;
    ck_ok(buf_append_zeros(&big, LIMIT_RANGE_PAGE_BYTES + 1));
    ck_ok(item_page_begin(&page, &out));

    ck_ok(item_page_add(&page, L("a"), buf_slice(&big), VALUE_BASE64, AT_REVISION(3)));
    size_t size = out.size;

    ck_ok(item_page_add(&page, L("b"), L(""), VALUE_BASE64, AT_REVISION(3)));
    ck_assert(page.is_full);
    ck_ok(item_page_add_key(&page, L("b"), /* size */ 0, AT_REVISION(3)));
    ck_ok(item_page_add(&page, L("b"), buf_slice(&big), VALUE_BASE64, AT_REVISION(3)));
    ck_assert_uint_eq(out.size, size);
    ck_assert_uint_eq(page.count, 1);
    buf_deinit(&out);
    buf_deinit(&big);
}

/* A value of 1 MiB is 1.33 MiB in base64. A page of 4 MiB has room for two and a small one, but
 * not for three. */
TEST(item_that_does_not_fit_leaves_the_page_valid)
{
    struct buf out = {0}, big = {0};
    struct item_page page;
    ck_ok(buf_append_zeros(&big, MIB(1)));
    ck_ok(item_page_begin(&page, &out));
    struct varve_slice mib = varve_slice_of(big.data, MIB(1));

    ck_ok(item_page_add(&page, L("a"), mib, VALUE_BASE64, AT_REVISION(3)));
    ck_ok(item_page_add(&page, L("b"), mib, VALUE_BASE64, AT_REVISION(3)));
    ck_assert(!page.is_full);
    ck_ok(item_page_add(&page, L("c"), mib, VALUE_BASE64, AT_REVISION(3)));
    ck_assert(page.is_full);
    ck_ok(item_page_add(&page, L("d"), L("x"), VALUE_BASE64, AT_REVISION(3)));
    ck_ok(item_page_end(&page, /* cursor */ L(""), /* revision */ 9));

    json_t *root = json_loadb((const char *)out.data, out.size, 0, NULL);
    ck_assert_uint_eq(json_array_size(json_object_get(root, "items")), 3); /* a, b and d */
    json_decref(root);
    buf_deinit(&out);
    buf_deinit(&big);
}

TEST(batch_without_operations_has_empty_results)
{
    struct batch_results results = {0};
    struct buf out = {0};

    ck_ok(batch_results_finish(&results, /* revision */ 60, /* sums */ NULL, &out));

    ck_text(buf_slice(&out), "{\"revision\":60,\"results\":[]}");
    batch_results_deinit(&results);
    buf_deinit(&out);
}

/* A get of a key that the same batch has written has REVISION_OF_BATCH, because the revision is
 * known only after the commit. Here it is UINT64_MAX, the longest in text. */
TEST(batch_results_keep_their_order_and_get_the_revision_of_the_batch)
{
    struct batch_results results = {0};
    struct buf out = {0};
    ck_ok(batch_results_add(&results, "put"));
    ck_ok(batch_results_add_item(&results, "get", L("hi"), VALUE_UTF8,
                                 AT_REVISION(REVISION_OF_BATCH)));
    ck_ok(batch_results_add_missing(&results, "get"));
    ck_ok(batch_results_add_item(&results, "get", L("hi"), VALUE_BASE64, AT_REVISION(12)));
    ck_ok(batch_results_add(&results, "delete"));
    ck_ok(batch_results_add_item(&results, "get", L(""), VALUE_BASE64,
                                 AT_REVISION(REVISION_OF_BATCH)));

    ck_ok(batch_results_finish(&results, /* revision */ UINT64_MAX, /* sums */ NULL, &out));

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

/* The bound must allow for the longest possible text around a key and a value. So this change
 * has the largest revision and times, and a key and a value that need base64. */
TEST(longest_change_is_within_its_bound)
{
    const struct varve_change change = {
        .kind = VARVE_CHANGE_PUT,
        .revision = UINT64_MAX,
        .more = true,
        .key = L("\xff"),
        .value = L("\xff"),
        .attributes = {.expires_at_ms = 253402300798999 /* in the year 9999 */,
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

TEST(expiry_is_given_in_seconds_in_items_and_pages)
{
    const struct item_stamp stamp = {.revision = 3, .attributes.expires_at_ms = 1900000000000};
    struct item_page page;
    struct buf out = {0};

    ck_ok(response_body_item(&out, L("a"), L(""), VALUE_UTF8, stamp));
    ck_text(buf_slice(&out), "{\"key\":\"a\",\"value\":\"\",\"encoding\":\"utf8\",\"revision\":3,"
                             "\"expires_at\":1900000000}");

    buf_clear(&out);
    ck_ok(item_page_begin(&page, &out));
    ck_ok(item_page_add_key(&page, L("a"), /* size */ 0, stamp));
    ck_ok(item_page_end(&page, /* cursor */ L(""), /* revision */ 9));
    ck_text(buf_slice(&out),
            "{\"items\":[{\"key\":\"a\",\"size\":0,\"revision\":3,\"expires_at\":1900000000}],"
            "\"count\":1,\"truncated\":false,\"revision\":9}");
    buf_deinit(&out);
}

/* The second sum is the longest possible one, so it tests the upper bound of the size. */
TEST(pending_sums_are_written_like_known_ones)
{
    const struct batch_sum sums[] = {{7}, {INT64_MIN, LIMIT_EXPIRES_AT_S * 1000 - 1}};
    const char *const texts[] = {"7", "-9223372036854775808"};
    const struct item_stamp stamp = {.revision = REVISION_OF_BATCH};
    struct batch_results pending = {0}, known = {0};
    struct buf actual = {0}, expected = {0};
    for (size_t i = 0; i < ARRAY_COUNT(sums); i++) {
        const size_t bytes_before = batch_results_bytes_max(&pending);
        const size_t known_bytes_before = batch_results_bytes_max(&known);
        ck_ok(batch_results_add_pending_sum(&pending, "add"));
        ck_ok(batch_results_add_text(&known, "add", varve_slice_str(texts[i]),
                                     sums[i].expires_at_ms));
        ck_assert_uint_ge(batch_results_bytes_max(&pending) - bytes_before,
                          batch_results_bytes_max(&known) - known_bytes_before);
        ck_ok(batch_results_add_item(&pending, "get", L("x"), VALUE_UTF8, stamp));
        ck_ok(batch_results_add_item(&known, "get", L("x"), VALUE_UTF8, stamp));
    }

    ck_ok(batch_results_finish(&pending, /* revision */ 60, sums, &actual));
    ck_ok(batch_results_finish(&known, /* revision */ 60, /* sums */ NULL, &expected));

    ck_assert_int_eq(varve_slice_compare(buf_slice(&actual), buf_slice(&expected)), 0);
    batch_results_deinit(&pending);
    batch_results_deinit(&known);
    buf_deinit(&actual);
    buf_deinit(&expected);
}

TEST(expiry_is_given_in_seconds_in_batch_results)
{
    const struct item_stamp stamp = {.revision = 3, .attributes.expires_at_ms = 1900000000000};
    struct batch_results results = {0};
    struct buf out = {0};
    ck_ok(batch_results_add(&results, "check"));
    ck_ok(batch_results_add_item(&results, "get", L(""), VALUE_UTF8, stamp));
    ck_ok(batch_results_add_item(&results, "get", L(""), VALUE_UTF8,
                                 (struct item_stamp){.revision = REVISION_OF_BATCH,
                                                     .attributes.expires_at_ms = 1900000001000}));

    ck_ok(batch_results_finish(&results, /* revision */ 60, /* sums */ NULL, &out));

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

TEST(batch_results_are_refused_before_the_response_exceeds_its_limit)
{
    struct batch_results results = {0};
    struct buf value = {0}, out = {0};
    ck_ok(buf_append_zeros(&value, MIB(1)));

    enum varve_status status = VARVE_OK;
    size_t count = 0;
    for (; status == VARVE_OK; count++) {
        buf_clear(&out);
        ck_ok(batch_results_finish(&results, /* revision */ UINT64_MAX, /* sums */ NULL, &out));
        ck_assert_uint_le(out.size, LIMIT_BATCH_RESPONSE_BYTES);
        status = batch_results_add_item(&results, "get", buf_slice(&value), VALUE_BASE64,
                                        AT_REVISION(REVISION_OF_BATCH));
    }

    ck_status(status, VARVE_TOO_LARGE);
    ck_assert_uint_eq(count, 24); /* 23 values of 1.4 MB fit into 32 MiB; the 24th fails */

    /* A single value that is larger than the limit is refused too. */
    ck_ok(buf_append_zeros(&value, LIMIT_BATCH_RESPONSE_BYTES));
    ck_status(
        batch_results_add_item(&results, "get", buf_slice(&value), VALUE_BASE64, AT_REVISION(1)),
        VARVE_TOO_LARGE);
    batch_results_deinit(&results);
    buf_deinit(&value);
    buf_deinit(&out);
}
