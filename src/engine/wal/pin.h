/*
 * engine/wal/pin.h: protects log segments while they are copied, without a lock that writers need.
 * A pinned segment that is retired is recycled or removed once its last pin is removed. This file
 * changes nothing on disk.
 */
#ifndef ENGINE_WAL_PIN_H
#define ENGINE_WAL_PIN_H

#include <stdbool.h>
#include <stdint.h>

#include "os/sync.h"

/* A pin on segments `first` to `last`, inclusive. The caller owns the struct; wal_pin links it into
 * the list of pins, and wal_unpin unlinks it. */
struct wal_pin {
    struct wal_pin *next;
    uint64_t first, last;
};

struct wal_pins {
    struct {
        struct mutex lock; /* a leaf lock */
        struct wal_pin *first;
        uint64_t retired_end; /* the last segment that was retired while pinned, plus 1 */
    } mu;
};
void wal_pins_init(struct wal_pins *pins);
void wal_pins_deinit(struct wal_pins *pins); /* no pin may be left */

/* The caller holds manifest.lock, so that the segments cannot be retired before they are pinned. */
void wal_pin(struct wal_pins *pins, struct wal_pin *pin, uint64_t first, uint64_t last);

/* One step of wal_unpin. If the pin's first segment was retired while pinned, unpins that segment.
 * Otherwise removes the pin from the list and sets *ret_done. Returns true if the caller must
 * retire segment *ret_id. */
bool wal_pins_shrink(struct wal_pins *pins, struct wal_pin *pin, bool *ret_done, uint64_t *ret_id);

/* For wal_retire: if segment `id` is pinned, records that its retirement is deferred and returns
 * true. Whoever removes its last pin then retires it. */
bool wal_pins_defer(struct wal_pins *pins, uint64_t id);

#endif
