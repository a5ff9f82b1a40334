/*
 * programs/tool/cluster_recovery.h: what `cluster init --again` finds out before it replaces a
 * cluster: which other machines there are, and whether one has a newer store. "Recovery" in
 * cluster/supervision/README.md explains the design. Failures set `ret_error`. Not thread safe.
 */
#ifndef PROGRAMS_TOOL_CLUSTER_RECOVERY_H
#define PROGRAMS_TOOL_CLUSTER_RECOVERY_H

#include "cluster/etcd/admin.h"
#include "cluster/supervision/hosts.h"

/* Of two replicas with the same history, the one with the higher revision has all that the other
 * has. */
struct store_position {
    uint64_t history, revision;
    bool is_replica; /* false: the store belongs to no cluster */
};

/* Reads the history and revision of a store that no process has open. Fails like varve_open. */
MUST_CHECK enum varve_status cluster_recovery_read_position(const char *path,
                                                            struct store_position *ret_position,
                                                            struct varve_error *ret_error);
/* The position of a running node. Its history is 0 if the node has no open store. */
struct store_position cluster_recovery_position_of(const struct host_answer *answer);

/* The other machines of a cluster. Zero it, and set the members up to `hosts`. */
struct cluster_recovery {
    const struct cluster_options *options; /* borrowed; for host_ask */
    const struct member_list *list;        /* borrowed; the last that this machine saved */
    const char *own_name;                  /* borrowed */
    struct hosts hosts; /* where to ask; cluster_recovery_ask adds those of the lists */

    /* The response of each of `hosts`. `view` is NULL if there was none, or it is this node's. */
    struct host_answer answers[HOSTS_MAX];
    json_t *names; /* an object whose keys are the nodes that any list has, this one included */
};

/* Asks all hosts, and the members that they list. A silent host is no failure. VARVE_INVALID: a
 * host runs, but refuses this machine. Call cluster_recovery_deinit in any case. */
MUST_CHECK enum varve_status cluster_recovery_ask(struct cluster_recovery *recovery,
                                                  struct varve_error *ret_error);
void cluster_recovery_deinit(struct cluster_recovery *recovery);

/* Checks, by the responses to cluster_recovery_ask, that the old cluster cannot continue beside a
 * new one. VARVE_INVALID: it may still have a quorum; or, with `must_be_off`, one of its nodes
 * runs. */
MUST_CHECK enum varve_status cluster_recovery_check_quorum(const struct cluster_recovery *recovery,
                                                           bool must_be_off,
                                                           struct varve_error *ret_error);

/* Compares this machine's store, which is at `own`, with those of the other nodes, and prints which
 * writes a new cluster from it may lack. VARVE_CONFLICT: a machine has a newer store, and the error
 * names the newest. VARVE_UNREACHABLE: no newer one was found, but some could not be compared. */
MUST_CHECK enum varve_status cluster_recovery_compare(const struct cluster_recovery *recovery,
                                                      const struct store_position *own,
                                                      struct varve_error *ret_error);

/* Replaces the list of managed tokens beside the store in `data_dir`, if a node of `cluster` has
 * responded with a newer one. varved must be stopped. Warns if a node has not responded. Fails like
 * managed_file_write. */
MUST_CHECK enum varve_status cluster_recovery_take_tokens(const struct cluster_recovery *recovery,
                                                          const char *cluster, const char *data_dir,
                                                          struct varve_error *ret_error);

#endif
