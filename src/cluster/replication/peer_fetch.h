/*
 * cluster/replication/peer_fetch.h: fetches a copy of the store from one of the node's peers. Both
 * functions block, for minutes if the store is large.
 */
#ifndef CLUSTER_REPLICATION_PEER_FETCH_H
#define CLUSTER_REPLICATION_PEER_FETCH_H

#include <stdbool.h>
#include <stdint.h>

struct cluster;

/* Both ask the ready peers until one has made a checkpoint, and return false if none has. The first
 * only returns the checkpoint's size, and the second downloads it. `*wait_ms` is as in struct
 * snapshot_transfer. */
bool peer_fetch_probe(struct cluster *cluster, uint32_t *wait_ms, uint64_t *ret_bytes);
bool peer_fetch_download(struct cluster *cluster, uint32_t *wait_ms);

#endif
