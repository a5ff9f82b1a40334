/*
 * engine/recovery/full_disk.h: opens a store on a full disk. The WAL is kept unchanged and replayed
 * into memtables. It writes no table. See "Recovery on a full disk" in DESIGN.md.
 */
#ifndef ENGINE_RECOVERY_FULL_DISK_H
#define ENGINE_RECOVERY_FULL_DISK_H

#include "base/status.h"

struct wal_set;
struct read_state;

/* Replays the already checked segments `first` to `last` into memtables. The last segment that is
 * in the manifest or has entries becomes the active one, but takes no more frames. Skips
 * `sequence_gap` revisions after the replayed ones. Changes nothing on disk. Returns the read
 * state. On failure `wal` is unchanged. */
MUST_CHECK enum varve_status recovery_keep(struct wal_set *wal, uint64_t first, uint64_t last,
                                           uint64_t sequence_gap,
                                           struct read_state **ret_read_state,
                                           struct varve_error *ret_error);

#endif
