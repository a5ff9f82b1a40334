/*
 * The fields that are known only after the last operation form a footer, which is parsed from the
 * end of the body.
 */
#include "shards/move_page.h"

#include <varve/options.h>

#include "base/coding.h"
#include "base/slice.h"

#define FOOTER_BYTES 20u /* the size of the last key, the history and the revision */

enum varve_status move_page_begin(struct buf *out)
{
    return buf_append_fixed32(out, 0);
}

enum varve_status move_page_add(struct buf *out, const struct batch_op *op)
{
    RETURN_UNLESS_OK(batch_op_encode(out, op));
    fixed32_encode(out->data, fixed32_decode(out->data) + 1); /* the number of operations */
    return VARVE_OK;
}

enum varve_status move_page_finish(struct buf *out, const struct move_page_end *end)
{
    RETURN_UNLESS_OK(buf_append_slice(out, end->last_key));
    RETURN_UNLESS_OK(buf_append_fixed32(out, (uint32_t)end->last_key.size));
    RETURN_UNLESS_OK(buf_append_fixed64(out, end->history));
    return buf_append_fixed64(out, end->revision);
}

static bool has_only_puts_and_deletes(struct batch_reader ops)
{
    struct batch_op op = {0};
    enum varve_status status = VARVE_OK;
    while (status == VARVE_OK && op.kind != ENTRY_DELETE_RANGE)
        status = batch_reader_next(&ops, &op);
    return status == VARVE_END;
}

bool move_page_read(struct varve_slice body, struct move_page *ret_page)
{
    struct move_page page = {0};
    if (!slice_take_fixed32(&body, &page.ops.count) || body.size < FOOTER_BYTES)
        return false;

    /* The footer has a fixed size. Before it are the operations, and then the last key. */
    const size_t size = body.size - FOOTER_BYTES;
    struct varve_slice footer = slice_skip(body, size);
    uint32_t key_size = 0;
    if (!slice_take_fixed32(&footer, &key_size) ||
        !slice_take_fixed64(&footer, &page.end.history) ||
        !slice_take_fixed64(&footer, &page.end.revision))
        return false;
    if (key_size > size || key_size > VARVE_KEY_BYTES_MAX)
        return false;

    page.ops.rest = varve_slice_of(body.data, size - key_size);
    page.end.last_key = varve_slice_of(body.data + page.ops.rest.size, key_size);
    *ret_page = page;
    return page.end.revision != 0 && has_only_puts_and_deletes(page.ops);
}

bool move_page_next(struct move_page *page, struct batch_op *ret_op)
{
    return batch_reader_next(&page->ops, ret_op) == VARVE_OK;
}
