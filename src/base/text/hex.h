/*
 * base/text/hex.h: writes and reads hexadecimal digits. Nothing here allocates: the caller provides
 * the room for each result. Thread safe.
 */
#ifndef BASE_TEXT_HEX_H
#define BASE_TEXT_HEX_H

#include <stddef.h>
#include <stdint.h>

#include <varve/slice.h>

#define HEX_DIGITS_ALL 16u /* hexadecimal digits of a 64-bit number */

/* Both return the digit for the lowest four bits of `number`, in lower or in upper case. */
static inline char hex_digit(uint64_t number)
{
    return "0123456789abcdef"[number & 0xf];
}
static inline char hex_digit_upper(uint64_t number)
{
    return "0123456789ABCDEF"[number & 0xf];
}

/* Writes the number as sixteen hexadecimal digits, in lower case, without a NUL. */
static inline void hex_digits_write(uint64_t number, char ret_digits[HEX_DIGITS_ALL])
{
    for (size_t i = HEX_DIGITS_ALL; i-- > 0; number >>= 4)
        ret_digits[i] = hex_digit(number);
}

/* Returns the value of a hexadecimal digit (upper or lower case); -1 for any other character. */
static inline int hex_digit_value(uint8_t c)
{
    if (c >= '0' && c <= '9')
        return c - '0';
    c |= 0x20;
    return c >= 'a' && c <= 'f' ? c - 'a' + 10 : -1;
}

/* Writes two digits in lower case for each of the `size` bytes, and then a NUL. So `ret_text` needs
 * room for 2 * size + 1 characters. */
static inline void hex_encode(const uint8_t *bytes, size_t size, char *ret_text)
{
    for (size_t i = 0; i < size; i++) {
        *ret_text++ = hex_digit(bytes[i] >> 4);
        *ret_text++ = hex_digit(bytes[i]);
    }
    *ret_text = '\0';
}

/* Decodes `text` into `size` bytes. Returns false unless it is exactly 2 * size digits, in upper or
 * lower case. `ret_bytes` may then be partly written. */
static inline bool hex_decode(struct varve_slice text, uint8_t *ret_bytes, size_t size)
{
    if (text.size != 2 * size)
        return false;
    for (size_t i = 0; i < size; i++) {
        const int high = hex_digit_value(text.data[2 * i]);
        const int low = hex_digit_value(text.data[2 * i + 1]);
        if (high < 0 || low < 0)
            return false;
        ret_bytes[i] = (uint8_t)(high << 4 | low);
    }
    return true;
}

#endif
