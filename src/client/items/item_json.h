/*
 * client/items/item_json.h: writes items as lines of JSON, the format of ranges and exports.
 * client/items/item_reader.h reads them. Not thread safe.
 */
#ifndef CLIENT_ITEMS_ITEM_JSON_H
#define CLIENT_ITEMS_ITEM_JSON_H

#include <varve/client.h>

#include "base/buf.h"
#include "base/status.h"
#include "json/item_attributes.h"
#include "json/item_writer.h"
#include "json/value_encoding.h"

/* The last line of an export. */
struct item_end {
    uint64_t count, revision;
    uint64_t damaged; /* keys, blocks and files that were skipped */
    bool truncated;
};

/* Writes the member `name`, or `name` with 64 appended if the key is not text. */
void item_write_key(struct item_writer *writer, const char *name, struct varve_slice key);
/* Replaces the content of `line` with the item as JSON and a line feed. The value has the encoding
 * `wanted`, or its fallback. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status item_text_write(struct buf *line, const struct varve_client_item *item,
                                             enum value_encoding wanted);
/* Like item_text_write with VALUE_BASE64, for an item whose value is base64 text already. */
MUST_CHECK enum varve_status item_text_write_encoded(struct buf *line,
                                                     const struct varve_client_item *item);
void item_write_end(struct item_writer *writer, const struct item_end *end);

#endif
