/*
 * cluster/supervision/members_view.h: what the thread "cluster-members" and the node tell each
 * other: how the members of etcd are, and what kind of store the node has.
 */
#ifndef CLUSTER_SUPERVISION_MEMBERS_VIEW_H
#define CLUSTER_SUPERVISION_MEMBERS_VIEW_H

#include "cluster/common/types.h"

enum member_state {
    MEMBER_UNKNOWN, /* it has not been asked yet */
    MEMBER_DOWN,
    MEMBER_NO_LEADER, /* it answers, but is not part of a quorum */
    MEMBER_LEARNER,
    MEMBER_FOLLOWER,
    MEMBER_LEADER,
    MEMBER_STATES
};

static inline const char *member_state_name(enum member_state state)
{
    static const char *const names[MEMBER_STATES] = {"unknown", "down",     "no_leader",
                                                     "learner", "follower", "leader"};
    return names[state];
}

enum members_certificate {
    CERTIFICATE_PEER_CA,
    CERTIFICATE_ETCD_CA,
    CERTIFICATE_ETCD_CLIENT,
    CERTIFICATE_ETCD_SERVER, /* those that the members show */
    CERTIFICATE_COUNT
};

#define MEMBERS_PROBLEM_BYTES 768u

struct members_view {
    uint64_t cluster_id; /* 0: not known */
    uint64_t own_id;     /* 0: not known. If etcd is the operator's, the nearest member's */
    size_t count;
    struct member_view {
        struct cluster_member listed;
        enum member_state state;
        char release[CLUSTER_RELEASE_BYTES]; /* of etcd; "": not known */
        uint64_t reached_ms; /* monotonic_ms before the last probe that it answered; 0: none */
    } at[CLUSTER_MEMBERS_MAX];

    char leader_url[CLUSTER_URL_BYTES]; /* of the last member that was seen as the leader */
    size_t voters, healthy_voters;
    bool has_space_alarm, has_corrupt_alarm;
    size_t foreign_count;                /* hosts that are in another cluster of the same name */
    char foreign_url[CLUSTER_URL_BYTES]; /* one of them */
    uint64_t restarts;                   /* of the child */
    uint64_t syncs, sync_us;             /* of the present child's WAL; up to 15 s old */
    /* The earliest expiry of each kind of certificate, in unix seconds; 0: none is in use. */
    uint64_t expires_at[CERTIFICATE_COUNT];
    char problem[MEMBERS_PROBLEM_BYTES]; /* what the own member waits for; "": nothing */
};

enum members_store {
    STORE_UNKNOWN,
    STORE_EMPTY,
    STORE_PLAIN,  /* it has data of its own, so it can only begin a cluster */
    STORE_REPLICA /* it has applied a log, so it can only join */
};

#endif
