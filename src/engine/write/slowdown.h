/*
 * engine/write/slowdown.h: backpressure. While compactions are behind, all writes share one budget
 * of bytes per second, and each is delayed until its own bytes are paid for. It waits outside the
 * write queue, so that smaller writes pass it. "Slowdown" in README.md explains the design.
 */
#ifndef ENGINE_WRITE_SLOWDOWN_H
#define ENGINE_WRITE_SLOWDOWN_H

#include <stddef.h>
#include <stdint.h>

#include "engine/write/write_request.h"

struct stall;

/* No write is delayed for longer. A replica's delay counts as a write stall, and after 5 s of that
 * varved refuses new writes. */
#define SLOWDOWN_DELAY_US_MAX 3000000u

/* Writes of up to 256 bytes are the first size class, and each further one has four times that. */
#define SLOWDOWN_CLASSES 8u

/* Returns the bytes that a write is charged for, given its size and its number of operations. An
 * operation costs a memtable and a compaction more than its key and value. */
static inline size_t slowdown_bytes(size_t bytes, size_t op_count)
{
    return bytes + 32 * op_count;
}

/* Returns the microseconds that a byte costs at the present compaction debt, or 0 if writes are not
 * slowed down. Thread safe; hold no leaf lock. */
double slowdown_us_per_byte(struct stall *stall);

/* Returns the microseconds that a write of `bytes` costs in the shared budget, given the result of
 * slowdown_us_per_byte. Takes no lock. */
double slowdown_cost_us(const struct stall *stall, size_t bytes, double us_per_byte);

/* Delays the only writer of a store, as in a replica, by the cost of `bytes`. Hold no lock. A store
 * without threads only counts the time, which a simulation then lets pass. */
void slowdown_sleep(struct stall *stall, size_t bytes);

/*
 * The budget of a store with many writers, and the requests that wait for it. A zeroed struct is
 * empty. Not thread safe. Times are monotonic.
 */

struct slowdown {
    struct {
        double paid_us; /* when the writes of this class and the smaller ones are paid for */
        uint64_t waits_until_us; /* when the delay of its last write ends */
    } classes[SLOWDOWN_CLASSES];
    /* The delayed requests of each class, and then those that have to keep their order. */
    struct request_list delayed[SLOWDOWN_CLASSES + 1];
    const struct varve_write_request *last_ordered; /* no request may pass this one; or NULL */
    size_t bytes;                                   /* of all delayed requests */
};

/* Charges the budget with the cost of a write of `bytes`, and returns its delay in microseconds. A
 * short delay is returned as 0, and is added to that of later writes. */
uint64_t slowdown_charge(struct slowdown *slowdown, size_t bytes, double cost_us, uint64_t now_us);

/* Takes a held request with a sealed batch, if it has a delay or may not pass a request that has
 * one. Otherwise returns false. No later request passes one that `keeps_order`. */
bool slowdown_delay(struct slowdown *slowdown, struct varve_write_request *request,
                    uint64_t delay_us, bool keeps_order, uint64_t now_us);

/* Moves the requests whose delay is over to `due`, or all of them if `ends_all`. Returns the
 * microseconds until the next one is due, or UINT64_MAX if none is left. */
uint64_t slowdown_release(struct slowdown *slowdown, bool ends_all, uint64_t now_us,
                          struct request_list *due);

#endif
