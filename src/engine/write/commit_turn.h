/*
 * engine/write/commit_turn.h: writes whose batches are built inside their commit, so that they
 * cannot conflict. Before a commit group, the commit thread gives a *turn* to their source, which
 * reads a snapshot and builds the batches. These come first in the group, and nothing commits in
 * between. "Turns" in README.md explains the design.
 *
 * This interface is internal: libvarve does not export it.
 */
#ifndef ENGINE_WRITE_COMMIT_TURN_H
#define ENGINE_WRITE_COMMIT_TURN_H

#include <stdint.h>

#include <varve/async.h>

struct commit_turn {
    /* The newest state of the store. The n-th batch of the turn gets its revision plus n. */
    const struct varve_snapshot *snapshot;
    uint64_t modified_at_ms; /* the time of change that the turn's puts will have */
    /* Set by the source: the lowest `same_expiry` of the keys that it has read; 0: none expires. */
    uint64_t earliest_expiry;
};

struct commit_source {
    /* Takes at least one request with commit_turn_next, and sets the `status`, `batch` and `sync`
     * of each. A batch is committed if it is not NULL and the status is VARVE_OK. It has no
     * conditions: the source itself has to take the turn's earlier batches into account.
     *
     * It is called on the commit thread, without a lock. It may read the store and wait for the
     * disk, but must not wait for a write. All writes wait for it. */
    void (*build)(struct commit_source *source, struct commit_turn *turn);
};

/* Requests wait for a turn in one of two queues, so that the source can serve both in each turn. A
 * short request then never waits for many long ones. */
enum commit_turn_queue { COMMIT_TURN_SHORT, COMMIT_TURN_LONG, COMMIT_TURN_QUEUES };

/* Queues an asynchronous request for a turn of `source`. A store has only one source, which must
 * outlive it. With `goes_first`, it passes the others in its queue. Never waits. Thread safe.
 *
 * The request is delivered once, after its group. It has the result of its commit, or if it has
 * none to make, the status that the source has set. VARVE_PAUSED replaces either if an earlier
 * batch of the turn was not committed: the request may have read that batch, has written nothing,
 * and has to be built again. Only a request that the store has refused anyway keeps its failure.
 * VARVE_CLOSED: the store is closing, and `build` has not seen it. */
void varve_write_in_turn(struct varve_db *db, struct commit_source *source,
                         struct varve_write_request *request, enum commit_turn_queue queue,
                         bool goes_first);

/* Takes the next request of a queue, or returns NULL. Those that `build` leaves stay in it. */
struct varve_write_request *commit_turn_next(struct commit_turn *turn,
                                             enum commit_turn_queue queue);

/* Returns for how many microseconds a request must wait before it asks for a turn, and charges the
 * slowdown (slowdown.h) for its `op_count` operations with `bytes` of keys and values. A turn
 * delays nothing, so call this unless the request has been submitted as a batch before. Thread
 * safe. */
uint64_t varve_charge_write(struct varve_db *db, size_t bytes, size_t op_count);

/* Declares that no asynchronous write to this store depends on the order in which they are
 * submitted, so that small ones may pass those that are delayed. Call it before the first write. */
void varve_allow_reordering(struct varve_db *db);

#endif
