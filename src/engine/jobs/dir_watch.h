/* engine/jobs/dir_watch.h: notices when somebody moves or removes files of an open store. */
#ifndef ENGINE_JOBS_DIR_WATCH_H
#define ENGINE_JOBS_DIR_WATCH_H

#include <stddef.h>
#include <stdint.h>

struct core;
struct manifest;
struct table_cache;

/* Only the commit thread uses it. */
struct dir_watch {
    struct core *core;
    struct manifest *manifest;
    struct table_cache *tables;
    size_t next_table; /* index of the next table to check, among all tables */
    uint64_t checked_us;
    unsigned reported; /* bits of enum store_dir_change that were logged */
};

/* Checks, at most once a second, whether somebody has moved or removed files of the open store.
 * Logs once if the directory was moved or LOCK was removed. Rewrites CURRENT and the manifest if
 * they are gone, and leaves missing tables to a background job to rewrite. If the active WAL
 * segment is gone, acknowledged writes would be lost, so the store becomes read-only. */
void dir_watch_check(struct dir_watch *watch);

#endif
