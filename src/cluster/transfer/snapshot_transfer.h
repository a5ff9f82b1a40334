/*
 * cluster/transfer/snapshot_transfer.h: gives a node a copy of a peer's store. The peer makes a
 * checkpoint (peer_checkpoints.h), and the node downloads its files over HTTP. The peer is not
 * trusted.
 */
#ifndef CLUSTER_TRANSFER_SNAPSHOT_TRANSFER_H
#define CLUSTER_TRANSFER_SNAPSHOT_TRANSFER_H

#include <stdatomic.h>

#include "base/status.h"
#include "os/log.h"

struct snapshot_transfer {
    const char *url;                  /* the peer */
    const char *ca_file, *token_file; /* "": none; read at each call */
    const char *data_dir;
    uint64_t history;                  /* the cluster's; a store with another one is refused */
    const atomic_bool *stop_requested; /* ends a call soon, with VARVE_CANCELLED */
    _Atomic uint64_t *bytes;           /* counts what has been downloaded */
    uint32_t wait_ms; /* 0 at first; grows if peers are slow to make a checkpoint */
    bool insecure;    /* as in struct varve_client_options */

    /* Called with `context` before a checkpoint is asked for, and when its files are here. If
     * `is_too_old` says so, the files are brought up to a new one. Both may be NULL. */
    void (*before_request)(void *context);
    bool (*is_too_old)(void *context);
    void *context;

    const struct log *log; /* is told why a call takes long */

    uint64_t checkpoint_bytes; /* the result of snapshot_transfer_probe */
    bool has_unsynced_store;   /* false at first; true if the last run failed in its final step */
};

/* Has the peer make a checkpoint, and sets `checkpoint_bytes` to its size. Downloads nothing. */
MUST_CHECK enum varve_status snapshot_transfer_probe(struct snapshot_transfer *transfer,
                                                     struct varve_error *ret_error);

/* Fills `data_dir`, which holds no store, with a replica. After a failure or a crash it holds
 * either no store or the complete replica, and the next call with the same `transfer` keeps the
 * files whose checksums match. Returns VARVE_LOCKED or VARVE_INVALID if the directory cannot be
 * used. Any other failure may be transient, or be the peer's alone. */
MUST_CHECK enum varve_status snapshot_transfer_run(struct snapshot_transfer *transfer,
                                                   struct varve_error *ret_error);

/* Durably turns the closed store in `data_dir` into the remains of a snapshot transfer. Opening
 * those after options_allow_replica and without `create_if_missing` gives VARVE_NOT_FOUND. */
MUST_CHECK enum varve_status snapshot_transfer_discard_store(const char *data_dir,
                                                             struct varve_error *ret_error);

#endif
