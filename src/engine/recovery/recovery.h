/*
 * engine/recovery/recovery.h: recovers a store from its files and makes it ready for reads and
 * writes. See "Recovery" in README.md.
 */
#ifndef ENGINE_RECOVERY_RECOVERY_H
#define ENGINE_RECOVERY_RECOVERY_H

#include "base/status.h"

struct wal_set;

/* Opens the store from its files, or creates a new one. The caller has locked the directory and
 * initialized `wal` and its dependencies. On OK the manifest, the active WAL segment, its memtable
 * and the read state are set. On failure no data on disk is lost or changed, and the store can only
 * be closed. */
MUST_CHECK enum varve_status recovery_run(struct wal_set *wal, struct varve_error *ret_error);

#endif
