/*
 * engine/repair_tables.h: the step of a repair that reads the tables.
 */
#ifndef ENGINE_REPAIR_TABLES_H
#define ENGINE_REPAIR_TABLES_H

#include "engine/repair_job.h"

/* Adds whole tables to job->tables as they are, and for a damaged one a new table with its whole
 * blocks. Reports the rest. */
MUST_CHECK enum varve_status repair_tables(struct repair_job *job);

#endif
