/* Scans of whole ranges, step by step. */
#include "engine/db_impl.h"
#include "service/scan/scan.h"

#include <stdio.h>

#include "service/config/limits.h"
#include "service/resp/handlers.h"
#include "sizes.h"
#include "support.h"
#include "tmpdir.h"

/* The entries of put_numbered_keys that one step visits, give or take one. */
#define KEYS_PER_STEP (WORK_STEP_BYTES / (WORK_ENTRY_BYTES + sizeof "000000value" - 1))

struct fixture {
    struct tmpdir dir;
    struct varve_db *db;
    struct query query;
    struct problem problem;
    struct work work;
    struct scan *scan;
};

/* All puts give this time of change. */
static const struct varve_attributes attributes = {.modified_at_ms = 7};

static void fixture_init(struct fixture *f)
{
    struct varve_options options;
    varve_options_init(&options);
    options.sync_writes = false;
    *f = (struct fixture){0};
    tmpdir_make(&f->dir);
    ck_ok(varve_open(f->dir.path, &options, &f->db, NULL));
}

static void end_scan(struct fixture *f)
{
    scan_free(f->scan);
    query_deinit(&f->query);
    problem_deinit(&f->problem);
    f->scan = NULL;
    f->query = (struct query){0};
}

static void fixture_deinit(struct fixture *f)
{
    end_scan(f);
    ck_ok(varve_close(f->db));
    tmpdir_remove(&f->dir);
}

static void begin_scan(struct fixture *f, const char *query, enum range_form form)
{
    /* The tests count the steps of a first scan. A later one would seek past the tombstones. */
    dead_spans_deinit(&f->db->versions.dead_spans);
    dead_spans_init(&f->db->versions.dead_spans);

    end_scan(f);
    f->work = (struct work){0};
    ck_ok(scan_new(f->db, &f->work, &f->scan));
    ck_ok(query_parse(&f->query, varve_slice_str(query), &f->problem));
    ck_ok(range_query_parse(&f->scan->range, &f->query, form, &f->problem));
}

/* Writes the keys 000000, 000001 and so on in one batch, each with the value "value". */
static void put_numbered_keys(struct fixture *f, unsigned count)
{
    struct varve_batch *batch = NULL;
    ck_ok(varve_batch_new(&batch));
    for (unsigned i = 0; i < count; i++) {
        char key[16];
        snprintf(key, sizeof key, "%06u", i);
        ck_ok(varve_batch_put_with(batch, varve_slice_str(key), L("value"), &attributes));
    }
    ck_ok(varve_write(f->db, batch, VARVE_SYNC_DEFAULT, NULL));
    varve_batch_free(batch);
}

static uint64_t count_all(struct fixture *f, const char *query, size_t *ret_steps)
{
    enum varve_status status = VARVE_PAUSED;
    begin_scan(f, query, RANGE_COUNT);
    for (*ret_steps = 0; status == VARVE_PAUSED; ++*ret_steps)
        status = scan_count(f->scan);
    ck_status(status, VARVE_END);
    return f->scan->count;
}

TEST(count_of_an_empty_store_is_zero_at_revision_zero)
{
    struct fixture f;
    size_t steps = 0;
    fixture_init(&f);

    ck_assert_uint_eq(count_all(&f, "", &steps), 0);

    ck_assert_uint_eq(f.scan->revision, 0);
    fixture_deinit(&f);
}

TEST(count_has_the_live_keys_of_its_range_and_takes_steps_in_proportion)
{
    const unsigned keys = 2 * KEYS_PER_STEP + 9; /* a few more than two steps visit */
    const uint64_t revision = 2;                 /* one batch of puts, and one delete */
    struct fixture f;
    size_t steps = 0;
    fixture_init(&f);
    put_numbered_keys(&f, keys);
    ck_ok(varve_delete(f.db, L("000007"), VARVE_SYNC_DEFAULT, NULL));

    ck_assert_uint_eq(count_all(&f, "", &steps), keys - 1);
    ck_assert_uint_eq(f.scan->revision, revision);
    ck_assert_uint_eq(steps, 3);
    ck_assert_uint_eq(count_all(&f, "reverse=true", &steps), keys - 1);

    ck_assert_uint_eq(count_all(&f, "start=000005&end=000010", &steps), 4); /* 5, 6, 8, 9 */
    ck_assert_uint_eq(steps, 1);
    ck_assert_uint_eq(count_all(&f, "prefix=00001", &steps), 10); /* 10 to 19 */

    /* An empty range still reports the revision. */
    ck_assert_uint_eq(count_all(&f, "start=5&end=5", &steps), 0);
    ck_assert_uint_eq(f.scan->revision, revision);
    fixture_deinit(&f);
}

TEST(scan_does_not_see_a_write_between_its_steps)
{
    struct fixture f;
    fixture_init(&f);
    put_numbered_keys(&f, KEYS_PER_STEP + 10); /* needs two steps */
    begin_scan(&f, "", RANGE_COUNT);
    ck_status(scan_count(f.scan), VARVE_PAUSED);

    ck_ok(varve_put(f.db, L("zzz"), L(""), VARVE_SYNC_DEFAULT, NULL));
    ck_status(scan_count(f.scan), VARVE_END);

    ck_assert_uint_eq(f.scan->count, KEYS_PER_STEP + 10);
    ck_assert_uint_eq(f.scan->revision, 1); /* the batch of numbered keys */
    fixture_deinit(&f);
}

TEST(cancelled_count_stops_at_its_next_step_and_keeps_the_first_reason)
{
    struct fixture f;
    fixture_init(&f);
    put_numbered_keys(&f, 2 * KEYS_PER_STEP);
    begin_scan(&f, "", RANGE_COUNT);
    ck_status(scan_count(f.scan), VARVE_PAUSED);

    cancel_set(&f.work.cancel, CANCEL_DRAINED);
    cancel_set(&f.work.cancel, CANCEL_CLIENT_GONE);

    ck_status(scan_count(f.scan), VARVE_CANCELLED);
    ck_assert_int_eq(cancel_get(&f.work.cancel), CANCEL_DRAINED);
    ck_assert(f.scan->iterator == NULL);
    ck_assert_uint_lt(f.scan->count, KEYS_PER_STEP + 2); /* one step, give or take a key */
    fixture_deinit(&f);
}

/* Returns all chunks concatenated and checks their size. The caller frees the result with
 * buf_deinit. */
static struct buf stream_all(struct fixture *f, const char *query, size_t *ret_chunks)
{
    struct buf all = {0}, chunk = {0};
    enum varve_status status = VARVE_OK;
    begin_scan(f, query, RANGE_STREAM);
    for (*ret_chunks = 0; status == VARVE_OK; ++*ret_chunks) {
        buf_clear(&chunk);
        status = scan_fill(f->scan, &chunk);
        ck_assert_uint_gt(chunk.size, 0);
        if (status == VARVE_OK)
            ck_assert_uint_le(chunk.size, LIMIT_SCAN_CHUNK_BYTES);
        ck_ok(buf_append_slice(&all, buf_slice(&chunk)));
    }
    ck_status(status, VARVE_END);
    ck_assert(f->scan->iterator == NULL);
    buf_deinit(&chunk);
    return all;
}

static const void *find_text(const struct buf *bytes, const char *text)
{
    return memmem(bytes->data, bytes->size, text, strlen(text));
}

/* The value sizes to test. Around 98,304 bytes, a value's base64 fills a chunk of 128 KiB. Some are
 * larger than any chunk. */
static const size_t sizes[] = {
    0,     1,      2,      3,      100,    16000,  16001,  32768,  65536,  98000, 98100,
    98179, 98180,  98304,  98305,  98306,  131072, 131073, 300000, 7,      5,     20000,
    20000, 200001, 200002, 200003, 400000, 400001, 999999, 1,      131000, 98200, 0,
};

/* Returns a value of sizes[at] bytes. Its content varies with `at`: text that needs escapes in
 * JSON or not, and sometimes an end that is not UTF-8. The caller frees it. */
static uint8_t *make_value(size_t at)
{
    static const char *const texts[] = {"plain", "quo\"te", "\x01\x1f", "gr\xc3\xbc\xc3\x9f", "\\"};
    uint8_t *value = malloc(sizes[at] + 8);
    ck_assert_ptr_nonnull(value);
    const char *text = texts[at % COUNT_OF(texts)];
    size_t size = 0;
    while (size + strlen(text) <= sizes[at]) {
        memcpy(value + size, text, strlen(text));
        size += strlen(text);
    }
    while (size < sizes[at])
        value[size++] = at % 3 == 0 ? 0xff : 'x';
    return value;
}

/* Makes keys that sort by `at`. Some have the maximum length, and some are text that needs
 * escapes, while the others need base64. Returns the size. */
static size_t make_key(size_t at, uint8_t *ret_key)
{
    size_t size = at % 4 == 1 ? VARVE_KEY_BYTES_MAX : 3;
    memset(ret_key, at % 5 == 2 ? 0x01 : 0xfe, size);
    ret_key[0] = (uint8_t)at;
    return size;
}

/* Checks that the stream has exactly the bytes that encoding each item on its own gives. */
static void expect_stream_of_all_items(struct fixture *f, const char *query,
                                       enum value_encoding encoding, bool reverse)
{
    struct buf expected = {0};
    size_t chunks = 0;
    for (size_t i = 0; i < COUNT_OF(sizes); i++) {
        size_t at = reverse ? COUNT_OF(sizes) - 1 - i : i;
        uint8_t key[VARVE_KEY_BYTES_MAX], *value = make_value(at);
        size_t key_size = make_key(at, key);
        struct item_stamp stamp = {at + 1, attributes};
        ck_ok(response_body_item(&expected, varve_slice_of(key, key_size),
                                 varve_slice_of(value, sizes[at]), encoding, stamp));
        ck_ok(buf_append_byte(&expected, '\n'));
        free(value);
    }
    ck_ok(buf_append_format(&expected, "{\"count\":%zu,\"revision\":%zu,\"truncated\":false}\n",
                            COUNT_OF(sizes), COUNT_OF(sizes)));
    struct buf found = stream_all(f, query, &chunks);
    ck_assert_uint_gt(chunks, 20);
    ck_bytes(buf_slice(&found), buf_slice(&expected));
    buf_deinit(&found);
    buf_deinit(&expected);
}

/* The values range from empty to several chunks. Each stream must equal its items encoded one by
 * one, and no chunk may exceed the limit. */
TEST(stream_splits_items_of_any_size_across_chunks_without_changing_them)
{
    struct fixture f;
    fixture_init(&f);
    for (size_t i = 0; i < COUNT_OF(sizes); i++) {
        uint8_t key[VARVE_KEY_BYTES_MAX], *value = make_value(i);
        size_t key_size = make_key(i, key);
        struct varve_batch *batch = NULL;
        ck_ok(varve_batch_new(&batch));
        ck_ok(varve_batch_put_with(batch, varve_slice_of(key, key_size),
                                   varve_slice_of(value, sizes[i]), &attributes));
        ck_ok(varve_write(f.db, batch, VARVE_SYNC_DEFAULT, NULL));
        varve_batch_free(batch);
        free(value);
    }

    expect_stream_of_all_items(&f, "", VALUE_BASE64, /* reverse */ false);
    expect_stream_of_all_items(&f, "encoding=utf8", VALUE_UTF8, /* reverse */ false);
    expect_stream_of_all_items(&f, "encoding=utf8&reverse=true", VALUE_UTF8, /* reverse */ true);
    fixture_deinit(&f);
}

TEST(stream_of_keys_has_a_line_for_each_key_and_fills_its_chunks)
{
    const unsigned keys = 20000; /* several chunks */
    struct fixture f;
    size_t chunks = 0;
    fixture_init(&f);
    put_numbered_keys(&f, keys);

    struct buf found = stream_all(&f, "keys_only=true", &chunks);

    /* One batch has written all keys, with the value "value" and the time of change 7. */
    struct buf expected = {0};
    for (unsigned i = 0; i < keys; i++)
        ck_ok(buf_append_format(
            &expected, "{\"key\":\"%06u\",\"size\":5,\"revision\":1,\"modified_at_ms\":7}\n", i));
    ck_ok(
        buf_append_format(&expected, "{\"count\":%u,\"revision\":1,\"truncated\":false}\n", keys));
    ck_bytes(buf_slice(&found), buf_slice(&expected));
    ck_assert_uint_eq(chunks, expected.size / LIMIT_SCAN_CHUNK_BYTES + 1);
    buf_deinit(&found);
    buf_deinit(&expected);
    fixture_deinit(&f);
}

TEST(stream_of_an_empty_range_has_only_its_summary_line)
{
    struct fixture f;
    size_t chunks = 0;
    fixture_init(&f);
    put_numbered_keys(&f, 3); /* 000000 to 000002, at revision 1 */
    static const char *const queries[] = {"start=a", "start=0&end=0", "prefix=1"};

    for (size_t i = 0; i < COUNT_OF(queries); i++) {
        struct buf found = stream_all(&f, queries[i], &chunks);
        ck_text(buf_slice(&found), "{\"count\":0,\"revision\":1,\"truncated\":false}\n");
        buf_deinit(&found);
    }
    fixture_deinit(&f);
}

TEST(stream_with_a_limit_is_truncated_only_if_keys_remain)
{
    struct fixture f;
    size_t chunks = 0;
    fixture_init(&f);
    put_numbered_keys(&f, 1500);

    /* A truncated stream ends with a cursor. All keys have the value "value" and the time 7. */
    struct buf found = stream_all(&f, "keys_only=true&limit=1", &chunks);
    static const char start[] =
        "{\"key\":\"000000\",\"size\":5,\"revision\":1,\"modified_at_ms\":7}\n"
        "{\"count\":1,\"revision\":1,\"truncated\":true,"
        "\"next_cursor\":\"";
    ck_assert_uint_gt(found.size, sizeof start);
    ck_bytes(varve_slice_of(found.data, sizeof start - 1), L(start));
    buf_deinit(&found);

    /* The limit is the number of keys, or more. */
    static const char *const all[] = {"limit=1500", "limit=1501", "limit=18446744073709551615"};
    for (size_t i = 0; i < COUNT_OF(all); i++) {
        found = stream_all(&f, all[i], &chunks);
        ck_assert_uint_eq(f.scan->count, 1500);
        ck_assert_ptr_nonnull(find_text(&found, "\"truncated\":false"));
        buf_deinit(&found);
    }

    /* A single key remains. */
    found = stream_all(&f, "limit=1499", &chunks);
    ck_assert_uint_eq(f.scan->count, 1499);
    ck_assert_ptr_nonnull(find_text(&found, "\"truncated\":true"));
    buf_deinit(&found);
    fixture_deinit(&f);
}

TEST(cancelled_or_closed_stream_frees_its_iterator)
{
    struct fixture f;
    struct buf chunk = {0};
    fixture_init(&f);
    put_numbered_keys(&f, 20000); /* several chunks */

    begin_scan(&f, "", RANGE_STREAM);
    ck_ok(scan_fill(f.scan, &chunk));
    cancel_set(&f.work.cancel, CANCEL_STUCK);
    buf_clear(&chunk);
    ck_status(scan_fill(f.scan, &chunk), VARVE_CANCELLED);
    ck_assert(f.scan->iterator == NULL);

    begin_scan(&f, "", RANGE_STREAM);
    buf_clear(&chunk);
    ck_ok(scan_fill(f.scan, &chunk));
    scan_close(f.scan);
    ck_assert(f.scan->iterator == NULL);
    buf_deinit(&chunk);
    fixture_deinit(&f);
}

#define TOMBSTONE_STEPS 3u /* the steps that a scan needs to skip them */
#define TOMBSTONES (TOMBSTONE_STEPS * LIMIT_SCAN_STEP_HIDDEN)

/* Writes the key 000000, tombstones for the next TOMBSTONES keys, and then the key 012289. */
static void put_two_keys_around_tombstones(struct fixture *f)
{
    struct varve_batch *batch = NULL;
    ck_ok(varve_batch_new(&batch));
    for (unsigned i = 0; i < TOMBSTONES + 2; i++) {
        char key[16];
        snprintf(key, sizeof key, "%06u", i);
        if (i == 0 || i == TOMBSTONES + 1)
            ck_ok(varve_batch_put_with(batch, varve_slice_str(key), L("value"), &attributes));
        else
            ck_ok(varve_batch_delete(batch, varve_slice_str(key)));
    }
    ck_ok(varve_write(f->db, batch, VARVE_SYNC_DEFAULT, NULL));
    varve_batch_free(batch);
}

/* Runs all steps of a scan for one page, and returns the page. The caller frees it with
 * buf_deinit. */
static struct buf page_all(struct fixture *f, const char *query, size_t *ret_steps)
{
    struct buf page = {0};
    enum varve_status status = VARVE_PAUSED;
    begin_scan(f, query, RANGE_PAGE);
    for (*ret_steps = 0; status == VARVE_PAUSED; ++*ret_steps)
        status = scan_page(f->scan, &page);
    ck_status(status, VARVE_END);
    ck_assert(f->scan->iterator == NULL);
    return page;
}

static void expect_steps_and_page(struct fixture *f, const char *query, size_t expected_steps,
                                  const char *text)
{
    size_t steps = 0;
    struct buf page = page_all(f, query, &steps);
    ck_text(buf_slice(&page), text);
    ck_assert_uint_eq(steps, expected_steps);
    buf_deinit(&page);
}

/* The values alone would fit into LIMIT_INLINE_JSON_BYTES, but their base64 doesn't. */
TEST(loop_gives_up_a_large_page_at_its_first_item)
{
    static const uint8_t value[LIMIT_INLINE_JSON_BYTES / 5];
    struct fixture f;
    struct buf out = {0};
    fixture_init(&f);
    for (const char *key = "abcd"; *key != '\0'; key++)
        ck_ok(varve_put(f.db, varve_slice_of(key, 1), varve_slice_of(value, sizeof value),
                        VARVE_SYNC_OFF, NULL));
    begin_scan(&f, "limit=4", RANGE_PAGE);

    ck_status(scan_page_on_loop(f.scan, &out), VARVE_PAUSED);

    ck_assert_int_eq(f.work.pause_reason, RETRY_SCAN);
    ck_assert_uint_lt(f.work.spent, sizeof value); /* it has passed no item */
    buf_deinit(&out);
    fixture_deinit(&f);
}

/* Between the keys 000000 and 012289 lie as many tombstones as TOMBSTONE_STEPS steps may skip,
 * so that one scan cannot hold a thread for long. The key behind them takes one more step. */
TEST(page_pauses_among_tombstones_and_still_finds_the_keys_around_them)
{
    static const char *const truncated[] = {"keys_only=true&limit=1",
                                            "keys_only=true&limit=1&reverse=true"};
    struct fixture f;
    size_t steps = 0;
    fixture_init(&f);
    put_two_keys_around_tombstones(&f);

    expect_steps_and_page(
        &f, "keys_only=true", TOMBSTONE_STEPS + 1,
        "{\"items\":[{\"key\":\"000000\",\"size\":5,\"revision\":1,\"modified_at_ms\":7},{"
        "\"key\":\"012289\","
        "\"size\":5,\"revision\":1,\"modified_at_ms\":7}],\"count\":2,\"truncated\":false,"
        "\"revision\":1}");
    expect_steps_and_page(
        &f, "keys_only=true&reverse=true", TOMBSTONE_STEPS + 1,
        "{\"items\":[{\"key\":\"012289\",\"size\":5,\"revision\":1,\"modified_at_ms\":7},{"
        "\"key\":\"000000\","
        "\"size\":5,\"revision\":1,\"modified_at_ms\":7}],\"count\":2,\"truncated\":false,"
        "\"revision\":1}");

    /* These ranges have only tombstones, and nothing at all. */
    expect_steps_and_page(&f, "keys_only=true&start=000001&end=012289", TOMBSTONE_STEPS,
                          "{\"items\":[],\"count\":0,\"truncated\":false,\"revision\":1}");
    expect_steps_and_page(&f, "start=5&end=5", 1,
                          "{\"items\":[],\"count\":0,\"truncated\":false,\"revision\":1}");

    /* Even a page of one key must skip them all, to know whether it is truncated. */
    for (size_t i = 0; i < COUNT_OF(truncated); i++) {
        struct buf page = page_all(&f, truncated[i], &steps);
        ck_assert_uint_eq(steps, TOMBSTONE_STEPS + 1);
        ck_assert_ptr_nonnull(find_text(&page, "\"count\":1,\"truncated\":true"));
        buf_deinit(&page);
    }
    fixture_deinit(&f);
}

/* The tombstones fill TOMBSTONE_STEPS steps, and the key behind them takes one more. */
TEST(count_pauses_among_tombstones_in_both_directions)
{
    struct fixture f;
    size_t steps = 0;
    fixture_init(&f);
    put_two_keys_around_tombstones(&f);

    ck_assert_uint_eq(count_all(&f, "", &steps), 2);
    ck_assert_uint_eq(steps, TOMBSTONE_STEPS + 1);

    ck_assert_uint_eq(count_all(&f, "reverse=true", &steps), 2);
    ck_assert_uint_eq(steps, TOMBSTONE_STEPS + 1);
    fixture_deinit(&f);
}

/* Between the keys 000000 and 012289 lie as many tombstones as TOMBSTONE_STEPS steps may skip.
 * With a limit of one, the stream must skip them too, to know that it is truncated. */
TEST(stream_pauses_among_tombstones_and_continues_in_the_same_chunk)
{
    static const struct {
        const char *query, *end; /* `end` follows the line of the first key */
    } cases[] = {
        {"keys_only=true", "{\"key\":\"012289\",\"size\":5,\"revision\":1,\"modified_at_ms\":7}\n"
                           "{\"count\":2,\"revision\":1,\"truncated\":false}\n"},
        {"keys_only=true&limit=1", "{\"count\":1,\"revision\":1,\"truncated\":true,"},
    };
    struct fixture f;
    fixture_init(&f);
    put_two_keys_around_tombstones(&f);

    for (size_t i = 0; i < COUNT_OF(cases); i++) {
        struct buf chunk = {0};
        static const char first[] =
            "{\"key\":\"000000\",\"size\":5,\"revision\":1,\"modified_at_ms\":7}\n";
        size_t pauses = 0;

        begin_scan(&f, cases[i].query, RANGE_STREAM);
        enum varve_status status = scan_fill(f.scan, &chunk);
        for (; status == VARVE_PAUSED; pauses++)
            status = scan_fill(f.scan, &chunk);

        ck_status(status, VARVE_END);
        ck_assert_uint_eq(pauses, TOMBSTONE_STEPS);
        ck_assert(memcmp(chunk.data, first, sizeof first - 1) == 0);
        ck_assert(memcmp(chunk.data + sizeof first - 1, cases[i].end, strlen(cases[i].end)) == 0);
        buf_deinit(&chunk);
    }
    fixture_deinit(&f);
}

/* Both scans start at the first tombstone, so they are cancelled before they have met any key. */
TEST(page_and_stream_can_be_cancelled_among_tombstones)
{
    struct fixture f;
    struct buf page = {0};
    fixture_init(&f);
    put_two_keys_around_tombstones(&f);

    begin_scan(&f, "start=000001", RANGE_PAGE);
    ck_status(scan_page(f.scan, &page), VARVE_PAUSED);
    cancel_set(&f.work.cancel, CANCEL_DRAINED);
    ck_status(scan_page(f.scan, &page), VARVE_CANCELLED);
    ck_assert(f.scan->iterator == NULL);

    begin_scan(&f, "start=000001", RANGE_STREAM);
    buf_clear(&page);
    ck_status(scan_fill(f.scan, &page), VARVE_PAUSED);
    cancel_set(&f.work.cancel, CANCEL_TIMED_OUT);
    ck_status(scan_fill(f.scan, &page), VARVE_CANCELLED);
    ck_assert(f.scan->iterator == NULL);
    buf_deinit(&page);
    fixture_deinit(&f);
}

/* Each value is half of a step's budget, so a step visits two entries, and five take three
 * steps. */
TEST(large_values_limit_a_step_even_if_only_keys_are_returned)
{
    const size_t half_a_step = WORK_STEP_BYTES / 2;
    struct fixture f;
    struct buf out = {0};
    size_t steps = 0;
    fixture_init(&f);
    uint8_t *value = calloc(1, half_a_step);
    ck_assert_ptr_nonnull(value);
    for (unsigned i = 0; i < 5; i++) {
        const uint8_t key = (uint8_t)('a' + i);
        ck_ok(varve_put(f.db, varve_slice_of(&key, 1), varve_slice_of(value, half_a_step),
                        VARVE_SYNC_OFF, NULL));
    }

    ck_assert_uint_eq(count_all(&f, "", &steps), 5);
    ck_assert_uint_eq(steps, 3);

    begin_scan(&f, "keys_only=true", RANGE_PAGE);
    ck_status(scan_page(f.scan, &out), VARVE_PAUSED);
    ck_status(scan_page(f.scan, &out), VARVE_PAUSED);
    ck_status(scan_page(f.scan, &out), VARVE_END);
    ck_assert_uint_eq(f.scan->page.count, 5);

    /* After four keys, a third step finds that there is one more. */
    buf_clear(&out);
    begin_scan(&f, "keys_only=true&limit=4", RANGE_STREAM);
    ck_status(scan_fill(f.scan, &out), VARVE_PAUSED);
    ck_status(scan_fill(f.scan, &out), VARVE_PAUSED);
    ck_status(scan_fill(f.scan, &out), VARVE_END);
    ck_assert_uint_eq(f.scan->count, 4);
    ck_assert_ptr_nonnull(find_text(&out, "\"truncated\":true"));
    buf_deinit(&out);
    free(value);
    fixture_deinit(&f);
}

/* The store refuses an iterator with VARVE_BUSY if its memory budget is used up. Every kind of
 * scan must report that as a lack of memory, which is a 503, and not retry. */
TEST(scan_fails_with_no_memory_if_the_store_refuses_its_iterator)
{
    enum { PINS = 48 };
    static const uint8_t value[KIB(128)];
    struct varve_value pins[PINS] = {0};
    struct fixture f = {0};
    struct varve_options options;
    varve_options_init(&options);
    options.memtable_bytes = KIB(256);
    options.memory_budget_bytes = MIB(4);
    options.block_cache_bytes = MIB(1);
    tmpdir_make(&f.dir);
    ck_ok(varve_open(f.dir.path, &options, &f.db, NULL));

    /* Each value in `pins` pins a flushed memtable. Together these memtables exceed the memory
     * budget. */
    for (size_t i = 0; i < PINS; i++) {
        ck_ok(varve_put(f.db, L("k"), varve_slice_of(value, sizeof value), VARVE_SYNC_OFF, NULL));
        ck_ok(varve_get(f.db, L("k"), NULL, &pins[i]));
        ck_ok(varve_flush(f.db, /* wait */ true));
    }
    struct varve_iterator *iterator = NULL;
    ck_status(varve_iterator_new(f.db, NULL, &iterator), VARVE_BUSY);

    struct buf out = {0};
    begin_scan(&f, "", RANGE_COUNT);
    ck_status(scan_count(f.scan), VARVE_NO_MEMORY);
    begin_scan(&f, "", RANGE_STREAM);
    ck_status(scan_fill(f.scan, &out), VARVE_NO_MEMORY);
    begin_scan(&f, "", RANGE_PAGE);
    ck_status(problem_set_status(&f.problem, scan_page(f.scan, &out)), VARVE_NO_MEMORY);
    ck_assert_int_eq(problem_http_status(&f.problem), 503);

    /* The same holds for DBSIZE and RANDOMKEY on the Redis port. */
    struct session session = {0};
    struct transaction transaction = {.db = f.db, .work = &session.work};
    struct call call = {.session = &session, .transaction = &transaction, .db = f.db};
    ck_status(walk_dbsize(&call), VARVE_NO_MEMORY);
    ck_status(walk_randomkey(&call), VARVE_NO_MEMORY);

    for (size_t i = 0; i < PINS; i++)
        varve_value_release(&pins[i]);
    buf_deinit(&out);
    fixture_deinit(&f);
}
