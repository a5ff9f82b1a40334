/*
 * shards/placement.h: which keys this group serves, by the map in its store's replica
 * metadata, and the rules by which a request is refused. README.md explains the design. This file
 * waits for nothing, and uses no network.
 */
#ifndef SHARDS_PLACEMENT_H
#define SHARDS_PLACEMENT_H

#include <stdatomic.h>

#include "engine/replica/api.h"
#include "os/mutex.h"
#include "json/slot_map.h"

/* One revision of the group's map. Immutable, so threads may share it. */
struct placement {
    _Atomic uint32_t references;
    const struct varve_metadata *metadata; /* owned: the map as JSON, and its revision */
    int self;                    /* this group's index; -1 if the map is another group's */
    struct slot_set own, moving; /* `own` lacks the slots that are not confirmed */
    bool has_unconfirmed;
    bool is_sole_owner;  /* it serves all slots, and takes part in no move */
    struct slot_map map; /* all its handovers have their revisions */
};
void placement_unref(struct placement *placement); /* accepts NULL */

static inline uint64_t placement_revision(const struct placement *placement)
{
    return placement != NULL ? placement->metadata->revision : 0;
}

/* Returns the revision at which the group's own slots last changed, or at least 1. */
uint64_t placement_slots_revision(const struct placement *placement);

#define PLACEMENT_PEER_BYTES (2 * SLOT_NAME_BYTES) /* "GROUP/NODE", with a NUL */

/* The newest placement of a store, so that each revision is parsed once. Thread safe. */
struct placements {
    const char *group; /* borrowed: this group's name */
    /* Until this time of monotonic_ms, a store without a map counts as having lost it. 0: never. */
    _Atomic uint64_t map_expected_until_ms;
    struct {
        struct mutex lock;
        struct placement *newest;
        char expecting_peer[PLACEMENT_PEER_BYTES];
    } mu GUARDED;
};
void placements_init(struct placements *placements, const char *group);
void placements_deinit(struct placements *placements);

/* Records that `peer`, a node of another group, has addressed this cluster as a group of its store,
 * although there is no map here. For the next ten seconds, that map counts as lost. */
void placements_expect_map(struct placements *placements, struct varve_slice peer);

#define PLACEMENT_LOSS_BYTES 240u
#define PLACEMENT_LOSS_TEXT "this cluster has no slot map"
/* Returns whether the store has lost its map, or has a foreign one. If so, `ret_text` says that. */
bool placements_describe_loss(struct placements *placements, struct varve_db *db,
                              char ret_text[PLACEMENT_LOSS_BYTES]);

/* Makes `*held`, a counted reference that may be NULL, refer to the store's present map. It stays
 * NULL if the store is not sharded. VARVE_NO_MEMORY. VARVE_CORRUPT: the replica metadata is not a
 * map. */
MUST_CHECK enum varve_status placement_follow(struct placements *placements, struct varve_db *db,
                                              struct placement **held);

/* Fills an empty batch with the change of this group's map from `current` (NULL: none) to `map`.
 * The batch applies only while `current` is still the store's map. Sets map->history, and
 * replaces map->handovers by those of `current` and the one that this change may be. VARVE_INVALID,
 * with the reason in `ret_error`: the map does not suit this group. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status placement_propose(const struct placement *current, const char *group,
                                               struct varve_db *db, struct slot_map *map,
                                               struct varve_batch *batch,
                                               struct varve_error *ret_error);

/*
 * The routing of a request. For the thread that executes it.
 */

/* Why a request has got VARVE_MOVED. */
enum refusal {
    REFUSAL_OUTDATED,      /* the map has changed meanwhile, so the request is tried again */
    REFUSAL_WRONG_GROUP,   /* `slot` is another group's */
    REFUSAL_OTHER_GROUP,   /* `group` is another group */
    REFUSAL_UNKNOWN_GROUP, /* `group` is not in the map, or there is no map */
    REFUSAL_CROSS_SLOT,    /* its keys are in several slots */
    REFUSAL_NEEDS_GROUP,   /* its range may have keys of several slots */
    REFUSAL_WRONG_MOVE,    /* the map has no move with that id */
    REFUSAL_FROZEN,        /* `slot` takes no writes, or nobody knows whose it is */
    REFUSAL_RANGE_IN_MOVE, /* it deletes a range that may have keys of moving slots */
    REFUSAL_UNCONFIRMED,   /* its range would lack the keys of unconfirmed slots */
    REFUSAL_MAP_LOST,      /* it writes without a map, or the map is foreign */
};

/* A zeroed struct belongs to a single node, which serves every key. */
struct routing {
    struct placements *placements; /* borrowed; NULL unless this is a node of a cluster */
    struct placement *placement;   /* owned: the map of this attempt; NULL: there is none */

    /* Set by the protocol. The names are borrowed, and have no data if they were not given. */
    struct varve_slice group, move;
    bool spans_slots;  /* it may use all slots of the group, or of `move` */
    bool is_physical;  /* it follows all commits of this group, whichever slots they are for */
    bool may_forward;  /* to other groups, instead of refusing it */
    bool doubts_hints; /* another group has sent it back */

    bool has_slot, has_range; /* it has named a key or a tag; a range */
    unsigned slot;            /* of its last key */
    enum refusal refusal;

    /* For shards_hold. They last over the attempts of a request. */
    uint64_t until_ms;      /* 0: it has not waited yet */
    bool has_polled_source; /* the source of the move has not given the slot yet */
    bool is_overdue;

    /* Private to shards_hold, while the request is held. */
    struct varve_write_request *held_request;
    struct routing *next_held;
    uint64_t awaited_poll; /* the first poll that begins after the request, or UINT64_MAX if none */
};

/* Begins an attempt at a request: takes the store's present map, against which all its keys are
 * then checked. Fails like placement_follow. VARVE_MOVED: the request names a move that the map
 * lacks, or another group than this one. */
MUST_CHECK enum varve_status routing_begin(struct routing *routing, struct placements *placements,
                                           struct varve_db *db);

/* Returns a prefix that all keys between the bounds have, as a part of `start`. */
struct varve_slice range_shared_prefix(struct varve_slice start, struct varve_slice end);

/* Finds the slot of all keys from `start` up to `end`. Returns false if they may have several. They
 * are certain to have one only if the range is a single key, or its keys share a whole {tag}. */
bool range_find_slot(struct varve_slice start, struct varve_slice end, unsigned *ret_slot);

/* The following checks refuse a request with VARVE_MOVED, and set `refusal`. */

/* Checks only that all keys have one slot, if they must. A request with several keys calls it for
 * all of them first, so that their order does not decide why it is refused. */
MUST_CHECK enum varve_status routing_note_key(struct routing *routing, struct varve_slice key);
/* Checks that this group serves the key, and with `writes` that its slot is not frozen. */
MUST_CHECK enum varve_status routing_check_key(struct routing *routing, struct varve_slice key,
                                               bool writes);
/* Checks that this group may read the keys from `start` up to `end`, or with `deletes` delete them.
 * An empty bound is open. Unless the request may span slots, or the group is the sole owner, all
 * keys of the range must be in one slot. */
MUST_CHECK enum varve_status routing_check_range(struct routing *routing, struct varve_slice start,
                                                 struct varve_slice end, bool deletes);
/* Checks after a read that the attempt's map is still the store's, so that it is the map of the
 * state that was read. */
MUST_CHECK enum varve_status routing_confirm(struct routing *routing, struct varve_db *db);

/* True if the driver of a move has sent the request. It gets the pages of move_page.h. */
static inline bool routing_is_of_move(const struct routing *routing)
{
    return routing->move.data != NULL;
}

/* Returns the slots whose keys the request's ranges show. NULL: they show every key between their
 * bounds. */
static inline const struct slot_set *routing_cover(const struct routing *routing)
{
    if (routing->placement == NULL || !routing->spans_slots || routing->is_physical)
        return NULL;
    return routing_is_of_move(routing) ? &routing->placement->moving : &routing->placement->own;
}

/* True if a refused request is forwarded to the one group that is meant. One that names this group
 * gets the refusal instead, because its client has to learn where the slot is. */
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
    routing->has_polled_source = routing->is_overdue = false;
}

#endif
