/*
 * engine/compaction/discard_damage.h: drops the unreadable parts of a quarantined table, without
 * making older values visible again. See "Discarding damaged data" in README.md.
 *
 * Losses are collected in a `struct buf`, in a form that only discard_losses_each reads.
 */
#ifndef ENGINE_COMPACTION_DISCARD_DAMAGE_H
#define ENGINE_COMPACTION_DISCARD_DAMAGE_H

#include "engine/compaction/running_compactions.h"

/* Replaces a quarantined (damaged) table by its readable entries, and by tombstones that keep older
 * values hidden. Appends what is lost to `losses`. The table must be an input of the caller's
 * running compaction, so that no other takes it, and no older table may be in quarantine.
 * VARVE_CORRUPT: an older table cannot be read. After a failure the table stays. */
MUST_CHECK enum varve_status discard_table(struct running_compactions *compactions,
                                           const struct table *table, struct buf *losses);

/* Appends what discarding all quarantined tables would lose now. Changes nothing. */
MUST_CHECK enum varve_status discard_preview(struct running_compactions *compactions,
                                             struct buf *losses);

/* Calls `each` for every loss that has been collected in `losses`. */
void discard_losses_each(struct varve_slice losses, varve_loss_fn each, void *context);

#endif
