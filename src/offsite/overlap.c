/* Commits are compared by a hash, so that a large one need not be kept. */
#include "offsite/overlap.h"

#include "base/hash.h"

/* It leaves out the expiry, which depends on the clock of the node that sends the line. */
uint64_t change_hash_add(uint64_t hash, const struct varve_client_change *change)
{
    const uint64_t parts[] = {hash,
                              change->kind,
                              change->item.revision,
                              change->time_ms,
                              hash_slice(change->item.key),
                              hash_slice(change->item.value),
                              hash_slice(change->end)};
    return hash_slice(varve_slice_of(parts, sizeof parts));
}

static enum varve_status last_commit_take(void *context, const struct varve_client_change *change)
{
    struct overlap *overlap = context;
    if (overlap->since != change->item.revision - 1) /* another commit begins */
        overlap->expected = 0;
    overlap->state = OVERLAP_COMPARING;
    overlap->since = change->item.revision - 1;
    overlap->expected = change_hash_add(overlap->expected, change);
    return VARVE_OK;
}

/* Returns the changes that end last among those that end from `low` to `high`, or NULL. Of several
 * it is the one that begins first. */
static const struct object *latest_find(const struct history *history, uint64_t low, uint64_t high)
{
    const struct object *latest = NULL;
    for (size_t i = 0; i < history->changes_count; i++) {
        const struct object *changes = &history->changes[i];
        if (changes->last >= low && changes->last <= high &&
            (latest == NULL || changes->last > latest->last))
            latest = changes;
    }
    return latest;
}

enum varve_status overlap_read(const struct catalog *catalog, const struct history *history,
                               uint64_t end, struct overlap *ret_overlap,
                               struct varve_error *ret_error)
{
    enum varve_status status = VARVE_OK;
    *ret_overlap = (struct overlap){.end = end};

    /* Where revisions jump, changes have no commit. Go back over those, but not over a gap. */
    const struct object *changes = latest_find(history, end, end);
    while (changes != NULL) {
        status = catalog_get_changes(catalog, changes, last_commit_take, ret_overlap, ret_error);
        if (changes->since == 0) /* all stores are alike before their first commit */
            ret_overlap->state = OVERLAP_COMPARING;
        if (status != VARVE_OK || ret_overlap->state == OVERLAP_COMPARING)
            break;
        changes = latest_find(history, changes->since, changes->last - 1);
    }

    if (status == VARVE_CORRUPT) {
        ret_overlap->state = OVERLAP_NONE;
        return VARVE_OK;
    }
    return status;
}

void overlap_compare(struct overlap *overlap, const struct varve_client_change *change)
{
    const bool is_heartbeat = change->kind == VARVE_CLIENT_CHANGE_PROGRESS;

    /* A busy server may send a heartbeat before it has read the commit back from its disk. */
    if (is_heartbeat && change->item.revision < overlap->end)
        return;
    if (!is_heartbeat && change->item.revision <= overlap->end)
        overlap->seen = change_hash_add(overlap->seen, change);
    else
        overlap->state = overlap->seen == overlap->expected ? OVERLAP_PASSED : OVERLAP_DIFFERS;
}

/* VARVE_END: the result is known. */
static enum varve_status probe_take(void *context, const struct varve_client_change *change)
{
    struct overlap *overlap = context;
    if (change->kind == VARVE_CLIENT_CHANGE_RETRY)
        return VARVE_UNREACHABLE;
    if (change->kind != VARVE_CLIENT_CHANGE_START)
        overlap_compare(overlap, change);
    return overlap->state == OVERLAP_COMPARING ? VARVE_OK : VARVE_END;
}

enum varve_status overlap_probe(const struct catalog *catalog, const struct history *line,
                                struct varve_client *client, const struct server_position *server,
                                enum overlap_match *ret_match, struct varve_error *ret_error)
{
    struct overlap overlap;
    *ret_match = MATCH_NONE;
    if (server->revision < line->highest)
        return VARVE_OK;
    RETURN_UNLESS_OK(overlap_read(catalog, line, line->highest, &overlap, ret_error));

    /* Ask for the last commit. If the server no longer has it, ask only for the position. */
    enum varve_status status = VARVE_HISTORY_GONE;
    if (overlap.state == OVERLAP_COMPARING)
        status = server_follow(client, server, overlap.since, probe_take, &overlap);
    if (status == VARVE_HISTORY_GONE) {
        overlap.state = OVERLAP_NONE;
        status = server_follow(client, server, line->highest, probe_take, &overlap);
    }

    if (status == VARVE_HISTORY_GONE || status == VARVE_HISTORY_CHANGED)
        return VARVE_OK;
    if (status != VARVE_END)
        return server_fail(client, status, ret_error);
    if (overlap.state != OVERLAP_DIFFERS)
        *ret_match = overlap.state == OVERLAP_PASSED ? MATCH_COMMIT : MATCH_POSITION;
    return VARVE_OK;
}
