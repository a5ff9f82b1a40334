/*
 * engine/core/dead_spans.h: remembers spans of keys in which scans found only deleted or expired
 * keys, so that later scans seek past them. It's only a cache: forgetting a span costs time and
 * changes no result. See "Dead spans" in engine/read/README.md. Thread safe.
 */
#ifndef ENGINE_CORE_DEAD_SPANS_H
#define ENGINE_CORE_DEAD_SPANS_H

#include <stdatomic.h>

#include "base/buf.h"
#include "os/mutex.h"

struct dead_spans {
    _Atomic uint64_t announced; /* the newest sequence passed to dead_spans_begin_batch */
    atomic_bool has_spans;      /* changes only under the lock */
    struct {
        struct mutex lock;
        struct buf spans;   /* an array of `struct span *`, sorted by start key */
        size_t bytes;       /* memory used by the spans */
        uint64_t reports;   /* number of calls of dead_spans_report */
        uint64_t walked;    /* dead keys that scans stepped over to find the spans */
        uint64_t idle_puts; /* puts since a scan last used or reported a span */
    } mu GUARDED;
};

/* The state of the store that a scan sees. */
struct scan_moment {
    uint64_t sequence;
    uint64_t time_ms; /* store time */
};

void dead_spans_init(struct dead_spans *dead);
void dead_spans_deinit(struct dead_spans *dead);

/* Announces a batch before it becomes visible. If this returns true, the writer must also pass the
 * key of each put to dead_spans_put before then. One writer at a time, in sequence order. */
static inline bool dead_spans_begin_batch(struct dead_spans *dead, uint64_t sequence)
{
    /* dead_spans_report does the mirror image: it sets the flag and then loads the sequence. */
    atomic_store(&dead->announced, sequence);
    return atomic_load(&dead->has_spans);
}
/* Removes `key` from the span that contains it, if any. */
void dead_spans_put(struct dead_spans *dead, struct varve_slice key);

/* Records that a scan at `moment` stepped over `walked` dead keys and found no visible key from
 * `first` to `last` inclusive. */
void dead_spans_report(struct dead_spans *dead, struct scan_moment moment, struct varve_slice first,
                       struct varve_slice last, uint64_t walked);

/* Returns true if `key` is in a span that has no visible key at `moment`, and copies the span's
 * exclusive end to `ret_bound`, or its inclusive start if `backward` is set. Returns false if there
 * is no such span or the copy fails. */
bool dead_spans_find(struct dead_spans *dead, struct scan_moment moment, struct varve_slice key,
                     bool backward, struct buf *ret_bound);

#endif
