/*
 * shards/placement.h: which keys this group serves, by the map in its store's replica
 * metadata, and the rules by which a request is refused. README.md has the argument. This file
 * waits for nothing, and uses no network.
 */
#ifndef SHARDS_PLACEMENT_H
#define SHARDS_PLACEMENT_H

#include <stdatomic.h>

#include "format/replica.h"
#include "os/sync.h"
#include "json/slot_map.h"

/* One revision of the group's map. Immutable, so threads may share it. */
struct placement {
    _Atomic uint32_t references;
    const struct varve_metadata *metadata; /* owned: the map as JSON, and its revision */
    int self;                    /* this group's index; -1 if the map is another group's */
    struct slot_set own, moving; /* `own` lacks the slots that are not confirmed */
    bool has_unconfirmed;
    struct slot_map map;
};
void placement_unref(struct placement *placement); /* accepts NULL */

static inline uint64_t placement_revision(const struct placement *placement)
{
    return placement != NULL ? placement->metadata->revision : 0;
}

/* The newest placement of a store, so that each revision is parsed once. Thread safe. */
struct placements {
    const char *group; /* borrowed: this group's name */
    struct {
        struct mutex lock;
        struct placement *newest;
    } mu;
};
void placements_init(struct placements *placements, const char *group);
void placements_deinit(struct placements *placements);

/* Replaces the reference `*held` if it is not the store's map. NULL: the store is not sharded.
 * VARVE_NO_MEMORY. VARVE_CORRUPT: the replica metadata is no map. */
MUST_CHECK enum varve_status placement_follow(struct placements *placements, struct varve_db *db,
                                              struct placement **held);

/* Fills an empty batch so that it replaces `current`, which may be NULL, by `map`, which gets the
 * store's history. VARVE_INVALID, with the reason in `ret_error`: the map does not suit this group.
 * VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status placement_propose(const struct placement *current, const char *group,
                                               struct varve_db *db, struct slot_map *map,
                                               struct varve_batch *batch,
                                               struct varve_error *ret_error);

/*
 * The routing of a request. For the thread that executes it.
 */

/* Why a request has got VARVE_MOVED. */
enum refusal {
    REFUSAL_OUTDATED,      /* the map has changed meanwhile, which is no reason to refuse it */
    REFUSAL_WRONG_GROUP,   /* `slot` is another group's */
    REFUSAL_OTHER_GROUP,   /* `group` is another group */
    REFUSAL_UNKNOWN_GROUP, /* `group` is not in the map, or there is no map */
    REFUSAL_CROSS_SLOT,
    REFUSAL_NEEDS_GROUP,
    REFUSAL_WRONG_MOVE, /* the map has no move with that id */
    REFUSAL_FROZEN,     /* `slot` takes no writes, or nobody knows whose it is */
    REFUSAL_RANGE_IN_MOVE,
    REFUSAL_UNCONFIRMED, /* a range of the group would lack the keys of such slots */
};

/* A zeroed struct belongs to a single node, which serves every key. */
struct routing {
    bool is_node;
    struct placement *placement; /* owned: the map of this attempt; NULL: there is none */

    /* Set by the protocol. The names are borrowed, and have no data if they were not given. */
    struct varve_slice group, move;
    bool spans_slots;  /* it may use all slots of the group, or of `move` */
    bool may_forward;  /* to other groups, instead of refusing it */
    bool doubts_hints; /* another group has sent it back */

    bool has_slot, has_range; /* it has named a key or a tag; a range */
    unsigned slot;            /* of its last key */
    enum refusal refusal;

    /* For shards_hold. They last over the attempts of a request. */
    uint64_t until_ms; /* 0: it has not waited yet */
    bool has_asked;    /* the source of the move has not given the slot yet */
    bool is_overdue;
};

/* Begins an attempt with the store's present map. Fails like placement_follow, and with VARVE_MOVED
 * if `group` or `move` do not fit it. */
MUST_CHECK enum varve_status routing_begin(struct routing *routing, struct placements *placements,
                                           struct varve_db *db);

/* Returns a prefix that all keys between the bounds have, as a part of `start`. */
struct varve_slice range_shared_prefix(struct varve_slice start, struct varve_slice end);

/* These fail with VARVE_MOVED and set `refusal`. */

/* Checks only that all keys have one slot. A request with several keys calls it for all of them
 * first, so that their order does not decide why it is refused. */
MUST_CHECK enum varve_status routing_note_key(struct routing *routing, struct varve_slice key);
MUST_CHECK enum varve_status routing_check_key(struct routing *routing, struct varve_slice key,
                                               bool writes);
/* Empty bounds are open. */
MUST_CHECK enum varve_status routing_check_range(struct routing *routing, struct varve_slice start,
                                                 struct varve_slice end, bool deletes);
/* Call it after a read: checks that the attempt's map is that of the state which was read. */
MUST_CHECK enum varve_status routing_confirm(struct routing *routing, struct varve_db *db);

/* Whether the scheduler of a move has sent the request. It gets pages of move_page.h. */
static inline bool routing_is_of_move(const struct routing *routing)
{
    return routing->move.data != NULL;
}

/* The slots that its ranges cover; NULL: they show every key between their bounds. */
static inline const struct slot_set *routing_cover(const struct routing *routing)
{
    if (routing->placement == NULL || !routing->spans_slots)
        return NULL;
    return routing_is_of_move(routing) ? &routing->placement->moving : &routing->placement->own;
}

/* Whether a refused request goes on to the one group that is meant. One that names this group gets
 * the refusal: its client has to learn where the slot is. */
static inline bool routing_is_forwarded(const struct routing *routing)
{
    return routing->may_forward &&
           (routing->refusal == REFUSAL_OTHER_GROUP ||
            (routing->refusal == REFUSAL_WRONG_GROUP && routing->group.data == NULL));
}

/* Whether `slot` is coming to this group. */
static inline bool routing_is_incoming(const struct routing *routing)
{
    return routing->placement->map.move.phase == SLOT_IMPORTING &&
           slot_set_has(&routing->placement->moving, routing->slot);
}

/* Lets the next request on the same connection wait again. */
static inline void routing_forget_waits(struct routing *routing)
{
    routing->until_ms = 0;
    routing->has_asked = routing->is_overdue = false;
}

#endif
