/*
 * service/quota/cache_state.h: the state that requests share with the evictor. A cache is a prefix
 * with a size. Reads of its keys are remembered, and puts wait while it is overfull. The evictor
 * (eviction/evictor.h) decides when that is. "Caches" in service/eviction/README.md explains the
 * design. Thread safe.
 */
#ifndef SERVICE_QUOTA_CACHE_STATE_H
#define SERVICE_QUOTA_CACHE_STATE_H

#include <stdatomic.h>
#include <stdint.h>

#include <varve/async.h>

#include "base/status.h"
#include "os/mutex.h"
#include "service/config/cache_rules.h"
#include "service/config/value_quoting.h"

/* A request's wait for room in a cache. A zeroed one has not waited. */
struct cache_waiter {
    enum { CACHE_NOT_WAITED, CACHE_ADMITTED, CACHE_OVERDUE } outcome;
    unsigned cache; /* an index into `rules` */
    uint64_t until_ms;
    const _Atomic int *cancel;
    struct varve_write_request *request;
    struct cache_waiter *next;
};

#define CACHE_UNMEASURED UINT64_MAX
/* The setting `cache`, with each size written out in up to 20 digits. */
#define CACHE_RULES_BYTES (CONFIG_TEXT_BYTES + 20 * CACHES_MAX)

/* One version of the rules. It does not change once requests can see it, except for `used_bytes`.
 * So they need no lock. */
struct cache_rule_set {
    char text[CACHE_RULES_BYTES];
    struct cache_rule rules[CACHES_MAX]; /* those with a size; they borrow from `text` */
    unsigned count;
    _Atomic uint64_t used_bytes[CACHES_MAX]; /* the evictor's estimate, or CACHE_UNMEASURED */
    /* Owned. A request may still be reading an earlier version, so all stay until caches_deinit.
     * Each change of the setting makes one, which is rare. */
    struct cache_rule_set *earlier;
};

/* How full the caches with a size are. */
struct cache_report {
    struct cache_rule rules[CACHES_MAX]; /* their prefixes are valid until caches_deinit */
    uint64_t used_bytes[CACHES_MAX];
    unsigned count;
};

struct caches {
    /* Only the evictor changes these two. */
    _Atomic(struct cache_rule_set *) set; /* owned, unless it is `no_rules` */
    _Atomic uint64_t *reads;              /* owned; NULL until there has been a rule */
    struct cache_rule_set no_rules;       /* the first version */

    _Atomic uint32_t overfull; /* a bit for each rule */
    _Atomic uint64_t keys_evicted, puts_held;
    _Atomic uint64_t put_bytes[CACHES_MAX]; /* of all puts that were admitted to each rule */

    struct {
        struct mutex lock;
        struct cache_waiter *waiters;
    } mu GUARDED;
};

void caches_init(struct caches *caches); /* for a zeroed struct */
void caches_deinit(struct caches *caches);

/* Returns the present rules, which are valid until caches_deinit. */
static inline struct cache_rule_set *caches_rules(struct caches *caches)
{
    return atomic_load_explicit(&caches->set, memory_order_acquire);
}

/* Copies the rule and the estimated size of each cache into `ret_report`. Leaves out the caches
 * that have not been measured yet. */
void caches_report(struct caches *caches, struct cache_report *ret_report);

/* For requests */

/* Remembers the time of the read, if `key` is in a cache. */
void caches_note_read(struct caches *caches, struct varve_slice key);

/* Decides whether a put of `key` may go ahead, and counts its bytes if the key is under the prefix
 * of a cache. VARVE_PAUSED: that cache is overfull, so the put has to wait, with caches_hold.
 * VARVE_NO_SPACE: its wait has timed out. */
MUST_CHECK enum varve_status caches_admit_put(struct caches *caches, struct varve_slice key,
                                              size_t value_bytes, struct cache_waiter *waiter);

/* Holds a request whose put has paused. The caller has set `until_ms` (of monotonic_ms), `cancel`
 * and `request`. The request is delivered once, with VARVE_OK, and then puts its key again. */
void caches_hold(struct caches *caches, struct cache_waiter *waiter);
/* Delivers all requests that are held, as if they had not waited. */
void caches_release_all(struct caches *caches);

/* For the evictor */

/* Replaces the rules with those in `text`, which has the format of the setting `cache`, and marks
 * all caches as unmeasured. VARVE_NO_MEMORY: nothing has changed. */
MUST_CHECK enum varve_status caches_set_rules(struct caches *caches, const char *text);

/* Returns the Unix time of the key's last read, in milliseconds; 0: none is remembered. */
uint64_t caches_last_read_ms(const struct caches *caches, struct varve_slice key);

/* Publishes which caches are overfull, as one bit for each rule. Then releases the waiting puts
 * whose cache has room again, whose time is up, or that are cancelled. Call it regularly. */
void caches_set_overfull(struct caches *caches, uint32_t overfull);

#endif
