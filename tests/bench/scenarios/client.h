/*
 * client.h: the single client of a store in a scenario. It keeps account of the bytes that it
 * writes and of the live data, and measures what they cost the store.
 *
 * The client behaves like a service that runs below its limit: after each half of a memtable it
 * waits until flushes and compactions have caught up. Otherwise a store that falls behind would
 * merge more at once, and the bytes that it writes would depend on the speed of the machine.
 *
 * A failure makes the figures worthless, so every function prints it and exits. Not thread safe.
 */
#ifndef TESTS_BENCH_SCENARIOS_CLIENT_H
#define TESTS_BENCH_SCENARIOS_CLIENT_H

#include <stddef.h>
#include <stdint.h>

#include <varve/slice.h>

#include "base/macros.h"
#include "engine.h"
#include "generator.h"

#define CLIENT_KEY_BYTES 64

struct key {
    char text[CLIENT_KEY_BYTES];
    size_t size;
};

struct client {
    const struct engine *engine;
    void *store;
    const char *path;
    size_t memtable_bytes;
    struct random random;
    uint8_t *noise; /* random bytes, of which values are parts */
    size_t noise_bytes;

    bool has_heartbeat;
    uint64_t next_heartbeat_ns;
    uint64_t bytes_since_wait; /* about what the memtable has grown by since the last wait */

    /* Keys and values that a scan would return. A scenario subtracts what expires, and what it
     * deletes by range. */
    uint64_t live_bytes;

    /* The measurement, which client_start_measuring begins. */
    uint64_t started_ns, cpu_ns_at_start, table_writes_at_start;
    uint64_t written_bytes; /* keys, values and bounds of ranges, without the heartbeat */
    double space_sum;       /* of the samples of the space amplification */
    unsigned space_samples;
};

struct client_costs {
    double write_amplification; /* bytes written to tables, per byte that the client wrote */
    double space_amplification; /* size of the tables, per byte of live data */
    double cpu_seconds;
};

/* Prints a message and exits with a failure. */
[[noreturn]] void exit_with_error(const char *format, ...) PRINTF_LIKE(1, 2);

/* Formats a key. */
struct key key_format(const char *format, ...) PRINTF_LIKE(1, 2);

/* Opens the store. With `has_heartbeat`, the client also rewrites one key so often that the store
 * never counts as idle. `settings->path` is borrowed until client_close. */
void client_open(struct client *client, const struct engine *engine,
                 const struct engine_settings *settings, bool has_heartbeat);
/* Closes the store and frees the client's memory. The files stay. */
void client_close(struct client *client);

/* Returns a value that does not compress, of at most a memtable's size. */
struct varve_slice client_random_value(struct client *client, size_t size);

/* Writes a key that does not exist. */
void client_insert(struct client *client, struct key key, struct varve_slice value);
/* Writes a key that does not exist, and that expires after `ttl_ms`. */
void client_insert_expiring(struct client *client, struct key key, struct varve_slice value,
                            uint64_t ttl_ms);
/* Replaces the value of a key by one of the same size. */
void client_update(struct client *client, struct key key, struct varve_slice value);
/* Deletes a key whose value has `value_bytes`. */
void client_delete(struct client *client, struct key key, size_t value_bytes);
/* Deletes the keys from `start` (inclusive) to `end` (exclusive). */
void client_delete_range(struct client *client, struct key start, struct key end);
/* Reads `count` entries from `start` on, and checks that the first has the key `expected`. */
void client_scan(struct client *client, struct key start, struct key expected, unsigned count);

/* Waits until no flush or compaction is running or due. */
void client_wait_for_background_work(struct client *client);
/* Sleeps until at least `elapsed_ns` have passed since the measurement began. */
void client_sleep_until(struct client *client, uint64_t elapsed_ns);

/* Begins the measurement. What was written before is compacted first, and is data at rest. */
void client_start_measuring(struct client *client);
/* Reports that `step`, counted from 0, of `steps` is done. Samples the size of the tables ten times
 * in the last quarter of the steps, or after each of them if there are fewer. */
void client_finish_step(struct client *client, uint64_t step, uint64_t steps);
/* Waits for the background work, and returns the costs since client_start_measuring. */
struct client_costs client_finish_measuring(struct client *client);

#endif
