/*
 * Follows GET /changes. The changes of a commit are held back until its last one has arrived, so a
 * connection that breaks inside a commit leaves the caller at a position to resume from. The
 * present keys may be more than memory holds; they are passed on at once, and begin again after a
 * break.
 */
#include <stdio.h>
#include <string.h>

#include "base/minmax.h"
#include "base/slice.h"
#include "client/client_impl.h"
#include "client/items/item_reader.h"
#include "client/items/line_splitter.h"
#include "client/physical_feed.h"
#include "os/clock.h"

#define HISTORY_DIGITS 16u
#define HEARTBEAT_DEFAULT_S 15u
#define PAUSE_MS_MIN 50u
#define PAUSE_MS_MAX 2000u
#define HELD_BYTES_MAX ((size_t)1536 << 20) /* of one commit, as lines and decoded */

struct subscription {
    struct varve_client *client;
    varve_client_change_fn each;
    void *context;
    bool is_physical;
    enum varve_status stopped; /* what `each` has returned */
    bool has_connected;
    char history[HISTORY_DIGITS + 1];
    char position[HISTORY_DIGITS + sizeof ".18446744073709551615"]; /* empty: none yet */
    uint64_t pause_ms;                                              /* before the next connection */
    struct item_reader reader; /* holds the line that was parsed last */
    /* Of the present connection: */
    struct request_lines lines;
    struct buf held; /* the changes of a commit whose last one is missing; see hold_change */
    bool has_started;
    char end_code[32]; /* of the line "end" */
};

/* Copies a string field of the current line to `ret_text`, and truncates it to fit. */
static enum varve_status copy_text(struct subscription *subscriber, enum item_field field,
                                   char *ret_text, size_t capacity)
{
    struct varve_slice text = {0};
    RETURN_UNLESS_OK(item_read_text(&subscriber->reader, field, &text));
    text.size = min_u64(text.size, capacity - 1);
    *slice_copy((uint8_t *)ret_text, text) = '\0';
    return VARVE_OK;
}

static enum varve_status call_subscriber(struct subscription *subscriber,
                                         struct varve_client_change *change)
{
    change->position = subscriber->position;
    subscriber->stopped = subscriber->each(subscriber->context, change);
    return subscriber->stopped;
}

/* Passes a change to the caller. The last line of a commit first advances the position. */
static enum varve_status deliver(struct subscription *subscriber,
                                 struct varve_client_change *change)
{
    if (!change->more)
        snprintf(subscriber->position, sizeof subscriber->position, "%s.%" PRIu64,
                 subscriber->history, change->item.revision);
    return call_subscriber(subscriber, change);
}

/* Handles the first line of a connection, which names the store's history. VARVE_INVALID: it is no
 * such line. */
static enum varve_status handle_start(struct subscription *subscriber,
                                      struct varve_client_change *change)
{
    char history[2 * HISTORY_DIGITS]; /* with room to notice a longer one */
    RETURN_UNLESS_OK(copy_text(subscriber, ITEM_FIELD_HISTORY, history, sizeof history));
    if (change->kind != VARVE_CLIENT_CHANGE_START || strlen(history) != HISTORY_DIGITS ||
        strspn(history, "0123456789abcdef") != HISTORY_DIGITS)
        return status_raise(VARVE_INVALID);
    memcpy(subscriber->history, history, sizeof subscriber->history);
    subscriber->has_started = subscriber->has_connected = true;
    if (subscriber->position[0] != '\0') /* the caller does not notice that the feed is resumed */
        return VARVE_OK;
    return deliver(subscriber, change);
}

/* Appends a change to `held`: the struct, and then the bytes of its slices, because the next line
 * reuses their memory. Holding only the line would take less memory, but it would have to be parsed
 * and decoded twice, and a backup must keep up with an import. */
static enum varve_status hold_change(struct buf *held, const struct varve_client_change *change)
{
    const struct varve_slice parts[] = {varve_slice_of(change, sizeof *change), change->json,
                                        change->item.key, change->item.value, change->end};
    for (size_t i = 0; i < ARRAY_COUNT(parts); i++) {
        if (held->size + parts[i].size > HELD_BYTES_MAX)
            return status_raise(VARVE_TOO_LARGE);
        RETURN_UNLESS_OK(buf_append_slice(held, parts[i]));
    }
    return VARVE_OK;
}

/* Passes the changes that were held back until their commit was complete to the caller, and empties
 * the buffer. A failure ends the connection, and the next one empties it. */
static enum varve_status deliver_held_changes(struct subscription *subscriber)
{
    struct buf *held = &subscriber->held;
    for (size_t at = 0; at < held->size;) {
        struct varve_client_change change;
        memcpy(&change, held->data + at, sizeof change);
        at += sizeof change;

        /* Point the slices to their copies, in the order of hold_change. */
        struct varve_slice *slices[] = {&change.json, &change.item.key, &change.item.value,
                                        &change.end};
        for (size_t i = 0; i < ARRAY_COUNT(slices); i++) {
            if (slices[i]->data != NULL) /* a member that the line lacks stays absent */
                slices[i]->data = held->data + at;
            at += slices[i]->size;
        }
        RETURN_UNLESS_OK(deliver(subscriber, &change));
    }
    buf_clear(held);
    return VARVE_OK;
}

/* Passes a change to the caller, or holds it back until the last line of its commit has arrived. So
 * a broken connection never leaves the caller with a part of a commit. */
static enum varve_status deliver_or_hold(struct subscription *subscriber,
                                         struct varve_client_change *change)
{
    subscriber->pause_ms = PAUSE_MS_MIN; /* the connection works, so the backoff begins anew */

    /* Before the first position come the keys that exist already, which may be too many to hold. A
     * commit of one line need not be held either. */
    if (subscriber->position[0] == '\0' || (!change->more && subscriber->held.size == 0))
        return deliver(subscriber, change);

    RETURN_UNLESS_OK(hold_change(&subscriber->held, change));
    return change->more ? VARVE_OK : deliver_held_changes(subscriber);
}

/* Handles one line of the change feed: its start, a change, or its end. */
static enum varve_status on_feed_line(void *context, struct varve_slice line)
{
    struct subscription *subscriber = context;
    struct varve_client_change change;
    enum varve_status status = item_read_change(&subscriber->reader, line, &change);

    /* The line "end" is no change. Its code says why the server is about to close the feed. */
    if (status == VARVE_INVALID && item_field_is(&subscriber->reader, ITEM_FIELD_OP, "end"))
        return copy_text(subscriber, ITEM_FIELD_CODE, subscriber->end_code,
                         sizeof subscriber->end_code);

    if (status == VARVE_OK && change.kind == CHANGE_HANDOVER && !subscriber->is_physical)
        return status_raise(VARVE_CORRUPT); /* the caller does not know this kind */

    if (status == VARVE_OK && subscriber->has_started)
        status = deliver_or_hold(subscriber, &change);
    else if (status == VARVE_OK)
        status = handle_start(subscriber, &change);
    if (status == VARVE_INVALID) /* the server has sent a malformed line */
        return status_raise(VARVE_CORRUPT);
    return status;
}

/* Stores in the client why the server has ended the feed, and returns the status for that.
 * VARVE_UNREACHABLE makes the caller reconnect: the new request either resumes the feed, or is
 * refused with the full reason. */
static enum varve_status report_end_of_feed(struct subscription *subscriber)
{
    static const char *const reconnect_codes[] = {
        "", "draining", "busy", "no_quorum", "invalid_token", "history_gone", "history_changed"};
    struct varve_client *client = subscriber->client;
    enum varve_status status =
        strcmp(subscriber->end_code, "corruption") == 0 ? VARVE_CORRUPT : VARVE_IO;
    for (size_t i = 0; i < ARRAY_COUNT(reconnect_codes); i++)
        if (strcmp(reconnect_codes[i], subscriber->end_code) == 0)
            status = VARVE_UNREACHABLE;
    snprintf(client->failure.code, sizeof client->failure.code, "%s", subscriber->end_code);
    return request_fail(client, status, "the server closed the feed (%s)",
                        subscriber->end_code[0] != '\0' ? subscriber->end_code : "no reason given");
}

/* Connects to the change feed, at the subscriber's position if it has one, and passes on changes
 * until the connection ends. A feed is endless, so this always returns a failure. */
static enum varve_status read_feed(struct subscription *subscriber,
                                   const struct varve_client_follow *follow)
{
    struct varve_client *client = subscriber->client;
    const struct varve_client_range range = {.prefix = follow->prefix,
                                             .start = follow->start,
                                             .end = follow->end,
                                             .group = follow->group};
    const uint32_t heartbeat_s =
        follow->heartbeat_s != 0 ? follow->heartbeat_s : HEARTBEAT_DEFAULT_S;
    const bool resumes = subscriber->position[0] != '\0';
    const char *since = resumes ? subscriber->position : follow->since;
    struct http_request request = {
        .method = "GET",
        .wait_ms =
            (uint32_t)min_u64(heartbeat_s * UINT64_C(1000) + client_timeout_ms(client), UINT32_MAX),
        .headers = {"Accept: application/x-ndjson"},
        .part = request_split_lines,
        .context = &subscriber->lines,
    };
    buf_clear(&subscriber->lines.rest);
    buf_clear(&subscriber->held);
    subscriber->has_started = false;
    subscriber->end_code[0] = '\0';

    RETURN_UNLESS_OK(target_begin_range(client, "/changes?encoding=utf8", &range));
    RETURN_UNLESS_OK(target_add_uint(client, "heartbeat", heartbeat_s));
    if (since != NULL)
        RETURN_UNLESS_OK(target_add_bytes(client, "since", varve_slice_str(since)));
    if (follow->initial && !resumes)
        RETURN_UNLESS_OK(target_add_bytes(client, "initial", varve_slice_str("true")));
    if (follow->keys_only)
        RETURN_UNLESS_OK(target_add_bytes(client, "keys_only", varve_slice_str("true")));
    if (subscriber->is_physical)
        RETURN_UNLESS_OK(target_add_bytes(client, "physical", varve_slice_str("true")));
    RETURN_UNLESS_OK(request_perform(client, &request));
    return report_end_of_feed(subscriber);
}

static enum varve_status subscribe(struct varve_client *client,
                                   const struct varve_client_follow *follow, bool is_physical,
                                   varve_client_change_fn each, void *context)
{
    struct subscription subscriber = {.client = client,
                                      .each = each,
                                      .context = context,
                                      .is_physical = is_physical,
                                      .pause_ms = PAUSE_MS_MIN};
    subscriber.lines = (struct request_lines){.each = on_feed_line, .context = &subscriber};
    if (follow->since != NULL && follow->since[0] == '\0')
        return request_fail(client, VARVE_INVALID, "the position is empty");
    enum varve_status status = read_feed(&subscriber, follow);

    /* Reconnect with exponential backoff, until the callback ends that. A server that was never
     * reached is not tried again, because its address may be wrong. */
    while (subscriber.stopped == VARVE_OK && subscriber.has_connected &&
           request_failure_is_transient(client)) {
        struct varve_client_change retry = {.kind = VARVE_CLIENT_CHANGE_RETRY};
        if (call_subscriber(&subscriber, &retry) != VARVE_OK)
            break;
        sleep_us(subscriber.pause_ms * 1000);
        subscriber.pause_ms = min_u64(2 * subscriber.pause_ms, PAUSE_MS_MAX);
        status = read_feed(&subscriber, follow);
    }

    buf_deinit(&subscriber.lines.rest);
    buf_deinit(&subscriber.held);
    item_reader_deinit(&subscriber.reader);
    if (subscriber.stopped != VARVE_OK)
        return request_fail(client, subscriber.stopped, "%s",
                            varve_status_text(subscriber.stopped));
    return status;
}

enum varve_status varve_client_follow(struct varve_client *client,
                                      const struct varve_client_follow *follow,
                                      varve_client_change_fn each, void *context)
{
    return subscribe(client, follow, /* is_physical */ false, each, context);
}

enum varve_status physical_feed_follow(struct varve_client *client,
                                       const struct varve_client_follow *follow,
                                       varve_client_change_fn each, void *context)
{
    return subscribe(client, follow, /* is_physical */ true, each, context);
}
