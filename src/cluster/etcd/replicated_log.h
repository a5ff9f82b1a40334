/*
 * cluster/etcd/replicated_log.h: the replicated log, as one member of etcd serves it: propose,
 * follow, read and trim, and the records of origin and nodes beside it. Only replicated_log.c knows
 * etcd's keys. For one thread at a time.
 *
 * All functions fail like those of grpc.h; the caller then closes the channel. Also:
 * VARVE_HISTORY_GONE: the revision has been trimmed away. VARVE_CORRUPT: etcd holds something that
 * no node writes. Revisions are etcd's.
 */
#ifndef CLUSTER_ETCD_REPLICATED_LOG_H
#define CLUSTER_ETCD_REPLICATED_LOG_H

#include "cluster/common/types.h"
#include "cluster/etcd/grpc.h"
#include "cluster/etcd/record.pb-c.h"

#define REPLICATED_LOG_PROPOSAL_CHANNELS 8u

/* Reads the origin, the record that creates a cluster, and the revision of its put. If there is
 * none, first puts `if_absent`, together with the list `tokens` unless that is empty.
 * VARVE_NOT_FOUND: there is none, and `if_absent` is NULL. Caller frees `*ret_origin` with
 * grpc_message_free. */
MUST_CHECK enum varve_status replicated_log_origin(struct grpc_channel *channel,
                                                   const Record__Origin *if_absent,
                                                   struct varve_slice tokens, uint64_t until_ms,
                                                   Record__Origin **ret_origin,
                                                   uint64_t *ret_revision);

/* Checks that the connected member of etcd holds the cluster with this `history` (the id of its
 * first store), by the origin, the record that creates a cluster. VARVE_NOT_FOUND: it holds none,
 * or another. */
MUST_CHECK enum varve_status replicated_log_check_origin(struct grpc_channel *channel,
                                                         uint64_t history, uint64_t until_ms);

/* Checks that the member's newest entry as of `revision` is the one with `version`, and was put at
 * that revision. VARVE_NOT_FOUND: it has another log, or has lost entries. */
MUST_CHECK enum varve_status replicated_log_check_position(struct grpc_channel *channel,
                                                           uint64_t version, uint64_t revision,
                                                           uint64_t until_ms);

/* What a member has at one revision, for a comparison with other members. */
struct replicated_log_state {
    uint64_t revision;
    uint64_t member_id; /* that has responded */
    uint64_t digest;    /* of all keys, with revisions and values, but without entries and parts */
};
/* Computes a digest of the member's keys as of `state->revision`, by a linearizable read. If that
 * revision is 0, sets it to the present one. VARVE_NOT_FOUND: the member has not reached that
 * revision, although it has caught up. */
MUST_CHECK enum varve_status replicated_log_read_state(struct grpc_channel *channel,
                                                       uint64_t until_ms,
                                                       struct replicated_log_state *state);

/* Proposing */

struct replicated_log_proposal {
    const char *node;
    size_t channel_index;
    uint64_t fence;           /* the revision of the proposal channel's record; 0: it has none */
    uint64_t tokens_revision; /* that the list of tokens must have */
    struct varve_slice entry, record;
    bool is_claim; /* from channel 0: puts the records of all proposal channels, and deletes all
                      parts of the node */
    struct varve_slice part; /* empty: none */
    uint64_t part_id;
    size_t part_index;
    uint64_t dropped_id; /* the parts with this id are deleted; 0: none. Not `part_id`. */
};

/* The proposal channel's record after a proposal. All zero: it has none. */
struct replicated_log_fence {
    uint64_t revision;
    bool is_new;           /* this call has written it; otherwise: */
    uint64_t boot, number; /* the process and the entry that have */
};

/* Appends an entry to the replicated log, by a compare-and-set on the record of the sender's
 * proposal channel: that key must still be at the revision `proposal->fence`, and is rewritten with
 * the entry. So a proposal takes effect at most once, however often it is sent. On VARVE_OK,
 * `ret_fence` says whether this call has written, or who has. VARVE_MOVED: the proposal has not
 * taken effect and never will, because the list of access tokens has changed; the connection stays
 * usable. */
MUST_CHECK enum varve_status replicated_log_propose(struct grpc_channel *channel,
                                                    const struct replicated_log_proposal *proposal,
                                                    uint64_t until_ms,
                                                    struct replicated_log_fence *ret_fence);

/* Waits for the outcome of an earlier replicated_log_propose that has had no response, without
 * sending the entry again. VARVE_OK: the channel's record has changed, and `ret_fence` says who has
 * written it. VARVE_NOT_FOUND: the proposal is not in the log, so it was probably lost; the
 * connection stays usable. */
MUST_CHECK enum varve_status
replicated_log_await_proposal(struct grpc_channel *channel,
                              const struct replicated_log_proposal *proposal, uint64_t until_ms,
                              struct replicated_log_fence *ret_fence);

/* True if the channel's last call has failed because etcd has reached its quota. */
bool replicated_log_is_over_quota(const struct grpc_channel *channel);

/* Reading */

struct replicated_log_entry {
    uint64_t version, revision;
    struct varve_slice bytes; /* borrowed during the callback */
};
/* Anything but VARVE_OK ends the reading, and is returned. It may call replicated_log_read_parts.
 */
typedef enum varve_status (*replicated_log_entry_fn)(void *context,
                                                     const struct replicated_log_entry *entry);

/* Reads the newest revision that the member has, without a quorum. */
MUST_CHECK enum varve_status replicated_log_head(struct grpc_channel *channel, uint64_t until_ms,
                                                 uint64_t *ret_revision);

/* Reads the version of the newest entry, by etcd's linearizable read. "Reads" in
 * replication/README.md says when that can be trusted. */
MUST_CHECK enum varve_status replicated_log_version(struct grpc_channel *channel, uint64_t until_ms,
                                                    uint64_t *ret_version);

/* For each revision from `first` to `last`, passes the newest entry as of that revision, if there
 * is one. So an entry may come twice. `wait_ms` applies to each. */
MUST_CHECK enum varve_status replicated_log_read(struct grpc_channel *channel, uint64_t first,
                                                 uint64_t last, uint64_t wait_ms,
                                                 replicated_log_entry_fn each, void *context);

/* Reads the `parts` of a large batch of `node` from etcd, as of `revision`, and leaves them
 * concatenated in `out`. A batch that exceeds an entry is stored in such parts, one key each. Parts
 * that are in `out` already are not read again. The size of a part must not be 0. */
MUST_CHECK enum varve_status replicated_log_read_parts(struct grpc_channel *channel,
                                                       const char *node, const Record__Parts *parts,
                                                       uint64_t revision, uint64_t wait_ms,
                                                       struct buf *out);
/* Extends a hash over all parts, which starts as 0, by the next part. */
uint64_t replicated_log_hash_part(uint64_t hash, struct varve_slice part);

/* Starts a watch for new entries. It brings those after the revision `*ret_head`. Caller ends the
 * watch with grpc_end. */
MUST_CHECK enum varve_status replicated_log_follow(struct grpc_channel *channel, uint64_t until_ms,
                                                   struct grpc_call **ret_watch,
                                                   uint64_t *ret_head);
/* Waits for the next entries of the watch, and passes each to `each`. */
MUST_CHECK enum varve_status replicated_log_next(struct grpc_channel *channel,
                                                 struct grpc_call *watch, uint64_t until_ms,
                                                 replicated_log_entry_fn each, void *context);

/* Trimming */

/* Drops what is older than `revision`. Succeeds if that has been done already. */
MUST_CHECK enum varve_status replicated_log_trim(struct grpc_channel *channel, uint64_t revision,
                                                 uint64_t until_ms);

/* The list of tokens */

struct replicated_log_tokens {
    struct buf text;        /* the caller frees it */
    uint64_t revision;      /* of its put; 0: there is no list */
    uint64_t read_revision; /* as of which it was read */
};
/* Reads the list of access tokens, by a linearizable read. `tokens` must be zeroed. */
MUST_CHECK enum varve_status replicated_log_read_tokens(struct grpc_channel *channel,
                                                        uint64_t until_ms,
                                                        struct replicated_log_tokens *tokens);
/* Replaces the list of tokens if it is still at `*revision`, and updates that. VARVE_CONFLICT: it
 * has changed. */
MUST_CHECK enum varve_status replicated_log_replace_tokens(struct grpc_channel *channel,
                                                           struct varve_slice text,
                                                           uint64_t until_ms, uint64_t *revision);

/* The nodes */

struct replicated_log_node {
    struct cluster_node listed; /* without `seen_ms` */
    uint64_t revision;          /* of the record */
    uint64_t running_hash, needed_revision;
    uint32_t format_in_use, entry_bytes;
    int64_t clock_offset_ms;
    uint64_t headroom_bytes, headroom_version, refused_bytes; /* as in record.proto */
    bool makes_progress;
    bool is_silent; /* set by the maintenance thread: the record has not changed for long */
};
struct replicated_log_nodes {
    struct replicated_log_node at[CLUSTER_NODES_MAX]; /* sorted by name */
    size_t count;
    uint64_t revision; /* as of which they were read */
};
/* Reads the records of all nodes, by a linearizable read. */
MUST_CHECK enum varve_status replicated_log_read_nodes(struct grpc_channel *channel,
                                                       uint64_t until_ms,
                                                       struct replicated_log_nodes *ret_nodes);

/* Deletes all keys of a node: its record, those of its proposal channels, and its parts of large
 * batches. VARVE_CONFLICT: the record is no longer at the revision `fence`. */
MUST_CHECK enum varve_status replicated_log_forget(struct grpc_channel *channel, const char *node,
                                                   uint64_t fence, uint64_t until_ms);

/* Acquires for `node` the lock that allows one node at a time to discard its store. VARVE_CONFLICT:
 * another node holds it. The lock of a node that has been removed, and so is missing from `listed`,
 * is taken over. */
MUST_CHECK enum varve_status replicated_log_begin_resync(struct grpc_channel *channel,
                                                         const char *node,
                                                         const struct replicated_log_nodes *listed,
                                                         uint64_t until_ms);
/* Releases the lock of replicated_log_begin_resync. Does nothing unless `node` holds it. */
MUST_CHECK enum varve_status replicated_log_end_resync(struct grpc_channel *channel,
                                                       const char *node, uint64_t until_ms);

/* True if `name` may name a cluster or a node. */
bool replicated_log_name_is_valid(struct varve_slice name);
/* True if `url` may be a node's: http or https, a host and a port. */
bool replicated_log_url_is_valid(const char *url);

#endif
