/*
 * json/digits.h: formats and parses numbers. Every response contains numbers,
 * and printf would cost more than writing the rest of a header field. Thread safe.
 */
#ifndef JSON_DIGITS_H
#define JSON_DIGITS_H

#include <stddef.h>
#include <stdint.h>

#include "base/decimal.h"

#define HEX_DIGITS_ALL 16u /* hexadecimal digits of a 64-bit number */

/* Writes the number as sixteen hexadecimal digits, in lower case, without a NUL. */
static inline void hex_digits_write(uint64_t number, char ret_digits[HEX_DIGITS_ALL])
{
    for (size_t i = HEX_DIGITS_ALL; i-- > 0; number >>= 4)
        ret_digits[i] = "0123456789abcdef"[number & 0xf];
}

/* Returns the value of a hexadecimal digit (upper or lower case); -1 for any other character. */
static inline int hex_digit_value(uint8_t c)
{
    if (c >= '0' && c <= '9')
        return c - '0';
    c |= 0x20;
    return c >= 'a' && c <= 'f' ? c - 'a' + 10 : -1;
}

#endif
