/*
 * Flushes retire segments in the order of their ids, so a pinned segment has been retired if and
 * only if its id is below `retired_end`. The pins and `retired_end` are read and changed under one
 * lock. So exactly one caller recycles a segment: the flush that retires it, or the one that
 * removes the last pin.
 */
#include "engine/wal/pin.h"

#include <assert.h>

void wal_pins_init(struct wal_pins *pins)
{
    *pins = (struct wal_pins){0};
    mutex_init(&pins->mu.lock);
}

void wal_pins_deinit(struct wal_pins *pins)
{
    assert(pins->mu.first == NULL);
    mutex_deinit(&pins->mu.lock);
}

static bool is_pinned_locked(const struct wal_pins *pins, uint64_t id)
{
    const struct wal_pin *pin = pins->mu.first;
    while (pin != NULL && (id < pin->first || id > pin->last))
        pin = pin->next;
    return pin != NULL;
}

void wal_pin(struct wal_pins *pins, struct wal_pin *pin, uint64_t first, uint64_t last)
{
    mutex_lock(&pins->mu.lock);
    *pin = (struct wal_pin){.next = pins->mu.first, .first = first, .last = last};
    pins->mu.first = pin;
    mutex_unlock(&pins->mu.lock);
}

bool wal_pins_shrink(struct wal_pins *pins, struct wal_pin *pin, bool *ret_done, uint64_t *ret_id)
{
    bool mine = false;
    mutex_lock(&pins->mu.lock);
    *ret_done = pin->first > pin->last || pin->first >= pins->mu.retired_end;
    if (*ret_done) {
        struct wal_pin **link = &pins->mu.first;
        while (*link != pin)
            link = &(*link)->next;
        *link = pin->next;
    } else {
        *ret_id = pin->first++;
        mine = !is_pinned_locked(pins, *ret_id);
    }
    mutex_unlock(&pins->mu.lock);
    return mine;
}

bool wal_pins_defer(struct wal_pins *pins, uint64_t id)
{
    mutex_lock(&pins->mu.lock);
    bool pinned = is_pinned_locked(pins, id);
    if (pinned && pins->mu.retired_end <= id)
        pins->mu.retired_end = id + 1;
    mutex_unlock(&pins->mu.lock);
    return pinned;
}
