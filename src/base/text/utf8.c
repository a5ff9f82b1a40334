/*
 * Follows the table of well-formed sequences in RFC 3629 (section 4): the first byte determines the
 * length and the range of the second byte; all later bytes are 80 to BF. ASCII is skipped eight
 * bytes at a time.
 */
#include "base/text/utf8.h"

#include <stdint.h>
#include <string.h>

/* Returns the length of the UTF-8 sequence that begins with the byte `first`, or 0 if none can
 * begin with it. Sets *ret_low and *ret_high to the valid range of the second byte. */
static size_t sequence_size(uint8_t first, uint8_t *ret_low, uint8_t *ret_high)
{
    *ret_low = 0x80;
    *ret_high = 0xbf;
    if (first < 0x80)
        return 1;
    if (first >= 0xc2 && first <= 0xdf)
        return 2;
    if (first >= 0xe0 && first <= 0xef) {
        if (first == 0xe0)
            *ret_low = 0xa0; /* lower values are overlong forms */
        if (first == 0xed)
            *ret_high = 0x9f; /* higher values are surrogates */
        return 3;
    }
    if (first >= 0xf0 && first <= 0xf4) {
        if (first == 0xf0)
            *ret_low = 0x90; /* lower values are overlong forms */
        if (first == 0xf4)
            *ret_high = 0x8f; /* higher values exceed U+10FFFF */
        return 4;
    }
    return 0;
}

size_t utf8_char_size(struct varve_slice bytes)
{
    if (bytes.size == 0)
        return 0;
    uint8_t low, high;
    size_t size = sequence_size(bytes.data[0], &low, &high);
    if (size <= 1)
        return size;
    if (size > bytes.size || bytes.data[1] < low || bytes.data[1] > high)
        return 0;
    /* The first byte restricts only the second. All later ones are plain continuation bytes. */
    for (size_t i = 2; i < size; i++) {
        if (bytes.data[i] < 0x80 || bytes.data[i] > 0xbf)
            return 0;
    }
    return size;
}

size_t utf8_char_write(uint32_t code, uint8_t *out)
{
    static const uint8_t first_bits[] = {0, 0, 0xc0, 0xe0, 0xf0};
    const size_t size = 1u + (code >= 0x80) + (code >= 0x800) + (code >= 0x10000);
    for (size_t i = size - 1; i > 0; i--, code >>= 6)
        out[i] = (uint8_t)(0x80 | (code & 0x3f));
    out[0] = (uint8_t)(first_bits[size] | code);
    return size;
}

bool utf8_is_valid(struct varve_slice bytes)
{
    size_t at = 0;
    while (at < bytes.size) {
        uint64_t eight;
        if (bytes.size - at >= sizeof eight) {
            memcpy(&eight, bytes.data + at, sizeof eight);
            if ((eight & 0x8080808080808080ull) == 0) { /* eight ASCII characters */
                at += sizeof eight;
                continue;
            }
        }
        size_t size = utf8_char_size(varve_slice_of(bytes.data + at, bytes.size - at));
        if (size == 0)
            return false;
        at += size;
    }
    return true;
}

bool utf8_is_text(struct varve_slice bytes)
{
    if (bytes.size != 0 && memchr(bytes.data, 0, bytes.size) != NULL)
        return false;
    return utf8_is_valid(bytes);
}
