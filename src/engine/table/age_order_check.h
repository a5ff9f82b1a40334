/*
 * engine/table/age_order_check.h: the invariant on which every read relies.
 *
 *     For any key, newer entries lie above older ones, quarantined tables included.
 *
 * A table lies above another if its level is lower, or if it has the same level and a greater run
 * id. Reads search from the top and stop at the first entry. Pure: no file is read.
 */
#ifndef ENGINE_TABLE_AGE_ORDER_CHECK_H
#define ENGINE_TABLE_AGE_ORDER_CHECK_H

#include "engine/table/version.h"

/* Checks that newer entries still lie above older ones in `next`, which version_apply has made of
 * `base` and `edit`. It assumes that they do in `base`, and so checks only the added tables.
 * VARVE_CORRUPT: `ret_error`, which may be NULL, names two tables whose order may be wrong. */
MUST_CHECK enum varve_status age_order_check(const struct version *base,
                                             const struct manifest_edit *edit,
                                             const struct version *next,
                                             struct varve_error *ret_error);

#endif
