/* Commits are compared by a hash, so that a large one need not be kept. */
#include "offsite/resume_overlap.h"

#include "base/hash.h"

uint64_t change_hash_add(uint64_t hash, const struct varve_client_change *change)
{
    /* Leave out the expiry, which depends on the clock of the node that sends the change. */
    const uint64_t parts[] = {hash,
                              change->kind,
                              change->item.revision,
                              change->time_ms,
                              hash_slice(change->item.key),
                              hash_slice(change->item.value),
                              hash_slice(change->end)};
    return hash_slice(varve_slice_of(parts, sizeof parts));
}

/* The callback for each change of an object. It leaves the last commit's hash in `expected`. */
static enum varve_status last_commit_hash(void *context, const struct varve_client_change *change)
{
    struct overlap *overlap = context;
    if (overlap->since != change->item.revision - 1) /* another commit begins */
        overlap->expected = 0;
    overlap->state = OVERLAP_COMPARING;
    overlap->since = change->item.revision - 1;
    overlap->expected = change_hash_add(overlap->expected, change);
    return VARVE_OK;
}

/* Returns the object of changes with the highest last revision from `low` to `high`, or NULL. Of
 * several it is the one that begins first. */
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

    /* An object has no commit if the store's revision has only jumped. Go back over such objects,
     * but not over a gap, until the callback finds a commit, and sets OVERLAP_COMPARING. */
    const struct object *changes = latest_find(history, end, end);
    while (changes != NULL) {
        status = catalog_get_changes(catalog, changes, last_commit_hash, ret_overlap, ret_error);
        /* At the store's beginning, even finding no commit is a result that can be compared: the
         * server must have none up to `end` either. A new group begins with its map. */
        const uint64_t beginning = history->group != NULL ? 1 : 0;
        if (changes->since <= beginning && ret_overlap->state != OVERLAP_COMPARING) {
            ret_overlap->state = OVERLAP_COMPARING;
            ret_overlap->since = changes->since;
        }
        if (status != VARVE_OK || ret_overlap->state == OVERLAP_COMPARING)
            break;
        changes = latest_find(history, changes->since, changes->last - 1);
    }

    if (status == VARVE_CORRUPT) { /* a damaged object leaves nothing to compare */
        ret_overlap->state = OVERLAP_NONE;
        ret_overlap->damaged_revision = changes->last;
        return VARVE_OK;
    }
    return status;
}

struct fetch {
    struct overlap *overlap;
    struct buf *lines;
    uint64_t time_ms;
};

/* The feed's callback for overlap_fetch. Ends the feed with VARVE_END after the whole commit. */
static enum varve_status on_fetch_change(void *context, const struct varve_client_change *change)
{
    struct fetch *fetch = context;
    if (change->kind == VARVE_CLIENT_CHANGE_START)
        return VARVE_OK;
    if (change->time_ms == 0 || change->item.revision != fetch->overlap->end)
        return VARVE_HISTORY_GONE; /* it is another commit, or none: only commits have a time */

    fetch->time_ms = change->time_ms;
    RETURN_UNLESS_OK(last_commit_hash(fetch->overlap, change));
    RETURN_UNLESS_OK(buf_append_slice(fetch->lines, change->json));
    RETURN_UNLESS_OK(buf_append_byte(fetch->lines, '\n'));
    return change->more ? VARVE_OK : VARVE_END;
}

uint64_t overlap_fetch(struct varve_client *client, const struct server_position *server,
                       struct buf *lines, struct overlap *ret_overlap)
{
    struct fetch fetch = {.overlap = ret_overlap, .lines = lines};
    *ret_overlap = (struct overlap){.end = server->revision};
    if (server->revision > 0 &&
        server_follow(client, server, server->revision - 1, on_fetch_change, &fetch) == VARVE_END)
        return fetch.time_ms;

    /* A recovery window can begin without it, since it continues nothing. */
    buf_clear(lines);
    ret_overlap->state = OVERLAP_PASSED;
    return 0;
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

/* The feed's callback for overlap_probe. Ends the feed with VARVE_END once the result is known. */
static enum varve_status on_probe_change(void *context, const struct varve_client_change *change)
{
    struct overlap *overlap = context;
    if (change->kind == VARVE_CLIENT_CHANGE_RETRY)
        return VARVE_UNREACHABLE;
    if (change->kind != VARVE_CLIENT_CHANGE_START)
        overlap_compare(overlap, change);
    return overlap->state == OVERLAP_COMPARING ? VARVE_OK : VARVE_END;
}

enum varve_status overlap_probe(const struct catalog *catalog, const struct history *timeline,
                                struct varve_client *client, const struct server_position *server,
                                enum overlap_match *ret_match, struct varve_error *ret_error)
{
    struct overlap overlap;
    *ret_match = MATCH_NONE;
    if (server->revision < timeline->highest) /* the server lacks commits of the timeline */
        return VARVE_OK;
    RETURN_UNLESS_OK(overlap_read(catalog, timeline, timeline->highest, &overlap, ret_error));

    /* Have the server repeat the timeline's last commit. If there is none to compare, or the server
     * no longer has it (VARVE_HISTORY_GONE), only see whether it can continue from the timeline's
     * end. */
    enum varve_status status = VARVE_HISTORY_GONE;
    if (overlap.state == OVERLAP_COMPARING)
        status = server_follow(client, server, overlap.since, on_probe_change, &overlap);
    if (status == VARVE_HISTORY_GONE) {
        overlap.state = OVERLAP_NONE;
        status = server_follow(client, server, timeline->highest, on_probe_change, &overlap);
    }

    if (status == VARVE_HISTORY_GONE || status == VARVE_HISTORY_CHANGED)
        return VARVE_OK;     /* the server cannot continue from the timeline's end */
    if (status != VARVE_END) /* the callback has not reached a result */
        return server_fail(client, status, ret_error);
    if (overlap.state != OVERLAP_DIFFERS)
        *ret_match = overlap.state == OVERLAP_PASSED ? MATCH_COMMIT : MATCH_POSITION;
    return VARVE_OK;
}
