/*
 * offsite/catalog.h: the objects of a bucket, from one listing, and the revisions that they can
 * restore. It also reads and writes bases, changes and labels. Sending, pruning and restoring all
 * base their decisions on it. Not thread safe.
 */
#ifndef OFFSITE_CATALOG_H
#define OFFSITE_CATALOG_H

#include "offsite/storage/bucket.h"
#include "offsite/storage/object_format.h"

/* The objects in one folder of the bucket, which are of one store. They are borrowed from the
 * catalog. */
struct history {
    uint64_t id; /* the store's history id, unless this is a later timeline (see timeline.h) */
    const struct object *bases, *changes; /* adjacent; by revision, and by `since` */
    size_t base_count, changes_count;
    const struct object *idles; /* by revision */
    size_t idle_count;
    const struct object *clock; /* the newest; NULL: no sender has seen a clock offset */
    const struct object *fork;  /* NULL: no sender has recorded one */
    const char *group;          /* that its label names; NULL: it has none */
    uint64_t highest;           /* revision of any of them */
};

/* A zeroed struct is empty. */
struct catalog {
    struct bucket *bucket;  /* borrowed */
    struct object *objects; /* by name */
    size_t count;
    struct history *histories;
    size_t history_count;
    bool has_foreign; /* it has names that are not varve's, and do not begin with a dot */
};
void catalog_deinit(struct catalog *catalog);

/* Lists the bucket, and replaces the content of `catalog` by its objects, sorted and grouped by
 * history. After a failure the catalog is empty. Fails like bucket_list. VARVE_UNSUPPORTED: the
 * bucket has another version. VARVE_INVALID: the key is wrong or missing, or the bucket has
 * none. */
MUST_CHECK enum varve_status catalog_read(struct catalog *catalog, struct bucket *bucket,
                                          struct varve_error *ret_error);

/* Selects the changes of one history whose `since` is at least `low`, and below `high`. */
struct changes_filter {
    uint64_t history; /* 0: all changes of all histories */
    uint64_t low, high;
};
/* Like catalog_read, but of all changes in the bucket, the catalog has only those in `filter`. The
 * others, which are most of a bucket's objects, cost at most a page or two for each history. */
MUST_CHECK enum varve_status catalog_read_filtered(struct catalog *catalog, struct bucket *bucket,
                                                   struct changes_filter filter,
                                                   struct varve_error *ret_error);

/* Both return NULL if there is none. */
struct object *catalog_find(const struct catalog *catalog, const char *name);
const struct history *catalog_find_history(const struct catalog *catalog, uint64_t id);

/* Returns whether any folder is labeled as one of `group`, or with NULL of any group. */
bool catalog_has_label(const struct catalog *catalog, const char *group);

/* Labels the folder `history` as that of `group`. First marks the bucket as version 2, because an
 * older reader would take the folder for the whole store. Fails like bucket_put. */
MUST_CHECK enum varve_status catalog_put_label(struct bucket *bucket, uint64_t history,
                                               const char *group, struct varve_error *ret_error);
/* In an encrypted bucket, checks that the folder's label was written with the key. A forged one
 * would make a restore drop the group's keys. Fails like bucket_get. */
MUST_CHECK enum varve_status catalog_check_label(const struct catalog *catalog,
                                                 const struct history *history,
                                                 struct varve_error *ret_error);
/* Like catalog_check_label, for the empty object `name`. */
MUST_CHECK enum varve_status catalog_check_name(const struct catalog *catalog, const char *name,
                                                struct varve_error *ret_error);

/* Compresses `content`, and uploads it as `object`, which is a base or has changes. Fails like
 * object_pack and bucket_put. */
MUST_CHECK enum varve_status catalog_put(struct bucket *bucket, const struct object *object,
                                         struct varve_slice content, struct varve_error *ret_error);

/* Runs object_check on `packed`, the downloaded bytes of `object`, which is a base or has changes.
 * VARVE_CORRUPT: it is damaged. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status catalog_check_object(const struct catalog *catalog,
                                                  const struct object *object,
                                                  struct varve_slice packed,
                                                  struct varve_error *ret_error);
/* Calls `each` for every change in `packed`, the downloaded bytes of `object`. Any status of `each`
 * but VARVE_OK ends that, and is returned. Fails like catalog_check_object and changes_decode. */
MUST_CHECK enum varve_status catalog_decode_changes(const struct catalog *catalog,
                                                    const struct object *object,
                                                    struct varve_slice packed,
                                                    varve_client_change_fn each, void *context,
                                                    struct varve_error *ret_error);
/* Downloads an object of changes, and runs catalog_decode_changes. Also fails like bucket_get.
 * With VARVE_CORRUPT it sets `is_damaged` in the catalog's entry, so that a caller that can do
 * without the object doesn't hide the damage from later checks. */
MUST_CHECK enum varve_status catalog_get_changes(const struct catalog *catalog,
                                                 const struct object *object,
                                                 varve_client_change_fn each, void *context,
                                                 struct varve_error *ret_error);
/* Downloads the list of files of the base `object`, and replaces `base` by it. After a failure
 * `base` is empty. Fails like bucket_get, catalog_check_object and base_decode. */
MUST_CHECK enum varve_status catalog_get_base(const struct catalog *catalog,
                                              const struct object *object, struct base *base,
                                              struct varve_error *ret_error);
/* Checks by the listing alone that the bucket has all files of the base. VARVE_CORRUPT: one is
 * missing, has another size, is marked as damaged, or is archived. */
MUST_CHECK enum varve_status catalog_check_base(const struct catalog *catalog,
                                                const struct base *base,
                                                struct varve_error *ret_error);
/* Runs catalog_get_base and catalog_check_base. If only the check fails, `base` has the content. */
MUST_CHECK enum varve_status catalog_get_complete_base(const struct catalog *catalog,
                                                       const struct object *object,
                                                       struct base *base,
                                                       struct varve_error *ret_error);

/* Returns the time of the changes that reach furthest, or 0 if there are none. */
uint64_t history_end_ms(const struct history *history);
/* Returns the latest time at which the store is known to have been at `revision`, or 0. If the
 * changes end there, this is the last time that is listed as restorable, and that a restore takes
 * as complete. */
uint64_t history_idle_until(const struct history *history, uint64_t revision);

/* Walks over the changes that continue a base without a gap. */
struct chain {
    const struct history *history;
    size_t next;                /* index of the first changes that were not looked at */
    uint64_t revision, time_ms; /* of the state that it has reached */
};
struct chain chain_begin(const struct history *history, const struct object *base);
/* Advances the chain, a walk over the changes that continue a base without a gap, by one object.
 * Returns the object that leads furthest from chain->revision, and moves the chain to its end. It
 * may begin before that revision. NULL: no object continues the chain. */
const struct object *chain_next(struct chain *chain);
/* Returns the chain of `base` at its end, or before the first changes that are archived or known
 * to be damaged. */
struct chain chain_end(const struct history *history, const struct object *base);
/* Moves a chain (a walk over consecutive changes) that has ended to the revision at which the
 * history continues after a gap. Returns false if there is no gap, because the history ends here
 * too. */
bool chain_skip_gap(struct chain *chain);

#endif
