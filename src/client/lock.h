/*
 * client/lock.h: takes, renews and releases a lock. "The lock protocol" in api/guides/languages.md
 * has the rules, which the clients for Python and JavaScript follow too. Times are those of
 * boottime_ms. Failures are stored in the client. Not thread safe.
 */
#ifndef CLIENT_LOCK_H
#define CLIENT_LOCK_H

#include <stdatomic.h>

#include <varve/client.h>

#include "base/buf.h"

#define LOCK_OWNER_BYTES 80u
#define LOCK_ID_BYTES 128u /* for HOST:PID:RANDOM and a NUL */
#define LOCK_WAIT_FOREVER UINT64_MAX

/* To initialize, zero the struct and set the first six members. */
struct lock {
    struct varve_client *client;  /* borrowed */
    struct varve_slice key;       /* borrowed */
    char owner[LOCK_OWNER_BYTES]; /* HOST:PID, which tells an operator who has the lock */
    uint64_t ttl_ms;
    uint64_t at_least_ms; /* the key stays for so long, even after a release or a crash */
    const atomic_bool *stop_requested; /* ends lock_acquire when it is set */

    /* While it is held. */
    char id[LOCK_ID_BYTES]; /* the key's value */
    uint64_t revision;      /* the fencing token */
    uint64_t acquired_ms;   /* when lock_acquire succeeded */
    uint64_t written_ms;    /* when the last acknowledged write of the key was sent */

    /* While it waits. */
    bool may_own_key;   /* the key may have been created with `id`, or may still be */
    struct buf ticket;  /* owned: its key in the queue of waiters; empty: it has none */
    uint64_t ticket_ms; /* when the ticket was last written; 0: never */
};

/* Waits until the lock is held. Once the store has been reached, it retries after transient
 * failures. Call lock_release after a success. VARVE_CONFLICT: another holder still has it after
 * `wait_ms`, which is rounded up to seconds. VARVE_CANCELLED: by `stop_requested`. */
MUST_CHECK enum varve_status lock_acquire(struct lock *lock, uint64_t wait_ms);

/* All work under the lock has to end before this time. */
static inline uint64_t lock_deadline_ms(const struct lock *lock)
{
    return lock->written_ms + lock->ttl_ms - lock->ttl_ms / 10;
}

static inline uint64_t lock_renewal_due_ms(const struct lock *lock)
{
    return lock->written_ms + lock->ttl_ms / 3;
}

/* Moves the deadline. VARVE_CONFLICT: the lock is lost. After any other failure, try again. */
MUST_CHECK enum varve_status lock_renew(struct lock *lock);

/* Deletes the key, or lets it expire when `at_least_ms` is over. Also frees the memory.
 * VARVE_CONFLICT: the lock was lost. After any other failure it expires by itself. */
MUST_CHECK enum varve_status lock_release(struct lock *lock);

#endif
