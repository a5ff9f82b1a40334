/*
 * offsite/restore.h: creates a store from a bucket, as it was at a time or a revision. The target
 * is a new path or an empty directory, and opens as a store only after a success. Thread safe.
 */
#ifndef OFFSITE_RESTORE_H
#define OFFSITE_RESTORE_H

#include <varve/backup.h>

#include "offsite/catalog.h"
#include "os/log.h"
#include "json/slot_map.h"

#define RESTORE_NO_LIMIT UINT64_MAX
#define RESTORE_BATCH_BYTES ((size_t)1 << 20) /* a batch to the new store is written at this size */

struct restore_request {
    struct catalog *catalog; /* damaged files get marked in it */
    const struct history *history;
    /* The restore stops before the first commit that is above or later than one of these. */
    uint64_t until_revision, until_ms;
    /* Revisions continue far above this one, and above all that the bucket has. */
    uint64_t above;
    /* If `start` is not empty, only the keys from there up to, but without, `end` are restored. The
     * store then has wrong values for other keys. An empty `end` is no bound. Not with `salvage`.
     */
    struct varve_slice start, end;
    bool salvage;    /* if no exact restore is possible, repair the base and skip lost changes */
    struct env *env; /* its free space decides what fits; NULL: the real one */
    struct clock_reading clock; /* of the running store, if known; it overrides the bucket's */
    /* Receives the group's map of slots at the restored revision, without a move. It has no groups
     * if the store had no map. */
    struct slot_map *map;
    /* Gets a warning for each damaged base that the restore skips, and for each loss. */
    struct log log;
    /* Called with the bytes that are read from the bucket so far, and in all: first for the base,
     * then for the changes. Each begins with `done_bytes` 0. `phase` is a literal. May be NULL. */
    void (*progress)(void *context, const char *phase, uint64_t done_bytes, uint64_t total_bytes);
    void *context;
};

struct restore_result {
    uint64_t revision, time_ms; /* of the last commit that was applied, or else of the base */
    uint64_t base_revision;
    struct clock_reading clock; /* from which the restored store counts its downtime */
    bool is_at_end;       /* the bucket ends before the limit, at the revision history->highest */
    bool is_ambiguous;    /* a clock has gone back: after the limit, the bucket has earlier times */
    bool passed_future;   /* it has applied commits with later times, from a clock that was ahead */
    bool has_loss;        /* of a salvage: data is lost, or that cannot be ruled out */
    size_t damaged_bases; /* newer ones that could not be used */
    bool lacks_base;      /* the reason for a failure: no base is early enough */
    bool has_own_map;     /* the map is of this history, and has not just come with a restore */
};

/* Creates the store `store_path` from the newest usable base (a full backup) in the bucket, and the
 * changes after it up to the request's limit. VARVE_CORRUPT: an object is missing or damaged, or
 * the changes have a gap before the limit; the text says up to when a restore is possible.
 * VARVE_NOT_FOUND: the limit is before the oldest base, or is a revision after the newest commit.
 * Also fails like bucket_get, restore_check_room and varve_backup_restore. */
MUST_CHECK enum varve_status restore_from_bucket(const struct restore_request *request,
                                                 const char *store_path,
                                                 struct restore_result *ret_result,
                                                 struct varve_error *ret_error);

/* Reads the map of a store that was restored from the history `history`, without its move. It has
 * no groups if there is none. Sets `*ret_is_own` if that history has written it: otherwise the
 * store may have been a single server since, which owns all its keys. `ret_move` may be NULL. Fails
 * like slot_map_parse. */
MUST_CHECK enum varve_status restore_read_map(struct varve_db *db, uint64_t history,
                                              struct slot_map *ret_map, bool *ret_is_own,
                                              struct slot_move *ret_move);
/* Finds the slots that `group` claims in such a map, confirmed or not. Those are all, if `group` is
 * NULL or the map has no groups. */
void restore_find_slots(const struct slot_map *map, const char *group, struct slot_set *ret_slots);

/* Opens the temporary store at `path` without counting any downtime, so that the local clock
 * expires no keys. Fails like varve_open. */
MUST_CHECK enum varve_status restore_reopen_store(const char *path, struct env *env,
                                                  struct varve_db **ret_db,
                                                  struct varve_error *ret_error);
/* Opens the files in `path` as a store for the first time, or with `creates` makes an empty one. It
 * gets a new history, and revisions far above the request's `above` and the bucket's. The caller
 * closes `*ret_db` with restore_close_store, also after a failure. */
MUST_CHECK enum varve_status restore_open_store(const struct restore_request *request,
                                                const char *path, bool creates,
                                                struct varve_db **ret_db,
                                                struct varve_error *ret_error);
/* Closes `db`, which may be NULL. Returns `status`, or else the failure of closing. */
MUST_CHECK enum varve_status restore_close_store(const char *path, struct varve_db *db,
                                                 enum varve_status status,
                                                 struct varve_error *ret_error);

/* Checks that `bytes` more fit on the disk of the directory `dir`, by the free space that `env`
 * reports. VARVE_NO_SPACE: they do not. A disk that reports no size passes. */
MUST_CHECK enum varve_status restore_check_room(struct env *env, const char *dir, uint64_t bytes,
                                                struct varve_error *ret_error);

/* Like varve_backup_restore, but revisions continue far above `above`. */
MUST_CHECK enum varve_status restore_above(const char *backup_path, const char *store_path,
                                           uint64_t above, struct varve_backup_info *ret_info,
                                           struct varve_error *ret_error);

#endif
