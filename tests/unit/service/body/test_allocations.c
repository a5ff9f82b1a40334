/* How often reading and writing JSON bodies allocates, and what happens if that fails. */
#include <limits.h>

#include <varve/options.h>

#include "failing_allocator.h"
#include "service/body/request_body_json.h"
#include "service/body/response_body_json.h"
#include "support.h"
#include "json/jansson_load.h"

/* The scanner allocates for the hashes of its names, for the escaped name, and for the exponent. */
#define DOCUMENT "{\"ID\":\"a\",\"caf\\u00e9\":1e300}"
#define DOCUMENT_ITEM "{\"key\":\"k\",\"value\":" DOCUMENT ",\"encoding\":\"json\",\"revision\":1}"

static enum varve_status write_item(struct buf *out)
{
    return response_body_item(out, L("k"), L(DOCUMENT), VALUE_JSON, (struct item_stamp){1});
}

static enum varve_status write_item_in_parts(struct buf *out)
{
    struct item_parts parts;
    item_parts_init(&parts, L("k"), L(DOCUMENT), VALUE_JSON, (struct item_stamp){1});
    return item_parts_write(&parts, out, ITEM_PART_BYTES_MIN);
}

static enum varve_status read_lock_id(struct buf *out)
{
    return request_body_parse_lock(L(DOCUMENT), out);
}

/* Returns the key and the value of a put whose key has to be unescaped. */
static enum varve_status read_put(struct buf *out)
{
    [[gnu::cleanup(batch_ops_deinit)]] struct batch_ops batch = {0};
    [[gnu::cleanup(body_refusal_deinit)]] struct body_refusal refusal = {0};
    RETURN_UNLESS_OK(batch_parse(
        L("{\"ops\":[{\"op\":\"put\",\"key\":\"a\\tb\",\"encoding\":\"json\",\"value\":" DOCUMENT
          "}]}"),
        BATCH_OBJECT, VARVE_VALUE_BYTES_MAX, &batch, &refusal));
    RETURN_UNLESS_OK(buf_append_slice(out, batch.ops[0].key));
    return buf_append_slice(out, batch.ops[0].value);
}

static const struct {
    const char *name;
    enum varve_status (*run)(struct buf *out);
    const char *expected;
} scans[] = {
    {"item", write_item, DOCUMENT_ITEM},
    {"item in parts", write_item_in_parts, DOCUMENT_ITEM},
    {"ID of a Terraform lock", read_lock_id, "a"},
    {"put in a batch", read_put, "a\tb" DOCUMENT},
};

TEST_EACH(failed_allocation_is_not_taken_for_invalid_json, row, scans)
{
    tree_guard_allocations();

    for (int failing = 0;; failing++) {
        [[gnu::cleanup(buf_deinit)]] struct buf out = {0};
        allocations_before_failure = failing;
        const enum varve_status status = row->run(&out);
        const bool has_failed = allocations_before_failure == NEVER;
        allocations_before_failure = NEVER;

        ck_status(status, has_failed ? VARVE_NO_MEMORY : VARVE_OK);
        if (!has_failed) {
            ck_text(buf_slice(&out), row->expected);
            return;
        }
    }
}

/* Returns the number of allocations that it takes to parse `count` copies of a line. */
static int count_allocations(const char *line, size_t count)
{
    [[gnu::cleanup(buf_deinit)]] struct buf body = {0};
    [[gnu::cleanup(batch_ops_deinit)]] struct batch_ops batch = {0};
    struct body_refusal refusal = {0};
    repeat(&body, line, count);

    allocations_before_failure = INT_MAX;
    const enum varve_status status =
        batch_parse(buf_slice(&body), BATCH_LINES, VARVE_VALUE_BYTES_MAX, &batch, &refusal);
    const int allocations = INT_MAX - allocations_before_failure;
    allocations_before_failure = NEVER;
    ck_ok(status);
    return allocations;
}

static const struct {
    const char *name, *line;
} operations[] = {
    {"get", "{\"op\":\"get\",\"key\":\"a\"}\n"},
    {"put with escapes",
     "{\"op\":\"put\",\"key\":\"\\n\",\"value\":\"\\t\",\"encoding\":\"utf8\"}\n"},
    {"exported document",
     "{\"key\":\"a\",\"value\":{\"b\":[1]},\"encoding\":\"json\",\"revision\":7}\n"},
};

/* jansson would allocate for each field. */
TEST_EACH(batch_does_not_allocate_for_each_operation, row, operations)
{
    tree_guard_allocations();

    ck_assert_int_eq(count_allocations(row->line, 100), count_allocations(row->line, 1));
}
