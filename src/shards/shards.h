/*
 * shards/shards.h: what a node of a sharded store does by itself: it learns which nodes are
 * healthy and which slots the other groups claim, holds requests for moving slots, and runs the
 * moves (mover.h). README.md has the argument. Thread safe.
 */
#ifndef SHARDS_SHARDS_H
#define SHARDS_SHARDS_H

#include <varve/async.h>

#include "cluster/cluster.h"
#include "shards/placement.h"

#define SHARDS_THAW_MS 10000u

struct shards;

/* Borrows the cluster, and the texts of its options. VARVE_NO_MEMORY. Caller frees with
 * shards_free. */
MUST_CHECK enum varve_status shards_new(struct cluster *cluster,
                                        const struct cluster_options *options,
                                        struct shards **ret_shards);
/* Call it once, when the store is open. VARVE_NO_THREADS. */
MUST_CHECK enum varve_status shards_start(struct shards *shards, struct varve_db *db);
/* Delivers the held requests, and waits for the threads. Call it after cluster_stop. */
void shards_join(struct shards *shards);
void shards_free(struct shards *shards); /* after shards_join; accepts NULL */

struct placements *shards_placements(struct shards *shards);

/* Holds a request that `routing` has refused for a frozen or incoming slot. It is delivered with
 * VARVE_OK when the map has changed, or `has_asked` or `is_overdue` has been set. Until then both
 * arguments belong to this module. */
void shards_hold(struct shards *shards, struct routing *routing,
                 struct varve_write_request *request);

/* A group as this node sees it. Its healthy nodes come first, in the order of the map. */
struct shard {
    struct slot_group group;
    unsigned healthy_count;
};

/* The next four fail like placement_follow, and with VARVE_NOT_FOUND if there is no map. */

/* The group that has `slot`, by the newest claim. VARVE_BUSY: that is this group's, and it is not
 * confirmed. */
MUST_CHECK enum varve_status shards_locate(struct shards *shards, unsigned slot,
                                           struct shard *ret_shard);
/* The group of this name; VARVE_NOT_FOUND if the map has none. */
MUST_CHECK enum varve_status shards_find(struct shards *shards, struct varve_slice name,
                                         struct shard *ret_shard);

struct shard_names {
    unsigned count;
    char names[SLOT_GROUPS_MAX][SLOT_NAME_BYTES];
    /* One of them that takes part in a move, and one without a healthy node. Empty: none. */
    char moving[SLOT_NAME_BYTES], down[SLOT_NAME_BYTES];
};
/* The groups that have slots, by the newest claims. */
MUST_CHECK enum varve_status shards_list_owners(struct shards *shards,
                                                struct shard_names *ret_owners);

/* The map with the newest claims, and with the nodes ordered as in struct shard. */
struct shards_overview {
    uint64_t revision;
    unsigned healthy_counts[SLOT_GROUPS_MAX];
    struct slot_map map;
};
MUST_CHECK enum varve_status shards_read_overview(struct shards *shards,
                                                  struct shards_overview *ret_overview);

#define SHARDS_DISPUTE_BYTES 200u
/* Returns how many slots have two owners or none, or are this group's and not confirmed. If there
 * are any, `ret_text` names them. */
unsigned shards_describe_dispute(struct shards *shards, char ret_text[SHARDS_DISPUTE_BYTES]);

/* Counts a request that is refused with a hint at another group. */
void shards_count_redirect(struct shards *shards);
/* Counts a request that is sent on to other groups. */
void shards_count_forward(struct shards *shards);
/* Fills the figures of `stats` that concern slots. */
void shards_stats_read(struct shards *shards, struct cluster_stats *stats);

#endif
