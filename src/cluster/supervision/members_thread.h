/*
 * cluster/supervision/members_thread.h: what the parts of the thread "cluster-members" share.
 * Internal to this folder. Only that thread uses the struct, except for `mu`, the atomics and what
 * never changes. `mu.lock` is a leaf lock.
 */
#ifndef CLUSTER_SUPERVISION_MEMBERS_THREAD_H
#define CLUSTER_SUPERVISION_MEMBERS_THREAD_H

#include "cluster/supervision/child_process.h"
#include "cluster/supervision/etcd_dir.h"
#include "cluster/supervision/members_view.h"
#include "os/mutex.h"

#define ROUND_CALL_MS 2000u
#define ROUND_CONTACTS (HOSTS_MAX + 2 * CLUSTER_MEMBERS_MAX + 1)
#define ROUND_STEADY_MS 30000u /* once a child has worked for so long, its back-off is reset */

/* A connection to one URL of etcd, which is kept while each round uses it. */
struct contact {
    char url[CLUSTER_URL_BYTES]; /* "": this one is free */
    struct url address;
    struct grpc_sockets sockets; /* the last ones that the name stood for */
    struct grpc_channel channel;
    bool is_used;                /* in this round */
    bool has_failed;             /* to connect, in this round */
    bool is_reconnected;         /* since its member last agreed with the others */
    unsigned failures;           /* probes in a row without a response */
    struct member_status status; /* the last one */
    uint64_t expires_at;         /* of the certificates that it has shown; 0: none */
};

/* A member that is being watched before it is removed. */
struct suspect {
    uint64_t id, since_ms;
    uint64_t record_revision;
    unsigned record_changes;
};

/* The voters that the node may use; see members_is_verified. */
struct verified_members {
    char urls[CLUSTER_MEMBERS_MAX][CLUSTER_URL_BYTES];
    size_t count;
};

/* How a member's data compares with that of the other voters. */
enum agreement {
    AGREEMENT_UNKNOWN,  /* the member does not respond, or no other does */
    AGREEMENT_FOUND,    /* a majority has its data, or else all that respond do */
    AGREEMENT_DISPUTED, /* the members that respond differ, and no majority agrees */
    AGREEMENT_DIVERGED, /* a majority of all voters agrees on other data */
};

/* Whether the node has been given etcd's addresses. It only ever moves down this list. */
enum admission {
    NOT_ADMITTED,
    ADMITTED_AS_LEARNER, /* to fetch the store; its member has not been a voter since the start */
    ADMITTED_AS_VOTER,   /* also while a learner replaces that voter */
};

/* The numbers that show whether the child is catching up, at one of the watchdog's checks. */
struct progress_sample {
    uint64_t at_ms;
    uint64_t snapshot_bytes; /* of the snapshot that it is receiving */
    uint64_t read_bytes;     /* see child_process_read_bytes */
    bool responds;           /* with its status, or by saying that it has no leader */
    uint64_t own_index;      /* that it has committed in Raft's log; 0: it has no leader */
    uint64_t others_index;   /* the highest of the other members; UINT64_MAX: none responds */
};

/* What watchdog.c remembers between its checks of the child. */
struct watchdog {
    uint64_t started_ms; /* of the child that all but `doublings` concern */
    bool has_responded;
    uint64_t failing_ms;  /* since when all checks have failed; 0: the last one has not */
    uint64_t progress_ms; /* of the last check that has found it catching up; 0: none has */
    struct progress_sample sample; /* of the last check */
    uint64_t due_ms;               /* of the next check */
    unsigned doublings; /* of the time until a restart; kept from one child to the next */
};

struct members {
    /* These never change. */
    struct cluster_options options;
    struct grpc_tls_files tls_files;
    struct host own, local; /* this machine, as others reach it and as it reaches itself */
    struct hosts hosts;     /* of the setting cluster_join */
    /* The setting etcd_endpoints, or the child's URL from this machine. */
    char nearest[CLUSTER_MEMBERS_MAX][CLUSTER_URL_BYTES];
    size_t nearest_count;
    char program[PATH_MAX];
    struct etcd_dir etcd_dir;

    pthread_t thread;
    bool thread_runs;
    atomic_bool stop_requested;
    atomic_bool has_vote;       /* see members_has_vote */
    atomic_bool is_catching_up; /* see members_is_catching_up */
    atomic_bool is_node_fit;    /* see members_set_fit */
    _Atomic int admission;      /* enum admission */
    /* Until when the node waits for the other voters to reach it; 0: they have. */
    _Atomic uint64_t unreached_until_ms;

    struct membership membership;
    struct contact contacts[ROUND_CONTACTS];
    struct members_view view; /* of this round */
    uint64_t files_read_ms;

    /* join.c and join_state_machine.c: what earlier rounds have seen, from which the state follows.
     */
    struct child_process child;
    uint64_t started_ms;                   /* when the last child was started; 0: none has been */
    uint64_t start_due_ms, start_pause_ms; /* of the next start; the pause after its failure */
    bool has_exited;          /* a child has exited since this machine last added itself */
    bool is_unsaved;          /* the last write of `membership` to its file has failed */
    unsigned damaged_exits;   /* in a row */
    unsigned missed_lists;    /* rounds in a row in which only another member gave the list */
    unsigned diverged_rounds; /* comparisons in a row in which a majority has had other data */
    bool has_yielded_lead;    /* the child has been restarted in the present dispute */
    struct suspect namesake;
    char closed_port_reason[192]; /* written once, before /health may show it */
    const char *logged_reason;
    uint64_t logged_ms;

    /* corruption_check.c */
    enum agreement agreement; /* of the own member, at the last comparison */

    /* etcd_maintenance.c */
    struct suspect learner;
    uint64_t foreign_due_ms, defragment_due_ms, syncs_due_ms;

    struct watchdog watchdog; /* watchdog.c */

    struct {
        struct mutex lock;
        struct cond changed;
        struct members_view view;
        const char *reason; /* never changes; the beginning of `view.problem` */
        struct varve_error end;
        enum members_store store;
        uint64_t history; /* of the store */
        bool is_member, is_founder;
        bool bootstrap; /* members_bootstrap asks for a new cluster */
        char endpoints[CLUSTER_MEMBERS_MAX][CLUSTER_URL_BYTES];
        size_t endpoint_count;
        struct verified_members verified;
    } mu GUARDED;
};

/* member_probe.c: reaching the members. */

/* Finds or begins the contact for a URL, and connects it if that is needed. If that fails, so does
 * each call on its channel, and `channel.error` says why. */
struct contact *contact_open(struct members *members, const char *url);
/* Like contact_open, for a listed member of etcd: chooses the URL at which to reach it. */
struct contact *contact_open_member(struct members *members, const struct cluster_member *member);
static inline bool contact_is_open(const struct contact *contact)
{
    return contact->channel.session != NULL;
}
/* Returns whether a call on the contact has succeeded, by its `status`. After a failure, closes the
 * connection unless it is still good. Pass it the result of each call. */
bool contact_call_ok(struct contact *contact, enum varve_status status);
/* Asks the contact's etcd for its members, which succeeds only if that etcd has a quorum. */
bool contact_read_list(struct contact *contact, struct member_list *ret_list);
/* Closes the contacts that this round has not used. */
void contacts_end_round(struct members *members);

/* Collects the hosts of the last list of members and of the settings, without this machine. */
void probe_other_hosts(const struct members *members, struct hosts *ret_hosts);
/* Reads etcd's list of members from the first member of this machine's cluster that has a quorum.
 * Returns the connection to that member, or NULL. */
struct contact *probe_list(struct members *members, struct member_list *ret_list);
/* Asks each member of the last list how it is, and fills the view. */
void probe_members(struct members *members);
/* Reads when the configured certificates expire into the view, at most once a minute. */
void probe_certificates(struct members *members);
/* Returns whether an etcd at the member's address says that it is this member. */
bool probe_runs_member(struct members *members, const struct cluster_member *member);
/* Returns a contact of this round that has failed because a certificate was refused, or NULL. */
struct contact *probe_find_distrust(struct members *members);
/* Returns whether the varved at the member's address answers, and runs this member. */
bool probe_is_alive(struct members *members, const struct cluster_member *member);

/* Asks the own etcd for the index that it has committed; 0 if it has no leader. Returns false if it
 * does not respond. */
bool probe_own_index(struct members *members, uint64_t *ret_index);

/* Returns whether etcd's peer port at this host refuses or ignores a new connection. */
bool probe_is_deaf(struct members *members, const struct host *host);
/* The state of the own member in the view. */
enum member_state probe_own_state(const struct members *members);

/* disk_space.c: the disks of a member. */

/* True if etcd's disk has no room for the next file of its WAL. */
bool space_is_short(const struct members *members);
/* Returns how much of a snapshot the child has received so far, if it is receiving one. */
uint64_t space_incoming_snapshot_bytes(const struct members *members);
/* Checks that this machine's disks have room for a new member of etcd, as large as `source`, and
 * with `needs_store` also for a copy of the store on that machine. VARVE_NO_SPACE; the error has
 * the folder and the numbers. */
MUST_CHECK enum varve_status space_check(struct members *members, struct contact *source,
                                         bool needs_store, struct varve_error *ret_error);

/* corruption_check.c: which members have the same data. */

/* Compares the data of etcd's voters in `list`, to find a damaged one. Publishes those that agree
 * as "verified", since the node uses no others, and sets `members->agreement` to the result for
 * this machine's member. */
void corruption_check_run(struct members *members, const struct member_list *list);
/* Does the work of members_is_verified. Thread safe. */
bool corruption_check_is_verified(struct members *members, const char *url);
/* Makes the own member unverified, until the next comparison. */
void corruption_check_forget_own(struct members *members);

/* join.c: the states of the own member. */

/* Runs one round of supervising this machine's etcd (the child process): starts it if that is due,
 * and takes the next step of joining the cluster or of replacing a damaged member. Returns the
 * `source` of this round: the member of etcd that has given a fresh list of members, or NULL. */
struct contact *join_run_round(struct members *members);

/* etcd_maintenance.c: what an operator of etcd would do. `source` is as above. */

void maintain_etcd(struct members *members, struct contact *source);

#endif
