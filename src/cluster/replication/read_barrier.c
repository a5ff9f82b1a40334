/*
 * The barrier thread, which serves read barriers without an entry: it asks a follower of etcd for
 * the log's version, and waits until the node has applied that. "Reads" in README.md explains the
 * design, and tests/cluster/read_barrier.pml has its model.
 *
 * This only saves entries. Whenever something fails or is not certain, the reads wait for the
 * node's next entry instead. So no failure is reported from here, and none moves the node.
 */
#include "base/minmax.h"
#include "cluster/etcd/admin.h"
#include "cluster/replication/etcd_link.h"
#include "cluster/replication/node_shared.h"
#include "cluster/replication/thread_entry_points.h"
#include "cluster/supervision/members.h"
#include "os/clock.h"

#define PAUSE_MS 1000u /* between two searches for a follower */
#define VOTERS_MAX 3u
#define REMOTE_ROUND_TRIPS 4u /* of a read through the member of another machine */

struct barrier_thread {
    struct link link;
    struct cluster *cluster;
    /* At least so many of Raft's entries had not raised etcd's revision when the member was found
     * to be a follower. Each election and each change of the members adds such an entry. */
    int64_t non_write_entries;
};

static uint64_t call_deadline_ms(const struct barrier_thread *thread)
{
    return monotonic_ms() + atomic_load(&thread->cluster->wait_ms);
}

/* True if the member and its leader are two of at most three voters, and nobody is joining. */
static bool is_majority_with_leader(const struct member_status *member,
                                    const struct member_list *list)
{
    for (size_t i = 0; i < list->count; i++) {
        if (list->at[i].is_learner)
            return false;
    }
    return !member->is_leader && list->count <= VOTERS_MAX &&
           member_list_find(list, member->member_id) != NULL &&
           member_list_find(list, member->leader_id) != NULL;
}

/* Returns whether a read barrier is faster by asking this `member` of etcd than by sending an entry
 * through the log. That holds for this machine's own member. Another one is used only if the own
 * member is the leader, which cannot serve such reads, and if the round trips of a read take no
 * longer than an entry. */
static bool is_near(struct cluster *cluster, const struct member_status *member,
                    uint64_t round_trip_us)
{
    const uint64_t own_id = members_own_id(cluster->options.members);
    if (member->member_id == own_id)
        return true;

    mutex_lock(&cluster->mu.lock);
    const uint64_t entry_ms = cluster->mu.queue.fastest_ms;
    mutex_unlock(&cluster->mu.lock);
    return member->leader_id == own_id && REMOTE_ROUND_TRIPS * round_trip_us / 1000 <= entry_ms;
}

/* Returns whether read barriers may use the connected member of etcd. It must be near, and be a
 * follower that forms a majority with its leader, because a deposed leader could give a stale
 * response. Also records `non_write_entries`. Each election and each change of members raises that
 * count, so read_version can notice that this check is out of date. */
static bool qualify_member(struct barrier_thread *thread)
{
    struct grpc_channel *channel = &thread->link.channel;
    const uint64_t until_ms = call_deadline_ms(thread);
    struct member_status first, second;
    struct member_list list;

    /* Raft's index minus etcd's revision counts Raft's entries that are not writes. The index is
     * read by an earlier call than the revision, so that the count cannot be too high. Both are
     * read before the member's role and list, so that any later change of those raises the
     * count. */
    if (admin_status(channel, until_ms, &first) != VARVE_OK)
        return false;

    /* The second call also measures the round trip. */
    const uint64_t began_us = monotonic_us();
    if (admin_status(channel, until_ms, &second) != VARVE_OK ||
        !is_near(thread->cluster, &second, monotonic_us() - began_us))
        return false;

    /* Writes between the two calls make the difference too low. The true count never falls. */
    const int64_t non_write_entries = (int64_t)(first.applied_index - second.revision);
    if (non_write_entries > thread->non_write_entries)
        thread->non_write_entries = non_write_entries;
    return admin_list(channel, until_ms, &list) == VARVE_OK &&
           is_majority_with_leader(&second, &list);
}

/* Connects to a follower of etcd that can tell the newest log entry for read barriers, and returns
 * whether there is one. The node's own member is tried first. */
static bool find_follower(struct barrier_thread *thread)
{
    struct cluster *cluster = thread->cluster;
    const size_t count = atomic_load(&cluster->member_count);

    /* A follower exists only among two or more voters, and forms a majority with its leader only
     * among at most three. */
    if (cluster_state(cluster) != CLUSTER_READY || count < 2 || count > VOTERS_MAX)
        return false;

    /* A link's calls are interrupted if its index differs from that of the member which the node
     * uses. So copy that index, although this link may connect to another member. */
    thread->link.member_index = atomic_load(&cluster->member_index);
    for (size_t i = 0; i < count; i++) {
        thread->non_write_entries = INT64_MIN;
        if (link_connect_to(&thread->link, i, atomic_load(&cluster->wait_ms)) == VARVE_OK &&
            qualify_member(thread))
            return true;
    }
    return false;
}

/* Asks the connected follower of etcd for the version (the number) of the log's newest entry, which
 * includes all acknowledged writes. VARVE_CONFLICT: there may have been an election or a change of
 * members since qualify_member, so the version may be stale. */
static enum varve_status read_version(struct barrier_thread *thread, uint64_t *ret_version)
{
    struct grpc_channel *channel = &thread->link.channel;
    const uint64_t until_ms = call_deadline_ms(thread);
    struct member_status after;
    RETURN_UNLESS_OK(link_check_verified(&thread->link));
    mutex_lock(&thread->cluster->mu.lock);
    const uint64_t applied = thread->cluster->mu.applied.last_version;
    mutex_unlock(&thread->cluster->mu.lock);

    /* A member that has less than the node has applied already is damaged. */
    RETURN_UNLESS_OK(replicated_log_version(channel, until_ms, ret_version));
    if (*ret_version < applied)
        return VARVE_CORRUPT;

    /* A write raises both Raft's index and etcd's revision. Anything else raises only the index. */
    RETURN_UNLESS_OK(admin_status(channel, until_ms, &after));
    const int64_t non_write_entries = (int64_t)(after.committed_index - after.revision);
    return non_write_entries <= thread->non_write_entries ? VARVE_OK : VARVE_CONFLICT;
}

/* Waits until the node has applied the entry `version`. Returns false if that takes too long or the
 * node stops. The reads then wait for an entry, which also shows whether the applier's watch is
 * broken. */
static bool await_applier_locked(struct barrier_thread *thread, uint64_t version)
    REQUIRES(thread->cluster->mu.lock)
{
    struct cluster *cluster = thread->cluster;
    const uint64_t until_ms = call_deadline_ms(thread);
    while (cluster->mu.applied.last_version < version) {
        const uint64_t left_ms = left_of(until_ms, monotonic_ms());
        if (left_ms == 0 || node_stop_requested(cluster))
            return false;
        cond_wait_for(&cluster->mu.barrier_wake, &cluster->mu.lock, left_ms);
    }
    return true;
}

/* Waits for reads, and takes all that have arrived. False: the node stops. */
static bool take_reads(struct cluster *cluster)
{
    mutex_lock(&cluster->mu.lock);
    cluster->mu.queue.has_barrier_thread = true;
    while (!node_stop_requested(cluster) && !proposals_take_reads(&cluster->mu.queue))
        cond_wait(&cluster->mu.barrier_wake, &cluster->mu.lock);
    mutex_unlock(&cluster->mu.lock);
    return !node_stop_requested(cluster);
}

/* Completes the read barriers that this thread has taken from the queue: asks a follower of etcd
 * for the newest entry, and waits until the node has applied it. If that fails, puts them back, and
 * the node's next log entry completes them instead. Returns false if the follower is of no further
 * use. */
static bool serve_reads(struct barrier_thread *thread)
{
    struct cluster *cluster = thread->cluster;
    uint64_t version = 0; /* the number of the newest entry */
    enum varve_status status = read_version(thread, &version);

    /* VARVE_CONFLICT: etcd has done something besides writes. After an election the member may no
     * longer be a follower, but usually etcd has only trimmed its log. So check the member, and
     * try once more. */
    bool is_qualified = true;
    if (status == VARVE_CONFLICT) {
        is_qualified = qualify_member(thread);
        if (is_qualified)
            status = read_version(thread, &version);
    }

    struct requests finished = {0};
    mutex_lock(&cluster->mu.lock);
    if (status == VARVE_OK && await_applier_locked(thread, version)) {
        cluster->mu.stats.follower_reads += proposals_finish_reads(&cluster->mu.queue, &finished);
    } else {
        proposals_stop_using_barrier_thread(&cluster->mu.queue);
        node_wake_channel_locked(cluster);
    }
    mutex_unlock(&cluster->mu.lock);
    requests_deliver(&finished);
    /* After a second conflict keep the follower, which has just passed its check. */
    return is_qualified && (status == VARVE_OK || status == VARVE_CONFLICT);
}

/* The barrier thread: serves read barriers through a follower of etcd, whenever it finds a suitable
 * one. */
void *read_barrier_main(void *context)
{
    struct cluster *cluster = context;
    struct barrier_thread thread = {.cluster = cluster};
    link_init(&thread.link, cluster);

    /* This does not work with the operator's etcd: an endpoint may be a proxy, which sends each
     * call to another member. */
    while (cluster->options.runs_etcd && node_sleep(cluster, PAUSE_MS)) {
        bool has_follower = find_follower(&thread);
        while (has_follower && take_reads(cluster))
            has_follower = serve_reads(&thread);
        grpc_close(&thread.link.channel);
    }
    return NULL;
}
