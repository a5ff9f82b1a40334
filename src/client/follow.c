/*
 * Follows GET /changes. The lines of a commit are held back until its last one has arrived, so a
 * connection that breaks inside a commit leaves the caller at a position to resume from. The
 * present keys may be more than memory holds; they are passed on at once, and begin again after a
 * break.
 */
#include <stdio.h>
#include <string.h>

#include "base/minmax.h"
#include "client/item.h"
#include "client/request.h"
#include "os/sync.h"

#define HISTORY_DIGITS 16u
#define HEARTBEAT_DEFAULT_S 15u
#define PAUSE_MS_MIN 50u
#define PAUSE_MS_MAX 2000u

struct subscriber {
    struct varve_client *client;
    varve_client_change_fn each;
    void *context;
    enum varve_status stopped; /* what `each` has returned */
    bool has_connected;
    char history[HISTORY_DIGITS + 1];
    char position[HISTORY_DIGITS + sizeof ".18446744073709551615"]; /* empty: none yet */
    uint64_t pause_ms;                                              /* before the next connection */
    struct change_memory memory; /* of the line that was parsed last */
    /* Of the present connection: */
    struct request_lines lines;
    struct buf held; /* the lines of a commit whose last one is missing */
    bool has_started;
    char end_code[32]; /* of the line "end" */
};

static const char *text_of(json_t *object, const char *name)
{
    const char *text = json_string_value(json_object_get(object, name));
    return text != NULL ? text : "";
}

static enum varve_status tell(struct subscriber *subscriber, struct varve_client_change *change)
{
    change->position = subscriber->position;
    return subscriber->stopped = subscriber->each(subscriber->context, change);
}

static enum varve_status pass_on(struct subscriber *subscriber, struct varve_client_change *change)
{
    if (!change->more)
        snprintf(subscriber->position, sizeof subscriber->position, "%s.%" PRIu64,
                 subscriber->history, change->item.revision);
    return tell(subscriber, change);
}

/* VARVE_INVALID: the line is malformed. */
static enum varve_status take_start(struct subscriber *subscriber,
                                    struct varve_client_change *change)
{
    const char *history = text_of(subscriber->memory.envelope.tree, "history");
    if (change->kind != VARVE_CLIENT_CHANGE_START || strlen(history) != HISTORY_DIGITS ||
        strspn(history, "0123456789abcdef") != HISTORY_DIGITS)
        return status_raise(VARVE_INVALID);
    memcpy(subscriber->history, history, sizeof subscriber->history);
    subscriber->has_started = subscriber->has_connected = true;
    return subscriber->position[0] == '\0' ? pass_on(subscriber, change) : VARVE_OK;
}

static enum varve_status pass_on_held(struct subscriber *subscriber)
{
    struct buf *text = &subscriber->held;
    enum varve_status status = VARVE_OK;
    for (size_t at = 0; status == VARVE_OK && at < text->size;) {
        const uint8_t *feed = memchr(text->data + at, '\n', text->size - at);
        const struct varve_slice line =
            varve_slice_of(text->data + at, (size_t)(feed - text->data) - at);
        struct varve_client_change change;
        status = item_read_change(line, &subscriber->memory, &change);
        if (status == VARVE_OK)
            status = pass_on(subscriber, &change);
        at += line.size + 1;
    }
    buf_clear(text);
    return status;
}

static enum varve_status take_change(struct subscriber *subscriber,
                                     struct varve_client_change *change)
{
    struct buf *text = &subscriber->held;
    subscriber->pause_ms = PAUSE_MS_MIN;

    /* Only a commit of several lines is held back. Without a position, these are the present keys.
     */
    if (subscriber->position[0] == '\0' || (!change->more && text->size == 0))
        return pass_on(subscriber, change);

    if (text->size + change->json.size > 4 * REQUEST_BODY_BYTES_MAX)
        return status_raise(VARVE_TOO_LARGE);
    enum varve_status status = buf_append_slice(text, change->json);
    if (status == VARVE_OK)
        status = buf_append_byte(text, '\n');
    return status == VARVE_OK && !change->more ? pass_on_held(subscriber) : status;
}

static enum varve_status take_line(void *context, struct varve_slice line)
{
    struct subscriber *subscriber = context;
    struct varve_client_change change;
    enum varve_status status = item_read_change(line, &subscriber->memory, &change);
    json_t *object = subscriber->memory.envelope.tree;
    if (strcmp(text_of(object, "op"), "end") == 0) {
        snprintf(subscriber->end_code, sizeof subscriber->end_code, "%s", text_of(object, "code"));
        return VARVE_OK;
    }

    if (status == VARVE_OK)
        status = (subscriber->has_started ? take_change : take_start)(subscriber, &change);
    return status == VARVE_INVALID ? status_raise(VARVE_CORRUPT) : status;
}

/* The server has ended the stream. VARVE_UNREACHABLE: a new request either resumes, or is refused
 * with the full reason. */
static enum varve_status explain_end(struct subscriber *subscriber)
{
    static const char *const codes[] = {
        "", "draining", "busy", "no_quorum", "invalid_token", "history_gone", "history_changed"};
    struct varve_client *client = subscriber->client;
    enum varve_status status =
        strcmp(subscriber->end_code, "corruption") == 0 ? VARVE_CORRUPT : VARVE_IO;
    for (size_t i = 0; i < ARRAY_COUNT(codes); i++)
        if (strcmp(codes[i], subscriber->end_code) == 0)
            status = VARVE_UNREACHABLE;
    snprintf(client->failure.code, sizeof client->failure.code, "%s", subscriber->end_code);
    return request_fail(client, status, "the server has ended the feed (%s)",
                        subscriber->end_code[0] != '\0' ? subscriber->end_code : "no reason given");
}

/* Reads one connection to its end, which is always a failure. */
static enum varve_status read_feed(struct subscriber *subscriber,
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
    struct request request = {
        .method = "GET",
        .wait_ms = (uint32_t)min_u64(heartbeat_s * UINT64_C(1000) + client->timeout_ms, UINT32_MAX),
        .headers = {"Accept: application/x-ndjson"},
        .part = request_split_lines,
        .context = &subscriber->lines,
    };
    buf_clear(&subscriber->lines.rest);
    buf_clear(&subscriber->held);
    subscriber->has_started = false;
    subscriber->end_code[0] = '\0';

    enum varve_status status = target_begin_range(client, "/changes?encoding=utf8", &range);
    if (status == VARVE_OK)
        status = target_add_uint(client, "heartbeat", heartbeat_s);
    if (status == VARVE_OK && since != NULL)
        status = target_add_bytes(client, "since", varve_slice_str(since));
    if (status == VARVE_OK && follow->initial && !resumes)
        status = target_add_bytes(client, "initial", varve_slice_str("true"));
    if (status == VARVE_OK && follow->keys_only)
        status = target_add_bytes(client, "keys_only", varve_slice_str("true"));
    if (status == VARVE_OK)
        status = request_perform(client, &request);
    return status == VARVE_OK ? explain_end(subscriber) : status;
}

enum varve_status varve_client_follow(struct varve_client *client,
                                      const struct varve_client_follow *follow,
                                      varve_client_change_fn each, void *context)
{
    struct subscriber subscriber = {
        .client = client, .each = each, .context = context, .pause_ms = PAUSE_MS_MIN};
    subscriber.lines = (struct request_lines){.each = take_line, .context = &subscriber};
    if (follow->since != NULL && follow->since[0] == '\0')
        return request_fail(client, VARVE_INVALID, "the position is empty");
    enum varve_status status = read_feed(&subscriber, follow);

    /* A server that was never reached is a failure: its address may be wrong. */
    while (subscriber.stopped == VARVE_OK && subscriber.has_connected &&
           request_failure_may_pass(client) &&
           tell(&subscriber, &(struct varve_client_change){.kind = VARVE_CLIENT_CHANGE_RETRY}) ==
               VARVE_OK) {
        sleep_us(subscriber.pause_ms * 1000);
        subscriber.pause_ms = min_u64(2 * subscriber.pause_ms, PAUSE_MS_MAX);
        status = read_feed(&subscriber, follow);
    }

    buf_deinit(&subscriber.lines.rest);
    buf_deinit(&subscriber.held);
    change_memory_deinit(&subscriber.memory);
    return subscriber.stopped != VARVE_OK ? request_fail(client, subscriber.stopped, "%s",
                                                         varve_status_text(subscriber.stopped))
                                          : status;
}
