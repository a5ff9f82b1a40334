/*
 * engine/jobs/housekeeping.h: periodic work that the commit thread checks for: idle compactions,
 * read-triggered compactions, flushes of deletions, freeing memory and disk space, and noticing
 * that a write stall has ended or the disk has space again.
 */
#ifndef ENGINE_JOBS_HOUSEKEEPING_H
#define ENGINE_JOBS_HOUSEKEEPING_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "engine/core/snapshot.h"
#include "engine/jobs/dir_watch.h"
#include "engine/jobs/garbage_sample.h"
#include "os/thread_pool.h"

struct background;
struct core;
struct feed;
struct iterators;
struct manual;
struct memtable_pool;
struct reserve;
struct stall;
struct version_set;
struct wal_set;
struct write_room;

/* Only the commit thread uses it. Times are monotonic. */
struct housekeeping {
    struct core *core;
    struct dir_watch dir_watch;
    struct version_set *versions;
    struct iterators *iterators;
    struct background *background;
    struct wal_set *wal;
    struct reserve *reserve;
    struct stall *stall;
    struct feed *feed;
    struct memtable_pool *memtables;
    const struct manual *manual;
    struct write_room *room;              /* tests whether the log can grow */
    uint64_t measured_us, measured_bytes; /* time and total written bytes at the last measurement */
    uint64_t busy_us;                     /* when the write rate last exceeded a trickle */
    /* The WAL segment of the memtable that awaits an idle flush, and when the wait began. */
    uint64_t deletes_segment, deletes_us;
    /* The last request for idle compactions was made at time `us`. `commit_us` and `flushes` are
     * the store's last commit time and flush count as of that request. */
    struct {
        uint64_t commit_us, flushes, us;
        bool requested;
    } idle;
    uint64_t for_reads_us; /* start of the running read-triggered compaction; 0: none */
    /* The last sample of garbage. While `is_running`, the other members belong to its job. */
    struct {
        _Atomic bool is_running;
        struct thread_job job;
        struct snapshots_keep keep; /* the GC horizon at which it was taken */
        struct garbage_sample result;
        uint64_t next_us; /* no sample is taken before this time */
    } sample;
    unsigned sample_finds; /* consecutive samples that found garbage; reset under write load */
};
void housekeeping_deinit(struct housekeeping *own); /* after the workers have ended */

/* Runs or schedules the work that is due, and retries failed jobs (background.h). Call it
 * regularly. Returns true if work remains for a later call. */
bool housekeeping_run(struct housekeeping *own);

#endif
