/*
 * base/text/decimal.h: formats and parses decimal numbers, much faster than printf. Thread safe.
 */
#ifndef BASE_TEXT_DECIMAL_H
#define BASE_TEXT_DECIMAL_H

#include <stdckdint.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#include <varve/slice.h>

#define DIGITS_MAX 20u /* decimal digits of 2^64 - 1 */

/* Writes the number in decimal, without a NUL. Returns the number of digits. */
static inline size_t digits_write(uint64_t number, char ret_digits[DIGITS_MAX])
{
    char digits[DIGITS_MAX];
    size_t at = sizeof digits;
    do {
        digits[--at] = (char)('0' + number % 10);
        number /= 10;
    } while (number != 0);
    memcpy(ret_digits, digits + at, sizeof digits - at);
    return sizeof digits - at;
}

/* Like digits_write, with a minus sign if the number is negative. */
static inline size_t digits_write_signed(int64_t number, char ret_text[DIGITS_MAX + 1])
{
    if (number >= 0)
        return digits_write((uint64_t)number, ret_text);
    ret_text[0] = '-';
    return 1 + digits_write(0 - (uint64_t)number, ret_text + 1);
}

/* Parses a decimal number. Returns false if it overflows, or is not spelled as digits_write_signed
 * would spell it: no blanks, no plus sign, no leading zeros, no "-0". */
static inline bool digits_read_signed(struct varve_slice text, int64_t *ret_number)
{
    bool is_negative = text.size > 0 && text.data[0] == '-';
    size_t at = is_negative ? 1 : 0;
    int64_t number = 0;
    if (text.size == at || text.size > DIGITS_MAX || (text.data[at] == '0' && text.size > 1))
        return false;
    for (; at < text.size; at++) {
        int digit = text.data[at] - '0';
        if (digit < 0 || digit > 9 || ckd_mul(&number, number, 10))
            return false;
        /* A negative number is built as such, because INT64_MIN has no positive counterpart. */
        if (ckd_add(&number, number, is_negative ? -digit : digit))
            return false;
    }
    *ret_number = number;
    return true;
}

#endif
