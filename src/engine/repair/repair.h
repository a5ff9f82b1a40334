/* engine/repair/repair.h: rebuilds a consistent store from the remains of a damaged one, which must
 * not be open. A repair works on the files alone, without the structures of an open store. See
 * "Repair" in README.md. */
#ifndef ENGINE_REPAIR_REPAIR_H
#define ENGINE_REPAIR_REPAIR_H

#include "engine/repair/job.h"

/* Verifies the closed store at `path` and, if it is damaged, rebuilds it from its intact parts.
 * Reports each finding to options->found. A dry run returns VARVE_OK even if it finds damage.
 * Returns VARVE_CORRUPT if data would be lost and the mode does not allow that. With
 * stop_at_damage, every mode returns VARVE_INVALID if no earlier state is left. After other errors
 * (VARVE_NOT_FOUND, VARVE_LOCKED, VARVE_UNSUPPORTED, VARVE_NO_SPACE, VARVE_IO, ...) the call can be
 * repeated. */
MUST_CHECK enum varve_status store_repair(struct env *env, const char *path,
                                          const struct repair_options *options,
                                          struct repair_result *ret_result,
                                          struct varve_error *ret_error);

#endif
