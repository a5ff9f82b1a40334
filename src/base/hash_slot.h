/*
 * base/hash_slot.h: the hash slots by which keys are spread over groups, as in Redis Cluster, and
 * sets of them. Thread safe.
 */
#ifndef BASE_HASH_SLOT_H
#define BASE_HASH_SLOT_H

#include <stdint.h>

#include <varve/slice.h>

#include "base/buf.h"

#define SLOT_COUNT 16384u

/* CRC16/XMODEM of the key, modulo SLOT_COUNT. If there are bytes between the key's first `{` and
 * the next `}`, only this tag is hashed. */
unsigned slot_of_key(struct varve_slice key);
/* Whether the prefix holds a whole tag, so that all keys that begin with it have one slot. */
bool slot_of_prefix(struct varve_slice prefix, unsigned *ret_slot);

#define SLOT_SUFFIX_BYTES 4u
/* Finds the first four characters of 0-9a-z that complete `prefix` to a key of `slot`. They always
 * exist. The prefix must not contain a tag. */
void slot_find_suffix(struct varve_slice prefix, unsigned slot, uint8_t ret[SLOT_SUFFIX_BYTES]);

/* A zeroed struct is the empty set. */
struct slot_set {
    uint64_t words[SLOT_COUNT / 64];
};

static inline bool slot_set_has(const struct slot_set *set, unsigned slot)
{
    return (set->words[slot / 64] >> slot % 64 & 1) != 0;
}

/* Adds the slots from `first` to `last`, both included. `last` is below SLOT_COUNT. */
void slot_set_add(struct slot_set *set, unsigned first, unsigned last);
/* Adds all slots of `other`. */
void slot_set_unite(struct slot_set *set, const struct slot_set *other);
/* Removes all slots of `other`. */
void slot_set_subtract(struct slot_set *set, const struct slot_set *other);
unsigned slot_set_count(const struct slot_set *set);
/* Finds the next range of slots at or after `from`. Returns false if there is none.
 * To visit all ranges, continue at `last` + 1. */
bool slot_set_next(const struct slot_set *set, unsigned from, unsigned *ret_first,
                   unsigned *ret_last);

/* Appends the set as text, such as "0-99,150-150,200-8191"; nothing for the empty set. */
MUST_CHECK enum varve_status slot_set_format(const struct slot_set *set, struct buf *out);
/* Parses a list of inclusive ranges and single slots, such as "0-99,150,200-8191". Empty text is
 * the empty set. Returns false if the text is malformed. */
bool slot_set_parse(struct varve_slice text, struct slot_set *ret_set);

#endif
