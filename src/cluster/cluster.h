/*
 * cluster/cluster.h: one node of a replicated store. etcd keeps one ordered log, and every node
 * applies it to its own store; README.md has the argument. Thread safe, except where noted.
 */
#ifndef CLUSTER_CLUSTER_H
#define CLUSTER_CLUSTER_H

#include <varve/varve.h>

#include "base/buf.h"
#include "base/status.h"
#include "os/log.h"

/* The advice for a node whose store is damaged. */
#define CLUSTER_DAMAGE_ADVICE                                                                      \
    "if another node is ready, start this one with an empty directory (`varve-tool cluster join "  \
    "--again`): it fetches a peer's store"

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

struct checkpoints;
struct cluster;
struct credentials;
struct members;

/* Texts are borrowed until cluster_free, and are "" where they are not set. */
struct cluster_options {
    const char *name, *node_name;
    bool may_create; /* if etcd holds no cluster yet, create it from this node's store */
    const char *data_dir;
    const char *endpoints; /* etcd's URLs with commas, nearest first, if the operator runs it */
    /* Otherwise etcd is a child of this process (members/members.h), and needs: */
    bool runs_etcd;
    const struct credentials *credentials; /* the three files below are among them */
    const char *hosts;                     /* some machines of the cluster, with commas */
    const char *listen_host;               /* the IP address on which it listens */
    struct members *members;               /* borrowed; only cluster_new needs it */
    const char *ca_file, *cert_file, *key_file;
    bool insecure;        /* plain HTTP is allowed to other machines */
    const char *peer_url; /* where other nodes reach this one */
    const char *resp; /* where Redis clients reach it, as host:port; read from cluster_open on */
    const char *peer_ca_file, *peer_token_file;
    uint64_t timeout_ms; /* how long a request waits for the log */
    uint64_t keep_bytes; /* how much log is kept for a node that is behind */
    size_t entry_bytes;  /* of the batches in one entry; 64 to 256 KiB */
    bool adapts_entries; /* it uses the smallest `entry_bytes` of all nodes */
    bool shares_disk;    /* a member of etcd has its data on the disk of `data_dir` */
    struct log log;
    /* Called when cluster_state or cluster_end has changed, on any thread and with locks held. It
     * must be quick and must not call the cluster. May be NULL. */
    void (*changed)(void *context);
    void *context;

    /* The list of managed tokens. To the cluster it is only a text; an empty one is no list. */
    struct {
        /* For a cluster that this node creates. Borrowed only until the first call of `take`. */
        struct varve_slice first;
        /* Makes the server use a list. `generation` is above 0, and grows with each call. Calls
         * come on any thread, one at a time, and may wait for the disk. VARVE_NO_MEMORY. */
        enum varve_status (*take)(void *context, struct varve_slice text, uint64_t generation);
        void *context;
    } tokens;
};

/* The numbers are stored in etcd. */
enum cluster_state {
    CLUSTER_JOINING,     /* it has not claimed its name yet */
    CLUSTER_FETCHING,    /* it downloads a peer's store */
    CLUSTER_CATCHING_UP, /* it applies the log, and waits to learn the time */
    CLUSTER_READY,
    CLUSTER_CUT_OFF, /* it was ready, but its entries do not come back within `timeout_ms` */
    CLUSTER_STATES
};
const char *cluster_state_name(enum cluster_state state);

/* Checks the options and the files that they name, without the network. VARVE_INVALID. */
MUST_CHECK enum varve_status cluster_check(const struct cluster_options *options,
                                           struct varve_error *ret_error);

/* Starts nothing yet. Fails like cluster_check, or with VARVE_NO_MEMORY. Caller frees with
 * cluster_free. */
MUST_CHECK enum varve_status cluster_new(const struct cluster_options *options,
                                         struct cluster **ret_cluster,
                                         struct varve_error *ret_error);

/*
 * Opens the node's store and starts its threads. A replica opens at once, also without etcd. A node
 * without a store waits for the cluster, and fetches a peer's store. Call it once. Fails like
 * varve_open, like cluster_end, and with VARVE_CANCELLED after cluster_stop. The caller closes
 * `*ret_db` after cluster_join.
 */
MUST_CHECK enum varve_status cluster_open(struct cluster *cluster,
                                          const struct varve_options *options,
                                          struct varve_db **ret_db, struct varve_error *ret_error);

/* Ends all waiting requests, refuses new ones with VARVE_CANCELLED, interrupts cluster_open, and
 * tells the threads to end. Does not wait. */
void cluster_stop(struct cluster *cluster);
/* Interrupts the store (varve_interrupt), and waits for the threads. Call it after cluster_stop,
 * when cluster_open has returned. */
void cluster_join(struct cluster *cluster);
void cluster_free(struct cluster *cluster); /* after cluster_join; accepts NULL */

enum cluster_state cluster_state(struct cluster *cluster);
/* These return a static text with the cause and the operator's next step, or NULL if the node is
 * ready, or takes puts. A node whose etcd does not vote is not ready, even in CLUSTER_READY. */
const char *cluster_why_not_ready(struct cluster *cluster);
const char *cluster_why_no_puts(struct cluster *cluster);
/* Since when, by monotonic_ms, a full disk keeps the node from applying the log; 0: it does not. */
uint64_t cluster_out_of_space_ms(struct cluster *cluster);

/*
 * VARVE_OK while the node continues. Otherwise it has stopped by itself, and `ret_error` says why:
 * VARVE_INVALID: its settings or its name do not fit the cluster. VARVE_CORRUPT, VARVE_UNSUPPORTED:
 * it cannot be sure that it has the same data as its peers. VARVE_HISTORY_GONE: it cannot continue
 * with its store, and a peer has one; close the store, call snapshot_transfer_discard_store, and
 * start again.
 */
MUST_CHECK enum varve_status cluster_end(struct cluster *cluster, struct varve_error *ret_error);

/*
 * Like varve_write_async_list, through the log: each request is delivered to its receiver exactly
 * once, after this node has applied it. Never waits, and never delivers VARVE_WOULD_BLOCK.
 *
 * A request without a batch is a read barrier: when it is delivered with VARVE_OK, the store has
 * every write that was acknowledged, by any node, before this call. Log time has also reached this
 * node's clock as of this call, unless `sync` is VARVE_SYNC_OFF, which may save an entry.
 *
 * VARVE_NO_QUORUM: the node is not ready, or the time is up; nothing is written.
 * VARVE_OUTCOME_UNKNOWN: the time is up after the batch was sent. VARVE_NO_SPACE: it has a put, for
 * which etcd, this node or most nodes lack the headroom. VARVE_CANCELLED, and the failures of
 * varve_batch_encode.
 *
 * `token_generation` is that of the oldest list of tokens by which a request was admitted.
 * VARVE_MOVED, also for a barrier: the list has changed; nothing is written.
 */
void cluster_submit(struct cluster *cluster, struct varve_write_request *list,
                    uint64_t token_generation);
#define CLUSTER_NO_TOKEN UINT64_MAX /* the generation of the server's own requests */

/* Submits one of the server's own requests, without a receiver, and waits for it. Returns its
 * status, which for a barrier is never VARVE_MOVED. */
enum varve_status cluster_submit_and_wait(struct cluster *cluster,
                                          struct varve_write_request *request);

/* What this node offers to peers that fetch (checkpoints.h); borrowed until cluster_free. */
struct checkpoints *cluster_checkpoints(struct cluster *cluster);

/* What a node tells the others of its settings. Only the service interprets it. */
struct cluster_settings {
    uint32_t digests[CLUSTER_SETTINGS_MAX];
    size_t count;
    char cache[CLUSTER_CACHE_BYTES];               /* the setting; not checked */
    uint32_t file_tokens[CLUSTER_FILE_TOKENS_MAX]; /* a fingerprint of each one in token_file */
    size_t file_token_count;
};
/* Call it before cluster_open, and after each change. `count` must not be 0. */
void cluster_set_settings(struct cluster *cluster, struct cluster_settings settings);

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

/* `release` cannot tell that, because builds between two releases have the older one's number. */
static inline bool cluster_node_runs_0_1_0(const struct cluster_node *node)
{
    return node->settings.count == 0;
}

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
    uint64_t log_bytes;       /* now: in use in etcd */
    uint64_t log_bytes_limit; /* puts are refused above it */
    uint64_t puts_refused;    /* now: 1 if etcd or the disks are nearly full */
    uint64_t headroom_bytes;  /* now: the disk space that this node has for puts */
    uint64_t needs_resync;    /* now: 1 if it would replace its store if it could */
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
void cluster_stats_read(struct cluster *cluster, struct cluster_stats *ret_stats);

/* Copies the nodes, sorted by name, from memory. Returns their number. */
size_t cluster_nodes(struct cluster *cluster, struct cluster_node ret_nodes[CLUSTER_NODES_MAX]);

/* Returns whether one of those nodes has been seen as ready within `timeout_ms`. */
bool cluster_node_is_ready(const struct cluster *cluster, const struct cluster_node *node);

/* Returns a bit for each digest in which one of those nodes differs from this node. */
unsigned cluster_node_differences(struct cluster *cluster, const struct cluster_node *node);

/* The next two wait for etcd, and set `ret_error`. VARVE_CONFLICT: it is refused. VARVE_NO_QUORUM:
 * it may or may not have happened, and can be repeated. */

/* Removes another node: its record, so that no log is kept for it, and its member if etcd is a
 * child. The node exits if it is running. VARVE_NOT_FOUND. */
MUST_CHECK enum varve_status cluster_remove_node(struct cluster *cluster, struct varve_slice name,
                                                 struct varve_error *ret_error);

/* Makes the cluster write the newest format of this build, if all nodes read that. */
MUST_CHECK enum varve_status cluster_raise_format(struct cluster *cluster,
                                                  struct varve_error *ret_error);

/* Replaces `text` by an edit of the list that `tokens.take` got last. `may_be_done`: an earlier
 * edit for the same change may have taken effect. `node_of_0_2_0` names a node that does not know
 * the scope metrics, or did not when it last ran; NULL: there is none. Any status but VARVE_OK ends
 * the change. */
typedef enum varve_status cluster_edit_fn(void *context, bool may_be_done,
                                          const char *node_of_0_2_0, struct buf *text);

/*
 * Changes the list of tokens by compare-and-set, and waits until the nodes use the new list. Fills
 * `unconfirmed` with the names of those that do not say so in time, each with a NUL. The node must
 * have been ready.
 *
 * Returns the status of `edit`, or else sets `ret_error`. VARVE_CONFLICT: a node runs 0.1.0.
 * VARVE_NO_QUORUM, VARVE_NO_MEMORY: nothing has changed. VARVE_OUTCOME_UNKNOWN.
 */
MUST_CHECK enum varve_status cluster_change_tokens(struct cluster *cluster, cluster_edit_fn *edit,
                                                   void *context, struct buf *unconfirmed,
                                                   struct varve_error *ret_error);

#endif
