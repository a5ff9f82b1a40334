/*
 * tests/engine/rig/workloads.h: applications that write to a store for as long as a test likes.
 * Each has keys of its own, and keeps a limited amount of live data. Failures fail the test.
 */
#ifndef TESTS_ENGINE_RIG_WORKLOADS_H
#define TESTS_ENGINE_RIG_WORKLOADS_H

#include <varve/varve.h>

#include "prng.h"

enum workload_kind {
    WORKLOAD_LOCK,       /* puts one key, and deletes it again */
    WORKLOAD_UPDATES,    /* overwrites random records, with values of any size up to its own */
    WORKLOAD_QUEUE,      /* appends jobs; a worker seeks the oldest, and deletes it */
    WORKLOAD_LOG,        /* appends events, and deletes the oldest by name */
    WORKLOAD_RANGE_LOG,  /* appends events, and deletes the oldest by ranges */
    WORKLOAD_SPARSE_LOG, /* like WORKLOAD_LOG, but one event in a hundred stays */
    WORKLOAD_SESSIONS,   /* puts keys that expire */
    WORKLOAD_CACHE,      /* puts objects under hashes, and evicts a tenth when it is full */
    WORKLOAD_KINDS
};

struct workload {
    enum workload_kind kind;
    char prefix;          /* the first letter of its keys */
    size_t value_bytes;   /* at most WORKLOAD_VALUE_BYTES_MAX */
    bool is_compressible; /* the values are mostly zeros */
    uint64_t capacity;    /* the number of keys that it keeps */
    uint64_t lifetime_ms; /* of a session */
    uint64_t oldest, next;
};
#define WORKLOAD_VALUE_BYTES_MAX 24000u

/* The store that the workloads write to, and what they have written. */
struct workload_client {
    struct varve_db *db;
    struct prng prng;
    uint64_t operations, bytes; /* puts and deletes; their keys and values */
};

/* Single operations, which are counted in `client`. A `lifetime_ms` of 0 means no expiry. */
void workload_put(struct workload_client *client, struct varve_slice key, struct varve_slice value,
                  uint64_t lifetime_ms);
void workload_delete(struct workload_client *client, struct varve_slice key);

/* Makes one request of the application: a few operations. */
void workload_step(struct workload *workload, struct workload_client *client);
/* Deletes the oldest key of a log or a cache by name. */
void workload_delete_oldest(struct workload *workload, struct workload_client *client);
/* Deletes all keys of a log but the newest `count`, as a job for retention does. Its range always
 * begins at the log's first key, so it contains the ranges of all earlier calls. */
void workload_retain_newest(struct workload *workload, struct workload_client *client,
                            uint64_t count);

/* Puts all `capacity` records of WORKLOAD_UPDATES. */
void workload_load(struct workload *workload, struct workload_client *client);
/* Deletes about `percent` of those records by name. */
void workload_purge(struct workload *workload, struct workload_client *client, unsigned percent);

#endif
