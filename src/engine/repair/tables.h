/*
 * engine/repair/tables.h: the step of a repair that reads the tables. It changes no original file.
 */
#ifndef ENGINE_REPAIR_TABLES_H
#define ENGINE_REPAIR_TABLES_H

#include "engine/repair/job.h"

/* Adds intact tables to job->tables unchanged. Replaces each damaged table by a new one with its
 * intact blocks, and reports what is lost. */
MUST_CHECK enum varve_status repair_tables(struct repair_job *job);

#endif
