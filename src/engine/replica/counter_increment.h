/*
 * engine/replica/counter_increment.h: increments, which are puts that add an amount to a key's
 * decimal value. The new value is computed when the batch is applied. See "Increments" in
 * README.md.
 */
#ifndef ENGINE_REPLICA_COUNTER_INCREMENT_H
#define ENGINE_REPLICA_COUNTER_INCREMENT_H

#include "engine/write/conditions.h"

/* The first format in which an increment doesn't have to be alone in its batch. */
#define MIXED_INCREMENTS_FORMAT 4u

/* Returns whether each increment of the sealed batch belongs to a put. */
bool increments_are_valid(const struct varve_batch *batch);

/* Returns whether the batch has an increment next to another operation or a check. */
bool increments_are_mixed(const struct varve_batch *batch);

/* Computes the increments of a valid, sealed batch and sets their results. Reads their keys at log
 * time `now_ms`, as if the batches in `pending` were committed. Each sum replaces the value of its
 * put, so seal the batch again afterward. Repeating this in the same state changes nothing. Fails
 * like lookup_find. */
MUST_CHECK enum varve_status increments_evaluate(const struct lookup_env *env,
                                                 struct varve_batch *batch,
                                                 const struct key_index *pending, uint64_t now_ms);

#endif
