/* A workload numbers its keys. Those from `oldest` up to `next` exist. */
#include "workloads.h"

#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/hash.h"
#include "must.h"

struct key {
    char text[24];
};

static struct key key_of(const struct workload *workload, uint64_t number)
{
    struct key key;
    const bool is_scattered =
        workload->kind == WORKLOAD_CACHE || workload->kind == WORKLOAD_SESSIONS;
    snprintf(key.text, sizeof key.text, "%c/%016" PRIx64, workload->prefix,
             is_scattered ? hash_mix(number) : number);
    return key;
}

/* Commits the batch of one operation, and frees it. */
static void commit(struct workload_client *client, struct varve_batch *batch, size_t bytes)
{
    must_ok(varve_write(client->db, batch, VARVE_SYNC_OFF, NULL));
    varve_batch_free(batch);
    client->operations++;
    client->bytes += bytes;
}

void workload_put(struct workload_client *client, struct varve_slice key, struct varve_slice value,
                  uint64_t lifetime_ms)
{
    struct varve_attributes attributes = {0};
    if (lifetime_ms != 0)
        attributes.expires_at_ms = varve_expiry_after_ms(client->db, lifetime_ms);

    struct varve_batch *batch = NULL;
    must_ok(varve_batch_new(&batch));
    must_ok(varve_batch_put_with(batch, key, value, &attributes));
    commit(client, batch, key.size + value.size);
}

void workload_delete(struct workload_client *client, struct varve_slice key)
{
    struct varve_batch *batch = NULL;
    must_ok(varve_batch_new(&batch));
    must_ok(varve_batch_delete(batch, key));
    commit(client, batch, key.size);
}

/* Puts a random value. If it is to be compressible, only every 16th word is random. */
static void put_key(const struct workload *workload, struct workload_client *client,
                    uint64_t number, size_t value_bytes)
{
    static uint64_t words[WORKLOAD_VALUE_BYTES_MAX / sizeof(uint64_t)];
    for (size_t i = 0; i * sizeof *words < value_bytes; i++)
        words[i] = workload->is_compressible && i % 16 != 0 ? 0 : prng_next(&client->prng);

    const struct key key = key_of(workload, number);
    workload_put(client, varve_slice_str(key.text), varve_slice_of(words, value_bytes),
                 workload->kind == WORKLOAD_SESSIONS ? workload->lifetime_ms : 0);
}

static void delete_key(const struct workload *workload, struct workload_client *client,
                       uint64_t number)
{
    const struct key key = key_of(workload, number);
    workload_delete(client, varve_slice_str(key.text));
}

/* Deletes all keys that are older than `end` with one range, which begins at the number `start`. */
static void delete_until(struct workload *workload, struct workload_client *client, uint64_t start,
                         uint64_t end)
{
    const struct key first = key_of(workload, start), last = key_of(workload, end);
    struct varve_batch *batch = NULL;
    must_ok(varve_batch_new(&batch));
    must_ok(
        varve_batch_delete_range(batch, varve_slice_str(first.text), varve_slice_str(last.text)));
    commit(client, batch, strlen(first.text) + strlen(last.text));
    workload->oldest = end;
}

/* Seeks the first key of the workload, past all that it has deleted. */
static void seek_oldest(const struct workload *workload, struct workload_client *client)
{
    struct varve_iterator *iterator = NULL;
    must_ok(varve_iterator_new(client->db, NULL, &iterator));
    must_ok(varve_iterator_seek(iterator, varve_slice_of(&workload->prefix, 1)));
    varve_iterator_free(iterator);
}

/* Deletes what exceeds the capacity, in the way of the workload's kind. */
static void trim(struct workload *workload, struct workload_client *client)
{
    const uint64_t tenth = 1 + workload->capacity / 10;
    if (workload->next - workload->oldest <= workload->capacity)
        return;

    if (workload->kind == WORKLOAD_RANGE_LOG) {
        delete_until(workload, client, workload->oldest, workload->oldest + tenth);
    } else if (workload->kind == WORKLOAD_CACHE) {
        for (uint64_t i = 0; i < tenth; i++)
            delete_key(workload, client, workload->oldest++);
    } else if (workload->kind == WORKLOAD_SPARSE_LOG && workload->oldest % 100 == 0) {
        workload->oldest++;
    } else {
        if (workload->kind == WORKLOAD_QUEUE && workload->oldest % 20 == 0)
            seek_oldest(workload, client);
        delete_key(workload, client, workload->oldest++);
    }
}

void workload_step(struct workload *workload, struct workload_client *client)
{
    switch (workload->kind) {
    case WORKLOAD_LOCK:
        put_key(workload, client, 0, workload->value_bytes);
        delete_key(workload, client, 0);
        break;
    case WORKLOAD_UPDATES: {
        const uint64_t number = prng_below(&client->prng, workload->capacity);
        put_key(workload, client, number, prng_below(&client->prng, workload->value_bytes + 1));
        break;
    }
    case WORKLOAD_SESSIONS:
        put_key(workload, client, workload->next++, workload->value_bytes);
        break;
    default:
        put_key(workload, client, workload->next++, workload->value_bytes);
        trim(workload, client);
    }
}

void workload_delete_oldest(struct workload *workload, struct workload_client *client)
{
    delete_key(workload, client, workload->oldest++);
}

void workload_retain_newest(struct workload *workload, struct workload_client *client,
                            uint64_t count)
{
    if (workload->next > count)
        delete_until(workload, client, /* start */ 0, workload->next - count);
}

void workload_load(struct workload *workload, struct workload_client *client)
{
    for (uint64_t number = 0; number < workload->capacity; number++)
        put_key(workload, client, number, workload->value_bytes);
}

void workload_purge(struct workload *workload, struct workload_client *client, unsigned percent)
{
    for (uint64_t number = 0; number < workload->capacity; number++)
        if (prng_chance(&client->prng, percent))
            delete_key(workload, client, number);
}
