/*
 * cluster/replication/peer_fetch.h: fetches a copy of the store from one of the node's peers. Both
 * functions block, for minutes if the store is large.
 */
#ifndef CLUSTER_REPLICATION_PEER_FETCH_H
#define CLUSTER_REPLICATION_PEER_FETCH_H

#include <stdint.h>

#include "base/status.h"

struct cluster;

/* Asks the ready peers until one has made a checkpoint, and returns its size in `ret_bytes`.
 * Returns false if none has. `*wait_ms` is as in struct snapshot_transfer. */
bool peer_fetch_probe(struct cluster *cluster, uint32_t *wait_ms, uint64_t *ret_bytes);

/* Downloads a ready peer's store into the data directory. Retries until that succeeds, and returns
 * VARVE_CANCELLED if the node stops first. */
MUST_CHECK enum varve_status peer_fetch_download(struct cluster *cluster);

#endif
