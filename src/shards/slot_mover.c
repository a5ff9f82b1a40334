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
#include "shards/slot_mover.h"

#include <assert.h>
#include <stdio.h>
#include <stdlib.h>

#include <varve/changes.h>

#include "os/clock.h"
#include "os/thread.h"
#include "shards/conflicting_claims.h"
#include "shards/key_copier.h"
#include "shards/move_timing.h"

#define TICK_MS 50u
#define RESOLVE_MS 1000u
#define FAILURES_UNTIL_PROBLEM 3u /* in a row, before the map shows a problem */

struct mover {
    struct group_node node;
    pthread_t thread;
    struct placement *placement; /* the map that it has last read or written */

    /* Whose turn it is */
    struct driver_watch driver_watch;
    unsigned failures;   /* of this node's attempts, in a row */
    uint64_t resolve_ms; /* when it next looks at disputed slots */

    struct backup_pace pace; /* lasts over attempts and moves, as a backup's backlog does */

    /* The state of one attempt */
    struct varve_client *client;
    struct copier copier;
    uint64_t saved_ms;   /* when it last wrote the map */
    uint64_t frozen_ms;  /* when it last froze the slots */
    bool has_waited;     /* for a backup, since it last saved its progress */
    struct slot_map map; /* this group's next map, which write_map commits */
};

/* This group's map */

static enum varve_status follow_map(struct mover *mover)
{
    return placement_follow(mover->node.placements, mover->node.db, &mover->placement);
}

/* Commits mover->map as this group's map, after all keys copied so far, and with this node as the
 * move's driver. Later batches of the copier apply only while that map is current. VARVE_MOVED:
 * somebody else has changed the map. */
static enum varve_status write_map(struct mover *mover)
{
    uint64_t revision = 0;
    RETURN_UNLESS_OK(copier_flush(&mover->copier));

    snprintf(mover->map.move.driver, SLOT_NAME_BYTES, "%s", mover->node.options->node_name);
    enum varve_status status =
        group_node_commit(&mover->node, mover->placement, &mover->map, &revision);
    if (status == VARVE_OK)
        status = follow_map(mover);
    if (status == VARVE_OK && placement_revision(mover->placement) != revision)
        status = VARVE_MOVED; /* somebody has replaced the map again already */
    if (status != VARVE_OK)
        return request_fail(mover->client, status, "cannot change the map: %s",
                            status_reason(status));

    mover->copier.map_revision = revision;
    mover->saved_ms = monotonic_ms();
    return VARVE_OK;
}

/* Writes the progress into this group's map if that is due, and fails if the node stops. Call it
 * after each step. `has_copied`: a step of copying is complete. */
static enum varve_status save_if_due(struct mover *mover, bool has_copied)
{
    const struct copier *copier = &mover->copier;
    struct slot_move *move = &mover->map.move;
    if (atomic_load(mover->node.stop_requested))
        return request_fail(mover->client, VARVE_CANCELLED, "the node is stopping");

    if (!move_save_is_due(move, has_copied, copier->bytes, mover->saved_ms, monotonic_ms()))
        return VARVE_OK;

    /* While it only deletes, or waits for a page, the copier has no new position to save. */
    if (has_copied) {
        move->resume = copier->resume;
        move->keys = copier->keys;
        move->bytes = copier->bytes;
    }
    move->problem[0] = '\0'; /* the move makes progress again */
    move->waits_for_backup = mover->has_waited;
    mover->has_waited = false;
    RETURN_UNLESS_OK(write_map(mover));
    mover->failures = 0;
    return VARVE_OK;
}

/* Shows the other nodes that the driver is at work while a page arrives. They would otherwise take
 * the move over, and each of them would begin that page again. */
static enum varve_status save_while_page_arrives(struct copier *copier)
{
    return save_if_due(container_of(copier, struct mover, copier), /* has_copied */ false);
}

/* Returns whether the mover has to wait, because a backup of this group could otherwise miss what
 * it has written. */
static bool is_ahead_of_backup(struct mover *mover)
{
    const struct group_node *node = &mover->node;
    struct varve_history history;
    varve_history_read(node->db, &history);
    backup_pace_count(&mover->pace, mover->copier.wal_bytes, history.revision,
                      varve_replica_kept_bytes_max(node->db));
    mover->copier.wal_bytes = 0;
    return backup_reports_lag(node->backups, mover->pace.due_revision, monotonic_ms());
}

/* Sleeps briefly instead of a step. Notes the wait in the map, where the operator sees it. */
static enum varve_status pause_for_backup(struct mover *mover)
{
    mover->has_waited = true;
    if (!mover->map.move.waits_for_backup) {
        mover->map.move.waits_for_backup = true;
        RETURN_UNLESS_OK(write_map(mover));
    }
    sleep_us(TICK_MS * 1000);
    return VARVE_OK;
}

static void forget_position(struct slot_move *move)
{
    move->resume = (struct slot_resume){0};
    move->keys = move->bytes = 0;
}

/* Deletes this group's keys in the moving slots that sort after `after`; all, if that is empty. */
static enum varve_status delete_keys(struct mover *mover, struct varve_slice after)
{
    struct buf last = {0};
    enum varve_status status = buf_assign(&last, after);
    if (status != VARVE_OK)
        status = request_no_memory(mover->client);
    while (status == VARVE_OK) {
        if (is_ahead_of_backup(mover))
            status = pause_for_backup(mover);
        else
            status = copier_delete_some(&mover->copier, &last);
        if (status == VARVE_OK)
            status = save_if_due(mover, /* has_copied */ false);
    }
    buf_deinit(&last);
    return status == VARVE_END ? VARVE_OK : status; /* VARVE_END: no such key is left */
}

static enum varve_status delete_all_and_drop_move(struct mover *mover)
{
    RETURN_UNLESS_OK(delete_keys(mover, (struct varve_slice){0}));
    mover->map.move.phase = SLOT_NO_MOVE;
    return write_map(mover);
}

/* The other group's map */

/* Fetches the map of the move's other group, which has this index in this group's map. */
static enum varve_status read_partner(struct mover *mover, unsigned index, struct group **ret_group)
{
    RETURN_UNLESS_OK(groups_set(mover->client, &mover->map.groups[index], ret_group));
    return group_read(mover->client, *ret_group);
}

static bool has_same_move(const struct mover *mover, const struct group *group)
{
    return group->map->move.phase != SLOT_NO_MOVE &&
           strcmp(group->map->move.id, mover->map.move.id) == 0;
}

/* Writes the phase into the source's map. That fails if the map has changed since this attempt last
 * read or wrote it. */
static enum varve_status set_source_phase(struct mover *mover, enum slot_phase phase)
{
    struct group *source = mover->copier.source;
    struct slot_move *move = &source->map->move;
    move->phase = phase;
    if (phase == SLOT_GIVEN)
        slot_map_give(source->map);
    return group_write(mover->client, source);
}

/* True if each slot of the move is claimed by one of the groups whose maps have been read. For the
 * source, an unconfirmed claim is not enough. For the target it has to be, because a restored
 * source cannot confirm slots that are being imported. */
static bool are_slots_claimed(const struct groups *groups, const struct slot_move *move)
{
    for (unsigned slot = move->first; slot <= move->last; slot++) {
        bool is_claimed = false;
        for (const struct group *group = groups->at;
             !is_claimed && group < groups->at + groups->count; group++)
            is_claimed =
                group_claims_slot(group, slot) &&
                (move->phase == SLOT_IMPORTING || !slot_set_has(&group->map->unconfirmed, slot));
        if (!is_claimed)
            return false;
    }
    return true;
}

/* Checks that another group has the slots of the move, before their keys are deleted here.
 * VARVE_BUSY: none does. These keys may then be the last copy, as when `partner` was restored from
 * a backup, and has lost the move. */
static enum varve_status check_slots_are_claimed(struct mover *mover, const struct group *partner)
{
    struct varve_client *client = mover->client;
    const struct slot_move *move = &mover->map.move;
    const char *name = mover->node.options->name;
    if (are_slots_claimed(client_groups(client), move))
        return VARVE_OK;

    /* The partner may have passed the slots on, so read the maps of all groups. A failure can be
     * ignored, because a group that does not respond claims nothing. */
    (void)!groups_refresh(client, /* asks_all */ true);
    if (are_slots_claimed(client_groups(client), move))
        return VARVE_OK;
    return request_fail(client, VARVE_BUSY,
                        "group %s does not have the slots, so group %s keeps their keys; to serve "
                        "them there, run varve cluster assign %u-%u --to %s",
                        partner->listed.name, name, move->first, move->last, name);
}

/* Copying */

static enum varve_status copy_some_changes(struct mover *mover)
{
    RETURN_UNLESS_OK(copier_copy_changes(&mover->copier));
    return save_if_due(mover, /* has_copied */ true);
}

/* Copies all remaining changes, and returns with the slots frozen: the source holds back writes to
 * them. If that takes long, those writes are let through now and then, and the next freeze may last
 * longer. So writers are slowed down as far as needed, but get no errors. */
static enum varve_status freeze_and_catch_up(struct mover *mover)
{
    const struct copier *copier = &mover->copier;
    for (uint64_t limit_ms = MOVE_FREEZE_MS_MIN;; limit_ms = move_next_freeze_ms(limit_ms)) {
        mover->frozen_ms = monotonic_ms();
        RETURN_UNLESS_OK(set_source_phase(mover, SLOT_FROZEN));

        /* No key of these slots changes after the revision of the map that has frozen them. */
        const uint64_t frozen = copier->source->map_revision;
        while (copier->position < frozen && monotonic_ms() < mover->frozen_ms + limit_ms)
            RETURN_UNLESS_OK(copy_some_changes(mover));
        if (copier->position >= frozen)
            return VARVE_OK;

        RETURN_UNLESS_OK(set_source_phase(mover, SLOT_COPYING));
        RETURN_UNLESS_OK(copy_some_changes(mover));
    }
}

/* Copies the source's changes up to `revision`, and records in `rounds` how long that took. */
static enum varve_status copy_round(struct mover *mover, uint64_t revision,
                                    struct copy_rounds *rounds)
{
    const uint64_t begun_ms = monotonic_ms();
    while (mover->copier.position < revision)
        RETURN_UNLESS_OK(copy_some_changes(mover));
    move_record_round(rounds, monotonic_ms() - begun_ms);
    return VARVE_OK;
}

/* Copies the remaining pages of keys, and after each page the changes that clients have made. */
static enum varve_status copy_pages(struct mover *mover)
{
    struct copy_rounds rounds = {0};
    while (!mover->copier.has_all_pages) {
        uint64_t revision = 0;

        /* Only the pages wait for a backup. The source does not keep its changes for long. */
        if (is_ahead_of_backup(mover)) {
            RETURN_UNLESS_OK(pause_for_backup(mover));
            RETURN_UNLESS_OK(copier_ask_revision(&mover->copier, &revision));
        } else {
            RETURN_UNLESS_OK(copier_copy_page(&mover->copier, &revision));
        }
        RETURN_UNLESS_OK(save_if_due(mover, /* has_copied */ true));
        RETURN_UNLESS_OK(copy_round(mover, revision, &rounds));

        /* Stop the writers briefly, or the source would soon drop changes that the copy needs. */
        if (move_is_outrun(&rounds)) {
            RETURN_UNLESS_OK(freeze_and_catch_up(mover));
            RETURN_UNLESS_OK(set_source_phase(mover, SLOT_COPYING));
        }
    }
    return VARVE_OK;
}

/* Copies changes while clients still write, to leave as few as it can for the final freeze. */
static enum varve_status catch_up(struct mover *mover)
{
    struct copy_rounds rounds = {0};
    do {
        uint64_t revision = 0;
        RETURN_UNLESS_OK(copier_ask_revision(&mover->copier, &revision));
        RETURN_UNLESS_OK(copy_round(mover, revision, &rounds));
    } while (move_needs_another_round(&rounds));
    return copier_flush(&mover->copier);
}

/* Copies the keys of the moving slots from the source group into this one, beginning where the last
 * attempt saved its progress. On success the copy is complete and committed, and the source holds
 * back writes to these slots (they are "frozen"), so that it can hand them over. */
static enum varve_status copy_slots(struct mover *mover)
{
    struct copier *copier = &mover->copier;
    RETURN_UNLESS_OK(copier_begin(copier));

    /* An interrupted attempt may have copied keys beyond its saved progress. The source may have
     * deleted some of them since, so drop them all and copy them again. */
    if (!copier->has_all_pages)
        RETURN_UNLESS_OK(delete_keys(mover, buf_slice(&copier->last_key)));

    /* Copy as much as possible while clients still write, so that the freeze is short. */
    RETURN_UNLESS_OK(copy_pages(mover));
    RETURN_UNLESS_OK(catch_up(mover));
    RETURN_UNLESS_OK(freeze_and_catch_up(mover));
    return copier_flush(copier);
}

/* Runs copy_slots. If the source has discarded changes that the copy still needs, erases the saved
 * progress and fails, so that the next attempt copies everything again. */
static enum varve_status copy_slots_or_reset(struct mover *mover)
{
    const enum varve_status status = copy_slots(mover);
    if (status != VARVE_HISTORY_GONE && status != VARVE_HISTORY_CHANGED)
        return status;

    /* Commit this before any copied key is deleted. Otherwise an attempt after a crash would trust
     * the saved progress, and skip keys that are no longer here. */
    forget_position(&mover->map.move);
    RETURN_UNLESS_OK(write_map(mover));
    return request_fail(
        mover->client, status,
        "group %s no longer retains the changes that the move needs; raise its changes_keep_bytes",
        mover->copier.source->listed.name);
}

/* Commits the move: makes the source give the slots away, and then takes them in this group's map.
 * The copy must be complete, and the slots frozen. */
static enum varve_status hand_over(struct mover *mover)
{
    const struct copier *copier = &mover->copier;
    struct slot_move *move = &mover->map.move;

    /* This group's revisions must stay above the source's, or a moved key's revision could fall. */
    if (copier->source->map_revision >= move->above)
        return request_fail(
            mover->client, VARVE_BUSY,
            "there were too many commits during the move; abort it, and start it again");
    RETURN_UNLESS_OK(set_source_phase(mover, SLOT_GIVEN));

    log_write(&mover->node.options->log, VARVE_LOG_INFO,
              "group %s handed over slots %u-%u: %" PRIu64 " keys, %" PRIu64
              " bytes, frozen for %" PRIu64 " ms",
              copier->source->listed.name, move->first, move->last, copier->keys, copier->bytes,
              monotonic_ms() - mover->frozen_ms);

    slot_map_give(&mover->map);
    move->phase = SLOT_NO_MOVE;
    return write_map(mover);
}

/* Makes one attempt at the move into this group: copies the slots and takes them, or deletes the
 * copies if the move has been aborted. */
static enum varve_status import_slots(struct mover *mover)
{
    struct slot_move *move = &mover->map.move;
    RETURN_UNLESS_OK(read_partner(mover, move->from, &mover->copier.source));
    const struct group *source = mover->copier.source;

    /* The move has been aborted. This group's map was read before the source's, so if that lacks
     * the move, it always will. A driver never puts it back. */
    if (!has_same_move(mover, source)) {
        RETURN_UNLESS_OK(check_slots_are_claimed(mover, source));
        forget_position(move);
        RETURN_UNLESS_OK(write_map(mover));
        return delete_all_and_drop_move(mover);
    }
    if (source->map->move.phase == SLOT_GIVEN) /* the monitor of the source takes the slots */
        return VARVE_OK;

    /* Take over: rewriting both maps makes all later writes of earlier attempts fail. */
    RETURN_UNLESS_OK(set_source_phase(mover, SLOT_COPYING));
    RETURN_UNLESS_OK(write_map(mover));

    RETURN_UNLESS_OK(copy_slots_or_reset(mover));
    return hand_over(mover);
}

/* The source's part */

/* Finishes a move out of this group: waits until the receiver has taken the slots, and then deletes
 * their keys here. VARVE_BUSY: it has not taken them, and the keys stay. */
static enum varve_status finish_export(struct mover *mover)
{
    const uint64_t end_ms = monotonic_ms() + mover->node.options->timeout_ms;
    struct group *receiver = NULL;
    RETURN_UNLESS_OK(read_partner(mover, mover->map.move.to, &receiver));

    /* The receiver drops the move from its map when it takes the slots. */
    while (has_same_move(mover, receiver)) {
        if (monotonic_ms() >= end_ms || atomic_load(mover->node.stop_requested))
            return request_fail(mover->client, VARVE_BUSY, "group %s has not taken over the slots",
                                receiver->listed.name);
        sleep_us(TICK_MS * 1000);
        RETURN_UNLESS_OK(group_read(mover->client, receiver));
    }

    RETURN_UNLESS_OK(check_slots_are_claimed(mover, receiver));
    return delete_all_and_drop_move(mover);
}

/* Attempts */

/* Counts a failed attempt, and logs the first few in a row. If the failures last, writes `text`
 * into this group's map as the move's problem, where `varve cluster` finds it. */
static void record_failure(struct mover *mover, enum varve_status status, const char *text)
{
    const struct cluster_options *options = mover->node.options;
    struct slot_move *move = &mover->map.move;
    mover->failures++;

    /* It is no problem if somebody else has changed the map (VARVE_MOVED), or the node stops. */
    if (status == VARVE_MOVED || atomic_load(mover->node.stop_requested))
        return;
    if (mover->failures <= FAILURES_UNTIL_PROBLEM)
        log_write(&options->log, VARVE_LOG_WARNING, "the move was interrupted: %s", text);

    mover->map = mover->placement->map; /* drops what the attempt has not committed */
    const bool is_new = strncmp(move->problem, text, sizeof move->problem - 1) != 0;
    if (mover->failures < FAILURES_UNTIL_PROBLEM || !is_new)
        return;

    /* If this fails, the next failure tries again. */
    snprintf(move->driver, sizeof move->driver, "%s", options->node_name);
    snprintf(move->problem, sizeof move->problem, "%.*s", (int)sizeof move->problem - 1, text);
    (void)!group_node_commit(&mover->node, mover->placement, &mover->map, NULL);
}

/* Makes one attempt at this group's part of the move, with a new client and copier, and records its
 * outcome. The target imports the slots; the source deletes their keys once it has given them. */
static void attempt_move(struct mover *mover)
{
    const struct group_node *node = &mover->node;
    struct copier *copier = &mover->copier;
    struct varve_error error = {0};
    const enum slot_phase phase = mover->placement->map.move.phase;
    assert(phase == SLOT_IMPORTING || phase == SLOT_GIVEN);

    /* Allow an extra second: the other group may need its whole timeout for a read barrier. */
    enum varve_status status = group_node_connect(
        node, node->options->peer_url, node->options->timeout_ms + 1000, &mover->client, &error);
    if (status != VARVE_OK) {
        record_failure(mover, status, error.text);
        return;
    }

    mover->map = mover->placement->map;
    mover->saved_ms = monotonic_ms();
    copier_init(copier);
    copier->cluster = node->cluster;
    copier->db = node->db;
    copier->client = mover->client;
    copier->move = &mover->map.move;
    copier->on_progress = save_while_page_arrives;
    copier->map_revision = placement_revision(mover->placement);
    if (phase == SLOT_IMPORTING)
        status = import_slots(mover);
    else
        status = finish_export(mover);
    copier_deinit(copier);

    if (status == VARVE_OK)
        mover->failures = 0;
    else
        record_failure(mover, status, varve_client_failure(mover->client)->text);
    varve_client_close(mover->client);
}

/* Returns whether this node should drive the move: the map names it, the driver has made no
 * progress for long, or the driver is down and this is the first node that is alive. This only
 * avoids wasted work: any number of nodes may safely believe that they are next. */
static bool is_next_driver(struct mover *mover)
{
    const struct slot_move *move = &mover->placement->map.move;
    const char *own = mover->node.options->node_name;
    const bool is_stalled = move_watch_driver(&mover->driver_watch, move,
                                              placement_revision(mover->placement), monotonic_ms());
    if (strcmp(move->driver, own) == 0 || is_stalled)
        return true;

    struct cluster_node nodes[CLUSTER_NODES_MAX];
    const size_t count = cluster_nodes(mover->node.cluster, nodes);
    const char *chosen = move_choose_driver(nodes, count, move->driver);
    return chosen != NULL && strcmp(chosen, own) == 0;
}

/* Reads this group's map. Returns true if its move needs work, and it is this node's turn. */
static bool should_drive(struct mover *mover)
{
    if (follow_map(mover) != VARVE_OK || cluster_state(mover->node.cluster) != CLUSTER_READY)
        return false;
    const enum slot_phase phase = mover->placement->map.move.phase;

    /* The target drives the copying. The source has work only after it has given the slots. */
    if (phase != SLOT_IMPORTING && phase != SLOT_GIVEN) {
        mover->failures = 0;
        return false;
    }
    return is_next_driver(mover);
}

static void resolve_claims_if_due(struct mover *mover)
{
    if (monotonic_ms() < mover->resolve_ms || follow_map(mover) != VARVE_OK ||
        cluster_state(mover->node.cluster) != CLUSTER_READY)
        return;
    claims_resolve(&mover->node, mover->placement);
    mover->resolve_ms = monotonic_ms() + RESOLVE_MS;
}

/* The thread: attempts the group's move whenever this node should drive it, until the node
 * stops. */
static void *mover_main(void *context)
{
    struct mover *mover = context;
    struct cluster_request barrier = {0};
    for (uint64_t next_ms = 0; !atomic_load(mover->node.stop_requested); sleep_us(TICK_MS * 1000)) {
        resolve_claims_if_due(mover);

        if (monotonic_ms() < next_ms || !should_drive(mover))
            continue;

        /* Decide again after a read barrier, which makes this node's map current. With an old map,
         * a takeover would only disturb the driver that there is. */
        if (cluster_submit_and_wait(mover->node.cluster, &barrier) != VARVE_OK ||
            !should_drive(mover))
            continue;

        attempt_move(mover);
        next_ms = monotonic_ms() + move_retry_pause_ms(mover->failures);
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
