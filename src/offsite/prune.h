/*
 * offsite/prune.h: removes what no restore within the retention period needs. README.md explains
 * why that is safe even if it is interrupted. Not thread safe.
 */
#ifndef OFFSITE_PRUNE_H
#define OFFSITE_PRUNE_H

#include "offsite/catalog.h"

struct server_position;

/* A file that no base names stays this long: a base that is being sent may be about to name it. */
#define PRUNE_GRACE_MS (UINT64_C(7) * 24 * 3600 * 1000)

struct retention {
    uint64_t keep_ms;  /* the retention period: how far back a restore stays possible */
    uint64_t every_ms; /* the planned time between two bases */
};

/* What a pruning has removed. */
struct pruned {
    size_t objects;
    size_t bases; /* among those objects; they are the oldest of the history */
};

/* Removes the bases and changes of `history` that no restore within the retention period needs, and
 * the files that no remaining base of any history names. `history` must have a base. The catalog
 * need not have any changes, because this lists the old ones itself. `*ret_removed` is set also
 * after a failure. The catalog still lists the removed objects.
 *
 * If a remaining base cannot be read, it fails like catalog_get_base, and removes no file. If that
 * base is one of `history`, it removes nothing. Also fails like catalog_read and bucket_remove. */
MUST_CHECK enum varve_status prune(const struct catalog *catalog, const struct history *history,
                                   struct retention retention, struct pruned *ret_removed,
                                   struct varve_error *ret_error);

/* Returns whether the bucket has a backup of the running `server` that makes `history` dispensable:
 * another timeline of its store, with a complete base from after the end of `history`. Ask the
 * server after reading the catalog. A base that cannot be read counts as missing. */
bool prune_has_successor(const struct catalog *catalog, const struct history *history,
                         const struct server_position *server);

/* Removes all objects of `history`, and the files that only its bases list. The files go first, so
 * after an interruption, another call finds everything that is left. If a base of another history
 * cannot be read, removes nothing. Fails like catalog_get_base and bucket_remove. */
enum varve_status prune_history(const struct catalog *catalog, const struct history *history,
                                struct pruned *ret_removed, struct varve_error *ret_error);

#endif
