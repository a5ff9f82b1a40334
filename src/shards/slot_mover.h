/*
 * shards/slot_mover.h: the thread of a node that drives a move of slots into its group, and
 * deletes the keys that its group has given away. "Moves" in README.md explains the design.
 */
#ifndef SHARDS_SLOT_MOVER_H
#define SHARDS_SLOT_MOVER_H

#include "shards/local_group_node.h"

struct mover;

/* Starts the thread. VARVE_NO_MEMORY, VARVE_NO_THREADS. */
MUST_CHECK enum varve_status mover_start(const struct group_node *node, struct mover **ret_mover);
/* Waits for the thread, and frees it. Call it after `stop_requested` is set. Accepts NULL. */
void mover_join(struct mover *mover);

#endif
