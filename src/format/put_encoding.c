/* Attributes have a fixed size. A varint would save nothing for a time in milliseconds, and the
 * expiry is converted in place when its batch is written. */
#include "format/put_encoding.h"

#include <assert.h>

#include <varve/options.h>

size_t put_header_size(const struct varve_attributes *attributes)
{
    size_t size = PUT_FLAGS_BYTES;
    if (attributes->expires_at_ms != 0)
        size += PUT_EXPIRY_BYTES;
    if (attributes->modified_at_ms != 0)
        size += PUT_MODIFIED_BYTES;
    return size;
}

uint8_t *put_header_encode(uint8_t *at, const struct varve_attributes *attributes)
{
    uint8_t *flags = at++;
    *flags = 0;

    if (attributes->expires_at_ms != 0) {
        *flags |= PUT_EXPIRES;
        fixed64_encode(at, attributes->expires_at_ms);
        at += PUT_EXPIRY_BYTES;
    }

    if (attributes->modified_at_ms != 0) {
        assert(attributes->modified_at_ms <= VARVE_MODIFIED_AT_MS_MAX);
        *flags |= PUT_MODIFIED;
        fixed48_encode(at, attributes->modified_at_ms);
        at += PUT_MODIFIED_BYTES;
    }
    return at;
}

uint8_t *put_reference_encode(uint8_t *at, const struct varve_attributes *attributes,
                              const struct value_reference *reference)
{
    uint8_t *flags = at;
    at = put_header_encode(at, attributes);
    *flags |= PUT_VALUE_BLOCK;

    at = varint64_encode(at, reference->value_bytes);
    at = varint64_encode(at, reference->block_offset);
    return varint64_encode(at, reference->block_bytes);
}

/* Decodes where a large value is stored; `in` must hold nothing else. The block cannot be larger
 * than the value, because it is compressed only if that makes it smaller. */
static bool reference_decode(struct varve_slice in, struct value_reference *ret)
{
    return slice_take_varint(&in, &ret->value_bytes) &&
           slice_take_varint(&in, &ret->block_offset) &&
           slice_take_varint(&in, &ret->block_bytes) && in.size == 0 && ret->block_bytes != 0 &&
           ret->block_bytes <= ret->value_bytes && ret->value_bytes <= VARVE_VALUE_BYTES_MAX;
}

/* Takes the attributes that `flags` names from the front of `*in`. Returns false if one is
 * truncated or 0, which in the struct would mean that it is absent. */
static bool attributes_take(struct varve_slice *in, uint8_t flags, struct varve_attributes *ret)
{
    if ((flags & PUT_EXPIRES) != 0 &&
        (!slice_take_fixed64(in, &ret->expires_at_ms) || ret->expires_at_ms == 0))
        return false;
    if ((flags & PUT_MODIFIED) != 0 &&
        (!slice_take_fixed48(in, &ret->modified_at_ms) || ret->modified_at_ms == 0))
        return false;
    return true;
}

enum varve_status put_decode(struct varve_slice stored, struct put *ret_put)
{
    uint8_t flags = 0;
    if (!slice_take_byte(&stored, &flags))
        return status_raise(VARVE_CORRUPT);

    /* The size of an unknown attribute is unknown too, so the value cannot be found. */
    if ((flags & ~PUT_FLAGS_KNOWN) != 0)
        return status_raise(VARVE_UNSUPPORTED);

    *ret_put = (struct put){0};
    if (!attributes_take(&stored, flags, &ret_put->attributes) ||
        stored.size > VARVE_VALUE_BYTES_MAX)
        return status_raise(VARVE_CORRUPT);

    /* The rest is the value itself, or the place of the block that holds it. */
    if ((flags & PUT_VALUE_BLOCK) == 0)
        ret_put->value = stored;
    else if (!reference_decode(stored, &ret_put->reference))
        return status_raise(VARVE_CORRUPT);
    return VARVE_OK;
}
