/*
 * varve cluster move and rebalance. The command only writes a move into the maps of its two groups,
 * and then watches them. The nodes do the work (shards/mover.c), also if the command ends.
 */
#include "programs/cli/cluster/move.h"

#include <stdlib.h>
#include <string.h>

#include "base/slice.h"
#include "os/env.h"
#include "os/sync.h"
#include "programs/cli/cluster/groups.h"
#include "programs/common/progress.h"

/* The target's revisions begin so far above the source's. */
#define REVISION_GAP (UINT64_C(1) << 32)
#define POLL_US 100000u
#define CONFLICTS_MAX 10u /* the nodes rewrite the maps too */

struct mover {
    struct varve_client *client;
    struct group *from, *to;
    unsigned first, last;
    char id[SLOT_ID_BYTES];
};

static bool has_move(const struct group *group)
{
    return group->map->move.phase != SLOT_NO_MOVE;
}

static struct group *group_at(const struct varve_client *client, const struct group *in,
                              unsigned index)
{
    return groups_find(client, in->map->groups[index].name);
}

/* Whether the group's move is of these slots and groups, whichever attempt has begun it. */
static bool has_own_move(const struct mover *mover, const struct group *group)
{
    const struct slot_move *move = &group->map->move;
    return has_move(group) && move->first == mover->first && move->last == mover->last &&
           group_at(mover->client, group, move->to) == mover->to &&
           (mover->from == NULL || group_at(mover->client, group, move->from) == mover->from);
}

static bool has_slots(const struct mover *mover, const struct group *group)
{
    for (unsigned slot = mover->first; slot <= mover->last; slot++)
        if (group->map->owners[slot] != group->self)
            return false;
    return true;
}

static enum varve_status set_phase(struct mover *mover, struct group *group, enum slot_phase phase,
                                   uint64_t above)
{
    struct slot_map *map = group->map;
    const int from = slot_map_find(map, varve_slice_str(mover->from->listed.name));
    const int to = slot_map_find(map, varve_slice_str(mover->to->listed.name));
    if (from < 0 || to < 0)
        return request_fail(mover->client, VARVE_INVALID,
                            "group %s does not know group %s; run varve cluster add for that",
                            group->listed.name, (from < 0 ? mover->from : mover->to)->listed.name);
    map->move = (struct slot_move){phase,          "",           mover->first, mover->last,
                                   (unsigned)from, (unsigned)to, above};
    memcpy(map->move.id, mover->id, sizeof mover->id);
    return group_write(mover->client, group);
}

/* The target's map first: if the source's then lacks its id, it always will. */
static enum varve_status read_maps(struct mover *mover)
{
    enum varve_status status = group_read(mover->client, mover->to);
    return status == VARVE_OK ? group_read(mover->client, mover->from) : status;
}

static bool has_id(const struct mover *mover, const struct group *group)
{
    return has_move(group) && strcmp(group->map->move.id, mover->id) == 0;
}

static bool is_given(const struct mover *mover)
{
    return has_own_move(mover, mover->from) && mover->from->map->move.phase == SLOT_GIVEN;
}

static enum varve_status check_start(struct mover *mover)
{
    const struct group *groups[] = {mover->from, mover->to};
    for (size_t i = 0; i < ARRAY_COUNT(groups); i++) {
        const struct slot_map *map = groups[i]->map;
        if (slot_set_count(&map->unconfirmed) > 0)
            return request_fail(
                mover->client, VARVE_BUSY,
                "group %s has slots that are not confirmed; see varve cluster status",
                groups[i]->listed.name);
        if (has_move(groups[i]) && !has_own_move(mover, groups[i]))
            return request_fail(mover->client, VARVE_BUSY,
                                "group %s takes part in another move; first run or --abort it: "
                                "varve cluster move %u-%u --to %s",
                                groups[i]->listed.name, map->move.first, map->move.last,
                                map->groups[map->move.to].name);
    }
    if (!has_slots(mover, mover->from))
        return request_fail(mover->client, VARVE_INVALID,
                            "slots %u-%u do not have one owner; move the part of each group "
                            "by itself (see varve cluster status)",
                            mover->first, mover->last);
    return VARVE_OK;
}

static void print_move(const struct cli *cli, const struct mover *mover, const char *verb,
                       uint64_t ms)
{
    printf(GIVEN(cli, json) ? "{\"result\":\"%s\",\"slots\":[%u,%u],\"from\":\"%s\",\"to\":\"%s\""
                            : "%s slots %u-%u from %s to %s",
           verb, mover->first, mover->last, mover->from->listed.name, mover->to->listed.name);
    if (GIVEN(cli, json))
        printf(",\"ms\":%" PRIu64 "}", ms);
    else if (ms > 0)
        printf(" in %.1f s", (double)ms / 1000);
    printf("\n");
    (void)fflush(stdout); /* output_end reports a failure */
}

/* Writes the move into both maps, unless it runs already. Sets mover->id. */
static enum varve_status start(struct mover *mover)
{
    uint64_t random[2];
    enum varve_status status = read_maps(mover);
    if (status != VARVE_OK)
        return status;
    memcpy(mover->id, mover->from->map->move.id, sizeof mover->id);
    if (is_given(mover) || (has_own_move(mover, mover->from) && has_id(mover, mover->to)))
        return VARVE_OK;

    status = check_start(mover);
    if (status != VARVE_OK)
        return status;
    status = env_random(env_posix(), random, sizeof random);
    if (status != VARVE_OK)
        return request_fail(mover->client, status, "cannot make a random id: %s",
                            status_reason(status));
    snprintf(mover->id, sizeof mover->id, "%016" PRIx64 "%016" PRIx64, random[0], random[1]);

    status = set_phase(mover, mover->from, SLOT_COPYING, 0);
    if (status != VARVE_OK)
        return status;
    return set_phase(mover, mover->to, SLOT_IMPORTING, mover->from->map_revision + REVISION_GAP);
}

/* The source decides alone, so this works without the target. */
static enum varve_status withdraw(struct mover *mover)
{
    const enum varve_status status = group_read(mover->client, mover->from);
    if (status != VARVE_OK)
        return status;
    if (is_given(mover))
        return request_fail(mover->client, VARVE_INVALID,
                            "group %s has given the slots away, so it is too late to abort; if the "
                            "move is stuck, varve cluster status says what to do",
                            mover->from->listed.name);
    return has_own_move(mover, mover->from) ? set_phase(mover, mover->from, SLOT_NO_MOVE, 0)
                                            : VARVE_OK;
}

static enum varve_status change_maps(struct mover *mover,
                                     enum varve_status (*change)(struct mover *mover))
{
    enum varve_status status = change(mover);
    for (unsigned i = 0; status == VARVE_CONFLICT && i < CONFLICTS_MAX; i++)
        status = change(mover);
    return status;
}

/* Reads both maps, and fails if they say that the move is stuck. */
static enum varve_status check_progress(struct mover *mover)
{
    const enum varve_status status = read_maps(mover);
    if (status != VARVE_OK)
        return status;
    if (has_id(mover, mover->from) && !is_given(mover) && !has_id(mover, mover->to))
        return request_fail(mover->client, VARVE_BUSY,
                            "group %s no longer knows of the move; see varve cluster status",
                            mover->to->listed.name);

    const struct group *driving = has_id(mover, mover->to) ? mover->to : mover->from;
    const struct slot_move *move = &driving->map->move;
    if (has_id(mover, driving) && move->problem[0] != '\0')
        return request_fail(mover->client, VARVE_BUSY, "node %s of group %s: %s", move->driver,
                            driving->listed.name, move->problem);
    return VARVE_OK;
}

/* Waits until neither map has the move. Gives up after trouble that lasts for the timeout. */
static enum varve_status watch(struct mover *mover)
{
    struct varve_client *client = mover->client;
    struct progress progress;
    enum varve_status status = VARVE_OK;
    progress_begin(&progress, "keys", false, 0);
    for (uint64_t good_ms = monotonic_ms();; sleep_us(POLL_US)) {
        status = check_progress(mover);
        if (status == VARVE_OK && !has_id(mover, mover->from) && !has_id(mover, mover->to))
            break;
        if (status == VARVE_OK)
            good_ms = monotonic_ms();
        if (status == VARVE_OK && has_id(mover, mover->to))
            progress_set(&progress, mover->to->map->move.keys);

        if (cli_interrupted)
            status = request_fail(client, VARVE_CANCELLED, "interrupted");
        if (cli_interrupted || monotonic_ms() > good_ms + client->timeout_ms)
            break;
    }
    progress_end(&progress);
    return status;
}

static enum varve_status run_move(const struct cli *cli, struct mover *mover)
{
    struct varve_client *client = mover->client;
    const uint64_t begun_ms = monotonic_ms();
    enum varve_status status = change_maps(mover, start);
    struct varve_client_failure cause = client->failure;
    if (status == VARVE_OUTCOME_UNKNOWN || status == VARVE_UNREACHABLE)
        return request_fail(client, status, "%s; the move may have begun: run the command again",
                            cause.text);
    if (status != VARVE_OK)
        return status;

    status = watch(mover);
    cause = client->failure;
    if (status != VARVE_OK)
        return request_fail(client, status,
                            "%s; the move is not finished: run the command again to wait for it%s",
                            cause.text, is_given(mover) ? "" : ", or add --abort");
    if (has_slots(mover, mover->from))
        return request_fail(client, VARVE_CONFLICT, "the move has been aborted");
    print_move(cli, mover, "moved", monotonic_ms() - begun_ms);
    return VARVE_OK;
}

static enum varve_status run_abort(const struct cli *cli, struct mover *mover)
{
    enum varve_status status = change_maps(mover, withdraw);
    if (status != VARVE_OK)
        return status;

    /* The move is over. The target still has to delete its copies, if it exists. */
    status = group_read(mover->client, mover->to);
    if (status == VARVE_OK && has_own_move(mover, mover->to)) {
        memcpy(mover->id, mover->to->map->move.id, sizeof mover->id);
        status = watch(mover);
    }
    if (status != VARVE_OK)
        (void)cli_fail(CLI_OK, "group %s will delete its copies when it can: %s",
                       mover->to->listed.name, mover->client->failure.text);
    else if (!has_slots(mover, mover->from))
        return request_fail(mover->client, VARVE_INVALID, "too late: the slots have moved");
    print_move(cli, mover, "aborted moving", 0);
    return VARVE_OK;
}

static enum varve_status run(const struct cli *cli, struct mover mover, bool aborts)
{
    if (!GIVEN(cli, dry_run))
        return aborts ? run_abort(cli, &mover) : run_move(cli, &mover);
    print_move(cli, &mover, aborts ? "would abort moving" : "would move", 0);
    return VARVE_OK;
}

/* varve cluster move */

/* Sets mover->from: the source of such a move if there is one, else the owner. NULL: neither. */
static void find_source(struct mover *mover, bool aborts)
{
    struct groups *groups = mover->client->groups;
    struct group *owner = NULL, *source = NULL;
    for (struct group *group = groups->at; group < groups->at + groups->count; group++) {
        if (group_claims_slot(group, mover->first))
            owner = group;
        if (group->is_read && has_own_move(mover, group) &&
            (group != mover->to || (aborts && source == NULL)))
            source = group_at(mover->client, group, group->map->move.from);
    }
    mover->from = source != NULL || aborts ? source : owner;
}

enum varve_status cli_cluster_move(struct cli *cli, unsigned first, unsigned last)
{
    struct varve_client *client = cli->store->client;
    struct mover mover = {.client = client, .first = first, .last = last};
    /* An unfinished move may have left slots without an owner, and other groups may be down. */
    const enum varve_status refreshed = groups_refresh(client, true);
    if (client->groups == NULL)
        return refreshed;
    mover.to = groups_find(client, TEXT_OF(cli, to));
    if (mover.to == NULL)
        return request_fail(client, VARVE_INVALID, "the store has no group %s", TEXT_OF(cli, to));

    find_source(&mover, GIVEN(cli, abort));
    if (mover.from != NULL && mover.from != mover.to)
        return run(cli, mover, GIVEN(cli, abort));
    /* There is nothing to do, unless a silent group has such a move. */
    enum varve_status status =
        refreshed == VARVE_OK ? cli_cluster_read_maps(client, "") : refreshed;
    if (status == VARVE_OK && !GIVEN(cli, abort) && !has_slots(&mover, mover.to))
        return request_fail(client, VARVE_INVALID,
                            "slots %u-%u do not have one owner; move the part of each group "
                            "by itself (see varve cluster status)",
                            first, last);
    if (status == VARVE_OK)
        (void)cli_fail(CLI_OK, GIVEN(cli, abort) ? "there is no such move" : "nothing to move");
    return status;
}

/* varve cluster rebalance */

/* Waits for the moves that run, and for the targets of those that were aborted. */
static enum varve_status await_moves(const struct cli *cli, struct varve_client *client)
{
    enum varve_status status = groups_refresh(client, true);
    if (client->groups == NULL)
        return status;
    status = VARVE_OK;
    for (unsigned i = 0; status == VARVE_OK && i < client->groups->count; i++) {
        const struct group *group = &client->groups->at[i];
        if (!group->is_read || !has_move(group))
            continue;
        const struct slot_move *move = &group->map->move;
        struct mover mover = {client, group_at(client, group, move->from),
                              group_at(client, group, move->to), move->first, move->last};
        status = read_maps(&mover);
        if (status == VARVE_OK && has_move(group))
            status = run(cli, mover, !has_own_move(&mover, mover.from));
    }
    return status;
}

/* Finds how many slots each group has above its share. Shares differ by at most one slot, and the
 * larger ones go to the groups that have most. */
static enum varve_status find_surplus(struct varve_client *client, const char *emptied,
                                      int ret_surplus[SLOT_GROUPS_MAX])
{
    const struct groups *groups = client->groups;
    bool has_share[SLOT_GROUPS_MAX] = {0};
    unsigned sharing = groups->count;
    struct varve_slice rest = emptied != NULL ? varve_slice_str(emptied) : (struct varve_slice){0};
    for (unsigned i = 0; i < groups->count; i++)
        ret_surplus[i] = (int)slot_set_count(&groups->at[i].slots);

    for (struct varve_slice name; slice_take_part(&rest, ',', &name); sharing--) {
        unsigned i = 0;
        while (i < groups->count && !slice_is(name, groups->at[i].listed.name))
            i++;
        if (i == groups->count || has_share[i] || sharing == 1)
            return request_fail(client, VARVE_INVALID,
                                "--empty must name groups of the store, each once, and not all");
        has_share[i] = true;
    }

    /* Rounding up gives the larger shares to the groups that come first. */
    for (unsigned left = SLOT_COUNT; sharing > 0; sharing--) {
        unsigned most = SLOT_GROUPS_MAX;
        for (unsigned i = 0; i < groups->count; i++)
            if (!has_share[i] && (most == SLOT_GROUPS_MAX || ret_surplus[i] > ret_surplus[most]))
                most = i;
        const unsigned share = (left + sharing - 1) / sharing;
        has_share[most] = true;
        ret_surplus[most] -= (int)share;
        left -= share;
    }
    return VARVE_OK;
}

/* Each move scans its source, so it takes from the longest range of slots, at most `count`. */
static void choose_slots(const uint8_t *owners, unsigned owner, unsigned count, struct mover *mover)
{
    unsigned longest = 0;
    for (unsigned slot = 0, length = 0; slot < SLOT_COUNT; slot++) {
        length = owners[slot] == owner ? length + 1 : 0;
        if (length > longest) {
            longest = length;
            mover->last = slot;
        }
    }
    mover->first = mover->last + 1 - (count < longest ? count : longest);
}

enum varve_status cli_cluster_rebalance(struct cli *cli)
{
    struct varve_client *client = cli->store->client;
    int surplus[SLOT_GROUPS_MAX] = {0};
    uint8_t owners[SLOT_COUNT];
    enum varve_status status = await_moves(cli, client);
    if (status == VARVE_OK)
        status = cli_cluster_read_maps(client, "");
    if (status == VARVE_OK)
        status = find_surplus(client, TEXT_OF(cli, empty), surplus);
    if (status != VARVE_OK)
        return status;

    struct groups *groups = client->groups;
    memcpy(owners, groups->owners, SLOT_COUNT);
    bool has_moved = false;

    /* The surpluses add up to 0, so while a group has too many slots, another has too few. */
    for (unsigned from = 0, to = 0; status == VARVE_OK;) {
        while (from < groups->count && surplus[from] <= 0)
            from++;
        if (from == groups->count)
            break;
        has_moved = true;
        while (surplus[to] >= 0)
            to++;

        struct mover mover = {client, &groups->at[from], &groups->at[to]};
        choose_slots(owners, from,
                     (unsigned)(surplus[from] < -surplus[to] ? surplus[from] : -surplus[to]),
                     &mover);
        const unsigned count = mover.last - mover.first + 1;
        memset(owners + mover.first, (int)to, count);
        surplus[from] -= (int)count;
        surplus[to] += (int)count;
        status = run(cli, mover, false);
    }

    if (!has_moved)
        (void)cli_fail(CLI_OK, "nothing to move: each group has its share");
    return status;
}
