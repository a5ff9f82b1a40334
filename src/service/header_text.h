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
/* Removes surrounding white space, which libmicrohttpd 0.9.75 leaves at the end of values. */
struct varve_slice header_trim(struct varve_slice value);
/* Takes the text up to the next `separator` outside quoted strings, trimmed. Returns false if
 * nothing is left. */
bool header_take_part(struct varve_slice *rest, char separator, struct varve_slice *ret_part);

#endif
