/* Drives a store through struct engine, and measures it. */
#include "client.h"

#include <errno.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "base/minmax.h"
#include "process.h"

#define NS_PER_MS UINT64_C(1000000)
#define NS_PER_S UINT64_C(1000000000)

/* The random bytes are so many that a block rarely contains the same ones twice. */
#define NOISE_MEMTABLES 4u
/* About what an entry takes in a memtable, beside its key and value. */
#define ENTRY_OVERHEAD_BYTES 40u

/* 40 KB/s, which is well above the rate at which varve counts as being at rest. */
#define HEARTBEAT_BYTES 1000u
#define HEARTBEAT_INTERVAL_NS (25 * NS_PER_MS)

#define POLL_INTERVAL_NS (5 * NS_PER_MS)
#define WAIT_SECONDS_MAX 120u
/* Shorter sleeps would cost more processor time than the writes between them. */
#define SLEEP_NS_MIN (20 * NS_PER_MS)

/* A run has this many equal parts. The size is sampled after each part of the last quarter. */
#define RUN_PARTS 40u

void exit_with_error(const char *format, ...)
{
    va_list arguments;
    va_start(arguments, format);
    fputs("scenarios_bench: ", stderr);
    vfprintf(stderr, format, arguments);
    fputc('\n', stderr);
    va_end(arguments);

    /* exit() would run RocksDB's destructors while its threads still work. */
    _Exit(EXIT_FAILURE);
}

/* Exits with the text of `error` unless `status` is VARVE_OK. */
static void exit_unless_ok(enum varve_status status, const struct varve_error *error)
{
    if (status != VARVE_OK)
        exit_with_error("%s%s%s", error->path, error->path[0] != '\0' ? ": " : "", error->text);
}

struct key key_format(const char *format, ...)
{
    struct key key;
    va_list arguments;
    va_start(arguments, format);
    const int size = vsnprintf(key.text, sizeof key.text, format, arguments);
    va_end(arguments);
    if (size < 0 || size >= CLIENT_KEY_BYTES)
        exit_with_error("cannot format the key %s", format);
    key.size = (size_t)size;
    return key;
}

/* Returns the bytes of a key, which stay valid as long as the key. */
static struct varve_slice key_slice(const struct key *key)
{
    return varve_slice_of(key->text, key->size);
}

/* Allocates and generates the random bytes for values. */
static void generate_noise(struct client *client)
{
    client->noise_bytes = NOISE_MEMTABLES * client->memtable_bytes;
    client->noise = malloc(client->noise_bytes);
    if (client->noise == NULL)
        exit_with_error("out of memory");
    for (size_t i = 0; i < client->noise_bytes; i++)
        client->noise[i] = (uint8_t)random_next(&client->random);
}

void client_open(struct client *client, const struct engine *engine,
                 const struct engine_settings *settings, bool has_heartbeat)
{
    *client = (struct client){
        .engine = engine,
        .path = settings->path,
        .memtable_bytes = settings->memtable_bytes,
        .random = random_make(1, 0),
        .has_heartbeat = has_heartbeat,
    };
    generate_noise(client);
    struct varve_error error = {0};
    exit_unless_ok(engine->open(settings, &client->store, &error), &error);
    client->next_heartbeat_ns = process_now_ns();
}

void client_close(struct client *client)
{
    struct varve_error error = {0};
    exit_unless_ok(client->engine->close(client->store, &error), &error);
    free(client->noise);
    *client = (struct client){0};
}

struct varve_slice client_random_value(struct client *client, size_t size)
{
    const uint64_t offset = random_below(&client->random, client->noise_bytes - size);
    return varve_slice_of(client->noise + offset, size);
}

/* Writes a key without a sync, and without counting it. */
static void put_uncounted(struct client *client, struct varve_slice key, struct varve_slice value)
{
    struct varve_error error = {0};
    exit_unless_ok(client->engine->put(client->store, key, value, /* sync */ false, &error),
                   &error);
}

/* Writes the heartbeats that have become due since the last call. */
static void write_due_heartbeats(struct client *client)
{
    if (!client->has_heartbeat)
        return;

    /* Not a random value: the number of heartbeats varies, and must not change the other data. */
    const struct varve_slice value = varve_slice_of(client->noise, HEARTBEAT_BYTES);
    const uint64_t now_ns = process_now_ns();
    while (client->next_heartbeat_ns <= now_ns) {
        put_uncounted(client, varve_slice_str("heartbeat"), value);
        client->next_heartbeat_ns += HEARTBEAT_INTERVAL_NS;
    }
}

/* Sleeps for `ns`, also if a signal arrives. */
static void sleep_ns(uint64_t ns)
{
    struct timespec left = {.tv_sec = (time_t)(ns / NS_PER_S), .tv_nsec = (long)(ns % NS_PER_S)};
    while (nanosleep(&left, &left) != 0) {
        if (errno != EINTR)
            exit_with_error("cannot sleep: %s", strerror(errno));
    }
}

/* Asks the store whether a flush or a compaction is running or due. */
static bool has_background_work(struct client *client)
{
    struct varve_error error = {0};
    bool has_work = false;
    exit_unless_ok(client->engine->has_background_work(client->store, &has_work, &error), &error);
    return has_work;
}

void client_wait_for_background_work(struct client *client)
{
    const uint64_t deadline_ns = process_now_ns() + WAIT_SECONDS_MAX * NS_PER_S;
    write_due_heartbeats(client);
    while (has_background_work(client)) {
        if (process_now_ns() > deadline_ns)
            exit_with_error("%s still has background work after %u seconds", client->engine->name,
                            WAIT_SECONDS_MAX);
        sleep_ns(POLL_INTERVAL_NS);
        write_due_heartbeats(client);
    }
    client->bytes_since_wait = 0;
}

void client_sleep_until(struct client *client, uint64_t elapsed_ns)
{
    const uint64_t left_ns = left_of(client->started_ns + elapsed_ns, process_now_ns());
    if (left_ns > 0)
        sleep_ns(max_u64(left_ns, SLEEP_NS_MIN));
    write_due_heartbeats(client);
}

/* Counts a write of `bytes`, and waits for the background work after each half of a memtable. */
static void count_write_and_throttle(struct client *client, size_t bytes)
{
    client->written_bytes += bytes;
    client->bytes_since_wait += bytes + ENTRY_OVERHEAD_BYTES;
    if (client->bytes_since_wait > client->memtable_bytes / 2)
        client_wait_for_background_work(client);
}

void client_insert(struct client *client, struct key key, struct varve_slice value)
{
    put_uncounted(client, key_slice(&key), value);
    client->live_bytes += key.size + value.size;
    count_write_and_throttle(client, key.size + value.size);
}

void client_insert_expiring(struct client *client, struct key key, struct varve_slice value,
                            uint64_t ttl_ms)
{
    struct varve_error error = {0};
    const enum varve_status status =
        client->engine->put_expiring(client->store, key_slice(&key), value, ttl_ms, &error);
    exit_unless_ok(status, &error);
    client->live_bytes += key.size + value.size;
    count_write_and_throttle(client, key.size + value.size);
}

void client_update(struct client *client, struct key key, struct varve_slice value)
{
    put_uncounted(client, key_slice(&key), value);
    count_write_and_throttle(client, key.size + value.size);
}

void client_delete(struct client *client, struct key key, size_t value_bytes)
{
    struct varve_error error = {0};
    const enum varve_status status =
        client->engine->remove(client->store, key_slice(&key), /* sync */ false, &error);
    exit_unless_ok(status, &error);
    client->live_bytes -= key.size + value_bytes;
    count_write_and_throttle(client, key.size);
}

void client_delete_range(struct client *client, struct key start, struct key end)
{
    struct varve_error error = {0};
    const enum varve_status status =
        client->engine->remove_range(client->store, key_slice(&start), key_slice(&end), &error);
    exit_unless_ok(status, &error);
    count_write_and_throttle(client, start.size + end.size);
}

void client_scan(struct client *client, struct key start, struct key expected, unsigned count)
{
    const struct engine *engine = client->engine;
    struct varve_error error = {0};
    struct engine_entry entry = {0};
    void *iterator = NULL;
    exit_unless_ok(engine->iterator_new(client->store, &iterator, &error), &error);

    enum varve_status status = engine->iterator_seek(iterator, key_slice(&start), &entry, &error);
    if (status == VARVE_OK && varve_slice_compare(entry.key, key_slice(&expected)) != 0)
        exit_with_error("the scan from %s does not begin with %s", start.text, expected.text);
    for (unsigned i = 1; i < count && status == VARVE_OK; i++)
        status = engine->iterator_next(iterator, &entry, &error);
    if (status == VARVE_END)
        exit_with_error("the scan from %s has fewer than %u entries", start.text, count);
    exit_unless_ok(status, &error);
    engine->iterator_free(iterator);
}

/* Reads the store's counter of the bytes written to tables. */
static uint64_t count_table_writes(struct client *client)
{
    struct varve_error error = {0};
    uint64_t bytes = 0;
    exit_unless_ok(client->engine->count_table_writes(client->store, &bytes, &error), &error);
    return bytes;
}

void client_start_measuring(struct client *client)
{
    struct varve_error error = {0};
    if (client->live_bytes > 0)
        exit_unless_ok(client->engine->compact(client->store, &error), &error);
    client_wait_for_background_work(client);

    client->written_bytes = 0;
    client->table_writes_at_start = count_table_writes(client);
    client->started_ns = process_now_ns();
    client->cpu_ns_at_start = process_cpu_ns();
}

void client_finish_step(struct client *client, uint64_t step, uint64_t steps)
{
    const uint64_t parts_before = step * RUN_PARTS / steps;
    const uint64_t parts_done = (step + 1) * RUN_PARTS / steps;
    if (parts_done == parts_before || parts_done <= RUN_PARTS * 3 / 4)
        return;

    /* During a compaction, both its inputs and its outputs would count. */
    client_wait_for_background_work(client);
    client->space_sum += (double)process_table_bytes(client->path) / (double)client->live_bytes;
    client->space_samples++;
}

struct client_costs client_finish_measuring(struct client *client)
{
    client_wait_for_background_work(client);
    const uint64_t table_writes = count_table_writes(client) - client->table_writes_at_start;
    return (struct client_costs){
        .write_amplification = (double)table_writes / (double)client->written_bytes,
        .space_amplification = client->space_sum / client->space_samples,
        .cpu_seconds = (double)(process_cpu_ns() - client->cpu_ns_at_start) / (double)NS_PER_S,
    };
}
