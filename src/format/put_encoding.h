/*
 * format/put_encoding.h: the stored form of a put, which is the same in batches, memtables and
 * tables.
 *
 *   put: flags (1 byte), the attributes that the flags name, in the order below, then the value
 *     PUT_EXPIRES:  the expiry, in milliseconds of store time (fixed64, not 0)
 *     PUT_MODIFIED: the time of change, in Unix milliseconds (fixed48, not 0)
 *     PUT_VALUE_BLOCK: only in tables. In place of the value stand its size (not 0) and the offset
 *           and size of the block that holds it (varints); see sstable.h.
 *
 * Attributes travel through the engine as a struct varve_attributes. Below the public functions its
 * expiry is in store time; see engine/core/store_clock.h.
 */
#ifndef FORMAT_PUT_ENCODING_H
#define FORMAT_PUT_ENCODING_H

#include <varve/attributes.h>

#include "base/coding.h"
#include "base/slice.h"

/* On disk; never renumber. */
enum put_flag {
    PUT_EXPIRES = 1 << 0,
    PUT_MODIFIED = 1 << 1,
    PUT_VALUE_BLOCK = 1 << 2,
    PUT_FLAGS_KNOWN = PUT_EXPIRES | PUT_MODIFIED | PUT_VALUE_BLOCK,
};

#define PUT_FLAGS_BYTES 1u
#define PUT_EXPIRY_BYTES 8u
#define PUT_MODIFIED_BYTES FIXED48_BYTES
/* The flags and the attributes are the put's header. */
#define PUT_HEADER_BYTES_MAX (PUT_FLAGS_BYTES + PUT_EXPIRY_BYTES + PUT_MODIFIED_BYTES)

#define PUT_REFERENCE_BYTES_MAX (PUT_HEADER_BYTES_MAX + 3 * VARINT64_BYTES_MAX)

/* Where a table keeps a large value. */
struct value_reference {
    uint64_t value_bytes;
    uint64_t block_offset, block_bytes; /* as in a block_handle */
};

struct put {
    struct varve_attributes attributes;
    /* Borrowed from the stored form. If the value has a block, it is empty until that is read. */
    struct varve_slice value;
    struct value_reference reference; /* zeroed unless the value has a block */
};

static inline bool put_has_value_block(const struct put *put)
{
    return put->reference.value_bytes != 0;
}

/* The size of the value, whether it has been read or not. */
static inline size_t put_value_bytes(const struct put *put)
{
    return put_has_value_block(put) ? (size_t)put->reference.value_bytes : put->value.size;
}

static inline bool expiry_has_passed(uint64_t expires_ms, uint64_t now_ms)
{
    return expires_ms != 0 && expires_ms <= now_ms;
}

size_t put_header_size(const struct varve_attributes *attributes);

/* Writes the flags and the attributes that are not 0 to `at`, which has room for put_header_size
 * bytes. Returns a pointer past the last byte. */
uint8_t *put_header_encode(uint8_t *at, const struct varve_attributes *attributes);

/* Writes a whole put whose value has a block, in at most PUT_REFERENCE_BYTES_MAX bytes. Returns a
 * pointer past the last one. */
uint8_t *put_reference_encode(uint8_t *at, const struct varve_attributes *attributes,
                              const struct value_reference *reference);

/* Replaces the expiry of a stored put that has one. */
static inline void put_set_expiry(uint8_t *stored, uint64_t expires_ms)
{
    fixed64_encode(stored + PUT_FLAGS_BYTES, expires_ms);
}

/* Decodes the stored form of a put, which is untrusted. VARVE_UNSUPPORTED: an unknown flag.
 * VARVE_CORRUPT: it is truncated, an attribute is 0, or the value exceeds VARVE_VALUE_BYTES_MAX.
 * The place of a value block is checked only when the block is read. */
MUST_CHECK enum varve_status put_decode(struct varve_slice stored, struct put *ret_put);

/* A shortcut for scans. Most puts have a time of change and no other attribute; for these, it
 * returns true and the value. The others need put_decode. */
static inline bool put_take_plain_value(struct varve_slice stored, struct varve_slice *ret_value)
{
    const size_t header_bytes = PUT_FLAGS_BYTES + PUT_MODIFIED_BYTES;
    if (stored.size < header_bytes || stored.data[0] != PUT_MODIFIED)
        return false;

    *ret_value = varve_slice_of(stored.data + header_bytes, stored.size - header_bytes);
    return true;
}

#endif
