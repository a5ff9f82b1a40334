/*
 * service/scheduler/hold.h: decides which writes count as held back. If the client of such a write
 * has left, the store checks that it doesn't undo a later write (see struct varve_sender). For one
 * thread at a time.
 *
 * A write is held back, from its arrival on, if it takes HOLD_MS to reach the store for any reason,
 * or if it starts a wait that is usually long. Checking all writes would cost each one a system
 * call, and would reject the writes to a busy key from clients such as `nc -N`, which close their
 * sending side immediately and then wait for the response.
 */
#ifndef SERVICE_SCHEDULER_HOLD_H
#define SERVICE_SCHEDULER_HOLD_H

#include <stdint.h>

#include "engine/core/server_hooks.h"
#include "os/clock.h"

/* Shorter than the time in which a client gives up and gets its next write to the store. */
#define HOLD_MS 20u

struct hold {
    struct varve_sender sender; /* the protocol sets `may_have_left` */
    uint64_t arrived_ms;        /* of monotonic_ms */
    uint64_t arrived_at;        /* varve_next_revision at that time, or 0 without a store */
};

/* Notes that a request, or more of it, has arrived. `db` may be NULL. */
static inline void hold_note_arrival(struct hold *hold, struct varve_db *db, uint64_t now_ms)
{
    hold->arrived_ms = now_ms;
    hold->arrived_at = db != NULL ? varve_next_revision(db) : 0;
}

static inline void hold_begin(struct hold *hold)
{
    if (hold->sender.held_at == 0)
        hold->sender.held_at = hold->arrived_at;
}

/* Call this whenever a write is about to go to the store. */
static inline void hold_begin_if_late(struct hold *hold)
{
    if (monotonic_ms() >= hold->arrived_ms + HOLD_MS)
        hold_begin(hold);
}

/*
 * Returns the `held_at` of a request that has waited on its connection behind this one, or 0 if it
 * wasn't held back. `revision` is that of this request's commit, or 0 if it has none. The result
 * only applies if the client's input has ended. Otherwise, the client hasn't given up yet, and the
 * next request starts afresh.
 */
static inline uint64_t hold_of_next(const struct hold *hold, uint64_t revision, uint64_t now_ms)
{
    /* The client's own commit must not count as a later write, so skip it if it comes first. */
    const uint64_t held_at = hold->sender.held_at;
    if (held_at != 0)
        return held_at == revision ? revision + 1 : held_at;
    if (now_ms < hold->arrived_ms + HOLD_MS)
        return 0;

    /* This commit went to the store in time, so it preceded whatever the client sent afterward. */
    return revision != 0 ? revision + 1 : hold->arrived_at;
}

#endif
