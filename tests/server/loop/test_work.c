/*
 * Work is bounded on both ports: neither a time slice of an event loop nor a step of a worker does
 * much more than its budget in service/transaction/work_context.h allows. Each command of the table
 * and each operation of the OpenAPI document gets its most expensive input, against large values
 * and against many keys. work_counts.h does the counting.
 */
#include <errno.h>
#include <jansson.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>

#include "base/hash.h"
#include "base/minmax.h"
#include "budget.h"
#include "must.h"
#include "one_loop.h"
#include "os/clock.h"
#include "service/resp/dispatch.h"
#include "service/resp/handlers.h"
#include "service/resp/resp.h"
#include "service/routes/routes.h"
#include "sizes.h"
#include "suite.h"
#include "work_counts.h"

#define LARGE_VALUE_BYTES (200u << 10) /* an event loop may still read and unpack such a value */
#define LARGE_VALUE_COUNT 64u          /* 12.5 MiB: the work of three steps */
#define MANY_KEYS 40000u /* at WORK_ENTRY_BYTES each, the work of more than two steps */

/* An item may begin with the last byte of a budget. A time slice that writes reads its keys once
 * more to validate them, or copies its values once more into the batch. */
#define SLICE_BYTES_MAX (2 * (WORK_TIME_SLICE_BYTES + 2 * LARGE_VALUE_BYTES))
#define STEP_BYTES_MAX (WORK_STEP_BYTES + 2 * LARGE_VALUE_BYTES)
/* Even a request that is refused costs at least as much as a key. */
#define SLICE_REQUESTS_MAX (WORK_TIME_SLICE_BYTES / WORK_ENTRY_BYTES)
/* session_send may begin to send another slice's bytes until it has sent one slice's. That makes
 * two, and the third is a margin. */
#define SLICE_BYTES_SENT_MAX (3 * WORK_TIME_SLICE_BYTES)

/* The fixture: one_loop.h, and a second event loop for the Redis port. */

static struct event_loop *resp_loop;
static char resp_address[ADDRESS_BYTES];
static struct text request;  /* what a test is about to send */
static struct text response; /* all that it has received for that, with a final NUL */
static size_t step_bytes_max;

static void set_up(void)
{
    service_start();
    must_ok(scan_cursors_new(/* random */ 0, &service.scan_cursors));
    must_ok(event_loop_new(&resp_protocol, &service, 0, listen_anywhere(resp_address), &resp_loop));
    must_ok(event_loop_start(resp_loop));
    step_bytes_max = STEP_BYTES_MAX;
}

static void tear_down(void)
{
    const uint64_t long_ago_ms = 1; /* 0 would mean no shutdown */
    event_loop_drain(resp_loop, long_ago_ms, long_ago_ms);
    while (try_run_step()) {
    }
    event_loop_join(resp_loop);
    service_stop();
    event_loop_free(resp_loop);
    scan_cursors_free(service.scan_cursors);
    text_deinit(&request);
    text_deinit(&response);
}

/* Data */

static const uint8_t large_value[LARGE_VALUE_BYTES];

static const struct data_set {
    const char *name;
    unsigned key_count, keys_per_commit;
    struct varve_slice value;
} data_sets[] = {
    {"large values", LARGE_VALUE_COUNT, 1, {large_value, sizeof large_value}},
    {"many keys", MANY_KEYS, MANY_KEYS, {(const uint8_t *)"1", 1}},
};
static const struct data_set *const large_values = &data_sets[0], *const many_keys = &data_sets[1];

/* Returns k00000, k00001 and so on. The text is valid until the next call. */
static const char *key_of(unsigned number)
{
    static char key[16];
    snprintf(key, sizeof key, "k%05u", number);
    return key;
}

static void put_data_expiring_at(const struct data_set *data, uint64_t expires_at_ms)
{
    struct varve_batch *batch = NULL;
    must_ok(varve_batch_new(&batch));
    for (unsigned i = 0; i < data->key_count; i++) {
        must_ok(varve_batch_put_with(batch, varve_slice_str(key_of(i)), data->value,
                                     &(struct varve_attributes){.expires_at_ms = expires_at_ms}));
        if (varve_batch_count(batch) == data->keys_per_commit) {
            must_ok(varve_write(service_db(&service), batch, VARVE_SYNC_OFF, NULL));
            varve_batch_clear(batch);
        }
    }
    varve_batch_free(batch);
}

/* The keys get a time to live, so that commands like PERSIST have work to do. */
static void put_data(const struct data_set *data)
{
    const uint64_t more_than_a_day_ms = 100000000;
    put_data_expiring_at(data, varve_expiry_after_ms(service_db(&service), more_than_a_day_ms));
}

/* Requests */

static void expect_counts_within_budgets(const char *what)
{
    ck_assert_msg(counted.slice_bytes <= SLICE_BYTES_MAX, "%s: a time slice of %zu bytes", what,
                  atomic_load(&counted.slice_bytes));
    ck_assert_msg(counted.slice_requests <= SLICE_REQUESTS_MAX, "%s: a time slice of %zu requests",
                  what, atomic_load(&counted.slice_requests));
    ck_assert_msg(counted.slice_bytes_sent <= SLICE_BYTES_SENT_MAX,
                  "%s: a time slice sends %zu bytes", what, atomic_load(&counted.slice_bytes_sent));
    ck_assert_msg(counted.step_bytes <= step_bytes_max, "%s: a step of %zu bytes", what,
                  counted.step_bytes);
}

/* Sends `request`, and runs steps until the server has closed the connection. Fails, and prints
 * `what`, if a time slice or a step has exceeded its budget. Afterwards `request` is empty, and
 * `response` and `counted` describe this conversation. */
static void serve_within_budgets(const char *address, const char *what)
{
    static char buffer[KIB(64)];
    uint64_t until_ms = monotonic_ms() + DEADLINE_S * 1000;
    struct http_client client = {0};
    client_open(&client, address);
    response.bytes = 0;
    work_counts_reset();

    for (ssize_t size = -1, sent = 0; size != 0;) {
        size_t rest = request.bytes - (size_t)sent;
        size = send(client.fd, request.data + sent, rest, MSG_DONTWAIT | MSG_NOSIGNAL);
        sent += size > 0 ? size : 0;
        size = recv(client.fd, buffer, sizeof buffer, MSG_DONTWAIT);
        must(size >= 0 || errno == EAGAIN);
        if (size > 0)
            text_append(&response, buffer, (size_t)size);

        /* A conversation may take any time, as long as it makes progress. */
        if (size >= 0 || try_run_step())
            until_ms = monotonic_ms() + DEADLINE_S * 1000;
        else
            sleep_us(50);
        ck_assert_msg(monotonic_ms() < until_ms, "%s: the server hangs", what);
    }
    http_client_close(&client);
    text_append(&response, "", 1);
    request.bytes = 0;

    expect_counts_within_budgets(what);
}

/* Adds a line to `request`, such as a command whose words are separated by blanks. */
static void add_line(const char *line)
{
    text_format(&request, "%s\r\n", line);
}

static void add_bulk_string(const char *word)
{
    text_format(&request, "$%zu\r\n%s\r\n", strlen(word), word);
}

/* The keys key_of(first) to key_of(first + count - 1). */
struct keys {
    unsigned first, count;
};

/* Adds the command with these keys, and with 1 for each of its other arguments. */
static void add_command(const char *name, struct keys keys)
{
    const struct command *command =
        command_find(&all_commands, varve_slice_str(name), /* is_line */ false);
    const bool takes_many_keys = command->last_key < 0;
    const unsigned words_per_key =
        (unsigned)(takes_many_keys ? command->key_step : abs(command->arity) - 1);

    text_format(&request, "*%u\r\n", 1 + keys.count * words_per_key);
    add_bulk_string(name);
    for (unsigned i = 0; i < keys.count; i++) {
        add_bulk_string(key_of(keys.first + i));
        for (unsigned word = 1; word < words_per_key; word++)
            add_bulk_string("1");
    }
}

/* serve_within_budgets for the commands in `request`. A PING before them selects the Redis
 * protocol, and a QUIT after them closes the connection. Returns the replies between those two. */
static const char *run_commands_within_budgets(const char *what)
{
    struct text commands = request;
    request = (struct text){0};
    add_line("PING");
    text_append(&request, commands.data, commands.bytes);
    add_line("QUIT");
    text_deinit(&commands);

    serve_within_budgets(resp_address, what);

    must(response.bytes > strlen("+PONG\r\n+OK\r\n"));
    response.data[response.bytes - sizeof "+OK\r\n"] = '\0';
    return response.data + strlen("+PONG\r\n");
}

/* The same, and no reply may be an error, except that of INCR and its like to a large value. */
static void expect_commands_succeed_within_budgets(const char *what)
{
    (void)run_commands_within_budgets(what);
    const char *error = memmem(response.data, response.bytes, "\r\n-", strlen("\r\n-"));
    ck_assert_msg(error == NULL || strstr(error, "not an integer") != NULL, "%s: %.80s", what,
                  error);
}

/* serve_within_budgets for one HTTP request; `body` may be NULL. Returns the response's status. */
static long run_http_within_budgets(const char *method, const char *target, const char *fields,
                                    const struct text *body)
{
    text_format(&request, "%s %s HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n%s", method,
                target, fields);
    if (body != NULL)
        text_format(&request, "Content-Length: %zu\r\n", body->bytes);
    add_line("");
    if (body != NULL)
        text_append(&request, body->data, body->bytes);

    serve_within_budgets(loop_address, target);
    return strtol(response.data + strlen("HTTP/1.1 "), NULL, 10);
}

/* Every command */

/* The most expensive form of each command that has no keys. */
static const char *const keyless_forms[] = {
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

static const char *most_expensive_form(const char *name)
{
    const size_t size = strlen(name);
    for (size_t i = 0; i < COUNT_OF(keyless_forms); i++) {
        const char *form = keyless_forms[i];
        if (strcspn(form, " \r") == size && strncmp(form, name, size) == 0)
            return form;
    }
    ck_abort_msg("add the most expensive form of %s to keyless_forms", name);
    return NULL;
}

static void expect_keyless_command_within_budgets(const struct command *command)
{
    const char *form = most_expensive_form(command->name);
    if ((command->flags & COMMAND_WALKS) != 0) {
        for (size_t i = 0; i < COUNT_OF(data_sets); i++) {
            put_data(&data_sets[i]);
            add_line(form);
            expect_commands_succeed_within_budgets(command->name);
        }
    } else { /* it meets the data of the commands before it, and may fail, as a lone EXEC does */
        add_line(form);
        (void)run_commands_within_budgets(command->name);
    }

    /* Options and patterns are read again in each step, so only an echo may have a large one. */
    add_line("*2");
    add_bulk_string(command->name);
    text_format(&request, "$%zu\r\n", sizeof large_value);
    text_append(&request, large_value, sizeof large_value);
    add_line("");
    const char bulk_string = '$', error = '-';
    ck_assert_int_eq(run_commands_within_budgets(command->name)[0],
                     (command->flags & COMMAND_ECHOES) != 0 ? bulk_string : error);
}

static void add_command_for_each_large_value(const char *name)
{
    for (unsigned i = 0; i < LARGE_VALUE_COUNT; i++)
        add_command(name, (struct keys){.first = i, .count = 1});
}

/* Runs the command for each large value: as a pipeline, and as a transaction. */
static void expect_single_key_command_within_budgets(const struct command *command)
{
    put_data(large_values);
    add_command_for_each_large_value(command->name);
    expect_commands_succeed_within_budgets(command->name);

    put_data(large_values);
    add_line("MULTI");
    add_command_for_each_large_value(command->name);
    add_line("EXEC");
    expect_commands_succeed_within_budgets(command->name);
}

/* Runs the command with all keys of each data set: alone, and in a transaction. */
static void expect_multi_key_command_within_budgets(const struct command *command)
{
    for (size_t i = 0; i < COUNT_OF(data_sets); i++) {
        const struct keys all_keys = {.count = data_sets[i].key_count};

        put_data(&data_sets[i]);
        add_command(command->name, all_keys);
        add_line("MULTI\r\nEXEC"); /* after WATCH, this reads all its keys again */
        expect_commands_succeed_within_budgets(command->name);

        if ((command->flags & COMMAND_AT_ONCE) != 0) /* it cannot be queued */
            continue;
        put_data(&data_sets[i]);
        add_line("MULTI");
        add_command(command->name, all_keys);
        add_line("EXEC");
        expect_commands_succeed_within_budgets(command->name);
    }
}

/* Runs all three commands of the line protocol, for each large value. */
static void expect_line_protocol_within_budgets(const struct command *command)
{
    put_data(large_values);
    for (unsigned i = 0; i < LARGE_VALUE_COUNT; i++) {
        text_format(&request, "GET %s\n", key_of(i));
        text_format(&request, "PUT %s 1\nx", key_of(i)); /* a value of 1 byte */
        text_format(&request, "DELETE x\n");
    }
    add_line("PUT ends"); /* has no length, so the server closes the connection */
    serve_within_budgets(resp_address, command->name);
}

#define COMMAND_GROUPS 8

/* No command may occupy an event loop or a worker for long, even with its most expensive input. The
 * commands are dealt out to groups, each with a new store. A failure names the command. */
TEST_LOOP(every_command_keeps_to_the_budgets_of_time_slices_and_steps, 0, COMMAND_GROUPS)
{
    const size_t group = (size_t)_i;
    const size_t stride = budget_choose(3, 1, 1); /* a short run takes every third of the group */
    const size_t first = group + COMMAND_GROUPS * budget_offset(stride);

    for (size_t i = first; i < all_commands.count; i += COMMAND_GROUPS * stride) {
        const struct command *command = &all_commands.rows[i];
        if ((command->flags & COMMAND_LINE_ONLY) != 0)
            expect_line_protocol_within_budgets(command);
        else if (command->first_key == 0)
            expect_keyless_command_within_budgets(command);
        else if (command->last_key < 0)
            expect_multi_key_command_within_budgets(command);
        else
            expect_single_key_command_within_budgets(command);
    }
}

/* Every route */

/* The most expensive requests of each path. A body of lines is repeated, with each key for %s. */
static const struct worst_request {
    const char *path, *target, *fields, *body;
} worst_requests[] = {
    {"/kv/{key}", "/kv/k00000", "If-Match: *\r\n", "{\"value\":\"\"}"},
    {"/kv", "/kv?key=k00000", "If-Match: *\r\n", "{\"value\":\"\"}"},
    {"/raw/{key}", "/raw/k00000?ID=a", "If-Match: *\r\n", "a"},
    {"/kv/range", "/kv/range?limit=1000&keys_only=true", ""},
    {"/kv/range", "/kv/range?limit=1000&reverse=true", ""},
    {"/kv/range", "/kv/range?count_only=true", ""},
    {"/kv/range", "/kv/range?keys_only=true", ACCEPT_NDJSON_FIELD},
    {"/kv/batch", "/kv/batch", "", "{\"op\":\"get\",\"key\":\"%s\"}\n"},
    {"/kv/batch", "/kv/batch", "", "{\"op\":\"check\",\"key\":\"%s\",\"revision\":0}\n"},
    {"/kv/batch", "/kv/batch", "",
     "{\"op\":\"get\",\"key\":\"%1$s\"}\n{\"op\":\"delete\",\"key\":\"%1$s\"}\n"},
    {"/kv/batch", "/kv/batch", "", "{\"op\":\"add\",\"key\":\"%s+\"}\n"},
    {"/kv/batch", "/kv/batch", "", "{\"op\":\"patch\",\"key\":\"%s\",\"value\":{}}\n"},
    {"/changes", "/changes?wait=0", ""}, /* the feed has a test of its own */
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
    /* A server without authentication refuses these. They read no keys, only short lists. */
    {"/admin/tokens", "/admin/tokens", "", "{}"},
    {"/admin/tokens/{name}", "/admin/tokens/a", ""},
    {"/admin/token-list", "/admin/token-list", "", "#"},
    /* A single node has none of these. They read no keys, and send files in chunks. */
    {"/cluster", "/cluster", ""},
    {"/cluster/slots", "/cluster/slots", ""},
    {"/admin/cluster/slots", "/admin/cluster/slots", "", "{}"},
    {"/admin/cluster/init", "/admin/cluster/init", ""},
    {"/admin/cluster/format", "/admin/cluster/format", ""},
    {"/admin/cluster/nodes/{name}", "/admin/cluster/nodes/a", ""},
    {"/admin/cluster/checkpoint", "/admin/cluster/checkpoint", ""},
    {"/admin/cluster/checkpoint/{id}/{file}", "/admin/cluster/checkpoint/a/b", ""},
};

static void expect_request_within_budgets(const struct worst_request *worst, const char *method,
                                          const struct data_set *data)
{
    struct text body = {0};
    const char *fields = worst->fields;
    if (worst->body != NULL && strchr(worst->body, '\n') != NULL) {
        fields = "Content-Type: application/x-ndjson\r\n";
        const unsigned keys_max = LIMIT_BATCH_OPS / 2; /* a key may have two operations */
        for (unsigned i = 0; i < min_u64(data->key_count, keys_max); i++) {
#pragma GCC diagnostic push
#pragma GCC diagnostic ignored "-Wformat-nonliteral"
            text_format(&body, worst->body, key_of(i));
#pragma GCC diagnostic pop
        }
    } else if (worst->body != NULL) {
        text_format(&body, "%s", worst->body);
    }
    if (strncmp(worst->path, "/kv", 3) == 0 || strncmp(worst->path, "/raw", 4) == 0)
        put_data(data);

    const bool takes_body =
        strcmp(method, "PUT") == 0 || strcmp(method, "PATCH") == 0 || strcmp(method, "POST") == 0;
    const long status =
        run_http_within_budgets(method, worst->target, fields, takes_body ? &body : NULL);

    /* Any other status means that the row is wrong, and was refused before it cost anything. 409:
     * this server has no backups and no tokens, or the value to patch isn't JSON. 412: a
     * batch's checks fail. */
    const bool is_expected = strstr(worst->path, "/cluster") != NULL
                                 ? status == 404
                                 : status / 100 == 2 || status == 409 || status == 412;
    ck_assert_msg(is_expected, "%s %s: %.300s", method, worst->target, response.data);
    text_deinit(&body);
}

/* Runs the request on each data set, with each method that OpenAPI lists in `operations`. Returns
 * the number of those methods. */
static size_t expect_all_methods_within_budgets(const struct worst_request *worst,
                                                const json_t *operations)
{
    static const struct {
        const char *in_openapi, *in_http;
    } methods[] = {{"get", "GET"},     {"head", "HEAD"},     {"put", "PUT"},
                   {"patch", "PATCH"}, {"delete", "DELETE"}, {"post", "POST"}};
    size_t count = 0;
    for (size_t m = 0; m < COUNT_OF(methods); m++) {
        if (json_object_get(operations, methods[m].in_openapi) == NULL)
            continue;
        for (size_t d = 0; d < COUNT_OF(data_sets); d++)
            expect_request_within_budgets(worst, methods[m].in_http, &data_sets[d]);
        count++;
    }
    return count;
}

/* No request may occupy an event loop or a worker for long. The paths come from the OpenAPI
 * document, so a new route fails this test until its most expensive request is in the table. */
TEST(every_route_keeps_to_the_budgets_of_time_slices_and_steps)
{
    json_t *document = json_loadb(openapi_json, openapi_json_size, /* flags */ 0, NULL);
    const char *path = NULL;
    json_t *operations = NULL;

    json_object_foreach(json_object_get(document, "paths"), path, operations)
    {
        size_t tried = 0;
        for (size_t i = 0; i < COUNT_OF(worst_requests); i++) {
            if (strcmp(worst_requests[i].path, path) == 0)
                tried += expect_all_methods_within_budgets(&worst_requests[i], operations);
        }
        ck_assert_msg(tried > 0, "add the most expensive requests of %s to worst_requests", path);
    }
    json_decref(document);
}

/* A subscriber that is far behind has much WAL to read, even if it is sent little or nothing. */
TEST_EACH(subscriber_catches_up_in_bounded_steps_on_workers, data, data_sets)
{
    static const char *const queries[] = {"keys_only=true", "encoding=json", "key=absent"};
    step_bytes_max += MIB(1); /* one item can be a search of so much WAL; see varve/changes.h */

    /* The WAL is kept from the first subscriber on. */
    struct varve_history before;
    (void)run_http_within_budgets("GET", "/changes?wait=0", "", NULL);
    varve_history_read(service_db(&service), &before);
    put_data(data);

    for (size_t i = 0; i < COUNT_OF(queries); i++) {
        char target[64];
        snprintf(target, sizeof target, "/changes?since=%" PRIu64 "&wait=0&%s", before.revision,
                 queries[i]);
        const long status = run_http_within_budgets("GET", target, "", NULL);

        ck_assert_msg(status == 200, "%.300s", response.data);
        /* The many keys are one small commit, but the large values exceed a step. */
        ck_assert_uint_ge(counted.steps, data == large_values ? 2 : 1);
    }
}

/* Work that no call of the store shows. It must be divided all the same. */

/* These commands never reach the store, yet a long pipeline must leave time for other clients. */
TEST(pipeline_of_unknown_commands_is_spread_over_time_slices)
{
    const char unknown_command_and_empty_line[] = "x\n\n";
    for (unsigned i = 0; i < 10 * SLICE_REQUESTS_MAX; i++)
        text_format(&request, "%s", unknown_command_and_empty_line);

    (void)run_commands_within_budgets("unknown commands and empty lines");

    ck_assert_uint_gt(counted.slice_requests, 0); /* or the counting is broken */
    ck_assert_uint_le(counted.slice_requests, SLICE_REQUESTS_MAX);
}

/* The service has no limit of its own for this. It relies on libmicrohttpd, which takes only a few
 * requests of a connection in each run. */
TEST(pipeline_of_unknown_paths_is_spread_over_time_slices)
{
    const size_t pipelined = 1000, a_few = 4;
    for (size_t i = 0; i < pipelined; i++)
        text_append_request(&request, "GET", "/x", /* type */ NULL, /* body */ NULL, 0);
    add_line("GET /x HTTP/1.0\r\n"); /* the server closes the connection after this one */

    serve_within_budgets(loop_address, "unknown paths");

    ck_assert_uint_gt(counted.slice_requests, 0); /* or the counting is broken */
    ck_assert_uint_le(counted.slice_requests, a_few);
}

/* The whole class is tried at each byte of the key. At 4 bytes of work for each byte of a pattern,
 * that is 1000 * 4000 * 4 = 16 MB, and a step has 4 MiB. */
TEST(expensive_pattern_is_matched_against_one_key_in_several_steps)
{
    char key[1000 + 1] = {0}, class[4000 + 1] = {0};
    memset(key, 'k', sizeof key - 1);
    key[sizeof key - 2] = 'z'; /* only its last byte is in the class */
    memset(class, 'z', sizeof class - 1);
    store_put(key, "");

    text_format(&request, "KEYS *[%s]\r\n", class);
    const char *reply = run_commands_within_budgets("KEYS");

    ck_assert_ptr_nonnull(strstr(reply, key));
    ck_assert_uint_ge(counted.steps, 3);
}

/* An iterator skips expired keys within one move, so no key is returned that could be charged.
 * The keys are written again for each scan, or it would seek past those that the last one found
 * dead. */
TEST_EACH(scans_skip_expired_keys_in_several_steps, data, data_sets)
{
    const size_t steps_min = 3; /* each data set is the work of more than two steps */
    const uint64_t in_1970_ms = 1;
    store_put("z", ""); /* the expired keys will lie between live ones: "hot" and "z" */

    static const char *const forward_scans[] = {"DBSIZE", "KEYS *", "SCAN 0"};
    for (size_t i = 0; i < COUNT_OF(forward_scans); i++) {
        put_data_expiring_at(data, in_1970_ms);
        add_line(forward_scans[i]);
        expect_commands_succeed_within_budgets(forward_scans[i]);
        ck_assert_uint_ge(counted.steps, steps_min);
    }

    put_data_expiring_at(data, in_1970_ms);
    ck_assert_int_eq(run_http_within_budgets("GET", "/kv/range?reverse=true", "", NULL), 200);
    ck_assert_uint_ge(counted.steps, steps_min);

    /* RANDOMKEY seeks the last key. Without "z", all expired keys are in the way. */
    store_delete("z");
    put_data_expiring_at(data, in_1970_ms);
    add_line("RANDOMKEY");
    const char *reply = run_commands_within_budgets("RANDOMKEY");
    ck_assert_msg(strstr(reply, "cold") || strstr(reply, "cool") || strstr(reply, "hot"), "%s",
                  reply);
    ck_assert_uint_ge(counted.steps, steps_min);
}

static void restart_with_block_bytes(size_t bytes)
{
    tear_down();
    block_bytes = bytes;
    set_up();
    block_bytes = 0;
}

/* A lookup has to read the key's whole block, however little of it is wanted. */
TEST(empty_value_that_shares_a_block_with_a_large_one_costs_the_whole_block)
{
    /* With small blocks, each large value would get a block of its own. */
    restart_with_block_bytes(LARGE_VALUE_BYTES / 2);
    put_data(large_values);
    text_format(&request, "*%u\r\n", 1 + LARGE_VALUE_COUNT);
    add_bulk_string("EXISTS");
    for (unsigned i = 0; i < LARGE_VALUE_COUNT; i++) {
        char key[32];
        snprintf(key, sizeof key, "%s+", key_of(i)); /* sorts just before the next large value */
        store_put(key, "");
        add_bulk_string(key);
    }
    must_ok(varve_flush(service_db(&service), /* wait */ true));

    const char *reply = run_commands_within_budgets("EXISTS of all the empty values");

    char all_exist[16];
    snprintf(all_exist, sizeof all_exist, ":%u\r\n", LARGE_VALUE_COUNT);
    ck_assert_str_eq(reply, all_exist);
    ck_assert_uint_ge(counted.steps, LARGE_VALUE_COUNT * LARGE_VALUE_BYTES / WORK_STEP_BYTES);
}

/* Each command costs COMMAND_BYTES, even if it does not touch the store. */
TEST(transaction_of_many_commands_without_keys_runs_in_several_steps)
{
    const unsigned steps = 3;
    add_line("MULTI");
    for (unsigned i = 0; i < steps * WORK_STEP_BYTES / COMMAND_BYTES; i++)
        add_line("TIME");
    add_line("EXEC");

    expect_commands_succeed_within_budgets("TIME");

    ck_assert_uint_ge(counted.steps, steps);
}

#define TRANSACTION_KEYS 4000

/* Runs one transaction that increments TRANSACTION_KEYS keys: those from key_of(first) on that
 * `is_wanted` accepts. Returns how often the service has compared bytes for that. */
static size_t comparisons_in_transaction(unsigned first, bool (*is_wanted)(const char *key))
{
    add_line("MULTI");
    for (unsigned number = first, found = 0; found < TRANSACTION_KEYS; number++) {
        if (is_wanted(key_of(number))) {
            text_format(&request, "INCR %s\r\n", key_of(number));
            found++;
        }
    }
    add_line("EXEC");
    expect_commands_succeed_within_budgets("EXEC");
    return counted.comparisons;
}

static bool is_any_key(const char *key)
{
    return true;
}

/* Accepts the keys that hash_slice puts into the first 1024 slots of a table of up to 32768. */
static bool collides_under_public_hash(const char *key)
{
    return hash_slice(varve_slice_str(key)) % 32768 < 1024;
}

/* Anybody can compute the hash of the Bloom filters. If a transaction's hash table used it too, a
 * client could choose keys that collide, and make the number of comparisons quadratic. */
TEST(keys_chosen_to_collide_cost_about_as_much_as_ordinary_keys)
{
    const size_t ordinary = comparisons_in_transaction(/* first */ 0, is_any_key);

    const unsigned first_unused = 1000000;
    const size_t chosen = comparisons_in_transaction(first_unused, collides_under_public_hash);

    ck_assert_uint_lt(chosen, 3 * ordinary); /* the factor is a margin for chance */
}

/* Steps do not show in the results. */

/* Each command with many keys is paused and resumed. None may be repeated or lose its place. */
TEST(transaction_that_takes_many_steps_executes_each_command_once)
{
    const unsigned n = MANY_KEYS, half = n / 2;
    put_data(many_keys); /* the keys 0 to n - 1 */

    add_command("watch", (struct keys){.first = 0, .count = n});
    add_line("MULTI");
    add_line("INCR counter");
    add_command("del", (struct keys){.first = half, .count = n});
    add_command("msetnx", (struct keys){.first = half, .count = n}); /* sets each to 1 */
    add_command("exists", (struct keys){.first = 0, .count = 2 * n});
    add_command("mget", (struct keys){.first = n, .count = n});
    add_line("INCR counter");
    add_line("EXEC");
    add_line("DBSIZE");
    const char *from_exec_on = strchr(run_commands_within_budgets("EXEC"), '*');

    struct text expected = {0};
    text_format(&expected, "*6\r\n");            /* EXEC: a reply for each of six commands */
    text_format(&expected, ":1\r\n");            /* INCR */
    text_format(&expected, ":%u\r\n", half);     /* DEL: half of its keys exist */
    text_format(&expected, ":1\r\n");            /* MSETNX succeeds, since none is left */
    text_format(&expected, ":%u\r\n", n + half); /* EXISTS: all up to MSETNX's last */
    text_format(&expected, "*%u\r\n", n);        /* MGET: the first half is from MSETNX */
    for (unsigned i = 0; i < n; i++)
        text_format(&expected, i < half ? "$1\r\n1\r\n" : "$-1\r\n");
    text_format(&expected, ":2\r\n");                                            /* INCR */
    text_format(&expected, ":%u\r\n%c", n + half + INITIAL_KEY_COUNT + 1, '\0'); /* with counter */
    ck_assert_msg(from_exec_on != NULL && strcmp(from_exec_on, expected.data) == 0, "%.200s",
                  response.data);
    text_deinit(&expected);
}

/* Connects `client` to the Redis port, sends `request`, and runs only the first step. */
static void send_commands_and_run_one_step(struct http_client *client)
{
    client_open(client, resp_address);
    must(http_client_send(client, request.data, request.bytes));
    request.bytes = 0;
    run_worker_job();
}

static void run_steps_and_expect_integer_reply(struct http_client *client, unsigned number)
{
    char expected[16], reply[16] = {0};
    snprintf(expected, sizeof expected, ":%u\r\n", number);
    while (poll(&(struct pollfd){.fd = client->fd, .events = POLLIN}, 1, /* ms */ 1) == 0)
        (void)try_run_step();
    must(recv(client->fd, reply, strlen(expected), MSG_WAITALL) > 0);
    ck_assert_str_eq(reply, expected);
}

static const struct counting_command {
    const char *name;
    unsigned deletes_seen;
} counting_commands[] = {
    {"exists", .deletes_seen = 0}, /* all its steps read from one snapshot */
    {"del", .deletes_seen = 2},    /* its commit finds a conflict, so it begins again */
};

/* Both commands reply with how many of their keys exist. Between two of their steps, one key is
 * deleted that they have read, and one that they have not. To see only the second delete would be
 * to see a state that the store never had. */
TEST_EACH(command_sees_all_or_none_of_the_writes_between_its_steps, command, counting_commands)
{
    struct http_client client = {0};
    put_data(many_keys);
    add_command(command->name, (struct keys){.first = 0, .count = MANY_KEYS});
    send_commands_and_run_one_step(&client); /* of at least three */

    store_delete(key_of(0));
    store_delete(key_of(MANY_KEYS - 1));

    run_steps_and_expect_integer_reply(&client, MANY_KEYS - command->deletes_seen);
    http_client_close(&client);
}

/* Limits on a request that takes many steps */

/* Each GETRANGE returns one byte, but has to read its whole value. */
TEST(transaction_is_refused_once_it_has_read_more_than_the_limit)
{
    /* The limit is checked before each read: one read more crosses it, and the next is refused. */
    const unsigned reads_within_limit = WORK_READ_BYTES / LARGE_VALUE_BYTES;
    put_data(large_values);

    add_line("MULTI");
    for (unsigned i = 0; i < reads_within_limit + 2; i++)
        text_format(&request, "GETRANGE %s 0 0\r\n", key_of(0));
    add_line("EXEC");
    add_line("EXISTS hot");
    const char *replies = run_commands_within_budgets("GETRANGE");

    ck_assert_ptr_nonnull(
        strstr(replies, "+QUEUED\r\n"
                        "-ERR the command reads more than 256 MiB of values or uncached blocks\r\n"
                        ":1\r\n")); /* EXISTS: the connection still works */
}

/* Any number of transactions can be paused, so the writes that each holds meanwhile are charged to
 * the memory for request bodies. */
TEST(paused_transaction_is_refused_if_there_is_no_memory_for_its_writes)
{
    const size_t limit = WORK_TIME_SLICE_BYTES; /* less than the writes of one step */
    struct reservation held_by_others = {0}, held_by_batches = {0};
    put_data(large_values);
    quotas_set_limit(&service.quotas, RESOURCE_BODIES, limit);
    quota_set(&service.quotas, RESOURCE_BODIES, /* token */ "", &held_by_others, limit);
    quotas_set_limit(&service.quotas, RESOURCE_SMALL_BODIES, limit);
    quota_set(&service.quotas, RESOURCE_SMALL_BODIES, /* token */ "", &held_by_batches, limit);
    atomic_store(&service.request_timeout_ms, 1); /* a wait for memory ends at once */

    add_line("MULTI");
    add_command_for_each_large_value("append");
    add_line("EXEC");
    add_line("STRLEN k00000");
    const char *replies = run_commands_within_budgets("EXEC");

    /* EXEC has failed, and nothing was appended to the first value. */
    char expected[64];
    snprintf(expected, sizeof expected, "(bodies_in_flight_bytes) is reached\r\n:%u\r\n",
             LARGE_VALUE_BYTES);
    ck_assert_ptr_nonnull(strstr(replies, expected));
    ck_assert_uint_eq(counted.steps, 2); /* one before its wait in a queue, and one after it */
    quota_reduce(&service.quotas, RESOURCE_BODIES, &held_by_others, 0);
    quota_reduce(&service.quotas, RESOURCE_SMALL_BODIES, &held_by_batches, 0);
}

/* Any number of batches can be paused, so the results that each holds meanwhile must be charged. */
TEST(results_of_a_paused_batch_are_charged_to_the_memory_for_responses)
{
    struct text gets = {0};
    put_data(large_values); /* the work of three steps */
    for (unsigned i = 0; i < LARGE_VALUE_COUNT; i++)
        text_format(&gets, "{\"op\":\"get\",\"key\":\"%s\"}\n", key_of(i));
    text_append(&gets, "", 1);

    send_request("POST", "/kv/batch", "Content-Type: application/x-ndjson\r\n", gets.data);
    run_worker_job(); /* only the first step */

    /* That step has read about WORK_STEP_BYTES of values; half of that is a safe bound. */
    ck_assert_uint_ge(resource_used(RESOURCE_RESPONSES), WORK_STEP_BYTES / 2);
    text_deinit(&gets);
}

/* Sends a transaction that reads 200 MiB, and runs the first of its 50 steps. */
static void run_first_step_of_fifty(struct http_client *client)
{
    put_data(large_values);
    add_line("PING\r\nMULTI");
    for (unsigned i = 0; i < 50 * WORK_STEP_BYTES / LARGE_VALUE_BYTES; i++)
        add_command("getrange", (struct keys){.first = i % LARGE_VALUE_COUNT, .count = 1});
    add_line("EXEC");
    send_commands_and_run_one_step(client);
}

/* After each step, a request goes to the end of the workers' queue. */
TEST(job_of_another_client_waits_for_only_one_step_of_a_long_transaction)
{
    struct http_client client = {0};
    run_first_step_of_fifty(&client);

    send_request("POST", "/admin/flush", "", "");
    let_loop_iterate(2); /* it has now queued the flush's job, behind the second step */
    run_worker_job();
    run_worker_job();

    expect_response(202, "started");
    reset_connection(&client);
}

TEST(long_transaction_ends_at_its_next_step_when_its_client_disconnects)
{
    /* A client that has only stopped sending gets HALF_CLOSED_WORK_MS before it counts as gone. */
    const uint64_t half_closed_work_ms = 1000;
    struct http_client client = {0};
    run_first_step_of_fifty(&client);

    reset_connection(&client);
    let_loop_run_for_ms(resp_loop, half_closed_work_ms + TWO_CONNECTION_CHECKS_MS);
    work_counts_reset();
    while (try_run_step()) {
    }

    ck_assert_uint_le(counted.steps, 1); /* the one that was queued already */
}

/* A page is built before it is known to be unchanged. A 304 is charged no memory, so its buffer
 * must be freed: otherwise a client that does not read could hold it without any limit. */
TEST(page_that_ends_as_a_304_keeps_no_buffer)
{
    put_data(large_values);
    add_line("GET /kv/range HTTP/1.0\r\n");
    serve_within_budgets(loop_address, "a page");
    ck_assert_uint_gt(counted.response_capacity, LARGE_VALUE_BYTES); /* a 200 has its buffer */

    add_line("GET /kv/range HTTP/1.0\r\nIf-None-Match: *\r\n");
    serve_within_budgets(loop_address, "a known page");

    ck_assert_ptr_nonnull(strstr(response.data, " 304 "));
    ck_assert_uint_eq(counted.response_capacity, 0);
}

int main(void)
{
    return suite_run(set_up, tear_down);
}
