/*
 * client/items/size_gauge.h: tells from the text of JSON operations or items how many bytes of keys
 * and values it holds at least, without parsing or keeping it. A byte takes between one and six
 * characters, so a limit on the text alone would either reject valid values, or admit six times too
 * much. Not thread safe.
 */
#ifndef CLIENT_ITEMS_SIZE_GAUGE_H
#define CLIENT_ITEMS_SIZE_GAUGE_H

#include <stdint.h>

#include <varve/slice.h>

/* A zeroed struct has seen no text. */
struct size_gauge {
    uint64_t text_bytes;
    uint64_t short_escapes, unicode_escapes; /* such as \n, and such as \u0001 */
    bool is_in_escape;                       /* true if the text so far ends with its backslash */
};

/* Takes the next part of the text, which may be split anywhere. */
void size_gauge_add(struct size_gauge *gauge, struct varve_slice text);

/* Returns how many bytes the text holds at least, in any encoding. It allows 1 MiB for the rest of
 * the JSON, so the exact limit must be checked after parsing. */
uint64_t size_gauge_bytes(const struct size_gauge *gauge);

#endif
