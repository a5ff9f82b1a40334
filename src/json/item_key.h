/*
 * json/item_key.h: reads only the key of an item that varved has written, which is its first
 * member. That is enough to merge ranges, whatever the size of their values. Thread safe.
 */
#ifndef JSON_ITEM_KEY_H
#define JSON_ITEM_KEY_H

#include "base/buf.h"
#include "base/status.h"

/* Replaces `ret_key` by the key of the item that `text` begins with, which is the item's first
 * member. A folder in a listing has a prefix there instead, which sets `*ret_is_prefix`. VARVE_END:
 * `text` ends before the key does. VARVE_NOT_FOUND: the object is no item. VARVE_CORRUPT: the key
 * is malformed. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status item_key_read(struct varve_slice text, struct buf *ret_key,
                                           bool *ret_is_prefix);

#endif
