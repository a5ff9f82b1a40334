/*
 * service/header_text.h: the syntax of header fields: names, values and lists. It does not
 * interpret any particular field. Thread safe.
 */
#ifndef SERVICE_HEADER_TEXT_H
#define SERVICE_HEADER_TEXT_H

#include <stdbool.h>

#include <varve/slice.h>

struct header {
    struct varve_slice name, value;
};

/* Returns whether a name or value equals `text`, ignoring case. */
bool header_value_is(struct varve_slice value, const char *text);
bool header_is_token(struct varve_slice text);
/* Trims white space at both ends. libmicrohttpd 0.9.75 leaves trailing white space in values. */
struct varve_slice header_trim(struct varve_slice value);
/* Consumes `rest` through the next unquoted `separator`, or to its end. Sets `ret_part` to that
 * text, trimmed and without the separator. Returns false if nothing is left. */
bool header_take_part(struct varve_slice *rest, char separator, struct varve_slice *ret_part);

#endif
