/*
 * client/items/item_reader.h: reads the JSON of items and changes, and of the pages, summaries, and
 * batch results around them. It checks the syntax without building a tree, and ignores unknown
 * fields. Not thread safe.
 */
#ifndef CLIENT_ITEMS_ITEM_READER_H
#define CLIENT_ITEMS_ITEM_READER_H

#include <varve/client.h>

#include "base/buf.h"
#include "base/status.h"
#include "client/items/item_json.h"
#include "json/scanner.h"

/* The kind of the line "handover": a group of a sharded store has given or taken slots. Only a
 * physical feed has it, so it is no part of the public interface. It has a revision and a time, and
 * its JSON has the members "group" and "map". */
#define CHANGE_HANDOVER ((enum varve_client_change_kind)(VARVE_CLIENT_CHANGE_RETRY + 1))

/* Names are searched in this order, so the frequent ones come first. To read a new field, add it
 * here and to the table of field names. */
enum item_field {
    ITEM_FIELD_KEY,
    ITEM_FIELD_VALUE,
    ITEM_FIELD_ENCODING,
    ITEM_FIELD_REVISION,
    ITEM_FIELD_MODIFIED_AT_MS,
    ITEM_FIELD_SIZE,
    ITEM_FIELD_EXPIRES_AT,
    ITEM_FIELD_EXPIRES_AT_MS,
    ITEM_FIELD_KEY64,
    /* In the change feed */
    ITEM_FIELD_OP,
    ITEM_FIELD_TIME_MS,
    ITEM_FIELD_MORE,
    ITEM_FIELD_START,
    ITEM_FIELD_START64,
    ITEM_FIELD_END,
    ITEM_FIELD_END64,
    ITEM_FIELD_HISTORY,
    ITEM_FIELD_CODE,
    /* In a page or a summary */
    ITEM_FIELD_ITEMS,
    ITEM_FIELD_COUNT,
    ITEM_FIELD_TRUNCATED,
    ITEM_FIELD_NEXT_CURSOR,
    ITEM_FIELD_DAMAGED,
    /* In the response to a batch */
    ITEM_FIELD_RESULTS,
    ITEM_FIELD_FOUND,
    ITEM_FIELD_FAILED_OPS,
    ITEM_FIELD_INDEX,
    ITEM_FIELD_CURRENT_REVISION,
    ITEM_FIELDS_MAX
};

/* Holds one object at a time. A zeroed struct is ready for use. Results borrow from the reader and
 * from the object's text, until the next call. */
struct item_reader {
    /* If true, the `value` of an item is its valid base64 text. `value_size` still counts bytes. */
    bool keeps_base64;
    struct varve_slice
        fields[ITEM_FIELDS_MAX];      /* the JSON text of each field; empty if it is absent */
    size_t field_count;               /* including unknown fields */
    struct buf key, value, unescaped; /* memory for decoded fields */
};
void item_reader_deinit(struct item_reader *reader);

/* Loads the object that comes next in `scanner`. Returns false if there is no valid one. */
bool item_reader_take(struct item_reader *reader, struct scanner *scanner);
/* Loads the object that makes up all of `text`. Returns false, and leaves the reader without
 * fields, if the text is anything else. */
bool item_reader_load(struct item_reader *reader, struct varve_slice text);

/* The functions below read from the loaded object. Those that return a status fail with
 * VARVE_INVALID if a field is malformed, or with VARVE_NO_MEMORY. */

static inline bool item_has(const struct item_reader *reader, enum item_field field)
{
    return reader->fields[field].size > 0;
}

/* Returns whether the field is the string `text`. */
static inline bool item_field_is(const struct item_reader *reader, enum item_field field,
                                 const char *text)
{
    return scanner_string_is(reader->fields[field], varve_slice_str(text));
}

/* Sets `*ret_elements` to the start of an array field. Returns false if the field is no array. */
bool item_read_array(const struct item_reader *reader, enum item_field field,
                     struct scanner *ret_elements);

/* Reads a string. The result is empty if the field is absent or has another type. */
MUST_CHECK enum varve_status item_read_text(struct item_reader *reader, enum item_field field,
                                            struct varve_slice *ret_text);

/* Reads a number. Returns false unless it is a whole number from 0 to 2^53 - 1. If the field is
 * absent, returns true and leaves `*ret_number` unchanged. */
bool item_read_number(const struct item_reader *reader, enum item_field field,
                      uint64_t *ret_number);

/* Reads the fields that json/item_attributes.h writes. Returns false if one is no valid number. */
bool item_read_attributes(const struct item_reader *reader,
                          struct varve_attributes *ret_attributes);

/* Reads the summary in the last line of an export, or in a range response. Returns false if the
 * object has no valid summary. */
bool item_read_end(const struct item_reader *reader, struct item_end *ret_end);

/* Reads an item. It needs either "key" or "key64"; its other fields are optional. */
MUST_CHECK enum varve_status item_read(struct item_reader *reader,
                                       struct varve_client_item *ret_item);

/* Loads and reads a line of the change feed, and leaves `position` NULL. Also returns VARVE_INVALID
 * for the feed's line "end", which is no change. */
MUST_CHECK enum varve_status item_read_change(struct item_reader *reader, struct varve_slice line,
                                              struct varve_client_change *ret_change);

#endif
