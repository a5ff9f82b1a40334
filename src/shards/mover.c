/*
 * `varve cluster move` has written the move into both maps. The receiver's driver then
 *
 * 1. takes over: it rewrites the source's map and its own, which fences all earlier attempts;
 * 2. deletes the copies that the saved position does not account for;
 * 3. copies pages and changes in turns, and saves its position now and then;
 * 4. freezes the slots in the source, and copies the last changes;
 * 5. has the source give them away, which is the commit, and takes them.
 *
 * A node of the source then deletes the keys there. Any failure ends the attempt, and the next one
 * begins at 1. So nothing is ever sent twice, and there is no other way to recover.
 */
#include "shards/mover.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/minmax.h"
#include "shards/claims.h"
#include "shards/copier.h"

#define TICK_MS 50u
#define RESOLVE_MS 1000u
#define SAVE_MS 10000u
#define SAVE_BYTES (12u << 20) /* bounds what is copied twice after a failure */
#define SILENT_MS 4000u        /* a node renews its record each second */
#define PATIENCE_MS 30000u     /* with a driver that saves nothing */
#define PAUSE_MS_MIN 100u      /* after a failure; it doubles */
#define PAUSE_MS_MAX 3200u
#define FAILURES_UNTOLD 3u /* in a row, before the map shows a problem */

#define SHORT_ROUND_MS 200u /* the last changes may take so long, while writes wait */
#define LONG_ROUND_MS 1000u /* of changes between two pages */
#define FREEZE_MS_MIN 1000u
#define FREEZE_MS_MAX 8000u /* less than SHARDS_THAW_MS */

struct mover {
    struct group_node node;
    pthread_t thread;
    struct placement *placement; /* the map that it has last read or written */

    /* Whose turn it is */
    uint64_t seen_revision, seen_ms; /* of the last map that has shown a driver at work */
    char seen_driver[SLOT_NAME_BYTES];
    unsigned failures;
    uint64_t resolve_ms; /* when it next looks at disputed slots */

    /* Of an attempt */
    struct varve_client *client;
    struct copier copier;
    uint64_t saved_ms, frozen_ms;
    struct slot_map map; /* the next one of this group */
};

/* This group's map */

static enum varve_status follow_map(struct mover *mover)
{
    return placement_follow(mover->node.placements, mover->node.db, &mover->placement);
}

/* Commits mover->map, with this node as the driver. Later batches are conditional on that map. */
static enum varve_status write_map(struct mover *mover)
{
    uint64_t revision = 0;
    enum varve_status status = copier_flush(&mover->copier);
    if (status != VARVE_OK)
        return status;

    snprintf(mover->map.move.driver, SLOT_NAME_BYTES, "%s", mover->node.options->node_name);
    status = group_node_commit(&mover->node, mover->placement, &mover->map, &revision);
    if (status == VARVE_OK)
        status = follow_map(mover);
    if (status == VARVE_OK && placement_revision(mover->placement) != revision)
        status = VARVE_MOVED;
    if (status != VARVE_OK)
        return request_fail(mover->client, status, "cannot change the map: %s",
                            status_reason(status));

    mover->copier.map_revision = revision;
    mover->saved_ms = monotonic_ms();
    return VARVE_OK;
}

/* Call it after each step. The saves also show the other nodes that the driver is at work. */
static enum varve_status save_if_due(struct mover *mover, bool has_copied)
{
    const struct copier *copier = &mover->copier;
    struct slot_move *move = &mover->map.move;
    if (atomic_load(mover->node.stop_requested))
        return request_fail(mover->client, VARVE_CANCELLED, "the node stops");

    const bool has_news =
        has_copied && (copier->bytes >= move->bytes + SAVE_BYTES || move->problem[0] != '\0');
    if (!has_news && monotonic_ms() < mover->saved_ms + SAVE_MS)
        return VARVE_OK;

    if (has_copied) {
        move->resume = copier->resume;
        move->keys = copier->keys;
        move->bytes = copier->bytes;
    }
    move->problem[0] = '\0';
    const enum varve_status status = write_map(mover);
    if (status == VARVE_OK)
        mover->failures = 0;
    return status;
}

static void forget_position(struct slot_move *move)
{
    move->resume = (struct slot_resume){0};
    move->keys = move->bytes = 0;
}

/* Deletes this group's keys of the moving slots that follow `after`. */
static enum varve_status delete_keys(struct mover *mover, struct varve_slice after)
{
    struct buf last = {0};
    enum varve_status status =
        buf_assign(&last, after) == VARVE_OK ? VARVE_OK : request_no_memory(mover->client);
    while (status == VARVE_OK) {
        status = copier_delete_some(&mover->copier, &last);
        if (status == VARVE_OK)
            status = save_if_due(mover, false);
    }
    buf_deinit(&last);
    return status == VARVE_END ? VARVE_OK : status;
}

static enum varve_status delete_all_and_drop_move(struct mover *mover)
{
    const enum varve_status status = delete_keys(mover, (struct varve_slice){0});
    if (status != VARVE_OK)
        return status;
    mover->map.move.phase = SLOT_NO_MOVE;
    return write_map(mover);
}

/* The other group's map */

static enum varve_status read_partner(struct mover *mover, unsigned index, struct group **ret_group)
{
    const enum varve_status status =
        groups_set(mover->client, &mover->map.groups[index], ret_group);
    return status == VARVE_OK ? group_read(mover->client, *ret_group) : status;
}

static bool has_same_move(const struct mover *mover, const struct group *group)
{
    return group->map->move.phase != SLOT_NO_MOVE &&
           strcmp(group->map->move.id, mover->map.move.id) == 0;
}

/* It is conditional on the source's map as this attempt has last read or written it. */
static enum varve_status set_phase(struct mover *mover, enum slot_phase phase)
{
    struct group *source = mover->copier.source;
    struct slot_move *move = &source->map->move;
    move->phase = phase;
    if (phase == SLOT_GIVEN)
        slot_map_give(source->map);
    return group_write(mover->client, source);
}

/* Copying */

static enum varve_status copy_some_changes(struct mover *mover)
{
    const enum varve_status status = copier_copy_changes(&mover->copier);
    return status == VARVE_OK ? save_if_due(mover, true) : status;
}

/* Copies all changes, and returns with the slots frozen. If that takes long, the writes that wait
 * are let through now and then. So writers are slowed down as far as needed, but get no errors. */
static enum varve_status freeze_and_catch_up(struct mover *mover)
{
    const struct copier *copier = &mover->copier;
    for (uint64_t limit_ms = FREEZE_MS_MIN;; limit_ms = min_u64(limit_ms * 5 / 4, FREEZE_MS_MAX)) {
        mover->frozen_ms = monotonic_ms();
        enum varve_status status = set_phase(mover, SLOT_FROZEN);
        const uint64_t frozen = copier->source->map_revision;
        while (status == VARVE_OK && copier->position < frozen &&
               monotonic_ms() < mover->frozen_ms + limit_ms)
            status = copy_some_changes(mover);
        if (status != VARVE_OK || copier->position >= frozen)
            return status;

        status = set_phase(mover, SLOT_COPYING);
        if (status == VARVE_OK)
            status = copy_some_changes(mover);
        if (status != VARVE_OK)
            return status;
    }
}

/* A round copies the changes up to a revision. Meanwhile the writers make those of the next one. */
struct rounds {
    uint64_t last_ms; /* what the last one took */
    bool are_shrinking;
};

static enum varve_status copy_round(struct mover *mover, uint64_t revision, struct rounds *rounds)
{
    const uint64_t begun_ms = monotonic_ms();
    enum varve_status status = VARVE_OK;
    while (status == VARVE_OK && mover->copier.position < revision)
        status = copy_some_changes(mover);

    const uint64_t took_ms = monotonic_ms() - begun_ms;
    rounds->are_shrinking = rounds->last_ms == 0 || took_ms < rounds->last_ms * 3 / 4;
    rounds->last_ms = max_u64(took_ms, 1);
    return status;
}

static enum varve_status copy_pages(struct mover *mover)
{
    struct rounds rounds = {0};
    enum varve_status status = VARVE_OK;
    while (status == VARVE_OK && !mover->copier.has_all_pages) {
        uint64_t revision = 0;
        status = copier_copy_page(&mover->copier, &revision);
        if (status == VARVE_OK)
            status = save_if_due(mover, true);
        if (status == VARVE_OK)
            status = copy_round(mover, revision, &rounds);

        /* The writers outrun the copy, and the source would soon drop the changes that it needs. */
        if (status == VARVE_OK && rounds.last_ms > LONG_ROUND_MS && !rounds.are_shrinking) {
            status = freeze_and_catch_up(mover);
            if (status == VARVE_OK)
                status = set_phase(mover, SLOT_COPYING);
        }
    }
    return status;
}

/* Leaves as few changes as it can for the time in which writes wait. */
static enum varve_status catch_up(struct mover *mover)
{
    struct rounds rounds = {0};
    enum varve_status status = VARVE_OK;
    do {
        uint64_t revision = 0;
        status = copier_ask_revision(&mover->copier, &revision);
        if (status == VARVE_OK)
            status = copy_round(mover, revision, &rounds);
    } while (status == VARVE_OK && rounds.last_ms > SHORT_ROUND_MS && rounds.are_shrinking);
    return status == VARVE_OK ? copier_flush(&mover->copier) : status;
}

/* Steps 2 to 4. */
static enum varve_status copy(struct mover *mover)
{
    struct copier *copier = &mover->copier;
    enum varve_status status = copier_begin(copier);
    if (status == VARVE_OK && !copier->has_all_pages)
        status = delete_keys(mover, buf_slice(&copier->last_key));
    if (status == VARVE_OK)
        status = copy_pages(mover);
    if (status == VARVE_OK)
        status = catch_up(mover);
    if (status == VARVE_OK)
        status = freeze_and_catch_up(mover);
    if (status == VARVE_OK)
        return copier_flush(copier);
    if (status != VARVE_HISTORY_GONE && status != VARVE_HISTORY_CHANGED)
        return status;

    /* The next attempt begins from nothing. The position has to go before any copy does. */
    forget_position(&mover->map.move);
    const enum varve_status written = write_map(mover);
    if (written != VARVE_OK)
        return written;
    return request_fail(mover->client, status,
                        "group %s no longer has the changes; raise its changes_keep_bytes",
                        copier->source->listed.name);
}

/* Step 5. */
static enum varve_status hand_over(struct mover *mover)
{
    const struct copier *copier = &mover->copier;
    struct slot_move *move = &mover->map.move;

    /* This group's revisions must stay above the source's, or a moved key's revision could fall. */
    if (copier->source->map_revision >= move->above)
        return request_fail(
            mover->client, VARVE_BUSY,
            "there were too many commits during the move; abort it, and start it again");
    const enum varve_status status = set_phase(mover, SLOT_GIVEN);
    if (status != VARVE_OK)
        return status;

    log_write(&mover->node.options->log, VARVE_LOG_INFO,
              "group %s has given the slots %u-%u: %" PRIu64 " keys, %" PRIu64
              " bytes, frozen for %" PRIu64 " ms",
              copier->source->listed.name, move->first, move->last, copier->keys, copier->bytes,
              monotonic_ms() - mover->frozen_ms);
    slot_map_give(&mover->map);
    move->phase = SLOT_NO_MOVE;
    return write_map(mover);
}

/* This group's map has been read before the source's. So if that lacks the id, it always will. */
static enum varve_status import(struct mover *mover)
{
    struct slot_move *move = &mover->map.move;
    enum varve_status status = read_partner(mover, move->from, &mover->copier.source);
    if (status != VARVE_OK)
        return status;
    const struct group *source = mover->copier.source;

    /* The move has been aborted. A driver never puts it back. */
    if (!has_same_move(mover, source)) {
        forget_position(move);
        status = write_map(mover);
        return status == VARVE_OK ? delete_all_and_drop_move(mover) : status;
    }
    if (source->map->move.phase == SLOT_GIVEN) /* the monitor of the source takes the slots */
        return VARVE_OK;

    status = set_phase(mover, SLOT_COPYING);
    if (status == VARVE_OK)
        status = write_map(mover);
    if (status == VARVE_OK)
        status = copy(mover);
    return status == VARVE_OK ? hand_over(mover) : status;
}

/* The source's part */

static bool claims_all(const struct groups *groups, const struct slot_move *move)
{
    for (unsigned slot = move->first; slot <= move->last; slot++) {
        const struct group *owner = groups->at;
        while (owner < groups->at + groups->count &&
               (!group_claims_slot(owner, slot) || slot_set_has(&owner->map->unconfirmed, slot)))
            owner++;
        if (owner == groups->at + groups->count)
            return false;
    }
    return true;
}

/* These keys may be the last copy, if the receiver has lost the move by a restore. */
static enum varve_status check_taken(struct mover *mover, const struct group *receiver)
{
    struct varve_client *client = mover->client;
    const struct slot_move *move = &mover->map.move;
    const char *name = mover->node.options->name;
    if (claims_all(client->groups, move))
        return VARVE_OK;

    /* The receiver may have passed the slots on. A group that does not respond claims nothing. */
    (void)!groups_refresh(client, true);
    if (claims_all(client->groups, move))
        return VARVE_OK;
    return request_fail(client, VARVE_BUSY,
                        "group %s does not have the slots, so group %s keeps their keys; to serve "
                        "them there again, run varve cluster assign %u-%u --to %s",
                        receiver->listed.name, name, move->first, move->last, name);
}

static enum varve_status clean_up(struct mover *mover)
{
    const uint64_t end_ms = monotonic_ms() + mover->node.options->timeout_ms;
    struct group *receiver = NULL;
    enum varve_status status = read_partner(mover, mover->map.move.to, &receiver);
    while (status == VARVE_OK && has_same_move(mover, receiver)) {
        if (monotonic_ms() >= end_ms || atomic_load(mover->node.stop_requested))
            return request_fail(mover->client, VARVE_BUSY, "group %s has not taken the slots",
                                receiver->listed.name);
        sleep_us(TICK_MS * 1000);
        status = group_read(mover->client, receiver);
    }

    if (status == VARVE_OK)
        status = check_taken(mover, receiver);
    return status == VARVE_OK ? delete_all_and_drop_move(mover) : status;
}

/* Attempts */

/* A failure that lasts is written into the map, where `varve cluster` finds it. */
static void note_failure(struct mover *mover, enum varve_status status, const char *text)
{
    const struct cluster_options *options = mover->node.options;
    struct slot_move *move = &mover->map.move;
    mover->failures++;
    if (status == VARVE_MOVED || atomic_load(mover->node.stop_requested))
        return;
    if (mover->failures <= FAILURES_UNTOLD)
        log_write(&options->log, VARVE_LOG_WARNING, "the move is interrupted: %s", text);

    mover->map = mover->placement->map;
    const bool is_new = strncmp(move->problem, text, sizeof move->problem - 1) != 0;
    if (mover->failures < FAILURES_UNTOLD || !is_new)
        return;

    /* If this fails, the next failure tries again. */
    snprintf(move->driver, sizeof move->driver, "%s", options->node_name);
    snprintf(move->problem, sizeof move->problem, "%.*s", (int)sizeof move->problem - 1, text);
    (void)!group_node_commit(&mover->node, mover->placement, &mover->map, NULL);
}

static void attempt(struct mover *mover)
{
    const struct group_node *node = &mover->node;
    struct copier *copier = &mover->copier;
    struct varve_error error = {0};

    /* A node of the other group may take its whole timeout for a barrier. */
    enum varve_status status = group_node_connect(
        node, node->options->peer_url, node->options->timeout_ms + 1000, &mover->client, &error);
    if (status != VARVE_OK) {
        note_failure(mover, status, error.text);
        return;
    }

    mover->map = mover->placement->map;
    mover->saved_ms = monotonic_ms();
    copier_init(copier);
    copier->cluster = node->cluster;
    copier->db = node->db;
    copier->client = mover->client;
    copier->move = &mover->map.move;
    copier->map_revision = placement_revision(mover->placement);
    status = mover->map.move.phase == SLOT_IMPORTING ? import(mover) : clean_up(mover);
    copier_deinit(copier);

    if (status == VARVE_OK)
        mover->failures = 0;
    else
        note_failure(mover, status, mover->client->failure.text);
    varve_client_close(mover->client);
}

/* The first node that is alive drives, unless the map names another one that is. This only avoids
 * wasted work: any number of nodes may safely believe that it is their turn. */
static bool is_own_turn(struct mover *mover)
{
    const struct slot_move *move = &mover->placement->map.move;
    const char *own = mover->node.options->node_name, *first = NULL;
    if (mover->seen_revision != placement_revision(mover->placement) &&
        (move->problem[0] == '\0' || strcmp(move->driver, mover->seen_driver) != 0))
        mover->seen_ms = monotonic_ms();
    mover->seen_revision = placement_revision(mover->placement);
    memcpy(mover->seen_driver, move->driver, SLOT_NAME_BYTES);
    if (strcmp(move->driver, own) == 0 || monotonic_ms() >= mover->seen_ms + PATIENCE_MS)
        return true;

    struct cluster_node nodes[CLUSTER_NODES_MAX];
    const size_t count = cluster_nodes(mover->node.cluster, nodes);
    for (const struct cluster_node *node = nodes; node < nodes + count; node++) {
        if (node->state != CLUSTER_READY || node->seen_ms > SILENT_MS)
            continue;
        if (strcmp(node->name, move->driver) == 0)
            return false;
        if (first == NULL)
            first = node->name;
    }
    return first != NULL && strcmp(first, own) == 0;
}

static bool has_work(struct mover *mover)
{
    if (follow_map(mover) != VARVE_OK || cluster_state(mover->node.cluster) != CLUSTER_READY)
        return false;
    const enum slot_phase phase = mover->placement->map.move.phase;
    if (phase != SLOT_IMPORTING && phase != SLOT_GIVEN) {
        mover->failures = 0;
        return false;
    }
    return is_own_turn(mover);
}

static void resolve_claims_if_due(struct mover *mover)
{
    if (monotonic_ms() < mover->resolve_ms || follow_map(mover) != VARVE_OK ||
        cluster_state(mover->node.cluster) != CLUSTER_READY)
        return;
    claims_resolve(&mover->node, mover->placement);
    mover->resolve_ms = monotonic_ms() + RESOLVE_MS;
}

static void *mover_main(void *context)
{
    struct mover *mover = context;
    struct varve_write_request barrier = {0};
    for (uint64_t next_ms = 0; !atomic_load(mover->node.stop_requested); sleep_us(TICK_MS * 1000)) {
        resolve_claims_if_due(mover);

        /* With an old map, a takeover would only disturb the driver that there is. */
        if (monotonic_ms() < next_ms || !has_work(mover) ||
            cluster_submit_and_wait(mover->node.cluster, &barrier) != VARVE_OK || !has_work(mover))
            continue;

        attempt(mover);
        next_ms = monotonic_ms();
        if (mover->failures > 0)
            next_ms += min_u64(PAUSE_MS_MIN << min_u64(mover->failures - 1, 8), PAUSE_MS_MAX);
    }
    return NULL;
}

enum varve_status mover_start(const struct group_node *node, struct mover **ret_mover)
{
    struct mover *mover = calloc(1, sizeof *mover);
    if (mover == NULL)
        return status_raise(VARVE_NO_MEMORY);
    mover->node = *node;
    const enum varve_status status = thread_start(&mover->thread, mover_main, mover);
    if (status != VARVE_OK) {
        free(mover);
        return status;
    }
    pthread_setname_np(mover->thread, "cluster-move");
    *ret_mover = mover;
    return VARVE_OK;
}

void mover_join(struct mover *mover)
{
    if (mover == NULL)
        return;
    pthread_join(mover->thread, NULL);
    placement_unref(mover->placement);
    free(mover);
}
