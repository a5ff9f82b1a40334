/*
 * client/expiration_tracker.h: finds out which keys of a followed range have expired, for
 * `varve watch --expirations`. The change feed does not say that, because expiry is no commit. A
 * tracker is for one thread at a time.
 *
 * If a key expires and is rewritten between two probes, the tracker compares the write's commit
 * time with the key's old expiry time. Both times come from the server, but in a cluster they may
 * come from different nodes, whose wall clocks can disagree.
 */
#ifndef CLIENT_EXPIRATION_TRACKER_H
#define CLIENT_EXPIRATION_TRACKER_H

#include <varve/client.h>

#include "base/status.h"
#include "client/server_clock.h"

/* Called once for each key that has expired. `key` is borrowed until the callback returns, and
 * `expires_at_ms` is a Unix time. Any status but VARVE_OK is returned to the tracker's caller. */
typedef enum varve_status expirations_fn(void *context, struct varve_slice key,
                                         uint64_t expires_at_ms);

struct expiring_key;

/* Set the first four members, and leave the others zero. */
struct expirations {
    /* Borrowed. It must not be the client that follows the feed, which is busy in its callback. */
    struct varve_client *client;
    /* Borrowed. Its `heartbeat_s` should be 1: keys are only looked at when a line arrives. */
    const struct varve_client_follow *follow;
    expirations_fn *each;
    void *context;

    /* The keys that have a time to live. Each is in both structures. */
    void *by_key;               /* a tree of tsearch */
    struct expiring_key **heap; /* owns them; absent keys come first, then the earliest expiry */
    size_t count, capacity;

    struct server_clock clock;   /* the one to which the keys' expiries refer */
    uint64_t absent_at_revision; /* the keys that are marked absent were so at or before it */
    uint64_t next_probe_ms;      /* on the monotonic clock */
};

/* Updates the tracked keys with the next change of the feed. Calls `each` for the keys that it
 * overwrites or deletes, if they had expired before. The feed's first change makes it read the
 * present keys. A failure is the callback's, or is stored in `client`. */
MUST_CHECK enum varve_status expirations_take(struct expirations *tracker,
                                              const struct varve_client_change *change);

/* Probes for expired keys, at most twice a second, and calls `each` for them. A probe asks the
 * server which tracked keys are absent. Call this whenever all changes up to `feed_revision` have
 * been taken. While the server is out of reach it returns VARVE_OK, and catches up later. Otherwise
 * it fails like expirations_take. */
MUST_CHECK enum varve_status expirations_check(struct expirations *tracker, uint64_t feed_revision);

/* Frees the keys. */
void expirations_deinit(struct expirations *tracker);

#endif
