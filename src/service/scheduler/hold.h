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
    bool is_checked;            /* true if the last planned commit has had the sender */
};

static inline void hold_deinit(struct hold *hold)
{
    buf_deinit(&hold->sender.own_revisions);
}

/* Hands the hold of `from` over to `to`, which must have none. */
static inline void hold_move(struct hold *to, struct hold *from)
{
    to->sender.held_at = from->sender.held_at;
    to->sender.own_revisions = from->sender.own_revisions;
    from->sender.held_at = 0;
    from->sender.own_revisions = (struct buf){0};
}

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

/* Returns whether this request may hold back those that its client has sent behind it. */
static inline bool hold_affects_next(const struct hold *hold, uint64_t now_ms)
{
    return hold->sender.held_at != 0 || now_ms >= hold->arrived_ms + HOLD_MS;
}

/* Turns the hold of a finished request into that of the next one on its connection. `revision` is
 * that of the finished request's commit, or 0 if it has none. */
static inline void hold_pass_on(struct hold *hold, uint64_t revision, bool input_has_ended,
                                uint64_t now_ms)
{
    struct varve_sender *sender = &hold->sender;

    /* If this commit went to the store in time, or the client is still there, then the commit
     * precedes whatever the client sends after giving up. */
    if (sender->held_at == 0 || !input_has_ended) {
        const bool is_late = now_ms >= hold->arrived_ms + HOLD_MS;
        const uint64_t since = revision != 0 ? revision + 1 : hold->arrived_at;
        sender->held_at = is_late ? since : 0;
        return;
    }

    /* Otherwise the hold continues. Without memory, the client's own commit counts against it. */
    if (revision == sender->held_at)
        sender->held_at++;
    else if (revision != 0 && hold->is_checked)
        (void)!buf_append(&sender->own_revisions, &revision, sizeof revision);
}

#endif
