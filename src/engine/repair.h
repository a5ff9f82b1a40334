/*
 * engine/repair.h: makes a sound store of what is left of a damaged one, which nobody has open. It
 * uses no part of an open store. See "Repair" in DESIGN.md.
 */
#ifndef ENGINE_REPAIR_H
#define ENGINE_REPAIR_H

#include "engine/repair_job.h"

/* Reports what it finds to options->found. VARVE_OK also for a dry run that finds damage.
 * VARVE_CORRUPT: data would be lost, and that is not accepted. VARVE_NOT_FOUND, VARVE_LOCKED,
 * VARVE_UNSUPPORTED, VARVE_NO_SPACE, VARVE_IO, ...: the call can be repeated. */
MUST_CHECK enum varve_status store_repair(struct env *env, const char *path,
                                          const struct repair_options *options,
                                          struct repair_result *ret_result,
                                          struct varve_error *ret_error);

#endif
