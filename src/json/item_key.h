/*
 * json/item_key.h: reads only the key of an item that varved has written, which is its first
 * member. That is enough to merge ranges, whatever the size of their values. Thread safe.
 */
#ifndef JSON_ITEM_KEY_H
#define JSON_ITEM_KEY_H

#include "base/buf.h"
#include "base/status.h"

/* What the first field of an object is. */
enum item_head {
    ITEM_HEAD_KEY,
    ITEM_HEAD_PREFIX,     /* the item stands for all keys with that prefix */
    ITEM_HEAD_OTHER,      /* the object is not an item */
    ITEM_HEAD_INCOMPLETE, /* the text ends before the field does */
};

static inline bool item_head_is_item(enum item_head head)
{
    return head == ITEM_HEAD_KEY || head == ITEM_HEAD_PREFIX;
}

/* Reads the first field of the object that `text` begins with. If that is an item's key or prefix,
 * it replaces `ret_key`. Returns VARVE_CORRUPT if the key is malformed, or VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status item_key_read(struct varve_slice text, struct buf *ret_key,
                                           enum item_head *ret_head);

#endif
