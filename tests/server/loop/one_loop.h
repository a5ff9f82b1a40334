/*
 * tests/server/loop/one_loop.h: a service with one event loop in the test's process, on a store
 * whose disk can fail or block. The test runs the workers' jobs. Two clients are connected. Only
 * one test at a time can use it, between service_start and service_stop.
 */
#ifndef TESTS_SERVER_LOOP_ONE_LOOP_H
#define TESTS_SERVER_LOOP_ONE_LOOP_H

#include <stdatomic.h>
#include <stdbool.h>
#include <stddef.h>

#include <varve/varve.h>

#include "fault_env.h"
#include "http_client.h"
#include "os/thread_pool.h"
#include "service/http/daemon.h"
#include "tmpdir.h"

#define DEADLINE_S 30 /* only exceeded if something hangs */

#define JSON_FIELD "Content-Type: application/json\r\n"
#define RAW_FIELD "Content-Type: application/octet-stream\r\n"

extern struct tmpdir dir;
extern struct fault_env *disk;  /* injects disk faults and delays */
extern struct fault_env *cache; /* wraps `disk` to simulate page cache misses */
extern struct service service;
extern struct event_loop *loop;
extern struct http_client asker, other;
extern char loop_address[32];
extern unsigned others_answered;
extern bool loop_runs;
extern size_t block_bytes; /* for the next service_start; 0: the default */
extern atomic_bool disk_is_blocked, disk_was_accessed;

/* Starts the service with the keys "cold" and "cool" in a table, and "hot" in the memtable. */
void service_start(void);
void service_stop(void);
void loop_drain(void);
void loop_stop(void);

int listen_anywhere(char ret_address[32]); /* returns the socket */
void client_open(struct http_client *client, const char *address);

/* These two functions access the store directly, without HTTP. */
void put(const char *key, const char *value);
bool is_stored(const char *key, const char *value);

/* Sends a GET for a key in the memtable through the client `other`, and counts a 200 response in
 * others_answered. If called on the event loop's thread, it gets no response and times out. */
void ask_for_other(void *context);

/* Sends a request through the client `asker`. */
void send_request(const char *method, const char *target, const char *fields, const char *body);
/* Reads the next response of the client `asker`. Checks that its status is `status` and that its
 * body contains `part`. */
void expect_response(int status, const char *part);

/* Waits until a job is queued in `pool`, and runs it. */
void run_job_of(struct thread_pool *pool);
void run_job(void);

/* Returns what all requests together hold of the resource. */
size_t resource_used(enum resource resource);

/* A hook that sets disk_was_accessed and then waits while disk_is_blocked is set. */
void wait_for_disk(void *context);

#endif
