/*
 * Each group of the map has a thread, a monitor, so a silent group delays no news of another. Each
 * second it gets that group's map and its nodes' health. The monitor of a move's source takes the
 * slots once they are given, the monitor of this group thaws them, and that of the target aborts a
 * move which the target lacks. One more thread, the supervisor, delivers the held requests and
 * starts the monitors and the mover; it never waits for the network.
 */
#include "shards/shards.h"

#include <stdlib.h>

#include "base/slice.h"
#include "client/request.h"
#include "os/sync.h"
#include "shards/claims.h"
#include "shards/mover.h"

#define ROUND_MS 1000u    /* of a monitor, and its time limit for /health/ready */
#define MAP_WAIT_MS 2000u /* a map comes after a barrier */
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
    unsigned informant;                           /* the node that is asked for the map */
    uint64_t health_ms, map_ms;                   /* when they were last asked for */
    uint64_t stalled_revision, stalled_ms; /* when it first saw that map's move stand still */
    bool has_warned;
    struct varve_error failure;
    struct slot_map seen; /* the group's map, and then this group's next one */
};

struct shards {
    struct cluster *cluster;
    struct cluster_options options;
    struct placements placements;
    _Atomic(struct varve_db *) db;
    atomic_bool stop_requested; /* written under the lock */
    atomic_bool sees_two_owners;
    _Atomic uint64_t redirects, forwards, holds;
    bool has_supervisor;
    pthread_t supervisor;
    struct monitor *monitors[SLOT_GROUPS_MAX]; /* the supervisor's, until it has ended */
    unsigned monitor_count;
    struct mover *mover;    /* the same */
    struct group_node node; /* set by shards_start */

    struct {
        struct mutex lock;
        struct cond supervisor_wake, monitors_wake;
        struct placement *placement;     /* to which the next two refer */
        uint8_t owners[SLOT_COUNT];      /* its owners, with newer claims */
        uint32_t down[SLOT_GROUPS_MAX];  /* a bit for each node that is not healthy */
        bool is_moving[SLOT_GROUPS_MAX]; /* the group's own map had a move when it was last read */
        struct claims claims;
        struct varve_write_request *held; /* a list */
        /* Requests for the map of a move's source are numbered. */
        uint64_t ask_wanted, ask_begun, ask_done;
    } mu;
};

/* This module's data in the reserved words of a held request. */
struct hold {
    struct routing *routing;
    uint64_t ask; /* the first one that begins after the request; UINT64_MAX: it needs none */
};
_Static_assert(sizeof(struct hold) <= sizeof(((struct varve_write_request *)0)->reserved),
               "struct hold must fit into a request's reserved words");

static struct hold *hold_of(struct varve_write_request *request)
{
    return (struct hold *)(void *)request->reserved;
}

/* Hints */

static bool is_same_group(const struct slot_group *a, const struct slot_group *b)
{
    return memcmp(a, b, sizeof *a) == 0;
}

/* Moves on to the store's map. Keeps the claims on the slots of which it says nothing new. */
static enum varve_status follow_locked(struct shards *shards)
{
    struct varve_db *db = atomic_load(&shards->db);
    struct placement *old = shards->mu.placement, *next = NULL;
    if (db == NULL || placement_revision(old) == varve_metadata_revision(db))
        return old != NULL ? VARVE_OK : VARVE_NOT_FOUND;
    const enum varve_status status = placement_follow(&shards->placements, db, &next);
    if (status != VARVE_OK)
        return status;

    /* Claims name their groups by index, so they hold only while the indexes do. */
    bool has_same_names = old != NULL && old->map.group_count <= next->map.group_count;
    for (unsigned i = 0; old != NULL && i < old->map.group_count; i++) {
        has_same_names &= strcmp(old->map.groups[i].name, next->map.groups[i].name) == 0;
        if (!is_same_group(&old->map.groups[i], &next->map.groups[i]))
            shards->mu.down[i] = 0;
    }

    for (unsigned i = 0; i < SLOT_GROUPS_MAX; i++)
        shards->mu.claims.of[i].is_known &= has_same_names;

    /* Until this group has taken the slots of a move, clients are sent to its source. */
    const struct slot_move *move = &next->map.move;
    for (unsigned slot = 0; slot < SLOT_COUNT; slot++) {
        if (move->phase == SLOT_IMPORTING && slot_set_has(&next->moving, slot))
            shards->mu.owners[slot] = (uint8_t)move->from;
        else if (!has_same_names || old->map.owners[slot] != next->map.owners[slot] ||
                 slot_set_has(&next->own, slot))
            shards->mu.owners[slot] = next->map.owners[slot];
    }

    shards->mu.placement = next;
    placement_unref(old);
    return VARVE_OK;
}

/* `seen` is NULL if the group has not responded. */
static void note_claims(struct shards *shards, const char *name, const struct slot_map *seen)
{
    mutex_lock(&shards->mu.lock);
    const struct placement *placement = shards->mu.placement;
    const int here = slot_map_find(&placement->map, varve_slice_str(name));
    if (here >= 0)
        shards->mu.claims.of[here].is_known = false;
    if (here >= 0 && seen != NULL) {
        struct claim *claim = &shards->mu.claims.of[here];
        claim_set(claim, seen, slot_map_find(seen, varve_slice_str(name)));
        for (unsigned slot = 0; slot < SLOT_COUNT; slot++) {
            if (slot_set_has(&claim->slots, slot) && !slot_set_has(&seen->unconfirmed, slot) &&
                !slot_set_has(&placement->own, slot))
                shards->mu.owners[slot] = (uint8_t)here;
        }
        shards->mu.is_moving[here] = seen->move.phase != SLOT_NO_MOVE;
    }
    mutex_unlock(&shards->mu.lock);
}

/* Copies a group with its healthy nodes first, and returns their number. */
static unsigned copy_group_locked(const struct shards *shards, unsigned index,
                                  struct slot_group *ret_group)
{
    const struct slot_group *group = &shards->mu.placement->map.groups[index];
    const uint32_t down = shards->mu.down[index];
    const unsigned healthy_count = group->node_count - (unsigned)__builtin_popcount(down);
    *ret_group = *group;
    for (unsigned i = 0, healthy = 0, other = healthy_count; i < group->node_count; i++)
        ret_group->nodes[(down >> i & 1) != 0 ? other++ : healthy++] = group->nodes[i];
    return healthy_count;
}

enum varve_status shards_locate(struct shards *shards, unsigned slot, struct shard *ret_shard)
{
    mutex_lock(&shards->mu.lock);
    enum varve_status status = follow_locked(shards);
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
    enum varve_status status = follow_locked(shards);
    const int index = status == VARVE_OK ? slot_map_find(&shards->mu.placement->map, name) : -1;
    if (index >= 0)
        ret_shard->healthy_count = copy_group_locked(shards, (unsigned)index, &ret_shard->group);
    mutex_unlock(&shards->mu.lock);
    return status == VARVE_OK && index < 0 ? VARVE_NOT_FOUND : status;
}

static bool is_down_locked(const struct shards *shards, unsigned index)
{
    return (unsigned)__builtin_popcount(shards->mu.down[index]) ==
           shards->mu.placement->map.groups[index].node_count;
}

enum varve_status shards_list_owners(struct shards *shards, struct shard_names *ret_owners)
{
    *ret_owners = (struct shard_names){0};
    mutex_lock(&shards->mu.lock);
    const enum varve_status status = follow_locked(shards);
    const struct placement *placement = shards->mu.placement;
    for (unsigned i = 0; status == VARVE_OK && i < placement->map.group_count; i++) {
        if (memchr(shards->mu.owners, (int)i, SLOT_COUNT) == NULL)
            continue;
        const char *name = placement->map.groups[i].name;
        const bool is_moving = (int)i == placement->self ? placement->map.move.phase != SLOT_NO_MOVE
                                                         : shards->mu.is_moving[i];
        memcpy(ret_owners->names[ret_owners->count++], name, SLOT_NAME_BYTES);
        if (is_moving)
            memcpy(ret_owners->moving, name, SLOT_NAME_BYTES);
        if (is_down_locked(shards, i))
            memcpy(ret_owners->down, name, SLOT_NAME_BYTES);
    }
    mutex_unlock(&shards->mu.lock);
    return status;
}

enum varve_status shards_read_overview(struct shards *shards, struct shards_overview *ret_overview)
{
    struct slot_map *map = &ret_overview->map;
    mutex_lock(&shards->mu.lock);
    const enum varve_status status = follow_locked(shards);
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
    if (follow_locked(shards) == VARVE_OK)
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
    if (follow_locked(shards) == VARVE_OK) {
        const struct placement *placement = shards->mu.placement;
        stats->groups = placement->map.group_count;
        stats->slots = slot_set_count(&placement->own);
        stats->slots_moving = slot_set_count(&placement->moving);
        for (unsigned i = 0; i < placement->map.group_count; i++) {
            if (is_down_locked(shards, i))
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

/* On success the body is in the node's client. The next request after a failure reads the token's
 * file again. */
static enum varve_status get(struct monitor *monitor, unsigned node, const char *path,
                             uint32_t wait_ms)
{
    struct varve_client **client = &monitor->clients[node];
    struct request request = {
        .method = "GET", .wait_ms = wait_ms, .headers = {"Accept: application/json"}};
    enum varve_status status = VARVE_OK;
    if (*client == NULL)
        status = group_node_connect(&monitor->shards->node, monitor->group.nodes[node].url,
                                    ROUND_MS, client, &monitor->failure);
    if (status != VARVE_OK)
        return status;
    status = target_begin(*client, path);
    if (status == VARVE_OK)
        status = request_perform(*client, &request);
    if (status == VARVE_OK)
        return status;
    (void)error_set(&monitor->failure, status, "%s", (*client)->failure.text);
    varve_client_close(*client);
    *client = NULL;
    return status;
}

static void note_health(struct monitor *monitor, unsigned node, bool is_healthy)
{
    struct shards *shards = monitor->shards;
    const uint32_t is_down = !is_healthy;
    mutex_lock(&shards->mu.lock);
    uint32_t *down = &shards->mu.down[monitor->index];
    if (is_same_group(&monitor->group, &shards->mu.placement->map.groups[monitor->index]))
        *down = (*down & ~(1u << node)) | is_down << node;
    mutex_unlock(&shards->mu.lock);
}

/* Takes the slots of the move, thaws them, or drops the move. If the map has changed meanwhile,
 * nothing happens. */
static void advance_move(struct monitor *monitor)
{
    const struct log *log = &monitor->shards->options.log;
    const struct slot_move *move = &monitor->placement->map.move;
    struct slot_map *map = &monitor->seen;
    *map = monitor->placement->map;
    map->move.phase = move->phase == SLOT_FROZEN ? SLOT_COPYING : SLOT_NO_MOVE;
    if (move->phase == SLOT_IMPORTING)
        slot_map_give(map);

    const enum varve_status status =
        group_node_commit(&monitor->shards->node, monitor->placement, map, NULL);
    if (status == VARVE_OK && move->phase == SLOT_IMPORTING)
        log_write(log, VARVE_LOG_INFO, "took the slots %u-%u from group %s", move->first,
                  move->last, map->groups[move->from].name);
    else if (status == VARVE_OK && move->phase == SLOT_FROZEN)
        log_write(log, VARVE_LOG_WARNING, "thawed the slots %u-%u, which were frozen for %u s",
                  move->first, move->last, SHARDS_THAW_MS / 1000);
    else if (status == VARVE_OK)
        log_write(log, VARVE_LOG_WARNING,
                  "aborted the move of the slots %u-%u, because group %s does not know of it",
                  move->first, move->last, map->groups[move->to].name);
    else if (status != VARVE_MOVED && status != VARVE_NO_QUORUM && status != VARVE_CANCELLED)
        log_write(log, VARVE_LOG_WARNING, "cannot change the map yet: %s", status_reason(status));
}

/* Call it while nobody else advances the move. It does so if that lasts for SHARDS_THAW_MS. */
static void advance_if_stalled(struct monitor *monitor)
{
    if (monitor->stalled_revision != placement_revision(monitor->placement)) {
        monitor->stalled_revision = placement_revision(monitor->placement);
        monitor->stalled_ms = monotonic_ms();
    }
    if (monotonic_ms() >= monitor->stalled_ms + SHARDS_THAW_MS)
        advance_move(monitor);
}

static bool is_at_source(const struct monitor *monitor, const struct placement *placement)
{
    return placement->map.move.phase == SLOT_IMPORTING &&
           placement->map.move.from == monitor->index;
}

/* Reads the group's map into `seen`, from the node that responded last or else from the others. */
static enum varve_status read_map(struct monitor *monitor)
{
    enum varve_status status = VARVE_OK;
    for (unsigned i = 0;
         i < monitor->group.node_count && !atomic_load(&monitor->shards->stop_requested); i++) {
        status = get(monitor, monitor->informant, "/cluster/slots", MAP_WAIT_MS);
        if (status == VARVE_OK)
            status = slot_map_parse(buf_slice(&monitor->clients[monitor->informant]->response),
                                    &monitor->seen, &monitor->failure);
        if (status == VARVE_OK) {
            monitor->has_warned = false;
            return status;
        }

        /* In a group that hangs, the health checks come round only slowly. */
        if (status == VARVE_UNREACHABLE)
            note_health(monitor, monitor->informant, false);
        monitor->informant = (monitor->informant + 1) % monitor->group.node_count;
    }
    if (!monitor->has_warned && !atomic_load(&monitor->shards->stop_requested))
        log_write(&monitor->shards->options.log, VARVE_LOG_WARNING,
                  "cannot get the map of group %s: %s", monitor->group.name, monitor->failure.text);
    monitor->has_warned = true;
    return VARVE_UNREACHABLE;
}

/* `ask` is the number of this request, or 0 if the group is not the source of a move. */
static void check_map(struct monitor *monitor, uint64_t ask)
{
    struct shards *shards = monitor->shards;
    const struct slot_move *theirs = &monitor->seen.move;
    monitor->map_ms = monotonic_ms();
    const bool is_read = read_map(monitor) == VARVE_OK;
    note_claims(shards, monitor->group.name, is_read ? &monitor->seen : NULL);
    if (!is_read)
        return;

    /* The command has reached only this group, or the target was restored. Nobody drives then. */
    const struct slot_move *own = &monitor->placement->map.move;
    const bool has_id = strcmp(theirs->id, own->id) == 0;
    if (own->phase == SLOT_COPYING && own->to == monitor->index && !has_id)
        advance_if_stalled(monitor);

    if (ask == 0)
        return;
    if (has_id && theirs->phase == SLOT_GIVEN) {
        advance_move(monitor);
        return;
    }
    /* The source may have ended the move because another node has taken the slots. */
    if (!has_id &&
        cluster_submit_and_wait(shards->cluster, &(struct varve_write_request){0}) != VARVE_OK)
        return;
    mutex_lock(&shards->mu.lock);
    if (shards->mu.ask_done < ask)
        shards->mu.ask_done = ask;
    cond_signal(&shards->mu.supervisor_wake);
    mutex_unlock(&shards->mu.lock);
}

/* Does what is most urgent: thawing, the map, or the health of the next node. Returns false if
 * nothing is due. */
static bool monitor_step(struct monitor *monitor, unsigned *node)
{
    struct shards *shards = monitor->shards;
    const uint64_t now_ms = monotonic_ms();
    const bool is_own = monitor->placement->self == (int)monitor->index;
    const bool is_source = is_at_source(monitor, monitor->placement);
    bool is_due = !is_own && now_ms >= monitor->map_ms + (is_source ? IMPORT_ROUND_MS : ROUND_MS);
    uint64_t ask = 0;
    if (is_own && monitor->placement->map.move.phase == SLOT_FROZEN)
        advance_if_stalled(monitor);
    if (is_source) {
        mutex_lock(&shards->mu.lock);
        is_due |= shards->mu.ask_wanted > shards->mu.ask_begun;
        ask = is_due ? ++shards->mu.ask_begun : 0;
        mutex_unlock(&shards->mu.lock);
    }
    if (is_due)
        check_map(monitor, ask);
    if (*node == 0 && now_ms < monitor->health_ms + ROUND_MS)
        return is_due;
    monitor->health_ms = *node == 0 ? now_ms : monitor->health_ms;
    note_health(monitor, *node, get(monitor, *node, "/health/ready", ROUND_MS) == VARVE_OK);
    *node = (*node + 1) % monitor->group.node_count;
    return true;
}

static void *monitor_main(void *context)
{
    struct monitor *monitor = context;
    struct shards *shards = monitor->shards;
    for (unsigned node = 0; !atomic_load(&shards->stop_requested);) {
        const bool has_group = placement_follow(&shards->placements, atomic_load(&shards->db),
                                                &monitor->placement) == VARVE_OK &&
                               monitor->index < monitor->placement->map.group_count;
        if (has_group &&
            !is_same_group(&monitor->group, &monitor->placement->map.groups[monitor->index])) {
            close_clients(monitor);
            monitor->group = monitor->placement->map.groups[monitor->index];
            node = monitor->informant = 0;
        }

        if (has_group && monitor_step(monitor, &node))
            continue;

        mutex_lock(&shards->mu.lock);
        const bool is_asked = has_group && is_at_source(monitor, monitor->placement) &&
                              shards->mu.ask_wanted > shards->mu.ask_begun;
        if (!is_asked && !atomic_load(&shards->stop_requested))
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
    if (routing->until_ms == 0) {
        routing->until_ms = monotonic_ms() + shards->options.timeout_ms;
        atomic_fetch_add_explicit(&shards->holds, 1, memory_order_relaxed);
    }
    request->status = VARVE_OK;
    request->next = NULL;
    mutex_lock(&shards->mu.lock);
    const bool stop_requested = atomic_load(&shards->stop_requested);
    routing->is_overdue = stop_requested;
    *hold_of(request) = (struct hold){routing, UINT64_MAX};

    /* For an incoming slot, only a question that the source gets after this request counts. */
    if (routing->refusal == REFUSAL_WRONG_GROUP) {
        hold_of(request)->ask = shards->mu.ask_wanted = shards->mu.ask_begun + 1;
        cond_broadcast(&shards->mu.monitors_wake);
    }

    if (!stop_requested) {
        if (shards->mu.held == NULL)
            cond_signal(&shards->mu.supervisor_wake);
        request->next = shards->mu.held;
        shards->mu.held = request;
    }
    mutex_unlock(&shards->mu.lock);
    if (stop_requested)
        request->receiver->deliver(request->receiver, request);
}

/* Returns the held requests that may continue, oldest first. */
static struct varve_write_request *release_locked(struct shards *shards)
{
    const uint64_t now_ms = monotonic_ms(),
                   revision = varve_metadata_revision(atomic_load(&shards->db));
    struct varve_write_request *released = NULL;
    for (struct varve_write_request **link = &shards->mu.held; *link != NULL;) {
        struct varve_write_request *request = *link;
        struct routing *routing = hold_of(request)->routing;
        routing->has_asked = shards->mu.ask_done >= hold_of(request)->ask;
        routing->is_overdue = now_ms >= routing->until_ms || atomic_load(&shards->stop_requested);
        if (!routing->has_asked && !routing->is_overdue &&
            placement_revision(routing->placement) == revision) {
            link = &request->next;
            continue;
        }
        *link = request->next;
        request->next = released;
        released = request;
    }
    return released;
}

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
        enum varve_status status = follow_locked(shards);
        const unsigned groups = status == VARVE_OK ? shards->mu.placement->map.group_count : 0;
        if (status == VARVE_OK)
            claims_compare(&shards->mu.claims, shards->mu.placement);
        atomic_store(&shards->sees_two_owners,
                     slot_set_count(&shards->mu.claims.found.doubled) > 0);
        struct varve_write_request *released = release_locked(shards);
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
            log_write(&shards->options.log, VARVE_LOG_WARNING, "cannot follow the map of slots: %s",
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
    mutex_init(&shards->mu.lock);
    cond_init(&shards->mu.supervisor_wake);
    cond_init(&shards->mu.monitors_wake);
    *ret_shards = shards;
    return VARVE_OK;
}

enum varve_status shards_start(struct shards *shards, struct varve_db *db)
{
    shards->node = (struct group_node){shards->cluster,         &shards->options,
                                       &shards->placements,     db,
                                       &shards->stop_requested, &shards->sees_two_owners};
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
    if (shards->has_supervisor)
        pthread_join(shards->supervisor, NULL);
    shards->has_supervisor = false;
    mover_join(shards->mover);
    shards->mover = NULL;
    while (shards->monitor_count > 0) {
        pthread_join(shards->monitors[--shards->monitor_count]->thread, NULL);
        free(shards->monitors[shards->monitor_count]);
    }
}

void shards_free(struct shards *shards)
{
    if (shards == NULL)
        return;
    placement_unref(shards->mu.placement);
    placements_deinit(&shards->placements);
    cond_deinit(&shards->mu.monitors_wake);
    cond_deinit(&shards->mu.supervisor_wake);
    mutex_deinit(&shards->mu.lock);
    free(shards);
}

struct placements *shards_placements(struct shards *shards)
{
    return &shards->placements;
}
