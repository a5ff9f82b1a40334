/*
 * The thread that gives reads their barrier without an entry: it asks a follower of etcd for the
 * log's version, and waits until the node has applied that. "Reads" in README.md has the argument,
 * and tests/cluster/read_barrier.pml its model.
 *
 * This only saves entries. Whenever something fails or is not certain, the reads wait for the
 * node's next entry instead. So no failure is reported from here, and none moves the node.
 */
#include "base/minmax.h"
#include "cluster/etcd/admin.h"
#include "cluster/replication/node.h"
#include "cluster/replication/threads.h"
#include "cluster/supervision/members.h"

#define PAUSE_MS 1000u /* between two searches for a follower */
#define VOTERS_MAX 3u
#define REMOTE_ROUND_TRIPS 4u /* of a read through the member of another machine */

struct reader {
    struct link link;
    struct cluster *cluster;
    /* At least so many of Raft's entries had not raised etcd's revision when the member was found
     * to be a follower. Each election and each change of the members adds such an entry. */
    int64_t other_entries;
};

static uint64_t call_deadline_ms(const struct reader *reader)
{
    return monotonic_ms() + atomic_load(&reader->cluster->wait_ms);
}

/* True if the member and its leader are two of at most three voters, and nobody is joining. */
static bool forms_majority(const struct member_status *member, const struct member_list *list)
{
    for (size_t i = 0; i < list->count; i++) {
        if (list->at[i].is_learner)
            return false;
    }
    return !member->is_leader && list->count <= VOTERS_MAX &&
           member_list_find(list, member->member_id) != NULL &&
           member_list_find(list, member->leader_id) != NULL;
}

/* Only the leader's machine asks another one, and only if an entry would not be faster. */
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

/* During a rolling upgrade all nodes read alike. The argument does not depend on that. */
static bool is_upgraded(struct cluster *cluster)
{
    mutex_lock(&cluster->mu.lock);
    const bool has_old_node = log_nodes_find_0_1_0(&cluster->mu.nodes) != NULL;
    mutex_unlock(&cluster->mu.lock);
    return !has_old_node;
}

/* Returns whether reads may go through the connected member. The order of the calls matters: the
 * index comes before the revision, so that their difference cannot be too high, and both come
 * before what they vouch for. */
static bool inspect_member(struct reader *reader)
{
    struct grpc_channel *channel = &reader->link.channel;
    const uint64_t until_ms = call_deadline_ms(reader);
    struct member_status first, second;
    struct member_list list;
    if (admin_status(channel, until_ms, &first) != VARVE_OK)
        return false;

    const uint64_t began_us = monotonic_us();
    if (admin_status(channel, until_ms, &second) != VARVE_OK ||
        !is_near(reader->cluster, &second, monotonic_us() - began_us))
        return false;

    /* Writes between the two calls make the difference too low. The true count never falls. */
    const int64_t other_entries = (int64_t)(first.applied_index - second.revision);
    if (other_entries > reader->other_entries)
        reader->other_entries = other_entries;
    return admin_list(channel, until_ms, &list) == VARVE_OK && forms_majority(&second, &list);
}

/* Connects to a member that reads may go through. The node's own one comes first in the list. */
static bool find_follower(struct reader *reader)
{
    struct cluster *cluster = reader->cluster;
    const size_t count = atomic_load(&cluster->member_count);
    if (cluster_state(cluster) != CLUSTER_READY || count < 2 || count > VOTERS_MAX ||
        !is_upgraded(cluster))
        return false;

    reader->link.member_index = atomic_load(&cluster->member_index);
    for (size_t i = 0; i < count; i++) {
        reader->other_entries = INT64_MIN;
        if (link_connect_to(&reader->link, i, atomic_load(&cluster->wait_ms)) == VARVE_OK &&
            inspect_member(reader))
            return true;
    }
    return false;
}

/* Reads a version of the log that has all acknowledged writes. VARVE_CONFLICT: something else than
 * writes may have been committed since inspect_member, so the version proves nothing. */
static enum varve_status read_version(struct reader *reader, uint64_t *ret_version)
{
    struct grpc_channel *channel = &reader->link.channel;
    const uint64_t until_ms = call_deadline_ms(reader);
    struct member_status after;
    RETURN_UNLESS_OK(link_check_verified(&reader->link));
    mutex_lock(&reader->cluster->mu.lock);
    const uint64_t applied = reader->cluster->mu.last_hashed;
    mutex_unlock(&reader->cluster->mu.lock);

    /* A member that has less than the node has applied already is damaged. */
    enum varve_status status = log_version(channel, until_ms, ret_version);
    if (status == VARVE_OK && *ret_version < applied)
        return VARVE_CORRUPT;
    if (status == VARVE_OK)
        status = admin_status(channel, until_ms, &after);
    if (status != VARVE_OK)
        return status;

    const int64_t other_entries = (int64_t)(after.committed_index - after.revision);
    return other_entries <= reader->other_entries ? VARVE_OK : VARVE_CONFLICT;
}

/* Returns false if the applier takes too long. An entry then shows whether its watch is broken. */
static bool await_applier_locked(struct reader *reader, uint64_t version)
{
    struct cluster *cluster = reader->cluster;
    const uint64_t until_ms = call_deadline_ms(reader);
    while (cluster->mu.last_hashed < version) {
        const uint64_t left_ms = left_of(until_ms, monotonic_ms());
        if (left_ms == 0 || node_stop_requested(cluster))
            return false;
        cond_wait_for(&cluster->mu.reader_wake, &cluster->mu.lock, left_ms);
    }
    return true;
}

/* Waits for reads, and takes all that have arrived. False: the node stops. */
static bool take_reads(struct cluster *cluster)
{
    mutex_lock(&cluster->mu.lock);
    cluster->mu.queue.has_reader = true;
    while (!node_stop_requested(cluster) && !queue_take_reads(&cluster->mu.queue))
        cond_wait(&cluster->mu.reader_wake, &cluster->mu.lock);
    mutex_unlock(&cluster->mu.lock);
    return !node_stop_requested(cluster);
}

/* Serves the reads that were taken, or leaves them to an entry. False: the member is of no use. */
static bool serve_reads(struct reader *reader)
{
    struct cluster *cluster = reader->cluster;
    uint64_t version = 0;
    enum varve_status status = is_upgraded(cluster) ? read_version(reader, &version) : VARVE_END;

    /* The usual cause is harmless: a node has trimmed the log. */
    if (status == VARVE_CONFLICT)
        status = inspect_member(reader) ? read_version(reader, &version) : VARVE_END;

    struct requests finished = {0};
    mutex_lock(&cluster->mu.lock);
    if (status == VARVE_OK && await_applier_locked(reader, version)) {
        cluster->mu.stats.follower_reads += queue_finish_reads(&cluster->mu.queue, &finished);
    } else {
        queue_lose_reader(&cluster->mu.queue);
        node_wake_channel_locked(cluster);
    }
    mutex_unlock(&cluster->mu.lock);
    requests_deliver(&finished);
    return status == VARVE_OK || status == VARVE_CONFLICT;
}

void *reader_main(void *context)
{
    struct cluster *cluster = context;
    struct reader reader = {.cluster = cluster};
    link_init(&reader.link, cluster);

    /* An operator's endpoint may be a proxy, which sends each call to another member. */
    while (cluster->options.runs_etcd && node_sleep(cluster, PAUSE_MS)) {
        bool has_follower = find_follower(&reader);
        while (has_follower && take_reads(cluster))
            has_follower = serve_reads(&reader);
        grpc_close(&reader.link.channel);
    }
    return NULL;
}
