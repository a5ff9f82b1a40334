/*
 * json/item_attributes.h: writes the attributes of a value as members of an item, for the service
 * and its clients alike. Thread safe.
 */
#ifndef JSON_ITEM_ATTRIBUTES_H
#define JSON_ITEM_ATTRIBUTES_H

#include <varve/attributes.h>

#include "base/minmax.h"
#include "json/item_writer.h"
#include "json/limits.h"

/* Returns the expiry as responses state it. The library takes later times, and setting the clock
 * shifts them, but whatever a client reads must be accepted when it writes it back. */
static inline uint64_t stated_expiry_ms(uint64_t expires_at_ms)
{
    return min_u64(expires_at_ms, LIMIT_EXPIRES_AT_S * 1000);
}

/* "expires_at" has the seconds, rounded up. If they are rounded, "expires_at_ms" follows. A key
 * that never expires has neither. */
static inline void writer_expiry(struct item_writer *writer, uint64_t expires_at_ms)
{
    expires_at_ms = stated_expiry_ms(expires_at_ms);

    const bool is_rounded = expires_at_ms % 1000 != 0;
    if (expires_at_ms > 0)
        writer_member_uint(writer, "expires_at", expires_at_ms / 1000 + (is_rounded ? 1 : 0));
    if (is_rounded)
        writer_member_uint(writer, "expires_at_ms", expires_at_ms);
}

/* Leaves out a time of change that is 0, as that of a write that is not committed yet. */
static inline void writer_attributes(struct item_writer *writer,
                                     const struct varve_attributes *attributes)
{
    if (attributes->modified_at_ms != 0)
        writer_member_uint(writer, "modified_at_ms", attributes->modified_at_ms);
    writer_expiry(writer, attributes->expires_at_ms);
}

#endif
