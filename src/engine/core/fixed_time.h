/*
 * engine/core/fixed_time.h: lets a transaction keep one time while the store's clock runs on. An
 * *instant* is a store time in the form of an `expires_at_ms`, like varve_value.same_expiry. It is
 * never 0, and varve_expiry_unix_ms converts it to Unix time. Thread safe.
 *
 * This interface is internal: libvarve does not export it.
 */
#ifndef ENGINE_CORE_FIXED_TIME_H
#define ENGINE_CORE_FIXED_TIME_H

#include <stdint.h>

#include <varve/db.h>

/* Returns the present instant. In a replica, that is the time of the replicated log. */
uint64_t varve_instant_now(struct varve_db *db);

/* Returns the instant at which the snapshot's reads judge expiry. */
uint64_t varve_snapshot_instant(const struct varve_snapshot *snapshot);

/* Like varve_expiry_after_ms, but a store that is no replica counts from `instant`. */
uint64_t varve_expiry_after_instant(struct varve_db *db, uint64_t instant, uint64_t ms);

/* Returns whether a put with this `expires_at_ms` has expired at `instant`. */
bool varve_expiry_has_passed(struct varve_db *db, uint64_t expires_at_ms, uint64_t instant);

#endif
