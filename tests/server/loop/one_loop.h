/*
 * tests/server/loop/one_loop.h: a service with one event loop in the test's process, on a store
 * whose disk can fail or block. Its thread pools have no threads: a job runs only when the test
 * runs it. So if the loop does a request's work itself, the test finds no job to run.
 *
 * Two clients are connected: `asker` sends the requests under test, and `other` shows whether the
 * loop still serves. Only one test at a time can use this, between service_start and service_stop.
 */
#ifndef TESTS_SERVER_LOOP_ONE_LOOP_H
#define TESTS_SERVER_LOOP_ONE_LOOP_H

#include <stdatomic.h>
#include <stddef.h>

#include <varve/varve.h>

#include "fault_env.h"
#include "http_client.h"
#include "os/thread_pool.h"
#include "service/http/mhd.h"

#define DEADLINE_S 120 /* only exceeded if something hangs */
#define POLL_US 200    /* the pause between two looks at what a test waits for */
#define ADDRESS_BYTES 32

/* The loop suspends a connection whose request has waited for LINGER_ITERATIONS iterations, which
 * are 32 (service/http/mhd.c). This is well above that. */
#define ITERATIONS_UNTIL_SUSPENDED 100

/* Within this time a loop has checked its connections twice, and noticed which clients are gone. */
#define TWO_CONNECTION_CHECKS_MS (2 * CONNECTION_CHECK_MS + 100)

#define JSON_FIELD "Content-Type: application/json\r\n"
#define RAW_FIELD "Content-Type: application/octet-stream\r\n"
#define ACCEPT_NDJSON_FIELD "Accept: application/x-ndjson\r\n"

/*
 * The store begins with three keys:
 *
 *   key    value    revision  where
 *   cold   ice      1         in a table
 *   cool   water    2         in that table
 *   hot    steam    3         in the memtable
 */
#define INITIAL_KEY_COUNT 3u
#define FIRST_UNUSED_REVISION 4u

extern struct fault_env *disk;  /* injects disk faults and delays */
extern struct fault_env *cache; /* wraps `disk` to simulate page cache misses */
extern struct service service;
extern struct event_loop *loop;
extern struct http_client asker;
extern char loop_address[ADDRESS_BYTES];
extern bool loop_runs;
extern size_t block_bytes; /* for the next service_start; 0: the default */

/* The service and its loop */

void service_start(void);
void service_stop(void);

/* Begins a shutdown that gives open requests all the time they need. */
void loop_begin_shutdown(void);
/* The same, and waits until the loop's thread has ended. */
void loop_stop(void);

/* Returns after the loop has iterated at least `count` times. It has then seen what was sent to it
 * before. */
void let_loop_iterate(unsigned count);
/* Waits until `ms` milliseconds have passed on the clock of this event loop. */
void let_loop_run_for_ms(const struct event_loop *event_loop, uint64_t ms);

/* Returns what all requests together hold of the resource. */
size_t resource_used(enum resource resource);

/* The store and its disk */

/* These access the store directly, without a request. */
void store_put(const char *key, const char *value);
void store_delete(const char *key);
bool is_stored(const char *key, const char *value);

/* From now on each read of a table has to wait for the disk, which only a worker may do. */
void empty_page_cache(void);

/* Makes the calls that `rule` selects hang until unblock_disk. Its hook is ignored. */
void block_disk(struct fault_rule rule);
void wait_until_a_disk_call_hangs(void);
void unblock_disk(void);

/* Clients */

/* Returns a socket that listens on a free port of the loopback address. */
int listen_anywhere(char ret_address[ADDRESS_BYTES]);
void client_open(struct http_client *client, const char *address);
/* Connects to a second loop, for the Redis protocol. The first call starts it. */
void redis_client_open(struct http_client *client);
/* Connects to that loop, sends an inline command, and closes the sending side, as `nc -N` does. */
void send_like_netcat(struct http_client *client, const char *command);
/* Checks that the Redis client's reply begins with `start`, and closes its connection. */
void expect_last_reply(struct http_client *client, const char *start);
/* Closes the client's connection with a TCP reset. */
void reset_connection(struct http_client *client);

/* Sends a request through `asker`. `fields` are whole lines of the header; `body` may be NULL. */
void send_request(const char *method, const char *target, const char *fields, const char *body);
/* Reads the next response of `asker`. Checks its status, and that its body contains `part`. */
void expect_response(int status, const char *part);
/* The same for a 200 that reports a commit with this revision. */
void expect_committed_at(unsigned revision);

/* Sends a GET of "hot" through `other`, and returns whether it gets a 200. If the loop is blocked,
 * or this is called on its thread, it returns false after DEADLINE_S. */
bool other_client_is_served(void);

/* Jobs */

/* These wait until a job is queued, and run it: one of the workers, of the scanners, or of both. */
void run_worker_job(void);
void run_scanner_job(void);
void run_any_job(void);

/* These do not wait. They return false if no job is queued. */
bool try_run_worker_job(void);
bool try_run_scanner_job(void);
bool try_run_any_job(void);

/* Runs all jobs that are queued until the socket has something to read. */
void run_jobs_until_readable(int fd);

#endif
