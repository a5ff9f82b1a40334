/*
 * engine/jobs/jobs.h: what the background jobs do: flushes, compactions and work on the log.
 * When they run is decided in background.h.
 */
#ifndef ENGINE_JOBS_JOBS_H
#define ENGINE_JOBS_JOBS_H

#include <stdbool.h>

struct background;
struct sweep;
struct write_room;

void background_init(struct background *background, struct write_room *room, struct sweep *sweep);

/* Stops scheduling jobs, then waits until no job is queued or running and no thread waits for a
 * manual compaction. */
void background_stop(struct background *background);

#endif
