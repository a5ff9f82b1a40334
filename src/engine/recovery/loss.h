/*
 * engine/recovery/loss.h: finds what is lost if a store with a damaged log is opened in recovery
 * mode salvage or point-in-time, and writes a report for people.
 */
#ifndef ENGINE_RECOVERY_LOSS_H
#define ENGINE_RECOVERY_LOSS_H

#include "engine/core/core.h"
#include "engine/core/lost.h"
#include "engine/wal/replay.h"

struct recovery_loss {
    struct core *core;
    uint64_t count;      /* number of damaged WAL ranges; 0: nothing is lost */
    uint64_t frames;     /* number of log frames that survive */
    bool splits_batches; /* the first damage is not after the needed sequence */
    struct log_replay log;
    struct buf report;
    /* Point-in-time mode: the number of entries dropped after the first damage, and their user key
     * range. */
    uint64_t dropped;
    struct finding rest; /* where they are */
    struct buf smallest, largest;
};
void recovery_loss_deinit(struct recovery_loss *loss); /* a zeroed one is allowed */

/* True in the recovery modes in which a damaged log can be opened. */
static inline bool recovery_may_lose(const struct core *core)
{
    return core->options.recovery_mode == VARVE_RECOVERY_SALVAGE ||
           core->options.recovery_mode == VARVE_RECOVERY_POINT_IN_TIME;
}

/* Adds all tables that are missing or cannot be opened to `quarantine`. Their data is not dropped
 * yet: they stay in the manifest, and reads of their keys fail. VARVE_NO_MEMORY, VARVE_NO_FILES. */
MUST_CHECK enum varve_status recovery_loss_find_tables(struct recovery_loss *loss,
                                                       const struct version *version,
                                                       struct manifest_edit *quarantine);

/* Reads the whole WAL and logs each damaged range. Writes a report of the damaged ranges and tables
 * to lost/, and changes nothing else. VARVE_CORRUPT: the tables need a damaged part.
 * VARVE_NO_MEMORY, VARVE_IO, ... */
MUST_CHECK enum varve_status recovery_loss_find(struct recovery_loss *loss,
                                                const struct store_files *files,
                                                const struct manifest_state *state,
                                                uint64_t manifest_id,
                                                struct varve_error *ret_error);

#endif
