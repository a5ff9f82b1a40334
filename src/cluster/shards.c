/*
 * Each group of the map has a thread, a scout, so a silent group delays no news of another. Each
 * second it gets that group's map and its nodes' health. The scout of a move's source takes the
 * slots once they are given, and the scout of this group thaws them. One more thread, the warden,
 * delivers the held requests and starts the scouts; it never waits for the network.
 */
#include "cluster/shards.h"

#include <stdlib.h>

#include "base/slice.h"
#include "client/request.h"
#include "cluster/grpc.h"

#define ROUND_MS 1000u    /* of a scout, and its time limit for /health */
#define MAP_WAIT_MS 2000u /* a map comes after a barrier */
#define IMPORT_ROUND_MS 200u
#define TICK_MS 100u
#define HOLD_TICK_MS 5u

struct scout {
    struct shards *shards;
    unsigned index; /* of its group in the map */
    pthread_t thread;

    /* These belong to its thread. */
    struct placement *placement;
    struct slot_group group;                      /* the addresses of `clients` */
    struct varve_client *clients[SLOT_NODES_MAX]; /* NULL: not opened, or after a failure */
    unsigned informant;                           /* the node that is asked for the map */
    uint64_t health_ms, map_ms;                   /* when they were last asked for */
    uint64_t frozen_revision, frozen_ms;          /* when it first saw that map */
    bool has_warned;
    struct varve_error failure;
    struct slot_map seen; /* the group's map, and then this group's next one */
};

struct shards {
    struct cluster *cluster;
    struct cluster_options options;
    struct placements placements;
    _Atomic(struct varve_db *) db;
    atomic_bool stops; /* written under the lock */
    _Atomic uint64_t redirects, holds;
    bool has_warden;
    pthread_t warden;
    struct scout *scouts[SLOT_GROUPS_MAX]; /* the warden's, until it has ended */
    unsigned scout_count;

    struct {
        struct mutex lock;
        struct cond warden_wake, scouts_wake;
        struct placement *placement;      /* to which the next two refer */
        uint8_t owners[SLOT_COUNT];       /* its owners, with newer claims */
        uint32_t down[SLOT_GROUPS_MAX];   /* a bit for each node that is not healthy */
        struct varve_write_request *held; /* a list */
        /* Requests for the map of a move's source are numbered. */
        uint64_t ask_wanted, ask_begun, ask_answered;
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
    if (db == NULL || placement_revision(old) == varve_label_revision(db))
        return old != NULL ? VARVE_OK : VARVE_NOT_FOUND;
    const enum varve_status status = placement_follow(&shards->placements, db, &next);
    if (status != VARVE_OK)
        return status;
    bool has_same_names = old != NULL && old->map.group_count <= next->map.group_count;
    for (unsigned i = 0; old != NULL && i < old->map.group_count; i++) {
        has_same_names &= strcmp(old->map.groups[i].name, next->map.groups[i].name) == 0;
        if (!is_same_group(&old->map.groups[i], &next->map.groups[i]))
            shards->mu.down[i] = 0;
    }
    const struct slot_move *move = &next->map.move;
    for (unsigned slot = 0; slot < SLOT_COUNT; slot++) {
        if (move->phase == SLOT_IMPORTING && slot_set_has(&next->moving, slot))
            shards->mu.owners[slot] = (uint8_t)move->from;
        else if (!has_same_names || old->map.owners[slot] != next->map.owners[slot])
            shards->mu.owners[slot] = next->map.owners[slot];
    }
    shards->mu.placement = next;
    placement_unref(old);
    return VARVE_OK;
}

static void note_claims(struct shards *shards, const char *name, const struct slot_map *seen)
{
    mutex_lock(&shards->mu.lock);
    const struct placement *placement = shards->mu.placement;
    const int there = slot_map_find(seen, varve_slice_str(name));
    const int here = slot_map_find(&placement->map, varve_slice_str(name));
    for (unsigned slot = 0; here >= 0 && slot < SLOT_COUNT; slot++) {
        if (seen->owners[slot] == there && !slot_set_has(&placement->own, slot))
            shards->mu.owners[slot] = (uint8_t)here;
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
    const enum varve_status status = follow_locked(shards);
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

enum varve_status shards_survey(struct shards *shards, struct survey *ret_survey)
{
    struct slot_map *map = &ret_survey->map;
    mutex_lock(&shards->mu.lock);
    const enum varve_status status = follow_locked(shards);
    if (status == VARVE_OK) {
        ret_survey->revision = placement_revision(shards->mu.placement);
        map->group_count = shards->mu.placement->map.group_count;
        map->move = shards->mu.placement->map.move;
        memcpy(map->owners, shards->mu.owners, sizeof map->owners);
        for (unsigned i = 0; i < map->group_count; i++)
            ret_survey->healthy_counts[i] = copy_group_locked(shards, i, &map->groups[i]);
    }
    mutex_unlock(&shards->mu.lock);
    return status;
}

void shards_count_redirect(struct shards *shards)
{
    atomic_fetch_add_explicit(&shards->redirects, 1, memory_order_relaxed);
}

void shards_stats_read(struct shards *shards, struct cluster_stats *stats)
{
    stats->redirects = atomic_load(&shards->redirects);
    stats->holds = atomic_load(&shards->holds);
    mutex_lock(&shards->mu.lock);
    if (follow_locked(shards) == VARVE_OK) {
        const struct placement *placement = shards->mu.placement;
        stats->groups = placement->map.group_count;
        stats->slots = slot_set_count(&placement->own);
        stats->slots_moving = slot_set_count(&placement->moving);
        for (unsigned i = 0; i < placement->map.group_count; i++)
            stats->groups_down += (unsigned)__builtin_popcount(shards->mu.down[i]) ==
                                  placement->map.groups[i].node_count;
    }
    mutex_unlock(&shards->mu.lock);
}

/* Scouts */

static void close_clients(struct scout *scout)
{
    for (size_t i = 0; i < SLOT_NODES_MAX; i++) {
        varve_client_close(scout->clients[i]);
        scout->clients[i] = NULL;
    }
}

/* On success the body is in the node's client. The next request after a failure reads the token's
 * file again. */
static enum varve_status get(struct scout *scout, unsigned node, const char *path, uint32_t wait_ms)
{
    const struct cluster_options *own = &scout->shards->options;
    struct varve_client **client = &scout->clients[node];
    struct request request = {.method = "GET",
                              .wait_ms = wait_ms,
                              .stops = &scout->shards->stops,
                              .headers = {"Accept: application/json"}};
    struct varve_client_options options;
    varve_client_options_init(&options);
    options.url = scout->group.nodes[node].url;
    options.ca_file = own->peer_ca_file[0] != '\0' ? own->peer_ca_file : NULL;
    options.token_file = own->peer_token_file[0] != '\0' ? own->peer_token_file : NULL;
    options.timeout_ms = ROUND_MS;
    options.retry = false;
    enum varve_status status =
        *client == NULL ? varve_client_open(&options, client, &scout->failure) : VARVE_OK;
    if (status != VARVE_OK)
        return status;
    (*client)->is_direct = true;
    status = target_begin(*client, path);
    if (status == VARVE_OK)
        status = request_perform(*client, &request);
    if (status == VARVE_OK)
        return status;
    (void)error_set(&scout->failure, status, NULL, STATUS_NO_OFFSET, "%s", (*client)->failure.text);
    varve_client_close(*client);
    *client = NULL;
    return status;
}

static void check_health(struct scout *scout, unsigned node)
{
    struct shards *shards = scout->shards;
    const uint32_t is_down = get(scout, node, "/health", ROUND_MS) != VARVE_OK;
    mutex_lock(&shards->mu.lock);
    uint32_t *down = &shards->mu.down[scout->index];
    if (is_same_group(&scout->group, &shards->mu.placement->map.groups[scout->index]))
        *down = (*down & ~(1u << node)) | is_down << node;
    mutex_unlock(&shards->mu.lock);
}

/* Replaces the scout's placement by the same map without its move. With `takes`, this group gets
 * the slots. If the map has changed meanwhile, nothing happens. */
static void end_move(struct scout *scout, bool takes)
{
    struct shards *shards = scout->shards;
    const struct slot_move *move = &scout->placement->map.move;
    struct slot_map *map = &scout->seen;
    struct varve_write_request write = {0};
    *map = scout->placement->map;
    map->move = (struct slot_move){0};
    if (takes)
        memset(map->owners + move->first, (int)move->to, move->last - move->first + 1);
    enum varve_status status = varve_batch_new(&write.batch);
    if (status == VARVE_OK)
        status = placement_propose(scout->placement, shards->options.name, map, write.batch, NULL);
    if (status == VARVE_OK)
        status = cluster_submit_and_wait(shards->cluster, &write);
    varve_batch_free(write.batch);
    if (status == VARVE_OK && takes)
        log_write(&shards->options.log, VARVE_LOG_INFO, "took the slots %u-%u from group %s",
                  move->first, move->last, map->groups[move->from].name);
    else if (status == VARVE_OK)
        log_write(&shards->options.log, VARVE_LOG_WARNING,
                  "ended the move of the slots %u-%u, which were frozen for %u s", move->first,
                  move->last, SHARDS_THAW_MS / 1000);
    else if (status != VARVE_MOVED && status != VARVE_NO_QUORUM && status != VARVE_CANCELLED)
        log_write(&shards->options.log, VARVE_LOG_WARNING, "cannot end the move yet: %s",
                  status_reason(status));
}

static void thaw_if_due(struct scout *scout)
{
    if (scout->placement->map.move.phase != SLOT_FROZEN)
        return;
    if (scout->frozen_revision != placement_revision(scout->placement)) {
        scout->frozen_revision = placement_revision(scout->placement);
        scout->frozen_ms = grpc_now_ms();
    }
    if (grpc_now_ms() >= scout->frozen_ms + SHARDS_THAW_MS)
        end_move(scout, false);
}

static bool is_at_source(const struct scout *scout, const struct placement *placement)
{
    return placement->map.move.phase == SLOT_IMPORTING && placement->map.move.from == scout->index;
}

/* Reads the group's map into `seen`, from the node that responded last or else from the others. */
static enum varve_status read_map(struct scout *scout)
{
    enum varve_status status = VARVE_OK;
    for (unsigned i = 0; i < scout->group.node_count && !atomic_load(&scout->shards->stops); i++) {
        status = get(scout, scout->informant, "/cluster/slots", MAP_WAIT_MS);
        if (status == VARVE_OK)
            status = slot_map_parse(buf_slice(&scout->clients[scout->informant]->response),
                                    &scout->seen, &scout->failure);
        if (status == VARVE_OK) {
            scout->has_warned = false;
            return status;
        }
        scout->informant = (scout->informant + 1) % scout->group.node_count;
    }
    if (!scout->has_warned && !atomic_load(&scout->shards->stops))
        log_write(&scout->shards->options.log, VARVE_LOG_WARNING,
                  "cannot get the map of group %s: %s", scout->group.name, scout->failure.text);
    scout->has_warned = true;
    return VARVE_UNREACHABLE;
}

/* `ask` is the number of this request, or 0 if the group is not the source of a move. */
static void check_map(struct scout *scout, uint64_t ask)
{
    struct shards *shards = scout->shards;
    const struct slot_move *theirs = &scout->seen.move;
    scout->map_ms = grpc_now_ms();
    if (read_map(scout) != VARVE_OK)
        return;
    note_claims(shards, scout->group.name, &scout->seen);
    if (ask == 0)
        return;
    const bool has_id = strcmp(theirs->id, scout->placement->map.move.id) == 0;
    if (has_id && theirs->phase == SLOT_GIVEN) {
        end_move(scout, true);
        return;
    }
    /* The source may have ended the move because another node has taken the slots. */
    if (!has_id &&
        cluster_submit_and_wait(shards->cluster, &(struct varve_write_request){0}) != VARVE_OK)
        return;
    mutex_lock(&shards->mu.lock);
    if (shards->mu.ask_answered < ask)
        shards->mu.ask_answered = ask;
    cond_signal(&shards->mu.warden_wake);
    mutex_unlock(&shards->mu.lock);
}

/* Does what is most urgent: thawing, the map, or the health of the next node. Returns false if
 * nothing is due. */
static bool scout_step(struct scout *scout, unsigned *node)
{
    struct shards *shards = scout->shards;
    const uint64_t now_ms = grpc_now_ms();
    const bool is_own = scout->placement->self == (int)scout->index;
    const bool is_source = is_at_source(scout, scout->placement);
    bool is_due = !is_own && now_ms >= scout->map_ms + (is_source ? IMPORT_ROUND_MS : ROUND_MS);
    uint64_t ask = 0;
    if (is_own)
        thaw_if_due(scout);
    if (is_source) {
        mutex_lock(&shards->mu.lock);
        is_due |= shards->mu.ask_wanted > shards->mu.ask_begun;
        ask = is_due ? ++shards->mu.ask_begun : 0;
        mutex_unlock(&shards->mu.lock);
    }
    if (is_due)
        check_map(scout, ask);
    if (*node == 0 && now_ms < scout->health_ms + ROUND_MS)
        return is_due;
    scout->health_ms = *node == 0 ? now_ms : scout->health_ms;
    check_health(scout, *node);
    *node = (*node + 1) % scout->group.node_count;
    return true;
}

static void *scout_main(void *context)
{
    struct scout *scout = context;
    struct shards *shards = scout->shards;
    for (unsigned node = 0; !atomic_load(&shards->stops);) {
        const bool has_group = placement_follow(&shards->placements, atomic_load(&shards->db),
                                                &scout->placement) == VARVE_OK &&
                               scout->index < scout->placement->map.group_count;
        if (has_group &&
            !is_same_group(&scout->group, &scout->placement->map.groups[scout->index])) {
            close_clients(scout);
            scout->group = scout->placement->map.groups[scout->index];
            node = scout->informant = 0;
        }
        if (has_group && scout_step(scout, &node))
            continue;
        mutex_lock(&shards->mu.lock);
        const bool is_asked = has_group && is_at_source(scout, scout->placement) &&
                              shards->mu.ask_wanted > shards->mu.ask_begun;
        if (!is_asked && !atomic_load(&shards->stops))
            (void)cond_wait_for(&shards->mu.scouts_wake, &shards->mu.lock, TICK_MS);
        mutex_unlock(&shards->mu.lock);
    }
    close_clients(scout);
    placement_unref(scout->placement);
    return NULL;
}

/* The warden */

void shards_hold(struct shards *shards, struct routing *routing,
                 struct varve_write_request *request)
{
    if (routing->until_ms == 0) {
        routing->until_ms = grpc_now_ms() + shards->options.timeout_ms;
        atomic_fetch_add_explicit(&shards->holds, 1, memory_order_relaxed);
    }
    request->status = VARVE_OK;
    request->next = NULL;
    mutex_lock(&shards->mu.lock);
    const bool stops = routing->is_overdue = atomic_load(&shards->stops);
    *hold_of(request) = (struct hold){routing, UINT64_MAX};
    if (routing->refusal == REFUSAL_WRONG_GROUP) {
        hold_of(request)->ask = shards->mu.ask_wanted = shards->mu.ask_begun + 1;
        cond_broadcast(&shards->mu.scouts_wake);
    }
    if (!stops) {
        if (shards->mu.held == NULL)
            cond_signal(&shards->mu.warden_wake);
        request->next = shards->mu.held;
        shards->mu.held = request;
    }
    mutex_unlock(&shards->mu.lock);
    if (stops)
        request->receiver->deliver(request->receiver, request);
}

/* Returns the held requests that may go on, oldest first. */
static struct varve_write_request *release_locked(struct shards *shards)
{
    const uint64_t now_ms = grpc_now_ms(),
                   revision = varve_label_revision(atomic_load(&shards->db));
    struct varve_write_request *released = NULL;
    for (struct varve_write_request **link = &shards->mu.held, *request;
         (request = *link) != NULL;) {
        struct routing *routing = hold_of(request)->routing;
        routing->has_asked = shards->mu.ask_answered >= hold_of(request)->ask;
        routing->is_overdue = now_ms >= routing->until_ms || atomic_load(&shards->stops);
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

static enum varve_status start_scout(struct shards *shards)
{
    struct scout *scout = calloc(1, sizeof *scout);
    if (scout == NULL)
        return status_raise(VARVE_NO_MEMORY);
    scout->shards = shards;
    scout->index = shards->scout_count;
    const enum varve_status status = thread_start(&scout->thread, scout_main, scout);
    if (status != VARVE_OK) {
        free(scout);
        return status;
    }
    pthread_setname_np(scout->thread, "cluster-scout");
    shards->scouts[shards->scout_count++] = scout;
    return VARVE_OK;
}

static void *warden_main(void *context)
{
    struct shards *shards = context;
    enum varve_status reported = VARVE_OK;
    for (bool stops = false; !stops;) {
        mutex_lock(&shards->mu.lock);
        if (!atomic_load(&shards->stops))
            (void)cond_wait_for(&shards->mu.warden_wake, &shards->mu.lock,
                                shards->mu.held != NULL ? HOLD_TICK_MS : TICK_MS);
        stops = atomic_load(&shards->stops);
        enum varve_status status = follow_locked(shards);
        const unsigned groups = status == VARVE_OK ? shards->mu.placement->map.group_count : 0;
        struct varve_write_request *released = release_locked(shards);
        mutex_unlock(&shards->mu.lock);
        for (struct varve_write_request *request; (request = released) != NULL;) {
            released = request->next;
            request->next = NULL;
            request->receiver->deliver(request->receiver, request);
        }
        while (status == VARVE_OK && shards->scout_count < groups)
            status = start_scout(shards);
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
    cond_init(&shards->mu.warden_wake);
    cond_init(&shards->mu.scouts_wake);
    *ret_shards = shards;
    return VARVE_OK;
}

enum varve_status shards_start(struct shards *shards, struct varve_db *db)
{
    atomic_store(&shards->db, db);
    const enum varve_status status = thread_start(&shards->warden, warden_main, shards);
    shards->has_warden = status == VARVE_OK;
    if (shards->has_warden)
        pthread_setname_np(shards->warden, "cluster-warden");
    else
        atomic_store(&shards->stops, true); /* nobody could deliver a held request */
    return status;
}

void shards_join(struct shards *shards)
{
    mutex_lock(&shards->mu.lock);
    atomic_store(&shards->stops, true);
    cond_signal(&shards->mu.warden_wake);
    cond_broadcast(&shards->mu.scouts_wake);
    mutex_unlock(&shards->mu.lock);
    if (shards->has_warden)
        pthread_join(shards->warden, NULL);
    shards->has_warden = false;
    while (shards->scout_count > 0) {
        pthread_join(shards->scouts[--shards->scout_count]->thread, NULL);
        free(shards->scouts[shards->scout_count]);
    }
}

void shards_free(struct shards *shards)
{
    if (shards == NULL)
        return;
    placement_unref(shards->mu.placement);
    placements_deinit(&shards->placements);
    cond_deinit(&shards->mu.scouts_wake);
    cond_deinit(&shards->mu.warden_wake);
    mutex_deinit(&shards->mu.lock);
    free(shards);
}

struct placements *shards_placements(struct shards *shards)
{
    return &shards->placements;
}
