/* tests/unit/base/utf8_encode.h: a UTF-8 encoder (RFC 3629) that can also write invalid forms. */
#ifndef TESTS_UNIT_BASE_UTF8_ENCODE_H
#define TESTS_UNIT_BASE_UTF8_ENCODE_H

#include <stddef.h>
#include <stdint.h>

/* Returns the number of bytes in the shortest form of a code point, which is its only valid one. */
static inline size_t utf8_shortest_size(uint32_t point)
{
    return point < 0x80 ? 1 : point < 0x800 ? 2 : point < 0x10000 ? 3 : 4;
}

/* Encodes `point` in `size` bytes. If that is more than it needs, the form is overlong. */
static inline void utf8_encode(uint32_t point, size_t size, uint8_t ret_bytes[4])
{
    static const uint8_t lead_bits_by_size[] = {[1] = 0, [2] = 0xc0, [3] = 0xe0, [4] = 0xf0};
    for (size_t i = size - 1; i > 0; i--, point >>= 6)
        ret_bytes[i] = (uint8_t)(0x80 | (point & 0x3f));
    ret_bytes[0] = (uint8_t)(lead_bits_by_size[size] | point);
}

#endif
