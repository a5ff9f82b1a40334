/* The counts from which the memory for a body is estimated. */
#include "service/body/body_memory.h"

#include "service/config/limits.h"
#include "support.h"

static struct body_counts count_repeated(const char *text, size_t times)
{
    [[gnu::cleanup(buf_deinit)]] struct buf body = {};
    for (size_t i = 0; i < times; i++)
        must_ok(buf_append_slice(&body, varve_slice_str(text)));
    struct body_counts counts = {.is_batch = true};
    body_counts_add(&counts, buf_slice(&body));
    return counts;
}

TEST(each_colon_and_brace_is_counted)
{
    enum { TIMES = 1001 }; /* more than a byte can count */

    const struct body_counts mixed = count_repeated("{a:b:c}", TIMES);

    ck_assert_uint_eq(mixed.operations, TIMES);
    ck_assert_uint_eq(mixed.fields, 2 * TIMES);
    ck_assert_uint_eq(count_repeated(":", TIMES).fields, TIMES);
}

TEST(count_stops_at_limit)
{
    ck_assert_uint_eq(count_repeated("{", LIMIT_BATCH_OPS + 1).operations, LIMIT_BATCH_OPS);
}
