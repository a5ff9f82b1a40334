/*
 * shards/key_copier.h: the keys of a move: reads them from the source's pages and changes,
 * writes them to this group, and deletes them here. Each call does a bounded step; slot_mover.h
 * decides which.
 *
 * Every batch is conditional on `map_revision`, so it has no effect once another node has taken
 * over. After any failure the copier is of no further use. Failures are stored in the client. For
 * one thread at a time.
 */
#ifndef SHARDS_KEY_COPIER_H
#define SHARDS_KEY_COPIER_H

#include <varve/async.h>

#include "client/shard_groups.h"
#include "cluster/cluster.h"
#include "os/mutex.h"

/* Call copier_init, and set the members of the first paragraph. The pointers are borrowed. */
struct copier {
    struct cluster *cluster;
    struct varve_db *db;
    struct varve_client *client;
    const struct slot_move *move;
    struct group *source;  /* not needed for deleting */
    uint64_t map_revision; /* may be changed after copier_flush */
    /* Called while a page arrives, which takes long on a slow link. It may call copier_flush. Its
     * failure ends the step. */
    enum varve_status (*on_progress)(struct copier *copier);

    /* How far it has read. After copier_flush, all of that is written. */
    struct slot_resume resume;
    uint64_t position; /* the revision in `resume.position` */
    bool has_all_pages;
    uint64_t keys, bytes; /* keys of pages; bytes of all keys and values */
    uint64_t wal_bytes;   /* about what its writes add to the WAL; the caller may reset it */

    /* private */
    struct buf last_key;    /* `resume.after64`, decoded */
    struct buf page_bytes;  /* the last response of the source */
    int64_t source_lead_ms; /* how far the wall clock of the last page is ahead of the local one */
    struct varve_batch *filling;
    size_t filled_bytes;
    struct cluster_request request; /* of the batch that was submitted last */
    struct varve_write_receiver receiver;
    struct {
        struct mutex lock;
        struct cond done;
        bool is_writing;
    } mu GUARDED;
};

void copier_init(struct copier *copier);
void copier_deinit(struct copier *copier); /* waits for the batch in flight */

/* Continues where `move->resume` says, or else begins at the source's present revision. */
MUST_CHECK enum varve_status copier_begin(struct copier *copier);

/* Copies the next page of keys. On success `ret_revision` is the source's revision at that time. */
MUST_CHECK enum varve_status copier_copy_page(struct copier *copier, uint64_t *ret_revision);
/* Copies some changes, and advances `position`, which must be below the source's revision.
 * VARVE_HISTORY_GONE, VARVE_HISTORY_CHANGED: no node of the source has them. */
MUST_CHECK enum varve_status copier_copy_changes(struct copier *copier);
/* Asks the source for its present revision. */
MUST_CHECK enum varve_status copier_ask_revision(struct copier *copier, uint64_t *ret_revision);

/* Looks at a limited number of this group's keys after `after`, which may be empty, and deletes
 * those in the moving slots. VARVE_OK: more keys may follow, and `after` is set for the next call.
 * VARVE_END: it has reached the last key. */
MUST_CHECK enum varve_status copier_delete_some(struct copier *copier, struct buf *after);

/* Waits until all that the calls above have read or deleted is committed. */
MUST_CHECK enum varve_status copier_flush(struct copier *copier);

#endif
