/*
 * service/proxy/response_merge.h: combines the responses of all groups to a range or a range
 * deletion. Nothing here waits: VARVE_PAUSED asks the caller to wait, and to call again.
 * VARVE_CORRUPT means that a part is malformed. For the event loop's thread only, except for
 * response_merge_bodies.
 */
#ifndef SERVICE_PROXY_RESPONSE_MERGE_H
#define SERVICE_PROXY_RESPONSE_MERGE_H

#include "service/proxy/forward.h"

/* Returns whether each slot is in the X-Varve-Slots of exactly one part. */
bool response_merge_covers_all_slots(const struct forward *forward);

/* Prepares to merge the groups' responses to a range request, once all have their headers: creates
 * the exchange's scan and `forward->merge`. On failure the problem is set. */
MUST_CHECK enum varve_status response_merge_begin(struct exchange *exchange);
/* Frees `forward->merge`, if there is one. */
void response_merge_end(struct forward *forward);

/* Pages and counts take these steps, in this order. */

/* Stops receiving the groups' pages that cannot contribute to the merged page. VARVE_PAUSED: call
 * again when more of their bodies has arrived. */
MUST_CHECK enum varve_status response_merge_choose_pages(struct exchange *exchange);
/* Reserves the memory for the groups' bodies and the merged page, and lets the transfers continue.
 * VARVE_PAUSED: the request has to wait in a queue for the memory. */
MUST_CHECK enum varve_status response_merge_reserve(struct exchange *exchange);
/* Returns whether response_merge_bodies would take too long for an event loop. */
bool response_merge_is_long(const struct response_merge *merge);
/* Fills the scan and the response from complete bodies, as a scan's last step would. Returns
 * VARVE_END or a failure. May run on a worker. */
MUST_CHECK enum varve_status response_merge_bodies(struct exchange *exchange);

/* Merges the groups' streams by key, and appends the next lines to `chunk`. VARVE_END: the last
 * line is among them. VARVE_OK: more follows, and `chunk` may be empty. VARVE_UNREACHABLE: a
 * group's stream has broken. */
MUST_CHECK enum varve_status response_merge_fill_chunk(struct exchange *exchange,
                                                       struct buf *chunk);

/* Returns whether any group may have committed its part of a range deletion. */
bool response_merge_may_have_deleted(const struct forward *forward);
/* Responds with 204 if the whole range is deleted, or else names the groups that have committed. */
enum exchange_outcome response_merge_respond_deletion(struct exchange *exchange);

#endif
