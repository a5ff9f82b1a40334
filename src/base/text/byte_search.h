/*
 * base/text/byte_search.h: finds the next byte that has a meaning in JSON or CSV, 16 bytes at a
 * time. Unlike strcspn, it needs no terminating NUL. Thread safe.
 */
#ifndef BASE_TEXT_BYTE_SEARCH_H
#define BASE_TEXT_BYTE_SEARCH_H

#include <stddef.h>
#include <stdint.h>
#include <string.h>

/* The bytes to skip: all from `min` to `max`, with two exceptions. */
struct plain_bytes {
    uint8_t min, max;
    uint8_t except[2];
};

/* Returns the first byte that is not plain, or `end` if there is none. */
static inline const uint8_t *skip_plain_bytes(const uint8_t *at, const uint8_t *end,
                                              struct plain_bytes plain)
{
    typedef uint8_t vector __attribute__((vector_size(16)));
    for (vector bytes; end - at >= (ptrdiff_t)sizeof bytes; at += sizeof bytes) {
        memcpy(&bytes, at, sizeof bytes);
        const vector stops = (vector)((bytes < plain.min) | (bytes > plain.max) |
                                      (bytes == plain.except[0]) | (bytes == plain.except[1]));

        /* The machine is little-endian, so the lowest bits of a word belong to its first byte. */
        uint64_t words[2];
        memcpy(words, &stops, sizeof words);
        if (words[0] != 0)
            return at + __builtin_ctzll(words[0]) / 8;
        if (words[1] != 0)
            return at + sizeof words[0] + __builtin_ctzll(words[1]) / 8;
    }
    while (at < end && *at >= plain.min && *at <= plain.max && *at != plain.except[0] &&
           *at != plain.except[1])
        at++;
    return at;
}

#endif
