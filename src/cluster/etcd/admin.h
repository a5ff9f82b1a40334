/*
 * cluster/etcd/admin.h: etcd's calls for its members and for their maintenance. For one thread at a
 * time. All functions fail like those of grpc.h. A change that has timed out may still take effect.
 */
#ifndef CLUSTER_ETCD_ADMIN_H
#define CLUSTER_ETCD_ADMIN_H

#include "cluster/common/types.h"
#include "cluster/etcd/grpc.h"

struct member_list {
    uint64_t cluster_id;
    size_t count;
    struct cluster_member at[CLUSTER_MEMBERS_MAX]; /* sorted by id */
};

/* Returns NULL if the list has no such member. */
const struct cluster_member *member_list_find(const struct member_list *list, uint64_t id);

/* What a member says about itself. Its alarms are those of the whole cluster. */
struct member_status {
    uint64_t cluster_id, member_id, leader_id;
    uint64_t revision;                       /* etcd reads this before the next two */
    uint64_t committed_index, applied_index; /* in Raft's log */
    bool is_leader, is_learner;
    bool has_space_alarm, has_corrupt_alarm;
    uint64_t file_bytes, used_bytes; /* of its database */
    char release[CLUSTER_RELEASE_BYTES];
};

/* Asks the connected member about itself. */
MUST_CHECK enum varve_status admin_status(struct grpc_channel *channel, uint64_t until_ms,
                                          struct member_status *ret_status);
/* True if the channel's last call was refused because the member knows no leader. */
bool admin_lacks_leader(const struct grpc_channel *channel);

/* Reads the list of members, with every change that was complete before the call. That needs a
 * quorum, and a member that is no learner. */
MUST_CHECK enum varve_status admin_list(struct grpc_channel *channel, uint64_t until_ms,
                                        struct member_list *ret_list);

/* Adds a learner, a member without a vote, at `peer_url`. Returns its id, and the list of members
 * that includes it. */
MUST_CHECK enum varve_status admin_add_learner(struct grpc_channel *channel, const char *peer_url,
                                               uint64_t until_ms, uint64_t *ret_id,
                                               struct member_list *ret_list);
/* Makes a learner a voter. etcd refuses until the learner has caught up. */
MUST_CHECK enum varve_status admin_promote(struct grpc_channel *channel, uint64_t id,
                                           uint64_t until_ms);
/* Changes the URL at which the other members reach the member `id`. */
MUST_CHECK enum varve_status admin_move(struct grpc_channel *channel, uint64_t id,
                                        const char *peer_url, uint64_t until_ms);
MUST_CHECK enum varve_status admin_remove(struct grpc_channel *channel, uint64_t id,
                                          uint64_t until_ms);

/* Shrinks the member's database file to what is in use. The member serves nothing meanwhile. */
MUST_CHECK enum varve_status admin_defragment(struct grpc_channel *channel, uint64_t until_ms);
/* Clears the alarms NOSPACE of all members. A member without room raises its own again. */
MUST_CHECK enum varve_status admin_clear_space_alarms(struct grpc_channel *channel,
                                                      uint64_t until_ms);

#endif
