/*
 * cluster/replication/disk_headroom.h: how many bytes of puts a node may have in flight; "Space" in
 * README.md explains the design. It has no lock, thread or clock: the caller provides these.
 */
#ifndef CLUSTER_REPLICATION_DISK_HEADROOM_H
#define CLUSTER_REPLICATION_DISK_HEADROOM_H

#include "cluster/etcd/replicated_log.h"

#define HEADROOM_VERSIONS 16384u /* how many entries it remembers */
/* Below this quota, all puts are rejected and the node reports a full disk. Otherwise it would look
 * healthy while it rejects all but small puts. */
#define WRITE_QUOTA_BYTES_MIN (256u << 10)

/* A *limit* is the value of `written_bytes` at which a disk has no headroom left. */
struct headroom {
    uint64_t written_bytes; /* of all batches that this process has applied */
    uint64_t first_version, last_version;
    uint64_t written_before[HEADROOM_VERSIONS]; /* entry v is at v % HEADROOM_VERSIONS */
    uint64_t own_limit, majority_limit;
    size_t node_count; /* of those with a store; 0: the list has not been read yet */
};

/* Counts the `batch_bytes` that the entry `version` has written. */
void headroom_note_applied(struct headroom *headroom, uint64_t version, uint64_t batch_bytes);
/* Records that this node had `bytes` of headroom when it had applied the entry `version`. */
void headroom_set_own(struct headroom *headroom, uint64_t version, uint64_t bytes);
/* Computes how much may be written until a majority of the nodes no longer has disk space, from the
 * free space that their records report. Stores that in `majority_limit`, as a value that the
 * counter `written_bytes` may reach. */
void headroom_set_nodes(struct headroom *headroom, const struct replicated_log_nodes *nodes);

/* The write quota as far as this node's disk is concerned, and as far as all disks are. Each is 0
 * or at least WRITE_QUOTA_BYTES_MIN. */
uint64_t headroom_own_write_quota(const struct headroom *headroom);
uint64_t headroom_write_quota(const struct headroom *headroom);

#endif
