/*
 * scenario.h: workloads that services put on a store for a long time.
 */
#ifndef TESTS_BENCH_SCENARIOS_SCENARIO_H
#define TESTS_BENCH_SCENARIOS_SCENARIO_H

#include <stddef.h>
#include <stdint.h>

#include "client.h"

/* How long a scenario runs. Neither changes the amount of live data that it keeps. */
struct scenario_length {
    uint64_t percent;     /* of the usual writes, for those that run as fast as the store allows */
    uint64_t duration_ms; /* for those that run in real time; at least a second */
};

struct scenario {
    const char *name;
    /* Loads the data at rest, calls client_start_measuring, and makes its steps. */
    void (*run)(struct client *client, const struct scenario_length *length);
    bool has_heartbeat;
    const char *expiring_prefix; /* see struct engine_settings */
};

/* Returns a scenario by its index, or NULL after the last one. */
const struct scenario *scenario_at(size_t index);
/* Returns a scenario by its name, or NULL if there is none. */
const struct scenario *scenario_find(const char *name);

#endif
