/*
 * engine/changes/interval_tree.h: finds, among many ranges of keys, one that a change touches. Each
 * operation takes logarithmic time, and allocates no memory. Not thread safe.
 */
#ifndef ENGINE_CHANGES_INTERVAL_TREE_H
#define ENGINE_CHANGES_INTERVAL_TREE_H

#include <stdint.h>

#include "format/batch_codec.h"

/* The caller sets the first three members, and leaves them alone while it is in a tree. */
struct interval {
    struct varve_slice start, end; /* an empty slice is no bound */
    uint64_t position;             /* commits up to this one do not concern it */

    struct interval *left, *right;
    struct varve_slice max_end; /* of this subtree */
    uint64_t min_position;      /* of this subtree */
};

/* True if the operation writes or deletes a key of the interval. */
bool interval_is_touched(const struct interval *interval, const struct batch_op *op);

/* These add or remove an interval, and return the new root. An empty tree is NULL. */
struct interval *interval_tree_insert(struct interval *root, struct interval *interval);
struct interval *interval_tree_remove(struct interval *root, struct interval *interval);

/* Any interval that `op` touches and whose position is below `revision`, or NULL. */
struct interval *interval_tree_find(struct interval *root, const struct batch_op *op,
                                    uint64_t revision);

#endif
