/*
 * Both libraries stop when the output buffer is full. The buffer holds seven eighths of the block,
 * so compression stops early for a block that compresses badly.
 *
 * Creating a zstd context costs several times as much as uncompressing a small block. So the
 * process keeps a few idle contexts, each in a slot that is emptied and filled by one atomic
 * exchange.
 */
#include "format/compress.h"

#include <lz4.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <zstd.h>
#include <zstd_errors.h>

#include "base/coding.h"
#include "os/memory/pages.h"

#define SIZE_BYTES sizeof(uint32_t)
#define ZSTD_LEVEL 3
#define SPARE_CONTEXTS_MAX 8u

/* From the LZ4 block format. */
#define LZ4_LENGTH_CONTINUES 15u
#define LZ4_DISTANCE_BYTES 2u
#define LZ4_MATCH_BYTES_MIN 4u

static _Atomic(ZSTD_DCtx *) spare_contexts[SPARE_CONTEXTS_MAX];

static ZSTD_DCtx *context_acquire(void)
{
    for (size_t i = 0; i < SPARE_CONTEXTS_MAX; i++) {
        ZSTD_DCtx *context = atomic_exchange(&spare_contexts[i], NULL);
        if (context != NULL)
            return context;
    }
    return ZSTD_createDCtx();
}

static void context_release(ZSTD_DCtx *context)
{
    for (size_t i = 0; i < SPARE_CONTEXTS_MAX; i++) {
        ZSTD_DCtx *none = NULL;
        if (atomic_compare_exchange_strong(&spare_contexts[i], &none, context))
            return;
    }
    (void)ZSTD_freeDCtx(context);
}

/* Runs when the process exits or libvarve is unloaded. */
__attribute__((destructor)) static void spare_contexts_free(void)
{
    for (size_t i = 0; i < SPARE_CONTEXTS_MAX; i++)
        (void)ZSTD_freeDCtx(atomic_exchange(&spare_contexts[i], NULL));
}

void compressor_deinit(struct compressor *compressor)
{
    (void)ZSTD_freeCCtx(compressor->zstd);
    compressor->zstd = NULL;
}

/* Compresses `raw` into `room` bytes. Returns the compressed size, or 0 if it does not fit. */
static size_t lz4_compress(struct varve_slice raw, uint8_t *ret_bytes, size_t room)
{
    int size =
        LZ4_compress_default((const char *)raw.data, (char *)ret_bytes, (int)raw.size, (int)room);
    return size > 0 ? (size_t)size : 0;
}

/* Compresses `raw` into `room` bytes. *ret_size is the compressed size, or 0 if it does not fit.
 * Fails only with VARVE_NO_MEMORY. */
static enum varve_status zstd_compress(struct compressor *compressor, struct varve_slice raw,
                                       uint8_t *ret_bytes, size_t room, size_t *ret_size)
{
    if (compressor->zstd == NULL)
        compressor->zstd = ZSTD_createCCtx();
    if (compressor->zstd == NULL)
        return status_raise(VARVE_NO_MEMORY);
    size_t size =
        ZSTD_compressCCtx(compressor->zstd, ret_bytes, room, raw.data, raw.size, ZSTD_LEVEL);
    if (ZSTD_getErrorCode(size) == ZSTD_error_memory_allocation)
        return status_raise(VARVE_NO_MEMORY);
    *ret_size = ZSTD_isError(size) ? 0 : size;
    return VARVE_OK;
}

enum varve_status compress_block(struct compressor *compressor, enum compression kind,
                                 struct varve_slice raw, uint8_t *ret_bytes, size_t *ret_size)
{
    /* The result, with the uncompressed size in front of it, may take up to 7/8 of `raw`. */
    const size_t stored_max = raw.size - (raw.size + 7) / 8;
    if (kind == COMPRESSION_NONE || raw.size > COMPRESS_BYTES_MAX || stored_max <= SIZE_BYTES) {
        *ret_size = 0;
        return VARVE_OK;
    }

    const size_t room = stored_max - SIZE_BYTES;
    size_t size = 0; /* stays 0 if the result does not fit */
    if (kind == COMPRESSION_LZ4)
        size = lz4_compress(raw, ret_bytes + SIZE_BYTES, room);
    else
        RETURN_UNLESS_OK(zstd_compress(compressor, raw, ret_bytes + SIZE_BYTES, room, &size));
    if (size != 0) {
        fixed32_encode(ret_bytes, (uint32_t)raw.size);
        size += SIZE_BYTES;
    }
    *ret_size = size;
    return VARVE_OK;
}

/* Uncompresses into `ret_data`; false unless the result has exactly `size` bytes. */
static bool lz4_uncompress(struct varve_slice bytes, uint8_t *ret_data, size_t size)
{
    int got =
        LZ4_decompress_safe((const char *)bytes.data, (char *)ret_data, (int)bytes.size, (int)size);
    return got >= 0 && (size_t)got == size;
}

static enum varve_status zstd_uncompress(struct varve_slice bytes, uint8_t *ret_data, size_t size)
{
    ZSTD_DCtx *context = context_acquire();
    if (context == NULL)
        return status_raise(VARVE_NO_MEMORY);
    size_t got = ZSTD_decompressDCtx(context, ret_data, size, bytes.data, bytes.size);
    context_release(context);
    if (ZSTD_getErrorCode(got) == ZSTD_error_memory_allocation)
        return status_raise(VARVE_NO_MEMORY);
    if (got != size)
        return status_raise(VARVE_CORRUPT);
    return VARVE_OK;
}

size_t uncompressed_bytes(struct varve_slice bytes)
{
    return bytes.size > SIZE_BYTES ? fixed32_decode(bytes.data) : 0;
}

enum varve_status uncompress_block(uint8_t kind, struct varve_slice bytes, uint8_t **ret_data,
                                   size_t *ret_size)
{
    if (kind != COMPRESSION_LZ4 && kind != COMPRESSION_ZSTD)
        return status_raise(VARVE_UNSUPPORTED);
    if (bytes.size <= SIZE_BYTES)
        return status_raise(VARVE_CORRUPT);

    /* The uncompressed size comes from the disk, so check it before allocating. It must exceed the
     * stored size, because a block is only compressed if that saves space. */
    size_t size = fixed32_decode(bytes.data);
    if (size > COMPRESS_BYTES_MAX || size <= bytes.size)
        return status_raise(VARVE_CORRUPT);
    uint8_t *data = buffer_alloc(size);
    if (data == NULL)
        return status_raise(VARVE_NO_MEMORY);

    struct varve_slice content = varve_slice_of(bytes.data + SIZE_BYTES, bytes.size - SIZE_BYTES);
    enum varve_status status = VARVE_OK;
    if (kind == COMPRESSION_ZSTD)
        status = zstd_uncompress(content, data, size);
    else if (!lz4_uncompress(content, data, size))
        status = status_raise(VARVE_CORRUPT);
    if (status != VARVE_OK) {
        buffer_free(data);
        return status;
    }

    *ret_data = data;
    *ret_size = size;
    return VARVE_OK;
}

/* Completes a 4-bit length from an LZ4 token. If it is 15, the following bytes are added to it, up
 * to and including the first one below 255. Returns false if they are missing or add up to too
 * much. */
static bool lz4_length_take(struct varve_slice *rest, size_t *length)
{
    if (*length != LZ4_LENGTH_CONTINUES)
        return true;
    for (uint8_t more = UINT8_MAX; more == UINT8_MAX; *length += more)
        if (*length > COMPRESS_BYTES_MAX || !slice_take_byte(rest, &more))
            return false;
    return true;
}

/* Advances `rest` past an LZ4 block without uncompressing it. Returns false unless the block is
 * well-formed and would produce exactly `size` bytes. */
static bool lz4_skip(struct varve_slice *rest, size_t size)
{
    struct varve_slice taken = {0};
    uint8_t token = 0;
    for (size_t produced = 0; produced < size && slice_take_byte(rest, &token);) {
        /* An LZ4 sequence is a token with two lengths, literal bytes, and a match. */
        size_t literal_bytes = token >> 4, match_bytes = token & 0xf;
        if (!lz4_length_take(rest, &literal_bytes) ||
            !slice_take_bytes(rest, literal_bytes, &taken))
            return false;
        produced += literal_bytes;
        if (produced == size) /* the last sequence has no match */
            return true;

        /* The match repeats earlier output, from `distance` bytes back. */
        if (!slice_take_bytes(rest, LZ4_DISTANCE_BYTES, &taken) ||
            !lz4_length_take(rest, &match_bytes))
            return false;
        const size_t distance = taken.data[0] | (size_t)taken.data[1] << 8;
        if (distance == 0 || distance > produced)
            return false;
        produced += match_bytes + LZ4_MATCH_BYTES_MIN;
    }
    return false;
}

size_t compressed_bytes(enum compression kind, struct varve_slice bytes)
{
    struct varve_slice rest = bytes;
    uint32_t size = 0;
    if (!slice_take_fixed32(&rest, &size) || size == 0 || size > COMPRESS_BYTES_MAX)
        return 0;
    if (kind == COMPRESSION_LZ4) {
        const bool is_block = lz4_skip(&rest, size);
        return is_block ? bytes.size - rest.size : 0;
    }
    size_t frame_bytes = ZSTD_findFrameCompressedSize(rest.data, rest.size);
    return ZSTD_isError(frame_bytes) ? 0 : SIZE_BYTES + frame_bytes;
}
