/*
 * Each group of the map is watched by a thread of its own, a monitor, so that a silent group delays
 * no updates from another. Each second it polls that group's map and its nodes' health, and keeps
 * its addresses current in this group's map. Three monitors also advance a move of slots:
 *
 * - In the target group, the monitor of the source takes the slots once they are given.
 * - In the source group, its own monitor thaws slots that have been frozen for too long.
 * - In the source group, the monitor of the target aborts a move that the target does not know.
 *
 * One more thread, the supervisor, delivers the held requests and starts the monitors and the
 * mover. It never waits for the network.
 */
#include "shards/shards.h"

#include <assert.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/minmax.h"
#include "base/slice.h"
#include "client/raw_request.h"
#include "os/clock.h"
#include "os/mutex.h"
#include "os/thread.h"
#include "shards/conflicting_claims.h"
#include "shards/slot_mover.h"

#define ROUND_MS 1000u    /* of a monitor, and its time limit for /health/ready */
#define MAP_WAIT_MS 2000u /* a node passes a read barrier before it sends its map */
#define IMPORT_ROUND_MS 200u
#define TICK_MS 100u
#define HOLD_TICK_MS 5u

struct monitor {
    struct shards *shards;
    unsigned index; /* of its group in the map */
    pthread_t thread;

    /* These belong to its thread. */
    struct placement *placement;
    struct slot_group group;                      /* the addresses of `clients` */
    struct varve_client *clients[SLOT_NODES_MAX]; /* NULL: not opened, or after a failure */
    unsigned map_node;                            /* the node that is asked for the map */
    unsigned health_node;                         /* the node whose health is checked next */
    uint64_t health_ms, map_ms;                   /* when they were last asked for */
    uint64_t stalled_revision, stalled_ms;        /* see advance_if_stalled */
    bool has_warned;                              /* that the map cannot be read */
    enum varve_status address_status;             /* of the last update of the addresses */
    struct varve_error failure;
    struct slot_map their_map; /* as last read */
    struct slot_map next_map;  /* of this group, while it is changed; too large for the stack */
};

struct shards {
    struct cluster *cluster;
    struct cluster_options options;
    struct placements placements;
    struct backup_reports backups;
    _Atomic(struct varve_db *) db;
    atomic_bool stop_requested; /* written under the lock */
    atomic_bool sees_two_owners;
    _Atomic uint64_t redirects, forwards, holds;
    bool has_supervisor;
    pthread_t supervisor;
    struct monitor *monitors[SLOT_GROUPS_MAX]; /* only the supervisor uses these while it runs */
    unsigned monitor_count;
    struct mover *mover;    /* the same */
    struct group_node node; /* set by shards_start */

    struct {
        struct mutex lock;
        struct cond supervisor_wake, monitors_wake;
        struct placement *placement;     /* to which the next two refer */
        uint8_t owners[SLOT_COUNT];      /* its owners, updated by the groups' claims */
        uint32_t down[SLOT_GROUPS_MAX];  /* a bit for each node that is not healthy */
        bool is_moving[SLOT_GROUPS_MAX]; /* the group's own map had a move when it was last read */
        struct claims claims;
        struct routing *held; /* a list, linked by `next_held` */
        /* The polls of a move's source for its map are numbered. These are the last one that a held
         * request waits for, the last that has begun, and the last that is complete. */
        uint64_t poll_wanted, poll_begun, poll_done;
    } mu GUARDED;
};

/* Hints: what this node believes about the other groups */

static bool is_same_group(const struct slot_group *a, const struct slot_group *b)
{
    return memcmp(a, b, sizeof *a) == 0;
}

/* Adapts what this node has learned about the other groups (health, claims, owners of slots) when
 * its own map changes from `old`, which may be NULL, to `next`. */
static void update_hints_locked(struct shards *shards, const struct placement *old,
                                const struct placement *next) REQUIRES(shards->mu.lock)
{
    /* The hints name groups by their index in the map, so they hold only while the indexes do. The
     * health of a group is forgotten if its name or its addresses have changed. */
    bool has_same_indexes = old != NULL && old->map.group_count <= next->map.group_count;
    for (unsigned i = 0; old != NULL && i < old->map.group_count; i++) {
        has_same_indexes &= strcmp(old->map.groups[i].name, next->map.groups[i].name) == 0;
        if (!is_same_group(&old->map.groups[i], &next->map.groups[i]))
            shards->mu.down[i] = 0;
    }

    for (unsigned i = 0; i < SLOT_GROUPS_MAX; i++)
        shards->mu.claims.of[i].is_known &= has_same_indexes;

    /* Until this group has taken the slots of a move, clients are sent to its source. Otherwise the
     * new map decides for this group's own slots, and for those whose owner it changes. The rest
     * keep their hint, which may be newer than the map. */
    const struct slot_move *move = &next->map.move;
    for (unsigned slot = 0; slot < SLOT_COUNT; slot++) {
        if (move->phase == SLOT_IMPORTING && slot_set_has(&next->moving, slot))
            shards->mu.owners[slot] = (uint8_t)move->from;
        else if (!has_same_indexes || old->map.owners[slot] != next->map.owners[slot] ||
                 slot_set_has(&next->own, slot))
            shards->mu.owners[slot] = next->map.owners[slot];
    }
}

/* Brings mu.placement up to date with the map in the store. VARVE_NOT_FOUND: there is no map,
 * because the store is not open yet, or is not sharded. */
static enum varve_status follow_map_locked(struct shards *shards) REQUIRES(shards->mu.lock)
{
    assert(mutex_is_held(&shards->mu.lock));
    struct varve_db *db = atomic_load(&shards->db);
    struct placement *old = shards->mu.placement, *next = NULL;
    if (db == NULL || placement_revision(old) == varve_metadata_revision(db))
        return old != NULL ? VARVE_OK : VARVE_NOT_FOUND;

    RETURN_UNLESS_OK(placement_follow(&shards->placements, db, &next));
    update_hints_locked(shards, old, next);
    shards->mu.placement = next;
    placement_unref(old);
    return VARVE_OK;
}

/* Records which slots the group `name` claims for itself in its own map, `their_map`. That is NULL
 * if the group has not responded; its claim is then unknown. */
static void record_claims(struct shards *shards, const char *name, const struct slot_map *their_map)
{
    mutex_lock(&shards->mu.lock);
    const struct placement *placement = shards->mu.placement;
    const int index = slot_map_find(&placement->map, varve_slice_str(name)); /* -1: not listed */
    if (index >= 0)
        shards->mu.claims.of[index].is_known = false;
    if (index >= 0 && their_map != NULL) {
        struct claim *claim = &shards->mu.claims.of[index];
        claim_set(claim, their_map, slot_map_find(their_map, varve_slice_str(name)));

        /* Send clients to that group for the slots that it serves, unless this one does too. */
        for (unsigned slot = 0; slot < SLOT_COUNT; slot++) {
            if (slot_set_has(&claim->slots, slot) && !slot_set_has(&their_map->unconfirmed, slot) &&
                !slot_set_has(&placement->own, slot))
                shards->mu.owners[slot] = (uint8_t)index;
        }
        shards->mu.is_moving[index] = their_map->move.phase != SLOT_NO_MOVE;
    }
    mutex_unlock(&shards->mu.lock);
}

/* Copies a group with its healthy nodes first, and returns their number. */
static unsigned copy_group_locked(const struct shards *shards, unsigned index,
                                  struct slot_group *ret_group) REQUIRES(shards->mu.lock)
{
    const struct slot_group *group = &shards->mu.placement->map.groups[index];
    const uint32_t down = shards->mu.down[index];
    const unsigned healthy_count = group->node_count - (unsigned)__builtin_popcount(down);
    *ret_group = *group;
    for (unsigned i = 0, next_healthy = 0, next_down = healthy_count; i < group->node_count; i++) {
        if ((down >> i & 1) != 0)
            ret_group->nodes[next_down++] = group->nodes[i];
        else
            ret_group->nodes[next_healthy++] = group->nodes[i];
    }
    return healthy_count;
}

enum varve_status shards_locate(struct shards *shards, unsigned slot, struct shard *ret_shard)
{
    mutex_lock(&shards->mu.lock);
    enum varve_status status = follow_map_locked(shards);
    const struct placement *placement = shards->mu.placement;
    if (status == VARVE_OK && shards->mu.owners[slot] == placement->self &&
        slot_set_has(&placement->map.unconfirmed, slot))
        status = status_raise(VARVE_BUSY);
    if (status == VARVE_OK)
        ret_shard->healthy_count =
            copy_group_locked(shards, shards->mu.owners[slot], &ret_shard->group);
    mutex_unlock(&shards->mu.lock);
    return status;
}

enum varve_status shards_find(struct shards *shards, struct varve_slice name,
                              struct shard *ret_shard)
{
    mutex_lock(&shards->mu.lock);
    enum varve_status status = follow_map_locked(shards);
    if (status == VARVE_OK) {
        const int index = slot_map_find(&shards->mu.placement->map, name);
        if (index < 0)
            status = VARVE_NOT_FOUND;
        else
            ret_shard->healthy_count =
                copy_group_locked(shards, (unsigned)index, &ret_shard->group);
    }
    mutex_unlock(&shards->mu.lock);
    return status;
}

static bool is_group_down_locked(const struct shards *shards, unsigned index)
    REQUIRES(shards->mu.lock)
{
    return (unsigned)__builtin_popcount(shards->mu.down[index]) ==
           shards->mu.placement->map.groups[index].node_count;
}

enum varve_status shards_list_owners(struct shards *shards, struct shard_names *ret_owners)
{
    *ret_owners = (struct shard_names){0};
    mutex_lock(&shards->mu.lock);
    const enum varve_status status = follow_map_locked(shards);
    const struct placement *placement = shards->mu.placement;
    for (unsigned i = 0; status == VARVE_OK && i < placement->map.group_count; i++) {
        if (memchr(shards->mu.owners, (int)i, SLOT_COUNT) == NULL)
            continue; /* the group has no slot */

        /* Whether another group takes part in a move is known only from its monitor. */
        const char *name = placement->map.groups[i].name;
        const bool is_moving = (int)i == placement->self ? placement->map.move.phase != SLOT_NO_MOVE
                                                         : shards->mu.is_moving[i];
        memcpy(ret_owners->names[ret_owners->count++], name, SLOT_NAME_BYTES);
        if (is_moving)
            memcpy(ret_owners->moving, name, SLOT_NAME_BYTES);
        if (is_group_down_locked(shards, i))
            memcpy(ret_owners->down, name, SLOT_NAME_BYTES);
    }
    mutex_unlock(&shards->mu.lock);
    return status;
}

enum varve_status shards_read_overview(struct shards *shards, struct shards_overview *ret_overview)
{
    struct slot_map *map = &ret_overview->map;
    mutex_lock(&shards->mu.lock);
    const enum varve_status status = follow_map_locked(shards);
    if (status == VARVE_OK) {
        ret_overview->revision = placement_revision(shards->mu.placement);
        map->group_count = shards->mu.placement->map.group_count;
        map->move = shards->mu.placement->map.move;
        memcpy(map->owners, shards->mu.owners, sizeof map->owners);
        for (unsigned i = 0; i < map->group_count; i++)
            ret_overview->healthy_counts[i] = copy_group_locked(shards, i, &map->groups[i]);
    }
    mutex_unlock(&shards->mu.lock);
    return status;
}

unsigned shards_describe_dispute(struct shards *shards, char ret_text[SHARDS_DISPUTE_BYTES])
{
    unsigned count = 0;
    mutex_lock(&shards->mu.lock);
    if (follow_map_locked(shards) == VARVE_OK)
        count = claims_describe(&shards->mu.claims, shards->mu.placement, ret_text,
                                SHARDS_DISPUTE_BYTES);
    mutex_unlock(&shards->mu.lock);
    return count;
}

void shards_count_redirect(struct shards *shards)
{
    atomic_fetch_add_explicit(&shards->redirects, 1, memory_order_relaxed);
}

void shards_count_forward(struct shards *shards)
{
    atomic_fetch_add_explicit(&shards->forwards, 1, memory_order_relaxed);
}

void shards_stats_read(struct shards *shards, struct cluster_stats *stats)
{
    stats->redirects = atomic_load(&shards->redirects);
    stats->forwards = atomic_load(&shards->forwards);
    stats->holds = atomic_load(&shards->holds);
    stats->slots_disputed = shards_describe_dispute(shards, (char[SHARDS_DISPUTE_BYTES]){0});
    mutex_lock(&shards->mu.lock);
    if (follow_map_locked(shards) == VARVE_OK) {
        const struct placement *placement = shards->mu.placement;
        stats->groups = placement->map.group_count;
        stats->slots = slot_set_count(&placement->own);
        stats->slots_moving = slot_set_count(&placement->moving);
        for (unsigned i = 0; i < placement->map.group_count; i++) {
            if (is_group_down_locked(shards, i))
                stats->groups_down++;
        }
    }
    mutex_unlock(&shards->mu.lock);
}

/* Monitors */

static void close_clients(struct monitor *monitor)
{
    for (size_t i = 0; i < SLOT_NODES_MAX; i++) {
        varve_client_close(monitor->clients[i]);
        monitor->clients[i] = NULL;
    }
}

/* Sends GET `path` to a node of the monitored group, and connects first if necessary. On success
 * the body is in the node's client. A failure is described in monitor->failure. */
static enum varve_status http_get(struct monitor *monitor, unsigned node, const char *path,
                                  uint32_t wait_ms)
{
    struct varve_client **client = &monitor->clients[node];

    /* Name the group that is meant, and this node. So a node that has lost its map learns of it. A
     * group without slots must not stop that node's writes, because it may have been removed. */
    const struct cluster_options *own = &monitor->shards->options;
    char group[32 + SLOT_NAME_BYTES], peer[32 + PLACEMENT_PEER_BYTES];
    snprintf(group, sizeof group, "X-Varve-Group: %s", monitor->group.name);
    snprintf(peer, sizeof peer, "X-Varve-Peer: %.32s/%.32s", own->name, own->node_name);
    const bool has_slots =
        monitor->placement->has_unconfirmed || slot_set_count(&monitor->placement->own) > 0;
    struct http_request request = {
        .method = "GET",
        .wait_ms = wait_ms,
        .headers = {"Accept: application/json", group, has_slots ? peer : NULL}};
    if (*client == NULL)
        RETURN_UNLESS_OK(group_node_connect(&monitor->shards->node, monitor->group.nodes[node].url,
                                            ROUND_MS, client, &monitor->failure));

    const enum varve_status status = request_send(*client, &request, "%s", path);
    if (status == VARVE_OK)
        return VARVE_OK;

    /* Close the client, so that the next request reads the token's file again. */
    (void)error_set(&monitor->failure, status, "%s", varve_client_failure(*client)->text);
    varve_client_close(*client);
    *client = NULL;
    return status;
}

/* Sets or clears a node's bit in mu.down, unless the group's addresses have changed meanwhile. */
static void record_health(struct monitor *monitor, unsigned node, bool is_healthy)
{
    struct shards *shards = monitor->shards;
    const uint32_t is_down = !is_healthy;
    mutex_lock(&shards->mu.lock);
    uint32_t *down = &shards->mu.down[monitor->index];
    if (is_same_group(&monitor->group, &shards->mu.placement->map.groups[monitor->index]))
        *down = (*down & ~(1u << node)) | is_down << node;
    mutex_unlock(&shards->mu.lock);
}

/* Returns whether a change of this group's map has failed for a normal reason: somebody else has
 * changed the map first, the group has no quorum at present, or the node is stopping. A later round
 * tries again if that is still needed. */
static bool is_passing_failure(enum varve_status status)
{
    return status == VARVE_MOVED || status == VARVE_NO_QUORUM || status == VARVE_CANCELLED;
}

/* Writes `listed` into this group's map as the monitored group's addresses, if they differ. That
 * map was read before `listed` was, so this never replaces addresses that are newer. */
static void update_addresses(struct monitor *monitor, const struct slot_group *listed)
{
    const struct log *log = &monitor->shards->options.log;
    if (is_same_group(listed, &monitor->group))
        return;
    monitor->next_map = monitor->placement->map;
    monitor->next_map.groups[monitor->index] = *listed;
    const enum varve_status status =
        group_node_commit(&monitor->shards->node, monitor->placement, &monitor->next_map, NULL);

    if (status == VARVE_OK)
        log_write(log, VARVE_LOG_INFO, "updated the addresses of group %s in the map",
                  listed->name);
    else if (!is_passing_failure(status) && status != monitor->address_status)
        log_write(log, VARVE_LOG_WARNING, "cannot update the addresses of group %s in the map: %s",
                  listed->name, status_reason(status));
    monitor->address_status = status;
}

static bool lists_node(const struct slot_group *listed, const struct slot_node *node)
{
    for (unsigned i = 0; i < listed->node_count; i++) {
        if (strcmp(listed->nodes[i].url, node->url) == 0)
            return true;
    }
    return false;
}

/* Copies the addresses that the monitored group lists for itself. If those lack a healthy node,
 * they may be from a restored copy that runs at the address of a lost one. So such a node is asked
 * for the next map, and is believed if it does not list itself either. */
static void copy_addresses(struct monitor *monitor, const struct slot_group *listed)
{
    const struct slot_node *known = monitor->group.nodes;
    mutex_lock(&monitor->shards->mu.lock);
    const uint32_t down = monitor->shards->mu.down[monitor->index];
    mutex_unlock(&monitor->shards->mu.lock);

    const bool lists_itself = lists_node(listed, &known[monitor->map_node]);
    for (unsigned i = 0; lists_itself && i < monitor->group.node_count; i++) {
        if ((down >> i & 1) == 0 && !lists_node(listed, &known[i])) {
            monitor->map_node = i;
            return;
        }
    }
    update_addresses(monitor, listed);
}

/* Writes the addresses of this group's members into its own map, from where the others copy
 * them. */
static void publish_own_addresses(struct monitor *monitor)
{
    struct slot_group members;
    if (cluster_state(monitor->shards->cluster) == CLUSTER_READY &&
        group_node_list_members(&monitor->shards->node, &members))
        update_addresses(monitor, &members);
}

/* Commits the next phase of this group's move to its map:
 * - SLOT_IMPORTING: takes the slots, which the source must have given.
 * - SLOT_FROZEN: thaws the slots, so that they accept writes again.
 * - SLOT_COPYING: aborts the move. */
static void advance_move(struct monitor *monitor)
{
    const struct log *log = &monitor->shards->options.log;
    const struct slot_move *move = &monitor->placement->map.move;
    assert(move->phase != SLOT_NO_MOVE && move->phase != SLOT_GIVEN);

    struct slot_map *next = &monitor->next_map;
    *next = monitor->placement->map;
    next->move.phase = move->phase == SLOT_FROZEN ? SLOT_COPYING : SLOT_NO_MOVE;
    if (move->phase == SLOT_IMPORTING)
        slot_map_give(next);
    const enum varve_status status =
        group_node_commit(&monitor->shards->node, monitor->placement, next, NULL);

    if (is_passing_failure(status))
        return;
    if (status != VARVE_OK)
        log_write(log, VARVE_LOG_WARNING, "cannot change the map yet: %s", status_reason(status));
    else if (move->phase == SLOT_IMPORTING)
        log_write(log, VARVE_LOG_INFO, "took over slots %u-%u from group %s", move->first,
                  move->last, next->groups[move->from].name);
    else if (move->phase == SLOT_FROZEN)
        log_write(log, VARVE_LOG_WARNING, "thawed slots %u-%u, which had been frozen for %u s",
                  move->first, move->last, SHARDS_THAW_MS / 1000);
    else
        log_write(log, VARVE_LOG_WARNING,
                  "aborted the move of slots %u-%u because group %s does not know about it",
                  move->first, move->last, next->groups[move->to].name);
}

/* Runs advance_move once this group's map has stayed the same for SHARDS_THAW_MS, counted from the
 * first call with that map. Call it repeatedly while the move may be stuck. */
static void advance_if_stalled(struct monitor *monitor)
{
    if (monitor->stalled_revision != placement_revision(monitor->placement)) {
        monitor->stalled_revision = placement_revision(monitor->placement);
        monitor->stalled_ms = monotonic_ms();
    }
    if (monotonic_ms() >= monitor->stalled_ms + SHARDS_THAW_MS)
        advance_move(monitor);
}

/* True if this group is importing slots from the monitored group. */
static bool watches_move_source(const struct monitor *monitor)
{
    const struct slot_move *move = &monitor->placement->map.move;
    return move->phase == SLOT_IMPORTING && move->from == monitor->index;
}

/* Reads the monitored group's map into `their_map`, from the node that responded last or else from
 * one of the others. Returns false if none sends it, and logs that once until the next success. */
static bool read_their_map(struct monitor *monitor)
{
    const atomic_bool *stop_requested = &monitor->shards->stop_requested;
    for (unsigned i = 0; i < monitor->group.node_count && !atomic_load(stop_requested); i++) {
        enum varve_status status =
            http_get(monitor, monitor->map_node, "/cluster/slots", MAP_WAIT_MS);
        if (status == VARVE_OK)
            status = slot_map_parse(request_response_body(monitor->clients[monitor->map_node]),
                                    &monitor->their_map, &monitor->failure);
        if (status == VARVE_OK) {
            monitor->has_warned = false;
            return true;
        }

        /* Mark the node as down now. If the group hangs, its health check comes only much later. */
        if (status == VARVE_UNREACHABLE)
            record_health(monitor, monitor->map_node, /* is_healthy */ false);
        monitor->map_node = (monitor->map_node + 1) % monitor->group.node_count;
    }
    if (!monitor->has_warned && !atomic_load(stop_requested))
        log_write(&monitor->shards->options.log, VARVE_LOG_WARNING,
                  "cannot get the map of group %s: %s", monitor->group.name, monitor->failure.text);
    monitor->has_warned = true;
    return false;
}

/* Reads the monitored group's map, records which slots it claims, and copies its addresses. If that
 * group is the target of this group's move and does not know of it, aborts the move after a while.
 * Returns false if the map cannot be read. */
static bool poll_map(struct monitor *monitor)
{
    monitor->map_ms = monotonic_ms();
    const bool is_read = read_their_map(monitor);
    record_claims(monitor->shards, monitor->group.name, is_read ? &monitor->their_map : NULL);
    if (!is_read)
        return false;

    /* The target lacks the move if `varve cluster move` has reached only this group, or if the
     * target was restored from a backup. Then no node would ever finish the move. */
    const struct slot_move *own = &monitor->placement->map.move;
    if (own->phase == SLOT_COPYING && own->to == monitor->index &&
        strcmp(monitor->their_map.move.id, own->id) != 0)
        advance_if_stalled(monitor);

    const int index = slot_map_find(&monitor->their_map, varve_slice_str(monitor->group.name));
    if (index >= 0)
        copy_addresses(monitor, &monitor->their_map.groups[index]);
    return true;
}

/* Acts on the map that the source of this group's import has sent for the poll number `poll`. Takes
 * the slots if the source has given them. Otherwise releases the requests that were held for this
 * poll, so that their clients can be sent to the source. */
static void finish_source_poll(struct monitor *monitor, uint64_t poll)
{
    assert(watches_move_source(monitor));
    struct shards *shards = monitor->shards;
    const struct slot_move *theirs = &monitor->their_map.move;
    if (strcmp(theirs->id, monitor->placement->map.move.id) != 0) {
        /* The source may have ended the move because another node of this group has taken the
         * slots. After a read barrier this node's map shows that. */
        struct cluster_request barrier = {0};
        if (cluster_submit_and_wait(shards->cluster, &barrier) != VARVE_OK)
            return;
    } else if (theirs->phase == SLOT_GIVEN) {
        advance_move(monitor);
        return;
    }

    mutex_lock(&shards->mu.lock);
    shards->mu.poll_done = max_u64(shards->mu.poll_done, poll);
    cond_signal(&shards->mu.supervisor_wake);
    mutex_unlock(&shards->mu.lock);
}

/* Polls the source of this group's import, which is the monitored group: every IMPORT_ROUND_MS, and
 * at once if a held request waits for that. Returns false if no poll is due. */
static bool poll_source_if_due(struct monitor *monitor, uint64_t now_ms)
{
    struct shards *shards = monitor->shards;
    uint64_t poll = 0; /* polls are numbered from 1 */
    mutex_lock(&shards->mu.lock);
    if (now_ms >= monitor->map_ms + IMPORT_ROUND_MS ||
        shards->mu.poll_wanted > shards->mu.poll_begun)
        poll = ++shards->mu.poll_begun;
    mutex_unlock(&shards->mu.lock);
    if (poll == 0)
        return false;

    if (poll_map(monitor))
        finish_source_poll(monitor, poll);
    return true;
}

/* Checks the health of the monitored group's next node. A round over all its nodes begins at most
 * every ROUND_MS. Returns false if no check is due. */
static bool check_health_if_due(struct monitor *monitor, uint64_t now_ms)
{
    const unsigned node = monitor->health_node;
    if (node == 0) {
        if (now_ms < monitor->health_ms + ROUND_MS)
            return false;
        monitor->health_ms = now_ms;
    }
    const bool is_healthy = http_get(monitor, node, "/health/ready", ROUND_MS) == VARVE_OK;
    record_health(monitor, node, is_healthy);
    monitor->health_node = (node + 1) % monitor->group.node_count;
    return true;
}

/* Does the work that is due for the monitored group. It checks the health of at most one node, so
 * that slow nodes do not delay the next poll of the map. Returns false if it has sent no
 * request. */
static bool monitor_step(struct monitor *monitor)
{
    const uint64_t now_ms = monotonic_ms();
    bool has_polled = false;
    if (monitor->placement->self == (int)monitor->index) {
        /* This group's own map needs no poll. But if the driver of a move has died while the slots
         * are frozen, they must be thawed, or writes to them would keep failing. */
        if (monitor->placement->map.move.phase == SLOT_FROZEN)
            advance_if_stalled(monitor);
        if (now_ms >= monitor->map_ms + ROUND_MS) {
            monitor->map_ms = now_ms;
            publish_own_addresses(monitor);
        }
    } else if (watches_move_source(monitor)) {
        has_polled = poll_source_if_due(monitor, now_ms);
    } else if (now_ms >= monitor->map_ms + ROUND_MS) {
        (void)poll_map(monitor);
        has_polled = true;
    }

    const bool has_checked = check_health_if_due(monitor, now_ms);
    return has_polled || has_checked;
}

/* Brings the monitor up to date with this group's map. Returns false if that cannot be read, or has
 * no group at the monitor's index. */
static bool monitor_follow_map(struct monitor *monitor)
{
    struct shards *shards = monitor->shards;
    const enum varve_status status =
        placement_follow(&shards->placements, atomic_load(&shards->db), &monitor->placement);
    if (status != VARVE_OK || monitor->index >= monitor->placement->map.group_count)
        return false;

    /* If the name or the addresses have changed, begin again with new connections. */
    const struct slot_group *listed = &monitor->placement->map.groups[monitor->index];
    if (!is_same_group(&monitor->group, listed)) {
        close_clients(monitor);
        monitor->group = *listed;
        monitor->health_node = monitor->map_node = 0;
    }
    return true;
}

/* The thread of a monitor: watches one group of the map until the node stops. */
static void *monitor_main(void *context)
{
    struct monitor *monitor = context;
    struct shards *shards = monitor->shards;
    while (!atomic_load(&shards->stop_requested)) {
        const bool has_group = monitor_follow_map(monitor);
        if (has_group && monitor_step(monitor))
            continue;

        /* Nothing was due. Sleep, unless a held request has asked for a poll meanwhile. */
        mutex_lock(&shards->mu.lock);
        const bool is_poll_wanted = has_group && watches_move_source(monitor) &&
                                    shards->mu.poll_wanted > shards->mu.poll_begun;
        if (!is_poll_wanted && !atomic_load(&shards->stop_requested))
            (void)cond_wait_for(&shards->mu.monitors_wake, &shards->mu.lock, TICK_MS);
        mutex_unlock(&shards->mu.lock);
    }
    close_clients(monitor);
    placement_unref(monitor->placement);
    return NULL;
}

/* The supervisor */

void shards_hold(struct shards *shards, struct routing *routing,
                 struct varve_write_request *request)
{
    /* A request may be held several times. Its deadline counts from the first. */
    if (routing->until_ms == 0) {
        routing->until_ms = monotonic_ms() + shards->options.timeout_ms;
        atomic_fetch_add_explicit(&shards->holds, 1, memory_order_relaxed);
    }
    request->status = VARVE_OK;
    request->next = NULL;
    mutex_lock(&shards->mu.lock);
    const bool stop_requested = atomic_load(&shards->stop_requested);
    routing->is_overdue = stop_requested;
    routing->held_request = request;
    routing->awaited_poll = UINT64_MAX;

    /* The slot is being moved to this group. If its old owner, the source, has given it up already,
     * a redirect there would only come back. So wait for the next poll of the source's slot map
     * that begins after this request, and ask for one. Polls are numbered. */
    if (routing->refusal == REFUSAL_WRONG_GROUP) {
        shards->mu.poll_wanted = shards->mu.poll_begun + 1;
        routing->awaited_poll = shards->mu.poll_wanted;
        cond_broadcast(&shards->mu.monitors_wake);
    }

    if (!stop_requested) {
        if (shards->mu.held == NULL) /* the supervisor ticks faster while requests are held */
            cond_signal(&shards->mu.supervisor_wake);
        routing->next_held = shards->mu.held;
        shards->mu.held = routing;
    }
    mutex_unlock(&shards->mu.lock);

    /* The supervisor may have exited, so nobody else would deliver the request. */
    if (stop_requested)
        request->receiver->deliver(request->receiver, request);
}

/* Removes from mu.held the requests whose wait is over, and returns them as a list, oldest first.
 * The wait ends when the move's source has been polled, the deadline has passed, or the map has
 * changed. */
static struct varve_write_request *unlink_released_locked(struct shards *shards)
    REQUIRES(shards->mu.lock)
{
    assert(mutex_is_held(&shards->mu.lock));
    const uint64_t now_ms = monotonic_ms();
    const uint64_t revision = varve_metadata_revision(atomic_load(&shards->db));
    struct varve_write_request *released = NULL;
    for (struct routing **link = &shards->mu.held; *link != NULL;) {
        struct routing *routing = *link;
        routing->has_polled_source = shards->mu.poll_done >= routing->awaited_poll;
        routing->is_overdue = now_ms >= routing->until_ms || atomic_load(&shards->stop_requested);
        const bool has_map_changed = placement_revision(routing->placement) != revision;
        if (!routing->has_polled_source && !routing->is_overdue && !has_map_changed) {
            link = &routing->next_held;
            continue;
        }
        *link = routing->next_held;
        routing->held_request->next = released;
        released = routing->held_request;
    }
    return released;
}

/* Starts the monitor of the first group that has none yet. */
static enum varve_status start_monitor(struct shards *shards)
{
    struct monitor *monitor = calloc(1, sizeof *monitor);
    if (monitor == NULL)
        return status_raise(VARVE_NO_MEMORY);
    monitor->shards = shards;
    monitor->index = shards->monitor_count;
    const enum varve_status status = thread_start(&monitor->thread, monitor_main, monitor);
    if (status != VARVE_OK) {
        free(monitor);
        return status;
    }
    pthread_setname_np(monitor->thread, "cluster-monitor");
    shards->monitors[shards->monitor_count++] = monitor;
    return VARVE_OK;
}

/* The supervisor's thread: follows the map, releases held requests, and starts the other threads.
 * It runs one more round after the stop, which releases all requests. */
static void *supervisor_main(void *context)
{
    struct shards *shards = context;
    enum varve_status reported = VARVE_OK;
    for (bool stop_requested = false; !stop_requested;) {
        mutex_lock(&shards->mu.lock);
        if (!atomic_load(&shards->stop_requested))
            (void)cond_wait_for(&shards->mu.supervisor_wake, &shards->mu.lock,
                                shards->mu.held != NULL ? HOLD_TICK_MS : TICK_MS);
        stop_requested = atomic_load(&shards->stop_requested);

        /* Take up the newest map, compare it with what the other groups claim, and collect the
         * requests that no longer have to wait for a slot. */
        enum varve_status status = follow_map_locked(shards);
        const unsigned groups = status == VARVE_OK ? shards->mu.placement->map.group_count : 0;
        if (status == VARVE_OK)
            claims_compare(&shards->mu.claims, shards->mu.placement);
        atomic_store(&shards->sees_two_owners,
                     slot_set_count(&shards->mu.claims.found.doubled) > 0);
        struct varve_write_request *released = unlink_released_locked(shards);
        mutex_unlock(&shards->mu.lock);

        /* Deliver those requests without the lock. */
        while (released != NULL) {
            struct varve_write_request *request = released;
            released = request->next;
            request->next = NULL;
            request->receiver->deliver(request->receiver, request);
        }

        /* Start a monitor for each new group, and the mover. Log a lasting failure only once. */
        while (status == VARVE_OK && shards->monitor_count < groups)
            status = start_monitor(shards);
        if (status == VARVE_OK && shards->mover == NULL)
            status = mover_start(&shards->node, &shards->mover);
        if (status_failed(status) && status != reported)
            log_write(&shards->options.log, VARVE_LOG_WARNING, "cannot track the slot map: %s",
                      status_reason(status));
        reported = status;
    }
    return NULL;
}

/* Start and end */

enum varve_status shards_new(struct cluster *cluster, const struct cluster_options *options,
                             struct shards **ret_shards)
{
    struct shards *shards = calloc(1, sizeof *shards);
    if (shards == NULL)
        return status_raise(VARVE_NO_MEMORY);
    shards->cluster = cluster;
    shards->options = *options;
    placements_init(&shards->placements, options->name);
    backup_reports_init(&shards->backups);
    mutex_init(&shards->mu.lock);
    cond_init(&shards->mu.supervisor_wake);
    cond_init(&shards->mu.monitors_wake);
    *ret_shards = shards;
    return VARVE_OK;
}

enum varve_status shards_start(struct shards *shards, struct varve_db *db)
{
    shards->node = (struct group_node){.cluster = shards->cluster,
                                       .options = &shards->options,
                                       .placements = &shards->placements,
                                       .backups = &shards->backups,
                                       .db = db,
                                       .stop_requested = &shards->stop_requested,
                                       .sees_two_owners = &shards->sees_two_owners};
    atomic_store(&shards->db, db);
    const enum varve_status status = thread_start(&shards->supervisor, supervisor_main, shards);
    shards->has_supervisor = status == VARVE_OK;
    if (shards->has_supervisor)
        pthread_setname_np(shards->supervisor, "cluster-shards");
    else
        atomic_store(&shards->stop_requested, true); /* nobody could deliver a held request */
    return status;
}

void shards_join(struct shards *shards)
{
    mutex_lock(&shards->mu.lock);
    atomic_store(&shards->stop_requested, true);
    cond_signal(&shards->mu.supervisor_wake);
    cond_broadcast(&shards->mu.monitors_wake);
    mutex_unlock(&shards->mu.lock);

    /* Join the supervisor first, because it starts the other threads. */
    if (shards->has_supervisor)
        pthread_join(shards->supervisor, NULL);
    shards->has_supervisor = false;
    mover_join(shards->mover);
    shards->mover = NULL;
    while (shards->monitor_count > 0) {
        struct monitor *monitor = shards->monitors[--shards->monitor_count];
        pthread_join(monitor->thread, NULL);
        free(monitor);
    }
}

void shards_free(struct shards *shards) LOCKS_UNCHECKED
{
    if (shards == NULL)
        return;
    placement_unref(shards->mu.placement);
    placements_deinit(&shards->placements);
    backup_reports_deinit(&shards->backups);
    cond_deinit(&shards->mu.monitors_wake);
    cond_deinit(&shards->mu.supervisor_wake);
    mutex_deinit(&shards->mu.lock);
    free(shards);
}

struct placements *shards_placements(struct shards *shards)
{
    return &shards->placements;
}

struct backup_reports *shards_backup_reports(struct shards *shards)
{
    return &shards->backups;
}
