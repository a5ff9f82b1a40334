/*
 * engine/core/clock_reading.h: carries a store's time over to a copy of that store. See "Store
 * time" in README.md. Each function is as thread safe as the public ones for its first argument.
 *
 * This interface is internal: libvarve does not export it.
 */
#ifndef ENGINE_CORE_CLOCK_READING_H
#define ENGINE_CORE_CLOCK_READING_H

#include <stdint.h>

struct varve_changes;
struct varve_db;

/* Store time and the wall clock at the same moment. A zeroed struct means that there is none. */
struct clock_reading {
    uint64_t store_ms, wall_ms;
};

static inline int64_t clock_reading_offset_ms(struct clock_reading reading)
{
    return (int64_t)(reading.store_ms - reading.wall_ms);
}

/* Converts a nonzero expiry that was stated in Unix time under `reading` back to store time,
 * in the form of an `expires_at_ms`. Returns `unix_ms` if `reading` is zeroed. */
uint64_t clock_reading_expiry(struct clock_reading reading, uint64_t unix_ms);

struct clock_reading varve_clock_read(struct varve_db *db);

/* Like varve_clock_read, but with the offset that converted the expiry of the last change that
 * `changes` returned, even if the wall clock has been set since. */
struct clock_reading varve_changes_read_clock(struct varve_changes *changes);

/* Continues the time of a copy from `reading`, which is from the original store. The next open
 * counts its downtime from there. Does nothing if `reading` is zeroed. The copy must have been
 * opened with options_detach_clock. */
void varve_clock_adopt(struct varve_db *db, struct clock_reading reading);

#endif
