/*
 * service/quota/tombstone_quota.h: charges the store's range tombstones to the tokens that have
 * written them. A tombstone outlives its request, until a compaction retires it, and the store does
 * not know whose it is. So the reservation of a committed range deletion is kept here, under its
 * revision, for as long as the store lists that revision. Thread safe.
 */
#ifndef SERVICE_QUOTA_TOMBSTONE_QUOTA_H
#define SERVICE_QUOTA_TOMBSTONE_QUOTA_H

#include <varve/batch.h>
#include <varve/db.h>

#include "service/quota/resource_quota.h"

struct tombstone_quota {
    struct quotas *quotas; /* borrowed */
    struct {
        struct mutex lock;
        struct tombstone_commit {
            uint64_t revision;
            size_t listed; /* while counting: its tombstones that the store still has */
            struct reservation reservation;
        } commits[VARVE_RANGE_TOMBSTONES_MAX]; /* by rising revision */
        size_t commit_count;
        /* The store's other tombstones: from before the start, or written through other nodes. */
        struct reservation unknown;
    } mu GUARDED;
};

/* For a zeroed struct. */
void tombstone_quota_init(struct tombstone_quota *tombstones, struct quotas *quotas);
void tombstone_quota_deinit(struct tombstone_quota *tombstones);

/* Takes over the reservation of a batch that has been committed at `revision`, and empties it. */
void tombstone_quota_add(struct tombstone_quota *tombstones, uint64_t revision,
                         struct reservation *reservation);

/* Brings the quota of range tombstones up to date with the store. Gives back the reservations of
 * tombstones that compactions have removed, and charges those that nobody has reserved. */
void tombstone_quota_count(struct tombstone_quota *tombstones, struct varve_db *db);

#endif
