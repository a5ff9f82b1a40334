/*
 * format/put.h: the stored form of a put, which is the same in batches, memtables and tables.
 *
 *   put: flags (1 byte), the attributes that the flags name, in the order below, then the value
 *     PUT_EXPIRES:  the expiry, in milliseconds of store time (fixed64, not 0)
 *     PUT_MODIFIED: the time of change, in Unix milliseconds (fixed48, not 0)
 *
 * Attributes travel through the engine as a struct varve_attributes. Below the public functions its
 * expiry is in store time; see engine/core/store_clock.h.
 */
#ifndef FORMAT_PUT_H
#define FORMAT_PUT_H

#include <varve/attributes.h>

#include "base/coding.h"
#include "base/slice.h"

/* On disk; never renumber. */
enum put_flag {
    PUT_EXPIRES = 1 << 0,
    PUT_MODIFIED = 1 << 1,
    PUT_FLAGS_KNOWN = PUT_EXPIRES | PUT_MODIFIED,
};

#define PUT_FLAGS_BYTES 1u
#define PUT_EXPIRY_BYTES 8u
#define PUT_MODIFIED_BYTES FIXED48_BYTES
/* The flags and the attributes are the put's header. */
#define PUT_HEADER_BYTES_MAX (PUT_FLAGS_BYTES + PUT_EXPIRY_BYTES + PUT_MODIFIED_BYTES)

struct put {
    struct varve_attributes attributes;
    struct varve_slice value; /* borrowed from the stored form */
};

static inline bool expiry_has_passed(uint64_t expires_ms, uint64_t now_ms)
{
    return expires_ms != 0 && expires_ms <= now_ms;
}

size_t put_header_size(const struct varve_attributes *attributes);

/* Writes the flags and the attributes that are not 0 to `at`, which has room for put_header_size
 * bytes. Returns a pointer past the last byte. */
uint8_t *put_header_encode(uint8_t *at, const struct varve_attributes *attributes);

/* Replaces the expiry of a stored put that has one. */
static inline void put_set_expiry(uint8_t *stored, uint64_t expires_ms)
{
    fixed64_encode(stored + PUT_FLAGS_BYTES, expires_ms);
}

/* Treats `stored` as untrusted. VARVE_UNSUPPORTED: an unknown flag. VARVE_CORRUPT: it is truncated,
 * an attribute is 0, or the value exceeds VARVE_VALUE_BYTES_MAX. */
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
