/*
 * service/body/response_body_json.h: the JSON bodies of key-value responses. It accesses neither
 * the store nor the request. All functions append to a buf; after a failure (VARVE_NO_MEMORY) it
 * contains incomplete JSON. Not thread safe.
 */
#ifndef SERVICE_BODY_RESPONSE_BODY_JSON_H
#define SERVICE_BODY_RESPONSE_BODY_JSON_H

#include <stdint.h>

#include <varve/changes.h>
#include <varve/slice.h>

#include "base/buf.h"
#include "base/status.h"
#include "service/message/request_target.h"

/* What an item says about its value. json/item_attributes.h describes the members of the
 * attributes. */
struct item_stamp {
    uint64_t revision;
    struct varve_attributes attributes;
};

/* Appends {"key":…,"value":…,"encoding":…,"revision":…}, with the attributes. If the key is not
 * text, "key64" replaces "key". */
MUST_CHECK enum varve_status response_body_item(struct buf *out, struct varve_slice key,
                                                struct varve_slice value,
                                                enum value_encoding encoding,
                                                struct item_stamp stamp);

/* Computes the size that response_body_item would append for a value of `value_bytes` bytes, using
 * base64. May fail with VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status response_body_item_bytes(struct varve_slice key, size_t value_bytes,
                                                      struct item_stamp stamp, size_t *ret_bytes);

/* Appends {"key":…,"revision":…}: the response to a PUT. */
MUST_CHECK enum varve_status response_body_written(struct buf *out, struct varve_slice key,
                                                   uint64_t revision);

/* Appends {"key":…,"size":…,"revision":…} with the attributes: an item of a keys_only scan. */
MUST_CHECK enum varve_status response_body_key(struct buf *out, struct varve_slice key,
                                               size_t value_bytes, struct item_stamp stamp);

/* Appends a change of the feed, without a value: {"op":…,"key":…,"revision":…,"time_ms":…,
 * "more":true}. A range deletion has "start" and "end" in place of "key". A put also has its
 * attributes, and "size", which is `value_bytes`. */
MUST_CHECK enum varve_status
response_body_change(struct buf *out, const struct varve_change *change, size_t value_bytes);

/* A page of a scan while it is built: call item_page_begin, add the items, then call item_page_end.
 * If an item would make the page exceed LIMIT_RANGE_PAGE_BYTES, the add functions leave it out and
 * set `is_full`. The first item is always added. */
struct item_page {
    struct buf *out;   /* borrowed */
    size_t start_size; /* offset in `out` where the items begin */
    uint64_t count;
    bool is_full; /* true once an item has been left out for lack of room */
};
MUST_CHECK enum varve_status item_page_begin(struct item_page *page, struct buf *out);
MUST_CHECK enum varve_status item_page_add(struct item_page *page, struct varve_slice key,
                                           struct varve_slice value, enum value_encoding encoding,
                                           struct item_stamp stamp);
MUST_CHECK enum varve_status item_page_add_key(struct item_page *page, struct varve_slice key,
                                               size_t value_bytes, struct item_stamp stamp);
/* Adds {"prefix":…}, an item that stands for all keys with that prefix. The member is "prefix64" if
 * the prefix is not text. */
MUST_CHECK enum varve_status item_page_add_prefix(struct item_page *page,
                                                  struct varve_slice prefix);
/* Adds an item that is JSON already. */
MUST_CHECK enum varve_status item_page_add_text(struct item_page *page, struct varve_slice item);
/* Completes the page. `next_cursor` is text. If it is empty, the range has no more items, and
 * "truncated" is false. */
MUST_CHECK enum varve_status item_page_end(struct item_page *page, struct varve_slice next_cursor,
                                           uint64_t revision);

/* Returns an upper bound of an item's size, including a line feed. */
size_t response_body_item_bytes_max(struct varve_slice key, size_t value_bytes,
                                    enum value_encoding encoding);

/* Returns how much of the memory for responses a request reserves before it encodes a value. For a
 * large one that is an upper bound, since escapes can make text six times as long. For a small one
 * it is too little, and the response is charged in full once it is built. */
size_t response_body_bytes_to_reserve(size_t value_bytes, enum value_encoding encoding);

/* The state of an item that is written in parts, as its value is too large to encode at once. */
struct item_parts {
    struct varve_slice key, value; /* borrowed until `complete` */
    enum value_encoding encoding;  /* as requested; once `begun`, as chosen */
    struct item_stamp stamp;
    size_t done;          /* bytes of the value that were written */
    bool is_change, more; /* it has the members "op" and "more" of the feed */
    uint64_t time_ms;     /* of the commit of a change */
    bool begun, complete;
};
void item_parts_init(struct item_parts *parts, struct varve_slice key, struct varve_slice value,
                     enum value_encoding encoding, struct item_stamp stamp);
/* The same for a put of the feed, with its value. */
void item_parts_init_change(struct item_parts *parts, const struct varve_change *change,
                            enum value_encoding encoding);
#define ITEM_PART_BYTES_MIN (32u << 10) /* upper bound of an item's size without its value */
/* Appends the next part of the item, at most `room` bytes. `room` must be at least
 * ITEM_PART_BYTES_MIN. Sets `parts->complete` after the last part. */
MUST_CHECK enum varve_status item_parts_write(struct item_parts *parts, struct buf *out,
                                              size_t room);

/* Appends the last line of a stream: {"count":…,"revision":…,"truncated":…,"next_cursor":…,
 * "damaged":…}. `next_cursor` is as in item_page_end. `damaged` is omitted if it is 0. */
MUST_CHECK enum varve_status response_body_stream_end(struct buf *out, uint64_t count,
                                                      uint64_t revision,
                                                      struct varve_slice next_cursor,
                                                      uint64_t damaged);

/* Appends {"count":…,"bytes":…,"revision":…}: the number and size of the keys in a range. */
MUST_CHECK enum varve_status response_body_count(struct buf *out, uint64_t count, uint64_t bytes,
                                                 uint64_t revision);

/* The results of a batch, in the order of its operations. They are collected before the commit,
 * when its revision is not known yet. The add functions return VARVE_TOO_LARGE if the response
 * would exceed LIMIT_BATCH_RESPONSE_BYTES. A zeroed struct is empty. */
struct batch_results {
    struct buf text;
    struct buf holes;  /* array: the places in `text` for what only the commit can tell */
    size_t hole_bytes; /* upper bound of the size of what will fill them */
};
#define REVISION_OF_BATCH 0u
void batch_results_deinit(struct batch_results *results);
MUST_CHECK enum varve_status batch_results_add(struct batch_results *results,
                                               const char *op); /* {"op":…} */
/* Adds the result of an operation that has found `value`. If an earlier operation of the same batch
 * wrote it, pass REVISION_OF_BATCH as the revision. VARVE_TOO_LARGE: the response is too large. */
MUST_CHECK enum varve_status batch_results_add_item(struct batch_results *results, const char *op,
                                                    struct varve_slice value,
                                                    enum value_encoding encoding,
                                                    struct item_stamp stamp);
MUST_CHECK enum varve_status batch_results_add_missing(struct batch_results *results,
                                                       const char *op);
MUST_CHECK enum varve_status batch_results_add_text(struct batch_results *results, const char *op,
                                                    struct varve_slice text,
                                                    uint64_t expires_at_ms);
/* Adds the result of an add whose sum is passed to batch_results_finish. */
MUST_CHECK enum varve_status batch_results_add_pending_sum(struct batch_results *results,
                                                           const char *op);
/* Returns an upper bound of the response's size. */
size_t batch_results_bytes_max(const struct batch_results *results);

struct batch_sum {
    int64_t number;
    uint64_t expires_at_ms;
};
/* Appends the response to a batch, {"revision":…,"results":[…]}, once its revision is known. `sums`
 * has an element for each pending sum, in order, and may be NULL if there are none. */
MUST_CHECK enum varve_status batch_results_finish(const struct batch_results *results,
                                                  uint64_t revision, const struct batch_sum *sums,
                                                  struct buf *out);

#endif
