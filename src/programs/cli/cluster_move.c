/*
 * varve cluster move and rebalance. Slots move from group A to group B in these steps:
 *
 * 1. A's map gets phase `copying`, with a new id.
 * 2. B's map gets phase `importing`. What an earlier attempt has left in B is deleted.
 * 3. From a position in A's changes on, pages of A's keys and its changes are copied in turns.
 * 4. A's map gets phase `frozen`, and the changes up to that revision are copied.
 * 5. A's map gives the slots to B, with phase `given`. This is the commit.
 * 6. B's nodes see that, take the slots and drop the move.
 * 7. The keys are deleted in A, and A drops the move.
 *
 * Maps change only by If-Match, and each request for keys carries the id. So a command that was
 * overtaken changes nothing. No request is repeated that may have had an effect: it could arrive
 * after newer ones. Every failure ends the command; the next one continues at 7, or begins at 1.
 */
#include "programs/cli/cluster.h"

#include <stdlib.h>
#include <string.h>

#include "base/slice.h"
#include "os/env.h"
#include "os/sync.h"
#include "programs/cli/output.h"
#include "json/json_cursor.h"

#define REVISION_GAP (UINT64_C(1) << 32) /* B's revisions begin so far above A's */
#define BATCH_BYTES ((size_t)2 << 20)
#define BATCH_LINES 10000u
#define CATCH_UP_MS 200u /* A is frozen once a round of changes takes no longer */
#define CATCH_UP_ROUNDS 10u
#define POLL_US 20000u
#define TEXT_BYTES 64u

struct mover {
    struct varve_client *client;
    struct group *from, *to;
    unsigned first, last;
    char id[SLOT_ID_BYTES];
    struct buf lines; /* operations that have not been sent */
    size_t line_count, batch_bytes;
    struct buf cursor;        /* of the next page; empty: none */
    char history[TEXT_BYTES]; /* with `position`: A's changes up to there have been read */
    uint64_t position;
    uint64_t keys, frozen_ms;
    struct progress progress;
    /* While A's next pages are read, a thread sends the lines before them to B. */
    pthread_t sender;
    bool has_sender;
    struct varve_client *sender_client;
    struct buf sent;
    enum varve_status sender_status;
};

/* Copying. Items and changes pass from A to B as text, because a batch takes them nearly as they
 * are. */

/* A page of keys, or the response to a long poll. It borrows from the client. */
struct page {
    struct varve_slice list, cursor, history;
    uint64_t revision;
};

static struct varve_slice unquote(struct varve_slice text)
{
    return text.size > 2 ? varve_slice_of(text.data + 1, text.size - 2) : (struct varve_slice){0};
}

static enum varve_status fail_malformed(struct mover *mover)
{
    return request_fail(mover->client, VARVE_CORRUPT,
                        "unexpected response; is this server varved?");
}

/* Sends client->target, with the move's id. */
static enum varve_status send_to(const struct mover *mover, struct varve_client *client,
                                 struct group *group, struct request *request)
{
    if (cli_interrupted)
        return request_fail(client, VARVE_CANCELLED, "interrupted");
    client->nodes = &group->nodes;
    enum varve_status status = target_add_bytes(client, "move", varve_slice_str(mover->id));
    if (status == VARVE_OK)
        status = request_perform(client, request);
    client->nodes = &client->named;
    return status;
}

static enum varve_status read_page(struct mover *mover, struct group *group, struct page *ret_page)
{
    struct request request = {.method = "GET", .headers = {"Accept: application/json"}};
    enum varve_status status = send_to(mover, mover->client, group, &request);
    if (status != VARVE_OK)
        return status;
    if (mover->client->response.size == 0)
        return fail_malformed(mover);
    struct json_cursor cursor = json_cursor_of(buf_slice(&mover->client->response));
    *ret_page = (struct page){0};
    for (struct varve_slice name, value; json_take_member(&cursor, &name, &value);) {
        if (slice_is(name, "\"items\"") || slice_is(name, "\"changes\""))
            ret_page->list = value;
        else if (slice_is(name, "\"next_cursor\""))
            ret_page->cursor = unquote(value);
        else if (slice_is(name, "\"history\""))
            ret_page->history = unquote(value);
        else if (slice_is(name, "\"revision\"") && !json_is_at_end(&cursor))
            ret_page->revision = strtoull((const char *)value.data, NULL, 10);
    }
    return json_take(&cursor, '}') && ret_page->list.size > 0 && ret_page->revision != 0
               ? VARVE_OK
               : fail_malformed(mover);
}

/* Appends the operation that repeats an item or a change, or that `deletes` an item. A put has no
 * "op", because only then can it have an expiry time. */
static enum varve_status add_line(struct buf *lines, struct varve_slice object, bool deletes)
{
    struct json_cursor cursor = json_cursor_of(object);
    enum varve_status status = buf_reserve(lines, object.size + sizeof "\"op\":\"delete\",\n");
    if (status != VARVE_OK)
        return status;
    uint8_t *end = lines->data + lines->size;
    end = slice_copy(end, varve_slice_str(deletes ? "{\"op\":\"delete\"," : "{"));

    /* A delete needs only the key. Otherwise leave out what the receiving group must not get. */
    for (struct varve_slice name, value; json_take_member(&cursor, &name, &value);) {
        if (deletes ? !slice_begins(name, varve_slice_str("\"key"))
                    : slice_is(name, "\"revision\"") || slice_is(name, "\"more\"") ||
                          slice_is(name, "\"time_ms\"") ||
                          (slice_is(name, "\"op\"") && slice_is(value, "\"put\"")))
            continue;
        end = slice_copy(end, varve_slice_of(name.data, (size_t)(cursor.at - name.data)));
        *end++ = ',';
    }
    end[-1] = '}';
    *end++ = '\n';
    lines->size = (size_t)(end - lines->data);
    return VARVE_OK;
}

static enum varve_status add_lines(struct mover *mover, const struct page *page, bool deletes)
{
    struct json_cursor cursor = json_cursor_of(page->list);
    for (struct varve_slice object; (json_take(&cursor, '[') || json_take(&cursor, ',')) &&
                                    json_is_next(&cursor, '{') && json_take_value(&cursor, &object);
         mover->line_count++)
        if (add_line(&mover->lines, object, deletes) != VARVE_OK)
            return request_no_memory(mover->client);
    return json_take(&cursor, ']') ? VARVE_OK : fail_malformed(mover);
}

/* Returns the first lines, at least one, that fit into a batch. */
static struct varve_slice first_batch(struct varve_slice lines, size_t max_bytes, size_t *ret_count)
{
    size_t size = 0;
    for (*ret_count = 0; size < lines.size && *ret_count < BATCH_LINES; ++*ret_count) {
        const uint8_t *feed = memchr(lines.data + size, '\n', lines.size - size);
        if (size > 0 && (size_t)(feed - lines.data) >= max_bytes)
            break;
        size = (size_t)(feed - lines.data) + 1;
    }
    return varve_slice_of(lines.data, size);
}

/* Sends the lines, one batch at a time, in batches that are as small as the group demands. */
static enum varve_status send_batches(struct mover *mover, struct varve_client *client,
                                      struct group *group, struct varve_slice rest)
{
    while (rest.size > 0) {
        struct request request = {.method = "POST",
                                  .writes = true,
                                  .has_body = true,
                                  .headers = {"Content-Type: application/x-ndjson"}};
        size_t count = 0;
        const struct varve_slice batch = first_batch(rest, mover->batch_bytes, &count);
        if (buf_assign(&client->body, batch) != VARVE_OK)
            return request_no_memory(client);
        enum varve_status status = target_begin(client, "/kv/batch");
        if (status == VARVE_OK)
            status = send_to(mover, client, group, &request);

        /* The group's limit for bodies is not known, so halve the batch until it fits. */
        if (status == VARVE_TOO_LARGE && count > 1)
            mover->batch_bytes = batch.size / 2;
        else if (status != VARVE_OK)
            return status;
        else
            rest = slice_skip(rest, batch.size);
    }
    return VARVE_OK;
}

static void *run_sender(void *context)
{
    struct mover *mover = context;
    mover->sender_status =
        send_batches(mover, mover->sender_client, mover->to, buf_slice(&mover->sent));
    return NULL;
}

/* Waits until all lines that were handed to the sender are written. Returns the first failure. */
static enum varve_status join_sender(struct mover *mover, enum varve_status status)
{
    if (!mover->has_sender)
        return status;
    pthread_join(mover->sender, NULL);
    mover->has_sender = false;
    if (status == VARVE_OK)
        mover->client->failure = mover->sender_client->failure;
    return status == VARVE_OK ? mover->sender_status : status;
}

/* Begins to send the lines to B, after those before them. */
static enum varve_status start_sender(struct mover *mover)
{
    enum varve_status status = join_sender(mover, VARVE_OK);
    if (status == VARVE_OK && mover->sender_client == NULL)
        status = client_copy(mover->client, &mover->sender_client);
    if (status != VARVE_OK)
        return status;

    /* Swap the buffers: the sender gets the lines, and the next ones reuse its memory. */
    const struct buf spare = mover->sent;
    mover->sent = mover->lines;
    mover->lines = spare;
    mover->lines.size = mover->line_count = 0;
    status = thread_start(&mover->sender, run_sender, mover);
    mover->has_sender = status == VARVE_OK;
    return mover->has_sender ? VARVE_OK
                             : request_fail(mover->client, status, "%s", status_reason(status));
}

static bool is_batch_full(const struct mover *mover)
{
    return mover->lines.size >= BATCH_BYTES || mover->line_count >= BATCH_LINES / 2;
}

/* Adds the group's next pages of the moving keys, until a batch is full or there are no more. */
static enum varve_status add_keys(struct mover *mover, struct group *group, bool deletes,
                                  uint64_t *ret_revision)
{
    struct varve_client *client = mover->client;
    enum varve_status status = VARVE_OK;
    do {
        struct page page = {0};
        status = target_begin(client, deletes ? "/kv/range?limit=1000&keys_only=true"
                                              : "/kv/range?limit=1000");
        if (status == VARVE_OK)
            status = target_add_bytes(client, "cursor", buf_slice(&mover->cursor));
        if (status == VARVE_OK)
            status = read_page(mover, group, &page);
        if (status == VARVE_OK)
            status = add_lines(mover, &page, deletes);
        if (status == VARVE_OK && buf_assign(&mover->cursor, page.cursor) != VARVE_OK)
            status = request_no_memory(client);
        *ret_revision = page.revision;
    } while (status == VARVE_OK && mover->cursor.size > 0 && !is_batch_full(mover) &&
             (deletes || *ret_revision == mover->position));
    return status;
}

static enum varve_status delete_keys(struct mover *mover, struct group *group)
{
    enum varve_status status = VARVE_OK;
    uint64_t revision = 0;
    do {
        status = add_keys(mover, group, true, &revision);
        if (status == VARVE_OK)
            status = send_batches(mover, mover->client, group, buf_slice(&mover->lines));
        mover->lines.size = mover->line_count = 0;
    } while (status == VARVE_OK && mover->cursor.size > 0);
    return status;
}

/* Without `since`, the page says where A's changes end now. */
static enum varve_status poll_changes(struct mover *mover, const char *since, struct page *ret_page)
{
    enum varve_status status = target_begin(mover->client, "/changes?wait=0");
    if (status == VARVE_OK)
        status = target_add_bytes(mover->client, "since", varve_slice_str(since));
    return status == VARVE_OK ? read_page(mover, mover->from, ret_page) : status;
}

/* Adds A's changes up to `revision` at least. */
static enum varve_status add_changes(struct mover *mover, uint64_t revision)
{
    enum varve_status status = VARVE_OK;
    while (status == VARVE_OK && mover->position < revision) {
        char since[2 * TEXT_BYTES];
        struct page page = {0};
        snprintf(since, sizeof since, "%s.%" PRIu64, mover->history, mover->position);
        status = poll_changes(mover, since, &page);
        if (status == VARVE_OK)
            status = page.revision > mover->position ? add_lines(mover, &page, false)
                                                     : fail_malformed(mover);
        if (status == VARVE_OK && is_batch_full(mover))
            status = start_sender(mover);
        mover->position = page.revision;
    }
    return status;
}

static enum varve_status copy_changes(struct mover *mover, uint64_t revision)
{
    enum varve_status status = add_changes(mover, revision);
    return join_sender(mover, status == VARVE_OK ? start_sender(mover) : status);
}

/* A page is never older than the changes before it. It may be newer than those after it, but they
 * lead up to it again. */
static enum varve_status copy_keys(struct mover *mover)
{
    enum varve_status status = VARVE_OK;
    do {
        const size_t count = mover->line_count;
        uint64_t revision = 0;
        status = add_keys(mover, mover->from, false, &revision);
        progress_set(&mover->progress, mover->keys += mover->line_count - count);
        if (status == VARVE_OK)
            status = add_changes(mover, revision);
        if (status == VARVE_OK && is_batch_full(mover))
            status = start_sender(mover);
    } while (status == VARVE_OK && mover->cursor.size > 0);
    return status;
}

/* Leaves few changes for the time in which writes wait. */
static enum varve_status catch_up(struct mover *mover)
{
    enum varve_status status = VARVE_OK;
    for (unsigned round = 0; status == VARVE_OK && round < CATCH_UP_ROUNDS; round++) {
        const uint64_t begun_ms = monotonic_ms();
        struct page now = {0};
        status = poll_changes(mover, "", &now);
        if (status == VARVE_OK)
            status = copy_changes(mover, now.revision);
        if (monotonic_ms() - begun_ms <= CATCH_UP_MS)
            break;
    }
    return status;
}

/* The count costs a scan, and serves only the progress bar. */
static uint64_t count_keys(struct mover *mover)
{
    struct varve_client *client = mover->client;
    struct request request = {
        .method = "GET", .may_take_long = true, .headers = {"Accept: application/json"}};
    if (!progress_is_wanted(false) ||
        target_begin(client, "/kv/range?count_only=true") != VARVE_OK ||
        send_to(mover, client, mover->from, &request) != VARVE_OK)
        return 0;
    json_t *response =
        json_loadb((const char *)client->response.data, client->response.size, 0, NULL);
    const uint64_t count = (uint64_t)json_integer_value(json_object_get(response, "count"));
    json_decref(response);
    return count;
}

/* Step 3. */
static enum varve_status copy(struct mover *mover)
{
    struct page now = {0};
    progress_begin(&mover->progress, "keys", false, count_keys(mover));
    enum varve_status status = poll_changes(mover, "", &now);
    if (status == VARVE_OK && (now.history.size == 0 || now.history.size >= TEXT_BYTES))
        status = fail_malformed(mover);
    if (status == VARVE_OK) {
        *slice_copy((uint8_t *)mover->history, now.history) = 0;
        mover->position = now.revision;
        status = join_sender(mover, copy_keys(mover));
    }
    progress_end(&mover->progress);
    return status == VARVE_OK ? catch_up(mover) : status;
}

/* The maps */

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
    if (phase == SLOT_GIVEN)
        memset(map->owners + mover->first, to, mover->last - mover->first + 1);
    return cluster_write_map(mover->client, group);
}

/* Steps 4 and 5. */
static enum varve_status hand_over(struct mover *mover, uint64_t above)
{
    struct varve_client *client = mover->client;
    const uint64_t begun_ms = monotonic_ms();
    enum varve_status status = set_phase(mover, mover->from, SLOT_FROZEN, 0);
    if (status != VARVE_OK)
        return status;

    /* B's revisions must stay above A's, or a moved key's revision could fall. */
    status = mover->from->map_revision < above
                 ? copy_changes(mover, mover->from->map_revision)
                 : request_fail(client, VARVE_BUSY, "there were too many commits during the move");
    if (status == VARVE_OK) {
        status = set_phase(mover, mover->from, SLOT_GIVEN, 0);
        mover->frozen_ms = monotonic_ms() - begun_ms;
        return status;
    }
    /* If this fails too, A does the same after ten seconds. */
    const struct varve_client_failure cause = client->failure;
    (void)!set_phase(mover, mover->from, SLOT_NO_MOVE, 0);
    client->failure = cause;
    return status;
}

/* Steps 1 to 5. */
static enum varve_status give(struct mover *mover)
{
    uint64_t random[2];
    enum varve_status status = env_random(env_posix(), random, sizeof random);
    if (status != VARVE_OK)
        return request_fail(mover->client, status, "no random id: %s", status_reason(status));
    snprintf(mover->id, sizeof mover->id, "%016" PRIx64 "%016" PRIx64, random[0], random[1]);

    status = set_phase(mover, mover->from, SLOT_COPYING, 0);
    const uint64_t above = mover->from->map_revision + REVISION_GAP;
    if (status == VARVE_OK)
        status = set_phase(mover, mover->to, SLOT_IMPORTING, above);
    if (status == VARVE_OK)
        status = delete_keys(mover, mover->to);
    if (status == VARVE_OK)
        status = copy(mover);
    return status == VARVE_OK ? hand_over(mover, above) : status;
}

/* A's keys may be the last copy, if B has lost the move by a restore. */
static enum varve_status check_taken(struct mover *mover)
{
    struct varve_client *client = mover->client;
    if (has_slots(mover, mover->to) || groups_survey(client, false) == VARVE_OK)
        return VARVE_OK;
    const struct varve_client_failure cause = client->failure;
    return request_fail(client, cause.status,
                        "group %s does not have the slots, so group %s keeps their keys (%s)",
                        mover->to->listed.name, mover->from->listed.name, cause.text);
}

/* Waits until B's map no longer has this move. B may have passed the slots on by now, so only the
 * id tells. */
static enum varve_status await_target(struct mover *mover)
{
    struct varve_client *client = mover->client;
    const uint64_t end_ms = monotonic_ms() + client->timeout_ms;
    for (;;) {
        const enum varve_status status = group_read(client, mover->to);
        if (status != VARVE_OK || !has_move(mover->to) ||
            strcmp(mover->to->map->move.id, mover->id) != 0)
            return status;

        if (monotonic_ms() >= end_ms || cli_interrupted)
            return request_fail(client, VARVE_BUSY,
                                "group %s has not taken the slots; can its nodes reach group %s?",
                                mover->to->listed.name, mover->from->listed.name);
        sleep_us(POLL_US);
    }
}

/* Steps 6 and 7. */
static enum varve_status finish(struct mover *mover)
{
    enum varve_status status = await_target(mover);
    if (status == VARVE_OK)
        status = check_taken(mover);
    if (status == VARVE_OK)
        status = delete_keys(mover, mover->from);
    return status == VARVE_OK ? set_phase(mover, mover->from, SLOT_NO_MOVE, 0) : status;
}

/* B's map first: if A's then has no `given`, it never will for the id in B's. */
static enum varve_status read_maps(struct mover *mover)
{
    enum varve_status status = group_read(mover->client, mover->to);
    return status == VARVE_OK ? group_read(mover->client, mover->from) : status;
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
        printf(",\"keys\":%" PRIu64 ",\"ms\":%" PRIu64 ",\"frozen_ms\":%" PRIu64 "}", mover->keys,
               ms, mover->frozen_ms);
    else if (mover->history[0] != '\0')
        printf(": %" PRIu64 " keys in %.1f s, frozen for %" PRIu64 " ms", mover->keys,
               (double)ms / 1000, mover->frozen_ms);
    printf("\n");
    (void)fflush(stdout); /* output_end reports a failure */
}

static enum varve_status run_move(const struct cli *cli, struct mover *mover)
{
    const uint64_t begun_ms = monotonic_ms();
    enum varve_status status = read_maps(mover);

    /* After the commit, only the same move can be finished. Before it, a new one begins. */
    if (status == VARVE_OK && is_given(mover)) {
        memcpy(mover->id, mover->from->map->move.id, sizeof mover->id);
    } else if (status == VARVE_OK) {
        status = check_start(mover);
        if (status == VARVE_OK)
            status = give(mover);
    }
    if (status == VARVE_OK)
        status = finish(mover);
    if (status == VARVE_OK)
        print_move(cli, mover, "moved", monotonic_ms() - begun_ms);
    return status;
}

static enum varve_status run_abort(const struct cli *cli, struct mover *mover)
{
    enum varve_status status = read_maps(mover);
    if (status == VARVE_OK && is_given(mover))
        return request_fail(mover->client, VARVE_INVALID,
                            "group %s has given the slots away; run the move again to finish it",
                            mover->from->listed.name);

    if (status == VARVE_OK && has_own_move(mover, mover->from))
        status = set_phase(mover, mover->from, SLOT_NO_MOVE, 0);
    if (status == VARVE_OK && has_own_move(mover, mover->to)) {
        memcpy(mover->id, mover->to->map->move.id, sizeof mover->id);
        status = delete_keys(mover, mover->to);
        if (status == VARVE_OK)
            status = set_phase(mover, mover->to, SLOT_NO_MOVE, 0);
    }
    if (status == VARVE_OK)
        print_move(cli, mover, "aborted moving", 0);
    return status;
}

static enum varve_status run(const struct cli *cli, struct mover mover, bool aborts)
{
    mover.batch_bytes = 2 * BATCH_BYTES;
    if (GIVEN(cli, dry_run)) {
        print_move(cli, &mover, aborts ? "would abort moving" : "would move", 0);
        return VARVE_OK;
    }
    enum varve_status status = (aborts ? run_abort : run_move)(cli, &mover);
    const struct varve_client_failure cause = mover.client->failure;
    varve_client_close(mover.sender_client);
    buf_deinit(&mover.sent);
    buf_deinit(&mover.lines);
    buf_deinit(&mover.cursor);
    if (status == VARVE_OK || mover.id[0] == '\0')
        return status;
    return request_fail(mover.client, status, "%s; the move is not done, run the command again",
                        cause.text);
}

/* varve cluster move */

/* Sets mover->from: the source of such a move if there is one, else the owner. NULL: neither. */
static void find_source(struct mover *mover, bool aborts)
{
    struct groups *groups = mover->client->groups;
    struct group *owner = NULL, *source = NULL;
    for (struct group *group = groups->at; group < groups->at + groups->count; group++) {
        if (group->is_read && group->map->owners[mover->first] == group->self)
            owner = group;
        if (group->is_read && has_own_move(mover, group) &&
            (group != mover->to || (aborts && source == NULL)))
            source = group_at(mover->client, group, group->map->move.from);
    }
    mover->from = source != NULL || aborts ? source : owner;
}

enum varve_status cluster_move(struct cli *cli, unsigned first, unsigned last)
{
    struct varve_client *client = cli->store->client;
    struct mover mover = {.client = client, .first = first, .last = last};
    /* An unfinished move may have left slots without an owner, and other groups may be down. */
    const enum varve_status surveyed = groups_survey(client, true);
    if (client->groups == NULL)
        return surveyed;
    mover.to = groups_find(client, TEXT_OF(cli, to));
    if (mover.to == NULL)
        return request_fail(client, VARVE_INVALID, "the store has no group %s", TEXT_OF(cli, to));

    find_source(&mover, GIVEN(cli, abort));
    if (mover.from != NULL && mover.from != mover.to)
        return run(cli, mover, GIVEN(cli, abort));
    /* There is nothing to do, unless a silent group has such a move. */
    enum varve_status status = surveyed == VARVE_OK ? cluster_read_maps(client, "") : surveyed;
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

/* Finishes the moves that have given their slots away, and aborts the others. */
static enum varve_status clear_moves(const struct cli *cli, struct varve_client *client)
{
    enum varve_status status = groups_survey(client, true);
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
        if (status == VARVE_OK)
            status = run(cli, mover, !is_given(&mover));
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

enum varve_status cluster_rebalance(struct cli *cli)
{
    struct varve_client *client = cli->store->client;
    int surplus[SLOT_GROUPS_MAX] = {0};
    uint8_t owners[SLOT_COUNT];
    enum varve_status status = clear_moves(cli, client);
    if (status == VARVE_OK)
        status = cluster_read_maps(client, "");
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
