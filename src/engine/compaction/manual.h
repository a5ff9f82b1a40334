/* engine/compaction/manual.h: flushes and compactions that callers request. Compactions wait in a
 * bounded queue, and the compaction jobs (jobs/jobs.c) execute them one after the other. This file
 * only queues requests and waits for them. */
#ifndef ENGINE_COMPACTION_MANUAL_H
#define ENGINE_COMPACTION_MANUAL_H

#include "engine/core/background_scheduler.h"

struct version_set;
struct wal_set;
struct write_controller;

/* The maximum number of queued requests. */
#define MANUAL_MAX 64u

/* The parts of the store that requests use. */
struct manual {
    struct core *core;
    struct background *background;
    struct version_set *versions;
    struct wal_set *wal;
    struct write_controller *controller; /* rotates the memtable */
};

/* Flushes the active memtable; with `wait`, returns when that is done. Fails like varve_flush. */
MUST_CHECK enum varve_status manual_flush(const struct manual *manual, bool wait);
/* The first step of manual_flush: rotates the active memtable unless it is empty, and schedules the
 * flush. *ret_segment_id is the last WAL segment whose content has to be flushed. */
MUST_CHECK enum varve_status manual_flush_begin(const struct manual *manual,
                                                uint64_t *ret_segment_id);
/* The second step: blocks until all segments up to `segment_id` are flushed, or the flush fails. */
MUST_CHECK enum varve_status manual_flush_wait(const struct manual *manual, uint64_t segment_id);

/* Flushes, and then compacts all keys from `start` (inclusive) to `end` (exclusive). An empty bound
 * is unlimited. With `wait`, returns when the compaction is done. Returns VARVE_CANCELLED if the
 * store is closing, VARVE_BUSY if the queue is full, or another error of varve_compact_range. */
MUST_CHECK enum varve_status manual_compact(const struct manual *manual, struct varve_slice start,
                                            struct varve_slice end, bool wait);

/* Counts the calling thread as a waiter until it calls manual_leave, so that a close doesn't free
 * the store under it. Returns VARVE_CANCELLED if the store is closing. */
enum varve_status manual_enter(const struct manual *manual);
void manual_leave(const struct manual *manual);

/* Like manual_compact with `wait`, for the writes up to `sequence`, which are already flushed. Call
 * it between manual_enter and manual_leave. */
enum varve_status manual_compact_flushed(const struct manual *manual, struct varve_slice start,
                                         struct varve_slice end, uint64_t sequence);

/* Requests a compaction of the user keys in [start, end), where reads have found much garbage. It
 * starts once the log segments up to `segment_id` are flushed. VARVE_NO_MEMORY, VARVE_BUSY,
 * VARVE_CANCELLED. */
MUST_CHECK enum varve_status manual_compact_for_reads(const struct manual *manual,
                                                      struct varve_slice start,
                                                      struct varve_slice end, uint64_t segment_id);

/* Discards the damage in all quarantined tables, and waits for that. Fails like manual_compact. In
 * any case the caller frees *ret_losses (discard_damage.h), which must be empty. */
MUST_CHECK enum varve_status manual_discard(const struct manual *manual, struct buf *ret_losses);

/* Completes the first request of the queue with `status`, and removes it. No job may still be
 * working on it. */
void manual_end_first_locked(struct background *background, enum varve_status status)
    REQUIRES(background->mu.lock);
/* Releases a reference to the request, and frees it with the last one. */
void manual_unref_locked(struct background *background, struct manual_compaction *request)
    REQUIRES(background->mu.lock);

#endif
