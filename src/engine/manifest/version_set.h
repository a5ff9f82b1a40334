/*
 * engine/manifest/version_set.h: the current version and the read state. Makes a manifest edit
 * durable, and then publishes the read state that follows from it.
 */
#ifndef ENGINE_MANIFEST_VERSION_SET_H
#define ENGINE_MANIFEST_VERSION_SET_H

#include "engine/core/core.h"
#include "engine/core/dead_spans.h"
#include "engine/core/snapshot.h"
#include "engine/manifest/live_list_writer.h"
#include "engine/manifest/manifest.h"
#include "engine/manifest/read_state.h"
#include "engine/picker/plan.h"

struct table_cache;

/* The replica metadata that readers see. It follows the manifest's when its revision becomes
 * visible. */
struct metadata_slot {
    _Atomic uint64_t revision, epoch; /* written under the lock */
    struct {
        struct mutex lock;                  /* only wal.segments.lock is taken under it */
        struct manifest_metadata *metadata; /* holds a reference; NULL: none */
    } mu GUARDED;
};
void metadata_slot_set_locked(struct metadata_slot *slot, struct manifest_metadata *metadata)
    REQUIRES(slot->mu.lock);

struct version_set {
    struct snapshots snapshots;
    struct dead_spans dead_spans;
    struct read_state_slot read_state;
    struct metadata_slot metadata;
    struct manifest manifest;
    struct live_list_writer live;
    struct core *core;
    struct table_cache *tables; /* set before recovery */
    /* File ids (fixed64) of the tables added by edits whose outcome is unknown. Guarded by
     * manifest.lock. */
    struct buf undecided_tables;
    uint64_t tiers_target; /* see compaction_debt_of; guarded by read_state.change */
    /* Called after each change of the read state, before the next one. May acquire leaf locks
     * only. */
    void (*published)(struct version_set *versions, struct compaction_debt debt);
};
void version_set_init(struct version_set *versions, struct core *core, struct table_owner *owner,
                      void (*published)(struct version_set *versions, struct compaction_debt debt));
void version_set_deinit(struct version_set *versions);

/* The GC horizon. */
static inline struct snapshots_keep version_set_keep(struct version_set *versions)
{
    return snapshots_keep(&versions->snapshots, &versions->read_state.visible,
                          core_drop_time_ms(versions->core));
}

/* Sets the current time in an edit, so that entries that have expired by now stay expired. */
void version_set_stamp(struct version_set *versions, struct manifest_edit *edit);

/* Commits a manifest edit: makes it durable, and publishes the resulting read state. First sets the
 * next ids, the time and the retired range tombstones in `edit`. `flushed`, if not NULL, is removed
 * from the waiting memtables. The caller may hold only wal.lock and wal.full.lock. VARVE_NO_SPACE,
 * VARVE_NO_MEMORY, VARVE_NO_FILES: nothing has changed. VARVE_CORRUPT: manifest_state_prepare
 * refuses the edit; the store is read-only. VARVE_OUTCOME_UNKNOWN: the edit may be on disk, so the
 * files that it names must stay until version_set_repair succeeds; the store has been marked as out
 * of space or read-only. */
MUST_CHECK enum varve_status version_set_install(struct version_set *versions,
                                                 struct manifest_edit *edit,
                                                 struct memtable *flushed);

/* Writes store time (the clock that decides expiry) and its offset from the wall clock to the
 * manifest, unless that was just done. After a failure housekeeping tries again. The caller may
 * hold the same locks as for version_set_install. */
void version_set_save_time(struct version_set *versions);

/* Rewrites the LIVE file if that is due (see live_list_writer.h). A failure is logged, and the next
 * compaction tries again. */
void version_set_write_live(struct version_set *versions);

/* Publishes a new active memtable. The previous one then waits for its flush. The caller holds
 * wal.lock. VARVE_NO_MEMORY, VARVE_BUSY (too many are waiting): nothing has changed. */
MUST_CHECK enum varve_status version_set_activate(struct version_set *versions,
                                                  struct memtable *active);

/* Gives the active memtable a new list of range tombstones, and publishes that in `read_state`,
 * which comes from read_state_new. Takes over both references. The caller holds wal.lock. */
void version_set_publish_ranges(struct version_set *versions, struct read_state *read_state,
                                struct tombstone_list *ranges);
/* Publishes the first read state, which recovery made, and takes over its reference. */
void version_set_begin(struct version_set *versions, struct read_state *read_state,
                       uint64_t visible);

/* Resolves manifest edits whose outcome is unknown, if there are any: writes a new manifest without
 * them, and removes the tables that they would have added. */
MUST_CHECK enum varve_status version_set_repair(struct version_set *versions);

/* Replaces the manifest and the LIVE file with files that contain only the current state, and sets
 * *ret_manifest_id to the ID of the new manifest. After a failure, the next edit starts a new
 * manifest. */
enum varve_status version_set_rewrite(struct version_set *versions, uint64_t *ret_manifest_id);

/* Removes the tables that `edit` would have added, after version_set_install returned `failure`. If
 * the outcome is unknown, the removal is deferred to version_set_repair. */
void version_set_drop_outputs(struct version_set *versions, const struct manifest_edit *edit,
                              enum varve_status failure);

/* Removes a table's file. If that fails, the file is removed when the store is next opened. */
void version_set_remove_table(struct version_set *versions, uint64_t file_id);

/* Removes the files of the tables that `edit` adds, from index `from` on. */
void version_set_remove_outputs(struct version_set *versions, const struct manifest_edit *edit,
                                size_t from);

#endif
