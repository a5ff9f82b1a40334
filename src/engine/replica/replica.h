/*
 * engine/replica/replica.h: implements engine/replica/api.h, which has the contracts. Read
 * README.md first.
 */
#ifndef ENGINE_REPLICA_REPLICA_H
#define ENGINE_REPLICA_REPLICA_H

#include <stdatomic.h>

#include "base/status.h"
#include "engine/replica/api.h"

struct commit_write;
struct core;
struct feed;
struct manual;

struct replication {
    struct core *core;
    struct commit_write *write;
    const struct manual *manual;
    struct feed *feed;
    /* Set once the log is known to have MIXED_INCREMENTS_FORMAT. The format of the store's files
     * doesn't prove that: a node may crash after raising its own, before any peer hears of it. */
    atomic_bool can_mix_increments;
    /* Guarded by wal.lock. */
    uint64_t marked_segment;
    unsigned markers; /* sync markers with a position in that segment */
};

/* Implements varve_replica_begin: turns a plain store into a replica, durably. Does nothing if it
 * is one. VARVE_INVALID unless it was opened after options_allow_replica. */
MUST_CHECK enum varve_status replica_begin(struct replication *replica);

/*
 * The functions below need a store that is a replica.
 */

/* Lets replica_encode accept the batches that a log of this format may carry. */
void replica_allow_format(struct replication *replica, uint32_t format);
/* Implements varve_batch_encode: encodes and compresses a batch for the replicated log. The
 * proposal's bytes are in the batch's `scratch`. */
MUST_CHECK enum varve_status replica_encode(struct replication *replica, struct varve_batch *batch,
                                            struct varve_proposal *ret_proposal);
/* Implements varve_apply: applies the next entry of the replicated log, which consists of
 * `batches`, and sets the result of each. `position` describes the entry, and on success becomes
 * the store's new position. VARVE_INVALID if the entry is not the next one. */
MUST_CHECK enum varve_status replica_apply(struct replication *replica,
                                           struct varve_position *position,
                                           struct varve_applied *batches, size_t count);
/* Implements varve_replica_sync: makes the applied position durable, by appending a sync marker (a
 * frame with only that position) to the WAL, and syncing it. */
MUST_CHECK enum varve_status replica_sync(struct replication *replica);
/* Implements varve_replica_reclaim: starts to remove garbage, as on a full disk. */
MUST_CHECK enum varve_status replica_reclaim(struct replication *replica);

#endif
