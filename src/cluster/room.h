/*
 * cluster/room.h: how many bytes of puts a node may have in flight; "Space" in README.md has the
 * argument. It has no lock, thread or clock: the caller provides these.
 */
#ifndef CLUSTER_ROOM_H
#define CLUSTER_ROOM_H

#include "cluster/etcd/log.h"

#define ROOM_VERSIONS 16384u                 /* how many entries it remembers */
#define ROOM_ALLOWANCE_BYTES_MIN (64u << 10) /* below this, all puts are refused */

/* A *limit* is the value of `written_bytes` at which a disk has no room left. */
struct room {
    uint64_t written_bytes; /* of all batches that this process has applied */
    uint64_t first_version, last_version;
    uint64_t written_before[ROOM_VERSIONS]; /* entry v is at v % ROOM_VERSIONS */
    uint64_t own_limit, majority_limit;
    size_t node_count; /* of those with a store; 0: the list has not been read yet */
};

void room_note_applied(struct room *room, uint64_t version, uint64_t batch_bytes);
/* This node had `bytes` of room when it had applied the entry `version`. */
void room_set_own(struct room *room, uint64_t version, uint64_t bytes);
void room_set_nodes(struct room *room, const struct log_nodes *nodes);

/* The allowance as far as this node's disk is concerned, and as far as all disks are. Each is 0 or
 * at least ROOM_ALLOWANCE_BYTES_MIN. */
uint64_t room_own_allowance(const struct room *room);
uint64_t room_allowance(const struct room *room);

#endif
