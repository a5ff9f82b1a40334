/*
 * service/transaction/read_barrier.h: which barrier a request has to pass before it may read on a
 * node of a cluster. The scheduler submits the barrier. For the thread that runs the request.
 */
#ifndef SERVICE_TRANSACTION_READ_BARRIER_H
#define SERVICE_TRANSACTION_READ_BARRIER_H

#include "service/transaction/work_context.h"

/* Decides whether the request may read; all reads begin with it, and fail like it. A store that is
 * no replica may always be read. VARVE_PAUSED: it needs a barrier. Any other failure is that of its
 * barrier. */
MUST_CHECK enum varve_status barrier_check(struct varve_db *db, struct work *work);

/* Like barrier_check, but requires a barrier that also advances the time of the replicated log. It
 * is for a request that could not begin again after its first read, such as a stream. Other
 * requests pause for a second barrier if they meet a key that is due to expire. */
MUST_CHECK enum varve_status barrier_require_time(struct varve_db *db, struct work *work);

/* Notes that the request's barrier has been delivered. `db` is NULL if the store has closed. */
void barrier_note_delivered(struct varve_db *db, struct work *work,
                            const struct varve_write_request *barrier);

/* The Unix time from which the remaining life of a key counts, if the request has just read it. */
uint64_t barrier_time_ms(struct varve_db *db, const struct work *work);

/* Checks that a key which the request has found is not due to expire by this node's clock.
 * `expires_at_ms` is its expiry in Unix time, or 0. VARVE_PAUSED: it is due, so the request has to
 * begin again after another barrier. */
MUST_CHECK enum varve_status barrier_check_expiry(struct varve_db *db, struct work *work,
                                                  uint64_t expires_at_ms);

#endif
