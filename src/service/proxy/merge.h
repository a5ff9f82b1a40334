/*
 * service/proxy/merge.h: ranges and range deletions over all groups of a sharded store. "Ranges
 * over all groups" in cluster/shards/README.md has the argument. For the event loop's thread only.
 */
#ifndef SERVICE_PROXY_MERGE_H
#define SERVICE_PROXY_MERGE_H

#include "service/http/exchange.h"

/* Responds with a stream. For a page or a count it fills the exchange's scan as its last step
 * would, and calls `then` with VARVE_END or a failure. */
enum exchange_outcome merge_range(struct exchange *exchange, exchange_then_fn *then);

enum exchange_outcome merge_deletion(struct exchange *exchange);

#endif
