/*
 * client/item_json.h: items as lines of JSON, the format of ranges, exports and the feed. Not
 * thread safe.
 */
#ifndef CLIENT_ITEM_JSON_H
#define CLIENT_ITEM_JSON_H

#include <jansson.h>
#include <stdbool.h>

#include <varve/client.h>

#include "base/buf.h"
#include "base/status.h"
#include "json/item_attributes.h"
#include "json/item_writer.h"
#include "json/value_encoding.h"
#include "json/value_envelope.h"

/* The kind of the line "handover": a group of a sharded store has given or taken slots. Only a
 * physical feed has it, so it is no part of the public interface. It has a revision and a time, and
 * its JSON has the members "group" and "map". */
#define CHANGE_HANDOVER ((enum varve_client_change_kind)(VARVE_CLIENT_CHANGE_RETRY + 1))

/* The last line of an export. */
struct item_end {
    uint64_t count, revision;
    uint64_t damaged; /* keys, blocks and files that were skipped */
    bool truncated;
};

/* Reads an item. It needs either "key" or "key64"; the other members of struct varve_client_item
 * are optional. Decoded bytes are stored in `bytes`; the item borrows from `bytes`, `envelope` and
 * its text. Fails with VARVE_INVALID if the object is not an item, or with VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status item_read(const struct envelope *envelope, struct buf *bytes,
                                       struct varve_client_item *ret_item);

/* What a change borrows from, besides its line. A zeroed struct is empty. */
struct change_memory {
    struct envelope envelope;
    struct buf bytes;
};
void change_memory_deinit(struct change_memory *memory);

/* Parses a line of the change feed, and leaves `position` NULL. The change is valid until the next
 * call with the same `memory`. Fails like item_read, also for the feed's line "end", which is no
 * change. */
MUST_CHECK enum varve_status item_read_change(struct varve_slice line, struct change_memory *memory,
                                              struct varve_client_change *ret_change);

/* Reads the member `name` into `*ret_number`. Returns false if it is not a whole number from 0 to
 * 2^53 - 1. If the member is absent, returns true and leaves `*ret_number` unchanged. */
bool item_read_number(json_t *object, const char *name, uint64_t *ret_number);

/* Reads the members that json/item_attributes.h writes. Returns false if one is not a valid number.
 */
bool item_read_attributes(json_t *object, struct varve_attributes *ret_attributes);

/* Parses the summary in the last line of an export, or in a range response, into `*ret_end`.
 * Returns false if the object has no valid summary. */
bool item_read_end(json_t *object, struct item_end *ret_end);

/* Writes the member `name`, or `name` with 64 appended if the key is not text. */
void item_write_key(struct item_writer *writer, const char *name, struct varve_slice key);
/* Replaces the content of `line` with the item as JSON and a line feed. The value has the encoding
 * `wanted`, or its fallback. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status item_text_write(struct buf *line, const struct varve_client_item *item,
                                             enum value_encoding wanted);
void item_write_end(struct item_writer *writer, const struct item_end *end);

#endif
