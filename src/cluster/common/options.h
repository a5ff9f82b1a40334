/*
 * cluster/common/options.h: the settings of a node, which its replication and the supervision of
 * its etcd both read.
 */
#ifndef CLUSTER_COMMON_OPTIONS_H
#define CLUSTER_COMMON_OPTIONS_H

#include <varve/varve.h>

#include "os/log.h"

struct credentials;
struct members;

/* Texts are borrowed until cluster_free, and are "" where they are not set. */
struct cluster_options {
    const char *name, *node_name;
    bool may_create; /* if etcd holds no cluster yet, create it from this node's store */
    const char *data_dir;
    const char *endpoints; /* etcd's URLs with commas, nearest first, if the operator runs it */
    /* Otherwise etcd is a child of this process (supervision/members.h), and needs: */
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
    /* Called when cluster_state or cluster_end_reason has changed, on any thread and with locks
     * held. It must be quick and must not call the cluster. May be NULL. */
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

#endif
