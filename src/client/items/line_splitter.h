/*
 * client/items/line_splitter.h: splits NDJSON that arrives in parts into lines. Not thread safe.
 */
#ifndef CLIENT_ITEMS_LINE_SPLITTER_H
#define CLIENT_ITEMS_LINE_SPLITTER_H

#include "client/items/size_gauge.h"
#include "transport/http.h"

struct request_lines {
    http_part_fn each; /* receives each whole line, without its line feed */
    void *context;
    struct buf rest;         /* the beginning of an incomplete line; the caller frees it */
    struct size_gauge gauge; /* of `rest`, unless that is empty */
};

/* An http_part_fn whose `context` is a struct request_lines. Returns VARVE_CORRUPT if a line is
 * longer than any that varved sends. */
MUST_CHECK enum varve_status request_split_lines(void *context, struct varve_slice part);

#endif
