/*
 * offsite/group_restore.h: makes one store of the groups of a sharded store, which restore.h has
 * restored one by one. "A sharded store" in README.md explains the design. Not thread safe.
 */
#ifndef OFFSITE_GROUP_RESTORE_H
#define OFFSITE_GROUP_RESTORE_H

#include <stdatomic.h>

#include "offsite/restore.h"

/* A folder of the bucket, and what its restore has reached. */
struct restored_folder {
    struct history timeline; /* it may borrow from `memory` */
    struct buf memory;
    struct restore_result result;
    struct slot_map map;
    struct slot_set slots; /* whose keys it has; none if it was skipped */
};

/* Sorts the folders, of which there is at least one, by the time at which they end: the latest
 * first. Returns that time. */
uint64_t groups_sort_latest_first(struct restored_folder *folders, size_t count);

/* Returns whether those of the restored `folders` that have reached a later time than `folder` have
 * all its slots. That group has then been emptied, and its backup has missed that. */
bool groups_supersede(const struct restored_folder *folders, size_t count,
                      const struct restored_folder *folder);

/* Checks that the folders have each slot exactly once. VARVE_NOT_FOUND: they do not, and the error
 * names an earlier time at which they did, if there is one. Their maps are of no use after that. */
MUST_CHECK enum varve_status groups_check_coverage(struct restored_folder *folders, size_t count,
                                                   const struct bucket *bucket,
                                                   struct varve_error *ret_error);

/* Copies the keys of `slots`, with their attributes, from the closed store `from_path`, which
 * `request` has restored with an `env`, into `to`. VARVE_CANCELLED: `stop_requested`, which may be
 * NULL, is set. Also fails like varve_open and varve_write. */
MUST_CHECK enum varve_status group_copy_keys(const struct restore_request *request,
                                             const char *from_path, const struct slot_set *slots,
                                             struct varve_db *to, const atomic_bool *stop_requested,
                                             struct varve_error *ret_error);

#endif
