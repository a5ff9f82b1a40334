/*
 * engine/replica/counter_increment.h: increments, which are batches that add an amount to a key's
 * decimal value. The new value is computed when the batch is applied. See "Increments" in
 * README.md.
 */
#ifndef ENGINE_REPLICA_COUNTER_INCREMENT_H
#define ENGINE_REPLICA_COUNTER_INCREMENT_H

#include "engine/write/conditions.h"

/* False if the batch is marked as an increment, but has anything else than one put. */
bool increment_is_valid(const struct varve_batch *batch);

/* Computes an increment, which is a batch of one put that adds an amount to its key's decimal
 * value. Reads the key at log time `now_ms`, as if the batches in `pending` were committed, and
 * sets batch->increment.result. If the addition is possible, replaces the put's value by the
 * result; seal the batch again then. The batch must be valid and sealed. Repeating this in the same
 * state changes nothing. Fails like lookup_find. */
MUST_CHECK enum varve_status increment_evaluate(const struct lookup_env *env,
                                                struct varve_batch *batch,
                                                const struct key_index *pending, uint64_t now_ms);

#endif
