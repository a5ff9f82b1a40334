/*
 * shards/shards.h: what a node of a sharded store does by itself: it learns which nodes are
 * healthy and which slots the other groups claim, holds requests for moving slots, and runs the
 * moves (slot_mover.h). README.md explains the design. Thread safe.
 */
#ifndef SHARDS_SHARDS_H
#define SHARDS_SHARDS_H

#include <varve/async.h>

#include "cluster/cluster.h"
#include "shards/backup_pace.h"
#include "shards/placement.h"

/* How long a move may stand still before its source thaws the slots, or aborts it. */
#define SHARDS_THAW_MS 10000u

struct shards;

/* Creates the module without starting its threads. It borrows the cluster, and the texts of its
 * options. VARVE_NO_MEMORY. Caller frees with shards_free. */
MUST_CHECK enum varve_status shards_new(struct cluster *cluster,
                                        const struct cluster_options *options,
                                        struct shards **ret_shards);
/* Starts the supervisor, which starts the other threads. Call it once, when the store is open.
 * VARVE_NO_THREADS. */
MUST_CHECK enum varve_status shards_start(struct shards *shards, struct varve_db *db);
/* Delivers the held requests, and waits for the threads. Call it after cluster_stop. */
void shards_join(struct shards *shards);
void shards_free(struct shards *shards); /* after shards_join; accepts NULL */

struct placements *shards_placements(struct shards *shards);
struct backup_reports *shards_backup_reports(struct shards *shards);

/* Makes a request wait that `routing` has refused because its slot is frozen, or is being moved
 * into this group. The request is delivered with VARVE_OK, to be tried again, when the map has
 * changed, or `has_polled_source` or `is_overdue` has been set in `routing`. Until then both
 * arguments belong to this module. */
void shards_hold(struct shards *shards, struct routing *routing,
                 struct varve_write_request *request);

/* A group as this node sees it. Its healthy nodes come first, in the order of the map. */
struct shard {
    struct slot_group group;
    unsigned healthy_count;
};

/* The next four fail like placement_follow, and with VARVE_NOT_FOUND if there is no map. */

/* Finds the group that owns `slot`, by the newest claim that this node has seen. VARVE_BUSY: the
 * owner is this group, but it does not serve the slot, which is unconfirmed (as after a
 * restore). */
MUST_CHECK enum varve_status shards_locate(struct shards *shards, unsigned slot,
                                           struct shard *ret_shard);
/* Finds the group of this name. VARVE_NOT_FOUND: the map has none. */
MUST_CHECK enum varve_status shards_find(struct shards *shards, struct varve_slice name,
                                         struct shard *ret_shard);

struct shard_names {
    unsigned count;
    char names[SLOT_GROUPS_MAX][SLOT_NAME_BYTES];
    /* One of them that takes part in a move, and one without a healthy node. Empty: none. */
    char moving[SLOT_NAME_BYTES], down[SLOT_NAME_BYTES];
};
/* Lists the groups that own slots, by the newest claims. Also names one of them that takes part in
 * a move, and one without a healthy node, if there are such. */
MUST_CHECK enum varve_status shards_list_owners(struct shards *shards,
                                                struct shard_names *ret_owners);

struct shards_overview {
    uint64_t revision;
    unsigned healthy_counts[SLOT_GROUPS_MAX];
    struct slot_map map;
};
/* Copies the map as this node sees it: with the owners by the newest claims, and with each group's
 * healthy nodes first. */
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
/* Fills the statistics of `stats` that concern slots. */
void shards_stats_read(struct shards *shards, struct cluster_stats *stats);

#endif
