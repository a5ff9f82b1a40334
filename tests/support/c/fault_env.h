/*
 * tests/support/c/fault_env.h: an environment that forwards all calls to another one and injects
 * failures by a rule. It also counts calls and open handles, can block a call in a hook and can
 * shift the wall clock.
 *
 * Thread safe, except for creating and freeing it. Aborts the program when out of memory.
 */
#ifndef TESTS_SUPPORT_C_FAULT_ENV_H
#define TESTS_SUPPORT_C_FAULT_ENV_H

#include <stddef.h>
#include <stdint.h>

#include "os/env.h"

/* Kinds of calls, as bits. */
enum fault_operation {
    FAULT_OPEN = 1 << 0,
    FAULT_READ = 1 << 1,
    FAULT_WRITE = 1 << 2,
    FAULT_SYNC = 1 << 3,
    FAULT_SIZE = 1 << 4,
    FAULT_TRUNCATE = 1 << 5,
    FAULT_CLOSE = 1 << 6, /* a failed close still closes the file */
    FAULT_LIST = 1 << 7,
    FAULT_MAKE_DIR = 1 << 8,
    FAULT_REMOVE_DIR = 1 << 9,
    FAULT_SYNC_DIR = 1 << 10,
    FAULT_RENAME = 1 << 11,
    FAULT_REMOVE = 1 << 12,
    FAULT_LINK = 1 << 13,
    FAULT_INFO = 1 << 14,
    FAULT_SPACE = 1 << 15,
    FAULT_LOCK = 1 << 16,
    FAULT_RANDOM = 1 << 17, /* the random source; these calls have no path */
    /* The wait of a paced write. As in Linux, a later sync would not report its failure. So the
     * program aborts if the file is written or synced after that. */
    FAULT_WRITE_BACK = 1 << 18,
};
#define FAULT_KINDS 19
/* A read that uses only the page cache. Not in FAULT_ANY, because such a read may fail anyway.
 * While a rule has FAULT_READ, its files are not in the page cache, so that reads meet the rule. */
#define FAULT_READ_CACHED (1u << FAULT_KINDS)
#define FAULT_ANY ((1u << FAULT_KINDS) - 1)

/* What a selected read returns if the rule's status is VARVE_OK. */
enum fault_read { FAULT_READ_WHOLE, FAULT_READ_SHORT, FAULT_READ_DAMAGED };

struct fault_rule {
    unsigned operations; /* a mask of enum fault_operation */
    /* A shell pattern for the last component of the path, such as "*.wal"; NULL: any. For rename
     * and link either path may match. Must stay valid while the rule is set. */
    const char *pattern;
    uint64_t nth_call;        /* the first matching call to select, counted from 1 */
    bool is_permanent;        /* all later matching calls are selected too */
    uint64_t every;           /* if not 0 and not is_permanent: select every n-th later call too */
    enum varve_status status; /* what a selected call returns; VARVE_OK lets it proceed */
    bool short_write;         /* a failing write still writes the first half of its data */
    enum fault_read read;     /* whether a selected read is short or has a changed byte */
    uint64_t offset, end_offset; /* if end_offset > 0, reads outside this range do not fail */
    /* Called before each selected call, without a lock; may be NULL. */
    void (*hook)(void *context);
    void *context;
};

struct fault_env;

/* Creates an environment that wraps `base`, which must outlive it. The caller frees the new
 * environment with fault_env_free after closing all files and locks. */
struct fault_env *fault_env_new(struct env *base);
void fault_env_free(struct fault_env *fault); /* accepts NULL */

/* Returns the struct env interface, which is valid until fault_env_free. */
struct env *fault_env_env(struct fault_env *fault);

/* Replaces the rule and resets its counters. NULL: no rule. */
void fault_env_set_rule(struct fault_env *fault, const struct fault_rule *rule);

/* Lets a function decide about each call, instead of a rule. It gets one bit of enum
 * fault_operation or FAULT_READ_CACHED, and the path or NULL. It may block. Of the rule that it
 * returns, only the effects count, such as `status`. Call this before any other use. */
typedef struct fault_rule (*fault_decide_fn)(void *context, unsigned operation, const char *path);
void fault_env_set_decider(struct fault_env *fault, fault_decide_fn decide, void *context);

/* The number of calls that matched the rule's operations and pattern, and how many of them the rule
 * selected. */
uint64_t fault_env_matched_calls(struct fault_env *fault);
uint64_t fault_env_selected_calls(struct fault_env *fault);

/* The number of calls so far whose kind is in the mask `operations`, failed ones included.
 * FAULT_READ_CACHED is ignored. */
uint64_t fault_env_calls(struct fault_env *fault, unsigned operations);

/* Makes this environment's wall clock report the time of the base environment plus `offset_ms`. */
void fault_env_set_wall_offset_ms(struct fault_env *fault, int64_t offset_ms);

/* Reports an empty disk of this size, whatever the real one has. Call it before any other use. */
void fault_env_set_disk_bytes(struct fault_env *fault, uint64_t bytes);

/* The number of prefetch requests, and their total size. */
void fault_env_prefetches(struct fault_env *fault, uint64_t *ret_count, uint64_t *ret_bytes);

/* What a disk would have done that serves any number of requests in one round trip. */
struct disk_traffic {
    uint64_t round_trips; /* that readers have waited for */
    uint64_t bytes;       /* of the pages that were read or prefetched */
};

/* Simulates a page cache from now on, and empties it. A read of a missing page takes a round trip,
 * or fails if it must not wait. A prefetched page arrives with the next round trip. No real time
 * passes. Each open file has pages of its own. CURRENT is always in the cache: a store's background
 * thread reads it every second, which would make the traffic depend on a test's speed. */
void fault_env_empty_page_cache(struct fault_env *fault);
/* Returns the traffic since the last call of fault_env_empty_page_cache. */
struct disk_traffic fault_env_disk_traffic(struct fault_env *fault);

/* Makes the monotonic clock stand at `now_us`. With 0 it is that of the base environment again. */
void fault_env_set_clock(struct fault_env *fault, uint64_t now_us);

/* The number of bytes that calls of kind FAULT_READ asked for. */
uint64_t fault_env_read_bytes(struct fault_env *fault);

/* The number of open files and locks: 0 unless something leaks. */
size_t fault_env_open_handles(struct fault_env *fault);

#endif
