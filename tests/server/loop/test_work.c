/*
 * Work is bounded on both ports. Each command of the table and each operation of the OpenAPI
 * document gets its most expensive input, against large values and against many keys.
 *
 * The linker sends the service's calls of the store through this file, which counts them itself
 * and does not trust the service's own accounts. The test runs the jobs of workers and scanners, so
 * it sees each step.
 */
#include <errno.h>
#include <jansson.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>

#include "base/hash.h"
#include "budget.h"
#include "engine/write/batch.h"
#include "must.h"
#include "one_loop.h"
#include "os/sync.h"
#include "service/http/exchange.h"
#include "service/resp/dispatch.h"
#include "service/resp/handlers.h"
#include "service/resp/resp.h"
#include "service/routes/routes.h"
#include "suite.h"

#define LARGE_BYTES (200u << 10) /* an event loop may still read and unpack such a value */
#define LARGE_COUNT 64u          /* three steps */
#define MANY_COUNT 40000u        /* more than two steps */

/* An item may begin with the last byte of a budget. A time slice that writes reads its keys once
 * more to validate them, or copies its values once more into the batch. */
#define TIME_SLICE_MAX (2 * (WORK_TIME_SLICE_BYTES + 2 * LARGE_BYTES))
#define STEP_MAX (WORK_STEP_BYTES + 2 * LARGE_BYTES)

/* Counters */

static _Thread_local bool is_loop;
static _Thread_local size_t counted; /* in this time slice or step */
static atomic_size_t largest_time_slice, comparisons;
static size_t largest_step, steps;
static size_t search_bytes; /* in the feed, one item is a search of so much log */

/* What a time slice does besides using the store. */
enum tally { REQUESTS, BYTES_SENT, TALLY_KINDS };
static _Thread_local size_t tallies[TALLY_KINDS];
static atomic_size_t max_tallies[TALLY_KINDS];

static void tally_add(enum tally kind, size_t more)
{
    tallies[kind] += more;
    if (is_loop && tallies[kind] > atomic_load(&max_tallies[kind]))
        atomic_store(&max_tallies[kind], tallies[kind]);
}

static void count(size_t bytes)
{
    counted += WORK_ENTRY_BYTES + bytes;
    if (is_loop && counted > atomic_load(&largest_time_slice))
        atomic_store(&largest_time_slice, counted);
}

#define WRAP(type, name, ...)                                                                      \
    type __real_##name(__VA_ARGS__);                                                               \
    type __wrap_##name(__VA_ARGS__);                                                               \
    type __wrap_##name(__VA_ARGS__)

/* Each time slice of an event loop begins by emptying its mailbox. */
WRAP(void, mailbox_take, struct mailbox *mailbox,
     void (*each)(void *, struct varve_write_request *), void *context)
{
    is_loop = true;
    counted = tallies[REQUESTS] = tallies[BYTES_SENT] = 0;
    __real_mailbox_take(mailbox, each, context);
}

WRAP(void, command_input_next, struct command_input *input)
{
    tally_add(REQUESTS, 1);
    __real_command_input_next(input);
}

static atomic_size_t response_capacity; /* of the last body that was queued */

WRAP(enum MHD_Result, MHD_queue_response, struct MHD_Connection *connection, unsigned status,
     struct MHD_Response *response)
{
    tally_add(REQUESTS, 1);

    const struct http_connection *client =
        MHD_get_connection_info(connection, MHD_CONNECTION_INFO_SOCKET_CONTEXT)->socket_context;
    const struct exchange *exchange = client->request;
    if (exchange != NULL)
        atomic_store(&response_capacity, exchange->response.body.capacity);
    return __real_MHD_queue_response(connection, status, response);
}

/* Counts what the time slice would have sent if the socket had taken all. */
WRAP(ssize_t, transport_send, struct transport *transport, const void *data, size_t size)
{
    ssize_t sent = __real_transport_send(transport, data, size);
    tally_add(BYTES_SENT, size);
    tallies[BYTES_SENT] -= size - (sent > 0 ? (size_t)sent : 0);
    return sent;
}

static enum varve_status count_get(enum varve_status status, const struct varve_value *value)
{
    if (status != VARVE_WOULD_BLOCK)
        count(value->read_bytes > value->data.size ? value->read_bytes : value->data.size);
    return status;
}

WRAP(enum varve_status, varve_get_with, struct varve_db *db, struct varve_slice key,
     const struct varve_snapshot *snapshot, unsigned flags, struct varve_value *value)
{
    return count_get(__real_varve_get_with(db, key, snapshot, flags, value), value);
}

WRAP(enum varve_status, varve_iterator_next, struct varve_iterator *iterator)
{
    count(varve_iterator_value_bytes(iterator));
    return __real_varve_iterator_next(iterator);
}

WRAP(enum varve_status, varve_iterator_prev, struct varve_iterator *iterator)
{
    count(varve_iterator_value_bytes(iterator));
    return __real_varve_iterator_prev(iterator);
}

static enum varve_status count_change(enum varve_status status, const struct varve_change *change)
{
    if (status == VARVE_OK)
        count(change->read_bytes);
    return status;
}

WRAP(enum varve_status, varve_changes_next, struct varve_changes *changes,
     struct varve_change *change)
{
    return count_change(__real_varve_changes_next(changes, change), change);
}

WRAP(enum varve_status, varve_changes_next_cached, struct varve_changes *changes,
     struct varve_change *change)
{
    return count_change(__real_varve_changes_next_cached(changes, change), change);
}

/* On a worker a commit is one piece of work, however large. */
WRAP(void, varve_write_async_list, struct varve_db *db, struct varve_write_request *list)
{
    for (const struct varve_write_request *write = list; write != NULL; write = write->next) {
        size_t entries = varve_batch_count(write->batch) + write->batch->conditions.count;
        count(entries * WORK_ENTRY_BYTES / 2);
    }
    __real_varve_write_async_list(db, list);
}

WRAP(int, memcmp, const void *a, const void *b, size_t size)
{
    atomic_fetch_add_explicit(&comparisons, 1, memory_order_relaxed);
    return __real_memcmp(a, b, size);
}

static bool run_step(void)
{
    counted = 0;
    bool has_run = thread_pool_step(service.workers) || thread_pool_step(service.scanners);
    largest_step = counted > largest_step ? counted : largest_step;
    steps += has_run;
    return has_run;
}

/* The fixture */

static struct event_loop *resp_loop;
static char resp_address[32];
static struct text request, answer;
static uint8_t large[LARGE_BYTES];

static void start(void)
{
    service_start();
    must_ok(scan_cursors_new(0, &service.scan_cursors));
    must_ok(event_loop_new(&resp_protocol, &service, 0, listen_anywhere(resp_address), &resp_loop));
    must_ok(event_loop_start(resp_loop));
}

static void stop(void)
{
    event_loop_drain(resp_loop, 1, 1);
    while (run_step()) {
    }
    event_loop_join(resp_loop);
    service_stop();
    event_loop_free(resp_loop);
    scan_cursors_free(service.scan_cursors);
    text_deinit(&request);
    text_deinit(&answer);
}

enum data { LARGE, MANY, DATA_KINDS };
static const unsigned key_counts[] = {[LARGE] = LARGE_COUNT, [MANY] = MANY_COUNT};

static const char *key_of(unsigned number)
{
    static char key[16];
    snprintf(key, sizeof key, "k%05u", number);
    return key;
}

/* Writes the keys k00000, k00001 and so on. */
static void fill(enum data data, uint64_t expires_at)
{
    struct varve_batch *batch = NULL;
    struct varve_slice value =
        data == LARGE ? varve_slice_of(large, sizeof large) : varve_slice_str("1");
    must_ok(varve_batch_new(&batch));
    for (unsigned i = 0; i < key_counts[data]; i++) {
        must_ok(varve_batch_put_with(batch, varve_slice_str(key_of(i)), value,
                                     &(struct varve_attributes){.expires_at_ms = expires_at}));
        if (data == MANY && i + 1 < MANY_COUNT)
            continue;
        must_ok(varve_write(service_db(&service), batch, VARVE_SYNC_OFF, NULL));
        varve_batch_clear(batch);
    }
    varve_batch_free(batch);
}

static void fill_live(enum data data)
{
    fill(data, varve_expiry_after_ms(service_db(&service), 100000000));
}

/* Sends `request`, and runs jobs until the server has closed the connection. Fails if a time slice
 * or a step has exceeded its budget. */
static void converse(const char *address, const char *what)
{
    static char buffer[1 << 16];
    struct http_client client = {0};
    uint64_t until_ms = monotonic_ms() + DEADLINE_S * 1000;
    client_open(&client, address);
    answer.bytes = largest_step = steps = 0;
    atomic_store(&largest_time_slice, 0);
    for (size_t kind = 0; kind < TALLY_KINDS; kind++)
        atomic_store(&max_tallies[kind], 0);
    for (ssize_t size = -1, sent = 0; size != 0;) {
        size_t rest = request.bytes - (size_t)sent;
        size = send(client.fd, request.data + sent, rest, MSG_DONTWAIT | MSG_NOSIGNAL);
        sent += size > 0 ? size : 0;
        size = recv(client.fd, buffer, sizeof buffer, MSG_DONTWAIT);
        must((size >= 0 || errno == EAGAIN) && monotonic_ms() < until_ms);
        if (size > 0)
            text_append(&answer, buffer, (size_t)size);
        else if (!run_step())
            sleep_us(50);
    }
    http_client_close(&client);
    text_append(&answer, "", 1);
    request.bytes = 0;
    ck_assert_msg(atomic_load(&largest_time_slice) <= TIME_SLICE_MAX, "%s: a turn of %zu bytes",
                  what, atomic_load(&largest_time_slice));
    ck_assert_uint_le(atomic_load(&max_tallies[REQUESTS]),
                      WORK_TIME_SLICE_BYTES / WORK_ENTRY_BYTES);
    ck_assert_uint_le(atomic_load(&max_tallies[BYTES_SENT]), 3 * WORK_TIME_SLICE_BYTES);
    ck_assert_msg(largest_step <= STEP_MAX + search_bytes, "%s: a step of %zu bytes", what,
                  largest_step);
}

/* Commands */

static void add_word(const char *word)
{
    text_format(&request, "$%zu\r\n%s\r\n", strlen(word), word);
}

/* Adds a command whose words are separated by blanks. */
static void add_line(const char *line)
{
    text_format(&request, "%s\r\n", line);
}

/* Adds `command` with `keys` keys from `first` on, and with 1 for all other arguments. */
static void add_command(const struct command *command, unsigned first, unsigned keys)
{
    unsigned step = (unsigned)(command->last_key < 0 ? command->key_step : abs(command->arity) - 1);
    text_format(&request, "*%u\r\n", 1 + keys * step);
    add_word(command->name);
    for (unsigned i = 0; i < keys * step; i++)
        add_word(i % step == 0 ? key_of(first + i / step) : "1");
}

static const struct command *command_named(const char *name)
{
    return command_find(&all_commands, varve_slice_str(name), false);
}

/* Sends the commands. Returns the replies, without those to PING and QUIT around them. */
static const char *run_commands(const char *what)
{
    struct text commands = request;
    request = (struct text){0};
    add_line("PING");
    text_append(&request, commands.data, commands.bytes);
    add_line("QUIT");
    text_deinit(&commands);
    converse(resp_address, what);
    must(answer.bytes > strlen("+PONG\r\n+OK\r\n"));
    answer.data[answer.bytes - sizeof "+OK\r\n"] = '\0';
    return answer.data + strlen("+PONG\r\n");
}

static void expect_no_error(const char *what)
{
    (void)run_commands(what);
    const char *error = memmem(answer.data, answer.bytes, "\r\n-", 3);
    ck_assert_msg(error == NULL || strstr(error, "not an integer") != NULL, "%s: %.80s", what,
                  error);
}

/* The most expensive form of each command that has no keys. */
static const char *const keyless[] = {
    "multi\r\nexec",
    "exec",
    "discard",
    "unwatch",
    "ping",
    "echo a",
    "hello 2",
    "auth a",
    "quit",
    "reset",
    "select 0",
    "client id",
    "command",
    "config get *",
    "info",
    "cluster slots",
    "role",
    "time",
    "scan 0 match *x count 10000",
    "keys *x",
    "dbsize",
    "randomkey",
    "flushdb",
    "flushall",
    "readonly",
    "readwrite",
};

static void try_keyless(const struct command *command)
{
    size_t size = strlen(command->name), i = 0;
    while (i < COUNT_OF(keyless) &&
           (strncmp(keyless[i], command->name, size) != 0 || keyless[i][size] > ' '))
        i++;
    ck_assert_msg(i < COUNT_OF(keyless), "add the most expensive form of %s", command->name);
    for (enum data data = 0; (command->flags & COMMAND_WALKS) != 0 && data < DATA_KINDS; data++) {
        fill_live(data);
        add_line(keyless[i]);
        expect_no_error(command->name);
    }
    /* Only the size of a value is no reason to refuse a command. */
    text_format(&request, "*2\r\n$%zu\r\n%s\r\n$%zu\r\n", size, command->name, sizeof large);
    text_append(&request, large, sizeof large);
    add_line("");
    ck_assert_int_eq(run_commands(command->name)[0], command->flags & COMMAND_ECHOES ? '$' : '-');
}

static void try_one_key(const struct command *command)
{
    for (int is_queued = 0; is_queued < 2; is_queued++) {
        fill_live(LARGE);
        add_line(is_queued ? "MULTI" : "");
        for (unsigned i = 0; i < LARGE_COUNT; i++)
            add_command(command, i, 1);
        add_line(is_queued ? "EXEC" : "");
        expect_no_error(command->name);
    }
}

static void try_many_keys(const struct command *command)
{
    for (int i = 0; i < 2 * DATA_KINDS; i++) {
        bool is_queued = i % 2 && (command->flags & COMMAND_AT_ONCE) == 0;
        fill_live(i / 2);
        add_line(is_queued ? "MULTI" : "");
        add_command(command, 0, key_counts[i / 2]);
        add_line(is_queued ? "EXEC" : "MULTI\r\nEXEC"); /* the latter checks watched keys */
        expect_no_error(command->name);
    }
}

static void try_command(const struct command *command)
{
    if ((command->flags & COMMAND_LINE_ONLY) != 0) { /* of the line protocol */
        for (unsigned i = 0; i < LARGE_COUNT; i++)
            text_format(&request, "GET %s\nPUT %s 1\nxDELETE x\n", key_of(i), key_of(i));
        add_line("PUT ends");
        fill_live(LARGE);
        converse(resp_address, command->name);
    } else if (command->first_key == 0) {
        try_keyless(command);
    } else if (command->last_key < 0) {
        try_many_keys(command);
    } else {
        try_one_key(command);
    }
}

#define GROUPS 8 /* of commands, each with a store of its own */

TEST_LOOP(commands_keep_the_budget, 0, GROUPS)
{
    const size_t stride = budget_choose(3, 1, 1);
    for (size_t i = (size_t)_i + GROUPS * budget_offset(stride); i < all_commands.count;
         i += GROUPS * stride)
        try_command(&all_commands.rows[i]);
}

/* Routes */

static void run_http(const char *method, const char *target, const char *fields,
                     const struct text *body)
{
    text_format(&request, "%s %s HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n%s", method,
                target, fields);
    if (body != NULL)
        text_format(&request, "Content-Length: %zu\r\n", body->bytes);
    add_line("");
    if (body != NULL)
        text_append(&request, body->data, body->bytes);
    converse(loop_address, target);
}

#define NDJSON_FIELD "Accept: application/x-ndjson\r\n"

/* The most expensive requests of each path. In a body, %s is a key, and the body is repeated. */
static const struct expensive {
    const char *path, *target, *fields, *body;
} expensive[] = {
    {"/kv/{key}", "/kv/k00000", "If-Match: *\r\n", "{\"value\":\"\"}"},
    {"/kv", "/kv?key=k00000", "If-Match: *\r\n", "{\"value\":\"\"}"},
    {"/raw/{key}", "/raw/k00000?ID=a", "If-Match: *\r\n", "a"},
    {"/kv/range", "/kv/range?limit=1000&keys_only=true", ""},
    {"/kv/range", "/kv/range?limit=1000&reverse=true", ""},
    {"/kv/range", "/kv/range?count_only=true", ""},
    {"/kv/range", "/kv/range?keys_only=true", NDJSON_FIELD},
    {"/kv/batch", "/kv/batch", "", "{\"op\":\"get\",\"key\":\"%s\"}\n"},
    {"/kv/batch", "/kv/batch", "", "{\"op\":\"check\",\"key\":\"%s\",\"revision\":0}\n"},
    {"/kv/batch", "/kv/batch", "",
     "{\"op\":\"get\",\"key\":\"%1$s\"}\n{\"op\":\"delete\",\"key\":\"%1$s\"}\n"},
    {"/kv/batch", "/kv/batch", "", "{\"op\":\"add\",\"key\":\"%s+\"}\n"},
    {"/changes", "/changes?wait=0", ""}, /* see feed_is_read_in_slices */
    {"/health", "/health", ""},
    {"/health/ready", "/health/ready", ""},
    {"/health/live", "/health/live", ""},
    {"/stats", "/stats", ""},
    {"/metrics", "/metrics", ""},
    {"/version", "/version", ""},
    {"/openapi.json", "/openapi.json", ""},
    {"/token", "/token", ""},
    {"/offsite", "/offsite?history=0123456789abcdef&age_ms=0", ""},
    {"/ui", "/ui", ""},
    {"/ui/{file}", "/ui/status.js", ""},
    {"/admin/flush", "/admin/flush?wait=true", ""},
    {"/admin/compact", "/admin/compact?wait=true", ""},
    {"/admin/discard-damaged", "/admin/discard-damaged?accept_data_loss=true", ""},
    {"/admin/backup", "/admin/backup", "", "{\"name\":\"a\"}"}, /* 409: no folder */
    {"/admin/backups", "/admin/backups", ""},
    {"/admin/backups/{name}", "/admin/backups/a", ""},
    {"/admin/backups/{name}/{file}", "/admin/backups/a/CURRENT", ""},
    /* A server without authentication refuses these. They read no keys, and their lists are short.
     */
    {"/admin/tokens", "/admin/tokens", "", "{}"},
    {"/admin/tokens/{name}", "/admin/tokens/a", ""},
    {"/admin/token-list", "/admin/token-list", "", "#"},
    /* A single node has none of these. They read no keys; files are sent in the chunks of streams.
     */
    {"/cluster", "/cluster", ""},
    {"/cluster/slots", "/cluster/slots", ""},
    {"/admin/cluster/slots", "/admin/cluster/slots", "", "{}"},
    {"/admin/cluster/init", "/admin/cluster/init", ""},
    {"/admin/cluster/format", "/admin/cluster/format", ""},
    {"/admin/cluster/nodes/{name}", "/admin/cluster/nodes/a", ""},
    {"/admin/cluster/checkpoint", "/admin/cluster/checkpoint", ""},
    {"/admin/cluster/checkpoint/{id}/{file}", "/admin/cluster/checkpoint/a/b", ""},
};

static void try_request(const struct expensive *row, const char *method, enum data data)
{
    struct text body = {0};
    bool is_lines = row->body != NULL && strchr(row->body, '\n') != NULL;
    for (unsigned i = 0; is_lines && i < key_counts[data] && i < LIMIT_BATCH_OPS / 2; i++) {
#pragma GCC diagnostic push
#pragma GCC diagnostic ignored "-Wformat-nonliteral"
        text_format(&body, row->body, key_of(i));
#pragma GCC diagnostic pop
    }
    if (row->body != NULL && !is_lines)
        text_format(&body, "%s", row->body);
    if (strncmp(row->path, "/kv", 3) == 0 || strncmp(row->path, "/raw", 4) == 0)
        fill_live(data);
    run_http(method, row->target, is_lines ? "Content-Type: application/x-ndjson\r\n" : row->fields,
             method[0] == 'P' ? &body : NULL);
    long status = strtol(answer.data + strlen("HTTP/1.1 "), NULL, 10);
    bool is_of_cluster = strstr(row->path, "/cluster") != NULL;
    ck_assert_msg(is_of_cluster ? status == 404
                                : status / 100 == 2 || status == 409 || status == 412,
                  "%s %s: %.300s", method, row->target, answer.data);
    text_deinit(&body);
}

TEST(routes_keep_the_budget)
{
    static const char *const methods[][2] = {
        {"get", "GET"}, {"head", "HEAD"}, {"put", "PUT"}, {"delete", "DELETE"}, {"post", "POST"}};
    json_t *document = json_loadb(openapi_json, openapi_json_size, 0, NULL), *operations = NULL;
    const char *path = NULL;
    json_object_foreach(json_object_get(document, "paths"), path, operations)
    {
        size_t tried = 0;
        for (size_t i = 0; i < COUNT_OF(expensive) * COUNT_OF(methods) * DATA_KINDS; i++) {
            const struct expensive *row = &expensive[i / DATA_KINDS / COUNT_OF(methods)];
            const char *const *method = methods[i / DATA_KINDS % COUNT_OF(methods)];
            if (strcmp(row->path, path) != 0 || json_object_get(operations, method[0]) == NULL)
                continue;
            try_request(row, method[1], i % DATA_KINDS);
            tried++;
        }
        ck_assert_msg(tried > 0, "add the most expensive requests of %s", path);
    }
    json_decref(document);
}

TEST_LOOP(feed_is_read_in_steps, 0, DATA_KINDS)
{
    static const char *const queries[] = {"keys_only=true", "encoding=json", "key=absent"};
    char target[64];
    struct varve_history history;
    search_bytes = 1u << 20;
    run_http("GET", "/changes?wait=0", "", NULL);
    varve_history_read(service_db(&service), &history);
    fill_live(_i);
    for (size_t i = 0; i < COUNT_OF(queries); i++) {
        snprintf(target, sizeof target, "/changes?since=%" PRIu64 "&wait=0&%s", history.revision,
                 queries[i]);
        run_http("GET", target, "", NULL);
        ck_assert_msg(strstr(answer.data, "200 OK") != NULL, "%.300s", answer.data);
        ck_assert_uint_ge(steps, _i == LARGE ? 2 : 1);
    }
    search_bytes = 0;
}

/* Work that no call of the store shows. It must be divided into steps all the same. */

TEST(pipelines_of_refused_requests_take_turns)
{
    for (unsigned i = 0; i < MANY_COUNT; i++)
        text_append(&request, "x\n\n", 3);
    (void)run_commands("unknown commands and empty lines");
    ck_assert_uint_gt(atomic_load(&max_tallies[REQUESTS]), 0);
    for (unsigned i = 0; i < 1000; i++)
        text_append_request(&request, "GET", "/x", NULL, NULL, 0);
    text_format(&request, "GET /x HTTP/1.0\r\n\r\n");
    converse(loop_address, "unknown paths");
    ck_assert_uint_gt(atomic_load(&max_tallies[REQUESTS]), 0);
    ck_assert_uint_le(atomic_load(&max_tallies[REQUESTS]), 4);
}

TEST(pattern_is_matched_in_steps)
{
    char key[1001] = {0}, class[4001] = {0};
    memset(key, 'k', sizeof key - 1);
    memset(class, 'z', sizeof class - 1);
    key[sizeof key - 2] = 'z';
    put(key, "");
    text_format(&request, "KEYS *[%s]\r\n", class);
    ck_assert_ptr_nonnull(strstr(run_commands("KEYS"), key));
    ck_assert_uint_ge(steps, 3);
}

TEST_LOOP(hidden_entries_are_passed_in_steps, 0, DATA_KINDS)
{
    fill(_i, 1);
    put("z", "");
    static const char *const lines[] = {"DBSIZE", "KEYS *", "SCAN 0"};
    for (size_t i = 0; i < COUNT_OF(lines); i++) {
        add_line(lines[i]);
        expect_no_error(lines[i]);
        ck_assert_uint_ge(steps, 3);
    }
    run_http("GET", "/kv/range?reverse=true", "", NULL);
    ck_assert_uint_ge(steps, 3);
    must_ok(varve_delete(service_db(&service), varve_slice_str("z"), VARVE_SYNC_OFF, NULL));
    add_line("RANDOMKEY");
    ck_assert_ptr_nonnull(strchr(run_commands("RANDOMKEY"), 'o')); /* cold, cool or hot */
    ck_assert_uint_ge(steps, 3);
}

TEST(small_values_beside_large_ones_count_as_large)
{
    stop();
    block_bytes = LARGE_BYTES / 2; /* with small blocks, a large value gets one of its own */
    start();
    block_bytes = 0;
    fill_live(LARGE);
    text_format(&request, "*%u\r\n", 1 + LARGE_COUNT);
    add_word("EXISTS");
    for (unsigned i = 0; i < LARGE_COUNT; i++) {
        char key[32];
        snprintf(key, sizeof key, "%s+", key_of(i)); /* shares a block with the next value */
        put(key, "");
        add_word(key);
    }
    must_ok(varve_flush(service_db(&service), true));
    ck_assert_str_eq(run_commands("EXISTS"), ":64\r\n");
    ck_assert_uint_ge(steps, 3);
}

TEST(queued_commands_without_keys_run_in_steps)
{
    add_line("MULTI");
    for (unsigned i = 0; i < 3 * WORK_STEP_BYTES / 1024; i++)
        add_line("TIME");
    add_line("EXEC");
    expect_no_error("TIME");
    ck_assert_uint_ge(steps, 3);
}

/* Steps do not show in the results. */

TEST(transaction_in_steps_is_executed_once)
{
    struct text expected = {0};
    fill_live(MANY);
    add_command(command_named("watch"), 0, MANY_COUNT);
    add_line("MULTI\r\nINCR n");
    add_command(command_named("del"), MANY_COUNT / 2, MANY_COUNT);
    add_command(command_named("msetnx"), MANY_COUNT / 2, MANY_COUNT);
    add_command(command_named("exists"), 0, 2 * MANY_COUNT);
    add_command(command_named("mget"), MANY_COUNT, MANY_COUNT);
    add_line("INCR n\r\nEXEC\r\nDBSIZE");
    text_format(&expected, "*6\r\n:1\r\n:%u\r\n:1\r\n:%u\r\n*%u\r\n", MANY_COUNT / 2,
                MANY_COUNT * 3 / 2, MANY_COUNT);
    for (unsigned i = 0; i < MANY_COUNT; i++)
        text_format(&expected, i < MANY_COUNT / 2 ? "$1\r\n1\r\n" : "$-1\r\n");
    text_format(&expected, ":2\r\n:%u\r\n%c", MANY_COUNT * 3 / 2 + 4, 0);
    const char *replies = strchr(run_commands("EXEC"), '*');
    ck_assert_msg(replies != NULL && strcmp(replies, expected.data) == 0, "%.200s", answer.data);
    text_deinit(&expected);
}

/* Sends `request` without reading the replies, and runs `count` steps. */
static void begin_commands(struct http_client *client, size_t count)
{
    client_open(client, resp_address);
    must(http_client_send(client, request.data, request.bytes));
    request.bytes = 0;
    for (size_t i = 0; i < count; i++)
        run_job();
}

static void expect_reply(struct http_client *client, const char *reply)
{
    char text[64] = {0};
    while (poll(&(struct pollfd){.fd = client->fd, .events = POLLIN}, 1, 1) == 0)
        (void)run_step();
    must(recv(client->fd, text, strlen(reply), MSG_WAITALL) > 0);
    ck_assert_str_eq(text, reply);
    http_client_close(client);
}

TEST_LOOP(write_between_two_steps_is_isolated, 0, 2)
{
    struct http_client client = {0};
    fill_live(MANY);
    add_command(command_named(_i ? "del" : "exists"), 0, MANY_COUNT);
    begin_commands(&client, 1);
    for (unsigned i = 0; i < MANY_COUNT; i += MANY_COUNT - 1)
        must_ok(
            varve_delete(service_db(&service), varve_slice_str(key_of(i)), VARVE_SYNC_OFF, NULL));
    expect_reply(&client, _i ? ":39998\r\n" : ":40000\r\n");
}

TEST(request_cannot_read_without_end)
{
    fill_live(LARGE);
    add_line("MULTI");
    for (unsigned i = 0; i < WORK_READ_BYTES / LARGE_BYTES + 2; i++)
        text_format(&request, "GETRANGE %s 0 0\r\n", key_of(0));
    add_line("EXEC\r\nEXISTS hot");
    ck_assert_ptr_nonnull(
        strstr(run_commands("GETRANGE"),
               "+QUEUED\r\n-ERR the command reads more than 256 MiB of values\r\n:1\r\n"));
}

TEST(paused_requests_need_room_in_the_memory_budgets)
{
    struct reservation others = {0};
    struct text body = {0};
    fill_live(LARGE);
    quotas_set_limit(&service.quotas, RESOURCE_BODIES, WORK_TIME_SLICE_BYTES);
    quota_set(&service.quotas, RESOURCE_BODIES, "", &others, WORK_TIME_SLICE_BYTES);
    atomic_store(&service.request_timeout_ms, 1);
    add_line("MULTI");
    for (unsigned i = 0; i < LARGE_COUNT; i++) {
        add_command(command_named("append"), i, 1);
        text_format(&body, "{\"op\":\"get\",\"key\":\"%s\"}\n", key_of(i));
    }
    add_line("EXEC\r\nSTRLEN k00000");
    ck_assert_ptr_nonnull(
        strstr(run_commands("EXEC"), "(bodies_in_flight_bytes) is reached\r\n:204800\r\n"));
    ck_assert_uint_eq(steps, 2); /* one before its wait in a queue, and one after it */
    quota_reduce(&service.quotas, RESOURCE_BODIES, &others, 0);

    text_append(&body, "", 1);
    send_request("POST", "/kv/batch", "Content-Type: application/x-ndjson\r\n", body.data);
    run_job();
    ck_assert_uint_ge(resource_used(RESOURCE_RESPONSES), WORK_STEP_BYTES / 2);
    text_deinit(&body);
}

TEST(steps_take_turns_and_end_with_the_client)
{
    const struct linger at_once = {.l_onoff = 1};
    struct http_client client = {0};
    fill_live(LARGE);
    add_line("PING\r\nMULTI");
    for (unsigned i = 0; i < 16 * LARGE_COUNT; i++)
        add_command(command_named("getrange"), i % LARGE_COUNT, 1);
    add_line("EXEC"); /* 50 steps */
    begin_commands(&client, 1);
    send_request("POST", "/admin/flush", "", "");
    ask_for_other(NULL);
    ask_for_other(NULL); /* the loop has now queued the job of `asker` */
    run_job();
    run_job();
    expect_response(202, "started");

    /* The loop checks for disconnected clients twice a second, and is patient for a second. */
    must(setsockopt(client.fd, SOL_SOCKET, SO_LINGER, &at_once, sizeof at_once) == 0);
    http_client_close(&client);
    for (uint64_t seen_ms = monotonic_ms() + 2100; atomic_load(&resp_loop->heartbeat_ms) < seen_ms;)
        sleep_us(1000);
    for (steps = 0; run_step();) {
    }
    ck_assert_uint_le(steps, 1);
}

/* The keys would lie side by side in any table that is indexed by the hash of the Bloom filters. */
TEST(chosen_keys_do_not_collide)
{
    enum { KEYS = 4000, TRIES = 32 };
    size_t costs[2] = {0};
    for (int is_chosen = 0; is_chosen < 2; is_chosen++) {
        add_line("MULTI");
        for (unsigned i = 0, found = 0; found < KEYS; i++) {
            const char *key = key_of(i + 1000000 * (unsigned)is_chosen);
            if (is_chosen && hash_slice(varve_slice_str(key)) % (1 << 15) >= (1 << 15) / TRIES)
                continue;
            text_format(&request, "INCR %s\r\n", key);
            found++;
        }
        add_line("EXEC");
        atomic_store(&comparisons, 0);
        expect_no_error("EXEC");
        costs[is_chosen] = atomic_load(&comparisons);
    }
    ck_assert_uint_lt(costs[1], 3 * costs[0]);
}

/* A client that does not read would hold the buffer, and a 304 is charged nothing. */
TEST(a_page_that_ends_as_a_304_keeps_no_buffer)
{
    fill_live(LARGE);
    add_line("GET /kv/range HTTP/1.0\r\n");
    converse(loop_address, "a page");
    ck_assert_uint_gt(atomic_load(&response_capacity), LARGE_BYTES);

    add_line("GET /kv/range HTTP/1.0\r\nIf-None-Match: *\r\n");
    converse(loop_address, "a known page");
    ck_assert_ptr_nonnull(strstr(answer.data, " 304 "));
    ck_assert_uint_eq(atomic_load(&response_capacity), 0);
}

int main(void)
{
    return suite_run(start, stop);
}
