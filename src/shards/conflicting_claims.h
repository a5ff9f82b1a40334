/*
 * shards/conflicting_claims.h: finds and handles slots with two owners or none, as there may be
 * after a restore from an old backup. "Two owners" in README.md explains the design.
 */
#ifndef SHARDS_CONFLICTING_CLAIMS_H
#define SHARDS_CONFLICTING_CLAIMS_H

#include "shards/local_group_node.h"

/* What a group's own map said when it was last read. */
struct claim {
    bool is_known;
    struct slot_set slots, moving;
};
/* Sets `claim` to what `map` says about the group with this index. */
void claim_set(struct claim *claim, const struct slot_map *map, int group);

struct dispute {
    struct slot_set doubled, unowned;
};

/* A zeroed struct is ready for use. Not thread safe. */
struct claims {
    struct claim of[SLOT_GROUPS_MAX]; /* by the indexes of this group's map */
    struct dispute suspected;         /* in the last comparison */
    struct dispute found;             /* in the last two */
    uint64_t compared_ms;
};
/* Looks for slots that two groups claim, or none, and records them in claims->found. The maps were
 * read at different times, so a slot is recorded only if two comparisons in a row show it. Call it
 * often; it compares only every few seconds. */
void claims_compare(struct claims *claims, const struct placement *placement);
/* Returns how many slots are disputed or unconfirmed, and names them in `text`. */
unsigned claims_describe(const struct claims *claims, const struct placement *placement, char *text,
                         size_t size);

/* Asks all groups for their maps if slots have two owners or are unconfirmed, and acts on the
 * result. Slots that this group and another both serve become unconfirmed in both, so neither
 * serves them. Unconfirmed slots are confirmed if all groups respond, and none contests them. It
 * waits for the network. */
void claims_resolve(const struct group_node *node, const struct placement *placement);

#endif
