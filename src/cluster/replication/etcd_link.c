/*
 * All threads of a node use the same member of etcd, each through a connection of its own. When one
 * of them fails there, it moves the whole node to the next member.
 */
#include "cluster/replication/etcd_link.h"

#include <stdarg.h>
#include <stdio.h>

#include "base/minmax.h"
#include "cluster/replication/thread_entry_points.h"
#include "cluster/supervision/members.h"
#include "engine/core/server_hooks.h"
#include "format/format_version.h"
#include "os/clock.h"

#define PAUSE_MS 10u /* for each failure in a row */
#define PAUSE_MS_MAX 100u
#define RESOLVE_EVERY_MS 30000u
#define RESOLVE_PAUSE_MS 1000u
#define STARTING_PAUSE_MS 25u

/* The addresses of etcd's members */

/* Looks up the name of `member`, a copy, and stores its addresses both there and in the node's
 * list. Returns NULL, or why the lookup has failed; the member then keeps its last addresses. */
static const char *resolve_member(struct cluster *cluster, struct node_member *member)
{
    const char *failure = grpc_resolve(&member->address, &member->sockets);
    if (failure != NULL)
        return failure;

    /* The list may have changed during the lookup, so find the member by its name. */
    mutex_lock(&cluster->mu.lock);
    for (size_t i = 0; i < cluster->member_count; i++) {
        if (strcmp(cluster->mu.members[i].address.authority, member->address.authority) == 0)
            cluster->mu.members[i].sockets = member->sockets;
    }
    mutex_unlock(&cluster->mu.lock);
    return NULL;
}

/* Copies the present list of etcd's voters from the thread that supervises etcd into the node.
 * Members that stay keep their resolved addresses. */
static void update_members(struct cluster *cluster)
{
    char urls[CLUSTER_MEMBERS_MAX][CLUSTER_URL_BYTES];
    struct node_member fresh[CLUSTER_MEMBERS_MAX] = {0};
    const size_t count = members_endpoints(cluster->options.members, urls);
    if (count == 0) /* this machine has not joined etcd yet */
        return;

    mutex_lock(&cluster->mu.lock);
    const size_t old_count = cluster->member_count;
    bool has_changed = count != old_count;
    for (size_t i = 0; i < count; i++) {
        (void)grpc_address_parse(varve_slice_str(urls[i]), &fresh[i].address); /* they are ours */
        memcpy(fresh[i].url, urls[i], CLUSTER_URL_BYTES);
        const char *authority = fresh[i].address.authority;
        has_changed |= strcmp(authority, cluster->mu.members[i].address.authority) != 0;
        for (size_t old = 0; old < old_count; old++) {
            if (strcmp(authority, cluster->mu.members[old].address.authority) == 0)
                fresh[i].sockets = cluster->mu.members[old].sockets;
        }
    }

    if (has_changed) {
        const bool has_new_first =
            old_count > 0 &&
            strcmp(fresh[0].address.authority, cluster->mu.members[0].address.authority) != 0;
        memcpy(cluster->mu.members, fresh, sizeof fresh);
        cluster->member_count = count;

        /* The member in use is `member_index` modulo their number, so the new list may select
         * another one. Advance the index to the next multiple of that number, which selects the
         * first member, and makes all threads connect again. That is not needed if the node has
         * used the first member, and the index still selects the same one. */
        const uint64_t index = atomic_load(&cluster->member_index);
        if (has_new_first || index % count != 0 || (old_count > 0 && index % old_count != 0))
            atomic_store(&cluster->member_index, index - index % count + count);
        cond_broadcast(&cluster->mu.changed);
    }
    mutex_unlock(&cluster->mu.lock);
}

bool node_wait_for_members(struct cluster *cluster)
{
    mutex_lock(&cluster->mu.lock);
    while (cluster->member_count == 0 && !node_stop_requested(cluster))
        cond_wait(&cluster->mu.changed, &cluster->mu.lock);
    mutex_unlock(&cluster->mu.lock);
    return !node_stop_requested(cluster);
}

/* The resolver thread: keeps the list of etcd's members and their addresses up to date, so that
 * other threads need not wait for a name server. */
void *resolver_main(void *context)
{
    struct cluster *cluster = context;
    uint64_t member_index = 0, due_ms = 0;
    do {
        if (cluster->options.runs_etcd)
            update_members(cluster);

        /* Look the names up periodically, and after each move to another member: the one that has
         * failed may have a new address. */
        if (member_index == atomic_load(&cluster->member_index) && monotonic_ms() < due_ms)
            continue;
        member_index = atomic_load(&cluster->member_index);
        due_ms = monotonic_ms() + RESOLVE_EVERY_MS;

        for (size_t i = 0; i < cluster->member_count && !node_stop_requested(cluster); i++) {
            mutex_lock(&cluster->mu.lock);
            struct node_member member = cluster->mu.members[i];
            mutex_unlock(&cluster->mu.lock);

            const char *failure = resolve_member(cluster, &member);
            if (failure != NULL)
                node_warn(cluster, "cannot resolve %s; still using its last known addresses: %s",
                          member.address.host, failure);
        }
    } while (node_sleep(cluster, cluster->member_count > 0 ? RESOLVE_PAUSE_MS : STARTING_PAUSE_MS));
    return NULL;
}

/* Connecting */

bool link_is_interrupted(void *context)
{
    const struct link *link = context;
    return node_stop_requested(link->cluster) ||
           link->member_index != atomic_load(&link->cluster->member_index);
}

void link_init(struct link *link, struct cluster *cluster)
{
    *link = (struct link){.channel = {link_is_interrupted, link}, .cluster = cluster};
}

/* Checks that the connected member has the log that the store follows, up to the store's position.
 * VARVE_NOT_FOUND: it has another log, or none, or it is damaged. */
static enum varve_status check_member(struct link *link, uint64_t history, uint64_t wait_ms)
{
    RETURN_UNLESS_OK(
        replicated_log_check_origin(&link->channel, history, monotonic_ms() + wait_ms));

    struct varve_db *db = atomic_load(&link->cluster->db);
    struct varve_position position = {0};
    if (db != NULL)
        varve_replica_position(db, &position, NULL);
    if (position.version == 0)
        return VARVE_OK;
    return replicated_log_check_position(&link->channel, position.version, position.log_revision,
                                         monotonic_ms() + wait_ms);
}

enum varve_status link_check_verified(struct link *link)
{
    if (members_is_verified(link->cluster->options.members, link->url))
        return VARVE_OK;
    grpc_close(&link->channel);
    return grpc_fail(&link->channel, VARVE_IO,
                     "this etcd member is down or not known to agree with the others");
}

enum varve_status link_connect_to(struct link *link, uint64_t index, uint64_t wait_ms)
{
    struct cluster *cluster = link->cluster;
    struct grpc_channel *channel = &link->channel;
    mutex_lock(&cluster->mu.lock);
    uint64_t history = cluster->mu.history;
    const bool is_starting = cluster->mu.origin_revision == 0;
    struct node_member target = cluster->mu.members[index % cluster->member_count];
    mutex_unlock(&cluster->mu.lock);
    link->address = target.address;
    link->is_reachable = false;
    memcpy(link->url, target.url, CLUSTER_URL_BYTES);
    /* Use only a member whose data is known to agree with that of the others. */
    RETURN_UNLESS_OK(link_check_verified(link));

    /* Use the cached addresses. Look the name up only if there are none yet. */
    if (target.sockets.count == 0) {
        const char *failure = resolve_member(cluster, &target);
        if (failure != NULL)
            return grpc_fail(channel, VARVE_IO, "cannot resolve the name: %s", failure);
    }

    RETURN_UNLESS_OK(
        grpc_connect(channel, &link->address, &target.sockets, &cluster->tls_files, wait_ms));
    link->is_reachable = true;
    if (history == 0) /* the node does not know its log yet, so there is nothing to compare */
        return VARVE_OK;

    /* VARVE_NOT_FOUND: the member lacks the store's log. For a running node that is damage
     * (VARVE_CORRUPT). A starting node may just have the wrong store or etcd. It tries the other
     * members (VARVE_IO), and once a majority lacks the log it connects anyway, so that its
     * proposer thread can report the exact cause. */
    enum varve_status status = check_member(link, history, wait_ms);
    if (status == VARVE_NOT_FOUND && !is_starting)
        status = VARVE_CORRUPT;
    else if (status == VARVE_NOT_FOUND)
        status = link_confirm_objection(link) ? VARVE_OK : VARVE_IO;
    if (status != VARVE_OK)
        grpc_close(channel);
    return status;
}

enum varve_status link_connect(struct link *link, uint64_t wait_ms)
{
    uint64_t member_index = atomic_load(&link->cluster->member_index);
    if (link->channel.session != NULL && link->member_index == member_index)
        return link_check_verified(link);
    link->member_index = member_index;
    return link_connect_to(link, member_index, wait_ms);
}

/* Moving to another member */

/* Makes the whole node use the member that comes `steps` after the link's. If several threads fail
 * at the same member, the node moves only once. */
static void advance_member(const struct link *link, unsigned steps)
{
    uint64_t index = link->member_index;
    atomic_compare_exchange_strong(&link->cluster->member_index, &index, index + steps);
}

/* Returns whether the member after the link's is etcd's leader, is not the nearest one, and is not
 * the only other one. */
static bool may_skip_leader(const struct link *link)
{
    struct cluster *cluster = link->cluster;
    struct members_view view;
    struct url leader;
    members_read(cluster->options.members, &view);
    if (!grpc_address_parse(varve_slice_str(view.leader_url), &leader)) /* none was seen yet */
        return false;

    mutex_lock(&cluster->mu.lock);
    const size_t count = cluster->member_count, next = (link->member_index + 1) % count;
    const bool is_leader =
        strcmp(cluster->mu.members[next].address.authority, leader.authority) == 0;
    mutex_unlock(&cluster->mu.lock);
    return is_leader && next != 0 && count > 2;
}

void node_move_to_nearest(struct cluster *cluster, uint64_t from_index)
{
    /* The index only grows, and each multiple of `count` selects the first member. */
    const size_t count = atomic_load(&cluster->member_count), member = from_index % count;
    if (member != 0)
        atomic_compare_exchange_strong(&cluster->member_index, &from_index,
                                       from_index - member + count);
}

bool link_confirm_objection(struct link *link)
{
    const size_t count = atomic_load(&link->cluster->member_count);
    link->objectors |= 1u << link->member_index % count;
    return 2 * (size_t)__builtin_popcount(link->objectors) > count;
}

enum varve_status link_end_if_confirmed(struct link *link, enum varve_status status,
                                        const char *format, ...)
{
    char text[sizeof link->channel.error];
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(text, sizeof text, format, arguments);
    va_end(arguments);

    if (link_confirm_objection(link))
        return node_end(link->cluster, status, "%s", text);
    advance_member(link, 1);
    return grpc_fail(&link->channel, VARVE_IO, "%s", text);
}

void link_succeeded(struct link *link)
{
    link->failures = link->objectors = 0;
}

void link_fail_over(struct link *link, enum varve_status status)
{
    struct cluster *cluster = link->cluster;
    grpc_close(&link->channel);
    if (status == VARVE_CANCELLED) /* the node stops, or has moved to another member already */
        return;

    /* Count this member as damaged. If most members are, the node cannot continue. */
    if (status == VARVE_CORRUPT && link_confirm_objection(link)) {
        (void)node_end(cluster, status, "etcd at %s: %s", link->address.authority,
                       link->channel.error);
        return;
    }

    node_warn(cluster, "etcd at %s: %s", link->address.authority, link->channel.error);

    /* If a reachable member times out, the leader's link may be the bottleneck. Through the leader,
     * this node's watch would add a copy of each entry to that link. To move between followers
     * costs nothing there, and even helps, because TCP does not serve them evenly. */
    const bool may_be_congested = status == VARVE_BUSY && link->is_reachable;
    advance_member(link, may_be_congested && may_skip_leader(link) ? 2 : 1);

    /* Back off, unless the call has waited for its timeout (VARVE_BUSY) already. */
    if (status != VARVE_BUSY)
        node_sleep(cluster, min_u64((uint64_t)link->failures++ * PAUSE_MS, PAUSE_MS_MAX));
}

/* The format and the origin */

enum varve_status link_follow_format(struct link *link, uint32_t format)
{
    if (format_version_is_known(format))
        return node_raise_format(link->cluster, format);
    return link_end_if_confirmed(
        link, VARVE_UNSUPPORTED,
        "the cluster uses format %" PRIu32
        ", which this version of varve cannot read; install the version that the other nodes run",
        format);
}

enum varve_status link_follow_nodes_format(struct link *link,
                                           const struct replicated_log_nodes *nodes)
{
    uint32_t format = atomic_load(&link->cluster->format);
    for (size_t i = 0; i < nodes->count; i++)
        format = (uint32_t)max_u64(format, nodes->at[i].format_in_use);
    return link_follow_format(link, format);
}

/* Checks that the origin, the record in etcd that creates a cluster, is that of this node's
 * cluster, and adopts its format. Fails like link_end_if_confirmed if it belongs to another
 * cluster, or to a newer release. */
static enum varve_status accept_origin(struct link *link, const Record__Origin *origin)
{
    const char *name = link->cluster->options.name;
    if (origin->history == 0)
        return link_end_if_confirmed(link, VARVE_UNSUPPORTED,
                                     "the cluster in etcd has an unknown format");
    if (strcmp(origin->cluster, name) != 0)
        return link_end_if_confirmed(
            link, VARVE_CORRUPT,
            "etcd holds cluster \"%.32s\", not \"%s\"; each cluster needs its own etcd",
            origin->cluster, name);
    return link_follow_format(link, origin->format);
}

enum varve_status link_read_origin(struct link *link, uint64_t history, uint64_t *ret_history,
                                   uint64_t *ret_revision)
{
    struct cluster *cluster = link->cluster;
    Record__Origin own = RECORD__ORIGIN__INIT;
    /* A cluster that is rebuilt from a store, such as a backup, must not raise the format. */
    own.format = history != 0 ? db_format(atomic_load(&cluster->db)) : 0;
    own.cluster = (char *)cluster->options.name;
    own.history = history;

    /* Try one member after the other until one responds. */
    while (!node_stop_requested(cluster)) {
        Record__Origin *origin = NULL;
        enum varve_status status = link_connect(link, NODE_CALL_MS);
        uint64_t until_ms = monotonic_ms() + NODE_CALL_MS;
        if (status == VARVE_OK)
            status = replicated_log_origin(&link->channel, history != 0 ? &own : NULL,
                                           cluster->options.tokens.first, until_ms, &origin,
                                           ret_revision);
        if (status == VARVE_OK) {
            *ret_history = origin->history;
            status = accept_origin(link, origin);
        }
        grpc_message_free(origin);

        if (status == VARVE_OK || status == VARVE_NOT_FOUND)
            return status;
        link_fail_over(link, status);
    }
    return VARVE_CANCELLED;
}
