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
#include "engine/read/lookup.h"
#include "os/thread_pool.h"

struct background;
struct core;
struct feed;
struct iterators;
struct manifest;
struct manual;
struct memtable_pool;
struct reserve;
struct stall;
struct table_cache;
struct version_set;
struct wal_set;
struct write_room;

/*
 * Notices when somebody moves or removes files of an open store.
 */

/* Only the commit thread uses it. */
struct home_watch {
    struct core *core;
    struct manifest *manifest;
    struct table_cache *tables;
    size_t next_table; /* index of the next table to check, among all tables */
    uint64_t checked_us;
    unsigned reported; /* bits of enum store_dir_change that were logged */
};

/* Call it often; it checks about once a second. Logs once if the directory was moved or LOCK was
 * removed. Rewrites CURRENT and the manifest if they are gone, and leaves missing tables to a
 * background job to rewrite. If the active WAL segment is gone, acknowledged writes would be lost,
 * so the store becomes read-only. */
void home_watch_check(struct home_watch *watch);

/*
 * Estimates the share of garbage in the tables by sampling entries at evenly spaced offsets.
 */

struct garbage_sample {
    unsigned percent;
    struct buf first, last; /* the smallest and largest user key that was found to be garbage */
};

/*
 * What is due.
 */

/* Only the commit thread uses it. Times are monotonic. */
struct housekeeping {
    struct core *core;
    struct home_watch home_watch;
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
    uint64_t seeks_before; /* seeks that do not count towards a compaction */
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
