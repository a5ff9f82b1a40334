/* Fuzz target: a page of a move. An accepted page has only puts and deletes, and is read back as it
 * was written. */
#include "base/slice.h"
#include "fuzz.h"
#include "must.h"
#include "shards/move_page.h"

/* Seed N has the first N operations. Only every second one has a last key. */
bool fuzz_seed(unsigned which, struct buf *out)
{
    const struct batch_op ops[] = {
        {ENTRY_PUT, varve_slice_str("a"), varve_slice_str("value"), {.modified_at_ms = 7}},
        {ENTRY_DELETE, varve_slice_str("b")},
        {ENTRY_PUT, varve_slice_str("c"), .attributes = {.expires_at_ms = 9}},
    };
    const struct move_page_end end = {varve_slice_of("d", which % 2), .history = 5, .revision = 6};
    if (which > ARRAY_COUNT(ops))
        return false;

    must_ok(move_page_begin(out));
    for (unsigned i = 0; i < which; i++)
        must_ok(move_page_add(out, &ops[i]));
    must_ok(move_page_finish(out, &end));

    struct move_page page;
    must(move_page_read(buf_slice(out), &page) && page.end.history == 5 && page.end.revision == 6);
    return true;
}

static void must_be_same(struct move_page one, struct move_page other)
{
    struct batch_op a, b;
    while (move_page_next(&one, &a)) {
        must(move_page_next(&other, &b) && a.kind == b.kind);
        must(varve_slice_compare(a.key, b.key) == 0 && varve_slice_compare(a.value, b.value) == 0);
        must(a.attributes.expires_at_ms == b.attributes.expires_at_ms &&
             a.attributes.modified_at_ms == b.attributes.modified_at_ms);
    }
    must(!move_page_next(&other, &b));
    must(varve_slice_compare(one.end.last_key, other.end.last_key) == 0 &&
         one.end.history == other.end.history && one.end.revision == other.end.revision);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct move_page page, again;
    if (!move_page_read(varve_slice_of(data, size), &page))
        return 0;

    struct buf out = {0};
    struct move_page rest = page;
    must_ok(move_page_begin(&out));
    for (struct batch_op op; move_page_next(&rest, &op);) {
        must(op.kind == ENTRY_PUT || op.kind == ENTRY_DELETE);
        must_ok(move_page_add(&out, &op));
    }
    must_ok(move_page_finish(&out, &page.end));

    must(move_page_read(buf_slice(&out), &again));
    must_be_same(page, again);
    buf_deinit(&out);
    return 0;
}
