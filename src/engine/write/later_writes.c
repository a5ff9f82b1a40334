/* Implements later_writes.h. */
#include "engine/write/later_writes.h"

#include "format/batch_codec.h"

bool key_may_be_written_since(struct recent_writes recent, struct varve_slice key,
                              uint64_t revision)
{
    struct key_state state;
    return key_index_get(recent.pending, key, &state, NULL) ||
           revision < read_state_oldest_sequence(recent.read_state, recent.last_sequence) ||
           lookup_memtables_state(recent.read_state, key, revision - 1, &state) != VARVE_NOT_FOUND;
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

/* Returns whether a commit at `revision` or later may have touched a key of the operation. */
static bool op_may_be_overtaken(struct recent_writes recent, const struct batch_op *op,
                                uint64_t revision)
{
    /* Searching a range for new entries could take long, so any commit counts. */
    if (op->kind == ENTRY_DELETE_RANGE)
        return recent.last_sequence >= revision || recent.pending->used > 0;
    return key_may_be_written_since(recent, op->key, revision) ||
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
        if (status == VARVE_OK && op_may_be_overtaken(recent, &op, batch->sender->held_at))
            return true;
    }
    return status != VARVE_END;
}
