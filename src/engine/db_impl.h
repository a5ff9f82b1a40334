/*
 * engine/db_impl.h: struct varve_db, which holds all parts of a store.
 */
#ifndef ENGINE_DB_IMPL_H
#define ENGINE_DB_IMPL_H

#include <stdatomic.h>

#include <varve/varve.h>

#include "engine/backup/checkpoint.h"
#include "engine/changes/feed.h"
#include "engine/compaction/flush.h"
#include "engine/compaction/full_disk_sweep.h"
#include "engine/compaction/manual.h"
#include "engine/compaction/running_compactions.h"
#include "engine/core/background_scheduler.h"
#include "engine/core/core.h"
#include "engine/jobs/garbage_policy.h"
#include "engine/jobs/housekeeping_checks.h"
#include "engine/jobs/jobs.h"
#include "engine/manifest/table_removal.h"
#include "engine/manifest/version_set.h"
#include "engine/memtable/memtable.h"
#include "engine/read/iterators.h"
#include "engine/read/lookup.h"
#include "engine/replica/replica.h"
#include "engine/table/block_cache.h"
#include "engine/table/table_cache.h"
#include "engine/wal/disk_reserve.h"
#include "engine/wal/wal.h"
#include "engine/write/commit.h"
#include "engine/write/commit_write.h"
#include "engine/write/disk_admission.h"
#include "engine/write/stall.h"
#include "engine/write/write_controller.h"

struct varve_db {
    struct core core;

    struct version_set versions;
    struct iterators iterators;
    struct wal_set wal;
    struct disk_admission space;
    struct write_controller controller;
    struct commit_write commit_write;
    struct commit commit;
    struct background background;
    struct table_removal removal;
    struct reserve reserve;
    struct sweep sweep;
    struct stall stall;

    struct memtable_pool *memtables;
    struct block_cache *blocks;
    struct table_cache *tables;
    struct table_watcher watcher; /* schedules a check of tables in which reads found damage */
    struct lookup_env lookups;

    struct garbage garbage;
    struct housekeeping housekeeping;

    struct running_compactions compactions;
    struct flush flush;
    struct feed feed;
    struct manual manual;
    struct jobs jobs;
    struct checkpoint_source copies;
    struct replication replica;
};

#endif
