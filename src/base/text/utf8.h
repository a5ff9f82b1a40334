/*
 * base/text/utf8.h: UTF-8 validation, strict as of RFC 3629: no overlong forms, no surrogates,
 * nothing above U+10FFFF. Thread safe.
 */
#ifndef BASE_TEXT_UTF8_H
#define BASE_TEXT_UTF8_H

#include <stddef.h>
#include <stdint.h>

#include <varve/slice.h>

bool utf8_is_valid(struct varve_slice bytes);

/* True for valid UTF-8 without NUL. The API accepts such bytes as a textual key or value. */
bool utf8_is_text(struct varve_slice bytes);

/* The length of the character at the front of `bytes` (1 to 4); 0 if there is no valid one. */
size_t utf8_char_size(struct varve_slice bytes);

/* Writes a code point as UTF-8, and returns the number of bytes (1 to 4). */
size_t utf8_char_write(uint32_t code, uint8_t *out);

#endif
