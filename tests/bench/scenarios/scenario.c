/*
 * The scenarios. Amounts of data are multiples of a memtable, so that the store has the same shape
 * at every scale. Keys that look random are hashes of a number, so that they can be made again.
 */
#include "scenario.h"

#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "base/buf.h"
#include "base/hash.h"
#include "base/minmax.h"
#include "documents.h"
#include "process.h"

#define NS_PER_MS UINT64_C(1000000)
#define RECORD_BYTES 1000u

/* Returns how many values of `value_bytes` fill this many memtables. */
static uint64_t values_in(const struct client *client, uint64_t memtables, size_t value_bytes)
{
    return memtables * client->memtable_bytes / value_bytes;
}

/* Returns the number of steps of a scenario that usually makes `usual_steps`. */
static uint64_t scale_steps(const struct scenario_length *length, uint64_t usual_steps)
{
    return max_u64(1, usual_steps * length->percent / 100);
}

/* Maps a random 64-bit number to one from 0 (inclusive) to 1 (exclusive). */
static double to_fraction(uint64_t number)
{
    return ldexp((double)(number >> 11), -53);
}

/* Writes a new key with a value that does not compress. */
static void insert_random(struct client *client, struct key key, size_t value_bytes)
{
    client_insert(client, key, client_random_value(client, value_bytes));
}

/* Overwrites a key with a value that does not compress. */
static void update_random(struct client *client, struct key key, size_t value_bytes)
{
    client_update(client, key, client_random_value(client, value_bytes));
}

/* Returns the key of one of `count` records at rest. Half of them sort before the keys that the
 * scenarios change and half after, so that tables with changes overlap tables without any. */
static struct key resting_key(uint64_t number, uint64_t count)
{
    return key_format("%s/%012lu", number < count / 2 ? "accounts" : "users", number);
}

/* Writes `count` records at rest. */
static void load_resting_records(struct client *client, uint64_t count, size_t value_bytes)
{
    for (uint64_t number = 0; number < count; number++)
        insert_random(client, resting_key(number, count), value_bytes);
}

#define CACHE_MEMTABLES 32u
#define CACHE_OBJECTS 8000u
#define CACHE_HOT_OBJECTS 400u /* about a fifth of the capacity */

/* Returns the key of an object in the cache. */
static struct key object_key(uint64_t number)
{
    return key_format("objects/%016lx", hash_mix(number));
}

/* Returns the size of an object in the cache. With memtables of 64 MiB, sizes range from 50 KB to
 * 5 MB, evenly on a logarithmic scale. */
static size_t object_bytes(const struct client *client, uint64_t number)
{
    const double least = 50e3 * (double)client->memtable_bytes / (64 << 20);
    return (size_t)(least * pow(100, to_fraction(hash_mix(~number))));
}

/* Fills a cache with objects. Whenever it is full, evicts the oldest down to 90 % of its capacity.
 * The first objects count as hot, and are never evicted. */
static void run_cache(struct client *client, const struct scenario_length *length)
{
    const uint64_t capacity = CACHE_MEMTABLES * client->memtable_bytes;
    const uint64_t steps = scale_steps(length, CACHE_OBJECTS);
    uint64_t oldest = CACHE_HOT_OBJECTS;
    client_start_measuring(client);
    for (uint64_t step = 0; step < steps; step++) {
        insert_random(client, object_key(step), object_bytes(client, step));
        if (client->live_bytes > capacity) {
            for (; client->live_bytes > capacity / 10 * 9; oldest++)
                client_delete(client, object_key(oldest), object_bytes(client, oldest));
        }
        client_finish_step(client, step, steps);
    }
}

#define LOG_ENTRY_BYTES 2000u
#define LOG_MEMTABLES 8u /* the live data of all logs together */
#define LOG_TURNOVERS 12u
#define LOG_ENTRIES_PER_RANGE 20u

/* Returns the key of an entry in a log. */
static struct key log_key(unsigned log_id, uint64_t position)
{
    return key_format("log/%02u/%012lu", log_id, position);
}

/* Deletes the entry that has just become too old. `end` is the first position to keep. */
static void trim_log_by_key(struct client *client, unsigned log_id, uint64_t end)
{
    client_delete(client, log_key(log_id, end - 1), LOG_ENTRY_BYTES);
}

/* Deletes everything before the position `end`, whenever enough entries have become too old. */
static void trim_log_by_range(struct client *client, unsigned log_id, uint64_t end)
{
    if (end % LOG_ENTRIES_PER_RANGE != 0)
        return;
    const struct key end_key = log_key(log_id, end);
    client_delete_range(client, log_key(log_id, 0), end_key);
    client->live_bytes -= LOG_ENTRIES_PER_RANGE * (end_key.size + LOG_ENTRY_BYTES);
}

/* Appends to several logs in turn, and has `trim` delete their old entries. Nothing reads them. */
static void append_and_trim_logs(struct client *client, const struct scenario_length *length,
                                 unsigned logs,
                                 void (*trim)(struct client *client, unsigned log_id, uint64_t end))
{
    const uint64_t kept = values_in(client, LOG_MEMTABLES, LOG_ENTRY_BYTES) / logs;
    const uint64_t steps = scale_steps(length, LOG_TURNOVERS * kept);
    client_start_measuring(client);
    for (uint64_t step = 0; step < steps; step++) {
        for (unsigned log_id = 0; log_id < logs; log_id++) {
            insert_random(client, log_key(log_id, step), LOG_ENTRY_BYTES);
            if (step >= kept)
                trim(client, log_id, step + 1 - kept);
        }
        client_finish_step(client, step, steps);
    }
}

/* Keeps the end of one log, by single deletes. */
static void run_retention(struct client *client, const struct scenario_length *length)
{
    append_and_trim_logs(client, length, 1, trim_log_by_key);
}

/* Keeps the ends of eight logs, by single deletes. */
static void run_retention_8_logs(struct client *client, const struct scenario_length *length)
{
    append_and_trim_logs(client, length, 8, trim_log_by_key);
}

/* Keeps the ends of eight logs, by range deletes. */
static void run_retention_by_range(struct client *client, const struct scenario_length *length)
{
    append_and_trim_logs(client, length, 8, trim_log_by_range);
}

#define BUILDS 400u
#define BUILDS_KEPT 20u
#define BUILDS_PER_MEMTABLE 5u
#define BUILD_FILES 100u

/* Returns the key of a file of a build. */
static struct key build_file_key(uint64_t build, unsigned file)
{
    return key_format("builds/%06lu/%03u", build, file);
}

/* Deletes all files of a build by their prefix. */
static void delete_build(struct client *client, uint64_t build, size_t file_bytes)
{
    /* '0' is the character after '/'. */
    client_delete_range(client, key_format("builds/%06lu/", build),
                        key_format("builds/%06lu0", build));
    client->live_bytes -= BUILD_FILES * (build_file_key(build, 0).size + file_bytes);
}

/* Writes the files of one build after another, and keeps only the last builds. */
static void run_builds(struct client *client, const struct scenario_length *length)
{
    const size_t file_bytes = client->memtable_bytes / BUILDS_PER_MEMTABLE / BUILD_FILES;
    const uint64_t builds = scale_steps(length, BUILDS);
    client_start_measuring(client);
    for (uint64_t build = 0; build < builds; build++) {
        for (unsigned file = 0; file < BUILD_FILES; file++)
            insert_random(client, build_file_key(build, file), file_bytes);
        if (build >= BUILDS_KEPT)
            delete_build(client, build - BUILDS_KEPT, file_bytes);
        client_finish_step(client, build, builds);
    }
}

#define PURGE_MEMTABLES 32u /* of files at first, and again of updates afterwards */
#define PURGE_FILE_BYTES 4000u
#define PURGE_COUNTERS 100u
#define PURGE_COUNTER_BYTES 500u

/* Returns the key of a file that the purge may delete. */
static struct key purge_file_key(uint64_t number)
{
    return key_format("files/%09lu", number);
}

/* Deletes nine in ten files, and then only updates a few counters. These writes keep the store
 * busy, but give it no reason to compact the tables of the files. */
static void run_purge(struct client *client, const struct scenario_length *length)
{
    const uint64_t files = values_in(client, PURGE_MEMTABLES, PURGE_FILE_BYTES);
    for (uint64_t number = 0; number < files; number++)
        insert_random(client, purge_file_key(number), PURGE_FILE_BYTES);

    client_start_measuring(client);
    for (uint64_t number = 0; number < files; number++) {
        if (number % 10 != 0)
            client_delete(client, purge_file_key(number), PURGE_FILE_BYTES);
    }

    const uint64_t steps =
        scale_steps(length, values_in(client, PURGE_MEMTABLES, PURGE_COUNTER_BYTES));
    for (uint64_t step = 0; step < steps; step++) {
        const struct key key = key_format("state/%02lu", step % PURGE_COUNTERS);
        if (step < PURGE_COUNTERS)
            insert_random(client, key, PURGE_COUNTER_BYTES);
        else
            update_random(client, key, PURGE_COUNTER_BYTES);
        client_finish_step(client, step, steps);
    }
}

#define JOB_BYTES 200u
#define QUEUE_RESTING_MEMTABLES 8u
#define QUEUE_BATCHES 1200u
#define QUEUE_BATCHES_WAITING 10u
#define QUEUE_BATCH_JOBS 20u

/* Returns the key of a job in a queue. */
static struct key job_key(uint64_t number)
{
    return key_format("jobs/%012lu", number);
}

/* Finds the oldest batch of jobs and deletes it. The scan begins at the front of the queue, so it
 * has to skip all tombstones that the store still has there. */
static void consume_jobs(struct client *client, uint64_t batch)
{
    const uint64_t first = batch * QUEUE_BATCH_JOBS;
    client_scan(client, key_format("jobs/"), job_key(first), QUEUE_BATCH_JOBS);

    /* A scan may start a compaction. A real worker would now be busy with its jobs. */
    client_wait_for_background_work(client);
    for (unsigned i = 0; i < QUEUE_BATCH_JOBS; i++)
        client_delete(client, job_key(first + i), JOB_BYTES);
}

/* Passes batches of jobs through a queue that lies between records at rest. */
static void run_queue(struct client *client, const struct scenario_length *length)
{
    const uint64_t records = values_in(client, QUEUE_RESTING_MEMTABLES, RECORD_BYTES);
    load_resting_records(client, records, RECORD_BYTES);

    const uint64_t batches = scale_steps(length, QUEUE_BATCHES);
    client_start_measuring(client);
    for (uint64_t batch = 0; batch < batches; batch++) {
        for (unsigned i = 0; i < QUEUE_BATCH_JOBS; i++)
            insert_random(client, job_key(batch * QUEUE_BATCH_JOBS + i), JOB_BYTES);
        if (batch >= QUEUE_BATCHES_WAITING)
            consume_jobs(client, batch - QUEUE_BATCHES_WAITING);
        client_finish_step(client, batch, batches);
    }
}

#define SLOW_QUEUE_LARGE_VALUES 100u
#define SLOW_QUEUE_VALUES_PER_MEMTABLE 32u
#define SLOW_QUEUE_INTERVAL_MS 200u

/* Passes a few jobs a second through a queue that lies between large values at rest. The tombstones
 * soon outnumber those values, although dropping them frees almost nothing. */
static void run_slow_queue(struct client *client, const struct scenario_length *length)
{
    load_resting_records(client, SLOW_QUEUE_LARGE_VALUES,
                         client->memtable_bytes / SLOW_QUEUE_VALUES_PER_MEMTABLE);

    const uint64_t steps = length->duration_ms / SLOW_QUEUE_INTERVAL_MS;
    client_start_measuring(client);
    for (uint64_t step = 0; step < steps; step++) {
        insert_random(client, job_key(step), JOB_BYTES);
        if (step > 0)
            client_delete(client, job_key(step - 1), JOB_BYTES);
        client_sleep_until(client, (step + 1) * SLOW_QUEUE_INTERVAL_MS * NS_PER_MS);
        client_finish_step(client, step, steps);
    }
}

#define LOCK_RESTING_MEMTABLES 8u
#define LOCK_BYTES 32u
#define LOCK_INTERVAL_MS 1000u

/* Updates a random record under a lock now and then, in a store that is otherwise quiet. Each flush
 * then makes a tiny table that has a tombstone and overlaps nearly all other tables. */
static void run_lock_and_update(struct client *client, const struct scenario_length *length)
{
    const uint64_t records = values_in(client, LOCK_RESTING_MEMTABLES, RECORD_BYTES);
    load_resting_records(client, records, RECORD_BYTES);

    const struct key lock = key_format("locks/update");
    const uint64_t steps = length->duration_ms / LOCK_INTERVAL_MS;
    client_start_measuring(client);
    for (uint64_t step = 0; step < steps; step++) {
        const uint64_t record = random_below(&client->random, records);
        insert_random(client, lock, LOCK_BYTES);
        update_random(client, resting_key(record, records), RECORD_BYTES);
        client_delete(client, lock, LOCK_BYTES);
        client_sleep_until(client, (step + 1) * LOCK_INTERVAL_MS * NS_PER_MS);
        client_finish_step(client, step, steps);
    }
}

#define SESSION_PREFIX "sessions/"
#define SESSION_BYTES 1000u
#define SESSION_MEMTABLES 4u /* of live sessions, and again of records at rest */
#define SESSION_TURNOVERS 10u

/* Returns the key of a session. */
static struct key session_key(uint64_t number)
{
    return key_format(SESSION_PREFIX "%016lx", hash_mix(number));
}

/* Writes sessions at a steady rate between records at rest, and leaves them to expire. */
static void run_sessions(struct client *client, const struct scenario_length *length)
{
    load_resting_records(client, values_in(client, SESSION_MEMTABLES, RECORD_BYTES), RECORD_BYTES);

    const uint64_t steps = SESSION_TURNOVERS * values_in(client, SESSION_MEMTABLES, SESSION_BYTES);
    const uint64_t interval_ns = length->duration_ms * NS_PER_MS / steps;
    const uint64_t ttl_ms = length->duration_ms / SESSION_TURNOVERS;
    const size_t entry_bytes = session_key(0).size + SESSION_BYTES;

    /* The client may fall behind its rate, so only the real deadlines tell what is live. */
    uint64_t *deadlines_ns = calloc(steps, sizeof *deadlines_ns);
    if (deadlines_ns == NULL)
        exit_with_error("out of memory");
    uint64_t oldest = 0;

    client_start_measuring(client);
    for (uint64_t step = 0; step < steps; step++) {
        client_sleep_until(client, step * interval_ns);
        const uint64_t now_ns = process_now_ns();
        deadlines_ns[step] = now_ns + ttl_ms * NS_PER_MS;
        client_insert_expiring(client, session_key(step),
                               client_random_value(client, SESSION_BYTES), ttl_ms);
        for (; deadlines_ns[oldest] <= now_ns; oldest++)
            client->live_bytes -= entry_bytes;
        client_finish_step(client, step, steps);
    }
    free(deadlines_ns);
}

#define DOCUMENT_MEMTABLES 32u

/* Writes JSON documents under the keys that `key_of` makes of their numbers, and deletes none. */
static void insert_documents(struct client *client, const struct scenario_length *length,
                             struct key (*key_of)(uint64_t number))
{
    /* Generate them all first, so that this does not count as processor time. */
    const uint64_t steps = scale_steps(length, values_in(client, DOCUMENT_MEMTABLES, RECORD_BYTES));
    struct buf text = {0};
    if (documents_generate(&text, steps) != VARVE_OK)
        exit_with_error("out of memory");

    client_start_measuring(client);
    size_t offset = 0;
    for (uint64_t step = 0; step < steps; step++) {
        const uint8_t *line = text.data + offset;
        const uint8_t *line_feed = memchr(line, '\n', text.size - offset);
        const size_t size = (size_t)(line_feed - line);
        client_insert(client, key_of(step), varve_slice_of(line, size));
        offset += size + 1;
        client_finish_step(client, step, steps);
    }
    buf_deinit(&text);
}

/* Returns a key that sorts after those of all lower numbers. */
static struct key ascending_document_key(uint64_t number)
{
    return log_key(0, number);
}

/* Returns a key that sorts at a random place. */
static struct key random_document_key(uint64_t number)
{
    return key_format("documents/%016lx", hash_mix(number));
}

/* Appends compressible documents to a log. */
static void run_text_log(struct client *client, const struct scenario_length *length)
{
    insert_documents(client, length, ascending_document_key);
}

/* Writes compressible documents under random keys. */
static void run_documents(struct client *client, const struct scenario_length *length)
{
    insert_documents(client, length, random_document_key);
}

#define OVERWRITE_MEMTABLES 16u
#define OVERWRITES_PER_KEY 3u
#define OVERWRITE_SKEW 0.3 /* the exponent of a Zipfian distribution; 0 is uniform */

/* Returns the key of an item that is overwritten. */
static struct key item_key(uint64_t number)
{
    return key_format("items/%016lx", hash_mix(number));
}

/* Overwrites a fixed set of keys in random order, with little skew. */
static void run_overwrites(struct client *client, const struct scenario_length *length)
{
    const uint64_t items = values_in(client, OVERWRITE_MEMTABLES, RECORD_BYTES);
    for (uint64_t number = 0; number < items; number++)
        insert_random(client, item_key(number), RECORD_BYTES);

    const uint64_t steps = scale_steps(length, OVERWRITES_PER_KEY * items);
    client_start_measuring(client);
    for (uint64_t step = 0; step < steps; step++) {
        /* The inverse of the distribution function turns a uniform fraction into a skewed one. */
        const double uniform = to_fraction(random_next(&client->random));
        const double skewed = pow(uniform, 1 / (1 - OVERWRITE_SKEW));
        update_random(client, item_key((uint64_t)(skewed * (double)items)), RECORD_BYTES);
        client_finish_step(client, step, steps);
    }
}

static const struct scenario scenarios[] = {
    {"cache", run_cache, .has_heartbeat = true},
    {"retention", run_retention, .has_heartbeat = true},
    {"retention-8-logs", run_retention_8_logs, .has_heartbeat = true},
    {"retention-by-range", run_retention_by_range, .has_heartbeat = true},
    {"builds", run_builds, .has_heartbeat = true},
    {"purge", run_purge, .has_heartbeat = true},
    {"queue", run_queue, .has_heartbeat = true},
    /* These two measure what a store does when it is quiet. */
    {"slow-queue", run_slow_queue, .has_heartbeat = false},
    {"lock-and-update", run_lock_and_update, .has_heartbeat = false},
    {"sessions", run_sessions, .has_heartbeat = true, .expiring_prefix = SESSION_PREFIX},
    /* A heartbeat would make the tables overlap, and the store would not be append-only. */
    {"text-log", run_text_log, .has_heartbeat = false},
    {"documents", run_documents, .has_heartbeat = true},
    {"overwrites", run_overwrites, .has_heartbeat = true},
};

const struct scenario *scenario_at(size_t index)
{
    return index < ARRAY_COUNT(scenarios) ? &scenarios[index] : NULL;
}

const struct scenario *scenario_find(const char *name)
{
    for (size_t i = 0; i < ARRAY_COUNT(scenarios); i++) {
        if (strcmp(name, scenarios[i].name) == 0)
            return &scenarios[i];
    }
    return NULL;
}
