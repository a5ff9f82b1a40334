/*
 * format/compress.h: compresses single blocks with lz4 or zstd.
 *
 *   compressed block: uncompressed size (fixed32), then an lz4 block or zstd frames that hold
 *           exactly that many bytes
 *
 * A compressed block is smaller than its content, and the content has at most COMPRESS_BYTES_MAX
 * bytes. Larger stated sizes are rejected before memory is allocated.
 */
#ifndef FORMAT_COMPRESS_H
#define FORMAT_COMPRESS_H

#include "base/buf.h"

/* On disk; never renumber. */
enum compression { COMPRESSION_NONE = 0, COMPRESSION_LZ4 = 1, COMPRESSION_ZSTD = 2 };

/* Larger blocks are not compressed. A block with one value of maximum size is much smaller. */
#define COMPRESS_BYTES_MAX (128u << 20)

/* State that is reused from block to block. A zeroed struct is valid. Not thread safe. */
struct compressor {
    void *zstd;
};
void compressor_deinit(struct compressor *compressor);

/* Compresses `raw` into ret_bytes, which has room for raw.size bytes. *ret_size is 0 if compression
 * saves less than 1/8 of raw.size; the caller then stores the block uncompressed.
 * VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status compress_block(struct compressor *compressor, enum compression kind,
                                            struct varve_slice raw, uint8_t *ret_bytes,
                                            size_t *ret_size);

/* The uncompressed size as the block claims it, unverified; 0 for a block that is too short. */
size_t uncompressed_bytes(struct varve_slice bytes);

/* The size of the compressed block at the front of `bytes`, found without uncompressing it. Returns
 * 0 if `bytes` does not begin with such a block. */
size_t compressed_bytes(enum compression kind, struct varve_slice bytes);

/* Uncompresses into a new buffer, which the caller frees with buffer_free. Treats all input as
 * untrusted, `kind` included. VARVE_CORRUPT, VARVE_UNSUPPORTED (COMPRESSION_NONE or an unknown
 * kind), VARVE_NO_MEMORY. Thread safe. */
MUST_CHECK enum varve_status uncompress_block(uint8_t kind, struct varve_slice bytes,
                                              uint8_t **ret_data, size_t *ret_size);

#endif
