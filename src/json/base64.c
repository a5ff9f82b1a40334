/*
 * This file encodes and decodes whole groups (three bytes, four characters) itself, and uses libb64
 * only for the last, incomplete group and its padding. libb64 processes every byte in a state
 * machine, which for a small response would cost as much as the rest of its JSON. libb64 is lenient
 * where this interface is strict, so every character is checked here. tests/bench/codecs.sh
 * compares this code with libb64.
 */
#include "json/base64.h"

#include <assert.h>
#include <stdbool.h>
#include <stdint.h>
#include <string.h>

#include <b64/cdecode.h>
#include <b64/cencode.h>

#define GROUP_BYTES 3u
#define GROUP_CHARS 4u

/* Alphabet flags, stored in the bits above a character's six-bit value. */
enum { IN_STANDARD = 0x40, IN_URL = 0x80, IN_BOTH = IN_STANDARD | IN_URL, VALUE = 0x3f };

static const char digits[] = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

/* The value of each character, with flags for the alphabets that contain it; 0: in neither
 * alphabet. */
static const uint8_t digit_values[256] = {
#define BOTH(value) (IN_BOTH | (value))
    ['A'] = BOTH(0),          ['B'] = BOTH(1),          ['C'] = BOTH(2),     ['D'] = BOTH(3),
    ['E'] = BOTH(4),          ['F'] = BOTH(5),          ['G'] = BOTH(6),     ['H'] = BOTH(7),
    ['I'] = BOTH(8),          ['J'] = BOTH(9),          ['K'] = BOTH(10),    ['L'] = BOTH(11),
    ['M'] = BOTH(12),         ['N'] = BOTH(13),         ['O'] = BOTH(14),    ['P'] = BOTH(15),
    ['Q'] = BOTH(16),         ['R'] = BOTH(17),         ['S'] = BOTH(18),    ['T'] = BOTH(19),
    ['U'] = BOTH(20),         ['V'] = BOTH(21),         ['W'] = BOTH(22),    ['X'] = BOTH(23),
    ['Y'] = BOTH(24),         ['Z'] = BOTH(25),         ['a'] = BOTH(26),    ['b'] = BOTH(27),
    ['c'] = BOTH(28),         ['d'] = BOTH(29),         ['e'] = BOTH(30),    ['f'] = BOTH(31),
    ['g'] = BOTH(32),         ['h'] = BOTH(33),         ['i'] = BOTH(34),    ['j'] = BOTH(35),
    ['k'] = BOTH(36),         ['l'] = BOTH(37),         ['m'] = BOTH(38),    ['n'] = BOTH(39),
    ['o'] = BOTH(40),         ['p'] = BOTH(41),         ['q'] = BOTH(42),    ['r'] = BOTH(43),
    ['s'] = BOTH(44),         ['t'] = BOTH(45),         ['u'] = BOTH(46),    ['v'] = BOTH(47),
    ['w'] = BOTH(48),         ['x'] = BOTH(49),         ['y'] = BOTH(50),    ['z'] = BOTH(51),
    ['0'] = BOTH(52),         ['1'] = BOTH(53),         ['2'] = BOTH(54),    ['3'] = BOTH(55),
    ['4'] = BOTH(56),         ['5'] = BOTH(57),         ['6'] = BOTH(58),    ['7'] = BOTH(59),
    ['8'] = BOTH(60),         ['9'] = BOTH(61),
#undef BOTH
    ['+'] = IN_STANDARD | 62, ['/'] = IN_STANDARD | 63, ['-'] = IN_URL | 62, ['_'] = IN_URL | 63,
};

/* Checks the length, padding and unused bits of the last group, and sets `*ret_body` to the text
 * without padding. */
static bool check_end(struct varve_slice text, uint8_t alphabet, struct varve_slice *ret_body)
{
    struct varve_slice body = text;
    while (body.size > 0 && text.size - body.size < 2 && body.data[body.size - 1] == '=')
        body.size--;
    bool padded = body.size < text.size;
    size_t rest = body.size % 4;
    if (rest == 1 || (padded && (rest == 0 || text.size % 4 != 0)))
        return false;
    if (alphabet == IN_STANDARD && rest != 0 && !padded)
        return false;

    if (rest != 0) {
        unsigned last = digit_values[body.data[body.size - 1]];
        if ((last & (rest == 2 ? 0xf : 0x3)) != 0)
            return false;
    }
    *ret_body = body;
    return true;
}

static void encode_groups(const uint8_t *from, size_t count, char *to)
{
    for (; count > 0; count--, from += GROUP_BYTES, to += GROUP_CHARS) {
        uint32_t bits = (uint32_t)from[0] << 16 | (uint32_t)from[1] << 8 | from[2];
        to[0] = digits[bits >> 18];
        to[1] = digits[bits >> 12 & 0x3f];
        to[2] = digits[bits >> 6 & 0x3f];
        to[3] = digits[bits & 0x3f];
    }
}

/* Encodes an incomplete group with its padding. libb64 adds a line break, which the returned length
 * does not include. */
static size_t encode_rest(const uint8_t *from, size_t size, char *to)
{
    base64_encodestate state;
    base64_init_encodestate(&state);
    size_t done = (size_t)base64_encode_block((const char *)from, (int)size, to, &state);
    return done + (size_t)base64_encode_blockend(to + done, &state) - 1;
}

enum varve_status base64_encode(struct varve_slice bytes, struct buf *out)
{
    size_t text_size = base64_encoded_size(bytes.size);
    enum varve_status status = buf_reserve(out, text_size + 1); /* for libb64's line break */
    if (status != VARVE_OK)
        return status;

    char *at = (char *)out->data + out->size;
    size_t groups = bytes.size / GROUP_BYTES, rest = bytes.size % GROUP_BYTES;
    encode_groups(bytes.data, groups, at);
    at += groups * GROUP_CHARS;
    if (rest > 0)
        at += encode_rest(bytes.data + groups * GROUP_BYTES, rest, at);
    assert(at == (char *)out->data + out->size + text_size);
    out->size += text_size;
    return VARVE_OK;
}

enum varve_status base64url_encode(struct varve_slice bytes, struct buf *out)
{
    size_t from = out->size;
    enum varve_status status = base64_encode(bytes, out);
    if (status != VARVE_OK)
        return status;

    /* Drop the padding, and replace the two characters in which the alphabets differ. */
    out->size = from + bytes.size / 3 * 4 + (bytes.size % 3 != 0 ? bytes.size % 3 + 1 : 0);
    for (uint8_t *at = out->data + from; at < out->data + out->size; at++) {
        if (*at == '+')
            *at = '-';
        else if (*at == '/')
            *at = '_';
    }
    return VARVE_OK;
}

/* Returns false if a character is not in the alphabet. */
static bool decode_groups(const uint8_t *from, size_t count, uint8_t alphabet, uint8_t *to)
{
    uint32_t all = alphabet;
    for (; count > 0; count--, from += GROUP_CHARS, to += GROUP_BYTES) {
        uint32_t a = digit_values[from[0]], b = digit_values[from[1]], c = digit_values[from[2]],
                 d = digit_values[from[3]];
        uint32_t bits = (a & VALUE) << 18 | (b & VALUE) << 12 | (c & VALUE) << 6 | (d & VALUE);
        all &= a & b & c & d;
        to[0] = (uint8_t)(bits >> 16);
        to[1] = (uint8_t)(bits >> 8);
        to[2] = (uint8_t)bits;
    }
    return all != 0;
}

/* Decodes an incomplete group. libb64 knows only the standard alphabet, and writes one or two bytes
 * beyond the decoded ones. */
static bool decode_rest(const uint8_t *from, size_t size, uint8_t alphabet, uint8_t *to)
{
    char standard[GROUP_CHARS];
    base64_decodestate state = {0};
    uint8_t all = alphabet;
    for (size_t i = 0; i < size; i++) {
        all &= digit_values[from[i]];
        standard[i] = digits[digit_values[from[i]] & VALUE];
    }
    base64_init_decodestate(&state);
    (void)base64_decode_block(standard, (int)size, (char *)to, &state);
    return all != 0;
}

static enum varve_status decode(struct varve_slice text, uint8_t alphabet, struct buf *out)
{
    struct varve_slice body = {0};
    if (!check_end(text, alphabet, &body))
        return status_raise(VARVE_INVALID);
    size_t groups = body.size / GROUP_CHARS, rest = body.size % GROUP_CHARS;
    size_t size = groups * GROUP_BYTES + (rest > 0 ? rest - 1 : 0);
    enum varve_status status = buf_reserve(out, size + BASE64_DECODE_SLACK);
    if (status != VARVE_OK)
        return status;

    uint8_t *to = out->data + out->size;
    if (!decode_groups(body.data, groups, alphabet, to) ||
        (rest > 0 &&
         !decode_rest(body.data + groups * GROUP_CHARS, rest, alphabet, to + groups * GROUP_BYTES)))
        return status_raise(VARVE_INVALID);
    out->size += size;
    return VARVE_OK;
}

enum varve_status base64_decode(struct varve_slice text, struct buf *out)
{
    return decode(text, IN_STANDARD, out);
}

enum varve_status base64url_decode(struct varve_slice text, struct buf *out)
{
    return decode(text, IN_URL, out);
}
