/*
 * engine/manifest/live_list_writer.h: writes the LIVE file, and tracks the tables that are still
 * being written, because LIVE must list them too. See "Repair" in engine/repair/README.md. Thread
 * safe.
 */
#ifndef ENGINE_MANIFEST_LIVE_LIST_WRITER_H
#define ENGINE_MANIFEST_LIVE_LIST_WRITER_H

#include "engine/manifest/manifest.h"

struct live_list_writer {
    atomic_bool due;               /* LIVE must be rewritten, e.g. after tombstones were dropped */
    uint64_t next_file_id GUARDED; /* as recorded by the last durable edit; under manifest.lock */
    struct mutex write_lock;       /* held while LIVE is written */
    struct {
        struct mutex lock;
        struct buf pending; /* file ids (fixed64) of tables that an edit may still add */
    } mu GUARDED;
};
void live_list_writer_init(struct live_list_writer *live);
void live_list_writer_deinit(struct live_list_writer *live);

/* Returns the id for a new table, which is pending until an edit adds it or live_list_writer_forget
 * is called. VARVE_NO_MEMORY. */
MUST_CHECK enum varve_status live_list_writer_new_table(struct live_list_writer *live,
                                                        struct manifest *manifest,
                                                        uint64_t *ret_id);
/* Removes `file_id` from the pending ids. Does nothing if the id is not pending. */
void live_list_writer_forget(struct live_list_writer *live, uint64_t file_id);

/* Records a durable edit that was applied to the version `before`: the added tables are no longer
 * pending, and `due` is set if the edit reduces the number of tombstones or changes the range
 * tombstones. */
void live_list_writer_follow(struct live_list_writer *live, struct manifest *manifest,
                             const struct version *before, const struct manifest_edit *edit)
    REQUIRES(manifest->mu.lock);

/* Rewrites the file LIVE, which tells a repair what is obsolete, if `due` is set. On failure `due`
 * stays set. The caller must not hold manifest.lock. */
MUST_CHECK enum varve_status live_list_writer_write(struct live_list_writer *live,
                                                    struct manifest *manifest);

#endif
