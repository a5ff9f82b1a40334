/* Implements later_writes.h. */
#include "engine/write/later_writes.h"

#include <stdlib.h>

#include "format/batch_codec.h"

static int revision_compare(const void *a, const void *b)
{
    const uint64_t x = *(const uint64_t *)a, y = *(const uint64_t *)b;
    return (x > y) - (x < y);
}

/* Like key_may_be_written_since, but returns false if the key's last write has one of the `ignored`
 * revisions, an ascending array of uint64_t. */
static bool may_be_written_by_others(struct recent_writes recent, struct varve_slice key,
                                     uint64_t revision, struct varve_slice ignored)
{
    struct key_state state;
    if (key_index_get(recent.pending, key, &state, NULL) ||
        revision < read_state_oldest_sequence(recent.read_state, recent.last_sequence))
        return true;

    const uint64_t last = lookup_memtables_sequence(recent.read_state, key);
    if (last == 0 || last < revision)
        return false;
    return ignored.size == 0 || bsearch(&last, ignored.data, ignored.size / sizeof last,
                                        sizeof last, revision_compare) == NULL;
}

bool key_may_be_written_since(struct recent_writes recent, struct varve_slice key,
                              uint64_t revision)
{
    return may_be_written_by_others(recent, key, revision, (struct varve_slice){0});
}

bool watched_key_may_be_written(const struct varve_batch *batch, struct recent_writes recent)
{
    for (size_t i = 0; i < batch->conditions.count; i++) {
        const struct condition *condition = condition_at(batch, i);
        if (condition->is_watched &&
            key_may_be_written_since(recent, condition_key(batch, condition),
                                     condition->read_since + 1))
            return true;
    }
    return false;
}

/* Returns whether another client may have touched a key of the operation during its hold. */
static bool op_may_be_overtaken(struct recent_writes recent, const struct batch_op *op,
                                const struct varve_sender *sender)
{
    const uint64_t revision = sender->held_at;

    /* Searching a range for new entries could take long, so any commit counts. */
    if (op->kind == ENTRY_DELETE_RANGE)
        return recent.last_sequence >= revision || recent.pending->used > 0;
    return may_be_written_by_others(recent, op->key, revision, buf_slice(&sender->own_revisions)) ||
           tombstone_view_hides(read_state_ranges(recent.read_state, UINT64_MAX), op->key,
                                revision - 1);
}

bool batch_is_superseded(const struct varve_batch *batch, struct recent_writes recent)
{
    if (!batch_is_held_back(batch) || batch->count == 0 ||
        !batch->sender->may_have_left(batch->sender))
        return false;

    struct batch_reader reader = {0};
    struct batch_op op = {0};
    enum varve_status status = batch_reader_init(&reader, buf_slice(&batch->bytes));
    while (status == VARVE_OK) {
        status = batch_reader_next(&reader, &op);
        if (status == VARVE_OK && op_may_be_overtaken(recent, &op, batch->sender))
            return true;
    }
    return status != VARVE_END;
}
