/*
 * programs/cli/api_request.h: reads the JSON responses of routes that the client library has no
 * function for. Not thread safe.
 */
#ifndef PROGRAMS_CLI_API_REQUEST_H
#define PROGRAMS_CLI_API_REQUEST_H

#include <jansson.h>

#include "client/raw_request.h"

/* Parses a response. Returns NULL if it is not JSON. The caller releases the result. */
json_t *api_parse(struct varve_slice text);

/* These read a member of an object. If it is missing or has another type, or if `object` is NULL,
 * they return "" or 0. */
const char *member_text(json_t *object, const char *name);
uint64_t member_uint(json_t *object, const char *name);
/* `path` names a nested member, such as "disk.free_bytes". */
double member_at_path(json_t *object, const char *path);

#define JOINED_BYTES 1024u
/* Joins the strings of a member that is an array, as far as they fit. Returns `ret_text`. */
const char *member_joined(json_t *object, const char *name, const char *separator,
                          char ret_text[JOINED_BYTES]);

#endif
