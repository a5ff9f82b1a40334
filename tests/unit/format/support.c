/* Failures of the setup are reported as failures of the test. */
#include "support.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/crc32c.h"

uint8_t *exact_copy(struct varve_slice bytes)
{
    uint8_t *copy = must_calloc(bytes.size != 0 ? bytes.size : 1, 1);
    if (bytes.size != 0)
        memcpy(copy, bytes.data, bytes.size);
    return copy;
}

void fix_crc_after(uint8_t *bytes, size_t covered_bytes)
{
    fixed32_encode(bytes + covered_bytes, crc32c_mask(crc32c_extend(0, bytes, covered_bytes)));
}

void support_file_read(const char *path, struct buf *ret)
{
    struct env_file *file = NULL;
    uint64_t bytes = 0;
    ck_ok(env_open(env_posix(), path, ENV_OPEN_READ, &file));
    ck_ok(env_file_size(file, &bytes));
    buf_clear(ret);
    ck_ok(buf_reserve(ret, (size_t)bytes + 1));
    ck_ok(env_file_read(file, 0, ret->data, (size_t)bytes, &ret->size));
    ck_assert_uint_eq(ret->size, bytes);
    ck_ok(env_file_close(file));
}

void support_file_write(const char *path, struct varve_slice content)
{
    struct env_file *file = NULL;
    ck_ok(env_open(env_posix(), path, ENV_OPEN_WRITE | ENV_OPEN_CREATE | ENV_OPEN_TRUNCATE, &file));
    if (content.size != 0)
        ck_ok(env_file_write(file, 0, content));
    ck_ok(env_file_close(file));
}

void set_internal_key(struct buf *ret, const char *user_key, uint64_t sequence,
                      enum entry_kind kind)
{
    ck_ok(buf_assign(ret, varve_slice_str(user_key)));
    ck_ok(buf_append_fixed64(ret, entry_tag(sequence, kind)));
}

static enum varve_status fetch(struct block_fetcher *base, struct sstable_reader *reader,
                               struct block_handle handle, bool fill, struct block_ref *ret)
{
    struct support_fetcher *fetcher = (struct support_fetcher *)(void *)base;
    uint8_t *data = NULL;
    size_t size = 0;
    enum varve_status status = sstable_reader_read_block(reader, handle, &data, &size);
    if (status != VARVE_OK)
        return status;
    fetcher->pinned++;
    fetcher->fetched++;
    *ret = (struct block_ref){
        .data = varve_slice_of(data, size), .pin = data, .was_read = !fetcher->as_cached};
    return VARVE_OK;
}

static void release(struct block_fetcher *base, struct block_ref *ref)
{
    struct support_fetcher *fetcher = (struct support_fetcher *)(void *)base;
    if (ref->pin == NULL)
        return;
    fetcher->pinned--;
    buffer_free(ref->pin);
    *ref = (struct block_ref){0};
}

void support_fetcher_init(struct support_fetcher *fetcher)
{
    *fetcher = (struct support_fetcher){.base = {.fetch = fetch, .release = release}};
}
