/*
 * service/message/header_text.h: the syntax of header fields: names, values and lists. It does not
 * interpret any particular field. Thread safe.
 */
#ifndef SERVICE_MESSAGE_HEADER_TEXT_H
#define SERVICE_MESSAGE_HEADER_TEXT_H

#include <stdbool.h>

#include <varve/slice.h>

#include "base/slice.h"

struct header {
    struct varve_slice name, value;
};

/* Returns whether a name or value equals `text`, ignoring case. */
bool header_value_is(struct varve_slice value, const char *text);
bool header_is_token(struct varve_slice text);

#endif
