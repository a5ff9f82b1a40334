/*
 * format/replica_state.h: what the WAL and the manifest of a replica store besides its keys: its
 * position in the replicated log, and its metadata. engine/replica/api.h says how they are used.
 */
#ifndef FORMAT_REPLICA_STATE_H
#define FORMAT_REPLICA_STATE_H

#include <stdint.h>

#include <varve/slice.h>

/* How far a replica has applied the log. Version 0: it has applied nothing. */
struct varve_position {
    uint64_t version;      /* the entry's number in the log, from 1 */
    uint64_t log_revision; /* where the log keeps the entry; opaque to the store */
    uint64_t time_ms;      /* log time: the highest time of an entry so far, in store time */
    uint64_t entry_hash;
    uint64_t running_hash; /* of all entries so far, and of their results */
    /* Store time minus the wall clock; it converts expiries for clients, and affects no data. It
     * differs between replicas only if their wall clocks do. */
    int64_t clock_offset_ms;
};

#define VARVE_METADATA_BYTES_MAX (60u << 10)

/* A few bytes that are replicated beside the keys. The store does not interpret them. */
struct varve_metadata {
    uint64_t revision; /* of the commit that set it */
    uint64_t epoch;    /* of the last such commit with `begins_epoch`; 0: none */
    struct varve_slice bytes;
};

#endif
