/*
 * engine/replica/replica.h: implements format/replica.h, which has the contracts. Read README.md
 * first.
 */
#ifndef ENGINE_REPLICA_REPLICA_H
#define ENGINE_REPLICA_REPLICA_H

#include "base/status.h"
#include "format/replica.h"

struct commit_write;
struct core;
struct feed;
struct manual;

struct replication {
    struct core *core;
    struct commit_write *write;
    const struct manual *manual;
    struct feed *feed;
    /* Guarded by wal.lock. */
    uint64_t marked_segment;
    unsigned markers; /* sync markers with a position in that segment */
};

MUST_CHECK enum varve_status replica_begin(struct replication *replica);

/* The others need a store that is a replica. */
MUST_CHECK enum varve_status replica_encode(struct replication *replica, struct varve_batch *batch,
                                            struct varve_proposal *ret_proposal);
MUST_CHECK enum varve_status replica_apply(struct replication *replica,
                                           struct varve_position *position,
                                           struct varve_applied *batches, size_t count);
MUST_CHECK enum varve_status replica_sync(struct replication *replica);
MUST_CHECK enum varve_status replica_reclaim(struct replication *replica);

#endif
