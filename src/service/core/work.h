/*
 * service/core/work.h: the work of one request: for whom it is done, how much of it may be done at
 * once, and whether it has been cancelled. The unit is a byte that is read, unpacked or copied;
 * other work is converted to bytes that take about as long. For the thread that currently executes
 * the request; any thread may set `cancel`.
 */
#ifndef SERVICE_CORE_WORK_H
#define SERVICE_CORE_WORK_H

#include <stdbool.h>
#include <stddef.h>

#include <varve/iterator.h>

#include "base/status.h"
#include "cluster/placement.h"
#include "service/core/meter.h"

#define WORK_TURN_BYTES (1u << 20)   /* the budget of a connection in one turn of an event loop */
#define WORK_SLICE_BYTES (4u << 20)  /* the budget of one job on a worker or scanner */
#define WORK_ENTRY_BYTES 256u        /* the cost of a key that is read, written or visited */
#define WORK_READ_BYTES (256u << 20) /* the values that a request may look up in all its slices */

struct access;

enum work_place {
    WORK_ON_LOOP, /* must not wait for the disk */
    WORK_ON_WORKER,
    WORK_UNBOUNDED, /* in a program that serves nobody else */
};

/* A zeroed struct is a request that begins on an event loop. */
struct work {
    const struct access *access; /* borrowed: the client's rights; NULL: all */
    enum work_place place;
    size_t spent;      /* in this turn or slice */
    size_t read_bytes; /* counted against WORK_READ_BYTES */
    /* In a cluster; see transaction_check_barrier. */
    bool reads_stale;                 /* the client has asked for this node's own state */
    bool has_barrier;                 /* one that was sent after the request arrived is back, */
    enum varve_status barrier_status; /* with this result */
    struct routing routing;           /* its owner releases `routing.placement` */
    _Atomic int cancel;               /* for cancel_set */
};

/* Begins a turn or a slice, with a new budget. */
static inline void work_begin(struct work *work, enum work_place place)
{
    work->place = place;
    work->spent = 0;
}

/* Call it when a barrier that was submitted for the request is delivered with `status`. */
static inline void work_end_barrier(struct work *work, enum varve_status status)
{
    work->has_barrier = true;
    work->barrier_status = status;
}

static inline void work_charge(struct work *work, size_t bytes)
{
    work->spent += bytes;
}

static inline bool work_is_spent(const struct work *work)
{
    return work->place != WORK_UNBOUNDED &&
           work->spent >= (work->place == WORK_ON_LOOP ? WORK_TURN_BYTES : WORK_SLICE_BYTES);
}

static inline bool work_is_cancelled(const struct work *work)
{
    return cancel_get(&work->cancel) != CANCEL_NONE;
}

/* Charges an entry that an iterator is on. Its value counts even if only the key is wanted, because
 * its block has been read and unpacked. */
static inline void work_charge_entry(struct work *work, const struct varve_iterator *iterator)
{
    work_charge(work, WORK_ENTRY_BYTES + varve_iterator_key(iterator).size +
                          varve_iterator_value(iterator).size);
}

/* Call it between two items of a request. VARVE_CANCELLED: the request has been cancelled.
 * VARVE_WOULD_BLOCK: the budget is spent, and the request continues in a new slice. */
MUST_CHECK static inline enum varve_status work_go_on(const struct work *work)
{
    return work_is_cancelled(work) ? VARVE_CANCELLED
           : work_is_spent(work)   ? VARVE_WOULD_BLOCK
                                   : VARVE_OK;
}

#endif
