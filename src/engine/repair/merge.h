/* engine/repair/merge.h: the step of a repair that merges tables whose age order is unknown. It
 * changes no original file. */
#ifndef ENGINE_REPAIR_MERGE_H
#define ENGINE_REPAIR_MERGE_H

#include "engine/repair/job.h"

/* Replaces job->tables by one run in the last level, with the newest entry of each key. */
MUST_CHECK enum varve_status repair_merge(struct repair_job *job);

#endif
