/*
 * cluster/common/types.h: the limits of a cluster, and how nodes and members of etcd are described
 * to all folders of this layer and to its users.
 */
#ifndef CLUSTER_COMMON_TYPES_H
#define CLUSTER_COMMON_TYPES_H

#include <stddef.h>
#include <stdint.h>

#define CLUSTER_NAME_BYTES 33u /* with the NUL */
#define CLUSTER_URL_BYTES 256u
#define CLUSTER_RELEASE_BYTES 24u
#define CLUSTER_ENTRY_BYTES_MIN (64u << 10)
#define CLUSTER_ENTRY_BYTES_MAX (256u << 10)
#define CLUSTER_NODES_MAX 64u
#define CLUSTER_MEMBERS_MAX 16u
#define CLUSTER_SETTINGS_MAX 16u
#define CLUSTER_FILE_TOKENS_MAX 128u
#define CLUSTER_CACHE_BYTES 512u

/* The numbers are stored in etcd. */
enum cluster_state {
    CLUSTER_JOINING,     /* it has not claimed its name yet */
    CLUSTER_FETCHING,    /* it downloads a peer's store */
    CLUSTER_CATCHING_UP, /* it applies the log, and waits to learn the time */
    CLUSTER_READY,
    CLUSTER_CUT_OFF, /* it was ready, but its entries do not come back within `timeout_ms` */
    CLUSTER_STATES
};

/* What a node tells the others of its settings. Only the service interprets it. */
struct cluster_settings {
    uint32_t digests[CLUSTER_SETTINGS_MAX];
    size_t count;
    char cache[CLUSTER_CACHE_BYTES];               /* the setting; not checked */
    uint32_t file_tokens[CLUSTER_FILE_TOKENS_MAX]; /* a fingerprint of each one in token_file */
    size_t file_token_count;
};

/* A node, as its record in etcd said at most about a second ago. */
struct cluster_node {
    char name[CLUSTER_NAME_BYTES], url[CLUSTER_URL_BYTES];
    char resp[CLUSTER_URL_BYTES]; /* empty: it has no Redis port */
    enum cluster_state state;
    uint64_t version, synced_version;    /* of its applied and its durable position */
    uint64_t seen_ms;                    /* how long this node has seen no change of the record */
    char release[CLUSTER_RELEASE_BYTES]; /* the version of its varved; not checked */
    uint32_t newest_format;              /* that it reads */
    uint64_t member_id;                  /* of its own member of etcd, or the nearest; 0: unknown */
    struct cluster_settings settings;
};

/* A member of etcd, as etcd lists it. The texts are not checked. */
struct cluster_member {
    uint64_t id;
    char name[2 * CLUSTER_NAME_BYTES]; /* this and `client_url` are empty until it has started */
    char peer_url[CLUSTER_URL_BYTES], client_url[CLUSTER_URL_BYTES];
    bool is_learner; /* it has no vote yet */
};

/* Fields marked "now" are current values, the others counters since the start. */
struct cluster_stats {
    uint64_t ready;                   /* now: 1 in the state CLUSTER_READY */
    uint64_t version, synced_version; /* now */
    uint64_t lag_entries;             /* now: how far this node knows itself to be behind */
    uint64_t nodes, nodes_ready;      /* now: listed; seen as ready within `timeout_ms` */
    uint64_t can_lose; /* now: machines that may fail without stopping the cluster or losing data */
    uint64_t format;   /* now: the version in which the cluster writes; 0: not known yet */
    uint64_t members, members_healthy;   /* now: voters of etcd; those in a quorum */
    uint64_t etcd_alarms, foreign_hosts; /* now; see struct members_view */
    uint64_t etcd_restarts;
    uint64_t etcd_syncs, etcd_sync_us; /* since the start of the node's own etcd */
    uint64_t log_bytes;                /* now: in use in etcd */
    uint64_t log_bytes_limit;          /* puts are refused above it */
    uint64_t puts_refused;             /* now: 1 if etcd or the disks are nearly full */
    uint64_t headroom_bytes;           /* now: the disk space that this node has for puts */
    uint64_t needs_resync;             /* now: 1 if it would replace its store if it could */
    uint64_t entries_proposed, entries_applied, batches_applied, bytes_applied, barriers;
    uint64_t follower_reads;          /* barriers that have needed no entry */
    uint64_t resends, member_changes; /* entries that were sent again; moves to another member */
    uint64_t timeouts;                /* requests that ended without a quorum or an outcome */
    uint64_t trims, transferred_bytes;
    uint64_t nodes_differing; /* now: with other settings than this one */
    /* Of shards_stats_read. */
    uint64_t groups, groups_down, slots, slots_moving, slots_disputed; /* now */
    uint64_t redirects, forwards, holds;
};

#endif
