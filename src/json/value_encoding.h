/*
 * json/value_encoding.h: the ways in which JSON can hold the bytes of a value.
 */
#ifndef JSON_VALUE_ENCODING_H
#define JSON_VALUE_ENCODING_H

#include "base/slice.h"
#include "json/item_writer.h"

/* Encodings of a value. If a response cannot use the requested encoding for a value, it falls back
 * from either JSON encoding to VALUE_UTF8, and from VALUE_UTF8 to VALUE_BASE64. */
enum value_encoding {
    VALUE_BASE64,
    VALUE_UTF8, /* a string */
    VALUE_JSON, /* embedded as a JSON value */
    /* For NDJSON: embedded only if the value contains no line break and has no blanks around it. */
    VALUE_JSON_LINE,
};

#define VALUE_ENCODINGS "\"base64\", \"utf8\" or \"json\""

static inline const char *value_encoding_name(enum value_encoding encoding)
{
    static const char *const names[] = {"base64", "utf8", "json", "json"};
    return names[encoding];
}

/* Returns false if no encoding has that name. Ignores case, and also accepts "utf-8". */
static inline bool value_encoding_find(struct varve_slice name, enum value_encoding *ret_encoding)
{
    if (slice_is_any_case(name, "utf-8"))
        name = varve_slice_str("utf8");
    for (enum value_encoding i = VALUE_BASE64; i <= VALUE_JSON; i++) {
        if (slice_is_any_case(name, value_encoding_name(i))) {
            *ret_encoding = i;
            return true;
        }
    }
    return false;
}

/* Returns the encoding that is used for this value if `wanted` was requested. If memory runs out,
 * the writer fails. */
enum value_encoding writer_choose_encoding(struct item_writer *writer, struct varve_slice value,
                                           enum value_encoding wanted);

/* Writes the members "value" and "encoding", in the encoding `wanted` or in its fallback. */
void writer_member_value(struct item_writer *writer, struct varve_slice value,
                         enum value_encoding wanted);

#endif
