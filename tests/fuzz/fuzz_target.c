/*
 * Fuzz target: an HTTP request target (path and query), including range parameters and cursors. The
 * first byte selects the method and the form of the range.
 */
#include <string.h>

#include <varve/options.h>

#include "fuzz.h"
#include "must.h"
#include "responses.h"
#include "service/message/request_target.h"
#include "service/scan/range_query.h"

/* The first byte is an enum request_method: 0 is GET, 2 is PUT and 4 is POST. */
static const char *const seeds[] = {
    "\0/kv/user%2F1?raw",
    "\0/kv?key64=AP8&encoding=utf8",
    "\0/kv/range?prefix=user/&limit=10&reverse=true&keys_only=true",
    "\0/kv/range?start64=YQ&end=b%00&encoding=utf8",
    "\2/kv/a?sync=false",
    "\4/kv/batch?sync=true",
    "\0http://127.0.0.1:7070/kv/a",
};

bool fuzz_seed(unsigned which, struct buf *out)
{
    if (which >= ARRAY_COUNT(seeds))
        return false;
    must_ok(buf_append(out, seeds[which], 1 + strlen(seeds[which] + 1))); /* it may begin with 0 */
    return true;
}

/* Encodes and decodes the cursor for the next page of `range`. The cursor must still describe that
 * range, and name the last key of the current page. */
static void cursor_check(const struct range_query *range)
{
    struct buf text = {0}, bytes = {0};
    struct cursor cursor = {0};
    must_ok(range_query_next_cursor(range, varve_slice_str("last"), /* is_prefix */ false, &text));
    must(text.size <= CURSOR_TEXT_BYTES_MAX);
    must_ok(cursor_decode(buf_slice(&text), &bytes, &cursor));
    must(varve_slice_compare(cursor.last_key, varve_slice_str("last")) == 0);
    must(cursor.reverse == range->reverse && cursor.behind_hash == range->behind_hash);
    buf_deinit(&text);
    buf_deinit(&bytes);
}

static void try_range(struct target *target, enum range_form form)
{
    struct problem problem = {0};
    struct range_query range = {0};
    enum varve_status status = range_query_parse(&range, &target->query, form, &problem);
    if (status == VARVE_OK) {
        must(range.start.size <= VARVE_KEY_BYTES_MAX + 1 && range.end.size <= VARVE_KEY_BYTES_MAX);
        cursor_check(&range);
    }
    range_query_deinit(&range);
    expect_valid_problem(status, &problem);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static const char *const known[] = {"raw", "encoding", "sync", NULL};
    struct target target = {0};
    struct problem problem = {0};
    if (size == 0)
        return 0;
    struct varve_slice raw = varve_slice_of(data + 1, size - 1);
    const unsigned methods = METHOD_OTHER + 1, range_forms = RANGE_COUNT + 1;
    const enum request_method method = (enum request_method)(data[0] % methods);
    const enum range_form form = (enum range_form)(data[0] / methods % range_forms);

    must(target_authority(raw).size <= raw.size);
    enum varve_status status = target_parse(&target, method, raw, &problem);
    if (status == VARVE_OK && target.kind == TARGET_KEY)
        must(target.key.size > 0 && target.key.size <= VARVE_KEY_BYTES_MAX);
    if (status == VARVE_OK && target.kind == TARGET_RANGE)
        try_range(&target, form);
    expect_valid_problem(status, &problem);
    if (status == VARVE_OK)
        expect_valid_problem(target_check_params(&target, known, &problem), &problem);
    target_deinit(&target);
    return 0;
}
