/*
 * tests/engine/rig/replica.h: a copy of a range of a store, kept in step by a subscriber, as a
 * client would keep it. It outlives the store's handle. Wrong results fail the test.
 */
#ifndef TESTS_ENGINE_RIG_REPLICA_H
#define TESTS_ENGINE_RIG_REPLICA_H

#include <stdatomic.h>

#include "store_rig.h"

/* A zeroed struct is empty, and follows all keys. */
struct replica {
    struct varve_slice start; /* borrowed; it follows the keys from here on */
    struct model model;
    uint64_t history, position; /* 0: it has not begun */

    struct varve_db *db; /* NULL: detached */
    struct varve_changes *changes;
    atomic_bool is_woken; /* true if the store has woken it since it last began to follow */
    uint64_t commits, resets;
};

/* Follows `db` from the replica's position. If that is refused, returns VARVE_HISTORY_GONE or
 * VARVE_HISTORY_CHANGED, and begins again with a snapshot. */
enum varve_status replica_attach(struct replica *replica, struct varve_db *db);
/* Stops following, and keeps the content and the position. */
void replica_detach(struct replica *replica);
void replica_deinit(struct replica *replica);
/* Makes a copy with the same content and position, which is detached. */
void replica_clone(const struct replica *replica, struct replica *ret_copy);

/* Applies up to `commits` whole commits, from memory if possible. Returns VARVE_OK, VARVE_END, or
 * VARVE_HISTORY_GONE after it has begun again. */
enum varve_status replica_follow(struct replica *replica, uint64_t commits);
/* Follows to the end, and checks that the replica equals the store, with revisions and expiries.
 * Nobody may write meanwhile. */
void replica_catch_up_and_expect_equal(struct replica *replica);

#endif
