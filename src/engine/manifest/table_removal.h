/*
 * engine/manifest/table_removal.h: removes the files of tables that no version contains any more.
 * Removing a large file takes milliseconds, so a reader or event loop that drops the last reference
 * to a table only queues it. File IDs are never reused, so the delayed removal can't delete a newer
 * file. Thread safe.
 */
#ifndef ENGINE_MANIFEST_TABLE_REMOVAL_H
#define ENGINE_MANIFEST_TABLE_REMOVAL_H

#include "base/buf.h"
#include "engine/table/version.h"
#include "os/mutex.h"
#include "os/thread_pool.h"

struct core;
struct table_cache;
struct version_set;

/* The queue of tables to remove. The callback `owner.dropped` queues a table; a worker then evicts
 * it from the caches and deletes its file. If the store has no threads (`stepped`), is closing, or
 * is out of memory, the callback removes the table itself. Do not hold an engine lock when calling
 * it. A failed deletion is logged, and the next open removes the file. */
struct table_removal {
    struct table_owner owner; /* the owner of all tables */
    struct core *core;
    struct version_set *versions;
    struct table_cache *tables; /* set before the first table exists */
    struct thread_job job;
    struct {
        struct mutex lock;
        struct buf ids; /* table ids (fixed64); those from byte `begin` on are waiting */
        size_t begin;
        bool queued;  /* the job is queued or running */
        bool closing; /* dropped tables are now removed at once, not queued */
    } mu GUARDED;
};
void table_removal_init(struct table_removal *removal, struct core *core,
                        struct version_set *versions);
void table_removal_deinit(struct table_removal *removal); /* the thread pool must have ended */

/* Removes all queued tables on this thread, for callers that need the space. */
void table_removal_finish(struct table_removal *removal);

/* Makes tables that are dropped from now on be removed at once. Those that are queued are removed
 * before the thread pool ends. */
void table_removal_close(struct table_removal *removal);

#endif
