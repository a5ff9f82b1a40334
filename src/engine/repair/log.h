/*
 * engine/repair/log.h: the step of a repair that reads the log. It changes no original file.
 */
#ifndef ENGINE_REPAIR_LOG_H
#define ENGINE_REPAIR_LOG_H

#include "engine/repair/job.h"

/* Writes all intact frames to level-0 tables, and reports the rest. Call it after repair_tables,
 * because a damaged frame is no loss if a table has its entries. */
MUST_CHECK enum varve_status repair_log(struct repair_job *job);

#endif
