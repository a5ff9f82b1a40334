/* The hash is that of Redis Cluster, so that its clients find the keys. */
#include "base/hash_slot.h"

#include <string.h>

#include "base/slice.h"

/* Extends a CRC16/XMODEM. Its polynomial, x^16 + x^12 + x^5 + 1, is so sparse that a byte needs no
 * table. */
static unsigned crc16(unsigned crc, struct varve_slice bytes)
{
    for (size_t i = 0; i < bytes.size; i++) {
        unsigned x = (crc >> 8) ^ bytes.data[i];
        x ^= x >> 4;
        crc = ((crc << 8) ^ (x << 12) ^ (x << 5) ^ x) & 0xffff;
    }
    return crc;
}

bool slot_of_prefix(struct varve_slice prefix, unsigned *ret_slot)
{
    const uint8_t *open = prefix.size > 0 ? memchr(prefix.data, '{', prefix.size) : NULL;
    if (open == NULL)
        return false;
    struct varve_slice rest = slice_skip(prefix, (size_t)(open - prefix.data) + 1);
    const uint8_t *close = memchr(rest.data, '}', rest.size);
    if (close == NULL || close == rest.data)
        return false;
    *ret_slot = crc16(0, varve_slice_of(rest.data, (size_t)(close - rest.data))) % SLOT_COUNT;
    return true;
}

unsigned slot_of_key(struct varve_slice key)
{
    unsigned slot;
    return slot_of_prefix(key, &slot) ? slot : crc16(0, key) % SLOT_COUNT;
}

/* Tries all suffixes in order, as numbers in base 36. The loop ends for every prefix: a CRC is
 * linear, so the prefix only permutes the slots that the suffixes reach. */
void slot_find_suffix(struct varve_slice prefix, unsigned slot, uint8_t ret[SLOT_SUFFIX_BYTES])
{
    static const char digits[] = "0123456789abcdefghijklmnopqrstuvwxyz";
    const unsigned base = sizeof digits - 1, crc = crc16(0, prefix);
    unsigned number = 0;
    do {
        for (unsigned i = SLOT_SUFFIX_BYTES, rest = number++; i > 0; i--, rest /= base)
            ret[i - 1] = (uint8_t)digits[rest % base];
    } while (crc16(crc, varve_slice_of(ret, SLOT_SUFFIX_BYTES)) % SLOT_COUNT != slot);
}

void slot_set_add(struct slot_set *set, unsigned first, unsigned last)
{
    for (unsigned slot = first; slot <= last; slot++)
        set->words[slot / 64] |= (uint64_t)1 << slot % 64;
}

void slot_set_unite(struct slot_set *set, const struct slot_set *other)
{
    for (size_t i = 0; i < ARRAY_COUNT(set->words); i++)
        set->words[i] |= other->words[i];
}

void slot_set_subtract(struct slot_set *set, const struct slot_set *other)
{
    for (size_t i = 0; i < ARRAY_COUNT(set->words); i++)
        set->words[i] &= ~other->words[i];
}

unsigned slot_set_count(const struct slot_set *set)
{
    unsigned count = 0;
    for (size_t i = 0; i < ARRAY_COUNT(set->words); i++)
        count += (unsigned)__builtin_popcountll(set->words[i]);
    return count;
}

/* Returns the first slot at or after `from` whose bit differs from those of `skipped`, which is
 * all zeros or all ones; SLOT_COUNT if there is none. */
static unsigned skip_equal_bits(const struct slot_set *set, unsigned from, uint64_t skipped)
{
    for (; from < SLOT_COUNT; from = (from | 63) + 1) {
        uint64_t rest = (set->words[from / 64] ^ skipped) >> from % 64;
        if (rest != 0)
            return from + (unsigned)__builtin_ctzll(rest);
    }
    return SLOT_COUNT;
}

bool slot_set_next(const struct slot_set *set, unsigned from, unsigned *ret_first,
                   unsigned *ret_last)
{
    *ret_first = skip_equal_bits(set, from, 0);
    *ret_last = skip_equal_bits(set, *ret_first, UINT64_MAX) - 1;
    return *ret_first < SLOT_COUNT;
}

enum varve_status slot_set_format(const struct slot_set *set, struct buf *out)
{
    for (unsigned first, last, from = 0; slot_set_next(set, from, &first, &last); from = last + 1)
        RETURN_UNLESS_OK(buf_append_format(out, "%s%u-%u", from > 0 ? "," : "", first, last));
    return VARVE_OK;
}

/* Takes a decimal number from the front of `rest`. Returns false if there is none, or it is not
 * below SLOT_COUNT. */
static bool take_slot(struct varve_slice *rest, unsigned *ret_slot)
{
    size_t digits = 0;
    unsigned slot = 0;
    for (; digits < rest->size && rest->data[digits] - (unsigned)'0' < 10 && slot < SLOT_COUNT;
         digits++)
        slot = slot * 10 + (rest->data[digits] - (unsigned)'0');
    *rest = slice_skip(*rest, digits);
    *ret_slot = slot;
    return digits > 0 && slot < SLOT_COUNT;
}

bool slot_set_parse(struct varve_slice text, struct slot_set *ret_set)
{
    *ret_set = (struct slot_set){0};
    if (text.size == 0)
        return true;
    for (struct varve_slice part; slice_take_part(&text, ',', &part);) {
        unsigned first, last;
        if (!take_slot(&part, &first))
            return false;
        last = first;
        if (part.size > 0 && part.data[0] == '-') {
            part = slice_skip(part, 1);
            if (!take_slot(&part, &last))
                return false;
        }
        if (part.size > 0 || last < first)
            return false;
        slot_set_add(ret_set, first, last);
    }
    return true;
}
