/* A new column is always the last one, so an earlier row only needs more commas at its end. */
#include "programs/cli/csv_spool.h"

#include <errno.h>

#include "programs/cli/export_values.h"
#include "programs/cli/output.h"
#include "programs/common/scratch_dir.h"

#define CHUNK_BYTES ((size_t)1 << 20)

struct row_head {
    uint32_t bytes, cells;
};

void csv_spool_deinit(struct csv_spool *spool)
{
    buf_deinit(&spool->chunk);
    if (spool->file != NULL)
        (void)fclose(spool->file); /* its content is no longer needed */
}

static enum varve_status fail_file(struct csv_spool *spool)
{
    spool->error = errno != 0 ? errno : EIO;
    return status_raise(VARVE_IO);
}

static enum varve_status write_chunk(struct csv_spool *spool)
{
    struct buf *chunk = &spool->chunk;
    if (spool->file == NULL)
        spool->file = scratch_file_open();
    if (spool->file == NULL || fwrite(&chunk->size, sizeof chunk->size, 1, spool->file) != 1 ||
        fwrite(chunk->data, 1, chunk->size, spool->file) != chunk->size)
        return fail_file(spool);
    buf_clear(chunk);
    return VARVE_OK;
}

enum varve_status csv_spool_add(struct csv_spool *spool, struct varve_slice row, size_t cells)
{
    const struct row_head head = {(uint32_t)row.size, (uint32_t)cells};
    RETURN_UNLESS_OK(buf_append(&spool->chunk, &head, sizeof head));
    RETURN_UNLESS_OK(buf_append_slice(&spool->chunk, row));
    return spool->chunk.size < CHUNK_BYTES ? VARVE_OK : write_chunk(spool);
}

static enum varve_status print_chunk(struct varve_slice chunk, size_t columns)
{
    [[gnu::cleanup(buf_deinit)]] struct buf line = {0};
    while (chunk.size > 0) {
        struct row_head head;
        memcpy(&head, chunk.data, sizeof head);
        RETURN_UNLESS_OK(buf_assign(&line, varve_slice_of(chunk.data + sizeof head, head.bytes)));
        RETURN_UNLESS_OK(csv_end_row(&line, head.cells, columns));
        RETURN_UNLESS_OK(output_value(buf_slice(&line), /* raw */ false));
        chunk = slice_skip(chunk, sizeof head + head.bytes);
    }
    return VARVE_OK;
}

enum varve_status csv_spool_print(struct csv_spool *spool, struct varve_slice header,
                                  size_t columns)
{
    FILE *file = spool->file;
    if (file != NULL && (fflush(file) != 0 || fseek(file, 0, SEEK_SET) != 0))
        return fail_file(spool);
    RETURN_UNLESS_OK(output_value(header, /* raw */ false));

    [[gnu::cleanup(buf_deinit)]] struct buf saved = {0};
    for (size_t size; file != NULL && fread(&size, sizeof size, 1, file) == 1;) {
        RETURN_UNLESS_OK(buf_reserve(&saved, size));
        if (fread(saved.data, 1, size, file) != size)
            return fail_file(spool);
        RETURN_UNLESS_OK(print_chunk(varve_slice_of(saved.data, size), columns));
    }
    if (file != NULL && ferror(file) != 0)
        return fail_file(spool);
    return print_chunk(buf_slice(&spool->chunk), columns);
}
