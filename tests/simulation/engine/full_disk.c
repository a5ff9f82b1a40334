/*
 * Checks that removing data frees a disk at any level of fullness, while small writes trickle in,
 * and that the store reports a full disk for as long as it rejects ordinary writes.
 */
#include <stdio.h>

#include "engine/db.h"
#include "engine/db_impl.h"
#include "workload.h"

#define KEY_BYTES 32
#define SMALL_VALUE_BYTES 100
#define DELETES_PER_BATCH 50
/* Longer than any filling takes, so that the keys expire on a full disk. */
#define TIME_TO_LIVE (600 * SECOND)
/* A store comes to rest after 15 seconds, and then needs a few samples. */
#define RECLAIM_TIME_MAX (60 * SECOND)

enum way { BY_DELETES, BY_BATCHES, BY_RANGE, BY_OVERWRITES, BY_EXPIRING, WAYS };

static enum way way;
static size_t value_size;
static int key_count;
static uint64_t kept_one_in; /* the keys that stay; 0: none does */
static uint64_t expires_ms;
static bool is_trickling;

static struct varve_slice key_of(char key[KEY_BYTES], const char *prefix, int number)
{
    return varve_slice_of(key, (size_t)snprintf(key, KEY_BYTES, "%s/%06d", prefix, number));
}

static bool is_kept(int number)
{
    return kept_one_in != 0 && (uint64_t)number % kept_one_in == 0;
}

/* Returns false if the disk is too full for the put. */
static bool put(const char *prefix, int number, size_t size, uint64_t expires_at_ms)
{
    static const uint8_t value[VALUE_BYTES_MAX];
    char key[KEY_BYTES];
    struct varve_batch *batch = NULL;
    sim_set_deadline(CALL_TIME_MAX, "a put");
    CHECK_OK(varve_batch_new(&batch));
    CHECK_OK(varve_batch_put_with(batch, key_of(key, prefix, number), varve_slice_of(value, size),
                                  &(struct varve_attributes){.expires_at_ms = expires_at_ms}));
    const enum varve_status status = varve_write(db, batch, VARVE_SYNC_DEFAULT, NULL);
    varve_batch_free(batch);
    CHECK(status == VARVE_OK || status == VARVE_NO_SPACE, "a put returns %s",
          varve_status_name(status));
    return status == VARVE_OK;
}

static bool put_next_key(void)
{
    const bool is_stored = put("data", key_count, value_size, is_kept(key_count) ? 0 : expires_ms);
    key_count += is_stored;
    return is_stored;
}

static void *trickle(void *context)
{
    const uint64_t pause = random_magnitude(20 * MILLISECOND, 3 * SECOND);
    for (int number = 0; is_trickling; number++) {
        (void)put("tick", number % 100, SMALL_VALUE_BYTES, 0);
        sim_sleep(pause);
    }
    return NULL;
}

/* A small put may still fit into the WAL's blocks, but doesn't make the store look healthy. */
static void check_state_stays_full(void)
{
    sim_sleep(10 * SECOND); /* so that no job frees or takes space in the meantime */
    if (put_next_key())
        return;
    (void)put("tick", 0, SMALL_VALUE_BYTES, 0);
    const bool looks_healthy =
        core_state(&db->core) == VARVE_STATE_OK && crash_env_free_bytes(host.disk) < value_size;
    CHECK(!looks_healthy || put_next_key(), "the state is OK, although puts are rejected");
}

static void delete_batch(int first, int end)
{
    char key[KEY_BYTES], end_key[KEY_BYTES];
    struct varve_batch *batch = NULL;
    sim_set_deadline(CALL_TIME_MAX, "a delete");
    CHECK_OK(varve_batch_new(&batch));
    if (way == BY_RANGE)
        CHECK_OK(varve_batch_delete_range(batch, key_of(key, "data", first),
                                          key_of(end_key, "data", end)));
    for (int number = first; way != BY_RANGE && number < end; number++)
        if (!is_kept(number))
            CHECK_OK(varve_batch_delete(batch, key_of(key, "data", number)));
    CHECK_OK(varve_write(db, batch, VARVE_SYNC_DEFAULT, NULL));
    varve_batch_free(batch);
}

static void remove_data(void)
{
    sim_trace("the removal of %d keys begins, in way %d", key_count, way);
    if (way == BY_EXPIRING) {
        sim_set_deadline(NEVER, NULL);
        sim_sleep((expires_ms - core_store_time_ms(&db->core)) * MILLISECOND);
    } else if (way == BY_RANGE) {
        delete_batch(0, key_count);
    } else if (way == BY_BATCHES) {
        for (int first = 0; first < key_count; first += DELETES_PER_BATCH)
            delete_batch(first, first + DELETES_PER_BATCH);
    } else {
        /* An overwrite is a put, which a full disk may reject. */
        for (int number = 0; number < key_count; number++)
            if (!is_kept(number) && (way == BY_DELETES || !put("data", number, 1, 0)))
                delete_batch(number, number + 1);
    }
}

static void await_space(uint64_t free_bytes)
{
    const uint64_t began = sim_now();
    sim_set_deadline(NEVER, NULL);
    while (crash_env_free_bytes(host.disk) < free_bytes ||
           core_state(&db->core) != VARVE_STATE_OK) {
        CHECK(sim_now() < began + RECLAIM_TIME_MAX,
              "%" PRIu64 " bytes are free instead of %" PRIu64 ", and the state is %d",
              crash_env_free_bytes(host.disk), free_bytes, core_state(&db->core));
        sim_sleep(SECOND / 2);
    }
    sim_count("deletions that freed a full disk", 1);
}

static void open_store(void)
{
    think();
    CHECK_OK(db_open(STORE_PATH, &options, store_env, /* stepped */ false, &db, NULL));
}

static void *run_process(void *context)
{
    const uint64_t disk_bytes = random_between(4 << 20, 8 << 20);
    machine_fill_disk(&host, disk_bytes);
    open_store();
    if (way == BY_EXPIRING)
        expires_ms = core_store_time_ms(&db->core) + TIME_TO_LIVE / MILLISECOND;

    /* Fill the disk with puts, partly or until one is rejected. */
    const uint64_t data_bytes = one_in(3) ? NEVER : random_between(disk_bytes / 4, disk_bytes);
    bool has_room = true;
    while (has_room && (uint64_t)key_count * value_size < data_bytes)
        has_room = put_next_key();
    if (!has_room)
        check_state_stays_full();

    /* Another program takes most or all of the rest. If that included the space of a released
     * reserve, not even a delete could be written. */
    sim_sleep(SECOND);
    if (one_in(4) && !atomic_load(&db->reserve.released))
        machine_fill_disk(&host, crash_env_free_bytes(host.disk) * random_below(3) / 16);
    if (one_in(4)) {
        const enum varve_status status = varve_close(db);
        CHECK(status == VARVE_OK || status == VARVE_NO_SPACE, "a close returns %s",
              varve_status_name(status));
        open_store();
    }

    is_trickling = !one_in(4);
    struct sim_thread *trickler = sim_spawn(&host, "trickle", trickle, NULL);
    sim_sleep(random_magnitude(MILLISECOND, 30 * SECOND));
    const uint64_t free_bytes = crash_env_free_bytes(host.disk);
    remove_data();

    /* At least nine tenths of the data are gone. The reserve and the WAL may take some space. */
    await_space(free_bytes + (uint64_t)key_count * value_size / 2);
    is_trickling = false;
    sim_join(trickler);
    return NULL;
}

void run_full_disk_scenario(void)
{
    way = random_below(WAYS);
    value_size = random_magnitude(10000, VALUE_BYTES_MAX);
    kept_one_in = way == BY_RANGE || one_in(2) ? 0 : random_between(10, 50);
    options.compression = options.compression_bottom = VARVE_COMPRESSION_NONE;
    if (one_in(2)) { /* as by default, the limits come from the disk's size */
        options.memtable_bytes = options.table_bytes = 16 << 20;
        options.memtable_entries = 1 << 20;
        options.memory_budget_bytes = 0;
    }
    sim_join(sim_spawn(&host, "main", run_process, NULL));
}
