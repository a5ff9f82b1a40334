/*
 * A treap (Seidel and Aragon, 1996), ordered by start, in which each node knows the greatest end
 * below it. A node's priority is a hash of its address, so no choice of keys makes the tree deep.
 */
#include "engine/changes/interval_tree.h"

#include "base/hash.h"
#include "base/minmax.h"

/* True if `key` is before the exclusive bound `end`. An empty `end` is no bound. */
static bool is_below(struct varve_slice key, struct varve_slice end)
{
    return end.size == 0 || varve_slice_compare(key, end) < 0;
}

/* True if all keys of `op` are before `start`. */
static bool ends_before(const struct batch_op *op, struct varve_slice start)
{
    if (op->kind == ENTRY_DELETE_RANGE)
        return !is_below(start, op->value);
    return varve_slice_compare(op->key, start) < 0;
}

bool interval_is_touched(const struct interval *interval, const struct batch_op *op)
{
    return !ends_before(op, interval->start) && is_below(op->key, interval->end) &&
           is_below(interval->start, interval->end);
}

static bool is_left_of(const struct interval *a, const struct interval *b)
{
    const int order = varve_slice_compare(a->start, b->start);
    return order != 0 ? order < 0 : (uintptr_t)a < (uintptr_t)b;
}

static bool has_higher_priority(const struct interval *a, const struct interval *b)
{
    return hash_mix((uintptr_t)a) > hash_mix((uintptr_t)b);
}

static void include_child_bounds(struct interval *node, const struct interval *child)
{
    if (child == NULL)
        return;
    if (node->max_end.size != 0 && is_below(node->max_end, child->max_end))
        node->max_end = child->max_end;
    node->min_position = min_u64(node->min_position, child->min_position);
}

/* Links the children to `node`, recomputes the bounds of its subtree, and returns it. */
static struct interval *set_children(struct interval *node, struct interval *left,
                                     struct interval *right)
{
    node->left = left;
    node->right = right;
    node->max_end = node->end;
    node->min_position = node->position;
    include_child_bounds(node, left);
    include_child_bounds(node, right);
    return node;
}

static struct interval *rotate_right(struct interval *root)
{
    struct interval *new_root = root->left;
    set_children(root, new_root->right, root->right);
    return set_children(new_root, new_root->left, root);
}

static struct interval *rotate_left(struct interval *root)
{
    struct interval *new_root = root->right;
    set_children(root, root->left, new_root->left);
    return set_children(new_root, root, new_root->right);
}

struct interval *interval_tree_insert(struct interval *root, struct interval *interval)
{
    if (root == NULL)
        return set_children(interval, NULL, NULL);

    /* Insert as in any search tree. Then restore the treap's heap order: a child with a higher
     * priority than its parent is rotated above it. */
    if (is_left_of(interval, root)) {
        set_children(root, interval_tree_insert(root->left, interval), root->right);
        if (has_higher_priority(root->left, root))
            return rotate_right(root);
    } else {
        set_children(root, root->left, interval_tree_insert(root->right, interval));
        if (has_higher_priority(root->right, root))
            return rotate_left(root);
    }
    return root;
}

/* Joins two treaps, of which `left` has the smaller starts, and returns the root. */
static struct interval *trees_join(struct interval *left, struct interval *right)
{
    if (left == NULL || right == NULL)
        return left != NULL ? left : right;
    if (has_higher_priority(left, right))
        return set_children(left, left->left, trees_join(left->right, right));
    return set_children(right, trees_join(left, right->left), right->right);
}

struct interval *interval_tree_remove(struct interval *root, struct interval *interval)
{
    if (root == interval)
        return trees_join(root->left, root->right);
    if (is_left_of(interval, root))
        return set_children(root, interval_tree_remove(root->left, interval), root->right);
    return set_children(root, root->left, interval_tree_remove(root->right, interval));
}

struct interval *interval_tree_find(struct interval *root, const struct batch_op *op,
                                    uint64_t revision)
{
    /* Skip a subtree whose intervals have all seen this revision, or all end before the key. */
    if (root == NULL || root->min_position >= revision || !is_below(op->key, root->max_end))
        return NULL;
    struct interval *found = interval_tree_find(root->left, op, revision);
    if (found != NULL || ends_before(op, root->start))
        return found;
    if (root->position < revision && interval_is_touched(root, op))
        return root;
    return interval_tree_find(root->right, op, revision);
}
